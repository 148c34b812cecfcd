"""
Tell a flaky test from a fault: ``python -m tests.flaky test test-full``.

Runs these targets of make. When at most five tests fail, each runs once more, with
nothing beside it. One that passes then is called flaky, and does not fail the run. But
a test that tests/flaky.txt lists already, or that docs/explanation/fault-tolerance.md names as the proof of
a claim, has to pass at once.

As a pytest plugin (``-p tests.flaky``) this file writes down which tests failed.
"""

import json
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
MOST = 5
"""When more tests than these fail, it is not by chance."""

RECORD = "GOSSIPCHAT_FAILED_TESTS"
"""The environment variable that names the file for what failed."""


class Outcome(msgspec.Struct, frozen=True):
    """How one run of pytest ended."""

    complete: bool
    """Whether all tests ran, well or not."""
    failed: tuple[str, ...] = ()
    """The ids of tests that failed, as pytest takes them."""


class Verdict(msgspec.Struct, frozen=True):
    """What several runs mean together."""

    flaky: tuple[str, ...] = ()
    """Failed once, then passed."""
    faults: tuple[str, ...] = ()
    """Why the whole run fails, a line each."""


def judge(
    outcomes: Sequence[Outcome],
    run_again: Callable[[Sequence[str]], Outcome],
    must_pass: Callable[[str], bool],
) -> Verdict:
    """Whether failures in *outcomes* count, after the few that failed ran again."""
    failed = tuple(dict.fromkeys(test for one in outcomes for test in one.failed))
    if not all(one.complete for one in outcomes):
        return Verdict(faults=("not all tests ran", *failed))
    if len(failed) > MOST:
        return Verdict(faults=failed)
    again = run_again(failed) if failed else Outcome(True)
    if not again.complete:
        return Verdict(faults=("not all tests ran again", *failed))
    passed = [test for test in failed if test not in again.failed]
    known = [test for test in passed if must_pass(test)]
    return Verdict(
        flaky=tuple(test for test in passed if test not in known),
        faults=(*again.failed, *(f"{test} (has to pass at once)" for test in known)),
    )


def named_in(*texts: str) -> Callable[[str], bool]:
    """Whether one of *texts* names a test or its file; parameters don't count."""
    names = set(re.findall(r"tests/[\w/]+\.py(?:::\w+)*|\btest_\w+", "\n".join(texts)))

    def is_named(test: str) -> bool:
        whole = test.partition("[")[0]
        return not names.isdisjoint(
            {whole, whole.split("::")[0], whole.split("::")[-1]}
        )

    return is_named


def run(command: Sequence[str]) -> Outcome:
    """Let *command* run pytest, with this file as a plugin."""
    with tempfile.TemporaryDirectory() as folder:
        record = Path(folder, "failed.json")
        options = f"{os.environ.get('PYTEST_ADDOPTS', '')} -p tests.flaky"
        began = time.monotonic()
        print(f"== {' '.join(command)} ==", flush=True)
        subprocess.run(
            command,
            cwd=ROOT,
            env=os.environ | {RECORD: str(record), "PYTEST_ADDOPTS": options},
        )
        print(f"== {time.monotonic() - began:.0f} s ==", flush=True)
        if not record.exists():
            return Outcome(complete=False)
        return msgspec.json.decode(record.read_bytes(), type=Outcome)


def run_again(tests: Sequence[str]) -> Outcome:
    """Run *tests* one after the other, whatever marks they have."""
    return run(
        ["scripts/as-root", sys.executable, "-m", "pytest", "-q", "-m", "", *tests]
    )


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """Write down what failed, once for all of pytest-xdist's workers."""
    if hasattr(session.config, "workerinput"):
        return
    reporter: Any = session.config.pluginmanager.get_plugin("terminalreporter")
    reports = [*reporter.stats.get("failed", ()), *reporter.stats.get("error", ())]
    # pytest-xdist adds @GROUP to a test's id.
    failed = [re.sub(r"@[^\]]*$", "", report.nodeid) for report in reports]
    complete = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
    text = json.dumps({"complete": complete, "failed": failed})
    Path(os.environ[RECORD]).write_text(text, encoding="utf-8")


def main(targets: Sequence[str]) -> int:
    """0 if all is well, or flaky for the first time."""
    pages = [
        ROOT / "tests" / "flaky.txt",
        ROOT / "docs" / "explanation" / "fault-tolerance.md",
    ]
    must_pass = named_in(*(page.read_text(encoding="utf-8") for page in pages))
    outcomes = [run(["make", "--no-print-directory", target]) for target in targets]
    verdict = judge(outcomes, run_again, must_pass)
    if verdict.faults:
        print("== failed ==", *verdict.faults, sep="\n")
    if verdict.flaky:
        print("== flaky ==", *verdict.flaky, sep="\n")
        print("Each passed when run again. Add it to tests/flaky.txt, with the cause.")
    return 1 if verdict.faults else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
