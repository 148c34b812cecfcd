"""Whose a name is: who answers at its last address keeps it."""

from gossipchat.membership.events import (
    AddressNotProven,
    AddressProven,
    JoinAsked,
    LeaveDone,
    NameChanged,
    OpenStream,
    ProveAddress,
    StreamAnswered,
)
from gossipchat.membership.identity import second_name
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    NodeState,
    Ping,
    PushPull,
    State,
)
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    EVE,
    ME,
    MY_ADDRESS,
    MY_SECRET,
    Driven,
    address_of,
    alive,
    dead,
    key_of,
    notified,
    of_kind,
    proven,
    quiet,
    secret_of,
    sent,
    warnings,
)

NEW = Address("10.8.8.8", 7946)
EVES_KEY = key_of(secret_of(EVE))
SECOND = second_name(ME, key_of(MY_SECRET))


def known(meta: bytes = b"") -> Driven:
    node = Driven(quiet(), answered=True).start(EVE)
    node.hear(alive(meta=meta))
    node.effects.clear()
    return node


def where(node: Driven, name: str = BOB) -> Address:
    member = node.membership.member(BOB if name == BOB else ME)
    assert member is not None
    return member.address


def test_who_answers_at_its_address_keeps_its_name() -> None:
    """Whatever is gossiped, a goodbye included; people are told once."""
    node = known()
    node.hear(dead(incarnation=7, by=BOB))
    claim = alive(incarnation=9, address=NEW)
    node.hear(claim)
    node.advance(5)
    node.hear(claim)
    assert where(node) == address_of(BOB)
    assert len(warnings(node.effects)) == 1


def test_a_name_that_nobody_answers_to_is_free() -> None:
    """Whatever its incarnation was; helpers are asked as well."""
    node = known()
    node.silent.add(address_of(BOB))
    node.hear(dead(incarnation=7))
    node.hear(alive(incarnation=1, address=NEW))
    node.advance(3)
    assert (node.status(BOB), where(node)) == (ALIVE, NEW)


def test_a_key_counts_once_it_is_proven_at_that_address() -> None:
    """Anybody can copy a tag, or make one for another's address."""
    node = known(proven(BOB))
    claim = alive(incarnation=2, meta=proven(BOB, secret_of(EVE)))
    (asked,) = of_kind(node.hear(claim), ProveAddress)
    assert asked == ProveAddress(EVES_KEY, address_of(BOB))
    node.feed(AddressNotProven(asked.key, asked.address))
    assert node.membership.member(BOB).key == key_of(secret_of(BOB))  # type: ignore[union-attr]
    node.advance(4)
    node.hear(claim)
    node.feed(AddressProven(asked.key, asked.address))
    assert node.membership.member(BOB).key == EVES_KEY  # type: ignore[union-attr]


def test_who_has_no_key_is_believed_when_the_one_of_before_is_gone() -> None:
    """A Serf agent in its place."""
    node = known(proven(BOB))
    (asked,) = of_kind(node.hear(alive(incarnation=2)), ProveAddress)
    node.feed(AddressProven(asked.key, asked.address))
    assert node.membership.member(BOB).key is not None  # type: ignore[union-attr]
    node.hear(alive(incarnation=2))
    node.feed(AddressNotProven(asked.key, asked.address))
    assert node.membership.member(BOB).key is None  # type: ignore[union-attr]


def newcomer(*silent: Address, held: State = State.ALIVE) -> Driven:
    """It joins by Bob, who knows another by its name, at ``NEW``."""
    me = LocalNode(ME, MY_ADDRESS, key_of(MY_SECRET), second=(SECOND, ""))
    node = Driven(quiet(), me, answered=True).start()
    node.silent.update(silent)
    (joining,) = of_kind(node.feed(JoinAsked(address_of(BOB))), OpenStream)
    nodes = (
        NodeState(BOB, address_of(BOB), b"", 1, State.ALIVE, OUR_VSN),
        NodeState(ME, NEW, b"", 3, held, OUR_VSN),
    )
    node.feed(StreamAnswered(joining.stream, PushPull(True, nodes)))
    return node


def test_a_newcomer_gives_way_and_takes_its_name_when_it_is_free() -> None:
    """It goes on all the time, and says so."""
    node = newcomer()
    assert notified(node.effects, NameChanged) == [NameChanged(SECOND, ME, ME)]
    assert where(node, ME) == NEW
    assert any(SECOND in told for told in warnings(node.effects))
    node.silent.add(NEW)
    node.hear(dead(ME, 3))
    back = node.advance(10)
    assert notified(back, NameChanged) == [NameChanged(ME, SECOND, None)]
    assert where(node, ME) == MY_ADDRESS
    assert not notified(node.effects, LeaveDone)


def test_a_claim_of_our_name_where_nobody_is_is_outbid() -> None:
    """What others remember of the one who had it before."""
    node = newcomer(NEW)
    node.advance(3)
    assert node.incarnation(ME) == 4


def test_we_answer_to_our_present_name_alone() -> None:
    """Or others would find the name taken here, too."""
    node = newcomer()
    assert not sent(node.hear(Ping(5, ME, NEW, BOB)), Ack)
    assert sent(node.hear(Ping(6, SECOND, NEW, BOB)), Ack)


def test_a_rival_for_our_second_name_takes_nothing_from_us() -> None:
    node = newcomer()
    node.hear(alive(SECOND, address=address_of(EVE)))
    assert (node.status(SECOND), node.membership.refused_name) == (ALIVE, ME)


def test_a_newcomer_gives_way_to_one_that_is_wrongly_held_gone() -> None:
    for held in (State.SUSPECT, State.DEAD, State.LEFT):
        assert newcomer(held=held).membership.name == SECOND
