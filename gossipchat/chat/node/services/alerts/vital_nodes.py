"""Know which nodes the alerts and the team depend on, and which of them are lost."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.services.alerts.own_crashes import OwnCrashes
from gossipchat.chat.node.services.alerts.team_webhooks import TeamWebhooks
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.monitoring.outages import (
    MemberAbsence,
)
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.replication.events import AlertHostsChanged

MAX_LISTED_COMPUTERS = 50
"""Bounds the size of the status, because a member can announce invented webhooks."""


class VitalNodes:
    """
    The servers and the nodes with webhooks, which the member then watches closely.

    Attributes:
        own_crashes: Counts this node's crashes, if it is a server.
    """

    def __init__(
        self,
        member: RunningMember,
        people: People,
        servers: Servers,
        webhooks: TeamWebhooks,
    ) -> None:
        self.own_crashes = OwnCrashes(member)
        self._member = member
        self._people = people
        self._servers = servers
        self._webhooks = webhooks
        self._now = member.reactor.seconds
        self._tracker = member.outages.tracker
        self._tracker.is_vital = self.is_vital
        self._tracker.is_team = people.roster is not None
        member.outages.changes.add(self._handle_absence)
        member.warnings.checks.add(lambda _: self._report_alert_hosts())

    def is_vital(self, node: AuthorKey) -> bool:
        """Return whether a node is a server, or has a webhook."""
        roster = self._people.roster
        is_server = roster is not None and node in roster.servers
        return is_server or bool(self._webhooks.active_on(node))

    def is_expected(self, device: AuthorKey) -> bool:
        """Return whether a device is another one that should be in the cluster."""
        if self._member.is_leaving or self._people.devices.is_local_device_removed:
            return False
        return device != self._member.key and self._people.devices.is_admitted(device)

    def is_up(self, node: AuthorKey) -> bool:
        """Return whether a node is alive or suspect."""
        member = self._member.members.with_key(node)
        return member is not None and member.is_live

    def is_lost(self, device: AuthorKey) -> bool:
        """Return whether a device is expected, but is not up."""
        return self.is_expected(device) and not self.is_up(device)

    def listed(self, nodes: Iterable[AuthorKey]) -> list[Member]:
        """Return those of some nodes that are in the member list, sorted by key."""
        return list(filter(None, map(self._member.members.with_key, sorted(nodes))))

    def lost_servers(self) -> list[AuthorKey]:
        """Return the team's servers that are missing."""
        profiles = self._people.server_profiles()
        return [
            key
            for key in filter(self.is_lost, self._servers.names())
            # A server that has just been added is on the roster before it joins.
            if self._member.members.with_key(key)
            or profiles[self._people.devices.person_on(key)].address
        ]

    def lost_computers(self) -> list[AuthorKey]:
        """Return the missing nodes that have webhooks, and are not servers."""
        hosts = sorted(self._people.records.webhook_hosts())
        lost = (key for key in hosts if self._is_computer(key) and self.is_lost(key))
        return list(islice(filter(self.is_vital, lost), MAX_LISTED_COMPUTERS))

    def flapping(self) -> dict[AuthorKey, float]:
        """Return the vital nodes that keep failing, each with the time since which."""
        flapping = {
            key: since
            for key, since in self._tracker.flapping(self._now()).items()
            if self.is_expected(key) and self.is_vital(key)
        }
        own_since = self.own_crashes.flapping_since()
        if own_since is not None and self._member.key in self._servers.names():
            flapping[self._member.key] = own_since
        return flapping

    def _is_computer(self, node: AuthorKey) -> bool:
        roster = self._people.roster
        if roster is None:
            # Outside a team, nothing tells a node that is gone for good from one that
            # is away, so its notice lasts as long as the member list remembers it.
            return self._member.members.with_key(node) is not None
        return node not in roster.servers and node not in roster.hosts

    def _report_alert_hosts(self) -> None:
        """Tell replication which nodes have webhooks, so that it checks them often."""
        hosts = self._people.records.webhook_hosts()
        if hosts != self._member.peer.replication.health.alert_hosts:
            self._member.driver.feed(AlertHostsChanged(hosts))

    def _handle_absence(self, absence: MemberAbsence) -> None:
        if absence.key is not None and self.is_vital(absence.key):
            self._member.warnings.check_soon()
