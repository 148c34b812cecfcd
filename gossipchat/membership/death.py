"""
How a member dies. (How it comes back is in ``heal``.)

In SWIM a member that misses a probe is suspected (``probe``), whoever's timer runs out
first declares it dead, and all believe that. Serf's agents are treated so. The death of
a member with an identity is checked instead, which is both faster and surer:

1. **The quorum** (``Verification``). The member whose probe failed and a few chosen ones
   ping the suspect for ``verification_window``: directly, indirectly and over TCP. There is
   no majority vote. Any one of them finds the suspect dead if it stays silent, other
   members do answer, and a second member suspects it (``_is_dead``).
   All others run SWIM's timer; at its end they make the same check (``_timed_out``).
2. **The death check** (``DeathCheck``). A node that finds or hears that the suspect is
   dead pings it a moment longer: the silence may have been a cut that has just ended.
3. **The proof** (``CrashCheck``) skips both. Where a process has ended, its machine
   refuses connections; when several members see that, it is dead at once.

Each of the three is a ``Check``: pings to one member, of which one answer saves it.
The pings of the first two tell it that it is suspected, so that it refutes.
"""

from itertools import pairwise

from gossipchat.effects import Count, SendOverLinks
from gossipchat.membership import probe
from gossipchat.membership.events import Effect
from gossipchat.membership.members import MemberRecord, ring_position
from gossipchat.membership.probe import ON_TIME, ping_suspect
from gossipchat.membership.state import (
    Check,
    CrashCheck,
    DeathCheck,
    MembershipState,
    Verification,
    after,
    on_ack,
)
from gossipchat.membership.updates import apply_dead, apply_suspect
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.frames import NONCE_BYTES, Claims, Verified, Verify
from gossipchat.wire.memberlist import Dead, State, Suspect, encode


def suspected(
    state: MembershipState, suspicion: Suspect, moves_deadline: bool, now: float
) -> list[Effect]:
    """Set the suspect's timer. Check it if we suspect it, or are of its quorum."""
    entry = state.members.suspects.get(suspicion.node)
    if entry is None:
        return []
    effects = _set_timer(state, entry, now) if moves_deadline else []
    if not _has_quorum(state, entry):
        return effects
    check = state.quorum_checks.get(entry.name)
    if check and _suspect_of(state, check) and not check.undecided:
        if len(check.suspected_by) < MAX_ACCUSERS:
            check.suspected_by[suspicion.by] = None
    elif suspicion.by == state.local.name or state.local in _quorum_of(state, entry):
        effects += _begin_quorum_check(state, entry, now)
    return effects


def _set_timer(state: MembershipState, entry: MemberRecord, now: float) -> list[Effect]:
    if entry.suspicion is None:
        return []
    due = entry.suspicion.due = entry.suspicion.deadline(state.config)
    return [after(max(0.0, due - now), _timed_out, entry.name, due)]


def _timed_out(
    state: MembershipState, name: NodeName, due: float, now: float
) -> list[Effect]:
    """
    A suspect has not refuted in memberlist's time: it is dead. One with an identity
    must fail a quorum check of ours first; if it does not, its time begins again.
    """
    entry = state.members.get(name)
    if not (entry and entry.suspicion and entry.suspicion.due == due):
        return []
    if entry.suspicion.deadline(state.config) > due:
        return _set_timer(state, entry, now)
    if not _has_quorum(state, entry):
        return apply_dead(state, state.death_of(entry), now)
    entry.suspicion.began = now
    again = _set_timer(state, entry, now)
    check = state.quorum_checks.get(name)
    if check and check.overdue and not check.undecided:
        return again
    return again + _begin_quorum_check(state, entry, now, overdue=True)


def restart_suspicions(state: MembershipState, now: float) -> None:
    """
    We may have missed refutations: every suspect gets its time again. The timers stay:
    to set thousands anew after a stall would cause the next one.
    """
    for entry in state.members.suspects.values():
        if entry.suspicion:
            entry.suspicion.began = now


def restart_checks(state: MembershipState, now: float) -> list[Effect]:
    """This process stood still, and may have missed answers: wait for all anew."""
    state.probing.round, state.probing.predecessor_heard = None, now
    restart_suspicions(state, now)
    effects: list[Effect] = []
    for old in list(state.quorum_checks.values()):
        if not old.undecided and (entry := _suspect_of(state, old)):
            effects += _begin_quorum_check(state, entry, now, old.overdue)
    for check in list(state.death_checks.values()):
        if not check.answered and (entry := _suspect_of(state, check)):
            effects += _begin_death_check(state, entry, check.claim, now)
    return effects


def check_answered(state: MembershipState, check: Check) -> list[Effect]:
    """The member has answered: directly, through a helper or over TCP."""
    check.answered = True
    return _no_proof(state, check) if isinstance(check, CrashCheck) else []


def tcp_failed(state: MembershipState, check: Check, refused: bool) -> list[Effect]:
    """The TCP ping of *check* got no ack; *refused*: nothing listens there."""
    if isinstance(check, Verification):
        check.silent_by_tcp = True
    if not isinstance(check, CrashCheck):
        return []
    check.refused = refused
    return _ask_others(state, check) if refused else _no_proof(state, check)


def _suspect_of(state: MembershipState, check: Check) -> MemberRecord | None:
    """The suspect that *check* is about; None: that suspicion is over."""
    entry = state.members.suspects.get(check.name)
    if entry is None or entry.incarnation > check.incarnation:
        return None
    return entry if entry.address == check.address else None


# --- 1. The quorum. In memberlist everyone runs a timer of its own, and the unluckiest
# one is the false alarm, so all must be patient. Here a few look closely; all others
# keep memberlist's timer in case those fail.

TRIES = 3
"""Own pings that must fail before we suspect a member too, or declare it dead."""
MUST_REACH = 2
"""Other members that must have answered us: else we may be cut off ourselves."""
HELPERS = 2
"""Members that ping the suspect for us, at each try but the first."""
MAX_ACCUSERS = 64
"""Of those who suspect the same member so many are kept: anyone may make up names."""


def _has_quorum(state: MembershipState, suspect: MemberRecord) -> bool:
    return suspect.key is not None and state.config.verifier_count > 0


def _quorum_of(state: MembershipState, suspect: MemberRecord) -> list[MemberRecord]:
    """Each suspicion has other members that check it, and all find the same ones."""
    place = ring_position(f"{suspect.name} {suspect.incarnation}")
    return state.members.in_charge_of(place, state.config.verifier_count, but=suspect)


def _begin_quorum_check(
    state: MembershipState, entry: MemberRecord, now: float, overdue: bool = False
) -> list[Effect]:
    checks = state.quorum_checks
    checks.pop(entry.name, None)
    if (
        sum(not one.undecided for one in checks.values())
        >= state.config.max_verifications
    ):
        return [Count("verifications.skipped")]
    by = dict(entry.suspicion.suspected_by if entry.suspicion else {})
    checks[entry.name] = Verification.of(entry, now, overdue=overdue, suspected_by=by)
    return [
        Count("verifications.started"),
        *_ping_all(state, checks[entry.name], entry, now),
    ]


def _decide(state: MembershipState, check: Verification, now: float) -> list[Effect]:
    """
    Try until the suspect is found dead, for two windows at most. Undecided after that,
    ping it once a period until it refutes: nobody else may tell it to.
    """
    config, checks, entry = state.config, state.quorum_checks, _suspect_of(state, check)
    if checks.get(check.name) is not check:
        return []
    if entry is not None:
        lasted = now - check.began + ON_TIME
        if lasted >= config.verification_window and _is_dead(state, check):
            del checks[check.name]
            claim = state.death_of(entry)
            return [
                Count("verifications.declared_dead"),
                *_begin_death_check(state, entry, claim, now),
            ]
        if lasted < 2 * config.verification_window:
            return _ping_all(state, check, entry, now)
        check.undecided = True
        if sum(one.undecided for one in checks.values()) <= config.max_verifications:
            again = after(config.probe_interval, _decide, check)
            return [ping_suspect(state, entry, check), again]
    del checks[check.name]
    return []


def _is_dead(state: MembershipState, check: Verification) -> bool:
    """
    The suspect is dead when it has answered neither pings, nor helpers, nor TCP, while
    other members have answered us; and when another member suspects it, too, or its
    time to refute is over. If we suspect all other members too, silence is enough.
    """
    tried = check.pings >= TRIES and (check.silent_by_tcp or not state.config.tcp_pings)
    if check.answered or not tried:
        return False
    others = state.members.choose_alive(MUST_REACH)
    connected = len(check.reached) >= len(others) and not check.undecided
    confirmed = any(name != state.local.name for name in check.suspected_by)
    return not others or (connected and (confirmed or check.overdue))


def _ping_all(
    state: MembershipState, check: Verification, entry: MemberRecord, now: float
) -> list[Effect]:
    """
    Ping the suspect: from the second try on over TCP and through ever other helpers,
    too. One that has answered but not refuted yet is only pinged.
    """
    members, wait = state.members, state.config.verification_interval
    left = check.began + state.config.verification_window - now
    again = after(left if ON_TIME < left < wait else wait, _decide, check)
    effects: list[Effect] = [ping_suspect(state, entry, check), again]
    if check.answered:
        return effects
    check.pings += 1
    if check.pings == 2 and state.config.tcp_pings:
        effects.append(probe.ping_by_tcp(state, check, max(0.001, left - ON_TIME)))
    if check.pings >= 2:
        new = members.choose_alive(HELPERS, lambda one: one.name not in check.helpers)
        check.helpers.update(one.name for one in new)
        effects += probe.ping_through(state, check, new)
    if check.pings == TRIES + 1:
        check.suspected_by[state.local.name] = None
        effects += apply_suspect(state, state.suspicion_of(entry), now)
    if state.local.name in check.suspected_by:
        effects += _tell_quorum(state, check, entry, now)
    return effects


def _tell_quorum(
    state: MembershipState, check: Verification, entry: MemberRecord, now: float
) -> list[Effect]:
    """
    Ping the others of the quorum with our suspicion until each has acked. That also
    shows that we are not cut off; where they are too few, other members stand in.

    While none at all answers, they become suspects too, so that a node that is cut off
    notices within seconds. It does not spread these suspicions: they would reach the
    others when the cut ends, and all would be busy checking and refuting them.
    """
    members, effects = state.members, list[Effect]()
    for one in members.named(check.pinged):
        is_silent = check.pinged[one.name] > TRIES and one.state is State.ALIVE
        if is_silent and not check.reached:
            effects += apply_suspect(state, state.suspicion_of(one), now)
            state.broadcasts.claims.drop(one.name)
            state.cut_off = True
    checking = [one for one in members.named(check.suspected_by) if one.key]
    checking += _quorum_of(state, entry)
    others = {one.name: one for one in checking if one is not state.local}
    if len(others.keys() | check.reached) < MUST_REACH:
        others |= {one.name: one for one in members.choose_alive(MUST_REACH)}
    suspicion = () if state.cut_off else (state.suspicion_of(entry),)
    for name, one in others.items():
        if name not in check.informed:
            check.pinged[name] += 1
            ping = state.ping(name, on_ack(_reached, check, name, bool(suspicion)))
            effects.append(one.packet(ping, *suspicion))
    return effects


def _reached(
    state: MembershipState, check: Verification, name: NodeName, told: bool, now: float
) -> list[Effect]:
    state.cut_off = False
    check.reached.add(name)
    if told:
        check.informed.add(name)
    return []


def ping_old_suspect(state: MembershipState, now: float) -> list[Effect]:
    """Once a period: ping a suspect of long, whose refutation we may have missed."""
    since, suspects = now - 2 * state.config.verification_window, state.members.suspects
    for entry in suspects.values():
        is_old = entry.changed <= since and entry.name not in state.quorum_checks
        if is_old and _has_quorum(state, entry):
            suspects[entry.name] = suspects.pop(entry.name)  # its next turn comes last
            return [ping_suspect(state, entry)]
    return []


# --- 2. The death check. memberlist believes whoever says that a member is dead. But
# such news may be left over from a cut that has healed, or come from the only one who
# can't reach the member.

DISTRUST_FOR = 30.0
"""For so many seconds after a member's return its word on deaths is not believed."""
MAX_ACCUSED_PINGS = 20
"""Members that are pinged in one second because others say that they are dead."""
MAX_DEATH_CHECKS = 64
"""Deaths that are looked into at a time; more are believed at once."""
SHORTEST_TRIP = 0.005
"""Seconds that a ping gets however near its member is: timers are no more exact."""


def hear_dead(state: MembershipState, claim: Dead, now: float) -> list[Effect]:
    """
    Somebody declares a member dead. We suspect it, pass the news on at once, and
    believe it after our own death check. Goodbyes and Serf agents get no such check.
    """
    entry, config = state.members.get(claim.node), state.config
    believed = claim.by in (claim.node, state.local.name) or not config.check_deaths
    if believed or entry is None or entry is state.local or not entry.is_live:
        return apply_dead(state, claim, now)
    if claim.incarnation < entry.incarnation:
        return []
    effects: list[Effect] = []
    if entry.state is State.ALIVE:
        effects += ping_accused(state, entry, claim.incarnation, now)
        teller = state.members.get(claim.by)
        just_back = state.healing.returned.within(claim.by, DISTRUST_FOR, now)
        if teller and (just_back or not teller.is_live):  # it was cut off itself
            return [Count("dropped.untrusted_accuser"), *effects]
        suspicion = Suspect(claim.incarnation, claim.node, claim.by)
        effects += apply_suspect(state, suspicion, now)
    check = state.death_checks.get(entry.name)
    if check is not None and check.incarnation >= claim.incarnation:
        return effects
    full = check is None and len(state.death_checks) >= MAX_DEATH_CHECKS
    if entry.key is None or full or entry.is_leap(claim.incarnation):
        return effects + apply_dead(state, claim, now)
    if config.urgent_gossip:
        listeners = state.members.choose_alive(config.gossip_nodes)
        effects += [one.packet(claim) for one in listeners]
    return effects + _begin_death_check(state, entry, claim, now)


def ping_accused(
    state: MembershipState, entry: MemberRecord, incarnation: int, now: float
) -> list[Effect]:
    """*entry* is alive to us, and said to be dead at *incarnation*: let it refute."""
    is_over = incarnation < entry.incarnation
    if is_over or not state.lately.allows(("asked", entry.name), 1.0, now):
        return []
    state.accused_pinged = [at for at in state.accused_pinged if now - at < 1.0]
    if len(state.accused_pinged) >= MAX_ACCUSED_PINGS:
        return []
    state.accused_pinged.append(now)
    state.members.probe_soon(entry.name)
    suspicion = Suspect(incarnation, entry.name, state.local.name)
    return [entry.packet(state.ping(entry.name), suspicion)]


def _begin_death_check(
    state: MembershipState, entry: MemberRecord, claim: Dead, now: float
) -> list[Effect]:
    """
    It lasts as long as an ack may take, but half the longest at most: the quorum has
    waited long already. A cut may end meanwhile, so the last ping leaves as late as its
    answer can still come, and one shortly before, in case that is lost.
    """
    most = state.config.max_ack_timeout / 2 or state.config.probe_timeout
    lasts = min(probe.ack_timeout(state, entry), most)
    trip = max(probe.round_trip(state, entry, unknown=0.0), SHORTEST_TRIP)
    before_end = {min(left, lasts) for left in (lasts, lasts / 2, 1.5 * trip, trip, 0)}
    waits = [more - less for more, less in pairwise(sorted(before_end, reverse=True))]
    check = state.death_checks[entry.name] = DeathCheck(
        entry.name, entry.address, claim.incarnation, now, claim=claim, waits=waits
    )
    return [Count("death_checks.started"), *_ping_or_believe(state, check, now)]


def _ping_or_believe(
    state: MembershipState, check: DeathCheck, now: float
) -> list[Effect]:
    if state.death_checks.get(check.name) is not check:
        return []
    entry = _suspect_of(state, check)
    if entry is not None and check.waits and not check.answered:
        again = after(check.waits.pop(0), _ping_or_believe, check)
        return [ping_suspect(state, entry, check), again]
    del state.death_checks[check.name]
    if entry is None or check.answered:
        return [Count("death_checks.rejected")] if check.answered else []
    return [Count("death_checks.confirmed"), *apply_dead(state, check.claim, now)]


# --- 3. The proof. A refused connection is a fact, where silence is a guess (Falcon,
# SOSP 2011). A node whose link to a member breaks, or whose TCP ping is refused, pings
# it twice and connects to it. If the connection is refused and no ack comes, the node
# asks others over links to check the same (``Verify``).
#
# There is no proof if anybody gets an answer, a time-out or "unreachable", or if nobody
# can be asked. A firewall that rejects between two members must kill neither.

PINGS_TAKE = 0.15
"""Seconds for an ack or a refusal. Members farther away are left to the quorum."""
OTHERS_TAKE = 0.5
"""Seconds from the hint until those who were asked must have answered."""
WITNESSES = 4
"""Others who are asked to check the same; all who answer must agree."""
NEEDED = 2
"""How many of them must have answered, unless there are fewer."""
PROOF_HELPERS = 12
"""Members beside those that ping it for us: a firewall may let one of them through."""
MOST_PROCESS_CHECKS = 16
"""Processes that are checked at a time; more hints are left to the probes."""


def process_may_be_gone(
    state: MembershipState, entry: MemberRecord | None, now: float
) -> list[Effect]:
    """A hint: the link to *entry* ended without a word, or a TCP ping was refused."""
    if not (entry and state.config.confirm_crashes and _can_be_checked(state, entry)):
        return []
    effects = _begin_process_check(state, entry, now)
    check = state.process_checks.get(entry.name)
    if check is None or check.nonce:
        return effects
    check.nonce = state.rng.randbytes(NONCE_BYTES)
    return _ask_others(state, check) if check.refused else effects


def _can_be_checked(state: MembershipState, entry: MemberRecord) -> bool:
    return entry.key is not None and entry is not state.local and entry.is_live


def _begin_process_check(
    state: MembershipState, entry: MemberRecord, now: float
) -> list[Effect]:
    if entry.name in state.process_checks:
        return []
    if len(state.process_checks) >= MOST_PROCESS_CHECKS:
        return [Count("crash_checks.skipped")]
    check = state.process_checks[entry.name] = CrashCheck.of(entry, now)
    pinged = _find_gone(state, check, now)
    return [
        Count("crash_checks.started"),
        *pinged,
        probe.ping_by_tcp(state, check, OTHERS_TAKE),
    ]


def _find_gone(state: MembershipState, check: CrashCheck, now: float) -> list[Effect]:
    """Ping twice. If no ack comes and we were refused, we have found it gone."""
    if state.process_checks.get(check.name) is not check:
        return []
    if check.pings < 2:
        again = after(PINGS_TAKE / 2, _find_gone, check)
        return [probe.ping_directly(state, check), again]
    if not check.refused:
        return _no_proof(state, check)
    answers = _answer(check.askers, gone=True)
    check.gone, check.askers = True, {}
    waited = after(OTHERS_TAKE - PINGS_TAKE, _end_wait, check)
    return [*answers, *_conclude(state, check, len(check.asked), now), waited]


def _end_wait(state: MembershipState, check: CrashCheck, now: float) -> list[Effect]:
    """Not all whom we asked have answered in time: ``NEEDED`` will do."""
    if state.process_checks.get(check.name) is not check:
        return []
    return _conclude(state, check, NEEDED, now) or _no_proof(state, check)


def _ask_others(state: MembershipState, check: CrashCheck) -> list[Effect]:
    """Our connection was refused. Who only checks for another asks nobody."""
    if not check.nonce or state.process_checks.get(check.name) is not check:
        return []
    linked = state.members.choose_alive(WITNESSES, lambda one: one.key in state.links)
    check.asked = {one.key: False for one in linked if one.key}
    if not check.asked:
        return []
    helpers = state.members.choose_alive(
        PROOF_HELPERS, lambda one: one.name != check.name and one.key not in check.asked
    )
    asked = Verify(check.nonce, check.name, check.incarnation)
    pings = probe.ping_through(state, check, helpers)
    return [SendOverLinks(asked, tuple(check.asked)), *pings]


def hear_verify(
    state: MembershipState, peer: AuthorKey, asked: Verify, now: float
) -> list[Effect]:
    """*peer* wants to know whether we find that member gone, too."""
    entry, asker = state.members.get(asked.name), {peer: asked.nonce}
    if entry is None or entry.incarnation != asked.incarnation:
        return _answer(asker, gone=False)
    if not _can_be_checked(state, entry):
        return _answer(asker, gone=entry.ended)
    effects = _begin_process_check(state, entry, now)
    check = state.process_checks.get(entry.name)
    if check is None or check.gone:
        return effects + _answer(asker, gone=check is not None)
    check.askers |= asker
    return effects


def _answer(askers: dict[AuthorKey, bytes], gone: bool) -> list[Effect]:
    return [SendOverLinks(Verified(nonce, gone), (to,)) for to, nonce in askers.items()]


def hear_verified(
    state: MembershipState, peer: AuthorKey, found: Verified, now: float
) -> list[Effect]:
    """One of those whom we asked says what it found."""
    for check in state.process_checks.values():
        if check.nonce == found.nonce and peer in check.asked:
            if not found.gone:
                return _no_proof(state, check)
            check.asked[peer] = True
            return _conclude(state, check, len(check.asked), now)
    return []


def _conclude(
    state: MembershipState, check: CrashCheck, needed: int, now: float
) -> list[Effect]:
    """It is dead, if we and *needed* others, one at least, have found it gone."""
    if not check.gone or sum(check.asked.values()) < max(1, needed):
        return []
    del state.process_checks[check.name]
    entry, checked = state.members.get(check.name), (check.address, check.incarnation)
    if not (entry and entry.is_live and (entry.address, entry.incarnation) == checked):
        return []
    claim = state.death_of(entry)
    told = SendOverLinks(Claims((encode(claim),)))
    return [
        Count("crash_checks.confirmed"),
        *apply_dead(state, claim, now, proven=True),
        told,
    ]


def _no_proof(state: MembershipState, check: CrashCheck) -> list[Effect]:
    """End *check*. If the member was silent, it is probed soon."""
    if state.process_checks.get(check.name) is not check:
        return []
    del state.process_checks[check.name]
    if not check.answered:
        state.members.probe_soon(check.name)
    return _answer(check.askers, gone=False)


def hear_proven(
    state: MembershipState, peer: AuthorKey, claim: Dead, now: float
) -> list[Effect]:
    """
    A death that was proven elsewhere is told over a link. We believe it and pass it on,
    unless we have a link to the member ourselves: that would have ended.
    """
    entry = state.members.get(claim.node)
    if entry is not None and entry.key in state.links and entry.is_live:
        return ping_accused(state, entry, claim.incarnation, now)
    effects = apply_dead(state, claim, now, proven=True)
    if effects and entry and entry.ended and entry.incarnation == claim.incarnation:
        effects.append(SendOverLinks(Claims((encode(claim),)), exclude=peer))
    return effects
