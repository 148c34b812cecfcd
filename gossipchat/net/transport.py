"""
A node's network in one piece: one port, with packets, streams and links on it.

Whoever drives a node makes a ``Transport`` and uses nothing else of this folder. All
that comes in leaves it as events:

* a datagram: ``udp.Datagrams`` -> ``PacketReceived``;
* a TCP connection: ``tcp.FirstByte`` hands it to ``streams`` or to ``links``;
* memberlist's streams (push/pull, pings over TCP): ``streams`` -> ``StreamReceived``;
* links, which carry logs: ``links`` -> ``LinkOpened``, ``FrameReceived`` and so on.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IListeningPort
from twisted.internet.task import deferLater

from gossipchat.errors import UsageError
from gossipchat.net.config import NetConfig
from gossipchat.net.connections import NetContext, TransportEvent
from gossipchat.net.link_tls import OPEN_KEY
from gossipchat.net.links import Links
from gossipchat.net.streams import Streams
from gossipchat.net.tcp import PortFactory, bind_both
from gossipchat.net.udp import Datagrams
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import Frame
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import Message
from gossipchat.wire.packets import Packets

DEFAULTS = NetConfig()


def wall_ms() -> int:
    """The machine's clock, in milliseconds since 1970 UTC."""
    return time.time_ns() // 1_000_000


class Transport:
    """
    Everything a node sends and receives over the network.

    Args:
        reactor: a real one (TCP, readers, clock, thread pool).
        key: this node's identity; its TLS certificate is made of it.
        keyring: the cluster's keys, shared with whoever changes them (who then calls
            :meth:`keys_changed`); None: the cluster is open.
        label: the cluster's label; empty: none.
        told: takes each event. Each comes in a turn of the reactor of its own, never
            from inside a call to the transport, and none after :meth:`stop`.
        name: what this node calls itself in its proofs; may be set later, until the
            first link.
        wall_ms: the machine's clock, in milliseconds since 1970 UTC.
        has_log: whether this node keeps what people say; links tell it.
    """

    def __init__(
        self,
        reactor: Any,
        key: Ed25519PrivateKey,
        keyring: KeyRing | None,
        label: bytes,
        told: Callable[[TransportEvent], None],
        config: NetConfig = DEFAULTS,
        name: NodeName | None = None,
        wall_ms: Callable[[], int] = wall_ms,
        has_log: bool = True,
    ) -> None:
        self._net = net = NetContext(reactor, config, told, wall_ms)
        self.counters = net.counters
        """What came and went, by kind; only ever grows."""
        self._keyring = keyring
        self._packets = Packets(keyring, label, compress=False)
        self._streams = Streams(net, keyring, label)
        self._links = Links(net, key, name or NodeName(""), has_log)
        self._listening: IListeningPort | None = None
        self._datagrams: Datagrams | None = None
        self._stopped: Deferred[None] | None = None
        self.keys_changed()

    @property
    def name(self) -> NodeName:
        """What this node calls itself in its proofs."""
        return self._links.name

    @name.setter
    def name(self, name: NodeName) -> None:
        self._links.name = name

    def start(self, address: Address) -> Address:
        """
        Bind UDP and TCP to *address* (port 0: any that is free for both).

        Returns the address really bound, from when on all is open. Raises UsageError
        with the remedy when it can't be bound; then nothing is open.
        """
        if self._listening is not None or self._stopped is not None:
            raise UsageError("a transport is started once")
        net = self._net
        callers = PortFactory(net, self._links.accept, self._streams.accept)
        self._listening, udp, bound = bind_both(
            net.reactor, callers, address, net.config
        )
        self._datagrams = Datagrams(net, self._packets, udp)
        return bound

    def stop(self, reason: str = "leaving") -> Deferred[None]:
        """
        End all links with CLOSE(*reason*), cut the rest, free the port.

        Fires when the port is free and no connection is left, which takes
        ``close_grace`` at most. Nothing is told from now on; streams that we opened
        fail. A second call fires with the first.
        """
        if self._stopped is None:
            self._stopped = Deferred.fromCoroutine(self._stop(reason))
            return self._stopped
        again: Deferred[None] = Deferred()
        self._stopped.chainDeferred(again)
        return again

    async def _stop(self, reason: str) -> None:
        if self._datagrams is not None:
            self._datagrams.stop()
        listening = self._listening
        closed = maybeDeferred(listening.stopListening) if listening else None
        self._streams.stop()
        self._links.stop(reason)
        net = self._net
        net.unproven.abort_all()
        gone = net.connections.when_gone()
        grace = net.reactor.callLater(net.config.close_grace, net.connections.abort_all)
        await gone
        if grace.active():
            grace.cancel()
        net.calls.stop()
        if closed is not None:
            await closed
        await deferLater(net.reactor, 0)

    # --- packets ----------------------------------------------------------------

    @property
    def packet_budget(self) -> int:
        """Bytes for the parts of one packet (``wire.packets.Packets.budget``)."""
        return self._packets.budget

    def send_packet(
        self, to: Address, parts: Sequence[bytes], crc: bool = False
    ) -> None:
        """Send *parts* as one datagram; whether it arrives is nobody's promise."""
        if self._datagrams is not None:
            self._datagrams.send(to, parts, crc)

    def drain_udp(self) -> None:
        """
        Hand over every datagram that has arrived by now, before this returns: the
        one case in which events come from inside a call.
        """
        if self._datagrams is not None:
            self._datagrams.drain()

    # --- streams ----------------------------------------------------------------

    def open_stream(
        self, to: Address, message: Message, timeout: float
    ) -> Deferred[Message]:
        """
        Dial *to*, send *message* (Ping or PushPull), fire with the one answer.

        Fails within *timeout* seconds with PeerError (an Err's words, nonsense), or
        its kind Unreachable, whose ``refused`` tells that nothing listens there.
        """
        return self._streams.ask(to, message, timeout)

    def answer_stream(self, stream: int, message: Message) -> None:
        """Send *message* on *stream* while its ``StreamReceived`` is being handled."""
        self._streams.answer(stream, message)

    # --- links ------------------------------------------------------------------

    @property
    def links(self) -> int:
        """Links that are open."""
        return len(self._links)

    def dial(self, peer: AuthorKey, address: Address) -> None:
        """
        Open a link to *peer*: exactly one ``LinkOpened`` or ``DialFailed``.

        While a dial to it is under way there is none for this one.
        """
        self._links.dial(peer, address)

    def prove(self, peer: AuthorKey, address: Address) -> Deferred[None]:
        """
        Fires when whoever is at *address* has proven to be *peer*, and to hold the
        cluster key; fails with PeerError. The link that is open then is like any
        other: ``LinkOpened`` follows.
        """
        return self._links.prove(peer, address)

    def send_frames(self, link: int, frames: Iterable[Frame]) -> bool:
        """
        Write *frames* to the link. True: there is room for more; else ``Drained``
        follows (once for all of several), unless the link is gone.
        """
        return self._links.send_frames(link, frames)

    def end_link(self, link: int, reason: str) -> None:
        """Send CLOSE(*reason*), then close. No ``LinkEnded`` follows."""
        self._links.end_link(link, reason)

    def keys_changed(self) -> None:
        """The key ring is another: end the links that were proven by a key gone."""
        keyring = self._keyring
        self._links.change_keys((OPEN_KEY,) if keyring is None else keyring.keys)
