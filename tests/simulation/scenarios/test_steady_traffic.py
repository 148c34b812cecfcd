"""
Test the warnings about delivery under steady traffic, which random scenarios lack.

One member sends a message every few seconds, while TCP to another is blocked or drops
large packets. Once a warning has begun, it must last for as long as the fault does.
"""

from dataclasses import dataclass
from itertools import cycle, islice
from math import inf

import pytest

from gossipchat.cluster.replication.health import DeliveryHealth
from testbed.simulator.cluster import Components, SimulatedCluster, SimulatedNode
from testbed.simulator.delivery import DeliveryChecker
from testbed.simulator.delivery_rule import (
    CLEARING_DEADLINE,
    INDIRECT_WARNING_DEADLINE,
    WARNING_DEADLINE,
)
from testbed.simulator.delivery_scenarios import (
    LONG_TEXT,
    TUNNEL_LIMIT,
    start_retention,
)
from testbed.simulator.scenarios import LOSSY_NETWORK
from tests.simulation.builders import seeds
from tests.simulation.scenarios import mutants

pytestmark = pytest.mark.full

MESSAGES = 60

MESSAGE_INTERVAL = 3

RECOVERY_TIME = 30

MIXED_TEXTS = (LONG_TEXT, "ok", "ok")


@dataclass(frozen=True, kw_only=True)
class Case:
    """A kind of traffic, and a fault between the receiver and the other two members."""

    max_bytes: int = TUNNEL_LIMIT
    texts: tuple[str, ...] = (LONG_TEXT,)
    max_age: float = inf
    """The seconds for which the members in ``trimming`` keep entries."""
    trimming: tuple[str, ...] = ("hub", "sender", "receiver")
    has_nat: bool = False
    """Whether the sender and the receiver are behind NAT, and the hub relays."""


CASES = {
    "firewall-short-retention": Case(max_bytes=0, max_age=10),
    "mtu-mixed": Case(texts=MIXED_TEXTS),
    "mtu-short-retention": Case(max_age=10),
    "mtu-short-retention-at-hub": Case(max_age=10, trimming=("hub",)),
    "mtu-mixed-retention": Case(texts=MIXED_TEXTS, max_age=40),
    "nat-mtu": Case(has_nat=True),
    "nat-mtu-mixed": Case(has_nat=True, texts=MIXED_TEXTS),
    "nat-mtu-retention": Case(has_nat=True, max_age=40),
}


@seeds(5)
@pytest.mark.parametrize("name", CASES)
def test_warning_never_lapses_while_a_steady_flow_is_stuck(
    name: str, seed: int
) -> None:
    case = CASES[name]
    cluster = start(case, seed, Components())
    checker = DeliveryChecker(cluster)

    timelines = send_into_blockage(cluster, case)

    # Behind NAT, the sender's pings share the stalling link, so it mostly lists the
    # receiver as dead.
    for member in ["receiver"] if case.has_nat else ["sender", "receiver"]:
        timeline = timelines[member]
        begins_at = timeline.index(True)
        assert begins_at <= WARNING_DEADLINE, member
        assert all(timeline[begins_at:]), member
    cluster.heal()
    cluster.run(RECOVERY_TIME)
    assert not any(map(warns, cluster.running_nodes))
    assert checker.violations == []


@pytest.mark.parametrize(
    ("mutant", "name", "complaint"),
    [
        (mutants.NeverWarns, "mtu-mixed", "does not warn"),
        (mutants.NeverWarns, "firewall-short-retention", "does not warn"),
        (mutants.AlwaysWarns, "mtu-mixed", "although nothing is stuck"),
        (mutants.NeverStopsWarning, "mtu-mixed", "although nothing is stuck"),
    ],
)
def test_checker_reports_a_node_whose_warnings_are_wrong(
    mutant: type[DeliveryHealth], name: str, complaint: str
) -> None:
    cluster = start(CASES[name], 0, mutants.with_delivery_health(mutant))
    checker = DeliveryChecker(cluster)

    send_into_blockage(cluster, CASES[name])
    cluster.heal()
    cluster.run(RECOVERY_TIME + CLEARING_DEADLINE)

    assert checker.violations
    assert all(complaint in each.description for each in checker.violations)


def test_checker_reports_a_node_that_never_warns_behind_nat() -> None:
    """Unlike a stalling link, a full disk leaves the members listed as live."""
    components = mutants.with_delivery_health(mutants.NeverWarnsBehindNat)
    cluster = start(Case(has_nat=True), 0, components)
    checker = DeliveryChecker(cluster)
    cluster.nodes["receiver"].disk.is_full = True

    cluster.say("sender", LONG_TEXT)
    cluster.run(INDIRECT_WARNING_DEADLINE + 5)

    complaints = " ".join(each.description for each in checker.violations)
    assert "sender does not warn about receiver" in complaints
    assert "receiver does not warn about sender" in complaints
    assert "hub does not warn" not in complaints


def start(case: Case, seed: int, components: Components) -> SimulatedCluster:
    cluster = SimulatedCluster(seed, LOSSY_NETWORK, components=components)
    cluster.start("hub")
    for name in ("sender", "receiver"):
        cluster.start(
            name, ["hub"], site=cluster.add_site(name) if case.has_nat else None
        )
    cluster.run(20)
    for name in case.trimming:
        start_retention(cluster.nodes[name], case.max_age)
    return cluster


def send_into_blockage(cluster: SimulatedCluster, case: Case) -> dict[str, list[bool]]:
    """Send past a blocked receiver, and return who warned in each second."""
    cluster.limit_tcp(["receiver"], ["sender", "hub"], case.max_bytes)
    timelines: dict[str, list[bool]] = {name: [] for name in cluster.nodes}
    for number, text in enumerate(islice(cycle(case.texts), MESSAGES)):
        cluster.say("sender", f"{text} {number}", request_id=object())
        for _ in range(MESSAGE_INTERVAL):
            cluster.run(1)
            for name, timeline in timelines.items():
                timeline.append(warns(cluster.nodes[name]))
    return timelines


def warns(node: SimulatedNode) -> bool:
    return bool(node.running_peer.replication.health.blockages())
