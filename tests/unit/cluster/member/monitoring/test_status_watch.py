"""Tests for the watchers of a node's status."""

from twisted.internet.task import Clock

from gossipchat.base.status import NodeStatus
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.member.monitoring.status_watch import (
    STATUS_POLL_INTERVAL,
    StatusWatch,
)
from tests.fakes import FakeNode


def test_new_watcher_gets_the_status_at_once_without_work_for_the_others() -> None:
    clock = Clock()
    watch = StatusWatch(clock, FakeNode().member.health.status)
    prepared_for: list[str] = []
    received: list[NodeStatus] = []

    def add(name: str) -> Unsubscribe:
        def as_seen(status: NodeStatus) -> NodeStatus:
            prepared_for.append(name)
            return status

        unsubscribe = watch.add(received.append, as_seen)
        clock.advance(0)
        return unsubscribe

    subscriptions = [add(name) for name in "abc"]
    assert prepared_for == ["a", "b", "c"]

    clock.advance(STATUS_POLL_INTERVAL)
    assert prepared_for == ["a", "b", "c"] * 2
    assert len(received) == 3

    for unsubscribe in subscriptions:
        unsubscribe()
    assert not clock.getDelayedCalls()
