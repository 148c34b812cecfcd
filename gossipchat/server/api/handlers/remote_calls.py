"""Handle the request that runs a handler on a member."""

from gossipchat.api.protocol import ReplyTimeoutError
from gossipchat.api.requests import remote_calls as schema
from gossipchat.base.errors import (
    RefusedError,
    RequestLostError,
    UnfinishedRequestError,
    WaitTimeoutError,
)
from gossipchat.cluster.requests.events import Call, selector
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.dispatch import Handlers

HANDLERS = Handlers()


@HANDLERS.register
async def _request(
    caller: ClusterCaller, request: schema.RemoteCallRequest
) -> schema.ReplyInfo:
    call = Call(
        token=None,
        name=request.name,
        payload=request.payload,
        timeout=request.timeout,
        member=request.member,
        key=None if request.key is None else request.key.encode(),
        tags=selector(request.tags),
        retry=request.retry,
        callers=request.callers,
    )
    if call.key is not None and not caller.member.joined.has_fired:
        raise RefusedError(
            f"request {call.name!r} was not run: this node has not joined, so it does"
            " not know the key's owner (see `gossipchat status`)"
        )
    result = await caller.member.requests.call(call)
    if isinstance(result.value, bytes):
        return schema.ReplyInfo(member=result.member or "", payload=result.value)
    # The API reports these two as refusals, which here would say that nothing has run.
    if isinstance(result.value, WaitTimeoutError):
        raise ReplyTimeoutError(str(result.value))
    if isinstance(result.value, UnfinishedRequestError):
        raise RequestLostError(
            f"request {call.name!r} may have run, but this node stopped"
        )
    raise result.value
