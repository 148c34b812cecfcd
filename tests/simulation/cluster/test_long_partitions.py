"""
Test that a long partition is never forgotten on both sides, although workers are.

Each node's name is one letter. Capitals have a data directory, and the others do not.
"""

from collections.abc import Iterable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.splits import EPHEMERAL_TIMEOUT
from gossipchat.cluster.membership.events import ForgetMemberRequest
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.disk import SimulatedDisk
from tests.simulation.builders import seeds

pytestmark = [pytest.mark.full, pytest.mark.promise("partitions")]

LONG = EPHEMERAL_TIMEOUT + 40
"""Seconds after which a node has dropped the members that it is going to drop."""


def start(cluster: SimulatedCluster, hostname: str, seed: str, name: str = "") -> None:
    """Start a node. With ``name``, it is a new node that takes over that name."""
    if name:
        cluster.add_node(name, hostname, secret=hostname)
    kind = MEMBER_KIND if hostname.isupper() else EPHEMERAL_KIND
    cluster.start(hostname, seeds=list(seed), tags={KIND_TAG: kind})


def fleet(
    names: str, seed: int = 0, config: MembershipConfig | None = None
) -> SimulatedCluster:
    cluster = SimulatedCluster(seed, membership_config=config)
    for name in names:
        start(cluster, name, seed=names[0].strip(name))
    assert cluster.run_until(cluster.membership_converged, timeout=60)
    cluster.run(10 * cluster.membership_config.probe_interval)
    return cluster


def split(cluster: SimulatedCluster, *sides: str) -> None:
    for number, side in enumerate(sides):
        cluster.partition(side, "".join(sides[number + 1 :]))


def missed_by(cluster: SimulatedCluster, side: Iterable[str]) -> str:
    """Return the members that some nodes list as dead, on which they must agree."""
    nodes = [cluster.nodes[name] for name in side]
    (missed,) = {"".join(node.running_peer.membership.dead_names()) for node in nodes}
    return missed


def heals(cluster: SimulatedCluster) -> bool:
    cluster.heal()
    return cluster.run_until(cluster.membership_converged, timeout=30)


@seeds(5)
@pytest.mark.parametrize(
    "missed",
    [
        {"a": "b", "b": "a"},
        {"ab": "cd", "cd": "ab"},
        {"abc": "", "de": "abc"},
        {"Sab": "", "c": "Sab"},
        {"S": "", "abc": "S"},
        {"Sa": "", "bc": "Sa"},
        {"Sa": "T", "Tb": "S"},
        {"abc": "defg", "de": "abcfg", "fg": "abcde"},
        {"abc": "", "d": "abce", "e": "abcd"},
    ],
    ids="|".join,
)
def test_only_a_side_that_the_others_keep_missing_drops_them(
    seed: int, missed: dict[str, str]
) -> None:
    cluster = fleet("".join(missed), seed)

    split(cluster, *missed)
    cluster.run(LONG)

    assert {side: missed_by(cluster, side) for side in missed} == missed
    assert heals(cluster)


@pytest.mark.parametrize(
    "config", [MembershipConfig(), MembershipConfig.wan()], ids=["lan", "wan"]
)
def test_halves_that_are_detected_one_by_one_count_as_one_split(
    config: MembershipConfig,
) -> None:
    sides = ("abcdef", "ghijkl")
    cluster = fleet("".join(sides), config=config)

    split(cluster, *sides)
    cluster.run(LONG + 60)

    assert (missed_by(cluster, sides[1]), missed_by(cluster, sides[0])) == sides


def test_node_that_sleeps_between_two_deaths_counts_them_as_one_split() -> None:
    cluster = fleet("abcd")
    cluster.lose_power("c")
    assert cluster.run_until(lambda: missed_by(cluster, "a") == "c", timeout=20)

    cluster.lose_power("d")
    cluster.sleep("a")
    cluster.sleep("b")
    cluster.run(60)
    cluster.resume("a")
    cluster.resume("b")
    cluster.run(LONG)

    assert missed_by(cluster, "a") == "cd"


@pytest.mark.parametrize("delay", [0, 60])
def test_replacements_make_neither_side_the_larger_one(delay: float) -> None:
    cluster = fleet("abcd")
    split(cluster, "abwX", "cdyZ")
    cluster.run(delay)

    for newcomer, seed in zip("wXyZ", "aacc", strict=True):
        start(cluster, newcomer, seed)
    cluster.run(LONG)

    assert (missed_by(cluster, "ab"), missed_by(cluster, "cd")) == ("cd", "ab")
    assert heals(cluster)


def test_neither_a_reused_name_nor_forget_makes_the_far_side_smaller() -> None:
    cluster = fleet("abcd")
    split(cluster, "abx", "cd")
    cluster.run(60)

    start(cluster, "x", seed="a", name="c")
    cluster.nodes["c"].handle(ForgetMemberRequest(NodeName("a")))
    cluster.run(LONG)

    assert (missed_by(cluster, "ab"), missed_by(cluster, "cd")) == ("d", "b")

    cluster.nodes["c"].handle(ForgetMemberRequest(NodeName("b")))
    cluster.run(5)
    assert missed_by(cluster, "cd") == ""


def test_member_with_data_counts_although_it_restarts_during_the_cut() -> None:
    cluster = fleet("Sabcd")
    split(cluster, "Sa", "bcd")
    cluster.run(30)

    cluster.leave("S")
    cluster.run(30)
    start(cluster, "S", seed="")
    cluster.run(LONG)

    assert (missed_by(cluster, "Sa"), missed_by(cluster, "bcd")) == ("", "S")
    assert heals(cluster)


def test_member_with_data_does_not_count_if_the_far_side_saw_it_leave() -> None:
    cluster = fleet("Sabc")
    cluster.leave("S")
    cluster.run(5)

    split(cluster, "Sa", "bc")
    start(cluster, "S", seed="")
    cluster.run(LONG)

    assert (missed_by(cluster, "a"), missed_by(cluster, "bc")) == ("bc", "")
    assert heals(cluster)


def test_confirmed_crash_is_dropped_on_the_smaller_side_too() -> None:
    cluster = fleet("abcdefg")
    split(cluster, "abc", "defg")
    cluster.run(20)

    cluster.crash("c")
    cluster.run(LONG)

    assert missed_by(cluster, "ab") == "defg"


@pytest.mark.parametrize("killed", ["b", "bc", "bcde"])
@pytest.mark.parametrize("delay", [0, 20])
def test_lone_survivor_drops_killed_workers_that_are_replaced_elsewhere(
    killed: str, delay: float
) -> None:
    cluster = fleet("a" + killed)
    for name in killed:
        cluster.crash(name)
    cluster.run(delay)

    start(cluster, "x", seed="a")
    cluster.run(LONG)

    assert missed_by(cluster, "ax") == ""


def test_two_workers_keep_missing_each_other_across_a_firewall_that_rejects() -> None:
    cluster = fleet("ab")

    cluster.reject("a", "b")
    cluster.run(LONG)

    assert (missed_by(cluster, "a"), missed_by(cluster, "b")) == ("b", "a")


def test_lone_survivor_drops_a_worker_that_has_been_replaced_at_its_address() -> None:
    cluster = fleet("ab")
    cluster.lose_power("b")
    cluster.run(20)

    replacement = cluster.nodes["b"]
    replacement.name = NodeName("x")
    replacement.set_identity(Ed25519PrivateKey.from_private_bytes(bytes(32)))
    replacement.disk = SimulatedDisk()
    start(cluster, "b", seed="a")
    cluster.run(10)
    assert missed_by(cluster, "a") == "b"
    cluster.run(LONG)

    assert missed_by(cluster, "a") == ""


def test_partition_heals_after_dead_timeout_has_emptied_both_lists() -> None:
    cluster = fleet("Sabcd", config=MembershipConfig(dead_timeout=400))
    cluster.leave("S")
    split(cluster, "ab", "cd")
    cluster.run(LONG)
    assert missed_by(cluster, "ab") == "cd"

    cluster.run(1000)

    assert missed_by(cluster, "abcd") == ""
    assert heals(cluster)


@seeds(5)
def test_fleet_whose_workers_keep_vanishing_becomes_healthy(seed: int) -> None:
    """More workers vanish within five minutes than the fleet ever has."""
    cluster = fleet("abc", seed)

    for vanished, replacement in zip("bcdef", "defgh", strict=True):
        cluster.lose_power(vanished)
        cluster.run(15)
        start(cluster, replacement, seed="a")
        cluster.run(15)
    cluster.run(LONG)

    assert missed_by(cluster, "agh") == ""


def test_earlier_split_does_not_keep_a_worker_that_vanishes_later() -> None:
    cluster = fleet("abcdef")
    split(cluster, "abc", "def")
    cluster.run(20)

    cluster.lose_power("c")
    cluster.run(LONG)

    assert missed_by(cluster, "ab") == "def"


def test_worker_that_vanishes_during_a_short_outage_of_the_network_is_dropped() -> None:
    cluster = fleet("abcd")
    split(cluster, *"abcd")
    cluster.lose_power("d")
    cluster.run(40)

    assert heals(cluster)
    cluster.run(LONG)

    assert missed_by(cluster, "abc") == ""


def test_worker_that_was_cut_off_during_a_deploy_is_healthy_after_the_heal() -> None:
    cluster = fleet("abcde")
    split(cluster, "abcdxyz", "e")
    cluster.run(20)
    for old, new in zip("bcd", "xyz", strict=True):
        cluster.leave(old)
        start(cluster, new, seed="a")
    cluster.run(LONG)
    assert missed_by(cluster, "e") == "abcd"

    assert heals(cluster)
    cluster.run(30)

    assert missed_by(cluster, "axyze") == ""


def test_two_of_three_sides_that_meet_again_still_miss_a_larger_third() -> None:
    cluster = fleet("abcde")
    split(cluster, "abc", "d", "e")
    cluster.run(30)

    cluster.heal()
    split(cluster, "abc", "de")
    cluster.run(LONG)

    assert (missed_by(cluster, "abc"), missed_by(cluster, "de")) == ("", "abc")


def test_worker_that_vanishes_just_before_a_deploy_is_dropped() -> None:
    cluster = fleet("abc")
    cluster.lose_power("c")
    cluster.run(10)

    cluster.leave("b")
    start(cluster, "x", seed="a", name="b")
    cluster.run(LONG)

    assert missed_by(cluster, "ax") == ""
