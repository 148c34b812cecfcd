"""Serf's queries: answering, asking, keys; and the other requests."""

from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.effects import LeaveAsked
from gossipchat.membership.events import (
    Answered,
    Declined,
    EventAsked,
    KeysAsked,
    KeysOutcome,
    KeyTask,
    KeyTaskDone,
    QueryAnswered,
    QueryAsked,
    QueryCame,
    QueryEnd,
    QueryHeard,
    QueryReply,
    Reachability,
    ReachabilityAsked,
    Request,
    SendPacket,
    TagsAsked,
    UserEventHeard,
)
from gossipchat.membership.identity import KIND_TAG, TAG, second_name
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import OUR_VSN, Alive, UserMessage
from gossipchat.wire.serf import (
    ACK_FLAG,
    NO_BROADCAST_FLAG,
    ConflictMember,
    Filter,
    KeyResponse,
    NodeFilter,
    Query,
    QueryResponse,
    Relay,
    SerfState,
    TagFilter,
    UserEventMessage,
    decode_tags,
    encode_serf,
)
from tests.pure.membership.builders import (
    BOB,
    EVE,
    ME,
    MY_ADDRESS,
    MY_SECRET,
    Driven,
    address_of,
    alive,
    changes,
    counted,
    dead,
    idle,
    key_of,
    myself,
    notified,
    of_kind,
    proven,
    quiet,
    secret_of,
    sent,
    sent_to,
    serf,
    serf_sent,
)

ASKER = address_of("asker")
CAROL = NodeName("carol")
PING = Query(5, 1, ASKER, EVE, (), ACK_FLAG, 0, 2 * 10**9, "_serf_ping", None)


def query(**changed: Any) -> Query:
    return replace(PING, **changed)


def outcome(node: Driven, ask: object) -> object:
    (answer,) = [a for a in of_kind(node.effects, Answered) if a.ask == ask]
    return answer.outcome


def asked(node: Driven, request: Request) -> Query:
    """The query that *request* makes a node tell."""
    return serf_sent(node.feed(request) + node.advance(0.5), Query)[0]


def respond(
    node: Driven, to: Query, who: str, payload: bytes | None, at: str = ""
) -> None:
    """Without a *payload* it is an ack."""
    flags = ACK_FLAG if payload is None else 0
    answer = QueryResponse(to.ltime, to.id, NodeName(who), flags, payload)
    node.hear(serf(answer), source=address_of(at or who))


def swap(node: Driven, query_ltime: int) -> None:
    """Somebody tells *node* where the clock of queries is."""
    node.push(state=encode_serf(SerfState(1, event_ltime=1, query_ltime=query_ltime)))


def responses(node: Driven, *asked: Query) -> list[QueryResponse]:
    effects = node.hear(*map(serf, asked))
    assert {to for to, _ in sent_to(effects)} <= {ASKER}
    return serf_sent(effects, QueryResponse)


@pytest.mark.parametrize(
    ("told", "acks", "passed_on"),
    [
        ([query(flags=0)], 0, 1),
        ([query(), query(), query(id=2)], 2, 2),
        ([query(flags=ACK_FLAG | NO_BROADCAST_FLAG)], 1, 0),
        ([query(ltime=1000), query(ltime=400), query(ltime=2**63)], 1, 1),
        ([query(id=number) for number in range(200)], 64, 64),
    ],
)
def test_news_is_acked_and_passed_on_once(
    told: list[Query], acks: int, passed_on: int
) -> None:
    node = idle(BOB)
    wanted = [*dict.fromkeys(QueryResponse(q.ltime, q.id, ME, 1, None) for q in told)]
    assert responses(node, *told) == wanted[:acks]
    assert len(set(serf_sent(node.advance(5), Query))) == passed_on


def test_a_relayed_answer_is_handed_on_as_it_is_if_a_packet_takes_it() -> None:
    relays = [serf(Relay(ASKER, EVE, inner)) for inner in (b"yes", bytes(1400))]
    effects = idle(BOB).hear(*relays)
    assert sent_to(effects) == [(ASKER, UserMessage(b"yes"))]
    assert counted(effects) == ["dropped.too-long"]


@pytest.mark.parametrize(
    ("filters", "answers"),
    [
        ((NodeFilter((BOB, ME)),), 1),
        ((NodeFilter((BOB,)),), 0),
        ((NodeFilter((ME,)), TagFilter("role", "^t.*$")), 1),
        ((NodeFilter((ME,)), TagFilter("role", "^web$")), 0),
        ((TagFilter("missing", "^$"),), 1),
        ((TagFilter("role", "("),), 0),
        ((b"\7",), 0),
    ],
)
def test_who_is_not_meant_stays_silent_but_passes_it_on(
    filters: tuple[Filter, ...], answers: int
) -> None:
    """All filters must pass; a missing tag is empty; what can't be read is no."""
    node = idle(BOB)
    assert len(responses(node, query(filters=filters))) == answers
    assert serf_sent(node.advance(5), Query)


def test_filters_made_to_be_slow_take_no_more_than_their_share() -> None:
    """Nobody is meant by what comes beyond it; in the next second all is well."""
    node = idle(BOB)
    slow = TagFilter("role", "(t?){990}e")
    plain = TagFilter("role", "^test$")
    for number in range(60):
        responses(node, query(id=number, filters=(slow, slow)))
    assert responses(node, query(id=98, filters=(plain,))) == []
    node.now += 1
    assert len(responses(node, query(id=99, filters=(plain,)))) == 1


def test_whom_we_hold_for_a_name_is_told_in_a_conflict_unless_it_is_ours() -> None:
    bob = ConflictMember(BOB, address_of(BOB), {"role": ""}, 1, OUR_VSN)
    for name, held in ((b"bob", [bob]), (b"nobody", [None]), (b"me", [])):
        told = responses(idle(BOB), query(name="_serf_conflict", flags=0, payload=name))
        wanted = [encode_serf(one) if one else b"\x06\xc0" for one in held]
        assert [one.payload for one in told] == wanted


def test_a_query_heard_before_the_start_is_not_obeyed_again() -> None:
    """Anybody can record a datagram and send it once more."""
    me = myself(heard=7)
    node = Driven(quiet(), me).start(BOB)
    assert not responses(node, query(ltime=7))
    assert responses(node, query(ltime=8))


def test_who_is_new_obeys_no_query_before_it_knows_what_is_past() -> None:
    """The first push/pull tells."""
    node = Driven(quiet(), myself(heard=None)).start()
    assert not responses(node, query(ltime=7))
    swap(node, 8)
    assert not responses(node, query(ltime=7))
    assert responses(node, query(ltime=8))


def test_nobody_can_move_one_clock_so_far_that_it_heeds_the_others_no_more() -> None:
    """By what the others don't get: a push/pull, or a query for this node alone."""
    node = idle(BOB)
    swap(node, 2**39)
    assert not responses(node, query(ltime=2**39, flags=NO_BROADCAST_FLAG))
    assert responses(node, query(ltime=2))


# --- what is refused -----------------------------------------------------------


@pytest.mark.parametrize(
    ("wish", "why"),
    [
        (EventAsked(1, "", b""), "needs a name"),
        (EventAsked(1, "deploy", bytes(1400)), "is the most that fits one packet"),
        (QueryAsked(1, "", b""), "needs a name"),
        (QueryAsked(1, "_serf_x", b""), "does not begin with _serf_"),
        (QueryAsked(1, "load", bytes(1024)), "1024 is Serf's limit"),
        (QueryAsked(1, "load", b"", timeout=0.0), "up to 3600 seconds"),
        (QueryAsked(1, "load", b"", timeout=float("nan")), "up to 3600 seconds"),
        (QueryAsked(1, "load", b"", tags=(("role", "("),)), "no regular expression"),
        (QueryAsked(1, "load", b"", relay_factor=256), "0 to 255 relays"),
        (KeysAsked(1, "burn"), "keys are install, use, remove, list only"),
        (KeysAsked(1, "install", b"short"), "16, 24 or 32 bytes"),
        (KeysAsked(1, "use"), "16, 24 or 32 bytes"),
        (TagsAsked(1, {TAG: "x"}), "it stays"),
        (TagsAsked(1, {}, (KIND_TAG,)), "it stays"),
        (TagsAsked(1, {"big": "x" * 512}), "512 is the most"),
    ],
)
def test_what_cannot_be_done_is_declined_in_a_sentence(wish: Request, why: str) -> None:
    """Before anything is sent, and with nothing changed."""
    node = idle(BOB)
    before = node.membership.member(ME)
    effects = node.feed(wish)
    (declined,) = of_kind(effects, Declined)
    assert declined.ask == 1
    assert why in declined.why
    assert not of_kind(effects, SendPacket)
    assert node.membership.member(ME) == before
    assert not serf_sent(node.advance(3), UserEventMessage)


def test_the_limit_of_an_event_is_that_of_a_packet() -> None:
    """The sizes are said; one byte less goes out."""
    node = idle(BOB)
    (declined,) = of_kind(node.feed(EventAsked(1, "deploy", bytes(1400))), Declined)
    need, most = (int(word) for word in declined.why.split() if word.isdigit())
    fitting = 1400 - (need - most)
    assert of_kind(node.feed(EventAsked(2, "deploy", bytes(fitting))), Answered)
    assert of_kind(node.feed(EventAsked(3, "deploy", bytes(fitting + 1))), Declined)
    assert serf_sent(node.advance(3), UserEventMessage)


def test_no_more_queries_run_than_can_be_looked_after() -> None:
    """Each remembers who has answered it."""
    node = idle(BOB)
    for number in range(64):
        assert not of_kind(node.feed(QueryAsked(number, "load", b"")), Declined)
    assert of_kind(node.feed(QueryAsked(99, "load", b"")), Declined)
    node.advance(10)
    assert not of_kind(node.feed(QueryAsked(100, "load", b"")), Declined)


def test_an_event_of_ours_is_told_and_heard_here() -> None:
    """Each with the next Lamport time."""
    node = idle(BOB)
    for ltime in (1, 2):
        effects = node.feed(EventAsked("a", "deploy", b"v1", coalesce=False))
        (heard,) = notified(effects, UserEventHeard)
        assert heard == UserEventHeard(ltime, "deploy", b"v1", coalesce=False)
        assert of_kind(effects, Answered) == [Answered("a", ltime)]
    told = serf_sent(node.advance(3), UserEventMessage)
    assert {(event.ltime, event.payload) for event in told} == {(1, b"v1"), (2, b"v1")}


# --- queries ----------------------------------------------------------------------


def test_a_query_of_ours_brings_each_answer_once_and_an_end() -> None:
    """Relays bring answers twice; late ones count for nothing."""
    node = idle(BOB, EVE)
    query = asked(node, QueryAsked("q", "load", b"x", timeout=2.0, acks=True))
    assert (query.source, query.source_node) == (MY_ADDRESS, ME)
    assert (query.timeout_ns, query.flags) == (2_000_000_000, ACK_FLAG)
    for _ in range(2):
        respond(node, query, BOB, None)
        respond(node, query, BOB, b"1.5")
    node.advance(2)
    respond(node, query, EVE, b"late")
    replies = [heard.reply for heard in of_kind(node.effects, QueryHeard)]
    assert replies == [
        QueryReply(ME, None, ack=True),  # a member as any other
        QueryReply(BOB, None, ack=True),
        QueryReply(BOB, b"1.5", ack=False),
    ]
    assert outcome(node, "q") == QueryEnd(acks=2, responses=1)
    assert "dropped.response-unasked" in counted(node.effects)


def test_filters_and_relays_go_out_with_a_query() -> None:
    request = QueryAsked(1, "load", b"", None, (BOB,), (("role", "^w"),), False, 2)
    query = asked(idle(BOB), request)
    assert query.filters == (NodeFilter((BOB,)), TagFilter("role", "^w"))
    assert (query.relay_factor, query.timeout_ns) == (2, 3.2e9)  # Serf's default


def test_local_programs_answer_once_and_in_time() -> None:
    """Straight to whoever asked; a second answer is dropped."""
    node = idle(BOB)
    (came,) = notified(
        node.hear(serf(query(id=7, name="load", payload=b"?"))), QueryCame
    )
    assert came == QueryCame((5, 7), "load", b"?", EVE, node.now + 2.0)
    effects = node.feed(QueryAnswered((5, 7), b"1.5"))
    assert serf_sent(effects, QueryResponse) == [QueryResponse(5, 7, ME, 0, b"1.5")]
    assert [to for to, _ in sent_to(effects)] == [ASKER]
    assert not serf_sent(node.feed(QueryAnswered((5, 7), b"again")), QueryResponse)
    node.hear(serf(query(ltime=6, id=8, name="load")))
    node.advance(2.1)
    assert not serf_sent(node.feed(QueryAnswered((6, 8), b"late")), QueryResponse)


def test_an_answer_goes_through_as_many_relays_as_asked() -> None:
    """To different living members, never to the asker."""
    node = idle(*"abc", EVE)
    effects = node.hear(serf(query(relay_factor=3)))
    assert {to for to, _ in sent_to(effects)} == {ASKER, *map(address_of, "abc")}
    inner = encode_serf(QueryResponse(5, 1, ME, ACK_FLAG, None))
    assert serf_sent(effects, Relay) == [Relay(ASKER, EVE, inner)] * 3
    assert responses(node, query(id=2, relay_factor=5))  # too few for so many: none


def test_who_is_silent_is_asked_again() -> None:
    """After each quarter of the time, and only those."""
    node = idle(BOB, EVE)
    query = asked(node, ReachabilityAsked("r", timeout=4.0))
    respond(node, query, BOB, None)
    node.advance(0.4)  # what gossip tells is told by now
    reminded = [to for to, _ in sent_to(node.advance(3.05)) if to != address_of(BOB)]
    assert reminded.count(address_of(EVE)) >= 3
    node.advance(1.0)
    assert outcome(node, "r") == Reachability((BOB, ME), (EVE,))


def test_changed_tags_are_told_under_a_new_incarnation() -> None:
    """All of them are answered; ``gc`` and the others stay."""
    node = idle(BOB)
    before = node.incarnation(ME) or 0
    effects = node.feed(TagsAsked("t", {"zone": "b"}, ("role", "unknown")))
    assert of_kind(effects, Answered) == [Answered("t", {"zone": "b"})]
    assert changes(effects) == [(ME, node.status(ME))]
    told = [a for a in sent(node.advance(3), Alive) if a.node == ME]
    assert {claim.incarnation for claim in told} == {before + 1}
    assert decode_tags(told[0].meta) == {"zone": "b"}
    assert of_kind(node.feed(TagsAsked("same", {"zone": "b"})), Answered)
    assert node.incarnation(ME) == before + 1
    node.feed(LeaveAsked())
    node.advance(5)
    assert of_kind(node.feed(TagsAsked("too late", {"zone": "c"})), Declined)


def test_a_query_ends_when_all_that_live_have_answered() -> None:
    """Only the living are asked for acks."""
    node = idle(BOB, EVE)
    node.hear(dead(EVE))
    query = asked(node, ReachabilityAsked("r"))
    respond(node, query, BOB, None)
    assert outcome(node, "r") == Reachability((BOB, ME), ())
    assert not of_kind(node.advance(5), Answered)


# --- keys -------------------------------------------------------------------------


def test_keys_are_counted_over_all_answers() -> None:
    """Per key; the primary of most; problems by name."""
    node = idle(BOB, EVE, CAROL)
    query = asked(node, KeysAsked("k", "list"))
    (task,) = of_kind(node.effects, KeyTask)
    assert (task.operation, task.key) == ("list", None)
    node.feed(KeyTaskDone(task.task, True, "", ("new", "old"), "new"))
    for who, keys in ((BOB, ("new", "old")), (EVE, ("old",))):
        answer = KeyResponse(True, "", keys, keys[0])
        respond(node, query, who, encode_serf(answer))
    respond(node, query, CAROL, b"nonsense")
    assert outcome(node, "k") == KeysOutcome(
        "new", {"new": 2, "old": 3}, 4, 4, {CAROL: "its answer could not be read"}
    )


def test_keys_that_somebody_makes_up_do_not_fill_the_memory() -> None:
    """So many are counted, none that is too long, and of each problem the beginning."""
    names = [f"m{number}" for number in range(8)]
    node = idle(*names)
    query = asked(node, KeysAsked("k", "list"))
    for name in names:
        keys = (*(f"{name}-{number}" for number in range(200)), name * 40)
        answer = KeyResponse(False, "no" * 9999, keys, keys[-1])
        respond(node, query, name, encode_serf(answer))
    node.advance(60)
    found = outcome(node, "k")
    assert isinstance(found, KeysOutcome)
    assert len(found.keys) == 1024
    assert max(map(len, [*found.keys, *found.problems.values()])) <= 200
    assert found.primary == ""


@pytest.mark.parametrize("operation", ["install", "use", "remove"])
def test_a_key_is_changed_by_the_shell_and_answered_for(operation: str) -> None:
    """Whoever asks, the task is the same, and the answer says how it went."""
    asker = idle(BOB)
    query = asked(asker, KeysAsked("k", operation, bytes(16)))
    node = idle(BOB)
    (task,) = of_kind(node.hear(serf(query)), KeyTask)
    assert (task.operation, task.key) == (operation, bytes(16))
    effects = node.feed(KeyTaskDone(task.task, False, "the disk is full"))
    (response,) = serf_sent(effects, QueryResponse)
    answer = KeyResponse(False, "the disk is full", None, "")
    assert response.payload == encode_serf(answer)
    assert not node.feed(KeyTaskDone(task.task, True))


def test_key_tasks_that_wait_for_the_disk_are_bounded() -> None:
    flood = (
        serf(query(ltime=ltime, name="_serf_list-keys")) for ltime in range(1, 100)
    )
    assert len(of_kind(idle().hear(*flood), KeyTask)) == 64


def test_a_list_of_many_keys_is_cut_to_what_serf_takes() -> None:
    """1024 bytes, and it is said."""
    node = idle(BOB)
    (task,) = of_kind(node.hear(serf(query(name="_serf_list-keys"))), KeyTask)
    keys = tuple(f"{number:044}" for number in range(64))
    effects = node.feed(KeyTaskDone(task.task, True, "", keys, keys[0]))
    (response,) = serf_sent(effects, QueryResponse)
    assert 900 < len(encode_serf(response)) <= 1024
    assert b"of 64 keys" in (response.payload or b"")


# --- two nodes of one name --------------------------------------------------------

RIVAL = Address("10.9.9.9", 7946)
SECOND = second_name(ME, key_of(MY_SECRET))
VOTERS = "abcde"


def claimed(meta: bytes = b"", *silent: Address) -> Driven:
    """A node of long standing whose name somebody else lives under, too."""
    me = LocalNode(ME, MY_ADDRESS, key_of(MY_SECRET), second=(SECOND, ""))
    node = Driven(quiet(), me, answered=True).start(*VOTERS)
    node.advance(15)
    node.silent.update(silent)
    node.hear(alive(ME, 3, meta, address=RIVAL))
    return node


def polls(node: Driven) -> list[Query]:
    told = serf_sent([*node.effects, *node.advance(0.5)], Query)
    return list({query.id: query for query in told}.values())


@pytest.mark.parametrize(
    ("against", "for_us", "rival", "lost"),
    [
        ("abc", "de", "", True),
        ("a", "", "", True),
        ("ab", "cd", "", False),
        ("ab", "cde", "", False),
        ("a", "b", EVE, key_of(secret_of(EVE)) < key_of(MY_SECRET)),
        ("a", "b", BOB, key_of(secret_of(BOB)) < key_of(MY_SECRET)),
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
    node = claimed(proven(ME, secret_of(rival)) if rival else b"")
    (query,) = polls(node)
    assert (query.name, query.payload) == ("_serf_conflict", b"me")
    node.hear(*map(alive, "lmn"))
    for who in against + for_us:
        held = RIVAL if who in against else MY_ADDRESS
        vote = encode_serf(ConflictMember(ME, held, {}, 1, OUR_VSN))
        respond(node, query, who.lower(), vote, at=who)
    node.advance(5)
    assert node.membership.name == (SECOND if lost else ME)
    assert not node.membership.is_leaving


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
