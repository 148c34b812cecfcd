"""
Track which nodes have persisted a message.

Each member reports to an author, over UDP, a range of the author's feed that it has on
disk, and the hash at the end of that range. The author tallies these reports for its
own messages, and any node can ask which members have a given entry. A report counts
only if its hash matches ours, because a fork gives two entries the same ID.

The sender of a datagram is not authenticated (see ``wire.datagrams``), so receipts are
only reported to users and programs. No protocol decision depends on them.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import lru_cache, partial
from hashlib import sha256
from heapq import nsmallest
from itertools import islice
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import MAX_SEQ, AuthorKey, EntryId, FeedId, NodeName
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import Effect, Receipt
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.delivery.copies import Copies
from gossipchat.chat.protocol.delivery.reply_wait import ReplyWait
from gossipchat.cluster.effects import (
    Notify,
    RequestCompleted,
    RequestRejected,
)
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.membership.events import MemberSilent, Status
from gossipchat.cluster.membership.member_list import ListedMember, NodeChange
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
    SendIndirectly,
)

REPORT_INTERVAL = 1.0
"""Seconds between receipts to authors that keep sending. They are sent together."""

FOLLOW_UP_INTERVAL = 2.0
"""Seconds between queries to the members that have not confirmed our message."""

FOLLOW_UP_TIMEOUT = 30.0
"""Seconds after which this node stops querying the members that have not confirmed a
local message."""

COPY_QUERY_INTERVAL = 5.0
"""Seconds between queries while no member has confirmed some local entries. Members
send no receipts of their own for old entries, such as those written while offline."""

MAX_COPY_QUERIES = 12
"""Number of those queries that follow a local write, or a member's return."""

SHARED_TALLY_PERIOD = 0.1
"""Seconds for which a run of broadcasts shares a tally, which is about one push."""

MAX_TALLIES = 64
"""Maximum number of tracked local batches, and also of pending receipt requests."""

MAX_REPORTERS = 64
"""Maximum number of members that send receipts to an author. Those with the lowest
hash(author, member) are chosen, so both sides agree without coordinating."""

RESPONSE_TIMEOUTS = (0.3, 0.5, 0.5, 0.5)
"""Seconds to wait for receipts after each round of queries. The receipt request
completes after the last wait. The last round leaves time to find a helper first."""

DIRECT_TIMEOUT = 0.75
"""Seconds without a direct answer after which a query also takes the other paths.
This allows for a satellite link, and ends before a receipt request's third round."""

MAX_REMEMBERED = 4096
"""Maximum number of reports that are kept, one per member and feed, to answer for
members that have gone offline."""

TIMER_SLACK = 1e-6
"""Seconds by which a timer may fire early."""


class Tally(NamedTuple):
    """The delivery receipts for one log entry: which members have it or lack it."""

    id: EntryId
    room: PrivateRoom | None
    """If set, only the nodes in this room are counted."""
    has: dict[AuthorKey, bool]
    since: float = 0.0
    recipients: frozenset[AuthorKey] = frozenset()
    """The nodes that are asked even if they are not counted."""


class _Report(NamedTuple):
    """A range of a feed that a member has confirmed."""

    name: NodeName
    first: int
    end: int


class Receipts:
    """
    Send receipts to other authors, and tally the receipts for local messages.

    Args:
        state: The shared chat state.
        persisted_range: Returns the last range of a feed that is on disk and starts at
            or before an entry.
        room_nodes: Returns the nodes in a private room.
        reply_wait: Says whether any stored reply is not shown yet. Receipts are
            cumulative, and only storage knows which replies those are, so this node
            sends no receipts in the meantime.
        copies: Records how much of each local feed has been confirmed.
    """

    def __init__(
        self,
        state: ChatState,
        persisted_range: Callable[[EntryId], Segment | None],
        room_nodes: Callable[[PrivateRoom], frozenset[AuthorKey]],
        reply_wait: ReplyWait,
        copies: Copies,
    ) -> None:
        self.copies = copies
        self._state = state
        self._local_key = state.local_key
        self._node_of = state.people.devices.node_of
        self._persisted_range = persisted_range
        self._room_nodes = room_nodes
        self._reply_wait = reply_wait
        self._ranks = {state.local_key: b""}
        """The nodes that receive messages, each with its ``_rank`` as a reporter to
        this node. Hashing 10,000 members again after every change would take 20 ms."""
        self._counted = lru_cache(maxsize=256)(self._choose_counted)
        self._reports_to = lru_cache(maxsize=256)(self._is_counted)
        self._absent = lru_cache(maxsize=1)(self._list_absent)
        self._reports = BoundedDict[tuple[AuthorKey, FeedId], _Report](MAX_REMEMBERED)
        self.tallies = BoundedDict[EntryId, Tally](MAX_TALLIES)
        self._broadcast_tally: Tally | None = None
        self._needs_copies = bool(copies.unconfirmed())
        """Whether local messages may be waiting for their first receipt."""
        self._copy_queries_left = 0
        self._copy_queries_sent = 0
        self._unanswered_since: dict[AuthorKey, float] = {}
        """When each live member was first queried after its last direct receipt."""
        self.pending_requests: dict[Hashable, Tally] = {}
        self._unreported: dict[AuthorKey, FeedId] = {}
        """The feed for which each author is owed a receipt."""
        self._reported: set[AuthorKey] = set()
        """The authors that were sent a receipt in the current ``REPORT_INTERVAL``."""
        self._interval_ends_at = -inf

    def start(self) -> None:
        """
        Count the members that were restored from disk, and are dead until they answer.

        Otherwise a message sent after a restart would appear delivered to everyone.
        """
        for key, member in self._state.members.nodes().items():
            self._recount(key, member)

    def handle_members(self, nodes: Sequence[NodeChange]) -> list[Effect]:
        """Count the members that have joined, and no longer those that have left."""
        for node in nodes:
            self._recount(node.key, node.member)
            if not node.is_live:
                self._unanswered_since.pop(node.key, None)
        if self._needs_copies and any(
            node.has_appeared and node.key in self._ranks for node in nodes
        ):
            return self.expect_copies()
        return []

    def forget_removed(self) -> None:
        """
        Stop expecting receipts from devices that are no longer on the team's roster.
        """
        is_admitted = self._state.people.devices.is_admitted
        for key in list(self._ranks):
            if key != self._local_key and not is_admitted(key):
                del self._ranks[key]
        self._clear_caches()

    def _recount(self, key: AuthorKey, member: ListedMember | None) -> None:
        is_recipient = member is not None and self._is_recipient(key, member)
        if is_recipient == (key in self._ranks):
            return
        if is_recipient:
            self._ranks[key] = _rank(self._local_key, key)
        else:
            del self._ranks[key]
        self._clear_caches()

    def _is_recipient(self, key: AuthorKey, member: ListedMember) -> bool:
        devices = self._state.people.devices
        if member.status is Status.LEFT or not devices.is_admitted(key):
            return False
        # Without a member's tags, only its log shows that it uses chat.
        return devices.is_known(key) if member.is_restored else member.has_log

    def handle_datagram(self, received: DatagramMessage) -> list[Effect]:
        """Respond to a receipt query, or tally a receipt."""
        sender = received.sender
        datagram = received.datagram
        if isinstance(datagram, ReceiptQueryDatagram):
            if self._reply_wait.is_waiting:
                return []  # The sender asks again.
            entry = datagram.feed.entry(datagram.seq)
            receipt = self._receipt_for(entry, datagram.end)
            if datagram.is_indirect:
                receipt = replace(receipt, is_indirect=True)
                return [SendIndirectly(to=sender, datagram=receipt)]
            return [SendDatagram(sender, receipt)]
        if isinstance(datagram, ReceiptDatagram):
            if not datagram.is_indirect:
                self._unanswered_since.pop(sender, None)
            self._remember(sender, datagram)
            return [
                *self.copies.handle_receipt(datagram),
                *self._update_tallies(sender, datagram),
                *self._update_requests(sender, datagram),
            ]
        return []

    # --- Sending receipts for remote messages -----------------------------------------

    def handle_persisted(self, feeds: Iterable[FeedId]) -> list[Effect]:
        """Send receipts for the remote feeds that have newly persisted entries."""
        for feed in feeds:
            node = self._node_of(feed.author)
            if node in self._ranks and self._reports_to(node):
                self._unreported[feed.author] = feed
        return self._report()

    def _report(self) -> list[Effect]:
        """
        Send the pending receipts, at most one to each author per ``REPORT_INTERVAL``.
        """
        now = self._state.now
        if now + TIMER_SLACK >= self._interval_ends_at:
            self._interval_ends_at = now + REPORT_INTERVAL
            self._reported.clear()
        effects: list[Effect] = []
        for author in list(self._unreported):
            if author not in self._reported and not self._reply_wait.is_waiting:
                self._reported.add(author)
                newest = self._unreported.pop(author).entry(MAX_SEQ)
                receipt = self._receipt_for(newest)
                effects.append(SendDatagram(self._node_of(author), receipt))
        if self._unreported:
            effects += self._state.call_later(
                self._interval_ends_at - now, self._report
            )
        return effects

    def _receipt_for(self, entry: EntryId, their_end: int = MAX_SEQ) -> ReceiptDatagram:
        feed = entry.feed
        part = self._persisted_range(entry)
        if part is None:
            return ReceiptDatagram(feed, first=0, end=0, tip=b"")
        receipt = ReceiptDatagram(
            feed,
            first=part.first,
            end=part.last,
            tip=part.tip,
            is_rest_expired=self._has_expired_before(feed.entry(part.first)),
        )
        if part.first <= their_end < part.last:
            tip = self._state.log.tip_at(feed.entry(their_end))
            if tip is not None:
                receipt = replace(receipt, end=their_end, tip=tip)
        return receipt

    def _has_expired_before(self, entry: EntryId) -> bool:
        """Return whether no neighbor can pass on the entries that precede one."""
        log = self._state.log
        last = entry.seq - 1
        if not last or not log.has_expired_elsewhere(entry.feed.entry(last)):
            return False
        offered = log.obtainable(entry.feed).within(1, last)
        return not offered.minus(log.persisted(entry.feed))

    # --- Checking receipts ------------------------------------------------------------

    def _query(self, queries: Iterable[tuple[AuthorKey, EntryId]]) -> list[Effect]:
        """Send one round of queries, each of which asks a member about an entry."""
        now = self._state.now
        effects: list[Effect] = []
        for to, id in queries:
            part = self._state.log.segment_up_to(id)
            end = 0 if part is None else part.last
            query = ReceiptQueryDatagram(id.feed, seq=id.seq, end=end)
            effects.append(SendDatagram(to, query))
            waited = now - self._unanswered_since.setdefault(to, now)
            if waited:
                effects.append(MemberSilent(key=to, seconds=waited))
            if waited >= DIRECT_TIMEOUT:
                query = replace(query, is_indirect=True)
                effects.append(SendIndirectly(to=to, datagram=query))
        return effects

    def _confirms(self, receipt: ReceiptDatagram, id: EntryId) -> bool | None:
        """Return whether a receipt covers an entry, or None if we cannot tell."""
        if receipt.feed != id.feed:
            return None
        if id.seq > receipt.end:
            return False
        first_required = id.seq if receipt.is_rest_expired else self._first_required(id)
        if receipt.first > first_required:
            return False
        tip = self._state.log.tip_at(receipt.feed.entry(receipt.end))
        return None if tip is None else tip == receipt.tip

    def _first_required(self, id: EntryId) -> int:
        """
        Return the entry from which a member needs a feed for an entry to be confirmed.

        Clients apply the receipt for a local message to the earlier ones too. Entries
        that we can no longer send are exempt, because they may be gone for good.
        """
        if self._node_of(id.author) != self._local_key:
            return id.seq
        for feed in self._state.log.feeds_of(id.feed):
            for first, last in feed.ranges:
                if feed.id == id.feed and first <= id.seq <= last:
                    return first
        return id.seq

    def _remember(self, sender: AuthorKey, receipt: ReceiptDatagram) -> None:
        """Keep a member's furthest report, which stays true after it goes offline."""
        known = self._reports.get((sender, receipt.feed))
        name = self._name_of(sender)
        if name is None or receipt.end <= (known.end if known else 0):
            return
        if self._confirms(receipt, receipt.feed.entry(receipt.end)):
            report = _Report(name=name, first=receipt.first, end=receipt.end)
            self._reports.put((sender, receipt.feed), report)

    def _has_reported(self, key: AuthorKey, id: EntryId) -> bool:
        report = self._reports.get((key, id.feed))
        if report is None:
            return False
        holder = self._state.members.named(report.name)
        if holder is not None and holder.key != key and holder.key in self._ranks:
            # A reinstalled node takes over the name, but not the entries.
            return False
        return report.first <= id.seq <= report.end

    # --- Tracking local messages ------------------------------------------------------

    def track(self, id: EntryId, room: PrivateRoom | None) -> list[Effect]:
        """
        Start tallying the receipts for a local entry.

        Args:
            id: The last entry of a batch that concerns ``room``.
            room: The private room whose nodes are counted, or None for all members.
        """
        if len(self._ranks) == 1:
            return []
        tally = Tally(
            id=id, room=room, has={self._local_key: True}, since=self._state.now
        )
        self.tallies.put(id, tally)
        timer = self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)
        return [self._notify(tally), *timer]

    def track_broadcasts(self, id: EntryId) -> list[Effect]:
        """
        Like ``track``, for a batch that has no chat messages.

        No client shows its receipts, and they are cumulative, so it takes over the
        tally of the batch just before it.
        """
        if len(self._ranks) == 1:
            return []
        since = self._state.now
        previous = self._broadcast_tally
        if (
            previous is not None
            and previous.id.feed == id.feed
            and since < previous.since + SHARED_TALLY_PERIOD
        ):
            self.tallies.pop(previous.id, None)
            since = previous.since
        tally = Tally(id=id, room=None, has={self._local_key: True}, since=since)
        self._broadcast_tally = tally
        self.tallies.put(id, tally)
        return self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)

    @property
    def is_awaiting_receipts(self) -> bool:
        """Whether a reachable member has yet to confirm a recent local entry."""
        if self.copies.unconfirmed() and self._reachable():
            return True
        return any(map(self._unresponsive, self.tallies.values()))

    def _update_tallies(
        self, sender: AuthorKey, receipt: ReceiptDatagram
    ) -> list[Effect]:
        effects: list[Effect] = []
        for id, tally in self.tallies.items():
            if sender not in tally.has and self._confirms(receipt, id):
                tally.has[sender] = True
                effects.append(self._notify(tally))
        return effects

    def _follow_up(self) -> list[Effect]:
        """
        Query the members that have not yet confirmed a local message.

        Messages whose tracking has finished are dropped.
        """
        now = self._state.now
        overdue = []
        for id, tally in list(self.tallies.items()):
            if now >= tally.since + FOLLOW_UP_TIMEOUT or not self._unresponsive(tally):
                del self.tallies[id]
            elif now + TIMER_SLACK >= tally.since + FOLLOW_UP_INTERVAL:
                overdue.append(tally)

        # Receipts are cumulative, so only a device's newest tally of each room matters,
        # and one query per member covers all of its rooms.
        newest = {tally.id.author: tally.id for tally in overdue}
        newest_by_room = {(tally.id.author, tally.room): tally for tally in overdue}
        queries = dict.fromkeys(
            (key, newest[tally.id.author])
            for tally in newest_by_room.values()
            for key in self._unresponsive(tally)
        )
        effects = self._query(queries)
        if self.tallies:
            effects += self._state.call_later(FOLLOW_UP_INTERVAL, self._follow_up)
        return effects + self._schedule_copy_query()

    def _notify(self, tally: Tally) -> Notify:
        return Notify(events.ReceiptChanged(id=tally.id, receipt=self._receipt(tally)))

    # --- Finding a copy of every local entry ------------------------------------------

    def ask_for_copies(self) -> list[Effect]:
        """Query the next reachable member about the feeds that need a receipt."""
        unconfirmed = self.copies.unconfirmed()
        members = self._reachable() if unconfirmed else []
        if not members:
            return []
        member = members[self._copy_queries_sent % len(members)]
        self._copy_queries_sent += 1
        return self._query([(member, id) for id in unconfirmed])

    def expect_copies(self) -> list[Effect]:
        """Query members for a while, unless the local entries are confirmed first."""
        self._needs_copies = True
        self._copy_queries_left = MAX_COPY_QUERIES
        return self._schedule_copy_query()

    def _schedule_copy_query(self) -> list[Effect]:
        # While there are tallies, their queries serve the same purpose.
        if self.tallies or len(self._ranks) == 1 or not self._copy_queries_left:
            return []
        self._needs_copies = bool(self.copies.unconfirmed())
        if not self._needs_copies:
            return []
        return self._state.call_later(COPY_QUERY_INTERVAL, self._repeat_copy_query)

    def _repeat_copy_query(self) -> list[Effect]:
        self._copy_queries_left -= 1
        return self.ask_for_copies() + self._schedule_copy_query()

    def _reachable(self) -> list[AuthorKey]:
        return list(filter(self._state.members.is_live, self._ranks))

    def _name_of(self, key: AuthorKey) -> NodeName | None:
        """Return the name of a node that receives messages."""
        return self._state.node_name(key) if key in self._ranks else None

    # --- Receipt requests -------------------------------------------------------------

    def handle_request(self, request: events.ReceiptRequest) -> list[Effect]:
        """
        Start asking the members whether they have an entry.

        The request is rejected if too many others are pending.
        """
        if len(self.pending_requests) >= MAX_TALLIES:
            reason = "too many receipt requests are in progress; try again later"
            return [RequestRejected(request.request_id, reason)]
        part = self._persisted_range(request.id)
        is_here = part is not None and part.last >= request.id.seq
        self.pending_requests[request.request_id] = Tally(
            id=request.id,
            room=request.room,
            has={self._local_key: is_here},
            recipients=request.recipients,
        )
        return self._poll_unresponsive(request.request_id, attempts=0)

    def _poll_unresponsive(self, request_id: Hashable, attempts: int) -> list[Effect]:
        """
        Query the members that have not yet responded to a receipt request.

        The request completes once every member has responded, or after the last
        attempt.
        """
        tally = self.pending_requests.get(request_id)
        if tally is None:
            return []
        unresponsive = self._unresponsive(tally)
        if not unresponsive or attempts == len(RESPONSE_TIMEOUTS):
            return [self._respond(request_id)]
        timer = self._state.call_later(
            RESPONSE_TIMEOUTS[attempts],
            self._poll_unresponsive,
            request_id,
            attempts + 1,
        )
        return [*self._query((key, tally.id) for key in unresponsive), *timer]

    def _update_requests(
        self, sender: AuthorKey, receipt: ReceiptDatagram
    ) -> list[Effect]:
        effects: list[Effect] = []
        for request_id, tally in list(self.pending_requests.items()):
            has_entry = self._confirms(receipt, tally.id)
            if sender not in tally.has and has_entry is not None:
                tally.has[sender] = has_entry
                if not has_entry and self._has_reported(sender, tally.id):
                    # The member has lost the entry, as after a restore from a backup.
                    del self._reports[sender, tally.id.feed]
                if not self._unresponsive(tally):
                    effects.append(self._respond(request_id))
        return effects

    def _respond(self, request_id: Hashable) -> RequestCompleted:
        tally = self.pending_requests.pop(request_id)
        for key in (*self._awaited_in(tally), *tally.recipients):
            tally.has.setdefault(key, self._has_reported(key, tally.id))
        return RequestCompleted(request_id, self._receipt(tally))

    # --- Choosing the members to count ------------------------------------------------

    def _clear_caches(self) -> None:
        self._counted.cache_clear()
        self._reports_to.cache_clear()
        self._absent.cache_clear()

    def _list_absent(self) -> list[AuthorKey]:
        """
        Return the team's computers and servers that are not members of the cluster.

        A message that only the others have is still waiting for them, and must not be
        shown as delivered.
        """
        roster = self._state.people.roster
        if roster is None:
            return []
        nodes = {
            proof.host or proof.device
            for person in roster.people.values()
            for proof in person.devices
        }
        return sorted(nodes - self._ranks.keys())

    def _choose_counted(self, author: AuthorKey) -> list[AuthorKey]:
        """
        Return the members whose receipts are tallied for an author's messages.

        At most ``MAX_REPORTERS`` others are chosen. The author is included if it is a
        member.
        """
        others = [key for key in self._ranks if key != author]
        if len(others) > MAX_REPORTERS:
            others = nsmallest(
                MAX_REPORTERS, others, key=partial(self._rank_of, author)
            )
        return [author, *others] if author in self._ranks else others

    def _rank_of(self, author: AuthorKey, member: AuthorKey) -> bytes:
        if author == self._local_key:
            return self._ranks[member]
        return _rank(author, member)

    def _is_counted(self, author: AuthorKey) -> bool:
        """
        Return whether this node is one of those chosen to send receipts to an author.

        This runs for every author that sends, so it stops as early as it can instead of
        hashing all members.
        """
        if len(self._ranks) <= MAX_REPORTERS or author == self._local_key:
            return True
        local_rank = _rank(author, self._local_key)
        preferred = (
            key
            for key in self._ranks
            if key != author and _rank(author, key) < local_rank
        )
        return len(list(islice(preferred, MAX_REPORTERS))) < MAX_REPORTERS

    def _counted_in(self, tally: Tally) -> list[AuthorKey]:
        if tally.room is None:
            return self._counted(self._node_of(tally.id.author))
        return sorted(self._room_nodes(tally.room))

    def _unresponsive(self, tally: Tally) -> list[AuthorKey]:
        """Return the reachable members from which a tally still expects a receipt."""
        asked = dict.fromkeys([*self._counted_in(tally), *sorted(tally.recipients)])
        silent = (key for key in asked if key not in tally.has and key in self._ranks)
        return list(filter(self._state.members.is_live, silent))

    def _awaited_in(self, tally: Tally) -> list[AuthorKey]:
        """Return the nodes that need an entry before it counts as delivered."""
        absent = self._absent() if tally.room is None else ()
        return [*self._counted_in(tally), *absent]

    def _name_in(self, tally: Tally, key: AuthorKey) -> NodeName | None:
        """Return a node's name, or the one that it had when it confirmed an entry."""
        name = self._name_of(key)
        if name is None and (report := self._reports.get((key, tally.id.feed))):
            return report.name
        return name

    def _receipt(self, tally: Tally) -> Receipt:
        awaited = self._awaited_in(tally)
        names = []
        waiting = []
        for key in awaited:
            if tally.has.get(key) and (name := self._name_in(tally, key)):
                names.append(name)
            else:
                waiting.append(key)
        if tally.room is None:
            return Receipt(
                have=tuple(names),
                waiting=tuple(waiting),
                members=len(self._ranks) + len(self._absent()),
                holders=frozenset(filter(tally.has.get, tally.has)),
            )
        return Receipt(
            have=tuple(sorted(names)),
            waiting=tuple(waiting),
            members=len(awaited),
            room=tally.room.name,
        )


def _rank(author: AuthorKey, member: AuthorKey) -> bytes:
    """
    Return a member's rank, as a hash, for sending receipts to an author.

    The members with the lowest hashes are chosen to send receipts.
    """
    return sha256(author + member).digest()
