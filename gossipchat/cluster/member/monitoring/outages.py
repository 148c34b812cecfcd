"""
Keep the one record of which members went missing together, why, and for how long.

The warnings about absent members, the notices, the log and the chat's history are all
views of this record. The tracker performs no I/O and has no timer: whatever depends on
the passing of time is a question to which the caller brings the time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import NamedTuple, Protocol

from msgspec import Struct, field

from gossipchat.base.containers import BoundedDict
from gossipchat.base.outages import AbsenceInfo, Cause, OutageInfo, Outcome
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.member.monitoring.flapping import STEADY_SECONDS, FlapDetector
from gossipchat.cluster.membership.events import (
    Member,
    MemberChanged,
    MemberForgotten,
    Status,
)
from gossipchat.cluster.membership.identity import RUN_TAG

TOGETHER = 10.0
"""Seconds within which one loss or return must follow another to be part of the same
event. The members behind a partition go one by one, and return one by one."""

MAX_GROWTH = 6 * TOGETHER
"""Seconds after which an outage takes no new members. A large fleet may lose one every
few seconds, all day long."""

WITNESS_SECONDS = 3.0
"""Time for which a member must stay lost after a witness has answered. When this node's
own network returns, one of the two is bound to be the first to answer."""

MAX_OUTAGES = 100

MAX_ABSENCES = 10_000
"""Number of members in the recent outages above which the oldest are dropped early."""

MAX_VITAL = 256
"""Number of members whose failures are counted, because one can invent webhooks."""


class Instant(NamedTuple):
    """One moment on two clocks. Decisions use the first, and people read the second."""

    now: float
    wall_ms: int

    def ms_at(self, time: float) -> int:
        """Convert an earlier time on the first clock to Unix milliseconds."""
        return self.wall_ms - round(1000 * max(self.now - time, 0))


class PeerEvidence(Protocol):
    """What the tracker asks of the member list. ``KnownMembers`` has the details."""

    def live_peers(self) -> Iterator[Member]:
        """Iterate over the other gossipchat nodes that are alive or suspect."""

    def has_company(self) -> bool:
        """Return whether any other member is alive or suspect."""

    def answered_at(self, name: NodeName) -> float:
        """Return when a member last acked a probe."""


class MemberAbsence(Struct, kw_only=True, eq=False):
    """One member's part in an outage. ``AbsenceInfo`` describes the public fields."""

    outage: ClusterOutage
    name: NodeName
    key: AuthorKey | None = None
    cause: Cause
    is_silent: bool
    """Whether the member may have kept running. A crash that no witness has confirmed
    can also be a firewall that rejects connections."""
    state: Outcome = Outcome.MISSING
    last_alive_ms: int
    lost_ms: int
    ended_ms: int | None = None
    has_restarted: bool = False
    losses: int = 1
    lost_at: float = -inf
    """When the member stopped being listed as alive, usually by becoming a suspect."""
    ended_at: float = -inf
    was_noticed: bool = True
    """False if the member restarted before this node had listed it as dead or left."""
    counts_at: float = inf
    """When the loss counts toward flapping, if a witness answered after the verdict."""

    @property
    def is_missing(self) -> bool:
        """Whether the member has not come back, left or been forgotten yet."""
        return self.state is Outcome.MISSING

    @property
    def was_watched(self) -> bool:
        """Whether the member was lost during this run of the node."""
        return self.lost_at > -inf

    def info(self) -> AbsenceInfo:
        """Return a snapshot for the disk or a client."""
        return AbsenceInfo(
            name=self.name.encode(errors="replace").decode(),
            state=self.state,
            cause=self.cause,
            last_alive_ms=self.last_alive_ms,
            lost_ms=self.lost_ms,
            ended_ms=self.ended_ms,
            has_restarted=self.has_restarted,
            losses=self.losses,
        )


class ClusterOutage(Struct, kw_only=True, eq=False):
    """Members that went missing together."""

    id: int
    series: int
    """The ID of the first outage that this one repeats, or else its own. It repeats
    another if a member is lost again in the same way before it has been steady."""
    started_ms: int
    absences: dict[NodeName, MemberAbsence] = field(default_factory=dict)
    missing_count: int = 0
    started_at: float = -inf
    grew_at: float = -inf
    """When the latest member joined."""
    changed_at: float = -inf
    """When a member was last lost, came back, left or was forgotten."""

    def has_settled(self, now: float) -> bool:
        """Return whether a loss or a return would be a separate event by now."""
        return now >= self.changed_at + TOGETHER

    def info(self) -> OutageInfo:
        """Return a snapshot for the disk or a client."""
        members = tuple(each.info() for each in self.absences.values())
        ends = [each.ended_ms or 0 for each in members]
        return OutageInfo(
            id=self.id,
            started_ms=self.started_ms,
            ended_ms=None if self.missing_count else max(ends, default=None),
            members=members,
        )


class OutageTracker:
    """
    Turn the changes of the member list into outages.

    Attributes:
        is_vital: Returns whether a node is a server, or has a webhook. Such a node is
            also missed if it has shut down, and its failures are counted.
        missing: The current absence of each member that has one.
        is_team: Whether members come and go all day, so that not every death is news.
        is_alone: Whether no other member is alive or suspect.
        reconnected_at: When this node last found another after it had been alone.
    """

    def __init__(self, evidence: PeerEvidence) -> None:
        self.is_vital: Callable[[AuthorKey], bool] = lambda key: False
        self.missing: dict[NodeName, MemberAbsence] = {}
        self.is_team = False
        self.is_alone = True
        self.reconnected_at = -inf
        self._evidence = evidence
        self._missing_by_key: dict[AuthorKey, MemberAbsence] = {}
        self._recent: deque[ClusterOutage] = deque()
        self._growing: ClusterOutage | None = None
        self._at_startup: ClusterOutage | None = None
        self._suspects: dict[NodeName, tuple[float, float]] = {}
        """When each suspect became alive, and when it stopped being so."""
        self._failures = BoundedDict[AuthorKey, FlapDetector](MAX_VITAL)

    # --- Reading ----------------------------------------------------------------------

    def outages(self) -> list[ClusterOutage]:
        """Return the recent outages, and any older open ones, oldest first."""
        open_ones = (each.outage for each in self.missing.values())
        return sorted({*self._recent, *open_ones}, key=lambda each: each.id)

    def absences_of(self, name: NodeName) -> Iterator[MemberAbsence]:
        """Yield a member's absences in the recent outages, the latest first."""
        for outage in reversed(self._recent):
            if name in outage.absences:
                yield outage.absences[name]

    def latest(self, name: NodeName) -> MemberAbsence | None:
        """Return a member's current absence, or else its most recent one."""
        return self.missing.get(name) or next(self.absences_of(name), None)

    def may_grow(self, outage: ClusterOutage, now: float) -> bool:
        """Return whether suspects, or members not yet found, may change an outage."""
        is_pending = bool(self._suspects) or outage is self._at_startup
        return is_pending and now < outage.started_at + TOGETHER

    def flapping_since(self, key: AuthorKey, now: float) -> float | None:
        """Return since when a vital node has kept failing, if it does."""
        detector = self._failures.get(key)
        return None if detector is None else detector.flapping_since(now)

    def flapping(self, now: float) -> dict[AuthorKey, float]:
        """Return the vital nodes that keep failing, each with the time since which."""
        times = {key: self.flapping_since(key, now) for key in self._failures}
        return {key: since for key, since in times.items() if since is not None}

    # --- Inputs -----------------------------------------------------------------------

    def restore(
        self, saved: Iterable[OutageInfo], listed: Iterable[Member], at: Instant
    ) -> None:
        """Take over the last run's record, and miss the members that it remembered."""
        gone = {each.name: each for each in listed if self._is_missed(each)}
        for info in saved:
            outage = ClusterOutage(
                id=info.id, series=info.id, started_ms=info.started_ms
            )
            self._recent.append(outage)
            for each in info.members:
                absence = _restore_absence(each, outage)
                outage.absences[absence.name] = absence
                if absence.is_missing and absence.name in gone:
                    absence.key = gone.pop(absence.name).key
                    self._miss(absence)
                elif absence.is_missing:
                    absence.state = Outcome.FORGOTTEN
                    absence.ended_ms = at.wall_ms
        for member in gone.values():
            outage = self._at_startup or self._new_outage(at.now, at.wall_ms)
            self._at_startup = outage
            absence = MemberAbsence(
                outage=outage,
                name=member.name,
                key=member.key,
                cause=_cause_of(MemberChanged(member, None)),
                is_silent=_is_silent(member),
                last_alive_ms=at.ms_at(member.changed_at),
                lost_ms=at.wall_ms,
            )
            self._miss(absence)

    def handle(
        self, change: MemberChanged | MemberForgotten, at: Instant
    ) -> MemberAbsence | None:
        """Apply a change of another member, and return the absence that it changed."""
        if isinstance(change, MemberForgotten):
            self._suspects.pop(change.name, None)
            return self._end(self.missing.get(change.name), Outcome.FORGOTTEN, at)
        member = change.member
        if member.is_live:
            return self._handle_live(change, at)
        self.is_alone = not self._evidence.has_company()
        absence = self.missing.get(member.name)
        if not self._is_missed(member):
            self._suspects.pop(member.name, None)
            return self._end(absence, Outcome.LEFT, at)
        if absence is None:
            return self._lose(change, at)
        # The proof of a crash, or the end of a leave, can follow the verdict.
        if _is_silent(member):
            return None
        absence.cause = _cause_of(change)
        absence.is_silent = False
        return absence

    def check_witnesses(self, now: float) -> float | None:
        """
        Count the losses of vital nodes that have turned out not to be our fault.

        Returns:
            The seconds after which another loss may count, if any may.
        """
        waits = []
        for key, detector in self._failures.items():
            absence = self._missing_by_key.get(key)
            if absence is None or not detector.is_uncounted:
                continue
            if absence.counts_at == inf and self._has_witness(absence):
                absence.counts_at = now + WITNESS_SECONDS
            if now >= absence.counts_at:
                detector.count()
            elif absence.counts_at < inf:
                waits.append(absence.counts_at - now)
        return min(waits, default=None)

    # --- Losses and returns -----------------------------------------------------------

    def _is_missed(self, member: Member) -> bool:
        if member.status is not Status.LEFT or member.key is None:
            return member.status is Status.DEAD
        # A node that was restarted under another name leaves the old one behind.
        return self.is_vital(member.key) and not any(
            each.key == member.key for each in self._evidence.live_peers()
        )

    def _handle_live(self, change: MemberChanged, at: Instant) -> MemberAbsence | None:
        member, previous = change.member, change.previous
        if self.is_alone:
            self.is_alone = False
            self.reconnected_at = member.changed_at
        is_new_run = previous is not None and _is_new_run(previous, member)
        absence = self.missing.get(member.name)
        if absence is None and member.key is not None:
            absence = self._missing_by_key.get(member.key)
        if absence is None and is_new_run and previous and previous.is_live:
            absence = self._lose(change, at)
            absence.was_noticed = False
        if member.status is Status.ALIVE:
            self._suspects.pop(member.name, None)
        elif member.name not in self._suspects:
            self._suspects[member.name] = _alive_period(change)
        if absence is None:
            return None
        return self._handle_return(absence, change, at, is_new_run=is_new_run)

    def _handle_return(
        self,
        absence: MemberAbsence,
        change: MemberChanged,
        at: Instant,
        *,
        is_new_run: bool,
    ) -> MemberAbsence | None:
        """End an absence, and decide whether the member has restarted meanwhile."""
        member, previous = change.member, change.previous
        # The tags decide, if both records have them.
        is_same_run = previous and RUN_TAG in previous.tags and not is_new_run
        has_stopped = not absence.is_silent or absence.name != member.name
        absence.has_restarted = is_new_run or (has_stopped and not is_same_run)
        if absence.cause is Cause.CRASHED and is_same_run:
            absence.cause = Cause.UNREACHABLE  # A firewall refused the connections.
        if absence.key is not None and absence.key in self._failures:
            if is_new_run:
                self._failures[absence.key].count()
            self._failures[absence.key].recover(at.now)
        return self._end(absence, Outcome.BACK, at)

    def _lose(self, change: MemberChanged, at: Instant) -> MemberAbsence:
        member = change.member
        alive_at, lost_at = self._suspects.pop(member.name, _alive_period(change))
        if member.is_live:
            lost_at = at.now  # The status, and so its time, may not have changed.
        last_alive_at = max(alive_at, self._evidence.answered_at(member.name))
        earlier = self.latest(member.name)
        outage = self._outage_for(member, earlier, lost_at, at)
        absence = MemberAbsence(
            outage=outage,
            name=member.name,
            key=member.key,
            cause=_cause_of(change),
            is_silent=_is_silent(member),
            last_alive_ms=at.ms_at(min(last_alive_at, lost_at)),
            lost_ms=at.ms_at(lost_at),
            lost_at=lost_at,
        )
        if earlier is not None and earlier.outage is outage:
            absence.losses = earlier.losses + 1
        elif earlier is not None and _is_repeat(earlier, absence):
            outage.series = min(outage.series, earlier.outage.series)
        outage.started_ms = min(outage.started_ms, absence.lost_ms)
        outage.changed_at = at.now
        self._miss(absence)
        if member.key is not None and self.is_vital(member.key):
            detector = self._failures.get(member.key) or FlapDetector()
            self._failures.put(member.key, detector)
            detector.fail(at.now)
            # The checks that led to the verdict have failed since a witness answered.
            if self._has_witness(absence):
                detector.count()
        return absence

    def _outage_for(
        self, member: Member, earlier: MemberAbsence | None, lost_at: float, at: Instant
    ) -> ClusterOutage:
        """Decide who belongs together. An outage that has ended is never reopened."""
        outage = None if earlier is None else earlier.outage
        if outage and outage.missing_count and not outage.has_settled(at.now):
            return outage  # The link has not been up for long enough to heal.
        time = at.now if member.is_live else member.changed_at
        outage = self._growing
        if (
            outage is None
            or not outage.missing_count
            or lost_at >= outage.grew_at + TOGETHER
            or time >= outage.started_at + MAX_GROWTH
        ):
            outage = self._new_outage(time, at.ms_at(lost_at))
        if not member.is_live:
            self._growing = outage
        outage.grew_at = time
        return outage

    def _new_outage(self, time: float, started_ms: int) -> ClusterOutage:
        recent = self._recent
        id = max(started_ms, recent[-1].id + 1) if recent else started_ms
        size = sum(len(each.absences) for each in recent)
        while len(recent) >= MAX_OUTAGES or size > MAX_ABSENCES:
            size -= len(recent.popleft().absences)
        recent.append(
            ClusterOutage(id=id, series=id, started_ms=started_ms, started_at=time)
        )
        return recent[-1]

    def _miss(self, absence: MemberAbsence) -> None:
        absence.outage.absences[absence.name] = absence
        absence.outage.missing_count += 1
        self.missing[absence.name] = absence
        if absence.key is not None:
            self._missing_by_key[absence.key] = absence

    def _end(
        self, absence: MemberAbsence | None, state: Outcome, at: Instant
    ) -> MemberAbsence | None:
        if absence is None:
            return None
        outage = absence.outage
        absence.state = state
        absence.ended_ms = at.wall_ms
        absence.ended_at = at.now
        outage.missing_count -= 1
        outage.changed_at = at.now
        del self.missing[absence.name]
        if absence.key and self._missing_by_key.get(absence.key) is absence:
            del self._missing_by_key[absence.key]
        if outage is self._at_startup and self.may_grow(outage, at.now):
            # Every start needs a moment to find the others, which is no outage.
            del outage.absences[absence.name]
            if not outage.absences and outage in self._recent:
                self._recent.remove(outage)
        return absence

    def _has_witness(self, absence: MemberAbsence) -> bool:
        """
        Return whether another member has kept answering since one was lost.

        A laptop on bad Wi-Fi also loses its servers again and again. Being listed as
        alive proves nothing, because a member may not have been probed since.
        """
        return any(
            each.status is Status.ALIVE
            and each.changed_at
            <= absence.lost_at
            < self._evidence.answered_at(each.name)
            for each in self._evidence.live_peers()
        )


def _alive_period(change: MemberChanged) -> tuple[float, float]:
    """Return when a member became alive, and when it stopped being listed so."""
    return (change.previous or change.member).changed_at, change.member.changed_at


def _is_new_run(before: Member, after: Member) -> bool:
    # A member that is only remembered from this node's last run has no such tag.
    return len({before.tags.get(RUN_TAG), after.tags.get(RUN_TAG)} - {None}) > 1


def _is_repeat(earlier: MemberAbsence, absence: MemberAbsence) -> bool:
    is_soon = absence.lost_at < earlier.ended_at + STEADY_SECONDS
    return is_soon and earlier.is_silent == absence.is_silent


def _is_silent(member: Member) -> bool:
    return member.status is not Status.LEFT and not member.crash_confirmed


def _cause_of(change: MemberChanged) -> Cause:
    if change.member.status is Status.LEFT:
        return Cause.STOPPED
    if change.member.crash_confirmed or change.was_refused:
        return Cause.CRASHED
    return Cause.PAUSED if change.was_paused else Cause.UNREACHABLE


def _restore_absence(info: AbsenceInfo, outage: ClusterOutage) -> MemberAbsence:
    return MemberAbsence(
        outage=outage,
        name=NodeName(info.name),
        cause=info.cause,
        is_silent=info.cause in (Cause.UNREACHABLE, Cause.PAUSED),
        state=info.state,
        last_alive_ms=info.last_alive_ms,
        lost_ms=info.lost_ms,
        ended_ms=info.ended_ms,
        has_restarted=info.has_restarted,
        losses=info.losses,
    )
