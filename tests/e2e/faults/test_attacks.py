"""Tests that hostile traffic cannot crash a node, stall it or exhaust its memory."""

import contextlib
import itertools
import socket
import time
from functools import partial
from random import Random

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire.keyring import KeyRing, format_key
from gossipchat.cluster.wire.memberlist import Ack, Ping
from testbed.lab import DEFAULT_TIMEOUT, Lab, NodeProcess
from testbed.lab.fake_member import FakeMember
from tests.e2e.faults.attackers import (
    SybilMembers,
    connect_during_flood,
    flood_connections,
    in_background,
)
from tests.e2e.faults.malformed_input import datagrams, streams

pytestmark = [pytest.mark.processes, pytest.mark.cold_start]

KEY = bytes(range(32))


def ping_latency(attacker: FakeMember, node: NodeProcess, number: int) -> float:
    """
    Return the seconds until the node acks a ping, resending it in case it is dropped.
    """
    started_at = time.monotonic()
    while time.monotonic() - started_at < DEFAULT_TIMEOUT:
        attacker.send_packet(node.address, Ping(number, NodeName(node.name)))
        with contextlib.suppress(DecodeError):
            for _, message in attacker.receive(0.1):
                if isinstance(message, Ack) and message.seq_no == number:
                    return time.monotonic() - started_at
    raise AssertionError("the node has stopped acking pings")


def fuzz_node(lab: Lab, seed: int, bursts: int, key: bytes | None = None) -> float:
    """
    Fuzz a node, check that it still works, and return its memory growth in MB.

    Each burst consists of 250 datagrams, 25 streams and a ping that must be acked.
    """
    if key:
        lab.install_key(format_key(key), "anna")
    node = lab.start("anna")
    latencies = []
    sizes_mb = []
    rng = Random(seed)
    name = NodeName("anna")
    address = Address(*node.socket_address)
    with FakeMember(KeyRing([key]) if key else None) as attacker:
        for burst in range(bursts):
            for datagram in itertools.islice(datagrams(rng, name, address), 250):
                attacker.send_packet(node.address, datagram)
            for stream in itertools.islice(streams(rng, name, address), 25):
                connection = socket.create_connection(node.socket_address, timeout=20)
                # The node may close the connection before reading everything.
                with connection, contextlib.suppress(ConnectionError):
                    connection.sendall(stream)
            latencies.append(ping_latency(attacker, node, 1_000_000 + burst))
            sizes_mb.append(node.memory() / 1e6)

    growth = sizes_mb[-1] - sizes_mb[4]  # The first five bursts are a warm-up.
    lab.record_timing("maximum ping latency", max(latencies))
    lab.record_timing("memory growth in MB", growth)
    node.say("still here")
    assert node.texts() == ["still here"]
    assert node.stop() == 0
    return growth


@pytest.mark.promise("strangers")
@pytest.mark.parametrize("key", [None, KEY], ids=["open", "encrypted"])
def test_node_survives_20000_malformed_datagrams_and_2000_malformed_streams(
    lab: Lab, key: bytes | None
) -> None:
    assert fuzz_node(lab, seed=1, bursts=80, key=key) < 10


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 6))
def test_memory_growth_levels_off_under_prolonged_fuzzing(lab: Lab, seed: int) -> None:
    """The limit allows for the roughly 200 fake members that the fuzzer creates."""
    assert fuzz_node(lab, seed, bursts=800) < 25


@pytest.mark.promise("strangers")
def test_idle_connections_do_not_prevent_a_new_node_from_joining(lab: Lab) -> None:
    anna = lab.start("anna")
    idle_connections = [
        socket.create_connection(anna.socket_address, timeout=40) for _ in range(200)
    ]
    ben = lab.start("ben", seeds=[anna])
    lab.wait_for_all_alive([anna, ben])
    for connection in idle_connections:
        connection.close()


@pytest.mark.promise("key-holders")
@pytest.mark.exclusive
@pytest.mark.parametrize("failures", [20, pytest.param(100, marks=pytest.mark.soak)])
def test_cluster_withstands_a_sybil_attack_and_a_connection_flood(
    lab: Lab, failures: int
) -> None:
    """
    An insider adds 3,000 fake members that later stop responding, and opens 20 links
    that advertise huge inventories. Outsiders open 1,500 connections per second. The
    real nodes must keep seeing each other as alive, deliver messages, and stay below
    150 MB.
    """
    names = ("anna", "ben", "clara")
    lab.install_key(format_key(KEY), *names)
    nodes = lab.cluster(*names)
    followers = [node.follow_members() for node in nodes]
    with SybilMembers(KEY, 3000) as sybils, contextlib.ExitStack() as attack:
        attack.enter_context(in_background(partial(flood_connections, nodes, 1500)))
        with in_background(sybils.ack_pings):
            for node in nodes:
                sybils.join(node)
            # Count members in any state. A fake member that acks one ping late becomes
            # suspect and never refutes the suspicion.
            lab.wait_for_each(
                nodes,
                lambda node: len(node.members()) > 3000,
                "fake members are known",
                100,
            )
            accepted = 0
            for number in range(20):
                connection = connect_during_flood(nodes[0])
                attack.enter_context(connection)
                accepted += sybils.link(connection, number)
            lab.record_timing("links accepted from fake members", accepted)
            assert accepted > 0

        # Probing detects about one failure per second.
        lab.wait_for_each(
            nodes,
            lambda node: len(node.names("alive")) < 3000 - failures,
            f"{failures} fake members fail",
            300,
        )
        for node in nodes:
            node.say(f"{node.name} is here")
        lab.wait_for_texts(nodes, *(f"{name} is here" for name in names))

    for follower in followers:
        assert not set(follower.names("dead")) & set(names)
    highest_memory = max(node.memory() for node in nodes)
    lab.record_timing("highest memory use in MB", highest_memory / 1e6)
    assert highest_memory < 150_000_000
