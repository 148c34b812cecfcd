"""Tests that `gossipchat demo` works and leaves nothing behind."""

import os
import signal

import pytest

from testbed.lab import Lab, child_pids, is_running
from testbed.lab.terminal import PtyProcess

pytestmark = pytest.mark.processes


def demo_directories(lab: Lab) -> list[str]:
    return [path.name for path in lab.home.glob("gossipchat-demo-*")]


def child_pids_once_started(lab: Lab, demo_pid: int) -> list[int]:
    """Return the demo's children, or an empty list until all three nodes are up."""
    sockets = list(lab.home.glob("gossipchat-demo-*/*/api.sock"))
    return child_pids(demo_pid) if len(sockets) == 3 else []


def test_scripted_demo_passes_all_of_its_checks(lab: Lab) -> None:
    """The tour itself verifies the outcome of a crash, a cut link and a partition."""
    result = lab.run("gossipchat", "demo", "--script")

    assert result.returncode == 0, result
    assert result.stdout.count(", and gets ") == 2, result
    assert "across the partition" not in result.stdout
    assert result.stdout.endswith("All checks passed.\n"), result
    assert demo_directories(lab) == []


def test_key_presses_partition_and_heal_the_demo_network(lab: Lab) -> None:
    screen = PtyProcess(lab, "gossipchat", "demo", "--nodes", "3")
    screen.wait_for("All nodes see each other")

    screen.type("s")
    screen.wait_for("Both sides have detected the partition")

    screen.type("h")
    screen.wait_for("All nodes have the same history")

    screen.type("q")
    assert screen.wait_for_exit() == 0
    screen.close()
    assert demo_directories(lab) == []


@pytest.mark.parametrize(
    "signal_number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
)
def test_demo_stopped_by_a_signal_leaves_no_processes_or_files(
    lab: Lab, signal_number: signal.Signals
) -> None:
    """Even a frozen node must exit."""
    with (lab.home / "demo.log").open("wb") as log:
        demo = lab.spawn("gossipchat", "demo", "--nodes", "3", output=log)
    pids = lab.wait_for(
        lambda: child_pids_once_started(lab, demo.pid), "the nodes have started"
    )
    os.kill(pids[-1], signal.SIGSTOP)

    demo.send_signal(signal_number)

    lab.wait_for(lambda: demo.poll() is not None, "the demo has exited")
    lab.wait_for(lambda: not any(map(is_running, pids)), "the nodes have exited")
    lab.wait_for(lambda: not demo_directories(lab), "the directory is deleted")
