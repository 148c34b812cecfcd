"""
Remember how much of each local feed another member has stored.

A receipt for one entry would not do, because a node can stop, and retention can delete
entries, before anyone has confirmed them. The node therefore saves one sequence number
per feed, up to which receipts have left no gap.
"""

from collections.abc import Iterator, Mapping
from functools import lru_cache

from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.cluster.log.feed import Feed
from gossipchat.cluster.membership.events import PersistCounter
from gossipchat.cluster.wire.datagrams import ReceiptDatagram

INTRODUCTION_SEQ = 1
"""The first entry of a feed only names its author, so it needs no confirmation."""

_CONFIRMED = "confirmed"
_LOST = "lost"
_LOSS_REPORTED = "loss reported"


class Copies:
    """
    Which of the entries that this node has written are on another member's disk.

    Args:
        state: The shared chat state.
        counters: The counters that earlier runs have saved.
    """

    def __init__(self, state: ChatState, counters: Mapping[str, int]) -> None:
        self._state = state
        self._counters = dict(counters)

    def confirmed_up_to(self, feed: FeedId) -> int:
        """Return the sequence number up to which a feed needs no more receipts."""
        return self._counters.get(_name(_CONFIRMED, feed), INTRODUCTION_SEQ)

    def unconfirmed(self) -> list[EntryId]:
        """Return the last entry of each local feed that needs a receipt."""
        ends = (feed.id.entry(feed.end.first - 1) for feed in self._feeds())
        return [end for end in ends if end.seq > self.confirmed_up_to(end.feed)]

    def is_confirmed(self, entry: EntryId) -> bool:
        """Return whether a feed needs no more receipts up to an entry."""
        for feed in self._feeds():
            if feed.id == entry.feed:
                # A fork moves entries to a branch, which is confirmed separately.
                last = min(entry.seq, feed.end.first - 1)
                return last <= self.confirmed_up_to(feed.id)
        return True

    def needs_receipt(self, entry: EntryId) -> bool:
        """Return whether an entry, stored or not, is this node's and is unconfirmed."""
        is_local = self._state.devices.get(entry.author) is not None
        return is_local and entry.seq > self.confirmed_up_to(entry.feed)

    @property
    def has_loss(self) -> bool:
        """Whether retention has deleted an entry that no member had confirmed."""
        return any(
            feed.floor > self.confirmed_up_to(feed.id)
            or self._counters.get(_name(_LOST, feed.id))
            for feed in self._feeds()
        )

    @property
    def is_loss_reported(self) -> bool:
        """Whether this run or an earlier one was told of a loss, and has not sent."""
        return bool(self._counters.get(_LOSS_REPORTED))

    def record_reported_loss(self) -> list[PersistCounter]:
        """Remember that the program knows of a loss, even if the error ends it."""
        return self._save(_LOSS_REPORTED, 1)

    def accept_loss(self) -> list[PersistCounter]:
        """Stop expecting receipts for the entries that retention has deleted."""
        changes = []
        for feed in self._feeds():
            confirmed = max(feed.floor, self.confirmed_up_to(feed.id))
            changes += self._set(_CONFIRMED, feed.id, confirmed)
            changes += self._set(_LOST, feed.id, 0)
        return changes + self._save(_LOSS_REPORTED, 0)

    def handle_receipt(self, receipt: ReceiptDatagram) -> list[PersistCounter]:
        """Record a receipt, unless the member lacks entries that we can still send."""
        confirmed = self.confirmed_up_to(receipt.feed)
        if receipt.end <= confirmed:
            return []  # Only the first member's receipt for an entry is news.
        if self._state.devices.get(receipt.feed.author) is None:
            return []
        if self._state.log.tip_at(receipt.feed.entry(receipt.end)) != receipt.tip:
            return []
        if receipt.first <= confirmed + 1:
            return self._set(_CONFIRMED, receipt.feed, receipt.end)
        return self._handle_gap(receipt, confirmed)

    def _handle_gap(
        self, receipt: ReceiptDatagram, confirmed: int
    ) -> list[PersistCounter]:
        feed = next((each for each in self._feeds() if each.id == receipt.feed), None)
        if feed is None or feed.ranges.within(confirmed + 1, receipt.first - 1):
            return []
        changes = []
        if feed.floor > confirmed:
            # The gap will disappear from receipts when the member's own retention
            # passes it, so this is the only chance to notice.
            changes += self._set(_LOST, feed.id, 1)
        return changes + self._set(_CONFIRMED, feed.id, receipt.end)

    def _feeds(self) -> Iterator[Feed]:
        for device in self._state.devices:
            yield from self._state.log.feeds_by(device.key)

    def _set(self, what: str, feed: FeedId, value: int) -> list[PersistCounter]:
        return self._save(_name(what, feed), value)

    def _save(self, name: str, value: int) -> list[PersistCounter]:
        if self._counters.get(name, 0) == value:
            return []
        self._counters[name] = value
        return [PersistCounter(what=name, value=value)]


@lru_cache(maxsize=256)
def _name(what: str, feed: FeedId) -> str:
    return f"{what} {feed.author.hex()}/{feed.epoch}"
