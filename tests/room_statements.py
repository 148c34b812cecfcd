"""Sign statements for private rooms as a modified node could, without any checks."""

from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core.room_roster import (
    AccountHost,
    RoomChange,
    RoomStatement,
    RoomTerms,
    new_room,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.chat.team.roster.statements import (
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
    public_key_of,
)
from tests.ciphers import published_key_of


def sign_statement(
    key: Ed25519PrivateKey, room: bytes, terms: RoomTerms, **fields: Any
) -> RoomStatement:
    """Sign a private room's membership change, a ``RosterGrant`` with these fields."""
    grant = RosterGrant(terms=msgpack.encode(terms), **fields)
    team = Team(id=room, root_keys=frozenset(), signers={})
    signed = RosterStatement.sign(team, key, grant)
    return RoomStatement(signed=signed, grant=grant, terms=terms)


def create_room(key: Ed25519PrivateKey, nonce: bytes) -> RoomStatement:
    """Sign the first statement of a room in a shared-key cluster."""
    device = public_key_of(key)
    creator = person_id(device, OWNER)
    return sign_statement(
        key,
        new_room(People(device), creator, nonce).id,
        RoomTerms(host=AccountHost(device, OWNER, published_key_of(key)), nonce=nonce),
        authority=None,
        rank=TeamRank.ROOT,
        person=creator,
        role=TeamRank.OWNER,
    )


def sign_under(
    key: Ed25519PrivateKey,
    holder: RoomStatement,
    device: AuthorKey,
    role: TeamRank | None,
    *,
    person: PersonId | None = None,
    grant_fields: dict[str, Any] | None = None,
    **terms: Any,
) -> RoomStatement:
    """
    Sign a *grant*, a statement that sets a person's role in a private room.

    Args:
        key: The signer's key.
        holder: The earlier grant that the signer cites as its authority.
        device: The device of the person whose role is set.
        role: That person's new role, or None for a removal or a leave.
        person: The person's ID, if it is not derived from the device.
        grant_fields: Fields of the ``RosterGrant`` that override the defaults.
        terms: Fields of the ``RoomTerms``.
    """
    fields = {
        "authority": StatementId(holder.id),
        "rank": max(holder.grant.role or TeamRank.ADMIN, TeamRank.ADMIN),
        "person": person or person_id(device, OWNER),
        "role": role,
    }
    return sign_statement(
        key,
        holder.signed.team_id,
        RoomTerms(**{"host": AccountHost(device, OWNER), **terms}),
        **fields | (grant_fields or {}),
    )


def entry_of(statement: RoomStatement) -> EntryDraft:
    """Wrap a private room's membership statement in a log entry."""
    signed = statement.signed
    change = RoomChange(room=signed.team_id, statement=signed.encoded)
    return EntryDraft(EntryKind.ROOM_CHANGE, msgpack.encode(change))
