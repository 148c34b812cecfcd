"""Test the key-value store on real processes, under network and disk faults."""

import shutil
import signal
import sys
from base64 import b64decode, b64encode
from collections.abc import Sequence

import pytest

from gossipchat.base.errors import StorageError
from testbed.lab import Lab, NodeProcess
from testbed.lab.disks import fill, small_disk
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.nat import NatLab
from testbed.lab.serf import wait_until_converged

pytestmark = pytest.mark.processes

NO_CHAT = "--no-chat"

FLUSH_AND_CRASH = """
import os, signal, sys
from gossipchat import Cluster

data_dir, seed, *others = sys.argv[1:]
store = Cluster(seeds=[seed], data=data_dir).start().kv()
store.put("flag", b"on")
store.flush()
for pid in (*others, os.getpid()):
    os.kill(int(pid), signal.SIGKILL)
"""
"""A program that kills the other members and itself as soon as ``flush`` returns."""


def put(node: NodeProcess, key: str, value: str) -> None:
    node.request("kv_put", key=key, value=b64encode(value.encode()).decode())


def contents(node: NodeProcess) -> dict[str, str]:
    items = node.stream("kv_list")
    return {item["key"]: b64decode(item["value"]).decode() for item in items}


def wait_for_contents(nodes: Sequence[NodeProcess], **expected: str) -> None:
    nodes[0].lab.wait_for(lambda: all(contents(node) == expected for node in nodes))


def test_both_sides_of_a_partition_write_and_delete_and_agree_after_healing(
    wired: NamespaceLab,
) -> None:
    """The partition lasts until each side has declared the other dead."""
    anna, cleo = wired.cluster("anna", "cleo", options=OPEN)
    ben = wired.start("ben", *OPEN, NO_CHAT, seeds=[anna])
    dan = wired.start("dan", *OPEN, NO_CHAT, seeds=[anna])
    nodes = [anna, ben, cleo, dan]
    wired.wait_for_all_alive(nodes)
    for key in ("a", "b", "both"):
        put(anna, key, "old")
    wait_for_contents(nodes, a="old", b="old", both="old")

    wired.partition(["anna", "ben"], ["cleo", "dan"])
    wired.wait_for_each(nodes, lambda node: len(node.names("dead")) == 2)
    put(anna, "left", "new")
    put(ben, "both", "left")
    ben.request("kv_delete", key="a")
    put(dan, "right", "new")
    put(cleo, "both", "right")
    cleo.request("kv_delete", key="b")
    wait_for_contents([anna, ben], b="old", both="left", left="new")
    wait_for_contents([cleo, dan], a="old", both="right", right="new")

    wired.heal()
    merges = [
        {"left": "new", "right": "new", "both": winner} for winner in ("left", "right")
    ]
    wired.wait_for(
        lambda: [contents(node) for node in nodes] in ([each] * 4 for each in merges),
        "all copies agree",
    )


def test_owned_value_returns_after_a_partition_but_not_after_a_kill(
    wired: NamespaceLab,
) -> None:
    nodes = wired.cluster("anna", "ben", "cleo", options=(*OPEN, NO_CHAT))
    anna, ben, cleo = nodes
    anna.run_json("kv", "put", "--owned", "anna", "here")
    cleo.run_json("kv", "put", "--owned", "cleo", "here")
    put(cleo, "flag", "on")
    wait_for_contents(nodes, anna="here", cleo="here", flag="on")

    wired.partition(["anna", "ben"], ["cleo"])
    wait_for_contents([anna, ben], anna="here", flag="on")
    wait_for_contents([cleo], cleo="here", flag="on")
    wired.heal()
    wait_for_contents(nodes, anna="here", cleo="here", flag="on")

    cleo.kill()
    wait_for_contents([anna, ben], anna="here", flag="on")
    cleo.restart()
    wired.wait_for_all_alive(nodes)
    wait_for_contents(nodes, anna="here", flag="on")


def test_flushed_write_survives_killing_every_member_and_deleting_the_writers_files(
    lab: Lab,
) -> None:
    nodes = lab.cluster("anna", "ben", options=[NO_CHAT])
    writers_dir = lab.home / "writer"
    args = (str(writers_dir), nodes[0].address, *(str(node.pid) for node in nodes))

    writer = lab.run(sys.executable, "-c", FLUSH_AND_CRASH, *args)

    assert writer.returncode == -signal.SIGKILL, writer
    shutil.rmtree(writers_dir)
    for node in nodes:
        node.wait_for_exit()
        node.restart()
    wait_for_contents(nodes, flag="on")


@pytest.mark.skipif(not shutil.which("serf"), reason="no serf: see .ci/run")
def test_members_behind_nat_share_the_store_in_a_cluster_with_a_serf_agent(
    internet: NatLab,
) -> None:
    hub = internet.start("hub")
    agent = internet.start_agent("agent", seed=hub)
    wait_until_converged(hub, agent)
    put(hub, "early", "hub")
    anna = internet.start_behind(internet.add_router("annas"), "anna", seed=hub)
    ben = internet.start_behind(internet.add_router("bens"), "ben", NO_CHAT, seed=hub)
    nodes = [hub, anna, ben]

    # A first request waits until the store is loaded, which no agent may hold up.
    assert contents(ben) == {"early": "hub"}
    put(anna, "anna", "at home")
    put(ben, "ben", "at home")
    ben.request("kv_delete", key="early")

    wait_for_contents(nodes, anna="at home", ben="at home")
    assert agent.status_of("hub") == "alive"
    assert agent.warnings_about(hub) == []


@pytest.mark.parametrize("options", [[NO_CHAT], []], ids=["member", "chat"])
def test_node_starts_and_reads_on_a_full_disk(lab: Lab, options: list[str]) -> None:
    """The node crashes the first time, so the value is in SQLite's write-ahead log."""
    with small_disk(lab.home / "anna", "8m"):
        anna = lab.start("anna", *options)
        for number, end in enumerate([anna.kill, anna.stop]):
            put(anna, "flag", str(number))
            end()
            (anna.data_dir / "kv.db-shm").unlink(missing_ok=True)
            filler = fill(anna.data_dir)

            anna.restart()

            wait_for_contents([anna], flag=str(number))
            with pytest.raises(StorageError, match=r"disk .* is full"):
                put(anna, "flag", "refused" * 4000)
            filler.unlink()
        anna.kill()


def test_full_disk_refuses_a_write_keeps_the_old_value_and_recovers(lab: Lab) -> None:
    anna = lab.start("anna", NO_CHAT)
    with small_disk(lab.home / "bert", "8m"):
        bert = lab.start("bert", NO_CHAT, seeds=[anna])
        put(bert, "flag", "old")
        filler = fill(bert.data_dir)

        with pytest.raises(StorageError, match=r"disk .* is full"):
            put(bert, "flag", "refused" * 4000)
        put(anna, "other", "arrives")
        wait_for_contents([anna, bert], flag="old", other="arrives")
        lab.wait_for(lambda: "storage_failing" in bert.warning_codes())

        filler.unlink()
        lab.wait_for(lambda: "storage_failing" not in bert.warning_codes())
        put(bert, "after", "new")
        wait_for_contents([anna, bert], flag="old", other="arrives", after="new")

        # Without Anna, Bert can only get these values from his own disk.
        anna.kill()
        bert.kill()
        bert.restart()
        saved = bert.stream("kv_list", stale=True)
        assert [item["key"] for item in saved] == ["after", "flag", "other"]
        assert b64decode(saved[1]["value"]) == b"old"
        bert.kill()


@pytest.mark.soak
def test_member_that_lacks_a_write_because_tcp_is_blocked_is_unhealthy_until_it_has_it(
    wired: NamespaceLab,
) -> None:
    """Without chat, only the store can raise the warning."""
    anna, bert = wired.cluster("anna", "bert", options=(*OPEN, NO_CHAT))
    put(anna, "flag", "old")
    wait_for_contents([anna, bert], flag="old")

    wired.network.packet_filter.drop_matching(wired.host_of("bert"), "ip protocol tcp")
    put(anna, "flag", "new")

    wired.wait_for(lambda: "not_delivering" in bert.warning_codes(), "bert warns", 120)
    assert not bert.status()["healthy"]
    assert bert.status_of("anna") == "alive"
    assert contents(bert) == {"flag": "old"}

    wired.heal()
    wired.wait_for(lambda: contents(bert) == {"flag": "new"}, "the write arrives", 120)
    wired.wait_for(lambda: bert.status()["healthy"])
