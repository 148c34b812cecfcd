"""Tests for distributing simulations over local processes or a Dask cluster."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.systems import REPOSITORY_ROOT

TIMEOUT = 240

SCRIPT = """
import json
from distributed import LocalCluster
from bench.harness.sweep import sweep
from testbed.simulator.experiments import measure_crash_detection

def simulate(seed):
    return measure_crash_detection(4, seed).last

if __name__ == "__main__":
    local_results = sweep(simulate, range(6), workers=2)
    with LocalCluster(
        n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as cluster:
        dask_results = sweep(simulate, range(6), dask=cluster.scheduler_address)
    print(json.dumps([local_results, dask_results]))
"""


@pytest.mark.soak
def test_sweep_on_a_dask_cluster_gives_the_same_results_as_a_local_sweep(
    tmp_path: Path,
) -> None:
    """The test starts a real scheduler and two worker processes on 127.0.0.1."""
    pytest.importorskip("distributed", reason="install tools/requirements/dask.txt")
    script = tmp_path / "compare_sweeps.py"
    script.write_text(SCRIPT, encoding="utf-8")
    environment = {
        **os.environ,
        "PYTHONPATH": str(REPOSITORY_ROOT),
        "DASK_CONFIG": str(tmp_path),
        "DASK_TEMPORARY_DIRECTORY": str(tmp_path),
        "DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": f"{TIMEOUT}s",
        "DASK_DISTRIBUTED__COMM__TIMEOUTS__TCP": f"{TIMEOUT}s",
    }

    process = subprocess.run(
        [sys.executable, str(script)],
        env=environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        cwd=tmp_path,
    )

    assert process.returncode == 0, process.stderr
    local_results, dask_results = json.loads(process.stdout)
    assert len(local_results) == 6
    assert dask_results == local_results
