"""
The command `gossipchat` without a process of its own.

Tests ask nodes hundreds of times, and most of what a command takes is its start. What
runs here is the whole command, from its words to what it prints; ``Lab.run`` starts
it as a user does.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from tempfile import TemporaryFile
from types import FrameType

from gossipchat.cli.main import run
from tests.e2e.harness.output import CommandResult


def run_in_process(*args: str, timeout: float) -> CommandResult:
    """`gossipchat WORDS`, done in this process; TimeoutError after *within* seconds."""
    with (
        TemporaryFile("w+", encoding="utf-8") as output,
        TemporaryFile("w+", encoding="utf-8") as errors,
        redirect_stdout(output),
        redirect_stderr(errors),
        time_limit(timeout),
    ):
        status = run(args)
        output.seek(0)
        errors.seek(0)
        return CommandResult(status, output.read(), errors.read())


@contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """TimeoutError when this has not ended after *seconds*."""

    def ring(number: int, frame: FrameType | None) -> None:
        raise TimeoutError(f"no answer within {seconds:g} s")

    before = signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
