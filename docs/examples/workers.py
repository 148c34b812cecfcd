"""
Distribute jobs among workers, so that each job is owned by one live worker.

    SEEDS="127.0.0.1:7951 127.0.0.1:7952"
    python workers.py worker-1 127.0.0.1:7951 $SEEDS
    python workers.py worker-2 127.0.0.1:7952 $SEEDS

On several hosts, run a node on each, and pass 127.0.0.1:7946 as the seed.

When a worker joins or leaves, a job's new owner gains it only after the old owner has
stopped it. When a worker fails, the others take over its jobs as soon as they detect
the failure. No other job moves. During a partition, every job has an owner on each
side.
"""

import asyncio
import sys

from gossipchat import AsyncCluster, leave_on_sigterm

JOBS = [f"job-{number}" for number in range(100)]
WORKER = {"role": "worker"}


async def work(name: str, listen: str, *seeds: str) -> None:
    """Print this worker's jobs at startup, and whenever they change."""
    cluster = AsyncCluster(listen=listen, seeds=seeds, name=name, tags=WORKER)
    changes = cluster.ownership(JOBS, WORKER)
    async with cluster:
        jobs: set[str] = set()
        async for change in changes:
            jobs -= change.lost  # A real worker stops these jobs,
            jobs |= change.gained  # and starts these.
            print(*sorted(jobs), flush=True)


leave_on_sigterm()
asyncio.run(work(*sys.argv[1:]))
