"""Fill a data directory with a generated history, for any version of gossipchat."""

import subprocess
from pathlib import Path

from bench.harness.systems import System

WRITE_HISTORY_SCRIPT = """
import pathlib, sys
try:
    from tests.e2e.harness.history import write_history
except ModuleNotFoundError:  # Commit e9a3bb0 and earlier.
    from tests.processes.lab.past import write_past as write_history
write_history(pathlib.Path(sys.argv[1]), int(sys.argv[2]))
"""
"""Runs in each version's checkout, so that each writes a database in its own format."""


def write_history(version: System, data_dir: Path, messages: int) -> None:
    """Write messages from 20 authors, who sign them in batches of eight."""
    command = [version.executable("python"), "-c", WRITE_HISTORY_SCRIPT]
    command += [str(data_dir), str(messages)]
    subprocess.run(command, cwd=version.checkout, check=True)
