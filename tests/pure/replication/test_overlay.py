"""
Whom to link.
"""

from __future__ import annotations

from random import Random

import pytest

from gossipchat.effects import MemberNamed, StartTimer
from gossipchat.log.ranges import span
from gossipchat.replication import events as happened
from gossipchat.replication.config import MAX_PAIRS, ReplicationConfig
from gossipchat.replication.events import Dial, LinkOpened
from gossipchat.replication.overlay import (
    IN_TALK,
    MAX_ASKED_BACK,
    AntiEntropy,
    Effects,
    LookDue,
    Overlay,
    RedialDue,
)
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.datagrams import (
    DatagramReceived,
    DialBack,
    DigestTold,
    SendDatagram,
)
from tests.pure.replication.builders import (
    HERE,
    ME,
    Machine,
    feed_of,
    holdings_with,
    key,
    some_runs,
)


class Ring:
    """An overlay of ME (key 100), and what it wants."""

    def __init__(self, *members: int, seed: int = 1) -> None:
        self.overlay = Overlay(ME, ReplicationConfig(), Random(seed))
        self.dials: list[AuthorKey] = []
        self.timers: list[StartTimer] = []
        for number in members:
            self.do(self.overlay.member_up(key(number), HERE))

    def do(self, effects: Effects) -> list[AuthorKey]:
        """Note *effects*; returns whom they dial."""
        dials = [effect.peer for effect in effects if isinstance(effect, Dial)]
        self.dials += dials
        self.timers += [each for each in effects if isinstance(each, StartTimer)]
        return dials

    def fire(self, most: int = 100) -> list[AuthorKey]:
        """Let the timers fire that run, and theirs; returns whom they dial."""
        dials = []
        while self.timers and most:
            most -= 1
            match self.timers.pop(0).key:
                case LookDue():
                    dials += self.do(self.overlay.look_due())
                case RedialDue() as due:
                    dials += self.do(self.overlay.redial_due(due))
        return dials

    def link_all_dialled(self) -> None:
        for peer in self.dials:
            self.overlay.linked(peer, dialled=True)


def test_up_to_five_members_dial_everyone() -> None:
    """Larger keys at once, smaller ones after they had their time to dial."""
    ring = Ring(50, 60, 150, 160)
    assert ring.do(ring.overlay.look_due()) == [key(150), key(160)]
    ring.timers = [timer for timer in ring.timers if timer.key != LookDue()]
    assert {timer.key.peer for timer in ring.timers} == {  # type: ignore[attr-defined]
        *(key(50), key(60))
    }
    assert all(0.7 < timer.delay < 1.3 for timer in ring.timers)
    ring.overlay.linked(key(50), dialled=False)
    assert ring.fire() == [key(60)]


def test_beyond_five_the_ring_successor_and_some_others_are_dialled() -> None:
    """The next larger key first; about log2 n in all."""
    ring = Ring(*range(10, 40), 110, 120)
    ring.fire()
    assert ring.dials[0] == key(110)
    assert len(ring.dials) == len(set(ring.dials)) == 6
    assert not ring.fire()


def test_behind_the_largest_key_comes_the_smallest() -> None:
    """The ring is closed."""
    ring = Ring(*range(10, 30))
    ring.fire()
    assert ring.dials[0] == key(10)


def test_links_that_others_dialled_count() -> None:
    """Each serves both."""
    ring = Ring(*range(10, 40), 110)
    for number in range(10, 15):
        ring.overlay.linked(key(number), dialled=False)
    assert ring.fire() == [key(110)]


def test_members_of_one_answer_are_not_dialled_in_its_order() -> None:
    """A joiner hears of all at once; not everybody may link to the first."""
    first = [Ring(*range(10, 60), seed=seed) for seed in range(20)]
    chosen = {peer for ring in first for peer in ring.fire()}
    assert not any(ring.timers for ring in first)
    assert len(chosen) > 25


def test_failed_dials_are_repeated_ever_less_often() -> None:
    """0.2 s doubling to 10 s, give or take a quarter."""
    ring = Ring(150)
    ring.fire()
    delays = []
    for _ in range(9):
        ring.do(ring.overlay.dial_failed(key(150)))
        delays.append(ring.timers[-1].delay)
        assert ring.fire() == [key(150)]
    for delay, wait in zip(
        delays, [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 10], strict=True
    ):
        assert 0.75 * wait <= delay <= 1.25 * wait


def test_news_of_a_member_end_its_rest() -> None:
    """It lives again, or elsewhere: dialled at once, and patiently again."""
    ring = Ring(150)
    ring.fire()
    for _ in range(5):
        ring.do(ring.overlay.dial_failed(key(150)))
        ring.fire()
    ring.do(ring.overlay.dial_failed(key(150)))
    late = ring.timers.pop()
    ring.do(ring.overlay.member_up(key(150), HERE))
    assert ring.fire() == [key(150)]
    ring.timers.append(late)
    assert ring.fire() == []
    ring.do(ring.overlay.dial_failed(key(150)))
    assert ring.timers[-1].delay < 0.3


def test_while_many_dials_fail_the_rest_of_the_cluster_is_left_alone() -> None:
    """It is rather we who are cut off."""
    ring = Ring(*range(1, 99))
    ring.fire()
    dialled = list(ring.dials)
    for peer in dialled:
        ring.do(ring.overlay.dial_failed(peer))
    before = len(ring.dials)
    ring.do(ring.overlay.look_due())
    assert len(ring.dials) - before <= 1
    assert len(ring.dials) < 20


def test_a_broken_link_is_redialled_or_replaced_at_once() -> None:
    """The link is gone, the member is thought to live."""
    small = Ring(150)
    small.fire()
    small.link_all_dialled()
    assert small.do(small.overlay.unlinked(key(150), None, 60.0)) == [key(150)]
    large = Ring(*range(10, 40))
    large.fire()
    large.link_all_dialled()
    assert len(large.do(large.overlay.unlinked(large.dials[3], None, 60.0))) == 1


def test_a_link_that_breaks_at_once_again_and_again_is_not_dialled_in_a_circle() -> (
    None
):
    """It counts as a failed dial."""
    ring = Ring(150)
    ring.fire()
    for wait in (0.2, 0.4, 0.8):
        ring.overlay.linked(key(150), dialled=True)
        assert ring.do(ring.overlay.unlinked(key(150), None, 0.01)) == []
        assert 0.75 * wait <= ring.timers[-1].delay <= 1.25 * wait
        assert ring.fire() == [key(150)]


@pytest.mark.parametrize("reason", ["full", "key", "bad run"])
def test_who_refuses_us_is_left_alone_for_long(reason: str) -> None:
    """And another one is tried."""
    ring = Ring(*range(10, 40))
    ring.fire()
    ring.link_all_dialled()
    refuser = ring.dials[2]
    (another,) = ring.do(ring.overlay.unlinked(refuser, reason, 0.01))
    assert another != refuser
    assert ring.timers[0].delay > 7


def test_who_leaves_is_not_dialled_until_it_is_up_again() -> None:
    """Its CLOSE may be faster than the news of membership."""
    ring = Ring(150)
    ring.fire()
    ring.link_all_dialled()
    assert ring.do(ring.overlay.unlinked(key(150), "leaving", 60.0)) == []
    assert not ring.timers
    ring.do(ring.overlay.member_up(key(150), HERE))
    assert ring.fire() == [key(150)]


def test_the_dead_are_not_dialled() -> None:
    """Neither now nor when a timer fires; another takes the place."""
    ring = Ring(110, *range(10, 20))
    ring.fire()
    ring.do(ring.overlay.dial_failed(key(110)))
    ring.do(ring.overlay.member_down(key(110)))
    ring.fire()
    assert ring.dials.count(key(110)) == 1
    assert key(10) in ring.dials  # now the successor


def test_nobody_is_dialled_twice_at_a_time() -> None:
    """Whatever is heard meanwhile."""
    ring = Ring(150, 160)
    ring.fire()
    ring.do(ring.overlay.member_up(key(150), HERE))
    ring.fire()
    ring.overlay.linked(key(150), dialled=False)  # it was faster
    ring.do(ring.overlay.unlinked(key(150), None, 60.0))
    assert sorted(ring.dials) == [key(150), key(160)]
    ring.do(ring.overlay.dial_failed(key(150)))
    assert ring.fire() == [key(150)]


def test_inbound_links_are_bounded_but_not_between_the_first_five() -> None:
    """Twice the target and four."""
    large = Ring(*range(10, 40)).overlay
    assert large.has_room_for(key(10), inbound=13)
    assert not large.has_room_for(key(10), inbound=14)
    small = Ring(150, 160).overlay
    assert small.has_room_for(key(150), inbound=1000)
    assert small.has_room_for(key(9), inbound=9)
    assert not small.has_room_for(key(9), inbound=10)


def test_who_leaves_dials_nobody() -> None:
    """Whatever timers still fire."""
    ring = Ring(150)
    ring.overlay.leaving = True
    assert ring.fire() == []
    ring.do(ring.overlay.member_up(key(160), HERE))
    assert ring.fire() == []


def test_links_of_too_many_are_spared_one_by_one() -> None:
    """Only those we dialled, and never the successor's."""
    ring = Ring(*range(10, 40), 110)
    for number in (110, 10, 11, 12):
        ring.overlay.linked(key(number), dialled=True)
    for number in (20, 21, 22):
        ring.overlay.linked(key(number), dialled=False)
    assert ring.overlay.spare() is None
    ring.overlay.linked(key(23), dialled=False)
    assert ring.overlay.spare() in (key(10), key(11), key(12))


def test_members_that_were_never_heard_get_the_places_of_a_small_cluster() -> None:
    """Whoever has the cluster key makes up as many as there are places."""
    machine = Machine()
    made_up = range(101, 250)
    machine.up(1, *made_up)
    for number in made_up:
        machine.feed(LinkOpened(number, key(number), dialled=False))
    assert len(machine.core.links()) == ReplicationConfig().inbound_for(1)


def test_who_has_spoken_here_first_takes_the_place_of_a_later_one() -> None:
    """Members that are made up can say something as well, but only later."""
    machine = Machine.linked(1)
    known, *made_up = (some_runs(number, 1)[0] for number in range(1, 50))
    machine.hear_runs(1, known, *made_up)
    for run in (known, *made_up):
        machine.feed(MemberNamed(NodeName("n"), run.feed.author, HERE))
    for link, run in enumerate(made_up, 2):
        machine.feed(LinkOpened(link, run.feed.author, dialled=False))
    held = len(machine.core.links())
    assert held < len(made_up)
    machine.feed(LinkOpened(99, known.feed.author, dialled=False))
    assert known.feed.author in machine.core.links()
    assert len(machine.core.links()) == held


# --- The state of links, and which of two between a pair stays.


FEED = feed_of(1)
SETTLED = 5.0


def stays(peer: AuthorKey, dialled: dict[int, bool], apart: float = 0.0) -> int:
    """Which of the links to *peer* stays, that open in the order of *dialled*."""
    machine = Machine()
    for link, by_us in dialled.items():
        machine.feed(LinkOpened(link, peer, by_us))
        machine.now += apart
    (kept,) = filter(machine.core.peer_on, dialled)
    return kept


@pytest.mark.parametrize(
    ("first_dialled", "second_dialled", "same_order"),
    [
        (True, False, True),
        (True, False, False),
        (False, True, True),
        (False, True, False),
        (True, True, True),  # a side dials again only when its first dial is over
        (False, False, True),
    ],
)
def test_both_sides_keep_the_same_of_two_links(
    first_dialled: bool, second_dialled: bool, same_order: bool
) -> None:
    """The one the smaller key dialled; of two that one side dialled the newer."""
    dialled = {1: first_dialled, 2: second_dialled}  # by the smaller key
    kept = []
    for peer, mine in ((key(200), True), (key(3), False)):
        order = (1, 2) if same_order or mine else (2, 1)
        kept.append(stays(peer, {link: dialled[link] == mine for link in order}))
    assert kept[0] == kept[1]
    if first_dialled != second_dialled:
        assert dialled[kept[0]]


@pytest.mark.parametrize("dialled", [True, False])
def test_a_link_that_comes_long_after_replaces_the_old_one(dialled: bool) -> None:
    """Its peer has lost that, or is two: a copy of it must not be shut out for good."""
    for peer in (key(200), key(3)):
        assert stays(peer, {1: not dialled, 2: dialled}, SETTLED) == 2


def test_of_one_log_so_many_ranges_are_remembered() -> None:
    """Told, or left by what is taken back: what is forgotten is only sent again."""
    link = Machine.linked(1).core.state.links[1]
    for number in range(1, 1000, 2):
        link.learn(FEED, span(number, number))
    assert len(link.knows(FEED).bounds) <= MAX_PAIRS
    link.learn(FEED, span(1, 9999))
    for number in range(2, 1000, 2):
        link.unlearn(FEED, span(number, number))
    assert link.ranges == len(link.knows(FEED).bounds) <= MAX_PAIRS


def test_knowledge_is_taken_back() -> None:
    """A peer that asks for something does not hold it."""
    link = Machine.linked(1).core.state.links[1]
    link.learn(FEED, span(1, 9))
    link.unlearn(FEED, span(3, 4))
    link.unlearn(feed_of(2), span(3, 4))
    assert link.knows(FEED) == span(1, 2).union(span(5, 9))
    assert feed_of(2) not in link.has


# --- Members without a link: digests by datagram, and dialling back on request.


OURS, THEIRS = b"o" * 32, b"t" * 32


def test_two_differing_answers_in_a_row_ask_for_a_link() -> None:
    """Of one member, which is asked again; an equal digest is not answered."""
    strangers = AntiEntropy(Random(1))
    (first,) = strangers.ask([key(1), key(2), key(3)], OURS)
    asked = first.to
    assert first == SendDatagram(asked, DigestTold(OURS))
    answer = DigestTold(THEIRS, answer=True)
    assert strangers.told(asked, answer, OURS, True) == ([], False)
    assert strangers.ask([key(1), key(2), key(3)], OURS) == [first]
    assert strangers.told(asked, answer, OURS, True) == ([], True)


def test_while_something_is_said_it_takes_more_of_them() -> None:
    """What is on its way makes any two differ."""
    strangers = AntiEntropy(Random(1))
    answer = DigestTold(THEIRS, answer=True)
    for _ in range(IN_TALK - 1):
        strangers.ask([key(1)], OURS)
        assert strangers.told(key(1), answer, OURS, False) == ([], False)
    assert strangers.told(key(1), answer, OURS, False) == ([], True)


def test_silence_means_that_all_is_well() -> None:
    """Who differed once and not again, or is linked now, is suspected no more."""
    strangers = AntiEntropy(Random(1))
    strangers.ask([key(1)], OURS)
    strangers.told(key(1), DigestTold(THEIRS, answer=True), OURS, True)
    strangers.ask([key(1)], OURS)
    strangers.told(key(1), DigestTold(OURS, answer=True), OURS, True)
    strangers.ask([key(1)], OURS)
    answer = DigestTold(THEIRS, answer=True)
    assert strangers.told(key(1), answer, OURS, True) == ([], False)
    assert strangers.told(key(2), answer, OURS, True) == ([], False)
    assert strangers.ask([], OURS) == []


def test_who_differs_is_answered() -> None:
    """And who holds the same is not."""
    strangers = AntiEntropy(Random(1))
    answer = SendDatagram(key(1), DigestTold(OURS, answer=True))
    assert strangers.told(key(1), DigestTold(THEIRS), OURS, True) == ([answer], False)
    assert strangers.told(key(1), DigestTold(OURS), OURS, True) == ([], False)


def came(machine: Machine, sender: int, back: DialBack) -> list[object]:
    return [*machine.feed(DatagramReceived(key(sender), HERE, back))]


def test_a_failed_dial_asks_the_member_to_dial_back() -> None:
    """Itself, and through a neighbour."""
    machine = Machine.linked(1)
    machine.up(200)
    machine.effects.clear()
    machine.feed(happened.DialFailed(key(200), "timed out"))
    back = DialBack(ME, key(200))
    assert machine.all(SendDatagram) == [
        SendDatagram(key(200), back),
        SendDatagram(key(1), back),
    ]


def test_who_is_asked_dials_once_and_asks_nobody_back() -> None:
    """Or two that can't reach each other would keep each other busy."""
    machine = Machine()
    machine.up(3)
    back = DialBack(key(3), ME)
    assert came(machine, 5, back) == [Dial(key(3), HERE)]
    assert came(machine, 5, back) == []
    effects = machine.feed(happened.DialFailed(key(3), "timed out"))
    assert not any(isinstance(effect, SendDatagram) for effect in effects)
    assert came(machine, 5, back) == []


def test_strangers_make_nobody_dial() -> None:
    """Only members are dialled, and only the asker's own word is passed on."""
    machine = Machine()
    machine.up(3)
    assert came(machine, 3, DialBack(key(9), ME)) == []
    back = DialBack(key(3), key(4))
    assert came(machine, 3, back) == [SendDatagram(key(4), back)]
    assert came(machine, 4, back) == []


def test_members_have_room_that_strangers_can_not_take() -> None:
    """Authors that others vouch for fill a part of the table only."""
    holdings = holdings_with([], ReplicationConfig(max_authors=8, max_vouched=6))
    for number in range(1, 9):
        if holdings.has_room_for(feed_of(number)):
            holdings._open(feed_of(number), feed_of(number))
    assert not holdings.has_room_for(feed_of(8))
    holdings.admit(key(8))
    assert holdings.has_room_for(feed_of(8))


def test_of_many_who_ask_to_be_dialled_some_are() -> None:
    """They may all have been made up by one, at addresses of others."""
    machine = Machine()
    machine.up(*range(1, 100), *range(101, 200))
    machine.effects.clear()
    for number in (*range(1, 100), *range(101, 200)):
        came(machine, number, DialBack(key(number), ME))
    assert len(machine.all(Dial)) == MAX_ASKED_BACK


def test_a_member_takes_the_place_of_one_that_nobody_knows() -> None:
    """Places for links that others dial are for the cluster."""
    machine = Machine()
    members, strangers = range(1, 30), range(120, 220)
    machine.up(*members)
    for number in strangers:
        machine.feed(LinkOpened(number, key(number), dialled=False))
    held = len(machine.core.links())
    assert held < len(strangers)
    for number in members:
        machine.feed(LinkOpened(number, key(number), dialled=False))
    linked = machine.core.links()
    assert len(linked) == held
    assert set(linked) < {key(number) for number in members}
