"""
The arena: different membership protocols on the same hosts, network and seeds.

    arena = Arena(seed=17, team=OurTeam(), size=32)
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
from tests.sim.heap import Heap
from tests.sim.network import Host, Network, Traffic, Weather
from tests.sim.world import Node, World

MOMENTS = 10.0
"""Seconds before a verdict in which its subject must have run all the time for the
verdict to be false."""


LAB = Weather.even(0.002, 0.001, loss=0.01)
"""2 ± 1 ms one way, 1 % of packets lost: the network of most scenarios."""

QUIET = 10.0
"""Seconds before anything happens."""

FATES = {"killed": Host.kill, "vanished": Host.vanish, "frozen": Host.pause}


class Player(Protocol):
    """One member of a team, on its host."""

    host: Host

    def holds(self, name: str) -> Status | None:
        """What it holds of the member *name* now."""


class Team(Protocol):
    """A membership protocol with its settings."""

    @property
    def name(self) -> str: ...

    def enlist(self, arena: Arena) -> Sequence[Player]:
        """Start ``arena.names``, all knowing all; they report to ``arena.write``."""


class Arena:
    """One run of one team."""

    def __init__(
        self, seed: int, team: Team, size: int, weather: Weather | None = None
    ) -> None:
        self.seed, self.heap = seed, Heap(seed)
        self.fate = Random(f"{seed}/fate")
        """For scenarios: the same draws for all teams."""
        self.network = Network(self.heap, weather)
        self.words: list[Word] = []
        self.sick: list[str] = []
        """Members that something is wrong with: nothing said of them is false."""
        self.names = [f"n{number}" for number in range(size)]
        self.players = dict(zip(self.names, team.enlist(self), strict=True))
        self.hosts = {name: player.host for name, player in self.players.items()}
        self._blind = ""
        """Who did not see all when ``whole`` was asked last."""

    def run(self, seconds: float) -> None:
        self.heap.run_until(self.heap.now + seconds)

    def pause(self, names: Sequence[str], seconds: float) -> None:
        """Let *seconds* pass, in which these stand still."""
        for name in names:
            self.hosts[name].pause()
        self.run(seconds)
        for name in names:
            self.hosts[name].resume()

    def detect(self, victim: str, fate: str) -> Detection:
        """One member meets its *fate*; who knows when, within a minute?"""
        start = self.heap.now
        FATES[fate](self.hosts[victim])
        while self.heap.now < start + 60 and not self.all_hold(Status.DEAD, victim):
            self.run(0.25)

        def times(status: Status) -> list[float]:
            """When each said so for the first time."""
            words = reversed(self.said(status, start))
            return [
                *{one.by: one.at - start for one in words if one.of == victim}.values()
            ]

        known = times(Status.DEAD)
        return Detection(
            min(times(Status.SUSPECT), default=None),
            min(known, default=None),
            max(known) if len(known) == len(self.others(victim)) else None,
            self.alarms(start).verdicts,
        )

    def write(self, by: str, of: str, status: Status, number: int) -> None:
        """*by* now holds *of* in incarnation *number* to be *status*."""
        sick = self._is_sick(of), self._is_sick(by)
        self.words.append(Word(self.heap.now, by, of, status, number, *sick))

    def _is_sick(self, name: str) -> bool:
        lately = self.heap.now - MOMENTS
        return name in self.sick or self.hosts[name].stood_still(lately)

    def others(self, name: str) -> list[str]:
        """All whose process runs, without *name*."""
        return [one for one, host in self.hosts.items() if one != name and host.program]

    def all_hold(self, status: Status, of: str) -> bool:
        """Whether every running member but *of* holds it to be *status*."""
        return all(self.players[other].holds(of) is status for other in self.others(of))

    def whole(self) -> bool:
        """Whether every running member holds all running ones alive."""
        running = self.others("")
        running.sort(key=lambda name: name != self._blind)  # it may still be
        for by in running:
            holds = self.players[by].holds
            if any(holds(of) is not Status.ALIVE for of in running if of != by):
                self._blind = by
                return False
        return True

    def sent(self) -> Traffic:
        return Traffic.of(self.hosts.values())

    def said(self, status: Status, since: float = 0.0) -> list[Word]:
        return [one for one in self.words if one.status is status and one.at >= since]

    def alarms(self, since: float = 0.0, begins: Sequence[float] = ()) -> Alarms:
        """What was said from *since* on; *begins*: when the sick began to pause."""
        verdicts = self.said(Status.DEAD, since)
        firsts = {(word.of, word.incarnation): word for word in reversed(verdicts)}
        wrong = [word for word in verdicts if not word.about_sick]
        deaths = [word for word in firsts.values() if not word.about_sick]

        def pauses_with(status: Status) -> int:
            words = self.said(status, min(begins, default=inf))
            return len({(w.of, bisect(begins, w.at)) for w in words if w.about_sick})

        return Alarms(
            verdicts=len(wrong),
            deaths=len(deaths),
            raised_by_healthy=sum(not word.by_sick for word in deaths),
            called_dead=pauses_with(Status.DEAD),
            told=pauses_with(Status.SUSPECT),
            pauses=sum(len(host.stills) for host in self.hosts.values()),
            at_healthy=sum(not word.by_sick for word in wrong),
        )


@dataclass(eq=False)
class OurTeam:
    """
    gossipchat with any settings: its membership alone, as the others are, or (*whole*)
    peers with links, logs and chat.
    """

    config: MembershipConfig | None = None
    name: str = "ours"
    whole: bool = False

    def enlist(self, arena: Arena) -> list[Node]:
        def write(node: Node, effect: Effect) -> None:
            match effect:
                case Notify(MemberChanged(of, was)) if was is not of.status:
                    arena.write(node.name, of.name, of.status, of.incarnation)

        world = World(arena.seed, membership_config=self.config, network=arena.network)
        world.members_only = not self.whole
        world.start_settled(len(arena.names))
        world.listen = write
        return world.living


class Word(NamedTuple):
    """One member now holds another to be *status*."""

    at: float
    by: str
    of: str
    status: Status
    incarnation: int
    about_sick: bool = False
    """Whether something was wrong with *of*: then it is no false word."""
    by_sick: bool = False
    """Whether something was wrong with *by*."""


# --- Cuts in the arena: a team in parts that hear nothing of each other, and its heal.


One = TypeVar("One")

SHAPES: dict[str, Callable[[int], list[int]]] = {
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


def parts(chance: Random, members: Sequence[One], shape: str) -> list[list[One]]:
    """*members*, shuffled, in parts of this *shape*; the largest part first."""
    left, found = chance.sample(members, len(members)), list[list[One]]()
    for count in SHAPES[shape](len(members)):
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


def split(
    team: Team, size: int, seed: int, shape: str, cut: float, patience: float = 120.0
) -> HealTimes:
    """A cut of this *shape* for *cut* seconds, in which all parts talk; then none."""
    arena = Arena(seed, team, size, LAB)
    arena.run(QUIET)
    sides = parts(arena.fate, arena.names, shape)
    for side, other in combinations(sides, 2):
        arena.network.cut(side, other)
    lines = _talk(arena, sides, cut)
    arena.network.heal()
    healed = arena.heap.now
    players = arena.players
    nodes = [one for one in players.values() if lines and isinstance(one, Node)]
    marks: dict[str, Callable[[], bool]] = {
        "contact": lambda: any(
            players[one].holds(other) is Status.ALIVE
            for pair in combinations(sides, 2)
            for one, other in product(*pair)
        ),
        "all_see": arena.whole,
        "all_have": lambda: all(len(node.history()) == lines for node in nodes),
    }
    times = dict.fromkeys(marks, inf)
    while inf in times.values() and arena.heap.now < healed + patience:
        for mark, holds in marks.items():
            if times[mark] == inf and holds():
                times[mark] = arena.heap.now - healed
        arena.run(STEP)
    arena.run(AFTERWARDS)
    wrong = arena.alarms(healed + LAB.slow_round_trip).verdicts
    all_have = times["all_have"] if lines else None
    return HealTimes(times["contact"], times["all_see"], all_have, wrong)


def _talk(arena: Arena, sides: Sequence[Sequence[str]], seconds: float) -> int:
    """
    Let *seconds* pass. Each side says a line every half second, and later every time
    that a tenth of the cut has gone by. Returns how many; without chat, none.
    """
    heap, began, lines = arena.heap, arena.heap.now, 0
    while heap.now < began + seconds:
        for side in sides:
            speaker = arena.players[side[lines % len(side)]]
            if isinstance(speaker, Node) and not speaker.world.members_only:
                speaker.world.say(speaker.place, f"line {lines}")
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


def crash(team: Team, size: int, seed: int, fate: str = "killed") -> Detection:
    """Any one member meets its *fate*, at any moment of a period."""
    arena = Arena(seed, team, size, LAB)
    arena.run(QUIET + arena.fate.random())
    return arena.detect(arena.fate.choice(arena.names), fate)


def firewall(team: Team, size: int, seed: int) -> Detection:
    """Two turn each other away for 30 s; all others reach both, so nobody is dead."""
    arena = Arena(seed, team, size, LAB)
    arena.run(QUIET + arena.fate.random())
    one, other = arena.fate.sample(arena.names, 2)
    start = arena.heap.now
    arena.network.reject([one], [other])
    arena.run(30)
    suspected, dead = (
        min((word.at - start for word in arena.said(status, start)), default=None)
        for status in (Status.SUSPECT, Status.DEAD)
    )
    return Detection(suspected, dead, None, arena.alarms(start).verdicts)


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


def lifeguard_grid(
    team: Team,
    size: int,
    seed: int,
    sick: int,
    paused: float,
    awake: float,
    lasts: float = 120.0,
) -> Alarms:
    """
    *sick* members stand still for *paused* seconds, run for *awake*, and so on.

    All of them at the same time, in rounds until *lasts* seconds are over and the last
    one ends: the interval experiments of Lifeguard (arXiv:1707.00788), section V.
    """
    arena = Arena(seed, team, size, LAB)
    arena.run(QUIET)
    arena.sick, begins = arena.fate.sample(arena.names, sick), []
    while arena.heap.now < QUIET + lasts:
        begins.append(arena.heap.now)
        arena.pause(arena.sick, paused)
        arena.run(awake)
    arena.run(QUIET)
    return arena.alarms(QUIET, begins)


def pauses(team: Team, size: int, seed: int, paused: float, times: int = 10) -> Alarms:
    """Every 20 s one member, another each time, stands still for *paused* seconds."""
    arena, begins = Arena(seed, team, size, LAB), []
    arena.run(QUIET)
    for _ in range(times):
        arena.run(arena.fate.random())
        host = arena.hosts[arena.fate.choice(arena.names)]
        begins.append(arena.heap.now)
        host.pause()
        arena.heap.after(paused, host.resume)
        arena.run(20)
    return arena.alarms(QUIET, begins)


def lossy(
    team: Team, size: int, seed: int, loss: float, one_way: int = 0, lasts: float = 60.0
) -> Alarms:
    """
    This share of packets vanishes, for *lasts* seconds.

    *one_way*: only of what so many of the members are sent, all of theirs arrives.
    """
    arena = Arena(seed, team, size, Weather.even(0.002, 0.001))
    arena.run(QUIET)
    if one_way:
        for name in arena.fate.sample(arena.names, one_way):
            arena.network.lose(name, inbound=loss, outbound=0.0)
    else:
        arena.network.weather = Weather.even(0.002, 0.001, loss)
    arena.run(lasts)
    return arena.alarms(QUIET)
