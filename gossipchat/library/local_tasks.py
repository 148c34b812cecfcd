"""Take the requests and queries from a member of this process, and send the replies."""

from collections.abc import Callable

from twisted.logger import Logger

from gossipchat.base.errors import UsageError
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.requests.events import Task, TaskFinished
from gossipchat.cluster.requests.messages import RequestOutcome
from gossipchat.cluster.requests.serving import MAX_JOBS
from gossipchat.library.lifecycle import Lifecycle
from gossipchat.library.queries import MAX_CONCURRENT_QUERIES, log_failure

log = Logger()


class LocalTasks:
    """
    The ``TaskSource`` of a ``LocalMember``.

    Attributes:
        is_unlimited: Whether to start every task, whatever its handler's concurrency.
    """

    def __init__(self, lifecycle: Lifecycle) -> None:
        self.is_unlimited = False
        self._lifecycle = lifecycle
        self._concurrency: dict[str, int] = {}
        self._dropping: set[str] = set()
        """The handlers that have missed a query since they were last idle. Only the
        first such query is logged."""
        lifecycle.opened.add(self._observe)

    def now(self) -> float:
        """Return the time on the clock of the tasks' deadlines."""
        return self._member.reactor.seconds()

    def serve(self, run: Callable[[Task], None]) -> None:
        """Set the function that starts each task."""
        self._run = run

    def set_concurrency(self, name: str, concurrency: int | None) -> None:
        """Say how many tasks with a name may run at once, or that it has no handler."""
        self._dropping.discard(name)
        if concurrency is None:
            self._concurrency.pop(name, None)
        else:
            self._concurrency[name] = concurrency

    def finish(
        self,
        task: Task,
        outcome: RequestOutcome,
        data: bytes | None,
        *,
        is_on_reactor: bool,
    ) -> None:
        """Send a task's reply."""
        member = self._member
        query = task.query
        if query is not None and outcome is RequestOutcome.OK and data is not None:
            if is_on_reactor:
                self._respond(task, query, data)
            else:
                member.reactor.callFromThread(self._respond, task, query, data)
        finished = TaskFinished(task, outcome, data or b"")
        if is_on_reactor:
            member.requests.submit(finished)
        else:
            member.requests.submit_from_thread(finished)

    def _respond(self, task: Task, query: QueryReceived, response: bytes) -> None:
        try:
            self._member.queries.respond(query, response)
        except UsageError as exc:
            log_failure(task, exc)

    def _observe(self, member: RunningMember) -> None:
        self._member = member
        member.requests.serve(self._concurrency_of, self._run)
        member.observers.add(self._handle_event)
        self._lifecycle.announced.wait().addCallback(lambda _: member.requests.drain())

    def _concurrency_of(self, name: str) -> int | None:
        concurrency = self._concurrency.get(name)
        return MAX_JOBS if concurrency and self.is_unlimited else concurrency

    def _handle_event(self, event: object) -> None:
        if not isinstance(event, QueryReceived) or event.name not in self._concurrency:
            return
        unfinished = self._member.requests.unfinished(event.name)
        if not unfinished:
            self._dropping.discard(event.name)
        if unfinished < MAX_CONCURRENT_QUERIES:
            self._member.requests.queue_query(event)
        elif event.name not in self._dropping:
            self._dropping.add(event.name)
            log.error(
                "the handler for query {name!r} is too slow, so it is missing queries",
                name=event.name,
            )
