#!/usr/bin/env python3
"""
Measure how soon a newcomer to a team can read its latest messages, and all of them.

Everyone in the team has two devices and writes 40 messages a day in ten public rooms.
Each message is signed on its own. One node has the whole history, and a newly admitted
node fetches it over the loopback interface.

The clock starts when the newcomer's node first responds to a request. A message counts
once it is in the table that the node's clients read, so a reply that is held back for
its parent does not. If the time runs out, the table says how far the node got.

Examples:
    bench/newcomer.py
    bench/newcomer.py --messages 300000 --timeout 120 --with ../other-checkout
"""

import sqlite3
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass
from itertools import pairwise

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

MESSAGES_PER_PERSON_PER_DAY = 40
DAY_MS = 24 * 3600 * 1000

POLL_INTERVAL = 0.05
PROGRESS_INTERVAL = 1.0
"""Seconds between requests for the progress figure."""

IDLE_CPU_SHARE = 0.05
"""The share of a CPU below which a node has finished the work that follows a start."""

MAX_START_SECONDS = 600.0

MEETING_SECONDS = 5.0
"""Ample time for two nodes to open a link and exchange their first entries."""


@dataclass
class Result:
    """The measurements for one version. A time is None if the run ended before it."""

    last_day_s: float | None = None
    everything_s: float | None = None
    last_day_messages: int = 0
    messages: int = 0
    progress_setbacks: int = 0
    """How often the percentage in the node's status was lower than the time before."""
    sender_cpu_s: float = 0.0
    newcomer_cpu_s: float = 0.0


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the table and save the results."""
    args = _parse_args(argv)
    results = {
        version.name: measure(version, args)
        for version in options.selected_systems(args)
    }
    report = _format_results(results, args)
    data = {name: asdict(result) for name, result in results.items()}
    save_results("newcomer", data, report)
    print(report, end="")


def measure(version: System, args: Namespace) -> Result:
    """Generate a team with its history, and watch a newcomer fetch it."""
    with open_lab() as lab:
        sender = Member(lab, "sender", version, is_in_team=True)
        newcomer = Member(lab, "newcomer", version, is_in_team=True)
        end_ms = write_team(
            version,
            sender.data_dir,
            newcomer.data_dir,
            TeamSize(
                people=args.people,
                messages=args.messages,
                per_day=_messages_per_day(args),
            ),
            cache=args.histories,
        )
        if args.returning:
            _meet_without_history(sender, newcomer)
        sender.launch()
        sender.wait_for_api(MAX_START_SECONDS)
        _wait_until_idle(sender)

        sender_before = sender.usage()
        newcomer.launch(sender.address)
        newcomer.wait_for_api(MAX_START_SECONDS)
        newcomer_before = newcomer.usage()
        result = _watch(newcomer, args, last_day_ms=end_ms - DAY_MS)
        result.sender_cpu_s = sender.usage().since(sender_before).cpu_s
        result.newcomer_cpu_s = newcomer.usage().since(newcomer_before).cpu_s
    return result


def _meet_without_history(sender: Member, newcomer: Member) -> None:
    """Let the newcomer join while the sender has no messages, so that all are news."""
    database = sender.data_dir / "gossipchat.db"
    hidden = database.rename(database.with_name("hidden.db"))
    sender.launch()
    sender.wait_for_api(MAX_START_SECONDS)
    newcomer.launch(sender.address)
    newcomer.wait_for_api(MAX_START_SECONDS)
    time.sleep(MEETING_SECONDS)
    for node in (newcomer, sender):
        node.kill()
    for path in sender.data_dir.glob("gossipchat.db*"):
        path.unlink()
    hidden.rename(database)


def _watch(newcomer: Member, args: Namespace, last_day_ms: int) -> Result:
    """Count the messages as they become visible, until all are or the time is up."""
    result = Result()
    started_at = time.monotonic()
    percentages: list[int] = []
    next_progress_at = 0.0
    last_n = 0
    # Following the API instead would make the node encode every message for us.
    uri = f"{(newcomer.data_dir / 'gossipchat.db').as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True)) as database:
        while result.everything_s is None:
            last_n, count, last_day_count = database.execute(
                "SELECT coalesce(max(n), :n), count(*), total(wall > :since)"
                " FROM entries WHERE n > :n",
                {"n": last_n, "since": last_day_ms},
            ).fetchone()
            result.messages += count
            result.last_day_messages += int(last_day_count)

            elapsed = time.monotonic() - started_at
            has_last_day = result.last_day_messages >= _messages_per_day(args)
            if has_last_day and result.last_day_s is None:
                result.last_day_s = elapsed
            if result.messages >= args.messages:
                result.everything_s = elapsed
            elif elapsed >= args.timeout:
                break
            elif elapsed >= next_progress_at:
                next_progress_at = elapsed + PROGRESS_INTERVAL
                percentages += _read_percentage(newcomer)
            time.sleep(POLL_INTERVAL)
    steps = pairwise(percentages)
    result.progress_setbacks = sum(later < earlier for earlier, later in steps)
    return result


def _read_percentage(node: Member) -> list[int]:
    """Return the node's progress in a list, which is empty if it shows none."""
    backfill = request_from_node(node.data_dir, do="status")[-1]["ok"].get("backfill")
    return [backfill["percent"]] if backfill else []


def _wait_until_idle(node: Member) -> None:
    """Wait for a node to finish checking and indexing the generated history."""
    deadline = time.monotonic() + MAX_START_SECONDS
    while time.monotonic() < deadline:
        before = node.usage()
        time.sleep(1)
        if node.usage().since(before).cpu_s < IDLE_CPU_SHARE:
            return


def _messages_per_day(args: Namespace) -> int:
    return int(min(args.people * MESSAGES_PER_PERSON_PER_DAY, args.messages))


def _format_results(results: dict[str, Result], args: Namespace) -> str:
    def format_time(seconds: float | None, count: int, total: int) -> str:
        if seconds is None:
            return f"{100 * count // total}% after {args.timeout:g} s"
        return f"{seconds:.1f} s"

    header = [
        f"{args.messages:,} messages by {args.people} people",
        "The last day",
        "Everything",
        "Setbacks in progress",
        "Sender's CPU per message (µs)",
        "Newcomer's CPU per message (µs)",
    ]
    per_day = _messages_per_day(args)
    rows = [
        [
            name,
            format_time(result.last_day_s, result.last_day_messages, per_day),
            format_time(result.everything_s, result.messages, args.messages),
            str(result.progress_setbacks),
            f"{1e6 * result.sender_cpu_s / max(1, result.messages):.0f}",
            f"{1e6 * result.newcomer_cpu_s / max(1, result.messages):.0f}",
        ]
        for name, result in results.items()
    ]
    return markdown_table(header, rows)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--people",
        type=options.integer(),
        default=50,
        help="number of people in the team (default: %(default)s)",
    )
    parser.add_argument(
        "--messages",
        type=options.integer(),
        default=20_000,
        help="number of messages in the history (default: %(default)s)",
    )
    parser.add_argument(
        "--timeout",
        type=options.number(1, 86_400),
        default=120.0,
        metavar="SECONDS",
        help="how long to wait for each newcomer (default: %(default)g)",
    )
    parser.add_argument(
        "--returning",
        action="store_true",
        help="measure a member who was offline, for whom the messages are news",
    )
    add_histories_option(parser)
    options.add_systems(parser, [])
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
