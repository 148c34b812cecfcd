"""
Real nodes and what surrounds them: what a test on processes needs, at one door.

Beside it: ``serf`` (Debian's agents), ``wires`` (machines of their own, a bridge that
is cut), ``screen`` (a terminal), ``programs`` (faketime, strace), ``past`` (long).
"""

from tests.e2e.harness.lab import NO_FRONTENDS, TRACEBACK, Lab, loopback_host
from tests.e2e.harness.node import (
    TWISTD_FOREGROUND,
    UP_LINE,
    MemberProcess,
    NodeProcess,
)
from tests.e2e.harness.output import CommandResult, Follower, Row
from tests.e2e.harness.processes import child_pids, is_running
from tests.e2e.harness.waiting import DEFAULT_TIMEOUT, pause, wait_until

__all__ = [
    "DEFAULT_TIMEOUT",
    "NO_FRONTENDS",
    "TRACEBACK",
    "TWISTD_FOREGROUND",
    "UP_LINE",
    "CommandResult",
    "Follower",
    "Lab",
    "MemberProcess",
    "NodeProcess",
    "Row",
    "child_pids",
    "is_running",
    "loopback_host",
    "pause",
    "wait_until",
]  # fmt: skip
