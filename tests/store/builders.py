"""What tests of the store are made of: pens, batches, answers waited for."""

import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode
from msgspec.structs import replace

from gossipchat.chat.events import Line, Persist, Persisted, Reveal, Revealed, StoredRun
from gossipchat.chat.incoming import read_line
from gossipchat.chat.messages import Said
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.log.run import Run
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import mark, value
from gossipchat.store.opening import StoredState
from gossipchat.store.reader import Reader
from gossipchat.store.search import search
from gossipchat.store.store import Store
from gossipchat.store.tables import Fact
from gossipchat.types import AuthorKey, EntryId, Reference, RoomName

Found = TypeVar("Found")

ANN = Ed25519PrivateKey.from_private_bytes(b"a" * 32)
BOB = Ed25519PrivateKey.from_private_bytes(b"b" * 32)
WALL = 1_790_000_000_000
LOBBY = RoomName("#lobby")
DUE = WALL + 60_000
"""When that is shown which is dated ahead."""

PATIENCE_S = 30.0
"""For what takes milliseconds when the machine is free."""


def pen(key: Ed25519PrivateKey = ANN, epoch: int = 7) -> Author:
    return Author(key, epoch)


def said(
    text: str = "hello",
    *,
    room: str = "#lobby",
    nick: str = "ann",
    kind: str = "say",
    wall_ms: int = WALL,
    hlc: int | None = None,
    token: str | None = None,
    target: EntryId | Reference | None = None,
) -> Entry:
    if isinstance(target, EntryId):
        target = Reference(target)
    id, of = target or (None, None)
    body = encode(Said(nick, text, token, "", id, of, room))
    return Entry(wall_ms << 16 if hlc is None else hlc, wall_ms, (), kind, body)


def stored(run: Run) -> StoredRun:
    """*run* with the rows that chat makes of it."""
    entries = enumerate(run.entries(), run.first)
    return StoredRun(run, tuple(read_line(run.feed, *one, None) for one in entries))


def batch(*runs: Run, own: bool = False) -> Persist:
    return Persist(1, tuple(map(stored, runs)), own, WALL + 5)


def altered(run: Run, **changes: Any) -> Persist:
    """A batch of *run* whose last line has *changes*."""
    *lines, last = stored(run).lines
    made = replace(stored(run), lines=(*lines, replace(last, **changes)))
    return replace(batch(), runs=(made,))


class Kept:
    """A store that is waited for: each call returns, or raises, what it answers."""

    def __init__(self, path: Path, own: AuthorKey | None = None) -> None:
        self.path, self.store, self.ann = path, Store(path), pen()
        self.restart(own=own)

    def restart(
        self, *statements: str, wall_ms: int = WALL, own: AuthorKey | None = None
    ) -> StoredState:
        """What it finds at its next start, after *statements* of another program."""
        self.store.close()
        for statement in statements:
            with closing(sqlite3.connect(self.path)) as database:
                database.executescript(f"PRAGMA writable_schema = ON; {statement}")
        self.store = Store(self.path)
        self.opening = self.store.open(wall_ms, own)
        self.reader = self.ask(lambda reader: reader)
        return self.opening

    def say(
        self, *entries: Entry | str, by: Author | None = None, own: bool = False
    ) -> Run:
        """Write *entries* as one run, of ann unless it is *by* another."""
        made = [said(one) if isinstance(one, str) else one for one in entries]
        self.put(run := (by or self.ann).compose(made), own=own)
        return run

    def put(self, *runs: Run, own: bool = False) -> Persisted:
        return self.persist(batch(*runs, own=own))

    def persist(self, made: Persist) -> Persisted:
        return cast(Persisted, answer(self.store.persist, made))

    def remember(self, *facts: Fact) -> None:
        answer(self.store.remember, facts)

    def reveal(self, wall_ms: int) -> Revealed:
        return cast(Revealed, answer(self.store.reveal, Reveal(wall_ms, wall_ms)))

    def trim(self, **limits: Any) -> list[FloorRaised]:
        """Until nothing more goes."""
        step = answer(self.store.trim, StoreConfig(**limits), WALL)
        return [*step, *self.trim(**limits)] if step else []

    def ask(self, question: Callable[[Reader], Found]) -> Found:
        return cast(Found, answer(self.store.ask, question))

    def value(self, query: str) -> Any:
        return self.ask(lambda reader: value(reader.database, query))

    def line(self, id: EntryId) -> Line:
        found = self.reader.line(id)
        assert found is not None
        return found

    def lines(self) -> list[Line]:
        """All that was said, in order of arrival."""
        return self.reader.lines(None, 0, 10**6)

    def texts(self) -> list[str]:
        return [line.text for line in self.lines()]

    def found(
        self, words: str, room: RoomName | None = None, most: int = 50
    ) -> list[str]:
        return [line.text for line in self.ask(lambda r: search(r, words, room, most))]

    def index_words(self) -> None:
        """Wait until the words of all entries are in the index."""
        last = self.value("SELECT max(n) FROM entries")
        until(lambda: mark(self.reader.database, "words") >= last)


def answer(call: Callable[..., None], *values: object) -> Any:
    answers: SimpleQueue[object] = SimpleQueue()
    call(*values, answers.put)
    if isinstance(found := answers.get(timeout=PATIENCE_S), Exception):
        raise found
    return found


def until(condition: Callable[[], object]) -> None:
    ends = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < ends, "not in time"
        Event().wait(0.05)


@contextmanager
def opened(path: Path, own: AuthorKey | None = None) -> Iterator[Kept]:
    """The store of *own* at *path*, opened, and closed at the end."""
    kept = Kept(path, own)
    try:
        yield kept
    finally:
        kept.store.close()
