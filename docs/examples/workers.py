"""
Distribute jobs among workers, so that each job is owned by one live worker.

    python workers.py worker-1 127.0.0.1:7951
    python workers.py worker-2 127.0.0.1:7952 127.0.0.1:7951

When a worker fails, the others take over its jobs as soon as they detect the failure.
No other job moves. Two workers can own the same job until they learn of each other, so
during a network partition every job has an owner on each side.
"""

import asyncio
import sys
from hashlib import sha256

from gossipchat import Cluster, Status

JOBS = [f"job-{number}" for number in range(100)]


def owner(job: str, cluster: Cluster) -> str:
    """Return the name of the worker that owns a job, using rendezvous hashing."""
    # A suspected worker may still be running its jobs.
    active = (Status.ALIVE, Status.SUSPECT)
    workers = [member.name for member in cluster.members() if member.status in active]
    return max(workers, key=lambda name: sha256(f"{name} {job}".encode()).digest())


async def work(name: str, listen: str, *seeds: str) -> None:
    """Print this worker's jobs at startup and after every membership change."""
    async with Cluster(listen, seeds, name) as cluster:
        changes = cluster.changes()
        # Until it has joined, the worker would claim every job.
        await cluster.joined()
        while True:
            our_jobs = [job for job in JOBS if owner(job, cluster) == cluster.name]
            print(*our_jobs, flush=True)
            await anext(changes)


asyncio.run(work(*sys.argv[1:]))
