"""
What a node costs before anybody talks: processor time until it is up, memory when it is
idle, and which import takes how much of both.

    bench/start.py [--runs 7] [--beside OTHER/.venv/bin] [--together 32]

The seconds until all of ``--together`` list all count only on a quiet machine.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from lab.paper import table, write

from gossipchat.faces.socket.client import connect

BIN = Path(sys.executable).parent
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=7, help="of each kind")
    parser.add_argument("--beside", type=Path, help="bin/ of another version")
    parser.add_argument("--together", type=int, help="only: so many start at once")
    options = parser.parse_args()
    versions = {"": BIN} | ({"other: ": options.beside} if options.beside else {})
    found: dict[str, list[Sequence[float]]] = {}
    for _ in range(options.runs):  # in turns, so that all meet the same load
        for version, programs in versions.items():
            if options.together:
                run = together(programs, options.together)
                found.setdefault(f"{version}{options.together} nodes", []).append(run)
                continue
            for kind in KINDS:
                if not (version and "--no-chat" in kind):  # old ones lack it
                    what = f"{version}`{' '.join(kind)}`"
                    found.setdefault(what, []).append(alone(programs, kind))
    if options.together:
        text = medians(["at once", "all list all, s", "processor, s", "MB"], found)
    else:
        text = medians(["a node", "idle, MB", "processor until up, ms"], found)
        text += "\n" + medians(["by import", "MB", "ms"], by_import(options.runs))
    write("start-together" if options.together else "start", {"runs": found}, text)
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
                while node.ask("status")["members"]["alive"] < size:
                    time.sleep(0.1)
        took = time.monotonic() - began
        return took, sum(map(processor_s, nodes)), median(map(resident_mb, nodes))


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
def started(programs: Path, program: str, *words: str) -> Iterator[tuple[int, Path]]:
    """The process and the folder of a node."""
    with tempfile.TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        command = (str(programs.absolute() / program), *words, "--data", folder)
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
