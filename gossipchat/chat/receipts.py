"""
How far a message has got, as the members themselves say.

Each member tells an author, by UDP, up to which entry it has the author's feed on disk
without a gap. The author counts what is told of its own messages (a ``Tally``), and
anybody may ask who has an entry (a ``ReceiptQuestion``). A datagram's sender is its own
claim (``wire.datagrams``): receipts inform people, and nothing is decided by them.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Hashable, Iterable
from hashlib import sha256
from typing import NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.chat.events import (
    Effect,
    Receipt,
    ReceiptAsked,
    ReceiptChanged,
    ReceiptTold,
)
from gossipchat.effects import MemberNamed, Notify, StartTimer
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName
from gossipchat.wire.datagrams import DatagramReceived, HasAsked, HasUpTo, SendDatagram

FIRST_REPORT = 0.125
"""Seconds until an author is told that its run is here: what is said shall be
everywhere before nodes are busy with telling that they have it."""

REPORT_INTERVAL = 1.0
"""Seconds between two reports to one author."""

ASK_EVERY = 2.0
"""Seconds after which those are asked that have not told of an own message."""

STOP_AFTER = 30.0
"""Seconds after which they are asked no more."""

MAX_TALLIES = 64
"""Own batches that are followed at once; older ones are asked about on demand."""

MAX_QUESTIONS = 64

ANSWER_WAITS = (0.3, 0.5, 1.0)
"""Seconds until those who are silent are asked once more; then the answer is given."""

TIMER_SLACK = 1e-6
"""Seconds: a timer may come by so much too early."""


Among = frozenset[AuthorKey] | None
"""The only nodes that count; None: all members do."""


class ReportsDue(NamedTuple):
    """Timer: authors that had to wait may be told, all together."""


class TallyDue(NamedTuple):
    """Timer: see who has not told yet."""


class AnswerDue(NamedTuple):
    """Timer: whoever waits for the answer to *ask* has waited for a while."""

    ask: Hashable
    tries: int


class Tally(Struct):
    """Who has an own entry, as far as they have told."""

    id: EntryId
    since: float
    have: dict[AuthorKey, None] = field(default_factory=dict)
    room: RoomName | None = None
    """The private room that it stands in."""


class ReceiptQuestion(Struct):
    """Somebody waits to hear who has an entry."""

    id: EntryId
    have: dict[AuthorKey, None] = field(default_factory=dict)
    answered: dict[AuthorKey, None] = field(default_factory=dict)
    room: RoomName | None = None


class Receipts:
    """
    Tells authors what is on disk here, and counts what others tell of their own.

    Args:
        reach: up to which entry a feed is on disk here without a gap.
        nodes: those of the members of a private room; None of any other room.
    """

    def __init__(
        self,
        me: AuthorKey,
        name: NodeName,
        reach: Callable[[FeedId], int],
        nodes: Callable[[RoomName | None], Among] = lambda room: None,
    ) -> None:
        self._nodes = nodes
        self._me = me
        self._reach = reach
        self.reporters = Reporters(me, name)
        self.is_watched = True
        """Whether anybody wants to hear of ``ReceiptChanged``."""
        self.tallies: dict[EntryId, Tally] = {}
        self.questions: dict[Hashable, ReceiptQuestion] = {}
        self._unreported: dict[AuthorKey, dict[FeedId, None]] = {}
        """Feeds that their authors are to be told of."""
        self._unreported_since: dict[AuthorKey, float] = {}
        self._reported_at: dict[AuthorKey, float] = {}
        self._last_reports = -REPORT_INTERVAL
        """When those that had to wait were last told."""
        self._reports_timed = False
        self._tallies_timed = False

    def member(self, member: MemberNamed) -> None:
        """*member* is there, has left, or is otherwise than before."""
        self.reporters.member(member)
        if member.left:
            self._reported_at.pop(member.key, None)

    def forget(self, name: NodeName) -> None:
        """The member *name* counts no more."""
        for key in self.reporters.forget(name):
            self._reported_at.pop(key, None)

    def heard(self, received: DatagramReceived) -> list[Effect]:
        """A member asks, or tells."""
        sender = received.sender
        match received.datagram:
            case HasAsked(feed):
                return [SendDatagram(sender, HasUpTo(feed, self._reach(feed)))]
            case HasUpTo() as told:
                return [*self._count(sender, told), *self._answered(sender, told)]
        return []

    # --- what others said: their authors are told that it is here -----------------

    def kept(self, feeds: Iterable[FeedId], now: float) -> list[Effect]:
        """Something new of others' *feeds* is on disk."""
        for feed in feeds:
            author = feed.author
            if author in self.reporters and self._me in self.reporters.counted(author):
                self._unreported.setdefault(author, {})[feed] = None
                self._unreported_since.setdefault(author, now)
        return self._report_later(now)

    def report(self, now: float) -> list[Effect]:
        """Tell those authors it is time to tell; the others a little later."""
        self._reports_timed, self._last_reports = False, now
        effects: list[Effect] = []
        for author in list(self._unreported):
            if self._may_report_at(author) <= now + TIMER_SLACK:
                # the newest feed: the rest is history that was caught up with
                feed = list(self._unreported.pop(author))[-1]
                del self._unreported_since[author]
                self._reported_at[author] = now
                has = HasUpTo(feed, self._reach(feed))
                effects.append(SendDatagram(author, has))
        return [*effects, *self._report_later(now)]

    def _report_later(self, now: float) -> list[Effect]:
        if not self._unreported or self._reports_timed:
            return []
        self._reports_timed = True
        first = min(map(self._waits_until, self._unreported))
        return [StartTimer(ReportsDue(), max(0.0, first - now))]

    def _waits_until(self, author: AuthorKey) -> float:
        """An author told in the last second waits for all who were."""
        due = self._may_report_at(author)
        if due > self._unreported_since[author] + FIRST_REPORT:
            return max(due, self._last_reports + REPORT_INTERVAL)
        return due

    def _may_report_at(self, author: AuthorKey) -> float:
        last = self._reported_at.get(author, -REPORT_INTERVAL)
        first = self._unreported_since[author] + FIRST_REPORT
        return max(last + REPORT_INTERVAL, first)

    # --- what was said here: followed until all have it, for half a minute ---------

    def published(
        self, id: EntryId, now: float, room: RoomName | None = None
    ) -> list[Effect]:
        """
        The own entry *id* is on its way to the others: the last of its batch in the
        private *room*, or outside of such rooms.
        """
        if self.reporters.counted(self._me) == [self._me]:
            return []
        tally = self.tallies[id] = Tally(id, now, {self._me: None}, room)
        if len(self.tallies) > MAX_TALLIES:
            del self.tallies[next(iter(self.tallies))]
        return [*self._changed(tally), *self._tally_later()]

    def ask_for_tallies(self, now: float) -> list[Effect]:
        """Ask those that have not told of the newest; forget what is settled."""
        self._tallies_timed = False
        for id, tally in list(self.tallies.items()):
            if now >= tally.since + STOP_AFTER or not self._lacking(tally):
                del self.tallies[id]
        asked: list[Effect] = []
        # of what was just said they will tell by themselves
        latest = now + TIMER_SLACK
        waited = [t for t in self.tallies.values() if t.since + ASK_EVERY <= latest]
        if waited:
            newest = waited[-1]
            ask = HasAsked(newest.id.feed, newest.id.seq)
            last = {tally.room: tally for tally in waited}.values()
            lacking = dict.fromkeys(key for one in last for key in self._lacking(one))
            asked = [SendDatagram(key, ask) for key in lacking]
        return [*asked, *self._tally_later()]

    def _tally_later(self) -> list[Effect]:
        if self._tallies_timed or not self.tallies:
            return []
        self._tallies_timed = True
        return [StartTimer(TallyDue(), ASK_EVERY)]

    def _lacking(self, tally: Tally) -> list[AuthorKey]:
        return self.reporters.silent(
            tally.id.author, tally.have, self._nodes(tally.room)
        )

    def _count(self, sender: AuthorKey, told: HasUpTo) -> list[Effect]:
        """*sender* has a feed up to there."""
        effects: list[Effect] = []
        for tally in self.tallies.values():
            has = tally.id.feed == told.feed and tally.id.seq <= told.end
            if has and sender not in tally.have:
                tally.have[sender] = None
                effects += self._changed(tally)
        return effects

    def _changed(self, tally: Tally) -> list[Effect]:
        if not self.is_watched:
            return []
        return [Notify(ReceiptChanged(tally.id, self._receipt(tally)))]

    def _receipt(self, of: Tally | ReceiptQuestion) -> Receipt:
        among = self._nodes(of.room)
        receipt = self.reporters.receipt(of.id.author, of.have, among)
        return receipt if among is None else replace(receipt, room=of.room)

    # --- on demand: all that are counted are asked, three times --------------------

    def ask(self, asked: ReceiptAsked) -> list[Effect]:
        """``ReceiptTold`` follows, with None if too many ask at once."""
        if len(self.questions) >= MAX_QUESTIONS:
            return [ReceiptTold(asked.ask, None)]
        question = self.questions[asked.ask] = ReceiptQuestion(
            asked.id, room=asked.room
        )
        if self._reach(asked.id.feed) >= asked.id.seq:
            question.have[self._me] = None
        question.answered[self._me] = None
        return self.ask_silent(AnswerDue(asked.ask, 0))

    def ask_silent(self, due: AnswerDue) -> list[Effect]:
        """Ask those once more who are silent, or give the answer without them."""
        question = self.questions.get(due.ask)
        if question is None:
            return []
        silent = self._silent(question)
        if not silent or due.tries == len(ANSWER_WAITS):
            return [self._answer(due.ask, question)]
        asked = HasAsked(question.id.feed, question.id.seq)
        asks = [SendDatagram(key, asked) for key in silent]
        again = AnswerDue(due.ask, due.tries + 1)
        return [*asks, StartTimer(again, ANSWER_WAITS[due.tries])]

    def _answered(self, sender: AuthorKey, told: HasUpTo) -> list[Effect]:
        """*sender* has a feed up to there; when all have told, the answer is given."""
        effects: list[Effect] = []
        for ask, question in list(self.questions.items()):
            if question.id.feed != told.feed or sender in question.answered:
                continue
            question.answered[sender] = None
            if question.id.seq <= told.end:
                question.have[sender] = None
            if not self._silent(question):
                effects.append(self._answer(ask, question))
        return effects

    def _silent(self, question: ReceiptQuestion) -> list[AuthorKey]:
        among = self._nodes(question.room)
        return self.reporters.silent(question.id.author, question.answered, among)

    def _answer(self, ask: Hashable, question: ReceiptQuestion) -> ReceiptTold:
        del self.questions[ask]
        return ReceiptTold(ask, self._receipt(question))


# --- Whose word counts: the members that tell an author how far they have its feed.
#
# Above 64 members only the 64 lowest in hash(author, member) tell, and are counted;
# both sides come to the same by themselves.


MAX_REPORTERS = 64
MAX_COUNTED = 256
"""Authors of whom it is remembered who is counted: a thousand hashes each time."""


class ReportingNode(Struct):
    """A member with an identity."""

    name: NodeName
    reachable: bool


class Reporters:
    """The members with an identity, this node too, and who of them counts for whom."""

    def __init__(self, me: AuthorKey, name: NodeName) -> None:
        self.me = me
        self._nodes: dict[AuthorKey, ReportingNode] = {me: ReportingNode(name, True)}
        self._counted: dict[AuthorKey, list[AuthorKey]] = {}
        """As long as no member comes or goes."""

    def __contains__(self, key: AuthorKey) -> bool:
        return key in self._nodes

    def member(self, member: MemberNamed) -> None:
        """*member* is there, has left, or is otherwise than before."""
        if member.left == (member.key in self._nodes):
            self._counted.clear()
        if member.left:
            self._nodes.pop(member.key, None)
        else:
            self._nodes[member.key] = ReportingNode(member.name, member.reachable)

    def forget(self, name: NodeName) -> list[AuthorKey]:
        """Whoever has *name* counts no more; returns their keys."""
        named = [key for key, node in self._nodes.items() if node.name == name]
        gone = [key for key in named if key != self.me]
        for key in gone:
            del self._nodes[key]
            self._counted.clear()
        return gone

    def counted(self, author: AuthorKey) -> list[AuthorKey]:
        """Who tells *author*, and the author itself if it is a member."""
        counted = self._counted.get(author)
        if counted is None:
            if len(self._counted) >= MAX_COUNTED:
                self._counted.clear()
            counted = self._counted[author] = self._chosen(author)
        return counted

    def _chosen(self, author: AuthorKey) -> list[AuthorKey]:
        others = [key for key in self._nodes if key != author]
        if len(others) > MAX_REPORTERS:
            others.sort(key=lambda key: sha256(author + key).digest())
            others = others[:MAX_REPORTERS]
        return [author, *others] if author in self._nodes else others

    def silent(
        self, author: AuthorKey, heard: Container[AuthorKey], among: Among = None
    ) -> list[AuthorKey]:
        """Who could tell of what *author* said, and is not among those *heard*."""
        return [
            key
            for key in (self.counted(author) if among is None else sorted(among))
            if key not in heard and key in self._nodes and self._nodes[key].reachable
        ]

    def receipt(
        self, author: AuthorKey, have: Container[AuthorKey], among: Among = None
    ) -> Receipt:
        """How far a message of *author* got, if it is on the disks of *have*."""
        if among is not None:
            nodes = [self._nodes[key] for key in among if key in have and key in self]
            names = tuple(sorted(node.name for node in nodes))
            return Receipt(names, len(among), len(among))
        counted = self.counted(author)
        names = tuple(self._nodes[key].name for key in counted if key in have)
        return Receipt(names, len(counted), len(self._nodes))
