"""Give every person a unique nick, and find the person that a user means by a nick."""

from collections.abc import Iterable

from gossipchat.base.errors import AmbiguousHandleError, UnknownPersonError, short_repr
from gossipchat.base.types import PersonId
from gossipchat.chat.team.identity.claims import (
    MIN_SUFFIX_DIGITS,
    Claim,
    ClaimIndex,
    ClaimRank,
)
from gossipchat.chat.team.identity.device_directory import DeviceDirectory
from gossipchat.chat.team.identity.handles import (
    ID_PATTERN,
    SUFFIX_SEPARATOR,
    casefold_handle,
)
from gossipchat.chat.team.identity.person_records import PersonRecords
from gossipchat.chat.team.identity.statements import PersonRecord
from gossipchat.chat.team.person import Person, PersonKind

MAX_LISTED_CLAIMANTS = 8
"""Maximum number of nicks in the error for an ambiguous handle."""

UNKNOWN_HANDLE = "unknown"


class NickDirectory:
    """
    The nicks of all loaded people. See ``People.nicks``.

    A nick is a person's handle, with a suffix unless their claim to it is the best.

    Attributes:
        people: The description of each person, which includes their nick.
        ids: Everyone's ID, by casefolded nick.
        claims: The handles that people have chosen.
    """

    def __init__(self, records: PersonRecords, devices: DeviceDirectory) -> None:
        self.people: dict[PersonId, Person] = {}
        self.ids: dict[str, PersonId] = {}
        self.claims = ClaimIndex()
        self._records = records
        self._devices = devices
        self._changed: dict[PersonId, None] = {}

    # --- Looking up nicks -------------------------------------------------------------

    def find(self, nick: str) -> Person | None:
        """Return the person who is shown with exactly this nick, ignoring case."""
        id = self.ids.get(casefold_handle(nick))
        return None if id is None else self.people[id]

    def find_local(self, handle: str) -> Person | None:
        """Return the person on this node who claims a handle, ignoring case."""
        wanted = casefold_handle(handle)
        for claim in self.claims.on(handle):
            is_local = (
                claim.person in self._records.local_accounts
                or self._devices.hosted_device(claim.person)
            )
            is_current = is_local and claim.rank is not ClaimRank.LAPSED
            if is_current and casefold_handle(claim.handle) == wanted:
                return self.people[claim.person]
        return None

    def resolve(self, nick: str) -> Person:
        """
        Return the person that a user means by a nick or an ID.

        The ID suffix in a nick such as ``cara~1a2b`` may have more digits than
        necessary. A nick therefore still works after the person no longer needs a
        suffix.

        Raises:
            UnknownPersonError: Nobody has the nick or ID.
            AmbiguousHandleError: The nick could mean several people.
        """
        candidates = self._candidates(nick)
        if len(candidates) > 1:
            raise _ambiguity_error(nick, candidates)
        return candidates[0]

    def resolve_for_verification(self, nick: str) -> Person:
        """
        Return the person that a nick means, for comparing safety numbers.

        This differs from ``resolve`` if several people share the handle, as they do
        after a reinstall. It then prefers the person on this node, and otherwise the
        person whose key is flagged as changed.
        """
        candidates = self._candidates(nick)
        local = [
            person for person in candidates if person.id in self._records.local_accounts
        ]
        changed = [person for person in candidates if person.has_changed_key]
        preferred = local or changed or candidates
        if len(preferred) > 1:
            raise _ambiguity_error(nick, candidates)
        return preferred[0]

    def _candidates(self, nick: str) -> list[Person]:
        """Return the people that a nick or ID could mean. There is at least one."""
        id = PersonId(nick)
        if (
            ID_PATTERN.fullmatch(id)
            and id in self.people
            and not self._devices.is_server(id)
        ):
            return [self.people[id]]
        exact = self.find(nick)
        if exact is not None:
            return [exact]

        handle, separator, suffix = casefold_handle(nick).partition(SUFFIX_SEPARATOR)
        is_valid = not separator or len(suffix) >= MIN_SUFFIX_DIGITS
        claims = [
            claim
            for claim in dict.fromkeys(self.claims.on(handle))
            if claim.person.startswith(suffix)
        ]
        # Someone must have exactly the handle that was typed. Look-alike handles can
        # make it ambiguous, but a typo must never select one of them.
        is_claimed = any(casefold_handle(claim.handle) == handle for claim in claims)
        if not is_valid or not is_claimed:
            raise UnknownPersonError(f"no user named {short_repr(nick)[1:-1]}")
        # ``handle`` is casefolded, and some handles look alike only in their original
        # case. Look for a rival of the claimed spelling as well.
        rival = self.claims.strongest_rival(claims[0].person)
        if rival is not None and not separator:
            claims.append(rival)
        return [self.people[claim.person] for claim in dict.fromkeys(claims)]

    # --- Assigning nicks --------------------------------------------------------------

    def update(self, record: PersonRecord) -> None:
        """Recompute a person's claim to their handle, and whether they have left."""
        id = record.id
        if record.statement.kind is PersonKind.SERVER:
            self.people[id] = self._describe_server(record)
            self._changed[id] = None
            return
        claim = self._claim_of(record)
        self._records.set_departed(id, has_departed=claim.rank is ClaimRank.LAPSED)
        self._refresh(self.claims.add(claim))

    def release(self, id: PersonId) -> None:
        """Release the nick of a person whose record is not in the table, if any."""
        person = self.people.pop(id, None)
        if person is not None:
            del self.ids[casefold_handle(person.nick)]
        self._changed[id] = None
        self._refresh(self.claims.remove(id))

    @property
    def has_changes(self) -> bool:
        """Whether ``take_changed`` would return anything."""
        return bool(self._changed)

    def take_changed(self) -> list[PersonId]:
        """Return and clear the people who are new or are now described differently."""
        changed = list(self._changed)
        self._changed.clear()
        return changed

    def holds_handle(self, id: PersonId) -> bool:
        """Return whether a person's nick is their handle, without a suffix."""
        rival = self.claims.strongest_rival(id)
        if rival is None:
            return True
        # Anyone with the cluster key can make a claim of the highest rank, so only a
        # team's roster lets a new key take a handle from someone who still uses it.
        record = self._records.by_id[id]
        is_disputed = (
            record.has_changed_key
            and rival.rank is not ClaimRank.LAPSED
            and not self._is_admission_handle(id, record.statement.handle)
        )
        return self.claims.beats(id, rival) and not is_disputed

    def describe_unloaded(self, record: PersonRecord) -> Person:
        """Describe a person who has no devices, and no claim to their handle."""
        statement = record.statement
        nick = statement.handle
        if any(self.claims.on(statement.handle)):
            nick += SUFFIX_SEPARATOR + self.claims.suffix(record.id)
        return Person(
            id=record.id,
            handle=statement.handle,
            nick=nick,
            name=statement.name,
            kind=statement.kind,
            devices=(),
            is_removed=self._devices.is_removed(record),
        )

    def _refresh(self, ids: Iterable[PersonId]) -> None:
        """
        Rebuild the ``Person`` objects with these IDs, and record which ones changed.
        """
        described = (self._describe(id) for id in dict.fromkeys(ids))
        changed = [
            person for person in described if person != self.people.get(person.id)
        ]
        # One person may get the nick that another gives up, so release all of the nicks
        # first. For the same reason, people whose nicks have a suffix are reported
        # first.
        for person in changed:
            if person.id in self.people:
                del self.ids[casefold_handle(self.people[person.id].nick)]
        for person in sorted(changed, key=lambda person: person.nick == person.handle):
            self.people[person.id] = person
            self.ids[casefold_handle(person.nick)] = person.id
            self._changed[person.id] = None

    def _describe(self, id: PersonId) -> Person:
        record = self._records.by_id[id]
        statement = record.statement
        nick = statement.handle
        if not self.holds_handle(id):
            nick += SUFFIX_SEPARATOR + self.claims.suffix(id)
        team = self._devices.team
        return Person(
            id=id,
            handle=statement.handle,
            nick=nick,
            name=statement.name,
            kind=statement.kind,
            devices=self._devices.of(id),
            primary_device=None if team is None else team.primary_of(id),
            role=None if team is None else team.role_of(id),
            is_removed=self._devices.is_removed(record),
            has_changed_key=record.has_changed_key,
            confirmed_by=record.confirmed_by,
            admin_sign_ins=statement.admin_sign_ins,
        )

    def _describe_server(self, record: PersonRecord) -> Person:
        team = self._devices.team
        # The name comes from the roster, so that a server cannot pose as another one.
        name = team.admission_handle(record.id) if team else None
        return Person(
            id=record.id,
            handle=name or UNKNOWN_HANDLE,
            nick=name or UNKNOWN_HANDLE,
            kind=PersonKind.SERVER,
            is_removed=self._devices.is_removed(record),
        )

    def _claim_of(self, record: PersonRecord) -> Claim:
        return Claim(
            rank=self._rank_of(record),
            tiebreak=-record.accepted,
            person=record.id,
            handle=record.statement.handle,
        )

    def _rank_of(self, record: PersonRecord) -> ClaimRank:
        statement = record.statement
        if self._devices.has_lapsed(record.id):
            return ClaimRank.LAPSED
        if statement.kind is PersonKind.OWNER:
            if self._devices.team is None:
                is_original = not statement.is_renamed
            else:
                is_original = self._is_admission_handle(record.id, statement.handle)
            return ClaimRank.ADMISSION if is_original else ClaimRank.RENAME
        return ClaimRank.BOT

    def _is_admission_handle(self, id: PersonId, handle: str) -> bool:
        """Return whether a team's roster has given a handle to a person."""
        team = self._devices.team
        given = None if team is None else team.admission_handle(id)
        return given is not None and casefold_handle(given) == casefold_handle(handle)


def describe_changed_key(person: Person) -> str:
    """Explain that a person's key is new, and how to accept it."""
    nick = person.nick
    return (
        f"{person.handle} has a new key: the nick has moved to another person, their"
        f" node was reinstalled, or an admin has issued a new sign-in link for them."
        f" Compare safety numbers with `/verify {nick}`, and"
        f" confirm with `/verify {nick} accept` (on IRC, `/msg *status verify {nick}"
        f" accept`; in a shell, `gossipchat verify {nick} --accept`)"
    )


def _ambiguity_error(nick: str, candidates: list[Person]) -> AmbiguousHandleError:
    listed = sorted(
        person.nick + (" (new key)" if person.has_changed_key else "")
        for person in candidates[:MAX_LISTED_CLAIMANTS]
    )
    message = f"{nick} is ambiguous; use one of {', '.join(listed)}"
    changed = [person for person in candidates if person.has_changed_key]
    if len(changed) == 1:
        message += ". " + describe_changed_key(changed[0])
    return AmbiguousHandleError(message)
