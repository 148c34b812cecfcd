"""
What goes over the links: pushes, pulls, disks that fail, those that compare.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import (
    Count,
    LeaveAsked,
    LinkLost,
    Notify,
    NotKept,
    Publish,
    Rename,
    RunsArrived,
    StartTimer,
    TimerFired,
)
from gossipchat.log.entry import Entry
from gossipchat.log.feed import MAX_BRANCHES, Author, branch_of
from gossipchat.log.run import Run
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import (
    Dial,
    Effect,
    EndLink,
    ForkSeen,
    FrameReceived,
    FramesReceived,
    LinkOpened,
    LinkSilent,
    Load,
    Loaded,
    SendFrames,
)
from gossipchat.replication.holdings import Holdings
from gossipchat.replication.intake import FROM_DISK, Intake, IntakeResult
from gossipchat.replication.machine import DigestDue, Replication, WantsDue, together
from gossipchat.replication.push import GraftDue
from gossipchat.types import FeedId, NodeName
from gossipchat.wire.frames import (
    Digest,
    Frame,
    Have,
    Holding,
    Proof,
    Prune,
    Runs,
    UnknownFrame,
    Want,
)
from tests.pure.replication.builders import (
    HERE,
    Machine,
    author,
    bare,
    down,
    feed_of,
    frames_to,
    holding,
    key,
    runs_in,
    say,
    some_runs,
    tip,
)

RUNS = some_runs(1, 5)
FEED = RUNS[0].feed


def holding_runs(*links: int) -> Machine:
    """A machine that had published RUNS before it was linked."""
    machine = Machine()
    for run in RUNS:
        machine.feed(Publish(run, tip(run)))
    for link in links:
        machine.open(link)
    machine.effects.clear()
    return machine


def pushed(machine: Machine, link: int) -> list[bytes]:
    return runs_in(machine.sent(link))


# --- pushing ----------------------------------------------------------------


def test_an_own_run_goes_to_everyone_at_once() -> None:
    """When it is on disk, and once."""
    machine = Machine.linked(1, 2)
    run = say(author(9))
    for _ in range(2):
        machine.feed(Publish(run, tip(run)))
    assert pushed(machine, 1) == pushed(machine, 2) == [run.encoded]
    assert machine.core.entries == 1


def test_a_new_run_is_passed_on_but_not_back() -> None:
    """And handed on to be kept; sending comes first."""
    machine = Machine.linked(1, 2, 3)
    effects = machine.hear_runs(1, RUNS[0])
    assert [frames_to(link, effects) for link in (1, 2, 3)] == [
        [],
        [Runs((RUNS[0].encoded,))],
        [Runs((RUNS[0].encoded,))],
    ]
    assert effects[-1] == RunsArrived((RUNS[0],), (tip(RUNS[0]),))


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


def test_a_run_that_came_twice_is_kept_and_passed_on_once() -> None:
    """The second is counted."""
    machine = Machine.linked(1, 2, 3)
    machine.hear_runs(1, RUNS[0])
    effects = machine.hear_runs(2, RUNS[0])
    assert effects == [Count("runs.duplicate", 1)]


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


def test_who_asks_gets_what_we_hold() -> None:
    """From the cache, and nothing else."""
    machine = holding_runs(1)
    machine.hear(1, Want((holding(FEED, (2, 3)),)))
    assert pushed(machine, 1) == [RUNS[1].encoded, RUNS[2].encoded]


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
        machine.feed(Publish(run, tip(run)))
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


def test_what_does_not_come_is_asked_of_another() -> None:
    """After want_patience; the timer runs only while something is outstanding."""
    machine = Machine.linked(1, 2)
    for link in (1, 2):
        machine.hear(link, Have((holding(FEED, (1, 5)),)))
    machine.drain(1)
    (timer,) = machine.all(StartTimer)
    machine.now += 5
    assert timer.key == WantsDue()
    effects = machine.feed(TimerFired(timer.key))
    assert frames_to(2, effects) == [Want((holding(FEED, (1, 5)),))]
    machine.hear_runs(2, *RUNS)
    machine.drain(1)
    machine.drain(2)
    machine.effects.clear()
    machine.feed(TimerFired(timer.key))
    assert machine.all(StartTimer) == []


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
    assert effects[-1] == RunsArrived((RUNS[0],), (tip(RUNS[0]),))


def test_runs_on_their_way_to_disk_are_served() -> None:
    """Whatever the size of the cache: nobody else could."""
    machine = Machine.linked(1, 2, config=ReplicationConfig(cache_bytes=1))
    machine.hear_runs(1, *RUNS)
    assert len(pushed(machine, 2)) == 5


# --- comparing --------------------------------------------------------------


def test_after_changes_each_link_gets_a_digest() -> None:
    """Every 15 s or so; none when all is quiet."""
    machine = Machine.linked(1, 2)
    (next_tick,) = machine.feed(TimerFired(DigestDue()))
    assert isinstance(next_tick, StartTimer) and 12 <= next_tick.delay <= 18
    machine.hear_runs(1, RUNS[0])
    machine.drain(2)
    effects = machine.feed(TimerFired(DigestDue()))
    assert [type(frame) for frame in frames_to(1, effects)] == [Digest]
    assert frames_to(1, effects) == frames_to(2, effects)


# --- What is read: frames that break the rules, and what was saved of a wreck.


def test_a_bad_run_ends_the_link() -> None:
    """What came before it in the same frame is kept."""
    machine = Machine.linked(1, 2)
    machine.hear(1, Runs((RUNS[0].encoded, RUNS[1].encoded[:-1] + b"!")))
    assert machine.all(EndLink) == [EndLink(1, "bad run")]
    assert Count("dropped.run", 1) in machine.effects
    assert machine.all(RunsArrived) == [RunsArrived((RUNS[0],), (tip(RUNS[0]),))]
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
    rotten = RUNS[1].encoded[:-1] + bytes([RUNS[1].encoded[-1] ^ 1])
    found = (RUNS[0].encoded, rotten, b"no run", RUNS[1].encoded, RUNS[2].encoded)
    effects = machine.feed(happened.Salvaged(found))
    assert RunsArrived(tuple(RUNS[:3]), tuple(map(tip, RUNS[:3]))) in effects
    assert [bare(frame) for frame in frames_to(1, effects)] == [
        Have((holding(FEED, (1, 3)),))
    ]
    assert machine.feed(happened.Salvaged(found)) == [
        Count("runs.duplicate", 3),
        Count("dropped.run", 2),
    ]


def test_what_was_salvaged_is_not_fetched_as_well() -> None:
    """A neighbour that has it may be asked for the rest."""
    machine = Machine.linked(1)
    machine.hear(1, Have((holding(FEED, (1, 3)),)))
    assert any(isinstance(frame, Want) for frame in machine.sent(1))
    machine.feed(happened.Salvaged(tuple(run.encoded for run in RUNS[:3])))
    assert not any(near.requests for near in machine.core.state.neighbours)


# --- Two tails of one feed: the same names on every node, in whatever order they come.


SIGNED = author(1).feed


def tails(trunk: int, *lengths: int) -> list[list[Run]]:
    """The runs of a trunk, and of so many branches of it, of these lengths."""
    pen = author(1)
    written = [[pen.compose([words(f"both {n}")]) for n in range(trunk)]]
    for number, length in enumerate(lengths):
        twin = twin_of(pen)
        written.append(
            [twin.compose([words(f"{number}/{n}")] * 2) for n in range(length)]
        )
    return written


def twin_of(pen: Author) -> Author:
    twin = Author(Ed25519PrivateKey.from_private_bytes(bytes([1]) * 32), pen.feed.epoch)
    twin.next_seq, twin.tip = pen.next_seq, pen.tip
    return twin


def words(text: str) -> Entry:
    return Entry(1, 1, (), "say", text.encode())


def name(root: Run) -> FeedId:
    return branch_of(SIGNED, root.first, tip(root))


class Taker:
    """A node that is given runs, and reads its own disk when it must."""

    def __init__(self, cache_bytes: int = 1 << 20) -> None:
        config = ReplicationConfig(cache_bytes=cache_bytes)
        self.holdings = Holdings(config, {})
        self.intake = Intake(config, self.holdings)
        self.disk: dict[bytes, Run] = {}
        self.renames: list[Rename] = []
        self.forks: list[ForkSeen] = []

    def give(self, runs: Sequence[Run]) -> int:
        """How many of *runs* were new."""
        return sum(
            self._follow(self.intake.read((run.encoded,), link=1)) for run in runs
        )

    def _follow(self, intake_result: IntakeResult) -> int:
        self.renames += intake_result.renames
        self.forks += intake_result.forks
        for came in intake_result.fresh:
            self.disk[came.run.encoded] = came.run
            self.holdings.cache.kept(came.run.encoded)
        return len(intake_result.fresh) + sum(map(self._load, intake_result.loads))

    def _load(self, load: Load) -> int:
        assert load.link == FROM_DISK
        names = self.names()
        held = tuple(
            run.named(load.feed)
            for run in self.disk.values()
            if names.get((run.first, run.encoded)) == load.feed
            and run.first <= load.first <= run.last
        )
        loaded = Loaded(FROM_DISK, load.feed, load.first, load.last, held)
        return self._follow(self.intake.compare(loaded))

    def names(self) -> dict[tuple[int, bytes], FeedId]:
        """What each run is kept under, as its place in a feed tells."""
        found = {}
        for run in self.disk.values():
            feeds = [*self.holdings.branches.of(SIGNED), self.holdings.feed(SIGNED)]
            for feed in feeds:
                if feed is not None and feed.holds(run.first):
                    twin = self._chains(feed.id, run)
                    if twin:
                        found[run.first, run.encoded] = feed.id
        return found

    def _chains(self, feed: FeedId, run: Run) -> bool:
        """Whether *run* leads to the end of *feed*'s segment."""
        held = self.holdings.feed(feed)
        assert held is not None
        (segment,) = [s for s in held.segments if s.first <= run.first <= s.last]
        end = run
        while end.last < segment.last:
            follow = [r for r in self.disk.values() if r.prev == tip(end)]
            if not follow:
                return False
            end = next((r for r in follow if self._chains(feed, r)), follow[0])
            if end.last > segment.last:
                return False
        return tip(end) == segment.tip


@given(st.data())
def test_names_do_not_depend_on_the_order_of_arrival(data: st.DataObject) -> None:
    """Given again and again until nothing is new, as neighbours would."""
    lengths = data.draw(st.lists(st.integers(1, 3), min_size=2, max_size=4))
    written = tails(data.draw(st.integers(0, 3)), *lengths)
    runs = [run for part in written for run in part]
    taker = Taker()
    for _ in range(len(runs) + 2):
        taker.give(data.draw(st.permutations(runs)))
    assert taker.give(runs) == 0
    for part in written[1:]:
        feed = taker.holdings.feed(name(part[0]))
        assert feed is not None
        (segment,) = feed.segments
        assert (segment.first, segment.last) == (part[0].first, part[-1].last)
        assert segment.tip == tip(part[-1])
    trunk = taker.holdings.ranges(SIGNED)
    assert trunk.highest == len(written[0])


def test_a_fork_inside_a_segment_is_seen_by_a_look_at_the_disk() -> None:
    """Runs that the cache has forgotten are compared with what was written."""
    trunk, ours, theirs = tails(2, 3, 1)
    taker = Taker(cache_bytes=1)
    taker.give([*trunk, *ours])
    assert taker.give(theirs) == 1
    assert taker.holdings.ranges(SIGNED).bounds == ((1, 2),)
    assert taker.holdings.ranges(name(ours[0])).bounds == ((3, 8),)
    assert taker.holdings.ranges(name(theirs[0])).bounds == ((3, 4),)
    assert taker.forks == [ForkSeen(SIGNED, 3)]
    (renamed,) = taker.renames
    assert (renamed.old, renamed.new, renamed.first) == (SIGNED, name(ours[0]), 3)


def test_a_node_that_knows_the_fork_has_the_digest_of_any_other_that_does() -> None:
    trunk, ours, theirs = tails(2, 2, 2)
    one, other = Taker(), Taker()
    one.give([*trunk, *ours, *theirs])
    other.give([*trunk, *theirs, *ours])
    assert one.holdings.digest() == other.holdings.digest()


def test_equal_lengths_are_told_apart_by_the_hash_at_their_end() -> None:
    """A holding says how the last hash begins; who has another one asks for the run."""
    trunk, ours, theirs = tails(2, 2, 2)
    machine = Machine.linked(1)
    machine.hear_runs(1, *trunk, *ours)
    machine.drain(1)
    for tail, wanted in ((ours, []), (theirs, [holding(SIGNED, (6, 6))])):
        machine.effects.clear()
        held = Holding(SIGNED, ((1, 6),), tip=tip(tail[-1])[:8])
        machine.hear(1, Have((held,)))
        assert _wanted(machine) == wanted


def test_an_author_with_too_many_branches_is_kept_but_not_relayed() -> None:
    """Whoever still speaks of it is sent the first run of each branch."""
    _, *branches = tails(0, *[1] * (MAX_BRANCHES + 3))
    machine = Machine.linked(1, 2)
    for branch in branches:
        machine.hear_runs(1, *branch)
        machine.drain(2)
        assert bool(machine.core.silenced) == (machine.core.entries > 2 * MAX_BRANCHES)
    assert machine.core.silenced == [SIGNED.author], "a person is to know"
    assert machine.core.entries == 2 * (MAX_BRANCHES + 1)
    relayed = runs_in(machine.sent(2))
    assert len(relayed) == MAX_BRANCHES
    machine.open(3)
    machine.hear(3, Digest(bytes(16)))
    machine.drain(3)
    assert runs_in(machine.sent(3)) == []
    assert all(not _feeds(frame) for frame in machine.sent(3))
    machine.hear(3, Have((holding(SIGNED, (1, 2)),), fresh=True))
    machine.drain(3)
    assert len(runs_in(machine.sent(3))) == MAX_BRANCHES + 1


def test_an_own_feed_that_another_writes_is_left() -> None:
    """Not even the first entry of the twin must have met one of ours."""
    pen = author(1)
    core = Replication(SIGNED.author, ReplicationConfig(), Random(1), {}, pen)
    core.handle(LinkOpened(1, key(2), dialled=True), 0.0)
    heard = FrameReceived(1, Runs((tails(1)[0][0].encoded,)))
    assert Notify(ForkSeen(SIGNED, 1, own=True)) in core.handle(heard, 0.0)
    assert pen.feed != SIGNED
    assert (pen.feed.author, pen.next_seq) == (SIGNED.author, 1)


def _wanted(machine: Machine) -> list[object]:
    return [h for frame in machine.sent(1) for h in getattr(frame, "holdings", ())]


def _feeds(frame: object) -> list[object]:
    return [h for h in getattr(frame, "holdings", ()) if h.feed.author == SIGNED.author]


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
    assert arrived.tips == (tip(ANNAS[0]), tip(BERTS[0]))
    writes = [sent.link for sent in machine.all(SendFrames)]
    assert sorted(writes) == [1, 2, 3]
    assert set(runs_in(machine.sent(3))) == {ANNAS[0].encoded, BERTS[0].encoded}


def test_an_announcement_of_what_comes_along_is_not_waited_for() -> None:
    """Whichever link is read first."""
    machine = Machine.linked(1, 2)
    told = Have((holding(ANNAS[0].feed, (1, 1)),), fresh=True)
    hear(machine, (2, told), (1, Runs((ANNAS[0].encoded,))))
    assert not [one for one in machine.all(StartTimer) if one.key == GraftDue()]


def test_a_link_that_brings_nonsense_ends_alone() -> None:
    """What the others bring with it is taken."""
    machine = Machine.linked(1, 2, 3)
    hear(machine, (1, Runs((b"nonsense",))), (2, Runs((ANNAS[0].encoded,))))
    assert machine.core.links() == (key(2), key(3))
    (arrived,) = machine.all(RunsArrived)
    assert arrived.runs == (ANNAS[0],)


def test_a_rename_keeps_its_place() -> None:
    """What comes after it is kept under the new names only."""
    first = RunsArrived((ANNAS[0],), (b"1",))
    second = RunsArrived((ANNAS[1],), (b"2",))
    third = RunsArrived((ANNAS[2],), (b"3",))
    rename = Rename(ANNAS[0].feed, BERTS[0].feed, 1, b"0")
    taken: list[Effect] = [Count("runs.taken")] * 3
    effects: list[Effect] = [first, taken[0], second, rename, *taken[1:], third]
    both = RunsArrived((ANNAS[0], ANNAS[1]), (b"1", b"2"))
    assert together(effects) == [Count("runs.taken", 3), both, rename, third]


# --- Links across a cut, from which the network takes nothing.


NEAR, OTHER = 110, 120  # both larger than ME, who therefore dials them


def linked_members() -> Machine:
    machine = Machine()
    machine.up(NEAR, OTHER)
    for link in (NEAR, OTHER):
        machine.open(link)
        machine.drain(link)
    machine.now += 60.0
    machine.effects.clear()
    return machine


def speak(machine: Machine) -> None:
    """A neighbour says something, which is due to the other one at once."""
    (run,) = some_runs(OTHER, 1)
    machine.hear_runs(OTHER, run)
    assert machine.sent(NEAR) == [Runs((run.encoded,))]
    assert tip(run)


def test_a_silent_link_with_full_buffers_is_cut_and_another_is_dialled() -> None:
    """What is in them would come beside what others are asked for by then."""
    machine = linked_members()
    speak(machine)
    effects = machine.feed(LinkSilent(NEAR))
    assert EndLink(NEAR, "silent") in effects
    assert Dial(key(NEAR), HERE) in effects
    assert Notify(LinkLost(key(NEAR), "silent")) in effects


def test_a_silent_link_with_little_in_it_stays_until_another_is_there() -> None:
    """TCP repeats it as late as the cut was long; a dial is answered at once."""
    machine = linked_members()
    speak(machine)
    machine.drain(NEAR)
    assert machine.feed(LinkSilent(NEAR)) == [Dial(key(NEAR), HERE)]
    assert machine.feed(LinkSilent(NEAR)) == [Dial(key(NEAR), HERE)]
    assert machine.core.peer_on(NEAR) == key(NEAR)
    machine.feed(happened.DialFailed(key(NEAR), "it timed out"))
    effects = machine.feed(happened.LinkOpened(1, key(NEAR), True))
    assert EndLink(NEAR, "replaced") in effects
    assert machine.core.peer_on(1) == key(NEAR)


def test_who_is_held_dead_is_dialled_while_its_link_is_silent() -> None:
    """A cut that kills nobody is seen to be over as soon as it is; not for ever."""
    machine = linked_members()
    machine.feed(down(NEAR))
    assert machine.feed(LinkSilent(NEAR)) == [Dial(key(NEAR), HERE)]
    machine.feed(happened.LinkEnded(NEAR, None))
    assert machine.feed(LinkSilent(NEAR)) == []


def test_who_leaves_dials_nobody() -> None:
    """Its links are ended anyway."""
    machine = linked_members()
    machine.feed(LeaveAsked())
    assert machine.feed(LinkSilent(NEAR)) == []


def test_a_new_link_asks_for_what_the_cut_one_should_have_brought() -> None:
    """From the digests on: once, as after any cut."""
    machine = linked_members()
    speak(machine)
    machine.feed(LinkSilent(NEAR))
    machine.feed(happened.LinkOpened(1, key(NEAR), True))
    machine.drain(1)
    machine.hear(1, Digest(bytes(16)))
    first = machine.sent(1)
    assert not any(isinstance(frame, Runs) for frame in first)
    assert any(isinstance(frame, Have) and frame.holdings for frame in first)
