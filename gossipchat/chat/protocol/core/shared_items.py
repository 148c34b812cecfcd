"""
The keys and preferences that a person's devices share, and their encoding in the log.

An *item* is a small named value, such as the key of a direct message or a mute.
It never contains the text of a message, so deleting a message leaves no second copy.
Items travel in *handovers*, log entries that only the person's devices can decrypt. The
``handovers`` module decides when to send an item.

The keys of private rooms travel in entries of their own, because they are also sent to
other people. The ``room_sharing`` module decides when to send those.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import StrEnum
from hashlib import sha256
from typing import Annotated, NamedTuple

from msgspec import Meta, Raw, Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ, AuthorKey, EntryId, PersonId
from gossipchat.chat.model.entries import (
    Bytes32,
    EntryDraft,
    EntryKind,
    Unsigned,
    try_decode,
)
from gossipchat.chat.protocol.core.encryption import (
    KEY_BYTES,
    Envelope,
    NodeCipher,
    RoomId,
)
from gossipchat.chat.protocol.core.local_devices import LocalDevices
from gossipchat.chat.team.encryption_keys import Readers
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.log.entry import Entry

MAX_ITEMS_PER_ENTRY = 256
MAX_ROOM_KEYS_PER_ENTRY = 256
MAX_NAME_BYTES = 256
MAX_VALUE_BYTES = 2048

RECORDS_PER_PAGE = 28
"""Number of ranges and choices in a ``ReadPage`` that always fit into a value."""

AUTHOR_PREFIX_BYTES = 8

_CONTEXT = b"handover 1\0"
_ROOM_HISTORY_CONTEXT = b"room history"
_PADDING = 128
_ENTRY_ID = struct.Struct(">32sQQ")
_DIGEST_BYTES = 8


class ItemKind(StrEnum):
    """
    The kinds of value that a person's devices share. See docs/reference/wire-format.md.
    """

    MESSAGE_KEY = "message"
    """The key of one direct message."""
    DELETION_SECRET = "deletion"  # noqa: S105
    """The secret from which a device derives the keys that delete its messages."""
    CHOICE = "choice"
    """A mute or another choice of the person."""
    READ_POSITION = "read"
    """A ``ReadPage``."""
    COMPLETION = "complete"
    """A marker that says a newly linked device has been sent all earlier keys."""


PREFERENCES = (ItemKind.CHOICE, ItemKind.READ_POSITION)
"""The kinds of item that can change, and therefore have versions."""

MAX_ITEMS = {
    ItemKind.DELETION_SECRET: 1024,
    ItemKind.COMPLETION: 1024,
}
"""The number of items of each kind that a node retains. The least recently changed item
is evicted. Linking a device adds one of each, and removing it adds a secret for each of
the person's other devices. Message keys are only on disk, and are deleted with the
batch that carried them. Choices are saved outside the database, and pages are merged
into the person's read sets."""


class SharedItem(Struct, frozen=True, array_like=True):
    """A key or preference that is synchronized among all of a person's devices."""

    kind: ItemKind
    name: Annotated[bytes, Meta(max_length=MAX_NAME_BYTES)]
    value: Annotated[bytes, Meta(max_length=MAX_VALUE_BYTES)] = b""
    version: Unsigned = 0
    """For a preference, the order key of the change."""

    def __repr__(self) -> str:
        # The value may be a key, which must not reach a log.
        return f"SharedItem({self.kind})"

    def supersedes(self, other: SharedItem) -> bool:
        """
        Return whether this value replaces another value of the same key or preference.

        The higher version wins, and ties are broken by comparing the values.
        """
        return (self.version, self.value) > (other.version, other.value)


class HeldItem(NamedTuple):
    """A shared key or preference, and the devices that have it or can decrypt it."""

    item: SharedItem
    holders: frozenset[AuthorKey]

    def merge(self, known: HeldItem | None) -> HeldItem:
        """
        Combine this key or preference with the known copy of it, if there is one.

        The newer value wins. If the values are equal, the result lists the devices that
        have either copy.
        """
        if known is None or self.item.supersedes(known.item):
            return self
        if known.item == self.item:
            return HeldItem(self.item, known.holders | self.holders)
        return known


_ThreadKey = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_Seq = Annotated[int, Meta(ge=1, le=MAX_SEQ)]


class ReadRange(Struct, frozen=True, array_like=True):
    """Consecutive entries of a feed whose messages in a timeline or thread are read."""

    thread: _ThreadKey
    """The ``thread_key``, or 0 for the conversation's timeline."""
    author: Annotated[bytes, Meta(max_length=AUTHOR_PREFIX_BYTES)]
    epoch: Unsigned
    first: _Seq
    last: _Seq
    order_key: Unsigned
    """The order key of the last message. No message with a higher one is covered. As in
    a ``Reference``, it also tells the branches of a fork apart."""


class Following(Struct, frozen=True, array_like=True):
    """A person's choice to follow a thread or not. The higher order key wins."""

    thread: _ThreadKey
    is_followed: bool
    order_key: Unsigned


class ReadPage(Struct, frozen=True, array_like=True):
    """
    A part of what a person has read in one conversation.

    See ``storage.reading.read_sets``.
    """

    person: PersonId
    subject: str
    ranges: tuple[ReadRange, ...] = ()
    follows: tuple[Following, ...] = ()

    def capped(self, order_key: int) -> ReadPage:
        """Return a copy that has no effect on messages with a higher order key."""
        return replace(
            self,
            ranges=tuple(
                replace(each, order_key=min(each.order_key, order_key))
                for each in self.ranges
                if each.first <= each.last
            ),
            follows=tuple(
                replace(each, order_key=min(each.order_key, order_key))
                for each in self.follows
            ),
        )


class SharedRoomKeys(Struct, frozen=True, omit_defaults=True):
    """Keys of a private room, and the devices that one log entry has sent them to."""

    room: RoomId
    keys: Annotated[tuple[Bytes32, ...], Meta(max_length=MAX_ROOM_KEYS_PER_ENTRY)]
    """Each decrypts one sender's messages, or a snapshot of the room."""
    holders: frozenset[AuthorKey] = frozenset()

    def __repr__(self) -> str:
        # The keys must not reach a log.
        return f"SharedRoomKeys({len(self.keys)} keys)"

    def by_hash(self) -> dict[bytes, bytes]:
        """Return the keys by their SHA-256, which is how envelopes name them."""
        return {sha256(key).digest(): key for key in self.keys}


class _Note(Struct, frozen=True):
    """The plaintext of a log entry that shares keys and preferences among devices."""

    items: Annotated[list[Raw], Meta(max_length=MAX_ITEMS_PER_ENTRY)]
    """The encoded ``SharedItem`` values. They are decoded one at a time, so that an
    unknown kind of item from a later version does not invalidate the others."""


def message_key_item(signed_id: EntryId, key: bytes) -> SharedItem:
    """Wrap a direct message's key for sharing with the person's other devices."""
    name = message_key_name(signed_id, sha256(key).digest())
    return SharedItem(ItemKind.MESSAGE_KEY, name, key)


def message_key_name(signed_id: EntryId, key_hash: bytes) -> bytes:
    """
    Return the name under which a direct message's key is shared and stored.

    The names sort in the same order as the messages in their log.
    """
    # The hash tells apart the messages that share an ID after a fork.
    return _ENTRY_ID.pack(*signed_id) + key_hash[:_DIGEST_BYTES]


def message_id_in(name: bytes) -> EntryId:
    """Extract the message's entry ID from the result of ``message_key_name``."""
    return EntryId(*_ENTRY_ID.unpack_from(name))


def deletion_secret_item(device: AuthorKey, secret: bytes) -> SharedItem:
    """Wrap a device's secret for erasing its messages, to share with other devices."""
    name = device + sha256(secret).digest()[:_DIGEST_BYTES]
    return SharedItem(ItemKind.DELETION_SECRET, name, secret)


def page_in(item: SharedItem) -> ReadPage | None:
    """Decode an item's ``ReadPage``, or return None if it has none."""
    if item.kind is not ItemKind.READ_POSITION:
        return None
    page = try_decode(item.value, ReadPage)
    # A device can have read only the messages that its order key has passed.
    return None if page is None else page.capped(item.version)


def write_handover(
    people: People, person: PersonId, cipher: NodeCipher, items: Sequence[SharedItem]
) -> EntryDraft:
    """
    Build a log entry that shares keys and preferences among the person's devices.

    The entry is encrypted for all of the person's current devices, including this one.
    """
    note = _Note(items=[Raw(msgpack.encode(item)) for item in items])
    _, envelope = cipher.make_envelope(
        _context(people, person),
        to=people.devices.encryption_keys_of(person),
        note=msgpack.encode(note),
        pad=_PADDING,
    )
    return EntryDraft(EntryKind.HANDOVER, msgpack.encode(envelope))


def read_handover(
    people: People,
    person: PersonId,
    cipher: NodeCipher,
    author: AuthorKey,
    entry: Entry,
    ceiling: int,
) -> list[HeldItem]:
    """
    Decrypt the keys and preferences that one of the person's devices shared.

    Invalid items are skipped. The list is empty if the entry is from someone else's
    device, or was not encrypted for the device of ``cipher``. ``ceiling`` is
    ``OrderClock.ceiling``.
    """
    if people.roster is None or entry.is_erasable:
        return []
    current = people.devices.of(person)
    if author not in current and author not in people.devices.former_of(person):
        return []
    envelope = try_decode(entry.body, Envelope)
    if envelope is None:
        return []
    _, plaintext = cipher.open_envelope(_context(people, person), author, envelope)
    items = decode_items(plaintext)
    if author not in current:
        # A replaced laptop's keys are still needed, and a wrong key decrypts nothing.
        # Its preferences, however, may be a thief's.
        items = [item for item in items if item.kind not in PREFERENCES]
    holders = envelope.readers_among([*current, cipher.local_key])
    return [
        HeldItem(item, holders)
        for item in items
        if _is_valid(item, ceiling)
        and (
            item.kind is not ItemKind.READ_POSITION or _is_own_page(item, person, entry)
        )
    ]


def decode_items(plaintext: bytes) -> list[SharedItem]:
    """
    Decode shared keys and preferences, skipping any that are malformed or unknown.
    """
    note = try_decode(plaintext, _Note)
    if note is None:
        return []
    items = [try_decode(bytes(encoded), SharedItem) for encoded in note.items]
    return [item for item in items if item is not None]


def write_room_keys(
    cipher: NodeCipher, room: bytes, keys: Sequence[bytes], to: Readers
) -> EntryDraft:
    """Build a log entry that sends earlier keys of a private room to some devices."""
    note = msgpack.encode(SharedRoomKeys(room=room, keys=tuple(keys)))
    _, envelope = cipher.make_envelope(_ROOM_HISTORY_CONTEXT, to, note, pad=_PADDING)
    return EntryDraft(EntryKind.ROOM_HISTORY, msgpack.encode(envelope))


def read_room_keys(
    people: People, devices: LocalDevices, author: AuthorKey, entry: Entry
) -> list[SharedRoomKeys]:
    """
    Decrypt the room keys in an entry. The list is empty if they are not for this node.

    The author needs no authority. A key is used only if a member has published its
    hash, and whoever knows the key could pass it on in other ways.
    """
    envelope = try_decode(entry.body, Envelope)
    if envelope is None or entry.is_erasable:
        return []
    _, plaintext = devices.open_envelope(_ROOM_HISTORY_CONTEXT, author, envelope)
    shared = try_decode(plaintext, SharedRoomKeys)
    if shared is None:
        return []
    holders = envelope.readers_among(
        key
        for local in devices
        if envelope.is_for(local.key)
        for key in (local.key, *people.devices.of(local.person))
    )
    return [SharedRoomKeys(room=shared.room, keys=shared.keys, holders=holders)]


def _context(people: People, person: PersonId) -> bytes:
    roster = people.roster
    team = b"" if roster is None else roster.team.id
    return _CONTEXT + team + person.encode()


def _is_own_page(item: SharedItem, person: PersonId, entry: Entry) -> bool:
    """
    Return whether an item has a page about a person, and is no newer than its entry.

    Nodes adopt the entry's order key, so the page cannot cover what they write later.
    """
    page = page_in(item)
    if page is None or item.version > entry.order_key:
        return False
    return page.person == person


def _is_valid(item: SharedItem, ceiling: int) -> bool:
    """
    Return whether a key or preference from another device is well formed.

    An item that holds a key must have that key's hash in its ``name``. Items are stored
    by name, so this prevents another value from overwriting the key.
    """
    name = item.name
    if item.kind in PREFERENCES:
        # Nobody could change a preference that a thief gave the highest version.
        return item.version <= ceiling
    if item.kind is ItemKind.COMPLETION:
        return item == SharedItem(ItemKind.COMPLETION, name)
    if len(item.value) != KEY_BYTES:
        return False
    if item.kind is ItemKind.DELETION_SECRET:
        return item == deletion_secret_item(AuthorKey(name[:KEY_BYTES]), item.value)
    if len(name) != _ENTRY_ID.size + _DIGEST_BYTES:
        return False
    id = message_id_in(name)
    return 1 <= id.seq <= MAX_SEQ and item == message_key_item(id, item.value)
