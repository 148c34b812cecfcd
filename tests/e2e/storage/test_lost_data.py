"""A node says so whenever it can know that it has lost data, and not otherwise."""

import os
import socket
from collections.abc import Callable
from itertools import product
from pathlib import Path

import pytest

from testbed.lab import Lab, NodeProcess

pytestmark = pytest.mark.processes

DATABASES = [
    pytest.param("gossipchat.db", (), id="messages"),
    pytest.param("kv.db", (), id="store"),
    pytest.param("kv.db", ("--no-chat",), id="store without chat"),
]


def write_something(node: NodeProcess) -> None:
    for number in range(5):
        assert node.run_in_process("kv", "put", f"key{number}", "on").returncode == 0
        if "--no-chat" not in node.options:
            node.say(f"message {number}")


def losses(node: NodeProcess) -> list[str]:
    warnings = node.status()["warnings"]
    return [each["text"] for each in warnings if each["code"] == "data_damaged"]


def assert_reported_once(node: NodeProcess, path: Path, what: str) -> None:
    node.restart()
    (text,) = node.lab.wait_for(lambda: losses(node))
    assert f"{path} {what}" in text
    node.lab.wait_for(lambda: f"{path} {what}" in node.output())
    assert node.stop() == 0
    node.restart()
    assert losses(node) == []


def delete_all_files(database: Path) -> None:
    for path in database.parent.glob(f"{database.name}*"):
        path.unlink()


def empty(path: Path) -> None:
    os.truncate(path, 0)


def cut_in_half(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


def flip_a_byte(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) * 3 // 4] ^= 0xFF
    path.write_bytes(content)


@pytest.mark.promise("disks")
@pytest.mark.parametrize(("name", "options"), DATABASES)
def test_missing_or_empty_database_is_reported(
    lab: Lab, name: str, options: tuple[str, ...]
) -> None:
    node = lab.start("anna", *options)
    for lose in (Path.unlink, empty, delete_all_files):
        write_something(node)
        assert node.stop() == 0
        lose(node.data_dir / name)

        assert_reported_once(node, node.data_dir / name, "was missing or empty")


@pytest.mark.promise("disks")
@pytest.mark.parametrize(
    ("name", "damage"),
    [
        *product(["gossipchat.db", "kv.db"], [Path.unlink, cut_in_half, flip_a_byte]),
        # A power cut can leave the other log empty without any loss.
        ("kv.db", empty),
    ],
)
def test_log_that_is_damaged_after_a_crash_is_reported(
    lab: Lab, name: str, damage: Callable[[Path], None]
) -> None:
    node = lab.start("anna")
    write_something(node)
    assert node.stop() == 0
    node.restart()
    write_something(node)
    node.kill()

    damage(node.data_dir / f"{name}-wal")

    assert_reported_once(node, node.data_dir / name, "has lost its latest changes")


@pytest.mark.parametrize("name", ["gossipchat.db", "kv.db"])
def test_start_that_fails_does_not_hide_a_loss(lab: Lab, name: str) -> None:
    node = lab.start("anna")
    write_something(node)
    assert node.stop() == 0
    (node.data_dir / name).unlink()

    with socket.create_server(("127.0.0.1", 0)) as taken:
        metrics = f"--metrics=tcp:{taken.getsockname()[1]}"
        assert lab.run(*node.command(), metrics).returncode == 1

    assert_reported_once(node, node.data_dir / name, "was missing or empty")


def test_crashes_restores_and_turning_chat_on_are_not_reported_as_losses(
    lab: Lab,
) -> None:
    node = lab.start("anna", "--no-chat")
    write_something(node)
    assert node.stop() == 0
    node.options = node.options[:-1]

    for stop in (node.kill, node.kill, node.stop):
        node.restart()
        assert losses(node) == []
        write_something(node)
        archive = str(lab.home / f"{len(node.texts())}.zip")
        assert node.run_in_process("backup", archive).returncode == 0
        stop()

    node.data_dir = lab.home / "restored"
    assert node.run_in_process("restore", archive).returncode == 0
    node.restart()
    assert losses(node) == []


@pytest.mark.parametrize("has_chat_at_first", [True, False])
def test_lost_store_is_reported_once_although_chat_is_turned_on_or_off(
    lab: Lab, has_chat_at_first: bool
) -> None:
    node = lab.start("anna", "--no-chat")
    assert node.stop() == 0
    modes = [node.options[:-1], node.options]
    first, second = modes if has_chat_at_first else reversed(modes)
    node.options = first
    node.restart()
    write_something(node)
    assert node.stop() == 0
    (node.data_dir / "kv.db").unlink()

    node.options = second
    assert_reported_once(node, node.data_dir / "kv.db", "was missing or empty")

    assert node.stop() == 0
    node.options = first
    node.restart()
    assert losses(node) == []


def test_both_databases_are_reported_if_they_are_lost_together(lab: Lab) -> None:
    node = lab.start("anna")
    write_something(node)
    assert node.stop() == 0
    paths = [node.data_dir / name for name in ("gossipchat.db", "kv.db")]
    for path in paths:
        path.unlink()

    node.restart()

    for path in paths:
        assert f"{path} was missing or empty" in " ".join(losses(node))
