"""Whom to dial, whose call to take, and when a link ends."""

import pytest

from gossipchat.effects import LeaveRequest, LinkLost, Notify
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Dial, Effect, EndLink, LinkOpened, LinkSilent
from gossipchat.replication.overlay import (
    MAX_DIAL_BACKS,
    MISMATCHES_WHEN_BUSY,
    MISMATCHES_WHEN_QUIET,
)
from gossipchat.types import AuthorKey
from gossipchat.wire.datagrams import (
    DatagramMessage,
    DialBack,
    DigestDatagram,
    SendDatagram,
)
from tests.unit.replication.builders import (
    HERE,
    ME,
    ReplicationHarness,
    key,
    make_batches,
)

SETTLED = ReplicationConfig().min_link_lifetime


def among(*members: int) -> ReplicationHarness:
    """We have the key number 100."""
    machine = ReplicationHarness()
    machine.up(*members)
    return machine


def dials(effects: list[Effect]) -> list[int]:
    return [one.peer[0] for one in effects if isinstance(one, Dial)]


def test_up_to_five_dial_larger_keys_at_once_and_smaller_ones_that_dont() -> None:
    machine = among(50, 60, 150, 160)
    assert dials(machine.advance(0.7)) == [150, 160]
    machine.open(50, dialed=False)
    machine.up(150)  # who is being dialled is not dialled again
    assert dials(machine.advance(1)) == [60]


@pytest.mark.parametrize(("last", "successor", "callers"), [(110, 110, 0), (99, 10, 3)])
def test_more_dial_their_successor_and_others_until_they_have_log_n_links(
    last: int, successor: int, callers: int
) -> None:
    machine = among(*range(10, 40), last)
    for number in range(20, 20 + callers):
        machine.open(number, dialed=False)
    first, *others = dials(machine.advance(5))
    assert (first, len(others)) == (successor, 4 - callers)
    assert max(others) > 14, "or all would link to whom they have heard of first"


@pytest.mark.parametrize("opens", [False, True])
def test_dials_that_fail_or_break_at_once_are_repeated_ever_less_often(
    opens: bool,
) -> None:
    """Until there is news of that member."""
    machine = among(150)
    machine.advance(1)
    for wait in (0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 0.2):
        if wait == 0.2:
            machine.up(150)
        if opens:
            machine.open(150)
        failed = happened.DialFailed(key(150), "timed out")
        machine.handle(happened.LinkEnded(150, None) if opens else failed)
        assert dials(machine.advance(0.75 * wait)) == []
        assert dials(machine.advance(0.5 * wait)) == [150]


def test_while_many_dials_fail_the_rest_of_the_cluster_is_left_alone() -> None:
    machine = among(*range(1, 99))
    for number in dials(machine.advance(5)):
        machine.handle(happened.DialFailed(key(number), "timed out"))
    assert dials(machine.advance(0.15)) == []


@pytest.mark.parametrize(
    ("reason", "soon", "later"),
    [(None, [150], []), ("full", [], [150]), ("new", [], [150]), ("leaving", [], [])],
)
def test_why_a_link_has_ended_says_when_it_is_dialled_again(
    reason: str | None, soon: list[int], later: list[int]
) -> None:
    machine = among(150)
    machine.open(150)
    machine.advance(60)
    effects = machine.handle(happened.LinkEnded(150, reason))
    assert Notify(LinkLost(key(150), reason)) in effects
    assert (dials(effects + machine.advance(7)), dials(machine.advance(60))) == (
        soon,
        later,
    )


def test_another_takes_the_place_of_a_dead_successor() -> None:
    machine = among(110, *range(10, 90), 120)
    machine.advance(5)
    machine.handle(happened.DialFailed(key(110), "refused"))
    assert dials(machine.up(110, is_live=False))[0] == 120
    assert 110 not in dials(machine.advance(60))


def test_of_too_many_links_those_end_that_we_dialled_but_not_the_successors() -> None:
    machine = among(110, *range(10, 40))
    for number in (110, *range(10, 20)):
        machine.open(number, dialed=number in (110, 10, 11))
    machine.advance(100)
    assert set(machine.effects_of(EndLink)) == {
        EndLink(10, "spare"),
        EndLink(11, "spare"),
    }


def test_who_leaves_ends_all_links_and_makes_no_more() -> None:
    machine = among(1, 150, 160)
    machine.open(1)
    machine.handle(LeaveRequest())
    machine.open(150)
    assert machine.effects_of(EndLink) == [
        EndLink(1, "leaving"),
        EndLink(150, "leaving"),
    ]
    assert dials(machine.advance(60)) == []


def test_a_silent_link_is_dialled_anew_and_cut_if_its_buffers_are_full() -> None:
    """Also of who is held dead: a cut is seen to be over as soon as it is."""
    machine = ReplicationHarness(110, 120)
    machine.up(110, 120)
    machine.advance(60)
    machine.receive_batches(120, *make_batches(1, 1))
    follows = machine.handle(LinkSilent(110))
    assert {EndLink(110, "silent"), Dial(key(110), HERE)} < {*follows}
    machine.up(120, is_live=False)
    assert machine.handle(LinkSilent(120)) == [Dial(key(120), HERE)]
    assert EndLink(120, "replaced") in machine.handle(LinkOpened(1, key(120), True))


@pytest.mark.parametrize("members", [(), range(101, 250)])
def test_who_was_never_heard_gets_the_places_of_a_small_cluster(members: range) -> None:
    """Strangers may be members soon; members may be made up by who has the key."""
    machine = among(*members)
    for number in range(101, 113):
        machine.open(number, dialed=number == 112)
    assert machine.effects_of(EndLink) == [EndLink(111, "full")]


def test_a_link_to_ourselves_ends_at_once() -> None:
    """A clone, or an address mixed up."""
    machine = ReplicationHarness()
    machine.handle(happened.LinkOpened(1, ME, True))
    assert machine.effects_of(EndLink) == [EndLink(1, "self")]


def test_who_has_spoken_here_first_takes_the_place_of_a_later_one() -> None:
    """Members that are made up can say something as well, but only later."""
    machine = ReplicationHarness(1)
    known, *made_up = (make_batches(number, 1)[0] for number in range(1, 50))
    machine.receive_batches(1, known, *made_up)
    for run in (known, *made_up):
        machine.up(run.feed.author)
    for link, run in enumerate(made_up, 2):
        machine.handle(LinkOpened(link, run.feed.author, dialed=False))
    held = len(machine.core.links())
    assert held < len(made_up)
    machine.handle(LinkOpened(99, known.feed.author, dialed=False))
    assert known.feed.author in machine.core.links()
    assert len(machine.core.links()) == held


def test_a_member_takes_the_place_of_one_that_nobody_knows() -> None:
    machine = among(*range(1, 30))
    for number in (*range(120, 220), *range(1, 30)):
        machine.open(number, dialed=False)
    assert machine.core.links() == tuple(map(key, range(1, 11)))


@pytest.mark.parametrize("peer", [key(3), key(200)])
@pytest.mark.parametrize("apart", [0, SETTLED])
@pytest.mark.parametrize("by_smaller", [(a, b) for a in (0, 1) for b in (0, 1)])
def test_both_sides_keep_the_same_of_two_links(
    peer: AuthorKey, apart: float, by_smaller: tuple[int, int]
) -> None:
    """The newer one, unless the smaller key has dialled just before the larger."""
    machine = ReplicationHarness()
    for link, dialled in enumerate(by_smaller, 1):
        machine.handle(LinkOpened(link, peer, dialled == (peer > ME)))
        machine.now += apart
    loser = 2 if by_smaller == (1, 0) and not apart else 1
    assert machine.effects_of(EndLink) == [EndLink(loser, "replaced")]
    assert machine.core.peer_on(3 - loser) == peer


def came(
    machine: ReplicationHarness, sender: int, back: DialBack | DigestDatagram
) -> list[object]:
    return [*machine.handle(DatagramMessage(key(sender), back))]


def test_a_failed_dial_asks_the_member_to_dial_back() -> None:
    """Itself, and through a neighbour."""
    machine = ReplicationHarness(1)
    machine.up(200)
    machine.handle(happened.DialFailed(key(200), "timed out"))
    back = DialBack(ME, key(200))
    assert machine.effects_of(SendDatagram) == [
        SendDatagram(key(n), back) for n in (200, 1)
    ]


def test_who_is_asked_dials_once_and_asks_nobody_back() -> None:
    """Or two that can't reach each other would keep each other busy."""
    machine = among(3)
    back = DialBack(key(3), ME)
    assert came(machine, 5, back) == [Dial(key(3), HERE)]
    assert came(machine, 5, back) == []
    effects = machine.handle(happened.DialFailed(key(3), "timed out"))
    assert not any(isinstance(effect, SendDatagram) for effect in effects)
    assert came(machine, 5, back) == []


def test_strangers_make_nobody_dial() -> None:
    """Only members are dialled, and only the asker's own word is passed on."""
    machine = among(3)
    assert came(machine, 3, DialBack(key(9), ME)) == []
    back = DialBack(key(3), key(4))
    assert came(machine, 3, back) == [SendDatagram(key(4), back)]
    assert came(machine, 4, back) == []


def test_of_many_who_ask_to_be_dialled_some_are() -> None:
    """They may all have been made up by one, at addresses of others."""
    machine = among(*range(1, 100), *range(101, 200))
    machine.effects.clear()
    for number in (*range(1, 100), *range(101, 200)):
        came(machine, number, DialBack(key(number), ME))
    assert len(machine.effects_of(Dial)) == MAX_DIAL_BACKS


@pytest.mark.parametrize("times", [MISMATCHES_WHEN_QUIET, MISMATCHES_WHEN_BUSY])
def test_a_member_whose_digest_keeps_differing_gets_a_link(times: int) -> None:
    machine = among(*range(1, 99))
    machine.open(1)
    machine.advance(18)
    (told,) = machine.effects_of(SendDatagram)
    asked, ours = told.to[0], machine.core.state.inventory.digest()
    assert came(machine, 5, DigestDatagram(ours)) == []
    answer = SendDatagram(key(5), DigestDatagram(ours, True))
    assert came(machine, 5, DigestDatagram(ME)) == [answer]
    for digest in (ME, ours):
        came(machine, asked, DigestDatagram(digest, is_response=True))
    if times == MISMATCHES_WHEN_BUSY:
        machine.receive_batches(1, *make_batches(1, 1))
    answers = [
        came(machine, asked, DigestDatagram(ME, is_response=True)) for _ in range(times)
    ]
    assert answers == [[]] * (times - 1) + [[Dial(told.to, HERE)]]
