"""Push/pull: when and with whom, what is swapped, and what is made of it."""

from functools import partial

import pytest

from gossipchat.effects import Count, HandlingFailed, Notify
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Effect, StreamFailed, StreamResponseReceived
from gossipchat.membership.pacing import MAX_WAITING_BYTES, STEPS_PER_SLICE, WorkQueue
from gossipchat.membership.push_pull import MAX_CATCH_UPS, run_periodic_push_pull
from gossipchat.types import NodeName
from gossipchat.wire import memberlist
from gossipchat.wire import serf as wire
from gossipchat.wire.memberlist import Ack, Err, Message, Ping, PushPull, State
from gossipchat.wire.serf import Coordinate, JoinIntent, SerfState, encode_serf
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect

SEED = b.address_of(BOB)


def join(node: Driven, answer: Message | None) -> b.Effects:
    """What follows at once from the seed's *answer*."""
    ((dial, told),) = node.feed(events.JoinClusterRequest(SEED)).pushed()
    assert (dial.to, dial.timeout, told.join) == (SEED, 10.0, True)
    failed = StreamFailed(dial.stream, "connection refused", True)
    return node.feed(StreamResponseReceived(dial.stream, answer) if answer else failed)


def answer_in(effects: b.Effects) -> PushPull:
    (answer,) = effects.of(events.RespondOnStream)
    assert isinstance(answer.message, PushPull)
    return answer.message


def test_a_join_is_told_when_all_its_members_are_known() -> None:
    """Then we say that we are here, and look again while that brings members."""
    node = Driven(b.quiet(), answered=True).start()
    effects = join(node, PushPull(True, tuple(map(b.listed, b.crowd(24)))))
    assert not effects.notified(events.Joined)
    assert node.advance(0).notified(events.Joined) == [events.Joined(SEED, 24)]
    assert len(node.membership.members()) == 25
    for _ in range(2):
        ((dial, _told),) = node.advance(1).pushed()
        node.feed(
            StreamResponseReceived(dial.stream, PushPull(False, (b.listed(EVE),)))
        )
    assert not node.advance(5).pushed()
    assert node.effects.serf_sent(JoinIntent)[0].node == ME


@pytest.mark.parametrize(
    ("answer", "says"),
    [
        (None, "connection refused"),
        (Err("wrong key"), "the seed rejected the join: wrong key"),
        (Ack(1), "the seed responded with Ack"),
        (
            PushPull(True, (b.listed(BOB, vsn="152244"),)),
            "the seed's cluster is incompatible",
        ),
    ],
)
def test_a_join_that_fails_says_why(answer: Message | None, says: str) -> None:
    node = Driven(b.quiet()).start()
    (failed,) = join(node, answer).notified(events.JoinFailed)
    assert says in failed.reason and node.status(BOB) is None


@pytest.mark.parametrize(
    ("others", "times"), [(1, 6), (31, 6), (32, 3), (63, 3), (64, 2)]
)
def test_exchanges_are_rarer_in_a_large_cluster(others: int, times: int) -> None:
    node = Driven(answered=True).start(*b.crowd(others))
    assert [told.join for _, told in node.advance(180).pushed()] == [False] * times


def test_the_answer_of_an_exchange_is_merged_and_told_to_all() -> None:
    node = Driven(answered=True).start(BOB)
    stream = node.advance(30).pushed()[0][0].stream
    assert node.feed(StreamFailed(stream, "timed out")) == []
    refused = node.feed(StreamResponseReceived(stream, Err("no")))
    assert refused.counted() == ["push_pulls.refused"]
    theirs = PushPull(False, (b.listed(EVE),), b"", rejected=2)
    assert node.feed(StreamResponseReceived(stream, theirs)).counted() == [
        "dropped.node_state"
    ]
    assert alive(EVE) in node.advance(1).sent(memberlist.Alive)


def test_a_stream_may_bring_a_ping_for_us_or_a_user_message_and_nothing_else() -> None:
    node, by_stream = Driven().start(BOB), partial(events.StreamReceived, "s", SEED)
    for name in (ME, NodeName("")):
        assert node.feed(by_stream(Ping(5, name))) == [
            events.RespondOnStream("s", Ack(5))
        ]
    assert not node.feed(by_stream(Ping(5, BOB))).of(events.RespondOnStream)
    node.feed(by_stream(b.serf(wire.LeaveIntent(3, BOB))))
    assert serf_state(node).ltime == 4
    for message in (Ack(1), Err("what?"), alive(EVE)):
        assert node.feed(by_stream(message)) == []
        assert node.feed(StreamResponseReceived("unknown", message)) == []


@pytest.mark.parametrize("joins", [True, False])
def test_the_answer_is_what_swim_listed_before(joins: bool) -> None:
    old = events.PersistMember(NodeName("old"), b.address_of("old"))
    node, theirs = (
        Driven(remembered=(old,)).start(BOB),
        PushPull(joins, (b.listed(EVE),)),
    )
    answer = answer_in(node.feed(events.StreamReceived("s", SEED, theirs)))
    us = b.listed(ME, meta=wire.encode_tags({"role": "test"}))
    assert answer.nodes == (us, b.listed(BOB))
    assert answer.join is joins
    assert set(serf_state(node).status_ltimes) == {ME, BOB, EVE}


@pytest.mark.parametrize("state", [State.SUSPECT, State.DEAD, State.LEFT])
def test_a_listed_goodbye_is_believed_and_a_death_is_our_suspicion(
    state: State,
) -> None:
    """Nothing is, of strangers and of who had a name before. Our own is refuted."""
    node = Driven(b.quiet()).start(BOB).meet(EVE)
    node.push(*(b.listed(name, state, 7) for name in (BOB, EVE, "joe")))
    assert node.effects.changes() == [
        (BOB, b.LEFT if state is State.LEFT else b.SUSPECT)
    ]
    assert {claim.by for claim in node.advance(0.5).sent(memberlist.Suspect)} <= {ME}
    node.push(b.listed(ME, state, 7, b.proven(ME)))
    assert (node.status(ME), node.incarnation(ME)) == (b.ALIVE, 8)


@pytest.mark.parametrize(
    ("state", "vsn", "faulty"),
    [
        (State.ALIVE, "152254", False),
        (State.ALIVE, "152244", True),
        (State.ALIVE, "353255", True),
        (State.LEFT, "152000", True),
        (State.SUSPECT, "352255", False),
        (State.SUSPECT, "156255", True),
    ],
)
def test_one_member_outside_the_versions_of_the_living_fails_all(
    state: State, vsn: str, faulty: bool
) -> None:
    """As in memberlist, the other side sees a normal answer. People are told once."""
    node = Driven().start()
    for _ in range(2):
        answer_in(node.push(b.listed(BOB), b.listed(EVE, state, vsn=vsn)))
    assert (node.status(BOB) is None) == len(node.effects.warnings()) == faulty


def test_news_is_taken_in_a_few_at_a_time_and_one_exchange_after_the_other() -> None:
    """Who is known already takes no portion."""
    node = Driven().start(*b.crowd(50))
    turns = [node.push(*map(b.listed, b.crowd(50 + 2 * STEPS_PER_SLICE)))]
    turns += [node.push(b.listed(EVE)), node.fire_next(), node.fire_next()]
    assert [len(effects.changes()) for effects in turns] == [
        STEPS_PER_SLICE,
        0,
        STEPS_PER_SLICE,
        1,
    ]


def test_what_waits_is_bounded() -> None:
    node, vast = Driven().start(), bytes(MAX_WAITING_BYTES)
    node.push(*map(b.listed, b.crowd(2 * STEPS_PER_SLICE)))
    assert node.push(b.listed(EVE), state=vast).counted() == ["dropped.push_pull_limit"]
    (failed,) = join(node, PushPull(True, (), vast)).notified(events.JoinFailed)
    assert "busy merging" in failed.reason
    node.advance(0)
    assert node.push(b.listed(EVE), state=vast).changes() == [(EVE, b.ALIVE)]


def test_a_step_that_raises_ends_neither_the_work_nor_the_node() -> None:
    """It came from the network, though a timer brings it."""
    whats = iter(["before", "", "after"])

    def step(now: float) -> list[Effect]:
        what = next(whats)
        assert what
        return [Count(what)]

    first, broke, last = WorkQueue().submit([step] * 3, 0, 0.0)
    assert (first, last) == (Count("before"), Count("after"))
    assert isinstance(broke, Notify) and isinstance(broke.event, HandlingFailed)


# --- Serf's half.


def serf_state(node: Driven) -> SerfState:
    state = wire.decode_serf(answer_in(node.push()).user_state)
    assert isinstance(state, SerfState)
    return state


def test_intents_and_clocks_are_swapped() -> None:
    """Who is about to leave is left out: others would take its time for a join's."""
    node = Driven().start(BOB, EVE)
    node.hear(b.serf(JoinIntent(7, EVE)), b.serf(wire.LeaveIntent(9, BOB)))
    assert serf_state(node) == SerfState(10, {ME: 0, EVE: 7}, (), 1, (), 1)
    node.hear(dead(by=BOB), dead(EVE, by=EVE))  # Eve has left, too, without an intent
    assert serf_state(node) == SerfState(
        10, {ME: 0, BOB: 9, EVE: 7}, (BOB, EVE), 1, (), 1
    )


def test_their_state_becomes_ours_and_is_not_gossiped() -> None:
    """Events come in the order of their times, which is not that of Serf's ring."""
    node = Driven(b.quiet(), answered=True).start(BOB, EVE)
    said = tuple(wire.EventsAt(at, (("e", b"x"),)) for at in (512, 513, 3, 4))
    theirs = SerfState(50, {BOB: 5}, (BOB,), 514, said, 70)
    effects = node.push(b.listed(BOB, State.LEFT), state=encode_serf(theirs))
    heard = effects.notified(events.UserEventReceived)
    assert [event.ltime for event in heard] == [3, 4, 512, 513]
    assert not node.advance(3).sent(memberlist.UserMessage)
    assert serf_state(node) == SerfState(
        50, {ME: 0, BOB: 6, EVE: 0}, (BOB,), 514, said, 70
    )


def test_absurd_times_are_not_taken_over() -> None:
    node, end = Driven(b.quiet()).start(BOB), 2**64 - 1
    theirs = SerfState(
        end, {BOB: end}, (), end, (wire.EventsAt(end, (("e", b""),)),), end
    )
    assert not node.push(state=encode_serf(theirs)).notified(events.UserEventReceived)
    assert serf_state(node) == SerfState(1, {ME: 0, BOB: 0}, (), 1, (), 1)


def test_a_leave_implied_about_us_is_refuted() -> None:
    """Or others would show us as leaving for ever."""
    node = Driven(b.quiet()).start(BOB)
    theirs = SerfState(ltime=9, status_ltimes={ME: 5}, left_members=(ME,))
    node.push(state=encode_serf(theirs))
    told = node.advance(2).serf_sent(JoinIntent)
    assert {(join.node, join.ltime > 6) for join in told} == {(ME, True)}


@pytest.mark.parametrize("junk", [b"\x02\xff", b"\x00", b"\x03abc", b"\xff" * 40])
def test_an_unreadable_user_state_costs_only_itself(junk: bytes) -> None:
    """The members were merged before."""
    node = Driven().start()
    effects = node.push(b.listed(BOB), state=junk)
    assert effects.counted() == ["dropped.user_state"]
    assert node.status(BOB) is b.ALIVE


# --- Digests.


def digest_of(node: Driven, asker: NodeName = BOB) -> bytes:
    (ack,) = node.hear(Ping(7, ME, source_node=asker)).sent(Ack)
    return (wire.decode_as(Coordinate, ack.payload) or Coordinate()).digest


def hearing(config: MembershipConfig, *digests: bytes) -> Driven:
    """The acks of Bob and Eve carry these *digests*."""
    node = Driven(config, answered=True).start().meet(BOB, EVE)
    for name, digest in zip((BOB, EVE), digests, strict=True):
        told = digest_of(node) if digest == b"ours" else digest
        node.payloads[b.address_of(name)] = encode_serf(Coordinate(digest=told))
    return node


OFTEN = b.quiet(push_pull_interval=4.0)
CATCHING_UP = b.quiet(catch_up=True)


@pytest.mark.parametrize(
    ("config", "bobs", "eves", "made"),
    [
        (OFTEN, b"ours", b"ours", 1),  # one in thirty is made in any case
        (OFTEN, b"ours", b"new.", 30),
        (OFTEN, b"", b"", 30),
        (CATCHING_UP, b"new.", b"new.", MAX_CATCH_UPS),  # we are the odd one out
        (CATCHING_UP, b"new.", b"old.", 0),
        (CATCHING_UP, b"ours", b"ours", 0),
    ],
)
def test_digests_say_whether_exchanges_are_needed(
    config: MembershipConfig, bobs: bytes, eves: bytes, made: int
) -> None:
    assert len(hearing(config, bobs, eves).advance(120).pushed()) == made


def test_old_digests_count_for_nothing() -> None:
    """Neither of some periods ago, nor of before our own has changed."""
    node = hearing(OFTEN, b"ours", b"ours")
    assert not node.advance(8).pushed()
    assert b.Effects(
        run_periodic_push_pull(node.membership.state, node.now + 5)
    ).pushed()
    node = hearing(CATCHING_UP, b"new.", b"new.")
    for incarnation in range(1, 12):
        node.hear(alive("joe", incarnation))
        assert not node.advance(1).pushed()


@pytest.mark.parametrize(
    ("news", "differs"),
    [
        (alive("joe"), True),
        (alive(EVE, 2), True),
        (dead(EVE, by=BOB), True),
        (b.serf(wire.UserEventMessage(3, "deploy", b"", coalesce=True)), True),
        (suspect(EVE, by=BOB), False),
    ],
)
def test_a_digest_is_of_who_lives_and_of_events(news: Message, differs: bool) -> None:
    """In whatever order they were met. Agents are told none."""
    one, other = Driven().start(EVE).meet(BOB), Driven().start().meet(BOB)
    other.hear(alive(EVE), news)
    assert (digest_of(one) != digest_of(other), digest_of(one, EVE)) == (differs, b"")
