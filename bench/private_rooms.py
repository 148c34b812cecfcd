"""
What private rooms cost beside open ones: speed, disk, start and bytes that travel.

    python bench/private_rooms.py     # 100 rooms of three members, 30,000 lines

Three real nodes; one says lines of 64 characters into all rooms in turn, as fast as it
can. Bytes that travel are those of the runs, which links carry as they are, keys
and invitations included. Open and private take turns; the medians are told.
"""

from __future__ import annotations

import argparse
import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from select import select
from statistics import median

from lab import paper

from gossipchat.client.connection import Client, connect

NAMES = ("anna", "bert", "cleo")
UNDER_WAY = 200
"""Lines that are said and not yet answered."""

WITHIN = 300.0
"""Seconds."""


class Node:
    """A node in *folder*, which runs between ``start`` and ``stop``."""

    def __init__(self, folder: Path, name: str) -> None:
        self._data = folder / name
        self._words = [sys.executable, "-m", "gossipchat.cli", "node"]
        self._words += ["--data", str(self._data), "--name", name, "--nick", name]
        self._words += ["--listen", "127.0.0.1:0", "--irc", "none", "--web", "none"]
        self._words += ["--config", str(folder / "settings.toml")]

    def start(self, *more: str) -> str:
        """Until it is up; its address."""
        log = self._data.with_suffix(".log")
        with log.open("wb") as out:
            self._process = subprocess.Popen(
                [*self._words, *more], stdout=out, stderr=out
            )
        until(lambda: " api=" in log.read_text(), 0.005)
        self.client = connect(self._data)
        return str(re.findall(r"gossipchat up: \S+ (\S+)", log.read_text())[0])

    def stop(self) -> None:
        self.client.close()
        self._process.terminate()
        self._process.wait()

    def processor_s(self) -> float:
        """What it has taken since its start."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def select(self, query: str) -> int:
        """One number from its database."""
        (path,) = self._data.glob("*-wal")
        with closing(sqlite3.connect(str(path).removesuffix("-wal"))) as database:
            return int(database.execute(query).fetchone()[0] or 0)


def until(condition: Callable[[], bool], pause: float = 0.05) -> None:
    ends = time.monotonic() + WITHIN
    while not condition():
        if time.monotonic() > ends:
            raise SystemExit("the nodes don't get on")
        time.sleep(pause)


def say_all(client: Client, rooms: list[str], lines: int) -> None:
    chance = Random(1)
    words = [chance.randbytes(chance.randint(1, 4)).hex() for _ in range(5000)]
    answered = 0
    for number in range(lines):
        text = " ".join(chance.choices(words, k=24))[:64]
        client.send("say", room=rooms[number % len(rooms)], text=text)
        while answered <= (number if number == lines - 1 else number - UNDER_WAY):
            select([client], [], [], 0 if client.has_buffered_responses else WITHIN)
            answered += len(list(client.receive()))


def measure(folder: Path, sign: str, count: int, lines: int) -> dict[str, float]:
    """The figures of *count* rooms whose names begin with *sign*."""
    (folder / "settings.toml").write_text("[chat]\nsay_rate = 0\n")
    nodes = [Node(folder, name) for name in NAMES]
    anna, bert = nodes[:2]
    rooms = [f"{sign}room{number}" for number in range(count)]

    def all_have(kind: str, many: int) -> None:
        query = f"SELECT count(*) FROM entries WHERE kind = '{kind}'"  # noqa: S608
        until(lambda: all(node.select(query) >= many for node in nodes))

    with ExitStack() as running:
        seed: list[str] = []
        for node in nodes:
            seed = ["--seed", node.start(*seed)]
            running.callback(node.stop)
        all_have("open", len(nodes))
        for room in rooms:
            anna.client.request("room", room=room, private=sign == "&")
            for who in NAMES[1:] if sign == "&" else ():
                anna.client.request("invite_to", room=room, user=who)
        began, used = time.monotonic(), sum(node.processor_s() for node in nodes)
        say_all(anna.client, rooms, lines)
        all_have("say", lines)
        took = time.monotonic() - began
        used = sum(node.processor_s() for node in nodes) - used
        runs = "SELECT sum(bytes) FROM feeds"
        travelled = anna.select(runs)
        anna.client.request("say", room=rooms[0], text="x" * 64)
        indexed = "SELECT max(value) >= (SELECT max(n) FROM entries) FROM marks"
        until(lambda: bert.select(f"{indexed} WHERE what = 'words'") > 0)
        disk = bert.select("PRAGMA page_count") * bert.select("PRAGMA page_size")
        starts = []
        for _ in range(3):
            bert.stop()
            began = time.monotonic()
            bert.start()
            starts.append((time.monotonic() - began, bert.processor_s()))
        return {
            "lines a second": lines / took,
            "processor, µs a line": used / lines * 1e6,
            "on disk, bytes a line": disk / lines,
            "start, ms": min(wall for wall, _ in starts) * 1000,
            "start, ms of processor": min(used for _, used in starts) * 1000,
            "travel, bytes a line": travelled / lines,
            "travel, bytes of a line alone": anna.select(runs) - travelled,
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").strip().split("\n")[0])
    parser.add_argument("--rooms", type=int, default=100)
    parser.add_argument("--lines", type=int, default=30_000)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    found: dict[str, list[dict[str, float]]] = {"#": [], "&": []}
    for sign in "#&" * given.rounds:
        with tempfile.TemporaryDirectory(prefix="gc-rooms-") as folder:
            found[sign].append(measure(Path(folder), sign, given.rooms, given.lines))
    rows = []
    for what in found["#"][0]:
        open_, private = (median(one[what] for one in found[sign]) for sign in "#&")
        rows.append(
            [what, f"{open_:.0f}", f"{private:.0f}", f"{private / open_ - 1:+.0%}"]
        )
    print(text := paper.table(["", "open", "private", ""], rows))
    paper.write("private_rooms", {"open": found["#"], "private": found["&"]}, text)


if __name__ == "__main__":
    main()
