"""Tests for retrying seeds and for choosing the advertised address."""

from collections.abc import Sequence
from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.base.errors import AddressUnavailableError
from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import SEED_UNAVAILABLE
from gossipchat.cluster.member.join_schedule import (
    MAX_RETRY_DELAY,
    MAX_RETRY_DELAY_WHEN_ALONE,
    MIN_RETRY_DELAY,
    REMEMBERED_PER_ATTEMPT,
)
from gossipchat.cluster.member.seeds import (
    ADDRESS_CHECK_INTERVAL,
    AdvertisedAddress,
    Seeds,
)
from gossipchat.cluster.wire.memberlist import BUSY
from tests.unit.chat.node.builders import outcome

A = Address("127.0.0.1", 1)
B = Address("127.0.0.1", 2)
PUBLIC = Address("192.0.2.1", 7946)
"""This host's address on the network with the default route."""
PRIVATE = Address("10.0.0.1", 7946)
"""This host's address on a second network."""


class Harness(Clock):
    """
    A ``Seeds`` object that is trying the seed ``db1:1``.

    Attributes:
        dns_result: The seed's addresses, or a Deferred for a lookup that is still in
            progress. With an empty list, the lookup fails.
        attempts: The addresses of all join attempts so far.
        live: The addresses of live members.
    """

    def __init__(self, dns_result: Any, remembered: Sequence[Address] = ()) -> None:
        super().__init__()
        self.dns_result = dns_result
        self.attempts: list[Address] = []
        self.live: set[Address] = set()
        self.seeds = Seeds(
            reactor=self,
            resolve=self._resolve,
            request_join=lambda request: self.attempts.append(request.address),
            is_live_at=lambda address: address in self.live,
            has_peers=lambda: bool(self.live),
            random=lambda: 0.0,
        )
        Deferred.fromCoroutine(self.seeds.keep_trying("db1", 1))
        names = dict.fromkeys(remembered, NodeName("member"))
        Deferred.fromCoroutine(self.seeds.try_remembered(names))

    @property
    def warnings(self) -> list[str]:
        return [
            each.detail
            for each in self.seeds.warnings()
            if each.kind is SEED_UNAVAILABLE
        ]

    def retry(self, times: int) -> list[Address]:
        """Let the retry timer expire several times, and return the new attempts."""
        count_before = len(self.attempts)
        self.pump([MAX_RETRY_DELAY] * times)
        return self.attempts[count_before:]

    def _resolve(self, host: str, port: int) -> Deferred[Any]:
        if isinstance(self.dns_result, Deferred):
            return self.dns_result
        if not self.dns_result:
            return fail(AddressUnavailableError("unknown host"))
        return succeed(self.dns_result)


def test_seed_is_resolved_and_retried_whenever_no_live_member_has_its_address() -> None:
    harness = Harness([A])
    assert harness.attempts == [A]
    assert harness.retry(20) == [A] * 20

    harness.live.add(A)
    assert harness.retry(3) == []

    harness.live.clear()
    harness.dns_result = [A, B]
    assert harness.retry(1) == [A, B]


def test_seed_is_not_looked_up_again_while_a_lookup_is_in_progress() -> None:
    """Repeated lookups would pile up if the DNS server stopped responding."""
    slow_lookup = Deferred[Any]()
    harness = Harness(slow_lookup)
    harness.dns_result = [A]

    harness.retry(5)
    assert harness.attempts == []

    slow_lookup.errback(AddressUnavailableError("unknown host"))
    harness.retry(1)
    assert harness.attempts == [A]


def test_unresolvable_seed_is_logged_once_and_shown_as_a_warning() -> None:
    with capturedLogs() as logged:
        harness = Harness([])
        harness.retry(3)

    log_text = "\n".join(formatEvent(event) for event in logged)
    assert log_text.count("cannot join through db1:1: unknown host") == 1
    assert harness.warnings == ["cannot join through seed db1:1: unknown host"]


def with_busy_seed() -> Harness:
    """Join through ``B``, which may be a newcomer too, while ``A`` is busy."""
    harness = Harness([A, B])
    harness.seeds.is_our_turn = lambda address: False
    harness.live.add(B)
    harness.seeds.join_finished(B, error=None)
    harness.seeds.join_finished(A, BUSY)
    assert harness.seeds.is_first_attempt
    return harness


@pytest.mark.parametrize("error", [None, "connection refused"])
def test_busy_seed_is_retried_soon_and_does_not_count_as_tried(
    error: str | None,
) -> None:
    harness = with_busy_seed()

    harness.advance(MIN_RETRY_DELAY)
    harness.seeds.join_finished(A, BUSY)
    harness.advance(2 * MIN_RETRY_DELAY)

    assert harness.attempts == [A, B, A, A]
    assert harness.seeds.is_first_attempt
    harness.seeds.join_finished(A, error)
    assert not harness.seeds.is_first_attempt


def test_busy_seed_counts_as_tried_once_it_is_listed() -> None:
    harness = with_busy_seed()

    harness.live.add(A)
    harness.seeds.member_seen(A)

    assert not harness.seeds.is_first_attempt


@pytest.mark.parametrize("dns_result", [[], [B]])
def test_busy_address_is_not_awaited_once_the_seed_has_lost_it(
    dns_result: list[Address],
) -> None:
    harness = with_busy_seed()
    harness.dns_result = dns_result

    assert harness.retry(1) == []
    assert not harness.seeds.is_first_attempt


def test_node_is_still_rejoining_while_a_remembered_member_is_busy() -> None:
    harness = Harness([], remembered=[A])

    harness.seeds.join_finished(A, BUSY)
    assert harness.seeds.is_rejoining

    assert harness.retry(1) == [A]
    harness.seeds.join_finished(A, "connection refused")
    assert not harness.seeds.is_rejoining


def test_remembered_members_are_tried_only_until_a_join_succeeds() -> None:
    harness = Harness([], remembered=[A, B])

    harness.seeds.join_finished(B, error=None)
    harness.retry(3)

    assert sorted(harness.attempts) == [A, B]
    assert "but this node has already joined" in harness.warnings[0]


def test_every_remembered_member_is_tried_once_before_the_retries_slow_down() -> None:
    """After a power outage, only one of a hundred members may be back."""
    remembered = [Address("192.0.2.1", port) for port in range(1, 100)]
    harness = Harness([], remembered=remembered)

    harness.pump([MIN_RETRY_DELAY] * (len(remembered) // REMEMBERED_PER_ATTEMPT))

    assert set(harness.attempts) == set(remembered)
    harness.retry(10)
    count = len(harness.attempts)
    harness.advance(MAX_RETRY_DELAY_WHEN_ALONE - 1)
    assert len(harness.attempts) == count


@pytest.mark.parametrize(
    ("live", "interval"), [(set(), MAX_RETRY_DELAY_WHEN_ALONE), ({B}, MAX_RETRY_DELAY)]
)
@pytest.mark.parametrize("has_joined", [False, True])
def test_node_that_is_alone_retries_its_seed_more_often_than_a_node_with_peers(
    live: set[Address], interval: float, has_joined: bool
) -> None:
    harness = Harness([A])
    harness.live.update(live)
    if has_joined:
        harness.seeds.join_finished(A, error=None)
    harness.retry(10)
    harness.attempts.clear()

    for _ in range(60):
        harness.seeds.join_finished(A, "connection refused")
        harness.advance(1)

    assert len(harness.attempts) == 60 / interval


@pytest.mark.parametrize("remembered", [[], [A]])
def test_seed_that_is_still_answering_is_not_asked_again(
    remembered: list[Address],
) -> None:
    harness = Harness([A], remembered)
    harness.pump([MIN_RETRY_DELAY] * 19)
    manual_join = outcome(harness.seeds.join(A))
    assert harness.attempts == [A]

    harness.seeds.join_finished(A, "timed out")
    harness.advance(MAX_RETRY_DELAY_WHEN_ALONE)

    assert manual_join == ["timed out"]
    assert harness.attempts == [A, A]


def test_join_does_not_wait_for_one_that_accepts_only_a_remembered_member() -> None:
    harness = Harness([], remembered=[B])

    harness.seeds.join(B)

    assert harness.attempts == [B, B]


@pytest.mark.parametrize("seed_joins_us", [False, True])
def test_seed_warning_shows_the_latest_error_until_the_seed_is_a_member(
    seed_joins_us: bool,
) -> None:
    harness = Harness([A])
    harness.seeds.join_finished(A, "connection refused")
    harness.retry(1)
    harness.seeds.join_finished(A, "wrong key")
    assert harness.warnings == ["cannot join through seed db1:1: wrong key"]

    harness.retry(1)
    if seed_joins_us:
        harness.live.add(A)
    else:
        harness.seeds.join_finished(A, error=None)
    harness.retry(1)

    assert not harness.warnings
    assert not harness.seeds.unreached


def test_successful_manual_join_clears_the_seed_warning_immediately() -> None:
    harness = Harness([A])
    harness.seeds.join_finished(A, "connection refused")

    harness.seeds.join(A)
    harness.seeds.join_finished(A, error=None)

    assert not harness.warnings


def test_seed_warning_ends_as_soon_as_the_seed_is_alive() -> None:
    harness = Harness([A])
    harness.seeds.join_finished(A, "connection refused")

    harness.seeds.member_seen(B)
    assert harness.warnings
    harness.seeds.member_seen(A)
    assert not harness.warnings


def test_seed_with_several_addresses_causes_no_warning_if_one_is_live() -> None:
    harness = Harness([A, B])
    harness.live.add(B)

    harness.seeds.join_finished(A, "no route to host")
    harness.seeds.join_finished(PUBLIC, "a remembered member, not a seed")

    assert not harness.warnings
    assert not harness.seeds.unreached


@pytest.mark.parametrize(
    ("results", "expected_errors"),
    [
        pytest.param({A: "refused", B: None}, [], id="second-address-responds"),
        pytest.param(
            {A: "refused", B: "no route"},
            ["cannot join through seed db1:1: no route"],
            id="all-addresses-fail",
        ),
    ],
)
def test_first_join_attempt_ends_once_every_address_of_a_seed_has_a_result(
    results: dict[Address, str | None], expected_errors: list[str]
) -> None:
    harness = Harness([A, B])
    errors = outcome(Deferred.fromCoroutine(harness.seeds.first_attempt_errors(5)))

    for address, error in results.items():
        assert errors == []
        harness.seeds.join_finished(address, error)
        harness.advance(0.1)

    assert errors == [expected_errors]


def test_first_join_attempt_reports_a_seed_that_does_not_respond_in_time() -> None:
    harness = Harness([A])
    errors = outcome(Deferred.fromCoroutine(harness.seeds.first_attempt_errors(5)))

    harness.advance(5)

    advice = "check the address, and that no firewall blocks the port"
    assert errors == [[f"seed db1:1 has not responded yet; {advice}"]]


def test_advertised_address_is_replaced_only_after_the_host_loses_it() -> None:
    """An additional network, such as a VPN, is no reason to change the address."""
    clock = Clock()
    host_addresses: list[Address] = []
    changes: list[Address] = []

    def guess() -> Address:
        if not host_addresses:
            raise AddressUnavailableError("no network")
        return host_addresses[-1]

    def changes_after_host_has(*addresses: Address) -> list[Address]:
        host_addresses[:] = addresses
        clock.advance(ADDRESS_CHECK_INTERVAL)
        return changes

    advertised = AdvertisedAddress(
        address=PUBLIC,
        is_settled=False,
        route_to=lambda host: host,
        on_change=changes.append,
        is_local=lambda host: any(address.host == host for address in host_addresses),
    )
    Deferred.fromCoroutine(advertised.watch(clock, guess))

    assert changes_after_host_has(PUBLIC, PRIVATE) == []
    assert changes_after_host_has() == []
    assert changes_after_host_has(PRIVATE) == [PRIVATE]
    assert changes_after_host_has(PRIVATE) == [PRIVATE]
    assert changes_after_host_has(PUBLIC) == [PRIVATE, PUBLIC]


@pytest.mark.parametrize(
    ("steps", "expected_changes"),
    [
        pytest.param(
            "contact:10.0.0.2 contact:10.0.0.3",
            [PRIVATE],
            id="members-on-second-network",
        ),
        pytest.param(
            "join:10.0.0.2 join:8.0.0.1 contact:10.0.0.2 join:8.0.0.1",
            [PRIVATE, PUBLIC, PRIVATE],
            id="joins-count-only-before-first-contact",
        ),
        pytest.param(
            "contact:10.0.0.2 contact:8.0.0.1 contact:10.0.0.3",
            [PRIVATE, PUBLIC],
            id="default-route-wins-once-confirmed",
        ),
        pytest.param(
            "contact:10.0.0.1 contact:127.0.0.1", [], id="members-on-this-host"
        ),
    ],
)
@pytest.mark.parametrize("is_configured", [False, True])
def test_host_on_two_networks_advertises_the_address_that_routes_to_members(
    steps: str, expected_changes: list[Address], is_configured: bool
) -> None:
    routes = {"10": PRIVATE.host, "8": PUBLIC.host, "127": "127.0.0.1"}
    changes: list[Address] = []
    advertised = AdvertisedAddress(
        address=PUBLIC,
        is_settled=is_configured,
        route_to=lambda host: routes[host.partition(".")[0]],
        on_change=changes.append,
    )

    for step in steps.split():
        action, _, host = step.partition(":")
        if action == "join":
            advertised.before_join(host)
        else:
            advertised.member_contacted(host)

    assert changes == ([] if is_configured else expected_changes)


def test_newcomers_that_were_refused_together_retry_at_different_times() -> None:
    clock = Clock()
    for _ in range(20):
        seeds = Seeds(
            reactor=clock,
            resolve=lambda host, port: succeed([A]),
            request_join=lambda request: None,
            is_live_at=lambda address: False,
            has_peers=lambda: False,
        )
        Deferred.fromCoroutine(seeds.keep_trying("db1", 1))

    times = {call.getTime() for call in clock.getDelayedCalls()}
    assert len(times) == 20
    assert max(times) <= MIN_RETRY_DELAY


def test_seed_is_not_asked_again_for_as_long_as_its_list_is_arriving() -> None:
    harness = Harness([A])
    harness.seeds.is_receiving_list = lambda: True

    assert harness.retry(10) == []
