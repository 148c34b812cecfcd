"""
What a node costs before anybody talks: processor time until it is up, memory when it is
idle, and which import takes how much of both.

    bench/startup.py [--runs 7] [--with CHECKOUT] [--together 32 | --past 1000000]

The seconds until all of ``--together`` list all count only on a quiet machine.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median

from lab import asked, members
from lab.members import programs_of
from lab.paper import table, write

from gossipchat.client.connection import connect

ROOT = Path(__file__).parents[1]
NO_FACES = ("--web", "none", "--irc", "none")
NODE = ("gossipchat", "node")
KINDS = (
    NODE,
    (*NODE, *NO_FACES),
    (*NODE, "--no-chat"),
    ("twistd", "-n", "--pidfile=", "gossipchat"),
)
IDLE_S = 1.5
HOST = "127.79.46.1"
FIRST_PORT = 17946

BY_IMPORT = """
import os, sys, time, _frozen_importlib as machinery
statm, load, write = os.open("/proc/self/statm", 0), machinery._find_and_load, os.write
costs, inside, last = {}, ["Python itself"], [0.0, 0.0]
def charge():
    pages = int(os.pread(statm, 99, 0).split()[1])
    now = pages * os.sysconf("SC_PAGESIZE") / 1e6, time.process_time() * 1e3
    sums = costs.setdefault(inside[-1], [0.0, 0.0])
    sums[:] = [sum + new - old for sum, new, old in zip(sums, now, last)]
    last[:] = now
def counted(name, how):
    top = name.partition(".")[0]
    is_plain = top in sys.stdlib_module_names and top not in ("_hashlib", "_sqlite3")
    charge()
    inside.append("the rest of Python's library" if is_plain else top)
    try:
        return load(name, how)
    finally:
        charge()
        inside.pop()
def until_up(file, text):
    if text.startswith(b"gossipchat up:"):
        charge()
        write(1, sys.modules["json"].dumps(costs).encode())
        os._exit(0)
    return write(file, text)
charge()
inside[0], machinery._find_and_load, os.write = "gossipchat, opening", counted, until_up
from gossipchat.cli.main import main
main()
"""
"""A node that prints, when it is up, the MB and ms of each package's own modules."""

WRITE_PAST = """
import pathlib, sys
from tests.e2e.harness.history import write_past
write_past(pathlib.Path(sys.argv[1]), int(sys.argv[2]))
"""
"""Run in a version's checkout, so that each writes a database of its own format."""


def main() -> None:
    parser = asked.parser(__doc__)
    parser.add_argument("--runs", type=asked.count(), default=7, help="of each kind")
    version = asked.kind_or_version(())
    parser.add_argument("--with", dest="other", type=version, help="another checkout")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--together", type=asked.count(), help="so many start at once")
    only.add_argument("--past", type=asked.count(), help="one has so many messages")
    options = parser.parse_args()
    versions = [members.NODE, *filter(None, [options.other])]
    plays: dict[str, Callable[[], Sequence[float]]] = {}
    with ExitStack() as stack:
        for version in versions:
            programs = programs_of(version)
            if options.together:
                what = f"{version}: {options.together} nodes"
                plays[what] = partial(together, programs, options.together)
            elif options.past:
                folder = stack.enter_context(past_of(version, options.past))
                what = f"{version}: {options.past:,} messages"
                plays[what] = partial(with_a_past, programs, folder)
            else:
                for kind in KINDS:
                    if version == members.NODE or "--no-chat" not in kind:  # it is new
                        what = f"{version}: `{' '.join(kind)}`"
                        plays[what] = partial(alone, programs, kind)
        found: dict[str, list[Sequence[float]]] = {what: [] for what in plays}
        for _ in range(options.runs):  # in turns, so that all meet the same load
            for what, play in plays.items():
                found[what].append(play())
    if options.together:
        name, head = "start-together", ["all list all, s", "processor, s", "MB"]
    elif options.past:
        name, head = "start-past", ["first page shown, ms", "MB"]
    else:
        name, head = "start", ["idle, MB", "processor until up, ms"]
    text = medians(["median", *head], found)
    if name == "start":
        text += "\n" + medians(["by import", "MB", "ms"], by_import(options.runs))
    write(name, {"runs": found}, text)
    print(text, end="")


def alone(programs: Path, kind: Sequence[str]) -> tuple[float, float]:
    """MB when it is idle, and ms of processor until it is up, in a new folder."""
    with started(programs, *kind, "--listen", f"{HOST}:0") as (pid, folder):
        wait_until_up(folder)
        took = processor_s(pid)
        time.sleep(IDLE_S)
        return resident_mb(pid), took * 1e3


def together(programs: Path, size: int) -> tuple[float, float, float]:
    """Seconds until all list all, those of processor, and the median MB by then."""
    command = (*NODE, *NO_FACES, "--seed", f"{HOST}:{FIRST_PORT}", "--listen")
    began = time.monotonic()
    with ExitStack() as stack:
        nodes = dict(
            stack.enter_context(
                started(programs, *command, f"{HOST}:{port}", "--name", f"n{port}")
            )
            for port in range(FIRST_PORT, FIRST_PORT + size)
        )
        for folder in nodes.values():
            wait_until_up(folder)
            with connect(folder) as node:
                while node.request("status")["members"]["alive"] < size:
                    time.sleep(0.1)
        took = time.monotonic() - began
        return took, sum(map(processor_s, nodes)), median(map(resident_mb, nodes))


@contextmanager
def past_of(version: str, lines: int) -> Iterator[Path]:
    """A data directory in which that version has written so many *lines*."""
    with tempfile.TemporaryDirectory() as folder:
        command = (
            programs_of(version) / "python",
            "-c",
            WRITE_PAST,
            folder,
            f"{lines}",
        )
        subprocess.check_call(command, cwd=ROOT if version == members.NODE else version)
        yield Path(folder)


def with_a_past(programs: Path, data: Path) -> tuple[float, float]:
    """Ms from its start until the node of *data* has shown a page, and MB by then."""
    began = time.monotonic()
    with started(programs, *NODE, "--listen", f"{HOST}:0", data=data) as (pid, folder):
        wait_until_up(folder)
        with connect(data) as node:
            assert list(node.stream("history", room="lobby"))
        return (time.monotonic() - began) * 1e3, resident_mb(pid)


def by_import(runs: int) -> dict[str, list[Sequence[float]]]:
    """MB and ms of each package that counts, in each run; the largest first."""
    found: dict[str, list[Sequence[float]]] = {}
    for _ in range(runs):
        with tempfile.TemporaryDirectory() as folder:
            options = (*NO_FACES, "--data", folder, "--listen", f"{HOST}:0")
            command = (sys.executable, "-c", BY_IMPORT, "node", *options)
            costs = json.loads(subprocess.check_output(command).splitlines()[-1])
        for package, cost in costs.items():
            found.setdefault(package, []).append(cost)
    large = [package for package in found if found[package][0][0] >= 0.2]
    return {one: found[one] for one in sorted(large, key=lambda p: -found[p][0][0])}


@contextmanager
def started(
    programs: Path, program: str, *words: str, data: Path | None = None
) -> Iterator[tuple[int, Path]]:
    """The process of a node, and the folder of its log: its *data* too, by default."""
    with tempfile.TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        command = (programs / program, *words, "--data", data or folder)
        with subprocess.Popen(
            command, stdout=log, cwd=folder, start_new_session=True
        ) as process:
            try:
                yield process.pid, Path(folder)
            finally:
                process.kill()


def wait_until_up(folder: Path) -> None:
    until = time.monotonic() + 120
    while "gossipchat up:" not in (said := (folder / "log").read_text()):
        assert time.monotonic() < until, f"a node does not start: {said}"
        time.sleep(0.02)


def processor_s(pid: int) -> float:
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(one.read_text().split()[0]) for one in threads) / 1e9


def resident_mb(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) * 1024 / 1e6


def medians(head: Sequence[str], found: dict[str, list[Sequence[float]]]) -> str:
    rows = [
        [what, *(f"{median(column):.1f}" for column in zip(*runs, strict=True))]
        for what, runs in found.items()
    ]
    return table(head, rows)


if __name__ == "__main__":
    main()
