"""Tests for request parsing, flow control and the requests that send messages."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.interfaces import IWriteDescriptor
from twisted.internet.testing import StringTransport
from zope.interface import directlyProvides

from gossipchat.api import schema
from gossipchat.api.protocol import ENVELOPE_FIELDS
from gossipchat.base.errors import RateLimitError, RefusedError, StorageError
from tests.fakes import FakeNode, key_of
from tests.unit.server.api.builders import InMemoryClient, items, stall_requests

AUTHOR = key_of("alice").hex()
"""The ID of a ``FakeNode`` that has the default name."""


# --- Parsing --------------------------------------------------------------------------


def test_greeting_identifies_the_node_and_the_api_version() -> None:
    node = FakeNode("alice", nick="al")

    hello = InMemoryClient(node).hello

    assert hello == {
        "gossipchat": hello["gossipchat"],
        "v": 1,
        "name": "alice",
        "id": AUTHOR,
        "person": node.people.owner,
        "nick": "al",
        "is_owner": True,
        "start_command": None,
        "description": "This device",
        "first_n": 0,
    }


@pytest.mark.parametrize(
    ("line", "request_id", "expected_text"),
    [
        (b"", None, "JSON object"),
        (b"\xff\xfe", None, "JSON object"),
        pytest.param(b"[" * 100_000, None, "JSON object", id="deeply nested"),
        (b"[1]", None, "JSON object"),
        (b'{"v":1,"do":"status"}', None, "id"),
        (b'{"v":1,"id":true,"do":"status"}', None, "id"),
        (b'{"v":1,"id":-1,"do":"status"}', None, "id"),
        (b'{"v":1,"id":1e3,"do":"status"}', None, "id"),
        (b'{"id":5,"do":"status"}', 5, "v = 1"),
        (b'{"v":2,"id":5,"do":"status"}', 5, "v = 1"),
        (b'{"v":true,"id":5,"do":"status"}', 5, "v = 1"),
        (b'{"v":1,"id":5}', 5, "do"),
        (b'{"v":1,"id":5,"do":["say"]}', 5, "do"),
        (b'{"v":1,"id":5,"do":"say","text":"x"}', 5, "field `room`"),
        (b'{"v":1,"id":5,"do":"say","room":"lobby"}', 5, "field `text`"),
        (b'{"v":1,"id":5,"do":"say","room":"lobby","text":7}', 5, "Expected `str`"),
        (b'{"v":1,"id":5,"do":"say","room":"l","text":"\\ud800"}', 5, "Unicode"),
        (b'{"v":1,"id":5,"do":"say","room":"a b","text":"x"}', 5, "space"),
        (b'{"v":1,"id":5,"do":"tail","since":-1}', 5, "since"),
        (b'{"v":1,"id":5,"do":"tail","since":1.5}', 5, "since"),
        (b'{"v":1,"id":5,"do":"tail","last":1001}', 5, "last"),
        (b'{"v":1,"id":5,"do":"tail","follow":"yes"}', 5, "follow"),
        (b'{"v":1,"id":5,"do":"history","room":"lobby","before":"x"}', 5, "AUTHOR"),
        (b'{"v":1,"id":5,"do":"history","room":"lobby","limit":0}', 5, "limit"),
        (
            b'{"v":1,"id":5,"do":"history","room":"lobby","before":"%s/1/1","after":'
            b'"%s/1/1"}' % (b"0" * 64, b"0" * 64),
            5,
            "only one of",
        ),
        (b'{"v":1,"id":5,"do":"forget"}', 5, "name"),
        (b'{"v":1,"id":5,"do":"stop","stream":"x"}', 5, "stream"),
    ],
)
def test_invalid_request_gives_a_usage_error_and_keeps_the_connection_open(
    shared_node: FakeNode, line: bytes, request_id: int | None, expected_text: str
) -> None:
    client = InMemoryClient(shared_node)

    (response,) = client.send_raw(line)

    assert response["id"] == request_id
    assert response["error"]["kind"] == "usage"
    assert expected_text in response["error"]["text"]
    assert client.request(6, "version")[0]["ok"]["v"] == 1


@pytest.fixture(scope="module")
def shared_node() -> FakeNode:
    """A node for all examples of the property tests, because creating one is slow."""
    node = FakeNode()
    node.receive_message("lobby", "bob", "hello")
    return node


@given(line=st.binary(max_size=300).filter(lambda line: b"\n" not in line))
def test_arbitrary_bytes_cause_only_usage_errors(
    shared_node: FakeNode, line: bytes
) -> None:
    for response in InMemoryClient(shared_node).send_raw(line):
        assert response["error"]["kind"] == "usage"


JSON_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=9),
    lambda children: (
        st.lists(children, max_size=3)
        | st.dictionaries(st.text(max_size=5), children, max_size=3)
    ),
    max_leaves=5,
)
FIELD_NAMES = (
    "room text nick token since last follow before limit all name stream words"
)
REQUEST_NAMES = [
    "say",
    "input",
    "join",
    "restrict",
    "search",
    "tail",
    "history",
    "members",
    "forget",
    "stop",
    "x",
]


@pytest.mark.full
@given(
    request_name=st.sampled_from(REQUEST_NAMES),
    fields=st.dictionaries(
        st.sampled_from(FIELD_NAMES.split()), JSON_VALUES, max_size=5
    ),
)
def test_arbitrary_field_values_never_cause_an_internal_error(
    shared_node: FakeNode, request_name: str, fields: dict[str, object]
) -> None:
    client = InMemoryClient(shared_node)
    # An unknown field would keep the request from reaching its handler.
    request_type = schema.REQUESTS.get(request_name, schema.Request)
    names = {*request_type.__struct_fields__, *ENVELOPE_FIELDS}
    known = {name: value for name, value in fields.items() if name in names}
    responses = client.request(1, request_name, **known)
    client.disconnect()

    for response in responses:
        assert response.get("error", {}).get("kind") != "internal"


@pytest.mark.parametrize(
    ("size", "end"),
    [(256 * 1024 + 1, b"\n"), ((6 << 20) + 2, b"")],
    ids=["line", "endless"],
)
def test_oversized_request_closes_the_connection(size: int, end: bytes) -> None:
    """Only a ``request`` may be longer than 256 KiB, which shows when its line ends."""
    client = InMemoryClient(FakeNode())

    client.feed(b"x" * size + end)

    (response,) = client.receive()
    assert response["error"]["kind"] == "usage"
    assert client.transport.disconnecting


# --- Messages -------------------------------------------------------------------------


def test_say_stores_the_message_and_returns_its_id() -> None:
    node = FakeNode()
    client = InMemoryClient(node)

    (response,) = client.request(1, "say", room="Lobby", text="hello", nick="al")

    (message,) = node.stored_messages
    assert response["ok"] == {
        "id": str(message.id),
        "author": AUTHOR,
        "epoch": str(message.id.epoch),
        "seq": message.id.seq,
    }
    assert message.conversation.id == "#lobby"
    assert node.people.table.get(message.sender).nick == "al"
    assert (message.kind, message.text) == ("say", "hello")


def test_say_to_a_nick_sends_a_direct_message() -> None:
    node = FakeNode()

    bob = node.remote("bob")

    InMemoryClient(node).call("say", room="@Bob", text="psst")

    (message,) = bob.node.stored_messages
    assert (message.conversation, message.text) == (
        node.owner.names.direct(bob.id),
        "psst",
    )


def test_history_reflects_edits_and_redactions() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    typo = client.call("say", room="lobby", text="helo")["id"]
    regretted = client.call("say", room="lobby", text="oops")["id"]

    responses = [
        *client.request(1, "edit", target=typo, text="hello"),
        *client.request(2, "redact", target=regretted),
        *client.request(3, "react", target=typo, text="+"),
    ]

    assert [response["ok"]["author"] for response in responses] == [AUTHOR] * 3
    edited, redacted = items(client.request(4, "history", room="lobby"))
    assert (edited["text"], edited["edited"]) == ("hello", True)
    assert "redacted" not in edited
    assert (redacted["text"], redacted["redacted"]) == ("", True)
    assert "edited" not in redacted


def test_malformed_target_is_a_usage_error_and_unknown_target_is_refused() -> None:
    client = InMemoryClient(FakeNode())

    (malformed,) = client.request(1, "redact", target="12")
    (unknown,) = client.request(2, "redact", target=f"{AUTHOR}/7/99")

    assert malformed["error"]["kind"] == "usage"
    assert unknown["error"]["kind"] == "refused"


def test_rate_limit_error_also_refuses_later_requests_with_the_same_chain_id() -> None:
    """
    Requests with the same ``chain`` number must take effect in order.

    If a later request succeeded, its message would overtake the one that has to be
    resent. The rate limit error tells the client how long to wait before retrying.
    """
    node = FakeNode()
    client = InMemoryClient(node)
    node.next_error = RateLimitError("slow down", 0.2)

    (limited,) = client.request(1, "say", room="lobby", text="one", chain=1)
    (same_chain,) = client.request(2, "say", room="lobby", text="two", chain=1)
    (new_chain,) = client.request(3, "say", room="lobby", text="one", chain=2)

    assert limited["error"] == {
        "kind": "rate_limited",
        "text": "slow down",
        "retry_after": 0.2,
    }
    assert same_chain["error"]["kind"] == "refused"
    assert "ok" in new_chain
    assert [message.text for message in node.stored_messages] == ["one"]


def test_chain_stays_failed_after_another_chain_fails() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    for chain in (1, 2):
        node.next_error = RateLimitError("slow down", 0.2)
        client.request(chain, "say", room="lobby", text="one", chain=chain)

    (response,) = client.request(3, "say", room="lobby", text="two", chain=1)

    assert response["error"]["kind"] == "refused"
    assert not node.stored_messages


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (RefusedError("not allowed"), "refused"),
        (StorageError("disk is full"), "storage"),
    ],
)
def test_node_error_is_reported_with_its_kind_and_text(
    error: RefusedError | StorageError, kind: str
) -> None:
    node = FakeNode()
    node.next_error = error

    (response,) = InMemoryClient(node).request(1, "say", room="lobby", text="x")

    assert response == {"id": 1, "error": {"kind": kind, "text": str(error)}}


# --- Pipelining and flow control ------------------------------------------------------


def test_slow_request_does_not_delay_later_responses() -> None:
    node = FakeNode()
    pending_sends = stall_requests(node)
    client = InMemoryClient(node)

    assert client.request(1, "say", room="lobby", text="slow") == []
    assert client.request(2, "version")[0]["id"] == 2

    pending_sends[0].errback(RefusedError("not allowed"))
    assert client.receive()[0]["id"] == 1


def test_id_of_a_pending_request_cannot_be_reused() -> None:
    node = FakeNode()
    stall_requests(node)
    client = InMemoryClient(node)
    client.request(1, "say", room="lobby", text="slow")

    (response,) = client.request(1, "version")

    assert "already in use" in response["error"]["text"]


def test_node_stops_reading_while_512_requests_are_pending() -> None:
    node = FakeNode()
    pending_sends = stall_requests(node)
    client = InMemoryClient(node)
    request = {"v": 1, "do": "say", "room": "lobby", "text": "x"}
    lines = [json.dumps({**request, "id": number}) + "\n" for number in range(600)]

    client.feed("".join(lines).encode())
    client.receive()
    assert len(pending_sends) == 512
    assert client.transport.producerState == "paused"

    pending_sends[0].errback(RefusedError("no"))
    client.receive()
    assert len(pending_sends) == 513

    for pending in pending_sends:
        if not pending.called:
            pending.errback(RefusedError("no"))
            client.receive()
    assert client.transport.producerState == "producing"
    client.disconnect()


class FlushCountingTransport(StringTransport):
    """A transport that looks like a socket and counts how often it is flushed."""

    connected = True
    flush_count = 0

    def doWrite(self) -> None:
        self.flush_count += 1


def test_output_is_flushed_immediately_but_only_once_per_burst() -> None:
    client = InMemoryClient(FakeNode())
    transport = FlushCountingTransport()  # type: ignore[no-untyped-call]
    directlyProvides(transport, IWriteDescriptor)
    client.connection.transport = transport

    client.now_ms += 100
    for request_id in (1, 2, 3):
        client.now_ms += 1
        client.request(request_id, "version")
    assert transport.flush_count == 1

    client.now_ms += 100
    client.request(4, "version")
    assert transport.flush_count == 2


def test_response_is_discarded_if_the_client_has_disconnected() -> None:
    node = FakeNode()
    pending_sends = stall_requests(node)
    client = InMemoryClient(node)
    client.request(1, "say", room="lobby", text="slow")
    client.disconnect()

    pending_sends[0].errback(RefusedError("too late"))

    assert client.receive() == []
