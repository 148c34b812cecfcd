"""What goes over the links: pushes, pulls, disks that fail, bad frames."""

from collections import Counter
from typing import Any, cast

from gossipchat import effects
from gossipchat.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    TimerFired,
)
from gossipchat.log.feed import Feed, Segment
from gossipchat.replication import events
from gossipchat.replication.events import EndLink, FrameReceived, Load, Loaded
from gossipchat.replication.state import TimerKey
from gossipchat.wire.frames import Batches, Close, Frame, Have, Prune, UnknownFrame
from tests.unit.replication.builders import (
    ReplicationHarness,
    have,
    key,
    make_batches,
    want,
)

RUNS = make_batches(1, 5)
FEED, (OTHER,) = RUNS[0].feed, make_batches(9, 1)


def hear(machine: ReplicationHarness, *frames: tuple[int, Frame]) -> None:
    """*frames*, each with its link, in one go."""
    machine.handle(
        events.FramesReceived(tuple(FrameReceived(*each) for each in frames))
    )


def test_who_has_a_run_is_not_sent_it() -> None:
    """It sent it, said so, or wrote it."""
    machine = ReplicationHarness(1, 2)
    machine.receive(2, have(1, 3, fresh=True))
    machine.handle(events.LinkOpened(3, FEED.author, True))
    machine.receive_batches(1, RUNS[0])
    assert Batches not in [type(frame) for _, frame in machine.flush()]


def test_a_link_gets_one_batch_at_a_time_though_nothing_is_on_disk_or_cached() -> None:
    machine = ReplicationHarness(1, 2, cache_bytes=1)
    for run in RUNS:
        machine.receive_batches(1, run)
    assert machine.pushed(2) == RUNS[:1]
    machine.drain(2)
    assert (machine.pushed(2), len(machine.sent(2)), machine.drain(2)) == (RUNS, 2, [])


def test_floods_take_turns_in_bounded_batches_and_one_line_overtakes_them() -> None:
    machine = ReplicationHarness(1, 2, flush_bytes=900)
    machine.receive_batches(1, *[run for n in range(8) for run in make_batches(n, 30)])
    for batches in range(2, 11):
        machine.drain(2)
        assert len(machine.pushed(2)) == 5 * batches
    sent = Counter(run.feed for run in machine.pushed(2))
    assert len(sent) == 8 and max(sent.values()) - min(sent.values()) <= 4
    machine.receive_batches(1, OTHER)
    machine.drain(2)
    assert machine.pushed(2)[50] == OTHER


def test_what_was_pulled_others_are_told_of_only() -> None:
    """Or several neighbours of one that comes back would push it all to it."""
    machine = ReplicationHarness(1, 2)
    machine.receive(1, have(1, 2))
    machine.receive_batches(1, *RUNS[:3])
    assert machine.sent(2) == [have(1, 2), Batches((RUNS[2].encoded,))]


def test_what_is_held_is_sent_as_often_as_it_is_asked_for() -> None:
    """The asker's disk may have been full."""
    machine = ReplicationHarness(1)
    machine.handle(effects.Publish(RUNS[0]))
    for asked in (want(2, 2**60), want(1, 9, feed=OTHER.feed), want(1, 1), want(1, 1)):
        machine.drain(1)
        machine.receive(1, asked)
    assert (machine.pushed(1), machine.effects_of(Load)) == (RUNS[:1] * 3, [])


def test_what_is_urgent_is_read_first_and_what_the_disk_lacks_is_due_no_more() -> None:
    """One load at a time; the next one while its runs are on their way."""
    machine = ReplicationHarness(
        1, feeds=[Feed(FEED, [Segment(1, 5, b"", b"")])], flush_bytes=900
    )
    hear(machine, (1, want(1, 5)), (1, want(5, 5, urgent=True)))
    for first, last, found in ((5, 5, RUNS[4:]), (1, 4, RUNS[1:2]), (3, 4, [])):
        assert machine.effects_of(Load)[-1] == Load(1, FEED, first, last, 900)
        machine.handle(Loaded(1, FEED, first, last, tuple(found)))
        if first < 5:
            machine.drain(1)
    assert (len(machine.effects_of(Load)), machine.pushed(1)) == (3, [RUNS[4], RUNS[1]])


def test_what_could_not_be_kept_is_as_if_it_had_never_come() -> None:
    machine = ReplicationHarness(1)
    machine.receive_batches(1, RUNS[0])
    machine.handle(BatchesNotPersisted((RUNS[0],)))
    machine.receive(1, want(1, 1))
    assert (machine.core.entries, machine.sent(1)) == (0, [])
    assert BatchesArrived((RUNS[0],)) in machine.receive_batches(1, RUNS[0])


def test_a_bad_run_ends_the_link() -> None:
    """What came before it in the same frame is kept."""
    machine = ReplicationHarness(1, 2)
    follows = machine.receive(
        1, Batches((RUNS[0].encoded, RUNS[1].encoded[:-1] + b"!"))
    )
    assert (
        EndLink(1, "bad run") in follows and Count("dropped.invalid_batch") in follows
    )
    assert BatchesArrived((RUNS[0],)) in follows and machine.core.links() == (key(2),)


def test_what_was_salvaged_is_taken_and_offered() -> None:
    """Once, and one that has rotted keeps nobody from looking at the next."""
    machine = ReplicationHarness(1)
    machine.receive(1, have(1, 1))
    machine.flush()
    rotten = RUNS[1].encoded[:-1] + b"!"
    found = events.Salvaged((rotten, b"no run", *(run.encoded for run in RUNS)))
    assert BatchesArrived(tuple(RUNS)) in machine.handle(found)
    assert machine.flush() == [(1, have(1, 5))]
    assert not machine.core.state.links[1].requests, "it is not fetched as well"
    assert machine.handle(found) == [
        Count("dropped.invalid_batch", 2),
        Count("batches.duplicate", 5),
    ]


def test_frames_that_come_together_leave_as_one_batch_though_one_raises() -> None:
    """One write for each link, one hop to the disk."""
    machine, bad = ReplicationHarness(1, 2, 3), (3, Have(cast(Any, None)))
    hear(machine, (1, Batches((RUNS[0].encoded,))), bad, (2, Batches((OTHER.encoded,))))
    assert machine.effects_of(BatchesArrived) == [BatchesArrived((RUNS[0], OTHER))]
    assert [sent.link for sent in machine.effects_of(events.SendFrames)] == [1, 2, 3]
    assert machine.pushed(3) == [RUNS[0], OTHER]
    (told,) = [one.event for one in machine.effects_of(effects.Notify)]
    assert isinstance(told, effects.HandlingFailed) and told.item == FrameReceived(*bad)


def test_an_announcement_of_what_comes_along_is_not_waited_for() -> None:
    machine = ReplicationHarness(1, 2)
    machine.receive_batches(1, RUNS[0])
    hear(machine, (2, have(1, 2, fresh=True)), (1, Batches((RUNS[1].encoded,))))
    assert TimerKey.GRAFT not in [
        one.key for one in machine.effects_of(effects.StartTimer)
    ]


def test_what_is_late_or_means_nothing_here_is_passed_over() -> None:
    machine, odd = (
        ReplicationHarness(1),
        (Prune((key(1),)), UnknownFrame(99), Close("")),
    )
    late: tuple[Any, ...] = (
        *(events.Drained(9), events.LinkEnded(9, None), events.DialFailed(key(9), "")),
        *(FrameReceived(9, have(1, 1)), Loaded(9, FEED, 1, 2, ())),
        *(
            TimerFired("somebody else's"),
            TimerFired(TimerKey.WANTS),
            effects.Stalled(3),
        ),
        *(BatchesPersisted((OTHER,)), BatchesNotPersisted((OTHER,))),
        *(FrameReceived(1, frame) for frame in odd),
    )
    for event in late:
        assert {*map(type, machine.handle(event))} <= {Count}, event
