"""Test when one member counts its store as loaded, and what it tells its neighbors."""

import pytest

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import LinkLost, LinkMade, StartTimer
from gossipchat.cluster.kv.events import CopiesGivenUp, OpenRequest, SavedRows
from gossipchat.cluster.kv.fetching import LoadReport
from gossipchat.cluster.kv.loading import (
    LINKING_TIME,
    LOST_COPY_TIMEOUT,
    NEWS_TIME,
    LoadState,
    ObstacleKind,
)
from gossipchat.cluster.kv.neighbor import STALL_TIMEOUT
from gossipchat.cluster.wire.frames import (
    MAX_COPIES,
    Rows,
    RowsKind,
    RowsRequest,
    StoreCopy,
    Summary,
)
from testbed.member_list import ManualMemberList
from tests.unit.cluster.kv.builders import (
    ALICE,
    BOB,
    LOCAL,
    Member,
    pass_time,
    row,
    summary_of,
)

CAROL = AuthorKey(b"c" * 32)

UNLOADED = summary_of(report=LoadReport())
"""The summary of an empty member that has finished fetching."""

WHOLE_ANSWER = Rows(serial=1, rows=(row(),), kind=RowsKind.LAST_REQUESTED)


def is_loaded(member: Member) -> bool:
    return member.machine.loading.state is LoadState.LOADED


def awaiting(holder: AuthorKey | None, number: int = 1) -> LoadReport:
    copy = StoreCopy(hash=number, order_key=number, awaited_from=holder)
    return LoadReport(copies=(copy,))


def member_whose_transfer_was_cut() -> Member:
    member = Member(ALICE, BOB)
    member.receive(ALICE, summary_of(row()))
    member.receive(BOB, UNLOADED)
    member.handle(LinkLost(ALICE))
    member.cluster.live = [BOB]
    return member


def test_store_is_loaded_only_after_the_last_requested_row() -> None:
    member = Member(ALICE, BOB)
    member.receive(BOB, summary_of())
    member.receive(ALICE, summary_of(row()))
    member.receive(ALICE, Rows(serial=1, rows=(row(),), kind=RowsKind.REQUESTED))
    assert not is_loaded(member)

    member.receive(ALICE, Rows(serial=2, rows=(), kind=RowsKind.LAST_REQUESTED))

    assert is_loaded(member)
    assert member.sent(BOB, Summary)[-1] == summary_of(row())


def test_fetching_neighbor_does_not_vouch_but_is_told_that_we_are_done() -> None:
    member = Member(ALICE)
    member.cluster.live = [ALICE]

    member.receive(ALICE, summary_of(report=LoadReport(is_fetching=True)))

    assert not is_loaded(member)
    assert member.sent(ALICE, Summary) == [UNLOADED]


def test_untried_seed_is_awaited_until_a_loaded_member_has_sent_everything() -> None:
    member = Member(ALICE)
    member.cluster.is_trying_seeds = True
    member.receive(ALICE, UNLOADED)
    pass_time(member, 60)
    assert not is_loaded(member)

    member.receive(ALICE, summary_of())

    assert is_loaded(member)


def test_member_does_not_load_first_while_its_live_seed_has_said_nothing() -> None:
    member = Member(ALICE)
    member.cluster.seeds = [BOB]
    member.receive(ALICE, UNLOADED)
    pass_time(member, 60)
    assert member.machine.loading.obstacle == (ObstacleKind.INCOMPLETE, (BOB,))

    member.handle(LinkMade(BOB))
    member.receive(BOB, UNLOADED)

    assert is_loaded(member)


def test_member_waits_briefly_for_news_of_members_to_which_it_has_no_link() -> None:
    member = Member(ALICE)
    member.receive(ALICE, UNLOADED)
    assert not is_loaded(member)

    pass_time(member, NEWS_TIME)

    assert is_loaded(member)


def test_wait_for_a_lost_copy_names_its_holder_and_ends_with_a_warning() -> None:
    member = member_whose_transfer_was_cut()
    pass_time(member, LOST_COPY_TIMEOUT - 1)
    assert member.machine.loading.obstacle == (ObstacleKind.COPY_MISSING, (ALICE,))

    pass_time(member, 1)

    assert is_loaded(member)
    assert member.all_of(CopiesGivenUp) == [CopiesGivenUp((ALICE,))]


def test_loaded_member_ends_the_wait_for_a_lost_copy() -> None:
    member = member_whose_transfer_was_cut()

    member.receive(BOB, summary_of())

    assert is_loaded(member)


def test_member_does_not_open_alone_after_the_holder_left_in_the_transfer() -> None:
    member = member_whose_transfer_was_cut()
    member.handle(LinkLost(BOB))
    member.cluster.is_alone = True

    member.handle(OpenRequest())
    pass_time(member, 60)

    assert not is_loaded(member)


def test_news_of_a_copy_is_passed_on_and_holds_until_its_rows_arrive() -> None:
    member = Member(ALICE, BOB)
    member.receive(ALICE, summary_of(report=awaiting(CAROL)))
    member.receive(BOB, UNLOADED)
    assert member.sent(BOB, Summary)[-1].copies == awaiting(CAROL).copies
    member.receive(ALICE, summary_of(row(), report=awaiting(None)))
    assert not is_loaded(member)

    member.receive(ALICE, WHOLE_ANSWER)

    assert is_loaded(member)


def test_holder_that_has_restarted_does_not_wait_for_its_earlier_copy() -> None:
    member = Member(ALICE, saved=SavedRows(rows=(row(),)))
    member.cluster.live = [ALICE]

    member.receive(ALICE, summary_of(report=awaiting(LOCAL)))

    assert is_loaded(member)


@pytest.mark.parametrize(
    ("peer", "summary", "vouches"),
    [
        (
            ALICE,
            summary_of(row(), report=LoadReport(is_loaded=True, is_backed=None)),
            True,
        ),
        (ALICE, summary_of(report=LoadReport(is_loaded=True, is_backed=None)), False),
        (ALICE, summary_of(row(), report=LoadReport(is_backed=None)), False),
        (BOB, summary_of(row(), report=LoadReport(is_backed=None)), True),
    ],
)
def test_release_1_0_0_vouches_if_it_has_rows_and_is_loaded_or_remembered(
    peer: AuthorKey, summary: Summary, vouches: bool
) -> None:
    remembered = ManualMemberList(LOCAL)
    remembered.restore("bob", BOB)
    remembered.restore("carol", CAROL)
    member = Member(peer, saved=SavedRows(rows=(row(),)), members=remembered.view)
    member.cluster.live = [peer]

    member.receive(peer, summary)

    assert is_loaded(member) is vouches


def test_only_the_newest_copies_are_remembered() -> None:
    member = Member(ALICE)

    for number in reversed(range(100)):
        member.receive(ALICE, summary_of(report=awaiting(CAROL, number)))

    copies = member.sent(ALICE, Summary)[-1].copies
    assert [each.order_key for each in copies] == list(range(100 - MAX_COPIES, 100))


def test_silent_neighbor_holds_up_loading_only_briefly() -> None:
    member = Member(ALICE, BOB)
    member.receive(ALICE, summary_of())
    assert not is_loaded(member)

    pass_time(member, LINKING_TIME)

    assert is_loaded(member)


def test_frozen_neighbor_holds_up_fetching_only_briefly() -> None:
    member = Member(ALICE, BOB)
    member.receive(ALICE, summary_of(row()))
    member.receive(BOB, summary_of(row()))
    assert not member.sent(BOB, RowsRequest)

    pass_time(member, STALL_TIMEOUT)
    assert member.sent(BOB, RowsRequest)
    assert not is_loaded(member)
    member.receive(BOB, WHOLE_ANSWER)

    assert is_loaded(member)


def test_seed_that_answers_late_still_gets_time_to_say_what_it_has() -> None:
    """Alice is a seed that has restarted empty, and Bob is one that has the store."""
    member = Member(ALICE)
    member.cluster.is_trying_seeds = True
    member.receive(ALICE, UNLOADED)
    pass_time(member, STALL_TIMEOUT + 1)

    member.cluster.is_trying_seeds = False
    member.cluster.seeds = [ALICE, BOB]
    member.handle(LinkMade(BOB))

    assert member.machine.loading.state is LoadState.FETCHING


def test_store_that_waits_for_its_seeds_keeps_checking_whether_they_have_ended() -> (
    None
):
    """No event reports that the last seed has been tried."""
    member = Member()
    member.cluster.is_trying_seeds = True
    member.handle(OpenRequest())
    member.effects.clear()

    pass_time(member, 1)

    assert not is_loaded(member)
    assert [timer.delay < 1 for timer in member.all_of(StartTimer)] == [True]
