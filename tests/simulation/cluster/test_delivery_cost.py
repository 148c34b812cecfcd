"""
Test the cost of delivering a message by counting operations instead of timing them.

Counts are the same on every machine. They immediately expose regressions that a timing
benchmark could miss, such as verifying a signature twice or committing each message
separately.
"""

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType, FrameType
from typing import Any, NamedTuple

import pytest

from gossipchat.chat.model.presence_types import SessionsChanged, SessionState
from gossipchat.cluster.log.batch import sign_batch, verify_batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.member.peer import Peer
from gossipchat.cluster.replication.config import ReplicationConfig
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.disk import SimulatedDisk
from tests.simulation.builders import start_cluster

CLUSTER_SIZE = 8

OPERATIONS: dict[CodeType, str] = {
    verify_batch.__code__: "verifications",
    Entry.decode.__func__.__code__: "decodes",  # type: ignore[attr-defined]
    sign_batch.__code__: "signatures",
    Peer.handle.__code__: "events",
    SimulatedDisk.commit.__code__: "commits",
}


@contextmanager
def count_calls() -> Iterator[Counter[str]]:
    """Count the calls to each of ``OPERATIONS``."""
    counts: Counter[str] = Counter()

    def profile(frame: FrameType, event: str, argument: Any) -> None:
        if event == "call" and frame.f_code in OPERATIONS:
            counts[OPERATIONS[frame.f_code]] += 1

    sys.setprofile(profile)
    try:
        yield counts
    finally:
        sys.setprofile(None)


def profile_conversation(messages: int, senders: int, burst: int) -> Counter[str]:
    """Count the operations on all nodes while senders take turns sending bursts."""
    config = ReplicationConfig(push_burst=senders)
    cluster = SimulatedCluster(1, replication_config=config)
    names = cluster.start_all(CLUSTER_SIZE)
    assert cluster.run_until(cluster.membership_converged, timeout=20)
    for _ in range(3):
        for name in names[:senders]:
            cluster.say(name, "build the broadcast tree", request_id=object())
        cluster.run(1.5)

    with count_calls() as counts:
        for number in range(messages):
            cluster.say(names[number % senders], f"message {number}")
            if number % burst == burst - 1:
                cluster.run(0.1)
        cluster.run(1)

    delivered = {name: len(cluster.nodes[name].delivered) for name in names}
    assert len(set(delivered.values())) == 1, delivered
    assert cluster.histories_match()
    return counts


@pytest.mark.full
@pytest.mark.parametrize(
    ("messages", "senders", "burst", "budget"),
    [
        pytest.param(
            400,
            1,
            40,
            {
                "events": 0.4,
                "verifications": 0.03,
                "commits": 0.037,
                "decodes": 1.2,
                "signatures": 0.008,
            },
            id="one-fast-sender",
        ),
        pytest.param(
            400,
            CLUSTER_SIZE,
            CLUSTER_SIZE,
            {"events": 2.1, "verifications": 0.4, "commits": 0.53},
            id="simultaneous-senders",
        ),
        pytest.param(
            80,
            CLUSTER_SIZE,
            1,
            {"events": 7, "verifications": 1.05, "commits": 1.2},
            id="slow-conversation",
        ),
    ],
)
def test_number_of_operations_per_delivered_message_stays_within_its_limit(
    messages: int, senders: int, burst: int, budget: dict[str, float]
) -> None:
    """Budgets are per message and receiver."""
    counts = profile_conversation(messages, senders, burst)

    receivers = CLUSTER_SIZE - 1
    for operation, limit in budget.items():
        assert counts[operation] / (messages * receivers) <= limit, operation
    if senders == 1:
        # Each receiver verifies each batch at most once.
        batches = counts["commits"] / CLUSTER_SIZE
        assert counts["verifications"] <= batches * receivers


class Cost(NamedTuple):
    bytes_sent: int
    commits: int


def cost_of_80_updates(*, as_messages: bool) -> Cost:
    """
    Measure the cost of 80 presence updates, or of 80 similarly sized chat messages.
    """
    cluster = start_cluster(1, CLUSTER_SIZE)
    names = list(cluster.nodes)

    def send_updates(rounds: int) -> None:
        for number, name in enumerate(names * rounds):
            if as_messages:
                cluster.say(name, f"{number:060}", request_id=object())
            else:
                node = cluster.nodes[name]
                away = f"away {number}"
                session = SessionState(away=away)
                node.handle(SessionsChanged(person=node.owner, sessions=[session]))
            cluster.run(0.5)

    send_updates(rounds=3)  # Build the broadcast trees.
    before = cluster.traffic()
    with count_calls() as counts:
        send_updates(rounds=10)
    sent = cluster.traffic().since(before)
    return Cost(
        bytes_sent=sent.link_bytes + sent.packet_bytes, commits=counts["commits"]
    )


@pytest.mark.full
def test_presence_updates_cause_no_disk_writes() -> None:
    """Presence updates also use about as much traffic as messages of the same size."""
    presence = cost_of_80_updates(as_messages=False)
    messages = cost_of_80_updates(as_messages=True)

    assert presence.commits == 0
    assert messages.commits == 80 * CLUSTER_SIZE
    assert presence.bytes_sent < 1.1 * messages.bytes_sent
