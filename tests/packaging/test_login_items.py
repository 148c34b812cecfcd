"""Check the launchd and Task Scheduler files, as far as Linux can."""

import plistlib
import shlex
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).parents[2]


def test_launch_agent_is_a_valid_plist_that_is_named_after_its_label() -> None:
    """``tests/e2e/usage/test_macos.py`` runs the agent's command."""
    (path,) = (ROOT / "deploy/launchd").iterdir()

    agent = plistlib.loads(path.read_bytes())

    assert path.name == f"{agent['Label']}.plist"


def test_scheduled_task_is_well_formed_and_runs_the_node_command() -> None:
    task = ElementTree.parse(ROOT / "deploy/task-scheduler/gossipchat.xml")  # noqa: S314
    arguments = task.findtext("{*}Actions/{*}Exec/{*}Arguments", default="")

    command = [sys.executable, *shlex.split(arguments), "--help"]
    result = subprocess.run(command, capture_output=True, text=True, check=True)

    assert "--seed" in result.stdout
