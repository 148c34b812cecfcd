"""Tests for publishing local users and showing the users of other nodes."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.msgpack import encode

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import Profile, SessionsChanged, User
from gossipchat.effects import (
    LeaveRequest,
    MemberForgotten,
    MemberIdentified,
    RegisterChanged,
)
from gossipchat.errors import ConfigError, RefusedError, UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import REGISTER_ENTRY_BYTES, REGISTERS, Author
from gossipchat.types import NodeName, RoomName
from tests.unit.chat.builders import (
    ADDRESS,
    ANN,
    BOB,
    CARL,
    LOBBY,
    FakeChatNode,
    at,
    login,
    say,
)


class PresenceNode(FakeChatNode):
    """A fake node that also holds the registers of other nodes."""

    def __init__(self, key: Any = ANN, name: str = "a") -> None:
        super().__init__(key, name=name, speaker_linger=600)
        self.presence, self.users = self.chat.presence, self.chat.presence.users

    def meet(self, other: FakeChatNode, **status: bool) -> None:
        """Receive another node's registers, and then learn of it as a member."""
        self.receive_registers(
            [batch for batch in other.published if batch.feed.epoch in REGISTERS]
        )
        self.feed(MemberIdentified(other.name, other.key, ADDRESS, **status))

    def receive_registers(self, registers: list[Batch]) -> None:
        for batch in registers:
            if batch.last >= self.registers.get(batch.feed, batch).last:
                self.registers[batch.feed] = batch
                self.feed(RegisterChanged(batch.feed, batch))

    @property
    def nicks(self) -> str:
        """All users as ``nick@node``, with a ``?`` after those who are unreachable."""
        return " ".join(
            f"{user.nick}@{user.node}" + "?"[user.reachable :] for user in self.users()
        )


def test_sessions_are_merged_into_one_user_on_every_node() -> None:
    """
    The user is in the rooms of both sessions, is away only if both are, and stays
    logged in until both have ended.
    """
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    first = ann.presence.validate_session(
        Profile("ann", "ann", (LOBBY,), "tea", "Ann\nLee")
    )
    other = Profile("ann", "anna", (RoomName("#garden"),), bot=True)
    for sessions, nick in (([first, other], "anna"), ([first], ""), ([], "")):
        ann.feed(SessionsChanged("ann", sessions, nick), after=5)
        bob.meet(ann)
    assert ann.notifications(User) == bob.notifications(User) and bob.users() == []
    assert [
        (user.nick, user.rooms, user.away, user.bot)
        for user in bob.notifications(User)
        if user.here
    ] == [
        ("anna", ("#garden", LOBBY), None, True),
        ("anna", (LOBBY,), "tea", False),
    ]
    assert {(user.real, user.since_ms) for user in bob.notifications(User)} == {
        ("Ann Lee", at(5)[1])
    }


def test_local_changes_apply_immediately_but_are_published_once_a_second() -> None:
    ann = PresenceNode()
    ann.feed(login("ann"), login("ann", LOBBY), login("eve"))
    assert (len(ann.published), len(ann.notifications(User)), ann.nicks) == (
        1,
        3,
        "ann@a eve@a",
    )
    ann.feed(after=1)
    assert [register.count for register in ann.published] == [1, 2]


def test_first_user_to_claim_a_nick_keeps_it_until_their_node_is_forgotten() -> None:
    """
    The user who claims the nick later is shown with a suffix such as ``~abcd``.

    A nick that already looks as if it had such a suffix gets a real one too.
    """
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    ann.feed(login("Zoe"))
    bob.feed(login("zoe"), after=1)
    ann.meet(bob)
    bob.meet(ann)
    suffix = "~" + bob.key.hex()[:4]
    assert ann.nicks == bob.nicks == f"Zoe@a zoe{suffix}@b"
    shown = [
        ann.presence.display_nick(bob.key, nick) for nick in ("zoe", "bob", "bob~12")
    ]
    assert shown == ["zoe" + suffix, "bob", "bob~12" + suffix]
    assert bob.presence.display_nick(ann.key, "zoe") == "zoe"
    bob.feed(MemberForgotten(ann.name))
    assert bob.nicks == "zoe@b"


@pytest.mark.parametrize(
    ("steps", "listed"),
    [
        ("alive dead dead", "bob@b?"),
        ("alive dead dead dead", ""),
        ("alive dead dead dead alive", "bob@b"),
        # The timer of the first grace period has no effect.
        ("alive dead alive dead dead", "bob@b?"),
        ("alive left", ""),
        ("dead", ""),  # The node died before we started.
    ],
)
def test_users_of_a_dead_node_stay_listed_for_the_grace_period(
    steps: str, listed: str
) -> None:
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    bob.feed(login("bob", LOBBY))
    for step in steps.split():
        ann.meet(bob, reachable=step == "alive", left=step == "left")
        ann.feed(after=10)
    assert ann.nicks == listed
    assert ann.presence.room_sizes() == ({LOBBY: 1} if step == "alive" else {})
    assert [user.here for user in ann.notifications(User)[-1:]] == [bool(listed)] * (
        "alive" in steps
    )


def test_leaving_node_logs_out_all_users_and_refuses_new_logins() -> None:
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    ann.feed(login("ann"), LeaveRequest())
    bob.meet(ann)
    ann.feed(login("eve"), SessionsChanged("ann"), after=2)
    assert (ann.nicks, bob.nicks, len(ann.published)) == ("", "", 2)


def test_users_survive_a_node_rename_but_not_a_key_change() -> None:
    ann, old, new = PresenceNode(), PresenceNode(BOB, "b"), PresenceNode(CARL, "b2")
    old.feed(login("zoe"))
    new.feed(login("zoe"), after=10)
    ann.meet(old)
    ann.feed(MemberIdentified(new.name, old.key, ADDRESS), MemberForgotten(old.name))
    assert ann.nicks == "zoe@b2"
    ann.meet(new)
    ann.receive_registers(old.published)
    assert [(user.nick, user.author) for user in ann.users()] == [("zoe", new.key)]


def test_nick_claim_survives_a_restart_until_the_next_logout() -> None:
    before, ann, bob = PresenceNode(), PresenceNode(), PresenceNode(BOB, "b")
    before.feed(login("zoe"))
    bob.feed(login("zoe"), after=5)
    ann.now = 10
    ann.receive_registers(before.published)
    assert [batch.last > before.published[0].last for batch in ann.published] == [True]
    for holder in ("zoe@a", "zoe@b"):
        ann.feed(login("zoe"), after=10)
        bob.meet(ann)
        assert bob.nicks.startswith(holder)
        ann.feed(SessionsChanged("zoe"), after=10)
        ann.receive_registers([ann.published[-2]])  # An outdated batch from a neighbor.


def test_register_overwritten_by_a_clone_is_rewritten_only_after_a_delay() -> None:
    """Two hosts with the same identity must not flood the network with updates."""
    ann, clone = PresenceNode(), PresenceNode()
    ann.feed(login("ann"))
    clone.feed(login("eve"), after=5)
    for first, other, overwrites in (
        (ann, clone, True),
        (clone, ann, True),
        (ann, clone, False),
    ):
        first.receive_registers(other.published)
        first.feed(after=2)
        assert (first.published[-1].last > other.published[-1].last) == overwrites
    ann.feed(after=13)
    assert ann.published[-1].last > clone.published[-1].last


def test_sender_without_a_login_is_listed_for_ten_minutes() -> None:
    ann = PresenceNode()
    for _ in range(2):
        ann.feed(say("hello", nick="cron"), after=100)
    ann.feed(after=599)
    assert [user.rooms for user in ann.users()] == [(LOBBY,)]
    assert ann.feed(after=1) and ann.users() == []


@pytest.mark.parametrize("account", ["cron", "c1"])
def test_login_replaces_an_anonymous_sender_with_the_same_nick(
    account: str,
) -> None:
    """
    A sender who is not logged in is listed as a user only temporarily.

    Once the user has logged in, sending a message neither changes their profile nor
    keeps them listed after they log out.
    """
    ann, hello = PresenceNode(), say("hello", nick="Cron")
    ann.feed(hello, login(account, nick="cron"), hello)
    ann.feed(after=700)
    (user,) = ann.users()
    assert (user.account, user.nick, user.rooms) == (account, "cron", ())
    assert ann.feed(hello, SessionsChanged(account)) and ann.users() == []


def test_reason_for_leaving_is_not_repeated_in_later_updates() -> None:
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    there, parted = login("ann", LOBBY), login("ann", reason="too loud")
    for step in (there, parted, there, SessionsChanged("ann", reason="bye\ud800")):
        ann.feed(step, after=2)
        bob.meet(ann)
    assert ann.notifications(User) == bob.notifications(User)
    assert [user.reason for user in bob.notifications(User)] == [
        None,
        "too loud",
        None,
        "bye?",
    ]


def test_user_who_never_sent_a_message_can_be_addressed_after_logout() -> None:
    ann, bob = PresenceNode(), PresenceNode(BOB, "b")
    bob.feed(say("hello"))
    ann.receive(bob.published[-1])
    for step in (login("Bar"), SessionsChanged("Bar")):
        bob.feed(step, after=2)
        ann.meet(bob)
        assert not ann.rejection("psst", room="@bar")
    ann.feed(MemberIdentified(NodeName("laptop"), bob.key, ADDRESS))
    assert not ann.rejection("psst", room="@laptop")


def test_five_hundred_users_of_one_node_are_visible_on_another() -> None:
    """
    A node accepts 500 logged-in users and rejects the 501st.

    A sender who was listed without logging in is evicted to make room.
    """
    ann, bob, hello = PresenceNode(), PresenceNode(BOB, "b"), say("hello", nick="cron")
    ann.feed(hello, *(login(f"u{number}", LOBBY) for number in range(501)), hello)
    with pytest.raises(RefusedError, match="500 users"):
        ann.presence.validate_session(Profile("x", "x"))
    ann.feed(after=1)
    bob.meet(ann)
    assert bob.presence.room_sizes() == {LOBBY: 500} and "cron" not in bob.nicks
    bob.feed(RegisterChanged(ann.published[-2].feed, None))
    assert bob.presence.room_sizes() == {LOBBY: 484}, (
        "the users of an evicted register must be unlisted"
    )
    with pytest.raises(ConfigError, match=r"max_local_users.*1024"):
        ChatConfig(max_local_users=1025)


def test_largest_valid_profile_fits_in_a_register_entry() -> None:
    """Otherwise, a node could accept a user whose profile it cannot publish."""
    ann, account, note = PresenceNode(), "a" * 128, "☃" * 66
    rooms = tuple(RoomName(f"#{n:02}" + "☃" * 60) for n in range(4))
    session = ann.presence.validate_session(
        Profile(account, "🦆" * 32, rooms, note, note, True)
    )
    ann.feed(login(account, LOBBY))
    ann.feed(SessionsChanged(account, [session], session.nick, "☃" * 500), after=2)
    assert len(ann.published[1].contents[0]) <= REGISTER_ENTRY_BYTES


@pytest.mark.parametrize(
    ("overrides", "reason"),
    [
        ({"nick": "ANN"}, "another user"),
        ({"nick": "two words"}, "no spaces"),
        ({"account": ""}, "cannot be empty"),
        ({"rooms": ["a,b"]}, "comma"),
        ({"rooms": [f"{n:060}" for n in range(20)]}, "too many rooms"),
        *(({note: "x" * 201}, "too long") for note in ("away", "real")),
    ],
)
def test_invalid_session_is_rejected(overrides: Any, reason: str) -> None:
    ann = PresenceNode()
    ann.feed(login("ann"))
    with pytest.raises(UsageError, match=reason):
        ann.presence.validate_session(
            Profile(**{"account": "eve", "nick": "eve"} | overrides)
        )


def test_malformed_register_entry_adds_no_users_to_the_roster() -> None:
    """A member can sign arbitrary bytes in its own registers."""
    ann, carl = PresenceNode(), Author(CARL, REGISTERS[0])
    ann.meet(PresenceNode(CARL, "c"))
    nested = b"\x81\xa1x" + b"\x91" * 2000
    invalid = Profile("c", "two words"), Profile("c\r\n", "c"), Profile("", "c")
    for body in (b"", b"\xc1", b"\x80", nested, *map(encode, invalid)):
        ann.receive_registers([carl.compose([Entry(1, 1, (), "user", body)])])
        assert ann.users() == []


NICKS = st.sampled_from(["bob", "Bob", "ann", ""])
PROFILES = st.builds(Profile, st.sampled_from("xy"), NICKS, claimed=st.integers(0, 2))


@given(st.lists(st.tuples(st.integers(0, 3), PROFILES), max_size=12), st.randoms())
def test_roster_is_the_same_for_any_arrival_order_and_has_unique_nicks(
    updates: list[tuple[int, Profile]], rng: Random
) -> None:
    writers = [Author(key, epoch) for key in (BOB, CARL) for epoch in REGISTERS[:2]]
    batches = [
        writers[n].compose([Entry(1, 1, (), "user", encode(profile))])
        for n, profile in updates
    ]
    first, other = PresenceNode(), PresenceNode()
    first.receive_registers(batches)
    for node in (first, other):
        node.meet(PresenceNode(BOB, "b"))
        node.meet(PresenceNode(CARL, "c"))
    other.receive_registers(rng.sample(batches, len(batches)))
    assert first.users() == other.users()
    nicks = [user.nick.casefold() for user in first.users()]
    plain = [nick for nick in nicks if "~" not in nick]
    assert sorted(plain) == sorted({nick.partition("~")[0] for nick in nicks})
