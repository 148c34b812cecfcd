"""
Run the library's tests with each member on a thread, and again with ``process=True``.

A child takes half a second to start, so that mode is not part of the main suite.
"""

import os
from functools import partialmethod
from pathlib import Path

import pytest

from gossipchat.library.threaded_cluster import ThreadedCluster

both_modes = pytest.mark.usefixtures("member_mode")
"""Marks a function or a module whose tests run in both modes."""

_NEEDS_CHILDREN = [
    pytest.mark.processes,
    pytest.mark.skipif(os.name != "posix", reason="process=True needs Unix"),
]


class InChildProcesses:
    """Repeats a trial test case, which cannot be parametrized, in that mode."""

    pytestmark = [*_NEEDS_CHILDREN, pytest.mark.usefixtures("child_processes")]  # noqa: RUF012
    # Without the fixture, trial would only repeat the tests on a thread.
    skip = None if "PYTEST_VERSION" in os.environ else "pytest runs the child processes"


@pytest.fixture
def child_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ``process=True`` the default, here and in the programs of a test."""
    constructor = partialmethod(ThreadedCluster.__init__, process=True)
    monkeypatch.setattr(ThreadedCluster, "__init__", constructor)
    hook = Path(__file__).with_name("process_mode")
    monkeypatch.setenv("PYTHONPATH", str(hook), prepend=os.pathsep)


@pytest.fixture(params=["thread", pytest.param("process", marks=_NEEDS_CHILDREN)])
def member_mode(request: pytest.FixtureRequest) -> str:
    mode: str = request.param
    if mode == "process":
        request.getfixturevalue("child_processes")
    return mode
