"""Send a joining device's messages to its inviter, and retry until it responds."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

from msgspec import Struct, field
from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.base.backoff import backoff
from gossipchat.base.errors import DecodeError, PeerError, RefusedError
from gossipchat.base.types import Address
from gossipchat.chat.team.joining.join_code import MAX_CODE_ADDRESSES, JoinCode
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    InviterMessage,
    JoinDenial,
    JoinerMessage,
    JoinExchange,
)
from gossipchat.cluster.member.net.addresses import ANY_ADDRESS, external_addresses
from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.member.net.discovery import search_for_inviter
from gossipchat.cluster.member.net.joins import send_invite_query
from gossipchat.cluster.wire.frames import InviteDelivery, InviteQuery, InviteReply

log = Logger()

T = TypeVar("T", bound=InviterMessage)

REQUEST_TIMEOUT = 6.0
"""Seconds to wait for a member's reply. This exceeds the member's own wait for the
inviter, so that the member can report that the inviter is offline."""

MIN_RETRY_DELAY = 0.5
MAX_RETRY_DELAY = 4.0
APPROVAL_POLL_INTERVAL = 2.0

_AWAITING_APPROVAL = JoinDenial(reason=DenialReason.AWAITING_APPROVAL)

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
        " another nick, and use the same code again (`gossipchat accept --nick NICK`)"
    ),
    DenialReason.NO_AUTHORITY: (
        "the device that created this code can no longer invite; ask an admin for a new"
        " code"
    ),
    DenialReason.INVALID: (
        "this device cannot be added to the team's roster; ask an admin for a new code"
    ),
    DenialReason.HAS_LIVE_KEYS: "the inviter's node sent an unexpected response",
    DenialReason.UNAVAILABLE: (
        "the inviter's node could not complete the join; ask the inviter to check"
        " its warnings (`gossipchat status`), and use the same code again"
    ),
}

# Each explanation of a delay has two sentences: the problem, and the next step.

INVITER_OFFLINE = (
    "The inviter is offline. Ask them to start gossipchat, and joining will continue."
)

NO_NETWORK = "This computer is not on a network. Connect it, and joining will continue."

NO_COMMON_IP_VERSION = (
    "The code has only IPv{theirs} addresses, and this computer cannot use IPv{theirs}."
    " Switch to another network, or ask for a new code from a node that has an"
    " IPv{ours} address and runs with --listen [::]:7946."
)

PRIVATE_ADDRESSES = (
    "Cannot reach the inviter at {addresses}, so they are offline or on another"
    " network. Ask them to start gossipchat on your network, or to add a server to the"
    " team and send you a new code."
)

PUBLIC_ADDRESSES = (
    "Cannot reach the team at {addresses}. Ask the inviter to check that gossipchat is"
    " running there, and that no firewall blocks the port."
)

PROXY_FAILED = (
    "Cannot reach the team: {error}. Check your proxy settings (HTTPS_PROXY), and ask"
    " the inviter whether their server is running."
)

BUSY = "The team is getting too many requests. Wait, and joining will continue."

WRONG_TEAM = (
    "The computer at {addresses} is not in the inviter's team. Ask for a new code."
)


class _UndeliveredError(PeerError):
    """A node has responded, but could not pass the request on to the inviter."""

    def __init__(self, address: Address, delivery: InviteDelivery) -> None:
        super().__init__(f"{address} responded with {delivery.name}")
        self.delivery = delivery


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
    may_search_lan: bool = False
    """Whether to look for the inviter with beacons, in case its address has changed."""
    awaiting_approval: str = "Waiting for an admin to approve this computer."
    """The explanation while that is necessary."""
    working_address: Address | None = None
    """The member through which the inviter last responded."""
    _found: list[Address] = field(default_factory=list)
    """The latest addresses at which beacons have claimed that the inviter is."""
    _errors: dict[Address, Exception] = field(default_factory=dict)
    """Why each address failed in the latest round."""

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
        while (response := await self._ask(build)) == _AWAITING_APPROVAL:
            self.on_waiting(self.awaiting_approval)
            await deferLater(self.net.reactor, APPROVAL_POLL_INTERVAL)
        if isinstance(response, JoinDenial):
            raise RefusedError(DENIALS[response.reason])
        if not isinstance(response, expected):
            raise RefusedError("the inviter's node sent an unexpected response")
        return response

    async def _ask(self, build: Callable[[bytes], JoinerMessage]) -> InviterMessage:
        exchange = JoinExchange(self.code, os.urandom)
        payload = exchange.encrypt(build(exchange.header))
        query = InviteQuery(inviter=self.code.inviter, payload=payload)
        failures = 0
        with self._searching_lan():
            while (response := await self._ask_all(query, exchange)) is None:
                delay = backoff(failures, MIN_RETRY_DELAY, MAX_RETRY_DELAY)
                await deferLater(self.net.reactor, delay)
                failures += 1
                # There is no problem to report while a new address has yet to be tried.
                if self._errors.keys() >= set(self._found):
                    self.on_waiting(self._explain())
        return response

    @contextmanager
    def _searching_lan(self) -> Iterator[None]:
        is_on_this_host = all(address.is_loopback for address in self.code.addresses)
        if is_on_this_host or not self.may_search_lan:
            yield
            return
        search = Deferred.fromCoroutine(
            search_for_inviter(self.net, self.code.inviter, self._handle_found)
        )
        search.addErrback(lambda failure: failure.trap(CancelledError))
        try:
            yield
        finally:
            search.cancel()

    def _handle_found(self, address: Address) -> None:
        if address not in self._found:
            self._found = [*self._found, address][-MAX_CODE_ADDRESSES:]

    def _ask_all(
        self, query: InviteQuery, exchange: JoinExchange
    ) -> Deferred[InviterMessage | None]:
        """
        Send a join request to every known address concurrently.

        The Deferred fires with the first valid response, or with None if every request
        fails.
        """
        addresses = list(dict.fromkeys([*self.code.addresses, *self._found]))
        requests = [
            send_invite_query(self.net, address, query, REQUEST_TIMEOUT).addCallback(
                self._read_reply, address, exchange
            )
            for address in addresses
        ]
        race: Any = DeferredList(requests, fireOnOneCallback=True, consumeErrors=True)
        # Canceling a DeferredList does not make it fail, so return a plain one.
        result: Deferred[InviterMessage | None] = Deferred()

        def finish(outcome: Any) -> None:
            if result.called:
                return
            if isinstance(outcome, list):
                errors = [failure.value for _, failure in outcome]
                self._record_errors(dict(zip(addresses, errors, strict=True)))
                result.callback(None)
            else:
                response, index = outcome
                self.working_address = addresses[index]
                result.callback(response)

        def close_connections(outcome: Any) -> Any:
            for request in requests:
                request.cancel()
            return outcome

        race.addCallback(finish)
        return result.addBoth(close_connections)

    def _record_errors(self, errors: dict[Address, Exception]) -> None:
        details = "; ".join(map(str, errors.values()))
        if details != "; ".join(map(str, self._errors.values())):
            log.info("cannot reach the inviter: {details}", details=details)
        self._errors = errors

    def _read_reply(
        self, reply: InviteReply, address: Address, exchange: JoinExchange
    ) -> InviterMessage:
        if reply.delivery is not InviteDelivery.DELIVERED:
            raise _UndeliveredError(address, reply.delivery)
        try:
            return exchange.decrypt(reply.payload)
        except DecodeError:
            raise PeerError(f"{address} sent a forged response") from None

    def _explain(self) -> str:
        """Say why the latest round has failed, and what the user can do about it."""
        deliveries = {
            address: error.delivery
            for address, error in self._errors.items()
            if isinstance(error, _UndeliveredError)
        }
        if InviteDelivery.OFFLINE in deliveries.values():
            return INVITER_OFFLINE
        if InviteDelivery.BUSY in deliveries.values():
            return BUSY
        # An inviter's private address is silent for everyone on another network.
        if deliveries.keys() >= set(_public(self._errors) or self._errors):
            return WRONG_TEAM.format(addresses=_list(deliveries))
        for address, error in self._errors.items():
            if self.net.proxy is not None and self.net.proxy.applies_to(address):
                return PROXY_FAILED.format(error=str(error).rstrip("."))
        return explain_unreachable(self.code.addresses, external_addresses(ANY_ADDRESS))


def explain_unreachable(theirs: Sequence[Address], ours: Sequence[Address]) -> str:
    """Explain why a host with our addresses gets no response from those in a code."""
    if not all(address.is_loopback for address in theirs):
        if not ours:
            return NO_NETWORK
        if set(map(_ip_version, theirs)).isdisjoint(map(_ip_version, ours)):
            return NO_COMMON_IP_VERSION.format(
                theirs=_ip_version(theirs[0]), ours=_ip_version(ours[0])
            )
    if public := _public(theirs):
        return PUBLIC_ADDRESSES.format(addresses=_list(public))
    return PRIVATE_ADDRESSES.format(addresses=_list(theirs))


def _public(addresses: Iterable[Address]) -> list[Address]:
    return [each for each in addresses if not (each.is_private or each.is_loopback)]


def _ip_version(address: Address) -> int:
    return 6 if ":" in address.host else 4


def _list(addresses: Iterable[Address]) -> str:
    return " or ".join(map(str, addresses))
