"""
Count the work that a join, a partition and its end cost the average node.

The limits are the same at every size, or grow only with the number of links, which is
logarithmic. They include the routine probes that are sent meanwhile.
"""

from collections import Counter
from collections.abc import Callable
from math import log2
from statistics import median

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from gossipchat.cluster.member.monitoring.log_events import EventLog
from gossipchat.cluster.membership.events import ListChange
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.experiments import LAB_NETWORK
from testbed.simulator.trace import PACKET, Trace
from testbed.simulator.work import Work
from tests.simulation.builders import DEAD, members_reported_as, seeds

AFTERMATH = 3.0
"""Seconds after the member lists have converged in which work is still counted."""

LOG_LINES = "log lines"


class WorkMeter:
    """A converged cluster in which each node has a core, and its work is counted."""

    def __init__(self, size: int) -> None:
        self.cluster = SimulatedCluster(1, LAB_NETWORK)
        self.names = self.cluster.start_converged(size)
        self.cluster.run(3)
        self._cpus = [self.cluster.limit_cpu(name, 1.0) for name in self.names]

    def measure_until(self, is_done: Callable[[], bool]) -> dict[Work | str, float]:
        """Run until a condition holds, and return the mean work of the nodes."""
        cluster = self.cluster
        cluster.notifications.clear()
        for cpu in self._cpus:
            cpu.work.clear()
        deadline = cluster.scheduler.now + 30
        while not is_done():
            assert cluster.scheduler.now < deadline
            cluster.run(0.5)
        cluster.run(AFTERMATH)

        totals = sum((cpu.work for cpu in self._cpus), Counter[Work]())
        size = len(self.names)
        means: dict[Work | str, float] = {kind: totals[kind] / size for kind in Work}
        means[LOG_LINES] = sum(map(self._count_log_lines, self.names[:4])) / 4
        return means

    def _count_log_lines(self, name: str) -> int:
        """Replay a node's notifications through the real event log."""
        clock = Clock()
        event_log = EventLog(clock.seconds, clock.callLater)
        members = self.cluster.nodes[name].running_peer.membership.view
        with capturedLogs() as lines:
            for time, observer, event in self.cluster.notifications:
                if observer == name:
                    clock.advance(max(0.0, time - clock.seconds()))
                    if isinstance(event, ListChange):
                        event = members.report([event])
                    event_log.write(event)
            clock.advance(60)
        return len(lines)


@pytest.mark.parametrize(
    "size",
    [
        pytest.param(64, marks=pytest.mark.full),
        pytest.param(256, marks=pytest.mark.soak),
    ],
)
def test_work_per_node_for_a_join_a_partition_and_a_heal_is_limited(size: int) -> None:
    meter = WorkMeter(size)
    cluster = meter.cluster
    links = log2(size)

    cluster.start("joiner", seeds=["n0"])
    join = meter.measure_until(cluster.membership_converged)

    left, right = meter.names[: size // 2], [*meter.names[size // 2 :], "joiner"]
    cluster.partition(left, right)
    split = meter.measure_until(lambda: has_detected_partition(cluster, left, right))

    cluster.heal()
    heal = meter.measure_until(cluster.membership_converged)
    assert not members_reported_as(cluster, DEAD)

    assert join[Work.DATAGRAM_SENT] <= 2.5 * links
    assert join[Work.LINK_WRITE] <= 6 * links
    # The member's address, its owner's name and its first batch.
    assert join[Work.DATABASE_WRITE] <= 3.5
    assert 1 <= join[LOG_LINES] <= 2

    assert split[Work.DATAGRAM_SENT] <= 25 * links
    assert split[Work.LINK_WRITE] <= 15 * links
    assert split[Work.DATABASE_WRITE] <= 2
    assert split[LOG_LINES] <= 30

    assert heal[Work.DATAGRAM_SENT] <= 5 * links
    assert heal[Work.LINK_WRITE] <= 8 * links
    assert heal[Work.DATABASE_WRITE] <= 2
    assert heal[LOG_LINES] <= 15


def split_and_heal_slow_nodes(seed: int) -> float:
    """Give each node the CPU time of one of 128 on two cores, and time a detection."""
    cluster = SimulatedCluster(seed, LAB_NETWORK)
    names = cluster.start_converged(32)
    cluster.run(3)
    for name in names:
        cluster.limit_cpu(name, 1 / 64)
    left, right = names[:16], names[16:]

    cluster.partition(left, right)
    cut_at = cluster.scheduler.now
    assert cluster.run_until(lambda: has_detected_partition(cluster, left, right), 35)
    seconds = cluster.scheduler.now - cut_at
    cluster.run(3)

    cluster.heal()
    cluster.run(5)
    assert cluster.membership_converged()
    assert not members_reported_as(cluster, DEAD, since=cluster.scheduler.now - 5)
    return seconds


@pytest.mark.full
def test_nodes_that_are_short_of_cpu_time_detect_a_partition_and_recover() -> None:
    # Most seeds take 17 to 22 s, but about one in five takes up to 34 s.
    assert median(map(split_and_heal_slow_nodes, (1, 2, 3))) <= 22


@pytest.mark.full
def test_paused_member_is_not_pinged_by_every_node_in_every_period() -> None:
    """A member that is merely overloaded would never catch up with those pings."""
    cluster = SimulatedCluster(1)
    names = cluster.start_converged(24)
    cluster.run(3)
    cluster.pause("n0")
    cluster.run(6)
    trace = Trace(cluster)

    cluster.run(3)

    packets = [
        step for step in trace.steps if (step.kind, step.target) == (PACKET, "n0")
    ]
    assert 0 < len(packets) < 3 * len(names) / 2


@seeds(3)
def test_nodes_on_saturated_hosts_declare_only_a_vanished_host_dead(seed: int) -> None:
    cluster = SimulatedCluster(seed)
    *survivors, victim = cluster.start_converged(6)
    cluster.run(3)
    for name in survivors:
        cluster.limit_cpu(name, 0.02, max_wait=0.4)
    cluster.run(5)

    cluster.lose_power(victim)

    assert cluster.run_until(lambda: cluster.all_consider(DEAD, victim), timeout=20)
    assert members_reported_as(cluster, DEAD) == {victim}


def has_detected_partition(
    cluster: SimulatedCluster, left: list[str], right: list[str]
) -> bool:
    return all(
        cluster.nodes[observer].status_of(subject) is DEAD
        for side, other in ((left, right), (right, left))
        for observer in side
        for subject in other
    )
