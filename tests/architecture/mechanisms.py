"""
Check docs/reference/mechanisms.md: disable each mechanism, and expect its test to fail.

    python -m tests.architecture.mechanisms [TEXT]

With ``TEXT``, only the rows whose function contains it are checked. CI does not run
this. It only checks that the functions and tests exist.
"""

import ast
import inspect
import os
import pkgutil
import re
import signal
import sys
import textwrap
from types import FunctionType
from typing import NamedTuple

import pytest

from tests.architecture.rules import ROOT

PAGE = ROOT / "docs" / "reference" / "mechanisms.md"
TIMEOUT = 300
"""Seconds after which a test is stopped. A test that hangs confirms nothing."""

OTHER_PROMISES = ("honesty", "age", "serf", "speed")
"""The promises that the page defines itself, because they have no marker."""

_ROW = re.compile(
    r"^\| [^|]+ \| (?P<promise>[\w-]+) \| `(?P<function>[\w.]+)` → `(?P<result>[^`]+)`"
    r" \| `(?P<test>\w+)` \|$",
    re.MULTILINE,
)


class Mechanism(NamedTuple):
    """A row of the page."""

    promise: str
    function: str
    """The function's dotted name within ``gossipchat``."""
    result: str
    """The expression that the function returns once it is disabled."""
    test: str

    def resolve(self) -> FunctionType:
        found = pkgutil.resolve_name(f"gossipchat.{self.function}")
        function = found.fget if isinstance(found, property) else found
        assert isinstance(function, FunctionType), self.function
        return function

    def disable(self) -> None:
        """Replace the function's body, which also affects modules that imported it."""
        function = self.resolve()
        module = ast.parse(textwrap.dedent(inspect.getsource(function)))
        (definition,) = module.body
        assert isinstance(definition, ast.FunctionDef)
        definition.body = ast.parse(f"return {self.result}").body
        code = compile(module, self.function, "exec")
        function.__code__ = next(filter(inspect.iscode, code.co_consts))


def read_mechanisms() -> list[Mechanism]:
    rows = _ROW.finditer(PAGE.read_text(encoding="utf-8"))
    return [Mechanism(**row.groupdict()) for row in rows]


class Checker:
    """
    A pytest plugin that runs each mechanism's test with and without the mechanism.

    Importing takes longer than most tests, so each run is forked from this process.
    """

    def __init__(self, mechanisms: list[Mechanism]) -> None:
        self._mechanisms = mechanisms

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        for mechanism in self._mechanisms:
            is_confirmed = any(
                run_forked(item, without=mechanism) == pytest.ExitCode.TESTS_FAILED
                and run_forked(item, without=None) == pytest.ExitCode.OK
                for item in session.items
                if item.name.partition("[")[0] == mechanism.test
            )
            print("confirmed" if is_confirmed else "NOT CONFIRMED", mechanism.function)
            session.testsfailed += not is_confirmed
        return True


def run_forked(item: pytest.Item, *, without: Mechanism | None) -> int:
    """Run a test in a child process, and return the child's exit code."""
    pid = os.fork()
    if pid:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    code = pytest.ExitCode.INTERNAL_ERROR
    try:
        signal.alarm(TIMEOUT)
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if without is not None:
            without.disable()
        failed_before = item.session.testsfailed
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
        has_failed = item.session.testsfailed > failed_before
        code = pytest.ExitCode.TESTS_FAILED if has_failed else pytest.ExitCode.OK
    finally:
        os._exit(code)


def main(text: str = "") -> int:
    mechanisms = [each for each in read_mechanisms() if text in each.function]
    if not mechanisms:
        sys.exit(f"no function in {PAGE.name} contains {text!r}")
    options = ["-q", "-s", "--tb=no", "-p", "no:twisted"]
    definition = re.compile("|".join(rf"def {each.test}\(" for each in mechanisms))
    paths = [
        str(path)
        for path in sorted((ROOT / "tests").rglob("test_*.py"))
        if definition.search(path.read_text(encoding="utf-8"))
    ]
    return pytest.main([*options, *paths], plugins=[Checker(mechanisms)])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
