"""
Measure the CPU time, memory and network traffic of idle member processes.

gossipchat nodes and Serf agents can share a cluster. kinship uses a different protocol,
so it always gets its own cluster, as does any other version of gossipchat.
"""

import json
import secrets
import shutil
import statistics
import sys
import time
from argparse import Namespace
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from select import select

from bench.harness import options
from bench.harness.charts import Curves, draw_bars, draw_scaling
from bench.harness.cleanup import new_work_dir
from bench.harness.connections import StatusReported
from bench.harness.hosts import Usage
from bench.harness.loopback import create_network
from bench.harness.members import Member
from bench.harness.network_config import NetworkConfig
from bench.harness.progress import ProgressBar, ProgressCallback
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by
from bench.harness.systems import GOSSIPCHAT, KINSHIP, SERF, System

STARTUP_TIMEOUT = 120.0

METRIC_LABELS = {
    "cpu_s": "CPU (s/min)",
    "rss": "Memory (MiB)",
    "bytes_sent": "Sent (bytes/s)",
    "packets_sent": "Sent (packets/s)",
    "udp_sent": "UDP sent (packets/s)",
    "tcp_sent": "TCP sent (packets/s)",
    "bytes_received": "Received (bytes/s)",
}

Metrics = dict[str, float]
"""Values by metric name, in the units of ``METRIC_LABELS``."""

MetricsBySystem = dict[str, Metrics]


class MemberPoller:
    """
    Checks how many members a process considers alive.

    Unlike ``ProcessCluster``, this keeps no connection open to a node or an agent,
    because that would add to the member's idle cost.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._kinship_view: dict[str, str] = {}

    def count_alive(self) -> int:
        """Return the number of live members, or 0 if the process is not up yet."""
        member = self._member
        if member.system == KINSHIP:
            return self._count_from_kinship_output()
        if member.system == SERF:
            rpc_option = f"-rpc-addr={member.rpc_address}"
            output = member.host.run("serf", "members", "-format=json", rpc_option)
            rows = json.loads(output)["members"] if output else []
            return sum(row["status"] == "alive" for row in rows)
        program = member.system.executable("gossipchat")
        output = member.host.run(
            program, "status", "--json", f"--data={member.data_dir}"
        )
        return int(json.loads(output)["members"]["alive"]) if output else 0

    def wait_for_alive(self, count: int) -> None:
        """Wait until exactly ``count`` members are alive, or exit after a timeout."""
        deadline = time.monotonic() + STARTUP_TIMEOUT
        while self.count_alive() != count:
            if time.monotonic() > deadline:
                sys.exit(
                    f"timed out waiting for {self._member.name} to see all members"
                )
            time.sleep(0.5)

    def _count_from_kinship_output(self) -> int:
        """Apply the status changes that have accumulated in the process's pipe."""
        connection = self._member.connect()
        assert connection is not None
        while select([connection], [], [], 0)[0]:
            for event in connection.read() or ():
                assert isinstance(event, StatusReported)
                self._kinship_view[event.subject] = event.status
        return list(self._kinship_view.values()).count("alive")


def run(args: Namespace) -> None:
    """Run the benchmark, print the results and save them."""
    sizes = args.members
    network = options.selected_network(args)
    systems = options.selected_systems(args)
    results = {size: _measure_size(systems, size, network, args) for size in sizes}

    layout = describe_layout(systems, separate=args.separate)
    name = "-".join(["idle", *map(str, sizes), layout])
    if args.encrypt:
        name += "-encrypted"
    name += network.name_suffix

    if len(sizes) == 1:
        table = format_comparison(results[sizes[0]])
        _draw_comparison(name, sizes[0], results[sizes[0]])
    else:
        table = format_by_size(results)
        draw_scaling(name, title="Cost of an idle member", curves=curves(results))
    report = table + network.footnote
    save_results(name, {"network": asdict(network), "by_size": results}, report)
    print(json.dumps(results) if args.json else report)


def plan_clusters(systems: Sequence[System], *, separate: bool) -> list[list[System]]:
    """Return the systems that run in each cluster."""
    shared = []
    if not separate:
        shared = [system for system in systems if system in (GOSSIPCHAT, SERF)]
    clusters = [[system] for system in systems if system not in shared]
    return [shared, *clusters] if shared else clusters


def describe_layout(systems: Sequence[System], *, separate: bool) -> str:
    """
    Return "alone", "separate" or "mixed", for use in the name of the results.

    "mixed" means that gossipchat nodes and Serf agents share a cluster.
    """
    if list(systems) == [GOSSIPCHAT]:
        return "alone"
    return "separate" if separate or SERF not in systems else "mixed"


def measure_usage(
    members: Sequence[Member],
    seconds: float,
    *,
    counts_traffic: bool,
    report_progress: ProgressCallback,
    wait: Callable[[float], object] = time.sleep,
) -> list[Metrics]:
    """
    Let the members idle, and return the resources that each one used.

    Args:
        members: The running members.
        seconds: How long to measure.
        counts_traffic: Whether the network has traffic counters.
        report_progress: Called about once per second.
        wait: The function that waits for a number of seconds.
    """
    before = [member.host.usage() for member in members]
    started_at = time.monotonic()
    steps = max(1, round(seconds))
    for step in range(1, steps + 1):
        wait(max(0.0, started_at + seconds * step / steps - time.monotonic()))
        report_progress(step, steps)
    elapsed = time.monotonic() - started_at
    return [
        _to_metrics(member.host.usage().since(earlier), elapsed, counts_traffic)
        for member, earlier in zip(members, before, strict=True)
    ]


def median_metrics(samples: Sequence[Metrics]) -> Metrics:
    """Return the median of each metric separately."""
    return {
        metric: statistics.median(sample[metric] for sample in samples)
        for metric in samples[0]
    }


def format_comparison(results: MetricsBySystem) -> str:
    """
    Format a table with a column per system and ratios of gossipchat to the others.
    """
    ours = results[GOSSIPCHAT.name]
    others = [system for system in results if system != GOSSIPCHAT.name]
    rows = []
    for metric, label in _measured_metrics(results).items():
        values = [f"{metrics[metric]:.3g}" for metrics in results.values()]
        ratios = [_ratio(ours[metric], results[other][metric]) for other in others]
        rows.append([label, *values, *ratios])
    header = ["Median per member", *results, *(f"Ratio to {other}" for other in others)]
    return markdown_table(header, rows)


def format_by_size(results: Mapping[int, MetricsBySystem]) -> str:
    """Format a row for each system and cluster size."""
    first = next(iter(results.values()))
    metrics = _measured_metrics(first)
    rows = []
    for system in first:
        for size, by_system in results.items():
            values = [f"{by_system[system][metric]:.3g}" for metric in metrics]
            rows.append([f"{system}, {size} members", *values])
    return markdown_table(["Median per member", *metrics.values()], rows)


def curves(results: Mapping[int, MetricsBySystem]) -> Curves:
    """Return each system's CPU time, memory and bytes sent by cluster size."""
    first = next(iter(results.values()))
    return {
        f"{system}: {label}": [
            (size, results[size][system][metric]) for size in results
        ]
        for metric, label in _measured_metrics(first).items()
        if metric in ("cpu_s", "rss", "bytes_sent")
        for system in first
    }


def _measure_size(
    systems: Sequence[System], size: int, network: NetworkConfig, args: Namespace
) -> MetricsBySystem:
    clusters = plan_clusters(systems, separate=args.separate)
    progress = ProgressBar(stages=len(clusters))
    results: MetricsBySystem = {}
    for cluster in clusters:
        label = " and ".join(system.name for system in cluster)
        member_systems = [cluster[index % len(cluster)] for index in range(size)]
        results |= _measure_cluster(
            member_systems, network, args, progress.start_stage(label)
        )
    return results


def _measure_cluster(
    member_systems: Sequence[System],
    config: NetworkConfig,
    args: Namespace,
    report_progress: ProgressCallback,
) -> MetricsBySystem:
    """
    Run an idle cluster, and return the median resource usage of each system.

    The cluster has one member for each item in ``member_systems``.
    """
    key = b64encode(secrets.token_bytes(32)).decode("ascii") if args.encrypt else None
    with create_network(config) as network:
        work_dir = new_work_dir()
        try:
            members = [
                Member(network.add_host(), system, work_dir, key=key)
                for system in member_systems
            ]
            pollers = _start_and_converge(members)
            time.sleep(args.settle)
            usage = measure_usage(
                members,
                60 * args.minutes,
                counts_traffic=network.counts_traffic,
                report_progress=report_progress,
            )
            if any(poller.count_alive() != len(members) for poller in pollers):
                sys.exit("the run is invalid because the cluster lost a member")
        finally:
            shutil.rmtree(work_dir, ignore_errors=True)

    pairs = zip(member_systems, usage, strict=True)
    return {
        name: median_metrics([metrics for _, metrics in group])
        for name, group in group_by(pairs, lambda pair: pair[0].name).items()
    }


def _start_and_converge(members: Sequence[Member]) -> list[MemberPoller]:
    seed, *others = members
    seed.start()
    for member in others:
        member.start(seed.address)
    pollers = [MemberPoller(member) for member in members]
    for poller in pollers:
        poller.wait_for_alive(len(members))
    return pollers


def _to_metrics(usage: Usage, seconds: float, counts_traffic: bool) -> Metrics:
    metrics: Metrics = {}
    if counts_traffic:
        metrics = {name: total / seconds for name, total in asdict(usage).items()}
    metrics["cpu_s"] = 60 * usage.cpu_s / seconds
    metrics["rss"] = usage.rss / (1 << 20)
    return metrics


def _measured_metrics(results: MetricsBySystem) -> dict[str, str]:
    measured = results[GOSSIPCHAT.name]
    return {name: label for name, label in METRIC_LABELS.items() if name in measured}


def _ratio(ours: float, theirs: float) -> str:
    return f"{ours / theirs:.2f}" if theirs else "-"


def _draw_comparison(name: str, size: int, results: MetricsBySystem) -> None:
    for metric, label in _measured_metrics(results).items():
        if metric in ("cpu_s", "bytes_sent"):
            draw_bars(
                f"{name}-{metric}",
                title=f"Cost of an idle member in a cluster of {size}",
                groups=[""],
                series={system: [results[system][metric]] for system in results},
                x_label=label,
            )
