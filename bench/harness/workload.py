"""Send messages through a real cluster at a fixed rate, and time their delivery."""

import itertools
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

from bench.harness.cluster import Delivery, ProcessCluster
from bench.harness.connections import node_status
from bench.harness.members import Member
from bench.harness.progress import ProgressCallback, ignore_progress
from bench.harness.steal_time import read_cpu_ticks, stolen_fraction

NO_RATE_LIMIT = "[chat]\nsay_rate = 0.0\n"
"""Node settings that disable the limit on how fast a user can send messages."""

MESSAGE_BYTES = 64

NUMBER_DIGITS = 10
"""Each message starts with its number, padded with zeros to this length."""

MIN_SEND_INTERVAL = 0.01
"""At rates above 100 per second, messages are sent in bursts at about this interval."""

DRAIN_TIMEOUT = 30.0
"""Seconds after the last send until undelivered messages count as lost."""

WARM_UP_RATE = 20.0
WARM_UP_SECONDS = 6.0

# Each counter is listed under every name that it has in the versions being compared.
NEW_BATCH_COUNTERS = ("batches.accepted", "runs.taken")
DUPLICATE_BATCH_COUNTERS = ("batches.duplicate", "runs.duplicate")

# Each workload has its own range of message numbers, so that it can ignore late
# deliveries from an earlier workload.
_first_message_numbers = itertools.count(0, 1_000_000)


@dataclass
class WorkloadResult:
    """The measurements from one workload. All times are in seconds."""

    system: str
    rate: float
    """The target rate in messages per second, for all senders together."""
    senders: int
    seconds: float
    sent: int = 0
    rejected: int = 0
    listeners: int = 0
    lost: int = 0
    """Missing deliveries. A message counts once for each listener that missed it."""
    reordered: int = 0
    """Deliveries that came after a later message from the same sender."""
    repeated: int = 0
    """Deliveries of a message that the listener had already received."""
    latencies: list[float] = field(default_factory=list, repr=False)
    """The latency of every delivery, except for those at the sender."""
    last_latencies: list[float] = field(default_factory=list, repr=False)
    """The latency at the slowest listener, for each message that reached them all."""
    before_ack: list[float] = field(default_factory=list, repr=False)
    """For each accepted message, the time from its request to its acknowledgment."""
    after_ack: list[float] = field(default_factory=list, repr=False)
    """For the deliveries in ``latencies``, the time since the acknowledgment."""
    achieved_rate: float = 0.0
    """Acknowledged messages per second, from the first request to the last response."""
    drain_time: float = 0.0
    """The time from the last send until every node had every message."""
    fully_replicated: bool = True
    """Whether all nodes, including those without a listener, stored every message."""
    cpu_s: float = 0.0
    """The CPU time of all members, from the first send until the workload drained."""
    bytes_sent: int | None = None
    """The traffic of all members, or None if the network does not count it."""
    batches: int = 0
    """The number of new batches that nodes received from other nodes."""
    duplicate_ratio: float | None = None
    """The number of duplicate batches received per new batch."""
    steal_time: float | None = None
    """The fraction of CPU time that the hypervisor withheld; see ``steal_time``."""

    @property
    def busy_cpus(self) -> float:
        """The average number of CPUs that the members kept busy."""
        return self.cpu_s / (self.seconds + self.drain_time)

    def cpu_us_per_delivery(self, members: int) -> float:
        """Return the CPU time per message and member, in microseconds."""
        return 1e6 * self.cpu_s / max(1, self.sent * members)


def run_workload(
    cluster: ProcessCluster,
    rng: Random,
    *,
    senders: Sequence[Member],
    rate: float,
    seconds: float,
    report_progress: ProgressCallback = ignore_progress,
) -> WorkloadResult:
    """
    Send messages at a fixed rate, wait for their delivery and return the measurements.

    Args:
        cluster: The running cluster.
        rng: The random generator that picks the sender of each message.
        senders: The members that send messages.
        rate: Messages per second, for all senders together.
        seconds: How long to keep sending.
        report_progress: Called with the number of messages sent and the total.
    """
    result = WorkloadResult(
        system=cluster.system.name, rate=rate, senders=len(senders), seconds=seconds
    )
    _Workload(cluster, rng, result).run(senders, report_progress)
    return result


def warm_up(cluster: ProcessCluster, rng: Random) -> None:
    """Send messages from every member, so that all broadcast trees can form."""
    run_workload(
        cluster,
        rng,
        senders=cluster.members,
        rate=WARM_UP_RATE,
        seconds=WARM_UP_SECONDS,
    )


class _Workload:
    """A single run of a workload, which collects its measurements in a result."""

    def __init__(
        self, cluster: ProcessCluster, rng: Random, result: WorkloadResult
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._result = result
        self._first_number = next(_first_message_numbers)
        self._send_times: list[float] = []
        self._sender_names: list[str] = []
        self._deliveries: list[tuple[int, Delivery]] = []
        """The deliveries of this workload's messages, with each message's index."""

    def run(self, senders: Sequence[Member], report_progress: ProgressCallback) -> None:
        cluster = self._cluster
        result = self._result
        cluster.deliveries.clear()
        cluster.send_results.clear()
        entries_before = self._stored_entries()
        new_before, duplicates_before = self._batch_counts()
        usage_before = [member.usage() for member in cluster.members]
        ticks_before = read_cpu_ticks()

        self._send_all(senders, report_progress)
        self._drain(entries_before)

        usage = [
            member.usage().since(before)
            for member, before in zip(cluster.members, usage_before, strict=True)
        ]
        result.steal_time = stolen_fraction(ticks_before, read_cpu_ticks())
        result.cpu_s = sum(used.cpu_s for used in usage)
        if cluster.counts_traffic:
            result.bytes_sent = sum(used.bytes_sent for used in usage)

        self._analyze_deliveries()
        self._analyze_acknowledgments()
        new_after, duplicates_after = self._batch_counts()
        result.batches = new_after - new_before
        if result.batches:
            duplicates = duplicates_after - duplicates_before
            result.duplicate_ratio = duplicates / result.batches

    def _send_all(
        self, senders: Sequence[Member], report_progress: ProgressCallback
    ) -> None:
        rate = self._result.rate
        total = round(rate * self._result.seconds)
        min_pause = max(MIN_SEND_INTERVAL, 1 / rate) / 2
        started_at = time.monotonic()
        while len(self._send_times) < total:
            due = min(total, int((time.monotonic() - started_at) * rate) + 1)
            while len(self._send_times) < due:
                self._send_message(self._rng.choice(senders))
            report_progress(len(self._send_times), total)
            next_send_time = started_at + len(self._send_times) / rate
            self._cluster.watch(max(min_pause, next_send_time - time.monotonic()))
        self._result.sent = total

    def _send_message(self, sender: Member) -> None:
        number = self._first_number + len(self._send_times)
        text = f"{number:0{NUMBER_DIGITS}} ".ljust(MESSAGE_BYTES, ".")
        self._send_times.append(time.monotonic())
        self._sender_names.append(sender.name)
        self._cluster.send_message(sender, number, text)

    def _drain(self, entries_before: int | None) -> None:
        """Wait until all messages are delivered and stored, or the time is up."""
        result = self._result
        finished_at = time.monotonic()
        result.listeners = sum(member.is_listener for member in self._cluster.members)

        def is_done() -> bool:
            self._collect_deliveries()
            return len(self._deliveries) >= result.sent * result.listeners

        self._cluster.watch(DRAIN_TIMEOUT, until=is_done)
        if entries_before is not None:
            deadline = finished_at + DRAIN_TIMEOUT
            result.fully_replicated = self._await_replication(entries_before, deadline)
        result.drain_time = time.monotonic() - finished_at

    def _collect_deliveries(self) -> None:
        for delivery in self._cluster.deliveries:
            index = int(delivery.text[:NUMBER_DIGITS]) - self._first_number
            if 0 <= index < len(self._send_times):
                self._deliveries.append((index, delivery))
        self._cluster.deliveries.clear()

    def _await_replication(self, entries_before: int, deadline: float) -> bool:
        """
        Wait until every node stores the same number of entries.

        Return whether that happened by the deadline, with enough new entries to account
        for every accepted message.
        """
        members = self._cluster.members
        while time.monotonic() < deadline:
            counts = {node_status(member.data_dir)["entries"] for member in members}
            if len(counts) == 1:
                added = int(counts.pop()) - entries_before
                return added >= self._result.sent - self._count_rejected()
            self._cluster.watch(0.2)
        return False

    def _count_rejected(self) -> int:
        return sum(
            send.error is not None and send.number >= self._first_number
            for send in self._cluster.send_results
        )

    def _analyze_deliveries(self) -> None:
        result = self._result
        unique_deliveries: set[tuple[str, int]] = set()
        deliveries_per_message: Counter[int] = Counter()
        highest_index: dict[tuple[str, str], int] = {}
        slowest: dict[int, float] = {}

        for index, delivery in self._deliveries:
            sender = self._sender_names[index]
            unique_deliveries.add((delivery.receiver, index))
            deliveries_per_message[index] += 1

            stream = (sender, delivery.receiver)
            if index < highest_index.get(stream, -1):
                result.reordered += 1
            else:
                highest_index[stream] = index

            if delivery.receiver != sender:
                latency = delivery.time - self._send_times[index]
                result.latencies.append(latency)
                slowest[index] = max(slowest.get(index, 0.0), latency)

        result.last_latencies = [
            latency
            for index, latency in slowest.items()
            if deliveries_per_message[index] >= result.listeners
        ]
        result.rejected = self._count_rejected()
        result.repeated = len(self._deliveries) - len(unique_deliveries)
        expected = (result.sent - result.rejected) * result.listeners
        result.lost = expected - len(unique_deliveries)

    def _analyze_acknowledgments(self) -> None:
        result = self._result
        acked_at = {
            send.number - self._first_number: send.time
            for send in self._cluster.send_results
            if send.error is None and send.number >= self._first_number
        }
        if not acked_at:
            return
        result.before_ack = [
            at - self._send_times[index] for index, at in acked_at.items()
        ]
        result.after_ack = [
            delivery.time - acked_at[index]
            for index, delivery in self._deliveries
            if index in acked_at and delivery.receiver != self._sender_names[index]
        ]
        duration = max(result.seconds, max(acked_at.values()) - self._send_times[0])
        result.achieved_rate = len(acked_at) / duration

    def _batch_counts(self) -> tuple[int, int]:
        """Return how many new and duplicate batches all nodes have received."""
        if not self._cluster.system.is_gossipchat:
            return 0, 0
        totals: Counter[str] = Counter()
        for member in self._cluster.members:
            totals.update(node_status(member.data_dir)["counts"])
        new = sum(totals[name] for name in NEW_BATCH_COUNTERS)
        duplicates = sum(totals[name] for name in DUPLICATE_BATCH_COUNTERS)
        return new, duplicates

    def _stored_entries(self) -> int | None:
        """Return the first node's entry count, or None for a system without a log."""
        if not self._cluster.system.is_gossipchat:
            return None
        return int(node_status(self._cluster.members[0].data_dir)["entries"])
