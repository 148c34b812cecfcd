"""
Join the cluster through seeds, and keep the advertised address up to date.

A seed is retried for as long as no live member has its address, and its host name is
resolved again for every attempt. A node therefore finds its cluster whenever that
cluster comes up, and two sides of a partition that share a seed find each other again.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from random import Random
from typing import Any

from msgspec import Struct, field
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.base import warnings
from gossipchat.base.errors import GossipChatError, UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import without_repeated_address
from gossipchat.cluster.effects import WarningCleared, WarningRaised
from gossipchat.cluster.member.async_utils import Signal
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.join_schedule import (
    REMEMBERED_PER_ATTEMPT,
    JoinAttempt,
    remembered_rounds,
    retry_delays,
)
from gossipchat.cluster.member.net.addresses import is_local_address
from gossipchat.cluster.member.net.trust import is_private
from gossipchat.cluster.membership.events import JoinClusterRequest
from gossipchat.cluster.wire.memberlist import BUSY, NO_NAME

log = Logger("gossipchat")

ADDRESS_CHECK_INTERVAL = 2.0
"""Seconds between checks that this host still has the node's address."""

FIRST_ATTEMPT_POLL_INTERVAL = 0.02
"""Seconds between checks while waiting for the result of the first join."""

STOPPED_REASON = "this member has stopped"

TIMEOUT_ADVICE = "check the address, and that no firewall blocks the port"


class _Attempt(JoinAttempt):
    """A join that is in progress, for which callers can wait."""

    result: Signal[str | None]


class Seeds(Struct):
    """Start joins, retry them, and track which seeds have not responded."""

    reactor: IReactorTime
    resolve: Callable[[str, int], Awaitable[Sequence[Address]]]
    request_join: Callable[[JoinClusterRequest], None]
    """Starts a join. The result must be reported by calling ``join_finished``."""
    is_live_at: Callable[[Address], bool]
    """Returns whether a live member, including this node, has the given address."""
    has_peers: Callable[[], bool]
    """Returns whether any other member is live."""
    is_own_address: Callable[[Address], bool] = lambda address: False
    """Returns whether a connection to an address would reach this node itself."""
    on_own_seed: Callable[[tuple[str, int]], None] = lambda seed: None
    """Called with the host and port of a seed that turns out to be this node."""
    is_our_turn: Callable[[Address], bool] = lambda address: True
    """Decides whether to retry a lost seed, which other members are retrying too."""
    is_receiving_list: Callable[[], bool] = lambda: False
    """Returns whether a member list is arriving or is being merged."""
    random: Callable[[], float] = field(default_factory=lambda: Random().random)
    unreached: set[str] = field(default_factory=set)
    """Seeds that have not responded. ``member_seen`` clears this set."""
    answered: set[str] = field(default_factory=set)
    """Seeds that have responded at some time, or that are this node."""
    busy: set[Address] = field(default_factory=set)
    """The addresses at which the latest join only came at a bad moment."""
    advice: Mapping[str, str] = field(default_factory=dict)
    """What to do if the node cannot join through a particular seed."""
    _requested: list[Address] = field(default_factory=list)
    _errors: dict[str, str] = field(default_factory=dict)
    """Describes the latest failure of each seed that is unreachable."""
    _pending: dict[Address, _Attempt] = field(default_factory=dict)
    _resolved: dict[str, Sequence[Address]] = field(default_factory=dict)
    _untried: set[str | Address] = field(default_factory=set)
    """The seeds in their first lookup, and the addresses in their first join. That
    includes its retries while the seed is busy, because a busy seed has a cluster."""
    _first_remembered: set[Address] = field(default_factory=set)
    """The remembered addresses of the first attempt that have yet to answer or fail."""
    _has_joined: bool = False
    _is_stopped: bool = False

    @property
    def is_joining(self) -> bool:
        """Whether a join is in progress."""
        return bool(self._pending)

    @property
    def is_first_attempt(self) -> bool:
        """Whether any seed has neither sent its member list nor failed yet."""
        return bool(self._untried)

    @property
    def is_rejoining(self) -> bool:
        """Whether the first attempt to reach remembered members may yet succeed."""
        return not self._has_joined and any(
            address in self._pending or self._is_retried_as_busy(address)
            for address in self._first_remembered
        )

    @property
    def includes_own_address(self) -> bool:
        """Whether this node is one of its own seeds."""
        return any(
            any(map(self.is_own_address, each)) for each in self._resolved.values()
        )

    def addresses(self) -> Iterator[Address]:
        """Iterate over the addresses of the configured and the requested seeds."""
        return chain(self._requested, *self._resolved.values())

    def is_seed(self, address: Address) -> bool:
        """Return whether a configured seed has resolved to an address."""
        return any(address in each for each in self._resolved.values())

    def is_private(self, seed: str) -> bool:
        """Return whether a configured seed has resolved to a private address."""
        return any(is_private(each.host) for each in self._resolved.get(seed, ()))

    def join(
        self, address: Address, expected: NodeName = NO_NAME
    ) -> Deferred[str | None]:
        """
        Make one attempt to join through an address, or wait for the one in progress.

        A seed is slow when many members join at once, and each repeated request would
        cost it another member list.

        Args:
            address: The address to contact.
            expected: The member that had the address, if it is only remembered. The
                join then fails if a stranger answers.

        Returns:
            A Deferred that fires with None on success, or with the reason for failure.
        """
        if self._is_stopped:
            return succeed(STOPPED_REASON)
        now = self.reactor.seconds()
        pending = self._pending.get(address)
        is_advancing = self.is_receiving_list()
        if pending and pending.serves(expected, now, is_advancing=is_advancing):
            return pending.result.wait()
        signal = Signal[str | None]() if pending is None else pending.result
        self._pending[address] = _Attempt(
            result=signal, expected=expected, started_at=now
        )
        result = signal.wait()
        self.request_join(JoinClusterRequest(address, expected=expected))
        return result

    def request(self, address: Address) -> Deferred[str | None]:
        """Call ``join``, and treat the address as a seed's until it has finished."""

        def finish(error: str | None) -> str | None:
            self._requested.remove(address)
            return error

        self._requested.append(address)
        return self.join(address).addBoth(finish)

    def join_finished(self, address: Address, error: str | None) -> None:
        """Record the result of a join. ``error`` is None if the join succeeded."""
        if error is None:
            self._has_joined = True
        for seed, addresses in self._resolved.items():
            if address in addresses:
                self._update_warning(seed, addresses, error)
        if error is not None and BUSY in error:
            self.busy.add(address)
        else:
            self.busy.discard(address)
        if not self._is_retried_as_busy(address):
            self._end_first_attempt(address)
        pending = self._pending.pop(address, None)
        if pending is not None:
            pending.result.fire(error)

    def member_seen(self, address: Address) -> None:
        """Record that another member is alive, and end the warning if it is a seed."""
        self.unreached.clear()
        if address not in self._pending:
            self._end_first_attempt(address)  # A live member is not retried.
        for seed, addresses in self._resolved.items():
            if address in addresses:
                self._update_warning(seed, addresses, error=None)

    async def keep_trying(self, host: str, port: int) -> None:
        """
        Retry joining through a seed whenever no live member has the seed's address.

        This coroutine runs until it is canceled.
        """
        seed = str(Address(host, port))
        self.unreached.add(seed)
        self._untried.add(seed)
        for delay in self._retry_delays():
            previous = self._resolved.get(seed, ())
            addresses = await self._resolve_seed(seed, host, port)
            others = self._without_own(addresses)
            if addresses and not others:
                self._update_warning(seed, addresses, error=None)
                self.on_own_seed((host, port))
            for address in others:
                if self.is_live_at(address):
                    self._update_warning(seed, addresses, error=None)
                elif self._untried & {seed, address} or self.is_our_turn(address):
                    self.join(address)
            # A busy address is not retried if the seed no longer resolves to it.
            self._untried -= set(previous) - self._pending.keys()
            if seed in self._untried:
                self._untried.remove(seed)
                self._untried.update(self._pending.keys() & others)
            await deferLater(self.reactor, delay)

    async def keep_trying_any(
        self, candidates: Callable[[], Sequence[tuple[str, int]]]
    ) -> None:
        """
        Retry joining through a changing list of hosts and ports, without any warnings.

        This coroutine runs until it is canceled.
        """
        for delay in self._retry_delays():
            for host, port in candidates():
                with suppress(GossipChatError):  # The name may resolve again later.
                    for address in self._without_own(await self.resolve(host, port)):
                        if not self.is_live_at(address):
                            self.join(address)
            await deferLater(self.reactor, delay)

    async def try_remembered(self, names: Mapping[Address, NodeName]) -> None:
        """
        Try the addresses of members from the previous run until a join succeeds.

        A node that has just started does not ping dead members, so it has no other way
        to find the few that are back after an outage.
        """
        self._first_remembered = set(islice(names, REMEMBERED_PER_ATTEMPT))
        delays = self._retry_delays()
        for addresses, next_delay in remembered_rounds(names, delays):
            if self._has_joined:
                return
            for address in addresses:
                is_seed = self.is_seed(address)
                if not self.is_live_at(address):
                    self.join(address, NO_NAME if is_seed else names[address])
            await deferLater(self.reactor, next_delay)

    async def first_attempt_errors(self, max_wait: float) -> list[str]:
        """
        Wait until the node has joined, every seed has failed, or ``max_wait`` is up.

        Returns:
            A description of the problem with each seed, or nothing if one responded.
        """
        deadline = self.reactor.seconds() + max_wait
        while self.unreached and self.reactor.seconds() < deadline:
            if not self._pending and self.unreached <= self._errors.keys():
                break
            await deferLater(self.reactor, FIRST_ATTEMPT_POLL_INTERVAL)
        return self.problems()

    def problems(self) -> list[str]:
        """Describe the problem with each seed that has not responded."""
        return [
            self._errors.get(
                seed, f"seed {seed} has not responded yet; {TIMEOUT_ADVICE}"
            )
            for seed in sorted(self.unreached)
        ]

    def warnings(self) -> Iterator[Problem]:
        """Warn if the node has not joined, or if a seed is unavailable."""
        if self.unreached:
            yield warnings.NOT_JOINED.problem("; ".join(self.problems()))
        for seed, error in self._errors.items():
            yield warnings.SEED_UNAVAILABLE.problem(error, subject=seed)

    def stop(self, grace: float = 0) -> Deferred[Any]:
        """
        Stop making new join attempts.

        Args:
            grace: Seconds to wait for joins in progress. With 0 they fail immediately.

        Returns:
            A Deferred that fires when those joins have finished or the time is up.
        """
        self._is_stopped = True
        if not grace:
            for address in list(self._pending):
                self.join_finished(address, STOPPED_REASON)
        joins = [pending.result.wait() for pending in self._pending.values()]
        return DeferredList(joins, consumeErrors=True).addTimeout(grace, self.reactor)

    def _is_retried_as_busy(self, address: Address) -> bool:
        return address in self.busy and not self.is_live_at(address)

    def _end_first_attempt(self, address: Address) -> None:
        self._untried.discard(address)
        self._first_remembered.discard(address)

    async def _resolve_seed(self, seed: str, host: str, port: int) -> Sequence[Address]:
        """
        Return a seed's addresses. If the lookup fails, warn and return no addresses.
        """
        try:
            addresses = await self.resolve(host, port)
        except GossipChatError as exc:
            error = str(exc)
            is_repeat = error in self._errors.get(seed, "")
            if not is_repeat:
                log.warn(
                    "cannot join through {seed}: {error}; retrying",
                    seed=seed,
                    error=error,
                )
            self._update_warning(seed, (), error)
            return ()
        self._resolved[seed] = addresses
        return addresses

    def _without_own(self, addresses: Sequence[Address]) -> Sequence[Address]:
        """
        Filter a seed's addresses, dropping those that would reach this node itself.
        """
        others = [address for address in addresses if not self.is_own_address(address)]
        if len(others) == len(addresses):
            return addresses
        # "localhost" also resolves to ::1, even if this node listens only on 127.0.0.1.
        return [address for address in others if not is_loopback(address.host)]

    def _update_warning(
        self, seed: str, addresses: Sequence[Address], error: str | None
    ) -> None:
        # A seed with several addresses needs to be reachable at only one of them.
        if error is None or any(self.is_live_at(address) for address in addresses):
            self._errors.pop(seed, None)
            self.unreached.discard(seed)
            self.answered.add(seed)
            return
        error = without_repeated_address(error, seed)
        if self._has_joined:
            self._errors[seed] = (
                f"seed {seed} is unavailable, but this node has already joined: {error}"
            )
        else:
            advice = f"; {self.advice[seed]}" if seed in self.advice else ""
            self._errors[seed] = f"cannot join through seed {seed}: {error}{advice}"

    def _retry_delays(self) -> Iterator[float]:
        return retry_delays(
            has_peers=lambda: self.has_peers(),
            is_settled=lambda: self._has_joined and not self._untried,
            random=self.random,
        )


@dataclass(eq=False)
class AdvertisedAddress:
    """
    The address at which other members are told to contact this node.

    A node that listens on all interfaces and has no ``--advertise`` has to guess this
    address, normally from the default route. The members may be on another network,
    though. After each contact with a member, the node therefore advertises the local
    address that routes to that member. Once that address equals the original guess, it
    counts as confirmed, and later contacts do not change it.
    """

    address: Address
    is_settled: bool
    """Whether the address is configured or confirmed, so contacts cannot change it."""
    route_to: Callable[[str], str | None]
    """Returns the local IP address that routes to a host, or None if there is none."""
    on_change: Callable[[Address], None]
    is_local: Callable[[str], bool] = is_local_address
    """Returns whether this host currently has an IP address."""

    def __post_init__(self) -> None:
        self._guess = self.address
        self._has_had_contact = self.is_settled

    def before_join(self, host: str) -> None:
        """
        Advertise the local address that routes to a seed that is about to be joined.

        This has no effect once the node has had contact with a member on another host.
        """
        if not self._has_had_contact:
            self._use_route_to(host)

    def member_contacted(self, host: str) -> None:
        """
        Advertise the local address that routes to a member that we have contacted.

        This has no effect once the advertised address has been confirmed.
        """
        if self.is_settled:
            return
        local_host = self._use_route_to(host)
        if local_host is not None:
            self._has_had_contact = True
            self.is_settled = local_host == self._guess.host

    async def watch(self, reactor: IReactorTime, guess: Callable[[], Address]) -> None:
        """
        Choose a new address whenever this host loses the advertised one.

        A host loses its address when, for example, a laptop moves to another network or
        starts offline. A new default route, such as a VPN, does not invalidate an
        address that still exists, because the members may not be on the new network.
        This coroutine runs until it is canceled.
        """
        while True:
            await deferLater(reactor, ADDRESS_CHECK_INTERVAL)
            host = self.address.host
            if self.is_local(host) and not is_loopback(host):
                continue
            with suppress(UsageError):  # The host is still offline.
                self._guess = guess()
                self._has_had_contact = False
                self.is_settled = False
                self._set_address(self._guess)

    def _use_route_to(self, host: str) -> str | None:
        """
        Advertise the local IP address that routes to a remote host, and return it.

        Returns None, and changes nothing, if the host is local or there is no route to
        it.
        """
        local_host = self.route_to(host)
        if local_host is None or local_host == host or is_loopback(local_host):
            return None
        self._set_address(Address(local_host, self.address.port))
        return local_host

    def _set_address(self, address: Address) -> None:
        if address != self.address:
            self.address = address
            self.on_change(address)


async def watch_bound_address(
    reactor: IReactorTime,
    name: NodeName,
    bound: Address,
    on_warning: Callable[[WarningRaised | WarningCleared], None],
) -> None:
    """Warn whenever this host lacks the IP address that the node is bound to."""
    message = (
        f"this host no longer has the address {bound.host}, so the node is unreachable;"
        " restart it with a different listen address, or with 0.0.0.0 to follow"
        " address changes automatically"
    )
    while True:
        await deferLater(reactor, ADDRESS_CHECK_INTERVAL)
        if is_local_address(bound.host):
            on_warning(WarningCleared(member=name, kind=warnings.NETWORK_SETUP))
        else:
            on_warning(
                WarningRaised(member=name, message=message, kind=warnings.NETWORK_SETUP)
            )
