"""
The harness that runs real node processes, for tests and benchmarks.

This package exports the most commonly used names. testbed/README.md lists its modules.
"""

from testbed.lab.lab import NO_FRONTENDS, TRACEBACK, Lab, loopback_host
from testbed.lab.node import TWISTD_FOREGROUND, UP_LINE, MemberProcess, NodeProcess
from testbed.lab.output import CommandResult, Follower, Row
from testbed.lab.processes import child_pids, is_running
from testbed.lab.waiting import DEFAULT_TIMEOUT, pause, wait_until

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
