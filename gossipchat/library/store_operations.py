"""The logic of the key-value store's calls that wait."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from gossipchat.base.errors import WaitTimeoutError
from gossipchat.cluster.kv.rows import checked_write
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.key_value import KeyValueService
from gossipchat.cluster.member.kv_watch import StoreReader
from gossipchat.library.argument_checks import checked_timeout
from gossipchat.library.lifecycle import Lifecycle
from gossipchat.library.operations import WAIT_TIMEOUT, begin_wait
from gossipchat.library.public_errors import deferred_api

log = Logger()

WAIT_LOG_INTERVAL = 10.0
"""Seconds between the log lines of a wait for the store that has no time limit."""


class LoadedStore(NamedTuple):
    """The two halves of a store that a program may use."""

    reader: StoreReader
    operations: StoreOperations


@deferred_api
@deferred
async def load_store(
    lifecycle: Lifecycle, seconds: float | None, require: Sequence[str], *, stale: bool
) -> LoadedStore:
    """Wait until a member's store is loaded. Without a limit, log the reason."""
    seconds = await begin_wait(lifecycle, "kv", seconds)
    service = lifecycle.readable().kv
    interval = WAIT_LOG_INTERVAL if seconds is None else seconds
    while True:
        try:
            await service.loaded(interval, require=require, stale=stale)
        except WaitTimeoutError as error:
            if seconds is not None:
                raise
            log.warn("{reason}; still waiting", reason=str(error))
        else:
            return LoadedStore(service, StoreOperations(lifecycle, service))


class StoreOperations:
    """The store's calls that wait. They must be made on the member's reactor."""

    def __init__(self, lifecycle: Lifecycle, service: KeyValueService) -> None:
        self._lifecycle = lifecycle
        self._service = service

    @deferred_api
    def put(
        self,
        key: str,
        value: bytes | bytearray | memoryview,
        *,
        ttl: float | None = None,
        owned: bool = False,
    ) -> Deferred[None]:
        """Set a key's value."""
        self._lifecycle.running()
        write = checked_write(key, bytes(value), ttl, is_owned=owned)
        return self._service.write(write).addCallback(lambda _: None)

    @deferred_api
    def delete(self, key: str) -> Deferred[bool]:
        """Delete a key. This finishes and fails like ``put``."""
        self._lifecycle.running()
        return self._service.write(checked_write(key, None))

    @deferred_api
    def flush(self, timeout: float | None = WAIT_TIMEOUT) -> Deferred[None]:
        """Wait until another member has stored the writes made before this call."""
        timeout = checked_timeout("flush", timeout)
        self._lifecycle.running()
        return self._service.flush(timeout)
