"""Tests for Vivaldi network coordinates."""

from itertools import permutations
from math import dist
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.core.coordinates import (
    MAX_COMPONENT,
    ORIGIN,
    Coordinates,
    distance,
    is_plausible,
)
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.serf.serf import estimate_rtt
from gossipchat.cluster.wire.memberlist import Ack, Ping
from gossipchat.cluster.wire.serf import Coordinate, decode_as, encode_serf
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, ME, Harness, alive


def vector(*components: float) -> tuple[float, ...]:
    """Pad the given components with zeros to Serf's eight dimensions."""
    return components + (0.0,) * (8 - len(components))


def record(name: str = BOB) -> MemberRecord:
    return MemberRecord(name=NodeName(name), address=b.address_of(name))


def test_new_node_reports_serfs_initial_coordinate_in_its_acks() -> None:
    assert Coordinate(vec=vector(), error=1.5, adjustment=0.0, height=1e-5) == ORIGIN
    node = Harness(b.quiet_config()).start(BOB)

    (ack,) = node.receive(Ping(5, ME, b.address_of(BOB), BOB)).sent(Ack)

    assert decode_as(Coordinate, ack.payload or b"") == ORIGIN


def test_vivaldi_distance_includes_heights_and_adjustments_but_stays_positive() -> None:
    coordinate = Coordinate(vector(0.003, 0.004), height=0.001)
    adjusted = replace(coordinate, adjustment=0.01)
    overadjusted = replace(coordinate, adjustment=-1.0)

    assert distance(coordinate, ORIGIN) == pytest.approx(0.00601)
    assert distance(adjusted, ORIGIN) == pytest.approx(0.01601)
    assert distance(overadjusted, ORIGIN) == pytest.approx(0.00601)


def test_single_sample_moves_the_coordinate_according_to_vivaldis_formulas() -> None:
    """The peer's coordinate is 30 ms away, but the measured round trip takes 50 ms."""
    coordinates = Coordinates(Random(0))
    remote = Coordinate(vector(0.03), error=1.5, height=1e-5)

    coordinates.update(record(), encode_serf(remote), rtt=0.05)

    estimate = 0.03 + 2e-5
    force = 0.25 * 0.5 * (0.05 - estimate)
    error = 0.125 * (0.05 - estimate) / 0.05 + 1.5 * 0.875
    height = 2e-5 * force / 0.03 + 1e-5
    residual = 0.05 - (0.03 + force + height + 1e-5)
    local = coordinates.local
    assert local.vec[0] == pytest.approx(-force, rel=1e-3)
    assert local.vec[1:] == pytest.approx((0.0,) * 7)
    assert local.error == pytest.approx(error)
    assert local.height == pytest.approx(height, rel=1e-3)
    assert local.adjustment == pytest.approx(residual / 40, rel=1e-3)


def test_single_latency_spike_is_removed_by_the_median_filter() -> None:
    payload = encode_serf(Coordinate(vector(0.01)))

    def coordinate_after(*rtts: float) -> Coordinate:
        coordinates = Coordinates(Random(1))
        member = record()
        for rtt in rtts:
            coordinates.update(member, payload, rtt)
        return coordinates.local

    assert coordinate_after(0.01, 0.01, 9.0) == coordinate_after(0.01, 0.01, 0.01)


@pytest.mark.full
def test_coordinates_converge_so_that_distances_approximate_round_trip_times() -> None:
    """Five sites on a plane ping each other in turn."""
    sites = [(0, 0), (30, 0), (0, 40), (50, 60), (80, 10)]
    rtts = {
        (source, target): 0.002 + dist(sites[source], sites[target]) / 1000
        for source, target in permutations(range(len(sites)), 2)
    }
    nodes = [Coordinates(Random(seed)) for seed in range(len(sites))]
    records = {pair: record(str(pair)) for pair in rtts}

    for _ in range(300):
        for (source, target), rtt in rtts.items():
            nodes[source].update(records[source, target], nodes[target].payload(), rtt)

    for (source, target), rtt in rtts.items():
        estimate = distance(nodes[source].local, nodes[target].local)
        assert estimate == pytest.approx(rtt, rel=0.25)


def test_coordinate_that_a_sample_pushes_out_of_bounds_is_reset() -> None:
    coordinates = Coordinates(Random(0))
    coordinates.local = Coordinate(vector(MAX_COMPONENT))
    remote = Coordinate(vector(MAX_COMPONENT - 0.1))

    coordinates.update(record(), encode_serf(remote), rtt=10.0)

    assert coordinates.local == ORIGIN


def test_invalid_coordinates_and_round_trip_times_are_ignored() -> None:
    coordinates = Coordinates(Random(0))
    member = record()
    too_far = encode_serf(Coordinate(vector(1e300)))
    negative_error = encode_serf(Coordinate(error=-1.0))

    for payload in (None, b"", b"\x02nonsense", too_far, negative_error):
        coordinates.update(member, payload, rtt=0.1)
    for rtt in (10.1, -0.1):
        coordinates.update(member, encode_serf(ORIGIN), rtt)

    assert coordinates.local == ORIGIN
    assert member.coordinate is None


plausible_coordinates = st.builds(
    Coordinate,
    vec=st.tuples(*[st.floats(-60, 60)] * 8),
    error=st.floats(0, 60),
    adjustment=st.floats(-60, 60),
    height=st.floats(0, 60),
    digest=st.just(b""),
)


@pytest.mark.full
@given(st.lists(st.tuples(plausible_coordinates, st.floats(0, 10)), max_size=30))
def test_local_coordinate_stays_valid_for_arbitrary_peer_coordinates(
    samples: list[tuple[Coordinate, float]],
) -> None:
    coordinates = Coordinates(Random(0))
    member = record()

    for remote, rtt in samples:
        coordinates.update(member, encode_serf(remote), rtt)
        assert is_plausible(coordinates.local)
        assert decode_as(Coordinate, coordinates.payload()) == coordinates.local


def test_rtt_to_a_member_can_be_estimated_once_it_has_acked_a_probe() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    state = node.membership.state
    with pytest.raises(RefusedError, match="no coordinate yet"):
        estimate_rtt(state, BOB, ME)
    with pytest.raises(RefusedError, match="no member named joe"):
        estimate_rtt(state, "joe", ME)

    ping = node.advance_until_sent(Ping)
    node.now += 0.02
    ack = Ack(ping.seq_no, encode_serf(Coordinate(vector(0.02))))
    node.receive(ack, alive(BOB, incarnation=2))

    assert estimate_rtt(state, BOB, ME) == pytest.approx(0.02, rel=0.01)
