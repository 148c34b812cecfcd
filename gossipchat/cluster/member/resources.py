"""The open resources and the background jobs of a running member."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.cluster.member.async_utils import Signal, deferred

log = Logger()


class Resources:
    """Runs a member's background jobs, and releases what the member has opened."""

    def __init__(self) -> None:
        self._closers: list[Callable[[], Any]] = []
        self._started: Signal[None] = Signal()
        self._jobs: list[Deferred[None]] = []

    def on_close(self, *closers: Callable[[], Any]) -> None:
        """Add cleanup functions, which ``close`` runs in reverse order."""
        self._closers += closers

    def add_job(
        self, job: Callable[..., Coroutine[Any, Any, None]], *args: Any
    ) -> None:
        """Run a background job from the member's start until it leaves or closes."""
        running = self._started.wait().addCallback(lambda _: deferred(job)(*args))
        self._jobs.append(running.addErrback(_log_job_failure))

    def start_jobs(self) -> None:
        """Start the jobs. Any that are added later start immediately."""
        self._started.fire(None)

    def cancel_jobs(self) -> None:
        """Cancel the jobs that have been added so far."""
        for job in self._jobs:
            job.cancel()

    async def close(self) -> None:
        """Run the cleanup functions. A failure is logged and does not stop the rest."""
        while self._closers:
            with log.failuresHandled("error while closing the node"):
                await maybeDeferred(self._closers.pop())


def _log_job_failure(failure: Failure) -> None:
    if not failure.check(CancelledError):
        log.failure("a background job failed", failure=failure)
