"""
A node that can be cut off: ``python -m gossipchat.demo.walled HOST STARTER [options]``.

A line on standard input names the addresses beyond the wall, an empty one none. What
comes from there the kernel drops, on every socket of this process, as if a cable had
been pulled: a socket may have a filter of its own, for which nobody has to be root. All
nodes of a demo have addresses of their own, and are told of one wall together, so
nothing passes it either way. The node itself knows nothing of all this.
"""

import ctypes
import os
import signal
import socket
import struct
import sys
from typing import Any

from twisted.internet import reactor as installed
from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from twisted.scripts import twistd
from zope.interface import implementer

SO_ATTACH_FILTER = 26
PR_SET_PDEATHSIG = 1
"""Both as Linux has them; Python knows no names for them."""

SOURCE_ADDRESS = 0x1_0000_0000 - 0x10_0000 + 12
"""Where a filter finds it: byte 12 of the IPv4 header (SKF_NET_OFF in filter.h)."""

LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
WHOLE = 0xFFFF_FFFF


@implementer(IReadDescriptor)
class Wall:
    """What comes from *beyond* is lost; at first nobody is there."""

    def __init__(self, reactor: Any, host: str) -> None:
        self._reactor = reactor
        self._host = host
        self._connect = reactor.connectTCP
        self._beyond: list[str] = []
        reactor.connectTCP = self.connect
        reactor.addReader(self)
        # before the node says its first word
        reactor.callWhenRunning(self.doRead)

    def connect(
        self, host: str, port: int, factory: Any, timeout: float = 30, **more: Any
    ) -> Any:
        """As the reactor's, from our own address, by which the other side knows us."""
        more["bindAddress"] = (self._host, 0)
        connector = self._connect(host, port, factory, timeout, **more)
        self._stand_before_all()  # the first packet leaves in the reactor's next turn
        return connector

    def _stand_before_all(self) -> None:
        """Filter what comes in on each socket that is open; callers' inherit it."""
        program = packet_filter(self._beyond)
        code = ctypes.create_string_buffer(program, len(program))
        where = struct.pack("HP", len(program) // 8, ctypes.addressof(code))
        for number in os.listdir("/proc/self/fd"):
            try:
                opened = socket.socket(fileno=int(number))
            except OSError:  # no socket
                continue
            if opened.family == socket.AF_INET:
                opened.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, where)
            opened.detach()

    # what the reactor calls

    def fileno(self) -> int:
        return 0

    def logPrefix(self) -> str:
        return "wall"

    def doRead(self) -> None:  # noqa: N802
        """The last whole line counts."""
        *lines, _ = os.read(0, 65536).decode("ascii").split("\n")
        if lines:
            self._beyond = lines[-1].split()
            self._stand_before_all()
        else:
            self._reactor.removeReader(self)

    def connectionLost(self, reason: Failure) -> None:
        """Nobody moves the wall any more."""


def packet_filter(dropped: list[str]) -> bytes:
    """A program for the kernel (classic BPF) that drops what comes from *dropped*."""
    program = [(LOAD_WORD, 0, 0, SOURCE_ADDRESS)]
    for left, address in zip(range(len(dropped), 0, -1), dropped, strict=True):
        (number,) = struct.unpack("!I", socket.inet_aton(address))
        program.append((JUMP_IF_EQUAL, left, 0, number))
    program += [(RETURN, 0, 0, WHOLE), (RETURN, 0, 0, 0)]
    return b"".join(struct.pack("HBBI", *step) for step in program)


def end_with(starter: int) -> None:
    """Have the kernel kill this process when *starter* has ended, however it did."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != starter:  # it was faster
        os._exit(1)


if __name__ == "__main__":
    _, host, starter, *options = sys.argv
    end_with(int(starter))
    Wall(installed, host)
    sys.argv = ["twistd", "-n", "--pidfile=", "gossipchat", *options]
    twistd.run()
