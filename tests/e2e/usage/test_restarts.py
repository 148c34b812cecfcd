"""Tests for what a node leaves behind when it stops, and remembers when it starts."""

import json

import pytest

from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from testbed.lab import Lab, NodeProcess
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
