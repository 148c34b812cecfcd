"""Test ``gossipchat cluster owner`` on real nodes."""

import shlex
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from gossipchat import Cluster, owner_of
from testbed.lab import Lab, NodeProcess
from testbed.lab.in_process import run_in_process

pytestmark = pytest.mark.processes

KEYS = ["", "-dash", "clé", *(f"job-{number}" for number in range(12))]


def owners(node: NodeProcess, *options: str) -> list[str]:
    """Return the name that the command prints for each of ``KEYS``."""
    command = ("cluster", "owner", "--data", str(node.data_dir), *options, "--")
    results = [run_in_process(*command, key, timeout=30) for key in KEYS]
    assert not any(result.returncode for result in results), results
    return [result.stdout.removesuffix("\n") for result in results]


def test_command_names_the_member_that_the_library_and_a_request_choose(
    lab: Lab,
) -> None:
    worker = ("--tag", "role=w", "--event-handler", "query:echo=cat")
    anna = lab.start("anna", *worker)
    ben = lab.start("ben", "--no-chat", "--seed", anna.address, "--tag", "z=1", *worker)
    with Cluster(name="cleo", seeds=[anna.address], tags={"role": "web"}) as cleo:
        cleo.joined()
        lab.wait_for(lambda: len(anna.members()) == len(ben.members()) == 3)
        lab.wait_for(lambda: len(cleo.members()) == 3)

        for node in (anna, ben):
            assert owners(node) == [cleo.owner(key) for key in KEYS]
            assert owners(node, "--tag", "role=w") == [
                cleo.owner(key, {"role": "w"}) for key in KEYS
            ]
        assert set(owners(anna)) == {"anna", "ben", "cleo"}
        assert set(owners(anna, "--tag", "z=1", "--tag", "role=w")) == {"ben"}

        for key in ("", "job-0", "job-1", "job-2"):
            (reply,) = anna.run_json("request", "echo", "--key", key, "--tag", "role=w")
            assert anna.run_json("cluster", "owner", key, "--tag", "role=w") == [
                {"member": reply["member"]}
            ]

    unmatched = anna.run_in_process("cluster", "owner", "k", "--tag", "role=db")
    assert (unmatched.returncode, unmatched.stdout) == (1, "")
    assert "no live member has the tags {'role': 'db'}" in unmatched.stderr


def test_draining_member_owns_no_keys(lab: Lab) -> None:
    """A running handler keeps the member draining until the test releases it."""
    hold = lab.home / "hold"
    path = shlex.quote(str(hold))
    handler = f"query:hold=touch {path}; while [ -e {path} ]; do sleep 0.05; done"
    options = ("--no-chat", "--grace", "60", "--event-handler", handler)
    anna = lab.start("anna", "--no-chat")
    ben = lab.start("ben", "--seed", anna.address, "--tag", "role=w", *options)
    lab.wait_for_all_alive([anna, ben])
    assert owners(anna) == [owner_of(key, ["anna", "ben"]) for key in KEYS]

    with (
        Cluster(name="cleo", seeds=[anna.address]) as cleo,
        ThreadPoolExecutor() as pool,
    ):
        cleo.joined()
        lab.wait_for(lambda: len(anna.members()) == len(cleo.members()) == 3)
        reply = pool.submit(cleo.request, "hold", member="ben", timeout=60)
        lab.wait_for(hold.exists)

        ben.signal(signal.SIGTERM)

        expected = [owner_of(key, ["anna", "cleo"]) for key in KEYS]
        lab.wait_for(lambda: owners(anna) == expected)
        lab.wait_for(lambda: [cleo.owner(key) for key in KEYS] == expected)
        tagged = anna.run_in_process("cluster", "owner", "k", "--tag", "role=w")
        assert tagged.returncode == 1 and "draining" in tagged.stderr
        assert not reply.done()
        hold.unlink()
        assert reply.result() == b""


def test_node_that_has_not_joined_says_that_the_owner_is_not_known(lab: Lab) -> None:
    seed = lab.start("seed", "--no-chat")
    seed.leave()
    anna = lab.start("anna", "--no-chat", "--seed", seed.address)

    result = anna.run_in_process("cluster", "owner", "k")

    assert (result.returncode, result.stdout) == (1, "")
    assert "the owner is not known, because this node has not joined" in result.stderr
