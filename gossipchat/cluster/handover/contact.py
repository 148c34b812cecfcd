"""What one run of another member has reported about its keys, and what we owe it."""

from collections.abc import Container, Mapping
from enum import Flag, auto
from math import inf

from msgspec import Struct

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.handover.messages import Digests, Report
from gossipchat.cluster.requests.events import Task


class Reason(Flag):
    """Why we need a member's report."""

    NONE = 0
    DEPARTURE = auto()
    """It has stopped being a candidate, so it may hold the keys that it used to win.
    It is asked only if we own one of those."""
    ARRIVAL = auto()
    """We have become a candidate, so it may hold any key."""
    REUNION = auto()
    """It has returned from the dead, so it may have held our keys beside us."""
    RETURN = auto()
    """We were declared dead, so it may have gained our keys."""
    CATCH_UP = auto()
    """Our view may be out of date."""

    DELAYS_ALL_GAINS = ARRIVAL | REUNION | RETURN


class ArrivedReport(Struct, eq=False):
    """A report that waits until we have the records and the rows that it names."""

    report: Report
    task: Task | None = None
    """The request to answer then, unless the report is a reply."""
    question: int = 0
    """For a reply, the contact's ``question`` when we sent the request."""


class Contact:
    """
    One run of another live member.

    Attributes:
        key: Its identity key, which outlasts a change of its name.
        run: The number in its ``gc-run`` tag.
        is_follower: Whether we follow keys, and have seen that it does.
        offered: Its tags if it is a follower that takes work.
        reasons: Why we need its report.
        question: Counts the reasons. A reply settles only those before its request.
        releasing: The keys that it has said it still holds.
        deadline: When we stop waiting for its report and its release.
        is_awaited: Whether any of our keys waits for it.
        arrivals: Its reports that we cannot use yet.
        serial: That of its latest report that we have used.
        applied_contest: The ``contested_serial`` that we have applied last.
        asked_at: When it last asked about keys.
        contested: What we have held while we did not list it, until it knows.
        contested_serial: Our serial number when that set was made.
        contest_at: When to send it that set, unless it has asked by then.
        awaits_release: Whether we have told it of keys that we still hold.
        owed_serial: The serial number of ours from which a report must reach it.
        confirmed_serial: That of our latest request to which it has replied.
        owed_until: When we stop trying.
        retry_at: The earliest time for our next request.
    """

    def __init__(self, key: AuthorKey, run: int) -> None:
        self.key = key
        self.run = run
        self.is_follower = False
        self.offered: Mapping[str, str] | None = None

        self.reasons = Reason.NONE
        self.question = 0
        self.releasing: Container[int] = frozenset()
        self.deadline = -inf
        self.is_awaited = False
        self.arrivals: list[ArrivedReport] = []
        self.serial = 0
        self.applied_contest = 0

        self.asked_at = -inf
        self.contested: Digests = frozenset()
        self.contested_serial = 0
        self.contest_at = inf
        self.awaits_release = False
        self.owed_serial = 0
        self.confirmed_serial = 0
        self.owed_until = -inf
        self.retry_at = -inf

    @property
    def may_hold_keys(self) -> bool:
        """Whether any key may have to wait for it."""
        return bool(self.reasons & ~Reason.CATCH_UP or self.releasing)

    @property
    def needs_reply(self) -> bool:
        """Whether to ask for its report."""
        is_optional = self.reasons is Reason.DEPARTURE and not self.is_awaited
        return bool(self.reasons) and not is_optional

    def is_owed(self, now: float) -> bool:
        """Return whether it has yet to confirm a report that it needs."""
        return self.confirmed_serial < self.owed_serial and now < self.owed_until

    def ask(self, reason: Reason, deadline: float = -inf) -> None:
        """Wait for a report that it makes from now on."""
        self.reasons |= reason
        self.question += 1
        self.deadline = max(self.deadline, deadline)
        self.retry_at = -inf

    def owe(self, serial: int, until: float) -> None:
        """Send it reports until it confirms one with at least a serial number."""
        if serial > self.owed_serial:
            self.owed_serial = serial
            self.owed_until = until
            self.retry_at = -inf

    def settle_contest(self) -> None:
        """Note that it knows the ``contested`` keys, or that it holds none."""
        self.contested = frozenset()
        self.contest_at = inf

    def stop_waiting(self, *, keep: Reason = Reason.CATCH_UP) -> None:
        """Assume that it holds no keys."""
        self.reasons &= keep
        self.releasing = frozenset()
        self.is_awaited = False
