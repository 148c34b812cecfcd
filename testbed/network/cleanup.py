"""
Clean up the namespaces, processes and directories that tests and benchmarks create.

Every namespace and directory has the ID of the process that created it in its name. If
that process is killed before it can clean up, the next one removes the leftovers.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from itertools import count
from pathlib import Path

TEMP_DIR = Path("/tmp")
"""Used instead of ``$TMPDIR``, because a Unix socket's path is limited to 107 bytes."""

NAMESPACE_DIR = Path("/run/netns")

_NAMESPACE_PATTERN = re.compile(r"gclab(?P<pid>[0-9a-f]+)n\d+(-.+)?")
_WORK_DIR_PATTERN = re.compile(r"gcb-(?P<pid>[0-9a-f]+)-.*")

_network_numbers = count()


def new_network_name() -> str:
    """Return a unique network name, which is also used as a prefix for host names."""
    return f"gclab{os.getpid():x}n{next(_network_numbers)}"


def new_work_dir() -> Path:
    """Create a temporary directory for the data and logs of one cluster."""
    return Path(tempfile.mkdtemp(prefix=f"gcb-{os.getpid():x}-", dir=TEMP_DIR))


def exit_on_termination_signals() -> None:
    """Turn SIGTERM and SIGHUP into ``SystemExit``, so that cleanup code runs."""

    def exit_once(signum: int, frame: object) -> None:
        # timeout(1) sends its signal twice, and the second would abort the cleanup.
        signal.signal(signum, lambda *_: None)
        sys.exit(128 + signum)

    for signum in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(signum, exit_once)


def remove_leftovers() -> None:
    """Remove the namespaces and directories left behind by processes that died."""
    for namespace in sorted(NAMESPACE_DIR.glob("gclab*")):
        if _is_orphaned(namespace.name, _NAMESPACE_PATTERN):
            remove_namespace(namespace.name)
    for directory in TEMP_DIR.glob("gcb-*"):
        if _is_orphaned(directory.name, _WORK_DIR_PATTERN):
            shutil.rmtree(directory, ignore_errors=True)


def remove_namespace(name: str) -> None:
    """Kill the processes in a network namespace and delete it."""
    pids = subprocess.run(["ip", "netns", "pids", name], capture_output=True, text=True)
    for pid in pids.stdout.split():
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)
    subprocess.run(["ip", "netns", "delete", name], capture_output=True)


def _is_orphaned(name: str, pattern: re.Pattern[str]) -> bool:
    match = pattern.fullmatch(name)
    return match is not None and not Path(f"/proc/{int(match['pid'], 16)}").exists()
