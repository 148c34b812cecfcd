"""The log entries that publish people's names, and a node's record of each person."""

from __future__ import annotations

from hashlib import sha256
from typing import Annotated

from msgspec import DecodeError, Meta, Struct, msgpack

from gossipchat.base.errors import UsageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.room_names import MAX_ROOM_CHARACTERS
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.identity.handles import validate_display_name, validate_handle
from gossipchat.chat.team.person import (
    OWNER,
    CheckedAccountId,
    CheckedPersonId,
    PersonKind,
    person_id,
)

MAX_STATEMENT_NUMBER = 2**53

MAX_FORMER_DEVICE_NUMBER = MAX_STATEMENT_NUMBER // 2
"""The highest version number of a name statement that stays valid after its device is
removed from the team. A thief's statement can survive the removal, so the higher
numbers are reserved for the real person to override it."""

MAX_SERVER_WARNINGS = 8
MAX_SERVER_TEXT_CHARACTERS = 500
MAX_FAILING_PUSH = 32
MAX_WEBHOOKS_PER_BOT = 32

_RoomName = Annotated[str, Meta(max_length=MAX_ROOM_CHARACTERS + 1)]
_ServerText = Annotated[str, Meta(max_length=MAX_SERVER_TEXT_CHARACTERS)]


class ServerProfile(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a server tells its team about itself. The texts have not been validated."""

    address: _ServerText = ""
    """The ``HOST:PORT`` for cluster traffic, with the server's domain if it has one."""
    web_url: _ServerText = ""
    """The public address of its web UI, if it has one."""
    warnings: Annotated[
        tuple[_ServerText, ...], Meta(max_length=MAX_SERVER_WARNINGS)
    ] = ()
    """Problems for the team's admins to fix."""
    failing_push: Annotated[
        tuple[CheckedPersonId, ...], Meta(max_length=MAX_FAILING_PUSH)
    ] = ()
    """The people whose phones it cannot notify, so that their computers can say so."""


class AnnouncedWebhook(Struct, frozen=True, kw_only=True, array_like=True):
    """What other nodes know about a webhook. The texts have not been validated."""

    id: Annotated[str, Meta(max_length=16)]
    room: _RoomName
    """Empty for a private room, whose members see the bot among them."""


class NameStatement(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The body of a ``person`` log entry, which announces a person's handle and name.
    """

    account: CheckedAccountId = OWNER
    person: CheckedPersonId | None = None
    """The person whom the signing device belongs to, if it is a linked device."""
    number: Annotated[int, Meta(ge=0, le=MAX_STATEMENT_NUMBER)]
    """The statement's version number, which increases with every change. It is 0 if the
    handle is a default that nobody has chosen."""
    handle: str
    name: str = ""
    kind: PersonKind = PersonKind.OWNER
    is_renamed: bool = False
    """Whether the handle differs from the one that the person started with."""
    is_removed: bool = False
    encryption_key: SignedEncryptionKey | None = None
    """Outside a team, the encryption key of the signing device."""
    admin_sign_ins: Annotated[int, Meta(ge=0, le=MAX_STATEMENT_NUMBER)] = 0
    """How often an admin has been given a way to sign in as this hosted person."""
    server: ServerProfile | None = None
    """For the kind ``SERVER``, which has a profile instead of a name."""
    webhooks: Annotated[
        tuple[AnnouncedWebhook, ...], Meta(max_length=MAX_WEBHOOKS_PER_BOT)
    ] = ()
    """The webhooks that post as this bot."""

    def encode(self) -> bytes:
        """Return the statement as the body of an entry."""
        return msgpack.encode(self)

    @classmethod
    def decode(cls, body: bytes) -> NameStatement | None:
        """Decode the body of an entry, or return None if it is invalid."""
        try:
            statement = msgpack.decode(body, type=cls)
            is_normalized = (
                validate_handle(statement.handle) == statement.handle
                and validate_display_name(statement.name) == statement.name
            )
        except (DecodeError, UsageError, ValueError, RecursionError):
            return None
        # Only the owner's account can be of the kind ``OWNER``. Otherwise, one node
        # could claim any number of handles with an owner's priority.
        is_owner = statement.kind in (PersonKind.OWNER, PersonKind.SERVER)
        if is_owner != (statement.account == OWNER):
            return None
        return statement if is_normalized else None

    def supersedes(self, other: NameStatement) -> bool:
        """
        Return whether this statement of a person's name overrides another.

        The higher number wins, and the lower hash breaks a tie.
        """
        if self.number != other.number:
            return self.number > other.number
        if self == other:
            return False  # Devices repeat their statement every hour.
        return sha256(self.encode()).digest() < sha256(other.encode()).digest()


class DeviceVersion(Struct, frozen=True, kw_only=True):
    """The version of gossipchat that a device named in its latest introduction."""

    version: str
    entry: EntryId
    order_key: int


class PersonRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    A person's latest name statement, and what this node has observed about them.

    Records are persisted, so the field names are part of the storage format.
    """

    device: AuthorKey
    """The device that signed the statement. A person on a team's roster who has made no
    statement yet gets one with number 0, attributed to their first device."""
    statement: NameStatement
    first_seen: int
    """The person's position in the order in which this node learned of people."""
    former_handles: tuple[str, ...] = ()
    """The person's last few undisputed handles, oldest first."""
    has_changed_key: bool = False
    confirmed_by: tuple[PersonId, ...] = ()
    """The local people, other than the owner, who have accepted the changed key."""
    accepted: int = 0
    """When this node's user accepted the person's key, as the value of a counter that
    increases with each acceptance. It is 0 if the key was never accepted."""
    configured_handle: str | None = None
    """For this node's owner, the value of ``--nick`` at the latest start."""
    entry: EntryId | None = None
    """The latest entry that contains the statement. Outside a team, it is recorded only
    for local people."""
    device_names: dict[AuthorKey, str] = {}
    """In a team, the last known member name of each of the person's devices."""
    device_versions: dict[AuthorKey, DeviceVersion] = {}

    @property
    def id(self) -> PersonId:
        """The person's permanent ID."""
        statement = self.statement
        if statement.account == OWNER and statement.person is not None:
            return statement.person
        return person_id(self.device, statement.account)


class PersistPeople(Struct, frozen=True, kw_only=True):
    """Ask storage to save some records and to delete others."""

    records: tuple[PersonRecord, ...] = ()
    unloaded: tuple[PersonRecord, ...] = ()
    """Records that are saved, but are no longer loaded at startup."""
    forgotten: tuple[PersonId, ...] = ()
