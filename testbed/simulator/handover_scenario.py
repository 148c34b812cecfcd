"""
Random deploys, and faults, among workers that keep counters in memory.

Each worker is the obvious program: it saves on ``lost``, loads on ``gained``, and
counts the requests for a key::

    problems = HandoverScenario(seed=17, with_faults=True).run()
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from itertools import combinations, count
from random import Random

from gossipchat.base.rendezvous import score
from gossipchat.cluster.effects import LeaveRequest
from gossipchat.cluster.handover.events import KeysMoved, TakeWork
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.membership.events import Status, TagsRequest
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from gossipchat.cluster.requests.events import Task
from gossipchat.cluster.requests.messages import RequestOutcome
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.network import NetworkConditions
from testbed.simulator.requests import Handler

GRACE = 8.0
KEYS = tuple(b"key-%d" % number for number in range(24))
ROLE = {"role": "worker"}
TAGS = tuple(ROLE.items())

CALLBACK_SECONDS = (0, 0, 0.01, 0.3, 1.0)
PAUSES_BETWEEN_ACTIONS = (0, 0, 0.002, 0.02, 0.2, 1.0, 3.0)
CALL_INTERVAL = 0.05
STEP = 0.01

MAX_WAIT = GRACE + 0.5
"""Seconds for which an owner may wait for a key, with the time that reports travel."""


class Worker:
    """
    The program on one node.

    Attributes:
        counters: The keys that it holds, from the call of their gain to the end of the
            call of their loss.
        items: Each item that it has got, and when.
    """

    def __init__(self, scenario: HandoverScenario, node: SimulatedNode) -> None:
        self.node = node
        self.counters: dict[bytes, int] = {}
        self.items: list[tuple[float, KeysMoved]] = []
        self.has_role = True
        self.has_joined = False
        self.is_draining = False
        self._scenario = scenario
        self._ready: set[bytes] = set()
        node.requests.handlers["add"] = Handler(self._add, seconds=0.02)
        node.keys.follow(self._move, KEYS, tags=TAGS, min_members=scenario.min_members)

    def join(self) -> None:
        """Take work as soon as the member has joined and loaded the store."""
        self.node.store.open()
        self._when(lambda: self.node.store.is_loaded, self._take_work)

    def toggle_role(self) -> None:
        """Stop being a candidate, or become one again."""
        self.has_role = not self.has_role
        put = ROLE if self.has_role else {}
        self.node.handle(TagsRequest(request_id=object(), put=put, drop=("role",)))

    def stop(self) -> None:
        """Drain and leave, as ``RunningMember.leave`` does."""
        self.is_draining = True
        node = self.node
        node.requests.drain()
        deadline = self._scenario.now + GRACE

        def is_done() -> bool:
            now = self._scenario.now
            is_idle = not node.requests.machine.owes_replies and node.store.is_flushed
            return now >= deadline or (
                is_idle and node.keys.machine.is_handed_over(now)
            )

        def leave() -> None:
            node.handle(LeaveRequest())
            self._when(lambda: node.has_left, node.host.kill)

        self._when(is_done, leave)

    def awaited_keys(self) -> set[bytes]:
        """Return the keys that the member owns by its list, but may not use yet."""
        candidates = self.node.requests.machine.candidates
        statuses = [each.status for each in candidates.with_tags(TAGS)]
        has_members = statuses.count(Status.ALIVE) >= self._scenario.min_members
        if self.node.host.paused or not (self.has_joined and has_members):
            return set()
        local = self.node.running_peer.membership.view.local
        owned = {key for key in KEYS if candidates.owner(key, TAGS) is local}
        return owned - self.node.keys.granted.get(0, frozenset())

    def _when(self, condition: Callable[[], bool], then: Callable[[], object]) -> None:
        if condition():
            then()
        else:
            self.node.call_later(STEP, partial(self._when, condition, then))

    def _take_work(self) -> None:
        self.has_joined = True
        self.node.keys.send(TakeWork())

    def _move(self, item: KeysMoved, finish: Callable[[], None]) -> None:
        self.items.append((self._scenario.now, item))
        self._ready -= item.lost
        stored = self.node.store.values()
        for key in sorted(item.gained):
            self.counters[key] = int(stored.get(key.decode()) or 0)
            self._scenario.note_gain(self, key)

        def end() -> None:
            for key in sorted(item.lost):
                value = self.counters.pop(key)
                if key not in item.taken:
                    self.node.store.write(key.decode(), b"%d" % value)
                self._scenario.note_loss(self, key, value, is_taken=key in item.taken)
            self._ready |= item.gained
            finish()

        self.node.call_later(self._scenario.rng.choice(CALLBACK_SECONDS), end)

    def _add(self, task: Task) -> tuple[RequestOutcome, bytes]:
        key = task.payload
        if key not in self._ready:
            self._scenario.complain(f"{self.node.name} ran {key!r} without its state")
            return RequestOutcome.FAILED, b""
        self.counters[key] += 1
        return RequestOutcome.OK, b""


class HandoverScenario:
    """
    Workers that join, drain and change their role, often at the same moment.

    No two workers may hold a key at once, each gain must see the last save, and no
    request may fail or be lost. With faults, those promises give way to others: a
    worker whose key another has gained meanwhile loses it as ``taken``, and no key
    waits longer than ``grace``. In the end, every key must be held by its owner alone.

    Args:
        seed: Decides everything that happens.
        with_faults: Whether to add crashes, pauses and partitions.
        action_count: The number of random actions.
    """

    def __init__(
        self, seed: int, *, with_faults: bool = False, action_count: int = 25
    ) -> None:
        self.rng = Random(f"handover {seed}")
        latency = self.rng.choice([0.0005, 0.005, 0.03])
        conditions = NetworkConditions(latency=latency, jitter=latency)
        self.cluster = SimulatedCluster(seed, conditions)
        self.cluster.kv_config = KvConfig()
        self.cluster.grace = GRACE
        self.min_members = self.rng.choice([1, 2]) if with_faults else 1
        self.workers: list[Worker] = []
        self.problems: list[str] = []
        self._with_faults = with_faults
        self._action_count = action_count
        self._names = (f"w{number}" for number in count())
        self._saved: dict[bytes, int] = {}
        self._overtaken: set[tuple[Worker, bytes]] = set()
        """The workers whose keys another has gained, and that have yet to lose them."""
        self._waiting_since: dict[tuple[Worker, bytes], float] = {}
        self._calls: dict[Hashable, bytes] = {}
        self._is_calling = not with_faults

    @property
    def now(self) -> float:
        """The simulated time."""
        return self.cluster.scheduler.now

    @property
    def running(self) -> list[Worker]:
        """The workers whose processes exist."""
        return [each for each in self.workers if each.node.is_running]

    def run(self) -> list[str]:
        """Run the scenario, and return the promises that were broken."""
        self.start(worker_count=3)
        self._keep_calling()
        self._check_waits()
        actions = [self._add_worker, self._stop_worker, self._toggle_role] * 3
        actions += [self._crash, self._pause, self._cut] if self._with_faults else []
        actions.append(self._force_detour)
        for _ in range(self._action_count):
            self.rng.choice(actions)()
            self.cluster.run(self.rng.choice(PAUSES_BETWEEN_ACTIONS))
        self._is_calling = False
        self.cluster.run(GRACE + 2)
        self.problems += self._final_problems()
        return self.problems

    def start(self, worker_count: int) -> None:
        """Start two seeds, the first of which makes the calls, and some workers."""
        self.caller = self._start_node("seed-1", [], {})
        self._start_node("seed-2", ["seed-1"], {})
        self.cluster.run(1)
        for _ in range(worker_count):
            self._add_worker()
        self.cluster.run(5)

    def complain(self, problem: str) -> None:
        """Record a broken promise."""
        self.problems.append(f"{self.now:.3f}: {problem}")

    def note_gain(self, worker: Worker, key: bytes) -> None:
        """Check a gain against the other workers and the last save."""
        for other in self.running:
            if other is worker or key not in other.counters:
                continue
            if not self._with_faults:
                self.complain(f"{worker.node.name} and {other.node.name} hold {key!r}")
            elif not any(key in item.lost for _, item in other.items[-1:]):
                self._overtaken.add((other, key))
        loaded = worker.counters[key]
        if not self._with_faults and loaded != self._saved.get(key, 0):
            self.complain(f"{worker.node.name} missed the last save of {key!r}")

    def note_loss(
        self, worker: Worker, key: bytes, value: int, *, is_taken: bool
    ) -> None:
        """Check that a loss is ``taken`` if it must be."""
        self._saved[key] = value
        was_overtaken = (worker, key) in self._overtaken
        self._overtaken.discard((worker, key))
        if is_taken and not self._with_faults:
            self.complain(f"{key!r} was taken from {worker.node.name}")
        elif was_overtaken and not is_taken:
            self.complain(f"{worker.node.name} saved {key!r}, which another had gained")

    def _check_waits(self) -> None:
        self._waiting_since = {
            (worker, key): self._waiting_since.get((worker, key), self.now)
            for worker in self.running
            for key in sorted(worker.awaited_keys())
        }
        for (worker, key), since in self._waiting_since.items():
            if self.now > since + MAX_WAIT:
                self.complain(f"{worker.node.name} has awaited {key!r} since {since}")
        self.cluster.scheduler.call_later(0.1, self._check_waits)

    # --- Actions ----------------------------------------------------------------------

    def _start_node(
        self, name: str, seeds: list[str], tags: dict[str, str]
    ) -> SimulatedNode:
        return self.cluster.start(name, seeds, tags={KIND_TAG: EPHEMERAL_KIND, **tags})

    def _add_worker(self) -> None:
        if len(self.running) < 8:
            seed = self.rng.choice(["seed-1", "seed-2"])
            worker = Worker(self, self._start_node(next(self._names), [seed], ROLE))
            self.workers.append(worker)
            worker.join()

    def _spare_worker(self) -> Worker | None:
        """Choose a worker without which every request still has a candidate."""
        staying = [each for each in self.running if not each.is_draining]
        worker = self.rng.choice(staying)
        view = self.caller.running_peer.membership.view
        others = [
            each
            for each in staying
            if each is not worker and each.has_role and each.has_joined
            if (listed := view.named(each.node.name)) and "role" in listed.tags
        ]
        return worker if len(others) >= 2 else None

    def _stop_worker(self) -> None:
        if worker := self._spare_worker():
            worker.stop()

    def _toggle_role(self) -> None:
        if worker := self._spare_worker():
            worker.toggle_role()

    def _force_detour(self) -> None:
        """Cut the link between two workers, until a fault is repaired."""
        pairs = combinations((each.node.name for each in self.running), 2)
        first, second = self.rng.choice(list(pairs))
        self.cluster.heal()
        self.cluster.partition([first], [second])
        # A cut is silent, so the path is of no use until the members have found out.
        self.cluster.run(GRACE if self._with_faults else 0)

    def _crash(self) -> None:
        if worker := self._spare_worker():
            stop = self.rng.choice([self.cluster.crash, self.cluster.lose_power])
            stop(worker.node.name)

    def _pause(self) -> None:
        name = self.rng.choice(self.running).node.name
        self.cluster.pause(name)
        self._run_with_a_change(self.rng.choice([1, 3, 30]))
        self.cluster.resume(name)

    def _cut(self) -> None:
        names = [each.node.name for each in self.running]
        side = self.rng.sample(names, self.rng.randint(1, len(names) // 2))
        others = [name for name in self.cluster.nodes if name not in side]
        self.cluster.partition(side, others)
        self.cluster.run(self.rng.choice([1, 5, 30]))
        self.cluster.heal()
        self.cluster.run(GRACE)

    def _run_with_a_change(self, seconds: float) -> None:
        self.cluster.run(seconds / 2)
        if self.rng.random() < 0.5:
            self._add_worker()
        self.cluster.run(seconds / 2)

    def _keep_calling(self) -> None:
        if self._is_calling:
            key = self.rng.choice(KEYS)
            token = self.caller.requests.call("add", key, 30, key=key, tags=TAGS)
            self._calls[token] = key
            self.cluster.scheduler.call_later(CALL_INTERVAL, self._keep_calling)

    # --- The end ----------------------------------------------------------------------

    def _final_problems(self) -> Iterator[str]:
        candidates = [each for each in self.running if each.has_role]
        counts = Counter(self._calls.values())
        for key in KEYS:
            owner = max(candidates, key=lambda w: score(w.node.name.encode(), key))
            holders = [each for each in self.running if key in each.counters]
            if holders != [owner]:
                names = [each.node.name for each in holders]
                yield f"{key!r} belongs to {owner.node.name}, but is held by {names}"
            elif not self._with_faults and owner.counters[key] != counts[key]:
                yield f"{key!r} has counted {owner.counters[key]} of {counts[key]}"
        for worker, key in self._overtaken:
            if worker.node.is_running:
                yield f"{worker.node.name} kept {key!r}, which another had gained"
        for token in self._calls:
            result = self.caller.requests.results.get(token)
            if result is None or result.value != b"":
                yield f"a request has ended in {result}"
        if not self._with_faults:
            for worker in self.workers:
                yield from (
                    f"{worker.node.name}: {x}" for x in worker.node.keys.failures
                )
