"""Tests for finding the keys to share with a device, and erasing what it could read."""

from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.protocol.core.events import ErasePrivateData, FindUnsharedKeys
from gossipchat.chat.storage.private_data import MAX_ROWS_PER_STEP
from gossipchat.chat.team.person import OWNER
from tests.unit.chat.storage.builders import (
    ANN_ID,
    BOB,
    BOB_ID,
    DUE,
    BlockingStorage,
    make_author,
    make_entry,
    persist_request_with,
)

DIRECT = DirectConversation.between(ANN_ID, BOB_ID)
BOBS_DEVICE = make_author(BOB).feed.author


def test_search_for_keys_passes_over_a_malformed_envelope_and_a_corrupt_batch(
    storage: BlockingStorage,
) -> None:
    """These entries are not encrypted, so their bodies are not envelopes."""
    storage.write(make_entry(room=DIRECT.id))
    storage.write(make_entry(room=DIRECT.id))
    storage.restart("UPDATE batches SET encoded = x'00' WHERE first = 1")
    request = FindUnsharedKeys(
        person=ANN_ID,
        account=OWNER,
        devices=frozenset([BOBS_DEVICE]),
        after=None,
        key_of=lambda author, envelope: bytes(32),
    )

    found = storage.execute(request)

    assert found.is_finished
    assert not found.items


def test_long_conversation_of_a_removed_device_is_erased_in_steps(
    storage: BlockingStorage,
) -> None:
    """The public messages stay, including one that is not shown yet."""
    storage.write(*[make_entry("private", room=DIRECT.id)] * MAX_ROWS_PER_STEP)
    storage.write(make_entry("private", room=DIRECT.id), "public")
    withheld = storage.ann.compose([make_entry("withheld")])
    storage.persist(persist_request_with(withheld, is_withheld=True))
    request = ErasePrivateData(
        person=BOB_ID,
        account=OWNER,
        device=BOBS_DEVICE,
        remaining=(),
        people=frozenset(),
        rooms={},
    )

    assert storage.execute(request).has_more
    assert storage.texts() == ["private", "public"]
    while storage.execute(request).has_more:
        pass

    storage.reveal(DUE)
    assert storage.texts() == ["public", "withheld"]
