"""
Tell the transport's ``Trust`` what a node without a key knows about its cluster.

``Trust`` judges each datagram and connection. This module supplies the facts: the seeds
and members that the node knows, where it belongs, and whether it is still its user's
alone.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from math import inf

from gossipchat.base.system.data_files import HOMES_FILE, IDENTITY_FILE, MEMBERS_FILE
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.config.settings import MemberSettings, is_loopback
from gossipchat.cluster.member.net.addresses import own_hosts
from gossipchat.cluster.member.net.homes import Homes
from gossipchat.cluster.member.net.local_users import LocalUsers
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.net.trust import NEWCOMER_PHRASE
from gossipchat.cluster.member.seeds import Seeds
from gossipchat.cluster.member.state_files import StateFiles, write_file
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.identity import OPEN_TAG, verified_key
from gossipchat.cluster.membership.member_list import MemberList, MembersChanged
from gossipchat.cluster.wire.memberlist import BUSY, NodeState

CALL_BACK_INTERVAL = 0.5
"""Minimum seconds between the joins that datagrams cause. One answer is enough."""


def record_first_homes(settings: MemberSettings) -> None:
    """
    Let a new data directory without a key belong at this host's current addresses.

    Call this before the identity is created, because the first start may yet fail.
    """
    data = settings.data_dir
    if data is None or not settings.is_keyless:
        return
    if not any(os.path.exists(data / file) for file in (IDENTITY_FILE, MEMBERS_FILE)):
        write_file(data, HOMES_FILE, sorted(own_hosts()))


class Admission:
    """
    Applies the rules for a node with neither a key nor ``--open`` to its transport.

    Args:
        transport: The node's transport, which is listening.
        files: The node's data directory.
        members: The node's member list.
        remembered: The members that earlier runs have known.
        seeds: The node's seeds and joins.
    """

    def __init__(
        self,
        *,
        transport: Transport,
        files: StateFiles,
        members: MemberList,
        remembered: Sequence[events.PersistMember],
        seeds: Seeds,
    ) -> None:
        self._trust = transport.trust
        self._label = transport.label
        self._members = members
        self._seeds = seeds
        others = [each for each in remembered if each.key != transport.key]
        self._remembered_keys = {each.name: each.key for each in others}
        self._remembered_names = {each.address: each.name for each in others}
        self._called_back_at = -inf
        self._has_found_own_seed = False
        self._open_members: set[NodeName] = set()
        """The live members through which any user of this host can join anyway."""

        self._homes = Homes(files.read(HOMES_FILE, list[str]) or ())
        if files.directory is None:
            self._homes.add_current()
        saved_homes = files.mirror(HOMES_FILE, lambda: self._homes.addresses)
        self._homes.on_change = saved_homes.changed
        self._users = None
        if transport.bound.is_loopback:
            self._users = LocalUsers.open(transport.bound, self._local_seeds)
        self._trust.cluster = self
        self._trust.homes = self._homes
        self._trust.users = self._users

    def close(self) -> None:
        """Release the means of identifying users."""
        if self._users is not None:
            self._users.owners.close()

    # --- What ``Trust`` asks ----------------------------------------------------------

    def seeds(self) -> Iterable[Address]:
        """Return the addresses that the node has been told to join."""
        return self._seeds.addresses()

    def has_member(self, key: AuthorKey) -> bool:
        """Return whether the node knows another member with an identity key."""
        is_listed = self._members.with_key(key) is not None
        return is_listed or key in self._remembered_keys.values()

    def has_any_of(self, nodes: Iterable[NodeState]) -> bool:
        """Return whether the node knows another member in a peer's member list."""
        # Strangers choose the same names. Only a Serf agent has nothing better.
        return any(
            key == verified_key(node.meta, node.name, self._label)
            for node in nodes
            for key in self._keys_of(node.name)
        )

    def live_since(self, address: Address) -> float | None:
        """Return when the live member at an address last changed status, if any."""
        for member in self._members.all_at(address):
            if member.is_live:
                return member.changed_at
        return None

    def call_back(self, address: Address) -> None:
        """Try to join through an address, if the member that had it still does."""
        listed = (member.name for member in self._members.all_at(address))
        name = next(listed, self._remembered_names.get(address))
        now = self._seeds.reactor.seconds()
        if name is not None and abs(now - self._called_back_at) >= CALL_BACK_INTERVAL:
            self._called_back_at = now
            self._seeds.join(address, name)

    def _keys_of(self, name: NodeName) -> Iterator[AuthorKey | None]:
        member = self._members.named(name)
        if member is not None and member is not self._members.local:
            yield member.key
        if name in self._remembered_keys:
            yield self._remembered_keys[name]

    def _local_seeds(self) -> list[Address]:
        return [each for each in self.seeds() if self._trust.is_own(each.host)]

    # --- What the node learns ---------------------------------------------------------

    def own_seed_resolved(self, host: str) -> None:
        """Take note that the seed with a host name or an IP address is this node."""
        # A host's name follows it to other networks, so only the first time counts.
        if not (self._has_found_own_seed or is_loopback(host)):
            self._has_found_own_seed = True
            self._homes.add_current()

    def handle_event(self, event: object) -> None:
        """Take note of the result of a join, or of a change in the member list."""
        match event:
            case events.Joined(address):
                self._answered_at(address)
                if self._open_members:
                    self._trust.users = None
            # Nodes that seed each other would otherwise refuse each other forever. No
            # stranger gets this far: a remembered address is checked before the join.
            case events.JoinFailed(address, reason):
                if NEWCOMER_PHRASE in reason or BUSY in reason:
                    self._answered_at(address)
            case MembersChanged() if self._trust.users is not None:
                self._track_open_members(event)
                # An open member that has merely joined this node must not leave it
                # open for good.
                self._trust.users.admits_anyone = bool(self._open_members)

    def _answered_at(self, address: Address) -> None:
        if not address.is_relayed:
            self._trust.met_cluster(address.host)

    def _track_open_members(self, report: MembersChanged) -> None:
        for change in report.changes:
            if isinstance(change, events.MemberForgotten):
                self._open_members.discard(change.name)
            elif isinstance(change, events.MemberChanged):
                name = change.member.name
                self._open_members.discard(name)
                if self._is_open(name):
                    self._open_members.add(name)

    def _is_open(self, name: NodeName) -> bool:
        member = self._members.named(name)
        if member is None or member is self._members.local or not member.is_live:
            return False
        return OPEN_TAG in member.tags or member.address.is_on_network
