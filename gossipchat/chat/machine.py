"""
The chat state machine. Every message is persisted before it is shown.

``Chat.handle`` returns the effects of each event. A local message is signed
(``outgoing``) and persisted, and only then acknowledged and published. A remote message
is ordered and decoded (``incoming``), persisted, and then shown.

``presence`` tracks who is logged in, ``receipts`` tracks which nodes have a message,
and ``private_rooms`` tracks who can read each private room. Their shared state is in
``state``.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from math import inf

from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events, incoming, messages
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.encryption import NodeCipher
from gossipchat.chat.events import (
    ChatMessage,
    Deliver,
    Effect,
    OrderKey,
    Persist,
    StoredBatch,
)
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.outgoing import LocalFeed
from gossipchat.chat.presence import Presence
from gossipchat.chat.private_rooms import PrivateRooms, records_in
from gossipchat.chat.receipts import MAX_TALLIES, Receipts
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import RULE_KINDS, parse_target
from gossipchat.chat.state import ChatState, ChatTimer, LogView
from gossipchat.effects import Moment, Notify, RequestRejected
from gossipchat.errors import RateLimitError, UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Author
from gossipchat.memory import MemoryUsage
from gossipchat.types import FeedId, NodeName
from gossipchat.wire.datagrams import DatagramMessage

RECENT_MS = 30_000
"""Messages older than this are acknowledged only if their author asks for a receipt."""

CLOCK_CHECK_INTERVAL = 60.0
"""Maximum seconds between checks for future-dated messages that are due. A single long
timer would not notice if the wall clock were adjusted."""

MAX_WRITE_BYTES = 256 * 1024
MAX_WRITE_ENTRIES = 512
"""The limits for one ``Persist`` request, which the store writes in one transaction."""

RULE_ENTRIES_PER_TURN = 8
"""Number of rule entries from one write that are applied in one reactor turn. The order
in which rules are applied does not affect the result."""

REREAD_RETRY_DELAY = 5.0
"""Seconds before a reread is retried after a disk error."""


class Chat:
    """
    The sans-I/O state machine for rooms, direct messages, presence and receipts.

    ``random_bytes`` returns the given number of cryptographically random bytes, for
    keys and nonces. The other arguments are described in ``ChatState``.
    """

    def __init__(
        self,
        author: Author,
        introduction: messages.AuthorIntroduction,
        config: ChatConfig,
        stored: events.StoredChat,
        random_bytes: Callable[[int], bytes],
        *,
        log: LogView,
    ) -> None:
        self._state = state = ChatState(author, introduction, config, stored, log)
        self.directory, self.rules, self._log = state.directory, state.rules, log
        self.presence = presence = Presence(state)
        self.private_rooms = rooms = PrivateRooms(
            NodeCipher(author, random_bytes), stored
        )
        self.room_actions = actions = RoomActions(state, rooms, presence)
        self.moderation = Moderation(state, presence, actions)
        self.receipts = Receipts(state, self._persisted_up_to, actions.member_nodes)
        self._local_feed = LocalFeed(state, actions)
        self._buffer = incoming.CausalBuffer(config, log.holds)
        self._needs_reread = stored.needs_reread
        """The flag that the store has recorded. See ``Persist.needs_reread``."""
        self._next_due_ms = inf if stored.next_due_ms is None else stored.next_due_ms
        """The time at which the next future-dated entry can be shown."""
        self._pending_writes: dict[int, Persist] = {}
        """The writes in progress, by number."""
        self._rule_backlog: deque[ChatMessage | effects.BatchesPersisted] = deque()
        """Rule entries that have yet to be applied, each write's followed by its notice
        to replication. Until then the batches count as pending, which limits this."""
        self._next_write_number = 1
        self._last_write_after_failure = 0
        """The last write that was in progress when a write of remote batches failed."""

    def handle(self, event: events.Event, moment: Moment) -> list[Effect]:
        """Handle one event and return its effects."""
        state = self._state
        state.now, state.wall_ms = moment
        match event:
            case events.SayRequest():
                return self._handle_say(event)
            case effects.BatchesArrived():
                return self._handle_batches(event)
            case events.Persisted(number) if number in self._pending_writes:
                written = self._handle_write_done(
                    self._pending_writes.pop(number), event
                )
                return [*written, *self._reread()]
            case events.PersistFailed(number, reason) if number in self._pending_writes:
                return self._handle_write_failed(
                    self._pending_writes.pop(number), reason
                )
            case effects.TimerFired(ChatTimer() as timer):
                state.timers.discard(timer)
                return timer.callback(*timer.args)
            case events.Revealed(chat_messages, due_ms):
                self._next_due_ms = inf if due_ms is None else due_ms
                return [self._redeliver(chat_messages), *self._reveal_later()]
            case events.RereadDone():
                return self._handle_reread_done(event)
            case events.RoomLoaded():
                return self._handle_room_loaded(event)
            case events.KeysLoaded():
                self.private_rooms.handle_keys_loaded(event)
                return [*self._apply_room_changes(), *self._sign(), *self._reread()]
            case events.OwnerRenamed(nick):
                self.room_actions.owner_nick = nick
            case events.ClocksCompared(ahead_ms):
                state.ahead_ms = ahead_ms
                return self._reveal()
            case effects.Rename(old, new, part):
                state.heads.rename(old, new, range(part.first, part.last + 1))
            case effects.MemberIdentified(name, key, reachable=reachable):
                self.directory.record_member(name, key, reachable)
                self.receipts.handle_member(event)
                return [
                    *self._warn_of_key_change(name),
                    *self.presence.handle_member(event),
                ]
            case effects.MemberForgotten(name):
                self.receipts.forget(name)
                return self.presence.forget(name)
            case events.SessionsChanged():
                return self.presence.handle_sessions_changed(event)
            case effects.RegisterChanged(feed, batch):
                return self.presence.handle_register(feed, batch)
            case events.ReceiptRequest():
                return self.receipts.handle_request(event)
            case DatagramMessage():
                return self.receipts.handle_datagram(event)
            case effects.Started():
                state.correct_clock()
                for room in self.private_rooms.by_name:
                    self._local_feed.enqueue_bodies(
                        self.room_actions.removals_for_departed(room)
                    )
                startup = [*self._sign(), *self._reveal_later()]
                return [
                    *startup,
                    *self.private_rooms.unpersisted_names,
                    *self._reread(),
                ]
            case effects.LeaveRequest():
                return self.presence.log_all_out()
        return []

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of each of chat's budgets."""
        budgets = (self._buffer.budget, self._state.heads.budget, self.rules.budget)
        return [
            *(budget.usage() for budget in budgets),
            *self.directory.memory_usage(),
            *self.private_rooms.memory_usage(),
        ]

    def _warn_of_key_change(self, name: NodeName) -> list[Effect]:
        """Warn if a node that local users have written to now has a different key."""
        lost_count = self.directory.pop_undeliverable_count(name)
        if lost_count is None:
            return []
        warning = "has a new key: check with its owner that the node was reinstalled"
        if lost_count:
            amount = f"{lost_count} messages" if lost_count > 1 else "1 message"
            warning += f"; {amount} to the old key cannot be decrypted by the new one"
        return [Notify(effects.WarningRaised(name, warning, "key"))]

    # --- Local messages ---------------------------------------------------------------

    def _handle_say(self, request: events.SayRequest) -> list[Effect]:
        is_broadcast = request.kind == messages.BROADCAST
        try:
            request = request if is_broadcast else self.moderation.authorize(request)
            self._local_feed.enqueue(request)
        except UsageError as exc:
            wait = exc.retry_after if isinstance(exc, RateLimitError) else None
            return [RequestRejected(request.request_id, str(exc), wait)]
        skip_presence = is_broadcast or request.room.startswith("&")
        presence_effects = (
            [] if skip_presence else self.presence.record_speaker(request)
        )
        return [*self._sign(), *presence_effects]

    def _sign(self) -> list[Effect]:
        """Sign and persist the queued messages, as soon as the signing rate allows."""
        if ChatTimer(self._sign) in self._state.timers:
            return []
        if wait := self._local_feed.signing_delay():
            return self._state.call_later(wait, self._sign)
        stored, rejections = self._local_feed.sign()
        return [*self._write([stored] if stored else [], is_local=True), *rejections]

    def _after_local_write(self, stored: StoredBatch) -> Iterator[Effect]:
        """Sign the next batch, and start tracking receipts for this one."""
        if stored.records:
            self.private_rooms.add_records(records_in(stored.batch), is_local=True)
            yield from self._apply_room_changes()
        yield from self._sign()
        # Each private room is tracked separately, because only its members count.
        last_ids = {
            message.room
            if message.room in self.private_rooms.by_name
            else None: message.id
            for message in stored.messages
            if message.kind not in messages.PRIVATE_ROOM_KINDS
        }
        for room, id in list(last_ids.items())[-MAX_TALLIES:]:
            yield from self.receipts.track(id, room)

    # --- Remote messages --------------------------------------------------------------

    def _handle_batches(self, arrived: effects.BatchesArrived) -> list[Effect]:
        self._local_feed.signing_limiter.record_remote_spending(
            len(arrived.batches), self._state.now
        )
        arrivals, failed = [], []
        for batch in arrived.batches:
            try:
                arrivals.append(
                    incoming.receive_batch(self._state, self.private_rooms, batch)
                )
            except Exception as exc:  # Keep the other batches.
                failed.append(Notify(effects.HandlingFailed(batch, exc)))
        room_effects = self._apply_room_changes()
        room_effects += self._sign() if room_effects else []
        for batch in (arrival.batch for arrival in arrivals):
            room_effects += self.private_rooms.request_missing_keys(
                batch, self._log.contiguous_end(batch.feed)
            )
        return [*failed, *room_effects, *self._admit(*arrivals)]

    def _admit(self, *arrivals: incoming.IncomingBatch) -> list[Effect]:
        """Persist the batches whose dependencies have arrived or whose wait is over."""
        state, decoded, failed = self._state, [], []
        for arrival in self._buffer.admit(arrivals, state.now):
            try:
                decoded.append(
                    self._with_current_feed(
                        incoming.decode_batch(state, self.private_rooms, arrival)
                    )
                )
            except Exception as exc:
                failed.append(Notify(effects.HandlingFailed(arrival, exc)))
        wait = self._buffer.deadline - state.now
        if wait > 0:
            timer = state.call_later(wait, self._admit)
        else:
            timer = state.call_later(0, self._admit_remaining)
        writes: list[Effect] = []
        for group in _group_for_writing(decoded):
            writes += self._write(group, is_local=False)
        return [*failed, *writes, *timer]

    def _admit_remaining(self) -> list[Effect]:
        """Continue ``_admit`` now, even if its own timer is running."""
        return self._admit()

    def _with_current_feed(self, stored: StoredBatch) -> StoredBatch:
        """Update a batch's feed ID, which changes if the feed has forked meanwhile."""
        batch = self._log.with_current_feed(stored.batch)
        return stored if batch is stored.batch else replace(stored, batch=batch)

    # --- Private rooms ----------------------------------------------------------------

    def _apply_room_changes(self) -> list[Effect]:
        """Apply new room records, and queue removals for members who have left."""
        room_effects = self.private_rooms.apply_changes()
        for effect in room_effects:
            match effect:
                case Notify(events.PrivateRoomChanged(room)):
                    self._local_feed.enqueue_bodies(
                        self.room_actions.removals_for_departed(room)
                    )
        return room_effects

    def _reread(self) -> list[Effect]:
        """Start the next load and reread, or tell the store that none is left."""
        if ChatTimer(self._reread) in self._state.timers:
            return []
        load = self.private_rooms.next_load()
        reread = self.private_rooms.next_reread(self._state.wall_ms)
        keys = self.private_rooms.next_key_load()
        if load or reread or keys:
            return [step for step in (load, reread, keys) if step]
        if not (self._needs_reread and self.private_rooms.is_up_to_date):
            return []
        self._needs_reread = any(
            write.needs_reread for write in self._pending_writes.values()
        )
        return [] if self._needs_reread else [events.RereadsFinished()]

    def _handle_room_loaded(self, loaded: events.RoomLoaded) -> list[Effect]:
        self.private_rooms.handle_room_loaded(loaded)
        if loaded.failed:
            return self._state.call_later(REREAD_RETRY_DELAY, self._reread)
        return [*self._apply_room_changes(), *self._sign(), *self._reread()]

    def _add_persisted_records(self, write: Persist) -> list[Effect]:
        """Add records that a ``LoadRoom`` missed because they were not on disk yet."""
        records = [record for stored in write.batches for record in stored.records]
        if not records:
            return []
        self.private_rooms.add_stored(records)
        room_effects = self._apply_room_changes()
        return room_effects + self._sign() if room_effects else []

    def _handle_reread_done(self, done: events.RereadDone) -> list[Effect]:
        self.private_rooms.handle_reread_done(done.remaining)
        if done.failed:
            return self._state.call_later(REREAD_RETRY_DELAY, self._reread)
        shown = self._redeliver(done.messages)
        for room, rules in done.rules:
            self.rules.replace(room, rules)
            # The backlog may contain an entry that has just become void.
            self._rule_backlog = deque(
                item
                for item in self._rule_backlog
                if not isinstance(item, ChatMessage) or item.room != room
            )
        return [shown, *self._reread()]

    # --- Persistence ------------------------------------------------------------------

    def _write(self, batches: Iterable[StoredBatch], is_local: bool) -> list[Effect]:
        batches, rooms = tuple(batches), self.private_rooms
        if not batches:
            return []
        needs_reread = any(
            stored.records or rooms.may_validate_removed_messages(stored.batch)
            for stored in batches
        )
        self._needs_reread |= needs_reread
        write = Persist(
            self._next_write_number,
            batches,
            is_local,
            self._state.wall_ms,
            needs_reread,
        )
        self._next_write_number += 1
        self._pending_writes[write.number] = write
        return [write]

    def _handle_write_done(
        self, write: Persist, done: events.Persisted
    ) -> list[Effect]:
        """Show the persisted messages, and publish them if they are local."""
        backlog_before = len(self._rule_backlog)
        shown = self._index_and_deliver(write, done)
        if write.is_local:
            (stored,) = write.batches
            publish = effects.Publish(stored.batch)
            responses = self._local_feed.handle_write_done(stored.batch)
            return [publish, *responses, *shown, *self._after_local_write(stored)]
        feeds = dict.fromkeys(
            stored.batch.feed
            for stored in write.batches
            if stored.messages[-1].wall_ms >= write.arrived_ms - RECENT_MS
            # In a private room, only members send receipts, and only on request.
            and any(
                message.kind != messages.ROOM_MESSAGE for message in stored.messages
            )
        )
        reports = self.receipts.handle_persisted(feeds)
        persisted = effects.BatchesPersisted(
            tuple(stored.batch for stored in write.batches)
        )
        first: list[Effect] = [persisted]
        if len(self._rule_backlog) > backlog_before:
            self._rule_backlog.append(persisted)
            first = self._state.call_later(0, self._apply_rule_backlog)
        room_effects = self._add_persisted_records(write)
        return [*first, *shown, *room_effects, *self._reveal_later(), *reports]

    def _index_and_deliver(
        self, write: Persist, done: events.Persisted
    ) -> list[Effect]:
        """Index and show persisted messages, and apply any rules among them."""
        next_n, chat_messages, rule_entries = done.first_n, [], []
        may_have_gaps = (
            not write.is_local and write.number <= self._last_write_after_failure
        )
        for index, stored in enumerate(map(self._with_current_feed, write.batches)):
            incoming.index_batch(self._state, stored)
            self.private_rooms.handle_write_done(batch := stored.batch)
            for message in incoming.messages_of(stored, next_n, write.arrived_ms):
                if index not in done.already_stored:
                    chat_messages.append(
                        self._with_gap(batch, message) if may_have_gaps else message
                    )
                if message.kind in RULE_KINDS:
                    rule_entries.append(message)
            due = (
                message.due_ms
                for message in stored.messages
                if message.due_ms is not None
            )
            self._next_due_ms = min([self._next_due_ms, *due])
            next_n += batch.count
        if not write.is_local:
            self._rule_backlog += rule_entries[RULE_ENTRIES_PER_TURN:]
            del rule_entries[RULE_ENTRIES_PER_TURN:]
        result: list[Effect] = [Deliver(tuple(chat_messages))]
        for message in rule_entries:
            result += self._apply_rule(message)
        return result

    def _apply_rule_backlog(self) -> list[Effect]:
        result: list[Effect] = []
        for _ in range(min(RULE_ENTRIES_PER_TURN, len(self._rule_backlog))):
            item = self._rule_backlog.popleft()
            result += (
                self._apply_rule(item) if isinstance(item, ChatMessage) else [item]
            )
        if self._rule_backlog:
            result += self._state.call_later(0, self._apply_rule_backlog)
        return result

    def _with_gap(self, batch: Batch, message: ChatMessage) -> ChatMessage:
        """Set ``gap`` on a message if one of its dependencies failed to persist."""
        has_dependencies = all(
            map(self._log.holds, incoming.dependencies_of(batch, message.id.seq))
        )
        return message if has_dependencies else replace(message, gap=True)

    def _apply_rule(self, message: ChatMessage) -> list[Effect]:
        """Apply a rule entry. If it kicks a local user, remove them from the room."""
        self.rules.add(message)
        _, user, reason = parse_target(message.text)
        if (
            message.kind == "kick"
            and message.room
            and user
            and user.author == self._state.local_key
        ):
            return self.presence.kick(
                user.account, message.room, reason, message.wall_ms
            )
        return []

    def _handle_write_failed(self, write: Persist, reason: str) -> list[Effect]:
        batches = tuple(stored.batch for stored in write.batches)
        if write.is_local:
            return [*self._local_feed.handle_write_failed(batches[0], reason)]
        self._last_write_after_failure = self._next_write_number - 1
        self._buffer.handle_write_failed(batches)
        return [effects.BatchesNotPersisted(batches)]

    def _persisted_up_to(self, feed: FeedId) -> int:
        """Return the sequence number up to which a feed is on disk without gaps."""
        writing = (
            stored.batch
            for write in self._pending_writes.values()
            for stored in write.batches
        )
        waiting = self._buffer.waiting(feed) + [
            batch for batch in writing if batch.feed == feed
        ]
        return min(
            [self._log.contiguous_end(feed), *(batch.first - 1 for batch in waiting)]
        )

    # --- Future-dated messages --------------------------------------------------------
    #
    # A message that is dated too far ahead stays hidden on disk until it is due. The
    # reference time takes the neighbors' clocks into account. If a message was hidden
    # because the reference time was wrong, it is shown as soon as that is corrected.

    def _reveal_later(self) -> list[Effect]:
        if self._next_due_ms == inf:
            return []
        wait = (self._next_due_ms - self._state.reference_ms) / 1000
        return self._state.call_later(
            min(max(wait, 1.0), CLOCK_CHECK_INTERVAL), self._reveal
        )

    def _reveal(self) -> list[Effect]:
        """Ask the store for the messages that are now due, if there are any."""
        if self._next_due_ms > self._state.reference_ms:
            return self._reveal_later()
        return [events.Reveal(self._state.reference_ms, self._state.wall_ms)]

    def _redeliver(self, chat_messages: tuple[ChatMessage, ...]) -> Deliver:
        """Index and show messages that were already on disk but hidden or encrypted."""
        for message in chat_messages:
            self._state.clock.witness(message.hlc)
            if message.room is not None and message.kind != messages.VOID:
                self._state.heads.add(
                    message.room, OrderKey(message.hlc, *message.id), ()
                )
            self.rules.add(message)
        return Deliver(chat_messages)


def _group_for_writing(batches: Iterable[StoredBatch]) -> Iterator[list[StoredBatch]]:
    """Divide batches into groups within the limits for one write, in order."""
    group: list[StoredBatch] = []
    size = 0
    entries = 0
    for stored in batches:
        size += len(stored.batch.encoded)
        entries += stored.batch.count
        if group and (size > MAX_WRITE_BYTES or entries > MAX_WRITE_ENTRIES):
            yield group
            group = []
            size = len(stored.batch.encoded)
            entries = stored.batch.count
        group.append(stored)
    yield group
