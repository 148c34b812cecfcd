"""
Tests for full, failing and read-only disks.

The node reports the error, never acknowledges a message that it could not write, and
recovers when the disk does. Other nodes are unaffected.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from gossipchat.base.errors import StorageError
from testbed.lab import Lab, NodeProcess
from testbed.lab.disks import fill, injected_faults, small_disk

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root: make test"),
]


def try_send(node: NodeProcess, acked_ids: list[str], text: str = "x" * 4000) -> str:
    """
    Try to send a message, and return the error text, or an empty string on success.

    If the node accepts the message, its ID is appended to `acked_ids`.
    """
    result = node.run_in_process("say", "lobby", text, "--json")
    assert result.returncode in (0, 1), result
    acked_ids.extend(row["id"] for row in result.rows)
    return result.last_line if result.returncode else ""


@pytest.fixture
def disk(lab: Lab) -> Iterator[Path]:
    """Provide a 4 MiB disk as the data directory of the node named "sick"."""
    with small_disk(lab.home / "sick", "4m"):
        yield lab.home / "sick"
        lab.nodes[0].stop()


def wait_for_recovery(lab: Lab, sick: NodeProcess, others: list[NodeProcess]) -> None:
    """
    Wait until the node whose disk failed can write again and has caught up.

    A node retries a failing disk every 5 s and requests missed messages within 30 s.
    """
    lab.wait_for(lambda: not try_send(sick, [], "recovered"), "writes succeed")
    lab.wait_for(lambda: sick.status()["storage"]["ok"])
    lab.wait_for_each(
        others, lambda node: sorted(node.ids()) == sorted(sick.ids()), timeout=90
    )


def test_node_with_full_disk_rejects_messages_and_recovers_when_space_is_freed(
    lab: Lab, disk: Path
) -> None:
    sick, ben, cleo = lab.cluster("sick", "ben", "cleo")
    acked_ids = [sick.say("before")]

    filler = fill(disk)
    lab.wait_for(lambda: try_send(sick, acked_ids), "a message is rejected")
    # A shorter message may still fit, so keep sending until one is rejected.
    assert "is full" in lab.wait_for(lambda: try_send(sick, acked_ids, "short"))
    lab.wait_for(
        lambda: not sick.status()["storage"]["ok"],
        "the status reports the storage failure",
    )
    lab.wait_for(lambda: None in [row["member"] for row in sick.status()["warnings"]])

    missed_id = ben.say("meanwhile")
    lab.wait_for(lambda: missed_id in cleo.ids(), "the other nodes still replicate")
    assert not sick.names("dead")
    assert set(acked_ids) <= set(sick.ids()), "stored messages must stay readable"
    assert "is full" in try_send(sick, [], "again")
    with pytest.raises(StorageError, match="is full"):
        sick.say("again")
    assert sick.run_in_process("kv", "put", "key", "x" * 30_000).returncode == 1
    codes = [row["code"] for row in sick.status()["warnings"]]
    assert codes.count("storage_failing") == 1

    filler.unlink()
    wait_for_recovery(lab, sick, [ben, cleo])
    assert {*acked_ids, missed_id} <= set(sick.ids())
    assert "again" not in sick.texts()
    sick.kill()
    sick.restart()
    assert {*acked_ids, missed_id} <= set(sick.ids())


def test_node_killed_with_full_disk_keeps_only_acknowledged_messages(
    lab: Lab, disk: Path
) -> None:
    sick = lab.start("sick")
    acked_ids = [sick.say("before")]
    filler = fill(disk)
    lab.wait_for(lambda: try_send(sick, acked_ids), "a message is rejected")
    sick.kill()
    filler.unlink()
    sick.restart()
    assert sick.ids() == acked_ids


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace isn't installed")
@pytest.mark.parametrize("error", ["EIO", "ENOSPC", "EROFS"])
def test_node_with_failing_disk_rejects_messages_and_recovers(
    lab: Lab, error: str
) -> None:
    """
    EIO and ENOSPC are injected into syncs. EROFS is injected into writes, as happens
    when the kernel remounts a corrupt file system read-only.
    """
    sick, ben = lab.cluster("sick", "ben")
    first_id = sick.say("before")
    read_only = error == "EROFS"
    calls = "pwrite64" if read_only else "fsync,fdatasync"

    with injected_faults(sick, calls, f"error={error}"):
        assert "the disk" in try_send(sick, [], "not on disk")
        lab.wait_for(
            lambda: not sick.status()["storage"]["ok"],
            "the status reports the storage failure",
        )
        missed_id = ben.say("meanwhile")
        if read_only:
            assert sick.ids() == [first_id], "stored messages must stay readable"
        assert not sick.names("dead")

    wait_for_recovery(lab, sick, [ben])
    assert {first_id, missed_id} <= set(sick.ids())
    assert "not on disk" not in ben.texts()


def test_node_refuses_to_start_on_a_read_only_disk(lab: Lab, disk: Path) -> None:
    sick = lab.start("sick")
    first_id = sick.say("before")
    sick.stop()

    # Remount only this mount point. Root in a user namespace is not allowed to remount
    # the underlying file system.
    subprocess.run(["mount", "-o", "remount,bind,ro", disk], check=True)
    result = lab.run(*sick.command())
    assert result.returncode == 1
    assert str(disk) in result.last_line
    # Another directory would give the node a new identity.
    for error in (result, lab.run("gossipchat", "web", f"--data={disk}")):
        assert "make it and its disk writable" in error.last_line

    subprocess.run(["mount", "-o", "remount,bind,rw", disk], check=True)
    sick.restart()
    assert sick.ids() == [first_id]


def test_node_stops_cleanly_if_its_socket_cannot_be_deleted(
    lab: Lab, disk: Path
) -> None:
    """A disk cannot be remounted read-only while in use, so a second mount hides it."""
    sick = lab.start("sick")
    sick.say("before")
    # The storage's reader opens the WAL with its first query.
    assert sick.texts() == ["before"]

    # A file that the node opened between the two commands would make the mount busy.
    sick.freeze()
    subprocess.run(["mount", "--bind", disk, disk], check=True)
    try:
        subprocess.run(["mount", "-o", "remount,bind,ro", disk], check=True)
        sick.thaw()
        assert sick.stop() == 0
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)

    assert "Traceback" not in sick.output()
    sick.restart()
    assert sick.texts() == ["before"]


@pytest.mark.parametrize("ending", ["stopped", "killed", "killed, without an index"])
def test_node_on_a_read_only_disk_is_backed_up_and_restored_through_a_pipe(
    lab: Lab, disk: Path, ending: str
) -> None:
    sick = lab.start("sick")
    first_id = sick.say("before")
    if ending == "stopped":
        sick.stop()
    else:
        sick.kill()
    if ending == "killed, without an index":
        (disk / "gossipchat.db-shm").unlink()
    subprocess.run(["mount", "-o", "remount,bind,ro", disk], check=True)

    script = "gossipchat backup - --data sick | gossipchat restore - --data restored"
    result = lab.run("sh", "-c", script)

    assert result.returncode == 0, result
    assert lab.start("restored").ids() == [first_id]


def test_node_that_cannot_start_for_lack_of_inodes_says_so(
    lab: Lab, disk: Path
) -> None:
    sick = lab.start("sick")
    sick.stop()
    file_system = os.statvfs(disk)
    used = file_system.f_files - file_system.f_ffree
    subprocess.run(["mount", "-o", f"remount,nr_inodes={used}", disk], check=True)

    result = lab.run(*sick.command())

    assert "has run out of inodes" in result.last_line


def test_node_that_cannot_start_on_a_full_disk_says_that_it_is_full(
    lab: Lab, disk: Path
) -> None:
    sick = lab.start("sick")
    first_id = sick.say("before")
    sick.stop()
    (disk / "gossipchat.db.reserve").unlink()
    filler = fill(disk)

    result = lab.run(*sick.command())

    assert result.returncode == 1
    assert "is full: free some space" in result.last_line
    filler.unlink()
    sick.restart()
    assert sick.ids() == [first_id]
