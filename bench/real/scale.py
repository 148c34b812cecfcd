"""
Compare real clusters of several sizes: joining, idle cost, latency and failures.

Starting hundreds of processes takes longer than any measurement, so each cluster starts
once and then goes through all ``PHASES``. Only partitions are repeated. For
repeated measurements of other faults in smaller clusters, see ``crash_detection``.
"""

import itertools
import json
import os
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from math import inf, isfinite
from pathlib import Path
from random import Random
from typing import Any

from bench.harness import options
from bench.harness.charts import draw_lines
from bench.harness.cluster import ProcessCluster, ip_addresses
from bench.harness.loopback import supported_scenarios
from bench.harness.members import Member
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.systems import GOSSIPCHAT, KINSHIP, SERF, WITHOUT_CHAT, System
from bench.harness.usage import Usage, cpu_seconds
from bench.harness.workload import run_workload
from bench.real.crash_detection import measure_fault
from testbed.network.config import NetworkConfig
from testbed.simulator.experiments import choose_sides

Sides = Sequence[Sequence[Member]]

DEFAULT_SIZES = [16, 64]

DEFAULT_PARTITIONS = 5

LOOPBACK_PHASES = ("idle", "messages", "kill")

MESSAGE_PHASES = frozenset({"messages", "partition-messages"})

BATCH_SIZE = 10
"""Number of members that start at the same time. Every member handles every join on the
same few CPUs, so faster joins would starve the members into suspecting each other."""

GRADUAL_BATCH_SIZE = 3
"""Number of members that start at the same time with ``--gradual``."""

PROGRESS_STEP = 50
"""Number of members that start between two progress reports."""

QUIET_PACKET_RATE = 6.0
"""Datagrams and TCP segments per member and second below which gossip has stopped.
An idle member sends two or three, and gossip adds up to fifteen more."""

QUIET_WINDOW = 1.0
"""Seconds over which the packet rate is measured."""

TIMEOUT = 60.0
"""Seconds to wait for a cluster to converge again, or for its gossip to stop."""

MAX_PARTITION_DURATION = 120.0
"""Seconds after which a partition ends even if some members have not detected it. With
128 members on two CPUs, detection already takes the three systems 20 to 40 s."""

SHORT_PARTITIONS = (3, 6, 12)
"""Lengths in seconds of partitions that may end while they are still being detected."""

SHORT_PARTITION_RUNS = 2
"""Number of partitions of each of those lengths."""

SENDERS_PER_SIDE = 4
"""Number of members on each side of a partition that send one message."""

SENDER_COUNT = 2
MESSAGE_RATE = 1.0
"""Messages per second. Every member handles every message on the same few CPUs, so a
higher rate would measure the host in a large cluster."""

WARM_UP_SECONDS = 4.0
MESSAGE_SECONDS = 8.0

METRICS = {
    "startup": ("All members have started and list each other (s)", ".1f"),
    "startup_cpu": ("CPU time per member until then (s)", ".2f"),
    "unconnected": ("As many members have started without joining (s)", ".1f"),
    "rejoin": ("A restarted member is listed by all (s)", ".2f"),
    "idle_cpu": ("Idle CPU time per member (s/min)", ".3f"),
    "idle_memory": ("Idle memory per member (MiB)", ".0f"),
    "idle_bytes": ("Idle traffic per member (bytes/s)", ".0f"),
    "idle_packets": ("Idle traffic per member (packets/s)", ".1f"),
    "latency_median": ("Message latency, median (ms)", ".0f"),
    "latency_p99": ("Message latency, 99th percentile (ms)", ".0f"),
    "messages_lost": ("Deliveries missing after 30 s (%)", ".1f"),
    "killed": ("All members detect a killed process (s)", ".2f"),
    "vanished": ("All members detect a vanished host (s)", ".2f"),
    "partition_detected": ("All members detect a partition into halves (s)", ".1f"),
    "detection_cpu": ("CPU time per member to detect it (ms)", ".0f"),
    "partition_healed": ("All members list each other after it ends (s)", ".2f"),
    "heal_cpu": ("CPU time per member to recover (ms)", ".0f"),
    "partition_delivered": ("Both sides' messages are everywhere after it (s)", ".2f"),
    "delivery_cpu": ("CPU time per member to recover and deliver them (ms)", ".0f"),
    "healed_after_3": ("Recovery from a partition of 3 s (s)", ".2f"),
    "heal_cpu_after_3": ("CPU time per member for it (ms)", ".0f"),
    "healed_after_6": ("Recovery from a partition of 6 s (s)", ".2f"),
    "heal_cpu_after_6": ("CPU time per member for it (ms)", ".0f"),
    "healed_after_12": ("Recovery from a partition of 12 s (s)", ".2f"),
    "heal_cpu_after_12": ("CPU time per member for it (ms)", ".0f"),
    "false_positives": ("False reports of a death, summed over all members", ".0f"),
}
"""The label and number format of each metric. Lower is better for all of them."""

CHART_LABELS = {
    WITHOUT_CHAT.name: "gossipchat without chat",
    GOSSIPCHAT.name: "gossipchat with chat",
    SERF.name: "Serf",
    KINSHIP.name: "kinship",
}

NOTES = f"""
The best figure in each row is bold. All members share the host's CPUs. Times to start
or restart include loading the program. Serf and kinship run without encryption.
gossipchat's links always use TLS, but its packets are encrypted only with a key or in
a team.
Idle figures are means, and traffic includes all headers but no ARP. Figures for
partitions are medians, and the other faults were injected once. Messages are sent
during partitions of their own, so that recovery is the same work for every system.
Unless its length is given, a partition ends when all members have detected it, or after
{MAX_PARTITION_DURATION:g} s. The other measurements time out after {TIMEOUT:g} s.
"""

START_NOTE = f"""\
Members start in batches of {BATCH_SIZE}, each after the previous one has converged.
"""

GRADUAL_START_NOTE = f"""\
Members start in batches of {GRADUAL_BATCH_SIZE}, each after the gossip about the
previous one has stopped. The time to start includes these waits.
"""


@dataclass
class ScaleResult:
    """The measurements of one cluster, keyed by the names in ``METRICS``."""

    system: str
    size: int
    metrics: dict[str, float] = field(default_factory=dict)
    """A timeout is infinity. A metric is missing if it was not measured."""
    problems: list[str] = field(default_factory=list)
    """The reasons why metrics are missing or may be inaccurate."""
    samples: dict[str, list[float]] = field(default_factory=dict)
    """Every measurement of the metrics that are medians."""

    def add_sample(self, metric: str, value: float) -> None:
        """Record one more measurement of a metric, and update its median."""
        samples = self.samples.setdefault(metric, [])
        samples.append(value)
        self.metrics[metric] = statistics.median_high(samples)


def run(args: Namespace) -> None:
    """Run the benchmark, saving the results after each phase, and print the tables."""
    sizes = args.members or DEFAULT_SIZES
    network = replace(options.selected_network(args), static_arp=True)
    phases = supported_scenarios(args.phases, network, LOOPBACK_PHASES.__contains__)
    name = "scale-real" + network.name_suffix + options.name_suffix(args)
    results: list[ScaleResult] = []
    started_at = time.monotonic()

    def current_report() -> str:
        return format_report(results, gradual=args.gradual) + network.footnote

    def save_progress(step: str) -> None:
        data = {"network": asdict(network), "runs": list(map(asdict, results))}
        save_results(name, data, current_report())
        latest = results[-1]
        elapsed = time.monotonic() - started_at
        line = f"{elapsed:4.0f} s: {latest.system}, {latest.size} members: {step}"
        print(line, file=sys.stderr)

    with _high_priority():
        for size in sizes:
            # gossipchat takes longest to start. It goes last, so that a run that has to
            # be interrupted still has the other systems' results.
            for system in reversed(options.selected_systems(args)):
                if system.is_other_checkout and size > args.checkout_limit:
                    continue
                results.append(ScaleResult(system=system.name, size=size))
                trial = Trial(
                    system,
                    results[-1],
                    network,
                    args.seconds,
                    args.first_seed,
                    gradual=args.gradual,
                    partitions=args.partitions,
                    has_listeners=not MESSAGE_PHASES.isdisjoint(phases),
                )
                is_ours = system.is_gossipchat and not system.is_other_checkout
                with_baseline = is_ours and size in args.unconnected
                trial.run(phases, save_progress, with_baseline=with_baseline)
            draw_chart(name, results)
    print(current_report(), end="")


def combine(paths: Sequence[Path], name: str) -> None:
    """
    Write one report and chart from the JSON files of earlier runs.

    If several files have the same system and size, the last one counts.
    """
    by_column: dict[tuple[int, str], ScaleResult] = {}
    sources = ""
    for path in paths:
        saved = json.loads(path.read_text(encoding="utf-8"))
        sources += f"- {saved['date']}, at {saved['commit']}: `{saved['command']}`\n"
        for result in map(_load_result, saved["runs"]):
            by_column[result.size, result.system] = result
    results = sorted(by_column.values(), key=lambda result: result.size)
    report = f"{format_report(results)}\nThese runs were combined:\n\n{sources}"
    save_results(name, {"runs": list(map(asdict, results))}, report)
    draw_chart(name, results)
    print(report, end="")


class Trial:
    """
    A run of the benchmark's phases on one cluster.

    Args:
        system: The program that the members run.
        result: Gives the size of the cluster, and receives the measurements.
        network: The network that connects the members.
        idle_time: The seconds for which the idle cost is measured.
        seed: The random seed that chooses senders, victims and sides.
        gradual: Whether to start small batches, and to let the gossip stop after each
            one. This takes longer, but keeps the joins from overloading a small host.
        partitions: The number of times that the cluster is partitioned.
        has_listeners: Whether the members report the messages that they deliver.
    """

    def __init__(
        self,
        system: System,
        result: ScaleResult,
        network: NetworkConfig,
        idle_time: float,
        seed: int,
        *,
        gradual: bool = False,
        partitions: int = DEFAULT_PARTITIONS,
        has_listeners: bool = True,
    ) -> None:
        self._new_cluster = partial(
            ProcessCluster,
            system,
            result.size,
            listeners=result.size if has_listeners and system.has_chat else 0,
            network=network,
            batch_size=GRADUAL_BATCH_SIZE if gradual else BATCH_SIZE,
            report_progress=_print_startup_progress,
        )
        self._cluster = self._new_cluster(
            between_batches=self._wait_until_quiet if gradual else None
        )
        self._partitions = partitions
        self._result = result
        self._metrics = result.metrics
        self._problems = result.problems
        self._idle_time = idle_time
        self._rng = Random(seed)
        self._message_numbers = itertools.count()

    def run(
        self,
        phases: Sequence[str],
        report: Callable[[str], None],
        *,
        with_baseline: bool = False,
    ) -> None:
        """
        Start the cluster and run the phases, calling ``report`` after each step.

        An error ends the trial and is recorded in the result instead of being raised.
        With ``with_baseline``, as many unconnected members are started and timed first.
        """
        step = "start"
        try:
            if with_baseline:
                with self._new_cluster(is_connected=False) as unconnected:
                    self._metrics["unconnected"] = unconnected.startup_time
            with self._cluster as cluster:
                self._metrics["startup"] = cluster.startup_time
                cpu_times = [usage.cpu_s for usage in _usage(cluster.members)]
                self._metrics["startup_cpu"] = statistics.mean(cpu_times)
                self._add_false_positives(
                    cluster.count_death_reports(0, set(cluster.names))
                )
                report(step)
                for step in phases:
                    self._settle(step)
                    PHASES[step](self)
                    report(step)
        except Exception as exc:
            # An overloaded host can fail in many ways, but other trials can follow.
            reason = " ".join(str(exc).split()) or type(exc).__name__
            self._problems.append(f'failed in the step "{step}": {reason}')
            report(self._problems[-1])

    def measure_idle(self) -> None:
        """
        Measure the resources that members use while no messages are sent.

        The figures are means, because a median would miss rare work such as push/pulls.
        """
        started_at = time.monotonic()
        used = self._usage_during(self._cluster.members, self._idle_time)
        member_seconds = len(used) * self._idle_time
        metrics = self._metrics
        metrics["idle_cpu"] = 60 * sum(usage.cpu_s for usage in used) / member_seconds
        metrics["idle_memory"] = statistics.mean(usage.rss for usage in used) / (
            1 << 20
        )
        if self._cluster.counts_traffic:
            bytes_sent = sum(usage.bytes_sent for usage in used)
            packets_sent = sum(usage.packets_sent for usage in used)
            metrics["idle_bytes"] = bytes_sent / member_seconds
            metrics["idle_packets"] = packets_sent / member_seconds
        self._count_all_deaths_since(started_at)

    def measure_messages(self) -> None:
        """Measure the time from sending a message until each member delivers it."""
        if not self._cluster.system.has_chat:
            return
        started_at = time.monotonic()
        senders = self._rng.sample(self._cluster.members, SENDER_COUNT)
        # The first round lets gossipchat's broadcast trees form.
        for seconds in (WARM_UP_SECONDS, MESSAGE_SECONDS):
            workload = run_workload(
                self._cluster,
                self._rng,
                senders=senders,
                rate=MESSAGE_RATE,
                seconds=seconds,
            )
        if workload.rejected:
            self._problems.append(f"rejected {workload.rejected} messages")
        expected = workload.sent * workload.listeners
        self._metrics["latency_median"] = 1000 * percentile(workload.latencies, 0.5)
        self._metrics["latency_p99"] = 1000 * percentile(workload.latencies, 0.99)
        self._metrics["messages_lost"] = 100 * workload.lost / expected
        self._count_all_deaths_since(started_at)

    def measure_kill(self) -> None:
        """Kill a member's process, and restart it once all members have noticed."""
        restart = self._measure_detection("killed")
        restarted_at = time.monotonic()
        restart()
        self._metrics["rejoin"] = self._time_until(
            self._cluster.is_converged, restarted_at, TIMEOUT
        )

    def measure_vanish(self) -> None:
        """
        Disconnect a member's host, and reconnect it once all members have noticed.
        """
        reconnect = self._measure_detection("vanished")
        reconnect()

    def measure_partitions(self) -> None:
        """Time the detection of partitions, and the recovery from them."""
        self._repeat_partition("partition", self._measure_recovery)

    def measure_partition_messages(self) -> None:
        """Time how long the messages of both sides take to arrive after partitions."""
        system = self._cluster.system
        if system.has_chat and system.recovers_messages:
            self._repeat_partition("partition-messages", self._measure_delivery)

    def _repeat_partition(self, phase: str, measure: Callable[[Sides], None]) -> None:
        """Make a measurement repeatedly, with new halves of the cluster each time."""
        cluster = self._cluster
        for _ in range(self._partitions):
            sides = choose_sides(self._rng, cluster.members, "half")
            started_at = time.monotonic()
            measure(sides)
            self._count_deaths_within(sides, started_at)
            ended_at = time.monotonic()
            has_healed = cluster.is_converged()
            self._settle(phase)
            if has_healed:
                self._count_all_deaths_since(ended_at)

    def _measure_recovery(self, sides: Sides) -> None:
        cluster = self._cluster
        cpu_at_start = _mean_cpu_ms(cluster.members)
        detected = self._partition_until_detected(sides)
        cpu_when_detected = _mean_cpu_ms(cluster.members)
        healed, heal_cpu = self._end_partition(until=cluster.is_converged)

        self._result.add_sample("partition_detected", detected)
        self._result.add_sample("detection_cpu", cpu_when_detected - cpu_at_start)
        self._result.add_sample("partition_healed", healed)
        self._result.add_sample("heal_cpu", heal_cpu)

    def _measure_delivery(self, sides: Sides) -> None:
        cluster = self._cluster
        self._partition_until_detected(sides)
        cluster.deliveries.clear()
        texts = set()
        expected_before_heal = 0
        for side in sides:
            for sender in side[:SENDERS_PER_SIDE]:
                number = next(self._message_numbers)
                text = f"message {number} during a partition"
                cluster.send_message(sender, number, text)
                texts.add(text)
                expected_before_heal += len(side)

        def has_delivered(count: int) -> bool:
            # The condition is checked after every event, so most checks must be cheap.
            if len(cluster.deliveries) < count:
                return False
            pairs = {(each.receiver, each.text) for each in cluster.deliveries}
            return sum(text in texts for _, text in pairs) >= count

        if not cluster.watch(TIMEOUT, partial(has_delivered, expected_before_heal)):
            self._problems.append("did not deliver every message on its sender's side")
        expected = len(texts) * cluster.size
        delivered, cpu = self._end_partition(until=partial(has_delivered, expected))
        self._result.add_sample("partition_delivered", delivered)
        self._result.add_sample("delivery_cpu", cpu)

    def _partition_until_detected(self, sides: Sides) -> float:
        """Start a partition, and return the seconds until all members detect it."""
        cluster = self._cluster
        left, right = sides

        def is_detected() -> bool:
            # Counting is much cheaper than looking at every pair of members.
            counts = (
                cluster.count_with_status(member, "dead") for member in cluster.members
            )
            if min(counts) < len(right):
                return False
            return cluster.all_report(left, right, "dead") and cluster.all_report(
                right, left, "dead"
            )

        cluster.packet_filter.partition([ip_addresses(left), ip_addresses(right)])
        return self._time_until(is_detected, time.monotonic(), MAX_PARTITION_DURATION)

    def measure_short_partitions(self) -> None:
        """Split the cluster into halves for a few seconds at a time."""
        cluster = self._cluster
        for seconds in SHORT_PARTITIONS * SHORT_PARTITION_RUNS:
            sides = choose_sides(self._rng, cluster.members, "half")
            cluster.packet_filter.partition([ip_addresses(side) for side in sides])
            started_at = time.monotonic()
            cluster.watch(seconds)
            healed, heal_cpu = self._end_partition(until=cluster.is_converged)
            self._result.add_sample(f"healed_after_{seconds}", healed)
            self._result.add_sample(f"heal_cpu_after_{seconds}", heal_cpu)
            # TCP can hold back an accusation for as long again as the partition lasted.
            cluster.watch(seconds)
            self._settle("short-partition")
            self._count_deaths_within(sides, started_at)

    def _end_partition(self, until: Callable[[], bool]) -> tuple[float, float]:
        """Return the seconds that recovery takes, and its CPU time per member in ms."""
        cluster = self._cluster
        cpu_before = _mean_cpu_ms(cluster.members)
        cluster.packet_filter.clear()
        seconds = self._time_until(until, time.monotonic(), TIMEOUT)
        return seconds, _mean_cpu_ms(cluster.members) - cpu_before

    def _count_deaths_within(self, sides: Sides, start: float) -> None:
        # Late reports about the other side are not false, so count within each side.
        for side in sides:
            names = {member.name for member in side}
            self._add_false_positives(self._cluster.count_death_reports(start, names))

    def _measure_detection(self, fault: str) -> Callable[[], None]:
        crash, undo = measure_fault(self._cluster, fault, self._rng.getrandbits(32))
        self._metrics[fault] = crash.last_detection
        self._add_false_positives(crash.false_positives)
        return undo

    def _settle(self, phase: str) -> None:
        """Wait until the cluster has converged and its gossip has stopped."""
        cluster = self._cluster
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            if self._is_quiet(cluster.members) and cluster.is_converged():
                return
        if not cluster.is_converged():
            raise RuntimeError(
                f"the cluster had not converged after {TIMEOUT:g} s:"
                f" {cluster.describe_divergence(cluster.members)}"
            )
        self._problems.append(f'was still gossiping at the start of the step "{phase}"')

    def _wait_until_quiet(self, members: Sequence[Member]) -> None:
        """Wait until the members have stopped gossiping about the latest joins."""
        deadline = time.monotonic() + TIMEOUT
        while not self._is_quiet(members):
            if time.monotonic() > deadline:
                raise RuntimeError(
                    f"the first {len(members)} members were still gossiping after"
                    f" {TIMEOUT:g} s"
                )

    def _is_quiet(self, members: Sequence[Member]) -> bool:
        """
        Watch the members for a while, and return whether their gossip has stopped.
        """
        used = self._usage_during(members, QUIET_WINDOW)
        packets = statistics.mean(usage.udp_sent + usage.tcp_sent for usage in used)
        return packets < QUIET_PACKET_RATE * QUIET_WINDOW

    def _time_until(
        self, condition: Callable[[], bool], start: float, timeout: float
    ) -> float:
        is_met = self._cluster.watch(timeout, until=condition)
        return time.monotonic() - start if is_met else inf

    def _count_all_deaths_since(self, start: float) -> None:
        names = set(self._cluster.names)
        self._add_false_positives(self._cluster.count_death_reports(start, names))

    def _add_false_positives(self, count: int) -> None:
        self._metrics["false_positives"] = (
            self._metrics.get("false_positives", 0) + count
        )

    def _usage_during(self, members: Sequence[Member], seconds: float) -> list[Usage]:
        """Wait for the given time, and return the resources that each member used."""
        # Reading hundreds of members takes a while, but equally long both times.
        deadline = time.monotonic() + seconds
        before = _usage(members)
        self._cluster.watch(deadline - time.monotonic())
        pairs = zip(_usage(members), before, strict=True)
        return [after.since(earlier) for after, earlier in pairs]


PHASES = {
    "idle": Trial.measure_idle,
    "messages": Trial.measure_messages,
    "kill": Trial.measure_kill,
    "vanish": Trial.measure_vanish,
    "partition": Trial.measure_partitions,
    "partition-messages": Trial.measure_partition_messages,
    "short-partition": Trial.measure_short_partitions,
}
"""The measurements after the start. Those that may break a cluster come last."""


def format_report(results: Sequence[ScaleResult], *, gradual: bool = False) -> str:
    """Format a table for each size, with a column for each system, and any problems."""
    by_size = group_by(results, lambda result: result.size)
    tables = [_format_table(size_results[::-1]) for size_results in by_size.values()]
    problems = [
        f"- With {result.size} members, {result.system} {problem}\n"
        for result in results
        for problem in result.problems
    ]
    notes = NOTES + (GRADUAL_START_NOTE if gradual else START_NOTE)
    return "\n".join(tables) + notes + ("\n" if problems else "") + "".join(problems)


def draw_chart(name: str, results: Sequence[ScaleResult]) -> None:
    """Draw each system's median time to recover against the size of the cluster."""
    measured = [result for result in results if "partition_healed" in result.metrics]
    by_system = group_by(measured, lambda run: run.system)
    curves = {}
    # A fixed order gives each system the same color, however the runs were combined.
    for system in dict.fromkeys([*CHART_LABELS, *by_system]):
        if system not in by_system:
            continue
        times = {run.size: run.metrics["partition_healed"] for run in by_system[system]}
        label = CHART_LABELS.get(system, system)
        if inf in times.values():
            label += f" ({TIMEOUT:g} s is a timeout)"
        curves[label] = [(size, min(times[size], TIMEOUT)) for size in sorted(times)]
    if curves:
        draw_lines(
            name,
            title="Time until all members list each other after a partition",
            curves=curves,
            x_label="Members, all on one host",
            y_label="Seconds (median, lower is better)",
            log_y=True,
            doubling_x=True,
        )


def _load_result(saved: dict[str, Any]) -> ScaleResult:
    """Read a result from JSON, in which a timeout is null."""

    def restore(value: float | None) -> float:
        return inf if value is None else value

    return ScaleResult(
        system=saved["system"],
        size=saved["size"],
        metrics={name: restore(value) for name, value in saved["metrics"].items()},
        problems=saved["problems"],
        samples={
            name: list(map(restore, values))
            for name, values in saved["samples"].items()
        },
    )


def _format_table(results: Sequence[ScaleResult]) -> str:
    rows = []
    for metric, (label, number_format) in METRICS.items():
        values = [result.metrics.get(metric) for result in results]
        measured = [value for value in values if value is not None]
        if measured:
            cells = [_format_cell(value, measured, number_format) for value in values]
            rows.append([label, *cells])
        samples = [result.samples.get(metric, []) for result in results]
        if metric.startswith(("partition_", "healed_")) and max(map(len, samples)) > 1:
            cells = [_format_samples(each, number_format) for each in samples]
            rows.append(["Each partition", *cells])
    header = [f"{results[0].size} members", *(result.system for result in results)]
    return markdown_table(header, rows)


def _format_cell(value: float | None, row: Sequence[float], number_format: str) -> str:
    if value is None:
        return "-"
    if not isfinite(value):
        return "timeout"
    text = format(value, number_format)
    is_best = len(row) > 1 and text == format(min(row), number_format)
    return f"**{text}**" if is_best else text


def _format_samples(samples: Sequence[float], number_format: str) -> str:
    cells = [_format_cell(value, (), number_format) for value in samples]
    return ", ".join(cells) or "-"


def _mean_cpu_ms(members: Sequence[Member]) -> float:
    return 1000 * statistics.mean(cpu_seconds(member.pid) for member in members)


def _usage(members: Sequence[Member]) -> list[Usage]:
    return [member.usage() for member in members]


def _print_startup_progress(started: int, size: int) -> None:
    if started % PROGRESS_STEP == 0:
        clock = time.strftime("%H:%M:%S")
        print(f"        {started} of {size} started at {clock}", file=sys.stderr)


@contextmanager
def _high_priority() -> Iterator[None]:
    """
    Run this process, but not its children, at a high priority if that is permitted.

    Otherwise it would wait behind hundreds of busy members, and record events late.
    """
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(PermissionError):
        policy = os.SCHED_OTHER | os.SCHED_RESET_ON_FORK
        os.sched_setscheduler(0, policy, os.sched_param(0))
        os.setpriority(os.PRIO_PROCESS, 0, min(niceness, -15))
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, niceness)
