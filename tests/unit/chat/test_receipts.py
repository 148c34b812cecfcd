"""Receipts: who has an entry on disk, as the members say."""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.chat.events import Effect, ReceiptChanged, ReceiptRequest
from gossipchat.effects import MemberForgotten, MemberIdentified, RequestCompleted
from gossipchat.log.feed import Author
from gossipchat.types import EntryId, FeedId, NodeName
from gossipchat.wire.datagrams import DatagramMessage, ReceiptDatagram, SendDatagram
from tests.unit.chat.builders import HERE, World, key_of, only, run_of, say

SIGNING = [Ed25519PrivateKey.from_private_bytes(bytes([n]) * 32) for n in range(80)]
KEYS = list(map(key_of, SIGNING))
MINE = FeedId(KEYS[0], 7)


def among(members: int, me: int = 0) -> World:
    """Members are called by their numbers."""
    world = World(SIGNING[me], name=str(me), say_rate=0, signing_interval=0)
    world.feed(*(member(n) for n in range(members)[:: -1 if me else 1]))
    return world


def member(number: int, **standing: bool) -> MemberIdentified:
    return MemberIdentified(NodeName(str(number)), KEYS[number], HERE, **standing)


def has(number: int, end: int, feed: FeedId = MINE) -> DatagramMessage:
    return DatagramMessage(KEYS[number], ReceiptDatagram(feed, end))


def sent_to(effects: list[Effect]) -> list[int]:
    return [KEYS.index(one.to) for one in only(SendDatagram, effects)]


def shown(world: World) -> list[str]:
    """Who has it, and of how many: asked, then unasked."""
    told = [
        one.result
        for one in only(RequestCompleted, world.effects)
        if one.request_id == "who"
    ]
    told += [one.receipt for one in world.told(ReceiptChanged)]
    return [f"{' '.join(one.have)}/{one.of}" for one in told]


def test_authors_are_told_a_moment_later_and_then_together_once_a_second() -> None:
    world, authors, told = among(3), [Author(key, 9) for key in SIGNING[1:3]], {}
    for eighth in range(24):
        world.bring(*(run_of(one, "hi") for one in authors[: 1 + eighth // 3]))
        if to := sent_to(world.feed(after=0.125)):
            told[world.now] = to
    assert told == {0.125: [1], 0.5: [2], 1.125: [1, 2], 2.125: [1, 2]}
    assert sent_to(world.feed(after=2)) == [1, 2] and not world.timers


def test_who_has_an_own_entry_whole_is_counted_once() -> None:
    world = among(3)
    world.feed(say("hi"), has(1, 1), has(2, 9, FeedId(KEYS[1], 7)), *2 * [has(2, 9)])
    assert shown(world) == ["0/3", "0 2/3"]


def test_the_living_that_have_not_told_are_asked_for_half_a_minute() -> None:
    """Datagrams get lost. Of what was just said they will tell by themselves."""
    world = among(4)
    world.feed(say("one"), has(1, 2), member(3, reachable=False))
    world.feed(say("two"), after=1.5)
    assert sent_to(world.feed(after=0.5)) == [2]
    assert sent_to(world.feed(after=60)) == 14 * [1, 2] and not world.timers


def test_the_dead_are_counted_and_those_who_left_are_not() -> None:
    world, dead, left = among(3), member(2, reachable=False), member(2, left=True)
    for change in (dead, left, MemberForgotten(NodeName("1")), member(2)):
        world.feed(change, say("hi"))
    assert shown(world) == ["0/3", "0/2", "0/2"]


def test_on_demand_all_are_asked_and_who_stays_silent_thrice() -> None:
    world, feed = among(3), FeedId(KEYS[1], 9)
    asked = ReceiptRequest("who", EntryId(*feed, 1))
    assert sent_to(world.feed(asked, has(1, 1, feed))) == [1, 2] and not shown(world)
    assert sent_to(world.feed(after=2)) == [2, 2]
    world.held.add(asked.id)
    world.feed(asked, has(1, 1, feed), has(2, 0, feed))
    assert shown(world) == ["1/3", "1 0/3"] and world.feed(after=2) == []


def test_above_64_members_the_same_64_tell_and_are_counted() -> None:
    asked = sent_to(among(80).feed(ReceiptRequest(1, EntryId(*MINE, 1))))
    telling = [
        n for n in range(1, 80) if among(80, n).chat.receipts.handle_persisted([MINE])
    ]
    assert sorted(asked) == telling and len(telling) == 64


def test_what_is_remembered_is_bounded() -> None:
    world = among(2)
    for number in range(70):
        last = world.feed(say("hi"), ReceiptRequest(number, EntryId(*MINE, 1)))[-1]
    assert (
        len(world.chat.receipts.tallies)
        == len(world.chat.receipts.pending_requests)
        == 64
    )
    assert "too many receipt requests" in str(last)
