"""
The decorators that let one definition of a method serve both kinds of cluster.

Each leaves an ordinary function. The protocols only tell type checkers that its result
depends on the class: ``Cluster`` returns an ``Outcome`` or a ``Subscription`` where
``TwistedCluster`` returns a Deferred or a ``TwistedSubscription``.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload

from twisted.internet.defer import Deferred

from gossipchat.cluster.argument_checks import public_api
from gossipchat.cluster.futures import Outcome
from gossipchat.cluster.subscriptions import Subscription, TwistedSubscription
from gossipchat.node.async_utils import Watchers

P = ParamSpec("P")
T = TypeVar("T")


class _Threaded(Protocol):
    """Matches ``Cluster``, because ``TwistedCluster`` has no plain ``with``."""

    def __enter__(self) -> object: ...


class Operation(Protocol[P, T]):
    """A method that takes time, and produces a value."""

    @overload
    def __get__(
        self, cluster: _Threaded, owner: type, /
    ) -> Callable[P, Outcome[T]]: ...  # type: ignore[overload-overlap, unused-ignore]

    @overload
    def __get__(self, cluster: object, owner: type, /) -> Callable[P, Deferred[T]]: ...


class IteratorMethod(Protocol[T]):
    """A method that returns an iterator over future items."""

    @overload
    def __get__(
        self, cluster: _Threaded, owner: type, /
    ) -> Callable[[], Subscription[T]]: ...  # type: ignore[overload-overlap, unused-ignore]

    @overload
    def __get__(
        self, cluster: object, owner: type, /
    ) -> Callable[[], TwistedSubscription[T]]: ...


def operation(method: Callable[Concatenate[Any, P], Deferred[T]]) -> Operation[P, T]:
    """Check a method's arguments, and run it on the member's reactor."""

    @wraps(method)
    def perform(cluster: Any, /, *args: Any, **kwargs: Any) -> Any:
        return cluster._perform(method, args, kwargs)

    return cast(Operation[P, T], public_api(perform))


def iterator(method: Callable[[Any], Watchers[T]]) -> IteratorMethod[T]:
    """Turn a method that selects a list of watchers into one that iterates."""

    @wraps(method, assigned=("__name__", "__qualname__", "__module__", "__doc__"))
    def iterate(cluster: Any) -> Any:
        return cluster._iterate(method(cluster))

    return cast(IteratorMethod[T], iterate)
