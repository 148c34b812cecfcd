"""
Serf's queries: a question to all members, or to those whom its filters mean.

A query is gossip, and passed on once. Whoever it means acknowledges it, if that is
wanted, and answers: straight to whoever asked, and through relays if these are wanted.
Serf's own queries, about the cluster's keys and about a name, are answered at the end
of this file, all others by local programs.

Gossip misses a member now and then, which is bad news for a change of keys. So those
who are known to be silent after each quarter of the time are asked straight.
"""

import re
from math import ceil, log10
from typing import Any

from gossipchat.effects import Count, Notify, RequestCompleted
from gossipchat.errors import RefusedError, UsageError
from gossipchat.membership import events
from gossipchat.membership.events import Effect, QueryRequest, SendPacket
from gossipchat.membership.identity import verified_key
from gossipchat.membership.serf.state import KeyCount, Poll, QueryId, RunningQuery
from gossipchat.membership.state import MembershipState, after
from gossipchat.types import Address, NodeName
from gossipchat.wire import serf as wire
from gossipchat.wire.keyring import KEY_BYTES
from gossipchat.wire.memberlist import Alive
from gossipchat.wire.serf import Query, QueryResponse, encode_serf, user_message

INTERNAL, PING, CONFLICT = "_serf_", "_serf_ping", "_serf_conflict"
TIMEOUT_MULT = 16
"""Serf's: in gossip intervals, for up to nine members."""
MAX_SECONDS = 3600
MAX_QUERY_BYTES = MAX_RESPONSE_BYTES = 1024
"""Serf's limits, a relay's wrapping included."""
MAX_RUNNING = 64
"""Queries of ours at a time; each holds the names of those who have answered."""
MAX_REMINDED = 64
"""Members that are asked straight; a packet each."""
MAX_RELAYS = 16
"""Whoever wants more relays than that would have us multiply packets."""
READS_RELAYS = 5
"""From this protocol version on, a member passes answers on."""


# --- asking; all raise UsageError for what can't be asked, or not now -----------------


def ask_programs(
    state: MembershipState, asked: QueryRequest, now: float
) -> list[Effect]:
    """Each answer is handed to whoever asked. Only acks are awaited."""
    if not asked.name or asked.name.startswith(INTERNAL):
        raise UsageError(f"a query needs a name that does not begin with {INTERNAL}")
    if not 0 <= asked.relay_factor <= 255:
        raise UsageError("a query has 0 to 255 relays")
    for _, expression in asked.tags:
        search(expression, "")  # what nobody could read would silently match nobody
    awaited = (asked.names or _living(state)) if asked.acks and not asked.tags else ()
    return _ask(state, asked, RunningQuery(asked, dict.fromkeys(awaited)), now)


def ask_for_acks(
    state: MembershipState, asked: events.ReachabilityRequest, now: float
) -> list[Effect]:
    ping = QueryRequest(None, PING, b"", timeout=asked.timeout, acks=True)
    return _ask(state, ping, RunningQuery(asked, _living(state)), now)


def _living(state: MembershipState) -> dict[NodeName, None]:
    return dict.fromkeys(entry.name for entry in state.members if entry.is_live)


def _ask(
    state: MembershipState, asked: QueryRequest, running: RunningQuery, now: float
) -> list[Effect]:
    """Ask all members, ourselves included."""
    if (timeout := asked.timeout) is None:
        mult = TIMEOUT_MULT * ceil(log10(len(state.members) + 1))
        timeout = state.config.gossip_interval * mult
    elif not 0 < timeout <= MAX_SECONDS:
        raise UsageError(f"a query takes up to {MAX_SECONDS} seconds")
    if len(state.serf.running) >= MAX_RUNNING:
        raise RefusedError("too many queries are under way: wait for one to end")
    by_name = [wire.NodeFilter(asked.names)] if asked.names else []
    query = Query(
        ltime=state.serf.query_clock.value,
        id=state.rng.getrandbits(32),
        source=state.local.address,
        source_node=state.local.name,
        filters=(*by_name, *(wire.TagFilter(*pair) for pair in asked.tags)),
        flags=wire.ACK_FLAG if asked.acks else 0,
        relay_factor=asked.relay_factor,
        timeout_ns=round(timeout * 1e9),
        name=asked.name,
        payload=asked.payload or None,
    )
    body = encode_serf(query)
    if len(body) > MAX_QUERY_BYTES:
        raise UsageError(
            f"the query takes {len(body)} bytes, name, payload and filters"
            f" included, but {MAX_QUERY_BYTES} is Serf's limit"
        )
    which = (query.ltime, query.id)
    state.serf.running[which], running.body = running, body
    return [
        *(after(timeout * quarters / 4, _remind, which) for quarters in (1, 2, 3)),
        after(timeout, _end, which),
        *state.serf.queries.begin_after(0),
        *hear_query(state, query, body, now),
    ]


def hear_response(
    state: MembershipState, response: QueryResponse, source: Address | None
) -> list[Effect]:
    """Somebody answers a query of ours; *source* None: we do."""
    which, sender = (response.ltime, response.id), response.sender
    running = state.serf.running.get(which)
    if running is None:
        return [Count("dropped.unexpected_response")]
    is_ack = bool(response.flags & wire.ACK_FLAG)
    known = running.acked if is_ack else running.responded
    if sender in known or len(known) >= state.config.max_members:
        return []  # relays bring it twice
    known.add(sender)
    if is_ack != isinstance(running.purpose, KeyCount):  # the others await acks
        running.awaited.pop(sender, None)
    match running.purpose:
        case QueryRequest(ask):
            payload = None if is_ack else response.payload or b""
            return [
                events.QueryReplyReceived(
                    ask, events.QueryReply(sender, payload, is_ack)
                )
            ]
        case Poll() as poll:
            if not is_ack:
                _count_vote(state, poll, response, source)
            return []
        case KeyCount() as count if not is_ack:
            _count_keys(count, response)
    return [] if running.awaited else _end(state, which)


def _remind(state: MembershipState, which: QueryId, now: float) -> list[Effect]:
    """Ask those who are silent once more."""
    if (running := state.serf.running.get(which)) is None:
        return []
    return [
        SendPacket(entry.address, (user_message(running.body),))
        for entry in state.members.named(list(running.awaited)[:MAX_REMINDED])
        if entry.is_live and entry is not state.local
    ]


def _end(state: MembershipState, which: QueryId, now: float = 0.0) -> list[Effect]:
    if (ended := state.serf.running.pop(which, None)) is None:
        return []  # all had answered before its time was over
    acks, responses = len(ended.acked), len(ended.responded)
    match ended.purpose:
        case QueryRequest(ask):
            return [RequestCompleted(ask, events.QueryResult(acks, responses))]
        case events.ReachabilityRequest(ask):
            acked, silent = tuple(sorted(ended.acked)), tuple(sorted(ended.awaited))
            return [RequestCompleted(ask, events.Reachability(acked, silent))]
        case KeyCount(asked, members, keys, primaries, problems):
            outcome = events.KeysResult(
                primary=primaries.most_common(1)[0][0] if primaries else "",
                keys=dict(sorted(keys.items())),
                members=members,
                answered=responses,
                problems=dict(sorted(problems.items())),
            )
            return [RequestCompleted(asked.request_id, outcome)]
        case Poll() as poll:
            return [events.NameVoteLost(poll.rival)] if _is_lost(state, poll) else []


# --- answering ------------------------------------------------------------------------


def hear_query(
    state: MembershipState, query: Query, body: bytes, now: float
) -> list[Effect]:
    """Pass it on, the first time; and answer it, if it means us."""
    clock, ring = state.serf.query_clock, state.serf.queries
    which, for_all = (query.ltime, query.id), not query.flags & wire.NO_BROADCAST_FLAG
    if query.ltime > clock.latest:
        return [Count("dropped.ltime")]
    if not for_all and query.ltime > (ring.newest or 0) + wire.EVENT_SLOTS:
        return []  # it would hold its slot against the queries that all get
    if not (ring.is_news(*which) and ring.keep(*which)):
        return []
    effects: list[Effect] = []
    if for_all:
        effects += clock.witness(query.ltime) + ring.advance(query.ltime)
        effects += state.broadcasts.put(state.broadcasts.queries, user_message(body))
    try:
        if not all(_means_us(state, wanted, now) for wanted in query.filters):
            return effects
    except UsageError:
        return [*effects, Count("dropped.filter")]
    if query.flags & wire.ACK_FLAG:
        effects += _respond(state, query, None, wire.ACK_FLAG)
    return effects + _answer(state, query, now)


def _answer(state: MembershipState, query: Query, now: float) -> list[Effect]:
    if query.name == CONFLICT:
        return _answer_poll(state, query)
    if query.name in OPERATION_OF:
        return _begin_key_task(state, query)
    if query.name.startswith(INTERNAL):  # of a ping the ack says all
        return [] if query.name == PING else [Count("dropped.unknown_query")]
    which, deadline = (query.ltime, query.id), now + query.timeout_ns / 1e9
    state.serf.open.put(which, (query, deadline))
    payload, asker = query.payload or b"", query.source_node
    return [Notify(events.QueryReceived(which, query.name, payload, asker, deadline))]


def program_answered(
    state: MembershipState, which: QueryId, payload: bytes, now: float
) -> list[Effect]:
    """The first answer in time is sent."""
    query, deadline = state.serf.open.pop(which, (None, 0.0))
    if query is None or now > deadline:
        return [Count("dropped.late_response")]
    return _respond(state, query, payload)


def _respond(
    state: MembershipState, query: Query, payload: bytes | None, flags: int = 0
) -> list[Effect]:
    response = QueryResponse(query.ltime, query.id, state.local.name, flags, payload)
    if (query.ltime, query.id) in state.serf.running:
        return hear_response(state, response, None)
    body = encode_serf(response)
    if len(body) > MAX_RESPONSE_BYTES:
        return [Count("dropped.response")]
    asker, name = state.local_node.reached_at(query.source), query.source_node
    sent: list[Effect] = [SendPacket(asker, (user_message(body),))]
    relay = encode_serf(wire.Relay(asker, name, body))
    if 0 < query.relay_factor < len(state.members) and len(relay) <= MAX_RESPONSE_BYTES:
        relays = state.members.choose_alive(
            min(query.relay_factor, MAX_RELAYS),
            lambda other: other.vsn[1] >= READS_RELAYS and other.name != name,
        )
        sent += [SendPacket(each.address, (user_message(relay),)) for each in relays]
    return sent


# --- filters: anybody in the cluster can send them, so they have a price --------------

FILTER_BUDGET = 50_000
"""Microseconds a second for all filters together. Beyond it nobody is meant."""
MAX_PRICE = 4_000
"""Microseconds to compile one expression, and as many to search with it."""


def _means_us(state: MembershipState, wanted: wire.Filter, now: float) -> bool:
    if not isinstance(wanted, wire.TagFilter):
        return isinstance(wanted, wire.NodeFilter) and state.local.name in wanted.names
    ours = state.serf
    if now - ours.filter_second >= 1.0:
        ours.filter_second, ours.filter_budget = now, FILTER_BUDGET
    if ours.filter_budget <= 0:
        raise RefusedError("filters have had their share of this second")
    ours.filter_budget -= MAX_PRICE  # stays paid if it is refused: that takes time, too
    found, price = search(wanted.expression, state.local.tags.get(wanted.tag, ""))
    ours.filter_budget += MAX_PRICE - price
    return found


def search(expression: str, value: str) -> tuple[bool, int]:
    """
    Whether *expression*, in RE2's syntax as in Go, matches a part of *value*; and the
    most microseconds that this took. Raises UsageError for a wrong or costly one.

    The prices are measured. RE2 searches in linear time, but it builds a table for each
    Unicode class, and writes each ``{n,m}`` out, before it looks at its memory limit.
    """
    price = 50 + 3 * len(expression)
    price += 500 * expression.lower().count("\\p") + 100 * expression.count("{")
    price += 3 * sum(map(int, re.findall(r",([0-9]{1,4})\}", expression)))
    if price <= MAX_PRICE:
        pattern, size = _compile(expression)
        text = value.encode(errors="surrogateescape")
        if (steps := size * len(text) // 150) <= MAX_PRICE:
            subject = text.decode(errors="replace")  # as Go reads what is no UTF-8
            return bool(pattern.search(subject)), price + size + steps
    raise UsageError("this expression would take too long")


def _compile(expression: str) -> tuple[Any, int]:
    """A pattern, and the number of its instructions."""
    if not re.search(r"[*+?{()\[\\]", expression):  # then Python's can't run away
        return re.compile(expression.replace("$", r"\Z")), len(expression)
    try:
        import re2  # 2.6 MB that few nodes need; setup.py says who has it
    except ImportError:
        raise UsageError(
            f"{expression!r} needs the package google-re2, which is not installed here:"
            " without it a filter is plain text with . ^ $ and |"
        ) from None
    options = re2.Options()
    options.max_mem, options.log_errors, options.never_capture = 48 << 10, False, True
    re2.purge()  # or it keeps 128 patterns
    try:
        pattern = re2.compile(expression, options)
    except (re2.error, UnicodeError) as problem:
        why = problem.args[0]
        why = why.decode(errors="replace") if isinstance(why, bytes) else problem
        raise UsageError(f"{expression!r} is no regular expression: {why}") from None
    return pattern, pattern.programsize


# --- the cluster's keys: the ring is the node's, which does each ``KeyTask`` ----------

QUERY_OF = {**wire.KEY_QUERIES, "list": "_serf_list-keys"}
OPERATION_OF = {query: operation for operation, query in QUERY_OF.items()}
MAX_KEY_TASKS = 64
MAX_KEYS_COUNTED, MAX_KEY_CHARACTERS, MAX_PROBLEM_CHARACTERS = 1024, 64, 200
"""Whoever answers may make them up. A ring has up to 64 keys of 44 characters."""


def ask_for_keys(
    state: MembershipState, asked: events.KeysRequest, now: float
) -> list[Effect]:
    """Ask all members to change or to list their keys. Raises UsageError."""
    if asked.operation not in QUERY_OF:
        raise UsageError(f"{asked.operation}: keys are {', '.join(QUERY_OF)} only")
    payload, living = b"", _living(state)
    if asked.operation != "list":
        if asked.key is None or len(asked.key) not in KEY_BYTES:
            raise UsageError("a key has 16, 24 or 32 bytes")
        payload = encode_serf(wire.KeyRequest(asked.key))
    query = QueryRequest(None, QUERY_OF[asked.operation], payload)
    return _ask(state, query, RunningQuery(KeyCount(asked, len(living)), living), now)


def _begin_key_task(state: MembershipState, query: Query) -> list[Effect]:
    ours, operation = state.serf, OPERATION_OF[query.name]
    request = wire.decode_as(wire.KeyRequest, query.payload)
    if len(ours.key_tasks) >= MAX_KEY_TASKS or not (request or operation == "list"):
        return [Count("dropped.key_request")]
    ours.key_tasks[query.ltime, query.id] = query
    key = request.key if request and operation != "list" else None
    return [events.KeyTask((query.ltime, query.id), operation, key)]


def key_task_done(state: MembershipState, done: events.KeyTaskDone) -> list[Effect]:
    """Tell whoever asked how it went: all keys, or as many as fit, said so."""
    query = state.serf.key_tasks.pop(done.task, None)
    if query is None:
        return []
    if query.name != QUERY_OF["list"] or not done.ok:
        answer = wire.KeyResponse(done.ok, done.message, None, "")
        return _respond(state, query, encode_serf(answer))
    total, message = len(done.keys), done.message
    for shown in range(total, -1, -1):
        if shown < total:
            message = f"only the first {shown} of {total} keys fit into this answer"
        answer = wire.KeyResponse(True, message, done.keys[:shown], done.primary)
        payload = encode_serf(answer)
        response = QueryResponse(query.ltime, query.id, state.local.name, 0, payload)
        if len(encode_serf(response)) <= MAX_RESPONSE_BYTES:
            break
    return _respond(state, query, payload)


def _count_keys(count: KeyCount, response: QueryResponse) -> None:
    unread = wire.KeyResponse(False, "its answer could not be read", None, "")
    answer = wire.decode_as(wire.KeyResponse, response.payload) or unread
    if not answer.result or answer.message:
        said = answer.message or "it could not"
        count.problems[response.sender] = said[:MAX_PROBLEM_CHARACTERS]
    for tally, keys in ((count.keys, answer.keys), (count.primaries, [answer.primary])):
        for key in dict.fromkeys(keys or ()):
            fits = key in tally or len(tally) < MAX_KEYS_COUNTED
            if fits and 0 < len(key) <= MAX_KEY_CHARACTERS:
                tally[key] += 1


# --- two nodes of one name that both lived through a split: whom do the others mean? --

POLL_INTERVAL = 60.0
"""Seconds from one poll to the next, however often our name is claimed."""
KNOWN_BEFORE = 1.0
"""Seconds that a member must have been known before the rival, to have a vote: members
can be made up, and one push/pull may bring both."""


def poll(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """*rival* lives under our name, as we do: ask all whom they hold for it."""
    if state.said_goodbye or now - state.serf.last_poll < POLL_INTERVAL:
        return []
    state.serf.last_poll = now
    query = QueryRequest(
        None, CONFLICT, state.local.name.encode(errors="surrogateescape")
    )
    known_before = state.names.rivals.get(rival.address, now) - KNOWN_BEFORE
    try:
        return _ask(state, query, RunningQuery(Poll(rival, known_before), {}), now)
    except UsageError:
        return []


def _answer_poll(state: MembershipState, query: Query) -> list[Effect]:
    name = NodeName((query.payload or b"").decode(errors="surrogateescape"))
    if not name or name == state.local.name:
        return []  # we are a party
    if (entry := state.members.get(name)) is None:
        return _respond(state, query, wire.EMPTY_CONFLICT_RESPONSE)
    status = entry.serf_status.value
    held = wire.ConflictMember(name, entry.address, entry.tags, status, entry.vsn)
    return _respond(state, query, encode_serf(held))


def _count_vote(
    state: MembershipState, poll: Poll, response: QueryResponse, source: Address | None
) -> None:
    """Only members that we hold alive have a vote, given from their own address."""
    voter = state.members.get(response.sender)
    answer = wire.decode_as(wire.ConflictMember, response.payload)
    if voter and voter.is_live and voter.address == source and answer:
        votes = poll.votes if voter.met < poll.known_before else poll.late_votes
        votes[answer.address] += 1


def _is_lost(state: MembershipState, poll: Poll) -> bool:
    """By the majority; on a tie the smaller key keeps the name."""
    votes = poll.votes or poll.late_votes
    for_us = votes.pop(state.local.address, 0)
    if for_us != votes.total():
        return for_us < votes.total()
    key = verified_key(poll.rival.meta, poll.rival.node, state.label)
    return key is not None and state.local.key is not None and key < state.local.key
