"""Count what a join makes the other members do."""

import pytest

from gossipchat.cluster.member.join_schedule import REMEMBERED_PER_ATTEMPT
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import Joined, JoinFailed, PersistMember
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.joining import MAX_NEWCOMERS


def test_restart_through_several_members_spreads_only_one_join_intent() -> None:
    cluster = SimulatedCluster(1)
    names = cluster.start_all(8)
    cluster.run(3)
    cluster.leave("n7")
    cluster.run(1)
    saved_ltimes: set[int] = set()

    def record_write(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, PersistMember) and effect.name == "n7":
            saved_ltimes.add(effect.status_ltime)

    cluster.on_effect = record_write
    cluster.start("n7", seeds=names[:3])
    cluster.run(3)

    assert cluster.membership_converged()
    # The member's return is saved with the time of its leave, and then of its join.
    assert len(saved_ltimes) <= 2


def test_restarted_node_joins_through_only_a_few_remembered_members() -> None:
    cluster = SimulatedCluster(1)
    cluster.start_converged(8, with_chat=False)
    cluster.crash("n7")

    cluster.start("n7")
    cluster.run(2)

    assert cluster.membership_converged()
    assert len(cluster.notifications_of(Joined)) == REMEMBERED_PER_ATTEMPT


@pytest.mark.full
def test_newcomers_that_a_seed_refuses_retry_at_different_times_and_join() -> None:
    cluster = SimulatedCluster(1)
    cluster.membership_only = True
    cluster.start("seed")
    excess = 8
    for number in range(MAX_NEWCOMERS + excess):
        cluster.start(f"n{number}", seeds=["seed"])

    cluster.run(0.7)

    refused = {name for _, name, _ in cluster.notifications_of(JoinFailed)}
    joins = cluster.notifications_of(Joined)
    times = [time for time, name, _ in joins if name in refused]
    assert len(times) == excess
    assert max(times) - min(times) > 0.1
