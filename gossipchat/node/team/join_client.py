"""Send a joining device's messages to its inviter, and retry until it responds."""

import os
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

from gossipchat.errors import DecodeError, PeerError, RefusedError
from gossipchat.net.connections import NetContext
from gossipchat.net.joins import send_invite_query
from gossipchat.team.join_code import JoinCode
from gossipchat.team.join_messages import (
    DenialReason,
    InviterMessage,
    JoinDenial,
    JoinerMessage,
    JoinExchange,
)
from gossipchat.types import Address
from gossipchat.wire.frames import InviteDelivery, InviteQuery, InviteReply

T = TypeVar("T", bound=InviterMessage)

REQUEST_TIMEOUT = 6.0
"""Seconds to wait for a member's reply. This exceeds the member's own wait for the
inviter, so that the member can report that the inviter is offline."""

MIN_RETRY_DELAY = 0.5
MAX_RETRY_DELAY = 4.0

DENIALS = {
    DenialReason.UNKNOWN: (
        "the inviter's node does not know this invite; ask for a new code"
    ),
    DenialReason.USED: (
        "this invite code has already been used; ask for a new one. If nobody should"
        " have used it, tell the inviter"
    ),
    DenialReason.EXPIRED: "this invite code has expired; ask for a new one",
    DenialReason.REVOKED: "this invite code has been revoked; ask for a new one",
    DenialReason.HANDLE_TAKEN: (
        "someone in the team already has this nick, or one that looks like it; choose"
        " another (`gossipchat accept --nick NICK`) and use the same code again"
    ),
    DenialReason.NO_AUTHORITY: (
        "the device that created this code can no longer invite; ask an admin for a new"
        " code"
    ),
    DenialReason.INVALID: (
        "this device cannot be added to the team's roster; ask an admin for a new code"
    ),
    DenialReason.UNAVAILABLE: (
        "the inviter's node could not complete the join; ask the inviter to check"
        " `gossipchat status`, and use the same code again"
    ),
}

INVITER_OFFLINE = "The inviter is offline. Waiting for their node to come back."

PRIVATE_ADDRESSES = (
    " The code has only private addresses, so it works only on the inviter's network."
    " From elsewhere, ask for a new code once a node in the team has a public address."
    " To make this host that node, join through an SSH tunnel: see"
    ' "Add a server to an existing team" in docs/how-to/connect-remote-members.md.'
)

_PROBLEMS = {
    InviteDelivery.BUSY: "is getting too many requests",
    InviteDelivery.UNKNOWN_INVITER: "is not in the inviter's team",
}


class _InviterOfflineError(PeerError):
    """The contacted team member reports that the inviter's device is offline."""


class JoinClient(Struct):
    """
    Send a joiner's requests to its inviter, retrying until one is answered.

    Only a denial signed by the inviter makes the join fail. Any other error may be
    temporary or forged, so it is reported to the user and the request is retried.
    """

    net: NetContext
    code: JoinCode
    on_waiting: Callable[[str], None]
    """Called with an explanation after each round in which the inviter was silent."""
    working_address: Address | None = None
    """The member through which the inviter last responded."""

    async def request(
        self, build: Callable[[bytes], JoinerMessage], expected: type[T]
    ) -> T:
        """
        Send a message to the inviter, retrying until it responds, and return its reply.

        Args:
            build: Returns the message, given the header of its request.
            expected: The type of a positive response.

        Raises:
            RefusedError: The inviter has turned the request down.
        """
        exchange = JoinExchange(self.code, os.urandom)
        payload = exchange.encrypt(build(exchange.header))
        query = InviteQuery(inviter=self.code.inviter, payload=payload)
        delay = MIN_RETRY_DELAY
        while (response := await self._ask_all(query, exchange)) is None:
            await deferLater(self.net.reactor, delay)
            delay = min(2 * delay, MAX_RETRY_DELAY)

        if isinstance(response, JoinDenial):
            raise RefusedError(DENIALS[response.reason])
        if not isinstance(response, expected):
            raise RefusedError("the inviter's node sent an unexpected response")
        return response

    def _ask_all(
        self, query: InviteQuery, exchange: JoinExchange
    ) -> Deferred[InviterMessage | None]:
        """
        Send a join request to every address in the invite code concurrently.

        The Deferred fires with the first valid response, or with None if every request
        fails.
        """
        requests = [
            send_invite_query(self.net, address, query, REQUEST_TIMEOUT).addCallback(
                self._read_reply, address, exchange
            )
            for address in self.code.addresses
        ]
        race: Any = DeferredList(requests, fireOnOneCallback=True, consumeErrors=True)
        # Canceling a DeferredList does not make it fail, so return a plain one.
        result: Deferred[InviterMessage | None] = Deferred()

        def finish(outcome: Any) -> None:
            if result.called:
                return
            if isinstance(outcome, list):
                self.on_waiting(
                    self._explain([failure.value for _, failure in outcome])
                )
                result.callback(None)
            else:
                response, index = outcome
                self.working_address = self.code.addresses[index]
                result.callback(response)

        def close_connections(outcome: Any) -> Any:
            for request in requests:
                request.cancel()
            return outcome

        race.addCallback(finish)
        return result.addBoth(close_connections)

    def _read_reply(
        self, reply: InviteReply, address: Address, exchange: JoinExchange
    ) -> InviterMessage:
        if reply.delivery is InviteDelivery.OFFLINE:
            raise _InviterOfflineError
        if reply.delivery is not InviteDelivery.DELIVERED:
            raise PeerError(f"{address} {_PROBLEMS[reply.delivery]}")
        try:
            return exchange.decrypt(reply.payload)
        except DecodeError:
            raise PeerError(f"{address} sent a forged response") from None

    def _explain(self, errors: list[Exception]) -> str:
        if any(isinstance(error, _InviterOfflineError) for error in errors):
            return INVITER_OFFLINE
        text = (
            "The inviter is offline or cannot be reached"
            f" ({'; '.join(map(str, errors))}). Still trying."
        )
        if all(address.is_private for address in self.code.addresses):
            text += PRIVATE_ADDRESSES
        return text
