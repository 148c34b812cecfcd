"""
Generate floods of log entries, of every kind and in several shapes.

The entries are well formed and correctly signed and encrypted, because a node discards
anything else cheaply. ``BODY_GENERATORS`` needs an item for each kind of entry.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from hashlib import sha256
from itertools import count
from random import Random
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat import messages
from gossipchat.chat.encryption import Envelope, MessageCipher, NodeCipher, RoomKey
from gossipchat.chat.events import Profile
from gossipchat.chat.messages import AuthorIntroduction, BroadcastBody, MessageBody
from gossipchat.chat.private_rooms import RoomWelcome, SeatNote
from gossipchat.chat.room_members import HeldSpan, RoomChange, change_id, encode_change
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.clock import COUNTER_BITS, MAX_FUTURE_MS
from gossipchat.log.entry import MAX_AFTER, Entry
from gossipchat.log.feed import REGISTER_ENTRIES, REGISTERS, Author
from gossipchat.types import AuthorKey, EntryId, NodeName, RoomName
from tests.e2e.hostile.values import costly_text

LARGE_BODY_BYTES = 30_000
LARGE_ENTRIES_PER_BATCH = 8

SMALL_ENTRY_COST = 400
"""Bytes of a flood's volume that a small entry uses up. This is roughly what it costs
the node, with its rows and indexes."""

BATCH_COST = 2000
"""Likewise for a batch with one small entry, whose signature must be verified."""

UNKNOWN_KIND = "from-the-future"

SHARED_ROOM = "#lobby"
"""The room that both the attackers and the honest users write to."""


class Shape(Enum):
    """The ways in which a flood can be arranged."""

    LARGE = auto()
    """Entries of almost the maximum size."""
    SMALL = auto()
    """Full batches of the smallest possible entries."""
    NEW_FEEDS = auto()
    """A separate feed for each entry."""
    FUTURE = auto()
    """Entries that are dated too far ahead to be shown yet."""
    WAITING = auto()
    """Entries that depend on entries that will never arrive."""
    FORKS = auto()
    """Many different continuations of one feed."""


class Target(NamedTuple):
    """The node under attack."""

    key: AuthorKey
    nick: str
    message_ids: Sequence[EntryId]
    """Honest messages, which the attackers try to edit and delete."""


class PrivateRoom(NamedTuple):
    """A private room that an attacker has created, with the target invited to it."""

    id: bytes
    founder_seat: bytes
    target_seat: bytes


class Attacker:
    """One identity of the hostile member, with the state that its entries refer to."""

    def __init__(self, number: int, target: Target, rng: Random) -> None:
        self.name = NodeName(f"attacker-{number}")
        self.signing_key = Ed25519PrivateKey.from_private_bytes(rng.randbytes(32))
        self.target = target
        self.rng = rng
        self._author = self._new_author()
        self.key = self._author.feed.author
        self._cipher = NodeCipher(self._author, rng.randbytes)
        self._register_seqs = count(2, REGISTER_ENTRIES)
        self._welcomes: list[Envelope] = []

    def introduce(self) -> Batch:
        """
        Return the attacker's first batch. Call this before generating floods.

        The batch creates a private room and invites the target. A node can ignore much
        of the traffic in private rooms that it has nothing to do with.
        """
        introduction = AuthorIntroduction(name=self.name, nick=self.name)
        entries = [self._entry(messages.INTRODUCTION, msgpack.encode(introduction))]

        room_id = self.key + self.rng.randbytes(16)
        self._welcomes = [self._new_welcome(room_id) for _ in range(4)]
        found, invite = self._create_private_room(room_id)
        self._room = PrivateRoom(
            id=room_id, founder_seat=change_id(found), target_seat=change_id(invite)
        )
        entries.append(self._entry(messages.ROOM_CHANGE, found))
        entries.append(self._entry(messages.ROOM_CHANGE, invite))

        secret, room_key = self._new_room_key()
        entries.append(self._entry(messages.ROOM_KEY, msgpack.encode(room_key)))
        key_id = EntryId(*self._author.feed, len(entries))
        self._room_cipher = MessageCipher(secret, key_id, room_key)
        return self._author.compose(entries)

    def flood(self, kind: str, shape: Shape, volume: int) -> Iterator[Batch]:
        """Generate batches of one kind of entry that cost about ``volume`` bytes."""
        while volume > 0:
            if kind == messages.PROFILE:
                batch = self._register_batch()
            else:
                batch = self._log_batch(kind, shape, volume)
            volume -= max(
                len(batch.encoded), batch.count * SMALL_ENTRY_COST, BATCH_COST
            )
            yield batch

    # --- Batches ----------------------------------------------------------------------

    def _log_batch(self, kind: str, shape: Shape, volume: int) -> Batch:
        if shape is Shape.NEW_FEEDS:
            return self._new_author().compose(self._entries(kind, count=1, size=1))
        if shape is Shape.FORKS:
            fork = self._new_author(epoch=1)
            return fork.compose(self._entries(kind, count=1, size=1000))
        if shape is Shape.SMALL:
            entry_count = min(volume // SMALL_ENTRY_COST + 1, MAX_BATCH_ENTRIES // 2)
            return self._author.compose(self._entries(kind, count=entry_count, size=1))

        entry_count = min(volume // LARGE_BODY_BYTES + 1, LARGE_ENTRIES_PER_BATCH)
        entries = self._entries(kind, count=entry_count, size=LARGE_BODY_BYTES)
        if shape is Shape.FUTURE:
            offset = 2 * MAX_FUTURE_MS << COUNTER_BITS
            entries = [replace(entry, hlc=entry.hlc + offset) for entry in entries]
        if shape is Shape.WAITING:
            missing = tuple(sorted(self._invented_id() for _ in range(MAX_AFTER)))
            entries = [replace(entry, after=missing) for entry in entries]
        return self._author.compose(entries)

    def _register_batch(self) -> Batch:
        writer = self._author.for_register(
            epoch=self.rng.choice(REGISTERS), first=next(self._register_seqs)
        )
        entries = self._entries(messages.PROFILE, count=REGISTER_ENTRIES, size=200)
        return writer.compose(entries)

    def _entries(self, kind: str, *, count: int, size: int) -> list[Entry]:
        generate_body = BODY_GENERATORS[kind]
        return [self._entry(kind, generate_body(self, size)) for _ in range(count)]

    def _entry(self, kind: str, body: bytes) -> Entry:
        wall_ms = time.time_ns() // 1_000_000
        return Entry(
            hlc=_current_hlc(), wall_ms=wall_ms, after=(), kind=kind, body=body
        )

    def _new_author(self, epoch: int | None = None) -> Author:
        return Author(self.signing_key, epoch or self.rng.getrandbits(60))

    # --- Bodies. Each of these takes the approximate size in bytes. -------------------

    def introduction(self, size: int) -> bytes:
        """Return an introduction with a name that has not been used before."""
        name = self._word(min(size, 256))
        padding = self._word(size // 2)
        return msgpack.encode(
            AuthorIntroduction(name=name, nick=self._word(), program=padding)
        )

    def profile(self, size: int) -> bytes:
        """Return the profile of a new user who is in many rooms."""
        rooms = [SHARED_ROOM, *(f"#{self._word(4)}" for _ in range(30))]
        profile = Profile(
            account=self._word(),
            nick=self._word(),
            rooms=tuple(map(RoomName, rooms)),
            away=costly_text(self.rng, size),
            real=costly_text(self.rng, size),
        )
        return msgpack.encode(profile)

    def message(self, size: int) -> bytes:
        """Return a message from a new nick, in the shared room or in a new room."""
        return msgpack.encode(self._message(size))

    def reference(self, size: int) -> bytes:
        """Return a message that targets an honest, own or nonexistent message."""
        own = EntryId(*self._author.feed, self.rng.randint(1, self._author.next_seq))
        honest = self.rng.choice(self.target.message_ids)
        target = self.rng.choice([own, honest, self._invented_id()])
        return msgpack.encode(replace(self._message(size), target=target))

    def hide(self, size: int) -> bytes:
        """
        Return a moderator's request to hide a message of an attacker.

        Modified software can moderate any public room, which the threat model accepts.
        Hiding or banning honest users would therefore prove nothing.
        """
        return msgpack.encode(replace(self._message(size), target=self._invented_id()))

    def mode_change(self, size: int) -> bytes:
        """Return as many new bans and operators as fit."""
        words = []
        for _ in range(size // 200 + 1):
            words.append(f"+b:{self._word(40)}!*@*")
            words.append(f"+o:{self._invented_user()}")
        return msgpack.encode(replace(self._message(1), text=" ".join(words)))

    def invite_or_kick(self, size: int) -> bytes:
        """Return an invitation or kick for a new user, with a long reason."""
        text = f"{self._invented_user()} {costly_text(self.rng, size)}"
        return msgpack.encode(replace(self._message(1), text=text))

    def broadcast(self, size: int) -> bytes:
        """Return a library broadcast with a new topic."""
        payload = self.rng.randbytes(size)
        return msgpack.encode(BroadcastBody(topic=self._word(), payload=payload))

    def direct_message(self, size: int) -> bytes:
        """Return a direct message that opens a new conversation with the target."""
        text = costly_text(self.rng, size // 2)
        body = MessageBody(nick=self._word(), text=text, peer=self.target.nick)
        return self._cipher.encrypt(self.target.key, msgpack.encode(body))

    def room_message(self, size: int) -> bytes:
        """Return a message in the private room that the target is invited to."""
        body = MessageBody(nick=self._word(), text=costly_text(self.rng, size))
        return self._room_cipher.encrypt(msgpack.encode(body), self.rng.randbytes(12))

    def room_key(self, size: int) -> bytes:
        """Return a new key, for the attacker's private room or for an unknown one."""
        _, room_key = self._new_room_key(pad=size)
        if self.rng.random() < 0.5:
            room_key = replace(room_key, room=self.rng.randbytes(48))
        return msgpack.encode(room_key)

    def room_welcome(self, size: int) -> bytes:
        """Return a welcome for the target, which the invitation may or may not list."""
        envelope = self.rng.choice(self._welcomes)
        if size < LARGE_BODY_BYTES:
            envelope = replace(envelope, box=self.rng.randbytes(size))
        welcome = RoomKey(
            room=self._room.id, by=self._room.target_seat, envelope=envelope
        )
        return msgpack.encode(welcome)

    def room_change(self, size: int) -> bytes:
        """Return a change in the attacker's private room, a new one or a stranger's."""
        if size < LARGE_BODY_BYTES and self.rng.random() < 0.5:
            found, invite = self._create_private_room(self.key + self.rng.randbytes(16))
            return self.rng.choice([found, invite])
        # A span takes six bytes on the wire and twenty times as many in memory.
        spans = (HeldSpan(epoch=1, first=1, last=1, tip=b""),) * (size // 6)
        change = RoomChange(
            room=self.rng.choice([self._room.id, self.rng.randbytes(48)]),
            author=self.key,
            act=self.rng.choice(["invite", "remove", "op"]),
            hlc=_current_hlc(),
            to=self.rng.choice([self.target.key, self.rng.randbytes(32)]),
            by=self._room.founder_seat,
            spans=spans,
        )
        return encode_change(self._author, change)

    # --- Helpers ----------------------------------------------------------------------

    def _message(self, size: int) -> MessageBody:
        return MessageBody(
            room=self.rng.choice([SHARED_ROOM, f"#{self._word()}"]),
            nick=self._word(),
            text=costly_text(self.rng, size),
        )

    def _create_private_room(self, room_id: bytes) -> tuple[bytes, bytes]:
        """Return the changes that create a room and invite the target to it."""
        note = SeatNote(nick=self.target.nick, name=f"&{self._word()}")
        found = RoomChange(
            room=room_id,
            author=self.key,
            act="found",
            hlc=_current_hlc(),
            to=self.key,
            note=self._envelope(room_id, note),
        )
        signed_found = encode_change(self._author, found)
        invite = replace(
            found,
            act="invite",
            to=self.target.key,
            by=change_id(signed_found),
            welcomes=tuple(sha256(welcome.box).digest() for welcome in self._welcomes),
        )
        return signed_found, encode_change(self._author, invite)

    def _new_room_key(self, pad: int = 1) -> tuple[bytes, RoomKey]:
        note = msgpack.encode(SeatNote(nick=self.name))
        secret, envelope = self._cipher.make_envelope(
            self._room.id, [self.target.key], note, pad
        )
        return secret, RoomKey(
            room=self._room.id, by=self._room.founder_seat, envelope=envelope
        )

    def _new_welcome(self, room_id: bytes) -> Envelope:
        people = {self.rng.randbytes(32): SeatNote() for _ in range(400)}
        topic = costly_text(self.rng, 10_000)
        return self._envelope(room_id, RoomWelcome(topic=topic, people=people))

    def _envelope(self, room_id: bytes, note: SeatNote | RoomWelcome) -> Envelope:
        _, envelope = self._cipher.make_envelope(
            room_id, [self.target.key], msgpack.encode(note)
        )
        return envelope

    def _invented_id(self) -> EntryId:
        return EntryId(self.key, self.rng.getrandbits(60), 1)

    def _invented_user(self) -> str:
        return f"{self._word()}={self._word(32)}/{self._word()}"

    def _word(self, random_bytes: int = 8) -> str:
        return self.rng.randbytes(random_bytes).hex()


def _current_hlc() -> int:
    return (time.time_ns() << COUNTER_BITS) // 1_000_000


BODY_GENERATORS: dict[str, Callable[[Attacker, int], bytes]] = {
    "open": Attacker.introduction,
    "user": Attacker.profile,
    "say": Attacker.message,
    "emote": Attacker.message,
    "notice": Attacker.message,
    "topic": Attacker.message,
    "tagmsg": Attacker.message,
    "edit": Attacker.reference,
    "redact": Attacker.reference,
    "react": Attacker.reference,
    "hide": Attacker.hide,
    "mode": Attacker.mode_change,
    "invite": Attacker.invite_or_kick,
    "kick": Attacker.invite_or_kick,
    "x-cast": Attacker.broadcast,
    "private": Attacker.direct_message,
    "sealed": Attacker.room_message,
    "room-key": Attacker.room_key,
    "room-welcome": Attacker.room_welcome,
    "room-change": Attacker.room_change,
    UNKNOWN_KIND: Attacker.message,
}
"""For each kind of entry, a function that returns a body of about the given size."""
