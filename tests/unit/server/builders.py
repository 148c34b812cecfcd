"""Helpers shared by the tests of the local frontends."""

import stat
from pathlib import Path


def permissions(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)
