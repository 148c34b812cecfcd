"""Test that programs which wait for their member end on SIGTERM, and can clean up."""

import signal
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from gossipchat import Cluster, Status
from testbed.lab import Lab
from testbed.lab.lab_process import Program
from tests.e2e.usage.signals import SIGNAL_MAIN_THREAD
from tests.modes import both_modes

pytestmark = pytest.mark.processes

TIMEOUT = 60.0

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"

PRELUDE = """
import asyncio, multiprocessing, queue, signal, sys, threading, time
from concurrent.futures import ThreadPoolExecutor, wait
from gossipchat import AsyncCluster, Cluster, leave_on_sigterm

options = dict(seeds=[sys.argv[1]])
jobs = queue.Queue()

def start(handler=signal.SIG_DFL):
    global cluster, store
    signal.signal(signal.SIGTERM, handler)
    leave_on_sigterm()
    cluster = Cluster(**options).start()
    store = cluster.kv()

def ignore(number, frame):
    pass

def clean_up():
    store.put("last", b"words")

def produce():
    changes = store.watch()
    print("working")
    for change in changes:
        jobs.put(change)
    jobs.put(None)

def consume():
    while jobs.get() is not None:
        pass
    clean_up()
"""

EXITING_WORKER = """
def terminate():
    threading.main_thread().join()
    signal_main_thread(signal.SIGTERM)

def work():
    options.update(name="worker")
    start()
    store.put("last", b"words")
    threading.Thread(target=terminate).start()

multiprocessing.get_context("fork").Process(target=work).start()
"""

PROGRAMS = {
    "main-thread": """
start(ignore)
produce()
clean_up()
""",
    "joined-thread": """
start()
thread = threading.Thread(target=produce, daemon=True)
try:
    thread.start()
    cluster.gone()
finally:
    thread.join()
    clean_up()
""",
    "queue-between-threads": """
start()
threading.Thread(target=consume).start()
threading.Thread(target=produce).start()
cluster.gone()
""",
    "pool-inside-with": """
leave_on_sigterm()
with Cluster(**options) as cluster, ThreadPoolExecutor() as pool:
    store = cluster.kv()
    wait([pool.submit(consume), pool.submit(produce)])
""",
    "gone": """
start(ignore)
print("working")
assert cluster.gone() is None
assert cluster.gone() is None
clean_up()
""",
    "coroutines": """
async def main():
    async with AsyncCluster(**options) as cluster:
        store = await cluster.kv()
        gone = asyncio.create_task(cluster.gone())
        changes = store.watch()
        print("working")
        async for change in changes:
            pass
        await gone
        await store.put("last", b"words")

signal.signal(signal.SIGTERM, ignore)
leave_on_sigterm()
asyncio.run(main())
""",
    "multiprocessing-worker": """
def work():
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    start()
    threading.Thread(target=consume).start()
    threading.Thread(target=produce).start()
    cluster.gone()

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
signal.sigwait([signal.SIGTERM])
worker.terminate()
worker.join()
""",
    "member-that-starts-later": """
signals = []
signal.signal(signal.SIGTERM, lambda number, frame: signals.append(number))
leave_on_sigterm()
cluster = Cluster(**options)
changes = cluster.changes()
print("working")
while not signals:
    time.sleep(0.01)
store = cluster.start().kv()
list(changes)
assert cluster.gone() is None
assert not any(cluster.owns(str(job)) for job in range(100))
clean_up()
""",
    "later-iterators-and-callback": """
import tempfile
directory = tempfile.TemporaryDirectory()
options.update(data=directory.name, broadcasts=True)
start(ignore)
keys = [f"key/{number:03}" for number in range(200)]
with ThreadPoolExecutor(50) as pool:
    list(pool.map(lambda key: store.put(key, b""), keys))
unread = store.watch("key/")
half_read = store.watch("key/")
next(half_read)
cluster.subscribe_events(jobs.put)
print("working")
cluster.gone()

assert [change.key for change in store.watch("key/")] == keys
assert [change.key for change in unread] == keys
assert [change.key for change in half_read] == keys[1:]
for iterate in (cluster.changes, cluster.events, cluster.broadcasts):
    assert list(iterate()) == []
assert list(store.watch("missing")) == []
cluster.event("done")
jobs.get()
clean_up()
cluster.leave()
directory.cleanup()
""",
    "later-async-watch-of-a-busy-key": """
async def main():
    async with AsyncCluster(**options) as cluster:
        store = await cluster.kv()
        await store.put("busy", b"")
        print("working")
        await cluster.gone()
        async for change in store.watch("busy"):
            await store.put("busy", change.value + b"x")
        assert store.get("busy") == b"x"
        await store.put("last", b"words")

signal.signal(signal.SIGTERM, ignore)
leave_on_sigterm()
asyncio.run(main())
""",
    "ownership": """
start(ignore)
keys = [str(number) for number in range(100)]
read = cluster.ownership(keys)
unread = cluster.ownership(keys)
cluster.subscribe_ownership(jobs.put, keys)
owned = next(read).gained
assert owned and jobs.get().gained == owned
print("working")

assert [(change.gained, change.lost) for change in read] == [(set(), owned)]
assert [(change.gained, change.lost) for change in unread] == [(set(), set())]
assert [change.gained for change in cluster.ownership(keys)] == [set()]
assert jobs.get().lost == owned
clean_up()
""",
    "called-for-every-test": """
start(ignore)
for _ in range(2000):
    leave_on_sigterm()
produce()
clean_up()
""",
}

WSGI = """
import os
from gossipchat import Cluster, leave_on_sigterm

cluster = Cluster(seeds=[os.environ["SEED"]]).start()
store = cluster.kv()
leave_on_sigterm()

def app(environ, start_response):
    start_response("200 OK", [])
    for change in store.watch("first"):
        yield change.value
    store.put("last", b"words")
"""

ASGI = """
import os
from gossipchat import AsyncCluster, leave_on_sigterm

async def app(scope, receive, send):
    await receive()
    if scope["type"] == "lifespan":
        async with AsyncCluster(seeds=[os.environ["SEED"]]) as cluster:
            scope["state"]["store"] = await cluster.kv()
            leave_on_sigterm()
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    store = scope["state"]["store"]
    await send({"type": "http.response.start", "status": 200})
    body = {"type": "http.response.body"}
    async for change in store.watch("first"):
        await send({**body, "body": change.value, "more_body": True})
    await store.put("last", b"words")
    await send(body)
"""


@pytest.mark.parametrize("shape", PROGRAMS)
@both_modes
def test_program_that_waits_for_its_member_cleans_up_and_ends(
    lab: Lab, shape: str
) -> None:
    with Cluster() as seed:
        store = seed.kv()
        command = (sys.executable, "-uc", PRELUDE + PROGRAMS[shape], str(seed.address))
        worker = Program(lab, "worker", command)
        worker.launch()
        lab.wait_for(lambda: "working\n" in worker.output())

        assert worker.stop() in (0, 128 + signal.SIGTERM)

        assert worker.output() == "working\n"
        lab.wait_for(lambda: store.get("last") == b"words")


@pytest.mark.parametrize(
    ("source", "arguments", "greeting"),
    [
        pytest.param(
            WSGI,
            "gunicorn --timeout 600 --graceful-timeout 600 --bind {host}:8000",
            "Listening at",
            id="gunicorn",
        ),
        pytest.param(
            ASGI, "uvicorn --host {host} --port 8000", "running on", id="uvicorn"
        ),
    ],
)
def test_web_server_completes_a_response_that_streams_changes_and_ends(
    lab: Lab, source: str, arguments: str, greeting: str
) -> None:
    (lab.home / "streaming.py").write_text(source)
    with Cluster() as seed:
        store = seed.kv()
        store.put("first", b"value")
        environment = ("env", f"SEED={seed.address}", f"PYTHONPATH={lab.home}")
        options = arguments.format(host=lab.host).split()
        command = (*environment, sys.executable, "-m", *options, "streaming:app")
        server = Program(lab, "server", command)
        server.launch()
        lab.wait_for(lambda: greeting in server.output())
        with closing(HTTPConnection(lab.host, 8000, timeout=TIMEOUT)) as client:
            client.request("GET", "/")
            response = client.getresponse()
            assert response.read(5) == b"value"

            server.signal(signal.SIGTERM)

            assert response.read() == b""
        assert server.wait_for_exit() in (0, -signal.SIGTERM)
        lab.wait_for(lambda: store.get("last") == b"words")


def test_fastapi_recipe_ends_although_a_client_reopens_its_stream(lab: Lab) -> None:
    """The server acts on the signal after a moment, so the client can get back in."""
    with Cluster() as seed:
        seed.kv().put("prices/tea", b"250")
        environment = ("env", f"SEEDS={seed.address}", "PYTHONDONTWRITEBYTECODE=1")
        options = ("--app-dir", str(EXAMPLES), "--host", lab.host, "--port", "8000")
        command = (*environment, sys.executable, "-m", "uvicorn", *options)
        server = Program(lab, "server", (*command, "fastapi_app:app"))
        server.launch()
        lab.wait_for(lambda: "running on" in server.output())
        with closing(HTTPConnection(lab.host, 8000, timeout=TIMEOUT)) as client:
            client.request("GET", "/prices")
            response = client.getresponse()
            assert b"250" in response.readline()

            server.signal(signal.SIGTERM)

            response.read()
            with suppress(ConnectionError, HTTPException):  # The server has closed.
                while True:
                    client.request("GET", "/prices")
                    assert b"250" in client.getresponse().read()
        assert server.wait_for_exit() in (0, -signal.SIGTERM)


@both_modes
def test_worker_that_is_terminated_during_its_exit_still_leaves(lab: Lab) -> None:
    """That is how a ``with Pool()`` block ends."""
    with Cluster(name="seed") as seed:
        store = seed.kv()
        source = PRELUDE + SIGNAL_MAIN_THREAD + EXITING_WORKER
        command = (sys.executable, "-c", source, str(seed.address))
        Program(lab, "pool", command).launch()

        def has_left() -> bool:
            return any(each.status is Status.LEFT for each in seed.members())

        lab.wait_for(lambda: has_left() and store.get("last"), timeout=TIMEOUT)
