"""Tell whether other members have gone, or this computer has lost its network."""

from __future__ import annotations

from collections.abc import Collection

from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.services.alerts.vital_nodes import VitalNodes
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.net.addresses import is_local_address, source_address_for
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, Status
from gossipchat.cluster.membership.identity import ROUTE_TAG
from gossipchat.cluster.routing.directory import RouteTag


class Connectivity:
    """The evidence of this computer's routes, and of the members that it reaches."""

    def __init__(
        self, member: RunningMember, people: People, servers: Servers, nodes: VitalNodes
    ) -> None:
        self._member = member
        self._people = people
        self._servers = servers
        self._nodes = nodes
        self._reached_from: dict[AuthorKey, str | None] = {}
        """The local IP address from which each server was last reached."""
        member.members.watch(self._handle_member)

    def is_offline(self) -> bool:
        """Return whether this computer has no route to any member of its team."""
        if self._people.roster is None:
            return False
        direct = [
            member
            for key, member in self._member.members.lost_peers().items()
            if self._nodes.is_expected(key) and not member.address.is_relayed
        ]
        if not direct or any(map(_route_to, direct)):
            return False
        # Members behind NAT are declared dead only some seconds after their relay.
        live = self._member.members.live_peers()
        return not any(_route_to(each) or _route_over_lan(each) for each in live)

    def has_company(self) -> bool:
        """Return whether another gossipchat node is alive or suspect."""
        return any(self._member.members.live_peers())

    def can_blame(self, servers: Collection[AuthorKey]) -> bool:
        """Return whether lost servers mean more than that this computer has moved."""
        return any(
            self.is_online(key) or self._is_on_same_network(key) for key in servers
        )

    def is_online(self, lost: AuthorKey) -> bool:
        """Return whether this node has reason to blame a lost server and not itself."""
        if self._member.key in self._servers.names():
            return True  # At night, no laptop may be left to compare with.
        server = self._member.members.with_key(lost)
        if server and (server.crash_confirmed or server.status is Status.LEFT):
            return True
        return self.has_company()

    def _is_on_same_network(self, key: AuthorKey) -> bool:
        """
        Return whether this computer is still on the network where it reached a server.

        Someone who works from home has no other member to compare with. Turning off the
        Wi-Fi or the VPN, or moving elsewhere, takes away the address or the route.
        """
        server = self._member.members.with_key(key)
        source = self._reached_from.get(key)
        if server is None or source is None:
            return False
        return is_local_address(source) and bool(_route_to(server))

    def _handle_member(self, member: Member) -> None:
        key = member.key
        roster = self._people.roster
        if key and roster and key in roster.servers and member.status is Status.ALIVE:
            self._reached_from[key] = _route_to(member)
            self._member.warnings.check_soon()


def _route_to(member: Member) -> str | None:
    return (
        None if member.address.is_relayed else source_address_for(member.address.host)
    )


def _route_over_lan(member: Member) -> str | None:
    lan = RouteTag.parse(member.tags.get(ROUTE_TAG, "")).lan
    return None if lan is None else source_address_for(lan.host)
