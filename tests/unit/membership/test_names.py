"""Whose a name is: who answers at its last address keeps it; and the tag gc."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.membership import events
from gossipchat.membership.events import OpenStream, StreamResponseReceived
from gossipchat.membership.identity import (
    IDENTITY_TAG,
    fallback_name,
    identity_tag,
    verified_key,
)
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import OUR_VSN, Ack, NodeState, Ping, PushPull, State
from gossipchat.wire.serf import encode_tags
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead

NEW = Address("10.8.8.8", 7946)
SECRET = b.secret_of(BOB)
KEY, EVES_KEY = b.key_of(SECRET), b.key_of(b.secret_of(EVE))
SECOND = fallback_name(ME, b.key_of(b.MY_SECRET))


def known(meta: bytes = b"") -> Driven:
    node = Driven(b.quiet(), answered=True).start(EVE)
    node.hear(alive(meta=meta))
    node.effects.clear()
    return node


def test_who_answers_at_its_address_keeps_its_name() -> None:
    """Whatever is gossiped, a goodbye included; people are told once."""
    node = known()
    node.hear(dead(incarnation=7, by=BOB))
    claim = alive(incarnation=9, address=NEW)
    node.hear(claim)
    node.advance(5)
    node.hear(claim)
    assert node.member(BOB).address == b.address_of(BOB)
    assert len(node.effects.warnings()) == 1


def test_a_name_that_nobody_answers_to_is_free() -> None:
    """Whatever its incarnation was; helpers are asked as well."""
    node = known()
    node.silent.add(b.address_of(BOB))
    node.hear(dead(incarnation=7))
    node.hear(alive(incarnation=1, address=NEW))
    node.advance(3)
    assert (node.status(BOB), node.member(BOB).address) == (b.ALIVE, NEW)


def test_a_key_counts_once_it_is_proven_at_that_address() -> None:
    """Anybody can copy a tag, or make one for another's address."""
    node = known(b.proven(BOB))
    claim = alive(incarnation=2, meta=b.proven(BOB, b.secret_of(EVE)))
    (asked,) = node.hear(claim).of(events.CheckIdentity)
    assert asked == events.CheckIdentity(EVES_KEY, b.address_of(BOB))
    node.feed(events.IdentityChecked(asked.key, asked.address, found=False))
    assert node.member(BOB).key == b.key_of(b.secret_of(BOB))
    assert not node.hear(claim), "no second handshake at once"
    node.advance(4)
    node.hear(claim)
    node.feed(events.IdentityChecked(asked.key, asked.address, found=True))
    assert node.member(BOB).key == EVES_KEY


def test_a_new_address_that_is_not_reached_is_tried_for_half_a_minute() -> None:
    """Nobody may tell of it again; and it may be forged."""
    node = known(b.proven(BOB))
    node.hear(dead(), alive(incarnation=2, meta=b.proven(BOB), address=NEW))
    tried = []
    for second in range(60):
        node.feed(events.IdentityChecked(KEY, NEW, found=False))
        tried += [second] * len(node.advance(1).of(events.CheckIdentity))
    assert len(tried) >= 6 and 25 <= tried[-1] <= 30


def test_who_has_no_key_is_believed_when_the_one_of_before_is_gone() -> None:
    """A Serf agent in its place."""
    node = known(b.proven(BOB))
    (asked,) = node.hear(alive(incarnation=2)).of(events.CheckIdentity)
    node.feed(events.IdentityChecked(asked.key, asked.address, found=True))
    assert node.member(BOB).key is not None
    node.hear(alive(incarnation=2))
    node.feed(events.IdentityChecked(asked.key, asked.address, found=False))
    assert node.member(BOB).key is None


def test_checks_of_names_and_keys_are_bounded() -> None:
    names = b.crowd(65)
    node = Driven(b.quiet()).start().meet(*names)
    moved = node.hear(*(alive(name, address=NEW) for name in names))
    assert moved.counted() == ["name_checks.started"] * 64 + [
        "dropped.name_check_limit"
    ]
    keyless = node.hear(*(alive(name, 2) for name in names))
    assert len(keyless.of(events.CheckIdentity)) == 64


def newcomer(*silent: Address, held: State = State.ALIVE) -> Driven:
    """It joins by Bob, who knows another by its name, at ``NEW``."""
    me = LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), fallback=(SECOND, ""))
    node = Driven(b.quiet(), me, answered=True).start()
    node.silent.update(silent)
    (joining,) = node.feed(events.JoinClusterRequest(b.address_of(BOB))).of(OpenStream)
    nodes = b.listed(BOB), NodeState(ME, NEW, b"", 3, held, OUR_VSN)
    node.feed(StreamResponseReceived(joining.stream, PushPull(True, nodes)))
    return node


def test_a_newcomer_gives_way_and_takes_its_name_when_it_is_free() -> None:
    """It goes on all the time, and says so."""
    node = newcomer()
    (changed,) = node.effects.notified(events.NameChanged)
    assert changed == events.NameChanged(SECOND, ME, ME)
    assert node.member(ME).address == NEW
    assert any(SECOND in told for told in node.effects.warnings())
    node.silent.add(NEW)
    node.hear(dead(ME, 3))
    back = node.advance(10)
    assert back.notified(events.NameChanged) == [events.NameChanged(ME, SECOND, None)]
    assert node.member(ME).address == b.MY_ADDRESS
    assert not node.effects.notified(events.LeaveDone)


def test_a_claim_of_our_name_where_nobody_is_is_outbid() -> None:
    """What others remember of the one who had it before."""
    node = newcomer(NEW)
    node.advance(3)
    assert node.incarnation(ME) == 4


def test_we_answer_to_our_present_name_alone() -> None:
    """Or others would find the name taken here, too."""
    node = newcomer()
    assert not node.hear(Ping(5, ME, NEW, BOB)).sent(Ack)
    assert node.hear(Ping(6, SECOND, NEW, BOB)).sent(Ack)


def test_a_rival_for_our_second_name_takes_nothing_from_us() -> None:
    node = newcomer()
    node.hear(alive(SECOND, address=b.address_of(EVE)))
    assert (node.status(SECOND), node.membership.state.names.preferred_name) == (
        b.ALIVE,
        ME,
    )


def test_a_newcomer_gives_way_to_one_that_is_wrongly_held_gone() -> None:
    for held in (State.SUSPECT, State.DEAD, State.LEFT):
        assert newcomer(held=held).membership.name == SECOND


def test_the_second_name_tells_the_key() -> None:
    """Other digits where the first has them already; and never too long."""
    digits = KEY.hex()
    assert fallback_name("web", KEY) == f"web-{digits[:4]}"
    assert fallback_name(f"web-{digits[:4]}", KEY).endswith(digits[:8])
    assert len(fallback_name("ü" * 64, KEY).encode()) <= 128


def test_the_tag_has_this_form_for_ever() -> None:
    """``1.`` and base64url of key and signature: other versions must read it."""
    value = identity_tag(SECRET, BOB, b"lab")
    raw = urlsafe_b64decode(value[2:])
    assert value.startswith("1.")
    assert raw[:32] == KEY
    said = b"gossipchat identity 1\0" + b"\0\3bob" + b"lab"
    SECRET.public_key().verify(raw[32:], said)


def test_a_tag_is_for_one_name_and_one_cluster_and_is_checked_once() -> None:
    meta = encode_tags({IDENTITY_TAG: identity_tag(SECRET, BOB, b"lab")})
    verified_key.cache_clear()
    assert verified_key(meta, BOB, b"lab") == KEY and len(meta) <= 142
    for name, label in [("bo", b"blab"), ("bob", b""), ("eve", b"lab")] * 2:
        assert verified_key(meta, NodeName(name), label) is None
    assert verified_key.cache_info().misses == 4
    assert (verified_key.cache_info().maxsize or 0) >= b.quiet().max_members


@given(st.text(max_size=100), st.binary(min_size=96, max_size=96))
def test_a_made_up_tag_is_refused(text: str, raw: bytes) -> None:
    for value in (text, "1." + urlsafe_b64encode(raw).decode()):
        assert verified_key(encode_tags({IDENTITY_TAG: value}), BOB, b"") is None
