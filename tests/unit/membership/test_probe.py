"""Probes, event by event at exact virtual times, and what people are told of them."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from gossipchat.effects import Notify, Stalled, WarningCleared, WarningRaised
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import OpenStream, StreamResponseReceived
from gossipchat.membership.members import ring_position
from gossipchat.types import Address, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.memberlist import Ack, Alive, IndirectPing, Message, Nack, Ping
from gossipchat.wire.serf import Coordinate, LeaveIntent, encode_serf
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect


def probing(*members: str, config: MembershipConfig = b.PLAIN) -> tuple[Driven, Ping]:
    """A node that has just pinged, and its ping."""
    node = Driven(b.quiet(config)).start(*members)
    return node, node.next_sent(Ping)


def probed(node: Driven, periods: float) -> list[str]:
    return [ping.node for ping in node.advance(periods).sent(Ping)]


def test_the_first_probe_comes_at_a_random_part_of_a_period() -> None:
    nodes = [Driven(b.quiet(), seed=seed).start(BOB) for seed in range(20)]
    assert 3 < sum(len(probed(node, 0.5)) for node in nodes) < 17
    assert all(probed(node, 0.5) or node.effects.sent(Ping) for node in nodes)


@pytest.mark.parametrize(
    ("after", "source", "rtt"), [(0.04, BOB, 0.04), (0.8, EVE, None)]
)
def test_an_ack_ends_the_round(after: float, source: str, rtt: float | None) -> None:
    """A helper's too, but that tells nothing of the round trip."""
    node, ping = probing(BOB)
    assert ping == Ping(ping.seq_no, BOB, b.MY_ADDRESS, ME)
    node.advance(after)
    node.hear(Ack(ping.seq_no), source=b.address_of(source))
    assert not node.advance(1.1 - after).of(OpenStream)
    assert node.status(BOB) is b.ALIVE and node.member(BOB).rtt == pytest.approx(rtt)


@pytest.mark.parametrize(
    "config", [b.LAN, b.LAN.local(), replace(b.LAN, indirect_checks=0)]
)
def test_silence_asks_helpers_and_pings_over_tcp(config: MembershipConfig) -> None:
    node, ping = probing(BOB, EVE, "joe", "ann", "kim", config=config)
    assert not node.advance(config.probe_timeout - 0.001).sent(IndirectPing)
    effects, target = node.advance(0.002), b.address_of(ping.node)
    asked = IndirectPing(ping.seq_no, target, ping.node, True, b.MY_ADDRESS, ME)
    helpers = {to for to, message in effects.sent_to() if message == asked}
    assert len(helpers - {target}) == config.indirect_checks
    (stream,) = effects.of(OpenStream)
    assert stream.to == target
    assert stream.timeout == pytest.approx(1 - config.probe_timeout)


def test_old_members_are_neither_asked_for_nacks_nor_pinged_over_tcp() -> None:
    """Below protocols 4 and 3; nor is anybody pinged so, when that is turned off."""
    node, _ = probing(BOB)
    node.hear(alive(EVE, vsn=(1, 3, 2, 2, 5, 5)), alive(BOB, 2, vsn=(1, 2, 2, 2, 5, 5)))
    (request,) = node.advance(0.6).sent(IndirectPing)
    assert not request.nack and not node.effects.of(OpenStream)
    node, _ = probing(BOB, config=MembershipConfig(tcp_pings=False))
    assert not node.advance(0.6).of(OpenStream)


def test_silence_to_the_end_makes_a_suspect() -> None:
    """At start + interval, with the incarnation as known."""
    node, ping = probing(BOB, EVE)
    node.advance(0.999)
    assert node.status(ping.node) is b.ALIVE
    effects = node.advance(0.002)
    node.hear(Ack(ping.seq_no), Ack(4711), Nack(4711))  # too late, or unknown
    assert node.status(ping.node) is b.SUSPECT
    assert "probes.failed" in effects.counted()
    told = node.advance(0.3).sent(memberlist.Suspect)
    assert told[0] == memberlist.Suspect(1, ping.node, ME)


@pytest.mark.parametrize(
    ("helpers", "nacks", "score"), [(0, 0, 1), (3, 3, 0), (3, 1, 2), (3, 9, 0)]
)
def test_missing_nacks_are_our_own_fault(helpers: int, nacks: int, score: int) -> None:
    node, ping = probing(BOB, *b.crowd(helpers))
    node.advance(0.6)
    node.hear(*[Nack(ping.seq_no)] * nacks)
    node.advance(0.45)
    assert (node.status(ping.node), node.membership.state.health_score) == (
        b.SUSPECT,
        score,
    )


def test_a_doubtful_node_gives_more_time_and_the_next_round_waits() -> None:
    """Each refutation adds a period, up to eight; each ack takes one away."""
    node = Driven(b.quiet()).start(BOB)
    node.hear(*(suspect(ME, number) for number in range(1, 20)))
    ping = node.next_sent(Ping)
    assert not probed(node, 7.9)
    assert node.hear(Ack(ping.seq_no)).sent(Ping)
    assert node.advance_until(BOB, b.SUSPECT, limit=9) == pytest.approx(7)


@pytest.mark.parametrize("news", [alive(BOB, 2), dead(BOB)])
def test_a_long_round_that_can_decide_nothing_holds_no_probe_up(news: Message) -> None:
    """Or a doubtful node would take two such rounds to notice that it is alone."""
    node = Driven(b.quiet()).start(BOB)
    node.hear(*(suspect(ME, number) for number in range(1, 8)))
    assert len(node.advance(3).sent(Ping)) == 1
    node.hear(alive(EVE), news)
    assert node.advance(1).sent(Ping)


@pytest.mark.parametrize("refused", [True, False])
def test_a_failed_tcp_ping_is_no_proof(refused: bool) -> None:
    """The round goes on to its end."""
    node, ping = probing(BOB)
    (stream,) = node.advance(0.5).of(OpenStream)
    assert node.feed(events.StreamFailed(stream.stream, "why", refused)) == []
    node.hear(Ack(ping.seq_no))
    assert node.status_after(0.5) is b.ALIVE


def test_a_wrong_answer_over_tcp_is_none() -> None:
    """Another number, another message."""
    node, _ = probing(BOB)
    (stream,) = node.advance(0.5).of(OpenStream)
    node.feed(StreamResponseReceived(stream.stream, Ack(4711)))
    assert node.status_after(0.5) is b.SUSPECT


def test_news_rides_on_pings_but_a_suspect_is_told_only_that_it_is_one() -> None:
    node, _ = probing(BOB, config=MembershipConfig(gossip_interval=900.0))
    assert node.effects.sent(Alive)
    (packet,) = node.advance(1).of(events.SendPacket)
    assert packet.crc and packet.parts[1:] == (memberlist.encode(suspect(by=ME)),)


def test_the_dead_and_ourselves_are_not_probed() -> None:
    """Nobody else there: no probe at all."""
    node = Driven(b.quiet()).start(BOB)
    node.advance(40)
    assert not node.advance(20).sent(Ping)


def test_a_stall_voids_the_round() -> None:
    """We slept; nobody is to blame for silence."""
    node, _ = probing(BOB)
    node.feed(Stalled(3.0))
    assert node.status_after(0.99) is b.ALIVE


def test_pings_for_us_or_anybody_are_acked_to_the_source_that_they_name() -> None:
    pings = Ping(5, EVE), Ping(6, NodeName("")), Ping(7, ME, b.address_of(EVE), BOB)
    told = Driven(b.quiet()).start().hear(*pings).sent_to()
    acks = [(one.seq_no, to) for to, one in told if isinstance(one, Ack)]
    assert acks == [(6, b.address_of(BOB)), (7, b.address_of(EVE))]


@pytest.mark.parametrize("seed", range(5))
def test_each_pass_visits_each_member_once_whoever_comes_or_goes(seed: int) -> None:
    """SWIM, 4.3: so the wait for a turn has a bound."""
    node = Driven(b.quiet(), seed=seed, answered=True).start(*b.crowd(7))
    first, second, begun = probed(node, 7), probed(node, 7), probed(node, 3)
    assert sorted(first) == sorted(second) == b.crowd(7) and first != second
    node.hear(alive("new"), dead(begun[0]))
    node.feed(events.ForgetMemberRequest(NodeName(begun[0])))
    assert not set(probed(node, 4)) & set(begun)


@pytest.mark.parametrize(
    ("rtts", "target", "helpers_after", "suspect_after"),
    [
        ((), BOB, 0.3, 0.9),
        ((0.001,), BOB, 0.05, 0.5),
        ((0.1, 0.04), BOB, 0.2, 0.6),  # twice the slowest, and three times that
        ((0.4,), BOB, 0.3, 0.9),
        ((0.001,) * 3, EVE, 0.3, 0.9),
        ((0.001, 0.1) * 2, EVE, 0.2, 0.6),  # who was never measured is as far as others
        ((0.2, *(0.001,) * 12), EVE, 0.05, 0.5),
    ],
)
def test_timeouts_follow_the_round_trips(
    rtts: tuple[float, ...], target: str, helpers_after: float, suspect_after: float
) -> None:
    config = b.quiet(max_ack_timeout=0.3, suspect_after=0.5)
    node = Driven(config).start().meet(BOB)
    for rtt in rtts:
        ping = node.next_sent(Ping)
        node.advance(rtt)
        node.hear(Ack(ping.seq_no, encode_serf(Coordinate())))
    if target == EVE:
        node.meet(EVE).hear(dead(BOB))
    node.next_sent(Ping)
    assert node.advance_until(target, b.SUSPECT, 1) == pytest.approx(suspect_after)
    stream = node.effects.of(OpenStream)[-1]
    assert stream.timeout == pytest.approx(suspect_after - helpers_after)


# --- Pinging for others.


@pytest.mark.parametrize("source", [b.address_of(EVE), None])
@pytest.mark.parametrize(
    ("after", "nack", "told"),
    [(0.49, True, [Ack(77)]), (0.51, True, [Nack(77)]), (0.51, False, [])],
)
def test_a_helper_tells_once_what_came_of_its_ping(
    source: Address | None, after: float, nack: bool, told: list[Message]
) -> None:
    """Under the asker's number, to the source that it names. Port 0 means ours."""
    node, target = Driven(b.quiet()).start(), b.address_of(BOB)._replace(port=0)
    asked = IndirectPing(77, target, BOB, nack, source, EVE)
    (ping,) = node.hear(asked, source=b.address_of("seen")).sent(Ping, to=BOB)
    assert ping == Ping(1, BOB, b.MY_ADDRESS, ME)
    node.advance(after)
    node.hear(Ack(1, b"coordinate"), Ack(1))
    node.advance(1)
    answers = node.effects.sent(object, to=EVE if source else "seen")
    assert [one for one in answers if not isinstance(one, Alive)] == told


def test_relayed_pings_are_bounded() -> None:
    node = Driven(b.quiet(MembershipConfig(max_relays=2))).start()
    asked = IndirectPing(77, b.address_of(BOB), BOB, True, b.address_of(EVE), EVE)
    assert node.hear(asked, asked, asked).counted() == ["dropped.relay_limit"]
    node.advance(0.6)
    assert node.hear(asked).sent(Ping)


# --- The ring: we probe who comes after us, and expect that of who comes before.

EVEN = b.quiet(ring_probing=True)
RING = sorted(
    b.crowd(40), key=lambda name: (ring_position(name) - ring_position(ME)) % 2**64
)
BEAT = Ping(7, ME, b.address_of(RING[-1]), RING[-1])


@pytest.mark.parametrize(("news", "successor"), [(alive, 0), (suspect, 1), (dead, 1)])
def test_every_second_probe_goes_to_the_next_one_alive(
    news: Callable[[str], Message], successor: int
) -> None:
    node = Driven(EVEN, answered=True).start(*RING)
    node.hear(news(RING[0]))
    targets = probed(node, 18)
    assert set(targets[::2]) == {RING[successor]} and len(set(targets[1::2])) == 9


def watching() -> Driven:
    """A node that its predecessor has probed in time, and just now."""
    node = Driven(EVEN, answered=True).start().meet(*RING)
    for _ in range(5):
        assert len(probed(node, 2)) == 2
        node.hear(BEAT)
    return node


def test_a_silent_predecessor_is_probed_at_once_and_then_less_and_less() -> None:
    node = watching()
    for wait in (2.1, 2.1, 4.2, 8.4, 8.4):
        assert "probes.predecessor_overdue" not in node.advance(wait - 0.001).counted()
        assert probed(node, 0.001) == [RING[-1]]


def test_after_a_stall_the_predecessor_has_its_time_again() -> None:
    node = watching()
    node.advance(1)
    node.feed(Stalled(1.0))
    assert len(probed(node, 2)) == 2


def test_the_one_before_a_suspect_takes_its_place() -> None:
    node = watching()
    node.hear(suspect(RING[-1]))
    assert len(probed(node, 2)) == 2
    assert RING[-2] in probed(node, 0.3)


# --- What is wrong with a member that stays a member.


def answer_by(node: Driven, ways: str) -> b.Effects:
    """Bob answers one probe for each letter of *ways*: by Udp, or by Tcp alone."""
    node.effects.clear()
    for way in ways:
        (stream,) = node.advance(0.6).of(OpenStream)
        assert isinstance(stream.message, Ping)
        ack = Ack(stream.message.seq_no)
        node.hear(ack) if way == "u" else node.feed(
            StreamResponseReceived(stream.stream, ack)
        )
        node.advance(0.4)
    return node.effects


def test_tcp_rescues_and_the_blocked_udp_is_told_once() -> None:
    """Two rounds may be loss; and who leaves closes its ports one after the other."""
    node, _ = probing(BOB)
    assert not answer_by(node, "ttuttu").of(Notify)
    for _ in range(2):
        (told,) = answer_by(node, "ttttt").warnings()
        assert "TCP but not over UDP" in told and node.status(BOB) is b.ALIVE
        assert answer_by(node, "uu").notified(WarningCleared) == [
            WarningCleared(BOB, "udp")
        ]
    node.hear(b.serf(LeaveIntent(3, BOB)))
    assert not answer_by(node, "ttttt").warnings()


@pytest.mark.parametrize(
    ("source", "times", "key", "named"),
    [
        (b.address_of(EVE), 5, True, [EVE]),
        (b.address_of(EVE), 2, True, []),
        (b.address_of(EVE), 5, False, []),
        (b.address_of("stranger"), 5, True, []),
        (b.address_of(EVE)._replace(port=50_000), 1, True, [EVE]),  # a stream
        (b.address_of(BOB)._replace(port=50_000), 5, True, []),  # two live on that host
    ],
)
def test_a_member_with_another_key_is_named_until_it_can_be_read(
    source: Address, times: int, key: bool, named: list[str]
) -> None:
    node = Driven(b.quiet()).start(BOB, EVE)
    node.hear(alive("joe", address=b.address_of(BOB)._replace(port=1)))
    for _ in range(times):
        node.now += 1
        node.feed(events.PacketRejected(source, "no key fits", key))
    assert [one.member for one in node.effects.notified(WarningRaised)] == named
    read = node.hear(source=b.address_of(EVE))
    read += node.hear(source=b.address_of(EVE))
    assert [one.member for one in read.notified(WarningCleared)] == named
