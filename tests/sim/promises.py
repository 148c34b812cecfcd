"""
What users are promised, as code: looked at while a world runs, and when it has ended.

Each promise that is broken is one sentence with the virtual second at which it was
seen. The numbers are those of "The promises" in docs/architecture.md.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from math import inf

from gossipchat.chat.events import Line, ReceiptChanged
from gossipchat.effects import LinkLost
from gossipchat.membership.events import MemberChanged, Status
from gossipchat.replication.events import ForkSeen
from gossipchat.types import EntryId
from tests.sim.world import Node, World


def broken_promises(world: World, witness: Witness) -> list[Broken]:
    """What is not as promised in *world*, in which all is well again by now."""
    found = [*_unseen(world), *_lost(world, witness), *_told_apart(world)]
    found += _out_of_order(world, witness)
    return [*witness.broken, *(Broken(*each, world.heap.now) for each in found)]


def same_entries(world: World) -> bool:
    """Whether all living nodes hold the same entries in the same order (4)."""
    entries = [node.disk.entries() for node in world.living]
    return all(held == entries[0] for held in entries)


def wrong_verdicts(world: World, since: float) -> list[Broken]:
    """
    Who was called dead after *since* and lives there (promise 2).

    A copy that has ended is dead at its address. Only the few who knew the name there
    can notice that, when it is its turn to be probed: ten seconds later, perhaps.
    """
    living = {(node.name, node.address) for node in world.living}
    return [
        Broken(2, f"{who} calls {happening.member.name} dead, which lives", at)
        for at, who, happening in world.told(MemberChanged)
        if at > since and (happening.member.name, happening.member.address) in living
        if happening.member.status is Status.DEAD
    ]


def _unseen(world: World) -> Iterable[tuple[int, str]]:
    """Promises 2 and 5: everyone knows everyone."""
    living = {node.name for node in world.living}
    for node in world.living:
        statuses = node.statuses()
        alive = {name for name, held in statuses.items() if held is Status.ALIVE}
        for name in sorted(living ^ alive):
            yield 5, f"{node.name} holds {name} for {statuses.get(name)}"


def _lost(world: World, witness: Witness) -> Iterable[tuple[int, str]]:
    """Promises 3 and 4: what was answered is kept and shown by all, under its id."""
    answers = [
        (id, f"{node.name} was told that {ask} is said")
        for node in world.nodes.values()
        for ask, id in node.answers.items()
    ]
    for id, count in Counter(id for id, _ in answers).items():
        if count > 1:
            yield 4, f"{count} things said have one id, {id}"
    for node in world.living:
        for id, told in answers:
            if id not in witness.gone and not node.disk.holds(id):
                yield 3, f"{told}, and {node.name} does not have it"
        known = witness.found[node.place].union(witness.seen[node.place])
        for line in node.disk.lines:
            if line.room is not None and line.id not in known:
                yield 4, f"{node.name} has {line.text!r}, and never showed it"


def _told_apart(world: World) -> Iterable[tuple[int, str]]:
    """Promise 4: all have the same entries, and no id stands for two things."""
    entries = {node.place: node.disk.entries() for node in world.living}
    first, *others = entries
    for name in others:
        if entries[name] != entries[first]:
            yield 4, f"{name} has other entries than {first}"
    for _, who, fork in world.told(ForkSeen):
        yield 4, f"{who} has seen an id used twice: {fork}"


def _out_of_order(world: World, witness: Witness) -> Iterable[tuple[int, str]]:
    """Promise 4: no answer before what it answers, in history or on a screen."""
    for question, place, ask in witness.threads:
        answer = world.nodes[place].answers.get(ask)
        if answer is None:
            continue
        for node in world.living:
            places = {id: place for place, (_, id, _) in enumerate(node.disk.entries())}
            if _precedes(places, answer, question):
                yield 4, f"{node.name} keeps {ask!r} before what it answers"
            shown = list(witness.seen[node.place].values())
            places = {line.id: place for place, line in enumerate(shown)}
            # One marked line before it: what it answers was known to be missing.
            if _precedes(places, answer, question) and not any(
                line.gap for line in shown[: places[answer] + 1]
            ):
                yield 4, f"{node.name} shows {ask!r} before what it answers"


def _precedes(places: dict[EntryId, int], one: EntryId, other: EntryId) -> bool:
    """Whether both are there, and *one* first."""
    return one in places and other in places and places[one] < places[other]


# --- Who looks on while a world runs, and notes at once what must never happen.


FORGED = "forged: "
"""How every text begins that somebody said in another's name."""

KNOWN = 20.0
"""Seconds after which nobody who is awake holds somebody alive who is not, or from whom
nothing gets there."""

ALONE = 10.0
"""Seconds after which somebody who reaches nobody has to say so."""


@dataclass(frozen=True, slots=True)
class Broken:
    """A promise that was not kept."""

    promise: int
    what: str
    at: float
    """Virtual seconds."""

    def __str__(self) -> str:
        return f"promise {self.promise} at {self.at:.3f} s: {self.what}"


class Witness:
    """Stands beside every node (``World.watch``); the script says what it did."""

    def __init__(self, world: World) -> None:
        self.broken: list[Broken] = []
        self.gone: set[EntryId] = set()
        """What no disk holds any more: nobody can be asked for it."""
        self.threads: list[tuple[EntryId, str, Hashable]] = []
        """Answers given: what was answered, where, and how that is asked for."""
        self.partings: dict[str, float] = {}
        """Where links may end without a word, crashed or cut off; until when."""
        self.seen: dict[str, dict[EntryId, Line]] = defaultdict(dict)
        """What was shown at each place since it has its disk, in order."""
        self.found: dict[str, set[EntryId]] = defaultdict(set)
        """What was on that disk when a process began: it is read from there."""
        self._world = world
        self._robbed: set[str] = set()
        """Whose disk has lost something: they may have told of it before."""
        self._since: dict[tuple[str, str], float] = {}
        """Since when something has been so of some node."""

    # --- at each step ---------------------------------------------------------

    def began(self, node: Node) -> None:
        """A process starts: what its disk has can be read."""
        self.found[node.place] |= {line.id for line in node.disk.lines}

    def shown(self, node: Node, lines: tuple[Line, ...]) -> None:
        """Promises 3, 4 and 7: on disk before it is shown, once, and not forged."""
        seen = self.seen[node.place]
        for line in lines:
            if not node.disk.holds(line.id):
                self._note(3, f"{node.name} shows {line.text!r}, which no disk holds")
            if line.id in seen:
                self._note(4, f"{node.name} shows {line.text!r} twice")
            if line.text.startswith(FORGED):
                self._note(7, f"{node.name} shows what was never said: {line.text!r}")
            seen[line.id] = line

    def answered(self, node: Node, ask: Hashable, id: EntryId) -> None:
        """Promise 3: what is answered as said is on disk."""
        if not node.disk.holds(id):
            self._note(3, f"{node.name} says that {ask} is said, and it is on no disk")

    def refused(self, node: Node, ask: Hashable, why: str) -> None:
        """Promise 6: who is told that the disk is full, or fails, has such a disk."""
        if why != node.disk.trouble:
            self._note(6, f"{node.name} refuses {ask}: {why!r}, and it is not so")

    def noticed(self, node: Node, happening: object) -> None:
        """Promise 6: receipts are true, and links say why they end."""
        match happening:
            case ReceiptChanged(id, receipt):
                for name in receipt.have:
                    has = any(one.disk.holds(id) for one in self._called(name))
                    if name not in self._robbed and not has:
                        what = f"{node.name} says that {name} has {id}"
                        self._note(6, f"{what}, and it has not")
            case LinkLost(peer, None):
                nodes = self._world.nodes.values()
                other = next((one for one in nodes if one.key == peer), node)
                if not (self._may_part(node) or self._may_part(other)):
                    what = f"the link of {node.name} to {other.name}"
                    self._note(6, f"{what} ended without a word")

    def _called(self, name: str) -> list[Node]:
        """The machine of that name; two, while its folder runs twice."""
        return [node for node in self._world.nodes.values() if node.name == name]

    def _may_part(self, node: Node) -> bool:
        """Whether links to that name may end without a word now."""
        until = (self.partings.get(one.place, -inf) for one in self._called(node.name))
        return self._world.heap.now <= max(until)

    def new_disk(self, node: Node) -> None:
        """Its disk was changed for another: what it shows begins anew."""
        self.seen[node.place], self.found[node.place] = {}, set()
        self._robbed.add(node.name)

    def lost_some(self, node: Node) -> None:
        """The last that was on its disk is gone: it may be shown again."""
        self._robbed.add(node.name)
        place, holds = node.place, node.disk.holds
        self.seen[place] = {id: x for id, x in self.seen[place].items() if holds(id)}
        self.found[place] = set(filter(holds, self.found[place]))

    # --- now and then ---------------------------------------------------------

    def look(self) -> None:
        """
        Promises 2 and 6: who is gone is known to be, and who is cut off, and who is
        alone knows it.
        """
        nodes = self._world.nodes.values()
        names = dict.fromkeys(node.name for node in nodes)
        living = {node.name for node in self._world.living}
        for node in nodes:
            held = self._held_alive(node)
            reached = self._within_reach(node) if held else []
            near = {other.name for other in reached}
            for name in names:
                gone = name not in living and name in held
                if self._lasts(f"{name} lives", node, gone) > KNOWN:
                    self._note(2, f"{node.name} holds {name} alive, long dead")
                apart = name in living and name in {*held} - near
                if self._lasts(f"{name} is near", node, apart) > KNOWN:
                    self._note(6, f"{node.name} shows {name} alive, cut off")
            alone = len(reached) == 1
            if self._lasts("is not alone", node, alone) > ALONE:
                self._note(6, f"{node.name} reaches nobody, and shows {held} alive")

    def _held_alive(self, node: Node) -> list[str]:
        """The others that *node* holds alive; nobody, if it stood still lately."""
        if not node.alive or node.host.stood_still(self._world.heap.now - ALONE):
            return []
        alive = Status.ALIVE
        statuses = node.statuses().items()
        return [name for name, held in statuses if held is alive and name != node.name]

    def _within_reach(self, node: Node) -> list[Node]:
        """Whom something may come from, over others too; *node* among them."""
        near, living = [node], self._world.living
        for here in near:
            near += [
                one for one in living if one not in near and self._hears(here, one)
            ]
        return near

    def _hears(self, node: Node, other: Node) -> bool:
        """Who is refused by a firewall is answered."""
        network, ends = self._world.network, (node.place, other.place)
        passes = network.passes(*ends) or network.passes(*reversed(ends))
        return passes or network.rejects(*ends)

    def _lasts(self, what: str, node: Node, is_so: bool) -> float:
        """Seconds for which *what* has been so of *node*."""
        now = self._world.heap.now
        if not is_so:
            self._since.pop((what, node.place), None)
        return now - self._since.setdefault((what, node.place), now) if is_so else 0.0

    def _note(self, promise: int, what: str) -> None:
        self.broken.append(Broken(promise, what, self._world.heap.now))
