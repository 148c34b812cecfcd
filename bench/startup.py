"""
Measure the time and memory that a node needs to start.

By default, the benchmark starts single nodes in several configurations. It reports the
CPU time until each is up, its idle memory, and how much of both each package accounts
for. --concurrent starts a whole cluster at once, and --history starts a node that has a
large database. Wall-clock times are meaningful only on an otherwise idle machine.

Examples:
    python bench/startup.py --runs 7
    python bench/startup.py --concurrent 32
    python bench/startup.py --history 1000000 --with ../other-checkout
"""

import json
import signal
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from bench.harness import options
from bench.harness.connections import node_status, request_from_node
from bench.harness.history import write_history
from bench.harness.results import markdown_table, save_results
from bench.harness.systems import GOSSIPCHAT, System
from testbed.network.hosts import cpu_seconds, resident_bytes

NO_FRONTENDS = ("--web", "none", "--irc", "none")
COMMANDS = (
    ("gossipchat", "node"),
    ("gossipchat", "node", *NO_FRONTENDS),
    ("gossipchat", "node", "--no-chat"),
    ("twistd", "-n", "--pidfile=", "gossipchat"),
)

HOST = "127.79.46.1"
FIRST_PORT = 17946
STARTUP_TIMEOUT = 120.0

IDLE_TIME = 1.5
"""Seconds between a node's startup and the measurement of its memory."""

MIN_REPORTED_MEGABYTES = 0.2
"""Packages that use less memory than this are omitted from the import table."""

IMPORT_PROFILER = Path(__file__).parent / "harness" / "import_profiler.py"

Sample = Sequence[float]
"""The measurements from one run, in the order of the table's columns."""


@dataclass(frozen=True)
class RunningNode:
    """A node process that has been launched but may not be up yet."""

    process: "subprocess.Popen[bytes]"
    data_dir: Path
    log_path: Path

    def wait_until_up(self) -> None:
        """Wait for the node to print its startup line, or exit if it does not."""
        deadline = time.monotonic() + STARTUP_TIMEOUT
        while "gossipchat up:" not in self.log_path.read_text():
            if time.monotonic() > deadline or self.process.poll() is not None:
                sys.exit(f"a node did not start: {self.log_path.read_text()}")
            time.sleep(0.02)

    def cpu_seconds(self) -> float:
        """Return the CPU time that the node has used."""
        return cpu_seconds(self.process.pid)

    def megabytes(self) -> float:
        """Return the node's resident memory."""
        return resident_bytes(self.process.pid) / 1e6


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the tables and save the results."""
    args = _parse_args(argv)
    versions = [GOSSIPCHAT, args.other] if args.other else [GOSSIPCHAT]
    if args.concurrent:
        report = _benchmark_concurrent(versions, args.concurrent, args.runs)
    elif args.history:
        report = _benchmark_history(versions, args.history, args.runs)
    else:
        report = _benchmark_single(versions, args.runs)
    print(report, end="")


def format_medians(header: Sequence[str], samples: Mapping[str, list[Sample]]) -> str:
    """Format one row for each label, with the median of each measurement."""
    rows = [
        [label, *(f"{median(column):.1f}" for column in zip(*runs, strict=True))]
        for label, runs in samples.items()
    ]
    return markdown_table(header, rows)


def _benchmark_single(versions: Sequence[System], runs: int) -> str:
    cases = {
        f"{version.name}: `{' '.join(command)}`": partial(_start_one, version, command)
        for version in versions
        for command in COMMANDS
    }
    samples = _run_interleaved(cases, runs)
    header = ["Median", "Idle memory (MB)", "CPU until up (ms)"]
    import_header = ["Package", "Memory (MB)", "CPU (ms)"]
    report = format_medians(header, samples) + "\n"
    report += format_medians(import_header, _profile_imports(runs))
    save_results("startup", {"runs": samples}, report)
    return report


def _benchmark_concurrent(versions: Sequence[System], size: int, runs: int) -> str:
    cases = {
        f"{version.name}: {size} nodes": partial(_start_cluster, version, size)
        for version in versions
    }
    samples = _run_interleaved(cases, runs)
    header = ["Median", "Time to converge (s)", "CPU, all nodes (s)", "Memory (MB)"]
    report = format_medians(header, samples)
    save_results("startup-concurrent", {"runs": samples}, report)
    return report


def _benchmark_history(versions: Sequence[System], messages: int, runs: int) -> str:
    with ExitStack() as stack:
        cases = {}
        for version in versions:
            data_dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            write_history(version, data_dir, messages)
            label = f"{version.name}: {messages:,} messages"
            cases[label] = partial(_start_with_history, version, data_dir)
        samples = _run_interleaved(cases, runs)
    header = ["Median", "Time to first page of history (ms)", "Memory (MB)"]
    report = format_medians(header, samples)
    save_results("startup-history", {"runs": samples}, report)
    return report


def _run_interleaved(
    cases: Mapping[str, Callable[[], Sample]], runs: int
) -> dict[str, list[Sample]]:
    """Alternate between the cases, so that background load affects them equally."""
    samples: dict[str, list[Sample]] = {label: [] for label in cases}
    for _ in range(runs):
        for label, measure in cases.items():
            samples[label].append(measure())
    return samples


def _start_one(version: System, command: Sequence[str]) -> Sample:
    """Return the idle memory in MB and the startup CPU time in ms of a new node."""
    program, *args = command
    with _launch([version.executable(program), *args]) as node:
        node.wait_until_up()
        startup_cpu = node.cpu_seconds()
        time.sleep(IDLE_TIME)
        return node.megabytes(), 1000 * startup_cpu


def _start_cluster(version: System, size: int) -> Sample:
    """Return the time to converge, the total CPU time and the median memory in MB."""
    command = [version.executable("gossipchat"), "node", *NO_FRONTENDS]
    command += ["--seed", f"{HOST}:{FIRST_PORT}"]
    started_at = time.monotonic()
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(_launch([*command, "--name", f"n{port}"], port=port))
            for port in range(FIRST_PORT, FIRST_PORT + size)
        ]
        for node in nodes:
            node.wait_until_up()
            while node_status(node.data_dir)["members"]["alive"] < size:
                time.sleep(0.1)
        elapsed = time.monotonic() - started_at
        total_cpu = sum(node.cpu_seconds() for node in nodes)
        return elapsed, total_cpu, median(node.megabytes() for node in nodes)


def _start_with_history(version: System, data_dir: Path) -> Sample:
    """
    Start a node, and measure how soon it serves a page of history.

    Return the time in milliseconds and the node's memory in MB.
    """
    started_at = time.monotonic()
    with _launch([version.executable("gossipchat"), "node"], data_dir=data_dir) as node:
        node.wait_until_up()
        responses = request_from_node(data_dir, do="history", room="lobby")
        assert any("item" in response for response in responses), "history is empty"
        return 1000 * (time.monotonic() - started_at), node.megabytes()


def _profile_imports(runs: int) -> dict[str, list[Sample]]:
    """Return the memory and CPU time of each package, with the largest first."""
    samples: dict[str, list[Sample]] = {}
    for _ in range(runs):
        with tempfile.NamedTemporaryFile() as output:
            profiler = [sys.executable, "-P", str(IMPORT_PROFILER), output.name]
            with _launch([*profiler, "node", *NO_FRONTENDS]) as node:
                node.wait_until_up()
                node.process.send_signal(signal.SIGUSR1)
                node.process.wait()
            for package, cost in json.load(output).items():
                samples.setdefault(package, []).append(cost)

    megabytes = {package: costs[0][0] for package, costs in samples.items()}
    largest_first = sorted(samples, key=lambda package: -megabytes[package])
    return {
        package: samples[package]
        for package in largest_first
        if megabytes[package] >= MIN_REPORTED_MEGABYTES
    }


@contextmanager
def _launch(
    command: Sequence[str], *, port: int = 0, data_dir: Path | None = None
) -> Iterator[RunningNode]:
    """Run a node until the context exits. By default, its data directory is empty."""
    with tempfile.TemporaryDirectory() as work_dir:
        data_dir = data_dir or Path(work_dir)
        log_path = Path(work_dir, "log")
        with log_path.open("wb") as log:
            process = subprocess.Popen(
                [*command, "--listen", f"{HOST}:{port}", "--data", data_dir],
                stdout=log,
                stderr=log,
                cwd=work_dir,
                start_new_session=True,
            )
        try:
            yield RunningNode(process=process, data_dir=data_dir, log_path=log_path)
        finally:
            process.kill()
            process.wait()


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--runs",
        type=options.integer(),
        default=7,
        help="number of runs per configuration (default: %(default)s)",
    )
    parser.add_argument(
        "--with",
        dest="other",
        type=options.system_or_checkout([]),
        metavar="CHECKOUT",
        help="also measure another gossipchat checkout",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--concurrent",
        type=options.integer(),
        metavar="NODES",
        help="start this many nodes at the same time",
    )
    mode.add_argument(
        "--history",
        type=options.integer(),
        metavar="MESSAGES",
        help="start a node whose database contains this many messages",
    )
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
