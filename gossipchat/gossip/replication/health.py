"""
Detect that messages are not getting through, although members are alive.

Membership's pings are small datagrams, and messages travel over TCP, so a firewall or a
wrong MTU can stop every message while every member stays alive. An open link proves
little: it may be idle and broken, or be replaced again and again without ever carrying
a large packet. This module therefore checks regularly which links *work*.

It only reports. Repairing the links is the job of ``overlay``.
"""

from msgspec import Struct

from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.warnings import LINK_FAILING
from gossipchat.gossip.effects import (
    MemberIdentified,
    Notify,
    WarningCleared,
    WarningRaised,
)
from gossipchat.gossip.replication.events import (
    DeliveryChanged,
    DialFailed,
    Effect,
    LinkFault,
)
from gossipchat.gossip.replication.state import Neighbor, ReplicationState

CHECK_INTERVAL = 2.0
"""Seconds between checks. Outages are measured by counting checks, so the time for
which this node was paused or asleep does not count."""

WARNING_DELAY = 30.0
"""Seconds for which links must fail before that is reported."""

TEST_DELAY = 10.0
"""Seconds of failure after which links are tested with digests. By then, membership has
explained most failures as a crash or a partition."""

SETTLING_TIME = 8.0
"""Seconds for which a new link must last to count as working. Even on a satellite path,
a link that cannot carry its data falls silent sooner."""

FAULT_LIFETIME = 26.0
"""Seconds without a new fault after which we have evidently stopped dialing a member,
and so know nothing about it. This exceeds the longest backoff plus the longest dial."""

WARNING_KIND = LINK_FAILING

LIKELY_CAUSES = {
    LinkFault.REJECTED: (
        "connections are rejected; check that the nodes have the same cluster key or"
        " team, and compatible versions"
    ),
    LinkFault.STALLED: (
        "connections open but then stall, so a VPN or tunnel is probably dropping large"
        " packets; check its MTU"
    ),
    LinkFault.NO_CONNECTION: (
        "TCP connections fail, so a firewall is probably blocking them; allow TCP as"
        " well as UDP on the nodes' ports"
    ),
}
"""The explanation of each fault, starting with the most specific one."""

NO_LINK_CAUSE = (
    "no link to them can be opened; check that a member with chat accepts TCP"
    " connections from this node, or the other way around"
)


class _Outage(Struct, kw_only=True):
    """The faults since our link to a member last worked."""

    fault: LinkFault
    """The latest fault."""
    age: float = 0.0
    age_at_last_fault: float = 0.0


class LinkHealth:
    """
    Decide whether this node exchanges messages with anyone, and with whom it cannot.

    Attributes:
        problem: Why no messages get through, or None unless that has lasted for
            ``WARNING_DELAY``.
    """

    def __init__(self, state: ReplicationState) -> None:
        """Start with no members."""
        self.problem: str | None = None
        self._state = state
        # The other live members that store logs.
        self._members: dict[AuthorKey, MemberIdentified] = {}
        self._outages: dict[AuthorKey, _Outage] = {}
        self._warnings: dict[NodeName, str] = {}
        self._seconds_without_link = 0.0
        self._should_test_all = False

    def failing_members(self) -> dict[NodeName, LinkFault]:
        """Return the live members to which links have failed for ``WARNING_DELAY``."""
        return {
            self._members[peer].name: outage.fault
            for peer, outage in self._outages.items()
            if outage.age_at_last_fault >= WARNING_DELAY
        }

    def member_changed(self, member: MemberIdentified) -> None:
        """Record whether messages are expected to reach a member."""
        if member.reachable and member.has_log and self._state.has_log:
            self._members[member.key] = member
        else:
            self._members.pop(member.key, None)
            self._outages.pop(member.key, None)

    def dial_failed(self, failure: DialFailed) -> None:
        """Record a failed dial, unless NAT explains it or another link is open."""
        member = self._members.get(failure.peer)
        if member is None or member.address.is_relayed:
            return
        if failure.fault is LinkFault.NO_ROUTE:
            return
        if all(each.peer != failure.peer for each in self._state.neighbors):
            self._record(failure.peer, failure.fault)

    def link_silent(self, neighbor: Neighbor, now: float) -> None:
        """Record that the data on a link is not being acknowledged."""
        neighbor.last_silent_at = now
        self._record(neighbor.peer, LinkFault.STALLED)

    def dial_back_requested(self, peer: AuthorKey, now: float) -> None:
        """
        Test the links if a neighbor says that it cannot connect to us.

        The neighbor has lost its end of our link. A node with nothing to send gets no
        other sign of that for minutes.
        """
        for neighbor in self._state.neighbors:
            if neighbor.peer == peer and now - neighbor.opened_at >= SETTLING_TIME:
                self._should_test_all = True

    def check(self, now: float) -> list[Effect]:
        """Assess the links, and report any change. Call it every ``CHECK_INTERVAL``."""
        self._age_outages()
        has_working_link = False
        for neighbor in self._state.neighbors:
            if self._is_stalled(neighbor, now):
                neighbor.is_responsive = False
                self._record(neighbor.peer, LinkFault.STALLED)
            elif _has_proven_itself(neighbor, now):
                self._outages.pop(neighbor.peer, None)
                has_working_link = True

        if has_working_link and self.problem is not None:
            # The fault was ours, so the links that have yet to be redialed start anew.
            self._outages.clear()
        if has_working_link or not self._members:
            self._seconds_without_link = 0.0
        elif not all(member.is_suspect for member in self._members.values()):
            self._seconds_without_link += CHECK_INTERVAL
        self._test_links()
        return [*self._update_problem(), *self._update_warnings()]

    def _record(self, peer: AuthorKey, fault: LinkFault) -> None:
        # A suspect may be paused or gone, which is for membership to report.
        if peer in self._members and not self._members[peer].is_suspect:
            outage = self._outages.setdefault(peer, _Outage(fault=fault))
            outage.fault = fault
            outage.age_at_last_fault = outage.age

    def _age_outages(self) -> None:
        for peer, outage in list(self._outages.items()):
            if outage.age < TEST_DELAY <= outage.age + CHECK_INTERVAL:
                # The other links may only seem to work because they are idle.
                self._should_test_all = True
            outage.age += CHECK_INTERVAL
            if outage.age - outage.age_at_last_fault > FAULT_LIFETIME:
                del self._outages[peer]

    def _is_stalled(self, neighbor: Neighbor, now: float) -> bool:
        """Return whether data is stuck on its way to or from a neighbor."""
        if now - neighbor.last_silent_at < CHECK_INTERVAL:
            return True
        if neighbor.requests:
            return not _is_delivering(neighbor, now)
        # Entries are requested from one neighbor at a time. If none arrive, the links
        # that wait for their turn are no better than the one that is being tried.
        neighbors = self._state.neighbors
        if any(_is_delivering(other, now) for other in neighbors):
            return False
        return any(
            feed in neighbor.offers for other in neighbors for feed in other.requests
        )

    def _test_links(self) -> None:
        """Exchange digests, which proves a good link and makes a broken one silent."""
        should_test_all = (
            self._should_test_all or self._seconds_without_link >= TEST_DELAY
        )
        self._should_test_all = False
        for neighbor in self._state.neighbors:
            outage = self._outages.get(neighbor.peer)
            if should_test_all or (outage is not None and outage.age >= TEST_DELAY):
                neighbor.digests.force_next = True
                neighbor.digests.tick()

    def _update_problem(self) -> list[Effect]:
        previous = self.problem
        self.problem = None
        if self._seconds_without_link > WARNING_DELAY:
            faults = {outage.fault for outage in self._outages.values()}
            causes = (text for fault, text in LIKELY_CAUSES.items() if fault in faults)
            self.problem = (
                "messages are not getting through, although other members are online:"
                f" {next(causes, NO_LINK_CAUSE)}"
            )
        if self.problem == previous:
            return []
        return [Notify(DeliveryChanged(problem=self.problem))]

    def _update_warnings(self) -> list[Effect]:
        previous = self._warnings
        # If no link works, the fault is probably ours, and ``problem`` covers it.
        is_cut_off = self._seconds_without_link >= TEST_DELAY
        self._warnings = {
            name: "this member is online, but messages do not reach it directly:"
            f" {LIKELY_CAUSES[fault]}"
            for name, fault in self.failing_members().items()
            if not is_cut_off
        }
        effects: list[Effect] = [
            Notify(WarningCleared(member=name, kind=WARNING_KIND))
            for name in previous
            if name not in self._warnings
        ]
        for name, text in self._warnings.items():
            if text != previous.get(name):
                warning = WarningRaised(member=name, message=text, kind=WARNING_KIND)
                effects.append(Notify(warning))
        return effects


def _is_delivering(neighbor: Neighbor, now: float) -> bool:
    return now - neighbor.last_batches_at < SETTLING_TIME


def _has_proven_itself(neighbor: Neighbor, now: float) -> bool:
    """Return whether a link responds, and has lasted or brought both ends in sync."""
    has_lasted = now - neighbor.opened_at >= SETTLING_TIME
    return neighbor.is_responsive and (neighbor.digests.has_matched or has_lasted)
