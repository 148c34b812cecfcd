"""
Chat as one machine: what is said goes to disk first, then to others and to the screen.

``Chat.handle`` says what follows from each event. A message of a user here is signed
(``outgoing``), written, and only then answered and published. What others said is read
and put in order (``incoming``), written, and only then shown. Who is logged in is known
to ``presence``, how far messages got to ``receipts``, who can read a private room to
``private_rooms``. What these share is in ``state``.
"""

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
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.receipts import MAX_TALLIES, Receipts
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import RULE_KINDS, parse_target
from gossipchat.chat.state import ChatState, ChatTimer, LogView
from gossipchat.effects import Moment, Notify, RequestRejected
from gossipchat.errors import RateLimitError, UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Author
from gossipchat.types import FeedId, NodeName
from gossipchat.wire.datagrams import DatagramMessage

RECENT_MS = 30_000
"""That older messages have come in is reported to their author only when it asks."""

CLOCK_CHECK_INTERVAL = 60.0
"""Seconds after which the wall clock is read again while something is dated ahead: it
may have been set."""

REREAD_RETRY_DELAY = 5.0
"""Seconds until lines are read again after the disk has failed at that."""


class Chat:
    """
    What is said in rooms and in private, who is logged in, and who has got what.

    *chance* gives so many unpredictable bytes, for keys; for the rest: ``ChatState``.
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
        self.presence = users = Presence(state)
        self.private_rooms = rooms = PrivateRooms(
            NodeCipher(author, random_bytes), stored
        )
        self.room_actions = actions = RoomActions(state, rooms, users)
        self.moderation = Moderation(state, users, actions)
        self.receipts = Receipts(state, self._persisted_up_to, actions.member_nodes)
        self._local_feed = LocalFeed(state, actions)
        self._buffer = incoming.CausalBuffer(config, log.holds)
        self._needs_reread = stored.needs_reread
        """What the disk has noted: see ``Persist.unsettles``."""
        self._next_due_ms = inf if stored.next_due_ms is None else stored.next_due_ms
        """When the first entry that is dated ahead may be shown."""
        self._pending_writes: dict[int, Persist] = {}
        """Batches on their way to the disk, in the order of their numbers."""
        self._next_write_number = 1
        self._last_write_after_failure = 0
        """The last batch under way when one of others' runs could not be written."""

    def handle(self, event: events.Event, moment: Moment) -> list[Effect]:
        """What follows from *event*."""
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
            case events.PersistFailed(number, why) if number in self._pending_writes:
                return self._handle_write_failed(self._pending_writes.pop(number), why)
            case effects.TimerFired(ChatTimer() as timer):
                state.timers.discard(timer)
                return timer.callback(*timer.args)
            case events.Revealed(lines, due_ms):
                self._next_due_ms = inf if due_ms is None else due_ms
                return [self._redeliver(lines), *self._reveal_later()]
            case events.RereadDone():
                return self._handle_reread_done(event)
            case events.OwnerRenamed(nick):
                self.room_actions.owner_nick = nick
            case events.ClocksCompared(ahead_ms):
                state.ahead_ms = ahead_ms
                return self._reveal()
            case effects.Rename(old, new, first):
                state.heads.rename(old, new, first)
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
            case effects.RegisterChanged(feed, run):
                return self.presence.handle_register(feed, run)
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
                begun = [*self._sign(), *self._reveal_later()]
                return [*begun, *self.private_rooms.unpersisted_names, *self._reread()]
            case effects.LeaveRequest():
                return self.presence.log_all_out()
        return []

    def _warn_of_key_change(self, name: NodeName) -> list[Effect]:
        """Tell those who have written to *name* that it has another key now."""
        lost = self.directory.pop_undeliverable_count(name)
        if lost is None:
            return []
        what = "has a new key: check with its owner that the node was reinstalled"
        if lost:
            many = f"{lost} messages" if lost > 1 else "1 message"
            what += f"; {many} to the old key cannot be decrypted by the new one"
        return [Notify(effects.WarningRaised(name, what, "key"))]

    # --- what is said here ----------------------------------------------------

    def _handle_say(self, asked: events.SayRequest) -> list[Effect]:
        is_cast = asked.kind == messages.BROADCAST
        try:
            asked = asked if is_cast else self.moderation.authorize(asked)
            self._local_feed.enqueue(asked)
        except UsageError as refusal:
            wait = refusal.retry_after if isinstance(refusal, RateLimitError) else None
            return [RequestRejected(asked.request_id, str(refusal), wait)]
        is_unseen = is_cast or asked.room.startswith("&")
        here = [] if is_unseen else self.presence.record_speaker(asked)
        return [*self._sign(), *here]

    def _sign(self) -> list[Effect]:
        """Sign what waits and write it, now or in a moment."""
        if ChatTimer(self._sign) in self._state.timers:
            return []
        if wait := self._local_feed.signing_delay():
            return self._state.call_later(wait, self._sign)
        stored, refused = self._local_feed.sign()
        return [*self._write([stored] if stored else [], own=True), *refused]

    def _after_local_write(self, stored: StoredBatch) -> Iterator[Effect]:
        """Sign the next run, and follow how far this one gets."""
        if stored.records:
            self.private_rooms.add_records(stored.batch)
            yield from self._apply_room_changes()
        yield from self._sign()
        ends = {  # in a private room: among its members
            line.room if line.room in self.private_rooms.by_name else None: line.id
            for line in stored.messages
            if line.kind not in messages.PRIVATE_ROOM_KINDS
        }
        for room, id in list(ends.items())[-MAX_TALLIES:]:
            yield from self.receipts.track(id, room)

    # --- what others say ------------------------------------------------------

    def _handle_batches(self, arrived: effects.BatchesArrived) -> list[Effect]:
        self._local_feed.signing_limiter.record_remote_spending(
            len(arrived.batches), self._state.now
        )
        came, failed = [], []
        for run in arrived.batches:
            try:
                came.append(
                    incoming.receive_batch(self._state, self.private_rooms, run)
                )
            except Exception as problem:  # those that came with it stand
                failed.append(Notify(effects.HandlingFailed(run, problem)))
        follows = self._apply_room_changes()
        follows += self._sign() if follows else []
        for run in (one.batch for one in came):
            follows += self.private_rooms.request_missing_keys(
                run, self._log.contiguous_end(run.feed)
            )
        return [*failed, *follows, *self._admit(*came)]

    def _admit(self, *came: incoming.IncomingBatch) -> list[Effect]:
        """Write what need not wait, or has waited long enough, for what it answers."""
        state, read, failed = self._state, [], []
        for one in self._buffer.admit(came, state.now):
            try:
                read.append(
                    self._with_current_feed(
                        incoming.decode_batch(state, self.private_rooms, one)
                    )
                )
            except Exception as problem:
                failed.append(Notify(effects.HandlingFailed(one, problem)))
        timer = state.call_later(self._buffer.deadline - state.now, self._admit)
        return [*failed, *self._write(read, own=False), *timer]

    def _with_current_feed(self, stored: StoredBatch) -> StoredBatch:
        """*stored* with the feed that it belongs to by now, as that may have forked."""
        run = self._log.with_current_feed(stored.batch)
        return stored if run is stored.batch else replace(stored, batch=run)

    # --- private rooms ----------------------------------------------------------

    def _apply_room_changes(self) -> list[Effect]:
        """Changes and keys were taken in."""
        follows = self.private_rooms.apply_changes()
        for effect in follows:
            match effect:
                case Notify(events.PrivateRoomChanged(room)):
                    self._local_feed.enqueue_bodies(
                        self.room_actions.removals_for_departed(room)
                    )
        return follows

    def _reread(self) -> list[Effect]:
        """Go on with the lines that are to be read again, or note that none are."""
        if ChatTimer(self._reread) in self._state.timers:
            return []
        if step := self.private_rooms.next_reread(self._state.wall_ms):
            return [step]
        if not (self._needs_reread and self.private_rooms.is_up_to_date):
            return []
        self._needs_reread = any(
            one.needs_reread for one in self._pending_writes.values()
        )
        return [] if self._needs_reread else [events.RereadsFinished()]

    def _handle_reread_done(self, done: events.RereadDone) -> list[Effect]:
        self.private_rooms.handle_reread_done(done.remaining)
        if done.failed:
            return self._state.call_later(REREAD_RETRY_DELAY, self._reread)
        shown = self._redeliver(done.messages)
        for room, rules in done.rules:
            self.rules.replace(room, rules)
        return [shown, *self._reread()]

    # --- the disk ---------------------------------------------------------------

    def _write(self, runs: Iterable[StoredBatch], own: bool) -> list[Effect]:
        runs, rooms = tuple(runs), self.private_rooms
        if not runs:
            return []
        unsettles = any(
            one.records or rooms.may_validate_removed_messages(one.batch)
            for one in runs
        )
        self._needs_reread |= unsettles
        batch = Persist(
            self._next_write_number, runs, own, self._state.wall_ms, unsettles
        )
        self._next_write_number += 1
        self._pending_writes[batch.number] = batch
        return [batch]

    def _handle_write_done(
        self, batch: Persist, done: events.Persisted
    ) -> list[Effect]:
        """*batch* is on disk: what is new is shown, and what is our own travels."""
        shown = self._index_and_deliver(batch, done)
        if batch.is_local:
            (stored,) = batch.batches
            publish = effects.Publish(stored.batch)
            answers = self._local_feed.handle_write_done(stored.batch)
            return [publish, *answers, *shown, *self._after_local_write(stored)]
        feeds = dict.fromkeys(
            stored.batch.feed
            for stored in batch.batches
            if stored.messages[-1].wall_ms >= batch.arrived_ms - RECENT_MS
            # lines of a private room are reported by its members alone
            and any(line.kind != messages.ROOM_MESSAGE for line in stored.messages)
        )
        reports = self.receipts.handle_persisted(feeds)
        kept = effects.BatchesPersisted(tuple(stored.batch for stored in batch.batches))
        return [kept, *shown, *self._reveal_later(), *reports]

    def _index_and_deliver(
        self, batch: Persist, done: events.Persisted
    ) -> list[Effect]:
        """Put what is written in its place in the rooms, show it, and obey it."""
        next_n, lines, obeyed = done.first_n, [], []
        is_doubtful = (
            not batch.is_local and batch.number <= self._last_write_after_failure
        )
        for place, stored in enumerate(map(self._with_current_feed, batch.batches)):
            incoming.index_batch(self._state, stored)
            self.private_rooms.handle_write_done(run := stored.batch)
            for line in incoming.messages_of(stored, next_n, batch.arrived_ms):
                if place not in done.already_stored:
                    lines.append(self._with_gap(run, line) if is_doubtful else line)
                if line.kind in RULE_KINDS:
                    obeyed += self._apply_rule(line)
            due = (line.due_ms for line in stored.messages if line.due_ms is not None)
            self._next_due_ms = min([self._next_due_ms, *due])
            next_n += run.count
        return [Deliver(tuple(lines)), *obeyed]

    def _with_gap(self, run: Batch, line: ChatMessage) -> ChatMessage:
        """*line*, marked if what it answers was in a batch that failed."""
        is_whole = all(map(self._log.holds, incoming.dependencies_of(run, line.id.seq)))
        return line if is_whole else replace(line, gap=True)

    def _apply_rule(self, line: ChatMessage) -> list[Effect]:
        """*line* is about the rules of a room; who is kicked here leaves."""
        self.rules.add(line)
        _, user, why = parse_target(line.text)
        if (
            line.kind == "kick"
            and line.room
            and user
            and user.author == self._state.local_key
        ):
            return self.presence.kick(user.account, line.room, why, line.wall_ms)
        return []

    def _handle_write_failed(self, batch: Persist, why: str) -> list[Effect]:
        runs = tuple(stored.batch for stored in batch.batches)
        if batch.is_local:
            return [*self._local_feed.handle_write_failed(runs[0], why)]
        self._last_write_after_failure = self._next_write_number - 1
        self._buffer.handle_write_failed(runs)
        return [effects.BatchesNotPersisted(runs)]

    def _persisted_up_to(self, feed: FeedId) -> int:
        """Up to which entry *feed* is on disk here without a gap."""
        runs = (
            one.batch
            for batch in self._pending_writes.values()
            for one in batch.batches
        )
        waiting = self._buffer.waiting(feed) + [run for run in runs if run.feed == feed]
        return min(
            [self._log.contiguous_end(feed), *(run.first - 1 for run in waiting)]
        )

    # --- what is dated too far ahead waits, on disk, until its time has come ------
    #
    # Its time is that of the reference: our clock, and the neighbours'. What was put
    # aside because that was wrong is shown as soon as it is set right.

    def _reveal_later(self) -> list[Effect]:
        if self._next_due_ms == inf:
            return []
        wait = (self._next_due_ms - self._state.reference_ms) / 1000
        return self._state.call_later(
            min(max(wait, 1.0), CLOCK_CHECK_INTERVAL), self._reveal
        )

    def _reveal(self) -> list[Effect]:
        """Ask the disk for what may be shown by now, if there is any."""
        if self._next_due_ms > self._state.reference_ms:
            return self._reveal_later()
        return [events.Reveal(self._state.reference_ms, self._state.wall_ms)]

    def _redeliver(self, lines: tuple[ChatMessage, ...]) -> Deliver:
        """*lines* were on disk before, and count as seen from now on."""
        for line in lines:
            self._state.clock.witness(line.hlc)
            if line.room is not None and line.kind != messages.VOID:
                self._state.heads.add(line.room, OrderKey(line.hlc, *line.id), ())
            self.rules.add(line)
        return Deliver(lines)
