"""
A simulated network with latency, packet loss, partitions and firewalls.

The network only decides whether and when data gets from one hostname to another. The
data itself is carried by ``host`` (UDP), ``streams`` (short TCP exchanges) and
``links`` (long-lived connections).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

from simulator.scheduler import Scheduler

Route = tuple[str, str]
"""One direction between two hosts: the source and target hostnames."""


@dataclass(frozen=True, slots=True)
class NetworkConditions:
    """Latency, loss and duplication, which apply equally to every route."""

    latency: float = 0.0005
    """Base one-way delay in seconds."""
    jitter: float = 0.0005
    """Mean of an exponentially distributed extra delay, which reorders packets."""
    loss: float = 0.0
    """Probability that a packet is lost. Streams retransmit, so they only slow down."""
    duplication: float = 0.0
    """Probability that a datagram arrives twice."""
    spread: float = 0.0
    """Maximum uniform deviation from ``latency``, such as 0.001 for 2 ± 1 ms."""

    @property
    def slow_round_trip(self) -> float:
        """A round-trip time in seconds that is rarely exceeded."""
        return 2 * (self.latency + self.spread + 4 * self.jitter)

    @classmethod
    def uniform(
        cls, latency: float, spread: float, loss: float = 0.0
    ) -> NetworkConditions:
        """Create conditions with a one-way delay of ``latency ± spread`` seconds."""
        return cls(latency=latency, jitter=0.0, loss=loss, spread=spread)


class _HostLoss(NamedTuple):
    inbound: float
    outbound: float


_NO_LOSS = _HostLoss(inbound=0.0, outbound=0.0)


class Network:
    """
    The connectivity between hosts, and the faults that currently affect it.

    Attributes:
        conditions: The current latency and loss. These can be replaced at any time.
        on_partition: Called after each new partition, so that links can time out.
    """

    def __init__(
        self, scheduler: Scheduler, conditions: NetworkConditions | None = None
    ) -> None:
        self.scheduler = scheduler
        self.conditions = conditions or NetworkConditions()
        self.on_partition: Callable[[], None] = lambda: None
        self._blocked: set[Route] = set()
        self._rejected: set[Route] = set()
        self._firewalled: set[Route] = set()
        self._host_loss: dict[str, _HostLoss] = {}
        self._host_delay: dict[str, float] = {}

    # --- Injecting faults -------------------------------------------------------------

    def partition(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Silently drop all traffic between two groups of hosts."""
        self._blocked.update(_routes_between(side, other))
        self.on_partition()

    def partition_one_way(self, source: str, target: str) -> None:
        """Silently drop all traffic from one host to another, but not the reverse."""
        self._blocked.add((source, target))
        self.on_partition()

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Partition two groups of hosts with a firewall that refuses connections."""
        routes = _routes_between(side, other)
        self._blocked.update(routes)
        self._rejected.update(routes)
        self.on_partition()

    def add_stateful_firewall(self, source: str, target: str) -> None:
        """
        Drop datagrams and new connections from one host to another.

        Connections that the target opens still work in both directions.
        """
        self._firewalled.add((source, target))

    def set_packet_loss(self, hostname: str, inbound: float, outbound: float) -> None:
        """Set one host's loss probabilities, on top of the network-wide loss."""
        self._host_loss[hostname] = _HostLoss(inbound=inbound, outbound=outbound)

    def set_delay(self, hostname: str, seconds: float) -> None:
        """Add a one-way delay to all traffic to and from one host."""
        self._host_delay[hostname] = seconds

    def heal(self) -> None:
        """Remove all partitions and firewalls. Packet loss is unaffected."""
        self._blocked.clear()
        self._rejected.clear()
        self._firewalled.clear()

    # --- Checking connectivity --------------------------------------------------------

    def is_reachable(self, source: str, target: str) -> bool:
        """Return whether the route from source to target is free of partitions."""
        return (source, target) not in self._blocked

    def is_reachable_both_ways(self, first: str, second: str) -> bool:
        """Return whether both routes between two hosts are free of partitions."""
        blocked = self._blocked
        return (first, second) not in blocked and (second, first) not in blocked

    def can_connect(self, source: str, target: str) -> bool:
        """Return whether the source can open a connection to the target."""
        if (source, target) in self._firewalled:
            return False
        return self.is_reachable_both_ways(source, target)

    def rejects(self, source: str, target: str) -> bool:
        """Return whether a firewall refuses connections from source to target."""
        return (source, target) in self._rejected

    # --- Random outcomes --------------------------------------------------------------

    def delivers_packet(self, source: str, target: str) -> bool:
        """Decide at random whether a datagram or TCP SYN gets through."""
        if (source, target) in self._firewalled:
            return False
        return self.delivers_segment(source, target)

    def delivers_segment(self, source: str, target: str) -> bool:
        """
        Decide at random whether a segment of an existing connection gets through.

        Stateful firewalls do not block these segments.
        """
        if (source, target) in self._blocked:
            return False
        rng = self.scheduler.rng
        if rng.random() < self.conditions.loss:
            return False
        if not self._host_loss:
            return True
        if rng.random() < self._host_loss.get(source, _NO_LOSS).outbound:
            return False
        return rng.random() >= self._host_loss.get(target, _NO_LOSS).inbound

    def sample_delay(self, *hostnames: str) -> float:
        """Draw a random one-way delay in seconds, for traffic between some hosts."""
        conditions = self.conditions
        rng = self.scheduler.rng
        delay = conditions.latency
        if self._host_delay:
            delay += sum(self._host_delay.get(name, 0.0) for name in hostnames)
        if conditions.spread:
            delay += 2 * conditions.spread * rng.random() - conditions.spread
        if conditions.jitter:
            delay += rng.expovariate(1 / conditions.jitter)
        return delay


def _routes_between(side: Iterable[str], other: Iterable[str]) -> set[Route]:
    outbound = set(product(side, other))
    inbound = {(target, source) for source, target in outbound}
    return outbound | inbound
