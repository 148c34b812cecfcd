"""Tests that members that come and go displace neither live nor cut-off members."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.membership.events import ForgetMember, PersistMember
from gossipchat.cluster.membership.extensions.heal import MAX_CANDIDATES
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from gossipchat.cluster.membership.remembered import MAX_DEPARTED, worth_remembering
from gossipchat.cluster.membership.swim.updates import apply_dead
from gossipchat.cluster.wire.memberlist import Ping
from gossipchat.cluster.wire.serf import encode_tags
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Harness, alive, dead

CONFIG = b.quiet_config(probe_interval=900.0, reap_interval=15.0)
EPHEMERAL = encode_tags({KIND_TAG: EPHEMERAL_KIND})


def join_and_crash(node: Harness, count: int) -> None:
    for name in b.numbered_names(count):
        node.receive(alive(name), dead(name))
        node.advance(0.001)


def saved_names(node: Harness) -> set[str]:
    saved: set[str] = set()
    for effect in node.effects:
        if isinstance(effect, PersistMember):
            saved.add(effect.name)
        elif isinstance(effect, ForgetMember):
            saved.discard(effect.name)
    return saved


def test_crashed_members_are_deleted_from_disk_but_a_cut_off_one_is_not() -> None:
    node = Harness(CONFIG).start()
    node.receive(alive(BOB), alive(EVE))
    node.advance(60)
    node.receive(dead(BOB))

    join_and_crash(node, 3 * MAX_DEPARTED)

    assert {BOB, EVE, b.numbered_names(3 * MAX_DEPARTED)[-2]} <= saved_names(node)
    assert len(saved_names(node)) <= MAX_DEPARTED + 2


@pytest.mark.parametrize("far_count", [1, MAX_DEPARTED, 2 * MAX_DEPARTED])
def test_ephemeral_members_never_displace_a_cut_off_member_on_disk(
    far_count: int,
) -> None:
    """The workers have run for longer than the far side, and die later."""
    far_side = {f"far{number}" for number in range(far_count)}
    workers = b.numbered_names(2 * MAX_DEPARTED)
    node = Harness(CONFIG).start()
    node.receive(*(alive(name, meta=EPHEMERAL) for name in workers))
    node.advance(10)
    node.receive(*map(alive, sorted(far_side)))
    node.receive(*map(dead, sorted(far_side)))
    node.advance(10)
    node.receive(*map(dead, workers))

    node.receive(alive(BOB, meta=EPHEMERAL))

    assert far_side <= saved_names(node)
    assert len(saved_names(node) - {BOB}) == max(far_count, MAX_DEPARTED)


def test_steady_members_that_crashed_do_not_displace_one_that_fell_silent() -> None:
    workers = b.numbered_names(2 * MAX_DEPARTED)
    node = Harness(CONFIG).start()
    node.receive(*map(alive, workers), alive(BOB))
    node.advance(10)
    node.receive(dead(BOB))
    node.advance(10)
    for name in workers:
        apply_dead(node.membership.state, dead(name), node.now, crash_confirmed=True)

    node.receive(alive(EVE))

    assert BOB in saved_names(node)
    assert len(saved_names(node) - {EVE}) == MAX_DEPARTED


@pytest.mark.parametrize("have_workers_left", [False, True])
def test_ephemeral_members_do_not_displace_one_that_left_with_its_data(
    have_workers_left: bool,
) -> None:
    durable = b.stored(BOB, left=True)
    workers = [
        replace(b.stored(name, left=have_workers_left), is_ephemeral=True, wall_ms=1)
        for name in b.numbered_names(2 * MAX_DEPARTED)
    ]

    assert durable in worth_remembering([*workers, durable])
    assert durable in worth_remembering([*workers, durable], limit=MAX_DEPARTED)


def test_members_that_leave_do_not_displace_a_live_ephemeral_one_on_disk() -> None:
    node = Harness(CONFIG).start()
    node.receive(alive(BOB, meta=EPHEMERAL))
    (worker,) = node.effects.of(PersistMember)
    left = [b.stored(name, left=True) for name in b.numbered_names(MAX_DEPARTED)]

    assert worth_remembering([*left, worker])[0] == worker


def test_partition_deletes_nothing_from_disk_until_a_member_joins() -> None:
    """The members that are deleted then are saved again after they return."""
    far_side = b.numbered_names(2 * MAX_DEPARTED)
    node = Harness(CONFIG).start()
    node.receive(alive(EVE), *map(alive, far_side))
    node.receive(*map(dead, far_side))
    node.advance(20)
    assert saved_names(node) == {EVE, *far_side}

    node.receive(alive(BOB))
    assert len(saved_names(node)) <= MAX_DEPARTED + 2

    node.receive(*(alive(name, 2) for name in far_side))
    node.advance(20)
    assert saved_names(node) == {BOB, EVE, *far_side}


def test_dead_member_that_was_evicted_from_a_full_list_is_still_pinged() -> None:
    node = Harness(b.quiet_config(max_members=4), auto_ack=True).start(BOB, EVE)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB))

    for name in b.numbered_names(5):
        node.advance(0.1)
        node.receive(alive(name), dead(name, by=name))

    assert node.status(BOB) is None
    assert node.advance(5).sent(Ping, to=BOB)


def test_earlier_deaths_are_still_pinged_after_many_later_ones() -> None:
    far_side = [f"far{number}" for number in range(20)]
    node = Harness(b.quiet_config()).start(*far_side)
    node.receive(*(dead(name, by=b.ME) for name in far_side))
    node.advance(10)

    join_and_crash(node, 2 * MAX_CANDIDATES)

    assert {ping.node for ping in node.advance(60).sent(Ping)} & {*far_side}
