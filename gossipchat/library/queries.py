"""Route incoming Serf queries to the program's handlers."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from dataclasses import dataclass

from msgspec import Struct
from twisted.logger import Logger, LogLevel

from gossipchat.base.errors import UsageError, short_repr
from gossipchat.base.stability import Stable
from gossipchat.base.types import NodeName
from gossipchat.gossip.membership.core.serf_state import MAX_INCOMING_QUERIES
from gossipchat.library.subscriptions import CallbackQueue, StopNotice
from gossipchat.member.async_utils import Unsubscribe, deferred

log = Logger()

MAX_CONCURRENT_QUERIES = MAX_INCOMING_QUERIES
"""Maximum number of unfinished queries per handler. Further queries for that handler
get no response. The limit is not shared, so a stuck handler cannot starve others."""


class IncomingQuery(Struct, frozen=True):
    """A query that this member has received."""

    name: Stable[str]
    payload: Stable[bytes]
    source: Stable[NodeName]
    """The name of the member that sent the query."""


Response = bytes | bytearray | memoryview | None
QueryHandler = Callable[[IncomingQuery], Response | Awaitable[Response]]


class QueryDispatcher:
    """Route incoming queries to the application's handlers."""

    def __init__(self) -> None:
        self._handlers: dict[str, _Registration] = {}

    def register(self, name: str, handler: QueryHandler) -> Unsubscribe:
        """Register a handler, and return a function that unregisters it."""
        if name in self._handlers:
            raise UsageError(f"query {name!r} already has a handler")
        if name.startswith("_serf_"):
            raise UsageError(f"the query name {name!r} is reserved by Serf")
        registration = _Registration(handler)
        self._handlers[name] = registration

        def unregister() -> None:
            if self._handlers.get(name) is registration:
                del self._handlers[name]

        return unregister

    @deferred
    async def dispatch(
        self, query: IncomingQuery, respond: Callable[[bytes], object]
    ) -> None:
        """
        Run the handler for a query, if there is one. Errors are logged, not raised.

        Args:
            query: The query.
            respond: Sends the handler's response.
        """
        registration = self._handlers.get(query.name)
        if registration is None:
            return
        if registration.unfinished >= MAX_CONCURRENT_QUERIES:
            if not registration.is_dropping:
                registration.is_dropping = True
                log.error(
                    "the handler for query {name!r} is too slow, so it is missing"
                    " queries",
                    name=query.name,
                )
            return
        registration.unfinished += 1
        try:
            response = registration.handler(query)
            if isinstance(response, Awaitable):
                response = await response
            if isinstance(response, bytes | bytearray | memoryview):
                respond(bytes(response))
            elif response is not None:
                raise UsageError(
                    f"the handler must return bytes or None, not {short_repr(response)}"
                )
        except Exception:
            log.failure(
                "the handler for query {name!r} failed",
                level=LogLevel.error,
                name=query.name,
            )
        finally:
            registration.unfinished -= 1
            if not registration.unfinished:
                registration.is_dropping = False


class HandlerRunner:
    """
    Run a query handler outside the member's thread.

    Args:
        handler: The program's handler.
        get_loop: Returns the event loop on which each query becomes a task. With None,
            the queries are handled one at a time, always on the same thread.
        stop_notice: Ends that thread, like ``finish``.
    """

    def __init__(
        self,
        handler: QueryHandler,
        get_loop: Callable[[], asyncio.AbstractEventLoop | None],
        stop_notice: StopNotice,
    ) -> None:
        self._handler = handler
        self._get_loop = get_loop
        self._queue = CallbackQueue(
            self._run_in_thread, get_loop=lambda: None, stop_notice=stop_notice
        )

    def submit(self, query: IncomingQuery) -> Future[Response]:
        """Start handling a query, and return a future for the handler's response."""
        response: Future[Response] = Future()
        loop = self._get_loop()
        if loop is None:
            self._queue.put((query, response))
        elif loop.is_closed():
            response.set_result(None)
        else:
            response = asyncio.run_coroutine_threadsafe(self._run(query), loop)
        return response

    def finish(self) -> None:
        """End the handler's thread once it has handled the queries that are waiting."""
        self._queue.finish()

    async def _run(self, query: IncomingQuery) -> Response:
        response = self._handler(query)
        return await response if isinstance(response, Awaitable) else response

    def _run_in_thread(self, job: tuple[IncomingQuery, Future[Response]]) -> None:
        query, future = job
        try:
            response = self._handler(query)
            if isinstance(response, Awaitable):
                raise UsageError("the handler returned an awaitable: use AsyncCluster")
        except Exception as exc:
            future.set_exception(exc)
        except BaseException as exc:
            # For example, ``sys.exit``. A query that never finished would count toward
            # ``MAX_CONCURRENT_QUERIES`` forever.
            future.set_exception(RuntimeError(f"the handler raised {exc!r}"))
        else:
            future.set_result(response)


@dataclass
class _Registration:
    handler: QueryHandler
    unfinished: int = 0
    is_dropping: bool = False
    """Whether a query was dropped since the handler was last idle. Only the first such
    query is logged."""
