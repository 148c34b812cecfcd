"""
The answering side of a delivery check: wait for the entries that one member asks about.

This side keeps the time, because only it can tell whether entries are arriving. The
time starts again when they do, however slowly. It does not start again when they
expire: the wait then goes on with the member's newer entries, so that a steady flow of
which nothing arrives is reported although no single entry lives for long.
"""

from collections.abc import Container, Iterable
from enum import Enum, auto

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication.health.timing import (
    CHECK_INTERVAL,
    MAX_SILENCE,
    WARNING_DELAY,
)
from gossipchat.cluster.replication.state import Neighbor, ReplicationState
from gossipchat.cluster.wire.datagrams import DeliveryQuestion

EXPIRY_DELAY = 15.0
"""Seconds without progress after which a node gives up on the entries that have
expired elsewhere. By then, a repair has tried to fetch them from the member itself."""

MAX_QUESTION_AGE = 12.0
"""Seconds after its last repetition for which a question can start a warning. A member
that has stopped asking may have fallen asleep, or deleted the entries."""

_Entries = dict[FeedId, Ranges]

_NO_QUESTION = DeliveryQuestion(session=0, serial=0, digest=b"")


class Answering(Enum):
    """The state of our wait for a member's entries."""

    IDLE = auto()
    """We lack none of the entries that the member has asked about."""
    WAITING = auto()
    """Entries are missing, but they may merely be in transit."""
    STUCK = auto()
    """There has been no progress for ``WARNING_DELAY``, so both members warn."""
    RECOVERING = auto()
    """Stuck entries have arrived once. Where large packets are dropped, short entries
    slip through now and then, so the warning lasts until that happens again, or until
    the member's next question shows that nothing else is missing."""
    OUTDATED = auto()
    """The member has not asked for ``MAX_SILENCE``, and may no longer have the entries.
    The time stands still, and nobody warns."""


class AnsweringSide:
    """
    Wait for the entries that one member has asked about, and that are not on our disk.

    Attributes:
        state: The state of the wait.
        question: The member's latest question about entries. It is meaningless while
            the state is ``IDLE``.
        awaited: The missing entries by which progress is judged. Newer ones take their
            place only once none is left, so that an entry that gets through cannot hide
            an older one that does not. If it is empty, we lack nothing of ``question``,
            and a wait only keeps its time for the member's follow-up.
    """

    def __init__(self, replication: ReplicationState, checked_at: float) -> None:
        """Start without a wait. ``checked_at`` is the time of the latest check."""
        self.state = Answering.IDLE
        self.question = _NO_QUESTION
        self.awaited: _Entries = {}
        self._replication = replication
        self._inventory = replication.inventory
        self._seconds = 0.0
        self._question_age = 0.0
        self._checked_at = checked_at

    @property
    def is_waiting(self) -> bool:
        """Whether a wait is in progress. The member hears of it at every check."""
        return self.state not in (Answering.IDLE, Answering.OUTDATED)

    @property
    def is_warning(self) -> bool:
        """Whether the wait has lasted long enough for a warning."""
        return self.state in (Answering.STUCK, Answering.RECOVERING)

    @property
    def seconds(self) -> float:
        """How long the wait has gone without progress, or 0 if there is no wait."""
        return max(0.0, self._seconds) if self.is_waiting else 0.0

    def may_lack_entries_of(self, authors: Container[AuthorKey]) -> bool:
        """
        Return whether the member may have entries by the authors that we lack.

        A question lists only some feeds, so any author's may be among stuck entries. A
        question that is too old to start a warning is still a reason for doubt.
        """
        if self.state is Answering.IDLE:
            return False
        if self.is_warning or self._question_age > MAX_QUESTION_AGE:
            return True
        return any(feed.author in authors for feed in self._missing(self._offered()))

    def sources(self) -> list[Neighbor]:
        """Return the neighbors that have advertised any of the awaited entries."""
        return [
            neighbor
            for neighbor in self._replication.neighbors
            if _intersection(self.awaited, neighbor.known)
        ]

    def is_overtaken(self, question: DeliveryQuestion) -> bool:
        """Return whether a question took a slow path, and a later one has arrived."""
        # Serial numbers go back for good if the member's host reverts to a snapshot, so
        # this must not outlast the wait.
        is_same_process = question.session == self.question.session
        is_older = is_same_process and question.serial < self.question.serial
        return is_older and self.is_waiting

    def receive(self, question: DeliveryQuestion) -> None:
        """Wait for the offered entries that we lack, if there are any."""
        is_repeated = self.is_waiting and question.serial == self.question.serial
        self.question = question
        self._question_age = 0.0
        if not self.is_waiting:
            self._begin()
        self._update()
        if not self.awaited and not is_repeated:
            self.end()

    def check(self, now: float) -> None:
        """Account for the time since the last check."""
        if self.state is not Answering.IDLE:
            self._question_age += CHECK_INTERVAL
            if self._question_age > MAX_SILENCE:
                self.state = Answering.OUTDATED
            self._update()
        if self.is_waiting and self.awaited:
            self._count_wait()
        self._checked_at = now

    def excuse_silence(self) -> None:
        """Keep a warning up for longer, because questions could not reach this node."""
        if self.is_warning:
            self._question_age = min(self._question_age, MAX_QUESTION_AGE)

    def end(self) -> None:
        """Stop waiting, because we lack none of the member's entries."""
        self.state = Answering.IDLE
        self.awaited = {}

    def _begin(self) -> None:
        """Start a wait, or resume an outdated one if its entries are still offered."""
        self.state = Answering.WAITING
        self.awaited = _intersection(self.awaited, self._offered())
        if not self.awaited:
            self._seconds = -CHECK_INTERVAL  # The first check may come at once.

    def _update(self) -> None:
        """Compare the offered entries with our disk, and note any progress."""
        if self.is_waiting:
            self._note_progress()
        missing = self._missing(self._offered())
        if self._seconds >= EXPIRY_DELAY:
            missing = self._without_expired(missing)
        self.awaited = _intersection(self.awaited, missing) or missing
        if not self.awaited and not self.seconds:
            self.end()

    def _count_wait(self) -> None:
        seconds = self._seconds + CHECK_INTERVAL
        if self.is_warning:
            self._seconds = seconds
        elif self._is_in_line():
            self._restart()
        elif seconds < WARNING_DELAY:
            self._seconds = seconds
        elif self._question_age <= MAX_QUESTION_AGE:
            self._seconds = seconds
            self.state = Answering.STUCK

    def _note_progress(self) -> None:
        """
        Start the time again if awaited entries have arrived.

        A large frame proves that links work. Without one, the entries may have slipped
        through because they are short, so they count only if they arrived in order.
        """
        remaining = self._missing(self.awaited)
        arrived = self._arrived(remaining)
        if not arrived:
            return
        is_in_order = not remaining or any(
            feed in remaining and ranges.lowest < remaining[feed].lowest
            for feed, ranges in arrived.items()
        )
        if self._is_any_busy(self._replication.neighbors):
            self._restart()
        elif is_in_order and self.state is Answering.STUCK:
            self.state = Answering.RECOVERING
        elif is_in_order:
            self._restart()

    def _restart(self) -> None:
        self.state = Answering.WAITING
        self._seconds = 0.0

    def _is_in_line(self) -> bool:
        """
        Return whether a neighbor that has the entries is busy sending us others.

        In a long catch-up, a feed can wait for minutes behind the rest.
        """
        return self._replication.can_store and self._is_any_busy(self.sources())

    def _is_any_busy(self, neighbors: Iterable[Neighbor]) -> bool:
        """Return whether a neighbor has sent a large frame since the last check."""
        return any(each.last_large_frame_at > self._checked_at for each in neighbors)

    def _offered(self) -> _Entries:
        return {item.feed: Ranges(item.ranges) for item in self.question.offers}

    def _missing(self, entries: _Entries) -> _Entries:
        """Return those of some entries that belong on our disk, but are not there."""
        inventory = self._inventory
        refused = {refusal.author for refusal in inventory.refusals()}
        pending = inventory.cache.pending_ranges(entries)
        missing: _Entries = {}
        for signed, ranges in entries.items():
            if signed.author in refused:
                continue  # Refusals have their own warnings.
            lacking = inventory.missing(signed, ranges)
            if inventory.is_unknown(signed.author):
                lacking = ranges  # The roster that admits the author is stuck as well.
            for branch in inventory.branches(signed):
                lacking = lacking.minus(branch.ranges).minus(span(1, branch.floor))
            lacking = lacking.union(ranges.intersection(pending.get(signed, NO_RANGES)))
            if lacking:
                missing[signed] = lacking
        return missing

    def _arrived(self, remaining: _Entries) -> _Entries:
        """Return the awaited entries that are on our disk, and not merely needless."""
        arrived: _Entries = {}
        for signed, ranges in self.awaited.items():
            present = ranges.intersection(
                self._inventory.sendable_of_any_branch(signed)
            )
            if written := present.minus(remaining.get(signed, NO_RANGES)):
                arrived[signed] = written
        return arrived

    def _without_expired(self, entries: _Entries) -> _Entries:
        """Leave out the entries that retention has deleted on their way to us."""
        kept: _Entries = {}
        for signed, ranges in entries.items():
            floor = self._replication.floor_elsewhere(signed)
            if above_floor := ranges.minus(span(1, floor)):
                kept[signed] = above_floor
        return kept


def _intersection(first: _Entries, second: _Entries) -> _Entries:
    common: _Entries = {}
    for feed, ranges in first.items():
        if shared := ranges.intersection(second.get(feed, NO_RANGES)):
            common[feed] = shared
    return common
