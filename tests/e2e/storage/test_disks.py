"""
Disks that fill, fail, or can't be written: the user is told, nothing unwritten is
acknowledged, the others don't notice, and all is well again when the disk is.
"""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.e2e.harness import Lab, NodeProcess

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root: make test"),
]


@contextmanager
def small_disk(folder: Path, size: str) -> Iterator[None]:
    """A tmpfs of *size* at *folder*, gone at the end."""
    folder.mkdir()
    mount = "mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", folder
    mounted = subprocess.run(mount, capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"no tmpfs can be mounted here: {mounted.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


@contextmanager
def injected(lab: Lab, node: NodeProcess, calls: str, error: str) -> Iterator[None]:
    """As long as this lasts, *node*'s *calls* end with *error*."""
    said = lab.home / "strace.log"
    strace = f"strace -f -p {node.pid} -o trace -e trace={calls} -e inject={calls}"
    with said.open("wb") as log:
        tracing = lab.spawn(*f"{strace}:error={error}".split(), output=log)
    lab.wait_for(lambda: "attached" in said.read_text() or tracing.poll() is not None)
    if tracing.poll() is not None:
        pytest.skip(f"strace can't attach here: {said.read_text()}")
    try:
        yield
    finally:
        tracing.send_signal(signal.SIGINT)
        tracing.wait()


def fill(folder: Path) -> Path:
    """A file that takes all that is left."""
    filler = folder / "filler"
    with filler.open("wb", buffering=0) as file:
        for size in (1 << 16, 1 << 12, 1):
            with suppress(OSError):
                while True:
                    file.write(bytes(size))
    return filler


def refusal(node: NodeProcess, promised: list[str], text: str = "x" * 4000) -> str:
    """Why *node* refuses to say *text*; if it does not, the id is *promised*."""
    ran = node.run_in_process("say", "lobby", text, "--json")
    assert ran.returncode in (0, 1), ran
    promised.extend(row["id"] for row in ran.rows)
    return ran.last_line if ran.returncode else ""


@pytest.fixture
def disk(lab: Lab) -> Iterator[Path]:
    """The folder of the node "sick", which has 4 MiB."""
    with small_disk(lab.home / "sick", "4m"):
        yield lab.home / "sick"
        lab.nodes[0].stop()


def all_is_well(lab: Lab, sick: NodeProcess, others: list[NodeProcess]) -> None:
    """A failing disk is tried every 5 s; what was missed is asked for within 30 s."""
    lab.wait_for(lambda: not refusal(sick, [], "well again"), "the disk takes it again")
    lab.wait_for(lambda: sick.status()["store"]["ok"])
    lab.wait_for_each(others, lambda node: sorted(node.ids()) == sorted(sick.ids()))


def test_a_full_disk(lab: Lab, disk: Path) -> None:
    """On a tmpfs of 4 MiB, filled to the last byte, and killed while it is."""
    sick, ben, cleo = lab.cluster("sick", "ben", "cleo")
    promised = [sick.say("before")]
    filler = fill(disk)
    lab.wait_for(lambda: refusal(sick, promised), "say is refused")
    # What is smaller may still have found room.
    assert "is full" in lab.wait_for(lambda: refusal(sick, promised, "short"))
    lab.wait_for(lambda: not sick.status()["store"]["ok"], "its status says so")
    lab.wait_for(lambda: None in [x["member"] for x in sick.status()["warnings"]])
    meanwhile = ben.say("meanwhile")
    lab.wait_for(lambda: meanwhile in cleo.ids(), "the others talk on")
    assert not sick.names("dead")
    assert set(promised) <= set(sick.ids()), "it still shows what it has"
    assert "is full" in refusal(sick, [], "again")
    filler.unlink()
    all_is_well(lab, sick, [ben, cleo])
    assert {*promised, meanwhile} <= set(sick.ids())
    assert "again" not in sick.texts()
    sick.kill()
    sick.restart()
    assert {*promised, meanwhile} <= set(sick.ids())


def test_a_full_disk_at_kill_9_keeps_what_was_promised(lab: Lab, disk: Path) -> None:
    """What was refused is gone, whatever became of the process meanwhile."""
    sick = lab.start("sick")
    promised = [sick.say("before")]
    filler = fill(disk)
    lab.wait_for(lambda: refusal(sick, promised), "say is refused")
    sick.kill()
    filler.unlink()
    sick.restart()
    assert sick.ids() == promised


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace isn't installed")
@pytest.mark.parametrize("error", ["EIO", "ENOSPC", "EROFS"])
def test_a_disk_that_fails(lab: Lab, error: str) -> None:
    """Its syncs do; or its writes, as when the kernel remounts a broken file system."""
    sick, ben = lab.cluster("sick", "ben")
    before, read_only = sick.say("before"), error == "EROFS"
    with injected(lab, sick, "pwrite64" if read_only else "fsync,fdatasync", error):
        assert "the disk" in refusal(sick, [], "not on disk")
        lab.wait_for(lambda: not sick.status()["store"]["ok"], "its status says so")
        meanwhile = ben.say("meanwhile")
        assert not read_only or sick.ids() == [before], "it still shows what it has"
        assert not sick.names("dead")
    all_is_well(lab, sick, [ben])
    assert {before, meanwhile} <= set(sick.ids())
    assert "not on disk" not in ben.texts()


def test_a_start_on_a_read_only_disk_is_refused(lab: Lab, disk: Path) -> None:
    sick = lab.start("sick")
    before = sick.say("before")
    sick.stop()
    # This mount alone: all that root of a user namespace may change.
    subprocess.run(["mount", "-o", "remount,bind,ro", disk], check=True)
    ran = lab.run(*sick.command())
    assert ran.returncode == 1
    assert str(disk) in ran.last_line
    subprocess.run(["mount", "-o", "remount,bind,rw", disk], check=True)
    sick.restart()
    assert sick.ids() == [before]
