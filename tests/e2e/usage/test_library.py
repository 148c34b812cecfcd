"""The library's example, as a reader runs it: programs that are members."""

import re
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.e2e.harness import DEFAULT_TIMEOUT, Lab

pytestmark = pytest.mark.processes

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"
EXAMPLE = EXAMPLES / "registry.py"
DETECTION_S = 5.0
"""Seconds that a death may take to be known everywhere, as docs/reference/library.md has it."""
HERE = re.compile(r"^(\S+) at (\S+)$", re.MULTILINE)


class Program:
    """The example with its arguments, and what it has printed."""

    def __init__(self, lab: Lab, name: str, *words: str) -> None:
        self.lab = lab
        self.log = lab.home / f"{name}.log"
        line = (sys.executable, str(EXAMPLE), "--name", name)
        listen = ("--listen", f"{lab.host}:0")
        with self.log.open("wb") as output:
            self.process: subprocess.Popen[bytes] = lab.spawn(
                *line, *listen, *words, output=output
            )
        lab.wait_for(lambda: HERE.search(self.text), f"{name} is up")

    @property
    def text(self) -> str:
        return self.log.read_bytes().decode("utf-8", "replace")

    @property
    def lines(self) -> list[str]:
        return self.text.splitlines()

    @property
    def address(self) -> str:
        found = HERE.search(self.text)
        assert found is not None
        return found[2]

    def end(self, number: signal.Signals = signal.SIGTERM) -> int:
        """The exit status after *number*."""
        self.process.send_signal(number)
        return self.process.wait(timeout=DEFAULT_TIMEOUT)


def test_the_registry_knows_who_offers_what_and_who_is_gone(lab: Lab) -> None:
    """Announced by tags, found, and removed: by a goodbye, and by kill -9."""
    one = Program(lab, "web-1", "--offer", "web=10.0.0.1:80")
    seed = ("--seed", one.address)
    watcher = Program(lab, "watcher", *seed, "--watch", "web")
    lab.wait_for(
        lambda: watcher.lines[1:] == ["+ web web-1 10.0.0.1:80"], "it sees the first"
    )
    two = Program(lab, "web-2", *seed, "--offer", "web=10.0.0.2:80")
    other = Program(lab, "db-1", *seed, "--offer", "db=10.0.0.3:5432")
    lab.wait_for(
        lambda: (
            watcher.lines[1:] == ["+ web web-1 10.0.0.1:80", "+ web web-2 10.0.0.2:80"]
        ),
        "the watcher sees both",
    )
    line = (sys.executable, str(EXAMPLE), "--listen", f"{lab.host}:0", *seed)
    found = lab.run(*line, "--find", "web")
    assert found.returncode == 0, found
    assert found.stdout.splitlines()[1:] == ["web-1 10.0.0.1:80", "web-2 10.0.0.2:80"]
    two.end(signal.SIGKILL)
    lab.wait_for(
        lambda: watcher.lines[-1] == "- web web-2 10.0.0.2:80 (failed)",
        "the watcher sees the killed one go",
        60,
    )
    assert one.end() == 0
    lab.wait_for(
        lambda: watcher.lines[-1] == "- web web-1 10.0.0.1:80 (left)",
        "the watcher sees the other one leave",
    )
    assert (other.end(), watcher.end(signal.SIGINT)) == (0, 0)
    assert len(watcher.lines) == 5


def test_a_command_s_node_is_seen_by_a_program(lab: Lab) -> None:
    """Nodes, programs and agents are one cluster."""
    anna = lab.start("anna", "--tag", "web=10.0.0.9:80")
    watcher = Program(lab, "watcher", "--seed", anna.address, "--watch", "web")
    lab.wait_for(
        lambda: watcher.lines[1:] == ["+ web anna 10.0.0.9:80"], "it sees the node"
    )
    lab.wait_for(lambda: anna.status_of("watcher") == "alive", "the node sees it")
    anna.run_json("tags", "set", "web=10.0.0.9:81")
    lab.wait_for(
        lambda: (
            watcher.lines[2:]
            == ["- web anna 10.0.0.9:80 (updated)", "+ web anna 10.0.0.9:81"]
        ),
        "it sees the tag change",
    )
    assert watcher.end() == 0
    lab.wait_for(lambda: anna.status_of("watcher") == "left", "it said goodbye")


def test_workers_share_jobs_and_never_keep_two_owners_of_one(lab: Lab) -> None:
    """Five of them, one killed: each job has one owner again within a detection."""
    workers: dict[str, subprocess.Popen[bytes]] = {}
    seed = f"{lab.host}:7951"
    for number in range(5):
        name = f"worker-{number}"
        seeds = [seed] * bool(number)
        line = (sys.executable, str(EXAMPLES / "workers.py"), name)
        with (lab.home / f"{name}.log").open("wb") as output:
            workers[name] = lab.spawn(
                *line, f"{lab.host}:{7951 + number}", *seeds, output=output
            )
    # the seed alone has each job once, too; killed then, it would have let nobody in
    lab.wait_for_each(
        workers, lambda name: bool(_last_line(lab.home / f"{name}.log")), "all joined"
    )
    shared_since = time.monotonic()

    def each_has_one() -> bool:
        nonlocal shared_since
        owned = Counter(
            job for name in workers for job in _last_line(lab.home / f"{name}.log")
        )
        if not any(owners > 1 for owners in owned.values()):
            shared_since = time.monotonic()
        assert time.monotonic() - shared_since < DETECTION_S, owned
        return len(owned) == 100 and set(owned.values()) == {1}

    lab.wait_for(each_has_one, "each job has one owner")
    workers.pop("worker-0").kill()
    lab.wait_for(each_has_one, "each job of the killed one has another owner", 20)


def _last_line(log: Path) -> list[str]:
    """Its words, of the last line that is whole."""
    whole = log.read_text().rpartition("\n")[0]
    return whole.rpartition("\n")[2].split()
