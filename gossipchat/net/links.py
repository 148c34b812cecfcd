"""
Links: the TLS connections over which members exchange logs.

``Links`` has all of a node, ``Link`` is one end of one. Once both ends have proven
themselves (``link_tls``) frames go both ways, until a CLOSE frame says why the link
ends. ``ReadScheduler`` says how much is read at a time, ``Link.send`` how much written.
"""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import count
from math import ceil, exp, inf
from typing import Any

from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IConnector, IPushProducer
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError, PeerError, Unreachable
from gossipchat.net.connections import ClockRead, NetContext
from gossipchat.net.link_tls import PROOF_VERSION, LinkCredentials, ProvenConnection
from gossipchat.replication import events
from gossipchat.types import Address, AuthorKey
from gossipchat.wire import frames
from gossipchat.wire.frames import Clock, Close, Frame, Proof

DELIVERY_CHECK = 0.5
"""Seconds from one check of the links on which something was written to the next."""

MAX_RETRANSMITS = 2
"""Unanswered in a row, these make a link silent. The first comes a round trip and at
least 0.2 s after what it repeats, the second twice as long after the first."""


class Links:
    """Makes links, knows the open ones by number, and tells what becomes of them."""

    def __init__(
        self, net: NetContext, own: LinkCredentials, wall_ms: Callable[[], int]
    ) -> None:
        self.net = net
        self.own = own
        self.wall_ms = wall_ms
        self.numbers = count(1)
        self.open: dict[int, Link] = {}
        self.reads = ReadScheduler(net, self.open.values())
        self._dials: dict[AuthorKey, Link] = {}
        self._unacked: dict[Link, None] = {}

    def accept(self, source: Address) -> Any:
        """The protocol for a caller that speaks TLS."""

        def refuse(why: Failure) -> None:
            if why.check(Unreachable):  # no mistake: it froze, or found another way
                self.net.counters["links.refused"] += 1
            else:
                self.net.refuse("links.refused", source, why.value)

        link = Link(self, source, None)
        link.outcome.addCallbacks(link.opened, refuse)
        self.net.callers.take(link)
        self.net.handshakes.take(link)
        return link.buildProtocol()

    def dial(self, peer: AuthorKey, address: Address) -> None:
        """``LinkOpened`` or ``DialFailed`` follows; once, if a dial was under way."""

        def settled(outcome: Proof | Failure) -> None:
            link = self._dials.pop(peer)
            if isinstance(outcome, Proof):
                link.opened(outcome)
            else:
                self.net.counters["dials.failed"] += 1
                self.net.tell(events.DialFailed(peer, str(outcome.value)))

        if peer == self.own.key:
            why = f"{address} would be a link of this node to itself"
            self.net.later(0, self.net.tell, events.DialFailed(peer, why))
        elif peer not in self._dials:
            link = self._dials[peer] = Link(self, address, peer)
            link.outcome.addBoth(settled)
            link.dial()

    def prove(self, peer: AuthorKey, address: Address) -> Deferred[None]:
        """
        Fires when whoever is at *address* has proven to be *peer*, and to hold the
        cluster key; fails with PeerError. The link that is open then is like any
        other: ``LinkOpened`` follows.
        """

        def opened(proof: Proof) -> None:
            proven.callback(None)
            link.opened(proof)

        proven: Deferred[None] = Deferred()
        link = Link(self, address, peer)
        link.outcome.addCallbacks(opened, proven.errback)
        link.dial()
        return proven

    def send(self, number: int, said: Iterable[Frame]) -> bool:
        """
        Write frames to a link. True: there is room for more; else ``Drained`` follows
        (once for all of several), unless the link is gone.
        """
        link = self.open.get(number)
        if link is None or link.is_ended:
            return False
        self._watch(link)
        return link.send(said)

    def end(self, number: int, reason: str) -> None:
        """Send CLOSE(*reason*), then close. No ``LinkEnded`` follows."""
        if link := self.open.pop(number, None):
            link.end(reason)

    def keys_changed(self) -> None:
        """End the links that were proven by a key that has left the ring."""
        for link in self.open.values():
            if link.cluster_key not in self.own.cluster_keys:
                link.end("key")

    def heard(self, link: Link) -> None:
        """If *link* works both ways, a dial to its peer that nobody answers ends."""
        dial = self._dials.get(link.peer)
        if dial and dial.transport is None and not link.tcp_info()[0]:
            dial.abort(PeerError(f"a link to {dial.address} works by now"))

    def _watch(self, link: Link) -> None:
        if not self._unacked:
            self.net.later(DELIVERY_CHECK, self._check_deliveries)
        self._unacked[link] = None

    def _check_deliveries(self) -> None:
        """
        When the network is cut TCP repeats what is not acknowledged, and waits twice as
        long each time. After the heal a link may so be silent for as long again as the
        cut was, with all that it was handed. So it is told of, and another one is made.
        """
        watched, self._unacked = self._unacked, {}
        for link in watched:
            retransmits, unacked = link.tcp_info()
            if unacked and not link.is_ended:
                self._watch(link)
                if retransmits >= MAX_RETRANSMITS:
                    self.net.counters["links.silent"] += 1
                    self.net.tell(events.LinkSilent(link.number))


REDIAL_AFTER = (1.0, 1.0)
"""Seconds until a dial that nothing has answered is begun anew, and again. The kernel
would ask later each time, and notice as much later that a cut has ended."""

UNSENT_BYTES = 65_536
"""What the kernel takes beyond what is on its way: nothing can overtake it there."""

WRITE_INTERVAL = 0.01
"""Seconds from one small write to the next, since each costs both ends more than what
is in it. What comes meanwhile goes in one; after a quiet time a write goes at once."""

LARGE_WRITE = 16_384
"""After so many bytes the next write waits for the reactor's next turn only."""


@implementer(IPushProducer)
class Link(ProvenConnection):
    """One end of one link."""

    def __init__(self, links: Links, address: Address, meant: AuthorKey | None) -> None:
        super().__init__(links.net, links.own, address, meant)
        self.number = next(links.numbers)
        self.is_paused = False
        self._links = links
        self._redials = iter(REDIAL_AFTER)
        self._written_at = -inf
        self._is_full = False
        """Whether Twisted's buffer has more than its 64 KiB."""
        self._owes_drained = False

    def dial(self) -> None:
        self.connect(next(self._redials, None))

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        if reason.check(error.TimeoutError):
            self.dial()
        else:
            super().clientConnectionFailed(connector, reason)

    def connectionMade(self) -> None:
        # TCP's keep-alive stays off: ``ClockSync`` says something now and then, and one
        # lost probe of the kernel's would end the link.
        self._socket: socket.socket = self.transport.transport.getHandle()
        for name, value in (
            ("TCP_NODELAY", 1),
            ("TCP_USER_TIMEOUT", int(self.net.config.dead_peer_timeout) * 1000),
            ("TCP_NOTSENT_LOWAT", UNSENT_BYTES),
        ):
            with suppress(AttributeError, OSError):  # not every system has them all
                option = getattr(socket, name)
                self._socket.setsockopt(socket.IPPROTO_TCP, option, value)

    def opened(self, proof: Proof) -> None:
        """Both sides have proven themselves."""
        net, links = self.net, self._links
        self._clocks = ClockSync(self, links.wall_ms)
        self.transport.registerProducer(self, True)
        links.open[self.number] = self
        links.reads.pace(self)
        net.counters["links.opened"] += 1
        told = proof.has_log, proof.version < PROOF_VERSION
        net.tell(events.LinkOpened(self.number, self.peer, self.dialled, *told))
        links.heard(self)
        if not self.is_ended:  # from now on the two sides take turns
            self._clocks.ask(net.config.clock_interval / (1 if self.dialled else 2))

    def tcp_info(self) -> tuple[int, int]:
        """
        How often in a row the kernel has sent the same again in vain, and how many
        packets are not acknowledged (Linux's ``struct tcp_info``); elsewhere zeros.
        """
        with suppress(OSError):
            if sys.platform == "linux":
                info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 28)
                return struct.unpack("=2xB21xI", info)
        return 0, 0

    # --- writing ----------------------------------------------------------------

    def send(self, said: Iterable[Frame]) -> bool:
        """See ``Links.send``. A slow peer costs one buffer and the last write."""
        is_large = self.write(*said) >= LARGE_WRITE
        before, self._written_at = self._written_at, self.net.reactor.seconds()
        is_quick = self._written_at - before < WRITE_INTERVAL
        if (is_large or is_quick or self._is_full) and not self._owes_drained:
            self._owes_drained = True
            self.net.later(0 if is_large else WRITE_INTERVAL, self._tell_drained)
        return not self._owes_drained

    def pauseProducing(self) -> None:
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full = False
        self.net.later(0, self._tell_drained)

    def stopProducing(self) -> None:
        """``connectionLost`` follows."""

    def _tell_drained(self) -> None:
        if self._owes_drained and not self._is_full and not self.is_ended:
            self._owes_drained = False
            self.net.tell(events.Drained(self.number))

    # --- reading, and the end ---------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self._links.reads.wants_turn(self)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        self._links.reads.wants_turn(self)  # what came is still good, a CLOSE above all

    @property
    def has_more(self) -> bool:
        """Whether ``read`` may find a frame, or the end."""
        is_open = self.cluster_key is not None and not self.is_ended
        return is_open and bool(self.unread or self.closed.called)

    def read(self) -> Frame | None:
        """The next frame, if it is whole. ``Clock`` and ``Close`` are acted on here."""
        try:
            frame = frames.take_frame(self.unread)
        except DecodeError as problem:
            self.net.refuse("frames.dropped", self.address, problem)
            self.end("error")
            return None
        match frame:
            case None:
                if self.closed.called:
                    self._finish(None, cut=True)
            case Close(reason):  # nobody listens any more to what is on its way
                self._finish(reason, cut=self.tcp_info()[1] > 0)
            case Clock():
                self._clocks.received(frame)
            case _:
                self._links.heard(self)
        return frame

    def end(self, reason: str) -> None:
        """
        Send CLOSE(*reason*) and close. A link that another one takes over from is cut
        if nothing gets through: whoever lacks what it was handed asks for that anew,
        and it must not come as well.
        """
        if not self.is_ended:
            is_stuck = self._is_full or self.tcp_info()[0] > 0
            is_taken_over = reason in ("replaced", "silent")
            self._finish(reason, Close(reason), cut=is_stuck and is_taken_over)

    def _finish(self, reason: str | None, *last: Close, cut: bool) -> None:
        def tell() -> None:
            if self._links.open.pop(self.number, None):
                self.net.tell(events.LinkEnded(self.number, reason))

        self.unread.clear()
        if cut:
            self.abort()
        else:
            self.close(*last)
        self.net.later(0, tell)  # after the frames of this turn


MAX_UNREAD = 16_384
"""While more bytes than these wait for their turn, TCP slows their sender down."""

COST_A_TURN = 16
"""Signatures to check, or other frames, in one turn: a few milliseconds of work."""

BYTES_PER_COST = 2048
"""Of runs, however few signatures are on them: 100 small entries, or 0.6 ms."""

BUSY_RATE = 32.0
"""Runs a second above which reading pauses after each turn. Frames that only tell of
runs don't count: calm talk makes many of these."""

READ_PAUSE = 0.05
"""Seconds of such a pause. Longer saves more of the processor, and makes what is said
fast come later by half of it at each hop."""


class ReadScheduler:
    """
    Lets the open *links* take turns, frame by frame, and tells what they bring.

    A wake-up costs more than a frame: a process that was asleep has lost its place in
    the processor's caches. So the frames of one turn of the reactor are told together;
    and while much is said all links are paused between two turns, so that what comes
    meanwhile wakes nobody, and is read, forwarded and written to disk as one batch.
    """

    def __init__(self, net: NetContext, links: Iterable[Link]) -> None:
        self._net = net
        self._links = links
        self._waiting: dict[Link, None] = {}
        self._has_turn = False
        self._is_paused = False
        self._cost = 0
        """Of all turns since nothing waited."""
        self._rate = 0.0
        """Of runs, averaged over about a second."""
        self._rated_at = 0.0

    def wants_turn(self, link: Link) -> None:
        if link.has_more:
            self._waiting[link] = None
            self.pace(link)
            if not self._has_turn:
                self._has_turn = True
                self._net.later(0, self._take_turn)

    def pace(self, link: Link) -> None:
        """Read from the socket of *link*, or not, as things stand."""
        much_waits = link in self._waiting and len(link.unread) > MAX_UNREAD
        was_paused, link.is_paused = link.is_paused, self._is_paused or much_waits
        if link.is_paused == was_paused or link.is_ended or link.closed.called:
            return
        if link.is_paused:
            link.transport.pauseProducing()
        else:
            link.transport.resumeProducing()

    def _take_turn(self) -> None:
        net, now = self._net, self._net.reactor.seconds()
        # min: the clock of another program's reactor may go back
        self._rate *= exp(min(0.0, self._rated_at - now))
        self._rated_at, self._has_turn = now, False
        if came := self._read_frames():
            net.counters["frames.received"] += len(came)
            net.tell(came[0] if len(came) == 1 else events.FramesReceived(tuple(came)))
        if self._waiting:
            self._has_turn = True
            net.later(0, self._take_turn)
            return
        cost, self._cost = self._cost, 0
        # A wake-up that brought much, as when history comes, was worth it.
        if cost < COST_A_TURN and self._rate > BUSY_RATE and not self._is_paused:
            self._pause_all(True)
            net.later(READ_PAUSE, self._pause_all, False)

    def _read_frames(self) -> list[events.FrameReceived]:
        came, enough = [], self._cost + COST_A_TURN
        while self._waiting and self._cost < enough:
            link = next(iter(self._waiting))
            del self._waiting[link]
            frame = link.read() if link.has_more else None
            runs = frame.runs if isinstance(frame, frames.Runs) else ()
            self._cost += max(1, len(runs), ceil(sum(map(len, runs)) / BYTES_PER_COST))
            self._rate += len(runs)
            if frame is not None and link.has_more:
                self._waiting[link] = None  # behind the others
            if not isinstance(frame, Clock | Close | None):
                came.append(events.FrameReceived(link.number, frame))
            self.pace(link)
        return came

    def _pause_all(self, on: bool) -> None:
        self._is_paused = on
        for link in self._links:
            self.pace(link)


LONGEST_ROUND_TRIP = 2.0
"""Seconds; an answer that took longer says too little about the clock."""


class ClockSync:
    """
    Each side of a link asks the other for the time, when it opens and now and then.

    The answer tells how far apart the two machines' clocks are, give or take half the
    round trip (Cristian, "Probabilistic clock synchronization", 1989). And since an
    idle link says nothing else, the question shows whether it is still there.
    """

    def __init__(self, link: Link, wall_ms: Callable[[], int]) -> None:
        self._link = link
        self._wall_ms = wall_ms
        self._question = Clock(0, 0)
        self._asked_at = self._answered_at = -inf

    def ask(self, again_in: float) -> None:
        link = self._link
        self._question = Clock(self._question.asked + 1, self._wall_ms())
        self._asked_at = link.net.reactor.seconds()
        link.set_timer(again_in, self.ask, link.net.config.clock_interval)
        link.write(self._question)

    def received(self, frame: Clock) -> None:
        link, question = self._link, self._question
        now, wall_ms = link.net.reactor.seconds(), self._wall_ms()
        # Once a second: who asks on and on, and reads nothing, would fill our memory.
        if not frame.answers and now - self._answered_at >= 1:
            self._answered_at = now
            link.write(Clock(frame.asked, wall_ms, answers=True))
        elif frame.answers and frame.asked == question.asked:
            took, self._asked_at = now - self._asked_at, -inf  # one answer counts
            was_set_by = abs((wall_ms - question.wall_ms) / 1000 - took)
            if took + was_set_by <= LONGEST_ROUND_TRIP:
                ahead_ms = frame.wall_ms - (wall_ms + question.wall_ms) / 2
                link.net.tell(ClockRead(link.peer, ahead_ms / 1000))
