"""A copy of the package whose six largest tables are a tenth of their usual size."""

import re
import shutil
from pathlib import Path

from testbed.lab.versions import PACKAGE

SMALL_TABLES = ("feeds", "members", "people", "presence", "private_rooms", "room_cache")

_LIMITS = {
    "chat/protocol/private_rooms/known_room.py": ("MAX_STATEMENT_BYTES",),
    "chat/protocol/private_rooms/tracker.py": ("MAX_CACHE_BYTES", "MAX_SUMMARY_BYTES"),
    "cluster/membership/core/members.py": ("MIN_LIST_BYTES",),
    "chat/team/identity/person_records.py": (
        "MAX_REMOTE_PEOPLE",
        "RESERVED_FOR_OWNERS",
    ),
}
"""The limits that are constants, by module."""

SMALL_SETTINGS = """
membership.max_members = 1000
replication.max_feeds = 5000
replication.max_register_bytes = 1048576
"""
"""The limits that are settings."""


def build_small_version(directory: Path) -> Path:
    """Copy the package into a directory, and divide the copy's limits by ten."""
    package = directory / "gossipchat"
    shutil.copytree(PACKAGE, package)
    for module, names in _LIMITS.items():
        source = (package / module).read_text(encoding="utf-8")
        for name in names:
            source, count = re.subn(
                rf"(?m)^{name} = (.+)", rf"{name} = (\1) // 10", source
            )
            assert count == 1, f"{module} must define {name} exactly once"
        (package / module).write_text(source, encoding="utf-8")
    return directory
