"""Tests for the parts of the library API that need no network."""

import asyncio
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.cluster import (
    MAX_CONCURRENT_QUERIES,
    MAX_UNREAD,
    Cluster,
    IncomingQuery,
    QueryDispatcher,
    Subscription,
)
from gossipchat.errors import SlowConsumerError, UsageError
from gossipchat.node.async_utils import Signal, Watchers, deferred
from gossipchat.types import NodeName
from tests.unit.node.builders import logging_failures, outcome

# --- Constructor arguments ------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"listen": "127.0.0.1:"}, "HOST:PORT"),
        ({"listen": "0.0.0.0:0"}, "no cluster key"),
        ({"listen": "a:" + "9" * 5000}, "65535"),
        ({"keyring": ["short"]}, "base64"),
        # The message gives only the type, because the key must not end up in a log.
        ({"keyring": "AAECAwQFBgcICQoLDA0ODw=="}, "keyring is str, but"),
        ({"tags": {"gc": "x"}}, "gc"),
        ({"chat": True}, "requires a data directory"),
        ({"discover": True}, "requires a cluster key"),
        ({"overrides": {"membership": {"haste": 1}}}, "unknown setting"),
        ({"overrides": {"kitchen": {}}}, "membership, replication"),
        ({"reactor": asyncio}, "reactor is"),
    ],
)
def test_constructor_rejects_invalid_argument(
    arguments: dict[str, Any], message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        Cluster(**arguments)


# --- Subscriptions --------------------------------------------------------------------


class Consumer:
    """A subscriber that records the numbers that it reads from a test source."""

    def __init__(self, buffered: int = 0) -> None:
        self.source = Watchers[int]()
        self.subscription = Subscription(self.source, gone=Signal())
        self.received: list[int] = []
        for number in range(buffered):
            self.source.notify(number)

    @deferred
    async def read(self) -> None:
        """
        Read until the subscription ends, republishing negative numbers as positive.
        """
        async for number in self.subscription:
            self.received.append(number)
            if number < 0:
                self.source.notify(-number)


def test_subscription_yields_items_in_order_until_it_is_stopped() -> None:
    consumer = Consumer(buffered=2)
    result = outcome(consumer.read())

    consumer.source.notify(-2)
    consumer.subscription.stop()
    consumer.subscription.stop()

    assert consumer.received == [0, 1, -2, 2]
    assert result == [None]
    assert len(consumer.source) == 0


def test_slow_consumer_gets_the_buffered_items_and_then_an_error() -> None:
    consumer = Consumer(buffered=MAX_UNREAD + 1)

    (error,) = outcome(consumer.read())

    assert isinstance(error, SlowConsumerError)
    assert consumer.received == list(range(MAX_UNREAD))
    assert len(consumer.source) == 0


def test_subscription_rejects_a_second_reader_until_the_first_is_canceled() -> None:
    consumer = Consumer()
    first_read = consumer.read()
    assert isinstance(outcome(consumer.read())[0], UsageError)

    first_read.cancel()
    assert isinstance(outcome(first_read)[0], CancelledError)

    consumer.source.notify(1)
    assert outcome(consumer.read()) == []
    assert consumer.received == [1]


# --- Query handlers -------------------------------------------------------------------


def send_pings(dispatcher: QueryDispatcher, count: int = 1) -> list[bytes]:
    """Dispatch queries from Bob, and return a list that collects the responses."""
    query = IncomingQuery(name="ping", payload=b"x", source=NodeName("bob"))
    responses: list[bytes] = []
    for _ in range(count):
        dispatcher.dispatch(query, respond=responses.append)
    return responses


def test_query_name_can_have_only_one_handler_at_a_time() -> None:
    dispatcher = QueryDispatcher()
    unregister_first = dispatcher.register("ping", lambda query: b"1")
    with pytest.raises(UsageError, match="already"):
        dispatcher.register("ping", lambda query: b"2")

    unregister_first()
    assert send_pings(dispatcher) == []

    dispatcher.register("ping", lambda query: query.payload + query.source.encode())
    unregister_first()  # This must not affect the new handler.
    assert send_pings(dispatcher) == [b"xbob"]


def test_serf_internal_query_names_cannot_have_a_handler() -> None:
    with pytest.raises(UsageError, match="reserved by Serf"):
        Cluster().answer("_serf_ping", lambda query: b"1")


@pytest.mark.parametrize(
    ("handler", "error_type"),
    [(int, TypeError), (id, UsageError)],
    ids=["raises", "returns the wrong type"],
)
def test_failing_query_handler_is_logged_every_time(
    handler: Any, error_type: type
) -> None:
    dispatcher = QueryDispatcher()
    dispatcher.register("ping", handler)

    with logging_failures(error_type, error_type):
        assert send_pings(dispatcher, count=2) == []


def test_number_of_concurrently_running_query_handlers_is_limited() -> None:
    dispatcher = QueryDispatcher()
    pending: list[Deferred[bytes]] = []

    def slow_handler(query: IncomingQuery) -> Deferred[bytes]:
        pending.append(Deferred())
        return pending[-1]

    dispatcher.register("ping", slow_handler)
    responses = send_pings(dispatcher, count=MAX_CONCURRENT_QUERIES + 5)
    assert len(pending) == MAX_CONCURRENT_QUERIES

    pending[0].callback(b"late")
    assert responses == [b"late"]

    send_pings(dispatcher, count=5)
    assert len(pending) == MAX_CONCURRENT_QUERIES + 1
