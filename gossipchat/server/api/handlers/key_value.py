"""Handle the requests about the key-value store."""

from collections import deque
from collections.abc import Iterator

from gossipchat.api.requests import key_value as schema
from gossipchat.api.requests.base import Done
from gossipchat.base.errors import WaitTimeoutError
from gossipchat.cluster.kv.rows import check_key, checked_write
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.key_value import KeyValueService
from gossipchat.cluster.member.kv_watch import KeyChange
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.streams import ItemStream, Listing

HANDLERS = Handlers()

LOAD_TIMEOUT = 30.0
"""Seconds for which a request waits until the store is loaded."""


@HANDLERS.register
async def _get(
    caller: ClusterCaller, request: schema.KvGetRequest
) -> schema.KeyValueInfo:
    check_key(request.key)
    store = caller.member.kv
    await _loaded(store, stale=request.stale)
    return _as_info(store.describe(request.key))


@HANDLERS.register
async def _put(caller: ClusterCaller, request: schema.KvPutRequest) -> Done:
    write = checked_write(
        request.key, request.value, request.ttl, is_owned=request.owned
    )
    store = caller.member.kv
    await _loaded(store, stale=request.stale)
    await store.write(write)
    return Done()


@HANDLERS.register
async def _delete(caller: ClusterCaller, request: schema.KvDeleteRequest) -> Done:
    write = checked_write(request.key, None)
    store = caller.member.kv
    await _loaded(store, stale=request.stale)
    await store.write(write)
    return Done()


@HANDLERS.register
def _list(caller: ClusterCaller, request: schema.KvListRequest) -> ItemStream:
    store = caller.member.kv

    def values(_: None) -> Iterator[schema.KeyValueInfo]:
        # Look each value up lazily, so that a slow reader keeps no old ones in memory.
        for key in store.keys(request.prefix):
            state = store.describe(key)
            if state.value is not None:
                yield _as_info(state)

    return Listing[schema.KeyValueInfo](
        lambda: _loaded(store, stale=request.stale).addCallback(values),
        lambda info: info,
    )


@HANDLERS.register
def _watch(caller: ClusterCaller, request: schema.KvWatchRequest) -> ItemStream:
    return _ChangeStream(caller.member.kv, request)


class _ChangeStream(ItemStream):
    """A watch that asks for more changes only when the client has taken the others."""

    follows = True

    def __init__(self, store: KeyValueService, request: schema.KvWatchRequest) -> None:
        self._store = store
        self._stale = request.stale
        self._watch = store.watch(request.prefix)
        self._changes: deque[KeyChange] = deque()
        self._is_loaded = False

    def take(self) -> schema.KeyValueInfo | None:
        if self._changes:
            return _as_info(self._changes.popleft())
        if self._is_loaded:
            self._watch.request_more()
        return None

    def _start(self) -> None:
        loading = _loaded(self._store, stale=self._stale)
        self._unsubscribe = loading.cancel
        loading.addCallbacks(self._follow, self._fail)

    def _follow(self, _: None) -> None:
        self._is_loaded = True
        self._unsubscribe = self._watch.add(self._queue_change)
        self._wake()

    def _queue_change(self, change: KeyChange) -> None:
        self._changes.append(change)
        self._wake()


def _as_info(state: KeyChange) -> schema.KeyValueInfo:
    return schema.KeyValueInfo(
        key=state.key,
        value=state.value,
        writer=state.writer,
        written_ms=state.written_ms,
        expires_ms=state.expires_ms,
    )


@deferred
async def _loaded(store: KeyValueService, *, stale: bool) -> None:
    try:
        await store.loaded(LOAD_TIMEOUT, stale=stale)
    except WaitTimeoutError as exc:
        raise WaitTimeoutError(
            f"{exc}. To use this node's own copy, however old it is, pass --stale"
        ) from None
