"""
Check the warnings about stuck messages against what is on the nodes' disks.

The check goes both ways. A message that stays stuck between two live members must make
both warn, and a node may warn only if an entry really was stuck. An entry is not stuck
once retention has deleted it on every path along which links can be opened.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import permutations
from math import inf

from gossipchat.base.types import FeedId
from gossipchat.gossip.membership.events import MemberChanged, Status
from gossipchat.gossip.replication.machine import ETHERNET_MTU
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.invariants import Guarantee, InvariantChecker, Violation

POLL_INTERVAL = 1.0

WARNING_DEADLINE = 60.0
"""Seconds within which both members must report a stuck message. This is the promise
for clusters of up to 16 members."""

MIN_STUCK_TIME = 28.0
"""Seconds for which an entry must have been stuck to justify a warning. This is the
nodes' 30 s, less the error of polling."""

CLEARING_DEADLINE = 15.0
"""Seconds within which a warning must end once its entries have arrived. This allows
for a few lost datagrams."""

SILENT_CLEARING_DEADLINE = 35.0
"""The same if the other member has stopped responding in the meantime."""

GIVING_UP_TIME = 15.0
"""Seconds for which a node waits for another path before it accepts that an entry has
expired."""

HANDOVER_TIME = 7.0
"""Seconds after a stuck entry has expired in which a new one continues its wait. Each
of the two nodes notices the expiry only at its next check."""

_Entry = tuple[FeedId, int]
_Pair = tuple[SimulatedNode, SimulatedNode]
"""The node that has an entry, and the node that lacks it."""


class DeliveryChecker:
    """
    Poll a cluster, and add any wrong or missing warning to a checker's violations.

    Polling starts at once, and draws no random numbers.
    """

    def __init__(self, cluster: SimulatedCluster, checker: InvariantChecker) -> None:
        self._cluster = cluster
        self._checker = checker
        self._lacking_since: dict[_Pair, dict[_Entry, float]] = {}
        self._given_up: dict[_Pair, set[_Entry]] = defaultdict(set)
        """The entries that nobody could pass on at some time. Nodes stop asking about
        them, so they need no warning even if another path appears."""
        self._inherited_since: dict[_Pair, float] = {}
        self._expired_at: dict[_Pair, float] = {}
        self._had_path_at: dict[tuple[SimulatedNode, _Entry], float] = {}
        self._stored: dict[SimulatedNode, set[_Entry]] = {}
        self._floors: dict[SimulatedNode, dict[FeedId, int]] = {}
        self._last_stuck_at: dict[_Pair, float] = {}
        self._last_out_of_contact_at: dict[_Pair, float] = {}
        self._reported: set[str] = set()
        self._notifications_read = 0
        self._verdicts: set[tuple[str, str]] = set()
        """Who has declared whom dead since the previous poll."""
        self._poll()

    @property
    def _now(self) -> float:
        return self._cluster.scheduler.now

    def _poll(self) -> None:
        self._read_verdicts()
        nodes = [node for node in self._cluster.nodes.values() if node.has_log]
        self._stored = {node: _stored_entries(node) for node in nodes}
        self._floors = {node: node.disk.floors() for node in nodes}
        blockages = {
            node: node.running_peer.replication.health.blockages()
            for node in self._cluster.running_nodes
            if not node.host.paused
        }
        for pair in permutations(nodes, 2):
            holder, lacker = pair
            self._observe(pair, self._stored[holder] - self._stored[lacker])
            holder_warns = any(
                each.is_outgoing and each.peer == lacker.key
                for each in blockages.get(holder, ())
            )
            lacker_warns = any(
                each.is_incoming and each.peer == holder.key
                for each in blockages.get(lacker, ())
            )
            for node, warns in ((holder, holder_warns), (lacker, lacker_warns)):
                for problem in self._problems(node, pair, warns=warns):
                    self._report(
                        f"{node.name} {problem} from {holder.name} to {lacker.name}"
                    )
        self._cluster.scheduler.call_later(POLL_INTERVAL, self._poll)

    def _read_verdicts(self) -> None:
        notifications = self._cluster.notifications
        self._verdicts = {
            (observer, event.member.name)
            for _, observer, event in notifications[self._notifications_read :]
            if isinstance(event, MemberChanged) and event.member.status is Status.DEAD
        }
        self._notifications_read = len(notifications)

    def _observe(self, pair: _Pair, difference: set[_Entry]) -> None:
        holder, lacker = pair
        previous = self._lacking_since.get(pair, {})
        lacking = {
            entry: previous.get(entry, self._now)
            for entry in difference
            if not self._has_deleted(lacker, entry)
        }
        self._lacking_since[pair] = lacking

        # If a stuck entry expires, the wait goes on with the later ones.
        starts = [
            since
            for entry, since in previous.items()
            if self._has_deleted(holder, entry) or self._has_deleted(lacker, entry)
        ]
        inherited = min([self._inherited_since.pop(pair, inf), *starts])
        if starts:
            self._expired_at[pair] = self._now
        if lacking or self._now - self._expired_at.get(pair, -inf) <= HANDOVER_TIME:
            self._inherited_since[pair] = inherited

        for entry, since in lacking.items():
            dead_end = self._dead_end(lacker, entry)
            if dead_end:
                self._given_up[pair].add(entry)
            # With another fault on the way, retention is not the only cause.
            has_full_disk = any(node.disk.write_error for node in dead_end)
            if not dead_end or has_full_disk or self._has_stalled_link(dead_end):
                self._had_path_at[lacker, entry] = self._now
            had_path_at = self._had_path_at.get((lacker, entry), -inf)
            is_excused = self._now - had_path_at > GIVING_UP_TIME
            if not is_excused and self._now - min(since, inherited) >= MIN_STUCK_TIME:
                self._last_stuck_at[pair] = self._now
        if not self._are_in_contact(*pair):
            self._last_out_of_contact_at[pair] = self._now

    def _has_deleted(self, node: SimulatedNode, entry: _Entry) -> bool:
        feed, seq = entry
        return seq <= self._floors[node].get(feed, 0)

    def _dead_end(self, lacker: SimulatedNode, entry: _Entry) -> list[SimulatedNode]:
        """Return the nodes on the paths from a node, if retention cuts off an entry."""
        deleters = [each for each in self._floors if self._has_deleted(each, entry)]
        if not deleters:
            return []
        network = self._cluster.network
        running = [each for each in self._stored if each.is_running]
        reached = [lacker]
        for node in reached:  # The list grows as the search proceeds.
            if entry in self._stored[node]:
                return []
            if node in deleters or (node.disk.write_error and node is not lacker):
                continue
            reached += [
                other
                for other in running
                if other not in reached
                and (
                    network.can_connect(node.hostname, other.hostname)
                    or network.can_connect(other.hostname, node.hostname)
                )
            ]
        return reached if any(node in deleters for node in reached) else []

    def _has_stalled_link(self, nodes: list[SimulatedNode]) -> bool:
        carries = self._cluster.network.carries
        return any(
            carries(1, source.hostname, target.hostname)
            and not carries(ETHERNET_MTU, source.hostname, target.hostname)
            for source, target in permutations(nodes, 2)
        )

    def _problems(
        self, node: SimulatedNode, pair: _Pair, *, warns: bool
    ) -> Iterator[str]:
        in_contact_for = self._now - self._last_out_of_contact_at.get(pair, 0.0)
        if warns:
            deadline = CLEARING_DEADLINE
            if in_contact_for < SILENT_CLEARING_DEADLINE:
                deadline = SILENT_CLEARING_DEADLINE
            if self._now - self._last_justified_at(node, pair) > deadline:
                yield "warns, although nothing is stuck on its way"
        elif in_contact_for > WARNING_DEADLINE and any(
            self._now - since > WARNING_DEADLINE and _is_replicated(feed, pair)
            for (feed, seq), since in self._lacking_since[pair].items()
            if (feed, seq) not in self._given_up[pair]
        ):
            yield "does not warn, although a message has been stuck for a minute"

    def _last_justified_at(self, node: SimulatedNode, pair: _Pair) -> float:
        """
        Return when a node last had reason to warn about the other one of a pair.

        A warning names a key, which a clone shares with its original.
        """
        keys = [each.key for each in pair]
        times = (
            stuck_at
            for stuck, stuck_at in self._last_stuck_at.items()
            if node in stuck and [each.key for each in stuck] == keys
        )
        return max(times, default=-inf)

    def _are_in_contact(self, node: SimulatedNode, other: SimulatedNode) -> bool:
        """Return whether two nodes run, list each other as live and can send pings."""
        recently = self._now - POLL_INTERVAL
        live = (Status.ALIVE, Status.SUSPECT)
        return (
            not node.host.was_stopped_since(recently)
            and not other.host.was_stopped_since(recently)
            and (node.name, other.name) not in self._verdicts
            and (other.name, node.name) not in self._verdicts
            and node.status_of(other.name) in live
            and other.status_of(node.name) in live
            and (node.site is other.site or all(map(self._has_uplink, (node, other))))
            and self._can_ping(node, other)
        )

    def _can_ping(self, node: SimulatedNode, other: SimulatedNode) -> bool:
        """Return whether two nodes reach each other directly, or through a third."""
        is_open = self._cluster.network.is_reachable_both_ways
        return is_open(node.hostname, other.hostname) or any(
            third.site is None
            and not third.host.was_stopped_since(self._now - POLL_INTERVAL)
            and is_open(node.hostname, third.hostname)
            and is_open(third.hostname, other.hostname)
            for third in self._cluster.running_nodes
        )

    def _has_uplink(self, node: SimulatedNode) -> bool:
        """
        Return False if a node is behind NAT, and cannot connect to any relay.

        It then warns of that, and even its pings reach only its own LAN.
        """
        return node.site is None or any(
            relay.site is None
            and self._cluster.network.can_connect(node.hostname, relay.hostname)
            for relay in self._cluster.running_nodes
        )

    def _report(self, description: str) -> None:
        if description not in self._reported:
            self._reported.add(description)
            violation = Violation(Guarantee.HONEST_STATUS, description, self._now)
            self._checker.violations.append(violation)


def _stored_entries(node: SimulatedNode) -> set[_Entry]:
    return {
        (batch.signed, seq)
        for batch in node.disk.batches()
        for seq in range(batch.first, batch.last + 1)
    }


def _is_replicated(feed: FeedId, pair: _Pair) -> bool:
    """Return False if a removal may have discarded the entries of a feed."""
    holder, lacker = pair
    if holder.running_peer.team is None:
        return True
    former = [*holder.team.roster.former_devices, *lacker.team.roster.former_devices]
    was_removed = any(device == feed.author for _, device in former)
    return feed.author in holder.team.roster.devices and not was_removed
