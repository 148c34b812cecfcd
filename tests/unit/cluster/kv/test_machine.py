"""Test the orders of events that whole clusters reach only by chance."""

import sys
import tracemalloc
from itertools import cycle, islice

import pytest
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import (
    CloseLink,
    LinkMade,
    RequestCompleted,
    StartTimer,
)
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.delivery import MAX_MISSING_WRITES, STUCK_TIME, StuckCheck
from gossipchat.cluster.kv.events import Marks, SavedRows, SaveRows, Write, WriteRequest
from gossipchat.cluster.kv.machine import SUMMARY_INTERVAL
from gossipchat.cluster.kv.outbox import FORWARDING_INTERVAL, MAX_UNACKED_MEMORY
from gossipchat.cluster.kv.rows import size_of
from gossipchat.cluster.kv.saving import MAX_ROWS_PER_RETRY, RETRY_DELAY
from gossipchat.cluster.kv.table import Table, bucket_of
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.wire.datagrams import LatestWrite
from gossipchat.cluster.wire.frames import (
    FOREVER,
    BucketRequest,
    Row,
    Rows,
    RowsAck,
    RowsKind,
    RowsRequest,
    Summary,
)
from tests.unit.cluster.kv.builders import (
    ALICE,
    BOB,
    START_MS,
    Member,
    pass_time,
    row,
    summary_of,
)


def ack(serial: int, *, is_stored: bool = True) -> RowsAck:
    return RowsAck(serial=serial, is_stored=is_stored, delay_ms=0, wall_ms=START_MS)


def is_flushed(member: Member) -> bool:
    return member.machine.is_flushed(member.machine.last_write)


# --- Writing --------------------------------------------------------------------------


def test_write_takes_effect_only_once_it_is_saved() -> None:
    member = Member(ALICE)
    member.write("key", b"value")
    assert not member.values()
    assert not member.sent(ALICE, Rows)
    assert not member.all_of(RequestCompleted)
    assert not is_flushed(member)

    member.finish_save()

    assert member.values() == {"key": b"value"}
    assert member.sent(ALICE, Rows)
    assert member.all_of(RequestCompleted)


def test_writes_of_one_request_share_a_transaction_and_each_has_its_result() -> None:
    member = Member(config=KvConfig(max_bytes=2000))
    values = [None, b"first", bytes(2000), None, None, b"last"]
    writes = [Write(key="key", value=value) for value in values]

    member.handle(WriteRequest(request_id=1, writes=writes))
    assert not member.all_of(RequestCompleted)
    member.finish_save()

    (save,) = member.all_of(SaveRows)
    assert [each.value for each in save.rows] == [b"last"]
    (completed,) = member.all_of(RequestCompleted)
    assert "too full" in str(completed.result.pop(2))
    assert completed.result == [False, False, True, False, False]


def test_deletion_of_a_key_whose_write_is_being_saved_wins() -> None:
    member = Member()
    member.write("key", b"value")
    member.write("key", None)

    member.finish_save()
    member.finish_save()

    assert not member.values()
    assert member.all_of(SaveRows)[-1].rows[0].horizon_ms == FOREVER


def test_deletion_of_an_unknown_key_leaves_no_tombstone() -> None:
    member = Member(ALICE)

    member.write("key", None)

    assert member.all_of(RequestCompleted)
    assert not member.all_of(SaveRows)


def test_short_lived_deletion_of_another_runs_value_is_made_lasting() -> None:
    """Release 1.1.0 keeps such a tombstone only until the lease ends."""
    owned = replace(row(expires_ms=START_MS + 1000), is_owned=True)
    deletion = replace(
        owned, value=None, expires_ms=0, is_owned=False, order_key=2, run=8
    )
    member = Member(ALICE)
    member.receive_rows(ALICE, owned)

    member.receive_rows(ALICE, deletion, serial=2)

    assert member.sent(ALICE, Rows)[-1].rows == (replace(deletion, horizon_ms=FOREVER),)


def test_full_store_can_delete_a_hidden_value() -> None:
    member = Member(ALICE, config=KvConfig(max_bytes=1000))
    hidden = replace(row(expires_ms=START_MS + 1000), is_owned=True)
    member.receive_rows(ALICE, hidden, row("other"))
    member.finish_save()

    member.write("key", None)
    member.finish_save()

    assert member.machine.table["key"].value is None


def test_later_row_that_arrives_during_a_save_ends_up_on_disk() -> None:
    member = Member(ALICE)
    member.write("key", b"ours")
    theirs = row(value=b"theirs", order_key=member.machine.last_write + 1)
    member.receive_rows(ALICE, theirs)

    member.finish_save()

    assert member.values() == {"key": b"theirs"}
    assert member.all_of(SaveRows)[-1].rows == (theirs,)


def test_write_beats_a_row_that_was_purged_before_a_restart() -> None:
    order_key = (2 * START_MS) << 16
    member = Member(saved=SavedRows(marks=Marks(order_key=order_key)))

    member.write("key", b"value")

    assert member.machine.last_write > order_key


def test_write_beats_an_implausible_version_or_is_refused() -> None:
    member = Member(ALICE)
    member.receive_rows(
        ALICE,
        row("high", order_key=MAX_ORDER_KEY - 1),
        row("highest", order_key=MAX_ORDER_KEY),
    )
    member.write("high", b"ours")
    member.write("highest", b"ours")
    member.finish_save()
    member.finish_save()

    assert member.values() == {"high": b"ours", "highest": b"value"}
    assert [key for key, _ in member.refusals()] == ["highest"]


def test_limit_counts_unsaved_writes_and_its_error_gives_the_tombstones() -> None:
    member = Member(config=KvConfig(max_bytes=1500))
    for key in "abc":
        member.write(key, b"")
    member.write("a", None)
    member.finish_save()
    member.finish_save()
    member.write("d", b"")

    (first_key, _), (_, second_reason) = member.refusals()
    assert first_key == "c"
    assert "are 50% of that. Raise kv.max_bytes on every member" in second_reason


# --- Flooding and acks ----------------------------------------------------------------


def test_new_row_is_forwarded_once_and_acknowledged_after_it_is_saved() -> None:
    member = Member(ALICE, BOB)
    member.receive_rows(ALICE, row())
    member.receive_rows(BOB, row())
    assert [each.rows for each in member.sent(BOB, Rows)] == [(row(),)]
    assert not member.sent(ALICE, Rows)
    assert not member.sent(ALICE, RowsAck) + member.sent(BOB, RowsAck)

    member.finish_save()

    assert member.sent(ALICE, RowsAck) == member.sent(BOB, RowsAck) == [ack(1)]


def test_forwarded_rows_share_a_frame_but_own_writes_do_not_wait() -> None:
    member = Member(ALICE, BOB)
    pass_time(member, 60)
    for key in "abc":
        member.receive_rows(ALICE, row(key))
    timer = member.all_of(StartTimer)[-1]
    assert timer.delay == pytest.approx(FORWARDING_INTERVAL)

    pass_time(member, timer.delay)
    member.write("own", b"")
    member.finish_save()
    member.finish_save()

    frames = [[each.key for each in frame.rows] for frame in member.sent(BOB, Rows)]
    assert frames == [["a"], ["b", "c"], ["own"]]


def test_fetched_row_is_announced_to_the_other_neighbors_and_not_pushed() -> None:
    member = Member(ALICE, BOB)
    member.receive(BOB, summary_of())
    member.receive(ALICE, summary_of())
    member.effects.clear()

    member.receive(ALICE, summary_of(row()))
    member.receive(ALICE, Rows(serial=1, rows=(row(),), kind=RowsKind.LAST_REQUESTED))

    assert member.sent(BOB, Summary) == [summary_of(row())]
    assert not member.sent(BOB, Rows)


def test_raised_horizon_is_saved_and_sent_to_every_neighbor() -> None:
    brief = row(value=b"brief", order_key=2, expires_ms=START_MS + 5000)
    member = Member(ALICE, BOB, saved=SavedRows(rows=(brief,)))

    member.receive_rows(ALICE, row(order_key=1))

    raised = (replace(brief, horizon_ms=FOREVER),)
    assert member.all_of(SaveRows)[0].rows == raised
    assert member.sent(ALICE, Rows)[0].rows == member.sent(BOB, Rows)[0].rows == raised


def test_frame_of_a_replaced_link_is_not_acknowledged_on_the_new_one() -> None:
    member = Member(ALICE)
    member.receive_rows(ALICE, row(), serial=9)
    member.handle(LinkMade(ALICE))

    member.finish_save()

    assert not member.sent(ALICE, RowsAck)


def test_flush_ends_although_its_key_keeps_changing() -> None:
    member = Member(ALICE)
    member.write("key", b"1")
    member.finish_save()
    first_write = member.machine.last_write
    member.write("key", b"2")
    member.finish_save()

    member.receive(ALICE, ack(1))

    assert member.machine.is_flushed(first_write)
    assert not is_flushed(member)


def test_flush_asks_a_neighbor_to_confirm_the_row_that_replaced_ours() -> None:
    member = Member(ALICE)
    member.write("key", b"ours")
    member.finish_save()
    member.receive_rows(ALICE, row(order_key=member.machine.last_write + 1))
    member.receive(ALICE, ack(1, is_stored=False))
    assert not is_flushed(member)

    member.receive(ALICE, ack(2))

    assert is_flushed(member)


@pytest.mark.full
def test_memory_stays_flat_beside_a_silent_neighbor_and_a_full_disk() -> None:
    member = Member(ALICE, BOB)
    member.receive_rows(ALICE, row())
    member.finish_save("the disk is full")

    def come_and_go(start: int) -> int:
        for batch in range(start, start + 25):
            expires_ms = START_MS + round(member.now * 1000) + 1
            keys = [f"{batch}/{number}" for number in range(200)]
            rows = [row(key, expires_ms=expires_ms) for key in keys]
            renewals = [
                row("renewed", order_key=number, expires_ms=2 * START_MS + number)
                for number in range(50 * batch, 50 * (batch + 1))
            ]
            member.receive_rows(ALICE, *renewals, *rows)
            member.effects.clear()
            member.now += 0.01
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = come_and_go(1)
        after = come_and_go(26)
    finally:
        tracemalloc.stop()
    assert after - before < 50_000


@pytest.mark.full
def test_link_is_closed_if_invented_keys_make_requests_hold_too_much() -> None:
    rows = (row(str(number)) for number in range(40_000))
    crowded = tuple(each for each in rows if bucket_of(each.key) < 32)
    peers = [AuthorKey(bytes([number]) * 32) for number in range(9)]
    member = Member(*peers, saved=SavedRows(rows=crowded))
    request = RowsRequest(tuple(BucketRequest(index, b"") for index in range(32)))

    for peer in peers:
        assert not member.all_of(CloseLink)
        member.receive(peer, request)

    assert member.all_of(CloseLink)


def test_fetched_rows_are_not_announced_to_the_neighbor_that_sent_them() -> None:
    member = Member(ALICE, BOB)
    member.receive(ALICE, summary_of(row(), row("other")))
    member.effects.clear()
    member.receive(ALICE, Rows(serial=1, rows=(row(),), kind=RowsKind.REQUESTED))

    pass_time(member, SUMMARY_INTERVAL)

    assert member.sent(BOB, Summary)
    assert not member.sent(ALICE, Summary)


def test_link_is_closed_if_a_request_does_not_wait_for_the_previous_answer() -> None:
    rows = tuple(row(str(number), bytes(5000)) for number in range(40))
    member = Member(ALICE, saved=SavedRows(rows=rows))
    request = RowsRequest(tuple(BucketRequest(index, b"") for index in range(32)))
    member.receive(ALICE, request)
    assert not member.all_of(CloseLink)

    member.receive(ALICE, request)

    assert member.all_of(CloseLink)


# --- Limits ---------------------------------------------------------------------------


def test_store_counts_as_full_until_the_refused_write_would_fit() -> None:
    member = Member(config=KvConfig(max_bytes=10_000))
    member.write("a", bytes(6000), ttl=1)
    member.finish_save()
    states = [member.machine.is_full]

    member.write("b", bytes(6000))
    states.append(member.machine.is_full)
    pass_time(member, 2)
    states.append(member.machine.is_full)

    assert states == [False, True, False]


def invisible_rows(count: int, *, horizon_ms: int) -> list[Row]:
    """Return a departed run's value, an expired value and a tombstone, in turn."""
    owned = replace(row(expires_ms=horizon_ms), is_owned=True)
    expired = replace(owned, is_owned=False, expires_ms=START_MS - 1)
    deleted = replace(expired, value=None, expires_ms=0)
    kinds = islice(cycle([owned, expired, deleted]), count)
    return [replace(each, key=f"gone/{number}") for number, each in enumerate(kinds)]


def test_invisible_rows_that_will_expire_leave_the_limit_to_other_rows() -> None:
    member = Member(ALICE, config=KvConfig(max_bytes=10_000))
    member.receive_rows(ALICE, *invisible_rows(14, horizon_ms=START_MS + 60_000))

    member.write("fits", bytes(9000))
    assert not member.refusals()

    member.write("gone/0", b"value")
    assert [key for key, _ in member.refusals()] == ["gone/0"]


def test_write_beyond_twice_the_limit_is_told_when_room_returns() -> None:
    member = Member(ALICE, config=KvConfig(max_bytes=10_000))
    heartbeat = row("heartbeat", expires_ms=START_MS + 5000)
    gone = invisible_rows(30, horizon_ms=START_MS + 600_000)
    member.receive_rows(ALICE, heartbeat, *gone)

    member.write("flag", b"on")
    ((key, reason),) = member.refusals()
    assert "starting in 10 minutes" in reason
    assert member.machine.is_full
    assert not member.machine.is_refusing

    pass_time(member, 600)
    member.write("flag", b"on")
    assert member.refusals() == [(key, reason)]
    assert not member.machine.is_full


def test_backlog_of_a_full_disk_is_retried_in_parts_and_saved_completely() -> None:
    member = Member(ALICE)
    rows = [row(str(number)) for number in range(3 * MAX_ROWS_PER_RETRY)]
    member.receive_rows(ALICE, *rows)
    member.finish_save("the disk is full")

    member.write("refused", b"")
    assert len(member.all_of(SaveRows)[-1].rows) == MAX_ROWS_PER_RETRY + 1
    member.finish_save("the disk is full")
    member.effects.clear()
    pass_time(member, RETRY_DELAY)
    for _ in range(3):
        assert member.machine.save_failure
        member.finish_save()

    assert not member.machine.save_failure
    assert {each for save in member.all_of(SaveRows) for each in save.rows} == set(rows)


def test_queues_of_a_silent_neighbor_do_not_keep_purged_keys_alive() -> None:
    member = Member(ALICE, BOB)
    member.receive_rows(ALICE, row("fills the window", bytes(10_000)))
    member.finish_save()
    key = BOB.hex()
    references = sys.getrefcount(key)
    member.receive_rows(ALICE, row(key, expires_ms=START_MS + 1))
    member.finish_save()
    member.receive(BOB, RowsRequest((BucketRequest(bucket_of(key), b""),)))

    pass_time(member, 1)

    member.effects.clear()
    assert sys.getrefcount(key) == references
    member.receive(BOB, ack(1))
    assert [each.kind for each in member.sent(BOB, Rows)] == [RowsKind.LAST_REQUESTED]


def test_unacknowledged_rows_are_limited_by_their_memory() -> None:
    member = Member(ALICE, BOB)
    member.receive_rows(ALICE, *[row(f"large{n}", bytes(20_000)) for n in range(50)])
    while frames := member.sent(BOB, Rows):  # This opens the window.
        member.effects.clear()
        member.now += 2 * FORWARDING_INTERVAL
        member.receive(BOB, ack(frames[-1].serial))

    for batch in "abcd":
        member.now += 1
        member.receive_rows(ALICE, *[row(f"{batch}{n}", b"") for n in range(2000)])

    *frames, _ = member.sent(BOB, Rows)
    memory = sum(size_of(each) for frame in frames for each in frame.rows)
    assert MAX_UNACKED_MEMORY / 2 < memory < MAX_UNACKED_MEMORY


def test_flood_of_reports_causes_one_repair_and_is_not_all_remembered() -> None:
    check = StuckCheck(Table())
    write = LatestWrite(key="missing", order_key=1, run=1)
    senders = [AuthorKey(n.to_bytes(32)) for n in range(2 * MAX_MISSING_WRITES)]
    for sender in senders:
        check.receive(sender, write, 0)

    repairs = [check.receive(sender, write, STUCK_TIME) for sender in senders]

    assert sum(repairs) == 1
    assert len(check.stuck_since(STUCK_TIME)) == MAX_MISSING_WRITES


@pytest.mark.parametrize("is_owned", [False, True])
def test_leaving_member_waits_only_for_copies_of_values_that_outlive_it(
    is_owned: bool,
) -> None:
    member = Member(ALICE)
    member.machine.table.add_run(1)

    write = Write(key="key", value=b"v", is_owned=is_owned)
    member.handle(WriteRequest(request_id=1, writes=[write]))
    member.finish_save()

    assert not is_flushed(member)
    assert member.machine.is_handed_over(member.machine.last_write) is is_owned
