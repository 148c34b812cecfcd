"""Build and sign the log entries that change the members of a private room."""

from collections.abc import Hashable, Iterable, Iterator

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.memory import Key, MemoryCap
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import MAX_TEXT_BYTES, EntryDraft, EntryKind
from gossipchat.chat.protocol.core.encryption import Envelope, RoomKey
from gossipchat.chat.protocol.core.room_roster import (
    MAX_CHANGE_BYTES,
    MAX_TIP_CONTINUATIONS,
    RATIFIED_PER_STATEMENT,
    RoomChange,
    RoomStatement,
    RoomTerms,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import (
    MAX_STATEMENT_BYTES,
    KnownRoom,
    RoomSnapshot,
)
from gossipchat.chat.team.roster.changes import sign_grant, statements_to_review
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    MAX_RATIFIED,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
)
from gossipchat.cluster.log.chains import CutoffTip, TipsByDevice

REMOVAL_RESERVE_BYTES = MAX_STATEMENT_BYTES // 8
"""The part of a room's memory that an admin's additions must leave unused, so that
someone who can no longer add members can still remove them. This stops additions
long before a signer reaches ``MAX_SMALL_STATEMENTS``."""

MAX_REMOVAL_BYTES = 46_000
"""Maximum size of the ratified changes and the cutoff tips in a removal."""


class RoomSigner:
    """Sign the changes that ``RoomActions`` or ``RoomUpkeep`` has decided on."""

    def __init__(self, state: ChatState) -> None:
        self._state = state
        self._people = state.people
        self._device_of = state.devices.writer_for
        self._warned: set[Hashable] = set()
        """The removals that were refused once, because they would discard messages."""

    def handle_write_failed(self) -> None:
        """Make users confirm again any removal that would discard messages."""
        self._warned.clear()

    def sign(
        self,
        known: KnownRoom,
        signer: PersonId,
        person: PersonId,
        role: TeamRank | None,
        terms: RoomTerms,
        tips: TipsByDevice | None = None,
    ) -> list[RosterStatement]:
        """
        Sign a statement that gives a person a role in a room, or removes them.

        The new statement lists the known statements that ``person`` has signed, so that
        those remain valid. It is followed by the continuations that the list needs.
        If it demotes an admin, ``tips`` says which of their actions stand.
        """
        is_addition = (role or 0) > (known.roster.role_of(person) or 0)
        if is_addition and not has_space(known.memory, signer, REMOVAL_RESERVE_BYTES):
            raise RefusedError(
                f"you have reached the limit on membership changes in {known.name};"
                " create a new room"
            )
        terms = replace(terms, order_key=self._state.clock.value)
        roster = known.roster_for_signing(signer, person)
        ratified = _grants_to_ratify(known, roster, signer, person)
        rest = batched(ratified[RATIFIED_PER_STATEMENT:], RATIFIED_PER_STATEMENT)
        body = _removal_body(known, signer, person)
        continuations = [
            self._sign_continuation(
                known, signer, replace(body, ratified=part), RoomTerms()
            )
            for part in rest
        ]
        ids = (*terms.continuations, *(each.id for each in continuations))
        statement = sign_grant(
            roster,
            self._device_of(signer).author.signing_key,
            signer=signer,
            person=person,
            role=role,
            keep=ratified[:RATIFIED_PER_STATEMENT],
            terms=msgpack.encode(replace(terms, continuations=ids)),
            tips=tips,
        )
        if len(statement.encoded) > MAX_CHANGE_BYTES:
            nick = self._people.get(person).nick
            raise RefusedError(
                f"{nick} has used or restored too many devices for their"
                f" role to be changed; remove them from {known.name} instead"
            )
        return [statement, *continuations]

    def removal_entries(
        self,
        known: KnownRoom,
        remover: PersonId,
        person: PersonId,
        *,
        is_requested: bool = False,
    ) -> list[EntryDraft]:
        """Build the log entries that remove a person from a room."""
        roster = known.roster
        grant = roster.decisions[person]
        # A lapsed removal's own cutoffs may be a vandal's, set to discard everything.
        tips = self.cutoff_tips(known, grant)
        part = known.roster_for_signing(remover, person)
        ratified = _grants_to_ratify(known, part, remover, person)
        ratified_bytes = len(msgpack.encode(ratified[:RATIFIED_PER_STATEMENT]))
        terms, continuations = self._add_cutoffs(
            known,
            remover,
            _removal_body(known, remover, person),
            self.continued_terms(known, grant),
            tips,
            free_bytes=MAX_REMOVAL_BYTES - ratified_bytes,
            is_requested=is_requested,
        )
        removal = self.sign(known, remover, person, None, terms)
        return [change_entry(statement) for statement in (*removal, *continuations)]

    def leave_entries(
        self, known: KnownRoom, grant: RoomStatement, *, is_requested: bool = False
    ) -> list[EntryDraft]:
        """
        Build the log entries with which a member leaves a room.

        A departing admin's membership changes are republished first, so that the person
        who later removes the admin has those changes and can declare them still valid.
        """
        terms = replace(
            self.continued_terms(known, grant),
            order_key=self._state.clock.value,
            is_leave=True,
        )
        body = RosterGrant(
            authority=StatementId(grant.id),
            # A leave has the format of a removal, and this is the lowest rank that can
            # sign one. It gives the member no rights.
            rank=TeamRank.ADMIN,
            person=grant.person,
            role=None,
        )
        terms, continuations = self._add_cutoffs(
            known,
            grant.person,
            body,
            terms,
            self.cutoff_tips(known, grant),
            free_bytes=MAX_REMOVAL_BYTES,
            is_requested=is_requested,
        )
        body = replace(body, terms=msgpack.encode(terms))
        roster = known.roster.roster
        key = self._device_of(grant.person).author.signing_key
        leave = RosterStatement.sign(roster.team, key, body)
        copies = _copies_before_leaving(known, grant)
        return [*copies, change_entry(leave), *map(change_entry, continuations)]

    def continued_terms(self, known: KnownRoom, grant: RoomStatement) -> RoomTerms:
        """
        Return the ``RoomTerms`` that a role change or removal inherits from ``grant``.

        These are the member's node, their invitation and the start of their history.
        """
        return RoomTerms(
            host=grant.terms.host,
            invitation=grant.invitation,
            history_start=known.roster.granted_start(grant),
        )

    def cutoff_tips(self, known: KnownRoom, grant: RoomStatement) -> TipsByDevice:
        """Return the cutoff tips that cover a member's messages."""
        leave = known.roster.leaves.get(grant.membership)
        of_leave = {} if leave is None else known.roster.tips_in(leave)
        tips = {}
        for device in grant.all_devices(self._people):
            found = self._state.cutoff_tips(device)
            # Replication may not know of our latest batch yet.
            local = self._state.devices.get(device)
            if local is not None and local.author.next_seq > 1:
                author = local.author
                last = author.next_seq - 1
                found.insert(0, CutoffTip(author.feed.epoch, last, author.tip))
            tips[device] = list(dict.fromkeys([*found, *of_leave.get(device, ())]))
        return tips

    def snapshots(self, room: PrivateRoom, topic: str) -> Iterator[RoomSnapshot]:
        """
        Yield a room's name and topic, in parts that each fit in a log entry.
        """
        yield RoomSnapshot(name=room.name.partition("~")[0])
        if topic:
            # Only a modified inviter can have sent us a longer topic.
            truncated = topic.encode()[:MAX_TEXT_BYTES].decode(errors="ignore")
            yield RoomSnapshot(topic=truncated)

    def encrypt_snapshots(
        self,
        room_id: bytes,
        snapshots: Iterable[RoomSnapshot],
        *,
        by: PersonId,
        to: PersonId,
    ) -> list[Envelope]:
        """Encrypt snapshots of a room for one person's devices."""
        readers = self._people.devices.encryption_keys_of(to)
        cipher = self._device_of(by).cipher
        return [
            cipher.make_envelope(room_id, readers, msgpack.encode(snapshot))[1]
            for snapshot in snapshots
        ]

    def _sign_continuation(
        self, known: KnownRoom, signer: PersonId, body: RosterGrant, terms: RoomTerms
    ) -> RosterStatement:
        encoded = msgpack.encode(replace(terms, is_continuation=True))
        return RosterStatement.sign(
            known.roster.roster.team,
            self._device_of(signer).author.signing_key,
            replace(body, terms=encoded),
        )

    def _add_cutoffs(
        self,
        known: KnownRoom,
        signer: PersonId,
        body: RosterGrant,
        terms: RoomTerms,
        tips: TipsByDevice,
        *,
        free_bytes: int,
        is_requested: bool,
    ) -> tuple[RoomTerms, list[RosterStatement]]:
        """
        Add cutoff tips to the terms of a removal or leave, and sign its continuations.

        Args:
            known: The room.
            signer: The local person who signs.
            body: The removal or leave, without its terms.
            terms: The terms, without cutoff tips.
            tips: The cutoff tips.
            free_bytes: The space for tips in the statement itself.
            is_requested: Whether a user has asked for the change.

        Raises:
            RefusedError: The tips do not fit even in continuations. A user's repeated
                request succeeds, so that nobody can prevent their own removal.
        """
        first, *rest = _split_tips(tips, free_bytes)
        continuations = [
            self._sign_continuation(
                known, signer, body, replace(terms, cutoffs=cutoffs)
            )
            for cutoffs in rest[:MAX_TIP_CONTINUATIONS]
        ]

        lost = rest[len(continuations) :]
        warning = (known.id, body.person, terms.invitation)
        if lost and (not is_requested or warning not in self._warned):
            if is_requested:
                self._warned.add(warning)
            entries = sum(
                tip.seq for part in lost for each in part.values() for tip in each
            )
            nick = self._people.get(body.person).nick
            raise RefusedError(
                f"{nick} has used or restored too many devices, so"
                f" this would discard up to {entries:,} of their messages in"
                f" {known.name}; repeat the command to do it anyway"
            )
        ids = tuple(statement.id for statement in continuations)
        return replace(terms, cutoffs=first, continuations=ids), continuations


def change_entry(statement: RosterStatement, *, is_copy: bool = False) -> EntryDraft:
    """Return the log entry that publishes a statement."""
    change = RoomChange(
        room=statement.team_id, statement=statement.encoded, is_copy=is_copy
    )
    return EntryDraft(kind=EntryKind.ROOM_CHANGE, body=msgpack.encode(change))


def snapshot_entries(
    room_id: bytes, grant_id: bytes, envelopes: Iterable[Envelope]
) -> Iterator[EntryDraft]:
    """Yield the log entries that publish the encrypted snapshots of a grant."""
    for envelope in envelopes:
        snapshot = RoomKey(room=room_id, by=grant_id, envelope=envelope)
        yield EntryDraft(kind=EntryKind.ROOM_SNAPSHOT, body=msgpack.encode(snapshot))


def has_space(memory: MemoryCap[Key], payer: Key, reserve: int) -> bool:
    """Return what ``admits_from`` would, without counting a refusal."""
    return memory.size_of(payer) + reserve <= memory.limit - memory.used


def _copies_before_leaving(known: KnownRoom, grant: RoomStatement) -> list[EntryDraft]:
    """Return copies of the changes that a departing admin has made under a grant."""
    return [
        change_entry(statement, is_copy=True)
        for statement in known.roster.roster.counting.values()
        if grant.grant.role is TeamRank.ADMIN and statement.body.authority == grant.id
    ]


def _grants_to_ratify(
    known: KnownRoom, roster: TeamRoster, signer: PersonId, person: PersonId
) -> list[StatementId]:
    review = statements_to_review(roster, person, roster.people[signer].role)
    candidates = {statement.id for statement in review}
    if lapsed := known.roster.lapsed_removal_of(person):
        candidates.intersection_update(lapsed.ratified(known.statements))
    # Prefer the grants that are in force and arrived first, which a flood cannot
    # displace.
    in_force = {winners[-1].id for winners in roster.in_force.values()}
    by_arrival = [StatementId(id) for id in known.statements if id in candidates]
    by_arrival.sort(key=lambda id: id not in in_force)
    return by_arrival[:MAX_RATIFIED]


def _removal_body(known: KnownRoom, remover: PersonId, person: PersonId) -> RosterGrant:
    signer = known.roster.roster.people[remover]
    return RosterGrant(
        authority=signer.grant, rank=signer.role, person=person, role=None
    )


def _split_tips(
    tips: TipsByDevice, free_bytes: int
) -> list[dict[bytes, tuple[CutoffTip, ...]]]:
    """
    Divide cutoff tips among a statement with ``free_bytes`` and its continuations.

    The devices take turns, so that one with many feeds does not displace the others.
    """
    turns = sorted(
        (position, device, tip)
        for device, listed in tips.items()
        for position, tip in enumerate(listed)
    )
    parts: list[dict[bytes, list[CutoffTip]]] = [{}]
    for _, device, tip in turns:
        size_with_device = len(msgpack.encode((device, [tip]))) + 1
        if size_with_device > free_bytes:
            parts.append({})
            free_bytes = MAX_REMOVAL_BYTES
        is_listed = device in parts[-1]
        free_bytes -= len(msgpack.encode(tip)) if is_listed else size_with_device
        parts[-1].setdefault(device, []).append(tip)
    return [{key: tuple(listed) for key, listed in part.items()} for part in parts]
