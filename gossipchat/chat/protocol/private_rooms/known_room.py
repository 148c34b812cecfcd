"""One private room's statements, members and senders, as loaded from disk."""

from collections.abc import Iterable
from itertools import islice
from math import ceil
from typing import Annotated
from zlib import crc32

from msgspec import Meta, Struct
from msgspec.structs import replace

from gossipchat.base.memory import MIB, MemoryCap
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.room_view import (
    Continuation,
    InvitedTopic,
    PrivateRoomSummary,
    RoomMember,
    RoomReader,
    RoomState,
)
from gossipchat.chat.protocol.core.encryption import SEEN_TAG_BYTES, RoomKey
from gossipchat.chat.protocol.core.events import (
    KeyOwner,
    KeyRecipient,
    RoomRecord,
    RoomSender,
)
from gossipchat.chat.protocol.core.room_roster import (
    MAX_READERS,
    TAGS_BESIDE_MAX_READERS,
    TAGS_PER_READER,
    MembershipId,
    RoomRoster,
    RoomStatement,
    Standing,
    evaluate_room,
)
from gossipchat.chat.protocol.private_rooms.dependencies import StatementGraph
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import Team, TeamRank

MAX_STATEMENT_BYTES = 32 * MIB
"""Memory limit for a room's statements. One person can use half of it, which is about
3,000 changes, or three times what a room of 200 people needs in ten years."""

ROOM_BYTES = 8000
"""Approximate memory for a room without any records."""

SENDER_BYTES = 600
"""Approximate memory for each device that has published keys."""

MAX_SENDERS = 20_000
"""Maximum number of a room's senders. A room of 200 people has about 4,000 after ten
years."""

MAX_LISTED_VOID_CHANGES = 10
"""Maximum number of invalidated invitations, and of invalidated removals, that are
listed when a room is described to a client."""

_NO_STANDING = Standing(person=PersonId(""), is_admin=False, cutoffs={})


class RoomSnapshot(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The name and topic that an inviter sends to a new member.

    They are encrypted for the invitee's devices, and split over as many log entries as
    needed.
    """

    name: Annotated[str, Meta(max_length=256)] = ""
    topic: str = ""


class KnownRoom:
    """
    Everything that this node knows about one private room.

    ``RoomLoader`` fills in the statements, the roster and the snapshots, and adds those
    that arrive later. After a change to the team, the room is loaded again.

    Args:
        id: The room's ID.
        people: Supplies the devices of the room's members.
        local_key: The key of this node.
    """

    def __init__(self, id: bytes, people: People, local_key: AuthorKey) -> None:
        self.id = id
        self._people = people
        self._local_key = local_key
        self.name: RoomName | None = None
        """The room's permanent name on this node, if a local person can read it."""
        self.is_stale = False
        """Whether the room's records, or the team, have changed since it was loaded."""
        self.is_resumable = True
        """Whether adding later records has the same result as loading it again."""
        self.read_up_to: dict[tuple[str, bytes, AuthorKey], int] = {}
        """The position of the last record that was read, by kind, grant and device."""
        self.unauthorized_bytes = 0
        self.is_summarized = False
        """Whether the room's listed summary reflects all of its records."""
        self.is_reported = False
        """Whether storage has been told the standings of the loaded senders."""
        self.is_joined = False
        """Whether a local person's devices have published a record in the room."""

        self.statements: dict[bytes, RoomStatement] = {}
        """The valid and the discarded membership statements, in order of arrival."""
        self.positions: dict[bytes, int] = {}
        self.graph = StatementGraph()
        self.replicated: set[bytes] = set()
        """The statements that are in an entry that has not been discarded."""
        self.memory = MemoryCap[str]("room_statements", MAX_STATEMENT_BYTES)
        """The size of the statements that each person has signed."""
        self.overflowing: set[PersonId] = set()
        """The people who have signed more statements than could be loaded."""
        self.unreadable_signers: set[AuthorKey] = set()
        """The devices that have signed a statement that this release cannot read."""
        empty = evaluate(Team(id=id, root_keys=frozenset()), ())
        self.roster = RoomRoster(empty, {}, people, local_key)

        self.snapshots: dict[PersonId, dict[RoomRecord, RoomKey]] = {}
        """The snapshots that this node can decrypt and trusts, by their recipient."""
        self.opened_snapshots: dict[RoomRecord, RoomSnapshot] = {}
        self.snapshot_bytes = 0

        self.senders: dict[RoomSender, Standing] = {}
        """The devices that have published keys. The storage thread reads this too."""
        self.new_senders: list[RoomSender] = []
        """The senders that storage has yet to be told about."""
        self.own_keys: dict[bytes, tuple[EntryId, RoomKey]] = {}
        """The latest key that this node has published under each grant."""
        self.accepted: set[MembershipId] = set()
        """The memberships whose invitation has been accepted. A member accepts by
        publishing a key."""
        self.served: set[KeyRecipient] = set()
        """The recipients whose transfer of keys is finished or in progress."""
        self.seen = b""
        """The value of ``RoomKey.seen``."""
        self._tags: dict[bytes, bytes] = {}
        self._described: dict[PersonId, RoomMember] = {}
        self._readers: dict[PersonId, RoomReader] = {}

    def statements_around(
        self, changed: Iterable[PersonId | bytes], *also: PersonId
    ) -> dict[bytes, RoomStatement]:
        """Return the statements in ``StatementGraph.around``, in order of arrival."""
        ids = self.graph.around(changed, *also)
        return {id: item for id, item in self.statements.items() if id in ids}

    def roster_for_signing(self, signer: PersonId, person: PersonId) -> TeamRoster:
        """Return as much of the roster as decides a new grant about a person."""
        around = self.statements_around([person], signer)
        valid = {id: around[id] for id in around if id in self.roster.statements}
        return next(filter(None, evaluate_room(self.id, valid, self._people)))

    def update(self, part: RoomRoster, statements: dict[bytes, RoomStatement]) -> None:
        """Apply the result of evaluating the ``statements_around`` a change."""
        part.inherit(self.roster)
        self.roster = part
        people = {item.person for item in statements.values()}
        for id, item in statements.items():
            self._described.pop(item.person, None)
            self._readers.pop(item.person, None)
            if not item.terms.is_continuation:
                of_occasion, of_id = self._invitation_of(item).invitation_tags
                self._tags[id] = of_occasion if item.invitation in statements else of_id
        self.seen = b"".join(sorted(set(self._tags.values())))
        for sender, standing in self.senders.items():
            if standing.person in people or sender.grant in statements:
                current = self._find_standing(sender) or _NO_STANDING
                if current != standing:
                    self.senders[sender] = current
                    self.new_senders.append(sender)

    @property
    def size(self) -> int:
        """An estimate of the room's bytes in memory."""
        record_bytes = self.memory.used + self.snapshot_bytes
        return ROOM_BYTES + record_bytes + SENDER_BYTES * len(self.senders)

    @property
    def overflowing_admins(self) -> list[PersonId]:
        """The current admins who have signed more statements than were loaded."""
        members = self.roster.members
        return [
            person
            for person in sorted(self.overflowing & members.keys())
            if members[person].grant.role is not TeamRank.MEMBER
        ]

    @property
    def needs_upgrade(self) -> bool:
        """Whether a current admin has signed a statement that is unreadable here."""
        return bool(self.unreadable_signers) and any(
            grant.grant.role is not TeamRank.MEMBER
            and not self.unreadable_signers.isdisjoint(grant.devices(self._people))
            for grant in self.roster.members.values()
        )

    @property
    def may_lack_removal(self) -> bool:
        """Whether ``roster`` may list someone whom an admin has removed."""
        return self.needs_upgrade or bool(self.overflowing_admins)

    def has_joined(self, grant: RoomStatement) -> bool:
        """
        Return whether the member whom a statement is about has accepted the invitation.

        A member accepts by publishing a key. The room's creator has always joined.
        """
        return grant.grant.role is TeamRank.OWNER or grant.membership in self.accepted

    def note_publisher(self, record: RoomRecord) -> None:
        """Mark the room as joined if a local person's device published a record."""
        people = self._people
        if not self.is_joined:
            self.is_joined = people.devices.has_local_device(
                people.devices.person_on(record.id.author)
            )

    # --- Keys -------------------------------------------------------------------------

    def max_readers(self, *, invitations: int = 0) -> int:
        """Return how many devices a key can be sealed for, after more invitations."""
        tags = len(self.seen) // SEEN_TAG_BYTES + invitations
        excess = max(0, tags - TAGS_BESIDE_MAX_READERS)
        return MAX_READERS - ceil(excess / TAGS_PER_READER)

    def add_key(self, record: RoomRecord, room_key: RoomKey) -> None:
        """Note a stored key's sender, if a membership statement authorizes the key."""
        creator = room_key.creator(record.id.author)
        sender = RoomSender(room=self.id, grant=room_key.by, author=creator)
        standing = self.standing_of(sender)
        if standing is None:
            return
        self.note_publisher(record)
        if sender not in self.senders and len(self.senders) < MAX_SENDERS:
            self.senders[sender] = standing
            self.new_senders.append(sender)
        if room_key.copy_of is not None:
            return  # A copy may be invented, so it says nothing about its creator.
        grant = self.statements.get(sender.grant)
        is_own = grant is not None and grant.person == standing.person
        if grant and is_own and grant.membership not in self.accepted:
            self.accepted.add(grant.membership)
            self._described.pop(grant.person, None)
            self._readers.clear()  # They describe their inviters too.
        if self._people.devices.node_of(creator) == self._local_key:
            self.own_keys[sender.grant] = (record.id, room_key)

    def standing_of(self, sender: RoomSender) -> Standing | None:
        """Return a sender's standing, or None if no statement authorizes the sender."""
        return self.senders.get(sender) or self._find_standing(sender)

    def _find_standing(self, sender: RoomSender) -> Standing | None:
        grant = self.statements.get(sender.grant)
        if grant is None or grant.id not in self.roster.statements:
            return self._standing_without_grant(sender.author, grant)
        if sender.author not in grant.all_devices(self._people):
            return None
        return self.roster.standing_of(grant)

    def _standing_without_grant(
        self, device: AuthorKey, lapsed: RoomStatement | None
    ) -> Standing | None:
        """
        Return a device's standing under a grant that is unknown or has been discarded.

        The grant may be a change of role from a device of the founder that was then
        removed. The person's messages must not be lost along with it, even on nodes
        that never receive it, so they count as those of an ordinary member.
        """
        decision = self.roster.decisions.get(self._people.devices.person_on(device))
        if decision is not None and self.has_removed_founder_device:
            standing = self.roster.standing_of(decision)
            return Standing(
                person=standing.person,
                is_admin=False,
                cutoffs=standing.cutoffs,
                is_complete=standing.is_complete,
            )
        if lapsed is not None and device in lapsed.all_devices(self._people):
            return _NO_STANDING
        return None

    @property
    def has_removed_founder_device(self) -> bool:
        """Whether any of the founder's devices has been removed from the team."""
        devices = self.roster.roster.team.root_keys
        return not all(map(self._people.devices.is_admitted, devices))

    def owner_of(self, sender: RoomSender) -> KeyOwner | None:
        """
        Return how to decode the messages of a sender that storage has been told of.

        The result is None if nobody here can read the room. If the sender's statement
        is no longer valid, all of their messages are void. This method is thread-safe.
        """
        name = self.name
        if name is None:
            return None
        standing = self.senders.get(sender, _NO_STANDING)
        return KeyOwner(room=PrivateRoom(name), standing=standing)

    # --- The summary ------------------------------------------------------------------

    def summarize(self, name: RoomName) -> PrivateRoomSummary | None:
        """Return the room's current state, or None if no local person may read it."""
        roster = self.roster
        # A discarded invitation leaves no trace, unless it had been accepted.
        readers = [
            person
            for person, grant in roster.local_grants.items()
            if roster.may_read(person)
            and (self.is_joined or grant.id in roster.statements)
        ]
        if not readers:
            return None
        summary = PrivateRoomSummary(
            id=self.id,
            name=name,
            inviter=self._invitation_of(roster.local_grants[readers[0]]).signed.signer,
            is_joined=self.is_joined,
            readers={person: self._describe_reader(person) for person in readers},
            continues=self._continuation(),
        )
        local_members = [person for person in readers if person in roster.members]
        if not local_members:
            return summary
        not_invited = filter(self._is_void_invitation, self._void_statements())
        members = sorted(roster.members, key=self._seniority)
        invited_by_removed = filter(self._was_invited_by_removed_device, members)
        return replace(
            summary,
            members=self._describe(members),
            invited_by_removed=self._describe(invited_by_removed),
            not_invited=self._describe_first(not_invited),
            invited_topic=self._invited_topic(local_members),
            needs_upgrade=self.needs_upgrade,
        )

    def _continuation(self) -> Continuation | None:
        for grant in self.roster.decisions.values():
            terms = grant.terms
            if grant.grant.role is TeamRank.OWNER and terms.continues:
                return Continuation(
                    room=terms.continues,
                    founder=grant.person,
                    order_key=terms.order_key,
                )
        return None

    def _describe_reader(self, person: PersonId) -> RoomReader:
        roster = self.roster
        if person in self._readers and not roster.roster.void:
            return self._readers[person]
        grant = roster.local_grants[person]
        inviter = self._describe_member(roster.inviter_of(grant))
        if person not in roster.members:
            has_left = grant.membership in roster.leaves
            state = RoomState.LEFT if has_left else RoomState.REMOVED
            return RoomReader(state=state, invited_by=inviter)
        not_removed = (
            item
            for item in self._void_statements()
            if self._is_void_removal(item) and roster.outranks(person, item.person)
        )
        reader = RoomReader(
            state=RoomState.JOINED if self.has_joined(grant) else RoomState.INVITED,
            invited_by=inviter,
            history_start=roster.history_start(person),
            not_removed=self._describe_first(not_removed) if roster.roster.void else (),
        )
        # Otherwise, a statement about someone else can change the result.
        is_limited = reader.history_start == roster.granted_start(grant)
        if is_limited and not roster.roster.void:
            self._readers[person] = reader
        return reader

    def _invited_topic(self, local_members: Iterable[PersonId]) -> InvitedTopic:
        """Return the topic that was sent with the earliest local invitation."""
        invitation = min(
            (self._invitation_of(self.roster.members[id]) for id in local_members),
            key=lambda grant: (grant.terms.order_key, grant.id),
        )
        topics = (
            self.opened_snapshots[record].topic
            for record, room_key in self.snapshots.get(invitation.person, {}).items()
            if self.statements[room_key.by].membership == invitation.membership
        )
        text = max(topics, default="")
        return InvitedTopic(
            order_key=invitation.terms.order_key,
            text=text,
            checksum=crc32(text.encode()),
        )

    def _invitation_of(self, grant: RoomStatement) -> RoomStatement:
        return self.statements.get(grant.invitation, grant)

    def _was_invited_by_removed_device(self, member: PersonId) -> bool:
        invitation = self._invitation_of(self.roster.members[member])
        is_founder = invitation.grant.role is TeamRank.OWNER
        return not is_founder and not self._people.devices.is_admitted(
            invitation.signed.signer
        )

    def _void_statements(self) -> Iterable[RoomStatement]:
        return (self.statements[item.statement.id] for item in self.roster.roster.void)

    def _is_void_invitation(self, void: RoomStatement) -> bool:
        """
        Return whether an invalidated statement invited someone who is not a member.

        The result is False if the person has been removed by a later statement.
        """
        if void.grant.role is None or void.person in self.roster.members:
            return False
        decision = self.roster.decisions.get(void.person)
        if decision is None:
            return True
        return (
            decision.grant.role is None
            and decision.terms.order_key < void.terms.order_key
        )

    def _is_void_removal(self, void: RoomStatement) -> bool:
        """Return whether an invalidated statement would have removed a member."""
        grant = self.roster.members.get(void.person)
        if grant is None or void.grant.role is not None:
            return False
        return void.membership == grant.membership

    def _seniority(self, person: PersonId) -> tuple[bool, int, PersonId]:
        """Return a sort key that puts the founder first, then the earliest invited."""
        grant = self.roster.members[person]
        invited_at = self._invitation_of(grant).terms.order_key
        return grant.grant.role is not TeamRank.OWNER, invited_at, person

    def _describe_first(self, void: Iterable[RoomStatement]) -> tuple[RoomMember, ...]:
        listed = islice(void, MAX_LISTED_VOID_CHANGES)
        return self._describe(item.person for item in listed)

    def _describe(self, people: Iterable[PersonId]) -> tuple[RoomMember, ...]:
        return tuple(map(self._describe_member, dict.fromkeys(people)))

    def _describe_member(self, person: PersonId) -> RoomMember:
        if person in self._described:
            return self._described[person]
        grant = self.roster.members.get(person)
        role = self.roster.role_of(person)
        member = self._described[person] = RoomMember(
            person=person,
            is_founder=role is TeamRank.OWNER,
            is_admin=role in (TeamRank.OWNER, TeamRank.ADMIN),
            has_joined=grant is not None and self.has_joined(grant),
        )
        return member
