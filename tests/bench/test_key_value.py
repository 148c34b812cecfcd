"""Run the benchmark of the key-value store briefly, without judging its timings."""

import pytest

from bench.harness.kv_stores import STORES
from bench.key_value import Row, format_report, measure, parse_args

pytestmark = pytest.mark.processes

BRIEF = ("--seconds=0.2", "--settle=0", "--outage=0", "--writers=4", "--runs=1")


def run(store: str, *options: str) -> list[Row]:
    if not STORES[store].is_installed:
        pytest.skip(f"{STORES[store].program} or its Python client is missing")
    rows = list(measure(parse_args([f"--stores={store}", *BRIEF, *options])))
    report = format_report(rows, [STORES[store]])
    assert all(f"| {store}: {row['label']} |" in report for row in rows)
    return rows


@pytest.mark.parametrize(
    ("store", "needs_others"),
    [("gossipchat", "write and flush"), ("etcd", "write"), ("nats", "write")],
)
def test_store_is_measured_and_its_majority_is_really_cut_off(
    store: str, needs_others: str
) -> None:
    rows = run(store, "--parts=reads,writes,watch,cutoff")

    assert {row["part"] for row in rows} == {"reads", "writes", "watch", "cutoff"}
    outcomes = {row["label"]: row["outcome"] for row in rows if "outcome" in row}
    assert not outcomes[needs_others].startswith("succeeds")


def test_table_has_the_median_of_the_runs() -> None:
    row = {"part": "watch", "store": "etcd", "label": "5 writes", "p99_ms": 20.0}

    report = format_report([{**row, "p50_ms": ms} for ms in (9.0, 2.0, 1.0)], [])

    assert report.splitlines()[2:] == ["| etcd: 5 writes | 2.00 | 20.00 |"]


def test_loading_and_churn_are_measured() -> None:
    sizes = ("--keys=50", "--changes=200", "--newcomers=1", "--churn-keys=50")

    rows = run("gossipchat", "--parts=load,churn", *sizes)

    assert {row["part"] for row in rows} == {"load", "churn"}
    assert all(row["memory_mb"] > 0 and row["disk_mb"] > 0 for row in rows)


def test_killed_owner_and_idle_keys_are_measured() -> None:
    sizes = ("--owners=1", "--faults=killed", "--idle=0.1")

    rows = run("gossipchat", "--parts=owners,idle", *sizes)

    labels = [row["label"] for row in rows]
    assert labels == ["owned value, killed", "no keys", "1,000 owned keys"]
