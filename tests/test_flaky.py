"""Tests for the policy that decides which failed tests CI retries and tolerates."""

from collections.abc import Sequence

import pytest

from tests.flaky import Outcome, Verdict, evaluate, named_in

DOCS_PAGE = "A node is killed. `test_kill`, `tests/simulation/test_partitions.py`"
FLAKY_LIST = "tests/unit/test_links.py::test_pace  the peer was slower than its timeout"
A, B, C = (f"tests/unit/test_log.py::test_{name}" for name in "abc")


def verdict_for(
    *failed: str,
    failed_again: Sequence[str] = (),
    run_complete: bool = True,
    retry_complete: bool = True,
) -> Verdict:
    """Evaluate one passing run and one run in which the given tests failed."""

    def retry(tests: Sequence[str]) -> Outcome:
        still_failing = tuple(test for test in tests if test in failed_again)
        return Outcome(complete=retry_complete, failed=still_failing)

    outcomes = [Outcome(complete=True), Outcome(complete=run_complete, failed=failed)]
    return evaluate(outcomes, retry, named_in(FLAKY_LIST, DOCS_PAGE))


def test_passing_test_run_reports_no_flaky_tests() -> None:
    assert verdict_for() == Verdict()


def test_only_tests_that_pass_on_retry_are_reported_as_flaky() -> None:
    verdict = verdict_for(A, B, C, failed_again=[B])
    assert verdict == Verdict(flaky=(A, C), failures=(B,))


def test_failed_tests_are_not_retried_if_there_are_more_than_five() -> None:
    tests = tuple(f"{A}[{number}]" for number in range(6))
    assert verdict_for(*tests) == Verdict(failures=tests)
    assert verdict_for(*tests[:5]) == Verdict(flaky=tests[:5])


@pytest.mark.parametrize(
    "test",
    [
        "tests/unit/test_links.py::test_pace",
        "tests/unit/test_links.py::test_pace[1-a::b]",
        "tests/e2e/test_faults.py::test_kill",
        "tests/simulation/test_partitions.py::PartitionTests::test_any",
    ],
)
def test_tests_named_in_the_flaky_list_or_docs_must_pass_without_a_retry(
    test: str,
) -> None:
    (failure,) = verdict_for(test).failures
    assert failure.startswith(test)


def test_incomplete_test_run_or_retry_is_always_reported_as_a_failure() -> None:
    assert verdict_for(run_complete=False).failures
    assert verdict_for(A, run_complete=False).failures
    assert verdict_for(A, retry_complete=False).failures
