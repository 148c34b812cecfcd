"""Join a cluster from blocking code and from asyncio, and print what each one sees."""

import asyncio
import json
import sys

from gossipchat import Cluster

seed, key = sys.argv[1:]


def create(name: str) -> Cluster:
    return Cluster(listen="0.0.0.0:0", seeds=[seed], name=name, keyring=[key])


async def join_from_asyncio() -> list[str]:
    async with create("asyncio") as cluster:
        await cluster.joined()
        return [member.name for member in cluster.members()]


with create("blocking") as blocking:
    blocking.joined()
    print(json.dumps([member.name for member in blocking.members()]))
    print(json.dumps(asyncio.run(join_from_asyncio())))
