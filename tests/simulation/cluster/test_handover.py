"""Test the handover of keys between simulated workers."""

from collections.abc import Callable, Hashable, Iterable
from typing import Any

import pytest

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.handover.events import OVERDUE_COUNTER, KeysMoved, TakeWork
from gossipchat.cluster.handover.messages import Report, encode_report, record_of
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.membership.events import ShareRecords, Status, TagsRequest
from gossipchat.cluster.membership.identity import (
    EPHEMERAL_KIND,
    FOLLOWER_TAG,
    KIND_TAG,
)
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.requests.messages import HANDOVER_NAME
from gossipchat.cluster.transfers.events import DialTransfer
from gossipchat.cluster.wire.frames import Rows
from gossipchat.library.keys.hashing import owner_of
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.handover_scenario import GRACE, ROLE, TAGS, HandoverScenario
from testbed.simulator.requests import Handler
from tests.simulation.builders import seeds

pytestmark = pytest.mark.full

KEYS = tuple(b"key-%d" % number for number in range(60))


class Program:
    """A follower that records its items, and finishes with them unless it is stuck."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        name: str,
        *,
        grace: float | None = GRACE,
        follows: bool = True,
        min_members: int = 1,
    ) -> None:
        cluster.grace = grace
        tags = {KIND_TAG: EPHEMERAL_KIND, **ROLE}
        self.node = cluster.start(name, ["seed"], tags=tags)
        self.node.requests.handlers["echo"] = Handler()
        self.items: list[KeysMoved] = []
        self.held: set[bytes] = set()
        self.is_stuck = False
        self.finish: Callable[[], None] = lambda: None
        if follows:
            self.node.keys.follow(self.move, KEYS, tags=TAGS, min_members=min_members)
        cluster.run(0.1)
        if grace is not None:
            self.node.keys.send(TakeWork())

    def move(self, item: KeysMoved, finish: Callable[[], None]) -> None:
        self.items.append(item)
        self.held = (self.held - item.lost) | item.gained
        self.finish = finish
        if not self.is_stuck:
            finish()

    @property
    def lost(self) -> set[bytes]:
        return {key for item in self.items for key in item.lost}

    @property
    def taken(self) -> set[bytes]:
        return {key for item in self.items for key in item.taken}


def start(names: str, **options: Any) -> tuple[SimulatedCluster, list[Program]]:
    cluster = SimulatedCluster(seed=0)
    cluster.kv_config = KvConfig()
    cluster.grace = GRACE
    cluster.start("seed", tags={KIND_TAG: EPHEMERAL_KIND})
    programs = [Program(cluster, name, **options) for name in names]
    cluster.run(10)
    for program in programs:
        program.items.clear()
    return cluster, programs


def share(name: str, names: Iterable[str]) -> set[bytes]:
    return {key for key in KEYS if owner_of(key, list(names)) == name}


def until_dead(cluster: SimulatedCluster, name: str, observer: str = "seed") -> None:
    node = cluster.nodes[observer]
    assert cluster.run_until(lambda: node.status_of(name) is Status.DEAD, timeout=60)


def call(cluster: SimulatedCluster, key: bytes, **options: Any) -> Hashable:
    return cluster.nodes["seed"].requests.call(
        "echo", b"hi", key=key, tags=TAGS, **options
    )


def result_of(cluster: SimulatedCluster, token: Hashable) -> Any:
    return cluster.nodes["seed"].requests.results.get(token)


# --- Random deploys -------------------------------------------------------------------


@seeds(100, in_ci=6)
def test_random_deploys_never_share_a_key_or_lose_a_count(seed: int) -> None:
    scenario = HandoverScenario(seed)

    assert scenario.run() == []
    assert sum(len(item.lost) for w in scenario.workers for _, item in w.items) > 24


@seeds(100, in_ci=4)
def test_random_faults_end_in_taken_keys_and_bounded_waits(seed: int) -> None:
    assert HandoverScenario(seed, with_faults=True).run() == []


# --- Waits ----------------------------------------------------------------------------


def test_crash_moves_keys_at_the_verdict_despite_a_frozen_bystander() -> None:
    cluster, (a, _, _, _) = start("abcd")
    cluster.crash("b")
    until_dead(cluster, "b", observer="a")
    cluster.run(0.001)
    assert a.held == share("a", "acd")

    cluster.pause("d")
    cluster.nodes["c"].requests.drain()
    cluster.run(0.1)

    assert a.held == share("a", "ad")


def test_stuck_holder_is_awaited_for_its_own_grace_and_then_warns() -> None:
    cluster, (a,) = start("a", grace=3)
    a.is_stuck = True

    b = Program(cluster, "b", grace=60)
    token = call(cluster, min(share("b", "ab")))
    cluster.run(2.5)
    assert (b.held, result_of(cluster, token)) == (set(), None)
    cluster.run(0.6)

    assert b.held == share("b", "ab")
    assert result_of(cluster, token).member == "b"
    assert a.node.counters[OVERDUE_COUNTER] == 1
    assert b.node.keys.failures == []


def test_slow_request_delays_only_its_own_key() -> None:
    cluster, (a,) = start("a")
    slow = min(share("b", "ab"))
    a.node.requests.handlers["echo"] = Handler(seconds=4)
    token = call(cluster, slow, retry=True)
    cluster.run(0.1)

    b = Program(cluster, "b")
    cluster.run(1)
    assert b.held == share("b", "ab") - {slow}
    cluster.run(3)

    assert slow in b.held
    assert result_of(cluster, token).member == "a"
    assert b.node.requests.started == []


def test_loss_behind_a_hanging_handler_comes_in_time_to_save() -> None:
    cluster, (a, b) = start("ab")
    key = min(a.held)
    a.node.requests.handlers["echo"] = Handler(seconds=100)
    call(cluster, key)
    cluster.run(0.1)

    a.node.requests.drain()
    cluster.run(0.75 * GRACE - 0.1)
    assert key not in a.lost
    cluster.run(0.2)

    assert key in a.lost - a.taken
    assert key in b.held


def test_gain_and_leave_wait_for_rows_that_are_slow_to_arrive() -> None:
    cluster, (a, b) = start("ab")
    held_back: list[SendFrames] = []
    send_frames = a.node._effect_handlers[SendFrames]

    def delay_rows(effect: SendFrames) -> None:
        is_delayed = held_back or any(isinstance(each, Rows) for each in effect.frames)
        (held_back.append if is_delayed else send_frames)(effect)

    a.node._effect_handlers[SendFrames] = delay_rows
    a.is_stuck = True
    a.node.requests.drain()
    cluster.run(0.1)
    a.node.store.write("saved", b"42")
    a.finish()
    cluster.run(1)
    assert b.held == share("b", "ab")
    assert not a.node.keys.machine.is_handed_over(cluster.scheduler.now)

    for effect in held_back:
        send_frames(effect)
    cluster.run(0.1)

    assert b.held == set(KEYS)
    assert b.node.store.values() == {"saved": b"42"}
    assert a.node.keys.machine.is_handed_over(cluster.scheduler.now)


def test_saves_share_frames_but_do_not_wait_for_a_slow_program() -> None:
    cluster, (a, b) = start("ab")
    a.is_stuck = True
    a.node.requests.drain()
    cluster.run(0.1)

    for number in range(5):
        a.node.store.write(f"saved/{number}", b"")
        cluster.run(0.05)
    assert b.node.store.values() == {}
    cluster.run(0.5)

    assert len(b.node.store.values()) == 5


def test_newcomer_waits_for_a_suspect_that_its_seed_does_not_name() -> None:
    cluster, (a, b) = start("ab")
    cluster.pause("a")
    assert cluster.run_until(lambda: b.node.status_of("a") is Status.SUSPECT, 5)

    c = Program(cluster, "c")
    cluster.run(0.5)
    assert c.held.isdisjoint(a.held)
    cluster.resume("a")
    cluster.run(3)

    assert c.held == share("c", "abc")
    assert a.taken == set()


def test_newcomer_asks_a_member_that_has_only_just_subscribed() -> None:
    cluster, (a,) = start("a", follows=False)
    for number in range(10):  # This uses up the flood's burst.
        a.node.handle(TagsRequest(request_id=object(), put={"load": str(number)}))
        cluster.run(0.01)
    a.is_stuck = True
    a.node.keys.follow(a.move, KEYS, tags=TAGS)
    cluster.run(0.005)

    b = Program(cluster, "b")
    cluster.run(3)

    assert (a.held, b.held) == (set(KEYS), set())


def test_keys_are_handed_over_across_a_detour() -> None:
    cluster, (a, b) = start("ab")
    cluster.partition(["a"], ["b"])
    cluster.run(20)
    a.is_stuck = True

    a.node.handle(TagsRequest(request_id=object(), put={}, drop=("role",)))
    cluster.run(3)
    assert b.held == share("b", "ab")
    a.finish()
    cluster.run(0.1)

    assert b.held == set(KEYS)


# --- Pauses and partitions ------------------------------------------------------------


def test_pause_that_nobody_acted_on_costs_no_keys() -> None:
    cluster, (a, _) = start("ab")
    cluster.pause("a")
    cluster.run(3)
    assert a.node.keys.current_until < cluster.scheduler.now

    cluster.resume("a")
    cluster.run(0.1)

    assert a.node.keys.current_until > cluster.scheduler.now
    assert a.items == []


@pytest.mark.parametrize("has_newcomer", [False, True])
def test_paused_member_gets_taken_and_its_stand_ins_do_not(has_newcomer: bool) -> None:
    cluster, (a, *others) = start("ab")
    before = a.held
    cluster.pause("a")
    until_dead(cluster, "a")
    others += [Program(cluster, "c")] if has_newcomer else []
    cluster.run(1)

    cluster.resume("a")
    cluster.run(5)

    assert a.taken == a.lost == before
    assert a.held == share("a", "abc" if has_newcomer else "ab")
    assert [each.taken for each in others] == [set()] * len(others)


def test_member_that_is_stopped_during_its_pause_does_not_save() -> None:
    cluster, (a, _) = start("ab")
    before = a.held
    cluster.pause("a")
    until_dead(cluster, "a", observer="b")
    cluster.run(1)
    a.node.requests.drain()

    cluster.resume("a")
    cluster.run(GRACE)

    assert a.taken == before


def test_both_sides_of_a_partition_get_taken() -> None:
    cluster, (a, b) = start("ab")
    cluster.partition(["a"], ["b", "seed"])
    assert cluster.run_until(lambda: a.held == b.held == set(KEYS), timeout=60)

    cluster.heal()
    cluster.run(30)

    assert a.taken == b.taken == set(KEYS)
    assert (a.held, b.held) == (share("a", "ab"), share("b", "ab"))


def test_workers_of_two_clusters_that_merge_get_taken() -> None:
    cluster, (a,) = start("a")
    cluster.add_node("b", hostname="b")
    cluster.partition(["a", "seed"], ["b"])
    b = Program(cluster, "b")
    cluster.run(10)
    assert a.held == b.held == set(KEYS)

    cluster.heal()
    cluster.run(60)

    assert a.taken >= a.held == share("a", "ab")
    assert b.taken >= b.held == share("b", "ab")


def test_report_that_a_later_one_has_overtaken_takes_no_keys() -> None:
    """Under load, a holder tells a newcomer its keys on a second, slower connection."""
    cluster, (a,) = start("a")
    b = Program(cluster, "b")
    cluster.run(1)
    assert b.held == share("b", "ab")
    late = Report(
        sender=record_of(a.node.key, a.node.running_peer.membership.view.local),
        serial=1,
        releasing=frozenset(),
        remaining_ms=0,
        contested=None,
        contested_serial=1,
        rows=[],
        records=[],
        is_stale=False,
        holds_keys=True,
        wants_rows=False,
        missed_ms=None,
    )

    a.node.requests.call(HANDOVER_NAME, encode_report(late), member="b")
    cluster.run(1)

    assert b.taken == set()


def test_majority_keeps_its_keys_when_a_cut_off_member_returns() -> None:
    cluster, (a, b, c) = start("abc", min_members=2)
    cluster.partition(["c"], ["a", "b", "seed"])
    cluster.run(30)
    assert c.taken == share("c", "abc")

    cluster.heal()
    cluster.run(30)

    assert a.lost | b.lost == c.held == share("c", "abc")
    assert a.taken == b.taken == set()


def test_follower_without_its_min_members_refuses_requests() -> None:
    cluster, _ = start("a", min_members=2)

    token = call(cluster, KEYS[0])
    cluster.run(0.1)

    assert isinstance(result_of(cluster, token).value, RefusedError)


# --- Other members --------------------------------------------------------------------


def test_members_that_follow_no_keys_send_nothing_for_a_join_or_a_leave() -> None:
    cluster, (a, _) = start("ab", follows=False)
    sent: list[type] = []
    cluster.on_effect = lambda node, effect: sent.append(type(effect))

    Program(cluster, "c", follows=False)
    a.node.requests.drain()
    cluster.run(30)

    assert {DialTransfer, ShareRecords}.isdisjoint(sent)
    assert FOLLOWER_TAG not in a.node.running_peer.membership.view.local.tags


def test_member_of_an_earlier_release_is_never_awaited() -> None:
    cluster, (a,) = start("a")
    old = Program(cluster, "old", grace=None, follows=False)
    cluster.run(1)
    assert a.held == share("a", ["a", "old"])

    old.node.requests.drain()
    cluster.run(0.01)

    assert a.held == set(KEYS)


def test_false_verdict_costs_every_key_if_an_earlier_release_is_a_candidate() -> None:
    """Such a member cannot say whether it has gained them."""
    cluster, (a,) = start("a")
    Program(cluster, "old", grace=None, follows=False)
    cluster.run(5)
    cluster.pause("a")
    until_dead(cluster, "a")
    cluster.run(1)

    cluster.resume("a")
    cluster.run(3)

    assert a.taken == a.held == share("a", ["a", "old"])


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x90", bytes(100_000)], ids=len)
def test_malformed_report_is_counted_and_changes_nothing(payload: bytes) -> None:
    cluster, (a,) = start("a")

    token = cluster.nodes["seed"].requests.call(HANDOVER_NAME, payload, member="a")
    cluster.run(1)

    assert result_of(cluster, token).value == b""
    assert a.node.counters["dropped.report_malformed"] == 1
    assert a.items == []
