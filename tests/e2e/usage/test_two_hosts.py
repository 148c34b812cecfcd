"""Members that listen only on loopback, in a cluster that spans hosts."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from testbed.lab import NodeProcess
from testbed.lab.lab_process import Program
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.serf import SerfAgent, random_key
from testbed.lab.versions import export_revision, use_version
from tests.e2e.usage.hosts import start_seeded_daemon

pytestmark = pytest.mark.processes

PROGRAM = Path(__file__).with_name("loopback_worker.py")

LOCAL_SEED = "127.0.0.1:7946"

OLD_REVISION = os.environ.get("GOSSIPCHAT_UPGRADE_FROM")
"""A git revision for the daemons to run, as in ``tests.compat``."""

BYSTANDER = """
import select, socket

with socket.create_server(("127.0.0.1", 7952)) as tcp:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(tcp.getsockname())
        print("listening", flush=True)
        print(select.select([tcp, udp], [], []))
"""


class Worker:
    """A library member on the host of a daemon. Calling it evaluates an expression."""

    def __init__(self, lab: NamespaceLab, host: str, name: str, **options: Any) -> None:
        self.lab = lab
        self.name = name
        self._log = lab.home / f"{name}.log"
        arguments = json.dumps({"name": name, "seeds": [LOCAL_SEED], **options})
        on_host = ("ip", "netns", "exec", lab.namespace_of(host))
        command = (*on_host, sys.executable, str(PROGRAM), arguments)
        with self._log.open("ab") as log:
            self.process = lab.spawn(*command, output=log, stdin=subprocess.PIPE)
        self("cluster.name")

    def __call__(self, expression: str) -> Any:
        count = len(self._results())
        assert self.process.stdin is not None
        os.write(self.process.stdin.fileno(), f"{expression}\n".encode())
        return json.loads(self.lab.wait_for(lambda: self._results()[count:])[0])

    def _results(self) -> list[str]:
        lines = self._log.read_text().splitlines()
        return [each[7:] for each in lines if each.startswith("result ")]

    def wait_for(self, expression: str) -> None:
        self.lab.wait_for(lambda: self(expression) is True, expression)

    def reaches(self, other: "Worker") -> bool:
        reply = self(f"cluster.request('who', member={other.name!r}).decode()")
        assert reply == other.name
        return True

    def stop(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.close()
        self.lab.wait_for(lambda: self.process.poll() is not None)


def start_daemon(lab: NamespaceLab, name: str, *options: str) -> NodeProcess:
    if OLD_REVISION and not options:
        use_version(lab, name, export_revision(OLD_REVISION, lab.home / f"old-{name}"))
    return start_seeded_daemon(lab, name, *options)


def check_cooperation(*workers: Worker) -> None:
    """Check that every worker can use each of the others, and that all are healthy."""
    names = sorted(worker.name for worker in workers)
    alive = "sorted(m.name for m in cluster.members() if m.tags.get('role'))"
    for worker in workers:
        worker.wait_for(f"{alive} == {names}")
    for worker in workers:
        assert all(map(worker.reaches, workers))
        worker("cluster.event(cluster.name)")
        worker("cluster.kv().put(f'from/{cluster.name}', b'')")
    replies = f"cluster.query('who', names={names}, timeout=30)"
    for worker in workers:
        assert worker(f"sorted(r.sender for r in {replies} if not r.ack)") == names
        worker.wait_for(f"sorted(set(events)) == {names}")
        worker.wait_for(f"len(cluster.kv().items('from/')) == {len(names)}")
        worker.wait_for("cluster.status().healthy")
    for worker in workers:
        assert not [each for each in worker("changes") if "dead" in each]


def test_workers_start_using_relays_when_another_host_joins(
    wired: NamespaceLab,
) -> None:
    """On the second host, other programs have the addresses of the first workers."""
    bystander = Program(wired, "two", (sys.executable, "-c", BYSTANDER))
    bystander.launch()
    start_daemon(wired, "one")
    anna = Worker(wired, "one", "anna", listen="127.0.0.1:7951")
    bert = Worker(wired, "one", "bert", listen="127.0.0.1:7952")
    assert anna.reaches(bert)
    assert anna("[cluster.status().relayed, str(cluster.address)]") == [
        False,
        "127.0.0.1:7951",
    ]

    wired.wait_for(bystander.output)
    seeds = [f"{wired.host_of('one')}:7946"]
    cleo = Worker(wired, "two", "cleo", listen="127.0.0.1:7951", seeds=seeds)

    assert cleo.reaches(bert)
    check_cooperation(anna, bert, cleo)
    # Every shard of the last worker has been handed over, together with its state.
    cleo.wait_for("held != {} and min(held.values()) > 0")
    # The daemon is the only relay, so the workers beside it must not need one.
    wired.nodes[0].kill()
    assert anna.reaches(bert)
    assert bert.reaches(anna)
    assert bystander.output() == "listening\n"


@pytest.mark.parametrize(
    "variant",
    [
        "defaults",
        pytest.param("key", marks=pytest.mark.soak),
        pytest.param("process", marks=pytest.mark.soak),
        pytest.param("daemon on loopback", marks=pytest.mark.soak),
    ],
)
def test_workers_that_join_through_their_local_daemons_cooperate(
    wired: NamespaceLab, variant: str
) -> None:
    options: dict[str, Any] = {"process": variant == "process"}
    if variant == "key":
        options["keyring"] = [random_key()]
        wired.install_key(*options["keyring"], "one", "two")
    start_daemon(wired, "one")
    listen = ["--listen", LOCAL_SEED] if variant == "daemon on loopback" else []
    start_daemon(wired, "two", *listen)

    anna = Worker(wired, "one", "anna", **options)
    bert = Worker(wired, "two", "bert", **options)

    if OLD_REVISION:
        # Before 1.2.0, a daemon takes seconds to accept a worker's move to relays.
        anna.wait_for("cluster.request('who', member='bert') == b'bert'")
    assert bert.reaches(anna)
    check_cooperation(anna, bert)
    bert.wait_for("held != {} and min(held.values()) > 0")


@pytest.mark.soak
def test_workers_outlast_their_daemons_and_warn_while_all_are_down(
    wired: NamespaceLab,
) -> None:
    one = start_daemon(wired, "one")
    anna = Worker(wired, "one", "anna", data="anna", broadcasts=True)
    two = start_daemon(wired, "two")
    bert = Worker(wired, "two", "bert", data="bert", broadcasts=True)
    check_cooperation(anna, bert)

    one.kill()
    assert anna.reaches(bert)
    assert bert.reaches(anna)
    anna("cluster.broadcast(b'', topic='first')")
    bert.wait_for("broadcasts == ['first']")

    two.stop()
    anna.wait_for("'listen=\"0.0.0.0:0\"' in str(cluster.status().warnings)")
    assert anna("cluster.status().healthy") is False

    one.start()
    two.start()
    anna.stop()
    anna = Worker(wired, "one", "anna", data="anna", broadcasts=True)
    anna("cluster.broadcast(b'', topic='second')")
    bert.wait_for("broadcasts == ['first', 'second']")
    for worker in (anna, bert):
        worker.wait_for("cluster.status().healthy")
    assert bert.reaches(anna)


@pytest.mark.soak
def test_worker_whose_only_seed_is_a_remote_serf_agent_says_what_to_pass(
    wired: NamespaceLab,
) -> None:
    agent = SerfAgent(wired, "agent", address=f"{wired.host_of('agent')}:7946")
    agent.start()
    source = (
        f"import gossipchat as g; g.Cluster(seeds=[{agent.address!r}]).start().gone()"
    )
    worker = Program(wired, "one", (sys.executable, "-c", source))

    worker.launch()

    wired.wait_for(lambda: worker.log_lines("cannot relay .* listen on an address"))


def test_daemon_that_stops_lets_the_requests_that_it_relays_finish(
    wired: NamespaceLab,
) -> None:
    relay = start_daemon(wired, "one", "--grace", "60")
    seeds = [f"{wired.host_of('one')}:7946"]
    anna = Worker(wired, "two", "anna", seeds=seeds)
    bert = Worker(wired, "three", "bert", seeds=seeds)
    anna.wait_for("len(cluster.members()) == 3")
    anna(
        "calls.append(pool.submit(cluster.request, 'slow', member='bert', timeout=90))"
    )
    bert.wait_for("started.is_set()")

    relay.signal(signal.SIGTERM)
    # Unlike one that exits at once, a relay that waits keeps answering requests for
    # its status, and keeps forwarding the keepalives of the request.
    wired.wait_for(lambda: relay.status()["is_leaving"])
    forwarded = relay.counter("transfers.forwarded")
    wired.wait_for(lambda: relay.counter("transfers.forwarded") >= forwarded + 4)
    bert("may_finish.set()")

    assert anna("calls[0].result().decode()") == "done"
    relay.wait_for_exit()


def test_worker_that_may_not_use_relays_is_unhealthy_and_says_what_to_pass(
    wired: NamespaceLab,
) -> None:
    start_daemon(wired, "one")
    anna = Worker(wired, "one", "anna", reachable="yes")
    anna.wait_for("cluster.status().healthy")

    start_daemon(wired, "two")

    anna.wait_for("'listen=\"0.0.0.0:0\"' in str(cluster.status().warnings)")
    assert anna("cluster.status().healthy") is False
