"""
Chat as one machine: what is said goes to disk first, then to others and to the screen.

``Chat.handle`` says what follows from each event. A message of a user here is signed
(``outgoing``), written, and only then answered and published. What others said is read
and put in order (``incoming``), written, and only then shown. Who is logged in is known
to ``presence``, how far messages got to ``receipts``, who can read a private room to
``private_rooms``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Acquaintance, Directory
from gossipchat.chat.events import (
    ClocksCompared,
    Deliver,
    Effect,
    Event,
    Line,
    OwnerRenamed,
    Persist,
    Persisted,
    PersistFailed,
    PrivateRoomChanged,
    ReceiptAsked,
    Refuse,
    RememberRoom,
    RereadDone,
    Reveal,
    Revealed,
    RoomRecord,
    SayAsked,
    SessionClosed,
    SessionOpened,
    Settled,
    StoredRun,
    Watched,
)
from gossipchat.chat.incoming import (
    ArrivedRun,
    CausalBuffer,
    Heads,
    OrderKey,
    RunReader,
    lines_of,
)
from gossipchat.chat.messages import (
    CAST,
    OF_PRIVATE_ROOMS,
    ROOM_LINE,
    AuthorIntroduction,
    folded,
)
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.outgoing import OwnFeed
from gossipchat.chat.presence import GraceOver, LingerOver, Presence, PublishDue
from gossipchat.chat.private import PrivateCipher
from gossipchat.chat.private_rooms import PrivateRooms, records_in
from gossipchat.chat.receipts import (
    MAX_TALLIES,
    AnswerDue,
    Receipts,
    ReportsDue,
    TallyDue,
)
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.room_keys import RoomCipher
from gossipchat.chat.rules import KINDS, RuleEntry, Rules, addressed
from gossipchat.effects import (
    EntryWanted,
    Kept,
    LeaveAsked,
    MemberForgotten,
    MemberNamed,
    Moment,
    Notify,
    NotKept,
    PageArrived,
    Publish,
    Rename,
    RunsArrived,
    Started,
    StartTimer,
    TimerFired,
    Warned,
    sifted,
)
from gossipchat.errors import UsageError
from gossipchat.log.clock import HybridClock
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Feed
from gossipchat.log.run import Run
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName
from gossipchat.wire.datagrams import DatagramReceived

RECENT_MS = 30_000
"""Milliseconds. That older messages have come in is reported to their author only when
it asks."""

CLOCK_CHECK = 60.0
"""Seconds after which the wall clock is read again while something is dated ahead: it
may have been set."""

REREAD_PAUSE = 5.0
"""Seconds until lines are read again after the disk has failed at that."""

MAX_KEYS_WANTED = 3
"""Of one feed that are asked for out of turn: each leaves a gap, and few gaps fit."""


class RereadDue(NamedTuple):
    """Timer: the disk may work again."""


class SignDue(NamedTuple):
    """Timer: what is said here and had to wait may be signed."""


class CausalBufferDue(NamedTuple):
    """Timer: a run has waited long enough for what it answers."""


class RevealDue(NamedTuple):
    """Timer: an entry that was dated too far ahead may be shown by now."""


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

    def pages_of(self, author: AuthorKey) -> Sequence[Run]:
        """The last run of each page of *author*."""


class Chat:
    """
    What is said in rooms and in private, who is logged in, and who has got what.

    Args:
        author: the own feed of this process, in a fresh epoch.
        opening: what the first entry of that feed tells.
        newest: of each room the newest entry on disk, at start.
        highest_hlc: of all entries on disk, at start.
        highest_own: of our own, where that differs.
        known: whom the disk knows, at start.
        next_due_ms: when the first entry that is not shown yet may be, at start.
        cipher: encrypts and opens private messages; None: there are none here.
        rules: what the disk knows of the rules of rooms, at start.
        records, room_names, is_unsettled: the same of ``PrivateRooms``.
        log: what is held of all that was said.
    """

    def __init__(
        self,
        author: Author,
        opening: AuthorIntroduction,
        config: ChatConfig,
        newest: Mapping[RoomName, OrderKey],
        highest_hlc: int = 0,
        *,
        highest_own: int = 0,
        known: Iterable[Acquaintance] = (),
        next_due_ms: int | None = None,
        cipher: PrivateCipher | None = None,
        rules: Iterable[RuleEntry] = (),
        records: Iterable[RoomRecord] = (),
        room_names: Iterable[RememberRoom] = (),
        is_unsettled: bool = False,
        log: HeldLog,
    ) -> None:
        me, name = author.feed.author, NodeName(opening.name)
        clock = HybridClock(highest_hlc, highest_own)
        self._heads = heads = Heads(config.max_rooms)
        for room, place in newest.items():
            heads.add(room, place, ())
        self.directory = Directory(config.max_authors, known)
        self.directory.introduce(me, opening, clock.value)
        self._log = log
        self.rules = Rules(config.max_rooms, rules)
        self.presence = Presence(
            author, name, clock, config, self.directory, log.pages_of
        )
        sealing = (
            RoomCipher(me, author.exchange_key(), cipher.chance) if cipher else None
        )
        self.private_rooms = rooms = PrivateRooms(
            me, sealing, records, room_names, is_unsettled
        )
        self.room_actions = actions = RoomActions(
            author,
            folded(opening.nick),
            sealing,
            rooms,
            rules=self.rules,
            presence=self.presence,
            directory=self.directory,
            clock=clock,
            feeds_of=log.feeds_of,
        )
        self._is_unsettled = is_unsettled
        """What the disk has noted: see ``Persist.unsettles``."""
        self._keys_wanted: dict[FeedId, list[int]] = {}
        self.moderation = Moderation(me, name, self.rules, self.presence, actions)
        self._me = me
        self.receipts = Receipts(me, name, self._on_disk, actions.nodes)
        self.reader = RunReader(config, clock, heads, self.directory, cipher, rooms)
        self._is_watched = True
        """Whether anybody looks at lines; else none are made of what comes."""
        self._own_feed = OwnFeed(
            author, opening, config, clock, heads, self.directory, cipher, actions
        )
        self._is_new = opening.last is None
        self._causal_buffer = CausalBuffer(config.after_wait, config.max_held_runs)
        self._next_due_ms = next_due_ms
        """When the first entry that is dated ahead may be shown; None: none is."""
        self._timers: set[type] = set()
        """Those of ``SignDue``, ``CausalBufferDue`` and ``RevealDue`` that run."""
        self._writing: dict[int, Persist] = {}
        """Batches on their way to the disk, in the order of their numbers."""
        self._next_batch = 1
        self._doubtful = 0
        """The last batch under way when one of others' runs could not be written."""

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """What follows from *event*."""
        match event:
            case SayAsked():
                return self._say(event, moment)
            case RunsArrived():
                return self._read(event, moment)
            case Persisted(number) if number in self._writing:
                written = self._written(self._writing.pop(number), event, moment)
                return [*written, *self._reread(moment)]
            case PersistFailed(number, why) if number in self._writing:
                return self._not_written(self._writing.pop(number), why)
            case TimerFired(key):
                self._timers.discard(type(key))
                return self._timer(key, moment)
            case Revealed():
                return self._show_revealed(event, moment)
            case RereadDone():
                return self._show_reread(event, moment)
            case OwnerRenamed(nick):
                self.room_actions.owner_nick = nick
                return []
            case ClocksCompared(ahead_ms):
                self.reader.ahead_ms = ahead_ms
                return self._reveal(moment)
            case Watched(lines, receipts):
                self._is_watched = lines
                self.receipts.is_watched = receipts
                return []
            case Rename(old, new, first):
                self._heads.rename(old, new, first)
                return []
            case MemberNamed(name, key, reachable=reachable):
                self.directory.named(name, key, reachable)
                self.receipts.member(event)
                return [*self._new_key(name), *self.presence.member(event, moment)]
            case MemberForgotten(name):
                self.receipts.forget(name)
                return self.presence.forget(name)
            case SessionOpened():
                return self.presence.log_in(event, moment)
            case SessionClosed(session, reason):
                return self.presence.log_out(session, reason, moment)
            case PageArrived(page):
                return self.presence.take(page, moment)
            case ReceiptAsked():
                return self.receipts.ask(event)
            case DatagramReceived():
                return self.receipts.heard(event)
            case Started():
                self.reader.set_clock_right(moment.wall_ms)
                if self._is_new:
                    self._own_feed.introduce()
                for room in self.private_rooms.named:
                    self._own_feed.add(self.room_actions.closings(room))
                return [
                    *self._sign(moment),
                    *self._reveal_later(moment),
                    *self.private_rooms.unremembered,
                    *self._reread(moment),
                ]
            case LeaveAsked():
                return self.presence.log_all_out(moment)
            case _:
                return []

    def _new_key(self, name: NodeName) -> list[Effect]:
        """Tell those who have written to *name* that it has another key now."""
        lost = self.directory.lost(name)
        if lost is None:
            return []
        what = "has a new key: if it was not set up anew, ask them"
        if lost:
            messages = f"{lost} messages" if lost > 1 else "a message"
            what += f"; {messages} to the old key can't be read there"
        return [Notify(Warned(name, what, "key"))]

    def _timer(self, key: Hashable, moment: Moment) -> list[Effect]:
        match key:
            case SignDue():
                return self._sign(moment)
            case CausalBufferDue():
                return self._admit([], moment)
            case RevealDue():
                return self._reveal(moment) or self._reveal_later(moment)
            case RereadDue():
                return self._reread(moment)
            case PublishDue(page):
                return self.presence.publish_due(page, moment)
            case GraceOver(author, since):
                return self.presence.end_grace(author, since)
            case LingerOver(session):
                return self.presence.end_linger(session, moment)
            case ReportsDue():
                return self.receipts.report(moment.now)
            case TallyDue():
                return self.receipts.ask_for_tallies(moment.now)
            case AnswerDue():
                return self.receipts.ask_silent(key)
            case _:
                return []

    def _start_timer(self, key: Hashable, delay: float) -> list[Effect]:
        """A timer, unless one of its kind runs."""
        if type(key) in self._timers:
            return []
        self._timers.add(type(key))
        return [StartTimer(key, delay)]

    # --- what is said here ----------------------------------------------------

    def _say(self, asked: SayAsked, moment: Moment) -> list[Effect]:
        try:
            asked = asked if asked.kind == CAST else self.moderation.checked(asked)
        except UsageError as refusal:
            return [Refuse(asked.ask, str(refusal))]
        answered = self._own_feed.take(asked, moment.now)
        refused = any(isinstance(one, Refuse) for one in answered)
        speaks = asked.kind != CAST and not refused and not asked.room.startswith("&")
        here = self.presence.speak(asked, moment) if speaks else []
        return [*answered, *self._sign(moment), *here]

    def _sign(self, moment: Moment) -> list[Effect]:
        """Sign what waits and write it, now or in a moment."""
        wait = self._own_feed.wait(moment.now)
        if wait is None or SignDue in self._timers:
            return []
        if wait > 0:
            return self._start_timer(SignDue(), wait)
        self.reader.set_clock_right(moment.wall_ms)
        stored, refused = self._own_feed.sign(moment.now, moment.wall_ms)
        if stored is None:
            return [*refused]
        stored = replace(stored, records=records_in(stored.run))
        return [self._write((stored,), True, moment), *refused]

    # --- what others say ------------------------------------------------------

    def _read(self, arrived: RunsArrived, moment: Moment) -> list[Effect]:
        self._own_feed.others_signed(len(arrived.runs), moment.now)
        tips = iter(arrived.tips)
        came, failed = sifted(
            arrived.runs, lambda run: self.reader.decode(run, next(tips))
        )
        changed = self._settle()
        wanted = [want for one in came for want in self._want_key(one.run)]
        signed = self._sign(moment) if changed else []
        return [*failed, *changed, *wanted, *self._admit(came, moment), *signed]

    def _admit(self, came: list[ArrivedRun], moment: Moment) -> list[Effect]:
        """Write what need not wait, or has waited long enough, for what it answers."""
        ready = self._causal_buffer.admit(came, self._log.holds, moment.now)
        read, failed = sifted(ready, lambda one: self.reader.read(one, moment))
        effects: list[Effect] = [*failed]
        if read:
            effects.append(self._write(map(self._named, read), False, moment))
        if self._causal_buffer:
            wait = max(0.0, self._causal_buffer.deadline - moment.now)
            effects += self._start_timer(CausalBufferDue(), wait)
        return effects

    def _named(self, stored: StoredRun) -> StoredRun:
        """*stored* with the feed that it belongs to by now, as that may have forked."""
        run = self._log.named(stored.run)
        return stored if run is stored.run else replace(stored, run=run)

    # --- private rooms ----------------------------------------------------------

    def _settle(self) -> list[Effect]:
        """Changes and keys were taken in."""
        effects = self.private_rooms.settle()
        for effect in effects:
            match effect:
                case Notify(PrivateRoomChanged(room)):
                    self._own_feed.add(self.room_actions.closings(room))
        return effects

    def _want_key(self, run: Run) -> list[Effect]:
        reach = self._log.reach(run.feed)
        if reach >= run.first or not self.private_rooms.named:
            return []  # as nearly always
        wanted = [seq for seq in self._keys_wanted.get(run.feed, ()) if seq > reach]
        missing = dict.fromkeys(self.private_rooms.missing_keys(run))
        new = [seq for seq in missing if seq not in wanted]
        del new[MAX_KEYS_WANTED - len(wanted) :]
        if new:
            self._keys_wanted[run.feed] = wanted + new
        return [EntryWanted(EntryId(*run.feed, seq)) for seq in new]

    def _reread(self, moment: Moment) -> list[Effect]:
        """Go on with the lines that are to be read again, or note that none are."""
        if RereadDue in self._timers:
            return []
        if step := self.private_rooms.next_reread(moment.wall_ms):
            return [step]
        if not (self._is_unsettled and self.private_rooms.is_settled):
            return []
        self._is_unsettled = any(one.unsettles for one in self._writing.values())
        return [] if self._is_unsettled else [Settled()]

    def _show_reread(self, done: RereadDone, moment: Moment) -> list[Effect]:
        self.private_rooms.reread(done.rest)
        if done.failed:
            return self._start_timer(RereadDue(), REREAD_PAUSE)
        self._count_as_seen(done.lines)
        for room, rules in done.rules:
            self.rules.replace(room, rules)
        return [Deliver(done.lines), *self._reread(moment)]

    def _tallies(self, stored: StoredRun, now: float) -> Iterator[Effect]:
        """Follow how far an own run gets: among the members, in a private room."""
        private = self.private_rooms.named
        ends = {
            line.room if line.room in private else None: line.id.seq
            for line in stored.lines
            if line.kind not in OF_PRIVATE_ROOMS
        }
        for room, seq in list(ends.items())[-MAX_TALLIES:]:
            yield from self.receipts.published(
                EntryId(*stored.run.feed, seq), now, room
            )

    # --- the disk ---------------------------------------------------------------

    def _write(self, runs: Iterable[StoredRun], own: bool, moment: Moment) -> Persist:
        runs, rooms = tuple(runs), self.private_rooms
        unsettles = any(one.records or rooms.may_prove(one.run) for one in runs)
        self._is_unsettled |= unsettles
        batch = Persist(self._next_batch, runs, own, moment.wall_ms, unsettles)
        self._next_batch += 1
        self._writing[batch.number] = batch
        return batch

    def _written(self, batch: Persist, done: Persisted, moment: Moment) -> list[Effect]:
        """*batch* is on disk: what is new is shown, and what is our own travels."""
        shown = Deliver(tuple(self._placed(batch, done)))
        ruled = self._ruled(batch, moment)
        if batch.own:
            (stored,) = batch.runs
            answers = self._own_feed.written()
            if stored.records:
                self.private_rooms.take(stored.run)
                ruled += self._settle()
            tally = list(self._tallies(stored, moment.now))
            publish = Publish(stored.run, stored.tip)
            return [publish, *answers, shown, *ruled, *self._sign(moment), *tally]
        lines = [line for stored in batch.runs for line in stored.lines]
        self._expect([line.due_ms for line in lines if line.due_ms is not None])
        kept = Kept(tuple(stored.run for stored in batch.runs))
        since_ms = batch.arrived_ms - RECENT_MS
        live = [one for one in batch.runs if one.lines[-1].wall_ms >= since_ms]
        # lines of a private room are reported by its members alone
        live = [
            one for one in live if any(line.kind != ROOM_LINE for line in one.lines)
        ]
        feeds = dict.fromkeys(stored.run.feed for stored in live)
        reports = self.receipts.kept(feeds, moment.now)
        return [kept, shown, *ruled, *self._reveal_later(moment), *reports]

    def _ruled(self, batch: Persist, moment: Moment) -> list[Effect]:
        """The rules of rooms as *batch* changes them; who is kicked here leaves."""
        effects: list[Effect] = []
        for stored in map(self._named, batch.runs):
            for line in stored.lines:
                if (
                    line.kind not in KINDS
                    or line.room is None
                    or line.due_ms is not None
                ):
                    continue
                id = EntryId(*stored.run.feed, line.id.seq)
                said = (
                    line.hlc,
                    line.wall_ms,
                    line.room,
                    line.nick,
                    line.kind,
                    line.text,
                )
                self.rules.add(RuleEntry(id, *said))
                _, user, why = addressed(line.text)
                if line.kind == "kick" and user and user.author == self._me:
                    who, at_ms = user.account, line.wall_ms
                    effects += self.presence.kick(who, line.room, why, at_ms, moment)
        return effects

    def _placed(self, batch: Persist, done: Persisted) -> Iterator[Line]:
        """Put what is written in its place in the rooms; the lines to be shown."""
        next_n = done.first_n
        for place, stored in enumerate(map(self._named, batch.runs)):
            self.reader.place(stored)
            self.private_rooms.written(stored.run)
            if place not in done.again and self._is_watched:
                lines = lines_of(stored, next_n, batch.arrived_ms)
                is_doubtful = not batch.own and batch.number <= self._doubtful
                yield from self._with_gaps(stored, lines) if is_doubtful else lines
            next_n += stored.run.count

    def _with_gaps(self, stored: StoredRun, lines: list[Line]) -> Iterator[Line]:
        """*lines*, marked where what they answer was in a batch that failed."""
        first = stored.run.first
        after = {
            EntryId(*stored.run.feed, seq): Entry.decode(content).after
            for seq, content in enumerate(stored.run.contents, first)
        }
        if first > 1:
            feed = stored.run.feed
            after[EntryId(*feed, first)] += (EntryId(*feed, first - 1),)
        for line in lines:
            gap = line.gap or not all(map(self._log.holds, after[line.id]))
            yield replace(line, gap=gap)

    def _not_written(self, batch: Persist, why: str) -> list[Effect]:
        if batch.own:
            return [*self._own_feed.not_written(why)]
        self._doubtful = self._next_batch - 1
        runs = tuple(stored.run for stored in batch.runs)
        self._causal_buffer.not_written(runs)
        return [NotKept(runs)]

    def _on_disk(self, feed: FeedId) -> int:
        """Up to which entry *feed* is on disk here without a gap."""
        waiting = [
            stored.run.first
            for batch in self._writing.values()
            for stored in batch.runs
            if stored.run.feed == feed
        ]
        held = self._causal_buffer.lowest(feed)
        firsts = waiting if held is None else [held, *waiting]
        return min([self._log.reach(feed), *(first - 1 for first in firsts)])

    # --- what is dated too far ahead waits, on disk, until its time has come ------
    #
    # Its time is that of the reference: our clock, and the neighbours'. What was put
    # aside because that was wrong is shown as soon as it is set right.

    def _expect(self, due_ms: list[int]) -> None:
        """Entries that may be shown at *due_ms* are on disk."""
        known = [] if self._next_due_ms is None else [self._next_due_ms]
        self._next_due_ms = min([*due_ms, *known], default=None)

    def _reveal_later(self, moment: Moment) -> list[Effect]:
        if self._next_due_ms is None:
            return []
        wait = (self._next_due_ms - self.reader.reference_ms(moment.wall_ms)) / 1000
        return self._start_timer(RevealDue(), min(max(wait, 1.0), CLOCK_CHECK))

    def _reveal(self, moment: Moment) -> list[Effect]:
        """Ask the disk for what may be shown by now, if there is any."""
        now_ms = self.reader.reference_ms(moment.wall_ms)
        if self._next_due_ms is None or self._next_due_ms > now_ms:
            return []
        return [Reveal(now_ms, moment.wall_ms)]

    def _show_revealed(self, revealed: Revealed, moment: Moment) -> list[Effect]:
        self._count_as_seen(revealed.lines)
        self._next_due_ms = revealed.next_due_ms
        return [Deliver(revealed.lines), *self._reveal_later(moment)]

    def _count_as_seen(self, lines: Iterable[Line]) -> None:
        for line in lines:
            self.reader.reveal(line)
            if line.kind in KINDS and line.room is not None:
                said = (line.wall_ms, line.room, line.nick, line.kind, line.text)
                self.rules.add(RuleEntry(line.id, line.hlc, *said))
