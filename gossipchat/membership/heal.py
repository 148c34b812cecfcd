"""
How the dead come back, as after a cut. (How they died is in ``death``.)

In the SWIM paper a death is final. Here, as in memberlist, a member undoes its own by
raising its incarnation, which it also does at every restart (``LocalNode.restored``).
After a cut each side believes the whole other side dead. memberlist lets the members
find that out one by one. Here they are told all at once:

1. **Contact.** A dead member answers a ping (``reconnect``), or pings us. We tell it
   that it is suspected, so that it refutes, and ask for a link to it.
2. **Comparison.** One push/pull with it shows who is alive to one side only.
3. **Naming.** Those are named in a ``Heal``, which floods over the links of both sides.
   Each one named raises its incarnation.
4. **Claims.** The new incarnations flood over the links too, as ``Claims``: hundreds in
   one frame, where a packet of gossip has five.

Both floods end as gossip does: a node passes on only what is news to it. So it does not
matter how many members make contact in the same moment.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import blake2b

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.effects import Count, SendOverLinks, StartTimer, WantLink
from gossipchat.errors import DecodeError
from gossipchat.membership.death import MOST_ASKED, hear_proven
from gossipchat.membership.events import Effect, OpenStream, SendPacket, Status
from gossipchat.membership.members import MemberRecord, leaps
from gossipchat.membership.pacing import batched
from gossipchat.membership.probe import ping_suspect
from gossipchat.membership.push_pull import (
    exchange_with_dead,
    fault_of,
    merge,
    push_pull_state,
)
from gossipchat.membership.reconnect import dead_members, ping_dead
from gossipchat.membership.refutation import raise_incarnation
from gossipchat.membership.state import DeadMemberPing, MembershipState
from gossipchat.membership.updates import apply_alive, restart_suspicions
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import (
    DIGEST_BYTES,
    MAX_NAMED,
    MAX_TOLD,
    NONCE_BYTES,
    Brief,
    Claims,
    ClaimsWanted,
    Heal,
    Told,
)
from gossipchat.wire.memberlist import (
    Alive,
    Dead,
    Message,
    Ping,
    PushPull,
    State,
    decode,
    encode,
)

REPEAT_AFTER = 1.0
"""Seconds until a step is taken again: greeting the same member, a comparison, a new
start for suspects. A heal takes some round trips, so the last has worked by then."""

HEALING = 30.0
"""Seconds after a cut's end in which claims go over links, too."""

NAMED_FOR = 10.0
"""Seconds for which it is no news that a member was named, and new links hear of it."""

SEARCH_AFTER = 0.3
"""Seconds after which whoever is still dead was not reached by the flood."""

SMALL_CLUSTER = 8
"""Among so many members it takes 16 pings at most if each looks for all the dead."""

GATHERING = 0.01
"""Seconds from one frame of news to the next: with a frame for each claim, n members at
k links would send n * n * k."""

AT_ONCE = 256
"""Members that one frame tells of, or one search looks at: some milliseconds' work."""


class HealStream(Struct, frozen=True):
    """Stream: the push/pull with a member from beyond a cut."""

    serial: int


class SearchDue(Struct, frozen=True):
    """Timer: ping those who are still dead to us."""


class FloodDue(Struct, frozen=True):
    """Timer: what was gathered goes over the links."""


# --- 1. contact -----------------------------------------------------------------------


def dead_member_acked(
    state: MembershipState, ping: DeadMemberPing, now: float
) -> list[Effect]:
    """
    A dead member has answered. If the ping did not name it, that may be anybody at its
    address: then it is pinged once more, by name.
    """
    entry = state.members.get(ping.name)
    if entry is not None and entry.status is not Status.DEAD:
        return []
    if not ping.by_name:
        return [ping_dead(state, ping.name, ping.address)]
    return _contact(state, ping.name, ping.address, now)


def pinged_by(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """
    A member that pings us is alive, even if it is dead to us.

    If it pings from a new address, or is said to have left, it is only told that it is
    suspected. Then it refutes, unless it really is leaving. If we know nobody at all,
    we have lost our memory of the cluster, and join by it.
    """
    entry = state.members.get(name)
    if not name or entry is state.us or not state.config.heal:
        return []
    if entry is None:
        if len(state.members) > 1 or now < state.healing.compared + REPEAT_AFTER:
            return []
        state.healing.compared = now
        return [exchange_with_dead(state, address)]
    if entry.lives:
        if entry.address != address:  # is it still where we know it?
            state.members.probe_soon(name)
        return []
    if entry.address == address and entry.status is Status.DEAD:
        return _contact(state, name, address, now)
    if entry.key is None or not state.healing.greeted.allows(name, REPEAT_AFTER, now):
        return []
    return [SendPacket(address, (encode(state.suspicion_of(entry)),))]


def returned(state: MembershipState, name: NodeName, now: float) -> list[Effect]:
    """*name* has refuted its death by itself: one of the living compares with it."""
    state.returned.put(name, now)
    entry = state.members.get(name)
    if (
        not state.config.heal
        or entry is None
        or now < state.healing.compared + REPEAT_AFTER
    ):
        return []
    if entry.key is None or not _is_ours(state, entry):
        return []
    return [
        *_cut_is_over(state, now),
        WantLink(entry.key, entry.address),
        *_compare(state, entry.address, now),
    ]


def search_due(state: MembershipState) -> list[Effect]:
    """
    Ping our share of the dead: the flood misses agents and third partitions.

    A small cluster does not share the work. There we may be the only one who knows of a
    death, and then nobody else would tell that member to refute it.
    """
    dead = dead_members(state)
    some = state.chance.sample(dead, min(len(dead), AT_ONCE))
    is_small = state.members.count_alive + len(dead) <= SMALL_CLUSTER
    ours = [entry for entry in some if is_small or _is_ours(state, entry)]
    return [ping_dead(state, one.name, one.address) for one in ours[:MOST_ASKED]]


def _is_ours(state: MembershipState, entry: MemberRecord) -> bool:
    """Whether we are the one to look after *entry*; all members find the same one."""
    return (
        next(state.members.in_charge_of(entry.place, but=entry), state.us) is state.us
    )


def _contact(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """Greet it: with a ping, our suspicion of it, and a refutation of our own death."""
    healing, us, entry = state.healing, state.us, state.members.get(name)
    if not healing.greeted.allows((name, address), REPEAT_AFTER, now):
        return []
    if not state.config.heal:
        return [exchange_with_dead(state, address)]
    effects: list[Effect] = [Count("heals.contacts"), *_cut_is_over(state, now)]
    if entry is None or healing.raised <= entry.changed:  # once for each cut
        healing.raised = now
        effects += raise_incarnation(state)
    parts = [encode(Ping(state.next_seq_no(), name, us.address, us.name))]
    if entry is not None and entry.incarnation:
        parts.append(encode(state.suspicion_of(entry)))
    parts.append(encode(us.as_alive()))
    if not state.broadcasts.fit(parts):  # names and tags are very long
        effects.append(SendPacket(address, (parts.pop(),)))
    effects.append(SendPacket(address, tuple(parts)))
    if entry is not None and entry.key is not None:
        effects.append(WantLink(entry.key, address))
    return effects + _compare(state, address, now)


def _cut_is_over(state: MembershipState, now: float) -> list[Effect]:
    """
    Suspicions and deaths that wait to be gossiped are dropped. All suspects have their
    whole time to refute again, and up to ``MOST_ASKED`` of them are pinged.
    """
    if now < state.healing.began + REPEAT_AFTER:
        return []
    state.healing.began = now
    state.broadcasts.drop_suspicions()
    suspects = state.members.choose(MOST_ASKED, lambda one: one.state is State.SUSPECT)
    return [
        *restart_suspicions(state, now),
        *(ping_suspect(state, entry) for entry in suspects),
        StartTimer(SearchDue(), SEARCH_AFTER),
    ]


# --- 2. comparison --------------------------------------------------------------------


def _compare(state: MembershipState, address: Address, now: float) -> list[Effect]:
    """Begin a push/pull. It omits our dead, whom a Serf agent would then suspect."""
    if now < state.healing.compared + REPEAT_AFTER:
        return []
    state.healing.compared = now
    stream = HealStream(state.next_seq_no())
    told = push_pull_state(state, join=False, living=True)
    return [OpenStream(stream, address, told, state.config.tcp_timeout)]


def compared(state: MembershipState, answer: Message, now: float) -> list[Effect]:
    """The other side has told whom it has alive, before it has merged our list."""
    if not isinstance(answer, PushPull):
        return [Count("exchanges.refused")]
    if fault_of(state, answer) is not None:
        return [Count("dropped.versions")]
    named = hear_heal(state, None, _who_differs(state, answer), now)
    return named + merge(state, answer, now)


def _who_differs(
    state: MembershipState, answer: PushPull
) -> list[tuple[NodeName, int]]:
    """
    Members that are alive to one side only, with the incarnation that they must raise
    theirs above: that of the side which has them dead, where it says so.
    """
    theirs = {node.name: node for node in answer.nodes}
    differing = []
    for entry in state.members.others():
        node = theirs.get(entry.name)
        there = node.state if node is not None else State.DEAD
        if entry.state is State.ALIVE and there is not State.ALIVE:
            differing.append((entry.name, (node or entry).incarnation))
        elif there is State.ALIVE and entry.state is not State.ALIVE:
            differing.append((entry.name, entry.incarnation))
    return differing


# --- 3. naming ------------------------------------------------------------------------


def hear_heal(
    state: MembershipState,
    peer: AuthorKey | None,
    named: Iterable[tuple[NodeName, int]],
    now: float,
) -> list[Effect]:
    """*peer* (None: we) names members, each with the incarnation that it must beat."""
    healing, news = state.healing, dict[NodeName, int]()
    for name, above in named:
        entry = state.members.get(name)
        if entry is None or leaps(above, entry.incarnation):
            continue
        if above > entry.named_above or now >= entry.named_at + NAMED_FOR:
            entry.named_above, entry.named_at = above, now
            news[name] = above
    if not news or not state.config.heal:
        return []
    healing.compared = now  # one member's comparison serves all
    effects: list[Effect] = [Count("heals", len(news)), *_cut_is_over(state, now)]
    healing.names_to_tell |= dict.fromkeys(news, peer)
    for entry in state.members.named(news):
        if entry.incarnation > entry.named_above:  # already raised: repeat its claim
            healing.claims_to_tell[entry.name] = None
        elif entry is state.us:
            healing.raised = now
            effects += raise_incarnation(state, entry.named_above)
    return effects if healing.gathering else effects + flood_due(state)


def link_made(state: MembershipState, peer: AuthorKey, now: float) -> list[Effect]:
    """A new link may lead to the other side: it hears who was named, and who lives."""
    state.links[peer] = None
    if now >= state.healing.began + HEALING:
        return []
    named = [entry for entry in state.members if now < entry.named_at + NAMED_FOR]
    return [SendOverLinks(frame, (peer,)) for frame in _frames(named, state.members)]


def flood_due(state: MembershipState) -> list[Effect]:
    """Send all that was gathered over all links, but not to who told us all of it."""
    healing, members = state.healing, state.members
    names, healing.names_to_tell = healing.names_to_tell, {}
    claims, healing.claims_to_tell = healing.claims_to_tell, {}
    healing.gathering = bool(names or claims)
    if not healing.gathering:
        return []
    sources = {*names.values(), *claims.values()}
    but = sources.pop() if len(sources) == 1 else None
    frames = _frames(members.named(names), members.named(claims))
    again = StartTimer(FloodDue(), GATHERING)
    return [*(SendOverLinks(frame, but=but) for frame in frames), again]


def _frames(
    named: Iterable[MemberRecord], claiming: Iterable[MemberRecord]
) -> list[Heal | Claims]:
    rows = [(entry.name, entry.named_above) for entry in named]
    briefs = [brief(entry) for entry in claiming if entry.state is State.ALIVE]
    heals = [Heal(bytes(NONCE_BYTES), some) for some in batched(rows, MAX_NAMED)]
    return [*heals, *map(Claims, batched(briefs, AT_ONCE))]


# --- 4. Claims, in brief: a name, an incarnation and a hash over what else an alive
# message says. Who holds the same address, tags and versions needs no more.


def brief(entry: MemberRecord) -> Brief:
    """What *entry* claims, in brief."""
    address = entry.address.packed + entry.address.port.to_bytes(2)
    whole = b"".join((address, bytes(entry.vsn), entry.meta))
    digest = blake2b(whole, digest_size=DIGEST_BYTES).digest()
    return Brief(entry.name, entry.incarnation, digest)


def pass_claims_on(
    state: MembershipState,
    names: Sequence[NodeName],
    source: AuthorKey | None,
    now: float,
) -> list[Effect]:
    """There is news of *names*, from the link to *source*: flood it, during a heal."""
    healing = state.healing
    if not names or now >= healing.began + HEALING:
        return []
    healing.claims_to_tell |= dict.fromkeys(names, source)
    return [] if healing.gathering else flood_due(state)


def hear_claims(
    state: MembershipState, peer: AuthorKey, claims: Claims, now: float
) -> list[Effect]:
    """Believe what is news, and ask for the whole of what we can't complete."""
    effects: list[Effect] = []
    wanted: list[NodeName] = []
    for told in claims.briefs:
        entry = state.members.get(told.name)
        newer = entry is None or told.incarnation > entry.incarnation
        # who is only remembered comes back at the incarnation that it had
        if entry is state.us or (entry is not None and entry.listed and not newer):
            continue
        if entry is not None and brief(entry).digest == told.digest:
            claim = replace(entry.as_alive(), incarnation=told.incarnation)
            effects += apply_alive(state, claim, now)
        elif newer and state.healing.wanted.first(told.name, told.incarnation, peer):
            wanted.append(told.name)
    if wanted:
        effects.append(SendOverLinks(ClaimsWanted(tuple(wanted)), (peer,)))
    return effects


def tell_whole_claims(
    state: MembershipState, peer: AuthorKey, wanted: ClaimsWanted
) -> list[Effect]:
    """Send *peer* the full alive messages that it has asked for."""
    entries = state.members.named(wanted.names)
    bodies = [encode(one.as_alive()) for one in entries if one.state is State.ALIVE]
    return [SendOverLinks(Told(some), (peer,)) for some in batched(bodies, MAX_TOLD)]


def hear_whole_claims(
    state: MembershipState, peer: AuthorKey, told: Told, now: float
) -> list[Effect]:
    """*peer* says in full what it knows: who lives, or that a death is proven."""
    effects: list[Effect] = []
    for body in told.messages:
        try:
            message = decode(body)
        except DecodeError:
            effects.append(Count("dropped.told"))
            continue
        match message:
            case Alive():
                effects += apply_alive(state, message, now)
            case Dead():
                effects += hear_proven(state, peer, message, now)
    return effects
