"""
The target's side of a request: queue it for its handler, and send the reply.

Each handler has its own queue and limits, so a stuck one cannot starve the others. A
large request waits at its caller until the queue has room. A small one arrives whole,
and is refused if the queue is full. Every request that is accepted gets a reply, unless
it is canceled or its path fails.

Callers take turns at a handler. One that is slow, frozen or greedy can fill the queue,
but the others then still get a share from a reserve.

A request whose key is not ready here is *parked* outside the queue, so that it holds up
no other key.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from enum import Enum, auto
from functools import lru_cache
from math import inf

from gossipchat.base.memory import MIB, MemoryUsage
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.membership.identity import read_tags
from gossipchat.cluster.requests.events import Tags, Task, TaskFinished, selector
from gossipchat.cluster.requests.key_gate import KeyGate, KeyVerdict
from gossipchat.cluster.requests.messages import (
    HANDOVER_NAME,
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
    key_bytes,
)
from gossipchat.cluster.requests.session import RequestSession

MAX_JOBS = 16_384
"""Maximum number of one caller's unfinished requests and queries per handler."""

MAX_LARGE_BYTES = 32 * MIB
"""Size of a handler's unfinished requests up to which a large one is let in."""

MAX_REQUEST_BYTES = 48 * MIB
"""Size of a handler's unfinished requests from which small ones are refused."""

RESERVE_BYTES = 32 * MIB
"""Room beyond those two limits for the callers that stay within ``SHARE_BYTES``."""

SHARE_BYTES = MAX_PAYLOAD_BYTES + MIB

MAX_REPLY_BYTES = 32 * MIB
"""Size of a handler's unsent replies from which it runs only for the callers that have
none of them."""

MAX_SLOW_CALLERS = 64
"""Number of callers with unsent replies at which that exception ends."""

STUCK_AFTER = 10.0
"""Seconds after its caller has stopped waiting at which a run counts as stuck."""

JOB_BYTES = 512
"""Approximate memory for a request or a reply, without its payload."""

MAX_NESTING = 16
"""Maximum number of handlers on one member that wait for each other's replies."""

Concurrency = Callable[[str], int | None]
"""Returns how often a name's handler may run at once, or None if there is none."""


class _Stage(Enum):
    ANNOUNCED = auto()
    UPLOADING = auto()
    PARKED = auto()
    QUEUED = auto()
    RUNNING = auto()
    REPLYING = auto()
    ENDED = auto()


class _Share:
    """One caller's part of a handler's queue."""

    def __init__(self) -> None:
        self.announced: OrderedDict[_Job, None] = OrderedDict()
        self.queued: OrderedDict[_Job, None] = OrderedDict()
        self.jobs = 0
        self.request_bytes = 0
        self.reply_bytes = 0


class _HandlerQueue:
    def __init__(self, name: str) -> None:
        self.name = name
        self.shares: dict[NodeName, _Share] = {}
        self.turns: OrderedDict[_Share, None] = OrderedDict()
        """The shares that may have announced or queued jobs, the next to run first."""
        self.running: dict[Task, None] = {}
        self.is_stuck = False
        self.jobs = 0
        self.request_bytes = 0
        self.reply_bytes = 0

    def queued(self) -> list["_Job"]:
        """Return the jobs that wait only for their turn."""
        return [job for share in self.turns for job in share.queued]

    def has_room(self, share: _Share, size: int, limit: int) -> bool:
        """Return whether a caller's requests may take more memory."""
        if share.request_bytes + size <= SHARE_BYTES:
            limit += RESERVE_BYTES
        return self.request_bytes + size <= limit

    def has_room_for_reply(self, share: _Share) -> bool:
        """Return whether the unsent replies let the handler run for a caller."""
        if self.reply_bytes < MAX_REPLY_BYTES:
            return True
        if share.reply_bytes:
            return False
        slow = [each for each in self.shares.values() if each.reply_bytes]
        return len(slow) < MAX_SLOW_CALLERS


class _Job:
    """A request or a query, from its arrival until its reply has been sent."""

    __slots__ = (
        "callers",
        "deadline",
        "id",
        "key",
        "key_bytes",
        "offset",
        "on_sent",
        "owned_key",
        "parts",
        "query",
        "queue",
        "reply",
        "session",
        "share",
        "size",
        "source",
        "stage",
        "task",
    )

    id: int
    reply: bytes
    task: Task
    on_sent: Callable[["_Job"], None]

    def __init__(
        self, queue: _HandlerQueue, source: NodeName, deadline: float, size: int
    ) -> None:
        self.queue = queue
        self.share = queue.shares[source]
        self.source = source
        self.deadline = deadline
        self.size = size
        self.stage = _Stage.ANNOUNCED
        self.session: RequestSession | None = None
        """Where the reply goes, or None if nobody is waiting for one."""
        self.query: QueryReceived | None = None
        self.callers: tuple[str, ...] = ()
        self.key: bytes | None = None
        self.key_bytes = 0
        self.owned_key: tuple[bytes, Tags] | None = None
        """The key and tags, if the job may start only on their owner."""
        self.parts: list[bytes | memoryview] = []
        self.offset = 0
        """The bytes received so far, and then the bytes of the reply that were sent."""

    @property
    def is_internal(self) -> bool:
        """Whether the job belongs to a handover."""
        return self.queue.name == HANDOVER_NAME

    def charge(self, *, request: int = 0, reply: int = 0) -> None:
        """Count bytes toward the limits, or release them if the number is negative."""
        queue = self.queue
        share = self.share
        queue.request_bytes += request
        share.request_bytes += request
        queue.reply_bytes += reply
        share.reply_bytes += reply

    def take(self, now: float) -> Item | None:
        """Return the next item of the reply."""
        if self.stage is not _Stage.REPLYING:
            return None
        start = self.offset
        self.offset += PART_BYTES
        reply = self.reply
        if self.offset >= len(reply):
            self.on_sent(self)
        if start:
            return ReplyPart(self.id, start, memoryview(reply)[start : self.offset])
        return RequestReply(self.id, RequestOutcome.OK, len(reply), reply[:PART_BYTES])


class Serving:
    """
    The requests and queries that this member has received.

    Args:
        counts: The counters to increment.
        gate: Decides about the requests that have a key.

    Attributes:
        concurrency: Tells which handlers exist. It may be replaced.
        has_handover: Whether anything takes the ``internal_tasks``.
        tasks: The handlers to start. The owner empties this.
        internal_tasks: Likewise, for the requests of a handover.
        running_keys: The number of running handlers for each key and tags.
    """

    def __init__(self, counts: defaultdict[str, int], gate: KeyGate) -> None:
        self.concurrency: Concurrency = lambda name: None
        self.has_handover = False
        self.tasks: list[Task] = []
        self.internal_tasks: list[Task] = []
        self.running_keys: Counter[tuple[bytes, Tags]] = Counter()
        self._counts = counts
        self._gate = gate
        self._parked: dict[_Job, None] = {}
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
    def awaited_count(self) -> int:
        """The number of requests, other than internal ones, whose callers wait."""
        return sum(not job.is_internal for job in self._requests.values())

    @property
    def has_parked_requests(self) -> bool:
        """Whether any request is waiting for its key to be ready."""
        return bool(self._parked)

    def sessions(self) -> set[RequestSession]:
        """Return the sessions on which a reply is owed."""
        return {session for session, _ in self._requests}

    def unfinished(self, name: str) -> int:
        """Return the number of requests and queries that a handler has to finish."""
        queue = self._queues.get(name)
        return queue.jobs if queue else 0

    def stuck_handlers(self) -> list[str]:
        """Return the names of the handlers whose places are all held by stuck runs."""
        return [queue.name for queue in self._queues.values() if queue.is_stuck]

    def memory_usage(self) -> MemoryUsage:
        """Return the size of the fullest handler's requests and replies."""
        sizes = [
            each.request_bytes + each.reply_bytes for each in self._queues.values()
        ]
        return MemoryUsage(
            name="request_queue",
            used=max(sizes, default=0),
            limit=MAX_REQUEST_BYTES + RESERVE_BYTES + MAX_REPLY_BYTES,
            overflows=self._overflows,
        )

    # --- Arrivals ---------------------------------------------------------------------

    def handle_request(
        self,
        session: RequestSession,
        request: Request,
        callers: tuple[str, ...],
        arrived_at: float,
        now: float,
    ) -> None:
        """Accept or refuse a request. ``callers`` is as in ``Task``."""
        if (session, request.id) in self._requests:
            return
        owned_key = None
        if request.key is not None and not request.is_fallback:
            owned_key = (request.key, _decode_tags(request.tags))
        if self._is_draining and request.name != HANDOVER_NAME:
            self._notify(session, request.id, RequestOutcome.LEAVING)
            if owned_key is not None:
                self._gate.explain(session.peer, *owned_key)
            return
        # A member that has lost the key may have removed the handler too.
        if owned_key and self._gate.check(*owned_key, now) is KeyVerdict.TURN_BACK:
            owner = self._gate.explain(session.peer, *owned_key)
            self._notify(session, request.id, RequestOutcome.TURNED_BACK, owner)
            return
        if problem := self._find_obstacle(request, session.peer, callers):
            self._notify(
                session, request.id, RequestOutcome.REFUSED, encode_reason(problem)
            )
            return
        deadline = arrived_at + request.remaining_ms / 1000
        job = self._add_job(request.name, session.peer, deadline, request.size)
        job.session = session
        job.id = request.id
        job.callers = callers
        if request.key is not None:
            job.key = request.key
            job.owned_key = owned_key
            job.key_bytes = key_bytes(request)
            job.charge(request=job.key_bytes)
        self._requests[session, request.id] = job
        if len(request.data) == request.size:
            job.charge(request=job.size)
            job.parts.append(request.data)
            self._enqueue(job, now)
        elif callers:
            # The requests of the waiting handlers may be what fills the queue.
            self._admit(job)
        else:
            self._expect_parts(job, session, is_eager=request.is_eager)

    def queue_query(self, query: QueryReceived, now: float) -> None:
        """Queue a Serf query. Whoever runs its task sends the response."""
        job = self._add_job(
            query.name, query.source, query.deadline, len(query.payload)
        )
        job.query = query
        job.charge(request=job.size)
        job.parts.append(query.payload)
        self._enqueue(job, now)

    def handle_item(
        self, session: RequestSession, item: RequestPart | Cancel, now: float
    ) -> None:
        """Handle what a caller sends after its request."""
        job = self._requests.get((session, item.id))
        if job is None:
            return
        if isinstance(item, Cancel):
            self._abandon(job, now)
        elif job.stage is _Stage.UPLOADING:
            self._collect(job, item, now)

    def handle_lost_session(self, session: RequestSession, now: float) -> None:
        """Drop the requests whose replies cannot be sent."""
        for job in [job for job in self._requests.values() if job.session is session]:
            self._abandon(job, now)

    def _find_obstacle(
        self, request: Request, source: NodeName, callers: tuple[str, ...]
    ) -> str | None:
        name = request.name
        if self._concurrency_of(name) is None:
            return _no_handler(name)
        if len(callers) > MAX_NESTING:
            return f"more than {MAX_NESTING} of its handlers wait for each other"
        queue = self._queues.get(name)
        if queue is None:
            return None
        share = queue.shares.get(source) or _Share()
        size = len(request.data) + key_bytes(request)
        if share.jobs >= MAX_JOBS or not queue.has_room(share, size, MAX_REQUEST_BYTES):
            self._overflows += 1
            return f"the queue of its handler for {name!r} is full"
        return None

    def _concurrency_of(self, name: str) -> int | None:
        if name == HANDOVER_NAME:
            return MAX_JOBS if self.has_handover else None
        return self.concurrency(name)

    def _add_job(self, name: str, source: NodeName, deadline: float, size: int) -> _Job:
        queue = self._queues.get(name)
        if queue is None:
            queue = self._queues[name] = _HandlerQueue(name)
        if source not in queue.shares:
            queue.shares[source] = _Share()
        job = _Job(queue, source, deadline, size)
        queue.jobs += 1
        job.share.jobs += 1
        job.charge(request=JOB_BYTES)
        self._changed_queues[queue] = None
        return job

    def _admit(self, job: _Job) -> None:
        job.stage = _Stage.UPLOADING
        job.charge(request=job.size)
        if job.session is not None:
            job.session.send_notice(Proceed(job.id))

    def _expect_parts(
        self, job: _Job, session: RequestSession, *, is_eager: bool
    ) -> None:
        if not is_eager:
            job.share.announced[job] = None
            job.queue.turns.setdefault(job.share)
            return
        has_room = job.queue.has_room(job.share, job.size, MAX_LARGE_BYTES)
        job.stage = _Stage.UPLOADING
        job.charge(request=job.size)
        if job.share.announced or not has_room:
            session.send_notice(RequestReply(job.id, RequestOutcome.NO_ROOM, 0, b""))
            self._end(job)

    def _collect(self, job: _Job, part: RequestPart, now: float) -> None:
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
            self._enqueue(job, now)

    def _enqueue(self, job: _Job, now: float) -> None:
        job.stage = _Stage.QUEUED
        if self._hold_back(job, now):
            return
        if job.queue.name in job.callers:
            # It takes the place of its caller, which would otherwise wait forever.
            self._start(job)
        else:
            job.share.queued[job] = None
            job.queue.turns.setdefault(job.share)
            self._changed_queues[job.queue] = None

    # --- Keys -------------------------------------------------------------------------

    def review_keys(self, now: float) -> None:
        """Check the keys of all waiting requests again."""
        queued = [job for queue in self._queues.values() for job in queue.queued()]
        parked = self._parked
        self._parked = {}
        for job in queued:
            self._hold_back(job, now)
        for job in parked:
            self._enqueue(job, now)

    def _hold_back(self, job: _Job, now: float) -> bool:
        """Park or reject a queued job if its key forbids a start, and say if it did."""
        if job.owned_key is None:
            return False
        verdict = self._gate.check(*job.owned_key, now)
        if verdict is KeyVerdict.WAIT:
            job.share.queued.pop(job, None)
            job.stage = _Stage.PARKED
            self._parked[job] = None
        elif verdict is KeyVerdict.TURN_BACK:
            owner = self._gate.explain(job.source, *job.owned_key)
            self._reject(job, RequestOutcome.TURNED_BACK, owner)
        elif verdict is KeyVerdict.REFUSE:
            reason = b"it sees fewer candidates than its min_members"
            self._reject(job, RequestOutcome.REFUSED, reason)
        return verdict is not KeyVerdict.START

    # --- Handlers ---------------------------------------------------------------------

    def advance(self, now: float) -> None:
        """Start handlers and let in large requests, as far as the limits allow."""
        while self._changed_queues:
            queue, _ = self._changed_queues.popitem()
            concurrency = self._concurrency_of(queue.name)
            if concurrency is None or queue.is_stuck:
                describe = _no_handler if concurrency is None else describe_stuck
                self._refuse_waiting(queue, encode_reason(describe(queue.name)))
                continue
            while len(queue.running) < concurrency and self._take_turn(queue, now):
                pass
            for share in list(queue.turns):
                self._admit_announced(queue, share)

    def _refuse_waiting(self, queue: _HandlerQueue, reason: bytes) -> None:
        for share in list(queue.turns):
            for job in [*share.queued, *share.announced]:
                self._reject(job, RequestOutcome.REFUSED, reason)

    def _take_turn(self, queue: _HandlerQueue, now: float) -> bool:
        """Start or dismiss the next caller's oldest job, and say if there was one."""
        for share in queue.turns:
            if share.queued and queue.has_room_for_reply(share):
                break
        else:
            return False
        queue.turns.move_to_end(share)
        job = next(iter(share.queued))
        if now >= job.deadline:
            self._reject(job, RequestOutcome.EXPIRED)
        elif not self._hold_back(job, now):
            del share.queued[job]
            self._start(job)
        return True

    def _admit_announced(self, queue: _HandlerQueue, share: _Share) -> None:
        while share.announced:
            job = next(iter(share.announced))
            if not queue.has_room(share, job.size, MAX_LARGE_BYTES):
                return
            del share.announced[job]
            self._admit(job)
        if not share.queued:
            del queue.turns[share]

    def _start(self, job: _Job) -> None:
        job.stage = _Stage.RUNNING
        payload = b"".join(job.parts)
        job.parts.clear()
        task = Task(
            name=job.queue.name,
            payload=payload,
            source=job.source,
            deadline=job.deadline,
            callers=job.callers,
            query=job.query,
            key=job.key,
            owner_tags=None if job.owned_key is None else job.owned_key[1],
        )
        self._running[task] = job
        job.task = task
        job.queue.running[task] = None
        if job.owned_key is not None:
            self.running_keys[job.owned_key] += 1
        (self.internal_tasks if job.is_internal else self.tasks).append(task)

    def handle_finished(self, finished: TaskFinished) -> None:
        """Send a handler's reply."""
        job = self._running.pop(finished.task)
        queue = job.queue
        del queue.running[finished.task]
        del job.task  # A reply that waits for a slow caller must not keep the payload.
        queue.is_stuck = False
        if job.owned_key is not None:
            self.running_keys[job.owned_key] -= 1
            if not self.running_keys[job.owned_key]:
                del self.running_keys[job.owned_key]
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
            if not job.is_internal:
                self._counts["requests.served.ok"] += 1
            job.stage = _Stage.REPLYING
            job.reply = data
            job.offset = 0
            job.on_sent = self._end
            job.charge(request=-job.size, reply=len(data))
            self._changed_queues[queue] = None
            if len(data) <= MAX_INLINE_BYTES:
                job.session.send_small(job)
            else:
                job.session.send_large(job)

    # --- Endings ----------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Drop what has expired before its handler could start, and find stuck runs."""
        queues = self._queues.values()
        for queue in queues:
            places = self._concurrency_of(queue.name) or inf
            queue.is_stuck = len(queue.running) >= places and all(
                now > task.deadline + STUCK_AFTER for task in queue.running
            )
        # A handler's concurrency may have changed.
        self._changed_queues.update(dict.fromkeys(queues))
        queries = [job for queue in queues for job in queue.queued() if job.query]
        for job in (*self._requests.values(), *queries):
            if now >= job.deadline and job.stage in _NOT_STARTED:
                self._reject(job, RequestOutcome.EXPIRED)

    def drain(self) -> None:
        """Refuse the requests that have not started, and all later ones."""
        self._is_draining = True
        for job in list(self._requests.values()):
            if job.stage in _NOT_STARTED and not job.is_internal:
                self._reject(job, RequestOutcome.LEAVING)

    def _abandon(self, job: _Job, now: float) -> None:
        if job.stage is not _Stage.REPLYING and not job.is_internal:
            self._counts["requests.served.abandoned"] += 1
        if job.stage is not _Stage.RUNNING:
            self._end(job)
        elif job.session is not None:
            del self._requests[job.session, job.id]
            job.session = None
            job.task.deadline = min(job.task.deadline, now)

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
        job.share.jobs -= 1
        job.charge(request=-JOB_BYTES - job.key_bytes)
        if job.stage is _Stage.REPLYING:
            job.charge(reply=-len(job.reply))
            job.reply = b""
        elif job.stage is _Stage.ANNOUNCED:
            del job.share.announced[job]
        else:
            job.charge(request=-job.size)
            job.share.queued.pop(job, None)
            self._parked.pop(job, None)
            job.parts.clear()
        job.stage = _Stage.ENDED
        if job.session is not None:
            del self._requests[job.session, job.id]
        if not job.share.jobs:
            del queue.shares[job.source]
            queue.turns.pop(job.share, None)
        if queue.jobs:
            self._changed_queues[queue] = None
        else:
            del self._queues[queue.name]


_NOT_STARTED = (_Stage.ANNOUNCED, _Stage.UPLOADING, _Stage.PARKED, _Stage.QUEUED)

_COUNTED_AS = {
    RequestOutcome.FAILED: "failed",
    RequestOutcome.REFUSED: "refused",
    RequestOutcome.LEAVING: "refused",
    RequestOutcome.EXPIRED: "abandoned",
    RequestOutcome.INTERRUPTED: "failed",
    RequestOutcome.TURNED_BACK: "turned_back",
}


@lru_cache(maxsize=256)
def _decode_tags(encoded: bytes) -> Tags:
    return selector(read_tags(encoded)) if encoded else ()


def describe_stuck(name: str) -> str:
    """Say why a stuck handler takes no requests."""
    return (
        f"the handler for {name!r} is stuck: its callers left over {STUCK_AFTER:g} s"
        " ago, and it is still running"
    )


def _no_handler(name: str) -> str:
    return f"it has no handler for {name!r}"
