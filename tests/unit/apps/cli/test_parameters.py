"""Tests of the parameters that several commands share."""

from datetime import UTC, datetime, timedelta

import click
import pytest

from gossipchat.apps.cli.parameters import past_time
from gossipchat.base.system.iso_times import parse_iso_time


def parse(text: str) -> datetime:
    milliseconds = parse_iso_time(past_time(None, None, text) or "")
    return datetime.fromtimestamp(milliseconds / 1000, UTC)


def test_past_time_accepts_ages_and_local_times() -> None:
    earliest = datetime.now(UTC) - timedelta(minutes=90, seconds=1)
    assert earliest <= parse("90m") <= datetime.now(UTC) - timedelta(minutes=90)
    assert parse("2020-11-22 14:30") == datetime(2020, 11, 22, 14, 30).astimezone()
    assert parse("2020-11-22T14:30Z") == datetime(2020, 11, 22, 14, 30, tzinfo=UTC)
    assert parse("0:00").astimezone().strftime("%H:%M") == "00:00"


@pytest.mark.parametrize("text", ["", "2", "last week", "25:00", "2999-01-01"])
def test_past_time_refuses_other_text_and_future_times(text: str) -> None:
    with pytest.raises(click.BadParameter):
        parse(text)
