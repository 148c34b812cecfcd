"""Skip tests that need more privileges than ``tools/as-root`` could provide."""

import os
from pathlib import Path

import pytest


def _can_switch_user() -> bool:
    """Return whether we are root in a user namespace that has more than one user."""
    if os.geteuid() != 0:
        return False
    uid_map = Path("/proc/self/uid_map")
    if not uid_map.exists():
        return True  # This system has no user namespaces.
    _, _, user_count, *_ = uid_map.read_text("ascii").split()
    return user_count != "1"


CAN_SWITCH_USER = _can_switch_user()

requires_other_users = pytest.mark.skipif(
    not CAN_SWITCH_USER, reason="acting as another user requires the real root user"
)
