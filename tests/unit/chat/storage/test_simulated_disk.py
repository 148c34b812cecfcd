"""
Check that the simulator's model of the disk behaves like the real storage.

If the two differed, simulation results would say little about real nodes.

This module can also be run as a program, with the arguments PATH SEED START. It then
writes the steps of a script from START onward and prints a line for each one that
storage acknowledges, so that a test can kill it at any point.
"""

import os
import subprocess
import sys
import threading
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.chat.protocol.core.events import Persist, Reveal
from gossipchat.cluster.membership.events import (
    ForgetMember,
    PersistCounter,
    PersistMember,
)
from testbed.simulator.disk import SimulatedDisk
from tests.unit.chat.storage.builders import (
    ANN,
    ANN_ID,
    BOB,
    BOB_ID,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
    open_storage,
    persist_request_with,
)

PROJECT_ROOT = Path(__file__).parents[4]

Step = Persist | PersistMember | ForgetMember | PersistCounter


def make_script(seed: int) -> list[Step]:
    """
    Generate writes of batches (some withheld) and of metadata, in random order.
    """
    rng = Random(seed)
    authors = [make_author(ANN, 7), make_author(BOB, 9), make_author(BOB, 11)]
    steps: list[Step] = []
    for index in range(60):
        rooms = rng.choices(
            ("#lobby", "#other", f"@{ANN_ID}:{BOB_ID}"), k=rng.randint(1, 4)
        )
        entries = [
            make_entry(str(index), room=room, wall_ms=WALL + index) for room in rooms
        ]
        batch = rng.choice(authors).compose(entries)
        request = persist_request_with(batch, is_withheld=rng.random() < 0.2)
        steps.append(replace(request, highest_order_key=rng.getrandbits(64)))
    for index in range(6):
        name = NodeName(f"n{index % 4}")
        address = Address("::1", index)
        steps += [
            PersistMember(name=name, address=address, wall_ms=index, left=index > 2),
            ForgetMember(name=name),
            PersistCounter(what=name, value=index),
        ]
    return rng.sample(steps, len(steps))


def apply_step(disk: SimulatedDisk, step: Step) -> object:
    if isinstance(step, Persist):
        return disk.commit(step)
    disk.remember(step)
    return None


def have_same_contents(disk: SimulatedDisk, storage: BlockingStorage) -> bool:
    """
    Return whether the disk and storage have the same messages and startup state.
    """
    state = storage.state
    disk_segments = {feed.id: feed.segments for feed in disk.feeds().values()}
    storage_segments = {feed.id: feed.segments for feed in state.feeds.values()}
    streamed = {message.n: message for message in disk.read_news(first_number=1)}
    return (
        storage.messages() == [streamed.get(each.n, each) for each in disk.messages]
        and storage_segments == disk_segments
        and {member.name: member for member in state.members} == disk.members
        and state.counters == disk.counters
        and state.highest_order_key == disk.highest_order_key
        and state.has_due_messages == bool(disk.due_messages)
    )


@pytest.mark.parametrize("seed", range(6))
def test_simulated_disk_and_storage_give_the_same_results(
    storage: BlockingStorage, seed: int
) -> None:
    disk = SimulatedDisk()
    rng = Random(seed)
    for step_number, step in enumerate(make_script(seed), start=1):
        expected = apply_step(disk, step)
        if isinstance(step, Persist):
            assert storage.persist(step) == expected
            feed = step.batches[0].batch.feed
            first = rng.randint(1, 8)
            max_bytes = rng.choice((1, 10**6))
            batches = storage.reader.batches(feed, first, first + 6, max_bytes)
            assert tuple(batches) == disk.load(feed, first, first + 6, max_bytes)
        else:
            storage.remember(step)

        if step_number % 6 == 0:
            now_ms = WALL + 2000 * step_number
            assert storage.reveal(now_ms) == disk.reveal(Reveal(now_ms))
            storage.restart()
            assert have_same_contents(disk, storage)


@pytest.mark.full
def test_store_that_is_killed_retains_a_prefix_of_its_writes(tmp_path: Path) -> None:
    """The prefix includes every acknowledged write, and possibly a few more."""
    seed = 6
    steps = make_script(seed)
    path = tmp_path / "chat.db"
    disk = SimulatedDisk()
    applied = 0

    while applied < len(steps):
        acknowledged = applied + run_and_kill(path, seed, start=applied)
        assert acknowledged > applied
        with open_storage(path) as storage:
            while applied < acknowledged or not have_same_contents(disk, storage):
                assert applied < len(steps), "storage matches no prefix of the script"
                apply_step(disk, steps[applied])
                applied += 1


def run_and_kill(path: Path, seed: int, start: int) -> int:
    """Kill the program after about 15 steps, and return how many it acknowledged."""
    command = [sys.executable, "-m", __name__, str(path), str(seed), str(start)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=PROJECT_ROOT) as process:
        assert process.stdout is not None
        output = b"".join(process.stdout.readline() for _ in range(15))
        process.kill()
        output += process.stdout.read()
    return output.count(b"\n")


def main(path: str, seed: str, start: str) -> None:
    writes_in_flight = threading.Semaphore(5)

    def acknowledge(result: object) -> None:
        os.write(1, b"\n")
        writes_in_flight.release()

    with open_storage(Path(path)) as storage:
        for step in make_script(int(seed))[int(start) :]:
            writes_in_flight.acquire()
            if isinstance(step, Persist):
                storage.raw.persist(step, acknowledge)
            else:
                storage.raw.remember([step], acknowledge)


if __name__ == "__main__":
    main(*sys.argv[1:])
