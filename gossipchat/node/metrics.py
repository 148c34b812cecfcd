"""
A node's status in Prometheus' text format. docs/monitoring.md explains the names.

No member, room or nick is a label: there is no bound to how many there are.
"""

from collections.abc import Iterator, Mapping
from itertools import accumulate

from prometheus_client import generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from gossipchat import __version__
from gossipchat.node.api import NodeStatus, Status
from gossipchat.types import DURATION_BOUNDS, Durations

PREFIX = "gossipchat_"
DIRECTIONS = ("sent", "received")


class StatusMetrics:
    """The numbers of *status*; without *has_chat*, none about the log and its disk."""

    def __init__(self, status: NodeStatus, has_chat: bool) -> None:
        self._status = status
        self._has_chat = has_chat

    def text(self) -> str:
        """What a scrape is answered with."""
        return generate_latest(self).decode()

    def collect(self) -> Iterator[Metric]:
        """See prometheus_client's ``Collector``."""
        yield from _of_membership(self._status)
        if self._has_chat:
            yield from _of_log(self._status)


def _of_membership(status: NodeStatus) -> Iterator[Metric]:
    counts, traffic = status.counts, status.traffic
    members = {one.value: status.members.get(one, 0) for one in Status}
    yield _labelled("build_info", "Always 1.", "version", {__version__: 1})
    yield _plain("start_time_seconds", "Since 1970.", status.started_ms / 1000)
    yield _labelled("cluster_members", "Members, with this one.", "status", members)
    yield _plain(
        "cluster_health_score",
        "How much this node doubts itself; 0 is healthy.",
        status.health_score,
    )
    is_alone = members["alive"] + members["suspect"] <= 1
    yield _plain("alone", "1 while no other member is known to live.", is_alone)
    yield _labelled(
        "member_status_changes_total",
        "How often a member has come to have this status.",
        "status",
        {one: counts.get(f"members.{one}", 0) for one in members},
    )
    yield _plain("probes_total", "Probes begun.", counts.get("probes", 0))
    failed = counts.get("probes.failed", 0)
    yield _plain("probe_failures_total", "Probes without any answer.", failed)
    yield _histogram("probe_duration_seconds", "From ping to ack.", status.probes)
    for name, what, counter in (
        ("packets_total", "UDP packets.", "packets"),
        ("packet_bytes_total", "Bytes in UDP packets.", "packet_bytes"),
    ):
        ways = {way: traffic.get(f"{counter}.{way}", 0) for way in DIRECTIONS}
        yield _labelled(name, what, "direction", ways)
    dropped = {
        name.removeprefix("dropped.").replace("-", "_"): count
        for name, count in counts.items()
        if name.startswith("dropped.")
    }
    # of a flood the peer is told only a little; the transport counts all of it
    dropped["undecodable"] = sum(
        traffic.get(f"{what}.dropped", 0) for what in ("packets", "streams", "frames")
    )
    yield _labelled("dropped_total", "What came and was not used.", "reason", dropped)
    yield _plain("links", "Members that there is a connection to.", status.links)
    yield _plain("heals_total", "Heals after a split.", counts.get("heals", 0))
    yield _plain("warnings", "Warnings in `gossipchat status`.", len(status.warnings))
    yield _plain(
        "reactor_stall_seconds_total",
        "How long the process stood still, in pauses above 0.2 s.",
        counts.get("stalls.ms", 0) / 1000,
    )


def _of_log(status: NodeStatus) -> Iterator[Metric]:
    yield _plain("entries", "Entries of all logs that are here.", status.entries)
    missing = sum(status.behind.values())
    yield _plain("entries_missing", "Entries that only others have.", missing)
    kinds = ("sent", "taken", "duplicate")
    runs = {one: status.counts.get(f"runs.{one}", 0) for one in kinds}
    yield _labelled("runs_total", "Signed batches of entries.", "what", runs)
    yield _plain("store_up", "1 while the disk takes what is said.", status.store_ok)
    yield _plain("store_size_bytes", "The database on disk.", status.store_bytes)
    yield _histogram(
        "store_commit_duration_seconds", "Until a batch is on disk.", status.commits
    )


def _family(name: str) -> type[CounterMetricFamily | GaugeMetricFamily]:
    return CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily


def _plain(name: str, what: str, value: float) -> Metric:
    return _family(name)(PREFIX + name, what, value)


def _labelled(name: str, what: str, label: str, values: Mapping[str, int]) -> Metric:
    family = _family(name)(PREFIX + name, what, labels=[label])
    for one, value in values.items():
        family.add_metric([one], value)
    return family


def _histogram(name: str, what: str, durations: Durations) -> Metric:
    bounds = [*map(str, DURATION_BOUNDS), "+Inf"]
    buckets = list(zip(bounds, accumulate(durations.counts), strict=True))
    return HistogramMetricFamily(PREFIX + name, what, buckets, durations.seconds)
