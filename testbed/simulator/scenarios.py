"""
Random fault scenarios, each of which is determined by a seed.

A scenario starts a small cluster and performs a series of random actions, such as
sending a message, crashing a node or filling a disk. It then repairs every fault, waits
for the cluster to recover and returns any violations of gossipchat's guarantees::

    violations = FaultScenario(seed=17).run()

The actions are drawn from their own random number generator, separate from the
network's. A protocol change that sends more or fewer packets therefore does not change
which faults a seed injects.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from itertools import count
from random import Random
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack

from gossipchat.base.types import AuthorKey, FeedId, Reference
from gossipchat.chat.model.bodies import Edit, Redaction, Say
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.cluster.log.batch import sign_batch
from gossipchat.cluster.log.entry import GENESIS, Entry
from gossipchat.cluster.replication.events import LinkOpened
from gossipchat.cluster.wire.frames import Batches
from testbed.simulator.cluster import EPOCH_MS, SimulatedCluster, SimulatedNode
from testbed.simulator.delivery import DeliveryChecker
from testbed.simulator.disk import (
    COMMIT_LATENCY,
    Fingerprint,
    SimulatedDisk,
)
from testbed.simulator.invariants import (
    FORGED_PREFIX,
    CausalReply,
    Guarantee,
    InvariantChecker,
    Violation,
    check_final_state,
    entries_match,
    false_positives,
)
from testbed.simulator.network import NetworkConditions

Action = Callable[["FaultScenario"], None]
"""One step of a scenario. It does nothing if its preconditions are not met."""

LOSSY_NETWORK = NetworkConditions(
    latency=0.002, jitter=0.01, loss=0.02, duplication=0.02
)

UNIQUE_PREFIX = "secret "
"""The start of each text that occurs only once in a scenario."""

YEAR = 31_556_952

MAX_CLOCK_SKEW_MS = 2 * 3600 * 1000
"""Maximum error of a skewed wall clock, in either direction."""

CLOCK_ERRORS = (5, 90, 3 * 3600, 2 * 86_400, 400 * 86_400, 50 * YEAR, 90 * YEAR)
"""Seconds by which a broken wall clock is ahead or behind."""

CPU_SHARES = (0.01, 0.03, 0.1)
"""Fractions of a core that an overloaded node gets. An idle node needs about 0.003."""

CPU_WAITS = (0.0, 0.1, 0.3)
"""Maximum seconds for which an overloaded node waits each time that it wakes up."""

MEMBERSHIP_DEADLINE = 5.0
"""Seconds after the repairs within which all member lists must be correct. This allows
for a few probe periods on a lossy network."""

REPLICATION_DEADLINE = 8.0
"""Seconds after the repairs within which all nodes must have the same entries. A slow
disk may still have three seconds of work queued."""

DISK_REPAIR_GRACE = 40.0
"""Seconds added to the replication deadline if a disk was repaired recently, because a
node only retries failed writes occasionally."""

CLONE_GRACE = 5.0
"""Seconds after a clone is destroyed during which its name may be declared dead. Nodes
that knew the name at the clone's address need time to verify the original's address."""

LINK_DROP_GRACE = 30.0
"""Seconds after a crash or partition by which every broken link has timed out and even
a paused node has noticed."""

RECOVERY_TIMEOUT = 120.0
"""Seconds after which a scenario stops waiting for the cluster to recover."""

QUIET_PERIOD = 15.0
"""Seconds without faults at the end, in which no running node may be declared dead."""

IN_TRANSIT_GRACE = 2.0
"""Seconds that the final check waits for entries that are still in transit."""

POLL_INTERVAL = 0.5
"""Seconds between checks for recovery, which are too slow to run after every event."""


class FaultScenario:
    """
    A simulated cluster and a random sequence of actions to perform on it.

    Args:
        seed: The seed for both the actions and the network.
        size: The number of nodes, which must be at least 3.
        steps: The number of actions. They are two seconds apart on average.
        script: The possible actions and their relative weights. Defaults to ``SCRIPT``.
        **settings: Additional arguments for ``SimulatedCluster``.

    Attributes:
        rng: The source of randomness for actions.
        clock_rng: A separate source for ``break_clocks``, which leaves the other
            actions of a seed as they are.
        request_ids: A counter that gives each message a unique request ID.
        backups: The latest backup of each disk, by hostname.
        clone_hostname: The host of the clone, if one has been started. A scenario has
            at most one.
        destroyed: The hostnames of hosts that will never come back.
        forgeries: The number of forged messages so far.
        delivery: The checker of the warnings about stuck messages, once the run has
            begun.
    """

    delivery: DeliveryChecker

    def __init__(
        self,
        seed: int,
        *,
        size: int = 5,
        steps: int = 25,
        script: Mapping[Action, int] | None = None,
        **settings: Any,
    ) -> None:
        self.cluster = SimulatedCluster(seed, LOSSY_NETWORK, **settings)
        self.checker = InvariantChecker(self.cluster)
        self.cluster.observer = self.checker
        self.rng = Random(f"disaster {seed}")
        self.clock_rng = Random(f"clocks {seed}")
        self.request_ids = count(1)
        self.backups: dict[str, SimulatedDisk] = {}
        self.clone_hostname: str | None = None
        self.destroyed: set[str] = set()
        self.forgeries = 0
        self._size = size
        self._steps = steps
        self._script = script or SCRIPT
        self._disk_repaired_at = -DISK_REPAIR_GRACE
        self._clone_destroyed_at = -CLONE_GRACE

    def run(self) -> list[Violation]:
        """Run the scenario and return the violations, including any exception."""
        try:
            self.start_nodes(self._size)
            self.cluster.run_until(self.cluster.membership_converged, timeout=10)
            self.delivery = DeliveryChecker(self.cluster)
            self._perform_actions()
            self._repair_everything()
            return self.check_recovery() + self.delivery.violations
        except Exception as exc:
            description = f"a node crashed with {exc!r}"
            return [Violation(Guarantee.SECURITY, description, self._now)]

    def start_nodes(self, size: int) -> None:
        """Start the cluster. A subclass can put the nodes on other networks."""
        self.cluster.start_all(size)

    @property
    def _now(self) -> float:
        return self.cluster.scheduler.now

    def _perform_actions(self) -> None:
        actions = list(self._script)
        weights = list(self._script.values())
        for _ in range(self._steps):
            (action,) = self.rng.choices(actions, weights)
            action(self)
            self.checker.check_member_lists()
            self.cluster.run(self.rng.uniform(0.0, 4.0))
            self.checker.check_member_lists()

    def _repair_everything(self) -> None:
        self.heal()
        self.repair_disks()
        self.destroy_clone()
        for node in self.cluster.nodes.values():
            node.disk.latency = COMMIT_LATENCY
            if node.cpu is not None:
                self.cluster.limit_cpu(node.hostname, 1.0)
            self.cluster.resume(node.hostname)
            if not node.is_running and node.hostname not in self.destroyed:
                self.start(node)

    def check_recovery(self) -> list[Violation]:
        """Wait for the repaired cluster to recover, and return all violations."""
        clone_grace_ends = self._clone_destroyed_at + CLONE_GRACE
        membership_deadline = MEMBERSHIP_DEADLINE
        if self._now < clone_grace_ends:
            membership_deadline += CLONE_GRACE
        replication_deadline = REPLICATION_DEADLINE
        if self._now < self._disk_repaired_at + DISK_REPAIR_GRACE:
            replication_deadline += DISK_REPAIR_GRACE
        violations = self._wait_for_convergence(
            membership_deadline, replication_deadline
        )

        quiet_since = max(self._now, clone_grace_ends)
        self.cluster.run(QUIET_PERIOD)
        # A node may have just written an entry of its own accord, such as its name.
        logs_match = partial(entries_match, self.cluster, self.checker)
        self.cluster.run_until(logs_match, timeout=IN_TRANSIT_GRACE)
        violations += check_final_state(self.cluster, self.checker)
        violations += false_positives(self.cluster, quiet_since)
        return violations

    def _wait_for_convergence(
        self, membership_deadline: float, replication_deadline: float
    ) -> list[Violation]:
        """
        Run until the member lists and logs converge, and report if either was late.

        If they never converge, ``check_final_state`` reports that afterward.
        """
        started_at = self._now
        logs_match = partial(entries_match, self.cluster, self.checker)
        pending: dict[str, tuple[Callable[[], bool], float]] = {
            "member lists": (self.cluster.membership_converged, membership_deadline),
            "logs": (logs_match, replication_deadline),
        }
        violations = []
        while pending and self._now < started_at + RECOVERY_TIMEOUT:
            elapsed = self._now - started_at
            for name, (has_converged, deadline) in list(pending.items()):
                if not has_converged():
                    continue
                del pending[name]
                if elapsed > deadline:
                    description = f"the {name} took {elapsed:.1f} s to converge"
                    violations.append(
                        Violation(Guarantee.PARTITION_RECOVERY, description, self._now)
                    )
            self.cluster.run(POLL_INTERVAL)
        return violations

    # --- Helpers for actions ----------------------------------------------------------

    def random_node(self) -> SimulatedNode:
        """Choose a running node, which may be paused."""
        return self.rng.choice(self.cluster.running_nodes)

    def can_stop_a_node(self) -> bool:
        """Return whether at least two nodes would still run after one is stopped."""
        return len(self.cluster.running_nodes) > 2

    def start(self, node: SimulatedNode) -> None:
        """
        Restart a node, normally without a seed.

        A clone or its original gets a seed if it has lost its member list. The other
        members may associate the shared name with the other copy's address, in which
        case they would never contact this node.
        """
        twins = self._twins()
        seeds = []
        if node in twins and not node.disk.members:
            running = self.cluster.running_nodes
            seeds = [other.hostname for other in running if other not in twins]
        self.cluster.start(node.hostname, seeds[:1])

    def kill(self, node: SimulatedNode) -> None:
        """Kill a node's process."""
        self.allow_link_drops([node.hostname])
        self.cluster.crash(node.hostname)

    def power_off(self, node: SimulatedNode) -> None:
        """Turn off a node's host."""
        self.allow_link_drops([node.hostname])
        self.cluster.lose_power(node.hostname)

    def pause(self, node: SimulatedNode, seconds: float) -> None:
        """Pause a node's process, and schedule the end of the pause."""
        cluster = self.cluster
        cluster.pause(node.hostname)
        cluster.scheduler.call_later(seconds, partial(cluster.resume, node.hostname))

    def destroy(self, node: SimulatedNode) -> None:
        """Kill a node permanently and erase its disk."""
        self.destroyed.add(node.hostname)
        self.kill(node)
        self.replace_disk(node, SimulatedDisk())

    def replace_disk(self, node: SimulatedNode, disk: SimulatedDisk) -> None:
        """Give a stopped node a different disk, and tell the checker what was lost."""
        node.disk = disk
        self.checker.disk_replaced(node)
        self.record_lost_entries()

    def allow_link_drops(
        self,
        hostnames: Sequence[str],
        *,
        duration: float = 0.0,
        until_healed: bool = False,
    ) -> None:
        """
        Tell the checker that these hosts' links may end without a ``Close`` frame.
        """
        if until_healed:
            self.checker.partitioned.update(hostnames)
            return
        deadline = self._now + duration + LINK_DROP_GRACE
        deadlines = self.checker.links_may_drop_until
        for hostname in hostnames:
            deadlines[hostname] = max(deadlines.get(hostname, 0.0), deadline)

    def record_lost_entries(self) -> None:
        """Tell the checker which acknowledged messages are no longer on any disk."""
        nodes = self.cluster.nodes.values()
        for entry in self.checker.acknowledged.values():
            if not any(node.disk.has_entry(entry) for node in nodes):
                self.checker.lost_entries.add(entry)

    def _twins(self) -> list[SimulatedNode]:
        """Return the original node and its clone, if a clone has been started."""
        if self.clone_hostname is None:
            return []
        clone = self.cluster.nodes[self.clone_hostname]
        return [node for node in self.cluster.nodes.values() if node.key == clone.key]

    # --- Repairs, which are also used as actions --------------------------------------

    def heal(self) -> None:
        """End all partitions, and reconnect all uplinks."""
        self.allow_link_drops(sorted(self.checker.partitioned))
        self.checker.partitioned.clear()
        self.cluster.heal()
        for site in self.cluster.sites.values():
            if not site.is_online:
                self.cluster.set_uplink(site, is_online=True)

    def repair_disks(self) -> None:
        """Make all full and failing disks writable again."""
        for node in self.cluster.nodes.values():
            if node.disk.write_error:
                node.disk.is_full = False
                node.disk.is_failing = False
                self._disk_repaired_at = self._now

    def destroy_clone(self) -> None:
        """Destroy the clone, unless it or the original has already been destroyed."""
        twins = self._twins()
        if twins and not any(node.hostname in self.destroyed for node in twins):
            self._clone_destroyed_at = self._now
            self.destroy(twins[-1])


class RestoreScenario(FaultScenario):
    """A scenario in which nodes are also restored from snapshots, which forks feeds."""

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, script=RESTORE_SCRIPT, **settings)


class OverloadScenario(FaultScenario):
    """A scenario in which hosts are short of CPU time while other faults occur."""

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, script=OVERLOAD_SCRIPT, **settings)


class ClockScenario(FaultScenario):
    """
    A scenario with many wrong clocks.

    The guarantees must hold while the clocks are still wrong, and again after they have
    been corrected and every node has answered another one.
    """

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, script=CLOCK_SCRIPT, **settings)

    def check_recovery(self) -> list[Violation]:
        """Check the cluster before and after its clocks are corrected."""
        if violations := super().check_recovery():
            return violations
        correct_clocks(self)
        for node in self.cluster.running_nodes:
            _answer(self, node, is_threaded=False)
            self.cluster.run(1)
        return super().check_recovery()


# --- Chat actions ---------------------------------------------------------------------


def say(scenario: FaultScenario) -> None:
    """Send a message. Half of all messages say "ok", to test duplicate texts."""
    node = scenario.random_node()
    request_id = next(scenario.request_ids)
    text = scenario.rng.choice(["ok", f"line {request_id}"])
    scenario.cluster.say(node.hostname, text, request_id)


def reply(scenario: FaultScenario) -> None:
    """
    Answer the latest message that a node has received from another node.

    Two answers in three refer to that message explicitly.
    """
    is_threaded = len(scenario.checker.replies) % 3 < 2
    _answer(scenario, scenario.random_node(), is_threaded=is_threaded)


def reply_in_thread(scenario: FaultScenario) -> None:
    """Like ``reply``, but always with an explicit reference to the message."""
    _answer(scenario, scenario.random_node(), is_threaded=True)


def _answer(scenario: FaultScenario, node: SimulatedNode, *, is_threaded: bool) -> None:
    received = [
        message
        for message in scenario.checker.delivered[node.hostname].values()
        if message.id.author != node.key
        and (isinstance(message.body, Say) or not is_threaded)
    ]
    if not received:
        return
    parent = received[-1]
    request_id = next(scenario.request_ids)
    scenario.checker.replies.append(
        CausalReply(
            parent=Fingerprint.of(parent), hostname=node.hostname, request_id=request_id
        )
    )
    reference = (
        Reference(id=parent.id, order_key=parent.order_key) if is_threaded else None
    )
    body = Say(text=f"answer {request_id}", reply_to=reference)
    scenario.cluster.record_action("say", node.hostname, body.text)
    node.send(parent.conversation, body, request_id)


def edit(scenario: FaultScenario) -> None:
    """Replace the text of one of a node's messages, which may be deleted already."""
    node = scenario.random_node()
    message = _choose_own_message(scenario, node)
    if message is None:
        return
    request_id = next(scenario.request_ids)
    target = Reference(id=message.id, order_key=message.order_key)
    text = f"{UNIQUE_PREFIX}{request_id}."
    scenario.checker.secrets[text] = target
    node.send(message.conversation, Edit(target=target, text=text), request_id)


def delete(scenario: FaultScenario) -> None:
    """Delete one of a node's messages."""
    node = scenario.random_node()
    message = _choose_own_message(scenario, node)
    if message is None:
        return
    target = Reference(id=message.id, order_key=message.order_key)
    if message.text.startswith(UNIQUE_PREFIX):
        scenario.checker.secrets[message.text] = target
    request_id = next(scenario.request_ids)
    node.send(message.conversation, Redaction(target=target), request_id)


def say_secret(scenario: FaultScenario) -> None:
    """Send a message with unique text, so that its erasure from disk can be checked."""
    request_id = next(scenario.request_ids)
    text = f"{UNIQUE_PREFIX}{request_id}."
    scenario.cluster.say(scenario.random_node().hostname, text, request_id)


def _choose_own_message(
    scenario: FaultScenario, node: SimulatedNode
) -> ChatMessage | None:
    candidates = [
        message
        for message in node.disk.messages
        if message.id.author == node.key and isinstance(message.body, Say)
    ]
    return scenario.rng.choice(candidates) if candidates else None


def forge(scenario: FaultScenario) -> None:
    """Let an attacker with the cluster key send a message in another node's name."""
    victim = scenario.random_node()
    target = scenario.random_node()
    scenario.forgeries += 1
    forger = Forger(scenario.forgeries)
    links = scenario.cluster.links
    links.connect(forger, target)
    feed = FeedId(victim.key, epoch=scenario.rng.getrandbits(64))
    batch = forger.forge_batch(feed, f"{FORGED_PREFIX}{scenario.forgeries}")
    for link in forger.links:
        links.send(link, (Batches((batch,)),))
        links.close(link, "bye")


class Forger:
    """An attacker that can open links, but whose key does not belong to any member."""

    def __init__(self, number: int) -> None:
        self.hostname = f"forger {number}"
        self.has_log = True
        self.links: list[int] = []
        key_bytes = sha256(self.hostname.encode()).digest()
        self._signing_key = Ed25519PrivateKey.from_private_bytes(key_bytes)
        self.key = AuthorKey(self._signing_key.public_key().public_bytes_raw())

    def handle(self, event: object) -> None:
        """Record each new link, and ignore all other events."""
        if isinstance(event, LinkOpened):
            self.links.append(event.link)

    def forge_batch(self, feed: FeedId, text: str) -> bytes:
        """Encode a one-message batch for a feed, signed with the attacker's key."""
        body = MessagePayload(body=Say(text=text), room="#lobby")
        entry = Entry(
            order_key=EPOCH_MS << 16,
            wall_ms=EPOCH_MS,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode(body),
        )
        return sign_batch(self._signing_key, feed, 1, GENESIS, [entry.encode()]).encoded


# --- Process and host faults ----------------------------------------------------------


def crash(scenario: FaultScenario) -> None:
    """Kill a node's process."""
    if scenario.can_stop_a_node():
        scenario.kill(scenario.random_node())


def lose_power(scenario: FaultScenario) -> None:
    """Turn off a host."""
    if scenario.can_stop_a_node():
        scenario.power_off(scenario.random_node())


def leave(scenario: FaultScenario) -> None:
    """Make a node leave gracefully. It may be restarted later."""
    if not scenario.can_stop_a_node():
        return
    node = scenario.random_node()
    scenario.cluster.leave(node.hostname)
    if not node.has_left:
        # The node was paused, so it was killed before it could leave.
        scenario.allow_link_drops([node.hostname])


def restart(scenario: FaultScenario) -> None:
    """Restart the first stopped node that has a readable disk."""
    for node in scenario.cluster.nodes.values():
        is_unusable = node.disk.is_failing or node.hostname in scenario.destroyed
        if not node.is_running and not is_unusable:
            scenario.start(node)
            return


def reboot(scenario: FaultScenario) -> None:
    """Kill a node's process and start it again at once."""
    node = scenario.random_node()
    if not node.disk.is_failing:
        scenario.kill(node)
        scenario.start(node)


def pause(scenario: FaultScenario) -> None:
    """Pause a node's process for up to 12 seconds."""
    node = scenario.random_node()
    scenario.pause(node, scenario.rng.uniform(0.3, 12.0))


def pause_around_the_limit(scenario: FaultScenario) -> None:
    """
    Pause a node's process for 3, 8 or 30 seconds.

    Only the longest pause should cause the node to be declared dead.
    """
    node = scenario.random_node()
    if not node.host.paused:
        scenario.pause(node, scenario.rng.choice([3.0, 8.0, 30.0]))


def overload(scenario: FaultScenario) -> None:
    """Saturate one host, or all of them, with other work."""
    rng = scenario.rng
    hostnames = list(scenario.cluster.nodes)
    share = rng.choice(CPU_SHARES)
    max_wait = rng.choice(CPU_WAITS)
    for hostname in rng.sample(hostnames, rng.choice([1, len(hostnames)])):
        scenario.cluster.limit_cpu(hostname, share, max_wait=max_wait)


def end_overload(scenario: FaultScenario) -> None:
    """Give a node a whole core."""
    scenario.cluster.limit_cpu(scenario.random_node().hostname, 1.0)


def destroy_host(scenario: FaultScenario) -> None:
    """Destroy a host and its disk. At most one original host is ever destroyed."""
    originals_destroyed = scenario.destroyed - {scenario.clone_hostname}
    if not originals_destroyed and len(scenario.cluster.running_nodes) > 3:
        scenario.destroy(scenario.random_node())


def start_clone(scenario: FaultScenario) -> None:
    """Copy a node's data directory to a new host, and run a second node from it."""
    node = scenario.random_node()
    if scenario.clone_hostname is None and not node.disk.write_error:
        scenario.clone_hostname = f"{node.name}-again"
        scenario.cluster.start_clone(node.hostname, scenario.clone_hostname)


def skew_clock(scenario: FaultScenario) -> None:
    """Set a host's wall clock up to two hours off, and break some clocks too."""
    offset_ms = scenario.rng.randrange(-MAX_CLOCK_SKEW_MS, MAX_CLOCK_SKEW_MS)
    scenario.random_node().clock_offset_ms = offset_ms
    break_clocks(scenario)


def break_clocks(scenario: FaultScenario) -> None:
    """Make one clock, or a majority, wrong by the same seconds to decades."""
    rng = scenario.clock_rng
    nodes = list(scenario.cluster.nodes.values())
    offset_ms = 1000 * rng.choice(CLOCK_ERRORS) * rng.choice([-1, 1])
    for node in rng.sample(nodes, rng.choice([1, len(nodes) // 2 + 1])):
        scenario.cluster.record_action("set clock", node.hostname, str(offset_ms))
        node.clock_offset_ms = offset_ms


def correct_clocks(scenario: FaultScenario) -> None:
    """Set every host's wall clock to the true time."""
    scenario.cluster.record_action("correct clocks")
    for node in scenario.cluster.nodes.values():
        node.clock_offset_ms = 0


# --- Network faults -------------------------------------------------------------------


def partition(scenario: FaultScenario) -> None:
    """Partition one node, or half of the nodes, from the rest."""
    side, other = _prepare_partition(scenario)
    scenario.cluster.partition(side, other)


def reject(scenario: FaultScenario) -> None:
    """Partition the cluster with a firewall that refuses connections."""
    side, other = _prepare_partition(scenario)
    scenario.cluster.reject(side, other)


def partition_one_way(scenario: FaultScenario) -> None:
    """Drop the traffic between two nodes in one direction only."""
    hostnames = list(scenario.cluster.nodes)
    scenario.allow_link_drops(hostnames, until_healed=True)
    source, target = scenario.rng.sample(hostnames, 2)
    scenario.cluster.partition_one_way(source, target)


def _prepare_partition(scenario: FaultScenario) -> tuple[list[str], list[str]]:
    """Choose the two sides of a partition, and tell the checker that links may drop."""
    hostnames = list(scenario.cluster.nodes)
    scenario.allow_link_drops(hostnames, until_healed=True)
    side_size = scenario.rng.choice([1, len(hostnames) // 2])
    side = scenario.rng.sample(hostnames, side_size)
    return side, [hostname for hostname in hostnames if hostname not in side]


# --- Disk faults ----------------------------------------------------------------------


def fill_disk(scenario: FaultScenario) -> None:
    """Fill a node's disk, so that writes fail."""
    scenario.random_node().disk.is_full = True


def fail_disk(scenario: FaultScenario) -> None:
    """Break a node's disk, so that both reads and writes fail."""
    scenario.random_node().disk.is_failing = True


def slow_disk(scenario: FaultScenario) -> None:
    """Slow a node's disk down to as much as three seconds per commit."""
    latency = scenario.rng.choice([0.05, 0.5, 3.0])
    scenario.random_node().disk.latency = latency


def back_up(scenario: FaultScenario) -> None:
    """Back up a node's disk if it is readable."""
    node = scenario.random_node()
    if not node.disk.is_failing:
        scenario.backups[node.hostname] = node.disk.snapshot()


def restore(scenario: FaultScenario) -> None:
    """Kill a node, restore its disk from a backup and restart it."""
    for hostname, backup in scenario.backups.items():
        node = scenario.cluster.nodes[hostname]
        if node.is_running and scenario.can_stop_a_node():
            scenario.kill(node)
            scenario.replace_disk(node, backup.copy_files())
            scenario.start(node)
            return


def revert_to_snapshot(scenario: FaultScenario) -> None:
    """
    Restore a node from a snapshot of its disk, which the node cannot detect.

    The node first sends a message that the snapshot lacks. It usually sends another
    before it reconnects, which forks its feed.
    """
    cluster = scenario.cluster
    node = scenario.random_node()
    hostname = node.hostname
    if node.disk.write_error or not scenario.can_stop_a_node():
        return
    snapshot = scenario.backups.setdefault(hostname, node.disk.snapshot())
    cluster.say(hostname, "before the restore", next(scenario.request_ids))
    cluster.run(scenario.rng.uniform(0.0, 1.0))

    scenario.kill(node)
    scenario.checker.reverted.add(node.key)
    scenario.replace_disk(node, snapshot.snapshot())
    if scenario.rng.random() < 0.5:
        scenario.allow_link_drops(list(cluster.nodes), until_healed=True)
        cluster.partition(
            [hostname], [name for name in cluster.nodes if name != hostname]
        )
    scenario.start(node)
    cluster.run(scenario.rng.choice([0.0, 0.0, 2.0]))
    cluster.say(hostname, "after the restore", next(scenario.request_ids))


# --- Scripts --------------------------------------------------------------------------
#
# A script maps each action to its relative weight.

BASIC_SCRIPT: dict[Action, int] = {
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
    lose_power: 2,
    pause: 3,
    reject: 1,
    partition_one_way: 1,
    slow_disk: 1,
}
"""The common faults of processes, hosts, disks and the network."""

SCRIPT: dict[Action, int] = {
    **BASIC_SCRIPT,
    fail_disk: 1,
    start_clone: 1,
    FaultScenario.destroy_clone: 1,
    say: 4,
    say_secret: 8,
    edit: 3,
    delete: 6,
}
"""The default script, which has every kind of fault except snapshots and overload."""

RESTORE_SCRIPT: dict[Action, int] = {
    **SCRIPT,
    reply: 0,
    reply_in_thread: 8,
    reboot: 2,
    revert_to_snapshot: 3,
}
"""A script that forks feeds. Its replies name their parents, because an ordinary
message does not say which side of a fork it follows."""

CLOCK_SCRIPT: dict[Action, int] = {
    **SCRIPT,
    reply_in_thread: 6,
    reboot: 6,
    break_clocks: 12,
    correct_clocks: 3,
}
"""A script in which clocks jump often, also between the starts of a node."""

PAUSE_SCRIPT: dict[Action, int] = {
    say: 6,
    pause_around_the_limit: 6,
    crash: 1,
    lose_power: 1,
    restart: 2,
}
"""A script without partitions, which would excuse most verdicts on paused members."""

OVERLOAD_SCRIPT: dict[Action, int] = {
    say: 6,
    reply: 3,
    overload: 5,
    end_overload: 1,
    pause: 1,
    crash: 1,
    lose_power: 2,
    restart: 2,
    partition: 2,
    FaultScenario.heal: 2,
}
"""A script in which failures have to be detected and repaired on busy hosts."""
