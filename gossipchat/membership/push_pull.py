"""
Push/pull: two members swap all they know, and each takes what is news to it.

``exchange_due`` makes one now and then with a random member (seldom, where digests
say that both know the same), ``join`` one with a seed; ``answer_push_pull`` answers
those of others. ``merge`` takes in what came, for all of them and for ``heal``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b
from math import ceil, log2

from msgspec import Struct

from gossipchat.effects import Count, Notify, StartTimer, Warned
from gossipchat.membership.admission import read_credentials
from gossipchat.membership.death import ask_the_living
from gossipchat.membership.events import (
    AnswerStream,
    Effect,
    Joined,
    JoinFailed,
    NameClaimed,
    OpenStream,
)
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.pacing import Step
from gossipchat.membership.serf.intents import tell_join
from gossipchat.membership.serf.queries import KNOWN_BEFORE
from gossipchat.membership.serf.serf import local_state, merge_remote_state
from gossipchat.membership.state import MembershipState
from gossipchat.membership.updates import apply_alive, apply_dead, apply_suspect
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import (
    Alive,
    Dead,
    Err,
    Message,
    NodeState,
    PushPull,
    State,
    Suspect,
    Vsn,
)

FEW = 32
"""Up to here, everybody exchanges at the interval; above it, less often."""

CATCH_UP = 6
"""In an interval, so many exchanges at most are made for being the odd one out."""

MAX_SPARED = 29
"""Exchanges in a row that equal digests spare: one in thirty intervals is made in any
case."""

TOO_MUCH = "it was not heard, for too much of what others told waits to be taken in"

NODE_BYTES = 700
"""What one member in a push/pull counts for while it waits; nearly all are shorter."""


class ExchangeDue(Struct, frozen=True):
    """Timer: time for a push/pull with some member."""


class SecondLookDue(Struct, frozen=True):
    """Timer: see what came to pass while we joined."""


class Purpose(Enum):
    """Why a push/pull is made with a member."""

    JOIN = "it is a seed"
    ROUTINE = "now and then"
    SECOND_LOOK = "after a join"
    BEHIND = "others agree on what we don't know"
    RECONNECT = "it is held dead"


class ExchangeStream(Struct, frozen=True):
    """Stream: a push/pull with a member."""

    serial: int
    purpose: Purpose
    address: Address


# --- when -----------------------------------------------------------------------------


def start_exchanges(state: MembershipState) -> list[Effect]:
    """The first one comes at a random part of the interval."""
    stagger = state.chance.uniform(0, state.config.push_pull_interval)
    return [StartTimer(ExchangeDue(), stagger)]


def exchange_due(state: MembershipState, now: float) -> list[Effect]:
    """
    Make a push/pull with a random member. While all recent acks had our digest, it
    would bring nothing new and is left out; but not for ever, as digests don't cover
    Serf's intents.
    """
    exchanging = state.exchanging
    again = StartTimer(ExchangeDue(), _interval(state))
    partners = state.members.choose_alive(1)
    tells = any(partner.key is not None for partner in partners)
    if tells and exchanging.spared < MAX_SPARED and all_agree(state, now):
        exchanging.spared += 1
        return [Count("exchanges.spared"), again]
    exchanging.spared = 0
    return [*_exchange_with(state, partners, Purpose.ROUTINE), again]


def catch_up(state: MembershipState, now: float) -> list[Effect]:
    """
    Once a period: when two members have the same digest, and we another, gossip has
    passed over us. Make a push/pull with one of them, as the next routine one is far.
    """
    partner = who_knows_better(state, now) if state.config.catch_up else None
    interval = _interval(state)
    lately = [at for at in state.exchanging.caught_up if now - at < interval]
    if partner is None or len(lately) >= CATCH_UP:
        return []
    state.exchanging.caught_up = [*lately, now]
    begun = _exchange_with(state, [partner], Purpose.BEHIND)
    return [Count("exchanges.behind"), *begun]


def second_look(state: MembershipState) -> list[Effect]:
    """Make a push/pull with one random living member, soon after a join."""
    state.exchanging.second_look = False
    return _exchange_with(state, state.members.choose_alive(1), Purpose.SECOND_LOOK)


def _look_again(state: MembershipState) -> list[Effect]:
    """
    Make one more push/pull in a moment, for as long as that brings new members.

    When many join at once, each misses those that come right after it: gossip about
    them is sent as often as a small cluster needs, and ends before it reaches everyone.
    The next routine push/pull is half a minute away.
    """
    if state.exchanging.second_look:
        return []
    state.exchanging.second_look = True
    return [StartTimer(SecondLookDue(), state.config.second_look)]


def _interval(state: MembershipState) -> float:
    """Longer in bigger clusters, or the bytes of all push/pulls would grow with n²."""
    size = len(state.members)
    scale = ceil(log2(size) - log2(FEW)) + 1 if size > FEW else 1
    return state.config.push_pull_interval * scale


# --- with whom ------------------------------------------------------------------------


def join(state: MembershipState, address: Address) -> list[Effect]:
    """Make a push/pull with whoever is at *address*, then tell that we have joined."""
    return [_open(state, address, Purpose.JOIN)]


def exchange_with_dead(state: MembershipState, address: Address) -> OpenStream:
    """Make a push/pull with a member that is dead to us, in case it is alive."""
    return _open(state, address, Purpose.RECONNECT)


def _exchange_with(
    state: MembershipState, partners: list[MemberRecord], purpose: Purpose
) -> list[Effect]:
    return [_open(state, partner.address, purpose) for partner in partners]


def _open(state: MembershipState, address: Address, purpose: Purpose) -> OpenStream:
    stream = ExchangeStream(state.next_seq_no(), purpose, address)
    told = push_pull_state(state, purpose in (Purpose.JOIN, Purpose.RECONNECT))
    return OpenStream(stream, address, told, state.config.tcp_timeout)


# --- answers --------------------------------------------------------------------------


def answer_push_pull(
    state: MembershipState, stream: Hashable, theirs: PushPull, now: float
) -> list[Effect]:
    """Answer before merging, so that nobody hears from us what it said itself."""
    answer = AnswerStream(stream, push_pull_state(state, theirs.join))
    return [answer, *_merge_if_fit(state, theirs, now)]


def join_answered(
    state: MembershipState, stream: ExchangeStream, answer: Message, now: float
) -> list[Effect]:
    """Our seed has answered."""
    if isinstance(answer, Err):
        return join_failed(stream, f"it refused us: {answer.error}")
    if not isinstance(answer, PushPull):
        what = type(answer).__name__
        return join_failed(stream, f"it answered with {what}, not with what it knows")
    if fault := fault_of(state, answer):
        return join_failed(stream, f"its cluster can't be ours: {fault}")
    if not state.work.has_room(_cost(answer)):
        return join_failed(stream, TOO_MUCH)
    joined = Notify(Joined(stream.address, len(answer.nodes)))
    rival = _rival_in(state, answer, now)
    if rival is not None:
        state.names.since = now

    def then(now: float) -> list[Effect]:
        asked = [NameClaimed(rival)] if rival and rival.node == state.us.name else []
        return [*tell_join(state), joined, *_look_again(state), *asked]

    return merge(state, answer, now, then=then)


def _rival_in(state: MembershipState, answer: PushPull, now: float) -> Alive | None:
    """
    Whom the members know by our name, if we come to them alone; though they hold it
    gone, for that may be forged. Some may have spoken to us before their answer came.
    """
    us, others = state.us, state.members.others()
    if any(one.lives and one.met < now - KNOWN_BEFORE for one in others):
        return None
    for node in answer.nodes:
        address = state.me.reached_at(node.address)
        if node.name == us.name and address != us.address:
            return Alive(node.incarnation, node.name, address, node.meta, node.vsn)
    return None


def join_failed(stream: ExchangeStream, why: str) -> list[Effect]:
    """Nobody answered there, or not as a member should."""
    return [Notify(JoinFailed(stream.address, why))]


def exchange_answered(
    state: MembershipState, stream: ExchangeStream, answer: Message, now: float
) -> list[Effect]:
    """A member has answered."""
    if not isinstance(answer, PushPull):
        return [Count("exchanges.refused")]
    if stream.purpose is not Purpose.SECOND_LOOK:
        return _merge_if_fit(state, answer, now)
    known = state.members.count

    def look_again(now: float) -> list[Effect]:
        return _look_again(state) if state.members.count > known else []

    return _merge_if_fit(state, answer, now, look_again)


def _merge_if_fit(
    state: MembershipState, theirs: PushPull, now: float, then: Step | None = None
) -> list[Effect]:
    fault = fault_of(state, theirs)
    if fault is None:
        return merge(state, theirs, now, then=then)
    effects: list[Effect] = [Count("dropped.versions")]
    if state.warned.first("versions", fault):
        what = f"a full exchange was refused: {fault}"
        effects.append(Notify(Warned(state.us.name, what)))
    return effects


# --- what is swapped ------------------------------------------------------------------


def push_pull_state(
    state: MembershipState, join: bool, living: bool = False
) -> PushPull:
    """
    All we know: SWIM's members, this node included, and Serf's half.

    *living*: list only those that we hold alive.
    """
    nodes = tuple(
        entry.as_node_state()
        for entry in state.members.listed()
        if not living or entry.state is State.ALIVE
    )
    return PushPull(join, nodes, local_state(state))


def merge(
    state: MembershipState, theirs: PushPull, now: float, then: Step | None = None
) -> list[Effect]:
    """
    Take what is news, in portions.

    *then*: what is done when all has been taken.
    """
    if not state.work.has_room(_cost(theirs)):
        return [Count("dropped.exchanges")]
    effects: list[Effect] = []
    if theirs.refused:
        effects.append(Count("dropped.node-state", theirs.refused))
    steps = _merge_steps(state, theirs, then)
    return effects + state.work.take(steps, _cost(theirs), now)


def _cost(theirs: PushPull) -> int:
    return len(theirs.nodes) * NODE_BYTES + len(theirs.user_state)


def _merge_steps(
    state: MembershipState, theirs: PushPull, then: Step | None
) -> Iterator[Step]:
    get, us = state.members.get, state.us
    for node in theirs.nodes:
        entry = get(node.name)
        living = node.state is State.ALIVE
        if living and entry is not None and entry is not us and entry.holds(node):
            continue  # nearly all, nearly always
        yield partial(_merge_node, state, node)
    yield from merge_remote_state(state, theirs.user_state)
    if then is not None:
        yield then


def _merge_node(state: MembershipState, node: NodeState, now: float) -> list[Effect]:
    """
    Nobody is dead because it is listed so: who is alive to us is asked, and else it
    counts as our suspicion.
    """
    if node.state is State.ALIVE:
        claim = Alive(node.incarnation, node.name, node.address, node.meta, node.vsn)
        return apply_alive(state, claim, now)
    effects: list[Effect] = []
    entry = state.members.get(node.name)
    if entry is None:
        return []
    if entry is not state.us:  # what is said of us, we refute in any case
        credentials, effects = read_credentials(state, node.name, node.meta)
        if entry.lives and credentials.key != entry.key:
            return effects  # it is said of who had the name before
    if node.state is State.LEFT:
        gone = Dead(node.incarnation, node.name, node.name)
        return effects + apply_dead(state, gone, now)
    if (
        entry is not state.us
        and entry.state is State.ALIVE
        and state.config.check_deaths
    ):
        return effects + ask_the_living(state, entry, node.incarnation, now)
    suspicion = Suspect(node.incarnation, node.name, state.us.name)
    return effects + apply_suspect(state, suspicion, now)


def fault_of(state: MembershipState, theirs: PushPull) -> str | None:
    """Why *theirs* must not be merged, in a sentence; None: it may."""
    ours = [entry.as_node_state() for entry in state.members.listed()]
    return versions_fault([*ours, *theirs.nodes])


def versions_fault(nodes: Iterable[NodeState]) -> str | None:
    """
    Why *nodes*, ours and theirs, can't be in one cluster, or None.

    The living span a range of versions that all of them speak; whoever is listed,
    living or not, must be inside. One member outside fails the whole exchange, as it
    does in memberlist, which would refuse the same of us.
    """
    kinds: dict[tuple[Vsn, bool], NodeState] = {}
    for node in nodes:
        kinds.setdefault((node.vsn, node.state is State.ALIVE), node)
    living = [vsn for vsn, lives in kinds if lives]
    for layer, first in (("protocol", 0), ("delegate protocol", 3)):
        least = max((vsn[first] for vsn in living), default=0)
        most = min((vsn[first + 1] for vsn in living), default=255)
        for node in kinds.values():
            current = node.vsn[first + 2]
            if not least <= current <= most:
                return (
                    f"{node.name} speaks {layer} {current}, and the living have"
                    f" {least} to {most} in common"
                )
    return None


# --- digests tell whether two members know the same, without a push/pull.
#
# An ack to a node carries, beside Serf's coordinate, a digest of all that its sender
# knows: who lives and at which incarnation, and how far Serf's event clock is. Equal
# digests: a push/pull would bring neither side anything. Agents skip the field, and
# send none.
#
# Digests grow old: one that was told while news was on its way differs for no reason.
# So only those of the last few periods count, and these are enough: each node probes
# its successor on the ring every other period, so where any two nodes differ, somewhere
# on the ring between them one sees that the next one differs.


DIGEST_BYTES = 4
"""By chance two that differ are equal once in 2**32; who forges one delays no more than
``MAX_SPARED`` exchanges with itself."""

DIGEST_LIFETIME = 0.5
"""Seconds for which we tell the same: under a flood of pings the members are not hashed
for each."""

DIGEST_COUNTS_FOR = 3
"""Periods for which a digest counts: the successor's is never older than two."""


def digest_for(state: MembershipState, asker: NodeName, now: float) -> bytes:
    """Ours, ``DIGEST_LIFETIME`` old at most; none for who makes no use of it."""
    entry = state.members.get(asker)
    if entry is None or entry.key is None:
        return b""
    exchanging = state.exchanging
    if now - exchanging.digest_made >= DIGEST_LIFETIME:
        exchanging.digest_made, exchanging.digest = now, newest_digest(state)
    return exchanging.digest


def all_agree(state: MembershipState, now: float) -> bool:
    """Whether somebody has told a digest of late, and all who have told ours."""
    oldest = now - DIGEST_COUNTS_FOR * state.config.probe_interval
    told = {
        entry.digest
        for entry in state.members
        if entry.acked >= oldest and entry.digest and entry.state is State.ALIVE
    }
    return told == {newest_digest(state)}


def who_knows_better(state: MembershipState, now: float) -> MemberRecord | None:
    """
    Somebody, if we are the odd one out: the two that have answered us last tell one
    digest, which is not ours, made since ours has changed. To be asked once a period.
    """
    ours = newest_digest(state)
    settled, since = state.exchanging.settled
    if settled != ours:
        state.exchanging.settled = ours, now
        return None
    answered = dict.fromkeys(one.name for one in reversed(state.members.answered))
    fresh = [
        entry
        for entry in state.members.named(answered)[:2]
        if entry.state is State.ALIVE
        and entry.digest
        and entry.acked >= since + DIGEST_LIFETIME
    ]
    if len(fresh) < 2 or fresh[0].digest != fresh[1].digest or fresh[0].digest == ours:
        return None
    return fresh[0]


def newest_digest(state: MembershipState) -> bytes:
    """
    A sum, since order does not matter: nothing is sorted or hashed anew.

    It stays while nobody is forgotten and nothing is claimed: whatever changes of the
    living is told to all.
    """
    exchanging, ltime = state.exchanging, state.serf.event_clock.value
    made_of = (state.broadcasts.claimed, state.members.count, ltime)
    if made_of != exchanging.newest_digest_of:
        exchanging.newest_digest = summed_digest(state)
        exchanging.newest_digest_of = made_of
    return exchanging.newest_digest


def summed_digest(state: MembershipState) -> bytes:
    """Made anew, whatever has changed."""
    digest = _hash(b"%d" % state.serf.event_clock.value)
    for entry in state.members.listed():
        if entry.lives:
            digest ^= _share(entry.name, entry.incarnation)
    return digest.to_bytes(DIGEST_BYTES)


@lru_cache(maxsize=16_384)
def _share(name: NodeName, incarnation: int) -> int:
    return _hash(b"%d " % incarnation + name.encode(errors="surrogateescape"))


def _hash(text: bytes) -> int:
    return int.from_bytes(blake2b(text, digest_size=DIGEST_BYTES).digest())
