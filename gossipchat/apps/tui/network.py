"""
Summarize the state of the network and the team, for the status bar and the banner.

None of this is posted into a conversation. It describes the present, so it disappears
as soon as it is no longer true. The web UI's ``network/devices.js`` is its counterpart,
and must list the same devices in the same states.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.tui.views import ALIVE, LEFT, SUSPECT


class DeviceState(StrEnum):
    """How a device is shown. Lists use this order, which puts problems first."""

    UNREACHABLE = "unreachable"
    OFFLINE = "offline"
    NOT_RESPONDING = "not responding"
    ONLINE = "online"


class Device(NamedTuple):
    """A team's computer or server, or a member of a shared-key cluster."""

    id: str | None
    """The node's ID, or None for a Serf agent."""
    name: str
    member: schema.MemberInfo | None = None
    """The device's entry in the member list, or None if the node has not seen it."""
    is_server: bool = False
    is_partitioned: bool = False
    server_name: str | None = None

    @property
    def label(self) -> str:
        """The name by which people know the device."""
        return self.server_name or self.name

    @property
    def is_connected(self) -> bool:
        """Whether the device is online, or has only just stopped responding."""
        return self.member is not None and self.member.status in (ALIVE, SUSPECT)

    @property
    def state(self) -> DeviceState:
        """The state to show for the device."""
        if self.is_partitioned:
            return DeviceState.UNREACHABLE
        if self.member is not None and self.member.status == ALIVE:
            return DeviceState.ONLINE
        if self.is_connected:
            return DeviceState.NOT_RESPONDING
        # Unlike a laptop, a server is never meant to be offline.
        return DeviceState.UNREACHABLE if self.is_server else DeviceState.OFFLINE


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
        devices: The devices, including servers and those that are offline.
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
        roster = _roster_devices(people, servers)
        self._by_id = _match_members(roster, members, partitioned, is_team=is_team)
        self.devices = list(self._by_id.values())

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
        return sorted(
            each.label
            for each in self.devices
            if each.member is not None and each.member.status == SUSPECT
        )

    def with_current_devices(self, person: schema.PersonInfo) -> schema.PersonInfo:
        """Add the changes of a person's devices, which the ``people`` stream omits."""
        devices = []
        for each in person.devices:
            device = self._by_id.get(each.host or each.id)
            is_running = device is not None and device.is_connected
            is_cut_off = device is not None and device.is_partitioned
            devices.append(replace(each, is_running=is_running, is_cut_off=is_cut_off))
        return replace(person, devices=tuple(devices))


def _roster_devices(
    people: Iterable[schema.PersonInfo], servers: Iterable[schema.ServerInfo]
) -> dict[str, Device]:
    """Return the computers and servers by their IDs, without their member records."""
    # Bots list the device of the person who hosts them.
    owners = (each for each in people if each.kind is schema.PersonKind.OWNER)
    devices = {
        device.id: Device(id=device.id, name=device.name or device.id[:8])
        for person in owners
        for device in person.devices
        if device.host is None
    }
    for server in servers:
        id = server.device
        devices[id] = Device(id=id, name=server.name, is_server=True)
    return devices


def _match_members(
    roster: Mapping[str, Device],
    members: Iterable[schema.MemberInfo],
    partitioned: Container[str],
    *,
    is_team: bool,
) -> dict[str, Device]:
    """Return the devices that exist by their IDs, each with its member record."""
    devices = dict(roster) if is_team else {}
    for member in members:
        key = member.id or member.name
        is_absent = key not in roster if is_team else member.status == LEFT
        # A device that was restarted under another name is listed twice.
        if is_absent or (key in devices and devices[key].is_connected):
            continue
        is_server = key in roster and roster[key].is_server
        devices[key] = Device(
            id=member.id,
            name=member.name,
            member=member,
            is_server=is_server,
            server_name=roster[key].name if is_server else None,
            is_partitioned=member.name in partitioned,
        )
    return devices
