"""Tests for receipts, which report the nodes that have an entry on disk."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.events import (
    BroadcastRequest,
    Effect,
    ReceiptChanged,
    ReceiptRequest,
    SendRequest,
)
from gossipchat.chat.protocol.delivery.receipts import MAX_COPY_QUERIES
from gossipchat.cluster.effects import BatchesArrived, Notify, RequestCompleted
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.membership.events import Member, MemberForgotten, Status
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
)
from testbed.member_list import listed
from tests.multinode.room_nodes import WALL, Node, signing_key
from tests.unit.chat.protocol.builders import (
    chat_node,
    is_idle,
    key_of,
    lobby_entry,
    next_batch,
    of_type,
    owner_of,
    say,
)

SIGNING_KEYS = [signing_key(str(number)) for number in range(80)]
KEYS = list(map(key_of, SIGNING_KEYS))


def node_in_cluster(members: int, local: int = 0) -> Node:
    """Start a node in a cluster whose members are named by number."""
    node = chat_node(str(local), say_rate=0)
    numbers = [number for number in range(members) if number != local]
    # The members' order must not matter, so the other nodes learn of them in reverse.
    node.feed(*map(member, reversed(numbers) if local else numbers))
    return node


def send(text: str) -> SendRequest:
    return say(text, sender=owner_of(SIGNING_KEYS[0]))


def member(number: int, status: Status = Status.ALIVE) -> Member:
    return listed(str(number), KEYS[number], status)


def receipt_from(number: int, batch: Batch) -> DatagramMessage:
    receipt = ReceiptDatagram(batch.feed, first=1, end=batch.last, tip=batch.tip)
    return DatagramMessage(KEYS[number], receipt)


def sent_to(effects: list[Effect]) -> list[int]:
    return [KEYS.index(datagram.to) for datagram in of_type(SendDatagram, effects)]


def receipts(node: Node) -> list[str]:
    """
    Format each receipt as ``names/total``.

    Receipts returned by requests come first, followed by those from notifications.
    """
    notified = (notify.event for notify in of_type(Notify, node.effects))
    results = [
        response.result
        for response in of_type(RequestCompleted, node.effects)
        if response.request_id == "who"
    ]
    results += [change.receipt for change in of_type(ReceiptChanged, notified)]
    return [f"{' '.join(receipt.have)}/{receipt.of}" for receipt in results]


def test_first_receipt_is_sent_at_once_and_later_ones_once_a_second() -> None:
    node = node_in_cluster(3)
    authors = [Author(key, 9) for key in SIGNING_KEYS[1:3]]
    sent = {}

    for step in range(24):
        active = authors[:1] if step < 3 else authors
        earlier = len(node.effects)
        node.advance(0.125)
        node.receive_together(*(next_batch(author, "hi") for author in active))
        recipients = sent_to(node.effects[earlier:])
        if recipients:
            sent[node.now] = sorted(recipients)

    assert sent == {0.125: [1], 0.5: [2], 1.125: [1, 2], 2.125: [1, 2]}
    assert sorted(sent_to(node.advance(2))) == [1, 2]
    assert is_idle(node)


def test_reply_is_not_confirmed_while_it_is_held_back_for_its_parent() -> None:
    node = node_in_cluster(3)
    question = next_batch(Author(SIGNING_KEYS[1], 9), "question", wall_ms=1)
    parent = Reference(question.feed.entry(1), question.entries()[0].order_key)
    reply = lobby_entry(Say(text="answer", reply_to=parent))
    answer = Author(SIGNING_KEYS[2], 9).compose([replace(reply, wall_ms=WALL)])
    query = DatagramMessage(KEYS[2], ReceiptQueryDatagram(answer.feed, 1, 1))

    node.receive_together(answer)
    assert sent_to(node.advance(2) + node.feed(query)) == []
    assert node.delivered == []

    node.receive_together(question)
    assert [message.text for message in node.delivered] == ["question", "answer"]
    receipt = SendDatagram(KEYS[2], ReceiptDatagram(answer.feed, 1, 1, answer.tip))
    assert receipt in node.advance(1)
    assert receipt in node.feed(query)


def test_delivery_count_ignores_duplicate_receipts_and_those_for_other_messages() -> (
    None
):
    node = node_in_cluster(3)
    node.feed(send("hi"))
    node.feed(
        receipt_from(
            1, next_batch(Author(SIGNING_KEYS[0], node.author.feed.epoch), "earlier")
        ),
        receipt_from(1, next_batch(Author(SIGNING_KEYS[1], 7), "another feed")),
        *2 * [receipt_from(2, node.batches()[-1])],
    )
    assert receipts(node) == ["0/3", "0 2/3"]


def test_run_of_broadcasts_shares_a_tally_that_waits_for_the_last_of_them() -> None:
    node = node_in_cluster(3)
    tracker = node.chat.receipts
    for number in range(5):
        node.feed(BroadcastRequest(request_id=number, messages=(("", b"a"),)))
    *_, earlier, last = node.batches()
    assert len(tracker.tallies) <= 2  # The first batch also introduces the node.

    node.feed(receipt_from(1, last), receipt_from(2, earlier))
    assert tracker.is_awaiting_receipts
    assert set(sent_to(node.advance(5))) == {2}

    node.feed(receipt_from(2, last))
    assert not tracker.is_awaiting_receipts


def test_receipt_for_the_other_side_of_a_fork_confirms_nothing() -> None:
    """The node was restored from a snapshot, and the others have what it lost."""
    node = node_in_cluster(3)
    original = Author(SIGNING_KEYS[0], node.author.feed.epoch)
    lost = [next_batch(original, "before the restore") for _ in range(4)]
    node.feed(send("after the restore"))
    id = node.author.feed.entry(node.batches()[-1].last)
    assert id.seq == lost[2].last

    node.feed(ReceiptRequest("who", id))
    node.feed(receipt_from(1, lost[2]), receipt_from(2, lost[3]))
    node.advance(60)

    assert receipts(node) == ["0/3", "0/3"]


def test_member_that_is_ahead_reports_a_hash_that_the_asking_node_can_check() -> None:
    node = node_in_cluster(3)
    author = Author(SIGNING_KEYS[1], 9)
    batches = [next_batch(author, "hi") for _ in range(3)]
    node.receive_together(*batches)

    query = ReceiptQueryDatagram(author.feed, seq=1, end=2)
    (sent,) = of_type(SendDatagram, node.feed(DatagramMessage(KEYS[2], query)))

    assert sent.datagram == receipt_from(0, batches[1]).datagram


def test_live_members_that_sent_no_receipt_are_queried_for_30_seconds() -> None:
    """
    Receipts can be lost, so the author asks for any that are missing.

    Members are not queried about a very recent message, because they are about to send
    a receipt for it anyway.
    """
    node = node_in_cluster(4)
    node.feed(send("one"))
    node.feed(receipt_from(1, node.batches()[-1]), member(3, Status.DEAD))
    node.advance(1.5)
    node.feed(send("two"))
    assert sent_to(node.advance(0.5)) == [2]
    assert sent_to(node.advance(31)) == 14 * [1, 2]
    node.feed(receipt_from(1, node.batches()[-1]))
    assert not sent_to(node.advance(30))
    assert is_idle(node)


def test_message_that_was_written_alone_is_asked_about_when_a_member_returns() -> None:
    node = node_in_cluster(2)
    node.feed(member(1, Status.DEAD), send("one"))
    assert not sent_to(node.advance(600))

    node.feed(member(1))

    assert sent_to(node.advance(600)) == MAX_COPY_QUERIES * [1]
    assert is_idle(node)


def test_receipt_with_a_gap_or_another_hash_is_not_a_copy() -> None:
    node = node_in_cluster(2)
    node.feed(send("one"))
    node.feed(send("two"))
    batch = node.batches()[-1]
    copies = node.chat.receipts.copies
    after_gap = ReceiptDatagram(batch.feed, batch.first, batch.last, batch.tip)
    forked = ReceiptDatagram(batch.feed, 1, batch.last, bytes(32))

    node.feed(DatagramMessage(KEYS[1], after_gap), DatagramMessage(KEYS[1], forked))
    assert copies.unconfirmed() == [batch.feed.entry(batch.last)]

    node.feed(receipt_from(1, batch))
    assert not copies.unconfirmed()


def test_receipt_total_includes_dead_members_but_not_members_that_left() -> None:
    node = node_in_cluster(3)
    dead = member(2, Status.DEAD)
    left = member(2, Status.LEFT)
    for change in (dead, left, MemberForgotten(NodeName("1")), member(2)):
        node.feed(change, send("hi"))
    assert receipts(node) == ["0/3", "0/2", "0/2"]


def test_member_that_goes_offline_still_has_what_it_confirmed_unless_it_denies_it() -> (
    None
):
    node = node_in_cluster(2)
    node.feed(send("confirmed"))
    confirmed = node.batches()[-1]
    node.feed(receipt_from(1, confirmed), member(1, Status.DEAD), send("later"))
    feed = confirmed.feed
    request = ReceiptRequest("who", feed.entry(confirmed.last))
    nothing = ReceiptDatagram(feed, first=0, end=0, tip=b"")

    node.feed(request, ReceiptRequest("who", feed.entry(node.batches()[-1].last)))
    node.feed(member(1), request, DatagramMessage(KEYS[1], nothing))
    node.feed(member(1, Status.DEAD), request)

    assert receipts(node)[:4] == ["0 1/2", "0/2", "0/2", "0/2"]


def test_reinstalled_member_is_not_credited_with_what_its_predecessor_had() -> None:
    node = node_in_cluster(2)
    node.feed(send("hi"))
    batch = node.batches()[-1]
    successor = listed("1", KEYS[2], Status.DEAD)
    node.feed(receipt_from(1, batch), member(1, Status.DEAD), successor)

    node.feed(ReceiptRequest("who", batch.feed.entry(batch.last)))

    assert receipts(node)[0] == "0/2"


def test_receipt_request_queries_unresponsive_members_four_times() -> None:
    node = node_in_cluster(3)
    batch = next_batch(Author(SIGNING_KEYS[1], 9), "hi")
    node.receive_together(batch)
    node.advance(2)
    request = ReceiptRequest("who", batch.feed.entry(1))
    nothing = ReceiptDatagram(batch.feed, first=0, end=0, tip=b"")

    assert sent_to(node.feed(request, receipt_from(1, batch))) == [1, 2]
    assert not receipts(node)
    assert sent_to(node.advance(2)) == [2, 2, 2]
    node.feed(request, receipt_from(1, batch), DatagramMessage(KEYS[2], nothing))
    assert receipts(node) == ["1 0/3", "1 0/3"]
    assert node.advance(2) == []


@pytest.mark.full
def test_all_nodes_of_a_large_cluster_agree_on_which_64_members_send_receipts() -> None:
    node = node_in_cluster(80)
    feed = node.author.feed
    queried = sent_to(node.feed(ReceiptRequest(1, feed.entry(1))))
    reporters = [
        n
        for n in range(1, 80)
        if node_in_cluster(80, n).chat.receipts.handle_persisted([feed])
    ]
    assert sorted(queried) == reporters
    assert len(reporters) == 64


def test_receipt_tallies_and_pending_requests_are_bounded() -> None:
    node = node_in_cluster(2)
    for number in range(70):
        node.feed(send("hi"))
        last = node.feed(ReceiptRequest(number, node.author.feed.entry(1)))[-1]
    assert len(node.chat.receipts.tallies) == 64
    assert len(node.chat.receipts.pending_requests) == 64
    assert "too many receipt requests" in str(last)


def test_restored_member_counts_as_a_recipient_only_if_it_is_known_to_chat() -> None:
    """Otherwise a message sent after a restart would appear delivered to everyone."""
    node = node_in_cluster(2)
    other = chat_node("2", say_rate=0)
    node.feed(BatchesArrived(tuple(other.batches())))
    node.member_list.restore("2", KEYS[2])
    node.member_list.restore("without-chat", KEYS[3])

    node.chat.receipts.start()
    node.feed(send("hi"))

    assert receipts(node) == ["0/3"]
