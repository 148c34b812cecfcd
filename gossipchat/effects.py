"""
Events and effects that membership, replication and chat share.

Each of them is a machine: ``handle(event, now) -> list[Effect]``. What only one of them
knows is in its own ``events`` file. Here is what all need, and what they say to each
other: an effect of one that ``gossipchat.peer`` hands to another as an event.
"""

from collections.abc import Callable, Hashable
from typing import Any, NamedTuple, TypeVar

from msgspec import Struct

from gossipchat.log.run import Run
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

    happening: object


class Answered(Struct, frozen=True):
    """Effect: what came of the request *ask*. Each gets this once, or ``Declined``."""

    ask: Hashable
    outcome: Any


class Declined(Struct, frozen=True):
    """Effect: nothing came of it; *why* is a sentence for people."""

    ask: Hashable
    why: str
    retry_after: float | None = None
    """Seconds after which it would be taken; None: nobody knows."""


class HandlingFailed(Struct, frozen=True):
    """
    Happening: handling *what*, one of several things that the network brought together,
    raised *problem*. It is dropped; what follows from the others stands.
    """

    what: object
    problem: Exception


class Count(Struct, frozen=True):
    """Effect: add *by* to the counter *what* (``dropped.vsn``, ``probes.failed``)."""

    what: str
    by: int = 1


# --- for all three machines -----------------------------------------------------------


class Started(Struct, frozen=True):
    """Event: the store is open and the ports are bound."""


class LeaveAsked(Struct, frozen=True):
    """Event: this node leaves, on purpose."""


# --- what membership says to the others -----------------------------------------------


class MemberNamed(Struct, frozen=True):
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


class Warned(Struct, frozen=True):
    """Something about *member* that a person should know, in one sentence."""

    member: NodeName
    what: str
    kind: str = ""
    """Which warning; empty: it is never over."""


class WarningOver(Struct, frozen=True):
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
    but: AuthorKey | None = None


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


class RunsArrived(Struct, frozen=True):
    """
    Runs of others, their seals checked, their place in the chain known to be free.

    Chat writes them, and answers with ``Kept`` or ``NotKept``.
    """

    runs: tuple[Run, ...]


class RegisterChanged(Struct, frozen=True):
    """The last run of a register (``log.feed``); or one of ours that we don't hold."""

    feed: FeedId
    run: Run | None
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

    run: Run


class Hole(NamedTuple):
    """Entries *first* to *last* of *feed* are lacking here, and others have them."""

    feed: FeedId
    first: int
    last: int


class HolesWanted(Struct, frozen=True):
    """Somebody waits to read what stands at the newer end of each of *holes*."""

    holes: tuple[Hole, ...]


class Kept(Struct, frozen=True):
    """Runs that ``RunsArrived`` brought are on disk."""

    runs: tuple[Run, ...]


class NotKept(Struct, frozen=True):
    """They are not (the disk is full or failing): as if they had never come."""

    runs: tuple[Run, ...]


def guarded(
    what: object, follow: Callable[[], list[Follows]]
) -> list[Follows | Notify]:
    """What follows from *what*, one of several; or that *follow* has raised."""
    try:
        return [*follow()]
    except Exception as problem:
        return [Notify(HandlingFailed(what, problem))]
