"""Test faults on real members while one of them broadcasts as fast as it can."""

import re
import shutil
import sqlite3
import sys
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest

from gossipchat import Cluster, PartialBroadcastError, PositionError, StorageError
from gossipchat.chat.storage.engine.marks import set_mark
from testbed.lab import Lab
from testbed.lab.disks import disk_with_power_switch, fill, small_disk
from testbed.lab.lab_process import Program
from tests.modes import both_modes

pytestmark = [pytest.mark.processes, pytest.mark.promise("restarts")]

TIMEOUT = 120.0

SENDER = """
import asyncio, itertools, sys
from gossipchat import AsyncCluster

seed, data, run = sys.argv[1:]
numbers = iter(range(200_000))

async def send(count):
    while payloads := [b"%50d" % each for each in itertools.islice(numbers, count)]:
        if count == 1:
            await cluster.broadcast(payloads[0], topic=run)
        else:
            await cluster.broadcast_many(payloads, topic=run)
            print("acknowledged", int(payloads[-1]))

async def main():
    async with cluster:
        await cluster.joined(timeout=None)
        await asyncio.gather(send(300), *(send(1) for _ in range(300)))
        await cluster.gone()

cluster = AsyncCluster(seeds=[seed], name="sender", data=data, broadcasts=True)
asyncio.run(main())
"""

LOOP = """
import itertools, sys
from gossipchat import Cluster

seed, data, run = sys.argv[1:]
with Cluster(seeds=[seed], name="sender", data=data, broadcasts=True) as cluster:
    cluster.joined(timeout=None)
    for number in itertools.count():
        cluster.broadcast(b"%d" % number, topic=run)
        print("acknowledged", number)
"""

READER = """
import sys
from gossipchat import Cluster

seed, data, results_path = sys.argv[1:]
with open(results_path, "a+", buffering=1) as results:
    results.seek(0)
    # A kill can cut a line short where it crosses a page, so a line has 32 bytes.
    lines = results.readlines()
    position = int(lines[-1].split()[1]) if lines else 0
    with Cluster(seeds=[seed], name="reader", data=data, broadcasts=True) as cluster:
        for message in cluster.broadcasts(since=position):
            results.write(f"{int(message.payload):11} {message.position:19}\\n")
"""


def member(data: Path, *seeds: Cluster) -> Cluster:
    addresses = [str(seed.address) for seed in seeds]
    return Cluster(seeds=addresses, data=data, broadcasts=True)


def numbered(start: int, stop: int) -> list[bytes]:
    return [b"%200d" % number for number in range(start, stop)]


def stored(cluster: Cluster) -> list[tuple[str, int]]:
    """Catch up, and return the topic and the number of every broadcast."""
    last = cluster.caught_up(TIMEOUT)
    result = []
    for message in cluster.broadcasts(since=0):
        result.append((message.topic, int(message.payload)))
        if message.position >= last:
            break
    return result


@both_modes
def test_sender_that_is_killed_or_loses_power_keeps_all_that_it_acknowledged(
    lab: Lab,
) -> None:
    data = lab.home / "disk" / "data"

    def run_and_kill(run: str) -> int:
        arguments = (str(receiver.address), str(data), run)
        program = Program(lab, run, (sys.executable, "-uc", SENDER, *arguments))
        program.launch()
        lab.wait_for(lambda: len(program.log_lines("^ack")) > 10, timeout=TIMEOUT)
        program.kill()
        return max(map(int, re.findall(r"acknowledged (\d+)", program.output())))

    with (
        disk_with_power_switch(lab.home / "disk") as cut_power,
        member(lab.home / "receiver") as receiver,
    ):
        acknowledged = {"first": run_and_kill("first")}
        acknowledged["second"] = run_and_kill("second")
        cut_power()
        with member(data, receiver) as sender:
            sender.flush(TIMEOUT)
            received = stored(receiver)
            assert stored(sender) == received

    assert received == sorted(received)
    for run, last in acknowledged.items():
        numbers = [number for topic, number in received if topic == run]
        assert numbers == list(range(len(numbers)))
        assert last in numbers


@pytest.mark.parametrize("fault", ["power cut", "damage", "restore"])
@both_modes
def test_loop_that_is_killed_between_pushes_keeps_all_that_it_acknowledged(
    lab: Lab, fault: str
) -> None:
    """Until a push, the writer thread alone knows of such a sender's broadcasts."""
    data = lab.home / "disk" / "data"
    with (
        disk_with_power_switch(lab.home / "disk") as cut_power,
        member(lab.home / "receiver") as receiver,
    ):
        arguments = (str(receiver.address), str(data), "loop")
        program = Program(lab, "loop", (sys.executable, "-uc", LOOP, *arguments))
        program.launch()
        lab.wait_for(lambda: len(program.log_lines("^ack")) > 100, timeout=TIMEOUT)
        program.kill()
        last = max(map(int, re.findall(r"acknowledged (\d+)", program.output())))
        cut_power()
        if fault == "damage":
            with closing(sqlite3.connect(data / "gossipchat.db")) as database, database:
                set_mark(database, "damaged", 1)
        elif fault == "restore":
            data = shutil.copytree(data, lab.home / "restored")

        with member(data, receiver) as sender:
            # Salvage runs in the background.
            lab.wait_for(lambda: ("loop", last) in stored(sender), timeout=TIMEOUT)
            sender.broadcast(b"0", topic="next")
            sender.flush(TIMEOUT)
            results = [stored(receiver), stored(sender)]

    for result in results:
        numbers = [number for topic, number in result if topic == "loop"]
        assert numbers == list(range(len(numbers)))
        assert last in numbers
        assert result.count(("next", 0)) == 1


@pytest.mark.parametrize("sends_more", [False, True])
def test_only_copies_in_a_damaged_database_precede_a_flush_and_new_broadcasts(
    lab: Lab, sends_more: bool
) -> None:
    data = lab.home / "sender"
    with member(lab.home / "receiver") as receiver, member(data, receiver) as sender:
        sender.broadcast(b"0")
        sender.flush(TIMEOUT)
    with member(data) as sender:
        sender.broadcast_many(numbered(1, 400))
        sender.abort()
    with closing(sqlite3.connect(data / "gossipchat.db")) as database, database:
        set_mark(database, "damaged", 1)

    with member(lab.home / "receiver") as receiver:
        with member(data, receiver) as sender:
            if sends_more:
                sender.broadcast(b"400")
            sender.flush(TIMEOUT)
        numbers = [number for _, number in stored(receiver)]

    assert numbers == list(range(400 + sends_more))


@both_modes
def test_loop_gets_an_error_on_a_full_disk_and_continues_without_a_gap(
    lab: Lab,
) -> None:
    disk = lab.home / "disk"
    with (
        small_disk(disk, "64m"),
        member(disk / "data") as sender,
    ):
        ids = [sender.broadcast(payload) for payload in numbered(0, 50)]
        filler = fill(disk)
        with pytest.raises(StorageError, match="full"):
            ids.extend(map(sender.broadcast, numbered(50, 200)))
        filler.unlink()
        ids.extend(map(sender.broadcast, numbered(len(ids), 200)))

        assert [number for _, number in stored(sender)] == list(range(200))
        assert [each.id for each in islice(sender.broadcasts(since=0), 200)] == ids


def test_reader_resumes_within_an_entry_after_power_cuts(lab: Lab) -> None:
    results = lab.home / "results"
    results.touch()

    def wait_until_read(count: int) -> None:
        def is_done() -> bool:
            reader.check_running()
            return results.read_bytes().count(b"\n") >= count

        lab.wait_for(is_done, timeout=TIMEOUT)

    with (
        disk_with_power_switch(lab.home / "disk") as cut_power,
        member(lab.home / "sender") as sender,
    ):
        arguments = map(str, (sender.address, lab.home / "disk" / "data", results))
        reader = Program(lab, "reader", (sys.executable, "-c", READER, *arguments))
        for start in (0, 10_000):
            reader.launch()
            sender.broadcast_many(numbered(start, start + 100))
            wait_until_read(start + 100)
            sender.broadcast_many(numbered(start + 100, start + 10_000))
            reader.kill()
            cut_power()
            # As if the reader had been a little slower, and so within an entry.
            results.write_bytes(results.read_bytes()[: -7 * 32])
        reader.launch()
        wait_until_read(20_000)
        reader.kill()

    assert list(map(int, results.read_bytes().split()[::2])) == list(range(20_000))


@both_modes
def test_full_disk_ends_a_call_without_a_gap_and_says_where(lab: Lab) -> None:
    disk = lab.home / "disk"
    with (
        small_disk(disk, "64m"),
        member(lab.home / "receiver") as receiver,
        member(disk / "data", receiver) as sender,
    ):
        sender.joined(TIMEOUT)
        (disk / "room").write_bytes(bytes(1_000_000))
        filler = fill(disk)
        (disk / "room").unlink()

        with pytest.raises(PartialBroadcastError) as failure:
            sender.broadcast_many(numbered(0, 30_000))
        assert isinstance(failure.value.__cause__, StorageError)
        count = failure.value.sent_count
        assert f"the first {count} of 30000" in str(failure.value)
        filler.unlink()
        sender.broadcast_many(numbered(count, 30_000))
        sender.flush(TIMEOUT)

        assert [number for _, number in stored(receiver)] == list(range(30_000))


@both_modes
def test_restored_sender_repeats_nothing_and_refuses_its_lost_positions(
    lab: Lab,
) -> None:
    data = lab.home / "sender"
    with member(lab.home / "receiver") as receiver:
        with member(data, receiver) as sender:
            sender.joined(TIMEOUT)
            ids = sender.broadcast_many(numbered(0, 3000))
        shutil.copytree(data, lab.home / "backup")
        with member(data, receiver) as sender:
            ids += sender.broadcast_many(numbered(3000, 6000))
            sender.flush(TIMEOUT)
            lost = next(islice(sender.broadcasts(since=0), 3010, None)).position

        with member(lab.home / "backup", receiver) as restored:
            ids += restored.broadcast_many(numbered(6000, 9000))
            restored.flush(TIMEOUT)
            received = stored(receiver)

            assert [number for _, number in received] == list(range(9000))
            assert sorted(stored(restored)) == received
            assert len(set(ids)) == 9000
            with pytest.raises(PositionError, match="restored"):
                restored.broadcasts(since=lost)


def test_retention_under_load_skips_nothing_without_an_error(lab: Lab) -> None:
    overrides = {"retention": {"max_bytes": 4_000_000, "trim_interval": 0.05}}
    with (
        member(lab.home / "sender") as sender,
        Cluster(
            seeds=[str(sender.address)],
            data=lab.home / "reader",
            broadcasts=True,
            overrides=overrides,
        ) as reader,
    ):
        reader.caught_up(TIMEOUT)
        messages = reader.broadcasts()
        sender.broadcast_many(numbered(0, 100))
        last = int(next(messages).payload)
        sender.broadcast_many(numbered(100, 60_000))
        sender.flush(TIMEOUT)
        lab.wait_for(lambda: reader.status().entries < 300)

        gaps = 0
        was_told = False
        while last < 59_999:
            try:
                number = int(next(messages).payload)
            except PositionError:
                was_told = True
                messages = reader.broadcasts(since=0)
                continue
            assert number == last + 1 or (was_told and number > last)
            gaps += number != last + 1
            was_told = False
            last = number

    assert gaps
