"""
Links: the TLS connections over which members exchange logs.

``Links`` has all of a node, ``Link`` is one end of one. It goes through three steps:

1. TLS 1.3. There is no authority: a certificate says nothing but a public key, and TLS
   proves that the other side holds the private one. Whoever dials hangs up here unless
   that is the member that was meant.
2. The dialler proves that it holds the cluster's key, then the dialled side does: who
   has no key gets nothing that was made with it.
3. Frames go both ways, until a CLOSE frame says why the link ends. ``ReadScheduler``
   says how much is read at a time, ``Link.send`` how much written.
"""

from __future__ import annotations

import hmac
import socket
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count
from math import ceil, exp, inf
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ed25519
from OpenSSL import SSL, crypto
from twisted.internet import error
from twisted.internet.interfaces import (
    IConnector,
    IHandshakeListener,
    IOpenSSLContextFactory,
    IPushProducer,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError, PeerError, UnreachableError, short_repr
from gossipchat.membership.events import IdentityChecked
from gossipchat.net.connections import ClockOffsetMeasured, NetContext, TcpConnection
from gossipchat.replication import events
from gossipchat.types import Address, AuthorKey
from gossipchat.wire import frames
from gossipchat.wire.frames import Clock, Close, Frame, Hello

PROOF_VERSION = 2
COUNTED_AT_ONCE = 2048
ANOTHER_KEY = "holds another cluster key, or none: the keys must be equal"

DELIVERY_CHECK_INTERVAL = 0.5
"""Seconds from one check of the links on which something was written to the next."""

MAX_RETRANSMITS = 2
"""Unanswered in a row, these make a link silent. The first comes a round trip and at
least 0.2 s after what it repeats, the second twice as long after the first."""


@implementer(IOpenSSLContextFactory)
class LinkManager:
    """Makes links, knows the open ones by number, and tells what becomes of them."""

    def __init__(self, net: NetContext) -> None:
        self.net = net
        self.numbers = count(1)
        self.open: dict[int, Link] = {}
        self.reads = ReadScheduler(net, self.open.values())
        self._dials: dict[AuthorKey, Link] = {}
        self._unacked: dict[Link, None] = {}
        self._context = make_tls_context(net.identity)

    @property
    def cluster_keys(self) -> tuple[bytes, ...]:
        """The primary first. An open cluster has the empty key."""
        return (b"",) if self.net.keyring is None else self.net.keyring.keys

    def getContext(self) -> SSL.Context:  # noqa: N802
        return self._context

    def accept(self, source: Address) -> Any:
        """The protocol for a caller that speaks TLS."""
        link = Link(self, source, None)
        link.outcome.addErrback(link.refuse, "links.refused")
        self.net.connection_quota.acquire(link)
        self.net.handshake_quota.acquire(link)
        return link.buildProtocol()

    def dial(self, peer: AuthorKey, address: Address) -> None:
        """``LinkOpened`` or ``DialFailed`` follows; once, if a dial was under way."""

        def settled(why: Failure | None) -> None:
            del self._dials[peer]
            if why is not None:
                self.net.emit(events.DialFailed(peer, str(why.value)))

        if peer not in self._dials:
            link = self._dials[peer] = Link(self, address, peer)
            link.outcome.addBoth(settled)
            link.dial()

    def check_key(self, peer: AuthorKey, address: Address) -> None:
        """
        ``IdentityChecked`` tells whether *peer* is at *address*, and holds the cluster key.
        The link that is open then is like any other: ``LinkOpened`` follows.
        """
        link, tell = Link(self, address, peer), self.net.emit
        link.outcome.addBoth(
            lambda why: tell(IdentityChecked(peer, address, why is None))
        )
        link.dial()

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
            if link.cluster_key not in self.cluster_keys:
                link.end("key")

    def heard(self, link: Link) -> None:
        """If *link* works both ways, a dial to its peer that nobody answers ends."""
        dial = self._dials.get(link.peer)
        if dial and dial.transport is None and not link.tcp_info()[0]:
            dial.abort(PeerError(f"a link to {dial.address} works by now"))

    def _watch(self, link: Link) -> None:
        if not self._unacked:
            self.net.call_later(DELIVERY_CHECK_INTERVAL, self._check_deliveries)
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
                    self.net.emit(events.LinkSilent(link.number))


REDIAL_AFTER = (1.0, 1.0)
"""Seconds until a dial that nothing has answered is begun anew, and again. The kernel
would ask later each time, and notice as much later that a cut has ended."""

UNSENT_BYTES = 65_536
"""What the kernel takes beyond what is on its way: nothing can overtake it there."""

WRITE_INTERVAL = 0.01
"""Seconds from one small write to the next, since each costs both ends more than what
is in it. What comes meanwhile goes in one; after a quiet time a write goes at once."""

LARGE_WRITE_BYTES = 16_384
"""After so many bytes the next write waits for the reactor's next turn only."""

LONGEST_ROUND_TRIP = 2.0
"""Seconds; an answer that took longer says too little about the clock."""


@implementer(IHandshakeListener, IPushProducer)
class Link(TcpConnection):
    """
    One end of one link. Its outcome comes when the peer has proven itself. *meant* is
    whom we dial; None when the other side called.
    """

    peer: AuthorKey
    """Whom TLS has proven."""
    cluster_key: bytes | None = None
    """The one that the peer has proven to hold."""

    def __init__(
        self, links: LinkManager, address: Address, meant: AuthorKey | None
    ) -> None:
        super().__init__(links.net, address)
        self.dialled = meant is not None
        self.unread = bytearray()
        self.number = next(links.numbers)
        self.is_paused = False
        self._links = links
        self._redials = iter(REDIAL_AFTER)
        self._meant = meant
        self._question = Clock(0, 0)
        self._written_at = self._asked_at = self._answered_at = -inf
        self._is_full = False
        """Whether Twisted's buffer has more than its 64 KiB."""
        self._owes_drained = False
        self.set_timer(self.net.config.proof_timeout, self._too_slow)

    def dial(self) -> None:
        self.connect(next(self._redials, None))

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        if reason.check(error.TimeoutError):
            self.dial()
        else:
            super().clientConnectionFailed(connector, reason)

    def connectionMade(self) -> None:
        # TCP's keep-alive stays off: ``_ask_time`` says something now and then, and one
        # lost probe of the kernel's would end the link.
        self._socket: socket.socket = self.transport.transport.getHandle()
        dead_ms = int(self.net.config.dead_peer_timeout * 1000)
        for name, value in (
            ("TCP_NODELAY", 1),
            ("TCP_USER_TIMEOUT", min(dead_ms, 2**31 - 1)),
            ("TCP_NOTSENT_LOWAT", UNSENT_BYTES),
        ):
            with suppress(AttributeError, OSError):  # not every system has them all
                option = getattr(socket, name)
                self._socket.setsockopt(socket.IPPROTO_TCP, option, value)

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

    # --- proofs -----------------------------------------------------------------

    def buildProtocol(self, addr: object = None) -> Any:
        tls = TLSMemoryBIOFactory(self._links, self.dialled, self, self.net.reactor)
        return LinkTLS(tls, self)  # type: ignore[no-untyped-call]

    def handshakeCompleted(self) -> None:
        shown = certificate_key(self.transport.getPeerCertificate())
        if shown is None or shown == self.net.key:
            self._give_up("is this node itself")
        elif self._meant is not None and shown != self._meant:
            self._give_up(
                "is not the member that was meant: it shows the key"
                f" {shown.hex()[:16]}…, not {self._meant.hex()[:16]}…"
            )
        else:
            self.peer, self._secret = (
                shown,
                export_session_secret(self.transport.getHandle()),
            )
            if self.dialled:
                self._prove()

    def _read_proof(self) -> None:
        try:
            first = frames.take_frame(self.unread, frames.MAX_FIRST_FRAME_BYTES)
        except DecodeError as problem:
            return self.abort(problem)
        match first:
            case Hello():
                self._check(first)
            case Close("key"):
                self._give_up(ANOTHER_KEY)
            case Close(reason):
                self._give_up(f"ended the link at once: {short_repr(reason)}")
            case _ if first is not None:
                self.abort(DecodeError("first frame", first, "a proof"))

    def _prove(self) -> None:
        net, key = self.net, self._links.cluster_keys[0]
        mac = hello_mac(key, self._secret, net.key, self.peer, is_dialer=self.dialled)
        self.write(Hello(PROOF_VERSION, mac, net.name, net.has_log))

    def _check(self, proof: Hello) -> None:
        bound_to = self._secret, self.peer, self.net.key
        for key in self._links.cluster_keys:
            mac = hello_mac(key, *bound_to, is_dialer=not self.dialled)
            if hmac.compare_digest(mac, proof.mac):
                self.cluster_key = key
                return self._opened(proof)
        why = ANOTHER_KEY
        if proof.version != PROOF_VERSION:
            versions = f"{proof.version} of links, this node {PROOF_VERSION}"
            why = f"speaks version {versions}: bring them to one release"
        self.settle(Failure(PeerError(f"{self.address} {why}")))
        self.end("key")

    def _too_slow(self) -> None:
        verb = "answer" if self.transport is None else "prove itself"
        self._give_up(f"did not {verb} within {self.net.config.proof_timeout:g} s")

    def _give_up(self, why: str) -> None:
        self.abort(PeerError(f"{self.address} {why}"))

    def _opened(self, proof: Hello) -> None:
        net, links = self.net, self._links
        self.release_quotas()
        if not self.dialled:
            self._prove()
        self.settle(None)
        self.transport.registerProducer(self, True)
        links.open[self.number] = self
        links.reads.pace(self)
        told = proof.has_log, proof.version < PROOF_VERSION
        net.emit(events.LinkOpened(self.number, self.peer, self.dialled, *told))
        links.heard(self)
        if not self.is_ended:  # from now on the two sides take turns
            self._ask_time(net.config.clock_interval / (1 if self.dialled else 2))

    # --- writing ----------------------------------------------------------------

    def send(self, said: Iterable[Frame]) -> bool:
        """See ``Links.send``. A slow peer costs one buffer and the last write."""
        is_large = self.write(*said) >= LARGE_WRITE_BYTES
        before, self._written_at = self._written_at, self.net.reactor.seconds()
        is_quick = self._written_at - before < WRITE_INTERVAL
        if (is_large or is_quick or self._is_full) and not self._owes_drained:
            self._owes_drained = True
            self.net.call_later(0 if is_large else WRITE_INTERVAL, self._tell_drained)
        return not self._owes_drained

    def write(self, *said: Frame) -> int:
        """Returns how many bytes that were."""
        data = b"".join(map(frames.encode_frame, said))
        self.transport.write(data)
        # Twisted would hand it to the kernel in its next turn, and until then other
        # threads and links come first. An error shows again in that turn.
        tcp = self.transport.transport
        if tcp.connected and not tcp.disconnecting:
            tcp.doWrite()
        return len(data)

    def pauseProducing(self) -> None:
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full = False
        self.net.call_later(0, self._tell_drained)

    def stopProducing(self) -> None:
        """``connectionLost`` follows."""

    def _tell_drained(self) -> None:
        if self._owes_drained and not self._is_full and not self.is_ended:
            self._owes_drained = False
            self.net.emit(events.Drained(self.number))

    # --- reading, and the end ---------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        if not self.is_ended:
            self.unread += data
        if not self.outcome.called:
            self._read_proof()
        self._links.reads.wants_turn(self)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        if not self.outcome.called:
            why = f"{self.address} hung up before the link was proven"
            self.abort(UnreachableError(why))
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
            self.net.report_dropped("frames.dropped", self.address, problem)
            self.end("error")
            return None
        match frame:
            case None:
                if self.closed.called:
                    self._finish(None)
            case Close(reason):  # nobody listens any more to what is on its way
                self._finish(reason, cut=self.tcp_info()[1] > 0)
            case Clock():
                self._read_clock(frame)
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

    def _finish(self, reason: str | None, *last: Close, cut: bool = False) -> None:
        """
        *cut* it, or close once all is written and the peer has agreed, within the
        grace. What the peer still sends is read and forgotten: closing a socket with
        unread bytes would destroy our *last* frame on its way.
        """

        def tell() -> None:
            if self._links.open.pop(self.number, None):
                self.net.emit(events.LinkEnded(self.number, reason))

        self.is_ended = True
        self.unread.clear()
        if cut or self.closed.called:
            self.abort()
        else:
            self.write(*last)
            self.set_timer(self.net.config.close_grace, self.abort)
            self.transport.resumeProducing()
            self.transport.unregisterProducer()
            self.transport.loseConnection()
        self.net.call_later(0, tell)  # after the frames of this turn

    # --- clocks -----------------------------------------------------------------

    def _ask_time(self, again_in: float) -> None:
        """
        The answer tells how far apart the two machines' clocks are, give or take half
        the round trip (Cristian, "Probabilistic clock synchronization", 1989). And as
        an idle link says nothing else, the question shows whether it is still there.
        """
        self._question = Clock(self._question.request_id + 1, self.net.wall_ms())
        self._asked_at = self.net.reactor.seconds()
        self.set_timer(again_in, self._ask_time, self.net.config.clock_interval)
        self.write(self._question)

    def _read_clock(self, frame: Clock) -> None:
        now, wall_ms = self.net.reactor.seconds(), self.net.wall_ms()
        # Once a second: who asks on and on, and reads nothing, would fill our memory.
        if not frame.is_response and now - self._answered_at >= 1:
            self._answered_at = now
            self.write(Clock(frame.request_id, wall_ms, is_response=True))
        elif frame.is_response and frame.request_id == self._question.request_id:
            took, self._asked_at = now - self._asked_at, -inf  # one answer counts
            was_set_by = abs((wall_ms - self._question.wall_ms) / 1000 - took)
            if took + was_set_by <= LONGEST_ROUND_TRIP:
                ahead_ms = frame.wall_ms - (wall_ms + self._question.wall_ms) / 2
                self.net.emit(ClockOffsetMeasured(self.peer, ahead_ms / 1000))


MAX_UNREAD = 16_384
"""While more bytes than these wait for their turn, TCP slows their sender down."""

MAX_COST_PER_TURN = 16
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
                self._net.call_later(0, self._take_turn)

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
            net.emit(came[0] if len(came) == 1 else events.FramesReceived(tuple(came)))
        if self._waiting:
            self._has_turn = True
            net.call_later(0, self._take_turn)
            return
        cost, self._cost = self._cost, 0
        # A wake-up that brought much, as when history comes, was worth it.
        if cost < MAX_COST_PER_TURN and self._rate > BUSY_RATE and not self._is_paused:
            self._pause_all(True)
            net.call_later(READ_PAUSE, self._pause_all, False)

    def _read_frames(self) -> list[events.FrameReceived]:
        came, enough = [], self._cost + MAX_COST_PER_TURN
        while self._waiting and self._cost < enough:
            link = next(iter(self._waiting))
            del self._waiting[link]
            frame = link.read() if link.has_more else None
            runs = frame.batches if isinstance(frame, frames.Batches) else ()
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


class LinkTLS(TLSMemoryBIOProtocol):
    """TLS under a ``Link``, with a bound on what comes before the proof."""

    wrappedProtocol: Link  # noqa: N815
    _received = 0

    def dataReceived(self, data: bytes) -> None:
        link = self.wrappedProtocol
        while data:
            # In pieces, for what follows the proof in one read does not count.
            size = COUNTED_AT_ONCE if link.cluster_key is None else len(data)
            piece, data = data[:size], data[size:]
            super().dataReceived(piece)  # type: ignore[no-untyped-call]
            if link.cluster_key is None:
                self._received += len(piece)
                if self._received > link.net.config.max_handshake_bytes:
                    return link.abort()


def make_tls_context(key: ed25519.Ed25519PrivateKey) -> SSL.Context:
    """TLS 1.3 only, a certificate of *key* shown, one Ed25519 certificate required."""
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "gossipchat")])
    unsigned = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        # Machines' clocks are wrong, and "this is my key" does not age.
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
    )
    context: Any = SSL.Context(SSL.TLS_METHOD)  # its stubs are older than it
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    context.use_certificate(unsigned.sign(key, None))
    context.use_privatekey(key)
    # A resumed session would skip the certificates, so there are none to resume.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_options(SSL.OP_NO_TICKET)
    # That nobody we know has signed a certificate, and its dates, are no problem here.
    context.set_verify(
        SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT,
        lambda tls, shown, problem, depth, ok: (
            depth == 0 and bool(certificate_key(shown))
        ),
    )
    return context  # type: ignore[no-any-return]


def certificate_key(shown: crypto.X509 | None) -> AuthorKey | None:
    """The 32 bytes of a certificate's Ed25519 key; None if it has another kind."""
    try:
        public = shown and shown.get_pubkey().to_cryptography_key()
    except (ValueError, TypeError, UnsupportedAlgorithm, crypto.Error):
        return None
    if not isinstance(public, ed25519.Ed25519PublicKey):
        return None
    return AuthorKey(public.public_bytes_raw())


def export_session_secret(connection: SSL.Connection) -> bytes:
    """32 bytes that only the two ends of this one connection know (RFC 8446, 7.5)."""
    return bytes(connection.export_keying_material(b"EXPERIMENTAL gossipchat link", 32))


def hello_mac(
    cluster_key: bytes,
    session_secret: bytes,
    sender: AuthorKey,
    receiver: AuthorKey,
    *,
    is_dialer: bool,
) -> bytes:
    """
    The proof that *sender*, who *dials* or was dialled, holds the cluster's *key*.

    It is bound to one TLS connection (by what ``exporter`` gave), to both identities
    and to the side that gives it, so it can be neither passed on nor sent back.
    """
    said = session_secret + sender + receiver + (b"\0" if is_dialer else b"\1")
    return hmac.digest(cluster_key, b"gossipchat link 1\0" + said, "sha256")
