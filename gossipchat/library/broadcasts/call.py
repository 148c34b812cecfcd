"""One call of ``broadcast`` or ``broadcast_many``, and the way back for its result."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress

from msgspec import Struct

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import PartialBroadcastError
from gossipchat.library.public_errors import public_error
from gossipchat.library.threads.futures import LockFreeFuture


class BroadcastCall(Struct, kw_only=True, eq=False):
    """The broadcasts that a program has passed in one call."""

    topic: str
    payloads: Sequence[bytes]
    future: LockFreeFuture[list[BroadcastId]] | asyncio.Future[list[BroadcastId]]
    loop: asyncio.AbstractEventLoop | None = None
    """The event loop of ``future``, if it has one."""
    is_on_reactor: bool = False
    """Whether ``future`` must be finished on the reactor, and not by the writer."""
    topic_bytes: int = 0
    total_bytes: int = 0
    ids: list[BroadcastId] = []
    """The IDs of the first few broadcasts, which are on disk."""
    is_finished: bool = False


def finish_calls(
    calls: Iterable[BroadcastCall], error: BaseException | None = None
) -> None:
    """Give calls their IDs or an error, and wake each event loop only once."""
    by_loop: dict[asyncio.AbstractEventLoop | None, list[BroadcastCall]]
    by_loop = defaultdict(list)
    for call in calls:
        call.is_finished = True
        by_loop[call.loop].append(call)
    for loop, its_calls in by_loop.items():
        if loop is None:
            _set_results(its_calls, error)
        else:
            with suppress(RuntimeError):  # The loop has been closed.
                loop.call_soon_threadsafe(_set_results, its_calls, error)


def _set_results(calls: Iterable[BroadcastCall], error: BaseException | None) -> None:
    for call in calls:
        if call.future.done():
            continue  # The caller has stopped waiting.
        if error is None:
            call.future.set_result(call.ids)
        else:
            call.future.set_exception(_error_for(call, error))


def _error_for(call: BroadcastCall, error: BaseException) -> BaseException:
    # Each caller gets its own exception, because raising one extends its traceback.
    reason = public_error(error)
    if not call.ids:
        return reason
    partial_error = PartialBroadcastError(
        f"only the first {len(call.ids)} of {len(call.payloads)} broadcasts are known"
        f" to be on disk: {reason}",
        sent_count=len(call.ids),
    )
    partial_error.__cause__ = reason
    return partial_error
