"""
Check the warnings about stuck messages against the nodes' disks and the network.

This module gathers the facts, and ``delivery_rule`` judges them.
"""

from collections.abc import Iterator
from itertools import permutations

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.chat.node.machines import find_team
from gossipchat.cluster.membership.events import MemberChanged, Status
from gossipchat.cluster.replication.receiving import ETHERNET_MTU
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.delivery_rule import Direction, Facts
from testbed.simulator.invariants import Guarantee, Violation

POLL_INTERVAL = 1.0

_Entry = tuple[FeedId, int]
_Pair = tuple[SimulatedNode, SimulatedNode]
"""The node that has an entry, and the node that should receive it."""


class DeliveryChecker:
    """
    Poll a cluster, and record every missing or false warning.

    Polling starts at once, and draws no random numbers.

    Attributes:
        has_demanded_warning: Whether the rule has ever required a warning. If not, the
            run would also have passed with nodes that never warn.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.has_demanded_warning = False
        self._cluster = cluster
        self._directions: dict[_Pair, Direction] = {}
        self._complaints: dict[str, list[float]] = {}
        """The times of the polls at which each complaint held."""
        self._notifications_read = 0
        self._verdicts: set[tuple[str, str]] = set()
        """Who has declared whom dead since the previous poll."""
        self._poll()

    @property
    def violations(self) -> list[Violation]:
        """The violations so far. Each says for how long in all it held."""
        return [
            Violation(
                Guarantee.HONEST_STATUS,
                f"for {len(times) * POLL_INTERVAL:.0f} s, {complaint}",
                times[0],
            )
            for complaint, times in self._complaints.items()
        ]

    @property
    def _now(self) -> float:
        return self._cluster.scheduler.now

    def _poll(self) -> None:
        self._read_verdicts()
        for pair, facts in self._gather_facts():
            if pair not in self._directions:
                self._directions[pair] = Direction(self._now)
            self._directions[pair].observe(facts, self._now)
        for complaint in self._judge():
            self._complaints.setdefault(complaint, []).append(self._now)
        self._cluster.scheduler.call_later(POLL_INTERVAL, self._poll)

    def _judge(self) -> Iterator[str]:
        required: set[_Pair] = set()
        allowed: set[tuple[SimulatedNode, AuthorKey]] = set()
        for pair, direction in self._directions.items():
            if direction.must_warn:
                required.update((pair, (pair[1], pair[0])))
            if direction.may_warn:
                # A warning names a key, which a clone shares with its original.
                allowed.update((node, other.key) for node, other in permutations(pair))
        self.has_demanded_warning |= bool(required)

        for node in self._cluster.chat_nodes:
            if node.host.paused:
                continue
            blockages = node.running_peer.replication.health.blockages()
            for each in blockages:
                if (node, each.peer) not in allowed:
                    yield f"{node.name} names {each.name}, although nothing is stuck"
            named = {each.peer for each in blockages}
            for other in self._cluster.chat_nodes:
                if (node, other) in required and other.key not in named:
                    yield f"{node.name} does not warn about {other.name}"

    # --- Facts ------------------------------------------------------------------------

    def _gather_facts(self) -> Iterator[tuple[_Pair, Facts]]:
        nodes = [node for node in self._cluster.nodes.values() if node.has_log]
        stored = {node: _stored_entries(node) for node in nodes}
        deleted = {node: _deleted_entries(node) for node in nodes}
        deleted_anywhere = set[_Entry]().union(*deleted.values())
        reached = {node: self._reached_from(node) for node in nodes}
        has_failing_disk = any(node.disk.write_error for node in nodes)
        for holder, receiver in permutations(nodes, 2):
            pair = (holder, receiver)
            missing = stored[holder] - stored[receiver] - deleted[receiver]
            owed = missing - deleted_anywhere
            if holder.is_running and receiver.is_running:
                owed = {(feed, seq) for feed, seq in owed if _is_replicated(feed, pair)}
            facts = Facts(
                received=stored[receiver],
                missing=missing,
                owed=owed,
                is_in_contact=self._are_in_contact(holder, receiver),
                is_direct=self._can_exchange_datagrams(holder, receiver),
                has_path=receiver in reached[holder] and holder in reached[receiver],
                has_any_fault=self._cluster.network.has_fault or has_failing_disk,
            )
            yield pair, facts

    def _read_verdicts(self) -> None:
        notifications = self._cluster.notifications
        self._verdicts = {
            (observer, event.member.name)
            for _, observer, event in notifications[self._notifications_read :]
            if isinstance(event, MemberChanged) and event.member.status is Status.DEAD
        }
        self._notifications_read = len(notifications)

    def _reached_from(self, start: SimulatedNode) -> list[SimulatedNode]:
        """Return the nodes to which working links and disks lead."""
        writable = [
            node for node in self._cluster.chat_nodes if not node.disk.write_error
        ]
        reached = [start]
        for node in reached:  # The list grows as the search proceeds.
            reached += [
                other
                for other in writable
                if other not in reached and self._can_link(node, other)
            ]
        return reached

    def _can_link(self, node: SimulatedNode, other: SimulatedNode) -> bool:
        """Return whether either node can dial, and large packets pass both ways."""
        network = self._cluster.network
        routes = list(permutations([node.hostname, other.hostname]))
        can_connect = any(network.can_connect(*route) for route in routes)
        return can_connect and all(
            network.carries(ETHERNET_MTU, *route) for route in routes
        )

    def _can_exchange_datagrams(
        self, node: SimulatedNode, other: SimulatedNode
    ) -> bool:
        network = self._cluster.network
        return (
            node.site is None
            and other.site is None
            and network.without_udp.isdisjoint([node.hostname, other.hostname])
            and network.is_reachable_both_ways(node.hostname, other.hostname)
        )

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


def _stored_entries(node: SimulatedNode) -> set[_Entry]:
    return {
        (batch.signed, seq)
        for batch in node.disk.batches()
        for seq in range(batch.first, batch.last + 1)
    }


def _deleted_entries(node: SimulatedNode) -> set[_Entry]:
    floors = node.disk.floors()
    return {(feed, seq + 1) for feed, floor in floors.items() for seq in range(floor)}


def _is_replicated(feed: FeedId, pair: _Pair) -> bool:
    """Return False if a removal may have discarded the entries of a feed."""
    holder, lacker = pair
    if find_team(holder.running_peer) is None:
        return True
    former = [*holder.team.roster.former_devices, *lacker.team.roster.former_devices]
    was_removed = any(device == feed.author for _, device in former)
    return feed.author in holder.team.roster.devices and not was_removed
