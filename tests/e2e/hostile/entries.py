"""
Generate floods of log entries, of every kind and in several shapes.

The entries are well formed and correctly signed and encrypted, because a node discards
anything else cheaply. ``FLOODS`` needs an item for each kind of entry and of message.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from functools import partial
from hashlib import sha256
from itertools import count, cycle
from random import Random
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import asdict, replace

from gossipchat.base.types import AuthorKey, EntryId, NodeName, PersonId, Reference
from gossipchat.chat.files.reference import MAX_FILE_BYTES
from gossipchat.chat.model import bodies
from gossipchat.chat.model.alerts import MAX_MARKS, Alert, Mark, MarkStyle
from gossipchat.chat.model.attachments import (
    MAX_IMAGE_PIXELS,
    Attachment,
    FileRecord,
    Thumbnail,
)
from gossipchat.chat.model.bodies import MAX_MENTIONS, MessageKind, SendableBody
from gossipchat.chat.model.entries import (
    MAX_IDS_PER_REVOCATION,
    MAX_TEXT_BYTES,
    AuthorIntroduction,
    BroadcastPayload,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.model.presence_types import Profile, SessionState
from gossipchat.chat.protocol.core.encryption import Envelope, MessageCipher, RoomKey
from gossipchat.chat.protocol.core.room_roster import RoomStatement
from gossipchat.chat.protocol.core.shared_items import (
    MAX_ROOM_KEYS_PER_ENTRY,
    write_room_keys,
)
from gossipchat.chat.protocol.private_rooms.known_room import RoomSnapshot
from gossipchat.chat.team.encryption_keys import Readers
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind, person_id
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.clock import COUNTER_BITS
from gossipchat.cluster.log.entry import DELETION_KEY_BYTES, SALT_BYTES, Entry, lock_of
from gossipchat.cluster.log.feed import REGISTER_ENTRIES, REGISTERS, Author
from tests.ciphers import cipher_of, published_key_of
from tests.e2e.hostile.values import costly_text
from tests.room_statements import create_room, entry_of, sign_under

LARGE_BODY_BYTES = 30_000
LARGE_ENTRIES_PER_BATCH = 6

SMALL_ENTRY_COST = 400
"""Bytes of a flood's volume that a small entry uses up. This is roughly what it costs
the node, with its rows and indexes."""

BATCH_COST = 2000
"""Likewise for a batch with one small entry, whose signature must be verified."""

UNKNOWN_KIND = "from-the-future"

SHARED_ROOM = "#lobby"
"""The room that both the attackers and the honest users write to."""


class Shape(Enum):
    """The ways in which the entries of a flood can be arranged."""

    LARGE = auto()
    """Entries of almost the maximum size."""
    SMALL = auto()
    """Full batches of the smallest possible entries."""
    NEW_FEEDS = auto()
    """A separate feed for each entry."""
    FUTURE = auto()
    """Entries that are dated two days ahead."""
    FORKS = auto()
    """Many different continuations of one feed."""
    ERASED = auto()
    """Full batches of entries whose bodies are already erased."""
    DELETED = auto()
    """Large entries that share one lock, and deletions that erase them."""


class FloodKind(NamedTuple):
    """The kind of entry in a flood, and the function that generates the bodies."""

    entry_kind: str
    generate_body: Callable[["Attacker", int], bytes]
    """Returns a body of about the given size."""


class Target(NamedTuple):
    """The node under attack."""

    key: AuthorKey
    readers: Readers
    """The node's public encryption key."""
    messages: Sequence[Reference]
    """Honest messages, which the attackers try to edit and delete."""


class PrivateRoom(NamedTuple):
    """A private room that an attacker has created, with the target invited to it."""

    id: bytes
    creation: RoomStatement
    invitation: RoomStatement
    snapshots: list[Envelope]


class Attacker:
    """One of the hostile member's identities, which generates malicious log entries."""

    def __init__(
        self,
        number: int,
        target: Target,
        rng: Random,
        signing_key: Ed25519PrivateKey | None = None,
    ) -> None:
        self.name = NodeName(f"attacker-{number}")
        self.signing_key = signing_key or Ed25519PrivateKey.from_private_bytes(
            rng.randbytes(32)
        )
        self.target = target
        self.rng = rng
        self._author = self._new_author()
        self.key = self._author.feed.author
        self._cipher = cipher_of(self.signing_key)
        self._published_key = published_key_of(self.signing_key)
        self._register_seqs = count(2, REGISTER_ENTRIES)
        self._accounts = [OWNER]
        self._deletion_key = rng.randbytes(DELETION_KEY_BYTES)

    def introduce(self) -> Batch:
        """
        Return the attacker's first batch. Call this before generating floods.

        The batch creates a private room and invites the target. A node can ignore much
        of the traffic in private rooms that it has nothing to do with.
        """
        introduction = AuthorIntroduction(name=self.name)
        entries = [self._entry(EntryKind.INTRODUCTION, msgpack.encode(introduction))]

        self._room = self._create_private_room(topics=4)
        for statement in (self._room.creation, self._room.invitation):
            entries.append(self._entry(*entry_of(statement)))
        snapshot = _snapshot_body(self._room, self._room.snapshots[0])
        entries.append(self._entry(EntryKind.ROOM_SNAPSHOT, snapshot))

        secret, room_key = self._new_room_key()
        entries.append(self._entry(EntryKind.ROOM_KEY, msgpack.encode(room_key)))
        key_id = EntryId(*self._author.feed, len(entries))
        self._room_cipher = MessageCipher(secret, key_id, room_key)
        return self._author.compose(entries)

    def flood(self, kind: str, shape: Shape, volume: int) -> Iterator[Batch]:
        """
        Generate about ``volume`` bytes of batches that hold one kind of entry.

        However small a batch is, it counts as at least ``BATCH_COST`` bytes, and as at
        least ``SMALL_ENTRY_COST`` bytes per entry.
        """
        while volume > 0:
            if kind == EntryKind.PRESENCE:
                batch = self._register_batch()
            else:
                batch = self._log_batch(kind, shape, volume)
            volume -= max(
                len(batch.encoded), batch.count * SMALL_ENTRY_COST, BATCH_COST
            )
            yield batch

    def small_batch(self, kind: str) -> Batch:
        """Return a batch with a few short entries of one kind."""
        if kind == EntryKind.PRESENCE:
            return self._register_batch()
        return self._author.compose(self._entries(kind, count=8, size=1))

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

        if shape is Shape.ERASED:
            entry_count = min(volume // SMALL_ENTRY_COST + 1, MAX_BATCH_ENTRIES)
            return self._author.compose(
                [self._erased(kind) for _ in range(entry_count)]
            )
        return self._large_batch(kind, shape, volume)

    def _large_batch(self, kind: str, shape: Shape, volume: int) -> Batch:
        entry_count = min(volume // LARGE_BODY_BYTES + 1, LARGE_ENTRIES_PER_BATCH)
        entries = self._entries(kind, count=entry_count, size=LARGE_BODY_BYTES)
        if shape is Shape.FUTURE:
            offset = 2 * 86_400_000 << COUNTER_BITS
            entries = [
                replace(entry, order_key=entry.order_key + offset) for entry in entries
            ]
        if shape is Shape.DELETED:
            entries = self._with_deletions(entries)
        return self._author.compose(entries)

    def _with_deletions(self, entries: list[Entry]) -> list[Entry]:
        """
        Disguise a flood's entries as edits that can be deleted, and append deletions.

        One deletion has the key that erases the previous call's entries. The other 50
        have random keys.
        """
        previous_key = self._deletion_key
        self._deletion_key = self.rng.randbytes(DELETION_KEY_BYTES)
        locked = [
            replace(self._locked(entry, self._deletion_key), target=self._own_id())
            for entry in entries
        ]
        invented_keys = [self.rng.randbytes(DELETION_KEY_BYTES) for _ in range(50)]
        deletions = [
            replace(self._entry(UNKNOWN_KIND, b""), target=self._own_id(), deletes=key)
            for key in (previous_key, *invented_keys)
        ]
        return locked + deletions

    def _erased(self, kind: str) -> Entry:
        key = self.rng.randbytes(DELETION_KEY_BYTES)
        return self._locked(self._entry(FLOODS[kind].entry_kind, b""), key).erase(key)

    def _locked(self, entry: Entry, key: bytes) -> Entry:
        return replace(entry, lock=lock_of(key), salt=self.rng.randbytes(SALT_BYTES))

    def _register_batch(self) -> Batch:
        writer = self._author.for_register(
            epoch=self.rng.choice(REGISTERS), first=next(self._register_seqs)
        )
        entries = self._entries(EntryKind.PRESENCE, count=REGISTER_ENTRIES, size=200)
        return writer.compose(entries)

    def _entries(self, kind: str, *, count: int, size: int) -> list[Entry]:
        entry_kind, generate_body = FLOODS[kind]
        entries = [
            self._entry(entry_kind, generate_body(self, size)) for _ in range(count)
        ]
        if entry_kind != EntryKind.FILE:
            return entries
        # A record counts only if it can be erased together with a message.
        return [
            replace(self._locked(entry, self._deletion_key), target=self._own_id())
            for entry in entries
        ]

    def _entry(self, kind: str, body: bytes) -> Entry:
        wall_ms = time.time_ns() // 1_000_000
        return Entry(
            order_key=_current_order_key(), wall_ms=wall_ms, kind=kind, body=body
        )

    def _new_author(self, epoch: int | None = None) -> Author:
        return Author(self.signing_key, epoch or self.rng.getrandbits(60))

    # --- Bodies. Each of these takes the approximate size in bytes. -------------------

    def introduction(self, size: int) -> bytes:
        """
        Return the entry body that announces an author, with a previously unused name.
        """
        name = self._word(min(size, 256))
        padding = self._word(size // 2)
        return msgpack.encode(AuthorIntroduction(name=name, program=padding))

    def name_statement(self, size: int) -> bytes:
        """
        Return a log entry body that names a new person or renames an existing one.
        """
        if self.rng.random() < 0.8:
            self._accounts.append(AccountId(self._word()))
        account = self._accounts[-1]
        statement = NameStatement(
            account=account,
            number=self.rng.randrange(1, 1000),
            # Attackers share some handles, so that the node has clashes to resolve.
            handle=self.rng.choice(["mallory", f"m{self._word()}"]),
            name=self._word(min(size, 24)),
            kind=PersonKind.OWNER if account == OWNER else PersonKind.BOT,
            encryption_key=self._published_key,
        )
        return statement.encode()

    def profile(self, size: int) -> bytes:
        """Return the presence data of a fake person who is away."""
        state = SessionState(away=costly_text(self.rng, size))
        profile = Profile(account=self._account(), state=state)
        return msgpack.encode(profile)

    def message(self, size: int, kind: MessageKind = MessageKind.SAY) -> bytes:
        """Return a message in the shared room or in a new room."""
        # The threat model accepts that modified software can archive any public room.
        rooms = [f"#{self._word()}"]
        if kind is not MessageKind.ARCHIVE:
            rooms.append(SHARED_ROOM)
        payload = replace(self._payload(kind, size), room=self.rng.choice(rooms))
        return msgpack.encode(payload)

    def attachment(self, size: int) -> bytes:
        """
        Return a message with a nonexistent file whose name is expensive to process.
        """
        key = self.rng.randbytes(32)
        attachment = Attachment(
            size=self.rng.randrange(MAX_FILE_BYTES),
            digest=self.rng.randbytes(32),
            key=key,
            name="../\u202e\x1b[2J" + "\U0001f600" * 240,
            media_type="text/html\r\nSet-Cookie: a=b",
            width=self.rng.choice([1, MAX_IMAGE_PIXELS]),
            height=MAX_IMAGE_PIXELS,
            thumbnail=Thumbnail(size=1, digest=self.rng.randbytes(32), key=key),
        )
        body = bodies.Say(text=self._text(size), attachment=attachment)
        return msgpack.encode(MessagePayload(body=body, room=SHARED_ROOM))

    def file_record(self, size: int) -> bytes:
        """
        Return a log entry body that announces two fake files, with added padding.
        """
        files = tuple(
            (self.rng.randrange(MAX_FILE_BYTES), self.rng.randbytes(32))
            for _ in range(2)
        )
        fields = asdict(FileRecord(files=files))
        return msgpack.encode(fields | {"padding": self.rng.randbytes(size)})

    def revocation(self, size: int) -> bytes:
        """Return a log entry body that revokes invented credentials."""
        count = min(size // 64 + 1, MAX_IDS_PER_REVOCATION)
        return msgpack.encode(Revocation(tuple(self._word(32) for _ in range(count))))

    def broadcast(self, size: int) -> bytes:
        """Return a library broadcast with a new topic."""
        payload = self.rng.randbytes(size)
        return msgpack.encode(BroadcastPayload(messages=((self._word(), payload),)))

    def direct_message(self, size: int) -> bytes:
        """Return a direct message that opens a new conversation with the target."""
        recipient = person_id(self.target.key, OWNER)
        payload = replace(self._payload(MessageKind.SAY, size), to=recipient)
        return self._cipher.encrypt(msgpack.encode(payload), self.target.readers)

    def handover(self, size: int) -> bytes:
        """
        Return a key-sharing entry that treats the target as the attacker's own device.
        """
        return self._cipher.encrypt(self.rng.randbytes(size), self.target.readers)

    def room_message(self, size: int) -> bytes:
        """Return a message in the private room that the target is invited to."""
        payload = replace(self._payload(MessageKind.SAY, size), account=OWNER)
        plaintext = msgpack.encode(payload)
        return self._room_cipher.encrypt(plaintext, self.rng.randbytes(12))

    def room_key(self, size: int) -> bytes:
        """
        Return a new encryption key for the attacker's private room or an unknown room.
        """
        _, room_key = self._new_room_key(pad=self.rng.choice([1, size]))
        if self.rng.random() < 0.5:
            room_key = replace(room_key, room=self.rng.randbytes(32))
        return msgpack.encode(room_key)

    def room_history(self, size: int) -> bytes:
        """Return invented keys of the attacker's private room or an unknown room."""
        room = self.rng.choice([self._room.id, self.rng.randbytes(32)])
        count = min(size // 34, MAX_ROOM_KEYS_PER_ENTRY)
        keys = [self.rng.randbytes(32) for _ in range(count)]
        return write_room_keys(self._cipher, room, keys, self.target.readers).body

    def room_snapshot(self, size: int) -> bytes:
        """
        Return a *room snapshot*, the encrypted entry that gives an invitee a room's
        details. It is addressed to the target, for the attacker's room or an unknown
        one.
        """
        room = self._room
        envelope = self.rng.choice(room.snapshots)
        if size < LARGE_BODY_BYTES:
            envelope = replace(envelope, box=self.rng.randbytes(size))
        if self.rng.random() < 0.5:
            room = room._replace(id=self.rng.randbytes(32))
        return _snapshot_body(room, envelope)

    def room_change(self, size: int) -> bytes:
        """Return a membership change for the attacker's private room or a new one."""
        holder = self._room.creation
        if self.rng.random() < 0.5:
            holder = create_room(self.signing_key, self.rng.randbytes(16))
        # A span takes much more space in memory than on the wire.
        tip = CutoffTip(epoch=1, seq=1, hash=bytes(32))
        statement = sign_under(
            self.signing_key,
            holder,
            self.rng.choice([self.target.key, AuthorKey(self.rng.randbytes(32))]),
            self.rng.choice([TeamRank.MEMBER, TeamRank.ADMIN, None]),
            grant_fields={"admission": self.rng.getrandbits(30)},
            order_key=_current_order_key(),
            cutoffs={self.key: (tip,) * min(size // 37, 800)},
        )
        return entry_of(statement).body

    # --- Helpers ----------------------------------------------------------------------

    def _payload(self, kind: MessageKind, size: int) -> MessagePayload:
        body = self._body(kind, self._text(size))
        return MessagePayload(account=self._account(), body=body)

    def _body(self, kind: MessageKind, text: str) -> SendableBody:
        """
        Return a message body of the given kind.

        Moderation actions target only fake people and messages, because acting on
        honest ones would not test any resource limit.
        """
        target = self._reference()
        stranger = self._invented_person()
        mentions = {
            f"m{number}": self._invented_person()
            for number in range(min(len(text) // 100, MAX_MENTIONS))
        }
        marks = tuple(
            Mark(style=style, start=number, end=len(text) - number % 3)
            for number, style in zip(
                range(min(len(text) // 100, MAX_MARKS)), cycle(MarkStyle)
            )
        )
        every_body: list[SendableBody] = [
            bodies.Say(text=text, mentions=mentions),
            bodies.Emote(text=text, mentions=mentions),
            bodies.Notice(text=text, mentions=mentions, alert=Alert(marks=marks)),
            bodies.Topic(text=text),
            bodies.Edit(target=target, text=text, mentions=mentions),
            bodies.Reaction(target=target, emoji=self._word()),
            bodies.Redaction(target=target),
            bodies.Hide(target=Reference(self._invented_id())),
            bodies.Unhide(target=Reference(self._invented_id())),
            bodies.Pin(target=target, is_pinned=True),
            bodies.Restrict(is_restricted=True),
            bodies.Join(is_member=True),
            bodies.RoleChange(person=stranger, is_admin=True),
            bodies.Addition(person=stranger),
            bodies.Invitation(person=stranger),
            bodies.Kick(person=stranger, reason=text[:100]),
            bodies.Archive(is_archived=True),
        ]
        (body,) = (body for body in every_body if body.kind is kind)
        return body

    def _text(self, size: int) -> str:
        """Return text that is expensive to process, sometimes with dense Markdown."""
        text = costly_text(self.rng, size)
        if self.rng.random() < 0.2:
            text = "> *a* `b` @m1 [c](http://d.example) \x02e\n" * (size // 40) + text
        return text.encode()[: min(size + 3, MAX_TEXT_BYTES)].decode(errors="ignore")

    def _reference(self) -> Reference:
        """
        Return a reference to a random message.

        It may be an honest user's message, one of the attacker's, or nonexistent.
        """
        honest = self.rng.choice(self.target.messages)
        own = Reference(self._own_id())
        return self.rng.choice([honest, own, Reference(self._invented_id())])

    def _account(self) -> AccountId:
        """Return the ID of the attacker's latest account or of a new one, at random."""
        return self.rng.choice([self._accounts[-1], AccountId(self._word())])

    def _create_private_room(self, topics: int) -> PrivateRoom:
        """
        Create a private room, and invite the target with large encrypted room details.
        """
        creation = create_room(self.signing_key, self.rng.randbytes(16))
        room_id = creation.signed.team_id
        parts = [RoomSnapshot(name=f"&{self._word()}")]
        for _ in range(topics):
            parts.append(RoomSnapshot(topic=costly_text(self.rng, 10_000)))
        snapshots = [
            self._cipher.make_envelope(room_id, self.target.readers, plaintext)[1]
            for plaintext in map(msgpack.encode, parts)
        ]
        invitation = sign_under(
            self.signing_key,
            creation,
            self.target.key,
            TeamRank.MEMBER,
            snapshots=tuple(sha256(snapshot.box).digest() for snapshot in snapshots),
        )
        return PrivateRoom(
            id=room_id, creation=creation, invitation=invitation, snapshots=snapshots
        )

    def _new_room_key(self, pad: int = 1) -> tuple[bytes, RoomKey]:
        room = self._room
        secret, envelope = self._cipher.make_envelope(
            room.id, self.target.readers, b"", pad
        )
        return secret, RoomKey(room=room.id, by=room.creation.id, envelope=envelope)

    def _invented_id(self) -> EntryId:
        return EntryId(self.key, self.rng.getrandbits(60), 1)

    def _own_id(self) -> EntryId:
        return self._author.feed.entry(self.rng.randint(1, self._author.next_seq))

    def _invented_person(self) -> PersonId:
        return PersonId(self._word(16))

    def _word(self, random_bytes: int = 8) -> str:
        return self.rng.randbytes(random_bytes).hex()


def _snapshot_body(room: PrivateRoom, envelope: Envelope) -> bytes:
    snapshot = RoomKey(room=room.id, by=room.invitation.id, envelope=envelope)
    return msgpack.encode(snapshot)


def _current_order_key() -> int:
    return (time.time_ns() << COUNTER_BITS) // 1_000_000


_ENTRY_GENERATORS: dict[str, Callable[[Attacker, int], bytes]] = {
    EntryKind.INTRODUCTION: Attacker.introduction,
    EntryKind.PERSON: Attacker.name_statement,
    EntryKind.PRESENCE: Attacker.profile,
    EntryKind.BROADCAST: Attacker.broadcast,
    EntryKind.DIRECT_MESSAGE: Attacker.direct_message,
    EntryKind.HANDOVER: Attacker.handover,
    EntryKind.FILE: Attacker.file_record,
    EntryKind.REVOCATION: Attacker.revocation,
    EntryKind.ROOM_MESSAGE: Attacker.room_message,
    EntryKind.ROOM_KEY: Attacker.room_key,
    EntryKind.ROOM_SNAPSHOT: Attacker.room_snapshot,
    EntryKind.ROOM_HISTORY: Attacker.room_history,
    EntryKind.ROOM_CHANGE: Attacker.room_change,
    UNKNOWN_KIND: Attacker.message,
}

FLOODS: dict[str, FloodKind] = {
    **{
        str(kind): FloodKind(str(kind), generate_body)
        for kind, generate_body in _ENTRY_GENERATORS.items()
    },
    **{
        kind.value: FloodKind(
            EntryKind.MESSAGE.value, partial(Attacker.message, kind=kind)
        )
        for kind in MessageKind
        if kind is not MessageKind.VOID
    },
    "attachment": FloodKind(EntryKind.MESSAGE.value, Attacker.attachment),
}
"""Every flood by name: one for each kind of public message, and each other entry."""
