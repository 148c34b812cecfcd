"""
The target's side of a request: queue it for its handler, and send the reply.

Each handler has its own queue and limits, so a stuck one cannot starve the others. A
large request waits at its caller until the queue has room. A small one arrives whole,
and is refused if the queue is full. Every request that is accepted gets a reply, unless
it is canceled or its path fails.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from enum import Enum, auto

from gossipchat.base.memory import MIB, MemoryUsage
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.requests.events import Task, TaskFinished
from gossipchat.cluster.requests.messages import (
    MAX_INLINE_BYTES,
    MAX_PAYLOAD_BYTES,
    PART_BYTES,
    Cancel,
    Item,
    Proceed,
    ReplyPart,
    Request,
    RequestOutcome,
    RequestPart,
    RequestReply,
    encode_reason,
)
from gossipchat.cluster.requests.session import RequestSession

MAX_JOBS = 16_384
"""Maximum number of unfinished requests and queries per handler."""

MAX_LARGE_BYTES = 32 * MIB
"""Size of a handler's unfinished requests up to which a large one is let in."""

MAX_REQUEST_BYTES = 48 * MIB
"""Size of a handler's unfinished requests from which small ones are refused."""

MAX_REPLY_BYTES = 32 * MIB
"""Size of a handler's unsent replies from which it is not started again."""

JOB_BYTES = 512
"""Approximate memory for a request or a reply, without its payload."""

MAX_NESTING = 16
"""Maximum number of handlers on one member that wait for each other's replies."""

Concurrency = Callable[[str], int | None]
"""Returns how often a name's handler may run at once, or None if there is none."""


class _Stage(Enum):
    ANNOUNCED = auto()
    UPLOADING = auto()
    QUEUED = auto()
    RUNNING = auto()
    REPLYING = auto()
    ENDED = auto()


class _HandlerQueue:
    def __init__(self, name: str) -> None:
        self.name = name
        self.announced: OrderedDict[_Job, None] = OrderedDict()
        self.queued: OrderedDict[_Job, None] = OrderedDict()
        self.jobs = 0
        self.running = 0
        self.request_bytes = 0
        self.reply_bytes = 0


class _Job:
    """A request or a query, from its arrival until its reply has been sent."""

    __slots__ = (
        "callers",
        "deadline",
        "id",
        "offset",
        "on_sent",
        "parts",
        "query",
        "queue",
        "reply",
        "session",
        "size",
        "source",
        "stage",
    )

    id: int
    reply: bytes
    on_sent: Callable[["_Job"], None]

    def __init__(
        self, queue: _HandlerQueue, source: NodeName, deadline: float, size: int
    ) -> None:
        self.queue = queue
        self.source = source
        self.deadline = deadline
        self.size = size
        self.stage = _Stage.ANNOUNCED
        self.session: RequestSession | None = None
        """Where the reply goes, or None if nobody is waiting for one."""
        self.query: QueryReceived | None = None
        self.callers: tuple[str, ...] = ()
        self.parts: list[bytes] = []
        self.offset = 0
        """The bytes received so far, and then the bytes of the reply that were sent."""

    def take(self, now: float) -> Item | None:
        """Return the next item of the reply."""
        if self.stage is not _Stage.REPLYING:
            return None
        start = self.offset
        self.offset += PART_BYTES
        size = len(self.reply)
        data = self.reply[start : self.offset]
        if self.offset >= size:
            self.on_sent(self)
        if start == 0:
            return RequestReply(self.id, RequestOutcome.OK, size, data)
        return ReplyPart(self.id, start, data)


class Serving:
    """
    The requests and queries that this member has received.

    Args:
        counts: The counters to increment.

    Attributes:
        concurrency: Tells which handlers exist. It may be replaced.
        tasks: The handlers to start. The owner empties this.
    """

    def __init__(self, counts: Counter[str]) -> None:
        self.concurrency: Concurrency = lambda name: None
        self.tasks: list[Task] = []
        self._counts = counts
        self._is_draining = False
        self._queues: dict[str, _HandlerQueue] = {}
        self._changed_queues: dict[_HandlerQueue, None] = {}
        self._requests: dict[tuple[RequestSession, int], _Job] = {}
        self._running: dict[Task, _Job] = {}
        self._overflows = 0

    @property
    def is_idle(self) -> bool:
        """Whether no handler has anything to do."""
        return not self._queues

    @property
    def has_requests(self) -> bool:
        """Whether any caller is waiting for a reply."""
        return bool(self._requests)

    def sessions(self) -> set[RequestSession]:
        """Return the sessions on which a reply is owed."""
        return {session for session, _ in self._requests}

    def unfinished(self, name: str) -> int:
        """Return the number of requests and queries that a handler has to finish."""
        queue = self._queues.get(name)
        return queue.jobs if queue else 0

    def memory_usage(self) -> MemoryUsage:
        """Return the size of the fullest handler's requests and replies."""
        sizes = [
            each.request_bytes + each.reply_bytes for each in self._queues.values()
        ]
        return MemoryUsage(
            name="request_queue",
            used=max(sizes, default=0),
            limit=MAX_REQUEST_BYTES + MAX_REPLY_BYTES,
            overflows=self._overflows,
        )

    # --- Arrivals ---------------------------------------------------------------------

    def handle_request(
        self,
        session: RequestSession,
        request: Request,
        callers: tuple[str, ...],
        now: float,
    ) -> None:
        """Accept or refuse a request. ``callers`` is as in ``Task``."""
        if (session, request.id) in self._requests:
            return
        if self._is_draining:
            self._notify(session, request.id, RequestOutcome.LEAVING)
            return
        if problem := self._find_obstacle(request, callers):
            self._notify(
                session, request.id, RequestOutcome.REFUSED, encode_reason(problem)
            )
            return
        deadline = now + request.remaining_ms / 1000
        job = self._add_job(request.name, session.peer, deadline, request.size)
        job.session = session
        job.id = request.id
        job.callers = callers
        self._requests[session, request.id] = job
        if len(request.data) == request.size:
            job.queue.request_bytes += job.size
            job.parts.append(request.data)
            self._enqueue(job)
        elif callers:
            # The requests of the waiting handlers may be what fills the queue.
            self._admit(job)
        else:
            job.queue.announced[job] = None

    def queue_query(self, query: QueryReceived) -> None:
        """Queue a Serf query. Whoever runs its task sends the response."""
        job = self._add_job(
            query.name, query.source, query.deadline, len(query.payload)
        )
        job.query = query
        job.queue.request_bytes += job.size
        job.parts.append(query.payload)
        self._enqueue(job)

    def handle_item(self, session: RequestSession, item: RequestPart | Cancel) -> None:
        """Handle what a caller sends after its request."""
        job = self._requests.get((session, item.id))
        if job is None:
            return
        if isinstance(item, Cancel):
            self._abandon(job)
        elif job.stage is _Stage.UPLOADING:
            self._collect(job, item)

    def handle_lost_session(self, session: RequestSession) -> None:
        """Drop the requests whose replies cannot be sent."""
        for job in [job for job in self._requests.values() if job.session is session]:
            self._abandon(job)

    def _find_obstacle(self, request: Request, callers: tuple[str, ...]) -> str | None:
        name = request.name
        if self.concurrency(name) is None:
            return _no_handler(name)
        if len(callers) > MAX_NESTING:
            return f"more than {MAX_NESTING} of its handlers wait for each other"
        queue = self._queues.get(name)
        if queue is None:
            return None
        size = queue.request_bytes + len(request.data)
        if queue.jobs >= MAX_JOBS or size > MAX_REQUEST_BYTES:
            self._overflows += 1
            return f"the queue of its handler for {name!r} is full"
        return None

    def _add_job(self, name: str, source: NodeName, deadline: float, size: int) -> _Job:
        queue = self._queues.get(name)
        if queue is None:
            queue = self._queues[name] = _HandlerQueue(name)
        queue.jobs += 1
        queue.request_bytes += JOB_BYTES
        self._changed_queues[queue] = None
        return _Job(queue, source, deadline, size)

    def _admit(self, job: _Job) -> None:
        job.stage = _Stage.UPLOADING
        job.queue.request_bytes += job.size
        if job.session is not None:
            job.session.send_notice(Proceed(job.id))

    def _collect(self, job: _Job, part: RequestPart) -> None:
        expected = min(PART_BYTES, job.size - job.offset)
        if part.offset != job.offset or len(part.data) != expected:
            # A relay's connection to this member was replaced between two parts.
            self._reject(
                job, RequestOutcome.REFUSED, b"a part of the payload is missing"
            )
            return
        job.parts.append(part.data)
        job.offset += expected
        if job.offset == job.size:
            self._enqueue(job)

    def _enqueue(self, job: _Job) -> None:
        job.stage = _Stage.QUEUED
        if job.queue.name in job.callers:
            # It takes the place of its caller, which would otherwise wait forever.
            self._start(job)
        else:
            job.queue.queued[job] = None
            self._changed_queues[job.queue] = None

    # --- Handlers ---------------------------------------------------------------------

    def advance(self, now: float) -> None:
        """Start handlers and let in large requests, as far as the limits allow."""
        while self._changed_queues:
            queue, _ = self._changed_queues.popitem()
            concurrency = self.concurrency(queue.name)
            while queue.queued:
                job = next(iter(queue.queued))
                if concurrency is None:
                    reason = encode_reason(_no_handler(queue.name))
                    self._reject(job, RequestOutcome.REFUSED, reason)
                elif now >= job.deadline:
                    self._reject(job, RequestOutcome.EXPIRED)
                elif (
                    queue.running < concurrency and queue.reply_bytes < MAX_REPLY_BYTES
                ):
                    del queue.queued[job]
                    self._start(job)
                else:
                    break
            while queue.announced:
                job = next(iter(queue.announced))
                if queue.request_bytes + job.size > MAX_LARGE_BYTES:
                    break
                del queue.announced[job]
                self._admit(job)

    def _start(self, job: _Job) -> None:
        job.stage = _Stage.RUNNING
        job.queue.running += 1
        payload = b"".join(job.parts)
        job.parts.clear()
        name = job.queue.name
        task = Task(name, payload, job.source, job.deadline, job.callers, job.query)
        self._running[task] = job
        self.tasks.append(task)

    def handle_finished(self, finished: TaskFinished) -> None:
        """Send a handler's reply."""
        job = self._running.pop(finished.task)
        queue = job.queue
        queue.running -= 1
        data = finished.data
        if finished.outcome is not RequestOutcome.OK:
            self._reject(job, finished.outcome, data)
        elif len(data) > MAX_PAYLOAD_BYTES:
            reason = (
                f"the reply has {len(data):,} bytes, but can have at most"
                f" {MAX_PAYLOAD_BYTES:,}"
            )
            self._reject(job, RequestOutcome.FAILED, encode_reason(reason))
        elif job.session is None:
            self._end(job)
        else:
            self._counts["requests.served.ok"] += 1
            job.stage = _Stage.REPLYING
            job.reply = data
            job.offset = 0
            job.on_sent = self._end
            queue.request_bytes -= job.size
            queue.reply_bytes += len(data)
            self._changed_queues[queue] = None
            if len(data) <= MAX_INLINE_BYTES:
                job.session.send_small(job)
            else:
                job.session.send_large(job)

    # --- Endings ----------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Drop what has expired before its handler could start."""
        queues = self._queues.values()
        # A handler's concurrency may have changed.
        self._changed_queues.update(dict.fromkeys(queues))
        queries = [job for queue in queues for job in queue.queued if job.query]
        for job in (*self._requests.values(), *queries):
            if now >= job.deadline and job.stage in _NOT_STARTED:
                self._reject(job, RequestOutcome.EXPIRED)

    def drain(self) -> None:
        """Refuse the requests that have not started, and all later ones."""
        self._is_draining = True
        for job in list(self._requests.values()):
            if job.stage in _NOT_STARTED:
                self._reject(job, RequestOutcome.LEAVING)

    def _abandon(self, job: _Job) -> None:
        if job.stage is not _Stage.REPLYING:
            self._counts["requests.served.abandoned"] += 1
        if job.stage is not _Stage.RUNNING:
            self._end(job)
        elif job.session is not None:
            del self._requests[job.session, job.id]
            job.session = None

    def _reject(self, job: _Job, outcome: RequestOutcome, reason: bytes = b"") -> None:
        if job.session is not None:
            self._notify(job.session, job.id, outcome, reason)
        self._end(job)

    def _notify(
        self,
        session: RequestSession,
        number: int,
        outcome: RequestOutcome,
        reason: bytes = b"",
    ) -> None:
        self._counts[f"requests.served.{_COUNTED_AS[outcome]}"] += 1
        session.send_notice(RequestReply(number, outcome, len(reason), reason))

    def _end(self, job: _Job) -> None:
        queue = job.queue
        queue.jobs -= 1
        queue.request_bytes -= JOB_BYTES
        if job.stage is _Stage.REPLYING:
            queue.reply_bytes -= len(job.reply)
            job.reply = b""
        elif job.stage is _Stage.ANNOUNCED:
            del queue.announced[job]
        else:
            queue.request_bytes -= job.size
            queue.queued.pop(job, None)
            job.parts.clear()
        job.stage = _Stage.ENDED
        if job.session is not None:
            del self._requests[job.session, job.id]
        if queue.jobs:
            self._changed_queues[queue] = None
        else:
            del self._queues[queue.name]


_NOT_STARTED = (_Stage.ANNOUNCED, _Stage.UPLOADING, _Stage.QUEUED)

_COUNTED_AS = {
    RequestOutcome.FAILED: "failed",
    RequestOutcome.REFUSED: "refused",
    RequestOutcome.LEAVING: "refused",
    RequestOutcome.EXPIRED: "abandoned",
    RequestOutcome.INTERRUPTED: "failed",
}


def _no_handler(name: str) -> str:
    return f"it has no handler for {name!r}"
