"""Run a test's program with pipes to its standard streams, and find its children."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeAlias

TIMEOUT = 60.0

Process: TypeAlias = "subprocess.Popen[str]"


@contextmanager
def run_program(source: str, *arguments: str) -> Iterator[Process]:
    """Run Python code in a new process group, and kill that group afterward."""
    with subprocess.Popen(
        [sys.executable, "-uc", source, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as program:
        try:
            yield program
        finally:
            with suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)


def wait_for(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def member_processes_of(pid: int) -> set[int]:
    children: list[str] = []
    for path in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has ended.
            children += (path / "children").read_text().split()
    return set(filter(is_member_process, map(int, children)))


def is_member_process(pid: int) -> bool:
    with suppress(OSError):
        return b"library.child" in Path(f"/proc/{pid}/cmdline").read_bytes()
    return False


def read_line(program: Process) -> str:
    assert program.stdout is not None
    return program.stdout.readline().strip()
