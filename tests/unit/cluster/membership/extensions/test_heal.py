"""Tests for reconnecting to dead members and recovering from partitions."""

import pytest
from msgspec.structs import replace as replace_field

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import (
    LeaveRequest,
    LinkMade,
    SendOverLinks,
    Started,
    WantLink,
)
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.events import Status, StreamResponseReceived
from gossipchat.cluster.membership.extensions.heal import (
    EXTRA_PING_DURATION,
    LINK_PING_DELAYS,
    RETRY_INTERVAL,
)
from gossipchat.cluster.membership.swim.refutation import INCARNATION_RESERVE
from gossipchat.cluster.wire.frames import ClaimKind, Claims
from gossipchat.cluster.wire.memberlist import (
    Ack,
    Alive,
    Dead,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    decode,
    encode,
)
from gossipchat.cluster.wire.serf import LeaveIntent
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    signed_alive,
    suspect,
)

BOBS_KEY = b.key_of(BOB)
PEER = b.key_of("peer")


def alive_claims(*names: str, incarnation: int) -> Claims:
    """Build a Claims frame with an alive message for each of the given nodes."""
    messages = tuple(encode(signed_alive(name, incarnation)) for name in names)
    return Claims(messages=messages)


def node_with_members(*names: str) -> Harness:
    """Start a node that knows the given live members, each with an identity key."""
    return Harness(b.quiet_config()).start().add_nodes(*names)


def node_with_bob_dead(*others: str, config: MembershipConfig | None = None) -> Harness:
    """Start a node that considers Bob dead. Every member except Bob acks its pings."""
    node = Harness(config or b.quiet_config(), auto_ack=True)
    node.start().add_nodes(BOB, *others)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB))
    node.advance_until(BOB, Status.DEAD, limit=1)
    return node


def ping_from(name: NodeName, address_of: str | None = None) -> Ping:
    """Build a ping from a member, optionally sent from another member's address."""
    source = b.address_of(address_of or name)
    return Ping(seq_no=7, node=ME, source=source, source_node=name)


@pytest.mark.parametrize(
    ("other_members", "min_pings", "max_pings"), [(0, 600, 600), (14, 30, 70)]
)
def test_live_members_share_the_work_of_pinging_a_dead_member(
    other_members: int, min_pings: int, max_pings: int
) -> None:
    """
    A lone node pings once per period. With 15 live members, each sends 1.25 / 15 pings
    per period, or about 50 in 600 seconds, once the extra pings have ended.
    """
    node = node_with_bob_dead(*b.numbered_names(other_members))
    node.advance(EXTRA_PING_DURATION)

    pings = node.advance(600).sent(Ping, to=BOB)

    assert min_pings <= len(pings) <= max_pings
    assert {ping.node for ping in pings} == {BOB}


@pytest.mark.promise("partitions")
@pytest.mark.parametrize("kind", [ClaimKind.DEAD, ClaimKind.CRASHED])
def test_earlier_failures_take_no_pings_from_the_member_that_was_lost_last(
    kind: ClaimKind,
) -> None:
    pods = b.numbered_names(30)
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(BOB, *pods)
    node.unresponsive.update(map(b.address_of, pods))
    node.receive_frame(PEER, b.short_claims(kind, *pods))
    node.advance(10)

    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB, by=ME))

    assert len(node.advance(20).sent(Ping, to=BOB)) == 20


@pytest.mark.parametrize("forgotten_locally", [True, False])
def test_reaped_member_is_pinged_until_it_is_explicitly_forgotten(
    forgotten_locally: bool,
) -> None:
    """A partition can last longer than a dead member stays in the member list."""
    config = b.quiet_config(dead_timeout=60.0, reap_interval=15.0)
    node = node_with_bob_dead(config=config)
    node.advance(120)
    assert node.status(BOB) is None
    assert node.advance(10).sent(Ping)

    if forgotten_locally:
        node.handle(events.ForgetMemberRequest(BOB))
    else:
        node.receive(b.serf(LeaveIntent(3, BOB, prune=True)))

    assert not node.advance(10).sent(Ping)


def test_reaped_member_that_returns_and_then_leaves_is_no_longer_pinged() -> None:
    config = b.quiet_config(dead_timeout=60.0, left_timeout=60.0, reap_interval=15.0)
    node = node_with_bob_dead(config=config)
    node.advance(120)

    bob_returns = signed_alive(BOB, incarnation=2)
    bob_leaves = dead(BOB, incarnation=2, by=BOB)
    node.receive(bob_returns, bob_leaves)
    node.advance(120)

    assert node.status(BOB) is None
    assert not node.advance(10).sent(Ping)


def test_dead_member_that_acks_must_prove_its_key_before_it_is_asked_to_refute() -> (
    None
):
    """
    Another node may have taken over the address, so the node pings Bob by name before
    it sends him a suspicion and its own alive message. The node increments its
    incarnation only once per partition.
    """
    node = node_with_bob_dead()

    for _ in range(2):
        named_ping = node.advance(2).sent(Ping)[-1]
        assert named_ping.node == BOB

        greeting = node.receive(Ack(named_ping.seq_no)).sent(object, to=BOB)
        message_types = [type(message) for message in greeting]
        assert message_types == [Ping, Suspect, Alive]
        assert node.incarnation(ME) == 2

    # Bob is marked alive while a ping is in flight. He may still consider us dead, so
    # he gets a ping that identifies us, but he no longer needs a greeting.
    named_ping = node.advance(2).sent(Ping)[-1]
    node.receive(signed_alive(BOB, incarnation=2))
    assert named_ping.source_node == ME
    assert node.receive(Ack(named_ping.seq_no)) == []


def test_suspicions_sent_to_a_dead_member_at_a_new_address_are_rate_limited() -> None:
    """
    Bob pings twice per interval and gets one suspicion. Eve gets none: she is a Serf
    agent with no identity key, so she could not prove that she has moved.
    """
    node = node_with_bob_dead()
    node.receive(alive(EVE), dead(EVE, by=ME))
    pings = [ping_from(name, address_of="carl") for name in (BOB, BOB, EVE)]

    for _ in range(2):
        effects = node.receive(*pings)
        assert effects.sent(Suspect, to="carl") == [suspect(BOB, by=ME)]
        assert not effects.sent(Ping)
        node.now += RETRY_INTERVAL


def node_that_rarely_pings_dead_bob() -> Harness:
    node = Harness(b.quiet_config(probe_interval=9000.0), auto_ack=True)
    node.start().add_nodes(BOB)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB, by=ME))
    node.advance(10)
    return node


@pytest.mark.parametrize(("peer", "pinged"), [(BOB, [BOB]), ("peer", [])])
def test_new_link_triggers_a_ping_only_if_the_peer_is_considered_dead(
    peer: str, pinged: list[str]
) -> None:
    node = node_that_rarely_pings_dead_bob().link_to(peer)

    assert [ping.node for ping in node.advance(0.1).sent(Ping)] == pinged


def test_dead_member_with_a_new_link_is_pinged_again_if_it_does_not_ack() -> None:
    node = node_that_rarely_pings_dead_bob()
    node.handle(LinkMade(BOBS_KEY))

    assert [ping.node for ping in node.advance(0.1).sent(Ping)] == [BOB]
    assert len(node.advance(5).sent(Ping)) == len(LINK_PING_DELAYS) - 1
    assert not node.advance(5).sent(Ping)


def test_node_joins_through_an_unknown_sender_only_if_it_knows_no_members() -> None:
    """Pings from two senders in quick succession start only one push/pull."""
    lone_node = node_with_members()
    push_pulls = lone_node.receive(ping_from(BOB), ping_from(EVE)).push_pulls()
    assert len(push_pulls) == 1

    node_in_cluster = node_with_members(EVE)
    assert not node_in_cluster.receive(ping_from(BOB)).push_pulls()


@pytest.mark.promise("partitions")
@pytest.mark.parametrize(
    ("remote_members", "eves_incarnation"),
    [
        pytest.param(
            [b.listed(BOB), b.listed(EVE, State.DEAD, incarnation=3)],
            4,
            id="each-side-considers-the-other-dead",
        ),
        pytest.param(
            [b.listed(BOB), b.listed("carl")], 2, id="other-side-has-forgotten-eve"
        ),
        pytest.param(
            [b.listed(BOB, incarnation=5)],
            1,
            id="bob-has-restarted-and-does-not-list-eve-yet",
        ),
        pytest.param(
            [b.listed(EVE, State.DEAD)], 1, id="other-side-has-no-member-that-we-lost"
        ),
        pytest.param([b.listed(BOB), b.listed(EVE, State.LEFT)], 1, id="eve-has-left"),
        pytest.param([b.listed(BOB), b.listed(EVE)], 1, id="both-sides-agree-on-eve"),
    ],
)
def test_node_vouches_for_live_members_that_are_dead_across_a_partition(
    remote_members: list[NodeState], eves_incarnation: int
) -> None:
    """On our side, Bob and Carl are dead and Eve is alive. Then Bob pings us."""
    node = node_with_bob_dead(EVE, "carl")
    node.unresponsive.add(b.address_of("carl"))
    node.receive(dead("carl", by=ME))
    node.advance(5)

    ((open_stream, _),) = node.receive(ping_from(BOB)).push_pulls()
    assert WantLink(BOBS_KEY, b.address_of(BOB)) in node.effects
    response = PushPull(join=False, nodes=tuple(remote_members))
    node.handle(StreamResponseReceived(open_stream.stream, response))

    assert node.incarnation(EVE) == eves_incarnation
    claims = node.handle(LinkMade(BOBS_KEY)).flooded(to=BOB)
    assert (ClaimKind.ALIVE, EVE, eves_incarnation) in claims


@pytest.mark.parametrize(("slept", "eves_incarnation"), [(0.5, 2), (3600.0, None)])
def test_response_to_a_push_pull_vouches_unless_this_node_has_just_been_asleep(
    slept: float, eves_incarnation: int | None
) -> None:
    """Eve may really have died while this node was asleep."""
    node = node_with_bob_dead(EVE)
    node.unresponsive.add(b.address_of(EVE))
    node.stall(slept)

    effects = node.receive_push_pull(b.listed(BOB), b.listed(EVE, State.DEAD))

    (response,) = (each.message for each in effects.of(events.RespondOnStream))
    assert isinstance(response, PushPull)
    incarnations = {each.name: each.incarnation for each in response.nodes}
    assert incarnations.get(EVE) == eves_incarnation
    assert node.incarnation(EVE) == (eves_incarnation or 1)


def test_node_that_slept_lists_a_member_again_once_another_node_has() -> None:
    node = node_with_members(BOB, EVE)
    (request, _), _ = node.stall(3600.0).push_pulls()
    # A request may have waited since before the sleep, so only a response counts.
    node.receive_push_pull(b.listed(EVE))
    current = PushPull(join=False, nodes=(b.listed(BOB),))
    node.handle(events.StreamResponseReceived(request.stream, current))

    effects = node.receive_push_pull(b.listed(BOB))

    (response,) = (each.message for each in effects.of(events.RespondOnStream))
    assert isinstance(response, PushPull)
    assert {BOB, EVE} & {each.name for each in response.nodes} == {BOB}


def test_node_adopts_and_persists_the_incarnation_that_was_vouched_for_it() -> None:
    node = node_with_members(BOB)
    vouched = replace_field(node.membership.state.local.as_alive(), incarnation=60)

    effects = node.receive(vouched)

    assert node.incarnation(ME) == 60
    assert events.PersistCounter("incarnation", 60 + INCARNATION_RESERVE) in effects


def test_vouched_incarnations_are_reserved_on_disk_so_that_few_heals_write() -> None:
    node = Harness(b.quiet_config())
    (saved,) = (
        each.value
        for each in node.handle(Started()).of(events.PersistCounter)
        if each.what == "incarnation"
    )
    alive = node.membership.state.local.as_alive()

    writing = []
    for incarnation in range(2, 2 * INCARNATION_RESERVE):
        assert incarnation <= saved
        effects = node.receive(replace_field(alive, incarnation=incarnation))
        for counter in effects.of(events.PersistCounter):
            writing.append(incarnation)
            saved = counter.value

    assert writing == [10, 19, 28]


def test_node_does_not_vouch_for_a_member_that_is_leaving() -> None:
    node = node_with_bob_dead(EVE)
    node.receive(b.serf(LeaveIntent(3, EVE)))

    node.receive_push_pull(b.listed(BOB), b.listed(EVE, State.DEAD))

    assert node.incarnation(EVE) == 1


def test_node_that_is_vouched_for_after_its_leave_message_leaves_again() -> None:
    node = node_with_members(*b.numbered_names(8))
    state = node.membership.state
    vouched = replace_field(state.local.as_alive(), incarnation=6)
    node.handle(LeaveRequest())
    while not state.has_left:
        node.advance(0.1)

    node.receive(vouched)

    assert Dead(incarnation=6, node=ME, by=ME) in node.advance(0.5).sent(Dead)


def test_members_that_die_and_return_together_cause_no_writes() -> None:
    names = b.numbered_names(20)
    node = node_with_members(*names)

    node.receive(*(dead(name, by=ME) for name in names))
    node.receive_frame(PEER, alive_claims(*names, incarnation=2))

    assert len(node.effects.status_changes()) == 2 * len(names)
    assert not node.effects.of(events.PersistMember)


def test_heal_discards_death_reports_that_have_not_been_gossiped_yet() -> None:
    """
    The reports would otherwise reach the other side of the partition, where those
    members are healthy.
    """
    node = node_with_members(BOB, "carl", EVE)
    node.receive(dead(BOB, by=ME), dead("carl", by=ME))

    node.receive(signed_alive("carl", incarnation=2))

    assert dead(BOB, by=ME) not in node.advance(3).sent(Dead)


def test_members_that_are_still_dead_shortly_after_a_heal_are_pinged() -> None:
    node = node_with_members(BOB, "carl", EVE)
    node.receive(*(dead(name, by=ME) for name in (BOB, "carl", EVE)))

    node.receive(signed_alive(EVE, incarnation=2))

    effects = node.advance(0.4)
    assert effects.sent(Ping, to=BOB)
    assert effects.sent(Ping, to="carl")


@pytest.mark.parametrize(
    ("seconds_dead", "incarnation", "expected"),
    [(0, 2, Status.ALIVE), (0, 1, Status.DEAD), (90, 1, Status.ALIVE)],
)
def test_alive_message_in_a_claims_frame_revives_a_member_if_it_is_newer(
    seconds_dead: int, incarnation: int, expected: Status
) -> None:
    """
    Once Bob has been dead for so long that memberlist would have forgotten him, any
    incarnation counts as newer.
    """
    node = node_with_bob_dead()
    node.advance(seconds_dead)

    node.receive_frame(PEER, alive_claims(BOB, incarnation=incarnation))

    assert node.status(BOB) is expected


def test_malformed_message_in_a_claims_frame_is_skipped() -> None:
    node = node_with_members(BOB)
    frame = Claims(messages=(b"\xff\xff", encode(signed_alive(EVE))))

    effects = node.receive_frame(PEER, frame)

    assert node.status(EVE) is Status.ALIVE
    assert effects.counters() == ["dropped.malformed_claim"]


@pytest.mark.parametrize(("dead_count", "seconds"), [(5, 5), (40, 80)])
def test_dead_members_are_pinged_round_robin(dead_count: int, seconds: int) -> None:
    names = b.numbered_names(dead_count)
    node = node_with_members(*names)
    node.receive(*(dead(name, by=ME) for name in names))

    effects = node.advance(seconds)

    assert all(effects.sent(Ping, to=name) for name in names)


def test_departed_member_that_pings_us_is_prompted_to_refute() -> None:
    """A node with an old data directory can spread a leave intent from long ago."""
    node = node_with_bob_dead()
    node.receive(b.serf(LeaveIntent(3, BOB)))
    assert node.status(BOB) is Status.LEFT

    effects = node.receive(ping_from(BOB))

    assert effects.sent(Suspect, to=BOB) == [suspect(BOB, by=ME)]


def test_dead_member_at_our_own_address_is_not_pinged() -> None:
    """A node that restarted under a new name would otherwise ping itself."""
    node = Harness(b.quiet_config()).start()
    node.receive(alive("before", address=b.MY_ADDRESS), dead("before"))
    assert node.status("before") is Status.DEAD

    assert not node.advance(60).sent(Ping)


@pytest.mark.parametrize(
    ("other_members", "declared_by", "min_attempts", "max_attempts"),
    [
        pytest.param(0, EVE, 50, 50, id="only-live-member"),
        pytest.param(9, EVE, 1, 12, id="ten-live-members"),
        pytest.param(0, BOB, 0, 0, id="bob-left"),
    ],
)
def test_node_tries_to_rejoin_dead_members_over_tcp_as_serf_does(
    other_members: int, declared_by: str, min_attempts: int, max_attempts: int
) -> None:
    """Every 30 seconds, the node makes an attempt with probability dead / live."""
    config = b.quiet_config(reconnect_interval=30)
    node = node_with_bob_dead(*b.numbered_names(other_members), config=config)
    node.receive(dead(BOB, by=declared_by))

    attempts = node.advance(1500).push_pulls()

    assert min_attempts <= len(attempts) <= max_attempts
    response = PushPull(join=True, nodes=(b.listed(BOB, meta=b.signed_meta(BOB)),))
    for opened, request in attempts:
        node.handle(StreamResponseReceived(opened.stream, response))
        assert opened.to == b.address_of(BOB)
        assert request.join
        assert node.status(BOB) is Status.ALIVE


def test_node_introduces_itself_to_a_neighbor_that_returns_from_the_dead() -> None:
    """The neighbor may have restarted without its member list."""
    node = node_with_bob_dead(EVE)
    node.handle(LinkMade(BOBS_KEY))

    effects = node.receive(signed_alive(BOB, incarnation=2))

    (sent,) = [each for each in effects.of(SendOverLinks) if each.to == (BOBS_KEY,)]
    assert isinstance(sent.frame, Claims)
    (message,) = map(decode, sent.frame.messages)
    assert isinstance(message, Alive)
    assert message.node == ME


def test_member_restored_from_disk_is_dead_until_it_returns_with_its_key() -> None:
    bob = events.PersistMember(BOB, b.address_of(BOB), key=BOBS_KEY)
    eve = b.stored(EVE, left=True)
    node = Harness(b.quiet_config(), stored_members=(bob, eve)).start()
    assert node.status(BOB) is Status.DEAD
    assert node.status(EVE) is Status.LEFT
    assert node.member(BOB).key == BOBS_KEY
    assert not node.membership.has_live_member_at(b.address_of(BOB))

    node.receive(alive(BOB, meta=b.signed_meta(BOB, b.private_key_of(EVE))))
    assert node.status(BOB) is Status.DEAD

    node.receive(signed_alive(BOB))
    assert node.status(BOB) is Status.ALIVE


def test_stored_member_with_our_own_name_is_not_restored() -> None:
    node = Harness(b.quiet_config(), stored_members=(b.stored(ME),)).start()

    assert not node.advance(10).sent(Ping)
    assert node.status(ME) is Status.ALIVE


def test_stored_members_are_restored_in_order_up_to_max_members() -> None:
    stored = tuple(map(b.stored, b.numbered_names(20)))

    node = Harness(b.quiet_config(max_members=5), stored_members=stored).start()

    assert node.membership.names() == ["me", "n0", "n1", "n2", "n3"]


def test_every_node_of_a_small_cluster_retries_a_lost_seed() -> None:
    membership = node_with_bob_dead(*b.numbered_names(15)).membership

    assert all(membership.is_our_turn_to_retry(b.address_of(BOB)) for _ in range(100))


def test_only_a_few_nodes_retry_a_seed_and_fewer_if_it_was_lost_with_a_group() -> None:
    names = b.numbered_names(60)
    node = node_with_bob_dead(*names)

    def count_retries() -> int:
        seed = b.address_of(BOB)
        return sum(node.membership.is_our_turn_to_retry(seed) for _ in range(1000))

    assert 200 < count_retries() < 350
    node.receive(*(dead(name, by=ME) for name in names[:10]))
    assert 0 < count_retries() < 150


def test_stranger_ignores_the_gossip_of_a_node_that_has_just_woken_up() -> None:
    node = Harness(b.quiet_config(probe_interval=9000.0)).start().add_nodes(BOB)
    stranger = Harness(local=replace_field(b.local_node(), name=EVE)).start()
    node.stall(60)

    packets = node.advance(2).of(events.SendPacket)
    for packet in packets:
        stranger.receive(*map(decode, packet.parts))

    assert node.effects.sent(Alive, to=BOB)
    assert stranger.membership.names() == [EVE]


def test_greeting_for_a_dead_member_is_split_if_it_does_not_fit_in_a_packet() -> None:
    local = LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, tags={"big": "x" * 400})
    node = Harness(b.quiet_config(), local=local, budget=520).start().add_nodes(BOB)
    node.receive(dead(BOB, by=ME))
    node.advance(60)

    effects = node.receive(ping_from(BOB))

    assert effects.sent(Alive, to=BOB)
    assert effects.sent(Suspect, to=BOB)
    for packet in effects.of(events.SendPacket):
        assert sum(map(len, packet.parts)) <= 520


@pytest.mark.parametrize("returning", [(BOB,), (BOB, EVE)])
def test_lists_are_compared_only_with_a_member_that_returns_alone(
    returning: tuple[NodeName, ...],
) -> None:
    """If several return together, another node has compared lists already."""
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(*returning)
    node.unresponsive.update(map(b.address_of, returning))
    node.receive(*(dead(name, by=ME) for name in returning))
    node.advance(60)
    assert {node.status(name) for name in returning} == {Status.DEAD}
    node.effects.clear()

    node.receive_frame(PEER, alive_claims(*returning, incarnation=2))
    node.advance(1)

    streams = node.effects.of(events.OpenStream)
    has_compared = any(isinstance(each.message, PushPull) for each in streams)
    assert has_compared == (len(returning) == 1)
