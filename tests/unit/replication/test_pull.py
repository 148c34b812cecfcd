"""What is lacking here, and of which link it is asked."""

from typing import Any

from gossipchat.effects import (
    BackfillRequest,
    BatchesNotPersisted,
    BatchesPersisted,
    Gap,
    Stalled,
    TimerFired,
)
from gossipchat.log.feed import Segment, branch_of
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import CorruptionFound, LinkEnded
from gossipchat.replication.pull import MAX_LINKS_PER_FEED
from gossipchat.replication.state import TimerKey
from gossipchat.wire.frames import Want
from tests.unit.replication import builders as b
from tests.unit.replication.builders import (
    ReplicationHarness,
    author,
    have,
    make_batches,
    next_batch,
    want,
)

RUNS = make_batches(1, 10, entries=10)
FEED = RUNS[0].feed


def offered(last: int, links: int = 2, **settings: Any) -> ReplicationHarness:
    """A machine whose links, numbered from 1, have all told of FEED up to *last*."""
    machine = ReplicationHarness(
        *range(1, links + 1), **{"newest_first": 10**9, **settings}
    )
    for link in range(1, links + 1):
        machine.receive(link, have(1, last))
    return machine


def asked(machine: ReplicationHarness) -> list[tuple[int, Want]]:
    """Who was asked for what since the last call."""
    return [(link, one) for link, one in machine.flush() if isinstance(one, Want)]


def after(machine: ReplicationHarness, seconds: float) -> list[tuple[int, Want]]:
    """Who is asked for what so much later."""
    machine.flush()
    machine.now += seconds
    machine.handle(TimerFired(TimerKey.WANTS))
    return asked(machine)


def test_a_missing_range_is_asked_of_one_link_at_a_time() -> None:
    machine = offered(10)
    machine.receive(2, have(1, 15))
    assert asked(machine) == [(1, want(1, 10)), (2, want(11, 15))]
    assert machine.core.behind() == {FEED.author: 15}
    machine.handle(LinkEnded(1, None))
    assert asked(machine) == [(2, want(1, 10))]


def test_the_newest_is_asked_for_first_and_then_the_past() -> None:
    machine = offered(100, newest_first=5)
    assert asked(machine) == [(1, want(96, 100, urgent=True))]
    machine.receive_batches(1, RUNS[-1])
    assert asked(machine) == [(1, want(1, 90))]


def test_a_page_is_asked_for_out_of_turn_of_the_link_that_owes_it_and_once() -> None:
    machine = offered(100, newest_first=5)
    machine.receive_batches(1, RUNS[-1])
    machine.flush()
    assert machine.core.gaps() == [Gap(FEED, 1, 90)]
    for wants in ([(1, want(86, 90, urgent=True))], []):
        machine.handle(BackfillRequest(tuple(machine.core.gaps())))
        assert asked(machine) == wants


def test_a_forked_feed_is_read_in_order_from_one_link() -> None:
    """What does not follow what is held could be of any branch."""
    machine = offered(10, newest_first=5)
    machine.receive_batches(1, RUNS[0], next_batch(author(1), 2))
    machine.flush()
    branch = branch_of(FEED, 1, RUNS[0].tip)
    machine.receive(1, have(1, 100, feed=branch))
    machine.receive(2, have(1, 200, feed=branch))
    assert asked(machine) == [(1, want(11, 100, feed=branch))]


def test_a_long_history_is_spread_over_a_few_links() -> None:
    machine = offered(10_000, links=6, max_wanted_bytes=512 * 100)
    parts = [
        (n + 1, want(100 * n + 1, 100 * n + 100)) for n in range(MAX_LINKS_PER_FEED)
    ]
    assert asked(machine) == parts


def test_more_is_asked_when_half_has_come() -> None:
    machine = offered(1000, links=1, max_wanted_bytes=512 * 100)
    machine.flush()
    machine.receive_batches(1, *RUNS[:2])
    assert asked(machine) == []
    machine.receive_batches(1, *RUNS[2:6])
    ((_, more),) = asked(machine)
    assert more.feeds[0].ranges[0][0] == 101


def test_large_entries_are_asked_for_in_smaller_numbers() -> None:
    machine = offered(1000, links=1, max_wanted_bytes=512 * 20)
    assert asked(machine) == [(1, want(1, 20))]
    machine.receive_batches(1, *make_batches(1, 20, size=30_000))
    assert asked(machine) == [(1, want(21, 21))]


def test_what_does_not_come_is_asked_of_another_and_of_the_last_one_again() -> None:
    machine = offered(10)
    assert after(machine, 4.5) == []
    assert after(machine, 0.5) == [(2, want(1, 10))]
    assert after(machine, 5) == [(2, want(1, 10))]


def test_a_link_that_brings_other_things_is_given_more_time() -> None:
    machine = offered(10)
    others = make_batches(2, 10)
    machine.receive(1, have(1, 99, feed=others[0].feed))
    for run in others:
        machine.receive_batches(1, run)
        assert after(machine, 3) == ([(2, want(1, 10))] if run.last == 10 else [])


def test_nobody_is_blamed_for_our_own_sleep() -> None:
    machine = offered(10)
    machine.now += 100
    machine.handle(Stalled(100))
    assert after(machine, 4) == []
    assert len(machine.core.links()) == 2


def test_while_the_disk_is_full_it_asks_ever_less_often() -> None:
    machine = offered(10, links=1)
    for pause in (5, 10, 20, 30, 30):
        machine.receive_batches(1, RUNS[0])
        machine.handle(BatchesNotPersisted((RUNS[0],)))
        assert after(machine, pause - 1) == []
        assert after(machine, 1) == [(1, want(1, 10))]


def test_a_slow_disk_slows_the_asking() -> None:
    machine = ReplicationHarness(1, max_pending_bytes=1000)
    waiting = make_batches(2, 2, size=200)
    machine.receive_batches(1, *waiting)
    machine.receive(1, have(1, 10))
    assert asked(machine) == []
    machine.handle(BatchesPersisted(tuple(waiting)))
    assert asked(machine) == [(1, want(1, 10))]


def test_what_the_disk_has_lost_is_asked_for_at_once() -> None:
    machine = ReplicationHarness(1)
    machine.receive_batches(1, *RUNS)
    machine.handle(CorruptionFound(FEED, Segment.of(RUNS[1])))
    assert asked(machine) == [(1, want(11, 20))]


def test_absurd_claims_are_asked_for_within_bounds() -> None:
    machine = ReplicationHarness(1)
    for epoch in range(1000):
        machine.receive(1, have(1, 2**62, feed=b.feed_of(1, epoch)))
    holdings = [one for _, frame in asked(machine) for one in frame.feeds]
    assert len(holdings) <= ReplicationConfig().max_wanted_feeds
    assert sum(high - low for one in holdings for low, high in one.ranges) < 5000
