"""
A minimal service registry.

Each process registers its services as owned values in the key-value store. They
disappear when the process stops or fails, without any renewals or cleanup.

    python registry.py --listen 127.0.0.1:7950 --name web-1 --offer web=10.0.0.1:80
    python registry.py --seed 127.0.0.1:7950 --watch web
    python registry.py --seed 127.0.0.1:7950 --find web

There is no central server, so any running process can serve as the seed. On several
hosts, run a node on each, and pass ``--seed 127.0.0.1:7946``.
"""

import argparse
from contextlib import suppress

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat import (
    GossipChatError,
    Status,
    TwistedCluster,
    TwistedKeyValueStore,
)

SETTLE_TIME = 3
"""Seconds for which a client that has reconnected waits for the other members."""


def find_providers(store: TwistedKeyValueStore, service: str) -> dict[str, str]:
    """Return the endpoint of each live member that offers a service, by member name."""
    prefix = f"services/{service}/"
    return {
        key.removeprefix(prefix): endpoint.decode()
        for key, endpoint in store.items(prefix)
    }


async def is_cut_off(cluster: TwistedCluster) -> bool:
    """Return whether no other member answers."""
    return set((await cluster.reachability()).acked) <= {cluster.name}


async def watch(reactor: IReactorTime, cluster: TwistedCluster, service: str) -> None:
    """Print a line whenever a provider of a service appears, moves or disappears."""
    store = await cluster.kv()
    known: dict[str, str] = {}
    async for _ in store.watch(f"services/{service}/"):
        found = find_providers(store, service)
        left = {each.name for each in cluster.members() if each.status is Status.LEFT}
        # To a client that is cut off, every provider seems to have failed.
        if known.keys() - found.keys() - left and await is_cut_off(cluster):
            print("no member answers: keeping the last list", flush=True)
            while await is_cut_off(cluster):
                await task.deferLater(reactor, 1)
            await task.deferLater(reactor, SETTLE_TIME)
            found = find_providers(store, service)
        for name in known.keys() - found.keys():
            print(f"- {service} {name}", flush=True)
        for name, endpoint in found.items() - known.items():
            print(f"+ {service} {name} {endpoint}", flush=True)
        known = found


async def run(reactor: IReactorTime, options: argparse.Namespace) -> None:
    """Run a member until the lookup has finished or the process is interrupted."""
    cluster = TwistedCluster(
        listen=options.listen, seeds=options.seed, name=options.name
    )
    await cluster.start(reactor)
    print(f"{cluster.name} at {cluster.address}", flush=True)
    store = await cluster.kv()
    own_name = cluster.name  # Read this once, because it can change during a deploy.
    for offer in options.offer:
        service, endpoint = offer.split("=", 1)
        await store.put(f"services/{service}/{own_name}", endpoint.encode(), owned=True)

    if options.find:
        for name, endpoint in find_providers(store, options.find).items():
            print(f"{name} {endpoint}")
        await cluster.leave()
    elif options.watch:
        with suppress(GossipChatError):  # The member has stopped during a check.
            await watch(reactor, cluster, options.watch)
    else:
        await Deferred()  # Run until the process is interrupted.


def parse_args() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description="A minimal service registry.")
    parser.add_argument("--listen", default="127.0.0.1:0", metavar="HOST:PORT")
    parser.add_argument("--seed", default=[], action="append", metavar="HOST:PORT")
    parser.add_argument("--name")
    parser.add_argument(
        "--offer", default=[], action="append", metavar="SERVICE=ENDPOINT"
    )
    parser.add_argument("--watch", metavar="SERVICE")
    parser.add_argument("--find", metavar="SERVICE")
    return parser.parse_args()


if __name__ == "__main__":
    task.react(lambda reactor: Deferred.fromCoroutine(run(reactor, parse_args())))
