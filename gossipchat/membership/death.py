"""
How a member dies. (How it comes back is in ``heal``.)

In SWIM a member that misses a probe is suspected (``probe``), whoever's timer runs out
first declares it dead, and all believe that. Serf's agents are treated so. The death of
a member with an identity is checked instead, which is both faster and surer:

1. **The quorum** (``Confirmation``). The member whose probe failed and a few chosen
   *confirmers* ping the suspect for ``quorum_window``: directly, indirectly and over
   TCP. There is no majority vote. Any one of them finds the suspect dead if it stays
   silent, other members do answer, and a second member suspects it (``_is_confirmed``).
2. **The death check** (``DeathCheck``). A node that finds or hears that the suspect is
   dead pings it a moment longer: the silence may have been a cut that has just ended.
3. **The proof** (``ProcessTest``) skips both. Where a process has ended, its machine
   refuses connections; when several members see that, it is dead at once.

Each of the three is a ``Check``: pings to one member, of which one answer saves it.
The pings of the first two tell it that it is suspected, so that it refutes.
"""

from __future__ import annotations

from itertools import islice, pairwise

from msgspec import Struct

from gossipchat.effects import Count, SendOverLinks, StartTimer
from gossipchat.membership.events import Effect, SendPacket
from gossipchat.membership.members import MemberRecord, Members, leaps, place_of
from gossipchat.membership.probe import (
    ON_TIME,
    ping_by_tcp,
    ping_directly,
    ping_member,
    ping_suspect,
    ping_through,
)
from gossipchat.membership.state import (
    NEVER,
    Check,
    Confirmation,
    ConfirmerPing,
    DeathCheck,
    MembershipState,
    ProcessTest,
)
from gossipchat.membership.updates import (
    SuspicionDue,
    apply_dead,
    apply_suspect,
    overdue_suspect,
    restart_suspicion,
    suspects,
)
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.frames import NONCE_BYTES, Told, Verified, Verify
from gossipchat.wire.memberlist import Dead, State, Suspect, encode


class CheckDue(Struct, frozen=True):
    """Timer: the next step of *check*."""

    check: Check


def check_due(state: MembershipState, check: Check, now: float) -> list[Effect]:
    """The next step of *check*, unless it has ended or was replaced."""
    match check:
        case Confirmation() if state.confirmations.get(check.name) is check:
            return _confirmation_due(state, check, now)
        case DeathCheck() if state.death_checks.get(check.name) is check:
            return _death_check_due(state, check, now)
        case ProcessTest() if state.process_tests.get(check.name) is check:
            return _process_test_due(state, check, now)
        case _:
            return []


def check_answered(state: MembershipState, check: Check) -> list[Effect]:
    """The member has answered: directly, through a helper or over TCP."""
    check.answered = True
    return _end_test(state, check) if isinstance(check, ProcessTest) else []


def tcp_ping_failed(
    state: MembershipState, check: Check, refused: bool
) -> list[Effect]:
    """The TCP ping of *check* got no ack; *refused*: nothing listens there."""
    check.silent_by_tcp = True
    if not isinstance(check, ProcessTest):
        return []
    return _ask_others(state, check) if refused else _end_test(state, check)


def restart_checks(state: MembershipState, now: float) -> list[Effect]:
    """This process stood still, and may have missed answers: begin anew."""
    effects: list[Effect] = []
    for old in list(state.confirmations.values()):
        if not old.undecided and (entry := _suspect_of(state, old)):
            effects += _begin_confirmation(state, entry, now, old.overdue)
    for check in list(state.death_checks.values()):
        if not check.answered and (entry := _suspect_of(state, check)):
            effects += _begin_death_check(state, entry, check.claim)
    return effects


def _suspect_of(state: MembershipState, check: Check) -> MemberRecord | None:
    """The suspect that *check* is about; None: that suspicion is over."""
    entry = state.members.get(check.name)
    if entry is None or entry.state is not State.SUSPECT:
        return None
    same = entry.address == check.address and entry.incarnation <= check.incarnation
    return entry if same else None


# --- 1. The quorum. In memberlist everyone runs a timer of its own, and the unluckiest
# one is the false alarm, so all must be patient. Here whoever suspects a member and a
# few confirmers look closely; all others keep memberlist's timer in case those fail.


TRIES = 3
"""Own pings that must fail before a confirmer suspects, and of course before it
declares anybody dead."""

MUST_REACH = 2
"""Other members that must have answered a confirmer: else it may be cut off itself."""

HELPERS = 2
"""Members that ping the suspect for a confirmer, at each try but the first."""

MOST_HEARD = 64
"""Of the members that suspect the same one so many are remembered: anyone may make up
names."""


def confirmers_of(
    members: Members, suspect: MemberRecord, count: int
) -> list[MemberRecord]:
    """
    The *count* members that follow, on the ring, the hash of the suspect's name and
    incarnation. So each suspicion has other confirmers, whom all find alike.
    """
    place = place_of(f"{suspect.name} {suspect.incarnation}")
    return list(islice(members.in_charge_of(place, but=suspect), count))


def suspected(state: MembershipState, suspicion: Suspect, now: float) -> list[Effect]:
    """A member is suspected: begin to ping it, if by us or if we are a confirmer."""
    entry = state.members.get(suspicion.node)
    if entry is None or not _has_quorum(state, entry):
        return []
    running = state.confirmations.get(entry.name)
    if running and _suspect_of(state, running) and not running.undecided:
        if len(running.suspected_by) < MOST_HEARD:
            running.suspected_by[suspicion.by] = None
        return []
    confirmers = confirmers_of(state.members, entry, state.config.quorum_size)
    if suspicion.by != state.us.name and state.us not in confirmers:
        return []
    return _begin_confirmation(state, entry, now)


def suspicion_due(
    state: MembershipState, due: SuspicionDue, now: float
) -> list[Effect]:
    """
    A suspect has not refuted in memberlist's time: it is dead. One with an identity
    must fail a confirmation of ours first; if it does not, its time begins again.
    """
    entry = overdue_suspect(state, due)
    if entry is None:
        return []
    if not _has_quorum(state, entry):
        return apply_dead(state, state.death_of(entry), now)
    again = restart_suspicion(state, entry, now)
    running = state.confirmations.get(entry.name)
    if running and running.overdue and not running.undecided:
        return again
    return again + _begin_confirmation(state, entry, now, overdue=True)


def ping_old_suspect(state: MembershipState, now: float) -> list[Effect]:
    """
    Once a period, ping a member that has been suspected for long: it may have refuted,
    and we have missed that.
    """
    since = now - 2 * state.config.quorum_window
    for entry in suspects(state):
        is_old = entry.changed <= since and entry.name not in state.confirmations
        if is_old and _has_quorum(state, entry):
            return [ping_suspect(state, entry)]
    return []


def _has_quorum(state: MembershipState, entry: MemberRecord) -> bool:
    """Whether a quorum decides on *entry*: a suspect with an identity."""
    suspect = entry.state is State.SUSPECT and entry.key is not None
    return suspect and state.config.quorum_size > 0


def _begin_confirmation(
    state: MembershipState, entry: MemberRecord, now: float, overdue: bool = False
) -> list[Effect]:
    state.confirmations.pop(entry.name, None)
    deciding = sum(not one.undecided for one in state.confirmations.values())
    if deciding >= state.config.max_quorums:
        return [Count("quorum.full")]
    suspected_by = dict(entry.suspicion.suspected_by if entry.suspicion else {})
    running = state.confirmations[entry.name] = Confirmation.of(
        entry, began=now, overdue=overdue, suspected_by=suspected_by
    )
    return [Count("quorum.confirmations"), *_try(state, running, entry, now)]


def _confirmation_due(
    state: MembershipState, running: Confirmation, now: float
) -> list[Effect]:
    """
    Try until the suspect is found dead, for two windows at most. Undecided after that,
    ping it once a period until it refutes: nobody else may tell it to.
    """
    config, entry = state.config, _suspect_of(state, running)
    if entry is None:
        del state.confirmations[running.name]
        return []
    lasted = now - running.began + ON_TIME
    if lasted >= config.quorum_window and _is_confirmed(state, running):
        del state.confirmations[running.name]
        check = _begin_death_check(state, entry, state.death_of(entry))
        return [Count("quorum.dead"), *check]
    if lasted < 2 * config.quorum_window:
        return _try(state, running, entry, now)
    running.undecided = True
    if sum(one.undecided for one in state.confirmations.values()) > config.max_quorums:
        del state.confirmations[running.name]
        return []
    again = StartTimer(CheckDue(running), config.probe_interval)
    return [ping_suspect(state, entry, running), again]


def _is_confirmed(state: MembershipState, running: Confirmation) -> bool:
    """
    Whether the suspect is dead.

    It is when it has answered neither ``TRIES`` pings, nor helpers, nor TCP, while
    ``MUST_REACH`` other members have answered us; and when another member suspects it,
    too, or its time to refute is over. With no other member left, silence is enough.
    """
    if running.answered or running.pings < TRIES:
        return False
    if state.config.tcp_pings and not running.silent_by_tcp:
        return False
    others = state.members.choose_alive(MUST_REACH)
    if not others:
        return True
    connected = len(running.reached) >= len(others) and not running.undecided
    seconded = any(name != state.us.name for name in running.suspected_by)
    return connected and (seconded or running.overdue)


def _try(
    state: MembershipState, running: Confirmation, entry: MemberRecord, now: float
) -> list[Effect]:
    """
    Ping the suspect: from the second try on over TCP and through ever other helpers,
    too. One that has answered but not refuted yet is only pinged.
    """
    config = state.config
    left = running.began + config.quorum_window - now
    wait = (
        min(config.quorum_interval, left) if left > ON_TIME else config.quorum_interval
    )
    effects: list[Effect] = [
        ping_suspect(state, entry, running),
        StartTimer(CheckDue(running), wait),
    ]
    if running.answered:
        return effects
    running.pings += 1
    if running.pings == 2 and config.tcp_pings:
        effects.append(ping_by_tcp(state, running, max(0.001, left - ON_TIME)))
    if running.pings >= 2:
        helpers = state.members.choose_alive(
            HELPERS, lambda one: one.name not in running.helpers
        )
        running.helpers.update(one.name for one in helpers)
        effects += ping_through(state, running, helpers)
    if running.pings == TRIES + 1:
        running.suspected_by[state.us.name] = None
        effects += apply_suspect(state, state.suspicion_of(entry), now)
    if state.us.name in running.suspected_by:
        effects += _suspect_the_silent(state, running, now)
        effects += _tell_confirmers(state, running, entry)
    return effects


def _tell_confirmers(
    state: MembershipState, running: Confirmation, entry: MemberRecord
) -> list[Effect]:
    """
    Send our suspicion to the other confirmers until each has acked it.

    Their acks also show that we are not cut off. Where there are too few confirmers,
    other members stand in.
    """
    members = state.members
    told = [one for one in members.named(running.suspected_by) if one.key]
    told += confirmers_of(members, entry, state.config.quorum_size)
    others = {one.name: one for one in told if one is not state.us}
    if len(others.keys() | running.reached) < MUST_REACH:
        others |= {one.name: one for one in members.choose_alive(MUST_REACH)}
    suspicion = () if state.cut_off else (state.suspicion_of(entry),)
    effects: list[Effect] = []
    for name, one in others.items():
        if not running.reached.get(name):
            running.asked[name] += 1
            effects.append(
                ping_member(
                    state,
                    one,
                    ConfirmerPing(running, name, bool(suspicion)),
                    *map(encode, suspicion),
                )
            )
    return effects


def _suspect_the_silent(
    state: MembershipState, running: Confirmation, now: float
) -> list[Effect]:
    """
    While nobody at all has answered us, suspect all that we have pinged. So a node that
    is cut off from everyone notices within seconds.
    """
    if running.reached:
        return []
    effects: list[Effect] = []
    for entry in state.members.named(running.asked):
        if running.asked[entry.name] > TRIES and entry.state is State.ALIVE:
            state.cut_off = True
            effects += apply_suspect(state, state.suspicion_of(entry), now)
            state.broadcasts.drop_suspicions()
    return effects


# --- 2. The death check. memberlist believes whoever says that a member is dead. But
# such news may be left over from a cut that has healed, or come from the only one who
# can't reach the member.


DISTRUST_FOR = 30.0
"""For so many seconds after a member's return its word on deaths is not believed."""

MOST_ASKED = 20
"""Members that are pinged in one second because others say that they are dead. For more
than that the probes must do."""

MOST_DEATH_CHECKS = 64
"""Deaths that are looked into at a time; more are believed at once."""


def hear_dead(state: MembershipState, claim: Dead, now: float) -> list[Effect]:
    """
    Somebody declares a member dead. We suspect it, pass the news on at once, and
    believe it after our own death check. Goodbyes and Serf agents get no such check.
    """
    entry, config = state.members.get(claim.node), state.config
    if entry is None or entry is state.us or not entry.lives:
        return apply_dead(state, claim, now)
    if claim.by in (claim.node, state.us.name) or not config.check_deaths:
        return apply_dead(state, claim, now)
    if claim.incarnation < entry.incarnation:
        return []
    effects: list[Effect] = []
    if entry.state is State.ALIVE:
        effects += ask_the_living(state, entry, claim.incarnation, now)
        if _was_cut_off(state, claim.by, now):  # it speaks of those it could not reach
            return [Count("dropped.told-by-dead"), *effects]
        suspicion = Suspect(claim.incarnation, claim.node, claim.by)
        effects += apply_suspect(state, suspicion, now)
    running = state.death_checks.get(entry.name)
    if running is not None and running.incarnation >= claim.incarnation:
        return effects
    full = running is None and len(state.death_checks) >= MOST_DEATH_CHECKS
    if entry.key is None or full or leaps(claim.incarnation, entry.incarnation):
        return effects + apply_dead(state, claim, now)
    if config.tell_deaths_at_once:
        for one in state.members.choose_alive(config.gossip_nodes):
            effects.append(
                SendPacket(one.address, (encode(claim),), one.takes_checksums)
            )
    return effects + _begin_death_check(state, entry, claim)


def ask_the_living(
    state: MembershipState, entry: MemberRecord, incarnation: int, now: float
) -> list[Effect]:
    """Ping *entry*, which is alive to us, and let it refute what is said of it."""
    if incarnation < entry.incarnation:
        return []
    fresh = state.asked_lately.allows(entry.name, 1.0, now)
    if not fresh or not state.asked_now.allows(MOST_ASKED, now):
        return []
    state.members.probe_soon(entry.name)
    return [ping_suspect(state, entry)]


def _was_cut_off(state: MembershipState, name: NodeName, now: float) -> bool:
    entry = state.members.get(name)
    if entry is None or entry is state.us:
        return False
    return not entry.lives or now - state.returned.get(name, NEVER) < DISTRUST_FOR


def _begin_death_check(
    state: MembershipState, entry: MemberRecord, claim: Dead
) -> list[Effect]:
    moments = (*state.rtt.death_check(entry), 0.0)
    waits = [earlier - later for earlier, later in pairwise(moments)]
    check = state.death_checks[entry.name] = DeathCheck(
        entry.name, entry.address, claim.incarnation, claim=claim, waits=waits
    )
    return [Count("deaths.checked"), *_ping_and_wait(state, entry, check)]


def _death_check_due(
    state: MembershipState, check: DeathCheck, now: float
) -> list[Effect]:
    """Ping once more, or believe it."""
    entry = _suspect_of(state, check)
    if entry is None or check.answered:
        del state.death_checks[check.name]
        return [Count("deaths.denied")] if check.answered else []
    if check.waits:
        return _ping_and_wait(state, entry, check)
    del state.death_checks[check.name]
    return [Count("deaths.confirmed"), *apply_dead(state, check.claim, now)]


def _ping_and_wait(
    state: MembershipState, entry: MemberRecord, check: DeathCheck
) -> list[Effect]:
    again = StartTimer(CheckDue(check), check.waits.pop(0))
    return [ping_suspect(state, entry, check), again]


# --- 3. The proof. A refused connection is a fact, where silence is a guess (Falcon,
# SOSP 2011). A node whose link to a member breaks, or whose TCP ping is refused, pings
# it twice and connects to it. If the connection is refused and no ack comes, the node
# asks others over links to test the same (``Verify``).
#
# There is no proof if anybody gets an answer, a time-out or "unreachable", or if nobody
# can be asked. A firewall that rejects between two members must kill neither.


TEST_TAKES = 0.15
"""Seconds in which a living process answers one of the two pings."""

OTHERS_TAKE = 0.5
"""Seconds from the hint until those who were asked must have answered."""

PROOF_WITNESSES = 4
"""Others who are asked to test the same; all who answer must agree."""

NEEDED = 2
"""How many of them must have answered, unless there are fewer."""

TEST_HELPERS = 12
"""Members beside those that ping it for us: a firewall may let one of them through."""

MOST_TESTS = 16
"""Tests at a time; more hints are left to the probes."""


def link_lost(state: MembershipState, peer: AuthorKey, meant: bool) -> list[Effect]:
    """The link to *peer* has ended; if not *meant* to, its process may be gone."""
    state.links.pop(peer, None)
    if meant:
        return []
    # a node that was renamed is also a dead member, under its old name
    living = (one for one in state.members if one.key == peer and one.lives)
    return process_may_be_gone(state, next(living, None))


def process_may_be_gone(
    state: MembershipState, entry: MemberRecord | None
) -> list[Effect]:
    """A hint: the link to *entry* ended without a word, or a TCP ping was refused."""
    if (
        entry is None
        or not state.config.proof_of_death
        or not _can_be_tested(state, entry)
    ):
        return []
    effects = _begin_test(state, entry)
    test = state.process_tests.get(entry.name)
    if test is None or test.nonce:
        return effects
    test.nonce = state.chance.randbytes(NONCE_BYTES)
    return _ask_others(state, test) if test.silent_by_tcp else effects


def hear_verify(state: MembershipState, peer: AuthorKey, asked: Verify) -> list[Effect]:
    """*peer* wants to know whether we find that member gone, too."""
    entry = state.members.get(asked.name)
    if entry is None or entry.incarnation != asked.incarnation:
        return [_answer(peer, asked.nonce, gone=False)]
    if not _can_be_tested(state, entry):
        return [_answer(peer, asked.nonce, gone=entry.state is State.DEAD)]
    effects = _begin_test(state, entry)
    test = state.process_tests.get(entry.name)
    if test is None or test.gone:
        return [*effects, _answer(peer, asked.nonce, gone=test is not None)]
    test.askers[peer] = asked.nonce
    return effects


def hear_verified(
    state: MembershipState, peer: AuthorKey, found: Verified, now: float
) -> list[Effect]:
    """One of those whom we asked says what it found."""
    for test in state.process_tests.values():
        if test.nonce == found.nonce and peer in test.asked:
            if not found.gone:
                return _end_test(state, test)
            test.asked[peer] = True
            return _conclude(state, test, len(test.asked), now)
    return []


def hear_proven(
    state: MembershipState, peer: AuthorKey, claim: Dead, now: float
) -> list[Effect]:
    """
    A death that was proven elsewhere, told over a link: believed, and passed on.

    But not while we have a link to the member ourselves: that would have ended.
    """
    entry = state.members.get(claim.node)
    if entry is not None and entry.key in state.links and entry.lives:
        return ask_the_living(state, entry, claim.incarnation, now)
    effects = apply_dead(state, claim, now, proven=True)
    held = entry is not None and entry.ended and entry.incarnation == claim.incarnation
    if effects and held:
        effects.append(SendOverLinks(Told((encode(claim),)), but=peer))
    return effects


def _can_be_tested(state: MembershipState, entry: MemberRecord) -> bool:
    return entry.key is not None and entry is not state.us and entry.lives


def _begin_test(state: MembershipState, entry: MemberRecord) -> list[Effect]:
    if entry.name in state.process_tests:
        return []
    if len(state.process_tests) >= MOST_TESTS:
        return [Count("proof.full")]
    test = state.process_tests[entry.name] = ProcessTest.of(entry)
    return [
        Count("proof.tests"),
        ping_directly(state, test),
        ping_by_tcp(state, test, OTHERS_TAKE),
        StartTimer(CheckDue(test), TEST_TAKES / 2),
    ]


def _process_test_due(
    state: MembershipState, test: ProcessTest, now: float
) -> list[Effect]:
    """In turn: the second ping, our own finding, and the end of the wait for others."""
    if test.pings < 2:
        return [ping_directly(state, test), StartTimer(CheckDue(test), TEST_TAKES / 2)]
    if not test.silent_by_tcp:
        return _end_test(state, test)
    if test.gone:
        return _conclude(state, test, NEEDED, now) or _end_test(state, test)
    test.gone = True
    askers, test.askers = test.askers, {}
    return [
        *(_answer(peer, nonce, gone=True) for peer, nonce in askers.items()),
        *_conclude(state, test, len(test.asked), now),
        StartTimer(CheckDue(test), OTHERS_TAKE - TEST_TAKES),
    ]


def _ask_others(state: MembershipState, test: ProcessTest) -> list[Effect]:
    """Our connection was refused. Who only tests for another asks nobody."""
    if not test.nonce or state.process_tests.get(test.name) is not test:
        return []
    linked = state.members.choose_alive(
        PROOF_WITNESSES, lambda one: one.key in state.links
    )
    test.asked = {one.key: False for one in linked if one.key}
    if not test.asked:
        return []
    helpers = state.members.choose_alive(
        TEST_HELPERS, lambda one: one.name != test.name and one.key not in test.asked
    )
    asked = Verify(test.nonce, test.name, test.incarnation)
    return [
        SendOverLinks(asked, tuple(test.asked)),
        *ping_through(state, test, helpers),
    ]


def _conclude(
    state: MembershipState, test: ProcessTest, needed: int, now: float
) -> list[Effect]:
    """It is dead, if we and *needed* others, one at least, have found it gone."""
    if not test.gone or sum(test.asked.values()) < max(1, needed):
        return []
    del state.process_tests[test.name]
    entry = state.members.get(test.name)
    if entry is None or not entry.lives:
        return []
    if (entry.address, entry.incarnation) != (test.address, test.incarnation):
        return []
    claim = state.death_of(entry)
    return [
        Count("proof.dead"),
        *apply_dead(state, claim, now, proven=True),
        SendOverLinks(Told((encode(claim),))),
    ]


def _end_test(state: MembershipState, test: ProcessTest) -> list[Effect]:
    """There is no proof. If the member was silent, it is probed next."""
    if state.process_tests.get(test.name) is not test:
        return []
    del state.process_tests[test.name]
    if not test.answered:
        state.members.probe_soon(test.name)
    return [_answer(peer, nonce, gone=False) for peer, nonce in test.askers.items()]


def _answer(peer: AuthorKey, nonce: bytes, gone: bool) -> SendOverLinks:
    return SendOverLinks(Verified(nonce, gone), (peer,))
