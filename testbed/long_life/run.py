"""Put three members through a long life, and measure them."""

import signal
import sys
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from threading import Event

from msgspec import Struct, json

from gossipchat import Cluster
from testbed.lab import Lab, pause
from testbed.lab.lab_process import LabProcess
from testbed.long_life import program
from testbed.long_life.checker import Journals
from testbed.long_life.journal import Journal, Record, Span

NAMES = ("steady", "restarting", "absent")
"""The first member runs throughout, so that a leak would show in its memory."""

FIRST_PORT = 7951
LIVE_WORKERS = 3

FORGETTING_TIME = 360.0
"""Seconds after which a worker that crashed is no longer reported."""

PATIENCE = 180.0
"""Seconds that any one step of the run may take."""


class Plan(Struct, frozen=True, kw_only=True):
    """The size of a run."""

    seconds: float
    """The duration. A run is longer if its steps do not fit."""
    rate: float
    """Broadcasts per second, from all members together."""
    payload_bytes: int
    max_bytes: int
    restarts: int
    """The number of quick restarts before the long absence, and again after it."""
    workers: int


class Sample(Struct, frozen=True, kw_only=True):
    """A measurement of one member."""

    seconds: float
    disk_bytes: int
    memory_bytes: int
    read_rate: float
    """Broadcasts read per second since the previous sample."""


class Outcome(Struct, frozen=True, kw_only=True):
    """The results of a run, by the name of the member."""

    journals: Journals
    samples: dict[str, list[Sample]]
    starts: list[tuple[float, float]]
    """When each restart happened, and the CPU time that it took, in seconds."""
    absence: tuple[float, float]
    """The beginning and the end of the long absence."""


class _Member(LabProcess):
    """A member that runs ``program``."""

    def __init__(self, lab: Lab, name: str, plan: Plan, seeds: list[str]) -> None:
        super().__init__(lab, name, f"{name}.log")
        self.data = lab.home / name
        self.run = -1
        self.is_up = False
        self.samples: list[Sample] = []
        self._journal_path = lab.home / f"{name}.jsonl"
        self.journal = Journal(self._journal_path)
        self._plan = plan
        self._seeds = seeds
        self._sampled_records = 0

    @property
    def latest(self) -> Record:
        return self.journal.records[-1]

    def command(self) -> tuple[str, ...]:
        settings = program.Settings(
            name=self.name,
            listen=self._seeds[NAMES.index(self.name)],
            seeds=self._seeds,
            data=str(self.data),
            journal=str(self._journal_path),
            retention={"max_bytes": self._plan.max_bytes, "trim_interval": 1},
            rate=self._plan.rate / len(NAMES),
            payload_bytes=self._plan.payload_bytes,
            run=self.run,
            position=self.latest.position if self.journal.records else 0,
        )
        return sys.executable, "-m", program.__name__, json.encode(settings).decode()

    def begin_run(self) -> None:
        self.journal.drop_partial_line()
        self.run += 1
        self.launch()
        self.is_up = True

    def has_sent(self) -> bool:
        """Return whether the current run has had a broadcast acknowledged."""
        records = self.journal.records
        return bool(records and self.latest.run == self.run and self.latest.sent)

    def has_read_all_from(self, sender: "_Member") -> bool:
        spans = (
            item
            for record in reversed(self.journal.records)
            for item in record.read
            if isinstance(item, Span) and item.sender == sender.name
        )
        last = (sender.run, sender.latest.sent - 1)
        return any((span.run, span.last) == last for span in spans)

    def take_sample(self, seconds: float, interval: float) -> None:
        records = self.journal.records[self._sampled_records :]
        self._sampled_records = len(self.journal.records)
        sample = Sample(
            seconds=seconds,
            disk_bytes=_size_of(self.data),
            memory_bytes=self.memory(),
            read_rate=sum(record.read_count for record in records) / interval,
        )
        self.samples.append(sample)


class LongLife:
    """One run. Call ``run`` once."""

    def __init__(self, lab: Lab, plan: Plan) -> None:
        self._lab = lab
        self._plan = plan
        self._seeds = [f"{lab.host}:{FIRST_PORT + n}" for n in range(len(NAMES))]
        self._members = [_Member(lab, name, plan, self._seeds) for name in NAMES]
        self._starts: list[tuple[float, float]] = []
        self._is_over = Event()
        self._began_at = time.monotonic()
        self._sampled_at = 0.0

    def run(self) -> Outcome:
        """
        Carry out the plan, and wait until every broadcast has been read.

        Raises:
            AssertionError: A step made no progress, or a warning has remained.
        """
        for member in self._members:
            member.begin_run()
        self._wait(
            "all members send", lambda: all(map(_Member.has_sent, self._members))
        )
        with ThreadPoolExecutor(1) as executor:
            workers = executor.submit(self._replace_workers)
            try:
                absence = self._live()
                self._wait("all workers have come and gone", workers.done)
            finally:
                self._is_over.set()
            workers.result()
        self._settle()
        return Outcome(
            journals={each.name: each.journal.records for each in self._members},
            samples={each.name: each.samples for each in self._members},
            starts=self._starts,
            absence=absence,
        )

    @property
    def _seconds(self) -> float:
        return time.monotonic() - self._began_at

    def _live(self) -> tuple[float, float]:
        duration = self._plan.seconds
        self._restart_in_turn(until=0.4 * duration)
        absence = self._stay_away()
        self._restart_in_turn(until=duration)
        return absence

    def _restart_in_turn(self, until: float) -> None:
        """Spread the restarts over some time. Every other pair of them is a crash."""
        count = self._plan.restarts
        interval = max(0.0, until - self._seconds) / (count + 1)
        for number, member in zip(range(count), cycle(self._members[1:])):
            self._pass_time(interval)
            self._end_run(member, is_crash=number % 4 in (1, 2))
            self._start_again(member)
        self._pass_time(until - self._seconds)

    def _stay_away(self) -> tuple[float, float]:
        """Keep a member down until the others have deleted entries that it lacks."""
        *others, absent = self._members
        # After a crash, the others could lack its last broadcasts until those expire.
        self._end_run(absent, is_crash=False)
        began_at = self._seconds
        self._wait(
            "retention has begun", lambda: all(each.latest.deleted for each in others)
        )
        goals = [each.latest.deleted + 1.25 * each.latest.entries for each in others]
        self._wait(
            "the absence is longer than retention",
            lambda: all(
                each.latest.deleted > goal
                for each, goal in zip(others, goals, strict=True)
            ),
        )
        self._start_again(absent)
        ended_at = self._seconds
        self._wait(
            "the absent member reads again",
            lambda: any(
                isinstance(item, Span) and item.sender != absent.name
                for item in absent.latest.read
            ),
        )
        return began_at, ended_at

    def _end_run(self, member: _Member, *, is_crash: bool) -> None:
        member.is_up = False
        if is_crash:
            member.kill()
            return
        member.signal(signal.SIGTERM)
        self._wait(f"{member.name} has left", lambda: member.process.poll() is not None)
        assert member.process.wait() == 0, member.output()

    def _start_again(self, member: _Member) -> None:
        member.begin_run()
        self._wait(f"{member.name} sends again", member.has_sent)
        self._starts.append((self._seconds, member.latest.start_seconds))

    def _replace_workers(self) -> None:
        """Start workers evenly over the run. Each replaces the oldest of a few."""
        plan = self._plan
        live: deque[Cluster] = deque()
        try:
            for number in range(plan.workers):
                due = plan.seconds * number / plan.workers
                if self._is_over.wait(due - self._seconds):
                    return
                listen = f"{self._lab.host}:0"
                live.append(
                    Cluster(
                        listen=listen, seeds=self._seeds, name=f"worker-{number}"
                    ).start()
                )
                live[-1].joined()
                if len(live) <= LIVE_WORKERS:
                    continue
                has_time_to_be_forgotten = (
                    self._seconds + FORGETTING_TIME < plan.seconds
                )
                if has_time_to_be_forgotten and number % 3 == 0:
                    live.popleft().abort()
                else:
                    live.popleft().leave()
        finally:
            for worker in live:
                worker.leave()

    def _settle(self) -> None:
        members = self._members
        self._sampled_at = float("inf")
        for member in members:
            member.signal(program.STOP_SENDING)
        self._wait(
            "nobody sends", lambda: not any(each.latest.is_sending for each in members)
        )
        self._wait(
            "everyone has read the last broadcasts",
            lambda: all(a.has_read_all_from(b) for a in members for b in members),
        )
        self._wait(
            "no warning remains",
            lambda: not any(each.latest.warnings for each in members),
        )

    def _pass_time(self, seconds: float) -> None:
        until = self._seconds + seconds
        while self._seconds < until:
            self._observe()

    def _wait(self, description: str, condition: Callable[[], bool]) -> None:
        deadline = self._seconds + PATIENCE
        self._observe()
        while not condition():
            if self._seconds > deadline:
                records = {
                    each.name: each.journal.records[-1:] for each in self._members
                }
                raise AssertionError(
                    f"timed out waiting until {description}: {records}"
                )
            self._observe()

    def _observe(self) -> None:
        pause(0.1)
        running = [member for member in self._members if member.is_up]
        for member in running:
            member.check_running()
            member.journal.refresh()
        interval = self._seconds - self._sampled_at
        if interval >= max(1.0, self._plan.seconds / 180):
            self._sampled_at += interval
            for member in filter(_Member.has_sent, running):
                member.take_sample(self._sampled_at, interval)


def _size_of(directory: Path) -> int:
    size = 0
    for path in directory.iterdir():
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size
