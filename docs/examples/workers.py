"""
Distribute jobs among workers, so that each job is owned by one live worker.

    SEEDS="127.0.0.1:7951 127.0.0.1:7952"
    python workers.py worker-1 127.0.0.1:7951 $SEEDS
    python workers.py worker-2 127.0.0.1:7952 $SEEDS

When a worker fails, the others take over its jobs as soon as they detect the failure.
No other job moves. Two workers can own the same job until they learn of each other, so
during a network partition every job has an owner on each side.
"""

import asyncio
import sys

from gossipchat import AsyncCluster, leave_on_sigterm

JOBS = [f"job-{number}" for number in range(100)]


async def work(name: str, listen: str, *seeds: str) -> None:
    """Print this worker's jobs at startup and after every membership change."""
    async with AsyncCluster(listen=listen, seeds=seeds, name=name) as cluster:
        changes = cluster.changes()
        print(*filter(cluster.owns, JOBS), flush=True)
        async for _ in changes:
            print(*filter(cluster.owns, JOBS), flush=True)


leave_on_sigterm()
asyncio.run(work(*sys.argv[1:]))
