"""Tests for the checks that contribute to a node's status."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from gossipchat.base.memory import MIB, LruCache, MemoryCap
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.warnings import MESSAGES_REFUSED
from gossipchat.cluster.effects import LinkLost
from gossipchat.cluster.member.monitoring.clocks import ClockWarnings
from gossipchat.cluster.member.monitoring.inbound import (
    FIRST_CONTACT_TIMEOUT,
    MAX_SILENT_PERIODS,
    MAX_UNPROBED_PERIODS,
    InboundMonitor,
)
from gossipchat.cluster.member.monitoring.limits import (
    memory_warnings,
    name_contributor,
)
from gossipchat.cluster.member.net.connections import ClockOffsetMeasured
from gossipchat.cluster.membership.events import PacketReceived, StreamReceived
from gossipchat.cluster.replication.events import LinkOpened
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Message, Ping, PushPull

LOCAL = NodeName("local")
PEER_ADDRESS = Address("10.0.0.2", 7946)
PEER_KEY = AuthorKey(bytes(32))
PING = Ping(seq_no=1, node=LOCAL)


def packet(message: Message) -> PacketReceived:
    return PacketReceived(source=PEER_ADDRESS, messages=(message,))


def stream(message: Message) -> StreamReceived:
    return StreamReceived(stream=1, source=PEER_ADDRESS, message=message)


def monitor_of_joined_node(clock: Clock) -> InboundMonitor:
    monitor = InboundMonitor(clock.seconds, probe_interval=1.0)
    monitor.set_has_peers(True)
    return monitor


def test_node_without_live_peers_counts_as_reachable() -> None:
    monitor = monitor_of_joined_node(Clock())

    monitor.set_has_peers(False)

    assert monitor.is_reachable


@pytest.mark.parametrize(
    ("event", "is_evidence"),
    [
        pytest.param(packet(Ack(seq_no=1)), True, id="udp-packet"),
        pytest.param(stream(PING), True, id="tcp-ping"),
        pytest.param(LinkOpened(1, PEER_KEY, dialed=False), True, id="incoming-link"),
        pytest.param(LinkOpened(1, PEER_KEY, dialed=True), False, id="outgoing-link"),
        pytest.param(stream(PushPull(join=True, nodes=())), False, id="push-pull"),
    ],
)
def test_joined_node_is_unreachable_until_a_member_uses_its_advertised_address(
    event: object, is_evidence: bool
) -> None:
    monitor = monitor_of_joined_node(Clock())
    before = monitor.is_reachable

    monitor.handle_network_event(event, LOCAL)

    assert (before, monitor.is_reachable) == (False, is_evidence)


def test_newly_joined_node_times_out_waiting_for_evidence_of_reachability() -> None:
    clock = Clock()
    monitor = monitor_of_joined_node(clock)
    assert monitor.is_awaiting_first_contact

    clock.advance(FIRST_CONTACT_TIMEOUT)

    assert not monitor.is_awaiting_first_contact


def test_node_becomes_unreachable_when_packets_stop_arriving() -> None:
    clock = Clock()
    monitor = monitor_of_joined_node(clock)
    monitor.handle_network_event(packet(PING), LOCAL)
    clock.advance(MAX_SILENT_PERIODS)
    assert monitor.is_reachable

    clock.advance(0.1)

    assert not monitor.is_reachable


@pytest.mark.parametrize(
    ("message", "stays_reachable"),
    [
        pytest.param(PING, True, id="probes"),
        pytest.param(Ack(seq_no=1), False, id="only-acks"),
        pytest.param(Ping(seq_no=1, node=NO_NAME), False, id="only-pings-to-the-dead"),
    ],
)
def test_node_that_gets_packets_but_is_never_probed_becomes_unreachable(
    message: Message, stays_reachable: bool
) -> None:
    """A Serf agent that considers a node dead still acks the node's pings."""
    clock = Clock()
    monitor = monitor_of_joined_node(clock)

    for _ in range(MAX_UNPROBED_PERIODS + 1):
        clock.advance(1)
        monitor.handle_network_event(packet(message), LOCAL)

    assert monitor.is_reachable == stays_reachable


@pytest.mark.parametrize(
    ("steps", "expected_warnings"),
    [
        pytest.param("a=0.2 b=-10 c=10", [], id="within-tolerance"),
        pytest.param(
            "a=0.1 b=7200 c=-0.1 b=7201",
            ["b: its clock is 2 hours ahead of this host's"],
            id="warns-once",
        ),
        pytest.param(
            "a=0 b=150 b=-1.6e9 b=0.3",
            ["b: its clock is 2 minutes", "b: its clock is 51 years", "b: cleared"],
            id="clock-changes-and-is-corrected",
        ),
        pytest.param("a=0 b=5e5 b= c=", ["6 days", "b: cleared"], id="link-closes"),
        pytest.param(
            "a=3600 b=3600.4",
            [
                "a: its",
                "a: cleared",
                "local: this host's clock is 60 minutes behind the clocks of a and b",
            ],
            id="all-neighbors-agree",
        ),
        pytest.param("a=0 b=-90 c=-90", ["b: its", "c: its"], id="no-majority-vote"),
    ],
)
def test_clocks_that_disagree_cause_one_warning_with_the_difference(
    steps: str, expected_warnings: list[str]
) -> None:
    """The step ``a=5`` measures a's clock as 5 s ahead, and ``a=`` closes its link."""
    warnings: list[Any] = []
    clocks = ClockWarnings(
        local_name=LOCAL,
        name_of=lambda key: NodeName(key.decode()),
        on_warning=warnings.append,
    )

    for step in steps.split():
        name, _, offset = step.partition("=")
        key = AuthorKey(name.encode())
        event = ClockOffsetMeasured(key, float(offset)) if offset else LinkLost(key)
        clocks.handle_event(event)

    for expected, warning in zip(expected_warnings, warnings, strict=True):
        assert expected in f"{warning.member}: {getattr(warning, 'message', 'cleared')}"


def test_refused_private_rooms_cause_a_refusal_that_names_their_author() -> None:
    flooder = AuthorKey(b"f" * 32)
    rules = MemoryCap[AuthorKey]("private_rooms", 2 * MIB, is_loss_lasting=True)
    rules.grow(flooder, MIB)
    assert not rules.admits_from(flooder, 1)
    cache = LruCache[int, int]("batch_cache", 2 * MIB)
    for item in range(3):
        cache.put(item, item, MIB)

    names = {flooder: NodeName("mallory")}
    usages = [name_contributor(table.usage(), names.get) for table in (rules, cache)]

    (warning,) = memory_warnings(usages)
    assert warning.kind is MESSAGES_REFUSED
    assert warning.detail == (
        "the memory limit for private rooms (2 MiB) has been reached, so some data is"
        " dropped; the largest contributor is mallory"
    )
