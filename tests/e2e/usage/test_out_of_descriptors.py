"""Tests of a member whose program has used up its file descriptors."""

import socket
import sys
from contextlib import suppress

import pytest

from gossipchat import Cluster, RefusedError
from tests.e2e.usage.programs import TIMEOUT, Process, read_line, run_program, wait_for

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such limit"),
]

WORKER = """
import contextlib, os, resource, sys
from twisted.logger import globalLogPublisher
from gossipchat import Cluster, GossipChatError

def exhaust():
    resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
    with contextlib.suppress(OSError):
        while True:
            files.append(os.open(os.devnull, os.O_RDONLY))

def dial():
    with contextlib.suppress(GossipChatError):
        cluster.request("echo", member="caller")

def is_warned():
    return any(each.code == "out_of_descriptors" for each in cluster.status().warnings)

files, log = [], []
cluster = Cluster(seeds=[sys.argv[1]], name="worker").start()
cluster.answer("echo", lambda query: query.payload)
cluster.joined()
globalLogPublisher.addObserver(log.append)
for line in sys.stdin:
    print(eval(line))
"""


def evaluate(program: Process, expression: str) -> str:
    print(expression, file=program.stdin, flush=True)
    return read_line(program)


def test_member_that_cannot_accept_warns_refuses_quietly_and_recovers() -> None:
    with (
        Cluster(name="caller") as caller,
        run_program(WORKER, str(caller.address)) as worker,
    ):
        assert evaluate(worker, "is_warned()") == "False"
        wait_for(lambda: len(caller.members()) == 2)
        address = caller.members()[1].address

        def is_refused() -> bool:
            # A connection that has ended meanwhile leaves a free descriptor. The first
            # call lets the member finish its turn, and so take back its spare one.
            evaluate(worker, "cluster.status() and exhaust()")
            with socket.create_connection(address, TIMEOUT) as connection:
                return connection.recv(1) == b""

        assert all(is_refused() for _ in range(30))
        assert evaluate(worker, "is_warned()") == "True"
        assert int(evaluate(worker, "len(log)")) < 30

        def is_served() -> bool:
            with suppress(RefusedError):
                return caller.request("echo", b"back", member="worker") == b"back"
            return False

        evaluate(worker, "[os.close(each) for each in files]")
        wait_for(is_served)


def test_member_that_cannot_dial_warns() -> None:
    with (
        Cluster(name="caller") as caller,
        run_program(WORKER, str(caller.address)) as worker,
    ):
        wait_for(
            lambda: evaluate(worker, "exhaust() or dial() or is_warned()") == "True"
        )
