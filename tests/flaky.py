"""
Run make targets and tell flaky tests from real failures.

    python -m tests.flaky test test-full

If at most five tests fail, they are run again, one at a time. A test that then passes
is reported as flaky and does not fail the run. There are two exceptions, which must
pass on the first attempt: tests listed in tests/flaky.txt, and tests that the docs cite
as evidence for a guarantee.

This module is also a pytest plugin (``-p tests.flaky``) that records failed tests.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

ROOT = Path(__file__).parents[1]

NO_RETRY_LISTS = (
    ROOT / "tests" / "flaky.txt",
    ROOT / "docs" / "explanation" / "fault-tolerance.md",
    ROOT / "docs" / "reference" / "security-tests.md",
)
"""Files that name tests that must pass on the first attempt."""

MAX_RETRIED_TESTS = 5
"""If more tests than this fail, the cause is unlikely to be flakiness."""

OUTCOME_PATH_VARIABLE = "GOSSIPCHAT_FAILED_TESTS"
"""The environment variable that tells the plugin where to write its ``Outcome``."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of one pytest run."""

    complete: bool
    """Whether every test ran, regardless of its result."""
    failed: tuple[str, ...] = ()
    """The pytest node IDs of the failed tests."""


class Verdict(msgspec.Struct, frozen=True):
    """The combined result of all runs and retries."""

    flaky: tuple[str, ...] = ()
    """Tests that failed once and then passed."""
    failures: tuple[str, ...] = ()
    """The reasons why the run fails. Empty if it passes."""


def evaluate(
    outcomes: Sequence[Outcome],
    retry: Callable[[Sequence[str]], Outcome],
    must_pass_first_time: Callable[[str], bool],
) -> Verdict:
    """Retry the failed tests if there are only a few, and classify each of them."""
    failed = tuple(dict.fromkeys(test for run in outcomes for test in run.failed))
    if not all(outcome.complete for outcome in outcomes):
        return Verdict(failures=("the test run was incomplete", *failed))
    if not failed or len(failed) > MAX_RETRIED_TESTS:
        return Verdict(failures=failed)

    retried = retry(failed)
    if not retried.complete:
        return Verdict(failures=("the retry was incomplete", *failed))

    flaky = []
    failures = []
    for test in failed:
        if test in retried.failed:
            failures.append(test)
        elif must_pass_first_time(test):
            failures.append(f"{test} (must pass on the first attempt)")
        else:
            flaky.append(test)
    return Verdict(flaky=tuple(flaky), failures=tuple(failures))


def named_in(*texts: str) -> Callable[[str], bool]:
    """
    Build a predicate that takes a pytest node ID.

    The predicate returns True if any string in ``texts`` mentions the test by node ID,
    by function name or by the path of its file alone.
    """
    names = set(re.findall(r"tests/[\w/]+\.py(?:::\w+)*|\btest_\w+", "\n".join(texts)))

    def is_named(test: str) -> bool:
        without_parameters = test.partition("[")[0]
        parts = without_parameters.split("::")
        return not names.isdisjoint({without_parameters, parts[0], parts[-1]})

    return is_named


def run_tests(command: Sequence[str]) -> Outcome:
    """Run a command that invokes pytest, with this module enabled as a plugin."""
    with tempfile.TemporaryDirectory() as directory:
        outcome_path = Path(directory, "outcome.json")
        environment = os.environ | {
            OUTCOME_PATH_VARIABLE: str(outcome_path),
            "PYTEST_ADDOPTS": f"{os.environ.get('PYTEST_ADDOPTS', '')} -p tests.flaky",
        }
        started_at = time.monotonic()
        print(f"== {' '.join(command)} ==", flush=True)
        subprocess.run(command, cwd=ROOT, env=environment)
        print(f"== {time.monotonic() - started_at:.0f} s ==", flush=True)
        if not outcome_path.exists():
            return Outcome(complete=False)
        return msgspec.json.decode(outcome_path.read_bytes(), type=Outcome)


def retry_tests(tests: Sequence[str]) -> Outcome:
    """Run the given tests one at a time, regardless of their markers."""
    return run_tests(
        ["tools/as-root", sys.executable, "-m", "pytest", "-q", "-m", "", *tests]
    )


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """
    Save the test results. With pytest-xdist, only the controller process saves them.
    """
    if hasattr(session.config, "workerinput"):
        return
    reporter: Any = session.config.pluginmanager.get_plugin("terminalreporter")
    reports = [*reporter.stats.get("failed", ()), *reporter.stats.get("error", ())]
    outcome = Outcome(
        complete=exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED),
        # pytest-xdist appends @GROUP to a test's ID.
        failed=tuple(re.sub(r"@[^\]]*$", "", report.nodeid) for report in reports),
    )
    Path(os.environ[OUTCOME_PATH_VARIABLE]).write_bytes(msgspec.json.encode(outcome))


def main(targets: Sequence[str]) -> int:
    """Run the make targets and return the exit status."""
    texts = [path.read_text(encoding="utf-8") for path in NO_RETRY_LISTS]
    outcomes = [run_tests(["make", "--no-print-directory", name]) for name in targets]
    verdict = evaluate(outcomes, retry_tests, named_in(*texts))
    if verdict.failures:
        print("== failed ==", *verdict.failures, sep="\n")
    if verdict.flaky:
        print("== flaky ==", *verdict.flaky, sep="\n")
        print("These passed on retry. Fix the cause and list them in tests/flaky.txt.")
    return 1 if verdict.failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
