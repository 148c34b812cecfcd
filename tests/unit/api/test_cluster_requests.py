"""Events, queries, keys and tags over the socket, without a cluster."""

import base64
from typing import Any

import pytest

from gossipchat.api.requests import MAX_QUEUED_EVENTS
from gossipchat.membership.events import Status
from gossipchat.node.api import QueryReply
from gossipchat.types import NodeName
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient

KEY = base64.b64encode(bytes(range(16))).decode()
FIRST = base64.b64encode(bytes(16)).decode()


def items(messages: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The items among *messages*."""
    return [message["item"] for message in messages if "item" in message]


def test_an_event_is_answered_with_itself() -> None:
    """Its payload is base64 both ways, since it may be any bytes."""
    node = FakeNode()
    (answer,) = InMemoryClient(node).request(1, "event", name="deploy", payload="AP8=")
    assert answer["ok"] == {
        "name": "deploy",
        "payload": "AP8=",
        "ltime": 1,
        "time": "2023-11-14T22:13:20.000Z",
    }
    assert node.received_events[0].payload == b"\x00\xff"


def test_events_of_late_are_listed_and_those_to_come_followed() -> None:
    """A follower sees only what comes from now on."""
    node = FakeNode()
    node.receive_event("early")
    talker = InMemoryClient(node)
    listed = talker.request(1, "events")
    assert [item["name"] for item in items(listed)] == ["early"]
    assert listed[-1] == {"id": 1, "end": True}
    assert talker.request(2, "events", follow=True) == []
    node.receive_event("late", b"x")
    assert [item["payload"] for item in items(talker.receive())] == ["eA=="]
    talker.disconnect()
    assert node.watchers == 0


def test_a_follower_that_does_not_read_costs_a_bounded_memory() -> None:
    """It misses the oldest events."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "events", follow=True)
    talker.pause_reading()
    for number in range(MAX_QUEUED_EVENTS + 5):
        node.receive_event(f"e{number}")
    names = [item["name"] for item in items(talker.resume_reading())]
    assert (names[0], len(names)) == ("e5", MAX_QUEUED_EVENTS)


def test_a_query_brings_each_answer_and_ends() -> None:
    """An ack has no payload; an empty answer has an empty one."""
    node = FakeNode()
    bob = NodeName("bob")
    node.replies = [QueryReply(bob, None, True), QueryReply(bob, b"", False)]
    answers = InMemoryClient(node).request(1, "query", name="uptime", timeout=1.5)
    assert items(answers) == [
        {"from": "bob", "payload": None, "ack": True},
        {"from": "bob", "payload": "", "ack": False},
    ]
    assert answers[-1] == {"id": 1, "end": True}


def test_keys_are_changed_and_listed() -> None:
    """With what there is after it."""
    talker = InMemoryClient(FakeNode())
    talker.request(1, "keys", operation="install", key=KEY)
    (answer,) = talker.request(2, "keys", operation="use", key=KEY)
    assert answer["ok"] == {
        "primary": KEY,
        "keys": {KEY: 1, FIRST: 1},
        "members": 1,
        "responded": 1,
        "errors": {},
    }
    (refused,) = talker.request(3, "keys", operation="remove", key=KEY)
    assert refused["error"]["kind"] == "refused"


def test_tags_are_set_and_removed() -> None:
    """All that there are then come back."""
    talker = InMemoryClient(FakeNode())
    talker.request(1, "tags", set={"role": "web", "zone": "b"})
    (answer,) = talker.request(2, "tags", remove=["zone"])
    assert answer["ok"] == {"tags": {"role": "web"}}


def test_who_acks_and_how_far_they_are() -> None:
    """Reachability and rtt; rtt to this node when no other is named."""
    node = FakeNode()
    node.update_member(FakeNode.member("bob"))
    node.update_member(FakeNode.member("carl", Status.SUSPECT))
    talker = InMemoryClient(node)
    (found,) = talker.request(1, "reachability")
    assert found["ok"] == {"acked": ["alice", "bob"], "unresponsive": ["carl"]}
    (near,) = talker.request(2, "rtt", a="bob")
    assert near["ok"] == {"from": "bob", "to": "alice", "ms": 12.5}
    (nobody,) = talker.request(3, "rtt", a="bob", b="dora")
    assert nobody["error"]["kind"] == "refused"


@pytest.mark.parametrize(
    ("do", "given", "word"),
    [
        ("event", {}, "name is missing"),
        ("event", {"name": "x", "payload": "é"}, "base64"),
        ("event", {"name": "x", "payload": 7}, "payload must be base64"),
        ("query", {"name": "x", "timeout": 0}, "number of seconds"),
        ("query", {"name": "x", "timeout": True}, "number of seconds"),
        ("query", {"name": "x", "timeout": "1"}, "number of seconds"),
        ("query", {"name": "x", "timeout": 4000}, "at most 3600"),
        ("query", {"name": "x", "nodes": "bob"}, "a list of members' names"),
        ("query", {"name": "x", "nodes": [""]}, "a member's name"),
        ("query", {"name": "x", "tags": ["role"]}, "an object of texts"),
        ("keys", {}, "operation is missing"),
        ("keys", {"operation": "melt"}, "list, install, use or remove"),
        ("keys", {"operation": "list", "key": KEY}, "takes no key"),
        ("keys", {"operation": "use"}, "needs a key"),
        ("keys", {"operation": "use", "key": "c2hvcnQ="}, "16, 24 or 32"),
        ("tags", {}, "say what"),
        ("tags", {"set": ["a"]}, "object of texts"),
        ("tags", {"set": {"a": 1}}, "set must be text"),
        ("tags", {"remove": "a"}, "list of texts"),
        ("tags", {"remove": ["\ud800"]}, "proper Unicode"),
        ("rtt", {}, "a is missing"),
        ("rtt", {"a": "x", "b": 7}, "b must be a member"),
    ],
)
def test_a_mistake_is_told_with_what_is_wanted(
    do: str, given: dict[str, Any], word: str
) -> None:
    """And nothing happens."""
    node = FakeNode()
    (answer,) = InMemoryClient(node).request(1, do, **given)
    assert answer["error"]["kind"] == "usage"
    assert word in answer["error"]["text"]
    assert not node.received_events
