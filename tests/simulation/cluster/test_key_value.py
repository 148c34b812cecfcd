"""Test each rule of the key-value store on whole clusters."""

from collections.abc import Callable

import pytest

from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.outbox import MAX_QUEUED_CHANGES
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.wire.frames import KeyValueFrame
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.joint_start import Twist, run_joint_start
from testbed.simulator.key_value import SimulatedStore, StoreDisk
from testbed.simulator.key_value_scenario import run_key_value_scenario
from testbed.simulator.network import Bottleneck, NetworkConditions
from testbed.simulator.sites import Site
from tests.simulation.builders import DEAD, SUSPECT, members_reported_as, seeds

pytestmark = pytest.mark.full

HOUR_MS = 3_600_000


class Stores:
    """A cluster of members without chat, indexed by name to get their stores."""

    def __init__(self, count: int, config: KvConfig | None = None) -> None:
        self.cluster = SimulatedCluster(seed=1)
        self.cluster.kv_config = config or KvConfig()
        self.run = self.cluster.run
        self.start("n0", seeds=[])
        for number in range(1, count):
            self.start(f"n{number}")
        self.run(5)

    def __getitem__(self, name: str) -> SimulatedStore:
        return self.cluster.nodes[name].store

    def start(
        self, name: str, seeds: list[str] | None = None, site: Site | None = None
    ) -> SimulatedStore:
        seeds = ["n0"] if seeds is None else seeds
        tags = {KIND_TAG: MEMBER_KIND}
        return self.cluster.start(name, seeds, tags=tags, site=site).store

    def isolate(self, *side: str) -> None:
        self.cluster.partition(side, set(self.cluster.nodes) - set(side))

    def all_have(self, values: dict[str, bytes]) -> bool:
        return all(each.store.values() == values for each in self.cluster.running_nodes)

    def wait(self, condition: Callable[[], bool], seconds: float = 30) -> None:
        assert self.cluster.run_until(condition, seconds)

    def wait_for(self, values: dict[str, bytes], seconds: float = 30) -> None:
        self.wait(lambda: self.all_have(values), seconds)

    def fill(self, name: str, count: int, size: int = 1) -> dict[str, bytes]:
        values = {f"{name}/{number}": bytes(size) for number in range(count)}
        for key, value in values.items():
            self[name].write(key, value)
        return values

    def stuck(self, name: str) -> list[str | None]:
        node = self.cluster.nodes[name]
        keys = node.store.machine.stuck_since(node.moment.now)
        return [node.running_peer.name_of(key) for key in keys]

    def frames_during(self, seconds: float) -> list[object]:
        sent: list[object] = []
        self.cluster.on_effect = lambda node, effect: sent.extend(
            effect.frames if isinstance(effect, SendFrames) else ()
        )
        self.run(seconds)
        return [frame for frame in sent if isinstance(frame, KeyValueFrame)]

    def rows_received(self, name: str) -> int:
        return self.cluster.nodes[name].counters["kv.rows_received"]


@seeds(6)
def test_copies_match_the_model_after_random_faults(seed: int) -> None:
    run_key_value_scenario(seed)


# --- Replication ----------------------------------------------------------------------


@pytest.mark.promise("partitions")
@pytest.mark.parametrize("count", [2, 8])
def test_both_sides_of_a_partition_write_and_delete_and_then_agree(count: int) -> None:
    stores = Stores(count)
    stores["n0"].write("a", b"old")
    stores["n0"].write("b", b"old")
    stores.wait_for({"a": b"old", "b": b"old"})
    stores.isolate(*[f"n{number}" for number in range(0, count, 2)])
    stores.run(40)

    stores["n0"].write("a", None)
    stores["n0"].write("left", b"1")
    stores["n1"].write("b", None)
    stores["n1"].write("right", b"2")
    stores.run(1)
    assert stores["n0"].values() == {"b": b"old", "left": b"1"}
    stores.cluster.heal()

    stores.wait_for({"left": b"1", "right": b"2"})


def test_write_beats_one_from_a_clock_that_is_years_ahead() -> None:
    stores = Stores(2)
    stores.cluster.nodes["n0"].clock_offset_ms = 100_000 * HOUR_MS
    stores["n0"].write("key", b"first")
    stores.wait_for({"key": b"first"})

    stores["n1"].write("key", b"second")

    stores.wait_for({"key": b"second"})


@pytest.mark.parametrize("ttl", [None, 5])
def test_value_does_not_return_with_a_member_that_was_away(ttl: float | None) -> None:
    """The value is deleted, or overwritten with one that then expires."""
    stores = Stores(3)
    stores["n0"].write("key", b"old")
    stores.wait(lambda: "key" in stores["n2"].disk.rows)
    stores.cluster.crash("n2")
    stores["n0"].write("key", b"brief" if ttl else None, ttl=ttl)
    stores.run(10)
    for node in stores.cluster.nodes.values():
        node.clock_offset_ms = 100_000 * HOUR_MS
    stores.run(2)

    stores.start("n2")
    stores.run(10)

    assert stores.all_have({})


def test_burst_that_overflows_the_queues_reaches_everyone_and_is_flushed() -> None:
    stores = Stores(3)

    values = stores.fill("n0", MAX_QUEUED_CHANGES + 500)

    stores.wait(lambda: stores["n0"].is_flushed)
    stores.run(2)
    assert stores.all_have(values)


def test_newcomer_receives_the_store_once_and_does_not_send_it_back() -> None:
    stores = Stores(4)
    values = stores.fill("n0", 500)
    stores.run(5)
    before = stores.rows_received("n1")

    newcomer = stores.start("new")
    stores.wait(lambda: newcomer.is_loaded)

    assert newcomer.values() == values
    stores.run(5)
    assert stores.rows_received("new") == len(values)
    assert stores.rows_received("n1") == before


def test_returning_member_receives_only_what_has_changed() -> None:
    stores = Stores(2)
    values = stores.fill("n0", 1000)
    stores.run(5)
    stores.cluster.crash("n1")
    stores["n0"].write("new", b"")
    before = stores.rows_received("n1")

    stores.start("n1")
    stores.run(5)

    assert stores.all_have(values | {"new": b""})
    # The writer also sends the row unasked, to have it confirmed.
    assert stores.rows_received("n1") - before <= 3


def test_slow_link_causes_no_suspicion_while_it_carries_a_full_store() -> None:
    stores = Stores(1)
    values = stores.fill("n0", 300, size=10_000)
    uplink = Bottleneck(32_000, max_delay=10)
    stores.cluster.network.bottlenecks["n0"] = uplink

    newcomer = stores.start("new")
    stores.run(60)
    assert uplink.busy_until - stores.cluster.scheduler.now < 1
    stores.wait(lambda: newcomer.is_loaded, seconds=90)

    assert newcomer.values() == values
    assert not members_reported_as(stores.cluster, SUSPECT)
    assert not stores.stuck("new")


@pytest.mark.parametrize("count", [0, 10])
def test_idle_store_sends_no_frames(count: int) -> None:
    stores = Stores(3)
    stores.fill("n0", count)
    stores.run(2)

    assert not stores.frames_during(120)


# --- Expiry ---------------------------------------------------------------------------


def test_keys_with_a_ttl_leave_nothing_in_memory_or_on_disk() -> None:
    stores = Stores(2)
    stores["n0"].write("expires", b"1", ttl=2)
    stores["n0"].write("deleted", b"2", ttl=2)
    stores.wait_for({"expires": b"1", "deleted": b"2"})
    stores["n1"].write("deleted", None)

    stores.run(3)

    for name in ("n0", "n1"):
        assert stores[name].machine.table.size == 0
        assert not stores[name].disk.rows


@pytest.mark.parametrize("error_ms", [-2 * HOUR_MS, 2 * HOUR_MS])
def test_wrong_clock_of_a_reader_causes_no_loss_and_no_traffic(error_ms: int) -> None:
    stores = Stores(3)
    stores.cluster.nodes["n2"].clock_offset_ms = error_ms
    stores["n0"].write("short", b"1", ttl=2)
    stores["n0"].write("long", b"2", ttl=3600)
    stores.run(20)

    assert stores["n1"].values() == {"long": b"2"}
    assert not stores.frames_during(120)


@pytest.mark.parametrize("count", [2, 3])
def test_value_returns_to_a_reader_whose_clock_is_set_back(count: int) -> None:
    stores = Stores(count)
    stores.cluster.nodes["n1"].clock_offset_ms = 2 * HOUR_MS
    stores["n0"].write("key", b"value", ttl=3600)
    stores.run(5)
    assert not stores["n1"].values()

    stores.cluster.nodes["n1"].clock_offset_ms = 0

    stores.wait_for({"key": b"value"})


def test_relay_with_a_fast_clock_still_passes_values_on() -> None:
    stores = Stores(1)
    stores.cluster.nodes["n0"].clock_offset_ms = 2 * HOUR_MS
    for name in ("a", "b"):
        stores.start(name, site=stores.cluster.add_site(name))
    stores.run(20)

    stores["a"].write("key", b"value", ttl=60)

    stores.wait(lambda: stores["b"].values() == {"key": b"value"}, seconds=2)


# --- Flushing and disks ---------------------------------------------------------------


def test_flush_waits_until_a_neighbor_can_save_but_reads_there_do_not() -> None:
    stores = Stores(2)
    stores["n1"].write_error = "the disk is full"
    stores["n0"].write("key", b"value")
    stores.run(10)
    assert stores.all_have({"key": b"value"})
    assert not stores["n0"].is_flushed

    stores["n1"].write_error = None

    stores.wait(lambda: stores["n0"].is_flushed)
    assert "key" in stores["n1"].disk.rows


def test_flush_ends_after_a_full_disk_although_the_link_is_never_idle() -> None:
    stores = Stores(2)
    stores.cluster.network.conditions = NetworkConditions(latency=0.05)
    writer = stores["n0"]
    stores["n1"].write_error = "the disk is full"
    writer.write("key", b"value")
    first_write = writer.machine.last_write
    stores.run(1)

    stores["n1"].write_error = None
    for _ in range(100):
        writer.write("heartbeat", b"")
        stores.run(0.05)

    assert writer.machine.is_flushed(first_write)


def test_flush_covers_the_writes_of_an_earlier_run() -> None:
    stores = Stores(2)
    stores.isolate("n1")
    stores["n1"].write("key", b"value")
    stores.run(1)
    stores.cluster.crash("n1")
    stores.start("n1")
    stores.run(10)
    assert not stores["n1"].is_flushed

    stores.cluster.heal()

    stores.wait(lambda: stores["n1"].is_flushed)
    assert "key" in stores["n0"].disk.rows


def test_flush_ends_when_the_only_copy_expires() -> None:
    stores = Stores(1)
    stores["n0"].write("key", b"value", ttl=5)
    stores.run(4)
    assert not stores["n0"].is_flushed

    stores.run(2)

    assert stores["n0"].is_flushed


def test_write_that_cannot_be_saved_changes_nothing_anywhere() -> None:
    stores = Stores(2)
    stores["n0"].write("key", b"old")
    stores.run(1)
    stores["n0"].write_error = "the disk is full"

    request = stores["n0"].write("key", b"new")
    stores.run(1)
    stores["n0"].write_error = None
    stores.run(5)

    assert stores.cluster.nodes["n0"].refusals[request] == "the disk is full"
    assert stores.all_have({"key": b"old"})
    assert stores["n0"].disk.rows["key"].value == b"old"
    assert stores["n0"].machine.save_failure is None


# --- Limits ---------------------------------------------------------------------------


def test_two_full_sides_merge_and_then_accept_only_writes_that_do_not_grow() -> None:
    stores = Stores(2, KvConfig(max_bytes=17_500))
    stores.isolate("n1")
    values = stores.fill("n0", 10, size=1000) | stores.fill("n1", 10, size=1000)
    stores.run(1)
    stores.cluster.heal()
    stores.wait_for(values)

    growing = stores["n0"].write("more", b"")
    stores["n0"].write("n1/0", b"smaller")
    stores["n0"].write("n1/1", None)

    del values["n1/1"]
    stores.wait_for(values | {"n1/0": b"smaller"})
    refused = [
        each.request_id
        for each in stores.cluster.nodes["n0"].responses
        if isinstance(each, RequestCompleted) and "too full" in str(each.result)
    ]
    assert refused == [growing]


def test_member_with_a_lower_limit_refuses_rows_and_gets_them_once_they_fit() -> None:
    stores = Stores(1)
    stores.cluster.kv_config = KvConfig(max_bytes=3000)
    small = stores.start("small")
    stores.run(5)
    values = stores.fill("n0", 4, size=5000)
    stores.run(10)
    assert small.machine.is_refusing
    assert not stores["n0"].is_flushed
    assert not stores.frames_during(30)

    for key in list(small.values()):
        stores["n0"].write(key, None)
        del values[key]
    stores["n0"].write(values.popitem()[0], None)

    stores.wait_for(values)
    stores.wait(lambda: stores["n0"].is_flushed and not small.machine.is_refusing)


# --- Loading --------------------------------------------------------------------------


@seeds(6)
@pytest.mark.parametrize("twist", Twist)
def test_members_that_start_together_open_all_keys(twist: Twist, seed: int) -> None:
    run_joint_start(seed, workers=16, twist=twist)


@seeds(6)
def test_many_members_that_start_together_open_all_keys(seed: int) -> None:
    run_joint_start(seed, workers=64)


@pytest.mark.parametrize("keys", [0, 20])
def test_store_opens_within_seconds_while_members_keep_arriving(keys: int) -> None:
    """No member is loaded at first, and some newcomer is always still fetching."""
    stores = Stores(1)
    stores.fill("n0", keys, size=1000)
    stores.cluster.network.conditions = NetworkConditions(latency=0.04)
    first = [stores.start(f"first{number}") for number in range(16)]

    for number in range(30):
        stores.start(f"later{number}")
        stores.run(0.2)

    assert all(each.is_loaded and len(each.values()) == keys for each in first)


@pytest.mark.parametrize("count", [2, 16])
@pytest.mark.parametrize("gets_datagrams", [False, True])
@pytest.mark.parametrize(("old_members", "seconds"), [(1, 6), (2, 2.5)])
def test_deaf_member_does_not_keep_the_others_from_opening(
    count: int, gets_datagrams: bool, old_members: int, seconds: float
) -> None:
    """Two old members have loaded the store, whereas a single one has not."""
    stores = Stores(old_members)
    values = stores.fill("n0", 20, size=1000)
    stores.start("deaf")
    stores.wait(lambda: stores.cluster.nodes["n0"].member("deaf") is not None)
    newcomers = [stores.start(f"new{number}") for number in range(count)]

    for name in stores.cluster.nodes:
        if gets_datagrams:
            stores.cluster.limit_tcp([name], ["deaf"], max_bytes=0)
        else:
            stores.cluster.partition_one_way(name, "deaf")

    stores.wait(lambda: all(each.is_loaded for each in newcomers), seconds)
    assert all(each.values() == values for each in newcomers)


def test_vanished_seed_does_not_delay_a_newcomer() -> None:
    stores = Stores(2)
    values = stores.fill("n0", 10)
    stores.cluster.lose_power("n1")

    newcomer = stores.start("new", seeds=["n0", "n1"])

    stores.wait(lambda: newcomer.is_loaded, seconds=2.5)
    assert newcomer.values() == values


def test_newcomers_wait_five_minutes_for_a_holder_that_died_in_the_transfer() -> None:
    stores = Stores(1)
    stores.fill("n0", 50, size=2000)
    stores.cluster.network.bottlenecks["n0"] = Bottleneck(20_000, max_delay=10)
    first = stores.start("a")
    stores.wait(lambda: bool(first.values()))
    stores.cluster.crash("n0")
    newcomers = [first, stores.start("b", seeds=["a"]), stores.start("c", seeds=["a"])]

    stores.run(295)

    for each in newcomers:
        obstacle = each.machine.loading.obstacle
        assert obstacle is not None
        assert obstacle.members == (stores.cluster.nodes["n0"].key,)
    stores.wait(lambda: all(each.is_loaded for each in newcomers), seconds=10)


def test_newcomers_do_not_vouch_for_each_other_while_the_holder_is_slow() -> None:
    stores = Stores(1)
    values = stores.fill("n0", 50, size=2000)
    stores.cluster.network.bottlenecks["n0"] = Bottleneck(20_000, max_delay=10)
    first = stores.start("a")
    stores.run(0.5)
    stores.cluster.limit_tcp(["n0"], ["b"], max_bytes=0)
    second = stores.start("b", seeds=["a"])

    stores.wait(lambda: second.is_loaded, seconds=60)

    assert second.values() == values
    assert first.is_loaded


def test_member_that_restarts_alone_is_not_loaded_until_another_returns() -> None:
    stores = Stores(2)
    stores.cluster.crash("n1")
    stores.cluster.crash("n0")
    stores.start("n0", seeds=[]).open()
    stores.run(60)
    assert not stores["n0"].is_loaded

    stores.start("n1")

    stores.wait(lambda: stores["n0"].is_loaded and stores["n1"].is_loaded)


def test_members_with_different_clocks_load_after_restarting_together() -> None:
    stores = Stores(2)
    stores.cluster.nodes["n1"].clock_offset_ms = 5 * HOUR_MS
    for number in range(600):
        stores["n0"].write(f"n0/{number}", b"", ttl=3600)
        stores["n1"].write(f"n1/{number}", b"", ttl=3600)
    stores.run(5)
    stores.cluster.crash("n0")
    stores.cluster.crash("n1")

    members = [stores.start("n0", seeds=[]), stores.start("n1")]

    stores.wait(lambda: all(each.is_loaded for each in members), seconds=2)


def test_newcomer_whose_seed_is_down_is_not_loaded() -> None:
    stores = Stores(1)
    stores.cluster.crash("n0")

    newcomer = stores.start("new")
    newcomer.open()
    stores.run(30)

    assert not newcomer.is_loaded


def test_member_whose_others_have_left_is_loaded_alone() -> None:
    stores = Stores(2)
    stores.cluster.leave("n1")
    stores.run(2)
    stores.cluster.crash("n0")

    stores.start("n0", seeds=[]).open()

    stores.wait(lambda: stores["n0"].is_loaded, seconds=1)


def test_loaded_member_stays_loaded_when_it_is_cut_off() -> None:
    stores = Stores(3)
    stores.isolate("n2")

    stores.wait(lambda: stores.cluster.nodes["n2"].status_of("n0") is DEAD, seconds=60)

    assert stores["n2"].is_loaded


# --- Stuck copies ---------------------------------------------------------------------


@pytest.mark.parametrize("is_steady", [False, True])
@pytest.mark.parametrize("count", [2, 16])
def test_member_that_no_rows_reach_warns_in_two_minutes_until_they_do(
    count: int, is_steady: bool
) -> None:
    stores = Stores(count)
    others = [name for name in stores.cluster.nodes if name != "n1"]
    stores.cluster.limit_tcp(["n1"], others, max_bytes=0)

    for number in range(24):
        if is_steady or number == 0:
            stores["n0"].write("key", bytes(number))
        stores.run(5)
        if number >= 15:
            assert stores.stuck("n1") == ["n0"]
    assert not any(map(stores.stuck, others))
    stores.cluster.heal()

    stores.wait(lambda: not stores.stuck("n1"))
    assert stores["n1"].values() == stores["n0"].values()


def test_warning_ends_if_the_writer_has_lost_its_write() -> None:
    stores = Stores(2)
    stores.cluster.limit_tcp(["n1"], ["n0"], max_bytes=0)
    stores["n0"].write("key", b"value")
    stores.wait(lambda: bool(stores.stuck("n1")), seconds=120)

    stores.cluster.crash("n0")
    stores["n0"].disk = StoreDisk()
    stores.cluster.heal()
    stores.start("n0", seeds=["n1"])
    stores.run(70)

    assert stores.cluster.membership_converged()
    assert not stores.stuck("n1")
