"""Tests for sending, forwarding and receiving packets, and for substitute streams."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.events import (
    AddressChanged,
    CheckIdentity,
    IdentityChecked,
    MemberForgotten,
    OpenStream,
    PacketReceived,
    SendPacket,
    Status,
    StreamFailed,
    StreamReceived,
    SyncRequest,
)
from gossipchat.cluster.replication.events import LinkEnded, LinkSilent
from gossipchat.cluster.routing.directory import address_hash
from gossipchat.cluster.routing.events import Reachable, Route, RouteKind, SendIfRoom
from gossipchat.cluster.routing.paths import CHECK_LIFETIME
from gossipchat.cluster.routing.transfers import TransferRoutes
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    SendIndirectly,
)
from gossipchat.cluster.wire.frames import (
    MAX_ROUTED_BYTES,
    AddressQuery,
    LinkQuery,
    LinkReport,
    Routed,
    StartPushPull,
    encode_frame,
)
from gossipchat.cluster.wire.memberlist import Ack, Ping, PushPull, UserMessage
from gossipchat.cluster.wire.packets import PACKET_BYTES
from tests.unit.cluster.routing.builders import (
    LAN_ADDRESS,
    PART,
    ROUTER,
    RoutingHarness,
    key_of,
    reachable,
    relayed,
    routed,
)

BOB = relayed("bob", "r1", "r2")
R1 = reachable("r1")
R2 = reachable("r2")
PUSH_PULL = PushPull(join=False, nodes=())


def server() -> RoutingHarness:
    """Return a reachable node that knows Bob and his relays, but has no links."""
    node = RoutingHarness(Reachable.YES)
    node.learn(R1, R2, BOB)
    return node


def laptop() -> RoutingHarness:
    """Return a relayed node that shares Bob's relays."""
    node = RoutingHarness.behind_nat("r1", "r2")
    node.learn(BOB)
    return node


def relay() -> RoutingHarness:
    """Return a reachable node to which Anna and Bob have links."""
    node = server()
    node.learn(relayed("anna", "me"))
    node.link("anna", "bob", dialed=False)
    return node


# --- Sending --------------------------------------------------------------------------


def test_packet_between_reachable_members_is_unchanged_even_if_they_are_linked() -> (
    None
):
    node = server()
    node.link("r1")

    assert node.send(R1) == [SendPacket(R1.address, (PART,))]


@pytest.mark.promise("nat")
def test_packet_for_a_relayed_member_goes_through_both_of_its_relays() -> None:
    node = laptop()
    assert node.hops(node.send(BOB)) == ["r1", "r2"]
    via = (NodeName("r1"), NodeName("r2"))
    assert node.routing.route_to(BOB, node.now) == Route(RouteKind.RELAY, via)

    node = server()
    node.link("r2")
    assert node.hops(node.send(BOB)) == [R1.address, "r2"]


def test_relay_sends_its_own_packets_directly_and_through_the_other_relay() -> None:
    node = relay()

    assert node.hops(node.send(BOB)) == ["bob", R1.address]


def test_relayed_node_never_uses_udp_to_reach_a_reachable_member() -> None:
    node = laptop()
    node.learn(reachable("server"))

    assert node.hops(node.send(reachable("server"))) == ["r1", "r2"]


@pytest.mark.promise("nat")
def test_member_on_the_same_lan_is_reached_without_any_relay() -> None:
    """The member was restored from disk, so it is listed as dead."""
    node = RoutingHarness.behind_nat()
    lan = Address("192.168.1.11", 7946)
    neighbor = relayed("anna", "r1", lan=lan, router=ROUTER, status=Status.DEAD)
    node.learn(neighbor)

    assert node.hops(node.send(neighbor)) == [lan]


def test_full_packet_is_split_so_that_it_still_fits_the_mtu_when_wrapped() -> None:
    node = server()
    parts = [memberlist.encode(UserMessage(bytes([n]) * 270)) for n in range(5)]

    packets = node.send(BOB, *parts).of(SendPacket)

    to_r1 = [packet.parts[0] for packet in packets if packet.to == R1.address]
    assert max(map(len, to_r1)) < PACKET_BYTES - 100
    received: list[bytes] = []
    for message in map(memberlist.decode, to_r1):
        assert isinstance(message, DatagramMessage)
        assert isinstance(message.datagram, Routed)
        received += message.datagram.parts
    assert received == parts


def test_unknown_member_is_answered_through_the_relay_that_forwarded_its_ping() -> None:
    node = server()
    node.link("r2")
    stranger = relayed("stranger")
    ping = memberlist.encode(Ping(1, NodeName("me"), source=stranger.address))

    node.receive("r2", routed("stranger", "me", ping, to_relayed=False))

    assert node.hops(node.send(stranger)) == ["r2"]


def test_member_keeps_its_route_when_the_previous_user_of_its_address_fails() -> None:
    """A new container often gets the address of the container that it replaces."""
    node = laptop()
    old = reachable("old")
    new = replace(reachable("new"), address=old.address)
    node.learn(old, new)

    for status in (Status.SUSPECT, Status.DEAD):
        node.learn(replace(old, status=status))
        frame = node.send(new).of(SendIfRoom)[0].frame
        assert isinstance(frame, Routed)
        assert frame.target == new.key


def test_renamed_member_keeps_its_route_when_its_previous_name_is_forgotten() -> None:
    node = relay()
    node.learn(replace(BOB, name=NodeName("robert")))
    node.learn(replace(BOB, status=Status.SUSPECT), replace(BOB, status=Status.DEAD))

    node.handle(node.member_list.apply(MemberForgotten(BOB.name)))

    assert node.hops(node.receive("anna", routed("anna", "bob"))) == ["bob"]


def test_member_that_is_forgotten_and_returns_in_one_input_is_live() -> None:
    """A prune, or an eviction from a full list, can be in the same packet as a heal."""
    node = relay()
    node.learn(replace(BOB, status=Status.DEAD))

    node.handle(node.member_list.apply(MemberForgotten(BOB.name), BOB))

    assert TransferRoutes(node.routing.state).is_live(key_of("bob"))


@pytest.mark.promise("relays")
def test_peer_that_poses_as_a_relay_does_not_displace_the_real_relays() -> None:
    node = laptop()
    node.link("mallory")

    node.receive("mallory", routed("bob", "me"))

    assert node.hops(node.send(BOB))[:2] == ["r1", "r2"]


# --- Receiving ------------------------------------------------------------------------


def test_only_the_first_copy_of_a_packet_is_delivered() -> None:
    node = laptop()

    first = node.receive("r1", routed("bob", "me"))
    second = node.receive("r2", routed("bob", "me"))

    assert first.of(PacketReceived) == [PacketReceived(BOB.address, (Ack(7),))]
    assert second == []


@pytest.mark.promise("relays")
def test_malicious_relay_cannot_suppress_the_copy_from_the_other_relay() -> None:
    node = laptop()

    node.receive("r1", routed("bob", "me", memberlist.encode(Ack(666))))

    assert node.receive("r2", routed("bob", "me")).of(PacketReceived)


def test_peer_cannot_make_a_packet_appear_to_come_from_a_reachable_member() -> None:
    node = relay()

    output = node.receive("anna", routed("r1", "me", to_relayed=False))

    assert output.of(PacketReceived)[0].source != R1.address


def test_node_does_not_respond_at_the_address_that_it_has_given_up() -> None:
    """Other members would otherwise refuse to accept its new address."""
    ping = Ping(1, NodeName("me"))
    node = laptop()
    (packet,) = node.handle(PacketReceived(R1.address, (ping,))).of(PacketReceived)
    assert packet.messages == ()
    assert node.handle(StreamReceived(1, R1.address, ping)) == []

    assert not relay().receive("bob", routed("bob", "me")).of(PacketReceived)


def test_reachable_node_that_has_moved_ignores_packets_for_its_previous_address() -> (
    None
):
    """A relay forwards by key, so it delivers such packets to the new address."""
    node = relay()
    node.handle(AddressChanged(Address("10.1.2.3", 7946)))
    node.link("anna", dialed=False)

    output = node.receive("anna", routed("anna", "me", to_relayed=False))

    assert not output.of(PacketReceived)


@pytest.mark.parametrize(
    ("address", "responder", "found"),
    [(R2.address, "r1", True), (R1.address, "r1", False), (R2.address, "bob", False)],
    ids=["confirmed", "wrong-address", "confirmed-by-a-non-relay"],
)
def test_relayed_node_relies_on_its_relays_to_verify_a_members_new_address(
    address: Address, responder: str, found: bool
) -> None:
    node = laptop()
    node.link("bob")
    other = relay()

    output = node.handle(CheckIdentity(key_of("r2"), address))
    output += node.handle(IdentityChecked(key_of("r2"), address, found=False))
    (response,) = other.receive("anna", output.of(SendIfRoom)[0].frame).of(SendIfRoom)
    output += node.receive(responder, response.frame)
    output += node.advance(10)

    assert output.of(IdentityChecked) == [IdentityChecked(key_of("r2"), address, found)]


def test_reachable_node_reports_a_failed_identity_check_at_once() -> None:
    node = server()
    request = CheckIdentity(key_of("r2"), R2.address)
    failure = IdentityChecked(key_of("r2"), R2.address, found=False)

    assert node.handle(request).of(CheckIdentity) == [request]
    assert node.handle(failure).of(IdentityChecked) == [failure]


@pytest.mark.parametrize("name", ["bob", "impostor"])
def test_relayed_address_belongs_only_to_the_key_that_it_is_derived_from(
    name: str,
) -> None:
    (result,) = (
        server().handle(CheckIdentity(key_of(name), BOB.address)).of(IdentityChecked)
    )

    assert result.found is (name == "bob")


# --- Forwarding -----------------------------------------------------------------------


@pytest.mark.promise("relays")
@pytest.mark.parametrize(
    ("packet", "expected"),
    [
        pytest.param(routed("anna", "bob"), ["bob"], id="to-a-client"),
        pytest.param(routed("anna", "r1"), [R1.address], id="to-a-reachable-member"),
        pytest.param(routed("r2", "bob"), [], id="forged-or-already-forwarded"),
        pytest.param(routed("anna", "stranger"), [], id="to-a-linked-non-member"),
        pytest.param(routed("anna", "far"), [], id="to-a-client-of-another-relay"),
    ],
)
def test_relay_forwards_only_first_hop_packets_addressed_to_a_member(
    packet: Routed, expected: list[object]
) -> None:
    node = relay()
    node.learn(relayed("far", "r1"))
    node.link("stranger", dialed=False)

    assert node.hops(node.receive("anna", packet)) == expected


@pytest.mark.promise("relays")
@pytest.mark.parametrize(
    ("sender", "target", "expected"),
    [("r1", "bob", ["bob"]), ("r1", "r2", []), ("stranger", "bob", [])],
)
def test_unverified_datagram_is_forwarded_only_from_a_member_and_only_over_a_link(
    sender: str, target: str, expected: list[str]
) -> None:
    node = relay()

    output = node.handle(DatagramMessage(key_of(sender), routed(sender, target)))

    assert node.hops(output) == expected


@pytest.mark.promise("relays")
@pytest.mark.parametrize(
    ("sender", "host", "is_forwarded"),
    [
        ("r1", R1.address.host, True),
        ("r1", "203.0.113.99", False),
        ("stranger", R1.address.host, False),
    ],
)
def test_datagram_is_forwarded_over_udp_only_from_the_host_of_its_sender(
    sender: str, host: str, is_forwarded: bool
) -> None:
    node = relay()
    message = DatagramMessage(
        key_of(sender), routed(sender, "r2"), source=Address(host, 4711)
    )

    output = node.handle(message)

    assert node.hops(output) == ([R2.address] if is_forwarded else [])


@pytest.mark.promise("relays")
def test_packet_nested_in_another_packet_is_dropped() -> None:
    inner = memberlist.encode(DatagramMessage(key_of("r1"), routed("r1", "bob")))

    output = relay().receive("anna", routed("anna", "me", inner, to_relayed=False))

    assert output.of(PacketReceived)[0].messages == ()


# --- Checks of delivery ---------------------------------------------------------------

QUESTION = DeliveryQuestion(session=1, serial=1, digest=bytes(32))
ANSWER = DeliveryAnswer(session=1, serial=1, has_all=True)


def check(
    origin: str, target: str, datagram: DeliveryQuestion | DeliveryAnswer = QUESTION
) -> Routed:
    message = DatagramMessage(key_of(origin), datagram)
    return routed(origin, target, memberlist.encode(message))


def sent_on_new_link(node: RoutingHarness, name: str) -> list[Routed]:
    frames = [each.frame for each in node.link(name, dialed=False).of(SendIfRoom)]
    return [frame for frame in frames if isinstance(frame, Routed)]


def test_relay_repeats_the_latest_question_and_answer_once_on_a_new_link() -> None:
    node = relay()
    question = check("anna", "bob", replace(QUESTION, serial=2))
    answer = check("anna", "bob", ANSWER)
    for packet in (check("anna", "bob"), question, answer, routed("anna", "bob")):
        node.receive("anna", packet)

    assert sent_on_new_link(node, "anna") == []
    assert sent_on_new_link(node, "bob") == [question, answer]
    assert sent_on_new_link(node, "bob") == []


def test_old_check_of_delivery_is_not_repeated() -> None:
    node = relay()
    node.receive("anna", check("anna", "bob"))

    node.advance(CHECK_LIFETIME + 1)

    assert sent_on_new_link(node, "bob") == []


def test_checks_that_would_fill_a_large_packet_take_turns_on_new_links() -> None:
    node = relay()
    checks = {f"m{number}": check(f"m{number}", "bob") for number in range(10)}
    node.link(*checks, dialed=False)
    repeated: set[Routed] = set()

    for _ in range(3):
        for origin, packet in checks.items():
            node.receive(origin, packet)
        frames = sent_on_new_link(node, "bob")
        assert sum(len(encode_frame(frame)) for frame in frames) < PACKET_BYTES
        repeated.update(frames)

    assert repeated == set(checks.values())


def test_only_a_check_of_delivery_takes_udp_as_well_as_a_working_link() -> None:
    node = relay()
    node.link("r1")

    assert node.hops(node.receive("anna", routed("anna", "r1"))) == ["r1"]
    assert node.hops(node.receive("anna", check("anna", "r1"))) == ["r1", R1.address]


# --- Streams --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("reports", "is_paused"),
    [([True, False], True), ([False, False], False), ([], True)],
    ids=["member-paused", "member-gone", "relays-paused"],
)
def test_tcp_ping_of_a_relayed_member_can_report_a_pause_but_never_a_crash(
    reports: list[bool], is_paused: bool
) -> None:
    node = laptop()
    node.handle(OpenStream("check", BOB.address, Ping(1, BOB.name), timeout=1.0))

    queries = node.advance(0.9).of(SendIfRoom)
    for name, sent, is_acknowledged in zip(
        ("r1", "r2"), queries, reports, strict=False
    ):
        assert isinstance(sent.frame, LinkQuery)
        node.receive(name, LinkReport(sent.frame.nonce, is_acknowledged))
    (failure,) = node.advance(0.2).of(StreamFailed)

    assert failure.silent is is_paused
    assert not failure.refused


def test_relay_reports_a_link_as_acknowledged_until_tcp_retransmits_on_it() -> None:
    node = relay()

    def report() -> object:
        (sent,) = node.receive("anna", LinkQuery(1, key_of("bob"))).of(SendIfRoom)
        return sent.frame

    assert report() == LinkReport(1, is_acknowledged=True)
    node.handle(LinkSilent(node.link_to("bob")))
    assert report() == LinkReport(1, is_acknowledged=False)


def test_push_pull_for_a_relayed_member_is_sent_to_its_relay_instead() -> None:
    output = server().handle(OpenStream("sync", BOB.address, PUSH_PULL, timeout=10))

    assert [stream.to for stream in output.of(OpenStream)] == [R1.address]


def test_relay_asks_the_relayed_member_to_start_the_push_pull() -> None:
    output = relay().handle(OpenStream("sync", BOB.address, PUSH_PULL, timeout=10))
    assert [sent.frame for sent in output.of(SendIfRoom)] == [StartPushPull()]
    assert output.of(StreamFailed)

    node = laptop()
    assert node.receive("r1", StartPushPull()).of(SyncRequest) == [
        SyncRequest(R1.address)
    ]
    assert node.receive("r1", StartPushPull()) == []


def test_request_for_a_push_pull_is_granted_right_after_that_of_another_peer() -> None:
    """Each peer asks at the same interval, so the second one would always lose."""
    node = laptop()

    assert node.receive("r1", StartPushPull()).of(SyncRequest)
    assert node.receive("r2", StartPushPull()).of(SyncRequest)


def test_join_through_a_lan_seed_succeeds_although_it_advertises_another_address() -> (
    None
):
    node = laptop()
    lan = Address("192.168.1.11", 7946)
    assert not node.routing.has_live_member_at(lan, node.now)

    node.learn(relayed("anna", "r1", lan=lan, router=ROUTER))

    assert node.routing.has_live_member_at(lan, node.now)
    assert node.routing.has_live_member_at(LAN_ADDRESS, node.now)


def test_message_that_is_too_long_to_route_is_dropped_without_the_others() -> None:
    output = laptop().send(BOB, bytes(MAX_ROUTED_BYTES + 1), PART)

    frames = [send.frame for send in output.of(SendIfRoom)]
    assert {frame.parts for frame in frames if isinstance(frame, Routed)} == {(PART,)}


def test_malformed_message_in_a_routed_packet_is_dropped_without_the_others() -> None:
    output = laptop().receive("r1", routed("bob", "me", b"\x00junk", PART))

    (packet,) = output.of(PacketReceived)
    assert packet.messages == (memberlist.decode(PART),)
    assert Count("dropped.routed_malformed") in output


def test_frame_from_a_peer_without_a_link_is_ignored() -> None:
    assert laptop().receive("bob", routed("bob", "me")) == []


def test_request_for_a_push_pull_from_an_unknown_member_is_ignored() -> None:
    node = laptop()
    node.advance(60)
    node.link("stranger", dialed=False)

    assert node.receive("stranger", StartPushPull()) == []
    assert node.receive("r1", StartPushPull()).of(SyncRequest)


def test_push_pull_with_an_unknown_relayed_address_fails() -> None:
    request = OpenStream(
        stream=1, to=relayed("stranger").address, message=PUSH_PULL, timeout=10
    )

    output = laptop().handle(request)

    (failure,) = output.of(StreamFailed)
    assert "there is no route to it" in failure.reason
    assert not output.of(OpenStream)


@pytest.mark.parametrize(
    ("address", "is_ours"), [(LAN_ADDRESS, True), (R1.address, False)]
)
def test_relay_confirms_only_its_real_address_when_asked_about_itself(
    address: Address, is_ours: bool
) -> None:
    query = AddressQuery(target=key_of("me"), address_hash=address_hash(address))

    (response,) = relay().receive("bob", query).of(SendIfRoom)

    assert response.frame == replace(query, is_confirmed=is_ours)


def test_end_of_a_replaced_link_does_not_affect_the_link_that_replaced_it() -> None:
    node = relay()
    replaced = node.link_to("bob")
    node.link("bob", dialed=False)

    node.handle(LinkEnded(replaced, reason=None))

    assert "bob" in node.hops(node.send(BOB))


def test_indirect_question_goes_through_no_member_that_has_not_helped_before() -> None:
    node = RoutingHarness(Reachable.YES)
    node.learn(R1, *(reachable(f"{letter}1") for letter in "abc"))
    question = DeliveryQuestion(session=1, serial=1, digest=b"")

    sent = node.handle(SendIndirectly(to=key_of("r1"), datagram=question))

    assert node.hops(sent) == []


def test_relay_whose_link_is_silent_gives_way_to_one_whose_link_works() -> None:
    node = laptop()

    node.handle(LinkSilent(node.link_to("r1")))

    assert node.hops(node.send(BOB)) == ["r2", "r1"]
