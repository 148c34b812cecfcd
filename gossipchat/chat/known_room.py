"""Everything that this node has in memory about one private room."""

from typing import Annotated

from msgspec import Meta, Struct, field

from gossipchat.chat.bodies import ModeChange
from gossipchat.chat.encryption import RoomKey
from gossipchat.chat.entries import Bytes32
from gossipchat.chat.events import RoomRecord
from gossipchat.chat.room_members import MemberList, RoomChange, Seat
from gossipchat.identity.person import OWNER, CheckedAccountId
from gossipchat.memory import MIB, Budget
from gossipchat.types import AuthorKey, EntryId, RoomName

MAX_MEMBER_BYTES = 2 * MIB
"""The budget, within one room, for the members other than the founder. It stops them
from making the room so large that it is unloaded."""

ROOM_BYTES = 4096
"""Approximate memory for a room without any records."""

RECORD_OVERHEAD_BYTES = 1200
"""Approximate memory that a record uses in addition to its body."""


class SeatNote(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The details of a seat that only the room's members may see.

    The note travels encrypted, in the member's invitation and with each of their keys.
    """

    account: CheckedAccountId = OWNER
    """The member's account on the invited node."""
    name: Annotated[str, Meta(max_length=256)] = ""
    """The name of the room."""


class RoomWelcome(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The room state that an inviter sends to a new member, in one or more entries."""

    topic: str = ""
    rules: tuple[ModeChange, ...] = ()
    people: dict[bytes, SeatNote] = {}
    """The identities of the members, by seat."""
    keys: tuple[Bytes32, ...] = ()
    """The keys of earlier messages, if the inviter shares the history."""


class KnownRoom(Struct, eq=False, kw_only=True):
    """Everything that this node knows about one private room."""

    id: bytes
    name: RoomName | None = None
    """The room's permanent name on this node, or None if nobody here was invited."""
    inviter: AuthorKey = AuthorKey(b"")
    """The node that published our invitation. The room's memory is charged to that
    node until we join."""
    is_joined: bool = False
    """Whether this node has published a record in the room."""
    is_loading: bool = False
    """Whether stored changes may be missing. If so, the members are not computed."""
    invitees: set[bytes] = set()
    """The nodes that the founder or another invitee has invited."""
    promoted: set[bytes] = set()
    """The seats that the founder has ever made operators."""
    has_skipped: bool = False
    """Whether a record was left on disk because of who signed it."""
    needs_load: bool = False
    """Whether such a record may have become relevant since the latest load began."""
    usage: Budget[bytes, object] = field(
        default_factory=lambda: Budget("room", MAX_MEMBER_BYTES)
    )
    """The size of the changes and opened welcomes of each member but the founder."""
    founder_items: set[object] = set()
    """The founder's changes and opened welcomes, which are never refused."""
    founder_bytes: int = 0
    changes: dict[bytes, RoomChange] = {}
    records: dict[bytes, RoomRecord] = {}
    """The latest entry that carried each change."""
    keys: dict[tuple[bytes, AuthorKey], dict[RoomRecord, RoomKey]] = {}
    """The published keys, by invitation ID and author."""
    seats_with_evicted_keys: set[bytes] = set()
    """The seats that have published more keys than those in ``keys``."""
    welcomes: dict[RoomRecord, RoomKey] = {}
    """Welcomes for this node that have not been decrypted yet."""
    key_records: dict[RoomRecord, None] = {}
    """Every key and welcome of the room that is in memory, as an ordered set."""
    members: MemberList = field(default_factory=lambda: MemberList({}))
    secrets: dict[bytes, bytes] = {}
    """Older keys that arrived in welcomes, by their SHA-256."""
    notes: dict[bytes, SeatNote | None] = {}
    """A cache of the identity of each seat."""
    people: dict[bytes, SeatNote] = {}
    """The identities that arrived in welcomes."""
    opened_welcomes: dict[bytes, dict[EntryId, RoomWelcome]] = {}
    """The welcomes that contained a topic or rules, by invitation ID."""

    @property
    def founder(self) -> AuthorKey:
        """The key of the node that created the room."""
        return AuthorKey(self.id[:32])

    @property
    def size(self) -> int:
        """An estimate of the room's bytes in memory, without its keys."""
        return ROOM_BYTES + self.founder_bytes + self.usage.used

    def admits(self, signer: bytes, size: int, *, seat: bytes = b"") -> bool:
        """
        Return whether a member's record fits in memory. If not, set ``has_skipped``.

        The founder and the operators are the only ones who can remove members. They
        have allowances of their own, so that a flood by anyone else cannot cause their
        changes to be refused.

        Args:
            signer: The key of the node that signed the record.
            size: The memory that the record would use.
            seat: The ID of the seat for which the signer claims to act.
        """
        if signer == self.founder:
            return True
        invitation = self.changes.get(seat)
        if seat in self.promoted and invitation and invitation.to == signer:
            fits = self.usage.used_by(signer) + size <= MAX_MEMBER_BYTES // 2
        else:
            fits = signer in self.invitees and self.usage.admits(signer, size)
        self.has_skipped |= not fits
        return fits

    def charge(self, signer: bytes, item: object, size: int) -> None:
        """Count a change or an opened welcome toward the room's size."""
        if signer != self.founder:
            self.usage.charge(signer, item, size)
        elif item not in self.founder_items:
            self.founder_items.add(item)
            self.founder_bytes += size

    def keys_of(self, seat: Seat) -> dict[RoomRecord, RoomKey]:
        """Return the keys that a member has published."""
        return self.keys.get((seat.id, seat.node), {})

    def has_joined(self, seat: Seat) -> bool:
        """Return whether an invitation was accepted. Joining publishes a key."""
        has_key = bool(self.keys_of(seat)) or seat.id in self.seats_with_evicted_keys
        return seat.is_founder or has_key

    def precedence(self, seat: Seat) -> tuple[bool, ...]:
        """
        Return a sort key for a person's seats that puts the seat in use first.

        An ordinary member cannot displace that seat by inviting the person again.
        """
        return not seat.is_founder, not seat.is_operator, not self.has_joined(seat)
