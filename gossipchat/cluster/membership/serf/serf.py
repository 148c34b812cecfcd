"""
Dispatch Serf messages and requests, and handle user events and Serf's push/pull state.

On the wire, Serf's messages travel inside memberlist's user messages.

An event such as ``reboot`` must not run on a node that was down when it was sent, but
every push/pull carries recent events. Three rules keep a node from delivering events
that predate it:

1. It ignores gossiped events until its first push/pull, and from then on ignores every
   event that its partner in that push/pull had already seen.
2. That partner may have just restarted too. A push/pull therefore states the age of
   each event, and a node does not deliver events that are older than its own process.
3. Serf agents state no ages, and the events of a cluster that does not know this node
   were not meant for it. In both cases, this node treats the events that it first
   receives as too old to deliver.

Gossip occasionally misses a member, and a push/pull can repair that only while the
event is among the 512 newest. A local event therefore waits until sending it endangers
no earlier one (see ``_may_send_event``), and ``extensions.push_pull`` repairs in time.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from math import inf

from gossipchat.base.containers import batched
from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.base.memory import KIB, text_size
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import Count, Notify, RequestCompleted, RequestRejected
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.coordinates import distance
from gossipchat.cluster.membership.core.state import LeavePhase, MembershipState, after
from gossipchat.cluster.membership.core.workload import Step
from gossipchat.cluster.membership.events import Effect, Status
from gossipchat.cluster.membership.serf import queries
from gossipchat.cluster.membership.serf.intents import (
    handle_intent,
    merge_drain,
    merge_intent,
)
from gossipchat.cluster.membership.swim.refutation import change_tags
from gossipchat.cluster.wire import serf as wire
from gossipchat.cluster.wire.memberlist import MAX_NODES, NO_NAME
from gossipchat.cluster.wire.serf import (
    JoinIntent,
    LeaveIntent,
    UserEventMessage,
    user_message,
)

EVENT_OVERHEAD_BYTES = 64
"""Approximate memory used by a buffered user event, in addition to its name and
payload."""

MAX_SINGLE_EVENT_BYTES = 64 * KIB
"""Maximum memory for one incoming event. Serf's limit is 9 KiB, but a push/pull has
room for megabytes, and the list of recent events is limited only by their number."""

MAX_QUERY_BYTES = 4096
"""Maximum size of an incoming query, which is held until it is answered. Serf's default
is 1,024, and a query has to fit in one packet to be gossiped."""

MESSAGES_PER_STEP = 64
"""Number of intents or events from a push/pull that are merged in one step of the work
queue. A step takes about 0.1 ms."""

MIN_AGE_MS = 1
"""The lowest age that is stated for an event, because 0 means that it is unknown."""

MAX_FORWARDED_AGE = 3.0
"""Seconds after which an event from a push/pull is too old to be sent in a packet. This
is about as long as gossip takes to spread."""

MAX_WAITING_EVENTS = 16_384
"""Maximum number of local events that wait to be sent. Further events are refused."""

REPAIR_WINDOW = 3 * wire.EVENT_SLOTS // 4
"""Number of Lamport times by which senders may run ahead of an event that some member
may still lack. The rest of Serf's window is a margin for concurrent senders."""

REPAIR_PERIODS = 3
"""Number of probe periods for which an event stays within ``REPAIR_WINDOW``. That is
long enough for gossip to finish, and for a paused member to become suspect."""

EVENT_REPAIRS = 2
"""Number of periodic push/pulls that follow an event. The first may come before gossip
has finished, or be with a member that gossip has missed too."""

_AgedEvent = tuple[UserEventMessage, float]
"""A user event from a push/pull, and the seconds since it was sent."""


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
            return _handle_gossiped_event(state, message, body, now)
        case wire.Query() if len(body) > MAX_QUERY_BYTES:
            return [Count("dropped.query_too_long")]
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
    except (RefusedError, UsageError) as exc:
        return [RequestRejected.caused_by(request.request_id, exc)]


def estimate_rtt(state: MembershipState, first: str, second: str) -> float:
    """
    Estimate the round-trip time between two members from their coordinates, in seconds.

    Raises:
        RefusedError: A member is unknown, or has not reported a coordinate yet.
    """
    return distance(coordinate_of(state, first), coordinate_of(state, second))


def coordinate_of(state: MembershipState, name: str) -> wire.Coordinate:
    """
    Return a member's network coordinate.

    Raises:
        RefusedError: The member is unknown, or has not reported a coordinate yet.
    """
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


def _dispatch_request(
    state: MembershipState, request: events.ClientRequest, now: float
) -> list[Effect]:
    match request:
        case events.UserEventRequest():
            return _queue_user_event(state, request, now)
        case events.QueryRequest():
            return queries.start_user_query(state, request, now)
        case events.KeysRequest():
            return queries.start_key_query(state, request, now)
        case events.ReachabilityRequest():
            return queries.start_reachability_test(state, request, now)
        case events.TagsRequest(request_id, put, drop, withheld):
            effects = change_tags(state, put, drop, withheld)
            tags = dict(state.local.tags)
            return [*effects, RequestCompleted(request_id=request_id, result=tags)]


def _relay_response(state: MembershipState, relay: wire.Relay) -> list[Effect]:
    response = user_message(relay.inner)
    if not state.broadcasts.fits(response):
        return [Count("dropped.relay_too_long")]
    origin = state.local_node.with_default_port(relay.address)
    return [events.SendPacket(to=origin, parts=(response,))]


# --- User events ----------------------------------------------------------------------


def _queue_user_event(
    state: MembershipState, request: events.UserEventRequest, now: float
) -> list[Effect]:
    if not request.name:
        raise UsageError("an event needs a name")
    _build_event(state, request)  # Refuse an oversized event before it has waited.
    waiting = state.serf.waiting_events
    if len(waiting) >= MAX_WAITING_EVENTS:
        raise RefusedError(
            f"{len(waiting)} events are already waiting to be sent; try again later"
        )
    waiting.append(request)
    # If other events are waiting, a timer is already running.
    return _send_waiting_events(state, now) if len(waiting) == 1 else []


def _send_waiting_events(state: MembershipState, now: float) -> list[Effect]:
    waiting = state.serf.waiting_events
    effects: list[Effect] = []
    while waiting and _may_send_event(state, now):
        request = waiting.popleft()
        try:
            effects += _send_user_event(state, request, now)
        except (RefusedError, UsageError) as exc:
            effects.append(RequestRejected.caused_by(request.request_id, exc))
    if waiting:
        effects.append(after(state.config.gossip_interval, _send_waiting_events))
    return effects


def _may_send_event(state: MembershipState, now: float) -> bool:
    """Return whether another event, and the earlier ones, would reach every member."""
    if state.members.live_count == 1:
        return True
    if not state.serf.events.is_synced:
        # This node's clock may be so far behind that the others would ignore the event.
        return False
    bytes_per_round = state.config.gossip_nodes * state.broadcasts.max_message_bytes
    if state.broadcasts.events.local_bytes >= bytes_per_round:
        return False

    # A suspect may only be paused, in which case it lacks the events since then.
    suspects = state.members.suspects.values()
    reachable_at = min((member.changed_at for member in suspects), default=now)
    settled_at = reachable_at - REPAIR_PERIODS * state.config.probe_interval
    expiring = state.serf.event_clock.value - REPAIR_WINDOW
    return not any(
        ltime <= expiring and sent_at > settled_at
        for ltime, sent_at in state.serf.event_sent_at.values()
    )


def _send_user_event(
    state: MembershipState, request: events.UserEventRequest, now: float
) -> list[Effect]:
    if state.leave_phase is not LeavePhase.STAYING:
        raise UsageError("the event was not sent, because this member is leaving")
    event, body = _build_event(state, request)
    effects = _handle_user_event(state, event, body, now, is_local=True)
    request_id = request.request_id
    was_delivered = any(isinstance(effect, Notify) for effect in effects)
    if was_delivered:
        return [*effects, RequestCompleted(request_id=request_id, result=event.ltime)]
    reason = "too many recent events; try again later"
    return [*effects, RequestRejected(request_id=request_id, reason=reason)]


def _build_event(
    state: MembershipState, request: events.UserEventRequest
) -> tuple[UserEventMessage, bytes]:
    """Return an event with the next Lamport time, and its encoding."""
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
    return event, body


def _handle_gossiped_event(
    state: MembershipState, event: UserEventMessage, body: bytes, now: float
) -> list[Effect]:
    if not state.serf.events.is_synced:
        # If the event is new, a later push/pull delivers it.
        return []
    return _handle_user_event(state, event, body, now)


def _handle_user_event(
    state: MembershipState,
    event: UserEventMessage,
    body: bytes | None,
    now: float,
    age: float = 0.0,
    *,
    is_local: bool = False,
) -> list[Effect]:
    """
    Buffer a new user event, and deliver it unless it predates this node's start.

    Args:
        state: The membership state.
        event: The event.
        body: The encoded event to gossip, or None if it came from a push/pull.
        now: The current time in seconds.
        age: The seconds since the event was sent, as far as this node knows.
        is_local: Whether this node is the sender.
    """
    clock = state.serf.event_clock
    seen = state.serf.events
    if event.ltime > clock.limit:
        return [Count("dropped.ltime")]
    effects = clock.witness(event.ltime)

    # As in Serf, an empty payload is the same as none.
    content = (event.name, event.payload or None)
    if not seen.is_new(event.ltime, content):
        return effects
    payload = event.payload or b""
    size = EVENT_OVERHEAD_BYTES + text_size(event.name) + len(payload)
    if size > MAX_SINGLE_EVENT_BYTES or not seen.add(event.ltime, content, size):
        return [*effects, Count("dropped.event_limit")]

    state.serf.event_turnover += max(1, event.ltime - seen.newest)
    state.serf.event_repairs_due = EVENT_REPAIRS
    effects += seen.advance(event.ltime)
    sent_at = now - age
    _record_sent_at(state, event.ltime, sent_at)
    is_missed = body is None and sent_at < state.serf.started_at
    if is_missed and not state.local_node.replay_events:
        return [*effects, Count("events.missed")]
    # With no other live member, the event would stay queued until one returns, and
    # would then look new to that member.
    if body is not None and state.members.live_count > 1:
        queue = state.broadcasts.events
        effects += state.broadcasts.put(queue, user_message(body), is_local=is_local)
    received = events.UserEventReceived(
        ltime=event.ltime,
        name=event.name,
        payload=payload,
        coalesce=event.coalesce,
        forwardable=_forwardable(state, event, body, age),
    )
    return [*effects, Notify(received)]


def _forwardable(
    state: MembershipState, event: UserEventMessage, body: bytes | None, age: float
) -> bytes | None:
    if body is None:
        # An age of 0 is unknown, because the push/pull came from a Serf agent.
        if not 0 < age <= MAX_FORWARDED_AGE:
            return None
        body = wire.encode_serf(event)
    message = user_message(body)
    return message if state.broadcasts.fits(message) else None


def _record_sent_at(state: MembershipState, ltime: int, sent_at: float) -> None:
    slot = ltime % wire.EVENT_SLOTS
    recorded_ltime, recorded_at = state.serf.event_sent_at.get(slot, (ltime, inf))
    if recorded_ltime == ltime:
        sent_at = min(sent_at, recorded_at)
    state.serf.event_sent_at[slot] = (ltime, sent_at)


# --- Push/pull: the equivalents of Serf's LocalState and MergeRemoteState -------------


def local_state(state: MembershipState, now: float) -> bytes:
    """
    Encode Serf's part of a push/pull: clocks, intents and recent events.

    Members that are about to leave have a field of their own. Serf treats any listed
    member that has not left as having joined at the listed time. It would then ignore
    the real leave intent, which has the same time, and report the departure as a
    failure. Members that are rejoining are omitted, or their join would pass for a
    leave.

    A member that sent its own leave message is listed as left even if its intent was
    lost.
    """
    members = [
        member
        for member in state.members
        if (member.status_ltime or member.in_table) and not member.is_rejoining
    ]
    del members[MAX_NODES:]
    serf_state = wire.SerfState(
        ltime=state.serf.clock.value,
        status_ltimes={
            each.name: each.status_ltime for each in members if not each.is_leaving
        },
        leaving_ltimes={
            each.name: each.status_ltime for each in members if each.is_leaving
        },
        left_members=tuple(
            member.name for member in members if member.status is Status.LEFT
        ),
        event_ltime=state.serf.event_clock.value,
        events=_event_slots(state, now),
        query_ltime=state.serf.query_clock.value,
        is_gossipchat=True,
        voucher=state.local.name if state.may_vouch(now) else NO_NAME,
    )
    return wire.encode_serf(serf_state)


def merge_remote_state(
    state: MembershipState, user_state: bytes, *, is_new_cluster: bool
) -> Iterator[Step]:
    """
    Yield the steps that merge another node's clocks, intents and events.

    Args:
        state: The membership state.
        user_state: Serf's part of the other node's push/pull.
        is_new_cluster: Whether this node is joining a cluster that does not know it.
    """
    remote = wire.decode_as(wire.SerfState, user_state)
    if remote is None:
        if user_state:
            yield lambda now: [Count("dropped.user_state")]
        return
    yield partial(_merge_clocks, state, remote)
    for drains in batched(remote.leaving_ltimes.items(), MESSAGES_PER_STEP):
        yield partial(_merge_drains, state, drains)
    for intents in batched(_implied_intents(remote), MESSAGES_PER_STEP):
        yield partial(_merge_intents, state, intents)

    is_agent = not remote.is_gossipchat
    is_first_agent = is_agent and not state.serf.has_synced_with_agent
    if is_agent:
        state.serf.has_synced_with_agent = True
    aged_events = _aged_events(remote, all_are_old=is_new_cluster or is_first_agent)
    for step_events in batched(aged_events, MESSAGES_PER_STEP):
        yield partial(_merge_events, state, step_events)


def _event_slots(state: MembershipState, now: float) -> tuple[wire.EventsAt, ...]:
    """
    Return the recent user events for a push/pull, grouped by Lamport time.

    The first group always has the latest Lamport time seen, even if it contains no
    events. A node that joins through this one uses that time to ignore older events.
    """
    slots = list(_recent_events(state, now))
    newest = state.serf.events.newest
    if slots and slots[0].ltime == newest:
        return tuple(slots)
    marker = wire.EventsAt(ltime=newest, events=(), age_ms=MIN_AGE_MS)
    others = [slot for slot in slots if (newest - slot.ltime) % wire.EVENT_SLOTS]
    return (marker, *others)


def _recent_events(state: MembershipState, now: float) -> Iterator[wire.EventsAt]:
    """Yield buffered events, newest first, up to the number that receivers accept."""
    total = 0
    for ltime, contents in sorted(state.serf.events.slots.values(), reverse=True):
        total += len(contents)
        if total > wire.MAX_EVENTS:
            return
        if contents:
            _, sent_at = state.serf.event_sent_at[ltime % wire.EVENT_SLOTS]
            age_ms = min(max(1000 * (now - sent_at), MIN_AGE_MS), wire.MAX_AGE_MS)
            yield wire.EventsAt(ltime=ltime, events=tuple(contents), age_ms=int(age_ms))


def _merge_clocks(
    state: MembershipState, remote: wire.SerfState, now: float
) -> list[Effect]:
    # A push/pull carries each clock's next time, so the last time used is one less.
    serf = state.serf
    effects = serf.clock.witness(remote.ltime - 1)
    effects += serf.event_clock.witness(remote.event_ltime - 1)

    # A starting node ignores events up to the remote node's newest one. The remote
    # clock would be the wrong cutoff: it jumps ahead on a restart, and members that
    # have not seen the jump still send new events with earlier times.
    event_times = [slot.ltime for slot in remote.events]
    last_event_time = max(event_times, default=remote.event_ltime - 1)
    if state.local_node.replay_events:
        last_event_time = 0
    if last_event_time < serf.event_clock.limit:
        # Our own next event must be above the cutoff.
        effects += serf.event_clock.witness(last_event_time)
        effects += serf.events.sync(cutoff=last_event_time)

    last_query_time = remote.query_ltime - 1
    if last_query_time > serf.query_clock.limit:
        return [*effects, Count("dropped.ltime")]
    effects += serf.query_clock.witness(last_query_time)
    return effects + serf.queries.sync(cutoff=last_query_time)


def _implied_intents(remote: wire.SerfState) -> Iterator[wire.Intent]:
    """Yield the join and leave intents that another node's push/pull state implies."""
    left = dict.fromkeys(remote.left_members)
    for name in left:
        yield LeaveIntent(ltime=remote.status_ltimes.get(name, 0), node=name)
    for name, ltime in remote.status_ltimes.items():
        if name not in left:
            yield JoinIntent(ltime=ltime, node=name)


def _aged_events(remote: wire.SerfState, *, all_are_old: bool) -> Iterator[_AgedEvent]:
    for slot in sorted(remote.events, key=lambda slot: slot.ltime):
        age = inf if all_are_old else slot.age_ms / 1000
        for event_name, payload in slot.events:
            event = UserEventMessage(
                ltime=slot.ltime, name=event_name, payload=payload, coalesce=False
            )
            yield event, age


def _merge_intents(
    state: MembershipState, intents: Iterable[wire.Intent], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    for intent in intents:
        if intent.node:
            effects += merge_intent(state, intent, now)
    return effects


def _merge_drains(
    state: MembershipState, drains: Iterable[tuple[NodeName, int]], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    for name, ltime in drains:
        if name:
            effects += merge_drain(state, LeaveIntent(ltime=ltime, node=name), now)
    return effects


def _merge_events(
    state: MembershipState, aged_events: Iterable[_AgedEvent], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    for event, age in aged_events:
        effects += _handle_user_event(state, event, body=None, now=now, age=age)
    return effects
