"""Check which tests pytest selects when it is run without ``-m``."""

import subprocess
import sys

import pytest

from tests.architecture.rules import ROOT
from tests.selection import TESTS

SLOW_MODULE = "tests/e2e/storage/test_long_history.py"
"""It has one test of real processes, which also has a version for the soak tests."""


def collect(*arguments: str) -> str:
    """Return what pytest prints when it collects tests."""
    command = [sys.executable, "-m", "pytest", "--collect-only", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "markers"), [([], "main_suite"), (["-k", "serf"], "not soak")]
)
def test_pytest_runs_the_main_suite_unless_tests_are_chosen_by_name(
    arguments: list[str], markers: str
) -> None:
    output = collect("--ignore-glob=tests/*", *arguments)

    assert f"selected markers: {markers}\n" in output
    assert "No test was selected" in output


@pytest.mark.full
def test_path_selects_slow_tests_but_not_soak_tests() -> None:
    output = collect(SLOW_MODULE)

    assert "[50000]" in output
    assert "[1000000]" not in output


def test_only_test_modules_use_the_daily_marker() -> None:
    """The main suite does not import a slow module unless its source has the marker."""
    helpers = [path for path in TESTS.rglob("*.py") if not path.match("test_*.py")]
    marking = [
        path for path in helpers if "pytest.mark.daily" in path.read_text("utf-8")
    ]

    assert marking == []
