"""
The members of ``bench/slow_caller.py``, each of which is a process.

    python slow_caller_programs.py ROLE ADDRESS SEED

Each prints a line once it has joined. The roles are:

    worker  Replies with as many bytes as it is asked for.
    greedy  Keeps 12 requests for 4 MiB in flight.
    timed   For each line of its input, asks for one byte at a time for that many
            seconds, and prints the median and the longest time.
"""

import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from gossipchat import Cluster

WORKER = {"role": "worker"}

LARGE_REQUESTS = 12


def _ask(cluster: Cluster, size: int) -> float:
    started_at = time.monotonic()
    cluster.request("get", b"%d" % size, tags=WORKER, timeout=1000)
    return time.monotonic() - started_at


def _keep_asking(cluster: Cluster) -> None:
    while True:
        _ask(cluster, 4 << 20)


def _time_requests(cluster: Cluster, seconds: float) -> None:
    until = time.monotonic() + seconds
    times = []
    while time.monotonic() < until:
        times.append(_ask(cluster, 1))
    print(statistics.median(times), max(times), flush=True)


def main(role: str, address: str, seed: str) -> None:
    """Run a member until it is killed."""
    tags = WORKER if role == "worker" else {}
    with Cluster(listen=address, seeds=[seed], tags=tags, open=True) as cluster:
        cluster.answer("get", lambda query: bytes(int(query.payload)), concurrency=4)
        cluster.joined()
        _ask(cluster, 1)
        print("ready", flush=True)
        if role == "greedy":
            pool = ThreadPoolExecutor(LARGE_REQUESTS)
            list(pool.map(_keep_asking, [cluster] * LARGE_REQUESTS))
        for line in sys.stdin:
            _time_requests(cluster, float(line))


if __name__ == "__main__":
    main(*sys.argv[1:])
