"""
Serf's layer on top of memberlist: who handles which message and request; user events;
and Serf's half of a push/pull. Its messages travel as memberlist's user messages.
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
from gossipchat.membership.serf.intents import hear_intent
from gossipchat.membership.state import MembershipState
from gossipchat.types import Address, NodeName, batched
from gossipchat.wire import serf as wire
from gossipchat.wire.memberlist import MAX_NODES
from gossipchat.wire.serf import JoinIntent, LeaveIntent, UserEventMessage, user_message

EVENT_BYTES = 64
"""What an event costs beside its name and payload, roughly."""
CHUNK = 64
"""Names or events of another's state that are one step; a tenth of a millisecond."""


def hear(
    state: MembershipState, body: bytes, source: Address, now: float
) -> list[Effect]:
    """A message of Serf's came from *source*. What is passed on goes byte for byte."""
    try:
        message = wire.decode_serf(body)
    except DecodeError:
        return [Count("dropped.serf")]
    match message:
        case JoinIntent() | LeaveIntent():
            return hear_intent(state, message, body, now)
        case UserEventMessage():
            return _hear_event(state, message, body)
        case wire.Query():
            return queries.hear_query(state, message, body, now)
        case wire.QueryResponse():
            return queries.hear_response(state, message, source)
        case wire.Relay(asker, _, inner):
            if not state.broadcasts.fits(response := user_message(inner)):
                return [Count("dropped.too-long")]
            return [events.SendPacket(state.local_node.reached_at(asker), (response,))]
    return []


def carry_out(
    state: MembershipState, request: events.SerfRequest, now: float
) -> list[Effect]:
    """What this node's own people ask of the cluster, or a sentence why not."""
    match request:
        case events.KeyTaskDone():
            return queries.key_task_done(state, request)
        case events.LocalQueryResponse(query, payload):
            return queries.program_answered(state, query, payload, now)
    try:
        match request:
            case events.UserEventRequest():
                return _tell_event(state, request)
            case events.QueryRequest():
                return queries.ask_programs(state, request, now)
            case events.KeysRequest():
                return queries.ask_for_keys(state, request, now)
            case events.ReachabilityRequest():
                return queries.ask_for_acks(state, request, now)
            case events.TagsRequest(ask, put, drop):
                effects = change_tags(state, put, drop)
                return [*effects, RequestCompleted(ask, dict(state.local.tags))]
    except UsageError as mistake:
        return [RequestRejected(request.request_id, str(mistake))]
    return []


def estimate_rtt(state: MembershipState, one: str, other: str) -> float:
    """Seconds between two members, by their coordinates. Raises Refused without."""
    places = []
    for name in (one, other):
        if (entry := state.members.get(NodeName(name))) is None:
            raise RefusedError(f"nobody here is called {name}")
        place = state.coordinates.local if entry is state.local else entry.coordinate
        if place is None:
            why = "members tell theirs when they are pinged, one each second"
            raise RefusedError(f"{name} has told no coordinate yet: {why}")
        places.append(place)
    return distance(*places)


# --- user events: each is heard and passed on once, and kept for joiners --------------


def _tell_event(state: MembershipState, asked: events.UserEventRequest) -> list[Effect]:
    if not asked.name:
        raise UsageError("an event needs a name")
    ltime = state.serf.event_clock.value
    event = UserEventMessage(ltime, asked.name, asked.payload or None, asked.coalesce)
    body = wire.encode_serf(event)
    size, most = len(user_message(body)), state.broadcasts.longest
    if size > most:
        raise UsageError(
            f"the event takes {size} bytes, name and payload included, but {most} is"
            " the most that fits one packet"
        )
    told = state.serf.events.begin_after(0) + _hear_event(state, event, body)
    if any(isinstance(effect, Notify) for effect in told):
        return [*told, RequestCompleted(asked.request_id, ltime)]
    return [
        *told,
        RequestRejected(asked.request_id, "too many events are being told: wait"),
    ]


def _hear_event(
    state: MembershipState, event: UserEventMessage, body: bytes | None
) -> list[Effect]:
    clock, ring = state.serf.event_clock, state.serf.events
    if event.ltime > clock.latest:
        return [Count("dropped.ltime")]
    effects = clock.witness(event.ltime)
    said, payload = (event.name, event.payload), event.payload or b""
    if not ring.is_news(event.ltime, said):
        return effects
    if not ring.keep(event.ltime, said, EVENT_BYTES + len(event.name) + len(payload)):
        return [*effects, Count("dropped.event_limit")]
    effects += ring.advance(event.ltime)
    if body is not None:
        effects += state.broadcasts.put(state.broadcasts.events, user_message(body))
    heard = events.UserEventReceived(event.ltime, event.name, payload, event.coalesce)
    return [*effects, Notify(heard)]


# --- push/pull: memberlist's ``LocalState`` and ``MergeRemoteState`` ------------------


def local_state(state: MembershipState) -> bytes:
    """
    The user state of a push/pull: the times of all intents, who left, recent events.

    Who is about to leave is left out: whoever finds a member here that is not among
    those that left takes it for a join at that time, believes the leave's own message
    no more (it is no later), and shows a failure in the end. Serf does so. Who left by
    its own word has left, though its intent was lost.
    """
    told = [
        entry
        for entry in state.members
        if (entry.status_ltime or entry.in_table)
        and entry.serf_status is not SerfStatus.LEAVING
    ][:MAX_NODES]
    recent, room = [], wire.MAX_EVENTS  # with more, receivers would refuse all of this
    for ltime, said in sorted(state.serf.events.slots.values(), reverse=True):
        if said and (room := room - len(said)) >= 0:
            recent.append(wire.EventsAt(ltime, tuple(said)))
    ours = wire.SerfState(
        ltime=state.serf.clock.value,
        status_ltimes={entry.name: entry.status_ltime for entry in told},
        left_members=tuple(entry.name for entry in told if entry.status is Status.LEFT),
        event_ltime=state.serf.event_clock.value,
        events=tuple(recent),
        query_ltime=state.serf.query_clock.value,
    )
    return wire.encode_serf(ours)


def merge_remote_state(state: MembershipState, user_state: bytes) -> Iterator[Step]:
    """Another's user state came: learn its times, intents and events, bit by bit."""
    if theirs := wire.decode_as(wire.SerfState, user_state):
        yield partial(_merge_clocks, state, theirs)
        for implied in batched(_implied_by(theirs), CHUNK):
            yield partial(_merge, state, implied)
    elif user_state:
        yield lambda now: [Count("dropped.user_state")]


def _merge_clocks(
    state: MembershipState, theirs: wire.SerfState, now: float
) -> list[Effect]:
    """They tell the time that comes next, not the last one that was."""
    ours, last_query = state.serf, theirs.query_ltime - 1
    effects = ours.clock.witness(theirs.ltime - 1)
    effects += ours.event_clock.witness(theirs.event_ltime - 1)
    # A new node's past ends with their newest event, not at their clock: that leaps at
    # a restart, and who has not met it since says new events at earlier times.
    last_event = max((at.ltime for at in theirs.events), default=theirs.event_ltime - 1)
    if last_event < ours.event_clock.latest:
        effects += ours.events.begin_after(last_event)
    if last_query > ours.query_clock.latest:
        return [*effects, Count("dropped.ltime")]
    effects += ours.query_clock.witness(last_query)
    return effects + ours.queries.begin_after(last_query)


Implied = LeaveIntent | JoinIntent | UserEventMessage


def _implied_by(theirs: wire.SerfState) -> Iterator[Implied]:
    left = dict.fromkeys(theirs.left_members)
    for name in left:  # it did so after the last that was heard of it
        yield LeaveIntent(theirs.status_ltimes.get(name, 0) + 1, name)
    for name, ltime in theirs.status_ltimes.items():
        if name not in left:
            yield JoinIntent(ltime, name)
    for at in sorted(theirs.events, key=lambda at: at.ltime):
        for event, payload in at.events:
            yield UserEventMessage(at.ltime, event, payload, coalesce=False)


def _merge(state: MembershipState, told: Iterable[Implied], now: float) -> list[Effect]:
    effects: list[Effect] = []
    for message in told:
        if isinstance(message, UserEventMessage):
            effects += _hear_event(state, message, None)
        elif message.node:
            effects += hear_intent(state, message, None, now)
    return effects
