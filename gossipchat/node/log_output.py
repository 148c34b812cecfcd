"""
Where a node's log goes, and in which form: as text or JSON, to twistd's destination or
to journald, and to `gossipchat monitor`. What is logged is in ``log_events``.
"""

from __future__ import annotations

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
from twisted.logger import ILogObserver, LogEvent, eventAsText, formatTime
from zope.interface import implementer

from gossipchat.node.watchers import Watchers
from gossipchat.types import LOG_LEVELS

MAX_RECENT = 512
"""Lines that `monitor` begins with, as Serf's."""


class LogLine(Struct, frozen=True):
    """One thing that was logged; a traceback is part of its *message*."""

    time: str
    """ISO 8601, in UTC."""
    level: str
    message: str

    def reaches(self, level: str) -> bool:
        """Whether it is as grave as *level*, or graver."""
        return LOG_LEVELS[self.level] <= LOG_LEVELS[level]


@implementer(ILogObserver)
class LogOutput:
    """
    Takes all that this process logs, from any thread.

    Args:
        level: what is less grave is not written; may be changed at any time.
        form: ``text`` or ``json``.
    """

    def __init__(self, reactor: Any, level: str = "info", form: str = "text") -> None:
        self.level = level
        self._form = form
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
        elif _is_journal(self._file):
            self._write = self._to_journal

    def recent(self, level: str) -> list[LogLine]:
        """The last lines of *level* or graver."""
        return [line for line in self._recent if line.reaches(level)]

    def watch(
        self, level: str, watcher: Callable[[LogLine], None]
    ) -> Callable[[], None]:
        """Call *watcher* with each such line from now on, written or not."""
        return self._watchers.add(
            lambda line: watcher(line) if line.reaches(level) else None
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
        if not line.reaches(self.level):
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
        self._watchers.tell(line)

    def _to_file(self, priority: int, row: str) -> None:
        self._file.write(row + "\n")
        self._file.flush()

    def _to_journal(self, priority: int, row: str) -> None:
        """See sd-daemon(3)."""
        self._to_file(priority, f"<{priority}>{row}")


def _is_journal(file: Any) -> bool:
    """The variable alone may be inherited from far above: see systemd.exec(5)."""
    if "JOURNAL_STREAM" not in os.environ:
        return False
    found = os.fstat(file.fileno())
    return os.environ["JOURNAL_STREAM"] == f"{found.st_dev}:{found.st_ino}"
