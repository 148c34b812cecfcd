"""Tests for the record of outages, and for what a restarted node makes of it."""

import os
from collections.abc import Iterator
from math import inf
from pathlib import Path

import pytest
from msgspec.structs import replace
from twisted.internet.task import Clock

from gossipchat.base.outages import Cause, Outcome
from gossipchat.base.system.data_files import OUTAGES_FILE
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.monitoring.outage_recorder import (
    HEARTBEAT_INTERVAL,
    SAVE_DELAY,
    OutageRecorder,
)
from gossipchat.cluster.member.monitoring.outages import (
    MAX_GROWTH,
    MAX_OUTAGES,
    TOGETHER,
)
from gossipchat.cluster.membership.events import (
    Member,
    MemberChanged,
    PersistMember,
    Status,
)
from testbed.inline import inline_files

ADDRESS = Address("127.0.0.1", 7946)
EPOCH = 1_700_000_000
PERSIST_INTERVAL = 6 * 3600


class Node:
    """A recorder with a member list that a test changes."""

    def __init__(self, directory: Path, now: float = 0) -> None:
        self.clock = Clock()
        self.clock.advance(now)
        self.members: dict[str, Member] = {}
        self.visits = 0
        """The number of times that the tracker has looked at a member."""
        files = inline_files(directory, self.clock)
        self.recorder = OutageRecorder(self, self.clock, files, self.wall_ms)

    def wall_ms(self) -> int:
        return round(1000 * (EPOCH + self.clock.seconds()))

    def live_peers(self) -> Iterator[Member]:
        for member in self.members.values():
            self.visits += 1
            if member.is_live:
                yield member

    def has_company(self) -> bool:
        return True

    def answered_at(self, name: NodeName) -> float:
        return -inf

    def report(self, status: Status, *names: str, key: str = "") -> None:
        for name in names:
            member = Member(
                name=NodeName(name),
                address=ADDRESS,
                status=status,
                incarnation=1,
                key=AuthorKey((key or name).encode()),
                changed_at=self.clock.seconds(),
            )
            change = MemberChanged(member, self.members.get(name))
            self.members[name] = member
            self.recorder.handle([change], NodeName("me"))

    def restart(self, directory: Path, *remembered: str) -> "Node":
        self.clock.advance(SAVE_DELAY)
        node = Node(directory, self.clock.seconds())
        node.recorder.open((), PERSIST_INTERVAL)
        for name in remembered:
            node.members[name] = replace(self.members[name], status=Status.DEAD)
        node.recorder.start(node.members.values())
        return node

    def groups(self) -> list[str]:
        outages = self.recorder.listing()
        return [" ".join(each.name for each in outage.members) for outage in outages]


def test_members_belong_together_if_each_follows_another_closely(
    tmp_path: Path,
) -> None:
    node = Node(tmp_path)

    for name, gap in zip(
        "abcd", [0, TOGETHER - 1, TOGETHER - 1, TOGETHER], strict=True
    ):
        node.clock.advance(gap)
        node.report(Status.DEAD, name)

    assert node.groups() == ["a b c", "d"]


def test_steady_losses_do_not_make_one_endless_outage(tmp_path: Path) -> None:
    node = Node(tmp_path)

    for number in range(3 * int(MAX_GROWTH)):
        node.report(Status.DEAD, f"w{number}")
        node.clock.advance(1)

    assert len(node.groups()) == 3


def test_oldest_outages_are_dropped_unless_somebody_is_missing(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.report(Status.DEAD, "stays")

    for number in range(MAX_OUTAGES + 5):
        node.clock.advance(TOGETHER)
        node.report(Status.DEAD, f"w{number}")
        node.report(Status.ALIVE, f"w{number}")

    assert node.groups() == ["stays", *(f"w{n}" for n in range(5, MAX_OUTAGES + 5))]


def test_one_change_among_thousands_does_not_walk_the_list(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.report(Status.ALIVE, *(f"w{number}" for number in range(5000)))

    for status in (Status.SUSPECT, Status.DEAD, Status.ALIVE, Status.LEFT):
        node.report(status, "w2500")

    assert node.visits == 0
    assert node.groups() == ["w2500"]


def test_node_that_returns_under_another_name_is_back(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.report(Status.DEAD, "old", key="k")

    node.report(Status.ALIVE, "new", key="k")
    node.report(Status.LEFT, "old", key="k")

    ((absence,),) = (each.members for each in node.recorder.listing())
    assert (absence.state, absence.has_restarted) == (Outcome.BACK, True)


def test_outage_keeps_its_id_and_times_across_a_restart(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.report(Status.ALIVE, "a", "b")
    node.clock.advance(100)
    node.report(Status.SUSPECT, "a", "b")
    node.clock.advance(3)
    node.report(Status.DEAD, "a", "b")
    (before,) = node.recorder.listing()

    node = node.restart(tmp_path, "a")
    node.report(Status.ALIVE, "a")

    (after,) = node.recorder.listing()
    assert (after.id, after.started_ms) == (before.id, 1000 * (EPOCH + 100))
    assert [each.state for each in after.members] == [Outcome.BACK, Outcome.FORGOTTEN]


def test_start_is_an_outage_only_for_members_that_stay_away(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.report(Status.ALIVE, "a", "b")

    node = node.restart(tmp_path, "a", "b")
    node.report(Status.ALIVE, "a")
    node.clock.advance(TOGETHER)
    node.report(Status.ALIVE, "b")

    ((absence,),) = (each.members for each in node.recorder.listing())
    assert (absence.name, absence.cause) == ("b", Cause.UNREACHABLE)


@pytest.mark.parametrize(
    ("name", "saved_at", "expected"),
    [
        pytest.param("live", 0, 5000 + HEARTBEAT_INTERVAL, id="alive until the crash"),
        pytest.param("dead", 0, 1000, id="died before the crash"),
        pytest.param("live", 5030, 5000 + HEARTBEAT_INTERVAL, id="just joined"),
        pytest.param("stopped", 0, 5000, id="alive until a clean stop"),
        pytest.param("old", -86_400, -86_400, id="gone before the record began"),
    ],
)
def test_restarted_node_knows_when_it_last_saw_a_member(
    tmp_path: Path, name: str, saved_at: int, expected: float
) -> None:
    node = Node(tmp_path, now=1000)
    node.recorder.start([])
    node.report(Status.DEAD, "dead")
    if name == "stopped":
        node.recorder.stop()
    node.clock.advance(SAVE_DELAY)
    os.utime(tmp_path / OUTAGES_FILE, (EPOCH + 5000, EPOCH + 5000))
    saved = PersistMember(NodeName(name), ADDRESS, wall_ms=1000 * (EPOCH + saved_at))

    (member,) = Node(tmp_path, now=9000).recorder.open([saved], PERSIST_INTERVAL)

    assert member.wall_ms == 1000 * (EPOCH + expected)
