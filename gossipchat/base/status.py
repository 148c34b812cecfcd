"""A node's status, as both the library and the client API report it."""

from collections.abc import Collection, Iterable
from itertools import filterfalse
from typing import NamedTuple

from msgspec import field
from msgspec.structs import replace

from gossipchat.base.memory import MemoryUsage
from gossipchat.base.stability import Stable
from gossipchat.base.types import NodeName, Result
from gossipchat.base.warnings import (
    MEMBERS_DEAD,
    PARTITION,
    RESTART_SECONDS,
    SERVER_UNREACHABLE,
    WENT_OFFLINE,
)
from gossipchat.base.warnings import WarningSeverity as WarningSeverity
from gossipchat.base.wording import say_that


class StorageStatus(Result, frozen=True, kw_only=True):
    """The health and size of the node's database."""

    ok: bool = True
    """Whether writes succeed."""
    bytes: int = 0


class FilesUsage(Result, frozen=True, kw_only=True):
    """The disk usage of attachments, including thumbnails and partial downloads."""

    count: int = 0
    bytes: int = 0
    limit: int = 0
    evictions: int = 0
    """The number of files that have been deleted to make room since startup."""


class MemoryStatus(Result, frozen=True, kw_only=True):
    """How much memory one part of the node uses, compared with its limit."""

    bytes: int
    limit: int
    overflows: int
    """The number of items that were evicted or refused."""
    largest: str | None
    """The member or IP address that was last refused for using too much."""

    @classmethod
    def of(cls, usage: MemoryUsage) -> "MemoryStatus":
        """Describe a cache or a cap."""
        return cls(
            bytes=usage.used,
            limit=usage.limit,
            overflows=usage.overflows,
            largest=None if usage.largest is None else str(usage.largest),
        )


class StatusWarning(Result, frozen=True, kw_only=True):
    """Something that is wrong. docs/reference/warnings.md explains each ``code``."""

    code: Stable[str]
    severity: Stable[WarningSeverity]
    since_ms: Stable[int]
    """When the problem began, or was first noticed, in Unix milliseconds."""
    member: Stable[NodeName | None] = None
    """The member concerned, or None if the warning is not about a single member."""
    members: Stable[tuple[NodeName, ...]] = ()
    """The members concerned, if there are several."""
    name_count: int = 0
    """The number of people and servers that a warning about several absences names.
    A person can have several of the ``members``, or only a phone that one hosts."""
    id: Stable[str]
    """Identifies the warning for as long as it lasts, even if its text changes."""
    summary: str
    """What is wrong, without final punctuation. ``text`` starts with it."""
    text: Stable[str]
    """What is wrong and what has stopped. It is not escaped."""
    advice: Stable[str]
    """What to do."""
    rooms: tuple[str, ...] = ()
    """The names of the rooms whose alerts cannot arrive."""
    is_room_only: bool = False
    """Whether a client that shows one room should leave this out in other rooms."""
    is_quiet: bool = False
    """Whether a screen should list this without a banner."""
    is_separation: bool = False
    """Whether this node is cut off from ``members``, although they may be running."""

    @property
    def is_critical(self) -> bool:
        """Whether the warning makes the node unhealthy."""
        return self.severity is WarningSeverity.CRITICAL

    @property
    def is_outage(self) -> bool:
        """Whether messages may be missing, even if the node counts as healthy."""
        return self.is_critical or (
            self.code == WENT_OFFLINE.code and not self.is_quiet
        )

    @property
    def detail(self) -> str:
        """The part of ``text`` that follows the summary."""
        return self.text.removeprefix(self.summary)[1:].strip()

    @property
    def line(self) -> str:
        """The text with a label, as a terminal shows it."""
        label = "Note" if self.severity is WarningSeverity.INFO else "Warning"
        return f"{label}: {self.text}"

    def is_shown_in(self, room: str | None) -> bool:
        """Return whether to show this in a room or, for None, in a view of them all."""
        return not self.is_room_only or room is None or room in self.rooms


class TeamStatus(Result, frozen=True, kw_only=True):
    """The state of the node's roster and cluster key."""

    removed: bool
    """Whether this device has been removed from the team."""
    key: str
    """A fingerprint of the cluster key in use. It does not reveal the key."""
    roster: str
    """A fingerprint of the roster's statements."""
    devices: int


class BackfillProgress(Result, frozen=True, kw_only=True):
    """The node's progress in fetching older history, measured in log entries."""

    received: int
    remaining: int
    """An estimate, which can grow as the node learns the length of more logs."""
    percent: int
    """The progress from 0 to 99, which never decreases during a backfill."""


class NodeStatus(Result, frozen=True, kw_only=True):
    """The node's health and its view of the cluster."""

    name: Stable[str]
    refused_name: str | None = None
    """The name that the node asked for, if another member already has it."""
    id: Stable[str]
    members: Stable[dict[str, int]]
    """The number of members with each status, including this node."""
    is_leaving: bool = False
    """Whether the node is leaving the cluster."""
    healthy: Stable[bool] = False
    """Whether none of the ``warnings`` is critical."""
    unreachable: Stable[tuple[str, ...]] = ()
    """The members that this node considers dead."""
    relayed: bool = False
    """Whether this node cannot accept connections, and therefore uses relays."""
    relays: tuple[str, ...] = ()
    """The relays to which this node has a link."""
    relay_clients: int = 0
    """The number of relayed members that have a link to this node."""
    proxy: str | None = None
    """The proxy's HOST:PORT, if the latest connection to a public address used it."""
    links: int = 0
    linked: tuple[str, ...] = ()
    """The members with which this node replicates directly. ``links`` counts them."""
    entries: int = 0
    """The number of log entries that this node has."""
    behind: dict[str, int] = field(default_factory=dict)
    """The number of entries that have not arrived yet, by the ID of their node."""
    backfill: BackfillProgress | None = None
    """The progress of backfill, or None if no other node is delivering history."""
    storage: StorageStatus = StorageStatus()
    files: FilesUsage = FilesUsage()
    memory: dict[str, MemoryStatus] = field(default_factory=dict)
    warnings: Stable[tuple[StatusWarning, ...]] = ()
    """Everything that is wrong, the most important first."""
    frontends: Stable[dict[str, str]] = field(default_factory=dict)
    """The addresses of ``socket``, ``irc``, ``web`` and ``metrics``, where enabled. A
    1.x release may add others."""
    started_ms: int = 0
    """When the node started, in Unix milliseconds."""
    uptime_s: float
    counts: dict[str, int] = field(default_factory=dict)
    """Counters since the node started, such as ``batches.accepted``."""
    team: TeamStatus | None = None
    """None outside a team. Nodes that are in contact have the same fingerprints."""

    def with_warnings(self, warnings: tuple[StatusWarning, ...]) -> "NodeStatus":
        """Return a copy with a list of warnings, and the ``healthy`` that follows."""
        is_healthy = not any(each.is_critical for each in warnings)
        return replace(self, warnings=warnings, healthy=is_healthy)


def offline_members(status: NodeStatus) -> list[str]:
    """Return the dead members, without those that a warning already names."""
    named = {
        name for each in status.warnings if _is_absence(each) for name in each.members
    }
    return [name for name in status.unreachable if name not in named]


class _Shown(NamedTuple):
    """A listed warning, and what the reader has been told about it."""

    warning: StatusWarning
    told: StatusWarning
    """The warning whose line the reader has for this one."""
    changed_at: float
    """The node's uptime when the warning's members last changed."""


class _Lingering(NamedTuple):
    """An outage whose warning has ended while some of its members are still dead."""

    told: StatusWarning
    missing: frozenset[NodeName]
    """The members that have not returned since."""
    changed_at: float | None
    """The node's uptime at the latest return, or None if the reader has been told."""


class WarningNotices:
    """Tell a client that can only append when each warning begins and ends."""

    def __init__(self) -> None:
        self._shown: dict[str, _Shown] = {}
        self._lingering: list[_Lingering] = []
        self._started_ms = 0

    def update(
        self, status: NodeStatus, shown: Iterable[StatusWarning] | None = None
    ) -> list[str]:
        """
        Return the lines to show for a new status. They are not escaped.

        Args:
            status: The node's status.
            shown: The warnings to announce, if not all of them. An outage that has
                been announced is followed to its end, whichever warning continues it.
        """
        if status.is_leaving:
            return []  # The node no longer looks, which does not mean that all is well.
        if status.started_ms != self._started_ms:
            # A node that has restarted needs time to find its problems again.
            self._started_ms = status.started_ms
            self._shown = {}
            self._lingering = []
        previous = self._shown
        listed = list(status.warnings if shown is None else shown)
        listed_ids = {each.id for each in listed}
        continuations = _continuations(previous.values(), status)
        listed += [each for each in continuations if each.id not in listed_ids]
        remaining = {each.id for each in status.warnings}
        ended = [each for id, each in previous.items() if id not in remaining]
        self._shown = {}
        lines = []
        for warning in filterfalse(_is_everyday, listed):
            lines += self._announce(warning, status, previous.get(warning.id), ended)
        replaced = [each for id, each in previous.items() if id in self._shown]
        # An outage's warning also ends when another one takes its place.
        if self._has_new_outage(previous):
            replaced += [each for each in ended if _names_dead_members(each.told)]
            ended = [each for each in ended if not each.warning.is_outage]
        returns = self._follow_lingering(status)
        returns += self._report_returns(replaced, status)
        return returns + lines + self._resolve(ended, status)

    def _announce(
        self,
        warning: StatusWarning,
        status: NodeStatus,
        before: _Shown | None,
        ended: list[_Shown],
    ) -> list[str]:
        """Record a listed warning, and return the lines that the reader lacks."""
        told = _already_told(warning, before, ended)
        if told is None and before is None and _is_provisional(warning, status):
            return []
        changed_at = status.uptime_s
        if before is not None and before.warning.members == warning.members:
            changed_at = before.changed_at
        is_settled = has_settled(changed_at, status)

        lines = []
        if told is None or (is_settled and _have_some_returned(told, warning, status)):
            lines = [warning.line]
            told = warning
        self._shown[warning.id] = _Shown(
            warning=warning, told=told, changed_at=changed_at
        )
        return lines

    def _has_new_outage(self, previous: dict[str, _Shown]) -> bool:
        return any(
            each.warning.is_outage and id not in previous
            for id, each in self._shown.items()
        )

    def _report_returns(self, replaced: list[_Shown], status: NodeStatus) -> list[str]:
        """Say which of the lines that new ones replace name members that are back."""
        continued = [each.told for each in self._shown.values()]
        missing = {*status.unreachable}
        for each in self._shown.values():
            missing.update(each.warning.members)
        lines = []
        for _, told, _ in replaced:
            if told in continued or _is_series(told) or {*told.members} <= missing:
                continue
            is_over = missing.isdisjoint(told.members)
            outcome = "Resolved" if is_over else "Partly resolved"
            lines.append(f"{outcome}: {told.summary}.")
        return lines

    def _resolve(self, ended: list[_Shown], status: NodeStatus) -> list[str]:
        """Return the lines for the warnings that have ended and are not continued."""
        continued = [each.told for each in self._shown.values()]
        lines = []
        for warning, told, _ in ended:
            if told in continued:
                continue
            missing = frozenset(warning.members).intersection(status.unreachable)
            if missing and _names_missing_members(warning):
                # The node does not warn of one laptop, and after a sleep, it no longer
                # claims to know why members are gone. The reader still expects an end.
                changed_at = None if missing >= {*told.members} else status.uptime_s
                self._lingering.append(
                    _Lingering(told=told, missing=missing, changed_at=changed_at)
                )
            # Any other warning also ends when the members that it is about die.
            elif not (missing and missing.issuperset(warning.members)):
                lines.append(f"Resolved: {told.summary}.")
        return lines

    def _follow_lingering(self, status: NodeStatus) -> list[str]:
        """Return the lines about members that return after their warning has ended."""
        named = {
            name
            for each in self._shown.values()
            if _names_missing_members(each.warning)
            for name in each.warning.members
        }
        lines = []
        lingering = []
        for told, missed, changed_at in self._lingering:
            missing = missed.intersection(status.unreachable)
            if missing != missed:
                changed_at = status.uptime_s
            if not missing:
                lines.append(f"Resolved: {told.summary}.")
            elif missing <= named:
                # A later warning has taken over, and its line says who is missing.
                if changed_at is not None:
                    lines.append(f"Partly resolved: {told.summary}.")
            else:
                if changed_at is not None and has_settled(changed_at, status):
                    who = say_that(sorted(missing), "still offline")
                    lines.append(f"Partly resolved: {told.summary}. {who}.")
                    changed_at = None
                lingering.append(
                    _Lingering(told=told, missing=missing, changed_at=changed_at)
                )
        self._lingering = lingering
        return lines


def has_settled(changed_at: float, status: NodeStatus) -> bool:
    """
    Return whether a list of missing members is worth a line.

    Members return one by one, so a client mentions only those that stay away.

    Args:
        changed_at: The node's uptime in seconds when the list last changed.
        status: The node's current status.
    """
    return status.uptime_s - changed_at >= RESTART_SECONDS


def _continuations(
    previous: Collection[_Shown], status: NodeStatus
) -> list[StatusWarning]:
    """Return the warnings about any member whose absence the reader was told of."""
    absent = {
        name
        for each in previous
        if _is_absence(each.told)
        for name in each.told.members
    }
    return [
        warning
        for warning in status.warnings
        if _is_absence(warning) and not absent.isdisjoint(warning.members)
    ]


def _already_told(
    warning: StatusWarning, before: _Shown | None, ended: list[_Shown]
) -> StatusWarning | None:
    """Return the warning whose line also stands for this one, if there is any."""
    if before is not None:
        # "On and off" lists fewer members than the drops before and after it.
        known = before.told if _is_series(before.warning) else before.warning
        if not _has_spread(known, warning):
            return before.told
    return next((each.told for each in ended if _covers(each.told, warning)), None)


def _have_some_returned(
    told: StatusWarning, warning: StatusWarning, status: NodeStatus
) -> bool:
    """Return whether the reader's line names members that are no longer missing."""
    if not warning.members or _is_series(warning):
        return False
    return not {*told.members} <= {*warning.members, *status.unreachable}


def _is_everyday(warning: StatusWarning) -> bool:
    """Return whether a warning is worth a place in a list, but not an interruption."""
    return warning.is_quiet and warning.severity is WarningSeverity.INFO


def _is_absence(warning: StatusWarning) -> bool:
    kinds = (PARTITION, SERVER_UNREACHABLE, MEMBERS_DEAD)
    return bool(warning.members) and any(warning.code == each.code for each in kinds)


def _names_missing_members(warning: StatusWarning) -> bool:
    return _is_absence(warning) or warning.code == WENT_OFFLINE.code


def _names_dead_members(warning: StatusWarning) -> bool:
    """
    Return whether ``unreachable`` shows which of a warning's members have returned.

    Other warnings also name members that have left, and may only have been hidden.
    """
    return warning.code in (PARTITION.code, MEMBERS_DEAD.code)


def _is_series(warning: StatusWarning) -> bool:
    """Return whether a warning says that members are unreachable on and off."""
    kinds = (PARTITION.code, SERVER_UNREACHABLE.code)
    return warning.code in kinds and not warning.is_separation


def _is_provisional(warning: StatusWarning, status: NodeStatus) -> bool:
    """Return whether a warning may be about to give way to a more accurate one."""
    if warning.code == MEMBERS_DEAD.code:
        # The members behind a partition are declared dead one after another.
        age = status.uptime_s - (warning.since_ms - status.started_ms) / 1000
        return status.members.get("suspect", 0) > 0 and age < RESTART_SECONDS
    # "On and off" gives way to who is missing now.
    return _is_series(warning) and not {*warning.members}.isdisjoint(status.unreachable)


def _covers(before: StatusWarning, after: StatusWarning) -> bool:
    """
    Return whether a warning only continues the outage that another has announced.

    The node's warning changes as members return one by one, and with each drop of a
    flapping uplink. A banner is replaced, but lines would pile up.
    """
    return _is_absence(before) and _is_absence(after) and not _has_spread(before, after)


def _has_spread(before: StatusWarning, after: StatusWarning) -> bool:
    """Return whether a warning has come to concern further members or rooms."""
    return not {*after.members, *after.rooms} <= {*before.members, *before.rooms}
