"""Tests for recognizing a stale twistd PID file."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from gossipchat.server.daemon.pid_file import MAX_STALE_BYTES, remove_if_stale


@pytest.mark.parametrize(
    "content", [b"", bytes(5), b"\xff garbage", b"0", b"-1", b"9" * 30, b"1\n"]
)
def test_pid_file_without_a_running_twistd_is_removed(
    tmp_path: Path, content: bytes
) -> None:
    path = tmp_path / "twistd.pid"
    path.write_bytes(content)

    remove_if_stale(path)

    assert not path.exists()


def test_large_file_is_not_mistaken_for_a_pid_file(tmp_path: Path) -> None:
    path = tmp_path / "notes.txt"
    path.write_bytes(os.urandom(MAX_STALE_BYTES + 1))

    remove_if_stale(path)

    assert path.exists()


@pytest.mark.parametrize(("plugin", "is_kept"), [("web", True), ("gossipchat", False)])
def test_pid_file_is_kept_only_if_it_names_another_twistd_application(
    tmp_path: Path, plugin: str, is_kept: bool
) -> None:
    """
    A gossipchat process that has not locked the PID file is not the file's owner. It
    has merely been given the same PID.
    """
    path = tmp_path / "twistd.pid"
    program = "import sys; print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", program, "/usr/bin/twistd", plugin]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        other.stdout.readline()
        path.write_text(str(other.pid))

        remove_if_stale(path)

    assert path.exists() == is_kept
