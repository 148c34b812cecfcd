"""Notice that the process is out of file descriptors, and keep refusing callers."""

import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from gossipchat.base import warnings

SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

WARNING_TTL = 20.0
"""Seconds for which a failure is reported. An idle node's log would miss less."""


class DescriptorShortage:
    """The latest connection that has failed for lack of descriptors or memory."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._error_number: int | None = None
        self._failed_at = 0.0

    def record(self, error_number: int | None) -> None:
        """Note why a connection has failed, if the cause is a shortage."""
        if error_number in SHORTAGES:
            self._error_number = error_number
            self._failed_at = self._now()

    def problems(self) -> Iterator[warnings.Problem]:
        """Report a shortage until it has been over for a while."""
        if self._error_number is None:
            return
        try:
            socket.socket().close()
        except OSError as exc:
            self.record(exc.errno)
        if abs(self._now() - self._failed_at) >= WARNING_TTL:
            self._error_number = None
            return
        cause = os.strerror(self._error_number)
        yield warnings.OUT_OF_DESCRIPTORS.problem(
            f"it is out of file descriptors or socket memory ({cause})"
        )


class RefusingListener(socket.socket):
    """
    A listening socket that uses a spare descriptor to close what it cannot accept.

    The caller can then go elsewhere at once. Twisted does the same, but reports nothing
    to its application, and logs three lines per connection.

    Args:
        listener: The socket to take over.
        on_shortage: Called with the error number.
    """

    def __init__(
        self, listener: socket.socket, on_shortage: Callable[[int], None]
    ) -> None:
        super().__init__(listener.family, listener.type, fileno=listener.detach())
        self.setblocking(False)
        self._on_shortage = on_shortage
        self._spare: int | None = None
        self._reserve()

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a connection, or raise ``BlockingIOError`` during a shortage."""
        self._reserve()
        try:
            return super().accept()
        except OSError as exc:
            if exc.errno not in SHORTAGES:
                raise
            self._on_shortage(exc.errno)
        self._release()
        with suppress(OSError):
            super().accept()[0].close()
        self._reserve()
        raise BlockingIOError(errno.EWOULDBLOCK, "no connection can be accepted")

    def close(self) -> None:
        """Close the socket and the spare descriptor."""
        self._release()
        super().close()

    def _reserve(self) -> None:
        if self._spare is None:
            with suppress(OSError):  # Another thread may have taken its place.
                self._spare = os.open(os.devnull, os.O_RDONLY)

    def _release(self) -> None:
        if self._spare is not None:
            os.close(self._spare)
            self._spare = None
