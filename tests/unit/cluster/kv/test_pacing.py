"""Test when local writes are sent, and which of them share a frame."""

from gossipchat.cluster.effects import LinkMade, RequestCompleted, StartTimer
from gossipchat.cluster.kv.events import FlushRequest
from gossipchat.cluster.kv.pacing import WRITE_BURST, WRITE_INTERVAL
from gossipchat.cluster.wire.frames import Rows, RowsAck
from tests.unit.cluster.kv.builders import ALICE, BOB, START_MS, Member, pass_time, row


def put(member: Member, key: str) -> None:
    member.write(key, bytes(100))
    member.finish_save()


def sent_keys(member: Member) -> list[list[str]]:
    return [[each.key for each in frame.rows] for frame in member.sent(BOB, Rows)]


def member_in_a_run() -> Member:
    member = Member(ALICE, BOB)
    pass_time(member, 60)
    for number in range(WRITE_BURST):
        put(member, str(number))
    member.effects.clear()
    return member


def test_end_of_a_run_is_acknowledged_at_once_and_sent_by_a_timer() -> None:
    member = member_in_a_run()
    put(member, "a")
    put(member, "b")
    assert len(member.all_of(RequestCompleted)) == 2
    assert not sent_keys(member)
    (timer,) = member.all_of(StartTimer)
    assert timer.delay <= 0.025

    pass_time(member, timer.delay)

    assert sent_keys(member) == [["a", "b"]]


def test_long_run_takes_about_one_frame_per_interval() -> None:
    member = member_in_a_run()
    frames = []

    for number in range(1000):
        member.now += 0.001
        put(member, str(number))
        for frame in member.sent(BOB, Rows):
            frames.append(frame)
            ack = RowsAck(
                serial=frame.serial, is_stored=True, delay_ms=0, wall_ms=START_MS
            )
            member.receive(BOB, ack)
        member.effects.clear()

    assert 0.9 < len(frames) * WRITE_INTERVAL < 1.1


def test_lone_write_is_sent_at_once_during_another_members_run() -> None:
    member = member_in_a_run()
    for number in range(10):
        pass_time(member, WRITE_INTERVAL / 5)
        member.receive_rows(ALICE, row(f"theirs{number}"))
        member.finish_save()

    put(member, "lone")

    assert "lone" in sent_keys(member)[-1]


def test_flush_sends_collected_writes_and_unsaved_ones_without_a_timer() -> None:
    member = member_in_a_run()
    put(member, "collected")
    member.write("saving", b"")
    member.write("waiting", b"")

    member.handle(FlushRequest())
    member.finish_save()
    member.finish_save()

    assert sent_keys(member) == [["collected"], ["saving"], ["waiting"]]


def test_collected_write_is_sent_over_a_link_that_replaces_its_own() -> None:
    member = member_in_a_run()
    put(member, "collected")

    member.handle(LinkMade(BOB))

    assert "collected" in sent_keys(member)[-1]
