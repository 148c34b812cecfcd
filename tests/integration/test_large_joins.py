"""Tests that a member has joined only when it lists the whole cluster."""

import socket
import sys
import threading

import pytest

from gossipchat import Cluster, WaitTimeoutError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.joining import MEMBER_LIST_WAIT
from gossipchat.cluster.wire.memberlist import OUR_VSN, Alive, encode
from testbed.lab.stand_ins import StandIns
from testbed.lab.waiting import wait_until

PATIENCE = 120

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(sys.platform != "linux", reason="the stand-ins need Linux"),
]


def test_member_with_two_seeds_lists_thousands_when_it_has_joined() -> None:
    """The second list does not fit into the queue while the first is being merged."""
    with StandIns(6000, is_signed=True) as crowd:
        seeds = [str(crowd.seed), str(Address("127.1.0.3", crowd.seed.port))]
        with Cluster(seeds=seeds) as cluster:
            cluster.joined(PATIENCE)

            assert len(cluster.members()) == 6001


def test_gossip_that_overtakes_a_slow_seeds_list_does_not_complete_the_join() -> None:
    may_answer = threading.Event()
    crowd = StandIns(50)
    crowd.on_push_pull = lambda: may_answer.wait(PATIENCE)
    patient = {"membership": {"tcp_timeout": PATIENCE}}
    alive = Alive(1, NodeName("web-0"), crowd.seed, b"", OUR_VSN)
    with crowd, Cluster(seeds=[str(crowd.seed)], overrides=patient) as cluster:
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(encode(alive), cluster.address)
            # The member ignores a datagram whose socket is closed, and so has no user.
            wait_until(lambda: len(cluster.members()) == 2, "the gossip", PATIENCE)

        with pytest.raises(WaitTimeoutError, match="member list"):
            cluster.joined(2 * MEMBER_LIST_WAIT)
        may_answer.set()
        cluster.joined(PATIENCE)

        assert len(cluster.members()) == 51
