"""
Copy Ethernet frames between pairs of TAP devices after a delay.

    ip netns exec BRIDGE_NAMESPACE python delay_relay.py DELAY JITTER

Each frame is held for DELAY ± JITTER seconds (uniformly distributed), or longer if it
would otherwise overtake an earlier frame.

For each NAME on standard input, the relay creates the devices NAME and NAMEi and echoes
the name. At the end of the input, it prints the numbers of forwarded and dropped frames
and exits, which removes the devices.

This script imports only the standard library, so that it starts quickly.
"""

import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from fcntl import ioctl
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random
from select import select
from selectors import EVENT_READ, DefaultSelector
from struct import pack
from time import monotonic

TUN_DEVICE = "/dev/net/tun"

# From <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000

HOST_SIDE_SUFFIX = "i"
"""Appended to the name of the device that is moved into the host's namespace."""

MAX_QUEUED_FRAMES = 1000
"""Maximum number of frames queued in one direction. This is netem's default limit."""

MAX_FRAMES_PER_READ = 64
"""Maximum number of frames read from one device before the others get a turn."""

READ_SIZE = 65_536
STDIN = 0
STDOUT = 1


@dataclass(slots=True)
class Direction:
    """One direction of traffic between two TAP devices, given as file descriptors."""

    source: int
    target: int
    last_delivery_time: float = 0.0
    queued: int = 0


class DelayModel:
    """A model of network delay that decides when each Ethernet frame is delivered."""

    def __init__(self, delay: float, jitter: float, rng: Random) -> None:
        self._delay = delay
        self._jitter = jitter
        self._rng = rng

    def schedule(self, direction: Direction, now: float) -> float:
        """Return the delivery time for a new frame. Frames are never reordered."""
        delay = self._delay + self._rng.uniform(-self._jitter, self._jitter)
        direction.last_delivery_time = max(direction.last_delivery_time, now + delay)
        return direction.last_delivery_time


class Relay:
    """A relay that delays and forwards frames between the TAP devices of one bridge."""

    def __init__(self, delay_model: DelayModel) -> None:
        self._selector = DefaultSelector()
        self._delay_model = delay_model
        self._sequence = count()
        self._queue: list[tuple[float, int, Direction, bytes]] = []
        self._is_input_open = True
        self.forwarded = 0
        self.dropped = 0

    def run(self) -> None:
        """Forward frames until standard input is closed."""
        self._selector.register(STDIN, EVENT_READ, self._read_commands)
        while self._is_input_open:
            timeout = max(0.0, self._queue[0][0] - monotonic()) if self._queue else None
            # Wait in select(), because epoll rounds timeouts up to a millisecond.
            readable, _, _ = select([self._selector], [], [], timeout)
            if readable:
                for key, _events in self._selector.select(0):
                    key.data()
            self._deliver_due_frames()

    def read_frames(self, direction: Direction) -> None:
        """Queue the frames that are waiting at a device, dropping any excess."""
        try:
            for _ in range(MAX_FRAMES_PER_READ):
                self._enqueue(direction, os.read(direction.source, READ_SIZE))
        except BlockingIOError:
            pass
        except OSError:
            # The device was removed together with its host's namespace.
            self._selector.unregister(direction.source)

    def _read_commands(self) -> None:
        names = os.read(STDIN, READ_SIZE).decode("ascii").split()
        self._is_input_open = bool(names)
        for name in names:
            self._create_pair(name)
            _print_line(name)

    def _create_pair(self, name: str) -> None:
        bridge_side = _open_tap(name)
        host_side = _open_tap(name + HOST_SIDE_SUFFIX)
        for direction in (
            Direction(source=bridge_side, target=host_side),
            Direction(source=host_side, target=bridge_side),
        ):
            callback = partial(self.read_frames, direction)
            self._selector.register(direction.source, EVENT_READ, callback)

    def _enqueue(self, direction: Direction, frame: bytes) -> None:
        if direction.queued >= MAX_QUEUED_FRAMES:
            self.dropped += 1
            return
        direction.queued += 1
        delivery_time = self._delay_model.schedule(direction, monotonic())
        heappush(self._queue, (delivery_time, next(self._sequence), direction, frame))

    def _deliver_due_frames(self) -> None:
        while self._queue and self._queue[0][0] <= monotonic():
            _, _, direction, frame = heappop(self._queue)
            direction.queued -= 1
            # If the target is down, the frame is lost, as on a real network.
            with suppress(OSError):
                os.write(direction.target, frame)
                self.forwarded += 1


def _open_tap(name: str) -> int:
    """Create a TAP device, which exists until the returned descriptor is closed."""
    descriptor = os.open(TUN_DEVICE, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    request = pack("16sH22x", name.encode("ascii"), IFF_TAP | IFF_NO_PI)
    ioctl(descriptor, TUNSETIFF, request)
    return descriptor


def _print_line(text: str) -> None:
    # A broken pipe means that the benchmark was killed, so the input is closed too.
    with suppress(BrokenPipeError):
        os.write(STDOUT, f"{text}\n".encode("ascii"))


def main() -> None:
    """Run the relay with the delay and jitter given on the command line."""
    delay, jitter = map(float, sys.argv[1:])
    with suppress(OSError):
        os.nice(-5)  # Time spent waiting for a CPU would add to the delay.
    relay = Relay(DelayModel(delay, jitter, Random(1)))
    relay.run()
    _print_line(f"{relay.forwarded} {relay.dropped}")


if __name__ == "__main__":
    main()
