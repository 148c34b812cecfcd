"""Background jobs that trim, check and salvage the database in small steps."""

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.base.errors import GossipChatError
from gossipchat.base.system.files import open_unless_symlink
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.repair import salvage, salvage_arrivals, write_arrivals
from gossipchat.chat.storage.storage import Storage
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.ranges import Ranges, span
from gossipchat.cluster.member.async_utils import call_in_worker
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.membership.events import PersistCounter
from gossipchat.cluster.replication.allowance import UPTIME_COUNTER
from gossipchat.cluster.replication.events import (
    CorruptionFound,
    Salvaged,
    UptimeCounted,
)

log = Logger("gossipchat")

FIRST_CHECK_DELAY = 10.0
"""Maximum seconds from startup until the first check for expired messages."""

STEP_PAUSE = 0.25
"""Seconds between steps of trimming, which keeps the job to about 3% of a CPU core."""

GROWTH_CHECK_INTERVAL = 1.0
"""Seconds between looks at how much has been stored, if there is a size limit."""

MAX_UNCHECKED_GROWTH = 1 / 10
"""The part of ``max_bytes`` whose arrival starts a check ahead of its time."""

UPTIME_INTERVAL = 600
"""Seconds between the steps in which uptime is counted, and allowances grow."""

LOG_CHECK_INTERVAL = 60.0
"""Seconds between checks of the size of the log file in the data directory."""

MAX_LOG_BYTES = 256 * 1024
"""Maximum size of the log file in the data directory. A larger file is truncated to a
quarter of this size."""

MESSAGES_PER_CHECK = 256

CHECK_STEP_PAUSE = 0.1
"""Seconds between steps of checking an earlier release's messages."""

SALVAGE_DELAY = 1.0
"""Seconds after startup at which salvaging begins."""

SALVAGE_STEP_PAUSE = 0.1
"""Seconds between steps of salvaging, which limits it to about 0.3 MB per second."""

SALVAGE_ROUND_PAUSE = 15.0
"""Seconds between passes over the corrupt database. This is also the retry interval
while the new database is failing."""

MAX_SALVAGE_ROUNDS = 5
"""Maximum number of passes over the corrupt database. A batch that has been rejected
this many times is assumed to be unusable."""


class StorageMaintenance(Struct):
    """The database's background jobs. Each runs until it finishes or is canceled."""

    reactor: INodeReactor
    storage: Storage
    feed: Callable[[Event], None]
    """Passes an event to the peer."""

    def report_corruption(self, corruption: CorruptionFound) -> None:
        """Request a corrupt batch from other members. Call this on any thread."""
        self.reactor.callFromThread(_log_corruption, corruption)
        self.reactor.callFromThread(self.feed, corruption)

    async def trim(self, config: RetentionConfig) -> None:
        """Periodically delete the entries that exceed ``max_age`` or ``max_bytes``."""
        delay = min(config.trim_interval, FIRST_CHECK_DELAY)
        while True:
            await self._wait_for_next_step(delay, config.max_bytes)
            has_deleted = False
            # A failing disk is already reported in the node's status.
            with suppress(GossipChatError):
                has_deleted = await call_in_worker(
                    self.reactor, self.storage.trimmer.trim, wall_ms()
                )
            if not has_deleted:
                delay = config.trim_interval
            elif self.storage.trimmer.is_outpaced:
                # Pauses cap the rate of deletion, and a steady load can exceed the cap.
                delay = 0
            else:
                delay = STEP_PAUSE

    async def _wait_for_next_step(self, seconds: float, max_bytes: int) -> None:
        """Wait for some time, or until a fast sender may have exceeded the limit."""
        while max_bytes and seconds > GROWTH_CHECK_INTERVAL:
            await deferLater(self.reactor, GROWTH_CHECK_INTERVAL)
            if self.storage.trimmer.growth > max_bytes * MAX_UNCHECKED_GROWTH:
                return
            seconds -= GROWTH_CHECK_INTERVAL
        await deferLater(self.reactor, seconds)

    async def check_earlier_messages(self) -> None:
        """
        Read the messages that an earlier release has stored, newest first.

        That gives them checksums, so that no person has to wait for the comparison with
        their signed entries, and it finds damage while other members have a copy.
        """
        # After an error, which the status reports, the next start continues.
        with suppress(GossipChatError):
            while True:
                await deferLater(self.reactor, CHECK_STEP_PAUSE)
                left = await call_in_worker(
                    self.reactor, self.storage.read, _check_step
                )
                if left is None:
                    return
                save = partial(set_mark, name="unchecked", value=left)
                await call_in_worker(self.reactor, self.storage.write, save)

    async def count_uptime(self, seconds: int) -> None:
        """Add to the uptime of earlier runs, and report the total to replication."""
        while True:
            self.feed(UptimeCounted(seconds))
            await deferLater(self.reactor, UPTIME_INTERVAL)
            seconds += UPTIME_INTERVAL
            self.storage.remember([PersistCounter(what=UPTIME_COUNTER, value=seconds)])

    async def limit_log(self, path: Path) -> None:
        """
        Periodically shorten a log file, so that other members cannot fill the disk.
        """
        while True:
            await deferLater(self.reactor, LOG_CHECK_INTERVAL)
            with suppress(GossipChatError):
                await call_in_worker(
                    self.reactor, self.storage.read, lambda _: shorten_log(path)
                )

    async def salvage(
        self, corrupt_path: Path, holds: Callable[[EntryId], bool]
    ) -> None:
        """
        Recover the readable batches of a corrupt database that was moved aside.

        This node may have had the only copy of some of them. Batches that other members
        supply in the meantime are skipped. If the job is canceled or fails, it starts
        over the next time the node starts.

        Args:
            corrupt_path: The corrupt database.
            holds: Returns whether the node already has an entry.
        """
        await deferLater(self.reactor, SALVAGE_DELAY)
        for _ in range(MAX_SALVAGE_ROUNDS):
            found_missing = await self._salvage_round(corrupt_path, holds)
            if not found_missing:
                break
            await deferLater(self.reactor, SALVAGE_ROUND_PAUSE)
        # The timeline of an incident depends on when its messages first arrived.
        steps = salvage_arrivals(corrupt_path)
        while rows := await self._next_step(steps):
            write = partial(write_arrivals, rows=rows)
            with suppress(GossipChatError):  # The status reports a failing disk.
                await call_in_worker(self.reactor, self.storage.write, write)
            await deferLater(self.reactor, SALVAGE_STEP_PAUSE)
        self.storage.end_recovery()

    async def salvage_urgent(
        self,
        corrupt_path: Path,
        holds: Callable[[EntryId], bool],
        is_urgent: Callable[[EntryId], bool],
    ) -> None:
        """Recover the batches whose last entry is urgent, and hurry past the others."""
        for _ in range(MAX_SALVAGE_ROUNDS):
            if not await self._salvage_round(corrupt_path, holds, is_urgent):
                break

    async def _salvage_round(
        self,
        corrupt_path: Path,
        holds: Callable[[EntryId], bool],
        only: Callable[[EntryId], bool] | None = None,
    ) -> bool:
        """
        Make one pass over a corrupt database, and recover the batches this node lacks.

        Returns whether there were any such batches.
        """
        found_missing = False
        steps = salvage(corrupt_path)
        seen = defaultdict[FeedId, Ranges](Ranges)
        while (batches := await self._next_step(steps)) is not None:
            while not self.storage.ok:
                await deferLater(self.reactor, SALVAGE_ROUND_PAUSE)
            if only is not None:
                batches = [
                    each for each in batches if only(each.signed.entry(each.last))
                ]
            missing = _select_missing(batches, seen, holds)
            if missing:
                found_missing = True
                self.feed(Salvaged(missing))
            pause = SALVAGE_STEP_PAUSE if missing or only is None else 0
            await deferLater(self.reactor, pause)
        return found_missing

    def _next_step(self, steps: Iterator[object]) -> Deferred[Any]:
        """
        Advance an iterator in the database's reader thread, returning None at its end.
        """
        return call_in_worker(
            self.reactor, self.storage.read, lambda _: next(steps, None)
        )


def shorten_log(path: Path) -> None:
    """
    Delete the older lines of a log file that exceeds ``MAX_LOG_BYTES``, if it exists.

    The file is rewritten in place, because it is the process's standard output.
    """
    with suppress(OSError), open(path, "r+b", opener=open_unless_symlink) as file:
        if file.seek(0, os.SEEK_END) <= MAX_LOG_BYTES:
            return
        file.seek(-MAX_LOG_BYTES // 4, os.SEEK_END)
        _, _, newest_lines = file.read().partition(b"\n")
        file.seek(0)
        file.write(newest_lines)
        file.truncate()
        # On Windows, standard output (1) is not in append mode, and would leave a gap.
        if os.path.sameopenfile(file.fileno(), 1):
            os.lseek(1, 0, os.SEEK_END)


def _check_step(reader: Reader) -> int | None:
    """Return the next value of the ``unchecked`` mark, or None if nothing is left."""
    last = get_mark(reader.database, "unchecked")
    if not last:
        return None
    messages = reader.select(
        "n <= :last ORDER BY n DESC", MESSAGES_PER_CHECK, last=last
    )
    return min((message.n - 1 for message in messages), default=0)


def _select_missing(
    batches: Iterable[Batch],
    seen: defaultdict[FeedId, Ranges],
    holds: Callable[[EntryId], bool],
) -> tuple[bytes, ...]:
    """
    Return the encoded batches that the node may not have yet.

    The sequence numbers of every batch, missing or not, are added to ``seen``.
    """
    missing = []
    for batch in batches:
        feed = batch.signed
        first_entry = EntryId(author=feed.author, epoch=feed.epoch, seq=batch.first)
        # A second batch at the same position belongs to another branch of a fork, which
        # the node may lack even though it has an entry with that ID.
        is_other_branch = seen[feed].within(batch.first, batch.last)
        if is_other_branch or not holds(first_entry):
            missing.append(batch.encoded)
        seen[feed] = seen[feed].union(span(batch.first, batch.last))
    return tuple(missing)


def _log_corruption(corruption: CorruptionFound) -> None:
    log.warn(
        "entries {first} to {last} of author {author} are corrupt on disk; requesting"
        " them from other members",
        first=corruption.segment.first,
        last=corruption.segment.last,
        author=f"{corruption.feed.author.hex()[:8]}/{corruption.feed.epoch}",
    )
