"""Test how parties share the threads in which OpenSSL runs."""

from collections.abc import Callable, Iterator
from queue import SimpleQueue
from threading import Event
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.cluster.member.net.threaded_tls import MAX_THREADS, FairThreads
from tests.unit.chat.node.builders import outcome

TIMEOUT = 60


class Threads:
    """``FairThreads`` with a reactor that the test runs by hand."""

    def __init__(self) -> None:
        self.may_return = Event()
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._threads = FairThreads(self)  # type: ignore[arg-type]

    def callFromThread(self, function: Callable[..., object], *args: object) -> None:
        self._calls.put(lambda: function(*args))

    def call(self, function: Callable[[], object], *parties: str) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._threads.call(parties, function))

    def block(self, *parties: str) -> Deferred[Any]:
        return self.call(lambda: self.may_return.wait(TIMEOUT), *parties)

    def finish(self, call: Deferred[Any]) -> object:
        results = outcome(call)
        while not results:
            self._calls.get(timeout=TIMEOUT)()
        return results[0]


@pytest.fixture
def threads() -> Iterator[Threads]:
    threads = Threads()
    yield threads
    threads.may_return.set()


@pytest.mark.parametrize("parties", [("mallory", "host {}"), ("person {}", "evil")])
def test_one_party_cannot_occupy_every_thread(
    threads: Threads, parties: tuple[str, str]
) -> None:
    blocked = [
        outcome(threads.block(*(party.format(number) for party in parties)))
        for number in range(2 * MAX_THREADS)
    ]

    assert threads.finish(threads.call(lambda: "sent", "anna", "good")) == "sent"
    assert not any(blocked)


@pytest.mark.parametrize("is_same_party", [False, True])
def test_canceled_calls_occupy_their_threads_until_they_return(
    threads: Threads, is_same_party: bool
) -> None:
    for number in range(1 if is_same_party else MAX_THREADS):
        canceled = threads.block(f"party {number}")
        canceled.cancel()
        assert isinstance(threads.finish(canceled), CancelledError)
    has_started = Event()

    waiting = threads.call(has_started.set, "party 0" if is_same_party else "anna")

    assert not has_started.wait(0.02)
    threads.may_return.set()
    threads.finish(waiting)
    assert has_started.is_set()
