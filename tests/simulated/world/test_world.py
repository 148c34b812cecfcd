"""The simulator itself: a run is its seed, may begin settled, and can be told."""

import os
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest

from tests.sim.arena import LAB, Arena, OurTeam
from tests.sim.trace import DONE, FRAME, SENT, SHOWN, Trace
from tests.sim.world import World
from tests.simulated.builders import DEAD


def test_the_script_of_the_docs_runs_as_it_is_written(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """CONTRIBUTING.md, "The simulator": 32 nodes, in halves for a while."""
    page = Path(__file__).parents[3] / "CONTRIBUTING.md"
    lines = page.read_text(encoding="utf-8").splitlines()
    first = lines.index("    from tests.sim.world import World")
    block = takewhile(lambda line: not line or line.startswith("    "), lines[first:])
    exec("\n".join(line[4:] for line in block), {})  # noqa: S102
    assert capsys.readouterr().out.startswith("True True\n")


def test_a_settled_world_stays_as_it_is() -> None:
    """About two datagrams a member a second (a probe and its ack), and no verdicts."""
    arena = Arena(3, OurTeam(), 48, LAB)
    before = arena.sent()
    assert arena.whole()
    arena.run(20)
    assert arena.whole()
    assert not arena.words
    sent = arena.sent().since(before)
    assert sent.packets <= 2.3 * 48 * 20


def test_whole_peers_begin_settled_too() -> None:
    """Links grow by themselves; what is said comes to all, and is counted in bytes."""
    world = World(5)
    names = world.start_settled(24)
    world.run(5)
    assert world.all_see_all()
    assert all(node.running.replication.links() for node in world.living)
    assert set(world.nodes["n0"].disk.members) == set(names[1:])
    before = world.sent()
    world.say(names[7], "hello")
    assert world.wait(lambda: all(node.history() for node in world.living), 5)
    world.run(1)  # who probes whom, and who tells the author that it has come
    sent = world.sent().since(before)
    assert sent.link_bytes > len(names) * len("hello")
    assert sent.packet_bytes > 20 * sent.packets > 0


def played(world: World) -> object:
    """Three nodes, a line, a crash."""
    world.start_all(3)
    world.run(3)
    world.say("n0", "hello")
    world.run(1)
    world.crash("n2")
    world.run(10)
    return world.happenings


def test_a_trace_tells_who_sent_believed_and_showed_what() -> None:
    """And what the script did, in the order of time."""
    world = World(3)
    steps = Trace(world).steps
    assert played(world) == played(World(3)) != played(World(4)), "it only looks"
    assert [step.at for step in steps] == sorted(step.at for step in steps)
    done = [step.what for step in steps if step.kind == DONE]
    assert done[-2:] == ["say n0 hello", "crash n2"]
    shown = {step.by for step in steps if step.kind == SHOWN}
    assert shown == {"n0", "n1", "n2"}
    dead = {(step.by, step.of) for step in steps if step.status is DEAD}
    assert dead == {("n0", "n2"), ("n1", "n2")}
    pings = [step for step in steps if step.kind == SENT and "Ping" in step.what]
    assert {step.of for step in pings} >= {"n0", "n1", "n2"}
    assert any(step.kind == FRAME and step.of == "n1" for step in steps)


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
    assert all(step in one for step in (b" cut ", b" heal", b"-> suspect", b"shows"))
    subprocess.check_call([*run, "--steps=3", f"--picture={tmp_path}/run.svg"])
    drawn = (tmp_path / "run.svg").read_text(encoding="utf-8")
    assert drawn.startswith("<svg") and drawn.count("<text") >= 6
