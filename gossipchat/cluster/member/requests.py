"""
Run the state machine for requests, for callers and handlers on any thread.

Whatever is submitted before the reactor's next turn becomes one event, and so one write
to each member.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base import warnings
from gossipchat.base.errors import UnfinishedRequestError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import NodeName
from gossipchat.base.wording import list_names
from gossipchat.cluster.member.async_utils import deferred, poll_until
from gossipchat.cluster.member.driver import STOPPING, Driver
from gossipchat.cluster.member.net.links.transfers import TransferManager
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.net.turns import Turns
from gossipchat.cluster.member.peer import REQUESTS, TRANSFERS, Peer
from gossipchat.cluster.member.transfers import perform_transfer_effects
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.requests.events import (
    Call,
    CallResult,
    CallsFinished,
    CancelCall,
    QueueQuery,
    RunTasks,
    StopServing,
    Submission,
    Submitted,
    Tags,
    Task,
)
from gossipchat.cluster.requests.key_gate import KeyVerdict
from gossipchat.cluster.requests.machine import Requests
from gossipchat.cluster.requests.serving import Concurrency, describe_stuck
from gossipchat.cluster.transfers.machine import IDLE, Transfers

MAX_SUBMISSIONS_PER_TURN = 512
"""Number of calls and replies that are sent together, in a few milliseconds."""

MIN_SUBMISSIONS_PER_TURN = 16
"""Of more than this many, only half are sent together. The other member can then work
on them while this one prepares the rest, instead of each waiting for the other."""

OnResult = Callable[[CallResult], None]
"""The ``token`` of a call, which is called on the reactor with the call's result."""


class RequestService:
    """
    A running member's requests, and the transfer connections that they need.

    Only ``submit_from_thread`` may be called off the reactor.
    """

    def __init__(self, peer: Peer, driver: Driver, transport: Transport) -> None:
        self._machine: Requests = peer.machines[REQUESTS]
        self._paths: Transfers = peer.machines[TRANSFERS]
        self._members = peer.membership.view
        self._driver = driver
        self._transport = transport
        self._connections = TransferManager(transport, transport.links)
        self._connections.on_frames = driver.feed
        perform_transfer_effects(driver, self._connections)
        self._turns = Turns(transport, self._take_turn)
        self._submitted: deque[Submission] = deque()
        self._waiting: set[object] = set()
        self._is_turn_due = False
        self._is_closed = False
        self._run_task: Callable[[Task], None] = lambda task: None
        driver.add_handlers({RunTasks: self._run, CallsFinished: self._finish})

    def buffer_usage(self) -> MemoryUsage:
        """Return the size of the transfer connections' unprocessed input."""
        return self._connections.buffers.usage()

    def problems(self) -> Iterator[warnings.Problem]:
        """Report the stuck handlers, and the members that requests cannot reach."""
        for name in self._machine.serving.stuck_handlers():
            yield warnings.HANDLER_STUCK.problem(describe_stuck(name), subject=name)
        blocked = map(self._members.with_key, self._paths.blocked.without_detour())
        if names := sorted(each.name for each in blocked if each is not None):
            yield warnings.PATH_BLOCKED.problem(
                f"pings reach {list_names(names)}, but TCP connections fail or stall,"
                " and no other member can relay",
                members=tuple(names),
            )

    def owner(self, key: bytes, tags: Tags) -> NodeName | None:
        """Return the name of a key's owner, or None if no member has the tags."""
        owner = self._machine.candidates.owner(key, tags)
        return None if owner is None else owner.name

    def candidates(self, tags: Tags) -> list[NodeName]:
        """Return the names of the live members that have the tags and do not drain."""
        return sorted(each.name for each in self._machine.candidates.with_tags(tags))

    # --- Calling ----------------------------------------------------------------------

    def call(self, call: Call) -> Deferred[CallResult]:
        """Send a request, whose token is ignored. Its error is part of the result."""

        def finish(result: CallResult) -> None:
            if not finished.called:  # It may have been canceled in this turn.
                finished.callback(result)

        finished: Deferred[CallResult] = Deferred(
            lambda _: self.submit(CancelCall(finish))
        )
        self.submit(replace(call, token=finish))
        return finished

    def submit(self, item: Submission) -> None:
        """Pass on a call or a handler's reply together with others that follow."""
        if self._add(item):
            self._driver.call_soon(self._turns.start)

    def submit_from_thread(self, item: Submission, *, may_block: bool = False) -> None:
        """
        Like ``submit``, from any thread.

        A caller that ``may_block`` always wakes the reactor. It may be a signal handler
        that has interrupted the call which was about to do so.
        """
        if self._add(item) or may_block:
            self._transport.reactor.callFromThread(self._turns.start)

    def _add(self, item: Submission) -> bool:
        """Queue an item, and return whether the caller must schedule a turn."""
        self._submitted.append(item)
        if self._is_closed:
            self._discard_submitted()
            return False
        was_due = self._is_turn_due
        self._is_turn_due = True
        return not was_due

    def _take_turn(self) -> bool:
        # Clear the flag first, or an item that arrives after the loop would be missed.
        self._is_turn_due = False
        if self._is_closed:
            return False
        items: list[Submission] = []
        count = len(self._submitted)
        if count > MIN_SUBMISSIONS_PER_TURN:
            half = max(count // 2, MIN_SUBMISSIONS_PER_TURN)
            count = min(half, MAX_SUBMISSIONS_PER_TURN)
        for _ in range(count):
            item = self._submitted.popleft()
            if type(item) is Call:
                self._waiting.add(item.token)
            elif type(item) is CancelCall:
                self._waiting.discard(item.token)
            items.append(item)
        if items:
            self._driver.feed(Submitted(items))
        return bool(self._submitted)

    def _finish(self, finished: CallsFinished) -> None:
        for result in finished.results:
            if result.token in self._waiting:
                self._waiting.remove(result.token)
                # A future behind the token keeps the result. With the token, that
                # would be a cycle, and keep the reply until a garbage collection.
                cast(OnResult, result.token)(replace(result, token=None))

    # --- Serving ----------------------------------------------------------------------

    def serve(self, concurrency: Concurrency, run_task: Callable[[Task], None]) -> None:
        """
        Set the member's handlers. Until then, it refuses every request.

        Args:
            concurrency: Tells which handlers exist.
            run_task: Starts a handler, and eventually submits a ``TaskFinished``.
        """
        self._machine.serving.concurrency = concurrency
        self._run_task = run_task

    def queue_query(self, query: QueryReceived) -> None:
        """Have a Serf query wait for its turn among the requests for its handler."""
        self._driver.feed(Submitted([QueueQuery(query)]))

    def unfinished(self, name: str) -> int:
        """Return the number of requests and queries that a handler has to finish."""
        return self._machine.serving.unfinished(name)

    def has_lost_key(self, task: Task) -> bool:
        """Return whether a task that has waited elsewhere must no longer start."""
        if task.key is None or task.owner_tags is None:
            return False
        now = self._transport.reactor.seconds()
        verdict = self._machine.gate.check(task.key, task.owner_tags, now)
        return verdict is not KeyVerdict.START

    def _run(self, run: RunTasks) -> None:
        for task in run.tasks:
            self._run_task(task)

    # --- Stopping ---------------------------------------------------------------------

    def drain(self) -> None:
        """Refuse the requests that are queued, and all later ones."""
        self._driver.feed(Submitted([StopServing()]))

    @deferred
    async def finish_serving(self, max_wait: float) -> int:
        """
        Drain, wait for the replies to be written, and return how many are not.

        This also waits for the requests that this member relays. Their callers send
        new ones through another relay once they know that it is leaving.
        """
        self.drain()
        reactor = self._transport.reactor

        def is_finished() -> bool:
            is_relaying = self._paths.relays_requests(reactor.seconds())
            return self._is_closed or not (is_relaying or self._machine.owes_replies)

        await poll_until(reactor, is_finished, max_wait)
        return 0 if self._is_closed else self._machine.serving.awaited_count

    def close(self) -> None:
        """Fail the calls that are waiting, and close the connections gracefully."""
        self._is_closed = True
        while self._waiting:
            _fail_unfinished(self._waiting.pop())
        self._discard_submitted()
        # Aborting a connection could discard the last replies. If none is missing, the
        # callers may send elsewhere whatever is still on its way here.
        reason = "leaving" if self._machine.owes_replies else IDLE
        for number in list(self._connections.open):
            self._connections.end(number, reason)

    def _discard_submitted(self) -> None:
        while True:
            try:
                item = self._submitted.popleft()
            except IndexError:
                return
            if isinstance(item, Call):
                _fail_unfinished(item.token)


def _fail_unfinished(token: object) -> None:
    on_result = cast(OnResult, token)
    on_result(CallResult(None, UnfinishedRequestError(STOPPING)))
