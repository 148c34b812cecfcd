"""Implement ``say ROOM -``, which sends each line of standard input as a message."""

from __future__ import annotations

import itertools
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.base.errors import RateLimitError, RefusedError
from gossipchat.base.system.platforms import SelectableInput, wait_for_io
from gossipchat.base.types import is_blank
from gossipchat.client.connection import Client

MAX_IN_FLIGHT = 256
"""Maximum number of messages that are sent without waiting for a response. Messages
that arrive together share a write to disk."""

MAX_LINE_BYTES = 64 * 1024
READ_SIZE = 65536


class _InputLine(NamedTuple):
    number: int
    text: str


def send_lines(
    client: Client,
    input_fd: int,
    template: schema.TextRequest,
    check: Callable[[str], str | None],
) -> Iterator[schema.Sent]:
    """
    Send each line of input as a message, and yield the message IDs in order.

    The available lines are pipelined as one *chain* of requests. If the node rejects a
    line, it rejects the rest of the chain too. No line can therefore overtake one that
    was rate limited and has to be sent again.

    Args:
        client: The connection to the node.
        input_fd: The file descriptor to read.
        template: The request to send for each line, with the line as its text.
        check: Returns the reason why a line must not be sent, or None if it may be.

    Raises:
        GossipChatError: A line failed the check, the node rejected a line for any
            reason other than the rate limit, or the node stopped.
    """
    chunks = _read_lines(client, input_fd)
    unsent: deque[_InputLine] = deque()
    window = MAX_IN_FLIGHT
    for chain in itertools.count():
        if not unsent:
            unsent.extend(next(chunks, ()))
        if not unsent:
            return
        problem = check(unsent[0].text)
        if problem is not None:
            raise RefusedError(f"line {unsent[0].number} was not sent: {problem}")
        lines = itertools.takewhile(
            lambda line: check(line.text) is None, itertools.islice(unsent, window)
        )
        request_ids = [
            client.send(replace(template, text=line.text), chain) for line in lines
        ]
        window = min(2 * window, MAX_IN_FLIGHT)

        for response in client.wait_for_responses(request_ids):
            error = response.error
            if error is None:
                yield response.result
                unsent.popleft()
                continue
            if not isinstance(error, RateLimitError):
                raise type(error)(f"line {unsent[0].number} was not sent: {error}")
            # Most of a full window would be rejected again, so start with one line.
            time.sleep(error.retry_after)
            window = 1
            break


def _read_lines(client: Client, input_fd: int) -> Iterator[list[_InputLine]]:
    """Yield the non-blank lines in each chunk of input, until the end of the input."""
    source = SelectableInput(input_fd)
    line_count = 0
    partial_line = b""
    at_eof = False
    while not at_eof:
        chunk = _read_chunk(client, source)
        at_eof = not chunk
        if at_eof:
            chunk = b"\n"  # The last line may not end with a newline.
        *raw_lines, partial_line = (partial_line + chunk).split(b"\n")

        lines = []
        for raw_line in raw_lines:
            line_count += 1
            text = raw_line.decode("utf-8", "replace").rstrip("\r")
            if not is_blank(text):
                lines.append(_InputLine(number=line_count, text=text))
        if lines:
            yield lines
        if len(partial_line) > MAX_LINE_BYTES:
            raise RefusedError(f"line {line_count + 1} is too long to send")


def _read_chunk(client: Client, source: SelectableInput) -> bytes:
    """Wait for input, but raise ``NodeStoppedError`` if the node stops first."""
    while True:
        readable, _ = wait_for_io([client.fileno(), source.fileno()])
        if client.fileno() not in readable:
            return source.read(READ_SIZE)
        client.receive()
