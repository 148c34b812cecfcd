"""Pass odd values to every public method, and return them from every callback."""

import contextlib
import inspect
import logging
import sys
from collections.abc import Callable, Iterator
from itertools import count
from threading import Event
from typing import Any

import pytest

from gossipchat import (
    GossipChatError,
    IncomingQuery,
    RemoteError,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.library.base import BaseCluster
from tests.integration import odd_values
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase, wait_until
from tests.integration.workers import AsyncWorker, BlockingWorker, Worker, resolve
from tests.modes import InChildProcesses

pytestmark = pytest.mark.full

KEY = "AAECAwQFBgcICQoLDA0ODw=="
TAGS = {"role": "web"}
PATIENT = float(WAIT_TIMEOUT)


def ignore(_: object) -> None:
    pass


FOLLOWED = {"keys": ["job"], "tags": TAGS, "min_members": 1}
CALL = {"name": "echo", "payload": b"data"}

CLUSTER_CALLS: dict[str, list[dict[str, Any]]] = {
    "answer": [{"name": "other", "handler": ignore, "concurrency": 2}],
    "broadcast": [{"payload": b"data", "topic": "news"}],
    "broadcast_many": [{"payloads": [b"data"], "topic": "news"}],
    "flush": [{"timeout": PATIENT}],
    "broadcasts": [{"since": 0}],
    "caught_up": [{"timeout": PATIENT}],
    "event": [{**CALL, "coalesce": False}],
    "forget": [{"name": "nobody"}],
    "join": [{"seeds": "the peer's address"}],
    "joined": [{"timeout": PATIENT}],
    "keyring": [{"operation": "install", "key": KEY, "force": False}],
    "kv": [{"timeout": PATIENT, "require": ["key"], "stale": True}],
    "owner": [{"key": "job", "tags": TAGS}, {"key": b"job1"}],
    "owns": [{"key": "job", "tags": TAGS, "min_members": 1}],
    "ownership": [FOLLOWED],
    "query": [{**CALL, "timeout": PATIENT, "names": ["self"], "tags": TAGS}],
    "request": [
        {**CALL, "member": "peer", "timeout": PATIENT, "retry": False},
        {**CALL, "key": "job", "tags": TAGS},
        {**CALL, "key": b"job1"},
    ],
    "request_all": [{**CALL, "tags": TAGS, "timeout": PATIENT}],
    "rtt": [{"name": "self", "other": "self"}],
    "set_tags": [{"put": {"zone": "a"}, "drop": ["rack"]}],
    "subscribe": [{"callback": ignore}],
    "subscribe_broadcasts": [{"callback": ignore, "since": 0, "on_gap": ignore}],
    "subscribe_events": [{"callback": ignore}],
    "subscribe_ownership": [{"callback": ignore, **FOLLOWED}],
}
"""Valid calls of each method that has parameters. Together they pass all of those."""

STORE_CALLS: dict[str, list[dict[str, Any]]] = {
    "delete": [{"key": "other"}],
    "get": [{"key": "key", "default": None}],
    "items": [{"prefix": "k"}],
    "put": [{"key": "key", "value": b"data", "ttl": 600.0, "owned": False}],
    "flush": [{"timeout": PATIENT}],
    "subscribe": [{"callback": ignore, "prefix": "k"}],
    "watch": [{"prefix": "k"}],
}

OPTIONS: dict[str, Any] = {
    "listen": "127.0.0.1:0",
    "seeds": ["the peer's address"],
    "name": "self",
    "keyring": [KEY],
    "tags": TAGS,
    "data": "a directory",
    "broadcasts": False,
    "advertise": "the peer's address",
    "reachable": "yes",
    "discover": False,
    "label": "shop",
    "profile": "local",
    "overrides": {"kv": {"max_bytes": 100_000}},
    "open": False,
    "replay": False,
    "grace": 1.0,
    "process": False,
}

WAITS_FOR_ITS_ARGUMENT = {("kv", "require"), ("query", "name"), ("query", "names")}
WAITS_FOR_ITS_ARGUMENT |= {("query", "tags")}
"""With another valid value, these calls last until their timeouts."""


def parameters_of(function: Callable[..., Any]) -> set[str]:
    return set(inspect.signature(function).parameters) - {"self"}


def echo(query: IncomingQuery) -> bytes:
    return query.payload[:100]


class TwistedOddValueTests(IntegrationTestCase):
    """The subclasses repeat these tests for the other kinds of cluster and modes."""

    worker_type = Worker

    def setUp(self) -> None:
        super().setUp()
        # Exceptions with lone surrogates are logged, and xdist cannot report those.
        logger = logging.getLogger("gossipchat")
        self.patch(logger, "handlers", [logging.NullHandler()])
        self.patch(logger, "propagate", False)

    async def start_worker(self, **options: Any) -> Worker:
        worker = self.worker_type(name="self", tags=TAGS, **options)
        self.addCleanup(worker.close)
        worker.cluster.answer("echo", echo)
        await worker.call(worker.cluster.start)
        return worker

    def assert_is_complete(self, calls: dict[str, Any], target: object) -> None:
        methods = inspect.getmembers(type(target), inspect.isfunction)
        expected = {
            name: parameters_of(method)
            for name, method in methods
            if not name.startswith("_") and parameters_of(method)
        }
        expected.pop("start", None)  # The test of the constructor covers its reactor.
        self.assertEqual({name: set().union(*calls[name]) for name in calls}, expected)

    async def test_every_argument_works_or_raises_and_the_member_goes_on(self) -> None:
        shared: dict[str, Any] = {"keyring": [KEY], "broadcasts": True}
        peer = await self.start_member("peer", data=self.make_directory(), **shared)
        peer.answer("echo", echo)
        worker = await self.start_worker(
            seeds=[str(peer.address)], data=self.make_directory(), **shared
        )
        cluster = worker.cluster
        store = await worker.call(cluster.kv)
        buffer = bytearray(b"data")
        await worker.call(store.put, "key", buffer)
        buffer.clear()
        self.assertEqual(store.get("key"), b"data")
        calls = {**CLUSTER_CALLS, "join": [{"seeds": str(peer.address)}]}
        problems: list[str] = []

        async def vary_all() -> None:
            for target, table in ((cluster, calls), (store, STORE_CALLS)):
                self.assert_is_complete(table, target)
                for name, valid_calls in table.items():
                    for valid in valid_calls:
                        problems.extend(await vary(target, name, valid))
                    reply = await resolve(cluster.request("echo", b"on", member="self"))
                    self.assertEqual(reply, b"on")

        await worker.run(vary_all())

        self.assertEqual(problems, [])
        self.assertTrue((await worker.call(cluster.status)).healthy)

    async def test_constructor_takes_every_form_of_its_arguments_or_raises(
        self,
    ) -> None:
        self.assertEqual(set(OPTIONS), parameters_of(BaseCluster.__init__))
        peer = await self.start_member("peer", keyring=[KEY], label="shop")
        address = str(peer.address)
        directory = self.make_directory()
        valid = {**OPTIONS, "seeds": [address], "advertise": address}
        valid["data"] = directory
        cluster_type = self.worker_type.cluster_type
        for name, value in [*valid.items(), ("data", str(directory))]:
            for each in odd_values.oddities(value):
                with contextlib.suppress(UsageError):
                    cluster_type(**{name: each})
        del valid["advertise"], valid["process"]
        valid["data"] = str(directory)
        options = {
            name: next(odd_values.equivalents(v), v) for name, v in valid.items()
        }
        for seed in ("\ud800", "\0"):
            with self.raises(UsageError, "invalid address"):
                cluster_type(seeds=[seed])
        options["seeds"] = [odd_values.broken(str, address)]
        options["tags"] = odd_values.OneShotMapping(TAGS)
        worker = self.worker_type(**options)
        self.addCleanup(worker.close)
        if self.worker_type is Worker:
            self.failureResultOf(worker.cluster.start(object()), UsageError)
        await worker.call(worker.cluster.start)
        await wait_until(lambda: len(peer.members()) == 2)
        self.assertEqual(peer.members()[1].tags["role"], "web")

    async def test_handler_ends_its_job_whatever_it_returns_or_raises(self) -> None:
        worker = await self.start_worker()
        cluster = worker.cluster
        behaviors: list[Callable[[], Any]] = []
        cluster.answer("odd", lambda _: behaviors.pop()(), concurrency=1)

        async def ask_all() -> None:
            for each in odd_values.equivalents(b"ok"):
                behaviors.append(returning(each))
                reply = await resolve(cluster.request("odd"))
                self.assertEqual((type(reply), reply), (bytes, b"ok"))
            for behavior in self.odd_behaviors():
                behaviors.append(behavior)
                try:
                    await resolve(cluster.request("odd"))
                except GossipChatError as error:
                    self.assertNotIsInstance(error, WaitTimeoutError)
            behaviors.append(odd_values.released_view)
            with self.raises(RemoteError, "must return bytes or None, not <released"):
                await resolve(cluster.request("odd"))

        await worker.run(ask_all())
        self.flushLoggedErrors()

    async def test_callbacks_go_on_whatever_they_return_or_raise(self) -> None:
        worker = await self.start_worker(data=self.make_directory(), broadcasts=True)
        cluster = worker.cluster
        store = await worker.call(cluster.kv)
        numbers = count()

        def toggle_tag() -> Any:
            return cluster.set_tags({"turn": str(next(numbers) % 2)})

        def subscribe_ownership(callback: Any) -> Any:
            return cluster.subscribe_ownership(callback, ["job"], {"turn": "0"})

        causes: list[tuple[Any, Callable[[], Any]]] = [
            (cluster.subscribe, toggle_tag),
            (subscribe_ownership, toggle_tag),
            (cluster.subscribe_events, lambda: cluster.event("news")),
            (cluster.subscribe_broadcasts, lambda: cluster.broadcast(b"news")),
            (store.subscribe, lambda: store.put("key", b"%d" % next(numbers))),
        ]

        async def exhaust(subscribe: Any, cause: Callable[[], Any]) -> None:
            behaviors = [*self.odd_behaviors(), lambda: None]
            called = Event()

            def call(_self: object, _item: object) -> Any:
                behavior = behaviors.pop(0) if behaviors else returning(None)
                called.set()
                return behavior()

            def lack(_self: object, name: str) -> None:
                # A proxy can start to fail after it has been subscribed.
                raise RuntimeError if called.is_set() else AttributeError

            methods = {"__call__": call, "__getattr__": lack}
            unsubscribe = subscribe(odd_values.broken(object, **methods))
            if subscribe is subscribe_ownership:
                # Its first item has no cause. One step ahead of the callback, the key
                # could come and go unread, and then there would be no item.
                await worker.wait(called)
            while behaviors:
                called.clear()
                await resolve(cause())
                await worker.wait(called)
            unsubscribe()

        for subscribe, cause in causes:
            await worker.run(exhaust(subscribe, cause))

        self.assertTrue((await worker.call(cluster.status)).healthy)
        self.flushLoggedErrors()

    def odd_behaviors(self) -> Iterator[Callable[[], Any]]:
        yield from map(returning, odd_values.odd_results())
        yield from map(raising, odd_values.odd_errors())
        if self.worker_type is not BlockingWorker:
            yield from map(raising_later, odd_values.odd_errors())
        if self.worker_type is not AsyncWorker:  # An exit ends an event loop.
            yield sys.exit


def returning(value: object) -> Callable[[], object]:
    return lambda: value


def raising(error: BaseException) -> Callable[[], None]:
    def fail() -> None:
        raise error

    return fail


def raising_later(error: BaseException) -> Callable[[], object]:
    return returning(odd_values.awaitable(raising(error)))


async def vary(target: object, name: str, valid: dict[str, Any]) -> list[str]:
    """Replace each argument of a valid call in turn, and return what went wrong."""
    problems = []
    usual = await attempt(target, name, valid)
    for parameter, value in valid.items():
        for index, each in enumerate(odd_values.equivalents(value)):
            error = await attempt(target, name, {**valid, parameter: each})
            if repr(error) != repr(usual) and not is_own(parameter, error):
                problems.append(f"{name}, {parameter}, equivalent {index}: {error!r}")
        hurry = {"timeout": 0.01} if (name, parameter) in WAITS_FOR_ITS_ARGUMENT else {}
        for index, each in enumerate(odd_values.oddities(value)):
            error = await attempt(target, name, {**valid, **hurry, parameter: each})
            is_clear = isinstance(error, GossipChatError | None)
            is_clear &= type(error) is not GossipChatError
            if not is_clear and not is_own(parameter, error):
                problems.append(f"{name}, {parameter}, oddity {index}: {error!r}")
    return problems


def is_own(parameter: str, error: Exception | None) -> bool:
    """Return whether a call has passed on the error of an iterable or of its keys."""
    is_raised_by_value = isinstance(error, odd_values.BrokenError | TypeError)
    return parameter in ("keys", "payloads") and is_raised_by_value


async def attempt(
    target: object, name: str, arguments: dict[str, Any]
) -> Exception | None:
    """Make a call, end any subscription that it begins, and return its error."""
    method = getattr(target, name)
    try:
        result = method(*arguments.values()) if name == "join" else method(**arguments)
        if name != "get":  # It can return the odd value.
            result = await resolve(result)
            if inspect.isfunction(result):
                result()
    except Exception as error:
        return error
    return None


class AsyncOddValueTests(TwistedOddValueTests):
    worker_type = AsyncWorker


class ChildBlockingOddValueTests(InChildProcesses, TwistedOddValueTests):
    worker_type = BlockingWorker


# The classes above already have each kind of cluster, and each mode.


@pytest.mark.soak
class BlockingOddValueTests(TwistedOddValueTests):
    worker_type = BlockingWorker


@pytest.mark.soak
class ChildAsyncOddValueTests(InChildProcesses, AsyncOddValueTests):
    pass
