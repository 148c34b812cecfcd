"""Everything that this node has in memory about one private room."""

from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from typing import Annotated

from msgspec import Meta, Struct

from gossipchat.chat.bodies import ModeChange
from gossipchat.chat.encryption import RoomKey
from gossipchat.chat.events import KeyOwner, KeyRecipient, RoomRecord, RoomSender
from gossipchat.chat.room_roster import (
    MembershipId,
    RoomRoster,
    RoomStatement,
    evaluate_room,
)
from gossipchat.identity.people import People
from gossipchat.identity.person import PersonId
from gossipchat.identity.roster.evaluation import evaluate
from gossipchat.identity.roster.statements import Team, TeamRank
from gossipchat.memory import MIB
from gossipchat.types import AuthorKey, EntryId, RoomName

OWNER_BYTES = 8 * MIB
"""Memory limit, per room, for the membership statements signed by the room's owner."""

ADMIN_BYTES = 6 * MIB
"""Memory limit, per room, for the membership statements signed by each admin. Each
signer has a separate limit, so that one signer's flood cannot cause another signer's
removals to be refused."""

LAPSED_BYTES = 1 * MIB
"""Memory limit, per room, for the membership statements signed by each device that was
removed from the team. A thief may have signed them, so they are not charged to the
device's owner."""

LEAVE_BYTES = 4 * MIB
"""Memory limit, per room, for all statements with which members leave."""

CONTINUATION_BYTES = 6 * MIB
"""Memory limit, per room, for the continuations of removals and leaves. They have their
own limit, so that a person with many feeds cannot cause a removal to be refused."""

OPENED_SNAPSHOT_BYTES = 4 * MIB
"""Memory limit, per room, for the names, topics and rules that came with
invitations."""

ROOM_BYTES = 6000
"""Approximate memory for a room without any records."""

SENDER_BYTES = 600
"""Approximate memory for each device that has published keys."""

RECORD_OVERHEAD_BYTES = 1200
"""Approximate memory that a record uses in addition to its body."""

MIN_STATEMENT_BYTES = 3072
"""Minimum size that a statement is counted as in memory budgets. This limits the number
of statements, and so the time needed to compute a room's members."""

TIP_BYTES = 200
HASH_BYTES = 80
"""Approximate memory for each decoded cutoff tip or hash in a statement."""

MAX_VOUCHED = 2400
VOUCHED_BYTES = 16
"""Maximum number of statements that a ``RoomSnapshot`` vouches for, and the length to
which their IDs are shortened so that the snapshot fits in a log entry."""

_LEAVES = "leaves"
_CONTINUATIONS = "continuations"

_ShortId = Annotated[bytes, Meta(max_length=VOUCHED_BYTES)]


class RoomSnapshot(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The name, topic and rules that an inviter sends to a new member.

    They are encrypted for the invitee's devices, and split over as many log entries as
    needed.
    """

    name: Annotated[str, Meta(max_length=256)] = ""
    topic: str = ""
    rules: tuple[ModeChange, ...] = ()
    vouched: Annotated[tuple[_ShortId, ...], Meta(max_length=MAX_VOUCHED)] = ()
    """The IDs of membership statements whose original log entries have expired. The
    inviter republishes these statements and vouches that they are valid."""


class KnownRoom:
    """
    Everything that this node knows about one private room.

    Args:
        id: The room's ID.
        inviter: The node that first invited this node to the room. The room's memory is
            charged to that node.
        people: Supplies the devices of the room's members.
        local_key: The key of this node.
    """

    def __init__(
        self, id: bytes, inviter: AuthorKey, people: People, local_key: AuthorKey
    ) -> None:
        self.id = id
        self.inviter = inviter
        self._people = people
        self._local_key = local_key
        self.name: RoomName | None = None
        """The room's permanent name on this node, or None before the first snapshot."""
        self.is_joined = False
        """Whether the owner's devices have published a record in the room."""
        self.is_loading = False
        """Whether statements may still be on disk only. If so, no message can be
        sent."""
        self.has_skipped = False
        """Whether a stored record was skipped because it is not valid yet. A later
        statement could still make it valid."""
        self.needs_load = False
        """Whether a skipped record may have become valid since the latest load
        began."""

        self.statements: dict[bytes, RoomStatement] = {}
        """The membership statements that were accepted into memory, in order of
        arrival."""
        self.by_encoding: dict[bytes, RoomStatement] = {}
        """The accepted statements by their encoded bytes, to avoid verifying
        duplicates."""
        self.sources: dict[bytes, RoomRecord] = {}
        """For each membership statement, the log record from which it was accepted."""
        self.local_copies: dict[bytes, EntryId] = {}
        """The latest local entry that carries each statement, if there is one."""
        self.hidden: set[bytes] = set()
        """The statements whose signers have since been removed from the team."""
        self.lapsed: set[bytes] = set()
        """The statements from devices since removed from the team that can still end a
        membership, but have no other effect."""
        self.ratified: set[bytes] = set()
        """The IDs of admins' statements that the room's owner has declared still
        valid."""
        self.vouchers: dict[RoomRecord, frozenset[bytes]] = {}
        """For each room snapshot that came with an invitation, the IDs of the expired
        membership statements that its sender asserts to be valid."""
        self.trusted_vouchers: set[RoomRecord] = set()
        """The snapshots in ``vouchers`` that this node believes, because they came from
        an inviter or from the owner's devices."""
        self.devices: set[AuthorKey] = set()
        """The current and former devices of everyone who was ever invited."""
        self.has_stale_signers = False
        """Whether the team's roster has changed since ``hide`` was last called."""
        self.evaluated: frozenset[bytes] = frozenset()
        """The IDs of the membership statements from which ``roster`` was computed."""
        empty = evaluate(Team(id=id, root_keys=frozenset()), ())
        self.roster = RoomRoster(empty, {}, people, local_key)
        """The room's members. Each recomputation replaces this with a new instance."""

        self.senders: dict[RoomSender, KeyOwner | None] = {}
        """The devices that have published keys, each with the member whom those keys
        belong to, once that is known. The store's thread reads this too."""
        self.own_keys: dict[bytes, tuple[EntryId, RoomKey]] = {}
        """The latest key that this node has published under each grant."""
        self.served: set[KeyRecipient] = set()
        """The recipients whose transfer of keys is finished or in progress."""
        self.accepted: set[MembershipId] = set()
        """The memberships whose invitation has been accepted. A member accepts by
        publishing a key."""
        self.snapshots: dict[RoomRecord, RoomKey] = {}
        """The snapshots that this node can decrypt and trusts."""
        self.unopened_snapshots: dict[RoomRecord, bytes] = {}
        """The snapshots that have yet to be decrypted, each with its key if another
        node has shared that."""
        self.opened_snapshots: dict[MembershipId, dict[EntryId, RoomSnapshot]] = {}
        """The decrypted topics and rules that came with invitations, by membership."""
        self.snapshot_bytes = 0

        self._statement_bytes = 0
        self._usage = Counter[str]()
        """The total bytes of statements that are not hidden, for each memory budget."""
        self._lapsed_usage = Counter[AuthorKey]()
        self._left: set[MembershipId] = set()
        self._continuations: set[bytes] = set()
        """The IDs of the continuations that removals and leaves have named."""

    @property
    def size(self) -> int:
        """An estimate of the room's bytes in memory."""
        vouched = sum(map(len, self.vouchers.values()))
        voucher_bytes = (
            RECORD_OVERHEAD_BYTES * len(self.vouchers) + HASH_BYTES * vouched
        )
        record_bytes = self._statement_bytes + self.snapshot_bytes + voucher_bytes
        return ROOM_BYTES + record_bytes + SENDER_BYTES * len(self.senders)

    def counts(self, id: bytes) -> bool:
        """
        Return whether a membership statement still has its full effect.

        It does not if the device that signed it has been removed from the team and the
        removal invalidated the statement.
        """
        return id not in self.hidden and id not in self.lapsed

    def holder_of(self, statement: RoomStatement) -> RoomStatement | None:
        """
        Return the statement that appointed the signer of a membership statement.

        Returns None if there is none. This does not check that the signer still has
        that role, which is up to ``evaluate``.
        """
        grant = statement.grant
        holder = self.statements.get(grant.authority or b"")
        if statement.terms.is_leave:
            is_allowed = (
                holder is not None
                and grant.role is None
                and holder.membership == statement.membership
            )
        elif grant.rank is TeamRank.ROOT:
            # Only the creator can be the owner.
            holder = statement
            is_allowed = statement.creates(self.id, self._people)
        else:
            is_allowed = holder is not None and holder.grant.role is grant.rank
        if holder is None or not is_allowed:
            return None
        is_by_holder = statement.signed.signer in holder.all_devices(self._people)
        return holder if is_by_holder else None

    def has_space_for(self, statement: RoomStatement, share: float = 1.0) -> bool:
        """
        Return whether a membership statement fits in its signer's memory budget.

        ``share`` is the fraction of the budget that may be used.
        """
        if statement.id in self.ratified:
            return True
        if statement.terms.is_continuation:
            if statement.id not in self._continuations:
                return False
        elif statement.terms.is_leave and statement.membership in self._left:
            return False
        payer, limit = self._allowance_for(statement)
        return self._usage[payer] + _size_of(statement) <= share * limit

    def take_fitting(
        self, continuations: Iterable[RoomStatement]
    ) -> Iterator[RoomStatement]:
        """Yield the first of some new continuations, as far as they fit in memory."""
        used = self._usage[_CONTINUATIONS]
        for statement in continuations:
            used += _size_of(statement)
            if used > CONTINUATION_BYTES:
                return
            yield statement

    def count_signed_by(self, person: PersonId) -> int:
        """Return the number of invitations, removals and role changes by a person."""
        holders = (
            self.statements.get(statement.grant.authority or b"")
            for statement in self.roster.statements.values()
        )
        return sum(holder is not None and holder.person == person for holder in holders)

    def has_space_for_lapsed(self, statement: RoomStatement) -> bool:
        """
        Return whether a statement from a device that left the team fits in memory.

        Each removed device has its own budget of ``LAPSED_BYTES`` per room.
        """
        used = self._lapsed_usage[statement.signed.signer]
        return used + _size_of(statement) <= LAPSED_BYTES

    def admit(
        self, statement: RoomStatement, source: RoomRecord, *, is_lapsed: bool = False
    ) -> None:
        """
        Add a membership statement. The caller must have checked its authority and size.
        """
        if statement.id not in self.statements:
            self._statement_bytes += _size_of(statement)
        self.statements[statement.id] = statement
        self.by_encoding[statement.signed.encoded] = statement
        self.sources[statement.id] = source
        self.hidden.discard(statement.id)
        if is_lapsed:
            self.lapsed.add(statement.id)
        else:
            self.lapsed.discard(statement.id)
        self._index(statement)

    def hide(self, hidden: set[bytes], lapsed: set[bytes]) -> None:
        """
        Set which statements are invalid because their devices have left the team.

        The statements in ``hidden`` are ignored completely. Those in ``lapsed`` can
        still end a membership, but have no other effect. The indexes and memory budgets
        are rebuilt to match.
        """
        self.hidden = hidden
        self.lapsed = lapsed
        self._usage.clear()
        self._lapsed_usage.clear()
        self.ratified.clear()
        self._left.clear()
        self._continuations.clear()
        for id, statement in self.statements.items():
            if id not in hidden:
                self._index(statement)

    def evaluate(self) -> Iterator[None]:
        """Recompute the room's members, yielding wherever the work can be paused."""
        admitted = frozenset(self.statements)
        visible = {
            id: item for id, item in self.statements.items() if id not in self.hidden
        }
        counting = {id: item for id, item in visible.items() if id not in self.lapsed}
        with_lapsed = None
        if self.lapsed:
            with_lapsed = yield from self._evaluate(visible, with_lapsed=None)
        self.roster = yield from self._evaluate(counting, with_lapsed)
        self.evaluated = admitted

    def _evaluate(
        self, statements: dict[bytes, RoomStatement], with_lapsed: RoomRoster | None
    ) -> Generator[None, None, RoomRoster]:
        for roster in evaluate_room(self.id, statements, self._people):
            yield
            if roster is not None:
                return RoomRoster(
                    roster, statements, self._people, self._local_key, with_lapsed
                )
        raise AssertionError("evaluate_room() finished without yielding a roster")

    def has_joined(self, grant: RoomStatement) -> bool:
        """
        Return whether the member whom a statement is about has accepted the invitation.

        A member accepts by publishing a key. The room's creator has always joined.
        """
        return grant.grant.role is TeamRank.OWNER or grant.membership in self.accepted

    def _index(self, statement: RoomStatement) -> None:
        self.devices.update(statement.all_devices(self._people))
        if not statement.terms.is_continuation:
            self._continuations.update(statement.terms.continuations)
        if statement.id in self.lapsed:
            self._lapsed_usage[statement.signed.signer] += _size_of(statement)
            return
        payer, _ = self._allowance_for(statement)
        self._usage[payer] += _size_of(statement)
        if statement.terms.is_continuation:
            return
        if statement.terms.is_leave:
            self._left.add(statement.membership)
        elif statement.grant.rank >= TeamRank.OWNER:
            self.ratified.update(statement.grant.ratified)

    def _allowance_for(self, statement: RoomStatement) -> tuple[str, int]:
        """
        Return the name and byte limit of the memory budget that a statement uses.

        A statement normally counts against its signer's budget. Departures from the
        room count against a separate budget, which all members share.
        """
        if statement.terms.is_continuation:
            return _CONTINUATIONS, CONTINUATION_BYTES
        if statement.terms.is_leave:
            return _LEAVES, LEAVE_BYTES
        holder = self.statements.get(statement.grant.authority or b"", statement)
        is_admin = statement.grant.rank is TeamRank.ADMIN
        return holder.person, ADMIN_BYTES if is_admin else OWNER_BYTES


def _size_of(statement: RoomStatement) -> int:
    hash_count = len(statement.grant.ratified) + len(statement.terms.snapshots)
    size = (
        RECORD_OVERHEAD_BYTES
        + 4 * len(statement.signed.encoded)
        + TIP_BYTES * statement.terms.tip_count
        + HASH_BYTES * hash_count
    )
    return max(size, MIN_STATEMENT_BYTES)
