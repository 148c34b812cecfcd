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

from tests.sim.heap import Heap

Way = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Weather:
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
    def even(cls, latency: float, spread: float, loss: float = 0.0) -> Weather:
        """*latency* ± *spread* seconds one way."""
        return cls(latency=latency, jitter=0.0, loss=loss, spread=spread)


class Network:
    """
    Whether and when something sent by one end reaches another.

    Streams (``connected``) and packets share the cuts; only packets are lost.
    """

    def __init__(self, heap: Heap, weather: Weather | None = None) -> None:
        self.heap = heap
        self.weather = weather or Weather()
        self._cuts: set[Way] = set()
        self._rejected: set[Way] = set()
        self._walls: set[Way] = set()
        self._lossy: dict[str, tuple[float, float]] = {}
        self.on_cut: Callable[[], None] = lambda: None
        """Called after each cut: links across it may break."""

    # --- what is wrong with it ------------------------------------------------

    def cut(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Nothing passes between the two sides any more, either way."""
        self._cuts.update(_both_ways(side, other))
        self.on_cut()

    def cut_one_way(self, source: str, target: str) -> None:
        """Nothing passes from *source* to *target* any more."""
        self._cuts.add((source, target))
        self.on_cut()

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """A firewall between the two: a cut, but whoever dials is refused at once."""
        ways = _both_ways(side, other)
        self._cuts.update(ways)
        self._rejected.update(ways)
        self.on_cut()

    def wall(self, source: str, target: str) -> None:
        """
        A firewall that knows connections: neither packets nor new connections pass
        from *source* to *target*; what *target* opens works both ways.
        """
        self._walls.add((source, target))

    def lose(self, place: str, inbound: float, outbound: float) -> None:
        """From now on *place* loses these shares of what it gets and sends."""
        self._lossy[place] = (inbound, outbound)

    def heal(self) -> None:
        """Undo all cuts and firewalls."""
        self._cuts.clear()
        self._rejected.clear()
        self._walls.clear()

    # --- questions ------------------------------------------------------------

    def passes(self, source: str, target: str) -> bool:
        """Whether the way from *source* to *target* is open now."""
        return (source, target) not in self._cuts

    def may_open(self, source: str, target: str) -> bool:
        """Whether *source* can open a connection to *target* now."""
        both_ways = self.passes(source, target) and self.passes(target, source)
        return both_ways and (source, target) not in self._walls

    def rejects(self, source: str, target: str) -> bool:
        """Whether a firewall refuses what *source* dials to *target*."""
        return (source, target) in self._rejected

    def gets_through(self, source: str, target: str) -> bool:
        """Whether one packet sent now arrives, drawn."""
        return (source, target) not in self._walls and self.carries(source, target)

    def carries(self, source: str, target: str) -> bool:
        """The same for a packet of a connection that stands: walls let it pass."""
        if self._cuts and not self.passes(source, target):
            return False
        chance = self.heap.chance
        if chance.random() < self.weather.loss:
            return False
        return not self._lossy or not (
            chance.random() < self._lossy.get(source, (0.0, 0.0))[1]
            or chance.random() < self._lossy.get(target, (0.0, 0.0))[0]
        )

    def delay(self) -> float:
        """A one-way delay, drawn."""
        weather, chance = self.weather, self.heap.chance
        delay = weather.latency
        if weather.spread:
            delay += 2 * weather.spread * chance.random() - weather.spread
        if weather.jitter:
            delay += chance.expovariate(1 / weather.jitter)
        return delay


def _both_ways(side: Iterable[str], other: Iterable[str]) -> set[Way]:
    others = list(other)
    there = {(one, two) for one in side for two in others}
    return there | {(two, one) for one, two in there}


# --- A machine of the simulated network, as its kernel sees it.
#
# One program runs on it, or none. It may be paused: then its timers are late, and what
# comes in waits in the kernel's buffers, of which that for datagrams is small.


BUFFER_BYTES = 212_992
"""Linux's default receive buffer of a UDP socket."""

LEAST_CHARGE = 832
"""Bytes of the buffer that a small datagram takes: about 256 fit."""

HEADERS = 640
"""What the kernel keeps beside a larger datagram's bytes."""


Reply = Callable[[object, int], None]
"""Called with the answer to a stream and its size in bytes."""


class Program:
    """What runs on a host; it ignores what it has no method of its own for."""

    sockets_first = True
    """After a pause, whether it reads what came in before its late timers fire."""

    def read(self, source: Host, datagram: Any) -> None:
        """A datagram came."""

    def asked(self, source: Host, message: Any, reply: Reply) -> None:
        """Somebody opened a stream and said *message*; maybe ``reply``."""

    def resumed(self, gap: float) -> None:
        """The host was paused for *gap* seconds; its sockets are empty now."""


class Host:
    """One machine at a *place* of the network."""

    def __init__(self, network: Network, place: str) -> None:
        self.network = network
        self.place = place
        self.program: Program | None = None
        self.life = 0
        """Which process this is: one more for each that ended."""
        self.up = True
        """Off the network, nothing that is sent here is answered, nor refused."""
        self.packets_sent = 0
        self.bytes_sent = 0
        """Of datagrams, without IP's and UDP's 28 bytes each."""
        self.stream_bytes = 0
        """Sent over streams, without TCP's own."""
        self.on_end: Callable[[bool], None] = lambda off: None
        """Called when its process has ended; True: the whole machine went off."""
        self.stills: list[tuple[float, float]] = []
        """From when to when no process ran; what lasts is not among them yet."""
        self.paused = False
        self._still_since: float | None = None
        self._buffered = 0
        self._arrived: list[Callable[[], object]] = []
        self._late: list[Callable[[], object]] = []

    # --- its fate -------------------------------------------------------------

    def run(self, program: Program) -> None:
        """A new process begins."""
        if self.program is not None:
            self.kill()
        self._runs_again()
        self.program, self.up = program, True

    def kill(self) -> None:
        """The process is gone without a word; the kernel refuses who dials."""
        self._end(off=False)

    def vanish(self) -> None:
        """The whole machine is gone."""
        self._end(off=True)

    def _end(self, off: bool) -> None:
        self.program, self.paused, self.up = None, False, not off
        self.life += 1
        self._stops_running()
        self._empty()
        self.on_end(off)

    def pause(self) -> None:
        """The process does not run, but the kernel keeps its sockets."""
        if self.program is not None:
            self.paused = True
            self._stops_running()

    def resume(self) -> None:
        """It runs again."""
        if not self.paused or self.program is None:
            return
        woken: Callable[[], object] = partial(self.program.resumed, self._runs_again())
        late, arrived = self._late, self._arrived
        self._empty()
        if self.program.sockets_first:
            things = [*arrived, woken, *late]
        else:
            things = [*late, *arrived, woken]
        self.paused = False
        life = self.life
        for thing in things:
            if life == self.life:
                thing()

    def stood_still(self, since: float) -> bool:
        """Whether it did not run at some moment from *since* to now."""
        if self._still_since is not None:
            return True
        return bool(self.stills) and self.stills[-1][1] >= since

    def _stops_running(self) -> None:
        if self._still_since is None:
            self._still_since = self.network.heap.now

    def _runs_again(self) -> float:
        """For how long it has stood still."""
        now, since = self.network.heap.now, self._still_since
        if since is None:
            return 0.0
        self.stills.append((since, now))
        self._still_since = None
        return now - since

    def _empty(self) -> None:
        self._arrived, self._late, self._buffered = [], [], 0

    # --- its program's wishes -------------------------------------------------

    def after(self, delay: float, do: Callable[[], object]) -> None:
        """Call *do* in *delay* seconds; late while paused, never in another life."""
        life = self.life

        def due() -> None:
            if life != self.life:
                return
            if self.paused:
                self._late.append(do)
            else:
                do()

        self.network.heap.after(delay, due)

    def send(self, target: Host, datagram: object, size: int) -> None:
        """Let a datagram of *size* bytes travel: it arrives never, once or twice."""
        self.packets_sent += 1
        self.bytes_sent += size
        network, arrive = self.network, partial(target.receive, self, datagram, size)
        if network.gets_through(self.place, target.place):
            network.heap.after(network.delay(), arrive)
            if network.heap.chance.random() < network.weather.duplication:
                network.heap.after(network.delay(), arrive)

    # --- what reaches it ------------------------------------------------------

    def receive(self, source: Host, datagram: object, size: int) -> None:
        """A datagram is here: read at once, or when there is room and time."""
        if self.program is None or not self.network.passes(source.place, self.place):
            return  # a cut takes what is on its way, too
        if not self.paused:
            self.program.read(source, datagram)
            return
        charge = max(LEAST_CHARGE, size + HEADERS)
        if self._buffered + charge <= BUFFER_BYTES:
            self._buffered += charge
            self._arrived.append(partial(self.program.read, source, datagram))

    def when_awake(self, do: Callable[[], None]) -> None:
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


DIAL_AGAIN = 1.0
"""Seconds until a dial that got lost is repeated; twice that the next time."""

SAY_AGAIN = 0.2
"""The same for what is said over a stream that stands."""


class Outcome(Enum):
    """What a call brought, if it brought no answer."""

    REFUSED = "refused"
    SILENT = "timed out"
    CLOSED = "closed"


@dataclass
class Call:
    """
    One stream: *done* gets the answer to *message*, or an ``Outcome``, within *timeout*
    seconds, unless the caller dies before.
    """

    caller: Host
    called: Host | None
    message: object
    size: int
    timeout: float
    done: Callable[[object], None]

    def __post_init__(self) -> None:
        self._life: int | None = self.caller.life
        """Of the process that waits for the answer; None: it has it."""
        self.caller.after(self.timeout, partial(self._settle, Outcome.SILENT))
        if self.called is None:
            return
        self._far, network = self.called, self.caller.network
        if network.rejects(self.caller.place, self._far.place):
            delays = network.delay() + network.delay()
            network.heap.after(delays, partial(self._result, Outcome.REFUSED))
        else:
            self._carry(self.caller, DIAL_AGAIN, self._knock)

    def _carry(self, source: Host, wait: float, land: Callable[[], None]) -> None:
        """One way, again and again until it gets through, while the caller waits."""
        if self._life != self.caller.life:
            return
        network = source.network
        target = self._far if source is self.caller else self.caller
        passes = network.gets_through if land == self._knock else network.carries
        if passes(source.place, target.place):
            network.heap.after(network.delay(), land)
        else:
            network.heap.after(wait, partial(self._carry, source, 2 * wait, land))

    def _knock(self) -> None:
        """Our opening is there: the kernel accepts, or refuses for nobody listens."""
        if self._far.program is not None:
            self._carry(self._far, DIAL_AGAIN, self._accepted)
        elif self._far.up:
            self._carry(self._far, DIAL_AGAIN, partial(self._result, Outcome.REFUSED))

    def _accepted(self) -> None:
        if self._life is not None:
            self.caller.stream_bytes += self.size
            self._carry(self.caller, SAY_AGAIN, self._deliver)

    def _deliver(self) -> None:
        if (program := self._far.program) is not None:
            asked = partial(program.asked, self.caller, self.message, self._reply)
            self._far.when_awake(asked)
        elif self._far.up:
            self._reply(Outcome.CLOSED, 0)

    def _reply(self, answer: object, size: int) -> None:
        self._far.stream_bytes += size
        self._carry(self._far, SAY_AGAIN, partial(self._result, answer))

    def _result(self, answer: object) -> None:
        """It is here; a paused caller sees it when it wakes, a restarted one never."""
        self.caller.when_awake(partial(self._settle, answer))

    def _settle(self, answer: object) -> None:
        if self._life == self.caller.life:
            self._life = None
            self.done(answer)
