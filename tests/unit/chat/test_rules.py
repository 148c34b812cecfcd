"""Rules of rooms: all nodes make the same of the same entries, whatever came first."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.chat import rules as modes
from gossipchat.chat.events import ChatMessage, Kicked, User
from gossipchat.chat.rules import RoomRules, Rules, RuleSubject
from gossipchat.chat.users import UserId, format_user
from gossipchat.errors import UsageError
from gossipchat.types import AuthorKey, EntryId
from tests.unit.chat.builders import LOBBY, World, login, say

ANN, BEN = (UserId(AuthorKey(bytes([n]) * 32), nick) for n, nick in enumerate("ab", 1))
ANNA = RuleSubject(ANN, "anna!a@laptop.01010101")


def entry(hlc: int, text: str, kind: str = "mode") -> ChatMessage:
    """What somebody said of the rules at the time *hlc*."""
    id = EntryId(AuthorKey(bytes(32)), 1, hlc)
    return ChatMessage(0, id, LOBBY, "op", kind, text, hlc * 1000, 0, False, hlc=hlc)


def rules(*texts: str) -> RoomRules:
    """What holds after *texts*, one after the other."""
    return Rules(10, [entry(n, text) for n, text in enumerate(texts, 1)]).for_room(
        LOBBY
    )


def state(of: RoomRules) -> tuple[object, ...]:
    """All that faces see of it."""
    masks = [[one.value for one in of.masks(mode)] for mode in "beI"]
    return of.flags, of.value("k"), of.value("l"), masks, of.ranks(ANN), of.ranks(BEN)


TEXTS = st.sampled_from(
    [
        *("+m", "-m", "+t +n", "-n", "+k:sesame", "+k:other", "-k", "+l:5", "-l"),
        *("+b:x!*@*", "-b:x!*@*", "+b:y!*@* -t", "+e:z!*@*", "-e:Z!*@*"),
        *(f"{sign}{mode}:{format_user('a', ANN)}" for sign in "+-" for mode in "ov"),
        f"+o:{format_user('a', ANN)} -o:{format_user('b', BEN)}",
    ]
)


@given(st.lists(TEXTS, max_size=12), st.randoms(use_true_random=False))
def test_nodes_agree_whatever_came_first(texts: list[str], random: Random) -> None:
    """So both sides of a split merge letter by letter."""
    entries = [entry(n, text) for n, text in enumerate(texts, 1)]
    shuffled = Rules(10, random.sample(entries, len(entries)))
    assert state(shuffled.for_room(LOBBY)) == state(rules(*texts))


@given(st.text(max_size=60))
def test_what_somebody_else_wrote_never_raises(text: str) -> None:
    for kind in ("mode", "invite", "kick"):
        Rules(10, [entry(1, text, kind)])


def test_masks_mean_what_they_do_on_irc() -> None:
    for mask in ("*!*@*", "ANNA!*@*", "ann?!*@*.01010101"):
        assert modes.matches(mask, ANNA.mask)
    assert not any(modes.matches(mask, ANNA.mask) for mask in ("ann!*@*", ""))
    assert modes.matches("*", "") and not modes.matches("*a*a*a*a*a*b", "a" * 200)
    typed = "bert", "*@evil", "a!b@c"
    assert [*map(modes.full_mask, typed)] == ["bert!*@*", "*!*@evil", "a!b@c"]


def test_a_banned_user_stays_outside_until_an_invitation() -> None:
    invited = Rules(
        10, [entry(1, "+b:*!*@* +i"), entry(2, ANN.to_token("a"), "invite")]
    )
    assert invited.for_room(LOBBY).mode_blocking_join(ANNA, None, 0) == ""
    invited.add(entry(3, f"{format_user('anna', ANN)} enough", "kick"))
    assert invited.for_room(LOBBY).mode_blocking_join(ANNA, None, 0) == "b"


def test_doors_open_to_who_has_the_key_and_fits_in() -> None:
    closed = rules("+k:sesame +l:2")
    assert closed.mode_blocking_join(ANNA, "millet", 0) == "k"
    assert closed.mode_blocking_join(ANNA, "sesame", 2) == "l"
    assert closed.mode_blocking_join(ANNA, "sesame", 1) == ""


def test_changes_are_typed_as_on_irc_and_kept_one_by_one() -> None:
    asked = modes.parse_mode_command("+mb-o *!*@evil bert")
    assert list(map(str, asked)) == ["+m", "+b:*!*@evil", "-o:bert"]
    assert not modes.parse_mode_entry("+b +k: +l:x +l:\u0663 -o m +x +mm")
    assert modes.parse_mode_entry(" ".join(map(str, asked[:2]))) == asked[:2]
    for mistake in ("+x", "+o", "+b"):
        with pytest.raises(UsageError):
            modes.parse_mode_command(mistake)


def test_a_nick_may_hold_any_sign_and_is_kicked_all_the_same() -> None:
    who = format_user("a=b", BEN)
    assert modes.parse_target(f"{who} that is enough") == ("a=b", BEN, "that is enough")
    assert rules(f"+o:{who}").ranks(BEN) == "@"
    assert modes.parse_mode_entry(f"+o:{who}")[0].display_value == "a=b"


def test_nodes_agree_where_there_is_more_than_is_remembered() -> None:
    """Who rules there is remembered longer than who was invited."""
    invited = [UserId(ANN.author, f"user{n}") for n in range(modes.MAX_REGISTERS + 50)]
    many = [entry(n, id.to_token("x"), "invite") for n, id in enumerate(invited, 2)]
    entries = [
        entry(1, f"+o:{format_user('a', ANN)} +m"),
        *many,
        entry(10**6, "+b:x!*@*"),
    ]
    one, other = (
        Rules(10, entries).for_room(LOBBY),
        Rules(10, entries[::-1]).for_room(LOBBY),
    )
    assert [*map(one.is_invited, invited)] == [*map(other.is_invited, invited)]
    assert one.created_ms == other.created_ms == 1000
    for each in (one, other):
        assert each.ranks(ANN) == "@"
        assert len(each.masks("b")) == 1


def test_no_more_masks_are_looked_at_than_costs_little() -> None:
    """Another node's program may set any number, and each message is held to them."""
    many = rules(" ".join(f"+b:{n}!*@*" for n in range(10 * modes.MAX_MASKS)))
    assert len(many.masks("b")) == 2 * modes.MAX_MASKS


# --- Who may do what, asked before it is said.


@pytest.mark.parametrize(
    ("steps", "why"),
    [
        ("ben mode +m", "not an operator"),
        ("ben mode +o ben", "not an operator"),
        ("ann mode +t; ben topic news", "not an operator"),
        ("ann mode +m; ben say hello", "(+m)"),
        ("ann mode +mv ben; ben say hello", ""),
        ("ann kick ben; ben say hello", "(+n)"),
        # rules of nobody who is there bind nobody for ever
        ("ann kick ann; ben mode +m", "give yourself mode +o"),
        ("ann kick ann; ben mode +o ben; ben mode +m", ""),
        # who speaks from outside must be let in
        ("eve say hello; ann mode +b eve; eve say hello", "banned"),
        ("ann mode +be eve *@node.*; eve say hello", ""),
    ],
)
def test_rules_are_set_by_operators_and_hold_the_others(steps: str, why: str) -> None:
    world = World()
    world.feed(login("ann", LOBBY), login("ben", LOBBY), say("+no ann", "mode"))
    said = (step.split(" ", 2) for step in steps.split("; "))
    *before, last = (world.refuses(text, kind, nick=nick) for nick, kind, text in said)
    assert not any(before) and (why in last if why else not last)


def test_who_is_kicked_is_there_no_more() -> None:
    world = World()
    world.feed(login("ben", LOBBY), say("+o ann", "mode"), say("ben bye", "kick"))
    assert world.lines[-1].text.endswith("/ben bye")
    assert world.told(Kicked) == [Kicked("ben", LOBBY)]
    assert [(user.rooms, user.reason) for user in world.told(User)[1:]] == [((), "bye")]
