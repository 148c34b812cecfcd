"""Seeds are tried for ever; others are told an address at which they reach us."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.errors import AddressUnavailableError
from gossipchat.node.seeds import (
    ADDRESS_CHECK_INTERVAL,
    MAX_RETRY_DELAY,
    AdvertisedAddress,
    Seeds,
)
from gossipchat.types import Address

A, B = Address("127.0.0.1", 1), Address("127.0.0.1", 2)
OUT, IN = Address("192.0.2.1", 7946), Address("10.0.0.1", 7946)


class Search(Clock):
    """The name of its seed leads to what is *found*."""

    def __init__(self, found: Any, *remembered: Address) -> None:
        super().__init__()
        self.found, self.asked, self.living = found, list[Address](), set[Address]()
        ways = self.resolve, self.asked.append, self.living.__contains__
        self.seeds = Seeds(self, *ways, {})
        self.told = self.seeds.warnings.values()
        Deferred.fromCoroutine(self.seeds.keep_trying("a", 1))
        Deferred.fromCoroutine(self.seeds.try_remembered(remembered))

    def resolve(self, host: str, port: int) -> Deferred[Any]:
        if isinstance(self.found, Deferred):
            return self.found
        return (
            succeed(self.found)
            if self.found
            else fail(AddressUnavailableError("unknown"))
        )

    def after(self, rounds: int) -> list[Address]:
        self.pump([MAX_RETRY_DELAY] * rounds)
        return self.asked


def test_a_seed_is_tried_for_ever_while_nobody_lives_where_its_name_leads() -> None:
    search = Search([A])
    assert search.after(20) == [A] * 21
    search.living.add(A)
    assert search.after(3)[21:] == []
    search.living.clear()
    search.found = [A, B]
    assert search.after(1)[21:] == [A, B]


def test_a_name_is_looked_up_once_at_a_time() -> None:
    """A name service that is silent must not be asked more and more."""
    search = Search(slow := Deferred[Any]())
    search.found = [A]
    assert search.after(5) == []
    slow.errback(AddressUnavailableError("unknown"))
    assert search.after(1) == [A]


def test_a_name_that_leads_nowhere_is_logged_once() -> None:
    with capturedLogs() as logged:
        (search := Search([])).after(3)
    assert sum("join by a:1: unknown" in formatEvent(one) for one in logged) == 1
    assert list(search.told) == ["no contact with the seed a:1: unknown"]


def test_the_remembered_are_tried_until_somebody_answers() -> None:
    search = Search([], A, B)
    search.seeds.join_finished(B, None)
    assert sorted(search.after(3)) == [A, B]


@pytest.mark.parametrize("it_joins_us", [False, True])
def test_a_silent_seed_is_a_warning_until_it_is_a_member(it_joins_us: bool) -> None:
    search = Search([A])
    search.seeds.join_finished(A, "nothing listens there")
    search.after(1)
    search.seeds.join_finished(A, "a:1 has another key")
    assert list(search.told) == ["no contact with the seed a:1: it has another key"]
    search.after(1)
    search.living.add(A) if it_joins_us else search.seeds.join_finished(A, None)
    search.after(1)
    assert not search.told and not search.seeds.unreached


def test_a_join_by_hand_ends_the_warning_at_once() -> None:
    search = Search([A])
    search.seeds.join_finished(A, "nothing listens there")
    search.seeds.join(A)
    search.seeds.join_finished(A, None)
    assert not search.told


def test_one_address_of_several_is_enough() -> None:
    search = Search([A, B])
    search.living.add(B)
    search.seeds.join_finished(A, "no route")
    search.seeds.join_finished(OUT, "remembered, and gone")
    assert not search.told and not search.seeds.unreached


def test_an_address_is_replaced_when_it_is_gone_and_there_is_another() -> None:
    """Another way to the outside, such as a VPN, is no reason to move."""
    clock, has, told = Clock(), list[Address](), list[Address]()

    def guess() -> Address:
        if not has:
            raise AddressUnavailableError("no way to anywhere")
        return has[-1]

    own = AdvertisedAddress(
        OUT, False, str, told.append, lambda host: host in dict(has)
    )
    Deferred.fromCoroutine(own.watch(clock, guess))
    for has[:], moves in ([OUT, IN], 0), ([], 0), ([IN], 1), ([IN], 1), ([OUT], 2):
        clock.advance(ADDRESS_CHECK_INTERVAL)
        assert told == [IN, OUT][:moves]


@pytest.mark.parametrize(
    ("steps", "moves"),
    [
        ("met:10.0.0.2 met:10.0.0.3", [IN]),
        ("ask:10.0.0.2 ask:8.0.0.1 met:10.0.0.2 ask:8.0.0.1", [IN, OUT, IN]),
        ("met:10.0.0.2 met:8.0.0.1 met:10.0.0.3", [IN, OUT]),  # containers reach both
        ("met:10.0.0.1 met:127.0.0.1", []),  # they are on this machine
    ],
)
@pytest.mark.parametrize("is_given", [False, True])
def test_of_two_networks_the_members_one_is_told(
    steps: str, moves: list[Address], is_given: bool
) -> None:
    told, routes = list[Address](), {"10": IN.host, "8.": OUT.host, "12": A.host}
    own = AdvertisedAddress(OUT, is_given, lambda host: routes[host[:2]], told.append)
    for what, host in (step.split(":") for step in steps.split()):
        {"ask": own.before_join, "met": own.member_contacted}[what](host)
    assert told == ([] if is_given else moves)
