"""Test that storage makes a reply visible only after the message that it answers."""

from itertools import permutations

import pytest

from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.events import Reveal, Revealed
from gossipchat.chat.storage.writing.message_writer import MAX_ENTRIES_PER_STEP
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author
from tests.unit.chat.storage.builders import (
    BOB,
    DUE,
    BlockingStorage,
    make_author,
    make_entry,
    persist_request_with,
)


def reply_to(parent: Batch, text: str, by: Author, room: str = "#lobby") -> Batch:
    """Sign a reply that has the same wall time as its parent."""
    order_key = parent.entries()[-1].order_key
    body = Say(text=text, reply_to=Reference(parent.feed.entry(parent.last), order_key))
    return by.compose([make_entry(body=body, order_key=order_key + 1, room=room)])


def thread(length: int) -> list[Batch]:
    """Sign a chain of replies with the texts 0, 1, 2 and so on, by two authors."""
    authors = make_author(), make_author(BOB)
    batches = [authors[0].compose([make_entry("0")])]
    for number in range(1, length):
        batches.append(reply_to(batches[-1], str(number), authors[number % 2]))
    return batches


def reveal_all(storage: BlockingStorage, *, ends_reply_wait: bool = False) -> None:
    request = Reveal(wall_ms=DUE, ends_reply_wait=ends_reply_wait)
    while True:
        revealed: Revealed = storage.execute(request)
        is_waiting = ends_reply_wait and revealed.has_held_replies
        if not revealed.has_due_messages and not is_waiting:
            return


def shown(storage: BlockingStorage) -> str:
    """Return the texts in order of arrival, with ``*`` for the ``gap`` flag."""
    return " ".join(message.text + "*" * message.gap for message in storage.messages())


@pytest.mark.parametrize("is_one_write", [False, True])
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_thread_is_shown_in_order_however_it_arrives(
    storage: BlockingStorage, order: tuple[int, ...], is_one_write: bool
) -> None:
    batches = thread(3)
    if is_one_write:
        storage.put(*(batches[index] for index in order))
    else:
        for index in order:
            storage.put(batches[index])

    reveal_all(storage)

    assert shown(storage) == "0 1 2"


def test_held_reply_survives_a_restart(storage: BlockingStorage) -> None:
    question, answer = thread(2)
    assert storage.put(answer).held == {1}

    assert storage.restart().has_held_replies
    assert shown(storage) == ""
    assert storage.put(question).has_due_replies
    reveal_all(storage)

    assert shown(storage) == "0 1"
    assert not storage.restart().has_held_replies


def test_only_the_first_of_a_chain_of_held_replies_gets_the_gap_flag_on_timeout(
    storage: BlockingStorage,
) -> None:
    """The replies arrive newest first, and are too many to release in one step."""
    length = MAX_ENTRIES_PER_STEP + 10
    storage.put(*reversed(thread(length)[1:]))

    reveal_all(storage, ends_reply_wait=True)

    assert shown(storage).split() == ["1*", *map(str, range(2, length))]


def test_reply_waits_for_a_parent_that_is_stored_but_not_yet_visible(
    storage: BlockingStorage,
) -> None:
    question, answer = thread(2)
    storage.persist(persist_request_with(question, is_withheld=True))
    storage.put(answer)
    assert shown(storage) == ""

    reveal_all(storage)

    assert shown(storage) == "0 1"


def test_reply_treats_a_parent_in_another_conversation_as_missing(
    storage: BlockingStorage,
) -> None:
    """Otherwise the flag would reveal that an unreadable message exists."""
    question = storage.write("question")
    storage.put(reply_to(question, "answer", make_author(BOB), room="#other"))

    reveal_all(storage, ends_reply_wait=True)

    assert shown(storage) == "question answer*"
