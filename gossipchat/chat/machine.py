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
from gossipchat.chat.events import Deliver, Effect, Line, OrderKey, Persist, StoredRun
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.outgoing import OwnFeed
from gossipchat.chat.presence import Presence
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.receipts import MAX_TALLIES, Receipts
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import KINDS, addressed
from gossipchat.chat.state import ChatState, ChatTimer, HeldLog
from gossipchat.effects import Declined, Moment, Notify
from gossipchat.errors import TooFast, UsageError
from gossipchat.log.feed import Author
from gossipchat.log.run import Run
from gossipchat.types import FeedId, NodeName
from gossipchat.wire.datagrams import OwnDatagram

RECENT_MS = 30_000
"""That older messages have come in is reported to their author only when it asks."""

CLOCK_CHECK = 60.0
"""Seconds after which the wall clock is read again while something is dated ahead: it
may have been set."""

REREAD_PAUSE = 5.0
"""Seconds until lines are read again after the disk has failed at that."""


class Chat:
    """
    What is said in rooms and in private, who is logged in, and who has got what.

    *chance* gives so many unpredictable bytes, for keys; for the rest: ``ChatState``.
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
        self._state = state = ChatState(author, opening, config, stored, log)
        self.directory, self.rules, self._log = state.directory, state.rules, log
        self.presence = users = Presence(state)
        self.private_rooms = rooms = PrivateRooms(NodeCipher(author, chance), stored)
        self.room_actions = actions = RoomActions(state, rooms, users)
        self.moderation = Moderation(state, users, actions)
        self.receipts = Receipts(state, self._on_disk, actions.nodes)
        self._own_feed = OwnFeed(state, actions)
        self._buffer = incoming.CausalBuffer(config, log.holds)
        self._is_unsettled = stored.is_unsettled
        """What the disk has noted: see ``Persist.unsettles``."""
        self._next_due_ms = inf if stored.next_due_ms is None else stored.next_due_ms
        """When the first entry that is dated ahead may be shown."""
        self._writing: dict[int, Persist] = {}
        """Batches on their way to the disk, in the order of their numbers."""
        self._next_batch = 1
        self._doubtful = 0
        """The last batch under way when one of others' runs could not be written."""

    def handle(self, event: events.Event, moment: Moment) -> list[Effect]:
        """What follows from *event*."""
        state = self._state
        state.now, state.wall_ms = moment
        match event:
            case events.SayAsked():
                return self._say(event)
            case effects.RunsArrived():
                return self._read(event)
            case events.Persisted(number) if number in self._writing:
                written = self._written(self._writing.pop(number), event)
                return [*written, *self._reread()]
            case events.PersistFailed(number, why) if number in self._writing:
                return self._not_written(self._writing.pop(number), why)
            case effects.TimerFired(ChatTimer() as timer):
                state.timers.discard(timer)
                return timer.then(*timer.about)
            case events.Revealed(lines, due_ms):
                self._next_due_ms = inf if due_ms is None else due_ms
                return [self._show_again(lines), *self._reveal_later()]
            case events.RereadDone():
                return self._show_reread(event)
            case events.OwnerRenamed(nick):
                self.room_actions.owner_nick = nick
            case events.ClocksCompared(ahead_ms):
                state.ahead_ms = ahead_ms
                return self._reveal()
            case effects.Rename(old, new, first):
                state.heads.rename(old, new, first)
            case effects.MemberNamed(name, key, reachable=reachable):
                self.directory.named(name, key, reachable)
                self.receipts.member(event)
                return [*self._new_key(name), *self.presence.member(event)]
            case effects.MemberForgotten(name):
                self.receipts.forget(name)
                return self.presence.forget(name)
            case events.SessionsChanged():
                return self.presence.log_in_or_out(event)
            case effects.RegisterChanged(feed, run):
                return self.presence.take(feed, run)
            case events.ReceiptAsked():
                return self.receipts.ask(event)
            case OwnDatagram():
                return self.receipts.heard(event)
            case effects.Started():
                state.set_clock_right()
                for room in self.private_rooms.named:
                    self._own_feed.add(self.room_actions.closings(room))
                begun = [*self._sign(), *self._reveal_later()]
                return [*begun, *self.private_rooms.unremembered, *self._reread()]
            case effects.LeaveAsked():
                return self.presence.log_all_out()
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

    # --- what is said here ----------------------------------------------------

    def _say(self, asked: events.SayAsked) -> list[Effect]:
        is_cast = asked.kind == messages.CAST
        try:
            asked = asked if is_cast else self.moderation.checked(asked)
            self._own_feed.take(asked)
        except UsageError as refusal:
            wait = refusal.retry_after if isinstance(refusal, TooFast) else None
            return [Declined(asked.ask, str(refusal), wait)]
        is_unseen = is_cast or asked.room.startswith("&")
        here = [] if is_unseen else self.presence.speak(asked)
        return [*self._sign(), *here]

    def _sign(self) -> list[Effect]:
        """Sign what waits and write it, now or in a moment."""
        if ChatTimer(self._sign) in self._state.timers:
            return []
        if wait := self._own_feed.wait():
            return self._state.later(wait, self._sign)
        stored, refused = self._own_feed.sign()
        return [*self._write([stored] if stored else [], own=True), *refused]

    def _own_written(self, stored: StoredRun) -> Iterator[Effect]:
        """Sign the next run, and follow how far this one gets."""
        if stored.records:
            self.private_rooms.take(stored.run)
            yield from self._settle()
        yield from self._sign()
        ends = {  # in a private room: among its members
            line.room if line.room in self.private_rooms.named else None: line.id
            for line in stored.lines
            if line.kind not in messages.OF_PRIVATE_ROOMS
        }
        for room, id in list(ends.items())[-MAX_TALLIES:]:
            yield from self.receipts.published(id, room)

    # --- what others say ------------------------------------------------------

    def _read(self, arrived: effects.RunsArrived) -> list[Effect]:
        self._own_feed.pace.others_spent(len(arrived.runs), self._state.now)
        came, failed = [], []
        for run in arrived.runs:
            try:
                came.append(incoming.take(self._state, self.private_rooms, run))
            except Exception as problem:  # those that came with it stand
                failed.append(Notify(effects.HandlingFailed(run, problem)))
        follows = self._settle()
        follows += self._sign() if follows else []
        for run in (one.run for one in came):
            follows += self.private_rooms.want_keys(run, self._log.reach(run.feed))
        return [*failed, *follows, *self._admit(*came)]

    def _admit(self, *came: incoming.ArrivedRun) -> list[Effect]:
        """Write what need not wait, or has waited long enough, for what it answers."""
        state, read, failed = self._state, [], []
        for one in self._buffer.admit(came, state.now):
            try:
                read.append(self._named(incoming.read(state, self.private_rooms, one)))
            except Exception as problem:
                failed.append(Notify(effects.HandlingFailed(one, problem)))
        timer = state.later(self._buffer.deadline - state.now, self._admit)
        return [*failed, *self._write(read, own=False), *timer]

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

    def _reread(self) -> list[Effect]:
        """Go on with the lines that are to be read again, or note that none are."""
        if ChatTimer(self._reread) in self._state.timers:
            return []
        if step := self.private_rooms.next_reread(self._state.wall_ms):
            return [step]
        if not (self._is_unsettled and self.private_rooms.is_settled):
            return []
        self._is_unsettled = any(one.unsettles for one in self._writing.values())
        return [] if self._is_unsettled else [events.Settled()]

    def _show_reread(self, done: events.RereadDone) -> list[Effect]:
        self.private_rooms.reread(done.rest)
        if done.failed:
            return self._state.later(REREAD_PAUSE, self._reread)
        shown = self._show_again(done.lines)
        for room, rules in done.rules:
            self.rules.replace(room, rules)
        return [shown, *self._reread()]

    # --- the disk ---------------------------------------------------------------

    def _write(self, runs: Iterable[StoredRun], own: bool) -> list[Effect]:
        runs, rooms = tuple(runs), self.private_rooms
        if not runs:
            return []
        unsettles = any(one.records or rooms.may_prove(one.run) for one in runs)
        self._is_unsettled |= unsettles
        batch = Persist(self._next_batch, runs, own, self._state.wall_ms, unsettles)
        self._next_batch += 1
        self._writing[batch.number] = batch
        return [batch]

    def _written(self, batch: Persist, done: events.Persisted) -> list[Effect]:
        """*batch* is on disk: what is new is shown, and what is our own travels."""
        shown = self._place(batch, done)
        if batch.own:
            (stored,) = batch.runs
            publish = effects.Publish(stored.run)
            answers = self._own_feed.written(stored.run)
            return [publish, *answers, *shown, *self._own_written(stored)]
        feeds = dict.fromkeys(
            stored.run.feed
            for stored in batch.runs
            if stored.lines[-1].wall_ms >= batch.arrived_ms - RECENT_MS
            # lines of a private room are reported by its members alone
            and any(line.kind != messages.ROOM_LINE for line in stored.lines)
        )
        reports = self.receipts.kept(feeds)
        kept = effects.Kept(tuple(stored.run for stored in batch.runs))
        return [kept, *shown, *self._reveal_later(), *reports]

    def _place(self, batch: Persist, done: events.Persisted) -> list[Effect]:
        """Put what is written in its place in the rooms, show it, and obey it."""
        next_n, lines, obeyed = done.first_n, [], []
        is_doubtful = not batch.own and batch.number <= self._doubtful
        for place, stored in enumerate(map(self._named, batch.runs)):
            incoming.place(self._state, stored)
            self.private_rooms.written(run := stored.run)
            for line in incoming.lines_of(stored, next_n, batch.arrived_ms):
                if place not in done.again:
                    lines.append(self._with_gap(run, line) if is_doubtful else line)
                if line.kind in KINDS:
                    obeyed += self._obey(line)
            due = (line.due_ms for line in stored.lines if line.due_ms is not None)
            self._next_due_ms = min([self._next_due_ms, *due])
            next_n += run.count
        return [Deliver(tuple(lines)), *obeyed]

    def _with_gap(self, run: Run, line: Line) -> Line:
        """*line*, marked if what it answers was in a batch that failed."""
        is_whole = all(map(self._log.holds, incoming.causes(run, line.id.seq)))
        return line if is_whole else replace(line, gap=True)

    def _obey(self, line: Line) -> list[Effect]:
        """*line* is about the rules of a room; who is kicked here leaves."""
        self.rules.add(line)
        _, user, why = addressed(line.text)
        if line.kind == "kick" and line.room and user and user.author == self._state.me:
            return self.presence.kick(user.account, line.room, why, line.wall_ms)
        return []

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

    def _reveal_later(self) -> list[Effect]:
        if self._next_due_ms == inf:
            return []
        wait = (self._next_due_ms - self._state.reference_ms) / 1000
        return self._state.later(min(max(wait, 1.0), CLOCK_CHECK), self._reveal)

    def _reveal(self) -> list[Effect]:
        """Ask the disk for what may be shown by now, if there is any."""
        if self._next_due_ms > self._state.reference_ms:
            return self._reveal_later()
        return [events.Reveal(self._state.reference_ms, self._state.wall_ms)]

    def _show_again(self, lines: tuple[Line, ...]) -> Deliver:
        """*lines* were on disk before, and count as seen from now on."""
        for line in lines:
            self._state.clock.witness(line.hlc)
            if line.room is not None and line.kind != messages.VOID:
                self._state.heads.add(line.room, OrderKey(line.hlc, *line.id), ())
            self.rules.add(line)
        return Deliver(lines)
