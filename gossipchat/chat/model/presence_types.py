"""The values and events that describe who is online."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct

from gossipchat.base.types import NodeName, PersonId
from gossipchat.chat.team.person import OWNER, CheckedAccountId


class SessionState(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A person's state in one client, or the combined state of all of their clients."""

    away: str | None = None
    """The away message, or None if the person is not away."""


class Profile(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The body of a ``presence`` entry: the state of one account on a node."""

    account: CheckedAccountId = OWNER
    state: SessionState | None = None
    """None if the person has gone offline."""
    since_ms: Annotated[int, Meta(ge=0, le=2**53)] = 0


class Presence(SessionState, frozen=True, kw_only=True):
    """The state of a person who is online. Each change is reported in a ``Notify``."""

    person: PersonId
    node: NodeName
    """The person's reachable device that has been online the longest."""
    since_ms: int = 0
    """The time at which the person came online, according to their node's clock."""
    reachable: bool = True
    """Whether this node considers the person's node alive."""
    online: bool = True
    """False in the notification that the person has gone offline."""


class SessionsChanged(Struct, frozen=True, kw_only=True):
    """
    The sessions of a local person have changed. With none, the person goes offline.

    The caller has checked each session with ``PresenceTable.validate_session``.
    """

    person: PersonId
    sessions: Sequence[SessionState] = ()


class PeopleEdited(Struct, frozen=True):
    """
    A local user has changed ``People``. The changes must be persisted and published.
    """
