"""Send one request by name to each candidate, and collect every outcome."""

from msgspec.structs import replace
from twisted.internet.defer import Deferred, FirstError, gatherResults

from gossipchat.base.errors import GossipChatError, RefusedError, short_repr
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.requests.events import Call
from gossipchat.cluster.transfers.machine import MAX_CONNECTIONS
from gossipchat.library.member_access import MemberAccess
from gossipchat.library.public_errors import from_library

MAX_IN_FLIGHT = MAX_CONNECTIONS // 2
"""Number of members that are asked at once. Each needs a connection, and a member that
has too many closes some, even if their requests are running."""

Outcomes = dict[NodeName, bytes | GossipChatError]


@deferred
async def send_to_all(member: MemberAccess, call: Call) -> Outcomes:
    """On the reactor, send a call to each member with its tags, within its timeout."""
    member.lifecycle.running()
    now = member.lifecycle.reactor.seconds
    started_at = now()
    tags = dict(call.tags)
    names = await member.operations._candidates(call.name, tags, call.timeout)
    if not names:
        which = f" with the tags {short_repr(tags)}" if tags else ""
        problem = f"request {call.name!r} was not run: there is no live member{which}"
        raise from_library(RefusedError(problem))
    unasked = iter(names)
    outcomes: Outcomes = {}

    async def ask_in_turn() -> None:
        for name in unasked:
            # Without the rounding, an error would say "no reply within 9.99987 s".
            remaining = max(0.0, call.timeout - round(now() - started_at, 2))
            named_call = replace(call, member=name, tags=(), timeout=remaining)
            try:
                outcomes[name] = await member.send_call(named_call)
            except GossipChatError as error:
                # Its frames would keep the payload and all replies in a cycle.
                outcomes[name] = error.with_traceback(None)

    askers = [Deferred.fromCoroutine(ask_in_turn()) for _ in names[:MAX_IN_FLIGHT]]
    try:
        await gatherResults(askers, consumeErrors=True)
    except FirstError as first:  # The caller has canceled.
        first.subFailure.raiseException()
    return {name: outcomes.pop(name) for name in names}
