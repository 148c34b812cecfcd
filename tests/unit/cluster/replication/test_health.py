"""Tests for the questions with which members confirm that entries have arrived."""

import pytest

from gossipchat.cluster.effects import BatchesPersisted
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.replication.events import DialFailed, FloorRaised, LinkFault
from gossipchat.cluster.replication.health import CHECK_INTERVAL, WARNING_DELAY
from gossipchat.cluster.replication.health.answering import EXPIRY_DELAY
from gossipchat.cluster.replication.health.monitor import CHECKS_PER_ROUND
from gossipchat.cluster.replication.health.timing import MAX_SILENCE
from gossipchat.cluster.replication.receiving import ETHERNET_MTU
from gossipchat.cluster.wire.datagrams import (
    MAX_OFFERED_RANGES,
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    SendDatagram,
    SendIndirectly,
)
from gossipchat.cluster.wire.frames import FeedRanges, Have, Lack, Want
from tests.line_counts import count_lines
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    author,
    key,
    make_batches,
    next_batch,
)


def has_all(node: ReplicationHarness, *offers: FeedRanges, digest: bytes = b"") -> bool:
    """Return the node's answer to a question from member 1."""
    question = DeliveryQuestion(session=1, serial=1, digest=digest, offers=offers)
    node.handle(DatagramMessage(key(1), question))
    answer = node.effects_of(SendDatagram)[-1].datagram
    assert isinstance(answer, DeliveryAnswer)
    return answer.has_all


def last_question(node: ReplicationHarness) -> DeliveryQuestion:
    sent = [effect.datagram for effect in node.effects_of(SendDatagram)]
    return [each for each in sent if isinstance(each, DeliveryQuestion)][-1]


def test_digest_is_confirmed_only_if_it_matches_and_all_entries_are_on_disk() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    batch = next_batch(author(2))
    node.receive_batches(1, batch)
    digest = node.core.state.inventory.digest()
    assert not has_all(node, digest=digest)

    node.handle(BatchesPersisted((batch,)))

    assert not has_all(node, digest=bytes(len(digest)))
    assert has_all(node, digest=digest)


def test_entries_of_a_refused_author_do_not_count_as_stuck() -> None:
    node = ReplicationHarness(1, max_feeds=1)
    node.update_members(1)
    accepted = next_batch(author(2))
    node.receive_batches(1, accepted)
    offer = FeedRanges.of(accepted.feed, ((1, 5),))
    assert not has_all(node, offer)

    node.receive_batches(1, next_batch(author(2, epoch=1000)))

    assert has_all(node, offer)


def test_member_whose_digest_differs_is_asked_about_individual_feeds() -> None:
    batches = [
        next_batch(author(2, epoch)) for epoch in range(1000, 1001 + MAX_OFFERED_RANGES)
    ]
    node = ReplicationHarness(
        feeds=[Feed(batch.feed, [Segment.of(batch)]) for batch in batches]
    )
    node.update_members(1)
    node.advance(2 * CHECK_INTERVAL)
    question = last_question(node)
    assert question.digest

    answer = DeliveryAnswer(session=1, serial=question.serial, has_all=False)
    node.handle(DatagramMessage(key(1), answer))

    assert len(last_question(node).offers) == MAX_OFFERED_RANGES


def lines_per_idle_round(size: int) -> int:
    """Count the work of five checks, after all members have confirmed our entries."""
    batch = next_batch(author(2))
    node = ReplicationHarness(feeds=[Feed(batch.feed, [Segment.of(batch)])])
    members = [key(number) for number in range(1, size + 1)]
    node.update_members(*members)
    health = node.core.health
    digest = node.core.state.inventory.digest()
    for member in members:
        question = DeliveryQuestion(session=1, serial=1, digest=digest)
        health.receive_question(member, question)

    def run_round() -> None:
        for _ in range(CHECKS_PER_ROUND):
            assert health.check(node.now) == []
            assert health.blockages() == []

    run_round()
    return count_lines(run_round)


def test_checks_do_no_work_for_members_that_have_confirmed_everything() -> None:
    assert lines_per_idle_round(90) == lines_per_idle_round(20)


# --- The answering side ---------------------------------------------------------------

BATCHES = make_batches(2, count=4)
OFFER = FeedRanges.of(BATCHES[0].feed, ((1, 4),))
FIRST_OFFER = FeedRanges.of(BATCHES[0].feed, ((1, 1),))
LATER_BATCH = next_batch(author(3))
LATER_OFFER = FeedRanges.of(LATER_BATCH.feed, ((1, 1),))

NEIGHBOR = 7
"""The link over which entries arrive. The member that asks and answers is number 1."""

LONG_ENOUGH = WARNING_DELAY + 2 * CHECK_INTERVAL


def new_node(*batches: Batch) -> ReplicationHarness:
    feeds = [Feed(batch.feed, [Segment.of(batch)]) for batch in batches]
    node = ReplicationHarness(NEIGHBOR, feeds=feeds)
    node.update_members(1)
    return node


def ask(
    node: ReplicationHarness, *offers: FeedRanges, serial: int = 1, session: int = 1
) -> None:
    question = DeliveryQuestion(
        session=session, serial=serial, digest=b"", offers=offers
    )
    node.handle(DatagramMessage(key(1), question))


def keep_asking(
    node: ReplicationHarness, *offers: FeedRanges, seconds: float, serial: int = 1
) -> None:
    for _ in range(round(seconds / CHECK_INTERVAL)):
        ask(node, *offers, serial=serial)
        node.receive(NEIGHBOR, Have(feeds=()))  # This keeps the link open.
        node.drain(NEIGHBOR)
        node.advance(CHECK_INTERVAL)


def last_answer(node: ReplicationHarness) -> DeliveryAnswer:
    sent = [effect.datagram for effect in node.effects_of(SendDatagram)]
    return [each for each in sent if isinstance(each, DeliveryAnswer)][-1]


def warns(node: ReplicationHarness) -> bool:
    return bool(node.core.health.blockages())


def store(node: ReplicationHarness, *batches: Batch) -> None:
    node.now += 0.001  # The batches arrive after the latest check.
    node.receive_batches(NEIGHBOR, *batches)
    node.handle(BatchesPersisted(batches))


def large_batch(number: int) -> Batch:
    return next_batch(author(number), size=2 * ETHERNET_MTU)


def report_as_expired(node: ReplicationHarness, offer: FeedRanges) -> None:
    item = FeedRanges.of(offer.feed, offer.ranges, offer.ranges[-1][1])
    node.receive(NEIGHBOR, Lack(feeds=(item,)))


def node_that_warns(offer: FeedRanges = OFFER) -> ReplicationHarness:
    node = new_node()
    keep_asking(node, offer, seconds=LONG_ENOUGH)
    assert warns(node)
    return node


def test_node_warns_and_tells_the_member_once_entries_are_missing_for_long() -> None:
    node = new_node()
    keep_asking(node, OFFER, seconds=WARNING_DELAY - CHECK_INTERVAL)
    assert not warns(node)

    keep_asking(node, OFFER, seconds=3 * CHECK_INTERVAL)

    [blockage] = node.core.health.blockages()
    assert blockage.is_incoming
    assert not blockage.is_outgoing
    assert last_answer(node).seconds >= WARNING_DELAY


def test_node_repeats_its_answer_although_no_question_gets_through() -> None:
    node = node_that_warns()
    node.effects.clear()

    node.advance(2 * CHECK_INTERVAL)

    assert not last_answer(node).has_all


def test_entries_that_arrive_slowly_but_in_order_cause_no_warning() -> None:
    node = new_node()
    for batch in BATCHES:
        keep_asking(node, OFFER, seconds=0.7 * WARNING_DELAY)
        assert not warns(node)
        store(node, batch)


def test_short_entries_that_overtake_a_missing_one_do_not_delay_the_warning() -> None:
    node = new_node()
    for batch in BATCHES[1:]:
        store(node, batch)
        keep_asking(node, OFFER, seconds=LONG_ENOUGH / 3)

    assert warns(node)


def test_newer_entries_that_arrive_do_not_hide_older_ones_that_are_missing() -> None:
    node = new_node()
    ask(node, LATER_OFFER)
    for serial, batch in enumerate(BATCHES[:3], start=2):
        keep_asking(node, LATER_OFFER, OFFER, serial=serial, seconds=LONG_ENOUGH / 3)
        store(node, batch)
    ask(node, LATER_OFFER, OFFER, serial=5)

    assert last_answer(node).seconds >= WARNING_DELAY


def test_entries_that_wait_behind_others_in_a_catch_up_cause_no_warning() -> None:
    node = new_node()
    node.receive(NEIGHBOR, Have(feeds=(OFFER,)))
    for number in range(10, 15):
        store(node, large_batch(number))
        keep_asking(node, OFFER, seconds=WARNING_DELAY / 2)
        assert not warns(node)


def test_warning_lasts_while_a_neighbor_sends_only_other_entries() -> None:
    node = node_that_warns()
    node.receive(NEIGHBOR, Have(feeds=(OFFER,)))

    store(node, large_batch(10))
    keep_asking(node, OFFER, seconds=2 * CHECK_INTERVAL)

    assert warns(node)


def test_it_takes_two_arrivals_of_short_entries_to_end_a_warning() -> None:
    node = node_that_warns()
    for batch, should_warn in ((BATCHES[0], True), (BATCHES[1], False)):
        store(node, batch)
        keep_asking(node, OFFER, seconds=2 * CHECK_INTERVAL)
        assert warns(node) == should_warn


def test_arrival_together_with_a_large_frame_ends_a_warning_at_once() -> None:
    node = node_that_warns()

    store(node, BATCHES[0], large_batch(10))
    ask(node, OFFER)

    assert not warns(node)


@pytest.mark.parametrize("follow_up", [(), (LATER_OFFER,)], ids=["nothing", "stuck"])
def test_follow_up_decides_whether_a_warning_ends_after_a_short_entry_has_arrived(
    follow_up: tuple[FeedRanges, ...],
) -> None:
    node = node_that_warns(FIRST_OFFER)
    store(node, BATCHES[0])
    keep_asking(node, FIRST_OFFER, seconds=2 * CHECK_INTERVAL)
    assert last_answer(node).has_all
    assert last_answer(node).seconds >= WARNING_DELAY

    ask(node, *follow_up, serial=2)

    assert warns(node) == bool(follow_up)


def test_wait_keeps_its_time_when_newer_entries_replace_expired_ones() -> None:
    node = new_node()
    keep_asking(node, OFFER, seconds=LONG_ENOUGH / 2)
    keep_asking(node, LATER_OFFER, serial=2, seconds=LONG_ENOUGH / 2)
    assert warns(node)


def test_warning_ends_when_the_member_has_nothing_left_to_offer() -> None:
    node = node_that_warns()

    ask(node, serial=2)

    assert not warns(node)
    assert last_answer(node).seconds == 0


def test_node_asks_its_neighbors_whether_entries_that_none_offers_have_expired() -> (
    None
):
    node = new_node()

    keep_asking(node, OFFER, seconds=EXPIRY_DELAY)

    wants = [each for each in node.frames_sent(NEIGHBOR) if isinstance(each, Want)]
    assert {item.feed for each in wants for item in each.feeds} == {OFFER.feed}


def test_entries_that_a_neighbor_has_deleted_are_given_up_only_after_a_repair() -> None:
    node = new_node()
    report_as_expired(node, OFFER)
    keep_asking(node, OFFER, seconds=EXPIRY_DELAY - CHECK_INTERVAL)
    assert not last_answer(node).has_all

    keep_asking(node, OFFER, seconds=WARNING_DELAY)

    assert last_answer(node).has_all
    assert not warns(node)


def test_offer_that_is_not_repeated_starts_no_warning_until_it_is() -> None:
    node = new_node()
    ask(node, OFFER)

    for _ in range(20):
        node.advance(CHECK_INTERVAL)
        assert not warns(node)
        assert last_answer(node).seconds < WARNING_DELAY

    keep_asking(node, OFFER, seconds=2 * CHECK_INTERVAL)
    assert warns(node)


def test_warning_ends_if_the_member_stops_asking_but_the_doubt_remains() -> None:
    node = node_that_warns()

    node.advance(MAX_SILENCE + 2 * CHECK_INTERVAL)

    assert not warns(node)
    assert node.core.health.is_missing_entries_of({OFFER.author})


def test_outdated_wait_does_not_pass_its_time_to_other_entries() -> None:
    node = new_node()
    ask(node, OFFER)
    node.advance(2 * WARNING_DELAY)

    ask(node, LATER_OFFER, serial=2)

    assert last_answer(node).seconds == 0


def test_question_that_was_overtaken_does_not_end_a_warning() -> None:
    node = node_that_warns()

    ask(node, serial=0)

    assert warns(node)


def test_member_whose_serial_numbers_went_back_is_soon_answered_again() -> None:
    node = new_node()
    ask(node, OFFER, serial=5000)
    node.advance(2 * WARNING_DELAY)

    ask(node, serial=10)

    assert last_answer(node).serial == 10


def test_questions_from_a_member_and_its_clone_do_not_restart_a_wait() -> None:
    node = new_node()
    for _ in range(6):
        for session, serial in ((1, 900), (2, 5)):
            ask(node, OFFER, session=session, serial=serial)
            assert last_answer(node).serial == serial
            node.advance(CHECK_INTERVAL)

    assert warns(node)


def test_member_that_is_listed_as_dead_is_answered_but_never_named() -> None:
    node = ReplicationHarness(NEIGHBOR)

    keep_asking(node, OFFER, seconds=LONG_ENOUGH)

    assert last_answer(node).seconds == 0
    assert not warns(node)


# --- The asking side ------------------------------------------------------------------


def node_that_asks() -> ReplicationHarness:
    """Return a node that has just asked about the entry in ``FIRST_OFFER``."""
    node = new_node(BATCHES[0])
    while not node.effects_of(SendDatagram):
        node.advance(1)
    assert last_question(node).offers == (FIRST_OFFER,)
    return node


def answer(
    node: ReplicationHarness,
    *,
    has_all: bool,
    seconds: float = 0,
    serial: int | None = None,
    session: int = 1,
) -> None:
    serial = serial or last_question(node).serial
    datagram = DeliveryAnswer(session, serial, has_all=has_all, seconds=int(seconds))
    node.handle(DatagramMessage(key(1), datagram))


def delete(node: ReplicationHarness, batch: Batch) -> None:
    node.handle(FloorRaised(batch.feed, batch.last, batch.tip, 0))


def test_node_warns_from_the_members_report_until_its_confirmation() -> None:
    node = node_that_asks()
    answer(node, has_all=False, seconds=WARNING_DELAY - 1)
    assert not warns(node)

    answer(node, has_all=False, seconds=WARNING_DELAY)
    [blockage] = node.core.health.blockages()
    assert blockage.is_outgoing
    assert not blockage.is_incoming

    answer(node, has_all=True)
    assert not warns(node)


def test_confirmed_entries_are_asked_about_again_only_after_a_restart() -> None:
    node = node_that_asks()
    answer(node, has_all=True)
    node.effects.clear()
    node.advance(WARNING_DELAY)
    assert node.effects_of(SendDatagram) == []

    ask(node, session=2)

    assert last_question(node).offers == (FIRST_OFFER,)


def test_late_answer_to_a_confirmed_question_starts_no_warning() -> None:
    node = node_that_asks()
    answer(node, has_all=True)

    answer(node, has_all=False, seconds=WARNING_DELAY)

    assert not warns(node)


def test_question_takes_other_paths_only_once_it_goes_unanswered() -> None:
    node = node_that_asks()
    for _ in range(3):
        answer(node, has_all=False)
        node.advance(CHECK_INTERVAL)
    assert node.effects_of(SendIndirectly) == []

    node.advance(2 * CHECK_INTERVAL)

    assert node.effects_of(SendIndirectly)


def test_report_that_is_not_repeated_outlasts_lost_answers_but_not_a_minute() -> None:
    node = node_that_asks()
    answer(node, has_all=False, seconds=WARNING_DELAY)

    node.advance(WARNING_DELAY)
    assert warns(node)

    node.advance(25)
    assert not warns(node)


def test_question_about_expired_entries_is_renewed_with_the_newer_ones() -> None:
    node = node_that_asks()
    old_serial = last_question(node).serial
    store(node, LATER_BATCH)
    delete(node, BATCHES[0])

    node.advance(1.5 * CHECK_INTERVAL)
    assert last_question(node).offers == (LATER_OFFER,)

    # Over a link that stalls, every answer may be a renewal behind.
    answer(node, has_all=False, seconds=WARNING_DELAY, serial=old_serial)
    assert warns(node)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_expired_feeds_are_not_among_those_that_every_report_goes_through(
    has_restarted: bool,
) -> None:
    """
    Retention can leave tens of thousands of empty feeds. Going through them for each
    silent member would take all of the reactor's time.
    """
    node = new_node(BATCHES[0], LATER_BATCH)
    delete(node, LATER_BATCH)
    if has_restarted:
        node = ReplicationHarness(feeds=list(node.core.state.inventory.feeds.values()))

    assert list(node.core.state.inventory.changes) == [BATCHES[0].feed]


def test_feed_that_has_expired_is_asked_about_again_once_it_has_a_new_entry() -> None:
    node = new_node(BATCHES[0])
    delete(node, BATCHES[0])

    store(node, BATCHES[1])
    node.advance(2 * CHECK_INTERVAL)

    assert last_question(node).offers == (FeedRanges.of(OFFER.feed, ((2, 2),)),)


def test_confirmation_from_before_a_renewal_does_not_cover_the_newer_entries() -> None:
    node = node_that_asks()
    old_serial = last_question(node).serial
    store(node, LATER_BATCH)
    delete(node, BATCHES[0])
    node.advance(1.5 * CHECK_INTERVAL)

    answer(node, has_all=True, serial=old_serial)
    node.effects.clear()
    node.advance(1.5 * CHECK_INTERVAL)

    assert last_question(node).offers == (LATER_OFFER,)


def test_confirmation_that_keeps_its_time_is_followed_up_with_newer_entries() -> None:
    node = node_that_asks()
    store(node, LATER_BATCH)

    answer(node, has_all=True, seconds=WARNING_DELAY)

    assert last_question(node).offers == (LATER_OFFER,)
    assert warns(node)


def test_follow_up_leaves_older_feeds_to_a_wait_of_their_own() -> None:
    """Otherwise, the waits for many feeds that have all expired would add up."""
    epochs = range(1000, 1001 + MAX_OFFERED_RANGES)
    node = new_node(*(next_batch(author(2, epoch)) for epoch in epochs))
    node.advance(2 * CHECK_INTERVAL)
    answer(node, has_all=False)
    assert len(last_question(node).offers) == MAX_OFFERED_RANGES

    answer(node, has_all=True, seconds=EXPIRY_DELAY)

    assert last_question(node).offers == ()


# --- Silence --------------------------------------------------------------------------


def stall(node: ReplicationHarness, seconds: float) -> None:
    """Let time pass while member 1 is silent, and every link to it stalls."""
    node.handle(DialFailed(key(1), "stalled", LinkFault.STALLED))
    node.advance(seconds)


def test_silent_member_whose_links_do_not_fail_is_left_to_membership() -> None:
    node = node_that_asks()

    node.advance(2 * WARNING_DELAY)

    assert not warns(node)


def test_silent_member_that_has_not_confirmed_our_entry_is_said_to_lack_it() -> None:
    node = node_that_asks()

    stall(node, 2 * WARNING_DELAY)

    [blockage] = node.core.health.blockages()
    assert blockage.is_outgoing
    assert not blockage.is_incoming


def test_silent_member_whose_links_stall_is_said_to_have_entries_if_we_have_none() -> (
    None
):
    node = new_node()

    stall(node, 2 * WARNING_DELAY)

    [blockage] = node.core.health.blockages()
    assert blockage.is_incoming
    assert not blockage.is_outgoing
