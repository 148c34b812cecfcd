"""
Routing's indexes of the member list, and the tag in which a member publishes its route.

A relayed member has a Serf tag named ``gc-route``, with three fields that are separated
by spaces: its relays, its address on its own LAN, and its site. For example::

    3fa1c2d4e5b60718,91c0aa3b5d7e9f02 192.168.1.10:7946 5be1c0de

The tag is not signed, so its contents are only hints about where to send packets.
"""

import ipaddress
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Self
from zlib import crc32

from msgspec import Struct

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address, AuthorKey, NodeName, split_host_port
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import ROUTE_TAG
from gossipchat.cluster.membership.member_list import (
    MAX_PATH_CHECKS,
    ListedMember,
    MemberList,
    MembersChanged,
    preferred,
)

RELAY_COUNT = 2
"""Number of relays that a member uses. Packets travel through both of them."""

RELAY_ID_BYTES = 8
"""Length of the key prefix that identifies a relay. Tags are limited to 512 bytes."""

UNKNOWN_SITE = 0

_EMPTY_FIELD = "-"


class RouteTag(Struct, frozen=True):
    """The contents of a ``gc-route`` tag."""

    relays: tuple[bytes, ...] = ()
    """The key prefixes of the member's relays."""
    lan: Address | None = None
    site: int = UNKNOWN_SITE
    """A hash of the member's public IP address. Many homes use the same private
    addresses, but members with the same site are behind the same router. If ``lan`` is
    a loopback address, the site identifies the member's host instead."""

    def encode(self) -> str:
        """Return the value of the tag."""
        relays = ",".join(relay.hex() for relay in self.relays)
        return f"{relays or _EMPTY_FIELD} {self.lan or _EMPTY_FIELD} {self.site:x}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """
        Parse a ``gc-route`` tag. A missing or malformed tag gives an empty result.
        """
        if not text:
            return cls()
        try:
            relays, lan, site = text.split(" ")[:3]
            return cls(
                relays=_parse_relays(relays), lan=_parse_lan(lan), site=int(site, 16)
            )
        except (ValueError, UsageError):
            return cls()


class KnownNode(Struct, frozen=True):
    """A gossipchat node's record in the member list, and its parsed route."""

    key: AuthorKey
    name: NodeName
    address: Address
    has_log: bool
    route: RouteTag
    record: ListedMember

    @property
    def status(self) -> Status:
        """The member's current status."""
        return self.record.status

    @property
    def is_live(self) -> bool:
        """Whether the member is alive or suspect."""
        return self.record.is_live

    @property
    def uses_relays(self) -> bool:
        """
        Whether packets for the member go through relays.

        This includes a member that accepts TCP connections but cannot receive UDP.
        """
        return self.address.is_relayed or bool(self.route.relays)

    @property
    def can_relay(self) -> bool:
        """Whether the member accepts connections and has not left. It may be dead."""
        return not self.address.is_relayed and self.status is not Status.LEFT


class RouteDirectory:
    """
    The other members, with their parsed routes.

    The indexes refer to membership's records, so a change of status leaves them alone.

    Attributes:
        relayed: The members that use relays, including dead ones.
    """

    _members: MemberList

    def __init__(self) -> None:
        self.relayed: dict[AuthorKey, KnownNode] = {}
        self._by_key: dict[AuthorKey, KnownNode] = {}
        self._by_relay_id: dict[bytes, KnownNode] = {}

    def __iter__(self) -> Iterator[KnownNode]:
        """Iterate over the gossipchat nodes."""
        return iter(self._by_key.values())

    def get(self, key: AuthorKey) -> KnownNode | None:
        """Return the gossipchat node with a key, or None if it is not a member."""
        return self._by_key.get(key)

    @property
    def has_live_agents(self) -> bool:
        """Whether any Serf agent is alive or suspect."""
        return bool(self._members.agents)

    def has_live_member(self) -> bool:
        """Return whether any other node or Serf agent is alive or suspect."""
        return self.has_live_agents or any(node.is_live for node in self)

    def agent_addresses(self) -> list[Address]:
        """Return the addresses of the Serf agents that are alive or suspect."""
        addresses = (agent.address for agent in self._members.agents)
        return [address for address in addresses if not address.is_relayed]

    def key_of(self, name: NodeName) -> AuthorKey | None:
        """Return the key of the named member, if it is a gossipchat node."""
        member = self._members.named(name)
        return member.key if member else None

    def key_at(self, address: Address) -> AuthorKey | None:
        """Return the key of the gossipchat node that advertises an address, if any."""
        member = self._member_at(address)
        return member.key if member else None

    def helper_of(self, key: AuthorKey) -> AuthorKey | None:
        """Return the live gossipchat node through which a member's detour leads."""
        member = self._by_key.get(key)
        helper = member.record.helper if member else None
        return helper.key if helper is not None and helper.is_live else None

    def is_cut_off(self, member: KnownNode) -> bool:
        """Return whether a member's direct path has failed its check, or all have."""
        if member.record.is_indirect:
            return True
        failed_checks = sum(each.is_indirect for each in self._members.detoured)
        return failed_checks >= MAX_PATH_CHECKS

    def is_serf_agent(self, address: Address) -> bool:
        """Return whether an address belongs to a member without an identity key."""
        member = self._member_at(address)
        return member is not None and member.key is None

    def relays_in(self, route: RouteTag) -> list[KnownNode]:
        """Return the members listed in a ``gc-route`` tag that can act as relays."""
        entries = map(self._by_relay_id.get, route.relays)
        return [entry for entry in entries if entry and entry.can_relay]

    def names_of(self, keys: Iterable[AuthorKey]) -> tuple[NodeName, ...]:
        """
        Return the names of the members with the given keys, skipping unknown keys.
        """
        return tuple(self._by_key[key].name for key in keys if key in self._by_key)

    def follow(self, members: MemberList) -> None:
        """Set the list to index. Membership is created later than routing."""
        self._members = members

    def index_all(self) -> None:
        """Index the members that were restored from disk, which no report lists."""
        for key, member in self._members.nodes().items():
            self._index_node(key, member)

    def update(self, report: MembersChanged) -> None:
        """Index the members that have a new identity, and drop the forgotten ones."""
        for node in report.nodes:
            if not node.is_status_only:
                self._index_node(node.key, node.member)

    def _member_at(self, address: Address) -> ListedMember | None:
        local_key = self._members.local.key
        members = self._members.all_at(address)
        return preferred([each for each in members if each.key != local_key])

    def _index_node(self, key: AuthorKey, member: ListedMember | None) -> None:
        self.relayed.pop(key, None)
        if member is None:
            self._by_key.pop(key, None)
            self._by_relay_id.pop(relay_id(key), None)
            return
        node = KnownNode(
            key=key,
            name=member.name,
            address=member.address,
            has_log=member.has_log,
            route=RouteTag.parse(member.tags.get(ROUTE_TAG, "")),
            record=member,
        )
        self._by_key[key] = node
        self._by_relay_id[relay_id(key)] = node
        if node.uses_relays:
            self.relayed[key] = node


def relay_id(key: AuthorKey) -> bytes:
    """Return the key prefix that identifies a relay in a ``gc-route`` tag."""
    return key[:RELAY_ID_BYTES]


def address_hash(address: Address) -> int:
    """Return an address's CRC-32, which frames carry in place of the full address."""
    return crc32(str(address).encode())


def site_of(public_host: str) -> int:
    """Hash a public IP address to a site ID, which is never ``UNKNOWN_SITE``."""
    digest = sha256(public_host.encode(errors="replace")).digest()
    return int.from_bytes(digest[:4]) or 1


def _parse_relays(text: str) -> tuple[bytes, ...]:
    if text == _EMPTY_FIELD:
        return ()
    return tuple(map(bytes.fromhex, text.split(",")[:RELAY_COUNT]))


def _parse_lan(text: str) -> Address | None:
    if text == _EMPTY_FIELD:
        return None
    host, port = split_host_port(text)
    # Rebuilding the address from its bytes rejects host names and drops any scope ID.
    packed = ipaddress.ip_address(host).packed
    address = Address(str(ipaddress.ip_address(packed)), port)
    return None if address.is_relayed or not port else address
