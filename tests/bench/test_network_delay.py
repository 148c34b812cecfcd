"""Tests for the network delay that the benchmarks can add between real members."""

import json
import os
import sys
from contextlib import closing
from random import Random

import pytest

from testbed.lab.lab_process import Program
from testbed.lab.namespaces import NamespaceLab
from testbed.network.cleanup import NAMESPACE_DIR
from testbed.network.config import NetworkConfig
from testbed.network.delay_relay import MAX_QUEUED_FRAMES, DelayModel, Direction, Relay
from testbed.network.interfaces import delay_unavailable_reason
from testbed.network.namespaces import namespaces_unavailable_reason

DELAY_MS = 20.0
JITTER_MS = 10.0
PORT = 7946

ECHO_SERVER = f"""
import socket
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.bind(("", {PORT}))
while True:
    sock.sendto(*sock.recvfrom(100))
"""

CLIENT_PRELUDE = f"""
import json, socket, sys, time
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.connect((sys.argv[1], {PORT}))

def round_trip(payload, timeout):
    sock.settimeout(timeout)
    started_at = time.monotonic()
    try:
        sock.send(payload)
        while sock.recv(100) != payload:
            pass
    except OSError:
        return None
    return time.monotonic() - started_at
"""

MEASURE_ROUND_TRIPS_AND_ORDER = """
deadline = time.monotonic() + 20  # Wait for the server to start.
while round_trip(b"up?%r" % time.monotonic(), 0.2) is None:
    if time.monotonic() > deadline:
        break
round_trips = [round_trip(b"trip%d" % number, 5.0) for number in range(5)]

for number in range(100):
    sock.send(b"%d" % number)
echoed = []
sock.settimeout(10.0)
try:
    while len(echoed) < 100:
        echoed.append(int(sock.recv(100)))
except OSError:
    pass  # Some datagrams may be lost.
print(json.dumps([round_trips, echoed]))
"""

TRY_TWO_ROUND_TRIPS = """
print(json.dumps([round_trip(b"try%d" % number, 0.15) for number in range(2)]))
"""


@pytest.mark.processes
def test_delayed_network_keeps_packets_in_order_and_can_be_partitioned() -> None:
    """The test also checks that the namespaces and the relay are removed afterwards."""
    if reason := namespaces_unavailable_reason() or delay_unavailable_reason():
        pytest.skip(reason)
    config = NetworkConfig(delay_ms=DELAY_MS, jitter_ms=JITTER_MS)

    with closing(NamespaceLab(lambda *_: None, config=config)) as lab:
        network = lab.network
        Program(lab, "server", [sys.executable, "-I", "-c", ECHO_SERVER]).launch()

        def run_client(script: str) -> str:
            command = (sys.executable, "-I", "-c", CLIENT_PRELUDE + script)
            prefix = lab.command_prefix("client")
            return lab.run(*prefix, *command, lab.host_of("server")).stdout

        round_trips, echoed = json.loads(run_client(MEASURE_ROUND_TRIPS_AND_ORDER))
        lab.partition(["server"], ["client"])
        assert json.loads(run_client(TRY_TWO_ROUND_TRIPS)) == [None, None]
        relay_pid = network.interface_pairs.relay_pid

    completed = [seconds for seconds in round_trips if seconds is not None]
    assert completed, round_trips
    assert min(completed) >= 2 * (DELAY_MS - JITTER_MS) / 1000
    assert echoed
    assert echoed == sorted(echoed)
    assert not list(NAMESPACE_DIR.glob(f"{network.name}*"))
    assert relay_pid is not None
    with pytest.raises(ProcessLookupError):
        os.kill(relay_pid, 0)


@pytest.mark.parametrize("seed", range(3))
def test_simulated_delay_exceeds_its_jitter_range_only_to_keep_frames_in_order(
    seed: int,
) -> None:
    rng = Random(seed)
    direction = Direction(source=3, target=4)
    model = DelayModel(delay=0.010, jitter=0.004, rng=rng)
    now = 0.0
    previous_delivery = 0.0

    for _ in range(200):
        now += rng.uniform(0.0, 0.003)
        delivery = model.schedule(direction, now)
        assert delivery >= previous_delivery
        assert delivery >= now + 0.006
        assert delivery == previous_delivery or delivery <= now + 0.014
        previous_delivery = delivery


@pytest.mark.parametrize(("free_slots", "expected_drops"), [(1, 0), (0, 1)])
def test_relay_drops_and_counts_a_frame_only_if_its_queue_is_full(
    free_slots: int, expected_drops: int
) -> None:
    relay = Relay(DelayModel(delay=9.0, jitter=0.0, rng=Random(1)))
    read_end, write_end = os.pipe()
    try:
        os.write(write_end, b"frame")
        os.set_blocking(read_end, False)
        direction = Direction(
            source=read_end, target=write_end, queued=MAX_QUEUED_FRAMES - free_slots
        )

        relay.read_frames(direction)

        assert relay.dropped == expected_drops
        assert direction.queued == MAX_QUEUED_FRAMES
    finally:
        os.close(read_end)
        os.close(write_end)
