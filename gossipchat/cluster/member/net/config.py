"""Timeouts, limits and proxy settings for the network transport."""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self
from urllib.parse import unquote_to_bytes, urlsplit

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address

HTTP_PORT = 80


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


@dataclass(frozen=True)
class ProxyConfig:
    """An HTTP proxy. Neither ``str`` nor ``repr`` shows its credentials."""

    host: str
    port: int
    credentials: bytes | None = field(default=None, repr=False)
    """``USER:PASSWORD``, for basic authentication."""
    exclusions: tuple[str, ...] = ()
    """The entries of ``NO_PROXY``."""

    @classmethod
    def parse(cls, url: str, environment: Mapping[str, str]) -> Self:
        """
        Parse ``[http://][USER:PASSWORD@]HOST[:PORT]``, and read ``NO_PROXY``.

        Raises:
            UsageError: The URL is invalid. The message does not quote it, because it
                may contain a password.
        """
        invalid = UsageError(
            "--proxy: expected http://HOST:PORT, http://USER:PASSWORD@HOST:PORT or"
            " none. Percent-encode any special characters in the password"
        )
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            port = parts.port or HTTP_PORT
        except ValueError:
            raise invalid from None
        # An unescaped "/", "?" or "#" would turn part of the password into the address.
        has_suffix = parts.path.strip("/") or parts.query or parts.fragment
        if parts.scheme != "http" or not parts.hostname or has_suffix:
            raise invalid

        credentials = None
        if parts.username is not None:
            credentials = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        exclusions = _get_variable(environment, "no_proxy").lower().replace(",", " ")
        return cls(
            host=parts.hostname,
            port=port,
            credentials=credentials,
            exclusions=tuple(exclusions.split()),
        )

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> Self | None:
        """
        Return the proxy that ``HTTPS_PROXY`` names, if any.

        An unusable value, such as a SOCKS proxy, is ignored. It was probably set for
        another program, and must not keep the node from starting.
        """
        try:
            return cls.parse(_get_variable(environment, "https_proxy"), environment)
        except UsageError:
            return None

    @classmethod
    def is_environment_unusable(cls, environment: Mapping[str, str]) -> bool:
        """
        Return whether ``HTTPS_PROXY`` is set, but ``from_environment`` ignores it.
        """
        is_set = bool(_get_variable(environment, "https_proxy"))
        return is_set and cls.from_environment(environment) is None

    def excludes(self, host: str, port: int) -> bool:
        """Return whether ``NO_PROXY`` covers a port of a host name or an IP address."""
        return any(_matches(host.lower(), port, entry) for entry in self.exclusions)

    def __str__(self) -> str:
        return str(Address(self.host, self.port))


def _get_variable(environment: Mapping[str, str], name: str) -> str:
    """Look up both spellings of a variable. As in curl, lowercase takes precedence."""
    return environment.get(name) or environment.get(name.upper(), "")


def _matches(host: str, port: int, entry: str) -> bool:
    # An IPv6 address needs brackets to have a port.
    if with_port := re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,5})", entry):
        return int(with_port[2]) == port and _matches(host, port, with_port[1])
    entry = entry.replace("[", "").replace("]", "").rstrip(".")
    host = host.rstrip(".")
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False)
    except ValueError:
        domain = entry.lstrip("*.")
        return entry == "*" or host == domain or host.endswith(f".{domain}")
