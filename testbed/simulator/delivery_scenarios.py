"""
Random scenarios in which messages get stuck while the members stay alive.

Firewalls block TCP and tunnels drop large packets, for one member, one site, one
direction or one relay. Disks fill up, and authors leave. Unlike in the other scenarios,
the faults last for minutes, so that ``delivery`` can check the warnings::

    violations = BlockedScenario(seed=17).run()
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any

from gossipchat.base.types import FeedId
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from testbed.simulator import nat_scenarios, scenarios, team_scenarios
from testbed.simulator.cluster import SimulatedNode
from testbed.simulator.delivery_rule import INDIRECT_WARNING_DEADLINE, WARNING_DEADLINE
from testbed.simulator.invariants import Violation
from testbed.simulator.nat_scenarios import NatScenario
from testbed.simulator.scenarios import Action, FaultScenario
from testbed.simulator.team_scenarios import TeamScenario

TUNNEL_LIMIT = 1300
"""The largest write that passes through a tunnel with a wrong MTU."""

LONG_TEXT = "a pasted log " * 150

STEPS = 10

MAX_AGES = (inf, inf, 5.0, 40.0, 100.0)
"""The seconds for which a node may keep entries. Each node draws one of these."""

TRIM_INTERVAL = 2.0

WAIT_MARGIN = 30.0
"""Seconds for which a blockage outlasts the deadline for its warnings. An entry that
slips through, or a member that is briefly declared dead, postpones that deadline."""

REDIAL_TIME = 20.0
"""Seconds after TCP is unblocked by which links have been reopened. Membership has seen
no fault, so nothing cuts short a backoff or a link's timeout."""


class _Blocked(FaultScenario):
    def check_recovery(self) -> list[Violation]:
        self.cluster.run(REDIAL_TIME)
        return super().check_recovery()


class BlockedScenario(_Blocked):
    """A cluster of 3 to 16 members on a flat network."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        size = (3, 5, 8, 4, 5, 6, 3, 16)[seed % 8]
        settings = {"size": size, "script": BLOCKED_SCRIPT, **settings}
        super().__init__(seed, steps=steps, **settings)


class BlockedNatScenario(_Blocked, NatScenario):
    """A cluster in which most members are behind NAT."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        super().__init__(seed, steps=steps, script=BLOCKED_NAT_SCRIPT, **settings)


class BlockedTeamScenario(_Blocked, TeamScenario):
    """A team whose roster changes while messages are stuck."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        super().__init__(seed, steps=steps, script=BLOCKED_TEAM_SCRIPT, **settings)


class _Expiring(_Blocked):
    """A scenario in which each node has its own retention."""

    def start_nodes(self, size: int) -> None:
        super().start_nodes(size)
        for node in self.cluster.nodes.values():
            max_age = self.rng.choice(MAX_AGES)
            if node.has_log:
                start_retention(node, max_age, self.checker.entries_expired)


class BlockedMixedScenario(_Expiring):
    """A cluster of 4 to 16 members, whose seed and a few others have no chat."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        size = (4, 5, 7, 4, 5, 9, 6, 16)[seed % 8]
        super().__init__(
            seed, size=size, steps=steps, script=BLOCKED_MIXED_SCRIPT, **settings
        )

    def start_nodes(self, size: int) -> None:
        """Start the cluster, with one member in four that has no chat."""
        for number in range(size):
            node = self.cluster.add_node(f"n{number}", hostname=f"n{number}")
            if number < size // 4:
                node.tags[KIND_TAG] = MEMBER_KIND
                # Its links are idle, so it may notice a broken one at any later time.
                self.allow_link_drops([node.hostname], duration=inf)
        super().start_nodes(size)

    def random_node(self) -> SimulatedNode:
        """Choose a running node that has chat."""
        return self.rng.choice(self.cluster.chat_nodes)

    def can_stop_a_node(self) -> bool:
        """Return whether two nodes with chat would still run after one is stopped."""
        return len(self.cluster.chat_nodes) > 2


class BlockedRetentionScenario(_Expiring, NatScenario):
    """A cluster in which most members are behind NAT, and relays may keep less."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        super().__init__(seed, steps=steps, script=BLOCKED_RETENTION_SCRIPT, **settings)


def start_retention(
    node: SimulatedNode,
    max_age: float,
    on_expiry: Callable[[FeedId, int], object] = lambda feed, floor: None,
) -> None:
    """Make a node delete each batch ``max_age`` seconds after it has stored it."""
    scheduler = node.cluster.scheduler
    stored_at: dict[bytes, float] = {}

    def trim() -> None:
        for batch in node.disk.batches():
            age = scheduler.now - stored_at.setdefault(batch.encoded, scheduler.now)
            is_kept = batch.last > node.disk.floors()[batch.feed]
            if age > max_age and is_kept and node.is_running and not node.host.paused:
                on_expiry(batch.feed, batch.last)
                node.handle(node.disk.trim(batch))
        scheduler.call_later(TRIM_INTERVAL, trim)

    if max_age != inf:
        trim()


# --- Actions --------------------------------------------------------------------------


def block_member(scenario: FaultScenario) -> None:
    """Block TCP, or only large packets, between one member and the rest."""
    _block(scenario, [scenario.random_node().hostname])


def block_site(scenario: FaultScenario) -> None:
    """Do the same for a home network or, if there is none, for half of the members."""
    cluster = scenario.cluster
    if cluster.sites:
        site = scenario.rng.choice(list(cluster.sites.values()))
        side = [name for name, node in cluster.nodes.items() if node.site is site]
    else:
        side = scenario.rng.sample(list(cluster.nodes), len(cluster.nodes) // 2)
    _block(scenario, side)


def block_relay(scenario: FaultScenario) -> None:
    """Do the same for one relay."""
    assert isinstance(scenario, NatScenario)
    _block(scenario, [scenario.rng.choice(scenario.relays)])


def block_one_direction(scenario: FaultScenario) -> None:
    """Drop the large packets to or from one member."""
    side = [scenario.random_node().hostname]
    groups = [side, _others(scenario, side)]
    scenario.rng.shuffle(groups)
    sources, targets = groups
    scenario.allow_link_drops(list(scenario.cluster.nodes), until_healed=True)
    scenario.cluster.limit_tcp_one_way(sources, targets, TUNNEL_LIMIT)


def split_around_one(scenario: FaultScenario) -> None:
    """Partition the members into two sites, which both reach one member between."""
    scenario.heal()
    hostnames = list(scenario.cluster.nodes)
    scenario.allow_link_drops(hostnames, until_healed=True)
    hostnames.remove(scenario.rng.choice(["n0", "n0", hostnames[-1]]))
    side = scenario.rng.sample(hostnames, len(hostnames) // 2)
    scenario.cluster.partition(side, [each for each in hostnames if each not in side])


def stay_away(scenario: FaultScenario) -> None:
    """Stop a member for long enough that some others delete what it has missed."""
    node = scenario.random_node()
    if scenario.can_stop_a_node() and not node.host.paused:
        scenario.kill(node)
        say_long(scenario)
        scenario.cluster.run(scenario.rng.choice([10, 50]))
        scenario.start(node)


def say_long(scenario: FaultScenario) -> None:
    """Send a message that needs a packet of the full size."""
    hostname = scenario.random_node().hostname
    scenario.cluster.say(hostname, LONG_TEXT, next(scenario.request_ids))


def say_and_leave(scenario: FaultScenario) -> None:
    """Send a message and leave, so that only others can tell that it is stuck."""
    node = scenario.random_node()
    if scenario.can_stop_a_node() and not node.host.paused:
        scenario.cluster.say(node.hostname, LONG_TEXT, next(scenario.request_ids))
        scenario.cluster.run(1)
        scenario.allow_link_drops([node.hostname])
        scenario.cluster.leave(node.hostname)


def wait(scenario: FaultScenario) -> None:
    """Send a message, and leave the faults in place until every warning is due."""
    say_long(scenario)
    deadline = INDIRECT_WARNING_DEADLINE if scenario.cluster.sites else WARNING_DEADLINE
    scenario.cluster.run(deadline + WAIT_MARGIN)


def _block(scenario: FaultScenario, side: list[str]) -> None:
    scenario.allow_link_drops(list(scenario.cluster.nodes), until_healed=True)
    max_bytes = scenario.rng.choice([0, TUNNEL_LIMIT])
    scenario.cluster.limit_tcp(side, _others(scenario, side), max_bytes)


def _others(scenario: FaultScenario, side: list[str]) -> list[str]:
    return [hostname for hostname in scenario.cluster.nodes if hostname not in side]


# --- Scripts --------------------------------------------------------------------------

BLOCKED_SCRIPT: dict[Action, int] = {
    scenarios.say: 4,
    say_long: 2,
    wait: 6,
    block_member: 3,
    block_site: 3,
    block_one_direction: 2,
    FaultScenario.heal: 3,
    scenarios.fill_disk: 2,
    FaultScenario.repair_disks: 1,
    say_and_leave: 2,
    scenarios.restart: 2,
    scenarios.reboot: 1,
    scenarios.pause: 1,
    scenarios.break_clocks: 2,
}

BLOCKED_NAT_SCRIPT: dict[Action, int] = {
    **BLOCKED_SCRIPT,
    block_relay: 3,
    nat_scenarios.forget_mappings: 1,
    nat_scenarios.sleep: 2,
}

BLOCKED_TEAM_SCRIPT: dict[Action, int] = {
    **BLOCKED_SCRIPT,
    team_scenarios.invite: 2,
    team_scenarios.remove: 2,
}

BLOCKED_MIXED_SCRIPT: dict[Action, int] = {
    **BLOCKED_SCRIPT,
    split_around_one: 6,
    stay_away: 3,
}

BLOCKED_RETENTION_SCRIPT: dict[Action, int] = {**BLOCKED_NAT_SCRIPT, stay_away: 6}
