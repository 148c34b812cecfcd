"""
Find out when alerts, notifications or people cannot get through.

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

from collections.abc import Collection, Iterable, Iterator
from functools import partial
from itertools import islice, takewhile
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from gossipchat.base import warnings
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import AuthorKey
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names, say_that
from gossipchat.chat.node.services.alerts.own_crashes import OwnCrashes
from gossipchat.chat.node.services.alerts.push import PushSubscriptions
from gossipchat.chat.node.services.alerts.team_webhooks import TeamWebhooks
from gossipchat.chat.node.services.alerts.webhooks import MAX_WEBHOOKS
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.team.person import PersonId, Role
from gossipchat.cluster.member.monitoring.flapping import STEADY_SECONDS
from gossipchat.cluster.member.monitoring.outages import (
    TOGETHER,
    ClusterOutage,
    MemberAbsence,
)
from gossipchat.cluster.member.monitoring.warning_list import WarningReader
from gossipchat.cluster.member.net.addresses import is_local_address, source_address_for
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, Status
from gossipchat.cluster.membership.identity import ROUTE_TAG
from gossipchat.cluster.replication.events import AlertHostsChanged
from gossipchat.cluster.routing.directory import RouteTag

PARTITION_MEMORY = STEADY_SECONDS + 2 * TOGETHER
"""Seconds for which a partition explains why its members are flapping. That is a little
longer than they take to count as steady, because they do not all return at once."""

MAX_LISTED_COMPUTERS = 50
"""Bounds the size of the status, because a member can announce invented webhooks."""

Members = dict[AuthorKey, Member]

_changed_at = attrgetter("changed_at")


class Interruptions:
    """
    The source of the warnings about servers, webhooks and partitions.

    Args:
        member: The open member.
        people: The people, bots and servers, with what they have announced.
        servers: The team's servers.
        push: This node's push subscriptions.
        webhooks: The webhooks of all nodes.

    Attributes:
        own_crashes: Counts this node's crashes, if it is a server.
    """

    def __init__(
        self,
        member: RunningMember,
        *,
        people: PeopleService,
        servers: Servers,
        push: PushSubscriptions,
        webhooks: TeamWebhooks,
    ) -> None:
        self._member = member
        self._people = people.table
        self._servers = servers
        self._push = push
        self._webhooks = webhooks
        self._reached_from: dict[AuthorKey, str | None] = {}
        """The local IP address from which each server was last reached."""
        self._tracker = member.outages.tracker
        self._tracker.is_vital = self._is_vital
        self._tracker.is_team = self._people.roster is not None
        self._now = member.reactor.seconds
        self.own_crashes = OwnCrashes(member)
        member.watch_members(self._handle_member)
        member.outages.changes.add(self._handle_absence)
        member.warnings.checks.add(lambda _: self._report_alert_hosts())

    def problems(self) -> Iterator[Problem]:
        """Yield what has stopped."""
        if wait := self._tracker.check_witnesses(self._now()):
            self._member.warnings.check_soon(wait)
        yield from self._absences()
        for id in sorted(self._people_without_push()):
            yield warnings.PUSH_FAILING.problem(
                "Mentions and alerts may not reach you there.",
                summary=warnings.PUSH_FAILING.title,
                subject=id,
                person=id,
            )

    def is_offline(self) -> bool:
        """Return whether this computer has no route to any member of its team."""
        if self._people.roster is None:
            return False
        direct = [
            member
            for key, member in self._member.lost_peers().items()
            if self._is_expected(key) and not member.address.is_relayed
        ]
        if not direct or any(map(_route_to, direct)):
            return False
        # Members behind NAT are declared dead only some seconds after their relay.
        live = self._member.live_peers()
        return not any(_route_to(each) or _route_over_lan(each) for each in live)

    def reader(
        self,
        view: PersonView | None = None,
        *,
        is_owner: bool = True,
        is_remote: bool = False,
    ) -> WarningReader:
        """
        Describe a person as a reader of warnings.

        Args:
            view: The person's view. Without one, private rooms are left out, and the
                notifications of all local people count.
            is_owner: Whether the person has the rights of the node's owner.
            is_remote: Whether the person has signed in from another device.
        """
        name = self._servers.names().get(self._member.key, self._member.name)
        person = self._people.get(self._people.owner if view is None else view.id)
        return WarningReader(
            is_owner=is_owner,
            is_admin=person.role in (Role.OWNER, Role.ADMIN),
            remote_host=name if is_remote or not is_owner else None,
            person=None if view is None else view.id,
            alert_rooms=partial(self._alert_rooms, view=view),
        )

    # --- What has stopped -------------------------------------------------------------

    def _is_up(self, node: AuthorKey) -> bool:
        return _is_live(self._member.member_with_key(node))

    def _listed(self, nodes: Iterable[AuthorKey]) -> list[Member]:
        return list(filter(None, map(self._member.member_with_key, sorted(nodes))))

    def _is_vital(self, node: AuthorKey) -> bool:
        roster = self._people.roster
        is_server = roster is not None and node in roster.servers
        return is_server or bool(self._webhooks.active_on(node))

    def _is_expected(self, device: AuthorKey) -> bool:
        if self._member.is_leaving or self._people.devices.is_local_device_removed:
            return False
        return device != self._member.key and self._people.devices.is_admitted(device)

    def _is_lost(self, device: AuthorKey) -> bool:
        return self._is_expected(device) and not self._is_up(device)

    def _lost_servers(self) -> list[AuthorKey]:
        profiles = self._people.server_profiles()
        return [
            key
            for key in filter(self._is_lost, self._servers.names())
            # A server that has just been added is on the roster before it joins.
            if self._member.member_with_key(key)
            or profiles[self._people.devices.person_on(key)].address
        ]

    def _lost_computers(self) -> list[AuthorKey]:
        """Return the missing nodes that have webhooks, and are not servers."""
        hosts = sorted(self._people.records.webhook_hosts())
        lost = (key for key in hosts if self._is_computer(key) and self._is_lost(key))
        return list(islice(filter(self._is_vital, lost), MAX_LISTED_COMPUTERS))

    def _is_computer(self, node: AuthorKey) -> bool:
        roster = self._people.roster
        if roster is None:
            # Outside a team, nothing tells a node that is gone for good from one that
            # is away, so its notice lasts as long as the member list remembers it.
            return self._member.member_with_key(node) is not None
        return node not in roster.servers and node not in roster.hosts

    def _absences(self) -> Iterator[Problem]:
        """Yield one problem for each cause of missing members that matters."""
        servers = {*self._lost_servers()}
        computers = {*self._lost_computers()}
        if self.is_offline():
            yield self._describe_offline(servers | computers)
        flapping = self._flapping()
        drops = {key: drop for key in flapping if (drop := self._drop_of(key))}
        for problem in self._current_absences(servers, computers):
            is_early = self._may_follow_others_back(problem, drops)
            yield replace(problem, delay=inf) if is_early else problem
        yield from self._describe_flapping(flapping, drops)

    def _drop_of(self, node: AuthorKey) -> Members:
        """Return who has lately fallen silent with a node, as behind a bad uplink."""
        member = self._member.member_with_key(node)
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
        widest = self._listed(key for key in keys if key)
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
            *_parts(drops)
        }:
            returned = [each for outage in outages for each in outage.absences.values()]
        elif any(map(self._member.warnings.was_listed, problem.failures)):
            return False
        else:
            returned = [each for outage in outages for each in self._servers_in(outage)]
        return any(self._now() < each.ended_at + TOGETHER for each in returned)

    def _flapping(self) -> dict[AuthorKey, float]:
        """Return the vital nodes that keep failing, each with the time since which."""
        flapping = {
            key: since
            for key, since in self._tracker.flapping(self._now()).items()
            if self._is_expected(key) and self._is_vital(key)
        }
        own_since = self.own_crashes.flapping_since()
        if own_since is not None and self._member.key in self._servers.names():
            flapping[self._member.key] = own_since
        return flapping

    def _current_absences(
        self, servers: set[AuthorKey], computers: set[AuthorKey]
    ) -> Iterator[Problem]:
        """Yield the problems for the lost servers and computers with webhooks."""
        # A node that reaches nobody names all lost alerts in its warning about servers.
        separate = computers if self._has_company() or not servers else set()
        went_offline: Members = {}
        partitioned: Members = {}
        for group in self._groups_that_went():
            silent = self._cut_off_among(group)
            if len(silent) < 2:
                silent = {}  # A single closed laptop is an everyday event.
            if stopped := servers & (group.keys() - silent.keys()):
                yield self._describe_servers(stopped)
                servers -= stopped
            if silent.keys() & (servers | computers) or self._people.roster is None:
                partitioned |= silent
            elif silent:
                went_offline = silent

        if partitioned:
            yield self._describe_partition(partitioned)
        if unexplained := servers - partitioned.keys():
            yield self._describe_servers(unexplained)
        for key in sorted(separate - partitioned.keys()):
            yield self._describe_computer(key)
        if went_offline := went_offline or self._last_to_go(but=computers):
            yield self._describe_went_offline(went_offline)

    def _cut_off_among(self, group: Members) -> Members:
        """Return the members that fell silent, unless their relay has stopped."""
        stopped = [
            group[key]
            for key in group.keys() & self._servers.names().keys()
            if not _is_silent(group[key])
        ]
        return {
            key: member
            for key, member in group.items()
            if _is_silent(member)
            and not any(self._may_relay(each, member) for each in stopped)
        }

    def _may_relay(self, server: Member, other: Member) -> bool:
        """Return whether this node may depend on a server to reach another member."""
        ends = (other, self._member.member_with_key(self._member.key) or other)
        needs_relay = any(each.address.is_relayed for each in ends)
        return needs_relay and not server.address.is_relayed

    def _groups_that_went(self) -> list[Members]:
        """Return who is missing in each outage that this node saw begin, in order."""
        groups: dict[ClusterOutage, Members] = {}
        for key, member in self._member.lost_peers().items():
            absence = self._tracker.missing.get(member.name)
            if absence and self._is_expected(key) and self._member.has_seen_go(member):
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
        server = self._member.member_named(returned.name)
        if server is None or other.changed_at > server.changed_at >= returned.lost_at:
            return False
        # A node that lost everyone at once may have been away during a restart.
        was_alone = server.changed_at == self._tracker.reconnected_at
        if returned.is_silent and (was_alone or not returned.has_restarted):
            return True
        return self._may_relay(server, other)

    def _servers_in(self, outage: ClusterOutage) -> list[MemberAbsence]:
        names = (each.name for each in self._listed(self._servers.names()))
        return list(filter(None, map(outage.absences.get, names)))

    def _last_to_go(self, *, but: Collection[AuthorKey]) -> Members:
        """Return the member that has left this node alone in a team without servers."""
        if self._people.roster is None or self._servers.names() or self._has_company():
            return {}
        last = (self._groups_that_went() or [{}])[-1]
        gone = self._member.lost_peers().values()
        went_at = max(map(_changed_at, last.values()), default=inf)
        if last.keys() & {*but} or max(map(_changed_at, gone), default=0) >= (
            went_at + TOGETHER
        ):
            return {}
        return last

    # --- Wording ----------------------------------------------------------------------

    def _describe_offline(self, lost: set[AuthorKey]) -> Problem:
        return warnings.OFFLINE.problem(
            "Your messages are sent when it reconnects.",
            summary=warnings.OFFLINE.title,
            alerts_from=tuple(lost),
        )

    def _describe_partition(self, lost: Members) -> Problem:
        servers = lost.keys() & self._servers.names().keys()
        is_team = self._people.roster is not None
        vital = servers or lost.keys() & self._people.records.webhook_hosts()
        effects = self._effects_of_losing(servers)
        names = self._names_of_the_lost(lost)
        return warnings.PARTITION.problem(
            " ".join(effects) or "Both sides will catch up afterward.",
            summary=say_that(names, "unreachable"),
            name_count=len(names),
            members=tuple(member.name for member in lost.values()),
            alerts_from=self._silenced_with(lost),
            since_ms=self._member.changed_ms(min(lost.values(), key=_changed_at)),
            delay=None if is_team else 0,
            may_notify=self._can_blame(servers),
            parts=_parts(vital) if is_team else (),
        )

    def _describe_servers(self, lost: set[AuthorKey]) -> Problem:
        effects = self._effects_of_losing(lost)
        # A member that is only remembered from an earlier run has incarnation 0.
        known = self._listed(lost)
        silent = [each for each in known if _is_silent(each) and each.incarnation]
        return warnings.SERVER_UNREACHABLE.problem(
            " ".join(effects),
            summary=self._say_unreachable(lost),
            subject=self._subject_of(lost),
            members=tuple(each.name for each in known),
            delay=warnings.SILENCE_SECONDS if len(silent) == len(lost) else None,
            alerts_from=self._silenced_with(lost),
            may_notify=self._can_blame(lost),
            parts=_parts(lost),
        )

    def _describe_flapping(
        self, flapping: dict[AuthorKey, float], drops: dict[AuthorKey, Members]
    ) -> Iterator[Problem]:
        """
        Describe the members that keep being lost, in words that fit every phase.

        The words blame nobody, because the network in between may be what fails.
        """
        names = self._servers.names()
        # The list replaces the problem about these, which must not hide the others.
        reported = {
            key
            for key in flapping
            if self._is_lost(key)
            and self._member.warnings.was_listed(warnings.LOST + key.hex())
        }
        behind = {*drops}
        alone = flapping.keys() - behind
        if behind:
            partition = self._describe_partition(
                {key: each for drop in drops.values() for key, each in drop.items()}
            )
            yield replace(
                partition,
                summary=f"{partition.summary}, on and off",
                detail="",
                members=tuple(each.name for each in self._listed(behind)),
                alerts_from=tuple(behind - reported or behind),
                flapping_since=min(flapping[key] for key in behind),
                delay=0,
                notifies=not behind.isdisjoint(names),
                parts=_parts(behind),
            )
        unstable = alone & names.keys()
        groups = [sorted(unstable & reported), sorted(unstable - reported)]
        for servers in filter(None, groups):
            yield warnings.SERVER_UNREACHABLE.problem(
                "",
                summary=f"{self._say_unreachable(servers)}, on and off",
                subject=self._subject_of(servers),
                members=tuple(each.name for each in self._listed(servers)),
                alerts_from=tuple(servers),
                flapping_since=min(flapping[key] for key in servers),
                delay=0,
                parts=_parts(servers),
            )
        for key in sorted(alone - names.keys()):
            name = self._name_of(key)
            yield warnings.WEBHOOK_HOST_UNREACHABLE.problem(
                "",
                summary=f"The computer {name} is unreachable, on and off",
                subject=key.hex(),
                members=tuple(each.name for each in self._listed([key])),
                alerts_from=(key,),
                flapping_since=flapping[key],
                delay=0,
                parts=_parts([key]),
            )

    def _say_unreachable(self, servers: Collection[AuthorKey]) -> str:
        names = [self._servers.names()[key] for key in servers]
        noun = "server" if len(names) == 1 else "servers"
        return f"The {noun} {say_that(names, 'unreachable')}"

    def _subject_of(self, servers: Collection[AuthorKey]) -> str:
        """Identify a warning by a relay, so that those behind it keep its ID."""
        direct = [each for each in self._listed(servers) if not each.address.is_relayed]
        return min([each.key for each in direct if each.key] or servers).hex()

    def _silenced_with(self, lost: Collection[AuthorKey]) -> tuple[AuthorKey, ...]:
        """Return the nodes whose alerts cannot arrive while some members are lost."""
        if self._has_company():
            return tuple(lost)
        return (*lost, *self._lost_computers())

    def _effects_of_losing(self, lost: set[AuthorKey]) -> list[str]:
        """
        Say what stops without some of the servers, apart from their alerts.

        They may be running, and serving everyone whom they can still reach.
        """
        roster = self._people.roster
        if roster is None or not lost:
            return []
        names = self._servers.names()
        hosts = lost & {*map(roster.hosts.get, roster.devices)}
        is_alone = not any(self._is_online(key) for key in lost)
        affected = []
        if not is_alone and not any(map(_can_relay, self._listed(names))):
            affected.append("people on other networks")
        if hosts:
            listed = list_names(name for key, name in names.items() if key in hosts)
            affected.append(f"phones that use {listed}")
        effects = []
        if who := " and ".join(affected):
            effects.append(f"{who[0].upper()}{who[1:]} get your messages later.")
        if is_alone:
            effects.append("No other device is reachable.")
        return effects

    def _name_of(self, computer: AuthorKey) -> str:
        member = self._member.member_with_key(computer)
        known_as = member.name if member else self._people.devices.name_of(computer)
        return escape_invisible(known_as or computer.hex()[:8])

    def _describe_computer(self, key: AuthorKey) -> Problem:
        return warnings.WEBHOOK_HOST_UNREACHABLE.problem(
            "",
            summary=f"The computer {self._name_of(key)} is unreachable",
            subject=key.hex(),
            members=tuple(each.name for each in self._listed([key])),
            alerts_from=(key,),
            parts=_parts([key]),
        )

    def _describe_went_offline(self, lost: Members) -> Problem:
        names = self._names_of_the_lost(lost)
        return warnings.WENT_OFFLINE.problem(
            "They get your messages when they are back.",
            summary=f"{list_names(names)} went offline",
            name_count=len(names),
            members=tuple(member.name for member in lost.values()),
            since_ms=self._member.changed_ms(min(lost.values(), key=_changed_at)),
            # With a server, a failed network takes that too, and has its own warning.
            is_quiet=bool(self._servers.names()),
        )

    def _names_of_the_lost(self, lost: Members) -> set[str]:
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
            if not any(self._is_up(each) and each not in lost for each in nodes):
                names.add(person.nick)
            elif key in lost:
                names.add(f"{person.nick}'s {lost[key].name}")
        return names

    def _alert_rooms(self, node: AuthorKey, view: PersonView | None) -> tuple[str, ...]:
        """Return the rooms of a node's webhooks that a person can see."""
        webhooks = self._webhooks.active_on(node)
        bots = {each.bot for each in webhooks}
        rooms = {each.room for each in webhooks if each.room}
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

    def _has_company(self) -> bool:
        return any(self._member.live_peers())

    def _can_blame(self, servers: Collection[AuthorKey]) -> bool:
        """Return whether lost servers mean more than that this computer has moved."""
        return any(
            self._is_online(key) or self._is_on_same_network(key) for key in servers
        )

    def _is_online(self, lost: AuthorKey) -> bool:
        """Return whether this node has reason to blame a lost server and not itself."""
        if self._member.key in self._servers.names():
            return True  # At night, no laptop may be left to compare with.
        server = self._member.member_with_key(lost)
        if server and (server.crash_confirmed or server.status is Status.LEFT):
            return True
        return self._has_company()

    def _is_on_same_network(self, key: AuthorKey) -> bool:
        """
        Return whether this computer is still on the network where it reached a server.

        Someone who works from home has no other member to compare with. Turning off the
        Wi-Fi or the VPN, or moving elsewhere, takes away the address or the route.
        """
        server = self._member.member_with_key(key)
        source = self._reached_from.get(key)
        if server is None or source is None:
            return False
        return is_local_address(source) and bool(_route_to(server))

    def _report_alert_hosts(self) -> None:
        """Tell replication which nodes have webhooks, so that it checks them often."""
        hosts = self._people.records.webhook_hosts()
        if hosts != self._member.peer.replication.health.alert_hosts:
            self._member.driver.feed(AlertHostsChanged(hosts))

    def _handle_member(self, member: Member) -> None:
        key = member.key
        roster = self._people.roster
        if key and roster and key in roster.servers and member.status is Status.ALIVE:
            self._reached_from[key] = _route_to(member)
            self._member.warnings.check_soon()

    def _handle_absence(self, absence: MemberAbsence) -> None:
        if absence.key is not None and self._is_vital(absence.key):
            self._member.warnings.check_soon()


def _was_cut_off(absence: MemberAbsence) -> bool:
    return absence.is_silent and not absence.has_restarted


def _is_live(member: Member | None) -> bool:
    return member is not None and member.is_live


def _can_relay(member: Member) -> bool:
    return _is_live(member) and not member.address.is_relayed


def _is_silent(member: Member) -> bool:
    """Return whether a member has stopped responding, but may still be running."""
    return member.status is Status.DEAD and not member.crash_confirmed


def _parts(nodes: Collection[AuthorKey]) -> tuple[str, ...]:
    return tuple(warnings.LOST + key.hex() for key in sorted(nodes))


def _route_to(member: Member) -> str | None:
    return (
        None if member.address.is_relayed else source_address_for(member.address.host)
    )


def _route_over_lan(member: Member) -> str | None:
    lan = RouteTag.parse(member.tags.get(ROUTE_TAG, "")).lan
    return None if lan is None else source_address_for(lan.host)
