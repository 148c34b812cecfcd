"""Tell the people who use this node when a device is added to them."""

from collections.abc import Iterator
from typing import NamedTuple

from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat import warnings
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.team.roster_text import RosterText
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.sync.machine import TeamMachine

SHOWN_FOR_MS = 3 * 86_400_000
"""Long enough for a weekend. It counts from when this node learned of the device."""


class _Listing(NamedTuple):
    """The first statement that listed a device, in this node's order of arrival."""

    arrived_ms: int
    signer: AuthorKey
    device: AuthorKey


class AddedDevices:
    """
    Find the devices that a local person has gained since they began to use this node.

    The order of arrival decides which device is newer, because a signer can claim
    anything about the statements that preceded theirs.

    Args:
        local_key: This node's key.
        team: The node's team state machine.
        people: Supplies the names of people and devices.
    """

    def __init__(
        self, local_key: AuthorKey, team: TeamMachine, people: PeopleService
    ) -> None:
        self._local_key = local_key
        self._team = team
        self._people = people
        self._roster: TeamRoster | None = None
        self._added: list[_Listing] = []

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each device that was recently added from elsewhere."""
        roster = self._team.roster
        if roster is not self._roster:
            self._roster = roster
            self._added = list(self._find_added(roster))
        for listing in self._added:
            if wall_ms() < listing.arrived_ms + SHOWN_FOR_MS:
                yield self._describe(roster, listing)

    def _find_added(self, roster: TeamRoster) -> Iterator[_Listing]:
        local_devices = {
            person: device
            for device, person in roster.devices.items()
            if roster.hosts.get(device, device) == self._local_key
        }
        first: dict[tuple[PersonId, AuthorKey], _Listing] = {}
        for statement in roster.retained.values():
            person = statement.body.person
            if person not in local_devices:
                continue
            arrived_ms = self._team.arrival_of(statement.id) or 0
            for proof in statement.body.devices:
                listing = _Listing(arrived_ms, statement.signer, proof.device)
                pair = (person, proof.device)
                first[pair] = min(listing, first.get(pair, listing))
        for (person, device), listing in sorted(first.items()):
            local = first[person, local_devices[person]]
            is_newer = listing.arrived_ms > local.arrived_ms
            is_current = roster.devices.get(device) == person
            if is_newer and is_current and listing.signer != local.device:
                yield listing

    def _describe(self, roster: TeamRoster, listing: _Listing) -> Problem:
        text = RosterText(roster, self._people)
        person = roster.devices[listing.device]
        name = text.device_name(listing.device)
        if listing.device not in roster.hosts:
            name = f"the device {name}"
        return warnings.DEVICE_ADDED.problem(
            f"{name} can now read and write as {text.nick(person)}. It was added from"
            f" {text.device_name(listing.signer)}. If you did not expect this, have it"
            " removed at once",
            subject=listing.device.hex(),
            person=person,
            since_ms=listing.arrived_ms,
        )
