"""Test the simulator's model of CPU time."""

from functools import partial

import pytest

from gossipchat.cluster.effects import WarningRaised
from gossipchat.cluster.member.driver import STALL_THRESHOLD
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.cpu import Cpu
from testbed.simulator.host import Host, Process
from testbed.simulator.network import Network
from testbed.simulator.scheduler import Scheduler
from testbed.simulator.work import CPU_SECONDS, Work
from tests.simulation.builders import (
    DEAD,
    SUSPECT,
    members_reported_as,
    nodes_notified_of,
    seeds,
)


class BusyHost:
    """A host with a hundredth of a core, which records what its process handles."""

    def __init__(self) -> None:
        self.scheduler = Scheduler(seed=0)
        self.host = Host(Network(self.scheduler), "busy")
        self.host.run(Process())
        self.handled: list[str] = []
        self.cpu = Cpu(
            self.host,
            on_stall=lambda gap: self.handled.append("stall"),
            on_backlog=lambda event: self.handled.append("backlog"),
        )
        self.cpu.share = 0.01

    def shake_hands(self) -> None:
        self.handled.append("handshake")
        self.cpu.charge([(Work.HANDSHAKE, 1)])

    def receive(self, count: int) -> None:
        for _ in range(count):
            self.cpu.add_datagram(partial(self.handled.append, "datagram"), size=100)


def test_process_with_a_backlog_uses_exactly_its_share() -> None:
    busy = BusyHost()
    for _ in range(100):
        busy.cpu.add_input(busy.shake_hands)

    busy.scheduler.run_until(10)

    one_handshake = CPU_SECONDS[Work.HANDSHAKE]
    assert busy.cpu.seconds_used == pytest.approx(0.1, abs=one_handshake)


def test_late_timers_cause_one_stall_after_the_buffered_datagrams_are_read() -> None:
    busy = BusyHost()
    assert CPU_SECONDS[Work.HANDSHAKE] / busy.cpu.share > STALL_THRESHOLD
    busy.cpu.add_input(busy.shake_hands)
    busy.scheduler.run_until(0)
    for _ in range(2):
        busy.cpu.add_timer(partial(busy.handled.append, "timer"), due=0.0)
    busy.receive(300)

    busy.scheduler.run_until(1)

    assert busy.handled == ["handshake", *["datagram"] * 256, "stall", "timer", "timer"]
    assert busy.cpu.dropped_datagrams == 44


def test_slow_process_discards_its_backlog_of_datagrams() -> None:
    busy = BusyHost()
    for _ in range(100):
        busy.cpu.add_datagram(busy.shake_hands, size=100)

    busy.scheduler.run_until(60)

    assert busy.handled == [*["handshake"] * 5, "backlog"]


def test_node_with_a_limited_cpu_survives_a_pause_and_a_restart() -> None:
    cluster = SimulatedCluster(seed=1)
    names = cluster.start_all(3)
    cpu = cluster.limit_cpu("n2", 0.5, max_wait=0.01)
    cluster.run(2)

    cluster.pause("n2")
    cluster.run(2)
    cluster.resume("n2")
    cluster.run(1)
    assert cpu.stalls == 1

    cluster.say("n2", "waiting for the CPU")
    cluster.crash("n2")
    cluster.start("n2")
    cluster.say("n2", "hello")
    cluster.run(5)

    assert cluster.membership_converged()
    for name in names:
        assert [text for _, text in cluster.nodes[name].history()] == ["hello"]


@pytest.mark.full
@pytest.mark.promise("detection")
@seeds(5)
def test_starved_member_catches_up_and_nobody_blames_the_network(seed: int) -> None:
    cluster = SimulatedCluster(seed)
    cluster.start_converged(16, with_chat=False)
    cluster.run(10)
    cpu = cluster.limit_cpu("n5", 0.001)
    cluster.run(20)

    cpu.share = 0.025
    cluster.run(30)
    recovered_at = cluster.scheduler.now
    cluster.run(30)

    assert cluster.membership_converged()
    assert not members_reported_as(cluster, SUSPECT, since=recovered_at)
    assert members_reported_as(cluster, DEAD) <= {"n5"}
    assert not nodes_notified_of(cluster, WarningRaised)
