"""
A team's servers, as every node sees them.

The roster says which servers there are. Each server announces its addresses and its
warnings in a *profile*, which is signed, replicated and stored like a person's name.
A server that cannot write cannot publish a profile either, so it reports that problem
in a tag, which is gossiped from memory.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from twisted.internet.task import deferLater

from gossipchat.base import warnings
from gossipchat.base.errors import RefusedError, UsageError, short_repr
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.status import StatusWarning
from gossipchat.base.types import Address, AuthorKey, PersonId, split_host_port
from gossipchat.base.urls import normalize_https_url
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import shorten
from gossipchat.chat.node.machines import find_team
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.server_names import (
    server_names,
    with_id_suffix,
)
from gossipchat.chat.team.identity.handles import SUFFIX_SEPARATOR
from gossipchat.chat.team.identity.statements import (
    MAX_FAILING_PUSH,
    MAX_SERVER_TEXT_CHARACTERS,
    MAX_SERVER_WARNINGS,
    ServerProfile,
)
from gossipchat.chat.warnings import SERVER_WARNING
from gossipchat.cluster.member.bootstrap import key_suffix
from gossipchat.cluster.member.config.options import HostPort
from gossipchat.cluster.member.net.addresses import (
    ANY_ADDRESS,
    DOCUMENTATION_ADDRESSES,
    source_address_for,
)
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, TagsRequest
from gossipchat.cluster.membership.identity import IPV6_TAG, STORAGE_TAG

ANNOUNCE_INTERVAL = 2.0
"""Seconds between a server's checks that its profile is up to date."""

STORAGE_WARNING = (
    "it cannot store messages, probably because its disk is full; run `gossipchat"
    " status` on it"
)


class Server(NamedTuple):
    """One of the team's servers."""

    id: PersonId
    key: AuthorKey
    name: str
    """The name that people gave it, with a suffix if another server has that too."""
    is_online: bool
    address: str
    """Its ``HOST:PORT`` for cluster traffic, or an empty string if that is unknown."""
    web_url: str | None
    """The public address of its web UI, if it has one."""
    warnings: tuple[str, ...]
    is_local: bool
    """Whether it advertises a private address, which other networks cannot reach."""


class Servers:
    """
    Describes the team's servers, and stays in contact with them.

    Outside a team, there are none.

    Args:
        member: The open member.
        people: Holds the servers' names and profiles.
    """

    def __init__(self, member: RunningMember, people: PeopleService) -> None:
        self._member = member
        self._people = people

    def all(self) -> list[Server]:
        """Return the current servers, sorted by name."""
        team = find_team(self._member.peer)
        if team is None or not team.roster.servers:
            return []
        profiles = self._people.table.server_profiles()
        names = self.names()
        servers = []
        for key, id in team.roster.servers.items():
            profile = profiles.get(id, ServerProfile())
            member = self._live_member(key)
            reports = list(map(escape_invisible, profile.warnings))
            if member is not None and STORAGE_TAG in member.tags:
                reports.insert(0, STORAGE_WARNING)
            server = Server(
                id=id,
                key=key,
                name=names.get(key, id),
                is_online=member is not None,
                address=escape_invisible(profile.address),
                web_url=normalize_https_url(profile.web_url),
                warnings=tuple(reports),
                is_local=member is not None and _is_local(member.address),
            )
            servers.append(server)
        return sorted(servers, key=lambda server: server.name)

    def names(self) -> dict[AuthorKey, str]:
        """Return the ``Server.name`` of each current server."""
        return server_names(self._people.table)

    def find(self, name: str | None, *, exact: bool = False) -> Server:
        """
        Return the server with a name or ID. None means the only one that is online.

        Unless ``exact`` is set, the start of a name is enough.

        Raises:
            RefusedError: No server matches, or several do.
        """
        servers = self.all()
        if not servers:
            raise RefusedError(
                "this team has no server; an admin can add one"
                " (`gossipchat server add`)"
            )
        if name is None:
            matches = [server for server in servers if server.is_online] or servers
        else:
            matches = [server for server in servers if name in _names_of(server)]
            if name and not matches and not exact:
                matches = [server for server in servers if server.name.startswith(name)]
        if len(matches) == 1:
            return matches[0]
        problem = "choose a server"
        if not matches:
            problem = f"there is no server named {short_repr(name)}"
        choices = (
            server.name if server.is_online else f"{server.name} (offline)"
            for server in servers
        )
        raise RefusedError(f"{problem}; the team has {', '.join(choices)}")

    def for_phones(self) -> list[Server]:
        """Return the online servers that accept browsers, public addresses first."""
        suitable = [each for each in self.all() if each.is_online and each.web_url]
        return sorted(suitable, key=lambda server: server.is_local)

    def warnings(self) -> Iterator[Problem]:
        """Warn everyone of servers that cannot store, and admins of their reports."""
        for server in self.all():
            for text in server.warnings:
                if text != STORAGE_WARNING:
                    yield SERVER_WARNING.problem(
                        text,
                        summary=f"The server {server.name} needs attention",
                        subject=f"{server.id}/{text}",
                    )
                elif server.key != self._member.key:
                    yield warnings.MEMBER_CANNOT_STORE.problem(
                        "Its disk is probably full.",
                        summary=f"The server {server.name} cannot store messages",
                        subject=server.id,
                        alerts_from=(server.key,),
                    )

    def addresses_to_try(self) -> list[HostPort]:
        """
        Return the addresses at which a lost server, or its replacement, may be found.

        A node that has no relay also tries those of removed servers, because it may
        have learned of a removal but not of the replacement.
        """
        servers = self.all()
        texts = [server.address for server in servers if not server.is_online]
        routing = self._member.peer.routing
        is_cut_off = not self._member.members.has_company() or (
            routing.is_relayed and not routing.relay_names()
        )
        if is_cut_off:
            texts = [
                each.address for each in self._people.table.server_profiles().values()
            ]
        addresses = []
        for text in dict.fromkeys(filter(None, texts)):
            with suppress(UsageError):
                addresses.append(split_host_port(text))
        return addresses

    async def keep_announcing(
        self,
        domain: str | None,
        web_url: Callable[[], str | None],
        failing_push: Callable[[], list[PersonId]],
    ) -> None:
        """As a server, keep the profile and the tags up to date, until canceled."""
        member = self._member
        while True:
            host = domain or member.address.host
            reports = [
                _describe_for_admins(each)
                for each in member.warnings.list()
                if member.warnings.kind_of(each).is_forwarded
            ]
            profile = ServerProfile(
                address=str(Address(host, member.address.port)),
                web_url=web_url() or "",
                warnings=tuple(reports[:MAX_SERVER_WARNINGS]),
                failing_push=tuple(failing_push()[:MAX_FAILING_PUSH]),
            )
            if not self._people.table.devices.is_local_device_removed:
                self._people.announce(profile)
            await self._set_tag(IPV6_TAG, self._further_ipv6_address())
            await deferLater(member.reactor, ANNOUNCE_INTERVAL)

    async def _set_tag(self, name: str, value: str | None) -> None:
        if value != self._member.members.local_tags.get(name):
            tags = {} if value is None else {name: value}
            request = TagsRequest(request_id=object(), put=tags, drop=(name,))
            with suppress(RefusedError):  # The operator's own tags have left no room.
                await self._member.driver.request(request)

    def _further_ipv6_address(self) -> str | None:
        bound = self._member.bound
        if bound.host != ANY_ADDRESS.host or ":" in self._member.address.host:
            return None
        host = source_address_for(DOCUMENTATION_ADDRESSES[6])
        return None if host is None else str(Address(host, bound.port))

    def _live_member(self, key: AuthorKey) -> Member | None:
        member = self._member.members.with_key(key)
        return member if member is not None and member.is_live else None


def _describe_for_admins(warning: StatusWarning) -> str:
    code = f" ({warning.code})."
    room = MAX_SERVER_TEXT_CHARACTERS - len(code)
    return shorten(warning.text.removesuffix("."), room) + code


def _is_local(address: Address) -> bool:
    return address.is_private or address.is_loopback


def _names_of(server: Server) -> tuple[str, ...]:
    bare_name = server.name.partition(SUFFIX_SEPARATOR)[0]
    member_name = bare_name + key_suffix(server.key)
    return server.id, bare_name, member_name, with_id_suffix(bare_name, server.id)
