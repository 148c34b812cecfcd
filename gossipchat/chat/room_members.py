"""
Who is a member of a private room, and which of their lines count.

Both follow from the *set* of a room's changes, never from their order or their dates
(``MemberList``). A change is known by its SHA-256, and an invitation's is the name of
that membership. No rule depends on one that comes after it here, so there is no circle:

1. All that the founder does counts. Who was ever made an operator needs no other
   invitation, and can be removed by the founder alone.
2. A removal by an operator counts unless the founder has ended that membership or rank
   without keeping it.
3. An invitation counts if that of its author does, and every removal of its author has
   kept it.

A removal names what it keeps by hashes, since who is removed can sign other entries
under old numbers and dates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from hashlib import sha256
from itertools import islice
from typing import Literal, NamedTuple

from msgspec import Struct, field, msgpack

from gossipchat.chat.encryption import Envelope, RoomId
from gossipchat.chat.messages import Bytes32, Seq, Unsigned, try_decode
from gossipchat.log.batch import SIGNATURE_BYTES, Batch, is_valid_signature
from gossipchat.log.feed import CHANGE_DOMAIN, Author
from gossipchat.types import AuthorKey

MAX_MEMBERS = 100
TIP_BYTES = 16

MAX_CHANGE_BYTES = 32_000
"""Less than fits an entry: a change has to fit that of whoever repeats it, too."""

MAX_REMOVALS_PER_SEAT = 8
"""Removals of one member that have a say in what is kept, the founder's first: each of
that member's lines is held against all of them."""

MAX_SPANS = 64
"""Of one epoch that count in a removal; a feed that has not forked has far fewer."""

Act = Literal["found", "invite", "op", "deop", "remove", "leave"]


class HeldSpan(NamedTuple):
    """Entries of one epoch that a node holds without a gap."""

    epoch: int
    first: Seq
    last: Seq
    tip: bytes
    """How the hash of the last one begins; empty: retention has let go of them."""


class RoomChange(Struct, frozen=True, omit_defaults=True):
    """
    What somebody does to the members of a room.

    It has a signature of its own, so that any member can repeat it for newcomers when
    retention has let go of the run that it came in.
    """

    room: RoomId
    author: Bytes32
    act: Act
    hlc: Unsigned
    """Orders lists for people; it decides nothing."""
    to: Bytes32
    """``found``, ``invite``: a node's key. ``deop``: an ``op``. Else: an invitation."""
    by: bytes = b""
    """The invitation of who does it."""
    rank: bytes = b""
    """In a removal: the ``op`` that made its author an operator."""
    note: Envelope | None = None
    """``found``, ``invite``: what the room and the new member are called."""
    kept: tuple[Bytes32, ...] = ()
    """Where something ends: that member's changes which go on to count."""
    spans: tuple[HeldSpan, ...] = ()
    """The same of their lines."""
    welcomes: tuple[Bytes32, ...] = ()
    """``invite``: the SHA-256 of the box of each, so that none can be added later."""


def encode_change(author: Author, change: RoomChange) -> bytes:
    """The body of ``room-change``: a signature, then the change."""
    packed = msgpack.encode(change)
    return author.sign_change(packed) + packed


def change_id(body: bytes) -> bytes:
    """By what other changes name the one in *body*."""
    return sha256(body[SIGNATURE_BYTES:]).digest()


def decode_change(body: bytes, is_verified: bool = False) -> RoomChange | None:
    """What *body* says; None: nothing, or its author has not signed it."""
    signature, packed = body[:SIGNATURE_BYTES], body[SIGNATURE_BYTES:]
    change = try_decode(packed, RoomChange) if len(body) <= MAX_CHANGE_BYTES else None
    if change is None or is_verified:
        return change
    is_true = is_valid_signature(change.author, signature, CHANGE_DOMAIN + packed)
    return change if is_true else None


class Seat(Struct, dict=True):
    """One invitation, and what has become of it."""

    id: bytes
    invitation: RoomChange
    is_valid: bool = False
    ranks: list[bytes] = field(default_factory=list)
    """The ``op`` changes that hold now."""
    was_operator: bool = False
    """Now or ever."""
    removals: list[RoomChange] = field(default_factory=list)
    leaves: list[RoomChange] = field(default_factory=list)

    @property
    def node(self) -> AuthorKey:
        return AuthorKey(self.invitation.to)

    @property
    def is_founder(self) -> bool:
        return self.invitation.act == "found"

    @property
    def is_operator(self) -> bool:
        return self.is_founder or bool(self.ranks)

    @property
    def is_member(self) -> bool:
        return self.is_valid and not self.removals and not self.leaves

    def spans_in(self, epoch: int) -> list[list[HeldSpan]]:
        """What each of the removals keeps of *epoch*."""
        return [spans.get(epoch, [])[:MAX_SPANS] for spans in self._spans]

    @cached_property
    def _spans(self) -> list[dict[int, list[HeldSpan]]]:
        found: list[dict[int, list[HeldSpan]]] = [{} for _ in self.removals]
        for by_epoch, removal in zip(found, self.removals, strict=True):
            for span in removal.spans:
                by_epoch.setdefault(span.epoch, []).append(span)
        return found

    def may_remove(self, other: Seat) -> bool:
        """Whether a removal of *other* by this member would count."""
        if other.was_operator:
            return self.is_founder and not other.is_founder
        return self.is_operator


class MemberList:
    """What *changes*, all of one room and by their ids, come to."""

    def __init__(self, changes: Mapping[bytes, RoomChange]) -> None:
        self._changes_by_actor: dict[
            tuple[bytes, bytes, Act], dict[bytes, RoomChange]
        ] = {}
        for id, change in sorted(changes.items(), key=lambda one: (one[1].hlc, one[0])):
            self._changes_by_actor.setdefault(
                (change.by, change.author, change.act), {}
            )[id] = change
        self.seats = {seat.id: seat for seat in self._build_seats(changes)}
        """All whose invitations lead back to the founder, be they void or over."""
        self.not_removed: list[Seat] = []
        """Those of whom a removal does not count."""
        self._ranks: dict[bytes, tuple[Seat, list[RoomChange]]] = {}
        """Of each ``op``: whose rank it is, and what has ended it."""
        self._apply_founder()
        self._apply_operators()
        self._apply_members()
        self.members = [seat for seat in self.seats.values() if seat.is_member]
        self.nodes = frozenset(seat.node for seat in self.members)
        self.key_generation = len(self.seats), tuple(seat.id for seat in self.members)
        """When this is another, keys are made anew. Who came and went meanwhile counts
        for that, too: they may have been given the last key with the older ones."""

    def required_changes(self) -> Iterator[bytes]:
        """The changes from which somebody else comes to the same members."""
        for seat in self.seats.values():
            yield seat.id
            yield from (id for id, _ in islice(self.changes_by(seat, "leave"), 1))
            if seat.was_operator:
                yield from (
                    id for id, _ in self.changes_by(seat, "op", "deop", "remove")
                )

    def changes_by(self, seat: Seat, *acts: Act) -> Iterator[tuple[bytes, RoomChange]]:
        """The changes that name *seat* and are signed by its node, act by act."""
        for act in acts:
            yield from self._changes_by_actor.get((seat.id, seat.node, act), {}).items()

    def _build_seats(self, changes: Mapping[bytes, RoomChange]) -> list[Seat]:
        """Each comes after who has invited it."""
        seats = [
            Seat(id, one, is_valid=True, was_operator=True)
            for id, one in sorted(changes.items())
            if one.act == "found" and one.author == one.to == one.room[:32]
        ]
        for seat in seats:  # grows while it is walked
            seats.extend(Seat(*one) for one in self.changes_by(seat, "invite"))
        return seats

    def _apply_founder(self) -> None:
        for founder in [seat for seat in self.seats.values() if seat.is_founder]:
            for id, change in self.changes_by(founder, "op", "deop", "remove"):
                seat = self.seats.get(change.to)
                if change.act == "deop" and change.to in self._ranks:
                    _add_removal(self._ranks[change.to][1], change)
                elif change.act == "op" and seat:
                    seat.is_valid = seat.was_operator = True
                    self._ranks[id] = seat, []
                elif change.act == "remove" and seat and not seat.is_founder:
                    _add_removal(seat.removals, change)

    def _apply_operators(self) -> None:
        for rank, (operator, ends) in self._ranks.items():
            if not ends:
                operator.ranks.append(rank)
        for operator in [seat for seat in self.seats.values() if seat.was_operator]:
            for id, change in self.changes_by(operator, "remove"):
                seat = self.seats.get(change.to)
                whose, ends = self._ranks.get(change.rank, (None, []))
                if seat is None or seat.is_founder or whose is not operator:
                    continue
                if not seat.was_operator and _is_retained(id, ends + operator.removals):
                    _add_removal(seat.removals, change)
                else:
                    self.not_removed.append(seat)

    def _apply_members(self) -> None:
        for seat in self.seats.values():
            seat.leaves = [change for _, change in self.changes_by(seat, "leave")]
            if not seat.is_valid:
                host = self.seats[seat.invitation.by]
                seat.is_valid = host.is_valid and _is_retained(seat.id, host.removals)


def _add_removal(ends: list[RoomChange], end: RoomChange) -> None:
    if len(ends) < MAX_REMOVALS_PER_SEAT:
        ends.append(end)


def _is_retained(id: bytes, ends: Iterable[RoomChange]) -> bool:
    return all(id in end.kept for end in ends)


# --- Which lines of somebody who was removed count.


class HashChain(NamedTuple):
    """The runs that lead up to the end of a span, as far down as they are held."""

    tips: frozenset[bytes]
    first: int
    """Where the lowest of them begins."""


Chains = Mapping[HeldSpan, HashChain]


def chain_of(span: HeldSpan, runs: Iterable[tuple[int, bytes, bytes]]) -> HashChain:
    """
    *runs*: first number, hash before and last hash of those that are held in *span*, of
    whatever branch; the highest first.
    """
    tips, lowest, wanted = set(), span.last + 1, span.tip
    for first, prev, tip in runs:
        if wanted in (tip, tip[:TIP_BYTES]):
            tips.add(tip)
            lowest, wanted = first, prev
    return HashChain(frozenset(tips), lowest)


def is_in_spans(
    run: Batch, tip: bytes, spans: Iterable[HeldSpan], chains: Chains
) -> bool | None:
    """
    Whether *run*, whose last hash is *tip*, is one of those that *spans* mean; None:
    that can't be told until more of its feed is here.
    """
    found: bool | None = False
    for span in spans:
        if span.epoch == run.signed.epoch and span.first <= run.last <= span.last:
            chain = chains.get(span)
            is_trimmed = not span.tip and run.feed == run.signed
            if is_trimmed or (chain and tip in chain.tips):
                return True
            if chain is None or run.last < chain.first:
                found = None
    return found
