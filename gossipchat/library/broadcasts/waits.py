"""Wait until a member has the others' broadcasts, or until another has its own."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from math import inf

from twisted.internet.task import deferLater

from gossipchat.base.errors import (
    BroadcastLostError,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.base.wording import join_with_and
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.protocol.core.events import AskForReceipts, ReportExpired
from gossipchat.chat.storage.messages.broadcasts import (
    last_readable_position,
    last_waiting_broadcast,
)
from gossipchat.cluster.log.ranges import Ranges
from gossipchat.cluster.member.async_utils import POLL_INTERVAL
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, Status
from gossipchat.cluster.membership.identity import IDENTITY_TAG, KIND_TAG
from gossipchat.cluster.replication.events import CompareLogs
from gossipchat.library.public_errors import STOPPED

COMPARISON_INTERVAL = 0.2
"""Seconds between comparisons, while every neighbor is still fetching."""

LOSS_CHECK_TIME = 3.0
"""Seconds for which ``flush`` asks whether members have the broadcasts that retention
has deleted here. They may have stored them without confirming it."""

MAX_NAMES = 3
"""Number of members that an error names."""


class Wait:
    """
    One call of ``caught_up`` or ``flush``.

    Args:
        member: The running member.
        storage: Its storage.
        timeout: Seconds after which to raise ``WaitTimeoutError``, or None.
        is_open: Returns False once the member has stopped.
    """

    def __init__(
        self,
        member: RunningMember,
        storage: ChatStorage,
        timeout: float | None,
        is_open: Callable[[], bool],
    ) -> None:
        self._member = member
        self._storage = storage
        self._is_open = is_open
        self._now = member.reactor.seconds
        self._replication = member.peer.replication
        self._catch_up = self._replication.catch_up
        self._copies = chat_of(member.peer).receipts.copies
        self._timeout = inf if timeout is None else timeout
        self._deadline = self._now() + self._timeout
        self._failure = ""

    # --- Catching up ------------------------------------------------------------------

    async def caught_up(self) -> int:
        """Fetch what the neighbors have, and return the last broadcast's position."""
        self._failure = "not caught up"
        while not await self._compare_and_fetch():
            await self._pause(self._describe_fetching(), COMPARISON_INTERVAL)

        # A later notice would end the subscription that the program is about to start.
        while chat_of(self._member.peer).news.has_unreported_expiry:
            self._member.driver.feed(ReportExpired())
            await self._pause("some entries have expired before they could be fetched")

        # Broadcasts become readable in order, so some may still wait for earlier ones.
        last = await self._storage.read(last_waiting_broadcast)
        query = partial(last_readable_position, waited_for=last)
        while (position := await self._storage.read(query)) is None:
            self._member.driver.feed(ReportExpired())
            await self._pause("some broadcasts are waiting for earlier ones to arrive")
        return position

    async def _compare_and_fetch(self) -> bool:
        """Fetch what the neighbors have now, and return whether that is conclusive."""
        since = self._now()
        while obstacle := self._comparison_obstacle(since):
            if self._is_alone():
                return True
            await self._pause(obstacle)
        is_conclusive = self._catch_up.is_conclusive(since)
        # What is sent from now on does not count, or a steady load would never end.
        outstanding = self._catch_up.outstanding(self._now())
        while obstacle := self._fetching_obstacle(outstanding):
            await self._pause(obstacle)
        return is_conclusive

    def _comparison_obstacle(self, since: float) -> str | None:
        self._member.driver.feed(CompareLogs(since=since))  # A link may have opened.
        if unanswered := self._catch_up.unanswered(since):
            if set(unanswered) <= set(self._catch_up.fetching_neighbors()):
                return self._describe_fetching()
            return f"no answer from {self._names(unanswered)}"
        if not self._replication.catch_up.compared_since(since):
            return self._describe_isolation()
        if self._catch_up.is_linking:
            return "this member is still connecting to the others"
        return None

    def _fetching_obstacle(self, outstanding: dict[FeedId, Ranges]) -> str | None:
        if self._replication.inventory.refusals():
            return "this member is refusing entries, as its status explains"
        self._catch_up.discard_stored(outstanding)
        if not outstanding:
            return None
        if failure := self._storage.database.transactions.failure:
            return failure
        authors = dict.fromkeys(feed.author for feed in outstanding)
        return f"entries from {self._names(authors)} were offered, but have not arrived"

    def _is_alone(self) -> bool:
        joining = self._member.joining
        seeds = joining.seeds
        if joining.has_other_seeds or seeds.is_joining or seeds.is_rejoining:
            return False
        return not self._others_with_chat() and not self._replication.state.neighbors

    def _describe_fetching(self) -> str:
        fetching = self._catch_up.fetching_neighbors()
        if not fetching:
            return "this member is still comparing logs with its neighbors"
        return f"its neighbors are still fetching, too: {self._names(fetching)}"

    # --- Flushing ---------------------------------------------------------------------

    async def flush(self, is_written: Callable[[], bool]) -> None:
        """
        Wait until other members have stored this member's broadcasts.

        Args:
            is_written: Returns whether they are on this member's disk.
        """
        self._failure = "no other member has confirmed every broadcast"
        while not is_written():
            await self._pause("some are not on this member's disk yet")
        while self._storage.is_salvaging_unconfirmed:
            await self._pause("some may still be in the damaged database")

        ends = self._copies.unconfirmed()
        gives_up_at = min(self._now() + LOSS_CHECK_TIME, self._deadline)
        while not all(map(self._copies.is_confirmed, ends)):
            if self._copies.has_loss and self._now() >= gives_up_at:
                break
            self._member.driver.feed(AskForReceipts())
            await self._pause(self._describe_delay(ends))
        if self._copies.has_loss:
            raise BroadcastLostError(
                "retention has deleted broadcasts that no other member had confirmed:"
                " send them again, and raise retention.max_age or retention.max_bytes"
            )

    def _describe_delay(self, ends: Iterable[EntryId]) -> str:
        if not self._replication.state.neighbors:
            return self._describe_isolation()
        count = sum(
            max(0, end.seq - self._copies.confirmed_up_to(end.feed)) for end in ends
        )
        neighbors = self._names(each.peer for each in self._replication.state.neighbors)
        return f"still sending up to {count} log entries to {neighbors}"

    # --- Shared -----------------------------------------------------------------------

    async def _pause(self, obstacle: str, seconds: float = POLL_INTERVAL) -> None:
        """Wait a moment, or raise an error that names the obstacle if time is up."""
        remaining = self._deadline - self._now()
        if remaining <= 0:
            raise WaitTimeoutError(
                f"{self._failure} after {self._timeout:g} s: {obstacle}"
            )
        await deferLater(self._member.reactor, min(seconds, remaining))
        if not self._is_open():
            raise UsageError(STOPPED)

    def _describe_isolation(self) -> str:
        if not self._member.joined.has_fired:
            problems = self._member.joining.seeds.problems()
            return "; ".join(["this member has not joined", *problems])
        others = self._others_with_chat()
        if not others:
            return "no other member stores broadcasts"
        live = [each.name for each in others if each.is_live]
        if live:
            return f"this member has no link to {_abbreviate(live)}"
        dead = _abbreviate([each.name for each in others])
        return f"every other member that stores broadcasts is dead: {dead}"

    def _others_with_chat(self) -> list[Member]:
        """Return the other members that have a log, except those that have left."""
        return [
            each
            for each in self._member.members.all()
            if each.status is not Status.LEFT and self._is_other_with_chat(each)
        ]

    def _is_other_with_chat(self, member: Member) -> bool:
        if member.key is None or member.key == self._member.key:
            return False
        if IDENTITY_TAG in member.tags:
            return KIND_TAG not in member.tags
        # The member is known only from an earlier run, which did not save its tags.
        return bool(self._replication.log.feeds_by(member.key))

    def _names(self, keys: Iterable[AuthorKey]) -> str:
        name_of = self._member.peer.name_of
        return _abbreviate([name_of(key) or f"node {key.hex()[:8]}" for key in keys])


def _abbreviate(names: Iterable[str]) -> str:
    shown = sorted(names)
    if len(shown) > MAX_NAMES:
        shown[MAX_NAMES:] = [f"{len(shown) - MAX_NAMES} more"]
    return join_with_and(shown)
