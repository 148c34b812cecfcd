"""
A minimal service registry.

Each process registers its services as owned values in the key-value store. They
disappear when the process stops or fails, without any renewals or cleanup.

    python registry.py --listen 127.0.0.1:7950 --name web-1 --offer web=10.0.0.1:80
    python registry.py --seed 127.0.0.1:7950 --watch web
    python registry.py --seed 127.0.0.1:7950 --find web

There is no central server, so any running process can serve as the seed.
"""

import argparse

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat import TwistedCluster, TwistedKeyValueStore


def find_providers(store: TwistedKeyValueStore, service: str) -> dict[str, str]:
    """Return the endpoint of each live member that offers a service, by member name."""
    prefix = f"services/{service}/"
    return {
        key.removeprefix(prefix): endpoint.decode()
        for key, endpoint in store.items(prefix)
    }


async def watch(store: TwistedKeyValueStore, service: str) -> None:
    """Print a line whenever a provider of a service appears, moves or disappears."""
    prefix = f"services/{service}/"
    async for change in store.watch(prefix):
        name = change.key.removeprefix(prefix)
        if change.value is None:
            print(f"- {service} {name}", flush=True)
        else:
            print(f"+ {service} {name} {change.value.decode()}", flush=True)


async def run(reactor: IReactorTime, options: argparse.Namespace) -> None:
    """Run a member until the lookup has finished or the process is interrupted."""
    cluster = TwistedCluster(
        listen=options.listen, seeds=options.seed, name=options.name
    )
    await cluster.start(reactor)
    print(f"{cluster.name} at {cluster.address}", flush=True)
    store = await cluster.kv()
    for offer in options.offer:
        service, endpoint = offer.split("=", 1)
        key = f"services/{service}/{cluster.name}"
        await store.put(key, endpoint.encode(), owned=True)

    if options.find:
        for name, endpoint in find_providers(store, options.find).items():
            print(f"{name} {endpoint}")
        await cluster.leave()
    elif options.watch:
        await watch(store, options.watch)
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
