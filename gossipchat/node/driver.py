"""
The driver: brings the peer what happens, and carries out what it decides.

``peer.Peer`` knows no clock, socket or disk. What those bring goes into ``Driver.feed``
as events; each event's effects are carried out in ``_do``, one case for each kind. All
of it runs in the reactor's thread, one event after the other; the disk answers from its
own threads.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat import effects
from gossipchat.chat import events as chat
from gossipchat.effects import Count, HandlingFailed, Moment, Notify, StartTimer
from gossipchat.errors import GossipChatError, RateLimitError, RefusedError
from gossipchat.membership import events as membership
from gossipchat.membership.events import QueryReply
from gossipchat.net.connections import wall_ms
from gossipchat.net.streams import MessageStream
from gossipchat.net.transport import Transport
from gossipchat.node.data_dir import KeyringManager
from gossipchat.peer import Effect, Event, Peer
from gossipchat.replication import events as replication
from gossipchat.types import DurationHistogram

if TYPE_CHECKING:
    from gossipchat.store.store import Store

log = Logger()

STALL_THRESHOLD = 0.2
"""A timer this many seconds late means that the process did not run."""
SETTLE_TIMEOUT = 2.0
"""Seconds that a stop waits for the disk, so that what was said is answered."""
REVEAL_RETRY_MS = 60_000
"""After the disk has failed, what is due is looked for again after this time."""
DISK_ERROR_LOG_INTERVAL = 600.0
"""Seconds until a disk that fails is logged again."""

UNTRUSTED_EVENTS = (
    membership.PacketReceived,
    membership.StreamReceived,
    membership.StreamResponseReceived,
    membership.PacketRejected,
    replication.FrameReceived,
    replication.FramesReceived,
    replication.Salvaged,  # or it would end the node at each start
)
"""Events that are dropped when handling them fails; at others the node ends."""

BEST_EFFORT_EFFECTS = (
    membership.SendPacket,
    membership.RespondOnStream,
    replication.SendFrames,
    replication.EndLink,
    chat.Deliver,
    Notify,
    Count,
)
"""Effects that may fail: packets get lost, links break, and watchers have mistakes."""

STOPPING = "the node is stopping: this was not answered"


class _Asker(Struct):
    question: Event
    fires: Deferred[Any]
    on_reply: Callable[[QueryReply], None] | None


@dataclass(eq=False)
class Driver:
    """Runs a peer on real sockets, clocks and disks."""

    _peer: Peer
    _transport: Transport
    _store: Store
    """Without chat only its ``remember`` is called."""
    _keys: KeyringManager
    _told: Callable[[object], None]
    """Takes each happening (what ``Notify`` holds) and each ``Line``, in order."""
    _crashed: Callable[[], None]
    """The peer has raised on a timer or on own input: its state can't be trusted any
    more, so the node ends (the log is safe)."""

    def __post_init__(self) -> None:
        self._reactor, self._links = self._transport.reactor, self._transport.links
        self._events: deque[Event] = deque()
        self._from_threads: deque[Event] = deque()
        self._threads_called = False
        self._busy = False
        self._stopped = False
        self._awake_since = 0.0
        self._disk_logged = float("-inf")
        self._askers: dict[Hashable, _Asker] = {}
        self._logged: set[tuple[str, type, type]] = set()
        self.counts: Counter[str] = Counter()
        self.commit_durations = DurationHistogram()
        """From handing a batch to the store until it is on disk."""

    # --- events in ----------------------------------------------------------

    def feed(self, event: Event) -> None:
        """Let the peer handle *event*, after those already under way."""
        self._events.append(event)
        if self._busy or self._stopped:
            return
        self._busy = True
        try:
            while self._events and not self._stopped:
                for effect in self._handled(self._events.popleft()):
                    self._carry_out(effect)
        finally:
            self._busy = False

    def feed_from_thread(self, event: Event) -> None:
        """``feed`` for other threads; what comes together wakes the reactor once."""
        self._from_threads.append(event)
        if not self._threads_called:
            self._threads_called = True
            self._reactor.callFromThread(self._feed_from_threads)

    def _feed_from_threads(self) -> None:
        self._threads_called = False  # first: what comes from now on calls again
        while self._from_threads:
            self.feed(self._from_threads.popleft())

    def request(
        self, question: Any, on_reply: Callable[[QueryReply], None] | None = None
    ) -> Deferred[Any]:
        """
        Feed *question*, an event whose ``ask`` no other one has; fires with its
        outcome, fails with Refused. *on_reply* is called with each reply to a query.
        """
        if self._stopped:
            return fail(RefusedError(STOPPING))
        asker = self._askers[question.request_id] = _Asker(
            question, Deferred(), on_reply
        )
        self.feed(question)
        return asker.fires

    async def settled(self) -> None:
        """Until all that was said until now is answered, or SETTLING is over."""
        until, askers = self._reactor.seconds() + SETTLE_TIMEOUT, self._askers
        said = {ask for ask in askers if type(askers[ask].question) is chat.SayRequest}
        while not said.isdisjoint(askers) and self._reactor.seconds() < until:
            await deferLater(self._reactor, 0.005)

    def stop(self) -> None:
        """Take no more events; the timers end with the transport."""
        self._stopped = True
        for ask in list(self._askers):
            self._answer(ask, RefusedError(STOPPING))

    def _handled(self, event: Event) -> list[Effect]:
        try:
            return self._peer.handle(event, Moment(self._reactor.seconds(), wall_ms()))
        except Exception as problem:
            if isinstance(event, UNTRUSTED_EVENTS):
                return [Notify(HandlingFailed(event, problem))]
            self._crash("a mistake in gossipchat keeps it from working")
            return []

    def _crash(self, why: str) -> None:
        log.failure("the node ends: {why}", why=why)
        self._stopped = True
        self._crashed()

    def _drop(self, counter: str, what: object, problem: Exception) -> None:
        """
        A mistake of ours costs *what*, and its link. Each kind is logged once: a packet
        that finds one can be sent again and again, and must not fill the disk.
        """
        self.counts[counter] += 1
        kind, failure = (counter, type(what), type(problem)), Failure(problem)
        if kind not in self._logged:
            self._logged.add(kind)
            log.failure("a mistake in gossipchat: something was dropped", failure)
        if isinstance(what, replication.FramesReceived):
            # handle them one by one, so that only the bad one is lost; those that were
            # handled already are recognised
            self._events.extendleft(reversed(what.frames))
        elif isinstance(what, replication.FrameReceived | replication.SendFrames):
            self._links.end(what.link, "error")
            self.feed(replication.LinkEnded(what.link, "error"))

    # --- effects out --------------------------------------------------------

    def _carry_out(self, effect: Effect) -> None:
        """
        What can't be done and nobody relies on is left undone; without the rest the
        peer would wait for ever, so the node ends. Raises nothing: a reader that
        raises is dropped by the reactor, and the node would receive nothing more.
        """
        try:
            self._do(effect)
        except Exception as problem:
            if isinstance(effect, BEST_EFFORT_EFFECTS):
                self._drop("effects.failed", effect, problem)
            else:
                self._crash("it can't do what all else waits for")

    def _do(self, effect: Effect) -> None:
        match effect:
            case membership.SendPacket(to, parts, crc):
                self._transport.send_packet(to, parts, crc)
            case StartTimer(key, delay):
                due = self._reactor.seconds() + delay
                self._transport.call_later(delay, self._timer_fired, key, due)
            case Count(what, by):
                self.counts[what] += by
            case Notify(HandlingFailed(what, problem)):
                self._drop("messages.failed", what, problem)
            case Notify(happening):
                self._told(happening)
            case replication.SendFrames(link, frames):
                if self._links.send(link, frames):
                    self.feed(replication.Drained(link))
            case chat.Persist():
                self._persist(effect)
            case chat.Deliver(lines):
                for line in lines:
                    self._told(line)
            case effects.RequestCompleted(ask, outcome):
                self._answer(ask, outcome)
            case effects.RequestRejected(ask, why, wait):
                self._answer(
                    ask, RateLimitError(why, wait) if wait else RefusedError(why)
                )
            case membership.QueryReplyReceived(ask, reply):
                if (asker := self._askers.get(ask)) and asker.on_reply:
                    with log.failuresHandled("whoever sent a query raised at a reply"):
                        asker.on_reply(reply)
            case chat.Reveal():
                later = chat.Revealed((), effect.now_ms + REVEAL_RETRY_MS)
                self._store.reveal(effect, partial(self._disk_answered, later))
            case chat.Reread():
                failed = chat.RereadDone((), effect, failed=True)
                self._store.reread(effect, partial(self._disk_answered, failed))
            case chat.RememberRoom() | chat.RereadsFinished():
                self._store.remember((effect,))
            case membership.OpenStream():
                self._transport.open_stream(effect)
            case membership.RespondOnStream(MessageStream() as stream, message):
                stream.respond(message)
            case replication.Dial(peer, address):
                self._links.dial(peer, address)
            case replication.EndLink(link, reason):
                self._links.end(link, reason)
            case effects.Rename():
                self._store.rename(effect)
            case replication.Load():
                self._load(effect)
            case membership.PersistMember():
                self._store.remember((replace(effect, wall_ms=wall_ms()),))
            case membership.ForgetMember() | membership.PersistCounter():
                self._store.remember((effect,))
            case membership.KeyTask():
                self._keys.perform(effect).addCallback(self.feed)
            case membership.CheckIdentity(key, address):
                self._links.check_key(key, address)

    def _answer(self, ask: Hashable, outcome: object) -> None:
        """An answer that nobody waits for (any more) is dropped."""
        if asker := self._askers.pop(ask, None):
            if isinstance(outcome, RefusedError):
                outcome = Failure(outcome)
            asker.fires.callback(outcome)

    def _timer_fired(self, key: Hashable, due: float) -> None:
        """
        After a stall, what lies in the sockets is older than the timers: it is read
        first, and the peer is told, so that nobody is blamed for our own pause.
        """
        now = self._reactor.seconds()
        gap = now - due
        if gap > STALL_THRESHOLD and due >= self._awake_since:
            self._awake_since = now
            self.counts["stalls"] += 1
            self.counts["stalls.ms"] += round(gap * 1000)
            self._transport.drain_udp()
            self.feed(effects.Stalled(gap))
        self.feed(effects.TimerFired(key))

    def _persist(self, batch: chat.Persist) -> None:
        began = self._reactor.seconds()

        def done(outcome: chat.Persisted | GossipChatError) -> None:
            if isinstance(outcome, GossipChatError):
                failed = chat.PersistFailed(batch.number, str(outcome))
                self.feed_from_thread(failed)
                if began - self._disk_logged >= DISK_ERROR_LOG_INTERVAL:
                    self._disk_logged = began
                    log.error("nothing can be kept: {why}", why=str(outcome))
            else:
                # in the writer's thread, and in no other
                self.commit_durations = self.commit_durations.with_sample(
                    self._reactor.seconds() - began
                )
                self.feed_from_thread(outcome)

        self._store.persist(batch, done)

    def _disk_answered(self, instead: Event, told: Event | GossipChatError) -> None:
        self.feed_from_thread(instead if isinstance(told, GossipChatError) else told)

    def _load(self, load: replication.Load) -> None:
        where = (load.feed, load.first, load.last)

        def done(runs: object) -> None:
            found = tuple(runs) if isinstance(runs, list) else ()
            self.feed_from_thread(replication.Loaded(load.link, *where, found))

        self._store.read(lambda reader: reader.batches(*where, load.max_bytes), done)


def use_monotonic_clock(reactor: Any, clock: Callable[[], float] | None = None) -> None:
    """
    Let *reactor* time its calls, those that wait included, by a clock nobody can set.

    Twisted goes by the time of day. Set back by an hour, every call would wait for an
    hour, and a node would neither probe nor gossip; set ahead, all would be due at
    once. BOOTTIME counts sleep, too, so a laptop that wakes knows that it has stalled.
    """
    kind = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    clock = clock or partial(time.clock_gettime, kind)
    ahead = clock() - reactor.seconds()
    reactor.seconds = clock
    for call in reactor.getDelayedCalls():
        call.time += ahead
        call.seconds = clock
