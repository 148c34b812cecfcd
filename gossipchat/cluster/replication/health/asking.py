"""
The asking side of a delivery check: have one member confirm our entries.

The member confirms each change to our inventory once, so an idle cluster sends nothing.
A question lists the feeds that changed most recently. If the unconfirmed ones do not
all fit, as after a restart, a digest of the whole inventory is tried first.

A question is repeated at every check until it is confirmed. If it goes unanswered, it
also takes the other paths that pings take: over TCP, and through the helper that
membership finds when it is told of the silence.
"""

from collections.abc import Iterator
from enum import Enum, auto
from itertools import starmap

from msgspec import Struct

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.membership.member_list import ListedMember
from gossipchat.cluster.replication.events import LinkFault
from gossipchat.cluster.replication.health.timing import CHECK_INTERVAL, MAX_SILENCE
from gossipchat.cluster.replication.inventory import Inventory
from gossipchat.cluster.wire.datagrams import (
    MAX_OFFERED_RANGES,
    DeliveryAnswer,
    DeliveryQuestion,
)
from gossipchat.cluster.wire.frames import FeedRanges

MAX_RANGES_PER_OFFER = 4
"""Number of a feed's newest ranges that a question lists."""

MAX_CONFIRMED_RANGES = 4
"""Number of separate ranges of confirmed changes that are remembered for a member. The
changes in the others are confirmed again."""


class Asking(Enum):
    """The state of our question to a member."""

    IDLE = auto()
    """No question is open."""
    ASKED = auto()
    """The question has been sent since the last check, and awaits its answer."""
    ANSWERED = auto()
    """The member has answered that it lacks entries. The next check asks again."""
    SILENT = auto()
    """The question has gone unanswered for a check or more."""
    ABANDONED = auto()
    """The member was silent for ``MAX_SILENCE``, and must wait for its next turn. This
    bounds the traffic to silent members in a large cluster."""


class CheckHistory(Struct, kw_only=True):
    """What this node remembers about a live member between two questions."""

    key: AuthorKey
    member: ListedMember
    last_turn: int
    """The number of the check that last started a question."""
    session: int | None = None
    """Identifies the member's process."""
    confirmed: Ranges = NO_RANGES
    """The changes to our inventory whose entries the member is known to have."""

    def note_session(self, session: int) -> None:
        """Ask about everything again after a restart, which may have lost entries."""
        if session != self.session:
            self.session = session
            self.confirmed = NO_RANGES


class _Subject(Struct, frozen=True, kw_only=True):
    """What a question is about: either some entries, or a digest."""

    changes: Ranges = NO_RANGES
    """The changes to our inventory that the member confirms if it lacks nothing."""
    offers: dict[FeedId, Ranges] = {}
    digest: bytes = b""


_NO_SUBJECT = _Subject()


class AskingSide:
    """
    Ask one member whether it has our entries.

    Attributes:
        state: The state of the question.
        answer: The member's latest report of a wait for our entries, if any.
        silent_seconds: How long our questions have gone unanswered.
        is_indirect: Whether the question needs other paths besides the direct one.
    """

    def __init__(
        self, inventory: Inventory, history: CheckHistory, serials: Iterator[int]
    ) -> None:
        """Start without a question. ``serials`` numbers all of our questions."""
        self.state = Asking.IDLE
        self.answer: DeliveryAnswer | None = None
        self.silent_seconds = 0.0
        self.is_indirect = False
        self._inventory = inventory
        self._history = history
        self._subject = _NO_SUBJECT
        self._serials = serials
        self._serial = 0
        self._first_serial = 0
        """The serial number that the open question had before it was ever renewed."""

    @property
    def is_open(self) -> bool:
        """Whether there is a question to send."""
        return self.state not in (Asking.IDLE, Asking.ABANDONED)

    def has_unconfirmed_entries(self) -> bool:
        """Return whether we have entries that the member may lack."""
        return any(self._unconfirmed_feeds(self._history.confirmed))

    def start(self) -> None:
        """Open a question about everything that the member has not confirmed."""
        inventory = self._inventory
        subject = self._list_entries()
        covered = self._history.confirmed.union(subject.changes)
        # A matching digest would also tell the member that its entries are on our disk.
        if covered.prefix < inventory.last_change and not inventory.cache.pending:
            changes = span(1, inventory.last_change)
            subject = _Subject(changes=changes, digest=inventory.digest())
        self._open(subject)

    def question(self, session: int, fault: LinkFault) -> DeliveryQuestion:
        """Build the datagram for the open question."""
        return DeliveryQuestion(
            session=session,
            serial=self._serial,
            digest=self._subject.digest,
            offers=tuple(starmap(FeedRanges.of, self._subject.offers.items())),
            fault=fault.value,
            is_indirect=self.is_indirect,
        )

    def check(self) -> None:
        """Account for the time since the last check, and keep the question true."""
        if not self.is_open:
            return
        if self.state is Asking.ANSWERED:
            self.state = Asking.ASKED
        else:
            self._count_silence()
        if self._has_deleted_an_offer():
            # The member must not wait for entries that we cannot send. It keeps its
            # time for the newer ones, or a flow that expires quickly would never warn.
            self._subject = self._list_entries()
            self._serial = next(self._serials)

    def expects(self, answer: DeliveryAnswer) -> bool:
        """Return whether an answer belongs to the open question."""
        return self.is_open and self._first_serial <= answer.serial <= self._serial

    def receive(self, answer: DeliveryAnswer) -> None:
        """
        Handle an expected answer.

        If the state is ``ASKED`` afterward, a follow-up question is ready to be sent.
        """
        self.silent_seconds = 0.0
        subject = self._subject
        is_confirmed = answer.has_all and answer.serial == self._serial
        if is_confirmed and answer.seconds:
            # The member's wait has ended without real progress, because the entries
            # expired or were short enough to slip through. Newer ones may be stuck.
            self._record_confirmed(subject.changes)
            self._open(self._list_entries(after=subject.changes.highest))
            self.answer = answer
        elif is_confirmed:
            self.confirm(subject.changes)
        elif subject.digest:
            self._open(self._list_entries())
        else:
            self.state = Asking.ANSWERED
            self.answer = answer

    def confirm(self, changes: Ranges) -> None:
        """Record that the member has the entries of some changes, and stop asking."""
        self._record_confirmed(changes)
        self.state = Asking.IDLE
        self.answer = None
        self.silent_seconds = 0.0
        self.is_indirect = False

    def _open(self, subject: _Subject) -> None:
        self.state = Asking.ASKED
        self._subject = subject
        self._serial = next(self._serials)
        self._first_serial = self._serial

    def _count_silence(self) -> None:
        self.state = Asking.SILENT
        self.is_indirect = True
        self.silent_seconds += CHECK_INTERVAL
        # The silence outlasts the question, so each new question gets the same time.
        if self.silent_seconds % MAX_SILENCE < CHECK_INTERVAL:
            self.state = Asking.ABANDONED
            self.answer = None

    def _record_confirmed(self, changes: Ranges) -> None:
        confirmed = list(self._history.confirmed.union(changes))
        del confirmed[1 : 1 - MAX_CONFIRMED_RANGES]
        self._history.confirmed = Ranges(confirmed)

    def _has_deleted_an_offer(self) -> bool:
        """Return whether retention or a removal has taken any of the listed entries."""
        return any(
            ranges.minus(self._inventory.sendable_of_any_branch(signed))
            for signed, ranges in self._subject.offers.items()
        )

    def _list_entries(self, *, after: int = 0) -> _Subject:
        """List the feeds of the latest unconfirmed changes after a given change."""
        inventory = self._inventory
        skipped = self._history.confirmed.union(span(1, after))
        offers = {}
        room = MAX_OFFERED_RANGES
        covered_from = 1
        for signed, sendable in self._unconfirmed_feeds(skipped):
            ranges = sendable[-MAX_RANGES_PER_OFFER:]
            room -= len(ranges)
            if room < 0:
                covered_from = inventory.changes[signed] + 1
                break
            offers[signed] = Ranges(ranges)
        changes = span(covered_from, inventory.last_change).minus(skipped)
        return _Subject(changes=changes, offers=offers)

    def _unconfirmed_feeds(self, skipped: Ranges) -> Iterator[tuple[FeedId, Ranges]]:
        """Yield each feed whose change is not skipped and its entries, latest first."""
        for signed, change in reversed(self._inventory.changes.items()):
            if change <= skipped.prefix:
                return
            if skipped.covers(change):
                continue
            if sendable := self._inventory.sendable_of_any_branch(signed):
                yield signed, sendable
