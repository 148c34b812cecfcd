"""
A minimal service registry.

Each process advertises its services as tags, and a lookup reads the tags of the live
members. A process that fails disappears from the results within seconds.

    python registry.py --listen 127.0.0.1:7950 --name web-1 --offer web=10.0.0.1:80
    python registry.py --seed 127.0.0.1:7950 --watch web
    python registry.py --seed 127.0.0.1:7950 --find web

There is no central server, so any running process can serve as the seed.
"""

import argparse

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat import ChangeKind, Status, TwistedCluster


def find_providers(cluster: TwistedCluster, service: str) -> dict[str, str]:
    """Return the endpoint of each live member that offers a service, by member name."""
    return {
        member.name: member.tags[service]
        for member in cluster.members()
        if member.status in (Status.ALIVE, Status.SUSPECT) and service in member.tags
    }


async def watch(cluster: TwistedCluster, service: str) -> None:
    """Print a line whenever a provider of a service appears or disappears."""
    # Subscribe before listing the providers, so that no change is missed.
    changes = cluster.changes()
    providers = find_providers(cluster, service)
    for name, initial_endpoint in providers.items():
        print(f"+ {service} {name} {initial_endpoint}", flush=True)

    async for change in changes:
        name = change.member.name
        is_gone = change.kind in (ChangeKind.FAILED, ChangeKind.LEFT)
        endpoint = None if is_gone else change.member.tags.get(service)
        if name in providers and providers[name] != endpoint:
            old_endpoint = providers.pop(name)
            print(
                f"- {service} {name} {old_endpoint} ({change.kind.value})", flush=True
            )
        if endpoint is not None and name not in providers:
            providers[name] = endpoint
            print(f"+ {service} {name} {endpoint}", flush=True)


async def run(reactor: IReactorTime, options: argparse.Namespace) -> None:
    """Run a member until the lookup has finished or the process is interrupted."""
    cluster = TwistedCluster(
        options.listen,
        seeds=options.seed,
        name=options.name,
        tags=dict(offer.split("=", 1) for offer in options.offer),
    )
    await cluster.start(reactor)
    print(f"{cluster.name} at {cluster.address}", flush=True)

    if options.find:
        await cluster.join()
        for name, endpoint in sorted(find_providers(cluster, options.find).items()):
            print(f"{name} {endpoint}")
        await cluster.leave()
    elif options.watch:
        await watch(cluster, options.watch)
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
