"""Notice when a known handle appears with another key, and let users accept the key."""

from collections.abc import Iterable
from hashlib import sha256

from msgspec.structs import replace

from gossipchat.base.errors import ChangedKeyError, UnknownPersonError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.team.identity.device_directory import DeviceDirectory
from gossipchat.chat.team.identity.handles import skeletons
from gossipchat.chat.team.identity.nick_directory import (
    NickDirectory,
    describe_changed_key,
)
from gossipchat.chat.team.identity.person_records import PersonRecords
from gossipchat.chat.team.identity.statements import NameStatement, PersonRecord
from gossipchat.chat.team.person import Person, PersonKind
from gossipchat.chat.warnings import NICK_DISPUTED

MAX_FORMER_HANDLES = 3
"""Number of a person's former handles that are still recognized as theirs."""

MAX_WARNINGS = 5
"""Maximum number of warnings about changed keys."""

MAX_EXAMINED_KEYS = 256
"""Number of changed keys that are considered for a warning, which limits CPU time."""

_SAFETY_NUMBER_DOMAIN = b"gossipchat safety number 1\0"


class KeyTrust:
    """Trust on first use, for the keys behind handles. See ``People.trust``."""

    def __init__(
        self, records: PersonRecords, devices: DeviceDirectory, nicks: NickDirectory
    ) -> None:
        self._records = records
        self._devices = devices
        self._nicks = nicks
        self._owner = records.owner

    def require(self, id: PersonId, sender: PersonId) -> None:
        """
        Check that a sender trusts a person's key, before sending anything private.

        Raises:
            ChangedKeyError: This node knew the person's handle with another key.
        """
        person = self._nicks.people.get(id)
        if person is not None and person.is_unconfirmed_by(sender):
            raise ChangedKeyError(describe_changed_key(person))

    def safety_number(self, id: PersonId) -> str:
        """
        Return a person's safety number: 40 digits that are the same on all nodes.

        It covers the team and every device that can read the person's messages, so it
        changes if anyone adds a device to them.
        """
        team = self._devices.team
        team_id = bytes(32) if team is None else team.roster.team.id
        devices = b"".join(sorted(self._devices.of(id)))
        digest = sha256(
            _SAFETY_NUMBER_DOMAIN + team_id + id.encode() + devices
        ).digest()
        digits = f"{int.from_bytes(digest) % 10**40:040d}"
        return " ".join(digits[start : start + 5] for start in range(0, 40, 5))

    def accept_key(self, id: PersonId, by: PersonId) -> Person:
        """
        Record that a local person trusts someone's changed key.

        Only the owner's decision applies to everyone on this node. If someone of equal
        priority has the same handle, it also gives the handle to the trusted person.

        Raises:
            UnknownPersonError: The ID is unknown.
        """
        record = self._records.get(id)
        if record is None:
            raise UnknownPersonError(f"no user with the ID {id}")
        if by != self._owner:
            if self._nicks.people[id].is_unconfirmed_by(by):
                present = filter(self._devices.local_account, record.confirmed_by)
                self._records.put(replace(record, confirmed_by=(*present, by)))
            return self._nicks.people[id]
        # Record the acceptance only if there is a dispute now. Accepting in advance
        # would hide a later dispute, in which the user has to compare safety numbers
        # again.
        if record.has_changed_key or self._nicks.claims.strongest_rival(id):
            number = self._records.next_number()
            self._records.put(replace(record, has_changed_key=False, accepted=number))
            self._release_former_handle(record)
        return self._nicks.people[id]

    def warnings(self) -> list[Problem]:
        """Return warnings for the user about handle clashes and changed keys."""
        owner = self._nicks.people.get(self._owner)
        has_clash = owner and owner.nick != owner.handle and not owner.is_removed
        clashes = (
            [_describe_clash(self._nicks.people[self._owner])] if has_clash else []
        )
        flagged = [
            person for person in self._nicks.people.values() if person.has_changed_key
        ]
        changed = [
            person
            for person in flagged[-MAX_EXAMINED_KEYS:]
            if self._needs_verifying(person.id)
        ]
        return [
            *(NICK_DISPUTED.problem(text, person=self._owner) for text in clashes),
            *(
                NICK_DISPUTED.problem(_warn_of_changed_key(person), subject=person.id)
                for person in changed[:MAX_WARNINGS]
            ),
        ]

    def updated_record(
        self, known: PersonRecord | None, device: AuthorKey, statement: NameStatement
    ) -> PersonRecord:
        """
        Return a person's record, updated with a new name statement.

        ``has_changed_key`` is set if someone else has or had the handle.
        """
        if known is None:
            number = self._records.next_number()
            record = PersonRecord(device=device, statement=statement, first_seen=number)
            return replace(record, has_changed_key=self._is_changed_key(record, own=()))
        record = replace(known, device=device, statement=statement, entry=None)
        previous = known.statement
        if previous.handle == statement.handle:
            return record

        # A disputed handle never becomes a former one. Otherwise an impostor could
        # clear the warning by renaming away and back.
        own = known.former_handles
        if not known.has_changed_key:
            own = tuple(dict.fromkeys((*own, previous.handle)))
        return replace(
            record,
            accepted=0,
            confirmed_by=(),
            former_handles=own[-MAX_FORMER_HANDLES:],
            has_changed_key=self._is_changed_key(record, own),
        )

    def _is_changed_key(self, record: PersonRecord, own: Iterable[str]) -> bool:
        """
        Return whether this node has known a person's handle as someone else's.

        It does not matter who approved the move or which node hosts the person. ``own``
        lists the person's own former handles, which are exempt.
        """
        statement = record.statement
        if record.id == self._owner or statement.kind is PersonKind.SERVER:
            return False
        own_skeletons = {skeleton for handle in own for skeleton in skeletons(handle)}
        for skeleton in skeletons(statement.handle):
            if skeleton in own_skeletons:
                continue
            if self._is_held_elsewhere(record, skeleton, among_bots=False):
                return True
            # A bot that shares its handle only with other bots is not an impostor.
            is_bot = statement.kind is PersonKind.BOT
            if not is_bot and self._is_held_elsewhere(
                record, skeleton, among_bots=True
            ):
                return True
        return False

    def _release_former_handle(self, new_holder: PersonRecord) -> None:
        """Make a handle's earlier holders need a confirmation to take it back."""
        taken = set(skeletons(new_holder.statement.handle))
        holders = {
            id
            for skeleton in taken
            for among_bots in (False, True)
            for id in self._records.known_as.get((skeleton, among_bots), ())
        }
        for id in sorted(holders - {new_holder.id}):
            record = self._records.by_id[id]
            remaining = tuple(
                handle
                for handle in record.former_handles
                if taken.isdisjoint(skeletons(handle))
            )
            self._records.put(replace(record, former_handles=remaining))

    def _is_held_elsewhere(
        self, record: PersonRecord, skeleton: bytes, *, among_bots: bool
    ) -> bool:
        """Return whether another person has or had a look-alike handle."""
        id = record.id
        holders = self._records.known_as.get((skeleton, among_bots), ())
        return any(holder != id for holder in holders)

    def _needs_verifying(self, id: PersonId) -> bool:
        """Return whether to ask the user to verify a person with a changed key."""
        if self._devices.has_lapsed(id):
            return False
        rival = self._nicks.claims.strongest_rival(id)
        if rival is None:
            return True
        # A reinstalled node sees its own previous key as the changed one. Do not ask
        # about that key, because accepting it would give the handle to the old
        # identity.
        return rival.person != self._owner and not self._nicks.holds_handle(
            rival.person
        )


def _warn_of_changed_key(person: Person) -> str:
    return (
        f"{describe_changed_key(person)}. Direct messages that were sent to the old key"
        " cannot be read with the new one"
    )


def _describe_clash(person: Person) -> str:
    return (
        f"someone else also uses the nick {person.handle}, so it is shown as"
        f" {person.nick}; choose another with /nick (`gossipchat nick`). If you have"
        f" reinstalled this node, type `/verify {person.handle} accept` here (in a"
        f" shell, `gossipchat verify {person.handle} --accept`), and ask your contacts"
        " to do the same"
    )
