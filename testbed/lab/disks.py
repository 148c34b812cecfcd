"""Give a node a small disk of its own, and fill it."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import SkipTest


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


def fill(directory: Path) -> Path:
    """Create a file that uses all remaining disk space, and return its path."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file:
        for size in (1 << 16, 1 << 12, 1):
            with suppress(OSError):
                while True:
                    file.write(bytes(size))
    return filler
