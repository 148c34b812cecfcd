"""Start real nodes from the data directories of an aged team."""

import os
from collections.abc import Sequence
from pathlib import Path
from tempfile import mkdtemp

from testbed.aging.devices import Device
from testbed.aging.team import AgingTeam
from testbed.lab import Lab, NodeProcess

PAGE_SIZE = 1000


def new_fast_directory() -> Path:
    """Create a temporary directory, in memory if possible, because syncs are slow."""
    parent = "/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp"
    return Path(mkdtemp(prefix="gc-", dir=parent))


def start_nodes(
    lab: Lab, team: AgingTeam, devices: Sequence[Device]
) -> list[NodeProcess]:
    """Start devices that are switched off, and wait until they see each other."""
    for device in devices:
        team.builder.install(device.name, device.directory)
        # A copy would look like a restored backup.
        (lab.home / device.name).symlink_to(device.directory)
    return lab.cluster(*(device.name for device in devices))


def read_everything(node: NodeProcess) -> dict[str, list[str]]:
    """Return the texts that a node shows its owner, by the conversation's name."""
    return {
        row["name"]: _read_conversation(node, row["id"])
        for row in node.stream("conversations")
    }


def _read_conversation(node: NodeProcess, room: str) -> list[str]:
    texts = []
    page = node.stream("history", room=room, oldest=True, limit=PAGE_SIZE)
    while page:
        texts += [row["text"] for row in page if row["kind"] == "say"]
        after = page[-1]["sort_key"]
        page = node.stream("history", room=room, after=after, limit=PAGE_SIZE)
    return texts
