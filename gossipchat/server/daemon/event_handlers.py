"""
Run shell commands on member changes, user events, queries and requests.

Handlers get the same environment variables and standard input as under a Serf agent.
Scripts written for Serf rely on running one at a time, so events share a single queue.
Queries are the exception: each handler has its own queue for them, so that a slow
deployment script does not leave queries unanswered. A request takes its turn in the
queue of the handler that names it, as in ``query:NAME=COMMAND``.
"""

import json
import os
import re
import signal
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger

from gossipchat.api.launch import CALLERS_ENV_VAR
from gossipchat.base.errors import UsageError
from gossipchat.base.memory import MIB, MemoryCap, text_size
from gossipchat.base.system.directories import DATA_DIR_ENV_VAR
from gossipchat.base.warnings import HANDLER_STUCK, Problem
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.changes import (
    MEMBER_EVENTS,
    Change,
    ChangeKind,
    MemberReaped,
    UserEvent,
)
from gossipchat.cluster.member.monitoring.log_events import escape_unprintable
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, QueryReceived
from gossipchat.cluster.requests.events import Task, TaskFinished
from gossipchat.cluster.requests.messages import (
    MAX_PAYLOAD_BYTES,
    RequestOutcome,
    encode_reason,
)
from gossipchat.cluster.requests.serving import STUCK_AFTER, describe_stuck
from gossipchat.server.config.event_filters import EventHandler
from gossipchat.server.config.settings import settings_of

log = Logger()

MAX_QUEUED_EVENTS = 1024
"""Queue length at which further user events or queries are dropped."""

MAX_QUEUED_MEMBER_EVENTS = 16_384
"""Queue length at which further member events are dropped. This limit is higher because
joining a cluster produces an event for every member at the same time."""

MAX_QUEUED_BYTES = 12 * MIB
"""Maximum bytes in all handler queues together."""

QUEUED_EVENT_BYTES = 400
"""Approximate memory for a queued event, without its name and input."""

MAX_OUTPUT_BYTES = 8192
"""Number of bytes retained from the end of a handler's output."""

SLOW_HANDLER_THRESHOLD = 60.0
"""Seconds after which a running handler is reported in the log. Handlers are never
killed, because the node cannot know whether that would be safe."""

OUTPUT_GRACE = 0.5
"""Seconds to wait for more output after a handler exits. A background process started
by the handler may keep the pipe open forever."""

OUTPUT_GRACE_TURNS = 16
"""Number of reactor turns that the wait lasts at least, so that a stalled node does not
cut a reply short. Each turn reads 8 KiB, and a pipe holds 64."""

WARNING_INTERVAL = 10.0
"""Minimum seconds between repeats of a warning. Other members control how often
handlers run, and must not be able to flood the log."""

NOT_INHERITED = ("NOTIFY_SOCKET", "WATCHDOG_", "SERF_TAG_", "GOSSIPCHAT_")
"""Prefixes of the node's environment variables that are not passed on to handlers."""


class HandlerEvent(Struct, frozen=True):
    """An event in the form in which it is passed to handlers."""

    kind: str
    """Serf's name for the event type, such as ``member-join`` or ``user``."""
    stdin: bytes
    name: str = ""
    """The name of a user event or query."""
    variables: tuple[tuple[str, str], ...] = ()
    """Additional environment variables, without their ``SERF_`` prefix."""
    query: QueryReceived | None = None
    """The query that the handler's output is a response to."""
    request: Task | None = None
    """The request that the handler's output is the reply to."""

    @property
    def is_member_event(self) -> bool:
        """Whether the event reports a change to the member list."""
        return self.kind.startswith("member-")


class EventHandlers:
    """
    Queue a node's events and run the matching handlers.

    Handlers are looked up in the node's settings when an event reaches the front of its
    queue, so reloading the configuration also affects events that are already queued.
    """

    def __init__(self, reactor: INodeReactor, node: RunningMember) -> None:
        self._reactor = reactor
        self._node = node
        # Query queues are keyed by handler, and the shared queue by None. A queue
        # exists only while it is being processed.
        self._queues: dict[EventHandler | None, deque[HandlerEvent]] = {}
        self._memory = MemoryCap[tuple[int, int]]("event_handlers", MAX_QUEUED_BYTES)
        node.memory_sources.append(self._memory.usage)
        self._running_queries: dict[EventHandler, QueryReceived] = {}
        self._muted_until: dict[tuple[str, str], float] = {}

    def handle_event(self, event: object) -> None:
        """Queue an event from the node if any handler is interested in it."""
        match event:
            case Change(ChangeKind.LEFT, member) if member.name == self._node.name:
                pass  # A Serf agent exits without running handlers for its own leave.
            case Change(kind, member):
                self._enqueue(_member_event(MEMBER_EVENTS[kind], member))
            case MemberReaped(member):
                self._enqueue(_member_event("member-reap", member))
            case UserEvent():
                self._enqueue(_user_event(event))
            case QueryReceived():
                query = _query_event(event)
                for handler in self._matching_handlers(query):
                    self._enqueue(query, queue_owner=handler)

    def serve_requests(self) -> None:
        """Let the handlers answer requests. The node must be open."""
        self._node.requests.serve(self._concurrency_of, self._handle_request)
        self._node.warnings.add_source(self._problems)

    def _stuck_queries(self) -> dict[EventHandler, str]:
        """Return the handlers that hang in a query. The member watches the requests."""
        now = self._reactor.seconds()
        return {
            handler: describe_stuck(query.name)
            for handler, query in self._running_queries.items()
            if now > query.deadline + STUCK_AFTER
        }

    def _problems(self) -> Iterator[Problem]:
        for handler, reason in self._stuck_queries().items():
            name = self._running_queries[handler].name
            yield HANDLER_STUCK.problem(reason, subject=name)

    def _handler_of_request(self, name: str) -> EventHandler | None:
        # A handler for every query, such as one that logs them, has no reply to give.
        handlers = settings_of(self._node).event_handlers
        return next((each for each in handlers if f"query:{name}" in each.types), None)

    def _concurrency_of(self, name: str) -> int | None:
        return None if self._handler_of_request(name) is None else 1

    def _handle_request(self, request: Task) -> None:
        handler = self._handler_of_request(request.name)
        waiting = map(self._handler_of_request, request.callers)
        if handler is None or handler in waiting:
            # The handler's current run is waiting for this one.
            deferred(self._serve)(request)
        elif reason := self._stuck_queries().get(handler):
            refusal = encode_reason(reason)
            finished = TaskFinished(request, RequestOutcome.REFUSED, refusal)
            self._node.requests.submit(finished)
        else:
            event = HandlerEvent("query", b"", name=request.name, request=request)
            self._queue_of(handler).append(event)

    async def _serve(self, request: Task) -> None:
        handler = self._handler_of_request(request.name)
        remaining = request.deadline - self._reactor.seconds()
        if remaining <= 0:
            finished = TaskFinished(request, RequestOutcome.EXPIRED)
        elif self._node.is_leaving:
            finished = TaskFinished(request, RequestOutcome.LEAVING)
        elif self._node.requests.has_lost_key(request):
            finished = TaskFinished(request, RequestOutcome.TURNED_BACK)
        elif handler is None:
            finished = TaskFinished(
                request, RequestOutcome.REFUSED, b"its handler was removed"
            )
        else:
            finished = await self._run_for_request(handler.command, request, remaining)
        self._node.requests.submit(finished)

    async def _run_for_request(
        self, command: str, request: Task, remaining: float
    ) -> TaskFinished:
        variables: tuple[tuple[str, str], ...] = (
            ("QUERY_NAME", request.name),
            ("QUERY_REMAINING", f"{remaining:.3f}"),
        )
        if request.key is not None:
            variables += (("QUERY_KEY", request.key.decode(errors="surrogateescape")),)
        event = HandlerEvent("query", b"", request.name, variables, request=request)
        process = RequestProcess(self._reactor, request.payload)
        failure = await self._spawn(command, event, process)
        if failure is None:
            return TaskFinished(
                request, RequestOutcome.REFUSED, b"its handler could not start"
            )
        # systemd and Ctrl-C stop the handlers together with their node.
        if process.signal in (signal.SIGTERM, signal.SIGINT):
            return TaskFinished(request, RequestOutcome.INTERRUPTED)
        if failure:
            return TaskFinished(request, RequestOutcome.FAILED, encode_reason(failure))
        if len(process.reply) > MAX_PAYLOAD_BYTES:
            reason = f"the handler printed more than {MAX_PAYLOAD_BYTES:,} bytes"
            return TaskFinished(request, RequestOutcome.FAILED, encode_reason(reason))
        return TaskFinished(request, RequestOutcome.OK, bytes(process.reply))

    def _queue_of(self, owner: EventHandler | None) -> deque[HandlerEvent]:
        if owner not in self._queues:
            self._queues[owner] = deque()
            self._reactor.callLater(0, self._process_queue, owner)
        return self._queues[owner]

    def _enqueue(
        self, event: HandlerEvent, queue_owner: EventHandler | None = None
    ) -> None:
        if not self._matching_handlers(event):
            return
        queue = self._queue_of(queue_owner)
        limit = MAX_QUEUED_MEMBER_EVENTS if event.is_member_event else MAX_QUEUED_EVENTS
        size = QUEUED_EVENT_BYTES + 2 * text_size(event.name) + len(event.stdin)
        if len(queue) < limit and self._memory.admits(size):
            queue.append(event)
            self._memory.charge((id(queue), id(event)), size)
        else:
            self._warn(
                f"{event.kind} events", "are being dropped", "handlers are too slow"
            )

    def _matching_handlers(self, event: HandlerEvent) -> list[EventHandler]:
        handlers = settings_of(self._node).event_handlers
        return [
            handler for handler in handlers if handler.matches(event.kind, event.name)
        ]

    @deferred
    async def _process_queue(self, queue_owner: EventHandler | None) -> None:
        queue = self._queues[queue_owner]
        try:
            while queue:
                event = self._take_next(queue)
                if event.request is not None:
                    await self._serve(event.request)
                    continue
                if event.query and self._reactor.seconds() >= event.query.deadline:
                    continue
                inputs = [event.stdin]
                # As in Serf, one invocation gets several members, one per line.
                while event.is_member_event and queue and queue[0].kind == event.kind:
                    inputs.append(self._take_next(queue).stdin)
                for handler in self._matching_handlers(event):
                    if queue_owner in (None, handler):
                        await self._run(handler, event, b"".join(inputs))
        finally:
            del self._queues[queue_owner]

    def _take_next(self, queue: deque[HandlerEvent]) -> HandlerEvent:
        event = queue.popleft()
        self._memory.release((id(queue), id(event)))
        return event

    async def _run(
        self, handler: EventHandler, event: HandlerEvent, stdin: bytes
    ) -> None:
        command = handler.command
        process = HandlerProcess(self._reactor, stdin)
        if event.query is None:
            await self._spawn(command, event, process)
            return
        self._running_queries[handler] = event.query
        failure = await self._spawn(command, event, process)
        del self._running_queries[handler]
        if failure == "" and process.output:
            self._respond(f"handler {command!r}", event.query, process.output)

    async def _spawn(
        self, command: str, event: HandlerEvent, process: "HandlerProcess"
    ) -> str | None:
        """Return how a handler failed, "" if it succeeded, or None if it never ran."""
        label = f"handler {command!r}"
        # Unless stdout is a reply, both streams share one pipe to preserve their order.
        argv = ["/bin/sh", "-c", command if event.request else f"exec 2>&1; {command}"]
        try:
            self._reactor.spawnProcess(process, argv[0], argv, self._environment(event))
        except OSError as exc:
            self._warn(label, "could not be started", str(exc))
            return None

        slow_warning = self._reactor.callLater(
            SLOW_HANDLER_THRESHOLD,
            self._warn,
            label,
            "is slow",
            f"still running after {SLOW_HANDLER_THRESHOLD:.0f} s, delaying the queue",
        )
        failure = await process.ended
        if slow_warning.active():
            slow_warning.cancel()

        output = process.output.decode(errors="replace").strip()
        log.debug(
            "{label} ran for a {kind} event: {output!r}",
            label=label,
            kind=event.kind,
            output=output,
        )
        if not failure:
            return ""
        last_line = output.rpartition("\n")[2][-200:] or "no output"
        self._warn(label, "failed", f"{failure} on {event.kind} event: {last_line}")
        return f"{failure}: {last_line}"

    def _respond(self, label: str, query: QueryReceived, response: bytes) -> None:
        try:
            self._node.queries.respond(query, response)
        except UsageError as exc:
            self._warn(label, "produced too much output", str(exc))
        if self._reactor.seconds() > query.deadline:
            detail = f"query {query.name!r} had already timed out"
            self._warn(label, "responded too late", detail)

    def _environment(self, event: HandlerEvent) -> dict[bytes, bytes]:
        variables = {"EVENT": event.kind, **dict(event.variables)}
        environment = command_environment(
            self._node, self._node.members.local_tags, variables
        )
        if event.kind == "query":
            callers = event.request.callers if event.request else ()
            names = json.dumps([*callers, event.name])
            environment[_encode(CALLERS_ENV_VAR)] = _encode(names)
        return environment

    def _warn(self, subject: str, problem: str, detail: str) -> None:
        """Log a warning, unless the same warning was logged recently."""
        now = self._reactor.seconds()
        if now >= self._muted_until.get((subject, problem), now):
            self._muted_until[subject, problem] = now + WARNING_INTERVAL
            text = escape_unprintable(f"{subject} {problem}: {detail}")
            log.warn("{text}", text=text)


class HandlerProcess(ProcessProtocol):
    """
    One invocation of an event handler.

    Attributes:
        output: The last ``MAX_OUTPUT_BYTES`` that the handler has printed.
        ended: Fires with an empty string on success, or with a description of the
            failure, such as ``exit status 3``.
        signal: The signal that has ended the handler, if any.
    """

    transport: Any

    def __init__(self, reactor: IReactorTime, stdin: bytes) -> None:
        self._reactor = reactor
        self._stdin = stdin
        self.output = b""
        self.signal: int | None = None
        self.ended: Deferred[str] = Deferred()

    def connectionMade(self) -> None:
        """Write the event to the handler's standard input."""
        self.transport.write(self._stdin)
        self.transport.closeStdin()

    def childDataReceived(self, childFD: int, data: bytes) -> None:  # noqa: N802, N803
        """Collect the handler's output."""
        self.output = (self.output + data)[-MAX_OUTPUT_BYTES:]

    def processExited(self, reason: Any) -> None:  # noqa: N802
        """Finish after ``OUTPUT_GRACE`` even if the output pipe is still open."""
        self._wait_for_output(reason, OUTPUT_GRACE_TURNS)

    def _wait_for_output(self, reason: Any, turns: int) -> None:
        if turns == 0 or self.ended.called:
            self.processEnded(reason)
        else:
            delay = OUTPUT_GRACE / OUTPUT_GRACE_TURNS
            self._reactor.callLater(delay, self._wait_for_output, reason, turns - 1)

    def processEnded(self, reason: Any) -> None:  # noqa: N802
        """Report the handler's exit status."""
        if self.ended.called:
            return
        termination = reason.value
        self.signal = termination.signal
        if termination.exitCode == 0:
            self.ended.callback("")
        elif termination.signal:
            self.ended.callback(f"signal {termination.signal}")
        else:
            self.ended.callback(f"exit status {termination.exitCode}")


class RequestProcess(HandlerProcess):
    """
    One invocation of a handler for a request. Its ``output`` has only standard error.

    Attributes:
        reply: The standard output, which is cut off soon after it is too large.
    """

    def __init__(self, reactor: IReactorTime, stdin: bytes) -> None:
        super().__init__(reactor, stdin)
        self.reply = bytearray()

    def childDataReceived(self, childFD: int, data: bytes) -> None:  # noqa: N802, N803
        """Collect the reply and the errors."""
        if childFD != 1:
            super().childDataReceived(childFD, data)
        elif len(self.reply) <= MAX_PAYLOAD_BYTES:
            self.reply += data


def command_environment(
    node: RunningMember, tags: Mapping[str, str], extra: Mapping[str, str]
) -> dict[bytes, bytes]:
    """
    Return the environment of a command that the node runs.

    Args:
        node: The node.
        tags: The tags to pass on.
        extra: Further variables, without their ``SERF_`` prefix.
    """
    variables = {
        "SELF_NAME": node.name,
        "SELF_ROLE": tags.get("role", ""),
    }
    for tag, value in tags.items():
        variables["TAG_" + re.sub("[^A-Z0-9]", "_", tag.upper())] = value
    variables.update(extra)

    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(NOT_INHERITED)
    }
    for prefix in ("SERF", "GOSSIPCHAT"):
        for name, value in variables.items():
            environment[f"{prefix}_{name}"] = value
    # A handler that runs `gossipchat` should talk to this node.
    environment[DATA_DIR_ENV_VAR] = str(node.settings.data)

    # A variable cannot contain NUL. It is escaped rather than removed, so that an
    # event named "de\0ploy" is not mistaken for "deploy".
    return {
        _encode(name): _encode(value.replace("\0", "\\0"))
        for name, value in environment.items()
    }


def _member_event(kind: str, member: Member) -> HandlerEvent:
    """Describe a member as Serf does: name, address, role and tags, tab-separated."""
    tags = ",".join(f"{key}={value}" for key, value in sorted(member.tags.items()))
    fields = (member.name, member.address.host, member.tags.get("role", ""), tags)
    escaped = [field.replace("\t", "\\t").replace("\n", "\\n") for field in fields]
    return HandlerEvent(kind=kind, stdin=_encode("\t".join(escaped) + "\n"))


def _user_event(event: UserEvent) -> HandlerEvent:
    return HandlerEvent(
        kind="user",
        stdin=_with_final_newline(event.payload),
        name=event.name,
        variables=(("USER_EVENT", event.name), ("USER_LTIME", str(event.ltime))),
    )


def _query_event(query: QueryReceived) -> HandlerEvent:
    ltime, _ = query.query
    return HandlerEvent(
        kind="query",
        stdin=_with_final_newline(query.payload),
        name=query.name,
        variables=(("QUERY_NAME", query.name), ("QUERY_LTIME", str(ltime))),
        query=query,
    )


def _with_final_newline(payload: bytes) -> bytes:
    """End a non-empty payload with a newline, which the shell's ``read`` requires."""
    return payload.removesuffix(b"\n") + b"\n" if payload else b""


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
