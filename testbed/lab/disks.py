"""Give a node a small disk of its own, and fill it, slow it down or cut its power."""

import fcntl
import os
import signal
import struct
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import SkipTest

from testbed.lab.lab_process import LabProcess

EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


@contextmanager
def small_disk(directory: Path, size: str) -> Iterator[None]:
    """Mount a temporary tmpfs of the given size on a new directory."""
    directory.mkdir()
    mount = "mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", directory
    result = subprocess.run(mount, capture_output=True, text=True, check=False)
    if result.returncode:
        raise SkipTest(f"cannot mount a tmpfs: {result.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)


@contextmanager
def disk_with_power_switch(directory: Path) -> Iterator[Callable[[], None]]:
    """
    Mount an ext4 disk on a new directory, and yield a function that cuts its power.

    The function discards every write that has not been synced, as xfstests does, and
    mounts the disk again. First kill the processes that use the disk.
    """
    directory.mkdir()
    image = directory.with_suffix(".img")
    # A long commit interval keeps the kernel from syncing by itself.
    mount = "mount", "-o", "loop,commit=600", image, directory
    try:
        for command in (("mkfs.ext4", "-q", "-b4096", image, "128M"), mount):
            subprocess.run(command, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError) as exc:
        raise SkipTest(f"cannot mount a loop device: {exc}") from None
    directory.chmod(0o700)

    def cut_power() -> None:
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            flags = struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH)
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, flags)
        finally:
            os.close(descriptor)
        subprocess.run(["umount", directory], check=True)
        # A mount namespace that another test has just created keeps the dead file
        # system alive, and mounting the same file again would return that one.
        copy = image.with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", image, copy], check=True)
        copy.replace(image)
        subprocess.run(mount, check=True)

    try:
        yield cut_power
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


@contextmanager
def injected_faults(process: LabProcess, calls: str, fault: str) -> Iterator[Path]:
    """
    Use strace to tamper with a process's system calls, until the process executes anew.

    Args:
        process: The running process.
        calls: The names of the system calls, separated by commas.
        fault: What strace injects, such as ``error=EIO`` or ``delay_enter=8s``.

    Yields:
        The trace, in which each line starts with the ID of the calling thread.
    """
    lab = process.lab
    log_path = lab.home / f"{process.name}.strace"
    trace = lab.home / f"{process.name}.trace"
    options = ["-f", "-b", "execve", "-p", str(process.pid), "-o", str(trace)]
    options += ["-e", f"trace={calls}", "-e", f"inject={calls}:{fault}"]
    with log_path.open("wb") as log:
        tracer = lab.spawn("strace", *options, output=log)
    lab.wait_for(
        lambda: "attached" in log_path.read_text() or tracer.poll() is not None
    )
    if tracer.poll() is not None:
        raise SkipTest(f"strace can't attach here: {log_path.read_text()}")
    try:
        yield trace
    finally:
        tracer.send_signal(signal.SIGINT)
        tracer.wait()


def fill(directory: Path) -> Path:
    """Create a file that uses all remaining disk space, and return its path."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file:
        for size in (1 << 16, 1 << 12, 1):
            with suppress(OSError):
                while True:
                    file.write(bytes(size))
    return filler
