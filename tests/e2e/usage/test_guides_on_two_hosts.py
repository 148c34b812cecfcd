"""Run the Python programs of the docs on two hosts that have the README's daemon."""

import json
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from testbed.lab.lab_process import Program
from testbed.lab.namespaces import NamespaceLab
from tests.e2e.usage.examples import EXAMPLES
from tests.e2e.usage.hosts import start_seeded_daemon

pytestmark = pytest.mark.processes

HOSTS = ("one", "two")

SEED = "127.0.0.1:7946"

ROOT = Path(__file__).parents[3]

BLOCKS = [
    block
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/how-to/*.md")))
    for block in re.findall(r"```python\n(.*?)```", page.read_text("utf-8"), re.DOTALL)
]

HTTP_CLIENT = """
import sys
from contextlib import suppress
from http.client import HTTPConnection

with suppress(ConnectionRefusedError):
    connection = HTTPConnection("127.0.0.1", 8000)
    connection.request(*sys.argv[1:])
    print(connection.getresponse().read().decode())
"""


def block_with(text: str) -> str:
    (block,) = (each for each in BLOCKS if text in each)
    return str(block)


class TwoHosts:
    """Two hosts, each with a daemon and a copy of the examples."""

    def __init__(self, lab: NamespaceLab) -> None:
        self.lab = lab
        self.daemons = [start_seeded_daemon(lab, host) for host in HOSTS]
        self.programs: list[Program] = []
        for host in HOSTS:
            shutil.copytree(EXAMPLES, lab.home / f"{host}-files")

    def start(self, host: str, *command: str) -> Program:
        """Start a command in a host's directory."""
        variables = (
            f"SEEDS={SEED},127.0.0.1:7947",
            "ENDPOINT=tcp:8000",
            "PYTHONPATH=.",
        )
        directory = f"--chdir={host}-files"
        program = Program(self.lab, host, ("env", directory, *variables, *command))
        program.log = self.lab.home / f"{host}-{len(self.programs)}.log"
        program.launch()
        self.programs.append(program)
        return program

    def python(self, host: str, *arguments: str) -> Program:
        return self.start(host, sys.executable, "-u", *arguments)

    def run(self, host: str, *arguments: str) -> str:
        """Run Python until it has succeeded, and return its output."""
        program = self.python(host, *arguments)
        assert program.wait_for_exit() == 0, program.output()
        return program.output()

    def expect(self, program: Program, pattern: str) -> None:
        self.lab.wait_for(lambda: program.log_lines(pattern), f"{pattern} is printed")

    def wait_for_members(self, count: int) -> None:
        """Wait until both daemons list so many live members besides themselves."""
        self.lab.wait_for_each(
            self.daemons, lambda node: len(node.names("alive")) == count + len(HOSTS)
        )

    def fetch(self, host: str, method: str, path: str) -> str:
        """Return the response of a host's web server, once that is listening."""
        arguments = ("-c", HTTP_CLIENT, method, path)
        return self.lab.wait_for(lambda: self.run(host, *arguments))

    def close(self) -> None:
        for program in self.programs:
            if program.process.poll() is None:
                program.stop()


@pytest.fixture
def hosts(wired: NamespaceLab) -> Iterator[TwoHosts]:
    hosts = TwoHosts(wired)
    yield hosts
    hosts.close()


def test_sharded_cache_serves_a_caller_on_another_host(hosts: TwoHosts) -> None:
    hosts.python("one", "-c", block_with('cluster.answer("put", put)'))
    hosts.wait_for_members(1)

    assert hosts.run("two", "-c", block_with("def shard_of")) == "b'Ada'\n"


@pytest.mark.soak
def test_request_to_all_gets_a_reply_from_each_host(hosts: TwoHosts) -> None:
    worker = (
        "from gossipchat import Cluster\n"
        f"cluster = Cluster(seeds=[{SEED!r}], tags={{'role': 'web'}})\n"
        "cluster.answer('uptime', lambda request: b'up')\n"
        "cluster.start().gone()"
    )
    for host in HOSTS:
        hosts.python(host, "-c", worker)
    hosts.wait_for_members(2)

    assert hosts.run("two", "-c", block_with(".request_all(")).count(" up\n") == 2


@pytest.mark.soak
def test_readme_program_runs_on_either_host(hosts: TwoHosts) -> None:
    for host in HOSTS:
        assert hosts.run(host, "-c", block_with('"shout"')) == "b'HI'\n"
        hosts.wait_for_members(0)


@pytest.mark.soak
@pytest.mark.parametrize("text", ["print(cluster.status()", "await cluster.status()"])
def test_programs_that_print_changes_are_healthy_and_see_each_other(
    hosts: TwoHosts, text: str
) -> None:
    programs = []
    for host in HOSTS:
        programs.append(hosts.python(host, "-c", block_with(text)))
        hosts.expect(programs[-1], "^True$")

    hosts.expect(programs[0], " joined$")


@pytest.mark.soak
def test_workers_share_jobs_and_hand_over_their_offsets(hosts: TwoHosts) -> None:
    first = hosts.python("one", "-c", block_with("offsets.pop"))
    hosts.wait_for_members(1)
    assert hosts.run("two", "-c", block_with('("mail", "backup")')).startswith("[")
    second = hosts.python("two", "-c", block_with("offsets.pop"))
    hosts.wait_for_members(2)

    first.stop()
    second.stop()

    listing = hosts.lab.run_client("kv", "list", f"--data={hosts.daemons[0].data_dir}")
    assert listing.stdout.count("offsets/") == 64


@pytest.mark.soak
def test_twisted_application_joins_and_leaves(hosts: TwoHosts) -> None:
    (hosts.lab.home / "two-files/shop.tac").write_text(
        block_with('Application("shop")')
    )
    shop = hosts.start("two", "twistd", "-ny", "shop.tac")
    hosts.daemons[0].wait_for_status("shop-1", "alive")

    shop.stop()

    hosts.daemons[0].wait_for_status("shop-1", "left")


@pytest.mark.soak
def test_events_and_queries_cross_hosts(hosts: TwoHosts) -> None:
    source = block_with('cluster.query("load"')
    first = hosts.python("one", "-c", f"{source}    cluster.gone()")
    hosts.expect(first, "0.7")

    assert "[b'0.7', b'0.7']" in hosts.run("two", "-c", source)
    hosts.lab.wait_for(lambda: len(first.log_lines("^deploy")) == 2)


@pytest.mark.soak
def test_flags_and_services_cross_hosts(hosts: TwoHosts) -> None:
    hosts.run("one", "-c", block_with('store.put("flags/checkout"'))
    assert "True" in hosts.run("two", "-c", block_with("print(is_enabled("))

    providers = [hosts.python(host, "-c", block_with("services/web")) for host in HOSTS]
    for provider in providers:
        hosts.expect(provider, "services/web/.*services/web/")


@pytest.mark.soak
def test_presence_and_registry_cross_hosts(hosts: TwoHosts) -> None:
    anna = hosts.python("one", "presence.py", "anna", SEED)
    ben = hosts.python("two", "presence.py", "ben", SEED)
    hosts.expect(anna, "ben is online")
    hosts.expect(ben, "anna is online")
    ben.kill()
    hosts.expect(anna, "ben is offline")

    hosts.python("one", "registry.py", "--seed", SEED, "--offer", "web=10.0.0.1:80")
    watcher = hosts.python("two", "registry.py", "--seed", SEED, "--watch", "web")
    hosts.expect(watcher, r"^\+ web .* 10.0.0.1:80")


@pytest.mark.soak
def test_workers_with_the_same_port_split_the_jobs(hosts: TwoHosts) -> None:
    """The third worker's only seed is a neighbor that uses relays."""
    workers = [
        hosts.python(host, "workers.py", f"at-{host}", "127.0.0.1:7951", SEED)
        for host in HOSTS
    ]
    hosts.wait_for_members(2)
    workers.append(
        hosts.python("two", "workers.py", "third", "127.0.0.1:7952", "127.0.0.1:7951")
    )

    def is_split() -> bool:
        lines = [worker.log_lines("job-")[-1:] for worker in workers]
        jobs = [job for last in lines for line in last for job in line.split()]
        return all(lines) and len(jobs) == len(set(jobs)) == 100

    hosts.lab.wait_for(is_split)


@pytest.mark.soak
def test_scheduler_runs_each_job_on_some_host(hosts: TwoHosts) -> None:
    source = f"""
from gossipchat import Cluster, leave_on_sigterm
from scheduler import WORKER, schedule

leave_on_sigterm()
with Cluster(seeds=[{SEED!r}], tags=WORKER) as cluster:
    schedule(cluster, {{f"job-{{n}}": print for n in range(30)}}, period=1)
"""
    for program in [hosts.python(host, "-c", source) for host in HOSTS]:
        hosts.expect(program, r"^\d+$")


@pytest.mark.soak
def test_broadcasts_cross_hosts(hosts: TwoHosts) -> None:
    record = ("audit_log.py", "record", "a", "127.0.0.1:7951", SEED)
    recorders = [hosts.python(host, *record) for host in HOSTS]
    hosts.wait_for_members(2)
    send = f"{sys.executable} audit_log.py send sender 127.0.0.1:7953 {SEED}"
    assert hosts.start("two", "sh", "-c", f"seq 1 3 | {send}").wait_for_exit() == 0
    for recorder in recorders:
        hosts.expect(recorder, "^3$")

    listener = f"""
from pathlib import Path
from worker_slots import start_in_free_slot

ports = range(7951, 7953)
cluster = start_in_free_slot(Path("slots"), "127.0.0.1", ports, seeds=[{SEED!r}])
for message in cluster.broadcasts(since=0):
    print(message.payload)
"""
    slot = hosts.python("one", "-c", listener)
    hosts.run("two", "-c", block_with("def invalidate").replace(":7951", ":7946"))
    hosts.expect(slot, "user/42")


@pytest.mark.soak
@pytest.mark.parametrize(
    "command",
    [
        "uvicorn asgi_app:app",
        "gunicorn django_app:application",
        "gunicorn -c gunicorn_hooks.py flask_app:app",
    ],
)
def test_web_workers_agree_on_the_owners(hosts: TwoHosts, command: str) -> None:
    for host in HOSTS:
        hosts.start(host, *command.split())

    def is_split() -> bool:
        reports: list[Any] = [
            json.loads(hosts.fetch(host, "GET", "/jobs")) for host in HOSTS
        ]
        jobs = [job for report in reports for job in report["jobs"]]
        is_agreed = reports[0]["owners"] == reports[1]["owners"]
        return is_agreed and len(jobs) == len(set(jobs)) == 100

    hosts.lab.wait_for(is_split)


@pytest.mark.soak
@pytest.mark.parametrize(
    "command",
    [
        "uvicorn flags_asgi:app",
        "gunicorn -c flags_hooks.py flags_wsgi:app",
        "twistd --pidfile= -ny flags_twisted.py",
    ],
)
def test_web_worker_loads_flags_from_another_host(
    hosts: TwoHosts, command: str
) -> None:
    hosts.start("two", *command.split())
    hosts.run("one", "-c", block_with('store.put("flags/checkout"'))

    assert json.loads(hosts.fetch("two", "GET", "/"))["checkout"] is True


@pytest.mark.soak
def test_prices_are_streamed_to_another_host(hosts: TwoHosts) -> None:
    for host in HOSTS:
        hosts.start(host, "uvicorn", "fastapi_app:app")
    hosts.wait_for_members(2)

    hosts.fetch("one", "PUT", "/prices/tea?cents=5")

    assert '{"prices/tea": 5}' in hosts.fetch("two", "GET", "/prices?limit=1")


@pytest.mark.soak
def test_rate_limiter_counts_the_hits_of_both_hosts(hosts: TwoHosts) -> None:
    for host in HOSTS:
        hosts.start(host, "uvicorn", "rate_limiter:app")
    hosts.wait_for_members(2)

    def counts_together() -> bool:
        replies = [hosts.fetch(host, "POST", "/hits/anna") for host in HOSTS]
        first, second = (json.loads(reply)["hits"] for reply in replies)
        return bool(second == first + 1)  # A new window may begin between the two.

    hosts.lab.wait_for(counts_together)
