"""
Bring members that were declared dead back into the cluster, usually after a partition.

See ``death`` for how a member is declared dead in the first place.

In the SWIM paper, death is final. Here, as in memberlist, a member can refute its own
death by incrementing its incarnation, which it also does on every restart
(``MemberRecord.from_local_node``). After a partition, each side believes that every
member on the other side is dead. memberlist leaves those members to find out one at a
time. This module notifies all of them together, in four steps that make up a *heal*:

1. **Contact.** Nodes ping dead members periodically. When a dead member responds, or
   pings us, we send it a suspicion so that it refutes, and we open a link to it.
2. **Compare.** One push/pull with that member shows which members are alive on only one
   side.
3. **Request refutations.** Those members are listed in a ``Heal`` frame, which is
   flooded over the links of both sides. Each listed member increments its incarnation.
4. **Flood the refutations.** The new alive messages are also flooded over the links, in
   ``Claims`` frames. A frame holds over a hundred of them; a gossip packet holds five.

Both floods stop the way gossip does: a node forwards only what is new to it. It is
therefore safe for many members to make contact at the same time.

In a team, the two sides may have changed the cluster key, and cannot read each other's
pings. Dead members are therefore dialed as well. A link needs no cluster key, and once
it has carried the roster and the keys across, step 1 succeeds.
"""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice
from typing import NamedTuple

from gossipchat.effects import Count, SendOverLinks, WantLink
from gossipchat.errors import DecodeError
from gossipchat.membership.death import (
    MAX_ACCUSED_PINGS,
    handle_confirmed_crash,
    restart_suspicions,
)
from gossipchat.membership.events import Effect, SendPacket, Status
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.pause import handle_pause_report
from gossipchat.membership.probe import ping_suspect
from gossipchat.membership.push_pull import (
    Purpose,
    find_version_conflict,
    merge,
    start_push_pull,
)
from gossipchat.membership.refutation import raise_incarnation
from gossipchat.membership.state import MembershipState, after, on_ack
from gossipchat.membership.updates import apply_alive
from gossipchat.types import Address, AuthorKey, NodeName, batched
from gossipchat.wire import frames, memberlist
from gossipchat.wire.frames import Claims, Heal
from gossipchat.wire.memberlist import NO_NAME, Ping, PushPull, State, encode

RECENTLY_DEAD_COUNT = 16
"""Number of most recently dead members that share half of the pings to dead members."""

RETRY_INTERVAL = 1.0
"""Minimum seconds between repeats of a step: contacting the same member, comparing
member lists or starting a heal. A step takes only a few round trips, so the previous
attempt has finished by then."""

HEAL_DURATION = 30.0
"""Seconds after the start of a heal during which alive messages are flooded over links
as well as gossiped."""

HEAL_REQUEST_TTL = 10.0
"""Seconds for which a node remembers that a member was listed in a ``Heal`` frame.
During that time it ignores duplicates and repeats the request on every new link."""

FLOOD_INTERVAL = 0.01
"""Seconds for which updates are collected between two rounds of flooding. With one
frame per update, n members with k links each would send n * n * k frames."""

MAX_MEMBERS_PER_NEW_LINK = 1024
"""Maximum number of members announced on a link that opens during a heal. This is
about 200 kB; the peer learns about any others from a push/pull."""

SWEEP_DELAY = 0.3
"""Seconds after the start of a heal until members that are still dead are pinged."""

MAX_SWEEP_CANDIDATES = 256
"""Maximum number of dead members that a sweep considers. This limits a sweep to a few
milliseconds of CPU time."""

SMALL_CLUSTER_SIZE = 8
"""Largest cluster in which every node pings every dead member during a sweep. The worst
case, four live and four dead members, takes 16 pings."""

LINK_PING_DELAYS = (0.4, 0.8, 1.6, 3.2)
"""Seconds after a link to a dead member opens at which the member is pinged again. The
first ping may be lost or come too early: a node that has just started acks no relayed
pings until it has tested its address, and team devices first have to agree on a cluster
key over the link."""

REMOVED_DIAL_INTERVAL = 3.0
"""Minimum seconds between dials by a device that was removed from its team. The device
keeps trying, because its removal can be invalidated."""

UNKNOWN_KEY_INTERVAL = 0.1
"""Minimum seconds between searches for the sender of an undecryptable packet."""


class _DeadMember(NamedTuple):
    """A dead member that can be pinged. Instances sort by time of death."""

    died_at: float
    name: NodeName
    address: Address


# --- Step 1: contact ------------------------------------------------------------------


def ping_next_dead_member(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping one dead member if it is this node's turn. Call this once per probe period.

    The live members share the work, so that the cluster as a whole sends about
    ``reconnect_pings`` pings per period. Targets are chosen round-robin, because a
    random choice would occasionally leave a member waiting for a long time.
    """
    healing = state.healing
    our_share = min(1.0, state.config.reconnect_pings / state.members.live_count)
    turn = int(healing.turns)
    healing.turns += our_share
    if int(healing.turns) == turn:
        return []

    candidates = _ping_candidates(state)
    if not candidates:
        return []
    target = _choose_ping_target(candidates, turn)
    # Most dead members never return, so omit the name to keep the packet small.
    ping = _ping_dead_member(state, target.name, target.address, include_name=False)
    return [ping, *_dial_team_device(state, state.members.get(target.name), now)]


def ping_departed_device(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping and dial a random team device that has left, and schedule the next attempt.

    A device leaves whenever it is shut down, and normally finds the team again by
    itself. But two groups that work at different hours can each hear from a server that
    the other has left. Without that server, neither would look for the other.
    """
    timer = after(state.config.reconnect_interval, ping_departed_device)
    departed = [
        member
        for member in state.members.not_alive()
        if _is_departed_device(state, member, now)
    ]
    if not departed:
        return [timer]
    target = state.rng.choice(departed)
    ping = _ping_dead_member(state, target.name, target.address, include_name=True)
    return [ping, *_dial_team_device(state, target, now), timer]


def handle_unknown_key(
    state: MembershipState, source: Address, now: float
) -> list[Effect]:
    """
    Open a link to a team device whose packet could not be decrypted.

    The two nodes then agree on a cluster key over the link.
    """
    if not state.cooldowns.allows("find sender", UNKNOWN_KEY_INTERVAL, now):
        return []
    for member in state.members.others():
        if member.address != source:
            continue
        if state.cooldowns.allows(("dial", member.name), RETRY_INTERVAL, now):
            return _dial_team_device(state, member, now)
    return []


def _dial_team_device(
    state: MembershipState, member: MemberRecord | None, now: float
) -> list[Effect]:
    if state.devices is None or member is None or member.key is None:
        return []
    if state.is_removed and not state.cooldowns.allows(
        "dial", REMOVED_DIAL_INTERVAL, now
    ):
        return []
    return [WantLink(peer=member.key, address=member.address)]


def reconnect(state: MembershipState, now: float) -> list[Effect]:
    """
    Try to rejoin a random dead member over TCP, and schedule the next attempt.

    This is Serf's reconnect loop. Each node makes an attempt with probability
    dead / alive, so the cluster makes about one attempt per dead member per interval.
    """
    timer = after(state.config.reconnect_interval, reconnect)
    dead_members = _dead_members(state)
    if not dead_members:
        return [timer]
    probability = len(dead_members) / state.members.live_count
    if state.rng.random() > probability:
        return [timer]
    target = state.rng.choice(dead_members)
    return [start_push_pull(state, target.address, Purpose.RECONNECT, now), timer]


def handle_ping(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """
    Treat a ping as evidence that its sender is alive. The caller sends the ack.

    Args:
        state: The membership state.
        name: The sender's name, which is empty if the ping did not include one.
        address: The sender's address.
        now: The current time in seconds.
    """
    member = state.members.get(name)
    if not name or member is state.local or not state.config.heal:
        return []
    if member is None:
        return _rejoin_if_alone(state, address, now)
    if member.is_live:
        if member.address != address:
            # The member may have moved. Check whether its old address still responds.
            state.members.probe_soon(name)
        return []
    if member.status is Status.DEAD and member.address == address:
        return _make_contact(state, name, address, now)
    return _prompt_refutation(state, member, address, now)


def handle_member_returned(
    state: MembershipState, name: NodeName, now: float
) -> list[Effect]:
    """
    Start partition recovery (a heal) when a dead member turns out to be alive.

    The member may have restarted, or it may be the first sign that a partition has
    ended. Every node sees it return, but only the node that is responsible for it
    compares member lists with it.
    """
    member = state.members.get(name)
    if not state.config.heal or member is None or not member.key:
        return []

    effects: list[Effect] = []
    if member.key in state.links:
        # A neighbor that restarted may have lost its member list. If it is our only
        # relay, nobody can reach us until it knows us again.
        for frame in _claims_frames([state.local]):
            effects.append(SendOverLinks(frame, to=(member.key,)))
    if _compared_recently(state, now) or not _is_responsible_for(state, member):
        return effects
    effects += _start_heal(state, now)
    effects.append(WantLink(peer=member.key, address=member.address))
    effects += _request_member_list(state, member.address, Purpose.HEAL, now)
    return effects


def _dead_members(state: MembershipState) -> list[MemberRecord]:
    """Return the dead members, except for any whose address this node now uses."""
    return [
        member
        for member in state.members.not_alive()
        if member.status is Status.DEAD and member.address != state.local.address
    ]


def _ping_candidates(state: MembershipState) -> list[_DeadMember]:
    """Return the dead members, including those that are no longer in the list."""
    candidates = [
        _DeadMember(died_at=member.changed_at, name=member.name, address=member.address)
        for member in _dead_members(state)
    ]
    for name, (address, died_at) in state.last_addresses.items():
        is_listed = state.members.get(name) is not None
        if not is_listed and address != state.local.address:
            candidates.append(_DeadMember(died_at=died_at, name=name, address=address))
    return candidates


def _choose_ping_target(candidates: list[_DeadMember], turn: int) -> _DeadMember:
    """
    Choose the dead member to ping on the given turn.

    A long-running cluster accumulates members that will never return. To keep them from
    delaying recovery from a partition, every second ping goes to one of the members
    that died most recently.
    """
    if len(candidates) <= RECENTLY_DEAD_COUNT:
        return candidates[turn % len(candidates)]
    if turn % 2 == 1:
        candidates = nlargest(RECENTLY_DEAD_COUNT, candidates)
    return candidates[(turn // 2) % len(candidates)]


def _ping_dead_member(
    state: MembershipState, name: NodeName, address: Address, *, include_name: bool
) -> SendPacket:
    if include_name:
        ping = state.ping(name, on_ack(_handle_named_ack, name, address))
    else:
        seq_no = state.ping(name, on_ack(_handle_anonymous_ack, name, address)).seq_no
        ping = Ping(seq_no=seq_no, node=NO_NAME)
    return SendPacket(to=address, parts=(encode(ping),))


def _handle_anonymous_ack(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """
    Ping a dead member by name after a ping without a name was acked.

    Any node at the address could have acked the first ping. The second ping is needed
    even if the member has been marked alive in the meantime, because the member may
    still consider us dead, and only a named ping tells it who we are (see
    ``handle_ping``).
    """
    return [_ping_dead_member(state, name, address, include_name=True)]


def _handle_named_ack(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    member = state.members.get(name)
    if member is None or _is_sought(state, member, now):
        return _make_contact(state, name, address, now)
    return []


def _is_sought(state: MembershipState, member: MemberRecord, now: float) -> bool:
    """Return whether a member may be running on the other side of a partition."""
    return member.status is Status.DEAD or _is_departed_device(state, member, now)


def _is_departed_device(
    state: MembershipState, member: MemberRecord, now: float
) -> bool:
    """Return whether a team device left so long ago that an ack means it is back."""
    if state.devices is None or member.status is not Status.LEFT:
        return False
    return now - member.changed_at > state.config.reconnect_interval


def _rejoin_if_alone(
    state: MembershipState, address: Address, now: float
) -> list[Effect]:
    """Rejoin through the sender of a ping if this node knows no other members."""
    if len(state.members) != 1:
        return []
    return _request_member_list(state, address, Purpose.RECONNECT, now)


def _prompt_refutation(
    state: MembershipState, member: MemberRecord, address: Address, now: float
) -> list[Effect]:
    """
    Send a suspicion to a member that pinged us after leaving, or from a new address.

    Neither case is evidence of a partition, so no heal is started. The member refutes
    the suspicion unless it really is leaving.
    """
    if member.key is None:
        # A Serf agent has no identity key, so it could not prove that it has moved.
        return []
    if not state.healing.greeted.allows(member.name, RETRY_INTERVAL, now):
        return []
    suspicion = encode(state.suspicion_of(member))
    return [SendPacket(to=address, parts=(suspicion,))]


def _make_contact(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """Start partition recovery after hearing from a member that we consider dead."""
    healing = state.healing
    if not healing.greeted.allows((name, address), RETRY_INTERVAL, now):
        return []
    if not state.config.heal:
        return [start_push_pull(state, address, Purpose.RECONNECT, now)]

    effects: list[Effect] = [Count("heals.contacts")]
    effects += _start_heal(state, now)

    # The other side has probably declared us dead too, so refute that in advance. Once
    # per partition is enough: skip this if we have done it since the member died.
    member = state.members.get(name)
    if member is None or healing.refuted_at <= member.changed_at:
        healing.refuted_at = now
        effects += raise_incarnation(state)

    effects += _send_greeting(state, name, address)
    if member is not None and member.key is not None:
        effects.append(WantLink(peer=member.key, address=address))
    effects += _request_member_list(state, address, Purpose.HEAL, now)
    return effects


def _send_greeting(
    state: MembershipState, name: NodeName, address: Address
) -> list[Effect]:
    """Send a dead member a ping, a suspicion to refute, and our own alive message."""
    parts = [encode(state.ping(name))]
    member = state.members.get(name)
    # A member restored from disk has incarnation 0, so there is nothing to refute.
    if member is not None and member.incarnation > 0:
        parts.append(encode(state.suspicion_of(member)))

    alive = encode(state.local.as_alive())
    if state.broadcasts.fits(*parts, alive):
        return [SendPacket(to=address, parts=(*parts, alive))]
    # Very long names and tags do not fit in a single packet.
    return [
        SendPacket(to=address, parts=(alive,)),
        SendPacket(to=address, parts=tuple(parts)),
    ]


def _start_heal(state: MembershipState, now: float) -> list[Effect]:
    """
    Discard pending reports of failures, because a partition may have just ended.

    Suspicions and deaths in the gossip queue would now reach healthy members on the
    other side, so they are dropped, and the suspicion timers restart. Verifications in
    progress continue, since their pings will now get through.
    """
    if now < state.healing.started_at + RETRY_INTERVAL:
        return []
    state.healing.started_at = now
    state.broadcasts.claims.drop_suspicions()
    suspects = state.members.choose(
        MAX_ACCUSED_PINGS, lambda member: member.state is State.SUSPECT
    )
    pings = [ping_suspect(state, suspect) for suspect in suspects]
    restart_suspicions(state, now)
    return [*pings, after(SWEEP_DELAY, _sweep_dead_members)]


def _sweep_dead_members(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping the members that are still dead shortly after the start of a heal.

    Heal requests are flooded over links, so they do not reach Serf agents or, if the
    cluster split more than two ways, the members in the other partitions. Each node
    normally pings only the members that it is responsible for. In a small cluster it
    pings all of them: it may be the only node that knows of a death, in which case no
    other node would prompt the member to refute.
    """
    dead_members = _dead_members(state)
    sample_size = min(len(dead_members), MAX_SWEEP_CANDIDATES)
    targets = state.rng.sample(dead_members, sample_size)

    alive_count = state.members.live_count - len(state.members.suspects)
    if alive_count + len(dead_members) > SMALL_CLUSTER_SIZE:
        targets = [member for member in targets if _is_responsible_for(state, member)]
    return [
        _ping_dead_member(state, member.name, member.address, include_name=True)
        for member in targets[:MAX_ACCUSED_PINGS]
    ]


def _is_responsible_for(state: MembershipState, member: MemberRecord) -> bool:
    """
    Return whether this node is responsible for contacting a dead member.

    The member's successor on the hash ring is responsible. If there is no successor,
    every node is. Nodes with the same member list agree on the successor without
    coordination.
    """
    successors = state.members.successors(member.position, count=1, exclude=member)
    return not successors or successors[0] is state.local


# --- Step 2: compare ------------------------------------------------------------------


def handle_member_list(
    state: MembershipState, peer: Address, response: PushPull, now: float
) -> list[Effect]:
    """
    Compare a peer's member list with ours, request refutations, then merge it.

    The peer responds before it merges our list, so the response shows the other side's
    view of the cluster from before the heal.
    """
    if find_version_conflict(state, response):
        return [Count("dropped.versions")]
    disputed = _find_disputed_members(state, peer, response)
    effects = handle_heal(state, peer=None, requests=disputed, now=now)
    return effects + merge(state, response, now)


def _compared_recently(state: MembershipState, now: float) -> bool:
    return now < state.healing.compared_at + RETRY_INTERVAL


def _request_member_list(
    state: MembershipState, address: Address, purpose: Purpose, now: float
) -> list[Effect]:
    """Start a push/pull, unless member lists were compared only a moment ago."""
    if _compared_recently(state, now):
        return []
    state.healing.compared_at = now
    return [start_push_pull(state, address, purpose, now)]


def _find_disputed_members(
    state: MembershipState, peer: Address, response: PushPull
) -> list[tuple[NodeName, int]]:
    """
    Find the members that are considered alive on only one side of a partition.

    A peer that has just restarted may not list most members yet. It learns of the
    missing members from our list, and they do not have to refute anything. They are
    therefore disputed only if the peer's side of the partition has other nodes, which
    could still consider them dead.

    Returns:
        Each member's name and the incarnation that it must exceed. That is its
        incarnation on the side that does not consider it alive, or on our side if the
        other side does not list it at all.
    """
    remote_members = {node.name: node for node in response.nodes}
    is_partition = _has_members_on_its_side(state, peer, response)
    disputed = []
    for member in state.members.others():
        remote = remote_members.get(member.name)
        if remote is None and not is_partition:
            continue
        alive_here = member.state is State.ALIVE
        alive_there = remote is not None and remote.state is State.ALIVE
        if alive_here == alive_there:
            continue
        if alive_here and remote is not None:
            disputed.append((member.name, remote.incarnation))
        else:
            disputed.append((member.name, member.incarnation))
    return disputed


def _has_members_on_its_side(
    state: MembershipState, peer: Address, response: PushPull
) -> bool:
    """
    Return whether the peer has other members on its side of a partition.

    These are members that are alive in the peer's list but not in ours.
    """
    for node in response.nodes:
        if node.state is State.ALIVE and node.address != peer:
            member = state.members.get(node.name)
            if member is None or member.state is not State.ALIVE:
                return True
    return False


# --- Step 3: request refutations ------------------------------------------------------


def handle_heal(
    state: MembershipState,
    peer: AuthorKey | None,
    requests: Iterable[tuple[NodeName, int]],
    now: float,
) -> list[Effect]:
    """
    Forward the new requests in a ``Heal`` frame, and refute if this node is listed.

    Args:
        state: The membership state.
        peer: The peer that sent the frame, or None if the requests come from our own
            comparison of member lists.
        requests: Pairs of a member's name and the incarnation that it must exceed.
        now: The current time in seconds.
    """
    names = _record_heal_requests(state, requests, now)
    if not names or not state.config.heal:
        return []

    healing = state.healing
    # One comparison serves the whole cluster, so this node need not start another.
    healing.compared_at = now
    effects: list[Effect] = [Count("heals", amount=len(names))]
    effects += _start_heal(state, now)

    healing.pending_requests |= dict.fromkeys(names, peer)
    for member in state.members.named(names):
        if member.incarnation > member.must_exceed:
            # The member has already refuted, so repeat its alive message on its behalf.
            healing.pending_claims[member.name] = None
        elif member is state.local:
            healing.refuted_at = now
            effects += raise_incarnation(state, above=member.must_exceed)
    return effects + _flood_unless_scheduled(state, now)


def handle_link_opened(
    state: MembershipState, peer: AuthorKey, now: float
) -> list[Effect]:
    """
    Record a new link, and ping the peer if this node considers it dead.

    A link that opens during a heal may be the first to cross the partition. The peer is
    therefore sent the recent heal requests and the alive messages of the live members.
    """
    state.links.add(peer)
    effects: list[Effect] = []

    # A member that changed its name has several records. Use the newest dead one.
    dead_records = [
        member
        for member in state.members
        if member.key == peer and _is_sought(state, member, now)
    ]
    if dead_records:
        newest = dead_records[-1]
        ping = _ping_dead_member(state, newest.name, newest.address, include_name=True)
        effects.append(ping)
        for delay in LINK_PING_DELAYS:
            effects.append(after(delay, _ping_if_still_dead, newest.name))

    if _is_healing(state, now):
        listed = [member for member in state.members if _was_listed(member, now)]
        announced = islice(state.members, MAX_MEMBERS_PER_NEW_LINK)
        for frame in [*_heal_frames(listed), *_claims_frames(announced)]:
            effects.append(SendOverLinks(frame, to=(peer,)))
    return effects


def _ping_if_still_dead(
    state: MembershipState, name: NodeName, now: float
) -> list[Effect]:
    member = state.members.get(name)
    if member is None or not _is_sought(state, member, now):
        return []
    return [_ping_dead_member(state, name, member.address, include_name=True)]


def _record_heal_requests(
    state: MembershipState, requests: Iterable[tuple[NodeName, int]], now: float
) -> list[NodeName]:
    """Record which members are asked to refute, and return the newly asked ones."""
    names = []
    for name, incarnation in requests:
        member = state.members.get(name)
        # A malicious peer could invent names, or use a huge incarnation to exhaust a
        # member's 32-bit counter. Such requests are never forwarded.
        if member is None or member.is_implausible(incarnation):
            continue
        if incarnation > member.must_exceed or not _was_listed(member, now):
            member.must_exceed = incarnation
            member.heal_requested_at = now
            names.append(name)
    # A frame can list the same member more than once.
    return list(dict.fromkeys(names))


def _was_listed(member: MemberRecord, now: float) -> bool:
    """Return whether the member was listed in a recent ``Heal`` frame."""
    return now < member.heal_requested_at + HEAL_REQUEST_TTL


def _is_healing(state: MembershipState, now: float) -> bool:
    return now < state.healing.started_at + HEAL_DURATION


# --- Step 4: flood the refutations ----------------------------------------------------


def forward_claims(
    state: MembershipState, names: list[NodeName], source: AuthorKey | None, now: float
) -> list[Effect]:
    """
    During a heal, send the alive messages of updated members over all links.

    Args:
        state: The membership state.
        names: The members whose state has changed.
        source: The peer whose ``Claims`` frame carried the updates, if any.
        now: The current time in seconds.
    """
    if not names or not _is_healing(state, now):
        return []
    state.healing.pending_claims |= dict.fromkeys(names, source)
    return _flood_unless_scheduled(state, now)


def handle_claims(
    state: MembershipState, peer: AuthorKey, frame: Claims, now: float
) -> list[Effect]:
    """
    Apply a ``Claims`` frame's alive messages, crash confirmations and pause reports.

    A malformed message is counted and skipped. The rest of the frame still applies.
    """
    effects: list[Effect] = []
    for encoded in frame.messages:
        try:
            match memberlist.decode(encoded):
                case memberlist.Alive() as alive:
                    effects += apply_alive(state, alive, now)
                case memberlist.Dead() as dead:
                    effects += handle_confirmed_crash(state, peer, dead, now)
                case memberlist.Suspect() as suspicion:
                    effects += handle_pause_report(state, peer, suspicion, now)
        except DecodeError:
            effects.append(Count("dropped.malformed_claim"))
    return effects


def _flood_unless_scheduled(state: MembershipState, now: float) -> list[Effect]:
    """Flood the queued updates immediately, unless a timer is about to do so."""
    if state.healing.flood_scheduled:
        return []
    return _flood(state, now)


def _flood(state: MembershipState, now: float) -> list[Effect]:
    """Send the queued heal requests and alive messages over every link."""
    healing = state.healing
    requests = healing.pending_requests
    claims = healing.pending_claims
    healing.pending_requests = {}
    healing.pending_claims = {}
    healing.flood_scheduled = bool(requests or claims)
    if not healing.flood_scheduled:
        return []

    # Every link gets the same frames, so a peer can be skipped only if it was the
    # source of every update in them.
    sources = {*requests.values(), *claims.values()}
    skipped_peer = sources.pop() if len(sources) == 1 else None

    heal_frames = _heal_frames(state.members.named(requests))
    claims_frames = _claims_frames(state.members.named(claims))
    effects: list[Effect] = []
    for frame in [*heal_frames, *claims_frames]:
        effects.append(SendOverLinks(frame, exclude=skipped_peer))
    effects.append(after(FLOOD_INTERVAL, _flood))
    return effects


def _heal_frames(members: Iterable[MemberRecord]) -> list[frames.MembershipFrame]:
    requests = [(member.name, member.must_exceed) for member in members]
    return [Heal(members=chunk) for chunk in batched(requests, frames.MAX_HEAL_MEMBERS)]


def _claims_frames(members: Iterable[MemberRecord]) -> list[frames.MembershipFrame]:
    """
    Build ``Claims`` frames for the given members, skipping any that are not alive.
    """
    messages = [
        encode(member.as_alive()) for member in members if member.state is State.ALIVE
    ]
    return [Claims(messages=chunk) for chunk in batched(messages, frames.MAX_CLAIMS)]
