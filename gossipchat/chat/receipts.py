"""
Track which nodes have persisted a message.

Each member reports to an author, over UDP, the sequence number up to which it has the
author's feed on disk without gaps. The author tallies these reports for its own
messages, and any node can ask which members have a given entry.

The sender of a datagram is not authenticated (see ``wire.datagrams``), so receipts are
only shown to users. No protocol decision depends on them.
"""

from collections.abc import Callable, Hashable, Iterable
from functools import lru_cache
from hashlib import sha256
from itertools import islice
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
"""Seconds before the first receipt is sent to an author. The delay lets the message
spread before receipts compete with it."""

REPORT_INTERVAL = 1.0
"""Seconds between receipts to authors that keep sending. They are sent together."""

FOLLOW_UP_INTERVAL, FOLLOW_UP_TIMEOUT = 2.0, 30.0
"""How often, and for how long, members that have not confirmed one of our messages are
queried, in seconds."""

MAX_TALLIES = 64
"""Maximum number of tracked local batches, and also of pending receipt requests."""

MAX_REPORTERS = 64
"""Maximum number of members that send receipts to an author. Those with the lowest
hash(author, member) are chosen, so both sides agree without coordinating."""

RESPONSE_TIMEOUTS = (0.3, 0.5, 1.0)
"""Seconds to wait after each round of queries. After the last, the request
completes."""

TIMER_SLACK = 1e-6
"""Seconds by which a timer may fire early."""


class Tally(NamedTuple):
    """The members that have reported on an entry, and whether each of them has it."""

    id: EntryId
    room: RoomName | None
    has: dict[AuthorKey, bool]
    since: float = 0.0


class Receipts:
    """
    Send receipts to other authors, and tally the receipts for local messages.

    Args:
        state: The shared chat state.
        persisted_up_to: Returns how far a feed is on disk without gaps.
        room_nodes: Returns the nodes in a private room, or None for any other room.
    """

    def __init__(
        self,
        state: ChatState,
        persisted_up_to: Callable[[FeedId], int],
        room_nodes: Callable[[RoomName | None], frozenset[AuthorKey] | None],
    ) -> None:
        self._state, self._local_key, self._persisted_up_to, self._room_nodes = (
            state,
            state.local_key,
            persisted_up_to,
            room_nodes,
        )
        self._members = {state.local_key: (state.name, True)}
        """The name and reachability of each member that has not left."""
        self._counted = lru_cache(maxsize=256)(self._choose_counted)
        self._reports_to = lru_cache(maxsize=256)(self._is_counted)
        self.tallies = BoundedDict[EntryId, Tally](MAX_TALLIES)
        self.pending_requests: dict[Hashable, Tally] = {}
        self._unreported: dict[AuthorKey, FeedId] = {}
        """The feed for which each author is owed a receipt."""
        self._reported: set[AuthorKey] = set()
        """The authors that were sent a receipt in the current ``REPORT_INTERVAL``."""

    def handle_member(self, member: MemberIdentified) -> None:
        """Record that a member has joined, left or changed."""
        if member.left or member.key not in self._members:
            self._counted.cache_clear()
            self._reports_to.cache_clear()
        self._members[member.key] = member.name, member.reachable
        if member.left:
            del self._members[member.key]

    def forget(self, name: NodeName) -> None:
        """Stop counting a member that has been forgotten."""
        for key, (member_name, _) in list(self._members.items()):
            if member_name == name and key != self._local_key:
                del self._members[key]
                self._counted.cache_clear()
                self._reports_to.cache_clear()

    def handle_datagram(self, received: DatagramMessage) -> list[Effect]:
        """Respond to a receipt query, or tally a receipt."""
        sender, datagram = received.sender, received.datagram
        if isinstance(datagram, ReceiptQueryDatagram):
            return [
                SendDatagram(
                    sender,
                    ReceiptDatagram(
                        datagram.feed, self._persisted_up_to(datagram.feed)
                    ),
                )
            ]
        effects: list[Effect] = []
        if not isinstance(datagram, ReceiptDatagram):
            return effects
        for id, tally in self.tallies.items():
            if (
                sender not in tally.has
                and id.seq <= datagram.end
                and id.feed == datagram.feed
            ):
                tally.has[sender] = True
                effects.append(Notify(events.ReceiptChanged(id, self._receipt(tally))))
        for request_id, tally in list(self.pending_requests.items()):
            if sender not in tally.has and tally.id.feed == datagram.feed:
                tally.has[sender] = tally.id.seq <= datagram.end
                effects += (
                    [] if self._unresponsive(tally) else self._respond(request_id)
                )
        return effects

    # --- Sending receipts for remote messages -----------------------------------------

    def handle_persisted(self, feeds: Iterable[FeedId]) -> list[Effect]:
        """Schedule receipts for the remote feeds that have newly persisted entries."""
        for feed in feeds:
            if feed.author in self._members and self._reports_to(feed.author):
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

    # --- Tracking local messages ------------------------------------------------------

    def track(self, id: EntryId, room: RoomName | None) -> list[Effect]:
        """
        Track receipts for a batch's last entry in a private room, or outside of any.
        """
        if len(self._members) == 1:
            return []
        tally = Tally(id, room, {self._local_key: True}, self._state.now)
        self.tallies.put(id, tally)
        notification = Notify(events.ReceiptChanged(id, self._receipt(tally)))
        return [
            notification,
            *self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up),
        ]

    def _follow_up(self) -> list[Effect]:
        """Drop finished tallies, and query the members that have not confirmed yet."""
        unconfirmed, now = {}, self._state.now
        for id, tally in list(self.tallies.items()):
            if now >= tally.since + FOLLOW_UP_TIMEOUT or not (
                unresponsive := self._unresponsive(tally)
            ):
                del self.tallies[id]
            elif now + TIMER_SLACK >= tally.since + FOLLOW_UP_INTERVAL:
                unconfirmed[tally.room], newest = (
                    unresponsive,
                    ReceiptQueryDatagram(id.feed, id.seq),
                )
        recipients = dict.fromkeys(
            key for unresponsive in unconfirmed.values() for key in unresponsive
        )
        timer = (
            self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)
            if self.tallies
            else []
        )
        return [*(SendDatagram(key, newest) for key in recipients), *timer]

    # --- Receipt requests -------------------------------------------------------------

    def handle_request(self, request: events.ReceiptRequest) -> list[Effect]:
        """Start querying the members, or reject the request if too many are pending."""
        if len(self.pending_requests) >= MAX_TALLIES:
            reason = "too many receipt requests are in progress; try again later"
            return [RequestRejected(request.request_id, reason)]
        is_here = self._persisted_up_to(request.id.feed) >= request.id.seq
        self.pending_requests[request.request_id] = Tally(
            request.id, request.room, {self._local_key: is_here}
        )
        return self._poll_unresponsive(request.request_id, 0)

    def _poll_unresponsive(self, request_id: Hashable, attempts: int) -> list[Effect]:
        """Query the members that have not responded, or finish without them."""
        tally = self.pending_requests.get(request_id)
        if tally is None:
            return []
        if attempts == len(RESPONSE_TIMEOUTS) or not (
            unresponsive := self._unresponsive(tally)
        ):
            return self._respond(request_id)
        query = ReceiptQueryDatagram(tally.id.feed, tally.id.seq)
        timer = self._state.call_later(
            RESPONSE_TIMEOUTS[attempts],
            self._poll_unresponsive,
            request_id,
            attempts + 1,
        )
        return [*(SendDatagram(key, query) for key in unresponsive), *timer]

    def _respond(self, request_id: Hashable) -> list[Effect]:
        return [
            RequestCompleted(
                request_id, self._receipt(self.pending_requests.pop(request_id))
            )
        ]

    # --- Choosing the members to count ------------------------------------------------

    def _choose_counted(self, author: AuthorKey) -> list[AuthorKey]:
        """Return the members that report to an author, plus the author if a member."""
        others = [key for key in self._members if key != author]
        if len(others) > MAX_REPORTERS:
            others.sort(key=lambda key: sha256(author + key).digest())
            del others[MAX_REPORTERS:]
        return [author, *others] if author in self._members else others

    def _is_counted(self, author: AuthorKey) -> bool:
        """
        Return whether this node is among ``_choose_counted(author)``.

        This runs for every author that sends, so it stops as early as it can instead of
        hashing all members.
        """
        if len(self._members) <= MAX_REPORTERS or author == self._local_key:
            return True
        local_hash = sha256(author + self._local_key).digest()
        preferred = (
            key
            for key in self._members
            if key != author and sha256(author + key).digest() < local_hash
        )
        return len(list(islice(preferred, MAX_REPORTERS))) < MAX_REPORTERS

    def _unresponsive(self, tally: Tally) -> list[AuthorKey]:
        """Return the counted members that are reachable but have not reported."""
        room_nodes = self._room_nodes(tally.room)
        counted = (
            self._counted(tally.id.author) if room_nodes is None else sorted(room_nodes)
        )
        keys = (key for key in counted if key not in tally.has and key in self._members)
        return [key for key in keys if self._members[key][1]]

    def _receipt(self, tally: Tally) -> Receipt:
        room_nodes = self._room_nodes(tally.room)
        counted = self._counted(tally.id.author) if room_nodes is None else room_nodes
        have = filter(tally.has.get, counted)
        names = [self._members[key][0] for key in have if key in self._members]
        if room_nodes is None:
            return Receipt(tuple(names), len(counted), len(self._members))
        return Receipt(
            tuple(sorted(names)), len(room_nodes), len(room_nodes), tally.room
        )
