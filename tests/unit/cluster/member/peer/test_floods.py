"""
Tests that every table that a flood can grow has a limit.

Each flood runs against real state machines while ``tracemalloc`` measures what they
retain. Filling every table would take minutes, so the real growth is compared with the
growth that counts toward the limits. A new table without a limit thus fails here long
before it could exhaust a node's memory. tests/e2e/hostile floods real processes.
"""

import gc
import multiprocessing
import sqlite3
import tracemalloc
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from hashlib import sha256
from random import Random
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.memory import KIB
from gossipchat.base.types import (
    Address,
    AuthorKey,
    EntryId,
    FeedId,
    NodeName,
    PersonId,
    Reference,
)
from gossipchat.chat.model import bodies
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.model.presence_types import Profile, SessionState
from gossipchat.chat.node.machines import chat_part
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core import events as chat
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.protocol.private_rooms.known_room import RoomSnapshot
from gossipchat.chat.storage.private_rooms.room_keys import NewBatch, RoomKeyTables
from gossipchat.chat.storage.private_rooms.room_records import RoomRecords, write_record
from gossipchat.chat.storage.schema import SCHEMA
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.person import AccountId, PersonKind
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.effects import (
    HandlingFailed,
    Moment,
    Notify,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import REGISTERS, Author
from gossipchat.cluster.member.peer import Peer
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import FrameReceived, LinkOpened
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.frames import (
    Batches,
    FeedRanges,
    Have,
    decode_frame,
    encode_frame,
)
from gossipchat.cluster.wire.serf import encode_tags
from testbed.simulator.encryption import encryption_key_for
from tests.ciphers import cipher_of, readers
from tests.room_statements import create_room, entry_of, sign_under
from tests.unit.cluster.membership.builders import ME, alive, local_node, private_key_of

WALL_MS = 1_800_000_000_000
LINK = 1
SOURCE = Address("10.9.9.9", 7946)
FLOODERS = 50

TOLERANCE = 1.2
"""Factor by which the real growth may exceed the tables' own estimates."""

UNCOUNTED_BYTES = 64 * KIB
"""Growth that is allowed for small caches and for the resizing of dicts."""

RNG = Random(1)
"""Each measurement has a process of its own, and so always gets the same numbers."""

Body = tuple[str, bytes]
Flood = Callable[["Target", int], Iterator[object]]
"""Yields the events of a flood's nth step."""


class Target:
    """A node whose disk accepts every write at once, and retains only room records."""

    def __init__(self) -> None:
        author = Author(private_key_of(ME), epoch=1)
        self.key = author.feed.author
        self._database = sqlite3.connect(":memory:")
        self._database.executescript(SCHEMA)
        rng = Random(1)
        membership = Membership(local_node(), MembershipConfig(), rng)
        replication = Replication(
            self.key, ReplicationConfig(), rng, {}, author, members=membership.view
        )
        machine = Chat(
            author,
            AuthorIntroduction(ME),
            ChatConfig(),
            chat.StoredChat(room_source=RoomRecords(self._database)),
            RNG.randbytes,
            log=replication.log,
            encryption_key=encryption_key_for(author.signing_key),
            members=membership.view,
        )
        self.peer = Peer(membership, replication, parts=[chat_part(machine)])
        self.writers = [Author(flooder_key(n), epoch=1) for n in range(FLOODERS)]
        self.handle(Started())
        self.handle(LinkOpened(LINK, AuthorKey(b"n" * 32), dialed=False))

    def handle(self, first: Any) -> None:
        """Handle an event, and fake storage's response to each resulting request."""
        waiting = deque([first])
        while waiting:
            for effect in self.peer.handle(waiting.popleft(), Moment(1.0, WALL_MS)):
                match effect:
                    case chat.Persist():
                        waiting.append(self._persist(effect))
                    case chat.Reread():
                        waiting.append(chat.RereadDone(()))
                    case StartTimer(key, 0):
                        waiting.append(TimerFired(key))
                    case Notify(HandlingFailed(exc=exc)):
                        raise exc

    def _persist(self, write: chat.Persist) -> chat.Persisted:
        with_records = [stored for stored in write.batches if stored.records]
        for stored in with_records:
            for record in stored.records:
                write_record(self._database, record)
        self._database.execute("DELETE FROM room_messages")
        _, changed = RoomKeyTables(self._database).add(
            [NewBatch(stored, n=1) for stored in with_records], is_local=False
        )
        return chat.Persisted(write.number, first_n=1, changed_rooms=changed)

    def counted_bytes(self) -> int:
        return sum(usage.used for usage in self.peer.memory_usage())


@cache
def flooder_key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(number.to_bytes(32))


def signed(writer: Author, *contents: Body) -> FrameReceived:
    entries = [
        Entry(order_key=WALL_MS << 16, wall_ms=WALL_MS, kind=kind, body=body)
        for kind, body in contents
    ]
    return FrameReceived(LINK, Batches((writer.compose(entries).encoded,)))


def packet(message: memberlist.Message) -> PacketReceived:
    return PacketReceived(SOURCE, (memberlist.decode(memberlist.encode(message)),))


def wide(number: object, length: int) -> str:
    """Return a unique text that takes four bytes per character in memory."""
    return f"{number}🙂".ljust(length, "x")


def some_key() -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(RNG.randbytes(32))


def some_person() -> PersonId:
    return PersonId(RNG.randbytes(16).hex())


def some_target() -> Reference:
    return Reference(EntryId(AuthorKey(RNG.randbytes(32)), 1, 1), order_key=1)


ROOM_BODIES: dict[str, Callable[[str], bodies.SendableBody]] = {
    "say": lambda text: bodies.Say(text=text),
    "emote": lambda text: bodies.Emote(text=text),
    "notice": lambda text: bodies.Notice(text=text),
    "topic": lambda text: bodies.Topic(text=text),
    "edit": lambda text: bodies.Edit(target=some_target(), text=text),
    "react": lambda text: bodies.Reaction(target=some_target(), emoji=text[:32]),
    "redact": lambda text: bodies.Redaction(target=some_target()),
    "hide": lambda text: bodies.Hide(target=some_target()),
    "unhide": lambda text: bodies.Unhide(target=some_target()),
    "pin": lambda text: bodies.Pin(target=some_target(), is_pinned=True),
    "join": lambda text: bodies.Join(is_member=True),
    "role": lambda text: bodies.RoleChange(person=some_person(), is_admin=True),
    "restrict": lambda text: bodies.Restrict(is_restricted=True),
    "add": lambda text: bodies.Addition(person=some_person()),
    "invite": lambda text: bodies.Invitation(person=some_person()),
    "kick": lambda text: bodies.Kick(person=some_person(), reason=text[:100]),
    "archive": lambda text: bodies.Archive(is_archived=True),
}
"""Builds a body of each kind from a unique text."""


def room_entries(body_kind: str, entry_kind: str = EntryKind.MESSAGE) -> Flood:
    """Return a flood of log entries, each of which is in a new room."""

    def flood(target: Target, step: int) -> Iterator[object]:
        writer = target.writers[step % FLOODERS]
        entries = []
        for index in range(8):
            unique = f"{step}-{index}"
            body = ROOM_BODIES[body_kind](wide(unique, 300))
            if isinstance(body, bodies.Edit | bodies.Redaction):
                # These are void unless they refer to the author's own message.
                own = EntryId(writer.feed.author, epoch=step, seq=index + 1)
                body = replace(body, target=Reference(own, order_key=1))
            payload = MessagePayload(body=body, room=wide(unique, 64))
            entries.append((entry_kind, msgpack.encode(payload)))
        yield signed(writer, *entries)

    return flood


def new_people(target: Target, step: int) -> Iterator[object]:
    """Announce the names of new people, and send a message from each of them."""
    for index in range(4):
        account = AccountId(RNG.randbytes(16).hex())
        statement = NameStatement(
            account=account,
            number=1,
            handle=f"p{step}-{index}字".ljust(32, "x"),
            name=wide(step, 64),
            kind=PersonKind.BOT,
        )
        payload = MessagePayload(account=account, body=bodies.Say(text="x"), room="#a")
        yield signed(
            target.writers[step % FLOODERS],
            (EntryKind.PERSON, statement.encode()),
            (EntryKind.MESSAGE, msgpack.encode(payload)),
        )


def revocations(target: Target, step: int) -> Iterator[object]:
    ids = tuple(RNG.randbytes(32).hex() for _ in range(16))
    entry = (EntryKind.REVOCATION, msgpack.encode(Revocation(ids)))
    yield signed(target.writers[step % FLOODERS], entry)


def new_feeds(target: Target, step: int) -> Iterator[object]:
    """Introduce new authors, each with a feed that has several gaps."""
    writer = Author(some_key(), epoch=step)
    introduction = {"name": wide(step, 512)}
    yield signed(writer, ("open", msgpack.encode(introduction)))
    for _ in range(4):
        signed(writer, ("x", b""))
        yield signed(writer, ("x", b""))


def direct_messages(target: Target, step: int) -> Iterator[object]:
    writer = target.writers[step % FLOODERS]
    cipher = cipher_of(writer.signing_key)
    for _ in range(4):
        payload = MessagePayload(body=bodies.Say(text="hi"), to=some_person())
        encrypted = cipher.encrypt(msgpack.encode(payload), readers(private_key_of(ME)))
        yield signed(writer, (EntryKind.DIRECT_MESSAGE, encrypted))


def private_rooms(*, invites_us: bool) -> Flood:
    """Return a flood of private rooms, each with a large removal entry and keys."""

    def flood(target: Target, step: int) -> Iterator[object]:
        writer = target.writers[step % FLOODERS]
        key = writer.feed.author
        created = create_room(writer.signing_key, step.to_bytes(16))
        room = created.signed.team_id
        invitee = target.key if invites_us else key
        invitee_identity = private_key_of(ME) if invites_us else writer.signing_key
        snapshot = msgpack.encode(RoomSnapshot(name=f"&{step}"))
        _, envelope = cipher_of(writer.signing_key).make_envelope(
            room, readers(invitee_identity), snapshot
        )
        sign = partial(sign_under, writer.signing_key, created)
        listed = (sha256(envelope.box).digest(),)
        invitation = sign(invitee, TeamRank.MEMBER, snapshots=listed)
        tips = tuple(CutoffTip(epoch, 2000, bytes(32)) for epoch in range(300, 350))
        removal = sign(AuthorKey(bytes(32)), None, cutoffs={key: tips})
        yield signed(
            writer,
            *map(entry_of, (invitation, removal, created)),
            (EntryKind.ROOM_KEY, msgpack.encode(RoomKey(room, created.id, envelope))),
            (
                EntryKind.ROOM_SNAPSHOT,
                msgpack.encode(RoomKey(room, invitation.id, envelope)),
            ),
            (EntryKind.ROOM_MESSAGE, bytes(100)),
        )

    return flood


def members_with_users(target: Target, step: int) -> Iterator[object]:
    """Announce a fake member that hosts several users, each of them away."""
    key = some_key()
    name = NodeName(wide(step, 200))
    meta = encode_tags({IDENTITY_TAG: identity_tag(key, name, b"")})
    yield packet(alive(name, meta=meta, address=SOURCE))
    profiles = (
        Profile(
            account=AccountId(str(index)),
            state=SessionState(away=wide(step, 50)),
        )
        for index in range(4)
    )
    writer = Author(key, epoch=1).for_register(REGISTERS[0], first=2)
    yield signed(
        writer, *((EntryKind.PRESENCE, msgpack.encode(item)) for item in profiles)
    )


def ordinary_members(target: Target, step: int) -> Iterator[object]:
    for index in range(4):
        name = NodeName(f"node-{step}-{index}")
        tag = identity_tag(some_key(), name, b"")
        yield packet(alive(name, meta=encode_tags({IDENTITY_TAG: tag}), address=SOURCE))


def members_with_tags(target: Target, step: int) -> Iterator[object]:
    tags = {f"{step}-{index}": f"v{index}" for index in range(35)}
    yield packet(alive(wide(step, 500), meta=encode_tags(tags), address=SOURCE))


def invented_inventory(target: Target, step: int) -> Iterator[object]:
    ranges = tuple((1000 + 4 * n, 1001 + 4 * n) for n in range(2))
    feeds = (FeedId(AuthorKey(RNG.randbytes(32)), step) for _ in range(16))
    have = Have(tuple(FeedRanges.of(feed, ranges) for feed in feeds))
    yield FrameReceived(LINK, decode_frame(encode_frame(have)[4:]))


FLOODS: dict[str, Flood] = {
    **{kind: room_entries(kind) for kind in ROOM_BODIES},
    "unknown-kind": room_entries("say", entry_kind="x-new"),
    "new-people": new_people,
    "new-feeds": new_feeds,
    "revocations": revocations,
    "direct-messages": direct_messages,
    "rooms-of-strangers": private_rooms(invites_us=False),
    "invitations": private_rooms(invites_us=True),
    "members-with-users": members_with_users,
    "members-with-tags": members_with_tags,
    "ordinary-members": ordinary_members,
    "invented-inventory": invented_inventory,
}


def test_memory_flood_test_covers_every_kind_of_message() -> None:
    assert set(ROOM_BODIES) == set(bodies.MessageKind) - {bodies.MessageKind.VOID}


@pytest.mark.promise("key-holders")
@pytest.mark.full
@pytest.mark.xdist_group("floods")  # Each worker would start its own fork server.
@pytest.mark.parametrize("kind", FLOODS)
def test_memory_that_a_flood_really_uses_is_covered_by_a_limit(kind: str) -> None:
    # tracemalloc sees the whole process. In this one, that includes pytest's threads,
    # and caches whose size, and so whose next resize, depends on the earlier tests.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])
    with ProcessPoolExecutor(1, context) as new_process:
        real, counted = new_process.submit(measure_growth, kind).result()

    assert counted > 0
    assert real <= TOLERANCE * counted + UNCOUNTED_BYTES


def measure_growth(kind: str) -> tuple[int, int]:
    """Return the bytes that a flood really retains, and those that limits count."""
    target = Target()

    def run(steps: range) -> tuple[int, int]:
        for step in steps:
            for event in FLOODS[kind](target, step):
                target.handle(event)
        gc.collect()
        return tracemalloc.get_traced_memory()[0], target.counted_bytes()

    tracemalloc.start()
    # The first part fills the caches, which are limited by count. The second part
    # doubles the tables, so it includes one resizing of each and the entries that share
    # its cost.
    real_before, counted_before = run(range(140))
    real_after, counted_after = run(range(140, 280))
    return real_after - real_before, counted_after - counted_before
