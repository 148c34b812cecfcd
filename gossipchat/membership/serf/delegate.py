"""
Serf's half of a push/pull: the times of all intents, who left, and recent events.

The names are memberlist's, whose ``Delegate`` has ``LocalState`` and
``MergeRemoteState``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from gossipchat.effects import Count
from gossipchat.errors import DecodeError
from gossipchat.membership.events import Effect, Status
from gossipchat.membership.members import SerfStatus
from gossipchat.membership.pacing import Step, batched
from gossipchat.membership.serf import queries
from gossipchat.membership.serf.intents import hear_intent
from gossipchat.membership.state import MembershipState
from gossipchat.types import NodeName
from gossipchat.wire.serf import (
    EventsAt,
    JoinIntent,
    LeaveIntent,
    SerfState,
    UserEventMessage,
    decode_serf,
    encode_serf,
)

CHUNK = 64
"""Names or events of another's state that are one step; a tenth of a millisecond."""


def local_state(state: MembershipState) -> bytes:
    """
    The user state of a push/pull.

    Who is about to leave is left out: whoever finds a member here that is not among
    those that left takes it for a join at that time, believes the leave's own message
    no more (it is no later), and shows a failure in the end. Serf does so. Who left by
    its own word has left, though its intent was lost.
    """
    told = [
        entry
        for entry in state.members
        if (entry.status_ltime or entry.listed)
        and entry.serf_status is not SerfStatus.LEAVING
    ]
    left = tuple(entry.name for entry in told if entry.status is Status.LEFT)
    return encode_serf(
        SerfState(
            ltime=state.clock.value,
            status_ltimes={entry.name: entry.status_ltime for entry in told},
            left_members=left,
            event_ltime=state.user_events.clock.value,
            events=state.user_events.recent(),
            query_ltime=state.query_clock.value,
        )
    )


def merge_remote_state(state: MembershipState, user_state: bytes) -> Iterator[Step]:
    """The other half came: learn its times, intents and events, bit by bit."""
    if not user_state:
        return
    try:
        theirs = decode_serf(user_state)
    except DecodeError:
        theirs = None
    if not isinstance(theirs, SerfState):
        yield lambda now: [Count("dropped.user-state")]
        return
    yield partial(_merge_clocks, state, theirs)
    ltimes = theirs.status_ltimes
    left = dict.fromkeys(theirs.left_members)
    for names in batched(left, CHUNK):
        yield partial(_merge_left, state, names, ltimes)
    for names in batched((name for name in ltimes if name not in left), CHUNK):
        yield partial(_merge_joined, state, names, ltimes)
    for heard in batched(_oldest_first(theirs.events), CHUNK):
        yield partial(_merge_events, state, heard)


def _merge_clocks(
    state: MembershipState, theirs: SerfState, now: float
) -> list[Effect]:
    """They tell the stamp that comes next, not the last one that was."""
    return [
        *state.user_events.met(theirs),
        *state.clock.witness(theirs.ltime - 1),
        *state.user_events.clock.witness(theirs.event_ltime - 1),
        *queries.met(state, theirs.query_ltime - 1),
    ]


def _merge_left(
    state: MembershipState,
    names: Iterable[NodeName],
    ltimes: Mapping[NodeName, int],
    now: float,
) -> list[Effect]:
    """A member that left did so after the last that was heard of it."""
    effects: list[Effect] = []
    for name in names:
        ltime = ltimes.get(name, 0) + 1
        if name and not state.clock.refuses(ltime):
            effects += hear_intent(state, LeaveIntent(ltime, name), None, now)
    return effects


def _merge_joined(
    state: MembershipState,
    names: Iterable[NodeName],
    ltimes: Mapping[NodeName, int],
    now: float,
) -> list[Effect]:
    effects: list[Effect] = []
    for name in names:
        ltime, entry = ltimes[name], state.members.get(name)
        if entry is not None and ltime <= entry.status_ltime:
            continue  # nearly all, nearly always
        if name and not state.clock.refuses(ltime):
            effects += hear_intent(state, JoinIntent(ltime, name), None, now)
    return effects


def _merge_events(
    state: MembershipState, heard: Iterable[UserEventMessage], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    for event in heard:
        effects += state.user_events.hear(event, None)
    return effects


def _oldest_first(events: Iterable[EventsAt]) -> Iterator[UserEventMessage]:
    """Which is not the order of the ring."""
    for at in sorted(events, key=lambda at: at.ltime):
        for name, payload in at.events:
            yield UserEventMessage(at.ltime, name, payload, coalesce=False)
