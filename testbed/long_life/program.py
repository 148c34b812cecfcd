"""
A service that broadcasts at a steady rate, and reads every broadcast.

Usage: python -m testbed.long_life.program SETTINGS, where SETTINGS is JSON.
"""

import asyncio
import logging
import os
import signal
import sys
import time
from pathlib import Path

from msgspec import Struct, json

from gossipchat import AsyncCluster, BroadcastMessage, PositionError
from testbed.long_life.journal import Journal, Record, Span, Told

SEND_INTERVAL = 0.1
RECORD_INTERVAL = 0.5

STOP_SENDING = signal.SIGUSR1


class Settings(Struct, frozen=True, kw_only=True):
    """The arguments for one start of the program."""

    name: str
    listen: str
    seeds: list[str]
    data: str
    journal: str
    retention: dict[str, int]
    """The retention settings."""
    rate: float
    """Broadcasts per second."""
    payload_bytes: int
    run: int
    position: int


class Service:
    """One run of the program."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._position = settings.position
        self._sent = 0
        self._should_send = True
        self._is_sending = True
        self._read: list[Span | Told] = []

    async def run(self) -> None:
        """Work until SIGTERM, or until something fails."""
        settings = self._settings
        is_terminated = asyncio.Event()
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, is_terminated.set)
        loop.add_signal_handler(STOP_SENDING, self._stop_sending)
        self._cluster = AsyncCluster(
            listen=settings.listen,
            seeds=settings.seeds,
            name=settings.name,
            data=settings.data,
            broadcasts=True,
            overrides={"retention": settings.retention},
        )
        started_at = time.process_time()
        async with self._cluster, asyncio.TaskGroup() as group:
            self._start_seconds = time.process_time() - started_at
            jobs = (self._send(), self._receive(), self._record())
            tasks = [group.create_task(job) for job in jobs]
            await is_terminated.wait()
            for task in tasks:
                task.cancel()

    def _stop_sending(self) -> None:
        self._should_send = False

    async def _send(self) -> None:
        settings = self._settings
        await self._cluster.joined()
        count = max(1, round(settings.rate * SEND_INTERVAL))
        while self._should_send:
            due_at = time.monotonic() + count / settings.rate
            payloads = map(self._payload, range(self._sent, self._sent + count))
            await asyncio.gather(*map(self._cluster.broadcast, payloads))
            self._sent += count
            await asyncio.sleep(due_at - time.monotonic())
        self._is_sending = False

    def _payload(self, number: int) -> bytes:
        label = f"{self._settings.name} {self._settings.run} {number} ".encode()
        return label + os.urandom(self._settings.payload_bytes - len(label))

    async def _receive(self) -> None:
        while True:
            try:
                async for message in self._cluster.broadcasts(since=self._position):
                    self._note(message)
                    self._position = message.position
                return
            except PositionError as error:
                self._read.append(Told())
                self._position = error.position

    def _note(self, message: BroadcastMessage) -> None:
        name, run, number, _ = message.payload.split(b" ", 3)
        span = Span(name.decode(), int(run), int(number), int(number), message.late)
        previous = self._read[-1] if self._read else None
        if isinstance(previous, Span) and _continues(previous, span):
            previous.last = span.last
        else:
            self._read.append(span)

    async def _record(self) -> None:
        journal = Journal(Path(self._settings.journal))
        while True:
            status = await self._cluster.status()
            counts = status.counts.items()
            record = Record(
                run=self._settings.run,
                start_seconds=self._start_seconds,
                sent=self._sent,
                is_sending=self._is_sending,
                read=self._read,
                position=self._position,
                entries=status.entries,
                deleted=sum(
                    n for key, n in counts if key.startswith("storage.deleted")
                ),
                warnings=[warning.text for warning in status.warnings],
            )
            journal.append(record)
            self._read = []
            await asyncio.sleep(RECORD_INTERVAL)


def _continues(earlier: Span, later: Span) -> bool:
    is_same_run = earlier.sender == later.sender and earlier.run == later.run
    is_next = later.first == earlier.last + 1
    return is_same_run and is_next and earlier.is_late == later.is_late


if __name__ == "__main__":
    logging.basicConfig()
    asyncio.run(Service(json.decode(sys.argv[1], type=Settings)).run())
