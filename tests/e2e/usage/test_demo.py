"""`gossipchat demo`: it keeps what it promises, and leaves nothing behind."""

import os
import signal

import pytest

from tests.e2e.harness import Lab, child_pids, is_running
from tests.e2e.harness.terminal import PtyProcess

pytestmark = pytest.mark.processes


def test_the_whole_show_comes_true(lab: Lab) -> None:
    """A kill, a cut, talk on both sides, one history: each is compared there."""
    ran = lab.run("gossipchat", "demo", "--script")
    assert ran.returncode == 0, ran
    assert "through the wall" not in ran.stdout
    assert ran.stdout.endswith("All of it came true.\n"), ran
    assert left_of(lab) == []


def test_keys_cut_the_network_and_heal_it(lab: Lab) -> None:
    """On the screen one sees both, and when each node knows."""
    screen = PtyProcess(lab, "gossipchat", "demo", "--nodes", "3")
    screen.wait_for("each sees all others")
    screen.type("s")
    screen.wait_for("both sides know")
    screen.type("h")
    screen.wait_for("one history on all")
    screen.type("q")
    assert screen.wait_for_exit() == 0
    screen.close()
    assert left_of(lab) == []


@pytest.mark.parametrize(
    "number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
)
def test_nothing_stays_of_a_demo_however_it_ends(
    lab: Lab, number: signal.Signals
) -> None:
    """Neither a process, a frozen one included, nor a folder."""
    with (lab.home / "demo.log").open("wb") as log:
        demo = lab.spawn("gossipchat", "demo", "--nodes", "3", output=log)
    nodes = lab.wait_for(lambda: nodes_of(lab, demo.pid), "its nodes are there")
    os.kill(nodes[-1], signal.SIGSTOP)
    demo.send_signal(number)
    lab.wait_for(lambda: demo.poll() is not None, "the demo has ended")
    lab.wait_for(lambda: not any(map(is_running, nodes)), "its nodes have ended")
    lab.wait_for(lambda: not left_of(lab), "its folder is gone")


def nodes_of(lab: Lab, pid: int) -> list[int]:
    """The processes of three nodes, as soon as all have a folder."""
    folders = list(lab.home.glob("gossipchat-demo-*/*/api.sock"))
    return child_pids(pid) if len(folders) == 3 else []


def left_of(lab: Lab) -> list[str]:
    """Folders of demos that are there."""
    return [path.name for path in lab.home.glob("gossipchat-demo-*")]
