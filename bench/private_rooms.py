#!/usr/bin/env python3
"""
Compare the speed, disk usage, startup time and traffic of private and public rooms.

Three real nodes share all the rooms. One node sends 64-character messages to each room
in turn, as fast as it can. Traffic is the size of the encoded batches, which links
carry unchanged, so it includes room keys and invitations. Runs alternate between public
and private rooms, and the table shows the medians.

Example:
    bench/private_rooms.py --rooms 100 --messages 30000
"""

import sqlite3
import time
from argparse import Namespace
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from random import Random
from select import select
from statistics import median

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.labs import open_lab
from bench.harness.results import markdown_table, save_results
from bench.harness.usage import cpu_seconds
from bench.harness.workload import MESSAGE_BYTES
from gossipchat.api import schema
from gossipchat.client.connection import Client
from gossipchat.store.store import MAX_IDLE_BACKLOG
from testbed.lab import NO_FRONTENDS, Lab, NodeProcess, wait_until

NODE_NAMES = ("alice", "bob", "carol")
TIMEOUT = 300.0

MAX_IN_FLIGHT = 200
"""Maximum number of send requests that are waiting for a response."""

TOTAL_BATCH_BYTES_QUERY = "SELECT sum(length(encoded)) FROM runs"
IS_INDEXED_QUERY = (
    f"SELECT coalesce(max(indexed_up_to), 0) + {MAX_IDLE_BACKLOG}"  # noqa: S608
    " >= (SELECT max(n) FROM entries) FROM shards"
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


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    results: dict[str, list[Metrics]] = {"public": [], "private": []}
    for _ in range(args.rounds):
        for room_type, runs in results.items():
            metrics = measure(
                private=room_type == "private",
                room_count=args.rooms,
                message_count=args.messages,
            )
            runs.append(metrics)
    table = format_table(results)
    save_results("private_rooms", results, table)
    print(table)


def measure(*, private: bool, room_count: int, message_count: int) -> Metrics:
    """Start three nodes and measure one type of room."""
    with open_lab() as lab, ExitStack() as stack:
        nodes = _start_nodes(lab)
        sender, receiver, _ = nodes
        client = stack.enter_context(sender.connect()).typed
        rooms = _create_rooms(client, room_count, private=private)

        started_at = time.monotonic()
        cpu_before = sum(cpu_seconds(node.pid) for node in nodes)
        _send_messages(client, rooms, message_count)
        _wait_for_messages(nodes, message_count)
        elapsed = time.monotonic() - started_at
        cpu_used = sum(cpu_seconds(node.pid) for node in nodes) - cpu_before

        traffic = _query(sender, TOTAL_BATCH_BYTES_QUERY)
        client.request(schema.SayRequest(room=rooms[0], text="x" * MESSAGE_BYTES))
        lab.wait_for(
            lambda: _query(receiver, IS_INDEXED_QUERY),
            "the messages are indexed",
            TIMEOUT,
        )
        disk = _query(receiver, "PRAGMA page_count") * _query(
            receiver, "PRAGMA page_size"
        )
        restarts = [_time_restart(receiver) for _ in range(3)]
        single_message_traffic = _query(sender, TOTAL_BATCH_BYTES_QUERY) - traffic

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


def _start_nodes(lab: Lab) -> list[NodeProcess]:
    common_options = (*NO_FRONTENDS, *lab.no_rate_limit())
    nodes: list[NodeProcess] = []
    for name in NODE_NAMES:
        seed = ("--seed", nodes[-1].address) if nodes else ()
        node = NodeProcess(lab, name, (*common_options, "--nick", name, *seed))
        node.program = ("gossipchat", "node")
        node.start()
        # Time restarts without a seed, as users restart their nodes.
        node.options = (*common_options, "--nick", name)
        nodes.append(node)
    # Only people who are known can be invited to a room.
    lab.wait_for_each(
        nodes,
        lambda node: len(node.stream("people")) == len(nodes),
        "everyone is known",
    )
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


def _time_restart(node: NodeProcess) -> tuple[float, float]:
    """Restart a node, and return the wall time and CPU time that it took to start."""
    node.stop()
    started_at = time.monotonic()
    node.launch()
    wait_until(node.is_up, f"{node.name} is up", TIMEOUT, interval=0.005)
    node.connect().close()
    return time.monotonic() - started_at, cpu_seconds(node.pid)


def _wait_for_messages(nodes: Sequence[NodeProcess], count: int) -> None:
    sql = "SELECT count(*) FROM entries WHERE kind = 'say'"
    wait_until(
        lambda: all(_query(node, sql) >= count for node in nodes),
        "every node has all messages",
        TIMEOUT,
        interval=0.05,
    )


def _query(node: NodeProcess, sql: str) -> int:
    """Run a query that returns one integer on the node's database."""
    with closing(sqlite3.connect(node.data_dir / "gossipchat.db")) as database:
        return int(database.execute(sql).fetchone()[0] or 0)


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
