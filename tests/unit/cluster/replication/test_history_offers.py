"""Tests for what a node offers to a newcomer as history."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.effects import Publish
from gossipchat.cluster.replication.events import JoinReported, LinkOpened
from gossipchat.cluster.wire.frames import Digest, FeedRanges, Have
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    key,
    make_batches,
)

NEWCOMER = 2


def offer_to_newcomer(
    node: ReplicationHarness, *, ms_since_join: int, hello_sent_at: float
) -> FeedRanges:
    """Open a link to a newcomer that is not listed yet, and return what it is told."""
    node.handle(
        LinkOpened(NEWCOMER, key(NEWCOMER), dialed=True, hello_sent_at=hello_sent_at)
    )
    node.drain_all()
    nothing = ReplicationHarness().core.state.inventory.digest()
    node.receive(NEWCOMER, Digest(nothing, ms_since_join=ms_since_join))
    (answer,) = (each for each in node.frames_sent(NEWCOMER) if isinstance(each, Have))
    return answer.feeds[0]


def test_entry_after_the_join_is_news_even_if_our_end_of_the_link_opens_late() -> None:
    node = ReplicationHarness(1)
    old, news = make_batches(1, 2)
    node.receive_batches(1, old)
    node.advance(2)
    joined_at = node.now
    node.advance(0.01)
    node.receive_batches(1, news)
    node.advance(0.5)

    offer = offer_to_newcomer(node, ms_since_join=51, hello_sent_at=joined_at + 0.05)

    assert offer.history == 1
    assert offer.earlier_history == (1, 1, 1, 0, 0)


def test_entry_that_another_has_overtaken_since_the_join_is_not_history() -> None:
    node = ReplicationHarness(1)
    old, _overtaken, latest = make_batches(1, 3)
    node.receive_batches(1, old)
    node.advance(2)
    node.receive_batches(1, latest)

    offer = offer_to_newcomer(node, ms_since_join=100, hello_sent_at=node.now)

    assert offer.history == 1


@pytest.mark.parametrize(
    ("ms_sooner", "history", "earlier"),
    [(-50, 9, (8, 7, 6, 5, 4)), (50, 8, (7, 6, 5, 4, 4)), (2500, 5, (5, 5, 4, 4, 4))],
)
def test_new_node_passes_on_only_the_history_from_before_the_other_join(
    ms_sooner: int, history: int, earlier: tuple[int, ...]
) -> None:
    node = ReplicationHarness(1)
    node.handle(JoinReported())
    node.advance(0.1)
    ranges = FeedRanges.of(FEED, ((1, 9),))
    ranges = replace(ranges, history=9, earlier_history=(8, 7, 6, 5, 4))
    node.receive(1, Have(feeds=(ranges,), fresh=False))
    node.receive_batches(1, *make_batches(1, 9))

    offer = offer_to_newcomer(
        node, ms_since_join=100 + ms_sooner, hello_sent_at=node.now
    )

    assert (offer.history, offer.earlier_history) == (history, earlier)


def test_local_entry_that_joins_a_waiting_push_is_news_to_a_newcomer() -> None:
    node = ReplicationHarness(1, push_burst=1)
    node.advance(2)
    pushed, held, news = make_batches(1, 3)
    node.handle(Publish(pushed))
    node.handle(Publish(held))
    node.advance(0.02)
    node.handle(Publish(news))
    assert node.core.state.pacer.held[FEED].highest == news.last

    offer = offer_to_newcomer(node, ms_since_join=10, hello_sent_at=node.now)

    assert offer.history == held.last
