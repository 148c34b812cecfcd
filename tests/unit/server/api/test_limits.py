"""Tests for the time and memory that API clients can use."""

import json

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.chat.model.bodies import Say
from gossipchat.server.api.message_streams import (
    MAX_QUEUED_BYTES,
    MAX_TOTAL_QUEUED_BYTES,
    MessageQueue,
    MessageTotals,
)
from tests.unit.server.api.builders import (
    STEPS_PER_TURN,
    InMemoryClient,
    items,
    node_with_messages,
    texts,
)

LARGE_TEXTS = [f"{number} large {'x' * 8000}" for number in range(60)]
MESSAGE_BYTES = 8500


def request_line(request_id: int, do: str, **fields: object) -> bytes:
    return json.dumps({"v": 1, "id": request_id, "do": do, **fields}).encode() + b"\n"


def test_pipelined_requests_are_answered_in_order_over_several_reactor_turns() -> None:
    client = InMemoryClient(node_with_messages())

    client.feed(b"".join(request_line(number, "version") for number in range(1000)))
    first_turn = client.receive_now()

    assert 0 < len(first_turn) <= STEPS_PER_TURN + 1
    assert client.transport.producerState == "paused"
    responses = first_turn + client.receive()
    assert [response["id"] for response in responses] == list(range(1000))
    assert client.transport.producerState == "producing"


@pytest.mark.full
@pytest.mark.parametrize(
    ("do", "fields"),
    [
        ("history", {"room": "lobby", "limit": 1000}),
        ("tail", {"last": 1000}),
        ("tail", {"since": 0}),
    ],
)
def test_large_page_of_results_is_sent_in_full_without_being_held_in_memory(
    do: str, fields: dict[str, object]
) -> None:
    client = InMemoryClient(node_with_messages(*LARGE_TEXTS))

    client.transport.fills_on_next_write = True
    client.feed(request_line(1, do, **fields))
    assert 0 < client.totals.size < MAX_QUEUED_BYTES + MESSAGE_BYTES

    *messages, end = client.resume_reading()
    assert texts(messages) == LARGE_TEXTS
    assert end == {"id": 1, "end": True}
    assert client.totals.size == 0


def test_search_results_reloaded_for_a_slow_client_still_mark_the_matches() -> None:
    client = InMemoryClient(node_with_messages(*LARGE_TEXTS[:10]))

    client.transport.fills_on_next_write = True
    client.feed(request_line(1, "search", words="large"))
    # Formatted text is charged more, so one message can nearly fill the queue.
    assert 0 < client.totals.size < 2 * MAX_QUEUED_BYTES

    results = items(client.resume_reading())
    assert [result["spans"][1]["type"] for result in results] == ["match"] * 10


@pytest.mark.full
def test_message_deleted_while_queued_for_a_slow_client_is_sent_without_text() -> None:
    node = node_with_messages(*LARGE_TEXTS)
    client = InMemoryClient(node)
    client.transport.fills_on_next_write = True
    client.feed(request_line(1, "history", room="lobby", limit=1000))

    InMemoryClient(node.remote("bob").node).call(
        "redact", target=str(node.stored_messages[-2].id)
    )

    assert texts(client.resume_reading()) == [*LARGE_TEXTS[:-2], "", LARGE_TEXTS[-1]]


def test_message_queued_without_its_text_is_reloaded_from_the_database() -> None:
    """The message must be reloaded even though the queue is below its size limit."""
    node = node_with_messages("hello")
    (stored,) = node.stored_messages
    elided = replace(stored, body=Say(text=""), is_elided=True)
    queue = MessageQueue(node.owner.streams, MessageTotals("test"))

    queue.extend([elided])
    reading = queue.pop()

    assert isinstance(reading, Deferred)
    assert reading.result == replace(stored, news_number=1)


@pytest.mark.full
def test_stalled_clients_share_one_memory_limit_and_miss_no_messages() -> None:
    node = node_with_messages()
    totals = MessageTotals("test")
    clients = [InMemoryClient(node, totals) for _ in range(30)]
    for client in clients:
        client.request(1, "tail", follow=True)
        client.pause_reading()

    for text in LARGE_TEXTS:
        node.receive_message("lobby", "eve", text)

    assert totals.size < MAX_TOTAL_QUEUED_BYTES + len(clients) * MESSAGE_BYTES
    assert texts(clients[0].resume_reading()) == LARGE_TEXTS
    for client in clients:
        client.disconnect()
    assert totals.size == 0


def test_delayed_first_message_does_not_make_tail_resend_the_stored_messages() -> None:
    node = node_with_messages("older", "old")
    client = InMemoryClient(node)
    client.request(1, "tail", follow=True)

    node.receive_late_message("lobby", "bob", "late", after=node.stored_messages[0])

    assert texts(client.receive()) == ["late"]


@pytest.mark.parametrize("is_same_object", [True, False])
def test_message_that_many_clients_wait_for_is_counted_once_and_never_reloaded(
    is_same_object: bool,
) -> None:
    """Clients get the same object in a live stream, and equal ones from a page."""
    node = node_with_messages(*LARGE_TEXTS[:5])
    totals = MessageTotals("test")
    queues = [MessageQueue(node.owner.streams, totals) for _ in range(100)]
    stored = list(node.stored_messages)

    for queue in queues:
        queue.extend(each if is_same_object else replace(each) for each in stored)

    assert totals.size < 5 * MESSAGE_BYTES
    for queue in queues:
        assert totals.size > 0
        assert [queue.pop() for _ in stored] == stored
    assert totals.size == 0


def test_clients_that_read_different_versions_of_a_message_each_get_their_own() -> None:
    node = node_with_messages("hello")
    (stored,) = node.stored_messages
    versions = [stored, replace(stored, body=Say(text="edited"))]
    totals = MessageTotals("test")
    queues = [MessageQueue(node.owner.streams, totals) for _ in versions]

    for queue, version in zip(queues, versions, strict=True):
        queue.extend([version])

    assert [queue.pop() for queue in queues] == versions
    assert totals.size == 0
