"""
After contact: one push/pull shows who differs, and those are named.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from gossipchat.effects import (
    LinkMade,
    SendOverLinks,
    StartTimer,
    TimerFired,
    WantLink,
)
from gossipchat.membership.events import Effect, FrameHeard, OpenStream, StreamAnswered
from gossipchat.membership.heal import GATHERING, NAMED_FOR, FloodDue, brief
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.frames import (
    Brief,
    Claims,
    ClaimsWanted,
    Heal,
    MembershipFrame,
    Told,
)
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    Alive,
    NodeState,
    Ping,
    PushPull,
    State,
    decode,
    encode,
)
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    ME,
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
    sent_to,
)

PLAIN = quiet(plainly_detecting())
HEALS = replace(PLAIN, reconnect_pings=1.5, heal=True)
BOBS_KEY = key_of(secret_of(BOB))
PEER = AuthorKey(b"p" * 32)
NONCE = bytes(8)


def frames(effects: Iterable[Effect]) -> list[MembershipFrame]:
    return [said.frame for said in of_kind(effects, SendOverLinks)]


def heals_of(effects: Iterable[Effect]) -> list[Heal]:
    return [frame for frame in frames(effects) if isinstance(frame, Heal)]


def listed(name: str, state: State, incarnation: int = 1) -> NodeState:
    address = address_of(name)
    meta = proven(name)
    return NodeState(NodeName(name), address, meta, incarnation, state, OUR_VSN)


def tagged(*names: str) -> Driven:
    """A node that knows *names*, each with an identity."""
    node = Driven(HEALS).start()
    node.hear(*(alive(name, meta=proven(name)) for name in names))
    return node


def greeted() -> tuple[Driven, list[Effect]]:
    """Bob, held dead, has answered; anna, carl and dora live here."""
    node = tagged(BOB, "anna", "carl", "dora", "emil")
    node.hear(dead(BOB), dead("emil"))
    for _ in range(40):
        for to, message in sent_to(node.advance(1)):
            if isinstance(message, Ping) and to == address_of(BOB):
                asked = sent_to(node.hear(Ack(message.seq_no), source=to))
                (again,) = [one for _, one in asked if isinstance(one, Ping)]
                effects = node.hear(Ack(again.seq_no), source=to)
                return node, effects + node.advance(GATHERING)
            if isinstance(message, Ping) and to != address_of("emil"):
                node.hear(Ack(message.seq_no), source=to)
    raise AssertionError("bob was never pinged")


def brief_of(claim: Alive) -> Brief:
    """*claim* in brief, as another node makes it."""
    node = Driven(HEALS).start()
    node.hear(claim)
    entry = node.membership.state.members.get(claim.node)
    assert entry is not None
    return brief(entry)


def test_the_push_pull_lists_the_living_alone() -> None:
    """And a link to who answered is made meanwhile."""
    _, effects = greeted()
    opened = of_kind(effects, OpenStream)[0]
    assert isinstance(opened.message, PushPull)
    names = {node.name for node in opened.message.nodes}
    assert names == {ME, "anna", "carl", "dora"}
    assert of_kind(effects, WantLink) == [WantLink(BOBS_KEY, address_of(BOB))]


def test_who_differs_is_named_to_all() -> None:
    """Dead here or there, with the incarnation to beat; who is dead to both is not."""
    node, effects = greeted()
    stream = of_kind(effects, OpenStream)[0].stream
    theirs = PushPull(
        False,
        (
            listed(BOB, State.ALIVE),
            listed("anna", State.DEAD, 3),
            listed("carl", State.ALIVE),
            listed("emil", State.DEAD),
        ),
    )
    effects = node.feed(StreamAnswered(stream, theirs))
    heal = next(f for f in frames(effects) if isinstance(f, Heal))
    assert dict(heal.named) == {BOB: 1, "anna": 3, "dora": 1}
    assert node.status("anna") is not DEAD
    owed = of_kind(node.feed(LinkMade(BOBS_KEY)), SendOverLinks)
    assert owed[0] == SendOverLinks(heal, (BOBS_KEY,))


def test_who_has_risen_already_is_to_beat_what_the_dead_one_is_held_at() -> None:
    """It need not rise again: saying once more how it lives is enough."""
    node, effects = greeted()
    stream = of_kind(effects, OpenStream)[0].stream
    node.hear(alive("anna", 7, meta=proven("anna")))
    node.advance(GATHERING)
    living = (listed("carl", State.ALIVE), listed("dora", State.ALIVE))
    theirs = (listed(BOB, State.ALIVE, 5), listed("anna", State.DEAD, 3), *living)
    (heal,) = heals_of(node.feed(StreamAnswered(stream, PushPull(False, theirs))))
    assert dict(heal.named) == {BOB: 1, "anna": 3}


def test_an_absurd_incarnation_is_not_passed_on() -> None:
    """Its owner would leave the HEAL alone as a leap."""
    node, effects = greeted()
    stream = of_kind(effects, OpenStream)[0].stream
    living = (listed("carl", State.ALIVE), listed("dora", State.ALIVE))
    theirs = (listed(BOB, State.ALIVE), listed("anna", State.DEAD, 2**32 - 1), *living)
    (heal,) = heals_of(node.feed(StreamAnswered(stream, PushPull(False, theirs))))
    assert dict(heal.named) == {BOB: 1}


def test_nothing_differs_nothing_is_said() -> None:
    """Bob had merely slept."""
    node, effects = greeted()
    stream = of_kind(effects, OpenStream)[0].stream
    alike = [listed(name, State.ALIVE) for name in ("anna", "carl", "dora")]
    node.hear(alive(BOB, 2, meta=proven(BOB)))
    theirs = PushPull(False, (listed(BOB, State.ALIVE, 2), *alike))
    effects = node.feed(StreamAnswered(stream, theirs))
    assert not [frame for frame in frames(effects) if isinstance(frame, Heal)]


# --- A Heal is obeyed, and passed on as far as it is news.


def test_who_is_named_raises_its_incarnation_and_passes_it_on_once() -> None:
    """Above what is held of it anywhere; the same HEAL again does nothing."""
    node = tagged(BOB)
    heal = Heal(NONCE, ((ME, 5),))
    effects = node.feed(FrameHeard(PEER, heal))
    assert node.incarnation(ME) == 6
    assert SendOverLinks(heal, but=PEER) in effects
    claims = [one for one in frames(node.advance(GATHERING)) if isinstance(one, Claims)]
    assert [(one.name, one.incarnation) for one in claims[0].briefs] == [(ME, 6)]
    assert node.feed(FrameHeard(PEER, heal)) == []


def test_many_heals_that_name_the_same_go_on_as_one() -> None:
    """Hundreds may make contact in one moment. A later cut names them anew."""
    names = [NodeName(f"m{number}") for number in range(100)]
    node = tagged(*names)
    for _ in range(2):
        node.effects.clear()
        for first in range(len(names)):
            named = tuple((name, 1) for name in names[first : first + 10])
            node.feed(FrameHeard(PEER, Heal(NONCE, named)))
        node.advance(NAMED_FOR)
        heals = heals_of(node.effects)
        assert [name for heal in heals for name, _ in heal.named] == names
        assert [len(heal.named) for heal in heals] == [10, 64, 26]


def test_made_up_names_and_leaps_go_nowhere() -> None:
    heal = Heal(NONCE, ((NodeName("nobody"), 1), (ME, 2_000_000)))
    assert tagged(BOB).feed(FrameHeard(PEER, heal)) == []


def test_who_knows_that_a_named_one_has_risen_says_so() -> None:
    node = tagged(BOB)
    effects = node.feed(FrameHeard(PEER, Heal(NONCE, ((BOB, 0),))))
    assert SendOverLinks(Claims((brief_of(alive(BOB, meta=proven(BOB))),))) in effects


def test_a_heal_drops_the_deaths_that_wait() -> None:
    """Else they would be told to the other side, which is well."""
    node = tagged(BOB, "carl")
    node.hear(dead(BOB))
    node.feed(FrameHeard(PEER, Heal(NONCE, ((ME, 1),))))
    told = [message for _, message in sent_to(node.advance(3))]
    assert dead(BOB) not in told


def test_the_still_dead_are_looked_for() -> None:
    """The only one alive is lowest in any hash."""
    node = Driven(HEALS).start()
    node.hear(*(alive(name, meta=proven(name)) for name in (BOB, "carl")))
    node.hear(dead(BOB), dead("carl"))
    node.feed(FrameHeard(PEER, Heal(NONCE, ((ME, 1),))))
    sought = {to for to, m in sent_to(node.advance(0.4)) if isinstance(m, Ping)}
    assert sought >= {address_of(BOB), address_of("carl")}


def test_off_a_heal_is_not_heard() -> None:
    """memberlist's rules alone."""
    node = Driven(PLAIN).start(BOB)
    before = node.incarnation(ME)
    assert node.feed(FrameHeard(PEER, Heal(NONCE, ((ME, 5),)))) == []
    assert node.incarnation(ME) == before


# --- Over links the living are told of in brief, and many together.


def test_a_brief_claim_is_enough_for_who_knows_the_rest() -> None:
    """Dead here at 1; its owner says 2 with the same tags."""
    node = tagged(BOB)
    node.hear(dead(BOB))
    told = brief_of(alive(BOB, 2, meta=proven(BOB)))
    node.feed(FrameHeard(PEER, Claims((told,))))
    assert node.incarnation(BOB) == 2
    assert node.status(BOB) is not DEAD


def test_what_is_learned_in_a_moment_goes_on_together() -> None:
    """The first claim at once, those of the next 10 ms in one frame: not each alone."""
    names = [f"m{number}" for number in range(20)]
    node = tagged(BOB, *names)
    node.feed(FrameHeard(PEER, Heal(NONCE, ((BOB, 0),))))
    node.advance(GATHERING)
    effects = []
    for name in names:
        claim = brief_of(alive(name, 7, meta=proven(name)))
        effects += node.feed(FrameHeard(PEER, Claims((claim,))))
    first = [frame for frame in frames(effects) if isinstance(frame, Claims)]
    assert [one.name for frame in first for one in frame.briefs] == names[:1]
    timers = [one for one in of_kind(effects, StartTimer) if one.key == FloodDue()]
    assert [one.delay for one in timers] == [GATHERING]
    later = node.feed(TimerFired(FloodDue()))
    (rest,) = (frame for frame in frames(later) if isinstance(frame, Claims))
    assert [one.name for one in rest.briefs] == names[1:]
    assert of_kind(later, SendOverLinks)[0].but == PEER
    assert frames(node.feed(TimerFired(FloodDue()))) == []


def test_who_is_only_remembered_needs_no_higher_incarnation() -> None:
    """Half a minute after a death memberlist knows nothing of it: so a push/pull brings
    the member at any incarnation, and so it is passed on."""
    node = tagged(BOB)
    node.hear(dead(BOB))
    told = Claims((brief_of(alive(BOB, 1, meta=proven(BOB))),))
    node.feed(FrameHeard(PEER, told))
    assert node.status(BOB) is DEAD
    node.advance(90)
    node.feed(FrameHeard(PEER, told))
    assert node.status(BOB) is ALIVE


def test_the_whole_is_asked_for_and_told() -> None:
    """Of an unknown member, once."""
    node = tagged(BOB)
    dora = brief_of(alive("dora", 4, meta=proven("dora")))
    asked = node.feed(FrameHeard(PEER, Claims((dora,))))
    assert SendOverLinks(ClaimsWanted((NodeName("dora"),)), (PEER,)) in asked
    assert frames(node.feed(FrameHeard(PEER, Claims((dora,))))) == []
    whole = Told((encode(alive("dora", 4, meta=proven("dora"))),))
    node.feed(FrameHeard(PEER, whole))
    assert node.incarnation("dora") == 4
    effects = node.feed(FrameHeard(PEER, ClaimsWanted((NodeName("dora"), BOB))))
    bodies = [
        body for f in frames(effects) if isinstance(f, Told) for body in f.messages
    ]
    names = [m.node for m in map(decode, bodies) if isinstance(m, Alive)]
    assert names == ["dora", BOB]


def test_nonsense_in_a_frame_is_dropped_and_counted() -> None:
    """Only what can be read counts."""
    node = tagged(BOB)
    effects = node.feed(FrameHeard(PEER, Told((b"\xff\xff",))))
    assert counted(effects) == ["dropped.told"]
