"""
A process's death is proven, or not.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pytest

from gossipchat.effects import LinkLost, LinkMade, Notify, SendOverLinks, Stalled
from gossipchat.membership.death import MOST_DEATH_CHECKS
from gossipchat.membership.events import (
    Effect,
    FrameHeard,
    MemberChanged,
    OpenStream,
    StreamAnswered,
    StreamFailed,
    StreamReceived,
)
from gossipchat.membership.probe import PingStream
from gossipchat.types import NodeName
from gossipchat.wire.frames import Told, Verified, Verify
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    Dead,
    IndirectPing,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    encode,
)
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
    counted,
    dead,
    key_of,
    of_kind,
    plainly_detecting,
    proven,
    quiet,
    secret_of,
    sent,
    sent_to,
    suspect,
)

PROOF = replace(
    quiet(plainly_detecting()), proof_of_death=True, tell_deaths_at_once=True
)
OTHERS = ("anna", "carl", "dora")
KEYS = {name: key_of(secret_of(name)) for name in (BOB, *OTHERS)}
NONCE = b"12345678"


def linked(*others: str, proof: bool = True) -> Driven:
    """A node that knows bob and *others* and has links to all of them."""
    node = Driven(replace(PROOF, proof_of_death=proof)).start()
    node.hear(*(alive(name, meta=proven(name)) for name in (BOB, *others)))
    for name in (BOB, *others):
        node.feed(LinkMade(KEYS[name]))
    return node


def asked(effects: Iterable[Effect]) -> list[SendOverLinks]:
    """Who was asked to test the same."""
    said = of_kind(effects, SendOverLinks)
    return [one for one in said if isinstance(one.frame, Verify)]


def lose_bob(node: Driven, refused: bool = True) -> tuple[list[Effect], Verify | None]:
    """The link to bob ends without a word; connections are *refused*."""
    effects = node.feed(LinkLost(KEYS[BOB]))
    stream = of_kind(effects, OpenStream)[0]
    assert stream.to == address_of(BOB)
    effects += node.feed(StreamFailed(stream.stream, "…", refused))
    verifies = asked(effects)
    frame = verifies[0].frame if verifies else None
    assert frame is None or isinstance(frame, Verify)
    return effects, frame


def find(node: Driven, verify: Verify, **found: bool) -> None:
    """What the others find: gone or not."""
    for name, gone in found.items():
        node.feed(FrameHeard(KEYS[name], Verified(verify.nonce, gone)))


def test_all_who_are_asked_find_it_gone() -> None:
    """Dead at the known incarnation, told over all links and by UDP at once."""
    node = linked(*OTHERS)
    _, verify = lose_bob(node)
    assert verify is not None
    assert verify.incarnation == 1
    find(node, verify, anna=True, carl=True, dora=True)
    assert node.status(BOB) is ALIVE  # the pings still have their time
    effects = node.advance(0.2)
    assert node.status(BOB) is DEAD
    claim = Dead(1, BOB, ME)
    assert SendOverLinks(Told((encode(claim),))) in effects
    told = [to for to, message in sent_to(effects) if message == claim]
    assert len(told) >= PROOF.gossip_nodes


def test_one_who_finds_it_there_saves_it() -> None:
    """A firewall between two members kills nobody."""
    node = linked(*OTHERS)
    _, verify = lose_bob(node)
    assert verify is not None
    find(node, verify, anna=True, carl=False, dora=True)
    node.advance(0.9)
    assert node.status(BOB) is ALIVE


def test_an_answer_to_either_ping_saves_it() -> None:
    """Though connections are refused."""
    node = linked(*OTHERS)
    effects, verify = lose_bob(node)
    assert verify is not None
    find(node, verify, anna=True, carl=True, dora=True)
    effects += node.advance(0.1)
    pings = [
        message
        for to, message in sent_to(effects)
        if isinstance(message, Ping) and to == address_of(BOB)
    ]
    assert len(pings) == 2
    node.hear(Ack(pings[1].seq_no), source=address_of(BOB))
    node.advance(0.8)
    assert node.status(BOB) is ALIVE


def test_who_is_reached_by_one_without_a_link_is_not_gone() -> None:
    """A firewall around it lets somebody through, who is asked to ping it."""
    for reached in (True, False):
        node = linked(*OTHERS)
        node.hear(alive("emma", meta=proven("emma")))
        effects, verify = lose_bob(node)
        assert verify is not None
        requests = [
            (to, message)
            for to, message in sent_to(effects)
            if isinstance(message, IndirectPing)
        ]
        assert [to for to, _ in requests] == [address_of("emma")]
        if reached:
            node.hear(Ack(requests[0][1].seq_no), source=address_of("emma"))
        find(node, verify, anna=True, carl=True, dora=True)
        node.advance(0.2)
        assert node.status(BOB) is (ALIVE if reached else DEAD)


@pytest.mark.parametrize("answer", ["accepted", "timed out"])
def test_only_a_refusal_proves(answer: str) -> None:
    """An accept, a time-out, "unreachable": nobody is asked."""
    node = linked(*OTHERS)
    effects = node.feed(LinkLost(KEYS[BOB]))
    stream = of_kind(effects, OpenStream)[0].stream
    if answer == "accepted":
        effects = node.feed(StreamAnswered(stream, Ack(1)))
    else:
        effects = node.feed(StreamFailed(stream, answer))
    assert asked(effects) == []
    node.advance(0.9)
    assert node.status(BOB) is ALIVE


def test_nobody_to_ask_no_proof() -> None:
    """Two members: it may be me."""
    node = linked()
    _, verify = lose_bob(node)
    assert verify is None
    node.advance(0.9)
    assert node.status(BOB) is ALIVE


def test_one_is_enough_where_there_is_no_third() -> None:
    """Three members."""
    node = linked("anna")
    _, verify = lose_bob(node)
    assert verify is not None
    find(node, verify, anna=True)
    node.advance(0.2)
    assert node.status(BOB) is DEAD


def test_one_of_many_is_not_enough() -> None:
    """The others say nothing: it may be me."""
    node = linked(*OTHERS)
    _, verify = lose_bob(node)
    assert verify is not None
    find(node, verify, anna=True)
    node.advance(0.9)
    assert node.status(BOB) is ALIVE


def test_a_link_that_is_closed_is_no_evidence() -> None:
    """CLOSE was said: replaced, full, leaving."""
    node = linked(*OTHERS)
    assert node.feed(LinkLost(KEYS[BOB], "leaving")) == []


def test_off_no_evidence_counts() -> None:
    """memberlist has none."""
    node = linked(*OTHERS, proof=False)
    assert node.feed(LinkLost(KEYS[BOB])) == []


def test_a_refused_tcp_ping_is_evidence() -> None:
    """Of the probe's fallback."""
    node = linked(*OTHERS)
    effects: list[Effect] = []
    while not of_kind(effects, OpenStream):
        effects = node.advance(0.5)
    stream = of_kind(effects, OpenStream)[0]
    assert isinstance(stream.stream, PingStream)
    effects = node.feed(StreamFailed(stream.stream, "refused", refused=True))
    assert of_kind(effects, OpenStream)[0].to == stream.to


def test_who_is_asked_tests_and_answers() -> None:
    """Gone, when it is refused and both pings had their time."""
    node = linked(*OTHERS)
    verify = Verify(NONCE, BOB, 1)
    effects = node.feed(FrameHeard(KEYS["anna"], verify))
    stream = of_kind(effects, OpenStream)[0].stream
    node.feed(StreamFailed(stream, "refused", refused=True))
    answer = SendOverLinks(Verified(NONCE, True), (KEYS["anna"],))
    assert answer in node.advance(0.2)
    assert node.status(BOB) is ALIVE


def test_of_another_incarnation_nothing_is_confirmed() -> None:
    """It has restarted, or refuted."""
    node = linked(*OTHERS)
    effects = node.feed(FrameHeard(KEYS["anna"], Verify(NONCE, BOB, 2)))
    assert effects == [SendOverLinks(Verified(NONCE, False), (KEYS["anna"],))]


def test_a_proven_death_is_believed_and_told_on() -> None:
    """Over the other links; who has a link to the member asks it instead."""
    node = linked(*OTHERS)
    told = Told((encode(dead(BOB, by="anna")),))
    node.feed(FrameHeard(KEYS["anna"], told))
    assert node.status(BOB) is ALIVE
    node.feed(LinkLost(KEYS[BOB]))
    effects = node.feed(FrameHeard(KEYS["anna"], told))
    assert node.status(BOB) is DEAD
    assert SendOverLinks(told, but=KEYS["anna"]) in effects


def test_a_proven_death_that_is_not_believed_is_not_told_on() -> None:
    """It would go round over the links for ever."""
    node = linked(*OTHERS)
    node.feed(LinkLost(KEYS[BOB]))
    told = Told((encode(dead(BOB, 2**31, by="anna")),))
    assert not of_kind(node.feed(FrameHeard(KEYS["anna"], told)), SendOverLinks)


def test_people_are_told_whose_end_is_proven() -> None:
    """Though its death was known before; others are silent, as far as is known."""
    node = linked(*OTHERS)
    node.feed(LinkLost(KEYS[BOB]))
    node.hear(suspect(BOB), dead(BOB, by=ME))
    member = node.membership.member(NodeName(BOB))
    assert member and (member.status, member.ended) == (DEAD, False)
    told = Told((encode(dead(BOB, by="anna")),))
    (change,) = of_kind(node.feed(FrameHeard(KEYS["anna"], told)), Notify)
    assert isinstance(change.happening, MemberChanged)
    assert change.happening.member.ended
    assert node.feed(FrameHeard(KEYS["carl"], told)) == []
    node.hear(alive(BOB, 2, meta=proven(BOB)))
    member = node.membership.member(NodeName(BOB))
    assert member and not member.ended


def test_a_link_is_of_the_name_by_which_its_key_lives() -> None:
    """Not of the one that its node had before."""
    node = Driven(PROOF).start()
    secret = secret_of(BOB)
    node.hear(alive("before", meta=proven("before", secret)), dead("before"))
    node.hear(alive(BOB, meta=proven(BOB)))
    node.feed(LinkMade(KEYS[BOB]))
    effects = node.feed(LinkLost(KEYS[BOB]))
    assert [stream.to for stream in of_kind(effects, OpenStream)] == [address_of(BOB)]


# --- The death check: that a suspect is dead is passed on at once, and
# believed later.


DEATH_CHECK = replace(
    quiet(plainly_detecting()),
    path_timeout_most=0.3,
    probe_interval=900.0,
    tell_deaths_at_once=True,
    check_deaths=True,
)

WITNESSES = (EVE, "ann", "joe")


def held_suspect(*suspects: str) -> Driven:
    node = Driven(DEATH_CHECK).start()
    for name in (*suspects, *WITNESSES):
        node.hear(alive(name, meta=proven(name)))
    for name in suspects:
        node.hear(suspect(name))
    node.effects.clear()
    return node


def told(effects: object, name: str) -> list[type]:
    messages = sent_to(effects)  # type: ignore[arg-type]
    return [type(message) for to, message in messages if to == address_of(name)]


def test_a_death_is_passed_on_as_it_comes() -> None:
    """To as many as a gossip tick tells: the news waits for nobody's pings."""
    node = held_suspect(BOB)
    effects = node.hear(dead(BOB))
    where = [to for to, message in sent_to(effects) if isinstance(message, Dead)]
    assert sorted(where) == sorted(address_of(name) for name in WITNESSES)
    assert node.status(BOB) is SUSPECT


def test_it_is_believed_when_our_own_pings_bring_nothing() -> None:
    """
    After a path timeout, or half of the longest; the suspect hears that it
    is one.
    """
    node = held_suspect(BOB)
    assert told(node.hear(dead(BOB)), BOB) == [Ping, Suspect]
    effects = node.advance(0.149)
    assert told(effects, BOB).count(Ping) == 3
    assert node.status(BOB) is SUSPECT
    node.advance(0.02)
    assert node.status(BOB) is DEAD


def test_who_answers_us_is_not_dead() -> None:
    """Whoever says so, and however often; a later word is looked into anew."""
    node = held_suspect(BOB)
    ping = sent(node.hear(dead(BOB)), Ping)[0]
    node.hear(dead(BOB, by="ann"))
    node.hear(Ack(ping.seq_no), source=address_of(BOB))
    node.advance(5.0)
    assert node.status(BOB) is SUSPECT
    node.hear(dead(BOB))
    node.advance(0.31)
    assert node.status(BOB) is DEAD


def test_who_refutes_meanwhile_is_alive() -> None:
    """It was said of an incarnation that is over."""
    node = held_suspect(BOB)
    node.hear(dead(BOB))
    node.hear(alive(BOB, 2, proven(BOB)))
    node.advance(5.0)
    assert node.status(BOB) is ALIVE


def test_the_death_of_one_held_alive_is_a_suspicion_first() -> None:
    """And looked into at once: the word need not come a second time."""
    node = held_suspect()
    node.hear(alive(BOB, meta=proven(BOB)))
    node.hear(dead(BOB))
    assert node.status(BOB) is SUSPECT
    node.advance(0.31)
    assert node.status(BOB) is DEAD


def test_a_goodbye_and_the_untagged_are_believed_at_once() -> None:
    """The first is the member's own word, the second memberlist's timing."""
    node = held_suspect(BOB)
    node.hear(alive("old"))
    node.hear(suspect("old"))
    node.hear(dead(BOB, by=BOB), dead("old"))
    assert node.status("old") is DEAD
    assert node.status(BOB) not in (ALIVE, SUSPECT)


def test_a_stall_begins_it_anew() -> None:
    """The answers may be among what we did not hear."""
    node = held_suspect(BOB)
    node.hear(dead(BOB))
    node.advance(0.1)
    assert told(node.feed(Stalled(1.0)), BOB) == [Ping, Suspect]
    node.advance(0.1)
    assert node.status(BOB) is SUSPECT
    node.advance(0.06)
    assert node.status(BOB) is DEAD


def test_death_checks_are_bounded() -> None:
    """More deaths than that are believed as in memberlist."""
    names = [f"n{number}" for number in range(MOST_DEATH_CHECKS + 3)]
    node = held_suspect(*names)
    node.hear(*(dead(name) for name in names))
    believed = [name for name in names if node.status(name) is DEAD]
    assert believed == [NodeName(name) for name in names[-3:]]


# --- What others say of one that we hold alive.


ASKS_FIRST = replace(quiet(plainly_detecting()), check_deaths=True)


def told_to_bob(effects: object) -> list[type]:
    where = address_of(BOB)
    told = sent_to(effects)  # type: ignore[arg-type]
    return [type(message) for to, message in told if to == where]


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


def test_an_imported_death_is_looked_into() -> None:
    """A push/pull that lists bob as dead makes us ask him, not suspect him."""
    node = Driven(ASKS_FIRST).start(BOB)
    theirs = NodeState(BOB, address_of(BOB), b"", 1, State.DEAD, OUR_VSN)
    stream = StreamReceived(1, address_of(EVE), PushPull(False, (theirs,)))
    effects = node.feed(stream)
    assert node.status(BOB) is ALIVE
    assert told_to_bob(effects) == [Ping, Suspect]
    again = node.feed(stream)
    assert told_to_bob(again) == []


def test_what_is_over_is_not_looked_into() -> None:
    """Bob has refuted that already."""
    node = Driven(ASKS_FIRST).start()
    node.hear(alive(BOB, 3))
    theirs = NodeState(BOB, address_of(BOB), b"", 1, State.DEAD, OUR_VSN)
    stream = StreamReceived(1, address_of(EVE), PushPull(False, (theirs,)))
    assert told_to_bob(node.feed(stream)) == []
    assert node.incarnation(ME) == 1
