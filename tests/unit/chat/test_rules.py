"""Tests for parsing, merging and enforcing the rules of rooms."""

from fnmatch import fnmatchcase
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.chat import rules as modes
from gossipchat.chat.events import ChatMessage, Kicked, User
from gossipchat.chat.rules import RoomRules, Rules, RuleSubject
from gossipchat.chat.users import UserId, format_user
from gossipchat.errors import UsageError
from gossipchat.types import AuthorKey, EntryId
from tests.unit.chat.builders import LOBBY, FakeChatNode, login, say

ANN, BEN = (UserId(AuthorKey(bytes([n]) * 32), nick) for n, nick in enumerate("ab", 1))
ANNA = RuleSubject(ANN, "anna!a@laptop.01010101")


def entry(hlc: int, text: str, kind: str = "mode") -> ChatMessage:
    """Build a rule entry with the given hybrid timestamp."""
    id = EntryId(AuthorKey(bytes(32)), 1, hlc)
    return ChatMessage(0, id, LOBBY, "op", kind, text, hlc * 1000, 0, False, hlc=hlc)


def rules(*texts: str) -> RoomRules:
    """Return the rules that result from a sequence of ``mode`` entries."""
    return Rules([entry(n, text) for n, text in enumerate(texts, 1)]).for_room(LOBBY)


def state(room_rules: RoomRules) -> tuple[object, ...]:
    """Return everything that a frontend can see of a room's rules."""
    masks = [[mask.value for mask in room_rules.masks(mode)] for mode in "beI"]
    return (
        room_rules.flags,
        room_rules.value("k"),
        room_rules.value("l"),
        masks,
        room_rules.ranks(ANN),
        room_rules.ranks(BEN),
    )


TEXTS = st.sampled_from(
    [
        *("+m", "-m", "+t +n", "-n", "+k:sesame", "+k:other", "-k", "+l:5", "-l"),
        *("+b:x!*@*", "-b:x!*@*", "+b:y!*@* -t", "+e:z!*@*", "-e:Z!*@*"),
        *(f"{sign}{mode}:{format_user('a', ANN)}" for sign in "+-" for mode in "ov"),
        f"+o:{format_user('a', ANN)} -o:{format_user('b', BEN)}",
    ]
)


@given(st.lists(TEXTS, max_size=12), st.randoms(use_true_random=False))
def test_rules_are_the_same_for_any_arrival_order(
    texts: list[str], random: Random
) -> None:
    """Order independence lets the two sides of a partition merge their rules."""
    entries = [entry(n, text) for n, text in enumerate(texts, 1)]
    shuffled = Rules(random.sample(entries, len(entries)))
    assert state(shuffled.for_room(LOBBY)) == state(rules(*texts))


@given(st.text(max_size=60))
def test_arbitrary_rule_text_never_raises(text: str) -> None:
    for kind in ("mode", "invite", "kick"):
        Rules([entry(1, text, kind)])


def test_masks_match_and_expand_as_on_irc() -> None:
    for mask in ("*!*@*", "ANNA!*@*", "ann?!*@*.01010101"):
        assert modes.matches(mask, ANNA.mask)
    assert not any(modes.matches(mask, ANNA.mask) for mask in ("ann!*@*", ""))
    assert modes.matches("*", "") and not modes.matches("*a*a*a*a*a*b", "a" * 200)
    typed = "bert", "*@evil", "a!b@c"
    assert [*map(modes.full_mask, typed)] == ["bert!*@*", "*!*@evil", "a!b@c"]


def test_invitation_overrides_a_ban_until_the_user_is_kicked() -> None:
    invited = Rules([entry(1, "+b:*!*@* +i"), entry(2, ANN.to_token("a"), "invite")])
    assert invited.for_room(LOBBY).mode_blocking_join(ANNA, None, 0) == ""
    invited.add(entry(3, f"{format_user('anna', ANN)} enough", "kick"))
    assert invited.for_room(LOBBY).mode_blocking_join(ANNA, None, 0) == "b"


def test_joining_requires_the_room_key_and_a_free_slot() -> None:
    closed = rules("+k:sesame +l:2")
    assert closed.mode_blocking_join(ANNA, "millet", 0) == "k"
    assert closed.mode_blocking_join(ANNA, "sesame", 2) == "l"
    assert closed.mode_blocking_join(ANNA, "sesame", 1) == ""


def test_mode_command_is_split_into_changes_or_rejected_if_malformed() -> None:
    changes = modes.parse_mode_command("+mb-o *!*@evil bert")
    assert list(map(str, changes)) == ["+m", "+b:*!*@evil", "-o:bert"]
    assert not modes.parse_mode_entry("+b +k: +l:x +l:\u0663 -o m +x +mm")
    assert modes.parse_mode_entry(" ".join(map(str, changes[:2]))) == changes[:2]
    for invalid in ("+x", "+o", "+b"):
        with pytest.raises(UsageError):
            modes.parse_mode_command(invalid)


def test_nick_containing_an_equals_sign_is_parsed_in_kicks_and_modes() -> None:
    target = format_user("a=b", BEN)
    assert modes.parse_target(f"{target} that is enough") == (
        "a=b",
        BEN,
        "that is enough",
    )
    assert rules(f"+o:{target}").ranks(BEN) == "@"
    assert modes.parse_mode_entry(f"+o:{target}")[0].display_value == "a=b"


def test_flood_of_rules_evicts_only_the_flooders_rules_even_in_the_same_room() -> None:
    table = Rules([entry(1, f"+o:{format_user('a', ANN)} +m")])
    flooder = AuthorKey(b"f" * 32)

    for number in range(2, 11_000):
        flood = entry(number, f"+b:{number}!*@*")
        table.add(replace(flood, id=flood.id._replace(author=flooder)))

    assert table.budget.usage().largest == flooder
    assert table.for_room(LOBBY).ranks(ANN) == "@"
    assert table.for_room(LOBBY).has("m")


def test_one_entry_changes_a_limited_number_of_rules() -> None:
    many = rules(" ".join(f"+b:{n}!*@*" for n in range(1000)))
    assert len(many.masks("b")) == modes.MAX_CHANGES_PER_ENTRY
    with pytest.raises(UsageError, match="too many mode changes"):
        modes.parse_mode_command("+" + "m" * (modes.MAX_CHANGES_PER_ENTRY + 1))


@given(st.text("ab*?", max_size=8), st.text("abA", max_size=8))
def test_masks_match_like_shell_patterns_but_ignore_case(mask: str, text: str) -> None:
    assert modes.matches(mask, text) == fnmatchcase(text.lower(), mask)


def test_number_of_masks_checked_is_bounded() -> None:
    """
    Every message is checked against the masks, so their number must be limited.

    A malicious node can set any number of masks.
    """
    many = rules(*(f"+b:{n}!*@*" for n in range(10 * modes.MAX_MASKS)))
    assert len(many.masks("b")) == 2 * modes.MAX_MASKS


# --- Enforcement ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        ("ben mode +m", "not an operator"),
        ("ben mode +o ben", "not an operator"),
        ("ann mode +t; ben topic news", "not an operator"),
        ("ann mode +m; ben say hello", "(+m)"),
        ("ann mode +mv ben; ben say hello", ""),
        ("ann kick ben; ben say hello", "(+n)"),
        # Anyone can claim a room that has no operator in it.
        ("ann kick ann; ben mode +m", "give yourself mode +o"),
        ("ann kick ann; ben mode +o ben; ben mode +m", ""),
        # A sender who is not logged in must be allowed to join.
        ("eve say hello; ann mode +b eve; eve say hello", "banned"),
        ("ann mode +be eve *@node.*; eve say hello", ""),
    ],
)
def test_room_rules_are_enforced_and_only_operators_can_change_them(
    steps: str, reason: str
) -> None:
    node = FakeChatNode()
    node.feed(login("ann", LOBBY), login("ben", LOBBY), say("+no ann", "mode"))
    commands = (step.split(" ", 2) for step in steps.split("; "))
    *before, last = (
        node.rejection(text, kind, nick=nick) for nick, kind, text in commands
    )
    assert not any(before) and (reason in last if reason else not last)


def test_kicked_user_is_removed_from_the_room() -> None:
    node = FakeChatNode()
    node.feed(login("ben", LOBBY), say("+o ann", "mode"), say("ben bye", "kick"))
    assert node.messages[-1].text.endswith("/ben bye")
    assert node.notifications(Kicked) == [Kicked("ben", LOBBY)]
    assert [(user.rooms, user.reason) for user in node.notifications(User)[1:]] == [
        ((), "bye")
    ]
