"""
How a node finds its cluster, and stays to be found: its seeds, and its own address.

A seed is tried for ever, its name resolved anew each time, for as long as no live
member is where it leads: so a node finds its cluster whenever that comes up, and two
halves that share a seed find each other again.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import SystemRandom
from typing import Any

from msgspec import Struct, field
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.effects import WarningCleared, WarningRaised
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.net.addresses import is_local_address
from gossipchat.node.async_utils import Signal
from gossipchat.node.settings import is_loopback
from gossipchat.types import Address, NodeName

log = Logger("gossipchat")

MIN_RETRY_DELAY, MAX_RETRY_DELAY = 0.5, 15.0
"""Seconds from one try of a seed to the next: at first, and in the end."""
REMEMBERED_PER_ATTEMPT = 3
"""How many remembered members are tried a time while nobody has answered."""
GONE = "this member is gone"
ADDRESS_CHECK_INTERVAL = 5.0
"""Seconds from one look at this machine's addresses to the next."""


class Seeds(Struct):
    """Asks for joins, and knows what has become of them."""

    reactor: IReactorTime
    resolve: Callable[[str, int], Awaitable[Sequence[Address]]]
    request_join: Callable[[Address], None]
    """``answered`` follows."""
    is_live_at: Callable[[Address], bool]
    """Whether a live member, or this node, is there."""
    warnings: dict[str, str]
    """A sentence is kept here for each seed that is not there."""
    unreached: set[str] = field(default_factory=set)
    """The seeds, but for this node itself, until it has met any other member."""
    _asked: dict[Address, Signal[str | None]] = field(default_factory=dict)
    _found: dict[str, Sequence[Address]] = field(default_factory=dict)
    _has_joined: bool = False
    _is_stopped: bool = False

    def join(self, address: Address) -> Deferred[str | None]:
        """Ask whoever is at *address* to let us join, once; why they did not."""
        if self._is_stopped:
            return succeed(GONE)
        answer = self._asked.setdefault(address, Signal()).wait()
        self.request_join(address)
        return answer

    def join_finished(self, address: Address, why_not: str | None) -> None:
        self._has_joined |= why_not is None
        for seed, addresses in self._found.items():
            if address in addresses:
                self._note(seed, why_not, addresses)
        if asked := self._asked.pop(address, None):
            asked.fire(why_not)

    async def keep_trying(self, host: str, port: int) -> None:
        """Try one seed until this is cancelled."""
        seed = str(Address(host, port))
        self.unreached.add(seed)
        for wait in self._waits():
            try:
                found = self._found[seed] = await self.resolve(host, port)
            except GossipChatError as why:
                if str(why) not in self.warnings.get(seed, ""):
                    log.warn("can't join by {a}: {why}; trying again", a=seed, why=why)
                self._note(seed, str(why), found := ())
            for address in found:
                if self.is_live_at(address):
                    self._note(seed, None, found)
                else:
                    self.join(address)
            await deferLater(self.reactor, wait)

    async def try_remembered(self, where: Sequence[Address]) -> None:
        """Try *where* members lived when this node last ran, until somebody answers."""
        waits, count = self._waits(), min(REMEMBERED_PER_ATTEMPT, len(where))
        while where and not self._has_joined:
            for address in SystemRandom().sample(where, count):
                if not self.is_live_at(address):
                    self.join(address)
            await deferLater(self.reactor, next(waits))

    def stop(self, grace: float = 0) -> Deferred[Any]:
        """Ask nobody more. Joins under way have *grace* seconds; fires after them."""
        self._is_stopped = True
        for address in [] if grace else list(self._asked):
            self.join_finished(address, GONE)
        waits = [asked.wait() for asked in self._asked.values()]
        return DeferredList(waits, consumeErrors=True).addTimeout(grace, self.reactor)

    def _note(self, seed: str, why_not: str | None, at: Sequence[Address]) -> None:
        if why_not is None or any(map(self.is_live_at, at)):
            self.warnings.pop(seed, None)
            self.unreached.discard(seed)
        else:
            why = why_not.replace(seed, "it")
            self.warnings[seed] = f"no contact with the seed {seed}: {why}"

    def _waits(self) -> Iterator[float]:
        wait = MIN_RETRY_DELAY
        while True:
            yield MAX_RETRY_DELAY if self._has_joined else wait
            wait = min(MAX_RETRY_DELAY, 2 * wait)


@dataclass(eq=False)
class AdvertisedAddress:
    """
    The address that others are told of this node.

    A node that listens on all addresses, and was not told which one others reach, has
    to guess. The way to the outside is the first guess; but members may all be on
    another network of this machine. So until one was met by that way, the address
    counts by which the first member was met.
    """

    address: Address
    is_settled: bool
    """Meeting members changes it no more."""
    route_to: Callable[[str], str | None]
    """The own address by which this machine reaches a host, if it does."""
    on_change: Callable[[Address], None]
    is_local: Callable[[str], bool] = is_local_address

    def __post_init__(self) -> None:
        self._guess, self._has_met = self.address, self.is_settled

    def before_join(self, host: str) -> None:
        """Whoever is at *host* is to be asked to let us join."""
        if not self._has_met:
            self._meet(host)

    def member_contacted(self, host: str) -> None:
        """A member is at *host*."""
        if not self.is_settled and (own := self._meet(host)):
            self._has_met = True
            self.is_settled = own == self._guess.host

    def _meet(self, host: str) -> str | None:
        """Tell others by which address we reach *host*, unless it is this machine."""
        own = self.route_to(host)
        if own is None or own == host or is_loopback(own):
            return None
        self._tell(self.address._replace(host=own))
        return own

    def _tell(self, address: Address) -> None:
        if address != self.address:
            self.address = address
            self.on_change(address)

    async def watch(self, reactor: IReactorTime, guess: Callable[[], Address]) -> None:
        """
        Make another *guess* when the address that others know is gone, as when a laptop
        comes into another network, or has started without one.

        As long as it is there it stays: a new way to the outside (a VPN) is no reason
        to move, for the others may not be there.
        """
        while True:
            await deferLater(reactor, ADDRESS_CHECK_INTERVAL)
            if self.is_local(self.address.host) and not is_loopback(self.address.host):
                continue
            with suppress(UsageError):  # no network: wait for one
                self._guess = guess()
                self._has_met = self.is_settled = False
                self._tell(self._guess)


async def watch_bound_address(
    reactor: IReactorTime, name: NodeName, bound: Address, told: Callable[..., None]
) -> None:
    """Warn while this machine lacks the one address that the node *name* listens on."""
    what = (
        f"{bound.host} is no address of this machine any more, so nobody reaches this"
        " node: start it again with another --listen; one that listens on 0.0.0.0"
        " follows such changes"
    )
    while True:
        await deferLater(reactor, ADDRESS_CHECK_INTERVAL)
        is_here = is_local_address(bound.host)
        told(
            WarningCleared(name, "listen")
            if is_here
            else WarningRaised(name, what, "listen")
        )
