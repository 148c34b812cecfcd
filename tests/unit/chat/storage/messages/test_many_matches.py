"""Tests for a search that matches far more messages than it returns."""

from random import Random

import pytest

from gossipchat.chat.model.search_query import parse_query
from gossipchat.chat.storage.messages.search import search
from tests.unit.chat.storage.builders import WALL, BlockingStorage, make_entry

LIMIT = 5


@pytest.mark.parametrize("count", [4 * LIMIT - 1, 4 * LIMIT, 4 * LIMIT + 1, 60])
@pytest.mark.parametrize("order", ["oldest first", "newest first", "shuffled"])
def test_search_finds_the_newest_matches_in_any_order_of_arrival(
    storage: BlockingStorage, count: int, order: str
) -> None:
    texts = [f"match {number}" for number in range(count)]
    batches = [
        storage.ann.compose([make_entry(text, wall_ms=WALL + number)])
        for number, text in enumerate(texts)
    ]
    if order == "newest first":
        batches.reverse()
    elif order == "shuffled":
        Random(count).shuffle(batches)
    storage.put(*batches)
    storage.wait_for_index()

    assert storage.search("match", limit=LIMIT) == texts[-LIMIT:]


def test_older_matches_are_rejected_without_being_sorted(
    storage: BlockingStorage,
) -> None:
    terms = parse_query("match").terms

    def work_after(numbers: range) -> int:
        storage.write(*[make_entry("match", wall_ms=WALL + n) for n in numbers])
        storage.wait_for_index()
        return storage.count_steps(lambda reader: search(reader, terms, None, LIMIT))

    few = work_after(range(50))

    # Sorting takes over 40 instructions for each.
    assert work_after(range(50, 250)) - few < 200 * 15
