"""
How a start is told to whoever started it, in processes of their own.
"""

from __future__ import annotations

import subprocess
import sys

import pytest
from twisted.internet.base import ReactorBase
from twisted.internet.task import Clock

from gossipchat.node.process import (
    ENDS_UNUSED,
    end_unused,
    steady_clock,
    use_clock,
)

PRELUDE = "import os; from gossipchat.node.process import Launch; launch = Launch()\n"


def run(program: str) -> subprocess.CompletedProcess[str]:
    """*program* after a Launch was made, to its end."""
    command = [sys.executable, "-c", PRELUDE + program]
    return subprocess.run(command, capture_output=True, text=True, timeout=30)


def test_without_a_fork_a_failure_is_one_line_and_status_1() -> None:
    """As with `twistd -n`."""
    done = run("launch.started(); raise launch.failed('no room')")
    assert (done.returncode, done.stderr) == (1, "no room\n")


def test_a_path_that_is_no_text_is_told_too() -> None:
    """Any bytes may name a folder."""
    program = "from gossipchat.node.process import say_up; say_up('api=/\\udce9')"
    command = [sys.executable, "-c", program]
    assert subprocess.run(command, capture_output=True).stdout == b"api=/\xe9\n"


def test_the_parent_of_a_daemon_tells_its_failure() -> None:
    """The daemon's own standard error leads nowhere."""
    done = run(
        "if os.fork() == 0:\n"
        "    launch.started()\n"
        "    raise launch.failed('no room')\n"
        "print('not reached')"
    )
    assert (done.returncode, done.stderr, done.stdout) == (1, "no room\n", "")


def test_the_parent_of_a_daemon_that_is_up_goes_on() -> None:
    """Then twistd ends it with 0."""
    done = run(
        "if os.fork() == 0:\n"
        "    launch.started(); launch.succeeded(); os._exit(0)\n"
        "print('the daemon is up')"
    )
    assert (done.returncode, done.stdout) == (0, "the daemon is up\n")


def test_a_daemon_that_dies_in_its_start_is_told_too() -> None:
    """Nobody waits for ever for a word that can't come."""
    done = run("if os.fork() == 0: os._exit(9)\nprint('not reached')")
    assert (done.returncode, done.stdout) == (1, "")
    assert "ended while it started" in done.stderr


def test_a_fork_after_the_start_is_left_alone() -> None:
    """A node that runs may start processes; nobody waits for those."""
    done = run("launch.started()\nif os.fork() == 0: os._exit(0)\nprint('goes on')")
    assert (done.returncode, done.stdout) == (0, "goes on\n")


HANGING_UP = (
    "import signal; from gossipchat.node.process import end_on_signals\n"
    "class Reactor: callFromThread = staticmethod(lambda leave: leave())\n"
    "signal.signal(signal.SIGHUP, signal.{before})\n"
    "end_on_signals(Reactor, lambda: print('leaves'))\n"
    "os.kill(os.getpid(), signal.SIGHUP)\n"
    "print('goes on')"
)


def test_who_closes_the_terminal_leaves() -> None:
    """As with SIGTERM: the others need not find out by themselves."""
    assert run(HANGING_UP.format(before="SIG_DFL")).stdout == "leaves\ngoes on\n"


def test_under_nohup_a_closed_terminal_is_nothing() -> None:
    """That is what nohup is for."""
    assert run(HANGING_UP.format(before="SIG_IGN")).stdout == "goes on\n"


def test_settings_are_read_again_under_nohup_too() -> None:
    program = HANGING_UP.replace("'leaves')", "'leaves'), lambda: print('reads')")
    assert run(program.format(before="SIG_IGN")).stdout == "reads\ngoes on\n"


# --- A node's reactor goes by a clock that nobody can set.


class Reactor(ReactorBase):
    """Twisted's calls, by the clock of the day; it waits for nothing else."""

    def __init__(self) -> None:
        self.day = 1_800_000_000.0
        super().__init__()

    def installWaker(self) -> None:
        """Nobody wakes it."""

    def seconds(self) -> float:
        return self.day


def test_a_clock_that_is_set_holds_no_call_up_and_hastens_none() -> None:
    """Whether it was asked for before or after, back or ahead."""
    reactor, steady, came = Reactor(), [17.0], list[str]()
    reactor.callLater(5, came.append, "asked before")
    put_off = reactor.callLater(1, came.append, "put off")
    use_clock(reactor, lambda: steady[0])
    reactor.callLater(6, came.append, "asked after")
    for set_to in (0.0, 3_600_000_000.0):
        reactor.day = set_to
        reactor.runUntilCurrent()
        assert came == []
    put_off.reset(8)
    for after, one_more in ((5, "asked before"), (6, "asked after"), (8, "put off")):
        steady[0] = 17.0 + after
        reactor.runUntilCurrent()
        assert came.pop() == one_more
    assert came == []


def test_the_clock_of_a_node_goes_on() -> None:
    """And is not the time of day."""
    clock = steady_clock()
    before = clock()
    assert before <= clock() < 1_000_000_000


def test_a_node_for_terminals_ends_when_nobody_has_used_it_for_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Not sooner, however often they come and go; any other node never does."""
    clock, users = Clock(), [True]
    left: list[str] = []
    end_unused(clock, lambda: bool(users), lambda: left.append("any other"))
    monkeypatch.setenv(ENDS_UNUSED, "30")
    end_unused(clock, lambda: bool(users), lambda: left.append("a terminal's"))
    clock.pump([1] * 100)
    users.clear()
    clock.pump([1] * 29)
    users.append(True)
    clock.pump([1])
    users.clear()
    clock.pump([1] * 29)
    assert left == []
    clock.pump([1] * 100)
    assert left == ["a terminal's"]
