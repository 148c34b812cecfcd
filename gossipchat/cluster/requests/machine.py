"""The state machine for requests, which connects callers and handlers to the paths."""

from collections import defaultdict
from collections.abc import Callable
from math import inf
from random import Random
from typing import NamedTuple

from gossipchat.base.errors import DecodeError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count, LeaveRequest, StartTimer, TimerFired
from gossipchat.cluster.membership.events import LeaveIntentChanged, MemberForgotten
from gossipchat.cluster.membership.member_list import MemberList, MembersChanged
from gossipchat.cluster.requests import events
from gossipchat.cluster.requests.calling import Calling
from gossipchat.cluster.requests.events import Effect
from gossipchat.cluster.requests.messages import (
    Cancel,
    Item,
    Request,
    RequestBatch,
    RequestPart,
    decode_batch,
)
from gossipchat.cluster.requests.serving import Serving
from gossipchat.cluster.requests.session import RequestSession
from gossipchat.cluster.transfers import events as paths
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.transfers.messages import encode_message
from gossipchat.cluster.transfers.path import TransferPath

TICK_INTERVAL = 0.1
"""Seconds between checks while requests are in progress."""

MIN_TICK_INTERVAL = 0.01
"""Minimum seconds between checks, each of which looks at every request."""

MAX_UNSENT_NOTICES = 32_768
"""Number of queued refusals at which a path is given up. Its peer keeps sending
requests, but does not read."""

Input = events.Event | TimerFired | MembersChanged | LeaveRequest


class _Tick(NamedTuple):
    due_at: float


class Requests:
    """
    The sans-I/O state machine that sends and serves requests.

    Args:
        members: The member list.
        transfers: The paths to other members.
        rng: Chooses among equal targets.
        earliest_arrival: Returns since when input may have waited for this process.

    Attributes:
        candidates: The members that can take requests.
        gate: Decides whether a request for a key may start.
        serving: The requests that this member has received.
    """

    def __init__(
        self,
        members: MemberList,
        transfers: Transfers,
        rng: Random,
        earliest_arrival: Callable[[float], float],
    ) -> None:
        self._earliest_arrival = earliest_arrival
        self._members = members
        self._transfers = transfers
        self._counts: defaultdict[str, int] = defaultdict(int)
        self._sessions: dict[TransferPath | None, RequestSession] = {}
        self._sessions_with_output: dict[RequestSession, None] = {}
        self._calling = Calling(members, transfers, self._session_on, self._counts, rng)
        self.candidates = self._calling.candidates
        self.gate = self._calling.gate
        self.serving = Serving(self._counts, self.gate)
        self._needs_flush = False
        self._tick_at = inf
        self._ticked_at = -inf

    @property
    def owes_replies(self) -> bool:
        """Whether a handler is running for a caller, or a reply is not written yet."""
        return self.serving.awaited_count > 0 or any(
            session.has_output or (path and self._transfers.has_unsent_requests(path))
            for path, session in self._sessions.items()
        )

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory usage of the handlers' queues."""
        return [self.serving.memory_usage()]

    def handle(self, event: Input, now: float) -> list[Effect]:
        """Process one event, and return the effects to carry out in order."""
        match event:
            case events.Submitted():
                for item in event.items:
                    self._handle_submission(item, now)
            case paths.RequestInput():
                for path_event in event.events:
                    self._handle_path_event(path_event, now)
            case TimerFired(_Tick(due_at)) if due_at == self._tick_at:
                self._tick(now)
            case MembersChanged():
                self.candidates.follow(event)
                if not self._calling and self.serving.is_idle:
                    return []
                self._calling.review(now, _names_in(event))
                self.serving.review_keys(now)
            case LeaveRequest():
                self._handle_submission(events.StopServing(), now)
        self._advance(now)
        return self._take_effects(now)

    def _handle_submission(self, item: events.Submission, now: float) -> None:
        if isinstance(item, events.Call):
            self._calling.start(item, now)
        elif isinstance(item, events.TaskFinished):
            self.serving.handle_finished(item)
        elif isinstance(item, events.CancelCall):
            self._calling.cancel(item.token)
        elif isinstance(item, events.QueueQuery):
            self.serving.queue_query(item.query, now)
        elif isinstance(item, events.ReviewKeys):
            self.serving.review_keys(now)
        else:
            self.candidates.drain()
            self.serving.drain()

    def _tick(self, now: float) -> None:
        self._tick_at = inf
        self._ticked_at = now
        self._calling.tick(now)
        self.serving.tick(now)
        in_use = self._calling.sessions() | self.serving.sessions()
        for path, session in list(self._sessions.items()):
            if session not in in_use and not session.has_output:
                del self._sessions[path]
                if path is not None:
                    path.is_held = False

    # --- Input ------------------------------------------------------------------------

    def _handle_path_event(self, event: paths.PathEvent, now: float) -> None:
        match event:
            case paths.RequestsReceived():
                self._receive(event.path, event.data, now)
            case paths.PathUsable(path):
                self._calling.handle_usable_path(path, now)
                if session := self._sessions.get(path):
                    self._sessions_with_output[session] = None
            case paths.PathLost(path):
                session = self._sessions.pop(path, None)
                was_idle = event.was_idle
                self._calling.handle_lost_path(path, session, now, was_idle=was_idle)
                if session is not None:
                    self.serving.handle_lost_session(session, now)
            case paths.PathNotFound(peer, obstacle):
                self._calling.handle_missing_path(peer, obstacle, now)

    def _receive(self, path: TransferPath, data: bytes, now: float) -> None:
        if not path.is_open and path not in self._sessions:
            return
        session = self._session_on(path)
        try:
            items = decode_batch(data).items
        except DecodeError:
            self._counts["dropped.request_malformed"] += 1
            items = None
        if items is None or session.unsent_notices > MAX_UNSENT_NOTICES:
            self._transfers.abandon(path, now)
            self._needs_flush = True
        else:
            self._handle_items(session, items, now)

    def _handle_items(
        self, session: RequestSession, items: list[Item], now: float
    ) -> None:
        for item in items:
            if isinstance(item, Request):
                callers = () if session.path else self._calling.callers_of(item.id)
                arrived_at = self._earliest_arrival(now) if session.path else now
                self.serving.handle_request(session, item, callers, arrived_at, now)
            elif isinstance(item, (RequestPart, Cancel)):
                self.serving.handle_item(session, item, now)
            else:
                self._calling.handle_item(session, item, now)

    def _session_on(self, path: TransferPath | None) -> RequestSession:
        session = self._sessions.get(path)
        if session is None:
            member = self._members.with_key(path.peer) if path else self._members.local
            name = member.name if member else NodeName("")
            session = RequestSession(path, name, self._sessions_with_output)
            self._sessions[path] = session
            if path is not None:
                path.is_held = True
        return session

    # --- Output -----------------------------------------------------------------------

    def _advance(self, now: float) -> None:
        # Sending a reply makes room for a handler, and an item to this member itself
        # arrives at once, so this repeats until nothing is left to send.
        while True:
            self._calling.advance(now)
            if not self._sessions_with_output:
                # This comes last, so that a handler is not started for a canceled call.
                self.serving.advance(now)
            if not self._sessions_with_output:
                return
            sessions = list(self._sessions_with_output)
            self._sessions_with_output.clear()
            for session in sessions:
                self._send(session, now)

    def _send(self, session: RequestSession, now: float) -> None:
        path = session.path
        while session.has_output:
            if path is not None and not self._transfers.accepts_requests(path):
                return
            for items in session.take_batches(now):
                if path is None:
                    self._handle_items(session, items, now)
                else:
                    data = encode_message(RequestBatch(items))
                    self._transfers.send_requests(path, data, now)
                    self._needs_flush = True

    def _take_effects(self, now: float) -> list[Effect]:
        calling = self._calling
        effects: list[Effect] = [*self.gate.take_effects()]
        if self._sessions or calling or not self.serving.is_idle:
            due_at = min(now + TICK_INTERVAL, calling.next_deadline)
            due_at = max(due_at, self._ticked_at + MIN_TICK_INTERVAL, now)
            if due_at < self._tick_at:
                self._tick_at = due_at
                effects.append(StartTimer(_Tick(due_at), due_at - now))
        if self._needs_flush or calling.needs_flush:
            self._needs_flush = False
            calling.needs_flush = False
            effects.append(paths.Flush())
        # The driver should write first, because the other member is waiting for that.
        while self._counts:
            effects.append(Count(*self._counts.popitem()))
        if self.serving.tasks:
            effects.append(events.RunTasks(self.serving.tasks))
            self.serving.tasks = []
        if calling.results:
            effects.append(events.CallsFinished(calling.results))
            calling.results = []
        if self.serving.internal_tasks or calling.internal_results:
            tasks = self.serving.internal_tasks
            effects.append(events.InternalInput(tasks, calling.internal_results))
            self.serving.internal_tasks = []
            calling.internal_results = []
        return effects


def _names_in(report: MembersChanged) -> set[NodeName]:
    names = {update.member.name for update in report.updates}
    for change in report.changes:
        if isinstance(change, MemberForgotten | LeaveIntentChanged):
            names.add(change.name)
    return names
