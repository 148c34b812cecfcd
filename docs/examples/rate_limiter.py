"""
A FastAPI service that limits each client's rate, and keeps its counts through a deploy.

    export SEEDS=127.0.0.1:7946,127.0.0.1:7947
    uvicorn --workers 4 rate_limiter:app
    curl -X POST http://127.0.0.1:8000/hits/anna

Each shard of the clients is counted in the memory of one worker, and saved only when it
moves. A crash therefore loses hits, and each side of a partition counts for itself.
"""

import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from zlib import crc32

import msgspec
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from gossipchat import AsyncCluster, IncomingQuery, OwnershipChange, leave_on_sigterm

HITS_PER_WINDOW = 100
WINDOW_SECONDS = 60
LIMITER = {"role": "limiter"}
SHARDS = [b"shard-%d" % number for number in range(64)]


class Shard(msgspec.Struct):
    """The hits of a shard's clients in one window of time."""

    window: int = 0
    hits: dict[str, int] = {}


class Counters:
    """The shards that this worker holds."""

    def __init__(self, cluster: AsyncCluster) -> None:
        self.cluster = cluster
        self.shards: dict[bytes | None, Shard] = {}

    async def move(self, change: OwnershipChange[bytes]) -> None:
        """Save the lost shards for their next owners, and load the gained ones."""
        store = await self.cluster.kv(timeout=None)
        for key in change.lost:
            shard = self.shards.pop(key)
            if key not in change.taken:
                await store.put(f"hits/{key.decode()}", msgspec.json.encode(shard))
        for key in change.gained:
            saved = store.get(f"hits/{key.decode()}", b"{}")
            self.shards[key] = msgspec.json.decode(saved, type=Shard)

    def count(self, request: IncomingQuery) -> bytes:
        """Count a hit, and reply with the client's total in the current window."""
        shard = self.shards[request.key]
        window = int(time.time() / WINDOW_SECONDS)
        if window > shard.window:
            shard.window = window
            shard.hits.clear()
        client = request.payload.decode()
        shard.hits[client] = shard.hits.get(client, 0) + 1
        return b"%d" % shard.hits[client]


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    """Run a member that follows the shards from its start."""
    cluster = AsyncCluster(seeds=os.environ["SEEDS"].split(","), tags=LIMITER)
    counters = Counters(cluster)
    cluster.subscribe_ownership(counters.move, SHARDS, LIMITER)
    cluster.answer("count", counters.count)
    async with cluster:
        leave_on_sigterm()
        yield {"cluster": cluster}


app = FastAPI(lifespan=lifespan)


@app.post("/hits/{client}")
async def hit(request: Request, client: str) -> JSONResponse:
    """Count a hit on the worker that holds the client's shard."""
    name = client.encode()
    key = SHARDS[crc32(name) % len(SHARDS)]
    hits = int(
        await request.state.cluster.request("count", name, key=key, tags=LIMITER)
    )
    status = 200 if hits <= HITS_PER_WINDOW else 429
    return JSONResponse({"hits": hits}, status_code=status)
