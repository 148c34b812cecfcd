"""Tests for clusters in which some nodes run with ``--no-chat``."""

from os import urandom

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import found_team, invite

pytestmark = [pytest.mark.processes, pytest.mark.cold_start]

MESSAGE_COUNT = 1000
MESSAGE_BYTES = 8000
REQUESTS_IN_FLIGHT = 100


def start_mixed_cluster(lab: Lab) -> tuple[list[NodeProcess], list[NodeProcess]]:
    """Start a cluster of three nodes with chat and three without."""
    first = lab.start("anna", *lab.no_rate_limit())
    seed = ("--seed", first.address)
    chat_nodes = [first, *(lab.start(name, *seed) for name in ("ben", "cleo"))]
    no_chat_nodes = [
        lab.start(name, *seed, "--no-chat") for name in ("web-1", "web-2", "db")
    ]
    lab.wait_for(
        lambda: all(
            len(node.names("alive")) == 6 for node in chat_nodes + no_chat_nodes
        ),
        "every node sees six live members",
    )
    return chat_nodes, no_chat_nodes


def test_node_without_chat_rejects_say_and_stores_no_messages(lab: Lab) -> None:
    """The node's data directory stays small while the chat nodes replicate 8 MB."""
    chat_nodes, no_chat_nodes = start_mixed_cluster(lab)
    result = no_chat_nodes[0].run_in_process("say", "lobby", "hello")
    assert result.returncode == 1
    assert "--no-chat" in result.stderr

    text = urandom(MESSAGE_BYTES // 2).hex()
    with chat_nodes[0].connect() as client:
        for _ in range(MESSAGE_COUNT // REQUESTS_IN_FLIGHT):
            requests = [
                client.send("say", room="lobby", text=text)
                for _ in range(REQUESTS_IN_FLIGHT)
            ]
            client.wait_for_responses(requests)
    lab.wait_for(
        lambda: all(node.entries() > MESSAGE_COUNT for node in chat_nodes),
        "the chat nodes have every message",
        120,
    )
    for node in no_chat_nodes:
        files = {path.name: path.stat().st_size for path in node.data_dir.iterdir()}
        saved = {"homes.json", "identity.json", "members.json", "outages.json"}
        assert set(files) == {"lock", "api.sock", *saved}
        assert sum(files.values()) < 10_000


def test_every_node_detects_the_crash_of_a_node_with_or_without_chat(
    lab: Lab,
) -> None:
    chat_nodes, no_chat_nodes = start_mixed_cluster(lab)
    for victim in (chat_nodes.pop(), no_chat_nodes.pop()):
        followers = [node.follow("members") for node in chat_nodes + no_chat_nodes]
        lab.wait_for_each(
            followers,
            lambda follower: len(follower.rows) >= 6,
            "the member lists are printed",
        )
        victim.kill()
        lab.wait_for_each(
            followers,
            lambda follower: any(
                (row["name"], row["status"]) == (victim.name, "dead")  # noqa: B023
                for row in follower.rows
            ),
            f"every node reports {victim.name} as dead",
        )


def test_device_without_chat_admits_people_and_reports_canceled_invites(
    lab: Lab,
) -> None:
    server = found_team(lab, "server", "--no-chat")
    anna = invite(server, "anna")
    server.request("invite")
    assert len(server.stream("invites")) == 1

    assert server.stop() == 0
    server.start()

    assert server.stream("invites") == []
    assert server.log_lines("open invites have been canceled")
    lab.wait_for_all_alive([server, anna])


def test_restarted_nodes_agree_that_a_member_left_and_do_not_warn(lab: Lab) -> None:
    anna, bert, cleo = lab.cluster("anna", "bert", "cleo", options=["--no-chat"])
    for node in (cleo, bert):
        node.leave()
        anna.wait_for_status(node.name, "left")
    anna.leave()

    anna.restart()
    cleo.restart()

    cleo.wait_for_status("bert", "left")
    assert f"cannot join through {bert.address}" not in anna.output()
