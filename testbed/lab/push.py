"""
A stand-in for a browser vendor's push service.

Nodes post to it over HTTPS (RFC 8030), and it checks their VAPID signatures. Firefox
connects to it with Mozilla's WebSocket protocol. A test that needs no browser uses
``PushService.subscribe``, and then decrypts the messages itself::

    with PushService(lab) as service:
        node = lab.start("anna", *WEB_UI_OPTIONS, *service.trust("anna"))
        phone = service.subscribe(node)
        lab.wait_for(lambda: phone.notifications)
"""

import json
import os
import re
import socket
import ssl
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from http.server import BaseHTTPRequestHandler
from threading import Thread
from typing import Any, Self
from urllib.parse import urlsplit
from uuid import uuid4

import http_ece
import websocket
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256
from wsproto import ConnectionType, WSConnection, events

from testbed.lab import Lab, NodeProcess, Row
from testbed.network.namespaces import call_in
from testbed.tls import self_signed_pem

MAX_MESSAGE_BYTES = 4096
MAX_SIGNATURE_LIFETIME = 24 * 3600


@dataclass
class Channel:
    """
    One subscription.

    Attributes:
        key: The VAPID key that the browser subscribed with.
        messages: The encrypted messages that have been accepted.
        forward: Passes an accepted message to the browser.
    """

    key: str
    messages: list[bytes] = field(default_factory=list)
    forward: Callable[[bytes], object] = lambda message: None


class PushService:
    """
    A push service on a lab's host called ``push``. Use it as a context manager.

    Attributes:
        url: The origin of the endpoints.
        socket_url: The value for Firefox's ``dom.push.serverURL``.
        channels: The subscriptions, by the last part of their endpoint.
        status: If set, every message is answered with this status, and not accepted.
        headers: More headers for each response.
        requests: The path of every request so far, accepted or not.
        has_browser: Whether a Firefox has connected.
    """

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.channels: dict[str, Channel] = {}
        self.status: int | None = None
        self.headers: dict[str, str] = {}
        self.requests: list[str] = []
        self.has_browser = False
        self._cleanup = ExitStack()
        self._host = lab.host_of("push")
        self._certificate = lab.home / "push-service.pem"
        self._certificate.write_bytes(self_signed_pem(self._host))
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(self._certificate)
        self.url = f"https://{self._listen(self._serve_node)}"
        self.socket_url = f"ws://{self._listen(self._serve_firefox)}/"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._cleanup.close()

    def trust(self, name: str) -> tuple[str, ...]:
        """Make the named node trust the certificate, and return options for it."""
        prefix = self.lab.command_prefixes.get(name, ())
        variable = f"SSL_CERT_FILE={self._certificate}"
        self.lab.command_prefixes[name] = (*prefix, "env", variable)
        # No address in a lab is public.
        return ("--allow-private-push",)

    def subscribe(self, node: NodeProcess, *, private_text: bool = False) -> "Phone":
        """Sign in to a node's web UI as its owner, and subscribe."""
        phone = Phone(self, node, node.request("link")["url"])
        phone.subscribe(private_text=private_text)
        return phone

    def accept(self, path: str, headers: Any, body: bytes) -> int:
        """Handle a message from a node, and return the status of the response."""
        self.requests.append(path)
        channel = self.channels.get(path.removeprefix("/"))
        if self.status is not None:
            return self.status
        if channel is None:
            return 410
        if not _is_signed(headers["Authorization"] or "", channel.key, self.url):
            return 401
        if headers["Content-Encoding"] != "aes128gcm" or not headers["TTL"]:
            return 400
        if len(body) > MAX_MESSAGE_BYTES:
            return 413
        channel.messages.append(body)
        channel.forward(body)
        return 201

    def _listen(self, serve: Callable[[socket.socket], None]) -> str:
        create = partial(socket.create_server, (self._host, 0))
        namespace = self.lab.namespace_of("push")
        listener = call_in(namespace, create) if namespace else create()
        self._cleanup.enter_context(listener)
        # Unlike closing the socket, this wakes up the thread that is accepting.
        self._cleanup.callback(listener.shutdown, socket.SHUT_RDWR)

        def serve_and_close(connection: socket.socket) -> None:
            with connection, suppress(OSError):
                serve(connection)

        def accept_all() -> None:
            with suppress(OSError):
                while True:
                    connection, _ = listener.accept()
                    Thread(
                        target=serve_and_close, args=[connection], daemon=True
                    ).start()

        Thread(target=accept_all, daemon=True).start()
        return f"{self._host}:{listener.getsockname()[1]}"

    def _serve_node(self, connection: socket.socket) -> None:
        with self._tls.wrap_socket(connection, server_side=True) as encrypted:
            _PushHandler(encrypted, ("", 0), self)  # type: ignore[arg-type]

    def _serve_firefox(self, connection: socket.socket) -> None:
        protocol = WSConnection(ConnectionType.SERVER)

        def send(message: Row) -> None:
            connection.sendall(protocol.send(events.TextMessage(json.dumps(message))))

        while data := connection.recv(65536):
            protocol.receive_data(data)
            for event in protocol.events():
                if isinstance(event, events.Request):
                    accept = events.AcceptConnection(subprotocol="push-notification")
                    connection.sendall(protocol.send(accept))
                elif isinstance(event, events.TextMessage):
                    self._answer_firefox(json.loads(event.data), send)

    def _answer_firefox(self, message: Row, send: Callable[[Row], None]) -> None:
        kind = message.get("messageType")
        channel_id = message.get("channelID", "")
        reply = {"messageType": kind, "status": 200, "channelID": channel_id}

        def forward(body: bytes) -> None:
            notification = {
                "messageType": "notification",
                "channelID": channel_id,
                "version": uuid4().hex,
                "data": _encode(body),
                "headers": {"encoding": "aes128gcm"},
            }
            send(notification)

        if kind == "hello":
            uaid = message.get("uaid") or uuid4().hex
            send(reply | {"uaid": uaid, "use_webpush": True})
            self.has_browser = True
        elif kind == "broadcast_subscribe":
            send({"messageType": "broadcast", "broadcasts": {}})
        elif kind == "register":
            self.channels[channel_id] = Channel(key=message["key"], forward=forward)
            send(reply | {"pushEndpoint": f"{self.url}/{channel_id}"})
        elif kind == "unregister":
            self.channels.pop(channel_id, None)
            send(reply)


class Phone:
    """A browser's session on a node, which connects only for the time of a request."""

    timeout = 600.0
    """Seconds to wait for a response, which may be waiting for a very slow disk."""

    def __init__(self, service: PushService, node: NodeProcess, link: str) -> None:
        self._node = node
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._auth = os.urandom(16)
        connection = self._connect({"link": urlsplit(link).fragment})
        self.token = json.loads(connection.recv())["token"]
        connection.shutdown()
        self.channel = Channel(key=self.request("push")["ok"]["key"])
        channel_id = uuid4().hex
        service.channels[channel_id] = self.channel
        self.endpoint = f"{service.url}/{channel_id}"

    @property
    def session(self) -> str:
        """The session's ID."""
        sessions = self.request("sessions")["items"]
        return str(next(each["id"] for each in sessions if each["is_current"]))

    @property
    def notifications(self) -> list[Row]:
        """The decrypted notifications that the push service has accepted."""
        return [self.decrypt(body) for body in self.channel.messages]

    def decrypt(self, body: bytes) -> Row:
        """Return the notification in a push message for this browser."""
        text = http_ece.decrypt(body, private_key=self._key, auth_secret=self._auth)
        notification: Row = json.loads(text)
        return notification

    def subscribe(self, **fields: object) -> Row:
        """Subscribe, optionally with other values, and return the response."""
        keys = browser_keys(self._key, self._auth)
        return self.request(
            "subscribe_push", **{"endpoint": self.endpoint, **keys, **fields}
        )

    def request(self, do: str, **fields: object) -> Row:
        """Send a request, and return its response, its ``items`` or a refusal."""
        connection = self._connect({"token": self.token})
        try:
            response: Row = json.loads(connection.recv())
            if "refused" not in response:
                connection.send(json.dumps({"v": 1, "id": 1, "do": do, **fields}))
                response = json.loads(connection.recv())
            items = []
            while "item" in response:
                items.append(response["item"])
                response = json.loads(connection.recv())
            return {"items": items} if "end" in response else response
        finally:
            connection.shutdown()

    def _connect(self, sign_in: Row) -> Any:
        node = self._node
        port = urlsplit(node.status()["frontends"]["web"]).port or 80
        connection = websocket.create_connection(
            f"ws://127.0.0.1:{port}/socket",
            socket=node.lab.connect_locally(node.name, port),
        )
        connection.settimeout(self.timeout)
        connection.send(json.dumps(sign_in))
        return connection


def browser_keys(
    key: ec.EllipticCurvePrivateKey | None = None, auth: bytes = bytes(16)
) -> dict[str, str]:
    """Return the fields of a subscription that hold a browser's keys."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    point = key.public_key().public_bytes(
        serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint
    )
    return {"p256dh": _encode(point), "auth": _encode(auth)}


class _PushHandler(BaseHTTPRequestHandler):
    server: Any

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(self.server.accept(self.path, self.headers, body))
        for name, value in {"Content-Length": "0", **self.server.headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


def _is_signed(authorization: str, key: str, origin: str) -> bool:
    """Check a VAPID header (RFC 8292), without the library that has signed it."""
    match = re.fullmatch(r"vapid t=(.+)\.(.+)\.(.+), ?k=(.+)", authorization)
    if match is None or _decode(match[4]) != _decode(key):
        return False
    header, claims = (json.loads(_decode(part)) for part in match.group(1, 2))
    raw = _decode(match[3])
    signature = encode_dss_signature(int.from_bytes(raw[:32]), int.from_bytes(raw[32:]))
    public = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), _decode(key))
    try:
        public.verify(signature, f"{match[1]}.{match[2]}".encode(), ec.ECDSA(SHA256()))
    except InvalidSignature:
        return False
    return bool(
        header["alg"] == "ES256"
        and claims["aud"] == origin
        and 0 < claims["exp"] - time.time() <= MAX_SIGNATURE_LIFETIME
        and claims["sub"].startswith(("https://", "mailto:"))
    )


def _encode(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


def _decode(text: str) -> bytes:
    return urlsafe_b64decode(text + "==")
