"""Answer questions about people and devices from one version of a team's roster."""

from functools import cached_property

from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.team.identity.handles import suggest_handle
from gossipchat.chat.team.identity.hosted import account_of
from gossipchat.chat.team.person import OWNER, AccountId, Role, person_id
from gossipchat.chat.team.roster.endorsements import RemovedKeys
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import DeviceList, RosterGrant, TeamRank
from gossipchat.cluster.log.chains import CutoffTip

_ROLES = {
    TeamRank.OWNER: Role.OWNER,
    TeamRank.ADMIN: Role.ADMIN,
    TeamRank.MEMBER: Role.MEMBER,
}


class RosterIndex:
    """
    Lookup tables for the devices, roles and handles in one version of a roster.

    An instance never changes, so storage can use it from its own thread.

    Attributes:
        roster: The roster.
        first_devices: For each person who has or had a device, the key that their ID is
            derived from.
        encryption_keys: The public encryption key of each current device.
        hosted_accounts: Each current or former hosted device, by its host and the
            account that it has there.
        servers: The IDs of the current and former servers.
    """

    def __init__(self, roster: TeamRoster) -> None:
        self.roster = roster
        self.first_devices: dict[PersonId, AuthorKey] = {}
        self._former_devices: dict[PersonId, list[AuthorKey]] = {}
        self._former_users: dict[AuthorKey, PersonId] = {}
        self._disputed: set[AuthorKey] = set()
        for (person, device), former in sorted(roster.former_devices.items()):
            if device in self._former_users or device in roster.devices:
                self._disputed.add(device)
            self.first_devices[person] = former.proof.first
            self._former_devices.setdefault(person, []).append(device)
            self._former_users.setdefault(device, person)
        self.encryption_keys: dict[AuthorKey, bytes] = {}
        for person, listed in roster.people.items():
            for proof in listed.devices:
                self.encryption_keys[proof.device] = proof.consent.key
            if listed.devices:
                self.first_devices[person] = listed.devices[0].first
        self.hosted_accounts: dict[tuple[AuthorKey, AccountId], AuthorKey] = {
            (host, account_of(device)): device for device, host in roster.hosts.items()
        }
        self.servers = {
            id
            for (id, _), former in roster.former_devices.items()
            if former.proof.is_server and id not in roster.people
        }
        self.servers.update(id for id, each in roster.people.items() if each.is_server)

    def role_of(self, person: PersonId) -> Role | None:
        """Return a person's role, or None if they are not in the team."""
        listed = self.roster.people.get(person)
        return None if listed is None else _ROLES[listed.role]

    def devices_of(self, person: PersonId) -> tuple[AuthorKey, ...]:
        """Return a person's current devices."""
        listed = self.roster.people.get(person)
        return () if listed is None else tuple(proof.device for proof in listed.devices)

    def primary_of(self, person: PersonId) -> AuthorKey | None:
        """Return the device that signs a person's roster changes, if they have one."""
        listed = self.roster.people.get(person)
        return None if listed is None else listed.primary

    def former_devices_of(self, person: PersonId) -> tuple[AuthorKey, ...]:
        """
        Return the devices that a person no longer has on the roster, sorted by key.
        """
        return tuple(self._former_devices.get(person, ()))

    def user_of(self, device: AuthorKey) -> PersonId:
        """Return the person whom a device belongs to or used to belong to."""
        person = self.roster.devices.get(device) or self._former_users.get(device)
        return person or person_id(device, OWNER)

    def knows(self, device: AuthorKey) -> bool:
        """Return whether a device is or was on the roster."""
        return device in self.roster.devices or device in self._former_users

    def has_pair(self, person: PersonId, device: AuthorKey) -> bool:
        """Return whether a device is or was one of a person's devices."""
        is_current = self.roster.devices.get(device) == person
        return is_current or (person, device) in self.roster.former_devices

    def is_admitted(self, device: AuthorKey) -> bool:
        """
        Return whether a device is on the roster and has never been removed or unlinked.
        """
        return device in self.roster.devices and device not in self._former_users

    def is_disputed(self, device: AuthorKey) -> bool:
        """
        Return whether several people list a device as theirs, a sign of a stolen key.
        """
        return device in self._disputed

    def has_disowned(self, person: PersonId, entry: EntryId) -> bool:
        """
        Return whether a log entry became invalid when a person unlinked its device.

        The statement that unlinks a device lists the device's last valid entries. Any
        later entries are invalid.
        """
        tips = self._unlinked.get((person, entry.author))
        return tips is not None and not any(
            tip.epoch == entry.epoch and tip.seq >= entry.seq for tip in tips
        )

    @cached_property
    def _unlinked(self) -> dict[tuple[PersonId, AuthorKey], set[CutoffTip]]:
        """The last valid entries of each unlinked device, by person and device."""
        unlinked: dict[tuple[PersonId, AuthorKey], set[CutoffTip]] = {}
        # A device list stops applying when its signer gets a new grant, but it is still
        # stored.
        for statement in self.roster.retained.values():
            if isinstance(statement.body, DeviceList):
                for former in statement.body.former:
                    pair = (statement.body.person, former.proof.device)
                    unlinked.setdefault(pair, set()).update(former.tips)
        return unlinked

    def returned_devices_of(self, person: PersonId) -> list[AuthorKey]:
        """
        Return a person's devices that another of their current devices has removed.

        A change of primary device overrules such a removal. Either device may be in the
        wrong hands, and only the person knows which.
        """
        listed = self.roster.people.get(person)
        proofs = () if listed is None else listed.devices
        return [each.device for each in proofs if self._overruled.rejects(each)]

    @cached_property
    def _overruled(self) -> RemovedKeys:
        """The removals by current devices that are no longer primary."""
        removed = RemovedKeys()
        for statement in self.roster.retained.values():
            body = statement.body
            is_current = self.roster.devices.get(statement.signer) == body.person
            is_void = statement.id not in self.roster.counting
            if is_current and is_void and isinstance(body, DeviceList):
                removed.add_list(body)
        return removed

    def admission_handle(self, person: PersonId) -> str | None:
        """
        Return the handle with which a current or removed person joined the team.

        The roster does not validate handles, so an invalid one is repaired here.
        """
        listed = self.roster.people.get(person)
        if listed is not None:
            return suggest_handle(listed.handle)
        for statement in self.roster.in_force.get(person, ()):
            if isinstance(statement.body, RosterGrant):
                return suggest_handle(statement.body.handle)
        return None

    def people_changed_since(self, previous: TeamRoster) -> list[PersonId]:
        """
        Return the people who may have a new role, handle or devices, sorted by ID.
        """
        roster = self.roster
        changed = {
            person
            for person in roster.people.keys() | previous.people.keys()
            if roster.people.get(person) != previous.people.get(person)
        }
        pairs = roster.former_devices.keys() ^ previous.former_devices.keys()
        return sorted(changed.union(person for person, _ in pairs))
