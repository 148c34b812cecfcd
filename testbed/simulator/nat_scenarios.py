"""
Random fault scenarios in which most members are behind NAT.

The cluster has two or three public nodes and two homes that use the same private
addresses. The faults of ``scenarios`` apply to all of them, and so do the checks. This
module adds the faults of routers, uplinks and laptops::

    violations = NatScenario(seed=17).run()
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from gossipchat.chat.protocol.core.events import ReceiptChanged
from testbed.simulator import scenarios
from testbed.simulator.cluster import SimulatedNode
from testbed.simulator.invariants import Guarantee, Violation
from testbed.simulator.scenarios import (
    BASIC_SCRIPT,
    POLL_INTERVAL,
    Action,
    FaultScenario,
)
from testbed.simulator.sites import Site

STARTUP_TIME = 20.0
"""Seconds without faults at the start, after which the checker expects no verdicts."""

RECEIPT_DEADLINE = 15.0
"""Seconds within which a recovered cluster must confirm the delivery of a message."""


class NatScenario(FaultScenario):
    """
    A ``FaultScenario`` with public nodes and two home networks behind NAT.

    The public nodes are named ``relay0`` and so on. The seed also determines how the
    routers behave. ``size`` must be at least 5.

    Attributes:
        relays: The hostnames of the nodes that always have a public address.
    """

    def __init__(
        self,
        seed: int,
        *,
        size: int = 6,
        script: Mapping[Action, int] | None = None,
        **settings: Any,
    ) -> None:
        super().__init__(seed, size=size, script=script or NAT_SCRIPT, **settings)
        self.relays: list[str] = []

    def start_nodes(self, size: int) -> None:
        """Start the public nodes, then the rest, alternating between the two homes."""
        cluster = self.cluster
        relays = [f"relay{number}" for number in range(self.rng.choice([2, 2, 3]))]
        self.relays = relays
        for name in relays:
            cluster.start(name, seeds=[] if name == relays[0] else relays[:1])
            cluster.run(0.1)
        homes = self.add_homes()
        for number in range(size - len(relays)):
            seed = self.rng.choice(relays)
            cluster.start(f"n{number}", [seed], site=homes[number % len(homes)])
            cluster.run(0.1)
        cluster.run(STARTUP_TIME)

    def add_homes(self) -> list[Site]:
        """Create the two home networks, whose routers behave in random ways."""
        return [
            self.cluster.add_site(
                name,
                allows_udp=self.rng.random() < 0.7,
                resets_unknown_connections=self.rng.random() < 0.3,
            )
            for name in ("home0", "home1")
        ]

    def check_recovery(self) -> list[Violation]:
        """Run the usual recovery checks, then check that all nodes reach each other."""
        return super().check_recovery() or self._check_receipts()

    def _check_receipts(self) -> list[Violation]:
        # Indirect pings can hide a missing route from membership, but receipts go
        # straight from each recipient to the author.
        cluster = self.cluster
        sent_at = cluster.scheduler.now
        request_id = next(self.request_ids)
        for node in cluster.running_nodes:
            cluster.say(node.hostname, "ok", request_id)

        missing = partial(self._missing_receipts, request_id, sent_at)
        while any(missing()) and cluster.scheduler.now < sent_at + RECEIPT_DEADLINE:
            cluster.run(POLL_INTERVAL)
        return [
            Violation(Guarantee.HONEST_STATUS, problem, cluster.scheduler.now)
            for problem in missing()
        ]

    def _missing_receipts(self, request_id: int, sent_at: float) -> Iterator[str]:
        changes = self.cluster.notifications_of(ReceiptChanged, sent_at)
        nodes = self.cluster.running_nodes
        for author in nodes:
            sent = author.sent_ids.get(request_id)
            confirmed: set[str] = set()
            for _, _, change in changes:
                # A receipt names the last entry of a batch, and covers earlier entries.
                if sent and change.id.feed == sent.feed and change.id.seq >= sent.seq:
                    confirmed.update(change.receipt.have)
            recipients = {node.name for node in nodes if node is not author}
            missing = sorted(recipients - confirmed)
            if missing:
                yield f"{author.name} got no receipt from {missing}"

    def start(self, node: SimulatedNode) -> None:
        """
        Restart a node, giving it as seeds the relays that it does not remember.

        Other nodes cannot contact a laptop that is behind NAT or has moved, so the
        laptop has to dial. Relays restart without seeds.
        """
        seeds = [
            hostname
            for hostname in self.relays
            if node.hostname not in self.relays and hostname not in node.disk.members
        ]
        self.cluster.start(node.hostname, seeds)


# --- Routers and uplinks --------------------------------------------------------------


def forget_mappings(scenario: FaultScenario) -> None:
    """Make a router forget all of its connections."""
    site = _random_site(scenario)
    scenario.allow_link_drops(_hostnames_at(scenario, site))
    scenario.cluster.forget_mappings(site)


def fail_uplink(scenario: FaultScenario) -> None:
    """Disconnect a home until the next ``heal`` action. Its LAN keeps working."""
    scenario.allow_link_drops(list(scenario.cluster.nodes), until_healed=True)
    scenario.cluster.set_uplink(_random_site(scenario), is_online=False)


def _random_site(scenario: FaultScenario) -> Site:
    return scenario.rng.choice(list(scenario.cluster.sites.values()))


def _hostnames_at(scenario: FaultScenario, site: Site | None) -> list[str]:
    nodes = scenario.cluster.nodes.values()
    return [node.hostname for node in nodes if node.site is site]


# --- Laptops --------------------------------------------------------------------------


def sleep(scenario: FaultScenario) -> None:
    """Suspend a laptop for up to 40 seconds."""
    laptop = _random_laptop(scenario)
    if laptop is not None:
        _sleep(scenario, laptop)


def move(scenario: FaultScenario) -> None:
    """
    Move a laptop to another home or to a public address.

    In half of the moves, the laptop is put to sleep first.
    """
    laptop = _random_laptop(scenario)
    if laptop is None:
        return
    cluster = scenario.cluster
    places = [None, *cluster.sites.values()]
    site = scenario.rng.choice([site for site in places if site is not laptop.site])
    if scenario.rng.random() < 0.5:
        _sleep(scenario, laptop)
    scenario.allow_link_drops([laptop.hostname])
    cluster.move(laptop.hostname, site)


def _random_laptop(scenario: FaultScenario) -> SimulatedNode | None:
    relays = _relay_hostnames(scenario)
    laptops = [
        node
        for node in scenario.cluster.running_nodes
        if node.hostname not in relays and not node.host.paused
    ]
    return scenario.rng.choice(laptops) if laptops else None


def _sleep(scenario: FaultScenario, laptop: SimulatedNode) -> None:
    cluster = scenario.cluster
    seconds = scenario.rng.choice([2.0, 12.0, 40.0])
    scenario.allow_link_drops([laptop.hostname], duration=seconds)
    cluster.sleep(laptop.hostname)
    cluster.scheduler.call_later(seconds, partial(cluster.resume, laptop.hostname))


# --- Relays ---------------------------------------------------------------------------


def fail_first_relay(scenario: FaultScenario) -> None:
    """Kill, turn off or pause the first relay. The others are never affected."""
    cluster = scenario.cluster
    relay = cluster.nodes[_relay_hostnames(scenario)[0]]
    if not relay.is_running or relay.host.paused:
        return
    fault = scenario.rng.choice(["crash", "power", "pause"])
    if fault == "crash":
        scenario.kill(relay)
    elif fault == "power":
        scenario.power_off(relay)
    else:
        scenario.pause(relay, scenario.rng.choice([3.0, 8.0, 30.0]))


def partition_relays(scenario: FaultScenario) -> None:
    """Partition one relay from the others. The homes still reach all of them."""
    scenario.allow_link_drops(list(scenario.cluster.nodes), until_healed=True)
    relays = _relay_hostnames(scenario)
    scenario.rng.shuffle(relays)
    scenario.cluster.partition(relays[:1], relays[1:])


def partition_home_from_relay(scenario: FaultScenario) -> None:
    """Make one relay unreachable from one home."""
    scenario.allow_link_drops(list(scenario.cluster.nodes), until_healed=True)
    relay = scenario.rng.choice(_relay_hostnames(scenario))
    scenario.cluster.partition([relay], _hostnames_at(scenario, _random_site(scenario)))


def _relay_hostnames(scenario: FaultScenario) -> list[str]:
    assert isinstance(scenario, NatScenario)
    return list(scenario.relays)


# --- Scripts --------------------------------------------------------------------------

NAT_SCRIPT: dict[Action, int] = {
    **BASIC_SCRIPT,
    FaultScenario.heal: 4,
    forget_mappings: 3,
    fail_uplink: 2,
    sleep: 3,
    move: 3,
    fail_first_relay: 2,
    partition_relays: 1,
    partition_home_from_relay: 1,
}
"""The default script, with the faults of hosts, disks, networks and routers."""

RELAY_SCRIPT: dict[Action, int] = {
    scenarios.say: 8,
    scenarios.restart: 4,
    fail_first_relay: 4,
    scenarios.pause_around_the_limit: 1,
    sleep: 1,
}
"""A script without partitions, which would excuse most verdicts on relayed members."""
