"""Tests for the real-process mode of the scaling benchmark."""

import json
from dataclasses import replace
from math import inf
from pathlib import Path

import pytest

from bench import scale
from bench.real.scale import ScaleResult, curves, format_table

LOOPBACK_METRICS = {"cpu_s": 0.1, "rss": 61.0}
TRAFFIC_METRICS = {"bytes_sent": 400.0, "packets_sent": 2.5, "udp_sent": 2.0}


def make_result(system: str, size: int, last_detection: float) -> ScaleResult:
    """Build the result for a cluster that took 0.1 s per member to start."""
    return ScaleResult(
        system=system,
        size=size,
        seed=0,
        startup_time=size / 10,
        startup_cpu=float(size),
        idle_metrics=LOOPBACK_METRICS | TRAFFIC_METRICS,
        fault="vanished",
        first_detection=2.0,
        last_detection=last_detection,
        false_positives=0,
    )


def test_table_has_a_row_per_size_grouped_by_system() -> None:
    results = [
        make_result(system, size, last_detection=size / 4)
        for size in (4, 16)
        for system in ("gossipchat", "serf")
    ]

    header, _, *rows = format_table(results).splitlines()

    assert "fault: vanished" in header
    assert "| Sent (bytes/s) |" in header
    assert "| First detection (s) | Detected by all (s) | False positives |" in header
    assert [row.split(" | ")[0] for row in rows] == [
        "| gossipchat, 4 members",
        "| gossipchat, 16 members",
        "| serf, 4 members",
        "| serf, 16 members",
    ]
    assert rows[0].endswith(" members | 0.4 | 4 | 0.1 | 61 | 400 | 2.5 | 2 | 1 | 0 |")


def test_table_for_a_loopback_run_names_the_fault_and_omits_traffic() -> None:
    result = make_result("gossipchat", 3, last_detection=0.2)

    table = format_table(
        [replace(result, idle_metrics=LOOPBACK_METRICS, fault="killed")]
    )

    assert "fault: killed" in table
    assert "bytes" not in table


def test_table_shows_median_detection_time_and_total_false_positives() -> None:
    """A run that timed out counts as slower than any other run."""
    results = [
        replace(make_result("gossipchat", 4, time), seed=seed, false_positives=seed)
        for seed, time in enumerate((2.5, inf, 2.2))
    ]

    assert format_table(results).endswith("| 2 | 2.5 | 3 |\n")
    assert format_table(results[1:2]).endswith("| 2 | never | 1 |\n")


def test_chart_omits_timeouts_and_metrics_that_were_not_measured() -> None:
    results = [
        make_result("gossipchat", 4, last_detection=2.5),
        make_result("gossipchat", 16, last_detection=inf),
        replace(
            make_result("serf", 4, last_detection=6.5), idle_metrics=LOOPBACK_METRICS
        ),
    ]

    points = curves(results)

    assert points["gossipchat: Detected by all (s)"] == [(4, 2.5)]
    assert points["gossipchat: Startup (s)"] == [(4, 0.4), (16, 1.6)]
    assert points["gossipchat: Sent (bytes/s)"] == [(4, 400.0), (16, 400.0)]
    assert "serf: Sent (bytes/s)" not in points
    assert points["serf: Detected by all (s)"] == [(4, 6.5)]


@pytest.mark.processes
@pytest.mark.usefixtures("restore_signal_handlers")
def test_loopback_benchmark_saves_all_metrics_except_traffic(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("BENCH_RESULTS", str(tmp_path))

    scale.main(["--real", "--loopback", "--members=3", "--settle=0", "--seconds=1"])

    path = tmp_path / "scale-real-3-loopback.json"
    (run,) = json.loads(path.read_text("utf-8"))["runs"]
    assert run["fault"] == "killed"
    assert 0 < run["first_detection"] <= run["last_detection"]
    assert run["startup_time"] > 0
    assert run["startup_cpu"] > 0
    assert set(run["idle_metrics"]) == set(LOOPBACK_METRICS)
