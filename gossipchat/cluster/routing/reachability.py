"""
Find out whether other members can connect to this node.

The node asks another member, the *tester*, to connect to its address over TCP. UDP
would prove nothing, because it can slip through the mapping that the node's own packets
have just opened in its router. Both the request and the tester's connection are
ordinary TCP pings, so the request is harmless to a Serf agent, which just acks it.

The first test precedes the join, so that the cluster never sees an unusable address. On
a LAN it takes three round trips. A test whose request fails has no result, so a
partition does not turn anyone into a relayed member.

A node that listens only on loopback makes the same request, but a connection to it
would prove nothing. The tester only says whether that address will do for the cluster.
"""

from collections.abc import Sequence
from math import inf

from msgspec import Struct

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.effects import Count, DeviceRoster, Notify
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.events import OpenStream, PersistCounter, Status
from gossipchat.cluster.routing import loopback, relays
from gossipchat.cluster.routing.directory import UNKNOWN_SITE, KnownNode, site_of
from gossipchat.cluster.routing.events import (
    Effect,
    PassUp,
    ReachabilityChanged,
    Reachable,
)
from gossipchat.cluster.routing.state import (
    ReachabilityTest,
    ReplyFromTester,
    RoutingState,
    after,
)
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReachabilityReply,
    decode_datagram,
    encode_datagram,
)
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Message, Ping

RELAYED_COUNTER = "relayed"
"""The name of the counter that persists whether this node needs relays."""

SITE_COUNTER = "site"
"""The name of the counter that persists this node's site, as found by the last
reachability test."""

REQUEST_MARKER = NodeName("\0reachability")
"""The sender's name in a ping that requests a reachability test. No member can have
this name."""

RELAYED_REQUEST_MARKER = NodeName("\0reachability relayed")
"""The sender's name in a ping that requests a reachability test, if the sender is
relayed and is in contact with a relay."""

JOIN_TIMEOUT = 10.0
"""Seconds that a seed has to respond to the request for a reachability test that
precedes a join."""

REQUEST_TIMEOUT = 3.0
"""Timeout in seconds for a request for a reachability test, except before a join. It
also limits the connection attempt of the member that runs the test."""

WAIT_BEHIND_NAT = 0.3
"""Seconds to wait for the incoming connection of a reachability test, in addition to a
few round trips, if the other member saw our request come from a translated address. A
connection that arrives later still proves that this node is reachable."""

WAIT_WITHOUT_NAT = 1.2
"""Seconds to wait for the incoming connection of a reachability test if there is no
sign of NAT. This allows for one retransmitted SYN."""

ATTEMPTS_WITHOUT_NAT = 3
"""Number of reachability tests that must fail before a node with no sign of NAT uses
relays. Without NAT, a failure is more likely due to packet loss or a busy member than
to a firewall."""

MAX_ANNOUNCEMENT_DELAY = 3.0
"""Seconds after which a new address is announced even if no test has had a result."""

MAX_DIAL_BACKS = 64
"""Maximum number of connections that this node opens at a time to test other members'
reachability."""

FIRST_INTERVAL = 1.0
"""Seconds until an inconclusive reachability test is repeated. The interval doubles
each time."""

MAX_INCONCLUSIVE_INTERVAL = 3.0
"""Maximum seconds between reachability tests that have no result. A node that has moved
to a network that blocks UDP cannot rejoin until one of these tests succeeds, so this
limits how long the node takes to notice the end of an outage."""

RETRY_DELAY = 8.0
"""Seconds until a member is asked again if it was too busy, or the request failed."""

FIRST_RELAYED_INTERVAL = 15.0
"""Seconds until a node that has become relayed tests its reachability again. The
interval doubles each time."""

MAX_RELAYED_INTERVAL = 300.0
"""The longest wait between the tests of a relayed node, in seconds."""


class DialBackStream(Struct, frozen=True, eq=False):
    """The handle for a stream that this node opens to test another's reachability."""


# --- Acting as the tester -------------------------------------------------------------


def handle_ping(
    state: RoutingState, event: membership.StreamReceived, ping: Ping, now: float
) -> list[Effect] | None:
    """Handle a TCP ping that is part of a reachability test, or else return None."""
    if ping.source_node == REQUEST_MARKER:
        return _handle_request(state, event, ping, now)
    if ping.source_node == RELAYED_REQUEST_MARKER:
        effects = _follow_neighbor(state, event.source, ping, now)
        return effects + _handle_request(state, event, ping, now)
    test = state.tests.get(ping.seq_no)
    if ping.node or test is None:
        return None
    ack = membership.RespondOnStream(event.stream, Ack(seq_no=ping.seq_no))
    if test.was_reached:
        return [ack]
    test.was_reached = True
    # The connection can overtake the response, which says who the tester is.
    return [ack, *_conclude(state, test, test.reply, now)] if test.reply else [ack]


def _follow_neighbor(
    state: RoutingState, source: Address, request: Ping, now: float
) -> list[Effect]:
    """
    Start using relays if this node is joining through a relayed member on its LAN.

    This happens when the member responds to our discovery beacon. Unless we switch to
    relays first, the member would gossip our private address to its cluster.
    """
    # A router or proxy on our subnet makes the members behind it look like neighbors.
    if request.source is not None and request.source.host != source.host:
        return []
    is_neighbor = _is_testable(state, source) and state.is_on_our_subnet(source)
    if state.is_relayed or not is_neighbor or not _is_newcomer(state):
        return []
    return [*_switch(state, now, is_relayed=True), *state.announce()]


def _handle_request(
    state: RoutingState, event: membership.StreamReceived, request: Ping, now: float
) -> list[Effect]:
    effects: list[Effect] = []
    address = request.source
    is_connecting = False
    if address and address.is_loopback:
        is_local = state.host.has_address(event.source.host)
        is_connecting = is_local and not loopback.calls_for_relays(state)
    elif address and not address.is_relayed and state.dial_backs < MAX_DIAL_BACKS:
        is_connecting = True
        state.dial_backs += 1
        # The ping has no name, so that no other node at the address logs an error.
        ping = Ping(seq_no=request.seq_no, node=NO_NAME)
        effects.append(
            OpenStream(
                stream=DialBackStream(),
                to=address,
                message=ping,
                timeout=REQUEST_TIMEOUT,
            )
        )
    reply = ReachabilityReply(
        observed_host=event.source.host,
        is_connecting=is_connecting,
        is_relayed=state.is_relayed,
        has_relay=_is_relayed_and_online(state, now),
    )
    payload = encode_datagram(DatagramMessage(sender=state.key, datagram=reply))
    ack = Ack(seq_no=request.seq_no, payload=payload)
    return [*effects, membership.RespondOnStream(event.stream, ack)]


# --- Being tested ---------------------------------------------------------------------


def must_stay_quiet(state: RoutingState) -> bool:
    """
    Return whether to drop membership's traffic until the first reachability test.

    Membership gossips this node's address as soon as it knows of a live member, and a
    join is not the only way to learn of one. In a team, the link to a seed precedes the
    test, and carries the member list if the seed is recovering from a partition. After
    a restart, the ping to a remembered member opens a mapping in the router, and its
    ack carries gossip.
    """
    if state.has_made_contact or state.is_relayed:
        return False
    return _is_testable(state, state.local_address)


def handle_join_request(
    state: RoutingState, request: membership.JoinClusterRequest, now: float
) -> list[Effect]:
    """Ask a seed to test whether it can connect to this node, then join through it."""
    seed = request.address
    asks_seed = state.is_relayed or _may_leave_loopback(state)
    if seed.is_relayed or not (asks_seed or _is_testable(state, seed)):
        state.has_made_contact = True
        return [PassUp(request)]
    return _start(state, seed, now, is_join=True)


def handle_response(
    state: RoutingState, test: ReachabilityTest, response: Message, now: float
) -> list[Effect]:
    """
    Handle a member's response to our request for a reachability test.

    If the member says that it will connect to this node, wait for that connection.
    """
    reply = decode_reply(response)
    if reply is None or reply.key == state.key:
        # The tester is a Serf agent, or this node itself.
        return _join_untested(state, test, is_serf_agent=reply is None)
    test.reply = reply
    if not reply.is_relayed:
        # A relayed tester's result is not evidence, so its network is still untested.
        state.tested_networks.put(_network_of(test.tester), None)
    if test.was_reached or not reply.is_connecting or state.host.is_loopback_only:
        return _conclude(state, test, reply, now)
    wait = WAIT_BEHIND_NAT if _shows_nat(test) else WAIT_WITHOUT_NAT
    # The request took two round trips, and the tester's connection takes about as long.
    wait += 2 * (now - test.started_at)
    return [after(wait, _handle_timeout, test, reply)]


def handle_failure(
    state: RoutingState, test: ReachabilityTest, reason: str
) -> list[Effect]:
    """Discard a reachability test because the request for it failed."""
    state.tests.pop(test.nonce, None)
    # Let ``consider_tester`` ask the next member that appears on that network.
    network = _network_of(test.tester)
    state.tested_networks.pop(network, None)
    if test.is_join:
        return [Notify(membership.JoinFailed(address=test.tester, reason=reason))]
    return [] if state.is_relayed else [after(RETRY_DELAY, _retry_network, network)]


def _retry_network(state: RoutingState, network: bytes, now: float) -> list[Effect]:
    """
    Ask for another test from a network, unless one has been started in the meantime.

    No other member may ever appear there. A node behind NAT would then go on
    advertising its private address, and its own links would keep it listed as alive.
    """
    return [
        effect
        for member in state.members
        if _network_of(member.address) == network
        for effect in consider_tester(state, member, now)
    ]


def _start(
    state: RoutingState, tester: Address, now: float, *, is_join: bool, attempt: int = 1
) -> list[Effect]:
    test = ReachabilityTest(
        tester=tester,
        address=state.local_address,
        nonce=state.rng.randrange(2**31, 2**32),
        started_at=now,
        is_join=is_join,
        attempt=attempt,
    )
    state.tests.put(test.nonce, test)
    # With ``--reachable no``, the request only finds out the tester's key and our site.
    source = test.address if state.setting is Reachable.AUTO else None
    is_online = _is_relayed_and_online(state, now)
    marker = RELAYED_REQUEST_MARKER if is_online else REQUEST_MARKER
    if state.host.is_loopback_only:
        # This node's need for relays says nothing about its neighbors.
        marker = REQUEST_MARKER
        if not state.host.has_address(tester.host):
            source = None  # Before release 1.2.0, a tester would dial its own loopback.
    ping = Ping(seq_no=test.nonce, node=NO_NAME, source=source, source_node=marker)
    timeout = JOIN_TIMEOUT if is_join else REQUEST_TIMEOUT
    return [
        Count("routing.reachability_tests"),
        OpenStream(stream=test, to=tester, message=ping, timeout=timeout),
    ]


def decode_reply(response: Message) -> ReplyFromTester | None:
    """Return the reply in a tester's ack, or None if the response has none."""
    if not isinstance(response, Ack) or not response.payload:
        return None
    try:
        message = decode_datagram(response.payload)
    except DecodeError:
        return None
    if message is None or not isinstance(message.datagram, ReachabilityReply):
        return None
    return ReplyFromTester(
        key=message.sender,
        observed_host=message.datagram.observed_host,
        is_connecting=message.datagram.is_connecting,
        is_relayed=message.datagram.is_relayed,
        has_relay=message.datagram.has_relay,
    )


def _join_untested(
    state: RoutingState, test: ReachabilityTest, *, is_serf_agent: bool
) -> list[Effect]:
    is_remote = not state.host.has_address(test.tester.host)
    needs_relay = state.is_relayed or (is_remote and _may_leave_loopback(state))
    if needs_relay and is_serf_agent:
        reason = (
            f"{test.tester} is a Serf agent, which cannot relay for this node; use a"
            " gossipchat node as the seed, or listen on an address that the agent can"
            " reach and pass --reachable yes"
        )
        return handle_failure(state, test, reason)
    state.tests.pop(test.nonce, None)
    if not test.is_join:
        return []
    state.has_made_contact = True
    state.previous_address = None
    return [*state.announce(), PassUp(membership.JoinClusterRequest(test.tester))]


def _handle_timeout(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester, now: float
) -> list[Effect]:
    if test.was_reached:
        return []
    # After a stall, the connection may be waiting in the accept queue.
    is_doubtful = state.stalled_at > test.started_at or not _shows_nat(test)
    if is_doubtful and not state.is_relayed and test.attempt < ATTEMPTS_WITHOUT_NAT:
        is_join = test.is_join
        test.is_join = False
        return _start(
            state, test.tester, now, is_join=is_join, attempt=test.attempt + 1
        )
    return _conclude(state, test, reply, now)


def _conclude(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester, now: float
) -> list[Effect]:
    """Act on the result of a reachability test, and continue any waiting join."""
    state.has_made_contact = True
    effects: list[Effect] = []
    if test.address == state.local_address and not state.is_leaving:
        effects += _apply_result(state, test, reply, now)
    if not test.is_join:
        return effects
    test.is_join = False
    if state.is_relayed:
        return effects + relays.link_then_join(state, reply.key, test.tester, now)
    return [*effects, PassUp(membership.JoinClusterRequest(test.tester))]


def _apply_result(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester, now: float
) -> list[Effect]:
    effects: list[Effect] = []
    state.previous_address = None
    is_relayed = _should_be_relayed(state, test, reply)
    if not reply.is_relayed:
        effects += _record_evidence(state, test, reply, is_relayed=is_relayed)
    if is_relayed != state.is_relayed:
        effects += _switch(state, now, is_relayed=is_relayed)
    if is_relayed and not reply.is_relayed:
        # Name a relay in the very first announcement, so that it can be answered.
        state.relays = state.relays or (reply.key,)
        if test.is_join:
            state.seed_addresses.put(reply.key, test.tester)
    if not is_relayed and not reply.is_connecting and _shows_nat(test):
        # Try this tester again later. All nodes of an office ask the first outside
        # member at the same time, so it may only be busy.
        state.next_testers.put(reply.key, None)
        effects += _schedule(state, RETRY_DELAY, now)
    return [*effects, *state.announce(), *relays.schedule_review(state, now)]


def _record_evidence(
    state: RoutingState,
    test: ReachabilityTest,
    reply: ReplyFromTester,
    *,
    is_relayed: bool,
) -> list[Effect]:
    """Record the result of a reachability test that a non-relayed member has run."""
    schedule = state.schedule
    if reply.is_connecting or state.setting is Reachable.NO:
        schedule.is_outdated = False
    if test.was_reached:
        schedule.is_confirmed = True
        return []
    if not is_relayed:
        return []
    if reply.is_connecting:
        schedule.witness = reply.key
    site = site_of(reply.observed_host) if _shows_nat(test) else UNKNOWN_SITE
    if site == state.site:
        return []
    state.site = site
    return [PersistCounter(what=SITE_COUNTER, value=site)]


def _should_be_relayed(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester
) -> bool:
    """
    Return whether this node should use relays, given a reachability test's result.
    """
    if state.setting is not Reachable.AUTO:
        return state.is_relayed
    if state.host.is_loopback_only:
        return state.is_relayed or not reply.is_connecting
    if state.is_relayed:
        # Only a connection from a reachable member can show that relays are not needed.
        is_conclusive = reply.is_connecting and not reply.is_relayed
        if not is_conclusive or not test.was_reached:
            return True
        return not _speaks_for_everyone(state, test, reply)
    return _should_start_relaying(state, test, reply)


def _should_start_relaying(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester
) -> bool:
    """
    Return whether a reachability test shows that this node must start using relays.
    """
    is_confirmed = state.schedule.is_confirmed
    if not reply.is_connecting:
        # The tester is too busy. Relays always work, so they are the safe guess.
        return _shows_nat(test) and not is_confirmed
    if reply.is_relayed:
        # A neighbor behind the same router can always connect to us. Assume that we
        # need relays as it does, until a reachable member shows otherwise.
        return reply.has_relay and _is_newcomer(state)
    if test.was_reached:
        return False
    if not is_confirmed:
        return True
    # Other members can connect to us, so this tester may be broken or lying. Believe it
    # only if it is evidently on the far side of a NAT.
    is_public = test.address.is_private and not test.tester.is_private
    return _shows_nat(test) and (test.is_join or is_public)


def _speaks_for_everyone(
    state: RoutingState, test: ReachabilityTest, reply: ReplyFromTester
) -> bool:
    """
    Return whether one member's test of our reachability holds for all members.

    The result can be misleading if the tester may be behind the same NAT as this node
    while other members are outside that NAT. Once a member has failed to connect to us,
    only that member's tests count.
    """
    witness = _witness(state)
    if witness is not None:
        return witness.key == reply.key
    key = state.schedule.witness
    if key is not None and key in state.relays and state.members.get(key) is None:
        # The seed has failed to connect to us, but we have not joined through it yet.
        return key == reply.key
    return _is_outside(state, test.tester) or not _outsiders(state)


def _witness(state: RoutingState) -> KnownNode | None:
    """
    Return the member whose failure to connect to us showed that we need relays.

    The result is None if there is no such member, or if the member has since left or
    stopped accepting connections.
    """
    key = state.schedule.witness
    member = state.members.get(key) if key else None
    return member if member is not None and member.can_relay else None


def _outsiders(state: RoutingState) -> list[KnownNode]:
    return [
        member
        for member in state.members
        if member.can_relay and _is_outside(state, member.address)
    ]


def _is_outside(state: RoutingState, address: Address) -> bool:
    return _network_of(address) != _network_of(state.local_address)


def _is_newcomer(state: RoutingState) -> bool:
    # Relayed members count too. A node that knows only those may be their only relay.
    # After a restart, they have links to it before it lists them as alive.
    has_links = bool(state.links)
    if state.devices is not None:
        # In a team, even a newcomer has a link, over which it received the cluster key.
        has_links = not state.members.relayed.keys().isdisjoint(state.links)
    return not has_links and not any(member.is_live for member in state.members)


def _is_relayed_and_online(state: RoutingState, now: float) -> bool:
    return state.is_relayed and state.has_working_relay(now)


def _switch(state: RoutingState, now: float, *, is_relayed: bool) -> list[Effect]:
    state.is_relayed = is_relayed
    state.had_relay_at = now
    state.lacks_udp = False
    schedule = state.schedule
    schedule.is_confirmed = not is_relayed
    effects: list[Effect] = []
    if not is_relayed:
        schedule.witness = None
        state.udp_received_at = now
        effects += relays.stop_using_relays(state)
    # Test again soon if this node only assumes that it needs relays because a neighbor
    # does.
    has_evidence = schedule.witness is not None
    schedule.interval = FIRST_RELAYED_INTERVAL if has_evidence else FIRST_INTERVAL
    schedule.is_outdated = is_relayed and not has_evidence
    change = ReachabilityChanged(is_relayed=is_relayed, address=state.local_address)
    # A node on loopback asks again at every start, and may listen elsewhere by then.
    is_lasting = is_relayed and not state.host.is_loopback_only
    return [
        PersistCounter(what=RELAYED_COUNTER, value=int(is_lasting)),
        Notify(change),
        *effects,
        *_schedule(state, schedule.interval, now),
    ]


# --- Deciding when to test again ------------------------------------------------------


def handle_new_address(
    state: RoutingState, address: Address, now: float
) -> list[Effect]:
    """
    Test whether this host's new address is reachable, and only then announce it.

    Other members would mistake an address that they cannot reach for a name conflict.
    """
    advertised = state.address
    state.local_address = address
    state.tested_networks.clear()
    effects: list[Effect] = []
    has_tester = any(
        member.can_relay and _is_testable(state, member.address)
        for member in state.members
    )
    if has_tester and not state.is_relayed:
        state.previous_address = advertised
        effects.append(after(MAX_ANNOUNCEMENT_DELAY, _announce_untested, now))
    else:
        state.previous_address = None
    return [*effects, *state.announce(), *suspect_move(state, now)]


def _announce_untested(
    state: RoutingState, moved_at: float, now: float
) -> list[Effect]:
    if moved_at != state.moved_at:
        return []  # The host has moved again, if only away and back.
    state.previous_address = None
    return state.announce()


def handle_roster_changed(
    state: RoutingState, roster: DeviceRoster, now: float
) -> list[Effect]:
    """
    Stop using relays if this node is a server, and its last relay has been removed.

    Nobody is left to test it, and the members on its own network need a relay too. Call
    this before the state has the new roster.
    """
    if not _tests_periodically(state) or set(roster.servers) != {state.key}:
        return []
    had_other_server = any(key != state.key for key in state.servers)
    has_relay = any(
        member.is_live and member.key in roster.devices for member in _outsiders(state)
    )
    if has_relay or not had_other_server:
        return []
    state.tested_networks.clear()
    return _switch(state, now, is_relayed=False)


def follow_cluster_to_other_hosts(state: RoutingState, now: float) -> list[Effect]:
    """Start using relays if this node is on loopback, and its cluster spans hosts."""
    if not (_may_leave_loopback(state) and loopback.calls_for_relays(state)):
        return []
    effects = _switch(state, now, is_relayed=True)
    return [*effects, *state.announce(), *relays.schedule_review(state, now)]


def suspect_move(state: RoutingState, now: float) -> list[Effect]:
    """
    Restart reachability testing, because this host may be on another network.

    The tests are repeated until one has a result.
    """
    if state.setting is Reachable.YES:
        return []
    schedule = state.schedule
    schedule.is_outdated = True
    schedule.is_confirmed = False
    schedule.witness = None
    schedule.interval = FIRST_INTERVAL
    return _schedule(state, 0.0, now)


def consider_tester(state: RoutingState, member: KnownNode, now: float) -> list[Effect]:
    """
    Request a reachability test from the first member seen on each remote network.

    The members of an office can all reach each other. They find out that they are
    behind NAT only when a member appears outside the office.
    """
    if member.status is not Status.ALIVE or not member.can_relay:
        return []
    network = _network_of(member.address)
    if network == _network_of(state.local_address) or network in state.tested_networks:
        return []
    state.tested_networks.put(network, None)
    return request_test(state, member, now)


def request_test(state: RoutingState, member: KnownNode, now: float) -> list[Effect]:
    """Ask a member to test this node's reachability, unless this node is relayed."""
    if state.is_relayed or not _is_testable(state, member.address):
        return []
    state.next_testers.put(member.key, None)
    # In a large cluster, many nodes learn of the same member at the same time.
    return _schedule(state, state.rng.uniform(0, FIRST_INTERVAL / 2), now)


def _schedule(state: RoutingState, delay: float, now: float) -> list[Effect]:
    if state.schedule.due <= now + delay or state.host.is_loopback_only:
        return []
    state.schedule.due = now + delay
    return [after(delay, _run_scheduled_test, state.schedule.due)]


def _run_scheduled_test(state: RoutingState, due: float, now: float) -> list[Effect]:
    """Start a reachability test if one is still needed, and schedule the next one."""
    schedule = state.schedule
    if due != schedule.due or state.is_leaving:
        return []  # An earlier timer has replaced this one, or the node is stopping.
    schedule.due = inf
    if not (_tests_periodically(state) or schedule.is_outdated or state.next_testers):
        return []

    address = _address_of_next_tester(state, now)
    if address is not None:
        effects = _start(state, address, now, is_join=False)
        return effects + _schedule_with_backoff(state, now)
    if state.is_relayed or state.next_testers:
        return _schedule_with_backoff(state, now)
    # There is nobody to ask. The next join will include a test.
    return []


def _tests_periodically(state: RoutingState) -> bool:
    """Return whether this node keeps checking if it can stop using relays."""
    return state.is_relayed and state.setting is Reachable.AUTO


def _schedule_with_backoff(state: RoutingState, now: float) -> list[Effect]:
    """Schedule the next reachability test, with exponential backoff."""
    schedule = state.schedule
    if state.next_testers:
        delay = FIRST_INTERVAL
    else:
        delay = max(schedule.interval, FIRST_INTERVAL)
    is_settled = _tests_periodically(state) and not schedule.is_outdated
    limit = MAX_RELAYED_INTERVAL if is_settled else MAX_INCONCLUSIVE_INTERVAL
    schedule.interval = min(2 * delay, limit)
    return _schedule(state, delay, now)


def _address_of_next_tester(state: RoutingState, now: float) -> Address | None:
    """Choose a member to test our reachability, and return its address if usable."""
    tester = _choose_tester(state)
    if tester is None:
        return None
    address = relays.address_to_dial(state, tester, now)
    if address is None:
        return None
    return address if state.is_relayed or _is_testable(state, address) else None


def _choose_tester(state: RoutingState) -> AuthorKey | None:
    """
    Choose a member to test our reachability, preferring those in ``next_testers``.
    """
    state.schedule.turn += 1
    if state.next_testers:
        key, _ = state.next_testers.pop_oldest()
        return key
    if state.is_relayed:
        # A connection from the member that once failed to connect is the best evidence.
        witness = _witness(state)
        if witness is not None and witness.is_live:
            return witness.key
        candidates = _testers_for_relayed_node(state)
    else:
        candidates = _testers_for_direct_node(state)
    return state.rng.choice(candidates) if candidates else None


def _testers_for_relayed_node(state: RoutingState) -> Sequence[AuthorKey]:
    """
    Return the members that could test our reachability while we are relayed.

    Linked members outside of our network are preferred.
    """
    outsiders = [member.key for member in _outsiders(state) if member.is_live]
    linked_outsiders = [key for key in outsiders if key in state.links]
    return linked_outsiders or outsiders or state.linked_relays()


def _testers_for_direct_node(state: RoutingState) -> Sequence[AuthorKey]:
    """
    Return the members that could test our reachability while we are not relayed.

    Every second test uses only members with public addresses, if there are any. The
    remaining tests prefer alive members.
    """
    reachable = [member for member in state.members if member.can_relay]
    # After a move, the members that we can still reach are probably public ones.
    public = [member for member in reachable if not member.address.is_private]
    if public and state.schedule.turn % 2 == 1:
        return [member.key for member in public]
    alive = [member for member in reachable if member.status is Status.ALIVE]
    return [member.key for member in alive or reachable]


def _is_testable(state: RoutingState, tester: Address) -> bool:
    is_local = tester.is_loopback or state.local_address.is_loopback
    return state.setting is Reachable.AUTO and not is_local


def _may_leave_loopback(state: RoutingState) -> bool:
    is_auto = state.setting is Reachable.AUTO
    is_settled = state.is_relayed or state.is_leaving
    return state.host.is_loopback_only and is_auto and not is_settled


def _shows_nat(test: ReachabilityTest) -> bool:
    return test.reply is not None and test.reply.observed_host != test.address.host


def _network_of(address: Address) -> bytes:
    """Return a prefix that rarely spans a NAT: an IPv4 /16 or an IPv6 /48."""
    packed = address.packed
    return packed[:2] if len(packed) == 4 else packed[:6]
