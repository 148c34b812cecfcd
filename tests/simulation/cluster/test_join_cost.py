"""Count what a join makes the other members do."""

from gossipchat.gossip.membership.events import PersistMember
from gossipchat.member.peer import Effect
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode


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
