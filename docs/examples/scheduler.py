"""Run jobs once per period, and make up for the runs that no worker started."""

import time
from collections.abc import Callable, Mapping

from gossipchat import BroadcastMessage, Cluster


def schedule(
    cluster: Cluster, jobs: Mapping[str, Callable[[int], None]], period: float = 60
) -> None:
    """Call each job with the number of every period, on one of the workers."""
    finished: dict[str, int] = {}

    def record(message: BroadcastMessage) -> None:
        if message.topic in jobs:
            number = int(message.payload)
            finished[message.topic] = max(number, finished.get(message.topic, number))

    first = int(time.time() / period)
    position = cluster.caught_up(timeout=None).result()
    if position:
        for message in cluster.broadcasts(since=0):
            record(message)
            if message.position >= position:
                break
    # Reading twice does no harm, and retention cannot invalidate position 0.
    cluster.subscribe_broadcasts(record, since=0)

    while True:
        for name, job in jobs.items():
            # Continue after the last run on any worker, however long ago that was.
            number = finished.get(name, first - 1) + 1
            while number <= time.time() / period and cluster.owns(name):
                job(number)
                cluster.broadcast(str(number).encode(), topic=name)
                finished[name] = number
                number += 1
        time.sleep(min(1, period))
