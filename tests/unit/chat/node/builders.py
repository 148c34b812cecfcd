"""Helpers shared by the tests of the node's components."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs


class Reactor(Clock):
    """A fake clock whose ``callFromThread`` makes the call immediately."""

    def callFromThread(self, call: Callable[..., Any], *args: Any) -> None:
        call(*args)


def outcome(deferred: Deferred[Any]) -> list[Any]:
    """Return a list that receives the Deferred's result or exception when it fires."""
    results: list[Any] = []
    deferred.addErrback(lambda failure: failure.value).addCallback(results.append)
    return results


@contextmanager
def logging_failures(*exception_types: type) -> Iterator[None]:
    """Assert that the block logs failures of exactly these types, in this order."""
    with capturedLogs() as logged:
        yield
    failures = [event for event in logged if "log_failure" in event]
    assert [event["log_failure"].type for event in failures] == list(exception_types)
    for event in failures:
        event["expected"] = True  # The ``clean_reactor`` fixture ignores these.
