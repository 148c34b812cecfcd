"""Tests for ``flush``, ``leave`` and ``caught_up`` on slow links and behind NAT."""

import subprocess
import sys
from functools import partial

import pytest

from testbed.lab.lab_process import Program
from testbed.lab.nat import CLUSTER_KEY, NatLab
from testbed.network.interfaces import HOST_INTERFACE

pytestmark = pytest.mark.processes

TIMEOUT = 180.0

PRELUDE = f"""
import asyncio, os, sys
from gossipchat import AsyncCluster, Cluster, WaitTimeoutError

options = dict(listen="0.0.0.0:7946", keyring=[{CLUSTER_KEY!r}], broadcasts=True)
"""

RECEIVER = """
with Cluster(name="receiver", data="receiver", **options) as cluster:
    print("ready")
    for message in cluster.broadcasts(since=0):
        print("got", message.topic)
"""

JOB = """
seed, count, size, ending = sys.argv[1], *map(int, sys.argv[2:4]), sys.argv[4]

async def main():
    async with AsyncCluster(seeds=[seed], name="job", data="job", **options) as cluster:
        await cluster.joined(timeout=None)
        print("relayed:", (await cluster.status()).relayed)
        for start in range(0, count, 1000):
            await asyncio.gather(*(
                cluster.broadcast(os.urandom(size), topic=str(number))
                for number in range(start, min(count, start + 1000))
            ))
        if ending == "leave":
            return
        # Exiting without leaving shows that nothing has to be sent afterward.
        try:
            await cluster.flush(timeout=float(ending))
        except WaitTimeoutError as error:
            print(error)
            os._exit(1)
        os._exit(0)

asyncio.run(main())
"""

SOURCE = """
with Cluster(name="job", data="job", **options) as cluster:
    for _ in range(3000):
        cluster.broadcast(os.urandom(1000))
    print("ready")
    cluster.gone()
"""

NEWCOMER = """
name, seed = sys.argv[1:]
with Cluster(seeds=[seed], name=name, data=name, **options) as cluster:
    position = cluster.caught_up(timeout=None)
    count = 0
    for count, message in enumerate(cluster.broadcasts(since=0) if position else (), 1):
        if message.position >= position:
            break
    print("read", count)
    cluster.gone()
"""


def start_receiver(lab: NatLab) -> Program:
    receiver = Program(lab, "receiver", (sys.executable, "-uc", PRELUDE + RECEIVER))
    receiver.launch()
    lab.wait_for(lambda: receiver.log_lines("^ready"))
    return receiver


def limit_uplink(lab: NatLab) -> None:
    shaping = "tbf rate 2mbit burst 4kb latency 0.2s"
    command = f"tc qdisc add dev {HOST_INTERFACE} root {shaping}"
    subprocess.run([*lab.command_prefix("job"), *command.split()], check=True)


def run_job(lab: NatLab, *, count: int, size: int, ending: str) -> Program:
    """Run a job that ends with ``leave``, or with ``flush`` if given a timeout."""
    arguments = (lab.host_of("receiver"), str(count), str(size), ending)
    job = Program(lab, "job", (sys.executable, "-uc", PRELUDE + JOB, *arguments))
    job.launch()
    lab.wait_for(lambda: job.process.poll() is not None, timeout=TIMEOUT)
    return job


def wait_for_all(lab: NatLab, receiver: Program, count: int) -> None:
    lab.wait_for(lambda: len(receiver.log_lines("^got")) >= count, timeout=TIMEOUT)
    assert receiver.log_lines("^got") == [f"got {number}" for number in range(count)]


@pytest.mark.parametrize("count", [300, pytest.param(2000, marks=pytest.mark.soak)])
def test_job_that_flushes_over_two_megabits_delivers_everything_or_fails(
    internet: NatLab, count: int
) -> None:
    receiver = start_receiver(internet)
    limit_uplink(internet)

    impatient = run_job(internet, count=count, size=1000, ending="0")
    assert impatient.process.returncode == 1
    assert "no other member has confirmed" in impatient.output()

    repeated = run_job(internet, count=0, size=0, ending="120")
    assert repeated.process.returncode == 0, repeated.output()
    wait_for_all(internet, receiver, count)


@pytest.mark.soak
def test_job_that_sends_two_megabytes_and_flushes_delivers_all_of_it(
    internet: NatLab,
) -> None:
    receiver = start_receiver(internet)
    limit_uplink(internet)

    job = run_job(internet, count=2000, size=1000, ending="30")

    assert job.process.returncode == 0, job.output()
    wait_for_all(internet, receiver, 2000)


@pytest.mark.parametrize(
    ("count", "is_behind_nat"),
    [
        (200, True),
        pytest.param(10_000, False, marks=pytest.mark.soak),
        pytest.param(10_000, True, marks=pytest.mark.soak),
    ],
)
def test_broadcasts_that_are_sent_just_before_leaving_all_arrive(
    internet: NatLab, count: int, is_behind_nat: bool
) -> None:
    receiver = start_receiver(internet)
    if is_behind_nat:
        internet.place("job", internet.add_router("router"))

    job = run_job(internet, count=count, size=100, ending="leave")

    assert job.process.returncode == 0, job.output()
    assert f"relayed: {is_behind_nat}" in job.output()
    wait_for_all(internet, receiver, count)


@pytest.mark.soak
def test_member_whose_only_neighbor_is_still_fetching_waits_for_everything(
    internet: NatLab,
) -> None:
    """The source is on a slow link, and the second newcomer cannot reach it at all."""
    source = Program(internet, "job", (sys.executable, "-uc", PRELUDE + SOURCE))
    source.launch()
    internet.wait_for(lambda: source.log_lines("^ready"))
    limit_uplink(internet)
    internet.host_of("first")
    internet.partition(["job"], ["second"])

    newcomers = []
    for name, seed in (("first", "job"), ("second", "first")):
        command = (sys.executable, "-uc", PRELUDE + NEWCOMER, name)
        newcomers.append(Program(internet, name, (*command, internet.host_of(seed))))
        newcomers[-1].launch()

    for newcomer in newcomers:
        lines = internet.wait_for(partial(newcomer.log_lines, "^read"), timeout=TIMEOUT)
        assert lines == ["read 3000"]
