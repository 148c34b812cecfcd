"""Helpers for finding programs, inspecting processes and skewing their clocks."""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TextIO

BIN = Path(sys.executable).parent
"""The directory that contains this environment's ``gossipchat`` and ``twistd``."""


def find_program(program: str) -> str:
    """Find a program in this Python environment, falling back to ``PATH``."""
    path = shutil.which(program, path=f"{BIN}:{os.environ.get('PATH', os.defpath)}")
    assert path is not None, f"{program} isn't installed"
    return path


def child_pids(pid: int) -> list[int]:
    """Return the pids of a process's children."""
    path = Path(f"/proc/{pid}/task/{pid}/children")
    return [int(child) for child in path.read_text(encoding="ascii").split()]


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8")
    except (FileNotFoundError, ProcessLookupError):  # it may exit during the read
        return False
    return stat.rpartition(")")[2].split()[0] != "Z"


def command_line_of(pid: int) -> str:
    """Return a process's command line, with its arguments separated by NUL."""
    return Path(f"/proc/{pid}/cmdline").read_bytes().decode("utf-8", "replace")


def tail(path: Path, lines: int = 60) -> str:
    """Return the last lines of a text file."""
    text = path.read_text(encoding="utf-8", errors="replace")
    return "\n".join(text.splitlines()[-lines:])


def open_fifo_for_writing(path: Path) -> TextIO | None:
    """Open a named pipe, or return None if no process is trying to read it yet."""
    try:
        return open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "w", encoding="ascii")
    except OSError:
        return None


def skewed_clock_prefix(
    offset_file: Path, seconds: int, python_path: Sequence[Path] = ()
) -> tuple[str, ...]:
    """
    Return a command prefix that runs a Python program with its clock ``seconds`` ahead.

    The offset is stored in ``offset_file``. Use ``set_clock_offset`` to change it while
    the program is running. The program imports modules from ``python_path`` first.
    """
    set_clock_offset(offset_file, seconds)
    shim = Path(__file__).with_name("wrong_clock")
    search_path = os.pathsep.join(map(str, [shim, *python_path]))
    return ("env", f"PYTHONPATH={search_path}", f"CLOCK_OFF_FILE={offset_file}")


def set_clock_offset(offset_file: Path, seconds: int) -> None:
    """Atomically set the clock offset of the programs that read ``offset_file``."""
    temporary_file = offset_file.with_suffix(".new")
    temporary_file.write_text(str(seconds), encoding="ascii")
    temporary_file.replace(offset_file)
