"""Tests for reading several conversations as one sequence."""

from random import Random

import pytest

from gossipchat.base.types import MAX_SEQ
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.interleaving import Interleaving
from gossipchat.chat.storage.messages.pages import read_history
from tests.unit.chat.storage.builders import (
    BOB,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
)

ROOMS = [PublicRoom(RoomName(f"#room{number}")) for number in range(44)]


@pytest.mark.parametrize("limit", [1, 7, 200])
@pytest.mark.parametrize(
    ("after", "before"), [(None, None), (WALL + 5, None), (WALL + 5, WALL + 20)]
)
def test_pages_are_the_merged_histories_of_the_scopes(
    storage: BlockingStorage, limit: int, after: int | None, before: int | None
) -> None:
    """Many entries share an order key. One room is empty, and one is listed twice."""
    rng = Random(limit)
    for author in (storage.ann, make_author(BOB), make_author(epoch=2**63 + 1)):
        times = sorted(WALL + rng.randrange(25) for _ in range(40))
        entries = [make_entry(room=rng.choice(ROOMS[:4]).id, wall_ms=t) for t in times]
        storage.write(*entries, by=author)
    scopes = [*ROOMS[1:5], ROOMS[2]]
    expected = [
        (index, message)
        for index, scope in enumerate(scopes)
        for message in read_history(
            storage.reader, scope, after, before, MAX_SEQ, True, None
        )
    ]
    expected.sort(key=lambda pair: (pair[1].position, pair[0]))
    cursor = Interleaving(scopes, after, before)
    found: list[tuple[int, ChatMessage]] = []

    while not cursor.is_finished:
        page = cursor.read_page(storage.reader, limit)
        assert len(page) == limit or cursor.is_finished
        found += page

    assert found == expected and len(found) > 50


def test_message_costs_the_same_among_many_rooms_as_among_few(
    storage: BlockingStorage,
) -> None:
    def work_among(rooms: list[PublicRoom]) -> int:
        times = range(WALL, WALL + 200)
        storage.write(
            *[make_entry(room=rooms[t % len(rooms)].id, wall_ms=t) for t in times]
        )
        cursor = Interleaving(rooms, None, None)
        cursor.read_page(storage.reader, 1)
        return storage.count_steps(lambda reader: cursor.read_page(reader, 20))

    assert 1.2 * work_among(ROOMS[:4]) > work_among(ROOMS[4:])
