"""
Maintain the overlay network: decide which links to open, accept and close.

In a small cluster, every member links to every other. In a larger one, a node links to
its successor on the ring of identity keys, which keeps the overlay connected, and to a
few random members, which keeps paths short.

There is at most one link per peer, and the number of inbound links is limited. A link
stays open when its peer is declared dead, because a working connection is better
evidence than gossip.

The overlay consists of the members that accept connections. A relayed member is never
dialed. It dials others in the usual way, and its links have a limit of their own.
"""

from bisect import bisect_left, bisect_right, insort

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey, BoundedDict
from gossipchat.gossip.effects import (
    CloseLink,
    Count,
    KeepLinks,
    LinkLost,
    LinkMade,
    MemberIdentified,
    Notify,
    StartTimer,
)
from gossipchat.gossip.replication import pull, push
from gossipchat.gossip.replication.digests import DigestExchange
from gossipchat.gossip.replication.events import Dial, Effect, EndLink, LinkOpened
from gossipchat.gossip.replication.outbox import Outbox
from gossipchat.gossip.replication.state import Neighbor, ReplicationState, TimerKey
from gossipchat.gossip.wire.datagrams import DialBack, SendDatagram

MAX_DIAL_BACKS = 64
"""Number of dials in progress at which ``DialBack`` requests are ignored. Anyone with
the cluster key could invent thousands of members and make us dial arbitrary hosts."""

MAX_RELAYED_MEMBERS = 10_000
"""Number of members that are remembered as being relayed. This matches the default
limit on the number of members."""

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


class Candidate(Struct):
    """A live member that we can dial, and the state of our recent attempts."""

    address: Address
    failures: int = 0
    waited_for: bool = False
    """Whether we have already given the member time to dial us first."""
    is_suspect: bool = False
    """Whether the member is suspect. It keeps its link, but is not chosen for one."""
    on_request: bool = False
    """Whether we are dialing the member because it could not connect to us."""


class Overlay:
    """
    Open and close the links of a node.

    Attributes:
        members: The live members that we may dial.
    """

    def __init__(self, state: ReplicationState, *, is_team: bool = False) -> None:
        """Start with no members. The overlay updates the links in ``state``."""
        self._state = state
        self._is_team = is_team
        self._config = state.config
        self._rng = state.rng
        self.members: dict[AuthorKey, Candidate] = {}
        # The keys of ``members`` in ascending order.
        self._ring: list[AuthorKey] = []
        # The peers whose links count toward our target. The value is True if we chose
        # to open the link, which means that we may also close it as a spare.
        self._linked: dict[AuthorKey, bool] = {}
        # The relayed members, and whether each is live. A dead one keeps its place, so
        # that it can open a link when it returns.
        self._relayed = BoundedDict[AuthorKey, bool](MAX_RELAYED_MEMBERS)
        # The peers whose links routing depends on.
        self._retained_peers: frozenset[AuthorKey] = frozenset()
        self._dialing: set[AuthorKey] = set()
        # The peers that must not be dialed until the timer with this serial fires.
        self._backing_off: dict[AuthorKey, int] = {}
        self._last_serial = 0
        # How many members have died or returned since replacements were last postponed.
        self._member_changes = 0
        # How many members have joined or returned since the dial timer last fired.
        self._arrivals = 0
        self._is_leaving = False
        self._had_enough_links = False

    # --- How well this node is connected ----------------------------------------------

    @property
    def is_linking(self) -> bool:
        """Whether this node wants more links, and has yet to try opening them."""
        if self._is_full_mesh():
            return any(
                not (member.failures or member.is_suspect or self._link_to(peer))
                for peer, member in self.members.items()
            )
        is_dialing = bool(self._dialing) or TimerKey.DIAL in self._state.timers
        return is_dialing and len(self._linked) < self._target_link_count()

    @property
    def has_had_enough_links(self) -> bool:
        """Whether this node has had the links that it needs at some time."""
        if self._had_enough_links:
            return True
        if self._is_full_mesh():
            return self.members.keys() <= self._linked.keys()
        return len(self._linked) >= min(self._config.min_links, len(self.members))

    def is_down(self, neighbor: Neighbor) -> bool:
        """Return whether a neighbor was a live member, and has died or left."""
        was_live = neighbor.last_address is not None or neighbor.peer in self._relayed
        return was_live and not self.is_live(neighbor.peer)

    # --- Choosing members to dial -----------------------------------------------------

    def is_live(self, peer: AuthorKey) -> bool:
        """Return whether a peer is a live member, whether or not we may dial it."""
        return peer in self.members or self._relayed.get(peer, False)

    def classify(self, member: MemberIdentified) -> None:
        """Record whether a member is relayed. Call this whenever a member changes."""
        if member.address.is_relayed:
            self._relayed.put(member.key, member.reachable)
            self._linked.pop(member.key, None)
        elif self._relayed.pop(member.key, None) is not None:
            neighbor = self._link_to(member.key)
            if neighbor is not None and self._counts_toward_target(neighbor):
                self._linked[member.key] = False

    def handle_routing_event(
        self, event: KeepLinks | CloseLink, now: float
    ) -> list[Effect]:
        """Apply routing's request to keep certain links open or to close a link."""
        if isinstance(event, KeepLinks):
            self._retained_peers = event.peers
            return []
        neighbor = self._link_to(event.peer)
        return self.close(neighbor, event.reason, now) if neighbor else []

    def member_up(
        self, peer: AuthorKey, address: Address, *, is_suspect: bool = False
    ) -> list[Effect]:
        """Make a live member available for dialing, and reset its backoff."""
        if peer == self._state.local_key:
            return []
        if address.is_relayed:
            self._backing_off.pop(peer, None)
            self._remove_member(peer)
            return self._schedule_dial()
        if peer not in self.members:
            insort(self._ring, peer)
            self._arrivals += 1
            self._member_changes += 1
        self.members[peer] = Candidate(address, is_suspect=is_suspect)
        self._backing_off.pop(peer, None)
        return [] if is_suspect else self._schedule_dial()

    def member_down(self, peer: AuthorKey) -> list[Effect]:
        """Stop dialing a member, and dial a replacement if one is needed."""
        self._backing_off.pop(peer, None)
        member = self._remove_member(peer)
        if member is not None:
            neighbor = self._link_to(peer)
            if neighbor is not None:
                neighbor.last_address = member.address
        return self.dial_missing_links()

    def dial_missing_links(self) -> list[Effect]:
        """Dial members if this node does not have all the links that it should."""
        if self._is_leaving or not self.members:
            return []
        excluded = {*self._linked, *self._dialing, *self._backing_off}
        if self._is_full_mesh():
            return self._dial_full_mesh(excluded)

        effects: list[Effect] = []
        successor = self._successor()
        if successor not in excluded and not self.members[successor].is_suspect:
            effects.append(self._dial(successor))
            excluded.add(successor)
        return effects + self._dial_random_member(excluded)

    def dial_timer_fired(self) -> list[Effect]:
        """
        Dial the missing links, or wait for a random time if a group has just appeared.

        A heal gives half of the nodes a new successor. It has opened one link across
        already, and all the other handshakes at once would hold it up.
        """
        arrivals = self._arrivals
        self._arrivals = 0
        if arrivals <= MANY_MEMBER_CHANGES or not self._linked:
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
        if neighbor is None and peer in self._relayed:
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
        if peer in self._linked or peer not in self.members:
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
        self.members[peer].on_request = False
        return self.dial_missing_links()

    def _remove_member(self, peer: AuthorKey) -> Candidate | None:
        if peer in self.members:
            del self._ring[bisect_left(self._ring, peer)]
            self._member_changes += 1
        return self.members.pop(peer, None)

    def _dial_full_mesh(self, excluded: set[AuthorKey]) -> list[Effect]:
        effects: list[Effect] = []
        for peer, member in self.members.items():
            if peer in excluded:
                continue
            if self._state.local_key < peer or member.waited_for:
                effects.append(self._dial(peer))
            else:
                member.waited_for = True
                effects += self._back_off(peer, MESH_DIAL_DELAY)
        return effects

    def _dial_random_member(self, excluded: set[AuthorKey]) -> list[Effect]:
        """
        Dial a random member if this node has fewer links than its target.

        Members are dialed one at a time, so that inbound links that open in the
        meantime count toward the target.
        """
        target = self._target_link_count()
        is_postponed = TimerKey.REPLACE_LINKS in self._state.timers
        wanted = self._config.min_links if is_postponed else target
        if len({*self._linked, *self._dialing}) >= wanted:
            return []
        # If this many dials have failed, we are probably the one that is partitioned.
        if len(self._backing_off) >= target or TimerKey.DIAL in self._state.timers:
            return []
        candidates = [
            peer
            for peer, member in self.members.items()
            if peer not in excluded and not member.is_suspect
        ]
        if not candidates:
            return []
        return [self._dial(self._rng.choice(candidates)), *self._schedule_dial()]

    def _request_dial_back(self, peer: AuthorKey) -> list[Effect]:
        # If we were dialing at the peer's request, both directions have failed. Asking
        # it in return would start an endless loop.
        if self.members[peer].on_request:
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
        member = self.members.get(peer)
        if not member or member.on_request or len(self._dialing) >= MAX_DIAL_BACKS:
            return []
        effects = self.ensure_link(peer, member.address)
        member.on_request = bool(effects)
        return effects

    def _dial(self, peer: AuthorKey, address: Address | None = None) -> Dial:
        self._dialing.add(peer)
        self._backing_off.pop(peer, None)
        return Dial(peer=peer, address=address or self.members[peer].address)

    def _back_off_after_failure(self, peer: AuthorKey) -> list[Effect]:
        member = self.members[peer]
        delay = INITIAL_REDIAL_DELAY * 2 ** min(member.failures, 16)
        member.failures += 1
        return self._back_off(peer, min(delay, MAX_REDIAL_DELAY))

    def _back_off(self, peer: AuthorKey, delay: float) -> list[Effect]:
        self._last_serial += 1
        self._backing_off[peer] = self._last_serial
        key = RedialDue(peer=peer, serial=self._last_serial)
        return [StartTimer(key=key, delay=delay * self._rng.uniform(0.75, 1.25))]

    def _schedule_dial(self) -> list[Effect]:
        return self._state.start_timer(
            TimerKey.DIAL, self._config.dial_delay, jitter=0.5
        )

    def _is_full_mesh(self) -> bool:
        return self._cluster_size() <= self._config.full_mesh_size

    def _cluster_size(self) -> int:
        return len(self.members) + 1

    def _target_link_count(self) -> int:
        return self._config.links_for(self._cluster_size())

    def _successor(self) -> AuthorKey:
        """Return the member with the next larger key, wrapping around at the end."""
        index = bisect_right(self._ring, self._state.local_key)
        return self._ring[index % len(self._ring)]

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
            outbox=Outbox(state.inventory.cache, self._config.flush_bytes),
            digests=DigestExchange(state.inventory.buckets),
        )
        if new.dialed or not self._counts_toward_target(new):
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

    def _counts_toward_target(self, neighbor: Neighbor) -> bool:
        """
        Return whether a link counts toward this node's target number of links.

        A link does not count if the peer is relayed, or if only one of the two nodes
        replicates logs.
        """
        is_relayed = neighbor.peer in self._relayed
        return neighbor.has_log == self._state.has_log and not is_relayed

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
        if new.dialed or (self._is_full_mesh() and new.peer in self.members):
            return None, ""

        is_relayed = new.peer in self._relayed
        inbound = [
            neighbor
            for neighbor in self._state.links.values()
            if not neighbor.dialed and (neighbor.peer in self._relayed) == is_relayed
        ]
        # In a team, a device cannot join until a link has brought it the cluster key.
        # ``close_excess_link`` enforces the usual limit afterward.
        if is_relayed or self._is_team:
            limit = self._config.max_relay_links
        else:
            inbound = [other for other in inbound if other.has_log == new.has_log]
            limit = self._config.inbound_for(self._cluster_size())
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
        if self._counts_toward_target(neighbor):
            self._backing_off.pop(peer, None)
            self._linked[peer] = neighbor.dialed
            member = self.members.get(peer)
            if member is not None and member.on_request:
                member.on_request = False
                self._linked[peer] = False
            # A link can open before this node has learned of any member.
            self._had_enough_links |= bool(self.members) and self.has_had_enough_links

    # --- Closing links ----------------------------------------------------------------

    def close(self, neighbor: Neighbor, reason: str, now: float) -> list[Effect]:
        """Close a link, sending the reason to the peer."""
        return [EndLink(neighbor.link, reason), *self.link_ended(neighbor, reason, now)]

    def link_ended(
        self, neighbor: Neighbor, reason: str | None, now: float
    ) -> list[Effect]:
        """Clean up after a link has closed, and decide when to dial the peer again."""
        peer = neighbor.peer
        self._remove_link(neighbor)
        self._state.remember_offers(neighbor, now)
        self._linked.pop(peer, None)
        effects: list[Effect] = [Notify(LinkLost(peer=peer, reason=reason))]
        if reason in (None, "silent") and not self._is_full_mesh():
            effects += self._postpone_replacements()
        if reason == "leaving" or peer not in self.members:
            return effects + self.member_down(peer)

        if reason not in RETRYABLE_REASONS:
            effects += self._back_off(peer, MAX_REDIAL_DELAY)
        elif now - neighbor.opened_at < self._config.min_link_lifetime:
            effects += self._back_off_after_failure(peer)
        else:
            # The link worked for a while, so forget any earlier failures.
            self.members[peer] = Candidate(self.members[peer].address)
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
        to apply the heal. A silent link to a dead member is closed, and replaced later.
        """
        neighbor.silent_at = now
        is_useless = not self.is_live(neighbor.peer) and not self._is_full_mesh()
        if neighbor.busy or is_useless:
            return [*self.close(neighbor, "silent", now), Count("links.aborted")]
        if not self._is_full_mesh() and not self._should_redial(neighbor, now):
            return []
        member = self.members.get(neighbor.peer)
        address = member.address if member else neighbor.last_address
        return [Dial(peer=neighbor.peer, address=address)] if address else []

    def _postpone_replacements(self) -> list[Effect]:
        if TimerKey.REPLACE_LINKS not in self._state.timers:
            self._member_changes = 0
        return self._state.start_timer(
            TimerKey.REPLACE_LINKS, REPLACEMENT_DELAY, jitter=0.25
        )

    def _should_redial(self, neighbor: Neighbor, now: float) -> bool:
        """Return whether a silent link is in use, and no other can stand in for it."""
        if neighbor.peer in self._retained_peers:
            return True
        if not neighbor.has_log or now - neighbor.last_active_at >= STALL_TIMEOUT:
            return False
        is_cut_off = all(_is_silent(each, now) for each in self._state.neighbors)
        rank = bisect_left(self._ring, self._state.local_key)
        return is_cut_off or rank < REDIALING_MEMBERS

    def close_stalled_links(self, now: float) -> list[Effect]:
        """Close links that have pending work but have stopped making progress."""
        effects: list[Effect] = []
        for neighbor in list(self._state.neighbors):
            has_pending_work = neighbor.busy or neighbor.requests
            if has_pending_work and now - neighbor.last_active_at >= STALL_TIMEOUT:
                effects += self.close(neighbor, "stalled", now)
                effects.append(Count("links.stalled"))
        return effects

    def close_spare_link(self, now: float) -> list[Effect]:
        """
        Close one link if membership changes have left us with too many.

        Only links that this node chose to open are considered, because peers may depend
        on the others. The link to our successor on the ring of keys stays open, and no
        link is closed during a backfill.
        """
        limit = self._target_link_count() + SPARE_LINKS
        if self._is_full_mesh() or len(self._linked) <= limit:
            return []
        successor = self._successor()
        candidates = [
            self._link_to(peer)
            for peer, is_our_choice in self._linked.items()
            if is_our_choice and peer != successor and peer not in self._retained_peers
        ]
        spare = self._rng.choice(candidates or [None])
        is_fetching = any(neighbor.requests for neighbor in self._state.neighbors)
        if spare is None or spare.outbox or is_fetching:
            return []
        return self.close(spare, "spare", now)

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
        if len(inbound) <= self._config.inbound_for(self._cluster_size()):
            return []
        return self.close(inbound[-1], "full", now)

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
