"""Tests for the clock by which messages expire."""

from twisted.internet.task import Clock

from gossipchat.node.retention_clock import JUMP_PROBATION, RetentionClock

START_MS = 1_800_000_000_000
YEAR_MS = 365 * 24 * 3600 * 1000


def test_retention_ignores_a_forward_clock_jump_until_it_has_lasted_for_a_day() -> None:
    monotonic = Clock()
    offset_ms = START_MS
    clock = RetentionClock(
        lambda: offset_ms + int(1000 * monotonic.seconds()), monotonic.seconds
    )

    offset_ms = START_MS + YEAR_MS
    monotonic.advance(60)
    assert clock.now_ms() == START_MS + 60_000

    # A correction ends the probation, so that the next jump starts a new one.
    offset_ms = START_MS
    assert clock.now_ms() == START_MS + 60_000
    monotonic.advance(JUMP_PROBATION)
    offset_ms = START_MS + YEAR_MS
    assert clock.now_ms() < START_MS + YEAR_MS

    monotonic.advance(JUMP_PROBATION)
    assert clock.now_ms() > START_MS + YEAR_MS
