"""The cluster runs from a copy of the package that has none of the higher layers."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import gossipchat

pytestmark = pytest.mark.processes

CLUSTER_DIRECTORIES = ("base", "cluster", "library")

WORKER = """
import sys
from gossipchat import Cluster

name, seed = sys.argv[1:]
with Cluster(seeds=[seed], name=name, tags={"role": "worker"}) as cluster:
    store = cluster.kv(timeout=60, require=["color"])
    cluster.answer("color", lambda query: store.get("color"))
    print("ready", flush=True)
    sys.stdin.read()
"""

SEED = """
import sys
from importlib.util import find_spec
from subprocess import PIPE, Popen
from gossipchat import Cluster

assert find_spec("gossipchat.chat") is None
WORKER = {"role": "worker"}

def start_worker(name):
    command = [sys.executable, "worker.py", name, str(cluster.address)]
    worker = Popen(command, stdin=PIPE, stdout=PIPE, text=True)
    assert worker.stdout.readline() == "ready\\n"
    wait_for_status(name, "alive")
    return worker

def wait_for_status(name, status):
    for change in changes:
        if change.member.name == name and change.member.status.value == status:
            print(name, status)
            return

with Cluster(name="anna", data="anna") as cluster:
    changes = cluster.changes()
    cluster.kv().put("color", b"green")
    with start_worker("bert"), start_worker("cleo") as cleo:
        replies = cluster.query("color", timeout=60, names=["bert", "cleo"])
        print(*(reply.payload.decode() for reply in replies if reply.payload))
        cleo.kill()
        wait_for_status("cleo", "dead")
        print(cluster.request("color", b"", key="job", tags=WORKER, timeout=60))
        print(cluster.status().name)
        assert "gossipchat_" in cluster.metrics()
"""


def test_members_join_share_a_key_answer_a_query_and_reroute_after_a_crash(
    tmp_path: Path,
) -> None:
    package = Path(gossipchat.__file__).parent
    copy = tmp_path / "gossipchat"
    for name in CLUSTER_DIRECTORIES:
        shutil.copytree(package / name, copy / name)
    for name in ("__init__.py", "VERSION"):
        shutil.copy(package / name, copy)
    (tmp_path / "worker.py").write_text(WORKER, encoding="utf-8")
    (tmp_path / "seed.py").write_text(SEED, encoding="utf-8")

    result = subprocess.run(
        [sys.executable, "seed.py"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=240,
    )

    assert result.returncode == 0, result.stderr
    # A member logs an import that fails while it handles a packet, and carries on.
    assert "ModuleNotFoundError" not in result.stderr
    assert result.stdout.splitlines() == [
        "bert alive",
        "cleo alive",
        "green green",
        "cleo dead",
        "b'green'",
        "anna",
    ]
