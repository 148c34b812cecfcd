"""
How the dead come back, as after a cut. (How they died is in ``death``.)

In the SWIM paper a death is final. Here, as in memberlist, a member undoes its own by
raising its incarnation, which it also does at every restart (``MemberRecord.of``).
After a cut each side believes the whole other side dead. memberlist lets the members
find that out one by one. Here they are told all at once:

1. **Contact.** The dead are pinged now and then. When one answers, or pings us, we tell
   it that it is suspected, so that it refutes, and ask for a link to it.
2. **Comparison.** One push/pull with it shows who is alive to one side only.
3. **Naming.** Those are named in a ``Heal``, which floods over the links of both sides.
   Each one named raises its incarnation.
4. **Claims.** The new incarnations flood over the links too, in ``Claims``: a hundred
   to a frame, where a packet of gossip has five.

Both floods end as gossip does: a node passes on only what is news to it. So it does not
matter how many members make contact in the same moment.
"""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice

from gossipchat.effects import Count, SendOverLinks, WantLink
from gossipchat.errors import DecodeError
from gossipchat.membership.death import (
    MAX_ACCUSED_PINGS,
    hear_proven,
    restart_suspicions,
)
from gossipchat.membership.events import Effect, SendPacket, Status
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.probe import ping_suspect
from gossipchat.membership.push_pull import Purpose, exchange, merge, versions_fault
from gossipchat.membership.refutation import raise_incarnation
from gossipchat.membership.state import MembershipState, after, on_ack
from gossipchat.membership.updates import apply_alive
from gossipchat.types import Address, AuthorKey, NodeName, batched
from gossipchat.wire import frames, memberlist
from gossipchat.wire.frames import Claims, Heal
from gossipchat.wire.memberlist import NO_NAME, Ping, PushPull, State, encode

NEWLY_DEAD = 16
"""Every second ping to the dead goes to one of so many who died last."""
RETRY_INTERVAL = 1.0
"""Seconds until a step is taken again: greeting the same member, a comparison, a new
start for suspects. A heal takes some round trips, so the last has worked by then."""
HEALING = 30.0
"""Seconds after a cut's end in which claims go over links, too."""
HEAL_REQUEST_TTL = 10.0
"""Seconds for which it is no news that a member was named, and new links hear of it."""
SEARCH_AFTER = 0.3
"""Seconds after which whoever is still dead was not reached by the flood."""
SMALL_CLUSTER = 8
"""Among so many members it takes 16 pings at most if each looks for all the dead."""
FLOOD_INTERVAL = 0.01
"""Seconds from one frame of news to the next: with a frame for each claim, n members at
k links would send n * n * k."""
MOST_INTRODUCED = 1024
"""Members of which a new link hears, in some 200 kB; a push/pull brings the rest."""
AT_ONCE = 256
"""Members that one search looks at: some milliseconds' work."""
RECONNECT_MEMORY = 30 * 86_400.0
"""Seconds for which the dead are looked for, even when no longer listed."""


# --- 1. contact -----------------------------------------------------------------------


def ping_a_dead_member(state: MembershipState, now: float) -> list[Effect]:
    """
    In some periods, so that all the living together ping ``reconnect_pings`` of the
    dead in each. It goes by turns: by chance, one would now and then wait for long.
    As most stay dead, the ping omits even the name.
    """
    config, healing, turn = state.config, state.healing, int(state.healing.turns)
    healing.turns += min(1.0, config.reconnect_pings / state.members.live_count)
    if int(healing.turns) == turn:
        return []
    dead = [(one.changed, one.name, one.address) for one in _dead_members(state)]
    for name, (address, since) in state.last_addresses.items():
        unknown = state.members.get(name) is None and address != state.local.address
        if unknown and now - since <= RECONNECT_MEMORY:
            dead.append((since, name, address))
    if not dead:
        return []
    if len(dead) > NEWLY_DEAD:
        dead, turn = nlargest(NEWLY_DEAD, dead) if turn % 2 else dead, turn // 2
    _, name, address = dead[turn % len(dead)]
    return [_ping_dead(state, name, address, by_name=False)]


def reconnect(state: MembershipState, now: float) -> list[Effect]:
    """Serf's way, over TCP: all the living together try as many as there are dead."""
    again = after(state.config.reconnect_interval, reconnect)
    dead = _dead_members(state)
    if not dead or state.rng.random() > len(dead) / state.members.live_count:
        return [again]
    address = state.rng.choice(dead).address
    return [exchange(state, address, Purpose.RECONNECT), again]


def _dead_members(state: MembershipState) -> list[MemberRecord]:
    """All the dead, but for those whose address is ours now: only we would answer."""
    dead = (entry for entry in state.members if entry.status is Status.DEAD)
    return [entry for entry in dead if entry.address != state.local.address]


def _ping_dead(
    state: MembershipState, name: NodeName, address: Address, by_name: bool = True
) -> SendPacket:
    ping = state.ping(name, on_ack(_dead_acked, name, address, by_name))
    ping = ping if by_name else Ping(ping.seq_no, NO_NAME)
    return SendPacket(address, (encode(ping),))


def _dead_acked(
    state: MembershipState, name: NodeName, at: Address, by_name: bool, now: float
) -> list[Effect]:
    """
    Anybody at that address answers a ping without a name: ask again, with it. Even if
    it is alive to us by now, for only that ping says who we are (``pinged_by``).
    """
    if not by_name:
        return [_ping_dead(state, name, at)]
    entry = state.members.get(name)
    is_dead = entry is None or entry.status is Status.DEAD
    return _contact(state, name, at, now) if is_dead else []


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
    if not name or entry is state.local or not state.config.heal:
        return []
    if entry is None:
        knows_nobody = len(state.members) == 1
        return _compare(state, address, Purpose.RECONNECT, now) if knows_nobody else []
    if entry.is_live:
        if entry.address != address:  # is it still where we know it?
            state.members.probe_soon(name)
        return []
    if entry.address == address and entry.status is Status.DEAD:
        return _contact(state, name, address, now)
    if entry.key is None or not state.healing.greeted.allows(name, RETRY_INTERVAL, now):
        return []
    return [SendPacket(address, (encode(state.suspicion_of(entry)),))]


def returned(state: MembershipState, name: NodeName, now: float) -> list[Effect]:
    """*name* is alive again, after a restart or a cut: one member compares with it."""
    entry = state.members.get(name)
    is_due = state.config.heal and now >= state.healing.compared + RETRY_INTERVAL
    if not (is_due and entry and entry.key and _is_ours(state, entry)):
        return []
    effects = [*_cut_may_be_over(state, now), WantLink(entry.key, entry.address)]
    return effects + _compare(state, entry.address, Purpose.HEAL, now)


def _is_ours(state: MembershipState, entry: MemberRecord) -> bool:
    """Whether we are the one to look after *entry*; all members find the same one."""
    return state.members.in_charge_of(entry.place, 1, but=entry) in ([], [state.local])


def _contact(
    state: MembershipState, name: NodeName, address: Address, now: float
) -> list[Effect]:
    """Greet it: with a ping, our suspicion of it, and a refutation of our own death."""
    healing, us, entry = state.healing, state.local, state.members.get(name)
    if not healing.greeted.allows((name, address), RETRY_INTERVAL, now):
        return []
    if not state.config.heal:
        return [exchange(state, address, Purpose.RECONNECT)]
    effects: list[Effect] = [Count("heals.contacts"), *_cut_may_be_over(state, now)]
    if entry is None or healing.raised <= entry.changed:  # once for each cut
        healing.raised = now
        effects += raise_incarnation(state)
    parts = [encode(state.ping(name))]
    if entry is not None and entry.incarnation:
        parts.append(encode(state.suspicion_of(entry)))
    parts.append(encode(us.as_alive()))
    if not state.broadcasts.fits(*parts):  # names and tags are very long
        effects.append(SendPacket(address, (parts.pop(),)))
    effects.append(SendPacket(address, tuple(parts)))
    if entry is not None and entry.key is not None:
        effects.append(WantLink(entry.key, address))
    return effects + _compare(state, address, Purpose.HEAL, now)


def _cut_may_be_over(state: MembershipState, now: float) -> list[Effect]:
    """
    Suspicions and deaths that wait to be gossiped are dropped, and SWIM's timers begin
    anew. Running checks go on: their pings get through now. Some suspects are pinged.
    """
    if now < state.healing.began + RETRY_INTERVAL:
        return []
    state.healing.began = now
    state.broadcasts.claims.drop_suspicions()
    suspects = state.members.choose(
        MAX_ACCUSED_PINGS, lambda one: one.state is State.SUSPECT
    )
    pings = [ping_suspect(state, entry) for entry in suspects]
    restart_suspicions(state, now)
    return [*pings, after(SEARCH_AFTER, _search)]


def _search(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping our share of the dead: the flood misses agents and third partitions.

    A small cluster does not share the work. There we may be the only one who knows of a
    death, and then nobody else would tell that member to refute it.
    """
    members, dead = state.members, _dead_members(state)
    some = state.rng.sample(dead, min(len(dead), AT_ONCE))
    is_small = members.live_count - len(members.suspects) + len(dead) <= SMALL_CLUSTER
    ours = [entry for entry in some if is_small or _is_ours(state, entry)]
    return [
        _ping_dead(state, one.name, one.address) for one in ours[:MAX_ACCUSED_PINGS]
    ]


# --- 2. comparison --------------------------------------------------------------------


def _compare(
    state: MembershipState, address: Address, purpose: Purpose, now: float
) -> list[Effect]:
    if now < state.healing.compared + RETRY_INTERVAL:
        return []
    state.healing.compared = now
    return [exchange(state, address, purpose)]


def compared(state: MembershipState, answer: PushPull, now: float) -> list[Effect]:
    """
    The other side has told its list, before it has merged ours. Whoever is alive to one
    side only must beat the incarnation at which the other side has it.
    """
    if versions_fault(state, answer):
        return [Count("dropped.versions")]
    theirs = {node.name: node for node in answer.nodes}
    differing = []
    for entry in state.members.others():
        node = theirs.get(entry.name)
        alive_there = node is not None and node.state is State.ALIVE
        if alive_there != (entry.state is State.ALIVE):
            to_beat = entry if alive_there or node is None else node
            differing.append((entry.name, to_beat.incarnation))
    return hear_heal(state, None, differing, now) + merge(state, answer, now)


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
        if entry is None or entry.is_leap(above):
            continue
        if above > entry.must_beat or now >= entry.named_at + HEAL_REQUEST_TTL:
            entry.must_beat, entry.named_at = above, now
            news[name] = above
    if not news or not state.config.heal:
        return []
    healing.compared = now  # one member's comparison serves all
    effects: list[Effect] = [Count("heals", len(news)), *_cut_may_be_over(state, now)]
    healing.names_to_tell |= dict.fromkeys(news, peer)
    for entry in state.members.named(news):
        if entry.incarnation > entry.must_beat:  # already raised: repeat its claim
            healing.claims_to_tell[entry.name] = None
        elif entry is state.local:
            healing.raised = now
            effects += raise_incarnation(state, entry.must_beat)
    return effects if healing.gathering else effects + _flood(state, now)


def link_made(state: MembershipState, peer: AuthorKey, now: float) -> list[Effect]:
    """
    A link shows that *peer* lives: if it is dead to us, it is pinged. During a
    heal it may lead to the other side: it hears who was named, and who lives.
    """
    state.links.add(peer)
    its = [one for one in state.members if one.key == peer]
    dead = [one for one in its if one.status is Status.DEAD][-1:]
    pings: list[Effect] = [_ping_dead(state, one.name, one.address) for one in dead]
    if now >= state.healing.began + HEALING:
        return pings
    named = [
        entry for entry in state.members if now < entry.named_at + HEAL_REQUEST_TTL
    ]
    news = _frames(named, islice(state.members, MOST_INTRODUCED))
    return pings + [SendOverLinks(frame, (peer,)) for frame in news]


def _flood(state: MembershipState, now: float) -> list[Effect]:
    """Send all that was gathered over all links, but not to who told us all of it."""
    healing, members = state.healing, state.members
    names, healing.names_to_tell = healing.names_to_tell, {}
    claims, healing.claims_to_tell = healing.claims_to_tell, {}
    healing.gathering = bool(names or claims)
    if not healing.gathering:
        return []
    sources = {*names.values(), *claims.values()}
    but = sources.pop() if len(sources) == 1 else None
    news = _frames(members.named(names), members.named(claims))
    return [
        *(SendOverLinks(one, exclude=but) for one in news),
        after(FLOOD_INTERVAL, _flood),
    ]


def _frames(
    named: Iterable[MemberRecord], claiming: Iterable[MemberRecord]
) -> list[Heal | Claims]:
    rows = [(entry.name, entry.must_beat) for entry in named]
    claims = [encode(one.as_alive()) for one in claiming if one.state is State.ALIVE]
    heals = map(Heal, batched(rows, frames.MAX_HEAL_MEMBERS))
    return [*heals, *map(Claims, batched(claims, frames.MAX_CLAIMS))]


# --- 4. claims ------------------------------------------------------------------------


def pass_claims_on(
    state: MembershipState, names: list[NodeName], source: AuthorKey | None, now: float
) -> list[Effect]:
    """There is news of *names*, from the link to *source*: flood it, during a heal."""
    healing = state.healing
    if not names or now >= healing.began + HEALING:
        return []
    healing.claims_to_tell |= dict.fromkeys(names, source)
    return [] if healing.gathering else _flood(state, now)


def hear_claims(
    state: MembershipState, peer: AuthorKey, frame: Claims, now: float
) -> list[Effect]:
    """*peer* says what it knows: who lives, or that a death is proven."""
    effects: list[Effect] = []
    for body in frame.messages:
        try:
            match memberlist.decode(body):
                case memberlist.Alive() as alive:
                    effects += apply_alive(state, alive, now)
                case memberlist.Dead() as dead:
                    effects += hear_proven(state, peer, dead, now)
        except DecodeError:
            effects.append(Count("dropped.claim"))
    return effects
