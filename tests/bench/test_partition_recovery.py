"""Tests for the partition-recovery benchmark."""

import pytest

from bench.harness.systems import REPOSITORY_ROOT
from bench.partition_recovery import Job, format_table, simulate
from bench.real import partition_recovery as real


@pytest.mark.full
def test_simulated_cluster_recovers_from_a_partition_without_false_positives() -> None:
    job = Job(size=4, shape="half", duration=10.0, seed=3)

    times = simulate(job)

    assert 0 < times.contact <= times.converged < 5
    assert times.caught_up is not None
    assert 0 < times.caught_up < 5
    assert times.false_positives == 0
    assert "2+2 for 10 s" in format_table([(job, times)])


def test_saved_results_of_real_clusters_reproduce_the_tables_in_their_reports() -> None:
    """``--redraw`` depends on the JSON files matching the current result format."""
    paths = list(REPOSITORY_ROOT.glob("bench/results/partition_recovery-real-*.json"))

    assert paths
    for path in paths:
        report = path.with_suffix(".md").read_text(encoding="utf-8")
        assert real.format_table(real.load_results(path)) in report
