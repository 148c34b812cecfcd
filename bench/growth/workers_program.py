"""Run members that answer requests: ``workers_program.py SEED COUNT``."""

import asyncio
import logging
import sys

from gossipchat import AsyncCluster


async def _main(seed: str, count: str) -> None:
    for _ in range(int(count)):
        worker = AsyncCluster(seeds=[seed], tags={"role": "worker"})
        worker.answer("echo", lambda query: query.payload)
        await worker.start()
    await asyncio.Event().wait()


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)
    asyncio.run(_main(*sys.argv[1:]))
