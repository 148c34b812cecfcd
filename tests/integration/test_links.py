"""Links: who gets one, how they end, and how fast they are written and read."""

import hmac
import select
import socket
import struct
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from OpenSSL import SSL

from gossipchat.membership.events import IdentityChecked, PacketRejected
from gossipchat.net import links
from gossipchat.net.config import NetConfig
from gossipchat.net.connections import ClockOffsetMeasured
from gossipchat.net.links import export_session_secret, make_tls_context
from gossipchat.replication import events
from gossipchat.replication.events import DialFailed, Drained, LinkEnded, LinkOpened
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import Batches, Clock, Close, Digest, Frame, Hello
from tests.integration.net import (
    KEY,
    OTHER_KEY,
    V4,
    V6,
    Caller,
    ManualReactor,
    Node,
    Raw,
    encoded,
)

pytestmark = pytest.mark.loopback

MANY = [Digest(number.to_bytes(32)) for number in range(10_000)]
SMALL, ONE_RUN, LARGE = MANY[0], Batches((b"run",)), Batches((bytes(500_000),))
NOBODY = AuthorKey(bytes(32))
NOISE, ENDLESS = b"\0\0\0\1\xc1", b"\xff\xff\xff\xff"


def called(net: ManualReactor, says: bytes = b"") -> tuple[Node, Caller, int]:
    """A node, somebody who has a link to it, and its number."""
    caller = Caller(bob := Node(net), says)
    net.until(lambda: len(caller.frames()) >= 2)  # the proof, and "what time is it?"
    return bob, caller, bob.told(LinkOpened)[0].link


def black_hole(net: ManualReactor) -> Address:
    """Where nothing answers, for the queue of callers is full."""
    listening, address = net.bound(socket.SOCK_STREAM)
    listening.listen(0)
    net.opened.enter_context(socket.create_connection(address))
    select.select([listening], [], [], 30)
    return address


def kernel_says(node: Node, link: int, retransmits: int, unacked: int) -> None:
    """Loopback loses nothing; real cuts are in tests/e2e."""
    info = struct.pack("=2xB21xI", retransmits, unacked)
    lossy: Any = SimpleNamespace(getsockopt=lambda *_: info)
    node.links.open[link]._socket = lossy


# --- who gets one


@pytest.mark.parametrize("keys", [(), (KEY, OTHER_KEY)], ids=["open", "keyed"])
@pytest.mark.parametrize("at", [V4, V6], ids=str)
def test_any_key_of_the_ring_opens_a_link_for_frames_in_order_at_once(
    net: ManualReactor, keys: tuple[bytes, ...], at: Address
) -> None:
    alice, bob = Node(net, *keys, at=at), Node(net, *keys[::-1], at=at)
    said: list[Frame] = [LARGE, *MANY[:3]]
    bob.on[LinkOpened] = lambda opened: bob.links.send(opened.link, said)
    here, there = alice.link_to(bob)
    alice.links.send(here, said[::-1])
    assert alice.told(LinkOpened) == [LinkOpened(here, bob.key, True)]
    assert bob.told(LinkOpened) == [LinkOpened(there, alice.key, False)]
    assert alice.frames(4) == bob.frames(4)[::-1] == said


def test_a_proof_is_what_the_documentation_says_with_the_name_of_now(
    net: ManualReactor,
) -> None:
    """Bound to connection, pair and direction, it can't be passed on or sent back."""
    bob = Node(net, KEY)
    bob.name = name = NodeName("renamed")
    caller = Caller(bob, key=KEY)
    said = (
        export_session_secret(caller.transport.getHandle())
        + bob.key
        + caller.own
        + b"\1"
    )
    mac = hmac.digest(KEY, b"gossipchat link 1\0" + said, "sha256")
    assert net.until(caller.frames)[0] == Hello(2, mac, name)
    assert bob.told(LinkOpened)[0].is_older, "the caller says version 1"


def test_a_link_is_with_who_was_meant_and_holds_the_cluster_key(
    net: ManualReactor,
) -> None:
    alice, bob, carol = Node(net, KEY), Node(net, KEY), Node(net)
    for one, other, meant, why in (
        (alice, Node(net, OTHER_KEY), None, "different cluster key, or none"),
        (alice, carol, None, "different cluster key, or none"),
        (carol, alice, None, "different cluster key, or none"),
        (alice, bob, NOBODY, f"expected member: its key is {bob.key[:8].hex()}"),
        (alice, alice, None, "is this node itself"),
    ):
        one.events.clear()
        one.links.dial(key := meant or other.key, other.address)
        one.links.check_key(key, other.address)
        assert why in one.told(DialFailed)[0].reason
        assert one.told(IdentityChecked) == [IdentityChecked(key, other.address, False)]
        assert one.never_told(LinkOpened) and other.never_told(LinkOpened)
    bob.links.check_key(alice.key, alice.address)
    assert bob.told(IdentityChecked) == [
        IdentityChecked(alice.key, alice.address, True)
    ]
    assert bob.told(LinkOpened)


def test_a_dial_says_what_it_found_instead_of_a_member(net: ManualReactor) -> None:
    alice = Node(net)
    other, there = net.bound(socket.SOCK_STREAM)
    alice.links.dial(NOBODY, there)
    assert "nothing is listening" in alice.told(DialFailed)[0].reason
    other.listen()
    other.settimeout(30)
    for nth, says, waits, why in (
        (2, b"220 mail ESMTP\r\n", 0, "closed the connection during the handshake"),
        (3, b"", 5, "did not complete the handshake within 5 s"),
    ):
        alice.links.dial(NOBODY, there)
        net.advance(0)
        net.opened.enter_context(other.accept()[0]).send(says)
        net.advance(0)
        net.advance(waits)
        assert alice.told(DialFailed, nth)[-1].reason == f"{there} {why}"


def test_an_unanswered_dial_is_begun_anew_twice_and_fails_once(
    net: ManualReactor,
) -> None:
    alice, there = Node(net), black_hole(net)
    attempts = set()
    for _ in range(10):
        alice.links.dial(NOBODY, there)
        net.advance(0.5)
        attempts |= set(net.getWriters())
    assert len(attempts) == 3
    assert alice.events == [DialFailed(NOBODY, f"{there} did not respond within 5 s")]


@pytest.mark.parametrize("retransmits", [0, 1])
def test_a_dial_ends_when_the_old_link_works_both_ways(
    net: ManualReactor, retransmits: int
) -> None:
    bob, caller, link = called(net)
    kernel_says(bob, link, retransmits, 1)
    bob.links.dial(caller.own, black_hole(net))
    caller.say(SMALL)
    bob.frames(1)
    assert bob.never_told(DialFailed) == bool(retransmits)


UNPROVEN = {
    "different cluster key": encoded(Hello(2, bytes(32), NodeName("carol"))),
    "link protocol version 3": encoded(Hello(3, bytes(32), NodeName("carol"))),
    "first frame": encoded(SMALL),
    "4096": (4097).to_bytes(4),
    "frame": NOISE,
    "rejected the link": encoded(Close("full")),
    "did not complete the handshake": b"",
}


@pytest.mark.parametrize("why", UNPROVEN)
def test_a_caller_without_proof_gets_nothing(net: ManualReactor, why: str) -> None:
    caller = Caller(bob := Node(net, KEY), UNPROVEN[why], key=None)
    caller.until_lost(step=0 if UNPROVEN[why] else 1)
    assert caller.frames() in ([], [Close("key")])
    assert why in bob.told(PacketRejected)[0].reason
    assert len(bob.events) == bob.counters["links.refused"] == 1


@pytest.mark.parametrize("flaw", ["no certificate", "no Ed25519", "TLS 1.2", "twin"])
def test_only_identities_over_tls_1_3_are_let_in(net: ManualReactor, flaw: str) -> None:
    bob = Node(net)
    tls: Any = SSL.Context(SSL.TLS_METHOD)
    if flaw == "TLS 1.2":
        tls = make_tls_context(Node(net).identity)
        tls.set_min_proto_version(SSL.TLS1_2_VERSION)
        tls.set_max_proto_version(SSL.TLS1_2_VERSION)
    elif flaw == "twin":
        tls = make_tls_context(bob.identity)
    elif flaw == "no Ed25519":
        key = ec.generate_private_key(ec.SECP256R1())
        name, now = x509.Name([]), datetime.now(UTC)
        unsigned = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now)
        tls.use_certificate(unsigned.sign(key, SHA256()))
        tls.use_privatekey(key)
    Caller(bob, key=None, tls=tls).until_lost()
    assert bob.never_told(LinkOpened)


def test_an_endless_handshake_is_cut(net: ManualReactor) -> None:
    bob = Node(net, max_handshake_bytes=1_000)
    Raw(bob, b"\x16\x03\x01\x40\x00" + bytes(2_000)).until_lost()


# --- how they end


def test_only_the_other_side_is_told_why_a_link_ends(net: ManualReactor) -> None:
    alice, bob = Node(net), Node(net)
    here, there = alice.link_to(bob)
    alice.links.send(here, [LARGE])
    alice.links.end(here, "spare")
    assert not alice.links.send(here, [SMALL])
    assert bob.told(LinkEnded) == [LinkEnded(there, "spare")]
    assert bob.frames(0) == [LARGE]
    assert alice.never_told(LinkEnded, Drained)


@pytest.mark.parametrize(
    ("last", "reason"),
    [(b"\0", None), (NOISE, "error"), (ENDLESS, "error"), (encoded(Close("x")), "x")],
)
def test_the_end_of_a_link_is_told_after_all_that_came_before_it(
    net: ManualReactor, last: bytes, reason: str | None
) -> None:
    bob, caller, link = called(net)
    caller.transport.write(encoded(*MANY[:300]) + last)
    if reason is None:
        caller.transport.loseConnection()
    else:
        caller.say(SMALL)
    caller.until_lost()
    assert bob.told(LinkEnded) == bob.events[-1:] == [LinkEnded(link, reason)]
    assert bob.frames(0) == MANY[:300]
    errors = caller.frames().count(Close("error"))
    assert errors == bob.counters["frames.dropped"] == (reason == "error")


def test_a_removed_key_ends_the_links_that_it_proved(net: ManualReactor) -> None:
    alice, bob = Node(net, KEY, OTHER_KEY), Node(net, OTHER_KEY, KEY)
    here, there = alice.link_to(bob)
    Node(net, OTHER_KEY).link_to(bob)
    assert bob.keyring is not None
    bob.keyring.remove(KEY)
    bob.links.keys_changed()
    assert bob.told(LinkEnded, 0) == []  # not from inside the call
    assert alice.told(LinkEnded) == [LinkEnded(here, "key")]
    assert bob.told(LinkEnded) == [LinkEnded(there, "key")]


@pytest.mark.parametrize(("reason", "grace"), [("replaced", 0), ("spare", 1)])
def test_a_link_to_a_sleeping_peer_ends_in_time(
    net: ManualReactor, reason: str, grace: float
) -> None:
    bob, caller, link = called(net)
    caller.transport.pauseProducing()
    bob.links.send(link, [LARGE] * 20)
    bob.links.end(link, reason)
    net.advance(grace)
    bob.end()


def test_a_link_that_repeats_itself_in_vain_is_told_of_at_each_check(
    net: ManualReactor,
) -> None:
    """One lost packet happens; and once all is acknowledged nobody looks any more."""
    bob, _, link = called(net)
    bob.links.send(link, [SMALL])
    for *info, told in ((1, 3, 0), (2, 3, 1), (2, 3, 2), (0, 0, 2), (9, 9, 2)):
        kernel_says(bob, link, *info)
        net.advance(links.DELIVERY_CHECK_INTERVAL)
        assert bob.told(events.LinkSilent, 0) == [events.LinkSilent(link)] * told


def test_a_dead_peer_is_noticed_by_the_kernel(net: ManualReactor) -> None:
    """Settings that are more than the kernel counts mean the most that it does."""
    bob = Node(net)
    _, link = Node(net, dead_peer_timeout=1e9, receive_buffer_bytes=2**32).link_to(bob)
    option = bob.links.open[link]._socket.getsockopt
    assert option(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 10_000
    assert option(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 0
    assert option(socket.IPPROTO_TCP, socket.TCP_NODELAY) == 1


# --- how fast


def test_writes_leave_at_once_but_apart_and_as_they_are_taken(
    net: ManualReactor,
) -> None:
    bob, caller, link = called(net)
    assert [bob.links.send(link, [SMALL]) for _ in range(3)] == [True, False, False]
    assert net.getWriters() == [] and bob.never_told(Drained)
    net.advance(links.WRITE_INTERVAL)
    assert not bob.links.send(link, [Batches((bytes(links.LARGE_WRITE_BYTES),))])
    assert bob.told(Drained, 0) == [Drained(link)]
    assert bob.told(Drained, 2), "after a large one no time need pass"
    caller.transport.pauseProducing()
    assert not bob.links.send(link, [LARGE] * 20)
    net.advance(1)
    assert len(bob.told(Drained)) == 2
    caller.transport.resumeProducing()
    assert bob.told(Drained, 3) == [Drained(link)] * 3


def test_a_flood_waits_in_the_kernel_and_takes_turns_with_other_links(
    net: ManualReactor,
) -> None:
    bob, calm, _ = called(net)
    Caller(bob, encoded(*MANY))
    bob.frames(500)
    loud = bob.links.open[bob.told(LinkOpened, 2)[1].link]
    assert len(loud.unread) < 2 * 65_536
    calm.say(ONE_RUN)
    came = bob.frames(len(MANY) + 1)
    assert came[-1] != came.pop(came.index(ONE_RUN))
    assert came == MANY
    assert max(bob.turns) == links.MAX_COST_PER_TURN


@pytest.mark.parametrize("runs", [1, links.MAX_COST_PER_TURN])
def test_a_frame_with_much_to_check_takes_a_turn(net: ManualReactor, runs: int) -> None:
    run = b"run" if runs > 1 else bytes(links.MAX_COST_PER_TURN * links.BYTES_PER_COST)
    bob, _, _ = called(net, encoded(Batches((run,) * runs)) * 5)
    assert bob.frames(5) and bob.turns == [1] * 5


@pytest.mark.parametrize(
    ("said", "every"),
    [
        pytest.param([ONE_RUN, SMALL, SMALL], 1.1 / links.BUSY_RATE, id="calm talk"),
        pytest.param([ONE_RUN] * links.MAX_COST_PER_TURN, 0, id="history"),
        pytest.param([SMALL], -7200, id="a clock that goes back"),
    ],
)
def test_reading_never_pauses_for(
    net: ManualReactor, said: list[Frame], every: float
) -> None:
    bob, caller, _ = called(net)
    for times in range(1, 150):
        caller.say(*said)
        bob.frames(times * len(said))
        net.advance(every)


def test_while_much_is_said_all_links_pause_and_new_ones_too(
    net: ManualReactor,
) -> None:
    bob, caller, _ = called(net)
    for times in range(int(links.BUSY_RATE) + 1):
        caller.say(ONE_RUN)
        bob.frames(times + 1)
    late = Caller(bob)
    bob.told(LinkOpened, 2)
    bob.events.clear()
    for each in (caller, late):
        each.say(SMALL)
    assert bob.never_told(events.FrameReceived)
    net.until(lambda: len(bob.events) == 2, step=links.READ_PAUSE)


# --- clocks


def test_the_two_sides_take_turns_to_read_each_others_clock(net: ManualReactor) -> None:
    alice, bob = Node(net), Node(net)
    bob.ahead = 3600
    alice.link_to(bob)
    for hers, his in ((1, 1), (1, 2), (2, 2), (2, 3)):
        assert (
            alice.told(ClockOffsetMeasured, hers)
            == [ClockOffsetMeasured(bob.key, 3600)] * hers
        )
        assert (
            bob.told(ClockOffsetMeasured, his)
            == [ClockOffsetMeasured(alice.key, -3600)] * his
        )
        net.advance(NetConfig.clock_interval / 2)
    assert alice.never_told(events.FrameReceived)


@pytest.mark.parametrize(
    ("took", "set_by", "read"), [(1, 0, [4.5]), (2.1, 0, []), (0, 60, [])]
)
def test_one_answer_counts_unless_it_took_long_or_our_clock_was_set(
    net: ManualReactor, took: float, set_by: float, read: list[float]
) -> None:
    bob, caller, _ = called(net)
    question = caller.frames()[1]
    net.advance(took)
    bob.ahead = set_by
    answer = Clock(question.request_id, question.wall_ms + 5000, is_response=True)
    caller.say(Clock(77, 0, is_response=True), answer, answer, SMALL)
    bob.frames(1)
    assert [each.offset for each in bob.told(ClockOffsetMeasured, 0)] == read


def test_who_asks_for_the_time_on_and_on_is_answered_once_a_second(
    net: ManualReactor,
) -> None:
    bob, caller, _ = called(net)
    for asked in range(9):
        caller.say(Clock(asked, 0), SMALL)
        bob.frames(asked + 1)
        net.advance(0.25)
    net.until(lambda: caller.frames()[-1].request_id == 8)
    assert [each.request_id for each in caller.frames()[2:]] == [0, 4, 8]
