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

from gossipchat.chat.events import (
    ChatMessage,
    Persist,
    Persisted,
    Reveal,
    Revealed,
    StoredBatch,
)
from gossipchat.chat.incoming import decode_message
from gossipchat.chat.messages import MessageBody
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import fetch_value, get_mark
from gossipchat.store.reader import Reader
from gossipchat.store.search import search
from gossipchat.store.startup import StoredState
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

TIMEOUT = 30.0
"""For what takes milliseconds when the machine is free."""


def make_author(key: Ed25519PrivateKey = ANN, epoch: int = 7) -> Author:
    return Author(key, epoch)


def make_entry(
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
    body = encode(MessageBody(nick, text, token, "", id, of, room))
    return Entry(wall_ms << 16 if hlc is None else hlc, wall_ms, (), kind, body)


def stored_batch(run: Batch) -> StoredBatch:
    """*run* with the rows that chat makes of it."""
    entries = enumerate(run.entries(), run.first)
    return StoredBatch(
        run, tuple(decode_message(run.feed, *one, None) for one in entries)
    )


def persist_request(*runs: Batch, own: bool = False) -> Persist:
    return Persist(1, tuple(map(stored_batch, runs)), own, WALL + 5)


def persist_request_with(run: Batch, **changes: Any) -> Persist:
    """A batch of *run* whose last line has *changes*."""
    *lines, last = stored_batch(run).messages
    made = replace(stored_batch(run), messages=(*lines, replace(last, **changes)))
    return replace(persist_request(), batches=(made,))


class BlockingStore:
    """A store that is waited for: each call returns, or raises, what it answers."""

    def __init__(self, path: Path, own: AuthorKey | None = None) -> None:
        self.path, self.store, self.ann = path, Store(path), make_author()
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
        self.state = self.store.open(wall_ms, own)
        self.reader = self.read(lambda reader: reader)
        return self.state

    def write(
        self, *entries: Entry | str, by: Author | None = None, own: bool = False
    ) -> Batch:
        """Write *entries* as one run, of ann unless it is *by* another."""
        made = [make_entry(one) if isinstance(one, str) else one for one in entries]
        self.put(run := (by or self.ann).compose(made), own=own)
        return run

    def put(self, *runs: Batch, own: bool = False) -> Persisted:
        return self.persist(persist_request(*runs, own=own))

    def persist(self, made: Persist) -> Persisted:
        return cast(Persisted, call_and_wait(self.store.persist, made))

    def remember(self, *facts: Fact) -> None:
        call_and_wait(self.store.remember, facts)

    def reveal(self, wall_ms: int) -> Revealed:
        return cast(
            Revealed, call_and_wait(self.store.reveal, Reveal(wall_ms, wall_ms))
        )

    def trim(self, **limits: Any) -> list[FloorRaised]:
        """Until nothing more goes."""
        step = call_and_wait(self.store.trim, StoreConfig(**limits), WALL)
        return [*step, *self.trim(**limits)] if step else []

    def read(self, question: Callable[[Reader], Found]) -> Found:
        return cast(Found, call_and_wait(self.store.read, question))

    def value(self, query: str) -> Any:
        return self.read(lambda reader: fetch_value(reader.database, query))

    def message(self, id: EntryId) -> ChatMessage:
        found = self.reader.message(id)
        assert found is not None
        return found

    def messages(self) -> list[ChatMessage]:
        """All that was said, in order of arrival."""
        return self.reader.messages(None, 0, 10**6)

    def texts(self) -> list[str]:
        return [line.text for line in self.messages()]

    def search(
        self, words: str, room: RoomName | None = None, most: int = 50
    ) -> list[str]:
        return [line.text for line in self.read(lambda r: search(r, words, room, most))]

    def wait_for_index(self) -> None:
        """Wait until the words of all entries are in the index."""
        last = self.value("SELECT max(n) FROM entries")
        wait_until(lambda: get_mark(self.reader.database, "words") >= last)


def call_and_wait(call: Callable[..., None], *values: object) -> Any:
    answers: SimpleQueue[object] = SimpleQueue()
    call(*values, answers.put)
    if isinstance(found := answers.get(timeout=TIMEOUT), Exception):
        raise found
    return found


def wait_until(condition: Callable[[], object]) -> None:
    ends = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < ends, "not in time"
        Event().wait(0.05)


@contextmanager
def open_store(path: Path, own: AuthorKey | None = None) -> Iterator[BlockingStore]:
    """The store of *own* at *path*, opened, and closed at the end."""
    kept = BlockingStore(path, own)
    try:
        yield kept
    finally:
        kept.store.close()
