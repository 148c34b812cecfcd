"""
Dispatch Serf messages and requests, and handle user events and Serf's push/pull state.

On the wire, Serf's messages travel inside memberlist's user messages.
"""

from collections.abc import Iterable, Iterator
from functools import partial

from gossipchat.effects import Count, Notify, RequestCompleted, RequestRejected
from gossipchat.errors import DecodeError, RefusedError, UsageError
from gossipchat.membership import events
from gossipchat.membership.events import Effect, Status
from gossipchat.membership.members import SerfStatus
from gossipchat.membership.pacing import Step
from gossipchat.membership.refutation import change_tags
from gossipchat.membership.serf import queries
from gossipchat.membership.serf.coordinates import distance
from gossipchat.membership.serf.intents import handle_intent
from gossipchat.membership.state import MembershipState
from gossipchat.types import Address, NodeName, batched
from gossipchat.wire import serf as wire
from gossipchat.wire.memberlist import MAX_NODES
from gossipchat.wire.serf import JoinIntent, LeaveIntent, UserEventMessage, user_message

EVENT_OVERHEAD_BYTES = 64
"""Approximate memory used by a buffered user event, in addition to its name and
payload."""

MESSAGES_PER_STEP = 64
"""Number of intents or events from a push/pull that are merged in one step of the work
queue. A step takes about 0.1 ms."""

ImpliedMessage = LeaveIntent | JoinIntent | UserEventMessage


def handle_message(
    state: MembershipState, body: bytes, source: Address, now: float
) -> list[Effect]:
    """
    Decode and handle a Serf message.

    Messages are forwarded byte for byte, so fields that we do not know are preserved.
    """
    try:
        message = wire.decode_serf(body)
    except DecodeError:
        return [Count("dropped.serf")]
    match message:
        case JoinIntent() | LeaveIntent():
            return handle_intent(state, message, body, now)
        case UserEventMessage():
            return _handle_user_event(state, message, body)
        case wire.Query():
            return queries.handle_query(state, message, body, now)
        case wire.QueryResponse():
            return queries.handle_response(state, message, source)
        case wire.Relay():
            return _relay_response(state, message)
    return []


def handle_request(
    state: MembershipState, request: events.SerfRequest, now: float
) -> list[Effect]:
    """Handle a request from a local client, or reject it with an error message."""
    if isinstance(request, events.KeyTaskDone):
        return queries.handle_key_task_done(state, request)
    if isinstance(request, events.LocalQueryResponse):
        return queries.handle_local_response(state, request.query, request.payload, now)
    try:
        return _dispatch_request(state, request, now)
    except UsageError as exc:
        return [RequestRejected(request_id=request.request_id, reason=str(exc))]


def estimate_rtt(state: MembershipState, first: str, second: str) -> float:
    """
    Estimate the round-trip time between two members from their coordinates, in seconds.

    Raises:
        RefusedError: A member is unknown, or has not reported a coordinate yet.
    """
    return distance(_coordinate_of(state, first), _coordinate_of(state, second))


def _dispatch_request(
    state: MembershipState, request: events.ClientRequest, now: float
) -> list[Effect]:
    match request:
        case events.UserEventRequest():
            return _send_user_event(state, request)
        case events.QueryRequest():
            return queries.start_user_query(state, request, now)
        case events.KeysRequest():
            return queries.start_key_query(state, request, now)
        case events.ReachabilityRequest():
            return queries.start_reachability_test(state, request, now)
        case events.TagsRequest(request_id, put, drop):
            effects = change_tags(state, put, drop)
            tags = dict(state.local.tags)
            return [*effects, RequestCompleted(request_id=request_id, result=tags)]


def _relay_response(state: MembershipState, relay: wire.Relay) -> list[Effect]:
    response = user_message(relay.inner)
    if not state.broadcasts.fits(response):
        return [Count("dropped.relay_too_long")]
    origin = state.local_node.with_default_port(relay.address)
    return [events.SendPacket(to=origin, parts=(response,))]


def _coordinate_of(state: MembershipState, name: str) -> wire.Coordinate:
    member = state.members.get(NodeName(name))
    if member is None:
        raise RefusedError(f"no member named {name}")
    if member is state.local:
        return state.coordinates.local
    if member.coordinate is None:
        raise RefusedError(
            f"{name} has no coordinate yet; try again after this node has probed it"
        )
    return member.coordinate


# --- User events ----------------------------------------------------------------------


def _send_user_event(
    state: MembershipState, request: events.UserEventRequest
) -> list[Effect]:
    if not request.name:
        raise UsageError("an event needs a name")
    event = UserEventMessage(
        ltime=state.serf.event_clock.value,
        name=request.name,
        payload=request.payload or None,
        coalesce=request.coalesce,
    )
    body = wire.encode_serf(event)
    size = len(user_message(body))
    limit = state.broadcasts.max_message_bytes
    if size > limit:
        raise UsageError(
            f"the event is too large: {size} bytes including its name and payload"
            f" (at most {limit} bytes fit in a packet)"
        )

    # A new node that has not had a push/pull yet must still accept its own event.
    effects = state.serf.events.initialize(cutoff=0)
    effects += _handle_user_event(state, event, body)
    request_id = request.request_id
    was_delivered = any(isinstance(effect, Notify) for effect in effects)
    if was_delivered:
        return [*effects, RequestCompleted(request_id=request_id, result=event.ltime)]
    reason = "too many recent events; try again later"
    return [*effects, RequestRejected(request_id=request_id, reason=reason)]


def _handle_user_event(
    state: MembershipState, event: UserEventMessage, body: bytes | None
) -> list[Effect]:
    """Buffer and deliver a new user event. Also gossip it, unless ``body`` is None."""
    clock = state.serf.event_clock
    seen = state.serf.events
    if event.ltime > clock.limit:
        return [Count("dropped.ltime")]
    effects = clock.witness(event.ltime)

    content = (event.name, event.payload)
    if not seen.is_new(event.ltime, content):
        return effects
    payload = event.payload or b""
    size = EVENT_OVERHEAD_BYTES + len(event.name) + len(payload)
    if not seen.add(event.ltime, content, size):
        return [*effects, Count("dropped.event_limit")]

    effects += seen.advance(event.ltime)
    if body is not None:
        effects += state.broadcasts.put(state.broadcasts.events, user_message(body))
    received = events.UserEventReceived(
        ltime=event.ltime, name=event.name, payload=payload, coalesce=event.coalesce
    )
    return [*effects, Notify(received)]


# --- Push/pull: the equivalents of Serf's LocalState and MergeRemoteState -------------


def local_state(state: MembershipState) -> bytes:
    """
    Encode Serf's part of a push/pull: clocks, intents and recent events.

    Members that are about to leave are omitted. The receiver treats any listed member
    that has not left as having joined at the listed time. It would then ignore the real
    leave intent, which has the same time, and report the departure as a failure.

    A member that sent its own leave message is listed as left even if its intent was
    lost.
    """
    members = [
        member
        for member in state.members
        if (member.status_ltime or member.in_table)
        and member.serf_status is not SerfStatus.LEAVING
    ]
    del members[MAX_NODES:]
    serf_state = wire.SerfState(
        ltime=state.serf.clock.value,
        status_ltimes={member.name: member.status_ltime for member in members},
        left_members=tuple(
            member.name for member in members if member.status is Status.LEFT
        ),
        event_ltime=state.serf.event_clock.value,
        events=tuple(_recent_events(state)),
        query_ltime=state.serf.query_clock.value,
    )
    return wire.encode_serf(serf_state)


def merge_remote_state(state: MembershipState, user_state: bytes) -> Iterator[Step]:
    """Yield the steps that merge another node's clocks, intents and events."""
    remote = wire.decode_as(wire.SerfState, user_state)
    if remote is None:
        if user_state:
            yield lambda now: [Count("dropped.user_state")]
        return
    yield partial(_merge_clocks, state, remote)
    for messages in batched(_implied_messages(remote), MESSAGES_PER_STEP):
        yield partial(_merge_messages, state, messages)


def _recent_events(state: MembershipState) -> Iterator[wire.EventsAt]:
    """Yield buffered events, newest first, up to the number that receivers accept."""
    total = 0
    for ltime, contents in sorted(state.serf.events.slots.values(), reverse=True):
        total += len(contents)
        if total > wire.MAX_EVENTS:
            return
        if contents:
            yield wire.EventsAt(ltime=ltime, events=tuple(contents))


def _merge_clocks(
    state: MembershipState, remote: wire.SerfState, now: float
) -> list[Effect]:
    # A push/pull carries each clock's next time, so the last time used is one less.
    serf = state.serf
    effects = serf.clock.witness(remote.ltime - 1)
    effects += serf.event_clock.witness(remote.event_ltime - 1)

    # A new node ignores events up to the remote node's newest one. The remote clock
    # would be the wrong cutoff: it jumps ahead on a restart, and members that have not
    # seen the jump still send new events with earlier times.
    event_times = [slot.ltime for slot in remote.events]
    last_event_time = max(event_times, default=remote.event_ltime - 1)
    if last_event_time < serf.event_clock.limit:
        effects += serf.events.initialize(cutoff=last_event_time)

    last_query_time = remote.query_ltime - 1
    if last_query_time > serf.query_clock.limit:
        return [*effects, Count("dropped.ltime")]
    effects += serf.query_clock.witness(last_query_time)
    return effects + serf.queries.initialize(cutoff=last_query_time)


def _implied_messages(remote: wire.SerfState) -> Iterator[ImpliedMessage]:
    """Reconstruct the intents and user events that led to another node's state."""
    left = dict.fromkeys(remote.left_members)
    for name in left:
        # As in Serf, assume that the member left just after its last recorded intent.
        yield LeaveIntent(ltime=remote.status_ltimes.get(name, 0) + 1, node=name)
    for name, ltime in remote.status_ltimes.items():
        if name not in left:
            yield JoinIntent(ltime=ltime, node=name)
    for slot in sorted(remote.events, key=lambda slot: slot.ltime):
        for event_name, payload in slot.events:
            yield UserEventMessage(
                ltime=slot.ltime, name=event_name, payload=payload, coalesce=False
            )


def _merge_messages(
    state: MembershipState, messages: Iterable[ImpliedMessage], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    for message in messages:
        if isinstance(message, UserEventMessage):
            effects += _handle_user_event(state, message, body=None)
        elif message.node:
            effects += handle_intent(state, message, body=None, now=now)
    return effects
