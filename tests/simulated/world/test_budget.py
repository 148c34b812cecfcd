"""
What a delivery costs, counted: calls, checks, hops and objects. No clock is read.

A count is not a time, but what rots unseen (a second check of a seal, a hop to the
writer for each line, an object that nobody looks at) shows here on the day it comes,
on any machine.
"""

import gc
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType, FrameType
from typing import Any

import pytest

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import SessionOpened
from gossipchat.log.entry import Entry
from gossipchat.log.run import Run, check, seal_run
from gossipchat.peer import Peer
from gossipchat.types import RoomName
from tests.sim.disk import Disk
from tests.sim.world import World

pytestmark = pytest.mark.xdist_group("budget")  # one worker counts for all

NODES = 8
LINES = 400
CALM_LINES = 80
OURS = ("gossipchat.", "tests.sim.")

BATCH = 40
"""Lines said between two seals, by one author."""

DELIVERIES = LINES * (NODES - 1)

COUNTED: dict[CodeType, str] = {
    check.__code__: "seals checked",
    Entry.decode.__func__.__code__: "entries decoded",  # type: ignore[attr-defined]
    Run.parse.__func__.__code__: "runs parsed",  # type: ignore[attr-defined]
    seal_run.__code__: "runs sealed",
    Peer.handle.__code__: "wake-ups",
    Disk.commit.__code__: "writer hops",
}


@contextmanager
def counting() -> Iterator[Counter[str]]:
    """
    Counts calls of our functions meanwhile: ``calls``, and those of COUNTED.

    Nothing is collected meanwhile: what other tests have left, finalizers of ours
    among it, would count. What others do at any moment (Hypothesis looks at each
    collection) never does.
    """
    counts: Counter[str] = Counter()

    def count(frame: FrameType, event: str, argument: Any) -> None:
        if event != "call" or not str(frame.f_globals.get("__name__")).startswith(OURS):
            return
        counts["calls"] += 1
        what = COUNTED.get(frame.f_code)
        if what is not None:
            counts[what] += 1

    gc.collect()
    gc.disable()
    sys.setprofile(count)
    try:
        yield counts
    finally:
        sys.setprofile(None)
        gc.enable()


def talking(lines: int, speakers: int, batch: int) -> Counter[str]:
    """*speakers* say *lines* in turn, *batch* at a time; what that took everywhere."""
    world = World(1, chat_config=ChatConfig(say_rate=0, seal_burst=speakers))
    names = world.start_all(NODES)
    assert world.wait(world.all_see_all, 20)
    for _ in range(3):
        for name in names[:speakers]:
            world.say(name, "so that its tree grows", ask=object())
        world.run(1.5)
    with counting() as counted:
        for number in range(lines):
            world.say(names[number % speakers], f"line {number}")
            if number % batch == batch - 1:
                world.run(0.1)
        world.run(1)
    held = {name: len(world.nodes[name].shown) for name in names}
    assert len(set(held.values())) == 1, held
    assert world.agree()
    return counted


@pytest.fixture(scope="module")
def counts() -> Counter[str]:
    """One author speaks fast in a quiet cluster."""
    return talking(LINES, 1, BATCH)


@pytest.fixture(scope="module")
def counts_of_all() -> Counter[str]:
    """All speak at once, a line each, eighty lines a second."""
    return talking(LINES, NODES, NODES)


@pytest.fixture(scope="module")
def counts_of_calm() -> Counter[str]:
    """Everybody speaks now and then, ten lines a second in all."""
    return talking(CALM_LINES, NODES, 1)


@pytest.mark.parametrize(
    ("what", "most"),
    [
        ("calls", 72.0),  # 63; the simulated network and disk among them
        ("wake-ups", 0.4),  # 0.32: says, frames, commits and timers of everybody
        ("entries decoded", 1.2),  # 1.14: the author makes its own
        ("seals checked", 0.03),  # 0.025: once for each run of 40 lines
        ("runs sealed", 0.005),  # 0.0036; with a page for each line 0.14
        ("writer hops", 0.033),  # 0.0286: the author's, too
    ],
)
def test_a_delivery_costs_no_more_than_its_budget(
    what: str, most: float, counts: Counter[str]
) -> None:
    """At most *most* of *what* for each line at each node but its author's; beside it
    stands what it took when this was written."""
    assert counts[what] / DELIVERIES <= most


@pytest.mark.parametrize(
    ("what", "most"),
    [
        ("calls", 365.0),  # 326
        ("wake-ups", 2.1),  # 1.83; real nodes hear all links in one
        ("seals checked", 0.4),  # 0.36
        ("writer hops", 0.47),  # 0.41
    ],
)
def test_where_all_speak_a_delivery_costs_no_more_than_its_budget(
    what: str, most: float, counts_of_all: Counter[str]
) -> None:
    """The same where hardly three lines share a seal: what a run costs by itself."""
    assert counts_of_all[what] / DELIVERIES <= most


@pytest.mark.parametrize(
    ("what", "most"),
    [
        ("calls", 1000.0),  # 907; 1149 when each line was noted on each link at once
        ("wake-ups", 7.0),  # 6.4; 9.8
        ("seals checked", 1.05),  # 1.00
        ("writer hops", 1.2),  # 1.14: the author's, too
    ],
)
def test_in_calm_talk_a_delivery_costs_no_more_than_its_budget(
    what: str, most: float, counts_of_calm: Counter[str]
) -> None:
    """The same where each line comes by itself: what latency on a busy machine is."""
    assert counts_of_calm[what] / (CALM_LINES * (NODES - 1)) <= most


def test_a_seal_is_checked_once_a_node(counts: Counter[str]) -> None:
    """However often a run comes, its seal is looked at once."""
    runs = counts["writer hops"] / NODES
    assert counts["seals checked"] <= runs * (NODES - 1)


def cost_of_changes(as_entries: bool) -> tuple[int, int]:
    """Bytes and writes of all nodes for 80 changes of users, or lines of their size."""
    world = World(1)
    names = world.start_all(NODES)
    assert world.wait(world.all_see_all, 20)

    def change(rounds: int) -> None:
        for number, name in enumerate(names * rounds):
            if as_entries:
                world.say(name, f"{number:060}", ask=object())
            else:
                rooms, away = (RoomName("#lobby"),), f"away {number}"
                world.nodes[name].feed(SessionOpened(1, name, name, rooms, away))
            world.run(0.5)

    change(3)  # so that trees grow
    before = world.sent()
    with counting() as counted:
        change(10)
    sent = world.sent().since(before)
    return sent.link_bytes + sent.packet_bytes, counted["writer hops"]


def test_who_is_logged_in_costs_no_disk_anything() -> None:
    """Pages are kept in memory alone, and travel as cheaply as lines."""
    (sent, writes), (log_sent, log_writes) = map(cost_of_changes, (False, True))
    assert (writes, log_writes) == (0, 80 * NODES)
    assert sent < 1.1 * log_sent
