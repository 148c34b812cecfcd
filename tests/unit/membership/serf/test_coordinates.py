"""Serf's network coordinates."""

from itertools import permutations
from math import dist
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.errors import RefusedError
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.serf import coordinates
from gossipchat.membership.serf.coordinates import ORIGIN, Coordinates, distance
from gossipchat.membership.serf.serf import estimate_rtt
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Ack, Ping
from gossipchat.wire.serf import Coordinate, decode_as, encode_serf
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, ME, Driven, alive

EIGHT = (0.0,) * 8


def entry(name: str = BOB) -> MemberRecord:
    return MemberRecord(NodeName(name), b.address_of(name))


def test_a_node_begins_at_the_origin() -> None:
    """Vec 0, Error 1.5, Adjustment 0, Height 1e-5; the ack of a ping brings it."""
    assert Coordinate(EIGHT, 1.5, 0.0, 1e-5) == ORIGIN
    node = Driven(b.quiet()).start(BOB)
    (ack,) = node.hear(Ping(5, ME, b.address_of(BOB), BOB)).sent(Ack)
    assert decode_as(Coordinate, ack.payload or b"") == ORIGIN


def test_a_distance_counts_heights_and_adjustments() -> None:
    """Unless the adjustments make it nothing."""
    one = Coordinate((0.003, 0.004, *EIGHT[2:]), height=0.001)
    assert distance(one, ORIGIN) == pytest.approx(0.00601)
    assert distance(replace(one, adjustment=0.01), ORIGIN) == pytest.approx(0.01601)
    assert distance(replace(one, adjustment=-1.0), ORIGIN) == pytest.approx(0.00601)


def test_one_round_trip_moves_a_place_as_vivaldi_says() -> None:
    """By hand: from the origin, a peer 30 ms away on one axis, 50 ms measured."""
    here = Coordinates(Random(0))
    there = Coordinate((0.03, *EIGHT[1:]), error=1.5, height=1e-5)
    here.update(entry(), encode_serf(there), 0.05)
    apart = 0.03 + 2e-5
    force = 0.25 * 0.5 * (0.05 - apart)
    assert here.local.vec[0] == pytest.approx(-force, rel=1e-3)
    assert here.local.vec[1:] == pytest.approx(EIGHT[1:])
    error = 0.125 * (0.05 - apart) / 0.05 + 1.5 * 0.875
    assert here.local.error == pytest.approx(error)
    height = 2e-5 * force / 0.03 + 1e-5
    assert here.local.height == pytest.approx(height, rel=1e-3)
    miss = 0.05 - (0.03 + force + height + 1e-5)
    assert here.local.adjustment == pytest.approx(miss / 40, rel=1e-3)


def test_the_median_of_three_round_trips_counts() -> None:
    """One that was held up does not throw a place off."""
    calm, shaken = Coordinates(Random(1)), Coordinates(Random(1))
    there = encode_serf(Coordinate((0.01, *EIGHT[1:])))
    one, other = entry(), entry()
    for rtt in (0.01, 0.01, 9.0):
        calm.update(one, there, 0.01)
        shaken.update(other, there, rtt)
    assert calm.local == shaken.local


def test_places_settle_until_distances_are_round_trips() -> None:
    """Five sites on a plane, each pinging the others in turn."""
    sites = [(0, 0), (30, 0), (0, 40), (50, 60), (80, 10)]
    real = {
        (a, z): 0.002 + dist(sites[a], sites[z]) / 1000
        for a, z in permutations(range(len(sites)), 2)
    }
    nodes = [Coordinates(Random(seed)) for seed in range(len(sites))]
    peers = {pair: entry(str(pair)) for pair in real}
    for _ in range(300):
        for (a, z), rtt in real.items():
            nodes[a].update(peers[a, z], nodes[z].payload(), rtt)
    for (a, z), rtt in real.items():
        assert distance(nodes[a].local, nodes[z].local) == pytest.approx(rtt, rel=0.25)


def test_what_is_no_place_or_no_round_trip_moves_nobody() -> None:
    here, member = Coordinates(Random(0)), entry()
    nowhere = Coordinate((1e300, *EIGHT[1:])), Coordinate(error=-1.0)
    for payload in (None, b"", b"\x02nonsense", *map(encode_serf, nowhere)):
        here.update(member, payload, 0.1)
    for rtt in (10.1, -0.1):
        here.update(member, encode_serf(ORIGIN), rtt)
    assert (here.local, member.coordinate) == (ORIGIN, None)


numbers, sizes = st.floats(-60, 60), st.floats(0, 60)
places = st.builds(Coordinate, st.tuples(*[numbers] * 8), sizes, numbers, sizes)


@given(st.lists(st.tuples(places, st.floats(0, 10)), max_size=30))
def test_no_liar_moves_us_out_of_this_world(
    lies: list[tuple[Coordinate, float]],
) -> None:
    here, member = Coordinates(Random(0)), entry()
    for there, rtt in lies:
        here.update(member, encode_serf(there), rtt)
        assert coordinates.is_plausible(here.local)
        assert decode_as(Coordinate, here.payload()) == here.local


def test_the_ack_of_a_probe_tells_how_far_away_a_member_is() -> None:
    node, there = Driven(b.quiet()).start(BOB), Coordinate((0.02, *EIGHT[1:]))
    for name, why in ((BOB, "no coordinate yet"), ("joe", "no member named joe")):
        with pytest.raises(RefusedError, match=why):
            estimate_rtt(node.membership.state, name, ME)
    ping = node.next_sent(Ping)
    node.now += 0.02
    node.hear(Ack(ping.seq_no, encode_serf(there)), alive(incarnation=2))
    assert estimate_rtt(node.membership.state, BOB, ME) == pytest.approx(0.02, rel=0.01)
