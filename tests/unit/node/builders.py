"""What the tests of a node's parts share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs


class Reactor(Clock):
    def callFromThread(self, call: Callable[..., Any], *given: Any) -> None:
        call(*given)


def outcome(deferred: Deferred[Any]) -> list[Any]:
    """Gets what *deferred* fires with, or its exception."""
    got: list[Any] = []
    deferred.addErrback(lambda why: why.value).addCallback(got.append)
    return got


@contextmanager
def logging_failures(*kinds: type) -> Iterator[None]:
    with capturedLogs() as logged:
        yield
    failures = [one for one in logged if "log_failure" in one]
    assert [one["log_failure"].type for one in failures] == list(kinds)
    for one in failures:
        one["expected"] = True  # see ``clean_reactor``
