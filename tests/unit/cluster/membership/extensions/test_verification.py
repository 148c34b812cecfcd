"""Tests for verifying a suspicion."""

from dataclasses import replace

import pytest

from gossipchat.cluster.effects import WantLink
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.core.state import GROUP_SIZE
from gossipchat.cluster.membership.events import OpenStream, SendPacket, Status
from gossipchat.cluster.membership.extensions.verification import OLD_SUSPECT_PINGS
from gossipchat.cluster.wire.frames import ClaimKind, Claims
from gossipchat.cluster.wire.memberlist import Ack, Dead, IndirectPing, Ping, Suspect
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    dead,
    signed_alive,
    suspect,
)
from tests.unit.cluster.membership.extensions.verifier import (
    OTHERS,
    VERIFIER_CONFIG,
    Verifier,
)


def test_verifier_tries_direct_indirect_and_tcp_pings_before_declaring_death() -> None:
    """
    The verifier pings Bob every 200 ms. Starting with the second attempt, it also pings
    him once through each helper and once over TCP.
    """
    node = Verifier()
    assert not node.effects.sent(IndirectPing)

    node.advance(1.45)

    assert len(node.effects.sent(Ping, to=BOB)) == 8
    assert node.effects.sent(Suspect, to=BOB).count(suspect(BOB, by=ME)) >= 8
    assert len(node.effects.sent(IndirectPing)) == 3
    (tcp_ping,) = node.effects.of(OpenStream)
    assert tcp_ping.to == b.address_of(BOB)
    assert tcp_ping.timeout == pytest.approx(1.3)

    assert node.status_after(0.095, BOB) is Status.SUSPECT
    assert node.status_after(0.01, BOB) is Status.DEAD
    assert dead(BOB, by=ME) in node.advance(0.2).sent(Dead)


@pytest.mark.parametrize(("accuser", "pings_to_joe"), [(ME, 5), (EVE, 2)])
def test_verifier_resends_its_suspicion_to_other_verifiers_until_they_ack(
    accuser: str, pings_to_joe: int
) -> None:
    """
    A verifier that raised the suspicion itself contacts the other verifiers
    immediately. Any other verifier first waits for three of its pings to fail.
    """
    node = Verifier(accuser, unresponsive=["joe"])

    node.advance(0.95)

    ping_counts = [len(node.effects.sent(Ping, to=name)) for name in OTHERS]
    assert ping_counts == [1, 1, pings_to_joe]


@pytest.mark.parametrize("transport", ["udp", "tcp"])
def test_single_ack_prevents_a_suspect_from_being_declared_dead(transport: str) -> None:
    node = Verifier()
    node.tcp_pings_succeed = transport == "tcp"
    last_ping = node.advance(1.3).sent(Ping, to=BOB)[-1]
    if transport == "udp":
        node.receive(Ack(last_ping.seq_no))
    assert node.status_after(4, BOB) is Status.SUSPECT

    # The pings stop once Bob refutes.
    node.unresponsive.clear()
    node.receive(signed_alive(BOB, incarnation=2))
    assert not node.advance(2).sent(Ping, to=BOB)


def test_verifier_that_reaches_too_few_other_members_does_not_declare_death() -> None:
    """
    The verifier's own network may be at fault, so it keeps trying.
    """
    node = Verifier(unresponsive=["ann", "joe"])
    assert node.status_after(10, BOB) is Status.SUSPECT

    node.unresponsive = {b.address_of(BOB)}

    assert node.status_after(1.7, BOB) is Status.DEAD


@pytest.mark.parametrize("other_members", [0, 6, 15])
def test_isolated_node_finds_out_within_seconds_that_it_is_alone(
    other_members: int,
) -> None:
    node = Verifier(
        accuser=ME, others=b.numbered_names(other_members), config=b.quiet_config()
    )
    node.unresponsive |= {b.address_of(name) for name in node.membership.names()}

    node.advance(8)

    assert not node.membership.live_keys()


def test_isolated_node_does_not_spread_suspicions_until_it_gets_an_ack() -> None:
    """Otherwise, every suspect would have to refute when the partition ends."""
    names = b.numbered_names(40)
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(EVE, *names)
    node.link_to(EVE).advance(5)
    node.unresponsive = {b.address_of(name) for name in (EVE, *names)}

    assert not node.advance(2.5).flooded(to=EVE)
    assert node.membership.count_by_status()[Status.SUSPECT] > 1

    node.unresponsive -= {b.address_of(name) for name in (EVE, *names[:20])}
    # Eve may be a suspect too, and would get no accusations until she refutes.
    node.receive(b.signed_alive(EVE, incarnation=2))
    assert ClaimKind.SUSPECT in {kind for kind, _, _ in node.advance(2).flooded(to=EVE)}


@pytest.mark.parametrize("claims_arrive", [False, True])
def test_node_whose_links_all_cross_a_partition_links_to_a_member_that_acks(
    claims_arrive: bool,
) -> None:
    """
    Without a working link, the node would neither send nor receive the verdicts that
    are flooded on its side. A frame of claims shows that it has such a link.
    """
    far_side = b.numbered_names(GROUP_SIZE)
    node = Verifier(accuser=ME, others=[*OTHERS, *far_side], unresponsive=far_side)
    node.link_to(EVE if claims_arrive else BOB)
    node.receive(*(suspect(name, by=ME) for name in far_side))

    node.advance(0.5)
    if claims_arrive:
        node.receive_frame(b.key_of(EVE), Claims())
    node.advance(1.1)

    assert node.status(BOB) is Status.DEAD
    dialed = [link.peer for link in node.effects.of(WantLink)]
    assert len(dialed) == (0 if claims_arrive else 1)
    assert set(dialed) <= {b.key_of(name) for name in OTHERS}


def test_node_waits_for_a_second_members_suspicion_before_declaring_death() -> None:
    node = Verifier(accuser=ME)
    assert node.status_after(2, BOB) is Status.SUSPECT

    node.receive(suspect(BOB, by="joe"))

    assert node.status_after(0.4, BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("earlier_members", "expected"), [([], Status.DEAD), ([EVE], Status.SUSPECT)]
)
def test_node_does_not_wait_for_members_that_joined_after_its_suspicion(
    earlier_members: list[str], expected: Status
) -> None:
    """They do not list Bob, so they will never suspect him."""
    node = Verifier(accuser=ME, others=earlier_members)
    node.advance(0.5)

    node.add_nodes("ann", "joe")

    assert node.status_after(2, BOB) is expected


@pytest.mark.parametrize("gap", [0.25, 3600.0])
def test_stalls_neither_shorten_a_verification_nor_restart_it(gap: float) -> None:
    """The node stalls before every timer, and still makes all eight attempts."""
    node = Verifier(config=replace(VERIFIER_CONFIG, probe_interval=1e9))

    while node.status(BOB) is Status.SUSPECT:
        node.stall(gap)
        node.fire_next_timer()
        assert len(node.effects.sent(Ping, to=BOB)) < 20

    assert node.effects.counters().count("verifications.started") == 1
    assert len(node.effects.sent(Ping, to=BOB)) >= 8


def test_tcp_ping_that_times_out_during_a_stall_is_repeated_once() -> None:
    """The node may have missed the connection that shows that Bob is only paused."""
    node = Verifier()
    node.advance(0.1)
    node.stall(2.0)

    node.advance_until(BOB, Status.DEAD, limit=3)

    assert len(node.effects.of(OpenStream)) == 2


def test_suspect_in_a_group_is_verified_only_by_its_accuser_and_needs_no_other() -> (
    None
):
    group = b.numbered_names(5)
    node = Verifier(accuser=ME, others=[*OTHERS, *group], unresponsive=group)

    effects = node.receive(*map(suspect, group))

    assert not {ping.node for ping in effects.sent(Ping)}.intersection(group)
    assert node.status_after(1.6, BOB) is Status.DEAD


@pytest.mark.parametrize(("is_confirmed", "seconds"), [(True, 2), (False, 14)])
def test_node_that_has_just_refuted_needs_a_second_accuser_or_more_time(
    is_confirmed: bool, seconds: float
) -> None:
    """Its own network may be the reason why it suspects a whole group."""
    group = b.numbered_names(5)
    node = Verifier(accuser=ME, others=[*OTHERS, *group], unresponsive=group)
    node.receive(*map(suspect, group), suspect(ME))
    assert node.status_after(2, BOB) is Status.SUSPECT

    if is_confirmed:
        node.receive(suspect(BOB, by="joe"))

    assert node.status_after(seconds, BOB) is Status.DEAD


def test_node_that_is_cut_off_just_after_it_has_refuted_finds_itself_alone() -> None:
    node = Verifier(accuser=ME, others=b.numbered_names(15), config=b.quiet_config())
    node.receive(suspect(ME, by=BOB))
    node.unresponsive |= {b.address_of(name) for name in node.membership.names()}

    node.advance(10)

    assert not node.membership.live_keys()


@pytest.mark.parametrize(
    ("bob_responds", "expected"), [(False, Status.DEAD), (True, Status.SUSPECT)]
)
def test_death_needs_no_second_accuser_once_the_suspicion_timeout_has_expired(
    bob_responds: bool, expected: Status
) -> None:
    config = replace(VERIFIER_CONFIG, probe_interval=1, suspicion_max_mult=1)
    node = Verifier(accuser=ME, config=config)
    assert node.status_after(4.2, BOB) is Status.SUSPECT

    if bob_responds:
        node.unresponsive.clear()

    assert node.status_after(1.5, BOB) is expected
    assert node.status_after(6, BOB) is expected


def test_verdict_that_was_not_believed_counts_once_our_own_probe_fails() -> None:
    """The other members have accepted the verdict, so none of them accuses Bob."""
    lost = b.numbered_names(5)
    config = b.quiet_config(tcp_pings=False)
    node = Harness(config, auto_ack=True).start()
    node.add_nodes(BOB, EVE, *OTHERS, *lost)
    node.unresponsive = {b.address_of(name) for name in (BOB, *lost)}
    node.receive(*(b.dead(name, by=ME) for name in lost))

    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.DEAD, BOB, by=lost[0]))
    assert node.status(BOB) is Status.ALIVE

    node.advance(5)
    assert node.status(BOB) is Status.DEAD


def test_exactly_four_nodes_verify_each_suspicion_without_coordinating() -> None:
    """
    Eve is a Serf agent, so she is never chosen. The verifiers change with the
    incarnation. The other nodes ping the suspect only once the suspicion has lasted a
    while.
    """
    config = replace(VERIFIER_CONFIG, probe_interval=1)
    names = b.numbered_names(12)
    nodes = []
    for name in names:
        local = LocalNode(name, b.address_of(name), b.key_of(name))
        node = Harness(config, local=local, auto_ack=True).start(EVE)
        nodes.append(node.add_nodes(BOB, *names))

    verifier_sets = set()
    for incarnation in range(1, 9):
        verifiers = tuple(
            node for node in nodes if node.receive(suspect(BOB, incarnation)).sent(Ping)
        )
        assert len(verifiers) == 4
        verifier_sets.add(verifiers)
    assert len(verifier_sets) > 2

    bystander = next(node for node in nodes if node not in verifiers)
    assert len(bystander.advance(2.9).sent(Ping)) <= 3
    assert bystander.advance(4).sent(Suspect, to=BOB)


def test_long_standing_suspects_are_pinged_round_robin() -> None:
    config = replace(VERIFIER_CONFIG, probe_interval=1, max_verifications=0)
    # In a larger cluster, the node would skip some periods.
    names = b.numbered_names(3 * OLD_SUSPECT_PINGS - 1)
    node = Harness(config, auto_ack=True).start().add_nodes(*names)
    suspects = names[:3]
    node.receive(*map(suspect, suspects))
    node.advance(4)

    effects = node.advance(6)

    for name in suspects:
        assert effects.sent(Suspect, to=name).count(suspect(name, by=ME)) >= 2


def test_verifications_beyond_the_limit_wait_for_their_turn() -> None:
    names = b.numbered_names(5)
    config = replace(VERIFIER_CONFIG, max_verifications=2)
    node = Verifier(ME, others=[*OTHERS, *names], unresponsive=names, config=config)

    effects = node.receive(*(suspect(name, by=ME) for name in names))
    assert effects.counters().count("verifications.started") == 1

    for name in names:
        node.receive(suspect(name, by=EVE))
    node.advance(5)
    assert node.membership.dead_names() == [BOB, *names]


def test_node_that_verifies_a_suspicion_contacts_a_limited_number_of_accusers() -> None:
    """In a large cluster, any number of members can share a suspicion."""
    accusers = b.numbered_names(200)
    node = Verifier(accuser=ME, others=accusers)

    node.receive(*(suspect(BOB, by=name) for name in accusers))

    packets = node.advance(0.25).of(SendPacket)
    assert len(packets) <= 20


@pytest.mark.parametrize(
    ("size", "suspect_count", "refutes", "ping_count"),
    [
        (60, 1, False, 1),
        (60, 1, True, 0),
        (60, GROUP_SIZE, False, 0),
        (30, 1, False, 0),
    ],
)
def test_bystander_in_a_large_cluster_pings_a_lone_suspect_once(
    size: int, suspect_count: int, *, refutes: bool, ping_count: int
) -> None:
    """It may be the suspect's only neighbor, which the verifiers would often miss."""
    names = b.numbered_names(size)
    node = Harness(VERIFIER_CONFIG).start().add_nodes(*names)

    node.receive(*(suspect(name, by=names[-1]) for name in names[:suspect_count]))
    assert names[0] not in node.membership.state.verifications
    if refutes:
        node.receive(signed_alive(names[0], 2))

    effects = node.advance(VERIFIER_CONFIG.verification_window - 0.1)
    assert effects.sent(Suspect, to=names[0]).count(suspect(names[0], by=ME)) == (
        ping_count
    )
