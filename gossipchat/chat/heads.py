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
from gossipchat.types import AuthorKey, BoundedDict, EntryId, FeedId

MAX_ACTIVE_CONVERSATIONS = 1024
"""Number of conversations whose heads are remembered. A message in any other
conversation is ordered by its order key, which already follows all the messages
that its author had received."""


class Heads:
    """
    The latest entries (*heads*) of each conversation, which new messages depend on.

    A conversation has at most one head from each feed.

    Args:
        newest: The most recent stored messages of each conversation.
    """

    def __init__(self, newest: Mapping[ConversationId, list[OrderKey]]) -> None:
        self._heads = BoundedDict[ConversationId, list[OrderKey]](
            MAX_ACTIVE_CONVERSATIONS
        )
        """Each list is sorted."""
        for conversation, positions in newest.items():
            for position in positions:
                self.add(conversation, position, after=())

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
        for head in known:
            if head.epoch == position.epoch and head.author == position.author:
                if head.seq > position.seq:
                    position = head
            elif not after or head.id not in after:
                heads.append(head)
        heads.append(position)
        heads.sort()
        self._heads.put(conversation, heads[-MAX_AFTER:])

    def rename(self, old: FeedId, new: FeedId, moved: range) -> None:
        """
        Update the IDs of each conversation's latest entries after a feed forks.

        The entries in ``moved`` have moved from the feed ``old`` to the branch ``new``.
        """
        for conversation, head in self._heads_by(old.author):
            if head.epoch == old.epoch and head.seq in moved:
                self._heads[conversation].remove(head)
                self.add(conversation, head._replace(epoch=new.epoch), after=())

    def forget(self, author: AuthorKey, is_hidden: Callable[[EntryId], bool]) -> None:
        """
        Stop new messages from depending on a removed device's invalid entries.

        A *head* is one of the latest entries in a conversation, which the next local
        message lists as its dependencies. The author's heads that satisfy ``is_hidden``
        are dropped.
        """
        for conversation, head in self._heads_by(author):
            if is_hidden(head.id):
                self._heads[conversation].remove(head)

    def _heads_by(self, author: AuthorKey) -> list[tuple[ConversationId, OrderKey]]:
        return [
            (conversation, head)
            for conversation, heads in self._heads.items()
            for head in heads
            if head.author == author
        ]


def position_of(message: ChatMessage) -> OrderKey:
    """Return a message's position in the order that all nodes share."""
    id = message.id
    return OrderKey(hlc=message.hlc, author=id.author, epoch=id.epoch, seq=id.seq)
