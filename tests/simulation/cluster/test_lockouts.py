"""Test which members a change of keys reports that it would lock out."""

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import DEAD, LEFT, start_cluster

OLD_KEY = bytes(32)
NEW_KEY = b"n" * 32

NOBODY = events.Lockouts(absent={}, behind=())
ONLY_N2 = events.Lockouts(absent={NodeName("n2"): NodeName("n0")}, behind=())

RETENTION = 20.0
"""Seconds for which members that are dead or have left stay listed."""


def start(*keys: bytes) -> SimulatedCluster:
    config = MembershipConfig(dead_timeout=RETENTION, left_timeout=RETENTION)
    return start_cluster(0, size=3, keys=keys, membership_config=config)


def ask(
    cluster: SimulatedCluster,
    operation: str,
    key: bytes,
    *,
    asker: str = "n0",
    is_check: bool = True,
) -> object:
    node = cluster.nodes[asker]
    request_id = object()
    node.handle(events.KeysRequest(request_id, operation, key, is_check=is_check))

    def results() -> list[object]:
        completed = [each for each in node.responses if type(each) is RequestCompleted]
        return [each.result for each in completed if each.request_id is request_id]

    assert cluster.run_until(lambda: bool(results()), timeout=30)
    return results()[0]


def take_down(cluster: SimulatedCluster, name: str, how: str) -> None:
    getattr(cluster, how)(name)
    status = LEFT if how == "leave" else DEAD
    assert cluster.run_until(lambda: cluster.all_consider(status, name), timeout=30)
    if cluster.nodes[name].is_running:
        cluster.crash(name)


def test_check_of_a_complete_cluster_finds_nobody_and_changes_nothing() -> None:
    cluster = start(OLD_KEY, NEW_KEY)

    assert ask(cluster, "use", NEW_KEY) == NOBODY
    assert ask(cluster, "remove", NEW_KEY) == NOBODY
    assert {node.key_file for node in cluster.nodes.values()} == {(OLD_KEY, NEW_KEY)}


@pytest.mark.parametrize("how", ["leave", "crash"])
@pytest.mark.parametrize("is_reaped", [False, True], ids=["listed", "reaped"])
def test_absent_member_is_named_across_a_restart_until_it_is_forgotten(
    how: str, is_reaped: bool
) -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    take_down(cluster, "n2", how)
    if is_reaped:
        cluster.run(RETENTION + cluster.membership_config.reap_interval)
    assert (cluster.nodes["n0"].member("n2") is None) == is_reaped

    assert ask(cluster, "use", NEW_KEY) == ONLY_N2
    assert ask(cluster, "remove", NEW_KEY) == ONLY_N2

    cluster.crash("n0")
    cluster.start("n0")
    cluster.run(2)
    assert ask(cluster, "use", NEW_KEY) == ONLY_N2

    cluster.nodes["n0"].handle(events.ForgetMemberRequest(NodeName("n2")))
    cluster.run(2)
    assert ask(cluster, "use", NEW_KEY) == NOBODY


def test_member_that_has_returned_is_not_named() -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    take_down(cluster, "n2", "leave")
    cluster.run(RETENTION + cluster.membership_config.reap_interval)
    cluster.start("n2", ["n0"])
    assert cluster.run_until(cluster.membership_converged, timeout=10)

    assert ask(cluster, "use", NEW_KEY) == NOBODY


@pytest.mark.parametrize("how", ["leave", "crash"])
def test_newcomer_names_a_member_that_went_before_it_joined(how: str) -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    take_down(cluster, "n2", how)
    cluster.start("n3", ["n0"])
    cluster.run(2)

    found = ask(cluster, "use", NEW_KEY, asker="n3")

    assert isinstance(found, events.Lockouts)
    assert list(found.absent) == ["n2"]


def test_member_that_is_still_listed_as_alive_but_is_silent_is_named() -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    cluster.pause("n2")

    assert ask(cluster, "use", NEW_KEY) == ONLY_N2


@pytest.mark.parametrize("how", ["leave", "crash", "pause"])
def test_absent_member_without_a_data_directory_is_not_named(how: str) -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    cluster.start("worker", ["n0"], tags={KIND_TAG: EPHEMERAL_KIND})
    assert cluster.run_until(cluster.membership_converged, timeout=10)
    getattr(cluster, how)("worker")

    assert ask(cluster, "use", NEW_KEY) == NOBODY
    cluster.run(RETENTION + 2 * cluster.membership_config.reap_interval)
    assert ask(cluster, "use", NEW_KEY) == NOBODY


@pytest.mark.parametrize(
    ("keys", "missed", "checked"),
    [
        ((OLD_KEY,), ("install", NEW_KEY), ("use", NEW_KEY)),
        ((OLD_KEY, NEW_KEY), ("use", NEW_KEY), ("remove", OLD_KEY)),
    ],
    ids=["install", "use"],
)
def test_live_member_that_missed_a_step_is_named_until_the_step_is_repeated(
    keys: tuple[bytes, ...], missed: tuple[str, bytes], checked: tuple[str, bytes]
) -> None:
    cluster = start(*keys)
    take_down(cluster, "n2", "leave")
    ask(cluster, *missed, is_check=False)
    cluster.run(5)  # Until the query is no longer gossiped.
    cluster.start("n2", ["n0"])
    assert cluster.run_until(cluster.membership_converged, timeout=10)

    behind = events.Lockouts(absent={}, behind=(NodeName("n2"),))
    assert ask(cluster, *checked) == behind

    ask(cluster, *missed, is_check=False)
    assert ask(cluster, *checked) == NOBODY


@pytest.mark.parametrize("operation", ["use", "remove"])
@pytest.mark.parametrize("key", [OLD_KEY, NEW_KEY], ids=["primary", "unknown"])
def test_operation_that_would_change_no_keyring_locks_nobody_out(
    operation: str, key: bytes
) -> None:
    cluster = start(OLD_KEY)
    take_down(cluster, "n2", "leave")

    assert ask(cluster, operation, key) == NOBODY


@pytest.mark.full
def test_keys_are_listed_even_if_the_absent_members_do_not_fit_in_a_response() -> None:
    cluster = start(OLD_KEY, NEW_KEY)
    names = [f"{number}".ljust(120, "x") for number in range(9)]
    for name in names:
        cluster.start(name, ["n0"])
    assert cluster.run_until(cluster.membership_converged, timeout=10)
    for name in names:
        take_down(cluster, name, "leave")

    listing = ask(cluster, "list", b"", is_check=False)

    assert isinstance(listing, events.KeysResult)
    assert (listing.answered, listing.problems) == (3, {})
    assert listing.absent == tuple(names)
