"""Feeds of which the last run alone counts."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import BatchesArrived, BatchesNotPersisted, RegisterChanged
from gossipchat.log.batch import Batch
from gossipchat.log.feed import REGISTERS
from gossipchat.wire.frames import Batches, Digest, Want
from tests.unit.replication.builders import (
    ReplicationHarness,
    author,
    have,
    next_batch,
    want,
)


def register(number: int, first: int, entries: int = 1, size: int = 20) -> Batch:
    return next_batch(author(number).for_register(REGISTERS[0], first), entries, size)


VERSIONS = [register(1, 2), register(1, 3, 2), register(1, 90), register(1, 89, 2)]
FEED = VERSIONS[0].feed


@given(st.permutations(VERSIONS))
def test_the_last_run_counts_in_any_order_and_is_no_message(came: list[Batch]) -> None:
    last = max(VERSIONS[2:], key=lambda run: run.tip)
    machine = ReplicationHarness(1, cache_bytes=1)
    machine.receive_batches(1, *came)
    assert machine.core.registers_of(FEED.author) == [last]
    assert machine.effects_of(RegisterChanged)[-1].batch == last
    assert (machine.effects_of(BatchesArrived), machine.core.entries) == ([], 0)
    machine.receive(1, want(2, 2, feed=FEED))
    assert machine.sent(1) == [Batches((last.encoded,))]


def test_a_register_is_asked_of_one_link_though_the_disk_is_full() -> None:
    machine = ReplicationHarness(1, 2)
    machine.handle(BatchesNotPersisted(()))
    for link in (1, 2):
        machine.receive(link, have(1, 90, feed=FEED))
    assert machine.flush() == [(1, want(90, 90, True, feed=FEED))]
    assert (machine.core.behind(), machine.core.gaps()) == ({}, [])
    for asked in ([2], []):  # they may have dropped it, and history must not wait
        machine.advance(6)
        assert [link for link, one in machine.flush() if isinstance(one, Want)] == asked


def test_strangers_make_way_for_members_and_nobody_for_strangers() -> None:
    machine = ReplicationHarness(1, max_register_bytes=512)
    machine.up(FEED.author)
    for run, is_taken in [
        (register(2, 2, size=3000), False),
        (register(2, 2, size=600), False),
        (register(2, 2, entries=2), True),
        (register(3, 2), False),
        (register(2, 5, entries=3), False),
        (register(2, 9, entries=2), True),
        (register(1, 2), True),
    ]:
        assert (
            RegisterChanged(run.feed, run) in machine.receive_batches(1, run)
        ) == is_taken
    assert machine.core.registers_of(author(2).feed.author) == []


def test_the_dead_make_way_and_then_who_has_most() -> None:
    machine = ReplicationHarness(1, max_register_bytes=5 * 256)
    dead, large = register(1, 2), register(2, 2, entries=4)

    def gone_for(run: Batch) -> list[object]:
        machine.flush()
        machine.up(run.feed.author)
        machine.receive_batches(1, run)
        return [
            one.feed for one in machine.effects_of(RegisterChanged) if not one.batch
        ]

    assert gone_for(dead) == gone_for(large) == []
    machine.up(dead.feed.author, is_live=False)
    assert gone_for(register(3, 2)) == [dead.feed]
    assert gone_for(register(3, 5, entries=2)) == [large.feed]
    assert gone_for(large) == machine.effects_of(RegisterChanged) == []
    machine.advance(1)
    machine.flush()
    machine.up(dead.feed.author)
    machine.advance(1)
    assert Digest in map(type, machine.sent(1)), "who is back is asked for"


@given(st.lists(st.tuples(*[st.integers(0, 3)] * 3, st.booleans()), max_size=30))
def test_chat_is_told_what_is_held_and_that_stays_within_the_bound(
    steps: list[tuple[int, int, int, bool]],
) -> None:
    machine = ReplicationHarness(1, max_register_bytes=6 * 256)
    for seq, (who, epoch, more, lives) in enumerate(steps, 2):
        run = next_batch(author(who).for_register(REGISTERS[epoch], seq), 1 + more)
        machine.up(run.feed.author, is_live=lives)
        machine.receive_batches(1, run)
    told = {one.feed: one.batch for one in machine.effects_of(RegisterChanged)}
    held = {run for feed in told for run in machine.core.registers_of(feed.author)}
    assert held == set(told.values()) - {None}
    assert sum(run.count for run in held) <= 6
