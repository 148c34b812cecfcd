"""Handle the requests that run a handler on a member, and that find a key's owner."""

from gossipchat.api.protocol import ReplyTimeoutError
from gossipchat.api.requests import remote_calls as schema
from gossipchat.base.errors import (
    RefusedError,
    RequestLostError,
    UnfinishedRequestError,
    WaitTimeoutError,
    short_repr,
)
from gossipchat.base.types import NodeName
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


@HANDLERS.register
def _key_owner(
    caller: ClusterCaller, request: schema.KeyOwnerRequest
) -> schema.KeyOwnerInfo:
    _require_candidates(caller, request.tags, "the owner is not known")
    owner = caller.member.requests.owner(request.key.encode(), selector(request.tags))
    return schema.KeyOwnerInfo(member=owner or "")


@HANDLERS.register
def _candidates(
    caller: ClusterCaller, request: schema.CandidatesRequest
) -> schema.CandidatesInfo:
    names = _require_candidates(caller, request.tags, "the members are not known")
    return schema.CandidatesInfo(members=tuple(names))


def _require_candidates(
    caller: ClusterCaller, tags: dict[str, str], consequence: str
) -> list[NodeName]:
    # A node that has not joined lists only itself, and would pass for the cluster.
    if not caller.member.joined.has_fired:
        raise RefusedError(
            f"{consequence}, because this node has not joined (see `gossipchat status`)"
        )
    if names := caller.member.requests.candidates(selector(tags)):
        return names
    if tags:
        raise RefusedError(
            f"no live member has the tags {short_repr(tags)}, or all that do are"
            " draining (see `gossipchat members`)"
        )
    raise RefusedError("this node is leaving, and knows no other live member")
