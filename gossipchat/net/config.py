"""Timeouts and limits for the network transport."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class NetConfig:
    """Settings for the transport. Durations are in seconds and sizes in bytes."""

    first_byte_timeout: float = 5.0
    """Seconds to wait for the first byte on an incoming connection."""

    handshake_timeout: float = 5.0
    """Seconds allowed for connecting to a peer, and again for the TLS handshake and the
    exchange of hello frames."""

    stream_timeout: float = 10.0
    """Seconds allowed for receiving a memberlist stream, and again for sending the
    response."""

    max_unauthenticated_connections: int = 128
    """Maximum number of incoming connections that have not been authenticated. At the
    limit, the host with the most connections loses one."""

    max_unauthenticated_links: int = 64
    """Maximum number of incoming links that have not completed their handshake."""

    max_handshake_bytes: int = 16_384
    """Maximum number of bytes accepted on a link before the peer is authenticated. A
    normal handshake takes about 2 KiB."""

    max_stream_buffer_bytes: int = 10 << 20
    """Maximum number of bytes buffered for all streams together, received or waiting to
    be sent. At the limit, the host that uses the most loses its largest stream."""

    max_link_buffer_bytes: int = 4 << 20
    """Maximum number of bytes buffered for all links together, received or waiting to
    be sent. At the limit, the link that uses the most is closed."""

    close_grace: float = 1.0
    """Seconds that a closing connection gets to send its remaining data before it is
    aborted."""

    dead_peer_timeout: float = field(default=10.0, metadata={"least": 3})
    """Seconds for which data on a link can remain unacknowledged before the link is
    closed. The minimum is 3."""

    clock_interval: float = 180.0
    """Seconds between clock comparisons on a link. Each takes about 300 bytes."""

    receive_buffer_bytes: int = field(default=4 << 20, metadata={"least": 1})
    """Requested size of the UDP receive buffer. The operating system may grant less."""
