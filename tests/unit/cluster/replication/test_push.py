"""Tests for the Plumtree broadcast: pruning, announcing and grafting."""

import pytest

from gossipchat.cluster.effects import RoundTrip, Stalled, StartTimer, TimerFired
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import LinkEnded, LinkOpened
from gossipchat.cluster.replication.push import (
    GRAFT_HOPS,
    HOP_DELAY,
    MAX_NEW_FEED_INTERVAL,
)
from gossipchat.cluster.replication.state import TimerKey
from gossipchat.cluster.wire.frames import Frame, Graft, Have, Prune, Want
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    batches_frame,
    have,
    key,
    make_batches,
    next_batch,
    want,
)

CONFIG = ReplicationConfig()
BATCHES = make_batches(1, 40)
AUTHOR = FEED.author
PRUNE = Prune((AUTHOR,))
GRAFT = Graft((AUTHOR,))
GRAFT_TIMEOUT = GRAFT_HOPS * HOP_DELAY

SentFrames = list[tuple[int, Frame]]


def node_in_tree() -> ReplicationHarness:
    """
    Start a node whose broadcast tree parent is on link 1. Links 2 and 3 are pruned.
    """
    node = ReplicationHarness(1, 2, 3)
    for link in (1, 2, 3):
        node.receive_batches(link, BATCHES[0])
    assert take_requests(node) == [(2, PRUNE), (3, PRUNE)]
    return node


def take_requests(node: ReplicationHarness) -> SentFrames:
    """Return the Want, Prune and Graft frames sent since the last call."""
    return [
        (link, frame)
        for link, frame in node.drain_all()
        if isinstance(frame, Want | Prune | Graft)
    ]


def requests_after(node: ReplicationHarness, seconds: float) -> SentFrames:
    """Let time pass, fire the graft timer and return the resulting requests."""
    node.now += seconds
    node.handle(TimerFired(TimerKey.GRAFT))
    return take_requests(node)


# --- Pruning --------------------------------------------------------------------------


def test_broadcast_tree_parent_is_not_pruned_for_sending_a_duplicate() -> None:
    node = node_in_tree()

    node.receive_batches(1, BATCHES[0])

    assert take_requests(node) == []


def test_pruned_neighbor_that_delivers_a_batch_first_becomes_the_tree_parent() -> None:
    """Otherwise two nodes could each end up waiting for the other."""
    node = node_in_tree()

    node.receive_batches(2, BATCHES[1])
    node.receive_batches(1, BATCHES[1])

    assert take_requests(node) == [(2, GRAFT), (1, PRUNE)]


def test_duplicate_of_a_backfilled_batch_does_not_prune_any_link() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 1))

    node.receive_batches(2, BATCHES[0])
    node.receive_batches(1, BATCHES[0])

    assert take_requests(node) == [(1, want(1, 1))]


def test_new_link_is_pruned_from_an_authors_tree_unless_it_leads_to_that_author() -> (
    None
):
    node = node_in_tree()

    node.handle(LinkOpened(4, peer=key(4), dialed=True))
    node.handle(LinkOpened(5, peer=AUTHOR, dialed=True))

    assert take_requests(node) == [(4, PRUNE)]


@pytest.mark.parametrize(
    ("delay", "pruned_link"),
    [
        pytest.param(HOP_DELAY / 2, 1, id="slightly-slower"),
        pytest.param(2 * HOP_DELAY, 9, id="much-slower"),
    ],
)
def test_author_becomes_the_tree_parent_unless_the_direct_link_is_much_slower(
    delay: float, pruned_link: int
) -> None:
    node = node_in_tree()
    node.handle(LinkOpened(9, peer=AUTHOR, dialed=True))

    node.now += delay
    node.receive_batches(9, BATCHES[0])
    assert take_requests(node) == [(pruned_link, PRUNE)]

    # A pruned direct link gets another chance at the next digest interval.
    node.handle(TimerFired(TimerKey.DIGEST))
    assert take_requests(node) == ([(9, GRAFT)] if pruned_link == 9 else [])


# --- Announcing -----------------------------------------------------------------------


def node_with_lazy_link(*, dialed: bool = True) -> ReplicationHarness:
    """
    Start a node whose broadcast tree parent is on link 1. Link 2 has sent it a Prune.
    """
    node = ReplicationHarness(1)
    node.open_link(2, dialed=dialed)
    node.receive_batches(1, BATCHES[0])
    node.receive(2, PRUNE)
    node.drain_all()
    return node


def fire_announce_timers(node: ReplicationHarness) -> float:
    """Fire announcement timers until none is left, and return the elapsed time."""
    elapsed = 0.0
    # Firing a timer can append another one, which this loop then reaches.
    for effect in node.effects:
        if isinstance(effect, StartTimer) and effect.key == TimerKey.ANNOUNCE:
            elapsed += effect.delay
            node.now += effect.delay
            node.handle(TimerFired(effect.key))
    return round(elapsed, 6)


@pytest.mark.parametrize(("dialed", "intervals"), [(True, 1), (False, 2)])
def test_first_announcement_is_prompt_and_later_ones_wait_for_the_interval(
    dialed: bool, intervals: int
) -> None:
    """The side that accepted the link waits one interval longer than the dialer."""
    node = node_with_lazy_link(dialed=dialed)

    node.receive_batches(1, BATCHES[1])
    assert fire_announce_timers(node) == CONFIG.announce_delay
    assert node.drain_all() == [(2, have(1, 2, fresh=True))]

    node.receive_batches(1, BATCHES[2])
    node.receive_batches(1, BATCHES[3])
    assert fire_announce_timers(node) == intervals * CONFIG.announce_interval
    assert node.drain_all() == [(2, have(1, 4, fresh=True))]


def fetch_first_batch(node: ReplicationHarness, number: int) -> None:
    """Let the node backfill the first batch of a new author's feed over link 1."""
    node.receive(1, have(1, 1, feed=author(number).feed))
    node.drain_all()
    node.receive_batches(1, next_batch(author(number)))


def test_new_feeds_are_advertised_together_to_the_neighbors_that_lack_them() -> None:
    node = ReplicationHarness(1, 2, 3)
    for number in (7, 8):
        fetch_first_batch(node, number)
        node.receive(3, have(1, 1, feed=author(number).feed))
    assert node.drain_all() == []

    node.advance(CONFIG.announce_delay)

    ((link, frame),) = node.drain_all()
    assert link == 2
    assert isinstance(frame, Have)
    assert [item.feed for item in frame.feeds] == [author(7).feed, author(8).feed]


def test_large_cluster_collects_the_new_feeds_that_follow_the_first() -> None:
    node = ReplicationHarness(1, 2)
    node.update_members(*range(100, 200))
    fetch_first_batch(node, 7)
    node.advance(CONFIG.announce_delay)
    assert node.drain_all() == [(2, have(1, 1, feed=author(7).feed))]

    for number in (8, 9):
        fetch_first_batch(node, number)
        node.advance(MAX_NEW_FEED_INTERVAL / 3)
        assert node.drain_all() == []
    node.advance(MAX_NEW_FEED_INTERVAL / 2)

    ((_, frame),) = node.drain_all()
    assert isinstance(frame, Have)
    assert [item.feed for item in frame.feeds] == [author(8).feed, author(9).feed]


def test_new_feed_is_advertised_at_once_when_its_next_batch_is_pushed() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 1))
    node.receive_batches(1, BATCHES[0])
    node.drain_all()

    node.receive_batches(1, BATCHES[1])

    assert node.drain_all() == [(2, have(1, 1)), (2, batches_frame(BATCHES[1]))]


def test_batch_is_not_announced_to_a_neighbor_that_announced_it_first() -> None:
    node = node_with_lazy_link()
    node.receive_batches(1, BATCHES[1])

    node.receive(2, have(1, 2, fresh=True))
    fire_announce_timers(node)

    assert node.drain_all() == []


def test_grafted_node_pushes_both_unannounced_and_later_batches() -> None:
    node = node_with_lazy_link()
    node.receive_batches(1, BATCHES[1])

    node.receive(2, GRAFT)
    node.receive_batches(1, BATCHES[2])
    fire_announce_timers(node)

    assert node.drain_all() == [(2, batches_frame(batch)) for batch in BATCHES[1:3]]


# --- Grafting -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("round_trip", "timeout"), [(0.001, GRAFT_TIMEOUT), (0.1, 0.3)]
)
def test_announcer_is_grafted_after_a_timeout_and_its_batch_is_forwarded(
    round_trip: float, timeout: float
) -> None:
    node = node_in_tree()
    node.update_members(2)
    node.handle(RoundTrip(key(2), round_trip))

    effects = node.receive(2, have(1, 2, fresh=True))
    assert StartTimer(TimerKey.GRAFT, HOP_DELAY) in effects
    assert requests_after(node, timeout - 0.01) == []
    assert requests_after(node, 0.01) == [(2, want(2, 2)), (2, GRAFT)]

    node.receive_batches(2, BATCHES[1])
    assert (3, batches_frame(BATCHES[1])) in node.drain_all()


def test_announcer_is_not_grafted_if_the_batch_arrives_in_time() -> None:
    node = node_in_tree()
    node.receive(2, have(1, 2, fresh=True))

    node.receive_batches(1, BATCHES[1])
    node.now += GRAFT_TIMEOUT

    assert node.handle(TimerFired(TimerKey.GRAFT)) == []


def test_next_announcer_is_grafted_if_the_first_graft_delivers_nothing() -> None:
    node = node_in_tree()
    for link in (2, 3):
        node.receive(link, have(1, 2, fresh=True))

    assert requests_after(node, GRAFT_TIMEOUT) == [(2, want(2, 2)), (2, GRAFT)]
    assert requests_after(node, GRAFT_TIMEOUT) == [(3, want(2, 2)), (3, GRAFT)]


def test_slow_tree_parent_postpones_a_graft_only_up_to_the_maximum_delay() -> None:
    node = node_in_tree()
    node.receive(2, have(1, 40, fresh=True))
    step = CONFIG.max_graft_delay / 30

    for batch in BATCHES[1:30]:
        assert requests_after(node, step) == []
        node.receive_batches(1, batch)

    assert requests_after(node, step) == [(2, want(31, 40)), (2, GRAFT)]


def test_local_stall_does_not_cause_a_graft() -> None:
    node = node_in_tree()
    node.receive(2, have(1, 2, fresh=True))

    node.now += 5
    node.handle(Stalled(5))

    assert requests_after(node, HOP_DELAY) == []


def test_batch_announced_by_the_tree_parent_is_requested_immediately() -> None:
    """The parent has not acted on our graft, so the graft is repeated as well."""
    node = node_in_tree()

    node.receive(1, have(1, 2, fresh=True))

    assert take_requests(node) == [(1, want(2, 2)), (1, Graft((FEED.author,)))]


def test_large_announced_range_is_backfilled_without_a_graft() -> None:
    node = node_in_tree()

    node.receive(2, have(1, 5000, fresh=True))

    assert [type(frame) for _link, frame in take_requests(node)] == [Want, Want]


def test_announcer_is_not_grafted_for_entries_that_are_being_backfilled() -> None:
    node = node_in_tree()
    node.receive(2, have(1, 3, fresh=True))
    node.receive(3, have(1, 3))
    assert requests_after(node, GRAFT_TIMEOUT) == [(3, want(2, 3))]

    node.handle(LinkEnded(3, reason=None))
    assert take_requests(node) == [(2, want(2, 3))]


@pytest.mark.parametrize(
    ("closed_link", "grafted_links"),
    [pytest.param(1, [2, 3], id="parent"), pytest.param(2, [], id="pruned-link")],
)
def test_all_links_are_grafted_only_when_the_link_to_the_tree_parent_closes(
    closed_link: int, grafted_links: list[int]
) -> None:
    node = node_in_tree()

    node.handle(LinkEnded(closed_link, reason=None))

    assert take_requests(node) == [(link, GRAFT) for link in grafted_links]
