"""Parse the options that say where and how a node serves its clients."""

import ipaddress
import re
from contextlib import suppress

from gossipchat.base.errors import UsageError
from gossipchat.base.urls import normalize_https_url
from gossipchat.cluster.member.config.options import HostPort, parse_address

DEFAULT_RPC_PORT = 7373

DOMAIN_NAME = re.compile(r"([a-z0-9][a-z0-9-]*\.)*[a-z][a-z0-9-]*")


def parse_rpc_address(name: str, text: str) -> HostPort:
    """Parse ``HOST[:PORT]``, with Serf's RPC port as the default."""
    host, port = parse_address(name, text)
    return host, port if text.endswith(f":{port}") else DEFAULT_RPC_PORT


def parse_token(name: str, text: str) -> str:
    """Accept a secret that is not empty."""
    # An unset shell variable must not silently turn authentication off.
    if not text:
        raise UsageError(f"--{name} is empty; expected a token")
    return text


def parse_endpoint(name: str, text: str) -> str:
    """Accept a Twisted server endpoint, or ``none``."""
    if text != "none" and not text.startswith(("tcp:", "ssl:")):
        raise UsageError(
            f"--{name} {text}: expected an endpoint such as tcp:8080, or none"
        )
    # Twisted needs the colons of an IPv6 address escaped, which a variable such as
    # Kubernetes's $(POD_IP) cannot do.
    endpoint, separator, interface = text.partition(":interface=")
    with suppress(ValueError):
        ipaddress.IPv6Address(interface)
        return endpoint + separator + interface.replace(":", r"\:")
    return text


def parse_web_url(name: str, text: str) -> str:
    """Normalize an HTTPS address."""
    url = normalize_https_url(text)
    if url is None:
        raise UsageError(
            f"--{name} {text}: expected an HTTPS address such as"
            " https://chat.example.com/"
        )
    return url


def parse_domain(name: str, text: str) -> str:
    """Normalize a DNS name or an IP address to the form that a certificate has."""
    with suppress(ValueError):
        return str(ipaddress.ip_address(text))
    domain = text.lower().removesuffix(".")
    if not DOMAIN_NAME.fullmatch(domain):
        raise UsageError(
            f"--{name} {text}: expected a name such as chat.example.com, without a"
            " scheme or a port; write an international name in its xn-- form"
        )
    return domain


def parse_https_url(name: str, text: str) -> str:
    """Accept an HTTPS address as it is written."""
    if normalize_https_url(text) is None:
        raise UsageError(
            f"--{name} {text}: expected an address such as https://HOST/dir"
        )
    return text
