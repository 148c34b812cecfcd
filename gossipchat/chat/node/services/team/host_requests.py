"""
Ask another node of the team to do something, such as a laptop asking a server.

A *host request* travels like a join request, so it reaches a node behind NAT too. The
asking device signs it, and seals it for the host together with a new key for the
response. The members in between can therefore neither read nor alter either of them.

They could repeat a request. To prevent that without relying on clocks, a request has to
quote the host's current *challenge*, and the host remembers every request that has
quoted it. The challenge changes when the host restarts or remembers too many.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Annotated, Any, Generic, NamedTuple, TypeVar, get_args

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import Meta, Struct, msgpack
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from gossipchat.base.errors import DecodeError, GossipChatError, RefusedError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import Bytes32, try_decode
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.team.encryption_keys import seal
from gossipchat.cluster.log.batch import SIGNATURE_BYTES, is_valid_signature
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.wire.frames import Key

Response = TypeVar("Response")
Request = TypeVar("Request", bound="HostRequest[Any]")

PREFIX = b"gc-host1"
"""Starts a host request, at the offset where a join request has its invite's ID."""

ATTEMPTS = 4
RETRY_DELAY = 0.3
"""Seconds between two attempts. One attempt waits a few seconds for the response."""

MAX_REMEMBERED = 256
"""Number of requests after which a host changes its challenge."""

_DOMAIN = b"gossipchat host request 1\0"
_NONCE_BYTES = 12

Deliver = Callable[[AuthorKey, bytes], Awaitable[bytes | None]]
"""Takes bytes to a node's ``respond``, and returns the result, or None on failure."""


class HostRequest(Struct, Generic[Response], frozen=True, kw_only=True):
    """
    The base of all requests. A subclass needs a tag, and must stay below 700 bytes.
    """


class Done(Struct, frozen=True):
    """The response to a request that has no result."""


class Asker(NamedTuple):
    """The authenticated sender of a request."""

    person: PersonId
    device: AuthorKey
    is_admin: bool
    """Whether the person is an admin or the team's owner. Outside a team, they are."""

    def require_admin(self, action: str) -> None:
        """Raise ``RefusedError`` unless the asker is an admin."""
        if not self.is_admin:
            raise RefusedError(f"only the team's owner and admins can {action}")


class _Signed(Struct, frozen=True, array_like=True):
    device: Key
    signature: Annotated[
        bytes, Meta(min_length=SIGNATURE_BYTES, max_length=SIGNATURE_BYTES)
    ]
    response_key: Bytes32
    challenge: bytes
    body: bytes


class _Answer(Struct, frozen=True, array_like=True, kw_only=True):
    body: bytes = b""
    error: str = ""
    challenge: bytes = b""
    """If set, nothing was done, and the request has to be repeated with this."""


class _Tagged(Struct, frozen=True):
    type: str


class HostRequests:
    """
    Sends this node's host requests, and answers those of other nodes.

    Attributes:
        deliver: Carries a request to another node. The service sets this in a team.
    """

    deliver: Deliver

    def __init__(self, member: RunningMember) -> None:
        self._member = member
        self._people = chat_of(member.peer).people
        self._handlers: dict[object, tuple[type, Callable[..., Awaitable[Any]]]] = {}
        self._challenge = os.urandom(16)
        self._answers: dict[bytes, Signal[_Answer]] = {}
        self._challenges: dict[AuthorKey, bytes] = {}

    def register(
        self, kind: type[Request], handler: Callable[[Asker, Request], Awaitable[Any]]
    ) -> None:
        """Set the handler for one type of request. It must check the asker's rights."""
        self._handlers[kind.__struct_config__.tag] = (kind, handler)

    @deferred
    async def ask(self, host: AuthorKey, request: HostRequest[Response]) -> Response:
        """
        Have a node carry out a request. It can be this node, even outside a team.

        Raises:
            RefusedError: The node has refused, or has not answered. In the second case,
                it may have carried out the request all the same.
        """
        if host == self._member.key:
            _, handler = self._handlers[request.__struct_config__.tag]
            asker = self._asker(self._people.owner, host)
            response: Response = await handler(asker, request)
            return response
        name = self._name_of(host)
        answer = await self._exchange(host, msgpack.encode(request))
        if answer is None and self.is_online(host):
            raise RefusedError(
                f"{name} is online, but did not answer; try again, and check that TCP"
                " to its port is not blocked (see `gossipchat status`)"
            )
        if answer is None:
            raise RefusedError(
                f"{name} cannot be reached: it is offline, or something blocks TCP to"
                " it; check `gossipchat status`, and try again"
            )
        if answer.error:
            raise RefusedError(escape_invisible(answer.error))
        (kind,) = get_args(vars(type(request))["__orig_bases__"][0])
        decoded: Response | None = try_decode(answer.body, kind)
        if decoded is None:
            raise RefusedError(f"{name} sent an invalid response")
        return decoded

    def is_online(self, host: AuthorKey) -> bool:
        """Return whether another node is a live member, and so can be asked."""
        name = self._member.peer.name_of(host)
        member = None if name is None else self._member.members.named(name)
        return member is not None and member.status in (Status.ALIVE, Status.SUSPECT)

    def is_request(self, payload: bytes) -> bool:
        """Return whether a payload is for ``respond``, instead of a join request."""
        return payload.startswith(PREFIX)

    async def respond(self, payload: bytes) -> bytes:
        """
        Carry out another node's request, and return the encrypted response.

        Raises:
            DecodeError: The request is not from a team member, or not for this node.
        """
        local_key = self._member.key
        cipher = chat_of(self._member.peer).private_rooms.cipher
        plaintext = cipher.unseal(_DOMAIN + local_key, payload.removeprefix(PREFIX))
        signed = try_decode(plaintext or b"", _Signed)
        if signed is None or not self._is_authentic(signed):
            raise DecodeError("host request", len(payload), "a member's signature")
        answer = await self._answer_once(signed)
        nonce = os.urandom(_NONCE_BYTES)
        encrypt = ChaCha20Poly1305(signed.response_key).encrypt
        return nonce + encrypt(nonce, msgpack.encode(answer), None)

    # --- Asking -----------------------------------------------------------------------

    async def _exchange(self, host: AuthorKey, body: bytes) -> _Answer | None:
        # All attempts share one key, by which the host recognizes a repeated request.
        key = os.urandom(32)
        for _ in range(ATTEMPTS):
            response = await self.deliver(host, self._seal(host, key, body))
            answer = _open_answer(key, response or b"")
            if answer is None:
                await deferLater(self._member.reactor, RETRY_DELAY)
            elif answer.challenge:
                self._challenges[host] = answer.challenge
            else:
                return answer
        return None

    def _seal(self, host: AuthorKey, response_key: bytes, body: bytes) -> bytes:
        challenge = self._challenges.get(host, b"")
        claim = _claim(host, response_key, challenge, body)
        signature = self._member.transport.identity.sign(claim)
        signed = _Signed(self._member.key, signature, response_key, challenge, body)
        public_key = self._people.devices.encryption_key_of(host, None) or b""
        sealed = seal(public_key, _DOMAIN + host, msgpack.encode(signed))
        if sealed is None:
            raise RefusedError(f"{self._name_of(host)} is not in the team")
        return PREFIX + sealed

    def _name_of(self, host: AuthorKey) -> str:
        return self._people.devices.name_of(host) or f"the node {host.hex()[:8]}"

    # --- Answering --------------------------------------------------------------------

    def _is_authentic(self, signed: _Signed) -> bool:
        roster = self._people.roster
        # A hosted device never asks. Its host has the key, and must not gain its rank.
        if roster is None or signed.device not in roster.nodes:
            return False
        local_key = self._member.key
        claim = _claim(local_key, signed.response_key, signed.challenge, signed.body)
        return is_valid_signature(signed.device, signed.signature, claim)

    def _asker(self, person: PersonId, device: AuthorKey) -> Asker:
        people = self._people
        is_admin = people.roster is None or people.is_team_admin(person)
        return Asker(person, device, is_admin and people.devices.is_admitted(device))

    async def _answer_once(self, signed: _Signed) -> _Answer:
        id = signed.device + signed.response_key
        if id in self._answers:
            return await self._answers[id].wait()
        if len(self._answers) >= MAX_REMEMBERED:
            self._answers.clear()
            self._challenge = os.urandom(16)
        if signed.challenge != self._challenge:
            return _Answer(challenge=self._challenge)
        signal = self._answers[id] = Signal[_Answer]()
        Deferred.fromCoroutine(self._carry_out(signed)).addBoth(signal.fire)
        return await signal.wait()

    async def _carry_out(self, signed: _Signed) -> _Answer:
        tagged = try_decode(signed.body, _Tagged)
        kind, handler = self._handlers.get(tagged and tagged.type, (None, None))
        request = None if kind is None else try_decode(signed.body, kind)
        if request is None or handler is None:
            return _Answer(error="that node runs a version that does not support this")
        person = self._people.devices.person_on(signed.device)
        asker = self._asker(person, signed.device)
        try:
            return _Answer(body=msgpack.encode(await handler(asker, request)))
        except GossipChatError as exc:
            return _Answer(error=str(exc))


def _claim(
    host: AuthorKey, response_key: bytes, challenge: bytes, body: bytes
) -> bytes:
    return _DOMAIN + msgpack.encode((host, response_key, challenge, body))


def _open_answer(key: bytes, response: bytes) -> _Answer | None:
    nonce = response[:_NONCE_BYTES]
    with suppress(InvalidTag, ValueError):
        plaintext = ChaCha20Poly1305(key).decrypt(nonce, response[_NONCE_BYTES:], None)
        return try_decode(plaintext, _Answer)
    return None
