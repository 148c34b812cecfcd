"""
Whom to dial: everyone in a small cluster, else the next on the ring and some others.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from msgspec import Struct

from gossipchat.effects import StartTimer
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Dial
from gossipchat.types import Address, AuthorKey
from gossipchat.wire.datagrams import DialBack, DigestTold, SendDatagram


class RedialDue(Struct, frozen=True):
    """Timer: *peer* may be dialled again, unless something newer happened."""

    peer: AuthorKey
    serial: int


class LookDue(Struct, frozen=True):
    """Timer: members and links have been gathered, choose one more."""


MAX_ASKED_BACK = 64
"""Dials under way above which nobody is dialled for having asked. Whoever has the
cluster key can make up thousands of members, at addresses of their choice, and ask for
all of them."""

Effects = list[Dial | StartTimer | SendDatagram]

UNWELCOME = ("full", "key", "self", "stalled", "bad run", "error")
"""Reasons of a CLOSE after which asking again soon is of no use."""


class Overlay:
    """
    Decides who is dialled and when; what becomes of it is told to it.

    Members are the live ones that run gossipchat, without this node. A link to somebody
    who is no member stays: it is better evidence than what is gossiped.
    """

    def __init__(
        self, me: AuthorKey, config: ReplicationConfig, chance: Random
    ) -> None:
        self._me = me
        self._config = config
        self._chance = chance
        self._members: dict[AuthorKey, Address] = {}
        self._linked: dict[AuthorKey, bool] = {}
        """Whether we dialled, for our own sake."""
        self._last_addresses: dict[AuthorKey, Address] = {}
        """Where those linked are, who are no members any more."""
        self._dialling: dict[AuthorKey, None] = {}
        self._backing_off: dict[AuthorKey, int] = {}
        """Those not to be dialled until the ``RedialDue`` with that serial comes."""
        self._waited_for: dict[AuthorKey, None] = {}
        """Those whose dial has been waited for long enough."""
        self._failures: dict[AuthorKey, int] = {}
        self._on_request: dict[AuthorKey, None] = {}
        """Those dialled because they can't dial us, until that is settled."""
        self._serial = 0
        self._gathering = False
        self.leaving = False
        """Whether nobody is dialled any more."""

    def member_up(self, peer: AuthorKey, address: Address) -> Effects:
        """*peer* lives, and whatever kept us from dialling it is forgotten."""
        if peer == self._me:
            return []
        self._members[peer] = address
        self._last_addresses.pop(peer, None)
        self._reset(peer)
        return self._gather()

    def member_down(self, peer: AuthorKey) -> Effects:
        """Stop dialling *peer*; another may have to take its place."""
        if peer in self._linked and peer in self._members:
            self._last_addresses[peer] = self._members[peer]
        self._forget(peer)
        return self.fill()

    def wanted(self, peer: AuthorKey, address: Address) -> Effects:
        """Dial *peer* now, whatever has failed, unless that is done already."""
        if self.leaving or peer == self._me:
            return []
        if peer in self._linked or peer in self._dialling:
            return []
        self._backing_off.pop(peer, None)
        self._dialling[peer] = None
        return [Dial(peer, address)]

    def renew(self, peer: AuthorKey) -> Effects:
        """
        The link to *peer* is silent: dial it beside that, member or not. After a cut
        the old link may be silent for as long again; a new one replaces it at once.
        """
        address = self._members.get(peer, self._last_addresses.get(peer))
        return [] if self.leaving or address is None else [Dial(peer, address)]

    def linked(self, peer: AuthorKey, dialled: bool) -> None:
        """There is a link to *peer*."""
        self._linked[peer] = dialled and peer not in self._on_request
        self._on_request.pop(peer, None)
        self._backing_off.pop(peer, None)
        if dialled:
            self._dialling.pop(peer, None)

    def refused(self, peer: AuthorKey) -> None:
        """The link to *peer* that we dialled opened, and we ended it at once."""
        self._dialling.pop(peer, None)

    def unlinked(self, peer: AuthorKey, reason: str | None, lasted: float) -> Effects:
        """There is none any more, after *lasted* seconds."""
        self._linked.pop(peer, None)
        self._last_addresses.pop(peer, None)
        if reason == "leaving":
            self._forget(peer)
        elif reason in UNWELCOME:
            return [*self._back_off(peer, self._config.redial_longest), *self.fill()]
        elif lasted < self._config.settled_after:
            return [*self._back_off_after_failure(peer), *self.fill()]
        else:
            self._reset(peer)
        return self.fill()

    def dial_failed(self, peer: AuthorKey) -> Effects:
        """The dial came to nothing."""
        self._dialling.pop(peer, None)
        if peer in self._linked:
            return self.fill()
        asked = self._ask_to_dial_us(peer)
        return [*asked, *self._back_off_after_failure(peer), *self.fill()]

    def dial_back(self, peer: AuthorKey) -> Effects:
        """
        *peer* can't dial us: dial it, unless that is under way or was in vain.

        What comes of it is asked of nobody again, or two that can't reach each other
        would keep each other dialling.
        """
        busy = (
            peer in self._linked or peer in self._dialling or peer in self._on_request
        )
        busy = busy or len(self._dialling) >= MAX_ASKED_BACK
        if busy or self.leaving or peer not in self._members:
            return []
        self._on_request[peer] = None
        self._backing_off.pop(peer, None)
        return [self._dial(peer)]

    def knows(self, peer: AuthorKey) -> bool:
        """Whether *peer* is a live member."""
        return peer in self._members

    def unlinked_members(self) -> list[AuthorKey]:
        """Members without a link."""
        return [peer for peer in self._members if peer not in self._linked]

    def redial_due(self, due: RedialDue) -> Effects:
        """That timer has fired."""
        if self._backing_off.get(due.peer) != due.serial:
            return []
        del self._backing_off[due.peer]
        self._on_request.pop(due.peer, None)
        return self.fill()

    def look_due(self) -> Effects:
        """That timer has fired."""
        self._gathering = False
        return self.fill()

    def has_room_for(self, peer: AuthorKey, inbound: int, unheard: int = 0) -> bool:
        """
        Whether one more link that others dialled, besides *inbound*, is taken.

        *unheard*: how many of these lead to members that have never said anything here,
        if *peer* is such a one: they get the places of a small cluster, however many
        they are.
        """
        if self._is_mesh() and peer in self._members:
            return True
        places = self._config.inbound_for(len(self._members) + 1)
        return inbound < places and unheard < self._config.inbound_for(1)

    def spare(self) -> AuthorKey | None:
        """
        A peer whose link may go, since members that came and went left us too many.

        Only links that we dialled: of others we don't know what they are for.
        """
        target = self._config.links_for(len(self._members) + 1)
        surplus = len(self._linked) - target - self._config.spare_links
        if self._is_mesh() or surplus <= 0:
            return None
        successor = self._successor()
        own = [peer for peer, dialled in self._linked.items() if dialled]
        return self._chance.choice(
            [peer for peer in own if peer != successor] or [None]
        )

    def fill(self) -> Effects:
        """Dial whom the overlay lacks."""
        if self.leaving or not self._members:
            return []
        if self._is_mesh():
            return self._fill_mesh()
        successor = self._successor()
        effects = [self._dial(successor)] if self._is_free(successor) else []
        return [*effects, *self._fill_with_others()]

    def _fill_mesh(self) -> Effects:
        effects: Effects = []
        for peer in self._members:
            if not self._is_free(peer):
                continue
            if self._me < peer or peer in self._waited_for:
                effects.append(self._dial(peer))
            else:
                self._waited_for[peer] = None
                effects += self._back_off(peer, self._config.mesh_patience)
        return effects

    def _fill_with_others(self) -> Effects:
        """
        One random member at a time, so that the links which others dial count.

        While many dials fail it is rather we who are cut off: that must end first.
        """
        target = self._config.links_for(len(self._members) + 1)
        links = len({**self._linked, **self._dialling})
        if self._gathering or links >= target or len(self._backing_off) >= target:
            return []
        free = [peer for peer in self._members if self._is_free(peer)]
        if not free:
            return []
        return [self._dial(self._chance.choice(free)), *self._gather()]

    def _gather(self) -> Effects:
        if self._gathering:
            return []
        self._gathering = True
        delay = self._config.gather * self._chance.uniform(0.5, 1.5)
        return [StartTimer(LookDue(), delay)]

    def _is_mesh(self) -> bool:
        return len(self._members) + 1 <= self._config.mesh_members

    def _is_free(self, peer: AuthorKey) -> bool:
        return not (
            peer in self._linked or peer in self._dialling or peer in self._backing_off
        )

    def _successor(self) -> AuthorKey:
        """The member with the next larger key; after the largest the smallest."""
        larger = [peer for peer in self._members if peer > self._me]
        return min(larger or self._members)

    def _dial(self, peer: AuthorKey) -> Dial:
        self._dialling[peer] = None
        return Dial(peer, self._members[peer])

    def _ask_to_dial_us(self, peer: AuthorKey) -> Effects:
        """
        A link needs one direction only: let *peer* dial us, asked directly and, since
        what keeps us from dialling may stop datagrams too, through a neighbour.
        """
        if peer not in self._members or peer in self._on_request:
            return []
        back = DialBack(self._me, peer)
        asked: Effects = [SendDatagram(peer, back)]
        if self._linked:
            via = self._chance.choice(list(self._linked))
            asked.append(SendDatagram(via, back))
        return asked

    def _back_off_after_failure(self, peer: AuthorKey) -> Effects:
        failures = self._failures.get(peer, 0)
        if peer in self._members:
            self._failures[peer] = failures + 1
        wait = self._config.redial_first * 2 ** min(failures, 16)
        return self._back_off(peer, min(wait, self._config.redial_longest))

    def _back_off(self, peer: AuthorKey, wait: float) -> Effects:
        """Leave *peer* alone for about *wait* seconds."""
        if peer not in self._members:
            return []
        self._serial += 1
        self._backing_off[peer] = self._serial
        due = RedialDue(peer, self._serial)
        return [StartTimer(due, wait * self._chance.uniform(0.75, 1.25))]

    def _reset(self, peer: AuthorKey) -> None:
        self._failures.pop(peer, None)
        self._waited_for.pop(peer, None)
        self._on_request.pop(peer, None)
        self._backing_off.pop(peer, None)

    def _forget(self, peer: AuthorKey) -> None:
        self._reset(peer)
        self._members.pop(peer, None)


# --- anti-entropy: members without a link compare digests, by UDP ---------------------


IN_QUIET = 2
"""Answers in a row that differ and get who gave them a link, while little is said."""

IN_TALK = 8
"""The same while something is said all the time, for then hardly two nodes hold the
same: about two minutes. Fewer open links that nobody needs, and trees change."""


class AntiEntropyDue(Struct, frozen=True):
    """Timer: compare with somebody who is not linked."""


class AntiEntropy:
    """
    One random member without a link is told our digest at a time.

    Who holds the same says nothing. Who does not answers with its own, is told again
    next time, and gets a link when it differs once more, or a few times more while
    much is said: that may be what is on its way.
    """

    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self._asked: AuthorKey | None = None
        self._differed = 0
        """How often in a row who is asked has answered with another digest."""

    def ask(self, others: Sequence[AuthorKey], digest: bytes) -> list[SendDatagram]:
        """Tell one of *others* our digest."""
        if not (self._differed and self._asked in others):
            self._differed = 0
            self._asked = self._chance.choice(others) if others else None
        if self._asked is None:
            return []
        return [SendDatagram(self._asked, DigestTold(digest))]

    def told(
        self, sender: AuthorKey, told: DigestTold, ours: bytes, quiet: bool
    ) -> tuple[list[SendDatagram], bool]:
        """
        What to answer; and whether *sender* should get a link.

        *quiet*: hardly anything is being said.
        """
        if not told.answer:
            same = told.digest == ours
            answer = SendDatagram(sender, DigestTold(ours, answer=True))
            return ([] if same else [answer]), False
        if sender != self._asked:
            return [], False
        self._differed = self._differed + 1 if told.digest != ours else 0
        if self._differed < (IN_QUIET if quiet else IN_TALK):
            return [], False
        self._differed = 0
        return [], True
