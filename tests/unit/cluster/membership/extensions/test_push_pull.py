"""Tests for push/pulls: when they start, what they carry and how they are merged."""

from functools import partial

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count, HandlingFailed, LinkMade, Notify
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.state import LONG_STALL
from gossipchat.cluster.membership.core.workload import (
    MAX_WAITING_BYTES,
    STEPS_PER_SLICE,
    Step,
    WorkQueue,
)
from gossipchat.cluster.membership.events import (
    Effect,
    Status,
    StreamFailed,
    StreamResponseReceived,
    UserEventReceived,
)
from gossipchat.cluster.membership.extensions.push_pull import (
    LISTS_FOR_NEWCOMERS,
    MAX_CATCH_UPS,
    MEMBERS_CHECKED_PER_STEP,
    catch_up,
    run_periodic_push_pull,
)
from gossipchat.cluster.membership.swim.probe import MAX_BACKGROUND_PROBES
from gossipchat.cluster.wire import serf as wire
from gossipchat.cluster.wire.memberlist import (
    BUSY,
    LARGE_PUSH_PULL_MEMBERS,
    NO_NAME,
    Ack,
    Alive,
    Err,
    Message,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    UserMessage,
)
from gossipchat.cluster.wire.serf import (
    Coordinate,
    EventsAt,
    JoinIntent,
    LeaveIntent,
    SerfState,
    UserEventMessage,
    decode_as,
    encode_serf,
    encode_tags,
)
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    suspect,
)

SEED = b.address_of(BOB)


def join(node: Harness, response: Message | None) -> b.Effects:
    """Join through the seed. If ``response`` is None, the connection is refused."""
    ((opened, request),) = node.handle(events.JoinClusterRequest(SEED)).push_pulls()
    assert opened.to == SEED
    assert opened.timeout == 10.0
    assert request.join
    if response is None:
        return node.handle(
            StreamFailed(opened.stream, "connection refused", refused=True)
        )
    return node.handle(StreamResponseReceived(opened.stream, response))


def response_in(effects: b.Effects) -> PushPull:
    """Return the node's response to a push/pull, and fail if it sent none."""
    (response,) = effects.of(events.RespondOnStream)
    assert isinstance(response.message, PushPull)
    return response.message


def serf_state_of(node: Harness) -> SerfState:
    """Fetch the node's Serf state with an empty push/pull, as an agent reads it."""
    state = wire.decode_serf(response_in(node.receive_push_pull()).user_state)
    assert isinstance(state, SerfState)
    slots = tuple(replace(slot, age_ms=0) for slot in state.events if slot.events)
    return replace(state, events=slots, is_gossipchat=False, voucher=NO_NAME)


@pytest.mark.parametrize(("known_members", "is_gossiped"), [(0, False), (1, True)])
def test_lone_node_does_not_gossip_a_member_list_back_to_the_cluster(
    known_members: int, is_gossiped: bool
) -> None:
    """
    A node that already knows other members does gossip the list, because those members
    may not know the cluster that it has joined.
    """
    node = Harness(b.quiet_config(), auto_ack=True).start()
    if known_members:
        node.receive(alive(EVE))
    names = b.numbered_names(20)

    join(node, PushPull(join=True, nodes=tuple(map(b.listed, names))))
    node.advance(0)

    claims = node.membership.state.broadcasts.claims
    assert {node.status(name) for name in names} == {Status.ALIVE}
    assert {claims.has_message_about(name) for name in names} == {is_gossiped}
    assert claims.has_message_about(ME)


def test_huge_push_pull_is_merged_over_several_turns_even_if_little_has_changed() -> (
    None
):
    node = Harness(b.quiet_config(), auto_ack=True).start()
    node.receive(alive(BOB))
    unchanged = (b.listed(BOB),) * (STEPS_PER_SLICE * MEMBERS_CHECKED_PER_STEP)

    join(node, PushPull(join=True, nodes=(*unchanged, b.listed(EVE))))
    assert node.status(EVE) is None

    node.advance(0)
    assert node.status(EVE) is Status.ALIVE


def test_node_starts_no_extra_push_pull_while_it_is_still_merging_an_earlier_one() -> (
    None
):
    node = Harness(MembershipConfig(), auto_ack=True).start(synced=False)
    state = node.membership.state
    node.receive(alive(BOB))
    assert catch_up(state, now=0.0)

    join(node, PushPull(join=True, nodes=tuple(map(b.listed, b.numbered_names(24)))))

    assert not catch_up(state, now=0.0)


def test_join_is_followed_by_push_pulls_until_no_new_members_appear() -> None:
    """The join is reported only after the seed's member list has been merged."""
    node = Harness(b.quiet_config(), auto_ack=True).start()
    nodes = tuple(map(b.listed, b.numbered_names(24)))

    effects = join(node, PushPull(join=True, nodes=nodes))
    assert not effects.notified(events.Joined)
    assert node.advance(0).notified(events.Joined) == [events.Joined(SEED, members=24)]
    assert len(node.membership.members()) == 25

    # The first follow-up adds Eve, so there is a second one, which adds no members.
    for _ in range(2):
        ((opened, _request),) = node.advance(1).push_pulls()
        response = PushPull(join=False, nodes=(b.listed(EVE),))
        node.handle(StreamResponseReceived(opened.stream, response))
    assert not node.advance(5).push_pulls()
    assert node.effects.serf_sent(JoinIntent)[0].node == ME


@pytest.mark.parametrize(
    ("response", "expected_reason"),
    [
        (None, "connection refused"),
        (Err("wrong key"), "the seed rejected the join: wrong key"),
        (Ack(1), "the seed responded with Ack"),
        (
            PushPull(join=True, nodes=(b.listed(BOB, vsn="152244"),)),
            "the seed's cluster is incompatible",
        ),
    ],
)
def test_failed_join_reports_the_reason(
    response: Message | None, expected_reason: str
) -> None:
    node = Harness(b.quiet_config()).start()

    (failure,) = join(node, response).notified(events.JoinFailed)

    assert expected_reason in failure.reason
    assert node.status(BOB) is None


@pytest.mark.parametrize(
    ("other_members", "expected_count"), [(1, 6), (31, 6), (32, 3), (63, 3), (64, 2)]
)
def test_periodic_push_pulls_are_less_frequent_in_a_large_cluster(
    other_members: int, expected_count: int
) -> None:
    node = Harness(auto_ack=True).start(*b.numbered_names(other_members))

    push_pulls = node.advance(180).push_pulls()

    assert len(push_pulls) == expected_count
    assert not any(request.join for _, request in push_pulls)


def test_valid_push_pull_response_is_merged_and_gossiped() -> None:
    """Error responses and invalid member records are counted."""
    node = Harness(auto_ack=True).start(BOB)
    opened, _request = node.advance(30).push_pulls()[0]
    stream = opened.stream

    assert node.handle(StreamFailed(stream, "timed out")) == []
    effects = node.handle(StreamResponseReceived(stream, Err("no")))
    assert effects.counters() == ["push_pulls.refused"]

    response = PushPull(join=False, nodes=(b.listed(EVE),), rejected=2)
    effects = node.handle(StreamResponseReceived(stream, response))
    assert effects.counters() == ["dropped.node_state"]
    assert alive(EVE) in node.advance(1).sent(Alive)


def test_incoming_stream_ignores_unexpected_message_types() -> None:
    """Pings and user messages are accepted."""
    node = Harness().start(BOB)

    def receive_on_stream(message: Message) -> b.Effects:
        return node.handle(events.StreamReceived("s", SEED, message))

    for name in (ME, NodeName("")):
        assert receive_on_stream(Ping(5, name)) == [events.RespondOnStream("s", Ack(5))]
    assert not receive_on_stream(Ping(5, BOB)).of(events.RespondOnStream)

    receive_on_stream(b.serf(LeaveIntent(3, BOB)))
    assert serf_state_of(node).ltime == 4

    for message in (Ack(1), Err("what?"), alive(EVE)):
        assert receive_on_stream(message) == []
        assert node.handle(StreamResponseReceived("unknown", message)) == []


@pytest.mark.parametrize("is_join", [True, False])
def test_push_pull_response_lists_the_members_as_they_were_before_the_merge(
    is_join: bool,
) -> None:
    node = Harness(stored_members=(b.stored("old"),)).start(BOB)
    request = PushPull(join=is_join, nodes=(b.listed(EVE),))

    response = response_in(node.handle(events.StreamReceived("s", SEED, request)))

    assert response.nodes == (b.listed(ME, meta=encode_tags(b.MY_TAGS)), b.listed(BOB))
    assert response.join is is_join
    assert set(serf_state_of(node).status_ltimes) == {ME, BOB, EVE}


@pytest.mark.parametrize(
    ("state", "changes"),
    [(State.SUSPECT, []), (State.DEAD, []), (State.LEFT, [(BOB, Status.LEFT)])],
)
def test_push_pull_merge_accepts_a_departure_but_asks_an_accused_member_to_refute(
    state: State, changes: list[tuple[str, Status]]
) -> None:
    """
    Bob is accused. Joe is unknown, and Eve is listed without her key, so that record
    describes a previous owner of her name. The node refutes the record about itself.
    """
    node = Harness(b.quiet_config()).start(BOB).add_nodes(EVE)

    node.receive_push_pull(*(b.listed(name, state, 7) for name in (BOB, EVE, "joe")))
    assert node.effects.status_changes() == changes
    assert node.effects.sent(Suspect) == ([] if changes else [b.suspect(BOB, 7, by=ME)])

    node.receive_push_pull(b.listed(ME, state, incarnation=7, meta=b.signed_meta(ME)))
    assert node.status(ME) is Status.ALIVE
    assert node.incarnation(ME) == 8


def report_dead(node: Harness, names: list[NodeName]) -> None:
    """Deliver a push/pull that lists some gossipchat nodes as dead."""
    records = (b.listed(name, State.DEAD, meta=b.signed_meta(name)) for name in names)
    node.receive_push_pull(*records)


def test_silent_member_that_a_push_pull_lists_as_dead_is_probed_out_of_turn() -> None:
    """Four other members are listed as dead too. They are probed first, and ack."""
    names = b.numbered_names(30)
    node = Harness(b.quiet_config(MembershipConfig()), auto_ack=True).start()
    node.add_nodes(*names).advance(60)
    node.unresponsive.add(b.address_of(names[4]))

    report_dead(node, names[:5])
    node.advance(0.6)

    statuses = [node.status(name) for name in names[:5]]
    assert statuses == [Status.ALIVE] * 4 + [Status.SUSPECT]


def test_members_that_a_push_pull_lists_as_dead_are_probed_a_few_at_a_time() -> None:
    names = b.numbered_names(2 * MAX_BACKGROUND_PROBES)
    node = Harness(b.quiet_config(MembershipConfig())).start().add_nodes(*names)

    report_dead(node, names)
    node.advance(0)

    assert node.effects.counters().count("probes") == MAX_BACKGROUND_PROBES


@pytest.mark.parametrize(
    ("state", "vsn", "is_rejected"),
    [
        (State.ALIVE, "152254", False),
        (State.ALIVE, "152244", True),
        (State.ALIVE, "353255", True),
        (State.LEFT, "152000", True),
        (State.SUSPECT, "352255", False),
        (State.SUSPECT, "156255", True),
    ],
)
def test_push_pull_is_rejected_if_any_member_has_incompatible_versions(
    state: State, vsn: str, is_rejected: bool
) -> None:
    """As in memberlist, the sender still gets a normal response."""
    node = Harness().start()

    for _ in range(2):
        response_in(
            node.receive_push_pull(b.listed(BOB), b.listed(EVE, state, vsn=vsn))
        )

    assert (node.status(BOB) is None) == is_rejected
    assert len(node.effects.warnings()) == (1 if is_rejected else 0)


def test_push_pulls_are_merged_in_slices_and_in_order_of_arrival() -> None:
    """
    A slice is the work done in one reactor turn. The 50 members that are already known
    do not count toward its size.
    """
    node = Harness().start(*b.numbered_names(50))
    names = b.numbered_names(50 + 2 * STEPS_PER_SLICE)

    slices = [
        node.receive_push_pull(*map(b.listed, names)),
        node.receive_push_pull(b.listed(EVE)),
        node.fire_next_timer(),
        node.fire_next_timer(),
    ]

    members_added = [len(effects.status_changes()) for effects in slices]
    assert members_added == [STEPS_PER_SLICE, 0, STEPS_PER_SLICE, 1]


def test_push_pull_is_dropped_while_the_work_queue_is_full() -> None:
    node = Harness().start()
    huge_state = bytes(MAX_WAITING_BYTES)
    node.receive_push_pull(*map(b.listed, b.numbered_names(2 * STEPS_PER_SLICE)))

    effects = node.receive_push_pull(b.listed(EVE), user_state=huge_state)
    assert effects.counters() == ["dropped.push_pull_limit"]
    effects = join(node, PushPull(join=True, nodes=(), user_state=huge_state))
    (failure,) = effects.notified(events.JoinFailed)
    assert "this node is busy" in failure.reason

    # An empty queue accepts a push/pull of any size.
    node.advance(0)
    effects = node.receive_push_pull(b.listed(EVE), user_state=huge_state)
    assert effects.status_changes() == [(EVE, Status.ALIVE)]


def test_work_queue_reports_an_exception_in_one_step_and_runs_the_rest() -> None:
    def broken_step(now: float) -> list[Effect]:
        raise ValueError("broken")

    def counting_step(name: str, now: float) -> list[Effect]:
        return [Count(name)]

    steps: list[Step] = [
        partial(counting_step, "before"),
        broken_step,
        partial(counting_step, "after"),
    ]

    first, failure, last = WorkQueue().submit(steps, size=0, now=0.0)

    assert first == Count("before")
    assert isinstance(failure, Notify)
    assert isinstance(failure.event, HandlingFailed)
    assert last == Count("after")


# --- Serf's state ---------------------------------------------------------------------


def test_serf_state_lists_members_that_are_leaving_apart_from_the_others() -> None:
    """An agent would mistake the time of Bob's leave intent for that of a join."""
    node = Harness().start(BOB, EVE)

    node.receive(b.serf(JoinIntent(7, EVE)), b.serf(LeaveIntent(9, BOB)))
    assert serf_state_of(node) == SerfState(
        ltime=10,
        status_ltimes={ME: 0, EVE: 7},
        leaving_ltimes={BOB: 9},
        event_ltime=1,
        query_ltime=1,
    )

    # Eve also counts as having left, although she sent no leave intent.
    node.receive(dead(BOB, by=BOB), dead(EVE, by=EVE))
    assert serf_state_of(node) == SerfState(
        ltime=10,
        status_ltimes={ME: 0, BOB: 9, EVE: 7},
        left_members=(BOB, EVE),
        event_ltime=1,
        query_ltime=1,
    )


def test_remote_serf_state_is_merged_in_lamport_order_and_not_gossiped() -> None:
    """Serf sends events in the order of its ring buffer, which wraps around at 512."""
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, EVE)
    remote = SerfState(
        ltime=50,
        status_ltimes={BOB: 5},
        left_members=(BOB,),
        event_ltime=514,
        events=tuple(EventsAt(ltime, (("e", b"x"),)) for ltime in (512, 513, 3, 4)),
        query_ltime=70,
    )

    effects = node.receive_push_pull(
        b.listed(BOB, State.LEFT), user_state=encode_serf(remote)
    )

    received = effects.notified(UserEventReceived)
    assert [event.ltime for event in received] == [3, 4, 512, 513]
    assert not node.advance(3).sent(UserMessage)
    assert serf_state_of(node) == replace(remote, status_ltimes={ME: 0, BOB: 5, EVE: 0})


def test_implausibly_high_lamport_times_in_a_push_pull_are_ignored() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    max_time = 2**64 - 1
    remote = SerfState(
        ltime=max_time,
        status_ltimes={BOB: max_time},
        event_ltime=max_time,
        events=(EventsAt(max_time, (("e", b""),)),),
        query_ltime=max_time,
    )

    effects = node.receive_push_pull(user_state=encode_serf(remote))

    assert not effects.notified(UserEventReceived)
    assert serf_state_of(node) == SerfState(
        ltime=1, status_ltimes={ME: 0, BOB: 0}, event_ltime=1, query_ltime=1
    )


def test_node_listed_as_left_in_a_push_pull_refutes_with_a_newer_join_intent() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    remote = SerfState(ltime=9, status_ltimes={ME: 5}, left_members=(ME,))

    node.receive_push_pull(user_state=encode_serf(remote))

    intents = node.advance(2).serf_sent(JoinIntent)
    assert {intent.node for intent in intents} == {ME}
    assert all(intent.ltime > 6 for intent in intents)


@pytest.mark.parametrize("malformed", [b"\x02\xff", b"\x00", b"\x03abc", b"\xff" * 40])
def test_members_are_merged_even_if_the_serf_state_is_malformed(
    malformed: bytes,
) -> None:
    node = Harness().start()

    effects = node.receive_push_pull(b.listed(BOB), user_state=malformed)

    assert effects.counters() == ["dropped.user_state"]
    assert node.status(BOB) is Status.ALIVE


# --- Digests --------------------------------------------------------------------------

FREQUENT_CONFIG = b.quiet_config(push_pull_interval=4.0)

OURS = b"ours"
"""A placeholder for the node's own digest."""


def digest_of(node: Harness, pinged_by: NodeName = BOB) -> bytes:
    """Ping the node, and return the digest in its ack."""
    (ack,) = node.receive(Ping(7, ME, source_node=pinged_by)).sent(Ack)
    coordinate = decode_as(Coordinate, ack.payload)
    assert coordinate is not None
    return coordinate.digest


def node_receiving_digests(
    config: MembershipConfig, bobs: bytes, eves: bytes
) -> Harness:
    """Start a node, and have Bob and Eve ack its probes with the given digests."""
    node = Harness(config, auto_ack=True).start().add_nodes(BOB, EVE)
    for name, digest in ((BOB, bobs), (EVE, eves)):
        coordinate = Coordinate(digest=digest_of(node) if digest == OURS else digest)
        node.ack_payloads[b.address_of(name)] = encode_serf(coordinate)
    return node


@pytest.mark.parametrize(
    ("config", "bobs", "eves", "expected_count"),
    [
        pytest.param(
            FREQUENT_CONFIG, OURS, OURS, 1, id="29-of-30-skipped-if-all-match"
        ),
        pytest.param(
            FREQUENT_CONFIG, OURS, b"new.", 30, id="none-skipped-if-one-differs"
        ),
        pytest.param(FREQUENT_CONFIG, b"", b"", 30, id="none-skipped-without-digests"),
        pytest.param(b.quiet_config(), b"new.", b"new.", MAX_CATCH_UPS, id="catch-up"),
        pytest.param(
            b.quiet_config(), b"new.", b"old.", 0, id="no-catch-up-if-others-differ"
        ),
        pytest.param(b.quiet_config(), OURS, OURS, 0, id="no-catch-up-if-all-match"),
    ],
)
def test_state_digests_in_acks_determine_how_many_push_pulls_are_started(
    config: MembershipConfig, bobs: bytes, eves: bytes, expected_count: int
) -> None:
    node = node_receiving_digests(config, bobs, eves)

    assert len(node.advance(120).push_pulls()) == expected_count


def test_outdated_state_digests_have_no_effect_on_when_push_pulls_start() -> None:
    # Matching digests no longer count after a few probe periods.
    node = node_receiving_digests(FREQUENT_CONFIG, OURS, OURS)
    assert not node.advance(8).push_pulls()
    effects = run_periodic_push_pull(node.membership.state, node.now + 5)
    assert b.Effects(effects).push_pulls()

    # Differing digests do not count if ours has changed since they arrived.
    node = node_receiving_digests(b.quiet_config(), b"new.", b"new.")
    for incarnation in range(1, 12):
        node.receive(alive("joe", incarnation))
        assert not node.advance(1).push_pulls()


@pytest.mark.parametrize(
    ("update", "changes_digest"),
    [
        (alive("joe"), True),
        (alive(EVE, incarnation=2), True),
        (dead(EVE, by=BOB), True),
        (b.serf(LeaveIntent(3, EVE)), True),
        (b.serf(UserEventMessage(3, "deploy", b"", coalesce=True)), True),
        (suspect(EVE, by=BOB), False),
    ],
)
def test_state_digest_covers_live_members_their_incarnations_and_user_events(
    update: Message, changes_digest: bool
) -> None:
    """The two nodes learn of Bob and Eve in opposite orders, which must not matter."""
    unchanged = Harness().start(EVE).add_nodes(BOB)
    updated = Harness().start().add_nodes(BOB)

    updated.receive(alive(EVE), update)

    assert (digest_of(unchanged) != digest_of(updated)) == changes_digest
    # Eve is a Serf agent, so she is not sent a digest.
    assert digest_of(unchanged, pinged_by=EVE) == b""


@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param([alive(EVE)], [alive(EVE, meta=b"role")], id="tags"),
        pytest.param([alive(EVE)], [alive(EVE, address=b.address_of("x"))], id="place"),
        pytest.param(
            [alive(EVE), dead(EVE, by=BOB)],
            [alive(EVE), dead(EVE, by=BOB), b.serf(LeaveIntent(3, EVE))],
            id="dead-or-left",
        ),
    ],
)
def test_state_digests_differ_if_nodes_disagree_about_one_incarnation(
    first: list[Message], second: list[Message]
) -> None:
    digests = set()
    for messages in (first, second):
        node = Harness().start().add_nodes(BOB)
        node.receive(*messages)
        digests.add(digest_of(node))

    assert len(digests) == 2


def test_periodic_push_pull_goes_to_the_member_whose_digest_differs() -> None:
    node = node_receiving_digests(FREQUENT_CONFIG, OURS, b"new.")
    node.advance(4)

    partners = {opened.to for opened, _ in node.advance(60).push_pulls()}

    assert partners == {b.address_of(EVE)}


def test_newcomer_does_not_try_to_catch_up_on_earlier_deaths() -> None:
    """No push/pull would tell it of them."""
    theirs = digest_of(Harness().start().add_nodes(BOB, EVE)) + b"dead"
    node = node_receiving_digests(b.quiet_config(), theirs, theirs)

    assert not node.advance(30).push_pulls()


# --- After a sleep --------------------------------------------------------------------


@pytest.mark.parametrize(("seconds", "count"), [(LONG_STALL - 1, 0), (LONG_STALL, 2)])
def test_only_a_long_stall_starts_push_pulls(seconds: float, count: int) -> None:
    node = Harness(b.quiet_config()).start().add_nodes(*b.numbered_names(5))

    assert len(node.stall(seconds).push_pulls()) == count


def test_new_link_repeats_the_push_pull_after_a_sleep_until_a_list_arrives() -> None:
    """The first attempts fail if the laptop's network is not back yet."""
    node = Harness(b.quiet_config()).start().add_nodes(BOB, EVE)
    for attempt, _ in node.stall(LONG_STALL).push_pulls():
        node.handle(StreamFailed(attempt.stream, "network is unreachable"))

    ((repeated, _),) = node.handle(LinkMade(b.key_of(BOB))).push_pulls()
    assert repeated.to == b.address_of(BOB)

    response = PushPull(join=False, nodes=(b.listed(BOB, meta=b.signed_meta(BOB)),))
    node.handle(StreamResponseReceived(repeated.stream, response))
    assert not node.handle(LinkMade(b.key_of(EVE))).push_pulls()


def test_member_that_others_no_longer_list_is_probed_soon_after_a_sleep() -> None:
    """A member list omits the members that have been dead for a while."""
    names = b.numbered_names(50)
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, *names)
    node.advance(12)
    (request, _), _ = node.stall(LONG_STALL).push_pulls()

    response = PushPull(join=False, nodes=tuple(map(b.listed, names)))
    node.handle(StreamResponseReceived(request.stream, response))
    effects = node.advance(2 * b.LAN_CONFIG.probe_interval)

    assert effects.sent(Ping, to=BOB)


def test_member_that_refutes_or_dies_while_it_waits_for_a_probe_is_skipped() -> None:
    """Members that are still in doubt would otherwise have to wait behind it."""
    names = b.numbered_names(MAX_BACKGROUND_PROBES + 3)
    *probed, refuter, leaver, silent = names
    node = Harness(b.quiet_config(MembershipConfig())).start().add_nodes(*names)
    report_dead(node, names)
    node.advance(0)
    node.receive(b.signed_alive(refuter, incarnation=2), dead(leaver, by=leaver))
    pings = [ping for ping in node.effects.sent(Ping) if ping.node in probed]

    effects = node.receive(*(Ack(ping.seq_no) for ping in pings))

    assert [ping.node for ping in effects.sent(Ping)] == [silent]


def ask_to_join(seed: Harness, newcomer: NodeState) -> b.Effects:
    request = PushPull(join=True, nodes=(newcomer,))
    return seed.handle(events.StreamReceived("stream", newcomer.address, request))


def seed_that_is_merging_a_large_list() -> Harness:
    seed = Harness().start()
    names = b.numbered_names(LARGE_PUSH_PULL_MEMBERS + 1)
    join(seed, PushPull(join=True, nodes=tuple(map(b.listed, names))))
    return seed


def test_seed_refuses_newcomers_while_it_has_only_a_part_of_the_list() -> None:
    seed = seed_that_is_merging_a_large_list()

    assert ask_to_join(seed, b.listed(EVE)) == [
        events.RespondOnStream("stream", Err(BUSY))
    ]

    seed.advance(0)
    response = response_in(ask_to_join(seed, b.listed(EVE)))
    assert len(response.nodes) > LARGE_PUSH_PULL_MEMBERS


def test_newcomers_of_one_moment_share_a_list_and_a_later_one_sees_them_all() -> None:
    seed = seed_that_is_merging_a_large_list()
    seed.advance(0)
    names = [f"new{number}" for number in range(20)]

    responses = [response_in(ask_to_join(seed, b.listed(name))) for name in names]
    seed.advance(1 / LISTS_FOR_NEWCOMERS.per_second)
    later = response_in(ask_to_join(seed, b.listed(EVE)))

    assert len(set(map(id, responses))) == LISTS_FOR_NEWCOMERS.burst
    assert {node.name for node in later.nodes} >= set(names)


def test_shared_list_does_not_hide_that_a_newcomers_name_has_just_been_taken() -> None:
    seed = seed_that_is_merging_a_large_list()
    seed.advance(0)
    for name in ("a", "b", "c", "d", EVE):
        ask_to_join(seed, b.listed(name))

    twin = replace(b.listed(EVE), address=b.address_of(BOB))

    assert b.listed(EVE) in response_in(ask_to_join(seed, twin)).nodes
