"""Handle the requests about the node, the cluster and the connection."""

from collections.abc import Iterator
from functools import partial

import msgspec
from twisted.internet.defer import Deferred

from gossipchat import __version__
from gossipchat.api.protocol import API_VERSION
from gossipchat.api.requests import cluster as schema
from gossipchat.api.requests.base import Access, Done
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.log_levels import log_level
from gossipchat.base.outages import WarningNotice
from gossipchat.base.status import NodeStatus
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.monitoring.log_events import LogLine
from gossipchat.cluster.member.monitoring.outages import ClusterOutage
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, QueryReply, Status
from gossipchat.cluster.membership.serf.patterns import search_regex
from gossipchat.cluster.wire.keyring import parse_key
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.streams import ItemStream, Listing, no_items
from gossipchat.server.config.settings import settings_of
from gossipchat.server.node_info import describe_node

HANDLERS = Handlers()


# Limits on the items that a stream queues for a client that is not reading.
MAX_QUEUED_EVENTS = 1024
MAX_QUEUED_REPLIES = 16_384  # An ack and a response from each of 8,192 members.


@HANDLERS.register
def _version(
    caller: ClusterCaller, request: schema.VersionRequest
) -> schema.VersionInfo:
    return schema.VersionInfo(
        gossipchat=__version__, v=API_VERSION, time_ms=caller.wall_ms()
    )


@HANDLERS.register
def _stop(caller: ClusterCaller, request: schema.StopRequest) -> schema.StreamStopped:
    return schema.StreamStopped(stopped=caller.stop_stream(request.stream))


@HANDLERS.register
def _resume(caller: ClusterCaller, request: schema.ResumeRequest) -> Done:
    caller.resume_stream(request.stream)
    return Done()


@HANDLERS.register
async def _status(caller: ClusterCaller, request: schema.StatusRequest) -> NodeStatus:
    return caller.visible_status(await caller.member.health.status())


@HANDLERS.register
def _watch_status(
    caller: ClusterCaller, request: schema.WatchStatusRequest
) -> ItemStream:
    # All updates share one key, so a slow reader receives only the latest status.
    return Listing[NodeStatus](
        no_items,
        lambda status: status,
        watch=partial(caller.member.status_watch.add, as_seen=caller.visible_status),
        key=lambda _: None,
    )


@HANDLERS.register
def _watch_notices(
    caller: ClusterCaller, request: schema.WatchNoticesRequest
) -> ItemStream:
    return Listing[WarningNotice](
        no_items,
        lambda notice: notice,
        watch=caller.watch_notices,
        max_queued=MAX_QUEUED_EVENTS,
    )


@HANDLERS.register
def _cluster_outages(
    caller: ClusterCaller, request: schema.ClusterOutagesRequest
) -> ItemStream:
    return Listing(caller.member.outages.tracker.outages, ClusterOutage.info)


@HANDLERS.register
def _members(caller: ClusterCaller, request: schema.MembersRequest) -> ItemStream:
    node = caller.member
    if request.query_tags:
        caller.require(Access.LOCAL, "filter members by regular expressions")

    def matches(member: Member) -> bool:
        return all(
            search_regex(expression, member.tags.get(tag, ""))[0]
            for tag, expression in request.query_tags.items()
        )

    def fetch() -> Iterator[Member]:
        # Look each member up lazily, so that a slow reader gets its current state.
        known = node.members
        names = known.names() if request.names is None else dict.fromkeys(request.names)
        members = map(known.named, names)
        return (each for each in members if each is not None and matches(each))

    def render_change(member: Member, changed_ms: int) -> schema.MemberInfo:
        return _member_info(node, member, time=iso_time(changed_ms))

    return Listing(
        fetch,
        partial(_member_info, node),
        watch=node.members.watch if request.follow else None,
        render_change=render_change,
        wall_ms=caller.wall_ms,
        key=lambda member: member.name,
    )


@HANDLERS.register
def _info(caller: ClusterCaller, request: schema.InfoRequest) -> schema.NodeInfo:
    return msgspec.convert(describe_node(caller.member), schema.NodeInfo)


@HANDLERS.register
def _node_options(
    caller: ClusterCaller, request: schema.NodeOptionsRequest
) -> schema.StartOptions:
    return schema.StartOptions(options=settings_of(caller.member).command_line)


@HANDLERS.register
def _monitor(caller: ClusterCaller, request: schema.MonitorRequest) -> ItemStream:
    log = caller.member.log
    min_level = log_level(request.level)
    return Listing(
        partial(log.recent, min_level),
        _log_record,
        watch=partial(log.watch, min_level) if request.follow else None,
        max_queued=MAX_QUEUED_EVENTS,
    )


@HANDLERS.register
async def _leave(
    caller: ClusterCaller, request: schema.LeaveRequest
) -> schema.NodeLeft:
    await caller.member.leave()
    team = caller.member.team_device
    return schema.NodeLeft(
        has_only_copy=caller.member.has_only_copy,
        has_unconfirmed_writes=caller.member.has_unconfirmed_writes,
        is_removed=team is not None and team.status().removed,
    )


@HANDLERS.register
async def _join_cluster(
    caller: ClusterCaller, request: schema.JoinClusterRequest
) -> schema.SeedsJoined:
    if caller.is_remote:
        raise RefusedError("only the computer that runs gossipchat can choose seeds")
    if not request.seeds:
        raise UsageError("seeds must contain at least one HOST:PORT")
    joined = await caller.member.joining.join_any(request.seeds)
    return schema.SeedsJoined(joined=joined)


@HANDLERS.register
async def _forget(caller: ClusterCaller, request: schema.ForgetRequest) -> Done:
    await caller.member.members.forget(NodeName(request.name))
    return Done()


@HANDLERS.register
async def _event(
    caller: ClusterCaller, request: schema.EventRequest
) -> schema.EventInfo:
    event = await caller.member.queries.send_event(request.name, request.payload)
    return _event_info(event)


@HANDLERS.register
def _events(caller: ClusterCaller, request: schema.EventsRequest) -> ItemStream:
    if not request.follow:
        return Listing(caller.member.queries.recent_events, _event_info)
    return Listing(
        no_items,
        _event_info,
        watch=caller.member.queries.watch_events,
        max_queued=MAX_QUEUED_EVENTS,
    )


@HANDLERS.register
def _query(caller: ClusterCaller, request: schema.QueryRequest) -> ItemStream:
    def run_query() -> Deferred[list[QueryReply]]:
        # Replies are queued as changes. The empty result ends the stream.
        finished = caller.member.queries.send_query(
            request.name,
            request.payload,
            request.timeout,
            replies.queue_change,
            tuple(map(NodeName, request.nodes)),
            request.tags,
        )
        return finished.addCallback(lambda _: [])

    replies = Listing(run_query, _query_reply_info, max_queued=MAX_QUEUED_REPLIES)
    return replies


@HANDLERS.register
async def _keys(caller: ClusterCaller, request: schema.KeysRequest) -> schema.KeysInfo:
    is_list = request.operation is schema.KeyOperation.LIST
    if is_list and request.key is not None:
        raise UsageError("the list operation does not take a key")
    if not is_list and request.key is None:
        raise UsageError(f"the {request.operation} operation requires a key")
    key = None if request.key is None else parse_key(request.key)
    result = await caller.member.cluster_keys.request(
        request.operation.value, key, force=request.force
    )
    return schema.KeysInfo(
        primary=result.primary,
        keys=dict(result.keys),
        members=result.members,
        responded=result.answered,
        errors={str(name): problem for name, problem in result.problems.items()},
        absent=result.absent,
    )


@HANDLERS.register
async def _tags(caller: ClusterCaller, request: schema.TagsRequest) -> schema.TagsInfo:
    if not request.set and not request.remove:
        raise UsageError("specify at least one tag to set or remove")
    return schema.TagsInfo(
        tags=await caller.member.members.set_tags(request.set, request.remove)
    )


@HANDLERS.register
async def _reachability(
    caller: ClusterCaller, request: schema.ReachabilityRequest
) -> schema.ReachabilityInfo:
    result = await caller.member.members.reachability()
    return schema.ReachabilityInfo(
        acked=result.acked, unresponsive=result.unresponsive, indirect=result.indirect
    )


@HANDLERS.register
async def _rtt(
    caller: ClusterCaller, request: schema.RttRequest
) -> schema.RoundTripTime:
    destination = None if request.b is None else NodeName(request.b)
    seconds = await caller.member.members.rtt(NodeName(request.a), destination)
    return schema.RoundTripTime(
        source=request.a,
        to=destination or caller.member.name,
        ms=round(seconds * 1000, 3),
    )


def _member_info(
    node: RunningMember, member: Member, *, time: str | None = None
) -> schema.MemberInfo:
    cause = None
    if member.status is Status.DEAD:
        cause = "crashed" if member.crash_confirmed else "unresponsive"
    route = node.members.route_to(member)
    team = node.team_device
    return schema.MemberInfo(
        name=member.name,
        id=None if member.key is None else member.key.hex(),
        address=str(member.address),
        relayed=member.address.is_relayed,
        route=route.kind.value,
        via=tuple(route.via),
        status=member.status.value,
        is_responding=member.is_responding,
        incarnation=member.incarnation,
        rtt_ms=None if member.rtt is None else round(member.rtt * 1000, 3),
        tags=dict(member.tags),
        since=iso_time(node.members.changed_ms(member)),
        time=time,
        cause=cause,
        is_server=team is not None and member.key in team.roster.servers,
        parent=node.members.parent_for(member),
        has_seen_go=not member.is_live and node.members.has_seen_go(member),
    )


def _log_record(line: LogLine) -> schema.LogRecord:
    return schema.LogRecord(time=line.time, level=line.level, message=line.message)


def _event_info(event: UserEvent) -> schema.EventInfo:
    return schema.EventInfo(
        name=event.name,
        payload=event.payload,
        ltime=event.ltime,
        time=iso_time(event.received_ms),
    )


def _query_reply_info(reply: QueryReply) -> schema.QueryReplyInfo:
    return schema.QueryReplyInfo(
        sender=reply.sender, payload=reply.payload, ack=reply.ack
    )
