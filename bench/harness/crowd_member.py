"""
The library member that ``crowd.py`` measures.

Usage: crowd_member.py NAME LISTEN SEED

Each line of output is a JSON value. The first is the number of members that are listed
when ``joined()`` returns. Each further one answers a line of input: ``count``, ``owns``
or ``owner``.
"""

import json
import sys
import time
from collections.abc import Callable

from gossipchat import Cluster

KEYS = [f"job-{number}" for number in range(100)]


def main(name: str, listen: str, seed: str) -> None:
    """Join, and answer commands until the input ends."""
    with Cluster(listen=listen, seeds=[seed], name=name) as cluster:
        cluster.joined(timeout=120)
        print(len(cluster.members()), flush=True)
        commands: dict[str, Callable[[], object]] = {
            "count": lambda: _count_members(cluster),
            "owns": lambda: _time_calls(cluster.owns),
            "owner": lambda: _time_calls(cluster.owner),
        }
        for line in sys.stdin:
            print(json.dumps(commands[line.strip()]()), flush=True)


def _count_members(cluster: Cluster) -> object:
    status = cluster.status()
    # An older checkout wraps the value.
    return (status.result() if hasattr(status, "result") else status).members


def _time_calls(function: Callable[[str], object]) -> float:
    started_at = time.perf_counter()
    for key in KEYS:
        function(key)
    return time.perf_counter() - started_at


if __name__ == "__main__":
    main(*sys.argv[1:])
