"""Feeds of which the last run alone counts."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import MemberNamed, NotKept, PageArrived, RunsArrived
from gossipchat.log.feed import PAGES
from gossipchat.log.run import Run
from gossipchat.replication.config import ReplicationConfig
from gossipchat.types import NodeName
from gossipchat.wire.frames import Have, Runs, Want
from tests.pure.replication.builders import HERE, Machine, author, holding, say, tip


def page(number: int, first: int, entries: int = 1, size: int = 20) -> Run:
    return say(author(number).of_page(PAGES[0], first), entries, size)


VERSIONS = [page(1, 2), page(1, 3, 2), page(1, 90), page(1, 89, 2)]
FEED = VERSIONS[0].feed


@given(st.permutations(VERSIONS))
def test_the_last_run_counts_in_any_order_and_is_no_message(came: list[Run]) -> None:
    last = max(VERSIONS[2:], key=tip)
    machine = Machine.linked(1, config=ReplicationConfig(cache_bytes=1))
    machine.hear_runs(1, *came)
    assert machine.core.pages_of(FEED.author) == [last]
    assert machine.all(PageArrived)[-1].run == last
    assert (machine.all(RunsArrived), machine.core.entries) == ([], 0)
    machine.hear(1, Want((holding(FEED, (2, 2)),)))
    assert machine.sent(1) == [Runs((last.encoded,))]


def test_a_page_is_asked_of_one_link_though_the_disk_is_full() -> None:
    machine = Machine.linked(1, 2)
    machine.feed(NotKept(()))
    for link in (1, 2):
        machine.hear(link, Have((holding(FEED, (1, 90)),)))
    assert machine.flush() == [(1, Want((holding(FEED, (90, 90)),), urgent=True))]
    assert (machine.core.behind(), machine.core.holes()) == ({}, [])
    for asked in ([2], []):  # they may have dropped it, and history must not wait
        machine.wait(6)
        assert [link for link, one in machine.flush() if isinstance(one, Want)] == asked


def test_strangers_make_way_for_members_and_nobody_for_strangers() -> None:
    machine = Machine.linked(1, config=ReplicationConfig(max_page_entries=2))
    machine.feed(MemberNamed(NodeName("n"), FEED.author, HERE))
    for run, is_taken in [
        (page(2, 2, size=3000), False),
        (page(2, 2, entries=2), True),
        (page(3, 2), False),
        (page(2, 5, entries=3), False),
        (page(2, 9, entries=2), True),
        (page(1, 2), True),
    ]:
        assert (PageArrived(run) in machine.hear_runs(1, run)) == is_taken
    assert machine.core.pages_of(author(2).feed.author) == []
