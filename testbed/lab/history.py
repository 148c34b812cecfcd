"""
Generate a large message history by writing directly to a node's database.

Sending this many messages through a running node would take too long for a test.
``write_history`` signs uniform messages in batches, as a script would send them.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from queue import SimpleQueue

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack

from gossipchat.base.errors import StorageError
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.protocol.core.decoding import build_message
from gossipchat.chat.protocol.core.events import Persist, Persisted, StoredBatch
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.storage import Storage
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.cluster.log.entry import SALT_BYTES, Entry, lock_of
from gossipchat.cluster.log.feed import Author

AUTHORS = 20
ROOMS = ("#lobby", "#ops", "#garden", "#music", "#kitchen")
MESSAGES_PER_BATCH = 8
"""Number of consecutive messages that an author signs as one batch."""

BATCHES_PER_WRITE = 250
SECOND_MS = 1000

TEXT = "line {} of a long past: nothing much, but it was said and must be kept"


def write_history(data_dir: Path, count: int, rooms: Sequence[str] = ROOMS) -> None:
    """
    Write ``count`` messages to the database in ``data_dir``.

    The messages come from 20 authors and are spread over ``rooms``. Their timestamps
    are one second apart and end at the current time.
    """
    _store(data_dir, persist_requests(count, rooms))


def persist_requests(count: int, rooms: Sequence[str] = ROOMS) -> Iterator[Persist]:
    """Yield the ``Persist`` requests that store ``count`` generated messages."""
    authors = [make_author(number) for number in range(AUTHORS)]
    start_ms = int(time.time() * 1000) - count * SECOND_MS
    batches: list[StoredBatch] = []
    for first in range(0, count, MESSAGES_PER_BATCH):
        batch_index = first // MESSAGES_PER_BATCH
        author = authors[batch_index % AUTHORS]
        numbers = range(first, min(first + MESSAGES_PER_BATCH, count))
        room = RoomName(rooms[batch_index % len(rooms)])
        batches.append(stored_batch(author, numbers, room, start_ms))
        if len(batches) == BATCHES_PER_WRITE:
            yield Persist(1, tuple(batches), False, start_ms + first * SECOND_MS)
            batches = []
    if batches:
        yield Persist(1, tuple(batches), False, start_ms + count * SECOND_MS)


def make_author(number: int) -> Author:
    """Create an author whose signing key is derived from ``number``."""
    secret = number.to_bytes(32)
    return Author(Ed25519PrivateKey.from_private_bytes(secret), 1)


def stored_batch(
    author: Author, numbers: range, room: RoomName, began_ms: int
) -> StoredBatch:
    """Build a signed batch, ready to be stored, with one message for each number."""
    payloads = [
        MessagePayload(body=Say(text=TEXT.format(number)), room=room)
        for number in numbers
    ]
    entries = [
        Entry(
            order_key=(began_ms + number * SECOND_MS) << 16,
            wall_ms=began_ms + number * SECOND_MS,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode(payload),
            # Real messages can be deleted, which makes them more expensive to store.
            lock=lock_of(number.to_bytes(8)),
            salt=bytes(SALT_BYTES),
        )
        for number, payload in zip(numbers, payloads, strict=True)
    ]
    batch = author.compose(entries)
    messages = tuple(
        build_message(
            batch.feed.entry(seq),
            entry,
            payload,
            conversation=PublicRoom(room),
            sender=person_id(batch.feed.author, OWNER),
        )
        for seq, (entry, payload) in enumerate(
            zip(entries, payloads, strict=True), start=batch.first
        )
    )
    return StoredBatch(batch=batch, messages=messages)


def _store(data_dir: Path, requests: Iterable[Persist]) -> None:
    data_dir.mkdir(mode=0o700, exist_ok=True)
    storage = Storage(data_dir / "gossipchat.db")
    storage.open()
    results: SimpleQueue[Persisted | StorageError] = SimpleQueue()
    try:
        for request in requests:
            storage.persist(request, results.put)
            result = results.get()
            assert isinstance(result, Persisted), result
    finally:
        storage.close()
