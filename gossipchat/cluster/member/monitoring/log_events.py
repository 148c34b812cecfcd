"""
Produce the node's log.

``EventLog`` decides which events are worth logging, and ``LogOutput`` formats the log
and writes it to its destination. Text that comes from the network is escaped, so that a
peer cannot forge a log line.
"""

import json
import os
import signal
import sys
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict
from twisted.internet.interfaces import IReactorFromThreads
from twisted.logger import (
    ILogObserver,
    LogEvent,
    Logger,
    LogLevel,
    eventAsText,
    formatTime,
)
from zope.interface import implementer

from gossipchat.base.errors import short_repr
from gossipchat.base.log_levels import LOG_LEVELS
from gossipchat.base.outages import Cause, Outcome
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.warnings import WarningSeverity
from gossipchat.base.wording import format_duration, without_repeated_address
from gossipchat.cluster.effects import ExpiryNoticed, LinkLost, LinkMade, Stalled
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.member.monitoring.outages import MemberAbsence
from gossipchat.cluster.member.monitoring.warning_list import WarningChange
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import (
    DeclaredDead,
    Joined,
    JoinFailed,
    MemberChanged,
    MemberForgotten,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication.events import ForkSeen
from gossipchat.cluster.routing.events import ReachabilityChanged

log = Logger("gossipchat")

MAX_SUBJECTS = 1000
"""Maximum number of hosts, seeds and members for which past warnings are remembered in
order to suppress repeats."""

MAX_REASONS = 16
"""Maximum number of past warnings that are remembered per host, seed or member."""

MAX_LINE_BURST = 5000
"""Number of events that can be logged in a burst, such as when the node joins a cluster
with thousands of members."""

LINES_PER_SECOND = 5.0
"""Sustained rate limit for logged events, about 50 MB per day. Without it, anyone with
the cluster's key could fill the disk by inventing members."""

MAX_LOGGED_SINGLY = 8
"""Number of members that get a line of their own when many reach the same status within
``GROUP_PERIOD``, as in a partition. The others are logged together."""

GROUP_PERIOD = 10.0

SUMMARY_DELAY = 3.0
"""Seconds for which members are collected for one line."""

MAX_SUMMARIZED_NAMES = 50
"""Maximum number of names in such a line."""

MAX_RECENT = 512
"""Number of past log lines that ``gossipchat cluster monitor`` shows, as in Serf."""

MAX_LOG_TIME = datetime(9999, 12, 30, tzinfo=UTC).timestamp()

MIN_LOGGED_STALL = 1.0
"""Seconds of a stall from which other members may notice it."""

CAUSE_PHRASES = {
    Cause.CRASHED: "crashed: its host refuses connections",
    Cause.PAUSED: "paused: its host answers, but its process does not",
    Cause.UNREACHABLE: "unreachable: nothing answers",
    Cause.STOPPED: "stopped: it has shut down",
}

STATUS_PHRASES = {
    Status.ALIVE: "is alive",
    Status.SUSPECT: "is suspect",
    Status.DEAD: "is dead",
    Status.LEFT: "has left",
}


class EventLog:
    """
    Log the node's notable events, with a rate limit and without repeating warnings.

    Args:
        now: Returns the current time in seconds.
        call_later: Calls a function after a delay in seconds.
        name_of: Returns the name of the member with a given identity key, if known.
        is_seed: Returns whether an address is a seed's, which the node keeps trying.
        absence_of: Returns a member's latest entry in the record of outages.
    """

    def __init__(
        self,
        now: Callable[[], float],
        call_later: Callable[[float, Callable[[], None]], object],
        name_of: Callable[[AuthorKey], str | None] = lambda _: None,
        is_seed: Callable[[Address], bool] = lambda _: False,
        absence_of: Callable[[NodeName], MemberAbsence | None] = lambda _: None,
    ) -> None:
        self._absence_of = absence_of
        self._name_of = name_of
        self._is_seed = is_seed
        self._now = now
        self._call_later = call_later
        # When the latest members reached each status.
        self._changed_at: dict[Status, deque[float]] = {
            status: deque(maxlen=MAX_LOGGED_SINGLY + 1) for status in Status
        }
        self._unlogged: dict[NodeName, Status] = {}
        self._forgotten: list[NodeName] = []
        self._is_summary_due = False
        self._tokens = float(MAX_LINE_BURST)
        self._refilled_at = now()
        self._suppressed_count = 0
        self._logged_reasons: dict[str, tuple[str, ...]] = {}
        self._has_joined = False

    def write(self, event: object) -> None:
        """Log an event if an operator would want to know about it."""
        match event:
            case MembersChanged():
                self._log_members(event)
            case Stalled(gap) if gap >= MIN_LOGGED_STALL:
                self._write(
                    LogLevel.info,
                    f"this node was stalled for {gap:.1f} s: its process was paused or"
                    " overloaded, or its computer slept",
                )
            case Joined(address):
                self._log_join(address)
            case JoinFailed(address, reason):
                self._log_failed_join(address, reason)
            case ReachabilityChanged():
                self._write(LogLevel.info, _describe_reachability(event))
            case WarningChange():
                self._log_warning(event)
            case ExpiryNoticed():
                self._log_expiry(event)
            case _:
                self._log_bad_input(event)

    def _log_bad_input(self, event: object) -> None:
        match event:
            case events.PacketRejected(source, reason):
                # The text after the colon quotes the packet. A sender could vary it
                # endlessly, so it is ignored when looking for repeats.
                self._warn_once(
                    f"packets from {source.host!r}",
                    reason,
                    reason=reason.partition(":")[0],
                    is_spoofable=True,
                )
            case events.QueryFilterFailed(name=name, reason=reason):
                self._warn_once(
                    "tag filter", f"ignored the query {short_repr(name)}: {reason}"
                )
            case ForkSeen(feed, seq, is_local=False):
                self._warn_once(
                    f"author {feed.author.hex()[:8]}/{feed.epoch}",
                    f"signed two different entries with sequence number {seq}; its host"
                    " was restored from a snapshot or cloned, or its key was stolen",
                )

    def write_absence(self, absence: MemberAbsence) -> None:
        """Log what the lines about the members' statuses do not say."""
        outage = absence.outage
        if not absence.was_noticed:
            text = f"member {absence.name!r} has restarted (outage {outage.id})"
            self._write(LogLevel.info, text)
        elif outage.absences and not outage.missing_count and absence.ended_ms:
            length = format_duration((absence.ended_ms - outage.started_ms) / 1000)
            states = Counter(each.state for each in outage.absences.values())
            verb = "resolved" if states.keys() == {Outcome.BACK} else "closed"
            counts = ", ".join(f"{count} {state}" for state, count in states.items())
            text = f"outage {outage.id} is {verb} after {length} ({counts})"
            # This follows the line about the last member.
            self._call_later(0, partial(self._write, LogLevel.info, text))

    def _log_expiry(self, event: ExpiryNoticed) -> None:
        """Name each neighbor that reported an expiry, since it cannot be verified."""
        for sources in dict.fromkeys(each.sources for each in event.missed):
            if not sources:
                continue
            *earlier, neighbor = map(self._label, sources)
            origin = (
                f" (it heard this through {_list_names(earlier)})" if earlier else ""
            )
            authors = dict.fromkeys(
                each.feed.author for each in event.missed if each.sources == sources
            )
            listed = _list_names([self._label(author) for author in authors])
            self._write(
                LogLevel.warn,
                f"member {neighbor!r} reported that entries from {listed}"
                f" expired before this node could fetch them{origin}; live streams have"
                " been told that something may be missing",
            )

    def _label(self, key: AuthorKey) -> str:
        return str(self._name_of(key) or key.hex()[:8])

    def _log_members(self, report: MembersChanged) -> None:
        for change in report.changes:
            if isinstance(change, MemberForgotten):
                self._collect_forgotten(change.name)
            elif isinstance(change, MemberChanged) and change.is_new_status:
                self._log_status_change(change)
            elif isinstance(change, MemberChanged) and _is_late_proof(change):
                if change.member.name not in self._unlogged:
                    self._log_status_change(change)
            elif isinstance(change, DeclaredDead):
                accuser = repr(change.by) if change.by else "another member"
                self._write(
                    LogLevel.warn,
                    f"this node was declared dead by {accuser}, and has refuted that",
                )

    def _explain(self, change: MemberChanged) -> str:
        """Return the record's facts about a death or a return."""
        absence = self._absence_of(change.member.name)
        if absence is None:
            return ""
        if change.member.status is Status.DEAD:
            last_alive = formatTime(_clamp(absence.last_alive_ms / 1000))
            return (
                f"; {CAUSE_PHRASES[absence.cause]}; last known alive {last_alive};"
                f" outage {absence.outage.id}"
            )
        was_dead = change.previous_status is Status.DEAD
        if not (was_dead and absence.ended_ms and absence.was_watched):
            return ""
        length = format_duration((absence.ended_ms - absence.lost_ms) / 1000)
        return f" after {length}" + (", restarted" if absence.has_restarted else "")

    def _log_status_change(self, change: MemberChanged) -> None:
        member = change.member
        if change.previous_status is Status.ALIVE:
            # If this member is a seed, the next failure to join it is worth logging.
            self._logged_reasons.pop(_join_subject(member.address), None)
        if self._unlogged.get(member.name) is Status.DEAD:
            # A suspicion may go unmentioned, but a death never does.
            self._log_summaries()
        self._unlogged.pop(member.name, None)

        now = self._now()
        changed_at = self._changed_at[member.status]
        changed_at.append(now)
        if len(changed_at) > MAX_LOGGED_SINGLY and now - changed_at[0] < GROUP_PERIOD:
            if not self._is_summary_due:
                self._is_summary_due = True
                self._call_later(SUMMARY_DELAY, self._summary_due)
            self._unlogged[member.name] = member.status
            return
        phrase = STATUS_PHRASES[member.status]
        location = "(relayed)" if member.address.is_relayed else f"at {member.address}"
        text = f"member {member.name!r} {location} {phrase}"
        if change.reason:
            text += f" ({change.reason})"
        self._write(_level_of(member.status), text + self._explain(change))

    def _collect_forgotten(self, name: NodeName) -> None:
        """Collect the members that died together, which are forgotten in one turn."""
        self._unlogged.pop(name, None)
        self._forgotten.append(name)
        if len(self._forgotten) == 1:
            self._call_later(0, self._log_forgotten)

    def _log_forgotten(self) -> None:
        listed = _list_names(self._forgotten)
        if len(self._forgotten) == 1:
            self._write(LogLevel.info, f"member {listed} was forgotten")
        else:
            self._write(LogLevel.info, f"members {listed} were forgotten")
        self._forgotten.clear()

    def _summary_due(self) -> None:
        self._is_summary_due = False
        self._log_summaries()

    def _log_summaries(self) -> None:
        """Log one line per status and cause for the members that are not logged yet."""
        groups: dict[tuple[Status, str], list[NodeName]] = {}
        for name, status in self._unlogged.items():
            absence = self._absence_of(name) if status is Status.DEAD else None
            facts = f"; {absence.cause}; outage {absence.outage.id}" if absence else ""
            groups.setdefault((status, facts), []).append(name)
        for (status, facts), names in groups.items():
            listed = _list_names(names)
            text = (
                f"more members with the status {status.value} ({len(names)}): {listed}"
            )
            self._write(_level_of(status), text + facts)
        self._unlogged.clear()

    def _log_warning(self, change: WarningChange) -> None:
        warning = change.warning
        if change.has_ended:
            self._write(LogLevel.info, f"[{warning.code}] ended: {warning.summary}")
        else:
            level = (
                LogLevel.info
                if warning.severity is WarningSeverity.INFO
                else LogLevel.warn
            )
            self._write(level, f"[{warning.code}] {warning.text} {warning.advice}")

    def _log_join(self, address: Address) -> None:
        """Log the first join, and any join through a seed that had been failing."""
        earlier_failures = self._logged_reasons.pop(_join_subject(address), None)
        if earlier_failures or not self._has_joined:
            self._has_joined = True
            self._write(LogLevel.info, f"joined the cluster through {address}")

    def _log_failed_join(self, address: Address, reason: str) -> None:
        cause = without_repeated_address(reason, str(address))
        message = f"{cause}; retrying" if self._is_seed(address) else cause
        self._warn_once(_join_subject(address), message)

    def _warn_once(
        self,
        subject: str,
        message: str,
        *,
        reason: str | None = None,
        is_spoofable: bool = False,
    ) -> None:
        """
        Log a warning unless it repeats an earlier one about the same subject.

        Args:
            subject: What the warning is about. This is the prefix of the log line.
            message: The rest of the log line.
            reason: The text that identifies a repeat. The default is ``message``.
            is_spoofable: Whether an attacker can invent subjects of this kind. Such
                warnings are dropped while the table of subjects is full.
        """
        reason = reason or message
        logged = self._logged_reasons.get(subject, ())
        if reason in logged:
            return
        if len(self._logged_reasons) >= MAX_SUBJECTS:
            if is_spoofable:
                return
            self._logged_reasons.clear()
        self._logged_reasons[subject] = (*logged, reason)[-MAX_REASONS:]
        self._write(LogLevel.warn, f"{subject}: {message}")

    def _write(self, level: Any, text: str) -> None:
        """Log a line unless it exceeds the rate limit, in which case only count it."""
        now = self._now()
        refill = (now - self._refilled_at) * LINES_PER_SECOND
        self._tokens = min(MAX_LINE_BURST, self._tokens + refill)
        self._refilled_at = now
        if self._tokens < 1:
            self._suppressed_count += 1
            return
        self._tokens -= 1
        if self._suppressed_count:
            log.warn(
                "{count} log lines were suppressed by the rate limit",
                count=self._suppressed_count,
            )
            self._suppressed_count = 0
        log.emit(level, "{text}", text=escape_unprintable(text))


def log_details(event: object, name_of: Callable[[AuthorKey], str | None]) -> None:
    """
    Log routine events at the debug level. Payloads are never logged.

    Args:
        event: An event from the node.
        name_of: Returns the name of the member with a given identity key, if known.
    """
    match event:
        case events.UserEventReceived(name=name, payload=payload):
            text = f"received event {name!r} ({len(payload)} bytes)"
        case events.QueryReceived(name=name, payload=payload, source=source):
            text = f"received query {name!r} from {source!r} ({len(payload)} bytes)"
        case MembersChanged(updates=updates):
            for member in (each.member for each in updates if not each.is_new_status):
                _log_debug(f"member {member.name!r} at {member.address} was updated")
            return
        case LinkMade(peer):
            text = f"link to {name_of(peer) or peer.hex()[:8]!r} opened"
        case LinkLost(peer, reason):
            peer_name = name_of(peer) or peer.hex()[:8]
            text = f"link to {peer_name!r} closed: {reason or 'connection lost'}"
        case _:
            return
    _log_debug(text)


def _log_debug(text: str) -> None:
    log.debug("{text}", text=escape_unprintable(text))


def _list_names(names: Sequence[str]) -> str:
    listed = ", ".join(repr(str(name)) for name in names[:MAX_SUMMARIZED_NAMES])
    if len(names) > MAX_SUMMARIZED_NAMES:
        listed += f" and {len(names) - MAX_SUMMARIZED_NAMES} others"
    return listed


def escape_unprintable(text: str) -> str:
    """Escape the characters that could end a log line or control a terminal."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


class LogLine(Struct, frozen=True):
    """One log entry."""

    time: str
    """The time in ISO 8601 format, in UTC."""
    level: str
    message: str
    """The text of the entry, including its traceback if it has one."""

    def is_at_least(self, level: str) -> bool:
        """Return whether this entry is at least as severe as the given level."""
        # The values are syslog priorities, so lower means more severe.
        return LOG_LEVELS[self.level] <= LOG_LEVELS[level]


@implementer(ILogObserver)
class LogOutput:
    """
    The log observer for a node's process. It may be called from any thread.

    Args:
        reactor: The reactor in whose thread watchers are called.
        level: The least severe level to write. The attribute of the same name can be
            changed at any time.
        log_format: One of ``text``, ``json`` and ``plain``.
    """

    def __init__(
        self,
        reactor: IReactorFromThreads,
        level: str = "info",
        log_format: str = "text",
    ) -> None:
        self.level = level
        self._format = log_format
        self._reactor = reactor
        self._recent: deque[LogLine] = deque(maxlen=MAX_RECENT)
        self._watchers: Watchers[LogLine] = Watchers()
        # Save the real stdout now, because twistd later redirects it to the log.
        self._file: Any = sys.stdout
        self._write: Callable[[int, str], None] = self._write_to_file
        self._destination_records_time = False

    def open(self, twistd_options: Mapping[str, Any]) -> None:
        """
        Select syslog, a log file or standard output, according to twistd's options.

        Raises:
            OSError: The destination cannot be opened.
        """
        is_daemon = not IS_WINDOWS and not twistd_options.get("nodaemon", True)
        default_path = "twistd.log" if is_daemon else "-"
        path = twistd_options.get("logfile") or default_path
        if twistd_options.get("syslog"):
            self._open_syslog(twistd_options["prefix"])
        elif path != "-":
            self._open_file(path)
        elif is_daemon:
            raise OSError(0, "a daemon has no standard output", path)
        elif _is_systemd_journal(self._file):
            self._write = self._write_to_journal
            self._destination_records_time = True

    def recent(self, level: str) -> list[LogLine]:
        """Return the recent log entries of the given level or above."""
        return [line for line in self._recent.copy() if line.is_at_least(level)]

    def watch(self, level: str, watcher: Callable[[LogLine], None]) -> Unsubscribe:
        """
        Call a watcher with each new log entry of the given level or above.

        This includes entries that are below the level at which the log is written.
        """

        def notify_if_severe_enough(line: LogLine) -> None:
            if line.is_at_least(level):
                watcher(line)

        return self._watchers.add(notify_if_severe_enough)

    def __call__(self, event: LogEvent) -> None:
        """Write a Twisted log event and pass it to the watchers."""
        is_debug = event["log_level"].name == "debug"
        if is_debug and self.level != "debug" and not self._watchers:
            return
        line = _to_log_line(event)
        if self._watchers:
            self._reactor.callFromThread(self._publish, line)
        else:
            # Waking the reactor would cost as much as writing the line.
            self._recent.append(line)
        if not line.is_at_least(self.level):
            return
        is_ours = event.get("log_namespace", "").startswith("gossipchat")
        if self._format == "plain" and not (is_ours or line.is_at_least("warn")):
            return
        for row in self._format_line(line, _log_time(event)).split("\n"):
            self._write(LOG_LEVELS[line.level], row)

    def _format_line(self, line: LogLine, time: float) -> str:
        if self._format == "json":
            return json.dumps(asdict(line))
        if self._destination_records_time:
            return line.message
        indented = line.message.replace("\n", "\n\t")
        if self._format == "plain":
            label = "" if line.level == "info" else f"[{line.level}] "
            return f"{formatTime(time, '%H:%M:%S')} {label}{indented}"
        return f"{formatTime(time)} [{line.level}] {indented}"

    def _open_syslog(self, prefix: str) -> None:
        if sys.platform != "win32":  # twistd has no --syslog option on Windows.
            import syslog

            syslog.openlog(prefix)
            self._write = syslog.syslog
            self._destination_records_time = True

    def _open_file(self, path: str) -> None:
        from twisted.python.logfile import LogFile

        file = LogFile.fromFullPath(path)
        self._file = file
        # twistd rotates its own log file on SIGUSR1, so do the same.
        if sys.platform != "win32":
            signal.signal(
                signal.SIGUSR1, lambda *_: self._reactor.callFromThread(file.rotate)
            )

    def _publish(self, line: LogLine) -> None:
        self._recent.append(line)
        self._watchers.notify(line)

    def _write_to_file(self, priority: int, row: str) -> None:
        self._file.write(row + "\n")
        self._file.flush()

    def _write_to_journal(self, priority: int, row: str) -> None:
        self._write_to_file(priority, f"<{priority}>{row}")


def _is_late_proof(change: MemberChanged) -> bool:
    """Return whether a member that was already dead has turned out to have crashed."""
    was_known = change.previous is not None and change.previous.crash_confirmed
    return change.member.crash_confirmed and not was_known


def _level_of(status: Status) -> Any:
    return LogLevel.warn if status is Status.DEAD else LogLevel.info


def _describe_reachability(change: ReachabilityChanged) -> str:
    if change.is_relayed:
        return f"members cannot connect to {change.address}, so this node uses relays"
    return f"members can connect to {change.address}, so this node needs no relays"


def _join_subject(address: Address) -> str:
    return f"cannot join through {address}"


def _log_time(event: LogEvent) -> float:
    return _clamp(float(event["log_time"]))


def _clamp(time: float) -> float:
    """Limit a time, so that it can be formatted in any time zone."""
    return min(max(time, 0), MAX_LOG_TIME)


def _to_log_line(event: LogEvent) -> LogLine:
    time = datetime.fromtimestamp(_log_time(event), UTC).replace(tzinfo=None)
    text = eventAsText(event, includeTimestamp=False, includeSystem=False)
    return LogLine(
        time=time.isoformat(timespec="milliseconds") + "Z",
        level=event["log_level"].name,
        message=text.rstrip("\n").encode(errors="backslashreplace").decode(),
    )


def _is_systemd_journal(file: Any) -> bool:
    """
    Return whether a file is connected to the systemd journal.

    ``JOURNAL_STREAM`` may have been inherited from a distant ancestor, so it has to be
    compared with the file's device and inode numbers. See systemd.exec(5).
    """
    journal_stream = os.environ.get("JOURNAL_STREAM")
    if not journal_stream:
        return False
    stat = os.fstat(file.fileno())
    return journal_stream == f"{stat.st_dev}:{stat.st_ino}"
