"""Serf's queries: answering, asking, keys; and the other requests."""

from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.effects import LeaveRequest, RequestCompleted, RequestRejected
from gossipchat.membership import events
from gossipchat.membership.events import QueryRequest, UserEventRequest
from gossipchat.membership.identity import IDENTITY_TAG, KIND_TAG, fallback_name
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, NodeName
from gossipchat.wire import serf as wire
from gossipchat.wire.memberlist import OUR_VSN, Alive, UserMessage
from gossipchat.wire.serf import ACK_FLAG, Query, QueryResponse, TagFilter, encode_serf
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead

ASKER = b.address_of("asker")
CAROL = NodeName("carol")
PING = Query(5, 1, ASKER, EVE, (), ACK_FLAG, 0, 2 * 10**9, "_serf_ping", None)


def query(**changed: Any) -> Query:
    return replace(PING, **changed)


def outcome(node: Driven, ask: object) -> object:
    (answer,) = [a for a in node.effects.of(RequestCompleted) if a.request_id == ask]
    return answer.result


def asked(node: Driven, request: events.SerfRequest) -> Query:
    """The query that *request* makes a node tell."""
    return b.Effects(node.feed(request) + node.advance(0.5)).serf_sent(Query)[0]


def respond(
    node: Driven, to: Query, who: str, payload: bytes | None, at: str = ""
) -> None:
    """Without a *payload* it is an ack."""
    flags = ACK_FLAG if payload is None else 0
    answer = QueryResponse(to.ltime, to.id, NodeName(who), flags, payload)
    node.hear(b.serf(answer), source=b.address_of(at or who))


def swap(node: Driven, query_ltime: int) -> None:
    """Somebody tells *node* where the clock of queries is."""
    node.push(
        state=encode_serf(wire.SerfState(1, event_ltime=1, query_ltime=query_ltime))
    )


def responses(node: Driven, *asked: Query) -> list[QueryResponse]:
    effects = node.hear(*map(b.serf, asked))
    assert {to for to, _ in effects.sent_to()} <= {ASKER}
    return effects.serf_sent(QueryResponse)


@pytest.mark.parametrize(
    ("told", "acks", "passed_on"),
    [
        ([query(flags=0)], 0, 1),
        ([query(), query(), query(id=2)], 2, 2),
        ([query(flags=ACK_FLAG | wire.NO_BROADCAST_FLAG)], 1, 0),
        ([query(ltime=1000), query(ltime=400), query(ltime=2**63)], 1, 1),
        ([query(id=number) for number in range(200)], 64, 64),
    ],
)
def test_news_is_acked_and_passed_on_once(
    told: list[Query], acks: int, passed_on: int
) -> None:
    node = b.idle(BOB)
    wanted = [*dict.fromkeys(QueryResponse(q.ltime, q.id, ME, 1, None) for q in told)]
    assert responses(node, *told) == wanted[:acks]
    assert len(set(node.advance(5).serf_sent(Query))) == passed_on


def test_a_relayed_answer_is_handed_on_as_it_is_if_a_packet_takes_it() -> None:
    relays = [b.serf(wire.Relay(ASKER, EVE, inner)) for inner in (b"yes", bytes(1400))]
    effects = b.idle(BOB).hear(*relays)
    assert effects.sent_to() == [(ASKER, UserMessage(b"yes"))]
    assert effects.counted() == ["dropped.relay_too_long"]


@pytest.mark.parametrize(
    ("filters", "answers"),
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
def test_who_is_not_meant_stays_silent_but_passes_it_on(
    filters: tuple[wire.Filter, ...], answers: int
) -> None:
    """All filters must pass; a missing tag is empty; what can't be read is no."""
    node = b.idle(BOB)
    assert len(responses(node, query(filters=filters))) == answers
    assert node.advance(5).serf_sent(Query)


def test_filters_made_to_be_slow_take_no_more_than_their_share() -> None:
    """Nobody is meant by what comes beyond it; in the next second all is well."""
    node = b.idle(BOB)
    slow = TagFilter("role", "(t?){990}e")
    plain = TagFilter("role", "^test$")
    for number in range(60):
        responses(node, query(id=number, filters=(slow, slow)))
    assert responses(node, query(id=98, filters=(plain,))) == []
    node.now += 1
    assert len(responses(node, query(id=99, filters=(plain,)))) == 1


def test_whom_we_hold_for_a_name_is_told_in_a_conflict_unless_it_is_ours() -> None:
    bob = wire.ConflictMember(BOB, b.address_of(BOB), {"role": ""}, 1, OUR_VSN)
    for name, held in ((b"bob", [bob]), (b"nobody", [None]), (b"me", [])):
        told = responses(
            b.idle(BOB), query(name="_serf_conflict", flags=0, payload=name)
        )
        wanted = [encode_serf(one) if one else b"\x06\xc0" for one in held]
        assert [one.payload for one in told] == wanted


def test_a_query_heard_before_the_start_is_not_obeyed_again() -> None:
    """Anybody can record a datagram and send it once more."""
    me = b.myself(heard=7)
    node = Driven(b.quiet(), me).start(BOB)
    assert not responses(node, query(ltime=7))
    assert responses(node, query(ltime=8))


def test_who_is_new_obeys_no_query_before_it_knows_what_is_past() -> None:
    """The first push/pull tells."""
    node = Driven(b.quiet(), b.myself(heard=None)).start()
    assert not responses(node, query(ltime=7))
    swap(node, 8)
    assert not responses(node, query(ltime=7))
    assert responses(node, query(ltime=8))


def test_nobody_can_move_one_clock_so_far_that_it_heeds_the_others_no_more() -> None:
    """By what the others don't get: a push/pull, or a query for this node alone."""
    node = b.idle(BOB)
    swap(node, 2**39)
    assert not responses(node, query(ltime=2**39, flags=wire.NO_BROADCAST_FLAG))
    assert responses(node, query(ltime=2))


# --- what is refused -----------------------------------------------------------


@pytest.mark.parametrize(
    ("wish", "why"),
    [
        (UserEventRequest(1, "", b""), "needs a name"),
        (
            UserEventRequest(1, "deploy", bytes(1400)),
            "bytes fit in a packet",
        ),
        (QueryRequest(1, "", b""), "needs a name"),
        (QueryRequest(1, "_serf_x", b""), "does not start with _serf_"),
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
        (events.TagsRequest(1, {IDENTITY_TAG: "x"}), "is reserved"),
        (events.TagsRequest(1, {}, (KIND_TAG,)), "is reserved"),
        (events.TagsRequest(1, {"big": "x" * 512}), "the limit is 512"),
    ],
)
def test_what_cannot_be_done_is_declined_in_a_sentence(
    wish: events.SerfRequest, why: str
) -> None:
    """Before anything is sent, and with nothing changed."""
    node = b.idle(BOB)
    before = node.membership.member(ME)
    effects = node.feed(wish)
    (declined,) = effects.of(RequestRejected)
    assert declined.request_id == 1
    assert why in declined.reason
    assert not effects.of(events.SendPacket)
    assert node.membership.member(ME) == before
    assert not node.advance(3).serf_sent(wire.UserEventMessage)


def test_the_limit_of_an_event_is_that_of_a_packet() -> None:
    """The sizes are said; one byte less goes out."""
    node = b.idle(BOB)
    (declined,) = node.feed(UserEventRequest(1, "deploy", bytes(1400))).of(
        RequestRejected
    )
    need, most = (int(word) for word in declined.reason.split() if word.isdigit())
    fitting = 1400 - (need - most)
    assert node.feed(UserEventRequest(2, "deploy", bytes(fitting))).of(RequestCompleted)
    assert node.feed(UserEventRequest(3, "deploy", bytes(fitting + 1))).of(
        RequestRejected
    )
    assert node.advance(3).serf_sent(wire.UserEventMessage)


def test_no_more_queries_run_than_can_be_looked_after() -> None:
    """Each remembers who has answered it."""
    node = b.idle(BOB)
    for number in range(64):
        assert not node.feed(QueryRequest(number, "load", b"")).of(RequestRejected)
    assert node.feed(QueryRequest(99, "load", b"")).of(RequestRejected)
    node.advance(10)
    assert not node.feed(QueryRequest(100, "load", b"")).of(RequestRejected)


def test_an_event_of_ours_is_told_and_heard_here() -> None:
    """Each with the next Lamport time."""
    node = b.idle(BOB)
    for ltime in (1, 2):
        effects = node.feed(UserEventRequest("a", "deploy", b"v1", coalesce=False))
        (heard,) = effects.notified(events.UserEventReceived)
        assert heard == events.UserEventReceived(ltime, "deploy", b"v1", coalesce=False)
        assert effects.of(RequestCompleted) == [RequestCompleted("a", ltime)]
    told = node.advance(3).serf_sent(wire.UserEventMessage)
    assert {(event.ltime, event.payload) for event in told} == {(1, b"v1"), (2, b"v1")}


# --- queries ----------------------------------------------------------------------


def test_a_query_of_ours_brings_each_answer_once_and_an_end() -> None:
    """Relays bring answers twice; late ones count for nothing."""
    node = b.idle(BOB, EVE)
    query = asked(node, QueryRequest("q", "load", b"x", timeout=2.0, acks=True))
    assert (query.source, query.source_node) == (b.MY_ADDRESS, ME)
    assert (query.timeout_ns, query.flags) == (2_000_000_000, ACK_FLAG)
    for _ in range(2):
        respond(node, query, BOB, None)
        respond(node, query, BOB, b"1.5")
    node.advance(2)
    respond(node, query, EVE, b"late")
    replies = [heard.reply for heard in node.effects.of(events.QueryReplyReceived)]
    assert replies == [
        events.QueryReply(ME, None, ack=True),  # a member as any other
        events.QueryReply(BOB, None, ack=True),
        events.QueryReply(BOB, b"1.5", ack=False),
    ]
    assert outcome(node, "q") == events.QueryResult(acks=2, responses=1)
    assert "dropped.unexpected_response" in node.effects.counted()


def test_filters_and_relays_go_out_with_a_query() -> None:
    request = QueryRequest(1, "load", b"", None, (BOB,), (("role", "^w"),), False, 2)
    query = asked(b.idle(BOB), request)
    assert query.filters == (wire.NodeFilter((BOB,)), TagFilter("role", "^w"))
    assert (query.relay_factor, query.timeout_ns) == (2, 3.2e9)  # Serf's default


def test_local_programs_answer_once_and_in_time() -> None:
    """Straight to whoever asked; a second answer is dropped."""
    node = b.idle(BOB)
    effects = node.hear(b.serf(query(id=7, name="load", payload=b"?")))
    (came,) = effects.notified(events.QueryReceived)
    assert came == events.QueryReceived((5, 7), "load", b"?", EVE, node.now + 2.0)
    effects = node.feed(events.LocalQueryResponse((5, 7), b"1.5"))
    assert effects.serf_sent(QueryResponse) == [QueryResponse(5, 7, ME, 0, b"1.5")]
    assert [to for to, _ in effects.sent_to()] == [ASKER]
    assert not node.feed(events.LocalQueryResponse((5, 7), b"again")).sent_to()
    node.hear(b.serf(query(ltime=6, id=8, name="load")))
    node.advance(2.1)
    assert not node.feed(events.LocalQueryResponse((6, 8), b"late")).serf_sent(
        QueryResponse
    )


def test_an_answer_goes_through_as_many_relays_as_asked() -> None:
    """To different living members, never to the asker."""
    node = b.idle(*"abc", EVE)
    effects = node.hear(b.serf(query(relay_factor=3)))
    assert {to for to, _ in effects.sent_to()} == {ASKER, *map(b.address_of, "abc")}
    inner = encode_serf(QueryResponse(5, 1, ME, ACK_FLAG, None))
    assert effects.serf_sent(wire.Relay) == [wire.Relay(ASKER, EVE, inner)] * 3
    assert responses(node, query(id=2, relay_factor=5))  # too few for so many: none


def test_who_is_silent_is_asked_again() -> None:
    """After each quarter of the time, and only those."""
    node = b.idle(BOB, EVE)
    query = asked(node, events.ReachabilityRequest("r", timeout=4.0))
    respond(node, query, BOB, None)
    node.advance(0.4)  # what gossip tells is told by now
    reminded = [to for to, _ in node.advance(3.05).sent_to() if to != b.address_of(BOB)]
    assert reminded.count(b.address_of(EVE)) >= 3
    node.advance(1.0)
    assert outcome(node, "r") == events.Reachability((BOB, ME), (EVE,))


def test_changed_tags_are_told_under_a_new_incarnation() -> None:
    """All of them are answered; ``gc`` and the others stay."""
    node = b.idle(BOB)
    before = node.incarnation(ME) or 0
    effects = node.feed(events.TagsRequest("t", {"zone": "b"}, ("role", "unknown")))
    assert effects.of(RequestCompleted) == [RequestCompleted("t", {"zone": "b"})]
    assert effects.changes() == [(ME, node.status(ME))]
    told = [a for a in node.advance(3).sent(Alive) if a.node == ME]
    assert {claim.incarnation for claim in told} == {before + 1}
    assert wire.decode_tags(told[0].meta) == {"zone": "b"}
    assert node.feed(events.TagsRequest("same", {"zone": "b"})).of(RequestCompleted)
    assert node.incarnation(ME) == before + 1
    node.feed(LeaveRequest())
    node.advance(5)
    assert node.feed(events.TagsRequest("too late", {"zone": "c"})).of(RequestRejected)


def test_a_query_ends_when_all_that_live_have_answered() -> None:
    """Only the living are asked for acks."""
    node = b.idle(BOB, EVE)
    node.hear(dead(EVE))
    query = asked(node, events.ReachabilityRequest("r"))
    respond(node, query, BOB, None)
    assert outcome(node, "r") == events.Reachability((BOB, ME), ())
    assert not node.advance(5).of(RequestCompleted)


# --- keys -------------------------------------------------------------------------


def test_keys_are_counted_over_all_answers() -> None:
    """Per key; the primary of most; problems by name."""
    node = b.idle(BOB, EVE, CAROL)
    query = asked(node, events.KeysRequest("k", "list"))
    (task,) = node.effects.of(events.KeyTask)
    assert (task.operation, task.key) == ("list", None)
    node.feed(events.KeyTaskDone(task.task, True, "", ("new", "old"), "new"))
    for who, keys in ((BOB, ("new", "old")), (EVE, ("old",))):
        answer = wire.KeyResponse(True, "", keys, keys[0])
        respond(node, query, who, encode_serf(answer))
    respond(node, query, CAROL, b"nonsense")
    assert outcome(node, "k") == events.KeysResult(
        "new", {"new": 2, "old": 3}, 4, 4, {CAROL: "invalid response"}
    )


def test_keys_that_somebody_makes_up_do_not_fill_the_memory() -> None:
    """So many are counted, none that is too long, and of each problem the beginning."""
    names = [f"m{number}" for number in range(8)]
    node = b.idle(*names)
    query = asked(node, events.KeysRequest("k", "list"))
    for name in names:
        keys = (*(f"{name}-{number}" for number in range(200)), name * 40)
        answer = wire.KeyResponse(False, "no" * 9999, keys, keys[-1])
        respond(node, query, name, encode_serf(answer))
    node.advance(60)
    found = outcome(node, "k")
    assert isinstance(found, events.KeysResult)
    assert len(found.keys) == 1024
    assert max(map(len, [*found.keys, *found.problems.values()])) <= 200
    assert found.primary == ""


@pytest.mark.parametrize("operation", ["install", "use", "remove"])
def test_a_key_is_changed_by_the_shell_and_answered_for(operation: str) -> None:
    """Whoever asks, the task is the same, and the answer says how it went."""
    asker = b.idle(BOB)
    query = asked(asker, events.KeysRequest("k", operation, bytes(16)))
    node = b.idle(BOB)
    (task,) = node.hear(b.serf(query)).of(events.KeyTask)
    assert (task.operation, task.key) == (operation, bytes(16))
    effects = node.feed(events.KeyTaskDone(task.task, False, "the disk is full"))
    (response,) = effects.serf_sent(QueryResponse)
    answer = wire.KeyResponse(False, "the disk is full", None, "")
    assert response.payload == encode_serf(answer)
    assert not node.feed(events.KeyTaskDone(task.task, True))


def test_key_tasks_that_wait_for_the_disk_are_bounded() -> None:
    flood = (
        b.serf(query(ltime=ltime, name="_serf_list-keys")) for ltime in range(1, 100)
    )
    assert len(b.idle().hear(*flood).of(events.KeyTask)) == 64


def test_a_list_of_many_keys_is_cut_to_what_serf_takes() -> None:
    """1024 bytes, and it is said."""
    node = b.idle(BOB)
    (task,) = node.hear(b.serf(query(name="_serf_list-keys"))).of(events.KeyTask)
    keys = tuple(f"{number:044}" for number in range(64))
    effects = node.feed(events.KeyTaskDone(task.task, True, "", keys, keys[0]))
    (response,) = effects.serf_sent(QueryResponse)
    assert 900 < len(encode_serf(response)) <= 1024
    assert b"of 64 keys" in (response.payload or b"")


# --- two nodes of one name --------------------------------------------------------

RIVAL = Address("10.9.9.9", 7946)
SECOND = fallback_name(ME, b.key_of(b.MY_SECRET))
VOTERS = "abcde"


def claimed(meta: bytes = b"", *silent: Address) -> Driven:
    """A node of long standing whose name somebody else lives under, too."""
    me = LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), fallback=(SECOND, ""))
    node = Driven(b.quiet(), me, answered=True).start(*VOTERS)
    node.advance(15)
    node.silent.update(silent)
    node.hear(alive(ME, 3, meta, address=RIVAL))
    return node


def polls(node: Driven) -> list[Query]:
    told = b.Effects([*node.effects, *node.advance(0.5)]).serf_sent(Query)
    return list({query.id: query for query in told}.values())


@pytest.mark.parametrize(
    ("against", "for_us", "rival", "lost"),
    [
        ("abc", "de", "", True),
        ("a", "", "", True),
        ("ab", "cd", "", False),
        ("ab", "cde", "", False),
        ("a", "b", EVE, b.key_of(b.secret_of(EVE)) < b.key_of(b.MY_SECRET)),
        ("a", "b", BOB, b.key_of(b.secret_of(BOB)) < b.key_of(b.MY_SECRET)),
        ("lmn", "a", "", False),  # they came with the rival: members can be made up
        ("xy", "", "", False),  # strangers
        ("ABCDE", "", "", False),  # in the voters' names, but from elsewhere
        ("aaa", "b", "", False),
    ],
)
def test_whom_most_hold_to_be_another_gives_way(
    against: str, for_us: str, rival: str, lost: bool
) -> None:
    """Each letter is a vote. On a tie the smaller key keeps the name."""
    node = claimed(b.proven(ME, b.secret_of(rival)) if rival else b"")
    (query,) = polls(node)
    assert (query.name, query.payload) == ("_serf_conflict", b"me")
    node.hear(*map(alive, "lmn"))
    for who in against + for_us:
        held = RIVAL if who in against else b.MY_ADDRESS
        vote = encode_serf(wire.ConflictMember(ME, held, {}, 1, OUR_VSN))
        respond(node, query, who.lower(), vote, at=who)
    node.advance(5)
    assert node.membership.name == (SECOND if lost else ME)
    assert not node.membership.state.leave_phase


def test_polls_are_rare() -> None:
    """However often the name is claimed; and a claim where nobody lives costs none."""
    assert not polls(claimed(b"", RIVAL))
    node = claimed()
    for port in range(1, 50):
        node.hear(alive(ME, 3, address=Address("10.9.9.9", port)))
    assert len(polls(node)) == 1
    node.advance(61)
    node.hear(alive(ME, 3, address=RIVAL))
    assert len(polls(node)) == 1 + 1
