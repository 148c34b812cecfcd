"""Tests for probes, indirect pings, the ring and network warnings."""

from collections.abc import Callable
from itertools import cycle, islice

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import UDP_BLOCKED
from gossipchat.cluster.effects import Notify, Stalled, WarningCleared, WarningRaised
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import MAX_EXTRA_PROBES, ring_position
from gossipchat.cluster.membership.core.workload import MAX_SLOWDOWN
from gossipchat.cluster.membership.events import (
    OpenStream,
    SendPacket,
    Status,
    StreamFailed,
    StreamResponseReceived,
)
from gossipchat.cluster.membership.swim.probe import ISOLATED_SEARCH_WIDTH
from gossipchat.cluster.wire.memberlist import (
    Ack,
    Alive,
    IndirectPing,
    Message,
    Nack,
    Ping,
    Suspect,
    encode,
)
from gossipchat.cluster.wire.serf import LeaveIntent
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    suspect,
)


def start_probing(
    *agents: str, config: MembershipConfig = b.LAN_CONFIG
) -> tuple[Harness, Ping]:
    """Start a node and run it until its first probe. Return the node and the ping."""
    node = Harness(b.quiet_config(config)).start(*agents)
    return node, node.advance_until_sent(Ping)


def pinged_within(node: Harness, seconds: float) -> list[str]:
    """Advance the clock, and return the names of the members that were pinged."""
    return [ping.node for ping in node.advance(seconds).sent(Ping)]


def test_node_that_keeps_running_late_probes_less_often_but_never_stops() -> None:
    node, ping = start_probing(BOB)
    node.receive(Ack(ping.seq_no))
    probes = 0

    for _ in range(120):
        node.handle(Stalled(0.25))
        for ping in node.advance(0.25).sent(Ping):
            node.receive(Ack(ping.seq_no))
            probes += 1

    assert probes == pytest.approx(30 / MAX_SLOWDOWN, abs=1)


def test_first_probe_starts_at_a_random_time_within_the_first_period() -> None:
    nodes = [Harness(b.quiet_config(), seed=seed).start(BOB) for seed in range(20)]

    probes_in_first_half = sum(len(pinged_within(node, 0.5)) for node in nodes)
    assert 3 < probes_in_first_half < 17

    for node in nodes:
        node.advance(0.5)
        assert node.effects.sent(Ping)


@pytest.mark.parametrize(
    ("delay", "sender", "expected_rtt"),
    [
        pytest.param(0.04, BOB, 0.04, id="direct"),
        pytest.param(0.8, EVE, None, id="through-helper"),
    ],
)
def test_any_ack_ends_the_probe_but_only_a_direct_ack_measures_the_rtt(
    delay: float, sender: str, expected_rtt: float | None
) -> None:
    node, ping = start_probing(BOB)
    assert ping == Ping(ping.seq_no, node=BOB, source=b.MY_ADDRESS, source_node=ME)

    node.advance(delay)
    node.receive(Ack(ping.seq_no), source=b.address_of(sender))

    assert not node.advance(1.1 - delay).of(OpenStream)
    assert node.status(BOB) is Status.ALIVE
    assert node.member(BOB).rtt == pytest.approx(expected_rtt)


@pytest.mark.parametrize(
    "config",
    [b.LAN_CONFIG, MembershipConfig.local(), MembershipConfig(indirect_checks=0)],
    ids=["lan", "local", "no-helpers"],
)
def test_late_ack_triggers_indirect_pings_and_a_tcp_ping(
    config: MembershipConfig,
) -> None:
    node, ping = start_probing(BOB, EVE, "joe", "ann", "kim", config=config)
    assert not node.advance(config.probe_timeout - 0.001).sent(IndirectPing)

    effects = node.advance(0.002)

    target = b.address_of(ping.node)
    request = IndirectPing(
        seq_no=ping.seq_no,
        target=target,
        node=ping.node,
        nack=True,
        source=b.MY_ADDRESS,
        source_node=ME,
    )
    helpers = {
        address
        for address, message in effects.all_sent()
        if isinstance(message, IndirectPing)
        and replace(message, seq_no=ping.seq_no) == request
    }
    assert len(helpers - {target}) == config.indirect_checks
    (tcp_ping,) = effects.of(OpenStream)
    assert tcp_ping.to == target
    assert tcp_ping.timeout == pytest.approx(1 - config.probe_timeout)


def test_nacks_and_tcp_pings_are_used_only_if_supported_and_enabled() -> None:
    """Nacks need protocol version 4, and TCP pings need version 3."""
    node, _ = start_probing(BOB)
    node.receive(
        alive(EVE, vsn=b.versions("132255")),
        alive(BOB, incarnation=2, vsn=b.versions("122255")),
    )
    (request,) = node.advance(0.6).sent(IndirectPing)
    assert not request.nack
    assert not node.effects.of(OpenStream)

    node, _ = start_probing(BOB, config=MembershipConfig(tcp_pings=False))
    assert not node.advance(0.6).of(OpenStream)


def test_target_is_suspected_if_no_ack_arrives_within_the_probe_interval() -> None:
    node, ping = start_probing(BOB, EVE)
    assert node.status_after(0.999, ping.node) is Status.ALIVE

    effects = node.advance(0.002)
    # Neither a late ack nor a response with an unknown sequence number changes that.
    node.receive(Ack(ping.seq_no), Ack(4711), Nack(4711))

    assert node.status(ping.node) is Status.SUSPECT
    assert "probes.failed" in effects.counters()
    assert node.advance(0.3).sent(Suspect)[0] == suspect(ping.node, by=ME)


@pytest.mark.parametrize(
    ("helpers", "nacks", "expected_score"), [(0, 0, 1), (3, 3, 0), (3, 1, 2), (3, 9, 0)]
)
def test_each_missing_nack_worsens_the_local_health_score(
    helpers: int, nacks: int, expected_score: int
) -> None:
    node, ping = start_probing(BOB, *b.numbered_names(helpers))
    requests = node.advance(0.6).sent(IndirectPing)

    node.receive(*(Nack(each.seq_no) for each in islice(cycle(requests), nacks)))

    assert node.status_after(0.45, ping.node) is Status.SUSPECT
    assert node.membership.state.health_score == expected_score


def test_poor_health_score_lengthens_a_probe_and_defers_the_next_one() -> None:
    """
    Each refutation lengthens the probe by one period, up to a total of eight periods.
    Each ack shortens it by one period.
    """
    node = Harness(b.quiet_config()).start(BOB)
    node.receive(*(suspect(ME, incarnation) for incarnation in range(1, 20)))

    ping = node.advance_until_sent(Ping)
    assert not pinged_within(node, 7.9)

    assert node.receive(Ack(ping.seq_no)).sent(Ping)
    assert node.advance_until(BOB, Status.SUSPECT, limit=9) == pytest.approx(7)


@pytest.mark.parametrize(
    "update", [alive(BOB, incarnation=2), dead(BOB)], ids=["refuted", "died"]
)
def test_long_probe_is_abandoned_once_its_target_has_refuted_or_died(
    update: Message,
) -> None:
    """Otherwise, a node in poor health would take twice as long to notice isolation."""
    node = Harness(b.quiet_config()).start(BOB)
    node.receive(*(suspect(ME, incarnation) for incarnation in range(1, 8)))
    assert len(node.advance(3).sent(Ping)) == 1

    node.receive(alive(EVE), update)

    assert node.advance(1).sent(Ping)


@pytest.mark.parametrize("refused", [True, False])
def test_probe_can_still_succeed_after_its_tcp_ping_fails(refused: bool) -> None:
    node, ping = start_probing(BOB)
    (tcp_ping,) = node.advance(0.5).of(OpenStream)

    assert node.handle(StreamFailed(tcp_ping.stream, "failed", refused=refused)) == []
    node.receive(Ack(ping.seq_no))

    assert node.status_after(0.5, BOB) is Status.ALIVE


def test_tcp_ack_with_the_wrong_sequence_number_is_ignored() -> None:
    node, _ = start_probing(BOB)
    (tcp_ping,) = node.advance(0.5).of(OpenStream)

    node.handle(StreamResponseReceived(tcp_ping.stream, Ack(4711)))

    assert node.status_after(0.5, BOB) is Status.SUSPECT


def test_probe_carries_gossip_unless_its_target_is_a_suspect() -> None:
    """A probe of a suspect carries only the suspicion."""
    node, _ = start_probing(BOB, config=MembershipConfig(gossip_interval=900.0))
    assert node.effects.sent(Alive)

    (packet,) = node.advance(1).of(SendPacket)

    assert packet.crc
    assert packet.parts[1:] == (encode(suspect(BOB, by=ME)),)


def test_node_stops_probing_when_all_other_members_are_dead() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    node.advance(40)

    assert "probes" not in node.advance(20).counters()


def test_local_stall_cancels_the_probe_in_progress() -> None:
    """The node may have missed the ack while it was stalled."""
    node, _ = start_probing(BOB)

    node.handle(Stalled(3.0))

    assert node.status_after(0.99, BOB) is Status.ALIVE


def test_retry_after_a_stall_is_not_lengthened_by_a_poor_health_score() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    node.receive(*(suspect(ME, incarnation) for incarnation in range(1, 20)))
    node.advance_until_sent(Ping)
    node.advance(1)

    node.handle(Stalled(0.5))

    assert node.advance_until(BOB, Status.SUSPECT, limit=20) == pytest.approx(7 + 1)


def test_node_does_not_ack_pings_that_are_addressed_to_other_members() -> None:
    """
    The node acks pings with its own name or with no name. If a ping has a source
    address, the ack goes to that address instead of to the sender.
    """
    node = Harness(b.quiet_config()).start()

    assert not node.receive(Ping(seq_no=5, node=EVE), b.alive("stranger")).sent(Ack)
    assert node.status("stranger") is None

    effects = node.receive(
        Ping(seq_no=6, node=NodeName("")),
        Ping(seq_no=7, node=ME, source=b.address_of(EVE), source_node=BOB),
    )

    acks = [
        (message.seq_no, address)
        for address, message in effects.all_sent()
        if isinstance(message, Ack)
    ]
    assert acks == [(6, b.address_of(BOB)), (7, b.address_of(EVE))]


@pytest.mark.parametrize("seed", range(5))
def test_each_probe_round_reaches_every_member_once_even_if_the_list_changes(
    seed: int,
) -> None:
    """This bounds the time between probes of a member (SWIM, section 4.3)."""
    names = b.numbered_names(7)
    node = Harness(b.quiet_config(), seed=seed, auto_ack=True).start(*names)

    def probe_round_robin(count: int) -> list[str]:
        """Leave out every other probe, which goes to the successor on the ring."""
        return pinged_within(node, 2 * count)[1::2]

    first_pass = probe_round_robin(7)
    second_pass = probe_round_robin(7)
    assert sorted(first_pass) == sorted(second_pass) == names
    assert first_pass != second_pass

    already_probed = probe_round_robin(3)
    node.receive(alive("new"), dead(already_probed[0]))
    node.handle(events.ForgetMemberRequest(NodeName(already_probed[0])))
    assert set(probe_round_robin(4)).isdisjoint(already_probed)


# --- Relaying indirect pings ----------------------------------------------------------


@pytest.mark.parametrize("reply_to", [b.address_of(EVE), None])
@pytest.mark.parametrize(
    ("ack_delay", "nack", "expected"),
    [(0.49, True, [Ack(77)]), (0.51, True, [Nack(77)]), (0.51, False, [])],
)
def test_indirect_ping_gets_at_most_one_reply_with_the_requesters_sequence_number(
    reply_to: Address | None, ack_delay: float, nack: bool, expected: list[Message]
) -> None:
    """
    The reply goes to the request's source address, or to its sender if it has none.
    Port 0 in the target address stands for the helper's own port.
    """
    node = Harness(b.quiet_config()).start()
    request = IndirectPing(
        seq_no=77,
        target=b.address_of(BOB)._replace(port=0),
        node=BOB,
        nack=nack,
        source=reply_to,
        source_node=EVE,
    )

    (ping,) = node.receive(request, source=b.address_of("seen")).sent(Ping, to=BOB)
    assert ping == Ping(seq_no=1, node=BOB, source=b.MY_ADDRESS, source_node=ME)
    node.advance(ack_delay)
    node.receive(Ack(1, b"coordinate"), Ack(1))
    node.advance(1)

    replies = node.effects.sent(object, to=EVE if reply_to else "seen")
    assert [reply for reply in replies if not isinstance(reply, Alive)] == expected


def test_number_of_concurrent_relayed_pings_is_limited() -> None:
    node = Harness(b.quiet_config(max_relays=2)).start()
    request = IndirectPing(
        seq_no=77,
        target=b.address_of(BOB),
        node=BOB,
        nack=True,
        source=b.address_of(EVE),
        source_node=EVE,
    )

    assert node.receive(request, request, request).counters() == ["dropped.relay_limit"]

    node.advance(0.6)
    assert node.receive(request).sent(Ping)


# --- Probing along the ring -----------------------------------------------------------


RING = sorted(
    b.numbered_names(40),
    key=lambda name: (ring_position(name) - ring_position(ME)) % 2**64,
)
"""Forty members in ring order, from this node's successor to its predecessor."""

PREDECESSOR = RING[-1]


def node_just_probed_by_predecessor() -> Harness:
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(*RING)
    ping = Ping(7, node=ME, source=b.address_of(PREDECESSOR), source_node=PREDECESSOR)
    for _ in range(5):
        assert len(pinged_within(node, 2)) == 2
        node.receive(ping)
    return node


@pytest.mark.parametrize(
    ("make_claim", "successor_index"),
    [(alive, 0), (suspect, 1), (lambda name: dead(name, by=name), 1)],
)
def test_every_other_probe_goes_to_the_next_alive_member_on_the_ring(
    make_claim: Callable[[str], Message], successor_index: int
) -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start(*RING)
    node.receive(make_claim(RING[0]))

    targets = pinged_within(node, 18)

    assert set(targets[::2]) == {RING[successor_index]}
    assert len(set(targets[1::2])) == 9


@pytest.mark.parametrize(("nacks", "width"), [(1, 1), (0, ISOLATED_SEARCH_WIDTH)])
def test_failed_probe_is_followed_by_several_if_no_helper_responded(
    nacks: int, width: int
) -> None:
    node = Harness(b.quiet_config()).start().add_nodes(*RING)
    request = node.advance_until_sent(IndirectPing)
    node.receive(*[Nack(request.seq_no)] * nacks)

    node.advance_until(request.node, Status.SUSPECT, limit=5)

    successors = [name for name in RING if name != request.node]
    assert list(node.membership.state.probing.background) == successors[:width]


def test_ring_predecessor_that_stops_probing_us_is_probed_with_backoff() -> None:
    node = node_just_probed_by_predecessor()

    for interval in (2.1, 2.1, 4.2, 8.4, 8.4):
        effects = node.advance(interval - 0.001)
        assert "probes.predecessor_overdue" not in effects.counters()
        assert pinged_within(node, 0.001) == [PREDECESSOR]


def test_local_stall_restarts_the_wait_for_a_probe_from_the_ring_predecessor() -> None:
    node = node_just_probed_by_predecessor()
    node.advance(1)

    node.handle(Stalled(1.0))

    # The stall has also lengthened the wait, from 2.1 to 3.7 seconds.
    assert "probes.predecessor_overdue" not in node.advance(3.6).counters()
    assert "probes.predecessor_overdue" in node.advance(0.2).counters()


def test_node_expects_probes_from_the_next_ring_predecessor_if_one_is_suspected() -> (
    None
):
    node = node_just_probed_by_predecessor()

    node.receive(suspect(PREDECESSOR))

    pinged = pinged_within(node, 2)
    pinged.remove(PREDECESSOR)  # Each member pings a lone suspect once.
    assert len(pinged) == 2
    assert RING[-2] in pinged_within(node, 0.3)


# --- Warnings about network problems --------------------------------------------------


def ack_probes(
    node: Harness, transports: list[str], payload: bytes | None = None
) -> b.Effects:
    """Have Bob ack one probe over each given transport, and return all the effects."""
    node.effects.clear()
    for transport in transports:
        (tcp_ping,) = node.advance(0.6).of(OpenStream)
        assert isinstance(tcp_ping.message, Ping)
        ack = Ack(tcp_ping.message.seq_no, payload)
        if transport == "udp":
            node.receive(ack)
        else:
            node.handle(StreamResponseReceived(tcp_ping.stream, ack))
        node.advance(0.4)
    return node.effects


@pytest.mark.promise("detection")
def test_member_that_acks_only_over_tcp_stays_alive_and_causes_one_warning() -> None:
    node, _ = start_probing(BOB)
    # Two failures in a row could be ordinary packet loss.
    assert not ack_probes(node, ["tcp", "tcp", "udp"] * 2).of(Notify)

    for _ in range(2):
        (warning,) = ack_probes(node, ["tcp"] * 5).warnings()
        assert "TCP but not over UDP" in warning
        assert node.status(BOB) is Status.ALIVE

        cleared = ack_probes(node, ["udp"] * 2).notified(WarningCleared)
        assert cleared == [WarningCleared(BOB, UDP_BLOCKED)]

    # A leaving member may simply have closed its UDP port first.
    node.receive(b.serf(LeaveIntent(3, BOB)))
    assert not ack_probes(node, ["tcp"] * 5).warnings()


def tcp_ack_of(node: Harness) -> Ack:
    request = events.StreamReceived("stream", b.address_of(BOB), Ping(1, b.ME))
    (response,) = node.handle(request).of(events.RespondOnStream)
    assert isinstance(response.message, Ack)
    return response.message


def test_backlog_at_either_end_is_not_reported_as_blocked_udp() -> None:
    overloaded, _ = start_probing(BOB)
    observer, _ = start_probing(BOB)

    overloaded.handle(events.FellBehind(seconds=1, discards=False))

    assert not ack_probes(overloaded, ["tcp"] * 5).warnings()
    payload = tcp_ack_of(overloaded).payload
    assert not ack_probes(observer, ["tcp"] * 5, payload).warnings()

    assert ack_probes(overloaded, ["tcp"] * 15).warnings()
    payload = tcp_ack_of(overloaded).payload
    assert ack_probes(observer, ["tcp"] * 5, payload).warnings()


def test_udp_ack_that_is_too_late_for_its_probe_shows_that_udp_works() -> None:
    node, _ = start_probing(BOB)

    for _ in range(5):
        effects = ack_probes(node, ["tcp"])
        assert not effects.warnings()
        (tcp_ping,) = effects.of(OpenStream)
        assert isinstance(tcp_ping.message, Ping)
        node.receive(Ack(tcp_ping.message.seq_no))


@pytest.mark.parametrize(
    ("source", "packet_count", "unknown_key", "expected"),
    [
        pytest.param(b.address_of(EVE), 5, True, [EVE], id="repeated"),
        pytest.param(b.address_of(EVE), 2, True, [], id="too-few-packets"),
        pytest.param(b.address_of(EVE), 5, False, [], id="other-error"),
        pytest.param(b.address_of("stranger"), 5, True, [], id="not-a-member"),
        pytest.param(
            b.address_of(EVE)._replace(port=50_000), 1, True, [EVE], id="stream"
        ),
        pytest.param(
            b.address_of(BOB)._replace(port=50_000),
            5,
            True,
            [],
            id="stream-from-shared-host",
        ),
    ],
)
def test_member_using_an_unknown_key_causes_a_warning_until_a_packet_decrypts(
    source: Address, packet_count: int, unknown_key: bool, expected: list[str]
) -> None:
    node = Harness(b.quiet_config()).start(BOB, EVE)
    node.receive(alive("joe", address=b.address_of(BOB)._replace(port=1)))

    for _ in range(packet_count):
        node.now += 1
        node.handle(events.PacketRejected(source, "invalid", unknown_key=unknown_key))
    raised = node.effects.notified(WarningRaised)
    assert [warning.member for warning in raised] == expected

    effects = node.receive(source=b.address_of(EVE))
    effects += node.receive(source=b.address_of(EVE))
    assert [warning.member for warning in effects.notified(WarningCleared)] == expected


def test_extra_probes_cannot_hold_up_the_regular_order_beyond_a_limit() -> None:
    names = b.numbered_names(3 * MAX_EXTRA_PROBES)
    members = Harness(b.quiet_config()).start(*names).membership.state.members
    for name in names:
        members.probe_soon(name)

    targets = [members.next_to_probe(died_by=0.0) for _ in names]

    probed = [target.name for target in targets if target is not None]
    assert probed[:MAX_EXTRA_PROBES] == names[:MAX_EXTRA_PROBES]
    assert probed[MAX_EXTRA_PROBES:] != names[MAX_EXTRA_PROBES:]


@pytest.mark.parametrize(
    ("has_detour", "expected"), [(True, Status.SUSPECT), (False, Status.ALIVE)]
)
def test_late_ack_causes_no_suspicion_if_every_relay_is_congested(
    has_detour: bool, expected: Status
) -> None:
    node, ping = start_probing(BOB, EVE)
    node.advance(0.7)

    node.handle(events.RelayCongested(seconds=0.5, has_detour=has_detour))

    assert node.status_after(1.5, ping.node) is expected


@pytest.mark.parametrize(
    ("discards", "expected"), [(True, Status.ALIVE), (False, Status.SUSPECT)]
)
def test_open_probe_accuses_nobody_if_its_ack_may_have_been_discarded(
    discards: bool, expected: Status
) -> None:
    node, ping = start_probing(BOB, EVE)
    node.advance(0.7)

    node.handle(events.FellBehind(seconds=1, discards=discards))

    assert node.status_after(3, ping.node) is expected
    node.advance_until(ping.node, Status.DEAD, limit=120)


def test_node_probes_less_often_while_one_of_its_relays_is_congested() -> None:
    node = b.idle_node(BOB, EVE)

    for _ in range(60):
        node.handle(events.RelayCongested(seconds=0.5, has_detour=True))
        node.advance(0.5)

    probes = node.effects.counters().count("probes")
    assert probes == pytest.approx(30 / MAX_SLOWDOWN, abs=2)
