"""Members that listen only on loopback, in clusters on one host and on several."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.membership.events import (
    JoinClusterRequest,
    Member,
    OpenStream,
    PacketReceived,
    PersistCounter,
    RespondOnStream,
    Status,
    StreamReceived,
)
from gossipchat.cluster.replication.events import Dial
from gossipchat.cluster.routing.directory import site_of
from gossipchat.cluster.routing.loopback import MOVE_PERIOD
from gossipchat.cluster.routing.reachability import (
    RELAYED_COUNTER,
    REQUEST_MARKER,
    decode_reply,
)
from gossipchat.cluster.routing.state import ThisHost
from gossipchat.cluster.wire.memberlist import NO_NAME, Ping
from tests.unit.cluster.routing.builders import (
    LAN_ADDRESS,
    RoutingHarness,
    key_of,
    reachable,
    relayed,
    serf_agent,
)

OWN_ADDRESS = Address("127.0.0.1", 7951)
OTHER_PORT = Address("127.0.0.1", 7952)
LOCAL_SEED = Address("127.0.0.1", 7946)

HOST = ThisHost(
    site=site_of("here"), has_address=lambda ip: ip in ("127.0.0.1", LAN_ADDRESS.host)
)

DAEMON = replace(reachable("daemon"), address=LAN_ADDRESS)
ON_LOOPBACK = replace(reachable("worker"), address=OTHER_PORT)
NEIGHBOR = relayed("neighbor", "daemon", lan=OTHER_PORT, router="here")
STRANGER = relayed("stranger", "daemon", lan=OTHER_PORT, router="there")


def worker(counters: dict[str, int] | None = None) -> RoutingHarness:
    host = replace(HOST, is_loopback_only=True)
    return RoutingHarness(counters=counters, address=OWN_ADDRESS, host=host)


@pytest.mark.parametrize(
    ("other", "is_relayed"),
    [
        (ON_LOOPBACK, False),
        (NEIGHBOR, False),
        (relayed("behind-our-nat", lan=Address(LAN_ADDRESS.host, 7947)), False),
        (reachable("remote", Status.LEFT), False),
        (reachable("remote"), True),
        (serf_agent("agent"), True),
        (STRANGER, True),
        (relayed("laptop", lan=Address("192.168.1.11", 7946)), True),
    ],
)
def test_worker_uses_relays_only_if_a_member_is_on_another_host(
    other: Member, *, is_relayed: bool
) -> None:
    node = worker()

    node.learn(DAEMON, other)

    assert node.routing.is_relayed == is_relayed


def test_worker_keeps_its_address_until_there_is_a_possible_relay() -> None:
    node = worker()
    node.learn(ON_LOOPBACK, serf_agent("agent"))
    assert node.routing.is_confined
    assert node.routing.address == OWN_ADDRESS

    node.learn(DAEMON)

    assert node.advance(1).dials() == ["daemon"]


@pytest.mark.parametrize("spans_hosts", [False, True])
def test_seed_says_whether_loopback_will_do_without_dialing_it(
    *, spans_hosts: bool
) -> None:
    seed = RoutingHarness(host=HOST)
    seed.learn(STRANGER if spans_hosts else NEIGHBOR)
    request = Ping(1, NO_NAME, source=OWN_ADDRESS, source_node=REQUEST_MARKER)

    output = seed.handle(StreamReceived(1, OTHER_PORT, request))

    (response,) = output.of(RespondOnStream)
    reply = decode_reply(response.message)
    assert reply is not None
    assert reply.is_connecting != spans_hosts
    assert not output.of(OpenStream)


@pytest.mark.parametrize("will_do", [False, True])
def test_worker_follows_its_seeds_answer_and_not_its_last_run(*, will_do: bool) -> None:
    node = worker({RELAYED_COUNTER: 1})
    (request,) = node.handle(JoinClusterRequest(LOCAL_SEED)).of(OpenStream)

    output = node.answer_test(request, "daemon", connects=False, is_busy=not will_do)

    assert node.routing.is_relayed != will_do
    assert bool(output.of(JoinClusterRequest)) == will_do
    assert PersistCounter(RELAYED_COUNTER, 1) not in output


def test_worker_never_asks_another_host_to_dial_loopback() -> None:
    node = worker()
    remote = reachable("remote")

    (request,) = node.handle(JoinClusterRequest(remote.address)).of(OpenStream)
    node.answer_test(request, "remote", connects=False, is_busy=True)
    node.learn(remote)
    node.link("remote")

    assert isinstance(request.message, Ping)
    assert request.message.source is None
    assert not node.advance(600).of(OpenStream)


def test_worker_dials_only_its_own_hosts_loopback_even_without_a_relay() -> None:
    node = worker()

    node.learn(DAEMON, STRANGER, NEIGHBOR)

    assert set(node.advance(1).dials()) == {"daemon", "neighbor"}
    assert OTHER_PORT not in node.hops(node.send(STRANGER))


def test_new_loopback_address_is_left_alone_while_its_member_may_move() -> None:
    node = RoutingHarness(host=HOST)
    node.handle(PacketReceived(reachable("remote").address, ()))  # This ends its quiet.
    node.learn(reachable("remote"), ON_LOOPBACK)
    ping = OpenStream(1, OTHER_PORT, Ping(1, NodeName("worker")), timeout=1)

    def contacts() -> list[bool]:
        return [
            OTHER_PORT in node.hops(node.send(ON_LOOPBACK)),
            ping in node.handle(ping),
            bool(node.handle(Dial(key_of("worker"), OTHER_PORT)).dials()),
        ]

    assert not any(contacts())
    node.advance(MOVE_PERIOD)
    assert all(contacts())


def test_packet_from_a_new_loopback_address_shows_that_it_is_on_this_host() -> None:
    node = RoutingHarness(host=HOST)
    node.learn(reachable("remote"), ON_LOOPBACK)

    node.handle(PacketReceived(OTHER_PORT, ()))

    assert node.hops(node.send(ON_LOOPBACK)) == [OTHER_PORT]


def test_interfaces_are_not_consulted_when_a_remote_member_only_changes_status() -> (
    None
):
    asked = []

    def has_address(ip: str) -> bool:
        asked.append(ip)
        return False

    node = RoutingHarness(host=replace(HOST, has_address=has_address))
    node.learn(reachable("remote"))
    asked.clear()

    for status in (Status.SUSPECT, Status.DEAD, Status.ALIVE):
        node.learn(reachable("remote", status))

    assert not asked
    assert node.routing.state.remote_members == {"remote"}
    node.learn(reachable("remote", Status.LEFT))
    assert not node.routing.state.remote_members
