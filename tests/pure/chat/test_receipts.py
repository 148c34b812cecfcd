"""Receipts: who has an entry on disk, as the members say."""

from gossipchat.chat.events import Effect, ReceiptAsked, ReceiptChanged
from gossipchat.chat.receipts import AnswerDue, Receipts, ReportsDue, TallyDue
from gossipchat.effects import Answered, MemberNamed, Notify, StartTimer
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName
from gossipchat.wire.datagrams import DatagramReceived, HasAsked, HasUpTo, SendDatagram
from tests.pure.chat.builders import HERE, only

KEYS = [AuthorKey(bytes([number]) * 32) for number in range(1, 101)]
ME, BOB, CARL = KEYS[:3]
MINE, BOBS = FeedId(ME, 7), FeedId(BOB, 9)
FIRST = EntryId(*MINE, 5)
AGAIN = StartTimer(TallyDue(), 2)


def receipts(*others: AuthorKey, reach: int = 8, me: AuthorKey = ME) -> Receipts:
    """Mine, where *others* are members; feeds reach to *reach* here."""
    made = Receipts(me, NodeName("me"), lambda feed: reach, lambda room: None)
    for key in others:
        made.member(member(key))
    return made


def member(key: AuthorKey, reachable: bool = True, left: bool = False) -> MemberNamed:
    return MemberNamed(NodeName(f"n{key[0]}"), key, HERE, reachable, left)


def from_(sender: AuthorKey, datagram: HasAsked | HasUpTo) -> DatagramReceived:
    return DatagramReceived(sender, HERE, datagram)


def told(effects: list[Effect]) -> str:
    """What the faces hear, asked or unasked."""
    changed = only(ReceiptChanged, (one.happening for one in only(Notify, effects)))
    heard = [one.outcome for one in only(Answered, effects)]
    heard += [one.receipt for one in changed]
    return "".join(f"{' '.join(one.have)}/{one.of}" for one in heard if one)


def test_authors_are_told_a_moment_later_and_those_that_wait_together() -> None:
    """A wake-up costs more than what is said; none is told twice in a second."""
    mine = receipts(BOB, CARL)
    carls = FeedId(CARL, 3)
    bob, carl = (SendDatagram(feed.author, HasUpTo(feed, 8)) for feed in (BOBS, carls))
    assert mine.kept([BOBS], 10.0) == [StartTimer(ReportsDue(), 0.125)]
    assert mine.kept([BOBS], 10.1) == []
    assert mine.report(10.25) == [bob]
    mine.kept([carls], 10.25)
    mine.kept([BOBS, carls], 10.5)
    assert mine.report(10.5) == [carl, StartTimer(ReportsDue(), 1.0)]
    mine.kept([carls], 11.0)
    assert mine.report(11.5) == [bob, carl]


def test_of_what_was_just_said_nobody_is_asked() -> None:
    """They tell by themselves; who says much asks about what is two seconds old."""
    mine = receipts(BOB)
    mine.published(FIRST, 0.0, None)
    mine.published(EntryId(*MINE, 6), 1.5, None)
    assert mine.ask_for_tallies(2.0) == [SendDatagram(BOB, HasAsked(MINE, 5)), AGAIN]
    mine.heard(from_(BOB, HasUpTo(MINE, 5)))
    mine.published(EntryId(*MINE, 7), 3.0, None)
    assert mine.ask_for_tallies(4.0) == [SendDatagram(BOB, HasAsked(MINE, 6)), AGAIN]


def test_an_own_entry_is_counted_as_members_tell() -> None:
    """Only who has it whole, and everybody once."""
    mine = receipts(BOB, CARL)
    assert told(mine.published(FIRST, 0.0, None)) == "me/3"
    assert told(mine.heard(from_(BOB, HasUpTo(MINE, 4)))) == ""
    assert told(mine.heard(from_(BOB, HasUpTo(MINE, 9)))) == "me n2/3"
    assert told(mine.heard(from_(BOB, HasUpTo(MINE, 9)))) == ""
    assert told(mine.heard(from_(CARL, HasUpTo(BOBS, 9)))) == ""


def test_who_has_not_told_is_asked_until_half_a_minute_is_over() -> None:
    """Datagrams get lost. Who is known to be dead is not asked."""
    mine = receipts(BOB, CARL)
    effects = mine.published(FIRST, 0.0, None)
    assert effects[-1] == StartTimer(TallyDue(), 2.0)
    mine.heard(from_(BOB, HasUpTo(MINE, 5)))
    assert mine.ask_for_tallies(2.0) == [SendDatagram(CARL, HasAsked(MINE, 5)), AGAIN]
    assert mine.ask_for_tallies(30.0) == []
    mine.published(FIRST, 40.0, None)
    for key in (BOB, CARL):
        mine.member(member(key, reachable=False))
    assert mine.ask_for_tallies(42.0) == []


def test_the_dead_are_counted_and_those_who_left_are_not() -> None:
    """2 of 3 have it, and the third will."""
    mine = receipts(BOB, CARL)
    mine.member(member(CARL, reachable=False))
    assert told(mine.published(FIRST, 0.0, None)) == "me/3"
    mine.member(member(CARL, reachable=False, left=True))
    assert told(mine.published(FIRST, 0.0, None)) == "me/2"
    mine.forget(NodeName("n2"))
    assert mine.published(FIRST, 0.0, None) == []
    mine.member(member(CARL))
    assert told(mine.published(FIRST, 0.0, None)) == "me/2"
    mine.is_watched = False
    assert told(mine.published(FIRST, 0.0, None)) == ""


def test_a_receipt_on_demand_asks_all_and_waits_for_the_living() -> None:
    """Here the author is another."""
    mine = receipts(BOB, CARL)
    wanted = EntryId(*BOBS, 8)
    effects = mine.ask(ReceiptAsked("ask", wanted))
    asks = [SendDatagram(key, HasAsked(BOBS, 8)) for key in (BOB, CARL)]
    assert effects == [*asks, StartTimer(AnswerDue("ask", 1), 0.3)]
    assert mine.heard(from_(BOB, HasUpTo(BOBS, 8))) == []
    assert told(mine.heard(from_(CARL, HasUpTo(BOBS, 7)))) == "n2 me/3"
    assert mine.ask_silent(AnswerDue("ask", 1)) == []


def test_who_stays_silent_is_asked_thrice() -> None:
    """Then the answer is given without them."""
    mine = receipts(BOB, reach=0)
    mine.ask(ReceiptAsked("ask", FIRST))
    for tries in (1, 2):
        effects = mine.ask_silent(AnswerDue("ask", tries))
        assert effects[0] == SendDatagram(BOB, HasAsked(MINE, 5))
    assert told(mine.ask_silent(AnswerDue("ask", 3))) == "/2"


def test_whoever_asks_is_told() -> None:
    """Also of a feed that nobody here has heard of: nothing."""
    mine = receipts(BOB, reach=0)
    asked = from_(BOB, HasAsked(FeedId(CARL, 1), 3))
    assert mine.heard(asked) == [SendDatagram(BOB, HasUpTo(FeedId(CARL, 1), 0))]


def test_above_64_members_the_same_64_tell_and_are_counted() -> None:
    """Both sides come to the same by hash(author, member)."""
    asked = only(SendDatagram, receipts(*KEYS).ask(ReceiptAsked(1, FIRST)))
    telling = [key for key in KEYS[1:] if receipts(*KEYS[::-1], me=key).kept([MINE], 0)]
    assert sorted(one.to for one in asked) == telling and len(telling) == 64


def test_what_is_remembered_is_bounded() -> None:
    """However much is said, and whoever asks."""
    mine = receipts(BOB)
    for number in range(200):
        mine.published(EntryId(*MINE, number + 1), 0.0, None)
        mine.ask(ReceiptAsked(number, FIRST))
    assert len(mine.tallies) == len(mine.questions) == 64
    assert "too many ask" in str(mine.ask(ReceiptAsked("x", FIRST)))
