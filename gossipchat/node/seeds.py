"""
How a node finds its cluster, and stays to be found: its seeds, and its own address.

A seed is tried for ever, its name resolved anew each time, for as long as no live
member is where it leads: so a node finds its cluster whenever that comes up, and two
halves that share a seed find each other again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater

from gossipchat.effects import Warned, WarningOver
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.node.settings import is_loopback
from gossipchat.types import Address, NodeName

FIRST_WAIT = 0.5
LONGEST_WAIT = 15.0
"""Seconds from one try of all seeds to the next: at first, and in the end."""

REMEMBERED_AT_ONCE = 3
"""How many remembered members are tried a time while nobody has answered."""

Resolve = Callable[[str, int], Awaitable[Sequence[Address]]]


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


class Seeds:
    """
    Asks for joins until somebody answers, and for those who did not ever after.

    Args:
        seeds: (host, port); the host may be a name.
        remembered: where members lived when this node last ran.
        resolve: host and port to addresses; raises GossipChatError.
        join: asks membership for a push/pull with an address.
        lives_at: whether a live member (or this node) is at an address.
        told: takes what becomes of a seed: SeedUnresolved, SeedSilent, SeedAnswered.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        chance: Random,
        seeds: Sequence[tuple[str, int]],
        remembered: Sequence[Address],
        resolve: Resolve,
        join: Callable[[Address], None],
        lives_at: Callable[[Address], bool],
        told: Callable[[SeedUnresolved | SeedSilent | SeedAnswered], None],
    ) -> None:
        self._reactor = reactor
        self._chance = chance
        self._seeds = seeds
        self._remembered = list(remembered)
        self._resolve = resolve
        self._join = join
        self._lives_at = lives_at
        self._told = told
        self._found: dict[str, Sequence[Address]] = {}
        """The last addresses of each seed."""
        self._resolving: dict[str, None] = {}
        """Seeds whose names are being looked up: a name service may be slow."""
        self._silent: dict[str, str] = {}
        """Seeds that are not there, and why."""
        self._wait = FIRST_WAIT
        self._timer: IDelayedCall | None = None
        self._stopped = False

    def start(self) -> None:
        """Try all seeds now, and again and again."""
        for host, port in self._seeds:
            Deferred.fromCoroutine(self._try(host, port))
        count = min(REMEMBERED_AT_ONCE, len(self._remembered))
        for address in self._chance.sample(self._remembered, count):
            self._ask(address)
        if self._seeds or self._remembered:
            self._timer = self._reactor.callLater(self._wait, self.start)
            self._wait = min(LONGEST_WAIT, 2 * self._wait)

    def stop(self) -> None:
        """Try no more."""
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def joined(self, address: Address) -> None:
        """Somebody has answered: the remembered ones need no more trying."""
        self._remembered.clear()
        self._wait = LONGEST_WAIT
        for seed, addresses in self._found.items():
            if address in addresses:
                self._answered(seed)

    def failed(self, address: Address, why: str) -> None:
        """Nobody at *address* let us join."""
        for seed, addresses in self._found.items():
            if address in addresses and not any(map(self._lives_at, addresses)):
                self._not_there(seed, SeedSilent(seed, why))

    async def _try(self, host: str, port: int) -> None:
        seed = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        if seed in self._resolving:
            return
        self._resolving[seed] = None
        try:
            addresses = await self._resolve(host, port)
        except GossipChatError as problem:
            self._not_there(seed, SeedUnresolved(seed, str(problem)))
            return
        finally:
            del self._resolving[seed]
        self._found[seed] = addresses
        if any(map(self._lives_at, addresses)):
            self._answered(seed)
        for address in addresses:
            self._ask(address)

    def _not_there(self, seed: str, happening: SeedUnresolved | SeedSilent) -> None:
        if not self._stopped and self._silent.get(seed) != happening.why:
            self._silent[seed] = happening.why
            self._told(happening)

    def _answered(self, seed: str) -> None:
        if self._silent.pop(seed, None) is not None:
            self._told(SeedAnswered(seed))

    def _ask(self, address: Address) -> None:
        if not self._stopped and not self._lives_at(address):
            self._join(address)


ADDRESS_CHECK = 5.0
"""Seconds from one look at this machine's addresses to the next."""


class OwnAddress:
    """
    The address that others are told of this node.

    A node that listens on all addresses, and was not told which one others reach, has
    to guess. The way to the outside is the first guess; but members may all be on
    another network of this machine. So until one was met by that way, the address
    counts by which the first member was met.

    Args:
        address: the first guess, or what is known.
        is_known: it never changes.
        route_to: the own address by which this machine reaches a host, if it does.
        moved: takes each other address that is to be told.
    """

    def __init__(
        self,
        address: Address,
        is_known: bool,
        route_to: Callable[[str], str | None],
        moved: Callable[[Address], None],
    ) -> None:
        self.address = address
        self._guess = address
        self._is_settled = is_known
        self._has_met = is_known
        self._route_to = route_to
        self._moved = moved

    def ask(self, host: str) -> None:
        """Whoever is at *host* is to be asked to let us join."""
        if not self._has_met:
            self._meet(host)

    def met(self, host: str) -> None:
        """A member is at *host*."""
        if not self._is_settled and (own := self._meet(host)):
            self._has_met = True
            self._is_settled = own == self._guess.host

    def _meet(self, host: str) -> str | None:
        """Tell others by which address we reach *host*, unless it is this machine."""
        own = self._route_to(host)
        if own is None or own == host or is_loopback(own):
            return None
        self._tell(self.address._replace(host=own))
        return own

    def _tell(self, address: Address) -> None:
        if address != self.address:
            self.address = address
            self._moved(address)

    async def watch(
        self,
        reactor: IReactorTime,
        is_own: Callable[[str], bool],
        guess: Callable[[], Address],
    ) -> None:
        """
        Tell others another address when the one they know is gone, as when a laptop
        comes into another network, or has started without one.

        As long as it is there it stays: a new way to the outside (a VPN) is no reason
        to move, for the others may not be there.

        Args:
            is_own: whether a host is an address of this machine.
            guess: the address by which it reaches the outside; raises UsageError.
        """
        while True:
            await deferLater(reactor, ADDRESS_CHECK)
            if is_own(self.address.host) and not is_loopback(self.address.host):
                continue
            with suppress(UsageError):  # no network: wait for one
                self._guess = guess()
                self._has_met = self._is_settled = False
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
