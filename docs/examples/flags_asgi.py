"""
An ASGI application whose workers serve only once they have their feature flags.

    export SEEDS=127.0.0.1:7946,127.0.0.1:7947
    uvicorn --workers 2 flags_asgi:app
"""

import asyncio
import json
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from threading import current_thread, main_thread
from typing import Any

from feature_flags import REQUIRED_KEYS, is_enabled

from gossipchat import AsyncCluster, leave_on_sigterm

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]


@contextmanager
def exit_on_signals() -> Iterator[None]:
    """Let a waiting worker be stopped. uvicorn acts on signals only after startup."""
    if current_thread() is not main_thread():  # A test client gets no signals.
        yield
        return
    loop = asyncio.get_running_loop()

    def exit_soon(number: int, frame: object) -> None:
        loop.call_soon_threadsafe(sys.exit, 128 + number)

    numbers = (signal.SIGINT, signal.SIGTERM)
    previous = {number: signal.signal(number, exit_soon) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


async def lifespan(scope: Message, receive: Receive, send: Send) -> None:
    """Load the flags before the first request, and leave after the last one."""
    await receive()
    async with AsyncCluster(seeds=os.environ["SEEDS"].split(",")) as cluster:
        # A timeout would fail the startup, and uvicorn would stop all of its workers.
        with exit_on_signals():
            scope["state"]["store"] = await cluster.kv(None, require=REQUIRED_KEYS)
        leave_on_sigterm()
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})


async def app(scope: Message, receive: Receive, send: Send) -> None:
    """Respond to every request with a flag."""
    if scope["type"] == "lifespan":
        await lifespan(scope, receive, send)
        return
    store = scope["state"]["store"]
    body = json.dumps({"pid": os.getpid(), "checkout": is_enabled(store, "checkout")})
    headers = [(b"content-type", b"application/json")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body.encode()})
