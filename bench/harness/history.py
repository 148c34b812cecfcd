"""Fill a data directory with a generated history, for any version of gossipchat."""

import os
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness.systems import REPOSITORY_ROOT, System

WRITE_HISTORY_SCRIPT = """
import pathlib, sys
try:
    from testbed.lab.history import write_history
except ModuleNotFoundError:  # 1.0.0rc1
    from tests.e2e.harness.history import write_history
write_history(pathlib.Path(sys.argv[1]), int(sys.argv[2]))
"""
"""Runs in each version's checkout, so that each writes a database in its own format."""

WRITE_TEAM_SCRIPT = """
import pathlib, sys
from gossipchat.log.feed import Author
if pathlib.Path("testbed").is_dir():
    from testbed.lab.history import Device, write_typed_history
    from testbed.team_builder import TeamBuilder
else:  # 1.0.0rc1
    from rc1_history import Device, write_typed_history
    from tests.teams import TeamBuilder

member_dir, newcomer_dir = map(pathlib.Path, sys.argv[1:3])
people, messages, per_day, end_ms = map(int, sys.argv[3:])

team = TeamBuilder.of("owner", "newcomer")
devices = []
for number in range(people):
    handle = f"person{number}"
    team.invite(handle)
    team.link(f"{handle}-laptop", to=handle)
    for name, person in ((handle, None), (f"{handle}-laptop", team.person(handle))):
        author = Author(team.identities[name], 1)
        devices.append(Device(author, handle, person))
team.install("owner", member_dir)
team.install("newcomer", newcomer_dir)
rooms = ["#lobby", *(f"#room{number}" for number in range(1, 10))]
write_typed_history(
    member_dir, devices, messages, per_day=per_day, rooms=rooms, end_ms=end_ms
)
"""

RC1_GENERATOR = "211644df:tests/e2e/harness/history.py"
"""The Git object of a generator for the formats of 1.0.0rc1, which has none."""


def write_history(version: System, data_dir: Path, messages: int) -> None:
    """Write messages from 20 authors, who sign them in batches of eight."""
    command = [version.executable("python"), "-c", WRITE_HISTORY_SCRIPT]
    command += [str(data_dir), str(messages)]
    subprocess.run(command, cwd=version.checkout, check=True)


def write_team(
    version: System,
    member_dir: Path,
    newcomer_dir: Path,
    *,
    people: int,
    messages: int,
    per_day: int,
    end_ms: int,
) -> None:
    """
    Write the data directories of a team's member, who has its history, and a newcomer.

    Every person has two devices, and every message is signed on its own. All versions
    get the same messages, each in its own format.
    """
    command = [version.executable("python"), "-c", WRITE_TEAM_SCRIPT]
    command += map(str, (member_dir, newcomer_dir, people, messages, per_day, end_ms))
    with TemporaryDirectory() as modules:
        if version.checkout and not (version.checkout / "testbed").is_dir():
            generator = subprocess.check_output(
                ["git", "show", RC1_GENERATOR], cwd=REPOSITORY_ROOT
            )
            Path(modules, "rc1_history.py").write_bytes(generator)
        environment = {**os.environ, "PYTHONPATH": modules}
        subprocess.run(command, cwd=version.checkout, env=environment, check=True)
