"""
Generate a large message history by writing directly to a node's store.

Sending this many messages through a running node would take too long for a test.
"""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from queue import SimpleQueue

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.chat.events import Persist, Persisted, StoredBatch
from gossipchat.errors import StoreError
from gossipchat.log.entry import SALT_BYTES, lock_of
from gossipchat.log.feed import Author
from gossipchat.store.store import Store
from gossipchat.types import RoomName
from tests.unit.store import builders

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
    data_dir.mkdir(mode=0o700, exist_ok=True)
    store = Store(data_dir / "gossipchat.db")
    store.open()
    results: SimpleQueue[Persisted | StoreError] = SimpleQueue()
    request_count = 0
    for request in persist_requests(count, rooms):
        store.persist(request, results.put)
        request_count += 1
    for _ in range(request_count):
        result = results.get()
        assert isinstance(result, Persisted), result
    store.close()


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
    entries = [
        builders.make_entry(
            TEXT.format(number),
            room=room,
            wall_ms=began_ms + number * SECOND_MS,
            hlc=(began_ms + number * SECOND_MS) << 16,
        )
        for number in numbers
    ]
    # Real messages can be deleted, which makes them more expensive to store.
    erasable = [
        replace(entry, lock=lock_of(number.to_bytes(8)), salt=bytes(SALT_BYTES))
        for number, entry in zip(numbers, entries, strict=True)
    ]
    return builders.stored_batch(author.compose(erasable))
