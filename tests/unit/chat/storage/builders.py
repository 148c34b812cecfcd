"""Builders for entries and write requests, and a blocking ``Storage``."""

import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any, TypeVar, cast
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ, AuthorKey, EntryId, FeedId, Reference
from gossipchat.chat.model import bodies
from gossipchat.chat.model.bodies import SendableBody
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import parse_query
from gossipchat.chat.protocol.core.decoding import build_message
from gossipchat.chat.protocol.core.events import (
    JudgeActions,
    Persist,
    Persisted,
    Reveal,
    Revealed,
    StorageRequest,
    StoredBatch,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.engine.columns import to_unsigned
from gossipchat.chat.storage.engine.database import connect, fetch_value
from gossipchat.chat.storage.messages.amendments import read_message
from gossipchat.chat.storage.messages.pages import read_messages
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import conversation_from_id, message_from_row
from gossipchat.chat.storage.messages.scopes import Scope
from gossipchat.chat.storage.messages.search import indexed_up_to, search, update_index
from gossipchat.chat.storage.retention import Step
from gossipchat.chat.storage.schema.search import SHARD_SIZE
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.storage.storage import MAX_IDLE_BACKLOG, Storage
from gossipchat.chat.storage.writing.facts import Fact
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.team.person import OWNER, AccountId, person_id
from gossipchat.chat.team.roster.admins import Appointment
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.events import CorruptionFound, FloorRaised

T = TypeVar("T")

ANN = Ed25519PrivateKey.from_private_bytes(b"a" * 32)
BOB = Ed25519PrivateKey.from_private_bytes(b"b" * 32)
LOBBY = PublicRoom(RoomName("#lobby"))
ANN_ID = person_id(Author(ANN, 1).feed.author, OWNER)
ANNS_GRANT = b"grant"
BOB_ID = person_id(Author(BOB, 1).feed.author, OWNER)

WALL = 1_790_000_000_000
"""The current time in these tests, in milliseconds since the Unix epoch."""

DUE = WALL + 60_000
"""A later time, at which withheld messages are revealed."""

TIMEOUT = 30.0
"""Seconds to wait for storage, which needs only milliseconds on an idle host."""


def make_author(key: Ed25519PrivateKey = ANN, epoch: int = 7) -> Author:
    return Author(key, epoch)


def make_entry(
    text: str = "hello",
    *,
    room: str = "#lobby",
    account: str = OWNER,
    kind: str = "say",
    wall_ms: int = WALL,
    order_key: int | None = None,
    token: str | None = None,
    target: EntryId | Reference | None = None,
    body: SendableBody | None = None,
) -> Entry:
    """
    Build a log entry for a chat message. The order key defaults to the wall time.

    ``room`` can be the ID of any conversation, because these entries are never
    encrypted. Unless ``body`` is given, it is built from the kind, text and target.
    """
    if isinstance(target, EntryId):
        target = Reference(target)
    payload = MessagePayload(
        account=AccountId(account),
        body=body or make_body(kind, text, target),
        room=room,
        token=token,
    )
    return Entry(
        order_key=wall_ms << 16 if order_key is None else order_key,
        wall_ms=wall_ms,
        kind=EntryKind.MESSAGE,
        body=msgpack.encode(payload),
    )


def make_body(kind: str, text: str, target: Reference | None = None) -> SendableBody:
    """Build a body."""
    target = target or Reference(make_author(epoch=0).feed.entry(1))
    by_kind: dict[str, SendableBody] = {
        "say": bodies.Say(text=text),
        "emote": bodies.Emote(text=text),
        "notice": bodies.Notice(text=text),
        "topic": bodies.Topic(text=text),
        "edit": bodies.Edit(target=target, text=text),
        "react": bodies.Reaction(target=target, emoji=text),
        "redact": bodies.Redaction(target=target),
        "hide": bodies.Hide(target=target, authority=ANNS_GRANT),
        "add": bodies.Addition(person=ANN_ID),
        "archive": bodies.Archive(is_archived=True),
    }
    return by_kind[kind]


def stored_batch(batch: Batch) -> StoredBatch:
    """Decode the messages that ``make_entry`` built, and skip other entries."""
    messages = []
    for seq, entry in enumerate(batch.entries(), start=batch.first):
        if entry.kind == EntryKind.MESSAGE:
            payload = msgpack.decode(entry.body, type=MessagePayload)
            message = build_message(
                batch.feed.entry(seq),
                entry,
                payload,
                conversation=conversation_from_id(payload.room),
                sender=person_id(batch.feed.author, payload.account),
            )
            messages.append(message)
    return StoredBatch(batch=batch, messages=tuple(messages))


def persist_request(*batches: Batch, is_local: bool = False) -> Persist:
    return Persist(
        number=1,
        batches=tuple(stored_batch(batch) for batch in batches),
        is_local=is_local,
        arrived_ms=WALL + 5,
    )


def persist_request_with(batch: Batch, **fields: Any) -> Persist:
    """
    Build a request to persist a batch, with some fields of its last message changed.
    """
    stored = stored_batch(batch)
    *earlier, last = stored.messages
    stored = replace(stored, messages=(*earlier, replace(last, **fields)))
    return replace(persist_request(), batches=(stored,))


def expire_at(tables: LogTables, wall_ms: int, max_age: float) -> Step:
    """Run retention at a certain time, without letting it take that for a jump."""
    retention = tables.retention
    retention.config = RetentionConfig(max_age=max_age, trim_interval=WALL)
    step = retention.trim(wall_ms)
    retention.config = RetentionConfig(trim_interval=WALL)
    return step


class BlockingStorage:
    """
    A ``Storage`` wrapper whose methods block, then return a result or raise an error.

    Attributes:
        raw: The underlying ``Storage``.
        ann: The default author of the batches that ``write`` creates.
        state: The state that was loaded at the most recent startup.
        reader: The ``Reader``, for direct use on the test's thread.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.raw = Storage(path)
        self.ann = make_author()
        self.restart()

    def restart(
        self,
        *statements: str,
        wall_ms: int = WALL,
        local_author: AuthorKey | None = None,
    ) -> StoredState:
        """
        Close the database, run SQL statements to tamper with the file, and reopen it.
        """
        self.raw.close()
        for statement in statements:
            with closing(sqlite3.connect(self.path)) as database:
                database.executescript(f"PRAGMA writable_schema = ON; {statement}")
        self.raw = Storage(self.path)
        self.state = self.raw.open(wall_ms, local_author)
        self.reader = self.read(lambda reader: reader)
        return self.state

    def write(
        self, *entries: Entry | str, by: Author | None = None, is_local: bool = False
    ) -> Batch:
        """Sign entries or message texts as one batch, persist it and return it."""
        author = by or self.ann
        batch = author.compose(
            [
                make_entry(entry) if isinstance(entry, str) else entry
                for entry in entries
            ]
        )
        self.put(batch, is_local=is_local)
        return batch

    def put(self, *batches: Batch, is_local: bool = False) -> Persisted:
        return self.persist(persist_request(*batches, is_local=is_local))

    def put_earlier(
        self, *batches: Batch, days_ago: float = 2, is_local: bool = False
    ) -> None:
        """Persist batches as if they had arrived some days before ``WALL``."""
        request = persist_request(*batches, is_local=is_local)
        self.enforce(trim_interval=WALL)  # No step of the clock then counts as a jump.
        self.persist(replace(request, arrived_ms=WALL - int(days_ago * 86_400_000)))
        call_and_wait(self.raw.trimmer.trim, WALL)

    def write_earlier(self, *entries: Entry, is_local: bool = False) -> Batch:
        """Like ``write``, but the batch arrives two days before ``WALL``."""
        batch = self.ann.compose(list(entries))
        self.put_earlier(batch, is_local=is_local)
        return batch

    def persist(self, request: Persist) -> Persisted:
        """Write batches, and judge their actions as if Ann were an admin."""
        persisted = cast(Persisted, call_and_wait(self.raw.persist, request))
        judge = JudgeActions(
            admins={ANNS_GRANT: Appointment(ANN_ID)},
            is_discarded=lambda id: False,
            is_cut_off=lambda id: False,
            wall_ms=WALL,
        )
        has_more = persisted.has_due_actions
        while has_more:
            has_more = self.execute(judge).has_more
        return persisted

    def execute(self, request: StorageRequest) -> Any:
        response = call_and_wait(self.raw.execute, request)
        assert not response.failed
        return response

    def remember(self, *facts: Fact) -> None:
        call_and_wait(self.raw.remember, facts)

    def flush(self) -> None:
        """Wait until the writer has finished all jobs that are queued."""
        self.remember()

    def reveal(self, wall_ms: int) -> Revealed:
        request = Reveal(wall_ms=wall_ms)
        return cast(Revealed, self.execute(request))

    def enforce(self, **settings: Any) -> list[FloorRaised]:
        """
        Set the retention limits, and return a list that records each feed's trimming.
        """
        floors: list[FloorRaised] = []
        self.raw.trimmer.enforce(RetentionConfig(**settings), floors.append)
        self.flush()
        return floors

    def trim(self, **settings: Any) -> list[FloorRaised]:
        """Set the retention limits, and delete data until they are met."""
        floors = self.enforce(**settings)
        while call_and_wait(self.raw.trimmer.trim, WALL):
            pass
        return floors

    def read(self, query: Callable[[Reader], T]) -> T:
        return cast(T, call_and_wait(self.raw.read, query))

    def count_steps(self, query: Callable[[Reader], object]) -> int:
        """Return the number of instructions that SQLite executes for a query."""
        steps = 0

        def on_step() -> None:
            nonlocal steps
            steps += 1

        assert self.read(query), "the query found nothing"
        self.reader.shared().clear()
        self.reader.database.set_progress_handler(on_step, 1)
        try:
            self.read(query)
        finally:
            self.reader.database.set_progress_handler(None, 1)
        return steps

    def fetch_value(self, sql: str) -> Any:
        return self.read(lambda reader: fetch_value(reader.database, sql))

    def message(self, entry_id: EntryId) -> ChatMessage:
        message = read_message(self.reader, entry_id)
        assert message is not None
        return message

    def messages(self) -> list[ChatMessage]:
        """Return all messages in order of arrival."""
        return read_messages(self.reader, scope=None, since=0, limit=10**6)

    def texts(self) -> list[str]:
        return [message.text for message in self.messages()]

    def search(self, words: str, scope: Scope = None, limit: int = 50) -> list[str]:
        """Return the texts of the messages that a search finds."""
        terms = parse_query(words).terms
        results = self.read(lambda reader: search(reader, terms, scope, limit))
        return [message.text for message in results]

    def start_next_shard(self) -> None:
        """Skip arrival numbers, so that later entries go into another search shard."""
        self.restart(f"UPDATE marks SET value = value + {SHARD_SIZE} WHERE what = 'n'")

    def wait_for_index(self) -> None:
        """Wait for storage to index its backlog, and index the few that it leaves."""

        def backlog() -> int:
            # Count the entries, because ``start_next_shard`` skips arrival numbers.
            last = self.read(lambda r: indexed_up_to(r.database))
            return int(
                self.fetch_value(f"SELECT count(*) FROM entries WHERE n > {last}")
            )

        wait_until(lambda: backlog() <= MAX_IDLE_BACKLOG)
        with closing(connect(self.path)) as database:
            while update_index(database) is not None:
                pass


@contextmanager
def decoded_entries() -> Iterator[list[int]]:
    """Record the arrival number of every entry that a ``Reader`` decodes."""
    numbers: list[int] = []

    def decode(row: Sequence[Any]) -> ChatMessage:
        numbers.append(row[0])
        return message_from_row(row)

    with patch("gossipchat.chat.storage.messages.reader.message_from_row", decode):
        yield numbers


def corrupt_batches(reader: Reader) -> list[CorruptionFound]:
    """Read every stored batch, and return the reports of the corrupt ones."""
    reports: list[CorruptionFound] = []
    checker = Reader(reader.database, reader.path)
    checker.on_corruption = reports.append
    feeds = reader.database.execute("SELECT author, epoch FROM feeds").fetchall()
    for author, epoch in feeds:
        checker.batches(FeedId(author, to_unsigned(epoch)), 1, MAX_SEQ, 1 << 40)
    return reports


def call_and_wait(method: Callable[..., None], *args: object) -> Any:
    """
    Call a method that takes a completion callback, and return or raise its result.
    """
    results: SimpleQueue[object] = SimpleQueue()
    method(*args, results.put)
    result = results.get(timeout=TIMEOUT)
    if isinstance(result, Exception):
        raise result
    return result


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for a condition"
        Event().wait(0.05)


@contextmanager
def open_storage(path: Path) -> Iterator[BlockingStorage]:
    """Open the database at a path, and close it afterward."""
    storage = BlockingStorage(path)
    try:
        yield storage
    finally:
        storage.raw.close()
