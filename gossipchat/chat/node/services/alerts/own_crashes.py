"""
Let a server find out that it keeps crashing.

Other nodes see that in their records of outages, but they cannot tell the phones and
browsers that use this server. The rule is that of ``FlapDetector``, applied across
runs. Only crashes count, because setting up a server can take several restarts.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import StorageError
from gossipchat.chat.data_files import CRASHES_FILE
from gossipchat.cluster.member.monitoring.flapping import (
    FLAP_COUNT,
    FLAP_WINDOW,
    STEADY_SECONDS,
)
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.member.state_files import write_file


class _Crashes(Struct, frozen=True, kw_only=True):
    """The crashes since the last clean stop. Times are in Unix milliseconds."""

    restarts_ms: tuple[int, ...] = ()
    """When the latest runs that followed a crash began."""
    since_ms: int | None = None
    """The first restart of the series, if they are frequent enough for a warning."""

    def with_restart(self, now_ms: int) -> _Crashes:
        """Return the record with one more restart."""
        # A time in the future means that the clock has been set since.
        recent = [
            each
            for each in self.restarts_ms
            if 0 <= now_ms - each <= 1000 * FLAP_WINDOW
        ]
        was_brief = bool(recent) and now_ms - recent[-1] < 1000 * STEADY_SECONDS
        since_ms = self.since_ms if was_brief else None
        restarts_ms = (*recent, now_ms)[-FLAP_COUNT:]
        if since_ms is None and len(restarts_ms) == FLAP_COUNT:
            since_ms = restarts_ms[0]
        return _Crashes(restarts_ms=restarts_ms, since_ms=since_ms)


class OwnCrashes:
    """Count this server's crashes, in a file that only a clean stop deletes."""

    def __init__(self, member: RunningMember) -> None:
        self._member = member
        self._now = member.reactor.seconds
        self._since: float | None = None
        self._steady_at = float("-inf")

    def start(self, now_ms: int) -> None:
        """
        Record that a run begins at a time in Unix milliseconds.

        This waits for the disk, because a server in a crash loop may not last until a
        write in the background is done. So call it before the member starts.
        """
        files = self._member.files
        saved: _Crashes | None = files.read(CRASHES_FILE, _Crashes)
        crashes = _Crashes() if saved is None else saved.with_restart(now_ms)
        if crashes.since_ms is not None:
            self._since = self._now() - (now_ms - crashes.since_ms) / 1000
            self._steady_at = self._now() + STEADY_SECONDS
        if files.directory is not None:
            with suppress(StorageError):  # A failing disk has a warning of its own.
                write_file(files.directory, CRASHES_FILE, crashes)
        self._member.resources.on_close(self._stop)

    def flapping_since(self) -> float | None:
        """Return when the series began, on the reactor's clock, unless it is over."""
        return self._since if self._now() < self._steady_at else None

    def _stop(self) -> Deferred[None] | None:
        # A node that has run into a bug also shuts down in an orderly way.
        if self._member.has_failed:
            return None
        deleting = self._member.files.write(CRASHES_FILE, None)
        deleting.addErrback(Failure.trap, StorageError)
        return deleting
