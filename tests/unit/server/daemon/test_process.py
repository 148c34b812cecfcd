"""Tests for startup reports and restarts. Each runs in a process of its own."""

import signal
import subprocess
import sys
from textwrap import dedent

import pytest

PRELUDE = """
import os

from gossipchat.server.daemon.process import StartupReporter

reporter = StartupReporter()
"""


def run(code: str) -> tuple[int, bytes, bytes]:
    """Run the code, then print ``continued``. Return the status, stdout and stderr."""
    program = f"{PRELUDE}\n{dedent(code)}\nprint('continued')"
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=120
    )
    return result.returncode, result.stdout, result.stderr


@pytest.mark.full
def test_foreground_startup_failure_prints_the_error_and_exits_with_1() -> None:
    assert run("raise reporter.failed('disk is full')") == (1, b"", b"disk is full\n")


@pytest.mark.full
def test_parent_process_prints_a_daemons_startup_error_even_if_it_is_not_utf8() -> None:
    code = r"""
        if os.fork() == 0:
            os.close(2)
            raise reporter.failed('/\udce9')
    """
    assert run(code) == (1, b"", b"/\xe9\n")


def test_parent_process_exits_only_after_a_failed_daemon_has() -> None:
    """The daemon holds its locks and ports until then, so a second try would fail."""
    code = """
        import select

        parent_has_exited, held_by_parent = os.pipe()
        if os.fork() == 0:
            os.close(held_by_parent)
            error = reporter.failed('no key')
            is_orphan = bool(select.select([parent_has_exited], [], [], 0.5)[0])
            print(f'{is_orphan=}')
            raise error
    """
    assert run(code) == (1, b"is_orphan=False\n", b"no key\n")


@pytest.mark.full
def test_parent_process_continues_once_the_daemon_has_started() -> None:
    code = """
        if os.fork() == 0:
            reporter.succeeded()
            os._exit(0)
    """
    assert run(code) == (0, b"continued\n", b"")


@pytest.mark.full
def test_parent_process_prints_a_daemons_output_and_warnings() -> None:
    code = """
        if os.fork() == 0:
            reporter.succeeded([(1, 'up'), (2, 'first'), (2, 'second')])
            os._exit(0)
    """
    assert run(code) == (0, b"up\ncontinued\n", b"first\nsecond\n")


def test_parent_process_fails_if_the_daemon_exits_without_reporting_its_status() -> (
    None
):
    code = """
        if os.fork() == 0:
            os._exit(9)
    """
    assert run(code) == (1, b"", b"the node exited during startup\n")


@pytest.mark.full
def test_fork_after_startup_is_not_treated_as_daemonizing() -> None:
    code = """
        reporter.succeeded()
        if os.fork() == 0:
            os._exit(0)
    """
    assert run(code) == (0, b"continued\n", b"")


@pytest.mark.full
@pytest.mark.parametrize(
    ("number", "expected_runs"), [(signal.SIGHUP, 2), (signal.SIGTERM, 1)]
)
def test_only_a_stop_signal_cancels_a_pending_restart(
    number: signal.Signals, expected_runs: int
) -> None:
    """SIGHUP also arrives just after the restart, before any handler is installed."""
    program = f"""
import os, signal
from gossipchat.server.daemon.process import ProcessControl

if "RESTARTED" in os.environ:
    signal.raise_signal(signal.SIGHUP)
else:
    os.environ["RESTARTED"] = "yes"
    ProcessControl(reactor=None).restart_on_exit()
    signal.raise_signal({number})
print("ran", flush=True)
"""
    output = subprocess.check_output(
        [sys.executable, "-c", program], timeout=120, start_new_session=True
    )

    assert output.count(b"ran") == expected_runs
