"""CI forgives a few tests that fail once, and nothing else."""

from collections.abc import Sequence

import pytest

from tests.flaky import Outcome, Verdict, judge, named_in

FAULTS = "| killed | goes on | `test_kill`, `tests/simulation/test_cuts.py` |"
FLAKY = "tests/unit/test_links.py::test_pace  the peer was slower than its timeout"
A, B, C = (f"tests/unit/test_log.py::test_{name}" for name in "abc")


def verdict(
    *failed: str, again: Sequence[str] = (), complete: bool = True, whole: bool = True
) -> Verdict:
    """After two runs, in the second of which *failed* did, and *again* once more."""
    outcomes = [Outcome(True), Outcome(complete, failed)]
    return judge(
        outcomes,
        lambda tests: Outcome(whole, tuple(test for test in tests if test in again)),
        named_in(FLAKY, FAULTS),
    )


def test_when_all_pass_nothing_is_told() -> None:
    assert verdict() == Verdict()


def test_what_passes_when_run_again_is_flaky_and_the_rest_fails() -> None:
    assert verdict(A, B, C, again=[B]) == Verdict(flaky=(A, C), faults=(B,))


def test_of_many_that_fail_none_runs_again() -> None:
    many = [f"{A}[{number}]" for number in range(6)]
    assert verdict(*many) == Verdict(faults=tuple(many))
    assert verdict(*many[:5]) == Verdict(flaky=tuple(many[:5]))


@pytest.mark.parametrize(
    "test",
    [
        "tests/unit/test_links.py::test_pace",
        "tests/unit/test_links.py::test_pace[1-a::b]",
        "tests/e2e/test_faults.py::test_kill",
        "tests/simulation/test_cuts.py::TestCuts::test_any",
    ],
)
def test_who_is_known_to_be_flaky_or_proves_a_claim_has_to_pass(test: str) -> None:
    (fault,) = verdict(test).faults
    assert fault.startswith(test)


def test_a_run_that_did_not_end_fails_whatever_passed() -> None:
    assert verdict(complete=False).faults
    assert verdict(A, complete=False).faults
    assert verdict(A, whole=False).faults
