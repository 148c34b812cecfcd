"""
Who is logged in: what is told of the users here, what is shown of the others.
"""

from __future__ import annotations

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from msgspec.msgpack import encode

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import (
    Event,
    SessionClosed,
    SessionOpened,
    StoredChat,
    User,
    UserChanged,
)
from gossipchat.chat.machine import Chat
from gossipchat.chat.messages import AuthorIntroduction
from gossipchat.chat.presence import (
    GraceOver,
    LingerOver,
    Profile,
    PublishDue,
)
from gossipchat.effects import (
    LeaveAsked,
    MemberForgotten,
    MemberNamed,
    Notify,
    Publish,
    RegisterChanged,
    StartTimer,
    TimerFired,
)
from gossipchat.errors import ConfigError, Refused, UsageError
from gossipchat.log.entry import Entry
from gossipchat.log.feed import REGISTER_ENTRY_BYTES, REGISTERS, Author
from gossipchat.log.run import Run
from gossipchat.types import AuthorKey, NodeName, RoomName
from tests.pure.chat.builders import (
    ANN,
    BOB,
    CARL,
    HERE,
    Log,
    at,
    key_of,
    say,
)

LOBBY = RoomName("#lobby")


class Place:
    """A node's presence, what it has posted, and what it holds of others."""

    def __init__(self, key: Ed25519PrivateKey = ANN, name: str = "a") -> None:
        self.held: dict[AuthorKey, dict[int, Run]] = {}
        opening = AuthorIntroduction(name, None, "test")
        log = Log(registers_of=lambda author: (*self.held.get(author, {}).values(),))
        self.chat = Chat(
            Author(key, 7), opening, ChatConfig(), StoredChat(), bytes, log=log
        )
        self.presence = self.chat.presence
        self.name = NodeName(name)
        self.key = key_of(key)
        self.posted: list[Run] = []
        self.changes: list[User] = []
        self.timers: list[StartTimer] = []

    def feed(self, event: Event, seconds: float = 0.0) -> None:
        for effect in self.chat.handle(event, at(seconds)):
            match effect:
                case Publish(register):
                    self.posted.append(register)
                case Notify(UserChanged(user)):
                    self.changes.append(user)
                case StartTimer():
                    self.timers.append(effect)

    def login(self, nick: str, *rooms: str, away: str | None = None) -> None:
        names = tuple(RoomName(room) for room in rooms)
        self.feed(SessionOpened(nick, nick, nick, names, away))

    def meets(self, other: Place, seconds: float = 0.0, **standing: bool) -> None:
        """*other* is a member, and all that it has posted comes."""
        self.hears(other.posted, seconds)
        self.feed(MemberNamed(other.name, other.key, HERE, **standing), seconds)

    def hears(self, registers: list[Run], seconds: float = 0.0) -> None:
        for register in registers:
            held = self.held.setdefault(register.feed.author, {})
            if register.last >= held.get(register.feed.epoch, register).last:
                held[register.feed.epoch] = register
                self.feed(RegisterChanged(register.feed, register), seconds)

    @property
    def nicks(self) -> list[tuple[str, str]]:
        return [(user.nick, user.node) for user in self.presence.users()]


def test_who_logs_in_is_told_to_all() -> None:
    """With rooms and why they are away; and is listed here."""
    ann, bob = Place(), Place(BOB, "b")
    ann.login("ann", "#lobby", away="tea")
    bob.meets(ann)
    (user,) = bob.presence.users()
    assert (user.nick, user.node, user.rooms) == ("ann", "a", (LOBBY,))
    assert (user.away, user.reachable) == ("tea", True)
    assert ann.presence.users() == [user]
    assert bob.presence.counts() == {LOBBY: 1}


def test_one_batch_a_second_tells_the_last_of_each() -> None:
    """However often a user comes and goes; who looks at their own node sees it all."""
    ann = Place()
    ann.login("ann")
    ann.login("ann", "#lobby")
    ann.login("eve")
    assert len(ann.posted) == 1
    assert [(user.nick, user.rooms) for user in ann.presence.users()] == [
        ("ann", (LOBBY,)),
        ("eve", ()),
    ]
    assert len(ann.changes) == 3
    assert [timer.key for timer in ann.timers] == [PublishDue()]
    ann.feed(TimerFired(PublishDue()), 1.0)
    assert [register.count for register in ann.posted] == [1, 2]


def test_two_sessions_are_one_user() -> None:
    """In the rooms of both, away when both are, here until both have ended."""
    ann = Place()
    ann.feed(SessionOpened(1, "ann", "ann", (LOBBY,), "tea"))
    ann.feed(SessionOpened(2, "ann", "ann", (RoomName("#garden"),)), 2)
    (user,) = ann.presence.users()
    assert (user.rooms, user.away) == (("#garden", "#lobby"), None)
    ann.feed(SessionClosed(2), 4)
    assert ann.presence.users()[0].away == "tea"
    ann.feed(SessionClosed(1), 6)
    assert ann.presence.users() == []


def test_of_two_claims_the_earlier_keeps_the_nick_and_nobody_is_killed() -> None:
    """On both sides alike."""
    ann, bob = Place(), Place(BOB, "b")
    ann.login("Zoe")
    bob.feed(SessionOpened(1, "zoe", "zoe"), 1.0)
    ann.meets(bob)
    bob.meets(ann)
    mark = key_of(BOB).hex()[:4]
    assert ann.nicks == bob.nicks == [("Zoe", "a"), (f"zoe~{mark}", "b")]
    for place in (ann, bob):
        assert place.presence.shown_nick(key_of(ANN), "zoe") == "zoe"
        assert place.presence.shown_nick(key_of(BOB), "zoe") == f"zoe~{mark}"
        assert place.presence.shown_nick(key_of(BOB), "bob") == "bob"


def test_a_nick_that_looks_like_a_mark_is_marked() -> None:
    """Or anyone could look like the loser of a clash."""
    ann = Place()
    mark = key_of(ANN).hex()[:4]
    assert ann.presence.shown_nick(key_of(ANN), "bob~1234") == f"bob~1234~{mark}"


def test_users_of_a_dead_node_leave_after_the_grace_and_come_back_with_it() -> None:
    """Unreachable first."""
    ann, bob = Place(), Place(BOB, "b")
    bob.login("bob", "#lobby")
    ann.meets(bob)
    ann.meets(bob, 10.0, reachable=False)
    assert [user.reachable for user in ann.presence.users()] == [False]
    assert ann.presence.counts() == {}
    assert ann.timers[-1] == StartTimer(GraceOver(bob.key, 10.0), 30.0)
    ann.feed(TimerFired(GraceOver(bob.key, 10.0)), 40.0)
    assert ann.presence.users() == []
    assert not ann.changes[-1].here
    ann.meets(bob, 50.0)
    assert ann.nicks == [("bob", "b")]


def test_a_short_cut_is_no_netsplit() -> None:
    """The grace of an earlier death finds nothing to do."""
    ann, bob = Place(), Place(BOB, "b")
    bob.login("bob")
    for seconds, reachable in ((0, True), (10, False), (20, True), (30, False)):
        ann.meets(bob, seconds, reachable=reachable)
    ann.feed(TimerFired(GraceOver(bob.key, 10)), 40)
    assert ann.nicks == [("bob", "b")]


def test_who_leaves_the_cluster_logs_all_out() -> None:
    """At once; nobody comes after that."""
    ann, bob = Place(), Place(BOB, "b")
    ann.login("ann")
    ann.feed(LeaveAsked())
    bob.meets(ann)
    assert bob.presence.users() == []
    ann.login("eve")
    ann.feed(SessionClosed("ann"))  # its connection ends after that
    ann.feed(SessionClosed("eve"))
    assert len(ann.posted) == 2


def test_a_member_that_is_forgotten_loses_its_users_and_their_nicks() -> None:
    """Until then a dead node's claims stand."""
    ann, bob = Place(), Place(BOB, "b")
    bob.login("zoe")
    ann.feed(SessionOpened(1, "zoe", "zoe"), 1.0)
    ann.meets(bob)
    assert ann.nicks[1] == (f"zoe~{key_of(ANN).hex()[:4]}", "a")
    ann.feed(MemberForgotten(bob.name))
    assert ann.nicks == [("zoe", "a")]


def test_a_reinstalled_machine_s_users_have_their_nicks_again() -> None:
    """It has another key; nobody is at the old one."""
    ann, old, new = Place(), Place(BOB, "b"), Place(CARL, "b")
    old.login("zoe")
    ann.meets(old)
    new.feed(SessionOpened(1, "zoe", "zoe"), 10)
    ann.meets(new)
    assert [(user.nick, user.author) for user in ann.presence.users()] == [
        ("zoe", new.key)
    ]
    ann.hears(old.posted)
    assert ann.nicks == [("zoe", "b")]


def test_what_an_earlier_life_told_is_made_void() -> None:
    """Though nobody is logged in now; a claim of that life is kept."""
    before, after = Place(), Place()
    before.login("zoe")
    after.hears(before.posted, 60.0)
    (void,) = after.posted
    assert void.last > before.posted[0].last
    bob = Place(BOB, "b")
    bob.feed(SessionOpened(1, "zoe", "zoe"), 30.0)
    after.feed(SessionOpened(1, "zoe", "zoe"), 70.0)
    bob.meets(after)
    assert bob.nicks[0] == ("zoe", "a")


def test_a_claim_of_before_the_start_ends_with_the_next_logout() -> None:
    before, ann, bob = Place(), Place(), Place(BOB, "b")
    before.login("zoe")
    ann.hears(before.posted, 10)
    ann.feed(SessionOpened(1, "zoe", "zoe"), 20)
    ann.feed(SessionClosed(1), 30)
    late = ann.posted[-2]  # from a neighbour that is behind
    ann.feed(RegisterChanged(late.feed, late), 31)
    bob.feed(SessionOpened(1, "zoe", "zoe"), 40)
    ann.feed(SessionOpened(1, "zoe", "zoe"), 50)
    bob.meets(ann)
    assert bob.nicks[0] == ("zoe", "b")


def test_users_of_a_node_that_died_before_our_start_are_not_listed() -> None:
    ann, bob = Place(), Place(BOB, "b")
    bob.login("bob")
    ann.meets(bob, reachable=False)
    assert ann.changes == []


def test_a_twin_is_outdone_now_and_then_only() -> None:
    """Two machines with one identity must not keep the network busy."""
    ann, twin = Place(), Place()
    ann.login("ann")
    twin.feed(SessionOpened(1, "eve", "eve"), 5.0)
    ann.hears(twin.posted, 6.0)
    assert ann.posted[-1].last > twin.posted[-1].last
    twin.hears(ann.posted, 7.0)
    count = len(ann.posted)
    ann.hears(twin.posted, 8.0)
    assert len(ann.posted) == count
    ann.feed(TimerFired(ann.timers[-1].key), 8.0 + ann.timers[-1].delay)
    assert ann.posted[-1].last > twin.posted[-1].last


def test_who_speaks_is_there_for_a_while() -> None:
    """Scripts need not log in."""
    ann = Place()
    ann.feed(say("hello", nick="cron"))
    assert ann.presence.users()[0].rooms == (LOBBY,)
    linger = ann.timers[0]
    assert isinstance(linger.key, LingerOver)
    assert linger.delay == 600
    ann.feed(say("hello", nick="cron"), 100)
    ann.feed(TimerFired(linger.key), 600)
    assert ann.timers[-1] == StartTimer(linger.key, 100)
    ann.feed(TimerFired(linger.key), 700)
    assert ann.presence.users() == []


def test_who_is_logged_in_stays_as_they_are_when_they_speak() -> None:
    """Away, in the rooms that they joined; and gone when they log out."""
    ann = Place()
    ann.login("ann", away="tea")
    before = ann.presence.users()
    ann.feed(say("hello", nick="Ann"), 5.0)
    assert ann.presence.users() == before
    ann.feed(SessionClosed("ann"), 10.0)
    assert ann.presence.users() == []


def test_who_only_spoke_makes_way_for_who_logs_in() -> None:
    """By that nick, from whatever account; and nobody lingers after that."""
    ann = Place()
    for account in ("cron", "c1"):
        ann.feed(say("hello", nick="cron"))
        ann.feed(SessionOpened(1, account, "cron"))
        (user,) = ann.presence.users()
        assert (user.account, user.rooms) == (account, ())
        ann.feed(SessionClosed(1))
        assert ann.presence.users() == []
    ann.feed(TimerFired(ann.timers[0].key), 600)
    assert ann.presence.users() == []


def test_what_people_tell_of_themselves_is_seen_elsewhere() -> None:
    """Real name, whether it is a program, and since when they are here."""
    ann, bob = Place(), Place(BOB, "b")
    ann.feed(SessionOpened(1, "ann", "ann", real="Ann\nLee"), 5.0)
    ann.feed(SessionOpened(2, "bot", "bot", bot=True), 6.5)
    bob.meets(ann)
    ann_there, bot = bob.presence.users()
    assert (ann_there.real, ann_there.bot) == ("Ann Lee", False)
    assert (bot.real, bot.bot, bot.since_ms) == ("", True, at(6.5).wall_ms)


def test_what_is_said_on_leaving_comes_with_that_change_alone() -> None:
    """Of a room, and of all; here and elsewhere."""
    ann, bob = Place(), Place(BOB, "b")
    ann.login("ann", "#lobby", "#garden")
    bob.meets(ann)
    ann.feed(SessionOpened("ann", "ann", "ann", (LOBBY,), reason="too loud"), 2)
    bob.meets(ann)
    ann.login("ann", "#lobby", away="tea")
    ann.feed(TimerFired(PublishDue()), 4)
    bob.meets(ann)
    ann.feed(SessionClosed("ann", "good night"), 6)
    bob.meets(ann)
    for place in (ann, bob):
        reasons = [(user.here, user.reason) for user in place.changes]
        assert reasons[-3:] == [(True, "too loud"), (True, None), (False, "good night")]


def test_who_never_spoke_can_be_written_to() -> None:
    """Whoever is listed; and who is gone, for it arrives when they are back."""
    ann, bob = Place(), Place(BOB, "b")
    opening = AuthorIntroduction("b", None, "test")
    ann.chat.directory.introduce(bob.key, opening, 1)
    ann.login("eve")
    assert ann.chat.directory.find(RoomName("@eve")) == ann.key
    bob.login("Bar")
    for _ in range(2):
        ann.meets(bob)
        assert ann.chat.directory.find(RoomName("@bar")) == bob.key
        bob.feed(SessionClosed("Bar"), 2)


def test_five_hundred_users_of_one_node_are_seen_by_another() -> None:
    """And one more is told why not; who only spoke makes way."""
    ann, bob = Place(), Place(BOB, "b")
    ann.feed(say("hello", nick="cron"))
    for number in range(500):
        session = SessionOpened(number, f"u{number}", f"user{number}", (LOBBY,))
        ann.feed(ann.presence.check(session))
    assert len(ann.presence.users()) == 500
    with pytest.raises(Refused, match="500 users"):
        ann.presence.check(SessionOpened(500, "x", "x"))
    ann.feed(TimerFired(PublishDue()), 1)
    bob.meets(ann)
    assert bob.presence.counts() == {LOBBY: 500}
    bob.feed(RegisterChanged(ann.posted[-2].feed, None))
    assert bob.presence.counts() == {LOBBY: 484}, "what had to make room is let go of"


def test_more_users_than_can_be_told_of_are_refused_at_the_start() -> None:
    with pytest.raises(ConfigError, match=r"max_local_users.*above 1024"):
        ChatConfig(max_local_users=1025)


def test_the_longest_that_can_be_told_of_a_user_fits() -> None:
    """Or a node could not tell of somebody whom it has let in."""
    ann = Place()
    note = "\N{SNOWMAN}" * 66
    rooms = tuple(RoomName(f"#{n:02}" + "\N{SNOWMAN}" * 60) for n in range(4))
    session = SessionOpened(
        *(1, "a" * 128, "\N{HOT PEPPER}" * 32, rooms, note, note, True)
    )
    ann.feed(ann.presence.check(session))
    ann.feed(SessionOpened(2, "a" * 128, "x", (), reason="\N{SNOWMAN}" * 500), 2)
    assert len(ann.posted[0].contents[0]) + 300 <= REGISTER_ENTRY_BYTES, "and a reason"


@pytest.mark.parametrize(
    ("session", "error"),
    [
        (SessionOpened(1, "eve", "ANN"), Refused),
        (SessionOpened(1, "eve", "two words"), UsageError),
        (SessionOpened(1, "", "eve"), UsageError),
        (SessionOpened(1, "eve", "eve", (RoomName("a,b"),)), UsageError),
        (SessionOpened(1, "eve", "eve", (), "x" * 201), UsageError),
        (SessionOpened(1, "eve", "eve", real="x" * 201), UsageError),
        (
            SessionOpened(
                1, "e", "eve", tuple(RoomName(f"{n:060}") for n in range(20))
            ),
            UsageError,
        ),
    ],
)
def test_what_cannot_be_told_is_refused(
    session: SessionOpened, error: type[Exception]
) -> None:
    """A sentence, before anything changes."""
    ann = Place()
    ann.login("ann")
    with pytest.raises(error):
        ann.presence.check(session)


def test_what_makes_no_sense_shows_nobody() -> None:
    """Any member may seal any bytes about its own users."""
    ann, carl = Place(), Author(CARL, REGISTERS[0])
    ann.feed(MemberNamed(NodeName("c"), key_of(CARL), HERE))
    nested = b"\x81\xa1x" + b"\x91" * 2000
    wrong = Profile("c", "two words"), Profile("c\r\n", "c"), Profile("", "c")
    for body in (b"", b"\xc1", b"\x80", nested, *map(encode, wrong)):
        ann.hears([carl.compose([Entry(1, 1, (), "user", body)])])
        assert ann.presence.users() == []


def test_a_node_with_another_name_outlives_the_one_of_before() -> None:
    """What is forgotten is the name, not whose it was."""
    ann, bob = Place(), Place(BOB, "b")
    bob.login("zoe")
    ann.meets(bob)
    bob.name = NodeName("b2")
    ann.meets(bob)
    ann.feed(MemberForgotten(NodeName("b")))
    assert ann.nicks == [("zoe", "b2")]
    ann.feed(MemberForgotten(NodeName("b2")))
    assert ann.nicks == []


profiles = st.builds(
    Profile,
    st.sampled_from("xy"),
    st.sampled_from(["bob", "Bob", "ann", ""]),
    st.integers(0, 2),
)


@given(st.lists(st.tuples(st.integers(0, 3), profiles), max_size=12), st.randoms())
def test_any_order_of_arrival_gives_one_view_and_each_nick_one_holder(
    told: list[tuple[int, Profile]], chance: Random
) -> None:
    writers = [Author(key, epoch) for key in (BOB, CARL) for epoch in REGISTERS[:2]]
    registers = [
        writers[n].compose([Entry(1, 1, (), "user", encode(profile))])
        for n, profile in told
    ]
    one, other = Place(), Place()
    one.hears(registers)
    for place in (one, other):
        place.meets(Place(BOB, "b"))
        place.meets(Place(CARL, "c"))
    other.hears(chance.sample(registers, len(registers)))
    assert one.presence.users() == other.presence.users()
    nicks = [nick.casefold() for nick, _ in one.nicks]
    plain = [nick for nick in nicks if "~" not in nick]
    assert sorted(plain) == sorted({nick.partition("~")[0] for nick in nicks})
