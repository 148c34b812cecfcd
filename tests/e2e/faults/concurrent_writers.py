"""
A program that writes and deletes keys concurrently, until it is killed.

Usage: python concurrent_writers.py DATA_DIR thread|process

Each key has numbered writes, of which two are in progress at a time. When one ends, the
program prints a line with the key, the number, and "saved" or "refused".
"""

import asyncio
import os
import sys
from itertools import count

from gossipchat import AsyncCluster, AsyncKeyValueStore, RefusedError

KEYS = [f"key{number}" for number in range(16)]


def value_of(number: int) -> bytes | None:
    """Return a write's value. Deletions take turns to be first and last of a pair."""
    return None if number % 3 == 2 else b"%500d" % number


async def keep_writing(store: AsyncKeyValueStore, key: str) -> None:
    expected = None

    async def write(number: int) -> None:
        nonlocal expected
        value = value_of(number)
        try:
            await (store.delete(key) if value is None else store.put(key, value))
        except RefusedError:
            outcome = "refused"
        else:
            outcome = "saved"
            expected = value
        os.write(1, f"{key} {number} {outcome}\n".encode())

    for number in count(0, 2):
        await asyncio.gather(write(number), write(number + 1))
        assert store.get(key) == expected, (key, number)


async def main(data_dir: str, mode: str) -> None:
    cluster = await AsyncCluster(data=data_dir, process=mode == "process").start()
    store = await cluster.kv()
    await asyncio.gather(*(keep_writing(store, key) for key in KEYS))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
