"""
The people that this node knows, online or not.

A team's servers have records too, but no nick and no devices, so nothing can be
addressed to them.

See docs/explanation/people.md for the design. Changes take effect immediately and
return no effects. The caller collects them with ``People.take_changes``, and then
persists, publishes and reports them.
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.identity.device_directory import DeviceDirectory
from gossipchat.chat.team.identity.handles import SUFFIX_SEPARATOR
from gossipchat.chat.team.identity.key_trust import KeyTrust
from gossipchat.chat.team.identity.local_names import LocalNames
from gossipchat.chat.team.identity.nick_directory import UNKNOWN_HANDLE, NickDirectory
from gossipchat.chat.team.identity.person_records import PersonRecords
from gossipchat.chat.team.identity.roster_index import RosterIndex
from gossipchat.chat.team.identity.statements import (
    MAX_FORMER_DEVICE_NUMBER,
    NameStatement,
    PersistPeople,
    PersonRecord,
    ServerProfile,
)
from gossipchat.chat.team.person import OWNER, Person, PersonKind, Role, person_id
from gossipchat.chat.team.roster.evaluation import TeamRoster

UNKNOWN_SUFFIX_DIGITS = 12
"""Number of ID digits in the nick shown for an unknown person. The length is fixed,
because there is no list of unknown IDs from which to find the shortest unique
prefix."""


class Changes(NamedTuple):
    """Everything that has changed since the previous call of ``take_changes``."""

    people: list[Person]
    """The people who are new or are now described differently."""
    statements: list[NameStatement]
    """The new names of local people, as statements that have to be published."""
    write: PersistPeople | None


class People:
    """
    Learn about the people on all nodes from name statements and the team's roster.

    Args:
        local_key: The key of this node.
        stored: The persisted records.
        roster: The team's roster, or None outside a team.
        person: In a team, the person whom this device belongs to.
        encryption_key: This device's public encryption key. Outside a team, it is
            published with the names of local people.

    Attributes:
        owner: The ID of this node's own person, which all of their devices share.
        records: What is stored about each person.
        devices: Which devices, accounts and keys belong to whom.
        nicks: Finds people by nick.
        trust: Flags and accepts changed keys.
        local: Changes and publishes the names of the people on this node.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        stored: Iterable[PersonRecord] = (),
        *,
        roster: TeamRoster | None = None,
        person: PersonId | None = None,
        encryption_key: SignedEncryptionKey | None = None,
    ) -> None:
        self.owner = person or person_id(local_key, OWNER)
        self._local_key = local_key
        self.records: PersonRecords = PersonRecords(
            local_key,
            self.owner,
            is_team=roster is not None,
            on_stored=lambda record: self.nicks.update(record),
            on_dropped=lambda id: self.nicks.release(id),
        )
        self.devices = DeviceDirectory(self.records, roster, encryption_key)
        self.nicks: NickDirectory = NickDirectory(self.records, self.devices)
        self.trust = KeyTrust(self.records, self.devices, self.nicks)
        self.records.load(stored)
        self.local = LocalNames(
            self.records, self.devices, self.nicks, self.trust, self.get
        )
        team = self.devices.team
        if team is not None:
            for id in sorted(team.first_devices):
                # A new node has never known anyone else by these handles.
                self._name_from_roster(
                    team, id, warns_of_key_change=not self.local.is_first_start
                )
        self.nicks.take_changed()  # The initial state is not reported as a change.

    # --- Reading ----------------------------------------------------------------------

    @property
    def roster(self) -> TeamRoster | None:
        """The team's current roster, or None outside a team."""
        return None if self.devices.team is None else self.devices.team.roster

    def __contains__(self, id: PersonId) -> bool:
        return id in self.records.by_id

    def get(self, id: PersonId) -> Person:
        """Return a person, or a placeholder without devices if the ID is unknown."""
        person = self.nicks.people.get(id)
        if person is not None:
            return person
        if id in self.records.recalled:
            return self.nicks.describe_unloaded(self.records.recalled[id])
        nick = UNKNOWN_HANDLE + SUFFIX_SEPARATOR + id[:UNKNOWN_SUFFIX_DIGITS]
        devices = self.devices.of(id)
        return Person(id=id, handle=UNKNOWN_HANDLE, nick=nick, devices=devices)

    def all(self) -> list[Person]:
        """Return everyone except removed people, sorted by nick."""
        ids = (self.nicks.ids[nick] for nick in sorted(self.nicks.ids))
        return [self.nicks.people[id] for id in ids if not self.devices.has_lapsed(id)]

    def former(self) -> list[Person]:
        """Return the people who have been removed from the team, without bots."""
        known = self.nicks.people.values()
        return [p for p in known if p.is_removed and p.kind is PersonKind.OWNER]

    def server_profiles(self) -> dict[PersonId, ServerProfile]:
        """Return what each current or former server has last announced, by its ID."""
        profiles = {}
        for id in sorted(self.devices.team.servers if self.devices.team else ()):
            record = self.records.get(id)
            profiles[id] = (record and record.statement.server) or ServerProfile()
        return profiles

    def is_team_admin(self, id: PersonId) -> bool:
        """Return whether a person is an admin or the owner of the team."""
        if self.devices.team is None:
            return False
        return self.devices.team.role_of(id) in (Role.OWNER, Role.ADMIN)

    @property
    def has_changes(self) -> bool:
        """Whether ``take_changes`` would return anything."""
        return (
            self.nicks.has_changes or self.records.has_changes or self.local.has_changes
        )

    def take_changes(self) -> Changes:
        """Return and clear the pending changes to the table of people."""
        return Changes(
            people=[self.get(id) for id in self.nicks.take_changed()],
            statements=self.local.take_unpublished(),
            write=self.records.take_write(),
        )

    # --- Name statements --------------------------------------------------------------

    def apply(self, statement: NameStatement, entry: EntryId) -> None:
        """
        Apply the name statement in a log entry, unless a later one is already known.
        """
        device = entry.author
        id = self._subject_of(statement, device)
        if id is None:
            return
        known = self.records.get(id) or self.records.recalled.get(id)
        if known is None or self._supersedes(statement, known.statement):
            record = self.trust.updated_record(known, device, statement)
        elif (device, statement) == (known.device, known.statement):
            # Saving it again repairs a write that was lost while the disk was failing.
            record = known
        else:
            return
        is_local = device == self._local_key
        if is_local and id not in self.records.by_id and not self.local.has_room():
            return
        if is_local or self.devices.team is not None:
            record = replace(record, entry=entry)
        self.records.put(record)
        if id == self.owner:
            self.local.handle_owner_named(record.statement, is_local=is_local)

    def is_disqualified(self, statement: NameStatement, device: AuthorKey) -> bool:
        """
        Return whether to ignore a name statement from a device that left the team.

        The statement with the highest number sets a person's name. A removed device's
        very high numbers are ignored, so that a thief cannot block later renames.
        """
        is_too_high = statement.number > MAX_FORMER_DEVICE_NUMBER
        return is_too_high and not self.devices.is_admitted(device)

    def _subject_of(
        self, statement: NameStatement, device: AuthorKey
    ) -> PersonId | None:
        """Return whom a statement names, or None if the device may not name them."""
        id = self.devices.writer_of(device, statement.account, statement.person)
        if id is None or (self.devices.team is None and statement.person is not None):
            return None
        has_wrong_kind = self.devices.is_server(id) != (
            statement.kind is PersonKind.SERVER
        )
        if has_wrong_kind or self.is_disqualified(statement, device):
            return None
        return id

    def _supersedes(self, statement: NameStatement, known: NameStatement) -> bool:
        # A statement with number 0 holds only a default handle. In a team, the handle
        # from the roster takes precedence.
        is_default = statement.number == 0 and self.devices.team is not None
        return not is_default and statement.supersedes(known)

    # --- The roster -------------------------------------------------------------------

    def follow(self, roster: TeamRoster) -> None:
        """
        Update people's devices, roles and handles from a new version of the roster.
        """
        if self.devices.team is None:
            raise ValueError("this node is not in a team")
        previous = self.devices.team.roster
        self.devices.team = RosterIndex(roster)
        affected = self.devices.team.people_changed_since(previous)
        for id in affected:
            self._name_from_roster(self.devices.team, id, warns_of_key_change=True)
        devices = roster.devices.keys() ^ previous.devices.keys()
        pairs = roster.former_devices.keys() ^ previous.former_devices.keys()
        devices.update(device for _, device in pairs)
        if devices:
            records = self.records.by_id.items()
            affected += [id for id, record in records if record.device in devices]
        for id in dict.fromkeys(affected):
            if id in self.records.by_id:
                self.nicks.update(self.records.by_id[id])

    def retract(self, id: PersonId) -> None:
        """
        Discard a person's chosen name, because the device that set it was removed.

        A person on the roster reverts to the handle in the roster, and anyone else is
        forgotten. The caller then applies the statements that are still valid.
        """
        team = self.devices.team
        if team is None:
            raise ValueError("this node is not in a team")
        record = self.records.by_id[id]
        handle = team.admission_handle(id)
        if handle is not None:
            device = team.first_devices.get(id, record.device)
            statement = self._roster_statement(id, handle)
            # The handle may have been someone else's, and may still need confirming.
            reset = self.trust.updated_record(record, device, statement)
            self.records.put(replace(reset, former_handles=()))
        elif record.statement.kind is PersonKind.SERVER:
            # Its admission was discarded. There is no claim or nick to release.
            blank = replace(record.statement, number=0, server=None)
            self.records.put(replace(record, statement=blank, entry=None))
        elif id != self.owner:
            self.records.forget(id)

    def _name_from_roster(
        self, team: RosterIndex, id: PersonId, *, warns_of_key_change: bool
    ) -> None:
        """Give a person their handle from the roster, unless they have chosen one."""
        handle = team.admission_handle(id)
        known = self.records.get(id)
        if handle is None or id not in team.first_devices:
            return
        if known and (known.statement.number > 0 or known.statement.handle == handle):
            return
        statement = self._roster_statement(id, handle)
        record = self.trust.updated_record(known, team.first_devices[id], statement)
        self.records.put(
            record if warns_of_key_change else replace(record, has_changed_key=False)
        )

    def _roster_statement(self, id: PersonId, handle: str) -> NameStatement:
        kind = PersonKind.SERVER if self.devices.is_server(id) else PersonKind.OWNER
        return NameStatement(number=0, handle=handle, kind=kind)
