"""Look up which devices, accounts and encryption keys belong to which people."""

from collections.abc import Mapping

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.identity.hosted import account_of
from gossipchat.chat.team.identity.person_records import PersonRecords
from gossipchat.chat.team.identity.roster_index import RosterIndex
from gossipchat.chat.team.identity.statements import DeviceVersion, PersonRecord
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind, person_id
from gossipchat.chat.team.roster.evaluation import TeamRoster

MAX_DEVICE_NAMES = 32
"""Number of a person's current and former devices whose names are remembered."""


class DeviceDirectory:
    """
    The devices of all people. See ``People.devices``.

    In a team, the roster lists each person's devices. Anyone else has one device, which
    is the one that signed their name.

    Attributes:
        team: The index of the current roster, or None outside a team.
        hosted_keys: The devices that this node hosts, by person.
    """

    def __init__(
        self,
        records: PersonRecords,
        roster: TeamRoster | None,
        encryption_key: SignedEncryptionKey | None,
    ) -> None:
        self.team = None if roster is None else RosterIndex(roster)
        self.hosted_keys: Mapping[PersonId, AuthorKey] = {}
        self._records = records
        self._local_key = records.local_key
        self._encryption_key = encryption_key if roster is None else None
        self._hosted_accounts: dict[PersonId, AccountId] = {}
        """The latest account of everyone whom this process has hosted."""

    # --- From people to devices -------------------------------------------------------

    def of(self, id: PersonId) -> tuple[AuthorKey, ...]:
        """Return a person's current devices. An unknown person has none."""
        record = self._records.get(id)
        if record is None:
            return (self._local_key,) if id == self._records.owner else ()
        if record.statement.kind is PersonKind.SERVER:
            return ()
        if self.team is not None and record.statement.account == OWNER:
            return self.team.devices_of(id)
        return (record.device,) if self.is_admitted(record.device) else ()

    def former_of(self, id: PersonId) -> tuple[AuthorKey, ...]:
        """Return a person's devices that are no longer on the team's roster."""
        if self.team is None or self.is_server(id):
            return ()
        record = self._records.get(id)
        if record is None or record.statement.account == OWNER:
            return self.team.former_devices_of(id)
        return () if self.is_admitted(record.device) else (record.device,)

    def account_on(self, id: PersonId, device: AuthorKey) -> AccountId | None:
        """Return the account that a person has or had on a device, if any."""
        if id == self.person_on(device):
            return OWNER
        if self.team is not None and self.team.has_pair(id, device):
            return OWNER
        if device == self._local_key and id in self._hosted_accounts:
            return self._hosted_accounts[id]
        record = self._records.get(id)
        return record.statement.account if record and record.device == device else None

    def encryption_keys_of(self, *ids: PersonId) -> dict[AuthorKey, bytes]:
        """
        Return the public encryption keys of some people's current devices.

        A device that has not signed an encryption key is left out.
        """
        return {
            device: key
            for id in ids
            for device in self.of(id)
            if (key := self.encryption_key_of(device, self.published_key_of(id)))
        }

    def encryption_key_of(
        self, device: AuthorKey, published: SignedEncryptionKey | None
    ) -> bytes | None:
        """
        Return a device's public encryption key, or None if it is unknown.

        In a team, the key comes from the roster. Otherwise it is ``published``, if the
        device has signed that.
        """
        if self.team is not None:
            return self.team.encryption_keys.get(device)
        if published is not None and published.is_signed_by(device):
            return published.key
        return None

    def published_key_of(self, id: PersonId) -> SignedEncryptionKey | None:
        """Return the unverified encryption key that came with a person's name."""
        if id == self._records.owner:
            return self._encryption_key
        record = self._records.get(id)
        return None if record is None else record.statement.encryption_key

    # --- From devices to people -------------------------------------------------------

    def sender_of(
        self, device: AuthorKey, account: AccountId, person: PersonId | None
    ) -> PersonId | None:
        """
        Return the person on whose behalf a device wrote an entry.

        This is thread-safe. It does not check whether a removal has discarded the
        entry.

        Args:
            device: The device that signed the entry.
            account: The entry's ``account`` field.
            person: The entry's ``person`` field, which is ignored outside a team.

        Returns:
            The sender, or None if the device never belonged to the named person, or is
            a server that writes as itself.
        """
        sender = self.writer_of(device, account, person)
        return None if sender is None or self.is_server(sender) else sender

    def writer_of(
        self, device: AuthorKey, account: AccountId, person: PersonId | None
    ) -> PersonId | None:
        """Do the same as ``sender_of``, but include servers."""
        team = self.team
        if team is None:
            return person_id(device, account)
        user = person or person_id(device, OWNER)
        if not team.has_pair(user, device):
            return None
        return user if account == OWNER else person_id(device, account)

    def is_someone_elses(self, device: AuthorKey, person: PersonId) -> bool:
        """
        Return whether a device is known not to be one of a person's devices.

        This is thread-safe. A device that is not on the roster yet may turn out to be
        anyone's, because an entry can arrive while a roster change is being verified.
        """
        if self.team is not None and not self.team.knows(device):
            return False
        return self.sender_of(device, OWNER, person) != person

    def person_on(self, device: AuthorKey, account: AccountId = OWNER) -> PersonId:
        """
        Return the person who uses or last used an account on a device.

        Use ``sender_of`` for log entries, which must name their person.
        """
        team = self.team
        if team is None:
            return person_id(device, account)
        if account == OWNER:
            return (
                self._records.owner
                if device == self._local_key
                else team.user_of(device)
            )
        hosted = team.hosted_accounts.get((device, account))
        return person_id(device, account) if hosted is None else team.user_of(hosted)

    def node_of(self, device: AuthorKey) -> AuthorKey:
        """Return the node that runs or ran a device: its host, or the device itself."""
        team = self.team
        return device if team is None else team.roster.hosts.get(device, device)

    def name_of(self, device: AuthorKey) -> str | None:
        """
        Return the name that a team's device last had in the member list, if known.
        """
        node = self.node_of(device)
        record = self._records.get(self.person_on(node))
        return None if record is None else record.device_names.get(node)

    def set_name(self, device: AuthorKey, name: str) -> None:
        """
        Remember a team device's name in the member list, to show while it is offline.
        """
        if self.team is None:
            return
        id = self.person_on(device)
        record = self._records.get(id)
        if record is None or not self.team.has_pair(id, device):
            return
        if record.device_names.get(device) == name:
            return
        # Only the most recently named devices are retained, because a person can link
        # and remove any number of them.
        others = [item for item in record.device_names.items() if item[0] != device]
        names = dict([*others, (device, name)][-MAX_DEVICE_NAMES:])
        self._records.put(replace(record, device_names=names))

    def version_of(self, device: AuthorKey) -> DeviceVersion | None:
        """Return the version that a team's device, or its host, last announced."""
        node = self.node_of(device)
        record = self._records.get(self.person_on(node))
        return None if record is None else record.device_versions.get(node)

    def set_version(self, announced: DeviceVersion) -> None:
        """Remember the version of a team's device."""
        device = announced.entry.author
        record = self._records.get(self.person_on(device))
        if self.team is None or record is None or self.node_of(device) != device:
            return
        versions = {**record.device_versions, device: announced}
        current = {key: versions[key] for key in versions if self.is_admitted(key)}
        self._records.put(replace(record, device_versions=current))

    def is_known(self, device: AuthorKey) -> bool:
        """
        Return whether this node knows the name of a device's owner.

        In a team, the device's own name in the member list must be known as well.
        """
        if self.team is not None:
            return self.name_of(device) is not None
        return person_id(device, OWNER) in self._records.by_id

    # --- Standing in the team ---------------------------------------------------------

    def is_server(self, id: PersonId) -> bool:
        """Return whether an ID is a current or former server's. This is thread-safe."""
        team = self.team
        return team is not None and id in team.servers

    def is_admitted(self, device: AuthorKey) -> bool:
        """
        Return whether a device is on the team's roster. Outside a team, this is true.

        A removed device is not admitted even if a member links it again. Otherwise, its
        bots would return to their private rooms.
        """
        return self.team is None or self.team.is_admitted(device)

    def is_disputed(self, device: AuthorKey) -> bool:
        """
        Return whether several people list a device as theirs, a sign of a stolen key.
        """
        return self.team is not None and self.team.is_disputed(device)

    def has_disowned(self, person: PersonId, entry: EntryId) -> bool:
        """
        Return whether a log entry became invalid when a person unlinked its device.

        The statement that unlinks a device lists the device's last valid entries. Any
        later entries are invalid.
        """
        return self.team is not None and self.team.has_disowned(person, entry)

    def is_removed(self, record: PersonRecord) -> bool:
        """Return whether a record's person was removed from their node or the team."""
        statement = record.statement
        if self.team is not None and statement.account == OWNER:
            return self.team.role_of(record.id) is None
        return statement.is_removed or not self.is_admitted(record.device)

    def has_lapsed(self, id: PersonId) -> bool:
        """Return whether a person whose record is loaded has been removed."""
        return self.is_removed(self._records.by_id[id])

    # --- This node --------------------------------------------------------------------

    @property
    def is_local_device_removed(self) -> bool:
        """Whether this node has been removed from its team."""
        return not self.is_admitted(self._local_key)

    def local_account(self, id: PersonId) -> AccountId | None:
        """Return a person's account on this node, or None if remote or removed."""
        if id == self._records.owner:
            return OWNER
        if self.hosted_device(id) is not None:
            return self._hosted_accounts[id]
        if id not in self._records.local_accounts or self.has_lapsed(id):
            return None
        return self._records.local_accounts[id]

    def hosted_device(self, id: PersonId) -> AuthorKey | None:
        """Return the current device that this node hosts for a person, if any."""
        device = self.hosted_keys.get(id)
        if device is None or self.team is None:
            return None
        return device if self.team.roster.devices.get(device) == id else None

    def has_local_device(self, id: PersonId) -> bool:
        """Return whether a person owns this node, or has a hosted device on it."""
        return id == self._records.owner or self.hosted_device(id) is not None

    def set_hosted_keys(self, devices: Mapping[PersonId, AuthorKey]) -> None:
        """Set the hosted devices whose keys this node has, on the roster or not."""
        self.hosted_keys = devices
        for id, device in devices.items():
            self._hosted_accounts[id] = account_of(device)
