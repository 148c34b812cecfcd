"""Dial and accept links, and enforce the limits that all of them share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Any

from OpenSSL import SSL
from twisted.python.failure import Failure

from gossipchat.base.errors import PeerError
from gossipchat.base.memory import MemoryCap
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.member.net import delivery
from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.member.net.delivery import DeliveryState
from gossipchat.cluster.member.net.links.handshake import (
    cluster_keys,
    make_link_context,
)
from gossipchat.cluster.member.net.links.link import Link
from gossipchat.cluster.member.net.links.scheduler import (
    MAX_UNREAD_BYTES,
    ReadScheduler,
)
from gossipchat.cluster.membership.events import IdentityChecked
from gossipchat.cluster.replication import events
from gossipchat.cluster.wire.frames import Frame

MAX_ROUTED_BACKLOG = 65_536
"""Bytes of routing frames that may be added to one link's write buffer once it is full.
The allowance lets pings through while history is being transferred."""

MAX_TOTAL_ROUTED_BACKLOG = 1 << 20
"""Like ``MAX_ROUTED_BACKLOG``, but for all links together. It is well below
``max_link_buffer_bytes``, so that packets are dropped before any link is closed."""


class LinkManager:
    """
    Open, accept and close links, and emit events about them.

    Attributes:
        open: The authenticated links, by link number. Events and effects refer to a
            link by its number.
        transfers: The manager that takes over an incoming transfer connection, or None
            if the node does not transfer files.
    """

    is_for_transfers = False

    def __init__(self, net: NetContext, parent: LinkManager | None = None) -> None:
        self.net = net
        self.numbers: Iterator[int] = parent.numbers if parent else count(1)
        self.transfers: LinkManager | None = None
        self.open: dict[int, Link] = {}
        self.scheduler = ReadScheduler(net, self.open.values(), self.emit)
        self.request_turn: Callable[[Link], None] = self.scheduler.request_turn
        self.routed_backlog: Counter[Link] = Counter()
        self.buffers = MemoryCap[Link]("link_buffers", net.config.max_link_buffer_bytes)
        self._dials: dict[AuthorKey, Link] = {}
        self._awaiting_acks: dict[Link, None] = {}
        self.tls: SSL.Context = (
            parent.tls if parent else make_link_context(net.identity)
        )

    def emit(self, event: events.Event) -> None:
        """Report an event about a link."""
        self.net.emit(event)

    def add(self, link: Link) -> None:
        """Start reading from a link whose peer has been authenticated."""
        self.open[link.number] = link
        self.scheduler.update_flow_control(link)

    def accept(self, source: Address) -> Any:
        """Return the protocol for an incoming connection that starts with TLS."""
        link = Link(self, source, expected_peer=None)
        link.outcome.addErrback(link.report_failure, "links.refused")
        self.net.connection_quota.acquire(link)
        self.net.handshake_quota.acquire(link)
        return link.buildProtocol()

    def dial(self, peer: AuthorKey, address: Address) -> None:
        """
        Open a link to a member, and emit either ``LinkOpened`` or ``DialFailed``.

        This does nothing if the member is already being dialed.
        """
        if peer in self._dials:
            return
        link = Link(self, address, expected_peer=peer)
        self._dials[peer] = link
        link.outcome.addBoth(self._dial_finished, peer)
        link.dial()

    def dial_seed(self, address: Address) -> None:
        """
        Open a link to a seed address, without knowing which node will answer.

        The outcome is emitted as ``SeedReached`` or ``SeedNotReached``.
        """

        def report(failure: Failure) -> None:
            reason = str(failure.value)
            self.net.emit(
                events.SeedNotReached(
                    address=address, reason=reason, is_local=link.handshake.is_to_self
                )
            )

        link = Link(self, address, expected_peer=None, is_seed=True)
        link.outcome.addErrback(report)
        link.dial()

    def trust(self, number: int) -> None:
        """
        Exempt a verified team member's link from the limits on unauthenticated peers.
        """
        link = self.open.get(number)
        if link is not None:
            link.trust()

    def check_key(self, peer: AuthorKey, address: Address) -> None:
        """
        Check that the node at an address has the given identity and the cluster key.

        The result is emitted as ``IdentityChecked``. A successful check leaves an
        ordinary link open, so ``LinkOpened`` follows.
        """

        def report(failure: Failure | None) -> None:
            found = failure is None
            self.net.emit(IdentityChecked(key=peer, address=address, found=found))

        link = Link(self, address, expected_peer=peer)
        link.outcome.addBoth(report)
        link.dial()

    def send(self, number: int, frames: Iterable[Frame]) -> bool:
        """
        Write frames to a link.

        Returns:
            True if the link is ready for more. Otherwise the caller should wait for a
            ``Drained`` event, which is emitted once, however many calls returned False.
            No event is emitted if the link has ended.
        """
        link = self.open.get(number)
        if link is None or link.is_ended:
            return False
        self.watch_delivery(link)
        return link.send(frames)

    def send_if_room(self, number: int, frame: Frame) -> None:
        """Write a frame immediately, or drop it if too much data is already queued."""
        link = self.open.get(number)
        if link is None or link.is_ended:
            return
        backlog = self.routed_backlog
        if link.is_buffer_full and (
            backlog[link] >= MAX_ROUTED_BACKLOG
            or backlog.total() >= MAX_TOTAL_ROUTED_BACKLOG
        ):
            self.net.counters["routed_frames.dropped"] += 1
            return
        self.watch_delivery(link)
        size = link.write(frame)
        self.net.counters["routed_frames.sent"] += 1
        self.net.counters["routed_bytes.sent"] += size
        if link.is_buffer_full:
            backlog[link] += size

    def end(self, number: int, reason: str | None) -> None:
        """Close a link as ``Link.end`` does, without emitting ``LinkEnded``."""
        link = self.open.pop(number, None)
        if link is not None:
            link.end(reason)

    def charge_buffers(self, link: Link) -> None:
        """
        Count a link's buffers toward the memory limit that all links share.

        Beyond the limit, the links with the largest buffers are closed as overloaded.
        """
        size = len(link.unread) + link.unsent_bytes
        # An untrusted link has a quota of its own, so that it cannot displace others.
        if size <= MAX_UNREAD_BYTES or link.is_ended or not link.is_trusted:
            self.buffers.release(link)
            return
        self.buffers.charge(link, size)
        for largest in self.buffers.evict_largest():
            largest.end("overloaded")

    def keys_changed(self) -> None:
        """Close the links that were authenticated with a key that has been removed."""
        for link in list(self.open.values()):
            if link.cluster_key not in cluster_keys(self.net):
                link.end("key")
        if self.transfers is not None:
            self.transfers.keys_changed()

    def cancel_redundant_dial(self, link: Link) -> None:
        """
        Cancel an unanswered dial to a peer if an existing link to that peer works.

        Call this after receiving a frame on the link. The frame proves that the link
        works inbound, and timely acknowledgments show that it works outbound.
        """
        dial = self._dials.get(link.peer)
        if dial is None or dial.transport is not None:
            return
        if not link.monitor.is_stalled:
            dial.abort(PeerError(f"there is already a working link to {dial.address}"))

    def watch_delivery(self, link: Link) -> None:
        """Check a link regularly until the peer has acknowledged all of its data."""
        if not self._awaiting_acks:
            self.net.call_later(delivery.CHECK_INTERVAL, self._check_deliveries)
        self._awaiting_acks[link] = None

    def _dial_finished(self, failure: Failure | None, peer: AuthorKey) -> None:
        link = self._dials.pop(peer)
        if failure is not None:
            reason = str(failure.value)
            self.emit(
                events.DialFailed(peer=peer, reason=reason, fault=link.handshake.fault)
            )

    def _check_deliveries(self) -> None:
        """
        Emit ``LinkSilent`` for each link whose peer has stopped acknowledging data.

        TCP backs off exponentially during a partition, so after the partition heals, a
        link can stay stalled for as long as the partition lasted. The event lets
        replication open a new link instead of waiting.
        """
        links = self._awaiting_acks
        self._awaiting_acks = {}
        for link in links:
            state = link.monitor.check()
            if state is DeliveryState.COMPLETE or link.is_ended:
                continue
            if state is DeliveryState.TIMED_OUT:
                link.time_out()
                continue
            self.watch_delivery(link)
            if state is DeliveryState.SILENT:
                self.net.emit(events.LinkSilent(link=link.number))
