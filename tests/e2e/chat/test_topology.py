"""
Tests that chat does not depend on which seed each node joined through.

A simple peer-to-peer chat relays messages along the connections that its nodes joined
by. It splits when a node fails, and it repeats messages if the connections form a
cycle.
"""

from collections.abc import Callable

import pytest

from testbed.lab import Lab, NodeProcess

pytestmark = pytest.mark.processes


@pytest.mark.promise("no-essential-node")
@pytest.mark.daily
@pytest.mark.parametrize(
    ("shut_down", "status"), [(NodeProcess.leave, "left"), (NodeProcess.kill, "dead")]
)
def test_cluster_stays_connected_after_the_first_node_goes_away(
    lab: Lab, shut_down: Callable[[NodeProcess], None], status: str
) -> None:
    """A new node can join through another member and get the first node's messages."""
    first, ben, cleo = lab.cluster("first", "ben", "cleo")
    first.say("from the first")
    lab.wait_for(lambda: ben.texts() == cleo.texts() == ["from the first"])

    shut_down(first)
    ben.say("and now?")
    lab.wait_for(lambda: "and now?" in cleo.texts(), "cleo has ben's message")
    for node in (ben, cleo):
        node.wait_for_status("first", status, 60)

    newcomer = lab.start("newcomer", seeds=[cleo])
    lab.wait_for_all_alive([ben, cleo, newcomer])
    history = ["from the first", "and now?"]
    lab.wait_for(lambda: newcomer.texts() == history, "the newcomer has the history")


@pytest.mark.promise("no-essential-node")
@pytest.mark.daily
@pytest.mark.cold_start
def test_chain_of_nodes_keeps_chatting_after_the_middle_node_crashes(
    lab: Lab,
) -> None:
    """
    Each node uses the previous one as its seed. A message that A sends just as C
    crashes still reaches D and E.
    """
    nodes: list[NodeProcess] = []
    for name in "abcde":
        nodes.append(lab.start(name, seeds=nodes[-1:]))
    lab.wait_for_all_alive(nodes)
    a, b, c, d, e = nodes
    survivors = [a, b, d, e]
    followers = [node.follow("tail", "lobby", "--since", "0") for node in survivors]

    with a.connect() as client:
        request_id = client.send("say", room="lobby", text="sent as c crashes")
        c.kill()
        lab.wait_for(
            lambda: any(
                response.get("id") == request_id for response in client.receive()
            ),
            "a has persisted its message",
        )
    texts = {"sent as c crashes", "a to e", "e to a"}
    a.say("a to e")
    e.say("e to a")
    lab.wait_for_each(followers, lambda follower: set(follower.texts) == texts)
    assert all(len(follower.texts) == len(texts) for follower in followers)
    lab.wait_for_each(survivors, lambda node: node.status_of("c") == "dead", timeout=60)

    # After this, the seeds of both B and D are dead.
    for node in (a, e):
        node.kill()
    b.say("is anybody there?")
    lab.wait_for(lambda: "is anybody there?" in d.texts(), "d has b's message")

    d.kill()
    d.restart()
    d.say("I am")
    lab.wait_for(
        lambda: "I am" in b.texts(), "b has d's message although d's seed is dead"
    )


@pytest.mark.promise("durability")
def test_relayed_messages_are_shown_once_and_do_not_loop(
    lab: Lab,
) -> None:
    """
    The cluster is too large for a full mesh, so messages are relayed. Duplicates do
    arrive, but they are recognized by their log position, counted and dropped.
    """
    nodes = lab.cluster("ann", "ben", "cleo", "dan", "eve", "fay")
    lab.wait_for_each(
        nodes, lambda node: node.links() >= 2, "every node has several links"
    )
    followers = [node.follow("tail", "lobby", "--since", "0") for node in nodes]

    texts = [f"{node.name} {index}" for index in range(10) for node in nodes]
    for node, text in zip(nodes * 10, texts, strict=True):
        node.say(text)
    lab.wait_for_each(followers, lambda follower: len(follower.rows) >= len(texts))

    sent_counts: list[int] = []

    def total(counter: str) -> int:
        return sum(node.counter(f"batches.{counter}") for node in nodes)

    def traffic_has_stopped() -> bool:
        sent_counts.append(total("sent"))
        return sent_counts[-4:] == sent_counts[-1:] * 4

    lab.wait_for(traffic_has_stopped, "no more batches are being sent")
    assert all(sorted(follower.texts) == sorted(texts) for follower in followers)
    lab.wait_for_texts(nodes, *texts)

    # Read "sent" last, so that it includes every batch counted as received.
    accepted, duplicates, sent = map(total, ("accepted", "duplicate", "sent"))
    lab.record_timing("duplicate batches per accepted batch", duplicates / accepted)
    # At worst, each message crosses every link of a full mesh once in each direction.
    directed_links = len(nodes) * (len(nodes) - 1)
    assert duplicates + accepted <= sent <= directed_links * (len(texts) + len(nodes))
