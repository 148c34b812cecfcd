"""The joins of a simulated node, on the schedule of ``gossipchat.member.seeds``."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Protocol

from gossipchat.base.types import Address, NodeName
from gossipchat.gossip.membership.events import JoinClusterRequest, Joined, JoinFailed
from gossipchat.gossip.wire.memberlist import NO_NAME
from gossipchat.member.net.config import NetConfig
from gossipchat.member.net.newcomers import CONNECTION_SHARE
from gossipchat.member.peer import Event, Peer
from gossipchat.member.seeds import (
    MAX_RETRY_DELAY,
    MAX_RETRY_DELAY_WHEN_ALONE,
    MIN_RETRY_DELAY,
    REMEMBERED_PER_ATTEMPT,
    RETRY_JITTER,
)
from testbed.simulator.disk import SimulatedDisk
from testbed.simulator.host import Host

MAX_NEWCOMERS = int(CONNECTION_SHARE * NetConfig().max_unauthenticated_connections)
"""Number of requests to join that a node takes at a time. It refuses any others."""

SERVING_TIME = 0.1
"""Seconds for which each of those requests counts. This is an estimate, and does not
delay the response."""


class _Node(Protocol):
    name: NodeName
    address: Address
    host: Host
    disk: SimulatedDisk

    @property
    def running_peer(self) -> Peer: ...

    def handle(self, event: Event) -> None: ...


class SimulatedJoins:
    """
    The joins of one process.

    A seed is tried whenever no live member has its address. The members of earlier runs
    are tried a few at a time, until a join succeeds.
    """

    def __init__(self, node: _Node, random_seed: int) -> None:
        self._node = node
        self._scheduler = node.host.network.scheduler
        self._has_joined = False
        self._started_at: dict[Address, float] = {}
        """When each join that is still in progress began."""
        self._admitted_at: deque[float] = deque(maxlen=MAX_NEWCOMERS)
        process = f"{random_seed}/{node.host.name}/{node.host.generation}"
        self._rng = Random(f"{process}/joins")

    def start(self, seeds: Sequence[Address]) -> None:
        """Start trying the seeds, and the members on the node's disk."""
        for seed in seeds:
            self._try_seed(seed, self._retry_delays(), is_first=True)
        names: dict[Address, NodeName] = {}
        for member in self._node.disk.stored_members():
            if member.name != self._node.name and not member.address.is_relayed:
                expected = NO_NAME if member.address in seeds else member.name
                names.setdefault(member.address, expected)
        self._try_remembered(deque(names.items()), len(names), self._retry_delays())

    def assume_joined(self, seed: Address) -> None:
        """Continue as if the node had joined through a seed at some earlier time."""
        self._has_joined = True
        delay = self._scheduler.rng.uniform(0, MAX_RETRY_DELAY)
        retry = partial(self._try_seed, seed, self._retry_delays())
        self._node.host.call_later(delay, retry)

    def join_finished(self, result: Joined | JoinFailed) -> None:
        """Record the result of a join."""
        self._started_at.pop(result.address, None)
        self._has_joined |= isinstance(result, Joined)

    def admit_newcomer(self) -> bool:
        """Return whether there is room for another node's request to join."""
        now = self._scheduler.now
        recent = self._admitted_at
        if len(recent) == MAX_NEWCOMERS and now < recent[0] + SERVING_TIME:
            return False
        recent.append(now)
        return True

    def _try_seed(
        self, seed: Address, delays: Iterator[float], *, is_first: bool = False
    ) -> None:
        is_our_turn = self._node.running_peer.membership.is_our_turn_to_retry
        if not self._is_live_at(seed) and (is_first or is_our_turn(seed)):
            self._join(seed, NO_NAME)
        self._node.host.call_later(next(delays), partial(self._try_seed, seed, delays))

    def _try_remembered(
        self,
        members: deque[tuple[Address, NodeName]],
        untried: int,
        delays: Iterator[float],
    ) -> None:
        if self._has_joined or not members:
            return
        for _ in range(min(REMEMBERED_PER_ATTEMPT, len(members))):
            address, expected = members[0]
            members.rotate(-1)
            untried -= 1
            if not self._is_live_at(address):
                self._join(address, expected)
        delay = MIN_RETRY_DELAY if untried > 0 else next(delays)
        retry = partial(self._try_remembered, members, untried, delays)
        self._node.host.call_later(delay, retry)

    def _join(self, address: Address, expected: NodeName) -> None:
        now = self._scheduler.now
        started_at = self._started_at.get(address)
        if started_at is None or now - started_at >= MAX_RETRY_DELAY:
            self._started_at[address] = now
            self._node.handle(JoinClusterRequest(address, expected=expected))

    def _is_live_at(self, address: Address) -> bool:
        node = self._node
        peer = node.running_peer
        if address == node.address or peer.membership.has_live_member_at(address):
            return True
        if not peer.membership.state.local.address.is_relayed:
            return False
        return peer.routing.has_live_member_at(address, self._scheduler.now)

    def _retry_delays(self) -> Iterator[float]:
        members = self._node.running_peer.membership.state.members
        delay = MIN_RETRY_DELAY
        while True:
            is_alone = members.live_count == 1
            limit = MAX_RETRY_DELAY_WHEN_ALONE if is_alone else MAX_RETRY_DELAY
            if self._has_joined:
                yield limit
            else:
                yield min(delay, limit) * (1 - RETRY_JITTER * self._rng.random())
            delay = min(MAX_RETRY_DELAY, 2 * delay)
