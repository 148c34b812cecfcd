"""Tests for delivering, deduplicating and buffering Serf's user events."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.effects import LeaveRequest, RequestCompleted, RequestRejected
from gossipchat.cluster.membership.core.serf_state import (
    CLOCK_RESERVE,
    MIN_LTIME_LIMIT,
    LamportClock,
)
from gossipchat.cluster.membership.events import (
    PersistCounter,
    UserEventReceived,
    UserEventRequest,
)
from gossipchat.cluster.membership.serf.serf import MAX_WAITING_EVENTS, local_state
from gossipchat.cluster.wire.serf import (
    EventsAt,
    SerfState,
    UserEventMessage,
    decode_as,
    encode_serf,
    user_message,
)
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, Harness


def event(
    ltime: int, payload: bytes | None = b"x", name: str = "e"
) -> UserEventMessage:
    return UserEventMessage(ltime=ltime, name=name, payload=payload, coalesce=True)


def delivered(node: Harness, *messages: UserEventMessage) -> list[int]:
    """Send events to the node, and return the Lamport times of those delivered."""
    effects = node.receive(*map(b.serf, messages))
    return [received.ltime for received in effects.notified(UserEventReceived)]


def serf_state_of(node: Harness) -> SerfState:
    state = decode_as(SerfState, local_state(node.membership.state, node.now))
    assert state is not None
    return state


def push_serf_state(node: Harness, remote: SerfState) -> None:
    node.receive_push_pull(user_state=encode_serf(remote))


@pytest.mark.parametrize(
    ("messages", "delivered_times", "buffered_times"),
    [
        pytest.param([event(5), event(6), event(5)], [5, 6], [5, 6], id="duplicate"),
        pytest.param(
            [event(5), event(5, name="f"), event(5, None)],
            [5] * 3,
            [5],
            id="same-time-different-content",
        ),
        pytest.param(
            [event(1000), event(487), event(488), event(489)],
            [1000, 489],
            [1000, 489],
            id="older-than-the-window",
        ),
        pytest.param(
            [event(5), event(5 + 512), event(5)], [5, 517], [517], id="slot-reused"
        ),
        pytest.param(
            [event(2**63), event(MIN_LTIME_LIMIT + 1), event(1)],
            [1],
            [1],
            id="too-far-ahead",
        ),
    ],
)
def test_only_new_events_are_delivered_gossiped_and_buffered(
    messages: list[UserEventMessage],
    delivered_times: list[int],
    buffered_times: list[int],
) -> None:
    node = b.idle_node(BOB)

    assert delivered(node, *messages) == delivered_times

    gossiped = set(node.advance(5).serf_sent(UserEventMessage))
    assert gossiped == {
        message for message in messages if message.ltime in delivered_times
    }
    state = serf_state_of(node)
    assert [slot.ltime for slot in state.events] == buffered_times
    assert state.event_ltime == max(delivered_times) + 1
    counters = {
        counter.what: counter.value for counter in node.effects.of(PersistCounter)
    }
    assert counters["event-heard"] == max(delivered_times)


def test_event_with_an_empty_payload_is_a_duplicate_of_one_without_a_payload() -> None:
    assert delivered(b.idle_node(BOB), event(5, b""), event(5, None)) == [5]


def test_oversized_events_and_events_from_a_push_pull_are_buffered_not_gossiped() -> (
    None
):
    node = b.idle_node(BOB)
    push_serf_state(node, SerfState(ltime=1, events=(EventsAt(5, (("e", b"x"),)),)))

    assert delivered(node, event(5), event(6, bytes(1400))) == [6]

    assert len(serf_state_of(node).events) == 2
    assert not node.membership.state.broadcasts.events


@pytest.mark.parametrize(
    ("age_ms", "payload", "is_forwardable"),
    [
        pytest.param(500, b"x", True, id="recent"),
        pytest.param(30_000, b"x", False, id="old"),
        pytest.param(0, b"x", False, id="unknown-age"),
        pytest.param(500, bytes(1400), False, id="too-large"),
    ],
)
def test_event_from_a_push_pull_is_forwardable_only_if_it_is_recent_and_small(
    age_ms: int, payload: bytes, is_forwardable: bool
) -> None:
    node = b.idle_node(BOB)
    node.advance(60)
    slot = EventsAt(5, (("e", payload),), age_ms=age_ms)

    push_serf_state(node, SerfState(ltime=1, events=(slot,), is_gossipchat=True))

    (received,) = node.effects.notified(UserEventReceived)
    message = user_message(encode_serf(replace(event(5, payload), coalesce=False)))
    assert received.forwardable == (message if is_forwardable else None)


def test_event_buffer_limits_the_events_with_the_same_lamport_time() -> None:
    node = b.idle_node()

    assert len(delivered(node, *(event(1, name=str(n)) for n in range(600)))) == 512
    assert set(node.effects.counters()) == {"dropped.event_limit"}


def test_full_event_buffer_evicts_old_events_and_does_not_deliver_them_again() -> None:
    node = b.idle_node()
    ring = node.membership.state.serf.events
    ring.limit = 100_000
    messages = [event(ltime, bytes(9_000)) for ltime in range(1, 15)]

    assert delivered(node, *messages) == list(range(1, 15))
    assert ring.size <= ring.limit
    assert delivered(node, *messages) == []


@pytest.mark.full
def test_burst_of_local_events_waits_and_is_refused_beyond_a_limit() -> None:
    node = b.idle_node(BOB)

    for number in range(MAX_WAITING_EVENTS + 10):
        node.handle(UserEventRequest(number, "e", bytes(1000)))

    accepted = len(node.effects.of(RequestCompleted))
    rejections = node.effects.of(RequestRejected)
    assert 0 < accepted < 10
    assert len(rejections) == 10 - accepted
    assert "waiting to be sent" in rejections[0].reason
    assert node.advance(5).of(RequestCompleted)


def test_local_event_waits_until_the_node_has_learned_the_clusters_clock() -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, synced=False)
    node.handle(UserEventRequest(1, "e", b""))
    assert not node.effects.of(RequestCompleted)

    push_serf_state(node, SerfState(ltime=1, event_ltime=900))
    node.advance(1)

    assert node.effects.of(RequestCompleted) == [RequestCompleted(1, 900)]


def test_waiting_events_are_rejected_when_the_node_leaves() -> None:
    node = b.idle_node(BOB)
    for number in range(6):
        node.handle(UserEventRequest(number, "e", bytes(1000)))
    waiting = 6 - len(node.effects.of(RequestCompleted))

    node.handle(LeaveRequest())
    rejections = node.advance(5).of(RequestRejected)

    assert len(rejections) == waiting > 0
    assert all("this member is leaving" in each.reason for each in rejections)


def test_local_event_that_does_not_fit_in_the_buffer_is_rejected() -> None:
    node = b.idle_node(BOB)
    node.membership.state.serf.events.limit = 100

    (rejection,) = node.handle(UserEventRequest(1, "e", bytes(200))).of(RequestRejected)

    assert "too many recent events" in rejection.reason
    assert not node.advance(5).serf_sent(UserEventMessage)


@pytest.mark.full
def test_serf_state_omits_the_oldest_events_after_a_flood_of_events() -> None:
    """
    The state must stay small enough to decode, because a new node that cannot decode it
    would never accept events or queries.
    """
    node = b.idle_node()
    for number in range(17):
        slots = tuple(
            EventsAt(ltime, ((f"e{number}", None),)) for ltime in range(1, 513)
        )
        push_serf_state(node, SerfState(ltime=1, events=slots))
    node.advance(0)

    assert {slot.ltime for slot in serf_state_of(node).events} == set(range(32, 513))


@pytest.mark.parametrize(
    ("last_seen_ltime", "remote_events", "first_delivered"),
    [
        pytest.param(5, (), 100, id="restarted-and-seed-has-no-events"),
        pytest.param(5, (EventsAt(9, ()),), 10, id="restarted-and-seed-is-ahead"),
        pytest.param(5, (EventsAt(2, ()),), 6, id="restarted-and-seed-is-behind"),
        pytest.param(None, (), 100, id="new-and-seed-has-no-events"),
        pytest.param(
            None, (EventsAt(2, (("e", b"x"),)),), 3, id="new-and-seed-has-events"
        ),
    ],
)
def test_events_from_before_the_node_joined_or_restarted_are_not_delivered(
    last_seen_ltime: int | None,
    remote_events: tuple[EventsAt, ...],
    first_delivered: int,
) -> None:
    """
    The cutoff is the seed's newest event rather than the seed's clock, because the
    clock jumps ahead when the seed restarts.
    """
    node = Harness(b.quiet_config(), local=b.local_node(last_seen_ltime))
    node.start(synced=False)
    assert not delivered(node, event(7))

    for clock in (100, 200):
        push_serf_state(
            node, SerfState(ltime=1, event_ltime=clock, events=remote_events)
        )

    times = delivered(node, event(first_delivered - 1), event(first_delivered))
    assert times == [first_delivered]


def test_only_events_sent_since_the_node_started_are_delivered_by_a_push_pull() -> None:
    node = b.idle_node(BOB)
    slots = (
        EventsAt(5, (("missed", None),), age_ms=13_000),
        EventsAt(6, (("lost", None),), age_ms=11_000),
    )

    push_serf_state(node, SerfState(ltime=1, events=slots, is_gossipchat=True))

    received = node.effects.notified(UserEventReceived)
    assert [event.name for event in received] == ["lost"]
    assert not delivered(node, event(5, None, "missed"))
    node.advance(2)
    ages = [slot.age_ms for slot in serf_state_of(node).events]
    assert ages == pytest.approx([15_000, 13_000], abs=1)


def test_user_events_in_the_first_push_pull_with_a_serf_agent_are_not_delivered() -> (
    None
):
    """
    Events in later push/pulls are delivered. An earlier push/pull with a gossipchat
    node that has also just restarted does not count as the first.
    """
    node = Harness(b.quiet_config()).start(synced=False)
    push_serf_state(node, SerfState(ltime=1, is_gossipchat=True))

    for ltime, name in [(5, "missed"), (6, "lost")]:
        slot = EventsAt(ltime, ((name, None),))
        push_serf_state(node, SerfState(ltime=1, events=(slot,)))

    received = node.effects.notified(UserEventReceived)
    assert [event.name for event in received] == ["lost"]


def test_node_that_knows_members_only_from_gossip_starts_a_push_pull() -> None:
    config = b.quiet_config()
    node = Harness(config, auto_ack=True).start(BOB, synced=False)

    effects = node.advance(config.probe_interval)

    assert "push_pulls.catch_up" in effects.counters()


def test_highest_accepted_lamport_time_advances_with_the_wall_clock() -> None:
    local = replace(b.local_node(), started_ms=MIN_LTIME_LIMIT)
    node = Harness(b.quiet_config(), local=local).start()
    assert not delivered(node, event(MIN_LTIME_LIMIT + 1000))

    node.advance(5)

    assert delivered(node, event(MIN_LTIME_LIMIT + 1000))


def test_lamport_clock_reserves_values_in_advance_to_limit_disk_writes() -> None:
    clock = LamportClock(counter="clock", value=1)
    writes: list[PersistCounter] = []

    for ltime in range(10 * CLOCK_RESERVE):
        writes += b.Effects(clock.witness(ltime)).of(PersistCounter)
        assert clock.value == ltime + 1
        assert clock.value <= writes[-1].value - CLOCK_RESERVE // 2

    assert len(writes) <= 21
