"""Tests for the congestion window of a transfer connection."""

from math import inf

import pytest

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.transfers.window import (
    EFFICIENT_WINDOW,
    INITIAL_WINDOW,
    MAX_WINDOW,
    TARGET_DELAY,
    PacedConnection,
)

ROUND_TRIP = 0.01


def send_window(
    connection: PacedConnection, round_trip: float, tcp_round_trip: float = inf
) -> int:
    """Send as much as the window allows, acknowledge it and return its size."""
    tokens: list[bytes] = []
    while size := connection.next_segment_size(MAX_WINDOW):
        tokens.append(len(tokens).to_bytes(8))
        connection.take_segment(size, tokens[-1], now=0.0)
    sent = connection.in_flight
    connection.acknowledge(tokens[-1], round_trip, tcp_round_trip)
    return sent


def test_window_grows_while_acks_are_prompt_and_shrinks_when_they_are_delayed() -> None:
    connection = PacedConnection(1, AuthorKey(bytes(32)), dialed=True, now=0.0)
    connection.enqueue("lane", bytes(20 * INITIAL_WINDOW))

    initial = send_window(connection, ROUND_TRIP)
    grown = send_window(connection, ROUND_TRIP + 4 * TARGET_DELAY)
    shrunk = send_window(connection, ROUND_TRIP)

    assert grown >= 2 * initial
    assert shrunk <= grown / 2


@pytest.mark.parametrize(
    ("base", "tcp_round_trip", "is_efficient"),
    [(0.001, 0.001, True), (0.001, 0.2, False), (0.03, 0.001, False)],
    ids=["busy processes", "queue in the network", "queue behind a proxy"],
)
def test_window_stays_efficient_only_if_the_delay_is_not_in_the_network(
    base: float, tcp_round_trip: float, is_efficient: bool
) -> None:
    connection = PacedConnection(1, AuthorKey(bytes(32)), dialed=True, now=0.0)
    connection.enqueue("lane", bytes(30 * EFFICIENT_WINDOW))
    send_window(connection, base)

    sizes = [send_window(connection, 0.2, tcp_round_trip) for _ in range(15)]

    assert (max(sizes[-3:]) >= EFFICIENT_WINDOW / 2) is is_efficient
