"""Run jobs once per period, and make up for the runs that no worker started."""

import logging
import time
from collections.abc import Callable, Mapping

from gossipchat import Cluster, KeyValueStore

WORKER = {"role": "worker"}

log = logging.getLogger(__name__)


def schedule(
    cluster: Cluster, jobs: Mapping[str, Callable[[int], None]], period: float = 60
) -> None:
    """Call each job with the number of every period, on one of the workers."""
    first = int(time.time() / period)
    store = cluster.kv(timeout=None)
    while True:
        for name, job in jobs.items():
            while cluster.owns(name, WORKER):
                number = next_run(store, name, default=first)
                if number > time.time() / period:
                    break
                job(number)
                store.put(f"last-run/{name}", str(number).encode())
        time.sleep(min(1, period))


def next_run(store: KeyValueStore, name: str, default: int) -> int:
    """Return the period after a job's last run, on whichever worker that was."""
    value = store.get(f"last-run/{name}")
    if value is None:
        return default
    try:
        return int(value) + 1
    except ValueError:
        log.warning("last-run/%s is %.40r, but must be a number", name, value)
        return default
