"""
How a node finds its cluster, and stays to be found: its seeds, and its own address.

A seed is tried for ever, its name resolved anew each time, for as long as no live
member is where it leads: so a node finds its cluster whenever that comes up, and two
halves that share a seed find each other again.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.effects import Warned, WarningOver
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.net.addresses import is_own
from gossipchat.node.calls import Deadline
from gossipchat.node.settings import is_loopback
from gossipchat.types import Address, NodeName

log = Logger("gossipchat")

FIRST_WAIT, LONGEST_WAIT = 0.5, 15.0
"""Seconds from one try of all seeds to the next: at first, and in the end."""
REMEMBERED_AT_ONCE = 3
"""How many remembered members are tried a time while nobody has answered."""
ADDRESS_CHECK = 5.0
"""Seconds from one look at this machine's addresses to the next."""


@dataclass(eq=False)
class Seeds:
    """Asks for joins until somebody answers, and for those who did not ever after."""

    reactor: IReactorTime
    chance: Random
    seeds: Sequence[tuple[str, int]]
    """Host and port; the host may be a name."""
    remembered: Sequence[Address]
    """Where members lived when this node last ran."""
    resolve: Callable[[str, int], Awaitable[Sequence[Address]]]
    join: Callable[[Address], None]
    lives_at: Callable[[Address], bool]
    """Whether a live member, or this node, is there."""
    troubles: dict[str, str]
    """A sentence is kept here for each seed that is not there."""

    def __post_init__(self) -> None:
        self._found: dict[str, Sequence[Address]] = {}
        """The last addresses of each seed."""
        self._resolving: set[str] = set()
        """Seeds whose names are being looked up: a name service may be slow."""
        self._wait = FIRST_WAIT
        self._next = Deadline(self.reactor, self.start)
        self._stopped = False

    def start(self) -> None:
        """Try all seeds now, and again and again."""
        for host, port in self.seeds:
            Deferred.fromCoroutine(self._try(host, port))
        count = min(REMEMBERED_AT_ONCE, len(self.remembered))
        for address in self.chance.sample(self.remembered, count):
            self._ask(address)
        if self.seeds or self.remembered:
            self._next.within(self._wait)
            self._wait = min(LONGEST_WAIT, 2 * self._wait)

    def stop(self) -> None:
        self._stopped = True
        self._next.cancel()

    def joined(self, address: Address) -> None:
        """Somebody has answered: the remembered ones need no more trying."""
        self.remembered = ()
        self._wait = LONGEST_WAIT
        for seed, addresses in self._found.items():
            if address in addresses:
                self.troubles.pop(seed, None)

    def failed(self, address: Address, why: str) -> None:
        """Nobody at *address* let us join."""
        for seed, addresses in self._found.items():
            if address in addresses and not any(map(self.lives_at, addresses)):
                self.troubles[seed] = f"no contact with the seed {seed}: {why}"

    async def _try(self, host: str, port: int) -> None:
        seed = str(Address(host, port))
        if seed in self._resolving:
            return
        self._resolving.add(seed)
        try:
            addresses = self._found[seed] = await self.resolve(host, port)
        except GossipChatError as why:
            what = f"no contact with the seed {seed}: {why}"
            if self.troubles.get(seed) != what and not self._stopped:
                log.warn("can't join by {at}: {why}; trying again", at=seed, why=why)
            self.troubles[seed] = what
            return
        finally:
            self._resolving.remove(seed)
        if any(map(self.lives_at, addresses)):
            self.troubles.pop(seed, None)
        for address in addresses:
            self._ask(address)

    def _ask(self, address: Address) -> None:
        if not self._stopped and not self.lives_at(address):
            self.join(address)


@dataclass(eq=False)
class OwnAddress:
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
    moved: Callable[[Address], None]

    def __post_init__(self) -> None:
        self._guess, self._has_met = self.address, self.is_settled

    def ask(self, host: str) -> None:
        """Whoever is at *host* is to be asked to let us join."""
        if not self._has_met:
            self._meet(host)

    def met(self, host: str) -> None:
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
            self.moved(address)

    async def watch(
        self,
        reactor: IReactorTime,
        is_own: Callable[[str], bool],
        guess: Callable[[], Address],
    ) -> None:
        """
        Make another *guess* when the address that others know is gone, as when a laptop
        comes into another network, or has started without one.

        As long as it is there it stays: a new way to the outside (a VPN) is no reason
        to move, for the others may not be there.
        """
        while True:
            await deferLater(reactor, ADDRESS_CHECK)
            if is_own(self.address.host) and not is_loopback(self.address.host):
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
        await deferLater(reactor, ADDRESS_CHECK)
        if is_own(bound.host):
            told(WarningOver(name, "listen"))
        else:
            told(Warned(name, what, "listen"))
