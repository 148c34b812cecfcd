"""A simulated node's program, which sends requests and runs handlers."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial
from random import Random
from typing import Any, NamedTuple, Protocol

from gossipchat.cluster.member.peer import Event, Part, requests_part
from gossipchat.cluster.membership.events import AnnounceLeaveRequest
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.requests import events
from gossipchat.cluster.requests.events import Call, CallResult, Task
from gossipchat.cluster.requests.machine import Requests
from gossipchat.cluster.requests.messages import RequestOutcome
from gossipchat.cluster.transfers.machine import Transfers


class RequestOwner(Protocol):
    """The interface that ``SimulatedRequests`` needs from its simulated node."""

    def handle(self, event: Event) -> None:
        """Pass an event to the state machines."""

    def call_later(self, delay: float, callback: Callable[[], object]) -> None:
        """Start a timer that is canceled if the current process exits."""


class Handler(NamedTuple):
    """A handler that takes a fixed time. By default, it returns its payload."""

    respond: Callable[[Task], tuple[RequestOutcome, bytes]] = lambda task: (
        RequestOutcome.OK,
        task.payload,
    )
    seconds: float = 0.001
    concurrency: int = 1000


class SimulatedRequests:
    """
    The calls and handlers of one simulated node, which survive restarts.

    Attributes:
        handlers: The handlers by name.
        started: The task of each handler that has been started.
        results: The result of each call that has ended, by its token.
        effect_handlers: The function that performs each effect.
    """

    def __init__(self, node: RequestOwner) -> None:
        self.handlers: dict[str, Handler] = {}
        self.started: list[Task] = []
        self.results: dict[Hashable, CallResult] = {}
        self.effect_handlers: dict[type, Callable[[Any], None]] = {
            events.RunTasks: self._run,
            events.CallsFinished: self._record,
        }
        self._node = node

    def start(self, membership: Membership, transfers: Transfers, rng: Random) -> Part:
        """Create the state machine of a new process."""
        self.machine = Requests(
            membership.view, transfers, rng, membership.earliest_arrival
        )
        self.machine.serving.concurrency = self._concurrency_of
        return requests_part(self.machine)

    def call(
        self, name: str, payload: bytes = b"", timeout: float = 10.0, **options: Any
    ) -> Hashable:
        """Send a request with the options of ``Call``, and return its token."""
        token = object()
        self.submit(
            Call(token=token, name=name, payload=payload, timeout=timeout, **options)
        )
        return token

    def drain(self) -> None:
        """Announce the leave and refuse new requests, as a program does on SIGTERM."""
        self._node.handle(AnnounceLeaveRequest())
        self.submit(events.StopServing())

    def submit(self, item: events.Submission) -> None:
        """Pass one item to the state machine."""
        self._node.handle(events.Submitted([item]))

    def _concurrency_of(self, name: str) -> int | None:
        handler = self.handlers.get(name)
        return None if handler is None else handler.concurrency

    def _run(self, effect: events.RunTasks) -> None:
        for task in effect.tasks:
            self.started.append(task)
            handler = self.handlers[task.name]
            finished = events.TaskFinished(task, *handler.respond(task))
            self._node.call_later(handler.seconds, partial(self.submit, finished))

    def _record(self, effect: events.CallsFinished) -> None:
        for result in effect.results:
            assert result.token not in self.results, "a call has ended twice"
            self.results[result.token] = result
