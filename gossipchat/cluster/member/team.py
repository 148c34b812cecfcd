"""
What a member needs of its team. ``gossipchat.chat.node.team_device`` implements it.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from gossipchat.base.status import TeamStatus
from gossipchat.base.types import Address
from gossipchat.base.warnings import Problem
from gossipchat.cluster.effects import DeviceRoster
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Part, Peer
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.wire.keyring import KeyRing


class TeamMembership(Protocol):
    """A member's place in its team."""

    id: bytes
    keyring: KeyRing
    first_contacts: Sequence[Address]
    """The addresses that members had when this device joined."""

    @property
    def roster(self) -> DeviceRoster:
        """The current roster."""

    @property
    def make_peer(
        self,
    ) -> Callable[[Membership, Replication, Routing, Sequence[Part]], Peer]:
        """The constructor of a ``Peer`` that has the team's state machines."""

    def connect(self, driver: Driver, transport: Transport) -> None:
        """Start carrying out the team's effects for a driver."""

    def handle_beacon(self, address: Address) -> None:
        """Try to join a device that LAN discovery has found."""

    def handle_event(self, event: object) -> None:
        """Handle one of the member's events."""

    def status(self) -> TeamStatus:
        """Return the team's part of the member's status."""

    def problems(self) -> Iterable[Problem]:
        """Return what is wrong with this device's place in the team."""

    def close(self) -> Deferred[None]:
        """Finish writing."""
