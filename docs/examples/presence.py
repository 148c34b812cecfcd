"""
Stay online under a name, and print who else comes and goes.

    python presence.py USER SEED...
"""

import sys
from uuid import uuid4

from gossipchat import Cluster, KeyValueStore, leave_on_sigterm


def print_changes(store: KeyValueStore) -> None:
    """Print the users who are online, and then each arrival and departure."""
    online: set[str] = set()
    for change in store.watch("online/"):
        user = change.key.split("/")[1]
        is_online = bool(store.items(f"online/{user}/"))
        if is_online and user not in online:
            online.add(user)
            print(user, "is online", flush=True)
        elif not is_online and user in online:
            online.remove(user)
            print(user, "is offline", flush=True)


def main(user: str, *seeds: str) -> None:
    """Run a member until the process is interrupted."""
    with Cluster(seeds=seeds) as cluster:
        store = cluster.kv()
        # A user can have several sessions, and each needs a key of its own.
        store.put(f"online/{user}/{uuid4()}", b"", owned=True)
        print_changes(store)


if __name__ == "__main__":
    leave_on_sigterm()
    main(*sys.argv[1:])
