"""
A node's status in Prometheus' text format. docs/how-to/monitor.md explains the names.

No member, room or nick is a label: there is no bound to how many there are.
"""

from collections.abc import Iterator
from itertools import accumulate
from types import SimpleNamespace

from prometheus_client import core, generate_latest

from gossipchat import __version__
from gossipchat.node.member import RunningMember
from gossipchat.node.status import NodeStatus
from gossipchat.types import DURATION_BOUNDS, DurationHistogram

Value = float | DurationHistogram | tuple[str, dict[str, int]]
"""A number; a histogram; or a label, and a number for each of its values."""


def metrics_text(status: NodeStatus, node: RunningMember) -> str:
    """The numbers of *node*; without chat, none about the log and its disk."""
    families = [_family(*row) for row in _rows(status, node)]
    return generate_latest(SimpleNamespace(collect=lambda: families)).decode()


def _rows(status: NodeStatus, node: RunningMember) -> Iterator[tuple[str, str, Value]]:
    counts, traffic = node.driver.counts, node.transport.counters
    membership, commits = node.peer.membership, node.driver.commit_durations
    members = {one.value: count for one, count in status.members.items()}
    yield "build_info", "Always 1.", ("version", {__version__: 1})
    yield "start_time_seconds", "Since 1970.", node.started_ms / 1000
    yield "cluster_members", "Members, with this one.", ("status", members)
    doubt = "How much this node doubts itself; 0 is healthy."
    yield "cluster_health_score", doubt, membership.state.health_score
    is_alone = members["alive"] + members["suspect"] <= 1
    yield "alone", "1 while no other member is known to live.", is_alone
    changes = "status", {one: counts[f"members.{one}"] for one in members}
    yield "member_status_changes_total", "How often a member got this status.", changes
    yield "probes_total", "Probes begun.", counts["probes"]
    yield "probe_failures_total", "Probes without any answer.", counts["probes.failed"]
    probes = membership.state.probing.durations
    yield "probe_duration_seconds", "From ping to ack.", probes
    for name, what in ("packets", "UDP packets."), ("packet_bytes", "Bytes over UDP."):
        ways = {way: traffic[f"{name}.{way}"] for way in ("sent", "received")}
        yield f"{name}_total", what, ("direction", ways)
    dropped = {
        name.removeprefix("dropped.").replace("-", "_"): count
        for name, count in counts.items()
        if name.startswith("dropped.")
    }
    # of a flood the peer is told only a little; the transport counts all of it
    kinds = ("packets", "streams", "frames")
    dropped["undecodable"] = sum(traffic[f"{kind}.dropped"] for kind in kinds)
    yield "dropped_total", "What came and was not used.", ("reason", dropped)
    yield "links", "Members that there is a connection to.", len(status.linked)
    yield "heals_total", "Heals after a split.", counts["heals"]
    yield "warnings", "Warnings in `gossipchat status`.", len(status.warnings)
    stalls = "How long the process stood still, in pauses above 0.2 s."
    yield "reactor_stall_seconds_total", stalls, counts["stalls.ms"] / 1000
    if not node.has_chat:
        return
    yield "entries", "Entries of all logs that are here.", status.entries
    missing = sum(status.behind.values())
    yield "entries_missing", "Entries that only others have.", missing
    runs = {one: counts[f"batches.{one}"] for one in ("sent", "accepted", "duplicate")}
    yield "batches_total", "Signed batches of entries.", ("what", runs)
    yield "store_up", "1 while the disk takes what is said.", status.store_ok
    yield "store_size_bytes", "The database on disk.", status.store_bytes
    yield "store_commit_duration_seconds", "Until a batch is on disk.", commits


def _family(name: str, what: str, value: Value) -> core.Metric:
    name = f"gossipchat_{name}"
    if isinstance(value, DurationHistogram):
        bounds = [*map(str, DURATION_BOUNDS), "+Inf"]
        buckets = list(zip(bounds, accumulate(value.counts), strict=True))
        return core.HistogramMetricFamily(name, what, buckets, value.seconds)
    is_counter = name.endswith("_total")
    kind = core.CounterMetricFamily if is_counter else core.GaugeMetricFamily
    if not isinstance(value, tuple):
        return kind(name, what, value)
    family = kind(name, what, labels=[value[0]])
    for one, count in value[1].items():
        family.add_metric([one], count)
    return family
