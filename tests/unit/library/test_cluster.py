"""Tests for the parts of the library API that need no network."""

import asyncio
import gc
import inspect
from collections import Counter
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

import pytest
from twisted.internet.defer import CancelledError

import gossipchat
from gossipchat import SlowConsumerError, TwistedCluster, UsageError
from gossipchat.cluster.member.async_utils import Watchers, deferred
from gossipchat.library import AsyncCluster, Cluster, owner_of
from gossipchat.library.subscriptions import (
    ITEM_BYTES,
    MAX_UNREAD_BYTES,
    CallbackQueue,
    StopNotice,
    Subscription,
    TwistedSubscription,
)
from tests.unit.chat.node.builders import outcome

MAX_UNREAD = MAX_UNREAD_BYTES // ITEM_BYTES

# --- Public names ---------------------------------------------------------------------


def _our_types_in(hint: object) -> set[object]:
    """Return the types from this package that an annotation mentions."""
    if arguments := get_args(hint):
        parts = (get_origin(hint), *arguments)
        return {each for part in parts for each in _our_types_in(part)}
    if isinstance(hint, TypeVar):
        return set()  # It stands for one of the caller's types.
    is_ours = getattr(hint, "__module__", "").startswith("gossipchat.")
    return {hint} if is_ours else set()


@pytest.mark.parametrize("cluster_type", [Cluster, AsyncCluster, TwistedCluster])
def test_package_exports_every_type_that_a_public_method_returns(
    cluster_type: type,
) -> None:
    exported = {getattr(gossipchat, name) for name in gossipchat.__all__}
    returned: set[object] = set()
    for name, attribute in inspect.getmembers(cluster_type):
        if not name.startswith("_"):
            method: Any = (
                attribute.fget if isinstance(attribute, property) else attribute
            )
            returned |= _our_types_in(get_type_hints(inspect.unwrap(method))["return"])

    assert gossipchat.BroadcastId in returned
    assert returned <= exported


def test_options_and_topic_must_be_passed_by_keyword() -> None:
    with pytest.raises(TypeError, match="positional"):
        Cluster("127.0.0.1:0")  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="positional"):
        Cluster().broadcast(b"payload", "topic")  # type: ignore[call-arg]


# --- Constructor arguments ------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"listen": "127.0.0.1:"}, "HOST:PORT"),
        ({"listen": "0.0.0.0:0"}, "no cluster key"),
        ({"listen": "a:" + "9" * 5000}, "65535"),
        ({"profile": "lna"}, "profile is 'lna', but must be .*'lan'"),
        ({"keyring": ["short"]}, "base64"),
        # The message gives only the type, because the key must not end up in a log.
        ({"keyring": "AAECAwQFBgcICQoLDA0ODw=="}, "keyring is str, but"),
        ({"tags": {"gc": "x"}}, "gc"),
        ({"tags": {"\ud800": "x"}}, "valid UTF-8"),
        ({"tags": {"role": "\ud800"}}, "valid UTF-8"),
        ({"broadcasts": True}, "requires a data directory"),
        ({"discover": True}, "requires a cluster key"),
        ({"overrides": {"membership": {"haste": 1}}}, "unknown setting"),
        ({"overrides": {"kitchen": {}}}, "membership, replication"),
    ],
)
def test_cluster_constructor_rejects_an_invalid_argument(
    arguments: dict[str, Any], message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        Cluster(**arguments)


# --- Consistent hashing ---------------------------------------------------------------

WORKERS = ["web-1", "web-2", "web-3", "web-4", "wéb-5"]


def test_consistent_hashing_assigns_keys_to_the_same_members_in_every_version() -> None:
    """The expected owners were computed independently, with `sha256sum`."""
    keys: list[str | bytes] = ["", "job-1", "job-2", "job-3", "jöb", b"\xff"]

    owners = [owner_of(key, WORKERS) for key in keys]

    assert owners == ["web-3", "web-2", "web-2", "web-2", "web-1", "web-2"]


def test_consistent_hashing_is_balanced_and_moves_only_keys_of_a_removed_member() -> (
    None
):
    keys = [f"job-{number}" for number in range(2000)]
    before = {key: owner_of(key, WORKERS) for key in keys}
    after = {key: owner_of(key, reversed(WORKERS[1:])) for key in keys}

    assert all(340 < count < 460 for count in Counter(before.values()).values())
    moved = {key for key in keys if before[key] != after[key]}
    assert moved == {key for key in keys if before[key] == WORKERS[0]}
    assert {after[key] for key in moved} == set(WORKERS[1:])


@pytest.mark.parametrize(
    ("key", "names", "message"),
    [
        (7, WORKERS, "str or bytes"),
        ("\ud800", WORKERS, "not valid Unicode"),
        ("job", [], "no names"),
        ("job", "web", "a list"),
        ("job", None, "a list"),
        ("job", [7], "must be a str"),
    ],
)
def test_consistent_hashing_rejects_invalid_arguments(
    key: Any, names: Any, message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        owner_of(key, names)


# --- Subscriptions --------------------------------------------------------------------


class Consumer:
    """A subscriber that records the numbers that it reads from a test source."""

    def __init__(self, buffered: int = 0) -> None:
        self.source = Watchers[int]()
        self.subscription = TwistedSubscription(self.source.add, StopNotice())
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


@pytest.mark.full
def test_discarded_subscription_ends_unless_a_reader_is_waiting() -> None:
    source = Watchers[int]()
    received: list[int] = []

    @deferred
    async def read_one() -> None:
        async for number in TwistedSubscription(source.add, StopNotice()):
            received.append(number)
            break

    read_one()
    gc.collect()
    source.notify(1)
    gc.collect()

    assert received == [1]
    assert len(source) == 0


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


def test_iterator_can_be_read_again_after_an_interrupt() -> None:
    """The interrupt arrives after the reader has registered, but before it waits."""
    source = Watchers[int]()

    def interrupt() -> None:
        raise KeyboardInterrupt

    subscription = Subscription(source.add, StopNotice(), request_more=interrupt)

    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            next(subscription)
    with pytest.raises(KeyboardInterrupt):
        anext(subscription).send(None)
    source.notify(1)
    assert next(subscription) == 1


def test_callback_that_falls_behind_misses_items_and_then_recovers() -> None:
    received: list[int] = []

    async def overflow_and_continue() -> None:
        queue = CallbackQueue(received.append, asyncio.get_running_loop, StopNotice())
        for number in range(MAX_UNREAD + 5):
            queue.put(number)
        await asyncio.sleep(0)
        queue.put(-1)
        await asyncio.sleep(0)
        queue.put(-2)
        queue.close()
        await asyncio.sleep(0)

    asyncio.run(overflow_and_continue())

    assert received == [*range(MAX_UNREAD), -1]


def test_callback_that_raises_a_cancellation_still_asks_for_more_items() -> None:
    requests: list[None] = []

    async def read_canceled_future() -> None:
        canceled = asyncio.get_running_loop().create_future()
        canceled.cancel()
        queue = CallbackQueue[asyncio.Future[None]](
            asyncio.Future.result,
            asyncio.get_running_loop,
            StopNotice(),
            on_empty=lambda: requests.append(None),
        )
        queue.put(canceled)
        await asyncio.sleep(0)

    asyncio.run(read_canceled_future())

    assert len(requests) == 1


# --- Query handlers -------------------------------------------------------------------


def test_serf_internal_query_names_cannot_have_a_handler() -> None:
    with pytest.raises(UsageError, match="reserved by Serf"):
        Cluster().answer("_serf_ping", lambda query: b"1")


@pytest.mark.parametrize(
    "classes",
    [
        (Cluster, AsyncCluster, TwistedCluster),
        (
            gossipchat.KeyValueStore,
            gossipchat.AsyncKeyValueStore,
            gossipchat.TwistedKeyValueStore,
        ),
    ],
    ids=["cluster", "store"],
)
def test_the_three_classes_differ_only_in_how_they_wait(
    classes: tuple[type, ...],
) -> None:
    def methods(cls: type) -> dict[str, Any]:
        members = inspect.getmembers(cls, inspect.isfunction)
        return {name: each for name, each in members if not name.startswith("_")}

    def parameters(method: Any) -> list[inspect.Parameter]:
        found = dict(inspect.signature(method).parameters)
        if method.__name__ == "subscribe_ownership":
            # Except under ``Cluster``, this callback may return an awaitable.
            found["callback"] = found["callback"].replace(annotation=Any)
        return list(found.values())

    blocking, awaited, twisted = map(methods, classes)

    assert blocking.keys() == awaited.keys() == twisted.keys()
    for name in blocking.keys() - {"start", "answer"}:
        assert (
            parameters(blocking[name])
            == parameters(awaited[name])
            == parameters(twisted[name])
        )
    for name, method in twisted.items():
        waits = inspect.signature(method).return_annotation.startswith("Deferred[")
        assert inspect.iscoroutinefunction(awaited[name]) == waits, name
