"""Tests for the congestion window of a transfer connection."""

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.transfer_window import (
    INITIAL_WINDOW,
    MAX_WINDOW,
    TARGET_DELAY,
    PacedConnection,
)

ROUND_TRIP = 0.01


def send_window(connection: PacedConnection, round_trip: float) -> int:
    """Send as much as the window allows, acknowledge it and return its size."""
    tokens: list[bytes] = []
    while size := connection.next_segment_size(MAX_WINDOW):
        tokens.append(len(tokens).to_bytes(8))
        connection.take_segment(size, tokens[-1], now=0.0)
    sent = connection.in_flight
    connection.acknowledge(tokens[-1], now=round_trip)
    return sent


def test_window_grows_while_acks_are_prompt_and_shrinks_when_they_are_delayed() -> None:
    connection = PacedConnection(1, AuthorKey(bytes(32)), dialed=True, now=0.0)
    connection.enqueue("lane", bytes(20 * INITIAL_WINDOW))

    initial = send_window(connection, ROUND_TRIP)
    grown = send_window(connection, ROUND_TRIP + 4 * TARGET_DELAY)
    shrunk = send_window(connection, ROUND_TRIP)

    assert grown >= 2 * initial
    assert shrunk <= grown / 2
