"""Tests for the broadcasts that the writer thread signs between two pushes."""

import shutil
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from pathlib import Path
from threading import get_ident

import pytest

from gossipchat import BroadcastId, Cluster
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.log.local_feed import MAX_ALARMS
from gossipchat.cluster.replication.config import ReplicationConfig
from tests.integration.support import IntegrationTestCase
from tests.modes import both_modes

pytestmark = pytest.mark.full

TIMEOUT = 60.0

COUNT = 3 * ReplicationConfig().push_burst
"""Enough broadcasts in a row that most of them must wait for a push."""


def member(data: Path, *seeds: Cluster) -> Cluster:
    addresses = [str(seed.address) for seed in seeds]
    return Cluster(seeds=addresses, data=data, broadcasts=True)


def send(cluster: Cluster, start: int = 0, count: int = COUNT) -> list[BroadcastId]:
    return [cluster.broadcast(b"%d" % each) for each in range(start, start + count)]


def read(cluster: Cluster, count: int = COUNT) -> list[int]:
    return [int(each.payload) for each in islice(cluster.broadcasts(since=0), count)]


@both_modes
def test_sender_sees_its_own_broadcasts_as_soon_as_they_are_acknowledged(
    tmp_path: Path,
) -> None:
    with member(tmp_path) as sender:
        assert send(sender)[-1].seq == sender.status().entries

        send(sender, count=10)
        news = sender.broadcasts()
        for _ in range(10):
            assert sender.broadcast(b"a") == next(news).id


def test_leaving_pushes_the_broadcasts_and_a_restart_continues_their_feed(
    tmp_path: Path,
) -> None:
    with member(tmp_path / "receiver") as receiver:
        with member(tmp_path / "sender", receiver) as sender:
            sender.joined(TIMEOUT)
            last = send(sender)[-1]
        assert read(receiver) == list(range(COUNT))

    with member(tmp_path / "sender") as sender:
        following = sender.broadcast(b"a")
    assert (following.epoch, following.seq) == (last.epoch, last.seq + 1)


@both_modes
def test_flush_and_caught_up_include_the_broadcasts_that_await_a_push(
    tmp_path: Path,
) -> None:
    with (
        member(tmp_path / "receiver") as receiver,
        member(tmp_path / "sender", receiver) as sender,
    ):
        receiver.caught_up(TIMEOUT)
        sender.caught_up(TIMEOUT)
        last = send(sender)[-1]
        position = receiver.caught_up(TIMEOUT)
        messages = list(islice(receiver.broadcasts(since=0), COUNT))
        assert (messages[-1].id, messages[-1].position) == (last, position)

        send(sender, start=COUNT)
        sender.flush(TIMEOUT)
        sender.abort()
        assert read(receiver, 2 * COUNT) == list(range(2 * COUNT))


@both_modes
def test_threads_keep_their_order_across_full_pushes(tmp_path: Path) -> None:
    def send_large(topic: str) -> list[BroadcastId]:
        payloads = (b"%20000d" % number for number in range(COUNT))
        return [sender.broadcast(payload, topic=topic) for payload in payloads]

    with (
        member(tmp_path / "receiver") as receiver,
        member(tmp_path / "sender", receiver) as sender,
        ThreadPoolExecutor(4) as pool,
    ):
        sender.joined(TIMEOUT)
        ids = dict(zip("abcd", pool.map(send_large, "abcd"), strict=True))
        received = list(islice(receiver.broadcasts(since=0), 4 * COUNT))

    for topic, its_ids in ids.items():
        its = [(each.id, int(each.payload)) for each in received if each.topic == topic]
        assert its == list(zip(its_ids, range(COUNT), strict=True))
    keys = [each.sort_key for each in received]
    assert keys == sorted(set(keys))


def test_fork_that_is_found_during_a_loop_loses_and_repeats_nothing(
    tmp_path: Path,
) -> None:
    data = tmp_path / "sender"
    with member(tmp_path / "receiver") as receiver:
        with member(data, receiver) as sender:
            (first,) = send(sender, count=1)
        snapshot = shutil.copytree(data, tmp_path / "snapshot")
        with member(data, receiver) as sender:
            send(sender, start=1, count=3 * COUNT - 1)
            sender.flush(TIMEOUT)
    # Like a snapshot of a whole disk, the copy then continues the original's feed.
    with closing(sqlite3.connect(snapshot / "gossipchat.db")) as database, database:
        set_mark(database, "alarms", MAX_ALARMS)

    def send_until_fork() -> int:
        count = 4 * COUNT
        while restored.broadcast(b"%d" % count).epoch == first.epoch:
            count += 1
        return count + 1

    with ThreadPoolExecutor() as pool, member(snapshot) as restored:
        assert send(restored, start=3 * COUNT)[-1].epoch == first.epoch
        sending = pool.submit(send_until_fork)
        with member(tmp_path / "receiver", restored) as receiver:
            total = sending.result(TIMEOUT)
            for each in (restored, receiver):
                assert sorted(read(each, total)) == list(range(total))


class TwistedLoopTests(IntegrationTestCase):
    async def test_results_arrive_on_the_reactor(self) -> None:
        data = self.make_directory()
        sender = await self.start_member("sender", broadcasts=True, data=data)
        reactor_thread = get_ident()

        for _ in range(COUNT):
            await sender.broadcast(b"a")
            self.assertEqual(get_ident(), reactor_thread)
