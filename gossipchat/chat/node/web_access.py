"""The part of the web frontend that API requests can inspect and control."""

from typing import Protocol

from twisted.internet.defer import Deferred


class WebAccess(Protocol):
    """Determines whether other devices, such as phones, can reach the web UI."""

    @property
    def is_open(self) -> bool:
        """Whether other devices, such as phones, can connect to the web UI."""

    @property
    def is_fixed(self) -> bool:
        """
        Whether ``--web`` or ``--web-url`` lets other devices reach the web UI.

        If so, that access cannot be turned off with ``close``.
        """

    @property
    def fingerprint(self) -> str:
        """The SHA-256 hash of the web UI's self-signed TLS certificate, if in use."""

    def open(self) -> Deferred[None]:
        """
        Accept connections from other devices, now and after a restart.

        Raises:
            GossipChatError: The port cannot be opened, or the choice is not saved yet.
        """

    def close(self) -> Deferred[None]:
        """
        Stop serving the web UI to other devices, and disconnect them.

        Raises:
            GossipChatError: ``is_fixed`` is true, or the choice cannot be saved yet.
        """
