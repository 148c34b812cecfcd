"""Tell transfers and files who the members are, and how to reach them."""

from collections.abc import Iterator
from math import inf

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.routing import relays
from gossipchat.cluster.routing.state import RoutingState


class TransferRoutes:
    """
    Tells which members exist and how to reach them, from routing's state.

    This implements ``cluster.transfers.search.Routes`` and
    ``chat.files.members.MemberView``.
    """

    def __init__(self, state: RoutingState) -> None:
        self._state = state

    @property
    def local(self) -> AuthorKey:
        """This node's key."""
        return self._state.key

    @property
    def is_relayed(self) -> bool:
        """Whether this node cannot accept connections."""
        return self._state.is_relayed

    def is_member(self, key: AuthorKey) -> bool:
        """
        Return whether a node is in the member list.

        In a team, both that node and this one must also be on the roster.
        """
        devices = self._state.devices
        if devices is not None and not (key in devices and self.local in devices):
            return False
        return self._state.members.get(key) is not None

    def is_live(self, key: AuthorKey) -> bool:
        """Return whether a member is alive or suspect."""
        member = self._state.members.get(key)
        return member is not None and member.is_live and self.is_member(key)

    def is_server(self, key: AuthorKey) -> bool:
        """Return whether a member is one of a team's servers."""
        return key in self._state.servers

    def node_of(self, device: AuthorKey) -> AuthorKey:
        """Return the member that runs a device: its host, or the device itself."""
        return self._state.hosts.get(device, device)

    def absence_of(self, key: AuthorKey, now: float) -> float:
        """
        Return the seconds since a member was last live, or infinity for a non-member.
        """
        member = self._state.members.get(key)
        if member is None or not self.is_member(key):
            return inf
        return 0.0 if member.is_live else now - member.record.changed_at

    def storing_members(self) -> Iterator[AuthorKey]:
        """Iterate over the other live members that can store files."""
        for member in self._state.members:
            if member.has_log and self.is_live(member.key):
                yield member.key

    def address_of(self, key: AuthorKey, now: float) -> Address | None:
        """Return the address at which this node can dial a member, if there is one."""
        return relays.address_to_dial(self._state, key, now)

    def relays_to(self, key: AuthorKey) -> list[AuthorKey]:
        """
        Return the relays that could carry messages between this node and a member.

        The result is empty unless neither of the two can accept connections, or the
        member is behind a detour. Relays with chat come first, because in release
        1.0.0 the others accept no transfer connections.
        """
        state = self._state
        member = state.members.get(key)
        if member is None or not self.is_member(key):
            return []
        keys = []
        is_ambiguous = member.address in state.ambiguous_addresses
        if state.is_relayed and (member.address.is_relayed or is_ambiguous):
            keys += [relay.key for relay in state.members.relays_in(member.route)]
            keys += state.relays
        helper = state.members.helper_of(key) if self.is_detoured(key) else None
        if helper is not None:
            keys.append(helper)
        usable = [
            relay
            for relay in map(state.members.get, dict.fromkeys(keys))
            if relay is not None and self.is_live(relay.key)
            # A helper behind NAT can be asked to connect to both ends.
            if relay.can_relay or (relay.key == helper and not state.is_relayed)
        ]
        usable.sort(key=lambda relay: not relay.has_log)
        return [relay.key for relay in usable]

    def needs_relay(self, key: AuthorKey) -> bool:
        """Return whether this node knows of no direct way to a member."""
        return bool(self.relays_to(key))

    def likely_helper(self, key: AuthorKey) -> AuthorKey | None:
        """
        Return a member's helper, even if the direct path has yet to fail its check.

        A team has to wait for that check (see ``may_relay``). The path to a member
        behind NAT gets none, so its helper shows nothing.
        """
        state = self._state
        member = state.members.get(key)
        if member is None or state.devices is not None:
            return None
        if state.is_relayed or member.address.is_relayed:
            return None
        return state.members.helper_of(key)

    def possible_helpers(self, key: AuthorKey) -> list[AuthorKey]:
        """Return the members that could relay to a member, the known helpers first."""
        others = [
            each
            for each in self._state.members
            if each.key != key and each.status is Status.ALIVE
        ]
        known = {each.record.helper.key for each in others if each.record.helper}
        others.sort(key=lambda each: each.key not in known)
        return [
            each.key for each in others if each.can_relay and self.is_member(each.key)
        ]

    def is_staying(self, key: AuthorKey) -> bool:
        """Return whether a member is alive, and is not about to leave."""
        member = self._state.members.get(key)
        if member is None or member.record.is_leaving:
            return False
        return member.status is Status.ALIVE

    def answers_pings(self, key: AuthorKey, since: float) -> bool:
        """Return whether a member is alive, and has shown that after some time."""
        member = self._state.members.get(key)
        if member is None or member.status is not Status.ALIVE:
            return False
        return member.record.answered_at > since or self.is_detoured(key)

    def may_relay(self, relay: AuthorKey, key: AuthorKey, *, is_blocked: bool) -> bool:
        """
        Return whether to accept a member's messages from a relay that it chose.

        A relay speaks for the member. Outside a team, every member is trusted with
        that, because in a large cluster only one end may know of a cut. In a team, any
        member can pose as a helper, but cannot make a direct path fail its check.
        """
        if relay == key or not self.is_live(relay) or not self.is_member(key):
            return False
        if self._state.devices is None or is_blocked or self.is_detoured(key):
            return True
        return relay in self.relays_to(key)

    def is_detoured(self, key: AuthorKey) -> bool:
        """Return whether a member answers probes only through a helper."""
        members = self._state.members
        member = members.get(key)
        if member is None or members.helper_of(key) is None:
            return False
        return members.is_cut_off(member) and self.is_member(key)
