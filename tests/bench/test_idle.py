"""Tests for how the idle benchmark plans its clusters and reports its results."""

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from bench.harness.loopback import LoopbackHost
from bench.harness.members import Member
from bench.harness.protocols import FULL_STACK
from bench.harness.systems import GOSSIPCHAT, KINSHIP, SERF
from bench.idle import medians_by_size
from bench.real import idle
from bench.scale import Cost, Job


class ScriptedHost(LoopbackHost):
    """A host that ignores its command, and instead prints fixed text and then waits."""

    def __init__(self, output: str) -> None:
        super().__init__(name="gc-idle", ip_address="127.0.0.1")
        self._output = output

    def start(
        self,
        command: Sequence[str],
        log: IO[bytes],
        work_dir: Path,
        stdout: int | None = None,
    ) -> "subprocess.Popen[bytes]":
        script = ["sh", "-c", 'printf %s "$0"; exec sleep 600', self._output]
        self.process = super().start(script, log, work_dir, stdout)
        return self.process


def test_table_omits_metrics_that_were_not_measured() -> None:
    """Traffic is not counted on loopback, and must not be reported as zero."""
    metrics = {"cpu_s": 0.15, "rss": 60.0}

    without_traffic = idle.format_comparison({"gossipchat": metrics})
    with_traffic = idle.format_comparison({"gossipchat": metrics | {"bytes_sent": 442}})

    assert "Memory (MiB) | 60" in without_traffic
    assert "bytes" not in without_traffic
    assert "Sent (bytes/s) | 442" in with_traffic


def test_table_has_a_ratio_column_for_each_other_system() -> None:
    results = {
        "gossipchat": {"cpu_s": 0.2, "bytes_sent": 30.0},
        "serf": {"cpu_s": 0.1, "bytes_sent": 60.0},
        "kinship": {"cpu_s": 0.0, "bytes_sent": 120.0},
    }

    header, _, cpu_row, bytes_row = idle.format_comparison(results).splitlines()

    assert header.endswith(
        "| gossipchat | serf | kinship | Ratio to serf | Ratio to kinship |"
    )
    assert cpu_row.endswith("| 0.2 | 0.1 | 0 | 2.00 | - |")
    assert bytes_row.endswith("| 30 | 60 | 120 | 0.50 | 0.25 |")


def test_serf_can_share_a_cluster_with_gossipchat_but_kinship_cannot() -> None:
    systems = [GOSSIPCHAT, SERF, KINSHIP]

    assert idle.plan_clusters(systems, separate=False) == [
        [GOSSIPCHAT, SERF],
        [KINSHIP],
    ]
    assert idle.plan_clusters(systems, separate=True) == [
        [GOSSIPCHAT],
        [SERF],
        [KINSHIP],
    ]
    assert idle.plan_clusters([GOSSIPCHAT], separate=False) == [[GOSSIPCHAT]]
    assert idle.describe_layout([GOSSIPCHAT, KINSHIP], separate=False) == "separate"
    assert idle.describe_layout(systems, separate=False) == "mixed"


def test_results_for_several_sizes_have_a_row_per_system_and_size() -> None:
    results = {
        size: {"gossipchat": {"cpu_s": size / 100}, "serf": {"cpu_s": size / 50}}
        for size in (4, 16)
    }

    rows = idle.format_by_size(results).splitlines()[2:]

    assert rows[0] == "| gossipchat, 4 members | 0.04 |"
    assert rows[-1] == "| serf, 16 members | 0.32 |"
    assert idle.curves(results)["serf: CPU (s/min)"] == [(4, 0.08), (16, 0.32)]


def test_poller_counts_kinship_members_by_their_latest_status(tmp_path: Path) -> None:
    changes = [("a", "alive"), ("b", "alive"), ("c", "alive"), ("b", "dead")]
    lines = [json.dumps({"name": name, "status": status}) for name, status in changes]
    host = ScriptedHost("\n".join(lines) + "\n")
    member = Member(host, KINSHIP, tmp_path)
    poller = idle.MemberPoller(member)

    member.start()
    try:
        poller.wait_for_alive(2)
        assert poller.count_alive() == 2
    finally:
        host.process.kill()
        host.process.communicate()


def test_simulated_results_use_the_median_over_seeds_for_each_size() -> None:
    results = [
        (
            Job(protocol=FULL_STACK, size=size, seed=seed, seconds=60.0),
            Cost(datagrams=size + seed, bytes=1.0, link_bytes=0.0, links=3.0),
        )
        for size in (16, 64)
        for seed in range(3)
    ]

    medians = medians_by_size(results)

    assert {size: row["datagrams"] for size, row in medians.items()} == {16: 17, 64: 65}
