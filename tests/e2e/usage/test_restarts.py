"""Tests for what a node leaves behind when it stops, and remembers when it starts."""

import json
from pathlib import Path

import pytest

from gossipchat.api import schema
from gossipchat.apps.tui.background_node import BackgroundNode
from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from testbed.lab import NO_FRONTENDS, Lab, NodeProcess
from testbed.lab.serf import random_key

pytestmark = pytest.mark.processes


def run_once_with_key(lab: Lab) -> NodeProcess:
    """Start and stop a node whose keyring is outside its data directory."""
    keyring = lab.home / "keyring.json"
    keyring.write_text(json.dumps([random_key()]))
    node = lab.start("anna", f"--keyring={keyring}")
    node.leave()
    node.options = node.options[:-1]
    return node


def assert_refused(lab: Lab, data_dir: Path, command: str, *options: str) -> None:
    result = lab.run("gossipchat", command, f"--data={data_dir}", *options)
    assert result.returncode == 1
    assert "this node had a key" in result.stderr
    assert str(data_dir / "keyring.json") in result.stderr


def test_node_that_had_a_key_leaves_loopback_without_it_only_if_it_is_told_to(
    lab: Lab,
) -> None:
    node = run_once_with_key(lab)
    assert_refused(lab, node.data_dir, "node", "--seed=192.0.2.1")

    # A run on loopback is harmless, and must not make the node forget.
    node.start()
    node.leave()
    (node.data_dir / "listen.json").write_text('{"host": "0.0.0.0", "port": 7946}')
    assert_refused(lab, node.data_dir, "node")

    node.options += ("--open",)
    node.start()
    node.leave()
    assert not (node.data_dir / "had-key").exists()


def test_node_that_had_a_key_waits_for_a_team_on_loopback(lab: Lab) -> None:
    data_dir = run_once_with_key(lab).data_dir
    (data_dir / "listen.json").write_text('{"host": "0.0.0.0", "port": 7946}')

    node = BackgroundNode(data_dir, NO_FRONTENDS, awaits_team=True)
    try:
        with node.wait_until_ready() as client:
            address = client.request(schema.InfoRequest()).agent["address"]
    finally:
        node.stop()

    assert str(address).startswith("127.0.0.1:")


def test_restored_node_remembers_that_it_had_a_key(lab: Lab) -> None:
    node = run_once_with_key(lab)
    archive = str(lab.home / "backup.zip")
    restored = lab.home / "restored"

    assert node.run_in_process("backup", archive).returncode == 0
    assert lab.run_client("restore", archive, f"--data={restored}").returncode == 0

    assert_refused(lab, restored, "node", "--seed=192.0.2.1")


def test_stop_command_returns_once_the_node_has_released_its_directory(
    lab: Lab,
) -> None:
    node = lab.start("anna")

    assert node.run_in_process("stop").returncode == 0

    final_output = node.output()
    assert not is_locked(node.data_dir / DATA_DIR_LOCK)
    assert node.wait_for_exit() == 0
    assert node.output() == final_output


def test_server_refuses_the_directory_of_a_node_that_had_a_key(lab: Lab) -> None:
    data_dir = run_once_with_key(lab).data_dir

    result = lab.run("gossipchat", "server", "run", f"--data={data_dir}")

    assert result.returncode == 1
    assert "belongs to a shared-key cluster" in result.stderr
    assert (data_dir / "had-key").exists()
