"""Test data, and a harness for the chat state machine."""

import os
from collections.abc import Iterable, Mapping, Sequence
from math import inf
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.core import events
from gossipchat.chat.core.events import Effect, Event, Persist, SendRequest
from gossipchat.chat.machine import Chat
from gossipchat.chat.model.bodies import Say, SendableBody
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.chat.model.entries import AuthorIntroduction, EntryKind, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.effects import (
    BatchesArrived,
    Moment,
    Notify,
    Publish,
    RequestRejected,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.identity.person import OWNER, PersonId, person_id
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Feed, Segment
from gossipchat.types import Address, AuthorKey, EntryId, FeedId, NodeName, RoomName
from testbed.simulator.encryption import encryption_key_for

ANN = Ed25519PrivateKey.from_private_bytes(b"a" * 32)
BOB = Ed25519PrivateKey.from_private_bytes(b"b" * 32)
CARL = Ed25519PrivateKey.from_private_bytes(b"c" * 32)
WALL = 1_790_000_000_000
LOBBY = RoomName("#lobby")
LOBBY_ROOM = PublicRoom(LOBBY)
ADDRESS = Address("127.0.0.1", 7946)

Kind = TypeVar("Kind")


def key_of(private_key: Ed25519PrivateKey) -> AuthorKey:
    return AuthorKey(private_key.public_key().public_bytes_raw())


def owner_of(private_key: Ed25519PrivateKey) -> PersonId:
    return person_id(key_of(private_key), OWNER)


def at(seconds: float) -> Moment:
    return Moment(seconds, WALL + int(seconds * 1000))


def of_type(kind: type[Kind], effects: Iterable[object]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def say(
    content: str | SendableBody, conversation: Conversation = LOBBY_ROOM, **fields: Any
) -> SendRequest:
    """Build a send request from Ann. String ``content`` doubles as the request ID."""
    defaults: dict[str, Any] = {
        "request_id": content if isinstance(content, str) else "request",
        "sender": owner_of(ANN),
    }
    body = Say(text=content) if isinstance(content, str) else content
    return SendRequest(conversation=conversation, body=body, **(defaults | fields))


def raw_entry(kind: str, body: bytes, wall_ms: int = WALL) -> Entry:
    return Entry(order_key=wall_ms << 16, wall_ms=wall_ms, kind=kind, body=body)


def lobby_entry(body: SendableBody) -> Entry:
    return raw_entry(EntryKind.MESSAGE, encode(MessagePayload(body=body, room=LOBBY)))


def next_batch(author: Author, text: str, *, wall_ms: int = WALL) -> Batch:
    """Build an author's next batch, with one message."""
    entry = Entry(
        order_key=(wall_ms << 16) + author.next_seq,
        wall_ms=wall_ms,
        kind=EntryKind.MESSAGE,
        body=encode(MessagePayload(body=Say(text=text), room=LOBBY)),
    )
    return author.compose([entry])


def entry_ids(batch: Batch) -> set[EntryId]:
    return {batch.feed.entry(seq) for seq in range(batch.first, batch.last + 1)}


class FakeLog:
    """A ``LogView`` that knows only which entries and registers a test has added."""

    def __init__(self) -> None:
        self.held: set[EntryId] = set()
        self.batches: dict[EntryId, Batch] = {}
        self.has_compared_logs = False
        self.last_backfill_at = -inf
        self.registers: dict[FeedId, Batch] = {}

    def add(self, batch: Batch) -> None:
        self.held |= entry_ids(batch)
        self.batches[batch.feed.entry(batch.last)] = batch

    def holds(self, entry: EntryId) -> bool:
        return entry in self.held

    def contiguous_end(self, feed: FeedId) -> int:
        """Return 1 if the log has the feed's first entry, and otherwise 0."""
        return int(feed.entry(1) in self.held)

    def segment_up_to(self, entry: EntryId) -> Segment | None:
        segments = [
            Segment.of(batch)
            for last, batch in self.batches.items()
            if last.feed == entry.feed and last in self.held
        ]
        return Feed(entry.feed, segments).segment_up_to(entry.seq)

    def tip_at(self, entry: EntryId) -> bytes | None:
        return self.batches[entry].tip if entry in self.batches else None

    def is_caught_up(self, feed: FeedId, now: float) -> bool:
        return self.has_compared_logs

    def with_current_feed(self, batch: Batch) -> Batch:
        return batch

    def signed_feed(self, feed: FeedId) -> FeedId:
        return feed

    def feeds_of(self, signed: FeedId) -> Sequence[Feed]:
        return ()

    def feeds_by(self, author: AuthorKey) -> Sequence[Feed]:
        return ()

    def registers_of(self, author: AuthorKey) -> Sequence[Batch]:
        registers = self.registers.items()
        return [batch for feed, batch in registers if feed.author == author]


class ChatHarness:
    """
    A chat state machine with a fake disk.

    Writes complete immediately unless ``is_busy`` is set. The owner has no name until
    ``start`` is called, so the first message is entry 2.

    Args:
        key: The node's identity.
        stored: The fields of ``StoredChat``.
        name: The node's name, which is also its owner's default handle.
        author: The writer of the local feed. The default starts an empty feed.
        **settings: The fields of ``ChatConfig``.
    """

    def __init__(
        self,
        key: Ed25519PrivateKey = ANN,
        stored: Mapping[str, Any] | None = None,
        name: str = "node",
        author: Author | None = None,
        **settings: Any,
    ) -> None:
        self.key = key_of(key)
        self.owner = owner_of(key)
        self.name = NodeName(name)
        log = FakeLog()
        self.log = log
        self.held = log.held
        self.registers = log.registers
        self.effects: list[Effect] = []
        self.timers: dict[Any, float] = {}
        self.now = 0.0
        self.next_n = 1
        self.is_busy = False

        self.chat = Chat(
            author=author or Author(key, 7),
            introduction=AuthorIntroduction(name),
            config=ChatConfig(**{"speaker_linger": 0} | settings),
            stored=events.StoredChat(**(stored or {})),
            random_bytes=os.urandom,
            log=log,
            encryption_key=encryption_key_for(key),
        )

    def start(self) -> "ChatHarness":
        """Start the node, which publishes its introduction and its owner's name."""
        self.feed(Started())
        return self

    def feed(self, *inputs: Event, after: float = 0) -> list[Effect]:
        """Advance by ``after`` seconds, handle the events and return all effects."""
        start = len(self.effects)
        until = self.now + after
        while after and self.timers and min(self.timers.values()) <= until:
            self.fire_next_timer()
        self.now = until
        for event in inputs:
            effects = self.chat.handle(event, at(self.now))
            self.effects += effects
            for timer in of_type(StartTimer, effects):
                self.timers[timer.key] = until + timer.delay
            for publish in of_type(Publish, effects):
                self.log.add(publish.batch)
            if not self.is_busy:
                for write in of_type(Persist, effects):
                    self.finish_write(write)
        return self.effects[start:]

    def finish_write(self, write: Persist) -> list[Effect]:
        self.is_busy = False
        first_n = self.next_n
        self.next_n += sum(stored.batch.count for stored in write.batches)
        return self.feed(events.Persisted(write.number, first_n))

    def fail_write(self, write: Persist) -> list[Effect]:
        self.is_busy = False
        effects = self.feed(events.PersistFailed(write.number, "full"))
        for stored in write.batches:
            self.held -= entry_ids(stored.batch)
        return effects

    def begin_write(self, source: events.WriteRequest | Batch) -> Persist:
        """Cause a write, check that it is the only effect and leave it pending."""
        self.is_busy = True
        if isinstance(source, Batch):
            (write,) = self.receive(source)
        else:
            (write,) = self.feed(source)
        assert isinstance(write, Persist)
        return write

    def receive(self, *batches: Batch) -> list[Effect]:
        for batch in batches:
            self.log.add(batch)
        return self.feed(BatchesArrived(batches))

    def catch_up(self, *others: "ChatHarness") -> None:
        """Receive and decode every new batch that the other nodes have published."""
        for other in others:
            for batch in other.published:
                if batch.feed.entry(batch.first) not in self.held:
                    self.receive(batch)
        self.finish_turns()

    def finish_turns(self) -> None:
        """Do all the work that has been left for later reactor turns."""
        while self.timers and min(self.timers.values()) <= self.now:
            self.fire_next_timer()

    def fire_next_timer(self) -> list[Effect]:
        """Advance to the next timer and fire it."""
        key = min(self.timers, key=self.timers.__getitem__)
        self.now = self.timers.pop(key)
        return self.feed(TimerFired(key))

    def rejection(
        self,
        content: str | SendableBody,
        conversation: Conversation = LOBBY_ROOM,
        **fields: Any,
    ) -> str:
        """Send a message and return why it was rejected, or an empty string."""
        request = say(content, conversation, **{"sender": self.owner} | fields)
        rejections = of_type(RequestRejected, self.feed(request))
        return "".join(rejection.reason for rejection in rejections)

    def notifications(self, kind: type[Kind]) -> list[Kind]:
        return of_type(kind, (notify.event for notify in of_type(Notify, self.effects)))

    @property
    def published(self) -> list[Batch]:
        return [publish.batch for publish in of_type(Publish, self.effects)]

    @property
    def messages(self) -> list[ChatMessage]:
        """The messages that have been shown."""
        deliveries = of_type(events.Deliver, self.effects)
        return [message for delivery in deliveries for message in delivery.messages]

    @property
    def broadcasts(self) -> list[events.Broadcast]:
        """The broadcasts that have been delivered."""
        deliveries = of_type(events.DeliverBroadcasts, self.effects)
        return [each for delivery in deliveries for each in delivery.broadcasts]
