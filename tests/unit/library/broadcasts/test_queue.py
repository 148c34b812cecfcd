"""Tests for the queue of broadcast calls."""

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import PartialBroadcastError, RefusedError, StorageError
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.broadcasts.queue import CallQueue
from gossipchat.library.threads.futures import LockFreeFuture


def test_large_calls_are_refused_at_the_size_limit_while_the_disk_hangs() -> None:
    queue = CallQueue(ChatConfig(), lambda _: Deferred(), lambda: None)
    ten_megabytes = [bytes(10_000)] * 1000
    futures = [LockFreeFuture[list[BroadcastId]]() for _ in range(3)]

    for future in futures:
        call = BroadcastCall(topic="", payloads=ten_megabytes, future=future)
        if queue.add(call):
            queue.advance()

    assert [future.done() for future in futures] == [False, False, True]
    assert isinstance(futures[-1].exception(), RefusedError)


def test_error_of_a_call_that_fails_midway_says_how_many_were_sent() -> None:
    first_ids: list[Any] = ["first", "second"]
    writes = iter([succeed(first_ids), fail(StorageError("the disk is full"))])
    queue = CallQueue(ChatConfig(), lambda _: next(writes), lambda: None)
    future = LockFreeFuture[list[BroadcastId]]()

    queue.add(BroadcastCall(topic="", payloads=[b"a"] * 5, future=future))
    queue.advance()

    error = future.exception()
    assert isinstance(error, PartialBroadcastError)
    assert isinstance(error.__cause__, StorageError)
    assert error.sent_count == 2
