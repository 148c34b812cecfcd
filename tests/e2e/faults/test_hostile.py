"""No bytes from the network stop a node, slow it down, or fill its memory."""

import contextlib
import itertools
import socket
import time
from functools import partial
from random import Random

import pytest

from gossipchat.errors import DecodeError
from gossipchat.types import Address, NodeName
from gossipchat.wire.keyring import KeyRing, format_key
from gossipchat.wire.memberlist import Ack, Ping
from tests.e2e.faults.crowd import Crowd, meanwhile, outsiders
from tests.e2e.faults.hostile import datagrams, streams
from tests.e2e.harness import Lab, NodeProcess
from tests.interop.fake_member import FakeMember

pytestmark = pytest.mark.processes

KEY = bytes(range(32))


def answer_time(stranger: FakeMember, node: NodeProcess, number: int) -> float:
    """Of a ping, in seconds; it is repeated, for it may fall out of a full buffer."""
    began = time.monotonic()
    while time.monotonic() - began < 10:
        stranger.send_packet(node.address, Ping(number, NodeName(node.name)))
        with contextlib.suppress(DecodeError):
            if number in (m.seq_no for _, m in stranger.receive(0.1) if type(m) is Ack):
                return time.monotonic() - began
    raise AssertionError("the node doesn't answer a ping")


def torment(lab: Lab, seed: int, bursts: int, key: bytes | None = None) -> float:
    """Each burst has 250 datagrams, 25 streams and a ping; the node's growth in MB."""
    if key:
        lab.install_key(format_key(key), "anna")
    node, answers, sizes = lab.start("anna"), [], []
    aim = Random(seed), NodeName("anna"), Address(*node.socket_address)
    with FakeMember(KeyRing([key]) if key else None) as stranger:
        for burst in range(bursts):
            for datagram in itertools.islice(datagrams(*aim), 250):
                stranger.send_packet(node.address, datagram)
            for stream in itertools.islice(streams(*aim), 25):
                connection = socket.create_connection(node.socket_address, timeout=20)
                with connection, contextlib.suppress(ConnectionError):  # it may hang up
                    connection.sendall(stream)
            answers.append(answer_time(stranger, node, 1_000_000 + burst))
            sizes.append(node.memory() / 1e6)
    growth = sizes[-1] - sizes[4]  # it has warmed up by then
    lab.record_timing("slowest answer to a ping", max(answers))
    lab.record_timing("megabytes that it grew by", growth)
    node.say("still here")
    assert node.texts() == ["still here"]
    assert node.stop() == 0
    return growth


@pytest.mark.parametrize("key", [None, KEY], ids=["open", "with-a-key"])
def test_a_node_withstands_20000_datagrams_and_2000_streams(
    lab: Lab, key: bytes | None
) -> None:
    assert torment(lab, seed=1, bursts=80, key=key) < 10


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 6))
def test_a_node_withstands_many_more(lab: Lab, seed: int) -> None:
    """Growth levels off; two hundred members were made up by then, and are kept."""
    assert torment(lab, seed, bursts=800) < 25


def test_many_silent_connections_keep_nobody_out(lab: Lab) -> None:
    """However many sit there saying nothing, a newcomer joins."""
    anna = lab.start("anna")
    silent = [
        socket.create_connection(anna.socket_address, timeout=40) for _ in range(200)
    ]
    ben = lab.start("ben", seeds=[anna])
    lab.wait_for_all_alive([anna, ben])
    for connection in silent:
        connection.close()


@pytest.mark.minute
def test_a_crowd_of_made_up_members_parts_nobody(lab: Lab) -> None:
    """
    3,000 of them, who then fall silent, 20 links that claim all they can, and outsiders
    who open 1,500 connections a second: the others see each other alive, talk, and stay
    below 150 MB.
    """
    names = ("anna", "ben", "clara")
    lab.install_key(format_key(KEY), *names)
    honest = lab.cluster(*names)
    seen = [node.follow_members() for node in honest]
    with Crowd(KEY, 3000) as crowd, contextlib.ExitStack() as attack:
        attack.enter_context(meanwhile(partial(outsiders, honest, 1500)))
        with meanwhile(crowd.answer):
            for node in honest:
                crowd.join(node)
            # in any state: who answers one ping late is suspected, and never refutes
            lab.wait_for_each(honest, lambda one: len(one.members()) > 3000, "met", 100)
            links = (
                socket.create_connection(honest[0].socket_address) for _ in range(20)
            )
            let_in = map(crowd.link, map(attack.enter_context, links), range(20))
            lab.record_timing("links of made-up members", sum(let_in))
        # A hundred must be missed; probes alone find about one a second.
        lab.wait_for_each(honest, lambda n: len(n.names("alive")) < 2900, "missed", 300)
        for node in honest:
            node.say(f"{node.name} is here")
        lab.wait_for_texts(honest, *(f"{name} is here" for name in names))
    for follower in seen:
        assert not set(follower.names("dead")) & set(names)
    most = max(node.memory() for node in honest)
    lab.record_timing("megabytes of the largest", most / 1e6)
    assert most < 150_000_000
