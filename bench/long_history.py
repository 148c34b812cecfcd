#!/usr/bin/env python3
"""
Measure what it costs to start, search and delete on a node that has a long history.

The node belongs to a team whose messages were signed one at a time. The benchmark
reports CPU time and the bytes that the node reads, so background load matters little.
The bytes read at startup include the node's own code. The deleted message is the newest
one, so its cost depends on how full the last shard of the search index is.

Examples:
    bench/long_history.py
    bench/long_history.py --messages 300000 --with ../other-checkout
"""

import re
import sqlite3
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.connections import request_from_node
from bench.harness.history import TeamSize, add_histories_option, write_team
from bench.harness.labs import open_lab
from bench.harness.members import Member
from bench.harness.results import markdown_table, save_results
from bench.harness.systems import System
from bench.harness.usage import cpu_seconds
from gossipchat.store.store import MAX_IDLE_BACKLOG
from testbed.lab import wait_until

PEOPLE = 50
MESSAGES_PER_DAY = 40 * PEOPLE

POLL_INTERVAL = 0.05
TIMEOUT = 600.0

RARE_WORD = "xylophone"
"""A word that the generated messages do not contain."""

Results = dict[str, float]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the table and save the results."""
    args = _parse_args(argv)
    results = {
        version.name: measure(version, args.messages, args.histories)
        for version in options.selected_systems(args)
    }
    labels = next(iter(results.values()))
    rows = [
        [label, *(f"{result[label]:,.1f}" for result in results.values())]
        for label in labels
    ]
    report = markdown_table([f"{args.messages:,} messages", *results], rows)
    save_results("long_history", results, report)
    print(report, end="")


def measure(version: System, messages: int, histories: Path | None) -> Results:
    """Generate a history, and then restart its node, search and delete a message."""
    results: Results = {}
    with open_lab() as lab:
        node = Member(lab, "node", version, is_in_team=True)
        write_team(
            version,
            node.data_dir,
            lab.home / "unused",
            TeamSize(people=PEOPLE, messages=messages, per_day=MESSAGES_PER_DAY),
            cache=histories,
        )
        node.launch()
        node.wait_for_api(TIMEOUT)
        (sent,) = _ask(node, do="say", room="lobby", text=RARE_WORD)
        wait_until(lambda: _is_indexed(node), "the history is indexed", TIMEOUT)
        pages = _query(node, "PRAGMA page_count")
        size = pages * _query(node, "PRAGMA page_size")
        results["Bytes on disk per message"] = size / messages

        node.kill()
        node.launch()
        node.wait_for_api(TIMEOUT)
        results["Start: CPU (ms)"] = 1000 * cpu_seconds(node.pid)
        results["Start: MB read"] = _bytes_read(node) / 1e6

        searches = {
            "a common word": _most_common_word(node),
            "a rare word": RARE_WORD,
            "an absent word": "zeppelin",
        }
        for label, words in searches.items():
            with _measured(node, results, f"Search for {label}"):
                _ask(node, do="search", words=words)

        with _measured(node, results, "Delete a message"):
            _ask(node, do="redact", target=sent["id"])
            is_unerased = "SELECT value FROM marks WHERE what = 'unerased'"
            wait_until(
                lambda: not _query(node, is_unerased),
                "the message is erased",
                TIMEOUT,
                interval=POLL_INTERVAL,
            )
    return results


@contextmanager
def _measured(node: Member, results: Results, label: str) -> Iterator[None]:
    cpu_before = cpu_seconds(node.pid)
    bytes_before = _bytes_read(node)
    yield
    results[f"{label}: CPU (ms)"] = 1000 * (cpu_seconds(node.pid) - cpu_before)
    results[f"{label}: MB read"] = (_bytes_read(node) - bytes_before) / 1e6


def _bytes_read(node: Member) -> int:
    """Return how much the node has read, whether from the disk or the page cache."""
    counters = Path(f"/proc/{node.pid}/io").read_text(encoding="ascii")
    return int(re.findall(r"rchar: (\d+)", counters)[0])


def _most_common_word(node: Member) -> str:
    page = _ask(node, do="history", room="lobby", limit=200)
    words = Counter(word for message in page for word in message["text"].split())
    return str(words.most_common(1)[0][0])


def _is_indexed(node: Member) -> bool:
    query = (
        f"SELECT coalesce(max(indexed_up_to), 0) + {MAX_IDLE_BACKLOG}"  # noqa: S608
        " >= (SELECT max(n) FROM entries) FROM shards"
    )
    return bool(_query(node, query))


def _ask(node: Member, **fields: object) -> list[Any]:
    """Return the items of a stream, or a list with the result of another request."""
    responses = request_from_node(node.data_dir, **fields)
    keys = ("item", "ok")
    return [response[key] for response in responses for key in keys if key in response]


def _query(node: Member, query: str) -> Any:
    uri = f"{(node.data_dir / 'gossipchat.db').as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True)) as database:
        (value,) = database.execute(query).fetchone()
    return value


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--messages",
        type=options.integer(),
        default=20_000,
        help="number of messages in the history (default: %(default)s)",
    )
    add_histories_option(parser)
    options.add_systems(parser, [])
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
