"""
Tests for the race between a direct connection and a proxy, and for proxies that fail.

``tests/e2e/faults/test_nat.py`` runs a cluster through a real proxy.
"""

import socket
from typing import Any, cast

from twisted.internet.protocol import Protocol, ServerFactory

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.cluster.member.net.proxy import HEAD_START, MAX_RESPONSE_BYTES, Proxy
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.membership.events import OpenStream, StreamFailed
from gossipchat.cluster.wire.memberlist import Ping
from tests.integration.harness import KEY, RecordingTransport, TransportTestCase


class LoopbackProxy(Proxy):
    """Proxy settings that also apply to loopback addresses, as if those were public."""

    def applies_to(self, address: Address) -> bool:
        return True


class ScriptedServer(Protocol, ServerFactory):
    """A server that responds to a request with fixed bytes, and then disconnects."""

    transport: Any

    def __init__(self, response: bytes) -> None:
        self.response = response
        self.request = b""

    def buildProtocol(self, addr: object) -> Any:
        return self

    def dataReceived(self, data: bytes) -> None:
        self.request += data
        self.transport.write(self.response)
        self.transport.loseConnection()


class ProxyTests(TransportTestCase):
    def start_client(self, server: ScriptedServer) -> tuple[RecordingTransport, Proxy]:
        port = self.reactor.listenTCP(0, server, interface="127.0.0.1")
        self.reactor.cleanups.callback(port.stopListening)
        url = f"http://al:secret@127.0.0.1:{port.getHost().port}"
        client = self.start_transport(KEY)
        client.proxy = LoopbackProxy(
            cast(INodeReactor, self.reactor), ProxyConfig.parse(url, {})
        )
        return client, client.proxy

    def ping_closed_port(self, client: RecordingTransport) -> StreamFailed:
        _, address = self.bind_socket(socket.SOCK_STREAM)
        ping = Ping(seq_no=1, node=NodeName("bob"))
        client.open_stream(OpenStream(stream=1, to=address, message=ping, timeout=10))
        return client.wait_for(StreamFailed)[0]

    def test_proxy_is_not_contacted_if_the_peer_is_directly_reachable(self) -> None:
        server = ScriptedServer(b"")
        client, proxy = self.start_client(server)

        client.link_to(self.start_transport(KEY))
        self.reactor.advance(2 * HEAD_START)

        self.assertIsNone(server.transport)
        self.assertFalse(proxy.is_needed)

    def test_proxy_failure_is_explained_without_quoting_the_proxy_response(
        self,
    ) -> None:
        explanations = {
            b"HTTP/1.1 407 al:secret\r\n\r\nal:secret": "check the user name",
            b"HTTP/1.0 403 No\r\n\r\n": "may allow only port 443",
            b"HTTP/1.1 502 No\r\n\r\n": "responded with status 502",
            b"HTTP/1.1 100 Wait\r\n\r\nHTTP/1.1 504 No\r\n\r\n": "with status 504",
            b"HTTP/1.1 503 No\n\n": "responded with status 503",
            b"SSH-2.0\r\n\r\n": "does not speak HTTP",
            b"x" * (MAX_RESPONSE_BYTES + 1): "too long",
            b"HTTP/1.1 200": "closed the connection",
        }
        for response, explanation in explanations.items():
            server = ScriptedServer(response)
            client, _ = self.start_client(server)

            failure = self.ping_closed_port(client)

            self.assertIn(b"Proxy-Authorization: Basic YWw6c2VjcmV0", server.request)
            self.assertIn(explanation, failure.reason)
            self.assertNotIn("secret", failure.reason)
            self.assertTrue(failure.refused)

    def test_refused_connection_does_not_indicate_a_crash_if_a_proxy_is_needed(
        self,
    ) -> None:
        """The refusal may come from a firewall that rejects all direct connections."""
        client, proxy = self.start_client(ScriptedServer(b"HTTP/1.1 503 No\r\n\r\n"))
        proxy.is_needed = True

        self.assertFalse(self.ping_closed_port(client).refused)

    def test_proxy_applies_only_to_public_addresses_that_are_not_excluded(self) -> None:
        config = ProxyConfig.parse("proxy", {"no_proxy": "203.0.113.2,example.com"})
        proxy = Proxy(cast(INodeReactor, self.reactor), config)
        proxy.record_name("seed.example.org", [Address("203.0.113.1", 443)])
        proxy.record_name("seed.example.com", [Address("203.0.113.3", 443)])

        self.assertTrue(proxy.applies_to(Address("203.0.113.1", 443)))
        for host in ("203.0.113.2", "203.0.113.3", "192.168.1.10", "127.0.0.1", "::1"):
            self.assertFalse(proxy.applies_to(Address(host, 443)), host)
