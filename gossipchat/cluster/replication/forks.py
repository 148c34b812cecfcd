"""
Arrange the entries of a forked feed into branches.

If an author's process is cloned or its key is stolen, two different entries can be
signed with the same sequence number. The entries then form a tree
(docs/explanation/replication.md, "Forks"). This module maintains three invariants:

- Each entry is stored once.
- The original feed and each branch hold one unbroken chain, which ends where it forks.
- A branch that starts at a fork point is named after its first batch. Entries that
  cannot be traced back to a fork point are in a *provisional* branch, which is merged
  or renamed once the entries before it arrive.

A node assigns entries to branches by their hashes, never by taking a neighbor's word
for it, so nodes that have the same entries agree on the IDs.
"""

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import (
    Feed,
    Root,
    Segment,
    branch_of,
    provisional_branch_of,
)
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.comparison import Divergence
from gossipchat.cluster.replication.events import Effect
from gossipchat.cluster.replication.state import ReplicationState


class BranchLimitError(Exception):
    """A branch cannot be created, because of a limit or because its ID is taken."""


class ForkedFeed:
    """
    Move entries between a forked feed and its branches in the inventory.

    Args:
        state: The replication state, which is updated in place.
        signed: The ID that the feed's batches were signed for.
        effects: Receives a ``Rename`` for each move, for storage to apply on disk.
    """

    def __init__(
        self, state: ReplicationState, signed: FeedId, effects: list[Effect]
    ) -> None:
        self._state = state
        self._inventory = state.inventory
        self._signed = signed
        self._effects = effects

    def split(self, divergence: Divergence) -> None:
        """
        Move the stored entries after a fork point into a branch of their own.

        Raises:
            BranchLimitError: The branch cannot be created.
        """
        feed, part, first_hash = divergence
        branch = self._open_branch(part.root, first_hash)
        if feed is not branch and feed.holds(part.first):
            self._move(feed, branch, part, first_hash)

    def detach_unchained(self) -> None:
        """
        Move each segment that follows a gap in its feed to a provisional branch.

        Until the gap is filled, the node cannot tell which branch the segment
        continues.
        """
        for feed in self._feeds():
            if feed.is_provisional and feed.segments and not feed.floor:
                # A failed write may have removed its first entries.
                feed.root = feed.segments[0].root
            start = max(feed.root.first, feed.floor + 1)
            for segment in feed.segments:
                if segment.first != start:
                    self._move(feed, self._open_provisional(segment.root), segment)

    def feed_for(self, batch: Batch) -> Feed:
        """
        Return the feed or branch that a new batch belongs to, creating it if necessary.

        Raises:
            BranchLimitError: The batch needs a branch that cannot be created.
        """
        root = Segment.of(batch).root
        branch_id = branch_of(self._signed, root.first, batch.tip)
        if self._branches_at(root) or branch_id in self._inventory.feeds:
            return self._open_branch(root, batch.tip)
        for feed in self._feeds():
            if feed.end == root:
                return feed

        self._check_room()
        return self._open_provisional(root)

    def join(self, feed: Feed) -> Feed:
        """
        Merge a feed that has just grown with the provisional branch that continues it.

        Returns:
            The feed that now holds the entries of both.
        """
        children = self._branches_at(feed.end)
        # If there are several continuations, the feed forks again here. A branch with a
        # floor cannot be merged either, because its floor would then also cover the
        # entries before the branch.
        if len(children) != 1 or not children[0].is_provisional or children[0].floor:
            return feed
        (child,) = children
        # If the result can have either ID, move the side with fewer entries. An author
        # could otherwise make us move a long branch again for every entry that it puts
        # in front of the branch.
        can_move_feed = feed.is_provisional and not feed.floor
        if can_move_feed and feed.ranges.size < child.ranges.size:
            self._move(feed, child, feed.segments[0])
            return child
        self._move(child, feed, child.segments[0])
        return feed

    def _open_branch(self, root: Root, first_hash: bytes) -> Feed:
        """
        Create or reuse an empty branch whose first batch will have the given tip.
        """
        branch_id = branch_of(self._signed, root.first, first_hash)
        branch = self._inventory.feeds.get(branch_id)
        if branch is None:
            self._check_room()
            self._state.advertise_to_all(branch_id)
            return self._inventory.begin_branch(branch_id, self._signed, root)
        # Authors choose their epochs, so they can make IDs collide on purpose.
        if branch.signed != self._signed or branch.floor or branch.holds(root.first):
            raise BranchLimitError
        # The first entry was lost in a failed write. Any later ones follow a gap.
        for segment in branch.segments:
            self._move(branch, self._open_provisional(segment.root), segment)
        branch.root = root
        return branch

    def _open_provisional(self, root: Root) -> Feed:
        branch_id = provisional_branch_of(self._signed, root)
        while branch_id in self._inventory.feeds:
            branch_id = provisional_branch_of(branch_id, root)
        return self._inventory.begin_branch(branch_id, self._signed, root)

    def _check_room(self) -> None:
        if not self._inventory.has_room_for_branch(self._signed):
            raise BranchLimitError

    def _move(
        self, source: Feed, target: Feed, part: Segment, first_hash: bytes | None = None
    ) -> None:
        change = Rename(old=source.id, new=target.id, part=part, first_hash=first_hash)
        self._inventory.move(change)
        self._effects.append(change)
        moved = span(part.first, part.last)
        for neighbor in self._state.neighbors:
            # What the neighbor has under the old ID may belong to a different branch. A
            # removed device's entries are always offered under the signed ID.
            if not self._inventory.is_restricted(self._signed.author):
                neighbor.unlearn(source.id, moved)
            queued = neighbor.outbox.queued(source.id).intersection(moved)
            neighbor.outbox.remove(source.id, moved)
            neighbor.outbox.push(target.id, queued)
            neighbor.advertise(target.id)

    def _feeds(self) -> list[Feed]:
        inventory = self._inventory
        return inventory.branches(self._signed) or [inventory[self._signed]]

    def _branches_at(self, root: Root) -> list[Feed]:
        return [branch for branch in self._feeds()[1:] if branch.root == root]
