"""Send every request that writes to nodes whose disks are slow, or lose power."""

import re
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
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


@requires_strace
@pytest.mark.processes
@pytest.mark.exclusive  # A traced node with this many requests needs a CPU to itself.
@pytest.mark.parametrize(
    "seconds", [20, pytest.param(240, marks=pytest.mark.soak)], ids=["short", "long"]
)
def test_nodes_answer_every_probe_while_each_sync_takes_8_seconds(
    scene: Scene, seconds: int
) -> None:
    """
    All requests are sent at once, and every node's disk is slow.

    The disks recover after some time, or once all requests have succeeded.
    """
    lab = scene.lab
    steps = {do: write.prepare(scene) for do, write in WRITES.items()}
    team = [scene.anna, scene.bert, scene.hub]
    running = [node for node in lab.nodes if node.process.poll() is None]
    lab.wait_for_all_alive(team)
    suspicions = [node.counter("refuted") for node in team]

    with ExitStack() as slow_disks:
        traces = {
            node: slow_disks.enter_context(
                injected_faults(node, SYNCS, "delay_enter=8s")
            )
            for node in running
        }
        sent = {do: scene.threads.submit(step.send) for do, step in steps.items()}
        end = time.monotonic() + seconds

        def is_over() -> bool:
            assert [node.counter("refuted") for node in team] == suspicions
            have_succeeded = all(
                each.done() and not each.exception() for each in sent.values()
            )
            return have_succeeded or time.monotonic() > end

        lab.wait_for(is_over, timeout=seconds + 60)

    assert "(DELAYED)" in traces[scene.anna].read_text()
    for node, trace in traces.items():
        assert not syncs_on_reactor(node, trace), node.name
    for do, future in sent.items():
        # A node may give up on another one's disk. Without the delay, the next test
        # requires these requests to succeed.
        # A client gives up too, if the writes ahead of its request take long enough.
        may_fail = WRITES[do].is_local or seconds > RESPONSE_TIMEOUT
        with suppress(RefusedError) if may_fail else nullcontext():
            future.result(timeout=seconds + 120)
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
