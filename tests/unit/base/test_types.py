"""Tests for name validation, address parsing and ``BoundedDict``."""

import pytest

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import split_host_port
from gossipchat.chat.model.validation import validate_text
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.identity.handles import suggest_handle, validate_handle

FORMAT_CHARACTERS = ["\u200b", "\u2060", "\u00ad", "\ufeff", "\u202e"]
INVISIBLE_MARKS = ["\ufe0f", "\u034f", "\u17b5", "\u180b", "\U000e0100"]
BLANKS = ["\u115f", "\u3164", "\uffa0", "\u2800", "\u00a0", "\u3000"]
INVISIBLE = FORMAT_CHARACTERS + INVISIBLE_MARKS + BLANKS


@pytest.mark.parametrize("character", INVISIBLE)
def test_invisible_character_is_rejected_in_names_and_escaped_in_the_error(
    character: str,
) -> None:
    """Otherwise two different users or rooms could look the same."""
    for validate in (validate_handle, room_name):
        with pytest.raises(UsageError, match="invisible") as exc_info:
            validate(f"boss{character}")
        assert character not in str(exc_info.value)

    assert suggest_handle(f"bo{character}ss{character}") == "boss"
    escape = character.encode("unicode_escape").decode()
    assert escape_invisible(f"a b{character}") == f"a b{escape}"


@pytest.mark.parametrize("text", ["", "\n", "   ", *INVISIBLE, "\u2060 \u3164"])
def test_message_without_visible_characters_is_rejected(text: str) -> None:
    with pytest.raises(UsageError, match=r"is empty|has no visible characters"):
        validate_text(text, 100)


@pytest.mark.parametrize("text", ["  x", "👩\u200d🚀", "\u2764\ufe0f", "می\u200cخواهم"])
def test_zero_width_joiners_and_variation_selectors_are_preserved_in_messages(
    text: str,
) -> None:
    assert validate_text(text, 100) == text


@pytest.mark.parametrize("name", ["Zoë", "анна", "山田", "สมชาย", "🦊", "\U0001fae8"])
def test_names_can_use_any_script_and_emoji(name: str) -> None:
    """The last emoji is newer than the Unicode database of Python 3.11."""
    assert validate_handle(name) == name
    assert room_name(name) == "#" + name.casefold()


def test_full_bounded_dict_evicts_the_item_that_was_put_least_recently() -> None:
    table = BoundedDict[str, int](max_size=2)

    for value, key in enumerate(["a", "b", "a", "c"]):
        table.put(key, value)

    assert list(table.items()) == [("a", 2), ("c", 3)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.1", ("10.0.0.1", 7946)),
        ("10.0.0.1:0", ("10.0.0.1", 0)),
        ("seed.example.com", ("seed.example.com", 7946)),
        ("seed.example.com:80", ("seed.example.com", 80)),
        ("::", ("::", 7946)),
        ("fd00::1", ("fd00::1", 7946)),
        ("fd00::7946", ("fd00::7946", 7946)),
        ("[fd00::1]", ("fd00::1", 7946)),
        ("[fd00::1]:80", ("fd00::1", 80)),
    ],
)
def test_port_of_an_address_defaults_to_7946(
    text: str, expected: tuple[str, int]
) -> None:
    assert split_host_port(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "",
        "7946",
        ":80",
        "host:",
        "a:b",
        "[::1",
        "[]",
        "[::1]80",
        "::1:7946",
        "a b",
        "http://a",
    ],
)
def test_malformed_or_ambiguous_address_is_rejected(text: str) -> None:
    with pytest.raises(UsageError, match="address"):
        split_host_port(text)
