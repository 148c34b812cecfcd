"""
Links: the TLS connections over which members exchange logs.

``Links`` has all of a node, ``Link`` is one end of one. A link opens in three steps:

1. TLS 1.3, in which each side's certificate shows its identity (``link_tls``). Whoever
   dials ends it here unless that is the member that was meant.
2. The dialler proves that it holds the cluster's key, then the dialled side does: who
   has no key gets nothing that was made with it.
3. Frames go both ways (``link_flow`` says how many at a time), until a CLOSE frame says
   why the link ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum
from itertools import count
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IConnector, IHandshakeListener, IProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError, PeerError, Unreachable
from gossipchat.net.connections import (
    ClockRead,
    ConnectionLimit,
    DelayedCalls,
    NetContext,
    Outgoing,
    why_unreachable,
)
from gossipchat.net.link_flow import ReadBuffer, ReadScheduler, WriteWindow
from gossipchat.net.link_tls import (
    ALL_ACKED,
    PROOF_VERSION,
    LinkTLS,
    LinkTLSFactory,
    TcpInfo,
    close_in_words,
    exporter,
    key_proven,
    make_context,
    not_proven,
    prove,
    raw_key,
)
from gossipchat.replication.events import (
    DialFailed,
    Drained,
    FrameReceived,
    FramesReceived,
    LinkEnded,
    LinkOpened,
    LinkSilent,
)
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import Clock, Close, Frame, Proof, encode_frame

REDIAL_AFTER = (1.0, 1.0)
"""Seconds until a dial that nothing has answered is begun anew, and again. The kernel
would ask later each time, and notice as much later that a cut has ended."""


class Links:
    """
    Makes links, knows them by number, and tells what they bring.

    Its first half is what the transport asks for, the second what each ``Link`` calls.
    """

    def __init__(
        self,
        net: NetContext,
        key: Ed25519PrivateKey,
        name: NodeName,
        has_log: bool = True,
    ) -> None:
        self.net = net
        self.has_log = has_log
        self.own_key = AuthorKey(key.public_key().public_bytes_raw())
        self.name = name
        self.cluster_keys: tuple[bytes, ...] = ()
        self.reads = ReadScheduler(net.calls, net.reactor.seconds, self._tell_frames)
        self.deliveries = DeliveryWatch(net.calls, self._silent)
        config = net.config
        self._unproven = ConnectionLimit(
            config.max_unproven_links, net.crowds, net.counters, "links.evicted"
        )
        self._numbers = count(1)
        self._links: dict[Link, None] = {}
        """All, those that are still being made included."""
        self._open: dict[int, Link] = {}
        self._dials: dict[AuthorKey, Link] = {}
        """Those under way."""
        self._proving: dict[Link, Deferred[None]] = {}
        self._frames: list[FrameReceived] = []
        """What came in this turn and has not been told."""
        self._stopped = False
        context = make_context(key)
        limits = (config.max_handshake_bytes, config.dead_peer_timeout)
        self._as_dialler = LinkTLSFactory(context, True, net.reactor, *limits)
        self._as_dialled = LinkTLSFactory(context, False, net.reactor, *limits)

    def __len__(self) -> int:
        return len(self._open)

    def accept(self, source: Address) -> IProtocol:
        """The protocol for a caller that speaks TLS."""
        link = self._new_link(source)
        self.net.unproven.add(link, source)
        self._unproven.add(link, source)
        return self._as_dialled.around(link)

    def dial(self, peer: AuthorKey, address: Address) -> None:
        """``LinkOpened`` or ``DialFailed`` follows; once, if one was under way."""
        if peer == self.own_key:
            why = f"{address} would be a link of this node to itself"
            self.net.calls.soon(lambda: self.net.tell(DialFailed(peer, why)))
        elif peer not in self._dials:
            link = self._dials[peer] = self._new_link(address, peer)
            self._connect(link)

    def prove(self, peer: AuthorKey, address: Address) -> Deferred[None]:
        """Dial; what fires or fails stands in for ``DialFailed``."""
        link = self._new_link(address, peer)
        proven = self._proving[link] = Deferred()
        self._connect(link)
        return proven

    def _new_link(self, address: Address, peer: AuthorKey | None = None) -> Link:
        link = Link(self, next(self._numbers), address, peer)
        self._links[link] = None
        self.net.connections.opened(link)
        return link

    def _connect(self, link: Link) -> None:
        factory = Outgoing(self._as_dialler.around(link), lambda why: failed(why))
        timeouts = iter(REDIAL_AFTER)

        def connect() -> None:
            # in the end the link's own deadline comes first
            timeout = next(timeouts, 2 * self.net.config.proof_timeout)
            link.connector = self.net.reactor.connectTCP(
                *link.address, factory, timeout=timeout
            )

        def failed(reason: Failure) -> None:
            if reason.check(error.TimeoutError) and link.phase is LinkPhase.HANDSHAKE:
                connect()
            else:
                link.not_connected(why_unreachable(link.address, reason))

        connect()

    def send_frames(self, number: int, frames: Iterable[Frame]) -> bool:
        """True: it takes more; else ``Drained`` follows. One that is gone: neither."""
        link = self._open.get(number)
        return link is not None and link.send(frames)

    def end_link(self, number: int, reason: str) -> None:
        """Send CLOSE(*reason*) and end it; no ``LinkEnded`` follows."""
        link = self._open.pop(number, None)
        if link is not None:
            link.end(reason)

    def change_keys(self, keys: tuple[bytes, ...]) -> None:
        """The ring's keys, the primary first. Links proven by others are ended."""
        self.cluster_keys = keys
        for link in list(self._open.values()):
            if link.key_used not in keys:
                link.end_and_tell("key")

    def stop(self, reason: str) -> None:
        """End all links; nothing more is told."""
        self._stopped = True
        for link in list(self._links):
            link.end(reason)
        self._open.clear()
        self._proving.clear()

    # --- what a link calls ------------------------------------------------------

    def opened(self, link: Link, peer: AuthorKey, has_log: bool) -> None:
        """Both sides have proven themselves. *has_log*: the peer keeps one."""
        self._has_settled(link)
        self._open[link.number] = link
        self.net.counters["links.opened"] += 1
        proven = self._proving.pop(link, None)
        if proven is not None:
            proven.callback(None)
        self.net.tell(LinkOpened(link.number, peer, link.dialled, has_log))
        self._end_dial(peer)

    def failed(self, link: Link, problem: PeerError) -> None:
        """It did not come to that. Said once, or ``opened``."""
        self._forget_dial(link)
        if self._stopped:
            return
        proven = self._proving.pop(link, None)
        if proven is not None:
            proven.errback(problem)
        elif link.dialled and link.peer is not None:
            self.net.counters["dials.failed"] += 1
            self.net.tell(DialFailed(link.peer, str(problem)))
        else:
            self.net.counters["links.refused"] += 1
            if not isinstance(problem, Unreachable):
                # who merely hung up sent nothing wrong: it froze, or found another way
                self.net.refuse(link.address, problem)

    def received(self, link: Link, frame: Frame) -> None:
        """A frame came; all of one turn are told together."""
        if link.number in self._open:
            self.net.counters["frames.received"] += 1
            if link.peer in self._dials and not link.tcp_info().retransmits:
                self._end_dial(link.peer)
            self._frames.append(FrameReceived(link.number, frame))

    def ended(self, link: Link, reason: str | None) -> None:
        """An open link ended without our ``end``. Said once."""
        if self._open.pop(link.number, None) is not None:
            self._tell_frames()
            self.net.tell(LinkEnded(link.number, reason))

    def gone(self, link: Link) -> None:
        """The connection is closed. Said once, last."""
        self.deliveries.forget(link)
        self._has_settled(link)
        self._links.pop(link, None)
        self.net.connections.closed(link)

    def _tell_frames(self) -> None:
        frames, self._frames = self._frames, []
        if frames and not self._stopped:
            alone = len(frames) == 1
            self.net.tell(frames[0] if alone else FramesReceived(tuple(frames)))

    def _silent(self, link: Link) -> None:
        if link.number in self._open:
            self.net.counters["links.silent"] += 1
            self.net.tell(LinkSilent(link.number))

    def _end_dial(self, peer: AuthorKey) -> None:
        """A link to *peer* works: a dial that nobody has answered ends."""
        dial = self._dials.get(peer)
        if dial is not None and dial.transport is None:
            dial.give_up(PeerError(f"a link to {dial.address} works by now"))

    def _forget_dial(self, link: Link) -> None:
        if link.peer is not None and self._dials.get(link.peer) is link:
            del self._dials[link.peer]

    def _has_settled(self, link: Link) -> None:
        """*link* is proven or gone: it is under way, or unproven, no longer."""
        self._forget_dial(link)
        self.net.unproven.remove(link)
        self._unproven.remove(link)


HANDED_OVER = ("replaced", "silent")
"""Why a link ends when another takes over, or shall."""


class LinkPhase(Enum):
    """Where a link is; only forward."""

    HANDSHAKE = 0
    PROVING = 1
    OPEN = 2
    ENDED = 3
    """CLOSE was sent or received, or we gave up; the connection may still be there."""


@implementer(IHandshakeListener)
class Link(Protocol):
    """One end of one link, on top of ``LinkTLS``."""

    transport: Any

    def __init__(
        self, links: Links, number: int, address: Address, peer: AuthorKey | None
    ) -> None:
        """*peer*: whom we dial; None when the other side called."""
        self.number = number
        self.address = address
        self.dialled = peer is not None
        self.peer = peer
        """Whom we dial; the caller's key once TLS has proven it."""
        self.key_used: bytes | None = None
        """The cluster key that the peer has proven to hold."""
        self.connector: IConnector | None = None
        """Of a dial, until it is connected."""
        self.phase = LinkPhase.HANDSHAKE
        net = links.net
        self._links = links
        self._net = net
        self._reads = ReadBuffer(
            links.reads, self._received, self._undecodable, self._pause
        )
        self._writes = WriteWindow(
            net.calls, net.reactor.seconds, lambda: net.tell(Drained(number))
        )
        self._clock_sync = ClockSync(
            net.calls,
            net.reactor.seconds,
            net.wall_ms,
            lambda frame: self._write([frame]),
            self._clock_read,
        )
        self._exported = b""
        self._cancel = net.calls.later(net.config.proof_timeout, self._too_slow)
        self._settled = False
        """Whether opened or failed has been said."""
        self._lost = False

    def send(self, frames: Iterable[Frame]) -> bool:
        """Write *frames*, if open. True: it takes more; else ``Drained`` follows."""
        if self.phase is not LinkPhase.OPEN:
            return False
        takes_more = self._writes.wrote(self._write(frames))
        self._links.deliveries.wrote(self)
        return takes_more

    def tcp_info(self) -> TcpInfo:
        """What TCP makes of what was written."""
        return ALL_ACKED if self._lost else self.transport.tcp_info()

    # --- the ends that it may come to -------------------------------------------

    def end(self, reason: str) -> None:
        """
        Send CLOSE(*reason*) and close. ``ended`` is not said.

        If nothing gets through it is cut, with all that it was handed: whoever lacks
        that asks for it over another link, and it must not come as well.
        """
        is_open = self.phase is LinkPhase.OPEN
        if is_open and reason in HANDED_OVER and self._is_stuck():
            self._cut()
        elif is_open:
            self._close(reason)
        elif self.phase is not LinkPhase.ENDED:
            self.give_up(PeerError("this node has stopped"))

    def end_and_tell(self, reason: str) -> None:
        """The same, but ``ended`` is said, in a turn of its own."""
        if self.phase is LinkPhase.OPEN:
            self._close(reason)
            self._net.calls.soon(lambda: self._links.ended(self, reason))

    def give_up(self, problem: PeerError, reason: str | None = None) -> None:
        """End it before it opened; with *reason*, tell the peer by a CLOSE."""
        self._fail(problem)
        if self.phase is LinkPhase.PROVING and reason is not None:
            self._close(reason)
        else:
            self.abort()

    def abort(self) -> None:
        """Cut the connection now. Nothing is said but ``failed`` and ``gone``."""
        self._fail(PeerError(f"{self.address} had to make room before it was proven"))
        self._end_phase()
        if self.transport is not None:
            self.transport.abortConnection()
        elif self.connector is not None:
            self.connector.disconnect()

    def not_connected(self, problem: PeerError) -> None:
        """The dial found nobody."""
        self._fail(problem)
        self._end_phase()
        self._links.gone(self)

    # --- what Twisted calls -----------------------------------------------------

    def handshakeCompleted(self) -> None:
        shown = raw_key(self.transport.getPeerCertificate())
        if shown is None or shown == self._links.own_key:
            self.give_up(PeerError(f"{self.address} is this node itself"))
        elif self.dialled and shown != self.peer:
            self.give_up(
                PeerError(
                    f"{self.address} is not the member that was meant: it shows the"
                    f" key {shown.hex()[:16]}…, not {(self.peer or b'').hex()[:16]}…"
                )
            )
        else:
            self.peer = shown
            self.phase = LinkPhase.PROVING
            self._exported = exporter(self.transport.getHandle())
            if self.dialled:
                self._prove(shown)

    def dataReceived(self, data: bytes) -> None:
        self._reads.feed(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._lost = True
        if self.phase is LinkPhase.OPEN:
            # Frames that came before the end are still good, a CLOSE above all.
            self._reads.finish(self._broke)
        else:
            why = f"{self.address} hung up before the link was proven"
            self._fail(Unreachable(why))
            self._end_phase()
        self._cancel()
        self._links.gone(self)

    # --- what comes -------------------------------------------------------------

    def _received(self, frame: Frame) -> None:
        match frame:
            case Close(reason) if self.phase is LinkPhase.OPEN:
                self._end_phase()
                if self.tcp_info().unacked:
                    self._cut()  # nobody listens any more
                else:
                    self._hang_up()
                self._links.ended(self, reason)
            case Clock() if self.phase is LinkPhase.OPEN:
                self._clock_sync.received(frame)
            case _ if self.phase is LinkPhase.OPEN:
                self._links.received(self, frame)
            case Proof() if self.phase is LinkPhase.PROVING and self.peer is not None:
                self._check(frame, self.peer)
            case Close(reason) if self.phase is LinkPhase.PROVING:
                self.give_up(PeerError(close_in_words(self.address, reason)))
            case _ if self.phase is LinkPhase.PROVING:
                self.give_up(DecodeError("first frame", frame, "a proof"))
            case _:
                pass  # it came too late

    def _clock_read(self, ahead: float) -> None:
        if self.peer is not None:
            self._net.tell(ClockRead(self.peer, ahead))

    def _undecodable(self, problem: DecodeError) -> None:
        if self.phase is LinkPhase.OPEN:
            self._net.counters["frames.dropped"] += 1
            self._net.refuse(self.address, problem)
            self.end_and_tell("error")
        else:
            self.give_up(problem)

    def _pause(self, on: bool) -> None:
        if self._lost:
            return
        if on:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()

    # --- proofs -----------------------------------------------------------------

    def _prove(self, peer: AuthorKey) -> None:
        key, own = self._links.cluster_keys[0], self._links.own_key
        mac = prove(key, self._exported, own, peer, dials=self.dialled)
        links = self._links
        self._write([Proof(PROOF_VERSION, mac, links.name, links.has_log)])

    def _check(self, proof: Proof, peer: AuthorKey) -> None:
        self.key_used = key_proven(
            self._links.cluster_keys,
            proof.mac,
            self._exported,
            peer,
            self._links.own_key,
            dials=not self.dialled,
        )
        if self.key_used is None:
            self.give_up(PeerError(not_proven(self.address, proof)), "key")
            return
        if not self.dialled:
            self._prove(peer)
        self._open(peer, proof.has_log)

    def _open(self, peer: AuthorKey, has_log: bool) -> None:
        self.phase = LinkPhase.OPEN
        self._settled = True
        self._cancel()
        self._exported = b""
        self._reads.open_up()
        tls: LinkTLS = self.transport
        tls.unproven = False
        self.transport.registerProducer(self._writes, True)
        self._links.opened(self, peer, has_log)
        if self.phase is LinkPhase.OPEN:
            self._clock_sync.start(self._net.config.clock_interval, self.dialled)

    def _too_slow(self) -> None:
        verb = "answer" if self.transport is None else "prove itself"
        limit = self._net.config.proof_timeout
        self.give_up(PeerError(f"{self.address} did not {verb} within {limit:g} s"))

    # --- the end ----------------------------------------------------------------

    def _close(self, reason: str) -> None:
        self._write([Close(reason)])
        self._end_phase()
        self._hang_up()

    def _end_phase(self) -> None:
        self.phase = LinkPhase.ENDED
        self._writes.close()
        self._reads.close()
        self._clock_sync.stop()

    def _is_stuck(self) -> bool:
        return self._writes.is_full or self.tcp_info().retransmits > 0

    def _cut(self) -> None:
        """Now, with all that waits here and in the kernel."""
        self._end_phase()
        self._cancel()
        self.transport.abortConnection()

    def _hang_up(self) -> None:
        """
        Close once all is written and the peer has agreed, within the grace. What
        the peer still sends is read and forgotten: closing a socket with unread
        bytes would destroy our CLOSE on its way.
        """
        if self._lost:
            return
        self._cancel()
        grace = self._net.config.close_grace
        self._cancel = self._net.calls.later(grace, self.transport.abortConnection)
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def _broke(self) -> None:
        self._end_phase()
        self._links.ended(self, None)

    def _fail(self, problem: PeerError) -> None:
        if not self._settled:
            self._settled = True
            self._cancel()
            self._links.failed(self, problem)

    def _write(self, frames: Iterable[Frame]) -> int:
        """Returns how many bytes these are."""
        written = b"".join(encode_frame(frame) for frame in frames)
        self.transport.write(written)
        return len(written)


DELIVERY_CHECK = 0.5
"""Seconds from one check of the links on which something was written to the next."""

MAX_RETRANSMITS = 2
"""Unanswered in a row, these make a link silent. The first comes a round trip and at
least 0.2 s after what it repeats, the second twice as long after the first."""


class DeliveryWatch:
    """
    Checks links on which something was written, until that is acknowledged.

    When the network is cut TCP repeats what is not acknowledged, and waits twice as
    long each time. After the heal a link may so be silent for as long again as the cut
    was, with all that it was handed before. So it is told of, and another one is made.

    Args:
        silent: is called at each check with each link that is silent.
    """

    def __init__(self, calls: DelayedCalls, silent: Callable[[Any], object]) -> None:
        self._calls = calls
        self._silent = silent
        self._unacked: dict[Any, None] = {}
        self._has_check = False

    def wrote(self, link: Any) -> None:
        """Something was written to *link*, a ``Link``."""
        self._unacked[link] = None
        self._check_later()

    def forget(self, link: Any) -> None:
        """*link* is gone."""
        self._unacked.pop(link, None)

    def _check_later(self) -> None:
        if not self._has_check:
            self._has_check = True
            self._calls.later(DELIVERY_CHECK, self._check)

    def _check(self) -> None:
        self._has_check = False
        for link in list(self._unacked):
            tcp = link.tcp_info()
            if not tcp.unacked:
                self.forget(link)
            elif tcp.retransmits >= MAX_RETRANSMITS:
                self._silent(link)
        if self._unacked:
            self._check_later()


LONGEST_ROUND_TRIP = 2.0
"""Seconds; an answer that took longer says too little about the clock. (One that lay
waiting while a process was stopped, for one.)"""

ANSWER_INTERVAL = 1.0
"""Seconds between two answers: a peer that asks on and on, and reads nothing, must not
fill our memory with them."""


class ClockSync:
    """
    Each side of a link asks the other for the time, when it opens and now and then.

    The answer tells how far apart the two machines' clocks are, give or take half the
    round trip (Cristian, "Probabilistic clock synchronization", 1989). And since an
    idle link says nothing else, the question shows whether it is still there.

    Args:
        seconds: a clock that only goes forward.
        wall_ms: the machine's clock, in milliseconds since 1970 UTC.
        send: writes a frame to the link.
        told: is called with the seconds that the peer's clock is ahead of ours.
    """

    def __init__(
        self,
        calls: DelayedCalls,
        seconds: Callable[[], float],
        wall_ms: Callable[[], int],
        send: Callable[[Clock], object],
        told: Callable[[float], None],
    ) -> None:
        self._calls = calls
        self._seconds = seconds
        self._wall_ms = wall_ms
        self._send = send
        self._told = told
        self._interval = 0.0
        self._asked = 0
        self._asked_at = (0.0, 0)
        """On both clocks."""
        self._waits = False
        """For the answer to the last question."""
        self._answered_at = float("-inf")
        self._cancel: Callable[[], None] = lambda: None

    def start(self, interval: float, first: bool) -> None:
        """Ask now, and every *interval* seconds; the two sides take turns."""
        self._interval = interval
        self._ask(interval if first else interval / 2)

    def stop(self) -> None:
        """Ask no more."""
        self._cancel()

    def received(self, frame: Clock) -> None:
        """Answer a question; make something of an answer."""
        now, wall_ms = self._seconds(), self._wall_ms()
        if not frame.answers and now - self._answered_at >= ANSWER_INTERVAL:
            self._answered_at = now
            self._send(Clock(frame.asked, wall_ms, answers=True))
        elif frame.answers and self._waits and frame.asked == self._asked:
            self._waits = False
            then, wall_then = self._asked_at
            took = now - then
            moved = abs((wall_ms - wall_then) / 1000 - took)
            if took + moved <= LONGEST_ROUND_TRIP:
                self._told((frame.wall_ms - (wall_ms + wall_then) / 2) / 1000)

    def _ask(self, next_in: float) -> None:
        self._asked += 1
        self._asked_at = self._seconds(), self._wall_ms()
        self._waits = True
        self._cancel = self._calls.later(next_in, lambda: self._ask(self._interval))
        self._send(Clock(self._asked, self._asked_at[1]))
