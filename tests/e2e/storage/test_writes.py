"""Send every request that writes to nodes whose disks are slow, or lose power."""

import re
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

import pytest

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.client.connection import RESPONSE_TIMEOUT
from testbed.lab import Lab, NodeProcess
from testbed.lab.disks import disk_with_power_switch, injected_faults
from testbed.lab.push import PushService
from tests.e2e.storage import writes
from tests.e2e.storage.writes import WRITES, Scene

SYNCS = "fsync,fdatasync"

requires_strace = pytest.mark.skipif(
    shutil.which("strace") is None, reason="strace isn't installed"
)


@pytest.fixture
def scene(lab: Lab) -> Iterator[Scene]:
    threads = ThreadPoolExecutor(len(WRITES) + 1)
    with PushService(lab) as push:
        yield Scene(lab, push, threads)
    # A request that is still waiting ends when the lab stops its node.
    threads.shutdown(wait=False)


def syncs_on_reactor(node: NodeProcess, trace: Path) -> list[str]:
    """The reactor runs in the thread whose ID is that of the process."""
    return re.findall(rf"^{node.pid} +f\w*sync\(.*", trace.read_text(), re.MULTILINE)


def test_every_request_is_known_to_write_or_not() -> None:
    """A new request needs a row in ``writes.py``."""
    listed = [
        *WRITES,
        *writes.READS,
        *writes.KEEP_NOTHING,
        *writes.WRITE_LIKE_ANOTHER,
        *writes.NOT_SENT,
    ]
    assert sorted(listed) == sorted(schema.REQUESTS)


@contextmanager
def all_requests_on_slow_disks(
    scene: Scene, delay: str
) -> Iterator[Callable[[], bool]]:
    """
    Send all requests at once, while each sync of every node is delayed.

    Afterward the disks recover, and the requests must finish.

    Yields:
        A function that returns whether all requests have succeeded.
    """
    lab = scene.lab
    steps = {do: write.prepare(scene) for do, write in WRITES.items()}
    running = [node for node in lab.nodes if node.process.poll() is None]
    lab.wait_for_all_alive([scene.anna, scene.bert, scene.hub])

    with ExitStack() as slow_disks:
        traces = {
            node: slow_disks.enter_context(
                injected_faults(node, SYNCS, f"delay_enter={delay}")
            )
            for node in running
        }
        started_at = time.monotonic()
        sent = {do: scene.threads.submit(step.send) for do, step in steps.items()}
        yield lambda: all(
            each.done() and not each.exception() for each in sent.values()
        )
        has_timed_out = time.monotonic() - started_at > RESPONSE_TIMEOUT

    assert "sync(" in traces[scene.anna].read_text()
    for node, trace in traces.items():
        assert not syncs_on_reactor(node, trace), node.name
    for do, future in sent.items():
        # A node may give up on another one's disk. Without the delay, the test of power
        # cuts requires these requests to succeed.
        # A client gives up too, if the writes ahead of its request take long enough.
        may_fail = WRITES[do].is_local or has_timed_out
        with suppress(RefusedError) if may_fail else nullcontext():
            future.result(timeout=360)


@requires_strace
@pytest.mark.processes
@pytest.mark.exclusive  # It starts a dozen nodes, and restarts five of them at once.
def test_nodes_keep_probing_each_other_while_no_sync_finishes(scene: Scene) -> None:
    """A node whose reactor waited for the disk would never get there."""
    with all_requests_on_slow_disks(scene, "3600s"):
        team = [scene.anna, scene.bert, scene.hub]
        goals = {node: node.counter("probes") + 10 for node in team}
        scene.lab.wait_for(
            lambda: all(node.counter("probes") >= goal for node, goal in goals.items())
        )
        scene.lab.wait_for_all_alive(team)


@requires_strace
@pytest.mark.processes
@pytest.mark.exclusive  # A traced node with this many requests needs a CPU to itself.
@pytest.mark.soak
def test_nodes_answer_every_probe_while_each_sync_takes_8_seconds(scene: Scene) -> None:
    """The disks recover after four minutes, or once all requests have succeeded."""
    with all_requests_on_slow_disks(scene, "8s") as have_succeeded:
        team = [scene.anna, scene.bert, scene.hub]
        suspicions = [node.counter("refuted") for node in team]
        end = time.monotonic() + 240

        def is_over() -> bool:
            assert [node.counter("refuted") for node in team] == suspicions
            return have_succeeded() or time.monotonic() > end

        scene.lab.wait_for(is_over, timeout=300)
    assert [node.counter("refuted") for node in team] == suspicions


@requires_strace
@pytest.mark.processes
@pytest.mark.minute
@pytest.mark.promise("restarts")
@pytest.mark.parametrize(
    "name", sorted({write.node for write in WRITES.values() if write.is_local})
)
def test_power_cut_after_each_request_loses_nothing_that_was_acknowledged(
    scene: Scene, name: str
) -> None:
    """Syncs are delayed a little, to expose a request that does not wait."""
    lab = scene.lab
    with disk_with_power_switch(lab.home / name) as cut_power:
        for do, write in WRITES.items():
            if write.node != name or not write.is_local:
                continue
            step = write.prepare(scene)
            node = next(node for node in lab.nodes if node.name == name)
            assert not (step.is_done and step.is_done()), do

            with injected_faults(node, SYNCS, "delay_enter=50ms") as trace:
                step.send()
                node.kill()
            assert not syncs_on_reactor(node, trace), do
            cut_power()
            node.restart()

            assert not step.is_done or step.is_done(), do
            if name in ("anna", "hub"):
                lab.wait_for_all_alive([scene.anna, scene.bert, scene.hub])
        node.kill()
