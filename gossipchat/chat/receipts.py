"""
How far a message has got, as the members themselves say.

Each member tells an author, by UDP, up to which entry it has the author's feed on disk
without a gap. The author counts what is told of its own messages, and anybody may ask
who has an entry. A datagram's sender is its own claim (``wire.datagrams``): receipts
inform people, and nothing is decided by them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from gossipchat.chat import events
from gossipchat.chat.events import Effect, Receipt
from gossipchat.effects import Answered, Declined, MemberNamed, Notify, StartTimer
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName
from gossipchat.wire.datagrams import DatagramReceived, HasAsked, HasUpTo, SendDatagram

FIRST_REPORT = 0.125
"""Seconds until an author is told that its run is here: what is said shall be
everywhere before nodes are busy with telling that they have it."""

REPORT_INTERVAL = 1.0
"""Seconds between two reports to one author."""

ASK_EVERY, STOP_AFTER = 2.0, 30.0
"""Seconds: how often, and how long, those are asked that lack an own message."""

MAX_TALLIES = 64
"""Own batches that are followed at once; and questions that wait for an answer."""

MAX_REPORTERS = 64
"""Of more members only the lowest in hash(author, member) tell, and are counted: both
sides come to the same by themselves."""

ANSWER_WAITS = (0.3, 0.5, 1.0)
"""Seconds until those who are silent are asked once more; then the answer is given."""

TIMER_SLACK = 1e-6
"""Seconds: a timer may come by so much too early."""


class ReportsDue(NamedTuple):
    """Timer: authors that had to wait may be told, all together."""


class TallyDue(NamedTuple):
    """Timer: see who has not told yet."""


class AnswerDue(NamedTuple):
    """Timer: whoever waits for the answer to *ask* has waited for a while."""

    ask: Hashable
    tries: int


class Tally(NamedTuple):
    """Who has the entry *id* of *room*, and who has not, as far as they have told."""

    id: EntryId
    room: RoomName | None
    has: dict[AuthorKey, bool]
    since: float = 0.0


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
        nodes: Callable[[RoomName | None], frozenset[AuthorKey] | None],
    ) -> None:
        self._me, self._reach, self._nodes = me, reach, nodes
        self._members = {me: (name, True)}
        """Who has not left: their name, and whether they are reachable."""
        self._counted = lru_cache(maxsize=256)(self._choose_counted)
        self.is_watched = True
        """Whether anybody wants to hear of ``ReceiptChanged``."""
        self.tallies: dict[EntryId, Tally] = {}
        self.questions: dict[Hashable, Tally] = {}
        self._unreported: dict[AuthorKey, tuple[FeedId, float]] = {}
        """The feed that each author is to be told of, and from when on."""
        self._next_report: dict[AuthorKey, float] = {}
        """When each may be told again."""
        self._next_round = 0.0
        """When those that have to wait for that are told, all together."""
        self._reports_timed = self._tallies_timed = False

    def member(self, member: MemberNamed) -> None:
        """*member* is there, has left, or is otherwise than before."""
        if member.key not in self._members:
            self._counted.cache_clear()
        self._members[member.key] = member.name, member.reachable
        if member.left:
            self._drop(member.key)

    def forget(self, name: NodeName) -> None:
        """The member *name* counts no more."""
        for key, (its, _) in list(self._members.items()):
            if its == name and key != self._me:
                self._drop(key)

    def _drop(self, key: AuthorKey) -> None:
        del self._members[key]
        self._next_report.pop(key, None)
        self._counted.cache_clear()

    def heard(self, received: DatagramReceived) -> list[Effect]:
        """A member asks, or tells."""
        sender, told = received.sender, received.datagram
        if isinstance(told, HasAsked):
            return [SendDatagram(sender, HasUpTo(told.feed, self._reach(told.feed)))]
        effects: list[Effect] = []
        if not isinstance(told, HasUpTo):
            return effects
        for id, tally in self.tallies.items():
            if sender not in tally.has and id.seq <= told.end and id.feed == told.feed:
                tally.has[sender] = True
                effects += self._changed(tally)
        for ask, tally in list(self.questions.items()):
            if sender not in tally.has and tally.id.feed == told.feed:
                tally.has[sender] = tally.id.seq <= told.end
                effects += [] if self._silent(tally) else self._answer(ask)
        return effects

    # --- what others said: their authors are told that it is here -----------------

    def kept(self, feeds: Iterable[FeedId], now: float) -> list[Effect]:
        """Something new of others' *feeds* is on disk."""
        for feed in feeds:
            if feed.author in self._members and self._me in self._counted(feed.author):
                _, due = self._unreported.get(feed.author, (feed, now + FIRST_REPORT))
                self._unreported[feed.author] = feed, due
        if not self._unreported or self._reports_timed:
            return []
        self._reports_timed = True
        first = min(map(self._waits_until, self._unreported))
        return [StartTimer(ReportsDue(), max(0.0, first - now))]

    def report(self, now: float) -> list[Effect]:
        """Tell those authors it is time to tell; the others a little later."""
        self._reports_timed, self._next_round = False, now + REPORT_INTERVAL
        effects: list[Effect] = []
        for author, (feed, due) in list(self._unreported.items()):
            if max(due, self._next_report.get(author, 0.0)) <= now + TIMER_SLACK:
                del self._unreported[author]
                self._next_report[author] = self._next_round
                effects.append(SendDatagram(author, HasUpTo(feed, self._reach(feed))))
        return [*effects, *self.kept((), now)]

    def _waits_until(self, author: AuthorKey) -> float:
        _, due = self._unreported[author]
        return due if self._next_report.get(author, 0.0) <= due else self._next_round

    # --- what was said here: followed until all have it, for half a minute ---------

    def published(self, id: EntryId, now: float, room: RoomName | None) -> list[Effect]:
        """*id* travels: the last of its batch in the private *room*, or in none."""
        if len(self._members) == 1:
            return []
        tally = self.tallies[id] = Tally(id, room, {self._me: True}, now)
        if len(self.tallies) > MAX_TALLIES:
            del self.tallies[next(iter(self.tallies))]
        return [*self._changed(tally), *self._tally_later()]

    def ask_for_tallies(self, now: float) -> list[Effect]:
        """Ask those that have not told of the newest; forget what is settled."""
        self._tallies_timed = False
        lacking = {}
        for id, tally in list(self.tallies.items()):
            if now >= tally.since + STOP_AFTER or not (silent := self._silent(tally)):
                del self.tallies[id]
            elif now + TIMER_SLACK >= tally.since + ASK_EVERY:  # else they will tell
                lacking[tally.room], newest = silent, HasAsked(id.feed, id.seq)
        asked = dict.fromkeys(key for silent in lacking.values() for key in silent)
        return [*(SendDatagram(key, newest) for key in asked), *self._tally_later()]

    def _tally_later(self) -> list[Effect]:
        if self._tallies_timed or not self.tallies:
            return []
        self._tallies_timed = True
        return [StartTimer(TallyDue(), ASK_EVERY)]

    def _changed(self, tally: Tally) -> list[Effect]:
        if not self.is_watched:
            return []
        return [Notify(events.ReceiptChanged(tally.id, self._receipt(tally)))]

    # --- on demand: all that are counted are asked, three times --------------------

    def ask(self, asked: events.ReceiptAsked) -> list[Effect]:
        """``Answered`` follows, or ``Declined`` if too many ask at once."""
        if len(self.questions) >= MAX_TALLIES:
            busy = "too many ask for receipts at once: try again"
            return [Declined(asked.ask, busy)]
        is_here = self._reach(asked.id.feed) >= asked.id.seq
        self.questions[asked.ask] = Tally(asked.id, asked.room, {self._me: is_here})
        return self.ask_silent(AnswerDue(asked.ask, 0))

    def ask_silent(self, due: AnswerDue) -> list[Effect]:
        """Ask those once more who are silent, or give the answer without them."""
        tally = self.questions.get(due.ask)
        if tally is None:
            return []
        if due.tries == len(ANSWER_WAITS) or not (silent := self._silent(tally)):
            return self._answer(due.ask)
        question = HasAsked(tally.id.feed, tally.id.seq)
        again = StartTimer(AnswerDue(due.ask, due.tries + 1), ANSWER_WAITS[due.tries])
        return [*(SendDatagram(key, question) for key in silent), again]

    def _answer(self, ask: Hashable) -> list[Effect]:
        return [Answered(ask, self._receipt(self.questions.pop(ask)))]

    # --- whose word counts ---------------------------------------------------------

    def _choose_counted(self, author: AuthorKey) -> list[AuthorKey]:
        """Who tells *author*, and the author itself if it is a member."""
        others = [key for key in self._members if key != author]
        if len(others) > MAX_REPORTERS:
            others.sort(key=lambda key: sha256(author + key).digest())
            del others[MAX_REPORTERS:]
        return [author, *others] if author in self._members else others

    def _silent(self, tally: Tally) -> list[AuthorKey]:
        """Who is counted, could tell, and has not."""
        among = self._nodes(tally.room)
        counted = self._counted(tally.id.author) if among is None else sorted(among)
        keys = (key for key in counted if key not in tally.has and key in self._members)
        return [key for key in keys if self._members[key][1]]

    def _receipt(self, tally: Tally) -> Receipt:
        among = self._nodes(tally.room)
        counted = self._counted(tally.id.author) if among is None else among
        have = filter(tally.has.get, counted)
        names = [self._members[key][0] for key in have if key in self._members]
        if among is None:
            return Receipt(tuple(names), len(counted), len(self._members))
        return Receipt(tuple(sorted(names)), len(among), len(among), tally.room)
