"""Test that empty members do not vouch for the old copy of a restarted member."""

from collections.abc import Callable

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.loading import LOST_COPY_TIMEOUT, ObstacleKind
from gossipchat.cluster.membership.events import ForgetMemberRequest
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.key_value import SimulatedStore

pytestmark = pytest.mark.full

OLD = {"flag": b"old"}
NEW = {"flag": b"new"}


class Seeds:
    """Members with disks, named ``s0``, ``s1`` and so on, and any number of workers."""

    def __init__(self, count: int = 2, *, is_empty: bool = False) -> None:
        self.cluster = SimulatedCluster(seed=1)
        self.cluster.kv_config = KvConfig()
        self.names = [f"s{number}" for number in range(count)]
        for name in self.names:
            self.start(name, *self.names[: self.names.index(name)][:1])
        self.cluster.run(3)
        if not is_empty:
            self["s0"].write("flag", b"old")
        self.cluster.run(2)

    def __getitem__(self, name: str) -> SimulatedStore:
        return self.cluster.nodes[name].store

    def start(self, name: str, *seeds: str, kind: str = MEMBER_KIND) -> None:
        self.cluster.start(name, seeds, tags={KIND_TAG: kind}).store.open()

    def start_worker(self, name: str, *seeds: str) -> None:
        self.start(name, *seeds, kind=EPHEMERAL_KIND)

    def crash_with_newer_value_on_first(self) -> None:
        for name in self.names[1:]:
            self.cluster.crash(name)
        self["s0"].write("flag", b"new")
        self.cluster.run(1)
        self.cluster.crash("s0")

    def loaded(self) -> list[str]:
        nodes = self.cluster.running_nodes
        return [each.hostname for each in nodes if each.store.is_loaded]

    def wait(self, condition: Callable[[], bool], seconds: float) -> None:
        assert self.cluster.run_until(condition, seconds)

    def expect_none_loaded(self, seconds: float = 20) -> None:
        assert not self.cluster.run_until(lambda: bool(self.loaded()), seconds)

    def expect_all_open(self, values: dict[str, bytes], seconds: float = 10) -> None:
        """Check each member's values at the moment at which it loads."""

        def is_done() -> bool:
            assert all(self[name].values() == values for name in self.loaded())
            return len(self.loaded()) == len(self.cluster.running_nodes)

        self.wait(is_done, seconds)


def old_seed_with_workers(workers: int = 2, *, is_empty: bool = False) -> Seeds:
    seeds = Seeds(is_empty=is_empty)
    seeds.crash_with_newer_value_on_first()
    seeds.start("s1")
    for number in range(workers):
        seeds.start_worker(f"w{number}", "s1")
    seeds.expect_none_loaded()
    return seeds


@pytest.mark.parametrize(("workers", "is_empty"), [(1, False), (1, True), (16, False)])
def test_workers_wait_with_the_seed_until_the_newer_copy_returns(
    workers: int, is_empty: bool
) -> None:
    seeds = old_seed_with_workers(workers, is_empty=is_empty)
    keys = {name: (node.key,) for name, node in seeds.cluster.nodes.items()}
    obstacles = [seeds[name].machine.loading.obstacle for name in ("s1", "w0")]
    assert obstacles == [
        (ObstacleKind.HOLDER_MISSING, keys["s0"]),
        (ObstacleKind.COPY_DOUBTED, keys["s1"]),
    ]

    seeds.start("s0")

    seeds.expect_all_open(NEW)


def test_wait_ends_when_the_missing_member_is_forgotten() -> None:
    seeds = old_seed_with_workers()

    seeds.cluster.nodes["s1"].handle(ForgetMemberRequest(NodeName("s0")))

    seeds.expect_all_open(OLD)


@pytest.mark.parametrize("has_seed_crashed", [False, True])
def test_wait_ends_for_good_after_five_minutes(has_seed_crashed: bool) -> None:
    seeds = old_seed_with_workers()
    if has_seed_crashed:
        seeds.cluster.crash("s1")
    seeds.expect_none_loaded(LOST_COPY_TIMEOUT - 25)

    seeds.expect_all_open(OLD, seconds=15)

    running = len(seeds.cluster.running_nodes)
    assert not seeds.cluster.run_until(lambda: len(seeds.loaded()) < running, 20)


@pytest.mark.parametrize("kind", [EPHEMERAL_KIND, MEMBER_KIND])
def test_empty_members_that_have_loaded_each_other_wait_too(kind: str) -> None:
    seeds = Seeds()
    seeds.crash_with_newer_value_on_first()
    seeds.start("w0", kind=kind)
    seeds.start("w1", "w0", kind=kind)
    seeds.expect_all_open({})

    seeds.start("s1", "w0")
    seeds.wait(lambda: seeds["w1"].values() == OLD, seconds=5)
    seeds.start_worker("w2", "w1")

    seeds.expect_none_loaded()
    seeds.start("s0")
    seeds.expect_all_open(NEW)


@pytest.mark.parametrize("name", ["s1", "fresh"])
def test_second_restart_does_not_turn_the_old_copy_into_two(name: str) -> None:
    seeds = old_seed_with_workers()
    seeds.start("fresh", "s1")
    seeds.cluster.run(3)

    seeds.cluster.crash(name)
    seeds.start(name)

    seeds.expect_none_loaded()
    seeds.start("s0")
    seeds.expect_all_open(NEW)
    assert not seeds[name].disk.is_borrowed


@pytest.mark.parametrize("is_empty", [False, True])
def test_worker_that_has_loaded_from_a_seed_vouches_at_once(is_empty: bool) -> None:
    seeds = Seeds(is_empty=is_empty)
    seeds.start_worker("w0", "s0")
    seeds.cluster.run(3)
    seeds.cluster.crash("s0")
    seeds.cluster.crash("s1")

    seeds.start("s1")

    seeds.expect_all_open({} if is_empty else OLD, seconds=3)


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize("count", [3, 20])
def test_saved_copies_vouch_for_each_other_without_the_last(
    count: int, is_empty: bool
) -> None:
    seeds = Seeds(count, is_empty=is_empty)
    for name in seeds.names:
        seeds.cluster.crash(name)

    for name in seeds.names[1:]:
        seeds.start(name)

    seeds.expect_all_open({} if is_empty else OLD)


def test_seed_that_crashed_before_the_first_write_counts_as_a_saved_copy() -> None:
    seeds = Seeds(3, is_empty=True)
    seeds.cluster.crash("s2")
    seeds["s1"].write("flag", b"old")
    seeds.cluster.run(1)
    seeds.cluster.crash("s0")
    seeds.cluster.crash("s1")

    seeds.start("s1")
    seeds.start("s2")

    seeds.expect_all_open(OLD)


def test_seeds_vouch_for_each_other_through_a_worker() -> None:
    seeds = Seeds(3)
    seeds.crash_with_newer_value_on_first()
    seeds.cluster.limit_tcp(["s1"], ["s2"], max_bytes=0)
    seeds.cluster.limit_tcp(["s2"], ["s1"], max_bytes=0)

    seeds.start("s1")
    seeds.start("s2")
    seeds.start_worker("w0", "s1", "s2")

    seeds.expect_all_open(OLD, seconds=30)


def test_seed_that_misses_nobody_with_a_disk_is_loaded_by_a_worker() -> None:
    seeds = Seeds(1)
    seeds.start_worker("w0", "s0")
    seeds.cluster.run(3)
    seeds.cluster.crash("s0")
    seeds.cluster.crash("w0")

    seeds.start("s0")
    seeds.start_worker("w1", "s0")

    seeds.expect_all_open(OLD, seconds=3)
