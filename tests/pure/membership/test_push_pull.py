"""
When and with whom push/pulls happen.
"""

from __future__ import annotations

import dataclasses

import pytest
from msgspec.structs import replace

from gossipchat.effects import LeaveAsked, StartTimer, TimerFired
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    Answered,
    AnswerStream,
    Effect,
    EventAsked,
    JoinAsked,
    Joined,
    JoinFailed,
    OpenStream,
    Remembered,
    StreamAnswered,
    StreamFailed,
    StreamReceived,
    UserEventHeard,
)
from gossipchat.membership.push_pull import (
    CATCH_UP,
    MAX_SPARED,
    ExchangeDue,
    versions_fault,
)
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    Alive,
    Dead,
    Err,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    UserMessage,
    Vsn,
)
from gossipchat.wire.serf import (
    Coordinate,
    EventsAt,
    JoinIntent,
    LeaveIntent,
    SerfState,
    UserEventMessage,
    decode_coordinate,
    decode_serf,
    encode_coordinate,
    encode_serf,
)
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    EVE,
    LEFT,
    ME,
    MY_ADDRESS,
    SUSPECT,
    Driven,
    address_of,
    alive,
    changes,
    counted,
    dead,
    myself,
    notified,
    of_kind,
    proven,
    quiet,
    secret_of,
    sent,
    serf,
    serf_sent,
    suspect,
    warnings,
)

SEED = address_of(BOB)
BOBS = NodeState(BOB, SEED, b"", 1, State.ALIVE, (1, 5, 2, 2, 5, 5))


def joining() -> tuple[Driven, OpenStream]:
    node = Driven(quiet()).start()
    (stream,) = of_kind(node.feed(JoinAsked(SEED)), OpenStream)
    return node, stream


def pushed(node: Driven, seconds: float) -> list[OpenStream]:
    """The push/pulls opened in that time."""
    opened = of_kind(node.advance(seconds), OpenStream)
    return [stream for stream in opened if isinstance(stream.message, PushPull)]


def test_joining_swaps_all_we_know_with_the_seed() -> None:
    """Join = true, within tcp_timeout."""
    _, stream = joining()
    assert (stream.to, stream.timeout) == (SEED, 10.0)
    assert isinstance(stream.message, PushPull)
    assert stream.message.join
    assert [state.name for state in stream.message.nodes] == [ME]


def test_after_joining_we_say_that_we_are_here() -> None:
    """A join intent, told to all, with a time after all that was heard."""
    node, stream = joining()
    effects = node.feed(StreamAnswered(stream.stream, PushPull(True, (BOBS,))))
    assert notified(effects, Joined) == [Joined(SEED, 1)]
    assert node.status(BOB) is ALIVE
    assert serf_sent(node.advance(1), JoinIntent)[0].node == ME


@pytest.mark.parametrize(
    ("answer", "says"),
    [
        (Err("wrong key"), "it refused us: wrong key"),
        (Ack(1), "it answered with Ack"),
        (
            PushPull(True, (replace(BOBS, vsn=(1, 5, 2, 2, 4, 4)),)),
            "its cluster can't be ours",
        ),
    ],
)
def test_a_join_that_fails_says_why(answer: PushPull | Ack | Err, says: str) -> None:
    """And nothing is merged, and nothing told."""
    node, stream = joining()
    effects = node.feed(StreamAnswered(stream.stream, answer))
    (failed,) = notified(effects, JoinFailed)
    assert says in failed.why
    assert node.status(BOB) is None
    assert not serf_sent(node.advance(1), JoinIntent)


def test_nobody_there_is_said_so() -> None:
    """The shell's own words."""
    node, stream = joining()
    effects = node.feed(StreamFailed(stream.stream, "connection refused", True))
    assert notified(effects, JoinFailed) == [JoinFailed(SEED, "connection refused")]


def test_two_joins_are_told_apart() -> None:
    """Each has its own stream."""
    node, first = joining()
    (second,) = of_kind(node.feed(JoinAsked(SEED)), OpenStream)
    assert first.stream != second.stream


def test_an_exchange_comes_once_an_interval_after_a_stagger() -> None:
    """30 s, the first anywhere within."""
    firsts = []
    for seed in range(20):
        node = Driven(seed=seed, answered=True).start(BOB)
        begin = node.now
        while not pushed(node, 0.5):
            assert node.now - begin < 31
        firsts.append(node.now - begin)
        assert not pushed(node, 29.4)
        assert len(pushed(node, 0.7)) == 1
    assert max(firsts) - min(firsts) > 15


def test_an_exchange_is_no_join() -> None:
    """Join = false, with one member that is alive: no suspect, no dead."""
    node = Driven(answered=True).start(BOB, EVE, "joe")
    node.hear(dead(EVE, by=BOB), suspect("joe"))
    for stream in pushed(node, 20.0):
        assert stream.to == SEED
        assert isinstance(stream.message, PushPull)
        assert not stream.message.join


@pytest.mark.parametrize(
    ("others", "scale"), [(31, 1), (32, 2), (63, 2), (64, 3), (127, 3)]
)
def test_exchanges_are_rarer_in_a_large_cluster(others: int, scale: int) -> None:
    """interval * (ceil(log2 n - log2 32) + 1) above 32."""
    node = Driven(MembershipConfig(push_pull_interval=30)).start(
        *(f"m{number}" for number in range(others))
    )
    timers = of_kind(node.feed(TimerFired(ExchangeDue())), StartTimer)
    assert [t.delay for t in timers if t.key == ExchangeDue()] == [30 * scale]


def test_the_answer_of_an_exchange_is_merged() -> None:
    """Without a join intent; a refusal is only counted."""
    node = Driven(answered=True).start(BOB)
    stream = (pushed(node, 31) or pushed(node, 31))[0]
    other = replace(BOBS, name=EVE, address=address_of(EVE))
    node.feed(StreamAnswered(stream.stream, PushPull(False, (other,))))
    assert node.status(EVE) is ALIVE
    assert not serf_sent(node.advance(2), JoinIntent)
    assert counted(node.feed(StreamAnswered(stream.stream, Err("no")))) == [
        "exchanges.refused"
    ]


def test_a_failed_exchange_is_nothing() -> None:
    """The next one has another partner."""
    node = Driven(answered=True).start(BOB)
    stream = (pushed(node, 31) or pushed(node, 31))[0]
    assert node.feed(StreamFailed(stream.stream, "timed out")) == []


def test_a_stream_may_ping() -> None:
    """Answered when it means us or anyone; otherwise closed without a word."""
    node = Driven().start()
    for name, answers in ((ME, 1), (NodeName(""), 1), (BOB, 0)):
        effects = node.feed(StreamReceived("s", SEED, Ping(5, name)))
        acks = of_kind(effects, AnswerStream)
        assert acks == [AnswerStream("s", Ack(5))] * answers


def test_a_stream_may_bring_a_user_message() -> None:
    """Serf accepts it, though it never sends one."""
    node = Driven().start(BOB)
    body = encode_serf(LeaveIntent(3, BOB))
    assert node.feed(StreamReceived("s", SEED, UserMessage(body))) is not None
    assert node.membership.state.serf.clock.value == 4


def test_a_stream_may_bring_nothing_else() -> None:
    """Late or unknown: nothing happens."""
    node = Driven().start(BOB)
    for message in (Ack(1), Err("what?"), alive(EVE)):
        assert node.feed(StreamReceived("s", SEED, message)) == []
        assert node.feed(StreamAnswered("unknown", message)) == []
    assert node.feed(StreamFailed("unknown", "why")) == []


# --- Push/pull: what is swapped, and what is made of it.


def state_of(
    name: str,
    state: State = State.ALIVE,
    incarnation: int = 1,
    vsn: Vsn = OUR_VSN,
    meta: bytes = b"",
) -> NodeState:
    where = MY_ADDRESS if name == ME else address_of(name)
    return NodeState(NodeName(name), where, meta, incarnation, state, vsn)


def receive(
    node: Driven, *nodes: NodeState, user_state: bytes = b"", join: bool = False
) -> tuple[PushPull, list[Effect]]:
    """The answer to a push/pull with *nodes*, and what it brought about."""
    message = PushPull(join, nodes, user_state)
    effects = node.feed(StreamReceived("stream", address_of(BOB), message))
    (answer,) = of_kind(effects, AnswerStream)
    assert isinstance(answer.message, PushPull)
    return answer.message, effects


def serf_state(answer: PushPull) -> SerfState:
    state = decode_serf(answer.user_state)
    assert isinstance(state, SerfState)
    return state


@pytest.mark.parametrize("join", [True, False])
def test_the_answer_is_what_we_knew_before(join: bool) -> None:
    """Own state first, then the merge; Join is mirrored."""
    node = Driven().start(BOB)
    answer, effects = receive(node, state_of(EVE), join=join)
    assert {state.name for state in answer.nodes} == {ME, BOB}
    assert answer.join is join
    assert effects.index(of_kind(effects, AnswerStream)[0]) <= 1
    assert node.status(EVE) is ALIVE


@pytest.mark.parametrize(
    ("state", "status"),
    [
        (State.ALIVE, ALIVE),
        (State.SUSPECT, SUSPECT),
        (State.DEAD, SUSPECT),
        (State.LEFT, LEFT),
    ],
)
def test_a_goodbye_is_believed_and_a_death_is_not(state: State, status: object) -> None:
    """dead and suspect count as our own suspicion; left as its own word."""
    node = Driven().start(BOB)
    receive(node, state_of(BOB, state))
    assert node.status(BOB) is status


def test_an_imported_death_is_told_in_our_name() -> None:
    """suspect(From=us)."""
    node = Driven(quiet()).start(BOB, EVE)
    receive(node, state_of(BOB, State.DEAD))
    told = sent(node.advance(0.5), Suspect)
    assert {claim.by for claim in told} == {ME}


def test_the_dead_of_others_are_not_met() -> None:
    """An unknown member that isn't alive is nobody."""
    node = Driven().start()
    receive(node, state_of(BOB, State.DEAD), state_of(EVE, State.LEFT))
    assert (node.status(BOB), node.status(EVE)) == (None, None)


@pytest.mark.parametrize("state", [State.SUSPECT, State.DEAD, State.LEFT])
def test_what_is_said_of_us_is_refuted_whatever_it_carries(state: State) -> None:
    """A fresh process finds its old self in the answer, dead at 7: it goes to 8."""
    node = Driven().start()
    receive(node, state_of(ME, state, incarnation=7, meta=proven(ME)))
    assert (node.status(ME), node.incarnation(ME)) == (ALIVE, 8)


def test_what_is_said_of_an_impostor_hits_nobody() -> None:
    """A peer that believed the impostor calls him dead: our Bob is another one."""
    node = Driven().start()
    node.hear(alive(meta=proven(BOB)))
    impostor = proven(BOB, secret_of(EVE))
    for state in (State.DEAD, State.LEFT):
        receive(node, state_of(BOB, state, meta=impostor))
        assert node.status(BOB) is ALIVE


def test_malformed_entries_are_counted() -> None:
    """They were left out while decoding; the rest is merged."""
    node = Driven().start()
    message = PushPull(False, (state_of(BOB),), b"", refused=2)
    effects = node.feed(StreamReceived("stream", address_of(BOB), message))
    assert "dropped.node-state" in counted(effects)
    assert node.status(BOB) is ALIVE


# --- versions ---------------------------------------------------------------


def vsn(protocol: tuple[int, int, int], delegate: tuple[int, int, int]) -> Vsn:
    a, b, c = protocol
    d, e, f = delegate
    return a, b, c, d, e, f


@pytest.mark.parametrize(
    ("others", "faulty"),
    [
        ([], False),
        ([state_of(BOB)], False),
        ([state_of(BOB, vsn=vsn((1, 5, 2), (2, 5, 4)))], False),
        ([state_of(BOB, vsn=vsn((1, 5, 2), (2, 4, 4)))], True),
        ([state_of(BOB, vsn=vsn((3, 5, 3), (2, 5, 5)))], True),
        ([state_of(BOB, State.LEFT, vsn=vsn((1, 5, 2), (0, 0, 0)))], True),
        ([state_of(BOB, State.DEAD, vsn=vsn((0, 0, 0), (0, 0, 0)))], True),
        ([state_of(BOB, State.SUSPECT, vsn=vsn((3, 5, 2), (2, 5, 5)))], False),
        ([state_of(BOB, State.SUSPECT, vsn=vsn((1, 5, 6), (2, 5, 5)))], True),
    ],
)
def test_one_member_outside_the_common_range_fails_all(
    others: list[NodeState], faulty: bool
) -> None:
    """The living give the range; everybody, dead or alive, must be inside."""
    fault = versions_fault([state_of(ME), *others])
    assert (fault is not None) is faulty


def test_a_failed_check_merges_nothing_but_is_answered() -> None:
    """As memberlist: the other side sees a normal answer; people are told once."""
    node = Driven().start()
    bad = state_of(EVE, State.LEFT, vsn=vsn((1, 5, 2), (0, 0, 0)))
    _, effects = receive(node, state_of(BOB), bad)
    assert node.status(BOB) is None
    assert "eve" in warnings(effects)[0]
    assert counted(effects) == ["dropped.versions"]
    _, again = receive(node, state_of(BOB), bad)
    assert warnings(again) == []


# --- Serf's half --------------------------------------------------------------


def test_a_fresh_state_is_as_serfs() -> None:
    """All clocks at 1, no events, ourselves at 0."""
    node = Driven(me=replace(myself(), name=NodeName("alpha")))
    answer, _ = receive(node.start())
    state = serf_state(answer)
    assert (state.ltime, state.event_ltime, state.query_ltime) == (1, 1, 1)
    assert state.status_ltimes == {"alpha": 0}
    assert (state.left_members, state.events) == ((), ())


def test_intents_and_clocks_are_swapped() -> None:
    """Status times of all, the names of those that left, and three clocks."""
    node = Driven().start(BOB, EVE)
    node.hear(serf(JoinIntent(7, EVE)), serf(LeaveIntent(9, BOB)), dead(by=BOB))
    node.hear(serf(UserEventMessage(3, "deploy", b"x", coalesce=True)))
    answer, _ = receive(node)
    state = serf_state(answer)
    assert state.status_ltimes == {ME: 0, BOB: 9, EVE: 7}
    assert state.left_members == (BOB,)
    assert (state.ltime, state.event_ltime) == (10, 4)
    assert state.events == (EventsAt(3, (("deploy", b"x"),)),)


def test_who_is_about_to_leave_is_not_said_to_have_come() -> None:
    """Or who has not heard the intent takes that time for a join's, and no leave."""
    node = Driven().start(BOB, EVE)
    node.hear(serf(JoinIntent(7, EVE)), serf(LeaveIntent(9, BOB)))
    answer, _ = receive(node)
    state = serf_state(answer)
    assert (state.status_ltimes, state.left_members) == ({ME: 0, EVE: 7}, ())
    node.feed(LeaveAsked())
    answer, _ = receive(node)
    assert serf_state(answer).status_ltimes == {EVE: 7}


def test_who_said_goodbye_has_left_even_if_the_intent_was_lost() -> None:
    """An agent that missed the intent learns from us that it was no failure."""
    node = Driven().start(BOB)
    node.hear(dead(by=BOB))
    answer, _ = receive(node)
    assert serf_state(answer).left_members == (BOB,)


def clocks(node: Driven) -> list[int]:
    """What it tells of its three clocks: the next stamp of each."""
    answer, _ = receive(node)
    state = serf_state(answer)
    return [state.ltime, state.event_ltime, state.query_ltime]


def test_clocks_are_witnessed_less_one() -> None:
    """They tell the next stamp, not the last."""
    node = Driven().start()
    theirs = SerfState(ltime=50, event_ltime=60, query_ltime=70)
    receive(node, user_state=encode_serf(theirs))
    assert clocks(node) == [50, 60, 70]


def test_absurd_times_are_not_taken_over() -> None:
    """Of no clock, status or event; what we say afterwards is heard as before."""
    node = Driven(quiet(), answered=True).start(BOB)
    end = 2**64 - 1
    said = EventsAt(end, (("deploy", b"x"),))
    theirs = SerfState(end, {BOB: end}, (), end, (said,), end)
    _, effects = receive(node, user_state=encode_serf(theirs))
    assert not notified(effects, UserEventHeard)
    assert clocks(node) == [1, 1, 1]
    answer, _ = receive(node)
    assert serf_state(answer).status_ltimes[BOB] == 0
    (answered,) = of_kind(node.feed(EventAsked(1, "deploy", b"")), Answered)
    assert answered.outcome == 1


def test_events_come_in_the_order_in_which_they_were_said() -> None:
    """By Lamport time, which is not the order of the ring."""
    node = Driven(quiet()).start(BOB)
    said = tuple(EventsAt(t, (("e", b"%d" % t),)) for t in (512, 513, 3, 4))
    theirs = SerfState(1, event_ltime=514, events=said)
    _, effects = receive(node, user_state=encode_serf(theirs))
    heard = [event.ltime for event in notified(effects, UserEventHeard)]
    assert heard == [3, 4, 512, 513]


def test_who_left_is_seen_as_left_and_it_is_not_passed_on() -> None:
    """An implied leave intent, one later than the status time."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.advance(10)
    theirs = SerfState(ltime=9, status_ltimes={BOB: 5}, left_members=(BOB,))
    _, effects = receive(
        node, state_of(BOB, State.LEFT), user_state=encode_serf(theirs)
    )
    assert changes(effects)[-1] == ("bob", LEFT)
    assert not sent(node.advance(5), UserMessage)
    answer, _ = receive(node)
    assert serf_state(answer).status_ltimes[BOB] == 6


def test_a_leave_implied_about_us_is_refuted() -> None:
    """Or others would show us as leaving for ever."""
    node = Driven(quiet()).start(BOB)
    theirs = SerfState(ltime=9, status_ltimes={ME: 5}, left_members=(ME,))
    receive(node, user_state=encode_serf(theirs))
    told = serf_sent(node.advance(2), JoinIntent)
    assert {(join.node, join.ltime > 6) for join in told} == {(ME, True)}


def test_replayed_events_are_not_passed_on() -> None:
    """Each node gets them with its own push/pull."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.advance(10)
    receive(node, user_state=encode_serf(SerfState(ltime=1, event_ltime=1)))
    theirs = SerfState(ltime=1, event_ltime=9, events=(EventsAt(8, (("go", None),)),))
    receive(node, user_state=encode_serf(theirs))
    assert not sent(node.advance(3), UserMessage)
    answer, _ = receive(node)
    assert serf_state(answer).events == theirs.events


@pytest.mark.parametrize("junk", [b"\x02\xff", b"\x00", b"\x03abc", b"\xff" * 40])
def test_an_unreadable_user_state_costs_only_itself(junk: bytes) -> None:
    """The members were merged before."""
    node = Driven().start()
    _, effects = receive(node, state_of(BOB), user_state=junk)
    assert counted(effects) == ["dropped.user-state"]
    assert node.status(BOB) is ALIVE


def test_remembered_members_are_not_told_to_others() -> None:
    """Only what SWIM lists, and whose intents are known."""
    old = Remembered(BOB, address_of(BOB), None, 100.0)
    node = Driven(quiet(), remembered=(old,)).start()
    assert node.status(BOB) is DEAD
    answer, _ = receive(node)
    assert {state.name for state in answer.nodes} == {ME}
    assert BOB not in serf_state(answer).status_ltimes


def test_what_a_merge_teaches_is_told_to_all() -> None:
    """A newcomer's arrival spreads from its seed."""
    node = Driven(quiet()).start(EVE)
    receive(node, state_of(BOB))
    assert BOB in {claim.node for claim in sent(node.advance(1), Alive)}


# --- Members whose acks show that they hold what we hold are spared a push/pull.


JOE = NodeName("joe")


def node_claim(name: str, incarnation: int = 1) -> Alive:
    """A member with an identity, as nodes have one."""
    return alive(name, incarnation, proven(name))


def knowing(node: Driven, *names: str) -> Driven:
    """*node*, started, with members that have identities."""
    node.start()
    node.hear(*(node_claim(name) for name in names))
    node.effects.clear()
    return node


def told_by(node: Driven, asker: NodeName = BOB) -> bytes:
    """The digest in the ack of *node*."""
    [ack] = sent(node.hear(Ping(7, ME, source_node=asker)), Ack)
    _, digest = decode_coordinate(ack.payload or b"")
    return digest


def answering(node: Driven, name: str, digest: bytes) -> None:
    node.payloads[address_of(name)] = encode_coordinate(Coordinate(), digest)


def due(node: Driven) -> list[str | OpenStream]:
    """What comes of the next exchange: whom it is with, or that it is spared."""
    effects = node.feed(TimerFired(ExchangeDue()))
    assert [t for t in of_kind(effects, StartTimer) if t.key == ExchangeDue()]
    streams = of_kind(effects, OpenStream)
    assert all(isinstance(stream.message, PushPull) for stream in streams)
    return [*counted(effects), *streams]


def agreeing(*names: str) -> Driven:
    """A node, and members with its digest that have all been probed."""
    node = knowing(Driven(answered=True), *names)
    for name in names:
        answering(node, name, told_by(node))
    node.advance(2.0 * len(names))
    return node


def test_equal_digests_spare_the_exchange() -> None:
    """But one interval in thirty is used in any case."""
    node = agreeing(BOB)
    for _ in range(2):
        for _ in range(MAX_SPARED):
            assert due(node) == ["exchanges.spared"]
        [stream] = due(node)
        assert isinstance(stream, OpenStream)


def swapped(node: Driven, seconds: float) -> list[float]:
    """When it makes push/pulls out of turn, in whole seconds."""
    begun, found = node.now, list[float]()
    for _ in range(round(seconds)):
        streams = of_kind(node.advance(1.0), OpenStream)
        found += [node.now - begun for _ in streams]
    return found


CATCHING_UP = dataclasses.replace(quiet(), catch_up=True)


@pytest.mark.parametrize("digests", [(b"new.", b"new."), (b"new.", b"old."), ()])
def test_the_odd_one_out_catches_up_at_once(digests: tuple[bytes, ...]) -> None:
    """Two who agree with each other, and not with us, know what we don't."""
    node = knowing(Driven(CATCHING_UP, answered=True), BOB, EVE)
    mine = told_by(node)
    for name, digest in zip((BOB, EVE), digests or (mine, mine), strict=True):
        answering(node, name, digest)
    found = swapped(node, 20)
    assert len(found) == CATCH_UP * (digests == (b"new.", b"new.")), "six in a day"
    assert found[:1] <= [4.0]


def test_news_on_its_way_is_waited_for() -> None:
    """A digest that was told before our own has changed says nothing."""
    node = knowing(Driven(CATCHING_UP, answered=True), BOB, EVE)
    for name in (BOB, EVE):
        answering(node, name, b"new.")
    for incarnation in range(2, 12):
        node.hear(node_claim(JOE, incarnation))
        assert swapped(node, 1) == []


def test_whoever_tells_another_digest_is_asked_first() -> None:
    """And every other time anyone: an agent tells none."""
    node = agreeing(BOB, EVE, JOE)
    answering(node, EVE, b"anything")
    node.advance(6)
    [stream] = due(node)
    assert isinstance(stream, OpenStream)
    assert stream.to == address_of(EVE)
    partners = {str(due(node)) for _ in range(40)}
    assert len(partners) > 1


def test_old_digests_count_for_nothing() -> None:
    """What was told while news was on its way, and what nobody has told again."""
    node = agreeing(BOB, EVE, JOE)
    ours = told_by(node)
    answering(node, EVE, b"anything")
    node.advance(6)
    assert isinstance(due(node)[0], OpenStream)
    answering(node, EVE, ours)
    node.advance(6)
    assert due(node) == ["exchanges.spared"]
    node.now += 5  # in which nobody was asked
    [stream] = due(node)
    assert isinstance(stream, OpenStream)


def test_who_tells_no_digest_is_asked_as_ever() -> None:
    """An agent, or a node of before; nor is an agent told any."""
    agent = Driven(answered=True).start(BOB)
    node = knowing(Driven(answered=True), BOB)
    for one in (agent, node):
        one.payloads[address_of(BOB)] = encode_coordinate(Coordinate())
        one.advance(3)
        for _ in range(5):
            [stream] = due(one)
            assert isinstance(stream, OpenStream)
    assert told_by(agent) == told_by(node, EVE) == b""
    assert told_by(node) != b""


@pytest.mark.parametrize(
    ("claim", "differs"),
    [
        (alive(JOE), True),
        (node_claim(EVE, incarnation=2), True),
        (dead(EVE, by=BOB), True),
        (suspect(EVE, by=BOB), False),
        (node_claim(EVE), False),
    ],
)
def test_a_digest_is_of_who_lives_and_at_which_incarnation(
    claim: Alive | Dead | Suspect, differs: bool
) -> None:
    """A suspicion does not last."""
    node = knowing(Driven(), BOB, EVE)
    before = told_by(node)
    node.hear(claim)
    node.advance(0.6)
    assert (told_by(node) != before) is differs


def test_the_order_of_hearing_is_no_part_of_a_digest() -> None:
    """And the node itself is one of those who live."""
    one = knowing(Driven(seed=1), BOB, EVE, JOE)
    other = knowing(Driven(seed=2), JOE, BOB, EVE)
    assert told_by(one) == told_by(other) != told_by(knowing(Driven(), BOB, EVE))


def test_a_missed_event_makes_a_digest_differ() -> None:
    """A push/pull brings it."""
    node = knowing(Driven(), BOB)
    before = told_by(node)
    node.feed(EventAsked("ask", "deploy", b""))
    node.advance(0.6)
    assert told_by(node) != before
