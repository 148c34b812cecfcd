"""Fork a feed in a simulated cluster."""

from collections.abc import Callable

from testbed.simulator.cluster import SimulatedCluster, SimulatedNode


def numbered(prefix: str, count: int) -> list[str]:
    return [f"{prefix} {number}" for number in range(count)]


def send_from_n0(cluster: SimulatedCluster, texts: list[str]) -> None:
    """Send messages at irregular intervals, so that the batches vary in size."""
    for text in texts:
        cluster.say("n0", text)
        cluster.run(cluster.scheduler.rng.choice((0.0, 0.3)))


def wait_for_convergence(cluster: SimulatedCluster) -> None:
    assert cluster.run_until(
        lambda: cluster.histories_match() and cluster.membership_converged(),
        timeout=120,
    )


def fork_feed(
    cluster: SimulatedCluster,
    *,
    trunk: int,
    left: int,
    right: int,
    after_branch: Callable[[SimulatedNode], None] = lambda witness: None,
) -> None:
    """
    Fork n0's feed by restoring a snapshot, and then let the cluster converge.

    Args:
        cluster: A cluster of four nodes.
        trunk: The number of messages that n0 sends before the snapshot.
        left: The number that it sends after the snapshot, which only reach n1.
        right: The number that it sends after the restore, which only reach n2 and n3.
        after_branch: Called once per branch, with a node that has seen only that one.
    """
    send_from_n0(cluster, numbered("trunk", trunk))
    wait_for_convergence(cluster)
    cluster.run(1)
    node = cluster.nodes["n0"]
    disk_snapshot = node.disk.snapshot()

    cluster.partition(["n0", "n1"], ["n2", "n3"])
    cluster.run(15)
    send_from_n0(cluster, numbered("left", left))
    cluster.run(5)
    after_branch(cluster.nodes["n1"])
    cluster.run(1)

    cluster.crash("n0")
    node.disk = disk_snapshot
    cluster.heal()
    cluster.partition(["n1"], ["n0", "n2", "n3"])
    cluster.start("n0")
    cluster.run(15)
    send_from_n0(cluster, numbered("right", right))
    cluster.run(5)
    after_branch(cluster.nodes["n2"])
    cluster.run(1)

    cluster.heal()
    wait_for_convergence(cluster)
