"""Tests for the feature flags, presence and scheduler in ``docs/examples``."""

import asyncio
import re
import runpy
import sys
import time
from pathlib import Path

import pytest

from gossipchat import (
    AsyncCluster,
    AsyncKeyValueStore,
    Cluster,
    KeyValueStore,
    WaitTimeoutError,
)
from testbed.lab import Lab
from testbed.lab.lab_process import Program

pytestmark = pytest.mark.processes

DOCS = Path(__file__).parents[3] / "docs"
EXAMPLES = DOCS / "examples"

feature_flags = runpy.run_path(str(EXAMPLES / "feature_flags.py"))
REQUIRED_KEYS = feature_flags["REQUIRED_KEYS"]
is_enabled = feature_flags["is_enabled"]

PERIOD = 0.05

SCHEDULER = f"""
import runpy, sys
from gossipchat import AsyncCluster, Cluster, leave_on_sigterm

path, name, seed = sys.argv[1:]
example = runpy.run_path(path)
leave_on_sigterm()
with Cluster(seeds=[seed], name=name, tags=example["WORKER"]) as cluster:
    example["schedule"](cluster, {{"report": print}}, period={PERIOD})
"""


def test_how_to_shows_the_feature_flags_example_as_it_is() -> None:
    text = (DOCS / "how-to" / "share-state.md").read_text("utf-8")
    assert (EXAMPLES / "feature_flags.py").read_text("utf-8") in text


# --- Feature flags --------------------------------------------------------------------


def set_flags(cluster: Cluster) -> KeyValueStore:
    """Set each flag to the opposite of its safe state."""
    store = cluster.kv()
    store.put("flags/checkout", b"on")
    store.put("flags/read-only", b"off")
    return store


def read_flags(store: KeyValueStore | AsyncKeyValueStore) -> tuple[bool, bool]:
    return (is_enabled(store, "checkout"), is_enabled(store, "read-only"))


def test_worker_in_the_how_to_gets_flags_whose_writer_has_exited(lab: Lab) -> None:
    seed = lab.start("seed", "--no-chat")
    text = (DOCS / "how-to" / "share-state.md").read_text("utf-8")
    text = re.sub(r"127\.0\.0\.1:794[67]", seed.address, text)
    writer, module, worker, *_ = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    (lab.home / "feature_flags.py").write_text(module, encoding="utf-8")

    written = lab.run(sys.executable, "-c", writer)
    served = lab.run(sys.executable, "-c", worker)

    assert (written.returncode, written.stderr) == (0, "")
    assert (served.stdout, served.stderr) == ("True\n", "")


def test_two_empty_workers_wait_for_the_member_that_has_the_flags(lab: Lab) -> None:
    """The workers vouch for each other's empty store, so only ``require`` helps."""
    data = lab.home / "holder"
    with Cluster(name="holder", data=data) as holder:
        set_flags(holder)

    with Cluster() as first, Cluster(seeds=[str(first.address)]) as second:
        for worker in (second, first):
            assert worker.kv().items() == []
            with pytest.raises(WaitTimeoutError, match="lacks required keys"):
                worker.kv(timeout=0.1, require=REQUIRED_KEYS)

        with Cluster(seeds=[str(first.address)], name="holder", data=data):
            for worker in (first, second):
                assert read_flags(worker.kv(None, require=REQUIRED_KEYS)) == (
                    True,
                    False,
                )


def test_flags_load_and_change_under_asyncio() -> None:
    async def serve(seed: str, admin_store: KeyValueStore) -> None:
        async with AsyncCluster(seeds=[seed]) as worker:
            store = await worker.kv(require=REQUIRED_KEYS)
            assert read_flags(store) == (True, False)

            await asyncio.to_thread(admin_store.put, "flags/checkout", b"off")
            async for change in store.watch("flags/checkout"):
                if change.value == b"off":
                    break
            assert read_flags(store) == (False, False)

    with Cluster() as admin:
        serving = serve(str(admin.address), set_flags(admin))
        asyncio.run(asyncio.wait_for(serving, timeout=60))


def test_malformed_or_deleted_flag_is_logged_and_takes_its_safe_state(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    with Cluster() as admin, Cluster(seeds=[str(admin.address)]) as worker:
        admin_store = set_flags(admin)
        admin_store.put("flags/read-only", b"\xff[")
        admin_store.flush()

        store = worker.kv(None, require=REQUIRED_KEYS)
        assert read_flags(store) == (True, True)
        assert "flags/read-only is b'\\xff['" in caplog.text

        admin_store.delete("flags/checkout")
        lab.wait_for(lambda: read_flags(store) == (False, True))
        assert "flags/checkout is None" in caplog.text


# --- Presence -------------------------------------------------------------------------


def test_user_is_online_until_the_last_of_their_members_has_gone(lab: Lab) -> None:
    with Cluster() as seed:
        store = seed.kv()
        store.put("online/ben/laptop", b"", owned=True)
        store.put("online/ben/phone", b"", owned=True)
        command = (str(EXAMPLES / "presence.py"), "anna", str(seed.address))
        anna = Program(lab, "anna", (sys.executable, *command))
        anna.launch()
        lab.wait_for(lambda: anna.log_lines("^ben is online$"))
        lab.wait_for(lambda: store.items("online/anna/"))

        store.delete("online/ben/laptop")
        store.put("online/cleo/phone", b"", owned=True)
        lab.wait_for(lambda: anna.log_lines("^cleo is online$"))
        assert anna.log_lines("^ben is") == ["ben is online"]

        store.delete("online/ben/phone")
        lab.wait_for(lambda: anna.log_lines("^ben is offline$"))
        anna.stop()
        lab.wait_for(lambda: not store.items("online/anna/"))


# --- The scheduler --------------------------------------------------------------------


def run_scheduler(lab: Lab, name: str, seed: Cluster) -> tuple[Program, list[int]]:
    """Run a worker until it has caught up with the clock, and return its runs."""
    arguments = (str(EXAMPLES / "scheduler.py"), name, str(seed.address))
    worker = Program(lab, name, (sys.executable, "-uc", SCHEDULER, *arguments))
    worker.launch()
    lab.wait_for(lambda: worker.log_lines(r"^\d+$"))
    now = int(time.time() / PERIOD)
    store = seed.kv()
    lab.wait_for(lambda: worker.log_lines(f"^{now + 1}$"))
    lab.wait_for(lambda: store.get("last-run/report", b"").isdigit())
    worker.stop()
    return worker, list(map(int, worker.log_lines(r"^\d+$")))


def test_scheduler_makes_up_for_the_runs_that_a_stopped_worker_missed(lab: Lab) -> None:
    """Between the two workers, no member runs the job."""
    with Cluster(name="seed") as seed:
        _, first_runs = run_scheduler(lab, "first", seed)
        recorded = int(seed.kv().get("last-run/report", b""))
        _, second_runs = run_scheduler(lab, "second", seed)

    assert second_runs[0] > recorded
    runs = first_runs + second_runs
    assert runs == list(range(runs[0], runs[-1] + 1))


def test_scheduler_logs_and_replaces_a_malformed_record(lab: Lab) -> None:
    with Cluster(name="seed") as seed:
        seed.kv().put("last-run/report", b"\xffyesterday")
        worker, runs = run_scheduler(lab, "worker", seed)

    assert len(worker.log_lines("but must be a number")) == 1
    assert runs == list(range(runs[0], runs[-1] + 1))
