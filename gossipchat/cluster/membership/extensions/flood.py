"""
Pass new claims on to the other members, in batches over the links.

Every claim and intent that changes this node's member list is queued here, whatever its
cause: a join, a suspicion, a pause, a crash or the end of a partition. After a quiet
period, the queue is sent to every linked peer at once, so a single change reaches every
node within a few round trips. The rate of frames is limited, however. At the limit, the
peers take turns, and each gets all that it lacks in one ``Claims`` frame. A thousand
changes therefore make the frames longer, not more numerous. A node forwards only what
is new to it, which ends the flood.

Links are reliable, so nothing needs to be repeated. Other members' claims are gossiped
over UDP as well only if the links cannot reach everyone (see ``_needs_gossip``).
"""

from collections.abc import Collection, Iterable
from itertools import islice

from gossipchat.base.containers import batched
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.effects import SendOverLinks
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import FloodItem, MembershipState, after
from gossipchat.cluster.membership.core.workload import NEVER, Limit
from gossipchat.cluster.membership.events import Effect, Spread
from gossipchat.cluster.wire.frames import MAX_CLAIMS, ClaimKind, Claims, ShortClaim
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    Alive,
    Dead,
    State,
    Suspect,
    UserMessage,
    encode,
)

ROUNDS = Limit(name="floods", per_second=1.0, burst=3)
"""The rate of frames, in rounds of one frame per link. A single failure takes two
rounds: the suspicion and the verdict."""

HEAL_BURSTS = Limit(name="heal bursts", per_second=0.2, burst=1)
"""The rate at which returning members renew the burst of ``ROUNDS``."""

BULK_FRAMES_PER_ROUND = 3
"""Number of frames that count as a round while members only join, however many links a
node has. Joins come in long runs, and nobody's work waits for them as for a verdict."""

MAX_SIZE_WITHOUT_BULK_PACING = 32
"""Largest cluster in which such runs are too short to be worth slowing down."""

MERGE_WAIT = 0.03
"""Seconds for which a frame waits for the rest of a push/pull that is being merged."""

REPLAY_PERIOD = 30.0
"""Seconds for which a claim is repeated on new links, whose peers may have had no
working link while the claim was spreading."""

MAX_REPLAYED = 4 * MAX_CLAIMS
"""Maximum number of claims that are repeated on a link. The peer learns about any
others from a push/pull."""


def spread(state: MembershipState, spreads: list[Spread], now: float) -> list[Effect]:
    """
    Queue claims and intents for the links, and for gossip if that is needed.

    The caller must start the gossip timer.
    """
    needs_gossip = _needs_gossip(state)
    for each in spreads:
        message = each.message
        is_gossiped_now = needs_gossip and not each.is_gossiped
        if isinstance(message, UserMessage):
            if is_gossiped_now:
                state.broadcasts.put(state.broadcasts.intents, encode(message))
            _enqueue(state, message)
            continue
        if is_gossiped_now:
            state.broadcasts.put_claim(message)
        elif not each.is_gossiped:
            state.broadcasts.claims.drop(message.node)
        if _is_confirmation(state, message):
            continue
        member = state.members.get(message.node)
        if member is not None:
            member.spread_at = now
        if not each.is_flooded:
            _enqueue(state, _shorten(message, member, is_new_record=each.is_new_record))
    return _schedule(state, now)


def renew_burst(state: MembershipState, now: float) -> None:
    """
    Allow a new burst of frames, because dead members have returned.

    Detecting a short partition uses up the burst, so the refutations of the members
    for which nobody vouches would otherwise wait at every hop.
    """
    if state.pace.allows(HEAL_BURSTS, now):
        state.pace.refill(ROUNDS)


def drop_outdated(state: MembershipState, heal: Iterable[ShortClaim]) -> None:
    """Discard the queued claims that a heal repeats or overrides."""
    incarnations = {claim.name: claim.incarnation for claim in heal}
    for item in list(state.flood.queue):
        if isinstance(item, ShortClaim):
            healed = (incarnations.get(item.name, 0), ClaimKind.ALIVE)
            if (item.incarnation, item.kind) <= healed:
                del state.flood.queue[item]


def drop_accusations(state: MembershipState) -> None:
    """Discard the queued reports of silent members, which a heal is about to refute."""
    for item in list(state.flood.queue):
        if isinstance(item, ShortClaim) and is_accusation(item):
            del state.flood.queue[item]


def withdraw_alive_claims(state: MembershipState, names: Collection[NodeName]) -> None:
    """Discard the queued claims about some alive members, including the gossip."""
    for name in names:
        state.broadcasts.claims.drop(name)
    for item in list(state.flood.queue):
        if isinstance(item, UserMessage):
            continue
        if (item.node if isinstance(item, Alive) else item.name) in names:
            del state.flood.queue[item]


def is_accusation(claim: ShortClaim) -> bool:
    """Return whether a claim reports that a member is silent."""
    return claim.kind in (ClaimKind.SUSPECT, ClaimKind.DEAD) and claim.by != claim.name


def record_sender(
    state: MembershipState, peer: AuthorKey, items: Iterable[FloodItem]
) -> None:
    """Record that a peer has sent us some claims, so that they are not sent back."""
    queue = state.flood.queue
    for item in items:
        informed = queue.get(item)
        if informed is not None:
            informed.add(peer)


def send_recent_claims(
    state: MembershipState, peer: AuthorKey, now: float
) -> list[Effect]:
    """
    Introduce this node to a linked peer, and repeat the claims that it may have missed.

    The introduction matters if the peer has restarted without its member list and is
    our only relay. Nobody can reach this node until the peer knows it again.
    """
    cutoff = now - REPLAY_PERIOD
    # Accusations from before a heal are probably about members that are back by now.
    accusation_cutoff = max(cutoff, state.flood.accusations_dropped_at)
    recent = (
        _current_claim(member)
        for member in state.members.others()
        if member.spread_at
        > (cutoff if member.state is State.ALIVE else accusation_cutoff)
        if not state.is_unconfirmed(member)
    )
    items: list[FloodItem] = [*islice(recent, MAX_REPLAYED)]
    if not state.has_left:
        items.insert(0, state.local.as_alive())
    return [
        SendOverLinks(_build_frame(chunk), to=(peer,))
        for chunk in batched(_suitable_for(state, peer, items), MAX_CLAIMS)
    ]


def send_records(
    state: MembershipState, peer: AuthorKey, names: Iterable[NodeName]
) -> list[Effect]:
    """Send a peer the complete alive messages that it has asked for."""
    records = [
        member.as_alive()
        for member in state.members.named(names)
        if member.state is State.ALIVE and not state.is_unconfirmed(member)
    ]
    return [SendOverLinks(_build_frame(records), to=(peer,))] if records else []


def share_records(
    state: MembershipState, to: NodeName, about: Iterable[NodeName]
) -> list[Effect]:
    """Send a member one packet for each record, with any leave intent."""
    recipient = state.members.get(to)
    if recipient is None or recipient is state.local:
        return []
    packets: list[Effect] = []
    for member in state.members.named(about):
        if member.state is State.ALIVE and not state.is_unconfirmed(member):
            intents = [member.leave_intent()] if member.is_leaving else []
            packets.append(recipient.packet(member.as_alive(), *intents))
    return packets


def _needs_gossip(state: MembershipState) -> bool:
    """Return whether there are Serf agents, or this node has no link to rely on."""
    if state.members.agents:
        return True
    peers = map(state.members.with_key, state.links)
    return not any(peer is not None and peer.state is State.ALIVE for peer in peers)


def _is_confirmation(state: MembershipState, claim: Alive | Suspect | Dead) -> bool:
    """
    Return whether a claim only adds an accuser to a suspicion that has been flooded.

    That shortens memberlist's timeout, which only Serf agents depend on. The verifiers
    tell each other directly.
    """
    suspect = state.members.suspects.get(claim.node)
    if suspect is None or not isinstance(claim, Suspect) or suspect.is_paused:
        return False
    return suspect.spread_at != NEVER


def _enqueue(state: MembershipState, item: FloodItem) -> None:
    if state.links:
        state.flood.queue.put(item, set())


def _shorten(
    claim: Alive | Suspect | Dead, member: MemberRecord | None, *, is_new_record: bool
) -> FloodItem:
    """Return the shortest adequate form of a claim."""
    if isinstance(claim, Alive):
        if is_new_record or member is None:
            return claim
        return short_alive(member, claim.incarnation)
    if isinstance(claim, Suspect):
        is_paused = member is not None and member.is_paused
        kind = ClaimKind.PAUSED if is_paused else ClaimKind.SUSPECT
    else:
        has_crashed = member is not None and member.crash_confirmed
        kind = ClaimKind.CRASHED if has_crashed else ClaimKind.DEAD
    return ShortClaim(
        kind=kind, name=claim.node, incarnation=claim.incarnation, by=claim.by
    )


def short_alive(member: MemberRecord, incarnation: int) -> ShortClaim:
    """Build the short form of an alive claim about a member."""
    return ShortClaim(
        kind=ClaimKind.ALIVE,
        name=member.name,
        incarnation=incarnation,
        by=NO_NAME,
        checksum=member.checksum,
    )


def _current_claim(member: MemberRecord) -> ShortClaim:
    if member.state is State.ALIVE:
        return short_alive(member, member.incarnation)
    if member.is_live:
        kind = ClaimKind.PAUSED if member.is_paused else ClaimKind.SUSPECT
    else:
        kind = ClaimKind.CRASHED if member.crash_confirmed else ClaimKind.DEAD
    return ShortClaim(
        kind=kind,
        name=member.name,
        incarnation=member.incarnation,
        by=member.accused_by,
    )


def _schedule(state: MembershipState, now: float) -> list[Effect]:
    if state.flood.is_scheduled or not state.flood.queue:
        return []
    state.flood.is_scheduled = True
    # Even a delay of 0 lets the node first read the copies that other peers have sent.
    delay = state.pace.wait(ROUNDS, now)
    if state.work.jobs:
        delay = max(delay, MERGE_WAIT)
    return [after(delay, _send_queue)]


def _send_queue(state: MembershipState, now: float) -> list[Effect]:
    """
    Send the queued claims to the peers that lack them, as far as the limit allows.
    """
    queue = state.flood.queue
    state.flood.is_scheduled = False
    batch = list(islice(queue.items(), MAX_CLAIMS))
    effects: list[Effect] = []
    for peer in list(state.links):
        lacking = [item for item, informed in batch if peer not in informed]
        items = _suitable_for(state, peer, lacking)
        if items:
            if effects and state.pace.wait(ROUNDS, now) > 0:
                continue
            state.pace.count(ROUNDS, now, amount=_share_of_round(state, items))
            effects.append(SendOverLinks(_build_frame(items), to=(peer,)))
            # The other peers come first next time.
            state.links[peer] = state.links.pop(peer)
        for _, informed in batch:
            informed.add(peer)

    for item, informed in batch:
        if informed.issuperset(state.links):
            del queue[item]
    return effects + _schedule(state, now)


def _share_of_round(state: MembershipState, items: list[FloodItem]) -> float:
    is_small = state.members.live_count <= MAX_SIZE_WITHOUT_BULK_PACING
    has_status_change = any(isinstance(item, ShortClaim) for item in items)
    if is_small or has_status_change:
        return 1 / len(state.links)
    return 1 / min(len(state.links), BULK_FRAMES_PER_ROUND)


def _suitable_for(
    state: MembershipState, peer: AuthorKey, items: list[FloodItem]
) -> list[FloodItem]:
    """
    Leave out the accusations of other members if a peer is itself not alive.

    They would wait in its TCP connection, and arrive when they are no longer true. If
    the peer returns, ``send_recent_claims`` brings it up to date.
    """
    member = state.members.with_key(peer)
    if member is None or member.state is State.ALIVE:
        return items
    return [
        item
        for item in items
        if not isinstance(item, ShortClaim)
        or item.kind is ClaimKind.ALIVE
        or item.name == member.name
    ]


def _build_frame(items: Iterable[FloodItem]) -> Claims:
    messages = []
    short_claims = []
    for item in items:
        if isinstance(item, ShortClaim):
            short_claims.append(item)
        else:
            messages.append(encode(item))
    return Claims(messages=tuple(messages), short_claims=tuple(short_claims))
