"""How an author's tree grows and mends: prunes, announcements, grafts."""

import pytest

from gossipchat.effects import RoundTrip, Stalled, StartTimer, TimerFired
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import LinkEnded, LinkOpened
from gossipchat.replication.push import GRAFT_HOPS, HOP_DELAY
from gossipchat.replication.state import TimerKey
from gossipchat.wire.frames import Batches, Frame, Graft, Prune, Want
from tests.unit.replication.builders import (
    ReplicationHarness,
    have,
    key,
    make_batches,
    want,
)

CONFIG = ReplicationConfig()
RUNS = make_batches(1, 40)
FEED = RUNS[0].feed
ANNA = FEED.author
PRUNE, GRAFT = Prune((ANNA,)), Graft((ANNA,))
PATIENCE = GRAFT_HOPS * HOP_DELAY

Sent = list[tuple[int, Frame]]


def grown() -> ReplicationHarness:
    """Link 1 brings what Anna says; links 2 and 3 repeated it and were pruned."""
    machine = ReplicationHarness(1, 2, 3)
    for link in (1, 2, 3):
        machine.receive_batches(link, RUNS[0])
    assert asks(machine) == [(2, PRUNE), (3, PRUNE)]
    return machine


def asks(machine: ReplicationHarness) -> Sent:
    """What neighbours were asked to do since the last call."""
    sent = machine.flush()
    return [(to, one) for to, one in sent if isinstance(one, Want | Prune | Graft)]


def wait(machine: ReplicationHarness, seconds: float) -> Sent:
    machine.now += seconds
    machine.handle(TimerFired(TimerKey.GRAFT))
    return asks(machine)


# --- pruning


def test_a_parent_that_repeats_itself_is_not_pruned() -> None:
    machine = grown()
    machine.receive_batches(1, RUNS[0])
    assert asks(machine) == []


def test_who_was_faster_though_pruned_takes_over() -> None:
    """Or two nodes might each wait for the other."""
    machine = grown()
    machine.receive_batches(2, RUNS[1])
    machine.receive_batches(1, RUNS[1])
    assert asks(machine) == [(2, GRAFT), (1, PRUNE)]


def test_history_prunes_nobody() -> None:
    machine = ReplicationHarness(1, 2)
    machine.receive(1, have(1, 1))
    machine.receive_batches(2, RUNS[0])
    machine.receive_batches(1, RUNS[0])
    assert asks(machine) == [(1, want(1, 1))]


def test_a_new_link_is_pruned_unless_it_is_the_authors_own() -> None:
    machine = grown()
    machine.handle(LinkOpened(4, key(4), True))
    machine.handle(LinkOpened(5, ANNA, True))
    assert asks(machine) == [(4, PRUNE)]


@pytest.mark.parametrize(("later", "pruned"), [(HOP_DELAY / 2, 1), (2 * HOP_DELAY, 9)])
def test_an_authors_own_link_wins_unless_it_is_slow(later: float, pruned: int) -> None:
    """Then it is tried again now and then."""
    machine = grown()
    machine.handle(LinkOpened(9, ANNA, True))
    machine.now += later
    machine.receive_batches(9, RUNS[0])
    assert asks(machine) == [(pruned, PRUNE)]
    machine.handle(TimerFired(TimerKey.DIGEST))
    assert asks(machine) == ([(9, GRAFT)] if pruned == 9 else [])


# --- announcing


def lazy(dialled: bool = True) -> ReplicationHarness:
    """Link 1 brings what Anna says, and link 2 has pruned us."""
    machine = ReplicationHarness(1)
    machine.open(2, dialled)
    machine.receive_batches(1, RUNS[0])
    machine.receive(2, PRUNE)
    machine.flush()
    return machine


def ticks(machine: ReplicationHarness) -> tuple[float, Sent]:
    """Let all ticks pass: how long that took, and what was sent."""
    took = 0.0
    for effect in machine.effects:  # grows meanwhile
        if isinstance(effect, StartTimer) and effect.key == TimerKey.ANNOUNCE:
            took += effect.delay
            machine.now += effect.delay
            machine.handle(TimerFired(effect.key))
    return round(took, 6), machine.flush()


@pytest.mark.parametrize(("dialled", "pauses"), [(True, 1), (False, 2)])
def test_a_lazy_link_is_told_soon_after_a_silence_and_then_with_pauses(
    dialled: bool, pauses: int
) -> None:
    machine = lazy(dialled)
    machine.receive_batches(1, RUNS[1])
    assert ticks(machine) == (CONFIG.announce_delay, [(2, have(1, 2, True))])
    machine.receive_batches(1, RUNS[2])
    machine.receive_batches(1, RUNS[3])
    assert ticks(machine) == (
        pauses * CONFIG.announce_interval,
        [(2, have(1, 4, True))],
    )


def test_who_has_told_us_is_not_told() -> None:
    machine = lazy()
    machine.receive_batches(1, RUNS[1])
    machine.receive(2, have(1, 2, True))
    assert ticks(machine)[1] == []


def test_who_is_grafted_pushes_what_it_had_yet_to_announce_and_what_follows() -> None:
    machine = lazy()
    machine.receive_batches(1, RUNS[1])
    machine.receive(2, GRAFT)
    machine.receive_batches(1, RUNS[2])
    assert ticks(machine)[1] == [(2, Batches((run.encoded,))) for run in RUNS[1:3]]


# --- grafting


@pytest.mark.parametrize(("round_trip", "patience"), [(0.001, PATIENCE), (0.1, 0.3)])
def test_what_was_announced_and_does_not_come_is_grafted_and_pushed_on(
    round_trip: float, patience: float
) -> None:
    machine = grown()
    machine.up(2)
    machine.handle(RoundTrip(key(2), round_trip))
    assert StartTimer(TimerKey.GRAFT, HOP_DELAY) in machine.receive(2, have(1, 2, True))
    assert wait(machine, patience - 0.01) == []
    assert wait(machine, 0.01) == [(2, want(2, 2)), (2, GRAFT)]
    machine.receive_batches(2, RUNS[1])
    assert (3, Batches((RUNS[1].encoded,))) in machine.flush()


def test_what_comes_in_time_is_not_grafted() -> None:
    machine = grown()
    machine.receive(2, have(1, 2, True))
    machine.receive_batches(1, RUNS[1])
    machine.now += PATIENCE
    assert machine.handle(TimerFired(TimerKey.GRAFT)) == []


def test_a_graft_in_vain_goes_to_the_next_that_announced_it() -> None:
    machine = grown()
    for link in (2, 3):
        machine.receive(link, have(1, 2, True))
    for link in (2, 3):
        assert wait(machine, PATIENCE) == [(link, want(2, 2)), (link, GRAFT)]


def test_a_slow_parent_is_waited_for_but_not_for_ever() -> None:
    machine = grown()
    machine.receive(2, have(1, 40, True))
    for run in RUNS[1:30]:
        assert wait(machine, CONFIG.max_graft_delay / 30) == []
        machine.receive_batches(1, run)
    assert wait(machine, CONFIG.max_graft_delay / 30) == [(2, want(31, 40)), (2, GRAFT)]


def test_a_parent_is_not_blamed_for_our_own_sleep() -> None:
    machine = grown()
    machine.receive(2, have(1, 2, True))
    machine.now += 5
    machine.handle(Stalled(5))
    assert wait(machine, HOP_DELAY) == []


def test_a_parent_that_only_announces_is_asked_at_once() -> None:
    """It has not heard yet that it is the parent."""
    machine = grown()
    machine.receive(1, have(1, 2, True))
    assert asks(machine) == [(1, want(2, 2))]


def test_announced_history_is_pulled() -> None:
    machine = grown()
    machine.receive(2, have(1, 5000, True))
    assert [type(frame) for _, frame in asks(machine)] == [Want]


def test_what_somebody_was_asked_for_is_not_grafted_as_well() -> None:
    machine = grown()
    machine.receive(2, have(1, 3, True))
    machine.receive(3, have(1, 3))
    assert wait(machine, PATIENCE) == [(3, want(2, 3))]
    machine.handle(LinkEnded(3, None))
    assert asks(machine) == [(2, want(2, 3))]


@pytest.mark.parametrize(("ended", "grafted"), [(1, [2, 3]), (2, [])])
def test_when_the_parents_link_ends_all_others_push(
    ended: int, grafted: list[int]
) -> None:
    machine = grown()
    machine.handle(LinkEnded(ended, None))
    assert asks(machine) == [(link, GRAFT) for link in grafted]
