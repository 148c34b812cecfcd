"""
What goes over the links: pushes, pulls, disks that fail.
"""

from collections import Counter
from typing import Any, cast

import pytest

from gossipchat.effects import (
    Count,
    HandlingFailed,
    Kept,
    Notify,
    NotKept,
    Publish,
    RunsArrived,
    Stalled,
    StartTimer,
    TimerFired,
)
from gossipchat.log.feed import Feed, Segment
from gossipchat.log.run import Run
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import (
    EndLink,
    ForkSeen,
    FrameReceived,
    FramesReceived,
    Load,
    Loaded,
    SendFrames,
)
from gossipchat.replication.machine import WantsDue
from gossipchat.replication.push import GraftDue
from gossipchat.types import NodeName
from gossipchat.wire.frames import (
    Digest,
    Frame,
    Have,
    Proof,
    Prune,
    Runs,
    UnknownFrame,
    Want,
)
from tests.pure.replication.builders import (
    Machine,
    author,
    bare,
    feed_of,
    frames_to,
    holding,
    key,
    runs_in,
    say,
    some_runs,
)

RUNS = some_runs(1, 5)
FEED = RUNS[0].feed


def holding_runs(*links: int) -> Machine:
    """A machine that had published RUNS before it was linked."""
    machine = Machine()
    for run in RUNS:
        machine.feed(Publish(run))
    for link in links:
        machine.open(link)
    machine.effects.clear()
    return machine


def pushed(machine: Machine, link: int) -> list[bytes]:
    return runs_in(machine.sent(link))


# --- pushing ----------------------------------------------------------------


def test_who_has_a_run_is_not_sent_it() -> None:
    """It said so, sent it, or wrote it."""
    machine = Machine()
    machine.open(1)
    machine.open(2)
    machine.hear(2, Have((holding(FEED, (1, 3)),), fresh=True))
    machine.feed(happened.LinkOpened(3, FEED.author, True))
    machine.drain(3)
    machine.effects.clear()
    machine.hear_runs(1, RUNS[0])
    assert pushed(machine, 2) == pushed(machine, 3) == []


def test_a_link_gets_one_batch_at_a_time() -> None:
    """What comes meanwhile is in the next one, all at once."""
    machine = Machine.linked(1, 2)
    for run in RUNS:
        machine.hear_runs(1, run)
    assert pushed(machine, 2) == [RUNS[0].encoded]
    effects = machine.drain(2)
    assert frames_to(2, effects) == [Runs(tuple(run.encoded for run in RUNS[1:]))]
    assert machine.drain(2) == []


def test_what_was_pulled_others_are_told_of_only() -> None:
    """Or several neighbours of one that comes back would push it all to it."""
    machine = Machine.linked(1, 2)
    machine.hear(1, Have((holding(FEED, (1, 2)),)))
    assert machine.sent(1) == [Want((holding(FEED, (1, 2)),))]
    machine.hear_runs(1, *RUNS[:3])
    assert machine.sent(2) == [
        Have((holding(FEED, (1, 2)),)),
        Runs((RUNS[2].encoded,)),  # that one nobody had asked for
    ]


# --- pulling ----------------------------------------------------------------


def test_wants_for_what_we_do_not_hold_are_ignored() -> None:
    """Neither other feeds nor numbers beyond."""
    machine = holding_runs(1)
    asked = (holding(FEED, (6, 2**60)), holding(feed_of(8), (1, 9)))
    assert machine.hear(1, Want(asked)) == []


def test_what_is_not_in_memory_is_read_from_disk() -> None:
    """One load at a time; the next one while its runs are on their way."""
    runs = some_runs(1, 4, size=300)
    machine = Machine(ReplicationConfig(cache_bytes=1, batch_bytes=900))
    for run in runs:
        machine.feed(Publish(run))
    machine.open(1)
    effects = machine.hear(1, Want((holding(FEED, (1, 4)),)))
    assert [each for each in effects if isinstance(each, Load)] == [
        Load(1, FEED, 1, 4, 900)
    ]
    effects = machine.feed(Loaded(1, FEED, 1, 4, tuple(runs[:2])))
    assert runs_in(frames_to(1, effects)) == [runs[0].encoded, runs[1].encoded]
    assert Load(1, FEED, 3, 4, 900) in effects
    assert machine.feed(Loaded(1, FEED, 3, 4, tuple(runs[2:]))) == []
    effects = machine.drain(1)
    assert runs_in(frames_to(1, effects)) == [runs[2].encoded, runs[3].encoded]


def test_who_asks_again_does_not_have_it_after_all() -> None:
    """Its disk was full: what we know of it is corrected."""
    machine = holding_runs(1)
    for _ in range(2):
        machine.hear(1, Want((holding(FEED, (1, 1)),)))
        machine.drain(1)
    assert pushed(machine, 1) == [RUNS[0].encoded] * 2


# --- disks ------------------------------------------------------------------


def test_what_could_not_be_kept_is_as_if_it_had_never_come() -> None:
    """It is served to nobody, and asked for again after a pause."""
    machine = Machine.linked(1, 2)
    machine.hear_runs(1, RUNS[0])
    machine.feed(NotKept((RUNS[0],)))
    assert machine.core.entries == 0
    machine.effects.clear()
    machine.drain(2)
    machine.hear(2, Want((holding(FEED, (1, 1)),)))
    assert pushed(machine, 2) == []
    machine.now += 4
    machine.feed(TimerFired(WantsDue()))
    assert machine.sent(1) == []
    machine.now += 1
    machine.feed(TimerFired(WantsDue()))
    assert machine.sent(1) == [Want((holding(FEED, (1, 1)),))]
    effects = machine.hear_runs(1, RUNS[0])
    assert effects[-1] == RunsArrived((RUNS[0],))


def test_runs_on_their_way_to_disk_are_served() -> None:
    """Whatever the size of the cache: nobody else could."""
    machine = Machine.linked(1, 2, config=ReplicationConfig(cache_bytes=1))
    machine.hear_runs(1, *RUNS)
    assert len(pushed(machine, 2)) == 5


# --- What is read: frames that break the rules, and what was saved of a wreck.


def test_a_bad_run_ends_the_link() -> None:
    """What came before it in the same frame is kept."""
    machine = Machine.linked(1, 2)
    machine.hear(1, Runs((RUNS[0].encoded, RUNS[1].encoded[:-1] + b"!")))
    assert machine.all(EndLink) == [EndLink(1, "bad run")]
    assert Count("dropped.run", 1) in machine.effects
    assert machine.all(RunsArrived) == [RunsArrived((RUNS[0],))]
    assert machine.core.links() == (key(2),)


def test_a_fork_is_told_once() -> None:
    """And both branches are kept and passed on."""
    machine = Machine.linked(1, 2)
    other = say(author(1), size=999)
    machine.hear_runs(1, RUNS[0])
    machine.hear_runs(1, other)
    machine.hear_runs(2, other)
    assert machine.all(Notify) == [Notify(ForkSeen(FEED, 1))]
    assert len(machine.all(RunsArrived)) == 2


@pytest.mark.parametrize(
    "frame",
    [
        Prune((key(1),)),
        UnknownFrame(99),
        Proof(1, b"", NodeName("x")),
    ],
    ids=lambda frame: type(frame).__name__,
)
def test_what_means_nothing_here_is_passed_over(frame: Frame) -> None:
    """A newer node may say it, or one that is confused."""
    machine = Machine.linked(1)
    effects = machine.hear(1, frame)
    assert [each for each in effects if not isinstance(each, Count)] == []
    assert machine.core.links() == (key(1),)


def test_what_was_salvaged_is_taken_and_offered() -> None:
    """Once, and one that has rotted keeps nobody from looking at the next."""
    machine = Machine.linked(1)
    machine.hear(1, Have((holding(FEED, (1, 1)),)))
    machine.drain(1)
    rotten = RUNS[1].encoded[:-1] + bytes([RUNS[1].encoded[-1] ^ 1])
    found = (RUNS[0].encoded, rotten, b"no run", RUNS[1].encoded, RUNS[2].encoded)
    effects = machine.feed(happened.Salvaged(found))
    assert RunsArrived(tuple(RUNS[:3])) in effects
    assert [bare(frame) for frame in frames_to(1, effects)] == [
        Have((holding(FEED, (1, 3)),))
    ]
    assert not machine.core.state.links[1].requests, "it is not fetched as well"
    assert machine.feed(happened.Salvaged(found)) == [
        Count("runs.duplicate", 3),
        Count("dropped.run", 2),
    ]


# --- Frames that come together are followed as one.


ANNAS = some_runs(1, 3)
BERTS = some_runs(2, 3)


def hear(machine: Machine, *frames: tuple[int, Frame]) -> None:
    """*frames*, each with its link, in one go."""
    machine.feed(FramesReceived(tuple(FrameReceived(*each) for each in frames)))


def test_what_several_links_bring_leaves_as_one_batch() -> None:
    """One write for each link, one hop to the disk."""
    machine = Machine.linked(1, 2, 3)
    hear(machine, (1, Runs((ANNAS[0].encoded,))), (2, Runs((BERTS[0].encoded,))))
    (arrived,) = machine.all(RunsArrived)
    assert arrived.runs == (ANNAS[0], BERTS[0])
    writes = [sent.link for sent in machine.all(SendFrames)]
    assert sorted(writes) == [1, 2, 3]
    assert set(runs_in(machine.sent(3))) == {ANNAS[0].encoded, BERTS[0].encoded}


def test_an_announcement_of_what_comes_along_is_not_waited_for() -> None:
    """Whichever link is read first."""
    machine = Machine.linked(1, 2)
    told = Have((holding(ANNAS[0].feed, (1, 1)),), fresh=True)
    hear(machine, (2, told), (1, Runs((ANNAS[0].encoded,))))
    assert not [one for one in machine.all(StartTimer) if one.key == GraftDue()]


@pytest.mark.parametrize(
    "event",
    [
        happened.Drained(9),
        happened.LinkEnded(9, None),
        happened.FrameReceived(9, Digest(bytes(32))),
        Loaded(9, FEED, 1, 2, ()),
        TimerFired("somebody else's"),
        TimerFired(WantsDue()),
        Stalled(3.0),
        Kept(tuple(RUNS)),
        NotKept(tuple(RUNS)),
        happened.DialFailed(key(9), "late"),
    ],
)
def test_late_events_find_nothing_to_do(event: happened.Event) -> None:
    """Their link has ended, or their reason is gone."""
    machine = Machine.linked(1)
    effects = machine.feed(event)
    assert [each for each in effects if not isinstance(each, Count)] == []


def test_a_frame_that_breaks_the_room_takes_no_other_with_it() -> None:
    """What came before it would be held, and never be written."""
    machine = Machine.linked(1, 2, 3)
    good = Runs(tuple(run.encoded for run in RUNS))
    bad = happened.FrameReceived(2, Have(cast(Any, None)))
    later = Runs((some_runs(2, 1)[0].encoded,))
    frames = happened.FrameReceived(1, good), bad, happened.FrameReceived(3, later)
    effects = machine.feed(happened.FramesReceived(frames))
    (arrived,) = [one for one in effects if isinstance(one, RunsArrived)]
    assert len(arrived.runs) == len(RUNS) + 1
    (broke,) = [one.happening for one in effects if isinstance(one, Notify)]
    assert isinstance(broke, HandlingFailed) and broke.what == bad


def test_floods_take_turns_in_bounded_batches_and_a_single_line_overtakes_them() -> (
    None
):
    machine = Machine.linked(1, 2, config=ReplicationConfig(batch_bytes=900))
    machine.hear_runs(1, *[run for n in range(8) for run in some_runs(n, 30)])
    for _ in range(9):
        assert len(runs_in(frames_to(2, machine.drain(2)))) == 5
    sent = Counter(Run.parse(run).feed for run in pushed(machine, 2))
    assert len(sent) == 8 and max(sent.values()) - min(sent.values()) <= 4
    machine.hear_runs(1, line := say(author(9)))
    assert runs_in(frames_to(2, machine.drain(2)))[0] == line.encoded


def test_what_is_urgent_is_read_first_and_what_the_disk_lacks_is_due_no_more() -> None:
    machine = Machine(feeds={FEED: Feed(FEED, [Segment(1, 5, b"", b"")])})
    machine.open(1)
    hear(
        machine,
        (1, Want((holding(FEED, (1, 5)),))),
        (1, Want((holding(FEED, (5, 5)),), True)),
    )
    for first, last, found in ((5, 5, RUNS[4:]), (1, 4, RUNS[1:2]), (3, 4, [])):
        machine.feed(Loaded(1, FEED, first, last, tuple(found)))
        machine.drain(1)
    assert [load.first for load in machine.all(Load)] == [5, 1, 3]
    assert pushed(machine, 1) == [RUNS[4].encoded, RUNS[1].encoded]
