"""Tests for the SQL conditions that limit a query to what a person may read."""

import pytest

from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import PartialRoom, Readable, scope_filter
from tests.unit.chat.storage.builders import BOB_ID, BlockingStorage, make_entry


def readable_from(starts: list[int]) -> Readable:
    """Let Bob read ``&room0``, ``&room1`` and so on, each from an order key."""
    parts = tuple(
        PartialRoom(room=PrivateRoom(RoomName(f"&room{index}")), first_order_key=start)
        for index, start in enumerate(starts)
    )
    rooms = frozenset(part.room for part in parts)
    return Readable(person=BOB_ID, private_rooms=rooms, partial_rooms=parts)


def texts_in(reader: Reader, scope: Readable) -> list[str]:
    condition, parameters = scope_filter(scope)
    found = reader.select(f"{condition} ORDER BY n", 1000, **parameters)
    return [message.text for message in found]


def test_each_private_room_is_readable_from_its_own_start(
    storage: BlockingStorage,
) -> None:
    rooms = ["#lobby", "&room0", "&room1", "&other"] * 3
    storage.write(
        *(
            make_entry(f"{room} {key}", room=room, order_key=key)
            for key, room in enumerate(rooms, start=1)
        )
    )

    texts = texts_in(storage.reader, readable_from([6, 11]))

    assert texts == [
        "#lobby 1",
        "#lobby 5",
        "&room0 6",
        "#lobby 9",
        "&room0 10",
        "&room1 11",
    ]


@pytest.mark.parametrize(("room", "start"), [("&room0", 1), ("#lobby", 1000)])
def test_rooms_without_history_are_not_examined_for_each_new_or_public_message(
    storage: BlockingStorage, room: str, start: int
) -> None:
    storage.write(*(make_entry(room=room, order_key=key) for key in range(1, 101)))

    def work_with(rooms: int) -> int:
        scope = readable_from([start] * rooms)
        return storage.count_steps(lambda reader: texts_in(reader, scope))

    assert work_with(50) < 1.5 * work_with(5)
