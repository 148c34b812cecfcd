"""Tests for the feature-flag store and the scheduler in ``docs/examples``."""

import asyncio
import json
import runpy
import sys
from pathlib import Path
from typing import Any

import pytest

from gossipchat import Cluster, WaitTimeoutError, owner_of
from testbed.lab import Lab
from testbed.lab.lab_process import Program

pytestmark = pytest.mark.processes

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"

FLAGS = [f"flag-{number}" for number in range(1001)]

SCHEDULER = """
import runpy, sys
from gossipchat import Cluster, leave_on_sigterm

example, name, seed = sys.argv[1:]
leave_on_sigterm()
with Cluster(seeds=[seed], name=name, chat=True, data=name) as cluster:
    runpy.run_path(example)["schedule"](cluster, {"report": print}, period=0.05)
"""


def load_flags(cluster: Cluster, timeout: float = 60) -> Any:
    example = runpy.run_path(str(EXAMPLES / "feature_flags.py"))
    return example["FeatureFlags"](cluster, timeout)


def set_all_flags(cluster: Cluster, *, is_enabled: bool) -> None:
    async def send() -> None:
        payloads = (json.dumps([name, is_enabled]).encode() for name in FLAGS)
        await asyncio.gather(
            *(cluster.broadcast(each, topic="flags") for each in payloads)
        )

    asyncio.run(send())


def test_new_or_restarted_worker_never_serves_before_it_has_every_flag(
    lab: Lab,
) -> None:
    with Cluster(name="admin", chat=True, data=lab.home / "admin") as admin:
        seeds = [str(admin.address)]

        def create_worker() -> Cluster:
            return Cluster(seeds=seeds, chat=True, data=lab.home / "worker")

        set_all_flags(admin, is_enabled=True)
        with create_worker() as worker:
            assert all(map(load_flags(worker).is_enabled, FLAGS))

        set_all_flags(admin, is_enabled=False)
        with create_worker() as worker:
            flags = load_flags(worker)
            assert not any(map(flags.is_enabled, FLAGS))

            load_flags(admin).set("checkout", is_enabled=True)
            lab.wait_for(lambda: flags.is_enabled("checkout"))

    with create_worker() as worker, pytest.raises(WaitTimeoutError, match="not joined"):
        load_flags(worker, timeout=0.3)


def test_scheduler_makes_up_for_the_runs_that_a_stopped_worker_missed(lab: Lab) -> None:
    """Between the two workers, the job belongs to a member that never runs it."""
    names = [f"worker-{number}" for number in range(50)]
    first, second, *_ = (
        name for name in names if owner_of("report", [name, "seed"]) == name
    )
    runs: list[int] = []
    with Cluster(name="seed", chat=True, data=lab.home / "seed") as seed:
        for name in (first, second):
            arguments = (str(EXAMPLES / "scheduler.py"), name, str(seed.address))
            worker = Program(lab, name, (sys.executable, "-uc", SCHEDULER, *arguments))
            worker.launch()
            lab.wait_for(lambda: len(worker.log_lines(r"^\d+$")) >= 3)  # noqa: B023
            worker.stop()
            runs += map(int, worker.log_lines(r"^\d+$"))

    assert set(runs) == set(range(min(runs), max(runs) + 1))
