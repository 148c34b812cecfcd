"""Tests of what is special about ``process=True``. See also ``tests.modes``."""

import asyncio
import os
import re
import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from queue import Queue
from threading import Barrier
from typing import Any

import pytest

from gossipchat import (
    AsyncCluster,
    ChangeKind,
    Cluster,
    GossipChatError,
    RefusedError,
    Status,
    TwistedCluster,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.testing import partition
from tests.e2e.usage.programs import (
    TIMEOUT,
    Process,
    is_member_process,
    member_processes_of,
    read_line,
    run_program,
    wait_for,
)

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

PRELUDE = """
import ctypes, os, sys, threading
from gossipchat import Cluster, leave_on_sigterm

def hang():
    # This C call holds the GIL until the test writes a byte.
    libc = ctypes.PyDLL(None)
    libc.write(1, b"hanging\\n", 8)
    libc.read(0, ctypes.create_string_buffer(1), 1)

cluster = Cluster(seeds=[sys.argv[1]], name="busy", process=True, profile="local")
"""

HANGS = """
ran = []
cluster.answer("work", lambda query: hang() if query.payload == b"hang" else None)
cluster.answer("note", lambda query: ran.append(query.payload) or b" ".join(ran))
cluster.start().joined()
print("ready")
if sys.argv[2] == "main":
    hang()
cluster.gone()
"""

COMPUTES = """
def compute():
    go.wait()
    while True:
        sum(range(100))

go = threading.Event()
cluster.start().joined()
for _ in range(64):
    threading.Thread(target=compute, daemon=True).start()
print("ready")
go.set()
cluster.gone()
"""

IS_INTERRUPTED = """
import signal

def interrupt(*_):
    if is_armed:
        raise KeyboardInterrupt

is_armed = False
signal.signal(signal.SIGALRM, interrupt)
cluster.answer("echo", lambda query: query.payload)
cluster.start().joined()
print("ready")
for number in range(1, 300):
    payload = b"%d" % number * (number % 2 * 10_000 + 1)
    try:
        is_armed = True
        signal.setitimer(signal.ITIMER_REAL, number % 50 * 2e-6 + 1e-6)
        assert cluster.request("echo", payload, member="busy") == payload
        is_armed = False
    except KeyboardInterrupt:
        pass
is_armed = False
print(cluster.request("echo", b"last", member="busy").decode())
cluster.gone()
"""

WAITS = """
leave_on_sigterm()
with cluster:
    cluster.joined()
    if sys.argv[2] == "fork" and ctypes.PyDLL(None).fork() == 0:
        ctypes.PyDLL(None).pause()  # Python's hooks have not closed its sockets.
    try:
        print("ready")
        threading.Event().wait()
    finally:
        print(cluster.set_tags({"done": "yes"})["done"])
"""

STARTS = """
print("ready")
try:
    cluster.start()
except Exception as error:
    print(error)
"""

ENDS = """
leave_on_sigterm()
cluster.start().joined()
print("ready")
eval(input())
print(cluster.gone())
"""

Start = Callable[..., Process]


def resume(program: Process) -> None:
    print(file=program.stdin, flush=True)


def status_of_busy(seed: Cluster) -> Status | None:
    return next((each.status for each in seed.members() if each.name == "busy"), None)


@pytest.fixture
def seed() -> Iterator[Cluster]:
    with Cluster(name="seed", profile="local") as cluster:
        yield cluster


@pytest.fixture
def start(seed: Cluster) -> Iterator[Start]:
    def start(source: str, argument: str = "") -> Process:
        program = stack.enter_context(
            run_program(PRELUDE + source, str(seed.address), argument)
        )
        assert read_line(program) == "ready"
        wait_for(lambda: status_of_busy(seed) is Status.ALIVE)
        return program

    with ExitStack() as stack:
        yield start


def test_hung_program_stays_alive_and_never_runs_the_requests_that_were_refused(
    seed: Cluster, start: Start
) -> None:
    program = start(HANGS, "main")
    assert read_line(program) == "hanging"

    for payload in (b"offered", b"refused at once"):
        with pytest.raises(RefusedError, match="not responding"):
            seed.request("note", payload, member="busy", timeout=TIMEOUT)
    assert "busy" in seed.reachability().acked
    resume(program)

    replies = []

    def is_served() -> bool:
        with suppress(RefusedError):
            replies.append(seed.request("note", b"later", member="busy"))
        return bool(replies)

    wait_for(is_served)
    assert replies == [b"later"]


def test_blocked_event_loop_counts_as_a_hung_program(seed: Cluster) -> None:
    ran: list[object] = []

    async def block() -> None:
        seeds = [str(seed.address)]
        async with AsyncCluster(seeds=seeds, name="busy", process=True) as cluster:
            cluster.answer("note", ran.append)
            wait_for(lambda: status_of_busy(seed) is Status.ALIVE)
            with pytest.raises(RefusedError, match="not responding"):
                seed.request("note", member="busy", timeout=TIMEOUT)
            await cluster.status()

    asyncio.run(block())
    assert ran == []


def test_request_behind_a_handler_that_holds_the_gil_is_refused(
    seed: Cluster, start: Start
) -> None:
    program = start(HANGS)
    options: dict[str, Any] = {"member": "busy", "timeout": TIMEOUT}
    with ThreadPoolExecutor() as pool:
        running = pool.submit(seed.request, "work", b"hang", **options)
        assert read_line(program) == "hanging"

        try:
            with pytest.raises(RefusedError, match="not responding"):
                seed.request("work", **options)
        finally:
            resume(program)

        assert running.result() == b""


def test_member_answers_beside_many_threads_that_compute(
    seed: Cluster, start: Start
) -> None:
    start(COMPUTES)

    for _ in range(20):
        assert "busy" in seed.reachability().acked


def test_interrupted_calls_leave_the_sockets_usable(start: Start) -> None:
    assert read_line(start(IS_INTERRUPTED)) == "last"


def test_lone_sender_needs_no_other_thread_of_the_program(tmp_path: Path) -> None:
    """Beside a thread that computes, each further thread would wait for the GIL."""
    with Cluster(process=True, data=tmp_path, broadcasts=True) as cluster:
        meeting = Barrier(2, timeout=TIMEOUT)

        def block() -> None:
            meeting.wait()
            meeting.wait()

        cluster._call_soon(block)
        meeting.wait()
        ids = {cluster.broadcast(b"x") for _ in range(20)}
        meeting.wait()

    assert len(ids) == 20


@pytest.mark.parametrize("how", ["plain", "fork"])
def test_killed_program_is_detected_and_leaves_no_child(
    seed: Cluster, start: Start, how: str
) -> None:
    program = start(WAITS, how)
    (child,) = member_processes_of(program.pid)

    program.kill()

    wait_for(lambda: not is_member_process(child))
    wait_for(lambda: status_of_busy(seed) is Status.DEAD)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_to_every_process_lets_the_program_clean_up_and_leave(
    seed: Cluster, start: Start, number: int
) -> None:
    changes = seed.changes()
    program = start(WAITS)
    (child,) = member_processes_of(program.pid)

    for other in (signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        os.kill(child, other)
    os.killpg(program.pid, number)

    assert read_line(program) == "yes"
    program.wait(TIMEOUT)
    assert not is_member_process(child)
    endings = (ChangeKind.LEFT, ChangeKind.FAILED)
    assert next(each.kind for each in changes if each.kind in endings) is endings[0]


def test_calls_with_a_timeout_end_although_the_child_is_frozen() -> None:
    others = member_processes_of(os.getpid())
    with Cluster(process=True) as cluster, ThreadPoolExecutor(6) as pool:
        cluster.answer("echo", lambda query: query.payload)
        store = cluster.kv()
        (child,) = member_processes_of(os.getpid()) - others
        calls: list[Callable[..., object]] = [cluster.joined, cluster.kv, store.flush]
        calls += [partial(cluster.request, "echo"), partial(cluster.query, "echo")]
        os.kill(child, signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, child, os.WSTOPPED)
            unlimited = pool.submit(cluster.joined, None)
            for limited in [pool.submit(call, timeout=0.1) for call in calls]:
                assert isinstance(limited.exception(TIMEOUT), WaitTimeoutError)
        finally:
            os.kill(child, signal.SIGCONT)

        unlimited.result(TIMEOUT)
        assert cluster.request("echo", b"back", timeout=TIMEOUT) == b"back"


def test_only_a_child_that_is_frozen_while_its_program_runs_is_killed(
    tmp_path: Path,
) -> None:
    """The cases run at the same time, because each takes ten seconds."""

    def start_alone(source: str) -> Process:
        source = f"{PRELUDE}\ncluster = Cluster(process=True, grace=1)\n{source}"
        return stack.enter_context(run_program(source, "127.0.0.1:1"))

    def freeze_child(program: Process, then: str) -> int:
        wait_for(lambda: member_processes_of(program.pid))
        (child,) = member_processes_of(program.pid)
        os.kill(child, signal.SIGSTOP)
        print(then, file=program.stdin, flush=True)
        return child

    # Only the child imports this module, which waits like a disk that hangs.
    os.mkfifo(tmp_path / "disk")
    (tmp_path / "msgpack.py").write_text(f"open({str(tmp_path / 'disk')!r})")
    slow_start = f"sys.path.insert(0, {str(tmp_path)!r})\n{STARTS}"
    with ExitStack() as stack:
        programs = [*map(start_alone, [slow_start] * 2 + [ENDS] * 5)]
        assert {read_line(program) for program in programs} == {"ready"}
        loading, starting, hung, paused, leaving, aborting, terminated = programs
        print("hang() or cluster.leave()", file=hung.stdin, flush=True)
        assert read_line(hung) == "hanging"
        os.killpg(paused.pid, signal.SIGSTOP)
        freeze_child(starting, then="")
        freeze_child(leaving, then="cluster.leave()")
        freeze_child(aborting, then="cluster.abort()")
        frozen_child = freeze_child(terminated, then="os.kill(os.getpid(), 15)")

        for program in (leaving, aborting, starting):
            assert "had not responded for 10 s" in read_line(program)
        assert terminated.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert not is_member_process(frozen_child)

        resume(hung)
        assert read_line(hung) == "None"
        os.killpg(paused.pid, signal.SIGCONT)
        print("cluster.leave()", file=paused.stdin, flush=True)
        assert read_line(paused) == "None"
        assert member_processes_of(loading.pid)


def test_killed_child_fails_every_call_with_the_reason(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    others = member_processes_of(os.getpid())
    cluster = Cluster(process=True, data=tmp_path, broadcasts=True).start()
    store = cluster.kv()
    owned = cluster.ownership(["job"])
    assert next(owned).gained == {"job"}
    (child,) = member_processes_of(os.getpid()) - others
    reason = f"the member's process ({child}) was killed by signal 9"
    release: Queue[None] = Queue()

    def kill(_: object) -> None:
        os.kill(child, signal.SIGKILL)
        release.get(timeout=TIMEOUT)

    cluster.answer("kill", kill)
    with pytest.raises(GossipChatError, match=f"taken effect: {re.escape(reason)}"):
        cluster.request("kill", timeout=TIMEOUT)
    release.put(None)

    assert cluster.gone() == reason
    assert reason in caplog.text
    assert not cluster.owns("job")
    assert [change.lost for change in owned] == [{"job"}]
    calls: list[Callable[[], object]] = [cluster.members, cluster.status, cluster.kv]
    calls += [store.items, partial(cluster.broadcast, b"x")]
    for call in calls:
        with pytest.raises(UsageError, match=re.escape(reason)):
            call()
    cluster.leave()
    Cluster(data=tmp_path, broadcasts=True).start().leave()


def test_copy_of_the_store_follows_renewals_expiry_and_owners(seed: Cluster) -> None:
    with Cluster(seeds=[str(seed.address)], process=True) as cluster:
        store = cluster.kv()
        store.put("renewed", b"same", ttl=0.2)
        store.put("renewed", b"same")
        seed.kv().put("owned", b"", owned=True)
        wait_for(lambda: store.get("owned") == b"")
        store.put("brief", b"")
        changes = store.watch("brief")
        assert next(changes).value == b""
        store.put("brief", b"", ttl=0.3)

        assert next(changes).value is None
        seed.leave()
        wait_for(lambda: store.items() == [("renewed", b"same")])


def test_subscription_before_the_start_gets_what_was_sent_since(tmp_path: Path) -> None:
    with Cluster(data=tmp_path / "a", broadcasts=True) as sender:
        seeds = [str(sender.address)]
        late = Cluster(seeds=seeds, data=tmp_path / "b", broadcasts=True, process=True)
        messages = late.broadcasts()
        sender.broadcast(b"before the child")
        with late:
            late.caught_up(TIMEOUT)
            sender.broadcast(b"after")

            assert next(messages).payload == b"before the child"


def test_arguments_that_messagepack_lacks_cross_to_the_child() -> None:
    class Text(str):
        __slots__ = ()

    with Cluster(process=True) as cluster:
        assert cluster.set_tags({Text("a"): Text("b")})["a"] == "b"
        cluster.joined(10**30)
        cluster.joined(10**400)
        with pytest.raises(UsageError, match="must not be negative"):
            cluster.kv(-(10**400))
        with pytest.raises(RefusedError, match="no member named \udc80"):
            cluster.forget("\udc80")
        cluster.answer("echo", lambda query: query.payload, concurrency=True)
        for size in (0, 20_000, 4 * 2**20):
            assert cluster.request("echo", bytes(size)) == bytes(size)


def test_what_cannot_work_with_a_child_is_refused_with_a_reason(
    seed: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UsageError, match="without process=True"):
        partition(seed, Cluster(process=True)).__enter__()
    with pytest.raises(UsageError, match="program's reactor"):
        TwistedCluster(process=True)
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    with pytest.raises(UsageError, match="uwsgi"):
        Cluster(process=True)
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(UsageError, match="frozen"):
        Cluster(process=True)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_child_imports_what_the_program_has_despite_later_changes_to_its_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_deleted: bool
) -> None:
    for name in ("added/queue", "added/sitecustomize", "added/gossipchat", "cwd/attr"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.py").write_text("import os; os._exit(3)")
    cluster = Cluster(process=True)
    too_long_for_a_variable = [f"/{number:200}" for number in range(700)]
    path = ["", str(tmp_path / "added"), *sys.path, *too_long_for_a_variable]
    monkeypatch.chdir(tmp_path / "cwd")
    if is_deleted:
        shutil.rmtree(tmp_path / "cwd")

    with monkeypatch.context() as patch:
        patch.setattr(sys, "path", path)
        cluster.start()

    cluster.leave()
    assert cluster.gone() is None


def test_start_fails_if_the_interpreter_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    interpreter = tmp_path / "python"
    monkeypatch.setattr(sys, "executable", str(interpreter))
    with pytest.raises(GossipChatError, match="cannot start the member's process"):
        Cluster(process=True).start()

    interpreter.write_text("#!/bin/sh\nexit 3\n")
    interpreter.chmod(0o700)
    with pytest.raises(GossipChatError, match="exited with status 3"):
        Cluster(process=True).start()
