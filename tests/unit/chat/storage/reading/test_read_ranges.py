"""Tests for describing what was read in a feed that interleaves many conversations."""

from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.storage.reading.read_ranges import BLOCK_LENGTH, ranges_covering
from gossipchat.cluster.log.ranges import span
from tests.unit.chat.storage.builders import ANN_ID, BOB_ID, BlockingStorage, make_entry
from tests.unit.chat.storage.reading.builders import ANYWHERE

DIRECT = DirectConversation.between(ANN_ID, BOB_ID)
QUERY = replace(ANYWHERE, conversation=DIRECT)
EVERYTHING = span(1, MAX_SEQ)


def test_entries_between_private_messages_are_examined_once_until_the_next_write(
    storage: BlockingStorage,
) -> None:
    storage.write(make_entry(room=DIRECT.id))
    for _ in range(3):
        storage.write(*["elsewhere"] * BLOCK_LENGTH)
    storage.write(make_entry(room=DIRECT.id))
    steps: list[None] = []
    storage.reader.database.set_progress_handler(lambda: steps.append(None), 10)

    (whole,) = ranges_covering(storage.reader, QUERY, EVERYTHING)
    first_steps = len(steps)
    steps.clear()

    assert (whole.first, whole.last) == (1, 3 * BLOCK_LENGTH + 2)
    assert ranges_covering(storage.reader, QUERY, EVERYTHING) == [whole]
    assert 4 * len(steps) < first_steps


def test_range_in_a_private_conversation_does_not_cover_entries_that_are_missing(
    storage: BlockingStorage,
) -> None:
    storage.write(make_entry(room=DIRECT.id))
    for _ in range(3):
        storage.ann.compose([make_entry("never arrives")] * BLOCK_LENGTH)
    last = storage.write("elsewhere", make_entry(room=DIRECT.id)).last

    ranges = ranges_covering(storage.reader, QUERY, EVERYTHING)

    assert [(each.first, each.last) for each in ranges] == [(1, 1), (last - 1, last)]


@pytest.mark.parametrize("seed", range(3))
def test_private_ranges_reach_from_the_last_hole_to_the_last_message_before_the_next(
    storage: BlockingStorage, seed: int
) -> None:
    rng = Random(seed)
    expected: list[tuple[int, int]] = []
    for _ in range(12):
        length = rng.choice([1, 2, 30, BLOCK_LENGTH - 1, BLOCK_LENGTH + 20])
        offsets = rng.sample(range(length), min(rng.randrange(4), length))
        rooms = [DIRECT.id if n in offsets else "#lobby" for n in range(length)]
        run = storage.write(*[make_entry(room=room) for room in rooms])
        storage.ann.compose([make_entry("never arrives")])
        if offsets:
            expected.append((run.first, run.first + max(offsets)))

    ranges = ranges_covering(storage.reader, QUERY, EVERYTHING)

    assert [(each.first, each.last) for each in ranges] == expected


def test_entries_between_a_message_and_a_later_hole_are_not_examined(
    storage: BlockingStorage,
) -> None:
    def work_after(blocks: int) -> int:
        for _ in range(blocks):
            storage.write(*["elsewhere"] * (BLOCK_LENGTH - 2))
            storage.ann.compose([make_entry("never arrives")] * 2)
        storage.write(make_entry(room=DIRECT.id))
        return storage.count_steps(lambda r: ranges_covering(r, QUERY, EVERYTHING))

    work_after(0)

    # The second count covers one more message, whose block is the only one it adds.
    assert 2.5 * work_after(1) > work_after(5)
