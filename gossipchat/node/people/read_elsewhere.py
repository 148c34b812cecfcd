"""
Look up what a person has read on their other devices.

There is a read position for each device and conversation, so the positions stay in the
database. A page of one is named ``SUBJECT DEVICE:PAGE``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import takewhile

from msgspec import Struct

from gossipchat.chat.core.events import PositionSource
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.store.read_positions import MAX_PAGES, ReadPosition
from gossipchat.types import AuthorKey

_DEVICE_PREFIX_BYTES = 8


class ReadElsewhere(Struct, frozen=True, kw_only=True):
    """The other devices whose read positions count. Any thread can use this."""

    subject_of: Callable[[Conversation], str | None]
    current: tuple[AuthorKey, ...] = ()
    former: Mapping[AuthorKey, int] = {}
    """The order key at which this node noticed the removal of each former device.
    Someone who stole the device could have marked all future messages as read, so its
    positions end there."""
    unread_from: int = 0
    """The value of ``UNREAD_FROM``, which is treated as one more position."""

    def positions(
        self, source: PositionSource, conversation: Conversation
    ) -> list[ReadPosition]:
        """Return the positions that count in a conversation."""
        positions = self._of_devices(source, conversation)
        if self.unread_from and isinstance(conversation, PublicRoom):
            positions.append(ReadPosition(unread_from=self.unread_from))
        return positions

    def _of_devices(
        self, source: PositionSource, conversation: Conversation
    ) -> list[ReadPosition]:
        subject = self.subject_of(conversation)
        if subject is None or not (self.current or self.former):
            return []
        stored = source.starting_with(f"{subject} ".encode())
        pages = {item.name: item.value for item, _ in stored}
        positions = [position_of(pages.get, subject, device) for device in self.current]
        positions += [
            position_of(pages.get, subject, device).capped(removed_at)
            for device, removed_at in self.former.items()
        ]
        return [position for position in positions if position.pages]


def position_of(
    page_named: Callable[[bytes], bytes | None], subject: str, device: AuthorKey
) -> ReadPosition:
    """Assemble one device's position from its pages."""
    names = (page_name(subject, device, index) for index in range(MAX_PAGES))
    return ReadPosition.of(takewhile(bool, (page_named(name) or b"" for name in names)))


def page_name(subject: str, device: AuthorKey, index: int) -> bytes:
    """Return the name under which a page is shared and stored."""
    return f"{subject} {device[:_DEVICE_PREFIX_BYTES].hex()}:{index}".encode()


def subject_of_page(name: bytes) -> str:
    """Return the subject in the name of a page."""
    return name.decode(errors="replace").partition(" ")[0]
