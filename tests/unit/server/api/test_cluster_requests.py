"""Tests for the event, query, key, tag and diagnostic requests."""

import base64
from typing import Any

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import QueryReply
from gossipchat.server.api.handlers.cluster import MAX_QUEUED_EVENTS
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, items

INITIAL_KEY = base64.b64encode(bytes(16)).decode()
NEW_KEY = base64.b64encode(bytes(range(16))).decode()


def test_event_request_decodes_the_payload_and_returns_the_event() -> None:
    node = FakeNode()

    (response,) = InMemoryClient(node).request(
        1, "event", name="deploy", payload="AP8="
    )

    assert response["ok"] == {
        "name": "deploy",
        "payload": "AP8=",
        "ltime": 1,
        "time": "2023-11-14T22:13:20.000Z",
    }
    assert node.received_events[0].payload == b"\x00\xff"


def test_events_request_lists_past_events_or_follows_only_new_ones() -> None:
    node = FakeNode()
    node.receive_event("early")
    client = InMemoryClient(node)

    listed = client.request(1, "events")
    assert [event["name"] for event in items(listed)] == ["early"]
    assert listed[-1] == {"id": 1, "end": True}

    assert client.request(2, "events", follow=True) == []
    node.receive_event("late", b"x")
    assert [event["payload"] for event in items(client.receive())] == ["eA=="]

    client.disconnect()
    assert node.watchers == 0


def test_stream_of_events_ends_with_an_error_instead_of_skipping_some() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "events", follow=True)
    client.pause_reading()

    for number in range(MAX_QUEUED_EVENTS + 5):
        node.receive_event(f"e{number}")

    responses = client.resume_reading()
    names = [event["name"] for event in items(responses)]
    assert names == [f"e{number}" for number in range(MAX_QUEUED_EVENTS)]
    assert "too slowly" in responses[-1]["error"]["text"]


def test_query_streams_each_reply_and_then_ends() -> None:
    """An ack has a null payload, which distinguishes it from an empty response."""
    node = FakeNode()
    bob = NodeName("bob")
    node.replies = [QueryReply(bob, None, ack=True), QueryReply(bob, b"", ack=False)]

    responses = InMemoryClient(node).request(1, "query", name="uptime", timeout=1.5)

    assert items(responses) == [
        {"from": "bob", "payload": None, "ack": True},
        {"from": "bob", "payload": "", "ack": False},
    ]
    assert responses[-1] == {"id": 1, "end": True}


def test_keys_request_changes_the_keyring_but_cannot_remove_the_primary_key() -> None:
    client = InMemoryClient(FakeNode())
    client.request(1, "keys", operation="install", key=NEW_KEY)

    (response,) = client.request(2, "keys", operation="use", key=NEW_KEY)
    assert response["ok"] == {
        "primary": NEW_KEY,
        "keys": {NEW_KEY: 1, INITIAL_KEY: 1},
        "members": 1,
        "responded": 1,
        "errors": {},
        "absent": [],
    }

    (response,) = client.request(3, "keys", operation="remove", key=NEW_KEY)
    assert response["error"]["kind"] == "refused"


def test_rtt_defaults_to_the_local_node_and_refuses_unknown_members() -> None:
    node = FakeNode()
    node.update_member(FakeNode.make_member("bob"))
    client = InMemoryClient(node)

    (response,) = client.request(1, "rtt", a="bob")
    assert response["ok"] == {"from": "bob", "to": "alice", "ms": 12.5}

    (response,) = client.request(2, "rtt", a="bob", b="dora")
    assert response["error"]["kind"] == "refused"


@pytest.mark.parametrize(
    ("request_name", "fields", "expected_text"),
    [
        ("event", {}, "field `name`"),
        ("event", {"name": "x", "payload": "é"}, "base64"),
        ("event", {"name": "x", "payload": 7}, "$.payload"),
        ("query", {"name": "x", "timeout": 0}, "$.timeout"),
        ("query", {"name": "x", "timeout": True}, "$.timeout"),
        ("query", {"name": "x", "timeout": "1"}, "$.timeout"),
        ("query", {"name": "x", "timeout": 4000}, "<= 3600"),
        ("query", {"name": "x", "nodes": "bob"}, "$.nodes"),
        ("query", {"name": "x", "nodes": [""]}, "$.nodes[0]"),
        ("query", {"name": "x", "tags": ["role"]}, "Expected `object`"),
        ("keys", {}, "field `operation`"),
        ("keys", {"operation": "melt"}, "$.operation"),
        ("keys", {"operation": "list", "key": NEW_KEY}, "does not take a key"),
        ("keys", {"operation": "use"}, "requires a key"),
        ("keys", {"operation": "use", "key": "c2hvcnQ="}, "16, 24 or 32"),
        ("tags", {}, "at least one tag"),
        ("tags", {"set": ["a"]}, "Expected `object`"),
        ("tags", {"set": {"a": 1}}, "Expected `str`"),
        ("tags", {"remove": "a"}, "Expected `array`"),
        ("tags", {"remove": ["\ud800"]}, "valid Unicode"),
        ("rtt", {}, "field `a`"),
        ("rtt", {"a": "x", "b": 7}, "$.b"),
    ],
)
def test_invalid_field_gives_a_usage_error_that_says_what_is_expected(
    request_name: str, fields: dict[str, Any], expected_text: str
) -> None:
    node = FakeNode()

    (response,) = InMemoryClient(node).request(1, request_name, **fields)

    assert response["error"]["kind"] == "usage"
    assert expected_text in response["error"]["text"]
    assert not node.received_events
