"""Test the simulated hosts and streams, and how the harness counts false positives."""

import pytest

from testbed.simulator.experiments import PARTITION_SHAPES, Alarms, Harness
from testbed.simulator.host import Host, Process, Reply
from testbed.simulator.network import Network, NetworkConditions
from testbed.simulator.scheduler import Scheduler
from testbed.simulator.streams import StreamError, send_request
from tests.simulation.builders import DEAD


class Recorder(Process):
    """A process that records all of its input and responds to every stream."""

    def __init__(self, *, reads_sockets_first: bool = True) -> None:
        self.reads_sockets_first = reads_sockets_first
        self.events: list[object] = []

    def datagram_received(self, source: Host, datagram: object) -> None:
        self.events.append(datagram)

    def stream_received(self, source: Host, message: object, reply: Reply) -> None:
        self.events.append(message)
        reply(f"re: {message}", 10)

    def resumed(self, gap: float) -> None:
        self.events.append(("resumed", gap))


def two_hosts(
    *, reads_sockets_first: bool = True
) -> tuple[Network, Host, Host, Recorder]:
    """Return a lossless network, a client, a server and the server's process."""
    network = Network(Scheduler(1), NetworkConditions(latency=0.001, jitter=0.0))
    client = Host(network, "client")
    client.run(Recorder())
    server = Host(network, "server")
    recorder = Recorder(reads_sockets_first=reads_sockets_first)
    server.run(recorder)
    return network, client, server, recorder


def test_paused_host_buffers_256_small_datagrams_and_drops_the_rest() -> None:
    network, client, server, recorder = two_hosts()
    server.pause()

    for number in range(300):
        client.send(server, number, size=90)
        network.scheduler.run_until(network.scheduler.now + 0.01)
    server.resume()

    assert recorder.events[:-1] == list(range(256))


@pytest.mark.parametrize(
    ("reads_sockets_first", "expected"),
    [
        (True, ["ping", ("resumed", 3.0), "timer"]),
        (False, ["timer", "ping", ("resumed", 3.0)]),
    ],
)
def test_overdue_timers_fire_when_a_paused_process_resumes(
    reads_sockets_first: bool, expected: list[object]
) -> None:
    """
    Each process chooses whether its overdue timers or its buffered input go first.
    """
    network, client, server, recorder = two_hosts(
        reads_sockets_first=reads_sockets_first
    )
    server.call_later(1.0, lambda: recorder.events.append("timer"))
    server.pause()
    client.send(server, "ping", size=90)
    network.scheduler.run_until(3.0)
    assert recorder.events == []

    server.resume()

    assert recorder.events == expected


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("kill", StreamError.REFUSED),
        ("reject", StreamError.REFUSED),
        ("power_off", StreamError.TIMED_OUT),
        ("pause", StreamError.SILENT),
        ("partition", StreamError.TIMED_OUT),
    ],
)
def test_stream_is_refused_or_times_out_depending_on_the_fault(
    fault: str, expected: StreamError
) -> None:
    network, client, server, _ = two_hosts()
    if fault in ("reject", "partition"):
        getattr(network, fault)(["client"], ["server"])
    else:
        getattr(server, fault)()
    results: list[object] = []

    send_request(client, server, "hello", size=10, timeout=5.0, callback=results.append)
    network.scheduler.run_until(60)

    assert results == [expected]


@pytest.mark.parametrize(
    ("kill_client", "expected"), [(False, ["hello", "re: hello"]), (True, [])]
)
def test_connection_is_retried_after_a_partition_if_the_client_is_alive(
    kill_client: bool, expected: list[str]
) -> None:
    network, client, server, recorder = two_hosts()
    network.partition(["client"], ["server"])
    record = recorder.events.append
    send_request(client, server, "hello", size=10, timeout=5.0, callback=record)
    network.scheduler.call_later(2.0, network.heal)

    if kill_client:
        client.kill()
    network.scheduler.run_until(60)

    assert recorder.events == expected


def test_inbound_packet_loss_does_not_affect_outgoing_packets() -> None:
    network, client, server, recorder = two_hosts()
    network.set_packet_loss("client", inbound=1.0, outbound=0.0)

    client.send(server, "ping", size=90)
    server.send(client, "ack", size=90)
    network.scheduler.run_until(1.0)

    assert recorder.events == ["ping"]
    assert isinstance(client.process, Recorder)
    assert client.process.events == []


def test_declaring_a_paused_or_killed_member_dead_is_not_a_false_positive() -> None:
    harness = Harness(3, size=6, with_links=False)

    harness.pause(["n2"], seconds=40)
    detection = harness.measure_detection("n4", "killed")

    assert detection.first is not None
    assert detection.last is not None
    assert 0 < detection.first < detection.last < 25
    declared_dead = {
        observation.subject for observation in harness.observations_of(DEAD)
    }
    assert declared_dead == {"n2", "n4"}
    assert harness.count_alarms() == Alarms(
        verdicts=0,
        deaths=0,
        raised_by_healthy=0,
        pauses_declared_dead=0,
        pauses_suspected=0,
        pauses=1,
    )


def test_declaring_a_partitioned_member_dead_is_a_false_positive() -> None:
    harness = Harness(3, size=6, with_links=False)

    harness.network.partition(["n2"], harness.running_except("n2"))
    harness.run(40)

    alarms = harness.count_alarms()
    assert alarms.verdicts == len(harness.observations_of(DEAD))
    assert alarms.verdicts >= len(harness.names) - 1
    assert alarms.raised_by_healthy == alarms.deaths >= 1


@pytest.mark.parametrize("shape", PARTITION_SHAPES)
@pytest.mark.parametrize("size", [3, 10, 128])
def test_partition_sides_are_nonempty_sorted_and_cover_the_cluster(
    shape: str, size: int
) -> None:
    side_sizes = PARTITION_SHAPES[shape](size)

    assert sum(side_sizes) == size
    assert min(side_sizes) >= 1
    assert side_sizes == sorted(side_sizes, reverse=True)
