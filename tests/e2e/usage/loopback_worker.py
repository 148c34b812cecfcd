"""
A member that evaluates each line of its input, and prints the result as JSON.

Its argument is a JSON object of options for ``Cluster``.
"""

import json
import logging
import sys
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event

from gossipchat import Cluster, GossipChatError, OwnershipChange

WORKER = {"role": "worker"}
SHARDS = [f"shard-{number}" for number in range(16)]

held: dict[str, int] = {}
"""The number of earlier owners of each shard that this member holds."""
events: list[str] = []
changes: list[str] = []
broadcasts: list[str] = []
started = Event()
may_finish = Event()
pool = ThreadPoolExecutor()
calls: list[Future[bytes]] = []


def wait_to_finish(request: object) -> bytes:
    started.set()
    may_finish.wait()
    return b"done"


def move(change: OwnershipChange[str]) -> None:
    store = cluster.kv(timeout=None)
    for shard in change.lost:
        store.put(shard, b"%d" % (held.pop(shard) + 1))
    for shard in change.gained:
        held[shard] = int(store.get(shard, b"0"))


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
options = json.loads(sys.argv[1])
cluster = Cluster(tags=WORKER, **options)
cluster.answer("who", lambda request: cluster.name.encode())
cluster.answer("slow", wait_to_finish)
cluster.subscribe(lambda each: changes.append(f"{each.member.name} {each.kind.value}"))
cluster.subscribe_events(lambda event: events.append(event.name))
cluster.subscribe_ownership(move, SHARDS, WORKER)
with cluster:
    if options.get("broadcasts"):
        cluster.subscribe_broadcasts(lambda each: broadcasts.append(each.topic))
    cluster.joined()
    for line in sys.stdin:
        try:
            result = eval(line)  # noqa: S307
        except GossipChatError as error:
            result = repr(error)
        print("result", json.dumps(result, default=repr), flush=True)
