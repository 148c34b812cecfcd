"""Tests for local times and days, especially across a change of the clocks."""

import time
from collections.abc import Iterator

import pytest

from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.base.system.local_time import find_zone, parse_period
from gossipchat.client.formatting.text import format_time

SUMMER_MS = parse_iso_time("2026-07-01T10:00:00Z")


@pytest.fixture
def in_berlin() -> Iterator[None]:
    """Put this process into a time zone with daylight saving time."""
    if not hasattr(time, "tzset"):
        pytest.skip("this system cannot change a process's time zone")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_berlin")
@pytest.mark.parametrize("zone", [None, "Europe/Berlin"])
@pytest.mark.parametrize(
    ("text", "start", "stop"),
    [
        ("2026-01-15", "2026-01-14T23:00", "2026-01-15T23:00"),
        ("2026-03-29", "2026-03-28T23:00", "2026-03-29T22:00"),
        ("2025-10-26", "2025-10-25T22:00", "2025-10-26T23:00"),
        ("yesterday", "2026-06-29T22:00", "2026-06-30T22:00"),
        ("9:30", "2026-07-01T07:30", "2026-07-01T07:31"),
        ("2026-01-15 14:30", "2026-01-15T13:30", "2026-01-15T13:31"),
        ("2025-10-26 02:30", "2025-10-26T00:30", "2025-10-26T01:31"),
    ],
)
def test_period_follows_the_rules_of_its_own_date(
    zone: str | None, text: str, start: str, stop: str
) -> None:
    period = parse_period(text, SUMMER_MS, find_zone(zone) if zone else None)

    assert (iso_time(period.start)[:16], iso_time(period.stop)[:16]) == (start, stop)


@pytest.mark.parametrize("text", ["02:25:40", "2:25:40", "2026-07-01 02:25:40"])
def test_time_with_seconds_as_an_export_shows_it_covers_that_second(text: str) -> None:
    period = parse_period(text, SUMMER_MS, find_zone("UTC"))

    assert iso_time(period[0]) == "2026-07-01T02:25:40.000Z"
    assert iso_time(period[-1]) == "2026-07-01T02:25:40.999Z"


@pytest.mark.usefixtures("in_berlin")
def test_terminal_shows_each_time_with_the_offset_of_its_own_date() -> None:
    assert format_time("2024-01-15T12:00:00.000Z") == "2024-01-15 13:00"
    assert format_time("2024-07-15T12:00:00.000Z") == "2024-07-15 14:00"


@pytest.mark.parametrize(
    "name", ["", "Europe", "../etc/passwd", "\0", pytest.param("a/" * 5000, id="long")]
)
def test_name_that_is_no_time_zone_gives_none(name: str) -> None:
    assert find_zone(name) is None
