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

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater

from gossipchat.effects import Warned, WarningOver
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.node.settings import is_loopback
from gossipchat.types import Address, NodeName

FIRST_WAIT, LONGEST_WAIT = 0.5, 15.0
"""Seconds from one try of all seeds to the next: at first, and in the end."""

REMEMBERED_AT_ONCE = 3
"""How many remembered members are tried a time while nobody has answered."""

ADDRESS_CHECK = 5.0
"""Seconds from one look at this machine's addresses to the next."""


class SeedUnresolved(Struct, frozen=True):
    """The name of *seed* leads nowhere."""

    seed: str
    why: str


class SeedSilent(Struct, frozen=True):
    """*seed* did not let us join: it is not there, or refuses us."""

    seed: str
    why: str


class SeedAnswered(Struct, frozen=True):
    """*seed*, of which one of the two was told, is a member now."""

    seed: str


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
    told: Callable[[SeedUnresolved | SeedSilent | SeedAnswered], None]

    def __post_init__(self) -> None:
        self._found: dict[str, Sequence[Address]] = {}
        """The last addresses of each seed."""
        self._resolving: set[str] = set()
        """Seeds whose names are being looked up: a name service may be slow."""
        self._silent: dict[str, str] = {}
        """Seeds that are not there, and why."""
        self._wait = FIRST_WAIT
        self._timer: IDelayedCall | None = None
        self._stopped = False

    def start(self) -> None:
        """Try all seeds now, and again and again."""
        for host, port in self.seeds:
            Deferred.fromCoroutine(self._try(host, port))
        count = min(REMEMBERED_AT_ONCE, len(self.remembered))
        for address in self.chance.sample(self.remembered, count):
            self._ask(address)
        if self.seeds or self.remembered:
            self._timer = self.reactor.callLater(self._wait, self.start)
            self._wait = min(LONGEST_WAIT, 2 * self._wait)

    def stop(self) -> None:
        """Try no more."""
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def joined(self, address: Address) -> None:
        """Somebody has answered: the remembered ones need no more trying."""
        self.remembered = ()
        self._wait = LONGEST_WAIT
        for seed, addresses in self._found.items():
            if address in addresses:
                self._answered(seed)

    def failed(self, address: Address, why: str) -> None:
        """Nobody at *address* let us join."""
        for seed, addresses in self._found.items():
            if address in addresses and not any(map(self.lives_at, addresses)):
                self._not_there(seed, SeedSilent(seed, why))

    async def _try(self, host: str, port: int) -> None:
        seed = str(Address(host, port))
        if seed in self._resolving:
            return
        self._resolving.add(seed)
        try:
            addresses = self._found[seed] = await self.resolve(host, port)
        except GossipChatError as problem:
            self._not_there(seed, SeedUnresolved(seed, str(problem)))
            return
        finally:
            self._resolving.remove(seed)
        if any(map(self.lives_at, addresses)):
            self._answered(seed)
        for address in addresses:
            self._ask(address)

    def _not_there(self, seed: str, happening: SeedUnresolved | SeedSilent) -> None:
        if not self._stopped and self._silent.get(seed) != happening.why:
            self._silent[seed] = happening.why
            self.told(happening)

    def _answered(self, seed: str) -> None:
        if self._silent.pop(seed, None) is not None:
            self.told(SeedAnswered(seed))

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
    reactor: IReactorTime,
    name: NodeName,
    bound: Address,
    is_own: Callable[[str], bool],
    told: Callable[[Warned | WarningOver], None],
) -> None:
    """Warn while this machine lacks the one address that the node *name* listens on."""
    what = (
        f"{bound.host} is no address of this machine any more, so nobody reaches this"
        " node: start it again with another --listen; one that listens on 0.0.0.0"
        " follows such changes"
    )
    is_gone = False
    while True:
        await deferLater(reactor, ADDRESS_CHECK)
        was_gone, is_gone = is_gone, not is_own(bound.host)
        if is_gone != was_gone:
            told(
                Warned(name, what, "listen") if is_gone else WarningOver(name, "listen")
            )
