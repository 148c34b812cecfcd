#!/usr/bin/env python3
"""
Measure how quickly Flask workers take over the jobs of a worker that is killed.

The benchmark runs the recipe from docs/examples under gunicorn, with and without
--preload. It kills one worker at a time with SIGKILL, and reports the time until the
last survivor no longer assigns any job to that worker. gunicorn starts a replacement
meanwhile, which competes for the CPU as it would in production.

Example:
    bench/rebalance.py --workers 5 --kills 10
"""

import json
import os
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

if not __package__:
    from _launcher import use_venv

    use_venv(needs=["flask", "gunicorn"])

from bench.harness import options
from bench.harness.labs import open_lab
from bench.harness.results import markdown_table, save_results
from bench.harness.systems import REPOSITORY_ROOT
from gossipchat import Cluster
from testbed.lab import wait_until
from testbed.lab.lab_process import Program

EXAMPLES = REPOSITORY_ROOT / "docs" / "examples"
TIMEOUT = 120.0

SETTLE_TIME = 3.0
"""Seconds between the arrival of the last worker and the next kill."""

REPORTING_HOOKS = """
import json, os, time
import gunicorn_hooks

def post_worker_init(worker):
    from flask_app import JOBS, WORKER, cluster

    def report(change=None):
        owners = sorted({cluster.owner(job, WORKER) for job in JOBS})
        row = {"name": cluster.name, "pid": os.getpid(), "owners": owners}
        with open("reports.jsonl", "a") as file:
            file.write(json.dumps({**row, "time": time.monotonic()}) + "\\n")

    gunicorn_hooks.post_worker_init(worker)
    cluster.subscribe(report)
    report()
"""
"""The recipe's hook, extended to record which workers own jobs after every change."""

Report = dict[str, Any]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, then print and save its table."""
    parser = options.new_parser(__doc__)
    parser.add_argument("--workers", type=options.integer(3, 10), default=5)
    parser.add_argument("--kills", type=options.integer(), default=10)
    args = parser.parse_args(argv)

    results = {
        "gunicorn": measure(args.workers, args.kills, []),
        "gunicorn --preload": measure(args.workers, args.kills, ["--preload"]),
    }
    table = markdown_table(
        [f"Time for {args.workers} workers to rebalance", "Kills", "Median", "Maximum"],
        [
            [label, str(len(times)), f"{median(times):.2f} s", f"{max(times):.2f} s"]
            for label, times in results.items()
        ],
    )
    print(table)
    save_results("rebalance", {"seconds": results}, table)


def measure(workers: int, kills: int, gunicorn_options: Sequence[str]) -> list[float]:
    """Return the seconds that the surviving workers took to react to each kill."""
    with Cluster() as seed, open_lab() as lab:
        reports = lab.home / "reports.jsonl"
        reports.touch()
        (lab.home / "hooks.py").write_text(REPORTING_HOOKS)
        command = [sys.executable, "-m", "gunicorn", "-c", "hooks.py", "flask_app:app"]
        command += ["--workers", str(workers), "--bind", "127.0.0.1:0"]
        command += ["--log-level", "critical", *gunicorn_options]
        environment = ["env", f"SEEDS={seed.address}", f"PYTHONPATH={EXAMPLES}"]
        server = Program(lab, "gunicorn", [*environment, *command])
        server.launch()
        try:
            killed: set[str] = set()
            return [_kill_one(reports, workers, killed) for _ in range(kills)]
        finally:
            server.stop()  # Killing gunicorn would leave its workers running.


def _kill_one(reports: Path, workers: int, killed: set[str]) -> float:
    """Kill the oldest worker, add it to ``killed``, and time the rebalancing."""

    def latest_reports() -> dict[str, Report]:
        rows = _read(reports)
        return {row["name"]: row for row in rows if row["name"] not in killed}

    def is_balanced() -> bool:
        latest = latest_reports()
        agree = all(row["owners"] == sorted(latest) for row in latest.values())
        return agree and len(latest) == workers

    wait_until(is_balanced, "every worker owns jobs", TIMEOUT)
    time.sleep(SETTLE_TIME)
    victim, *survivors = latest_reports().values()
    killed.add(victim["name"])
    killed_at = time.monotonic()
    os.kill(victim["pid"], signal.SIGKILL)

    rebalanced_at: dict[str, float] = {}

    def has_rebalanced() -> bool:
        for row in _read(reports):
            if row["time"] > killed_at and victim["name"] not in row["owners"]:
                rebalanced_at.setdefault(row["name"], row["time"])
        return all(survivor["name"] in rebalanced_at for survivor in survivors)

    wait_until(has_rebalanced, "the survivors have rebalanced", TIMEOUT)
    return max(rebalanced_at[survivor["name"]] for survivor in survivors) - killed_at


def _read(reports: Path) -> list[Report]:
    complete_lines = reports.read_text().split("\n")[:-1]
    return [json.loads(line) for line in complete_lines]


if __name__ == "__main__":
    main()
