"""Start a simulated cluster in which some members need relays."""

from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    delivered_texts,
)

INTERNET = NetworkConditions.uniform(latency=0.02, spread=0.005)

RELAYED = ["ann", "amy", "bob"]
"""Ann and Amy share a home. Bob has Ann's private address, in another home."""


def start_team(
    seed: int, relay_count: int = 2, **router_settings: object
) -> SimulatedCluster:
    """
    Start a cluster of public relays and the ``RELAYED`` members behind NAT.

    The relays are named ``relay0``, ``relay1`` and so on.
    """
    cluster = SimulatedCluster(seed, INTERNET)
    for number in range(relay_count):
        cluster.start(f"relay{number}", ["relay0"] if number else [])
    home = cluster.add_site("home", **router_settings)
    other_home = cluster.add_site("other home", **router_settings)
    for name, site in zip(RELAYED, [home, home, other_home], strict=True):
        cluster.start(name, ["relay0"], site=site)
    assert cluster.run_until(cluster.membership_converged, timeout=10)
    cluster.run(10)
    return cluster


def delivers_within(
    cluster: SimulatedCluster, seconds: float, sender: str, *recipients: str
) -> bool:
    """
    Send a message, and return whether the recipients (default: all) get it in time.
    """
    text = f"{sender} at {cluster.scheduler.now}"
    nodes = [cluster.nodes[name] for name in recipients] or cluster.running_nodes
    cluster.say(sender, text)
    return cluster.run_until(
        lambda: all(text in delivered_texts(node) for node in nodes), seconds
    )
