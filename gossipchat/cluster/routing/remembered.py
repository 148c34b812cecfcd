"""
Check who answers at a remembered address, before joining or starting a push/pull there.

Addresses are reused, and a single push/pull with a stranger would merge two clusters.
The node at the address must therefore have a key that we know, or the name that we
expect. The key admits members that were renamed or have swapped addresses, and the name
admits reinstalled members and Serf agents. This prevents accidents. Only a cluster key
keeps out an attacker.
"""

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.cluster.effects import Notify
from gossipchat.cluster.membership.events import (
    JoinClusterRequest,
    JoinFailed,
    OpenStream,
    StreamFailed,
)
from gossipchat.cluster.routing import reachability
from gossipchat.cluster.routing.events import Effect, PassUp
from gossipchat.cluster.routing.state import RoutingState
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Err, Message, Ping


class AddressCheck(Struct, frozen=True, eq=False):
    """The handle for a TCP ping that a join or a push/pull is waiting for."""

    request: JoinClusterRequest | OpenStream
    asks_for_key: bool


def check(request: JoinClusterRequest | OpenStream) -> Effect:
    """Hold back a request until a member has answered at its address."""
    return _ping(AddressCheck(request=request, asks_for_key=True))


def handle_response(
    state: RoutingState, check: AddressCheck, response: Message, now: float
) -> list[Effect]:
    """Carry out the waiting request, unless the response has an unknown key."""
    reply = reachability.decode_reply(response) if check.asks_for_key else None
    if reply is not None and state.members.get(reply.key) is None:
        return [_ping(replace(check, asks_for_key=False))]
    if not isinstance(response, Ack):
        reason = response.error if isinstance(response, Err) else "invalid response"
        return handle_failure(check, reason)
    request = replace(check.request, expected=NO_NAME)
    if isinstance(request, OpenStream):
        return [request]
    return reachability.handle_join_request(state, request, now)


def handle_failure(check: AddressCheck, reason: str) -> list[Effect]:
    """Report the waiting request as failed."""
    request = check.request
    if not check.asks_for_key:
        reason = f"the address of {request.expected} now belongs to an unknown node"
    if isinstance(request, OpenStream):
        return [PassUp(StreamFailed(stream=request.stream, reason=reason))]
    return [Notify(JoinFailed(address=request.address, reason=reason))]


def _ping(check: AddressCheck) -> OpenStream:
    # A gossipchat node responds to the marker with its key. Any other ping is acked
    # only by the node that it names, and so is the marker if that is a Serf agent.
    sender = reachability.REQUEST_MARKER if check.asks_for_key else NO_NAME
    request = check.request
    ping = Ping(seq_no=1, node=request.expected, source_node=sender)
    address = request.to if isinstance(request, OpenStream) else request.address
    timeout = reachability.JOIN_TIMEOUT
    return OpenStream(stream=check, to=address, message=ping, timeout=timeout)
