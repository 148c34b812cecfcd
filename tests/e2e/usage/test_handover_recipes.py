"""Take the guides' programs that follow keys through a deploy."""

import json
import os
import re
import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import count, cycle
from threading import Event
from zlib import crc32

import pytest

from gossipchat import Cluster, Status, owner_of
from testbed.lab import DEFAULT_TIMEOUT, Lab
from testbed.lab.lab_process import Program
from testbed.lab.processes import open_fifo_for_writing
from tests.e2e.usage.examples import EXAMPLES

pytestmark = [pytest.mark.processes, pytest.mark.promise("restarts")]


@pytest.fixture
def seed(lab: Lab) -> Iterator[Cluster]:
    with Cluster(listen=f"{lab.host}:0", name="seed") as cluster:
        yield cluster


def launch(lab: Lab, name: str, source: str, *arguments: str) -> Program:
    program = Program(lab, name, (sys.executable, "-uc", source, *arguments))
    program.launch()
    return program


def snippet(guide: str, containing: str, seed: Cluster) -> str:
    text = (EXAMPLES.parent / "how-to" / guide).read_text("utf-8")
    sources: list[str] = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    (source,) = (each for each in sources if containing in each)
    return source.replace("127.0.0.1:7946", str(seed.address))


def count_workers(seed: Cluster) -> int:
    return sum(member.status is Status.ALIVE for member in seed.members()) - 1


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Run a step before the block, over and over during it, and after it."""
    done = Event()

    def repeat() -> None:
        while not done.is_set():
            step()

    step()
    with ThreadPoolExecutor() as pool:
        load = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
            load.result()
    step()


# --- The cache and the offsets --------------------------------------------------------


def test_cache_returns_no_overwritten_value_after_a_worker_comes_and_goes(
    lab: Lab, seed: Cluster
) -> None:
    source = snippet("send-requests.md", 'answer("put"', seed)
    names = [b"user/%d" % number for number in range(40)]

    def request(handler: str, name: bytes, payload: bytes) -> bytes:
        shard = b"shard-%d" % (crc32(name) % 64)
        return seed.request(handler, payload, key=shard, tags={"role": "cache"})

    def put_all(value: bytes) -> None:
        for name in names:
            request("put", name, name + b"=" + value)

    def get_all() -> set[bytes]:
        return {request("get", name, name) for name in names}

    def check_that_values_are_missing_or(value: bytes) -> None:
        assert get_all() <= {value, b""}

    launch(lab, "resident", source)
    lab.wait_for(lambda: count_workers(seed) == 1)
    put_all(b"old")

    with repeating(partial(check_that_values_are_missing_or, b"old")):
        visitor = launch(lab, "visitor", source)
        lab.wait_for(lambda: count_workers(seed) == 2)
    put_all(b"new")
    assert get_all() == {b"new"}
    with repeating(partial(check_that_values_are_missing_or, b"new")):
        visitor.stop()

    assert get_all() == {b"new", b""}


COUNT_HANDLER = """
def count(request):
    offsets[request.key.decode()] += 1
    return b"%d" % offsets[request.key.decode()]

cluster.answer("count", count)
with cluster:
"""


def test_offsets_of_the_guide_survive_the_replacement_of_their_worker(
    lab: Lab, seed: Cluster
) -> None:
    source = snippet("embed-in-python.md", "change.taken", seed)
    source = source.replace("with cluster:\n", COUNT_HANDLER)
    rounds = count(1)

    def advance_all() -> None:
        expected = b"%d" % next(rounds)
        for number in range(64):
            key = f"shard-{number}"
            assert seed.request("count", key=key, tags={"role": "worker"}) == expected

    old = launch(lab, "old", source)
    lab.wait_for(lambda: count_workers(seed) == 1)

    with repeating(advance_all):
        launch(lab, "new", source)
        lab.wait_for(lambda: count_workers(seed) == 2)
        old.stop()


# --- The scheduler --------------------------------------------------------------------

SCHEDULER = """
import os, sys
from scheduler import WORKER, schedule
from gossipchat import Cluster, leave_on_sigterm

name, seed = sys.argv[1:]

def record(event, number):
    with open("runs", "a") as runs:
        runs.write(f"{name} {event} {number}\\n")

def report(number):
    record("begin", number)
    if os.path.exists(f"{name}.fifo"):
        with open(f"{name}.fifo") as pipe:
            pipe.read()
    record("end", number)

class ObservedCluster(Cluster):
    def owns(self, key, tags):
        print("checked while the owner is", self.owner(key, tags))
        return super().owns(key, tags)

leave_on_sigterm()
with ObservedCluster(seeds=[seed], name=name, tags=WORKER, grace=120) as cluster:
    schedule(cluster, {"report": report}, period=0.05)
"""


@contextmanager
def job_kept_running(lab: Lab, worker: str) -> Iterator[None]:
    fifo = lab.home / f"{worker}.fifo"
    os.mkfifo(fifo)
    with lab.wait_for(lambda: open_fifo_for_writing(fifo), f"{worker} runs the job"):
        fifo.unlink()
        yield


def test_scheduler_runs_each_period_once_when_a_running_job_has_to_move(
    lab: Lab, seed: Cluster
) -> None:
    """
    The job moves to a worker that joins, and back when that one gets SIGTERM.

    Each time, a run goes on until the next owner has had several chances to repeat it.
    """
    shutil.copy(EXAMPLES / "scheduler.py", lab.home)
    names = {"anna", "ben"}
    visitor_name = owner_of("report", names)
    (resident_name,) = names - {visitor_name}
    runs = lab.home / "runs"

    def start(name: str) -> Program:
        return launch(lab, name, SCHEDULER, name, str(seed.address))

    def wait_for_chances(worker: Program) -> None:
        pattern = f"the owner is {worker.name}"
        before = len(worker.log_lines(pattern))
        lab.wait_for(lambda: len(worker.log_lines(pattern)) > before + 3, pattern)

    resident = start(resident_name)
    with job_kept_running(lab, resident_name):
        visitor = start(visitor_name)
        wait_for_chances(visitor)
    with job_kept_running(lab, visitor_name):
        visitor.signal(signal.SIGTERM)
        wait_for_chances(resident)
    assert visitor.wait_for_exit() == 128 + signal.SIGTERM

    with job_kept_running(lab, resident_name):
        events = [line.split()[1:] for line in runs.read_text().splitlines()]
    numbers = range(int(events[0][1]), int(events[-1][1]) + 1)
    expected = [
        [event, str(number)] for number in numbers for event in ("begin", "end")
    ]
    assert events == expected[:-1]


# --- The rate limiter -----------------------------------------------------------------

LIMITER_WITH_ONE_WINDOW = """
import rate_limiter
from rate_limiter import app

rate_limiter.WINDOW_SECONDS = 1e12
rate_limiter.HITS_PER_WINDOW = 5
"""


def hit_all(connections: list[HTTPConnection], hits: dict[str, int]) -> None:
    """Send a hit for each client, and check that its count has gone up by one."""
    for client, connection in zip(hits, cycle(connections)):
        hits[client] += 1
        connection.request("POST", f"/hits/{client}")
        response = connection.getresponse()
        assert response.status == (200 if hits[client] <= 5 else 429)
        assert json.load(response) == {"hits": hits[client]}


def test_rate_limiter_counts_every_hit_once_through_two_rolling_deploys(
    lab: Lab, seed: Cluster
) -> None:
    """
    Each of three workers is replaced twice, while the other two get steady requests.

    uvicorn closes the connections of a worker that stops. Each worker therefore has its
    own port, so that the test can avoid that worker as a load balancer would.
    """
    shutil.copy(EXAMPLES / "rate_limiter.py", lab.home)
    (lab.home / "one_window.py").write_text(LIMITER_WITH_ONE_WINDOW)
    command = (
        f"env SEEDS={seed.address} uvicorn --no-access-log --timeout-keep-alive 120"
        f" --host {lab.host} --port 0 one_window:app"
    )
    workers = [Program(lab, f"worker-{number}", command.split()) for number in range(3)]
    hits = {f"client-{number}": 0 for number in range(40)}

    def wait_for_port(worker: Program) -> int:
        pattern = re.compile(r"running on http://\S+:(\d+)")
        return int(lab.wait_for(lambda: pattern.search(worker.output()))[1])

    def connect(worker: Program) -> closing[HTTPConnection]:
        return closing(HTTPConnection(lab.host, wait_for_port(worker), DEFAULT_TIMEOUT))

    for worker in workers:
        worker.launch()
    for worker in workers * 2:
        one, other = (each for each in workers if each is not worker)
        wait_for_port(worker)
        with (
            connect(one) as first,
            connect(other) as second,
            repeating(partial(hit_all, [first, second], hits)),
        ):
            worker.stop()
            worker.launch()
            wait_for_port(worker)
            lab.wait_for(lambda: count_workers(seed) == len(workers))

    assert [line for each in workers for line in each.log_lines("Traceback")] == []
