"""
Measure failure detection and partition recovery in simulated clusters.

A ``Harness`` runs a cluster and records every status change that its members report.
Each ``measure_*`` function uses a harness to inject one kind of fault::

    result = measure_crash_detection(size=32, seed=17)
    print(result.last)
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations, islice, product
from math import inf
from random import Random
from typing import NamedTuple, TypeVar

from gossipchat.cluster.effects import Notify
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import MembersChanged
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.host import Host, Traffic
from testbed.simulator.network import Network, NetworkConditions
from testbed.simulator.scheduler import Scheduler
from testbed.simulator.shapes import blocked_routes

LAB_NETWORK = NetworkConditions.uniform(latency=0.002, spread=0.001, loss=0.01)
"""The network used by most experiments: a 2 ± 1 ms one-way delay and 1% packet loss."""

WARM_UP = 10.0
"""Seconds for which a cluster runs before the first fault."""

FAULT_WINDOW = 10.0
"""Seconds after a pause or crash during which a member still counts as faulty, so that
declaring it dead is not a false positive."""

DETECTION_TIMEOUT = 60.0
"""Seconds after which an experiment stops waiting for a failure to be detected."""

RECOVERY_POLL_INTERVAL = 0.05
"""Seconds between checks for recovery from a partition."""

POST_RECOVERY_PERIOD = 5.0
"""Seconds for which false positives are still counted after a partition heals."""

FAILURE_MODES = {"killed": Host.kill, "vanished": Host.power_off, "frozen": Host.pause}
"""The ways in which a member can fail, by the names used in benchmark results."""

MemberT = TypeVar("MemberT")


class Observation(NamedTuple):
    """A change in the status of one member (the subject) according to another."""

    at: float
    observer: str
    subject: str
    status: Status
    incarnation: int
    subject_faulty: bool = False
    """Whether the subject was faulty, in which case this is not a false positive."""
    observer_faulty: bool = False


@dataclass(frozen=True)
class Detection:
    """
    The time taken to detect one failure.

    Times are in seconds since the failure, or None if the event did not occur in time.
    """

    suspected: float | None
    """When the first member suspected the victim."""
    first: float | None
    """When the first member marked the victim dead."""
    last: float | None
    """When the last member marked the victim dead."""
    false_positives: int
    """The number of false positives, counted as in ``Alarms.verdicts``."""


@dataclass(frozen=True)
class Alarms:
    """Counts of false positives, as defined by Lifeguard (arXiv:1707.00788, § V)."""

    verdicts: int
    """Times that any member marked a healthy member dead, counting each observer."""
    deaths: int
    """The same false positives, counting each incarnation of a subject only once."""
    raised_by_healthy: int
    """The number of ``deaths`` that were first declared by a healthy member."""
    pauses_declared_dead: int
    """The number of pauses that caused the paused member to be declared dead."""
    pauses_suspected: int
    """The number of pauses that caused the paused member to be suspected."""
    pauses: int
    """The total number of pauses."""


@dataclass(frozen=True)
class HealTimes:
    """
    The time taken to recover from one partition.

    Times are in seconds since the partition ended, or infinite after a timeout.
    """

    contact: float
    """When any member first listed a member from another side as alive."""
    converged: float
    """When every member listed every other member as alive."""
    caught_up: float | None
    """When every member had all messages, or None if the nodes have no links."""
    false_positives: int
    """The number of false positives after the partition, counting each observer. The
    first round trip is excluded, because no member can know yet that it has ended."""


class Harness:
    """
    A converged cluster, and a record of its status changes.

    Args:
        seed: The random seed.
        size: The number of members.
        conditions: The network's delay and packet loss.
        with_links: Whether to run complete nodes. Otherwise only membership runs, as
            if no link could be opened, and all claims spread by gossip.
        with_chat: Whether those complete nodes have chat.

    Attributes:
        names: The member names: ``n0``, ``n1`` and so on.
        rng: The source of randomness for experiments. It is separate from the
            network's, so a change to the protocol does not change the victims.
        observations: Every status change so far, in chronological order.
        faulty: Members that count as faulty for the entire experiment.
    """

    def __init__(
        self,
        seed: int,
        size: int,
        conditions: NetworkConditions | None = None,
        *,
        with_links: bool = True,
        with_chat: bool = True,
    ) -> None:
        self.scheduler = Scheduler(seed)
        self.network = Network(self.scheduler, conditions)
        # Changing this string would change the result of every recorded benchmark.
        self.rng = Random(f"{seed}/fate")
        self.observations: list[Observation] = []
        self.faulty: list[str] = []
        self.cluster = SimulatedCluster(seed, network=self.network)
        self.cluster.membership_only = not with_links
        self.names = self.cluster.start_converged(size, with_chat=with_chat)
        self.cluster.on_effect = self._record_status_change
        self.participants = self.cluster.nodes
        self.hosts = {name: member.host for name, member in self.participants.items()}
        self._last_unconverged = ""

    def run(self, seconds: float) -> None:
        """Run the simulation for the given number of virtual seconds."""
        self.scheduler.run_until(self.scheduler.now + seconds)

    def pause(self, names: Sequence[str], seconds: float) -> None:
        """Pause some members, run the simulation for a while and then resume them."""
        for name in names:
            self.hosts[name].pause()
        self.run(seconds)
        for name in names:
            self.hosts[name].resume()

    def measure_detection(self, victim: str, failure_mode: str) -> Detection:
        """Inject one of the ``FAILURE_MODES`` into a member, and time its detection."""
        failed_at = self.scheduler.now
        FAILURE_MODES[failure_mode](self.hosts[victim])
        deadline = failed_at + DETECTION_TIMEOUT
        while self.scheduler.now < deadline and not self.all_consider(
            Status.DEAD, victim
        ):
            self.run(0.25)

        suspicion_delays = self._delays_until(Status.SUSPECT, victim, failed_at)
        death_delays = self._delays_until(Status.DEAD, victim, failed_at)
        is_known_to_all = len(death_delays) == len(self.running_except(victim))
        return Detection(
            suspected=min(suspicion_delays, default=None),
            first=min(death_delays, default=None),
            last=max(death_delays) if is_known_to_all else None,
            false_positives=self.count_alarms(failed_at).verdicts,
        )

    def running_except(self, excluded: str) -> list[str]:
        """Return the names of all running or paused members except the given one."""
        return [name for name in self._running() if name != excluded]

    def all_consider(self, status: Status, subject: str) -> bool:
        """Return whether all other running members list a member with a status."""
        return all(
            self.participants[observer].status_of(subject) is status
            for observer in self.running_except(subject)
        )

    def membership_converged(self) -> bool:
        """Return whether all running members list each other as alive."""
        running = self._running()
        # The member that failed the previous check is likely to fail again.
        running.sort(key=lambda name: name != self._last_unconverged)
        for observer in running:
            status_of = self.participants[observer].status_of
            others = (name for name in running if name != observer)
            if any(status_of(name) is not Status.ALIVE for name in others):
                self._last_unconverged = observer
                return False
        return True

    def traffic(self) -> Traffic:
        """Return the datagram and stream traffic that all members have sent so far."""
        return Traffic.of(self.hosts.values())

    def observations_of(self, status: Status, since: float = 0.0) -> list[Observation]:
        """Return the observed changes to a status, optionally since a given time."""
        return [
            observation
            for observation in self.observations
            if observation.status is status and observation.at >= since
        ]

    def count_alarms(
        self, since: float = 0.0, pause_starts: Sequence[float] = ()
    ) -> Alarms:
        """
        Count the false positives, and the pauses that other members noticed.

        Args:
            since: The time from which false positives are counted.
            pause_starts: The times at which the faulty members were paused, ascending.
        """
        verdicts = self.observations_of(Status.DEAD, since)
        first_verdicts: dict[tuple[str, int], Observation] = {}
        for verdict in verdicts:
            first_verdicts.setdefault((verdict.subject, verdict.incarnation), verdict)
        false_verdicts = [verdict for verdict in verdicts if not verdict.subject_faulty]
        false_deaths = [
            verdict for verdict in first_verdicts.values() if not verdict.subject_faulty
        ]
        return Alarms(
            verdicts=len(false_verdicts),
            deaths=len(false_deaths),
            raised_by_healthy=sum(not death.observer_faulty for death in false_deaths),
            pauses_declared_dead=self._count_pauses_causing(Status.DEAD, pause_starts),
            pauses_suspected=self._count_pauses_causing(Status.SUSPECT, pause_starts),
            pauses=sum(len(host.downtimes) for host in self.hosts.values()),
        )

    def _record_status_change(self, node: SimulatedNode, effect: Effect) -> None:
        if not isinstance(effect, Notify) or not isinstance(
            effect.event, MembersChanged
        ):
            return
        self.observations += [
            Observation(
                at=self.scheduler.now,
                observer=node.name,
                subject=change.member.name,
                status=change.member.status,
                incarnation=change.member.incarnation,
                subject_faulty=self._is_faulty(change.member.name),
                observer_faulty=self._is_faulty(node.name),
            )
            for change in effect.event.updates
            if change.is_new_status
        ]

    def _running(self) -> list[str]:
        return [name for name, host in self.hosts.items() if host.process is not None]

    def _is_faulty(self, name: str) -> bool:
        window_start = self.scheduler.now - FAULT_WINDOW
        return name in self.faulty or self.hosts[name].was_stopped_since(window_start)

    def _delays_until(self, status: Status, subject: str, since: float) -> list[float]:
        """
        Return how long each observer took to first give a member the given status.
        """
        delays: dict[str, float] = {}
        for observation in self.observations_of(status, since):
            if observation.subject == subject:
                delays.setdefault(observation.observer, observation.at - since)
        return list(delays.values())

    def _count_pauses_causing(self, status: Status, starts: Sequence[float]) -> int:
        """
        Count the pauses that caused the paused member to be reported as ``status``.
        """
        observations = self.observations_of(status, since=min(starts, default=inf))
        pauses = {
            (observation.subject, bisect(starts, observation.at))
            for observation in observations
            if observation.subject_faulty
        }
        return len(pauses)


# --- Failure detection ----------------------------------------------------------------


def measure_crash_detection(
    size: int, seed: int, failure_mode: str = "killed"
) -> Detection:
    """
    Make a random member fail, and measure how long detection takes.

    The failure occurs at a random point in the protocol period.
    """
    harness = Harness(seed, size, LAB_NETWORK)
    harness.run(WARM_UP + harness.rng.random())
    victim = harness.rng.choice(harness.names)
    return harness.measure_detection(victim, failure_mode)


def measure_firewall(size: int, seed: int) -> Detection:
    """
    Make two members refuse each other's connections for 30 seconds.

    All other members can still reach both of them, so neither should be declared dead.
    """
    harness = Harness(seed, size, LAB_NETWORK)
    harness.run(WARM_UP + harness.rng.random())
    first, second = harness.rng.sample(harness.names, 2)
    started_at = harness.scheduler.now
    harness.network.reject([first], [second])
    harness.run(30)

    def delay_until(status: Status) -> float | None:
        observations = harness.observations_of(status, started_at)
        return observations[0].at - started_at if observations else None

    return Detection(
        suspected=delay_until(Status.SUSPECT),
        first=delay_until(Status.DEAD),
        last=None,
        false_positives=harness.count_alarms(started_at).verdicts,
    )


# --- False positives ------------------------------------------------------------------


def measure_lifeguard_intervals(
    size: int,
    seed: int,
    faulty_count: int,
    paused: float,
    awake: float,
    duration: float = 120.0,
) -> Alarms:
    """
    Repeatedly pause several members at once, and count the false positives.

    This is the interval experiment from Lifeguard (arXiv:1707.00788), section V.

    Args:
        size: The number of members.
        seed: The random seed.
        faulty_count: The number of members to pause.
        paused: The length of each pause in seconds.
        awake: The seconds between pauses.
        duration: The seconds after which no further pause is started.
    """
    harness = Harness(seed, size, LAB_NETWORK)
    harness.run(WARM_UP)
    harness.faulty = harness.rng.sample(harness.names, faulty_count)
    pause_starts = []
    while harness.scheduler.now < WARM_UP + duration:
        pause_starts.append(harness.scheduler.now)
        harness.pause(harness.faulty, paused)
        harness.run(awake)
    harness.run(WARM_UP)
    return harness.count_alarms(WARM_UP, pause_starts)


def measure_pauses(size: int, seed: int, paused: float, times: int = 10) -> Alarms:
    """Pause a random member for ``paused`` seconds, about once every 20 seconds."""
    harness = Harness(seed, size, LAB_NETWORK)
    harness.run(WARM_UP)
    pause_starts = []
    for _ in range(times):
        harness.run(harness.rng.random())
        host = harness.hosts[harness.rng.choice(harness.names)]
        pause_starts.append(harness.scheduler.now)
        host.pause()
        harness.scheduler.call_later(paused, host.resume)
        harness.run(20)
    return harness.count_alarms(WARM_UP, pause_starts)


def measure_packet_loss(
    size: int,
    seed: int,
    loss: float,
    one_way: int = 0,
    duration: float = 60.0,
) -> Alarms:
    """
    Drop a fraction of all packets, and count the false positives.

    Args:
        size: The number of members.
        seed: The random seed.
        loss: The probability that a packet is dropped.
        one_way: If nonzero, drop only the incoming packets of this many members.
        duration: The seconds for which packets are dropped.
    """
    lossless = NetworkConditions.uniform(LAB_NETWORK.latency, LAB_NETWORK.spread)
    harness = Harness(seed, size, lossless)
    harness.run(WARM_UP)
    if one_way:
        for name in harness.rng.sample(harness.names, one_way):
            harness.network.set_packet_loss(name, inbound=loss, outbound=0.0)
    else:
        harness.network.conditions = replace(lossless, loss=loss)
    harness.run(duration)
    return harness.count_alarms(WARM_UP)


def measure_gray_failure(
    size: int,
    seed: int,
    *,
    outbound_loss: float = 0.0,
    deaf_seconds: float = 0.0,
    duration: float = 60.0,
) -> Alarms:
    """
    Give two members a bad network, and count the false positives about the others.

    These are the one-way failures from Rapid (USENIX ATC 2018), figures 9 and 10.

    Args:
        size: The number of members.
        seed: The random seed.
        outbound_loss: The probability that a packet from a faulty member is dropped.
        deaf_seconds: If nonzero, the faulty members alternately receive nothing and
            everything, each for this long.
        duration: The seconds after which the experiment ends.
    """
    lossless = NetworkConditions.uniform(LAB_NETWORK.latency, LAB_NETWORK.spread)
    harness = Harness(seed, size, lossless)
    harness.run(WARM_UP)
    harness.faulty = harness.rng.sample(harness.names, 2)
    is_deaf = deaf_seconds > 0
    while harness.scheduler.now < WARM_UP + duration:
        for name in harness.faulty:
            harness.network.set_packet_loss(
                name, inbound=float(is_deaf), outbound=outbound_loss
            )
        harness.run(deaf_seconds or duration)
        is_deaf = not is_deaf
    # A member that hears nothing cannot help listing the others as dead.
    harness.observations = [
        each for each in harness.observations if not each.observer_faulty
    ]
    return harness.count_alarms(WARM_UP)


def measure_partial_partition(
    size: int, seed: int, shape: str, duration: float
) -> list[float]:
    """
    Cut a cluster without chat in one of the ``SHAPES`` for ``duration`` seconds.

    Returns:
        The seconds from the cut until each report of a death, by any member.
    """
    harness = Harness(seed, size, LAB_NETWORK, with_chat=False)
    harness.run(WARM_UP)
    names = harness.rng.sample(harness.names, size)
    harness.network.block(blocked_routes(shape, names, harness.rng))
    harness.run(duration)
    return [each.at - WARM_UP for each in harness.observations_of(Status.DEAD, WARM_UP)]


# --- Partition recovery ---------------------------------------------------------------


def _isolate(minority: int, size: int) -> list[int]:
    return [size - minority, minority]


PARTITION_SHAPES: dict[str, Callable[[int], list[int]]] = {
    "half": lambda size: _isolate(size // 2, size),
    "tenth": lambda size: _isolate(max(1, round(size / 10)), size),
    "one": lambda size: _isolate(1, size),
    "three": lambda size: [size - 2 * (size // 3), size // 3, size // 3],
}
"""Functions that map the size of a cluster to the size of each side, largest first."""


def choose_sides(
    rng: Random, members: Sequence[MemberT], shape: str
) -> list[list[MemberT]]:
    """Divide members at random into the sides of one of the ``PARTITION_SHAPES``."""
    shuffled = iter(rng.sample(members, len(members)))
    side_sizes = PARTITION_SHAPES[shape](len(members))
    return [list(islice(shuffled, side_size)) for side_size in side_sizes]


def measure_partition_recovery(
    size: int,
    seed: int,
    shape: str,
    duration: float,
    timeout: float = 120.0,
    *,
    with_links: bool = True,
) -> HealTimes:
    """
    Partition a cluster, end the partition, and time the recovery.

    If the nodes have links, every side sends messages during the partition.

    Args:
        size: The number of members.
        seed: The random seed.
        shape: One of the ``PARTITION_SHAPES``.
        duration: The length of the partition in seconds.
        timeout: The maximum number of seconds to wait for recovery.
        with_links: Whether to run complete nodes, as for ``Harness``.
    """
    harness = Harness(seed, size, LAB_NETWORK, with_links=with_links)
    harness.run(WARM_UP)
    sides = choose_sides(harness.rng, harness.names, shape)
    for side, other in combinations(sides, 2):
        harness.network.partition(side, other)
    message_count = _send_messages_from_all_sides(harness, sides, duration)
    harness.network.heal()
    healed_at = harness.scheduler.now

    milestones: dict[str, Callable[[], bool]] = {
        "contact": partial(_sides_have_contact, harness, sides),
        "membership": harness.membership_converged,
    }
    if message_count:
        milestones["messages"] = partial(_all_nodes_have, harness, message_count)
    times = _time_milestones(harness, milestones, timeout)

    harness.run(POST_RECOVERY_PERIOD)
    alarms = harness.count_alarms(since=healed_at + LAB_NETWORK.slow_round_trip)
    return HealTimes(
        contact=times["contact"],
        converged=times["membership"],
        caught_up=times.get("messages"),
        false_positives=alarms.verdicts,
    )


def _send_messages_from_all_sides(
    harness: Harness, sides: Sequence[Sequence[str]], duration: float
) -> int:
    """
    Run for ``duration`` seconds while each side sends messages, if it has links.

    The interval starts at half a second and grows to a tenth of the elapsed time, so
    that long partitions stay cheap to simulate.

    Returns:
        The number of messages sent.
    """
    scheduler = harness.scheduler
    started_at = scheduler.now
    ends_at = started_at + duration
    count = 0
    while scheduler.now < ends_at:
        for side in sides:
            if not harness.cluster.membership_only:
                harness.cluster.say(side[count % len(side)], f"line {count}")
                count += 1
        interval = max(0.5, (scheduler.now - started_at) / 10)
        scheduler.run_until(min(scheduler.now + interval, ends_at))
    return count


def _time_milestones(
    harness: Harness, milestones: dict[str, Callable[[], bool]], timeout: float
) -> dict[str, float]:
    """Return the seconds until each condition is first true, or infinity if never."""
    started_at = harness.scheduler.now
    times = dict.fromkeys(milestones, inf)
    while inf in times.values() and harness.scheduler.now < started_at + timeout:
        for name, is_reached in milestones.items():
            if times[name] == inf and is_reached():
                times[name] = harness.scheduler.now - started_at
        harness.run(RECOVERY_POLL_INTERVAL)
    return times


def _sides_have_contact(harness: Harness, sides: Sequence[Sequence[str]]) -> bool:
    """
    Return whether any member lists a member on another side as alive.

    Each pair of sides is checked in one direction only, in the order of ``sides``.
    """
    return any(
        harness.participants[observer].status_of(subject) is Status.ALIVE
        for side, later_side in combinations(sides, 2)
        for observer, subject in product(side, later_side)
    )


def _all_nodes_have(harness: Harness, message_count: int) -> bool:
    return all(
        len(member.history()) == message_count
        for member in harness.participants.values()
    )
