"""Start real nodes from the data directories of an aged team."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

from testbed.aging.devices import Device
from testbed.aging.ledger import Shown
from testbed.aging.team import AgingTeam
from testbed.lab import Lab, NodeProcess

PAGE_SIZE = 1000


def new_fast_directory() -> Path:
    """Create a temporary directory, in memory if possible, because syncs are slow."""
    parent = "/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp"
    return Path(mkdtemp(prefix="gc-", dir=parent))


def install(lab: Lab, team: AgingTeam, devices: Sequence[Device]) -> None:
    """Let a lab start devices that are switched off, by their names."""
    for device in devices:
        team.builder.install(device.name, device.directory)
        # A copy would look like a restored backup.
        (lab.home / device.name).symlink_to(device.directory)


def read_everything(node: NodeProcess) -> dict[str, list[Shown]]:
    """Return what a node shows its owner, by the conversation's name."""
    return {
        row["name"]: _read_conversation(node, row["id"])
        for row in node.stream("conversations")
    }


def _read_conversation(node: NodeProcess, room: str) -> list[Shown]:
    shown = []
    read = partial(node.stream, "history", room=room, all=True, limit=PAGE_SIZE)
    page = read(oldest=True)
    while page:
        shown += [
            Shown(row["text"], row["replies"]["count"] if row.get("replies") else 0)
            for row in page
            if row["kind"] == "say" or row.get("is_alert")
        ]
        page = read(after=page[-1]["sort_key"])
    return shown
