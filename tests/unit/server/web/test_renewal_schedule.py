"""Tests for when a server orders a certificate, and when it warns."""

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.server.daemon.build_settings import build_settings
from gossipchat.server.web.certificates.schedule import (
    Attempts,
    RenewalSchedule,
    Validity,
)

HOUR = 3600
DAY = 24 * HOUR
START = 1_800_000_000.0


def certificate(start: float, lifetime: float) -> Validity:
    return Validity(start=start, end=start + lifetime)


def fail_until(
    schedule: RenewalSchedule, end: float, restart_interval: float | None = None
) -> list[float]:
    """Let every order fail from ``START`` on, and return the times of the orders."""
    now = START
    orders = []
    while now < end:
        if restart_interval is not None:
            saved = replace(schedule.attempts)
            schedule = RenewalSchedule(validity=schedule.validity, attempts=saved)
        if not schedule.time_until_order(now):
            orders.append(now)
            schedule.order_placed(now)
            schedule.order_failed("port 80 is closed")
        now += restart_interval or schedule.time_until_order(now)
    return orders


@pytest.mark.parametrize("lifetime", [160 * HOUR, 45 * DAY, 90 * DAY])
def test_certificate_is_renewed_once_in_each_half_of_its_lifetime_for_years(
    lifetime: int,
) -> None:
    schedule = RenewalSchedule(validity=None, attempts=Attempts())
    now = START
    orders = []
    while now < START + 1000 * DAY:
        if not schedule.time_until_order(now):
            orders.append(now)
            schedule.order_placed(now)
            schedule.order_succeeded(certificate(now, lifetime), now)
        assert schedule.warning("example.com", now) is None
        now += schedule.time_until_order(now)

    assert orders == [START + index * lifetime / 2 for index in range(len(orders))]
    assert now - orders[-1] <= lifetime / 2


@pytest.mark.parametrize("restart_interval", [None, 3, 600])
def test_failing_orders_continue_within_the_rate_limit_however_often_the_node_restarts(
    restart_interval: float | None,
) -> None:
    """Let's Encrypt allows five failures at once, and one more every 12 minutes."""
    schedule = RenewalSchedule(validity=None, attempts=Attempts())

    orders = fail_until(schedule, START + DAY, restart_interval)

    for index, time in enumerate(orders):
        assert index < 5 + (time - START) // 720
    assert orders[-1] >= START + DAY - 6 * HOUR


def test_restart_after_a_year_of_failures_shortens_the_wait_for_one_order() -> None:
    before = RenewalSchedule(validity=None, attempts=Attempts())
    last = fail_until(before, START + 365 * DAY)[-1]

    after = RenewalSchedule(validity=None, attempts=replace(before.attempts))

    assert before.time_until_order(last + HOUR) == 5 * HOUR
    assert after.time_until_order(last + HOUR) == 0
    after.order_placed(last + HOUR)
    assert after.time_until_order(last + HOUR) == 6 * HOUR


def test_order_that_is_dated_in_the_future_does_not_delay_the_next_one() -> None:
    attempts = Attempts(count=9, ordered_at=START + 365 * DAY)

    assert (
        RenewalSchedule(validity=None, attempts=attempts).time_until_order(START) == 0
    )


def test_authority_that_issues_outdated_certificates_gets_fewer_and_fewer_orders() -> (
    None
):
    schedule = RenewalSchedule(validity=None, attempts=Attempts())
    now = START
    for _ in range(10):
        schedule.order_placed(now)
        schedule.order_succeeded(certificate(now - 60 * DAY, 90 * DAY), now)
        now += schedule.time_until_order(now)

    assert now > START + 12 * HOUR


def test_admins_are_warned_days_before_expiry_but_not_after_a_brief_failure() -> None:
    validity = certificate(START - 80 * HOUR, 160 * HOUR)
    brief = RenewalSchedule(validity=validity, attempts=Attempts())
    lasting = RenewalSchedule(validity=validity, attempts=Attempts())

    fail_until(brief, START + 60)
    fail_until(lasting, START + 600)

    assert brief.warning("example.com", START + 60) is None
    assert lasting.warning("example.com", START + 600) == (
        "the certificate for example.com expires on 2027-01-18 16:00 UTC and cannot be"
        " renewed: port 80 is closed"
    )
    assert "expired on" in (brief.warning("example.com", validity.end) or "")
    lasting.order_succeeded(certificate(START + 600, 160 * HOUR), START + 600)
    assert lasting.warning("example.com", START + 600) is None


def test_admins_are_warned_if_a_clock_in_the_past_keeps_the_authority_away() -> None:
    """By such a clock, the authority's certificate is invalid and ours is never due."""
    schedule = RenewalSchedule(validity=certificate(START, DAY), attempts=Attempts())
    for _ in range(4):
        schedule.contact_failed("check this server's clock")

    warning = schedule.warning("example.com", START - 365 * DAY)

    assert "cannot be renewed: check this server's clock" in (warning or "")


def test_failures_to_reach_the_authority_are_forgotten_if_nothing_was_due() -> None:
    schedule = RenewalSchedule(validity=certificate(START, DAY), attempts=Attempts())
    for _ in range(10):
        schedule.contact_failed("no response")
    assert schedule.warning("example.com", START) is None

    schedule.contact_succeeded(START)

    assert schedule.warning("example.com", START + DAY) is None


@pytest.mark.parametrize(
    ("text", "expected"),
    [("Chat.Example.com.", "chat.example.com"), ("2001:DB8:0::1", "2001:db8::1")],
)
def test_domain_is_normalized(text: str, expected: str) -> None:
    assert build_settings({"data": "/none", "domain": text}, {}).domain == expected


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("domain", "https://example.com"),
        ("domain", "example.com:443"),
        ("domain", "*.example.com"),
        ("domain", ""),
        ("acme-directory", "http://example.com/dir"),
    ],
)
def test_invalid_certificate_option_is_refused(option: str, value: str) -> None:
    with pytest.raises(UsageError, match=f"--{option} .*: expected"):
        build_settings({"data": "/none", option: value}, {})


def test_retry_after_outlasts_a_restart_and_warns_at_once_if_it_is_long() -> None:
    validity = certificate(START - 50 * DAY, 90 * DAY)
    schedule = RenewalSchedule(validity=validity, attempts=Attempts())
    schedule.order_placed(START)
    schedule.order_failed("rate limit")
    schedule.asked_to_wait(60, START)
    assert schedule.time_until_order(START) == 60
    assert schedule.warning("chat.example", START) is None

    schedule.asked_to_wait(2 * DAY, START)
    restarted = RenewalSchedule(validity=validity, attempts=replace(schedule.attempts))

    assert restarted.time_until_order(START + DAY) == DAY
    assert "rate limit" in str(restarted.warning("chat.example", START + DAY))
    assert restarted.time_until_order(START + 2 * DAY) == 0
