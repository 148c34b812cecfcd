"""
Compute the members of a private room from its signed statements.

A room's statements are *grants*, which give a person a role or remove them. From these,
``team.roster`` decides who is in the room and in which role. The creator is the
owner, and the room has its own admins. This module adds what only a room needs, in
the ``RoomTerms`` of each grant: how much history a member may read, which messages
survive a removal, and whether the member left voluntarily.

A *leave* is a removal that a person signs for themselves. It gives nobody any authority
and takes none away, so it is not passed to ``evaluate``. The person stops being a
member, but stays on the roster, where someone of higher rank can still remove them.

A removal or a leave lists cutoff tips, and an admin's removal or demotion lists the
admin's changes that stay valid. What does not fit in the statement goes in
*continuations*, which it names by hash, and which have no other effect.

A statement *lapses* if its device is removed from the team and the removal does not
list the statement as still valid. Whoever signs that removal chooses what to list, and
need not have any rights in the room. A lapsed statement therefore grants nothing, but a
membership that it ended stays ended.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from hashlib import sha256
from typing import Annotated, NamedTuple, TypeVar

from msgspec import Meta, Struct, field, msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import MAX_SEQ, AuthorKey, FeedId, PersonId
from gossipchat.chat.model.entries import Bytes32, Unsigned, try_decode
from gossipchat.chat.protocol.core.encryption import SEEN_TAG_BYTES, RoomId
from gossipchat.chat.team.encryption_keys import Readers, SignedEncryptionKey
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER, CheckedAccountId, person_id
from gossipchat.chat.team.roster.admins import admins_of
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate_in_steps
from gossipchat.chat.team.roster.statements import (
    MAX_RATIFIED,
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
    UnreadableStatementError,
)
from gossipchat.cluster.log.chains import (
    Anchor,
    CutoffTip,
    TipsByDevice,
    anchors_by_feed,
)

MAX_MEMBERS = 250

MAX_READERS = 570
"""Maximum number of devices in a room. A key that is sealed for all of them must fit
in one entry."""

TAGS_BESIDE_MAX_READERS = 240
TAGS_PER_READER = 20
"""Number of tags in ``RoomKey.seen`` that fit beside that many readers, and number of
tags that take the space of one reader."""

MAX_CHANGE_BYTES = 47_000
"""Maximum size of an encoded membership statement. It is below the entry size limit, so
that any member can republish the statement in an entry of their own."""

MAX_TIP_CONTINUATIONS = 6
"""Maximum number of continuations with cutoff tips. Each holds about 1,000 tips, so
they cover two devices that begin a new feed every day for ten years."""

RATIFIED_PER_STATEMENT = 1000
"""Maximum number of an admin's changes that one statement declares valid."""

MAX_CONTINUATIONS = MAX_TIP_CONTINUATIONS + MAX_RATIFIED // RATIFIED_PER_STATEMENT

_UNKNOWN_CUTOFF = (Anchor(seq=MAX_SEQ, hash=b""),)
"""A cutoff that leaves every entry of a feed undecided."""

_SHARED_KEY_CLUSTER = Team(
    id=sha256(b"gossipchat shared-key cluster 1\0").digest(), root_keys=frozenset()
)
"""Takes the place of the team when a room's ID is derived outside a team."""

MembershipId = tuple[PersonId, bytes]
"""A person and the ID of one of their invitations. The ID alone is not enough, because
an admin can sign a grant that names someone else's invitation."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class RoomChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The body of a log entry that publishes a private room's membership statement."""

    room: RoomId
    statement: bytes
    """An encoded ``RosterStatement``."""
    is_copy: bool = False
    """Whether the statement has been published before. Storage keeps only an author's
    latest copy."""


class AccountHost(Struct, frozen=True, array_like=True):
    """
    The node and account of a room member who is not on a team's roster.

    The member's person ID is derived from these two values, so any node can verify
    them.
    """

    device: Bytes32
    account: CheckedAccountId
    encryption_key: SignedEncryptionKey | None = None
    """Outside a team, a copy of the key that the device has published."""


class RoomTerms(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The details of a private room's membership statement that only rooms need.

    Rooms reuse the statement format of team rosters, which carries these details as
    opaque bytes. They include how much history a member may read, and which messages
    remain valid after a removal.
    """

    order_key: Unsigned = 0
    """The signer's order key. The signer can forge it, so it proves nothing."""
    host: AccountHost | None = None
    """The node of a person who is not on a team's roster. With this, a room does not
    depend on name statements, which can arrive late or be evicted."""
    nonce: Annotated[bytes, Meta(max_length=16)] = b""
    """The nonce that the room's ID is derived from. Only the owner's grant has one."""
    continues: Annotated[bytes, Meta(max_length=32)] = b""
    """In the owner's grant, the ID of the stranded room that this room continues."""
    invitation: Annotated[bytes, Meta(max_length=32)] = b""
    """The ID of the invitation whose membership this grant changes or ends. It is empty
    in the invitation itself."""
    history_start: Unsigned = 0
    """The order key of the earliest message that the person may read."""
    shares_history: bool = False
    """In an invitation, whether the signer's node sends the room's earlier keys."""
    snapshots: tuple[Bytes32, ...] = field(default=(), name="welcomes")
    """In an invitation, the SHA-256 of each encrypted room snapshot, so that no
    snapshot can be added later."""
    cutoffs: dict[Bytes32, tuple[CutoffTip, ...]] = {}
    """In a removal or a leave, the cutoff tips of each of the person's devices."""
    continuations: Annotated[
        tuple[Bytes32, ...], Meta(max_length=MAX_CONTINUATIONS)
    ] = ()
    """The IDs of the statements with the rest of the cutoff tips and ratified IDs."""
    is_leave: bool = False
    is_continuation: bool = False

    @property
    def is_grant(self) -> bool:
        """Whether the statement takes part in deciding who has which role."""
        return not (self.is_leave or self.is_continuation)


class RoomStatement(Struct, frozen=True, kw_only=True, dict=True):
    """
    A signed statement that invites, removes or changes the role of a room member.

    Leaving a private room is also a statement. The signature has been verified, but not
    the signer's authority.
    """

    signed: RosterStatement
    grant: RosterGrant
    terms: RoomTerms

    @classmethod
    def parse(cls, change: RoomChange) -> RoomStatement | None:
        """Decode a statement and verify its signature. Return None if it is invalid."""
        try:
            return cls.verify(change)
        except DecodeError:
            return None

    @classmethod
    def verify(cls, change: RoomChange) -> RoomStatement:
        """
        Decode a statement and verify its signature.

        Raises:
            DecodeError: The statement is invalid.
            UnreadableStatementError: The signature is valid, but the statement may be
                from a later release.
        """
        return cls._decode(change, RosterStatement.parse)

    @classmethod
    def load(cls, change: RoomChange) -> RoomStatement | None:
        """Decode a statement that this node verified before it stored it."""
        try:
            return cls._decode(change, RosterStatement.load)
        except DecodeError:
            return None

    @classmethod
    def _decode(
        cls, change: RoomChange, decode: Callable[[Team, bytes], RosterStatement]
    ) -> RoomStatement:
        if len(change.statement) > MAX_CHANGE_BYTES:
            expected = f"at most {MAX_CHANGE_BYTES} bytes"
            raise DecodeError("statement", len(change.statement), expected)
        room = Team(id=change.room, root_keys=frozenset(), signers={})
        signed = decode(room, change.statement)
        grant = signed.body
        if not isinstance(grant, RosterGrant):
            raise DecodeError("statement", "a device list", "a grant")
        terms = try_decode(grant.terms, RoomTerms)
        if terms is None:
            raise UnreadableStatementError("grant.terms", grant.terms, "a room's terms")
        return cls(signed=signed, grant=grant, terms=terms)

    @property
    def id(self) -> bytes:
        """The statement's hash."""
        return self.signed.id

    @cached_property
    def person(self) -> PersonId:
        """The person whom the statement is about."""
        return self.grant.person

    @property
    def gives_role(self) -> bool:
        """Whether the statement invites a person or changes their role."""
        return self.terms.is_grant and self.grant.role is not None

    @cached_property
    def invitation(self) -> bytes:
        """The ID of the invitation that brought the affected person into the room."""
        return self.terms.invitation or self.id

    @cached_property
    def membership(self) -> MembershipId:
        """
        The affected room membership, as a person and the ID of their invitation.

        A person who is removed and invited again has a different membership.
        """
        return self.person, self.invitation

    @property
    def invitation_tags(self) -> tuple[bytes, bytes]:
        """
        The two tags under which ``RoomKey.seen`` can list this invitation.

        The first is the same for concurrent invitations of one person, because a
        removal that follows either of them can end both. The second is for a node that
        knows only the invitation's ID, from a later statement.
        """
        occasion = sha256(msgpack.encode([self.person, self.grant.replaces])).digest()
        return occasion[:SEEN_TAG_BYTES], self.invitation[:SEEN_TAG_BYTES]

    def devices(self, people: People) -> tuple[AuthorKey, ...]:
        """Return the current devices of the person whom this statement is about."""
        if self._is_on_team_roster(people):
            return people.devices.of(self.person)
        return tuple(filter(people.devices.is_admitted, self._host))

    def all_devices(self, people: People) -> tuple[AuthorKey, ...]:
        """
        Return the current and former devices of the person whom the statement is about.
        """
        if self._is_on_team_roster(people):
            former = people.devices.former_of(self.person)
            return (*people.devices.of(self.person), *former)
        return self._host

    def encryption_keys(self, people: People) -> Readers:
        """Return the public encryption keys of the person's current devices."""
        host = self.terms.host
        copied = None if host is None else host.encryption_key
        published = people.devices.published_key_of(self.person) or copied
        return {
            device: key
            for device in self.devices(people)
            if (key := people.devices.encryption_key_of(device, published))
        }

    def creates(self, room_id: bytes, people: People) -> bool:
        """
        Return whether this statement is about the creator of the given room.

        A room's ID is derived from its creator and a nonce, so this can be verified.
        """
        nonce = self.terms.nonce
        # Someone who creates a team keeps the rooms that they had before.
        candidates = (
            new_room(people, self.person, nonce),
            _SHARED_KEY_CLUSTER.room(self.person, nonce, signers={}),
        )
        return any(room.id == room_id for room in candidates)

    def with_continuations(
        self, statements: Mapping[bytes, RoomStatement]
    ) -> list[RoomStatement]:
        """Return this statement, followed by its continuations that have arrived."""
        ids = self.terms.continuations
        return [self, *(statements[id] for id in ids if id in statements)]

    def ratified(self, statements: Mapping[bytes, RoomStatement]) -> list[StatementId]:
        """Return the IDs that this statement and its continuations declare valid."""
        parts = self.with_continuations(statements)
        return [id for part in parts for id in part.grant.ratified]

    def _is_on_team_roster(self, people: People) -> bool:
        host = self.terms.host
        return people.roster is not None and (host is None or host.account == OWNER)

    @cached_property
    def _host(self) -> tuple[AuthorKey, ...]:
        if self.terms.host is None:
            return ()
        device = AuthorKey(self.terms.host.device)
        is_genuine = person_id(device, self.terms.host.account) == self.person
        return (device,) if is_genuine else ()


class Standing(NamedTuple):
    """
    A private room member's status, which decides which of their messages are valid.
    """

    person: PersonId
    is_admin: bool
    """Whether the grant that the messages' key refers to made them an admin."""
    cutoffs: Mapping[FeedId, tuple[Anchor, ...]] | None
    """The cutoff tips of each feed if the membership has ended, or else None."""
    is_complete: bool = True
    """Whether all of the continuations that hold cutoff tips have arrived."""
    demotion: TipsByDevice | None = None
    """If they were demoted since, the last entries that they wrote as an admin."""

    def cutoff_of(self, signed: FeedId) -> tuple[Anchor, ...] | None:
        """Return a feed's cutoff tips, or None if the membership has not ended."""
        if self.cutoffs is None:
            return None
        tips = self.cutoffs.get(signed, ())
        return tips if self.is_complete else _UNKNOWN_CUTOFF + tips


def new_room(people: People, creator: PersonId, nonce: bytes) -> Team:
    """Derive a room's identity from its creator and a nonce, with no signers yet."""
    team = _SHARED_KEY_CLUSTER if people.roster is None else people.roster.team
    return team.room(creator, nonce, signers={})


def evaluate_room(
    room_id: bytes, statements: Mapping[bytes, RoomStatement], people: People
) -> Iterator[TeamRoster | None]:
    """
    Compute who has which role in a private room, in steps that can be paused.

    The iterator yields None after each step, and finally the resulting roster.
    """
    grants = [item for item in statements.values() if item.terms.is_grant]
    signers: dict[PersonId, set[AuthorKey]] = {}
    root_keys: set[AuthorKey] = set()
    for item in grants:
        devices = signers.setdefault(item.person, set())
        devices.update(item.all_devices(people))
        if item.grant.rank is TeamRank.ROOT:
            root_keys = devices
    room = Team(id=room_id, root_keys=frozenset(root_keys), signers=signers)
    return evaluate_in_steps(room, (_completed(item, statements) for item in grants))


def _completed(
    grant: RoomStatement, statements: Mapping[bytes, RoomStatement]
) -> RosterStatement:
    """Return a grant as if it listed the IDs that its continuations ratify."""
    if not grant.terms.continuations:
        return grant.signed
    body = replace(grant.grant, ratified=tuple(grant.ratified(statements)))
    return replace(grant.signed, body=body)


class RoomRoster:
    """
    The members of a private room, as computed from its membership statements.

    The result depends only on the set of statements and on ``people``, not on the order
    of arrival. A *grant* is a statement that gives a person a role or removes them, and
    a *leave* is one with which a person leaves voluntarily.

    Args:
        roster: The last value that ``evaluate_room`` yields for the statements.
        statements: The valid statements by ID, in order of arrival.
        people: Supplies the devices.
        local_key: The key of this node. Its hosted devices count as local too.
        with_lapsed: The members as computed with the statements of devices since
            removed from the team, or None if there are no such statements.

    Attributes:
        roster: The roster, which includes the people who have left.
        decisions: For each current or removed person, the statement that is in force.
        leaves: For each membership that ended voluntarily, the statement that ended it.
        lapsed_endings: For each membership that was ended only by a device since
            removed from the team, the statement that ended it.
        members: The grant of each person who has not left and still has a device.
        local_grants: The latest grant of each local person who was ever invited.
    """

    def __init__(
        self,
        roster: TeamRoster,
        statements: Mapping[bytes, RoomStatement],
        people: People,
        local_key: AuthorKey,
        with_lapsed: RoomRoster | None = None,
    ) -> None:
        self.roster = roster
        self.statements = statements
        self._people = people
        self._local_key = local_key
        self._with_lapsed = (with_lapsed or self).statements
        self._removals: dict[PersonId, dict[MembershipId, RoomStatement]] = {}
        self._cutoffs: dict[bytes, dict[FeedId, tuple[Anchor, ...]]] = {}
        self.leaves = _first_leaves(statements.values())
        self.decisions = {
            person: statements[in_force[-1].id]
            for person, in_force in roster.in_force.items()
        }
        self.lapsed_endings: dict[MembershipId, RoomStatement] = {}
        if with_lapsed is not None:
            self._keep_ended(with_lapsed)
        self.members = {
            person: grant
            for person, grant in self.decisions.items()
            if not self._ending_of(grant) and grant.devices(people)
        }
        self._admins = admins_of(roster)

        ever_local = (with_lapsed or self)._grants_for(local_key)
        local = [
            item
            for item in ever_local
            if people.devices.hosted_device(item.person)
            or local_key in item.all_devices(people)
        ]
        # A grant that is still valid takes precedence over a lapsed one.
        self.local_grants = {
            item.person: self.members.get(item.person, item)
            for item in sorted(local, key=lambda item: item.id in statements)
        }
        self._earliest_starts = _earliest_starts(ever_local)

    def inherit(self, earlier: RoomRoster) -> None:
        """Copy everyone else's results from a roster without lapsed statements."""
        ids = self.statements
        people = {item.person for item in ids.values()}
        old = earlier.roster
        new = self.roster
        signers = {**(old.team.signers or {}), **(new.team.signers or {})}
        void = [item for item in old.void if item.statement.id not in ids]
        self.roster = replace(
            new,
            team=replace(new.team, signers=signers),
            people=_patched(old.people, people, new.people),
            in_force=_patched(old.in_force, people, new.in_force),
            counting=_patched(old.counting, ids, new.counting),
            retained=_patched(old.retained, ids, new.retained),
            void=tuple(sorted([*void, *new.void], key=lambda item: item.statement.id)),
        )
        self.statements = {**earlier.statements, **ids}
        self._with_lapsed = {**earlier.statements, **self._with_lapsed}
        self._admins = _patched(earlier._admins, ids, self._admins)
        self.decisions = _patched(earlier.decisions, people, self.decisions)
        self.members = _patched(earlier.members, people, self.members)
        self.leaves = earlier.leaves | self.leaves
        self.local_grants = earlier.local_grants | self.local_grants
        self._earliest_starts = earlier._earliest_starts | self._earliest_starts

    @cached_property
    def readers(self) -> set[AuthorKey]:
        """The devices of the members."""
        grants = self.members.values()
        return {device for grant in grants for device in grant.devices(self._people)}

    def role_of(self, person: PersonId) -> TeamRank | None:
        """
        Return a person's role in the room, or None if never invited or since removed.

        A person who left voluntarily still has a role until someone removes them.
        """
        on_roster = self.roster.people.get(person)
        return None if on_roster is None else on_roster.role

    def encryption_keys(self) -> Readers:
        """Return the public encryption keys of the members' devices."""
        keys: dict[AuthorKey, bytes] = {}
        for grant in self.members.values():
            keys.update(grant.encryption_keys(self._people))
        return keys

    def outranks(self, person: PersonId, other: PersonId) -> bool:
        """Return whether a person may invite, remove or change the role of another."""
        return (self.role_of(person) or 0) > (self.role_of(other) or TeamRank.MEMBER)

    def inviter_of(self, grant: RoomStatement) -> PersonId:
        """
        Return the person who invited the member whom a statement is about.

        For the room's creator, this is the creator.
        """
        invitation = self._with_lapsed.get(grant.invitation, grant)
        authority = invitation.grant.authority or b""
        return self._with_lapsed.get(authority, invitation).person

    def granted_start(self, grant: RoomStatement) -> int:
        """
        Return the order key of the earliest message that a member may read.

        ``grant`` is the statement that gave the member their role.
        """
        # An inviter cannot share more history than it has, even by backdating.
        limit = self._authority_of(grant).terms.history_start
        return max(grant.terms.history_start, limit)

    def may_read(self, person: PersonId) -> bool:
        """
        Return whether a local person may read the room.

        Every member may read the room. A person with a local device also keeps the
        history after leaving or being removed, unless someone else on this node has
        been in the room. The node may then have decrypted messages for that other
        person.
        """
        if person in self.members:
            return True
        is_alone = self._earliest_starts.keys() == {person}
        return is_alone and self._people.devices.has_local_device(person)

    def history_start(self, person: PersonId) -> int:
        """
        Return the order key from which a local member may read the history.

        Encryption keeps a node from reading what was sent before its invitation. The
        people on one node share its keys and its database, though, so this timestamp
        has to keep a newcomer from reading what the node decrypted for others. The
        result is 0 unless the node may have decrypted earlier messages for another
        person.
        """
        if person not in self.members:
            return 0
        start = self.granted_start(self.members[person])
        for other, earliest in self._earliest_starts.items() if start else ():
            if other != person and earliest < start:
                return start
        return 0

    def standing_of(self, grant: RoomStatement) -> Standing:
        """
        Return the status that decides which of a member's messages are valid.

        ``grant`` is the membership statement that the messages' key refers to. The
        status says whether it made the person an admin and, if that role or that
        membership has ended, which of their entries remain valid.
        """
        person = grant.person
        decision = self.decisions.get(person)
        if decision is None:
            return Standing(person=person, is_admin=False, cutoffs={})
        ending = self._ending_for(grant)
        appointment = self._admins.get(grant.id)
        standing = Standing(
            person=person,
            # A promotion may have lost to one from another of the founder's devices.
            is_admin=appointment is not None
            or (_is_admin_role(grant) and _is_admin_role(decision)),
            cutoffs=None,
            demotion=None if appointment is None else appointment.cutoffs,
        )
        if ending is None:
            return standing
        return standing._replace(
            cutoffs=self._cutoffs_of(ending),
            is_complete=all(
                id in self._with_lapsed for id in ending.terms.continuations
            ),
        )

    def _ending_for(self, grant: RoomStatement) -> RoomStatement | None:
        """Return the removal or leave that cuts off the messages under a grant."""
        decision = self.decisions.get(grant.person)
        if decision is None:
            return None
        ending = self._ending_of(decision)
        if grant.invitation == decision.invitation:
            return ending
        # Being invited back does not reveal what was sent after the removal.
        return self._past_ending_of(grant) or ending

    def tips_in(self, ending: RoomStatement) -> dict[AuthorKey, list[CutoffTip]]:
        """Return the cutoff tips in a removal or a leave, and in its continuations."""
        tips: dict[AuthorKey, list[CutoffTip]] = {}
        for part in ending.with_continuations(self._with_lapsed):
            for device, listed in part.terms.cutoffs.items():
                tips.setdefault(AuthorKey(device), []).extend(listed)
        return tips

    def _cutoffs_of(self, ending: RoomStatement) -> dict[FeedId, tuple[Anchor, ...]]:
        """Return ``tips_in`` by feed. The caller must not modify the result."""
        if ending.id not in self._cutoffs:
            cutoffs = self._cutoffs[ending.id] = {}
            for device, tips in self.tips_in(ending).items():
                cutoffs.update(anchors_by_feed(device, tips))
        return self._cutoffs[ending.id]

    def lapsed_removal_of(self, person: PersonId) -> RoomStatement | None:
        """
        Return a person's removal, if the device that signed it has since left the team.

        Such a statement is otherwise invalid, but the person stays out of the room.
        Returns None if the person was not removed in this way.
        """
        decision = self.decisions.get(person)
        ending = decision and self.lapsed_endings.get(decision.membership)
        return None if ending is None or ending.terms.is_leave else ending

    def _grants_for(self, node: AuthorKey) -> list[RoomStatement]:
        """Return the grants to the people who use or used a node, oldest first."""
        signers = self.roster.team.signers or {}
        people = {
            person
            for person, devices in signers.items()
            if node in map(self._people.devices.node_of, devices)
        }
        grants = [
            item
            for item in self.statements.values()
            if item.gives_role and item.person in people
        ]
        return sorted(grants, key=lambda item: (item.terms.order_key, item.id))

    def local_invitations_with_history(self) -> list[RoomStatement]:
        """Return this node's invitations with history, if neither party has left."""
        invitations = (
            self.statements.get(grant.invitation, grant)
            for grant in self.members.values()
        )
        return [
            item
            for item in invitations
            if item.terms.shares_history
            and self._people.devices.node_of(item.signed.signer) == self._local_key
            and item.person in self.members
            and self._is_current(self._authority_of(item))
        ]

    @cached_property
    def audience(self) -> bytes:
        """
        A hash of everything that decides which devices may have been given a key.

        The current readers are not enough. A person who was invited and removed again,
        or a device that was linked and unlinked, may have received the key with the
        history. They leave a statement or a former device behind. A new grant in the
        team's roster counts too, because it can drop a device without such a trace.
        """
        team = self._people.roster
        members = []
        for person, grant in sorted(self.members.items()):
            in_team = None if team is None else team.people.get(person)
            team_grant = None if in_team is None else in_team.grant
            members.append([team_grant, sorted(grant.all_devices(self._people))])
        statements = [sorted(self.statements), sorted(self._with_lapsed)]
        encoded = msgpack.encode([statements, members, sorted(self.readers)])
        return sha256(encoded).digest()

    def _is_current(self, grant: RoomStatement) -> bool:
        """Return whether the membership that a grant belongs to has not ended."""
        current = self.members.get(grant.person)
        return current is not None and current.membership == grant.membership

    def _authority_of(self, statement: RoomStatement) -> RoomStatement:
        return self.statements.get(statement.grant.authority or b"", statement)

    def _ending_of(self, decision: RoomStatement) -> RoomStatement | None:
        if decision.grant.role is None:
            return decision
        membership = decision.membership
        return self.leaves.get(membership) or self.lapsed_endings.get(membership)

    def _keep_ended(self, with_lapsed: RoomRoster) -> None:
        """
        Preserve the room removals signed by a device that has since left the team.

        The same applies to people who left the room from such a device. ``with_lapsed``
        is the member list computed as if those devices' statements were still valid.
        """
        for person, grant in self.decisions.items():
            if self._ending_of(grant) or person in with_lapsed.members:
                continue
            ending = with_lapsed._past_ending_of(grant)
            if ending is None and grant.grant.rank is TeamRank.ADMIN:
                # The inviter may be an admin whose own removal was signed by a device
                # that has left the team. That admin is back on the roster, and could
                # otherwise invite an accomplice.
                ending = with_lapsed._past_ending_of(self._authority_of(grant))
            if ending is not None:
                self.lapsed_endings[grant.membership] = ending

    def _past_ending_of(self, grant: RoomStatement) -> RoomStatement | None:
        """
        Return the statement that ended a given membership, or None if there is none.

        The statement is either a removal or the member's own notice of leaving.
        """
        if grant.person not in self.decisions:
            return None
        removal = self._replaced_removals(grant.person).get(grant.membership)
        return removal or self.leaves.get(grant.membership)

    def _replaced_removals(self, person: PersonId) -> dict[MembershipId, RoomStatement]:
        """
        Map each of a person's past room memberships to the removal that ended it.

        The search starts at the person's current statement, and follows each statement
        to the earlier statements that it replaced.

        Only these removals are trusted. Any other may have been signed by someone who
        did not outrank the person.
        """
        if person in self._removals:
            return self._removals[person]
        removals = self._removals[person] = {}
        pending = [self.decisions[person]]
        seen = set()
        while pending:
            statement = pending.pop()
            if statement.grant.role is None:
                removals.setdefault(statement.membership, statement)
            for id in statement.grant.replaces:
                is_relevant = id in self.roster.counting and id not in seen
                if is_relevant and self.statements[id].person == person:
                    seen.add(id)
                    pending.append(self.statements[id])
        return removals


def _patched(
    old: Mapping[_K, _V], keys: Iterable[_K], new: Mapping[_K, _V]
) -> dict[_K, _V]:
    """Return ``old``, with the entries for some keys as they are in ``new``."""
    result = {**old, **new}
    for key in set(keys) - new.keys():
        result.pop(key, None)
    return result


def _first_leaves(
    statements: Iterable[RoomStatement],
) -> dict[MembershipId, RoomStatement]:
    """Return each membership's first leave. A later one could list later messages."""
    leaves: dict[MembershipId, RoomStatement] = {}
    for item in statements:
        if item.terms.is_leave and not item.terms.is_continuation:
            leaves.setdefault(item.membership, item)
    return leaves


def _is_admin_role(statement: RoomStatement) -> bool:
    return statement.grant.role in (TeamRank.ADMIN, TeamRank.OWNER)


def _earliest_starts(grants: list[RoomStatement]) -> dict[PersonId, int]:
    """
    Return how far back each person's room keys may be able to decrypt messages.

    Each value is an order key.
    """
    starts: dict[PersonId, int] = {}
    for grant in grants:
        terms = grant.terms
        # Shared keys can be older than the membership of whoever shared them.
        has_shared_keys = (
            not terms.invitation and terms.history_start != terms.order_key
        )
        start = 0 if has_shared_keys else terms.history_start
        starts[grant.person] = min(start, starts.get(grant.person, start))
    return starts
