"""How a person's ID is derived, and the description that clients show."""

from enum import StrEnum
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, NewType

from msgspec import Meta, Struct

from gossipchat.base.types import AuthorKey, PersonId

AccountId = NewType("AccountId", str)
"""Distinguishes the people who use one node. It is random and never reused."""

OWNER = AccountId("")
"""The account of the node's own person."""

CheckedPersonId = Annotated[PersonId, Meta(pattern=r"^[0-9a-f]{32}\Z")]
"""A ``PersonId`` in a struct that is decoded from untrusted input."""

CheckedAccountId = Annotated[AccountId, Meta(pattern=r"^[0-9a-f]{0,32}\Z")]
"""An ``AccountId`` in a struct that is decoded from untrusted input."""

_ID_DOMAIN = b"gossipchat person 1\0"


class PersonKind(StrEnum):
    """How a person is connected to the cluster."""

    OWNER = "owner"
    """The person runs a node, or is on a team's roster."""
    BOT = "bot"
    """A program that a node's owner runs under a name of its own."""
    SERVER = "server"
    """Not a person, but a team's server. It is never listed among the people, and its
    name cannot be used as a nick."""


class Role(StrEnum):
    """A person's role in a team."""

    OWNER = "owner"
    ADMIN = "admin"
    MEMBER = "member"


class Person(Struct, frozen=True, kw_only=True):
    """A person, as this node currently knows them. Only ``id`` is permanent."""

    id: PersonId
    handle: str
    """The handle that the person has claimed."""
    nick: str
    """The name to show and to type: the handle, with a suffix such as ``~1a2b`` unless
    the handle belongs to this person alone. No two people have the same nick."""
    name: str = ""
    """The display name, such as "Cara Jones", or empty if there is none."""
    kind: PersonKind = PersonKind.OWNER
    devices: tuple[AuthorKey, ...] = ()
    """The devices that can sign for the person and read their direct messages."""
    primary_device: AuthorKey | None = None
    """In a team, the device that signs the person's changes to the roster."""
    role: Role | None = None
    """The person's role, or None if they are not on a team's roster."""
    is_removed: bool = False
    """Whether the person was removed from the team, or is a bot that was removed by
    itself or with its device. Their messages remain."""
    has_changed_key: bool = False
    """Whether this node previously knew the handle with a different identity key, and
    the node's owner has not yet accepted the new key."""
    confirmed_by: tuple[PersonId, ...] = ()
    """The other local people who have accepted the changed key for themselves."""
    admin_sign_ins: int = 0
    """How many sign-in links admins have created for the person."""

    def is_unconfirmed_by(self, reader: PersonId) -> bool:
        """Return whether a local person has yet to accept this person's changed key."""
        return self.has_changed_key and reader not in (self.id, *self.confirmed_by)

    def is_new_holder_for(self, reader: PersonId) -> bool:
        """Return whether a reader may mistake this person for an earlier one."""
        has_bare_nick = self.nick == self.handle and not self.is_removed
        return has_bare_nick and self.is_unconfirmed_by(reader)


class PersonChanged(Struct, frozen=True):
    """
    A notification that a person is new, or that details such as their nick changed.
    """

    person: Person


class ServerChanged(Struct, frozen=True):
    """A notification that a server has joined, left or announced something new."""

    id: PersonId


# Cached because the ID is derived for every message, and few people write at a time.
@lru_cache(maxsize=4096)
def person_id(device: AuthorKey, account: AccountId) -> PersonId:
    """
    Return the ID of the person who uses an account on a device.

    An entry names only the account, and its signature proves the device. A node
    therefore cannot write as a person on another node. In a team, a person keeps the ID
    of their first device, and the roster says which other devices write for them.
    """
    digest = sha256(_ID_DOMAIN + device + account.encode())
    return PersonId(digest.hexdigest()[:32])
