"""
The arena: different membership protocols on the same hosts, network and seeds.

    arena = Arena(seed=17, team=OurTeam(MembershipConfig.lan()), size=32)
    arena.run(10)
    arena.kill("n3")
    arena.run(30)
    print(arena.record.all_know(Status.DEAD, "n3", by=arena.others("n3")))

Every team plays by the same rules: the same weather, the same kernel, the same clock;
what its members say of each other is written down as it is said.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import combinations, product
from math import inf
from random import Random
from typing import NamedTuple, Protocol, TypeVar

from gossipchat.effects import Notify
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import MemberChanged, Status
from gossipchat.peer import Effect
from gossipchat.types import NodeName
from tests.sim.heap import Heap
from tests.sim.network import Host, Network, Traffic, Weather
from tests.sim.world import Node, World

MOMENTS = 10.0
"""Seconds before a verdict in which its subject must have run all the time for the
verdict to be false."""


class Player(Protocol):
    """One member of a team, on its host."""

    @property
    def host(self) -> Host:
        """Where it runs."""

    def holds(self, name: NodeName) -> Status | None:
        """What it holds of the member *name* now."""


class Team(Protocol):
    """A membership protocol with its settings."""

    name: str

    def enlist(
        self, arena: Arena, names: Sequence[NodeName]
    ) -> Mapping[NodeName, Player]:
        """
        Start a member on a host for each of *names*, and let all know all.

        May let time pass. What they say from then on goes to ``arena.write``.
        """


class Arena:
    """One run of one team."""

    def __init__(
        self, seed: int, team: Team, size: int, weather: Weather | None = None
    ) -> None:
        self.seed = seed
        self.heap = Heap(seed)
        self.fate = Random(f"{seed}/fate")
        """For scenarios: the same draws for all teams."""
        self.network = Network(self.heap, weather)
        self.record = Record()
        self.sick: set[NodeName] = set()
        """Members that something is wrong with: nothing said of them is false."""
        self.players: dict[NodeName, Player] = {}
        self._blind: NodeName | None = None
        """Who did not see all when ``whole`` was asked last."""
        names = [NodeName(f"n{number}") for number in range(size)]
        self.players = dict(team.enlist(self, names))
        self.record.words.clear()

    # --- the script -----------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.heap.run_until(self.heap.now + seconds)

    def kill(self, name: str) -> None:
        """The process dies; its machine refuses who dials."""
        self._host(name).kill()

    def vanish(self, name: str) -> None:
        """The machine is gone."""
        self._host(name).vanish()

    def pause(self, name: str) -> None:
        """The process does not run; whether for ever is up to ``resume``."""
        self._host(name).pause()

    def resume(self, name: str) -> None:
        """It runs again."""
        self._host(name).resume()

    def write(self, by: NodeName, of: NodeName, status: Status, number: int) -> None:
        """*by* now holds *of* in incarnation *number* to be *status*."""
        sick = self._is_sick(of), self._is_sick(by)
        self.record.words.append(Word(self.heap.now, by, of, status, number, *sick))

    def _is_sick(self, name: NodeName) -> bool:
        """Whether it is one of the *sick*, or stood still in the last ten seconds."""
        if name in self.sick or not self.players:
            return True
        return self._host(name).stood_still(self.heap.now - MOMENTS)

    # --- questions ------------------------------------------------------------

    @property
    def names(self) -> list[NodeName]:
        return list(self.players)

    def others(self, name: str) -> list[NodeName]:
        """All whose process runs, without *name*."""
        return [
            other
            for other, player in self.players.items()
            if other != name and player.host.program is not None
        ]

    def all_hold(self, status: Status, of: str) -> bool:
        """Whether every running member but *of* holds it to be *status*."""
        name = NodeName(of)
        others = self.others(of)
        return all(self.players[other].holds(name) is status for other in others)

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
        """By all hosts, since each began."""
        return Traffic.of(player.host for player in self.players.values())

    def _host(self, name: str) -> Host:
        return self.players[NodeName(name)].host


@dataclass(eq=False)
class OurTeam:
    """
    gossipchat with any settings: its membership alone, as the others are, or (*whole*)
    peers with links, logs and chat.
    """

    config: MembershipConfig | None = None
    name: str = "ours"
    whole: bool = False

    def enlist(
        self, arena: Arena, names: Sequence[NodeName]
    ) -> Mapping[NodeName, Node]:
        """Members that have known each other for long."""
        world = World(
            arena.seed,
            membership_config=self.config,
            network=arena.network,
            members_only=not self.whole,
        )
        world.listen = partial(_write, arena)
        world.start_settled(len(names))
        return {node.name: node for node in world.nodes.values()}


def _write(arena: Arena, node: Node, effect: Effect) -> None:
    match effect:
        case Notify(MemberChanged(member, was)) if was is not member.status:
            arena.write(node.name, member.name, member.status, member.incarnation)


# --- What observers write down: who said what of whom, and when.


class Word(NamedTuple):
    """One member now holds another to be *status*."""

    at: float
    by: NodeName
    of: NodeName
    status: Status
    incarnation: int
    about_sick: bool = False
    """Whether something was wrong with *of*: then it is no false word."""
    by_sick: bool = False
    """Whether something was wrong with *by*."""


class Wrong(NamedTuple):
    """What was wrongly said in a run, by the definitions that all teams share."""

    verdicts: int
    """Verdicts about members that nothing was wrong with, each holder's counted."""
    deaths: int
    """How many such deaths these were, however many believed each."""
    raised_by_healthy: int
    """Of those deaths, the ones that a member first declared which was healthy too."""
    at_healthy: int
    """Of those verdicts, the ones that healthy members held."""


class Record:
    """All words of a run, in order."""

    def __init__(self) -> None:
        self.words: list[Word] = []

    def of(self, status: Status, since: float = 0.0) -> list[Word]:
        """All words that say *status*, from *since* on."""
        return [
            word for word in self.words if word.status is status and word.at >= since
        ]

    def verdicts(self, since: float = 0.0) -> list[Word]:
        """Who called whom dead."""
        return self.of(Status.DEAD, since)

    def declared(self, since: float = 0.0) -> list[Word]:
        """Of each death (a member's incarnation) the first verdict."""
        firsts: dict[tuple[NodeName, int], Word] = {}
        for word in self.verdicts(since):
            firsts.setdefault((word.of, word.incarnation), word)
        return list(firsts.values())

    def wrong(self, since: float = 0.0) -> Wrong:
        """
        Verdicts about members that nothing was wrong with.

        Lifeguard (arXiv:1707.00788), section V: a false positive is about a healthy
        member; *raised by a healthy one*, if nothing is wrong with its declarer; *at a
        healthy one*, if nothing is wrong with whoever holds it.
        """
        verdicts = [word for word in self.verdicts(since) if not word.about_sick]
        firsts = [word for word in self.declared(since) if not word.about_sick]
        raised = [word for word in firsts if not word.by_sick]
        held = [word for word in verdicts if not word.by_sick]
        return Wrong(len(verdicts), len(firsts), len(raised), len(held))

    def first(self, status: Status, of: NodeName, since: float = 0.0) -> float | None:
        """When the first one held *of* to be *status*."""
        times = (word.at for word in self.of(status, since) if word.of == of)
        return next(times, None)

    def all_know(
        self,
        status: Status,
        of: NodeName,
        by: Iterable[NodeName],
        since: float = 0.0,
    ) -> float | None:
        """When the last of *by* held *of* to be *status* for the first time."""
        told: dict[NodeName, float] = {}
        for word in self.of(status, since):
            if word.of == of:
                told.setdefault(word.by, word.at)
        times = [told.get(name) for name in by]
        known = [time for time in times if time is not None]
        return max(known) if known and len(known) == len(times) else None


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


LAB = Weather.even(0.002, 0.001, loss=0.01)
"""2 ± 1 ms one way, 1 % of packets lost: the network of most scenarios."""


def split(
    team: Team,
    size: int,
    seed: int,
    shape: str,
    cut: float,
    patience: float = 120.0,
    weather: Weather = LAB,
) -> HealTimes:
    """A cut of this *shape* for *cut* seconds, in which all parts talk; then none."""
    arena = Arena(seed, team, size, weather)
    arena.run(QUIET)
    sides = parts(arena.fate, arena.names, shape)
    for side, other in combinations(sides, 2):
        arena.network.cut(side, other)
    lines = _talk(arena, sides, cut)
    arena.network.heal()
    healed = arena.heap.now
    marks: dict[str, Callable[[], bool]] = {
        "contact": lambda: _in_contact(arena, sides),
        "all_see": arena.whole,
        "all_have": lambda: _all_have(arena, lines),
    }
    times = dict.fromkeys(marks, inf)
    while inf in times.values() and arena.heap.now < healed + patience:
        for mark, holds in marks.items():
            if times[mark] == inf and holds():
                times[mark] = arena.heap.now - healed
        arena.run(STEP)
    arena.run(AFTERWARDS)
    wrong = arena.record.wrong(healed + weather.slow_round_trip).verdicts
    all_have = times["all_have"] if lines else None
    return HealTimes(times["contact"], times["all_see"], all_have, wrong)


def _talk(arena: Arena, sides: Sequence[Sequence[NodeName]], seconds: float) -> int:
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


def _all_have(arena: Arena, lines: int) -> bool:
    players = arena.players.values()
    nodes = [player for player in players if isinstance(player, Node)]
    return not lines or all(len(node.history()) == lines for node in nodes)


def _in_contact(arena: Arena, sides: Sequence[Sequence[str]]) -> bool:
    return any(
        arena.players[NodeName(one)].holds(NodeName(other)) is Status.ALIVE
        for pair in combinations(sides, 2)
        for one, other in product(*pair)
    )


# --- What is done to teams in the arena, and what is measured.
#
# Each scenario plays one seed of one team; the same seed draws the same victims for
# all.


QUIET = 10.0
"""Seconds before anything happens."""


FATES = {"killed": Arena.kill, "vanished": Arena.vanish, "frozen": Arena.pause}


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


def crash(
    team: Team,
    size: int,
    seed: int,
    fate: str = "killed",
    weather: Weather = LAB,
    patience: float = 60.0,
) -> Detection:
    """One member meets its *fate*; who knows when?"""
    arena = Arena(seed, team, size, weather)
    arena.run(QUIET + arena.fate.random())
    victim = arena.fate.choice(arena.names)
    start = arena.heap.now
    FATES[fate](arena, victim)
    while arena.heap.now < start + patience:
        arena.run(0.25)
        if arena.all_hold(Status.DEAD, victim):
            break
    record = arena.record
    others = arena.others(victim)

    def after(moment: float | None) -> float | None:
        return None if moment is None else moment - start

    return Detection(
        after(record.first(Status.SUSPECT, victim, start)),
        after(record.first(Status.DEAD, victim, start)),
        after(record.all_know(Status.DEAD, victim, others, start)),
        record.wrong(start).verdicts,
    )


def firewall(
    team: Team, size: int, seed: int, weather: Weather = LAB, lasts: float = 30.0
) -> Detection:
    """
    Two turn each other away for *lasts* seconds; everybody else reaches both.

    Nobody may be called dead: *wrong* counts, and ``first`` says that somebody was.
    """
    arena = Arena(seed, team, size, weather)
    arena.run(QUIET + arena.fate.random())
    one, other = arena.fate.sample(arena.names, 2)
    start = arena.heap.now
    arena.network.reject([one], [other])
    arena.run(lasts)
    record = arena.record
    suspected = [word.at - start for word in record.of(Status.SUSPECT, start)]
    called_dead = [word.at - start for word in record.verdicts(start)]
    return Detection(
        min(suspected, default=None),
        min(called_dead, default=None),
        None,
        record.wrong(start).verdicts,
    )


@dataclass(frozen=True)
class Alarms:
    """What was wrongly or rightly said while some were sick."""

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
    weather: Weather = LAB,
) -> Alarms:
    """
    *sick* members stand still for *paused* seconds, run for *awake*, and so on.

    All of them at the same time, in rounds until *lasts* seconds are over and the last
    one ends: the interval experiments of Lifeguard (arXiv:1707.00788), section V.
    """
    arena = Arena(seed, team, size, weather)
    arena.run(QUIET)
    chosen = arena.fate.sample(arena.names, sick)
    arena.sick.update(chosen)
    start, begins = arena.heap.now, list[float]()
    while arena.heap.now < start + lasts:
        begins.append(arena.heap.now)
        for name in chosen:
            arena.pause(name)
        arena.run(paused)
        for name in chosen:
            arena.resume(name)
        arena.run(awake)
    arena.run(QUIET)
    return _alarms(arena, start, chosen, begins)


def pauses(
    team: Team,
    size: int,
    seed: int,
    paused: float,
    times: int = 10,
    every: float = 20.0,
    weather: Weather = LAB,
) -> Alarms:
    """*times* one member, another each time, stands still for *paused* seconds."""
    arena = Arena(seed, team, size, weather)
    arena.run(QUIET)
    start, begins = arena.heap.now, list[float]()
    for _ in range(times):
        arena.run(arena.fate.random())
        name = arena.fate.choice(arena.names)
        begins.append(arena.heap.now)
        arena.pause(name)
        arena.heap.after(paused, partial(arena.resume, name))
        arena.run(every)
    return _alarms(arena, start, arena.names, begins)


def lossy(
    team: Team,
    size: int,
    seed: int,
    loss: float,
    one_way: int = 0,
    lasts: float = 60.0,
) -> Alarms:
    """
    This share of packets vanishes, for *lasts* seconds.

    *one_way*: only of what so many of the members are sent, all of theirs arrives.
    """
    arena = Arena(seed, team, size, Weather.even(0.002, 0.001))
    arena.run(QUIET)
    start = arena.heap.now
    if one_way:
        for name in arena.fate.sample(arena.names, one_way):
            arena.network.lose(name, inbound=loss, outbound=0.0)
    else:
        arena.network.weather = Weather.even(0.002, 0.001, loss)
    arena.run(lasts)
    return _alarms(arena, start, [], [])


def _alarms(
    arena: Arena, start: float, sick: list[NodeName], begins: list[float]
) -> Alarms:
    """Deaths and suspicions of the *sick*, sorted to the pause they began in."""
    wrong = arena.record.wrong(start)
    spans = list(zip(begins, [*begins[1:], float("inf")], strict=False))

    def hit(status: Status) -> int:
        words = arena.record.of(status, start)
        found = {
            (word.of, begin)
            for word in words
            for begin, end in spans
            if word.about_sick and word.of in sick and begin <= word.at < end
        }
        return len(found)

    return Alarms(
        wrong.verdicts,
        wrong.deaths,
        wrong.raised_by_healthy,
        called_dead=hit(Status.DEAD),
        told=hit(Status.SUSPECT),
        pauses=sum(len(player.host.stills) for player in arena.players.values()),
        at_healthy=wrong.at_healthy,
    )
