"""The state of a team that survives a restart."""

from msgspec import Struct

from gossipchat.base.types import AuthorKey, PersonId


class StoredTeam(Struct, frozen=True, kw_only=True):
    """Everything that a device needs to start as a member of a team."""

    recovery_public_key: AuthorKey
    """The public half of the recovery key, from which the team's ID is derived."""
    person: PersonId
    """The person whom this device belongs to."""
    statements: tuple[bytes, ...]
    """Encoded roster statements, including those that admit this device."""
    keys: tuple[bytes, ...] = ()
    """Encoded cluster keys with their signatures. A node without a usable key creates
    one, or receives one over its first link."""
    arrivals: dict[bytes, int] = {}
    """When each statement reached this device, in Unix milliseconds, by ID. The
    statements that came with the invitation have no time."""

    def __repr__(self) -> str:
        return f"StoredTeam(person={self.person!r}, {len(self.statements)} statements)"


class TeamRevision(Struct, frozen=True, kw_only=True):
    """A team's state, numbered so that older state never overwrites newer state."""

    number: int
    """Counts up from 1 each time that the node runs. It is not stored."""
    stored: StoredTeam
