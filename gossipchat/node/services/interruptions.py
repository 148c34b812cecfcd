"""
Find out when alerts, notifications or people cannot get through.

Whatever has failed cannot report that itself, so every node works it out on its own:
from its member list, and from what the missing node had announced about its webhooks.
Nodes do not coordinate, which is why this also works on each side of a partition.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice, pairwise

from twisted.internet.task import deferLater

from gossipchat.base import warnings
from gossipchat.base.types import AuthorKey, escape_invisible
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.gossip.membership.events import Member, Status
from gossipchat.gossip.replication.events import AlertHostsChanged
from gossipchat.node.member.running import RunningMember
from gossipchat.node.monitoring.warning_list import WarningReader
from gossipchat.node.net.addresses import is_local_address, source_address_for
from gossipchat.node.services.messaging.person_view import PersonView
from gossipchat.node.services.people.directory import PeopleService
from gossipchat.node.services.push import PushSubscriptions
from gossipchat.node.services.team.servers import Servers
from gossipchat.node.services.webhooks import MAX_WEBHOOKS
from gossipchat.team.person import PersonId, Role

SAME_FAILURE = 10.0
"""Members that stop responding within this many seconds of each other have probably
been cut off by the same network failure."""

ALERT_HOSTS_INTERVAL = 10.0
"""Seconds between checks of which nodes have webhooks."""

MAX_LISTED_COMPUTERS = 50
"""Bounds the size of the status, because a member can announce invented webhooks."""


class Interruptions:
    """
    The source of the warnings about servers, webhooks and partitions.

    Args:
        member: The open member.
        people: The people, bots and servers, with what they have announced.
        servers: The team's servers.
        push: This node's push subscriptions.
    """

    def __init__(
        self,
        member: RunningMember,
        *,
        people: PeopleService,
        servers: Servers,
        push: PushSubscriptions,
    ) -> None:
        self._member = member
        self._people = people.table
        self._servers = servers
        self._push = push
        self._reached_from: dict[AuthorKey, str | None] = {}
        """The local IP address from which each server was last reached."""
        member.watch_members(self._handle_member)
        member.resources.add_job(self._keep_listing_alert_hosts)

    def problems(self) -> Iterator[Problem]:
        """Yield what has stopped."""
        members = self._members_by_key()
        for key in self._lost_servers(members):
            yield self._describe_server(key, members)
        yield from islice(self._lost_computers(members), MAX_LISTED_COMPUTERS)
        yield from self._partition(members)
        for id in sorted(self._people_without_push()):
            yield warnings.PUSH_FAILING.problem(
                "Mentions and alerts may not reach you there.",
                summary=warnings.PUSH_FAILING.title,
                subject=id,
                person=id,
            )

    def reader(
        self, view: PersonView | None = None, *, is_owner: bool = True
    ) -> WarningReader:
        """
        Describe a person as a reader of warnings.

        Args:
            view: The person's view. Without one, private rooms are left out, and the
                notifications of all local people count.
            is_owner: Whether the person has the rights of the node's owner.
        """
        person = self._people.get(self._people.owner if view is None else view.id)
        return WarningReader(
            is_owner=is_owner,
            is_admin=person.role in (Role.OWNER, Role.ADMIN),
            person=None if view is None else view.id,
            alert_rooms=partial(self._alert_rooms, view=view),
        )

    # --- What has stopped -------------------------------------------------------------

    def _members_by_key(self) -> dict[AuthorKey, Member]:
        # A device that was restarted under another name is listed twice.
        members = sorted(self._member.members(), key=_is_live)
        return {each.key: each for each in members if each.key is not None}

    def _is_lost(self, device: AuthorKey, members: dict[AuthorKey, Member]) -> bool:
        if self._member.is_leaving or self._people.devices.is_local_device_removed:
            return False
        is_expected = device != self._member.key and self._people.devices.is_admitted(
            device
        )
        return is_expected and not _is_live(members.get(device))

    def _lost_servers(self, members: dict[AuthorKey, Member]) -> list[AuthorKey]:
        profiles = self._people.server_profiles()
        return [
            key
            for key in self._servers.names()
            # A server that has just been added is on the roster before it joins.
            if key in members or profiles[self._people.devices.person_on(key)].address
            if self._is_lost(key, members)
        ]

    def _describe_server(
        self, key: AuthorKey, members: dict[AuthorKey, Member]
    ) -> Problem:
        names = self._servers.names()
        roster = self._people.roster
        effects = []
        if roster is not None and key in map(roster.hosts.get, roster.devices):
            effects.append(f"Phones that use {names[key]} get no notifications.")
        is_online = self._is_online(members, key)
        if not is_online:
            effects.append("This device may be offline.")
        elif all(self._is_lost(server, members) for server in names):
            effects.append("People on other networks get your messages later.")
        if not effects and not self._alert_rooms(key, None):
            effects.append("Chat continues through the other servers.")
        return warnings.SERVER_UNREACHABLE.problem(
            " ".join(effects),
            summary=f"The server {names[key]} is unreachable",
            subject=key.hex(),
            alerts_from=(key,),
            may_notify=is_online or self._is_on_same_network(members.get(key)),
        )

    def _lost_computers(self, members: dict[AuthorKey, Member]) -> Iterator[Problem]:
        roster = self._people.roster
        # Outside a team, nothing tells a node that is gone for good from one that is
        # away, so its notice lasts as long as the member list remembers it.
        computers = members if roster is None else {*roster.nodes} - {*roster.servers}
        for key in sorted(computers):
            if not (self._is_lost(key, members) and self._webhook_bots(key)):
                continue
            member = members.get(key)
            known_as = member.name if member else self._people.devices.name_of(key)
            name = escape_invisible(known_as or key.hex()[:8])
            yield warnings.WEBHOOK_HOST_UNREACHABLE.problem(
                "",
                summary=f"The computer {name} is unreachable",
                subject=key.hex(),
                alerts_from=(key,),
            )

    def _partition(self, members: dict[AuthorKey, Member]) -> Iterator[Problem]:
        """
        Warn of the members that fell silent together.

        A closed laptop and a partitioned one look the same from here. One such device
        is an everyday event, so only several at once are reported. Even that happens
        at the end of every meeting, so a partition takes further evidence.
        """
        # After a restart, the remembered members count as dead until they are heard.
        local = members.get(self._member.key)
        started_at = 0.0 if local is None else local.changed_at
        silent = [
            (key, member)
            for key, member in members.items()
            if member.status is Status.DEAD and not member.crash_confirmed
            if member.changed_at > started_at and self._is_lost(key, members)
        ]
        silent.sort(key=lambda each: each[1].changed_at)
        lost: dict[AuthorKey, Member] = {}
        for earlier, later in pairwise(silent):
            if later[1].changed_at - earlier[1].changed_at < SAME_FAILURE:
                lost.update([earlier, later])
        if not lost:
            return
        names = list_names(self._name_the_lost(lost, members))
        if self._may_be_asleep(lost, members):
            kind = warnings.COMPUTERS_UNREACHABLE
            detail = "They may be asleep or cut off, and will catch up."
        else:
            kind = warnings.PARTITION
            detail = "Both sides will catch up afterward."
        yield kind.problem(
            detail,
            summary=f"Lost contact with {names}",
            members=tuple(member.name for member in lost.values()),
            alerts_from=tuple(lost),
            since_ms=min(map(self._member.changed_ms, lost.values())),
        )

    def _may_be_asleep(
        self, lost: dict[AuthorKey, Member], members: dict[AuthorKey, Member]
    ) -> bool:
        """Return whether closed lids explain a loss, and no alerts depend on it."""
        if self._people.roster is None:
            return False
        servers = self._servers.names()
        if any(key in servers or self._webhook_bots(key) for key in lost):
            return False
        # A member that outlasted them shows that this node was not cut off itself.
        lost_at = max(each.changed_at for each in lost.values())
        others = [each for key, each in members.items() if key != self._member.key]
        return any(_is_live(each) or each.changed_at > lost_at for each in others)

    def _name_the_lost(
        self, lost: dict[AuthorKey, Member], members: dict[AuthorKey, Member]
    ) -> set[str]:
        """Name the people, or only a device if its owner still has another."""
        devices = self._people.devices
        servers = self._servers.names()
        roster = self._people.roster
        hosted = [] if roster is None else [*roster.hosts]
        guests = [each for each in hosted if devices.node_of(each) in lost]
        names = {f"the server {servers[key]}" for key in lost if key in servers}
        for key in [*lost.keys() - servers.keys(), *guests]:
            id = devices.person_on(key)
            if id not in self._people:
                names.update([lost[key].name] if key in lost else [])
                continue
            person = self._people.get(id)
            nodes = map(devices.node_of, person.devices)
            if not any(_is_live(members.get(node)) for node in nodes):
                names.add(person.nick)
            elif key in lost:
                names.add(f"{person.nick}'s {lost[key].name}")
        return names

    def _webhook_bots(self, node: AuthorKey) -> dict[PersonId, tuple[str, ...]]:
        """Return a node's bots that have webhooks, with their public rooms."""
        return {
            record.id: record.statement.webhook_rooms
            for record in self._people.records.signed_by(node)
            if record.statement.webhook_rooms is not None
            and not record.statement.is_removed
        }

    def _alert_rooms(self, node: AuthorKey, view: PersonView | None) -> tuple[str, ...]:
        """Return the rooms of a node's webhooks that a person can see."""
        bots = self._webhook_bots(node)
        rooms = {room for public_rooms in bots.values() for room in public_rooms}
        if bots and view is not None:
            for each in filter(
                None, map(view.rooms.describe_private, view.access.private_rooms())
            ):
                if any(member.person in bots for member in each.members):
                    rooms.add(each.room.name)
        return tuple(sorted(rooms)[:MAX_WEBHOOKS])

    def _people_without_push(self) -> set[PersonId]:
        """Return the local people whom this node or a server has failed to notify."""
        failing = set(self._push.failing_people())
        for id, profile in self._people.server_profiles().items():
            if id != self._people.owner and not self._people.get(id).is_removed:
                failing.update(profile.failing_push)
        return set(filter(self._people.devices.has_local_device, failing))

    def _is_online(self, members: dict[AuthorKey, Member], lost: AuthorKey) -> bool:
        """Return whether this node has reason to blame a lost server and not itself."""
        local_key = self._member.key
        if local_key in self._servers.names():
            return True  # At night, no laptop may be left to compare with.
        server = members.get(lost)
        if server and (server.crash_confirmed or server.status is Status.LEFT):
            return True
        return any(_is_live(each) for key, each in members.items() if key != local_key)

    def _is_on_same_network(self, server: Member | None) -> bool:
        """
        Return whether this computer is still on the network where it reached a server.

        Someone who works from home has no other member to compare with. Turning off the
        Wi-Fi or the VPN, or moving elsewhere, takes away the address or the route.
        """
        if server is None or server.key is None:
            return False
        source = self._reached_from.get(server.key)
        return bool(source and is_local_address(source) and _route_to(server))

    async def _keep_listing_alert_hosts(self) -> None:
        """Tell replication which nodes have webhooks, so that it checks them often."""
        member = self._member
        while True:
            hosts = frozenset(filter(self._webhook_bots, self._members_by_key()))
            if hosts != member.peer.replication.health.alert_hosts:
                member.driver.feed(AlertHostsChanged(hosts))
            await deferLater(member.reactor, ALERT_HOSTS_INTERVAL)

    def _handle_member(self, member: Member) -> None:
        if member.key not in self._servers.names():
            return
        if member.status is Status.ALIVE:
            self._reached_from[member.key] = _route_to(member)
        self._member.warnings.check_soon()


def _is_live(member: Member | None) -> bool:
    return member is not None and member.status in (Status.ALIVE, Status.SUSPECT)


def _route_to(member: Member) -> str | None:
    return (
        None if member.address.is_relayed else source_address_for(member.address.host)
    )
