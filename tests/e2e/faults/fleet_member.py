"""
A program that joins a cluster on SIGUSR1, and prints its view whenever that changes.

Its arguments are the options of ``Cluster``, the workers' tags and the jobs, in JSON.
After another SIGUSR1, it drains on the first SIGTERM, and exits only on the second.
"""

import json
import signal
import sys
import time

from gossipchat import (
    Change,
    ChangeKind,
    Cluster,
    Member,
    RefusedError,
    Status,
    leave_on_sigterm,
)

POLL_INTERVAL = 0.1


def main() -> None:
    options, worker_tags, jobs = map(json.loads, sys.argv[1:])
    joined: dict[str, str] = {}

    def record(change: Change) -> None:
        if change.kind is ChangeKind.JOINED:
            joined[change.member.name] = key_of(change.member)
        elif change.kind in (ChangeKind.LEFT, ChangeKind.FAILED):
            joined.pop(change.member.name, None)

    Cluster().start().abort()  # The first start imports most of the package.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    print("ready")
    signal.sigwait([signal.SIGUSR1])

    leave_on_sigterm()
    cluster = Cluster(**options)
    cluster.subscribe(record)
    cluster.start().joined()
    try:
        print_views(cluster, joined, worker_tags, jobs)
    finally:
        if signal.SIGUSR1 in signal.sigpending():
            print_views(cluster, joined, worker_tags, jobs)


def print_views(
    cluster: Cluster,
    joined: dict[str, str],
    worker_tags: dict[str, str],
    jobs: list[str],
) -> None:
    printed = None
    while True:
        try:
            owners = [cluster.owner(job, worker_tags) for job in jobs]
        except RefusedError:
            owners = []
        view = {**describe_members(cluster), "joined": joined.copy(), "owners": owners}
        if view != printed:
            sys.stdout.write(json.dumps(view) + "\n")
            printed = view
        time.sleep(POLL_INTERVAL)


def describe_members(cluster: Cluster) -> dict[str, object]:
    members = cluster.members()
    return {
        "name": cluster.name,
        "live": {
            each.name: {"key": key_of(each), "release": each.tags.get("release", "")}
            for each in members
            if each.status in (Status.ALIVE, Status.SUSPECT)
        },
        "suspects": [each.name for each in members if each.status is Status.SUSPECT],
    }


def key_of(member: Member) -> str:
    return (member.key or b"").hex()


if __name__ == "__main__":
    main()
