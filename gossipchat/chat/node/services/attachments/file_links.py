"""
Create and check the links with which browsers and IRC users fetch attachments.

An ``<img>`` element or a link in an IRC client cannot send a token, and the web UI has
no cookies. The URL itself is therefore the credential. It names a person and a message,
and has a MAC that only this node can compute. The node stores nothing for a link, so
links survive a restart and their number is unlimited.

Access rights are checked each time a link is used. A link therefore stops working when
the message is deleted, the person loses access or is removed. It also ends
with the session that its client signed in with.
"""

from __future__ import annotations

import hmac
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import NamedTuple

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from gossipchat.base.invisible import shorten_file_name
from gossipchat.base.types import AuthorKey, EntryId, PersonId

_KEY_PURPOSE = b"gossipchat file links 1"

MAC_BYTES = 16

MAX_NAME_CHARACTERS = 48
"""Maximum length of the file name at the end of a link, which has to fit on one IRC
line."""

_UNSAFE_IN_NAME = re.compile(r"[^A-Za-z0-9._-]+")


class FileLink(NamedTuple):
    """The contents of a download link, which lets one person fetch one attachment."""

    person: PersonId
    message: EntryId
    session: str
    """The ID of the session that the link ends with."""


class FileLinks:
    """
    Convert between a ``FileLink`` and the path of its URL.

    Args:
        identity: The node's private key, from which the key for the MACs is derived.
    """

    def __init__(self, identity: Ed25519PrivateKey) -> None:
        derivation = HKDF(SHA256(), length=32, salt=None, info=_KEY_PURPOSE)
        self._key = derivation.derive(identity.private_bytes_raw())

    def path(self, link: FileLink, name: str) -> str:
        """
        Return a link's path, relative to the web UI: ``files/TOKEN/NAME``.

        The node ignores the name. It lets IRC clients recognize an image.
        """
        fields = (bytes.fromhex(link.person), *link.message, link.session)
        payload = msgspec.msgpack.encode(fields)
        token = urlsafe_b64encode(self._mac(payload) + payload).rstrip(b"=").decode()
        ascii_name = _UNSAFE_IN_NAME.sub("_", name)
        safe_name = shorten_file_name(ascii_name, MAX_NAME_CHARACTERS).strip(".")
        return f"files/{token}/{safe_name or 'file'}"

    def check(self, token: bytes) -> FileLink | None:
        """
        Decode a download link's token, or return None if this node did not issue it.
        """
        try:
            decoded = urlsafe_b64decode(token + b"==")
        except ValueError:
            return None
        payload = decoded[MAC_BYTES:]
        if not hmac.compare_digest(decoded[:MAC_BYTES], self._mac(payload)):
            return None
        person, author, epoch, seq, session = msgspec.msgpack.decode(payload)
        message = EntryId(author=AuthorKey(author), epoch=epoch, seq=seq)
        return FileLink(PersonId(person.hex()), message, session)

    def _mac(self, payload: bytes) -> bytes:
        return hmac.digest(self._key, payload, "sha256")[:MAC_BYTES]
