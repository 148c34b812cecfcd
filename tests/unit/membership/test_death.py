"""How a member dies: by memberlist's timer, by quorum and death check, or by proof."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gossipchat.effects import (
    LinkLost,
    LinkMade,
    SendOverLinks,
    Stalled,
    WarningCleared,
)
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.death import (
    MAX_ACCUSED_PINGS,
    MAX_ACCUSERS,
    MAX_DEATH_CHECKS,
)
from gossipchat.membership.events import (
    MembershipFrameReceived,
    OpenStream,
    StreamFailed,
)
from gossipchat.membership.members import LocalNode
from gossipchat.wire import memberlist
from gossipchat.wire.frames import Claims, Verified, Verify
from gossipchat.wire.memberlist import Ack, Dead, IndirectPing, Ping, Suspect, encode
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect


@pytest.mark.parametrize(
    ("config", "members", "by", "seconds"),
    [
        (b.LAN, 3, "a", 4),  # too few to confirm it
        (b.LAN, 4, "aa", 24),
        (b.LAN, 4, "abb", 11.381),  # a live agent took 11.40 s
        (b.LAN, 10, "abcde", 4),
        (b.LAN, 11, "a", 24.984),
        (b.LAN, 16, "abc", 4.816),
        (b.LAN, 1000, "abc", 12),
        (b.LAN.wan(), 6, "a", 180),
        (b.LAN.wan(), 6, "abcde", 30),
    ],
)
def test_an_agent_is_declared_dead_when_memberlist_does(
    config: MembershipConfig, members: int, by: str, seconds: float
) -> None:
    """Lifeguard's curve. Each letter of *by* is somebody who suspects it."""
    node = Driven(b.quiet(config), answered=True).start(BOB, *b.crowd(members - 2))
    node.hear(*(suspect(by=name) for name in by))
    assert node.advance_until(BOB, b.DEAD, limit=200) == pytest.approx(seconds)
    assert "declared by me" in node.effects.notified(events.MemberChanged)[-1].reason


def test_a_late_confirmation_ends_the_time_at_once() -> None:
    """Refire at once if the time is already past."""
    node = Driven(b.quiet(), answered=True).start(BOB, EVE, "joe")
    node.hear(suspect(by=EVE))
    assert node.status_after(15.0) is b.SUSPECT
    node.hear(suspect(by="joe"))
    assert node.status_after(0.0) is b.DEAD


def test_a_refuted_suspicion_has_no_effect_later() -> None:
    """Its timer finds nothing to do."""
    node = Driven(b.quiet(), answered=True).start(BOB, EVE, "joe")
    node.hear(suspect(by=EVE))
    node.advance(10)
    node.hear(alive(incarnation=2))
    node.advance(10)
    node.hear(suspect(incarnation=2, by=EVE))
    assert node.status(BOB) is b.SUSPECT
    assert node.advance_until(BOB, b.DEAD, limit=60.0) > 20


def test_each_confirmation_is_passed_on_once() -> None:
    """Confirmations matter to everyone's timers."""
    node = Driven(b.quiet()).start(BOB, EVE, "joe", "ann")
    node.hear(suspect(by=EVE), suspect(by="joe"), suspect(by=EVE))
    told = node.advance(0.2).sent(Suspect)
    assert {claim.by for claim in told if claim.node == BOB} <= {"joe", ME}


def test_a_stall_gives_suspects_their_time_again() -> None:
    """The refutation may be what we have slept through."""
    node = Driven(b.quiet(), answered=True).start(BOB)
    node.hear(suspect(by=EVE))
    node.advance(3.9)
    assert node.feed(Stalled(2.0)) == [], "timers for thousands would stall it again"
    assert node.status_after(3.9) is b.SUSPECT
    assert node.status_after(0.2) is not b.SUSPECT


# --- The quorum.

QUORUM = b.quiet(b.LAN, probe_interval=900.0, ring_probing=False)
"""No probes come between."""
OTHERS = (EVE, "ann", "joe")
"""With us they are four, so each of them is of the quorum."""


class Checking(Driven):
    """Bob is suspected *by* somebody. He and the *silent* answer nothing."""

    def __init__(
        self,
        by: str = EVE,
        others: Sequence[str] = OTHERS,
        silent: Sequence[str] = (),
        config: MembershipConfig = QUORUM,
    ) -> None:
        super().__init__(config, answered=True)
        self.silent, self.by_tcp = set(map(b.address_of, (BOB, *silent))), False
        self.start().meet(BOB, *others).hear(suspect(by=by))

    def feed(self, event: events.Event) -> b.Effects:
        effects = super().feed(event)
        for dial in effects.of(OpenStream):
            answer = events.StreamResponseReceived(dial.stream, Ack(1))
            self.feed(answer if self.by_tcp else StreamFailed(dial.stream, "timed out"))
        return effects


def test_a_suspect_is_tried_in_every_way_and_then_declared_dead() -> None:
    """Every 200 ms; from the second try on by each helper once, and once by TCP."""
    node = Checking()
    assert not node.effects.sent(IndirectPing)
    node.advance(1.45)
    assert len(node.effects.sent(Ping, to=BOB)) == 8
    assert node.effects.sent(Suspect, to=BOB).count(suspect(by=ME)) >= 8
    assert len(node.effects.sent(IndirectPing)) == 3
    (dial,) = node.effects.of(OpenStream)
    assert dial.to == b.address_of(BOB) and dial.timeout == pytest.approx(1.3)
    assert (node.status_after(0.195), node.status_after(0.01)) == (b.SUSPECT, b.DEAD)
    assert dead(by=ME) in node.effects.sent(Dead)


@pytest.mark.parametrize(("by", "tries"), [(ME, 5), (EVE, 2)])
def test_the_quorum_is_told_our_suspicion_until_it_acks(by: str, tries: int) -> None:
    """At once by who suspects first, after three failed tries by the others."""
    node = Checking(by, silent=["joe"])
    node.advance(0.95)
    assert [len(node.effects.sent(Ping, to=name)) for name in OTHERS] == [1, 1, tries]


@pytest.mark.parametrize("by_tcp", [False, True])
def test_one_answer_saves_the_suspect(by_tcp: bool) -> None:
    node = Checking()
    node.by_tcp = by_tcp
    late = node.advance(1.3).sent(Ping, to=BOB)[-1]
    if not by_tcp:
        node.hear(Ack(late.seq_no))
    assert node.status_after(4) is b.SUSPECT
    node.hear(alive(BOB, 2, b.proven(BOB)))
    assert not node.advance(2).sent(Ping, to=BOB)


def test_who_hears_too_few_others_declares_nobody_dead() -> None:
    """It may be cut off itself. A new suspicion lets it begin again."""
    node = Checking(silent=["ann", "joe"])
    assert node.status_after(10) is b.SUSPECT
    node.silent = {b.address_of(BOB)}
    node.hear(suspect(by="joe"))
    assert node.status_after(1.7) is b.DEAD


@pytest.mark.parametrize("others", [0, 6])
def test_whom_nobody_answers_knows_within_seconds_that_it_is_alone(others: int) -> None:
    node = Checking(ME, b.crowd(others), silent=b.crowd(others))
    (told,) = node.advance(6).warnings()
    assert "alone" in told and not node.membership.live_keys()
    back = node.hear(alive(BOB, 3, b.proven(BOB)))
    assert back.notified(WarningCleared) == [WarningCleared(ME, "alone")]


def test_whom_nobody_answers_keeps_its_suspicions_to_itself() -> None:
    """Or on its return all would check and refute them. An answer ends that."""

    def spreads(seconds: float) -> bool:
        told = node.advance(seconds).sent_to()
        return any(type(m) is Suspect and to != b.address_of(m.node) for to, m in told)

    node = Checking(ME, b.crowd(12), silent=b.crowd(12))
    assert spreads(0.9) and not spreads(0.2)
    node.silent = {b.address_of(BOB)}
    assert spreads(0.4)


def test_who_alone_suspects_declares_nobody_dead() -> None:
    node = Checking(by=ME)
    assert node.status_after(2) is b.SUSPECT
    node.hear(suspect(by="joe"))
    assert node.status_after(0.4) is b.DEAD


@pytest.mark.parametrize(("stalled_at", "takes"), [(1.4, 1.65), (1.6, 0.15)])
def test_a_stall_begins_either_check_anew(stalled_at: float, takes: float) -> None:
    node = Checking()
    node.advance(stalled_at)
    node.feed(Stalled(0.5))
    assert node.advance_until(BOB, b.DEAD, limit=2) == pytest.approx(takes)


@pytest.mark.parametrize("answers", [False, True])
def test_the_slow_timer_begins_a_check_that_needs_nobody_else(answers: bool) -> None:
    node = Checking(ME, config=replace(QUORUM, probe_interval=1, suspicion_max_mult=1))
    assert node.status_after(4.2) is b.SUSPECT
    if answers:
        node.silent.clear()
    status = b.SUSPECT if answers else b.DEAD
    assert node.status_after(1.5) is node.status_after(6) is status


def test_a_suspect_not_declared_dead_is_pinged_on_once_a_period() -> None:
    node = Checking(ME, b.crowd(100), config=replace(QUORUM, probe_interval=1))
    node.advance(3.5)
    assert len(node.advance(5).sent(Ping, to=BOB)) == 5


def test_four_check_each_suspicion_and_the_others_ask_only_when_it_is_old() -> None:
    """Each finds out by itself whether it is one of the four; no agent is."""
    nodes, quorums = list[Driven](), set[tuple[Driven, ...]]()
    for name in b.crowd(12):
        me = LocalNode(name, b.address_of(name), b.key_of(b.secret_of(name)))
        node = Driven(replace(QUORUM, probe_interval=1), me, answered=True).start(EVE)
        nodes.append(node.meet(BOB, *b.crowd(12)))
    for number in range(1, 9):
        quorum = tuple(
            one for one in nodes if one.hear(suspect(BOB, number)).sent(Ping)
        )
        assert len(quorum) == 4
        quorums.add(quorum)
    assert len(quorums) > 2
    other = next(one for one in nodes if one not in quorum)
    assert len(other.advance(2.9).sent(Ping)) <= 3
    assert len(other.advance(4).sent(Ping, to=BOB)) >= 3


def test_old_suspects_are_pinged_in_turn() -> None:
    names = b.crowd(3)
    node = Driven(replace(QUORUM, probe_interval=1, max_verifications=0), answered=True)
    node.start().meet(*b.crowd(100)).hear(*map(suspect, names))
    node.advance(4)
    told = node.advance(6)
    assert all(suspect(name, by=ME) in told.sent(Suspect, to=name) for name in names)


def test_quorum_checks_are_bounded() -> None:
    node = Checking(ME, config=replace(QUORUM, max_verifications=2))
    effects = node.hear(*(suspect(name, by=ME) for name in OTHERS))
    assert effects.counted() == [
        "verifications.started",
        "verifications.skipped",
        "verifications.skipped",
    ]


def test_not_all_are_told_in_whose_names_somebody_suspects() -> None:
    node = Checking(ME, b.crowd(3 * MAX_ACCUSERS))
    node.hear(*(suspect(by=name) for name in b.crowd(3 * MAX_ACCUSERS)))
    assert (
        MAX_ACCUSERS
        <= len(node.advance(0.25).of(events.SendPacket))
        <= 2 * MAX_ACCUSERS
    )


# --- The death check.


def knowing(*names: str) -> Driven:
    return Driven(replace(QUORUM, verifier_count=0)).start().meet(*names, *OTHERS)


def test_a_death_is_passed_on_at_once_and_believed_after_our_own_pings() -> None:
    """The last of them leave as late as an answer can still come."""
    node = knowing(BOB)
    effects = node.hear(dead())
    assert all(effects.sent(Dead, to=name) for name in OTHERS)
    assert effects.sent(Suspect, to=BOB)
    pings = [len(node.advance(wait).sent(Ping, to=BOB)) for wait in (0.14, 0.009)]
    assert (pings, node.status(BOB)) == ([1, 2], b.SUSPECT)
    assert node.status_after(0.002) is b.DEAD


def test_who_answers_us_or_refutes_is_not_dead() -> None:
    """Whoever says so, and however often; a later word is looked into anew."""
    node = knowing(BOB)
    ping = node.hear(dead()).sent(Ping)[-1]
    node.hear(dead(by="ann"), Ack(ping.seq_no))
    assert node.status_after(5) is b.SUSPECT
    assert node.hear(dead()).sent(Ping)
    node.hear(alive(BOB, 2, b.proven(BOB)), dead())
    assert node.status_after(5) is b.ALIVE


def test_goodbyes_agents_and_too_many_deaths_are_believed_at_once() -> None:
    names = b.crowd(MAX_DEATH_CHECKS + 3)
    node = knowing(BOB, *names)
    node.hear(dead(by=BOB), alive("agent"), dead("agent"), *map(dead, names))
    assert (node.status(BOB), node.status("agent")) == (b.LEFT, b.DEAD)
    assert [name for name in names if node.status(name) is b.DEAD] == names[-3:]


ASKS_FIRST = b.quiet(check_deaths=True)


def test_the_word_of_the_dead_counts_for_nothing() -> None:
    """Eve speaks from beyond a cut; also just after she came back."""
    node = Driven(ASKS_FIRST, answered=True).start(BOB, EVE)
    node.hear(suspect(EVE, by=BOB))
    node.hear(dead(EVE, by=BOB))
    effects = node.hear(dead(BOB))
    assert node.status(BOB) is b.ALIVE
    assert "dropped.untrusted_accuser" in effects.counted()
    node.hear(alive(EVE, 2))
    node.hear(dead(BOB), dead(BOB))
    assert node.status(BOB) is b.ALIVE
    node.advance(31)
    node.hear(dead(BOB))
    assert node.status(BOB) is b.DEAD


def test_the_word_of_those_who_were_only_remembered_counts() -> None:
    """Our own restart was no cut."""
    eve = events.PersistMember(EVE, b.address_of(EVE))
    node = Driven(ASKS_FIRST, remembered=(eve,)).start(BOB, EVE)
    node.hear(dead(BOB))
    assert node.status(BOB) is b.DEAD


@pytest.mark.parametrize(
    ("incarnation", "asked"), [(7, MAX_ACCUSED_PINGS), (1, MAX_ACCUSED_PINGS), (0, 0)]
)
def test_who_is_dead_in_a_push_pull_is_only_asked(incarnation: int, asked: int) -> None:
    """To refute just that. Some in a second, each once; nobody who has done so."""
    node = Driven(ASKS_FIRST).start(*b.crowd(30))
    for name in sorted(b.crowd(30) * 2):
        node.push(b.listed(name, memberlist.State.DEAD, incarnation))
    told = node.effects.sent(Suspect)
    assert len(told) == len(set(told)) == asked and not node.effects.changes()
    assert all(one.incarnation == incarnation for one in told)


# --- The proof.

PROOF = b.quiet(confirm_crashes=True, urgent_gossip=True)
KEYS = {name: b.key_of(b.secret_of(name)) for name in (BOB, *OTHERS)}
NONCE = b"12345678"
ENDED = Claims((encode(dead()),))


def linked(*others: str) -> Driven:
    """It has links to Bob, whose node had another name before, and to *others*."""
    node = Driven(PROOF).start()
    node.hear(
        alive("before", meta=b.proven("before", b.secret_of(BOB))), dead("before")
    )
    for name in (BOB, *others):
        node.meet(name).feed(LinkMade(KEYS[name]))
    return node


def lose_bob(node: Driven, found: str, refused: bool = True) -> None:
    """His link breaks. Each other one has *found* him: Gone, There, or says nothing."""
    (dial,) = node.feed(LinkLost(KEYS[BOB])).of(OpenStream)
    assert dial.to == b.address_of(BOB)
    for asked in node.feed(StreamFailed(dial.stream, "…", refused)).framed(Verify):
        for name, letter in zip(OTHERS, found.rstrip("-"), strict=False):
            node.feed(
                MembershipFrameReceived(
                    KEYS[name], Verified(asked.nonce, letter == "g")
                )
            )


@pytest.mark.parametrize(
    ("found", "dead_after"), [("ggg", 0.15), ("g", 0.15), ("gg-", 0.5)]
)
def test_a_process_that_others_find_gone_too_is_dead(
    found: str, dead_after: float
) -> None:
    """That is told at once, over all links and by UDP."""
    node = linked(*OTHERS[: len(found)])
    lose_bob(node, found)
    assert node.advance_until(BOB, b.DEAD, limit=1) == pytest.approx(dead_after)
    assert SendOverLinks(Claims((encode(dead(by=ME)),))) in node.effects
    assert dead(by=ME) in node.effects.sent(Dead) and node.member(BOB).crash_confirmed


@pytest.mark.parametrize(
    ("found", "refused"), [("gtg", True), ("g--", True), ("", True), ("ggg", False)]
)
def test_anything_less_is_no_proof(found: str, refused: bool) -> None:
    node = linked(*OTHERS[: len(found)])
    lose_bob(node, found, refused)
    assert node.status_after(0.9) is b.ALIVE


@pytest.mark.parametrize("way", range(4))
def test_an_answer_to_either_ping_a_helper_or_tcp_saves_it(way: int) -> None:
    node = linked(*OTHERS).meet("emma")
    lose_bob(node, "ggg")
    node.advance(0.1)
    first, second = node.effects.sent(Ping, to=BOB)
    (relayed,) = node.effects.sent(IndirectPing, to="emma")
    if way < 3:
        node.hear(Ack((first.seq_no, second.seq_no, relayed.seq_no)[way]))
    else:
        node.feed(
            events.StreamResponseReceived(node.effects.of(OpenStream)[0].stream, Ack(1))
        )
    assert node.status_after(0.8) is b.ALIVE


def test_a_proof_is_void_once_its_member_has_restarted() -> None:
    node = linked(*OTHERS)
    lose_bob(node, "ggg")
    node.hear(alive(BOB, 2, b.proven(BOB)))
    assert node.status_after(0.9) is b.ALIVE


def test_processes_are_checked_once_each_and_a_few_at_a_time() -> None:
    node = linked().meet(*b.crowd(20))
    for name in sorted(b.crowd(20) * 2):
        node.feed(MembershipFrameReceived(KEYS[BOB], Verify(NONCE, name, 1)))
    assert len(node.effects.of(OpenStream)) == 16
    assert node.effects.framed(Verified) == [Verified(NONCE, gone=False)] * 8


def test_a_refused_tcp_ping_is_a_hint_and_a_link_that_is_closed_is_none() -> None:
    node = linked(*OTHERS)
    assert node.feed(LinkLost(KEYS[BOB], "leaving")) == []
    (dial,) = node.advance(1.5).of(OpenStream)
    effects = node.feed(StreamFailed(dial.stream, "refused", refused=True))
    assert effects.of(OpenStream)[0].to == dial.to


@pytest.mark.parametrize(("incarnation", "gone"), [(1, True), (2, False)])
def test_who_is_asked_checks_that_incarnation(incarnation: int, gone: bool) -> None:
    node = linked(*OTHERS)
    effects = node.feed(
        MembershipFrameReceived(KEYS[EVE], Verify(NONCE, BOB, incarnation))
    )
    for dial in effects.of(OpenStream):
        node.feed(StreamFailed(dial.stream, "refused", refused=True))
    assert node.status_after(0.2) is b.ALIVE
    assert SendOverLinks(Verified(NONCE, gone), (KEYS[EVE],)) in node.effects


def test_a_death_that_was_only_heard_of_proves_nothing() -> None:
    node, asked = (
        linked(*OTHERS),
        MembershipFrameReceived(KEYS[EVE], Verify(NONCE, BOB, 1)),
    )
    node.hear(dead())
    assert node.feed(asked).framed(Verified) == [Verified(NONCE, gone=False)]
    node.feed(MembershipFrameReceived(KEYS["ann"], ENDED))
    assert node.feed(asked).framed(Verified) == [Verified(NONCE, gone=True)]


def test_a_proven_death_is_believed_and_told_on() -> None:
    """Not by who has a link to the member; and no leap, which would circle for ever."""
    node = linked(*OTHERS)
    node.feed(MembershipFrameReceived(KEYS[EVE], ENDED))
    node.feed(LinkLost(KEYS[BOB]))
    node.feed(MembershipFrameReceived(KEYS[EVE], Claims((encode(dead(BOB, 2**31)),))))
    assert node.status(BOB) is b.ALIVE and not node.effects.framed(Claims)
    effects = node.feed(MembershipFrameReceived(KEYS[EVE], ENDED))
    assert (
        node.status(BOB) is b.DEAD
        and SendOverLinks(ENDED, exclude=KEYS[EVE]) in effects
    )


def test_people_are_told_of_a_proof_though_the_death_was_known() -> None:
    node = linked(*OTHERS)
    node.hear(dead())
    node.feed(MembershipFrameReceived(KEYS[EVE], ENDED))
    assert node.feed(MembershipFrameReceived(KEYS["ann"], ENDED)) == []
    node.hear(alive(BOB, 2, b.proven(BOB)))
    told = node.effects.notified(events.MemberChanged)
    assert [change.member.crash_confirmed for change in told] == [False, True, False]
