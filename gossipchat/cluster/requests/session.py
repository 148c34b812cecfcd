"""
The requests in progress on one path, in both directions, and what they have to send.

An item is built only when the path has room for it. Until then, a request can still go
elsewhere, and its remaining time has not been fixed.
"""

from collections import deque
from collections.abc import Iterator
from typing import Protocol

from gossipchat.base.types import NodeName
from gossipchat.cluster.requests.messages import (
    MAX_BATCH_ITEMS,
    Cancel,
    Item,
    Proceed,
    Request,
    key_bytes,
)
from gossipchat.cluster.transfers.path import TransferPath

BATCH_BYTES = 32_000
"""Size from which no item is added to a batch. With the largest item, it still fits in
a transfer message."""

ITEM_BYTES = 32
"""Upper bound on the encoded size of an item, without its name and data."""


class Sender(Protocol):
    """A request or a reply that has something to send."""

    def take(self, now: float) -> Item | None:
        """Return the next item, or None if there is no more to send for now."""


class Ready:
    """A ``Sender`` of one item that has already been built."""

    def __init__(self, item: Item) -> None:
        self._item = item

    def take(self, now: float) -> Item:
        """Return the item."""
        return self._item


class RequestSession:
    """
    The traffic on one path, or from this member to itself if the path is None.

    Attributes:
        peer: The name of the member at the other end.
        unsent_notices: The number of refusals and other notices in the queue.
    """

    def __init__(
        self,
        path: TransferPath | None,
        peer: NodeName,
        busy: dict["RequestSession", None],
    ) -> None:
        self.path = path
        self.peer = peer
        self.unsent_notices = 0
        self._busy = busy
        self._small: deque[Sender] = deque()
        self._large: deque[Sender] = deque()

    @property
    def has_output(self) -> bool:
        """Whether anything may be waiting to be sent."""
        return bool(self._small or self._large)

    def send_notice(self, item: Item) -> None:
        """Queue an item that has no payload."""
        self.unsent_notices += 1
        self.send_small(Ready(item))

    def send_small(self, sender: Sender) -> None:
        """Queue a sender for one item of at most ``MAX_INLINE_BYTES``."""
        self._small.append(sender)
        self._busy[self] = None

    def send_large(self, sender: Sender) -> None:
        """Queue a sender for all of its parts. Small items pass between the parts."""
        self._large.append(sender)
        self._busy[self] = None

    def take_batches(self, now: float) -> Iterator[list[Item]]:
        """Yield up to one batch of small items, and up to one part."""
        items: list[Item] = []
        size = 0
        while self._small and size < BATCH_BYTES and len(items) < MAX_BATCH_ITEMS:
            sender = self._small.popleft()
            if type(sender) is Ready:
                self.unsent_notices -= 1
            item = sender.take(now)
            if item is not None:
                items.append(item)
                size += ITEM_BYTES + _content_bytes(item)
        if items:
            yield items
        while self._large:
            part = self._large[0].take(now)
            if part is not None:
                yield [part]
                return
            self._large.popleft()


def _content_bytes(item: Item) -> int:
    if isinstance(item, Request):
        return len(item.data) + 4 * len(item.name) + key_bytes(item)
    return 0 if isinstance(item, (Proceed, Cancel)) else len(item.data)
