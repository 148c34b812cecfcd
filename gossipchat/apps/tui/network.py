"""
Summarize the state of the network and the team, for the status bar and the banner.

None of this is posted into a conversation. It describes the present, so it disappears
as soon as it is no longer true. The web UI's ``network/devices.js`` is its counterpart.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from gossipchat.api import schema
from gossipchat.apps.tui.views import ALIVE, LEFT, SUSPECT


class Device(NamedTuple):
    """A team device or cluster member that is counted in the status bar."""

    name: str
    owner: schema.PersonInfo | None
    """The person who runs the device, or None for a server or a node without chat."""
    member: schema.MemberInfo | None
    """The device's entry in the member list, or None if the node has not seen it."""

    @property
    def is_connected(self) -> bool:
        """Whether the device is online, or has only just stopped responding."""
        return self.member is not None and self.member.status in (ALIVE, SUSPECT)


class NetworkSummary:
    """
    The devices that the node knows of, and which of them are behind a partition.

    Args:
        members: The cluster's members.
        people: Everyone who has not been removed.
        servers: The team's servers.
        is_team: Whether the roster decides which devices exist. The ``members`` stream
            does not report the members that a node forgets, such as removed devices.
        partitioned: The names of the members that the node's partition warning lists.

    Attributes:
        devices: The devices, including those that are offline, but not the servers.
        servers: The team's servers.
        partitioned: The members behind a partition.
    """

    def __init__(
        self,
        members: Iterable[schema.MemberInfo],
        people: Iterable[schema.PersonInfo],
        servers: Iterable[schema.ServerInfo],
        *,
        is_team: bool,
        partitioned: Container[str] = (),
    ) -> None:
        # Bots list the device of the person who hosts them.
        self._owners = [each for each in people if each.kind is schema.PersonKind.OWNER]
        server_names = {server.device: server.name for server in servers}
        roster = _roster_devices(self._owners, server_names)
        devices = _match_members(roster, members, is_team=is_team)
        server_ids = server_names.keys()
        self.devices = [each for key, each in devices.items() if key not in server_ids]
        self.servers = [each for key, each in devices.items() if key in server_ids]
        self.partitioned = [
            each.member
            for each in devices.values()
            if each.member is not None and each.name in partitioned
        ]

    @property
    def members(self) -> list[schema.MemberInfo]:
        """The membership records of the devices, for those devices that have one."""
        return [device.member for device in self.devices if device.member is not None]

    @property
    def connected_count(self) -> int:
        """The number of connected devices, including the local one."""
        return sum(device.is_connected for device in self.devices)

    @property
    def suspect_names(self) -> list[str]:
        """The sorted names of the members that are suspected of having failed."""
        return sorted(each.name for each in self.members if each.status == SUSPECT)

    def is_partitioned(self, person: schema.PersonInfo) -> bool:
        """Return whether any of a person's devices is behind a partition."""
        lost = {member.id for member in self.partitioned}
        return any((device.host or device.id) in lost for device in person.devices)


def _roster_devices(
    owners: Iterable[schema.PersonInfo], server_names: Mapping[str, str]
) -> dict[str, Device]:
    """Return the computers and servers by their IDs, without their member records."""
    devices = {
        device.id: Device(name=device.name or device.id, owner=person, member=None)
        for person in owners
        for device in person.devices
        if device.host is None
    }
    for id, name in server_names.items():
        devices[id] = Device(name=name, owner=None, member=None)
    return devices


def _match_members(
    roster: Mapping[str, Device], members: Iterable[schema.MemberInfo], *, is_team: bool
) -> dict[str, Device]:
    """Return the devices that exist by their IDs, each with its member record."""
    devices = dict(roster) if is_team else {}
    for member in members:
        key = member.id or member.name
        is_absent = key not in roster if is_team else member.status == LEFT
        # A device that was restarted under another name is listed twice.
        if is_absent or (key in devices and devices[key].is_connected):
            continue
        owner = roster[key].owner if key in roster else None
        devices[key] = Device(name=member.name, owner=owner, member=member)
    return devices
