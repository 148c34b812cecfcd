"""
The events and effects of the state machine that hands keys over.

Those that concern a subscription are tagged, because they can cross into a child
process.
"""

from collections.abc import Sequence

from msgspec import Struct

from gossipchat.cluster import effects as shared
from gossipchat.cluster.kv.events import FlushExpected, FlushRequest
from gossipchat.cluster.membership.events import ShareRecords, TagsRequest
from gossipchat.cluster.requests.events import InternalInput, Submitted, Tags

OVERDUE_COUNTER = "handover.overdue"

# --- From the program -----------------------------------------------------------------


class Follow(Struct, frozen=True, tag=True):
    """Begin a subscription."""

    subscription: int
    keys: tuple[bytes, ...]
    tags: Tags = ()
    min_members: int = 1


class Unfollow(Struct, frozen=True, tag=True):
    """End a subscription, and release its keys at once."""

    subscription: int


class ItemsFinished(Struct, frozen=True, tag=True):
    """The program has finished with a number of ``KeysMoved``, and wants the next."""

    subscription: int
    count: int


class TakeWork(Struct, frozen=True, tag=True):
    """The member has joined, so it may own keys."""


Command = Follow | Unfollow | ItemsFinished | TakeWork


class Commands(Struct, frozen=True):
    """What the program has done since the last turn."""

    items: Sequence[Command]


class ConfirmListing(Struct, frozen=True):
    """Count the member's view as out of date until another member lists this run."""

    timeout: float


Event = Commands | ConfirmListing | InternalInput

# --- For the program ------------------------------------------------------------------


class KeysMoved(Struct, frozen=True, tag=True):
    """The next item of a subscription."""

    subscription: int
    gained: frozenset[bytes] = frozenset()
    lost: frozenset[bytes] = frozenset()
    taken: frozenset[bytes] = frozenset()


class KeysGranted(Struct, frozen=True, tag=True):
    """The keys of a subscription for which ``owns`` is true from now on."""

    subscription: int
    keys: frozenset[bytes]


class FollowEnded(Struct, frozen=True, tag=True):
    """The member is draining, and has released the last key of a subscription."""

    subscription: int


class ViewCurrent(Struct, frozen=True, tag=True):
    """The member's view counts as current until a time, unless this is repeated."""

    until: float


News = KeysMoved | KeysGranted | FollowEnded | ViewCurrent


class HandoverFailed(Struct, frozen=True):
    """Keys have moved, or will move, without all steps of the handover."""

    reason: str


Effect = (
    News
    | HandoverFailed
    | Submitted
    | ShareRecords
    | TagsRequest
    | FlushExpected
    | FlushRequest
    | shared.StartTimer
    | shared.Count
)
