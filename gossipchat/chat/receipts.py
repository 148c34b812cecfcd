"""
How far a message has got, as the members themselves say.

Each member tells an author, by UDP, up to which entry it has the author's feed on disk
without a gap. The author counts what is told of its own messages, and anybody may ask
who has an entry. A datagram's sender is its own claim (``wire.datagrams``): receipts
inform people, and nothing is decided by them.
"""

from collections.abc import Callable, Hashable, Iterable
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from gossipchat.chat import events
from gossipchat.chat.events import Effect, Receipt
from gossipchat.chat.state import ChatState
from gossipchat.effects import (
    MemberIdentified,
    Notify,
    RequestCompleted,
    RequestRejected,
)
from gossipchat.types import AuthorKey, BoundedDict, EntryId, FeedId, NodeName, RoomName
from gossipchat.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
)

FIRST_REPORT_DELAY = 0.125
"""Seconds until an author is told that its run is here: what is said shall be
everywhere before nodes are busy with telling that they have it."""

REPORT_INTERVAL = 1.0
"""Seconds between the reports to those who go on talking; they are sent together."""

FOLLOW_UP_INTERVAL, FOLLOW_UP_TIMEOUT = 2.0, 30.0
"""Seconds: how often, and how long, those are asked that lack an own message."""

MAX_TALLIES = 64
"""Own batches that are followed at once; and questions that wait for an answer."""

MAX_REPORTERS = 64
"""Of more members only the lowest in hash(author, member) tell, and are counted: both
sides come to the same by themselves."""

RESPONSE_TIMEOUTS = (0.3, 0.5, 1.0)
"""Seconds until those who are silent are asked once more; then the answer is given."""

TIMER_SLACK = 1e-6
"""Seconds: a timer may come by so much too early."""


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
        state: ChatState,
        reach: Callable[[FeedId], int],
        nodes: Callable[[RoomName | None], frozenset[AuthorKey] | None],
    ) -> None:
        self._state, self._local_key, self._persisted_up_to, self._room_nodes = (
            state,
            state.local_key,
            reach,
            nodes,
        )
        self._members = {state.local_key: (state.name, True)}
        """Who has not left: their name, and whether they are reachable."""
        self._counted = lru_cache(maxsize=256)(self._choose_counted)
        self.tallies = BoundedDict[EntryId, Tally](MAX_TALLIES)
        self.pending_requests: dict[Hashable, Tally] = {}
        self._unreported: dict[AuthorKey, FeedId] = {}
        """The feed that each author is to be told of."""
        self._reported: set[AuthorKey] = set()
        """Who was told in this ``REPORT_INTERVAL``."""

    def handle_member(self, member: MemberIdentified) -> None:
        """*member* is there, has left, or is otherwise than before."""
        if member.left or member.key not in self._members:
            self._counted.cache_clear()
        self._members[member.key] = member.name, member.reachable
        if member.left:
            del self._members[member.key]

    def forget(self, name: NodeName) -> None:
        """The member *name* counts no more."""
        for key, (its, _) in list(self._members.items()):
            if its == name and key != self._local_key:
                del self._members[key]
                self._counted.cache_clear()

    def handle_datagram(self, received: DatagramMessage) -> list[Effect]:
        """A member asks, or tells."""
        sender, told = received.sender, received.datagram
        if isinstance(told, ReceiptQueryDatagram):
            return [
                SendDatagram(
                    sender, ReceiptDatagram(told.feed, self._persisted_up_to(told.feed))
                )
            ]
        effects: list[Effect] = []
        if not isinstance(told, ReceiptDatagram):
            return effects
        for id, tally in self.tallies.items():
            if sender not in tally.has and id.seq <= told.end and id.feed == told.feed:
                tally.has[sender] = True
                effects.append(Notify(events.ReceiptChanged(id, self._receipt(tally))))
        for ask, tally in list(self.pending_requests.items()):
            if sender not in tally.has and tally.id.feed == told.feed:
                tally.has[sender] = tally.id.seq <= told.end
                effects += [] if self._unresponsive(tally) else self._respond(ask)
        return effects

    # --- what others said: their authors are told that it is here -----------------

    def handle_persisted(self, feeds: Iterable[FeedId]) -> list[Effect]:
        """Something new of others' *feeds* is on disk."""
        for feed in feeds:
            if feed.author in self._members and self._local_key in self._counted(
                feed.author
            ):
                self._unreported[feed.author] = feed
        has_new = not self._reported.issuperset(self._unreported)
        return (
            self._state.call_later(FIRST_REPORT_DELAY, self._report) if has_new else []
        )

    def _report(self, interval_is_over: bool = False) -> list[Effect]:
        if interval_is_over:
            self._reported.clear()
        due = [author for author in self._unreported if author not in self._reported]
        self._reported.update(due)
        effects = (
            self._state.call_later(REPORT_INTERVAL, self._report, True) if due else []
        )
        for feed in map(self._unreported.pop, due):
            effects.append(
                SendDatagram(
                    feed.author, ReceiptDatagram(feed, self._persisted_up_to(feed))
                )
            )
        return effects

    # --- what was said here: followed until all have it, for half a minute ---------

    def track(self, id: EntryId, room: RoomName | None) -> list[Effect]:
        """*id* travels: the last of its batch in the private *room*, or in none."""
        if len(self._members) == 1:
            return []
        tally = Tally(id, room, {self._local_key: True}, self._state.now)
        self.tallies.put(id, tally)
        told = Notify(events.ReceiptChanged(id, self._receipt(tally)))
        return [told, *self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)]

    def _follow_up(self) -> list[Effect]:
        """Ask those that have not told of the newest; forget what is settled."""
        lacking, now = {}, self._state.now
        for id, tally in list(self.tallies.items()):
            if now >= tally.since + FOLLOW_UP_TIMEOUT or not (
                silent := self._unresponsive(tally)
            ):
                del self.tallies[id]
            elif (
                now + TIMER_SLACK >= tally.since + FOLLOW_UP_INTERVAL
            ):  # else they will tell
                lacking[tally.room], newest = (
                    silent,
                    ReceiptQueryDatagram(id.feed, id.seq),
                )
        asked = dict.fromkeys(key for silent in lacking.values() for key in silent)
        again = (
            self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)
            if self.tallies
            else []
        )
        return [*(SendDatagram(key, newest) for key in asked), *again]

    # --- on demand: all that are counted are asked, three times --------------------

    def handle_request(self, asked: events.ReceiptRequest) -> list[Effect]:
        """``Answered`` follows, or ``Declined`` if too many ask at once."""
        if len(self.pending_requests) >= MAX_TALLIES:
            busy = "too many receipt requests are in progress; try again later"
            return [RequestRejected(asked.request_id, busy)]
        is_here = self._persisted_up_to(asked.id.feed) >= asked.id.seq
        self.pending_requests[asked.request_id] = Tally(
            asked.id, asked.room, {self._local_key: is_here}
        )
        return self._poll_unresponsive(asked.request_id, 0)

    def _poll_unresponsive(self, ask: Hashable, tries: int) -> list[Effect]:
        """Ask those once more who are silent, or give the answer without them."""
        tally = self.pending_requests.get(ask)
        if tally is None:
            return []
        if tries == len(RESPONSE_TIMEOUTS) or not (silent := self._unresponsive(tally)):
            return self._respond(ask)
        question = ReceiptQueryDatagram(tally.id.feed, tally.id.seq)
        again = self._state.call_later(
            RESPONSE_TIMEOUTS[tries], self._poll_unresponsive, ask, tries + 1
        )
        return [*(SendDatagram(key, question) for key in silent), *again]

    def _respond(self, ask: Hashable) -> list[Effect]:
        return [RequestCompleted(ask, self._receipt(self.pending_requests.pop(ask)))]

    # --- whose word counts ---------------------------------------------------------

    def _choose_counted(self, author: AuthorKey) -> list[AuthorKey]:
        """Who tells *author*, and the author itself if it is a member."""
        others = [key for key in self._members if key != author]
        if len(others) > MAX_REPORTERS:
            others.sort(key=lambda key: sha256(author + key).digest())
            del others[MAX_REPORTERS:]
        return [author, *others] if author in self._members else others

    def _unresponsive(self, tally: Tally) -> list[AuthorKey]:
        """Who is counted, could tell, and has not."""
        among = self._room_nodes(tally.room)
        counted = self._counted(tally.id.author) if among is None else sorted(among)
        keys = (key for key in counted if key not in tally.has and key in self._members)
        return [key for key in keys if self._members[key][1]]

    def _receipt(self, tally: Tally) -> Receipt:
        among = self._room_nodes(tally.room)
        counted = self._counted(tally.id.author) if among is None else among
        have = filter(tally.has.get, counted)
        names = [self._members[key][0] for key in have if key in self._members]
        if among is None:
            return Receipt(tuple(names), len(counted), len(self._members))
        return Receipt(tuple(sorted(names)), len(among), len(among), tally.room)
