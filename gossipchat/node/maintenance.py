"""What a node does for its database beside its work, a little at a time."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import Struct
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.errors import GossipChatError
from gossipchat.log.ranges import Ranges, span
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import call_in_worker
from gossipchat.peer import Event
from gossipchat.replication.events import Salvaged
from gossipchat.store.config import StoreConfig
from gossipchat.store.repair import salvage, verify_batches
from gossipchat.store.store import Store
from gossipchat.types import EntryId, FeedId

log = Logger("gossipchat")

FIRST_CHECK_DELAY = 10.0
"""Seconds after the start at which the check begins, and at the latest a trim."""
STEP_PAUSE = 0.25
"""Seconds between two steps of either: about a thirtieth of one core."""
GROWTH_CHECK_INTERVAL = 5.0
"""Seconds between two looks at how much has come since the last trim: who joins a
long past can be brought all of it long before ``trim_interval`` is over."""
GROWTH_DIVISOR = 8
"""When one part in so many of ``max_bytes`` has come, the database is trimmed."""
SALVAGE_DELAY, SALVAGE_STEP_PAUSE = 1.0, 0.1
"""Seconds until a salvage begins, and between its steps: 0.3 MB a second."""
SALVAGE_ROUND_PAUSE = 15.0
"""Seconds until it is looked whether all of it was kept, and while the disk fails."""
MAX_SALVAGE_ROUNDS = 5
"""What was not kept by then is something that would never be."""


class StoreMaintenance(Struct):
    """Three jobs, which run from the start on until they are done or cancelled."""

    reactor: Any
    store: Store
    feed: Callable[[Event], None]
    warnings: dict[str, str]
    """What a person should know is put here, by kind, for as long as it goes on."""

    async def check(self, last_n: int) -> None:
        """
        Look once at every run up to the arrival number *last_n*, and fetch damaged
        ones; what came since the start was checked then.
        """
        await deferLater(self.reactor, FIRST_CHECK_DELAY)
        steps = verify_batches(self.store.reader, last_n)
        try:
            while (found := await self._next(steps)) is not None:
                for damaged in found:
                    log.warn(
                        "entries {run.first} to {run.last} of author {author} were"
                        " damaged on disk: other members are asked for them",
                        run=damaged.segment,
                        author=f"{damaged.feed.author.hex()[:8]}/{damaged.feed.epoch}",
                    )
                    self.feed(damaged)
                await deferLater(self.reactor, STEP_PAUSE)
        except GossipChatError as why:
            self.warnings["check"] = str(why)
            log.error("the database could not be checked: {why}", why=str(why))

    async def trim(self, config: StoreConfig) -> None:
        """Remove what is too old or too much, for ever."""
        reactor, store, quota = self.reactor, self.store, config.author_bytes_per_day
        delay = min(config.trim_interval, FIRST_CHECK_DELAY)
        while True:
            due = reactor.seconds() + delay
            while (left := due - reactor.seconds()) > 0:
                await deferLater(reactor, min(left, GROWTH_CHECK_INTERVAL))
                if 0 < config.max_bytes < GROWTH_DIVISOR * store.bytes_since_trim:
                    break
            delay = config.trim_interval
            with suppress(GossipChatError):  # the status tells of a disk that fails
                for raised in await call_in_worker(
                    reactor, store.trim, config, wall_ms()
                ):
                    self.feed(raised)
                    delay = STEP_PAUSE
            self.warnings.pop("quota", None)
            if 0 < quota < (said := store.local_bytes_today):
                self.warnings["quota"] = (
                    f"this node has said {said / 2**20:.0f} MiB today: others keep the"
                    f" newest {quota / 2**20:.0f} MiB of that, unless"
                    " author_bytes_per_day in their settings is more"
                )

    async def salvage(self, aside: Path, holds: Callable[[EntryId], bool]) -> None:
        """
        Read through the database that was moved *aside* until the peer *holds* all that
        can be read, since nobody else may have it. What other members bring meanwhile
        is not taken again. Cancelled, or if it fails, it begins anew at the next start.
        """
        reactor, store = self.reactor, self.store
        await deferLater(reactor, SALVAGE_DELAY)
        for _ in range(MAX_SALVAGE_ROUNDS):
            all_held, steps = True, salvage(aside)
            seen = defaultdict[FeedId, Ranges](Ranges)
            while (runs := await self._next(steps)) is not None:
                while not store.ok:
                    await deferLater(reactor, SALVAGE_ROUND_PAUSE)
                lacking = []
                for run in runs:  # a second one at a place is of another branch
                    id, met = EntryId._make((*run.signed, run.first)), seen[run.signed]
                    if met.within(run.first, run.last) or not holds(id):
                        lacking.append(run.encoded)
                    seen[run.signed] = met.union(span(run.first, run.last))
                if lacking:
                    all_held = False
                    self.feed(Salvaged(tuple(lacking)))
                await deferLater(reactor, SALVAGE_STEP_PAUSE)
            if all_held:
                break
            await deferLater(reactor, SALVAGE_ROUND_PAUSE)
        store.end_salvage()

    def _next(self, steps: Iterator[object]) -> Any:
        """Take the next of *steps* on the reading thread; fires with it, or None."""
        return call_in_worker(
            self.reactor, self.store.read, lambda _: next(steps, None)
        )
