"""Test calls that a program makes inside a loop over a stream, on the same client."""

import tracemalloc
from collections.abc import Callable
from typing import TypeVar

import pytest
from twisted.internet.threads import blockingCallFromThread, deferToThread

from gossipchat.api import schema
from gossipchat.base.errors import RateLimitError, RefusedError, UsageError
from gossipchat.client import Client, connect
from gossipchat.client.connection import WINDOW_BYTES
from tests.reactors import reactor
from tests.unit.server.conftest import ServedNode

T = TypeVar("T")

COMMANDS = [f"!ack {number}" for number in range(10)]


async def run_bot(served: ServedNode, bot: Callable[[Client], T]) -> T:
    """Run a blocking program in a thread, so that the reactor can serve it."""

    def run() -> T:
        with connect(served.data_dir) as client:
            return bot(client)

    result: T = await deferToThread(run)
    return result


def reply(client: Client, message: schema.Message) -> None:
    client.request(schema.ReplyRequest(target=message.id, text="noted", nick="bot"))


def read_another_stream(client: Client, message: schema.Message) -> None:
    assert len(list(client.stream(schema.HistoryRequest(room="lobby", limit=3)))) == 3


def abandon_another_stream(client: Client, message: schema.Message) -> None:
    next(client.stream(schema.TailRequest(since=0, follow=True)))


def send_and_wait(client: Client, message: schema.Message) -> None:
    request_id = client.send(schema.VersionRequest())
    assert client.next_response().request_id == request_id


@pytest.mark.parametrize(
    "call", [reply, read_another_stream, abandon_another_stream, send_and_wait]
)
async def test_call_inside_a_loop_over_a_stream_loses_no_item(
    served: ServedNode, call: Callable[[Client, schema.Message], None]
) -> None:
    for text in COMMANDS:
        served.node.receive_message("lobby", "bob", text)

    def bot(client: Client) -> list[str]:
        received = []
        for message in client.stream(schema.TailRequest(last=len(COMMANDS))):
            received.append(message.text)
            call(client, message)
        return received

    assert await run_bot(served, bot) == COMMANDS


async def test_request_keeps_the_responses_to_send(served: ServedNode) -> None:
    for text in COMMANDS:
        served.node.receive_message("lobby", "bob", text)

    def bot(client: Client) -> list[str]:
        received = []
        client.send(schema.TailRequest(last=len(COMMANDS)))
        while not (response := client.next_response()).is_last:
            received.append(response.result.text)
            reply(client, response.result)
        return received

    assert await run_bot(served, bot) == COMMANDS


@pytest.mark.full
async def test_long_stream_does_not_pile_up_while_its_reader_makes_requests(
    served: ServedNode,
) -> None:
    text = "x" * 25_000
    count = 20 * WINDOW_BYTES // (2 * len(text))  # The spans repeat the text.
    for _ in range(count):
        served.node.receive_message("lobby", "bob", text)

    def bot(client: Client) -> tuple[int, int]:
        messages = client.stream(schema.TailRequest(since=0))
        next(messages)
        tracemalloc.start()
        try:
            for _ in range(count):
                client.request(schema.VersionRequest())
            used_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        return 1 + sum(1 for _ in messages), used_bytes

    received, used_bytes = await run_bot(served, bot)

    assert received == count
    assert used_bytes < 8 * WINDOW_BYTES  # This includes the node.


async def test_stream_ends_with_an_error_if_its_loop_reconnects(
    served: ServedNode,
) -> None:
    served.node.receive_message("lobby", "bob", "hello")

    def bot(client: Client) -> None:
        for _ in client.stream(schema.TailRequest(since=0, follow=True)):
            client.reconnect()

    with pytest.raises(RefusedError, match="ended with its connection"):
        await run_bot(served, bot)


async def test_request_waits_for_the_rate_limit_only_within_its_timeout(
    served: ServedNode,
) -> None:
    def limit(seconds: float) -> None:
        served.node.next_error = RateLimitError("too fast", retry_after=seconds)

    def bot(client: Client) -> None:
        blockingCallFromThread(reactor, limit, 0.001)
        client.request(schema.SayRequest(room="lobby", text="patient"))
        blockingCallFromThread(reactor, limit, 3600)
        with pytest.raises(RateLimitError):
            client.request(schema.SayRequest(room="lobby", text="hasty"))

    await run_bot(served, bot)

    assert [message.text for message in served.node.stored_messages] == ["patient"]


async def test_oversized_request_is_not_reported_as_a_stopped_node(
    served: ServedNode,
) -> None:
    def bot(client: Client) -> None:
        client.request(schema.SayRequest(room="lobby", text="x" * 300_000))

    with pytest.raises(UsageError, match="exceeds the limit"):
        await run_bot(served, bot)
