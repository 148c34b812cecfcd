"""The port, packets and streams, and the limits on callers."""

import errno
import gc
import os
import select
import socket
import sys
import tracemalloc
from typing import Any

import pytest

from gossipchat.errors import UsageError
from gossipchat.membership import events
from gossipchat.membership.events import PacketReceived, PacketRejected, StreamReceived
from gossipchat.net.connections import MAX_REPORTS_PER_SECOND, TcpConnection
from gossipchat.net.transport import listen_error
from gossipchat.replication.events import LinkEnded
from gossipchat.types import Address, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.memberlist import Ack, Err, Message, Nack, Ping, PushPull, encode
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.integration.net import KEY, OTHER_KEY, V4, V6, ManualReactor, Node, Raw

pytestmark = pytest.mark.loopback

MEMBER, FAR = "203.0.113.1", "203.0.113.2"
PING = Ping(7, NodeName("bob"))


def push_pull(members: int) -> PushPull:
    alike = Address("192.0.2.1", 1), bytes(90), 1, memberlist.State.ALIVE
    names = [NodeName(f"m{number}") for number in range(members)]
    nodes = [memberlist.NodeState(name, *alike, memberlist.OUR_VSN) for name in names]
    return PushPull(True, tuple(nodes))


def ask(one: Node, other: Node, question: Message, answer: Message | None) -> Any:
    """What *one* gets when *other* gives that *answer*."""
    if answer is not None:
        other.on[StreamReceived] = lambda asked: asked.stream.respond(answer)
    got: list[object] = []
    one.on[events.StreamResponseReceived] = lambda told: got.append(told.message)
    one.on[events.StreamFailed] = lambda told: got.append(told.reason)
    one.open_stream(events.OpenStream(1, other.address, question, 10))
    return one.net.until(lambda: got)[0]


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_that_is_taken_for_tcp_or_udp_is_told(
    net: ManualReactor, kind: int
) -> None:
    _, address = net.bound(kind)
    with pytest.raises(
        UsageError, match=f"port {address.port} on 127.0.0.1 is already in use"
    ):
        Node(net, at=address)


def test_each_other_reason_not_to_listen_has_its_remedy() -> None:
    for code, text in (
        (errno.EACCES, "choose a port above 1023"),
        (errno.EADDRNOTAVAIL, "a local address, or 0.0.0.0 for all interfaces,"),
        (errno.EMFILE, "192.0.2.1:80: Too many open files; choose another address"),
    ):
        told = listen_error(Address("192.0.2.1", 80), OSError(code, os.strerror(code)))
        assert f"{text} with --listen HOST:PORT" in str(told)


@pytest.mark.parametrize("keys", [(), (KEY, OTHER_KEY)], ids=["open", "keyed"])
@pytest.mark.parametrize(("label", "at"), [(b"", V4), (b"prod", V6)])
def test_one_port_takes_packets_and_streams_small_and_large(
    net: ManualReactor, keys: tuple[bytes, ...], label: bytes, at: Address
) -> None:
    alice, bob = (Node(net, *keys, label=label, at=at) for _ in range(2))
    alice.send_packet(bob.address, [encode(PING), encode(Ack(9))], crc=True)
    assert bob.told(PacketReceived) == [PacketReceived(alice.address, (PING, Ack(9)))]
    few, many = push_pull(3), push_pull(2_000)
    for question, answer in ((PING, Ack(7)), (few, many), (many, few)):
        assert ask(alice, bob, question, answer) == answer
        assert bob.told(StreamReceived)[-1].message == question


@pytest.mark.parametrize("at", [V4, V6], ids=str)
def test_a_port_on_all_addresses_speaks_ipv4_and_ipv6(
    net: ManualReactor, at: Address
) -> None:
    alice, bob = Node(net, at=at), Node(net, at=Address("::", 0))
    bob.address = Address(at.host, bob.address.port)
    for one, other in ((alice, bob), (bob, alice)):
        one.send_packet(other.address, [encode(PING)])
        assert other.told(PacketReceived)[0].source == one.address
        assert ask(one, other, PING, Ack(7)) == Ack(7)


def test_a_stop_says_goodbye_on_links_cuts_the_rest_and_tells_nothing(
    net: ManualReactor,
) -> None:
    alice, bob, silent = Node(net), Node(net), net.silent()
    _, there = alice.link_to(bob)
    alice.links.dial(Node(net).key, silent)
    alice.open_stream(ping := events.OpenStream(1, silent, PING, 10))
    callers = [Raw(alice, says) for says in (b"", b"\x16", b"\x06")]
    alice.links.dial(bob.key, bob.address)  # not even connected
    alice.open_stream(events.OpenStream(2, silent, push_pull(600), 10))  # nor encoded
    bob.send_packet(alice.address, [encode(PING)])
    alice.events.clear()
    alice.end()
    Node(net, at=alice.address)
    alice.open_stream(ping)
    alice.drain_udp()
    alice.send_packet(bob.address, [encode(PING)])
    net.until(lambda: all(caller.lost for caller in callers))
    assert bob.told(LinkEnded) == [LinkEnded(there, "leaving")]
    assert (alice.events, alice.counters["packets.send_failed"]) == ([], 1)


def test_a_reactor_that_ends_first_frees_the_port(net: ManualReactor) -> None:
    address = Node(net).address
    net.disconnectAll()
    Node(net, at=address)


# --- packets


def test_of_a_flood_of_nonsense_a_little_is_told_and_all_is_counted(
    net: ManualReactor,
) -> None:
    bob = Node(net, KEY)
    other, _ = net.bound(socket.SOCK_DGRAM)
    for noise in (b"", bytes(60_000), *[bytes(40)] * 68):
        other.sendto(noise, bob.address)
    net.until(lambda: bob.counters["packets.dropped"] == 70)
    assert len(bob.events) == MAX_REPORTS_PER_SECOND
    net.advance(1)
    Node(net, OTHER_KEY).send_packet(bob.address, [encode(PING)])
    assert bob.told(PacketRejected, MAX_REPORTS_PER_SECOND + 1)[-1].unknown_key


def test_a_packet_that_breaks_its_reader_does_not_end_the_reading(
    net: ManualReactor,
) -> None:
    alice, bob = Node(net), Node(net)
    del bob.packets
    for times in (1, 2):
        alice.send_packet(bob.address, [encode(PING)])
        assert "unexpected error" in bob.told(PacketRejected, times)[-1].reason


def test_a_turn_reads_for_a_few_milliseconds_and_a_drain_all(
    net: ManualReactor,
) -> None:
    alice, bob = Node(net), Node(net)
    bob.on[PacketReceived] = lambda _: setattr(net, "now", net.now + 0.001)
    for seq_no in range(150):
        alice.send_packet(bob.address, [encode(Ack(seq_no))])
    alice.send_packet(alice.address, [encode(PING)])
    select.select([alice._udp], [], [], 30)  # then all have arrived
    assert len(bob.told(PacketReceived)) < 10
    bob.drain_udp()
    assert len(bob.events) == 150


# --- streams


def test_a_refused_stream_is_told_from_a_silent_one(net: ManualReactor) -> None:
    """Only one of them is evidence that the process is gone."""
    alice, (_, free) = Node(net), net.bound(socket.SOCK_STREAM)
    for to in net.silent(), free:
        alice.open_stream(events.OpenStream(1, to, PING, 3))
    alice.told(events.StreamFailed)
    net.advance(3)
    refused, late = alice.told(events.StreamFailed, 2)
    assert refused.refused and not late.refused
    assert refused.reason == f"{free} refused the connection: nothing is listening"
    assert late.reason.endswith("within 3 s")


def test_a_stream_that_fails_says_why(net: ManualReactor) -> None:
    alice, bob = Node(net), Node(net)
    keyed, labelled = Node(net, KEY), Node(net, label=b"prod")
    for other, question, answer, why in (
        (bob, PING, None, "without responding"),
        (bob, PING, Err("too many"), "rejected the request: too many"),
        (bob, Nack(1), None, "Nack"),
        (keyed, PING, Ack(7), "the peer has a cluster key"),
        (labelled, PING, Ack(7), "uses the same label"),
    ):
        assert why in ask(alice, other, question, answer)
    for other in (keyed, labelled):
        assert len(other.told(PacketRejected)) == other.counters["streams.dropped"] == 1


@pytest.mark.parametrize("says", [b"\x06\xc1", b"GET / HTTP/1.1\r\n\r\n"])
def test_nonsense_by_stream_is_answered_by_an_err(
    net: ManualReactor, says: bytes
) -> None:
    caller, reader = Raw(Node(net), says), StreamReader(is_response=True)
    caller.until_lost()
    assert reader.feed(caller.received)
    assert isinstance(reader.finish(), Err)


# --- callers


@pytest.mark.parametrize(
    ("says", "why"),
    [(b"", "no data received within 5 s"), (b"\x06\x83", "incomplete after")],
)
def test_a_caller_that_falls_silent_is_cut(
    net: ManualReactor, says: bytes, why: str
) -> None:
    bob = Node(net, first_byte_timeout=1e9 if says else 5)
    Raw(bob, says).until_lost(step=1)
    assert why in bob.told(PacketRejected)[0].reason


@pytest.mark.parametrize(
    ("says", "kind"),
    [(b"", "connections"), (b"\x06", "connections"), (b"\x16", "links")],
)
def test_unproven_callers_keep_no_member_out(
    net: ManualReactor, says: bytes, kind: str
) -> None:
    limit: dict[str, Any] = {f"max_unauthenticated_{kind}": 4}
    alice, bob = Node(net), Node(net, **limit)
    alice.link_to(bob)
    callers = [Raw(bob, says) for _ in range(12)]
    net.until(lambda: sum(caller.lost for caller in callers) == 8)
    assert bob.counters[f"{kind}.evicted"] == 8
    assert ask(alice, bob, PING, Ack(7)) == Ack(7)
    Node(net).link_to(bob)
    assert alice.never_told(LinkEnded)


def test_when_streams_fill_the_memory_the_largest_goes(net: ManualReactor) -> None:
    bob = Node(net, max_stream_buffer_bytes=100_000)
    claims_much = b"\x08\x81\xaaUserMsgLen\xce\x00\x01\x00\x00"
    small = Raw(bob, claims_much + bytes(10_000))
    large = [Raw(bob, claims_much + bytes(40_000)) for _ in range(3)]
    net.until(lambda: any(caller.lost for caller in large))
    assert ask(Node(net), bob, PING, Ack(7)) == Ack(7)
    assert not small.lost
    assert bob.counters["streams.evicted"] == 1


def test_a_stream_that_no_key_opens_is_let_go_of_at_once(net: ManualReactor) -> None:
    """The garbage collector counts objects, not bytes, and would come much too late."""
    bob, size = Node(net, KEY), 1_000_000
    says = b"\x0a" + size.to_bytes(4) + b"\1" * size
    net.opened.callback(gc.enable)
    net.opened.callback(tracemalloc.stop)
    gc.disable()
    tracemalloc.start()
    for _ in range(20):
        Raw(bob, says).until_lost()
    assert bob.counters["streams.dropped"] == 20
    assert tracemalloc.get_traced_memory()[0] < 10 * size


def test_answers_for_callers_who_have_gone_do_not_pile_up(net: ManualReactor) -> None:
    """A question of a few bytes may be answered with all members."""
    bob, answer = Node(net), push_pull(600)
    bob.large_message_lock.acquire()  # the thread has much to do
    bob.on[StreamReceived] = lambda one: one.stream.respond(answer)
    before = sys.getrefcount(answer)
    caller = Raw(bob, encode_stream(push_pull(1), None, b"", is_response=False))
    net.until(lambda: sys.getrefcount(answer) > before)
    caller.hang_up()
    net.until(lambda: not bob.connections)
    after = sys.getrefcount(answer)
    assert after == before


def survivors(net: ManualReactor, *hosts: str) -> list[int]:
    """Which of the callers from *hosts* are left in 16 places."""
    bob = Node(net, max_unauthenticated_connections=16)
    bob.record_member_address(Address(MEMBER, 7946))
    for number, host in enumerate(hosts):
        caller = TcpConnection(bob, Address(host, number))
        caller.outcome.addErrback(lambda _: None)
        bob.connection_quota.acquire(caller)
    return [caller.address.port for caller in bob.connections]


@pytest.mark.parametrize("site", ["198.51.100.7", "2001:db8:0:7::{:x}"])
def test_a_flood_takes_its_own_places_only(net: ManualReactor, site: str) -> None:
    """Who comes from afar has long to wait for its proof; an IPv6 network is one."""
    assert survivors(net, FAR, *map(site.format, range(999))) == [0, *range(985, 1000)]


def test_a_flood_from_everywhere_leaves_room_for_members(net: ManualReactor) -> None:
    """Though one may have several connections, and each stranger has one."""
    flood = (f"198.51.{number >> 8}.{number & 255}" for number in range(998))
    assert survivors(net, MEMBER, MEMBER, *flood) == [0, 1, *range(986, 1000)]
