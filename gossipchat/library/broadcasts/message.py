"""The broadcasts that a program receives."""

from typing import TypeGuard

from msgspec import Struct

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import PositionError
from gossipchat.base.stability import Stable, stable
from gossipchat.base.types import AuthorKey, NodeName


class BroadcastMessage(Struct, frozen=True):
    """A message that a member sent with ``Cluster.broadcast``."""

    id: Stable[BroadcastId]
    topic: Stable[str]
    payload: Stable[bytes]
    sender: Stable[NodeName | None]
    """The sender's name, or None if this member does not know it."""
    sent_ms: Stable[int]
    """The time of sending by the sender's clock, in milliseconds since the Unix
    epoch."""
    sort_key: Stable[str]
    """A string that sorts broadcasts into the order that all members share. A broadcast
    sorts after those that its sender had already sent or received."""
    position: Stable[int]
    """The value to pass as ``since``, to resume after this broadcast. Positions
    increase but are not consecutive, and are valid only for this data directory."""
    late: Stable[bool] = False
    """Whether this member's streams delivered the broadcast out of order, because they
    had stopped waiting for it. It came after a later broadcast from the same sender, or
    after the ``PositionError`` that reported it as missing."""

    @property
    @stable
    def key(self) -> AuthorKey:
        """The sender's public key, which has been verified against its signature."""
        return self.id.author


def is_gap(item: object) -> TypeGuard[PositionError]:
    """Return whether an item is an error after which a stream can go on."""
    return isinstance(item, PositionError) and item.position > 0
