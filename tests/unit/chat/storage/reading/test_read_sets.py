"""Tests for storing what a person has read, and telling their other devices."""

import copy
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack

from gossipchat.base.types import MAX_SEQ, AuthorKey, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.shared_items import (
    AUTHOR_PREFIX_BYTES,
    MAX_VALUE_BYTES,
    RECORDS_PER_PAGE,
    ReadPage,
    ReadRange,
)
from gossipchat.chat.storage.reading import read_sets
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.log.feed import Segment, branch_of
from gossipchat.cluster.log.ranges import Ranges, span
from tests.unit.chat.storage.builders import (
    BOB,
    BOB_ID,
    LOBBY,
    BlockingStorage,
    call_and_wait,
    make_author,
    make_entry,
    open_storage,
)
from tests.unit.chat.storage.reading.builders import count, mark_read

EVERYTHING = span(1, MAX_SEQ)
PHONE = frozenset([AuthorKey(bytes(32))])


class Devices:
    """
    Bob's laptop, on which he reads, and his phone, which is told what he has read.
    """

    def __init__(self, laptop: BlockingStorage, phone: BlockingStorage) -> None:
        self.laptop = laptop
        self.phone = phone
        link = partial(read_sets.set_devices, person=BOB_ID, devices=PHONE)
        call_and_wait(laptop.raw.write, link)

    def read_on_laptop(self, arrivals: Ranges = EVERYTHING) -> list[ReadPage]:
        """Read some messages, and return the pages that this sends to the phone."""
        mark_read(self.laptop, arrivals)
        pages = read_sets.unshared_pages(self.laptop.reader.database, BOB_ID, 10**6)
        for page in pages:
            merge = partial(read_sets.merge_page, page=page, holders=PHONE)
            call_and_wait(self.laptop.raw.write, merge)
            call_and_wait(self.phone.raw.write, merge)
        return pages

    def unread_on_phone(self) -> set[str]:
        unread = count(self.phone).messages
        return {each.text for each in self.phone.messages() if each.n in unread}


@pytest.fixture
def devices(storage: BlockingStorage, tmp_path: Path) -> Iterator[Devices]:
    with open_storage(tmp_path / "phone.db") as phone:
        yield Devices(storage, phone)


def test_backfilled_messages_are_unread_until_they_are_read(devices: Devices) -> None:
    writer = make_author()
    first, missing, last = (
        writer.compose([make_entry(text)]) for text in ("first", "missing", "last")
    )
    devices.phone.put(first, missing, last)
    devices.laptop.put(first, last)

    devices.read_on_laptop()
    assert devices.unread_on_phone() == {"missing"}

    devices.laptop.put(missing)
    assert len(count(devices.laptop).messages) == 1

    devices.read_on_laptop()
    assert devices.unread_on_phone() == set()


def test_message_with_a_huge_key_does_not_cover_later_ones(devices: Devices) -> None:
    writer = make_author()
    read = writer.compose([make_entry("read", order_key=MAX_ORDER_KEY)])
    devices.laptop.put(read)
    devices.read_on_laptop()

    devices.phone.put(read, writer.compose([make_entry("same feed")]))
    devices.phone.write("other feed", by=make_author(epoch=2))

    assert devices.unread_on_phone() == {"same feed", "other feed"}


@pytest.mark.parametrize("knows_of_fork", [False, True])
def test_range_covers_only_the_branch_that_was_read(
    devices: Devices, knows_of_fork: bool
) -> None:
    """A device is restored from a snapshot, and reuses a sequence number."""
    writer = make_author()
    trunk = writer.compose([make_entry("trunk", order_key=1)])
    restored = copy.copy(writer).compose([make_entry("restored", order_key=3)])
    original = writer.compose([make_entry("original", order_key=2)])
    devices.laptop.put(trunk, original)
    devices.read_on_laptop()

    devices.phone.put(trunk, restored)
    if knows_of_fork:
        branch = branch_of(restored.signed, restored.first, restored.tip)
        part = Segment.of(restored)
        devices.phone.raw.rename(Rename(old=writer.feed, new=branch, part=part))
        other = branch_of(original.signed, original.first, original.tip)
        devices.phone.put(original.with_feed(other))

    assert devices.unread_on_phone() == {"restored"}


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_devices_agree_on_any_set_of_messages_and_filling_the_gaps_joins_the_ranges(
    devices: Devices, seed: int
) -> None:
    rng = Random(seed)
    writers = [make_author(epoch=epoch) for epoch in range(3)]
    batches: list[Batch] = []
    for key in range(1, 121):
        room = rng.choice(["#lobby", "#lobby", "#elsewhere"])
        entry = make_entry(str(key), room=room, order_key=key)
        batches.append(rng.choice(writers).compose([entry]))
    devices.laptop.put(*batches)
    devices.phone.put(*rng.sample(batches, len(batches)))
    unread = [each for each in devices.laptop.messages() if each.conversation == LOBBY]
    rng.shuffle(unread)

    while unread:
        seen = Ranges((each.n, each.n) for each in unread[:9])
        del unread[:9]
        devices.read_on_laptop(Ranges().union(seen))
        assert devices.unread_on_phone() == {each.text for each in unread}

    assert devices.read_on_laptop() == []
    for storage in (devices.laptop, devices.phone):
        assert storage.fetch_value("SELECT count(*) FROM read_ranges") == len(writers)


@pytest.mark.full
def test_counting_does_no_more_work_after_many_messages_and_threads_have_been_read(
    storage: BlockingStorage,
) -> None:
    """
    Bob follows every thread, and has left an early message and an early reply unread.
    The work is measured in instructions of SQLite's virtual machine.
    """
    bob = make_author(BOB)
    keys = iter(range(1, 10**6))
    steps: list[None] = []

    def work_after(threads: int, unread: Ranges) -> int:
        for _ in range(threads):
            key = next(keys)
            first = Reference(bob.feed.entry(bob.next_seq), key)
            reply = make_entry(body=Say(text="a", thread=first), order_key=next(keys))
            storage.put(
                bob.compose([make_entry(order_key=key)]),
                storage.ann.compose([reply, make_entry(order_key=next(keys))]),
            )
        mark_read(storage, EVERYTHING.minus(unread))
        count(storage)
        steps.clear()
        result = count(storage)
        assert (len(result.messages), list(result.threads.values())) == (1, [1])
        return len(steps)

    storage.reader.database.set_progress_handler(lambda: steps.append(None), 10)

    assert work_after(20, span(2, 3)) >= 0.8 * work_after(200, span(2, 3))


def test_largest_page_fits_into_a_shared_item() -> None:
    largest = ReadRange(
        thread=2**63 - 1,
        author=bytes(AUTHOR_PREFIX_BYTES),
        epoch=2**64 - 1,
        first=MAX_SEQ,
        last=MAX_SEQ,
        order_key=MAX_ORDER_KEY,
    )
    page = ReadPage(
        person=BOB_ID,
        subject="#" + "𠀀" * 64,
        ranges=(largest,) * RECORDS_PER_PAGE,
    )

    assert len(msgpack.encode(page)) <= MAX_VALUE_BYTES
