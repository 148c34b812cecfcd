"""The process around a node: how its start is told, its signals, its clock."""

import subprocess
import sys

import pytest
from twisted.internet.task import Clock

from gossipchat.node.driver import use_monotonic_clock
from gossipchat.node.service import wait_until_idle
from tests.integration.net import ManualReactor

PROGRAM = """
import os
from signal import *
from gossipchat.node.service import StartupReporter, install_signal_handlers, print_bare
launch = StartupReporter()
class Reactor: callFromThread = lambda word: print(word, end=" ")
def hang_up(before, reread=None):
    signal(SIGHUP, before); install_signal_handlers(Reactor, "leaves", reread)
    raise_signal(SIGHUP)
{}
print("on")
"""
DAEMON = "if os.fork() == 0: "


@pytest.mark.parametrize(
    ("does", "status", "says"),
    [
        ("raise launch.failed('no room')", 1, b"no room"),
        (DAEMON + "os.close(2); raise launch.failed('/\\udce9')", 1, b"/\xe9"),
        (DAEMON + "launch.report(''); os._exit(0)", 0, b"on"),
        (DAEMON + "os._exit(9)", 1, b"the node ended while it started"),
        ("launch.report(''); os.fork() or os._exit(0)", 0, b"on"),
        ("hang_up(SIG_DFL)", 0, b"leaves on"),
        ("hang_up(SIG_IGN); hang_up(SIG_IGN, 'reads')", 0, b"reads on"),  # under nohup
    ],
)
def test_what_the_starter_sees(does: str, status: int, says: bytes) -> None:
    command = [sys.executable, "-c", PROGRAM.format(does)]
    done = subprocess.run(command, capture_output=True, timeout=120)
    out, err = (b"", says + b"\n") if status else (says + b"\n", b"")
    assert (done.returncode, done.stdout, done.stderr) == (status, out, err)


def test_a_clock_that_is_set_holds_no_call_up_and_hastens_none() -> None:
    """Whether it was asked for before or after, back or ahead."""
    reactor, steady, came = ManualReactor(), Clock(), list[str]()
    reactor.opened.close()
    reactor.now = 1.8e9
    reactor.callLater(5, came.append, "before")
    put_off = reactor.callLater(1, came.append, "put off")
    use_monotonic_clock(reactor, steady.seconds)
    reactor.callLater(6, came.append, "after")
    put_off.reset(8)
    for passes, set_by, calls in (4, 1e9, 0), (1, -2e9, 1), (1, 0, 2), (2, 0, 3):
        steady.advance(passes)
        reactor.advance(set_by)
        assert came == ["before", "after", "put off"][:calls]


def test_a_node_is_unused_when_nobody_was_there_for_a_while() -> None:
    clock, users = Clock(), list[str]()
    idle = wait_until_idle(clock, users, 30)
    for users[:], seconds in (["amy"], 100), ([], 29), (["amy"], 1), ([], 29):
        clock.pump([1] * seconds)
    assert not idle.called
    clock.advance(1)
    assert idle.called
