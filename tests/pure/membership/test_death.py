"""How a member dies: by memberlist's timer, by quorum and death check, or by proof."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gossipchat.effects import LinkLost, LinkMade, SendOverLinks, Stalled, WarningOver
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.death import MOST_ASKED, MOST_DEATH_CHECKS, MOST_HEARD
from gossipchat.membership.events import (
    Effect,
    FrameHeard,
    OpenStream,
    SendPacket,
    StreamAnswered,
    StreamFailed,
)
from gossipchat.membership.members import LocalNode
from gossipchat.wire.frames import Told, Verified, Verify
from gossipchat.wire.memberlist import (
    Ack,
    Dead,
    IndirectPing,
    Ping,
    State,
    Suspect,
    encode,
)
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    EVE,
    LAN,
    LEFT,
    ME,
    SUSPECT,
    Driven,
    address_of,
    alive,
    changes,
    counted,
    crowd,
    dead,
    framed,
    key_of,
    listed,
    notified,
    of_kind,
    proven,
    quiet,
    secret_of,
    sent,
    sent_to,
    suspect,
    warnings,
)


@pytest.mark.parametrize(
    ("config", "members", "by", "seconds"),
    [
        (LAN, 3, "a", 4),  # too few to confirm it
        (LAN, 4, "aa", 24),
        (LAN, 4, "abb", 11.381),  # a live agent took 11.40 s
        (LAN, 10, "abcde", 4),
        (LAN, 11, "a", 24.984),
        (LAN, 16, "abc", 4.816),
        (LAN, 1000, "abc", 12),
        (LAN.wan(), 6, "a", 180),
        (LAN.wan(), 6, "abcde", 30),
    ],
)
def test_an_agent_is_declared_dead_when_memberlist_does(
    config: MembershipConfig, members: int, by: str, seconds: float
) -> None:
    """Lifeguard's curve. Each letter of *by* is somebody who suspects it."""
    node = Driven(quiet(config), answered=True).start(BOB, *crowd(members - 2))
    node.hear(*(suspect(by=name) for name in by))
    assert node.advance_until(BOB, DEAD, limit=200) == pytest.approx(seconds)
    assert notified(node.effects, events.MemberChanged)[-1].why.startswith(
        "declared by me"
    )


def test_a_late_confirmation_ends_the_time_at_once() -> None:
    """Refire at once if the time is already past."""
    node = Driven(quiet(), answered=True).start(BOB, EVE, "joe")
    node.hear(suspect(by=EVE))
    node.advance(15.0)
    assert node.status(BOB) is SUSPECT
    node.hear(suspect(by="joe"))
    node.advance(0.0)
    assert node.status(BOB) is DEAD


def test_a_refuted_suspicion_has_no_effect_later() -> None:
    """Its timer finds nothing to do."""
    node = Driven(quiet(), answered=True).start(BOB, EVE, "joe")
    node.hear(suspect(by=EVE))
    node.advance(10)
    node.hear(alive(incarnation=2))
    node.advance(10)
    node.hear(suspect(incarnation=2, by=EVE))
    assert node.status(BOB) is SUSPECT
    assert node.advance_until(BOB, DEAD, limit=60.0) > 20


def test_each_confirmation_is_passed_on_once() -> None:
    """Confirmations matter to everyone's timers."""
    node = Driven(quiet()).start(BOB, EVE, "joe", "ann")
    node.hear(suspect(by=EVE))
    node.hear(suspect(by="joe"))
    node.hear(suspect(by=EVE))
    told = sent(node.advance(0.2), Suspect)
    assert {claim.by for claim in told if claim.node == BOB} <= {"joe", ME}


def test_a_stall_gives_suspects_their_time_again() -> None:
    """The refutation may be what we have slept through."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.hear(suspect(by=EVE))
    node.advance(3.9)
    assert node.feed(Stalled(2.0)) == [], "timers for thousands would stall it again"
    node.advance(3.9)
    assert node.status(BOB) is SUSPECT
    node.advance(0.2)
    assert node.status(BOB) is not SUSPECT


# --- The quorum.

QUORUM = replace(quiet(LAN), probe_interval=900.0, even_probing=False)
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
        self.silent, self.by_tcp = set(map(address_of, (BOB, *silent))), False
        self.start().meet(BOB, *others).hear(suspect(by=by))

    def feed(self, event: events.Event) -> list[Effect]:
        effects = super().feed(event)
        for dial in of_kind(effects, OpenStream):
            answer = StreamAnswered(dial.stream, Ack(1))
            self.feed(answer if self.by_tcp else StreamFailed(dial.stream, "timed out"))
        return effects


def bob_after(node: Driven, seconds: float) -> events.Status | None:
    node.advance(seconds)
    return node.status(BOB)


def test_a_suspect_is_tried_in_every_way_and_then_declared_dead() -> None:
    """Every 200 ms; from the second try on by each helper once, and once by TCP."""
    node = Checking()
    assert not sent(node.effects, IndirectPing)
    node.advance(1.45)
    assert len(sent(node.effects, Ping, to=BOB)) == 8
    assert sent(node.effects, Suspect, to=BOB).count(suspect(by=ME)) >= 8
    assert len(sent(node.effects, IndirectPing)) == 3
    (dial,) = of_kind(node.effects, OpenStream)
    assert dial.to == address_of(BOB) and dial.timeout == pytest.approx(1.3)
    assert (bob_after(node, 0.195), bob_after(node, 0.01)) == (SUSPECT, DEAD)
    assert dead(by=ME) in sent(node.effects, Dead)


@pytest.mark.parametrize(("by", "tries"), [(ME, 5), (EVE, 2)])
def test_the_quorum_is_told_our_suspicion_until_it_acks(by: str, tries: int) -> None:
    """At once by who suspects first, after three failed tries by the others."""
    node = Checking(by, silent=["joe"])
    node.advance(0.95)
    assert [len(sent(node.effects, Ping, to=name)) for name in OTHERS] == [1, 1, tries]


@pytest.mark.parametrize("by_tcp", [False, True])
def test_one_answer_saves_the_suspect(by_tcp: bool) -> None:
    node = Checking()
    node.by_tcp = by_tcp
    late = sent(node.advance(1.3), Ping, to=BOB)[-1]
    if not by_tcp:
        node.hear(Ack(late.seq_no))
    assert bob_after(node, 4) is SUSPECT
    node.hear(alive(BOB, 2, proven(BOB)))
    assert not sent(node.advance(2), Ping, to=BOB)


def test_who_hears_too_few_others_declares_nobody_dead() -> None:
    """It may be cut off itself. A new suspicion lets it begin again."""
    node = Checking(silent=["ann", "joe"])
    assert bob_after(node, 10) is SUSPECT
    node.silent = {address_of(BOB)}
    node.hear(suspect(by="joe"))
    assert bob_after(node, 1.7) is DEAD


@pytest.mark.parametrize("others", [0, 6])
def test_whom_nobody_answers_knows_within_seconds_that_it_is_alone(others: int) -> None:
    node = Checking(ME, crowd(others), silent=crowd(others))
    (told,) = warnings(node.advance(6))
    assert "alone" in told and not node.membership.living_keys()
    back = node.hear(alive(BOB, 3, proven(BOB)))
    assert notified(back, WarningOver) == [WarningOver(ME, "alone")]


def test_whom_nobody_answers_keeps_its_suspicions_to_itself() -> None:
    """Or on its return all would check and refute them. An answer ends that."""

    def spreads(seconds: float) -> bool:
        told = sent_to(node.advance(seconds))
        return any(type(m) is Suspect and to != address_of(m.node) for to, m in told)

    node = Checking(ME, crowd(12), silent=crowd(12))
    assert spreads(0.9) and not spreads(0.2)
    node.silent = {address_of(BOB)}
    assert spreads(0.4)


def test_who_alone_suspects_declares_nobody_dead() -> None:
    node = Checking(by=ME)
    assert bob_after(node, 2) is SUSPECT
    node.hear(suspect(by="joe"))
    assert bob_after(node, 0.4) is DEAD


@pytest.mark.parametrize(("stalled_at", "takes"), [(1.4, 1.65), (1.6, 0.15)])
def test_a_stall_begins_either_check_anew(stalled_at: float, takes: float) -> None:
    node = Checking()
    node.advance(stalled_at)
    node.feed(Stalled(0.5))
    assert node.advance_until(BOB, DEAD, limit=2) == pytest.approx(takes)


@pytest.mark.parametrize("answers", [False, True])
def test_the_slow_timer_begins_a_check_that_needs_nobody_else(answers: bool) -> None:
    node = Checking(ME, config=replace(QUORUM, probe_interval=1, suspicion_max_mult=1))
    assert bob_after(node, 4.2) is SUSPECT
    if answers:
        node.silent.clear()
    assert bob_after(node, 1.5) is bob_after(node, 6) is (SUSPECT if answers else DEAD)


def test_a_suspect_not_declared_dead_is_pinged_on_once_a_period() -> None:
    node = Checking(ME, crowd(100), config=replace(QUORUM, probe_interval=1))
    node.advance(3.5)
    assert len(sent(node.advance(5), Ping, to=BOB)) == 5


def test_four_check_each_suspicion_and_the_others_ask_only_when_it_is_old() -> None:
    """Each finds out by itself whether it is one of the four; no agent is."""
    nodes, quorums = list[Driven](), set[tuple[Driven, ...]]()
    for name in crowd(12):
        me = LocalNode(name, address_of(name), key_of(secret_of(name)))
        node = Driven(replace(QUORUM, probe_interval=1), me, answered=True).start(EVE)
        nodes.append(node.meet(BOB, *crowd(12)))
    for number in range(1, 9):
        quorum = tuple(
            one for one in nodes if sent(one.hear(suspect(BOB, number)), Ping)
        )
        assert len(quorum) == 4
        quorums.add(quorum)
    assert len(quorums) > 2
    other = next(one for one in nodes if one not in quorum)
    assert len(sent(other.advance(2.9), Ping)) <= 3
    assert len(sent(other.advance(4), Ping, to=BOB)) >= 3


def test_quorum_checks_are_bounded() -> None:
    node = Checking(ME, config=replace(QUORUM, max_quorums=2))
    effects = node.hear(*(suspect(name, by=ME) for name in OTHERS))
    assert counted(effects) == ["quorum.checks", "quorum.full", "quorum.full"]


def test_not_all_are_told_in_whose_names_somebody_suspects() -> None:
    node = Checking(ME, crowd(3 * MOST_HEARD))
    node.hear(*(suspect(by=name) for name in crowd(3 * MOST_HEARD)))
    assert MOST_HEARD <= len(of_kind(node.advance(0.25), SendPacket)) <= 2 * MOST_HEARD


# --- The death check.


def knowing(*names: str) -> Driven:
    return Driven(replace(QUORUM, quorum_size=0)).start().meet(*names, *OTHERS)


def test_a_death_is_passed_on_at_once_and_believed_after_our_own_pings() -> None:
    """The last of them leave as late as an answer can still come."""
    node = knowing(BOB)
    effects = node.hear(dead())
    assert all(sent(effects, Dead, to=name) for name in OTHERS)
    assert sent(effects, Suspect, to=BOB)
    pings = [len(sent(node.advance(wait), Ping, to=BOB)) for wait in (0.14, 0.009)]
    assert (pings, node.status(BOB), bob_after(node, 0.002)) == ([1, 2], SUSPECT, DEAD)


def test_who_answers_us_or_refutes_is_not_dead() -> None:
    """Whoever says so, and however often; a later word is looked into anew."""
    node = knowing(BOB)
    ping = sent(node.hear(dead()), Ping)[-1]
    node.hear(dead(by="ann"), Ack(ping.seq_no))
    assert bob_after(node, 5) is SUSPECT
    assert sent(node.hear(dead()), Ping)
    node.hear(alive(BOB, 2, proven(BOB)), dead())
    assert bob_after(node, 5) is ALIVE


def test_goodbyes_agents_and_too_many_deaths_are_believed_at_once() -> None:
    names = crowd(MOST_DEATH_CHECKS + 3)
    node = knowing(BOB, *names)
    node.hear(dead(by=BOB), alive("agent"), dead("agent"), *map(dead, names))
    assert (node.status(BOB), node.status("agent")) == (LEFT, DEAD)
    assert [name for name in names if node.status(name) is DEAD] == names[-3:]


ASKS_FIRST = replace(quiet(), check_deaths=True)


def test_the_word_of_the_dead_counts_for_nothing() -> None:
    """Eve speaks from beyond a cut; also just after she came back."""
    node = Driven(ASKS_FIRST, answered=True).start(BOB, EVE)
    node.hear(suspect(EVE, by=BOB))
    node.hear(dead(EVE, by=BOB))
    effects = node.hear(dead(BOB))
    assert node.status(BOB) is ALIVE
    assert "dropped.told-by-dead" in counted(effects)
    node.hear(alive(EVE, 2))
    node.hear(dead(BOB), dead(BOB))
    assert node.status(BOB) is ALIVE
    node.advance(31)
    node.hear(dead(BOB))
    assert node.status(BOB) is DEAD


@pytest.mark.parametrize(("incarnation", "asked"), [(1, MOST_ASKED), (0, 0)])
def test_who_is_dead_in_a_push_pull_is_only_asked(incarnation: int, asked: int) -> None:
    """Some in a second, each once; nobody who has refuted that already."""
    node = Driven(ASKS_FIRST).start(*crowd(30))
    for name in sorted(crowd(30) * 2):
        node.push(listed(name, State.DEAD, incarnation))
    told = sent(node.effects, Suspect)
    assert len(told) == len(set(told)) == asked and not changes(node.effects)


# --- The proof.

PROOF = replace(quiet(), proof_of_death=True, tell_deaths_at_once=True)
KEYS = {name: key_of(secret_of(name)) for name in (BOB, *OTHERS)}
NONCE = b"12345678"
ENDED = Told((encode(dead()),))


def linked(*others: str) -> Driven:
    """It has links to Bob, whose node had another name before, and to *others*."""
    node = Driven(PROOF).start()
    node.hear(alive("before", meta=proven("before", secret_of(BOB))), dead("before"))
    for name in (BOB, *others):
        node.meet(name).feed(LinkMade(KEYS[name]))
    return node


def lose_bob(node: Driven, found: str, refused: bool = True) -> None:
    """His link breaks. Each other one has *found* him: Gone, There, or says nothing."""
    (dial,) = of_kind(node.feed(LinkLost(KEYS[BOB])), OpenStream)
    assert dial.to == address_of(BOB)
    for asked in framed(node.feed(StreamFailed(dial.stream, "…", refused)), Verify):
        for name, letter in zip(OTHERS, found.rstrip("-"), strict=False):
            node.feed(FrameHeard(KEYS[name], Verified(asked.nonce, letter == "g")))


@pytest.mark.parametrize(
    ("found", "dead_after"), [("ggg", 0.15), ("g", 0.15), ("gg-", 0.5)]
)
def test_a_process_that_others_find_gone_too_is_dead(
    found: str, dead_after: float
) -> None:
    """That is told at once, over all links and by UDP."""
    node = linked(*OTHERS[: len(found)])
    lose_bob(node, found)
    assert node.advance_until(BOB, DEAD, limit=1) == pytest.approx(dead_after)
    assert SendOverLinks(Told((encode(dead(by=ME)),))) in node.effects
    assert dead(by=ME) in sent(node.effects, Dead) and node.member(BOB).ended


@pytest.mark.parametrize(
    ("found", "refused"), [("gtg", True), ("g--", True), ("", True), ("ggg", False)]
)
def test_anything_less_is_no_proof(found: str, refused: bool) -> None:
    node = linked(*OTHERS[: len(found)])
    lose_bob(node, found, refused)
    assert bob_after(node, 0.9) is ALIVE


@pytest.mark.parametrize("way", range(4))
def test_an_answer_to_either_ping_a_helper_or_tcp_saves_it(way: int) -> None:
    node = linked(*OTHERS).meet("emma")
    lose_bob(node, "ggg")
    node.advance(0.1)
    first, second = sent(node.effects, Ping, to=BOB)
    (relayed,) = sent(node.effects, IndirectPing, to="emma")
    if way < 3:
        node.hear(Ack((first.seq_no, second.seq_no, relayed.seq_no)[way]))
    else:
        node.feed(StreamAnswered(of_kind(node.effects, OpenStream)[0].stream, Ack(1)))
    assert bob_after(node, 0.8) is ALIVE


def test_a_proof_is_void_once_its_member_has_restarted() -> None:
    node = linked(*OTHERS)
    lose_bob(node, "ggg")
    node.hear(alive(BOB, 2, proven(BOB)))
    assert bob_after(node, 0.9) is ALIVE


def test_processes_are_checked_once_each_and_a_few_at_a_time() -> None:
    node = linked().meet(*crowd(20))
    for name in sorted(crowd(20) * 2):
        node.feed(FrameHeard(KEYS[BOB], Verify(NONCE, name, 1)))
    assert len(of_kind(node.effects, OpenStream)) == 16
    assert framed(node.effects, Verified) == [Verified(NONCE, gone=False)] * 8


def test_a_refused_tcp_ping_is_a_hint_and_a_link_that_is_closed_is_none() -> None:
    node = linked(*OTHERS)
    assert node.feed(LinkLost(KEYS[BOB], "leaving")) == []
    (dial,) = of_kind(node.advance(1.5), OpenStream)
    effects = node.feed(StreamFailed(dial.stream, "refused", refused=True))
    assert of_kind(effects, OpenStream)[0].to == dial.to


@pytest.mark.parametrize(("incarnation", "gone"), [(1, True), (2, False)])
def test_who_is_asked_checks_that_incarnation(incarnation: int, gone: bool) -> None:
    node = linked(*OTHERS)
    effects = node.feed(FrameHeard(KEYS[EVE], Verify(NONCE, BOB, incarnation)))
    for dial in of_kind(effects, OpenStream):
        node.feed(StreamFailed(dial.stream, "refused", refused=True))
    assert bob_after(node, 0.2) is ALIVE
    assert SendOverLinks(Verified(NONCE, gone), (KEYS[EVE],)) in node.effects


def test_a_proven_death_is_believed_and_told_on() -> None:
    """Not by who has a link to the member; and no leap, which would circle for ever."""
    node = linked(*OTHERS)
    node.feed(FrameHeard(KEYS[EVE], ENDED))
    node.feed(LinkLost(KEYS[BOB]))
    node.feed(FrameHeard(KEYS[EVE], Told((encode(dead(BOB, 2**31)),))))
    assert node.status(BOB) is ALIVE and not framed(node.effects, Told)
    effects = node.feed(FrameHeard(KEYS[EVE], ENDED))
    assert node.status(BOB) is DEAD and SendOverLinks(ENDED, but=KEYS[EVE]) in effects


def test_people_are_told_of_a_proof_though_the_death_was_known() -> None:
    node = linked(*OTHERS)
    node.hear(dead())
    node.feed(FrameHeard(KEYS[EVE], ENDED))
    assert node.feed(FrameHeard(KEYS["ann"], ENDED)) == []
    node.hear(alive(BOB, 2, proven(BOB)))
    told = notified(node.effects, events.MemberChanged)
    assert [change.member.ended for change in told] == [False, True, False]
