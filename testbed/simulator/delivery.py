"""
Check the warnings about stuck messages against what is on the nodes' disks.

The check goes both ways. A message that stays stuck between two live members must make
both warn, and a node may warn only if an entry really was stuck.
"""

from collections.abc import Iterator
from itertools import permutations
from math import inf

from gossipchat.base.types import FeedId
from gossipchat.gossip.membership.events import MemberChanged, Status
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
        stored = {node: _stored_entries(node) for node in nodes}
        blockages = {
            node: node.running_peer.replication.health.blockages()
            for node in self._cluster.running_nodes
            if not node.host.paused
        }
        for pair in permutations(nodes, 2):
            holder, lacker = pair
            self._observe(pair, stored[holder] - stored[lacker])
            holder_warns = any(
                each.is_outgoing and each.peer == lacker.key
                for each in blockages.get(holder, ())
            )
            lacker_warns = any(
                each.is_incoming and each.peer == holder.key
                for each in blockages.get(lacker, ())
            )
            for node, warns in ((holder, holder_warns), (lacker, lacker_warns)):
                for problem in self._problems(pair, warns=warns):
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
        _, lacker = pair
        floors = lacker.disk.floors() if difference else {}
        previous = self._lacking_since.get(pair, {})
        lacking = {
            (feed, seq): previous.get((feed, seq), self._now)
            for feed, seq in difference
            if seq > floors.get(feed, 0)
        }
        self._lacking_since[pair] = lacking
        if self._now - min(lacking.values(), default=inf) >= MIN_STUCK_TIME:
            self._last_stuck_at[pair] = self._now
        if not self._are_in_contact(*pair):
            self._last_out_of_contact_at[pair] = self._now

    def _problems(self, pair: _Pair, *, warns: bool) -> Iterator[str]:
        in_contact_for = self._now - self._last_out_of_contact_at.get(pair, 0.0)
        if warns:
            deadline = CLEARING_DEADLINE
            if in_contact_for < SILENT_CLEARING_DEADLINE:
                deadline = SILENT_CLEARING_DEADLINE
            if self._now - self._last_stuck_at.get(pair, -inf) > deadline:
                yield "warns, although nothing is stuck on its way"
        elif in_contact_for > WARNING_DEADLINE and any(
            self._now - since > WARNING_DEADLINE and _is_replicated(feed, pair)
            for (feed, _), since in self._lacking_since[pair].items()
        ):
            yield "does not warn, although a message has been stuck for a minute"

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
            and self._cluster.network.is_reachable_both_ways(
                node.hostname, other.hostname
            )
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
