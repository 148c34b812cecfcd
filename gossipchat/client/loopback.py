"""Connect to a node's API over loopback TCP, as clients do on Windows."""

import hmac
import os
import socket
from pathlib import Path

import msgspec

from gossipchat.api.handshake import (
    LOOPBACK_HOST,
    NONCE_BYTES,
    PROOF_BYTES,
    ApiEndpoint,
)


def connect_over_loopback(path: Path, timeout: float) -> socket.socket:
    """
    Return an authenticated, non-blocking connection to a node.

    Args:
        path: The node's ``api.json``.
        timeout: Seconds to wait for each step of the handshake.

    Raises:
        TimeoutError: The process listening on the port does not respond.
        OSError: The file cannot be read, or the node that wrote it is not listening.
    """
    try:
        endpoint = msgspec.json.decode(path.read_bytes(), type=ApiEndpoint)
    except msgspec.DecodeError:
        raise ConnectionError(f"{path} is invalid") from None
    sock = socket.create_connection((LOOPBACK_HOST, endpoint.port), timeout)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        authenticate(sock, endpoint)
    except BaseException:
        sock.close()
        raise
    sock.setblocking(False)
    return sock


def authenticate(sock: socket.socket, endpoint: ApiEndpoint) -> None:
    """Perform the handshake on a blocking socket, or raise ``OSError``."""
    client_nonce = os.urandom(NONCE_BYTES)
    sock.sendall(client_nonce)
    node_nonce = _receive_exactly(sock, NONCE_BYTES)
    proof = _receive_exactly(sock, PROOF_BYTES)
    if not hmac.compare_digest(proof, endpoint.node_proof(client_nonce, node_nonce)):
        raise ConnectionError("another program is listening on the node's port")
    sock.sendall(endpoint.client_proof(client_nonce, node_nonce))


def _receive_exactly(sock: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = sock.recv(size - len(data))
        if not chunk:
            raise ConnectionError("the connection was closed during the handshake")
        data += chunk
    return data
