"""Tests for the queue of broadcast calls."""

from twisted.internet.defer import Deferred

from gossipchat.base.errors import RefusedError
from gossipchat.chat.config import ChatConfig
from gossipchat.library.broadcast_call import BroadcastCall
from gossipchat.library.broadcast_queue import CallQueue
from gossipchat.library.futures import LockFreeFuture


def test_large_calls_are_refused_at_the_size_limit_while_the_disk_hangs() -> None:
    queue = CallQueue(ChatConfig(), lambda _: Deferred(), lambda: None)
    ten_megabytes = [bytes(10_000)] * 1000
    futures = [LockFreeFuture[object]() for _ in range(3)]

    for future in futures:
        call = BroadcastCall(
            topic="", payloads=ten_megabytes, is_single=False, future=future
        )
        if queue.add(call):
            queue.advance()

    assert [future.done() for future in futures] == [False, False, True]
    assert isinstance(futures[-1].exception(), RefusedError)
