"""
The arena: different membership protocols on the same hosts, network and seeds.

    arena = Arena(seed=17, team=GossipchatProtocol(), size=32)
    print(arena.detect("n3", "killed"))

Every team plays by the same rules: the same weather, the same kernel, the same clock;
what its members say of each other is written down as it is said.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import combinations, product
from math import inf
from random import Random
from typing import NamedTuple, Protocol, TypeVar

from gossipchat.effects import Notify
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import MemberChanged, Status
from gossipchat.peer import Effect
from simulator.cluster import SimulatedCluster, SimulatedNode
from simulator.network import Host, Network, NetworkConditions, Traffic
from simulator.scheduler import Scheduler

MOMENTS = 10.0
"""Seconds before a verdict in which its subject must have run all the time for the
verdict to be false."""


LAB_NETWORK = NetworkConditions.uniform(0.002, 0.001, loss=0.01)
"""2 ± 1 ms one way, 1 % of packets lost: the network of most scenarios."""

WARM_UP = 10.0
"""Seconds before anything happens."""

FAILURE_MODES = {"killed": Host.kill, "vanished": Host.power_off, "frozen": Host.pause}


class Participant(Protocol):
    """One member of a team, on its host."""

    host: Host

    def status_of(self, name: str) -> Status | None:
        """What it holds of the member *name* now."""


class MembershipProtocol(Protocol):
    """A membership protocol with its settings."""

    @property
    def name(self) -> str: ...

    def start_members(self, arena: Harness) -> Sequence[Participant]:
        """Start ``arena.names``, all knowing all; they report to ``arena.write``."""


class Harness:
    """One run of one team."""

    def __init__(
        self,
        seed: int,
        protocol: MembershipProtocol,
        size: int,
        conditions: NetworkConditions | None = None,
    ) -> None:
        self.seed, self.scheduler = seed, Scheduler(seed)
        self.rng = Random(f"{seed}/fate")
        """For scenarios: the same draws for all teams."""
        self.network = Network(self.scheduler, conditions)
        self.observations: list[Observation] = []
        self.faulty: list[str] = []
        """Members that something is wrong with: nothing said of them is false."""
        self.names = [f"n{number}" for number in range(size)]
        self.participants = dict(
            zip(self.names, protocol.start_members(self), strict=True)
        )
        self.hosts = {name: player.host for name, player in self.participants.items()}
        self._blind = ""
        """Who did not see all when ``whole`` was asked last."""

    def run(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now + seconds)

    def pause(self, names: Sequence[str], seconds: float) -> None:
        """Let *seconds* pass, in which these stand still."""
        for name in names:
            self.hosts[name].pause()
        self.run(seconds)
        for name in names:
            self.hosts[name].resume()

    def measure_detection(self, victim: str, failure_mode: str) -> Detection:
        """One member meets its *fate*; who knows when, within a minute?"""
        start = self.scheduler.now
        FAILURE_MODES[failure_mode](self.hosts[victim])
        while self.scheduler.now < start + 60 and not self.all_consider(
            Status.DEAD, victim
        ):
            self.run(0.25)

        def times(status: Status) -> list[float]:
            """When each said so for the first time."""
            words = reversed(self.observations_of(status, start))
            return [
                *{
                    one.observer: one.at - start
                    for one in words
                    if one.subject == victim
                }.values()
            ]

        known = times(Status.DEAD)
        return Detection(
            min(times(Status.SUSPECT), default=None),
            min(known, default=None),
            max(known) if len(known) == len(self.running_except(victim)) else None,
            self.count_alarms(start).verdicts,
        )

    def record(self, by: str, of: str, status: Status, number: int) -> None:
        """*by* now holds *of* in incarnation *number* to be *status*."""
        sick = self._is_sick(of), self._is_sick(by)
        self.observations.append(
            Observation(self.scheduler.now, by, of, status, number, *sick)
        )

    def _is_sick(self, name: str) -> bool:
        lately = self.scheduler.now - MOMENTS
        return name in self.faulty or self.hosts[name].was_stopped_since(lately)

    def running_except(self, name: str) -> list[str]:
        """All whose process runs, without *name*."""
        return [one for one, host in self.hosts.items() if one != name and host.process]

    def all_consider(self, status: Status, of: str) -> bool:
        """Whether every running member but *of* holds it to be *status*."""
        return all(
            self.participants[other].status_of(of) is status
            for other in self.running_except(of)
        )

    def membership_converged(self) -> bool:
        """Whether every running member holds all running ones alive."""
        running = self.running_except("")
        running.sort(key=lambda name: name != self._blind)  # it may still be
        for by in running:
            holds = self.participants[by].status_of
            if any(holds(of) is not Status.ALIVE for of in running if of != by):
                self._blind = by
                return False
        return True

    def traffic(self) -> Traffic:
        return Traffic.of(self.hosts.values())

    def observations_of(self, status: Status, since: float = 0.0) -> list[Observation]:
        return [
            one for one in self.observations if one.status is status and one.at >= since
        ]

    def count_alarms(self, since: float = 0.0, begins: Sequence[float] = ()) -> Alarms:
        """What was said from *since* on; *begins*: when the sick began to pause."""
        verdicts = self.observations_of(Status.DEAD, since)
        firsts = {(word.subject, word.incarnation): word for word in reversed(verdicts)}
        wrong = [word for word in verdicts if not word.subject_faulty]
        deaths = [word for word in firsts.values() if not word.subject_faulty]

        def pauses_with(status: Status) -> int:
            words = self.observations_of(status, min(begins, default=inf))
            return len(
                {(w.subject, bisect(begins, w.at)) for w in words if w.subject_faulty}
            )

        return Alarms(
            verdicts=len(wrong),
            deaths=len(deaths),
            raised_by_healthy=sum(not word.observer_faulty for word in deaths),
            called_dead=pauses_with(Status.DEAD),
            told=pauses_with(Status.SUSPECT),
            pauses=sum(len(host.downtimes) for host in self.hosts.values()),
            at_healthy=sum(not word.observer_faulty for word in wrong),
        )


@dataclass(eq=False)
class GossipchatProtocol:
    """
    gossipchat with any settings: its membership alone, as the others are, or (*whole*)
    peers with links, logs and chat.
    """

    config: MembershipConfig | None = None
    name: str = "ours"
    full_stack: bool = False

    def start_members(self, arena: Harness) -> list[SimulatedNode]:
        def write(node: SimulatedNode, effect: Effect) -> None:
            match effect:
                case Notify(MemberChanged(of, was)) if was is not of.status:
                    arena.record(node.name, of.name, of.status, of.incarnation)

        world = SimulatedCluster(
            arena.seed, membership_config=self.config, network=arena.network
        )
        world.membership_only = not self.full_stack
        world.start_converged(len(arena.names))
        world.on_effect = write
        return world.running_nodes


class Observation(NamedTuple):
    """One member now holds another to be *status*."""

    at: float
    observer: str
    subject: str
    status: Status
    incarnation: int
    subject_faulty: bool = False
    """Whether something was wrong with *of*: then it is no false word."""
    observer_faulty: bool = False
    """Whether something was wrong with *by*."""


# --- Cuts in the arena: a team in parts that hear nothing of each other, and its heal.


One = TypeVar("One")

PARTITION_SHAPES: dict[str, Callable[[int], list[int]]] = {
    "half": lambda size: [size - size // 2, size // 2],
    "tenth": lambda size: [size - max(1, round(size / 10)), max(1, round(size / 10))],
    "one": lambda size: [size - 1, 1],
    "three": lambda size: [size - 2 * (size // 3), size // 3, size // 3],
}
"""How many members are in each part, of so many in all; the largest part first."""

STEP = 0.05
"""Seconds between two looks."""

AFTERWARDS = 5.0
"""Seconds for which verdicts are counted after all have seen all."""


def choose_sides(rng: Random, members: Sequence[One], shape: str) -> list[list[One]]:
    """*members*, shuffled, in parts of this *shape*; the largest part first."""
    left, found = rng.sample(members, len(members)), list[list[One]]()
    for count in PARTITION_SHAPES[shape](len(members)):
        found.append(left[:count])
        left = left[count:]
    return found


@dataclass(frozen=True)
class HealTimes:
    """One cut. Virtual seconds from its end; infinite: not within the patience."""

    contact: float
    """Somebody holds one of another part alive."""
    all_see: float
    """All hold all alive."""
    all_have: float | None
    """All have what all parts said meanwhile; None: members that keep nothing."""
    wrong: int
    """Members called dead after the heal, each holder's verdict counted; from a round
    trip after it on: before that nobody can know of it."""


def measure_partition_recovery(
    protocol: MembershipProtocol,
    size: int,
    seed: int,
    shape: str,
    duration: float,
    timeout: float = 120.0,
) -> HealTimes:
    """A cut of this *shape* for *cut* seconds, in which all parts talk; then none."""
    arena = Harness(seed, protocol, size, LAB_NETWORK)
    arena.run(WARM_UP)
    sides = choose_sides(arena.rng, arena.names, shape)
    for side, other in combinations(sides, 2):
        arena.network.partition(side, other)
    lines = _talk(arena, sides, duration)
    arena.network.heal()
    healed = arena.scheduler.now
    players = arena.participants
    nodes = [
        one for one in players.values() if lines and isinstance(one, SimulatedNode)
    ]
    marks: dict[str, Callable[[], bool]] = {
        "contact": lambda: any(
            players[one].status_of(other) is Status.ALIVE
            for pair in combinations(sides, 2)
            for one, other in product(*pair)
        ),
        "all_see": arena.membership_converged,
        "all_have": lambda: all(len(node.history()) == lines for node in nodes),
    }
    times = dict.fromkeys(marks, inf)
    while inf in times.values() and arena.scheduler.now < healed + timeout:
        for mark, holds in marks.items():
            if times[mark] == inf and holds():
                times[mark] = arena.scheduler.now - healed
        arena.run(STEP)
    arena.run(AFTERWARDS)
    wrong = arena.count_alarms(healed + LAB_NETWORK.slow_round_trip).verdicts
    all_have = times["all_have"] if lines else None
    return HealTimes(times["contact"], times["all_see"], all_have, wrong)


def _talk(arena: Harness, sides: Sequence[Sequence[str]], seconds: float) -> int:
    """
    Let *seconds* pass. Each side says a line every half second, and later every time
    that a tenth of the cut has gone by. Returns how many; without chat, none.
    """
    heap, began, lines = arena.scheduler, arena.scheduler.now, 0
    while heap.now < began + seconds:
        for side in sides:
            speaker = arena.participants[side[lines % len(side)]]
            if (
                isinstance(speaker, SimulatedNode)
                and not speaker.cluster.membership_only
            ):
                speaker.cluster.say(speaker.hostname, f"line {lines}")
                lines += 1
        gap = max(0.5, (heap.now - began) / 10)
        heap.run_until(min(heap.now + gap, began + seconds))
    return lines


# --- What is done to teams in the arena, and what is measured.
#
# Each scenario plays one seed of one team; the same seed draws the same victims for
# all.


@dataclass(frozen=True)
class Detection:
    """One crash. Seconds from it; None: not within the patience of the run."""

    suspected: float | None
    """The first member suspects."""
    first: float | None
    """The first member knows."""
    last: float | None
    """The last member knows."""
    wrong: int
    """Verdicts about others, who were well."""


def measure_crash_detection(
    protocol: MembershipProtocol, size: int, seed: int, failure_mode: str = "killed"
) -> Detection:
    """Any one member meets its *fate*, at any moment of a period."""
    arena = Harness(seed, protocol, size, LAB_NETWORK)
    arena.run(WARM_UP + arena.rng.random())
    return arena.measure_detection(arena.rng.choice(arena.names), failure_mode)


def measure_firewall(protocol: MembershipProtocol, size: int, seed: int) -> Detection:
    """Two turn each other away for 30 s; all others reach both, so nobody is dead."""
    arena = Harness(seed, protocol, size, LAB_NETWORK)
    arena.run(WARM_UP + arena.rng.random())
    one, other = arena.rng.sample(arena.names, 2)
    start = arena.scheduler.now
    arena.network.reject([one], [other])
    arena.run(30)
    suspected, dead = (
        min(
            (word.at - start for word in arena.observations_of(status, start)),
            default=None,
        )
        for status in (Status.SUSPECT, Status.DEAD)
    )
    return Detection(suspected, dead, None, arena.count_alarms(start).verdicts)


@dataclass(frozen=True)
class Alarms:
    """What was said while some were sick (Lifeguard, arXiv:1707.00788, section V)."""

    verdicts: int
    """False: about members that nothing was wrong with, each holder's counted."""
    deaths: int
    """The same, each death counted once."""
    raised_by_healthy: int
    """Of those deaths, declared first by one that nothing was wrong with."""
    called_dead: int
    """Pauses of the sick during or after which somebody called them dead."""
    told: int
    """Pauses of the sick in which the first suspicion of them was said."""
    pauses: int
    at_healthy: int = 0
    """Of the verdicts, those that members held with whom nothing was wrong."""


def measure_lifeguard_intervals(
    protocol: MembershipProtocol,
    size: int,
    seed: int,
    faulty_count: int,
    paused: float,
    awake: float,
    duration: float = 120.0,
) -> Alarms:
    """
    *sick* members stand still for *paused* seconds, run for *awake*, and so on.

    All of them at the same time, in rounds until *lasts* seconds are over and the last
    one ends: the interval experiments of Lifeguard (arXiv:1707.00788), section V.
    """
    arena = Harness(seed, protocol, size, LAB_NETWORK)
    arena.run(WARM_UP)
    arena.faulty, begins = arena.rng.sample(arena.names, faulty_count), []
    while arena.scheduler.now < WARM_UP + duration:
        begins.append(arena.scheduler.now)
        arena.pause(arena.faulty, paused)
        arena.run(awake)
    arena.run(WARM_UP)
    return arena.count_alarms(WARM_UP, begins)


def measure_pauses(
    protocol: MembershipProtocol, size: int, seed: int, paused: float, times: int = 10
) -> Alarms:
    """Every 20 s one member, another each time, stands still for *paused* seconds."""
    arena, begins = Harness(seed, protocol, size, LAB_NETWORK), []
    arena.run(WARM_UP)
    for _ in range(times):
        arena.run(arena.rng.random())
        host = arena.hosts[arena.rng.choice(arena.names)]
        begins.append(arena.scheduler.now)
        host.pause()
        arena.scheduler.call_later(paused, host.resume)
        arena.run(20)
    return arena.count_alarms(WARM_UP, begins)


def measure_packet_loss(
    protocol: MembershipProtocol,
    size: int,
    seed: int,
    loss: float,
    one_way: int = 0,
    duration: float = 60.0,
) -> Alarms:
    """
    This share of packets vanishes, for *lasts* seconds.

    *one_way*: only of what so many of the members are sent, all of theirs arrives.
    """
    arena = Harness(seed, protocol, size, NetworkConditions.uniform(0.002, 0.001))
    arena.run(WARM_UP)
    if one_way:
        for name in arena.rng.sample(arena.names, one_way):
            arena.network.set_packet_loss(name, inbound=loss, outbound=0.0)
    else:
        arena.network.conditions = NetworkConditions.uniform(0.002, 0.001, loss)
    arena.run(duration)
    return arena.count_alarms(WARM_UP)
