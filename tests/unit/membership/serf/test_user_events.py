"""Serf's user events: heard and passed on once, kept for joiners; and their clock."""

import pytest
from msgspec.structs import replace

from gossipchat.membership.events import PersistCounter, UserEventReceived
from gossipchat.membership.serf.serf import local_state
from gossipchat.membership.serf.state import (
    CLOCK_RESERVE,
    MIN_LTIME_LIMIT,
    LamportClock,
)
from gossipchat.wire import serf as wire
from gossipchat.wire.serf import EventsAt, SerfState, UserEventMessage
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, Driven


def event(at: int, payload: bytes | None = b"x", name: str = "e") -> UserEventMessage:
    return UserEventMessage(at, name, payload, coalesce=True)


def heard(node: Driven, *said: UserEventMessage) -> list[int]:
    effects = node.hear(*map(b.serf, said))
    return [each.ltime for each in effects.notified(UserEventReceived)]


def kept(node: Driven) -> SerfState:
    state = wire.decode_as(SerfState, local_state(node.membership.state))
    assert state is not None
    return state


def swap(node: Driven, theirs: SerfState) -> None:
    node.push(state=wire.encode_serf(theirs))


@pytest.mark.parametrize(
    ("said", "news", "ring"),
    [
        ([event(5), event(6), event(5)], [5, 6], [5, 6]),
        ([event(5), event(5, name="f"), event(5, None), event(5, b"")], [5] * 4, [5]),
        ([event(1000), event(487), event(488), event(489)], [1000, 489], [1000, 489]),
        ([event(5), event(5 + 512), event(5)], [5, 517], [517]),
        ([event(2**63), event(MIN_LTIME_LIMIT + 1), event(1)], [1], [1]),
    ],
)
def test_what_is_news_is_heard_passed_on_and_kept(
    said: list[UserEventMessage], news: list[int], ring: list[int]
) -> None:
    node = b.idle(BOB)
    assert heard(node, *said) == news
    passed_on = set(node.advance(5).serf_sent(UserEventMessage))
    assert passed_on == {each for each in said if each.ltime in news}
    assert [at.ltime for at in kept(node).events] == ring
    assert kept(node).event_ltime == max(news) + 1
    stored = {c.what: c.value for c in node.effects.of(PersistCounter)}
    assert stored["event-heard"] == max(news)


def test_what_a_push_pull_brings_or_no_packet_takes_is_kept_but_not_passed_on() -> None:
    node = b.idle(BOB)
    swap(node, SerfState(1, events=(EventsAt(5, (("e", b"x"),)),)))
    assert heard(node, event(5), event(6, bytes(1400))) == [6]
    assert len(kept(node).events) == 2
    assert not node.membership.state.broadcasts.events


def test_the_ring_is_bounded_in_bytes() -> None:
    """For each time, and in all; and room comes back when slots are reused."""
    node, big = b.idle(), bytes(9_000)
    assert heard(node, *(event(1, big, name) for name in "abcde")) == [1, 1, 1]
    node.membership.state.serf.events.limit = 100_000
    assert heard(node, *(event(ltime, big) for ltime in range(2, 15)))[-1] == 9
    assert set(node.effects.counted()) == {"dropped.event_limit"}
    assert heard(node, event(513, big)) == [513]


def test_after_a_flood_of_events_our_state_can_still_be_read() -> None:
    """A newcomer that can't read it would never hear an event or a query."""
    node = b.idle()
    for number in range(17):
        said = tuple(EventsAt(at, ((f"e{number}", None),)) for at in range(1, 513))
        swap(node, SerfState(1, events=said))
    node.advance(0)
    assert {at.ltime for at in kept(node).events} == set(range(32, 513))


@pytest.mark.parametrize(
    ("last_life", "theirs", "first"),
    [(5, (), 6), (None, (), 100), (None, (EventsAt(2, (("e", b"x"),)),), 3)],
)
def test_what_was_said_before_a_node_came_or_started_is_not_heard(
    last_life: int | None, theirs: tuple[EventsAt, ...], first: int
) -> None:
    """A newcomer's past ends with the newest event: a clock leaps at a restart."""
    node = Driven(b.quiet(), b.myself(last_life)).start()
    assert not heard(node, event(1))
    for clock in (100, 200):
        swap(node, SerfState(1, event_ltime=clock, events=theirs))
    assert heard(node, event(first - 1), event(first)) == [first]


def test_the_latest_time_that_is_taken_goes_on_with_the_time_of_day() -> None:
    node = Driven(b.quiet(), replace(b.myself(), started_ms=MIN_LTIME_LIMIT)).start()
    assert not heard(node, event(MIN_LTIME_LIMIT + 1000))
    node.advance(5)
    assert heard(node, event(MIN_LTIME_LIMIT + 1000))


def test_the_disk_is_told_long_before_a_time_is_used_and_then_seldom() -> None:
    clock, stored = LamportClock("clock", 1), []
    for seen in range(10 * CLOCK_RESERVE):
        stored += b.Effects(clock.witness(seen)).of(PersistCounter)
        assert seen + 1 == clock.value <= stored[-1].value - CLOCK_RESERVE // 2
    assert len(stored) <= 21
