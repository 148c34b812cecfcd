"""
Hold back failure detection while a relay is behind with its work.

An overloaded relay delays every ack, so all probes through it fail together. Each
failure leads to indirect pings and a verification through the same relay, which
multiplies its load about twentyfold. Links queue packets instead of dropping them, so
the relay would never catch up, and healthy members would be declared dead.

A link is a queue, so a relay's response to a query shows that it has handled all that
was sent before. Whenever an ack is late, the node queries the relays on its path. One
that sends other frames but no response is *congested*. Membership then slows down, and
if no other relay has responded, it waits. A relay that sends nothing at all has failed,
which membership must detect as usual.

Source: Jacobson, "Congestion avoidance and control" (SIGCOMM 1988), whose senders
likewise add no packet until an earlier one has left the network.
"""

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.events import OpenStream, RelayCongested
from gossipchat.cluster.replication.events import Link
from gossipchat.cluster.routing import paths
from gossipchat.cluster.routing.directory import relay_id
from gossipchat.cluster.routing.events import Effect, PassUp, SendIfRoom
from gossipchat.cluster.routing.state import (
    MAX_PENDING,
    LinkQuestion,
    RoutingState,
    after,
)
from gossipchat.cluster.wire.frames import LinkQuery

RESPONSE_SHARE = 0.6
"""Fraction of a TCP ping's timeout within which a relay should respond. That is longer
than the ack timeout of the whole path, and ends before the probe does."""

CHECK_INTERVAL = 0.5
"""Seconds between checks of a query that is still unanswered."""

MAX_WAIT = 20.0
"""Seconds after which a query counts as lost."""

_Questions = tuple[tuple[Link, LinkQuestion], ...]
"""The links to the relays on one path, each with the query that was sent on it."""


def check_relays(state: RoutingState, ping: OpenStream, now: float) -> list[Effect]:
    """Query the relays toward a member whose ack is so late that it gets a TCP ping."""
    target = paths.key_at(state, ping.to)
    if target is None or not paths.needs_route(state, ping.to):
        return []
    member = state.members.get(target)
    if member is not None and relay_id(state.key) in member.route.relays:
        # The member's ack does not have to pass through any other relay.
        return []
    hops = paths.choose_hops(state, target, now)
    if target in state.relays:
        hops.append(target)
    questions = []
    effects: list[Effect] = []
    for hop in hops:
        link = state.links.get(hop)
        if link is not None and len(state.questions) < MAX_PENDING:
            nonce = state.rng.getrandbits(32)
            question = LinkQuestion(request=ping, target=target, nonce=nonce)
            state.questions[nonce] = question
            questions.append((link.number, question))
            query = LinkQuery(nonce=nonce, target=target)
            effects.append(SendIfRoom(link=link.number, frame=query))
    delay = RESPONSE_SHARE * ping.timeout
    return [*effects, after(delay, _check, tuple(questions), now, now + MAX_WAIT)]


def _check(
    state: RoutingState,
    questions: _Questions,
    checked_at: float,
    deadline: float,
    now: float,
) -> list[Effect]:
    # A query is lost when its link ends, and says nothing about the next link.
    late = [
        state.peers_by_link[link]
        for link, question in questions
        if link in state.peers_by_link and not question.has_report
    ]
    if not late or now >= deadline:
        for _, question in questions:
            state.questions.pop(question.nonce, None)
        return []
    timer = after(CHECK_INTERVAL, _check, questions, now, deadline)
    if not any(_is_sending(state, hop, checked_at, now) for hop in late):
        return [timer]
    # Several probes can be waiting at once, and the time must count only once.
    waited = now - max(checked_at, state.congested_at)
    state.congested_at = now
    has_detour = any(question.has_report for _, question in questions)
    event = RelayCongested(seconds=waited, has_detour=has_detour)
    return [PassUp(event), Count("routing.congested"), timer]


def _is_sending(state: RoutingState, peer: AuthorKey, since: float, now: float) -> bool:
    return state.has_working_link(peer, now) and state.links[peer].received_at > since
