"""The library without a network: ``async for``, and functions that answer queries."""

from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.cluster import MAX_CONCURRENT_QUERIES, MAX_UNREAD, Cluster, Subscription
from gossipchat.errors import SlowConsumerError, UsageError
from gossipchat.membership.events import LocalQueryResponse, QueryReceived
from gossipchat.node.async_utils import Signal, Watchers, deferred
from gossipchat.node.member import RunningMember
from gossipchat.types import NodeName
from tests.unit.node.builders import logging_failures, outcome


class Source(Watchers[int]):
    def __init__(self, before: int = 0) -> None:
        super().__init__()
        self.following, self.got = Subscription(self, Signal()), list[int]()
        for number in range(before):
            self.notify(number)

    @deferred
    async def read(self) -> None:
        async for number in self.following:
            self.got.append(number)
            if number < 0:  # a reader may bring more about
                self.notify(-number)


def test_things_come_in_their_order_until_a_stop() -> None:
    source = Source(2)
    end = outcome(source.read())
    source.notify(-2)
    source.following.stop()
    source.following.stop()
    assert (source.got, end, len(source)) == ([0, 1, -2, 2], [None], 0)


def test_who_falls_behind_gets_what_was_held_and_then_an_error() -> None:
    source = Source(MAX_UNREAD + 1)
    assert isinstance(outcome(source.read())[0], SlowConsumerError)
    assert (source.got, len(source)) == (list(range(MAX_UNREAD)), 0)


def test_there_is_one_reader_until_that_gives_up() -> None:
    source = Source()
    first = source.read()
    assert isinstance(outcome(source.read())[0], UsageError)
    first.cancel()
    assert isinstance(outcome(first)[0], CancelledError)
    source.notify(1)
    assert (outcome(source.read()), source.got) == ([], [1])


def ping(cluster: Cluster, times: int = 1) -> list[LocalQueryResponse]:
    """Let bob ask; gets the answers."""
    answers: list[LocalQueryResponse] = []
    us = cluster._member = Mock(driver=Mock(feed=answers.append))
    us.name, us.respond = "amy", partial(RunningMember.respond, us)
    for _ in range(times):
        cluster._happened(QueryReceived((4, 17), "ping", b"x", NodeName("bob"), 1.0))
    return answers


def test_a_name_has_one_answerer_until_that_stops() -> None:
    cluster = Cluster()
    stop = cluster.answer("ping", lambda asked: b"1")
    for name, why in ("ping", "already"), ("_serf_ping", "Serf"):
        with pytest.raises(UsageError, match=why):
            cluster.answer(name, lambda asked: b"2")
    stop()
    assert ping(cluster) == []
    cluster.answer("ping", lambda asked: asked.payload + asked.source.encode())
    stop()
    assert ping(cluster) == [LocalQueryResponse((4, 17), b"xbob")]


@pytest.mark.parametrize(
    ("answerer", "error"),
    [(int, TypeError), (id, UsageError), (lambda _: bytes(1024), UsageError)],
)
def test_an_answerer_that_fails_is_logged_each_time(answerer: Any, error: type) -> None:
    cluster = Cluster()
    cluster.answer("ping", answerer)
    with logging_failures(error, error):
        assert ping(cluster, 2) == []


def test_answers_may_take_their_time_but_do_not_pile_up() -> None:
    cluster, later = (
        Cluster(),
        [Deferred[bytes]() for _ in range(MAX_CONCURRENT_QUERIES + 5)],
    )
    kept = later.copy()  # one that is collected would make room
    cluster.answer("ping", lambda asked: later.pop(0))
    answers = ping(cluster, MAX_CONCURRENT_QUERIES + 5)
    kept[0].callback(b"late")
    assert (answers, len(later)) == ([LocalQueryResponse((4, 17), b"late")], 5)
    ping(cluster, 5)
    assert len(later) == 4
