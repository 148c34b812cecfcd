"""
Names to addresses, and the one to tell others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from queue import SimpleQueue
from threading import Event, current_thread
from typing import Any, cast

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from gossipchat.errors import UsageError
from gossipchat.net.addresses import (
    advertised,
    ip_address,
    resolve,
    resolve_now,
)
from gossipchat.types import Address


def test_a_mapped_address_is_its_ipv4_address() -> None:
    """Two spellings of one address would be two addresses to memberlist."""
    assert ip_address("::ffff:192.0.2.1") == "192.0.2.1"


def test_a_name_is_no_address() -> None:
    """It has to be looked up."""
    assert ip_address("localhost") is None


def test_at_the_start_a_literal_is_taken_as_it_is() -> None:
    """Without a look-up."""
    assert resolve_now("::1", 7946) == Address("::1", 7946)


def test_at_the_start_localhost_is_found() -> None:
    """It is in every hosts file."""
    assert resolve_now("localhost", 1).host in ("127.0.0.1", "::1")


def test_at_the_start_a_wrong_name_is_told() -> None:
    """.invalid never exists (RFC 2606)."""
    with pytest.raises(UsageError, match="no address is known for"):
        resolve_now("x" * 70 + ".invalid", 1)


ALL = "0.0.0.0"  # noqa: S104


def no_route(host: str) -> str | None:
    return None


def test_the_bound_address_is_told_to_others() -> None:
    """Unless something else is wanted."""
    bound = Address("192.0.2.9", 7946)
    assert advertised(bound, None, no_route) == bound


def test_what_is_wanted_is_told_to_others() -> None:
    """Port 0 stands for the one that was bound."""
    bound = Address(ALL, 7946)
    assert advertised(bound, Address("198.51.100.1", 0)) == ("198.51.100.1", 7946)
    assert advertised(bound, Address("198.51.100.1", 5)) == ("198.51.100.1", 5)


def test_of_all_addresses_the_one_that_leads_outside_is_told() -> None:
    """By the system's routing table."""
    routes = {"192.0.2.1": "10.0.0.5", "2001:db8::1": "2001:db8::5"}
    assert advertised(Address(ALL, 7), None, routes.get) == ("10.0.0.5", 7)
    assert advertised(Address("::", 7), None, routes.get) == ("2001:db8::5", 7)


def test_without_ipv6_outside_the_ipv4_address_is_told() -> None:
    """``::`` takes IPv4 callers too."""
    routes = {"192.0.2.1": "10.0.0.5"}
    assert advertised(Address("::", 7), None, routes.get) == ("10.0.0.5", 7)


def test_without_a_router_the_only_address_is_told() -> None:
    """Two laptops and a cable."""
    told = advertised(Address(ALL, 7), None, no_route, lambda _: ["169.254.3.4"])
    assert told == ("169.254.3.4", 7)


@pytest.mark.parametrize("own", [[], ["10.0.0.5", "10.1.0.5"]])
@pytest.mark.parametrize("bound", [Address(ALL, 7946), Address("::", 7946)])
def test_without_a_way_outside_a_person_must_say(
    bound: Address, own: list[str]
) -> None:
    """A loopback address would be a lie, and one of two a guess."""
    for route in (no_route, {"192.0.2.1": "127.0.0.1"}.get):
        with pytest.raises(UsageError, match="--advertise HOST:7946"):
            advertised(bound, None, route, lambda _: own)


@pytest.mark.parametrize("host", ["fe80::1", "fe80::1%eth0"])
def test_a_link_local_address_is_refused_by_that_name(host: str) -> None:
    """To listen on, to advertise and as a seed."""
    with pytest.raises(UsageError, match="is link-local"):
        resolve_now(host, 7946)
    refused: list[object] = []
    resolve(cast(Any, None), host, 7946).addErrback(refused.append)
    assert "is link-local" in str(refused[0])


def test_all_addresses_can_not_be_advertised() -> None:
    """Nobody can dial 0.0.0.0."""
    with pytest.raises(UsageError, match="can't reach"):
        advertised(Address(ALL, 1), Address(ALL, 1))


# --- Names are looked up beside all else: a silent name service holds up nothing.


PATIENCE_S = 30.0


class Calls:
    """What threads want to be called in the reactor's."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None]] = SimpleQueue()

    def callFromThread(self, call: Callable[..., None], *given: object) -> None:
        self._calls.put(lambda: call(*given))

    def take_one(self) -> None:
        self._calls.get(timeout=PATIENCE_S)()


class LookUpTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.calls = Calls()
        self.daemons: list[bool] = []
        self.known: dict[str, Sequence[str]] = {}

    def look_up(self, host: str, port: int) -> Sequence[str]:
        self.daemons.append(current_thread().daemon)
        if host not in self.known:
            raise RuntimeError if host == "odd" else OSError
        return self.known[host]

    def resolve(self, host: str, port: int) -> Deferred[tuple[Address, ...]]:
        return resolve(cast(Any, self.calls), host, port, self.look_up)

    def test_a_literal_needs_no_look_up(self) -> None:
        """At once."""
        found = self.successResultOf(self.resolve("::ffff:10.0.0.1", 7))
        assert found == (Address("10.0.0.1", 7),)

    def test_addresses_come_in_order_and_once(self) -> None:
        """By a thread that does not outlive the process."""
        self.known["a"] = ["10.0.0.2", "10.0.0.1", "fe80::1%eth0", "10.0.0.2"]
        found = self.resolve("a", 7)
        self.assertNoResult(found)  # type: ignore[no-untyped-call]
        self.calls.take_one()
        both = (Address("10.0.0.2", 7), Address("10.0.0.1", 7))
        assert self.successResultOf(found) == both
        assert self.daemons == [True]

    def test_a_name_that_nobody_knows_is_a_sentence(self) -> None:
        """For people."""
        for name in ("b", "odd"):
            found = self.resolve(name, 7)
            self.calls.take_one()
            failed = self.failureResultOf(found, UsageError)  # type: ignore[no-untyped-call]
            assert repr(name) in str(failed.value)

    def test_one_that_hangs_keeps_no_other_from_its_answer(self) -> None:
        """However many hang."""
        enough = Event()

        def hang(host: str, port: int) -> Sequence[str]:
            if host.startswith("slow"):
                enough.wait(PATIENCE_S)
                raise OSError
            return ["10.0.0.1"]

        threads = cast(Any, self.calls)
        slow = [resolve(threads, f"slow{number}", 1, hang) for number in range(20)]
        quick = resolve(threads, "quick", 1, hang)
        self.calls.take_one()
        assert self.successResultOf(quick) == (Address("10.0.0.1", 1),)
        enough.set()
        for _ in slow:
            self.calls.take_one()
        for each in slow:
            self.failureResultOf(each, UsageError)  # type: ignore[no-untyped-call]
