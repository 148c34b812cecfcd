"""
The joins of a simulated node, which follow ``gossipchat.cluster.member.join_schedule``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Protocol

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.join_schedule import (
    MAX_RETRY_DELAY,
    JoinAttempt,
    remembered_rounds,
    retry_delays,
)
from gossipchat.cluster.member.net.config import NetConfig
from gossipchat.cluster.member.net.newcomers import CONNECTION_SHARE
from gossipchat.cluster.member.peer import Event, Peer
from gossipchat.cluster.membership.events import JoinClusterRequest, Joined, JoinFailed
from gossipchat.cluster.wire.memberlist import BUSY, NO_NAME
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
        self._pending: dict[Address, JoinAttempt] = {}
        self._untried: set[Address] = set()
        """The seeds that have neither sent their member list nor refused for good."""
        self._admitted_at: deque[float] = deque(maxlen=MAX_NEWCOMERS)
        process = f"{random_seed}/{node.host.name}/{node.host.generation}"
        self._rng = Random(f"{process}/joins")

    def start(self, seeds: Sequence[Address]) -> None:
        """Start trying the seeds, and the members on the node's disk."""
        self._untried = set(seeds)
        for seed in seeds:
            self._try_seed(seed, self._retry_delays())
        names: dict[Address, NodeName] = {}
        for member in self._node.disk.stored_members():
            if member.name != self._node.name and not member.address.is_relayed:
                expected = NO_NAME if member.address in seeds else member.name
                names.setdefault(member.address, expected)
        self._try_remembered(names, remembered_rounds(names, self._retry_delays()))

    def assume_joined(self, seed: Address) -> None:
        """Continue as if the node had joined through a seed at some earlier time."""
        self._has_joined = True
        delay = self._scheduler.rng.uniform(0, MAX_RETRY_DELAY)
        retry = partial(self._try_seed, seed, self._retry_delays())
        self._node.host.call_later(delay, retry)

    def join_finished(self, result: Joined | JoinFailed) -> None:
        """Record the result of a join."""
        self._pending.pop(result.address, None)
        if isinstance(result, Joined) or BUSY not in result.reason:
            self._untried.discard(result.address)
        self._has_joined |= isinstance(result, Joined)

    def admit_newcomer(self) -> bool:
        """Return whether there is room for another node's request to join."""
        now = self._scheduler.now
        recent = self._admitted_at
        if len(recent) == MAX_NEWCOMERS and now < recent[0] + SERVING_TIME:
            return False
        recent.append(now)
        return True

    def _try_seed(self, seed: Address, delays: Iterator[float]) -> None:
        is_our_turn = self._node.running_peer.membership.is_our_turn_to_retry
        if self._is_live_at(seed):
            self._untried.discard(seed)
        elif seed in self._untried or is_our_turn(seed):
            self._join(seed, NO_NAME)
        self._node.host.call_later(next(delays), partial(self._try_seed, seed, delays))

    def _try_remembered(
        self,
        names: dict[Address, NodeName],
        rounds: Iterator[tuple[list[Address], float]],
    ) -> None:
        if self._has_joined or not names:
            return
        addresses, delay = next(rounds)
        for address in addresses:
            if not self._is_live_at(address):
                self._join(address, names[address])
        self._node.host.call_later(delay, partial(self._try_remembered, names, rounds))

    def _join(self, address: Address, expected: NodeName) -> None:
        now = self._scheduler.now
        pending = self._pending.get(address)
        # A simulated member list arrives at once.
        if not (pending and pending.serves(expected, now, is_advancing=False)):
            self._pending[address] = JoinAttempt(expected=expected, started_at=now)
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
        return retry_delays(
            has_peers=lambda: members.live_count > 1,
            is_settled=lambda: self._has_joined and not self._untried,
            random=self._rng.random,
        )
