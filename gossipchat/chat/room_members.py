"""
Compute the members of a private room, and which of their messages are valid.

Both depend only on the *set* of the room's changes, not on the order of arrival
(``MemberList``). A change is identified by its SHA-256. Each invitation creates a
*seat*, which has the invitation's ID. The rules below are not circular, because none of
them depends on a later one:

1. Every change by the founder is valid. A member who was ever made an operator has a
   valid seat, whoever invited them, and can be removed only by the founder.
2. A removal by an operator is valid unless the founder has ended that operator's seat
   or rank without retaining the removal.
3. An invitation is valid if its author's seat is valid and every removal of its author
   retains it.

A removal lists what it retains by hash, because the removed member could sign new
entries with old sequence numbers and dates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property
from hashlib import sha256
from itertools import islice
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct, field, msgpack

from gossipchat.chat.encryption import Envelope, RoomId
from gossipchat.chat.entries import Bytes32, Unsigned, try_decode
from gossipchat.log.batch import SIGNATURE_BYTES, Batch, is_valid_signature
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.feed import CHANGE_DOMAIN, Author
from gossipchat.types import AuthorKey

MAX_MEMBERS = 100

TIP_BYTES = 16
"""Length of the hash prefix that identifies the end of a span."""

MAX_CHANGE_BYTES = 32_000
"""Maximum size of a change. It leaves room for the entry of any member who republishes
the change."""

MAX_REMOVALS_PER_SEAT = 8
"""Maximum number of removals that apply to one seat, starting with the founder's. Each
of the member's messages is checked against all of them."""

MAX_SPANS = 64
"""Maximum number of spans per epoch in a removal. An unforked feed has far fewer."""

_Seq = Annotated[int, Meta(ge=1, le=MAX_SEQ)]


class Act(StrEnum):
    """What a ``RoomChange`` does."""

    FOUND = "found"
    """Create the room, and the founder's seat."""
    INVITE = "invite"
    """Create a seat."""
    OP = "op"
    """Make a member an operator. The change's ID identifies that *rank*."""
    DEOP = "deop"
    """End a rank."""
    REMOVE = "remove"
    """End another member's seat."""
    LEAVE = "leave"
    """End the author's own seat."""


class HeldSpan(NamedTuple):
    """A range of consecutive entries of one epoch that a node holds."""

    epoch: int
    first: _Seq
    last: _Seq
    tip: bytes
    """A prefix of the last entry's hash. Empty if retention has deleted the entries."""


class RoomChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    A change to the members or operators of a private room.

    A change has its own signature, so any member can republish it for new members after
    retention has deleted the original batch.
    """

    room: RoomId
    author: Bytes32
    act: Act
    hlc: Unsigned
    """The hybrid timestamp. It orders the changes, but is not evidence of when one was
    made."""
    to: Bytes32
    """The subject: a node's key for ``found`` and ``invite``, the ID of an ``op`` for
    ``deop``, and otherwise the ID of a seat."""
    by: bytes = b""
    """The ID of the author's seat."""
    rank: bytes = b""
    """In a removal, the ID of the ``op`` that made its author an operator."""
    note: Envelope | None = None
    """In ``found`` and ``invite``, the encrypted ``SeatNote``."""
    kept: tuple[Bytes32, ...] = ()
    """In a change that ends a seat or rank, that member's changes that remain valid."""
    spans: tuple[HeldSpan, ...] = ()
    """In a change that ends a seat, that member's messages that remain valid."""
    welcomes: tuple[Bytes32, ...] = ()
    """In ``invite``, the SHA-256 of each welcome's box, so none can be added later."""
    shares_history: bool = False
    """In ``invite``, whether the new member may read the inviter's history too."""


def encode_change(author: Author, change: RoomChange) -> bytes:
    """Build the body of a ``room-change`` entry: a signature followed by the change."""
    packed = msgpack.encode(change)
    return author.sign_change(packed) + packed


def change_id(body: bytes) -> bytes:
    """Return the ID by which other changes refer to the change in ``body``."""
    return sha256(body[SIGNATURE_BYTES:]).digest()


def decode_change(body: bytes, *, is_verified: bool = False) -> RoomChange | None:
    """Decode a change, or return None if it is malformed or has a bad signature."""
    if len(body) > MAX_CHANGE_BYTES:
        return None
    signature = body[:SIGNATURE_BYTES]
    packed = body[SIGNATURE_BYTES:]
    change = try_decode(packed, RoomChange)
    if change is None or is_verified:
        return change
    is_authentic = is_valid_signature(change.author, signature, CHANGE_DOMAIN + packed)
    return change if is_authentic else None


class Seat(Struct, dict=True):
    """The membership that one invitation created, and its current status."""

    id: bytes
    invitation: RoomChange
    history_start: int = 0
    """The hybrid timestamp of the earliest message that the member may read."""
    is_valid: bool = False
    ranks: list[bytes] = field(default_factory=list)
    """The IDs of the ``op`` changes that are still in force."""
    was_operator: bool = False
    """Whether the member is an operator or has ever been one."""
    removals: list[RoomChange] = field(default_factory=list)
    leaves: list[RoomChange] = field(default_factory=list)

    @property
    def node(self) -> AuthorKey:
        """The key of the invited node."""
        return AuthorKey(self.invitation.to)

    @property
    def is_founder(self) -> bool:
        """Whether this member created the room."""
        return self.invitation.act is Act.FOUND

    @property
    def is_operator(self) -> bool:
        """Whether this member is currently an operator."""
        return self.is_founder or bool(self.ranks)

    @property
    def is_member(self) -> bool:
        """Whether the invitation is valid and no removal or leave has ended it."""
        return self.is_valid and not self.removals and not self.leaves

    def spans_in(self, epoch: int) -> list[list[HeldSpan]]:
        """Return, for each removal, the spans of an epoch that it retains."""
        return [spans.get(epoch, [])[:MAX_SPANS] for spans in self._spans_by_epoch]

    @cached_property
    def _spans_by_epoch(self) -> list[dict[int, list[HeldSpan]]]:
        """Group the spans of each removal, because every message looks them up."""
        found: list[dict[int, list[HeldSpan]]] = [{} for _ in self.removals]
        for by_epoch, removal in zip(found, self.removals, strict=True):
            for span in removal.spans:
                by_epoch.setdefault(span.epoch, []).append(span)
        return found

    def may_remove(self, other: Seat) -> bool:
        """Return whether this member is allowed to remove ``other``."""
        if other.was_operator:
            return self.is_founder and not other.is_founder
        return self.is_operator


class _Rank(NamedTuple):
    """The operator status that one ``op`` change granted."""

    holder: Seat
    endings: list[RoomChange]
    """The founder's ``deop`` changes for it. The rank is in force if there are none."""


class MemberList:
    """
    The members of a room, computed from its changes.

    Args:
        changes: The room's changes, by ID.

    Attributes:
        seats: Every seat that traces back to the founder, including void and ended
            ones. Each comes after its inviter's.
        members: The seats that are valid and have not ended.
        nodes: The nodes of those seats.
        not_removed: The seats that are the subject of a void removal.
        key_generation: Members create new keys whenever this value changes. It includes
            the number of seats, because someone who joined and left in the meantime may
            have received the current key along with the history.
    """

    def __init__(self, changes: Mapping[bytes, RoomChange]) -> None:
        self._by_actor: dict[tuple[bytes, bytes, Act], dict[bytes, RoomChange]] = {}
        for id in sorted(changes, key=lambda id: (changes[id].hlc, id)):
            change = changes[id]
            actor = (change.by, change.author, change.act)
            self._by_actor.setdefault(actor, {})[id] = change
        self._ranks: dict[bytes, _Rank] = {}
        self.seats = {seat.id: seat for seat in self._build_seats(changes)}
        self.not_removed: list[Seat] = []

        self._apply_founder()
        self._apply_operators()
        self._apply_members()

        self.members = [seat for seat in self.seats.values() if seat.is_member]
        self.nodes = frozenset(seat.node for seat in self.members)
        self.key_generation = (len(self.seats), tuple(seat.id for seat in self.members))

    def required_changes(self) -> Iterator[bytes]:
        """Yield the IDs of the changes that another node needs to compute this list."""
        for seat in self.seats.values():
            yield seat.id
            for id, _ in islice(self.changes_by(seat, Act.LEAVE), 1):
                yield id
            if seat.was_operator:
                for id, _ in self.changes_by(seat, Act.OP, Act.DEOP, Act.REMOVE):
                    yield id

    def changes_by(self, seat: Seat, *acts: Act) -> Iterator[tuple[bytes, RoomChange]]:
        """Yield the changes that a seat's node signed for it, grouped by act."""
        for act in acts:
            yield from self._by_actor.get((seat.id, seat.node, act), {}).items()

    def _build_seats(self, changes: Mapping[bytes, RoomChange]) -> list[Seat]:
        seats = [
            Seat(id=id, invitation=change, is_valid=True, was_operator=True)
            for id, change in sorted(changes.items())
            # A room's ID starts with the key of the only node that can found it.
            if change.act is Act.FOUND
            and change.author == change.to == change.room[:32]
        ]
        for inviter in seats:  # The list grows during the loop.
            for id, change in self.changes_by(inviter, Act.INVITE):
                # An inviter cannot share more history than it has, even by backdating.
                requested = 0 if change.shares_history else change.hlc
                start = max(requested, inviter.history_start)
                seats.append(Seat(id=id, invitation=change, history_start=start))
        return seats

    def _apply_founder(self) -> None:
        """Apply rule 1: every change by the founder is valid."""
        founders = [seat for seat in self.seats.values() if seat.is_founder]
        for founder in founders:
            for id, change in self.changes_by(founder, Act.OP, Act.DEOP, Act.REMOVE):
                seat = self.seats.get(change.to)
                if change.act is Act.DEOP and change.to in self._ranks:
                    _add_ending(self._ranks[change.to].endings, change)
                elif change.act is Act.OP and seat:
                    seat.is_valid = True
                    seat.was_operator = True
                    self._ranks[id] = _Rank(holder=seat, endings=[])
                elif change.act is Act.REMOVE and seat and not seat.is_founder:
                    _add_ending(seat.removals, change)
        for id, rank in self._ranks.items():
            if not rank.endings:
                rank.holder.ranks.append(id)

    def _apply_operators(self) -> None:
        """Apply rule 2: a removal counts unless the founder has overruled it."""
        operators = [seat for seat in self.seats.values() if seat.was_operator]
        for operator in operators:
            for id, change in self.changes_by(operator, Act.REMOVE):
                seat = self.seats.get(change.to)
                rank = self._ranks.get(change.rank)
                if rank is None or rank.holder is not operator:
                    continue
                if seat is None or seat.is_founder:
                    continue
                is_retained = _is_retained(id, rank.endings + operator.removals)
                if is_retained and not seat.was_operator:
                    _add_ending(seat.removals, change)
                else:
                    self.not_removed.append(seat)

    def _apply_members(self) -> None:
        """Apply rule 3: an invitation counts if its author's removals retain it."""
        for seat in self.seats.values():
            seat.leaves = [change for _, change in self.changes_by(seat, Act.LEAVE)]
            if not seat.is_valid:
                inviter = self.seats[seat.invitation.by]
                is_retained = _is_retained(seat.id, inviter.removals)
                seat.is_valid = inviter.is_valid and is_retained


def _add_ending(endings: list[RoomChange], ending: RoomChange) -> None:
    if len(endings) < MAX_REMOVALS_PER_SEAT:
        endings.append(ending)


def _is_retained(id: bytes, endings: Iterable[RoomChange]) -> bool:
    return all(id in ending.kept for ending in endings)


# --- Validity of a removed member's messages ------------------------------------------


class HashChain(NamedTuple):
    """The batches that lead to the end of a span, as far back as this node has them."""

    tips: frozenset[bytes]
    first: int
    """The first sequence number of the earliest batch."""


Chains = Mapping[HeldSpan, HashChain]


def chain_of(span: HeldSpan, batches: Iterable[tuple[int, bytes, bytes]]) -> HashChain:
    """
    Follow the hash chain backward from the end of a span.

    Args:
        span: The span whose tip starts the chain.
        batches: The first sequence number, previous hash and last hash of each stored
            batch in the span, from any branch, in descending order.
    """
    tips = set()
    lowest = span.last + 1
    wanted = span.tip
    for first, prev, tip in batches:
        if wanted in (tip, tip[:TIP_BYTES]):
            tips.add(tip)
            lowest = first
            wanted = prev
    return HashChain(tips=frozenset(tips), first=lowest)


def is_in_spans(
    batch: Batch, seq: int, tip: bytes, spans: Iterable[HeldSpan], chains: Chains
) -> bool | None:
    """
    Return whether the spans cover entry ``seq`` of a batch whose last hash is ``tip``.

    Returns None if that cannot be decided until more of the feed arrives.
    """
    found: bool | None = False
    for span in spans:
        if span.epoch == batch.signed.epoch and span.first <= seq <= span.last:
            # A span can end inside the batch, if the node that wrote the span had the
            # same entries in other batches.
            end = min(batch.last, span.last)
            end_hash = tip if end == batch.last else batch.hash_at(end)
            chain = chains.get(span)
            is_trimmed = not span.tip and batch.feed == batch.signed
            if is_trimmed or (chain and end_hash in chain.tips):
                return True
            if chain is None or end < chain.first:
                found = None
    return found
