"""Run a server with every port open to strangers, and find those ports from outside."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import websocket

from testbed.costly_tls import CostlyServer
from testbed.greetings import Greeting
from testbed.lab import DEFAULT_TIMEOUT
from testbed.lab.invites import found_team
from testbed.lab.lab_process import LabProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.node import NodeProcess
from testbed.lab.push import browser_keys
from testbed.lab.servers import DOMAIN, add_server, start_server
from testbed.network.namespaces import call_in
from testbed.tls import self_signed_pem, unverified_context

SETUPS = ("acme", "ssl", "new")
"""A team's server that is ordering a certificate, one with ``ssl:`` endpoints, and a
server that has not joined a team."""

OUTGOING = {"acme": ("link", "push", "acme"), "ssl": (), "new": ()}
"""The kinds of outgoing TLS connection to try in each setup. The first has them all."""

SEND_BUFFER_BYTES = 16_384

COSTLY_PORT = 8443


@dataclass
class ExposedServer:
    """
    A server, and its owner's laptop and phone if it is in a team.

    Attributes:
        order_may_continue: Makes the authority send the server to ``costly_server``.
    """

    lab: NamespaceLab
    process: LabProcess
    laptop: NodeProcess | None = None
    phone: websocket.WebSocket | None = None
    order_may_continue: threading.Event = field(default_factory=threading.Event)

    def __post_init__(self) -> None:
        self._strangers_namespace = self.lab.namespace_of("stranger")

    def ports(self, protocol: str) -> list[tuple[str, int]]:
        """Return the addresses on which the server's host listens for tcp or udp."""
        prefix = self.lab.command_prefix(self.process.name)
        listing = self.lab.run(*prefix, "ss", "-lnH", f"--{protocol}").stdout
        found = set()
        for line in listing.splitlines():
            host, _, port = line.split()[3].rpartition(":")
            if host in ("*", "0.0.0.0", "[::]"):  # noqa: S104
                host = self.lab.host_of(self.process.name)
            found.add((host.strip("[]"), int(port)))
        return sorted(found)

    def new_sockets(
        self, address: tuple[str, int], count: int, kind: int = socket.SOCK_STREAM
    ) -> list[socket.socket]:
        """Create unconnected sockets for a stranger who can reach an address."""
        namespace = self._strangers_namespace
        if address[0] != self.lab.host_of(self.process.name):
            namespace = self.lab.namespace_of(self.process.name)  # The port is local.
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        sockets = call_in(
            namespace, lambda: [socket.socket(family, kind) for _ in range(count)]
        )
        for each in sockets:
            each.settimeout(DEFAULT_TIMEOUT)
        return sockets

    def takes_all_of(self, address: tuple[str, int], greeting: Greeting) -> bool:
        """Return whether a port reads a whole greeting without disconnecting."""
        (connection,) = self.new_sockets(address, 1)
        # Otherwise, our own kernel could take all of it.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        with self.begin(connection, address, greeting) as stream:
            try:
                stream.sendall(greeting.data)
            except (ConnectionError, ssl.SSLError):
                return False
        return True

    def begin(
        self, connection: socket.socket, address: tuple[str, int], greeting: Greeting
    ) -> socket.socket:
        """Connect a socket, and return the stream on which to send a greeting."""
        connection.connect(address)
        if not greeting.is_inside_tls:
            return connection
        # This offers no application protocols, since a port may accept none of them.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context.wrap_socket(connection)

    def answers_with_tls(self, address: tuple[str, int], hello: bytes) -> bool:
        """Return whether a port responds to a ClientHello with a ServerHello."""
        (connection,) = self.new_sockets(address, 1)
        with connection:
            connection.connect(address)
            with suppress(ConnectionError):
                # An HTTP server would otherwise wait for the end of the request.
                connection.sendall(hello + b"\r\n\r\n")
                return connection.recv(1) == b"\x16"
        return False

    @contextmanager
    def costly_server(self) -> Iterator[CostlyServer]:
        """Run a stranger's server, which answers with costly certificates."""
        listen = partial(socket.create_server, ("", COSTLY_PORT))
        costly = CostlyServer(call_in(self._strangers_namespace, listen))
        with costly.serving():
            yield costly

    @contextmanager
    def calling(self, kind: str) -> Iterator[None]:
        """Make the server start one of ``OUTGOING`` to ``costly_server``."""
        assert isinstance(self.process, NodeProcess) and self.laptop is not None
        address = _costly_address(self.lab)
        if kind == "acme":
            self.order_may_continue.set()
            yield
        elif kind == "link":
            with closing(self.process.connect()) as client:
                client.send("join_cluster", seeds=[address])
                yield
        else:
            with closing(_sign_in(self.lab, self.laptop)) as phone:
                subscription = {"endpoint": f"https://{address}/", **browser_keys()}
                request = {"v": 1, "id": 1, "do": "subscribe_push", **subscription}
                phone.send(json.dumps(request))
                assert "ok" in json.loads(phone.recv())
                phone.send(json.dumps({"v": 1, "id": 2, "do": "send_test_push"}))
                yield

    def ask(self) -> None:
        """Wait for the answer to one request, from the phone if there is one."""
        if self.phone is None:
            assert isinstance(self.process, NodeProcess)
            self.process.request("version")
            return
        self.phone.send(json.dumps({"v": 1, "id": 1, "do": "version"}))
        assert "ok" in json.loads(self.phone.recv())


@contextmanager
def exposed_server(lab: NamespaceLab, setup: str) -> Iterator[ExposedServer]:
    """Start a server in one of the ``SETUPS``."""
    pem = lab.home / "endpoint.pem"
    pem.write_bytes(self_signed_pem(lab.host_of("hub")))
    options = ["--rpc-addr=0.0.0.0:7373", "--rpc-auth=secret", "--allow-private-push"]
    endpoints = {"irc": 6697, "metrics": 9746, "web": 443}
    for name, port in endpoints.items():
        kind = f"ssl:{port}:privateKey={pem}" if setup == "ssl" else f"tcp:{port}"
        options.append(f"--{name}={kind}:interface=0.0.0.0")

    order_may_continue = threading.Event()
    with _stalling_authority(lab, order_may_continue) as directory:
        if setup != "ssl":
            options += [f"--domain={DOMAIN}", f"--acme-directory={directory}"]
            options.append("--accept-terms")
        hub = start_server(lab, "hub", *options)
        server = ExposedServer(lab, hub, order_may_continue=order_may_continue)
        if setup == "new":
            hub.code()
            yield server
            return
        anna = found_team(lab, "anna")
        server.laptop = anna
        add_server(anna, hub)
        if setup == "acme":
            challenge = (lab.host_of("hub"), 80)
            lab.wait_for(lambda: challenge in server.ports("tcp"), "port 80 is open")
        with closing(_sign_in(lab, anna)) as server.phone:
            yield server


def _costly_address(lab: NamespaceLab) -> str:
    return f"{lab.host_of('stranger')}:{COSTLY_PORT}"


def _sign_in(lab: NamespaceLab, laptop: NodeProcess) -> websocket.WebSocket:
    lab.wait_for(lambda: laptop.stream("servers")[0]["web_url"], "the web UI is known")
    link = laptop.run_in_process("phone", "--yes").stdout.splitlines()[-1]
    connect = partial(socket.create_connection, (lab.host_of("hub"), 443))
    tls = unverified_context().wrap_socket(call_in(lab.namespace_of("phone"), connect))
    tls.settimeout(DEFAULT_TIMEOUT)
    url = urlsplit(link)
    phone = websocket.create_connection(f"wss://{url.netloc}/socket", socket=tls)
    phone.send(json.dumps({"link": url.fragment}))
    assert "token" in json.loads(phone.recv())
    assert json.loads(phone.recv())["nick"] == laptop.name
    return phone


@contextmanager
def _stalling_authority(
    lab: NamespaceLab, may_continue: threading.Event
) -> Iterator[str]:
    """
    Serve an ACME directory whose orders stall, so that port 80 stays open.

    The next request of an order goes to the costly server.
    """
    host = lab.host_of("authority")
    url = f"https://{host}/"
    directory = {"newNonce": url, "newAccount": f"https://{_costly_address(lab)}/"}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(directory).encode())

        def do_HEAD(self) -> None:
            with suppress(OSError):
                self.wfile.write(b"HTTP/1.1 200 ")
                while not may_continue.wait(1):
                    self.wfile.write(b".")
                self.wfile.write(b"\r\nReplay-Nonce: AAAA\r\n\r\n")

    pem = lab.home / "authority.pem"
    pem.write_bytes(self_signed_pem(host))
    lab.command_prefixes["hub"] = ("env", f"REQUESTS_CA_BUNDLE={pem}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    listen = partial(ThreadingHTTPServer, ("", 443), Handler)
    with call_in(lab.namespace_of("authority"), listen) as authority:
        authority.socket = context.wrap_socket(authority.socket, server_side=True)
        threading.Thread(target=authority.serve_forever, daemon=True).start()
        try:
            yield url
        finally:
            may_continue.set()
            authority.shutdown()
