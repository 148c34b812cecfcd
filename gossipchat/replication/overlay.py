"""
Which links there are: whom to dial, whose call to take, and when a link ends.

Everyone is dialled in a small cluster, else the next on the ring of keys and some
others. Of two links to one peer one stays, and there is a bound on what others dial. A
link to somebody who is no member stays: it is better evidence than what is gossiped.
"""

from msgspec import Struct

from gossipchat.effects import Count, LinkLost, LinkMade, Notify, StartTimer
from gossipchat.replication import pull, push
from gossipchat.replication.digests import DigestExchange
from gossipchat.replication.events import Dial, Effect, EndLink, LinkOpened
from gossipchat.replication.state import Due, Neighbor, Outbox, ReplicationState
from gossipchat.types import Address, AuthorKey
from gossipchat.wire.datagrams import DialBack, DigestDatagram, SendDatagram

MAX_DIAL_BACKS = 64
"""Dials under way above which nobody is dialled for having asked. Whoever has the
cluster key can make up thousands of members, at any addresses, and ask for all."""

HARMLESS = (None, "replaced", "silent", "spare")
"""After a CLOSE with any other reason, asking again soon is of no use."""

QUIET_PERIOD = 1.0
"""Seconds after the last new run by which that has mostly arrived everywhere."""

MISMATCHES_WHEN_QUIET, MISMATCHES_WHEN_BUSY = 2, 8
"""Digests in a row that differ and get who told them a link. While something is said
hardly two nodes hold the same: fewer would open links that nobody needs."""

SPARE_LINKS = 2
"""Links above that which it keeps, so that they don't come and go."""
MESH_DIAL_DELAY = 1.0
"""Seconds that the larger key waits to be dialled, so that no link is made twice."""
INITIAL_REDIAL_DELAY = 0.2
"""Seconds to wait after a dial failed; doubled each time."""
MAX_REDIAL_DELAY = 10.0
"""Seconds that this wait may grow to."""
STALL_TIMEOUT = 10.0
"""Seconds after which an open link that moves nothing is replaced."""


class RedialDue(Struct, frozen=True):
    """Timer: *peer* may be dialled again, unless something newer happened."""

    peer: AuthorKey
    serial: int


class Candidate(Struct):
    """A living member that may be dialled, and how that has gone lately."""

    address: Address
    failures: int = 0
    waited_for: bool = False
    """It has had its time to dial us."""
    on_request: bool = False
    """It is dialled because it can't dial us."""


class Overlay:
    """Opens and ends the links of *state*."""

    def __init__(self, state: ReplicationState) -> None:
        self._state = state
        self._config = state.config
        self._chance = state.rng
        self.members: dict[AuthorKey, Candidate] = {}
        self._linked: dict[AuthorKey, bool] = {}
        """Of the links that count for our number: whether we have sought it."""
        self._dialling: set[AuthorKey] = set()
        self._backing_off: dict[AuthorKey, int] = {}
        """Those not to be dialled until the ``RedialDue`` with that serial comes."""
        self._serial = 0
        self._leaving = False
        self._compared: AuthorKey | None = None
        self._differed = 0
        """How often in a row that one has answered with another digest."""

    # --- whom to dial -----------------------------------------------------------------

    def member_up(self, peer: AuthorKey, address: Address) -> list[Effect]:
        """*peer* lives, and whatever kept us from dialling it is forgotten."""
        if peer == self._state.local_key:
            return []
        self.members[peer] = Candidate(address)
        self._backing_off.pop(peer, None)
        return self._gather()

    def member_down(self, peer: AuthorKey) -> list[Effect]:
        """Stop dialling *peer*; another may have to take its place."""
        self._backing_off.pop(peer, None)
        if (gone := self.members.pop(peer, None)) and (near := self._link_to(peer)):
            near.last_address = gone.address
        return self.fill()

    def fill(self) -> list[Effect]:
        """Dial whom the overlay lacks."""
        if self._leaving or not self.members:
            return []
        effects: list[Effect] = []
        busy = {*self._linked, *self._dialling, *self._backing_off}
        if self._is_mesh():
            for peer in [peer for peer in self.members if peer not in busy]:
                if self._state.local_key < peer or self.members[peer].waited_for:
                    effects.append(self._dial(peer))
                else:
                    self.members[peer].waited_for = True
                    effects += self._back_off(peer, MESH_DIAL_DELAY)
            return effects
        if (successor := self._successor()) not in busy:
            effects.append(self._dial(successor))
            busy.add(successor)
        # One other at a time, so that the links which others dial count. While many
        # dials fail it is rather we who are cut off: that must end first.
        tried = max(len({*self._linked, *self._dialling}), len(self._backing_off))
        target = self._config.links_for(len(self.members) + 1)
        seeks = tried < target and Due.DIAL not in self._state.timers
        if seeks and (free := [peer for peer in self.members if peer not in busy]):
            effects += [self._dial(self._chance.choice(free)), *self._gather()]
        return effects

    def wanted(self, peer: AuthorKey, address: Address) -> list[Effect]:
        """Dial *peer* now, whatever has failed, unless that is done already."""
        if self._leaving or peer == self._state.local_key or peer in self._dialling:
            return []
        return [] if self._link_to(peer) else [self._dial(peer, address)]

    def dial_back(self, peer: AuthorKey) -> list[Effect]:
        """*peer* can't dial us: dial it, unless that is under way or was in vain."""
        member = self.members.get(peer)
        if not member or member.on_request or len(self._dialling) >= MAX_DIAL_BACKS:
            return []
        effects = self.wanted(peer, member.address)
        member.on_request = bool(effects)
        return effects

    def dial_failed(self, peer: AuthorKey) -> list[Effect]:
        """
        A link needs one direction only: let *peer* dial us, asked directly and, since
        what keeps us from dialling may stop datagrams too, through a neighbour. Not if
        it has asked us, or two that can't reach each other would never end.
        """
        self._dialling.discard(peer)
        if peer in self._linked or peer not in self.members:
            return self.fill()
        asked = [] if self.members[peer].on_request else [peer]
        if asked and self._linked:
            asked.append(self._chance.choice(list(self._linked)))
        sent = [SendDatagram(to, DialBack(self._state.local_key, peer)) for to in asked]
        return [*sent, *self._back_off(peer), *self.fill()]

    def redial_due(self, peer: AuthorKey, serial: int) -> list[Effect]:
        if self._backing_off.get(peer) != serial:
            return []
        del self._backing_off[peer]
        self.members[peer].on_request = False
        return self.fill()

    def _dial(self, peer: AuthorKey, address: Address | None = None) -> Dial:
        self._dialling.add(peer)
        self._backing_off.pop(peer, None)
        return Dial(peer, address or self.members[peer].address)

    def _back_off(self, peer: AuthorKey, wait: float | None = None) -> list[Effect]:
        """Leave *peer* alone for about *wait* seconds; None: longer each time."""
        if wait is None:
            wait = INITIAL_REDIAL_DELAY * 2 ** min(self.members[peer].failures, 16)
            wait = min(wait, MAX_REDIAL_DELAY)
            self.members[peer].failures += 1
        self._backing_off[peer] = self._serial = self._serial + 1
        wait *= self._chance.uniform(0.75, 1.25)
        return [StartTimer(RedialDue(peer, self._serial), wait)]

    def _gather(self) -> list[Effect]:
        return self._state.start_timer(Due.DIAL, self._config.dial_delay, spread=0.5)

    def _is_mesh(self) -> bool:
        return len(self.members) < self._config.full_mesh_size

    def _successor(self) -> AuthorKey:
        """The member with the next larger key; after the largest the smallest."""
        larger = [key for key in self.members if key > self._state.local_key]
        return min(larger or self.members)

    # --- links open and end -----------------------------------------------------------

    def opened(self, event: LinkOpened, now: float) -> list[Effect]:
        """It is refused, or is its peer's link from now on."""
        state, peer, has_log = self._state, event.peer, event.has_log
        outbox = Outbox(state.inventory.cache, self._config.flush_bytes)
        digests = DigestExchange(state.inventory.buckets)
        has_log &= state.has_log
        new = Neighbor(event.link, peer, event.dialed, has_log, now, outbox, digests)
        if new.dialed or has_log != state.has_log:
            self._dialling.discard(peer)
        loser, reason = self._loser(new)
        effects: list[Effect] = []
        if loser is new:
            return [EndLink(new.link, reason), Count(f"links.refused.{reason}")]
        if loser and reason == "full":
            effects = [*self.end(loser, reason, now), Count("links.refused.full")]
        elif loser:
            self._forget(loser)
            effects = [EndLink(loser.link, reason)]
        state.links[new.link] = new
        if has_log:
            state.neighbors.append(new)
            push.link_opened(state, new)
        if has_log == state.has_log:  # else it seeks links with us, we none with it
            self._backing_off.pop(peer, None)
            self._linked[peer] = new.dialed
            if peer in self.members and self.members[peer].on_request:
                self._linked[peer] = self.members[peer].on_request = False
        return [*effects, Notify(LinkMade(peer))]

    def _loser(self, new: Neighbor) -> tuple[Neighbor | None, str]:
        """The link that ends because *new* has opened, if one does, and why."""
        state, config = self._state, self._config
        if new.peer == state.local_key or self._leaving:
            return new, "self" if new.peer == state.local_key else "leaving"
        if old := self._link_to(new.peer):
            # When both sides dialled at once, the smaller key keeps the one it dialled.
            # Else the other side has lost the older one; or another process has its
            # key, and each must have its turn.
            at_once = new.since - old.since < config.min_link_lifetime
            stays = (
                new.dialed in (old.dialed, state.local_key < new.peer) or not at_once
            )
            return old if stays else new, "replaced"
        if new.dialed or (self._is_mesh() and new.peer in self.members):
            return None, ""
        # Whoever has the cluster key could take all places under names made up. So
        # those who never said anything here get the places of a small cluster; members
        # go before others, and of members who has spoken here first.
        links, heard = state.links.values(), state.inventory.authors
        calls = [one for one in links if one.has_log == new.has_log and not one.dialed]
        fits = len(calls) < config.inbound_for(len(self.members) + 1)
        if new.has_log and new.peer not in heard:
            fits &= sum(one.peer not in heard for one in calls) < config.inbound_for(1)
        if fits:
            return None, ""
        places = {author: place for place, author in enumerate(heard)}

        def rank(near: Neighbor) -> tuple[bool, int]:
            return near.peer not in self.members, places.get(near.peer, len(places))

        return max([new, *calls], key=rank), "full"

    def end(self, near: Neighbor, reason: str, now: float) -> list[Effect]:
        """End a link ourselves."""
        return [EndLink(near.link, reason), *self.ended(near, reason, now)]

    def ended(self, near: Neighbor, reason: str | None, now: float) -> list[Effect]:
        """A link has ended. *reason*: of a CLOSE frame; None: it just broke."""
        peer = near.peer
        self._forget(near)
        self._linked.pop(peer, None)
        effects: list[Effect] = [Notify(LinkLost(peer, reason))]
        if reason == "leaving" or peer not in self.members:
            return effects + self.member_down(peer)
        if reason not in HARMLESS:
            effects += self._back_off(peer, MAX_REDIAL_DELAY)
        elif now - near.since < self._config.min_link_lifetime:
            effects += self._back_off(peer)
        else:
            self.members[peer] = Candidate(self.members[peer].address)
        return effects + self.fill()

    def silent(self, near: Neighbor, now: float) -> list[Effect]:
        """
        The network takes nothing from us. With full buffers the link is cut: when the
        network is back they would come beside what others were asked for by then. Else
        it stays, and its peer is dialled beside it, member or not: after a cut the old
        link may be silent for as long again, and a new one replaces it at once.
        """
        if near.busy:
            return [*self.end(near, "silent", now), Count("links.cut")]
        member = self.members.get(near.peer)
        address = member.address if member else near.last_address
        return [Dial(near.peer, address)] if address else []

    def end_stalled(self, now: float) -> list[Effect]:
        """End links over which nothing has moved for too long, though it should."""
        effects: list[Effect] = []
        for near in [one for one in self._state.neighbors if one.busy or one.requests]:
            if now - near.moved >= STALL_TIMEOUT:
                effects += [*self.end(near, "stalled", now), Count("links.stalled")]
        return effects

    def end_spare(self, now: float) -> list[Effect]:
        """
        End one link if members that came and went left us too many, while nothing is
        fetched. Only one that we sought: of others we don't know what they are for.
        """
        most = self._config.links_for(len(self.members) + 1) + SPARE_LINKS
        if self._is_mesh() or len(self._linked) <= most:
            return []
        sought = self._linked | {self._successor(): False}
        own = [self._link_to(peer) for peer in sought if sought[peer]]
        near = self._chance.choice(own or [None])
        if not near or near.outbox or any(n.requests for n in self._state.neighbors):
            return []
        return self.end(near, "spare", now)

    def leave(self, now: float) -> list[Effect]:
        """End all links, and dial and take no more."""
        self._leaving = True
        links = list(self._state.links.values())
        return [effect for near in links for effect in self.end(near, "leaving", now)]

    def _link_to(self, peer: AuthorKey) -> Neighbor | None:
        links = self._state.links.values()
        return next((near for near in links if near.peer == peer), None)

    def _forget(self, near: Neighbor) -> None:
        """What *near* was asked for, or brought by itself, others shall bring."""
        del self._state.links[near.link]
        if near.has_log:
            self._state.neighbors.remove(near)
            push.link_ended(self._state, near)
            pull.ask_again(self._state)

    # --- anti-entropy: members without a link compare digests, by UDP -----------------

    def tell_digest(self) -> list[Effect]:
        """To who differed last time, or else to any member without a link."""
        others = [peer for peer in self.members if peer not in self._linked]
        if not others or not self._state.has_log:
            return []
        if not (self._differed and self._compared and self._compared in others):
            self._compared, self._differed = self._chance.choice(others), 0
        return [
            SendDatagram(self._compared, DigestDatagram(self._state.inventory.digest()))
        ]

    def digest_told(
        self, peer: AuthorKey, told: DigestDatagram, now: float
    ) -> list[Effect]:
        """Who holds the same says nothing; who keeps differing gets a link."""
        ours = self._state.inventory.digest()
        if not told.is_response and told.digest != ours:
            return [SendDatagram(peer, DigestDatagram(ours, is_response=True))]
        if told.is_response and peer == self._compared:
            self._differed = self._differed + 1 if told.digest != ours else 0
            is_quiet = now > self._state.news_at + QUIET_PERIOD
            if self._differed >= (
                MISMATCHES_WHEN_QUIET if is_quiet else MISMATCHES_WHEN_BUSY
            ):
                self._differed = 0
                return self.dial_back(peer)
        return []
