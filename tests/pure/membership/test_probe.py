"""
A probe round, event by event, at exact virtual times.
"""

from __future__ import annotations

import dataclasses
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.effects import Stalled, Warned, WarningOver
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.diagnosis import ROUNDS_BEFORE_TOLD, Diagnosis
from gossipchat.membership.events import (
    OpenStream,
    PacketRefused,
    SendPacket,
    StreamAnswered,
    StreamFailed,
)
from gossipchat.membership.members import MemberRecord, Members, SerfStatus, place_of
from gossipchat.membership.rtt import RttTimeouts
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import Ack, IndirectPing, Message, Nack, Ping, Suspect
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    EVE,
    ME,
    MY_ADDRESS,
    SUSPECT,
    Driven,
    address_of,
    alive,
    counted,
    dead,
    notified,
    of_kind,
    proven,
    quiet,
    sent,
    sent_to,
    suspect,
    warnings,
)


def probing(
    *members: str, config: MembershipConfig | None = None
) -> tuple[Driven, Ping]:
    """A node that has just pinged, and its ping."""
    node = Driven(quiet(config)).start(*members)
    while not sent(node.effects, Ping):
        node.advance(max(0.0, node._timers[0][0] - node.now))
    return node, sent(node.effects, Ping)[0]


def test_the_first_probe_comes_within_an_interval() -> None:
    """A random stagger in [0, interval)."""
    starts = []
    for seed in range(20):
        node = Driven(quiet(), seed=seed).start(BOB)
        start = node.now
        while not sent(node.effects, Ping):
            node.advance(max(0.0, node._timers[0][0] - node.now))
        starts.append(node.now - start)
    assert all(0 <= wait < 1 for wait in starts)
    assert max(starts) - min(starts) > 0.5


def test_a_ping_says_whom_it_means_and_where_the_ack_goes() -> None:
    """Node, and all three Source fields, as current peers fill them."""
    _, ping = probing(BOB)
    assert (ping.node, ping.source, ping.source_node) == (BOB, MY_ADDRESS, ME)


def test_an_answered_round_ends_quietly() -> None:
    """No helpers, no suspicion; the round trip is known."""
    node, ping = probing(BOB, EVE)
    node.advance(0.04)
    node.hear(Ack(ping.seq_no), source=address_of(ping.node))
    effects = node.advance(0.9)
    assert not sent(effects, IndirectPing) and not of_kind(effects, OpenStream)
    member = node.membership.member(ping.node)
    assert member is not None
    assert member.rtt == pytest.approx(0.04)


def test_silence_asks_helpers_and_pings_over_tcp() -> None:
    """After probe_timeout: three helpers with the same number, TCP until the end."""
    node, ping = probing(BOB, EVE, "joe", "ann", "kim")
    assert not sent(node.advance(0.499), IndirectPing)
    effects = node.advance(0.002)
    requests = [
        (to, message) for to, message in sent_to(effects) if type(message) is not Ping
    ]
    asked = [item for item in requests if isinstance(item[1], IndirectPing)]
    assert len({to for to, _ in asked}) == 3
    assert address_of(ping.node) not in {to for to, _ in asked}
    for _, request in asked:
        assert isinstance(request, IndirectPing)
        assert (request.seq_no, request.node) == (ping.seq_no, ping.node)
        assert (request.target, request.nack) == (address_of(ping.node), True)
        assert (request.source, request.source_node) == (MY_ADDRESS, ME)
    (stream,) = of_kind(effects, OpenStream)
    assert stream.to == address_of(ping.node)
    assert stream.timeout == pytest.approx(0.5)


def test_an_old_helper_is_not_asked_for_nacks() -> None:
    """Below protocol 4 it would not know them."""
    node, _ = probing(BOB)
    node.hear(alive(EVE, vsn=(1, 3, 2, 2, 5, 5)))
    (request,) = sent(node.advance(0.6), IndirectPing)
    assert request.nack is False


def test_an_old_target_is_not_pinged_over_tcp() -> None:
    """Below protocol 3; nor anybody, when it is turned off."""
    node, _ = probing(BOB)
    node.hear(alive(BOB, incarnation=2, vsn=(1, 2, 2, 2, 5, 5)))
    assert not of_kind(node.advance(0.6), OpenStream)
    node, _ = probing(BOB, config=MembershipConfig(tcp_pings=False))
    assert not of_kind(node.advance(0.6), OpenStream)


def test_silence_to_the_end_makes_a_suspect() -> None:
    """At start + interval, with the incarnation as known."""
    node, ping = probing(BOB, EVE)
    node.advance(0.999)
    assert node.status(ping.node) is ALIVE
    effects = node.advance(0.002)
    assert node.status(ping.node) is SUSPECT
    assert "probes.failed" in counted(effects)
    told = sent(node.advance(0.3), Suspect)
    assert told[0] == Suspect(1, ping.node, ME)


def test_a_helpers_ack_is_enough() -> None:
    """Late, but before the round's end; its round trip says nothing of the target."""
    node, ping = probing(BOB, EVE)
    node.advance(0.8)
    helper = EVE if ping.node == BOB else BOB
    node.hear(Ack(ping.seq_no), source=address_of(helper))
    node.advance(0.3)
    member = node.membership.member(ping.node)
    assert member is not None
    assert (member.status, member.rtt) == (ALIVE, None)


def test_an_ack_after_the_end_is_too_late() -> None:
    """Unknown numbers are ignored."""
    node, ping = probing(BOB)
    node.advance(1.0)
    node.hear(Ack(ping.seq_no), Ack(4711), Nack(4711))
    assert node.status(BOB) is SUSPECT


def test_tcp_rescues_and_the_blocked_udp_is_told_once() -> None:
    """Counts at the end of the round only; told again only after UDP worked."""
    node, _ = probing(BOB)
    told: list[str] = []
    for _ in range(5):
        for stream in of_kind(node.advance(0.5), OpenStream):
            ping = stream.message
            assert isinstance(ping, Ping)
            node.feed(StreamAnswered(stream.stream, Ack(ping.seq_no)))
        told += warnings(node.advance(0.5))
    assert node.status(BOB) is ALIVE
    assert len(told) == 1
    assert "TCP but not over UDP" in told[0]


@pytest.mark.parametrize("refused", [True, False])
def test_a_failed_tcp_ping_is_no_proof(refused: bool) -> None:
    """The round goes on to its end."""
    node, ping = probing(BOB)
    (stream,) = of_kind(node.advance(0.5), OpenStream)
    assert node.feed(StreamFailed(stream.stream, "why", refused)) == []
    node.hear(Ack(ping.seq_no))
    node.advance(0.5)
    assert node.status(BOB) is ALIVE


def test_a_wrong_answer_over_tcp_is_none() -> None:
    """Another number, another message."""
    node, _ = probing(BOB)
    (stream,) = of_kind(node.advance(0.5), OpenStream)
    node.feed(StreamAnswered(stream.stream, Ack(4711)))
    node.advance(0.5)
    assert node.status(BOB) is SUSPECT


@pytest.mark.parametrize(
    ("helpers", "nacks", "score"),
    [(0, 0, 1), (3, 3, 0), (3, 1, 2), (3, 0, 3), (3, 9, 0)],
)
def test_missing_nacks_are_our_own_fault(helpers: int, nacks: int, score: int) -> None:
    """Lifeguard: + (nacks expected - received), or + 1 without a helper."""
    node, ping = probing(BOB, *(f"h{number}" for number in range(helpers)))
    node.advance(0.6)
    for _ in range(nacks):
        node.hear(Nack(ping.seq_no))
    node.advance(0.45)
    assert node.status(ping.node) is SUSPECT
    assert node.membership.state.health.score == score


def test_a_doubtful_node_gives_more_time() -> None:
    """The round lasts interval * (score + 1), and the next one waits."""
    node = Driven(quiet()).start(BOB)
    node.membership.state.health.worsen(2)
    while not sent(node.effects, Ping):
        node.advance(0.01)
    effects = node.advance(2.95)
    assert len(sent(effects, Ping)) == 0
    assert node.status(BOB) is ALIVE
    node.advance(0.1)
    assert node.status(BOB) is SUSPECT


def test_an_overdue_round_begins_at_once() -> None:
    """A tick that found a round running is made up for when that ends."""
    node = Driven(quiet()).start(BOB)
    node.membership.state.health.worsen(3)
    while not sent(node.effects, Ping):
        node.advance(0.01)
    (ping,) = sent(node.effects, Ping)
    node.advance(1.5)
    effects = node.hear(Ack(ping.seq_no))
    assert [again.node for again in sent(effects, Ping)] == [BOB]


@pytest.mark.parametrize("news", [alive(BOB, 2), dead(BOB)])
def test_a_long_round_that_can_decide_nothing_holds_no_probe_up(news: Message) -> None:
    """Or a doubtful node would take two such rounds to notice that it is alone."""
    node = Driven(quiet()).start(BOB)
    node.hear(*(suspect(ME, number) for number in range(1, 8)))
    assert len(sent(node.advance(3), Ping)) == 1
    node.hear(alive(EVE), news)
    assert sent(node.advance(1), Ping)


def test_a_suspect_is_told_so_with_the_ping() -> None:
    """The buddy system: ping and suspicion alone in one packet, with a checksum."""
    node = Driven(quiet()).start(BOB)
    node.hear(suspect(by=EVE), alive("joe"))
    effects = node.advance(3.0)
    packets = [
        packet
        for packet in of_kind(effects, SendPacket)
        if packet.to == address_of(BOB)
        and packet.crc
        and len(sent([packet], Ping)) == 1
    ]
    assert packets
    assert [type(message) for _, message in sent_to(packets[:1])] == [Ping, Suspect]
    assert sent(packets[:1], Suspect) == [Suspect(1, BOB, ME)]


def test_news_rides_on_pings() -> None:
    """Except with the ping+suspect pair."""
    node, _ = probing(BOB, EVE, config=MembershipConfig(gossip_interval=9.0))
    pinged = [
        packet for packet in of_kind(node.effects, SendPacket) if sent([packet], Ping)
    ]
    assert len(pinged[0].parts) > 1


def test_the_dead_and_ourselves_are_not_probed() -> None:
    """Nobody else there: no probe at all."""
    node = Driven(quiet()).start(BOB)
    node.advance(40)
    node.effects.clear()
    assert not sent(node.advance(20), Ping)


def test_everyone_has_a_turn() -> None:
    """Within two passes, however they are mixed."""
    names = [f"m{number}" for number in range(9)]
    node = Driven(quiet(), answered=True).start(*names)
    probed = {ping.node for ping in sent(node.advance(18.5), Ping)}
    assert probed == {NodeName(name) for name in names}


def test_a_stall_voids_the_round() -> None:
    """We slept; nobody is to blame for silence."""
    node, _ = probing(BOB)
    node.feed(Stalled(3.0))
    node.advance(0.99)
    assert node.status(BOB) is ALIVE


def test_a_stall_gives_suspects_their_time_again() -> None:
    """The refutation may be what we have slept through."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.hear(suspect(by=EVE))
    node.advance(3.9)
    node.feed(Stalled(2.0))
    node.advance(3.9)
    assert node.status(BOB) is SUSPECT
    node.advance(0.2)
    assert node.status(BOB) is not SUSPECT


def test_a_ping_for_another_is_not_answered() -> None:
    """Non-empty Node that is not ours: silence; empty: anyone."""
    node = Driven(quiet()).start(BOB)
    assert not sent(node.hear(Ping(5, EVE, address_of(BOB), BOB)), Ack)
    (ack,) = sent(node.hear(Ping(6, NodeName(""))), Ack)
    assert ack.seq_no == 6


def test_acks_go_to_the_source_that_the_ping_names() -> None:
    """Not to the packet's, unless the ping has none."""
    node = Driven(quiet()).start()
    named = Ping(5, ME, address_of("named"), BOB)
    (packet,) = of_kind(node.hear(named, source=address_of("seen")), SendPacket)
    assert packet.to == address_of("named")
    (packet,) = of_kind(node.hear(Ping(6, ME), source=address_of("seen")), SendPacket)
    assert packet.to == address_of("seen")


def test_a_local_config_probes_with_one_helper() -> None:
    """And the same exact times: 0.2 s, then the rest of the second."""
    node, _ = probing(BOB, EVE, "joe", config=MembershipConfig.local())
    effects = node.advance(0.21)
    assert len(sent(effects, IndirectPing)) == 1
    (stream,) = of_kind(effects, OpenStream)
    assert stream.timeout == pytest.approx(0.8)


def test_without_helpers_to_ask_none_are_asked() -> None:
    """indirect_checks = 0."""
    node, _ = probing(
        BOB, EVE, config=dataclasses.replace(MembershipConfig.lan(), indirect_checks=0)
    )
    assert not sent(node.advance(0.6), IndirectPing)


# --- Pinging for others.


ASKER = address_of("asker")


def request(seq_no: int = 77, nack: bool = True, port: int = 7946) -> IndirectPing:
    target = address_of(BOB)._replace(port=port)
    return IndirectPing(seq_no, target, BOB, nack, ASKER, EVE)


def relaying(asked: IndirectPing) -> tuple[Driven, Ping]:
    """A node, alone, that was asked; and the ping that it sent."""
    node = Driven(quiet()).start()
    (ping,) = sent(node.hear(asked), Ping)
    return node, ping


def to_asker(messages: list[tuple[object, Message]]) -> list[Message]:
    return [message for to, message in messages if to == ASKER]


def test_the_target_is_pinged_under_our_own_number() -> None:
    """With our own Source fields, so that the ack comes to us."""
    node, ping = relaying(request())
    assert ping.seq_no != 77
    assert (ping.node, ping.source, ping.source_node) == (BOB, MY_ADDRESS, ME)
    assert of_kind(node.effects, SendPacket)[0].to == address_of(BOB)


def test_an_ack_is_passed_on_under_the_askers_number() -> None:
    """To the asker's Source address, without a payload; and only once."""
    node, ping = relaying(request())
    effects = node.hear(Ack(ping.seq_no, b"coordinate"))
    assert to_asker([*sent_to(effects)])[0] == Ack(77, None)
    assert not sent(node.hear(Ack(ping.seq_no)), Ack)


def test_silence_becomes_a_nack_and_nothing_after_it() -> None:
    """After our probe_timeout; an ack that comes later is not passed on."""
    node, ping = relaying(request())
    assert not sent(node.advance(0.49), Nack)
    assert to_asker([*sent_to(node.advance(0.02))])[0] == Nack(77)
    assert not sent(node.hear(Ack(ping.seq_no)), Ack)


def test_who_does_not_understand_nacks_gets_none() -> None:
    """Nack = false."""
    node, _ = relaying(request(nack=False))
    assert not sent(node.advance(1.0), Nack)


def test_a_relayed_ack_needs_no_nack() -> None:
    """The timer comes too late."""
    node, ping = relaying(request())
    node.hear(Ack(ping.seq_no))
    assert not sent(node.advance(1.0), Nack)


def test_port_zero_of_a_target_is_ours() -> None:
    """As in claims."""
    node, _ = relaying(request(port=0))
    assert of_kind(node.effects, SendPacket)[0].to == address_of(BOB)


def test_without_a_source_the_answer_goes_to_the_packets() -> None:
    """As with pings."""
    node = Driven(quiet()).start()
    asked = replace(request(), source=None)
    (ping,) = sent(node.hear(asked, source=address_of("seen")), Ping)
    (packet,) = of_kind(node.hear(Ack(ping.seq_no)), SendPacket)
    assert packet.to == address_of("seen")


def test_relayed_pings_are_bounded() -> None:
    """The asker has other helpers; and each relayed ping frees its place again."""
    node = Driven(quiet(MembershipConfig(max_relays=2))).start()
    node.hear(*(request(number) for number in range(3)))
    assert counted(node.effects).count("dropped.relays-full") == 1
    node.advance(0.6)
    assert sent(node.hear(request(4)), Ping)


# --- Every second probe goes to the next member on the ring of names.


NAMES = [f"n{number}" for number in range(9)]
EVEN = dataclasses.replace(quiet(), even_probing=True)


def after_us(names: list[str]) -> str:
    """By definition: the nearest place above ours, around the ring."""
    return min(names, key=lambda name: (place_of(name) - place_of("me")) % 2**64)


def probed(
    config: MembershipConfig, periods: int, gone: tuple[str, ...] = ()
) -> list[str]:
    """Whom a node probes, all answering."""
    node = Driven(config).start(*NAMES)
    for name in gone:
        node.hear(dead(name))
    targets = []
    for _ in range(periods * 10):
        for to, message in sent_to(node.advance(0.1)):
            if isinstance(message, Ping):
                targets.append(str(message.node))
                node.hear(Ack(message.seq_no), source=to)
    return targets


def test_every_second_probe_is_the_successors() -> None:
    """And between those the list goes on, each once."""
    targets = probed(EVEN, 18)
    first = targets.index(after_us(NAMES)) % 2
    assert set(targets[first::2][:8]) == {after_us(NAMES)}
    assert set(targets[1 - first :: 2][:9]) == set(NAMES)


def test_the_next_one_alive_takes_the_place_of_the_dead() -> None:
    """So everyone has somebody who looks after it."""
    gone = after_us(NAMES)
    heir = after_us([name for name in NAMES if name != gone])
    targets = probed(EVEN, 10, gone=(gone,))
    assert targets.count(heir) >= 5


def test_a_suspect_successor_is_left_to_its_confirmers() -> None:
    """Those behind it on the ring must not go without."""
    suspected = after_us(NAMES)
    heir = after_us([name for name in NAMES if name != suspected])
    node = Driven(EVEN).start(*NAMES)
    node.hear(suspect(suspected))
    effects = node.advance(2.0)
    assert heir in {str(ping.node) for ping in sent(effects, Ping)}


def test_the_ring_is_as_fair_as_its_hash() -> None:
    """Places of many names are spread over the whole ring."""
    places = sorted(place_of(NodeName(f"host-{number}")) for number in range(1000))
    assert places[0] < 2**64 / 100 and places[-1] > 2**64 * 0.99


# --- Who comes before us on the ring pings us every other period, or is pinged at once.


RING_NAMES = [f"n{number}" for number in range(40)]


BEFORE_US = sorted(
    RING_NAMES, key=lambda name: (place_of("me") - place_of(name)) % 2**64
)
"""The nearest place below ours first, around the ring."""
NEAREST = BEFORE_US[0]


def listening(tagged: bool = True, seed: int = 0) -> Driven:
    """A node that has found out who comes before it."""
    node = Driven(EVEN, seed=seed).start()
    node.hear(
        *(alive(name, meta=proven(name) if tagged else b"") for name in RING_NAMES)
    )
    run(node, 2.1)
    return node


def run(
    node: Driven, seconds: float, predecessor_watchdog: float = 0.0
) -> list[tuple[float, str]]:
    """
    Whom it pings when, with all answering; *rhythm*: seconds between the pings that
    it gets from who comes before it.
    """
    probed: list[tuple[float, str]] = []
    begun = next_ping = node.now
    while node.now < begun + seconds - 1e-9:
        if predecessor_watchdog and node.now >= next_ping - 1e-9:
            next_ping += predecessor_watchdog
            hear_ping(node, NEAREST)
        for to, message in sent_to(node.advance(0.05)):
            if isinstance(message, Ping):
                probed.append((round(node.now - begun, 2), str(message.node)))
                node.hear(Ack(message.seq_no), source=to)
    return probed


def hear_ping(node: Driven, name: str) -> None:
    ping = Ping(7, ME, address_of(name), NodeName(name))
    node.hear(ping, source=address_of(name))


def tries(probed: list[tuple[float, str]], name: str = NEAREST) -> list[float]:
    return [at for at, whom in probed if whom == name]


def test_a_missed_beat_is_a_reason_to_probe_at_once() -> None:
    """Two periods and two path timeouts after its last ping."""
    node = listening()
    run(node, 4.0, predecessor_watchdog=2.0)
    hear_ping(node, NEAREST)
    assert tries(run(node, 2.0)) == []
    assert tries(run(node, 0.15)) != []


def test_while_the_rhythm_holds_nobody_is_probed_out_of_turn() -> None:
    """It costs no packet: a probe a period, as ever."""
    assert len(run(listening(), 20.0, predecessor_watchdog=2.0)) == 20


def test_who_lives_and_keeps_another_rhythm_is_asked_less_and_less() -> None:
    """One more time is waited for, then two, then four, and no more."""
    node = listening()
    in_turn = {at for at, _ in run(listening(), 40.0, predecessor_watchdog=2.0)}
    extra = [at for at in tries(run(node, 40.0)) if at not in in_turn]
    waits = [round(after - at, 1) for at, after in pairwise(extra)]
    assert waits[:4] == [2.1, 4.2, 8.4, 8.4]


@pytest.mark.parametrize("why", ["suspected", "an agent", "slept"])
def test_nobody_is_waited_for_who_need_not_have_pinged_us(why: str) -> None:
    """A suspect is looked after, an agent knows no ring; and we may have slept."""
    node = listening(tagged=why != "an agent")
    run(node, 4.0, predecessor_watchdog=2.0)
    if why == "suspected":
        node.hear(suspect(NEAREST))
    if why == "slept":
        run(node, 1.0)
        node.feed(Stalled(1.0))
    assert len(run(node, 2.0)) == 2


def test_the_one_before_the_dead_one_takes_its_place() -> None:
    """And has two periods to find that out."""
    node = listening()
    node.hear(dead(NEAREST))
    assert tries(run(node, 5.0), BEFORE_US[1]) != []


def test_silence_during_a_round_is_looked_into_after_it() -> None:
    """One round runs at a time."""
    node = listening()
    phase = run(node, 1.0)[0][0]
    run(node, phase + 0.05)
    hear_ping(node, NEAREST)
    run(node, 1.9)
    ((to, ping),) = sent_to(node.advance(0.1))
    assert isinstance(ping, Ping)
    assert tries(run(node, 0.1)) == []
    answered = sent_to(node.hear(Ack(ping.seq_no), source=to))
    assert [at for at, _ in answered] == [address_of(NEAREST)]


# --- Timeouts follow the round trip measured to each member.


LAN = MembershipConfig.lan()
KEY = AuthorKey(b"k" * 32)


def member(
    rtt: float | None, rtts: tuple[float, ...] = (), key: AuthorKey | None = KEY
) -> MemberRecord:
    return MemberRecord(
        NodeName("bob"), Address("10.0.0.2", 1), key=key, rtt=rtt, rtts=rtts
    )


@pytest.mark.parametrize(
    ("rtt", "rtts", "patience"),
    [
        (None, (), 0.3),
        (0.001, (), 0.05),
        (0.04, (), 0.08),
        (0.04, (0.01, 0.1), 0.2),
        (2.0, (), 0.3),
    ],
)
def test_a_ping_gets_twice_the_round_trip(
    rtt: float | None, rtts: tuple[float, ...], patience: float
) -> None:
    """The slowest of the last few, within 50 and 300 ms; nobody measured: the most."""
    assert RttTimeouts(LAN).ack(member(rtt, rtts)) == pytest.approx(patience)


@pytest.mark.parametrize(
    ("rtts", "patience"),
    [((), 0.3), ((0.001,) * 3, 0.3), ((0.001,) * 4, 0.05), ((0.001, 0.1) * 2, 0.2)],
)
def test_who_was_never_measured_is_as_far_as_the_farthest_known(
    rtts: tuple[float, ...], patience: float
) -> None:
    """Of the last 32 round trips to anyone, if there were four."""
    rtt_timeouts = RttTimeouts(LAN)
    for rtt in rtts:
        rtt_timeouts.measured(rtt)
    assert rtt_timeouts.ack(member(None)) == pytest.approx(patience)
    assert rtt_timeouts.ack(member(0.04)) == pytest.approx(0.08)


def test_round_trips_of_long_ago_say_nothing() -> None:
    """What was slow once is forgotten after 32 others."""
    rtt_timeouts = RttTimeouts(LAN)
    for rtt in (0.2, *(0.001,) * 32):
        rtt_timeouts.measured(rtt)
    assert rtt_timeouts.ack(member(None)) == pytest.approx(0.05)


@pytest.mark.parametrize(("rtt", "length"), [(0.001, 0.5), (0.1, 0.6), (0.5, 0.9)])
def test_a_round_lasts_three_such_times(rtt: float, length: float) -> None:
    """Ping, helper, and a margin; half a second at least, a period at most."""
    assert RttTimeouts(LAN).round(member(rtt)) == pytest.approx(length)


@pytest.mark.parametrize(
    ("rtt", "looks"),
    [
        (None, (0.15, 0.075, 0.0075, 0.005)),
        (0.001, (0.05, 0.025, 0.0075, 0.005)),
        (0.04, (0.08, 0.06, 0.04)),
        (0.2, (0.15, 0.075)),
    ],
)
def test_last_looks_leave_time_for_the_answer(
    rtt: float | None, looks: tuple[float, ...]
) -> None:
    """The last one a round trip before the end of a death check, or half way."""
    assert RttTimeouts(LAN).death_check(member(rtt)) == pytest.approx(looks)


def test_without_identity_or_rule_memberlists_time_holds() -> None:
    """0.5 s until helpers are asked, a period until the suspicion."""
    plain = RttTimeouts(
        dataclasses.replace(LAN, path_timeout_most=0.0, suspect_after=0.0)
    )
    for rtt_timeouts, entry in (
        (RttTimeouts(LAN), member(0.001, key=None)),
        (plain, member(0.001)),
    ):
        assert (rtt_timeouts.ack(entry), rtt_timeouts.round(entry)) == (0.5, 1.0)


# --- What is wrong with a member that stays a member: told once, and when it is over.


STAYS = SerfStatus.ALIVE


def diagnosis(*names: str, leaving: str = "") -> Diagnosis:
    """Of a node among *names*, of whom one, or the node itself, is *leaving*."""
    members = Members(MemberRecord(ME, MY_ADDRESS, serf_status=STAYS), Random(0))
    for name in names:
        members.list_anew(
            MemberRecord(alive(name).node, address_of(name), serf_status=STAYS)
        )
    for entry in members:
        if entry.name == leaving:
            entry.serf_status = SerfStatus.LEAVING
    return Diagnosis(members)


def silent_rounds(diagnosed: Diagnosis, count: int) -> list[Warned]:
    """What is told in *count* rounds in which only TCP brought an answer."""
    effects = [diagnosed.answered_by_tcp_only(BOB) for _ in range(count)]
    return [warned for some in effects for warned in notified(some, Warned)]


def test_blocked_udp_is_told_once_until_it_is_over() -> None:
    """And again when it comes again."""
    diagnosed = diagnosis(BOB)
    assert len(silent_rounds(diagnosed, ROUNDS_BEFORE_TOLD)) == 1
    assert silent_rounds(diagnosed, 5) == []
    assert notified(diagnosed.answered_by_udp(BOB), WarningOver) == [
        WarningOver(BOB, "udp")
    ]
    assert diagnosed.answered_by_udp(BOB) == []
    assert silent_rounds(diagnosed, ROUNDS_BEFORE_TOLD)


def test_a_single_round_tells_nothing_of_udp() -> None:
    """Nor two with one between them that UDP answered: that was loss."""
    diagnosed = diagnosis(BOB)
    for _ in range(5):
        assert silent_rounds(diagnosed, ROUNDS_BEFORE_TOLD - 1) == []
        assert diagnosed.answered_by_udp(BOB) == []


@pytest.mark.parametrize("who", [ME, BOB])
def test_nothing_is_told_while_one_of_the_two_leaves(who: NodeName) -> None:
    """Who leaves closes its ports one after the other."""
    diagnosed = diagnosis(BOB, leaving=who)
    assert silent_rounds(diagnosed, 2 * ROUNDS_BEFORE_TOLD) == []


def test_a_member_with_another_key_is_named() -> None:
    """After a few packets; over as soon as one can be read."""
    node = Driven(quiet()).start(BOB, EVE)
    refused = PacketRefused(address_of(EVE), "no key fits", key=True)
    told = []
    for _ in range(5):
        node.now += 1
        told += notified(node.feed(refused), Warned)
    (warned,) = told
    assert (warned.member, warned.kind) == (EVE, "key")
    assert address_of(EVE).host in warned.what
    over = node.hear(alive(), source=address_of(EVE))
    assert notified(over, WarningOver) == [WarningOver(EVE, "key")]
    assert not notified(node.hear(alive(), source=address_of(EVE)), WarningOver)


def test_one_damaged_packet_and_other_nonsense_tell_nothing() -> None:
    """Nor do strangers, nor a stream of a host where several live."""
    diagnosed = diagnosis(BOB)
    assert diagnosed.refused(address_of(BOB), 1.0) == []
    for second in range(2, 9):
        assert diagnosed.refused(Address("10.7.7.7", 1), float(second)) == []
    node = Driven(quiet()).start(BOB)
    for _ in range(9):
        node.now += 1
        assert not node.feed(PacketRefused(address_of(BOB), "garbage"))


def test_a_stream_with_another_key_names_the_one_member_of_its_host() -> None:
    """Its port tells nothing."""
    diagnosed = diagnosis(BOB)
    source = Address(address_of(BOB).host, 50_000)
    assert notified(diagnosed.refused(source, 1.0), Warned)[0].member == BOB
    members = Members(MemberRecord(ME, MY_ADDRESS), Random(0))
    for name, port in ((BOB, 1), (EVE, 2)):
        members.list_anew(MemberRecord(name, Address("10.1.1.1", port)))
    diagnosed = Diagnosis(members)
    assert diagnosed.refused(Address("10.1.1.1", 50_000), 1.0) == []
    assert diagnosed.answered_by_udp(BOB) == []
