"""
The arena: what a kernel does with a paused process, how streams fail, who knows when.
"""

import pytest

from tests.sim.arena import SHAPES, Alarms, Arena, OurTeam
from tests.sim.heap import Heap
from tests.sim.network import Call, Host, Network, Outcome, Program, Reply, Weather
from tests.simulated.builders import DEAD


class Listener(Program):
    """Writes down what happens to it, in order; answers every stream."""

    def __init__(self, sockets_first: bool = True) -> None:
        self.sockets_first = sockets_first
        self.heard: list[object] = []

    def read(self, source: Host, datagram: object) -> None:
        self.heard.append(datagram)

    def asked(self, source: Host, message: object, reply: Reply) -> None:
        self.heard.append(message)
        reply(f"re: {message}", 10)

    def resumed(self, gap: float) -> None:
        self.heard.append(("resumed", gap))


def two_hosts(sockets_first: bool = True) -> tuple[Network, Host, Host, Listener]:
    """Without delay or loss; the second one's program is the listener."""
    network = Network(Heap(1), Weather(latency=0.001, jitter=0.0))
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
        network.heap.run_until(network.heap.now + 0.01)
    there.resume()
    assert listener.heard[:-1] == list(range(256))


@pytest.mark.parametrize("sockets_first", [True, False])
def test_timers_that_fell_due_in_a_pause_fire_after_it(sockets_first: bool) -> None:
    """Before or after what came in, as the program's runtime has it."""
    network, here, there, listener = two_hosts(sockets_first)
    there.after(1.0, lambda: listener.heard.append("timer"))
    there.pause()
    here.send(there, "ping", 90)
    network.heap.run_until(3.0)
    assert listener.heard == []
    there.resume()
    expected = ["ping", ("resumed", 3.0), "timer"]
    late_first = ["timer", "ping", ("resumed", 3.0)]
    assert listener.heard == (expected if sockets_first else late_first)


@pytest.mark.parametrize("fate", ["kill", "reject", "vanish", "pause", "cut"])
def test_who_dials_learns_what_tcp_tells(fate: str) -> None:
    """A dead process and a firewall refuse; the rest is silence."""
    network, here, there, _ = two_hosts()
    if hasattr(there, fate):
        getattr(there, fate)()
    else:
        getattr(network, fate)(["here"], ["there"])
    got: list[object] = []
    Call(here, there, "hello", 10, 5.0, got.append)
    network.heap.run_until(60)
    assert got == [Outcome.REFUSED if fate in ("kill", "reject") else Outcome.SILENT]


@pytest.mark.parametrize("killed", [False, True])
def test_a_lost_dial_is_repeated_while_its_process_lives(killed: bool) -> None:
    network, here, there, listener = two_hosts()
    network.cut(["here"], ["there"])
    Call(here, there, "hello", 10, 5.0, listener.heard.append)
    network.heap.after(2.0, network.heal)
    if killed:
        here.kill()
    network.heap.run_until(60)
    assert listener.heard == ([] if killed else ["hello", "re: hello"])


def test_one_way_loss_is_of_one_host() -> None:
    """Nothing comes in, all goes out."""
    network, here, there, listener = two_hosts()
    network.lose("here", inbound=1.0, outbound=0.0)
    here.send(there, "ping", 90)
    there.send(here, "ack", 90)
    network.heap.run_until(1.0)
    assert listener.heard == ["ping"]
    assert isinstance(here.program, Listener)
    assert here.program.heard == []


def test_a_verdict_about_who_stands_still_is_not_false() -> None:
    """Paused or dead now, or in the last ten seconds: something is wrong with it."""
    arena = Arena(3, OurTeam(), 6)
    arena.pause(["n2"], 40)
    found = arena.detect("n4", "killed")
    assert found.first and found.last and found.first < found.last < 25
    assert {word.of for word in arena.said(DEAD)} == {"n2", "n4"}
    assert arena.alarms() == Alarms(0, 0, 0, 0, 0, pauses=1)


def test_a_verdict_about_who_only_cannot_be_heard_is_false() -> None:
    """It lives; the first to say so had nothing wrong with it."""
    arena = Arena(3, OurTeam(), 6)
    arena.network.cut(["n2"], arena.others("n2"))
    arena.run(40)
    wrong = arena.alarms()
    assert wrong.verdicts == len(arena.said(DEAD)) >= len(arena.names) - 1
    assert wrong.raised_by_healthy == wrong.deaths >= 1
    assert wrong.at_healthy == wrong.verdicts


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("size", [3, 10, 128])
def test_the_parts_of_a_cut_are_all_there_is(shape: str, size: int) -> None:
    """The largest first; nobody in two, nobody in none, no part empty."""
    counts = SHAPES[shape](size)
    assert sum(counts) == size
    assert min(counts) >= 1
    assert counts == sorted(counts, reverse=True)
