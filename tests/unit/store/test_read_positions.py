"""Tests for telling a person's other devices what has been read."""

import copy
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack

from gossipchat.chat.core.shared_items import MAX_VALUE_BYTES
from gossipchat.effects import Rename
from gossipchat.log.batch import Batch
from gossipchat.log.entry import MAX_ORDER_KEY, MAX_SEQ, MAX_WALL_MS
from gossipchat.log.feed import Segment, branch_of
from gossipchat.log.ranges import Ranges, span
from gossipchat.store.read_positions import (
    FEEDS_PER_PAGE,
    MAX_FEEDS,
    MAX_GAPS,
    MAX_PAGES,
    FeedPosition,
    Page,
    ReadPosition,
    advance_position,
    positions_parameter,
)
from gossipchat.store.rows import Level
from gossipchat.store.unread import UnreadQuery, count_unread
from tests.unit.store.builders import (
    BOB_ID,
    LOBBY,
    BlockingStore,
    make_author,
    make_entry,
    open_store,
)


class Devices:
    """Bob's laptop, on which he reads, and his phone, which follows its position."""

    def __init__(self, laptop: BlockingStore, phone: BlockingStore) -> None:
        self.laptop = laptop
        self.phone = phone
        self.pages: dict[int, bytes] = {}

    def read_on_laptop(self, marker: int | None = None) -> int:
        """Read up to a marker or to the end, and return the number of changed pages."""
        reader = self.laptop.reader
        marker, _ = reader.last_arrival(LOBBY, marker, None)
        return self.publish(span(1, marker))

    def publish(self, read: Ranges) -> int:
        previous = ReadPosition.of(self.pages.values())
        changed = advance_position(
            self.laptop.reader,
            LOBBY,
            previous,
            {Level.TOP: read},
            covered={},
            until_ms=0,
            revision=1,
        )
        self.pages.update(changed)
        return len(changed)

    def unread_on_phone(self) -> set[str]:
        reader = self.phone.reader
        positions = positions_parameter(reader, [ReadPosition.of(self.pages.values())])
        query = UnreadQuery(person=BOB_ID, conversation=LOBBY, read_positions=positions)
        unread = count_unread(reader, query, newest=MAX_SEQ).messages
        return {each.text for each in self.phone.messages() if each.n in unread}


@pytest.fixture
def devices(store: BlockingStore, tmp_path: Path) -> Iterator[Devices]:
    with open_store(tmp_path / "phone.db") as phone:
        yield Devices(store, phone)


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
    devices.pages.clear()
    devices.read_on_laptop(marker=2)
    assert devices.unread_on_phone() == {"missing"}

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
def test_position_covers_only_the_branch_that_was_read(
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


def test_position_stays_small_and_exact_while_feeds_come_and_go(
    devices: Devices,
) -> None:
    """
    400 feeds are in use at a time, and 1,400 in all. The laptop never gets one message,
    which sorts before those of hundreds of other feeds that it reads.
    """
    rng = Random(0)
    writers = [make_author(epoch=epoch) for epoch in range(1400)]
    keys = iter(range(1, 10**6))
    everything: list[Batch] = []
    rewritten = []
    for start in range(0, 1001, 10):
        active = writers[start : start + 400]
        speakers = [*active[-10:], *rng.sample(active, 6)] if start else active
        batches = [
            each.compose([make_entry(order_key=next(keys))]) for each in speakers
        ]
        devices.laptop.put(*batches)
        everything += batches
        rewritten.append(devices.read_on_laptop())
        if start == 700:
            late = make_entry("late", order_key=next(keys))
            everything.append(make_author(epoch=9999).compose([late]))

    devices.phone.put(*everything)

    assert devices.unread_on_phone() == {"late"}
    position = ReadPosition.of(devices.pages.values())
    assert position.header.floor > 0
    assert len(position.feeds()) >= MAX_FEEDS
    assert len(position.pages) <= MAX_PAGES
    assert max(rewritten[1:]) <= 2


def test_skipped_messages_stay_unread_and_the_closest_gaps_are_joined(
    devices: Devices,
) -> None:
    batch = make_author().compose([make_entry(str(n)) for n in range(1, 21)])
    devices.laptop.put(batch)
    devices.phone.put(batch)
    everything = span(1, 20)

    devices.publish(everything.minus(Ranges([(2, 2), (4, 4), (10, 10), (15, 16)])))
    assert devices.unread_on_phone() == {"2", "3", "4", "10", "15", "16"}

    devices.publish(everything.minus(Ranges([(2, 2), (4, 4)])))
    assert devices.unread_on_phone() == {"2", "4"}


@pytest.mark.parametrize("last", [2**32 - 1, MAX_SEQ])
def test_largest_page_fits_into_a_shared_item(last: int) -> None:
    unread = Ranges((seq, seq) for seq in range(last - 4 * MAX_GAPS, last, 2))
    largest = FeedPosition.of(last, MAX_ORDER_KEY, unread)
    feeds = {number.to_bytes(10): largest for number in range(FEEDS_PER_PAGE)}
    page = Page(2**53, MAX_SEQ, MAX_WALL_MS, MAX_ORDER_KEY, MAX_SEQ, MAX_SEQ, feeds)

    assert len(msgpack.encode(page)) <= MAX_VALUE_BYTES
