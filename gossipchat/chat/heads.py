"""
Track the *heads* of each conversation: the entries that no known entry depends on.

A new entry lists up to four heads in its ``after`` field, so that other nodes show
those entries first, regardless of their clocks.
"""

from collections.abc import Callable, Mapping, Sequence

from gossipchat.chat.conversation import ConversationId
from gossipchat.chat.events import OrderKey
from gossipchat.chat.message import ChatMessage
from gossipchat.log.entry import MAX_AFTER
from gossipchat.memory import MIB, Budget
from gossipchat.types import AuthorKey, EntryId, FeedId

MAX_HEAD_BYTES = 2 * MIB
"""Memory for the heads of all conversations."""

HEAD_BYTES = 800
"""Approximate memory for one head and its share of the conversation."""


class Heads:
    """
    The latest entries (*heads*) of each conversation, which new messages depend on.

    A conversation has at most one head from each feed.

    Args:
        newest: The most recent stored messages of each conversation.
    """

    def __init__(self, newest: Mapping[ConversationId, list[OrderKey]]) -> None:
        self._heads: dict[ConversationId, list[OrderKey]] = {}
        """Each list is sorted."""
        # Without heads, a conversation's messages are still ordered by timestamp.
        self.budget = Budget[AuthorKey, tuple[ConversationId, int]](
            "room_heads", MAX_HEAD_BYTES, is_cache=True
        )
        """Charges each head to its author, by conversation and epoch."""
        for conversation, positions in newest.items():
            for position in positions:
                self.add(conversation, position, after=())

    def has_newer(self, message: ChatMessage) -> bool:
        """Return whether the message's conversation already has a later message."""
        heads = self._heads.get(message.conversation.id)
        return heads is not None and (message.hlc, *message.id) < heads[-1]

    def dependencies_for(
        self, feed: FeedId, conversation: ConversationId
    ) -> tuple[EntryId, ...]:
        """
        Return the IDs of a conversation's latest entries, for a new entry to depend on.

        Entries of ``feed`` itself are omitted, because its hash chain already orders
        them.
        """
        ids = {position.id for position in self._heads.get(conversation, ())}
        return tuple(sorted(id for id in ids if id.feed != feed))

    def add(
        self, conversation: ConversationId, position: OrderKey, after: Sequence[EntryId]
    ) -> None:
        """
        Record an entry as one of the latest in its conversation (a *head*).

        It replaces the heads that it lists in ``after``, and any earlier head from the
        same feed.
        """
        known = self._heads.get(conversation, [])
        if len(known) == MAX_AFTER and position < known[0]:
            return  # A backfilled entry that is older than all of the current heads.

        heads = []
        # The budget is charged once per feed, so replacing a feed's head is free.
        is_charged = False
        for head in known:
            if head.epoch == position.epoch and head.author == position.author:
                is_charged = True
                if head.seq > position.seq:
                    position = head
            elif after and head.id in after:
                self.budget.release(head.author, (conversation, head.epoch))
            else:
                heads.append(head)
        heads.append(position)
        heads.sort()
        self._heads[conversation] = heads
        if not is_charged:
            self._charge(conversation, position)

    def rename(self, old: FeedId, new: FeedId, moved: range) -> None:
        """
        Update the IDs of each conversation's latest entries after a feed forks.

        The entries in ``moved`` have moved from the feed ``old`` to the branch ``new``.
        """
        items = self.budget.items_of(old.author)
        affected = [conversation for conversation, epoch in items if epoch == old.epoch]
        for conversation in affected:
            for head in self._heads[conversation]:
                if head.id.feed == old and head.seq in moved:
                    self._remove(conversation, old)
                    self.add(conversation, head._replace(epoch=new.epoch), after=())

    def forget(self, author: AuthorKey, is_hidden: Callable[[EntryId], bool]) -> None:
        """
        Stop new messages from depending on a removed device's invalid entries.

        A *head* is one of the latest entries in a conversation, which the next local
        message lists as its dependencies. The author's heads that satisfy ``is_hidden``
        are dropped.
        """
        for conversation, epoch in list(self.budget.items_of(author)):
            feed = FeedId(author, epoch)
            ids = (head.id for head in self._heads[conversation])
            if any(id.feed == feed and is_hidden(id) for id in ids):
                self._remove(conversation, feed)

    def _charge(self, conversation: ConversationId, head: OrderKey) -> None:
        """
        Charge a new head to its author's memory budget, and evict any excess heads.

        A *head* is one of a conversation's latest entries. Both their number per
        conversation and their total memory are limited.
        """
        self.budget.charge(head.author, (conversation, head.epoch), HEAD_BYTES)
        heads = self._heads[conversation]
        if len(heads) > MAX_AFTER:
            oldest = heads.pop(0)
            self.budget.release(oldest.author, (conversation, oldest.epoch))
        for author, (evicted, epoch) in self.budget.evict():
            self._remove(evicted, FeedId(author, epoch))

    def _remove(self, conversation: ConversationId, feed: FeedId) -> None:
        self.budget.release(feed.author, (conversation, feed.epoch))
        heads = self._heads.pop(conversation)
        remaining = [head for head in heads if head.id.feed != feed]
        if remaining:
            self._heads[conversation] = remaining


def position_of(message: ChatMessage) -> OrderKey:
    """Return a message's position in the order that all nodes share."""
    id = message.id
    return OrderKey(hlc=message.hlc, author=id.author, epoch=id.epoch, seq=id.seq)
