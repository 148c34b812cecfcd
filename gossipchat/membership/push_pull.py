"""
Push/pull: two members swap all they know, and each takes what is news to it.

One is made with a seed to join, and now and then with a random member; seldom, where
digests say that both know the same. ``heal`` makes some of its own.
"""

from collections.abc import Hashable, Iterator
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b
from math import ceil, log2

from msgspec import Struct

from gossipchat.effects import Count, Notify
from gossipchat.membership import events
from gossipchat.membership.death import ping_accused
from gossipchat.membership.events import Effect
from gossipchat.membership.identity import verified_key
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.pacing import Step
from gossipchat.membership.serf.intents import tell_join
from gossipchat.membership.serf.queries import KNOWN_BEFORE
from gossipchat.membership.serf.serf import local_state, merge_remote_state
from gossipchat.membership.state import MembershipState, after
from gossipchat.membership.updates import apply_alive, apply_dead, apply_suspect
from gossipchat.types import Address, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.memberlist import Alive, Message, NodeState, PushPull, State

SCALE_ABOVE = 32
"""Up to so many members, everybody exchanges at the interval; above, less often."""
MAX_CATCH_UPS = 6
"""In an interval, so many exchanges at most are made for being the odd one out."""
MAX_SPARED = 29
"""Exchanges in a row that equal digests spare: they don't cover Serf's intents."""
SECOND_LOOK = 1.0
"""Seconds from a join to another exchange."""
NODE_BYTES = 700
"""What one member in a push/pull counts for while it waits; nearly all are shorter."""


class Purpose(Enum):
    """Why a push/pull is made with a member."""

    JOIN = "it is a seed"
    FOLLOW_UP = "we have just joined"
    ROUTINE = "gossip may have missed one of us"
    RECONNECT = "it is dead to us, but may be alive"
    HEAL = "it was beyond a cut"


class ExchangeStream(Struct, frozen=True, eq=False):
    """A push/pull that we have begun."""

    purpose: Purpose
    address: Address


def exchange(state: MembershipState, address: Address, purpose: Purpose) -> Effect:
    """Begin a push/pull. A heal's omits our dead, whom an agent would then suspect."""
    join = purpose in (Purpose.JOIN, Purpose.RECONNECT)
    told = _all_we_know(state, join, alive_only=purpose is Purpose.HEAL)
    stream = ExchangeStream(purpose, address)
    return events.OpenStream(stream, address, told, state.config.tcp_timeout)


def answer_push_pull(
    state: MembershipState, stream: Hashable, theirs: PushPull, now: float
) -> list[Effect]:
    """Answer before merging, so that nobody hears from us what it said itself."""
    told = _all_we_know(state, theirs.join, alive_only=False)
    return [events.RespondOnStream(stream, told), *merge(state, theirs, now)]


def _all_we_know(state: MembershipState, join: bool, alive_only: bool) -> PushPull:
    nodes = tuple(
        NodeState(one.name, one.address, one.meta, one.incarnation, one.state, one.vsn)
        for one in state.members
        if one.in_table and (one.state is State.ALIVE or not alive_only)
    )
    return PushPull(join, nodes, local_state(state))


def join_answered(
    state: MembershipState, seed: Address, answer: Message, now: float
) -> list[Effect]:
    """Our *seed* has answered: take in what it knows, then say that we have joined."""
    if isinstance(answer, memberlist.Err):
        why = f"it refused us: {answer.error}"
    elif not isinstance(answer, PushPull):
        why = f"it answered with {type(answer).__name__}, not with what it knows"
    elif fault := versions_fault(state, answer):
        why = f"its cluster can't be ours: {fault}"
    elif not state.work.has_room(_cost(answer)):
        why = "it was not heard, for too much of what others told waits to be taken in"
    else:
        joined = Notify(events.Joined(seed, len(answer.nodes)))
        rival = _meet_namesake(state, answer, now)
        return merge(state, answer, now, partial(_joined, state, joined, rival))
    return [Notify(events.JoinFailed(seed, why))]


def _joined(
    state: MembershipState, joined: Notify, rival: Alive | None, now: float
) -> list[Effect]:
    asked = (
        [events.NameClaimed(rival)] if rival and rival.node == state.local.name else []
    )
    return [*tell_join(state), joined, *look_again(state, 0, now), *asked]


def _meet_namesake(state: MembershipState, seeds: PushPull, now: float) -> Alive | None:
    """
    Whom the members know by our name, if we come to them alone; though they hold it
    gone, for that may be forged. Some may have spoken to us before their answer came.
    """
    if any(
        one.is_live and one.met < now - KNOWN_BEFORE for one in state.members.others()
    ):
        return None
    for node in seeds.nodes:
        address = state.local_node.reached_at(node.address)
        if node.name == state.local.name and address != state.local.address:
            state.names.since = now
            return Alive(node.incarnation, node.name, address, node.meta, node.vsn)
    return None


def look_again(state: MembershipState, known: int, now: float) -> list[Effect]:
    """
    Make one more push/pull in a moment, if we know more members now than *known*.

    When many join at once, each misses those that come right after it: gossip about
    them is sent as often as a small cluster needs, and ends before it reaches everyone.
    """
    if state.push_pull.second_look or state.members.count <= known:
        return []
    state.push_pull.second_look = True
    return [after(SECOND_LOOK, _second_look)]


def _second_look(state: MembershipState, now: float) -> list[Effect]:
    state.push_pull.second_look = False
    partners = state.members.choose_alive(1)
    return [exchange(state, one.address, Purpose.FOLLOW_UP) for one in partners]


def merge(
    state: MembershipState, theirs: PushPull, now: float, *then: Step
) -> list[Effect]:
    """Take what is news, in portions; and *then* make those steps."""
    if fault := versions_fault(state, theirs):
        what = f"a full exchange was refused: {fault}"
        return [Count("dropped.versions"), *state.warn_once(state.local.name, what)]
    if not state.work.has_room(_cost(theirs)):
        return [Count("dropped.push_pull_limit")]

    def steps() -> Iterator[Step]:
        for node in theirs.nodes:
            entry = state.members.get(node.name)
            if entry is None or entry is state.local or not entry.holds(node):  # seldom
                yield partial(_merge_node, state, node)
        yield from merge_remote_state(state, theirs.user_state)
        yield from then

    dropped = [Count("dropped.node_state", theirs.rejected)] if theirs.rejected else []
    return [*dropped, *state.work.submit(steps(), _cost(theirs), now)]


def _cost(theirs: PushPull) -> int:
    return len(theirs.nodes) * NODE_BYTES + len(theirs.user_state)


def _merge_node(state: MembershipState, node: NodeState, now: float) -> list[Effect]:
    """Nobody is dead because it is listed so: it is asked, or else suspected by us."""
    name, incarnation, entry = node.name, node.incarnation, state.members.get(node.name)
    if node.state is State.ALIVE:
        claim = Alive(incarnation, name, node.address, node.meta, node.vsn)
        return apply_alive(state, claim, now)
    other = entry if entry is not state.local else None
    if (
        other
        and other.is_live
        and verified_key(node.meta, name, state.label) != other.key
    ):
        return []  # it is said of who had the name before
    if node.state is State.LEFT or (entry is state.local and node.state is State.DEAD):
        return apply_dead(state, memberlist.Dead(incarnation, name, name), now)
    if other and other.state is State.ALIVE and state.config.check_deaths:
        return ping_accused(state, other, incarnation, now)
    suspicion = memberlist.Suspect(incarnation, name, state.local.name)
    return apply_suspect(state, suspicion, now)


def versions_fault(state: MembershipState, theirs: PushPull) -> str | None:
    """
    Why their members and ours can't be in one cluster, in a sentence; or None.

    The living span a range of versions that all of them speak; whoever is listed,
    living or not, must be inside. One member outside fails the whole exchange, as it
    does in memberlist, which would refuse the same of us.
    """
    known = [one for one in state.members if one.in_table]
    nodes: list[MemberRecord | NodeState] = [*known, *theirs.nodes]
    kinds = {(one.vsn, one.state): one.name for one in nodes}
    living = [vsn for vsn, held in kinds if held is State.ALIVE]
    for layer, first in (("protocol", 0), ("delegate protocol", 3)):
        least = max((vsn[first] for vsn in living), default=0)
        most = min((vsn[first + 1] for vsn in living), default=255)
        for (vsn, _), name in kinds.items():
            if not least <= vsn[first + 2] <= most:
                common = f"the living have {least} to {most} in common"
                return f"{name} speaks {layer} {vsn[first + 2]}, and {common}"
    return None


# --- Digests tell whether a push/pull is needed. An ack to a member with an identity
# carries a digest of who lives at which incarnation, and of Serf's event clock.
#
# One that was told while news was on its way differs for no reason, so only those of
# the last few periods count. They are enough: each node probes its successor every
# other period, so where any two differ, two neighbours on the ring see that they do.

DIGEST_BYTES = 4
"""Who forges a digest delays no more than ``MAX_SPARED`` exchanges with itself."""
DIGEST_LIFETIME = 0.5
"""Seconds for which we tell the same, so that a flood of pings costs no hashing."""
DIGEST_COUNTS_FOR = 3
"""Periods for which a digest counts: the successor's is never older than two."""


def run_periodic_push_pull(state: MembershipState, now: float) -> list[Effect]:
    """Make a push/pull with a random member, unless all recent acks had our digest."""
    again = after(_interval(state), run_periodic_push_pull)
    partners = state.members.choose_alive(1)
    oldest = now - DIGEST_COUNTS_FOR * state.config.probe_interval
    told = {one.digest for one in state.members if _told_digest_since(one, oldest)}
    agreed = any(one.key for one in partners) and told == {current_digest(state)}
    if agreed and state.push_pull.spared < MAX_SPARED:
        state.push_pull.spared += 1
        return [Count("push_pulls.skipped"), again]
    state.push_pull.spared = 0
    return [*(exchange(state, one.address, Purpose.ROUTINE) for one in partners), again]


def catch_up(state: MembershipState, now: float) -> list[Effect]:
    """
    Once a period: if the two that answered us last have one digest, and we have had
    another all the while, gossip has passed over us. Make a push/pull with one of them.
    """
    exchanging, ours = state.push_pull, current_digest(state)
    if exchanging.settled[0] != ours:
        exchanging.settled = ours, now
    since = exchanging.settled[1] + DIGEST_LIFETIME
    names = dict.fromkeys(name for name, _ in [*reversed(state.probing.acks)][:4])
    last = state.members.named(names)[:2]
    told = [one.digest for one in last if _told_digest_since(one, since)]
    behind = len(told) == 2 and told[0] == told[1] != ours
    lately = [at for at in exchanging.caught_up if now - at < _interval(state)]
    if not (behind and state.config.catch_up) or len(lately) >= MAX_CATCH_UPS:
        return []
    exchanging.caught_up = (*lately, now)
    begun = exchange(state, last[0].address, Purpose.ROUTINE)
    return [Count("push_pulls.catch_up"), begun]


def _told_digest_since(entry: MemberRecord, since: float) -> bool:
    return entry.acked >= since and entry.state is State.ALIVE and bool(entry.digest)


def _interval(state: MembershipState) -> float:
    """Longer in bigger clusters, or the bytes of all push/pulls would grow with n²."""
    scale = max(0, ceil(log2(len(state.members) / SCALE_ABOVE))) + 1
    return state.config.push_pull_interval * scale


def digest_for(state: MembershipState, asker: NodeName, now: float) -> bytes:
    """Our digest, ``DIGEST_LIFETIME`` old at most; none for who makes no use of it."""
    entry = state.members.get(asker)
    if entry is None or entry.key is None:
        return b""
    if now - state.push_pull.told[1] >= DIGEST_LIFETIME:
        state.push_pull.told = current_digest(state), now
    return state.push_pull.told[0]


def current_digest(state: MembershipState) -> bytes:
    """The XOR of one hash for each member: nothing is sorted or hashed anew."""
    ltime = state.serf.event_clock.value
    counters = (state.broadcasts.claimed, state.members.count, ltime)
    if counters != state.push_pull.cached_digest[1]:
        digest = _hash(ltime)
        for entry in state.members:
            if entry.is_live:
                digest ^= _hash(entry.incarnation, entry.name)
        state.push_pull.cached_digest = digest.to_bytes(DIGEST_BYTES), counters
    return state.push_pull.cached_digest[0]


@lru_cache(maxsize=16_384)
def _hash(*words: int | str) -> int:
    text = " ".join(map(str, words)).encode(errors="surrogateescape")
    return int.from_bytes(blake2b(text, digest_size=DIGEST_BYTES).digest())
