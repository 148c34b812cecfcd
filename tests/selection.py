"""Decide which tests are in the main suite, and which ones run by default."""

import re
from pathlib import Path

import pytest

MAIN_SUITE = "main_suite"
"""The marker of every test that ``make test`` and a bare ``pytest`` run."""

BEFORE_RELEASE = (pytest.mark.soak, pytest.mark.repetition)
"""The markers of another seed or size for a test that CI runs."""

TESTS = Path(__file__).parent

_SLOW_MODULE = re.compile(
    r"^pytestmark = \[?\s*pytest\.mark\.(full|processes)\b", re.MULTILINE
)


def is_in_main_suite(item: pytest.Item) -> bool:
    """Return whether a test's markers put it in the main suite."""
    names = {marker.name for marker in item.iter_markers()}
    if "soak" in names:
        return False
    return "daily" in names or not names & {"full", "processes"}


def has_only_slow_tests(module: Path) -> bool:
    """Return True if a module's source shows that it has no test of the main suite."""
    source = module.read_text(encoding="utf-8")
    return bool(_SLOW_MODULE.search(source)) and "mark.daily" not in source


def default_markers(config: pytest.Config) -> str:
    """
    Return the marker expression for a run without ``-m``.

    Someone who chooses tests by path or by name expects the slow ones to run too.
    """
    paths = {(config.invocation_params.dir / arg).resolve() for arg in config.args}
    is_whole_tree = paths <= {TESTS.resolve(), TESTS.resolve().parent}
    is_filtered = config.getoption("keyword") or config.getoption("lf", default=False)
    return MAIN_SUITE if is_whole_tree and not is_filtered else "not soak"
