"""Word the warnings about missing members: who is gone, and what has stopped."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from operator import attrgetter

from msgspec.structs import replace

from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import AuthorKey
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names, say_that
from gossipchat.chat import warnings
from gossipchat.chat.node.services.alerts.connectivity import Connectivity
from gossipchat.chat.node.services.alerts.vital_nodes import VitalNodes
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, Status

Members = dict[AuthorKey, Member]


class AbsenceText:
    """Build the problem for each cause that ``AbsenceWarnings`` finds."""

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

    def describe_offline(self, lost: set[AuthorKey]) -> Problem:
        """Describe a lack of network, which also cuts off the alerts of some nodes."""
        return warnings.OFFLINE.problem(
            "Your messages are sent when it reconnects.",
            summary=warnings.OFFLINE.title,
            alerts_from=tuple(lost),
        )

    def describe_partition(self, lost: Members) -> Problem:
        """Describe members that fell silent together."""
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
            since_ms=self._since_ms(lost),
            delay=None if is_team else 0,
            may_notify=self._connectivity.can_blame(servers),
            parts=parts_for(vital) if is_team else (),
        )

    def describe_servers(self, lost: set[AuthorKey]) -> Problem:
        """Describe missing servers that no partition explains."""
        effects = self._effects_of_losing(lost)
        # A member that is only remembered from an earlier run has incarnation 0.
        known = self._nodes.listed(lost)
        silent = [each for each in known if is_silent(each) and each.incarnation]
        return warnings.SERVER_UNREACHABLE.problem(
            " ".join(effects),
            summary=self._say_unreachable(lost),
            subject=self._subject_of(lost),
            members=tuple(each.name for each in known),
            delay=warnings.SILENCE_SECONDS if len(silent) == len(lost) else None,
            alerts_from=self._silenced_with(lost),
            may_notify=self._connectivity.can_blame(lost),
            parts=parts_for(lost),
        )

    def describe_flapping(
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
            if self._nodes.is_lost(key)
            and self._member.warnings.was_listed(warnings.LOST + key.hex())
        }
        behind = {*drops}
        alone = flapping.keys() - behind
        if behind:
            partition = self.describe_partition(
                {key: each for drop in drops.values() for key, each in drop.items()}
            )
            yield replace(
                partition,
                summary=f"{partition.summary}, on and off",
                detail="",
                members=tuple(each.name for each in self._nodes.listed(behind)),
                alerts_from=tuple(behind - reported or behind),
                flapping_since=min(flapping[key] for key in behind),
                delay=0,
                notifies=not behind.isdisjoint(names),
                parts=parts_for(behind),
            )
        unstable = alone & names.keys()
        groups = [sorted(unstable & reported), sorted(unstable - reported)]
        for servers in filter(None, groups):
            yield warnings.SERVER_UNREACHABLE.problem(
                "",
                summary=f"{self._say_unreachable(servers)}, on and off",
                subject=self._subject_of(servers),
                members=tuple(each.name for each in self._nodes.listed(servers)),
                alerts_from=tuple(servers),
                flapping_since=min(flapping[key] for key in servers),
                delay=0,
                parts=parts_for(servers),
            )
        for key in sorted(alone - names.keys()):
            name = self._name_of(key)
            yield warnings.WEBHOOK_HOST_UNREACHABLE.problem(
                "",
                summary=f"The computer {name} is unreachable, on and off",
                subject=key.hex(),
                members=tuple(each.name for each in self._nodes.listed([key])),
                alerts_from=(key,),
                flapping_since=flapping[key],
                delay=0,
                parts=parts_for([key]),
            )

    def describe_computer(self, key: AuthorKey) -> Problem:
        """Describe a missing node that has webhooks, and is not a server."""
        return warnings.WEBHOOK_HOST_UNREACHABLE.problem(
            "",
            summary=f"The computer {self._name_of(key)} is unreachable",
            subject=key.hex(),
            members=tuple(each.name for each in self._nodes.listed([key])),
            alerts_from=(key,),
            parts=parts_for([key]),
        )

    def describe_went_offline(self, lost: Members) -> Problem:
        """Describe missing members on which no alerts or other people depend."""
        names = self._names_of_the_lost(lost)
        return warnings.WENT_OFFLINE.problem(
            "They get your messages when they are back.",
            summary=f"{list_names(names)} went offline",
            name_count=len(names),
            members=tuple(member.name for member in lost.values()),
            since_ms=self._since_ms(lost),
            # With a server, a failed network takes that too, and has its own warning.
            is_quiet=bool(self._servers.names()),
        )

    def _say_unreachable(self, servers: Collection[AuthorKey]) -> str:
        names = [self._servers.names()[key] for key in servers]
        noun = "server" if len(names) == 1 else "servers"
        return f"The {noun} {say_that(names, 'unreachable')}"

    def _subject_of(self, servers: Collection[AuthorKey]) -> str:
        """Identify a warning by a relay, so that those behind it keep its ID."""
        direct = [
            each for each in self._nodes.listed(servers) if not each.address.is_relayed
        ]
        return min([each.key for each in direct if each.key] or servers).hex()

    def _silenced_with(self, lost: Collection[AuthorKey]) -> tuple[AuthorKey, ...]:
        """Return the nodes whose alerts cannot arrive while some members are lost."""
        if self._connectivity.has_company():
            return tuple(lost)
        return (*lost, *self._nodes.lost_computers())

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
        is_alone = not any(self._connectivity.is_online(key) for key in lost)
        affected = []
        if not is_alone and not any(map(_can_relay, self._nodes.listed(names))):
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
        member = self._member.members.with_key(computer)
        known_as = member.name if member else self._people.devices.name_of(computer)
        return escape_invisible(known_as or computer.hex()[:8])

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
            if not any(self._nodes.is_up(each) and each not in lost for each in nodes):
                names.add(person.nick)
            elif key in lost:
                names.add(f"{person.nick}'s {lost[key].name}")
        return names

    def _since_ms(self, lost: Members) -> int:
        return self._member.members.changed_ms(
            min(lost.values(), key=attrgetter("changed_at"))
        )


def is_silent(member: Member) -> bool:
    """Return whether a member has stopped responding, but may still be running."""
    return member.status is Status.DEAD and not member.crash_confirmed


def parts_for(nodes: Collection[AuthorKey]) -> tuple[str, ...]:
    """Return the ``Problem.parts`` that stand for the loss of some nodes."""
    return tuple(warnings.LOST + key.hex() for key in sorted(nodes))


def _can_relay(member: Member) -> bool:
    return member.is_live and not member.address.is_relayed
