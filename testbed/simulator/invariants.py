"""
Check gossipchat's guarantees during a simulation and at its end.

``InvariantChecker`` watches for things that must never happen, such as the delivery of
a message that is not on disk. ``check_final_state`` checks what must be true once all
faults have been repaired, such as every node having the same entries.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from math import inf
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, EntryId, FeedId, Reference
from gossipchat.chat.model.bodies import Redaction
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import Receipt, ReceiptChanged
from gossipchat.cluster.effects import LinkLost
from gossipchat.cluster.membership.events import MemberChanged, Status
from gossipchat.cluster.replication.events import ForkSeen
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.disk import Fingerprint, SimulatedDisk

FORGED_PREFIX = "forged: "
"""The prefix that marks the text of every forged message."""

DETECTION_DEADLINE = 20.0
"""Seconds within which a node must detect that a member is dead or unreachable."""

ISOLATION_DEADLINE = 10.0
"""Seconds within which an isolated node must stop listing any other member as alive.
The protocol never counts a node's own stalls against other members, so they are left
out here too. ``DETECTION_DEADLINE`` includes them, and thus limits the total."""

TOLERATED_PAUSE = 9.5
"""Seconds for which a process can be paused without being declared dead. This is the
default ``pause_limit``, less an allowance for a ping that was lost just before."""

SETTLING_TIME = 15.0
"""Seconds after a pause or restart by which every suspicion that it caused is over."""


MIN_STREAM_WAIT = 4.0
"""Seconds for which a live stream must wait for an entry before it goes on without."""


class Guarantee(IntEnum):
    """The checked guarantees, as numbered in docs/explanation/fault-tolerance.md."""

    ACCURATE_MEMBERSHIP = 2
    """Every node knows which members are alive."""
    DURABILITY = 3
    """An acknowledged message is on disk and eventually reaches every node."""
    CONSISTENT_DELIVERY = 4
    """No message is delivered twice, and no reply before the message it responds to.
    Live streams keep each sender's order."""
    PARTITION_RECOVERY = 5
    """Membership and messages converge automatically after a partition."""
    HONEST_STATUS = 6
    """Users are told accurately who is unreachable and how far a message got."""
    SECURITY = 7
    """No member can impersonate another member or crash a node, and a deleted message
    is on no disk."""


@dataclass(frozen=True, slots=True)
class Violation:
    """An observed violation of a guarantee."""

    guarantee: Guarantee
    description: str
    at: float
    """The virtual time at which the violation was observed."""

    def __str__(self) -> str:
        return (
            f"guarantee {self.guarantee.value} violated at {self.at:.3f} s:"
            f" {self.description}"
        )


class CausalReply(NamedTuple):
    """A message that must sort after ``parent``, which its sender had already seen."""

    parent: Fingerprint
    """The message that was delivered first."""
    hostname: str
    request_id: Hashable


class InvariantChecker:
    """
    Observe a cluster and record violations as they happen.

    Assign an instance to ``SimulatedCluster.observer``, and call ``check_member_lists``
    periodically. The scenario must tell the checker about faults that legitimately lose
    data or break links, so that these are not reported.

    Attributes:
        violations: The violations found so far.
        acknowledged: The entry of each acknowledged message, by hostname and request.
        reverted: The nodes that were restored from a snapshot, which may reuse IDs.
        lost_entries: Acknowledged entries whose every copy the scenario has destroyed,
            or that retention has deleted on any node.
        replies: The replies whose order is checked at the end.
        secrets: Maps each unique text to the message that contains it, originally or
            after an edit. The text must be gone from disk once that message is deleted.
        partitioned: The hosts whose links may drop until the current partitions end.
        links_may_drop_until: For each hostname, the time until which its links may end
            without a ``Close`` frame because of a crash or partition.
        delivered: For each hostname, the messages delivered since the node got its
            current disk, in order.
        loaded_at_startup: For each hostname, the messages that were on disk when the
            node started. Users see these in the history instead of as deliveries.
        streamed: Like ``delivered``, but for live streams.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.violations: list[Violation] = []
        self.acknowledged: dict[tuple[str, Hashable], Fingerprint] = {}
        self.reverted: set[AuthorKey] = set()
        self.lost_entries: set[Fingerprint] = set()
        self.replies: list[CausalReply] = []
        self.secrets: dict[str, Reference] = {}
        self.partitioned: set[str] = set()
        self.links_may_drop_until: dict[str, float] = {}
        self.delivered: dict[str, dict[Fingerprint, ChatMessage]] = defaultdict(dict)
        self.loaded_at_startup: dict[str, set[Fingerprint]] = defaultdict(set)
        self.streamed: dict[str, dict[Fingerprint, ChatMessage]] = defaultdict(dict)
        self._first_delivered_at: dict[Fingerprint, float] = {}
        self._cluster = cluster
        self._discarded: set[Fingerprint] = set()
        """The messages that a removal has discarded, which may yet be restored."""
        self._members_that_lost_data: set[str] = set()
        self._awaiting_receipts: dict[tuple[str, int, EntryId], Fingerprint | None] = {}
        self._true_since: dict[Hashable, float] = {}
        self._floors: dict[FeedId, int] = {}

    def shared_entries(self, node: SimulatedNode) -> list[tuple[int, EntryId, bytes]]:
        """Return the entries on a node's disk that every node must eventually have."""
        return [
            (order_key, id, payload)
            for order_key, id, payload in node.disk.entries()
            if id.seq > self._floors.get(id.feed, 0)
        ]

    # --- Observer callbacks -----------------------------------------------------------

    def node_started(self, node: SimulatedNode) -> None:
        """Record which messages a node finds on its disk at startup."""
        stored = set(map(Fingerprint.of, node.disk.messages))
        self.loaded_at_startup[node.hostname] |= stored
        # A stream continues from the disk, which may have lost its latest writes.
        news = node.disk.read_news(first_number=1)
        self.streamed[node.hostname] = {Fingerprint.of(each): each for each in news}

    def messages_delivered(
        self, node: SimulatedNode, messages: tuple[ChatMessage, ...]
    ) -> None:
        """Check that each delivered message is persisted, new and authentic."""
        delivered = self.delivered[node.hostname]
        for message in messages:
            prefix = f"{node.name} delivered {message.text!r}"
            entry = Fingerprint.of(message)
            if not node.disk.has_entry(entry):
                self._report(
                    Guarantee.DURABILITY, f"{prefix}, which is not on its disk"
                )
            if entry in delivered:
                self._report(Guarantee.CONSISTENT_DELIVERY, f"{prefix} twice")
            if message.text.startswith(FORGED_PREFIX):
                self._report(Guarantee.SECURITY, f"{prefix}, which is forged")
            delivered[entry] = message
            self._first_delivered_at.setdefault(entry, self._cluster.scheduler.now)

    def messages_streamed(
        self, node: SimulatedNode, messages: tuple[ChatMessage, ...]
    ) -> None:
        """Check that a live stream delivers each message once and in order."""
        for message in messages:
            for problem in self._stream_problems(node, message):
                self._report(
                    Guarantee.CONSISTENT_DELIVERY,
                    f"{node.name} streamed {message.text!r} {problem}",
                )
            self.streamed[node.hostname][Fingerprint.of(message)] = message

    def _stream_problems(
        self, node: SimulatedNode, message: ChatMessage
    ) -> Iterator[str]:
        streamed = self.streamed[node.hostname]
        entry = Fingerprint.of(message)
        if entry in streamed:
            yield "twice"
        # The branches of a forked feed have no order among them.
        has_forked = len(node.disk.branches(node.disk.signed_feed(message.id.feed))) > 1
        age = self._cluster.scheduler.now - self._first_delivered_at.get(entry, -inf)
        may_be_late = message.is_overtaken and age >= MIN_STREAM_WAIT
        for earlier in streamed.values():
            is_same_feed = earlier.id.feed == message.id.feed and not has_forked
            if is_same_feed and earlier.id.seq > message.id.seq and not may_be_late:
                yield f"after its sender's later message {earlier.text!r}"
            parent = earlier.reply_to
            is_reply = parent is not None and parent.order_key == message.order_key
            if is_reply and not earlier.gap and entry not in self._discarded:
                yield f"after the reply {earlier.text!r}"

    def send_acknowledged(
        self, node: SimulatedNode, request_id: Hashable, entry_id: EntryId
    ) -> None:
        """Check that an acknowledged message is on the sender's disk."""
        entry = node.disk.fingerprint(entry_id)
        if entry is None:
            self._report(
                Guarantee.DURABILITY,
                f"{node.name} acknowledged request {request_id} before persisting it",
            )
        else:
            self.acknowledged[node.hostname, request_id] = entry

    def send_refused(
        self, node: SimulatedNode, request_id: Hashable, reason: str
    ) -> None:
        """Check that a node refused a message only if its disk really had an error."""
        if reason != node.disk.write_error:
            self._report(
                Guarantee.HONEST_STATUS,
                f"{node.name} refused request {request_id} with {reason!r}, which does"
                " not match the state of its disk",
            )

    def notified(self, node: SimulatedNode, event: object) -> None:
        """Check that a reported receipt, link loss or death violates no guarantee."""
        match event:
            case ReceiptChanged(entry_id, receipt):
                self._check_receipt(node, entry_id, receipt)
            case LinkLost(peer, None):
                self._check_unexplained_link_loss(node, peer)
            case MemberChanged(member) if member.status is Status.DEAD:
                self._check_death_during_pause(node, member.name)
                self._check_death_behind_relay(node, member.name)

    def _check_death_behind_relay(self, observer: SimulatedNode, name: str) -> None:
        """Check that the failure of a single relay did not cause a false positive."""
        namesakes = self._nodes_named(name)
        if len(namesakes) != 1 or (observer.site or namesakes[0].site) is None:
            return
        involved = (observer, *namesakes)
        if all(map(self._is_undisturbed, involved)) and self._has_steady_relay():
            self._report(
                Guarantee.ACCURATE_MEMBERSHIP,
                f"{observer.name} declared {name} dead although a relay was working",
            )

    def _is_undisturbed(self, node: SimulatedNode) -> bool:
        """Return whether no fault has recently affected a node or its network."""
        now = self._cluster.scheduler.now
        was_stopped = node.host.was_stopped_since(now - SETTLING_TIME)
        return not was_stopped and not self._links_may_drop(node, now)

    def _has_steady_relay(self) -> bool:
        """Return whether every member has a relay that no fault has affected."""
        public = [node for node in self._cluster.nodes.values() if node.site is None]
        return (
            len(public) > 1
            and sum(map(self._is_undisturbed, public)) >= len(public) - 1
        )

    def _check_death_during_pause(self, observer: SimulatedNode, name: str) -> None:
        """Check that a member was not declared dead only because of a short pause."""
        namesakes = self._nodes_named(name)
        if len(namesakes) != 1:
            return
        (subject,) = namesakes
        paused_for = subject.host.paused_for
        if not 0 < paused_for < TOLERATED_PAUSE:
            return
        now = self._cluster.scheduler.now
        # This is the case during and after partitions, and after a restart.
        if any(self._links_may_drop(node, now) for node in (subject, observer)):
            return
        # A node and its clone compete for their links, over which pauses are reported.
        if sum(node.is_running for node in self._nodes_named(observer.name)) > 1:
            return
        if (subject.site or observer.site) and not self._has_steady_relay():
            return
        settled_by = now - paused_for - SETTLING_TIME
        if all(ended_at < settled_by for _, ended_at in subject.host.downtimes):
            self._report(
                Guarantee.ACCURATE_MEMBERSHIP,
                f"{observer.name} declared {name} dead {paused_for:.1f} s into a pause",
            )

    def _check_receipt(
        self, node: SimulatedNode, entry_id: EntryId, receipt: Receipt
    ) -> None:
        # The first receipt lists only the author, and precedes any change of the ID.
        entry = self._awaiting_receipts.setdefault(
            (node.hostname, node.host.generation, entry_id),
            node.disk.fingerprint(entry_id),
        )
        for name in receipt.have:
            if name in self._members_that_lost_data:
                # The receipt may have been true when the member sent it.
                continue
            disks = [other.disk for other in self._nodes_named(name)]
            floors = (
                disk.floors().get(entry_id.feed, 0) for disk in (*disks, node.disk)
            )
            if entry_id.seq <= max(floors):
                continue  # Retention has deleted the evidence.
            if entry is None or not any(disk.has_entry(entry) for disk in disks):
                self._report(
                    Guarantee.HONEST_STATUS,
                    f"{node.name} wrongly reported that {name} has {entry_id}",
                )
            elif entry in self.acknowledged.values() and all(
                _is_not_shown(entry, disk, may_be_held=True) for disk in disks
            ):
                self._report(
                    Guarantee.HONEST_STATUS,
                    f"{node.name} has a receipt for {entry_id}, which {name} hides",
                )

    def _check_unexplained_link_loss(
        self, node: SimulatedNode, peer: AuthorKey
    ) -> None:
        nodes = self._cluster.nodes.values()
        remote = next((other for other in nodes if other.key == peer), node)
        lost_at = self._cluster.scheduler.now
        if node.host.was_stopped_since(lost_at) and node.host.downtimes:
            # The node has just resumed. The link may have closed early in its pause.
            lost_at, _ = node.host.downtimes[-1]
        if not any(self._links_may_drop(end, lost_at) for end in (node, remote)):
            self._report(
                Guarantee.HONEST_STATUS,
                f"the link from {node.name} to {remote.name} closed without a reason",
            )

    def _links_may_drop(self, node: SimulatedNode, at: float) -> bool:
        return any(
            namesake.hostname in self.partitioned
            or at <= self.links_may_drop_until.get(namesake.hostname, -inf)
            for namesake in self._nodes_named(node.name)
        )

    def _nodes_named(self, name: str) -> list[SimulatedNode]:
        """Return the nodes with a member name. There are two if one is a clone."""
        return [node for node in self._cluster.nodes.values() if node.name == name]

    # --- Faults that the scenario reports ---------------------------------------------

    def disk_replaced(self, node: SimulatedNode) -> None:
        """
        Record that a node has a new disk, and may therefore deliver messages again.
        """
        self._members_that_lost_data.add(node.name)
        self.delivered[node.hostname] = {}
        self.streamed[node.hostname] = {}
        self.loaded_at_startup[node.hostname] = set()

    def entries_expired(self, feed: FeedId, floor: int) -> None:
        """Record that a node's retention deletes a feed up to a sequence number."""
        self._floors[feed] = max(floor, self._floors.get(feed, 0))
        self.lost_entries.update(
            Fingerprint.of(message)
            for node in self._cluster.nodes.values()
            for message in node.disk.messages
            if message.id.feed == feed and message.id.seq <= floor
        )

    # --- Periodic checks --------------------------------------------------------------

    def check_member_lists(self) -> None:
        """Check that no node has been slow to detect a failure or its own isolation."""
        for node in self._cluster.nodes.values():
            self._check_member_list(node)
            self._check_long_pauses(node)

    def _check_long_pauses(self, node: SimulatedNode) -> None:
        """
        Check that a node declares members dead once they have been paused too long.
        """
        long_ago = self._cluster.scheduler.now - DETECTION_DEADLINE
        is_watching = node.is_running and not node.host.was_stopped_since(long_ago)
        live = (Status.ALIVE, Status.SUSPECT)
        for other in self._cluster.nodes.values():
            is_live = node.is_running and node.status_of(other.name) in live
            # A node with an outdated member list can report the member as alive again.
            # The others then need time to detect the pause again.
            listed_for = self._duration(("listed", node, other), is_live)
            waited = min(listed_for, other.host.paused_for)
            if not is_watching or not other.is_running or waited <= DETECTION_DEADLINE:
                continue
            if self._nodes_named(other.name) == [other]:
                self._report(
                    Guarantee.ACCURATE_MEMBERSHIP,
                    f"{node.name} has not declared {other.name} dead after a pause of"
                    f" {other.host.paused_for:.0f} s",
                )

    def _check_member_list(self, node: SimulatedNode) -> None:
        all_names = dict.fromkeys(other.name for other in self._cluster.nodes.values())
        running = {other.name for other in self._cluster.running_nodes}
        listed = self._others_listed_as_alive(node)
        reachable = self._reachable_from(node) if listed else []
        unreachable = running - {other.name for other in reachable}

        for name in all_names:
            is_dead = name in listed and name not in running
            if self._duration(("dead", node, name), is_dead) > DETECTION_DEADLINE:
                self._report(
                    Guarantee.ACCURATE_MEMBERSHIP,
                    f"{node.name} still lists {name} as alive long after it died",
                )
            is_cut_off = name in listed and name in unreachable
            if self._duration(("cut off", node, name), is_cut_off) > DETECTION_DEADLINE:
                self._report(
                    Guarantee.HONEST_STATUS,
                    f"{node.name} still lists {name} as alive but cannot reach it",
                )

        is_isolated = reachable == [node]
        stalled = 0.0 if node.cpu is None else node.cpu.stalled_seconds
        isolated_for = self._duration(("isolated", node), is_isolated, stalled=stalled)
        if isolated_for > ISOLATION_DEADLINE:
            self._report(
                Guarantee.HONEST_STATUS,
                f"{node.name} is isolated but still lists {sorted(listed)} as alive",
            )

    def _others_listed_as_alive(self, node: SimulatedNode) -> set[str]:
        """
        Return the other members that a node lists as alive.

        The set is empty if the node is not running, or was recently paused or dead.
        """
        recently = self._cluster.scheduler.now - ISOLATION_DEADLINE
        if not node.is_running or node.host.was_stopped_since(recently):
            return set()
        return node.alive_members() - {node.name}

    def _reachable_from(self, node: SimulatedNode) -> list[SimulatedNode]:
        """
        Return a node and all running nodes that it is in contact with, even indirectly.

        A route counts even if it works in only one direction.
        """
        running = self._cluster.running_nodes
        reachable = [node]
        for current in reachable:  # The list grows as the search proceeds.
            for other in running:
                if other not in reachable and self._has_contact(current, other):
                    reachable.append(other)
        return reachable

    def _has_contact(self, node: SimulatedNode, other: SimulatedNode) -> bool:
        network = self._cluster.network
        if node.site and other.site and node.site is not other.site:
            return False
        return (
            network.is_reachable(node.hostname, other.hostname)
            or network.is_reachable(other.hostname, node.hostname)
            # A refused connection is also a response.
            or network.rejects(node.hostname, other.hostname)
        )

    def _duration(
        self, condition: Hashable, is_true: bool, *, stalled: float = 0.0
    ) -> float:
        """
        Return how many seconds a condition has been continuously true.

        ``stalled`` is a running total of seconds that do not count.
        """
        if not is_true:
            self._true_since.pop(condition, None)
            return 0.0
        now = self._cluster.scheduler.now - stalled
        return now - self._true_since.setdefault(condition, now)

    def _report(self, guarantee: Guarantee, description: str) -> None:
        now = self._cluster.scheduler.now
        self.violations.append(Violation(guarantee, description, now))


def check_final_state(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> list[Violation]:
    """
    Check a cluster that has had time to recover from all of its faults.

    Returns:
        The violations that the checker has recorded, followed by any new ones.
    """
    checks = [
        (Guarantee.PARTITION_RECOVERY, _wrong_statuses(cluster)),
        (Guarantee.DURABILITY, _missing_messages(cluster, checker)),
        (Guarantee.CONSISTENT_DELIVERY, _undelivered_messages(cluster, checker)),
        (Guarantee.CONSISTENT_DELIVERY, _unstreamed_news(cluster, checker)),
        (Guarantee.CONSISTENT_DELIVERY, _diverged_logs(cluster, checker)),
        (Guarantee.CONSISTENT_DELIVERY, _reused_ids(cluster, checker)),
        (Guarantee.CONSISTENT_DELIVERY, _misordered_replies(cluster, checker)),
        (Guarantee.SECURITY, _unerased_secrets(cluster, checker)),
    ]
    return checker.violations + [
        Violation(guarantee, description, cluster.scheduler.now)
        for guarantee, descriptions in checks
        for description in descriptions
    ]


def entries_match(
    cluster: SimulatedCluster, checker: InvariantChecker | None = None
) -> bool:
    """Return whether all running nodes store the same entries in the same order."""
    logs = [
        checker.shared_entries(node) if checker else node.disk.entries()
        for node in cluster.chat_nodes
    ]
    return all(log == logs[0] for log in logs)


def false_positives(cluster: SimulatedCluster, since: float) -> list[Violation]:
    """
    Find running nodes that were declared dead after the given time.

    Members are matched by both name and address, because it is correct to declare a
    destroyed clone dead. This can happen as late as ten seconds after the clone's
    destruction, because only a few nodes know the clone's address and probe it.
    """
    running = {(node.name, node.advertised_address) for node in cluster.running_nodes}
    violations = []
    for time, observer, change in cluster.notifications_of(MemberChanged):
        member = change.member
        is_running = (member.name, member.address) in running
        if time > since and member.status is Status.DEAD and is_running:
            description = f"{observer} declared {member.name} dead while it was running"
            violations.append(
                Violation(Guarantee.ACCURATE_MEMBERSHIP, description, time)
            )
    return violations


def _wrong_statuses(cluster: SimulatedCluster) -> Iterator[str]:
    running = {node.name for node in cluster.running_nodes}
    for node in cluster.running_nodes:
        for name in sorted(node.alive_members() ^ running):
            yield f"{node.name} wrongly lists {name} as {node.status_of(name)}"


def _missing_messages(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    for (sender, request_id), entry in checker.acknowledged.items():
        if entry in checker.lost_entries:
            continue
        for node in cluster.chat_nodes:
            if not node.disk.has_entry(entry):
                yield (
                    f"{sender} acknowledged request {request_id}, but {node.name} does"
                    " not have the message"
                )
            elif _is_not_shown(entry, node.disk, may_be_held=False):
                yield f"{node.name} hides request {request_id} of {sender}"


def _is_not_shown(
    entry: Fingerprint, disk: SimulatedDisk, *, may_be_held: bool
) -> bool:
    """Return whether a message is not visible, although not deleted or discarded."""
    accounted_for = [*disk.messages, *disk.discarded_messages.values()]
    if may_be_held:
        accounted_for += [*disk.held_replies.values(), *disk.due_messages.values()]
    is_listed = entry in map(Fingerprint.of, accounted_for)
    return not is_listed and not disk.has_erased(entry)


def _undelivered_messages(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    for node in cluster.running_nodes:
        loaded = checker.loaded_at_startup[node.hostname]
        visible = loaded.union(checker.delivered[node.hostname])
        for message in node.disk.messages:
            if Fingerprint.of(message) not in visible:
                yield f"{node.name} stored {message.text!r} but never delivered it"


def _unstreamed_news(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    for node in cluster.running_nodes:
        history = {item.n for item in node.disk.news.history}
        streamed = checker.streamed[node.hostname]
        for message in node.disk.messages:
            if message.n not in history and Fingerprint.of(message) not in streamed:
                yield f"{node.name} stored {message.text!r} but never streamed it"


def _diverged_logs(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    first, *others = cluster.chat_nodes
    expected = checker.shared_entries(first)
    for node in others:
        if checker.shared_entries(node) != expected:
            yield f"{node.hostname} and {first.hostname} have different entries"


def _unerased_secrets(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    """Report each node that stores both a deletion and the deleted message's text."""
    for node in cluster.running_nodes:
        deleted = {
            message.body.target
            for message in node.disk.messages
            if isinstance(message.body, Redaction)
        }
        contents = [batch.encoded for batch in node.disk.batches()]
        contents += [message.text.encode() for message in node.disk.messages]
        for secret, reference in checker.secrets.items():
            is_stored = any(secret.encode() in content for content in contents)
            if is_stored and reference in deleted:
                yield f"{node.hostname} still has the deleted text {secret!r}"


def _reused_ids(cluster: SimulatedCluster, checker: InvariantChecker) -> Iterator[str]:
    uses = Counter(
        entry_id
        for node in cluster.nodes.values()
        for entry_id in node.sent_ids.values()
    )
    for entry_id, count in uses.items():
        if count > 1 and entry_id.author not in checker.reverted:
            yield f"{count} messages were acknowledged with the same ID, {entry_id}"
    for _, observer, fork in cluster.notifications_of(ForkSeen):
        if fork.feed.author not in checker.reverted:
            yield f"{observer} found two entries with the same ID: {fork}"


def _misordered_replies(
    cluster: SimulatedCluster, checker: InvariantChecker
) -> Iterator[str]:
    for node in cluster.running_nodes:
        ids = (entry_id for _, entry_id, _ in node.disk.entries())
        stored = _positions(filter(None, map(node.disk.fingerprint, ids)))
        messages = list(checker.delivered[node.hostname].values())
        delivered = _positions(map(Fingerprint.of, messages))
        for parent, hostname, request_id in checker.replies:
            reply = checker.acknowledged.get((hostname, request_id))
            if reply is None:
                continue
            if _precedes(stored, reply, parent):
                yield f"{node.name} sorts reply {request_id} before its parent"
            if _precedes(delivered, reply, parent) and not _is_flagged(
                messages[delivered[reply]], messages[delivered[parent]]
            ):
                yield f"{node.name} delivered reply {request_id} before its parent"


def _is_flagged(early: ChatMessage, parent: ChatMessage) -> bool:
    """Return whether users are told that an answer came before its question."""
    if early.reply_to is not None:
        return early.gap
    # An ordinary message names no parent, and neither does a deleted reply.
    return parent.late


def _positions(entries: Iterable[Fingerprint]) -> dict[Fingerprint, int]:
    return {entry: position for position, entry in enumerate(entries)}


def _precedes(
    positions: dict[Fingerprint, int], first: Fingerprint, second: Fingerprint
) -> bool:
    if first not in positions or second not in positions:
        return False
    return positions[first] < positions[second]
