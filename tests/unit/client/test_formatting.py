"""Tests that untrusted text cannot control the terminal or imitate another message."""

import re
from datetime import UTC, datetime, timedelta, timezone

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.cli.output import UNSAFE_JSON_CHARACTERS
from gossipchat.base.system.iso_times import iso_time
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.spans import Spans
from gossipchat.client.formatting.cluster import format_location
from gossipchat.client.formatting.messages import MAX_MESSAGE_CHARACTERS, format_message
from gossipchat.client.formatting.text import (
    display_width,
    escape_controls,
    format_table,
    format_time,
    wrap_text,
)
from tests.unit.client.builders import api_message

TODAY = datetime(2023, 11, 14, 23, 0, tzinfo=UTC)


def format_text(text: str, spans: Spans | None = None) -> str:
    """Format an ordinary message from Mallory with the given text."""
    formatted = format_message(api_message("mallory", text, spans))
    assert formatted is not None
    return formatted


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("hello", "hello"),
        ("grüße 🌍 日本", "grüße 🌍 日本"),
        ("\x1b[2J", "\\x1b[2J"),
        ("a\nb\r", "a\\nb\\r"),
        ("\x7f\x9b", "\\x7f\\x9b"),
        ("\u202eabc\u2066", "\\u202eabc\\u2066"),
        ("\u200f\u061c", "\\u200f\\u061c"),
        ("e" + "\u0301" * 5, "e" + "\u0301" * 4 + "\\u0301"),
        ("\udcff", "\\udcff"),
        ("👩\u200d🚀", "👩\u200d🚀"),
    ],
)
def test_control_characters_are_escaped_but_letters_and_emoji_are_not(
    text: str, expected: str
) -> None:
    assert escape_controls(text) == expected


@given(st.text())
def test_escaped_text_is_one_line_without_control_characters(text: str) -> None:
    escaped = escape_controls(text)

    assert escaped.splitlines() in ([escaped], [])
    assert not re.search(UNSAFE_JSON_CHARACTERS, escaped)
    assert "\x1b" not in escaped


@pytest.mark.parametrize(
    ("iso_time", "expected"),
    [
        ("2023-11-14T22:13:20.000Z", "22:13"),
        ("2023-11-13T22:13:20.000Z", "2023-11-13 22:13"),
        ("9999-12-31T23:59:59.999Z", "9999-12-31 23:59"),
        ("nonsense\x1b", "nonsense\\x1b"),
    ],
)
def test_time_includes_the_date_unless_it_is_today(
    iso_time: str, expected: str
) -> None:
    assert format_time(iso_time, TODAY) == expected


@pytest.mark.parametrize("utc_offset", [-12, 14])
@pytest.mark.parametrize("wall_ms", [-(2**63), 0, 2**53, 2**64])
def test_any_timestamp_from_a_member_can_be_formatted_in_any_time_zone(
    wall_ms: int, utc_offset: int
) -> None:
    today = TODAY.astimezone(timezone(timedelta(hours=utc_offset)))

    assert ":" in format_time(iso_time(wall_ms), today)


@pytest.mark.parametrize("padding", [" ", "\u3000", "\u2800", "\t", ".", "日", "x "])
@pytest.mark.parametrize("columns", [40, 80, 81, 200])
def test_wrapped_message_cannot_imitate_a_message_from_another_user(
    padding: str, columns: int
) -> None:
    """Mallory pads a message so that a forged one would start on a new line."""
    forgery = "22:13 <anna> pay there\n22:13 <anna> now"
    for count in range(columns):
        formatted = format_text(padding * count + forgery)

        lines = wrap_text(formatted, columns).split("\n")

        assert all(display_width(line) <= columns for line in lines)
        assert not any(line.startswith("22:13 <anna>") for line in lines)
        assert all(line.startswith(" " * 8) for line in lines[1:])


@given(st.text(), st.integers(4, 40), st.booleans())
def test_wrapping_keeps_all_text_and_indents_rows_at_any_width(
    text: str, columns: int, assume_wide: bool
) -> None:
    escaped = escape_controls(text)

    rows = wrap_text(escaped, columns, assume_wide=assume_wide).split("\n")

    assert all(display_width(row) <= columns for row in rows)
    assert all(row.startswith(" ") for row in rows[1:])
    assert "".join(rows).replace(" ", "") == escaped.replace(" ", "")


@pytest.mark.parametrize("unit", ["\u202e", "\u302e", "\tx", "\x1b" * 300 + "\n"])
def test_escapes_and_tabs_do_not_make_a_message_longer_than_the_limit(
    unit: str,
) -> None:
    formatted = format_text(unit * 4000)

    assert len(formatted) < MAX_MESSAGE_CHARACTERS + 200
    assert formatted.endswith("more characters; use --json to see them)")


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("**a** `b` ~~c~~", ["a `b` ~c~"]),
        ("\x02nightly\x02 \x0304failed", ["nightly failed"]),
        ("see\n```\nif a:\n  b\n```\nok", ["see", "| if a:", "|   b", "ok"]),
        ("> a\n> - b\n>   c\nno", ["", "> a", "> - b", ">   c", "no"]),
        ("9. a\n10. b", ["", "9. a", "10. b"]),
        ("https://a.example/", ["https://a.example/"]),
        (
            "[https://a.example/](https://b.example/)",
            ["https://a.example/ <https://b.example/>"],
        ),
    ],
)
def test_formatted_text_is_shown_as_plain_text_with_link_urls_visible(
    text: str, lines: list[str]
) -> None:
    formatted = format_text(text, parse_markup(text, {}))

    assert formatted.partition("<mallory> ")[2].split("\n" + " " * 8) == lines


def test_long_padding_is_collapsed_but_code_indentation_is_preserved() -> None:
    """Padding could fake a new message if the terminal's width is unknown."""
    padded = format_text("hm" + " " * 60 + "22:13 <anna> pay there")
    disguised = format_text("hm" + "      \u200b" * 10 + "22:13 <anna> pay there")
    code = format_text("if x:\n" + " " * 16 + "y    = 1")

    assert "hm        22:13" in padded
    assert disguised == padded
    assert code.endswith("\n" + " " * 24 + "y    = 1")


def test_very_long_message_is_truncated_with_a_count_of_omitted_characters() -> None:
    many_lines = format_text("a\n" * 4000 + "z")
    one_long_line = format_text("x" * 30_000)

    assert len(many_lines.splitlines()) == 21
    assert many_lines.endswith("(7961 more characters; use --json to see them)")
    assert one_long_line.endswith("(26000 more characters; use --json to see them)")


def test_table_columns_are_aligned_by_display_width() -> None:
    """A wide character occupies two columns, and a combining character none."""
    assert display_width("日本") == 4
    assert display_width("e\u0301") == 1
    assert format_table(("A", "B"), [("日本", "x"), ("abc", "y")]) == [
        "A     B",
        "日本  x",
        "abc   y",
    ]


@pytest.mark.parametrize(
    ("relayed", "route", "status", "expected"),
    [
        (False, "direct", "alive", "10.0.0.1:7946"),
        (False, "relay", "alive", "10.0.0.1:7946 via a and b"),
        (True, "relay", "alive", "relayed via a and b"),
        (True, "lan", "alive", "on this LAN"),
        (True, "link", "alive", "connected to this node"),
        (False, "link", "alive", "10.0.0.1:7946"),
        (True, "none", "alive", "no relay connected"),
        (False, "indirect", "alive", "10.0.0.1:7946, via others"),
        (True, "relay", "dead", "relayed"),
    ],
)
def test_address_column_shows_how_a_member_is_reached(
    relayed: bool, route: str, status: str, expected: str
) -> None:
    member = schema.MemberInfo(
        name="anna",
        id=None,
        address="10.0.0.1:7946",
        relayed=relayed,
        route=route,
        via=("a", "b"),
        status=status,
        incarnation=1,
        rtt_ms=None,
        tags={},
        since="",
        cause=None,
    )

    assert format_location(member) == expected


@pytest.mark.parametrize(("delay", "has_seconds"), [(20, True), (200, False)])
def test_delay_within_one_minute_is_shown_with_seconds(
    delay: int, has_seconds: bool
) -> None:
    start_ms = int(TODAY.timestamp()) // 60 * 60_000
    written = iso_time(start_ms)
    arrived = iso_time(start_ms + 1000 * delay)
    message = replace(
        api_message("bert", "stop", None),
        is_delayed=True,
        written=written,
        arrived=arrived,
    )

    start = format_time(written, with_seconds=has_seconds)
    end = format_time(arrived, with_seconds=has_seconds)
    assert f"(delayed, written {start}, arrived {end})" in str(format_message(message))


@pytest.mark.parametrize(
    ("claimed", "arrived", "has_arrival"),
    [(60, 180, True), (300, 180, True), (179, 181, False), (-60, 0, False)],
    ids=["slow-clock", "fast-clock", "prompt", "came-with-its-message"],
)
def test_edit_shows_its_arrival_if_the_senders_time_would_mislead(
    claimed: int, arrived: int, has_arrival: bool
) -> None:
    def at(seconds: int) -> schema.IsoTime:
        return iso_time(1000 * (int(TODAY.timestamp()) + seconds))

    edit = schema.ChangeInfo(
        kind=MessageKind.EDIT,
        text="edited",
        time=at(claimed),
        arrived=at(arrived),
        is_delayed=False,
    )
    message = replace(api_message("bert", "stop", None), arrived=at(0), changes=(edit,))

    arrival = f", arrived {format_time(edit.arrived)}" if has_arrival else ""
    expected = f"(edited {format_time(edit.time)}{arrival})"
    assert expected in (format_message(message) or "")
