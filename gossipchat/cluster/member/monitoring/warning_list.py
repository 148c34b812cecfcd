"""The warnings that currently apply to a node. ``base.warnings`` has their types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec import Struct, field
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from gossipchat.base import warnings
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.status import StatusWarning
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.warnings import SEVERITIES, Audience, Problem, WarningKind
from gossipchat.base.wording import list_names
from gossipchat.cluster.effects import WarningCleared, WarningRaised
from gossipchat.cluster.member.async_utils import CoalescedCall, Watchers
from gossipchat.cluster.member.monitoring.flapping import FlapDetector
from gossipchat.cluster.membership.events import (
    ListChange,
    MemberChanged,
    MemberForgotten,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication.events import ForkSeen
from gossipchat.cluster.routing.events import ReachabilityChanged, UdpChanged

CHECK_INTERVAL = 5.0
"""Seconds between checks of the sources. Each request for the status also checks."""

IDLE_CHECK_INTERVAL = 10.0
"""Seconds between checks while nothing is wrong. A check takes about a millisecond,
which is a noticeable part of an idle node's CPU time."""

PENDING_CHECK_INTERVAL = 1.0
"""Seconds between checks while a problem waits for its delay, or a client follows."""

SLEEP_GAP = 5.0
"""A gap of more seconds between those checks means that this computer slept."""

SETTLING_TIME = 2.0
"""Seconds for which a source's problem must last to be reported as a change. Without
this, every start would log that the node has not joined yet."""

SINCE_TOLERANCE_MS = 5000
"""Sources work out a problem's start from its age, so the result varies a little. A
smaller difference is ignored, because each change is sent to every client."""

MAX_WARNINGS = 100
"""Maximum number of warnings of one kind, because a member can invent other members."""

UDP_BLOCKED_DETAIL = (
    "no UDP packets are reaching this node, so it sends its packets over TCP links"
)

COPIED_KEY_DETAIL = (
    "another process has signed messages with this node's identity. If this host was"
    " restored from a snapshot, no action is needed, and a restart clears this warning."
    " Otherwise it was cloned or its key was stolen: stop one of the two copies, or"
    " move its identity.json aside. In a team, move the copy's whole data directory"
    " aside instead, and join with a new code. Messages from both are kept"
)


class WarningReader(Struct, frozen=True, kw_only=True):
    """Someone for whom warnings are listed."""

    is_owner: bool
    """Whether the reader has the rights of the node's owner."""
    is_admin: bool = False
    remote_host: str | None = None
    """What the node is called, if the reader cannot run commands on its computer."""
    person: str | None = None
    """The reader's ID. None stands for all of the node's people."""
    alert_rooms: Callable[[AuthorKey], Iterable[str]] = lambda node: ()
    """Returns the rooms of a node's webhooks that the reader can see."""

    def may_see(self, problem: Problem) -> bool:
        """Return whether the reader is in a problem's audience."""
        if self.person and problem.person and self.person != problem.person:
            return False
        match problem.kind.audience:
            case Audience.OWNER:
                return self.is_owner
            case Audience.ADMINS:
                return self.is_admin
        return True

    def advice_for(self, kind: WarningKind) -> str:
        """Return advice that the reader can follow on their own device."""
        if self.remote_host is None:
            return kind.advice
        referral = f"Whoever runs {self.remote_host} can see there what to do."
        return kind.remote_advice or referral


class WarningChange(Struct, frozen=True, kw_only=True):
    """A warning has begun, changed its text or ended."""

    warning: StatusWarning
    has_ended: bool = False


class _Sighting(Struct, kw_only=True):
    """What is known about one of a problem's ``failures``."""

    first_found_at: float
    found_at: float
    """When its delay began."""
    since_ms: int
    is_hidden: bool = False
    """Whether another problem explained it at the last check."""


class _Recurrence(Struct, kw_only=True):
    """The recent past of a problem whose kind ``is_held_if_flapping``."""

    problem: Problem
    """The problem as it was last found."""
    detector: FlapDetector = field(default_factory=FlapDetector)


class WarningList:
    """
    Collect a node's problems, and turn them into each reader's list of warnings.

    A component that can tell at any time what is wrong registers with ``add_source``.
    One that learns of a problem once calls ``add`` and ``remove``, and a state machine
    emits ``WarningRaised`` and ``WarningCleared`` to the same effect.

    Args:
        reactor: The reactor that runs the checks.
        wall_ms: Returns the wall-clock time.

    Attributes:
        operator: Returns the reader of the log, the metrics and the library.
        label_of: Returns the name by which people know a member.
        changes: Called with each change to that list, between ``start`` and ``stop``.
        checks: Called with the ``problems`` at each check, whether they changed or not.
        followers: Also called at each check, and make the checks frequent.
    """

    def __init__(self, reactor: IReactorTime, wall_ms: Callable[[], int]) -> None:
        self.operator: Callable[[], WarningReader] = lambda: WarningReader(
            is_owner=True
        )
        self.label_of: Callable[[NodeName], str] = str
        self.changes: Watchers[WarningChange] = Watchers()
        self.checks: Watchers[Sequence[Problem]] = Watchers()
        self.followers: Watchers[None] = Watchers()
        self._now = reactor.seconds
        self._timer = CoalescedCall(reactor, self._check)
        self._is_running = False
        self._wall_ms = wall_ms
        self._sources: list[Callable[[], Iterable[Problem]]] = []
        self._added: dict[str, Problem] = {}
        self._sightings: dict[str, _Sighting] = {}
        self._recurrences: dict[str, _Recurrence] = {}
        self._found: dict[str, Problem] = {}
        self._pending: list[Problem] = []
        self._checked_at = self._now()
        self._latest: list[Problem] = []
        self._reported: dict[str, StatusWarning] = {}

    def start(self) -> None:
        """Start checking for changes."""
        self._is_running = True
        self.check_soon()

    def stop(self) -> None:
        """Stop checking for changes."""
        self._is_running = False
        self._timer.cancel()

    def check_soon(self, within: float = 0) -> None:
        """Check the sources before they are due, because something has happened."""
        if self._is_running:
            self._timer.schedule(within)

    # --- Raising ----------------------------------------------------------------------

    def add_source(self, source: Callable[[], Iterable[Problem]]) -> None:
        """Register a function that returns current problems. It must be cheap."""
        self._sources.append(source)

    def add(self, problem: Problem) -> None:
        """Add a problem until it is removed, replacing one that has the same key."""
        count = sum(each.kind is problem.kind for each in self._added.values())
        if problem.key in self._added or count < MAX_WARNINGS:
            self._added[problem.key] = problem
            self.check_soon()

    def remove(
        self, kind: WarningKind, *, member: NodeName | None = None, subject: str = ""
    ) -> None:
        """Remove a problem that was added, if there is one."""
        if self._added.pop(kind.problem("", member=member, subject=subject).key, None):
            self.check_soon()

    def handle_event(self, event: object) -> None:
        """Add or remove the problems that a state machine's event affects."""
        match event:
            case WarningRaised(name, message, kind, subject):
                self.add(kind.problem(message, member=name, subject=subject))
            case WarningCleared(name, kind, subject):
                self.remove(kind, member=name, subject=subject)
            case MembersChanged(changes):
                self._remove_departed(changes)
            case UdpChanged(is_blocked=True):
                self.add(warnings.UDP_BLOCKED.problem(UDP_BLOCKED_DETAIL))
            case UdpChanged() | ReachabilityChanged():
                self.remove(warnings.UDP_BLOCKED)
            case ForkSeen(is_local=True):
                self.add(warnings.IDENTITY_COPIED.problem(COPIED_KEY_DETAIL))

    # --- Reading ----------------------------------------------------------------------

    def problems(self) -> Sequence[Problem]:
        """Return the problems that have lasted long enough, and that none explains."""
        found = dict(self._added)
        series: dict[str, Problem] = {}
        for source in self._sources:
            for problem in source():
                table = found if problem.flapping_since is None else series
                table[problem.key] = problem
        self._update_recurrences(found)
        problems = [*self._with_held(found), *series.values()]
        self._found = {each.key: each for each in problems}
        self._update_sightings(problems)
        lasting = [each for each in problems if self._age(each) >= each.delay]
        causes = [each for each in lasting if each.kind.hides]
        self._pending = []
        self._latest = []
        for problem in problems:
            if _is_replaced(problem, lasting):
                continue
            if _is_explained(problem, causes):
                # A consequence outlasts its cause for a moment, and must not flash up.
                for failure in problem.failures:
                    self._sightings[failure].is_hidden = True
            elif self._age(problem) >= problem.delay:
                self._latest.append(problem)
            else:
                self._pending.append(problem)
        if self._pending:
            self.check_soon(PENDING_CHECK_INTERVAL)
        return self._latest

    def describe(self, problem: Problem, reader: WarningReader) -> StatusWarning | None:
        """Return one of the latest ``problems`` as a reader sees it, if they may."""
        if not reader.may_see(problem):
            return None
        kind = problem.kind
        silent = {
            room for node in problem.alerts_from for room in reader.alert_rooms(node)
        }
        rooms = tuple(sorted({*silent, *problem.rooms}))
        if kind.is_room_only and not rooms:
            return None
        summary, text = _write(problem, silent, self.label_of)
        return StatusWarning(
            code=kind.code,
            severity=kind.severity,
            since_ms=min(self._sightings[each].since_ms for each in problem.failures),
            member=problem.member,
            members=problem.members,
            name_count=problem.name_count,
            id=problem.key,
            summary=summary,
            text=text,
            advice=reader.advice_for(kind),
            rooms=rooms,
            is_room_only=kind.is_room_only,
            is_quiet=problem.is_quiet,
            is_separation=problem.is_separation,
        )

    def list(self, reader: WarningReader | None = None) -> tuple[StatusWarning, ...]:
        """Return a reader's warnings, or the operator's, the most important first."""
        self.problems()
        return self.latest(reader or self.operator())

    def latest(self, reader: WarningReader) -> tuple[StatusWarning, ...]:
        """Return a reader's warnings like ``list``, without checking the sources."""
        described = [self.describe(problem, reader) for problem in self._latest]
        return tuple(sorted(filter(None, described), key=_rank))

    def kind_of(self, warning: StatusWarning) -> WarningKind:
        """Return the declaration of one of the ``latest`` warnings."""
        return self._found[warning.id].kind

    def found_since(self, failure: str) -> float | None:
        """Return since when a failure has been found, listed or not, if it still is."""
        sighting = self._sightings.get(failure)
        return None if sighting is None else sighting.first_found_at

    def is_found(self, id: str) -> bool:
        """Return whether the problem behind a warning still exists, listed or not."""
        return id in self._found

    def is_series(self, id: str) -> bool:
        """Return whether a listed warning says that its cause keeps failing."""
        series = (each for each in self._latest if each.flapping_since is not None)
        return any(each.key == id for each in series)

    def was_listed(self, failure: str) -> bool:
        """Return whether one of the latest ``problems`` covers a failure."""
        return any(failure in each.failures for each in self._latest)

    def is_cut_off(self, name: NodeName) -> bool:
        """Return whether one of the latest ``problems`` calls a member unreachable."""
        return any(name in each.members for each in self._latest if each.is_separation)

    def _update_recurrences(self, found: dict[str, Problem]) -> None:
        now = self._now()
        for key, problem in found.items():
            if not problem.kind.is_held_if_flapping:
                continue
            recurrence = self._recurrences.setdefault(key, _Recurrence(problem=problem))
            recurrence.problem = problem
            if not recurrence.detector.is_failing:
                recurrence.detector.fail(now)
                recurrence.detector.count()
        for key in self._recurrences.keys() - found.keys():
            detector = self._recurrences[key].detector
            detector.recover(now)
            if detector.has_forgotten(now):
                del self._recurrences[key]

    def _with_held(self, found: dict[str, Problem]) -> Iterator[Problem]:
        """Yield the problems, and one more for each that keeps returning."""
        held = set()
        for key, recurrence in self._recurrences.items():
            since = recurrence.detector.flapping_since(self._now())
            if since is not None:
                held.add(key)
                problem = recurrence.problem
                summary = f"{problem.summary}, on and off"
                yield replace(problem, summary=summary, flapping_since=since)
        for key, problem in found.items():
            # The delay keeps the text steady while the failures are brief.
            delay = warnings.RESTART_SECONDS if key in held else problem.delay
            yield replace(problem, delay=delay)

    def _update_sightings(self, problems: Iterable[Problem]) -> None:
        now = self._now()
        if self._is_running and now - self._checked_at > SLEEP_GAP:
            for problem in self._pending:
                self._restart_delay(problem.failures)
        self._checked_at = now

        previous = self._sightings
        self._sightings = {}
        covering = {failure: each for each in problems for failure in each.failures}
        for failure, problem in covering.items():
            claimed_ms = self._claimed_start_ms(problem)
            sighting = previous.get(failure) or _Sighting(
                first_found_at=now, found_at=now, since_ms=claimed_ms or self._wall_ms()
            )
            if claimed_ms and abs(claimed_ms - sighting.since_ms) > SINCE_TOLERANCE_MS:
                sighting.since_ms = claimed_ms
            if sighting.is_hidden:
                sighting.is_hidden = False
                sighting.found_at = now
            self._sightings[failure] = sighting

    def _claimed_start_ms(self, problem: Problem) -> int | None:
        if problem.flapping_since is None:
            return problem.since_ms
        return self._wall_ms() - round(1000 * (self._now() - problem.flapping_since))

    def _restart_delay(self, failures: Iterable[str]) -> None:
        for failure in failures:
            self._sightings[failure].found_at = self._now()

    def _age(self, problem: Problem) -> float:
        found_at = min(self._sightings[each].found_at for each in problem.failures)
        return self._now() - found_at

    def _check(self) -> None:
        self.check_soon(IDLE_CHECK_INTERVAL)
        previous = self._reported
        listed = self.list()
        if self._sightings:
            self.check_soon(CHECK_INTERVAL)
        settled = {each.key for each in self._latest if self._has_settled(each)}
        current = {each.id: each for each in listed if each.id in settled}
        if len(current) < len(listed):
            self.check_soon(SETTLING_TIME)
        self._reported = current
        for id, warning in current.items():
            known = previous.get(id)
            # The particulars of an everyday event change too often to be worth a line.
            if known is None or (known.text != warning.text and not warning.is_quiet):
                self.changes.notify(WarningChange(warning=warning))
        for id, warning in previous.items():
            if id not in current:
                self.changes.notify(WarningChange(warning=warning, has_ended=True))
        self.checks.notify(self._latest)
        if self.followers:
            self.check_soon(PENDING_CHECK_INTERVAL)
            self.followers.notify(None)

    def _has_settled(self, problem: Problem) -> bool:
        is_known = problem.key in self._added or problem.key in self._reported
        return is_known or self._age(problem) >= SETTLING_TIME

    def _remove_departed(self, changes: Iterable[ListChange]) -> None:
        for change in changes:
            match change:
                case MemberChanged(member) if member.status is Status.LEFT:
                    self._remove_member(member.name)
                case MemberForgotten(name):
                    self._remove_member(name)

    def _remove_member(self, name: NodeName) -> None:
        self._added = {
            key: problem
            for key, problem in self._added.items()
            if problem.member != name
        }


def _is_replaced(problem: Problem, others: Iterable[Problem]) -> bool:
    is_series = problem.flapping_since is not None
    return is_series and any(other.replaces(problem) for other in others)


def _is_explained(problem: Problem, others: Iterable[Problem]) -> bool:
    return any(
        problem.kind in other.kind.hides
        and (None in (other.member, problem.member) or other.member == problem.member)
        for other in others
    )


def _write(
    problem: Problem, silent_rooms: set[str], label_of: Callable[[NodeName], str]
) -> tuple[str, str]:
    """Return a warning's summary and its full text."""
    alerts = ""
    if silent_rooms:
        is_constant = problem.flapping_since is None
        effect = "cannot arrive" if is_constant else "may be delayed or lost"
        alerts = f"Alerts in {list_names(silent_rooms)} {effect}."
    if problem.summary:
        sentences = [f"{problem.summary}.", alerts, problem.detail]
        return problem.summary, " ".join(filter(None, sentences))
    summary = problem.kind.title
    if problem.member is not None:
        summary += f" ({escape_invisible(label_of(problem.member))})"
    return summary, f"{summary}: {problem.detail.removesuffix('.')}. {alerts}".rstrip()


def _rank(warning: StatusWarning) -> tuple[bool, bool, int, str]:
    """Sort lost alerts first, and otherwise keep the order of ``RANKING``."""
    position = list(SEVERITIES).index(warning.code)
    return not warning.is_critical, not warning.rooms, position, warning.id
