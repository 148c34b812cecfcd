"""Tests for the extra pings that shorten the wait for the end of a partition."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import WantLink
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.heal import DEAD_MEMBER_PINGS
from gossipchat.cluster.wire.frames import ClaimKind
from gossipchat.cluster.wire.memberlist import Ping
from testbed.team_builder import TeamBuilder
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, ME, Harness

TEN_MINUTES = 600

FAR_SIDE = [NodeName(f"far{number}") for number in range(8)]


def new_node(
    live: int,
    *,
    roster: TeamRoster | None = None,
    stored_members: tuple[events.PersistMember, ...] = (),
) -> Harness:
    """Start a node on a side with ``live`` members, of which it is one."""
    node = Harness(
        b.quiet_config(), auto_ack=True, roster=roster, stored_members=stored_members
    )
    return node.start().add_nodes(*b.numbered_names(live - 1))


def lose(node: Harness, names: Sequence[NodeName]) -> None:
    node.add_nodes(*names)
    node.unresponsive.update(map(b.address_of, names))
    for name in names:
        node.receive(b.dead(name, by=ME))
        node.advance_until(name, Status.DEAD, limit=1)


def count_pings(node: Harness, names: Sequence[NodeName], seconds: float) -> int:
    return sum(ping.node in names for ping in node.advance(seconds).sent(Ping))


def extra_rate(node: Harness, names: Sequence[NodeName], live: int) -> float:
    """Return the extra pings per second if all ``live`` members act like this node."""
    pings = count_pings(node, names, TEN_MINUTES)
    return pings * live / TEN_MINUTES - DEAD_MEMBER_PINGS


@pytest.mark.parametrize(("live", "lost"), [(6, 8), (14, 2), (40, 1)])
def test_side_of_any_size_sends_four_extra_pings_per_second(
    live: int, lost: int
) -> None:
    node = new_node(live)
    lose(node, FAR_SIDE[:lost])

    assert extra_rate(node, FAR_SIDE, live) == pytest.approx(4, abs=1)


@pytest.mark.parametrize("live", [1, 2, 4])
def test_member_of_a_small_side_sends_one_ping_per_probe_period(live: int) -> None:
    node = new_node(live)
    lose(node, FAR_SIDE)

    assert [count_pings(node, FAR_SIDE, 1) for _ in range(30)] == [1] * 30


def test_extra_pings_end_ten_minutes_after_the_loss() -> None:
    node = new_node(4)
    lose(node, FAR_SIDE)
    node.advance(TEN_MINUTES - 20)
    assert count_pings(node, FAR_SIDE, 10) == 10

    node.advance(10)

    assert extra_rate(node, FAR_SIDE, live=4) == pytest.approx(0, abs=0.05)


def test_extra_pings_do_not_dial_team_devices() -> None:
    team = TeamBuilder.of("anna")
    keys = [b.local_node().key, *map(b.key_of, [*b.numbered_names(3), BOB])]
    roster = replace(team.roster, devices=dict.fromkeys(keys, team.person("anna")))
    node = new_node(4, roster=roster)
    lose(node, [BOB])

    effects = node.advance(32)

    assert len(effects.sent(Ping, to=BOB)) == 32
    assert len(effects.of(WantLink)) == 32 * DEAD_MEMBER_PINGS / 4


def test_extra_pings_stop_during_a_heal() -> None:
    node = new_node(4)
    lose(node, FAR_SIDE)
    node.advance(20)

    pings = 0
    for _ in range(32):
        node.membership.state.healing.progress.frame_sent(node.now)
        pings += count_pings(node, FAR_SIDE, 1)

    assert pings == 32 * DEAD_MEMBER_PINGS / 4


def test_member_that_has_crashed_gets_no_extra_pings() -> None:
    node = new_node(4).add_nodes(BOB)
    node.unresponsive.add(b.address_of(BOB))
    node.receive_frame(b.key_of("peer"), b.short_claims(ClaimKind.CRASHED, BOB))
    node.advance_until(BOB, Status.DEAD, limit=5)

    assert extra_rate(node, [BOB], live=4) == pytest.approx(0, abs=0.05)


def test_member_that_has_left_gets_no_pings() -> None:
    node = new_node(4).add_nodes(BOB)
    node.receive(b.dead(BOB, by=BOB))

    assert count_pings(node, [BOB], 60) == 0


def test_serf_agent_gets_no_extra_pings() -> None:
    node = new_node(4)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(b.alive(BOB), b.dead(BOB, by=ME))
    node.advance_until(BOB, Status.DEAD, limit=1)

    assert extra_rate(node, [BOB], live=4) == pytest.approx(0, abs=0.05)


def test_restart_does_not_resume_the_extra_pings() -> None:
    stored = events.PersistMember(BOB, b.address_of(BOB), key=b.key_of(BOB))
    node = new_node(4, stored_members=(stored,))
    node.unresponsive.add(b.address_of(BOB))

    assert extra_rate(node, [BOB], live=4) == pytest.approx(0, abs=0.05)
