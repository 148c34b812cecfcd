"""
Chat as one machine: what is said goes to disk first, then to others and to the screen.

``Chat.handle`` says what follows from each event. A message of a user here is signed
(``outgoing``), written, and only then answered and published. What others said is read
and put in order (``incoming``), written, and only then shown. Who is logged in is known
to ``presence``, how far messages got to ``receipts``, who can read a private room to
``private_rooms``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from enum import Enum
from math import inf
from typing import Protocol

from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events, incoming, messages, presence, receipts
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Directory
from gossipchat.chat.encryption import NodeCipher
from gossipchat.chat.events import Deliver, Effect, Line, Persist, Persisted, StoredRun
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.outgoing import OwnFeed, TokenBucket
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import KINDS, Rules, addressed
from gossipchat.effects import Declined, Moment, Notify
from gossipchat.errors import TooFast, UsageError
from gossipchat.log.clock import HybridClock
from gossipchat.log.feed import Author, Feed
from gossipchat.log.run import Run
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName
from gossipchat.wire.datagrams import DatagramReceived

RECENT_MS = 30_000
"""That older messages have come in is reported to their author only when it asks."""

CLOCK_CHECK = 60.0
"""Seconds after which the wall clock is read again while something is dated ahead: it
may have been set."""

REREAD_PAUSE = 5.0
"""Seconds until lines are read again after the disk has failed at that."""


class ChatTimer(Enum):
    """What waits; of each of these timers one runs at most."""

    SIGN = "what is said here, for its turn"
    ADMIT = "a run, for what it answers"
    REVEAL = "an entry that is dated ahead, for its time"
    REREAD = "lines to be read again, for a disk that has failed"


class HeldLog(Protocol):
    """What chat asks of the log, which replication keeps."""

    def holds(self, entry: EntryId) -> bool:
        """Whether *entry* is on disk, or on its way there."""

    def reach(self, feed: FeedId) -> int:
        """Up to which entry *feed* is held (or on its way to disk) without a gap."""

    def named(self, run: Run) -> Run:
        """*run*, on its way to disk, with the feed that it belongs to by now."""

    def feeds_of(self, signed: FeedId) -> Sequence[Feed]:
        """What is held of the feed *signed*, and of its branches."""

    def registers_of(self, author: AuthorKey) -> Sequence[Run]:
        """The last run of each register of *author*."""


class Chat:
    """
    What is said in rooms and in private, who is logged in, and who has got what.

    Args:
        author: the own feed of this process, in a fresh epoch.
        opening: what the first entry of that feed tells.
        chance: gives so many unpredictable bytes, for keys.
        log: what is held of all that was said.
    """

    def __init__(
        self,
        author: Author,
        opening: messages.AuthorIntroduction,
        config: ChatConfig,
        stored: events.StoredChat,
        chance: Callable[[int], bytes],
        *,
        log: HeldLog,
    ) -> None:
        me, name = author.feed.author, NodeName(opening.name)
        clock = HybridClock(stored.highest_hlc, stored.highest_own)
        self._me, self._log, self._is_new = me, log, opening.last is None
        self._heads = heads = incoming.Heads(stored.rooms)
        self.directory = directory = Directory(stored)
        directory.introduce(me, opening, clock.value)
        self.rules = Rules(incoming.MAX_ROOMS, stored.rules)
        self.presence = users = presence.Presence(
            author, name, clock, config, directory, log.registers_of
        )
        self.private_rooms = rooms = PrivateRooms(NodeCipher(author, chance), stored)
        owner, feeds_of = opening.nick, log.feeds_of
        self.room_actions = actions = RoomActions(
            author, rooms, self.rules, users, directory, clock, feeds_of, owner
        )
        self.moderation = Moderation(me, name, self.rules, users, actions)
        self.receipts = receipts.Receipts(me, name, self._on_disk, actions.nodes)
        self.reader = incoming.RunReader(clock, heads, directory, rooms)
        pace = TokenBucket(config.seal_burst, config.seal_interval)
        self._own_feed = OwnFeed(
            author, opening, config, clock, heads, directory, actions, pace
        )
        self._buffer = incoming.CausalBuffer(
            config.after_wait, config.max_held_runs, log.holds
        )
        self._is_unsettled = stored.is_unsettled
        """What the disk has noted: see ``Persist.unsettles``."""
        self._is_watched = True
        """Whether anybody looks at lines; else none are made of what comes."""
        self._next_due_ms = inf if stored.next_due_ms is None else stored.next_due_ms
        """When the first entry that is dated ahead may be shown."""
        self._timers: set[Hashable] = set()
        self._writing: dict[int, Persist] = {}
        """Batches on their way to the disk, in the order of their numbers."""
        self._next_batch = 1
        self._doubtful = 0
        """The last batch under way when one of others' runs could not be written."""

    def handle(self, event: events.Event, moment: Moment) -> list[Effect]:
        """What follows from *event*."""
        match event:
            case events.SayAsked():
                return self._say(event, moment)
            case effects.RunsArrived():
                return self._read(event, moment)
            case Persisted(number) if number in self._writing:
                written = self._written(self._writing.pop(number), event, moment)
                return [*written, *self._reread(moment)]
            case events.PersistFailed(number, why) if number in self._writing:
                return self._not_written(self._writing.pop(number), why)
            case effects.TimerFired(key):
                self._timers.discard(key)
                return self._timer(key, moment)
            case events.Revealed(lines, due_ms):
                self._next_due_ms = inf if due_ms is None else due_ms
                return [self._show_again(lines), *self._reveal_later(moment)]
            case events.RereadDone():
                return self._show_reread(event, moment)
            case events.OwnerRenamed(nick):
                self.room_actions.owner_nick = nick
            case events.ClocksCompared(ahead_ms):
                self.reader.ahead_ms = ahead_ms
                return self._reveal(moment)
            case events.Watched():
                self._is_watched, self.receipts.is_watched = event.lines, event.receipts
            case effects.Rename(old, new, first):
                self._heads.rename(old, new, first)
            case effects.MemberNamed(name, key, reachable=reachable):
                self.directory.named(name, key, reachable)
                self.receipts.member(event)
                return [*self._new_key(name), *self.presence.member(event, moment)]
            case effects.MemberForgotten(name):
                self.receipts.forget(name)
                return self.presence.forget(name)
            case events.SessionOpened():
                return self.presence.log_in(event, moment)
            case events.SessionClosed(session, reason):
                return self.presence.log_out(session, reason, moment)
            case effects.RegisterChanged(feed, run):
                return self.presence.take(feed, run, moment)
            case events.ReceiptAsked():
                return self.receipts.ask(event)
            case DatagramReceived():
                return self.receipts.heard(event)
            case effects.Started():
                self.reader.set_clock_right(moment.wall_ms)
                self._own_feed.introduces = self._is_new
                for room in self.private_rooms.named:
                    self._own_feed.add(self.room_actions.closings(room))
                begun = [*self._sign(moment), *self._reveal_later(moment)]
                return [*begun, *self.private_rooms.unremembered, *self._reread(moment)]
            case effects.LeaveAsked():
                return self.presence.log_all_out(moment)
        return []

    def _new_key(self, name: NodeName) -> list[Effect]:
        """Tell those who have written to *name* that it has another key now."""
        lost = self.directory.lost(name)
        if lost is None:
            return []
        what = "has a new key: if it was not set up anew, ask them"
        if lost:
            many = f"{lost} messages" if lost > 1 else "a message"
            what += f"; {many} to the old key can't be read there"
        return [Notify(effects.Warned(name, what, "key"))]

    def _timer(self, key: Hashable, moment: Moment) -> list[Effect]:
        match key:
            case ChatTimer.SIGN:
                return self._sign(moment)
            case ChatTimer.ADMIT:
                return self._admit([], moment)
            case ChatTimer.REVEAL:
                return self._reveal(moment) or self._reveal_later(moment)
            case ChatTimer.REREAD:
                return self._reread(moment)
            case presence.PublishDue(register):
                return self.presence.publish_due(register, moment)
            case presence.GraceOver(author, since):
                return self.presence.end_grace(author, since)
            case presence.LingerOver(session):
                return self.presence.end_linger(session, moment)
            case receipts.ReportsDue():
                return self.receipts.report(moment.now)
            case receipts.TallyDue():
                return self.receipts.ask_for_tallies(moment.now)
            case receipts.AnswerDue():
                return self.receipts.ask_silent(key)
        return []

    def _start_timer(self, key: ChatTimer, delay: float) -> list[Effect]:
        if key in self._timers or delay == inf:
            return []
        self._timers.add(key)
        return [effects.StartTimer(key, delay)]

    # --- what is said here ----------------------------------------------------

    def _say(self, asked: events.SayAsked, moment: Moment) -> list[Effect]:
        is_cast = asked.kind == messages.CAST
        try:
            asked = asked if is_cast else self.moderation.checked(asked)
            answered = self._own_feed.take(asked, moment.now)
        except UsageError as refusal:
            wait = refusal.retry_after if isinstance(refusal, TooFast) else None
            return [Declined(asked.ask, str(refusal), wait)]
        is_unseen = is_cast or asked.room.startswith("&")
        here = [] if is_unseen else self.presence.speak(asked, moment)
        return [*answered, *self._sign(moment), *here]

    def _sign(self, moment: Moment) -> list[Effect]:
        """Sign what waits and write it, now or in a moment."""
        wait = self._own_feed.wait(moment.now)
        if wait is None or ChatTimer.SIGN in self._timers:
            return []
        if wait > 0:
            return self._start_timer(ChatTimer.SIGN, wait)
        self.reader.set_clock_right(moment.wall_ms)
        stored, refused = self._own_feed.sign(moment.now, moment.wall_ms)
        return [*self._write([stored] if stored else [], True, moment), *refused]

    def _own_written(self, stored: StoredRun, moment: Moment) -> Iterator[Effect]:
        """Sign the next run, and follow how far this one gets."""
        if stored.records:
            self.private_rooms.take(stored.run)
            yield from self._settle()
        yield from self._sign(moment)
        ends = {  # in a private room: among its members
            line.room if line.room in self.private_rooms.named else None: line.id
            for line in stored.lines
            if line.kind not in messages.OF_PRIVATE_ROOMS
        }
        for room, id in list(ends.items())[-receipts.MAX_TALLIES :]:
            yield from self.receipts.published(id, moment.now, room)

    # --- what others say ------------------------------------------------------

    def _read(self, arrived: effects.RunsArrived, moment: Moment) -> list[Effect]:
        self._own_feed.pace.others_spent(len(arrived.runs), moment.now)
        came, failed = [], []
        for run in arrived.runs:
            try:
                came.append(self.reader.take(run, run.tip))
            except Exception as problem:  # those that came with it stand
                failed.append(Notify(effects.HandlingFailed(run, problem)))
        follows = self._settle()
        follows += self._sign(moment) if follows else []
        for run in (one.run for one in came):
            follows += self.private_rooms.want_keys(run, self._log.reach(run.feed))
        return [*failed, *follows, *self._admit(came, moment)]

    def _admit(self, came: list[incoming.ArrivedRun], moment: Moment) -> list[Effect]:
        """Write what need not wait, or has waited long enough, for what it answers."""
        read, failed = [], []
        for one in self._buffer.admit(came, moment.now):
            try:
                read.append(self._named(self.reader.read(one, moment.wall_ms)))
            except Exception as problem:
                failed.append(Notify(effects.HandlingFailed(one, problem)))
        timer = self._start_timer(ChatTimer.ADMIT, self._buffer.deadline - moment.now)
        return [*failed, *self._write(read, False, moment), *timer]

    def _named(self, stored: StoredRun) -> StoredRun:
        """*stored* with the feed that it belongs to by now, as that may have forked."""
        run = self._log.named(stored.run)
        return stored if run is stored.run else replace(stored, run=run)

    # --- private rooms ----------------------------------------------------------

    def _settle(self) -> list[Effect]:
        """Changes and keys were taken in."""
        follows = self.private_rooms.settle()
        for effect in follows:
            match effect:
                case Notify(events.PrivateRoomChanged(room)):
                    self._own_feed.add(self.room_actions.closings(room))
        return follows

    def _reread(self, moment: Moment) -> list[Effect]:
        """Go on with the lines that are to be read again, or note that none are."""
        if ChatTimer.REREAD in self._timers:
            return []
        if step := self.private_rooms.next_reread(moment.wall_ms):
            return [step]
        if not (self._is_unsettled and self.private_rooms.is_settled):
            return []
        self._is_unsettled = any(one.unsettles for one in self._writing.values())
        return [] if self._is_unsettled else [events.Settled()]

    def _show_reread(self, done: events.RereadDone, moment: Moment) -> list[Effect]:
        self.private_rooms.reread(done.rest)
        if done.failed:
            return self._start_timer(ChatTimer.REREAD, REREAD_PAUSE)
        shown = self._show_again(done.lines)
        for room, rules in done.rules:
            self.rules.replace(room, rules)
        return [shown, *self._reread(moment)]

    # --- the disk ---------------------------------------------------------------

    def _write(self, runs: Iterable[StoredRun], own: bool, at: Moment) -> list[Effect]:
        runs, rooms = tuple(runs), self.private_rooms
        if not runs:
            return []
        unsettles = any(one.records or rooms.may_prove(one.run) for one in runs)
        self._is_unsettled |= unsettles
        batch = Persist(self._next_batch, runs, own, at.wall_ms, unsettles)
        self._next_batch += 1
        self._writing[batch.number] = batch
        return [batch]

    def _written(self, batch: Persist, done: Persisted, moment: Moment) -> list[Effect]:
        """*batch* is on disk: what is new is shown, and what is our own travels."""
        shown: list[Effect] = [Deliver(tuple(self._placed(batch, done)))]
        for stored in map(self._named, batch.runs):
            for line in stored.lines:
                if line.due_ms is not None:
                    self._next_due_ms = min(self._next_due_ms, line.due_ms)
                elif line.kind in KINDS:
                    shown += self._obey(line, stored.run.feed, moment)
        if batch.own:
            (stored,) = batch.runs
            publish = effects.Publish(stored.run)
            answers = self._own_feed.written(stored.run)
            return [publish, *answers, *shown, *self._own_written(stored, moment)]
        feeds = dict.fromkeys(
            stored.run.feed
            for stored in batch.runs
            if stored.lines[-1].wall_ms >= batch.arrived_ms - RECENT_MS
            # lines of a private room are reported by its members alone
            and any(line.kind != messages.ROOM_LINE for line in stored.lines)
        )
        reports = self.receipts.kept(feeds, moment.now)
        kept = effects.Kept(tuple(stored.run for stored in batch.runs))
        return [kept, *shown, *self._reveal_later(moment), *reports]

    def _placed(self, batch: Persist, done: Persisted) -> Iterator[Line]:
        """Put what is written in its place in the rooms; the lines to be shown."""
        next_n = done.first_n
        is_doubtful = not batch.own and batch.number <= self._doubtful
        for place, stored in enumerate(map(self._named, batch.runs)):
            self.reader.place(stored)
            self.private_rooms.written(stored.run)
            if place not in done.again and self._is_watched:
                for line in incoming.lines_of(stored, next_n, batch.arrived_ms):
                    yield self._with_gap(stored.run, line) if is_doubtful else line
            next_n += stored.run.count

    def _with_gap(self, run: Run, line: Line) -> Line:
        """*line*, marked if what it answers was in a batch that failed."""
        is_whole = all(map(self._log.holds, incoming.causes(run, line.id.seq)))
        return line if is_whole else replace(line, gap=True)

    def _obey(self, line: Line, feed: FeedId, moment: Moment) -> list[Effect]:
        """*line* of *feed* is about the rules of a room; who is kicked here leaves."""
        self.rules.add(replace(line, id=EntryId(*feed, line.id.seq)))
        _, user, why = addressed(line.text)
        if not (line.kind == "kick" and line.room and user and user.author == self._me):
            return []
        return self.presence.kick(user.account, line.room, why, line.wall_ms, moment)

    def _not_written(self, batch: Persist, why: str) -> list[Effect]:
        runs = tuple(stored.run for stored in batch.runs)
        if batch.own:
            return [*self._own_feed.not_written(runs[0], why)]
        self._doubtful = self._next_batch - 1
        self._buffer.not_written(runs)
        return [effects.NotKept(runs)]

    def _on_disk(self, feed: FeedId) -> int:
        """Up to which entry *feed* is on disk here without a gap."""
        runs = (one.run for batch in self._writing.values() for one in batch.runs)
        waiting = self._buffer.waiting(feed) + [run for run in runs if run.feed == feed]
        return min([self._log.reach(feed), *(run.first - 1 for run in waiting)])

    # --- what is dated too far ahead waits, on disk, until its time has come ------
    #
    # Its time is that of the reference: our clock, and the neighbours'. What was put
    # aside because that was wrong is shown as soon as it is set right.

    def _reveal_later(self, moment: Moment) -> list[Effect]:
        if self._next_due_ms == inf:
            return []
        wait = (self._next_due_ms - self.reader.reference_ms(moment.wall_ms)) / 1000
        return self._start_timer(ChatTimer.REVEAL, min(max(wait, 1.0), CLOCK_CHECK))

    def _reveal(self, moment: Moment) -> list[Effect]:
        """Ask the disk for what may be shown by now, if there is any."""
        now_ms = self.reader.reference_ms(moment.wall_ms)
        is_due = self._next_due_ms <= now_ms
        return [events.Reveal(now_ms, moment.wall_ms)] if is_due else []

    def _show_again(self, lines: tuple[Line, ...]) -> Deliver:
        """*lines* were on disk before, and can be shown by now."""
        for line in lines:
            self.reader.reveal(line)
            self.rules.add(line)
        return Deliver(lines)
