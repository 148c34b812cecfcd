"""Tests for the benchmarks that measure how costs grow with the cluster."""

import json
import os
import subprocess
import sys
from argparse import ArgumentTypeError
from collections.abc import Sequence
from dataclasses import asdict
from math import inf
from pathlib import Path

import pytest

from bench import scale
from bench.harness.cluster import ProcessCluster
from bench.harness.members import Member
from bench.harness.missing import describe_missing
from bench.harness.options import system_or_checkout
from bench.harness.results import save_results
from bench.harness.systems import GOSSIPCHAT, REPOSITORY_ROOT, WITHOUT_CHAT, System
from bench.real.scale import ScaleResult, Trial, format_report
from bench.simulated.scale import METRICS, summarize
from testbed.network.config import NetworkConfig


def test_scale_report_marks_the_best_system_and_shows_timeouts_and_failed_runs() -> (
    None
):
    results = [
        ScaleResult("serf", 16, {"idle_memory": 15.0, "killed": inf}),
        ScaleResult("gossipchat", 16, {"idle_memory": 62.0, "killed": 0.25}),
        ScaleResult("serf", 64, {"killed": 7.0}),
        ScaleResult("gossipchat", 64, problems=["did not start"]),
    ]

    lines = format_report(results).splitlines()

    assert "| 16 members | gossipchat | serf |" in lines
    assert "| Idle memory per member (MiB) | 62 | **15** |" in lines
    assert "| All members detect a killed process (s) | **0.25** | timeout |" in lines
    assert "| All members detect a killed process (s) | - | 7.00 |" in lines
    assert "- With 64 members, gossipchat did not start" in lines
    assert not any("bytes/s" in line for line in lines)


def test_other_checkout_runs_without_chat_only_where_this_one_can(
    tmp_path: Path,
) -> None:
    (tmp_path / ".venv" / "bin").mkdir(parents=True)
    parse = system_or_checkout([WITHOUT_CHAT])

    with_chat = parse(str(tmp_path))
    without_chat = parse(f"{tmp_path}:no-chat")

    assert with_chat.has_chat
    assert not without_chat.has_chat
    assert with_chat.checkout == without_chat.checkout == tmp_path
    assert with_chat.name != without_chat.name
    with pytest.raises(ArgumentTypeError):
        system_or_checkout([GOSSIPCHAT])(f"{tmp_path}:no-chat")


def test_description_of_missing_members_names_the_worst_cases_and_stays_short() -> None:
    names = [f"n{number}" for number in range(500)]
    views = {name: dict.fromkeys(names, "alive") | {"n7": "dead"} for name in names}
    views["n8"] = {}
    del views["n9"]

    description = describe_missing(names, views)

    assert "no response from n9;" in description
    assert "499 unknown, 497 dead" in description
    assert "n7 is missing at n0, n1, n2 and 495 more" in description
    assert "n8 lacks n0 (unknown), n1 (unknown), n2 (unknown) and 496" in description
    assert len(description) < 400


@pytest.mark.full
def test_combined_runs_show_medians_and_timeouts_and_the_latest_of_each_column(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("BENCH_RESULTS", str(tmp_path))

    def save(name: str, system: str, times: Sequence[float]) -> str:
        result = ScaleResult(system, 16)
        for seconds in times:
            result.add_sample("partition_healed", seconds)
        save_results(name, {"runs": [asdict(result)]}, report="")
        return str(tmp_path / f"{name}.json")

    paths = [
        save("first", "serf", [inf, 2.0, inf]),
        save("second", "gossipchat", [9.0]),
        save("third", "gossipchat", [0.5, 0.1, 0.2]),
    ]
    scale.main(["--combine", *paths])

    report = (tmp_path / "scale-real.md").read_text("utf-8")
    assert "after it ends (s) | **0.20** | timeout |" in report
    assert "| Each partition | 0.50, 0.10, 0.20 | timeout, 2.00, timeout |" in report


@pytest.mark.full
def test_simulated_scenarios_report_every_metric_and_do_not_affect_each_other(
    tmp_path: Path,
) -> None:
    def run(*args: str) -> dict[str, dict[str, float]]:
        # The benchmark forks, which is not safe among the threads of other tests.
        subprocess.run(
            [sys.executable, "-m", "bench.scale", "--sizes=9", "--seconds=1", *args],
            cwd=REPOSITORY_ROOT,
            env={**os.environ, "BENCH_RESULTS": str(tmp_path)},
            check=True,
        )
        (result,) = json.loads((tmp_path / "scale.json").read_text("utf-8"))["runs"]
        return dict(result["scenarios"])

    metrics = summarize(run())

    assert metrics.keys() == METRICS.keys()
    assert metrics.pop("false_deaths") == metrics.pop("revivals") == 0
    assert all(0 < value < inf for value in metrics.values())
    assert metrics["partition_healed"] < metrics["partition_detected"]
    assert metrics["killed"] < metrics["vanished"]
    alone = summarize(run("--scenarios=partition"))
    assert alone["heal_kilobytes"] == metrics["heal_kilobytes"]


@pytest.mark.processes
@pytest.mark.usefixtures("restore_signal_handlers")
def test_cluster_that_fails_to_start_is_recorded_instead_of_ending_the_run(
    tmp_path: Path,
) -> None:
    program = tmp_path / "gossipchat"
    program.write_text("#!/bin/sh\necho out of memory >&2\n", encoding="ascii")
    program.chmod(0o755)
    result = ScaleResult("broken", size=4)
    system = System(name="broken", bin_dir=tmp_path)
    trial = Trial(system, result, NetworkConfig(loopback=True), idle_time=1, seed=0)

    trial.run(["idle"], report=lambda step: None)

    (problem,) = result.problems
    assert problem.startswith('failed in the step "start"')
    assert problem.endswith("out of memory")
    assert not result.metrics


@pytest.mark.processes
@pytest.mark.usefixtures("restore_signal_handlers")
def test_loopback_benchmark_saves_every_metric_except_network_traffic(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("BENCH_RESULTS", str(tmp_path))

    scale.main(
        ["--real", "--loopback", "--members=3", "--phases=idle,kill", "--seconds=1"]
    )

    path = tmp_path / "scale-real-loopback.json"
    (run,) = json.loads(path.read_text("utf-8"))["runs"]
    assert run["problems"] == []
    assert "idle_bytes" not in run["metrics"]
    for metric in ("startup", "startup_cpu", "idle_memory", "killed", "rejoin"):
        assert run["metrics"][metric] > 0


@pytest.mark.processes
@pytest.mark.usefixtures("restore_signal_handlers")
def test_callback_runs_between_batches_of_joining_members() -> None:
    seen: list[tuple[int, int]] = []

    def record(members: Sequence[Member]) -> None:
        listed_by_seed = cluster.count_with_status(cluster.members[0], "alive")
        seen.append((len(members), listed_by_seed))

    cluster = ProcessCluster(
        GOSSIPCHAT,
        5,
        network=NetworkConfig(loopback=True),
        batch_size=2,
        between_batches=record,
    )
    with cluster:
        assert cluster.is_converged()

    assert seen == [(2, 1), (4, 3)]
