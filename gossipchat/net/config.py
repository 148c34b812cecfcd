"""The transport's limits and deadlines."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class NetConfig:
    """How long connections may take, how many there may be, what may come over them."""

    first_byte_timeout: float = 5.0
    """Seconds that an accepted connection may be silent."""

    proof_timeout: float = 5.0
    """Seconds for a connection, its TLS handshake and both proofs."""

    stream_timeout: float = 10.0
    """Seconds for a memberlist stream to come whole, and for our answer to be taken."""

    max_unproven_connections: int = 128
    """Accepted connections that have proven nothing yet; who has most makes room."""

    max_unproven_links: int = 64
    """Of these, those that speak TLS."""

    max_handshake_bytes: int = 16_384
    """Taken from a link before its proof is whole; ours needs 2 KiB."""

    max_streams_bytes: int = 64 << 20
    """Held of all inbound streams; above it who has most makes room."""

    close_grace: float = 1.0
    """Seconds for a last answer to be taken before a connection is cut."""

    dead_peer_timeout: float = field(default=10.0, metadata={"least": 3})
    """Seconds without an acknowledgement after which a link is broken; not below 3."""

    clock_interval: float = 180.0
    """Seconds between questions for the time on a link, 300 bytes each."""

    receive_buffer_bytes: int = field(default=4 << 20, metadata={"least": 1})
    """Asked of the system for the UDP socket; it may give less."""
