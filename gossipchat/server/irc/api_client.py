"""A client of the API inside the node's process, which exchanges values, not JSON."""

from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any, TypeVar

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.cluster.member.async_utils import Wakeup
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.chat_handlers import HANDLERS
from gossipchat.server.api.streams import ItemStream
from gossipchat.server.api.turns import Pacer

ResultT = TypeVar("ResultT", bound=schema.Result)


class ApiClient:
    """
    Send requests as one signed-in person, and follow streams.

    Items stay in their streams until they are asked for, and the streams bound their
    own memory. The gateway therefore needs no queues.

    Args:
        caller: The person's connection to the API, which this object closes.
        pacer: Spreads long results over turns of the reactor.
        wake: Called when ``handle_next_item`` may have something to do.
    """

    def __init__(self, caller: Caller, pacer: Pacer, wake: Callable[[], None]) -> None:
        self._caller = caller
        self._pacer = pacer
        self._wake = wake
        self._followed: dict[ItemStream, Callable[[Any], Awaitable[None]]] = {}

    async def request(self, request: schema.SingleRequest[ResultT]) -> ResultT:
        """Carry out a request, and return its result or raise its error."""
        result: ResultT = await self._run(request)
        return result

    async def fetch(self, request: schema.StreamRequest[ResultT]) -> list[ResultT]:
        """Return all items of a stream that ends by itself."""
        stream: ItemStream = await self._run(request)
        wakeup = Wakeup()
        items: list[Any] = []
        stream.start(wakeup.set)
        try:
            while True:
                await self._pacer.step()
                if (item := _take(stream)) is not None:
                    items.append(item)
                elif stream.finished:
                    return items
                else:
                    await wakeup.wait()
        finally:
            stream.stop()

    async def follow(
        self,
        request: schema.StreamRequest[ResultT],
        handle: Callable[[ResultT], Awaitable[None]],
    ) -> None:
        """Open a stream whose items ``handle_next_item`` passes to a function."""
        stream: ItemStream = await self._run(request)
        stream.start(self._wake)
        self._followed[stream] = handle

    async def handle_next_item(self) -> bool:
        """
        Handle one item, and return False if there is none.

        A stream has priority over those that were opened after it.
        """
        for stream, handle in self._followed.items():
            item = _take(stream)
            if item is not None:
                await handle(item)
                return True
        return False

    def close(self) -> None:
        """Stop all streams, go offline, and refuse further requests."""
        followed = self._followed
        self._followed = {}
        for stream in followed:
            stream.stop()
        self._caller.close()

    async def _run(self, request: schema.Request) -> Any:
        if self._caller.is_closed:
            raise RefusedError("the connection has been closed")
        result = HANDLERS.run(self._caller, request)
        return await result if isawaitable(result) else result


def _take(stream: ItemStream) -> schema.Result | None:
    item = stream.take()
    if item is None and stream.failure is not None:
        stream.failure.raiseException()
    return item
