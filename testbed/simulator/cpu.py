"""
The share of a CPU that a node's process gets, and the input that waits for it.

A process runs for at most one time slice, and then waits for as long as it takes to
bring its use of the CPU down to its share. Meanwhile its timers become late, and its
input collects in the kernel's buffers. Like Twisted's reactor, it then handles its due
timers, its connections and a limited number of datagrams in turn.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from functools import partial

from gossipchat.cluster.member.driver import STALL_THRESHOLD
from gossipchat.cluster.member.net.backlog import BacklogMonitor
from gossipchat.cluster.member.net.transport import (
    MAX_DATAGRAMS_PER_TURN,
    MAX_UNINTERRUPTED_SECONDS,
)
from gossipchat.cluster.membership.events import FellBehind
from testbed.simulator.host import UDP_BUFFER_BYTES, Callback, Host, buffer_space
from testbed.simulator.work import CPU_SECONDS, Work

TIME_SLICE = 0.003
"""CPU seconds after which a busy process is preempted, as on Linux with two cores."""


class Cpu:
    """
    The CPU time of the processes on one host.

    Args:
        host: The host. Its pauses and crashes also affect the waiting input.
        on_stall: Called with a timer's lateness when the real driver would report a
            stall.
        on_backlog: Called when the real transport would report a backlog.

    Attributes:
        share: The fraction of one core that the process can use.
        max_wait: The maximum seconds for which other programs keep a runnable process
            waiting. Each wait is random.
        work: How much of each kind of work the host's processes have done.
        stalls: The number of stalls that were reported.
        stalled_seconds: The total length of those stalls.
        dropped_datagrams: The datagrams for which the socket's buffer had no room.
        is_executing: Whether the process is handling one of its inputs right now.
    """

    def __init__(
        self,
        host: Host,
        on_stall: Callable[[float], None],
        on_backlog: Callable[[FellBehind], None],
    ) -> None:
        self.share = 1.0
        self.max_wait = 0.0
        self.work: Counter[Work] = Counter()
        self.stalls = 0
        self.stalled_seconds = 0.0
        self.dropped_datagrams = 0
        self.is_executing = False
        self._host = host
        self._scheduler = host.network.scheduler
        self._on_stall = on_stall
        self._on_backlog = on_backlog
        self._backlog = BacklogMonitor()
        self._timers: list[Callback] = []
        self._inputs: list[Callback] = []
        self._datagrams: deque[tuple[int, Callback]] = deque()
        self._udp_buffer_used = 0
        self._rest_of_turn: deque[Callback] = deque()
        self._is_scheduled = False
        self._used_in_slice = 0.0
        self._next_slice_at = 0.0
        self._last_stall_ended_at = 0.0

    @property
    def seconds_used(self) -> float:
        """The CPU time that the host's processes have used."""
        return sum(CPU_SECONDS[kind] * amount for kind, amount in self.work.items())

    def charge(self, amounts: Iterable[tuple[Work, int]]) -> None:
        """Count work that the process has done, which delays what it does next."""
        for kind, amount in amounts:
            self.work[kind] += amount
            self._used_in_slice += CPU_SECONDS[kind] * amount

    def add_timer(self, callback: Callback, due: float) -> None:
        """Queue a timer that has expired."""
        self._timers.append(partial(self._fire_timer, callback, due))
        self._schedule()

    def add_input(self, callback: Callback) -> None:
        """Queue input from a connection or another thread, which is never dropped."""
        self._inputs.append(callback)
        self._schedule()

    def add_datagram(self, callback: Callback, size: int) -> None:
        """Queue a datagram, or drop it if the socket's buffer is full."""
        space = buffer_space(size)
        if self._udp_buffer_used + space > UDP_BUFFER_BYTES:
            self.dropped_datagrams += 1
            return
        self._udp_buffer_used += space
        self._datagrams.append((space, callback))
        self._schedule()

    def process_exited(self) -> None:
        """Discard everything that was waiting for the process."""
        self._timers.clear()
        self._inputs.clear()
        self._datagrams.clear()
        self._rest_of_turn.clear()
        self._udp_buffer_used = 0
        self._backlog = BacklogMonitor()
        self._is_scheduled = False

    def _schedule(self) -> None:
        if self._is_scheduled or self._host.process is None:
            return
        self._is_scheduled = True
        delay = max(0.0, self._next_slice_at - self._scheduler.now)
        if self.max_wait:
            delay += self._scheduler.rng.uniform(0.0, self.max_wait)
        self._host.call_later(delay, self._run_slice)

    def _run_slice(self) -> None:
        self.charge([(Work.WAKEUP, 1)])
        self.is_executing = True
        while self._has_input():
            if not self._rest_of_turn:
                self._start_turn()
            self._rest_of_turn.popleft()()
            if self._used_in_slice >= TIME_SLICE:
                break
        self.is_executing = False
        self._next_slice_at = self._scheduler.now + self._used_in_slice / self.share
        self._used_in_slice = 0.0
        self._is_scheduled = False
        if self._has_input():
            self._schedule()

    def _has_input(self) -> bool:
        queues = (self._rest_of_turn, self._timers, self._inputs, self._datagrams)
        return any(queues)

    def _start_turn(self) -> None:
        datagram_count = min(len(self._datagrams), MAX_DATAGRAMS_PER_TURN)
        self._rest_of_turn += self._timers
        self._rest_of_turn += [self._read_datagram] * datagram_count
        self._rest_of_turn += self._inputs
        self._timers.clear()
        self._inputs.clear()

    def _read_datagram(self) -> None:
        if self._datagrams:  # A stall may have drained the socket since the turn began.
            space, callback = self._datagrams.popleft()
            self._udp_buffer_used -= space
            self._backlog.count_datagram(is_valid=True)
            callback()
            self._check_backlog()

    def _check_backlog(self) -> None:
        now = self._scheduler.now
        event = self._backlog.end_read(now, is_empty=not self._datagrams)
        if event is None:
            return
        if event.discards:
            self.charge([(Work.DATAGRAM_DISCARDED, len(self._datagrams))])
            self._datagrams.clear()
            self._udp_buffer_used = 0
        self._on_backlog(event)

    def _fire_timer(self, callback: Callback, due: float) -> None:
        """Fire a timer, after reporting a stall if ``Driver`` would."""
        now = self._scheduler.now
        lateness = now - due
        if lateness > STALL_THRESHOLD and due >= self._last_stall_ended_at:
            self._last_stall_ended_at = now
            self.stalls += 1
            self.stalled_seconds += lateness
            allowance = max(TIME_SLICE, MAX_UNINTERRUPTED_SECONDS * self.share)
            while self._datagrams and self._used_in_slice < allowance:
                self._read_datagram()
            self._on_stall(lateness)
        callback()
