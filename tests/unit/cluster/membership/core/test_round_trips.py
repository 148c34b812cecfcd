"""Tests for estimating round-trip times, and for the timeouts that follow from them."""

from heapq import heappop, heappush
from itertools import count

import pytest

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import LinkLost, LinkMade, SendOverLinks, Stalled
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.round_trips import (
    MAX_ACK_TIMEOUT,
    MAX_SIZE_TO_MEASURE_AT_ONCE,
    MEASUREMENTS,
    ack_timeout,
)
from gossipchat.cluster.membership.events import OpenStream, Status, StreamFailed
from gossipchat.cluster.wire.memberlist import Ack, Ping
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    Harness,
    signed_alive,
    suspect,
)

FAST = 0.001
SATELLITE = 0.64


class NodeWithPaths(Harness):
    """
    A test node whose pings are acked after each member's round-trip time.

    Args:
        **rtts: The gossipchat nodes to introduce, and their round-trip times.
    """

    def __init__(self, **rtts: float) -> None:
        super().__init__(b.quiet_config())
        self._rtts = {b.address_of(name): rtt for name, rtt in rtts.items()}
        self._acks: list[tuple[float, int, Address, Ack]] = []
        self._ack_ids = count()
        self.start().add_nodes(*rtts)

    def set_rtt(self, name: str, rtt: float) -> None:
        self._rtts[b.address_of(name)] = rtt

    def disconnect(self, name: str) -> None:
        del self._rtts[b.address_of(name)]

    def handle(self, event: events.Event) -> b.Effects:
        effects = super().handle(event)
        for address, message in effects.all_sent():
            if isinstance(message, Ping) and address in self._rtts:
                due = self.now + self._rtts[address]
                ack = Ack(message.seq_no)
                heappush(self._acks, (due, next(self._ack_ids), address, ack))
        return effects

    def run(self, seconds: float) -> b.Effects:
        """Advance the clock while delivering acks, and return all of the effects."""
        first = len(self.effects)
        end = self.now + seconds
        while self.now < end:
            if self._acks and self._acks[0][0] <= self.now:
                _, _, address, ack = heappop(self._acks)
                self.receive(ack, source=address)
            else:
                self.advance(0.001)
        return b.Effects(self.effects[first:])

    def timeout_of(self, name: str) -> float:
        member = self.membership.state.members.get(NodeName(name))
        assert member is not None
        return ack_timeout(self.membership.state, member)


def roughly(seconds: float) -> object:
    return pytest.approx(seconds, abs=0.02)


@pytest.mark.parametrize(
    ("rtt", "timeout", "probe_duration"),
    [(FAST, 0.05, 0.5), (0.1, 0.2, 0.6), (SATELLITE, 0.84, 2.52), (1.5, 1.7, 5.1)],
)
def test_probe_timeouts_adapt_to_the_round_trip_time_without_a_suspicion(
    rtt: float, timeout: float, probe_duration: float
) -> None:
    node = NodeWithPaths(bob=rtt)
    assert not node.run(10).status_changes()

    node.disconnect(BOB)
    node.run(rtt)
    elapsed = node.advance_until(BOB, Status.SUSPECT, limit=10)

    assert node.timeout_of(BOB) == roughly(timeout)
    assert probe_duration - rtt - 0.02 <= elapsed <= probe_duration + 1


@pytest.mark.parametrize("rtt", [SATELLITE, 1.5])
def test_ack_timeout_adapts_when_a_path_becomes_slow_and_then_fast_again(
    rtt: float,
) -> None:
    """The first slow acks arrive after their probes have failed."""
    node = NodeWithPaths(bob=FAST)
    node.run(3)

    node.set_rtt(BOB, rtt)
    node.run(1 + 2 * rtt + 0.01)
    assert node.timeout_of(BOB) == roughly(rtt + 0.2)

    node.set_rtt(BOB, FAST)
    node.run(7)
    assert node.timeout_of(BOB) == roughly(0.05)


def test_single_late_ack_is_not_mistaken_for_a_slow_path() -> None:
    node = NodeWithPaths(bob=FAST)
    node.run(3)
    node.disconnect(BOB)
    ping = node.advance_until_sent(Ping)
    node.advance(0.45)

    node.set_rtt(BOB, FAST)
    node.receive(Ack(ping.seq_no))
    assert node.timeout_of(BOB) == roughly(0.05)
    node.run(0.1)
    assert node.timeout_of(BOB) == roughly(0.05)


def test_node_remeasures_all_round_trip_times_when_one_member_becomes_slow() -> None:
    """
    The node's own network has become slow. Waiting for regular probes to reach every
    member would take ten seconds.
    """
    names = b.numbered_names(10)
    node = NodeWithPaths(**dict.fromkeys(names, FAST))
    node.run(1)

    for name in names:
        node.set_rtt(name, SATELLITE)
    node.run(1 + 4 * SATELLITE + 0.1)

    assert [node.timeout_of(name) for name in names] == [roughly(0.84)] * len(names)


def test_round_trip_measurements_after_repeated_refutations_are_rate_limited() -> None:
    node = NodeWithPaths(bob=FAST)
    node.run(1)

    def pings_after_refutation(incarnation: int) -> int:
        node.receive(suspect(BOB, incarnation))
        return len(node.receive(signed_alive(BOB, incarnation + 1)).sent(Ping))

    assert [pings_after_refutation(number) for number in (1, 2, 3)] == [1, 0, 0]


def test_node_that_has_just_stalled_does_not_measure_a_member_that_refutes() -> None:
    node = NodeWithPaths(bob=FAST)
    node.run(1)
    node.handle(Stalled(0.3))
    node.receive(suspect(BOB))

    assert not node.receive(signed_alive(BOB, incarnation=2)).sent(Ping)


def test_number_of_concurrent_round_trip_measurements_is_limited() -> None:
    names = b.numbered_names(3 * MAX_SIZE_TO_MEASURE_AT_ONCE)
    node = Harness(b.quiet_config(probe_interval=900.0))
    node.start().add_nodes(*names).advance(15)

    for name in names:
        node.receive(suspect(name), signed_alive(name, incarnation=2))

    assert len(node.advance(0.9).sent(Ping)) in range(
        MEASUREMENTS.burst, MEASUREMENTS.burst + 2
    )


@pytest.mark.promise("key-holders")
def test_member_that_delays_its_acks_stretches_only_its_own_timeouts() -> None:
    """
    Bob delays his acks more and more. Joe is a Serf agent whose round-trip time has
    never been measured.
    """
    node = NodeWithPaths(bob=FAST, eve=FAST, ann=FAST)
    for delay in (0.4, 1.0, 2.0, 2.9):
        node.set_rtt(BOB, delay)
        node.run(8)
    node.receive(b.alive("joe"))

    assert node.timeout_of(BOB) == MAX_ACK_TIMEOUT
    assert node.timeout_of(EVE) == roughly(0.05)
    assert node.timeout_of("joe") == b.quiet_config().probe_timeout


def test_probes_of_a_slow_member_do_not_hold_up_other_probes() -> None:
    node = NodeWithPaths(bob=1.5, eve=FAST)
    node.run(10)

    # The node also probes its predecessor, which never probes it.
    assert node.run(10).counters().count("probes") >= 10


def test_slow_serf_agent_gets_a_longer_probe_timeout_than_in_memberlist() -> None:
    node = NodeWithPaths()
    node.set_rtt(BOB, SATELLITE)
    node.receive(b.alive(BOB))

    node.run(4)

    assert node.timeout_of(BOB) == roughly(0.84)


@pytest.mark.parametrize(
    ("eves_rtt", "expected"), [(FAST, {EVE}), (SATELLITE, {EVE, "ann"})]
)
def test_slow_member_is_asked_to_confirm_a_crash_only_if_no_faster_one_exists(
    eves_rtt: float, expected: set[str]
) -> None:
    node = NodeWithPaths(bob=FAST, eve=eves_rtt, ann=SATELLITE)
    for name in (BOB, EVE, "ann"):
        node.handle(LinkMade(b.key_of(name)))
    node.run(3)

    (tcp_ping,) = node.handle(LinkLost(b.key_of(BOB))).of(OpenStream)
    effects = node.handle(StreamFailed(tcp_ping.stream, "refused", refused=True))

    (request,) = effects.of(SendOverLinks)
    assert set(request.to or ()) == {b.key_of(name) for name in expected}
