"""Names: two that look the same are one, or one of them is refused."""

import pytest

from gossipchat.chat.messages import clean_nick, validate_nick, validate_text
from gossipchat.errors import UsageError
from gossipchat.types import conversation_name, escape_invisible, room_name

INVISIBLE = (
    *("\u200b", "\u2060", "\u00ad", "\ufeff", "\u202e"),  # marks of format
    *("\ufe0f", "\u034f", "\u17b5", "\u180b", "\U000e0100"),  # marks that show nothing
    *("\u115f", "\u3164", "\uffa0", "\u2800", "\u00a0", "\u3000"),  # blanks
)


@pytest.mark.parametrize("one", INVISIBLE)
def test_what_nobody_sees_is_in_no_name(one: str) -> None:
    """Else two users or rooms could look the same."""
    for check in (validate_nick, room_name, conversation_name):
        with pytest.raises(UsageError, match="invisible") as told:
            check(f"boss{one}")
        assert one not in str(told.value)
    with pytest.raises(UsageError, match="invisible"):
        conversation_name(f"@boss{one}")
    assert clean_nick(f"bo{one}ss{one}") == "boss"
    assert (
        escape_invisible(f"a b{one}") == "a b" + one.encode("unicode_escape").decode()
    )


@pytest.mark.parametrize("text", ["", "\n", "   ", *INVISIBLE, "\u2060 \u3164"])
def test_a_text_in_which_nothing_can_be_seen_is_not_said(text: str) -> None:
    """It would be an empty line under a name."""
    with pytest.raises(UsageError, match=r"is empty|has no visible characters"):
        validate_text(text, 100)


@pytest.mark.parametrize("text", ["  x", "👩\u200d🚀", "\u2764\ufe0f", "می\u200cخواهم"])
def test_joined_emoji_and_letters_are_text(text: str) -> None:
    """What joins them, or says how they are drawn, stays."""
    assert validate_text(text, 100) == text


def test_letters_of_all_scripts_make_names() -> None:
    """And emoji that this Python's Unicode may not know yet."""
    for name in ("Zoë", "анна", "山田", "สมชาย", "🦊", "\U0001fae8"):
        assert validate_nick(name) == name
        assert room_name(name) == "#" + name.casefold()


def test_a_node_whose_name_has_spaces_can_be_written_to() -> None:
    """As every name that a node may have."""
    assert conversation_name("@Carl's laptop") == "@carl's laptop"
    assert conversation_name("@carl@Carl's laptop, old") == "@carl@carl's laptop, old"
