"""
A node's log for people: ``EventLog`` says what is worth a line, ``LogOutput`` where the
lines go. Texts from the network are quoted, so that nobody can forge a line.
"""

import json
import os
import signal
import sys
from collections import deque
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict
from twisted.logger import ILogObserver, LogEvent, Logger, eventAsText, formatTime
from zope.interface import implementer

from gossipchat.effects import LinkLost, LinkMade, MemberForgotten, WarningRaised
from gossipchat.membership import events
from gossipchat.membership.events import Joined, JoinFailed, MemberChanged, Status
from gossipchat.node.async_utils import Unsubscribe, Watchers
from gossipchat.replication.events import ForkSeen
from gossipchat.types import LOG_LEVELS, AuthorKey

log = Logger("gossipchat")

MAX_SUBJECTS, MAX_REASONS = 1000, 16
"""Hosts, seeds and members of which it is remembered what was logged; and how much."""
MAX_LINE_BURST, LINES_PER_SECOND = 5000, 5.0
"""At once, and for long (50 MB a day): a cluster of thousands is met in a moment, but
whoever has the key could tell of new members for ever, and fill the disk."""
MAX_RECENT = 512
"""Lines that `monitor` begins with, as Serf's."""

STATUS_WORDS = {
    Status.ALIVE: "is alive",
    Status.SUSPECT: "does not answer",
    Status.DEAD: "is dead",
    Status.LEFT: "has left",
}
COPIED_KEY_WARNING = (
    "somebody else speaks in this node's name: a copy of this machine that was made"
    " while it ran, or a stolen key. What both said is kept and marked; end one of the"
    " two, or move its identity.json away"
)


class EventLog:
    """Writes happenings to the log; a complaint that repeats is written once."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._lines_left = float(MAX_LINE_BURST)
        self._counted_at = now()
        self._left_out = 0
        self._reasons: dict[str, tuple[str, ...]] = {}
        """What was logged about whom."""
        self._has_joined = False

    def write(self, happening: object) -> None:
        """Log *happening*, if it is worth a line."""
        match happening:
            case MemberChanged(member, was, why) if member.status is not was:
                level = log.warn if member.status is Status.DEAD else log.info
                who = f"member {member.name!r} at {member.address}"
                because = f" ({why})" if why else ""
                self._write(level, f"{who} {STATUS_WORDS[member.status]}{because}")
                if was is Status.ALIVE:  # if it is a seed, its silence is news again
                    self._reasons.pop(f"can't join by {member.address}", None)
            case MemberForgotten(name):
                self._write(log.info, f"member {str(name)!r} is forgotten")
            case Joined(address):
                was_away = self._reasons.pop(f"can't join by {address}", None)
                if was_away or not self._has_joined:
                    self._has_joined = True
                    self._write(log.info, f"joined the cluster by {address}")
            case JoinFailed(where, why):
                because = why.replace(str(where), "it")
                self._warn_once(f"can't join by {where}", f"{because}; trying again")
            case WarningRaised(name, what):
                self._warn_once(f"member {str(name)!r}", what)
            case events.PacketRejected(source, why):
                # By what was wrong, not by the bytes: any sender can vary those.
                reason = why.partition(":")[0]
                self._warn_once(f"packets from {source.host!r}", why, reason)
            case ForkSeen(is_local=True):
                self._warn_once("this node's key", COPIED_KEY_WARNING)
            case ForkSeen(feed, seq):
                self._warn_once(
                    f"author {feed.author.hex()[:8]}/{feed.epoch}",
                    f"signed two different entries {seq}: a copied machine, or a stolen"
                    " key",
                )

    def _warn_once(self, subject: str, what: str, reason: str | None = None) -> None:
        """Warn, unless the same was logged about *subject* for the same *reason*."""
        reason = reason or what
        known = self._reasons.get(subject, ())
        if reason in known:
            return
        if len(self._reasons) >= MAX_SUBJECTS:
            if subject.startswith("packets from"):
                return  # whoever forges a thousand senders doesn't fill the disk
            self._reasons.clear()
        self._reasons[subject] = (*known[1 - MAX_REASONS :], reason)
        self._write(log.warn, f"{subject}: {what}")

    def _write(self, level: Callable[..., None], text: str) -> None:
        """Log it, unless too much was logged just before; then how much, afterwards."""
        now = self._now()
        gained = (now - self._counted_at) * LINES_PER_SECOND
        self._lines_left = min(MAX_LINE_BURST, self._lines_left + gained)
        self._counted_at = now
        if self._lines_left < 1:
            self._left_out += 1
            return
        self._lines_left -= 1
        if self._left_out:
            log.warn("{count} more lines were left out here", count=self._left_out)
            self._left_out = 0
        level("{text}", text=escape_unprintable(text))


def log_details(happening: object, name_of: Callable[[AuthorKey], str | None]) -> None:
    """Log what helps to find a fault, at the level debug. Payloads are left out."""
    match happening:
        case events.UserEventReceived(_, name, payload):
            text = f"event {name!r} came, with {len(payload)} bytes"
        case events.QueryReceived(_, name, payload, source):
            text = f"query {name!r} came from {source!r}, with {len(payload)} bytes"
        case MemberChanged(member, was) if member.status is was:
            text = f"member {member.name!r} at {member.address} is updated"
        case LinkMade(peer):
            text = f"connected with {name_of(peer) or peer.hex()[:8]!r}"
        case LinkLost(peer, reason):
            who = name_of(peer) or peer.hex()[:8]
            text = f"the connection with {who!r} has ended: {reason or 'broken'}"
        case _:
            return
    log.debug("{text}", text=escape_unprintable(text))


def escape_unprintable(text: str) -> str:
    """*text* with what could end a line, or steer a terminal, written out."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


class LogLine(Struct, frozen=True):
    """One thing that was logged; a traceback is part of its *message*."""

    time: str
    """ISO 8601, in UTC."""
    level: str
    message: str

    def is_at_least(self, level: str) -> bool:
        """Whether it is as grave as *level*, or graver."""
        return LOG_LEVELS[self.level] <= LOG_LEVELS[level]


@implementer(ILogObserver)
class LogOutput:
    """
    Takes all that this process logs, from any thread, and writes it in the *form*
    ``text`` or ``json`` if it reaches *level*, which may be changed at any time.
    """

    def __init__(
        self, reactor: Any, level: str = "info", log_format: str = "text"
    ) -> None:
        self.level = level
        self._form = log_format
        self._reactor = reactor
        self._recent: deque[LogLine] = deque(maxlen=MAX_RECENT)
        self._watchers: Watchers[LogLine] = Watchers()
        self._file: Any = sys.stdout  # twistd replaces it later
        self._write: Callable[[int, str], None] = self._to_file

    def open(self, twistd: Mapping[str, Any]) -> None:
        """Write where these options of *twistd* say. Raises OSError."""
        is_daemon = not twistd.get("nodaemon", True)
        path = twistd.get("logfile") or ("twistd.log" if is_daemon else "-")
        if twistd.get("syslog"):
            import syslog

            syslog.openlog(twistd["prefix"])
            self._write = syslog.syslog
        elif path != "-":
            from twisted.python.logfile import LogFile

            file = self._file = LogFile.fromFullPath(path)
            rotate = self._reactor.callFromThread
            signal.signal(signal.SIGUSR1, lambda *_: rotate(file.rotate))
        elif is_daemon:
            raise OSError(0, "a daemon has no standard output", path)
        elif journal := os.environ.get("JOURNAL_STREAM"):
            # the variable alone may be inherited from far above: see systemd.exec(5)
            found = os.fstat(self._file.fileno())
            if journal == f"{found.st_dev}:{found.st_ino}":
                self._write = lambda level, row: self._to_file(level, f"<{level}>{row}")

    def recent(self, level: str) -> list[LogLine]:
        """The last lines of *level* or graver."""
        return [line for line in self._recent if line.is_at_least(level)]

    def watch(self, level: str, watcher: Callable[[LogLine], None]) -> Unsubscribe:
        """Call *told* with each such line from now on, written or not."""
        return self._watchers.add(
            lambda one: watcher(one) if one.is_at_least(level) else None
        )

    def __call__(self, event: LogEvent) -> None:
        level = event["log_level"].name
        if level == "debug" and self.level != "debug" and not self._watchers:
            return
        when = datetime.fromtimestamp(event["log_time"], UTC).replace(tzinfo=None)
        text = eventAsText(event, includeTimestamp=False, includeSystem=False)
        text = text.rstrip("\n").encode(errors="backslashreplace").decode()
        line = LogLine(when.isoformat(timespec="milliseconds") + "Z", level, text)
        self._reactor.callFromThread(self._tell, line)
        if not line.is_at_least(self.level):
            return
        if self._form == "json":
            text = json.dumps(asdict(line))
        elif self._write == self._to_file:  # the others keep time and level themselves
            text = text.replace("\n", "\n\t")
            text = f"{formatTime(event['log_time'])} [{level}] {text}"
        for row in text.split("\n"):
            self._write(LOG_LEVELS[level], row)

    def _tell(self, line: LogLine) -> None:
        self._recent.append(line)
        self._watchers.notify(line)

    def _to_file(self, priority: int, row: str) -> None:
        self._file.write(row + "\n")
        self._file.flush()
