"""Test that the store's concurrent writes are on disk, in order, once they return."""

import os
import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest

from gossipchat.cluster.member.kv_file import KeyValueFile
from testbed.lab import Lab
from testbed.lab.disks import disk_with_power_switch, small_disk
from tests.e2e.faults import concurrent_writers
from tests.e2e.faults.concurrent_writers import KEYS, value_of

pytestmark = pytest.mark.processes

in_both_modes = pytest.mark.parametrize("mode", ["thread", "process"])


class Writers:
    """A run of ``concurrent_writers``."""

    def __init__(self, lab: Lab, disk: Path, mode: str) -> None:
        self._lab = lab
        self._data = disk / "data"
        self._output = lab.home / "writers.log"
        command = (sys.executable, concurrent_writers.__file__, str(self._data), mode)
        with self._output.open("wb") as output:
            self._process = lab.spawn(*command, output=output)

    def count(self, outcome: str) -> int:
        """Return the number of writes that have ended in a certain way."""
        text = self._output.read_text()
        assert self._process.poll() is None, text[-2000:]
        return text.count(outcome)

    def wait_for(self, count: int, outcome: str) -> None:
        """Wait until a number of further writes have ended in a certain way."""
        total = self.count(outcome) + count
        self._lab.wait_for(lambda: self.count(outcome) >= total)

    def kill(self) -> None:
        """Kill the program, and wait until its member has gone too."""
        pid = self._process.pid
        children = Path(f"/proc/{pid}/task").glob("*/children")
        members = [int(each) for path in children for each in path.read_text().split()]
        # The program must not report the end of its member.
        os.kill(pid, signal.SIGSTOP)
        for each in (*members, pid):
            os.kill(each, signal.SIGKILL)
        assert self._process.wait() == -signal.SIGKILL
        self._lab.wait_for_each(
            members, lambda each: not any(Path(f"/proc/{each}/task").glob("*/fd/*"))
        )

    def check_disk(self) -> None:
        """Each key has its last acknowledged write, or one that was in progress."""
        with closing(KeyValueFile(self._data / "kv.db")) as file:
            on_disk = {row.key: row.value for row in file.load().rows}
        lines = [line.split() for line in self._output.read_text().splitlines()]
        for key in KEYS:
            ended = {int(each[1]): each[2] for each in lines if each[0] == key}
            last_saved = max(number for number in ended if ended[number] == "saved")
            next_pair = len(ended) // 2 * 2
            in_progress = {next_pair, next_pair + 1} - ended.keys()
            allowed = {last_saved} | {each for each in in_progress if each > last_saved}
            assert on_disk[key] in map(value_of, allowed), (key, allowed)


@in_both_modes
def test_acknowledged_writes_survive_a_kill_and_a_power_cut(
    lab: Lab, mode: str
) -> None:
    with disk_with_power_switch(lab.home / "disk") as cut_power:
        writers = Writers(lab, lab.home / "disk", mode)
        writers.wait_for(500, "saved")

        writers.kill()
        cut_power()

        writers.check_disk()


@in_both_modes
def test_writes_that_a_full_disk_refuses_never_take_effect(lab: Lab, mode: str) -> None:
    """The disk fills up, gets some room, and is full again at the kill."""
    disk = lab.home / "disk"
    with small_disk(disk, "1m"):
        filler = disk / "filler"
        filler.write_bytes(bytes(512 << 10))
        writers = Writers(lab, disk, mode)
        writers.wait_for(100, "refused")
        saved_before = writers.count("saved")
        filler.unlink()
        lab.wait_for(lambda: writers.count("saved") > saved_before + len(KEYS))
        writers.wait_for(100, "refused")

        writers.kill()

        writers.check_disk()
