"""A simulated caller and its workers."""

from collections.abc import Hashable
from typing import Any

from gossipchat.cluster.membership.events import TagsRequest
from gossipchat.library.keys.hashing import owner_of
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.requests import Handler

WORKER = (("role", "worker"),)


class Fleet:
    """A caller, and workers with the handler ``work``."""

    def __init__(self, workers: int = 3, handler: Handler | None = None) -> None:
        self.cluster = SimulatedCluster(seed=0)
        names = self.cluster.start_converged(workers + 1, with_chat=False)
        self.caller, *self.workers = (self.cluster.nodes[name] for name in names)
        for worker in self.workers:
            worker.handle(TagsRequest(1, dict(WORKER)))
            worker.requests.handlers["work"] = handler or Handler()
        self.cluster.run(3)

    def send(self, payload: bytes = b"x", **options: Any) -> Hashable:
        if "member" not in options:
            options.setdefault("tags", WORKER)
        return self.caller.requests.call("work", payload, **options)

    def wait(self, token: Hashable, within: float = 30) -> object:
        results = self.caller.requests.results
        assert self.cluster.run_until(lambda: token in results, within)
        return results[token].value

    def ask(self, payload: bytes = b"x", within: float = 30, **options: Any) -> object:
        return self.wait(self.send(payload, **options), within)

    def ranking(self, key: bytes) -> list[SimulatedNode]:
        names = [worker.name for worker in self.workers]
        ranked = []
        while names:
            ranked.append(owner_of(key, names))
            names.remove(ranked[-1])
        return [self.cluster.nodes[name] for name in ranked]

    def runs(self) -> list[str]:
        return [each.name for each in self.workers for _ in each.requests.started]
