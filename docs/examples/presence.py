"""
Stay online under a name, and print who else comes and goes.

    python presence.py USER SEED...
"""

import asyncio
import sys

from gossipchat import Cluster, KeyValueStore, leave_on_sigterm


async def stay_online(store: KeyValueStore, user: str, ttl: float = 15) -> None:
    """Renew a user's key until canceled. The key then expires on every member."""
    while True:
        await store.put(f"online/{user}", b"", ttl=ttl)
        await asyncio.sleep(ttl / 3)


async def print_changes(store: KeyValueStore) -> None:
    """Print the users who are online, and then each arrival and departure."""
    async for change in store.watch("online/"):
        state = "offline" if change.value is None else "online"
        print(change.key.removeprefix("online/"), "is", state, flush=True)


async def main(user: str, *seeds: str) -> None:
    """Run a member until the process is interrupted."""
    async with Cluster(seeds=seeds) as cluster:
        store = await cluster.kv()
        await asyncio.gather(stay_online(store, user), print_changes(store))


if __name__ == "__main__":
    leave_on_sigterm()
    asyncio.run(main(*sys.argv[1:]))
