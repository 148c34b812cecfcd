"""Tests for sending and receiving batches, including disk failures and bad input."""

from collections import Counter
from typing import Any, cast

from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    HandlingFailed,
    Notify,
    Publish,
    Stalled,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.events import EndLink, FrameReceived, Load, Loaded
from gossipchat.cluster.replication.state import TimerKey
from gossipchat.cluster.wire.frames import (
    Batches,
    Close,
    Frame,
    Have,
    Prune,
    UnknownFrame,
)
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    arrived_live,
    batches_frame,
    have,
    key,
    lack,
    make_batches,
    want,
)

BATCHES = make_batches(1, 5)
(OTHER_BATCH,) = make_batches(9, 1)
TAMPERED = BATCHES[1].encoded[:-1] + b"!"


def receive_together(node: ReplicationHarness, *frames: tuple[int, Frame]) -> None:
    """Deliver several (link, frame) pairs in a single event."""
    received = tuple(FrameReceived(link, frame) for link, frame in frames)
    node.handle(events.FramesReceived(received))


def test_batch_is_not_pushed_to_its_sender_its_announcer_or_its_author() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(2, have(1, 3, fresh=True))
    node.handle(events.LinkOpened(3, peer=FEED.author, dialed=True))

    node.receive_batches(1, BATCHES[0])

    assert not any(isinstance(frame, Batches) for _link, frame in node.drain_all())


def test_next_frames_are_written_to_a_link_only_after_its_buffer_has_drained() -> None:
    """The batches are not on disk yet, so they stay in memory despite a tiny cache."""
    node = ReplicationHarness(1, 2, cache_bytes=1)
    for batch in BATCHES:
        node.receive_batches(1, batch)
    assert node.batches_sent(2) == BATCHES[:1]

    node.drain(2)
    assert node.batches_sent(2) == BATCHES
    assert len(node.frames_sent(2)) == 2
    assert node.drain(2) == []


def test_busy_feeds_take_turns_and_do_not_delay_a_quiet_feed() -> None:
    node = ReplicationHarness(1, 2, flush_bytes=900)
    backlog = [batch for number in range(8) for batch in make_batches(number, 30)]
    node.receive_batches(1, *sorted(backlog, key=lambda batch: batch.first))

    for flush_count in range(2, 11):
        node.drain(2)
        assert len(node.batches_sent(2)) == 5 * flush_count
    sent_per_feed = Counter(batch.feed for batch in node.batches_sent(2))
    assert len(sent_per_feed) == 8
    assert max(sent_per_feed.values()) - min(sent_per_feed.values()) <= 4

    node.receive_batches(1, OTHER_BATCH)
    node.drain(2)
    assert node.batches_sent(2)[50] == OTHER_BATCH


def test_flood_neither_evicts_a_quiet_feed_from_the_cache_nor_precedes_it() -> None:
    node = ReplicationHarness(1, cache_bytes=5000, push_burst=1000)
    flood = make_batches(7, 60)
    for batch in flood[:30]:
        node.handle(Publish(batch))
    node.drain(1)
    load = node.effects_of(Load)[-1]
    loaded = flood[load.first - 1]
    # Answering keeps the link busy while the rest happens.
    node.receive(1, want(31, 31, feed=loaded.feed))
    already_sent = len(node.batches_sent(1))

    for batch in (OTHER_BATCH, *flood[30:]):
        node.handle(Publish(batch))
    node.handle(Loaded(1, load.feed, load.first, load.last, batches=(loaded,)))
    node.drain(1)

    assert node.batches_sent(1)[already_sent:] == [OTHER_BATCH, loaded]


def test_backfilled_batches_are_advertised_but_not_pushed() -> None:
    """Otherwise a returning node would get the same history from every neighbor."""
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 2))

    node.receive_batches(1, *BATCHES[:3])

    assert node.frames_sent(2) == [have(1, 2), batches_frame(BATCHES[2])]


def test_batch_is_sent_again_each_time_it_is_requested() -> None:
    """
    The neighbor may have failed to persist the batch the first time.

    Requests for entries that the node does not have are ignored.
    """
    node = ReplicationHarness(1)
    node.handle(Publish(BATCHES[0]))
    unavailable = [want(2, 2**60), want(1, 9, feed=OTHER_BATCH.feed)]

    for request in (*unavailable, want(1, 1), want(1, 1)):
        node.drain(1)
        node.receive(1, request)

    assert node.batches_sent(1) == [BATCHES[0]] * 3
    assert node.effects_of(Load) == []


def test_urgent_entries_are_loaded_from_disk_before_other_entries() -> None:
    """
    Only one read runs at a time, while the previous frames are being sent.

    Entries that turn out not to be on disk are skipped.
    """
    stored = Feed(FEED, [Segment(first=1, last=5, prev=b"", tip=b"")])
    node = ReplicationHarness(1, feeds=[stored], flush_bytes=900)
    receive_together(node, (1, want(1, 5)), (1, want(5, 5, urgent=True)))

    assert node.effects_of(Load)[-1] == Load(1, FEED, first=5, last=5, max_bytes=900)
    node.handle(Loaded(1, FEED, first=5, last=5, batches=(BATCHES[4],)))

    assert node.effects_of(Load)[-1] == Load(1, FEED, first=1, last=4, max_bytes=900)
    node.handle(Loaded(1, FEED, first=1, last=4, batches=(BATCHES[1],)))
    node.drain(1)

    assert node.effects_of(Load)[-1] == Load(1, FEED, first=3, last=4, max_bytes=900)
    node.handle(Loaded(1, FEED, first=3, last=4, batches=()))
    node.drain(1)

    assert len(node.effects_of(Load)) == 3
    assert node.batches_sent(1) == [BATCHES[4], BATCHES[1]]


def test_batch_that_could_not_be_persisted_is_forgotten_until_it_is_resent() -> None:
    node = ReplicationHarness(1)
    node.receive_batches(1, BATCHES[0])

    node.handle(BatchesNotPersisted((BATCHES[0],)))
    node.receive(1, want(1, 1))

    assert node.core.inventory.entries == 0
    assert node.frames_sent(1) == [lack(1, 1)]
    assert arrived_live(BATCHES[0]) in node.receive_batches(1, BATCHES[0])


def test_malformed_batch_closes_the_link_but_earlier_batches_are_accepted() -> None:
    node = ReplicationHarness(1, 2)

    effects = node.receive(1, Batches((BATCHES[0].encoded, BATCHES[1].encoded[:-1])))

    assert EndLink(1, "bad run") in effects
    assert Count("dropped.invalid_batch") in effects
    assert arrived_live(BATCHES[0]) in effects
    assert node.core.links() == (key(2),)


def test_salvaged_batches_are_accepted_once_and_corrupt_ones_are_skipped() -> None:
    node = ReplicationHarness(1)
    node.receive(1, have(1, 1))
    node.drain_all()
    intact = [batch.encoded for batch in BATCHES]
    salvaged = events.Salvaged((TAMPERED, b"not a batch", *intact))

    assert BatchesArrived(tuple(BATCHES)) in node.handle(salvaged)
    assert node.drain_all() == [(1, have(1, 5))]
    assert not node.core.state.links[1].requests, "the request should be canceled"

    assert node.handle(salvaged) == [
        Count("dropped.invalid_batch", 2),
        Count("batches.duplicate", 5),
    ]


def test_frames_received_together_are_coalesced_even_if_one_causes_an_error() -> None:
    """The result is one disk write, and one flush for each link."""
    node = ReplicationHarness(1, 2, 3)
    broken_frame = Have(cast(Any, None))

    receive_together(
        node,
        (1, batches_frame(BATCHES[0])),
        (3, broken_frame),
        (2, batches_frame(OTHER_BATCH)),
    )

    both_batches = (BATCHES[0], OTHER_BATCH)
    assert node.effects_of(BatchesArrived) == [arrived_live(*both_batches)]
    assert [send.link for send in node.effects_of(events.SendFrames)] == [1, 2, 3]
    assert node.batches_sent(3) == list(both_batches)
    (notification,) = node.effects_of(Notify)
    assert isinstance(notification.event, HandlingFailed)
    assert notification.event.item == FrameReceived(3, broken_frame)


def test_announcement_received_together_with_its_batch_starts_no_graft_timer() -> None:
    node = ReplicationHarness(1, 2)
    node.receive_batches(1, BATCHES[0])

    receive_together(node, (2, have(1, 2, fresh=True)), (1, batches_frame(BATCHES[1])))

    assert TimerKey.GRAFT not in [timer.key for timer in node.effects_of(StartTimer)]


def test_stale_and_irrelevant_events_have_no_effect_except_on_counters() -> None:
    node = ReplicationHarness(1)
    closed_link = 9
    irrelevant_events: list[events.Event] = [
        events.Drained(closed_link),
        events.LinkEnded(closed_link, reason=None),
        events.DialFailed(key(9), reason=""),
        FrameReceived(closed_link, have(1, 1)),
        Loaded(closed_link, FEED, first=1, last=2, batches=()),
        TimerFired("unknown timer"),
        TimerFired(TimerKey.WANTS),
        Stalled(3),
        BatchesPersisted((OTHER_BATCH,)),
        BatchesNotPersisted((OTHER_BATCH,)),
        FrameReceived(1, Prune((key(1),))),
        FrameReceived(1, UnknownFrame(99)),
        FrameReceived(1, Close("")),
    ]

    for event in irrelevant_events:
        assert all(isinstance(effect, Count) for effect in node.handle(event)), event


def test_result_of_another_disk_read_does_not_cancel_the_entries_being_loaded() -> None:
    batches = make_batches(1, 3)
    node = ReplicationHarness(1, feeds=[Feed(FEED, [Segment.of_run(batches)])])
    node.receive(1, want(1, 3))
    (load,) = node.effects_of(Load)

    node.handle(Loaded(load.link, FEED, 1, 2, batches=()))
    node.handle(Loaded(load.link, FEED, load.first, load.last, batches=tuple(batches)))

    assert node.batches_sent(1) == batches
