"""Test the handover of a program that exits, is terminated or is paused."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from queue import Queue
from typing import Any, TypeAlias

import pytest

from gossipchat import Cluster, OwnershipChange, Status, owner_of
from tests.e2e.usage.programs import (
    TIMEOUT,
    Process,
    member_processes_of,
    read_line,
    run_program,
    wait_for,
)
from tests.modes import both_modes

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

KEY = next(
    key
    for key in map(str, range(100))
    if owner_of(key, ["worker", "other"]) == "worker"
)

PRELUDE = f"""
import asyncio, os, signal, sys, threading, time
from gossipchat import AsyncCluster, Cluster, leave_on_sigterm

signal.alarm({TIMEOUT:.0f})  # This ends a test's wait for the next line.
KEY = {KEY!r}
options = dict(seeds=[sys.argv[1]], name="worker", profile="local", grace=3600)
options.update(eval(sys.argv[2]))
gained = threading.Event()

def report(change):
    for name in ("gained", "taken", "lost"):
        if getattr(change, name):
            sys.stdout.write(name + "\\n")
            break
    if change.gained:
        gained.set()

def save(change):
    report(change)
    if change.lost:
        input()
        cluster.kv().put(KEY, b"saved")

async def save_async(change):
    report(change)
    if change.lost:
        await asyncio.to_thread(input)
        await (await cluster.kv()).put(KEY, b"saved")
"""

EXITS = """
cluster = Cluster(**options)
cluster.subscribe_ownership(save, [KEY])
cluster.start()
gained.wait()
"""

SAVES_ON_SIGTERM = {
    "main-thread-iterator": """
leave_on_sigterm()
with Cluster(**options) as cluster:
    for change in cluster.ownership([KEY]):
        save(change)
""",
    "asyncio-iterator": """
async def read():
    async for change in cluster.ownership([KEY]):
        await save_async(change)

async def main():
    async with cluster:
        reader = asyncio.create_task(read())
        await asyncio.Event().wait()

leave_on_sigterm()
cluster = AsyncCluster(**options)
asyncio.run(main())
""",
    "asyncio-callback": """
async def main():
    cluster.subscribe_ownership(save_async, [KEY])
    async with cluster:
        await cluster.gone()

leave_on_sigterm()
cluster = AsyncCluster(**options)
asyncio.run(main())
""",
    "iterator-that-is-discarded": """
leave_on_sigterm()
with Cluster(**options) as cluster:
    for change in cluster.ownership([KEY]):
        save(change)
        if change.lost:
            break
    cluster.gone()
""",
}

HANGS = """
leave_on_sigterm()
with Cluster(**options) as cluster:
    for change in cluster.ownership([KEY]):
        save(change)
"""

PAUSES = """
def follow(change):
    # The key must not come back before the test has had its answer.
    if change.taken:
        has_answered.wait()
    report(change)

has_answered = threading.Event()
cluster = Cluster(**options)
cluster.subscribe_ownership(follow, [KEY])
cluster.start()
for line in sys.stdin:
    sys.stdout.write(f"{eval(line)}\\n")
    has_answered.set()
"""

Start = Callable[..., Process]
Gains: TypeAlias = "Queue[tuple[OwnershipChange[str], bytes | None]]"


def write_line(program: Process, line: str = "") -> None:
    print(line, file=program.stdin, flush=True)


def evaluate(program: Process, expression: str) -> str:
    write_line(program, expression)
    return read_line(program)


def follow(other: Cluster) -> Gains:
    """Return a queue of the key's changes, each with the value that was stored then."""
    store = other.kv()
    changes: Gains = Queue()

    def note(change: OwnershipChange[str]) -> None:
        if change.gained or change.lost:
            changes.put((change, store.get(KEY)))

    other.subscribe_ownership(note, [KEY])
    assert changes.get(timeout=TIMEOUT)[0].gained
    return changes


@pytest.fixture
def pause_limit() -> float:
    return TIMEOUT


@pytest.fixture
def other(pause_limit: float) -> Iterator[Cluster]:
    """The member that has the key whenever the program does not."""
    # A verdict must take longer than the 2 s after which a view is out of date.
    overrides = {"membership": {"pause_limit": pause_limit, "verification_window": 2.5}}
    with Cluster(
        name="other", profile="local", overrides=overrides, process=False
    ) as cluster:
        yield cluster


@pytest.fixture
def start(other: Cluster) -> Iterator[Start]:
    def start(source: str, **options: Any) -> Process:
        running = run_program(PRELUDE + source, str(other.address), repr(options))
        program = stack.enter_context(running)
        assert read_line(program) == "gained"
        return program

    with ExitStack() as stack:
        yield start


def assert_gains_saved_key(changes: Gains) -> None:
    assert changes.get(timeout=TIMEOUT)[0].lost
    change, value = changes.get(timeout=TIMEOUT)
    assert change.gained == {KEY} and value == b"saved"


@pytest.mark.parametrize(
    ("ending", "process"), [("", False), ("", True), ("cluster.leave()", False)]
)
def test_first_call_of_kv_works_in_the_last_loss(
    other: Cluster, start: Start, ending: str, process: bool
) -> None:
    changes = follow(other)
    program = start(EXITS + ending, process=process)

    assert read_line(program) == "lost"
    write_line(program)

    assert program.wait(TIMEOUT) == 0
    assert_gains_saved_key(changes)


@pytest.mark.parametrize("shape", SAVES_ON_SIGTERM)
@both_modes
def test_exit_on_sigterm_waits_for_the_save_even_after_a_second_signal(
    other: Cluster, start: Start, shape: str
) -> None:
    changes = follow(other)
    program = start(SAVES_ON_SIGTERM[shape])

    program.terminate()
    assert read_line(program) == "lost"
    program.terminate()
    write_line(program)

    assert program.wait(TIMEOUT) == 128 + signal.SIGTERM
    assert_gains_saved_key(changes)


@both_modes
def test_exit_on_sigterm_interrupts_a_reader_that_outlasts_its_grace(
    start: Start,
) -> None:
    program = start(HANGS, grace=0.05)

    program.terminate()

    assert program.wait(TIMEOUT) == 128 + signal.SIGTERM


def test_frozen_child_owns_nothing_unless_it_is_alone_and_loses_nothing(
    start: Start,
) -> None:
    """The pause ends before the other member acts on it."""
    program = start(PAUSES, process=True, tags={"role": "only"})
    (child,) = member_processes_of(program.pid)

    os.kill(child, signal.SIGSTOP)

    wait_for(lambda: evaluate(program, "cluster.owns(KEY)") == "False")
    assert evaluate(program, "cluster.owns(KEY, {'role': 'only'})") == "True"
    os.kill(child, signal.SIGCONT)
    answers = []

    def owns_again() -> bool:
        answers.append(evaluate(program, "cluster.owns(KEY)"))
        return answers[-1] == "True"

    wait_for(owns_again)
    assert set(answers) <= {"False", "True"}
    assert evaluate(program, "cluster.leave()") == "lost"
    assert read_line(program) == "None"


@pytest.mark.parametrize("pause_limit", [0])
@both_modes
def test_worker_that_was_declared_dead_loses_its_key_as_taken(
    other: Cluster, start: Start
) -> None:
    changes = follow(other)
    program = start(PAUSES)
    assert changes.get(timeout=TIMEOUT)[0].lost

    os.killpg(program.pid, signal.SIGSTOP)
    assert changes.get(timeout=TIMEOUT)[0].gained
    assert other.members()[1].status is Status.DEAD
    write_line(program, "cluster.owns(KEY)")
    os.killpg(program.pid, signal.SIGCONT)

    assert [read_line(program) for _ in range(3)] == ["False", "taken", "gained"]
    interim, _ = changes.get(timeout=TIMEOUT)
    assert interim.lost == {KEY} and not interim.taken
