#!/usr/bin/env python3
"""
Measure what a rolling deploy costs workers that keep state in memory.

Each worker saves a counter in the key-value store when it loses the counter's key, and
loads it when it gains the key. The parts are:

    deploy   Another member increments the counters by key, without retries, while every
             worker is replaced twice. A request's excess wait is its duration, less
             the time in it during which a callback was saving or loading its key.
    kill     Time from SIGKILL of one of five workers until the others' callbacks have
             been given all its keys.
    probes   The probes and stalls of five workers that follow 10,000 keys, or none,
             while a sixth comes and goes. They probe each other four times a second.

The exit status is 1 if a deploy of this checkout fails a request or miscounts. With up
to five workers and 1,000 keys, an excess wait above 0.25 s has the same result.

Examples:
    bench/deploy.py --with ../other-checkout
    bench/deploy.py --parts deploy --sizes 5x1000 --orders start-first,stop-first
"""

import random
import re
import statistics
import sys
import time
from argparse import ArgumentTypeError, Namespace
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import product
from typing import Any

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.deploy_programs import Callback, Request
from bench.harness.deployment import Deployment, Size, deployed
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.systems import GOSSIPCHAT, System
from testbed.network.cleanup import exit_on_termination_signals

SMALL = Size(workers=5, keys=1000)
LARGE = Size(workers=32, keys=10_000)

MAX_EXCESS_WAIT = 0.25
"""The target in seconds, for sizes up to ``SMALL``."""

ORDERS = ("start-first", "stop-first")

QUIET_SECONDS = 2.0
"""How long the requests run before the first replacement, and after the last."""

PROBE_BUCKET = re.compile(r'gossipchat_probe_duration_seconds_bucket\{le="(.+)"\}')


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What one deploy did to the requests and the counters. Times are in seconds."""

    requests: int
    errors: dict[str, int]
    lost: int
    doubled: int
    backward: int
    failed_callbacks: int
    p99_wait: float
    longest_wait: float
    longest_callback: float
    longest_excess_wait: float

    def meets_target(self, size: Size) -> bool:
        """Return whether the deploy was correct and, at a small size, fast enough."""
        if self.errors or self.lost or self.doubled or self.backward:
            return False
        is_larger = size.workers > SMALL.workers or size.keys > SMALL.keys
        return is_larger or self.longest_excess_wait <= MAX_EXCESS_WAIT


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print its tables and save the results."""
    args = _parse_args(argv)
    exit_on_termination_signals()
    parts = {"deploy": _deploys, "kill": _kills, "probes": _probes}
    data: dict[str, Any] = {}
    tables = []
    for name in args.parts:
        data[name], table = parts[name](args)
        tables.append(table)
    report = "\n".join(tables)
    save_results(f"deploy{options.name_suffix(args)}", data, report)
    print_report(report)
    own_runs = [run for run in data.get("deploy", ()) if run["is_this_checkout"]]
    if not all(run["meets_target"] for run in own_runs):
        sys.exit("This checkout has missed the target for a deploy.")


# --- Deploys --------------------------------------------------------------------------


def _deploys(args: Namespace) -> tuple[object, str]:
    runs = []
    tables = []
    for size, order in product(args.sizes, args.orders):
        title = f"{size.workers} workers, {size.keys:,} keys, {order}"
        columns = {}
        for system in options.selected_systems(args):
            print(f"Deploying {system.name}: {title}", file=sys.stderr)
            outcome = measure_deploy(
                system,
                size,
                order=order,
                rate=args.rate,
                replacements=args.replacements,
            )
            columns[system.name] = _deploy_column(outcome, size)
            runs.append(
                {
                    "system": system.name,
                    "is_this_checkout": system == GOSSIPCHAT,
                    "order": order,
                    "meets_target": outcome.meets_target(size),
                    **size._asdict(),
                    **asdict(outcome),
                }
            )
        tables.append(_side_by_side(title, columns))
    return runs, "\n".join(tables)


def measure_deploy(
    system: System,
    size: Size,
    *,
    order: str,
    rate: float,
    replacements: int | None = None,
) -> Outcome:
    """Replace workers, by default each twice, under ``rate`` increments per second."""
    with deployed(system, size) as deployment:
        deployment.ask_caller(f"start {rate}")
        time.sleep(QUIET_SECONDS)
        for _ in range(replacements or 2 * size.workers):
            oldest = next(iter(deployment.workers))
            if order == "start-first":
                deployment.start_worker()
                deployment.stop_worker(oldest)
            else:
                deployment.stop_worker(oldest)
                deployment.start_worker()
        time.sleep(QUIET_SECONDS)
        requests = [Request._make(each) for each in deployment.ask_caller("stop")]
        deployment.settle()
        values = deployment.ask_caller("values")
        return evaluate(requests, deployment.callbacks(), values)


def evaluate(
    requests: Sequence[Request],
    callbacks: Sequence[Callback],
    values: Mapping[str, int],
) -> Outcome:
    """Compare the caller's requests with the workers' callbacks and final values."""
    callbacks_by_key = defaultdict(list)
    for callback in callbacks:
        for key in (*callback.gained, *callback.lost):
            callbacks_by_key[key].append(callback)
    # A request that failed may have been counted or not, so either is right.
    sent = Counter(each.key for each in requests)
    replies = [each for each in requests if each.error is None]
    acknowledged = Counter(each.key for each in replies)
    waits = [each.end - each.start for each in requests]
    return Outcome(
        requests=len(requests),
        errors=dict(Counter(each.error for each in requests if each.error)),
        lost=(acknowledged - Counter(values)).total(),
        doubled=(Counter(values) - sent).total(),
        backward=sum(
            map(_count_backward, group_by(replies, lambda each: each.key).values())
        ),
        failed_callbacks=sum(each.has_failed for each in callbacks),
        p99_wait=percentile(waits, 0.99),
        longest_wait=max(waits),
        longest_callback=max(each.end - each.start for each in callbacks),
        longest_excess_wait=max(
            _excess_wait(each, callbacks_by_key[each.key]) for each in requests
        ),
    )


def _count_backward(replies: Sequence[Request]) -> int:
    """Count one key's replies that do not exceed the last one before their request."""
    count = 0
    for reply in replies:
        # Requests that overlap may run in either order.
        earlier = [each for each in replies if each.end < reply.start]
        if earlier:
            previous = max(earlier, key=lambda each: each.end)
            count += (reply.value or 0) <= (previous.value or 0)
    return count


def _excess_wait(request: Request, callbacks: Iterable[Callback]) -> float:
    """Return the time within a request during which none of the callbacks ran."""
    excess = request.end - request.start
    covered_until = request.start
    for callback in sorted(callbacks, key=lambda each: each.start):
        start = max(callback.start, covered_until)
        end = min(callback.end, request.end)
        if start < end:
            excess -= end - start
            covered_until = end
    return excess


def _deploy_column(outcome: Outcome, size: Size) -> dict[str, str]:
    return {
        "Requests": f"{outcome.requests:,}",
        "Failed": f"{sum(outcome.errors.values()):,}",
        "Counts lost": f"{outcome.lost:,}",
        "Counts doubled": f"{outcome.doubled:,}",
        "Replies that went backward": f"{outcome.backward:,}",
        "Saves or loads that raised": f"{outcome.failed_callbacks:,}",
        "Wait, p99 (s)": f"{outcome.p99_wait:.3f}",
        "Longest wait (s)": f"{outcome.longest_wait:.3f}",
        "Longest save or load (s)": f"{outcome.longest_callback:.3f}",
        "Longest wait beyond those (s)": f"{outcome.longest_excess_wait:.3f}",
        "Target": "met" if outcome.meets_target(size) else "missed",
    }


# --- Kills ----------------------------------------------------------------------------


def _kills(args: Namespace) -> tuple[object, str]:
    runs = defaultdict(list)
    # The systems take turns, because the machine's speed drifts.
    for _, system in product(range(args.runs), options.selected_systems(args)):
        runs[system.name].append(measure_kill(system, SMALL))
    columns = {
        name: {
            "Median (s)": f"{statistics.median(times):.3f}",
            "Maximum (s)": f"{max(times):.3f}",
        }
        for name, times in runs.items()
    }
    return runs, _side_by_side("Keys gained after a kill", columns)


def measure_kill(system: System, size: Size) -> float:
    """Return the seconds from a worker's SIGKILL until others have gained its keys."""
    with deployed(system, size) as deployment:
        # The kill must come at any phase of the probes.
        time.sleep(random.uniform(2, 3))
        victim = random.choice(list(deployment.workers))
        keys = deployment.held_keys(victim)
        killed_at = time.monotonic()
        deployment.workers.pop(victim).kill()
        # Polling the logs at once would compete with the workers for the CPU.
        time.sleep(1)
        deployment.settle()
        gains = [each for each in deployment.callbacks() if keys & set(each.gained)]
        return max(each.start for each in gains) - killed_at


# --- Probes ---------------------------------------------------------------------------


def _probes(args: Namespace) -> tuple[object, str]:
    data = {}
    columns = {}
    for system, keys in product(options.selected_systems(args), (0, LARGE.keys)):
        size = Size(workers=SMALL.workers, keys=keys)
        label = f"{system.name}, {keys:,} keys"
        data[label] = measure_probes(system, size, visits=2 * args.runs)
        columns[label] = _probes_column(data[label])
    return data, _side_by_side("Probes while a worker comes and goes", columns)


def measure_probes(system: System, size: Size, *, visits: int) -> dict[str, float]:
    """Return how much the workers' metrics grow while one more joins and leaves."""
    with deployed(system, size, "--fast-probes") as deployment:
        time.sleep(1)
        before = _total_metrics(deployment)
        for _ in range(visits):
            visitor = deployment.start_worker()
            time.sleep(0.5)
            deployment.stop_worker(visitor)
        after = _total_metrics(deployment)
    return {name: total - before[name] for name, total in after.items()}


def _total_metrics(deployment: Deployment) -> dict[str, float]:
    totals: dict[str, float] = defaultdict(float)
    for worker in deployment.workers:
        for line in deployment.ask_caller(f"metrics {worker}").splitlines():
            if line.startswith(("gossipchat_probe", "gossipchat_reactor_stall")):
                name, value = line.split()
                totals[name] += float(value)
    return totals


def _probes_column(metrics: Mapping[str, float]) -> dict[str, str]:
    count = metrics["gossipchat_probe_duration_seconds_count"]
    mean = metrics["gossipchat_probe_duration_seconds_sum"] / count
    buckets = {
        float(match[1]): total
        for name, total in metrics.items()
        if (match := PROBE_BUCKET.fullmatch(name))
    }
    stalls = metrics["gossipchat_reactor_stall_seconds_total"]
    return {
        "Answered": f"{count:,.0f}",
        "Failed": f"{metrics['gossipchat_probe_failures_total']:,.0f}",
        "Mean round trip (ms)": f"{mean * 1e3:.1f}",
        "Slower than 10 ms": f"{count - buckets[0.01]:,.0f}",
        "Slower than 100 ms": f"{count - buckets[0.1]:,.0f}",
        "Stalls over 0.2 s, total (s)": f"{stalls:.1f}",
    }


# --- Tables and options ---------------------------------------------------------------


def _side_by_side(title: str, columns: Mapping[str, Mapping[str, str]]) -> str:
    labels = next(iter(columns.values()))
    rows = [[label, *(each[label] for each in columns.values())] for label in labels]
    return markdown_table([title, *columns], rows)


def _parse_size(text: str) -> Size:
    workers, separator, keys = text.partition("x")
    if not separator:
        raise ArgumentTypeError(f"{text!r} is not WORKERSxKEYS, such as 5x1000")
    return Size(workers=options.integer(2)(workers), keys=options.integer()(keys))


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_list(parser, "--parts", ("deploy", "kill", "probes"), "parts to run")
    parser.add_argument(
        "--sizes",
        type=options.list_of(_parse_size),
        default=[SMALL, LARGE],
        help="WORKERSxKEYS of each deploy (default: 5x1000,32x10000)",
    )
    options.add_list(
        parser,
        "--orders",
        ORDERS,
        "whether a replacement starts before the old worker stops (the default)",
        default=["start-first"],
    )
    parser.add_argument(
        "--rate",
        type=options.number(1),
        default=200,
        help="requests per second during a deploy (default: %(default)s)",
    )
    parser.add_argument(
        "--replacements",
        type=options.integer(),
        help="workers to replace in each deploy (default: each of them twice)",
    )
    parser.add_argument(
        "--runs",
        type=options.integer(),
        default=5,
        help="kills, and half of the joins in 'probes' (default: %(default)s)",
    )
    options.add_systems(parser, others=())
    options.add_name(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
