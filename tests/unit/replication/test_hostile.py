"""Whatever peers say and in whatever order things end: no error, no growth."""

from collections.abc import Callable
from functools import partial, reduce
from itertools import starmap
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from gossipchat import effects
from gossipchat.effects import (
    BatchesNotPersisted,
    BatchesPersisted,
    StartTimer,
    TimerFired,
)
from gossipchat.log.batch import Batch
from gossipchat.log.ranges import Ranges, span
from gossipchat.replication import events as happened
from gossipchat.replication.config import FEEDS_PER_FRAME
from gossipchat.replication.events import Event, Load, SendFrames
from gossipchat.wire import frames
from gossipchat.wire.frames import Batches, FeedRanges, Frame, Graft, Have, Prune, Want
from tests.unit.replication import builders as b
from tests.unit.replication.builders import (
    ReplicationHarness,
    author,
    key,
    make_batches,
    next_batch,
)

POOL = [run for n in (1, 2, 3) for run in make_batches(n, 12, entries=1 + n, size=50)]
FORKS = [next_batch(author(number), entries=3, size=9) for number in (1, 2, 3)]
FEEDS = [*(run.feed for run in FORKS), b.feed_of(9), b.feed_of(9, 2**64 - 1)]
LINKS = st.integers(1, 4)

bounds = st.tuples(st.integers(1, 50), st.integers(1, 60) | st.just(2**63 - 1))
spans = st.lists(bounds, max_size=12).map(partial(starmap, span))
ranges = spans.map(lambda some: reduce(Ranges.union, some, Ranges()))
held = st.builds(FeedRanges.of, st.sampled_from(FEEDS), ranges, st.integers(0, 9))
holdings = st.lists(held, max_size=5).map(tuple)
ALL = POOL + FORKS
encoded = st.integers(0, len(ALL) - 1).map(lambda place: ALL[place].encoded)
spoilt = st.binary(max_size=200) | encoded.map(lambda run: run[:-1] + b"?")
anything = st.one_of(
    st.builds(Have, holdings, st.booleans()),
    st.builds(Want, holdings, st.booleans()),
    st.sampled_from([kind((f.author,)) for kind in (Graft, Prune) for f in FEEDS]),
    st.builds(frames.Digest, st.binary(min_size=32, max_size=32), st.booleans()),
    st.builds(Batches, st.lists(encoded, max_size=20).map(tuple)),
    st.builds(Batches, st.lists(encoded | spoilt, max_size=5).map(tuple)),
)

LIMITS: dict[str, Any] = {"cache_bytes": 500, "flush_bytes": 600, "max_wanted_feeds": 2}
LIMITS |= {"max_pending_bytes": 2000, "max_authors": 3, "max_feeds": 4}


class Hostile(RuleBasedStateMachine):
    """Events in any order that a shell could bring them in."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = ReplicationHarness(**LIMITS)
        self.number = 10
        self.links: dict[int, int] = {}
        """Link numbers by the peer's."""
        self.under_way: dict[int, int] = {}
        self.answers: list[Callable[[bool], Event]] = []
        self.timers: list[StartTimer] = []
        self.taken: dict[bytes, None] = {}

    def feed(self, event: Event) -> None:
        for effect in self.machine.handle(event):
            match effect:
                case SendFrames(link, sent):
                    assert self.under_way.get(link, 0) == 0, "a second batch"
                    self.under_way[link] = 1
                    assert all(map(frames.encode_frame, sent)), "within bounds"
                    size = sum(len(run.encoded) for run in self.machine.pushed(link))
                    assert size <= LIMITS["flush_bytes"] + 500 + FEEDS_PER_FRAME * 60
                case effects.BatchesArrived(runs):
                    for run in runs:
                        assert run.encoded not in self.taken, "taken twice"
                        self.taken[run.encoded] = None
                    self.answers.append(partial(self.kept, runs))
                case Load():
                    self.answers.append(partial(_loaded, effect))
                case StartTimer():
                    self.timers.append(effect)
        self.machine.effects.clear()

    def kept(self, runs: tuple[Batch, ...], ok: bool) -> Event:
        if ok:
            return BatchesPersisted(runs)
        for run in runs:
            del self.taken[run.encoded]
        return BatchesNotPersisted(runs)

    @rule(peer=LINKS, dialled=st.booleans())
    def open(self, peer: int, dialled: bool) -> None:
        self.number += 1
        self.links[peer] = self.number
        self.feed(happened.LinkOpened(self.number, key(peer), dialled))

    @rule(peer=LINKS, reason=st.sampled_from([None, "full", "leaving", "what?"]))
    def end(self, peer: int, reason: str | None) -> None:
        self.feed(happened.LinkEnded(self.links.get(peer, 0), reason))

    @rule(peer=LINKS, frame=anything)
    def hear(self, peer: int, frame: Frame) -> None:
        self.feed(happened.FrameReceived(self.links.get(peer, 0), frame))

    @rule(peer=LINKS)
    def drain(self, peer: int) -> None:
        link = self.links.get(peer, 0)
        self.under_way[link] = 0
        self.feed(happened.Drained(link))

    @rule(ok=st.booleans())
    def answer(self, ok: bool) -> None:
        if self.answers:
            self.feed(self.answers.pop(0)(ok))

    @rule(seconds=st.sampled_from([0.1, 1.0, 6.0, 40.0]))
    def wait(self, seconds: float) -> None:
        self.machine.now += seconds
        timers, self.timers = self.timers, []
        for timer in timers:
            self.feed(TimerFired(timer.key))

    @rule(peer=LINKS, up=st.booleans())
    def member(self, peer: int, up: bool) -> None:
        self.machine.up(peer, is_live=up)

    @rule(place=st.integers(0, 11))
    def publish(self, place: int) -> None:
        run = POOL[place]
        if run.encoded not in self.taken:
            self.taken[run.encoded] = None
            self.feed(effects.Publish(run))

    @invariant()
    def answers_questions(self) -> None:
        behind = self.machine.core.behind()
        assert all(count > 0 for count in behind.values())
        assert len(self.machine.core.links()) <= 4
        assert 0 <= self.machine.core.entries <= sum(run.count for run in ALL)


def _loaded(load: Load, ok: bool) -> Event:
    runs = [run for run in POOL if run.feed == load.feed]
    found = [run for run in runs if run.last >= load.first and run.first <= load.last]
    where = (load.link, load.feed, load.first, load.last)
    return happened.Loaded(*where, tuple(found[:2] if ok else ()))


TestHostile = Hostile.TestCase
TestHostile.settings = settings(max_examples=60, stateful_step_count=60)
