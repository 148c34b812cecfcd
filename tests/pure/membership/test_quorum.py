"""
The quorum: who confirms a suspicion, what a confirmer does at each step, and what it
needs to declare a member dead.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest

from gossipchat.effects import Stalled, WarningOver
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.death import MOST_HEARD, confirmers_of
from gossipchat.membership.events import (
    Effect,
    OpenStream,
    SendPacket,
    StreamAnswered,
    StreamFailed,
)
from gossipchat.membership.members import MemberRecord, Members
from gossipchat.membership.state import Confirmation
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import Ack, Dead, IndirectPing, Ping, State, Suspect
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    EVE,
    ME,
    SUSPECT,
    Driven,
    address_of,
    alive,
    notified,
    of_kind,
    proven,
    quiet,
    sent,
    sent_to,
    suspect,
    warnings,
)

QUORUM = replace(
    quiet(),
    quorum_size=4,
    path_timeout_most=0.3,
    probe_interval=900.0,
    tell_deaths_at_once=True,
)
"""With a quorum, and without probes beside it."""

OTHERS = (EVE, "ann", "joe")
"""With us they are four, so each of them is a confirmer."""


class Suspected:
    """Bob before us; who of the others answers our pings, and whether he does."""

    def __init__(
        self,
        config: MembershipConfig = QUORUM,
        answering: Sequence[str] = OTHERS,
        others: Sequence[str] = OTHERS,
        by: str = EVE,
        meta: bytes | None = None,
    ) -> None:
        self.node = Driven(config).start()
        for name in (BOB, *others):
            self.node.hear(alive(name, meta=proven(name) if meta is None else meta))
        self.answering = {address_of(name) for name in answering}
        self.node.effects.clear()
        self.act(self.node.hear(suspect(by=by)))

    def act(self, effects: list[Effect]) -> None:
        """Answer what *effects* ask; nobody listens at Bob's TCP port."""
        for to, message in sent_to(effects):
            if isinstance(message, Ping) and to in self.answering:
                self.act(self.node.hear(Ack(message.seq_no), source=to))
        for dial in of_kind(effects, OpenStream):
            if isinstance(dial.stream, Confirmation):
                self.act(self.node.feed(StreamFailed(dial.stream, "refused")))

    def go_on(self, seconds: float) -> list[Effect]:
        """Let time pass, and answer as it comes."""
        before, end = len(self.node.effects), self.node.now + seconds
        while self.node.now < end - 1e-9:
            self.act(self.node.advance(min(0.05, end - self.node.now)))
        return self.node.effects[before:]


def pings_to(effects: list[Effect], name: str) -> list[Ping]:
    where = address_of(name)
    return [
        message
        for to, message in sent_to(effects)
        if to == where and isinstance(message, Ping)
    ]


def test_a_confirmer_pings_at_each_step_and_tells_the_suspect() -> None:
    """Ping and suspicion in one packet, every 200 ms, from the first moment on."""
    suspected = Suspected()
    suspected.go_on(0.95)
    assert len(pings_to(suspected.node.effects, BOB)) == 5
    told = [
        message
        for to, message in sent_to(suspected.node.effects)
        if to == address_of(BOB) and message == suspect(by=ME)
    ]
    assert len(told) >= 5


def test_a_confirmer_asks_two_more_helpers_a_step_and_tcp_once() -> None:
    """From the second step on: the first ping's answer would be here. None twice."""
    suspected = Suspected()
    first = suspected.go_on(0.15)
    later = suspected.go_on(1.2)
    assert not sent(first, IndirectPing) and not of_kind(first, OpenStream)
    assert len(sent(suspected.go_on(0.1), IndirectPing)) == 0
    assert len(sent(later, IndirectPing)) == 3
    (dial,) = of_kind(later, OpenStream)
    assert dial.to == address_of(BOB)
    assert dial.timeout == pytest.approx(1.3)


def test_a_suspect_is_declared_dead_when_the_window_is_over() -> None:
    """And the death check: 1.65 s after the suspicion was heard, not before."""
    suspected = Suspected()
    suspected.go_on(1.645)
    assert suspected.node.status(BOB) is SUSPECT
    effects = suspected.go_on(0.01)
    assert suspected.node.status(BOB) is DEAD
    assert Dead(1, BOB, ME) in sent(effects, Dead)


def test_a_confirmer_suspects_after_three_failed_tries() -> None:
    """Straight to the other confirmers, until each has said that it heard."""
    suspected = Suspected(answering=(EVE, "ann"))
    assert suspect(by=ME) not in [
        message
        for to, message in sent_to(suspected.go_on(0.55))
        if to != address_of(BOB)
    ]
    effects = suspected.go_on(0.4)
    assert len(pings_to(effects, EVE)) == len(pings_to(effects, "ann")) == 1
    assert len(pings_to(effects, "joe")) == 2


def test_who_suspects_first_tells_the_confirmers_at_once() -> None:
    """So that all begin together."""
    suspected = Suspected(by=ME)
    for name in OTHERS:
        assert len(pings_to(suspected.node.effects, name)) == 1


def test_one_ack_of_the_suspect_ends_it() -> None:
    """It has heard of the suspicion with the ping, and will refute it."""
    suspected = Suspected()
    suspected.go_on(1.3)
    late = pings_to(suspected.node.effects, BOB)[-1]
    suspected.node.hear(Ack(late.seq_no), source=address_of(BOB))
    suspected.go_on(2.0)
    assert suspected.node.status(BOB) is SUSPECT
    suspected.node.hear(alive(BOB, incarnation=2, meta=proven(BOB)))
    assert suspected.node.status(BOB) is ALIVE
    assert not pings_to(suspected.go_on(2.0), BOB)


def test_an_answer_over_tcp_ends_it_too() -> None:
    """UDP may be blocked for all of us."""
    suspected = Suspected()
    suspected.node.advance(0.21)
    (dial,) = of_kind(suspected.node.effects, OpenStream)
    suspected.node.feed(StreamAnswered(dial.stream, Ack(1)))
    suspected.go_on(4.0)
    assert suspected.node.status(BOB) is SUSPECT


def test_who_hears_too_few_others_declares_nobody_dead() -> None:
    """Two must have answered: else it may be us that nothing reaches."""
    suspected = Suspected(answering=(EVE,))
    suspected.go_on(10.0)
    assert suspected.node.status(BOB) is SUSPECT


def test_whom_nobody_answers_knows_within_seconds_that_it_is_alone() -> None:
    """All whom it has asked are suspects, until nobody is left to be asked."""
    suspected = Suspected(answering=(), others=(EVE, "ann", "joe", "kim", "liz", "max"))
    suspected.go_on(6.0)
    members = suspected.node.membership.members()
    assert {one.status for one in members if one.name != ME} == {DEAD}
    (told,) = warnings(suspected.node.effects)
    assert "alone" in told
    back = suspected.node.hear(alive(EVE, 3, meta=proven(EVE)))
    assert notified(back, WarningOver) == [WarningOver(ME, "alone")]


def test_whom_nobody_answers_keeps_its_suspicions_to_itself() -> None:
    """Or on its return all would check and refute them. An answer ends that."""
    suspected = Suspected(answering=(), by=ME, others=[f"n{n}" for n in range(12)])
    suspected.go_on(0.9)

    def spreads(seconds: float) -> bool:
        told = sent_to(suspected.go_on(seconds))
        return any(type(m) is Suspect and to != address_of(m.node) for to, m in told)

    assert not spreads(0.2)
    suspected.answering = {address_of(f"n{number}") for number in range(12)}
    assert spreads(0.4)


def test_who_alone_suspects_declares_nobody_dead() -> None:
    """Another confirmer must have failed as well."""
    suspected = Suspected(by=ME)
    suspected.go_on(2.0)
    assert suspected.node.status(BOB) is SUSPECT
    suspected.act(suspected.node.hear(suspect(by="joe")))
    suspected.go_on(0.4)
    assert suspected.node.status(BOB) is DEAD


def test_alone_with_the_suspect_its_silence_is_enough() -> None:
    """Nobody can confirm it."""
    node = Driven(QUORUM).start()
    node.hear(alive(BOB, meta=proven(BOB)))
    node.hear(suspect(BOB, by=ME))
    node.advance(1.0)
    (dial,) = of_kind(node.effects, OpenStream)
    node.feed(StreamFailed(dial.stream, "no answer"))
    node.advance(1.0)
    assert node.status(BOB) is DEAD


def test_a_stall_begins_the_confirmation_anew() -> None:
    """What we slept through is nobody's silence."""
    suspected = Suspected()
    suspected.go_on(1.4)
    suspected.act(suspected.node.feed(Stalled(0.5)))
    suspected.go_on(1.45)
    assert suspected.node.status(BOB) is SUSPECT
    suspected.go_on(0.25)
    assert suspected.node.status(BOB) is DEAD


@pytest.mark.parametrize("many", [12, 40])
def test_who_is_no_confirmer_leaves_the_suspect_alone(many: int) -> None:
    """Each suspicion has four confirmers, the same for all; the others wait."""
    names = [f"n{number}" for number in range(many)]
    cases = 60
    node = Driven(QUORUM).start()
    for name in names:
        node.hear(alive(name, meta=proven(name)))
    sat = 0
    for case in range(1, cases + 1):
        name = names[case % many]
        sat += bool(sent(node.hear(suspect(name, 2 * case)), Ping))
        node.hear(alive(name, 2 * case + 1, proven(name)))
    expected = cases * 4 / many
    assert 0.3 * expected < sat < 3 * expected


def test_members_without_an_identity_have_no_quorum() -> None:
    """Serf agents keep memberlist's timing."""
    suspected = Suspected(meta=b"")
    suspected.go_on(5.0)
    assert not pings_to(suspected.node.effects, BOB)


def test_the_back_stop_needs_a_failure_of_its_own() -> None:
    """The slow timer begins a last confirmation, which nobody else need suspect."""
    config = replace(QUORUM, probe_interval=1.0, suspicion_max_mult=1)
    suspected = Suspected(config=config, by=ME)
    suspected.go_on(3.9)
    assert suspected.node.status(BOB) is SUSPECT
    effects = suspected.go_on(0.3)
    assert suspected.node.status(BOB) is SUSPECT and pings_to(effects, BOB)
    suspected.go_on(1.5)
    assert suspected.node.status(BOB) is DEAD


def test_who_answers_in_the_last_confirmation_gets_its_time_again() -> None:
    """Its refutation has got lost so far."""
    config = replace(QUORUM, probe_interval=1.0, suspicion_max_mult=1)
    suspected = Suspected(config=config, by=ME)
    suspected.go_on(4.1)
    suspected.answering.add(address_of(BOB))
    suspected.go_on(8.0)
    assert suspected.node.status(BOB) is SUSPECT


def test_a_suspect_not_declared_dead_is_pinged_on_once_a_period() -> None:
    """Twice the window without a second witness: nobody else may ask it for long."""
    suspected = Suspected(by=ME)
    suspected.go_on(3.5)
    node, period = suspected.node, QUORUM.probe_interval
    assert not pings_to(node.advance(period - 60.0), BOB)
    assert pings_to(node.advance(61.0), BOB)


def test_a_new_suspicion_begins_the_confirmation_again() -> None:
    """It answered then; what of now?"""
    suspected = Suspected(answering=())
    suspected.go_on(3.5)
    suspected.answering = {address_of(name) for name in OTHERS}
    suspected.act(suspected.node.hear(suspect(by="joe")))
    suspected.go_on(1.7)
    assert suspected.node.status(BOB) is DEAD


def test_a_suspect_of_long_is_asked_by_everyone_now_and_then() -> None:
    """Not a confirmer, and the refutation has missed us: memberlist would wait for the
    slow timer."""
    config = replace(QUORUM, probe_interval=1.0, even_probing=True)
    node = Driven(config, answered=True).start()
    for number in range(40):
        node.hear(alive(f"n{number}", meta=proven(f"n{number}")))
    node.hear(alive(BOB, meta=proven(BOB)))
    for incarnation in range(2, 100):  # until we are not among its confirmers
        if not pings_to(node.hear(suspect(BOB, incarnation)), BOB):
            break
        node.hear(alive(BOB, incarnation + 1, meta=proven(BOB)))
    asked = pings_to(node.advance(2.9), BOB)
    assert len(pings_to(node.advance(4.0), BOB)) >= 3
    assert not asked


def test_confirmations_are_bounded() -> None:
    """Beyond max_quorums the slow timers do."""
    node = Driven(replace(QUORUM, max_quorums=2)).start()
    for name in (BOB, *OTHERS):
        node.hear(alive(name, meta=proven(name)))
    effects = [
        effect for name in (BOB, *OTHERS) for effect in node.hear(suspect(name, by=ME))
    ]
    heard = {NodeName(ping.node) for ping in sent(effects, Ping)}
    assert {BOB, EVE} <= heard
    assert len(node.membership.state.confirmations) == 2


def test_names_that_are_made_up_are_not_all_told() -> None:
    """Each step would go to all in whose names somebody has suspected."""
    crowd = [f"c{number}" for number in range(3 * MOST_HEARD)]
    suspected = Suspected(by=ME, others=(*OTHERS, *crowd))
    suspected.node.hear(*(suspect(by=name) for name in crowd))
    packets = of_kind(suspected.node.advance(0.25), SendPacket)
    assert MOST_HEARD <= len(packets) <= 2 * MOST_HEARD


# --- Who confirms: the same few on every node, and each knows whether it is one.


MANY = 40
COUNT = 4


def entry(number: int) -> MemberRecord:
    """One that lives, with an identity; each fifth has none, each seventh is dead."""
    return MemberRecord(
        NodeName(f"n{number}"),
        Address("127.0.0.1", 7946 + number),
        state=State.DEAD if number % 7 == 6 else State.ALIVE,
        key=None if number % 5 == 4 else AuthorKey(number.to_bytes(32)),
    )


def seen_by(number: int) -> Members:
    """All of them, as one of them has them."""
    members = Members(entry(number), Random(number))
    for other in range(MANY):
        if other != number:
            members.list_anew(entry(other))
    return members


@pytest.mark.parametrize("incarnation", range(12))
def test_each_finds_alike_who_confirms(incarnation: int) -> None:
    """Four for each suspicion, who find themselves as the others find them."""
    found = set()
    sit = set()
    for number in (one for one in range(1, MANY) if one % 7 != 6 and one % 5 != 4):
        members = seen_by(number)
        suspect = members.get(NodeName("n0"))
        assert suspect is not None
        suspect.incarnation = incarnation
        confirmers = tuple(one.name for one in confirmers_of(members, suspect, COUNT))
        found.add(confirmers)
        if members.us.name in confirmers:
            sit.add(members.us.name)
    (confirmers,) = found
    assert len(confirmers) == COUNT
    assert sit == set(confirmers)


@pytest.mark.parametrize("count", [0, COUNT])
def test_who_is_no_longer_alive_confirms_nothing(count: int) -> None:
    """Nor the suspect, nor anybody where no quorum is wanted."""
    members = seen_by(3)
    assert members.us not in confirmers_of(members, members.us, MANY)
    other = members.get(NodeName("n0"))
    assert other is not None
    members.us.state = State.DEAD
    assert members.us not in confirmers_of(members, other, count and MANY)
