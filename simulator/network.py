"""
What lies between machines: a network that delays, loses, cuts and rejects.

It carries anything, between places that are known by their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from simulator.scheduler import Scheduler

Route = tuple[str, str]


@dataclass(frozen=True, slots=True)
class NetworkConditions:
    """How the network is today."""

    latency: float = 0.0005
    """The shortest one-way delay, in seconds (the middle one with *spread*)."""
    jitter: float = 0.0005
    """Added to it: exponential, with this mean; packets overtake each other."""
    loss: float = 0.0
    """The share of packets that vanish, 0 to 1. Streams are not lost, only late."""
    duplication: float = 0.0
    """The share of packets that arrive twice."""
    spread: float = 0.0
    """Latency is up to this much more or less, evenly: ``2±1 ms``."""

    @property
    def slow_round_trip(self) -> float:
        """Seconds there and back, about the longest: sooner nobody can know better."""
        return 2 * (self.latency + self.spread + 4 * self.jitter)

    @classmethod
    def uniform(
        cls, latency: float, spread: float, loss: float = 0.0
    ) -> NetworkConditions:
        """*latency* ± *spread* seconds one way."""
        return cls(latency=latency, jitter=0.0, loss=loss, spread=spread)


class Network:
    """
    Whether and when something sent by one end reaches another.

    Streams (``connected``) and packets share the cuts; only packets are lost.
    """

    def __init__(
        self, scheduler: Scheduler, conditions: NetworkConditions | None = None
    ) -> None:
        self.scheduler = scheduler
        self.conditions = conditions or NetworkConditions()
        self._cuts: set[Route] = set()
        self._rejected: set[Route] = set()
        self._walls: set[Route] = set()
        self._lossy: dict[str, tuple[float, float]] = {}
        self.on_partition: Callable[[], None] = lambda: None
        """Called after each cut: links across it may break."""

    # --- what is wrong with it ------------------------------------------------

    def partition(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Nothing passes between the two sides any more, either way."""
        self._cuts.update(_both_ways(side, other))
        self.on_partition()

    def partition_one_way(self, source: str, target: str) -> None:
        """Nothing passes from *source* to *target* any more."""
        self._cuts.add((source, target))
        self.on_partition()

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """A firewall between the two: a cut, but whoever dials is refused at once."""
        ways = _both_ways(side, other)
        self._cuts.update(ways)
        self._rejected.update(ways)
        self.on_partition()

    def add_stateful_firewall(self, source: str, target: str) -> None:
        """
        A firewall that knows connections: neither packets nor new connections pass
        from *source* to *target*; what *target* opens works both ways.
        """
        self._walls.add((source, target))

    def set_packet_loss(self, place: str, inbound: float, outbound: float) -> None:
        """From now on *place* loses these shares of what it gets and sends."""
        self._lossy[place] = (inbound, outbound)

    def heal(self) -> None:
        """Undo all cuts and firewalls."""
        self._cuts.clear()
        self._rejected.clear()
        self._walls.clear()

    # --- questions ------------------------------------------------------------

    def is_reachable(self, source: str, target: str) -> bool:
        """Whether the way from *source* to *target* is open now."""
        return (source, target) not in self._cuts

    def can_connect(self, source: str, target: str) -> bool:
        """Whether *source* can open a connection to *target* now."""
        both_ways = self.is_reachable(source, target) and self.is_reachable(
            target, source
        )
        return both_ways and (source, target) not in self._walls

    def rejects(self, source: str, target: str) -> bool:
        """Whether a firewall refuses what *source* dials to *target*."""
        return (source, target) in self._rejected

    def delivers_packet(self, source: str, target: str) -> bool:
        """Whether one packet sent now arrives, drawn."""
        return (source, target) not in self._walls and self.delivers_segment(
            source, target
        )

    def delivers_segment(self, source: str, target: str) -> bool:
        """The same for a packet of a connection that stands: walls let it pass."""
        if self._cuts and not self.is_reachable(source, target):
            return False
        chance = self.scheduler.rng
        if chance.random() < self.conditions.loss:
            return False
        return not self._lossy or not (
            chance.random() < self._lossy.get(source, (0.0, 0.0))[1]
            or chance.random() < self._lossy.get(target, (0.0, 0.0))[0]
        )

    def sample_delay(self) -> float:
        """A one-way delay, drawn."""
        weather, chance = self.conditions, self.scheduler.rng
        delay = weather.latency
        if weather.spread:
            delay += 2 * weather.spread * chance.random() - weather.spread
        if weather.jitter:
            delay += chance.expovariate(1 / weather.jitter)
        return delay


def _both_ways(side: Iterable[str], other: Iterable[str]) -> set[Route]:
    others = list(other)
    there = {(one, two) for one in side for two in others}
    return there | {(two, one) for one, two in there}


# --- A machine of the simulated network, as its kernel sees it.
#
# One program runs on it, or none. It may be paused: then its timers are late, and what
# comes in waits in the kernel's buffers, of which that for datagrams is small.


UDP_BUFFER_BYTES = 212_992
"""Linux's default receive buffer of a UDP socket."""

MIN_DATAGRAM_COST = 832
"""Bytes of the buffer that a small datagram takes: about 256 fit."""

DATAGRAM_OVERHEAD = 640
"""What the kernel keeps beside a larger datagram's bytes."""


Reply = Callable[[object, int], None]
"""Called with the answer to a stream and its size in bytes."""


class Process:
    """What runs on a host; it ignores what it has no method of its own for."""

    reads_sockets_first = True
    """After a pause, whether it reads what came in before its late timers fire."""

    def datagram_received(self, source: Host, datagram: Any) -> None:
        """A datagram came."""

    def stream_received(self, source: Host, message: Any, reply: Reply) -> None:
        """Somebody opened a stream and said *message*; maybe ``reply``."""

    def resumed(self, gap: float) -> None:
        """The host was paused for *gap* seconds; its sockets are empty now."""


class Host:
    """One machine at a *place* of the network."""

    def __init__(self, network: Network, name: str) -> None:
        self.network = network
        self.name = name
        self.process: Process | None = None
        self.generation = 0
        """Which process this is: one more for each that ended."""
        self.is_up = True
        """Off the network, nothing that is sent here is answered, nor refused."""
        self.packets_sent = 0
        self.bytes_sent = 0
        """Of datagrams, without IP's and UDP's 28 bytes each."""
        self.stream_bytes = 0
        """Sent over streams, without TCP's own."""
        self.on_exit: Callable[[bool], None] = lambda off: None
        """Called when its process has ended; True: the whole machine went off."""
        self.downtimes: list[tuple[float, float]] = []
        """From when to when no process ran; what lasts is not among them yet."""
        self.paused = False
        self._still_since: float | None = None
        self._buffered = 0
        self._arrived: list[Callable[[], object]] = []
        self._late: list[Callable[[], object]] = []

    # --- its fate -------------------------------------------------------------

    def run(self, program: Process) -> None:
        """A new process begins."""
        if self.process is not None:
            self.kill()
        self._runs_again()
        self.process, self.is_up = program, True

    def kill(self) -> None:
        """The process is gone without a word; the kernel refuses who dials."""
        self._end(off=False)

    def power_off(self) -> None:
        """The whole machine is gone."""
        self._end(off=True)

    def _end(self, off: bool) -> None:
        self.process, self.paused, self.is_up = None, False, not off
        self.generation += 1
        self._stops_running()
        self._empty()
        self.on_exit(off)

    def pause(self) -> None:
        """The process does not run, but the kernel keeps its sockets."""
        if self.process is not None:
            self.paused = True
            self._stops_running()

    def resume(self) -> None:
        """It runs again."""
        if not self.paused or self.process is None:
            return
        woken: Callable[[], object] = partial(self.process.resumed, self._runs_again())
        late, arrived = self._late, self._arrived
        self._empty()
        if self.process.reads_sockets_first:
            things = [*arrived, woken, *late]
        else:
            things = [*late, *arrived, woken]
        self.paused = False
        life = self.generation
        for thing in things:
            if life == self.generation:
                thing()

    def was_stopped_since(self, since: float) -> bool:
        """Whether it did not run at some moment from *since* to now."""
        if self._still_since is not None:
            return True
        return bool(self.downtimes) and self.downtimes[-1][1] >= since

    def _stops_running(self) -> None:
        if self._still_since is None:
            self._still_since = self.network.scheduler.now

    def _runs_again(self) -> float:
        """For how long it has stood still."""
        now, since = self.network.scheduler.now, self._still_since
        if since is None:
            return 0.0
        self.downtimes.append((since, now))
        self._still_since = None
        return now - since

    def _empty(self) -> None:
        self._arrived, self._late, self._buffered = [], [], 0

    # --- its program's wishes -------------------------------------------------

    def call_later(self, delay: float, do: Callable[[], object]) -> None:
        """Call *do* in *delay* seconds; late while paused, never in another life."""
        life = self.generation

        def due() -> None:
            if life != self.generation:
                return
            if self.paused:
                self._late.append(do)
            else:
                do()

        self.network.scheduler.call_later(delay, due)

    def send(self, target: Host, datagram: object, size: int) -> None:
        """Let a datagram of *size* bytes travel: it arrives never, once or twice."""
        self.packets_sent += 1
        self.bytes_sent += size
        network, arrive = self.network, partial(target.receive, self, datagram, size)
        if network.delivers_packet(self.name, target.name):
            network.scheduler.call_later(network.sample_delay(), arrive)
            if network.scheduler.rng.random() < network.conditions.duplication:
                network.scheduler.call_later(network.sample_delay(), arrive)

    # --- what reaches it ------------------------------------------------------

    def receive(self, source: Host, datagram: object, size: int) -> None:
        """A datagram is here: read at once, or when there is room and time."""
        if self.process is None or not self.network.is_reachable(
            source.name, self.name
        ):
            return  # a cut takes what is on its way, too
        if not self.paused:
            self.process.datagram_received(source, datagram)
            return
        charge = max(MIN_DATAGRAM_COST, size + DATAGRAM_OVERHEAD)
        if self._buffered + charge <= UDP_BUFFER_BYTES:
            self._buffered += charge
            self._arrived.append(
                partial(self.process.datagram_received, source, datagram)
            )

    def call_when_running(self, do: Callable[[], None]) -> None:
        """Something came over a stream: *do* it now, or when the pause is over."""
        if self.paused:
            self._arrived.append(do)
        else:
            do()


class Traffic(NamedTuple):
    """What left several machines."""

    packets: int
    """Datagrams."""
    packet_bytes: int
    """In datagrams, without IP's and UDP's 28 bytes each."""
    stream_bytes: int
    """Over streams, questions and answers, without TCP's own."""
    link_bytes: int
    """In frames over links, without TLS's and TCP's own."""

    @classmethod
    def of(cls, hosts: Iterable[Host], link_bytes: int = 0) -> Traffic:
        """All that *hosts* have sent so far."""
        each = [(one.packets_sent, one.bytes_sent, one.stream_bytes) for one in hosts]
        packets, packet_bytes, stream_bytes = map(sum, zip(*each, strict=True))
        return cls(packets, packet_bytes, stream_bytes, link_bytes)

    def since(self, before: Traffic) -> Traffic:
        """What was sent after *before*."""
        return Traffic(*(now - then for now, then in zip(self, before, strict=True)))


# --- Streams between hosts: a dial, a question, an answer, as TCP carries them.
#
# What gets lost is sent again, later each time; a dead process refuses, a dead machine
# is silent, and a paused one accepts (its kernel does) and answers when it wakes.


SYN_RETRY_DELAY = 1.0
"""Seconds until a dial that got lost is repeated; twice that the next time."""

RETRANSMIT_DELAY = 0.2
"""The same for what is said over a stream that stands."""


class StreamError(Enum):
    """What a call brought, if it brought no answer."""

    REFUSED = "refused"
    TIMED_OUT = "timed out"
    CLOSED = "closed"


@dataclass
class StreamRequest:
    """
    One stream: *done* gets the answer to *message*, or an ``Outcome``, within *timeout*
    seconds, unless the caller dies before.
    """

    client: Host
    server: Host | None
    message: object
    size: int
    timeout: float
    callback: Callable[[object], None]

    def __post_init__(self) -> None:
        self._life: int | None = self.client.generation
        """Of the process that waits for the answer; None: it has it."""
        self.client.call_later(
            self.timeout, partial(self._settle, StreamError.TIMED_OUT)
        )
        if self.server is None:
            return
        self._far, network = self.server, self.client.network
        if network.rejects(self.client.name, self._far.name):
            delays = network.sample_delay() + network.sample_delay()
            network.scheduler.call_later(
                delays, partial(self._result, StreamError.REFUSED)
            )
        else:
            self._carry(self.client, SYN_RETRY_DELAY, self._knock)

    def _carry(self, source: Host, wait: float, land: Callable[[], None]) -> None:
        """One way, again and again until it gets through, while the caller waits."""
        if self._life != self.client.generation:
            return
        network = source.network
        target = self._far if source is self.client else self.client
        passes = (
            network.delivers_packet if land == self._knock else network.delivers_segment
        )
        if passes(source.name, target.name):
            network.scheduler.call_later(network.sample_delay(), land)
        else:
            network.scheduler.call_later(
                wait, partial(self._carry, source, 2 * wait, land)
            )

    def _knock(self) -> None:
        """Our opening is there: the kernel accepts, or refuses for nobody listens."""
        if self._far.process is not None:
            self._carry(self._far, SYN_RETRY_DELAY, self._accepted)
        elif self._far.is_up:
            self._carry(
                self._far, SYN_RETRY_DELAY, partial(self._result, StreamError.REFUSED)
            )

    def _accepted(self) -> None:
        if self._life is not None:
            self.client.stream_bytes += self.size
            self._carry(self.client, RETRANSMIT_DELAY, self._deliver)

    def _deliver(self) -> None:
        if (program := self._far.process) is not None:
            asked = partial(
                program.stream_received, self.client, self.message, self._reply
            )
            self._far.call_when_running(asked)
        elif self._far.is_up:
            self._reply(StreamError.CLOSED, 0)

    def _reply(self, answer: object, size: int) -> None:
        self._far.stream_bytes += size
        self._carry(self._far, RETRANSMIT_DELAY, partial(self._result, answer))

    def _result(self, answer: object) -> None:
        """It is here; a paused caller sees it when it wakes, a restarted one never."""
        self.client.call_when_running(partial(self._settle, answer))

    def _settle(self, answer: object) -> None:
        if self._life == self.client.generation:
            self._life = None
            self.callback(answer)
