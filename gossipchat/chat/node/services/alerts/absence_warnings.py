"""
Decide which missing members are worth a warning, and group them by cause.

Whatever is down cannot report that itself, so every node works it out on its own:
from its record of outages, and from what the missing node had announced about its
webhooks. Nodes do not coordinate, so this also works on each side of a partition.

Members that went together have one cause, and so share one warning. A node that was
asleep, stopped or cut off knows neither when nor why the others went. It reports only
the servers and the sources of alerts that are missing.

Absences are judged without regard to earlier failures. Those only add a warning that
fills the gaps in which nothing has been missing for long enough to be reported.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import takewhile
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.base.warnings import Problem
from gossipchat.chat import warnings
from gossipchat.chat.node.services.alerts.absence_text import (
    AbsenceText,
    Members,
    is_silent,
    parts_for,
)
from gossipchat.chat.node.services.alerts.connectivity import Connectivity
from gossipchat.chat.node.services.alerts.vital_nodes import VitalNodes
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.monitoring.flapping import STEADY_SECONDS
from gossipchat.cluster.member.monitoring.outages import (
    TOGETHER,
    ClusterOutage,
    MemberAbsence,
)
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member

PARTITION_MEMORY = STEADY_SECONDS + 2 * TOGETHER
"""Seconds for which a partition explains why its members are flapping. That is a little
longer than they take to count as steady, because they do not all return at once."""

_changed_at = attrgetter("changed_at")


class AbsenceWarnings:
    """The source of the warnings about lost servers, webhook hosts and partitions."""

    def __init__(
        self,
        member: RunningMember,
        people: People,
        servers: Servers,
        nodes: VitalNodes,
        connectivity: Connectivity,
    ) -> None:
        self._member = member
        self._people = people
        self._servers = servers
        self._nodes = nodes
        self._connectivity = connectivity
        self._text = AbsenceText(member, people, servers, nodes, connectivity)
        self._tracker = member.outages.tracker
        self._now = member.reactor.seconds

    def problems(self) -> Iterator[Problem]:
        """Yield one problem for each cause of missing members that matters."""
        if wait := self._tracker.check_witnesses(self._now()):
            self._member.warnings.check_soon(wait)
        servers = {*self._nodes.lost_servers()}
        computers = {*self._nodes.lost_computers()}
        if self._connectivity.is_offline():
            yield self._text.describe_offline(servers | computers)
        flapping = self._nodes.flapping()
        drops = {key: drop for key in flapping if (drop := self._drop_of(key))}
        for problem in self._current_absences(servers, computers):
            is_early = self._may_follow_others_back(problem, drops)
            yield replace(problem, delay=inf) if is_early else problem
        yield from self._text.describe_flapping(flapping, drops)

    def _drop_of(self, node: AuthorKey) -> Members:
        """Return who has lately fallen silent with a node, as behind a bad uplink."""
        member = self._member.members.with_key(node)
        if member is None or self._people.roster is None:
            return {}
        earliest = self._now() - PARTITION_MEMORY
        recent = takewhile(
            lambda each: (
                _was_cut_off(each) and (each.is_missing or each.ended_at >= earliest)
            ),
            self._tracker.absences_of(member.name),
        )
        drops = [
            [
                each.key
                for each in absence.outage.absences.values()
                if _was_cut_off(each)
            ]
            for absence in recent
        ]
        # Its members go one by one, so the latest drop may still be incomplete.
        keys = max(drops, key=len, default=[])
        widest = self._nodes.listed(key for key in keys if key)
        return {each.key: each for each in widest if each.key and len(widest) > 1}

    def _may_follow_others_back(
        self, problem: Problem, drops: Collection[AuthorKey]
    ) -> bool:
        """Return whether a problem may only be about the last of several to return."""
        missing = [self._tracker.missing.get(name) for name in problem.members]
        if not problem.parts or not missing or None in missing:
            return False
        outages = {each.outage for each in missing if each is not None}
        if problem.kind is not warnings.PARTITION and {*problem.parts} <= {
            *parts_for(drops)
        }:
            returned = [each for outage in outages for each in outage.absences.values()]
        elif any(map(self._member.warnings.was_listed, problem.failures)):
            return False
        else:
            returned = [each for outage in outages for each in self._servers_in(outage)]
        return any(self._now() < each.ended_at + TOGETHER for each in returned)

    def _current_absences(
        self, servers: set[AuthorKey], computers: set[AuthorKey]
    ) -> Iterator[Problem]:
        """Yield the problems for the lost servers and computers with webhooks."""
        # A node that reaches nobody names all lost alerts in its warning about servers.
        separate = (
            computers if self._connectivity.has_company() or not servers else set()
        )
        went_offline: Members = {}
        partitioned: Members = {}
        for group in self._groups_that_went():
            silent = self._cut_off_among(group)
            if len(silent) < 2:
                silent = {}  # A single closed laptop is an everyday event.
            if stopped := servers & (group.keys() - silent.keys()):
                yield self._text.describe_servers(stopped)
                servers -= stopped
            if silent.keys() & (servers | computers) or self._people.roster is None:
                partitioned |= silent
            elif silent:
                went_offline = silent

        if partitioned:
            yield self._text.describe_partition(partitioned)
        if unexplained := servers - partitioned.keys():
            yield self._text.describe_servers(unexplained)
        for key in sorted(separate - partitioned.keys()):
            yield self._text.describe_computer(key)
        if went_offline := went_offline or self._last_to_go(but=computers):
            yield self._text.describe_went_offline(went_offline)

    def _cut_off_among(self, group: Members) -> Members:
        """Return the members that fell silent, unless their relay has stopped."""
        stopped = [
            group[key]
            for key in group.keys() & self._servers.names().keys()
            if not is_silent(group[key])
        ]
        return {
            key: member
            for key, member in group.items()
            if is_silent(member)
            and not any(self._may_relay(each, member) for each in stopped)
        }

    def _may_relay(self, server: Member, other: Member) -> bool:
        """Return whether this node may depend on a server to reach another member."""
        ends = (other, self._member.members.with_key(self._member.key) or other)
        needs_relay = any(each.address.is_relayed for each in ends)
        return needs_relay and not server.address.is_relayed

    def _groups_that_went(self) -> list[Members]:
        """Return who is missing in each outage that this node saw begin, in order."""
        groups: dict[ClusterOutage, Members] = {}
        for key, member in self._member.members.lost_peers().items():
            absence = self._tracker.missing.get(member.name)
            if (
                absence
                and self._nodes.is_expected(key)
                and self._member.members.has_seen_go(member)
            ):
                groups.setdefault(absence.outage, {})[key] = member
        outages = sorted(groups, key=lambda each: each.id)
        known = (self._without_left_behind(each, groups[each]) for each in outages)
        return list(filter(None, known))

    def _without_left_behind(self, outage: ClusterOutage, group: Members) -> Members:
        """
        Leave out the members whose absence may only have followed from one that ended.

        It may have been this node that went, so it does not know when or why they did.
        """
        if self._people.roster is None:
            return group
        if not self._servers.names().keys() - {self._member.key}:
            since = self._tracker.reconnected_at
            return {
                key: each for key, each in group.items() if each.changed_at >= since
            }
        returned = [each for each in self._servers_in(outage) if not each.is_missing]
        return {
            key: member
            for key, member in group.items()
            if not any(self._may_explain(each, member) for each in returned)
        }

    def _may_explain(self, returned: MemberAbsence, other: Member) -> bool:
        """Return whether a member may have been lost only because a server was."""
        server = self._member.members.named(returned.name)
        if server is None or other.changed_at > server.changed_at >= returned.lost_at:
            return False
        # A node that lost everyone at once may have been away during a restart.
        was_alone = server.changed_at == self._tracker.reconnected_at
        if returned.is_silent and (was_alone or not returned.has_restarted):
            return True
        return self._may_relay(server, other)

    def _servers_in(self, outage: ClusterOutage) -> list[MemberAbsence]:
        names = (each.name for each in self._nodes.listed(self._servers.names()))
        return list(filter(None, map(outage.absences.get, names)))

    def _last_to_go(self, *, but: Collection[AuthorKey]) -> Members:
        """Return the member that has left this node alone in a team without servers."""
        if (
            self._people.roster is None
            or self._servers.names()
            or self._connectivity.has_company()
        ):
            return {}
        last = (self._groups_that_went() or [{}])[-1]
        gone = self._member.members.lost_peers().values()
        went_at = max(map(_changed_at, last.values()), default=inf)
        if last.keys() & {*but} or max(map(_changed_at, gone), default=0) >= (
            went_at + TOGETHER
        ):
            return {}
        return last


def _was_cut_off(absence: MemberAbsence) -> bool:
    return absence.is_silent and not absence.has_restarted
