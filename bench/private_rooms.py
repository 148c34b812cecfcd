"""
Compare the speed, disk usage, startup time and traffic of private and public rooms.

Three real nodes share all the rooms. One node sends 64-character messages to each room
in turn, as fast as it can. Traffic is the size of the encoded batches, which links
carry unchanged, so it includes room keys and invitations. Runs alternate between public
and private rooms, and the table shows the medians.

Example:
    python bench/private_rooms.py --rooms 100 --messages 30000
"""

import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from select import select
from statistics import median

from bench.harness import options
from bench.harness.results import markdown_table, save_results
from bench.harness.systems import GOSSIPCHAT
from bench.harness.workload import MESSAGE_BYTES, NO_RATE_LIMIT
from gossipchat.api import schema
from gossipchat.client.connection import Client, connect

NODE_NAMES = ("alice", "bob", "carol")
TIMEOUT = 300.0

MAX_IN_FLIGHT = 200
"""Maximum number of send requests that are waiting for a response."""

TOTAL_BATCH_BYTES_QUERY = "SELECT sum(length(encoded)) FROM runs"
IS_INDEXED_QUERY = (
    "SELECT max(indexed_up_to) >= (SELECT max(n) FROM entries) FROM shards"
)
"""Whether the search index includes the newest entry."""

METRIC_LABELS = {
    "messages_per_second": "Messages per second",
    "cpu_us_per_message": "CPU per message (µs)",
    "disk_bytes_per_message": "Disk per message (bytes)",
    "startup_ms": "Startup time (ms)",
    "startup_cpu_ms": "Startup CPU (ms)",
    "traffic_bytes_per_message": "Traffic per message, batched (bytes)",
    "traffic_bytes_single_message": "Traffic for a single message (bytes)",
}

Metrics = dict[str, float]


class Node:
    """A gossipchat process on loopback, with a client connection while it runs."""

    def __init__(self, directory: Path, name: str, settings_path: Path) -> None:
        self._data_dir = directory / name
        self._command = [GOSSIPCHAT.executable("gossipchat"), "node"]
        self._command += ["--data", str(self._data_dir), "--name", name, "--nick", name]
        self._command += ["--listen", "127.0.0.1:0", "--irc", "none", "--web", "none"]
        self._command += ["--config", str(settings_path)]

    def start(self, seed: str | None = None) -> str:
        """Start the node, wait until it is up and return its address."""
        command = [*self._command, "--seed", seed] if seed else self._command
        log_path = self._data_dir.with_suffix(".log")
        with log_path.open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        _wait_until(lambda: " api=" in log_path.read_text(), interval=0.005)
        self.client = connect(self._data_dir)
        return str(re.findall(r"gossipchat up: \S+ (\S+)", log_path.read_text())[0])

    def stop(self) -> None:
        """Stop the node and wait for it to exit."""
        self.client.close()
        self._process.terminate()
        self._process.wait()

    def cpu_seconds(self) -> float:
        """Return the user and system CPU time that the process has used."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def count_people(self) -> int:
        """Return the number of people that the node knows."""
        return len(list(self.client.stream(schema.PeopleRequest())))

    def query(self, sql: str, *parameters: object) -> int:
        """Run a query that returns one integer on the node's database."""
        (wal_path,) = self._data_dir.glob("*-wal")
        with closing(sqlite3.connect(str(wal_path).removesuffix("-wal"))) as database:
            return int(database.execute(sql, parameters).fetchone()[0] or 0)


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    results: dict[str, list[Metrics]] = {"public": [], "private": []}
    for _ in range(args.rounds):
        for room_type, runs in results.items():
            with tempfile.TemporaryDirectory(prefix="gc-rooms-") as directory:
                metrics = measure(
                    Path(directory),
                    private=room_type == "private",
                    room_count=args.rooms,
                    message_count=args.messages,
                )
            runs.append(metrics)
    table = format_table(results)
    save_results("private_rooms", results, table)
    print(table)


def measure(
    directory: Path, *, private: bool, room_count: int, message_count: int
) -> Metrics:
    """Start three nodes in the directory and measure one type of room."""
    with ExitStack() as stack:
        nodes = _start_nodes(directory, stack)
        sender, receiver, _ = nodes
        rooms = _create_rooms(sender.client, room_count, private=private)

        started_at = time.monotonic()
        cpu_before = sum(node.cpu_seconds() for node in nodes)
        _send_messages(sender.client, rooms, message_count)
        _wait_for_messages(nodes, message_count)
        elapsed = time.monotonic() - started_at
        cpu_used = sum(node.cpu_seconds() for node in nodes) - cpu_before

        traffic = sender.query(TOTAL_BATCH_BYTES_QUERY)
        sender.client.request(
            schema.SayRequest(room=rooms[0], text="x" * MESSAGE_BYTES)
        )
        _wait_until(lambda: receiver.query(IS_INDEXED_QUERY) > 0)
        disk = receiver.query("PRAGMA page_count") * receiver.query("PRAGMA page_size")
        restarts = [_time_restart(receiver) for _ in range(3)]
        single_message_traffic = sender.query(TOTAL_BATCH_BYTES_QUERY) - traffic

    return {
        "messages_per_second": message_count / elapsed,
        "cpu_us_per_message": 1e6 * cpu_used / message_count,
        "disk_bytes_per_message": disk / message_count,
        "startup_ms": 1000 * min(wall_time for wall_time, _ in restarts),
        "startup_cpu_ms": 1000 * min(cpu_time for _, cpu_time in restarts),
        "traffic_bytes_per_message": traffic / message_count,
        "traffic_bytes_single_message": single_message_traffic,
    }


def format_table(results: Mapping[str, Sequence[Metrics]]) -> str:
    """Format the median of each metric for public and private rooms."""
    rows = []
    for metric, label in METRIC_LABELS.items():
        public = median(run[metric] for run in results["public"])
        private = median(run[metric] for run in results["private"])
        difference = private / public - 1
        rows.append([label, f"{public:.0f}", f"{private:.0f}", f"{difference:+.0%}"])
    return markdown_table(["Median", "Public", "Private", "Difference"], rows)


def _start_nodes(directory: Path, stack: ExitStack) -> list[Node]:
    settings_path = directory / "settings.toml"
    settings_path.write_text(NO_RATE_LIMIT)
    nodes = [Node(directory, name, settings_path) for name in NODE_NAMES]
    seed = None
    for node in nodes:
        seed = node.start(seed)
        stack.callback(node.stop)
    # Only people who are known can be invited to a room.
    _wait_until(lambda: all(node.count_people() == len(nodes) for node in nodes))
    return nodes


def _create_rooms(client: Client, count: int, *, private: bool) -> list[str]:
    prefix = "&" if private else "#"
    rooms = [f"{prefix}room{number}" for number in range(count)]
    for room in rooms:
        client.request(schema.CreateRoomRequest(room=room, private=private))
        if private:
            for nick in NODE_NAMES[1:]:
                client.request(schema.InviteToRequest(room=room, user=nick))
    return rooms


def _send_messages(client: Client, rooms: Sequence[str], count: int) -> None:
    # Use a fixed vocabulary, so that the search index grows as it does with real text.
    rng = Random(1)
    vocabulary = [rng.randbytes(rng.randint(1, 4)).hex() for _ in range(5000)]
    in_flight = 0
    for number in range(count):
        text = " ".join(rng.choices(vocabulary, k=24))[:MESSAGE_BYTES]
        client.send(schema.SayRequest(room=rooms[number % len(rooms)], text=text))
        in_flight += 1
        while in_flight > MAX_IN_FLIGHT:
            in_flight -= _count_responses(client)
    while in_flight > 0:
        in_flight -= _count_responses(client)


def _count_responses(client: Client) -> int:
    """Wait for responses, and return how many arrived."""
    select([client], [], [], 0 if client.has_buffered_responses else TIMEOUT)
    return len(client.receive())


def _time_restart(node: Node) -> tuple[float, float]:
    """Restart a node, and return the wall time and CPU time that it took to start."""
    node.stop()
    started_at = time.monotonic()
    node.start()
    return time.monotonic() - started_at, node.cpu_seconds()


def _wait_for_messages(nodes: Sequence[Node], count: int) -> None:
    sql = "SELECT count(*) FROM entries WHERE kind = ?"
    _wait_until(lambda: all(node.query(sql, "say") >= count for node in nodes))


def _wait_until(condition: Callable[[], bool], interval: float = 0.05) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out after {TIMEOUT:g} s waiting for the nodes")
        time.sleep(interval)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    default = " (default: %(default)s)"
    parser.add_argument(
        "--rooms", type=int, default=100, help="number of rooms" + default
    )
    parser.add_argument(
        "--messages", type=int, default=30_000, help="messages per run" + default
    )
    parser.add_argument(
        "--rounds", type=int, default=3, help="runs for each type of room" + default
    )
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
