"""Tests for parsing, merging and enforcing the rules of rooms."""

from collections.abc import Iterable
from fnmatch import fnmatchcase
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.chat.core.decoding import decode_payload
from gossipchat.chat.model.bodies import (
    MAX_MODE_CHANGES,
    Archive,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    RuleChange,
)
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import MessagePayload
from gossipchat.chat.model.masks import full_mask, matches
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.modes import (
    describe_rule_change,
    format_mode_changes,
    parse_mode_changes,
)
from gossipchat.chat.model.presence_types import Kicked, SessionsChanged, SessionState
from gossipchat.chat.model.rules import (
    LIST_MODES,
    MAX_CACHE_BYTES,
    MAX_MASKS,
    MODES,
    ROOM_BYTES,
    RoomRules,
    Rules,
    RuleSubject,
)
from gossipchat.effects import Notify
from gossipchat.errors import RefusedError, StoreError, UsageError
from gossipchat.identity.people import People
from gossipchat.identity.person import AccountId, PersonKind
from gossipchat.types import AuthorKey, EntryId, RoomName
from testbed.simulator.disk import StoredRules
from tests.unit.store.room_nodes import Node, play, sync

LOBBY = PublicRoom(RoomName("#lobby"))
AUTHOR = AuthorKey(bytes(32))

PEOPLE = People(AUTHOR)
ANN = PEOPLE.create(AccountId("a"), PersonKind.ACCOUNT, "ann").id
BEN = PEOPLE.create(AccountId("b"), PersonKind.ACCOUNT, "ben").id
ANN_ON_LAPTOP = RuleSubject(id=ANN, mask="ann!a@laptop.01010101")


def modes(command: str) -> ModeChanges:
    return parse_mode_changes(command, PEOPLE, RoomRules())


def message(
    order_key: int, body: RuleChange, author: AuthorKey = AUTHOR
) -> ChatMessage:
    """Build a rule change in the lobby with the given hybrid timestamp."""
    return ChatMessage(
        id=EntryId(author=author, epoch=1, seq=order_key),
        order_key=order_key,
        wall_ms=order_key * 1000,
        conversation=LOBBY,
        sender=ANN,
        body=body,
    )


def table_of(stored: Iterable[ChatMessage]) -> Rules:
    return Rules(StoredRules(lambda: stored))


def rules_after(*bodies: RuleChange) -> RoomRules:
    messages = [message(order_key, body) for order_key, body in enumerate(bodies, 1)]
    return table_of(messages).for_room(LOBBY.name)


def visible_state(rules: RoomRules) -> dict[str, object]:
    """Return everything that a frontend can see of a room's rules."""
    return {
        "flags": rules.flags,
        "values": [rules.value("k"), rules.value("l")],
        "lists": [rules.masks(mode) for mode in LIST_MODES],
        "ranks": [rules.operators, rules.voiced],
        "is_invited": rules.is_invited(BEN),
        "is_archived": rules.is_archived,
    }


# --- Merging --------------------------------------------------------------------------

MODE_COMMANDS = (
    *("+m", "-m", "+tn", "-n", "+k sesame", "+k other", "-k", "+l 5", "-l"),
    *("+b x", "-b x", "+b-t y", "+e z", "-e Z", "+b ben", "-b ben"),
    *("+o ann", "-o ann", "+v ann", "-v ann", "+o-o ann ben"),
)
RULE_CHANGES = st.sampled_from(
    [
        *map(modes, MODE_COMMANDS),
        Invitation(person=BEN),
        Kick(person=BEN),
        Archive(is_archived=True),
        Archive(is_archived=False),
    ]
)
ARBITRARY_CHANGES = st.builds(
    ModeChange,
    mode=st.sampled_from([*MODES, "", "im", "archived", "invited"]),
    is_set=st.booleans(),
    value=st.sampled_from(["", "5", "\u0663", "a b", "a\r\nb", "{}"])
    | st.just("x" * 500),
    person=st.sampled_from([None, BEN]),
)


@given(st.lists(RULE_CHANGES, max_size=12), st.randoms(use_true_random=False))
def test_room_rules_are_the_same_for_any_arrival_order(
    bodies: list[RuleChange], rng: Random
) -> None:
    """Order independence lets the two sides of a partition merge their rules."""
    messages = [message(order_key, body) for order_key, body in enumerate(bodies, 1)]
    rng.shuffle(messages)

    shuffled = table_of(messages).for_room(LOBBY.name)

    assert visible_state(shuffled) == visible_state(rules_after(*bodies))


@pytest.mark.full
@given(st.lists(ARBITRARY_CHANGES, max_size=4))
def test_malformed_mode_changes_are_ignored(changes: list[ModeChange]) -> None:
    body = ModeChanges(changes=tuple(changes))

    rules = rules_after(body)

    assert rules.mode_blocking_join(ANN_ON_LAPTOP, None, 0) in ("", *"bikl")
    assert not rules.is_archived
    assert not rules.is_invited(BEN)
    assert format_mode_changes(changes, PEOPLE).isprintable()
    assert describe_rule_change(body, PEOPLE).isprintable()


def test_invitation_overrides_a_ban_until_the_person_is_kicked() -> None:
    invited: list[RuleChange] = [modes("+bi *!*@*"), Invitation(person=ANN)]
    kicked: list[RuleChange] = [*invited, Kick(person=ANN)]

    assert rules_after(*invited).mode_blocking_join(ANN_ON_LAPTOP, None, 0) == ""
    assert rules_after(*kicked).mode_blocking_join(ANN_ON_LAPTOP, None, 0) == "b"


def test_joining_requires_the_room_key_and_a_free_slot() -> None:
    rules = rules_after(modes("+kl sesame 2"))

    assert rules.mode_blocking_join(ANN_ON_LAPTOP, "millet", 0) == "k"
    assert rules.mode_blocking_join(ANN_ON_LAPTOP, "sesame", 2) == "l"
    assert rules.mode_blocking_join(ANN_ON_LAPTOP, "sesame", 1) == ""


@pytest.mark.promise("key-holders")
def test_flood_of_rules_is_bounded_and_leaves_other_peoples_rules_alone() -> None:
    table = table_of([message(1, modes("+om ann"))])
    flooder = AuthorKey(b"f" * 32)

    for number in range(2, 2000):
        masks = " ".join(f"{number}-{index}".ljust(190, "x") for index in range(20))
        table.add(message(number, modes(f"+{'b' * 20} {masks}"), author=flooder))
    table.add(message(2000, modes("+t")))

    rules = table.for_room(LOBBY.name)
    assert len(rules.registers) < 3000
    assert (rules.operators, rules.flags) == ([ANN], "mt")
    assert table.flooded_room_usage().largest == flooder
    assert not table.has_room_for(flooder, LOBBY, modes("+b another"))
    assert table.has_room_for(flooder, LOBBY, modes("-m"))


def test_rules_are_the_same_after_their_room_is_evicted_from_the_cache() -> None:
    stored = [message(1, modes("+om ann"))]
    table = table_of(stored)
    cached = table.for_room(LOBBY.name)
    for number in range(MAX_CACHE_BYTES // ROOM_BYTES):
        table.for_room(RoomName(f"#room{number}"))

    stored.append(message(2, modes("+t")))
    table.add(stored[-1])

    rules = table.for_room(LOBBY.name)
    assert rules is not cached
    assert (rules.operators, rules.flags) == ([ANN], "mt")
    assert table.cache_usage().used <= MAX_CACHE_BYTES


def test_unreadable_rules_are_not_mistaken_for_a_room_without_bans() -> None:
    def fail() -> list[ChatMessage]:
        raise StoreError("the disk is failing")

    with pytest.raises(RefusedError, match="the disk is failing"):
        Rules(StoredRules(fail)).for_room(LOBBY.name)


def test_changing_a_rule_again_and_again_takes_no_more_memory() -> None:
    table = table_of([message(1, modes("+m"))])
    table.for_room(LOBBY.name)
    used = table.cache_usage().used

    for number in range(2, 100):
        author = AuthorKey(number.to_bytes(32))
        table.add(message(number, modes("-m" if number % 2 else "+m"), author=author))

    assert table.cache_usage().used == used


def test_one_mode_message_can_change_only_a_limited_number_of_room_rules() -> None:
    too_many = modes("+m").changes * (MAX_MODE_CHANGES + 1)
    payload = MessagePayload(body=ModeChanges(changes=too_many), room=LOBBY.name)

    assert decode_payload(msgpack.encode(payload)) is None
    with pytest.raises(UsageError, match="too many mode changes"):
        modes("+" + "m" * len(too_many))


def test_number_of_ban_masks_that_are_checked_is_bounded() -> None:
    """Every message is checked against the masks, and any node can add more."""
    rules = rules_after(*(modes(f"+b {number}") for number in range(10 * MAX_MASKS)))

    assert len(rules.masks("b")) == 2 * MAX_MASKS


# --- Masks and mode commands ----------------------------------------------------------


def test_ban_masks_match_and_expand_as_on_irc() -> None:
    for mask in ("*!*@*", "ANN!*@*", "an?!*@*.01010101"):
        assert matches(mask, ANN_ON_LAPTOP.mask)
    for mask in ("an!*@*", ""):
        assert not matches(mask, ANN_ON_LAPTOP.mask)
    assert not matches("*a*a*a*a*a*b", "a" * 200)
    assert full_mask("bert") == "bert!*@*"
    assert full_mask("*@evil") == "*!*@evil"
    assert full_mask("a!b@c") == "a!b@c"


@given(st.text("ab*?", max_size=8), st.text("abA", max_size=8))
def test_ban_masks_match_like_shell_patterns_but_ignore_case(
    mask: str, text: str
) -> None:
    assert matches(mask, text) == fnmatchcase(text.lower(), mask)


def test_mode_command_refers_to_known_people_by_id() -> None:
    assert modes("+mbb-o *!*@evil BEN!*@* ann").changes == (
        ModeChange(mode="m", is_set=True),
        ModeChange(mode="b", is_set=True, value="*!*@evil"),
        ModeChange(mode="b", is_set=True, person=BEN),
        ModeChange(mode="o", is_set=False, person=ANN),
    )


@pytest.mark.parametrize("command", ["", "+x", "+o", "+b", "+l many", "+o nobody"])
def test_invalid_mode_command_is_rejected(command: str) -> None:
    with pytest.raises(UsageError):
        modes(command)


@pytest.mark.parametrize(
    ("command", "description"),
    [
        ("+o-m ben", "made ben an operator, turned off moderation"),
        ("+bb ben!*@* *!*@evil", "banned ben, banned *!*@evil"),
        ("+kl sesame 5", "set a room key, limited the room to 5 people"),
    ],
)
def test_mode_changes_are_formatted_as_a_command_and_as_a_sentence(
    command: str, description: str
) -> None:
    body = modes(command)

    assert format_mode_changes(body.changes, PEOPLE) == command
    assert describe_rule_change(body, PEOPLE) == description


# --- Enforcement ----------------------------------------------------------------------


def node_with_lobby() -> Node:
    """
    Start Ann's node, where she is the operator of a lobby that has mode ``+n``.

    Ann and Ben are in the lobby. Eve has an account, but no session.
    """
    node = Node("ann")
    node.add_account("eve")
    for person in (node.owner, node.add_account("ben")):
        session = SessionState(rooms=(LOBBY.name,))
        node.feed(SessionsChanged(person=person, sessions=[session]))
    node.perform("mode", "+no ann", LOBBY)
    return node


@pytest.mark.parametrize(
    ("setup", "step", "reason"),
    [
        ("", "ben mode +m", "not an operator"),
        ("", "ben mode +o ben", "not an operator"),
        ("", "ben archive", "not an operator"),
        ("ann mode +t", "ben topic news", "not an operator"),
        ("ann mode +m", "ben say hello", r"\(\+m\)"),
        ("ann kick ben", "ben say hello", r"\(\+n\)"),
        ("ann kick ann", "ben mode +m", r"give yourself mode \+o"),
        ("eve say hello; ann mode +b eve", "eve say hello", "banned"),
        ("ann mode +b eve", "eve invite eve", "not an operator"),
        ("ann mode +b ben; ben rename benny", "benny say hello", "banned"),
        ("ann rename anna; ben rename ann", "ann mode +m", "not an operator"),
        ("ann mode +b ben; ann kick ann", "ben archive", "banned"),
        ("ann archive", "ann say hello", "#lobby is archived"),
        ("ann archive", "ben restore", "not an operator"),
    ],
)
def test_action_that_breaks_a_room_rule_is_refused(
    setup: str, step: str, reason: str
) -> None:
    node = node_with_lobby()
    play(setup, node, room=LOBBY)

    with pytest.raises(RefusedError, match=reason):
        play(step, node, room=LOBBY)


@pytest.mark.parametrize(
    "script",
    [
        "ann mode +mv ben; ben rename benny; benny say hello",
        "ann rename anna; anna mode +m; anna say hello",
        "ann kick ann; ben mode +o ben; ben mode +m; ben say hello",
        "ann mode +be eve *@ann.*; eve say hello",
        "ann mode +b ben; ben rename benny; ann mode -b benny; benny say hello",
        "ann mode +b ben; ben rename benny; eve rename ben; ben say hello",
        "ann mode +b zed; ben rename zed; ann mode -b zed; zed say hello",
        "ann archive; ann restore; ben say hello",
    ],
)
def test_actions_that_the_room_rules_allow_are_carried_out(script: str) -> None:
    node = node_with_lobby()

    play(script, node, room=LOBBY)

    assert node.texts(LOBBY) == ["hello"]


def test_anyone_can_archive_a_mistyped_room_for_everyone() -> None:
    ann = Node("ann")
    bob = Node("bob")
    typo = PublicRoom(RoomName("#lobyy"))

    play("ann say oops; sync; bob archive", ann, bob, room=typo)
    sync(ann, bob)
    ann.start()

    assert ann.chat.moderation.rules(typo).is_archived


def test_banned_guest_cannot_return_under_the_same_nick() -> None:
    node = node_with_lobby()
    first_visit = node.add_account("troll", PersonKind.GUEST)
    node.perform("mode", "+b troll", LOBBY)
    node.remove_account(first_visit)

    second_visit = node.add_account("troll", PersonKind.GUEST)

    with pytest.raises(RefusedError, match="banned"):
        node.chat.moderation.check_join(second_visit, LOBBY, key=None)


def test_removed_account_cannot_use_its_operator_status() -> None:
    node = node_with_lobby()
    ben = node.person("ben")
    node.perform("mode", "+o ben", LOBBY)

    node.remove_account(ben)

    with pytest.raises(RefusedError, match="no account"):
        node.perform("mode", "+m", LOBBY, sender=ben)


def test_kicked_person_is_removed_from_the_room() -> None:
    node = node_with_lobby()
    ben = node.person("ben")

    node.perform("kick", "ben bye", LOBBY)

    assert Notify(Kicked(person=ben, room=LOBBY.name)) in node.effects
    present = node.chat.presence.in_room(LOBBY.name)
    assert [presence.person for presence in present] == [node.owner]
