"""
Decide which messages of a private room's former member remain valid.

A removed member could sign new entries with old sequence numbers and dates, so a cutoff
number or date would not stop them. Instead, a removal lists the ranges (*spans*) of the
member's log that the remover's node has, each with the hash of its last entry. An entry
remains valid, or is *retained*, if the log's hash chain leads from it to such a hash.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple

from msgspec import Meta

from gossipchat.log.batch import Batch
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.feed import Feed
from gossipchat.types import FeedId

TIP_BYTES = 16
"""Length in bytes of the hash prefix that identifies the last entry of a range."""

MAX_SPANS = 64
"""Maximum number of entry ranges per epoch that are read from a member's removal. An
unforked feed has far fewer."""

_Seq = Annotated[int, Meta(ge=1, le=MAX_SEQ)]


class HeldSpan(NamedTuple):
    """
    A range of consecutive entries that a node has from one feed.

    When a member is removed from a private room, the removal lists such ranges to say
    which of the member's messages remain valid.
    """

    epoch: int
    first: _Seq
    last: _Seq
    tip: bytes
    """A prefix of the last entry's hash. Empty if retention has deleted the entries."""


SpansByDevice = Mapping[bytes, Sequence[HeldSpan]]


class HashChain(NamedTuple):
    """
    The stored batches that are proven to belong to a range of a member's log.

    The proof is that their hashes link up to the hash of the range's last entry.
    """

    tips: frozenset[bytes]
    first: int
    """The first sequence number of the earliest batch."""


Chains = Mapping[HeldSpan, HashChain]


def held_spans(feed: Feed) -> Iterator[HeldSpan]:
    """Yield the ranges of a feed that this node has, or that retention deleted."""
    epoch = feed.signed.epoch
    if feed.floor and not feed.holds(feed.floor + 1):
        yield HeldSpan(epoch=epoch, first=1, last=feed.floor, tip=b"")
    for segment in feed.segments:
        first = 1 if segment.first == feed.floor + 1 else segment.first
        tip = segment.tip[:TIP_BYTES]
        yield HeldSpan(epoch=epoch, first=first, last=segment.last, tip=tip)


def spans_in(spans: SpansByDevice, feed: FeedId) -> tuple[HeldSpan, ...]:
    """Return the ranges of one feed that a member's removal lists as still valid."""
    of_device = spans.get(feed.author, ())
    return tuple(span for span in of_device if span.epoch == feed.epoch)[:MAX_SPANS]


def chain_of(span: HeldSpan, batches: Iterable[tuple[int, bytes, bytes]]) -> HashChain:
    """
    Find the batches that belong to a range, by following hashes back from its end.

    Args:
        span: The range, which includes the hash of its last entry.
        batches: The first sequence number, previous hash and last hash of each stored
            batch in the span, from any branch, in descending order.
    """
    tips = set()
    lowest = span.last + 1
    wanted = span.tip
    for first, prev, tip in batches:
        if wanted in (tip, tip[:TIP_BYTES]):
            tips.add(tip)
            lowest = first
            wanted = prev
    return HashChain(tips=frozenset(tips), first=lowest)


def is_in_spans(
    batch: Batch, seq: int, tip: bytes, spans: Iterable[HeldSpan], chains: Chains
) -> bool | None:
    """
    Return whether a former member's entry is in the ranges that remain valid.

    The entry is number ``seq`` of ``batch``, and ``tip`` is the hash of the batch's
    last entry. Returns None if the answer cannot be known until more of the feed
    arrives.
    """
    found: bool | None = False
    for span in spans:
        if span.epoch == batch.signed.epoch and span.first <= seq <= span.last:
            chain = chains.get(span)
            is_trimmed = not span.tip and batch.feed == batch.signed
            if is_trimmed or (chain and tip in chain.tips):
                return True
            if chain is None or batch.last < chain.first:
                found = None
    return found
