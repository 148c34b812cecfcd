"""
Find substitutes for the TCP streams that NAT prevents: pings and push/pulls.

Relays forward only packets, so they never have to buffer anything large. That is
enough, because each kind of stream has an equivalent that needs no forwarding:

- A **TCP ping** shows whether a silent member's host is still there. For a relayed
  member, its relays know that: their links to it are either acknowledged or not.
- A **push/pull** can be made with any member that is up to date, and in either
  direction. A node uses a relay as its partner instead of the member behind it, and a
  relay asks the member to start the exchange.
"""

from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.events import OpenStream, StreamFailed, SyncRequest
from gossipchat.cluster.routing import paths, relays
from gossipchat.cluster.routing.events import Effect, PassUp, SendIfRoom
from gossipchat.cluster.routing.state import (
    MAX_PENDING,
    LinkQuestion,
    RoutingState,
    after,
)
from gossipchat.cluster.wire.frames import LinkQuery, LinkReport, StartPushPull
from gossipchat.cluster.wire.memberlist import PushPull

QUERY_POINT = 0.6
"""Fraction of a TCP ping's timeout after which the relays are queried. By then the
preceding pings have been on their links for long enough to reveal a vanished host."""

SYNC_INTERVAL = 1.0
"""Minimum seconds between push/pulls that this node starts at one peer's request. Peers
ask at a fixed interval, so a limit for all of them would always refuse the same one."""


def open_stream(state: RoutingState, request: OpenStream, now: float) -> list[Effect]:
    """Carry out a TCP ping or a push/pull when this node or its target is relayed."""
    if state.members.is_serf_agent(request.to):
        return [_fail(request, "it is a Serf agent, which cannot relay for this node")]
    if isinstance(request.message, PushPull):
        return _push_pull(state, request, now, is_join=request.message.join)
    if not request.to.is_relayed:
        return [replace(request, to=_stream_address(state, request.to))]

    target = paths.key_at(state, request.to)
    if target is None or len(state.questions) >= MAX_PENDING:
        return [_fail(request, "there is no route to it")]
    question = LinkQuestion(
        request=request, target=target, nonce=state.rng.getrandbits(32)
    )
    state.questions[question.nonce] = question
    return [
        after(QUERY_POINT * request.timeout, _query_relays, question),
        after(request.timeout, _finish_question, question),
    ]


# --- Push/pulls -----------------------------------------------------------------------


def handle_start_push_pull(
    state: RoutingState, peer: AuthorKey, now: float
) -> list[Effect]:
    """Start a push/pull with a peer that cannot connect to this node."""
    link = state.links[peer]
    if not state.is_relayed or now < link.synced_at + SYNC_INTERVAL:
        return []
    member = state.members.get(peer)
    if member is None:
        return []
    link.synced_at = now
    is_dialable = relays.address_to_dial(state, peer, now) is not None
    return [PassUp(SyncRequest(member.address))] if is_dialable else []


def _push_pull(
    state: RoutingState, request: OpenStream, now: float, *, is_join: bool
) -> list[Effect]:
    target = paths.key_at(state, request.to)
    if not request.to.is_relayed and (is_join or target in state.links):
        return [replace(request, to=_stream_address(state, request.to))]
    if target is None:
        return [_fail(request, "there is no route to it")]

    link = state.links.get(target)
    # A link, or a lack of relays, shows that the LAN address is worth a try.
    if request.to.is_relayed and (link or not state.linked_relays()):
        lan_address = relays.address_to_dial(state, target, now)
        if lan_address is not None:
            return [replace(request, to=lan_address)]
    if link is not None:
        return [
            SendIfRoom(link=link.number, frame=StartPushPull()),
            _fail(request, "it is relayed, so it has to start the exchange"),
        ]
    # A join does not go through a relay, because it is meant to find out whether this
    # particular member is there.
    hops = [] if is_join else paths.choose_hops(state, target, now)
    for hop in hops:
        address = relays.address_to_dial(state, hop, now)
        if address is not None:
            return [
                replace(request, to=address),
                Count("routing.push_pulls_redirected"),
            ]
    if not request.to.is_relayed:
        return [request]
    return [_fail(request, "there is no route to it")]


def _stream_address(state: RoutingState, advertised: Address) -> Address:
    key = state.members.key_at(advertised)
    return state.seed_addresses.get(key, advertised) if key else advertised


# --- TCP pings ------------------------------------------------------------------------


def handle_link_query(
    state: RoutingState, hop: AuthorKey, query: LinkQuery, now: float
) -> list[Effect]:
    """Report whether TCP is getting acknowledgments on our link to a member."""
    is_acknowledged = state.has_working_link(query.target, now)
    report = LinkReport(nonce=query.nonce, is_acknowledged=is_acknowledged)
    return paths.send_to_hop(state, hop, report, now)


def handle_link_report(state: RoutingState, report: LinkReport) -> list[Effect]:
    """Record a relay's response to a ``LinkQuery`` about its link to a member."""
    question = state.questions.get(report.nonce)
    if question is not None:
        question.has_report = True
        question.is_acknowledged |= report.is_acknowledged
    return []


def _query_relays(
    state: RoutingState, question: LinkQuestion, now: float
) -> list[Effect]:
    query = LinkQuery(nonce=question.nonce, target=question.target)
    effects: list[Effect] = []
    for hop in paths.choose_hops(state, question.target, now):
        effects += paths.send_to_hop(state, hop, query, now)
    return effects


def _finish_question(
    state: RoutingState, question: LinkQuestion, now: float
) -> list[Effect]:
    """
    Report a TCP ping to a relayed member as failed, and say if its host is up.

    The failure is never reported as a refused connection. Routers reset connections
    too, so a broken link does not prove that the member has crashed.
    """
    state.questions.pop(question.nonce, None)
    target = question.target
    is_silent = question.is_acknowledged or state.has_working_link(target, now)
    if not question.has_report and target not in state.links:
        # If the relay itself is paused, the members behind it are not to blame.
        hops = paths.choose_hops(state, target, now)
        is_silent = any(state.has_working_link(hop, now) for hop in hops)
    request = question.request
    reason = f"{request.to} did not respond within {request.timeout:g} s"
    failure = StreamFailed(stream=request.stream, reason=reason, silent=is_silent)
    return [PassUp(failure)]


def _fail(request: OpenStream, problem: str) -> PassUp:
    reason = f"cannot connect to {request.to}: {problem}"
    return PassUp(StreamFailed(stream=request.stream, reason=reason))
