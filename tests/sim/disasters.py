"""
Random disasters: what befalls a few nodes is drawn from a seed.

    broken = Disaster(seed=17).play()

The script is drawn apart from the network's chances: a change to the protocol does
not change what happens to it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from functools import partial
from hashlib import sha256
from itertools import count
from math import inf
from random import Random
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode

from gossipchat.chat.messages import Said
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.run import seal_run
from gossipchat.replication.events import LinkOpened
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire.frames import Runs
from tests.sim.disk import COMMIT, Disk, FragileDisk
from tests.sim.network import Weather
from tests.sim.promises import (
    FORGED,
    Broken,
    Witness,
    broken_promises,
    same_entries,
    wrong_verdicts,
)
from tests.sim.world import EPOCH_MS, Node, World

# --- What may happen to a few nodes, each drawn from the disaster's chance.


Mishap = Callable[["Disaster"], None]

HOURS = 7_200_000
"""Milliseconds by which a clock may be wrong, either way."""


def say(disaster: Disaster) -> None:
    """Somebody says something, "ok" now and then."""
    node, number = disaster.someone(), next(disaster.asks)
    text = disaster.chance.choice(["ok", f"line {number}"])
    disaster.world.say(node.place, text, ask=number)


def answer(disaster: Disaster) -> None:
    """Somebody answers the last line of another that he sees."""
    node = disaster.someone()
    heard = [
        line.id
        for line in disaster.witness.seen[node.place].values()
        if line.room is not None and line.id.author != node.key
    ]
    if heard:
        number = next(disaster.asks)
        disaster.witness.threads.append((heard[-1], node.place, number))
        disaster.world.say(node.place, f"answer {number}", ask=number)


# --- machines -----------------------------------------------------------------


def crash(disaster: Disaster) -> None:
    """kill -9."""
    if len(disaster.world.living) > 2:
        disaster.end(disaster.someone())


def lose_power(disaster: Disaster) -> None:
    """A machine goes off, and what it had not synced may be gone."""
    if len(disaster.world.living) > 2:
        node = disaster.someone()
        disaster.part([node.place])
        disaster.world.lose_power(node.place)
        disaster.witness.lost_some(node)
        disaster.count_losses()


def leave(disaster: Disaster) -> None:
    """Somebody leaves as one should, and may come back."""
    if len(disaster.world.living) > 2:
        node = disaster.someone()
        disaster.world.leave(node.place)
        if not node.left:  # it stood still, and was ended
            disaster.part([node.place])
        elif isinstance(node.disk, FragileDisk):
            node.disk.close()


def restart(disaster: Disaster) -> None:
    """The first that is down starts again, if its disk can be read."""
    for node in disaster.world.nodes.values():
        if not (node.alive or node.disk.fails or node.place in disaster.over):
            disaster.start(node)
            return


def pause(disaster: Disaster) -> None:
    """A process stands still for some seconds."""
    node = disaster.someone()
    lasts = disaster.chance.uniform(0.3, 12.0)
    disaster.world.pause(node.place)
    disaster.world.heap.after(lasts, partial(disaster.world.resume, node.place))


def end_for_good(disaster: Disaster) -> None:
    """One machine ends for good, and its disk with it."""
    if disaster.over <= {disaster.copy} and len(disaster.world.living) > 3:
        disaster.end_for_good(disaster.someone())


# --- the network --------------------------------------------------------------


def cut(disaster: Disaster) -> None:
    """Some are cut off from the others: one, or half."""
    disaster.world.cut(*_sides(disaster))


def reject(disaster: Disaster) -> None:
    """The same by a firewall that refuses who dials."""
    disaster.world.reject(*_sides(disaster))


def cut_one_way(disaster: Disaster) -> None:
    """One does not hear another any more, who hears it."""
    names = list(disaster.world.nodes)
    disaster.part(names, ends=False)
    source, target = disaster.chance.sample(names, 2)
    disaster.world.cut_one_way(source, target)


def _sides(disaster: Disaster) -> tuple[list[str], list[str]]:
    names, chance = list(disaster.world.nodes), disaster.chance
    side = chance.sample(names, chance.choice([1, len(names) // 2]))
    disaster.part(names, ends=False)
    return side, [name for name in names if name not in side]


# --- clocks and disks ---------------------------------------------------------


def set_clock(disaster: Disaster) -> None:
    """Somebody's clock is an hour or two off from now on."""
    disaster.someone().wall_ahead_ms = disaster.chance.randrange(-HOURS, HOURS)


def fill_disk(disaster: Disaster) -> None:
    """Nothing can be written on somebody's disk."""
    disaster.someone().disk.full = True


def fail_disk(disaster: Disaster) -> None:
    """Nothing can be written on somebody's disk, nor read."""
    disaster.someone().disk.fails = True


def slow_disk(disaster: Disaster) -> None:
    """Somebody's disk takes its time from now on: up to three seconds a commit."""
    disaster.someone().disk.takes = disaster.chance.choice([0.05, 0.5, 3.0])


def back_up(disaster: Disaster) -> None:
    """Somebody makes a backup, if the disk can be read."""
    node = disaster.someone()
    if not node.disk.fails:
        disaster.backups[node.place] = deepcopy(node.disk)


def restore(disaster: Disaster) -> None:
    """Somebody's disk breaks, and an old copy takes its place."""
    for place, disk in disaster.backups.items():
        node = disaster.world.nodes[place]
        if node.alive and len(disaster.world.living) > 2:
            disaster.end(node)
            node.disk = deepcopy(disk)
            disaster.witness.new_disk(node)
            disaster.count_losses()
            disaster.start(node)
            return


def run_twice(disaster: Disaster) -> None:
    """Somebody's folder is copied to another machine, and runs there as well."""
    node = disaster.someone()
    if disaster.copy is None and not node.disk.trouble:
        disaster.copy = f"{node.name}-again"
        disaster.world.run_twice(node.place, disaster.copy)


# --- people -------------------------------------------------------------------


def forge(disaster: Disaster) -> None:
    """Somebody with the cluster's key speaks in the name of another."""
    victim, target = disaster.someone(), disaster.someone()
    disaster.forgeries += 1
    forger = Forger(disaster.forgeries)
    cables = disaster.world.cables
    cables.connect(forger, target)
    feed = FeedId(victim.key, disaster.chance.getrandbits(64))
    text = f"{FORGED}{disaster.forgeries}"
    for link in forger.links:
        cables.send(link, (Runs((forger.run(feed, text),)),))
        cables.end(link, "bye")


# --- A random disaster: what befalls a few nodes is drawn from a seed, then all is well
# again, and the promises must have been kept.


ROUGH = Weather(latency=0.002, jitter=0.01, loss=0.02, duplication=0.02)
PATIENCE = 120.0
"""Seconds after which the end is not waited for any more."""
QUIET = 15.0
"""Seconds at the end in which nothing happens, and nobody may be called dead."""
SEE_ALL = 5.0
"""Seconds after which all see all again, at most: on a rough network a few periods."""
SAME_ENTRIES = 8.0
"""The same for what was said meanwhile; slow disks have three seconds of work left."""
ROOM = 40.0
"""More of them where a disk was full or failed until then: it is tried again now and
then."""
COPY_ENDS = 5.0
"""Seconds after the end of a copy in which its name may be called dead: where others
knew it nobody is any more, until its other machine has proven where that is."""
LINKS_END = 30.0
"""Seconds until all links have ended that a crash or a cut has broken, and whoever
stood still meanwhile knows it."""
STEP = 0.5
"""Seconds between two looks at a condition that costs something to find out."""


class Disaster:
    """
    One world with its script.

    Args:
        seed: what happens, and how the network behaves.
        size: nodes, at least 3.
        steps: things that happen, some 2 s apart.
        script: what may happen, and how often next to the others; else ``SCRIPT``.
        settings: more of what ``World`` takes.
    """

    def __init__(
        self,
        seed: int,
        *,
        size: int = 5,
        steps: int = 25,
        script: Mapping[Mishap, int] | None = None,
        **settings: Any,
    ) -> None:
        self.world = World(seed, ROUGH, disks=FragileDisk, **settings)
        self.witness = self.world.watch = Witness(self.world)
        self.chance = Random(f"disaster {seed}")
        self.backups: dict[str, Disk] = {}
        """Old disks, by the machine's place."""
        self.copy: str | None = None
        """The machine on which a folder ran as well as on its own."""
        self.over: set[str | None] = set()
        """Machines that have ended for good."""
        self.forgeries = 0
        self._script = script or SCRIPT
        self._size, self._steps = size, steps
        self.asks = count(1)
        """By which what is said can be asked for."""
        self._room_since = -ROOM
        self._copy_ended = -COPY_ENDS

    def play(self) -> list[Broken]:
        """Let it happen; what was promised and not kept, or nothing."""
        try:
            self.world.start_all(self._size)
            self.world.wait(self.world.all_see_all, 10)
            for _ in range(self._steps):
                weights = self._script.values()
                (happen,) = self.chance.choices([*self._script], [*weights])
                happen(self)
                self.witness.look()
                self.world.run(self.chance.uniform(0.0, 4.0))
                self.witness.look()
            return self._end()
        except Exception as error:  # whatever a mutant does: it stopped a node
            at = self.world.heap.now
            return [Broken(7, f"a node was stopped by {error!r}", at)]

    def _end(self) -> list[Broken]:
        world = self.world
        self.heal()
        self.make_room()
        self.end_copy()
        for node in world.nodes.values():
            node.disk.takes = COMMIT
            world.resume(node.place)
            if not node.alive and node.place not in self.over:
                self.start(node)
        lacked_room = world.heap.now < self._room_since + ROOM
        copied = world.heap.now < self._copy_ended + COPY_ENDS
        late = self._recover(
            seen_within=SEE_ALL + copied * COPY_ENDS,
            told_within=SAME_ENTRIES + lacked_room * ROOM,
        )
        since = max(world.heap.now, self._copy_ended + COPY_ENDS)
        world.run(QUIET)
        broken = broken_promises(world, self.witness)
        return [*late, *broken, *wrong_verdicts(world, since)]

    def _recover(self, seen_within: float, told_within: float) -> list[Broken]:
        """Let time pass until all is well; promise 5: what took too long."""
        world, late = self.world, list[Broken]()
        began = world.heap.now
        awaited = {
            "all see all": (world.all_see_all, seen_within),
            "all have the same entries": (lambda: same_entries(world), told_within),
        }
        while awaited and world.heap.now < began + PATIENCE:
            took = world.heap.now - began
            for what in [what for what, (holds, _) in awaited.items() if holds()]:
                _, limit = awaited.pop(what)
                if took > limit:
                    told = f"{what} only after {took:.1f} s"
                    late.append(Broken(5, told, world.heap.now))
            world.run(STEP)
        return late

    # --- for what happens -----------------------------------------------------

    def someone(self) -> Node:
        """Any node whose process lives."""
        return self.chance.choice(self.world.living)

    def start(self, node: Node) -> None:
        """
        Again. The others may know its name where its copy runs, or ran: if a power cut
        took its memory of them as well, its user names a seed.
        """
        twins = self._twins()
        lost = node in twins and not node.disk.members
        others = [other.place for other in self.world.living if other not in twins]
        self.world.start(node.place, others[:1] if lost else ())

    def end(self, node: Node) -> None:
        """kill -9."""
        self.part([node.place])
        self.world.crash(node.place)

    def end_for_good(self, node: Node) -> None:
        """It ends for good, and its disk with it."""
        self.over.add(node.place)
        self.end(node)
        node.disk = FragileDisk()
        self.witness.new_disk(node)
        self.count_losses()

    def end_copy(self) -> None:
        """If both run, or might: the copy ends for good."""
        twins = self._twins()
        if twins and not self.over & {node.place for node in twins}:
            self._copy_ended = self.world.heap.now
            self.end_for_good(twins[-1])

    def _twins(self) -> list[Node]:
        """The two machines on which one folder runs, or ran, the copy last."""
        if self.copy is None:
            return []
        copy = self.world.nodes[self.copy]
        return [node for node in self.world.nodes.values() if node.key == copy.key]

    def part(self, places: Sequence[str], ends: bool = True) -> None:
        """Links of *places* may end without a word; *ends*: what did it is over."""
        until = self.world.heap.now + LINKS_END if ends else inf
        for place in places:
            known = self.witness.partings.get(place, 0.0)
            self.witness.partings[place] = max(known, until)

    def heal(self) -> None:
        """All that was cut is whole."""
        for place, until in self.witness.partings.items():
            if until == inf:
                self.witness.partings[place] = self.world.heap.now + LINKS_END
        self.world.heal()

    def make_room(self) -> None:
        """No disk is full, or fails."""
        for node in self.world.nodes.values():
            if node.disk.trouble:
                node.disk.full = node.disk.fails = False
                self._room_since = self.world.heap.now

    def count_losses(self) -> None:
        """What was said, and no disk holds now."""
        nodes = self.world.nodes.values()
        said: list[EntryId] = [id for node in nodes for id in node.answers.values()]
        self.witness.gone.update(
            id for id in said if not any(node.disk.holds(id) for node in nodes)
        )


FIRST_SCRIPT: dict[Mishap, int] = {
    say: 10,
    answer: 6,
    crash: 3,
    leave: 1,
    restart: 4,
    cut: 2,
    Disaster.heal: 2,
    set_clock: 1,
    fill_disk: 1,
    Disaster.make_room: 1,
    back_up: 1,
    restore: 1,
    end_for_good: 1,
    forge: 1,
}
"""What may happen, and how often next to the others; as the first seeds had it."""

SECOND_SCRIPT: dict[Mishap, int] = {
    **FIRST_SCRIPT,
    lose_power: 2,
    pause: 3,
    reject: 1,
    cut_one_way: 1,
    slow_disk: 1,
}
"""The same with all that ``World`` knew of next."""


THIRD_SCRIPT = SECOND_SCRIPT | {fail_disk: 1, run_twice: 1, Disaster.end_copy: 1}
"""The same with disks that can't be read, and folders that run twice."""

SCRIPT = THIRD_SCRIPT
"""All that it knows of."""


class Forger:
    """Has links, and a key that is nobody's."""

    def __init__(self, number: int) -> None:
        self.place = f"forger {number}"
        self.has_log = True
        seed = sha256(f"forger {number}".encode()).digest()
        self._signing = Ed25519PrivateKey.from_private_bytes(seed)
        self.key = AuthorKey(self._signing.public_key().public_bytes_raw())
        self.links: list[int] = []

    def feed(self, event: object) -> None:
        """Remember the link; nothing that is said over it matters."""
        if isinstance(event, LinkOpened):
            self.links.append(event.link)

    def run(self, feed: FeedId, text: str) -> bytes:
        """A run of *feed* with one line, under the forger's own seal."""
        body = encode(Said("anybody", text, room="lobby"))
        entry = Entry(EPOCH_MS << 16, EPOCH_MS, (), "say", body)
        return seal_run(self._signing, feed, 1, GENESIS, [entry.encode()]).encoded
