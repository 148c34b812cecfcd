"""Share and fetch files in a simulated cluster."""

from random import Random

from gossipchat.chat.files.reference import FileRef
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode


def contents(size: int = 200_000) -> bytes:
    return Random(size).randbytes(size)


def fetches(node: SimulatedNode, file: FileRef, timeout: float = 10) -> bool:
    """Return whether a node obtains the right contents of a file in time."""
    node.files.want(file)
    node.cluster.run_until(lambda: node.files.has(file), timeout)
    return node.files.has(file) and node.files.plaintext(file) == contents(file.size)


def bystander(cluster: SimulatedCluster, file: FileRef) -> SimulatedNode:
    return next(node for node in cluster.running_nodes if not node.files.has(file))
