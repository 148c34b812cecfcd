"""Tests for the idle timeout. tests/integration has the tests of a running service."""

from twisted.internet.task import Clock

from gossipchat.server.daemon.service import wait_until_idle


def test_idle_shutdown_timer_restarts_whenever_a_user_is_logged_in() -> None:
    clock = Clock()
    sessions: list[str] = []
    idle = wait_until_idle(clock, lambda: bool(sessions), seconds=30)

    for users, seconds in [(["amy"], 100), ([], 29), (["amy"], 1), ([], 29)]:
        sessions[:] = users
        clock.pump([1] * seconds)
    assert not idle.called

    clock.advance(1)
    assert idle.called
