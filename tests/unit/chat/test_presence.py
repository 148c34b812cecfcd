"""Who is logged in: what is told of the users here, what is shown of the others."""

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
from tests.unit.chat.builders import ANN, BOB, CARL, HERE, LOBBY, World, at, login, say


class Place(World):
    """A node, and the registers of others that it holds."""

    def __init__(self, key: Any = ANN, name: str = "a") -> None:
        super().__init__(key, name=name, speaker_linger=600)
        self.presence, self.users = self.chat.presence, self.chat.presence.users

    def meets(self, other: World, **standing: bool) -> None:
        """*other* is a member, and all that it has posted comes."""
        self.hears([run for run in other.posted if run.feed.epoch in REGISTERS])
        self.feed(MemberIdentified(other.name, other.key, HERE, **standing))

    def hears(self, registers: list[Batch]) -> None:
        for run in registers:
            if run.last >= self.registers.get(run.feed, run).last:
                self.registers[run.feed] = run
                self.feed(RegisterChanged(run.feed, run))

    @property
    def nicks(self) -> str:
        """``nick@node`` of each; a ? marks who can't be reached."""
        return " ".join(f"{x.nick}@{x.node}" + "?"[x.reachable :] for x in self.users())


def test_sessions_are_one_user_of_whom_all_are_told() -> None:
    """In the rooms of both, away when both are, here until both have ended."""
    ann, bob = Place(), Place(BOB, "b")
    one = ann.presence.validate_session(
        Profile("ann", "ann", (LOBBY,), "tea", "Ann\nLee")
    )
    other = Profile("ann", "anna", (RoomName("#garden"),), bot=True)
    for sessions, nick in (([one, other], "anna"), ([one], ""), ([], "")):
        ann.feed(SessionsChanged("ann", sessions, nick), after=5)
        bob.meets(ann)
    assert ann.told(User) == bob.told(User) and bob.users() == []
    assert [(x.nick, x.rooms, x.away, x.bot) for x in bob.told(User) if x.here] == [
        ("anna", ("#garden", LOBBY), None, True),
        ("anna", (LOBBY,), "tea", False),
    ]
    assert {(x.real, x.since_ms) for x in bob.told(User)} == {("Ann Lee", at(5)[1])}


def test_others_are_told_once_a_second_what_is_seen_here_at_once() -> None:
    ann = Place()
    ann.feed(login("ann"), login("ann", LOBBY), login("eve"))
    assert (len(ann.posted), len(ann.told(User)), ann.nicks) == (1, 3, "ann@a eve@a")
    ann.feed(after=1)
    assert [register.count for register in ann.posted] == [1, 2]


def test_the_earlier_claim_keeps_the_nick_until_its_node_is_forgotten() -> None:
    """A nick that looks like that of the loser is marked, too."""
    ann, bob = Place(), Place(BOB, "b")
    ann.feed(login("Zoe"))
    bob.feed(login("zoe"), after=1)
    ann.meets(bob)
    bob.meets(ann)
    mark = "~" + bob.key.hex()[:4]
    assert ann.nicks == bob.nicks == f"Zoe@a zoe{mark}@b"
    shown = [
        ann.presence.display_nick(bob.key, one) for one in ("zoe", "bob", "bob~12")
    ]
    assert shown == ["zoe" + mark, "bob", "bob~12" + mark]
    assert bob.presence.display_nick(ann.key, "zoe") == "zoe"
    bob.feed(MemberForgotten(ann.name))
    assert bob.nicks == "zoe@b"


@pytest.mark.parametrize(
    ("steps", "listed"),
    [
        ("alive dead dead", "bob@b?"),
        ("alive dead dead dead", ""),
        ("alive dead dead dead alive", "bob@b"),
        ("alive dead alive dead dead", "bob@b?"),  # the first grace finds nothing to do
        ("alive left", ""),
        ("dead", ""),  # before our start
    ],
)
def test_users_of_a_dead_node_are_listed_for_a_while(steps: str, listed: str) -> None:
    ann, bob = Place(), Place(BOB, "b")
    bob.feed(login("bob", LOBBY))
    for step in steps.split():
        ann.meets(bob, reachable=step == "alive", left=step == "left")
        ann.feed(after=10)
    assert ann.nicks == listed
    assert ann.presence.room_sizes() == ({LOBBY: 1} if step == "alive" else {})
    assert [x.here for x in ann.told(User)[-1:]] == [bool(listed)] * ("alive" in steps)


def test_who_leaves_the_cluster_logs_all_out_at_once_and_for_good() -> None:
    ann, bob = Place(), Place(BOB, "b")
    ann.feed(login("ann"), LeaveRequest())
    bob.meets(ann)
    ann.feed(login("eve"), SessionsChanged("ann"), after=2)
    assert (ann.nicks, bob.nicks, len(ann.posted)) == ("", "", 2)


def test_users_stay_when_their_node_has_a_new_name_but_not_a_new_key() -> None:
    ann, old, new = Place(), Place(BOB, "b"), Place(CARL, "b2")
    old.feed(login("zoe"))
    new.feed(login("zoe"), after=10)
    ann.meets(old)
    ann.feed(MemberIdentified(new.name, old.key, HERE), MemberForgotten(old.name))
    assert ann.nicks == "zoe@b2"
    ann.meets(new)
    ann.hears(old.posted)
    assert [(user.nick, user.author) for user in ann.users()] == [("zoe", new.key)]


def test_of_an_earlier_life_only_the_claim_is_kept_until_the_next_logout() -> None:
    before, ann, bob = Place(), Place(), Place(BOB, "b")
    before.feed(login("zoe"))
    bob.feed(login("zoe"), after=5)
    ann.now = 10
    ann.hears(before.posted)
    assert [void.last > before.posted[0].last for void in ann.posted] == [True]
    for holder in ("zoe@a", "zoe@b"):
        ann.feed(login("zoe"), after=10)
        bob.meets(ann)
        assert bob.nicks.startswith(holder)
        ann.feed(SessionsChanged("zoe"), after=10)
        ann.hears([ann.posted[-2]])  # from a neighbour that is behind


def test_a_twin_is_outdone_now_and_then_only() -> None:
    """Two machines with one identity must not keep the network busy."""
    ann, twin = Place(), Place()
    ann.feed(login("ann"))
    twin.feed(login("eve"), after=5)
    for one, other, outdoes in (ann, twin, True), (twin, ann, True), (ann, twin, False):
        one.hears(other.posted)
        one.feed(after=2)
        assert (one.posted[-1].last > other.posted[-1].last) == outdoes
    ann.feed(after=13)
    assert ann.posted[-1].last > twin.posted[-1].last


def test_who_speaks_without_a_login_is_there_for_ten_minutes() -> None:
    ann = Place()
    for _ in range(2):
        ann.feed(say("hello", nick="cron"), after=100)
    ann.feed(after=599)
    assert [user.rooms for user in ann.users()] == [(LOBBY,)]
    assert ann.feed(after=1) and ann.users() == []


@pytest.mark.parametrize("account", ["cron", "c1"])
def test_who_only_spoke_makes_way_for_who_logs_in(account: str) -> None:
    """Who is logged in stays as they are when they speak, and does not linger."""
    ann, hello = Place(), say("hello", nick="Cron")
    ann.feed(hello, login(account, nick="cron"), hello)
    ann.feed(after=700)
    (user,) = ann.users()
    assert (user.account, user.nick, user.rooms) == (account, "cron", ())
    assert ann.feed(hello, SessionsChanged(account)) and ann.users() == []


def test_what_is_said_on_leaving_comes_with_that_change_alone() -> None:
    ann, bob = Place(), Place(BOB, "b")
    there, parted = login("ann", LOBBY), login("ann", reason="too loud")
    for step in (there, parted, there, SessionsChanged("ann", reason="bye\ud800")):
        ann.feed(step, after=2)
        bob.meets(ann)
    assert ann.told(User) == bob.told(User)
    assert [x.reason for x in bob.told(User)] == [None, "too loud", None, "bye?"]


def test_who_never_spoke_can_be_written_to_even_when_they_are_gone() -> None:
    ann, bob = Place(), Place(BOB, "b")
    bob.feed(say("hello"))
    ann.bring(bob.posted[-1])
    for step in (login("Bar"), SessionsChanged("Bar")):
        bob.feed(step, after=2)
        ann.meets(bob)
        assert not ann.refuses("psst", room="@bar")
    ann.feed(MemberIdentified(NodeName("laptop"), bob.key, HERE))
    assert not ann.refuses("psst", room="@laptop")


def test_five_hundred_users_of_one_node_are_seen_by_another() -> None:
    """And one more is told why not; who only spoke makes way."""
    ann, bob, hello = Place(), Place(BOB, "b"), say("hello", nick="cron")
    ann.feed(hello, *(login(f"u{number}", LOBBY) for number in range(501)), hello)
    with pytest.raises(RefusedError, match="500 users"):
        ann.presence.validate_session(Profile("x", "x"))
    ann.feed(after=1)
    bob.meets(ann)
    assert bob.presence.room_sizes() == {LOBBY: 500} and "cron" not in bob.nicks
    bob.feed(RegisterChanged(ann.posted[-2].feed, None))
    assert bob.presence.room_sizes() == {LOBBY: 484}, (
        "what had to make room is let go of"
    )
    with pytest.raises(ConfigError, match=r"max_local_users.*1024"):
        ChatConfig(max_local_users=1025)


def test_the_longest_that_can_be_told_of_a_user_fits() -> None:
    """Or a node could not tell of somebody whom it has let in."""
    ann, account, note = Place(), "a" * 128, "☃" * 66
    rooms = tuple(RoomName(f"#{n:02}" + "☃" * 60) for n in range(4))
    session = ann.presence.validate_session(
        Profile(account, "🦆" * 32, rooms, note, note, True)
    )
    ann.feed(login(account, LOBBY))
    ann.feed(SessionsChanged(account, [session], session.nick, "☃" * 500), after=2)
    assert len(ann.posted[1].contents[0]) <= REGISTER_ENTRY_BYTES


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"nick": "ANN"}, "another user"),
        ({"nick": "two words"}, "no spaces"),
        ({"account": ""}, "cannot be empty"),
        ({"rooms": ["a,b"]}, "comma"),
        ({"rooms": [f"{n:060}" for n in range(20)]}, "too many rooms"),
        *(({note: "x" * 201}, "too long") for note in ("away", "real")),
    ],
)
def test_what_cannot_be_told_is_refused(wrong: Any, why: str) -> None:
    ann = Place()
    ann.feed(login("ann"))
    with pytest.raises(UsageError, match=why):
        ann.presence.validate_session(
            Profile(**{"account": "eve", "nick": "eve"} | wrong)
        )


def test_what_makes_no_sense_shows_nobody() -> None:
    """Any member may seal any bytes about its own users."""
    ann, carl = Place(), Author(CARL, REGISTERS[0])
    ann.meets(Place(CARL, "c"))
    nested = b"\x81\xa1x" + b"\x91" * 2000
    wrong = Profile("c", "two words"), Profile("c\r\n", "c"), Profile("", "c")
    for body in (b"", b"\xc1", b"\x80", nested, *map(encode, wrong)):
        ann.hears([carl.compose([Entry(1, 1, (), "user", body)])])
        assert ann.users() == []


NICKS = st.sampled_from(["bob", "Bob", "ann", ""])
PROFILES = st.builds(Profile, st.sampled_from("xy"), NICKS, claimed=st.integers(0, 2))


@given(st.lists(st.tuples(st.integers(0, 3), PROFILES), max_size=12), st.randoms())
def test_any_order_of_arrival_gives_one_view_and_each_nick_one_holder(
    told: list[tuple[int, Profile]], chance: Random
) -> None:
    writers = [Author(key, epoch) for key in (BOB, CARL) for epoch in REGISTERS[:2]]
    runs = [writers[n].compose([Entry(1, 1, (), "user", encode(it))]) for n, it in told]
    one, other = Place(), Place()
    one.hears(runs)
    for place in (one, other):
        place.meets(Place(BOB, "b"))
        place.meets(Place(CARL, "c"))
    other.hears(chance.sample(runs, len(runs)))
    assert one.users() == other.users()
    nicks = [user.nick.casefold() for user in one.users()]
    plain = [nick for nick in nicks if "~" not in nick]
    assert sorted(plain) == sorted({nick.partition("~")[0] for nick in nicks})
