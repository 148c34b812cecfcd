"""
Run jobs once per period, and make up for the runs that no worker started.

    leave_on_sigterm()
    with Cluster(seeds=SEEDS, tags=WORKER) as cluster:
        schedule(cluster, {"report": send_report})

A job moves to another worker only between two runs, so a deploy neither repeats nor
skips a period. A run can still be repeated if it takes longer than the member's
``grace``, if its worker crashes or freezes, or on each side of a partition.
"""

import logging
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from threading import Lock

from gossipchat import Cluster, KeyValueStore, OwnershipChange

WORKER = {"role": "worker"}

log = logging.getLogger(__name__)


def schedule(
    cluster: Cluster, jobs: Mapping[str, Callable[[int], None]], period: float = 60
) -> None:
    """Call each job with the number of every period, on one of the workers."""
    first = int(time.time() / period)
    running = {name: Lock() for name in jobs}

    def finish_runs(change: OwnershipChange[str]) -> None:
        for name in change.lost:
            with running[name]:  # The next owner waits until this callback returns.
                pass

    def run_due_periods(name: str) -> None:
        with running[name]:
            while cluster.owns(name, WORKER):
                number = next_run(store, name, default=first)
                if number > time.time() / period:
                    break
                jobs[name](number)
                store.put(f"last-run/{name}", str(number).encode())

    cluster.subscribe_ownership(finish_runs, jobs, WORKER)
    store = cluster.kv(timeout=None)
    # SIGTERM raises SystemExit in the main thread, where it would cut a run short.
    with ThreadPoolExecutor(max_workers=1) as thread:
        while True:
            for name in jobs:
                thread.submit(run_due_periods, name).result()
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
