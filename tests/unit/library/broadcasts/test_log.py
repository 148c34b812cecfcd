"""Tests for the library's side of the log."""

from pathlib import Path

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import UsageError
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.broadcasts.log import BroadcastLog
from gossipchat.library.threads.futures import LockFreeFuture


def test_closing_the_log_fails_the_calls_that_are_waiting(tmp_path: Path) -> None:
    """Their callers would otherwise wait forever for a member that has stopped."""
    log = BroadcastLog(MemberSettings(data_dir=tmp_path))
    future = LockFreeFuture[list[BroadcastId]]()
    log.queue.add(BroadcastCall(topic="", payloads=[b"late"], future=future))

    log.close()

    assert future.done()
    assert isinstance(future.exception(), UsageError)
