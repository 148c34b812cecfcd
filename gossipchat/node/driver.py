"""
The driver: brings the peer what happens, and carries out what it decides.

``peer.Peer`` knows no clock, socket or disk. What those bring goes into ``Driver.feed``
as events; each event's effects are carried out in ``_do``, one case for each kind. All
of it runs in the reactor's thread, one event after the other; the disk answers from its
own threads.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any, cast

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorFromThreads, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.chat import events as chat
from gossipchat.effects import (
    Count,
    HandlingFailed,
    Moment,
    Notify,
    Rename,
    Stalled,
    StartTimer,
    TimerFired,
)
from gossipchat.errors import GossipChatError, Refused, TooFast, Unreachable
from gossipchat.membership import events as membership
from gossipchat.membership.events import QueryReply
from gossipchat.net.connections import ClockRead, TransportEvent
from gossipchat.net.transport import Transport
from gossipchat.node.keys import KeyKeeper
from gossipchat.node.member_file import MemberFile
from gossipchat.peer import Effect, Event, Peer
from gossipchat.replication import events as replication
from gossipchat.types import Durations, EntryId
from gossipchat.wire.memberlist import Message

if TYPE_CHECKING:
    from gossipchat.store.store import Store

log = Logger()

STALL = 0.2
"""A timer this many seconds late means that the process did not run."""

SETTLING = 2.0
"""Seconds that a stop waits for the disk, so that what was said is answered."""

REVEAL_AGAIN_MS = 60_000
"""After the disk has failed, what is due is looked for again after this time."""

DISK_LOGGED_EVERY = 600.0
"""Seconds until a disk that fails is logged again."""

FROM_NETWORK = (
    membership.PacketReceived,
    membership.StreamReceived,
    membership.StreamAnswered,
    membership.PacketRefused,
    replication.FrameReceived,
    replication.FramesReceived,
    replication.Salvaged,  # or it would end the node at each start
)
"""Events that are dropped when handling them fails; at others the node ends."""

NOT_RELIED_ON = (
    membership.SendPacket,
    membership.AnswerStream,
    replication.EndLink,
    chat.Deliver,
    Notify,
    Count,
)
"""Effects that may fail: packets get lost, and those who watch may have mistakes."""

STOPPING = "the node is stopping: this was not answered"

Question = (
    membership.EventAsked
    | membership.QueryAsked
    | membership.KeysAsked
    | membership.TagsAsked
    | membership.ReachabilityAsked
    | membership.RttAsked
    | chat.ReceiptAsked
)
"""What is asked of the peer and answered once."""


class Asker(Struct):
    """Somebody who waits for what the peer answers."""

    fires: Deferred[Any]
    on_reply: Callable[[QueryReply], None] | None = None
    """Is called with each reply to a query, before it *fires*."""
    says: bool = False
    """It is a message on its way to disk, for which a stop waits."""


class Driver:
    """
    Runs a peer on real sockets, clocks and disks.

    Args:
        wall_ms: the machine's clock, in milliseconds since 1970.
        told: is called with each happening (what ``Notify`` holds), and with each
            ``Line``, in order of arrival.
        crashed: is called when the peer raised on a timer or on own input: its state
            can't be trusted any more, so the node ends (the log is safe).
    """

    def __init__(
        self,
        reactor: IReactorTime,
        wall_ms: Callable[[], int],
        told: Callable[[object], None],
        crashed: Callable[[], None],
    ) -> None:
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._told = told
        self._crashed = crashed
        self._events: deque[Event] = deque()
        self._from_threads: deque[Event] = deque()
        self._threads_called = False
        self._busy = False
        self._stopped = False
        self._timers: set[IDelayedCall] = set()
        self._awake_since = 0.0
        self._disk_logged = float("-inf")
        self._askers: dict[Hashable, Asker] = {}
        self._logged: set[tuple[str, type, type | None]] = set()
        self.counts: Counter[str] = Counter()
        self.commits = Durations()
        """From handing a batch to the store until it is on disk."""

    def connect(
        self,
        peer: Peer,
        transport: Transport,
        store: Store | MemberFile,
        keys: KeyKeeper,
    ) -> None:
        """Take what effects are carried out with; call this before the first event."""
        self._peer = peer
        self._transport = transport
        self._memory = store
        self._store = cast("Store", store)  # only what chat wants needs all of it
        self._keys = keys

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

    def received(self, event: TransportEvent) -> None:
        """The transport brought something."""
        if isinstance(event, ClockRead):
            self._told(event)
            return
        if isinstance(event, membership.PacketRefused):
            self.counts["dropped.undecodable"] += 1
            self._told(event)
        self.feed(event)

    def feed_from_thread(self, event: Event) -> None:
        """
        ``feed`` for other threads. Events that come together wake the reactor once, for
        waking it costs.
        """
        self._from_threads.append(event)
        if not self._threads_called:
            self._threads_called = True
            threads = IReactorFromThreads(self._reactor)
            threads.callFromThread(self._feed_from_threads)

    def _feed_from_threads(self) -> None:
        self._threads_called = False  # first: what comes from now on calls again
        while self._from_threads:
            self.feed(self._from_threads.popleft())

    def say(self, asked: chat.SayAsked) -> Deferred[EntryId]:
        """Feed *asked*; fires when it is on disk, fails with Refused."""
        return self._ask(asked, Asker(Deferred(), says=True))

    def ask(
        self,
        question: Question,
        on_reply: Callable[[QueryReply], None] | None = None,
    ) -> Deferred[Any]:
        """
        Feed *question*; fires with its outcome, fails with Refused.

        *on_reply*: is called with each reply to a query.
        """
        return self._ask(question, Asker(Deferred(), on_reply))

    def _ask(self, question: Question | chat.SayAsked, asker: Asker) -> Deferred[Any]:
        if self._stopped:
            return fail(Refused(STOPPING))
        self._askers[question.ask] = asker
        self.feed(question)
        return asker.fires

    @property
    def has_keys(self) -> bool:
        """Whether there is a key ring that could be changed."""
        return self._keys.has_keys

    @property
    def traffic(self) -> dict[str, int]:
        """What the transport has counted, by name."""
        return dict(self._transport.counters)

    def settled(self) -> Deferred[None]:
        """Fires when all that was said until now is answered (or SETTLING is over)."""
        fires: Deferred[None] = Deferred()
        waiting = [asker.fires for asker in self._askers.values() if asker.says]
        timer = self._reactor.callLater(SETTLING, fires.callback, None)

        def answered(result: object) -> object:
            waiting.pop()
            if not waiting and timer.active():
                timer.cancel()
                fires.callback(None)
            return result

        for each in list(waiting):
            each.addBoth(answered)
        if not waiting:
            timer.cancel()
            fires.callback(None)
        return fires

    def stop(self) -> None:
        """Take no more events; drop the timers."""
        self._stopped = True
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        for ask in list(self._askers):
            self._refuse(ask, Refused(STOPPING))

    def _handled(self, event: Event) -> list[Effect]:
        moment = Moment(self._reactor.seconds(), self._wall_ms())
        try:
            return self._peer.handle(event, moment)
        except Exception as problem:
            if isinstance(event, FROM_NETWORK):
                return [Notify(HandlingFailed(event, problem))]
            log.failure("the node ends: a mistake in gossipchat keeps it from working")
            self._crash()
            return []

    def _handling_failed(self, what: object, problem: Exception) -> None:
        """*what*, from the network, is dropped; and the link that brought it ends."""
        self._count_error("messages.failed", what, problem)
        if isinstance(what, replication.FramesReceived):
            # handle them one by one, so that only the bad one is lost; those that were
            # handled already are recognised
            self._events.extendleft(reversed(what.frames))
        if isinstance(what, replication.FrameReceived):
            self._end_link(what.link)

    def _end_link(self, link: replication.Link) -> None:
        self._transport.end_link(link, "error")
        self.feed(replication.LinkEnded(link, "error"))

    def _crash(self) -> None:
        self._stopped = True
        self._crashed()

    def _count_error(self, counter: str, what: object, problem: Exception) -> None:
        """
        Log a mistake of ours once of each kind, and count it: a packet that finds one
        can be sent again and again, and the log must not fill the disk.
        """
        failure = Failure(problem)
        self.counts[counter] += 1
        kind = counter, type(what), failure.type
        if kind not in self._logged:
            self._logged.add(kind)  # a few types times a few errors
            log.failure(
                "a mistake in gossipchat: something was dropped", failure=failure
            )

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
            if isinstance(effect, replication.SendFrames):
                self._count_error("effects.failed", effect, problem)
                self._end_link(effect.link)
            elif isinstance(effect, NOT_RELIED_ON):
                self._count_error("effects.failed", effect, problem)
            else:
                log.failure("the node ends: it can't do what all else waits for")
                self._crash()

    def _do(self, effect: Effect) -> None:
        match effect:
            case membership.SendPacket(to, parts, crc):
                self._transport.send_packet(to, parts, crc)
            case StartTimer(key, delay):
                self._start_timer(key, delay)
            case Count(what, by):
                self.counts[what] += by
            case Notify(HandlingFailed(what, problem)):
                self._handling_failed(what, problem)
            case Notify(happening):
                self._told(happening)
            case replication.SendFrames(link, frames):
                if self._transport.send_frames(link, frames):
                    self.feed(replication.Drained(link))
            case chat.Persist():
                self._persist(effect)
            case chat.Deliver(lines):
                for line in lines:
                    self._told(line)
            case chat.Answer(ask, outcome) | membership.Answered(ask, outcome):
                self._answer(ask, outcome)
            case chat.Refuse(ask, why, None) | membership.Declined(ask, why):
                self._refuse(ask, Refused(why))
            case chat.Refuse(ask, why, retry_after):
                self._refuse(ask, TooFast(why, retry_after or 0.0))
            case chat.ReceiptTold(ask, None):
                busy = "too many ask for receipts at once: try again"
                self._refuse(ask, Refused(busy))
            case chat.ReceiptTold(ask, receipt):
                self._answer(ask, receipt)
            case membership.QueryHeard(ask, reply):
                self._reply(ask, reply)
            case chat.Reveal():
                self._reveal(effect)
            case chat.Reread():
                self._reread(effect)
            case chat.RememberRoom() | chat.Settled():
                self._store.remember((effect,))
            case membership.OpenStream():
                self._open_stream(effect)
            case membership.AnswerStream(stream, message):
                self._transport.answer_stream(cast(int, stream), message)
            case replication.Dial(peer, address):
                self._transport.dial(peer, address)
            case replication.EndLink(link, reason):
                self._transport.end_link(link, reason)
            case Rename():
                self._store.rename(effect)
            case replication.Load():
                self._load(effect)
            case membership.RememberMember():
                self._memory.remember((replace(effect, wall_ms=self._wall_ms()),))
            case membership.ForgetMember() | membership.RememberCounter():
                self._memory.remember((effect,))
            case membership.KeyTask():
                self._change_keys(effect)
            case membership.ProveAddress(key, address):
                self._transport.prove(key, address).addCallbacks(
                    lambda _: self.feed(membership.AddressProven(key, address)),
                    lambda why: self.feed(
                        membership.AddressNotProven(key, address, why.getErrorMessage())
                    ),
                )

    # answers to those who asked; one that nobody waits for (any more) is dropped

    def _answer(self, ask: Hashable, outcome: object) -> None:
        asker = self._askers.pop(ask, None)
        if asker is not None:
            asker.fires.callback(outcome)

    def _refuse(self, ask: Hashable, why: Refused) -> None:
        asker = self._askers.pop(ask, None)
        if asker is not None:
            asker.fires.errback(why)

    def _reply(self, ask: Hashable, reply: QueryReply) -> None:
        asker = self._askers.get(ask)
        if asker is None or asker.on_reply is None:
            return
        try:
            asker.on_reply(reply)
        except Exception:
            log.failure("whoever sent a query raised at a reply")

    # timers

    def _start_timer(self, key: Hashable, delay: float) -> None:
        if self._stopped:
            return  # by somebody who was told something a moment ago
        due = self._reactor.seconds() + delay
        timer: IDelayedCall

        def fire() -> None:
            self._timers.discard(timer)
            self._notice_stall(due)
            self.feed(TimerFired(key))

        timer = self._reactor.callLater(delay, fire)
        self._timers.add(timer)

    def _notice_stall(self, due: float) -> None:
        """
        After a stall, what lies in the sockets is older than the timers: it is read
        first, and the peer is told, so that nobody is blamed for our own pause.
        """
        now = self._reactor.seconds()
        gap = now - due
        if gap > STALL and due >= self._awake_since:
            self._awake_since = now
            self.counts["stalls"] += 1
            self.counts["stalls.ms"] += round(gap * 1000)
            self._transport.drain_udp()
            self.feed(Stalled(gap))

    # disk and network, whose answers are events

    def _persist(self, batch: chat.Persist) -> None:
        began = self._reactor.seconds()

        def done(outcome: chat.Persisted | GossipChatError) -> None:
            if isinstance(outcome, GossipChatError):
                failed = chat.PersistFailed(batch.number, str(outcome))
                self.feed_from_thread(failed)
                if began - self._disk_logged >= DISK_LOGGED_EVERY:
                    self._disk_logged = began
                    log.error("nothing can be kept: {why}", why=str(outcome))
            else:
                # in the writer's thread, and in no other
                self.commits = self.commits.plus(self._reactor.seconds() - began)
                self.feed_from_thread(outcome)

        self._store.persist(batch, done)

    def _reveal(self, wish: chat.Reveal) -> None:
        def done(due: chat.Revealed | GossipChatError) -> None:
            if isinstance(due, GossipChatError):
                due = chat.Revealed((), wish.now_ms + REVEAL_AGAIN_MS)
            self.feed_from_thread(due)

        self._store.reveal(wish, done)

    def _reread(self, wish: chat.Reread) -> None:
        def done(outcome: chat.RereadDone | GossipChatError) -> None:
            if isinstance(outcome, GossipChatError):
                outcome = chat.RereadDone((), wish, failed=True)
            self.feed_from_thread(outcome)

        self._store.reread(wish, done)

    def _load(self, load: replication.Load) -> None:
        where = (load.feed, load.first, load.last)

        def done(runs: object) -> None:
            found = tuple(runs) if isinstance(runs, list) else ()
            self.feed_from_thread(replication.Loaded(load.link, *where, found))

        self._store.ask(lambda reader: reader.runs(*where, load.max_bytes), done)

    def _open_stream(self, effect: membership.OpenStream) -> None:
        def answered(message: Message) -> None:
            self.feed(membership.StreamAnswered(effect.stream, message))

        def failed(failure: Failure) -> None:
            refused = isinstance(failure.value, Unreachable) and failure.value.refused
            why = failure.getErrorMessage()
            self.feed(membership.StreamFailed(effect.stream, why, refused))

        opened = self._transport.open_stream(effect.to, effect.message, effect.timeout)
        opened.addCallbacks(answered, failed)

    def _change_keys(self, task: membership.KeyTask) -> None:
        done = self._keys.carry_out(task).addCallback(self.feed)
        done.addErrback(lambda why: log.failure("keys were not changed", failure=why))
