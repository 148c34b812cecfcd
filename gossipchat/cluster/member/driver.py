"""
Connect the sans-I/O state machines to the network, the clock and the disk.

``Driver.feed`` passes an event to the ``Peer`` and carries out the effects that it
returns. Events are handled one at a time in the reactor thread. Other threads report
back through ``Driver.feed_from_thread``.

The driver itself knows the effects of membership and of links. Chat, files and the team
add theirs with ``Driver.add_handlers``.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Mapping, Sequence
from types import UnionType
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.base import DelayedCall
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    NotPersistedError,
    PermanentRefusalError,
    RateLimitError,
    RefusedError,
    UnfinishedRequestError,
)
from gossipchat.base.system.platforms import suspend_aware_clock
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.cluster import effects
from gossipchat.cluster.effects import Count, HandlingFailed, Moment, Notify, StartTimer
from gossipchat.cluster.member.data_dir import KeyringManager
from gossipchat.cluster.member.net.streams import MessageStream
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Effect, Event, Peer
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.events import QueryReply
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.routing.events import SendIfRoom

log = Logger()

STALL_THRESHOLD = 0.2
"""Seconds by which a timer must be late for the process to count as having stalled."""

MAX_DRAIN_SECONDS = 0.005
"""Maximum seconds per reactor turn for handling results from storage. The remaining
results wait for the next turn. One commit can complete a thousand writes."""

SETTLE_TIMEOUT = 2.0
"""Maximum seconds that shutdown waits for pending requests."""

SETTLE_POLL_INTERVAL = 0.005
"""Seconds between checks for pending requests during shutdown."""

UNTRUSTED_EVENTS = (
    membership.PacketReceived,
    membership.StreamReceived,
    membership.StreamResponseReceived,
    membership.PacketRejected,
    replication.FrameReceived,
    replication.FramesReceived,
    # Salvage resumes after a restart, so a bad batch would crash the node every time.
    replication.Salvaged,
)
"""Events that are dropped if handling them raises an exception. An exception from any
other event shuts the node down."""

BEST_EFFORT_EFFECTS = (
    membership.SendPacket,
    membership.RespondOnStream,
    replication.SendFrames,
    replication.EndLink,
    SendIfRoom,
    Notify,
    Count,
)
"""Effects that may fail without harm. The protocols already cope with lost packets and
broken links, and the state machines do not depend on watchers."""

STOPPING = "the request was not completed because the node is shutting down"


class _PendingRequest(Struct):
    request: Event
    result: Deferred[Any]
    on_reply: Callable[[QueryReply], None] | None


class Driver:
    """
    Run a ``Peer`` on a real reactor.

    Args:
        peer: The combined state machines.
        transport: The network transport, which also provides the reactor and timers.
        remember: Saves changes to the members and counters.
        keys: Applies changes to the keyring.
        on_event: Called in order with the event of each ``Notify`` effect.
        on_crash: Called if a bug has left the peer in a state that cannot be trusted.
            The node must then shut down. Data on disk is not affected.

    Attributes:
        counts: The totals of all ``Count`` effects, and the driver's own counters.
        on_event: The argument of the same name, which may be replaced.
        take_unreported: Returns the events for which another thread has not woken the
            reactor, but which must precede any later event.
    """

    def __init__(
        self,
        peer: Peer,
        transport: Transport,
        remember: Callable[[Sequence[Any]], None],
        keys: KeyringManager,
        on_event: Callable[[object], None],
        on_crash: Callable[[], None],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.on_event = on_event
        self.take_unreported: Callable[[], Sequence[Event]] = tuple
        self._peer = peer
        self._transport = transport
        self._reactor = transport.reactor
        self._links = transport.links
        self._save = remember
        self._keys = keys
        self._on_crash = on_crash
        self._events: deque[Event] = deque()
        self._events_from_threads: deque[Event] = deque()
        self._afterwards: deque[Callable[[], None]] = deque()
        self._is_wakeup_pending = False
        self._is_handling = False
        self._is_stopped = False
        self._last_stall_ended_at = 0.0
        self._pending: dict[Hashable, _PendingRequest] = {}
        self._logged_bugs: set[tuple[str, type, type]] = set()
        self._effect_handlers = self._build_effect_handlers()
        self._droppable: dict[type, Callable[[Any], object]] = {}

    def add_handlers(self, handlers: Mapping[type, Callable[[Any], object]]) -> None:
        """Carry out further types of effect, with one function for each."""
        self._effect_handlers.update(handlers)

    def tolerate_failures(
        self, *kinds: type, clean_up: Callable[[Any], object] = lambda item: None
    ) -> None:
        """
        Drop further types of event or effect if they trigger a bug, and keep running.

        ``clean_up`` is called with each item that is dropped.
        """
        self._droppable.update(dict.fromkeys(kinds, clean_up))

    # --- Events -----------------------------------------------------------------------

    def feed(self, event: Event) -> None:
        """
        Pass an event to the peer and carry out the resulting effects.

        If an effect leads to another call of this method, the new event is queued until
        all effects of the current event have been carried out.
        """
        self._events.extend(self.take_unreported())
        self._events.append(event)
        if self._is_handling or self._is_stopped:
            return
        self._is_handling = True
        try:
            while self._events and not self._is_stopped:
                for effect in self._handle(self._events.popleft()):
                    self._perform(effect)
        finally:
            self._is_handling = False
        while self._afterwards:
            self._afterwards.popleft()()

    def call_soon(self, function: Callable[[], None]) -> None:
        """Call a function after the current events, or else in the next turn."""
        if self._is_handling:
            self._afterwards.append(function)
        else:
            self._transport.call_later(0, function)

    def feed_unreported(self) -> None:
        """Bring the state machines up to date, for a caller that will read them."""
        for event in self.take_unreported():
            self.feed(event)

    def feed_from_thread(self, event: Event) -> None:
        """
        Pass an event to the peer from another thread.

        A burst of events wakes the reactor only once.
        """
        self._events_from_threads.append(event)
        if not self._is_wakeup_pending:
            self._is_wakeup_pending = True
            self._reactor.callFromThread(self._drain_events_from_threads)

    def request(
        self, request: Any, on_reply: Callable[[QueryReply], None] | None = None
    ) -> Deferred[Any]:
        """
        Pass a request to the peer, and wait for the peer to complete it.

        Args:
            request: An event with a unique ``request_id``.
            on_reply: For a query, called with each ack and response.

        Returns:
            A Deferred that fires with the result, or fails with ``RefusedError``.
        """
        if self._is_stopped:
            return fail(PermanentRefusalError(STOPPING))
        result: Deferred[Any] = Deferred()
        self._pending[request.request_id] = _PendingRequest(
            request=request, result=result, on_reply=on_reply
        )
        self.feed(request)
        return result

    async def settled(self, kinds: type | UnionType) -> None:
        """Wait up to ``SETTLE_TIMEOUT`` for the pending requests of certain kinds."""
        deadline = self._reactor.seconds() + SETTLE_TIMEOUT
        awaited = {
            request_id
            for request_id, pending in self._pending.items()
            if isinstance(pending.request, kinds)
        }
        while not awaited.isdisjoint(self._pending):
            if self._reactor.seconds() >= deadline:
                return
            await deferLater(self._reactor, SETTLE_POLL_INTERVAL)

    def stop(self) -> None:
        """Stop handling events, and fail all pending requests."""
        # Timers belong to the transport, which cancels them when it stops.
        self._is_stopped = True
        for request_id in list(self._pending):
            self._finish_request(request_id, UnfinishedRequestError(STOPPING))

    def _drain_events_from_threads(self) -> None:
        # Clear the flag first, or an event that arrives after the loop would be missed.
        self._is_wakeup_pending = False
        deadline = self._reactor.seconds() + MAX_DRAIN_SECONDS
        while self._events_from_threads:
            if self._reactor.seconds() > deadline:
                self._is_wakeup_pending = True
                self._transport.call_later(0, self._drain_events_from_threads)
                return
            self.feed(self._events_from_threads.popleft())

    def _handle(self, event: Event) -> list[Effect]:
        try:
            return self._peer.handle(event, Moment(self._reactor.seconds(), wall_ms()))
        except Exception as exc:
            if isinstance(event, UNTRUSTED_EVENTS) or type(event) in self._droppable:
                return [Notify(HandlingFailed(item=event, exc=exc))]
            self.crash("internal error while handling an event")
            return []

    # --- Containing bugs --------------------------------------------------------------

    def crash(self, reason: str) -> None:
        """Log the exception that is being handled, and shut the node down."""
        log.failure("shutting down: {reason}", reason=reason)
        self._is_stopped = True
        self._on_crash()

    def _drop(self, counter: str, item: object, exc: Exception) -> None:
        """
        Drop an event or effect that triggered a bug, and close its link if it has one.

        Each kind of failure is logged only once. Otherwise an attacker who found a bug
        could fill the disk by sending the same packet repeatedly.
        """
        self.counts[counter] += 1
        bug = (counter, type(item), type(exc))
        if bug not in self._logged_bugs:
            self._logged_bugs.add(bug)
            log.failure(
                "internal error; dropped a {item_type}",
                Failure(exc),
                item_type=type(item).__name__,
            )
        if isinstance(item, replication.FramesReceived):
            # Retry the frames individually so that only the bad one is lost. Any that
            # were already handled are recognized as duplicates.
            self._events.extendleft(reversed(item.frames))
        elif isinstance(item, replication.FrameReceived | replication.SendFrames):
            self._links.end(item.link, "error")
            self.feed(replication.LinkEnded(link=item.link, reason="error"))
        elif type(item) in self._droppable:
            self._droppable[type(item)](item)

    # --- Effects ----------------------------------------------------------------------

    def _build_effect_handlers(self) -> dict[type, Callable[[Any], object]]:
        return {
            StartTimer: self._start_timer,
            Count: self._count,
            Notify: self._notify,
            # Requests
            effects.RequestCompleted: self._complete_request,
            effects.RequestRejected: self._reject_request,
            membership.QueryReplyReceived: self._forward_query_reply,
            # Network
            membership.SendPacket: self._send_packet,
            membership.OpenStream: self._open_stream,
            membership.RespondOnStream: self._respond_on_stream,
            membership.CheckIdentity: self._check_identity,
            replication.Dial: self._dial,
            replication.SendFrames: self._send_frames,
            replication.EndLink: self._end_link,
            SendIfRoom: self._send_if_room,
            # Disk
            membership.PersistMember: self._remember_member,
            membership.ForgetMember: self._remember,
            membership.PersistCounter: self._remember,
            membership.KeyTask: self._perform_key_task,
        }

    def _perform(self, effect: Effect) -> None:
        """
        Carry out one effect, without ever raising.

        The reactor removes a reader that raises, after which the node would receive
        nothing more. If an essential effect fails, the peer would wait forever for its
        result, so the node shuts down instead.
        """
        handler = self._effect_handlers.get(type(effect))
        if handler is None:
            # Input from the network can lead to any effect, even by way of a timer or
            # the disk, so a missing handler must not stop the node.
            error = TypeError(f"nothing carries out a {type(effect).__name__}")
            self._drop("effects.failed", effect, error)
            return
        try:
            handler(effect)
        except Exception as exc:
            if (
                isinstance(effect, BEST_EFFORT_EFFECTS)
                or type(effect) in self._droppable
            ):
                self._drop("effects.failed", effect, exc)
            else:
                self.crash(f"internal error while performing {type(effect).__name__}")

    def _start_timer(self, timer: StartTimer) -> None:
        due = self._reactor.seconds() + timer.delay
        self._transport.call_later(timer.delay, self._timer_fired, timer.key, due)

    def _timer_fired(self, key: Hashable, due: float) -> None:
        lateness = self._reactor.seconds() - due
        if lateness > STALL_THRESHOLD and due >= self._last_stall_ended_at:
            # Acks may have arrived during the stall. Read them and tell the peer about
            # the stall before any timeout fires, so that no member is suspected for it.
            self._transport.drain_udp()
            # Reading is part of the stall. Otherwise the timers that it has delayed
            # would each report another one, and read again.
            self._last_stall_ended_at = self._reactor.seconds()
            lateness = self._last_stall_ended_at - due
            self.counts["stalls"] += 1
            self.counts["stalls.ms"] += round(lateness * 1000)
            self.on_event(effects.Stalled(lateness))
            self.feed(effects.Stalled(lateness))
        self.feed(effects.TimerFired(key))

    def _count(self, count: Count) -> None:
        self.counts[count.name] += count.amount

    def _notify(self, notification: Notify) -> None:
        event = notification.event
        if isinstance(event, HandlingFailed):
            self._drop("messages.failed", event.item, event.exc)
        else:
            self.on_event(event)

    # --- Effects: requests ------------------------------------------------------------

    def _complete_request(self, completed: effects.RequestCompleted) -> None:
        self._finish_request(completed.request_id, completed.result)

    def _reject_request(self, rejected: effects.RequestRejected) -> None:
        error = RefusedError(rejected.reason)
        if rejected.retry_after:
            error = RateLimitError(rejected.reason, rejected.retry_after)
        elif rejected.is_disk_failure:
            error = NotPersistedError(rejected.reason)
        elif rejected.is_permanent:
            error = PermanentRefusalError(rejected.reason)
        self._finish_request(rejected.request_id, error)

    def _finish_request(self, request_id: Hashable, result: object) -> None:
        """Fire the Deferred of a request, if the request is still pending."""
        pending = self._pending.pop(request_id, None)
        if pending is None:
            return
        if isinstance(result, RefusedError):
            pending.result.errback(Failure(result))
        else:
            pending.result.callback(result)

    def _forward_query_reply(self, received: membership.QueryReplyReceived) -> None:
        pending = self._pending.get(received.request_id)
        if pending is not None and pending.on_reply is not None:
            with log.failuresHandled("a query's reply callback raised an exception"):
                pending.on_reply(received.reply)

    # --- Effects: network -------------------------------------------------------------

    def _send_packet(self, packet: membership.SendPacket) -> None:
        self._transport.send_packet(packet.to, packet.parts, packet.crc)

    def _open_stream(self, request: membership.OpenStream) -> None:
        self._transport.open_stream(request)

    def _respond_on_stream(self, response: membership.RespondOnStream) -> None:
        if isinstance(response.stream, MessageStream):
            response.stream.respond(response.message)

    def _check_identity(self, check: membership.CheckIdentity) -> None:
        self._links.check_key(check.key, check.address)

    def _dial(self, dial: replication.Dial) -> None:
        self._links.dial(dial.peer, dial.address)

    def _send_frames(self, send: replication.SendFrames) -> None:
        has_room_for_more = self._links.send(send.link, send.frames)
        if has_room_for_more:
            self.feed(replication.Drained(send.link))

    def _send_if_room(self, send: SendIfRoom) -> None:
        self._links.send_if_room(send.link, send.frame)

    def _end_link(self, end: replication.EndLink) -> None:
        self._links.end(end.link, end.reason)

    # --- Effects: disk ----------------------------------------------------------------

    def _remember(self, change: Any) -> None:
        self._save((change,))

    def _remember_member(self, member: membership.PersistMember) -> None:
        # The membership state machine has no wall clock.
        self._remember(replace(member, wall_ms=wall_ms()))

    def _perform_key_task(self, task: membership.KeyTask) -> None:
        self._keys.perform(task).addCallback(self.feed)


def use_monotonic_clock(
    reactor: IReactorTime, clock: Callable[[], float] | None = None
) -> None:
    """
    Make a reactor schedule its delayed calls, including pending ones, monotonically.

    Twisted uses the wall clock. If that were set back by an hour, the node would stop
    probing and gossiping for an hour. If it were set forward, every timeout would
    expire immediately.

    Args:
        reactor: The reactor to modify.
        clock: The clock to use. The default keeps running during suspend, so a laptop
            notices the stall when it wakes.
    """
    if clock is None:
        clock = suspend_aware_clock()
    offset = clock() - reactor.seconds()
    reactor.seconds = clock  # type: ignore[method-assign]
    for call in cast("list[DelayedCall]", reactor.getDelayedCalls()):
        call.time += offset
        call.seconds = clock
