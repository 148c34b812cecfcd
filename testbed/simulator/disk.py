"""
In-memory stand-ins for the SQLite storage in ``gossipchat.chat.storage``.

A simulated disk belongs to a host, so its contents survive when the node's process
crashes and power failures, because the real storage syncs every commit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy, deepcopy
from random import Random
from typing import NamedTuple, Self

from msgspec.structs import replace

from gossipchat.base.types import (
    AuthorKey,
    EntryId,
    FeedId,
    NodeName,
    PersonId,
    SortPosition,
)
from gossipchat.chat.model.authority import Judge, is_action, is_shown_on_arrival
from gossipchat.chat.model.bodies import Join, Replacing
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import RuleKey, RuleValue, sets_rule, winning_change
from gossipchat.chat.protocol.core.deletions import (
    deletions_in,
    erase_batch,
    erased_arrivals,
    lock_owner,
    without_content,
)
from gossipchat.chat.protocol.core.discarded import valid_names
from gossipchat.chat.protocol.core.events import (
    ActionsJudged,
    ApplyRemoval,
    JudgeActions,
    NewsReleased,
    Persist,
    Persisted,
    ReleaseNews,
    RemovalApplied,
    Reveal,
    Revealed,
    RoomSource,
    StoredBatch,
)
from gossipchat.chat.protocol.delivery.incoming import messages_of
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.news_queue import Item
from gossipchat.chat.team.identity.statements import PersistPeople, PersonRecord
from gossipchat.chat.team.person import OWNER
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import is_still_valid
from gossipchat.cluster.log.entry import content_hash, lock_of
from gossipchat.cluster.log.feed import Feed, FeedEnd, Segment, is_permanent
from gossipchat.cluster.membership.events import (
    ForgetMember,
    PersistCounter,
    PersistMember,
)
from gossipchat.cluster.replication.events import CorruptionFound, FloorRaised
from testbed.simulator.news import SimulatedNews

Fact = PersistMember | ForgetMember | PersistCounter | PersistPeople
"""A small piece of state that is persisted separately from the log."""

COMMIT_LATENCY = 0.001
"""Seconds that a healthy disk takes for a read or a commit."""


class Fingerprint(NamedTuple):
    """Identifies an entry even if a fork changes its ID or gives the ID to another."""

    author: AuthorKey
    seq: int
    order_key: int
    wall_ms: int

    @classmethod
    def of(cls, message: ChatMessage) -> Fingerprint:
        """Return the fingerprint of a message's entry."""
        wall_ms = message.wall_ms if message.claimed_ms is None else message.claimed_ms
        return cls(message.id.author, message.id.seq, message.order_key, wall_ms)


class SimulatedDisk:
    """
    The persistent state of one node.

    Attributes:
        is_full: Set this to make writes to the log fail.
        is_failing: Set this to make all writes fail, as well as reads by a running
            node.
        latency: Seconds that each read or commit takes.
        messages: The visible messages, in order of arrival.
        news: The order of the messages in live streams.
        due_messages: Restored messages, and replies whose parents have just become
            visible. The next ``reveal`` shows them.
        held_replies: Replies that are held until their parents are visible.
        discarded_messages: Messages that are discarded because their device left the
            team's roster.
        actions: The actions of admins. Those that count are also in ``messages``,
            until retention deletes them.
        restricted_devices: The devices whose messages may have been discarded.
        newest: The position of each conversation's last message.
        highest_order_key: The value from which the order key continues after a restart.
        members: The persisted member list.
        counters: The persisted membership counters, such as the incarnation.
        people: The persisted records of people.
        corrupt_batches: Stored batches that cannot be read until they are rewritten.
        erased_batches: The original bytes of each batch from which a deleted message
            was erased. The node reads and clears this list after each commit.
    """

    def __init__(self) -> None:
        self.is_full = False
        self.is_failing = False
        self.latency = COMMIT_LATENCY
        self.messages: list[ChatMessage] = []
        self.news = SimulatedNews(self._is_withheld)
        self._unjudged: set[EntryId] = set()
        self.due_messages: dict[EntryId, ChatMessage] = {}
        self.held_replies: dict[EntryId, ChatMessage] = {}
        self.discarded_messages: dict[EntryId, ChatMessage] = {}
        self.actions: dict[EntryId, ChatMessage] = {}
        self._counting: dict[EntryId, ChatMessage] = {}
        self.restricted_devices: dict[AuthorKey, None] = {}
        self.newest: dict[ConversationId, SortPosition] = {}
        self.highest_order_key = 0
        self.members: dict[NodeName, PersistMember] = {}
        self.counters: dict[str, int] = {}
        self.people: dict[PersonId, PersonRecord] = {}
        self.corrupt_batches: set[Batch] = set()
        self.erased_batches: list[bytes] = []
        self._deletion_keys: dict[AuthorKey, dict[bytes, bytes]] = {}
        self._next_arrival_number = 1
        self._last_written: FeedEnd | None = None
        self._deferred_renames: list[Rename] = []
        self._feeds: dict[FeedId, Feed] = {}
        # The inner key is the sequence number of the batch's first entry.
        self._batches: dict[FeedId, dict[int, Batch]] = {}

    @property
    def write_error(self) -> str:
        """The reason that writes currently fail, or "" if they succeed."""
        if self.is_failing:
            return "the disk is failing"
        if self.is_full:
            return "the disk is full"
        return ""

    # --- Writing ----------------------------------------------------------------------

    def commit(self, request: Persist) -> Persisted | None:
        """
        Store the batches in a ``Persist`` request atomically.

        Returns:
            The result, or None if the disk is not writable or if a batch conflicts with
            a stored batch from another branch.
        """
        if self.write_error:
            return None
        while self._deferred_renames:
            self._apply_rename(self._deferred_renames.pop(0))
        if any(map(self._conflicts_with_stored_batch, request.batches)):
            return None
        batches = self._apply_deletions(request.batches)

        first_arrival_number = self._next_arrival_number
        already_stored: list[int] = []
        arrivals: list[ChatMessage] = []
        new_batches = []
        for position, stored in enumerate(batches):
            batch = stored.batch
            if batch in self.corrupt_batches and self.holds(_first_id(batch)):
                self.corrupt_batches.remove(batch)
                already_stored.append(position)
            else:
                self._insert(stored)
                first_n = self._next_arrival_number
                new_batches.append((stored, first_n))
                arrivals += messages_of(stored, first_n, request.arrived_ms)
            self._next_arrival_number += batch.count
            self._set_aside(stored, is_local=request.is_local)

        self.highest_order_key = max(self.highest_order_key, request.highest_order_key)
        is_local = request.is_local
        arrivals = [
            each for each in arrivals if is_shown_on_arrival(each, is_local=is_local)
        ]
        if (
            is_local
            and batches[-1].account == OWNER
            and not is_permanent(batches[-1].batch)
        ):
            self._last_written = FeedEnd.of(batches[-1].batch)
        shown, held = self._show_or_hold(arrivals, request)
        return Persisted(
            number=request.number,
            first_n=first_arrival_number,
            already_stored=tuple(already_stored),
            erased=erased_arrivals(batches, first_arrival_number),
            held=frozenset(held),
            late=frozenset(message.n for message in shown if message.late),
            has_due_actions=bool(self.actions),
            has_due_replies=self._wake_replies(shown),
            news=self.news.add(request, new_batches, {each.n for each in shown}),
        )

    def release_news(self, request: ReleaseNews) -> NewsReleased:
        """Release the messages whose turn in live streams has come."""
        if self.write_error:
            return NewsReleased(failed=True)
        return self.news.release(request)

    def _is_withheld(self, entry: EntryId, n: int) -> bool:
        withheld = (*self.due_messages, *self.held_replies, *self._unjudged)
        return any(self.signed_feed(id.feed).entry(id.seq) == entry for id in withheld)

    def _queue_news(self, revealed: Iterable[ChatMessage]) -> None:
        self.news.add_revealed(
            Item.of(each, each.n, self.signed_feed(each.id.feed)) for each in revealed
        )

    def _set_aside(self, stored: StoredBatch, *, is_local: bool) -> None:
        """Store a batch's actions, and its messages that cannot be shown yet."""
        for message in stored.messages:
            entry_id = EntryId(*stored.batch.feed, message.id.seq)
            if is_action(message):
                self.actions[entry_id] = message
                self._unjudged.add(entry_id)
                if is_local:
                    self._counting[entry_id] = message
            elif message.is_withheld:
                self.due_messages[entry_id] = replace(message, is_withheld=False)

    def rename(self, request: Rename) -> None:
        """
        Move batches to another branch of a forked feed, once the disk is writable.
        """
        if self.write_error:
            self._deferred_renames.append(request)
        else:
            self._apply_rename(request)

    def reopen(self) -> None:
        """Forget the deferred renames, which the real storage keeps only in memory."""
        self._deferred_renames.clear()

    def reveal(self, request: Reveal) -> Revealed:
        """
        Reveal the withheld messages whose waiting time has ended.

        These are restored messages, and replies that arrived before their parents.
        """
        if self.write_error:
            return Revealed(messages=(), failed=True)
        table = self.due_messages
        due = list(table)
        may_hold = bool(due) or not request.ends_reply_wait
        if not may_hold:
            table = self.held_replies
            due = sorted(table, key=lambda id: table[id].order_key)

        revealed = []
        for entry_id in due:
            message = replace(table.pop(entry_id), id=entry_id)
            if self._lacks_parent(message):
                if may_hold:
                    self.held_replies[entry_id] = message
                    continue
                message = replace(message, gap=True)
            message = self._mark_if_late(message)
            arrived = message.with_arrival(self._next_arrival_number, request.wall_ms)
            self._next_arrival_number += 1
            self._show(arrived)
            revealed.append(arrived)
        self._wake_replies(revealed)
        self._queue_news(revealed)
        return Revealed(
            messages=tuple(revealed),
            has_due_messages=bool(self.due_messages),
            has_held_replies=bool(self.held_replies),
        )

    def apply_removal(self, request: ApplyRemoval) -> RemovalApplied:
        """
        Discard or restore the messages of a device that was removed from the team.

        Only the entries that the request lists as still valid remain visible.
        Unlike the real storage, this does all the work in one step.
        """
        if self.write_error:
            return RemovalApplied(failed=True)
        device = request.device
        if request.valid is None:
            self.restricted_devices.pop(device, None)
        else:
            self.restricted_devices[device] = None

        def is_discarded(entry_id: EntryId) -> bool:
            return entry_id.author == device and not is_still_valid(
                request.valid, entry_id
            )

        discarded = [
            each
            for each in self.messages
            if is_discarded(each.id) and not is_action(each)
        ]
        self._take_out({message.id for message in discarded})
        for entry_id in list(filter(is_discarded, self.held_replies)):
            self.discarded_messages[entry_id] = self.held_replies.pop(entry_id)
        unseen = self.discarded_messages | self.due_messages
        unseen.update((message.id, message) for message in discarded)
        for entry_id, message in unseen.items():
            if entry_id.author == device:
                self.discarded_messages.pop(entry_id, None)
                self.due_messages.pop(entry_id, None)
                table = (
                    self.discarded_messages
                    if is_discarded(entry_id)
                    else self.due_messages
                )
                table[entry_id] = message
        return RemovalApplied(
            discarded=tuple(message.as_void() for message in discarded),
            has_due_messages=bool(self.due_messages),
            names=tuple(
                name
                for batch in self.batches()
                if batch.feed.author in request.name_sources
                for name in valid_names(batch, request.name_sources[batch.feed.author])
            ),
        )

    def judge_actions(self, request: JudgeActions) -> ActionsJudged:
        """
        Show the actions that count, and retract those that do not.

        Unlike the real storage, this judges every action each time.
        """
        if self.write_error:
            return ActionsJudged(failed=True)
        before = self._counting
        actions = [replace(action, id=id) for id, action in self.actions.items()]
        judge = Judge(request.admins, request.is_discarded, self)
        self._counting = {
            each.id: each for each in actions if judge.verdict(each).counts
        }
        lost = before.keys() - self._counting.keys()
        self._take_out(lost)
        counted = [each for each in self._counting.values() if each.id not in before]
        shown = []
        for action in counted:
            if self.holds(action.id) and not isinstance(action.body, Join):
                shown.append(
                    action.with_arrival(self._next_arrival_number, request.wall_ms)
                )
                self._next_arrival_number += 1
                self._show(shown[-1])
        self._unjudged.clear()
        self._queue_news(shown)
        return ActionsJudged(
            changed=(*counted, *(each for each in actions if each.id in lost)),
            shown=tuple(shown),
            retracted=tuple(each.as_void() for each in actions if each.id in lost),
        )

    def _take_out(self, ids: set[EntryId]) -> None:
        self.messages = [message for message in self.messages if message.id not in ids]

    def remember(self, write: Fact) -> None:
        """
        Persist a change to the stored members, counters or people.

        These small writes succeed even on a full disk.
        """
        if self.is_failing:
            return
        match write:
            case PersistMember(name):
                self.members[name] = write
            case ForgetMember(name):
                self.members.pop(name, None)
            case PersistCounter(name, value):
                self.counters[name] = value
            case PersistPeople(records=records, unloaded=unloaded, forgotten=forgotten):
                # Only frontends read the records of unloaded people.
                for person in (*forgotten, *(record.id for record in unloaded)):
                    self.people.pop(person, None)
                self.people.update((record.id, record) for record in records)

    def _conflicts_with_stored_batch(self, stored: StoredBatch) -> bool:
        batch = stored.batch
        existing = self._batches.get(batch.feed, {}).get(batch.first)
        if not self.holds(_first_id(batch)):
            return False
        # Compare hashes, because only one of the copies may be erased.
        return existing is None or Segment.of(existing) != Segment.of(batch)

    def _apply_deletions(self, arriving: Sequence[StoredBatch]) -> list[StoredBatch]:
        """
        Apply the deletions in newly arrived batches to the stored messages.

        Return the new batches, with the contents of any deleted messages erased too.
        """
        for stored in arriving:
            for target, key in deletions_in(stored):
                self._add_deletion(target.author, key)
        result = []
        for stored in arriving:
            erased = erase_batch(stored, self._keys_for(stored.batch))
            if erased is not stored:
                self.erased_batches.append(stored.batch.encoded)
            result.append(erased)
        return result

    def _keys_for(self, batch: Batch) -> dict[bytes, bytes]:
        """
        Return the known deletion keys for a batch's entries, indexed by their hashes.

        An entry that can be deleted contains the hash of a secret key. A deletion
        reveals that key, which authorizes nodes to erase the entry's contents.
        """
        if not self._deletion_keys:
            return {}
        keys = {}
        for entry in batch.entries():
            known = self._deletion_keys.get(lock_owner(entry, batch.feed.author), {})
            if entry.lock is not None and entry.lock in known:
                keys[entry.lock] = known[entry.lock]
        return keys

    def _add_deletion(self, author: AuthorKey, key: bytes) -> None:
        keys = self._deletion_keys.setdefault(author, {})
        if lock_of(key) in keys:
            return
        keys[lock_of(key)] = key
        for batches in self._batches.values():
            for batch in list(batches.values()):
                self._replace_batch(batch, batch.erase(self._keys_for(batch)))

    def _replace_batch(self, original: Batch, erased: Batch) -> None:
        if erased is original:
            return
        self._batches[erased.feed][erased.first] = erased
        self.erased_batches.append(original.encoded)
        if original in self.corrupt_batches:
            self.corrupt_batches.remove(original)
            self.corrupt_batches.add(erased)
        erased_ids = {
            erased.feed.entry(seq)
            for seq, entry in enumerate(erased.entries(), erased.first)
            if entry.is_erased
        }
        self.messages = [
            without_content(message) if message.id in erased_ids else message
            for message in self.messages
        ]
        for entry_id in erased_ids:
            self.due_messages.pop(entry_id, None)
            self.held_replies.pop(entry_id, None)
            self.discarded_messages.pop(entry_id, None)

    def _insert(self, stored: StoredBatch) -> None:
        batch = stored.batch
        feed = self._feed_for(batch)
        assert feed.fits(batch)
        feed.add(Segment.of(batch))
        self._batches.setdefault(batch.feed, {})[batch.first] = batch

    def _show_or_hold(
        self, arrivals: Sequence[ChatMessage], request: Persist
    ) -> tuple[list[ChatMessage], set[int]]:
        """Return the shown messages, and the arrival numbers of the held replies."""
        shown = []
        held = set()
        for message in arrivals:
            parent = message.reply_to
            is_exempt = parent is not None and parent.id in request.discarded_parents
            if request.is_local or is_exempt or not self._lacks_parent(message):
                marked = message if request.is_local else self._mark_if_late(message)
                self._show(marked)
                shown.append(marked)
            else:
                self.held_replies[message.id] = message
                held.add(message.n)
        return shown, held

    def _mark_if_late(self, message: ChatMessage) -> ChatMessage:
        newest = self.newest.get(message.conversation.id)
        is_late = newest is not None and message.position < newest
        return replace(message, late=is_late)

    def _show(self, message: ChatMessage) -> None:
        self.messages.append(message)
        newest = self.newest.get(message.conversation.id, message.position)
        self.newest[message.conversation.id] = max(newest, message.position)

    def _lacks_parent(self, reply: ChatMessage) -> bool:
        return reply.reply_to is not None and not any(
            _is_parent(message, reply) for message in self.messages
        )

    def _wake_replies(self, shown: Sequence[ChatMessage]) -> bool:
        """
        Release the replies that were waiting for a parent message in ``shown``.

        The next ``reveal`` makes them visible. Return whether there were any.
        """
        woken = {
            entry_id: reply
            for entry_id, reply in self.held_replies.items()
            if any(_is_parent(message, reply) for message in shown)
        }
        for entry_id in woken:
            del self.held_replies[entry_id]
        self.due_messages |= woken
        return bool(woken)

    def _feed_for(self, batch: Batch) -> Feed:
        """
        Return the feed in which to store a batch, creating the feed if needed.

        This also updates the feed's ``root``, the earliest known point of its hash
        chain, if the batch starts earlier.
        """
        root = Segment.of(batch).root
        feed = self._feeds.get(batch.feed)
        if feed is None or not (feed.segments or feed.floor):
            feed = Feed(batch.feed, signed=batch.signed, root=root)
            self._feeds[batch.feed] = feed
        feed.root = min(feed.root, root)
        return feed

    def _apply_rename(self, request: Rename) -> None:
        part = request.part
        moved = range(part.first, part.last + 1)
        batches = self.load(request.old, part.first, part.last, max_bytes=1 << 62)
        if batches and _starts_with_other_entry(batches[0], request):
            return
        for batch in list(self._batches.get(request.old, {}).values()):
            if part.first <= batch.first and batch.last <= part.last:
                self._move_batch(batch, request)

        new_id = request.new
        is_branch = new_id in self._feeds and new_id != self._feeds[new_id].signed
        for position, message in enumerate(self.messages):
            if message.id.feed == request.old and message.id.seq in moved:
                entry_id = EntryId(*new_id, message.id.seq)
                self.messages[position] = replace(message, id=entry_id, fork=is_branch)
        unseen = (self.due_messages, self.held_replies, self.discarded_messages)
        for table in (*unseen, self.actions, self._counting):
            for old_id in list(table):
                if old_id.feed == request.old and old_id.seq in moved:
                    table[new_id.entry(old_id.seq)] = table.pop(old_id)

    def _move_batch(self, batch: Batch, request: Rename) -> None:
        del self._batches[request.old][batch.first]
        moved = batch.with_feed(request.new)
        self._feeds[request.old].move(Segment.of(moved), to=self._feed_for(moved))
        self._batches.setdefault(request.new, {})[batch.first] = moved

    # --- Reading ----------------------------------------------------------------------

    def load(
        self, feed: FeedId, first: int, last: int, max_bytes: int
    ) -> tuple[Batch, ...]:
        """
        Read the batches that overlap a range of sequence numbers, in ascending order.

        The first batch is returned even if it is larger than ``max_bytes``.
        """
        if self.is_failing:
            return ()
        loaded: list[Batch] = []
        total_bytes = 0
        for _, batch in sorted(self._batches.get(feed, {}).items()):
            if (
                batch.last < first
                or batch.first > last
                or batch in self.corrupt_batches
            ):
                continue
            total_bytes += len(batch.encoded)
            if loaded and total_bytes > max_bytes:
                break
            loaded.append(batch)
        return tuple(loaded)

    def read_news(self, first_number: int) -> tuple[ChatMessage, ...]:
        """Read the messages of live streams, from a news number on."""
        by_arrival = {message.n: message for message in self.messages}
        released = enumerate(self.news.stream[first_number - 1 :], first_number)
        return tuple(
            replace(by_arrival[item.n], news_number=number, is_overtaken=is_overtaken)
            for number, (item, is_overtaken) in released
            if item.n in by_arrival
        )

    def holds(self, entry_id: EntryId) -> bool:
        """Return whether an entry is stored."""
        feed = self._feeds.get(entry_id.feed)
        return feed is not None and feed.holds(entry_id.seq)

    def fingerprint(self, entry_id: EntryId) -> Fingerprint | None:
        """Return the fingerprint of the entry that is now stored under an ID."""
        author, _, seq = entry_id
        for batch in reversed(self._batches.get(entry_id.feed, {}).values()):
            if batch.first <= seq <= batch.last:
                entry = batch.entries()[seq - batch.first]
                return Fingerprint(author, seq, entry.order_key, entry.wall_ms)
        return None

    def has_entry(self, entry: Fingerprint) -> bool:
        """Return whether an entry is stored under any ID."""
        return any(
            self.fingerprint(feed.entry(entry.seq)) == entry
            for feed in self._batches
            if feed.author == entry.author
        )

    def has_erased(self, entry: Fingerprint) -> bool:
        """Return whether an entry is stored without its body."""
        return any(
            each.is_erased and (seq, each.order_key) == (entry.seq, entry.order_key)
            for batch in self.batches()
            if batch.feed.author == entry.author
            for seq, each in enumerate(batch.entries(), batch.first)
        )

    def batches(self) -> list[Batch]:
        """Return every stored batch that is not corrupt."""
        return [
            batch
            for batches in self._batches.values()
            for batch in batches.values()
            if batch not in self.corrupt_batches
        ]

    def entries(self) -> list[tuple[int, EntryId, bytes]]:
        """
        Return the order key, ID and content hash of each readable entry, in order.
        """
        return sorted(
            (
                batch.entries()[seq - batch.first].order_key,
                batch.feed.entry(seq),
                content_hash(content),
            )
            for batch in self.batches()
            for seq, content in enumerate(batch.contents, batch.first)
        )

    def signed_feed(self, feed: FeedId) -> FeedId:
        """Return the ID that a feed was signed with. A branch has a different ID."""
        return self._feeds[feed].signed if feed in self._feeds else feed

    def branches(self, signed: FeedId) -> list[Feed]:
        """Return a feed, along with its branches if it has forked."""
        return [feed for feed in self._feeds.values() if feed.signed == signed]

    def tip(self, feed: FeedId, last: int) -> bytes | None:
        """Return the hash of the batch that ends at an entry, if it is stored."""
        batches = self._batches.get(feed, {}).values()
        return next((batch.tip for batch in batches if batch.last == last), None)

    # --- State that a node loads at startup -------------------------------------------

    def counting_actions(self) -> list[ChatMessage]:
        """Return the actions of admins that count, in order of arrival."""
        return list(self._counting.values())

    def stored_members(self) -> list[PersistMember]:
        """Return the persisted members, with the most recently alive first."""
        return sorted(
            self.members.values(), key=lambda member: (-member.wall_ms, member.name)
        )

    def feeds(self) -> dict[FeedId, Feed]:
        """Return a snapshot of the stored feeds, which later commits do not affect."""
        for feed in self._feeds.values():
            if batches := self._batches.get(feed.id):
                feed.last_order_key = batches[max(batches)].entries()[-1].order_key
        return {
            feed.id: copy(feed)
            for feed in self._feeds.values()
            if feed.segments or feed.floor
        }

    def floors(self) -> dict[FeedId, int]:
        """Return the last entry of each feed that retention has deleted, or 0."""
        return {feed.id: feed.floor for feed in self._feeds.values()}

    @property
    def local_end(self) -> FeedEnd | None:
        """Where to continue the local feed, or None if a new feed is needed."""
        end = self._last_written
        return end if end is not None and end.is_current(self.feeds()) else None

    # --- Copies -----------------------------------------------------------------------

    def snapshot(self) -> Self:
        """Copy the whole disk, as a hypervisor does. A node cannot detect this."""
        return deepcopy(self)

    def copy_files(self) -> Self:
        """Copy the data directory, as a backup does. The marker file reveals this."""
        copied = deepcopy(self)
        copied._abandon_local_feed()
        return copied

    def _abandon_local_feed(self) -> None:
        self._last_written = None

    # --- Losing data ------------------------------------------------------------------

    def corrupt_random_batch(self, rng: Random) -> CorruptionFound:
        """
        Make a random batch unreadable. Its messages remain visible.

        Returns:
            The event with which the real storage would report the corruption.
        """
        batch = rng.choice(self.batches())
        self.corrupt_batches.add(batch)
        return CorruptionFound(batch.feed, Segment.of(batch))

    def trim_random_feed(self, rng: Random) -> FloorRaised:
        """
        Delete a random batch and all earlier ones in its feed, as retention does.

        Returns:
            The event with which the real storage would report the new floor.
        """
        return self.trim(rng.choice(self.batches()))

    def trim(self, last_deleted: Batch) -> FloorRaised:
        """Like ``trim_random_feed``, but up to a given batch."""
        feed = last_deleted.feed
        floor = last_deleted.last
        deleted = [each for each in self._batches[feed].values() if each.first <= floor]
        order_key = max(batch.entries()[-1].order_key for batch in deleted)
        self._feeds[feed].raise_floor(floor, last_deleted.tip, order_key)
        self._batches[feed] = {
            first: batch
            for first, batch in self._batches[feed].items()
            if first > floor
        }
        self.messages = [
            message
            for message in self.messages
            if message.id.feed != feed or message.id.seq > floor
        ]
        return FloorRaised(feed, floor, last_deleted.tip, order_key)


def _is_parent(message: ChatMessage, reply: ChatMessage) -> bool:
    """
    Return whether ``reply`` answers ``message``.

    The branch is not compared, because a fork can move a message to another branch.
    """
    parent = reply.reply_to
    return (
        parent is not None
        and (parent.order_key, parent.id.seq) == (message.order_key, message.id.seq)
        and parent.id.author == message.id.author
        and reply.conversation == message.conversation
    )


def _first_id(batch: Batch) -> EntryId:
    return EntryId(*batch.feed, batch.first)


def _starts_with_other_entry(batch: Batch, request: Rename) -> bool:
    first = request.part.first
    if first < batch.first:
        return False
    if request.first_hash is not None:
        return batch.tip != request.first_hash
    return batch.prev != request.part.prev


class StoredRules(RoomSource):
    """Serves chat's queries about rules from a list of the actions that count."""

    def __init__(self, actions: Callable[[], Iterable[ChatMessage]]) -> None:
        self._actions = actions

    def rule_value(self, key: RuleKey) -> RuleValue | None:
        """Return a rule's current value, or None if it has never been changed."""
        by_position = {
            (each.order_key, each.change_id): each.body
            for each in self._actions()
            if each.rule == key and isinstance(each.body, Replacing)
        }
        changes = [
            (RuleValue(change=id, is_set=sets_rule(body)), body.replaces)
            for (_, id), body in sorted(by_position.items(), reverse=True)
        ]
        if not changes:
            return None
        last, _ = changes[0]
        return winning_change(
            (last, last.change),
            lambda id: [(each, each.change) for each, named in changes if named == id],
        )

    def rooms_joined_by(self, person: PersonId) -> list[RoomName]:
        """Return the public rooms whose ``MEMBER`` rule is set for a person."""
        keys = filter(None, (each.rule for each in self._actions()))
        values = {key: self.rule_value(key) for key in keys if key.subject == person}
        return [
            key.room.name for key, value in values.items() if value and value.is_set
        ]
