"""What the chat tests are not about."""

import os
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.chat import events
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import Effect, Event, Line, Persist, SayAsked
from gossipchat.chat.incoming import Holds
from gossipchat.chat.machine import Chat
from gossipchat.chat.messages import AuthorIntroduction, spoken_body
from gossipchat.effects import (
    Declined,
    Moment,
    RunsArrived,
    StartTimer,
    TimerFired,
)
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Feed
from gossipchat.log.run import Run
from gossipchat.types import Address, AuthorKey, EntryId, FeedId, RoomName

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


class Log:
    """Holds what it is told to, without gaps or forks."""

    def __init__(
        self,
        holds: Holds = lambda id: True,
        registers_of: Callable[[AuthorKey], tuple[Run, ...]] = lambda author: (),
    ) -> None:
        self.holds = holds
        self.registers_of = registers_of

    def reach(self, feed: FeedId) -> int:
        return int(self.holds(EntryId(*feed, 1)))

    def feeds_of(self, signed: FeedId) -> list[Feed]:
        return []

    def named(self, run: Run) -> Run:
        return run


def only(kind: type[Kind], effects: Iterable[object]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def say(text: str, kind: str = "say", room: str = "lobby", **more: Any) -> SayAsked:
    asked: Any = {"ask": text, "nick": "ann", **more}
    return SayAsked(kind=kind, room=room, text=text, **asked)


def run_of(author: Author, text: str, *after: Run, wall_ms: int = WALL) -> Run:
    """What *author* says next, having seen *after*."""
    seen = tuple(EntryId(*run.feed, run.last) for run in after)
    hlc, body = (wall_ms << 16) + author.next_seq, spoken_body(LOBBY, "bob", text, None)
    return author.compose([Entry(hlc, wall_ms, seen, "say", body)])


class World:
    """A chat and its disk, which answers at once unless it *is_busy*."""

    def __init__(
        self, key: Ed25519PrivateKey = ANN, stored: Any = (), **settings: Any
    ) -> None:
        self.held: set[EntryId] = set()
        self.effects: list[Effect] = []
        self.now, self.next_n, self.is_busy = 0.0, 1, False
        config = ChatConfig(speaker_linger=0, **settings)  # test_presence has that
        more, log = dict(stored), Log(self.held.__contains__)
        opening = AuthorIntroduction("node", more.pop("last", None))
        found = events.StoredChat(**more)
        self.chat = Chat(Author(key, 7), opening, config, found, os.urandom, log=log)

    def feed(self, event: Event) -> list[Effect]:
        """Effects of *event*, and of the disk's answers to them."""
        start = len(self.effects)
        self.effects += self.chat.handle(event, at(self.now))
        for batch in [] if self.is_busy else only(Persist, self.effects[start:]):
            self.write(batch)
        return self.effects[start:]

    def write(self, batch: Persist) -> list[Effect]:
        self.is_busy, first_n = False, self.next_n
        self.next_n += sum(len(stored.lines) for stored in batch.runs)
        return self.feed(events.Persisted(batch.number, first_n))

    def fail(self, batch: Persist) -> list[Effect]:
        self.is_busy = False
        effects = self.feed(events.PersistFailed(batch.number, "full"))
        self.held -= {line.id for stored in batch.runs for line in stored.lines}
        return effects

    def begin(self, what: SayAsked | Run) -> Persist:
        """The batch of *what*, which keeps the disk busy; nothing else has followed."""
        self.is_busy = True
        (batch,) = self.bring(what) if isinstance(what, Run) else self.feed(what)
        assert isinstance(batch, Persist)
        return batch

    def bring(self, *runs: Run) -> list[Effect]:
        for run in runs:
            self.held |= {EntryId(*run.feed, n) for n in range(run.first, run.last + 1)}
        return self.feed(RunsArrived(runs))

    def wait(self) -> list[Effect]:
        """Until the last timer fires."""
        timer = only(StartTimer, self.effects)[-1]
        self.now += timer.delay
        return self.feed(TimerFired(timer.key))

    def refuses(self, text: str, kind: str = "say", **more: Any) -> str:
        """Why that can't be said; empty: it is taken."""
        refusals = only(Declined, self.feed(say(text, kind, **more)))
        return "".join(one.why for one in refusals)

    @property
    def lines(self) -> list[Line]:
        """All that was shown, but for openings."""
        shown = (x for one in only(events.Deliver, self.effects) for x in one.lines)
        return [line for line in shown if line.kind != "open"]
