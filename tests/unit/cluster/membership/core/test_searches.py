"""Test the search for a helper that starts when a member is reported as silent."""

from collections.abc import Sequence

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.core import detours
from gossipchat.cluster.membership.events import MemberSilent, Status
from gossipchat.cluster.wire.memberlist import Ack, IndirectPing, Ping
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, Harness

CONFIG = b.quiet_config(probe_interval=900.0)
"""Probes are so rare that they do not interfere."""


def node_among(names: Sequence[str]) -> Harness:
    node = Harness(CONFIG, auto_ack=True).start().add_nodes(*names)
    node.advance(5)
    node.effects.clear()
    return node


def report(node: Harness, *names: str, seconds: float = 1.0) -> None:
    for name in names:
        node.handle(MemberSilent(key=b.key_of(name), seconds=seconds))


def test_member_that_acks_costs_one_ping_however_often_it_is_reported() -> None:
    node = node_among([BOB, "ann"])

    for _ in range(4):
        report(node, BOB)
        node.advance(1)

    assert [type(message) for _, message in node.effects.all_sent()] == [Ping]


def test_silence_shorter_than_a_round_trip_costs_nothing() -> None:
    node = node_among([BOB, "ann"])

    report(node, BOB, seconds=0.01)

    assert not node.effects


def test_search_asks_every_member_and_remembers_the_one_that_helps() -> None:
    node = node_among([BOB, *b.numbered_names(20)])
    node.unresponsive = {b.address_of(BOB)}

    report(node, BOB)
    node.advance_until_sent(IndirectPing)
    assert len(node.effects.sent(IndirectPing)) == 20
    (request,) = node.effects.sent(IndirectPing, to="n19")
    node.receive(Ack(request.seq_no), source=b.address_of("n19"))

    member = node.membership.view.named(NodeName(BOB))
    assert member is not None
    assert member.helper is node.membership.view.named(NodeName("n19"))


def test_failed_searches_accuse_nobody_and_few_of_them_ask_every_member() -> None:
    names = b.numbered_names(30)
    node = node_among(names)
    node.unresponsive = set(map(b.address_of, names))

    report(node, *names)
    node.advance(30)

    assert {node.status(name) for name in names} == {Status.ALIVE}
    usual = len(names) * detours.SEARCH_ROUNDS * CONFIG.indirect_checks
    thorough = detours.THOROUGH_SEARCHES.burst * len(names)
    assert usual < len(node.effects.sent(IndirectPing)) <= usual + thorough


def test_searches_do_not_grow_with_the_number_of_silent_members() -> None:
    names = b.numbered_names(2 * detours.SEARCHES.burst)
    node = node_among(names)

    report(node, *names)

    assert len(node.effects.sent(Ping)) == detours.SEARCHES.burst
