"""
The messages between a joining device and its inviter, and their end-to-end encryption.

A join takes two round trips. Each is independent, and can be repeated:

1. ``JoinInquiry`` and ``JoinOffer``. The joiner learns whether the code is valid, and
   which team and person its device has to consent to. Nothing changes.
2. ``JoinApplication`` and ``JoinApproval``. The inviter uses up the invite and signs
   the device's key.

A request is encrypted under the code's secret, which proves to the inviter that the
joiner has the code. A response is sealed with HPKE for a one-time key from the request,
and is signed by the device that the code names. Members that forward these messages
therefore cannot read or alter them, and even someone who has seen the code cannot pose
as the inviter.

A server cannot connect to an admin's laptop, so it joins in the opposite direction. The
server issues the code, and the inviter sends the offer and the approval as requests:

1. ``ServerOffer`` and ``JoinApplication``.
2. ``ServerApproval`` and ``ServerJoined``.
"""

from collections.abc import Callable
from enum import StrEnum
from hashlib import sha256
from typing import Annotated, Any, Self

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta, Struct, msgpack

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey, seal, unseal
from gossipchat.chat.team.joining.join_code import (
    MAX_CODE_ADDRESSES,
    JoinCode,
    fingerprint_of,
)
from gossipchat.chat.team.person import CheckedPersonId
from gossipchat.chat.team.roster.statements import (
    MAX_NAME_CHARACTERS,
    Team,
    public_key_of,
)
from gossipchat.cluster.log.batch import SIGNATURE_BYTES, is_valid_signature
from gossipchat.cluster.wire.frames import Key

RandomBytes = Callable[[int], bytes]

INVITE_ID_BYTES = 8
KEY_BYTES = 32

MAX_APPROVAL_STATEMENTS = 64

_ID_DOMAIN = b"gossipchat join id 1\0"
_DEVICE_DOMAIN = b"gossipchat join device 1\0"
_REQUEST_DOMAIN = b"gossipchat join request 1\0"
_RESPONSE_DOMAIN = b"gossipchat join response 1\0"
_INQUIRY_DOMAIN = b"gossipchat join inquiry 1\0"
_APPLICATION_DOMAIN = b"gossipchat join application 1\0"
_INVITER_DOMAIN = b"gossipchat join inviter 1\0"

_NONCE = bytes(12)
"""A constant nonce is safe, because each key is derived from a one-time public key."""

_Name = Annotated[str, Meta(max_length=MAX_NAME_CHARACTERS)]
_Signature = Annotated[bytes, Meta(min_length=64, max_length=64)]


class DenialReason(StrEnum):
    """Why an inviter turns a device away."""

    UNKNOWN = "unknown"
    USED = "used"
    EXPIRED = "expired"
    REVOKED = "revoked"
    HANDLE_TAKEN = "handle_taken"
    NO_AUTHORITY = "no_authority"
    """The inviter has been removed or demoted, or has another primary device now."""
    INVALID = "invalid"
    """The roster's rules or limits do not allow this device."""
    UNAVAILABLE = "unavailable"
    """The inviter cannot write to its disk, or is shutting down."""
    AWAITING_APPROVAL = "awaiting_approval"
    """
    An admin has yet to approve a hosted person's computer, which should ask again.
    """
    HAS_LIVE_KEYS = "has_live_keys"
    """A new server's key-value store has values, and a team has no such store."""


class _Message(Struct, frozen=True, array_like=True, kw_only=True):
    pass


class JoinInquiry(_Message, frozen=True, kw_only=True, tag=1):
    """
    A joining device's first request, which asks what an invite is for.

    The response names the team and, for a device invite, the person to be linked to.
    """

    device: Key
    signature: _Signature
    """The device's signature on ``inquiry_claim``. A used invite still answers the
    device that used it, whose public key is not secret."""


class JoinApplication(_Message, frozen=True, kw_only=True, tag=2):
    """A joining device's request to redeem an invite and be added to the roster."""

    device: Key
    consent: SignedEncryptionKey
    handle: _Name
    signature: _Signature
    """The device's signature on ``application_claim``. The ``consent`` signature is
    public within the team, so it does not prove who sent this request."""


class JoinOffer(_Message, frozen=True, kw_only=True, tag=3):
    """The inviter's description of a valid invite: which team and person it is for."""

    recovery_public_key: Key
    team_name: _Name
    person: CheckedPersonId | None
    """The person whom the device would be linked to, or None for a new person."""
    inviter_handle: _Name


class JoinApproval(_Message, frozen=True, kw_only=True, tag=4):
    """
    The inviter's confirmation that a joining device was added to the team's roster.
    """

    statements: Annotated[tuple[bytes, ...], Meta(max_length=MAX_APPROVAL_STATEMENTS)]
    """The roster statements that admit the device."""
    handle: _Name
    """The current handle of the device's person."""
    addresses: Annotated[tuple[_Name, ...], Meta(max_length=MAX_CODE_ADDRESSES)]
    """Addresses of members that accept connections now. The addresses in the invite
    code may be out of date."""
    order_key: Annotated[int, Meta(ge=0)] = 0
    """The order key that the inviter has reached, or 0 if it runs without chat."""


class JoinDenial(_Message, frozen=True, kw_only=True, tag=5):
    """The inviter's refusal of a join request. The invite and roster are unchanged."""

    reason: DenialReason


class ServerOffer(_Message, frozen=True, kw_only=True, tag=6):
    """An admin's request that a new server apply to join the team. Nothing changes."""

    offer: JoinOffer


class ServerApproval(_Message, frozen=True, kw_only=True, tag=7):
    """An admin's proof that a server is on the roster, which uses up its code."""

    offer: JoinOffer
    approval: JoinApproval


class ServerJoined(_Message, frozen=True, kw_only=True, tag=8):
    """A server's confirmation that it has stored its team, and is restarting."""


JoinerMessage = JoinInquiry | JoinApplication
InviterMessage = JoinOffer | JoinApproval | JoinDenial
ServerRequest = ServerOffer | ServerApproval
ServerResponse = JoinApplication | ServerJoined | JoinDenial

_SERVER_REQUEST_DECODER = msgpack.Decoder(ServerRequest)
_SERVER_RESPONSE_DECODER = msgpack.Decoder(ServerResponse)
_REQUEST_DECODER: msgpack.Decoder[JoinerMessage] = msgpack.Decoder(JoinerMessage)
_RESPONSE_DECODER: msgpack.Decoder[InviterMessage] = msgpack.Decoder(InviterMessage)


def invite_id(secret: bytes) -> bytes:
    """Return the public ID by which the inviter finds an invite."""
    return _derive(secret, _ID_DOMAIN)[:INVITE_ID_BYTES]


def derive_device_key(identity: Ed25519PrivateKey, code: JoinCode) -> Ed25519PrivateKey:
    """
    Derive the new identity key that a node uses in the team that it is joining.

    The key is derived instead of stored. A join that is interrupted after the inviter
    has used up the invite can thus be repeated, although the joiner has saved nothing.

    Codes for a new person and for a linked device yield different keys. Otherwise, an
    inviter could trick a newcomer into consenting to be one of the inviter's own
    devices, and later get the newcomer's key barred by removing that device.
    """
    seed = _derive_for_team(identity.private_bytes_raw(), code)
    return Ed25519PrivateKey.from_private_bytes(seed)


def derive_encryption_key(
    current: X25519PrivateKey, code: JoinCode
) -> X25519PrivateKey:
    """Derive a node's new encryption key, in the same way as its new identity key."""
    seed = _derive_for_team(current.private_bytes_raw(), code)
    return X25519PrivateKey.from_private_bytes(seed)


def inquiry_claim(header: bytes) -> bytes:
    """Return the bytes that a joining device signs to prove that it sent an inquiry."""
    return _INQUIRY_DOMAIN + header


def application_claim(team: Team, header: bytes, handle: str) -> bytes:
    """
    Return the bytes that a joining device signs to prove that it sent a join request.
    """
    return _APPLICATION_DOMAIN + team.id + header + handle.encode()


class JoinExchange:
    """
    Encrypts one request from a joining device, and decrypts the inviter's response.

    Use an instance only once.

    Attributes:
        header: The part of the request that is not encrypted.
    """

    def __init__(self, code: JoinCode, random_bytes: RandomBytes) -> None:
        self._code = code
        self._reply_key = X25519PrivateKey.from_private_bytes(random_bytes(KEY_BYTES))
        reply_public_key = self._reply_key.public_key().public_bytes_raw()
        self.header = invite_id(code.secret) + reply_public_key
        self._request = b""

    def encrypt(self, message: JoinerMessage | ServerRequest) -> bytes:
        """Encrypt a message for the inviter, and return the bytes to send."""
        if self._request:
            raise RuntimeError("a join exchange can encrypt only one message")
        cipher = _request_cipher(self._code.secret, self._code.inviter, self.header)
        ciphertext = cipher.encrypt(_NONCE, msgpack.encode(message), None)
        self._request = self.header + ciphertext
        return self._request

    def decrypt(self, response: bytes) -> InviterMessage:
        """
        Decrypt the inviter's response, verify its signature, and return the message.

        Raises:
            DecodeError: This is not the inviter's response to this request.
        """
        message: InviterMessage = _decode(_RESPONSE_DECODER, self._open(response))
        if isinstance(message, JoinOffer):
            is_for_device = message.person is not None
            if is_for_device != self._code.is_for_device:
                raise DecodeError(
                    "join offer",
                    message.person,
                    "the kind of invite (person or device) that the code is for",
                )
        return message

    def decrypt_from_server(self, response: bytes) -> ServerResponse:
        """Decrypt and verify a server's response, in the same way as ``decrypt``."""
        body = self._open(response)
        message: ServerResponse = _decode(_SERVER_RESPONSE_DECODER, body)
        return message

    def _open(self, response: bytes) -> bytes:
        plaintext = unseal(self._reply_key, _response_context(self._request), response)
        if plaintext is None:
            raise DecodeError("join response", len(response), "a valid tag")
        inviter = AuthorKey(plaintext[:KEY_BYTES])
        signature = plaintext[KEY_BYTES : KEY_BYTES + SIGNATURE_BYTES]
        body = plaintext[KEY_BYTES + SIGNATURE_BYTES :]
        claim = _response_claim(self._request, body)
        is_inviter = fingerprint_of(inviter) == self._code.inviter
        if not (is_inviter and is_valid_signature(inviter, signature, claim)):
            raise DecodeError("join response", inviter, "the inviter's signature")
        return body


class EncryptedJoinRequest(Struct, frozen=True):
    """A joining device's encrypted request, which the inviter decrypts and answers."""

    encoded: bytes

    @classmethod
    def parse(cls, encoded: bytes) -> Self:
        """Wrap a received join request, or raise ``DecodeError`` if it is too short."""
        if len(encoded) <= INVITE_ID_BYTES + KEY_BYTES:
            raise DecodeError("join request", len(encoded), "a header and a message")
        return cls(encoded)

    @property
    def header(self) -> bytes:
        """The invite's ID, followed by the key to which the response is encrypted."""
        return self.encoded[: INVITE_ID_BYTES + KEY_BYTES]

    @property
    def invite_id(self) -> bytes:
        """The ID of the invite that the sender claims to have."""
        return self.encoded[:INVITE_ID_BYTES]

    def decrypt(self, secret: bytes, inviter: AuthorKey) -> JoinerMessage:
        """Decrypt the request with the invite's secret, or raise ``DecodeError``."""
        message: JoinerMessage = _decode(_REQUEST_DECODER, self._open(secret, inviter))
        return message

    def decrypt_as_server(self, secret: bytes, server: AuthorKey) -> ServerRequest:
        """Decrypt a request to a server, in the same way as ``decrypt``."""
        plaintext = self._open(secret, server)
        message: ServerRequest = _decode(_SERVER_REQUEST_DECODER, plaintext)
        return message

    def _open(self, secret: bytes, receiver: AuthorKey) -> bytes:
        cipher = _request_cipher(secret, fingerprint_of(receiver), self.header)
        return _decrypt(cipher, self.encoded[len(self.header) :])

    def respond(
        self, message: InviterMessage | ServerResponse, key: Ed25519PrivateKey
    ) -> bytes:
        """
        Sign and encrypt a response.

        Raises:
            DecodeError: The request's one-time key is invalid.
        """
        reply_key = self.header[INVITE_ID_BYTES:]
        body = msgpack.encode(message)
        signature = key.sign(_response_claim(self.encoded, body))
        plaintext = public_key_of(key) + signature + body
        response = seal(reply_key, _response_context(self.encoded), plaintext)
        if response is None:
            raise DecodeError("join request", reply_key, "an X25519 key")
        return response


def _derive(material: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), length=KEY_BYTES, salt=None, info=purpose).derive(material)


def _derive_for_team(private_key: bytes, code: JoinCode) -> bytes:
    purpose = _DEVICE_DOMAIN + code.inviter + bytes([code.is_for_device])
    return _derive(private_key + code.secret, purpose)


def _request_cipher(secret: bytes, inviter: bytes, header: bytes) -> ChaCha20Poly1305:
    # The key is not bound to the team, because the joiner does not know it yet. The
    # inviter's device belongs to only one team, so its fingerprint is enough.
    return ChaCha20Poly1305(_derive(secret, _REQUEST_DOMAIN + inviter + header))


def _response_context(request: bytes) -> bytes:
    return _RESPONSE_DOMAIN + sha256(request).digest()


def _response_claim(request: bytes, body: bytes) -> bytes:
    return _INVITER_DOMAIN + sha256(request).digest() + body


def _decrypt(cipher: ChaCha20Poly1305, ciphertext: bytes) -> bytes:
    try:
        return cipher.decrypt(_NONCE, ciphertext, None)
    except InvalidTag:
        raise DecodeError("join message", len(ciphertext), "a valid tag") from None


def _decode(decoder: msgpack.Decoder[Any], plaintext: bytes) -> Any:
    try:
        return decoder.decode(plaintext)
    except (msgspec.DecodeError, ValueError, RecursionError) as exc:
        raise DecodeError("join message", str(exc), "valid fields") from None
