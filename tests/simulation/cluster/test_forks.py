"""
Test two nodes that share one identity.

Restoring a VM snapshot can fork a node's feed. Copying a data directory does not,
because the copy notices and starts a new feed.
"""

from pathlib import Path

import pytest

from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import Reaction, Say
from gossipchat.chat.storage.messages.pages import read_messages
from gossipchat.cluster.replication.events import ForkSeen, FrameReceived
from testbed.simulator.cluster import SimulatedNode
from testbed.simulator.scenarios import LOSSY_NETWORK
from tests.simulation.builders import (
    delivered_texts,
    no_duplicate_deliveries,
    nodes_notified_of,
    owns_its_name,
    seeds,
    start_cluster,
    stored_texts,
)
from tests.simulation.cluster.forks import fork_feed, numbered, wait_for_convergence
from tests.unit.chat.storage.builders import make_entry, open_storage
from tests.unit.cluster.replication.builders import author, batches_frame

pytestmark = pytest.mark.full


@seeds(2)
@pytest.mark.parametrize(
    ("trunk", "left", "right"), [(0, 25, 25), (3, 4, 19), (2, 5, 3), (1, 330, 300)]
)
def test_all_nodes_store_both_branches_of_a_fork_under_the_same_ids(
    seed: int, trunk: int, left: int, right: int
) -> None:
    """
    The search for the fork point advances 256 entries at a time. The longest branches
    in this test need more than one step.
    """
    cluster = start_cluster(seed, size=4)
    fork_feed(cluster, trunk=trunk, left=left, right=right)
    cluster.say("n0", "after the fork")  # This goes into a new epoch, not a branch.
    cluster.run(5)

    expected = ["after the fork", *numbered("trunk", trunk)]
    expected += numbered("left", left) + numbered("right", right)
    for node in cluster.running_nodes:
        assert stored_texts(node) == sorted(expected)
        assert len(dict(node.history())) == len(expected), "message IDs must be unique"
        forked = [message for message in node.disk.messages if message.fork]
        assert {message.text.split()[0] for message in forked} == {"left", "right"}
        assert len({message.id.feed for message in forked}) == 2
    assert nodes_notified_of(cluster, ForkSeen) == set(cluster.nodes)

    # The branch IDs must be derivable from the stored batches alone.
    history = cluster.nodes["n1"].history()
    for name in cluster.nodes:
        cluster.crash(name)
        cluster.run(1)
        cluster.start(name)
        cluster.run(1)
    newcomer = cluster.start("n4", seeds=["n2"])
    wait_for_convergence(cluster)
    assert newcomer.history() == history


@pytest.mark.promise("restores")
@pytest.mark.parametrize("has_witness", [False, True])
@pytest.mark.parametrize(
    ("expired", "written"), [(8, 3), (8, 8), (8, 12), (5, 3), (5, 6), (5, 12)]
)
def test_messages_after_a_restore_are_accepted_although_their_numbers_have_expired(
    expired: int, written: int, has_witness: bool
) -> None:
    """
    After the snapshot, n0 sends eight messages, of which n1 has since deleted some or
    all. If there is a witness, it has kept them, and is the first to see the fork.
    """
    cluster = start_cluster(1, size=3 if has_witness else 2)
    restored, trimming = cluster.nodes["n0"], cluster.nodes["n1"]

    def send(texts: list[str]) -> None:
        for text in texts:
            cluster.say("n0", text)
            cluster.run(0.3)

    send(["trunk"])
    snapshot = restored.disk.snapshot()
    send(numbered("old", 8))
    last = restored.sent_ids[f"old {expired - 1}"]
    (batch,) = trimming.disk.load(last.feed, last.seq, last.seq, max_bytes=1)
    trimming.handle(trimming.disk.trim(batch))
    for name in cluster.nodes:
        cluster.crash(name)

    restored.disk = snapshot
    cluster.start("n0")
    send(numbered("new", written))
    if has_witness:
        cluster.start("n2", seeds=["n0"])
        cluster.run(5)
    cluster.start("n1", seeds=["n0"])
    cluster.run(10)

    kept = numbered("old", 8)[expired:] + numbered("new", written)
    assert stored_texts(trimming) == sorted(kept)
    assert set(kept) <= set(stored_texts(restored))
    assert len(set(delivered_texts(trimming))) == len(delivered_texts(trimming))


@seeds(2)
def test_batches_that_several_nodes_receive_repeatedly_are_delivered_once(
    seed: int,
) -> None:
    """Each node receives different batches, and one restarts partway through."""
    cluster = start_cluster(seed, size=3)
    cluster.run(2)
    texts = numbered("pay invoice", 8)
    entries = [make_entry(text, wall_ms=1000) for text in texts]
    writer = author(1)
    batches = [writer.compose([entry]) for entry in entries]

    def inject(name: str, first: int, last: int) -> None:
        node = cluster.nodes[name]
        link = next(iter(node.running_peer.replication.state.links))
        node.handle(FrameReceived(link, batches_frame(*batches[first - 1 : last])))

    inject("n0", 1, 4)
    inject("n1", 3, 6)
    inject("n2", 5, 5)
    cluster.run(5)
    cluster.crash("n1")
    cluster.start("n1")
    cluster.run(5)
    for last in range(8, 0, -1):
        inject(f"n{last % 3}", 1, last)
        cluster.run(0.5)
    wait_for_convergence(cluster)

    for node in cluster.running_nodes:
        assert sorted(delivered_texts(node)) == texts
        assert {entry_id.feed for entry_id, _ in node.history()} == {writer.feed}
    assert nodes_notified_of(cluster, ForkSeen) == set()


def react_to_latest_message(node: SimulatedNode) -> None:
    """React to the latest message, using the node's name and the text as the emoji."""
    latest = [message for message in node.delivered if isinstance(message.body, Say)][
        -1
    ]
    reaction = f"{node.name} to {latest.text}".replace(" ", "-")
    body = Reaction(target=Reference(latest.id, latest.order_key), emoji=reaction)
    node.send(latest.conversation, body, request_id=reaction)


def reactions_by_text(node: SimulatedNode, directory: Path) -> dict[str, list[str]]:
    """Load a node's batches into a real database, and read the reactions back."""
    with open_storage(directory / f"{node.name}.db") as storage:
        for feed in node.disk.feeds():
            storage.put(*node.disk.load(feed, first=1, last=1 << 62, max_bytes=1 << 30))
        messages = read_messages(storage.reader, None, since=None, limit=1000)
    return {
        message.text: [emoji for emoji, _ in message.reactions]
        for message in messages
        if message.reactions
    }


@seeds(2)
def test_references_to_forked_messages_resolve_to_the_correct_branch(
    seed: int, tmp_path: Path
) -> None:
    """
    Each branch has a message that gets a reaction. The two messages have the same ID
    until the fork is detected.
    """
    cluster = start_cluster(seed, size=4)
    fork_feed(cluster, trunk=2, left=3, right=3, after_branch=react_to_latest_message)

    for node in cluster.running_nodes:
        assert reactions_by_text(node, tmp_path) == {
            "left 2": ["n1-to-left-2"],
            "right 2": ["n2-to-right-2"],
        }


@pytest.mark.promise("restores")
@seeds(2)
def test_messages_from_both_copies_of_a_data_directory_are_delivered_once(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=4)
    others = [cluster.nodes[name] for name in ("n1", "n2", "n3")]
    expected = ["before the copy"]
    cluster.say("n0", "before the copy")
    assert cluster.run_until(
        lambda: cluster.histories_match() and stored_texts(others[-1]) == expected,
        timeout=5,
    )

    cluster.start_clone("n0", hostname="clone")
    for number in range(5):
        for name in ("n0", "clone", "n1"):
            cluster.say(name, f"{name} {number}")
            expected.append(f"{name} {number}")
        cluster.run(2)
    expected.sort()
    assert cluster.run_until(
        lambda: all(stored_texts(node) == expected for node in others), timeout=60
    )

    cluster.crash("clone")
    assert cluster.run_until(cluster.membership_converged, timeout=60)
    assert cluster.run_until(cluster.histories_match, timeout=60)
    assert sorted(dict(others[0].history()).values()) == expected
    assert no_duplicate_deliveries(cluster)


@pytest.mark.promise("restores")
@pytest.mark.parametrize("seed", [3, 9, 11, 13])
def test_node_reclaims_its_name_within_two_seconds_after_its_clone_dies(
    seed: int,
) -> None:
    """
    Some members associate the name with the clone's address. This is a regression test:
    with these random seeds, recovery used to take 5 to 13 seconds.
    """
    cluster = start_cluster(seed, size=5, conditions=LOSSY_NETWORK)
    cluster.run(3)
    cluster.start_clone("n2", hostname="clone")
    cluster.run(10 + seed)

    cluster.crash("clone")
    cluster.run(2)

    assert cluster.membership_converged()
    assert owns_its_name(cluster.nodes["n2"])


def test_fork_seen_on_a_full_disk_is_stored_after_a_crash() -> None:
    """The rename that the full disk had refused ends with the process."""
    cluster = start_cluster(0, size=3)
    author_node = cluster.nodes["n0"]
    witness = cluster.nodes["n1"]
    cluster.say("n0", "trunk")
    cluster.run(5)
    snapshot = author_node.disk.snapshot()
    cluster.say("n0", "left")
    cluster.run(5)
    cluster.crash("n0")
    author_node.disk = snapshot
    cluster.partition(["n0"], ["n1", "n2"])
    cluster.start("n0")
    cluster.run(5)
    cluster.say("n0", "right")
    cluster.run(1)
    witness.disk.is_full = True
    cluster.heal()
    assert cluster.run_until(lambda: "n1" in nodes_notified_of(cluster, ForkSeen), 60)
    cluster.run(1)

    cluster.partition(["n1"], ["n0", "n2"])
    cluster.crash("n1")
    witness.disk.is_full = False
    cluster.start("n1")
    cluster.say("n1", "first write")
    cluster.run(5)
    known_feeds = witness.running_peer.replication.state.inventory.feeds
    assert all(batch.feed in known_feeds for batch in witness.disk.batches())
    cluster.heal()

    wait_for_convergence(cluster)
    assert stored_texts(witness) == ["first write", "left", "right", "trunk"]
