"""
Serf queries: requests that are gossiped to the cluster and answered by each member.

Every node forwards a query once. A node that matches the query's filters acks it if
that was requested, and sends its response directly to the origin and through any
relays. This module answers Serf's internal queries, which manage encryption keys and
resolve name conflicts. Local handlers answer all other queries.

Gossip occasionally misses a member, which would be serious during a key rotation. After
each quarter of the timeout, the origin therefore sends the query directly to the
members that it is still waiting for. A member that has already replied does so again.
A reply can also be missing because a path is cut, so the origin reports the silence.
The next copy then takes the detour that the search has found (see ``core.detours``).

A query to named members is sent directly from the start, and finishes as soon as they
have all responded. It needs no gossip to arrive, but only gossip advances the cluster's
Lamport clock, which protects against replays. One such query per second is therefore
gossiped as well, and those in between share a Lamport time.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import islice
from math import ceil, log10

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.memory import MIB, text_size
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import Count, Notify, RequestCompleted
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core import detours
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.serf_state import (
    KeyTally,
    NameVote,
    QueryId,
    RunningQuery,
)
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.core.workload import Limit
from gossipchat.cluster.membership.events import Effect, Path, QueryRequest, SendPacket
from gossipchat.cluster.membership.identity import verified_key
from gossipchat.cluster.membership.serf import filters, lockouts
from gossipchat.cluster.membership.serf.patterns import search_regex
from gossipchat.cluster.wire import serf as wire
from gossipchat.cluster.wire.keyring import KEY_BYTES
from gossipchat.cluster.wire.memberlist import Alive
from gossipchat.cluster.wire.serf import Query, QueryResponse, encode_serf, user_message

INTERNAL_PREFIX = "_serf_"
PING_QUERY = "_serf_ping"
CONFLICT_QUERY = "_serf_conflict"
QUERY_BY_KEY_OPERATION = {**wire.KEY_QUERIES, "list": "_serf_list-keys"}
KEY_OPERATION_BY_QUERY = {
    query: operation for operation, query in QUERY_BY_KEY_OPERATION.items()
}

TIMEOUT_MULT = 16
"""Serf's default query timeout in gossip intervals, for a cluster of up to nine
members."""

MAX_TIMEOUT = 3600
"""Longest timeout, in seconds, that a local client may request."""

MAX_REPLY_BYTES = 16 * MIB
"""Maximum total size of the replies to one query, which its caller may collect. Serf's
limit on each is configurable, so a member could send 64 kB under each of many names."""

MAX_RUNNING_QUERIES = wire.EVENT_SLOTS
"""Maximum number of this node's own queries in progress. With more, the oldest could
fall out of the receivers' window of Lamport times before gossip has delivered it."""

MAX_DIRECT_RECIPIENTS = 64
"""Maximum number of members to which a query is sent directly at one time."""

CLOCK_TICKS = Limit(name="query clock ticks", per_second=1.0, burst=1)
"""The rate at which queries to named members are gossiped as well."""

MAX_RELAY_FACTOR = 255
"""Largest relay factor that the wire format allows."""

MAX_RELAYS = 16
"""Maximum number of relays that this node uses for one response, whatever the query
asks for. This limits traffic amplification."""

RELAY_PROTOCOL = 5
"""First protocol version in which members relay query responses."""

KEYS_IN_TEAM = (
    "a team manages its cluster key automatically, so keys cannot be listed or changed;"
    " to lock out a device, use `gossipchat team remove`"
)

MAX_KEY_TASKS = 64
"""Maximum number of key queries that can be waiting for the driver."""

MAX_KEYS_COUNTED = 1024
"""Maximum number of distinct keys in a tally. A real keyring has at most 64, but a
malicious member can invent more."""

MAX_KEY_CHARACTERS = 64
"""Maximum length of a key in a response. Real keys take up to 44 characters in
base64."""

MAX_PROBLEM_CHARACTERS = 200
"""Length to which a member's error message is truncated."""

NAME_VOTE_INTERVAL = 60.0
"""Minimum seconds between votes on our name, however often a rival claims it."""


# --- Sending queries ------------------------------------------------------------------


def start_user_query(
    state: MembershipState, request: QueryRequest, now: float
) -> list[Effect]:
    """
    Send a query for a local client, which receives each reply as it arrives.

    Raises:
        UsageError: The query is invalid, or too many queries are in progress.
    """
    if not request.name or request.name.startswith(INTERNAL_PREFIX):
        raise UsageError(
            f"a query name must not be empty or start with {INTERNAL_PREFIX}"
        )
    if not 0 <= request.relay_factor <= MAX_RELAY_FACTOR:
        raise UsageError(
            f"the relay factor must be between 0 and {MAX_RELAY_FACTOR},"
            f" got {request.relay_factor}"
        )
    for _, expression in request.tags:
        # Validate the expression now. If it is invalid, no member would ever respond.
        search_regex(expression, "")

    # Responses are optional, so they are expected only from members that are named.
    awaited = dict.fromkeys(request.names)
    if request.acks and not request.names and not request.tags:
        awaited = _live_names(state)
    running = RunningQuery(purpose=request, awaited=awaited)
    return _start_query(state, request, running, now)


def start_reachability_test(
    state: MembershipState, request: events.ReachabilityRequest, now: float
) -> list[Effect]:
    """
    Send a ping query that every live member should ack, like ``serf reachability``.

    Raises:
        UsageError: The timeout is invalid, or too many queries are in progress.
    """
    ping = QueryRequest(
        request_id=None,
        name=PING_QUERY,
        payload=b"",
        timeout=request.timeout,
        acks=True,
    )
    running = RunningQuery(purpose=request, awaited=_live_names(state))
    return _start_query(state, ping, running, now)


def handle_response(
    state: MembershipState, response: QueryResponse, source: Address | None
) -> list[Effect]:
    """
    Handle an ack or a response to one of this node's queries.

    Args:
        state: The membership state.
        response: The ack or response.
        source: The address that it came from, or None if it is this node's own.
    """
    query_id = (response.ltime, response.id)
    running = state.serf.running.get(query_id)
    if running is None:
        return [Count("dropped.unexpected_response")]
    is_ack = bool(response.flags & wire.ACK_FLAG)
    size = text_size(response.sender) + len(response.payload or b"")
    if running.reply_bytes + size > MAX_REPLY_BYTES:
        return [Count("dropped.response_too_long")]
    if not _record_sender(state, running, response.sender, is_ack=is_ack):
        return []
    running.reply_bytes += size

    match running.purpose:
        case QueryRequest(request_id):
            payload = None if is_ack else (response.payload or b"")
            reply = events.QueryReply(
                sender=response.sender, payload=payload, ack=is_ack
            )
            received = events.QueryReplyReceived(request_id=request_id, reply=reply)
            if running.awaits_responses and not running.awaited:
                return [received, *_finish_query(state, query_id)]
            return [received]
        case NameVote() as vote:
            if not is_ack:
                _count_vote(state, vote, response, source)
            return []
        case KeyTally() as tally if not is_ack:
            _count_keys(state, tally, response)
    # Key queries and reachability tests finish as soon as every member has replied.
    return [] if running.awaited else _finish_query(state, query_id)


def _live_names(state: MembershipState) -> dict[NodeName, None]:
    return dict.fromkeys(member.name for member in state.members.live())


def _start_query(
    state: MembershipState, request: QueryRequest, running: RunningQuery, now: float
) -> list[Effect]:
    """Send a query, and also deliver it to this node like any other member."""
    timeout = _query_timeout(state, request.timeout)
    if len(state.serf.running) >= MAX_RUNNING_QUERIES:
        raise RefusedError(
            f"too many queries in progress (the limit is {MAX_RUNNING_QUERIES});"
            " wait for one to finish"
        )
    query = _build_query(state, request, timeout)
    body = encode_serf(query)
    limit = state.config.query_size_limit
    if len(body) > limit:
        raise UsageError(
            f"the query is too large: {len(body)} bytes including its name, payload"
            f" and filters (Serf's limit is {limit} bytes)"
        )

    query_id = (query.ltime, query.id)
    direct = replace(query, flags=query.flags | wire.NO_BROADCAST_FLAG)
    running.body = encode_serf(direct)
    state.serf.running[query_id] = running
    delays = [timeout * quarter / 4 for quarter in (1, 2, 3)]
    effects: list[Effect] = [
        after(delay, _retry_query, query_id, delay) for delay in delays
    ]
    effects.append(after(timeout, _handle_query_timeout, query_id))
    if request.names:
        effects += _send_directly(running, _awaited_members(state, running))
    else:
        effects += _send_directly(running, _members_to_ask(state, running))
    if _can_reach_directly(state, request) and not state.pace.allows(CLOCK_TICKS, now):
        return effects + handle_query(state, direct, running.body, now)
    return effects + handle_query(state, query, body, now)


def _can_reach_directly(state: MembershipState, request: QueryRequest) -> bool:
    """Return whether a query names only a few live gossipchat nodes."""
    if not 0 < len(request.names) <= MAX_DIRECT_RECIPIENTS:
        return False
    members = map(state.members.get, request.names)
    # A Serf agent would advance its clock past the Lamport time that we still use.
    return all(member and member.is_live and member.key for member in members)


def _query_timeout(state: MembershipState, requested: float | None) -> float:
    if requested is None:
        intervals = TIMEOUT_MULT * ceil(log10(len(state.members) + 1))
        return state.config.gossip_interval * intervals
    if not 0 < requested <= MAX_TIMEOUT:
        raise UsageError(
            f"the query timeout must be positive and at most {MAX_TIMEOUT} seconds,"
            f" got {requested}"
        )
    return requested


def _build_query(
    state: MembershipState, request: QueryRequest, timeout: float
) -> Query:
    query_filters: list[wire.Filter] = []
    if request.names:
        query_filters.append(wire.NodeFilter(names=request.names))
    for tag, expression in request.tags:
        query_filters.append(wire.TagFilter(tag=tag, expression=expression))
    return Query(
        ltime=state.serf.query_clock.value,
        id=state.rng.getrandbits(32),
        source=state.local.address,
        source_node=state.local.name,
        filters=tuple(query_filters),
        flags=wire.ACK_FLAG if request.acks else 0,
        relay_factor=request.relay_factor,
        timeout_ns=round(timeout * 1e9),
        name=request.name,
        payload=request.payload or None,
    )


def _record_sender(
    state: MembershipState, running: RunningQuery, sender: NodeName, *, is_ack: bool
) -> bool:
    """Record that a member has replied, and return whether the reply should be used."""
    senders = running.acked if is_ack else running.responded
    # Relays deliver duplicates, and a malicious member could invent senders.
    if sender in senders or len(senders) >= state.config.max_members:
        return False
    senders.add(sender)
    if is_ack != running.awaits_responses:
        running.awaited.pop(sender, None)
    return True


def _retry_query(
    state: MembershipState, query_id: QueryId, waited: float, now: float
) -> list[Effect]:
    running = state.serf.running.get(query_id)
    if running is None:
        return []
    awaited = _awaited_members(state, running) or _members_to_ask(state, running)
    effects = _send_directly(running, awaited)
    for member in awaited:
        if member.name not in running.acked:
            effects += detours.search(state, member, waited, now)
    return effects


def _awaited_members(
    state: MembershipState, running: RunningQuery
) -> list[MemberRecord]:
    members = state.members.named(islice(running.awaited, MAX_DIRECT_RECIPIENTS))
    return [each for each in members if each.is_live and each is not state.local]


def _members_to_ask(
    state: MembershipState, running: RunningQuery
) -> list[MemberRecord]:
    """
    Return the members that have not replied, if a small cluster has a detour.

    A copy that a helper forwards shows a member which way its reply must take. Members
    do not gossip a query that they got directly, so the others need a copy as well.
    """
    members = state.members
    if members.live_count > detours.MAX_SEARCHED_MEMBERS:
        return []
    if not any(each.is_live for each in members.detoured.values()):
        return []
    replied = running.acked | running.responded | {state.local.name}
    return [each for each in members.live() if each.name not in replied]


def _send_directly(running: RunningQuery, members: list[MemberRecord]) -> list[Effect]:
    parts = (user_message(running.body),)
    return [SendPacket(to=member.address, parts=parts) for member in members]


def _handle_query_timeout(
    state: MembershipState, query_id: QueryId, now: float
) -> list[Effect]:
    if query_id not in state.serf.running:
        # Every member replied before the timeout.
        return []
    return _finish_query(state, query_id)


def _finish_query(state: MembershipState, query_id: QueryId) -> list[Effect]:
    query = state.serf.running.pop(query_id)
    match query.purpose:
        case QueryRequest(request_id):
            totals = events.QueryResult(
                acks=len(query.acked), responses=len(query.responded)
            )
            return [RequestCompleted(request_id=request_id, result=totals)]
        case events.ReachabilityRequest(request_id):
            reachability = events.Reachability(
                acked=tuple(sorted(query.acked)),
                unresponsive=tuple(sorted(query.awaited)),
                indirect=tuple(sorted(query.awaited.keys() & state.members.detoured)),
            )
            return [RequestCompleted(request_id=request_id, result=reachability)]
        case KeyTally(request) as tally if request.is_check:
            found = lockouts.summarize(state, tally, silent=query.awaited)
            return [RequestCompleted(request_id=request.request_id, result=found)]
        case KeyTally(request) as tally:
            tally.problems |= dict.fromkeys(query.awaited, "did not respond")
            summary = _summarize_keys(state, tally, responses=len(query.responded))
            return [RequestCompleted(request_id=request.request_id, result=summary)]
        case NameVote(rival) as vote:
            return [events.NameVoteLost(rival)] if _is_vote_lost(state, vote) else []


# --- Responding to queries ------------------------------------------------------------


def handle_query(
    state: MembershipState, query: Query, body: bytes, now: float
) -> list[Effect]:
    """Forward a query that is new to this node, and respond if the filters match."""
    clock = state.serf.query_clock
    seen = state.serf.queries
    if query.ltime > clock.limit:
        return [Count("dropped.ltime")]
    is_local = (query.ltime, query.id) in state.serf.running
    if not seen.is_synced and not is_local:
        return []
    is_broadcast = not query.flags & wire.NO_BROADCAST_FLAG
    if not is_broadcast and query.ltime > seen.newest + wire.EVENT_SLOTS:
        # This query would occupy a slot that later broadcast queries still need.
        return []
    effects: list[Effect] = []
    if is_broadcast:
        # This also applies to a duplicate, because a direct copy may have come first.
        effects += clock.witness(query.ltime)
        effects += seen.advance(query.ltime)
    if not seen.is_new(query.ltime, query.id):
        return effects if is_broadcast else _repeat_replies(state, query)
    arrived_at = now if is_local else min(now, state.resumption.unread_since)
    if arrived_at < now - query.timeout_ns / 1e9:
        # It is not marked as seen, so a copy that is certainly fresh still counts.
        return [*effects, Count("dropped.expired_query")]
    if not seen.add(query.ltime, query.id):
        return [*effects, Count("dropped.query_limit")]

    # With no other live member, the query would stay queued long after its timeout.
    if is_broadcast and state.members.live_count > 1:
        effects += state.broadcasts.put(state.broadcasts.queries, user_message(body))
    return effects + _handle_new_query(state, query, arrived_at, now)


def _handle_new_query(
    state: MembershipState, query: Query, arrived_at: float, now: float
) -> list[Effect]:
    try:
        is_match = all(
            filters.matches_local_node(state, query_filter, now)
            for query_filter in query.filters
        )
    except (RefusedError, UsageError) as exc:
        failure = events.QueryFilterFailed(name=query.name, reason=str(exc))
        return [Count("dropped.filter"), Notify(failure)]
    if not is_match:
        return []
    effects: list[Effect] = []
    if query.flags & wire.ACK_FLAG:
        effects += _send_response(state, query, None, flags=wire.ACK_FLAG)
    # The query may be kept, and its filters can take 30 times their size on the wire.
    return effects + _dispatch_query(state, replace(query, filters=()), arrived_at)


def handle_local_response(
    state: MembershipState, query_id: QueryId, payload: bytes, now: float
) -> list[Effect]:
    """Send a local handler's response, unless it is late or is not the first."""
    query, deadline = state.serf.unanswered.pop(query_id, (None, 0.0))
    if query is None or now > deadline:
        return [Count("dropped.late_response")]
    return _send_response(state, query, payload)


def _repeat_replies(state: MembershipState, query: Query) -> list[Effect]:
    """Send our ack and response again, because the origin is still waiting."""
    replies = state.serf.replies.get((query.ltime, query.id), ())
    return [packet for body in replies for packet in _send_reply(state, query, body)]


def _dispatch_query(
    state: MembershipState, query: Query, arrived_at: float
) -> list[Effect]:
    """Answer one of Serf's internal queries, or pass the query to local handlers."""
    if query.name == CONFLICT_QUERY:
        return _cast_vote(state, query)
    if query.name in KEY_OPERATION_BY_QUERY:
        return _start_key_task(state, query)
    if query.name == PING_QUERY:
        # The ack is the only reply to a ping.
        return []
    if query.name.startswith(INTERNAL_PREFIX):
        return [Count("dropped.unknown_query")]

    query_id = (query.ltime, query.id)
    deadline = arrived_at + query.timeout_ns / 1e9
    state.serf.unanswered.put(query_id, (query, deadline))
    received = events.QueryReceived(
        query=query_id,
        name=query.name,
        payload=query.payload or b"",
        source=query.source_node,
        deadline=deadline,
    )
    return [Notify(received)]


def _build_response(
    state: MembershipState, query: Query, payload: bytes | None, flags: int = 0
) -> QueryResponse:
    return QueryResponse(
        ltime=query.ltime,
        id=query.id,
        sender=state.local.name,
        flags=flags,
        payload=payload,
    )


def _send_response(
    state: MembershipState, query: Query, payload: bytes | None, flags: int = 0
) -> list[Effect]:
    """Send an ack or a response, and keep it in case the origin asks again."""
    response = _build_response(state, query, payload, flags)
    if (query.ltime, query.id) in state.serf.running:
        # This node is the origin.
        return handle_response(state, response, source=None)
    body = encode_serf(response)
    if len(body) > state.config.query_response_size_limit:
        return [Count("dropped.response_too_long")]
    query_id = (query.ltime, query.id)
    state.serf.replies.put(query_id, (*state.serf.replies.get(query_id, ()), body))
    return _send_reply(state, query, body)


def _send_reply(state: MembershipState, query: Query, body: bytes) -> list[Effect]:
    """Send an encoded ack or response to the origin, and through any relays."""
    origin = state.local_node.with_default_port(query.source)
    # A reachability test is about the direct paths.
    path = Path.DIRECT if query.name == PING_QUERY else Path.ANY
    parts = (user_message(body),)
    effects: list[Effect] = [SendPacket(to=origin, parts=parts, path=path)]
    relayed = encode_serf(
        wire.Relay(address=origin, node=query.source_node, inner=body)
    )
    if (
        0 < query.relay_factor < len(state.members)
        and len(relayed) <= state.config.query_response_size_limit
    ):
        relays = state.members.choose_alive(
            min(query.relay_factor, MAX_RELAYS),
            lambda member: (
                member.max_protocol >= RELAY_PROTOCOL
                and member.name != query.source_node
            ),
        )
        parts = (user_message(relayed),)
        effects += [SendPacket(to=relay.address, parts=parts) for relay in relays]
    return effects


# --- Key queries ----------------------------------------------------------------------
#
# The keyring belongs to the driver, so each operation on it is a ``KeyTask`` effect.


def start_key_query(
    state: MembershipState, request: events.KeysRequest, now: float
) -> list[Effect]:
    """
    Ask every member to list its keys, or to install, use or remove a key.

    Raises:
        UsageError: The operation or key is invalid, or too many queries are in
            progress.
    """
    if state.devices is not None:
        raise UsageError(KEYS_IN_TEAM)
    if request.operation not in QUERY_BY_KEY_OPERATION:
        operations = ", ".join(QUERY_BY_KEY_OPERATION)
        raise UsageError(
            f"unknown key operation {request.operation!r}; expected one of {operations}"
        )
    payload = b""
    if request.operation != "list":
        if request.key is None or len(request.key) not in KEY_BYTES:
            raise UsageError("the key must be 16, 24 or 32 bytes long")
        payload = encode_serf(wire.KeyRequest(key=request.key))

    name = QUERY_BY_KEY_OPERATION[request.operation]
    if request.is_check:
        name = QUERY_BY_KEY_OPERATION["list"]
        payload = b""
    query = QueryRequest(request_id=None, name=name, payload=payload)
    awaited = _live_names(state)
    tally = KeyTally(request=request, members=len(awaited))
    return _start_query(state, query, RunningQuery(purpose=tally, awaited=awaited), now)


def handle_key_task_done(
    state: MembershipState, result: events.KeyTaskDone
) -> list[Effect]:
    """Respond to a key query once the driver has carried out the operation."""
    query = state.serf.key_tasks.pop(result.task, None)
    if query is None:
        return []
    if result.ok and KEY_OPERATION_BY_QUERY[query.name] == "list":
        payload = _encode_key_list(state, query, result)
    else:
        response = wire.KeyResponse(
            result=result.ok, message=result.message, keys=None, primary=""
        )
        payload = encode_serf(response)
    return _send_response(state, query, payload)


def _start_key_task(state: MembershipState, query: Query) -> list[Effect]:
    if state.devices is not None:
        # Whoever has any key in the ring could otherwise list the others.
        refusal = wire.KeyResponse(
            result=False, message=KEYS_IN_TEAM, keys=None, primary=""
        )
        return _send_response(state, query, encode_serf(refusal))
    if len(state.serf.key_tasks) >= MAX_KEY_TASKS:
        return [Count("dropped.key_request")]
    operation = KEY_OPERATION_BY_QUERY[query.name]
    key = None
    if operation != "list":
        request = wire.decode_as(wire.KeyRequest, query.payload)
        if request is None:
            return [Count("dropped.key_request")]
        key = request.key
    query_id = (query.ltime, query.id)
    state.serf.key_tasks[query_id] = query
    return [events.KeyTask(task=query_id, operation=operation, key=key)]


def _encode_key_list(
    state: MembershipState, query: Query, result: events.KeyTaskDone
) -> bytes:
    """
    Encode as many keys as fit in a response, with a warning if some are omitted.

    The names of absent members get the remaining room.
    """

    def fits(report: wire.KeyResponse) -> bool:
        response = _build_response(state, query, encode_serf(report))
        return len(encode_serf(response)) <= state.config.query_response_size_limit

    total = len(result.keys)
    message = result.message
    for count in range(total, -1, -1):
        if count < total:
            message = f"key list truncated to the first {count} of {total} keys"
        key_list = wire.KeyResponse(
            result=True,
            message=message,
            keys=result.keys[:count],
            primary=result.primary,
        )
        if fits(key_list):
            break
    for name in lockouts.absent_members(state):
        longer = replace(key_list, absent=(*key_list.absent, name))
        if not fits(longer):
            break
        key_list = longer
    return encode_serf(key_list)


def _count_keys(
    state: MembershipState, tally: KeyTally, response: QueryResponse
) -> None:
    report = wire.decode_as(wire.KeyResponse, response.payload)
    if report is None:
        tally.problems[response.sender] = "invalid response"
        return
    if not report.result or report.message:
        problem = report.message or "the operation failed"
        tally.problems[response.sender] = problem[:MAX_PROBLEM_CHARACTERS]
    _add_keys(tally.keys, report.keys or ())
    _add_keys(tally.primaries, [report.primary])
    lockouts.record_response(state, tally, response.sender, report)


def _add_keys(counts: Counter[str], keys: Iterable[str]) -> None:
    """
    Add one member's keys to the tally, skipping duplicates and any over the limits.
    """
    for key in dict.fromkeys(keys):
        has_room = key in counts or len(counts) < MAX_KEYS_COUNTED
        if has_room and 0 < len(key) <= MAX_KEY_CHARACTERS:
            counts[key] += 1


def _summarize_keys(
    state: MembershipState, tally: KeyTally, responses: int
) -> events.KeysResult:
    primary = ""
    if tally.primaries:
        primary, _ = tally.primaries.most_common(1)[0]
    return events.KeysResult(
        primary=primary,
        keys=dict(sorted(tally.keys.items())),
        members=tally.members,
        answered=responses,
        problems=dict(sorted(tally.problems.items())),
        absent=tuple(sorted(lockouts.all_absent(state, tally))),
    )


# --- Name votes -----------------------------------------------------------------------
#
# When two established nodes have the same name, typically after a partition, each asks
# the other members which address they have for that name.


def start_name_vote(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Ask the cluster whether our name belongs to this node or to a rival."""
    if state.has_left or now - state.serf.last_vote_at < NAME_VOTE_INTERVAL:
        return []
    state.serf.last_vote_at = now
    payload = state.local.name.encode(errors="surrogateescape")
    query = QueryRequest(request_id=None, name=CONFLICT_QUERY, payload=payload)
    vote = NameVote(rival=rival)
    try:
        return _start_query(state, query, RunningQuery(purpose=vote, awaited={}), now)
    except (RefusedError, UsageError):
        # Too many queries are in progress. A later claim by the rival starts a new
        # vote.
        return []


def _cast_vote(state: MembershipState, query: Query) -> list[Effect]:
    name = NodeName((query.payload or b"").decode(errors="surrogateescape"))
    if not name or name == state.local.name:
        # The two nodes that claim the name do not vote.
        return []
    member = state.members.get(name)
    if member is None:
        return _send_response(state, query, wire.EMPTY_CONFLICT_RESPONSE)
    owner = wire.ConflictMember(
        name=name,
        address=member.address,
        tags=member.tags,
        status=member.serf_status.value,
        vsn=member.vsn,
    )
    return _send_response(state, query, encode_serf(owner))


def _count_vote(
    state: MembershipState,
    vote: NameVote,
    response: QueryResponse,
    source: Address | None,
) -> None:
    """Count a name conflict vote if it was sent from a live member's own address."""
    voter = state.members.get(response.sender)
    if voter is None or not voter.is_live or voter.address != source:
        return
    owner = wire.decode_as(wire.ConflictMember, response.payload)
    if owner is not None:
        vote.votes[owner.address] += 1


def _is_vote_lost(state: MembershipState, vote: NameVote) -> bool:
    """Return whether this node lost the name vote. In a tie, the smaller key wins."""
    votes = vote.votes
    for_us = votes[state.local.address]
    against_us = votes.total() - for_us
    if for_us != against_us:
        return for_us < against_us
    our_key = state.local.key
    rival_key = verified_key(vote.rival.meta, vote.rival.node, state.label)
    return rival_key is not None and our_key is not None and rival_key < our_key
