"""Tests for the order in which a node fetches the history or news of many authors."""

from collections.abc import Iterable, Sequence
from typing import Any

import pytest

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import BatchesArrived, BatchesPersisted
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.replication.events import Load, Loaded, SendFrames
from gossipchat.cluster.wire.frames import Digest
from tests.unit.cluster.replication.builders import ReplicationHarness, author

DAY = 1000
TODAY = 100 * DAY
SMALL_WINDOW: dict[str, Any] = {
    "page_entries": 4,
    "max_wanted_bytes": 100_000,
    "max_wanted_feeds": 8,
}
"""Settings that scale the window down to about 50 entries, to match the histories."""


def write(number: int, order_keys: Iterable[int]) -> list[Batch]:
    """Sign one batch for each timestamp."""
    writer = author(number)
    entries = (
        Entry(order_key=order_key, wall_ms=0, kind="say", body=b"")
        for order_key in order_keys
    )
    return [writer.compose([entry]) for entry in entries]


def order_key_of(batch: Batch) -> int:
    return batch.entries()[-1].order_key


def backfill(feeds: Sequence[list[Batch]], *, as_news: bool = False) -> list[Batch]:
    """Link a new node to one that has the feeds, and return the order of arrival."""
    disk: dict[FeedId, list[Batch]] = {batches[0].feed: batches for batches in feeds}
    stored = [
        Feed(feed, map(Segment.of, batches), last_order_key=order_key_of(batches[-1]))
        for feed, batches in disk.items()
    ]
    old = ReplicationHarness(1, feeds=stored)
    new = ReplicationHarness(1, **SMALL_WINDOW)
    old.receive(
        1,
        Digest(new.core.state.inventory.digest(), ms_since_join=None if as_news else 0),
    )

    arrived: list[Batch] = []
    while old.effects or new.effects:
        for node, peer in ((old, new), (new, old)):
            effects = node.effects
            node.effects = []
            for effect in effects:
                match effect:
                    case SendFrames(link, frames):
                        for frame in frames:
                            peer.receive(link, frame)
                        node.drain(link)
                    case Load(link, feed, first, last):
                        batches = tuple(disk[feed][first - 1 : last])
                        node.handle(Loaded(link, feed, first, last, batches))
                    case BatchesArrived(batches):
                        arrived += batches
                        node.handle(BatchesPersisted(batches))
    assert len(arrived) == len(set(arrived)) == sum(map(len, feeds))
    return arrived


def count_until_last_of(wanted: Iterable[Batch], arrived: list[Batch]) -> int:
    return 1 + max(map(arrived.index, wanted))


@pytest.mark.full
def test_feeds_of_former_members_wait_for_the_current_conversation() -> None:
    former = [write(number, range(number, 20 * DAY, DAY)) for number in range(1, 41)]
    current = [write(number, range(90 * DAY, TODAY, 500)) for number in range(41, 45)]

    arrived = backfill([*former, *current])

    recent = [batch for batches in current for batch in batches]
    assert count_until_last_of(recent, arrived) < len(recent) + 100


@pytest.mark.full
def test_last_day_of_a_prolific_author_does_not_wait_for_older_history() -> None:
    quiet = [write(number, range(number, TODAY, DAY)) for number in range(1, 11)]
    prolific = write(11, range(TODAY - DAY, TODAY, 4))

    arrived = backfill([*quiet, prolific])

    assert count_until_last_of(prolific, arrived) < 2 * len(prolific)


def test_history_of_authors_with_different_paces_arrives_roughly_by_age() -> None:
    paces = (200, 500, 1000, 2000, 5000)
    feeds = [write(n, range(0, TODAY, pace)) for n, pace in enumerate(paces, 1)]

    arrived = backfill(feeds)

    for days in (5, 10, 30):
        newer = [
            batch for batch in arrived if order_key_of(batch) >= TODAY - days * DAY
        ]
        assert count_until_last_of(newer, arrived) < 2 * len(newer) + 50


@pytest.mark.full
def test_history_arrives_roughly_by_age_after_the_order_key_has_jumped() -> None:
    """The slow author has written only one page since the jump."""

    def keys(pace: int) -> list[int]:
        times = range(0, TODAY, pace)
        return [time + 10**12 * (time >= TODAY - 4 * DAY) for time in times]

    feeds = [write(n, keys(pace)) for n, pace in enumerate((200, 200, 500, 1500), 1)]

    arrived = backfill(feeds)

    newer = [batch for batch in arrived if order_key_of(batch) >= TODAY - 20 * DAY]
    assert count_until_last_of(newer, arrived) < 2 * len(newer) + 50


@pytest.mark.full
def test_news_arrives_roughly_by_time_after_the_latest_page_of_each_feed() -> None:
    paces = (200, 500, 1000, 2000, 5000)
    feeds = [write(n, range(0, TODAY, pace)) for n, pace in enumerate(paces, 1)]

    arrived = backfill(feeds, as_news=True)

    assert count_until_last_of((batches[-1] for batches in feeds), arrived) <= 20
    for days in (5, 30, 60):
        older = [batch for batch in arrived if order_key_of(batch) < days * DAY]
        assert count_until_last_of(older, arrived) < len(older) + 100


@pytest.mark.parametrize("as_news", [False, True])
def test_everything_arrives_when_clocks_are_wrong(as_news: bool) -> None:
    far_ahead = write(1, range(2**64 - 100, 2**64))
    stopped = write(2, [0] * 100)
    running_backward = write(3, range(TODAY, 0, -DAY))

    assert len(backfill([far_ahead, stopped, running_backward], as_news=as_news)) == 300
