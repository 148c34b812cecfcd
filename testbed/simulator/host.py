"""
A simulated host and the parts of its kernel that matter for failure detection.

A host runs at most one process, which can be killed or paused. While the process is
paused, its timers are delayed and incoming data waits in the kernel's buffers. The UDP
buffer is small, so a long pause loses datagrams. New connections wait in the accept
queue, even if the client gives up on them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from testbed.simulator.network import Network

UDP_BUFFER_BYTES = 212_992
"""Default size of a UDP socket's receive buffer on Linux."""

MIN_DATAGRAM_COST = 832
"""Bytes of buffer space that even a small datagram uses, so at most 256 fit."""

DATAGRAM_OVERHEAD = 640
"""Bytes of buffer space that a larger datagram uses in addition to its payload."""

ACCEPT_BACKLOG = 1024
"""Length of the accept queue, as in ``gossipchat.cluster.member.net.transport``."""

Reply = Callable[[object, int], None]
"""A callback that takes the response to a stream request and its size in bytes."""

Callback = Callable[[], object]


def buffer_space(size: int) -> int:
    """Return the bytes of a socket's buffer that a datagram of this size takes up."""
    return max(MIN_DATAGRAM_COST, size + DATAGRAM_OVERHEAD)


class Process:
    """Base class for the program on a host. By default it ignores all input."""

    reads_sockets_first = True
    """Whether buffered input is handled before overdue timers after a pause."""

    def datagram_received(self, source: Host, datagram: Any) -> None:
        """Handle an incoming datagram."""

    def stream_received(self, source: Host, message: Any, reply: Reply) -> None:
        """Handle the request on an incoming stream, and optionally reply to it."""

    def resumed(self, gap: float) -> None:
        """
        Handle the end of a pause that lasted ``gap`` seconds.

        This is called after all buffered input has been delivered.
        """


class Host:
    """
    A host on the simulated network.

    Attributes:
        name: The hostname by which the network identifies this host.
        process: The current process, or None if no process is running.
        generation: Incremented whenever the process exits, which cancels its timers.
        is_up: False if the host is powered off, so that it cannot even refuse a
            connection.
        paused: Whether the process is paused.
        backlog: The maximum number of connections in the accept queue.
        queued_connections: The connections that are waiting for the process to resume.
        on_exit: Called when the process exits, with True if the host lost power.
        downtimes: The start and end times of past periods in which the process was
            paused or dead. An ongoing period is not included.
        packets_sent: The number of datagrams sent.
        bytes_sent: The bytes sent in datagrams, excluding IP and UDP headers.
        stream_bytes: The bytes sent over streams, excluding TCP overhead.
    """

    def __init__(self, network: Network, name: str) -> None:
        self.network = network
        self.name = name
        self.process: Process | None = None
        self.generation = 0
        self.is_up = True
        self.paused = False
        self.backlog = ACCEPT_BACKLOG
        self.queued_connections = 0
        self.on_exit: Callable[[bool], None] = lambda powered_off: None
        self.downtimes: list[tuple[float, float]] = []
        self.packets_sent = 0
        self.bytes_sent = 0
        self.stream_bytes = 0
        self._stopped_at: float | None = None
        self._udp_buffer_used = 0
        self._buffered_input: list[Callback] = []
        self._overdue_timers: list[Callback] = []

    # --- Process lifecycle ------------------------------------------------------------

    def run(self, process: Process) -> None:
        """Start a process, after killing the current one if there is one."""
        if self.process is not None:
            self.kill()
        self._end_downtime()
        self.process = process
        self.is_up = True

    def kill(self) -> None:
        """Kill the process. The kernel keeps running and refuses new connections."""
        self._exit(powered_off=False)

    def power_off(self) -> None:
        """Turn the host off, so that it no longer responds to anything."""
        self._exit(powered_off=True)

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP does. Its sockets stay open."""
        if self.process is not None:
            self.paused = True
            self._start_downtime()

    def resume(self) -> None:
        """Resume a paused process, delivering its buffered input and overdue timers."""
        if not self.paused or self.process is None:
            return
        gap = self._end_downtime()
        notify_resumed: Callback = partial(self.process.resumed, gap)
        inputs = [*self._buffered_input, notify_resumed]
        if self.process.reads_sockets_first:
            callbacks = inputs + self._overdue_timers
        else:
            callbacks = self._overdue_timers + inputs
        self._clear_backlog()
        self.paused = False

        generation = self.generation
        for callback in callbacks:
            if generation == self.generation:
                callback()

    @property
    def paused_for(self) -> float:
        """The seconds for which the process has been paused, or 0 if it is not."""
        if not self.paused or self._stopped_at is None:
            return 0.0
        return self.network.scheduler.now - self._stopped_at

    def was_stopped_since(self, since: float) -> bool:
        """Return whether the process has been paused or dead since the given time."""
        if self._stopped_at is not None:
            return True
        if not self.downtimes:
            return False
        _, restarted_at = self.downtimes[-1]
        return restarted_at >= since

    def _exit(self, *, powered_off: bool) -> None:
        self.process = None
        self.paused = False
        self.is_up = not powered_off
        self.generation += 1
        self._start_downtime()
        self._clear_backlog()
        self.on_exit(powered_off)

    def _start_downtime(self) -> None:
        if self._stopped_at is None:
            self._stopped_at = self.network.scheduler.now

    def _end_downtime(self) -> float:
        """Record that a process is running again, and return the downtime's length."""
        stopped_at = self._stopped_at
        if stopped_at is None:
            return 0.0
        now = self.network.scheduler.now
        self.downtimes.append((stopped_at, now))
        self._stopped_at = None
        return now - stopped_at

    def _clear_backlog(self) -> None:
        self._buffered_input = []
        self._overdue_timers = []
        self._udp_buffer_used = 0
        self.queued_connections = 0

    # --- Timers and I/O ---------------------------------------------------------------

    def call_later(self, delay: float, callback: Callback) -> None:
        """Start a timer. A pause delays it, and it is canceled if the process exits."""
        generation = self.generation

        def fire() -> None:
            if generation != self.generation:
                return
            if self.paused:
                self._overdue_timers.append(callback)
            else:
                callback()

        self.network.scheduler.call_later(delay, fire)

    def accept_connection(self) -> bool:
        """Return whether the kernel accepts a connection for the current process."""
        if not self.paused:
            return True
        if self.queued_connections >= self.backlog:
            return False
        self.queued_connections += 1
        return True

    def call_when_running(self, callback: Callback) -> None:
        """Handle TCP input immediately, or buffer it if the process is paused."""
        if self.paused:
            self._buffered_input.append(callback)
        else:
            callback()

    def send(self, target: Host, datagram: object, size: int) -> None:
        """Send a datagram of ``size`` bytes, which may be lost or duplicated."""
        self.packets_sent += 1
        self.bytes_sent += size
        network = self.network
        if self.name in network.without_udp or target.name in network.without_udp:
            return
        if not network.delivers_packet(self.name, target.name):
            return
        arrive = partial(target.receive, self, datagram, size)
        route = (self.name, target.name)
        queueing = 0.0
        bottleneck = network.bottlenecks.get(self.name)
        if bottleneck is not None:
            if bottleneck.is_full(network.scheduler.now):
                return
            queueing = bottleneck.enqueue(size, network.scheduler.now)
        network.scheduler.call_later(queueing + network.sample_delay(*route), arrive)
        if network.scheduler.rng.random() < network.conditions.duplication:
            network.scheduler.call_later(network.sample_delay(*route), arrive)

    def receive(self, source: Host, datagram: object, size: int) -> None:
        """Pass a datagram to the process, or try to buffer it during a pause."""
        if self.process is None:
            return
        if not self.network.is_reachable(source.name, self.name):
            # A partition also drops the datagrams that were in flight when it began.
            return
        if not self.paused:
            self.process.datagram_received(source, datagram)
            return
        cost = buffer_space(size)
        if self._udp_buffer_used + cost <= UDP_BUFFER_BYTES:
            self._udp_buffer_used += cost
            deliver = partial(self.process.datagram_received, source, datagram)
            self._buffered_input.append(deliver)


class Traffic(NamedTuple):
    """The total traffic sent by a group of hosts."""

    packets: int
    """Number of datagrams."""
    packet_bytes: int
    """Bytes in datagrams, excluding the 28 bytes of IP and UDP headers on each."""
    stream_bytes: int
    """Bytes in stream requests and responses, excluding TCP overhead."""
    link_bytes: int
    """Bytes in frames sent over links, excluding TLS and TCP overhead."""

    @classmethod
    def of(cls, hosts: Iterable[Host], link_bytes: int = 0) -> Traffic:
        """Add up the traffic that the given hosts have sent so far."""
        hosts = list(hosts)
        return cls(
            packets=sum(host.packets_sent for host in hosts),
            packet_bytes=sum(host.bytes_sent for host in hosts),
            stream_bytes=sum(host.stream_bytes for host in hosts),
            link_bytes=link_bytes,
        )

    def since(self, before: Traffic) -> Traffic:
        """Return the traffic that was sent after an earlier measurement."""
        return Traffic(
            packets=self.packets - before.packets,
            packet_bytes=self.packet_bytes - before.packet_bytes,
            stream_bytes=self.stream_bytes - before.stream_bytes,
            link_bytes=self.link_bytes - before.link_bytes,
        )
