"""
Start many members at once over slow links, and check what each has when it opens.

The model is one rule: when a member opens the key-value store, it has every value that
the seeds had before the start.
"""

from enum import Enum
from random import Random

from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.events import ProgressMade
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.key_value import StoreDisk
from testbed.simulator.network import Bottleneck, NetworkConditions

SEEDS = ("seed0", "seed1")

KEYS = 24
VALUE_BYTES = 8000

OPENING_TIME = 120.0
"""Seconds in which every member must open. None gives up on a copy that soon."""


class Twist(Enum):
    """What else happens while the workers start."""

    NOTHING = "nothing"
    OLD_COPIES = "old-copies"
    """Half of the workers have the store as it was at some earlier time."""
    POWER_CUT = "power-cut"
    """They do, and the seeds start again too, so that no member is loaded."""
    SEEDS_CRASH = "seeds-crash"
    """The seeds crash during the transfer, and one returns."""
    WORKERS_FAIL = "workers-fail"
    """During the transfer, one worker crashes, and one stops receiving."""


def run_joint_start(
    seed: int, *, workers: int | None = None, twist: Twist | None = None
) -> None:
    """Run one scenario, and raise ``AssertionError`` if the store breaks the rule."""
    rng = Random(seed)
    scenario = _JointStart(SimulatedCluster(seed), rng)
    scenario.run(workers or rng.randint(16, 64), twist or rng.choice(list(Twist)))


class _JointStart:
    def __init__(self, cluster: SimulatedCluster, rng: Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._values: dict[str, bytes] = {}
        self._backups: list[StoreDisk] = []
        self._waiting: set[str] = set()
        cluster.kv_config = KvConfig()
        cluster.on_effect = self._check_opening

    def run(self, workers: int, twist: Twist) -> None:
        cluster = self._cluster
        self._fill_seeds()
        self._slow_down()
        if twist is Twist.POWER_CUT:
            self._crash_seeds()
            for name in SEEDS:
                self._start(name)

        names = [f"worker{number}" for number in range(workers)]
        has_old_copies = twist in (Twist.OLD_COPIES, Twist.POWER_CUT)
        interval = self._rng.choice([0, 0.005, 0.05])
        for name in names:
            node = cluster.add_node(name, hostname=name)
            if has_old_copies and self._rng.random() < 0.5:
                node.store.disk = self._rng.choice(self._backups).copy()
            self._start(name)
            cluster.run(interval)

        if twist is Twist.SEEDS_CRASH:
            self._await_transfer(names)
            self._crash_seeds()
            cluster.run(15)
            self._start(self._rng.choice(SEEDS))
        elif twist is Twist.WORKERS_FAIL:
            self._await_transfer(names)
            self._fail_two(names)

        cluster.run_until(lambda: not self._waiting, OPENING_TIME)
        obstacles = {
            name: cluster.nodes[name].store.machine.loading.obstacle
            for name in sorted(self._waiting)
        }
        assert not obstacles, f"members have not opened the store: {obstacles}"

    def _check_opening(self, node: SimulatedNode, effect: Effect) -> None:
        is_open = isinstance(effect, ProgressMade) and node.store.is_loaded
        if is_open and node.hostname in self._waiting:
            self._waiting.remove(node.hostname)
            missing = len(self._values.items() - node.store.values().items())
            assert not missing, f"{node.hostname} opened without {missing} of the keys"

    def _start(self, name: str) -> None:
        self._waiting.add(name)
        seeds = [each for each in SEEDS if each != name]
        self._cluster.start(name, seeds, tags={KIND_TAG: MEMBER_KIND}).store.open()

    def _fill_seeds(self) -> None:
        cluster = self._cluster
        for name in SEEDS:
            cluster.add_node(name, hostname=name)
        for name in SEEDS:
            self._start(name)
        assert cluster.run_until(lambda: not self._waiting, OPENING_TIME)
        store = cluster.nodes[SEEDS[0]].store
        for number in range(KEYS):
            self._backups.append(store.disk.copy())
            key = f"key{number}"
            self._values[key] = self._rng.randbytes(VALUE_BYTES)
            store.write(key, self._values[key])
            cluster.run(0.05)

    def _slow_down(self) -> None:
        network = self._cluster.network
        network.conditions = NetworkConditions(latency=self._rng.choice([0.001, 0.04]))
        bytes_per_second = self._rng.choice([60_000, 250_000, 1_250_000])
        for name in SEEDS:
            network.bottlenecks[name] = Bottleneck(bytes_per_second, max_delay=5)

    def _await_transfer(self, names: list[str]) -> None:
        tables = [self._cluster.nodes[name].store.machine.table for name in names]
        assert self._cluster.run_until(lambda: any(map(len, tables)), OPENING_TIME)

    def _crash_seeds(self) -> None:
        for name in SEEDS:
            self._cluster.crash(name)

    def _fail_two(self, names: list[str]) -> None:
        crashed, deaf = self._rng.sample(names, 2)
        self._waiting -= {crashed, deaf}
        self._cluster.crash(crashed)
        for name in self._cluster.nodes:
            self._cluster.partition_one_way(name, deaf)
