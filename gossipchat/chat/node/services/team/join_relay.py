"""
Carry a joining device's requests to its inviter, and the responses back.

A joiner contacts any member that accepts connections. That member answers if it is the
inviter, and otherwise uses its link to the inviter. Without such a link, it passes the
request on once, to the inviter's address or to its relays.

A forwarding member cannot tell a real request from a made-up one, so every request is
subject to rate limits. Together with the timeout, they bound the pending requests.

The requests of ``services.team.host_requests`` take the same route.
"""

from collections.abc import Awaitable, Callable, Hashable, Sequence

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import PeerError
from gossipchat.base.token_bucket import TokenBucket
from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.node.machines import team_of
from gossipchat.chat.team.joining.join_code import fingerprint_of
from gossipchat.cluster.effects import InviteFrameReceived
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.net.joins import send_invite_query
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.wire.frames import InviteDelivery, InviteQuery, InviteReply

log = Logger()

FORWARD_TIMEOUT = 4.0
"""Seconds that a member waits for the inviter's response."""

STRANGER_RATE = 2.0
"""Maximum join requests per second from one network (see ``site_of``). A device that is
waiting to join sends far fewer."""

MEMBER_RATE = 20.0
"""Maximum join requests per second that a member accepts from all non-members together.
A member forwards no more than this, so the limit also applies to each link."""

TOTAL_LINK_RATE = 100.0
"""Maximum join requests per second from all links together. Each takes about 0.3 ms."""

BURST_SECONDS = 5.0
"""Size of the burst that each rate limit allows, in seconds' worth of requests."""

MAX_SOURCES = 1024

Responder = Callable[[bytes], Awaitable[bytes]]
"""Returns the inviter's encrypted response to a request, or raises ``PeerError``."""


class RequestLimiter:
    """Limit the rate of requests from each source, and from all sources together."""

    def __init__(self, rate_per_source: float, total_rate: float) -> None:
        self._rate_per_source = rate_per_source
        self._total = _bucket(total_rate)
        self._sources = BoundedDict[Hashable, TokenBucket](MAX_SOURCES)

    def allows(self, source: Hashable, now: float) -> bool:
        """Return whether a request is within the rate limits, and count it if so."""
        bucket = self._sources.get(source) or _bucket(self._rate_per_source)
        if bucket.time_until_token(now) or self._total.time_until_token(now):
            return False
        self._sources.put(source, bucket)
        bucket.spend(now)
        self._total.spend(now)
        return True


class JoinRelay:
    """
    Handle the join requests that reach a member of a team.

    Args:
        member: The running member.
        respond: Handles the requests for this device's own invites.
    """

    def __init__(self, member: RunningMember, respond: Responder) -> None:
        self._member = member
        self._net = member.transport
        self._respond = respond
        self._strangers = RequestLimiter(STRANGER_RATE, MEMBER_RATE)
        self._peers = RequestLimiter(MEMBER_RATE, TOTAL_LINK_RATE)
        self._last_ticket = 0
        self._pending: dict[tuple[AuthorKey, int], Deferred[InviteReply]] = {}

    @deferred
    async def handle_query(self, site: str, query: InviteQuery) -> InviteReply:
        """
        Answer a joining device's request, or forward it to the device that invited it.
        """
        if not self._strangers.allows(site, self._net.reactor.seconds()):
            self._net.counters["joins.rate_limited"] += 1
            return InviteReply(delivery=InviteDelivery.BUSY)
        if query.inviter == fingerprint_of(self._member.key):
            return await self._answer(query)
        team = team_of(self._member.peer)
        if team.is_removed:
            # We will never reach the inviter, so the joiner must not wait for that.
            return InviteReply(delivery=InviteDelivery.UNKNOWN_INVITER)
        for device in team.roster.devices:
            if fingerprint_of(device) == query.inviter:
                return await self._forward(device, query)
        return InviteReply(delivery=InviteDelivery.UNKNOWN_INVITER)

    async def deliver(self, device: AuthorKey, payload: bytes) -> bytes | None:
        """Take a request of our own to another device, and return any response."""
        query = InviteQuery(inviter=fingerprint_of(device), payload=payload)
        reply = await self._forward(device, query)
        return reply.payload if reply.delivery is InviteDelivery.DELIVERED else None

    def handle_frame(self, received: InviteFrameReceived) -> None:
        """Handle a join request or response that another member has forwarded to us."""
        frame = received.frame
        if isinstance(frame, InviteReply):
            self._finish((received.peer, frame.ticket), frame)
        elif self._peers.allows(received.peer, self._net.reactor.seconds()):
            self._answer_peer(received.peer, frame)
        else:
            self._net.counters["joins.rate_limited"] += 1

    @deferred
    async def _answer_peer(self, peer: AuthorKey, query: InviteQuery) -> None:
        reply = await self._answer(query)
        self._send(peer, replace(reply, ticket=query.ticket))

    async def _answer(self, query: InviteQuery) -> InviteReply:
        try:
            payload = await self._respond(query.payload)
        except PeerError:
            self._net.counters["joins.dropped"] += 1
            return InviteReply(delivery=InviteDelivery.UNKNOWN_INVITER)
        except Exception:
            # Log only once, so that someone who has found a bug cannot fill the disk.
            if not self._net.counters["joins.failed"]:
                log.failure("internal error; dropped a join request")
            self._net.counters["joins.failed"] += 1
            return InviteReply(delivery=InviteDelivery.OFFLINE)
        return InviteReply(delivery=InviteDelivery.DELIVERED, payload=payload)

    async def _forward(self, inviter: AuthorKey, query: InviteQuery) -> InviteReply:
        self._net.counters["joins.forwarded"] += 1
        self._last_ticket = (self._last_ticket + 1) % 2**32
        forwarded = replace(query, ticket=self._last_ticket, is_forwarded=True)
        if self._send(inviter, forwarded):
            key = (inviter, forwarded.ticket)
            self._pending[key] = Deferred()
            offline = InviteReply(delivery=InviteDelivery.OFFLINE)
            self._net.call_later(FORWARD_TIMEOUT, self._finish, key, offline)
            return await self._pending[key]
        if query.is_forwarded:
            return InviteReply(delivery=InviteDelivery.OFFLINE)
        now = self._net.reactor.seconds()
        addresses = self._member.peer.routing.addresses_toward(inviter, now)
        return await self._ask_any(addresses, forwarded)

    async def _ask_any(
        self, addresses: Sequence[Address], query: InviteQuery
    ) -> InviteReply:
        requests = [
            send_invite_query(self._net, address, query, FORWARD_TIMEOUT)
            for address in addresses
        ]
        for is_success, reply in await DeferredList(requests, consumeErrors=True):
            if is_success and reply.delivery is InviteDelivery.DELIVERED:
                return reply
        return InviteReply(delivery=InviteDelivery.OFFLINE)

    def _send(self, peer: AuthorKey, frame: InviteQuery | InviteReply) -> bool:
        link = self._member.peer.routing.link_to(peer)
        if link is not None:
            self._net.links.send_if_room(link, frame)
        return link is not None

    def _finish(self, key: tuple[AuthorKey, int], reply: InviteReply) -> None:
        pending = self._pending.pop(key, None)
        if pending is not None:
            pending.callback(reply)


def _bucket(rate: float) -> TokenBucket:
    return TokenBucket(burst=round(rate * BURST_SECONDS), interval=1 / rate)
