"""Tests for how a node finds out whether other members can connect to it."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, relayed_address
from gossipchat.cluster.effects import Notify, Stalled
from gossipchat.cluster.membership.events import (
    AddressChanged,
    JoinClusterRequest,
    JoinFailed,
    OpenStream,
    PersistCounter,
    RespondOnStream,
    Status,
    StreamFailed,
    StreamReceived,
    StreamResponseReceived,
)
from gossipchat.cluster.routing.directory import RouteTag, relay_id, site_of
from gossipchat.cluster.routing.events import PassUp, Reachable
from gossipchat.cluster.routing.reachability import (
    FIRST_INTERVAL,
    MAX_ANNOUNCEMENT_DELAY,
    MAX_DIAL_BACKS,
    RELAYED_COUNTER,
    REQUEST_MARKER,
    decode_reply,
)
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    TransferCall,
    encode_datagram,
)
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Ping
from tests.unit.cluster.routing.builders import (
    LAN_ADDRESS,
    ROUTER,
    RoutingHarness,
    key_of,
    reachable,
    relayed,
)

SEED = reachable("seed")
JOIN = JoinClusterRequest(SEED.address)
COLLEAGUE = replace(reachable("colleague"), address=Address("192.168.1.11", 7946))


def request_join(node: RoutingHarness, seed: Address = SEED.address) -> OpenStream:
    """Ask the node to join, and return its request for a reachability test."""
    output = node.handle(JoinClusterRequest(seed))
    assert not output.of(JoinClusterRequest), "joined before testing reachability"
    (request,) = output.of(OpenStream)
    return request


def node_in_office() -> RoutingHarness:
    """Return a node that has joined through ``COLLEAGUE``, a member on the same LAN."""
    node = RoutingHarness()
    request = request_join(node, COLLEAGUE.address)
    node.answer_test(request, "colleague", connects=True, sees=LAN_ADDRESS.host)
    node.learn(COLLEAGUE)
    return node


def node_at_home() -> RoutingHarness:
    """Return a node that has joined through the seed from behind NAT."""
    node = RoutingHarness()
    node.answer_test(request_join(node), "seed", connects=False)
    node.advance(1)
    node.link("seed")
    node.learn(SEED)
    return node


def test_reachable_node_joins_without_waiting_and_never_retests_reachability() -> None:
    node = RoutingHarness()
    request = request_join(node, COLLEAGUE.address)

    output = node.answer_test(request, "colleague", connects=True)
    node.learn(COLLEAGUE)

    assert output.of(JoinClusterRequest) == [JoinClusterRequest(COLLEAGUE.address)]
    assert node.advance(3600) == []


@pytest.mark.promise("nat")
def test_node_behind_nat_changes_address_and_links_to_the_seed_before_joining() -> None:
    node = RoutingHarness()
    node.answer_test(request_join(node), "seed", connects=False)

    output = node.advance(1)

    tag = RouteTag((relay_id(key_of("seed")),), LAN_ADDRESS, site_of(ROUTER))
    address = relayed_address(key_of("me"))
    assert output.of(AddressChanged) == [AddressChanged(address, tag.encode())]
    assert output.dials() == ["seed"]
    assert not output.of(JoinClusterRequest)
    assert node.link("seed").of(JoinClusterRequest) == [JOIN]


def test_relayed_node_uses_relays_immediately_after_a_restart() -> None:
    node = RoutingHarness()
    node.answer_test(request_join(node), "seed", connects=False)
    stored = {item.what: item.value for item in node.advance(1).of(PersistCounter)}

    restarted = RoutingHarness(counters=stored).routing

    assert restarted.address.is_relayed
    assert RouteTag.parse(restarted.route_tag).site == site_of(ROUTER)
    assert not RoutingHarness(Reachable.YES, stored).routing.is_relayed


@pytest.mark.parametrize("last_attempt_succeeds", [True, False])
def test_node_with_no_sign_of_nat_uses_relays_only_after_three_failed_tests(
    last_attempt_succeeds: bool,
) -> None:
    node = RoutingHarness()
    request = request_join(node)
    for _ in range(2):
        node.answer_test(request, "seed", connects=False, sees=LAN_ADDRESS.host)
        (request,) = node.advance(1.2).of(OpenStream)
        assert not node.routing.is_relayed

    node.answer_test(
        request, "seed", connects=last_attempt_succeeds, sees=LAN_ADDRESS.host
    )
    node.advance(2)

    assert node.routing.is_relayed is not last_attempt_succeeds


def test_late_reachability_test_connection_makes_a_relayed_node_reachable_again() -> (
    None
):
    node = RoutingHarness()
    request = request_join(node)
    assert isinstance(request.message, Ping)
    node.answer_test(request, "seed", connects=False)
    node.advance(1)

    ping = Ping(request.message.seq_no, NO_NAME)
    output = node.handle(StreamReceived(1, SEED.address, ping))

    assert output.of(AddressChanged) == [AddressChanged(LAN_ADDRESS)]


def test_failed_reachability_request_fails_the_join_without_enabling_relays() -> None:
    node = RoutingHarness()

    output = node.handle(StreamFailed(request_join(node).stream, "timed out"))
    node.advance(60)

    assert output == [Notify(JoinFailed(SEED.address, "timed out"))]
    assert not node.routing.is_relayed


@pytest.mark.parametrize("request_has_failed", [True, False])
def test_node_that_learns_of_the_cluster_without_joining_tests_its_address(
    request_has_failed: bool,
) -> None:
    """The seed was unreachable, and a neighbor on the LAN supplied the member list."""
    node = RoutingHarness()
    request = request_join(node)
    if request_has_failed:
        node.handle(StreamFailed(request.stream, "timed out"))

    node.learn(SEED)

    (retry,) = node.advance(0.5).of(OpenStream)
    assert retry.to == SEED.address


def test_unanswered_reachability_test_is_repeated_every_three_seconds_after_sleep() -> (
    None
):
    node = node_in_office()
    node.handle(Stalled(60.0))
    node.advance(60)

    assert len(node.advance(30).of(OpenStream)) == 10


@pytest.mark.promise("nat")
def test_partition_does_not_make_a_node_relayed() -> None:
    node = node_in_office()
    node.learn(replace(COLLEAGUE, status=Status.DEAD))

    for _ in range(60):
        for request in node.advance(1).of(OpenStream):
            node.handle(StreamFailed(request.stream, "timed out"))

    assert not node.routing.is_relayed


def test_node_uses_relays_if_a_busy_seed_skips_the_test_but_reports_a_nat_address() -> (
    None
):
    node = RoutingHarness()

    node.answer_test(request_join(node), "seed", connects=False, is_busy=True)

    assert node.routing.is_relayed


@pytest.mark.parametrize("has_relay", [True, False])
def test_node_joining_through_a_relayed_lan_member_also_becomes_relayed(
    has_relay: bool,
) -> None:
    """
    The newcomer becomes relayed only if the LAN member is in contact with a relay.
    Otherwise nobody could correct the newcomer if it is in fact reachable, and it might
    never become a relay itself.
    """
    node = RoutingHarness()
    request = request_join(node, COLLEAGUE.address)

    node.answer_test(
        request,
        "colleague",
        connects=True,
        sees=LAN_ADDRESS.host,
        is_relayed=True,
        has_relay=has_relay,
    )

    assert node.routing.is_relayed is has_relay


def test_sole_relay_stays_reachable_when_a_relayed_lan_member_requests_a_test() -> None:
    request = request_join(node_at_home(), LAN_ADDRESS)
    relay = RoutingHarness()
    relay.learn(relayed("anna"))

    relay.handle(StreamReceived(1, LAN_ADDRESS, request.message))

    assert not relay.routing.is_relayed


def test_router_or_proxy_on_the_subnet_is_not_mistaken_for_a_relayed_member() -> None:
    request = request_join(node_at_home(), LAN_ADDRESS)
    restarted_relay = RoutingHarness()

    restarted_relay.handle(StreamReceived(1, COLLEAGUE.address, request.message))

    assert not restarted_relay.routing.is_relayed


@pytest.mark.parametrize(
    ("source", "follows"), [(LAN_ADDRESS, True), (Address(ROUTER, 50000), False)]
)
def test_newcomer_becomes_relayed_before_a_relayed_lan_member_joins_through_it(
    source: Address, follows: bool
) -> None:
    """The relayed member is responding to the newcomer's discovery beacon."""
    request = request_join(node_at_home(), LAN_ADDRESS)
    newcomer = RoutingHarness()

    output = newcomer.handle(StreamReceived(1, source, request.message))

    assert [change.address.is_relayed for change in output.of(AddressChanged)] == [
        True
    ] * follows


def test_connection_from_the_lan_does_not_make_a_restarted_relayed_node_reachable() -> (
    None
):
    node = RoutingHarness(counters={RELAYED_COUNTER: 1})
    node.learn(replace(SEED, status=Status.DEAD))

    node.answer_test(request_join(node, COLLEAGUE.address), "colleague", connects=True)

    assert node.routing.is_relayed


@pytest.mark.parametrize("setting", [Reachable.AUTO, Reachable.NO])
def test_only_a_reachable_node_can_join_through_a_serf_agent(
    setting: Reachable,
) -> None:
    node = RoutingHarness(setting)

    output = node.handle(StreamResponseReceived(request_join(node).stream, Ack(1)))

    if setting is Reachable.AUTO:
        assert output == [PassUp(JOIN)]
    else:
        assert "Serf agent" in str(output.of(Notify))


def test_node_configured_as_reachable_joins_without_a_reachability_test() -> None:
    assert RoutingHarness(Reachable.YES).handle(JOIN) == [PassUp(JOIN)]


@pytest.mark.promise("relays")
@pytest.mark.parametrize(
    ("host", "is_believed"), [("203.0.113.1", True), ("10.9.9.9", False)]
)
def test_reachable_node_trusts_a_failed_reachability_test_only_from_a_public_host(
    host: str, is_believed: bool
) -> None:
    """Otherwise one broken or malicious member could make a whole LAN use relays."""
    node = node_in_office()
    node.learn(replace(reachable("outsider"), address=Address(host, 7946)))

    (request,) = node.advance(1).of(OpenStream)
    node.answer_test(request, "outsider", connects=False)
    node.advance(5)

    assert request.to.host == host
    assert node.routing.is_relayed is is_believed


def test_reachability_test_is_retried_if_the_first_member_outside_the_lan_is_busy() -> (
    None
):
    node = node_in_office()
    node.learn(SEED)
    (request,) = node.advance(1).of(OpenStream)
    node.answer_test(request, "seed", connects=False, is_busy=True)

    (retry,) = node.advance(10).of(OpenStream)

    assert retry.to == SEED.address


def test_failed_request_is_repeated_while_the_member_outside_the_lan_is_alive() -> None:
    node = node_in_office()
    node.learn(SEED)
    (request,) = node.advance(1).of(OpenStream)
    node.handle(StreamFailed(request.stream, "connection lost"))

    (retry,) = node.advance(10).of(OpenStream)
    assert retry.to == SEED.address

    node.handle(StreamFailed(retry.stream, "connection lost"))
    node.learn(replace(SEED, status=Status.DEAD))
    assert not node.advance(60).of(OpenStream)


def test_neighbor_cannot_overrule_a_seed_that_is_not_in_the_member_list_yet() -> None:
    """Two nodes that start together on one LAN find each other while they join."""
    node = RoutingHarness()
    first, second = request_join(node), request_join(node, COLLEAGUE.address)
    node.answer_test(first, "seed", connects=False)
    node.advance(1)

    node.answer_test(second, "colleague", connects=True, sees=LAN_ADDRESS.host)

    assert node.routing.is_relayed


def test_only_the_member_that_failed_to_connect_can_prove_a_node_reachable_again() -> (
    None
):
    node = node_at_home()
    node.learn(COLLEAGUE)
    node.answer_test(request_join(node, COLLEAGUE.address), "colleague", connects=True)
    assert node.routing.is_relayed

    (retest,) = node.advance(20).of(OpenStream)
    output = node.answer_test(retest, "seed", connects=True)

    assert output.of(AddressChanged) == [AddressChanged(LAN_ADDRESS)]


@pytest.mark.promise("nat")
@pytest.mark.parametrize(
    "event", [AddressChanged(Address("192.168.7.7", 7946)), Stalled(3600.0)]
)
def test_laptop_retests_its_reachability_after_moving_or_sleeping(
    event: AddressChanged | Stalled,
) -> None:
    node = RoutingHarness()
    node.answer_test(request_join(node), "seed", connects=True)
    node.learn(SEED)

    node.handle(event)
    (first,) = node.advance(0.5).of(OpenStream)
    node.handle(StreamFailed(first.stream, "the network is not up yet"))
    (second,) = node.advance(1).of(OpenStream)
    node.answer_test(second, "seed", connects=False)
    node.advance(2)

    assert node.routing.is_relayed


@pytest.mark.parametrize("outcome", ["reached", "behind-nat", "no-result"])
def test_new_address_is_announced_only_after_a_reachability_test_or_a_timeout(
    outcome: str,
) -> None:
    node = RoutingHarness()
    node.answer_test(request_join(node), "seed", connects=True)
    node.learn(SEED)
    new_address = Address("192.168.7.7", 7946)

    output = node.handle(AddressChanged(new_address))
    (request,) = node.advance(0.5).of(OpenStream)
    assert not output.of(AddressChanged)
    if outcome != "no-result":
        output += node.answer_test(request, "seed", connects=outcome == "reached")
    output += node.advance(5)

    expected = relayed_address(key_of("me")) if outcome == "behind-nat" else new_address
    assert [change.address for change in output.of(AddressChanged)] == [expected]


@pytest.mark.promise("relays")
def test_node_limits_its_concurrent_connections_for_reachability_tests() -> None:
    node = RoutingHarness()
    request = Ping(1, NO_NAME, source=SEED.address, source_node=REQUEST_MARKER)
    event = StreamReceived(1, SEED.address, request)

    outputs = [node.handle(event) for _ in range(MAX_DIAL_BACKS + 5)]

    streams = [stream for output in outputs for stream in output.of(OpenStream)]
    assert len(streams) == MAX_DIAL_BACKS
    assert all(output.of(RespondOnStream) for output in outputs)
    node.handle(StreamFailed(streams[0].stream, "timed out"))
    assert node.handle(event).of(OpenStream)


def test_restarted_node_sends_no_packets_until_its_address_has_been_tested() -> None:
    node = RoutingHarness()
    remembered = reachable("remembered", Status.DEAD)
    node.learn(remembered)
    request = request_join(node)
    assert not node.send(remembered)

    node.answer_test(request, "seed", connects=True, sees=LAN_ADDRESS.host)

    assert node.hops(node.send(remembered)) == [remembered.address]


def test_restarted_relay_can_ping_a_remembered_client_that_has_dialed_it() -> None:
    """
    The relay has nobody to ask for a reachability test, and its clients believe that it
    has left.
    """
    node = RoutingHarness()
    client = relayed("client", "me", status=Status.DEAD)
    node.learn(client)

    node.link("client", dialed=False)

    assert node.hops(node.send(client)) == ["client"]


@pytest.mark.parametrize(
    ("address", "hops"), [(reachable("me").address, ["client"]), (LAN_ADDRESS, [])]
)
def test_relay_without_a_member_list_answers_over_a_link_only_if_its_address_is_public(
    address: Address, hops: list[str]
) -> None:
    """
    The only relay has lost its member list, so it has nobody to ask for a reachability
    test. Its clients rejoin only if it responds to them.
    """
    node = RoutingHarness(address=address)
    client = relayed("client", "me", status=Status.DEAD)

    node.link("client", dialed=False)
    node.learn(client)

    assert node.hops(node.send(client)) == hops


def test_restarted_relay_with_a_client_is_not_relayed_by_a_relayed_tester() -> None:
    """
    The relay does not list its client as alive yet. A newcomer would follow the tester
    behind its relays, but here that would leave the cluster without any.
    """
    node = RoutingHarness()
    node.link("client", dialed=False)

    request = request_join(node, COLLEAGUE.address)
    node.answer_test(
        request, "colleague", connects=True, sees=LAN_ADDRESS.host, is_relayed=True
    )

    assert not node.routing.address.is_relayed


def test_network_is_tested_again_if_its_first_tester_was_relayed() -> None:
    """A relayed tester's result is no evidence, and there may be no other network."""
    node = node_in_office()
    request = request_join(node)
    node.answer_test(request, "seed", connects=True, is_relayed=True)
    neighbor = replace(reachable("neighbor"), address=SEED.address._replace(port=7947))

    node.learn(neighbor)

    assert [each.to for each in node.advance(1).of(OpenStream)] == [neighbor.address]


def test_ack_with_a_malformed_or_unrelated_payload_is_not_a_testers_reply() -> None:
    unrelated = encode_datagram(
        DatagramMessage(key_of("seed"), TransferCall(key_of("seed")))
    )

    for payload in (b"junk", unrelated[:-1], unrelated):
        assert decode_reply(Ack(1, payload)) is None


@pytest.mark.parametrize("first_host", ["192.168.1.30", "192.168.1.31"])
def test_later_address_is_not_announced_by_the_timeout_of_the_first(
    first_host: str,
) -> None:
    node = node_in_office()
    second = Address("192.168.1.31", 7946)
    node.handle(AddressChanged(Address(first_host, 7946)))
    node.advance(MAX_ANNOUNCEMENT_DELAY / 2)

    node.handle(AddressChanged(Address("192.168.1.32", 7946)))
    node.handle(AddressChanged(second))

    assert not node.advance(MAX_ANNOUNCEMENT_DELAY * 0.75).of(AddressChanged)
    assert node.advance(MAX_ANNOUNCEMENT_DELAY).of(AddressChanged) == [
        AddressChanged(second)
    ]


def test_later_test_that_a_serf_agent_answers_does_not_cause_another_join() -> None:
    node = node_in_office()
    node.learn(SEED)
    (request,) = node.advance(1).of(OpenStream)

    assert node.handle(StreamResponseReceived(request.stream, Ack(1))) == []


def test_member_that_has_become_relayed_is_not_asked_for_its_planned_test() -> None:
    node = node_in_office()
    node.learn(SEED)

    node.learn(relayed("seed", "colleague"))

    assert node.advance(1) == []


def test_members_on_new_networks_are_asked_for_tests_without_backoff() -> None:
    node = node_in_office()
    addresses = [Address(f"{number}.1.1.1", 7946) for number in range(11, 17)]
    for address in addresses:
        node.learn(replace(reachable(address.host), address=address))

    requests = node.advance(len(addresses) * FIRST_INTERVAL).of(OpenStream)

    assert [request.to for request in requests] == addresses
