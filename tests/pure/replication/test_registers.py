"""Feeds of which the last run alone counts."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import NotKept, RegisterChanged, RunsArrived
from gossipchat.log.feed import REGISTERS
from gossipchat.log.run import Run
from gossipchat.wire.frames import Digest, Runs, Want
from tests.pure.replication.builders import Machine, author, have, say, want


def register(number: int, first: int, entries: int = 1, size: int = 20) -> Run:
    return say(author(number).of_register(REGISTERS[0], first), entries, size)


VERSIONS = [register(1, 2), register(1, 3, 2), register(1, 90), register(1, 89, 2)]
FEED = VERSIONS[0].feed


@given(st.permutations(VERSIONS))
def test_the_last_run_counts_in_any_order_and_is_no_message(came: list[Run]) -> None:
    last = max(VERSIONS[2:], key=lambda run: run.tip)
    machine = Machine(1, cache_bytes=1)
    machine.hear_runs(1, *came)
    assert machine.core.registers_of(FEED.author) == [last]
    assert machine.all(RegisterChanged)[-1].run == last
    assert (machine.all(RunsArrived), machine.core.entries) == ([], 0)
    machine.hear(1, want(2, 2, feed=FEED))
    assert machine.sent(1) == [Runs((last.encoded,))]


def test_a_register_is_asked_of_one_link_though_the_disk_is_full() -> None:
    machine = Machine(1, 2)
    machine.feed(NotKept(()))
    for link in (1, 2):
        machine.hear(link, have(1, 90, feed=FEED))
    assert machine.flush() == [(1, want(90, 90, True, feed=FEED))]
    assert (machine.core.behind(), machine.core.holes()) == ({}, [])
    for asked in ([2], []):  # they may have dropped it, and history must not wait
        machine.wait(6)
        assert [link for link, one in machine.flush() if isinstance(one, Want)] == asked


def test_strangers_make_way_for_members_and_nobody_for_strangers() -> None:
    machine = Machine(1, max_register_bytes=512)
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
        assert (RegisterChanged(run.feed, run) in machine.hear_runs(1, run)) == is_taken
    assert machine.core.registers_of(author(2).feed.author) == []


def test_the_dead_make_way_and_then_who_has_most() -> None:
    machine = Machine(1, max_register_bytes=5 * 256)
    dead, large = register(1, 2), register(2, 2, entries=4)

    def gone_for(run: Run) -> list[object]:
        machine.flush()
        machine.up(run.feed.author)
        machine.hear_runs(1, run)
        return [one.feed for one in machine.all(RegisterChanged) if not one.run]

    assert gone_for(dead) == gone_for(large) == []
    machine.up(dead.feed.author, lives=False)
    assert gone_for(register(3, 2)) == [dead.feed]
    assert gone_for(register(3, 5, entries=2)) == [large.feed]
    assert gone_for(large) == machine.all(RegisterChanged) == []
    machine.wait(1)
    machine.flush()
    machine.up(dead.feed.author)
    machine.wait(1)
    assert Digest in map(type, machine.sent(1)), "who is back is asked for"


@given(st.lists(st.tuples(*[st.integers(0, 3)] * 3, st.booleans()), max_size=30))
def test_chat_is_told_what_is_held_and_that_stays_within_the_bound(
    steps: list[tuple[int, int, int, bool]],
) -> None:
    machine = Machine(1, max_register_bytes=6 * 256)
    for seq, (who, epoch, more, lives) in enumerate(steps, 2):
        run = say(author(who).of_register(REGISTERS[epoch], seq), 1 + more)
        machine.up(run.feed.author, lives=lives)
        machine.hear_runs(1, run)
    told = {one.feed: one.run for one in machine.all(RegisterChanged)}
    held = {run for feed in told for run in machine.core.registers_of(feed.author)}
    assert held == set(told.values()) - {None}
    assert sum(run.count for run in held) <= 6
