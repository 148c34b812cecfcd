"""Tests for Serf queries, key management, name votes and other client requests."""

from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import LeaveRequest, RequestCompleted, RequestRejected
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.core.state import LeavePhase
from gossipchat.cluster.membership.events import (
    QueryRequest,
    SendPacket,
    Status,
    UserEventReceived,
    UserEventRequest,
)
from gossipchat.cluster.membership.identity import fallback_name
from gossipchat.cluster.membership.serf.queries import (
    MAX_REPLY_BYTES,
)
from gossipchat.cluster.membership.serf.serf import MAX_QUERY_BYTES
from gossipchat.cluster.wire import serf as wire
from gossipchat.cluster.wire.memberlist import OUR_VSN, Alive, UserMessage
from gossipchat.cluster.wire.serf import (
    ACK_FLAG,
    Query,
    QueryResponse,
    SerfState,
    TagFilter,
    UserEventMessage,
    encode_serf,
)
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, ME, Harness, alive, dead

ORIGIN_ADDRESS = b.address_of("asker")
CAROL = NodeName("carol")

PING_QUERY = Query(
    ltime=5,
    id=1,
    source=ORIGIN_ADDRESS,
    source_node=EVE,
    filters=(),
    flags=ACK_FLAG,
    relay_factor=0,
    timeout_ns=2 * 10**9,
    name="_serf_ping",
    payload=None,
)


def make_query(**overrides: Any) -> Query:
    """Build a query from another member. By default, it is a ping that wants an ack."""
    return replace(PING_QUERY, **overrides)


def replies_to(node: Harness, *queries: Query) -> list[QueryResponse]:
    """Deliver queries to the node, and return its replies to the origin."""
    effects = node.receive(*map(b.serf, queries))
    assert set(effects.destinations()) <= {ORIGIN_ADDRESS}
    return effects.serf_sent(QueryResponse)


def send_query(node: Harness, request: events.SerfRequest) -> Query:
    """Make a request, and return the query that the node gossips for it."""
    effects = node.handle(request)
    effects += node.advance(0.5)
    return effects.serf_sent(Query)[0]


def reply(
    node: Harness,
    query: Query,
    sender: str,
    payload: bytes | None,
    source: Address | None = None,
) -> None:
    """Deliver a response to the node's query, or an ack if there is no payload."""
    response = QueryResponse(
        ltime=query.ltime,
        id=query.id,
        sender=NodeName(sender),
        flags=ACK_FLAG if payload is None else 0,
        payload=payload,
    )
    node.receive(b.serf(response), source=source or b.address_of(sender))


def result_of(node: Harness, request_id: object) -> object:
    (completed,) = [
        effect
        for effect in node.effects.of(RequestCompleted)
        if effect.request_id == request_id
    ]
    return completed.result


def push_query_clock(node: Harness, query_ltime: int) -> None:
    """
    Deliver a push/pull from a member whose Lamport clock for queries has this value.
    """
    remote = SerfState(ltime=1, event_ltime=1, query_ltime=query_ltime)
    node.receive_push_pull(user_state=encode_serf(remote))


# --- Receiving queries ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("queries", "ack_count", "forwarded_count"),
    [
        pytest.param([make_query(flags=0)], 0, 1, id="no-ack-requested"),
        pytest.param(
            [make_query(), make_query(), make_query(id=2)], 2, 2, id="duplicate"
        ),
        pytest.param(
            [make_query(flags=ACK_FLAG | wire.NO_BROADCAST_FLAG)],
            1,
            0,
            id="no-broadcast",
        ),
        pytest.param(
            [make_query(ltime=1000), make_query(ltime=400), make_query(ltime=2**63)],
            1,
            1,
            id="too-old-and-too-far-ahead",
        ),
        pytest.param(
            [make_query(id=number) for number in range(200)],
            200,
            200,
            id="many-with-the-same-time",
        ),
    ],
)
def test_new_query_is_acked_and_forwarded_once(
    queries: list[Query], ack_count: int, forwarded_count: int
) -> None:
    node = b.idle_node(BOB)
    acks = [
        QueryResponse(query.ltime, query.id, sender=ME, flags=ACK_FLAG, payload=None)
        for query in dict.fromkeys(queries)
    ]

    assert replies_to(node, *queries) == acks[:ack_count]
    assert len(set(node.advance(5).serf_sent(Query))) == forwarded_count


@pytest.mark.parametrize(
    ("name", "payload", "counter"),
    [
        pytest.param(
            "load", bytes(MAX_QUERY_BYTES), "dropped.query_too_long", id="too-long"
        ),
        pytest.param("_serf_new", b"", "dropped.unknown_query", id="unknown-internal"),
        pytest.param(
            "_serf_install-key", b"junk", "dropped.key_request", id="malformed-key"
        ),
    ],
)
def test_invalid_query_reaches_neither_local_handlers_nor_the_keyring(
    name: str, payload: bytes, counter: str
) -> None:
    effects = b.idle_node(BOB).receive(b.serf(make_query(name=name, payload=payload)))

    assert effects.counters() == [counter]
    assert not effects.notified(events.QueryReceived)
    assert not effects.of(events.KeyTask)


def test_query_that_cannot_be_remembered_is_neither_acked_nor_forwarded() -> None:
    """Another copy of it would not be recognized as a duplicate."""
    node = b.idle_node(BOB)
    node.membership.state.serf.queries.limit = 2

    acks = replies_to(node, *(make_query(id=number) for number in range(3)))

    assert [ack.id for ack in acks] == [0, 1]
    assert node.effects.counters() == ["dropped.query_limit"]
    assert {query.id for query in node.advance(5).serf_sent(Query)} == {0, 1}


def test_local_query_response_over_serfs_size_limit_is_not_sent() -> None:
    node = b.idle_node(BOB)
    node.receive(b.serf(make_query(name="load")))

    effects = node.handle(events.LocalQueryResponse((5, 1), bytes(1024)))

    assert effects.counters() == ["dropped.response_too_long"]
    assert not effects.all_sent()


def test_relayed_response_is_forwarded_unchanged_if_it_fits_in_a_packet() -> None:
    short = wire.Relay(ORIGIN_ADDRESS, EVE, inner=b"yes")
    too_long = wire.Relay(ORIGIN_ADDRESS, EVE, inner=bytes(1400))

    effects = b.idle_node(BOB).receive(b.serf(short), b.serf(too_long))

    assert effects.all_sent() == [(ORIGIN_ADDRESS, UserMessage(b"yes"))]
    assert effects.counters() == ["dropped.relay_too_long"]


@pytest.mark.parametrize(
    ("filters", "reply_count"),
    [
        ((wire.NodeFilter((BOB, ME)),), 1),
        ((wire.NodeFilter((BOB,)),), 0),
        ((wire.NodeFilter((ME,)), TagFilter("role", "^t.*$")), 1),
        ((wire.NodeFilter((ME,)), TagFilter("role", "^web$")), 0),
        ((TagFilter("missing", "^$"),), 1),
        ((TagFilter("role", "("),), 0),
        ((b"\7",), 0),
    ],
)
def test_node_replies_to_a_query_only_if_all_filters_match(
    filters: tuple[wire.Filter, ...], reply_count: int
) -> None:
    """
    The query is forwarded whether or not it matches. A missing tag counts as empty, and
    an invalid or unknown filter never matches.
    """
    node = b.idle_node(BOB)

    assert len(replies_to(node, make_query(filters=filters))) == reply_count
    assert node.advance(5).serf_sent(Query)


def test_tag_filters_do_not_match_while_the_cpu_budget_is_exhausted() -> None:
    """The budget for evaluating regular expressions is renewed every second."""
    node = b.idle_node(BOB)
    expensive = TagFilter("role", "(t?){990}e")
    cheap = TagFilter("role", "^test$")

    for number in range(60):
        replies_to(node, make_query(id=number, filters=(expensive, expensive)))
    assert replies_to(node, make_query(id=98, filters=(cheap,))) == []

    node.now += 1
    assert len(replies_to(node, make_query(id=99, filters=(cheap,)))) == 1


def test_name_conflict_query_is_answered_with_the_owner_of_the_name() -> None:
    """The node does not respond to a conflict query about its own name."""

    def payloads_for(name: bytes) -> list[bytes | None]:
        query = make_query(name="_serf_conflict", flags=0, payload=name)
        return [response.payload for response in replies_to(b.idle_node(BOB), query)]

    bob = wire.ConflictMember(
        BOB, b.address_of(BOB), tags={"role": ""}, status=1, vsn=OUR_VSN
    )
    assert payloads_for(b"bob") == [encode_serf(bob)]
    assert payloads_for(b"nobody") == [b"\x06\xc0"]
    assert payloads_for(b"me") == []


@pytest.mark.promise("strangers")
def test_query_seen_before_a_restart_cannot_be_replayed() -> None:
    """An attacker can record an encrypted packet and send it again without the key."""
    node = Harness(b.quiet_config(), local=b.local_node(last_seen_ltime=7)).start(BOB)

    assert not replies_to(node, make_query(ltime=7))
    assert replies_to(node, make_query(ltime=8))


@pytest.mark.parametrize("last_seen_ltime", [None, 3], ids=["new", "restarted"])
def test_node_ignores_queries_that_were_sent_before_its_first_push_pull(
    last_seen_ltime: int | None,
) -> None:
    node = Harness(b.quiet_config(), local=b.local_node(last_seen_ltime))
    node.start(synced=False)
    assert not replies_to(node, make_query(ltime=7))

    push_query_clock(node, 8)

    assert not replies_to(node, make_query(ltime=7))
    assert replies_to(node, make_query(ltime=8))


def test_node_still_answers_queries_after_an_attacker_advances_its_lamport_clock() -> (
    None
):
    """
    The attacker's messages reach no other member, so only this node's clock jumps.
    """
    node = b.idle_node(BOB)

    push_query_clock(node, 2**39)
    assert not replies_to(node, make_query(ltime=2**39, flags=wire.NO_BROADCAST_FLAG))

    assert replies_to(node, make_query(ltime=2))


def test_local_query_response_is_sent_only_once_and_only_before_the_deadline() -> None:
    node = b.idle_node(BOB)

    effects = node.receive(b.serf(make_query(id=7, name="load", payload=b"?")))
    assert effects.notified(events.QueryReceived) == [
        events.QueryReceived(
            query=(5, 7), name="load", payload=b"?", source=EVE, deadline=node.now + 2.0
        )
    ]

    effects = node.handle(events.LocalQueryResponse((5, 7), b"1.5"))
    expected = QueryResponse(ltime=5, id=7, sender=ME, flags=0, payload=b"1.5")
    assert effects.serf_sent(QueryResponse) == [expected]
    assert effects.destinations() == [ORIGIN_ADDRESS]
    assert not node.handle(events.LocalQueryResponse((5, 7), b"again")).all_sent()

    node.receive(b.serf(make_query(ltime=6, id=8, name="load")))
    node.advance(2.1)
    effects = node.handle(events.LocalQueryResponse((6, 8), b"late"))
    assert not effects.serf_sent(QueryResponse)


def test_response_is_also_sent_through_the_requested_number_of_relays() -> None:
    """Eve sent the query, so she is not used as a relay."""
    node = b.idle_node("a", "b", "c", EVE)

    effects = node.receive(b.serf(make_query(relay_factor=3)))

    relay_addresses = {b.address_of(name) for name in ("a", "b", "c")}
    assert set(effects.destinations()) == {ORIGIN_ADDRESS, *relay_addresses}
    ack = QueryResponse(ltime=5, id=1, sender=ME, flags=ACK_FLAG, payload=None)
    relayed = wire.Relay(ORIGIN_ADDRESS, EVE, inner=encode_serf(ack))
    assert effects.serf_sent(wire.Relay) == [relayed] * 3

    # If the cluster is too small for the relay factor, no relays are used.
    assert replies_to(node, make_query(id=2, relay_factor=5))


# --- Client requests ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("client_request", "expected_reason"),
    [
        (UserEventRequest(1, "", b""), "needs a name"),
        (UserEventRequest(1, "deploy", bytes(1400)), "bytes fit in a packet"),
        (QueryRequest(1, "", b""), "must not be empty"),
        (QueryRequest(1, "_serf_x", b""), "start with _serf_"),
        (QueryRequest(1, "load", bytes(1024)), "Serf's limit is 1024 bytes"),
        (QueryRequest(1, "load", b"", timeout=0.0), "at most 3600 seconds"),
        (QueryRequest(1, "load", b"", timeout=float("nan")), "at most 3600 seconds"),
        (
            QueryRequest(1, "load", b"", tags=(("role", "("),)),
            "invalid regular expression",
        ),
        (QueryRequest(1, "load", b"", relay_factor=256), "between 0 and 255"),
        (events.KeysRequest(1, "burn"), "one of install, use, remove, list"),
        (events.KeysRequest(1, "install", b"short"), "16, 24 or 32 bytes"),
        (events.KeysRequest(1, "use"), "16, 24 or 32 bytes"),
        (events.TagsRequest(1, put={"big": "x" * 512}), "the limit is 512"),
    ],
)
def test_invalid_request_is_rejected_with_a_reason_and_changes_nothing(
    client_request: events.SerfRequest, expected_reason: str
) -> None:
    node = b.idle_node(BOB)
    member_before = node.member(ME)

    effects = node.handle(client_request)

    (rejection,) = effects.of(RequestRejected)
    assert rejection.request_id == 1
    assert expected_reason in rejection.reason
    assert not effects.of(SendPacket)
    assert node.member(ME) == member_before
    assert not node.advance(3).serf_sent(UserEventMessage)


def test_rejection_of_an_oversized_user_event_states_the_exact_limit() -> None:
    node = b.idle_node(BOB)

    def request_event(request_id: int, payload_size: int) -> b.Effects:
        return node.handle(UserEventRequest(request_id, "deploy", bytes(payload_size)))

    (rejection,) = request_event(1, 1400).of(RequestRejected)
    size, limit = (int(word) for word in rejection.reason.split() if word.isdigit())
    largest_payload = 1400 - (size - limit)

    assert request_event(2, largest_payload).of(RequestCompleted)
    assert request_event(3, largest_payload + 1).of(RequestRejected)
    assert node.advance(3).serf_sent(UserEventMessage)


def test_number_of_concurrent_queries_is_limited() -> None:
    node = b.idle_node(BOB)
    for request_id in range(512):
        assert not node.handle(QueryRequest(request_id, "load", b"")).of(
            RequestRejected
        )

    assert node.handle(QueryRequest(999, "load", b"")).of(RequestRejected)

    node.advance(10)
    assert not node.handle(QueryRequest(1000, "load", b"")).of(RequestRejected)


def test_user_event_is_delivered_locally_and_gossiped_with_the_next_lamport_time() -> (
    None
):
    node = b.idle_node(BOB)

    for ltime in (1, 2):
        effects = node.handle(UserEventRequest("a", "deploy", b"v1", coalesce=False))
        (event,) = effects.notified(UserEventReceived)
        assert (event.ltime, event.name, event.payload) == (ltime, "deploy", b"v1")
        assert not event.coalesce
        assert effects.of(RequestCompleted) == [RequestCompleted("a", ltime)]

    gossiped = node.advance(3).serf_sent(UserEventMessage)
    assert {(event.ltime, event.payload) for event in gossiped} == {
        (1, b"v1"),
        (2, b"v1"),
    }


def test_query_delivers_each_reply_once_and_ignores_replies_after_its_timeout() -> None:
    node = b.idle_node(BOB, EVE)
    query = send_query(node, QueryRequest("q", "load", b"x", timeout=2.0, acks=True))
    assert query.source == b.MY_ADDRESS
    assert query.source_node == ME
    assert query.timeout_ns == 2_000_000_000
    assert query.flags == ACK_FLAG

    # Relays can deliver the same reply twice.
    for _ in range(2):
        reply(node, query, BOB, payload=None)
        reply(node, query, BOB, payload=b"1.5")
    node.advance(2)
    reply(node, query, EVE, payload=b"late")

    replies = [effect.reply for effect in node.effects.of(events.QueryReplyReceived)]
    assert replies == [
        events.QueryReply(ME, None, ack=True),
        events.QueryReply(BOB, None, ack=True),
        events.QueryReply(BOB, b"1.5", ack=False),
    ]
    assert result_of(node, "q") == events.QueryResult(acks=2, responses=1)
    assert "dropped.unexpected_response" in node.effects.counters()


def test_query_carries_the_requested_filters_and_serfs_default_timeout() -> None:
    request = QueryRequest(
        1, "load", b"", names=(BOB,), tags=(("role", "^w"),), relay_factor=2
    )

    query = send_query(b.idle_node(BOB), request)

    assert query.filters == (wire.NodeFilter((BOB,)), TagFilter("role", "^w"))
    assert query.relay_factor == 2
    assert query.timeout_ns == 3.2e9


def test_query_is_resent_directly_to_members_that_have_not_acked() -> None:
    node = b.idle_node(BOB, EVE)
    query = send_query(node, events.ReachabilityRequest("r", timeout=4.0))
    reply(node, query, BOB, payload=None)
    # Wait until the query has been fully gossiped.
    node.advance(0.4)

    assert node.advance(3.05).destinations().count(b.address_of(EVE)) >= 3

    node.advance(1.0)
    expected = events.Reachability(acked=(BOB, ME), unresponsive=(EVE,))
    assert result_of(node, "r") == expected


def test_reachability_test_finishes_as_soon_as_all_live_members_have_acked() -> None:
    node = b.idle_node(BOB, EVE)
    node.receive(dead(EVE))
    query = send_query(node, events.ReachabilityRequest("r"))

    reply(node, query, BOB, payload=None)

    assert result_of(node, "r") == events.Reachability(acked=(BOB, ME), unresponsive=())
    assert not node.advance(5).of(RequestCompleted)


def test_changed_tags_are_announced_with_a_new_incarnation() -> None:
    node = b.idle_node(BOB)
    new_incarnation = node.member(ME).incarnation + 1

    request = events.TagsRequest("t", put={"zone": "b"}, drop=("role", "unknown"))
    effects = node.handle(request)

    assert effects.of(RequestCompleted) == [RequestCompleted("t", {"zone": "b"})]
    assert effects.status_changes() == [(ME, Status.ALIVE)]
    claims = [claim for claim in node.advance(3).sent(Alive) if claim.node == ME]
    assert {claim.incarnation for claim in claims} == {new_incarnation}
    assert wire.decode_tags(claims[0].meta) == {"zone": "b"}

    # Setting the same tags again succeeds without another incarnation.
    assert node.handle(events.TagsRequest("same", {"zone": "b"})).of(RequestCompleted)
    assert node.incarnation(ME) == new_incarnation

    node.handle(LeaveRequest())
    node.advance(5)
    assert node.handle(events.TagsRequest("too late", {"zone": "c"})).of(
        RequestRejected
    )


# --- Key queries ----------------------------------------------------------------------


def test_key_list_counts_members_per_key_and_reports_invalid_responses() -> None:
    node = b.idle_node(BOB, EVE, CAROL)
    query = send_query(node, events.KeysRequest("k", "list"))
    (task,) = node.effects.of(events.KeyTask)
    assert task.operation == "list"
    assert task.key is None

    node.handle(
        events.KeyTaskDone(task.task, ok=True, keys=("new", "old"), primary="new")
    )
    for sender, keys in ((BOB, ("new", "old")), (EVE, ("old",))):
        response = wire.KeyResponse(result=True, message="", keys=keys, primary=keys[0])
        reply(node, query, sender, encode_serf(response))
    reply(node, query, CAROL, b"nonsense")

    assert result_of(node, "k") == events.KeysResult(
        primary="new",
        keys={"new": 2, "old": 3},
        members=4,
        answered=4,
        problems={CAROL: "invalid response"},
    )


def test_key_list_limits_the_number_and_length_of_keys_and_error_messages() -> None:
    names = [f"m{number}" for number in range(8)]
    node = b.idle_node(*names)
    query = send_query(node, events.KeysRequest("k", "list"))

    for name in names:
        long_key = name * 40
        keys = (*(f"{name}-{number}" for number in range(200)), long_key)
        response = wire.KeyResponse(
            result=False, message="no" * 9999, keys=keys, primary=long_key
        )
        reply(node, query, name, encode_serf(response))
    node.advance(60)

    result = result_of(node, "k")
    assert isinstance(result, events.KeysResult)
    assert len(result.keys) == 1024
    assert max(map(len, [*result.keys, *result.problems.values()])) <= 200
    assert result.primary == ""


@pytest.mark.parametrize("operation", ["install", "use", "remove"])
def test_keyring_query_is_delegated_to_the_driver_and_its_result_is_sent_once(
    operation: str,
) -> None:
    origin = b.idle_node(BOB)
    query = send_query(origin, events.KeysRequest("k", operation, key=bytes(16)))
    node = b.idle_node(BOB)

    (task,) = node.receive(b.serf(query)).of(events.KeyTask)
    assert task.operation == operation
    assert task.key == bytes(16)

    message = "the disk is full"
    effects = node.handle(events.KeyTaskDone(task.task, ok=False, message=message))
    (response,) = effects.serf_sent(QueryResponse)
    expected = wire.KeyResponse(result=False, message=message, keys=None, primary="")
    assert response.payload == encode_serf(expected)
    assert not node.handle(events.KeyTaskDone(task.task, ok=True))


def test_number_of_pending_keyring_operations_is_limited() -> None:
    queries = [
        make_query(ltime=ltime, name="_serf_list-keys") for ltime in range(1, 100)
    ]

    effects = b.idle_node().receive(*map(b.serf, queries))

    assert len(effects.of(events.KeyTask)) == 64


def test_long_key_list_is_truncated_to_serfs_response_limit_with_a_warning() -> None:
    node = b.idle_node(BOB)
    (task,) = node.receive(b.serf(make_query(name="_serf_list-keys"))).of(
        events.KeyTask
    )
    keys = tuple(f"{number:044}" for number in range(64))

    effects = node.handle(
        events.KeyTaskDone(task.task, ok=True, keys=keys, primary=keys[0])
    )

    (response,) = effects.serf_sent(QueryResponse)
    assert 900 < len(encode_serf(response)) <= 1024
    assert b"of 64 keys" in (response.payload or b"")


# --- Name votes -----------------------------------------------------------------------

RIVAL_ADDRESS = Address("10.9.9.9", 7946)
MY_FALLBACK_NAME = fallback_name(ME, b.MY_KEY)


def established_node_with_rival(
    rival_meta: bytes = b"", rival_responds: bool = True
) -> Harness:
    """Start a node in an established cluster, and have another node claim its name."""
    local = LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, fallback=(MY_FALLBACK_NAME, ""))
    node = Harness(b.quiet_config(), local=local, auto_ack=True).start(*"abcde")
    node.advance(15)
    if not rival_responds:
        node.unresponsive.add(RIVAL_ADDRESS)
    node.receive(alive(ME, 3, meta=rival_meta, address=RIVAL_ADDRESS))
    return node


def votes_started(node: Harness) -> list[Query]:
    """Return each distinct name conflict query that the node has gossiped so far."""
    node.advance(0.5)
    return list({query.id: query for query in node.effects.serf_sent(Query)}.values())


@pytest.mark.parametrize(
    ("for_rival", "for_us", "rival_key_owner", "loses_name"),
    [
        pytest.param("abc", "de", None, True, id="majority-for-rival"),
        pytest.param("a", "", None, True, id="single-vote"),
        pytest.param("ab", "cd", None, False, id="tie-with-serf-agent"),
        pytest.param("ab", "cde", None, False, id="majority-for-us"),
        pytest.param("a", "b", EVE, b.key_of(EVE) < b.MY_KEY, id="tie-with-eves-key"),
        pytest.param("a", "b", BOB, b.key_of(BOB) < b.MY_KEY, id="tie-with-bobs-key"),
        pytest.param("xy", "", None, False, id="voters-are-not-members"),
        pytest.param("ABCDE", "", None, False, id="votes-from-wrong-addresses"),
        pytest.param("aaa", "b", None, False, id="repeated-vote"),
    ],
)
def test_node_switches_to_its_fallback_name_if_it_loses_a_name_conflict_vote(
    for_rival: str, for_us: str, rival_key_owner: str | None, loses_name: bool
) -> None:
    """
    Each letter in the test parameters stands for one member's vote. A capital letter is
    a vote that uses the member's name but comes from a different address. In a tie, the
    node with the smaller key keeps the name.
    """
    rival_meta = b""
    if rival_key_owner is not None:
        rival_meta = b.signed_meta(ME, b.private_key_of(rival_key_owner))
    node = established_node_with_rival(rival_meta)
    (query,) = votes_started(node)
    assert query.name == "_serf_conflict"
    assert query.payload == b"me"

    for voter in for_rival + for_us:
        address = RIVAL_ADDRESS if voter in for_rival else b.MY_ADDRESS
        vote = wire.ConflictMember(ME, address, tags={}, status=1, vsn=OUR_VSN)
        reply(node, query, voter.lower(), encode_serf(vote), source=b.address_of(voter))
    node.advance(5)

    assert node.membership.name == (MY_FALLBACK_NAME if loses_name else ME)
    assert node.membership.state.leave_phase is LeavePhase.STAYING


def test_name_conflict_vote_starts_at_most_once_a_minute_and_needs_a_live_rival() -> (
    None
):
    assert not votes_started(established_node_with_rival(rival_responds=False))

    node = established_node_with_rival()
    for port in range(1, 50):
        node.receive(alive(ME, 3, address=RIVAL_ADDRESS._replace(port=port)))
    assert len(votes_started(node)) == 1

    node.advance(61)
    node.receive(alive(ME, 3, address=RIVAL_ADDRESS))
    assert len(votes_started(node)) == 2


def test_name_conflict_vote_is_skipped_while_too_many_queries_are_running() -> None:
    node = b.idle_node(BOB)
    node.advance(5)
    for request_id in range(512):
        node.handle(QueryRequest(request_id, "load", b""))

    node.receive(alive(ME, 3, address=RIVAL_ADDRESS))

    assert "_serf_conflict" not in {query.name for query in votes_started(node)}
    assert node.membership.name == ME


# --- Memory ---------------------------------------------------------------------------


def test_unanswered_query_is_kept_without_its_filters() -> None:
    node = b.idle_node(BOB)

    replies_to(node, make_query(name="load", filters=(wire.NodeFilter((ME, BOB)),)))

    ((kept, _),) = node.membership.state.serf.unanswered.values()
    assert kept.filters == ()


def test_responses_under_invented_names_are_limited_by_their_total_size() -> None:
    node = b.idle_node(BOB)
    query = send_query(node, QueryRequest(request_id=1, name="load", payload=b""))

    for number in range(300):
        reply(node, query, f"n{number}", bytes(60_000), source=ORIGIN_ADDRESS)

    assert len(node.effects.of(events.QueryReplyReceived)) == MAX_REPLY_BYTES // 60_000


def test_event_is_limited_by_the_memory_of_its_name() -> None:
    node = b.idle_node(BOB)
    narrow = "a" * 30_000

    for name in (narrow, narrow + "🙂"):
        event = UserEventMessage(ltime=9, name=name, payload=None, coalesce=False)
        node.receive(b.serf(event))

    assert [each.name for each in node.effects.notified(UserEventReceived)] == [narrow]
