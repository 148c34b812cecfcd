"""
What users are promised, as code: looked at while a world runs, and when it has ended.

Each promise that is broken is one sentence with the virtual second at which it was
seen. The numbers are those of "The promises" in docs/explanation/architecture.md.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from math import inf

from gossipchat.chat.events import ChatMessage, ReceiptChanged
from gossipchat.effects import LinkLost
from gossipchat.membership.events import MemberChanged, Status
from gossipchat.replication.events import ForkSeen
from gossipchat.types import EntryId
from simulator.cluster import SimulatedCluster, SimulatedNode


def check_final_state(
    world: SimulatedCluster, witness: InvariantChecker
) -> list[Violation]:
    """What is not as promised in *world*, in which all is well again by now."""
    found = [*_unseen(world), *_lost(world, witness), *_told_apart(world)]
    found += _out_of_order(world, witness)
    return [
        *witness.violations,
        *(Violation(*each, world.scheduler.now) for each in found),
    ]


def entries_match(world: SimulatedCluster) -> bool:
    """Whether all living nodes hold the same entries in the same order (4)."""
    entries = [node.disk.entries() for node in world.running_nodes]
    return all(held == entries[0] for held in entries)


def false_positives(world: SimulatedCluster, since: float) -> list[Violation]:
    """
    Who was called dead after *since* and lives there (promise 2).

    A copy that has ended is dead at its address. Only the few who knew the name there
    can notice that, when it is its turn to be probed: ten seconds later, perhaps.
    """
    living = {(node.name, node.address) for node in world.running_nodes}
    return [
        Violation(2, f"{who} calls {happening.member.name} dead, which lives", at)
        for at, who, happening in world.notifications_of(MemberChanged)
        if at > since and (happening.member.name, happening.member.address) in living
        if happening.member.status is Status.DEAD
    ]


def _unseen(world: SimulatedCluster) -> Iterable[tuple[int, str]]:
    """Promises 2 and 5: everyone knows everyone."""
    living = {node.name for node in world.running_nodes}
    for node in world.running_nodes:
        statuses = node.statuses()
        alive = {name for name, held in statuses.items() if held is Status.ALIVE}
        for name in sorted(living ^ alive):
            yield 5, f"{node.name} holds {name} for {statuses.get(name)}"


def _lost(
    world: SimulatedCluster, witness: InvariantChecker
) -> Iterable[tuple[int, str]]:
    """Promises 3 and 4: what was answered is kept and shown by all, under its id."""
    answers = [
        (id, f"{node.name} was told that {ask} is said")
        for node in world.nodes.values()
        for ask, id in node.sent_ids.items()
    ]
    for id, count in Counter(id for id, _ in answers).items():
        if count > 1:
            yield 4, f"{count} things said have one id, {id}"
    for node in world.running_nodes:
        for id, told in answers:
            if id not in witness.lost_entries and not node.disk.holds(id):
                yield 3, f"{told}, and {node.name} does not have it"
        known = witness.loaded_at_startup[node.hostname].union(
            witness.delivered[node.hostname]
        )
        for line in node.disk.messages:
            if line.room is not None and line.id not in known:
                yield 4, f"{node.name} has {line.text!r}, and never showed it"


def _told_apart(world: SimulatedCluster) -> Iterable[tuple[int, str]]:
    """Promise 4: all have the same entries, and no id stands for two things."""
    entries = {node.hostname: node.disk.entries() for node in world.running_nodes}
    first, *others = entries
    for name in others:
        if entries[name] != entries[first]:
            yield 4, f"{name} has other entries than {first}"
    for _, who, fork in world.notifications_of(ForkSeen):
        yield 4, f"{who} has seen an id used twice: {fork}"


def _out_of_order(
    world: SimulatedCluster, witness: InvariantChecker
) -> Iterable[tuple[int, str]]:
    """Promise 4: no answer before what it answers, in history or on a screen."""
    for question, place, ask in witness.replies:
        answer = world.nodes[place].sent_ids.get(ask)
        if answer is None:
            continue
        for node in world.running_nodes:
            places = {id: place for place, (_, id, _) in enumerate(node.disk.entries())}
            if _precedes(places, answer, question):
                yield 4, f"{node.name} keeps {ask!r} before what it answers"
            shown = list(witness.delivered[node.hostname].values())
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


FORGED_PREFIX = "forged: "
"""How every text begins that somebody said in another's name."""

KNOWN = 20.0
"""Seconds after which nobody who is awake holds somebody alive who is not, or from whom
nothing gets there."""

ALONE = 10.0
"""Seconds after which somebody who reaches nobody has to say so."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A promise that was not kept."""

    guarantee: int
    description: str
    at: float
    """Virtual seconds."""

    def __str__(self) -> str:
        return f"promise {self.guarantee} at {self.at:.3f} s: {self.description}"


class InvariantChecker:
    """Stands beside every node (``World.watch``); the script says what it did."""

    def __init__(self, world: SimulatedCluster) -> None:
        self.violations: list[Violation] = []
        self.lost_entries: set[EntryId] = set()
        """What no disk holds any more: nobody can be asked for it."""
        self.replies: list[tuple[EntryId, str, Hashable]] = []
        """Answers given: what was answered, where, and how that is asked for."""
        self.links_may_drop_until: dict[str, float] = {}
        """Where links may end without a word, crashed or cut off; until when."""
        self.delivered: dict[str, dict[EntryId, ChatMessage]] = defaultdict(dict)
        """What was shown at each place since it has its disk, in order."""
        self.loaded_at_startup: dict[str, set[EntryId]] = defaultdict(set)
        """What was on that disk when a process began: it is read from there."""
        self._world = world
        self._robbed: set[str] = set()
        """Whose disk has lost something: they may have told of it before."""
        self._since: dict[tuple[str, str], float] = {}
        """Since when something has been so of some node."""

    # --- at each step ---------------------------------------------------------

    def node_started(self, node: SimulatedNode) -> None:
        """A process starts: what its disk has can be read."""
        self.loaded_at_startup[node.hostname] |= {
            line.id for line in node.disk.messages
        }

    def messages_delivered(
        self, node: SimulatedNode, lines: tuple[ChatMessage, ...]
    ) -> None:
        """Promises 3, 4 and 7: on disk before it is shown, once, and not forged."""
        seen = self.delivered[node.hostname]
        for line in lines:
            if not node.disk.holds(line.id):
                self._note(3, f"{node.name} shows {line.text!r}, which no disk holds")
            if line.id in seen:
                self._note(4, f"{node.name} shows {line.text!r} twice")
            if line.text.startswith(FORGED_PREFIX):
                self._note(7, f"{node.name} shows what was never said: {line.text!r}")
            seen[line.id] = line

    def send_acknowledged(
        self, node: SimulatedNode, ask: Hashable, id: EntryId
    ) -> None:
        """Promise 3: what is answered as said is on disk."""
        if not node.disk.holds(id):
            self._note(3, f"{node.name} says that {ask} is said, and it is on no disk")

    def send_refused(self, node: SimulatedNode, ask: Hashable, why: str) -> None:
        """Promise 6: who is told that the disk is full, or fails, has such a disk."""
        if why != node.disk.write_error:
            self._note(6, f"{node.name} refuses {ask}: {why!r}, and it is not so")

    def notified(self, node: SimulatedNode, happening: object) -> None:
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

    def _called(self, name: str) -> list[SimulatedNode]:
        """The machine of that name; two, while its folder runs twice."""
        return [node for node in self._world.nodes.values() if node.name == name]

    def _may_part(self, node: SimulatedNode) -> bool:
        """Whether links to that name may end without a word now."""
        until = (
            self.links_may_drop_until.get(one.hostname, -inf)
            for one in self._called(node.name)
        )
        return self._world.scheduler.now <= max(until)

    def disk_replaced(self, node: SimulatedNode) -> None:
        """Its disk was changed for another: what it shows begins anew."""
        self.delivered[node.hostname], self.loaded_at_startup[node.hostname] = {}, set()
        self._robbed.add(node.name)

    def unsynced_writes_lost(self, node: SimulatedNode) -> None:
        """The last that was on its disk is gone: it may be shown again."""
        self._robbed.add(node.name)
        place, holds = node.hostname, node.disk.holds
        self.delivered[place] = {
            id: x for id, x in self.delivered[place].items() if holds(id)
        }
        self.loaded_at_startup[place] = set(
            filter(holds, self.loaded_at_startup[place])
        )

    # --- now and then ---------------------------------------------------------

    def check_member_lists(self) -> None:
        """
        Promises 2 and 6: who is gone is known to be, and who is cut off, and who is
        alone knows it.
        """
        nodes = self._world.nodes.values()
        names = dict.fromkeys(node.name for node in nodes)
        living = {node.name for node in self._world.running_nodes}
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

    def _held_alive(self, node: SimulatedNode) -> list[str]:
        """The others that *node* holds alive; nobody, if it stood still lately."""
        if not node.is_running or node.host.was_stopped_since(
            self._world.scheduler.now - ALONE
        ):
            return []
        alive = Status.ALIVE
        statuses = node.statuses().items()
        return [name for name, held in statuses if held is alive and name != node.name]

    def _within_reach(self, node: SimulatedNode) -> list[SimulatedNode]:
        """Whom something may come from, over others too; *node* among them."""
        near, living = [node], self._world.running_nodes
        for here in near:
            near += [
                one for one in living if one not in near and self._hears(here, one)
            ]
        return near

    def _hears(self, node: SimulatedNode, other: SimulatedNode) -> bool:
        """Who is refused by a firewall is answered."""
        network, ends = self._world.network, (node.hostname, other.hostname)
        passes = network.is_reachable(*ends) or network.is_reachable(*reversed(ends))
        return passes or network.rejects(*ends)

    def _lasts(self, what: str, node: SimulatedNode, is_so: bool) -> float:
        """Seconds for which *what* has been so of *node*."""
        now = self._world.scheduler.now
        if not is_so:
            self._since.pop((what, node.hostname), None)
        return (
            now - self._since.setdefault((what, node.hostname), now) if is_so else 0.0
        )

    def _note(self, promise: int, what: str) -> None:
        self.violations.append(Violation(promise, what, self._world.scheduler.now))
