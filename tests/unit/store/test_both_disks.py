"""
One script on both disks: the simulator's model, and SQLite as it ships.

What the model answers the store answers too, or all that was ever simulated with it
says little about real nodes. As a program (PATH SEED DONE) this plays a script from
step DONE on, to be killed in the middle, and prints a line for each step acknowledged.
"""

import os
import subprocess
import sys
import threading
from pathlib import Path
from random import Random

import pytest

from gossipchat.chat.events import Persist, Reveal
from gossipchat.membership.events import ForgetMember, PersistCounter, PersistMember
from gossipchat.types import Address, NodeName
from simulator.disk import SimulatedDisk
from tests.unit.store.builders import (
    ANN,
    BOB,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    open_store,
    persist_request_with,
)

Step = Persist | PersistMember | ForgetMember | PersistCounter


def script(seed: int) -> list[Step]:
    """Appends in any order, some dated ahead, and facts."""
    chance, pens = (
        Random(seed),
        [make_author(ANN, 7), make_author(BOB, 9), make_author(BOB, 11)],
    )
    steps: list[Step] = []
    for n in range(60):
        rooms = chance.choices(("#lobby", "#far", "@bob"), k=chance.randint(1, 4))
        entries = [make_entry(f"{n}", room=room, wall_ms=WALL + n) for room in rooms]
        due = WALL + chance.randrange(150_000) if chance.random() < 0.2 else None
        steps.append(
            persist_request_with(chance.choice(pens).compose(entries), due_ms=due)
        )
    for n in range(6):
        name = NodeName(f"n{n % 4}")
        steps += [PersistMember(name, Address("::1", n), None, n, n > 2)]
        steps += [ForgetMember(name), PersistCounter(name, n)]
    return chance.sample(steps, len(steps))


def play(disk: SimulatedDisk, step: Step) -> object:
    if isinstance(step, Persist):
        return disk.commit(step)
    disk.remember(step)
    return None


def agree(disk: SimulatedDisk, kept: BlockingStore) -> bool:
    """In their lines, and in what a peer that starts is told."""
    found = kept.state
    return (
        kept.messages() == [line for line in disk.messages if line.room is not None]
        and {id: feed.segments for id, feed in found.feeds.items()}
        == {id: feed.segments for id, feed in disk.feeds().items()}
        and {member.name: member for member in found.members} == disk.members
        and (found.counters, found.rooms) == (disk.counters, disk.newest)
        and found.highest_hlc == disk.highest_hlc
        and found.next_due_ms == disk.next_due_ms
    )


@pytest.mark.parametrize("seed", range(6))
def test_both_disks_tell_the_same(kept: BlockingStore, seed: int) -> None:
    disk, chance = SimulatedDisk(), Random(seed)
    for number, step in enumerate(script(seed), 1):
        expected = play(disk, step)
        if isinstance(step, Persist):
            assert kept.persist(step) == expected
            first = chance.randint(1, 8)
            asked = (
                step.batches[0].batch.feed,
                first,
                first + 6,
                chance.choice((1, 10**6)),
            )
            assert tuple(kept.reader.batches(*asked)) == disk.load(*asked)
        else:
            kept.remember(step)
        if number % 6 == 0:
            now_ms = WALL + 2000 * number
            assert kept.reveal(now_ms) == disk.reveal(Reveal(now_ms, now_ms))
            kept.restart()
            assert agree(disk, kept)


def test_both_disks_tell_the_same_after_kill_9(tmp_path: Path) -> None:
    """SQLite has all that it acknowledged, and some more steps, whole and in order."""
    disk, steps, done, path = SimulatedDisk(), script(6), 0, tmp_path / "chat.db"
    while done < len(steps):
        command = [sys.executable, "-m", __name__, str(path), "6", str(done)]
        root = Path(__file__).parents[3]
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=root) as process:
            assert process.stdout is not None
            told = b"".join(process.stdout.readline() for _ in range(15))
            process.kill()
            acknowledged = done + (told + process.stdout.read()).count(b"\n")
        assert acknowledged > done
        with open_store(path) as kept:
            while done < acknowledged or not agree(disk, kept):
                assert done < len(steps), "not what any number of steps leaves"
                play(disk, steps[done])
                done += 1


def main(path: str, seed: str, done: str) -> None:
    under_way = threading.Semaphore(5)

    def tell(outcome: object) -> None:
        os.write(1, b"\n")
        under_way.release()

    with open_store(Path(path)) as kept:
        for step in script(int(seed))[int(done) :]:
            under_way.acquire()
            if isinstance(step, Persist):
                kept.store.persist(step, tell)
            else:
                kept.store.remember([step], tell)


if __name__ == "__main__":
    main(*sys.argv[1:])
