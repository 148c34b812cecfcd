"""
Route incoming requests and Serf queries to the program's handlers.

Both wait in the handler's queue in ``gossipchat.cluster.requests.serving``, which
enforces its concurrency. A ``Runner`` then calls it where the kind of cluster says.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol, cast

from msgspec import Struct
from twisted.logger import Logger

from gossipchat.base.errors import RefusedError, UsageError, short_repr
from gossipchat.base.stability import Stable
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.membership.core.serf_state import MAX_INCOMING_QUERIES
from gossipchat.cluster.requests.events import Task
from gossipchat.cluster.requests.messages import RequestOutcome, encode_reason
from gossipchat.library.argument_checks import invalid_argument, plain_bytes
from gossipchat.library.keys.member_view import ProgramView
from gossipchat.library.stages import BaseLifecycle
from gossipchat.library.subscriptions import log_program_error

log = Logger()

MAX_CONCURRENT_QUERIES = MAX_INCOMING_QUERIES
"""Number of unfinished queries and requests per handler from which further queries get
no response. The limit is not shared, so a stuck handler cannot starve others."""


class IncomingQuery(Struct, frozen=True):
    """A query or a request that this member has received."""

    name: Stable[str]
    payload: Stable[bytes]
    source: Stable[NodeName]
    """The name of the member that sent it."""
    deadline: float = inf
    """When the caller stops waiting, on the clock of ``time.monotonic``."""
    key: bytes | None = None
    """The request's key, which is encoded in UTF-8 if it was text."""

    @property
    def remaining(self) -> float:
        """The seconds that the caller will still wait, or 0."""
        return max(0.0, self.deadline - time.monotonic())


Response = bytes | bytearray | memoryview | None
QueryHandler = Callable[[IncomingQuery], Response | Awaitable[Response]]


class Runner(Protocol):
    """Calls one handler on threads, on an event loop or on the reactor."""

    is_on_reactor: bool

    def start(self, job: Job) -> None:
        """Have a job run and ended. This is called on the reactor."""

    def finish(self) -> None:
        """Release any threads once their jobs have ended."""


class TaskSource(Protocol):
    """The member's side of the handlers. Any thread may call its methods."""

    def now(self) -> float:
        """Return the time on the clock of the tasks' deadlines."""

    def serve(self, run: Callable[[Task], None]) -> None:
        """Set the function that starts each task. It is called on the reactor."""

    def set_concurrency(self, name: str, concurrency: int | None) -> None:
        """Say how many tasks with a name may run at once, or that it has no handler."""

    def finish(
        self,
        task: Task,
        outcome: RequestOutcome,
        data: bytes | None,
        *,
        is_on_reactor: bool,
    ) -> None:
        """Report a task's end. ``data`` is None if the handler has returned None."""


@dataclass
class _Registration:
    handler: QueryHandler
    runner: Runner


class Job:
    """One call of a handler. A runner calls ``begin``, and then ``end`` or ``fail``."""

    __slots__ = (
        "_is_ended",
        "_lifecycle",
        "_registration",
        "_source",
        "_task",
        "_view",
    )

    def __init__(
        self,
        task: Task,
        registration: _Registration,
        source: TaskSource,
        lifecycle: BaseLifecycle[Any],
        view: ProgramView,
    ) -> None:
        self._task = task
        self._view = view
        self._registration = registration
        self._source = source
        self._lifecycle = lifecycle
        self._is_ended = False

    @property
    def handler(self) -> QueryHandler:
        """The program's function."""
        return self._registration.handler

    @property
    def is_request(self) -> bool:
        """Whether the job serves a request, and not a query."""
        return self._task.query is None

    def begin(
        self, before_ending: Callable[[], object] = tuple
    ) -> IncomingQuery | None:
        """Return the handler's argument, or end the job if it must no longer start."""
        task = self._task
        # A busy event loop is a further queue.
        remaining = task.deadline - self._source.now()
        if remaining <= 0:
            before_ending()
            self._report(RequestOutcome.EXPIRED)
        elif self._lifecycle.is_draining and task.query is None:
            before_ending()
            self._report(RequestOutcome.LEAVING)
        elif self._has_lost_key():
            before_ending()
            self._report(RequestOutcome.TURNED_BACK)
        else:
            deadline = time.monotonic() + remaining
            return IncomingQuery(
                task.name, task.payload, task.source, deadline, task.key
            )
        return None

    def _has_lost_key(self) -> bool:
        task = self._task
        if task.key is None or task.owner_tags is None:
            return False
        return not self._view.owns(task.key, dict(task.owner_tags), min_members=1)

    def end(self, response: object) -> None:
        """Send what the handler has returned."""
        try:
            data = None if response is None else _reply_from(response)
        except BaseException as exc:
            self.fail(exc)
        else:
            self._report(RequestOutcome.OK, data)

    def fail(self, error: BaseException) -> None:
        """Report the handler's exception to the caller, and log it."""
        kind = "an exception"
        text = ""
        is_refusal = False
        # The job must end, whichever of the exception's methods are broken.
        with suppress(BaseException):
            kind = type(error).__name__
            if issubclass(type(error), RefusedError) and self.is_request:
                # The refusal of a call that the handler made says nothing about what
                # the handler did before it, so another member must not repeat that.
                is_refusal = not cast(RefusedError, error).is_from_library
            text = str.__str__(str(error))
        if is_refusal:
            self.refuse(text or "its handler raised RefusedError")
            return
        log_failure(self._task, error)
        reason = f"{kind}: {text}".removesuffix(": ")
        self._report(RequestOutcome.FAILED, encode_reason(reason))

    def cancel(self) -> None:
        """Report that the handler's task was canceled, as when its event loop ends."""
        self._report(RequestOutcome.INTERRUPTED)

    def refuse(self, reason: str) -> None:
        """Tell the caller that it may try elsewhere."""
        self._report(RequestOutcome.REFUSED, encode_reason(reason))

    def callers(self, lifecycle: BaseLifecycle[Any]) -> tuple[str, ...]:
        """Return the handlers that a request from this job would keep waiting."""
        # A background task inherits its handler's context, and may outlive it.
        if self._is_ended or lifecycle is not self._lifecycle:
            return ()
        return (*self._task.callers, self._task.name)

    def _report(self, outcome: RequestOutcome, data: bytes | None = b"") -> None:
        self._is_ended = True
        is_on_reactor = self._registration.runner.is_on_reactor
        self._source.finish(self._task, outcome, data, is_on_reactor=is_on_reactor)


current_job: ContextVar[Job | None] = ContextVar("current_job", default=None)
"""The job whose handler is running. A runner sets it."""


class ProgramHandlers:
    """The program's handlers, by name. Any thread may call ``register``."""

    def __init__(
        self, lifecycle: BaseLifecycle[Any], view: ProgramView, source: TaskSource
    ) -> None:
        self._lifecycle = lifecycle
        self._view = view
        self._source = source
        self._handlers: dict[str, _Registration] = {}
        source.serve(self._run)

    def register(
        self, name: str, handler: QueryHandler, runner: Runner, concurrency: int
    ) -> Unsubscribe:
        """Register a handler, and return a function that unregisters it."""
        if name in self._handlers:
            raise UsageError(f"query {name!r} already has a handler")
        if name.startswith("_serf_"):
            raise UsageError(f"the query name {name!r} is reserved by Serf")
        if concurrency < 1:
            raise invalid_argument(
                "answer", "concurrency", concurrency, "be at least 1"
            )
        registration = _Registration(handler, runner)
        self._handlers[name] = registration
        self._source.set_concurrency(name, concurrency)

        def unregister() -> None:
            if self._handlers.get(name) is registration:
                self._source.set_concurrency(name, None)
                del self._handlers[name]
                runner.finish()

        return unregister

    def _run(self, task: Task) -> None:
        registration = self._handlers.get(task.name)
        if registration is None:  # Another thread has just unregistered it.
            reason = encode_reason(f"it has no handler for {task.name!r}")
            self._source.finish(
                task, RequestOutcome.REFUSED, reason, is_on_reactor=True
            )
        else:
            job = Job(task, registration, self._source, self._lifecycle, self._view)
            registration.runner.start(job)


def log_failure(task: Task, error: BaseException) -> None:
    """Log why a handler has produced no reply."""
    kind = "request" if task.query is None else "query"
    log_program_error(
        log, "the handler for {kind} {name!r} failed", error, kind=kind, name=task.name
    )


def _reply_from(response: object) -> bytes:
    try:
        return plain_bytes(response)
    except Exception:
        raise UsageError(
            f"the handler must return bytes or None, not {short_repr(response)}"
        ) from None
