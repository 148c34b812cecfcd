"""Tests for the questions with which members confirm that entries have arrived."""

from gossipchat.gossip.effects import BatchesPersisted
from gossipchat.gossip.log.feed import Feed, Segment
from gossipchat.gossip.replication.events import DialFailed, LinkFault
from gossipchat.gossip.replication.health import (
    CHECK_INTERVAL,
    MAX_UNREPEATED_CHECKS,
    WARNING_DELAY,
)
from gossipchat.gossip.wire.datagrams import (
    MAX_OFFERED_RANGES,
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    SendDatagram,
)
from gossipchat.gossip.wire.frames import FeedRanges
from tests.unit.gossip.replication.builders import (
    ReplicationHarness,
    author,
    key,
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
    question = node.effects_of(SendDatagram)[-1].datagram
    assert isinstance(question, DeliveryQuestion)
    return question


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


BATCH = next_batch(author(2))
OFFER = FeedRanges.of(BATCH.feed, ((1, 1),))
LATER_OFFER = FeedRanges.of(next_batch(author(3)).feed, ((1, 1),))


def ask(
    node: ReplicationHarness,
    *offers: FeedRanges,
    serial: int,
    seconds: int = 0,
    is_last: bool = False,
) -> None:
    question = DeliveryQuestion(
        session=1,
        serial=serial,
        digest=b"",
        offers=offers,
        seconds=seconds,
        is_last=is_last,
    )
    node.handle(DatagramMessage(key(1), question))


def last_answer(node: ReplicationHarness) -> DeliveryAnswer:
    sent = [effect.datagram for effect in node.effects_of(SendDatagram)]
    return [each for each in sent if isinstance(each, DeliveryAnswer)][-1]


def warns(node: ReplicationHarness) -> bool:
    return any(blockage.is_incoming for blockage in node.core.health.blockages())


def node_that_warns() -> ReplicationHarness:
    """Return a node that has long lacked the entry in ``OFFER``."""
    node = ReplicationHarness(1)
    node.update_members(1)
    for _ in range(15):
        ask(node, OFFER, serial=1)
        node.advance(CHECK_INTERVAL)
    assert warns(node)
    return node


def test_offer_that_is_not_repeated_starts_no_warning_until_it_is() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    ask(node, OFFER, serial=1)

    node.advance(2 * WARNING_DELAY)
    assert not warns(node)

    ask(node, OFFER, serial=1)
    node.advance(2 * CHECK_INTERVAL)
    assert warns(node)


def test_question_that_was_overtaken_does_not_renew_a_withdrawn_offer() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    ask(node, serial=2)

    ask(node, OFFER, serial=1)

    assert not node.core.health.is_missing_entries_of({BATCH.feed.author})


def test_warning_about_expired_entries_waits_briefly_for_the_next_question() -> None:
    node = node_that_warns()

    ask(node, serial=2)
    node.advance(3 * CHECK_INTERVAL)
    assert warns(node)
    assert last_answer(node).has_all

    node.advance(MAX_UNREPEATED_CHECKS * CHECK_INTERVAL)
    assert not warns(node)


def test_warning_does_not_wait_for_a_next_question_if_none_is_coming() -> None:
    node = node_that_warns()

    ask(node, serial=2, is_last=True)
    node.advance(1.5 * CHECK_INTERVAL)

    assert not warns(node)
    assert last_answer(node).seconds == 0


def test_warning_continues_if_a_short_entry_arrives_and_a_later_one_does_not() -> None:
    node = node_that_warns()
    node.open_link(2)
    node.receive_batches(2, BATCH)
    node.handle(BatchesPersisted((BATCH,)))
    ask(node, OFFER, serial=1)
    assert last_answer(node).has_all

    ask(node, LATER_OFFER, serial=2, seconds=last_answer(node).seconds)
    node.advance(3 * CHECK_INTERVAL)

    assert warns(node)


def test_warning_ends_at_the_check_after_a_question_finds_nothing_missing() -> None:
    node = node_that_warns()
    ask(node, serial=2)

    ask(node, serial=3, seconds=last_answer(node).seconds)
    assert warns(node)

    node.advance(1.5 * CHECK_INTERVAL)
    assert not warns(node)


def test_member_that_is_listed_as_dead_gets_an_answer_if_it_offers_nothing() -> None:
    assert has_all(ReplicationHarness(1))


def test_member_whose_serial_numbers_went_back_is_soon_answered_again() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    ask(node, serial=5000)
    node.advance(2 * WARNING_DELAY)

    ask(node, serial=10)

    assert last_answer(node).serial == 10


def test_outdated_wait_does_not_pass_its_time_to_other_entries() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    ask(node, OFFER, serial=1)
    node.advance(2 * WARNING_DELAY)

    ask(node, LATER_OFFER, serial=2)

    assert last_answer(node).seconds == 0


def node_with_an_entry() -> ReplicationHarness:
    node = ReplicationHarness(feeds=[Feed(BATCH.feed, [Segment.of(BATCH)])])
    node.update_members(1)
    return node


def test_wait_that_has_started_again_is_no_longer_passed_on() -> None:
    node = node_with_an_entry()
    node.advance(2 * CHECK_INTERVAL)
    for is_complete, seconds in ((True, 45), (False, 0)):
        serial = last_question(node).serial
        answer = DeliveryAnswer(1, serial, has_all=is_complete, seconds=seconds)

        node.handle(DatagramMessage(key(1), answer))
        node.advance(1.5 * CHECK_INTERVAL)

        assert last_question(node).seconds == seconds


def report_wait(node: ReplicationHarness, checks: int) -> None:
    """Let time pass while member 1 answers that it still lacks the entries."""
    for _ in range(checks):
        answer = DeliveryAnswer(1, last_question(node).serial, False, seconds=45)
        node.handle(DatagramMessage(key(1), answer))
        node.advance(CHECK_INTERVAL)


def test_warning_is_passed_on_only_to_entries_that_have_waited_too() -> None:
    node = node_with_an_entry()
    node.advance(2 * CHECK_INTERVAL)
    report_wait(node, checks=2)
    assert last_question(node).is_last
    old, young = next_batch(author(3)), next_batch(author(4))
    for link, batch, checks in ((2, old, 10), (3, young, 2)):
        node.open_link(link)
        node.receive_batches(link, batch)
        node.handle(BatchesPersisted((batch,)))
        assert node.core.persisted(batch.feed)
        report_wait(node, checks)
    assert not last_question(node).is_last

    answer = DeliveryAnswer(1, last_question(node).serial, has_all=True, seconds=45)
    node.handle(DatagramMessage(key(1), answer))

    assert [offer.feed for offer in last_question(node).offers] == [old.feed]
    assert last_question(node).seconds == 45


def stall(node: ReplicationHarness, seconds: float) -> None:
    """Let time pass while member 1 is silent, and every link to it stalls."""
    node.handle(DialFailed(key(1), "stalled", LinkFault.STALLED))
    node.advance(seconds)


def test_silent_member_that_has_not_confirmed_our_entry_is_said_to_lack_it() -> None:
    node = node_with_an_entry()

    stall(node, 2 * WARNING_DELAY)

    [blockage] = node.core.health.blockages()
    assert blockage.is_outgoing
    assert not blockage.is_incoming


def test_silence_from_before_an_entry_existed_does_not_make_it_stuck() -> None:
    node = ReplicationHarness()
    node.update_members(1)
    stall(node, 2 * WARNING_DELAY)
    node.open_link(2)
    node.receive_batches(2, BATCH)
    node.handle(BatchesPersisted((BATCH,)))

    stall(node, WARNING_DELAY / 2)
    assert not any(each.is_outgoing for each in node.core.health.blockages())

    stall(node, WARNING_DELAY)
    assert any(each.is_outgoing for each in node.core.health.blockages())
