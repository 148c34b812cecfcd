"""Test what a callback's subscription does where broadcasts are missing."""

import asyncio
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from queue import Queue
from typing import NamedTuple

import pytest

from gossipchat import AsyncCluster, BroadcastMessage, Cluster, PositionError
from testbed.lab import Lab
from tests.modes import both_modes

pytestmark = pytest.mark.processes

WAIT_TIMEOUT = 60.0

Item = BroadcastMessage | PositionError


class Gap(NamedTuple):
    """A data directory, and a position after which a broadcast has expired."""

    data: Path
    since: int


def payload_of(item: Item) -> bytes:
    assert isinstance(item, BroadcastMessage)
    return item.payload


@pytest.fixture
def gap(lab: Lab, tmp_path: Path) -> Gap:
    overrides = {"retention": {"max_age": 0.2, "trim_interval": 0.1}}
    with Cluster(broadcasts=True, data=tmp_path) as member:
        member.broadcast_many([b"read", b"expired"])
        since = next(member.broadcasts(since=0)).position
    with Cluster(broadcasts=True, data=tmp_path, overrides=overrides) as member:
        lab.wait_for(lambda: not member.status().entries)
    return Gap(data=tmp_path, since=since)


@both_modes
def test_callback_goes_on_after_a_gap_even_if_on_gap_raises(gap: Gap) -> None:
    items: Queue[Item] = Queue()

    def on_gap(error: PositionError) -> None:
        items.put(error)
        raise ValueError("the reload failed")

    member = Cluster(broadcasts=True, data=gap.data)
    member.subscribe_broadcasts(items.put, since=gap.since, on_gap=on_gap)
    with member:
        member.broadcast(b"later")

        assert isinstance(items.get(timeout=WAIT_TIMEOUT), PositionError)
        assert payload_of(items.get(timeout=WAIT_TIMEOUT)) == b"later"


def test_gap_is_logged_without_on_gap(
    gap: Gap, caplog: pytest.LogCaptureFixture
) -> None:
    items: Queue[Item] = Queue()
    with Cluster(broadcasts=True, data=gap.data) as member:
        member.subscribe_broadcasts(items.put, since=gap.since)
        member.broadcast(b"later")

        assert payload_of(items.get(timeout=WAIT_TIMEOUT)) == b"later"
        assert caplog.text.count("may have missed broadcasts") == 1


def test_on_gap_runs_on_the_event_loop(gap: Gap) -> None:
    async def thread_of_on_gap() -> threading.Thread:
        threads: asyncio.Queue[threading.Thread] = asyncio.Queue()
        async with AsyncCluster(broadcasts=True, data=gap.data) as member:
            member.subscribe_broadcasts(
                print,
                since=gap.since,
                on_gap=lambda _: threads.put_nowait(threading.current_thread()),
            )
            return await asyncio.wait_for(threads.get(), WAIT_TIMEOUT)

    assert asyncio.run(thread_of_on_gap()) is threading.current_thread()


@both_modes
def test_position_of_another_directory_is_no_gap(tmp_path: Path) -> None:
    with (
        Cluster(broadcasts=True, data=tmp_path) as member,
        pytest.raises(PositionError, match="another member"),
    ):
        member.subscribe_broadcasts(print, since=12345, on_gap=print)


@both_modes
def test_unreadable_log_ends_a_subscription_and_is_unhealthy(
    lab: Lab, tmp_path: Path
) -> None:
    with Cluster(broadcasts=True, data=tmp_path) as member:

        def has_warning() -> bool:
            codes = [warning.code for warning in member.status().warnings]
            return "subscription_ended" in codes

        member.broadcast(b"corrupt")
        database = sqlite3.connect(tmp_path / "gossipchat.db", timeout=WAIT_TIMEOUT)
        with closing(database), database:
            database.execute("UPDATE batches SET encoded = x'00'")
        gaps: list[PositionError] = []

        member.subscribe_broadcasts(print, since=0, on_gap=gaps.append)

        lab.wait_for(has_warning)
        assert not member.status().healthy
        assert not gaps
        member.subscribe_broadcasts(print)
        lab.wait_for(lambda: not has_warning())


# --- History that a new member leaves out ---------------------------------------------


def send_history(lab: Lab, sender: Cluster) -> None:
    """Send a broadcast that looks older than any later subscription."""
    sender.broadcast(b"history")
    sent_ms = next(sender.broadcasts(since=0)).sent_ms
    lab.wait_for(lambda: time.time() * 1000 > sent_ms + 10)


def items_of_a_run(
    sender: Cluster, data: Path, before_start: Callable[[], object] = lambda: None
) -> list[bytes]:
    """Return what a subscription from before the start gets, with ``gap`` for a gap."""
    items: Queue[bytes] = Queue()
    worker = Cluster(seeds=[str(sender.address)], broadcasts=True, data=data)
    worker.subscribe_broadcasts(
        lambda message: items.put(message.payload), on_gap=lambda _: items.put(b"gap")
    )
    before_start()
    received: list[bytes] = []
    with worker:
        worker.caught_up()
        # A gap is reported at the latest after the first page of news.
        for news in (b"news", b"end"):
            worker.broadcast(news)
            while news not in received:
                received.append(items.get(timeout=WAIT_TIMEOUT))
    return [each for each in received if each not in (b"news", b"end")]


@both_modes
def test_left_out_history_is_one_gap_and_only_in_the_run_of_the_first_join(
    lab: Lab, tmp_path: Path
) -> None:
    with Cluster(broadcasts=True, data=tmp_path / "sender") as sender:
        send_history(lab, sender)

        assert items_of_a_run(sender, tmp_path / "worker") == [b"gap"]
        assert items_of_a_run(sender, tmp_path / "worker") == []


def test_expired_history_is_a_gap_without_waiting_for_news(
    lab: Lab, tmp_path: Path
) -> None:
    overrides = {"retention": {"max_age": 0.2, "trim_interval": 0.1}}
    gaps: Queue[PositionError] = Queue()
    with Cluster(broadcasts=True, data=tmp_path / "a", overrides=overrides) as sender:
        sender.broadcast(b"expired")
        lab.wait_for(lambda: not sender.status().entries)
        seeds = [str(sender.address)]
        worker = Cluster(seeds=seeds, broadcasts=True, data=tmp_path / "b")
        worker.subscribe_broadcasts(print, on_gap=gaps.put)

        with worker:
            assert gaps.get(timeout=WAIT_TIMEOUT)


def test_history_that_is_all_delivered_is_no_gap(tmp_path: Path) -> None:
    with Cluster(broadcasts=True, data=tmp_path / "sender") as sender:
        send = partial(sender.broadcast, b"recent")

        assert items_of_a_run(sender, tmp_path / "worker", send) == [b"recent"]


@both_modes
def test_left_out_history_is_not_reported_without_on_gap(
    lab: Lab, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    items: Queue[Item] = Queue()
    with Cluster(broadcasts=True, data=tmp_path / "sender") as sender:
        send_history(lab, sender)
        seeds = [str(sender.address)]
        worker = Cluster(seeds=seeds, broadcasts=True, data=tmp_path / "worker")
        worker.subscribe_broadcasts(items.put)
        iterator = worker.broadcasts()

        with worker:
            worker.caught_up()
            for news in (b"news", b"end"):
                worker.broadcast(news)
                assert payload_of(items.get(timeout=WAIT_TIMEOUT)) == news
                assert next(iterator).payload == news

    assert "may have missed" not in caplog.text
