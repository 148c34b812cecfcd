"""
Run a node that the demo can partition from other nodes.

Usage: ``python -m gossipchat.apps.demo.node_process [NODE OPTIONS]``

Each line on standard input replaces the partition in ``member.net.firewall``. It is a
JSON list of groups, each of which lists the ports of its nodes. The process is killed
when standard input closes.
"""

import json
import os
import subprocess
import sys

from twisted.internet import reactor
from twisted.internet.interfaces import IReactorFDSet, IReadDescriptor
from twisted.python.failure import Failure
from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]
from zope.interface import implementer

from gossipchat.apps.demo.nodes import HOST
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.firewall import FIREWALL, Partition

STDIN_FD = 0

WATCHDOG_SCRIPT = "cat; kill -s KILL 0"
"""Copies stdin to stdout, and kills its process group when stdin closes."""


@implementer(IReadDescriptor)
class PartitionReader:
    """Read partitions from standard input, and apply them to the firewall."""

    def fileno(self) -> int:
        """Return the file descriptor of standard input."""
        return STDIN_FD

    def logPrefix(self) -> str:
        """Return the name that Twisted uses for this reader in the log."""
        return "partitions"

    def doRead(self) -> None:  # noqa: N802
        """Apply the latest partition, or stop reading at end-of-file."""
        *lines, _ = os.read(STDIN_FD, 65536).decode("ascii").split("\n")
        if lines:
            groups = json.loads(lines[-1])
            cut = Partition([Address(HOST, port) for port in each] for each in groups)
            FIREWALL.change(add=[cut], remove=FIREWALL.partitions)
        else:
            IReactorFDSet(reactor).removeReader(self)

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing, so that the partition lasts while the node shuts down."""


def start_watchdog() -> subprocess.Popen[bytes]:
    """
    Arrange for this process to be killed when the demo exits for any reason.

    A frozen node cannot notice that standard input has closed, so the input is routed
    through a child process that does.
    """
    watchdog = subprocess.Popen(  # noqa: S603
        ["/bin/sh", "-c", WATCHDOG_SCRIPT], stdout=subprocess.PIPE
    )
    if watchdog.stdout is not None:
        os.dup2(watchdog.stdout.fileno(), STDIN_FD)
    return watchdog


def main() -> None:
    """Run the node with twistd, and follow the demo's partitions."""
    node_options = sys.argv[1:]
    _watchdog = start_watchdog()

    reader = PartitionReader()
    # A node that is restarted during a partition must apply the first one before it
    # contacts its seeds.
    reader.doRead()
    IReactorFDSet(reactor).addReader(reader)

    options = ServerOptions()
    options.parseOptions(["--nodaemon", "--pidfile=", "gossipchat", *node_options])
    runApp(options)


if __name__ == "__main__":
    main()
