"""What the chat tests are not about."""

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
HERE = Address("127.0.0.1", 7946)
Kind = TypeVar("Kind")


def key_of(signing: Ed25519PrivateKey) -> AuthorKey:
    return AuthorKey(signing.public_key().public_bytes_raw())


def at(seconds: float) -> Moment:
    return Moment(seconds, WALL + int(seconds * 1000))


def only(kind: type[Kind], effects: Iterable[object]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def say(text: str, kind: str = "say", room: str = "lobby", **more: Any) -> SayRequest:
    asked: Any = {"request_id": text, "nick": "ann", **more}
    return SayRequest(kind=kind, room=room, text=text, **asked)


def login(account: str, *rooms: RoomName, **more: Any) -> events.SessionsChanged:
    more = {"nick": account, "sessions": [events.Profile(account, rooms=rooms)]} | more
    return events.SessionsChanged(account, **more)


def run_of(author: Author, text: str, *after: Batch, wall_ms: int = WALL) -> Batch:
    """What *author* says next, having seen *after*."""
    seen = tuple(EntryId(*run.feed, run.last) for run in after)
    hlc = (wall_ms << 16) + author.next_seq
    body = encode(MessageBody("bob", text, room=LOBBY))
    return author.compose([Entry(hlc, wall_ms, seen, "say", body)])


class World:
    """A chat and its disk, which answers at once unless it *is_busy*."""

    def __init__(
        self, key: Any = ANN, stored: Any = (), name: str = "node", **settings: Any
    ) -> None:
        self.key, self.name = key_of(key), NodeName(name)
        self.held, self.registers = set[EntryId](), dict[FeedId, Batch]()
        self.effects, self.timers = list[Effect](), dict[Any, float]()
        self.now, self.next_n, self.is_busy = 0.0, 1, False
        log = SimpleNamespace(
            holds=self.held.__contains__, with_current_feed=lambda run: run
        )
        log.contiguous_end = lambda feed: int((*feed, 1) in self.held)
        log.feeds_of = lambda signed: ()
        log.registers_of = lambda of: [r for f, r in self.registers.items() if of in f]
        config, more = ChatConfig(**{"speaker_linger": 0} | settings), dict(stored)
        opening = AuthorIntroduction(name, more.pop("last", None))
        found = events.StoredChat(**more)
        self.chat = Chat(Author(key, 7), opening, config, found, os.urandom, log=log)

    def feed(self, *happen: Event, after: float = 0) -> list[Effect]:
        """All that follows when these *happen*, *after* so many seconds."""
        start, until = len(self.effects), self.now + after
        while after and self.timers and min(self.timers.values()) <= until:
            self.wait()
        self.now = until
        for event in happen:
            self.effects += (new := self.chat.handle(event, at(self.now)))
            self.timers |= {one.key: until + one.delay for one in only(StartTimer, new)}
            for batch in [] if self.is_busy else only(Persist, new):
                self.write(batch)
        return self.effects[start:]

    def write(self, batch: Persist) -> list[Effect]:
        self.is_busy, first_n = False, self.next_n
        self.next_n += sum(len(stored.messages) for stored in batch.batches)
        return self.feed(events.Persisted(batch.number, first_n))

    def fail(self, batch: Persist) -> list[Effect]:
        self.is_busy = False
        effects = self.feed(events.PersistFailed(batch.number, "full"))
        self.held -= {line.id for stored in batch.batches for line in stored.messages}
        return effects

    def begin(self, what: SayRequest | Batch) -> Persist:
        """The batch of *what*, which keeps the disk busy; nothing else has followed."""
        self.is_busy = True
        (batch,) = self.bring(what) if isinstance(what, Batch) else self.feed(what)
        assert isinstance(batch, Persist)
        return batch

    def bring(self, *runs: Batch) -> list[Effect]:
        for run in runs:
            self.held |= {EntryId(*run.feed, n) for n in range(run.first, run.last + 1)}
        return self.feed(BatchesArrived(runs))

    def wait(self) -> list[Effect]:
        """Until the next timer fires."""
        self.now = self.timers.pop(key := min(self.timers, key=self.timers.__getitem__))
        return self.feed(TimerFired(key))

    def told(self, kind: type[Kind]) -> list[Kind]:
        return only(kind, (one.event for one in only(Notify, self.effects)))

    @property
    def posted(self) -> list[Batch]:
        return [one.batch for one in only(Publish, self.effects)]

    def refuses(self, text: str, kind: str = "say", **more: Any) -> str:
        """Why that can't be said; empty: it is taken."""
        refusals = only(RequestRejected, self.feed(say(text, kind, **more)))
        return "".join(one.reason for one in refusals)

    @property
    def lines(self) -> list[ChatMessage]:
        """All that was shown, but for openings."""
        shown = (x for one in only(events.Deliver, self.effects) for x in one.messages)
        return [line for line in shown if line.kind != "open"]
