"""
The handshake that authenticates both ends of the client API over loopback TCP.

Python has no Unix sockets on Windows, and any local user can connect to a TCP port. The
node therefore writes a new random secret to ``api.json`` in its private data directory,
and each side proves that it can read that file. The node must prove it too, because
another user could have bound the port after a crash. The secret is never sent.

1. The client sends a random nonce.
2. The node sends its own nonce, followed by ``node_proof``.
3. The client checks that proof and sends ``client_proof``. The API's greeting follows.

Clients import this module, so it must not import Twisted.
"""

import hmac
from typing import Annotated

from msgspec import Meta, Struct

LOOPBACK_HOST = "127.0.0.1"

NONCE_BYTES = 32
PROOF_BYTES = 32
SECRET_BYTES = 32


class ApiEndpoint(Struct, frozen=True, kw_only=True):
    """The contents of ``api.json``."""

    port: Annotated[int, Meta(ge=1, le=65535)]
    secret: Annotated[bytes, Meta(min_length=SECRET_BYTES)]

    def node_proof(self, client_nonce: bytes, node_nonce: bytes) -> bytes:
        """Return the value with which the node shows that it knows the secret."""
        return hmac.digest(self.secret, b"node" + client_nonce + node_nonce, "sha256")

    def client_proof(self, client_nonce: bytes, node_nonce: bytes) -> bytes:
        """Return the value with which the client shows that it knows the secret."""
        return hmac.digest(self.secret, b"client" + client_nonce + node_nonce, "sha256")
