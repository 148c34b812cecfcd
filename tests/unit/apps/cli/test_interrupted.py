"""Tests that signals and broken standard streams never cause a traceback."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from twisted.internet.threads import deferToThread

from tests.unit.apps.cli.builders import GOSSIPCHAT, start_on
from tests.unit.server.conftest import ServedNode

STDOUT_FD = 1
STDERR_FD = 2

INTERRUPT_DURING_IMPORT = """
import os, signal, sys


class InterruptingFinder:
    '''Simulate a Ctrl-C at a point where the import system discards exceptions.'''
    def find_spec(self, name, *args):
        if name == "click":
            try:
                os.kill(os.getpid(), signal.SIGINT)
            except KeyboardInterrupt:
                pass

sys.meta_path.insert(0, InterruptingFinder())
from gossipchat.apps.cli.main import main
main()
"""


def redirected(redirection: str) -> tuple[str, ...]:
    """Return a command line that runs ``gossipchat`` with a shell redirection."""
    return ("sh", "-c", f'exec "$@" {redirection}', "sh", *GOSSIPCHAT)


def test_ctrl_c_during_an_import_exits_with_status_130() -> None:
    argv = (sys.executable, "-c", INTERRUPT_DURING_IMPORT, "version")

    result = subprocess.run(argv, capture_output=True, timeout=30)

    assert (result.returncode, result.stdout, result.stderr) == (130, b"", b"")


@pytest.mark.full
def test_output_to_a_full_disk_fails_with_a_one_line_error() -> None:
    with Path("/dev/full").open("wb") as full:
        result = subprocess.run(
            (*GOSSIPCHAT, "version"), stdout=full, stderr=subprocess.PIPE, timeout=30
        )

    assert result.returncode == 1
    assert result.stderr.startswith(b"gossipchat: ")
    assert result.stderr.count(b"\n") == 1


@pytest.mark.full
async def test_chat_with_output_to_a_full_disk_exits_with_status_1(
    served: ServedNode,
) -> None:
    command = start_on(served, "chat", program=redirected(">/dev/full"))

    assert await command.ended == 1
    assert command.error_line.startswith("gossipchat: ")


@pytest.mark.full
async def test_chat_with_closed_stdin_and_stdout_exits_cleanly(
    served: ServedNode,
) -> None:
    command = start_on(served, "chat", program=redirected("<&- >&-"))

    assert await command.ended == 0
    assert command.errors == b""


@pytest.mark.full
async def test_declining_a_confirmation_prompt_exits_with_status_1(
    served: ServedNode,
) -> None:
    """The fake node is alone, so ``invite`` offers to create a team."""
    keyboard_fd, terminal_fd = os.openpty()
    os.write(keyboard_fd, b"n\n")
    argv = (*GOSSIPCHAT, "invite", "--data", str(served.data_dir))

    result = await deferToThread(
        lambda: subprocess.run(argv, stdin=terminal_fd, capture_output=True, timeout=30)
    )

    os.close(keyboard_fd)
    os.close(terminal_fd)
    assert result.returncode == 1
    assert result.stderr.endswith(b"gossipchat: canceled\n")
    assert served.node.restarts == 0


@pytest.mark.full
@pytest.mark.parametrize("closed_fd", [STDOUT_FD, STDERR_FD])
def test_closed_output_stream_behaves_like_dev_null(closed_fd: int) -> None:
    argv = (*redirected(f"{closed_fd}>&-"), "status", "--data", "/nowhere")

    result = subprocess.run(argv, capture_output=True, timeout=30)

    assert result.returncode == 1
    assert (b"no node is running" in result.stderr) == (closed_fd == STDOUT_FD)
    assert b"Traceback" not in result.stderr
