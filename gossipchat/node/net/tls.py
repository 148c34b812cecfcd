"""The limit on the size of a TLS handshake, which every port shares."""

from twisted.protocols.tls import TLSMemoryBIOProtocol

MAX_HANDSHAKE_BYTES = 16_384
"""Bytes that a peer may send during a handshake. A browser's greeting takes about
2 KiB with a post-quantum key share and a session to resume, and may be sent twice."""


class LimitedTLSProtocol(TLSMemoryBIOProtocol):
    """
    A TLS connection that is aborted if its handshake is too large.

    OpenSSL accepts messages of over 100 kB, and some take 0.1 s to process.
    """

    _handshake_bytes = 0

    def is_handshaking(self) -> bool:
        """Return whether the peer's input still counts toward the limit."""
        tls = self.getHandle()  # type: ignore[no-untyped-call]
        return tls.get_peer_finished() is None

    def dataReceived(self, data: bytes) -> None:
        """Decrypt the data. What exceeds the limit never reaches OpenSSL."""
        if self.is_handshaking():
            # One read can contain the end of the handshake and much more.
            allowed = data[: MAX_HANDSHAKE_BYTES - self._handshake_bytes]
            data = data[len(allowed) :]
            self._handshake_bytes += len(allowed)
            if allowed:
                super().dataReceived(allowed)  # type: ignore[no-untyped-call]
        if not data:
            return
        if self.is_handshaking():
            self.refuse_handshake()
        else:
            super().dataReceived(data)  # type: ignore[no-untyped-call]

    def refuse_handshake(self) -> None:
        """Close the connection at once."""
        self.abortConnection()  # type: ignore[no-untyped-call]
