"""
Links in the simulated world: ordered streams of frames between two peers.

A cable carries frames in order, at a bandwidth. During a cut it takes some more and
repeats it, twice as late each time, as TCP does: it may be silent for as long again
when the cut is over. It breaks when the cut has lasted too long or one end is gone.
"""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Protocol

from gossipchat.peer import Event
from gossipchat.replication.events import (
    Drained,
    FrameReceived,
    FramesReceived,
    LinkEnded,
    LinkOpened,
    LinkSilent,
)
from gossipchat.types import AuthorKey
from gossipchat.wire.frames import Close, Frame, encode_frame, take_frame
from simulator.network import Network

LINK_TIMEOUT = 10.0
"""Seconds of a cut until a link counts as broken (``net.config``)."""

SAY_AGAIN, MOST_AGAIN = 0.2, 3.2
"""Seconds until TCP repeats what a cut swallowed; each time twice as long, at most."""

LOOK, REPEATS = 0.5, 2
"""Seconds between two looks at what is repeated; how often until an end is silent
(``net.links``)."""

A_MOMENT = 1e-9
"""Seconds that don't count."""

BANDWIDTH = 12_500_000.0
"""Bytes a second on each link (100 Mbit/s)."""

SEND_BUFFER_BYTES = 128 * 1024
"""Bytes that an end takes that have not arrived."""

HANDED_OVER = ("replaced", "silent")
"""Why a link that gets nothing through is cut (``net.links``)."""


class LinkOwner(Protocol):
    """Whoever has links: tells the place it is at and takes events."""

    key: AuthorKey
    hostname: str

    @property
    def has_log(self) -> bool: ...

    def handle(self, event: Event) -> object:
        """Handle *event*, if alive."""


class LinkEnd:
    """One side of a cable."""

    def __init__(self, owner: LinkOwner, number: int) -> None:
        self.owner = owner
        self.number = number
        self.other: LinkEnd
        self.open = True
        self.last_arrival = 0.0
        self.under_way = 0
        """Bytes that have not arrived."""
        self.owes_drained = False
        self.free_at = 0.0
        """When a slow line has taken all that it was given."""
        self.repeats = 0
        """How often in a row the same was sent in vain."""
        self.repeat_at = 0.0
        self.cut = False
        """What it was handed is gone, and what comes for it is refused."""


class SimulatedLinks:
    """All links of a world."""

    def __init__(self, network: Network) -> None:
        self._network, self._heap = network, network.scheduler
        self._numbers = count(1)
        self._ends: dict[int, LinkEnd] = {}
        self.total_bytes = 0
        """Sent over all links since the world began."""
        self.bandwidth_limits: dict[str, float] = {}
        """Bytes a second of places that are badly connected."""
        self.tamper: Callable[[str, str, Frame], Frame | None] | None = None
        """Changes (None: swallows) what is sent from one place to another."""
        network.on_partition = self._strain

    def connect(self, dialler: LinkOwner, server: LinkOwner) -> None:
        """A link between two live peers; both hear of it."""
        here = LinkEnd(dialler, next(self._numbers))
        there = LinkEnd(server, next(self._numbers))
        here.other, there.other = there, here
        self._ends[here.number] = here
        self._ends[there.number] = there
        here.owner.handle(LinkOpened(here.number, server.key, True, server.has_log))
        there.owner.handle(
            LinkOpened(there.number, dialler.key, False, dialler.has_log)
        )

    def send(self, number: int, frames: tuple[Frame, ...]) -> None:
        """Carry *frames*; ``Drained`` follows when there is room for more."""
        end = self._ends.get(number)
        if end is None:
            return
        here, there = end.owner.hostname, end.other.owner.hostname
        if self.tamper is not None:
            changed = [self.tamper(here, there, frame) for frame in frames]
            frames = tuple(frame for frame in changed if frame is not None)
        packed = b"".join(encode_frame(frame) for frame in frames)
        self.total_bytes += len(packed)
        taken = len(packed) / BANDWIDTH
        if here in self.bandwidth_limits or there in self.bandwidth_limits:
            rates = (
                self.bandwidth_limits.get(place, BANDWIDTH) for place in (here, there)
            )
            begins = max(self._heap.now, end.free_at)
            end.free_at = begins + len(packed) / min(rates)
            taken = end.free_at - self._heap.now
        end.under_way += len(packed)
        end.owes_drained = True

        def land() -> None:
            end.under_way -= len(packed)
            self._land(end.other, packed)
            self._drain(end)

        self._in_order(end, taken, land)
        self._heap.call_later(taken, lambda: self._drain(end))

    def remote_hostname(self, number: int) -> str:
        """Whom that link leads to; empty: it has ended."""
        end = self._ends.get(number)
        return end.other.owner.hostname if end is not None else ""

    def close(self, number: int, reason: str) -> None:
        """Close on purpose: the other side gets CLOSE(*reason*), if anything."""
        end = self._ends.pop(number, None)
        if end is not None:
            end.open = False
            end.cut = reason in HANDED_OVER and end.repeats > 0
            packed = encode_frame(Close(reason))
            self._in_order(end, 0.0, lambda: self._land(end.other, packed))

    def drop_links_of(self, owner: LinkOwner, off: bool) -> None:
        """*owner* is gone: its system resets its links, unless the machine is *off*."""
        for end in [end for end in self._ends.values() if end.owner is owner]:
            del self._ends[end.number]
            end.open, lose = False, partial(self._lose, end.other, None)
            if off:
                self._heap.call_later(LINK_TIMEOUT, lose)
            else:
                self._in_order(end, 0.0, lose)

    def _strain(self) -> None:
        """The network has just been cut: links across break if it stays cut."""
        for end in self._ends.values():
            if not self._passes(end):
                self._heap.call_later(LINK_TIMEOUT, partial(self._give_up, end))

    def _give_up(self, end: LinkEnd) -> None:
        if not self._passes(end):
            self._lose(end, None)
            self._lose(end.other, None)

    def _passes(self, end: LinkEnd) -> bool:
        here, there = end.owner.hostname, end.other.owner.hostname
        passes = self._network.is_reachable
        return passes(here, there) and passes(there, here)

    def _in_order(self, end: LinkEnd, taken: float, land: Callable[[], None]) -> None:
        """Call *land* after a delay, later than all that *end* sent before."""
        now = self._heap.now
        arrival = max(end.last_arrival, now + taken + self._network.sample_delay())
        end.last_arrival = arrival

        def attempt() -> None:
            if end.cut:
                return
            if not self._passes(end):
                if end.other.open or end.other.cut:
                    self._repeat(end, attempt)
            elif end.other.cut:
                self._lose(end, None)
            else:
                end.repeats = 0
                land()

        self._heap.call_later(arrival - now, attempt)

    def _repeat(self, end: LinkEnd, attempt: Callable[[], None]) -> None:
        """Try again together with all else that waits there."""
        if end.repeats == 0 or end.repeat_at <= self._heap.now:
            wait = min(SAY_AGAIN * 2**end.repeats, MOST_AGAIN)
            end.repeat_at = end.last_arrival = self._heap.now + wait
            end.repeats += 1
            if end.repeats == REPEATS:
                self._look(end)
        self._heap.call_later(end.repeat_at - self._heap.now, attempt)

    def _look(self, end: LinkEnd) -> None:
        if end.open and end.repeats >= REPEATS:
            self._feed(end, LinkSilent(end.number))
            self._heap.call_later(LOOK, partial(self._look, end))

    def _drain(self, end: LinkEnd) -> None:
        taken_on = end.free_at <= self._heap.now + A_MOMENT
        if end.owes_drained and end.under_way <= SEND_BUFFER_BYTES and taken_on:
            end.owes_drained = False
            self._feed(end, Drained(end.number))

    def _land(self, end: LinkEnd, packed: bytes) -> None:
        came: list[FrameReceived] = []
        reason: str | None = None
        unread = bytearray(packed)
        while frame := take_frame(unread):
            if isinstance(frame, Close):
                reason = frame.reason
                break
            came.append(FrameReceived(end.number, frame))
        if came:
            self._feed(end, came[0] if len(came) == 1 else FramesReceived(tuple(came)))
        if reason is not None:
            self._lose(end, reason)

    def _feed(self, end: LinkEnd, event: Event) -> None:
        if end.open:
            end.owner.handle(event)

    def _lose(self, end: LinkEnd, reason: str | None) -> None:
        if end.open:
            end.open = False
            self._ends.pop(end.number, None)
            end.owner.handle(LinkEnded(end.number, reason))
