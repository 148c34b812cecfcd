"""Tests that the benchmarks run as a newcomer would type them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.results import results_dir
from bench.harness.systems import REPOSITORY_ROOT

BENCH = REPOSITORY_ROOT / "bench"


def run_outside_venv(
    script: Path, *args: str, results: Path
) -> subprocess.CompletedProcess[str]:
    """Run a script with the interpreter from which the virtual environment was made."""
    return subprocess.run(
        [Path(sys.executable).resolve(), "-S", "-E", script, *args],
        cwd=results,
        env={**os.environ, "BENCH_RESULTS": str(results)},
        capture_output=True,
        text=True,
    )


@pytest.mark.full
@pytest.mark.skipif(not (REPOSITORY_ROOT / ".venv").exists(), reason="needs .venv")
def test_partition_benchmark_finds_the_venv_and_prints_progress_and_a_small_table(
    tmp_path: Path,
) -> None:
    script = BENCH / "partition_recovery.py"

    result = run_outside_venv(script, "--members=4", "--seeds=1", results=tmp_path)

    assert result.returncode == 0, result.stderr
    assert "100% simulating 1 run" in result.stderr
    assert result.stdout.count("2+2 for 30 s") == 1
    table = result.stdout.partition("Report:")[0]
    assert max(map(len, table.splitlines())) <= 80
    assert str(tmp_path / "partition_recovery-4.md") in result.stdout
    assert (tmp_path / "partition_recovery-4.md").exists()


@pytest.mark.parametrize("name", sorted(path.name for path in BENCH.glob("[a-z]*.py")))
def test_script_in_a_checkout_without_a_venv_says_how_to_create_one(
    name: str, tmp_path: Path
) -> None:
    copy = tmp_path / "bench"
    copy.mkdir()
    shutil.copy(BENCH / name, copy)
    shutil.copy(BENCH / "_launcher.py", copy)

    result = run_outside_venv(copy / name, results=tmp_path)

    assert os.access(BENCH / name, os.X_OK)
    assert result.returncode == 1
    assert result.stderr.startswith("gossipchat is not installed; run `make install")


def test_published_results_are_not_overwritten_by_default(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("BENCH_RESULTS", raising=False)

    assert not results_dir().is_relative_to(BENCH)
