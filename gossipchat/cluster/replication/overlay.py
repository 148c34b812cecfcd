"""
Maintain the overlay network: decide which links to open, accept and close.

In a small cluster, every member links to every other. In a larger one, a node links to
its successor on the ring of identity keys, which keeps the overlay connected, and to a
few random members, which keeps paths short.

These rules apply to the ring of all members, with or without a log. A member without a
log forwards no entries, so those with one also apply the rules among themselves. A link
counts in every ring that both of its ends belong to.

There is at most one link per peer, and the number of inbound links is limited. A link
stays open when its peer is declared dead, because a working connection is better
evidence than gossip.

The overlay consists of the members that accept connections. A relayed member is never
dialed. It dials others in the usual way, and its links have a limit of their own.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from msgspec import Struct

from gossipchat.base.backoff import backoff
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import (
    CloseLink,
    Count,
    KeepLinks,
    LinkLost,
    LinkMade,
    Notify,
    StartTimer,
)
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import ListedMember, NodeChange
from gossipchat.cluster.replication import pull, push
from gossipchat.cluster.replication.digests import DigestExchange
from gossipchat.cluster.replication.events import Dial, Effect, EndLink, LinkOpened
from gossipchat.cluster.replication.outbox import Outbox
from gossipchat.cluster.replication.ring import Ring
from gossipchat.cluster.replication.state import Neighbor, ReplicationState, TimerKey
from gossipchat.cluster.wire.datagrams import DialBack, SendDatagram

MAX_DIAL_BACKS = 64
"""Number of dials in progress at which ``DialBack`` requests are ignored. Anyone with
the cluster key could invent thousands of members and make us dial arbitrary hosts."""

RETRYABLE_REASONS = (None, "replaced", "silent", "spare")
"""Reasons for closing a link after which the peer can be redialed without a long wait.
None stands for a connection that broke."""

SPARE_LINKS = 2
"""Number of links tolerated above the target, so that links do not open and close
repeatedly."""

MESH_DIAL_DELAY = 1.0
"""Seconds for which the member with the larger key waits for the other to dial first in
a full mesh. This avoids opening each link twice."""

INITIAL_REDIAL_DELAY = 0.2
"""Seconds to wait after a failed dial. The delay doubles with each further failure."""

MAX_REDIAL_DELAY = 10.0
"""Upper limit of the redial delay, in seconds."""

REPLACEMENT_DELAY = 15.0
"""Seconds after a link fails during which a node settles for ``min_links``. In a
partition, every node loses half of its links, and the handshakes would compete with
detecting the partition and healing it."""

MANY_MEMBER_CHANGES = 8
"""Number of members that must die or return during a ``REPLACEMENT_DELAY`` for the
delay to start again."""

DIAL_DELAY_PER_ARRIVAL = 0.06
"""Mean seconds by which each member that appears in a large group delays our dials."""

MAX_ARRIVAL_DELAY = 8.0
"""Upper limit of that mean delay, in seconds."""

REDIALING_MEMBERS = 4
"""Number of members that replace silent links while they have others that work. If a
partition is too short for a heal, their new links carry everyone's messages across."""

SILENCE_PERIOD = 1.0
"""Seconds for which a link counts as silent after a report. The reports repeat twice a
second."""

STALL_TIMEOUT = 10.0
"""Seconds without progress after which a link with pending work is closed."""


class RedialDue(Struct, frozen=True):
    """The key of the timer that ends a peer's backoff period."""

    peer: AuthorKey
    serial: int
    """Identifies the backoff period, so that the timer of an earlier one is ignored."""


class _DialAttempts(Struct):
    """The state of our recent attempts to dial a live member."""

    failures: int = 0
    waited_for: bool = False
    """Whether we have already given the member time to dial us first."""
    on_request: bool = False
    """Whether we are dialing the member because it could not connect to us."""


class Overlay:
    """
    Open and close the links of a node.

    Attributes:
        whole_ring: The ring of the live members that we may dial.
        own_ring: The ring that this node connects first. If it stores logs, that is the
            ring of the members that do so too. Otherwise it is ``whole_ring``.
    """

    def __init__(self, state: ReplicationState, *, is_team: bool = False) -> None:
        """Start with no members. The overlay updates the links in ``state``."""
        self._state = state
        self._is_team = is_team
        self._config = state.config
        self._rng = state.rng
        self._members = state.members
        self._attempts = defaultdict[AuthorKey, _DialAttempts](_DialAttempts)
        self.whole_ring = Ring(state.local_key, state.config, needs_log=False)
        self._rings = [self.whole_ring]
        if state.has_log:
            self._rings.insert(0, Ring(state.local_key, state.config, needs_log=True))
        self.own_ring = self._rings[0]
        # The peers whose links count toward our target. The value is True if we chose
        # to open the link, which means that we may also close it as a spare.
        self._linked: dict[AuthorKey, bool] = {}
        # The peers whose links routing depends on.
        self._retained_peers: frozenset[AuthorKey] = frozenset()
        self._dialing: set[AuthorKey] = set()
        # The peers that must not be dialed until the timer with this serial fires.
        self._backing_off: dict[AuthorKey, int] = {}
        self._last_serial = 0
        # How many members have died or returned since replacements were last postponed.
        # Both counts cover only ``own_ring``, so that other members never delay logs.
        self._member_changes = 0
        # How many members have joined or returned since the dial timer last fired.
        self._arrivals = 0
        self._is_leaving = False

    # --- How well this node is connected ----------------------------------------------

    def is_linking(self, ring: Ring) -> bool:
        """Return whether this node wants more links in a ring, and has yet to try."""
        if ring.is_full_mesh:
            return any(
                not (self._attempts[peer].failures or self._is_suspect(peer))
                for peer in ring
                if self._link_to(peer) is None
            )
        is_dialing = bool(self._dialing) or TimerKey.DIAL in self._state.timers
        return is_dialing and len(self._linked_in(ring)) < ring.target

    def has_had_enough_links(self, ring: Ring) -> bool:
        """Return whether this node has ever had the links that it needs in a ring."""
        if ring.had_enough_links:
            return True
        linked = self._linked_in(ring)
        if ring.is_full_mesh:
            return linked.issuperset(ring)
        return len(linked) >= min(self._config.min_links, len(ring))

    def is_down(self, neighbor: Neighbor) -> bool:
        """Return whether a neighbor was a live member, and has died or left."""
        was_live = neighbor.was_live or self._is_relayed(neighbor.peer)
        return was_live and not self.is_live(neighbor.peer)

    def _links_in(self, ring: Ring) -> Iterable[Neighbor]:
        return self._state.neighbors if ring.needs_log else self._state.links.values()

    def _linked_in(self, ring: Ring) -> set[AuthorKey]:
        """Return the peers whose links count toward the target of a ring."""
        return {each.peer for each in self._links_in(ring) if each.peer in self._linked}

    def _rings_of(self, neighbor: Neighbor) -> list[Ring]:
        """Return the rings that a link serves, starting with the smallest."""
        return self._rings if neighbor.has_log else [self.whole_ring]

    # --- Choosing members to dial -----------------------------------------------------

    def is_live(self, peer: AuthorKey) -> bool:
        """Return whether a peer is a live member, whether or not we may dial it."""
        if peer in self.whole_ring:
            return True
        return self._is_relayed(peer) and self._members.is_live(peer)

    def address_of(self, peer: AuthorKey) -> Address:
        """Return the address of a member that is in a ring."""
        return self._listed(peer).address

    def members_changed(self, nodes: Sequence[NodeChange]) -> list[Effect]:
        """Update the rings, reset the members' backoff, and dial the missing links."""
        has_lost = False
        has_gained = False
        for node in nodes:
            if not node.is_status_only:
                self._recount_link(node.key)
            member = node.member
            if member is None or not node.is_live:
                self._member_down(node.key)
                has_lost = True
            elif member.address.is_relayed:
                self._remove_member(node.key)
                has_gained = True
            else:
                self._add_member(node.key, has_log=member.has_log)
                has_gained |= member.status is Status.ALIVE
        effects = self.dial_missing_links() if has_lost else []
        return effects + self._schedule_dial() if has_gained else effects

    def handle_routing_event(
        self, event: KeepLinks | CloseLink, now: float
    ) -> list[Effect]:
        """Apply routing's request to keep certain links open or to close a link."""
        if isinstance(event, KeepLinks):
            self._retained_peers = event.peers
            return []
        neighbor = self._link_to(event.peer)
        return self.close(neighbor, event.reason, now) if neighbor else []

    def dial_missing_links(self) -> list[Effect]:
        """Dial members if this node does not have all the links that it should."""
        effects: list[Effect] = []
        for ring in self._rings:
            if self._is_leaving or not ring:
                continue
            if ring.is_full_mesh:
                effects += self._dial_full_mesh(ring)
                continue
            for successor in filter(self._is_choosable, self._successors(ring)):
                effects.append(self._dial(successor))
            effects += self._dial_random_member(ring)
        return effects

    def dial_timer_fired(self) -> list[Effect]:
        """
        Dial the missing links, or wait for a random time if a group has just appeared.

        A heal gives half of the nodes a new successor. It has opened one link across
        already, and all the other handshakes at once would hold it up.
        """
        arrivals = self._arrivals
        self._arrivals = 0
        if arrivals <= MANY_MEMBER_CHANGES or not self._linked_in(self.own_ring):
            return self.dial_missing_links()
        delay = min(arrivals * DIAL_DELAY_PER_ARRIVAL, MAX_ARRIVAL_DELAY)
        return self._state.start_timer(TimerKey.DIAL, delay, jitter=0.6)

    def replace_failed_links(self) -> list[Effect]:
        """Dial the postponed replacements, unless many members are still changing."""
        if self._member_changes >= MANY_MEMBER_CHANGES:
            return self._postpone_replacements()
        return self.dial_missing_links()

    def ensure_working_link(
        self, peer: AuthorKey, address: Address, now: float
    ) -> list[Effect]:
        """Open a link to a peer that has just responded, or replace a silent one."""
        neighbor = self._link_to(peer)
        if neighbor is not None and _is_silent(neighbor, now):
            return [Dial(peer=peer, address=address)]
        return self.ensure_link(peer, address)

    def ensure_link(self, peer: AuthorKey, address: Address) -> list[Effect]:
        """Dial a peer regardless of backoff, unless it is linked or being dialed."""
        if self._is_leaving or peer == self._state.local_key:
            return []
        if peer in self._dialing or self._link_to(peer):
            return []
        return [self._dial(peer, address)]

    def compare_with(self, peer: AuthorKey) -> list[Effect]:
        """Exchange digests with a member, first opening a link to it if necessary."""
        neighbor = self._link_to(peer)
        if neighbor is None and self._is_relayed(peer):
            request = DialBack(requester=self._state.local_key, target=peer)
            return [SendDatagram(to=peer, datagram=request)]
        if neighbor is None:
            return self._dial_on_request(peer)
        if neighbor.has_log:
            neighbor.digests.force_next = True
            neighbor.digests.tick()
        return []

    def dial_failed(self, peer: AuthorKey) -> list[Effect]:
        """Back off after a failed dial, and ask the peer to dial us instead."""
        self._dialing.discard(peer)
        if peer in self._linked or peer not in self.whole_ring:
            return self.dial_missing_links()
        return [
            *self._request_dial_back(peer),
            *self._back_off_after_failure(peer),
            *self.dial_missing_links(),
        ]

    def receive_dial_back(self, sender: AuthorKey, request: DialBack) -> list[Effect]:
        """Handle a ``DialBack`` request, or relay it if it is for another node."""
        if request.target == self._state.local_key:
            return self._dial_on_request(request.requester)
        # Relay only what comes directly from the requester, so that nothing can loop.
        if request.requester == sender:
            return [SendDatagram(to=request.target, datagram=request)]
        return []

    def end_backoff(self, peer: AuthorKey, serial: int) -> list[Effect]:
        """Allow a peer to be dialed again, unless the timer is stale."""
        if self._backing_off.get(peer) != serial:
            return []
        del self._backing_off[peer]
        self._attempts[peer].on_request = False
        return self.dial_missing_links()

    def _listed(self, peer: AuthorKey) -> ListedMember:
        member = self._members.with_key(peer)
        if member is None:
            raise KeyError(peer)
        return member

    def _is_relayed(self, peer: AuthorKey) -> bool:
        """Return whether a member is relayed. A dead one keeps its place for a link."""
        member = self._members.with_key(peer)
        return member is not None and member.address.is_relayed

    def _is_suspect(self, peer: AuthorKey) -> bool:
        """Return whether a member may keep its link, but is not chosen for one."""
        return self._listed(peer).status is Status.SUSPECT

    def _recount_link(self, peer: AuthorKey) -> None:
        """Count the link to a member toward our target, unless it is relayed."""
        if self._is_relayed(peer):
            self._linked.pop(peer, None)
        elif self._link_to(peer) is not None:
            self._linked.setdefault(peer, False)

    def _add_member(self, peer: AuthorKey, *, has_log: bool) -> None:
        was_in_own_ring = peer in self.own_ring
        for ring in self._rings:
            if has_log or not ring.needs_log:
                ring.add(peer)
            else:
                ring.discard(peer)
        if not was_in_own_ring and peer in self.own_ring:
            self._arrivals += 1
            self._member_changes += 1
        self._attempts.pop(peer, None)
        self._backing_off.pop(peer, None)

    def _member_down(self, peer: AuthorKey) -> None:
        """Stop dialing a member that has died, or has said that it is leaving."""
        neighbor = self._link_to(peer)
        if neighbor is not None and peer in self.whole_ring:
            neighbor.was_live = True
        self._remove_member(peer)

    def _remove_member(self, peer: AuthorKey) -> None:
        if peer in self.own_ring:
            self._member_changes += 1
        for ring in self._rings:
            ring.discard(peer)
        self._attempts.pop(peer, None)
        self._backing_off.pop(peer, None)

    def _is_idle(self, peer: AuthorKey) -> bool:
        """Return whether a member has no link, no dial and no backoff in progress."""
        return not (
            peer in self._linked or peer in self._dialing or peer in self._backing_off
        )

    def _is_choosable(self, peer: AuthorKey) -> bool:
        return self._is_idle(peer) and not self._is_suspect(peer)

    def _has_detour(self, peer: AuthorKey) -> bool:
        member = self._members.with_key(peer)
        return member is not None and member.helper is not None

    def _successors(self, ring: Ring) -> list[AuthorKey]:
        """
        Return our successor, and if it is behind a detour, the next member that is not.

        Each side of a partial partition thus forms a ring of its own, and a member that
        reaches both sides is part of both rings.
        """
        successors: list[AuthorKey] = []
        for peer in ring.successors():
            is_direct = not self._has_detour(peer)
            if is_direct or not successors:
                successors.append(peer)
            if is_direct:
                break
        return successors

    def _depends_on(self, neighbor: Neighbor) -> bool:
        """Return whether a link may be the only one across a partial partition."""
        ring = self._rings_of(neighbor)[0]
        return bool(self._members.detoured) and neighbor.peer in self._successors(ring)

    def _dial_full_mesh(self, ring: Ring) -> list[Effect]:
        effects: list[Effect] = []
        for peer in filter(self._is_idle, ring):
            attempts = self._attempts[peer]
            if self._state.local_key < peer or attempts.waited_for:
                effects.append(self._dial(peer))
            else:
                attempts.waited_for = True
                effects += self._back_off(peer, MESH_DIAL_DELAY)
        return effects

    def _dial_random_member(self, ring: Ring) -> list[Effect]:
        """
        Dial a random member if this node has fewer links in a ring than its target.

        Members are dialed one at a time, so that inbound links that open in the
        meantime count toward the target.
        """
        is_postponed = TimerKey.REPLACE_LINKS in self._state.timers
        wanted = self._config.min_links if is_postponed else ring.target
        # A dial to a peer that is not a live member may yet succeed, so it counts.
        dialing = {
            peer
            for peer in self._dialing
            if peer in ring or peer not in self.whole_ring
        }
        if len(self._linked_in(ring) | dialing) >= wanted:
            return []
        # If this many dials have failed, we are probably the one that is partitioned.
        failed = sum(peer in ring for peer in self._backing_off)
        if failed >= ring.target or TimerKey.DIAL in self._state.timers:
            return []
        chosen = ring.choose(self._rng, self._is_choosable)
        if chosen is None:
            return []
        return [self._dial(chosen), *self._schedule_dial()]

    def _request_dial_back(self, peer: AuthorKey) -> list[Effect]:
        # If we were dialing at the peer's request, both directions have failed. Asking
        # it in return would start an endless loop.
        if self._attempts[peer].on_request:
            return []
        recipients = [peer]
        if self._linked:
            # Whatever blocks our connection may block our datagrams too, so also send
            # the request through a neighbor.
            recipients.append(self._rng.choice(list(self._linked)))
        request = DialBack(requester=self._state.local_key, target=peer)
        return [SendDatagram(to=to, datagram=request) for to in recipients]

    def _dial_on_request(self, peer: AuthorKey) -> list[Effect]:
        """
        Dial a member in response to a dial-back request, or to fetch its entries.

        Each member is dialed in this way at most once per backoff period.
        """
        if peer not in self.whole_ring or len(self._dialing) >= MAX_DIAL_BACKS:
            return []
        attempts = self._attempts[peer]
        if attempts.on_request:
            return []
        effects = self.ensure_link(peer, self.address_of(peer))
        attempts.on_request = bool(effects)
        return effects

    def _dial(self, peer: AuthorKey, address: Address | None = None) -> Dial:
        self._dialing.add(peer)
        self._backing_off.pop(peer, None)
        return Dial(peer=peer, address=address or self.address_of(peer))

    def _back_off_after_failure(self, peer: AuthorKey) -> list[Effect]:
        attempts = self._attempts[peer]
        delay = backoff(attempts.failures, INITIAL_REDIAL_DELAY, MAX_REDIAL_DELAY)
        attempts.failures += 1
        return self._back_off(peer, delay)

    def _back_off(self, peer: AuthorKey, delay: float) -> list[Effect]:
        self._last_serial += 1
        self._backing_off[peer] = self._last_serial
        key = RedialDue(peer=peer, serial=self._last_serial)
        return [StartTimer(key=key, delay=delay * self._rng.uniform(0.75, 1.25))]

    def _schedule_dial(self) -> list[Effect]:
        return self._state.start_timer(
            TimerKey.DIAL, self._config.dial_delay, jitter=0.5
        )

    # --- Accepting links --------------------------------------------------------------

    def link_opened(self, event: LinkOpened, now: float) -> list[Effect]:
        """Accept or refuse a new link. Accepting it may close an existing one."""
        state = self._state
        new = Neighbor(
            link=event.link,
            peer=event.peer,
            dialed=event.dialed,
            has_log=event.has_log and state.has_log,
            opened_at=now,
            peer_opened_after=min(now, event.hello_sent_at),
            outbox=Outbox(state.inventory.cache, self._config.flush_bytes),
            digests=DigestExchange(state.inventory.buckets),
        )
        if new.dialed or self._is_relayed(new.peer):
            self._dialing.discard(new.peer)

        loser, reason = self._choose_link_to_close(new)
        if loser is new:
            return [EndLink(new.link, reason), Count(f"links.refused.{reason}")]
        effects: list[Effect] = []
        if loser is not None and reason == "full":
            effects = [*self.close(loser, reason, now), Count("links.refused.full")]
        elif loser is not None:
            # The peer stays linked, so this is not reported as a lost link.
            self._remove_link(loser)
            effects = [EndLink(loser.link, reason)]
        self._add_link(new)
        return [*effects, Notify(LinkMade(new.peer))]

    @property
    def _inbound_limit(self) -> int:
        """
        The number of inbound links that replicate logs, and also of those that do not.

        They are counted apart, so that members without logs cannot crowd out the rest.
        """
        return self._config.inbound_for(len(self.whole_ring) + 1)

    def _choose_link_to_close(self, new: Neighbor) -> tuple[Neighbor | None, str]:
        """
        Decide whether a new link requires closing a link, which may be the new one.

        Return the link to close, or None, together with the reason.
        """
        if new.peer == self._state.local_key:
            return new, "self"
        if self._is_leaving:
            return new, "leaving"
        existing = self._link_to(new.peer)
        if existing is not None:
            return self._choose_duplicate_to_close(existing, new), "replaced"
        is_in_mesh = any(ring.is_full_mesh and new.peer in ring for ring in self._rings)
        if new.dialed or is_in_mesh:
            return None, ""

        is_relayed = self._is_relayed(new.peer)
        inbound = [
            neighbor
            for neighbor in self._state.links.values()
            if not neighbor.dialed and self._is_relayed(neighbor.peer) == is_relayed
        ]
        # In a team, a device cannot join until a link has brought it the cluster key.
        # ``close_excess_link`` enforces the usual limit afterward.
        if is_relayed or self._is_team:
            limit = self._config.max_relay_links
        else:
            inbound = [other for other in inbound if other.has_log == new.has_log]
            limit = self._inbound_limit
        if len(inbound) < limit:
            return None, ""
        # Links to dead members stay open, but must not keep a live member out.
        not_live = (each for each in (new, *inbound) if not self.is_live(each.peer))
        return next(not_live, new), "full"

    def _choose_duplicate_to_close(self, old: Neighbor, new: Neighbor) -> Neighbor:
        """
        Choose between two links to the same peer, so that both sides agree.

        If both sides dialed at about the same time, the link dialed by the node with
        the smaller key wins. Otherwise the new link wins: the peer has probably lost
        the old one, or a second process is using its key and needs a chance to
        replicate.
        """
        is_simultaneous = (
            new.dialed != old.dialed
            and new.opened_at - old.opened_at < self._config.min_link_lifetime
        )
        we_have_smaller_key = self._state.local_key < new.peer
        if is_simultaneous and old.dialed == we_have_smaller_key:
            return new
        return old

    def _add_link(self, neighbor: Neighbor) -> None:
        state = self._state
        peer = neighbor.peer
        state.links[neighbor.link] = neighbor
        if neighbor.has_log:
            state.neighbors.append(neighbor)
            push.link_opened(state, neighbor)
        if not self._is_relayed(peer):
            self._backing_off.pop(peer, None)
            self._linked[peer] = neighbor.dialed
            attempts = self._attempts.get(peer)
            if attempts is not None and attempts.on_request:
                attempts.on_request = False
                self._linked[peer] = False
            for ring in self._rings_of(neighbor):
                # A link can open before this node has learned of any member.
                ring.had_enough_links |= bool(ring) and self.has_had_enough_links(ring)

    # --- Closing links ----------------------------------------------------------------

    def close(self, neighbor: Neighbor, reason: str, now: float) -> list[Effect]:
        """Close a link, sending the reason to the peer."""
        return [EndLink(neighbor.link, reason), *self.link_ended(neighbor, reason, now)]

    def link_ended(
        self,
        neighbor: Neighbor,
        reason: str | None,
        now: float,
        *,
        has_hung_up: bool = False,
    ) -> list[Effect]:
        """Clean up after a link has closed, and decide when to dial the peer again."""
        peer = neighbor.peer
        self._remove_link(neighbor)
        self._state.remember_offers(neighbor, now)
        self._linked.pop(peer, None)
        lost = LinkLost(peer=peer, reason=reason, has_hung_up=has_hung_up)
        effects: list[Effect] = [Notify(lost)]
        if reason in (None, "silent") and not self._rings_of(neighbor)[0].is_full_mesh:
            effects += self._postpone_replacements()
        if reason == "leaving" or peer not in self.whole_ring:
            self._member_down(peer)
            return effects + self.dial_missing_links()

        if reason == "full" and self._depends_on(neighbor):
            # The links that a member dials do not count toward its limit.
            effects += self._request_dial_back(peer)
        if reason not in RETRYABLE_REASONS:
            effects += self._back_off(peer, MAX_REDIAL_DELAY)
        elif now - neighbor.opened_at < self._config.min_link_lifetime:
            effects += self._back_off_after_failure(peer)
        else:
            # The link worked for a while, so forget any earlier failures.
            self._attempts.pop(peer, None)
        return effects + self.dial_missing_links()

    def link_silent(self, neighbor: Neighbor, now: float) -> list[Effect]:
        """
        Handle a link whose data is not being acknowledged, as in a partition.

        If the send buffer is full, the link is closed. Its data would otherwise arrive
        after the partition, duplicating what the peer has requested from other nodes.

        Otherwise the link stays open, and we may dial a second one. TCP's backoff can
        keep the old link silent long after the partition ends, whereas a new connection
        works immediately and replaces it.

        Beyond a full mesh, few links are redialed. One link across is enough, whereas
        redialing all of them would cost every node several handshakes just when it has
        to apply the heal. A silent link to a member that is dead or behind a detour is
        closed, and replaced later.
        """
        neighbor.silent_at = now
        ring = self._rings_of(neighbor)[0]
        is_cut = not self.is_live(neighbor.peer) or self._has_detour(neighbor.peer)
        is_useless = is_cut and not ring.is_full_mesh
        if neighbor.busy or is_useless:
            return [*self.close(neighbor, "silent", now), Count("links.aborted")]
        if not ring.is_full_mesh and not self._should_redial(neighbor, ring, now):
            return []
        member = self._members.with_key(neighbor.peer)
        was_dialable = neighbor.was_live or neighbor.peer in self.whole_ring
        if member is None or member.address.is_relayed or not was_dialable:
            return []
        return [Dial(peer=neighbor.peer, address=member.address)]

    def _postpone_replacements(self) -> list[Effect]:
        if TimerKey.REPLACE_LINKS not in self._state.timers:
            self._member_changes = 0
        return self._state.start_timer(
            TimerKey.REPLACE_LINKS, REPLACEMENT_DELAY, jitter=0.25
        )

    def _should_redial(self, neighbor: Neighbor, ring: Ring, now: float) -> bool:
        """Return whether a silent link is in use, and no other can stand in for it."""
        if neighbor.peer in self._retained_peers:
            return True
        if now - neighbor.last_used_at >= STALL_TIMEOUT:
            return False
        is_cut_off = all(_is_silent(each, now) for each in self._links_in(ring))
        return is_cut_off or ring.rank < REDIALING_MEMBERS

    def enforce_limit(self, neighbor: Neighbor, now: float) -> list[Effect]:
        """Trim a link's state, and close the largest links if memory is short."""
        if neighbor.link not in self._state.links:
            return []
        # All links share one limit, because an attacker can open many links by
        # inventing members.
        share = self._state.config.max_link_ranges // len(self._state.links)
        neighbor.enforce_limit(max(1, share), self._state.inventory)

        memory = self._state.link_memory
        memory.charge(neighbor.link, neighbor.footprint)
        effects: list[Effect] = []
        for link in memory.evict_largest():
            effects += self.close(self._state.links[link], "overloaded", now)
        return effects

    def close_stalled_links(self, now: float) -> list[Effect]:
        """Close links that have pending work but have stopped making progress."""
        effects: list[Effect] = []
        for neighbor in list(self._state.links.values()):
            has_pending_work = neighbor.busy or neighbor.requests
            if has_pending_work and now - neighbor.last_active_at >= STALL_TIMEOUT:
                effects += self.close(neighbor, "stalled", now)
                effects.append(Count("links.stalled"))
        return effects

    def close_spare_link(self, now: float) -> list[Effect]:
        """
        Close one link if membership changes have left us with too many.

        Only links that this node chose to open are considered, because peers may depend
        on the others. The links to our successors on the rings stay open, and no link
        is closed during a backfill.
        """
        candidates = [
            neighbor
            for neighbor in self._state.links.values()
            if self._linked.get(neighbor.peer)
            and neighbor.peer not in self._retained_peers
            and all(
                self._can_spare(neighbor, ring) for ring in self._rings_of(neighbor)
            )
        ]
        if not candidates:
            return []
        spare = self._rng.choice(candidates)
        is_fetching = any(neighbor.requests for neighbor in self._state.neighbors)
        if spare.busy or spare.outbox or is_fetching:
            return []
        return self.close(spare, "spare", now)

    def _can_spare(self, neighbor: Neighbor, ring: Ring) -> bool:
        if ring.is_full_mesh or neighbor.peer in self._successors(ring):
            return False
        return len(self._linked_in(ring)) > ring.target + SPARE_LINKS

    def close_excess_link(self, now: float) -> list[Effect]:
        """
        In a team, close one inbound link if this node has too many.

        The newest link that has reached its minimum lifetime is closed.
        """
        if not self._is_team:
            return []
        inbound = [
            neighbor
            for neighbor in self._state.links.values()
            if not neighbor.dialed
            and neighbor.peer in self._linked
            and neighbor.peer not in self._retained_peers
            and now - neighbor.opened_at >= self._config.min_link_lifetime
        ]
        for has_log in (True, False):
            alike = [neighbor for neighbor in inbound if neighbor.has_log == has_log]
            if len(alike) > self._inbound_limit:
                return self.close(alike[-1], "full", now)
        return []

    def leave(self, now: float) -> list[Effect]:
        """Close all links, and stop dialing and accepting new ones."""
        self._is_leaving = True
        effects: list[Effect] = []
        for neighbor in list(self._state.links.values()):
            effects += self.close(neighbor, "leaving", now)
        return effects

    def _link_to(self, peer: AuthorKey) -> Neighbor | None:
        for neighbor in self._state.links.values():
            if neighbor.peer == peer:
                return neighbor
        return None

    def _remove_link(self, neighbor: Neighbor) -> None:
        """Remove a link, and let the other neighbors take over its work."""
        del self._state.links[neighbor.link]
        self._state.link_memory.release(neighbor.link)
        if neighbor.has_log:
            self._state.neighbors.remove(neighbor)
            push.link_ended(self._state, neighbor)
            pull.recheck_offers(self._state)


def _is_silent(neighbor: Neighbor, now: float) -> bool:
    return now - neighbor.silent_at < SILENCE_PERIOD
