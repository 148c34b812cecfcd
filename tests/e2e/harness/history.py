"""
A long past, written straight into a database by the store itself: no node could say
as much while a test waits.
"""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from queue import SimpleQueue

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode

from gossipchat.chat.events import ChatMessage, Persist, Persisted, StoredBatch
from gossipchat.chat.messages import MessageBody
from gossipchat.errors import StoreError
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.store.store import Store
from gossipchat.types import EntryId, RoomName

AUTHORS = 20
ROOMS = ("#lobby", "#ops", "#garden", "#music", "#kitchen")
MESSAGES_PER_BATCH = 8
"""Lines that an author said in one breath, as a run holds them."""

BATCHES_PER_WRITE = 250
SECOND_MS = 1000

TEXT = "line {} of a long past: nothing much, but it was said and must be kept"


def write_history(data_dir: Path, count: int, rooms: Sequence[str] = ROOMS) -> None:
    """
    Fill the database of the node at *data* with *lines* lines: by 20 authors in
    *rooms*, one a second until now.
    """
    data_dir.mkdir(mode=0o700, exist_ok=True)
    store = Store(data_dir / "gossipchat.db")
    store.open()
    answers: SimpleQueue[Persisted | StoreError] = SimpleQueue()
    asked = 0
    for batch in persist_requests(count, rooms):
        store.persist(batch, answers.put)
        asked += 1
    for _ in range(asked):
        answer = answers.get()
        assert isinstance(answer, Persisted), answer
    store.close()


def persist_requests(count: int, rooms: Sequence[str] = ROOMS) -> Iterator[Persist]:
    """All of it, as a node would hand it to its store."""
    pens = [make_author(number) for number in range(AUTHORS)]
    began_ms = int(time.time() * 1000) - count * SECOND_MS
    runs: list[StoredBatch] = []
    for first in range(0, count, MESSAGES_PER_BATCH):
        turn = first // MESSAGES_PER_BATCH
        author = pens[turn % AUTHORS]
        numbers = range(first, min(first + MESSAGES_PER_BATCH, count))
        room = RoomName(rooms[turn % len(rooms)])
        runs.append(stored_batch(author, numbers, room, began_ms))
        if len(runs) == BATCHES_PER_WRITE:
            yield Persist(1, tuple(runs), False, began_ms + first * SECOND_MS)
            runs = []
    if runs:
        yield Persist(1, tuple(runs), False, began_ms + count * SECOND_MS)


def make_author(number: int) -> Author:
    """One of those who spoke."""
    secret = number.to_bytes(32)
    return Author(Ed25519PrivateKey.from_private_bytes(secret), 1)


def stored_batch(
    author: Author, numbers: range, room: RoomName, began_ms: int
) -> StoredBatch:
    """The lines *numbers* as a run of *author*, and as the store keeps them."""
    nick = f"user-{author.feed.author.hex()[:4]}"
    first = author.next_seq
    texts = [TEXT.format(number) for number in numbers]
    walls = [began_ms + number * SECOND_MS for number in numbers]
    run = author.compose(
        [
            Entry(
                wall << 16, wall, (), "say", encode(MessageBody(nick, text, room=room))
            )
            for text, wall in zip(texts, walls, strict=True)
        ]
    )
    lines = tuple(
        ChatMessage(
            0,
            EntryId(*run.feed, seq),
            room,
            nick,
            "say",
            text,
            wall,
            0,
            False,
            hlc=wall << 16,
        )
        for seq, (text, wall) in enumerate(zip(texts, walls, strict=True), first)
    )
    return StoredBatch(run, lines)
