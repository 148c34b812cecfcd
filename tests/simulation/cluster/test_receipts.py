"""Test that receipts get around a cut link, and cost nothing extra without one."""

from collections import Counter
from random import Random

import pytest

from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.core.events import (
    AskForReceipts,
    Receipt,
    ReceiptChanged,
    ReceiptRequest,
)
from gossipchat.chat.protocol.delivery.receipts import COPY_QUERY_INTERVAL
from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import SendPacket
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from gossipchat.cluster.routing.events import SendIfRoom
from gossipchat.cluster.wire.datagrams import DatagramMessage, ReceiptQueryDatagram
from gossipchat.cluster.wire.frames import Routed
from gossipchat.cluster.wire.memberlist import decode
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.shapes import blocked_routes
from tests.simulation.builders import send_messages, start_cluster


def confirmed_by(cluster: SimulatedCluster) -> set[str]:
    """Return the members that the latest receipt lists."""
    _, _, change = cluster.notifications_of(ReceiptChanged)[-1]
    return set(change.receipt.have)


def datagrams_in(parts: tuple[bytes, ...]) -> list[object]:
    messages = map(decode, parts)
    return [each.datagram for each in messages if isinstance(each, DatagramMessage)]


def count_routed_queries(cluster: SimulatedCluster) -> Counter[str]:
    """Start counting the routed receipt queries that each node sends."""
    sent: Counter[str] = Counter()

    def record(node: SimulatedNode, effect: Effect) -> None:
        messages: list[object] = []
        if isinstance(effect, SendIfRoom):
            messages = [effect.frame]
        elif isinstance(effect, SendPacket):
            messages = datagrams_in(effect.parts)
        for message in messages:
            if isinstance(message, Routed):
                kinds = map(type, datagrams_in(message.parts))
                sent[node.hostname] += ReceiptQueryDatagram in kinds

    cluster.on_effect = record
    return sent


@pytest.mark.parametrize(
    "cut", [[("n0", "n2")], [("n2", "n0")], [("n0", "n2"), ("n2", "n0")]]
)
def test_message_that_was_routed_around_a_cut_link_is_confirmed(
    cut: list[tuple[str, str]],
) -> None:
    cluster = start_cluster(0, 3)
    cluster.run(3)
    for source, target in cut:
        cluster.partition_one_way(source, target)

    cluster.say("n0", "around the cut")
    cluster.run(10)

    assert confirmed_by(cluster) == {"n0", "n1", "n2"}


def test_author_that_reaches_few_members_directly_gets_every_receipt() -> None:
    cluster = SimulatedCluster(seed=0)
    names = cluster.start_converged(12)
    cluster.run(3)
    cluster.partition(["n0"], names[5:])

    cluster.say("n0", "around the cut")
    cluster.run(20)

    assert confirmed_by(cluster) == set(names)


def test_receipt_request_reaches_a_member_across_a_cut_link() -> None:
    cluster = start_cluster(0, 3)
    cluster.say("n1", "before the cut")
    cluster.run(3)
    cluster.partition(["n0"], ["n2"])
    asker = cluster.nodes["n0"]

    id = cluster.nodes["n1"].sent_ids["before the cut"]
    asker.handle(ReceiptRequest(request_id=1, id=id, room=None))
    cluster.run(2)

    response = asker.responses[-1]
    assert isinstance(response, RequestCompleted)
    assert isinstance(response.result, Receipt)
    assert set(response.result.have) == {"n0", "n1", "n2"}


@pytest.mark.full
@pytest.mark.parametrize("shape", ["link", "one-way", "bridge", "spur"])
@pytest.mark.parametrize("asker_name", ["n0", "n16"])
def test_receipt_request_at_the_moment_of_a_cut_reaches_every_member(
    shape: str, asker_name: str
) -> None:
    cluster = SimulatedCluster(seed=0)
    names = cluster.start_converged(17)
    cluster.say("n1", "before the cut")
    cluster.run(5)
    cluster.block(blocked_routes(shape, names, Random(0)))
    asker = cluster.nodes[asker_name]

    id = cluster.nodes["n1"].sent_ids["before the cut"]
    asker.handle(ReceiptRequest(request_id=1, id=id, room=None))
    cluster.run(2)

    response = asker.responses[-1]
    assert isinstance(response, RequestCompleted)
    assert set(response.result.have) == set(names)


def test_member_that_answers_without_having_a_message_is_only_asked_directly() -> None:
    cluster = start_cluster(0, 3)
    cluster.run(3)
    cluster.limit_tcp(["n2"], ["n0", "n1"], 0)
    sent = count_routed_queries(cluster)

    cluster.say("n0", "stuck")
    cluster.run(10)

    assert confirmed_by(cluster) == {"n0", "n1"}
    assert sent.total() == 0


def test_queries_through_others_end_when_the_link_works_again() -> None:
    cluster = start_cluster(0, 3)
    cluster.run(3)
    cluster.partition(["n0"], ["n2"])
    sent = count_routed_queries(cluster)
    cluster.say("n0", "around the cut")
    cluster.run(10)
    assert sent["n0"] > 0

    cluster.heal()
    sent.clear()
    send_messages(cluster, ["n0"], count=5, interval=2)

    assert sent.total() == 0


def test_queries_to_silent_members_go_through_nobody_until_a_helper_is_found() -> None:
    cluster = SimulatedCluster(seed=0)
    names = cluster.start_converged(16)
    cluster.say("n1", "before the cut")
    cluster.run(3)
    cluster.partition(["n0"], names[1:])
    asker = cluster.nodes["n0"]
    links = len(asker.running_peer.replication.links())
    sent = count_routed_queries(cluster)

    id = cluster.nodes["n1"].sent_ids["before the cut"]
    asker.handle(ReceiptRequest(request_id=1, id=id, room=None))
    cluster.run(2)

    # The last two rounds also use the links.
    assert 0 < sent["n0"] <= 2 * links


def has_copies(node: SimulatedNode) -> bool:
    """Return whether a flush would return."""
    return not chat_of(node.running_peer).receipts.copies.unconfirmed()


def restart_author_across_a_cut_link() -> SimulatedCluster:
    """
    Restart an author whose only copy is on a member that it cannot reach directly.

    The receipt was lost, and the restart has ended the message's own queries.
    """
    cluster = SimulatedCluster(seed=0)
    cluster.start("between", [], tags={KIND_TAG: MEMBER_KIND})
    author = cluster.start("author", ["between"])
    reader = cluster.start("reader", ["between"])
    cluster.run(5)
    cluster.say("author", "unconfirmed")
    assert cluster.run_until(lambda: bool(reader.history()), 5)
    cluster.crash("author")
    cluster.partition(["author"], ["reader"])
    cluster.run(1)
    author.start()
    assert not has_copies(author)
    return cluster


def test_search_for_copies_reaches_a_member_across_a_cut_link() -> None:
    cluster = restart_author_across_a_cut_link()

    assert cluster.run_until(lambda: has_copies(cluster.nodes["author"]), 30)


def test_flush_across_a_cut_link_does_not_wait_for_the_next_search() -> None:
    cluster = restart_author_across_a_cut_link()
    author = cluster.nodes["author"]
    cluster.run(0.5 * COPY_QUERY_INTERVAL)
    assert not has_copies(author)

    author.handle(AskForReceipts())
    cluster.run(1)

    assert has_copies(author)
