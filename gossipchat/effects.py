"""
Events and effects that membership, replication and chat share.

Each of them is a machine: ``handle(event, now) -> list[Effect]``. What only one of them
knows is in its own ``events`` file. Here is what all need, and what they say to each
other: an effect of one that ``gossipchat.peer`` hands to another as an event.
"""

from collections.abc import Callable, Hashable
from typing import Any, NamedTuple, TypeVar

from msgspec import Struct

from gossipchat.log.batch import Batch
from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.wire.frames import MembershipFrame

Follows = TypeVar("Follows")


class Moment(NamedTuple):
    """When something happened, on both clocks."""

    now: float
    """Seconds on a clock that only goes forward (monotonic; no zero point)."""
    wall_ms: int
    """Milliseconds since 1970 UTC by the machine's clock, right or wrong."""


class StartTimer(Struct, frozen=True):
    """
    Effect: answer with ``TimerFired(key)`` in *delay* seconds.

    Timers are not cancelled: *key* says what the timer was for (a sequence
    number, an incarnation), so a late one finds nothing to do.
    """

    key: Hashable
    delay: float


class TimerFired(Struct, frozen=True):
    """Event: the timer *key* is due."""

    key: Hashable


class Stalled(Struct, frozen=True):
    """Event: this process did not run for *gap* seconds; its sockets are empty now."""

    gap: float


class Notify(Struct, frozen=True):
    """Effect: tell those who watch that *happening* came to pass (a frozen value)."""

    event: object


class RequestCompleted(Struct, frozen=True):
    """Effect: what came of the request *ask*. Each gets this once, or ``Declined``."""

    request_id: Hashable
    result: Any


class RequestRejected(Struct, frozen=True):
    """Effect: nothing came of it; *why* is a sentence for people."""

    request_id: Hashable
    reason: str
    retry_after: float | None = None
    """Seconds after which it would be taken; None: nobody knows."""


class HandlingFailed(Struct, frozen=True):
    """
    Happening: handling *what*, one of several things that the network brought together,
    raised *problem*. It is dropped; what follows from the others stands.
    """

    item: object
    exc: Exception


class Count(Struct, frozen=True):
    """Effect: add *by* to the counter *what* (``dropped.vsn``, ``probes.failed``)."""

    name: str
    amount: int = 1


# --- for all three machines -----------------------------------------------------------


class Started(Struct, frozen=True):
    """Event: the store is open and the ports are bound."""


class LeaveRequest(Struct, frozen=True):
    """Event: this node leaves, on purpose."""


# --- what membership says to the others -----------------------------------------------


class MemberIdentified(Struct, frozen=True):
    """
    The member *name* has the identity *key*, or is otherwise than before.

    *reachable*: it lives, as far as is known. *left*: it is gone on purpose. *has_log*:
    it keeps what people say.
    """

    name: NodeName
    key: AuthorKey
    address: Address
    reachable: bool = True
    left: bool = False
    has_log: bool = True


class MemberForgotten(Struct, frozen=True):
    """The member *name* is remembered no more."""

    name: NodeName


class WarningRaised(Struct, frozen=True):
    """Something about *member* that a person should know, in one sentence."""

    member: NodeName
    message: str
    kind: str = ""
    """Which warning; empty: it is never over."""


class WarningCleared(Struct, frozen=True):
    """What ``Warned`` with that *kind* said of *member* is no longer so."""

    member: NodeName
    kind: str


class RoundTrip(Struct, frozen=True):
    """The member *peer* has answered a ping within so many *seconds*."""

    peer: AuthorKey
    seconds: float


class WantLink(Struct, frozen=True):
    """Make a link to *peer* at once, if there is none; ``LinkMade`` may follow."""

    peer: AuthorKey
    address: Address


class SendOverLinks(Struct, frozen=True):
    """Say *frame* over the links to *to* (empty: all of them) but not to *but*."""

    frame: MembershipFrame
    to: tuple[AuthorKey, ...] = ()
    exclude: AuthorKey | None = None


# --- what replication says to the others ----------------------------------------------


class LinkMade(Struct, frozen=True):
    """There is a link to *peer*, a first or a newer one."""

    peer: AuthorKey


class LinkLost(Struct, frozen=True):
    """
    The link to *peer* ended. *reason*: of its CLOSE frame; None: it ended without a
    word, so the process at its far end may be gone.
    """

    peer: AuthorKey
    reason: str | None = None


class BatchesArrived(Struct, frozen=True):
    """
    Runs of others, their seals checked, their place in the chain known to be free.

    Chat writes them, and answers with ``Kept`` or ``BatchesNotPersisted``.
    """

    batches: tuple[Batch, ...]


class RegisterChanged(Struct, frozen=True):
    """The last run of a register (``log.feed``); or one of ours that we don't hold."""

    feed: FeedId
    batch: Batch | None
    """None: it had to make room."""


class Rename(Struct, frozen=True):
    """
    What is kept of *old* from entry *first* on, up to the next gap, is *new* now.

    Only if the run that begins there ends with the hash *tip* or, where that is not
    given, comes after *prev*: otherwise nothing is to be done.
    """

    old: FeedId
    new: FeedId
    first: int
    prev: bytes
    tip: bytes | None = None


# --- what chat says to replication ----------------------------------------------------


class Publish(Struct, frozen=True):
    """An own run is on disk, or is a register: let it travel."""

    batch: Batch


class Gap(NamedTuple):
    """Entries *first* to *last* of *feed* are lacking here, and others have them."""

    feed: FeedId
    first: int
    last: int


class BackfillRequest(Struct, frozen=True):
    """Somebody waits to read what stands at the newer end of each of *holes*."""

    gaps: tuple[Gap, ...]


class BatchesPersisted(Struct, frozen=True):
    """Runs that ``BatchesArrived`` brought are on disk."""

    batches: tuple[Batch, ...]


class BatchesNotPersisted(Struct, frozen=True):
    """They are not (the disk is full or failing): as if they had never come."""

    batches: tuple[Batch, ...]


def guarded(
    what: object, follow: Callable[[], list[Follows]]
) -> list[Follows | Notify]:
    """What follows from *what*, one of several; or that *follow* has raised."""
    try:
        return [*follow()]
    except Exception as problem:
        return [Notify(HandlingFailed(what, problem))]
