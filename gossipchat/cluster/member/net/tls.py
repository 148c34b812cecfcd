"""The limits on a TLS handshake, which every connection on the reactor shares."""

from twisted.protocols.tls import TLSMemoryBIOProtocol

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.member.net.tls_screen import MAX_HANDSHAKE_BYTES, Screen


class LimitedTLSProtocol(TLSMemoryBIOProtocol):
    """A TLS connection that is aborted if its handshake is too large or too costly."""

    screen: Screen
    """Checks all input before OpenSSL does. Each subclass sets this."""

    _handshake_bytes = 0

    def is_handshaking(self) -> bool:
        """Return whether the peer's input still counts toward the limit."""
        tls = self.getHandle()  # type: ignore[no-untyped-call]
        return tls.get_peer_finished() is None

    def dataReceived(self, data: bytes) -> None:
        """Decrypt the data. What exceeds the limit never reaches OpenSSL."""
        try:
            if self.is_handshaking():
                # One read can contain the end of the handshake and much more.
                allowed = data[: MAX_HANDSHAKE_BYTES - self._handshake_bytes]
                data = data[len(allowed) :]
                self._handshake_bytes += len(allowed)
                self._decrypt(allowed)
            if data and self.is_handshaking():
                size = self._handshake_bytes + len(data)
                raise DecodeError("TLS size", size, f"at most {MAX_HANDSHAKE_BYTES}")
            self._decrypt(data)
        except DecodeError as exc:
            self.refuse_handshake(exc)

    def refuse_handshake(self, reason: DecodeError) -> None:
        """Close the connection at once."""
        self.abortConnection()  # type: ignore[no-untyped-call]

    def _decrypt(self, data: bytes) -> None:
        if data:
            for admitted in self.screen.admit(data):
                super().dataReceived(admitted)  # type: ignore[no-untyped-call]
