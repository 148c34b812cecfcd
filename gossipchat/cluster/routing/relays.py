"""
Choose this node's relays, and keep open the links that routing depends on.

A relayed node wants links to three kinds of peer: its own two relays, one relay of each
member that shares neither of them, and a few members on its LAN. A *review* recomputes
that set whenever something changes, dials the links that are missing, and tells the
overlay not to close them. Replication uses these links like any others.
"""

from collections import Counter
from math import inf

from gossipchat.base.backoff import backoff
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import CloseLink, Count, DevicesChanged, KeepLinks
from gossipchat.cluster.membership.events import JoinClusterRequest
from gossipchat.cluster.replication.events import Dial, Link, LinkOpened
from gossipchat.cluster.routing.directory import RELAY_COUNT, KnownNode, relay_id
from gossipchat.cluster.routing.events import Effect, PassUp, SendIfRoom
from gossipchat.cluster.routing.state import DialHistory, OpenLink, RoutingState, after
from gossipchat.cluster.wire.frames import Keepalive

REVIEW_DELAY = 0.02
"""Seconds for which changes to the member list are collected before the node recomputes
which relays and links it needs."""

KEEPALIVE_INTERVAL = 20.0
"""Seconds between keepalives. Some routers forget an idle connection after 30 s."""

KEEPALIVE_TIMEOUT = 5.0
"""Seconds within which a peer must respond to a keepalive. A link can look healthy to
TCP and still carry nothing, for example if the peer's process is stuck."""

STABLE_LINK_AGE = 5.0
"""A link that ends within this many seconds counts as a failed dial."""

MIN_REDIAL_DELAY = 0.2
"""Seconds to wait after a failed dial. The delay doubles with each further failure."""

MAX_REDIAL_DELAY = 30.0

REDIAL_JITTER = 0.25
"""The fraction by which each redial delay is randomly shortened or lengthened."""

URGENT_REDIAL_DELAY = 0.5
"""Upper limit of the redial delay, in seconds, while this node has no relay and is
therefore unreachable."""

URGENT_PERIOD = 600.0
"""Seconds without a relay after which ``OFFLINE_REDIAL_DELAY`` applies instead."""

OFFLINE_REDIAL_DELAY = 3.0
"""Seconds between dials by a node that has long had no relay, and is likely offline."""

MAX_FOREIGN_RELAYS = 16
"""Maximum number of links to other members' relays."""

LAN_LINK_COUNT = 3
"""Number of members on the LAN that this node dials. They are its successors in key
order, so the LAN stays connected when its uplink fails. A node with chat also dials its
successors among the members with chat."""


# --- Links ----------------------------------------------------------------------------


def handle_link_opened(
    state: RoutingState, event: LinkOpened, now: float
) -> list[Effect]:
    """
    Pass a new link to replication, which responds with ``LinkMade`` if it accepts.
    """
    state.opening = event
    if not event.dialed and not state.is_relayed:
        state.schedule.is_confirmed = True
        # A restarted relay may have nobody to join through, and finds its clients by
        # pinging them over their links.
        if state.members.get(event.peer) is not None:
            state.has_made_contact = True
    state.dialing.discard(event.peer)
    return [
        PassUp(event),
        *_resume_joins(state, event.peer),
        *schedule_review(state, now),
    ]


def record_link(state: RoutingState, event: LinkOpened, now: float) -> None:
    """Record a link that the overlay has accepted."""
    previous = state.links.get(event.peer)
    if previous is not None:
        del state.peers_by_link[previous.number]
    state.links[event.peer] = OpenLink(
        number=event.link, opened_at=now, received_at=now
    )
    state.peers_by_link[event.link] = event.peer
    if not event.dialed and not state.local_address.is_private:
        # A public address that accepts links is safe to announce. If all other members
        # are relayed, this node has nobody to ask for a reachability test.
        state.has_made_contact = True


def handle_link_ended(state: RoutingState, link: Link, now: float) -> list[Effect]:
    """Forget a link that either side has closed, and replace it if it is needed."""
    peer = state.peers_by_link.pop(link, None)
    if peer is None:
        return []
    if peer in state.relays:
        state.had_relay_at = now
    if now - state.links.pop(peer).opened_at >= STABLE_LINK_AGE:
        state.dial_history.pop(peer, None)
    elif peer in state.wanted or peer in state.relays:
        _record_failure(state, peer, now)
    return schedule_review(state, now)


def handle_link_silent(state: RoutingState, link: Link, now: float) -> list[Effect]:
    """
    Record that a link's data is not being acknowledged.

    If routing needs a link to that peer, a second one is dialed.
    """
    peer = state.peers_by_link.get(link)
    if peer is None:
        return []
    state.links[peer].silent_at = now
    return schedule_review(state, now) if peer in state.wanted else []


def handle_dial_failed(
    state: RoutingState, peer: AuthorKey, now: float
) -> list[Effect]:
    """Back off from a peer that could not be dialed, and schedule a review of links."""
    if peer not in state.dialing:
        return []
    state.dialing.discard(peer)
    _record_failure(state, peer, now)
    delay = _pause_between_dials(state, now)
    return [*_resume_joins(state, peer), *schedule_review(state, now, delay)]


def handle_roster_changed(
    state: RoutingState, change: DevicesChanged, now: float
) -> list[Effect]:
    """
    Apply a new roster, and stop considering removed seed nodes as relays.

    Other removed devices need no handling here, because membership reports them.
    """
    devices = change.roster.devices
    state.devices = devices
    state.servers = change.roster.servers
    state.hosts = change.roster.hosts
    for key in [key for key in state.seed_addresses if key not in devices]:
        del state.seed_addresses[key]
    return schedule_review(state, now)


def link_then_join(
    state: RoutingState, seed: AuthorKey, address: Address, now: float
) -> list[Effect]:
    """
    Open a link to a seed if there is none, and then join the cluster through it.

    The seed needs the link because it cannot connect to this node.
    """
    if state.has_working_link(seed, now):
        return [PassUp(JoinClusterRequest(address))]
    addresses = state.pending_joins.setdefault(seed, [])
    if address not in addresses:
        addresses.append(address)
    state.dialing.add(seed)
    return [Dial(peer=seed, address=address)]


def close_all_links(state: RoutingState, now: float) -> list[Effect]:
    """
    Close every link, because the local address that they use is probably gone.

    The kernel sends nothing on such a connection, so ``LinkSilent`` would never report
    it.
    """
    state.dial_history.clear()
    state.had_relay_at = now
    closing = [PassUp(CloseLink(peer=peer, reason="silent")) for peer in state.links]
    return [*closing, *schedule_review(state, now)]


def stop_using_relays(state: RoutingState) -> list[Effect]:
    """Stop advertising relays, and allow replication to close the links to them."""
    state.relays = ()
    state.wanted = {}
    state.seed_addresses.clear()
    state.review_due = inf
    state.keepalive_due = inf
    return [PassUp(KeepLinks(peers=frozenset())), *state.announce()]


def address_to_dial(state: RoutingState, peer: AuthorKey, now: float) -> Address | None:
    """Return the address at which a peer accepts connections from this node, if any."""
    member = state.members.get(peer)
    seed_address = state.seed_addresses.get(peer)
    if member is None:
        return seed_address
    if member.address.is_relayed:
        return state.lan_address_of(member, now)
    if member.address in state.ambiguous_addresses:
        return seed_address
    # A cloud host often advertises a private address, and is known to its members only
    # by the public one that they use as their seed. It may also have moved since.
    history = state.dial_history.get(peer)
    if seed_address is None or (history is not None and history.failures % 2 == 1):
        return member.address
    return seed_address


def _resume_joins(state: RoutingState, seed: AuthorKey) -> list[Effect]:
    addresses = state.pending_joins.pop(seed, [])
    return [PassUp(JoinClusterRequest(address)) for address in addresses]


def _redial_limit(state: RoutingState, now: float) -> float:
    if not _is_cut_off(state, now):
        return MAX_REDIAL_DELAY
    is_recent = now - state.had_relay_at < URGENT_PERIOD
    return URGENT_REDIAL_DELAY if is_recent else OFFLINE_REDIAL_DELAY


def _pause_between_dials(state: RoutingState, now: float) -> float:
    """
    Return the seconds to wait after a failed dial before trying any other member.

    Without a network, dials fail immediately, and the node would otherwise cycle
    through all members as fast as it can.
    """
    return _redial_limit(state, now) / 2 if _is_cut_off(state, now) else REVIEW_DELAY


def _record_failure(state: RoutingState, peer: AuthorKey, now: float) -> None:
    failures = state.dial_history.get(peer, DialHistory()).failures
    limit = _redial_limit(state, now)
    delay = backoff(failures, MIN_REDIAL_DELAY, limit)
    retry_at = now + delay * state.rng.uniform(1 - REDIAL_JITTER, 1 + REDIAL_JITTER)
    state.dial_history.put(peer, DialHistory(failures=failures + 1, retry_at=retry_at))


# --- Reviewing the set of links -------------------------------------------------------


def schedule_review(
    state: RoutingState, now: float, delay: float = REVIEW_DELAY
) -> list[Effect]:
    """Schedule a check of which links to open or release, if routing needs any."""
    if not state.uses_relays or state.review_due <= now + delay:
        return []
    state.review_due = now + delay
    return [after(delay, _review, state.review_due)]


def _review(state: RoutingState, due: float, now: float) -> list[Effect]:
    if due != state.review_due or state.is_leaving:
        return []
    state.review_due = inf
    _shorten_backoffs(state, now)
    peers = _choose_relays(state, now)
    peers += _choose_foreign_relays(state)
    peers += _choose_lan_peers(state, now)

    effects = state.announce()
    wanted = dict.fromkeys(peers)
    if wanted != state.wanted:
        state.wanted = wanted
        effects.append(PassUp(KeepLinks(peers=frozenset(wanted))))
    effects += _dial_missing(state, now)
    if state.keepalive_due == inf:
        effects.append(_schedule_keepalives(state, KEEPALIVE_INTERVAL, now))
    return effects


def _shorten_backoffs(state: RoutingState, now: float) -> None:
    """
    Shorten any pending redial delay that exceeds the current limit.

    Delays can reach half a minute while this node has a working relay. If that relay
    fails, the node must not wait so long before it dials a replacement.
    """
    latest = now + _redial_limit(state, now) * (1 + REDIAL_JITTER)
    for history in state.dial_history.values():
        history.retry_at = min(history.retry_at, latest)


def _dial_missing(state: RoutingState, now: float) -> list[Effect]:
    effects: list[Effect] = []
    for peer in state.wanted:
        if state.has_working_link(peer, now) or peer in state.dialing:
            continue
        address = address_to_dial(state, peer, now)
        if address is not None and not _is_backing_off(state, peer, now):
            state.dialing.add(peer)
            effects.append(Dial(peer=peer, address=address))
    retry_times = [
        history.retry_at
        for history in state.dial_history.values()
        if history.retry_at > now
    ]
    if retry_times:
        delay = min(retry_times) - now + REVIEW_DELAY
        delay = max(delay, _pause_between_dials(state, now))
        effects += schedule_review(state, now, delay)
    return effects


def _choose_relays(state: RoutingState, now: float) -> list[AuthorKey]:
    """
    Update this node's relays, and return them along with the candidates to dial.

    Every change of relays is gossiped, so a relay is replaced only once a better one
    has a link.
    """
    state.relays = tuple(key for key in state.relays if _may_relay(state, key))
    candidates = _rank_candidates(state, now)
    working = [key for key in candidates if state.has_working_link(key, now)]
    available = [
        key
        for key in candidates
        if key in working or not _is_backing_off(state, key, now)
    ]
    preferred = available[:RELAY_COUNT]
    # While the preferred relays are being dialed, any working link is better than none.
    chosen = [key for key in preferred if key in working] or working[:1]
    if not set(chosen) <= set(state.relays):
        still_usable = [key for key in state.relays if key in candidates]
        state.relays = tuple(dict.fromkeys([*chosen, *still_usable]))[:RELAY_COUNT]
    if working:
        state.had_relay_at = now
        return [*chosen, *preferred]
    # Everything seems to be down, so the problem is probably on our side. The relays
    # that worked last are the most likely to work again.
    return [*state.relays, *preferred]


def _rank_candidates(state: RoutingState, now: float) -> list[AuthorKey]:
    """
    Return the members that could be this node's relays, best first.

    Relayed members prefer the relays that others already use, and then the lowest key.
    Most pairs of them therefore share a relay and need no further links.
    """
    popularity = Counter(
        relay
        for member in state.members.relayed.values()
        if member.is_live
        for relay in member.route.relays
    )

    def rank(member: KnownNode) -> tuple[object, ...]:
        is_working = state.has_working_link(member.key, now)
        history = state.dial_history.get(member.key)
        return (
            not member.is_live and not is_working,
            0 if is_working or history is None else history.failures,
            # A node without chat cannot pass our messages on.
            state.has_log and not member.has_log,
            member.uses_relays,
            member.key not in state.relays,
            -popularity[relay_id(member.key)],
            member.key,
        )

    is_cut_off = _is_cut_off(state, now)

    def is_candidate(member: KnownNode) -> bool:
        if _is_hidden_from_others(state, member):
            return False
        is_working = state.has_working_link(member.key, now)
        if member.can_relay:
            return is_cut_off or member.is_live or is_working
        # Include members that have left. A relay leaves whenever it is restarted, and
        # cannot tell us that it is back.
        return is_cut_off and not member.address.is_relayed and not is_working

    candidates = sorted(filter(is_candidate, state.members), key=rank)
    return [member.key for member in candidates]


def _choose_foreign_relays(state: RoutingState) -> list[AuthorKey]:
    """
    Return other members' relays that this node needs links to.

    They are needed to reach the live relayed members that share no relay with us.
    """
    covered = set(state.linked_relays())
    chosen: list[AuthorKey] = []
    for member in state.members.relayed.values():
        if not member.is_live or len(chosen) >= MAX_FOREIGN_RELAYS:
            continue
        theirs = [
            relay.key
            for relay in state.members.relays_in(member.route)
            if relay.is_live
        ]
        if covered.isdisjoint(theirs):
            chosen += theirs
            covered.update(theirs)
    return chosen[:MAX_FOREIGN_RELAYS]


def _choose_lan_peers(state: RoutingState, now: float) -> list[AuthorKey]:
    neighbors = [
        member
        for member in state.members.relayed.values()
        if member.is_live and state.lan_address_of(member, now) is not None
    ]
    neighbors.sort(key=lambda member: (member.key < state.key, member.key))
    chosen = neighbors[:LAN_LINK_COUNT]
    if state.has_log:
        # A node without chat cannot pass our messages on.
        chosen += [member for member in neighbors if member.has_log][:LAN_LINK_COUNT]
    return [member.key for member in chosen]


def _may_relay(state: RoutingState, key: AuthorKey) -> bool:
    member = state.members.get(key)
    if member is None:
        # A seed becomes our relay before it is in the member list.
        return key in state.seed_addresses
    return member.can_relay and not _is_hidden_from_others(state, member)


def _is_hidden_from_others(state: RoutingState, member: KnownNode) -> bool:
    return bool(state.remote_members) and member.address.is_loopback


def _is_cut_off(state: RoutingState, now: float) -> bool:
    return state.uses_relays and not state.has_working_relay(now)


def _is_backing_off(state: RoutingState, peer: AuthorKey, now: float) -> bool:
    history = state.dial_history.get(peer)
    return history is not None and now < history.retry_at


# --- Keepalives -----------------------------------------------------------------------


def handle_keepalive(link: OpenLink, keepalive: Keepalive) -> list[Effect]:
    """Respond to a keepalive request."""
    if keepalive.is_response:
        return []
    return [SendIfRoom(link=link.number, frame=Keepalive(is_response=True))]


def check_links_now(state: RoutingState, now: float) -> list[Effect]:
    """Send keepalives immediately, because the links may not have survived a sleep."""
    return [_schedule_keepalives(state, 0.0, now)] if state.uses_relays else []


def _schedule_keepalives(state: RoutingState, delay: float, now: float) -> Effect:
    state.keepalive_due = now + delay
    return after(delay, _send_keepalives, state.keepalive_due)


def _send_keepalives(state: RoutingState, due: float, now: float) -> list[Effect]:
    if due != state.keepalive_due:
        return []
    effects: list[Effect] = [
        SendIfRoom(link=link.number, frame=Keepalive()) for link in state.links.values()
    ]
    effects.append(after(KEEPALIVE_TIMEOUT, _close_unresponsive_links, now))
    effects.append(_schedule_keepalives(state, KEEPALIVE_INTERVAL, now))
    return effects


def _close_unresponsive_links(
    state: RoutingState, sent_at: float, now: float
) -> list[Effect]:
    if state.stalled_at > sent_at:
        # The responses may be waiting in the sockets.
        return []
    effects: list[Effect] = []
    for peer, link in state.links.items():
        if link.received_at < sent_at:
            # Count the link as a failed dial, so that another relay is preferred.
            link.opened_at = now
            effects.append(PassUp(CloseLink(peer=peer, reason="silent")))
            effects.append(Count("routing.keepalives_missed"))
    return effects
