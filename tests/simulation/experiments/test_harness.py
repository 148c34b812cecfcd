"""
The arena: what a kernel does with a paused process, how streams fail, who knows when.
"""

import pytest

from simulator.experiments import PARTITION_SHAPES, Alarms, GossipchatProtocol, Harness
from simulator.host import Host, Process, Reply
from simulator.network import Network, NetworkConditions
from simulator.scheduler import Scheduler
from simulator.streams import StreamError, send_request
from tests.simulation.builders import DEAD


class Listener(Process):
    """Writes down what happens to it, in order; answers every stream."""

    def __init__(self, sockets_first: bool = True) -> None:
        self.reads_sockets_first = sockets_first
        self.heard: list[object] = []

    def datagram_received(self, source: Host, datagram: object) -> None:
        self.heard.append(datagram)

    def stream_received(self, source: Host, message: object, reply: Reply) -> None:
        self.heard.append(message)
        reply(f"re: {message}", 10)

    def resumed(self, gap: float) -> None:
        self.heard.append(("resumed", gap))


def two_hosts(sockets_first: bool = True) -> tuple[Network, Host, Host, Listener]:
    """Without delay or loss; the second one's program is the listener."""
    network = Network(Scheduler(1), NetworkConditions(latency=0.001, jitter=0.0))
    here, there = Host(network, "here"), Host(network, "there")
    listener = Listener(sockets_first)
    here.run(Listener())
    there.run(listener)
    return network, here, there, listener


def test_a_paused_host_keeps_what_fits_the_kernels_buffer() -> None:
    """212,992 bytes: 256 small datagrams; the rest is lost."""
    network, here, there, listener = two_hosts()
    there.pause()
    for number in range(300):
        here.send(there, number, 90)
        network.scheduler.run_until(network.scheduler.now + 0.01)
    there.resume()
    assert listener.heard[:-1] == list(range(256))


@pytest.mark.parametrize("sockets_first", [True, False])
def test_timers_that_fell_due_in_a_pause_fire_after_it(sockets_first: bool) -> None:
    """Before or after what came in, as the program's runtime has it."""
    network, here, there, listener = two_hosts(sockets_first)
    there.call_later(1.0, lambda: listener.heard.append("timer"))
    there.pause()
    here.send(there, "ping", 90)
    network.scheduler.run_until(3.0)
    assert listener.heard == []
    there.resume()
    expected = ["ping", ("resumed", 3.0), "timer"]
    late_first = ["timer", "ping", ("resumed", 3.0)]
    assert listener.heard == (expected if sockets_first else late_first)


@pytest.mark.parametrize("fate", ["kill", "reject", "power_off", "pause", "partition"])
def test_who_dials_learns_what_tcp_tells(fate: str) -> None:
    """A dead process and a firewall refuse; the rest is silence."""
    network, here, there, _ = two_hosts()
    if hasattr(there, fate):
        getattr(there, fate)()
    else:
        getattr(network, fate)(["here"], ["there"])
    got: list[object] = []
    send_request(here, there, "hello", size=10, timeout=5.0, callback=got.append)
    network.scheduler.run_until(60)
    assert got == [
        StreamError.REFUSED if fate in ("kill", "reject") else StreamError.TIMED_OUT
    ]


@pytest.mark.parametrize("killed", [False, True])
def test_a_lost_dial_is_repeated_while_its_process_lives(killed: bool) -> None:
    network, here, there, listener = two_hosts()
    network.partition(["here"], ["there"])
    send_request(
        here, there, "hello", size=10, timeout=5.0, callback=listener.heard.append
    )
    network.scheduler.call_later(2.0, network.heal)
    if killed:
        here.kill()
    network.scheduler.run_until(60)
    assert listener.heard == ([] if killed else ["hello", "re: hello"])


def test_one_way_loss_is_of_one_host() -> None:
    """Nothing comes in, all goes out."""
    network, here, there, listener = two_hosts()
    network.set_packet_loss("here", inbound=1.0, outbound=0.0)
    here.send(there, "ping", 90)
    there.send(here, "ack", 90)
    network.scheduler.run_until(1.0)
    assert listener.heard == ["ping"]
    assert isinstance(here.process, Listener)
    assert here.process.heard == []


def test_a_verdict_about_who_stands_still_is_not_false() -> None:
    """Paused or dead now, or in the last ten seconds: something is wrong with it."""
    arena = Harness(3, GossipchatProtocol(), 6)
    arena.pause(["n2"], 40)
    found = arena.measure_detection("n4", "killed")
    assert found.first and found.last and found.first < found.last < 25
    assert {word.subject for word in arena.observations_of(DEAD)} == {"n2", "n4"}
    assert arena.count_alarms() == Alarms(0, 0, 0, 0, 0, pauses=1)


def test_a_verdict_about_who_only_cannot_be_heard_is_false() -> None:
    """It lives; the first to say so had nothing wrong with it."""
    arena = Harness(3, GossipchatProtocol(), 6)
    arena.network.partition(["n2"], arena.running_except("n2"))
    arena.run(40)
    wrong = arena.count_alarms()
    assert wrong.verdicts == len(arena.observations_of(DEAD)) >= len(arena.names) - 1
    assert wrong.raised_by_healthy == wrong.deaths >= 1
    assert wrong.at_healthy == wrong.verdicts


@pytest.mark.parametrize("shape", PARTITION_SHAPES)
@pytest.mark.parametrize("size", [3, 10, 128])
def test_the_parts_of_a_cut_are_all_there_is(shape: str, size: int) -> None:
    """The largest first; nobody in two, nobody in none, no part empty."""
    counts = PARTITION_SHAPES[shape](size)
    assert sum(counts) == size
    assert min(counts) >= 1
    assert counts == sorted(counts, reverse=True)
