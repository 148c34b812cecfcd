"""Tests for spreading claims over the links, and for the ceiling on that work."""

from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import LinkMade, SendOverLinks, Stalled
from gossipchat.cluster.membership.events import AddressChanged, Status
from gossipchat.cluster.membership.extensions.claims import HEALS, send_heal
from gossipchat.cluster.membership.extensions.flood import (
    BULK_FRAMES_PER_ROUND,
    MAX_SIZE_WITHOUT_BULK_PACING,
    REPLAY_PERIOD,
    ROUNDS,
    short_alive,
)
from gossipchat.cluster.wire.frames import ClaimKind, Claims, ShortClaim, encode_frame
from gossipchat.cluster.wire.memberlist import Alive, Message, Ping, decode, encode
from gossipchat.cluster.wire.serf import JoinIntent
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Harness, signed_alive

CONFIG = b.quiet_config(probe_interval=9000.0)
PEERS = (EVE, "ann", "joe")
EVES_KEY = b.key_of(EVE)


def linked_node(*others: str) -> Harness:
    """Start a node with links to ``PEERS``, and wait until it has nothing to send."""
    node = Harness(CONFIG).start().add_nodes(BOB, *PEERS, *others)
    node.advance(2 * REPLAY_PERIOD)
    return node.link_to(*PEERS)


def frame_about_bob(incarnation: int) -> Claims:
    """Return the frame with which another node passes on a refutation by Bob."""
    node = linked_node()
    node.receive(signed_alive(BOB, incarnation))
    return node.advance(0).frames(Claims)[0]


def test_new_claim_is_sent_once_to_each_peer_that_lacks_it_and_is_not_gossiped() -> (
    None
):
    node = linked_node()
    frame = frame_about_bob(incarnation=2)

    node.receive_frame(EVES_KEY, frame)
    node.receive_frame(b.key_of("ann"), frame)

    assert node.advance(0) == [SendOverLinks(frame, to=(b.key_of("joe"),))]
    assert node.incarnation(BOB) == 2
    assert node.receive_frame(b.key_of("joe"), frame) == []
    assert node.advance(10) == []


def test_join_is_flooded_in_one_frame_with_the_complete_record_and_intent() -> None:
    node = linked_node()
    messages: tuple[Message, ...] = (
        signed_alive("carl"),
        b.serf(JoinIntent(3, NodeName("carl"))),
    )

    node.receive(*messages)

    effects = node.advance(10)
    assert effects.frames(Claims) == [Claims(tuple(map(encode, messages)))] * len(PEERS)
    assert effects.sent(object) == effects.sent(Ping, to="carl")


@pytest.mark.parametrize("reason", ["agent", "dead peers"])
def test_claims_are_gossiped_as_well_if_the_links_do_not_reach_everyone(
    reason: str,
) -> None:
    node = linked_node()
    if reason == "agent":
        node.receive(b.alive("agent"))
    else:
        node.receive(*(b.dead(name, by=BOB) for name in PEERS))

    node.receive(signed_alive(BOB, incarnation=2))

    assert signed_alive(BOB, incarnation=2) in node.advance(1).sent(Alive)


@pytest.mark.full
@pytest.mark.parametrize(("stalls", "slowdown"), [(False, 1), (True, 3)])
def test_rate_of_frames_has_a_ceiling_that_falls_when_the_node_runs_late(
    stalls: bool, slowdown: int
) -> None:
    """A hundred claims arrive per second for 10 seconds, and none of them is lost."""
    names = b.numbered_names(100)
    node = linked_node(*names)

    for incarnation in range(2, 12):
        for name in names:
            node.receive(signed_alive(name, incarnation))
            node.advance(0.01)
            if stalls:
                node.handle(Stalled(0.25))

    rounds = len(node.effects.frames(Claims)) / len(PEERS)
    assert rounds <= ROUNDS.burst + 10 * ROUNDS.per_second / slowdown
    node.advance(30)
    assert all(len(node.effects.flooded(to=peer)) == 1000 for peer in PEERS)


def test_return_of_a_dead_member_renews_the_burst_but_not_every_time() -> None:
    node = linked_node()

    def is_return_flooded_promptly(incarnation: int) -> bool:
        for name in b.numbered_names(2 * ROUNDS.burst):
            node.receive(signed_alive(name, incarnation))
            node.advance(0.01)
        node.receive(b.dead(BOB, incarnation - 1, by=b.ME))
        node.receive(signed_alive(BOB, incarnation))
        # The frame that was already waiting is due within this time.
        effects = node.advance(1 / len(PEERS))
        claim = (ClaimKind.ALIVE, BOB, incarnation)
        return all(claim in effects.flooded(to=peer) for peer in PEERS)

    assert is_return_flooded_promptly(incarnation=2)
    node.advance(1)
    assert not is_return_flooded_promptly(incarnation=3)


def heal_for(node: Harness, names: Iterable[NodeName], incarnation: int) -> Claims:
    members = node.membership.state.members.named(names)
    claims = tuple(short_alive(member, incarnation) for member in members)
    return Claims(short_claims=claims, is_heal=True)


def test_heal_is_forwarded_once_and_at_once_even_at_the_ceiling() -> None:
    node = linked_node()
    for name in b.numbered_names(2 * ROUNDS.burst):
        node.receive(signed_alive(name))
        node.advance(0.01)
    node.receive(b.dead(BOB, by=b.ME))
    heal = heal_for(node, [BOB], incarnation=2)

    node.receive_frame(EVES_KEY, heal)
    first = node.advance(0)
    second = node.receive_frame(b.key_of("ann"), heal)

    others = {b.key_of("ann"), b.key_of("joe")}
    assert [(sent.frame, set(sent.to)) for sent in first.of(SendOverLinks)] == [
        (heal, others)
    ]
    assert second == []
    assert node.advance(10).flooded(to="joe") == []
    assert node.status(BOB) is Status.ALIVE


@pytest.mark.parametrize("sender_count", [2, 3])
def test_heal_is_not_sent_to_peers_whose_copies_were_read_in_the_same_turn(
    sender_count: int,
) -> None:
    node = linked_node()
    heal = heal_for(node, [BOB], incarnation=2)

    for peer in PEERS[:sender_count]:
        node.receive_frame(b.key_of(peer), heal)

    recipients = [sent.to for sent in node.advance(10).of(SendOverLinks)]
    assert recipients == [(b.key_of(peer),) for peer in PEERS[sender_count:]]
    assert node.incarnation(BOB) == 2


def test_heals_beyond_their_limit_spread_like_ordinary_claims() -> None:
    node = linked_node()

    for incarnation in range(2, 100):
        node.receive_frame(EVES_KEY, heal_for(node, [BOB], incarnation))

    assert (ClaimKind.ALIVE, BOB, 99) in node.advance(1).flooded(to="joe")
    assert sum(frame.is_heal for frame in node.effects.frames(Claims)) == HEALS.burst


def test_heals_that_this_node_starts_are_sent_at_a_limited_rate_but_all_applied() -> (
    None
):
    node = linked_node()

    effects = b.Effects()
    for incarnation in range(2, 2 * HEALS.burst):
        claims = heal_for(node, [BOB], incarnation).short_claims
        effects += send_heal(node.membership.state, claims, node.now)
        assert node.incarnation(BOB) == incarnation

    assert len(effects.frames(Claims)) == HEALS.burst


def test_large_heal_interrupts_probing_but_repeated_heals_do_not_stop_it() -> None:
    names = b.numbered_names(40)
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(*names)

    probes = []
    for incarnation in range(2, 30):
        node.receive_frame(EVES_KEY, heal_for(node, names, incarnation))
        probes.append(node.advance(1).counters().count("probes"))

    assert probes[0] == 0
    assert all(sum(probes[first : first + 7]) >= 5 for first in range(22))


@pytest.mark.parametrize(
    ("accuser", "status"), [("n0", Status.ALIVE), ("ann", Status.SUSPECT)]
)
def test_accusation_by_a_member_of_a_lost_group_is_not_believed(
    accuser: str, status: Status
) -> None:
    far_side = b.numbered_names(6)
    node = Harness(b.quiet_config()).start()
    node.add_nodes(BOB, *PEERS, *far_side)
    node.receive(*map(b.suspect, far_side))

    node.receive_frame(EVES_KEY, b.short_claims(ClaimKind.SUSPECT, BOB, by=accuser))

    assert node.status(BOB) is status


def test_group_that_was_lost_long_ago_does_not_discredit_accusations() -> None:
    """Joe's return is a restart, but could also be the first sign of a heal."""
    lost = [*b.numbered_names(6), "joe"]
    node = Harness(b.quiet_config(), auto_ack=True).start()
    node.add_nodes(BOB, "ann", *lost)
    node.unresponsive = set(map(b.address_of, lost))
    node.receive(*(b.dead(name, by=b.ME) for name in lost))
    node.advance(20)
    node.receive(signed_alive("joe", 2))
    assert node.status(BOB) is Status.ALIVE

    node.receive_frame(EVES_KEY, b.short_claims(ClaimKind.SUSPECT, BOB, by="ann"))

    assert node.status(BOB) is Status.SUSPECT


def test_run_of_joins_costs_no_more_frames_if_the_node_has_more_links() -> None:
    """Ten members join per second for 10 seconds, and every peer learns of them all."""
    members = [f"member{number}" for number in range(MAX_SIZE_WITHOUT_BULK_PACING)]
    peers = members[:9]
    node = linked_node(*members).link_to(*peers)
    earlier = len(node.effects.frames(Claims))

    for name in b.numbered_names(100):
        node.receive(signed_alive(name))
        node.advance(0.1)

    rounds = (len(node.effects.frames(Claims)) - earlier) / BULK_FRAMES_PER_ROUND
    assert rounds <= ROUNDS.burst + 10 * ROUNDS.per_second
    node.advance(30)
    frames = node.effects.frames(Claims)[earlier:]
    assert sum(len(frame.messages) for frame in frames) == 100 * len([*PEERS, *peers])


def test_every_link_gets_the_news_of_a_failing_group_once_per_round() -> None:
    lost = b.numbered_names(40)
    peers = [f"peer{number}" for number in range(9)]
    node = linked_node(*lost, *peers).link_to(*peers)

    for name in lost:
        node.receive(b.suspect(name))
        node.advance(0.1)
    effects = node.effects + node.advance(1 / ROUNDS.per_second)

    for peer in peers:
        assert (ClaimKind.SUSPECT, lost[-1], 1) in b.Effects(effects).flooded(to=peer)


def test_node_asks_for_a_record_that_it_lacks_or_that_has_changed() -> None:
    frame = frame_about_bob(incarnation=2)
    request = SendOverLinks(Claims(wanted=(BOB,)), to=(EVES_KEY,))
    stranger = Harness(CONFIG).start().add_nodes(EVE)
    outdated = Harness(CONFIG).start(BOB).add_nodes(EVE)

    assert stranger.receive_frame(EVES_KEY, frame) == [request]
    assert outdated.receive_frame(EVES_KEY, frame) == [request]

    (response,) = (
        linked_node().receive_frame(EVES_KEY, Claims(wanted=(BOB,))).frames(Claims)
    )
    stranger.receive_frame(EVES_KEY, response)
    assert stranger.status(BOB) is Status.ALIVE


def test_suspect_gets_the_accusations_of_others_only_once_it_has_refuted() -> None:
    """They would wait in its connection, and might arrive after a partition."""
    node = linked_node()

    node.receive(b.suspect("ann"), b.dead(BOB))
    assert node.advance(1).flooded(to="ann") == [(ClaimKind.SUSPECT, "ann", 1)]

    effects = node.receive(signed_alive("ann", incarnation=2))
    assert (ClaimKind.DEAD, BOB, 1) in effects.flooded(to="ann")


@pytest.mark.parametrize("is_recent", [True, False])
def test_recent_claims_are_repeated_on_a_new_link(is_recent: bool) -> None:
    node = linked_node("carl")
    node.receive(b.dead(BOB))
    node.advance(1 if is_recent else REPLAY_PERIOD + 1)

    claims = node.handle(LinkMade(b.key_of("carl"))).flooded(to="carl")

    assert claims == ([(ClaimKind.DEAD, BOB, 1)] if is_recent else [])


def test_frame_is_invalid_if_an_accusation_in_it_could_not_be_gossiped() -> None:
    """A packet limits a name to 512 bytes, not characters."""
    claim = ShortClaim(ClaimKind.SUSPECT, BOB, 1, by=NodeName("é" * 300))

    with pytest.raises(UsageError):
        encode_frame(Claims(short_claims=(claim,)))


def test_node_recognizes_a_short_claim_about_itself_after_it_has_moved() -> None:
    node = linked_node()
    moved = node.handle(AddressChanged(b.address_of("elsewhere"), "")) + node.advance(0)
    own_alive = decode(b.Effects(moved).frames(Claims)[0].messages[0])
    assert isinstance(own_alive, Alive)
    incarnation = own_alive.incarnation + 1
    other = linked_node()
    other_name = NodeName("carl")
    other.receive(replace(own_alive, node=other_name))
    other.advance(10)
    other.receive(replace(own_alive, node=other_name, incarnation=incarnation))
    (claim,) = other.advance(10).frames(Claims)[0].short_claims

    vouching = Claims(short_claims=(replace(claim, name=own_alive.node),))
    node.receive_frame(EVES_KEY, vouching)

    assert node.incarnation(own_alive.node) == incarnation
