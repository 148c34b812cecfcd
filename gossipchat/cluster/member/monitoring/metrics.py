"""
Format a node's metrics for Prometheus. docs/reference/metrics.md describes them.

Members, rooms and nicks are never used as labels, because their number is unbounded.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate

from msgspec import Struct
from prometheus_client import generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from gossipchat import __version__
from gossipchat.base.status import NodeStatus, TeamStatus
from gossipchat.base.usage import DURATION_BOUNDS, DurationHistogram
from gossipchat.base.warnings import SEVERITIES
from gossipchat.cluster.handover.events import OVERDUE_COUNTER

PREFIX = "gossipchat_"

STABLE_LABELS = ("code", "direction", "severity", "status")
"""The labels whose values are stable. The others name our mechanisms. The names of all
metrics and labels are stable, except that the key-value store's are provisional."""


class KeyValueUsage(Struct, frozen=True, kw_only=True):
    """How full the key-value store is."""

    keys: int
    size_bytes: int
    limit_bytes: int


class NodeMetrics(Struct, frozen=True, kw_only=True):
    """A snapshot of a node's measurements, usable as a Prometheus collector."""

    status: NodeStatus
    health_score: int
    traffic: Counter[str]
    """The transport's counters."""
    probe_durations: DurationHistogram
    commit_durations: DurationHistogram | None
    """The durations of writes to the log, or None if the node has no log."""
    key_value: KeyValueUsage | None
    """The size of the key-value store, or None in a team."""

    def to_text(self) -> str:
        """Return the metrics in Prometheus's text exposition format."""
        return generate_latest(self).decode()

    def collect(self) -> Iterable[Metric]:
        """Yield all metrics. Storage metrics are omitted if chat is disabled."""
        yield _labeled(
            "build_info",
            "Always 1. The label gives the gossipchat version.",
            "version",
            {__version__: 1},
        )
        yield _single(
            "start_time_seconds",
            "Unix time at which the node started.",
            self.status.started_ms / 1000,
        )
        yield from self._membership_metrics()
        yield from self._network_metrics()
        yield from self._request_metrics()
        yield from self._memory_metrics()
        yield self._warnings()
        yield _single(
            "reactor_stall_seconds_total",
            "Total duration of process stalls longer than 0.2 s.",
            self._count("stalls.ms") / 1000,
        )
        if self.status.team is not None:
            yield from self._team_metrics(self.status.team)
        if self.key_value is not None:
            yield from self._key_value_metrics(self.key_value)
        if self.commit_durations is not None:
            yield from self._storage_metrics(self.commit_durations)

    def _warnings(self) -> Metric:
        family = GaugeMetricFamily(
            PREFIX + "warnings",
            "Number of warnings shown by `gossipchat status`.",
            labels=["code", "severity"],
        )
        counts = Counter(warning.code for warning in self.status.warnings)
        for code, severity in SEVERITIES.items():
            family.add_metric([code, severity], counts[code])
        return family

    def _count(self, name: str) -> int:
        return self.status.counts.get(name, 0)

    def _membership_metrics(self) -> Iterator[Metric]:
        members = self.status.members
        yield _labeled(
            "cluster_members",
            "Number of known members, including this node.",
            "status",
            members,
        )
        yield _single(
            "cluster_health_score",
            "Lifeguard's local health score. 0 is healthy; higher is worse.",
            self.health_score,
        )
        yield _single(
            "alone",
            "1 if no other member is alive or suspect, otherwise 0.",
            members["alive"] + members["suspect"] <= 1,
        )
        yield _labeled(
            "member_status_changes_total",
            "Number of times that a member changed to each status.",
            "status",
            {status: self._count(f"members.{status}") for status in members},
        )
        yield _single("probes_total", "Probes started.", self._count("probes"))
        yield _single(
            "probe_failures_total",
            "Probes that got no direct or indirect ack.",
            self._count("probes.failed"),
        )
        yield _histogram(
            "probe_duration_seconds", "Time from ping to ack.", self.probe_durations
        )

    def _network_metrics(self) -> Iterator[Metric]:
        yield _labeled(
            "packets_total",
            "UDP packets sent and received.",
            "direction",
            self._traffic_by_direction("packets"),
        )
        yield _labeled(
            "packet_bytes_total",
            "Bytes sent and received over UDP.",
            "direction",
            self._traffic_by_direction("packet_bytes"),
        )
        yield _labeled(
            "dropped_total",
            "Incoming packets, streams and frames that were dropped.",
            "reason",
            self._drops_by_reason(),
        )
        yield _single(
            "links",
            "Number of members to which this node has a link.",
            len(self.status.linked),
        )
        yield _single(
            "relayed",
            "1 if this node cannot accept connections and uses relays, otherwise 0.",
            self.status.relayed,
        )
        yield _single(
            "relays",
            "Number of relays to which this node has a link.",
            len(self.status.relays),
        )
        yield _single(
            "relay_clients",
            "Number of relayed members that have a link to this node.",
            self.status.relay_clients,
        )
        yield _single(
            "relay_forwarded_total",
            "Packets that this node forwarded as a relay.",
            self._count("routing.forwarded"),
        )
        yield _single(
            "heals_total",
            "Members whose deaths this node refuted for them after a partition.",
            self._count("heals"),
        )

    def _request_metrics(self) -> Iterator[Metric]:
        sent = ("ok", "refused", "failed", "lost", "timeout", "canceled")
        yield _labeled(
            "requests_sent_total",
            "Requests that this node has made, by how they ended.",
            "outcome",
            {outcome: self._count(f"requests.sent.{outcome}") for outcome in sent},
        )
        served = ("ok", "refused", "failed", "abandoned", "turned_back")
        yield _labeled(
            "requests_served_total",
            "Requests that this node has received, by how they ended.",
            "outcome",
            {outcome: self._count(f"requests.served.{outcome}") for outcome in served},
        )
        yield _single(
            "grace_exceeded_total",
            "Waits for handlers, callbacks or a handover that ran out of grace.",
            self._count(OVERDUE_COUNTER),
        )

    def _team_metrics(self, team: TeamStatus) -> Iterator[Metric]:
        yield _single("team_devices", "Devices on the roster.", team.devices)
        yield _single(
            "team_removed",
            "1 if this device has been removed from the team, otherwise 0.",
            team.removed,
        )
        yield _single(
            "team_roster_changes_total",
            "Times that this node's roster statements changed.",
            self._count("roster.changes"),
        )
        yield _single(
            "team_key_changes_total",
            "Times that this node switched to another cluster key.",
            self._count("keys.rotated"),
        )

    def _key_value_metrics(self, usage: KeyValueUsage) -> Iterator[Metric]:
        yield _single(
            "kv_keys", "Keys of the key-value store that have a value.", usage.keys
        )
        yield _single(
            "kv_size_bytes",
            "Size of the key-value store as it counts toward its limit.",
            usage.size_bytes,
        )
        yield _single("kv_limit_bytes", "The setting kv.max_bytes.", usage.limit_bytes)

    def _memory_metrics(self) -> Iterator[Metric]:
        tables = self.status.memory
        yield _labeled(
            "memory_used_bytes",
            "Estimated size of each table that remote input can grow.",
            "table",
            {name: usage.bytes for name, usage in tables.items()},
        )
        yield _labeled(
            "memory_limit_bytes",
            "Limit on the size of each of those tables.",
            "table",
            {name: usage.limit for name, usage in tables.items()},
        )
        yield _labeled(
            "memory_overflows_total",
            "Items that were evicted or refused because of the limit.",
            "table",
            {name: usage.overflows for name, usage in tables.items()},
        )

    def _storage_metrics(self, commits: DurationHistogram) -> Iterator[Metric]:
        status = self.status
        yield _single("entries", "Log entries that this node has.", status.entries)
        yield _single(
            "entries_missing",
            "Log entries that neighbors have and this node lacks.",
            sum(status.behind.values()),
        )
        yield _labeled(
            "batches_total",
            "Signed batches of entries sent, accepted, or dropped as duplicates.",
            "outcome",
            {
                outcome: self._count(f"batches.{outcome}")
                for outcome in ("sent", "accepted", "duplicate")
            },
        )
        yield _single(
            "storage_size_bytes", "Size of the database on disk.", status.storage.bytes
        )
        yield _labeled(
            "storage_deleted_entries_total",
            "Entries deleted by retention, by the limit that they exceeded.",
            "reason",
            {
                reason: self._count(f"storage.deleted.{reason}")
                for reason in ("age", "size")
            },
        )
        files = status.files
        yield _single("files", "Attachments and thumbnails on disk.", files.count)
        yield _single(
            "files_size_bytes", "Part of the files' quota in use.", files.bytes
        )
        yield _single("files_quota_bytes", "Quota for files.", files.limit)
        yield _single(
            "files_evicted_total", "Files deleted to make room.", files.evictions
        )
        yield _histogram(
            "storage_commit_duration_seconds",
            "Time from submitting a write until it is on disk.",
            commits,
        )

    def _traffic_by_direction(self, counter: str) -> dict[str, int]:
        return {
            direction: self.traffic[f"{counter}.{direction}"]
            for direction in ("sent", "received")
        }

    def _drops_by_reason(self) -> dict[str, int]:
        drops = {
            name.removeprefix("dropped.").replace("-", "_"): count
            for name, count in self.status.counts.items()
            if name.startswith("dropped.")
        }
        # During a flood the transport reports only a sample of undecodable input to
        # the peer, so use the transport's own complete count.
        drops["undecodable"] = sum(
            self.traffic[f"{kind}.dropped"] for kind in ("packets", "streams", "frames")
        )
        if self.traffic["packets.discarded"]:
            drops["overloaded"] = self.traffic["packets.discarded"]
        if self.traffic["routed_frames.dropped"]:
            drops["routed_link_full"] = self.traffic["routed_frames.dropped"]
        for outcome in ("dropped", "denied", "rate_limited", "failed"):
            if self.traffic[f"joins.{outcome}"]:
                drops[f"join_{outcome}"] = self.traffic[f"joins.{outcome}"]
        return drops


def _family_type(name: str) -> type[CounterMetricFamily | GaugeMetricFamily]:
    """Return a metric's type. By convention, only counter names end in ``_total``."""
    return CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily


def _single(name: str, description: str, value: float) -> Metric:
    return _family_type(name)(PREFIX + name, description, value=value)


def _labeled(
    name: str, description: str, label: str, values: Mapping[str, int]
) -> Metric:
    family = _family_type(name)(PREFIX + name, description, labels=[label])
    for label_value, value in values.items():
        family.add_metric([label_value], value)
    return family


def _histogram(name: str, description: str, histogram: DurationHistogram) -> Metric:
    bounds = [*map(str, DURATION_BOUNDS), "+Inf"]
    buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
    return HistogramMetricFamily(
        PREFIX + name, description, buckets=buckets, sum_value=histogram.seconds
    )
