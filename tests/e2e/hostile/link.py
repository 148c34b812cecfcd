"""A blocking client for the link protocol, which sends whatever it is given."""

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL

from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.member.net.links.handshake import (
    LINK_VERSION,
    certificate_key,
    export_session_secret,
    hello_mac,
    make_tls_context,
)
from gossipchat.cluster.wire import frames

TIMEOUT = 120.0
"""Seconds without any progress after which the node counts as stuck."""

CHUNK_BYTES = 16_384


class LinkClosedError(Exception):
    """The node has closed the link, which it may do at any time."""


class RawLink:
    """An authenticated link to a node. Frames from the node go to ``on_frame``."""

    def __init__(
        self,
        address: tuple[str, int],
        *,
        identity: Ed25519PrivateKey,
        name: NodeName,
        cluster_key: bytes,
        is_team: bool = False,
        is_transfer: bool = False,
        on_frame: Callable[[frames.Frame], None] = lambda frame: None,
    ) -> None:
        self._on_frame = on_frame
        self._socket = socket.create_connection(address)
        self._tls = SSL.Connection(make_tls_context(identity), self._socket)
        self._tls.set_connect_state()
        self._tls.do_handshake()
        self._socket.setblocking(False)
        self._unread = bytearray()
        self._has_clock_response = False

        peer_key = certificate_key(self._tls.get_peer_certificate())
        assert peer_key is not None
        mac = hello_mac(
            cluster_key=cluster_key,
            session_secret=export_session_secret(self._tls),
            sender=AuthorKey(identity.public_key().public_bytes_raw()),
            receiver=peer_key,
            is_dialer=True,
        )
        hello = frames.Hello(
            version=LINK_VERSION,
            mac=mac,
            name=name,
            is_team=is_team,
            is_transfer=is_transfer,
        )
        self.send(frames.encode_frame(hello))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._socket.close()

    def send(self, encoded: bytes) -> None:
        """Write encoded frames, waiting while the node is not reading."""
        while encoded:
            if self._wait(for_writing=True):
                try:
                    encoded = encoded[self._tls.send(encoded[:CHUNK_BYTES]) :]
                except (SSL.WantReadError, SSL.WantWriteError):
                    continue
                except SSL.Error as exc:
                    raise LinkClosedError(exc) from None

    def wait_until_processed(self) -> None:
        """
        Wait until the node has handled every frame that has been sent so far.

        This sends a clock request and waits for the response. A node answers only one
        clock request per second, so no other may have been sent on this link.
        """
        self.send(frames.encode_frame(frames.Clock(request_id=1, wall_ms=0)))
        while not self._has_clock_response:
            self._wait(for_writing=False)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Read frames until a condition holds."""
        while not condition():
            self._wait(for_writing=False)

    def wait_until_closed(self) -> None:
        """Read frames until the node closes the link."""
        with suppress(LinkClosedError):
            while True:
                self._wait(for_writing=False)

    def _wait(self, *, for_writing: bool) -> bool:
        """Wait for the socket, read any input, and return whether it is writable."""
        writers = [self._socket] if for_writing else []
        readable, writable, _ = select.select([self._socket], writers, [], TIMEOUT)
        assert readable or writable, f"the node did not respond for {TIMEOUT:g} s"
        if readable:
            self._read()
        return bool(writable)

    def _read(self) -> None:
        try:
            while True:
                self._unread += self._tls.recv(CHUNK_BYTES)
        except (SSL.WantReadError, SSL.WantWriteError):
            pass
        except SSL.Error as exc:
            raise LinkClosedError(exc) from None
        finally:
            self._handle_frames()

    def _handle_frames(self) -> None:
        while frame := frames.take_frame(self._unread):
            self._on_frame(frame)
            if isinstance(frame, frames.Clock) and frame.is_response:
                self._has_clock_response = True
