"""Tell the file transfer state machine who the members are, and how to reach them."""

from collections.abc import Iterator
from math import inf

from gossipchat.base.types import Address, AuthorKey
from gossipchat.gossip.routing import relays
from gossipchat.gossip.routing.state import RoutingState


class TransferRoutes:
    """
    Tells file transfers which members exist and how to reach them.

    This implements ``gossipchat.chat.files.members.MemberView`` on top of routing's
    state.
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
        Return the relays that could carry a file between this node and a member.

        The result is empty unless neither of the two can accept connections, or the
        member is behind a detour. A relay without chat carries no files.
        """
        state = self._state
        member = state.members.get(key)
        if member is None or not self.is_member(key):
            return []
        keys = []
        if state.is_relayed and member.address.is_relayed:
            keys += [relay.key for relay in state.members.relays_in(member.route)]
            keys += state.relays
        # A relay speaks for the member, and any member can pose as a helper. It cannot
        # make another member's direct path fail its check.
        helper = state.members.helper_of(key)
        if helper is not None and state.members.is_cut_off(member):
            keys.append(helper)
        usable = (
            relay.key
            for relay in map(state.members.get, keys)
            if relay is not None
            and relay.can_relay
            and relay.has_log
            and self.is_live(relay.key)
        )
        return list(dict.fromkeys(usable))
