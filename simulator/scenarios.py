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

from gossipchat.chat.messages import MessageBody
from gossipchat.log.batch import sign_batch
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.replication.events import LinkOpened
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire.frames import Batches
from simulator.cluster import EPOCH_MS, SimulatedCluster, SimulatedNode
from simulator.disk import COMMIT_LATENCY, SimulatedDisk, WriteBackDisk
from simulator.invariants import (
    FORGED_PREFIX,
    InvariantChecker,
    Violation,
    check_final_state,
    entries_match,
    false_positives,
)
from simulator.network import NetworkConditions

# --- What may happen to a few nodes, each drawn from the disaster's chance.


Action = Callable[["FaultScenario"], None]

HOURS = 7_200_000
"""Milliseconds by which a clock may be wrong, either way."""


def say(disaster: FaultScenario) -> None:
    """Somebody says something, "ok" now and then."""
    node, number = disaster.random_node(), next(disaster.request_ids)
    text = disaster.rng.choice(["ok", f"line {number}"])
    disaster.cluster.say(node.hostname, text, request_id=number)


def reply(disaster: FaultScenario) -> None:
    """Somebody answers the last line of another that he sees."""
    node = disaster.random_node()
    heard = [
        line.id
        for line in disaster.checker.delivered[node.hostname].values()
        if line.room is not None and line.id.author != node.key
    ]
    if heard:
        number = next(disaster.request_ids)
        disaster.checker.replies.append((heard[-1], node.hostname, number))
        disaster.cluster.say(node.hostname, f"answer {number}", request_id=number)


# --- machines -----------------------------------------------------------------


def crash(disaster: FaultScenario) -> None:
    """kill -9."""
    if len(disaster.cluster.running_nodes) > 2:
        disaster.kill(disaster.random_node())


def lose_power(disaster: FaultScenario) -> None:
    """A machine goes off, and what it had not synced may be gone."""
    if len(disaster.cluster.running_nodes) > 2:
        node = disaster.random_node()
        disaster.allow_link_drops([node.hostname])
        disaster.cluster.lose_power(node.hostname)
        disaster.checker.unsynced_writes_lost(node)
        disaster.record_lost_entries()


def leave(disaster: FaultScenario) -> None:
    """Somebody leaves as one should, and may come back."""
    if len(disaster.cluster.running_nodes) > 2:
        node = disaster.random_node()
        disaster.cluster.leave(node.hostname)
        if not node.has_left:  # it stood still, and was ended
            disaster.allow_link_drops([node.hostname])
        elif isinstance(node.disk, WriteBackDisk):
            node.disk.close()


def restart(disaster: FaultScenario) -> None:
    """The first that is down starts again, if its disk can be read."""
    for node in disaster.cluster.nodes.values():
        if not (
            node.is_running
            or node.disk.is_failing
            or node.hostname in disaster.destroyed
        ):
            disaster.start(node)
            return


def pause(disaster: FaultScenario) -> None:
    """A process stands still for some seconds."""
    node = disaster.random_node()
    lasts = disaster.rng.uniform(0.3, 12.0)
    disaster.cluster.pause(node.hostname)
    disaster.cluster.scheduler.call_later(
        lasts, partial(disaster.cluster.resume, node.hostname)
    )


def destroy_host(disaster: FaultScenario) -> None:
    """One machine ends for good, and its disk with it."""
    if (
        disaster.destroyed <= {disaster.clone_hostname}
        and len(disaster.cluster.running_nodes) > 3
    ):
        disaster.destroy(disaster.random_node())


# --- the network --------------------------------------------------------------


def partition(disaster: FaultScenario) -> None:
    """Some are cut off from the others: one, or half."""
    disaster.cluster.partition(*_sides(disaster))


def reject(disaster: FaultScenario) -> None:
    """The same by a firewall that refuses who dials."""
    disaster.cluster.reject(*_sides(disaster))


def partition_one_way(disaster: FaultScenario) -> None:
    """One does not hear another any more, who hears it."""
    names = list(disaster.cluster.nodes)
    disaster.allow_link_drops(names, ends=False)
    source, target = disaster.rng.sample(names, 2)
    disaster.cluster.partition_one_way(source, target)


def _sides(disaster: FaultScenario) -> tuple[list[str], list[str]]:
    names, chance = list(disaster.cluster.nodes), disaster.rng
    side = chance.sample(names, chance.choice([1, len(names) // 2]))
    disaster.allow_link_drops(names, ends=False)
    return side, [name for name in names if name not in side]


# --- clocks and disks ---------------------------------------------------------


def skew_clock(disaster: FaultScenario) -> None:
    """Somebody's clock is an hour or two off from now on."""
    disaster.random_node().clock_offset_ms = disaster.rng.randrange(-HOURS, HOURS)


def fill_disk(disaster: FaultScenario) -> None:
    """Nothing can be written on somebody's disk."""
    disaster.random_node().disk.is_full = True


def fail_disk(disaster: FaultScenario) -> None:
    """Nothing can be written on somebody's disk, nor read."""
    disaster.random_node().disk.is_failing = True


def slow_disk(disaster: FaultScenario) -> None:
    """Somebody's disk takes its time from now on: up to three seconds a commit."""
    disaster.random_node().disk.latency = disaster.rng.choice([0.05, 0.5, 3.0])


def back_up(disaster: FaultScenario) -> None:
    """Somebody makes a backup, if the disk can be read."""
    node = disaster.random_node()
    if not node.disk.is_failing:
        disaster.backups[node.hostname] = deepcopy(node.disk)


def restore(disaster: FaultScenario) -> None:
    """Somebody's disk breaks, and an old copy takes its place."""
    for place, disk in disaster.backups.items():
        node = disaster.cluster.nodes[place]
        if node.is_running and len(disaster.cluster.running_nodes) > 2:
            disaster.kill(node)
            node.disk = deepcopy(disk)
            disaster.checker.disk_replaced(node)
            disaster.record_lost_entries()
            disaster.start(node)
            return


def start_clone(disaster: FaultScenario) -> None:
    """Somebody's folder is copied to another machine, and runs there as well."""
    node = disaster.random_node()
    if disaster.clone_hostname is None and not node.disk.write_error:
        disaster.clone_hostname = f"{node.name}-again"
        disaster.cluster.start_clone(node.hostname, disaster.clone_hostname)


# --- people -------------------------------------------------------------------


def forge(disaster: FaultScenario) -> None:
    """Somebody with the cluster's key speaks in the name of another."""
    victim, target = disaster.random_node(), disaster.random_node()
    disaster.forgeries += 1
    forger = Forger(disaster.forgeries)
    cables = disaster.cluster.links
    cables.connect(forger, target)
    feed = FeedId(victim.key, disaster.rng.getrandbits(64))
    text = f"{FORGED_PREFIX}{disaster.forgeries}"
    for link in forger.links:
        cables.send(link, (Batches((forger.forge_batch(feed, text),)),))
        cables.close(link, "bye")


# --- A random disaster: what befalls a few nodes is drawn from a seed, then all is well
# again, and the promises must have been kept.


LOSSY_NETWORK = NetworkConditions(
    latency=0.002, jitter=0.01, loss=0.02, duplication=0.02
)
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


class FaultScenario:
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
        script: Mapping[Action, int] | None = None,
        **settings: Any,
    ) -> None:
        self.cluster = SimulatedCluster(
            seed, LOSSY_NETWORK, disk_class=WriteBackDisk, **settings
        )
        self.checker = self.cluster.observer = InvariantChecker(self.cluster)
        self.rng = Random(f"disaster {seed}")
        self.backups: dict[str, SimulatedDisk] = {}
        """Old disks, by the machine's place."""
        self.clone_hostname: str | None = None
        """The machine on which a folder ran as well as on its own."""
        self.destroyed: set[str | None] = set()
        """Machines that have ended for good."""
        self.forgeries = 0
        self._script = script or SCRIPT
        self._size, self._steps = size, steps
        self.request_ids = count(1)
        """By which what is said can be asked for."""
        self._room_since = -ROOM
        self._copy_ended = -COPY_ENDS

    def run(self) -> list[Violation]:
        """Let it happen; what was promised and not kept, or nothing."""
        try:
            self.cluster.start_all(self._size)
            self.cluster.run_until(self.cluster.membership_converged, 10)
            for _ in range(self._steps):
                weights = self._script.values()
                (happen,) = self.rng.choices([*self._script], [*weights])
                happen(self)
                self.checker.check_member_lists()
                self.cluster.run(self.rng.uniform(0.0, 4.0))
                self.checker.check_member_lists()
            return self._end()
        except Exception as error:  # whatever a mutant does: it stopped a node
            at = self.cluster.scheduler.now
            return [Violation(7, f"a node was stopped by {error!r}", at)]

    def _end(self) -> list[Violation]:
        world = self.cluster
        self.heal()
        self.repair_disks()
        self.destroy_clone()
        for node in world.nodes.values():
            node.disk.latency = COMMIT_LATENCY
            world.resume(node.hostname)
            if not node.is_running and node.hostname not in self.destroyed:
                self.start(node)
        lacked_room = world.scheduler.now < self._room_since + ROOM
        copied = world.scheduler.now < self._copy_ended + COPY_ENDS
        late = self._recover(
            seen_within=SEE_ALL + copied * COPY_ENDS,
            told_within=SAME_ENTRIES + lacked_room * ROOM,
        )
        since = max(world.scheduler.now, self._copy_ended + COPY_ENDS)
        world.run(QUIET)
        broken = check_final_state(world, self.checker)
        return [*late, *broken, *false_positives(world, since)]

    def _recover(self, seen_within: float, told_within: float) -> list[Violation]:
        """Let time pass until all is well; promise 5: what took too long."""
        world, late = self.cluster, list[Violation]()
        began = world.scheduler.now
        awaited = {
            "all see all": (world.membership_converged, seen_within),
            "all have the same entries": (lambda: entries_match(world), told_within),
        }
        while awaited and world.scheduler.now < began + PATIENCE:
            took = world.scheduler.now - began
            for what in [what for what, (holds, _) in awaited.items() if holds()]:
                _, limit = awaited.pop(what)
                if took > limit:
                    told = f"{what} only after {took:.1f} s"
                    late.append(Violation(5, told, world.scheduler.now))
            world.run(STEP)
        return late

    # --- for what happens -----------------------------------------------------

    def random_node(self) -> SimulatedNode:
        """Any node whose process lives."""
        return self.rng.choice(self.cluster.running_nodes)

    def start(self, node: SimulatedNode) -> None:
        """
        Again. The others may know its name where its copy runs, or ran: if a power cut
        took its memory of them as well, its user names a seed.
        """
        twins = self._twins()
        lost = node in twins and not node.disk.members
        others = [
            other.hostname for other in self.cluster.running_nodes if other not in twins
        ]
        self.cluster.start(node.hostname, others[:1] if lost else ())

    def kill(self, node: SimulatedNode) -> None:
        """kill -9."""
        self.allow_link_drops([node.hostname])
        self.cluster.crash(node.hostname)

    def destroy(self, node: SimulatedNode) -> None:
        """It ends for good, and its disk with it."""
        self.destroyed.add(node.hostname)
        self.kill(node)
        node.disk = WriteBackDisk()
        self.checker.disk_replaced(node)
        self.record_lost_entries()

    def destroy_clone(self) -> None:
        """If both run, or might: the copy ends for good."""
        twins = self._twins()
        if twins and not self.destroyed & {node.hostname for node in twins}:
            self._copy_ended = self.cluster.scheduler.now
            self.destroy(twins[-1])

    def _twins(self) -> list[SimulatedNode]:
        """The two machines on which one folder runs, or ran, the copy last."""
        if self.clone_hostname is None:
            return []
        copy = self.cluster.nodes[self.clone_hostname]
        return [node for node in self.cluster.nodes.values() if node.key == copy.key]

    def allow_link_drops(self, places: Sequence[str], ends: bool = True) -> None:
        """Links of *places* may end without a word; *ends*: what did it is over."""
        until = self.cluster.scheduler.now + LINKS_END if ends else inf
        for place in places:
            known = self.checker.links_may_drop_until.get(place, 0.0)
            self.checker.links_may_drop_until[place] = max(known, until)

    def heal(self) -> None:
        """All that was cut is whole."""
        for place, until in self.checker.links_may_drop_until.items():
            if until == inf:
                self.checker.links_may_drop_until[place] = (
                    self.cluster.scheduler.now + LINKS_END
                )
        self.cluster.heal()

    def repair_disks(self) -> None:
        """No disk is full, or fails."""
        for node in self.cluster.nodes.values():
            if node.disk.write_error:
                node.disk.is_full = node.disk.is_failing = False
                self._room_since = self.cluster.scheduler.now

    def record_lost_entries(self) -> None:
        """What was said, and no disk holds now."""
        nodes = self.cluster.nodes.values()
        said: list[EntryId] = [id for node in nodes for id in node.sent_ids.values()]
        self.checker.lost_entries.update(
            id for id in said if not any(node.disk.holds(id) for node in nodes)
        )


FIRST_SCRIPT: dict[Action, int] = {
    say: 10,
    reply: 6,
    crash: 3,
    leave: 1,
    restart: 4,
    partition: 2,
    FaultScenario.heal: 2,
    skew_clock: 1,
    fill_disk: 1,
    FaultScenario.repair_disks: 1,
    back_up: 1,
    restore: 1,
    destroy_host: 1,
    forge: 1,
}
"""What may happen, and how often next to the others; as the first seeds had it."""

SECOND_SCRIPT: dict[Action, int] = {
    **FIRST_SCRIPT,
    lose_power: 2,
    pause: 3,
    reject: 1,
    partition_one_way: 1,
    slow_disk: 1,
}
"""The same with all that ``World`` knew of next."""


THIRD_SCRIPT = SECOND_SCRIPT | {
    fail_disk: 1,
    start_clone: 1,
    FaultScenario.destroy_clone: 1,
}
"""The same with disks that can't be read, and folders that run twice."""

SCRIPT = THIRD_SCRIPT
"""All that it knows of."""


class Forger:
    """Has links, and a key that is nobody's."""

    def __init__(self, number: int) -> None:
        self.hostname = f"forger {number}"
        self.has_log = True
        seed = sha256(f"forger {number}".encode()).digest()
        self._signing = Ed25519PrivateKey.from_private_bytes(seed)
        self.key = AuthorKey(self._signing.public_key().public_bytes_raw())
        self.links: list[int] = []

    def handle(self, event: object) -> None:
        """Remember the link; nothing that is said over it matters."""
        if isinstance(event, LinkOpened):
            self.links.append(event.link)

    def forge_batch(self, feed: FeedId, text: str) -> bytes:
        """A run of *feed* with one line, under the forger's own seal."""
        body = encode(MessageBody("anybody", text, room="lobby"))
        entry = Entry(EPOCH_MS << 16, EPOCH_MS, (), "say", body)
        return sign_batch(self._signing, feed, 1, GENESIS, [entry.encode()]).encoded
