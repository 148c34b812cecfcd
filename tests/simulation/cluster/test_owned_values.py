"""Test that an owned value lives as long as the run that wrote it."""

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.events import KeysChanged
from gossipchat.cluster.kv.indexes import MAX_KEYS_PER_STEP
from gossipchat.cluster.membership.events import AnnounceLeaveRequest
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import ALIVE, DEAD, SUSPECT

pytestmark = pytest.mark.full

OWNED = {"key": b"owned"}


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Start three members, of which ``owner`` has written ``OWNED``."""
    cluster = SimulatedCluster(seed=1)
    cluster.kv_config = KvConfig()
    for name in ("a", "b", "owner"):
        cluster.start(name, [] if name == "a" else ["a"], tags={KIND_TAG: MEMBER_KIND})
    cluster.run(5)
    cluster.nodes["owner"].store.write("key", b"owned", is_owned=True)
    wait_for(cluster, OWNED)
    return cluster


def wait_for(
    cluster: SimulatedCluster, values: dict[str, bytes], seconds: float = 30
) -> None:
    assert cluster.run_until(
        lambda: all(each.store.values() == values for each in cluster.running_nodes),
        seconds,
    )


def pass_minutes(cluster: SimulatedCluster, minutes: int) -> None:
    """Advance the wall clocks in steps, which is quicker than simulating the time."""
    for _ in range(minutes // 5):
        for node in cluster.nodes.values():
            node.clock_offset_ms += 300_000
        cluster.run(1.5)


def record_changes(cluster: SimulatedCluster) -> list[str]:
    """Return a list that gets the name of each node whose watchers are called."""
    names: list[str] = []
    cluster.on_effect = lambda node, effect: names.extend(
        [node.hostname] if isinstance(effect, KeysChanged) else []
    )
    return names


def test_value_goes_at_a_crash_and_its_row_when_the_lease_ends(
    cluster: SimulatedCluster,
) -> None:
    cluster.crash("owner")

    wait_for(cluster, {}, seconds=1)
    pass_minutes(cluster, 65)
    assert not any(node.store.disk.rows for node in cluster.running_nodes)


def test_value_goes_everywhere_when_its_owner_announces_a_leave(
    cluster: SimulatedCluster,
) -> None:
    cluster.nodes["owner"].handle(AnnounceLeaveRequest())

    wait_for(cluster, {}, seconds=1)
    assert cluster.all_consider(ALIVE, "owner")


def test_value_goes_when_its_owner_restarts_unnoticed(
    cluster: SimulatedCluster,
) -> None:
    cluster.lose_power("owner")
    cluster.start("owner", ["a"])

    wait_for(cluster, {}, seconds=2)


@pytest.mark.parametrize("minutes", [0, 180])
def test_value_outlasts_a_suspicion_and_returns_after_a_partition(
    cluster: SimulatedCluster, minutes: int
) -> None:
    reader = cluster.nodes["a"]
    cluster.partition(["owner"], ["a", "b"])
    assert cluster.run_until(lambda: reader.status_of("owner") is SUSPECT, 30)
    cluster.run(0.1)
    assert reader.store.values() == OWNED
    assert cluster.run_until(lambda: reader.status_of("owner") is DEAD, 30)
    cluster.run(0.1)
    assert reader.store.values() == {}
    pass_minutes(cluster, minutes)
    assert cluster.nodes["owner"].store.values() == OWNED

    cluster.heal()

    wait_for(cluster, OWNED)


@pytest.mark.parametrize("error_minutes", [-15, 15])
def test_extensions_are_no_change_despite_a_wrong_clock_and_a_full_disk(
    cluster: SimulatedCluster, error_minutes: int
) -> None:
    cluster.nodes["owner"].clock_offset_ms = error_minutes * 60_000
    cluster.nodes["owner"].store.write_error = "the disk is full"
    changes = record_changes(cluster)

    pass_minutes(cluster, 180)

    assert changes == []


def test_owner_that_sleeps_past_many_leases_keeps_all_of_its_values(
    cluster: SimulatedCluster,
) -> None:
    values = {str(number): b"" for number in range(MAX_KEYS_PER_STEP + 10)}
    for key, value in values.items():
        cluster.nodes["owner"].store.write(key, value, is_owned=True)
    wait_for(cluster, OWNED | values)
    changes = record_changes(cluster)

    for node in cluster.nodes.values():
        node.clock_offset_ms += 86_400_000
    cluster.run(3)

    wait_for(cluster, OWNED | values)
    assert "owner" not in changes
    cluster.crash("owner")
    wait_for(cluster, {}, seconds=1)


@pytest.mark.parametrize("value", [None, b"later"])
def test_later_write_beats_an_extension_and_ends_the_ownership_for_good(
    cluster: SimulatedCluster, value: bytes | None
) -> None:
    cluster.partition(["owner"], ["a", "b"])
    cluster.nodes["b"].store.write("key", value, is_owned=value is not None)
    pass_minutes(cluster, 40)

    cluster.heal()
    wait_for(cluster, {"key": value} if value else {})
    cluster.crash("b")
    wait_for(cluster, {})

    pass_minutes(cluster, 65)
    wait_for(cluster, {})


@pytest.mark.parametrize("is_hidden", [False, True])
@pytest.mark.parametrize("write", ["deletion", "ttl", "owned"])
def test_replaced_value_stays_away_if_its_owner_is_cut_off_for_many_leases(
    cluster: SimulatedCluster, write: str, is_hidden: bool
) -> None:
    cluster.partition(["owner"], ["a", "b"])
    writer = cluster.nodes["b"]
    if is_hidden:
        assert cluster.run_until(lambda: not writer.store.values(), 30)
    writer.store.write(
        "key",
        None if write == "deletion" else b"later",
        ttl=60 if write == "ttl" else None,
        is_owned=write == "owned",
    )
    cluster.run(1)
    for name in ("b", "a"):
        cluster.crash(name)
    cluster.start("b", ["owner"], tags={KIND_TAG: MEMBER_KIND})
    pass_minutes(cluster, 130)
    cluster.nodes["owner"].store.write("later", b"")

    cluster.heal()

    wait_for(cluster, {"later": b""})


def test_presence_leaves_no_rows_after_logouts_restarts_and_crashes(
    cluster: SimulatedCluster,
) -> None:
    cluster.crash("owner")
    store = cluster.start("owner", ["a"], tags={KIND_TAG: MEMBER_KIND}).store
    cluster.run(5)
    for key in ("key", "other"):
        store.write(key, b"again", is_owned=True)
    wait_for(cluster, {"key": b"again", "other": b"again"})
    store.write("key", None)
    wait_for(cluster, {"other": b"again"})

    cluster.crash("owner")
    pass_minutes(cluster, 65)

    assert not any(node.store.disk.rows for node in cluster.running_nodes)


def test_member_that_lacks_an_owned_value_is_stuck_only_while_it_exists(
    cluster: SimulatedCluster,
) -> None:
    reader = cluster.nodes["b"]
    cluster.limit_tcp(["b"], ["a", "owner"], max_bytes=0)

    def is_stuck() -> bool:
        return bool(reader.store.machine.stuck_since(reader.moment.now))

    cluster.nodes["owner"].store.write("other", b"", is_owned=True)
    assert cluster.run_until(is_stuck, 120)
    cluster.nodes["owner"].store.write("other", None)
    assert cluster.run_until(lambda: not is_stuck(), 120)


def start_successor(cluster: SimulatedCluster) -> SimulatedNode:
    """Let ``owner`` drain, and then start another member with its name."""
    cluster.nodes["owner"].handle(AnnounceLeaveRequest())
    cluster.run(3)
    cluster.add_node("successor", "successor").name = NodeName("owner")
    return cluster.start("successor", ["a"], tags={KIND_TAG: MEMBER_KIND})


def test_successor_does_not_bring_back_the_value_of_a_draining_owner(
    cluster: SimulatedCluster,
) -> None:
    successor = start_successor(cluster)
    changes = record_changes(cluster)

    cluster.run(10)

    assert successor.store.is_loaded
    assert changes == []


@pytest.mark.parametrize("drain_seconds", [3, 40])
@pytest.mark.parametrize("is_killed", [False, True])
def test_value_stays_while_its_owner_reclaims_its_name(
    cluster: SimulatedCluster, drain_seconds: int, is_killed: bool
) -> None:
    successor = start_successor(cluster)
    successor.store.write("new", b"", is_owned=True)
    cluster.run(drain_seconds)
    wait_for(cluster, {"new": b""})
    changes = record_changes(cluster)

    stop = cluster.crash if is_killed else cluster.leave
    stop("owner")

    def is_listed_by_name() -> bool:
        members = [node.member("owner") for node in cluster.running_nodes]
        return any(member and member.key == successor.key for member in members)

    assert cluster.run_until(is_listed_by_name, 15)
    assert successor.running_peer.membership.name == "owner"
    cluster.run(10)
    assert changes == []
