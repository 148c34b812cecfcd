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
from gossipchat.chat.events import Profile, SessionsChanged
from gossipchat.log.batch import sign_batch, verify_batch
from gossipchat.log.entry import Entry
from gossipchat.peer import Peer
from gossipchat.types import RoomName
from simulator.cluster import SimulatedCluster
from simulator.disk import SimulatedDisk
from tests.simulation.builders import start_cluster

NODES = 8
OURS = ("gossipchat.", "simulator.")


COUNTED: dict[CodeType, str] = {
    verify_batch.__code__: "seals checked",
    Entry.decode.__func__.__code__: "entries decoded",  # type: ignore[attr-defined]
    sign_batch.__code__: "runs sealed",
    Peer.handle.__code__: "wake-ups",
    SimulatedDisk.commit.__code__: "writer hops",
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
        if what := COUNTED.get(frame.f_code):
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
    world = SimulatedCluster(
        1, chat_config=ChatConfig(say_rate=0, signing_burst=speakers)
    )
    names = world.start_all(NODES)
    assert world.run_until(world.membership_converged, 20)
    for _ in range(3):
        for name in names[:speakers]:
            world.say(name, "so that its tree grows", request_id=object())
        world.run(1.5)
    with counting() as counted:
        for number in range(lines):
            world.say(names[number % speakers], f"line {number}")
            if number % batch == batch - 1:
                world.run(0.1)
        world.run(1)
    held = {name: len(world.nodes[name].delivered) for name in names}
    assert len(set(held.values())) == 1, held
    assert world.histories_match()
    return counted


@pytest.mark.parametrize(
    ("lines", "speakers", "batch", "budget"),
    [
        pytest.param(400, 1, 40, (72, 0.4, 0.03, 0.033), id="one speaks fast"),
        pytest.param(400, NODES, NODES, (365, 2.1, 0.4, 0.47), id="all at once"),
        pytest.param(80, NODES, 1, (1000, 7, 1.05, 1.2), id="calm talk"),
    ],
)
def test_a_delivery_costs_no_more_than_its_budget(
    lines: int, speakers: int, batch: int, budget: tuple[float, ...]
) -> None:
    """For a line at a node, the simulator's calls included: about a tenth is spare."""
    counts = talking(lines, speakers, batch)
    kinds = "calls", "wake-ups", "seals checked", "writer hops"
    most = dict(zip(kinds, budget, strict=True))
    if speakers == 1:
        most |= {"entries decoded": 1.2, "runs sealed": 0.005}
        runs = counts["writer hops"] / NODES
        assert counts["seals checked"] <= runs * (NODES - 1), "once a node"
    for what in most:
        assert counts[what] / (lines * (NODES - 1)) <= most[what], what


def cost_of_changes(as_entries: bool) -> tuple[int, int]:
    """Bytes and writes of all nodes for 80 changes of users, or lines of their size."""
    world = start_cluster(1, NODES)
    names = list(world.nodes)

    def change(rounds: int) -> None:
        for number, name in enumerate(names * rounds):
            if as_entries:
                world.say(name, f"{number:060}", request_id=object())
            else:
                rooms, away = (RoomName("#lobby"),), f"away {number}"
                session = Profile(name, name, rooms, away)
                world.nodes[name].handle(SessionsChanged(name, [session], name))
            world.run(0.5)

    change(3)  # so that trees grow
    before = world.traffic()
    with counting() as counted:
        change(10)
    sent = world.traffic().since(before)
    return sent.link_bytes + sent.packet_bytes, counted["writer hops"]


def test_who_is_logged_in_costs_no_disk_anything() -> None:
    """Pages are kept in memory alone, and travel as cheaply as lines."""
    (sent, writes), (log_sent, log_writes) = map(cost_of_changes, (False, True))
    assert (writes, log_writes) == (0, 80 * NODES)
    assert sent < 1.1 * log_sent
