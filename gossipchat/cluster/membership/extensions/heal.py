"""
Bring members that were declared dead back into the cluster, usually after a partition.

See ``verdicts`` for how a member is declared dead in the first place.

In the SWIM paper, death is final. Here, as in memberlist, a member can refute its own
death by incrementing its incarnation, which it also does on every restart
(``MemberRecord.from_local_node``). After a partition, each side believes that every
member on the other side is dead. memberlist leaves those members to find out one at a
time. This module brings them all back at once, in three steps that make up a *heal*:

1. **Contact.** Nodes ping dead members periodically. A partition may have ended if a
   dead member responds or pings us, or if one of many suspects does.
2. **Compare.** The node opens a link to that member, and starts a push/pull with it.
3. **Vouch.** The first node that has both lists increments the incarnations of the
   members on both sides (see ``vouching``). These claims cross the cluster in one
   frame (see ``claims``).

Everything else that could repeat the heal waits until that frame has had time to
arrive. Members for which nobody vouches are then prompted to refute. The phases through
which a node passes, and their transitions, are in ``core.heal_phases``.

In a team, the two sides may have changed the cluster key, and cannot read each other's
pings. Dead members are therefore dialed as well. A link needs no cluster key, and once
it has carried the roster and the keys across, step 1 succeeds.
"""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice
from typing import TypeVar

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.effects import Count, WantLink
from gossipchat.cluster.membership.core.detours import MAX_SEARCHED_MEMBERS
from gossipchat.cluster.membership.core.heal_phases import HEAL_DURATION
from gossipchat.cluster.membership.core.members import DeadMember, MemberRecord
from gossipchat.cluster.membership.core.splits import STRAGGLER_WINDOW
from gossipchat.cluster.membership.core.state import (
    DETECTION_PERIOD,
    GROUP_SIZE,
    MembershipState,
    after,
    on_ack,
)
from gossipchat.cluster.membership.events import Effect, SendPacket, Status
from gossipchat.cluster.membership.extensions import flood
from gossipchat.cluster.membership.extensions.check_pings import check_on_suspect
from gossipchat.cluster.membership.extensions.push_pull import Purpose, start_push_pull
from gossipchat.cluster.membership.member_list import ListedMember
from gossipchat.cluster.membership.swim.probe import interrupt_detection
from gossipchat.cluster.membership.swim.refutation import raise_incarnation
from gossipchat.cluster.wire.memberlist import State, encode

Item = TypeVar("Item")

DEAD_MEMBER_PINGS = 1.25
"""Number of pings per probe period that the whole cluster sends to the members that it
lost last, and also to the other dead members. They detect the end of a partition."""

EXTRA_PING_RATE = 4.0
"""Further pings per second that the whole cluster sends to the members that have
recently fallen silent."""

EXTRA_PING_DURATION = 600.0
"""Seconds after its death for which a member gets those pings. After a longer outage,
nobody notices a fraction of a second."""

RECENTLY_DEAD_COUNT = 16
"""Number of most recently dead members that share half of the pings to dead members."""

LOSS_WINDOW = 5.0
"""Seconds within which members must die to count as lost together."""

RETRY_INTERVAL = 1.0
"""Minimum seconds between two attempts to contact the same member, or two sweeps."""

SECONDS_PER_VOLUNTEER = 0.05
"""Seconds per live member over which nodes spread their comparisons if all of them may
have made contact at once. The first comparison then makes the others unnecessary."""

LARGE_HEAL_SIZE = 32
"""Number of members above which a heal interrupts failure detection."""

QUIET_INTERVAL = 6.5
"""Minimum seconds from one such interruption to the next, so that repeated heals cannot
keep a failure from being detected."""

MAX_SWEEP_PINGS = 20
"""Maximum number of members that one node pings during a sweep."""

SWEEP_DELAY = 0.3
"""Seconds from the start of a heal until the sweep, in a small cluster."""

MAX_CANDIDATES = 256
"""Maximum number of dead members that a node considers when it chooses some to ping.
This bounds the CPU time, however many members have died."""

MAX_SIZE_TO_PING_ALL_DEAD = 8
"""Largest cluster in which every node pings every dead member during a sweep, and may
compare lists with one that has only pinged it. The worst sweep, with four live and four
dead members, takes 16 pings."""

RETRYING_NODES = 16
"""Number of nodes that retry a seed in each interval, if all of them have that seed."""

LINK_PING_DELAYS = (0.05, 0.4, 0.8, 1.6, 3.2)
"""Seconds after a link to a dead member opens at which the member is pinged, unless its
claims on the link have shown that it is alive. A ping may be lost or come too early: a
node that has just started acks no relayed pings until it has tested its address, and
team devices first have to agree on a cluster key over the link."""

REMOVED_DIAL_INTERVAL = 3.0
"""Minimum seconds between dials by a device that was removed from its team. The device
keeps trying, because its removal can be invalidated."""

UNKNOWN_KEY_INTERVAL = 0.1
"""Minimum seconds between searches for the sender of an undecryptable packet."""


# --- Step 1: contact ------------------------------------------------------------------


def ping_next_dead_member(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping dead members if it is this node's turn. Call this once per probe period.

    The live members share the work, so that the cluster as a whole sends about
    ``DEAD_MEMBER_PINGS`` pings per period. Targets are chosen round-robin, because a
    random choice would occasionally leave a member waiting for a long time.

    The members that were lost last are the most likely to be behind a partition. They
    have pings of their own, so that earlier failures cannot delay a heal. Between its
    turns, a node may send them an extra ping.
    """
    healing = state.healing
    our_share = min(1.0, DEAD_MEMBER_PINGS / state.members.live_count)
    turn = int(healing.turns)
    healing.turns += our_share
    if int(healing.turns) == turn:
        return _ping_recent_loss(state, now)

    candidates = _ping_candidates(state)
    effects: list[Effect] = []
    for group in filter(None, _split_off_latest_loss(candidates, LOSS_WINDOW)):
        target = _choose_ping_target(group, turn)
        effects.append(_ping_dead_member(state, target.name, target.address))
        effects += _dial_team_device(state, state.members.get(target.name), now)
    return effects


def _ping_recent_loss(state: MembershipState, now: float) -> list[Effect]:
    """
    Draw lots to send an extra ping between this node's turns.

    A heal mostly waits for the first ping that crosses the partition. These pings
    shorten that wait, but no heal depends on them. They therefore never dial, stop
    during a heal, and become rarer along with the probes of a node that runs late.
    """
    members = state.members
    if not members.dead or state.healing.progress.is_under_way(now):
        return []
    nodes_between_turns = members.live_count - DEAD_MEMBER_PINGS
    our_share = EXTRA_PING_RATE * state.config.probe_interval / nodes_between_turns
    if state.rng.random() >= our_share:
        return []
    latest = islice(reversed(members.dead.values()), MAX_CANDIDATES)
    lost = [member for member in latest if _is_recent_loss(state, member, now)]
    if not lost:
        return []
    target = state.rng.choice(lost)
    return [_ping_dead_member(state, target.name, target.address)]


def _is_recent_loss(state: MembershipState, member: MemberRecord, now: float) -> bool:
    # Serf agents return at the pace of their own gossip. A member restored from disk
    # may have been gone for long.
    if member.key is None or member.is_restored:
        return False
    if member.address == state.local.address:
        return False
    return member.may_be_partitioned and now < member.changed_at + EXTRA_PING_DURATION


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
        for member in state.members.left.values()
        if _is_departed_device(state, member, now)
    ]
    if not departed:
        return [timer]
    target = state.rng.choice(departed)
    ping = _ping_dead_member(state, target.name, target.address)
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
    if _is_in_lost_group(state, target.address) and not _is_among(state, GROUP_SIZE):
        return [timer]
    attempt = start_push_pull(
        state, target.address, Purpose.RECONNECT, now, expected=target.name
    )
    return [attempt, timer]


def is_our_turn_to_retry(state: MembershipState, address: Address) -> bool:
    """
    Decide whether to connect to a seed that the other nodes may be retrying too.

    Connections that wait out an outage all complete just after it, and each brings a
    member list. Only a few random nodes therefore retry, and fewer still after the loss
    of a group, when each list would start a heal.
    """
    count = GROUP_SIZE if _is_in_lost_group(state, address) else RETRYING_NODES
    return _is_among(state, count)


def _is_in_lost_group(state: MembershipState, address: Address) -> bool:
    is_lost = any(
        member.address == address and member.key is not None
        for member in _dead_members(state)
    )
    return is_lost and _has_lost_group(state)


def _is_among(state: MembershipState, count: int) -> bool:
    """Draw lots, so that about ``count`` of the live members get True."""
    probability = count / state.members.live_count
    return probability >= 1 or state.rng.random() < probability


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
    if not name or member is state.local:
        return []
    if member is None:
        return _rejoin_if_alone(state, address, now)
    if member.is_live:
        if member.address != address:
            # The member may have moved. Check whether its old address still responds.
            state.members.probe_soon(name)
        elif member.state is State.SUSPECT:
            return expect_heal(state, now)
        return []
    if member.status is not Status.DEAD or member.address != address:
        return _prompt_refutation(state, member, address, now)
    is_small = state.members.live_count <= MAX_SIZE_TO_PING_ALL_DEAD
    if is_small and not state.is_detecting_partition(now):
        return _make_contact(state, name, address, now, is_one_of_many=True)
    # Pings keep arriving throughout a one-way partition. Each would draw a member list
    # from its receiver, and hold up the detection of the rest of a group. Only an ack
    # shows that both directions work.
    if not state.healing.greeted.allows(name, RETRY_INTERVAL, now):
        return []
    return [_ping_dead_member(state, name, address, is_one_of_many=True)]


def handle_members_returned(
    state: MembershipState, names: list[NodeName], now: float
) -> list[Effect]:
    """
    Follow up on dead members that have turned out to be alive.

    A single member may have restarted, or it may be the first sign that a partition has
    ended. Every node sees it return, but only the node that is responsible for it
    compares member lists with it. If many return, some node has done that already.
    """
    members = [member for member in state.members.named(names) if member.key]
    effects: list[Effect] = []
    if any(state.has_just_returned(member, now) for member in members):
        effects += _note_contact(state, now)
    if len(members) > 1:
        state.healing.progress.comparison_started(now)
    for member in members:
        if member.key in state.links:
            effects += flood.send_recent_claims(state, member.key, now)
        may_compare = state.healing.progress.may_compare(now)
        if may_compare and _is_responsible_for(state, member):
            effects += _compare_lists_soon(state, member, now)
    return effects


def handle_suspect_ack(
    state: MembershipState, name: NodeName, now: float
) -> list[Effect]:
    """Treat an ack from one of many suspects as the end of a short partition."""
    suspect = state.members.suspects.get(name)
    if suspect is None or suspect.key is None or not state.is_detecting_partition(now):
        return []
    return _make_contact(state, name, suspect.address, now, is_one_of_many=True)


def may_be_from_far_side(
    state: MembershipState, sources: Iterable[MemberRecord | None], now: float
) -> bool:
    """
    Return whether accusations may have crossed a partition that has just ended.

    Args:
        state: The membership state.
        sources: The accusers, and the member that has passed the accusations on.
        now: The current time in seconds.
    """
    if any(each and each.state is not State.ALIVE for each in sources):
        return _has_lost_group(state)
    # The other side has members that are alive here only until it has been detected.
    has_contact = state.healing.progress.is_under_way(now)
    return has_contact and (state.is_group_failure or state.is_detecting_partition(now))


def make_way(state: MembershipState, size: int, now: float) -> list[Effect]:
    """
    Put off the work that would compete with a heal of ``size`` claims, or repeat it.

    A member that is busy with a large heal would be late with its acks, and one that
    the heal has not reached would take our probe as a reason to start another.
    """
    healing = state.healing
    if not healing.progress.has_frame(now):
        # The members that the heal has missed are about to refute.
        state.pace.refill(flood.ROUNDS)
        healing.forwarded.clear()
    healing.progress.frame_sent(now)
    _interrupt_detection(state, size, now)
    return _note_contact(state, now)


def expect_heal(state: MembershipState, now: float) -> list[Effect]:
    """
    Stop detecting a partition for a moment, because something has come across it.

    Every node is busy accusing the other side. That would hold up the comparison, and
    the accusations would now reach the healthy members' own side.
    """
    if not state.is_detecting_partition(now):
        return []
    if not _interrupt_detection(state, state.members.count, now):
        return []
    flood.drop_accusations(state)
    return _note_contact(state, now)


def _interrupt_detection(state: MembershipState, size: int, now: float) -> bool:
    """Start a quiet period if a heal is large enough, and return whether one began."""
    earliest = state.probing.interrupted_at + QUIET_INTERVAL * state.pace.slowdown(now)
    if size <= LARGE_HEAL_SIZE or now < earliest:
        return False
    interrupt_detection(state, now)
    return True


def handle_link_opened(
    state: MembershipState, peer: AuthorKey, now: float
) -> list[Effect]:
    """Record a new link, bring its peer up to date, and look for it if it is dead."""
    state.links[peer] = now
    effects = flood.send_recent_claims(state, peer, now)

    # The push/pulls that a node starts when it wakes up fail if its network is not back
    # yet, or if its relay has died in the meantime.
    partner = state.members.with_key(peer)
    if partner is not None and state.push_pull.is_due_after_stall:
        effects.append(
            start_push_pull(
                state, partner.address, Purpose.ROUTINE, now, expected=partner.name
            )
        )

    # A member that changed its name has several records. Use the newest dead one.
    dead_records = [
        member
        for member in state.members.view.all_with_key(peer)
        if _is_sought(state, member, now)
    ]
    if dead_records:
        newest = max(reversed(dead_records), key=lambda member: member.changed_at)
        for delay in LINK_PING_DELAYS:
            effects.append(after(delay, _ping_if_still_dead, newest.name))
    return effects


def _ping_if_still_dead(
    state: MembershipState, name: NodeName, now: float
) -> list[Effect]:
    member = state.members.get(name)
    if member is None or not _is_sought(state, member, now):
        return []
    return [_ping_dead_member(state, name, member.address)]


def _dead_members(state: MembershipState) -> list[MemberRecord]:
    """Return the dead members, except for any whose address this node now uses."""
    by_name = state.members.named(sorted(state.members.dead))
    return [member for member in by_name if member.address != state.local.address]


def _ping_candidates(state: MembershipState) -> list[DeadMember]:
    """Return dead members to look for, including some that are no longer listed."""
    listed = _sample(state, list(state.members.dead.values()))
    unlisted = _sample(state, list(state.last_addresses.values()))
    candidates = [member.as_dead_member() for member in listed]
    candidates += [each for each in unlisted if state.members.get(each.name) is None]
    return [each for each in candidates if each.address != state.local.address]


def _sample(state: MembershipState, oldest_first: list[Item]) -> list[Item]:
    """Reduce a long list to its latest items, and a random choice of the others."""
    if len(oldest_first) <= MAX_CANDIDATES:
        return oldest_first
    half = MAX_CANDIDATES // 2
    return state.rng.sample(oldest_first[:-half], half) + oldest_first[-half:]


def _split_off_latest_loss(
    candidates: list[DeadMember], window: float
) -> tuple[list[DeadMember], list[DeadMember]]:
    """Return the members that last fell silent together, and then all the others."""
    times = (each.died_at for each in candidates if not each.has_crashed)
    cutoff = max(times, default=0.0) - window
    latest = []
    others = []
    for each in candidates:
        if each.died_at >= cutoff and not each.has_crashed:
            latest.append(each)
        else:
            others.append(each)
    return latest, others


def _has_lost_group(state: MembershipState) -> bool:
    lost, _ = _split_off_latest_loss(_ping_candidates(state), STRAGGLER_WINDOW)
    return len(lost) + len(state.members.suspects) >= GROUP_SIZE


def _choose_ping_target(candidates: list[DeadMember], turn: int) -> DeadMember:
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
    state: MembershipState,
    name: NodeName,
    address: Address,
    *,
    is_one_of_many: bool = False,
) -> SendPacket:
    """Ping a member by name, so that a stranger at its address does not respond."""
    ping = state.ping(name, on_ack(_handle_ack, name, address, is_one_of_many))
    return SendPacket(to=address, parts=(encode(ping),))


def _handle_ack(
    state: MembershipState,
    name: NodeName,
    address: Address,
    is_one_of_many: bool,
    now: float,
) -> list[Effect]:
    member = state.members.get(name)
    if member is None or _is_sought(state, member, now):
        return _make_contact(state, name, address, now, is_one_of_many=is_one_of_many)
    return []


def _is_sought(state: MembershipState, member: ListedMember, now: float) -> bool:
    """Return whether a member may be running on the other side of a partition."""
    return member.status is Status.DEAD or _is_departed_device(state, member, now)


def _is_departed_device(
    state: MembershipState, member: ListedMember, now: float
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
    if not state.healing.progress.may_compare(now):
        return []
    state.healing.progress.comparison_started(now)
    return [start_push_pull(state, address, Purpose.RECONNECT, now)]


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
    state: MembershipState,
    name: NodeName,
    address: Address,
    now: float,
    *,
    is_one_of_many: bool,
) -> list[Effect]:
    """
    Start partition recovery after hearing from a member that we had lost.

    ``is_one_of_many`` says that many other nodes may be making contact right now.
    """
    if not state.healing.greeted.allows((name, address), RETRY_INTERVAL, now):
        return []

    effects: list[Effect] = [Count("heals.contacts"), *_note_contact(state, now)]
    member = state.members.get(name)
    if member is not None and member.key is not None and _has_lost_group(state):
        effects += expect_heal(state, now)
        # Separate refutations would only hold up the claims that bring back everyone.
        delay = RETRY_INTERVAL + min(_volunteer_window(state), HEAL_DURATION) / 2
        delay *= state.pace.slowdown(now)
        effects.append(after(delay, _greet_if_still_lost, name, address))
        if is_one_of_many:
            return effects + _compare_lists_soon(state, member, now)
    else:
        effects += _greet(state, name, address, now)
        is_large = state.members.live_count > LARGE_HEAL_SIZE
        if is_one_of_many and is_large and member is not None and member.key:
            # Once the member has refuted, the node that is responsible for it compares.
            return effects
    if state.healing.progress.may_compare(now):
        effects += _compare_lists(state, member, address, now)
    return effects


def _greet_if_still_lost(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    member = state.members.get(name)
    if member is None or member.state is State.ALIVE:
        return []
    if member.state is State.SUSPECT:
        return [member.packet(state.ping(name), state.suspicion_of(member))]
    return _greet(state, name, address, now)


def _greet(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """Prompt a dead member to refute, and refute our own death on its side."""
    effects: list[Effect] = []
    member = state.members.get(name)
    # Once per partition is enough: skip this if we have done it since the member died.
    if member is None or state.healing.refuted_at <= member.changed_at:
        state.healing.refuted_at = now
        effects += raise_incarnation(state)
    return effects + _send_greeting(state, name, address)


def _send_greeting(
    state: MembershipState, name: NodeName, address: Address
) -> list[Effect]:
    """Send a dead member a ping, a suspicion to refute, and our own alive message."""
    parts = [encode(state.ping(name))]
    member = state.members.get(name)
    if member is not None and not member.is_restored:
        parts.append(encode(state.suspicion_of(member)))

    alive = encode(state.local.as_alive())
    if state.broadcasts.fits(*parts, alive):
        return [SendPacket(to=address, parts=(*parts, alive))]
    # Very long names and tags do not fit in a single packet.
    return [
        SendPacket(to=address, parts=(alive,)),
        SendPacket(to=address, parts=tuple(parts)),
    ]


def _note_contact(state: MembershipState, now: float) -> list[Effect]:
    """
    Discard pending reports of failures, because a partition may have just ended.

    Suspicions and deaths in the gossip queue would now reach healthy members on the
    other side. Verifications in progress continue, since their pings will get through.
    """
    state.healing.progress.contact_made(now)
    if now < state.flood.accusations_dropped_at + RETRY_INTERVAL:
        return []
    state.flood.accusations_dropped_at = now
    state.broadcasts.claims.drop_suspicions()
    # In a large cluster, the heal's claims take longer to arrive.
    is_small = state.members.live_count <= MAX_SIZE_TO_PING_ALL_DEAD
    delay = SWEEP_DELAY if is_small else RETRY_INTERVAL
    return [after(delay * state.pace.slowdown(now), _sweep)]


def _sweep(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping the members that are still dead or suspect shortly after the start of a heal.

    Nobody vouches for Serf agents or, if the cluster split more than two ways, for the
    members in the other partitions. Each node normally pings only the members that it
    is responsible for. In a small cluster it pings all of them: it may be the only node
    that knows of a death, in which case no other node would prompt the member to
    refute. So does a node that has just started, because it may be the only one that
    can reach them, and they do not look for a member that has left.
    """
    missing = [*_dead_members(state), *state.members.suspects.values()]
    targets = state.rng.sample(missing, min(len(missing), MAX_CANDIDATES))

    alive_count = state.members.live_count - len(state.members.suspects)
    has_just_started = now < state.serf.started_at + DETECTION_PERIOD
    limit = MAX_SEARCHED_MEMBERS if has_just_started else MAX_SIZE_TO_PING_ALL_DEAD
    if alive_count + len(missing) > limit:
        targets = [member for member in targets if _is_responsible_for(state, member)]
    return [
        check_on_suspect(state, member, None, now)
        if member.is_live
        else _ping_dead_member(state, member.name, member.address, is_one_of_many=True)
        for member in targets[:MAX_SWEEP_PINGS]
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


def _compare_lists_soon(
    state: MembershipState, member: MemberRecord, now: float
) -> list[Effect]:
    """Compare lists with a member, but first give other nodes' heals time to arrive."""
    if state.healing.is_volunteer:
        return []
    if not _has_lost_group(state):
        return _compare_lists(state, member, member.address, now)
    state.healing.is_volunteer = True
    delay = state.rng.uniform(0, _volunteer_window(state)) * state.pace.slowdown(now)
    comparisons = state.healing.progress.comparisons
    return [after(delay, _compare_unless_healed, member, comparisons)]


def _volunteer_window(state: MembershipState) -> float:
    return SECONDS_PER_VOLUNTEER * state.members.live_count


def _compare_unless_healed(
    state: MembershipState, member: MemberRecord, comparisons: int, now: float
) -> list[Effect]:
    state.healing.is_volunteer = False
    progress = state.healing.progress
    if progress.comparisons > comparisons or not progress.may_compare(now):
        return []
    return _compare_lists(state, member, member.address, now)


def _compare_lists(
    state: MembershipState, member: MemberRecord | None, address: Address, now: float
) -> list[Effect]:
    """Start a push/pull with a member on the other side, and open a link to it."""
    state.healing.progress.comparison_started(now)
    if member is None or member.key is None:
        # A Serf agent would start to suspect the healthy members that we list as dead.
        return [start_push_pull(state, address, Purpose.HEAL, now, alive_only=True)]
    push_pull = start_push_pull(state, address, Purpose.HEAL, now)
    if member.state is State.SUSPECT:
        # The partition was too short to close the links across it.
        return [push_pull]
    return [WantLink(peer=member.key, address=address), push_pull]
