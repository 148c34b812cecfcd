"""The simulator itself: a run is its seed, may begin settled, and can be told."""

import os
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest

from simulator.cluster import SimulatedCluster
from simulator.experiments import LAB_NETWORK, GossipchatProtocol, Harness
from simulator.trace import ACTION, DELIVERY, FRAME, PACKET, Trace
from tests.simulation.builders import DEAD


def test_the_script_of_the_docs_runs_as_it_is_written(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """CONTRIBUTING.md, "The simulator": 32 nodes, in halves for a while."""
    page = Path(__file__).parents[3] / "CONTRIBUTING.md"
    lines = page.read_text(encoding="utf-8").splitlines()
    first = lines.index("    from simulator.cluster import SimulatedCluster")
    block = takewhile(lambda line: not line or line.startswith("    "), lines[first:])
    exec("\n".join(line[4:] for line in block), {})  # noqa: S102
    assert capsys.readouterr().out.startswith("True True\n")


def test_a_settled_world_stays_as_it_is() -> None:
    """About two datagrams a member a second (a probe and its ack), and no verdicts."""
    arena = Harness(3, GossipchatProtocol(), 48, LAB_NETWORK)
    before = arena.traffic()
    assert arena.membership_converged()
    arena.run(20)
    assert arena.membership_converged()
    assert not arena.observations
    sent = arena.traffic().since(before)
    assert sent.packets <= 2.3 * 48 * 20


def test_whole_peers_begin_settled_too() -> None:
    """Links grow by themselves; what is said comes to all, and is counted in bytes."""
    world = SimulatedCluster(5)
    names = world.start_converged(24)
    world.run(5)
    assert world.membership_converged()
    assert all(node.running_peer.replication.links() for node in world.running_nodes)
    assert set(world.nodes["n0"].disk.members) == set(names[1:])
    before = world.traffic()
    world.say(names[7], "hello")
    assert world.run_until(
        lambda: all(node.history() for node in world.running_nodes), 5
    )
    world.run(1)  # who probes whom, and who tells the author that it has come
    sent = world.traffic().since(before)
    assert sent.link_bytes > len(names) * len("hello")
    assert sent.packet_bytes > 20 * sent.packets > 0


def played(world: SimulatedCluster) -> object:
    """Three nodes, a line, a crash."""
    world.start_all(3)
    world.run(3)
    world.say("n0", "hello")
    world.run(1)
    world.crash("n2")
    world.run(10)
    return world.notifications


def test_a_trace_tells_who_sent_believed_and_showed_what() -> None:
    """And what the script did, in the order of time."""
    world = SimulatedCluster(3)
    steps = Trace(world).steps
    assert (
        played(world) == played(SimulatedCluster(3)) != played(SimulatedCluster(4))
    ), "it only looks"
    assert [step.at for step in steps] == sorted(step.at for step in steps)
    done = [step.detail for step in steps if step.kind == ACTION]
    assert done[-2:] == ["say n0 hello", "crash n2"]
    shown = {step.source for step in steps if step.kind == DELIVERY}
    assert shown == {"n0", "n1", "n2"}
    dead = {(step.source, step.target) for step in steps if step.status is DEAD}
    assert dead == {("n0", "n2"), ("n1", "n2")}
    pings = [step for step in steps if step.kind == PACKET and "Ping" in step.detail]
    assert {step.target for step in pings} >= {"n0", "n1", "n2"}
    assert any(step.kind == FRAME and step.target == "n1" for step in steps)


def test_a_disaster_is_told_alike_whatever_python_hashes(tmp_path: Path) -> None:
    """Nobody iterates over a bare set of names. And it is drawn, a lane a node."""
    run = [sys.executable, str(Path(__file__).parents[3] / "scripts" / "trace"), "1"]
    one, other = (
        subprocess.check_output(
            [*run, "--size=8"], env=os.environ | {"PYTHONHASHSEED": n}
        )
        for n in "12"
    )
    assert one == other
    assert all(
        step in one for step in (b" partition ", b" heal", b"-> suspect", b"delivery")
    )
    subprocess.check_call([*run, "--steps=3", f"--picture={tmp_path}/run.svg"])
    drawn = (tmp_path / "run.svg").read_text(encoding="utf-8")
    assert drawn.startswith("<svg") and drawn.count("<text") >= 6
