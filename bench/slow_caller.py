#!/usr/bin/env python3
"""
Measure a caller's small requests beside another caller that is slow or frozen.

Three hosts are network namespaces. The other caller keeps 12 requests for 4 MiB in
flight, over a link of 4 Mbit/s, and is then frozen with SIGSTOP. The first caller sends
one request at a time to the same handler. Times are medians of the runs, except for the
longest. The exit status is 1 if a median is over twice the usual one.

This needs tc, and either root or user namespaces.

Example:
    bench/slow_caller.py --runs 1
"""

import signal
import statistics
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack

if not __package__:
    from _launcher import prepare

    prepare(needs_namespaces=True)

from bench.harness import options, slow_caller_programs
from bench.harness.brokers import read_line, spawn
from bench.harness.results import markdown_table, print_report, save_results
from testbed.network.cleanup import exit_on_termination_signals
from testbed.network.namespaces import NamespaceHost, NamespaceNetwork

SHAPING = "tbf rate 4mbit burst 32k latency 500ms"

CASES = ("Alone", "Beside a caller at 4 Mbit/s", "Beside a frozen caller")

MAX_SLOWDOWN = 2.0


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print its table and save the results."""
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--runs",
        type=options.integer(),
        default=5,
        help="number of runs (default: %(default)s)",
    )
    args = parser.parse_args(argv)
    exit_on_termination_signals()
    runs = [measure(seconds=3) for _ in range(args.runs)]
    medians = [statistics.median(run[case][0] for run in runs) for case in CASES]
    rows = [
        [
            case,
            f"{median * 1000:.2f}",
            f"{max(run[case][1] for run in runs) * 1000:.0f}",
        ]
        for case, median in zip(CASES, medians, strict=True)
    ]
    report = markdown_table(["A small request", "Median (ms)", "Longest (ms)"], rows)
    save_results("slow_caller", {"runs": runs}, report)
    print_report(report)
    if max(medians) > MAX_SLOWDOWN * medians[0]:
        sys.exit("another caller has more than doubled the median")


def measure(seconds: float) -> dict[str, list[float]]:
    """Return the median and the longest time of a request in each of the ``CASES``."""
    with NamespaceNetwork() as network, ExitStack() as stack:
        hosts = [network.add_host() for _ in range(3)]

        def start(role: str, host: NamespaceHost) -> "subprocess.Popen[str]":
            program = (sys.executable, "-m", slow_caller_programs.__name__, role)
            addresses = (f"{each.ip_address}:7946" for each in (host, hosts[0]))
            process = spawn(stack, *_inside(host.name), *program, *addresses)
            read_line(process)
            return process

        def time_requests() -> list[float]:
            print(seconds, file=timed.stdin, flush=True)
            return [float(each) for each in read_line(timed).split()]

        start("worker", hosts[0])
        timed = start("timed", hosts[1])
        times = [time_requests()]
        command = f"tc qdisc replace dev {hosts[2].bridge_port} root {SHAPING}"
        subprocess.run([*_inside(network.name), *command.split()], check=True)
        greedy = start("greedy", hosts[2])
        times.append(time_requests())
        greedy.send_signal(signal.SIGSTOP)
        times.append(time_requests())
    return dict(zip(CASES, times, strict=True))


def _inside(namespace: str) -> tuple[str, ...]:
    return ("ip", "netns", "exec", namespace)


if __name__ == "__main__":
    main()
