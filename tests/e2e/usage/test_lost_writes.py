"""Test that a program which loses a write fails, whatever its form."""

import signal
import socket
import sys
from collections.abc import Iterator

import pytest

from testbed.lab import Lab
from testbed.lab.lab_process import Program
from tests.e2e.usage.signals import SIGNAL_MAIN_THREAD
from tests.modes import both_modes

pytestmark = pytest.mark.processes

NOTICE = "this program has failed"

PRELUDE = """
import asyncio, atexit, multiprocessing, os, signal, sys, threading, time
atexit.register(print, "the first exit handler has run")
from gossipchat import *

options = dict(seeds=[sys.argv[1]], grace=0.05)

def write(**more):
    cluster = Cluster(**options | more).start()
    cluster.kv(stale=True).put("key", b"value")
    return cluster

async def write_async():
    cluster = await AsyncCluster(**options).start()
    await (await cluster.kv(stale=True)).put("key", b"value")
    return cluster

async def write_twisted(cluster):
    await (await cluster.kv(stale=True)).put("key", b"value")
    return cluster

def catch(cluster):
    try:
        cluster.leave()
    except WriteLostError:
        pass

def in_worker(work):
    worker = multiprocessing.get_context("fork").Process(target=work)
    worker.start()
    worker.join()
    return worker.exitcode
"""

TWISTED = """
from twisted.internet.task import react

async def main(reactor):
    cluster = await write_twisted(await TwistedCluster(**options).start())
"""

FAILING = {
    "exit-with-0": "write(); sys.exit(0)",
    "second-member": "other = Cluster().start(); write(); other.leave()",
    "asyncio": "asyncio.run(write_async())",
    "twisted": TWISTED + "react(main)",
    "ignored-deferred": TWISTED
    + """
    cluster.leave()
    await cluster.gone()

react(main)
""",
    "swallowed-exception": """
try:
    with Cluster(**options) as cluster:
        cluster.kv(stale=True).put("key", b"value")
        raise KeyboardInterrupt
except KeyboardInterrupt:
    pass
""",
    "callback": """
cluster = write()
has_raised = threading.Event()

def leave(change):
    try:
        cluster.leave()
    finally:
        has_raised.set()

cluster.kv(stale=True).subscribe(leave)
has_raised.wait()
""",
    "thread": "threading.Thread(target=write().leave).start()",
    "exit-handler": "atexit.register(write().leave)",
    "task": """
async def main():
    cluster = await write_async()
    await asyncio.wait([asyncio.create_task(cluster.leave())])

asyncio.run(main())
""",
    "killed-child": """
cluster = write(process=True)
with open(f"/proc/self/task/{threading.enumerate()[1].native_id}/children") as children:
    os.kill(int(children.read()), signal.SIGKILL)
cluster.gone()
""",
}

SERVICE = """
from twisted.internet.task import deferLater, react

async def main(reactor):
    service = ClusterService(TwistedCluster(**options))
    service.startService()
    await write_twisted(service.cluster)
    await service.stopService()
    await service.cluster.leave()
    print("cleaned up")

react(main)
"""

TERMINATED = """
leave_on_sigterm()
try:
    os.kill(os.getpid(), signal.SIGTERM)
    cluster.gone()
finally:
    cluster.leave()
"""

FINALIZER = """
class Cleanup:
    def __del__(self, sleep=time.sleep, write=os.write):
        sleep({seconds})
        write(1, b"cleaned up")

cleanup = Cleanup()
write()
"""

DRAINING = """
signal.signal(signal.SIGTERM, lambda number, frame: None)
leave_on_sigterm()
cluster = write()
signal.raise_signal(signal.SIGTERM)
cluster.gone()
cluster.leave()
print("cleaned up")
"""


@pytest.fixture
def down() -> Iterator[str]:
    """Return a seed that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def launch(lab: Lab, seed: str, source: str) -> Program:
    program = Program(lab, "job", (sys.executable, "-c", PRELUDE + source, seed))
    program.launch()
    return program


def run(lab: Lab, seed: str, source: str) -> tuple[int, str]:
    """Return a program's status and output. Its tracebacks are expected."""
    result = lab.run(sys.executable, "-c", PRELUDE + source, seed)
    return result.returncode, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("ending", "expected"), [("", 1), (TERMINATED, 143)], ids=["exit", "drain"]
)
def test_lost_write_is_logged_as_an_error(
    lab: Lab, down: str, ending: str, expected: int
) -> None:
    source = "import logging; logging.basicConfig(); cluster = write()"

    status, output = run(lab, down, source + ending)

    assert status == expected
    assert "ERROR:gossipchat:this member's latest writes" in output
    assert "Traceback" not in output


@pytest.mark.parametrize("form", FAILING)
def test_program_that_does_not_catch_its_loss_fails(
    lab: Lab, down: str, form: str
) -> None:
    if form == "killed-child" and sys.platform != "linux":
        pytest.skip("this finds the child in /proc")

    status, output = run(lab, down, FAILING[form])

    assert status == 1
    assert NOTICE in output


@pytest.mark.parametrize(
    "source",
    [SERVICE, DRAINING, f"options.update(process=True){DRAINING}"],
    ids=["service", "sigterm", "sigterm-with-child"],
)
def test_drain_raises_nothing_and_fails_at_the_end(
    lab: Lab, down: str, source: str
) -> None:
    status, output = run(lab, down, source)

    assert status == 1
    assert "cleaned up" in output


@pytest.mark.parametrize(("ending", "expected"), [("", 1), ("raise SystemExit(7)", 7)])
def test_failure_keeps_the_programs_status_exit_handlers_and_buffers(
    lab: Lab, down: str, ending: str, expected: int
) -> None:
    report = lab.home / "report"
    source = f"report = open({str(report)!r}, 'w'); report.write('unflushed')\n"

    status, output = run(lab, down, f"{source}print('buffered'); write(); {ending}")

    assert status == expected
    assert output.startswith("buffered\nthe first exit handler has run\n")
    assert output.count("buffered") == 1
    assert report.read_text() == "unflushed"


def test_failure_waits_for_a_slow_exit(lab: Lab, down: str) -> None:
    """Freeing a large heap takes this long, and open files may be flushed after it."""
    status, output = run(lab, down, FINALIZER.format(seconds=6))

    assert status == 1
    assert "cleaned up" in output


def test_failure_ends_an_exit_that_hangs(lab: Lab, down: str) -> None:
    source = """
from gossipchat.library.threads import exit_status
exit_status.FINALIZE_TIMEOUT = 1
"""
    status, output = run(lab, down, source + FINALIZER.format(seconds=600))

    assert status == 128 + signal.SIGALRM
    assert NOTICE in output


@pytest.mark.parametrize(
    "source",
    [
        "catch(write())",
        "threading.Thread(target=catch, args=[write()]).start()",
        "write().abort()",
    ],
)
def test_program_that_knows_of_its_loss_keeps_its_status(
    lab: Lab, down: str, source: str
) -> None:
    assert run(lab, down, source)[0] == 0


def test_worker_fails_for_its_own_write_but_not_for_its_parents(
    lab: Lab, down: str
) -> None:
    source = """
print(in_worker(write), in_worker(lambda: (write(), sys.exit(7))), flush=True)
write()
if os.fork():
    print(os.wait()[1], in_worker(lambda: None))
"""
    status, output = run(lab, down, source)

    assert status == 1
    assert "1 7\n" in output
    assert "0 0\n" in output


def test_interrupting_the_wait_at_exit_fails(lab: Lab, down: str) -> None:
    source = """
cluster = write(grace=600)

def interrupt():
    while cluster.members()[0].status is not Status.LEFT:
        cluster.status()
    signal_main_thread(signal.SIGINT)

threading.Thread(target=interrupt, daemon=True).start()
"""
    status, output = run(lab, down, SIGNAL_MAIN_THREAD + source)

    assert status != 0
    assert NOTICE in output


@both_modes
def test_script_succeeds_if_its_seed_returns_during_its_exit(lab: Lab) -> None:
    seed = lab.start("seed", "--no-chat")
    source = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
cluster = Cluster(**options | dict(grace=600)).start()
store = cluster.kv()
print("loaded", flush=True)
signal.sigwait([signal.SIGUSR1])
store.put("key", b"value")
print("written", flush=True)
"""
    job = launch(lab, seed.address, source)
    lab.wait_for(lambda: "loaded" in job.output())
    seed.stop()
    job.signal(signal.SIGUSR1)
    lab.wait_for(lambda: "written" in job.output())

    seed.start()

    assert job.wait_for_exit() == 0
    assert seed.run_in_process("kv", "get", "key").stdout.strip() == "value"
