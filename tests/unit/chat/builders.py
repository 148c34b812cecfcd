"""Test data and a fake node for the chat tests."""

import os
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode

from gossipchat.chat import events
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import ChatMessage, Effect, Event, Persist, SayRequest
from gossipchat.chat.machine import Chat
from gossipchat.chat.messages import AuthorIntroduction, MessageBody
from gossipchat.effects import (
    BatchesArrived,
    Moment,
    Notify,
    Publish,
    RequestRejected,
    StartTimer,
    TimerFired,
)
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.types import Address, AuthorKey, EntryId, FeedId, NodeName, RoomName

ANN = Ed25519PrivateKey.from_private_bytes(b"a" * 32)
BOB = Ed25519PrivateKey.from_private_bytes(b"b" * 32)
CARL = Ed25519PrivateKey.from_private_bytes(b"c" * 32)
WALL = 1_790_000_000_000
LOBBY = RoomName("#lobby")
ADDRESS = Address("127.0.0.1", 7946)
Kind = TypeVar("Kind")


def key_of(private_key: Ed25519PrivateKey) -> AuthorKey:
    return AuthorKey(private_key.public_key().public_bytes_raw())


def at(seconds: float) -> Moment:
    return Moment(seconds, WALL + int(seconds * 1000))


def of_type(kind: type[Kind], effects: Iterable[object]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def say(
    text: str, kind: str = "say", room: str = "lobby", **overrides: Any
) -> SayRequest:
    fields: Any = {"request_id": text, "nick": "ann", **overrides}
    return SayRequest(kind=kind, room=room, text=text, **fields)


def login(account: str, *rooms: RoomName, **overrides: Any) -> events.SessionsChanged:
    overrides = {
        "nick": account,
        "sessions": [events.Profile(account, rooms=rooms)],
    } | overrides
    return events.SessionsChanged(account, **overrides)


def next_batch(author: Author, text: str, *after: Batch, wall_ms: int = WALL) -> Batch:
    """Build an author's next batch, with one message that depends on ``after``."""
    seen = tuple(EntryId(*batch.feed, batch.last) for batch in after)
    hlc = (wall_ms << 16) + author.next_seq
    body = encode(MessageBody("bob", text, room=LOBBY))
    return author.compose([Entry(hlc, wall_ms, seen, "say", body)])


class FakeChatNode:
    """
    A chat state machine with a fake disk.

    Writes complete immediately unless ``is_busy`` is set.
    """

    def __init__(
        self, key: Any = ANN, stored: Any = (), name: str = "node", **settings: Any
    ) -> None:
        self.key, self.name = key_of(key), NodeName(name)
        self.held, self.registers = set[EntryId](), dict[FeedId, Batch]()
        self.effects, self.timers = list[Effect](), dict[Any, float]()
        self.now, self.next_n, self.is_busy = 0.0, 1, False
        log = SimpleNamespace(
            holds=self.held.__contains__, with_current_feed=lambda batch: batch
        )
        log.contiguous_end = lambda feed: int((*feed, 1) in self.held)
        log.feeds_of = lambda signed: ()
        log.registers_of = lambda author: [
            r for f, r in self.registers.items() if author in f
        ]
        config, stored_fields = (
            ChatConfig(**{"speaker_linger": 0} | settings),
            dict(stored),
        )
        introduction = AuthorIntroduction(name, stored_fields.pop("last", None))
        stored_chat = events.StoredChat(**stored_fields)
        self.chat = Chat(
            Author(key, 7), introduction, config, stored_chat, os.urandom, log=log
        )

    def feed(self, *inputs: Event, after: float = 0) -> list[Effect]:
        """
        Advance time by ``after`` seconds, handle the events and return all effects.
        """
        start, until = len(self.effects), self.now + after
        while after and self.timers and min(self.timers.values()) <= until:
            self.fire_next_timer()
        self.now = until
        for event in inputs:
            self.effects += (new := self.chat.handle(event, at(self.now)))
            self.timers |= {
                timer.key: until + timer.delay for timer in of_type(StartTimer, new)
            }
            for write in [] if self.is_busy else of_type(Persist, new):
                self.finish_write(write)
        return self.effects[start:]

    def finish_write(self, write: Persist) -> list[Effect]:
        self.is_busy, first_n = False, self.next_n
        self.next_n += sum(len(stored.messages) for stored in write.batches)
        return self.feed(events.Persisted(write.number, first_n))

    def fail_write(self, write: Persist) -> list[Effect]:
        self.is_busy = False
        effects = self.feed(events.PersistFailed(write.number, "full"))
        self.held -= {
            message.id for stored in write.batches for message in stored.messages
        }
        return effects

    def begin_write(self, source: SayRequest | Batch) -> Persist:
        """
        Trigger a disk write, assert that it is the only effect and leave it pending.
        """
        self.is_busy = True
        (write,) = (
            self.receive(source) if isinstance(source, Batch) else self.feed(source)
        )
        assert isinstance(write, Persist)
        return write

    def receive(self, *batches: Batch) -> list[Effect]:
        for batch in batches:
            self.held |= {
                EntryId(*batch.feed, n) for n in range(batch.first, batch.last + 1)
            }
        return self.feed(BatchesArrived(batches))

    def fire_next_timer(self) -> list[Effect]:
        """Advance to the next timer and fire it."""
        self.now = self.timers.pop(key := min(self.timers, key=self.timers.__getitem__))
        return self.feed(TimerFired(key))

    def notifications(self, kind: type[Kind]) -> list[Kind]:
        return of_type(kind, (notify.event for notify in of_type(Notify, self.effects)))

    @property
    def published(self) -> list[Batch]:
        return [publish.batch for publish in of_type(Publish, self.effects)]

    def rejection(self, text: str, kind: str = "say", **overrides: Any) -> str:
        """Send a message and return why it was rejected, or an empty string."""
        rejections = of_type(RequestRejected, self.feed(say(text, kind, **overrides)))
        return "".join(rejection.reason for rejection in rejections)

    @property
    def messages(self) -> list[ChatMessage]:
        """
        The messages that were shown, except the ``open`` entries that start epochs.
        """
        shown = (
            delivered
            for deliver in of_type(events.Deliver, self.effects)
            for delivered in deliver.messages
        )
        return [message for message in shown if message.kind != "open"]
