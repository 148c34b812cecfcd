"""Tests for name conflicts, address changes and the identity tag."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName, relayed_address
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.events import (
    LeaveDone,
    OpenStream,
    Status,
    StreamFailed,
    StreamResponseReceived,
)
from gossipchat.cluster.membership.extensions.names import RESULT_TTL
from gossipchat.cluster.membership.identity import (
    IDENTITY_TAG,
    ROUTE_TAG,
    fallback_name,
    identity_tag,
    verified_key,
    with_route,
)
from gossipchat.cluster.wire.memberlist import (
    OUR_VSN,
    Ack,
    Dead,
    IndirectPing,
    NodeState,
    Ping,
    PushPull,
    State,
)
from gossipchat.cluster.wire.serf import encode_tags
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, ME, Harness, alive, dead

NEW_ADDRESS = Address("10.8.8.8", 7946)
BOBS_PRIVATE_KEY = b.private_key_of(BOB)
BOBS_KEY = b.key_of(BOB)
MY_FALLBACK_NAME = fallback_name(ME, b.MY_KEY)


def node_that_knows_bob(meta: bytes = b"") -> Harness:
    node = Harness(b.quiet_config(), auto_ack=True).start(EVE)
    node.receive(alive(BOB, meta=meta))
    node.effects.clear()
    return node


def finish_handshake(node: Harness, check: events.CheckIdentity, found: bool) -> None:
    node.handle(events.IdentityChecked(check.key, check.address, found=found))


def newcomer_with_rival(
    rival_state: State = State.ALIVE, rival_responds: bool = True
) -> Harness:
    """Join through Bob, who lists another node with our name at ``NEW_ADDRESS``."""
    local = LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, fallback=(MY_FALLBACK_NAME, ""))
    node = Harness(b.quiet_config(), local=local, auto_ack=True).start()
    if not rival_responds:
        node.unresponsive.add(NEW_ADDRESS)

    (opened,) = node.handle(events.JoinClusterRequest(b.address_of(BOB))).of(OpenStream)
    rival = NodeState(
        name=ME,
        address=NEW_ADDRESS,
        meta=b"",
        incarnation=3,
        state=rival_state,
        vsn=OUR_VSN,
    )
    response = PushPull(join=True, nodes=(b.listed(BOB), rival))
    node.handle(StreamResponseReceived(opened.stream, response))
    return node


# --- Other members' names -------------------------------------------------------------


def test_relayed_member_moves_to_a_direct_address_after_one_identity_handshake() -> (
    None
):
    """
    A stale alive message with the relayed address arrives afterward and is ignored.
    """
    meta = b.signed_meta(BOB)
    relayed = alive(BOB, meta=meta, address=relayed_address(BOBS_KEY))
    node = Harness(b.quiet_config(), auto_ack=True).start(EVE)
    node.receive(relayed)

    moved = alive(BOB, incarnation=2, meta=meta, address=NEW_ADDRESS)
    (check,) = node.receive(moved).of(events.CheckIdentity)
    finish_handshake(node, check, found=True)

    assert node.receive(relayed) == []


def test_relayed_node_never_contacts_a_serf_agent() -> None:
    local = LocalNode(ME, relayed_address(b.MY_KEY), b.MY_KEY)
    node = Harness(b.LAN_CONFIG, local=local, auto_ack=True).start()
    node.receive(b.signed_alive(BOB), *map(alive, b.numbered_names(30)))

    effects = node.advance(120)

    addresses = {packet.to for packet in effects.of(events.SendPacket)}
    addresses |= {stream.to for stream in effects.of(OpenStream)}
    assert addresses == {b.address_of(BOB)}


def test_relayed_node_relies_on_other_members_to_declare_a_serf_agent_dead() -> None:
    local = LocalNode(ME, relayed_address(b.MY_KEY), b.MY_KEY)
    node = Harness(b.LAN_CONFIG, local=local, auto_ack=True).start()
    node.receive(b.signed_alive(BOB), alive(EVE), b.suspect(EVE, by=BOB))
    assert node.status_after(120, EVE) is Status.SUSPECT

    node.receive_push_pull(b.listed(EVE, state=State.DEAD))

    assert node.status(EVE) is Status.DEAD
    assert not node.advance(10).sent(Dead)


def test_relayed_member_is_declared_dead_without_the_help_of_serf_agents() -> None:
    node = Harness(b.LAN_CONFIG, auto_ack=True).start(*b.numbered_names(2))
    address = relayed_address(BOBS_KEY)
    node.receive(alive(BOB, meta=b.signed_meta(BOB), address=address))
    node.advance(5)

    node.unresponsive.add(address)
    for _ in range(24):
        for opened in node.advance(0.5).of(OpenStream):
            node.handle(events.StreamFailed(opened.stream, "timed out"))

    assert node.status(BOB) is Status.DEAD
    assert not node.effects.sent(IndirectPing)


def test_member_that_responds_at_its_old_address_keeps_its_name() -> None:
    """An attacker forges Bob's leave message and then claims his name, twice."""
    node = node_that_knows_bob()
    node.receive(dead(BOB, incarnation=7, by=BOB))
    claim = alive(BOB, incarnation=9, address=NEW_ADDRESS)

    node.receive(claim)
    node.advance(5)
    node.receive(claim)

    assert node.member(BOB).address == b.address_of(BOB)
    assert len(node.effects.warnings()) == 1


@pytest.mark.promise("names")
def test_name_moves_to_a_new_address_if_the_old_address_does_not_respond() -> None:
    """
    The alive message for the new address is accepted despite its lower incarnation.
    """
    node = node_that_knows_bob()
    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB, incarnation=7, by=ME))

    node.receive(alive(BOB, incarnation=1, address=NEW_ADDRESS))
    node.advance(3)

    assert node.status(BOB) is Status.ALIVE
    assert node.member(BOB).address == NEW_ADDRESS


@pytest.mark.parametrize(
    ("gone", "is_refused", "has_moved"),
    [
        ([dead(BOB, by=BOB)], True, True),
        ([dead(BOB, by=ME)], True, True),
        ([dead(BOB, by=BOB)], False, False),
        ([], True, False),
    ],
)
def test_name_moves_at_once_if_its_owner_is_gone_and_its_address_refuses(
    gone: list[Dead], is_refused: bool, has_moved: bool
) -> None:
    node = node_that_knows_bob()
    node.unresponsive.add(b.address_of(BOB))
    (ping,) = node.receive(*gone, alive(BOB, address=NEW_ADDRESS)).of(OpenStream)

    node.handle(StreamFailed(ping.stream, "failed", refused=is_refused))

    assert (node.member(BOB).address == NEW_ADDRESS) is has_moved
    node.advance(3)
    assert node.member(BOB).address == NEW_ADDRESS


def test_new_identity_key_is_accepted_only_after_a_tls_handshake_proves_it() -> None:
    """Anyone can sign an identity tag for another member's name."""
    node = node_that_knows_bob(b.signed_meta(BOB))
    claim = alive(BOB, incarnation=2, meta=b.signed_meta(BOB, b.private_key_of(EVE)))

    (check,) = node.receive(claim).of(events.CheckIdentity)
    assert check == events.CheckIdentity(b.key_of(EVE), b.address_of(BOB))
    finish_handshake(node, check, found=False)
    assert node.member(BOB).key == BOBS_KEY

    # A failed handshake is not retried for a few seconds.
    assert not node.receive(claim)
    node.advance(4)

    node.receive(claim)
    finish_handshake(node, check, found=True)
    assert node.member(BOB).key == b.key_of(EVE)


def test_alive_message_with_an_unreachable_new_address_is_retried_for_30_seconds() -> (
    None
):
    """
    The node retries because the message may never be gossiped again. It eventually
    gives up because the message may be forged.
    """
    node = node_that_knows_bob(b.signed_meta(BOB))
    moved = alive(BOB, incarnation=2, meta=b.signed_meta(BOB), address=NEW_ADDRESS)
    node.receive(dead(BOB, by=ME), moved)

    retry_times = []
    for second in range(60):
        node.handle(events.IdentityChecked(BOBS_KEY, NEW_ADDRESS, found=False))
        retry_times += [second] * len(node.advance(1).of(events.CheckIdentity))

    assert len(retry_times) >= 6
    assert 25 <= retry_times[-1] <= 30


def test_serf_agent_takes_over_a_nodes_name_only_if_that_node_fails_a_handshake() -> (
    None
):
    node = node_that_knows_bob(b.signed_meta(BOB))
    claim_without_key = alive(BOB, incarnation=2)

    (check,) = node.receive(claim_without_key).of(events.CheckIdentity)
    finish_handshake(node, check, found=True)
    assert node.member(BOB).key is not None

    node.receive(claim_without_key)
    finish_handshake(node, check, found=False)
    assert node.member(BOB).key is None


def test_member_that_is_forgotten_during_a_handshake_is_not_added_again() -> None:
    node = node_that_knows_bob(b.signed_meta(BOB))
    moved = alive(BOB, incarnation=2, meta=b.signed_meta(BOB), address=NEW_ADDRESS)
    (check,) = node.receive(dead(BOB, by=ME), moved).of(events.CheckIdentity)

    node.handle(events.ForgetMemberRequest(BOB))
    finish_handshake(node, check, found=True)

    assert node.status(BOB) is None


def test_member_whose_old_address_is_now_this_nodes_moves_without_a_name_check() -> (
    None
):
    node = node_that_knows_bob()
    node.handle(events.AddressChanged(b.address_of(BOB)))

    effects = node.receive(alive(BOB, incarnation=2, address=NEW_ADDRESS))

    assert "name_checks.started" not in effects.counters()
    assert node.member(BOB).address == NEW_ADDRESS


def test_number_of_concurrent_name_checks_and_handshakes_is_limited() -> None:
    names = b.numbered_names(65)
    node = Harness(b.quiet_config()).start().add_nodes(*names)

    effects = node.receive(*(alive(name, address=NEW_ADDRESS) for name in names))
    expected = ["name_checks.started"] * 64 + ["dropped.name_check_limit"]
    assert effects.counters() == expected

    effects = node.receive(*(alive(name, incarnation=2) for name in names))
    assert len(effects.of(events.CheckIdentity)) == 64


# --- This node's own name -------------------------------------------------------------


def test_newcomer_uses_its_fallback_name_until_its_preferred_name_is_free() -> None:
    node = newcomer_with_rival()
    assert node.effects.notified(events.NameChanged) == [
        events.NameChanged(name=MY_FALLBACK_NAME, previous_name=ME, preferred_name=ME)
    ]
    assert node.member(ME).address == NEW_ADDRESS
    assert any(MY_FALLBACK_NAME in warning for warning in node.effects.warnings())

    node.unresponsive.add(NEW_ADDRESS)
    node.receive(dead(ME, incarnation=3))

    assert node.advance(10).notified(events.NameChanged) == [
        events.NameChanged(name=ME, previous_name=MY_FALLBACK_NAME, preferred_name=None)
    ]
    assert node.member(ME).address == b.MY_ADDRESS
    assert not node.effects.notified(LeaveDone)


def test_node_reclaims_its_preferred_name_once_the_rival_is_forgotten() -> None:
    node = newcomer_with_rival()
    node.receive(dead(ME, incarnation=3, by=ME))
    node.handle(events.ForgetMemberRequest(ME))

    node.advance(10)

    assert node.membership.name == ME


def test_node_reclaims_its_name_although_its_own_old_claim_comes_back() -> None:
    """Another member has accepted that claim late, after the rival had left."""
    node = newcomer_with_rival()
    node.unresponsive.add(NEW_ADDRESS)
    node.receive(dead(ME, incarnation=3, by=ME))
    meta = encode_tags({IDENTITY_TAG: identity_tag(b.MY_PRIVATE_KEY, ME, b"")})
    old_claim = alive(ME, incarnation=4, address=b.MY_ADDRESS, meta=meta)

    for _ in range(100):
        node.receive(old_claim)
        node.advance(0.1)

    assert node.membership.name == ME


def test_newcomer_without_a_fallback_name_keeps_its_name_despite_a_rival() -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start()
    (opened,) = node.handle(events.JoinClusterRequest(b.address_of(BOB))).of(OpenStream)
    rival = replace(b.listed(ME, incarnation=3), address=NEW_ADDRESS)
    response = PushPull(join=True, nodes=(b.listed(BOB), rival))

    node.handle(StreamResponseReceived(opened.stream, response))

    assert node.member(ME).address == b.MY_ADDRESS
    assert not node.effects.notified(events.NameChanged)


def test_newcomer_keeps_its_name_and_bumps_incarnation_if_the_rival_is_gone() -> None:
    node = newcomer_with_rival(rival_responds=False)

    node.advance(3)

    assert node.incarnation(ME) == 4


def test_renamed_node_acks_only_pings_for_its_current_name() -> None:
    """Otherwise, other members would conclude that it still uses its old name."""
    node = newcomer_with_rival()

    assert not node.receive(Ping(5, ME, NEW_ADDRESS, BOB)).sent(Ack)
    assert node.receive(Ping(6, MY_FALLBACK_NAME, NEW_ADDRESS, BOB)).sent(Ack)


def test_conflict_over_the_fallback_name_does_not_rename_the_node_again() -> None:
    node = newcomer_with_rival()

    node.receive(alive(MY_FALLBACK_NAME, address=b.address_of(EVE)))

    assert node.status(MY_FALLBACK_NAME) is Status.ALIVE
    assert node.membership.state.names.preferred_name == ME


def test_newcomer_yields_its_name_to_a_live_rival_that_the_seed_lists_as_gone() -> None:
    for rival_state in (State.SUSPECT, State.DEAD, State.LEFT):
        assert newcomer_with_rival(rival_state).membership.name == MY_FALLBACK_NAME


def test_fallback_name_appends_digits_of_the_key_within_the_length_limit() -> None:
    digits = BOBS_KEY.hex()

    assert fallback_name("web", BOBS_KEY) == f"web-{digits[:4]}"
    assert fallback_name(f"web-{digits[:4]}", BOBS_KEY).endswith(digits[:8])
    assert len(fallback_name("ü" * 64, BOBS_KEY).encode()) <= 128


# --- The identity tag -----------------------------------------------------------------


def test_identity_tag_has_the_documented_format() -> None:
    """The format cannot change, because other versions must be able to read it."""
    value = identity_tag(BOBS_PRIVATE_KEY, BOB, b"lab")

    assert value.startswith("1.")
    decoded = urlsafe_b64decode(value[2:])
    assert decoded[:32] == BOBS_KEY
    signed_data = b"gossipchat identity 1\0" + b"\0\3bob" + b"lab"
    BOBS_PRIVATE_KEY.public_key().verify(decoded[32:], signed_data)


def test_identity_tag_is_valid_only_for_one_name_and_cluster() -> None:
    """Each case runs twice, because verification results are cached."""
    meta = encode_tags({IDENTITY_TAG: identity_tag(BOBS_PRIVATE_KEY, BOB, b"lab")})
    assert len(meta) <= 142

    assert verified_key(meta, BOB, b"lab") == BOBS_KEY
    for name, label in [("bo", b"blab"), ("bob", b""), ("eve", b"lab")] * 2:
        assert verified_key(meta, NodeName(name), label) is None


@given(st.text(max_size=100), st.binary(min_size=96, max_size=96))
def test_forged_identity_tag_is_rejected(text: str, random_bytes: bytes) -> None:
    well_formed = "1." + urlsafe_b64encode(random_bytes).decode()
    for value in (text, well_formed):
        assert verified_key(encode_tags({IDENTITY_TAG: value}), BOB, b"") is None


def test_route_tag_is_omitted_if_it_would_exceed_the_size_limit_of_the_tags() -> None:
    tags = {"big": "x" * 480}

    assert with_route(tags, "short") == {**tags, ROUTE_TAG: "short"}
    assert with_route({**tags, ROUTE_TAG: "old"}, "long" * 10) == tags


# --- Clones ---------------------------------------------------------------------------


def test_member_that_pings_from_another_address_is_probed_soon_at_its_old_one() -> None:
    """We may be the only node that knows it at the address of a destroyed clone."""
    node = b.idle_node(BOB, *b.numbered_names(50))

    node.receive(Ping(1, ME, source=NEW_ADDRESS, source_node=BOB), source=NEW_ADDRESS)
    effects = node.advance(2 * b.LAN_CONFIG.probe_interval)

    assert effects.sent(Ping, to=BOB)


def test_rejected_address_is_accepted_soon_after_the_old_one_falls_silent() -> None:
    """A member's clone responded at the old address, until it was destroyed."""
    node = node_that_knows_bob()
    node.receive(alive(BOB, incarnation=2, address=NEW_ADDRESS))
    node.advance(1)
    assert node.member(BOB).address == b.address_of(BOB)

    node.unresponsive.add(b.address_of(BOB))
    node.advance(RESULT_TTL / 2)

    assert node.member(BOB).address == NEW_ADDRESS
    assert node.status(BOB) is Status.ALIVE
