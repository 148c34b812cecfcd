"""Tests for erasing deleted messages from the database's rows and files."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ, FeedId
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.bodies import (
    Edit,
    Emote,
    MessageKind,
    Reaction,
    Redaction,
    Say,
    Topic,
    Void,
)
from gossipchat.chat.protocol.core.events import (
    ApplyRemoval,
    RemovalApplied,
    StoredBatch,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.messages.amendments import read_message
from gossipchat.chat.storage.messages.erasure import (
    MAX_BATCHES_PER_STEP,
    MAX_STEP_BYTES,
)
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.batch_writer import write_batches
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import lock_of
from gossipchat.cluster.log.feed import Segment, branch_of, derive_deletion_key
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.events import BatchesErased, CorruptionFound
from testbed.databases import memory_database
from testbed.sqlite_pages import without_unused_space
from tests.unit.chat.storage.builders import (
    ANN,
    ANN_ID,
    BOB,
    DUE,
    LOBBY,
    WALL,
    BlockingStorage,
    corrupt_batches,
    make_author,
    make_entry,
    persist_request,
    persist_request_with,
    stored_batch,
    wait_until,
)
from tests.unit.chat.storage.messages.builders import Sender, last_of

SENSITIVE = "xqzvortexw"
"""A word that is stored in full wherever it is stored, even in the search index."""


def erased_by(deletion: Batch, batch: Batch) -> Batch:
    """Apply a deletion to a batch, and return the erased copy."""
    key = deletion.entries()[-1].deletes
    assert key is not None
    return batch.erase({lock_of(key): key})


def put_unreadable(storage: BlockingStorage, *batches: Batch) -> None:
    """Store batches without any messages, like a node that cannot decrypt them."""
    stored = tuple(StoredBatch(batch=batch, messages=()) for batch in batches)
    storage.persist(replace(persist_request(), batches=stored))


def stored_batches(storage: BlockingStorage, feed: FeedId) -> list[Batch]:
    return storage.read(lambda reader: reader.batches(feed, 1, MAX_SEQ, 1 << 30))


def is_in_files(storage: BlockingStorage) -> bool:
    files = storage.path.parent.glob(f"{storage.path.name}*")
    return any(
        SENSITIVE.encode() in without_unused_space(file, file.read_bytes())
        for file in files
    )


def assert_is_erased_from_files(storage: BlockingStorage) -> None:
    """
    Wait for erasing to finish, and check that the text is gone and the log verifies.
    """
    wait_until(lambda: not storage.fetch_value("SELECT count(*) FROM erasure_queue"))
    wait_until(lambda: not storage.read(lambda r: get_mark(r.database, "unerased")))
    corrupt = storage.read(corrupt_batches)
    assert not corrupt
    assert not is_in_files(storage)


@pytest.mark.full
def test_deletion_erases_the_name_of_a_file_without_a_caption_from_the_index(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    file = Attachment(size=1, digest=bytes(32), key=bytes(32), name=SENSITIVE)
    message = ann.send(Say(text="", attachment=file))
    storage.put(message)
    storage.wait_for_index()
    assert storage.search(SENSITIVE) == [""]

    storage.put(ann.delete(message))

    assert_is_erased_from_files(storage)


def test_deletion_erases_text_edits_and_search_terms_from_every_file(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    long_text = f"**{SENSITIVE}** 密码 " * 900
    message = ann.send("before", long_text)
    storage.put(message)
    restarted = Sender(make_author(epoch=8), wall_ms=ann.wall_ms)
    storage.put(restarted.send(Edit(target=last_of(message), text=SENSITIVE), "after"))
    storage.wait_for_index()
    assert is_in_files(storage)

    storage.put(restarted.delete(message))

    deleted = storage.message(last_of(message).id)
    assert (deleted.redacted, deleted.text) == (True, "")
    assert_is_erased_from_files(storage)
    assert storage.search(SENSITIVE) == []
    assert storage.search("before") + storage.search("after") == ["before", "after"]


def test_node_that_cannot_decrypt_erases_the_message_and_its_edits(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    message = ann.send(SENSITIVE)
    put_unreadable(
        storage, message, ann.send(Edit(target=last_of(message), text=SENSITIVE))
    )

    put_unreadable(storage, ann.delete(message))

    assert_is_erased_from_files(storage)
    assert storage.messages() == []


@pytest.mark.promise("erasure")
@pytest.mark.parametrize("is_same_write", [False, True])
def test_body_that_arrives_after_its_deletion_is_never_written(
    storage: BlockingStorage, is_same_write: bool
) -> None:
    ann = Sender()
    earlier = ann.send("earlier")
    message = ann.send("kept", SENSITIVE)
    edit = ann.send(Edit(target=last_of(message), text=SENSITIVE))
    deletion = ann.delete(message)
    reports: list[BatchesErased] = []
    storage.raw.scrubber.on_erased = reports.append

    if is_same_write:
        result = storage.put(earlier, message, edit, deletion)
    else:
        storage.put(deletion)
        result = storage.put(earlier, message, edit)
    storage.flush()

    assert not is_in_files(storage)
    assert result.erased == {result.first_n + 2, result.first_n + 3}
    assert reports == [BatchesErased((message.encoded, edit.encoded))]
    assert storage.message(last_of(message).id).redacted
    assert "kept" in storage.texts()


def test_deletion_is_remembered_after_it_expires_and_the_database_is_rebuilt(
    storage: BlockingStorage,
) -> None:
    message = Sender().send(SENSITIVE)
    long_ago = Sender(make_author(epoch=8), wall_ms=WALL - 10**9)
    storage.put_earlier(long_ago.delete(message))
    assert storage.trim(max_age=60)
    assert storage.restart("REPLACE INTO marks VALUES ('damaged', 1)").salvage_from

    storage.put(message)

    assert not is_in_files(storage)
    assert storage.message(last_of(message).id).redacted


def test_held_reply_is_shown_as_soon_as_its_deleted_parent_has_a_placeholder(
    storage: BlockingStorage,
) -> None:
    """Backfill goes newest first, so this is the usual order of these three entries."""
    ann, bob = Sender(), Sender(make_author(BOB), wall_ms=WALL + 1000)
    question = ann.send("question")
    storage.put(bob.send(Say(text="answer", reply_to=last_of(question))))
    deletion = ann.delete(question)
    storage.put(deletion)
    erased = StoredBatch(batch=erased_by(deletion, question), messages=())

    done = storage.persist(replace(persist_request(), batches=(erased,)))

    assert done.has_due_replies
    (reply,) = storage.reveal(WALL).messages
    assert (reply.text, reply.gap) == ("answer", False)


def test_deleting_a_held_reply_erases_it_and_releases_the_replies_to_it(
    storage: BlockingStorage,
) -> None:
    ann, bob = Sender(), Sender(make_author(BOB), wall_ms=WALL + 1000)
    reply = bob.send(Say(text=SENSITIVE, reply_to=last_of(ann.send("missing"))))
    storage.put(reply, bob.send(Say(text="answer", reply_to=last_of(reply))))

    storage.put(bob.delete(reply))

    revealed = storage.reveal(WALL)
    assert [message.text for message in revealed.messages] == ["answer"]
    assert not revealed.has_held_replies
    assert_is_erased_from_files(storage)


def test_node_that_missed_a_deletion_learns_of_it_from_an_erased_edit(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    message = ann.send(SENSITIVE)
    edit = ann.send(Edit(target=last_of(message), text="new"))
    storage.put(message)

    put_unreadable(storage, erased_by(ann.delete(message), edit))

    assert storage.message(last_of(message).id).redacted
    assert_is_erased_from_files(storage)


@pytest.mark.parametrize("is_redaction_first", [False, True])
def test_node_that_never_received_a_deleted_message_shows_a_placeholder(
    storage: BlockingStorage, is_redaction_first: bool
) -> None:
    ann = Sender()
    message = ann.send(Emote(text=SENSITIVE))
    reaction = ann.send(Reaction(target=last_of(message), emoji="x"))
    deletion = ann.delete(message, MessageKind.EMOTE)
    withdrawal = ann.delete(reaction, MessageKind.REACT)

    if is_redaction_first:
        storage.put(deletion, withdrawal)
    put_unreadable(
        storage, erased_by(deletion, message), erased_by(withdrawal, reaction)
    )
    if not is_redaction_first:
        storage.put(deletion, withdrawal)

    placeholder = storage.message(last_of(message).id)
    assert (placeholder.redacted, placeholder.body) == (True, Emote(text=""))
    assert (placeholder.conversation, placeholder.sender) == (LOBBY, ANN_ID)
    assert placeholder.order_key == last_of(message).order_key
    assert read_message(storage.reader, last_of(reaction).id) is None


def test_withheld_message_is_erased_before_it_is_shown(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    message = ann.send(SENSITIVE)
    storage.persist(persist_request_with(message, is_withheld=True))

    storage.put(ann.delete(message))

    assert_is_erased_from_files(storage)
    assert storage.reveal(DUE).messages == ()


def test_deleted_body_is_erased_from_a_batch_that_has_moved_to_a_branch(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    storage.put(ann.send("trunk"))
    batch = ann.send(SENSITIVE)
    storage.put(batch)
    branch = branch_of(batch.feed, 2, batch.tip)
    moved = Segment.of(batch)
    storage.raw.rename(Rename(old=batch.feed, new=branch, part=moved))
    storage.flush()
    assert len(stored_batches(storage, branch)) == 1

    storage.put(Sender(make_author(epoch=8), wall_ms=DUE).delete(batch))

    assert_is_erased_from_files(storage)
    assert storage.message(branch.entry(2)).redacted


def test_repaired_batch_does_not_bring_a_deleted_body_back(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    message = ann.send(SENSITIVE)
    storage.put(message)
    storage.restart("UPDATE batches SET encoded = CAST(x'00' || encoded AS BLOB)")
    reports: list[CorruptionFound] = []
    storage.reader.on_corruption = reports.append
    storage.put(ann.delete(message))
    wait_until(lambda: reports)

    assert storage.put(message).already_stored == (0,)

    assert_is_erased_from_files(storage)


@pytest.mark.promise("erasure")
def test_erasing_many_batches_continues_in_the_background_after_a_restart(
    storage: BlockingStorage,
) -> None:
    ann = Sender()
    message = ann.send(SENSITIVE)
    edit = Edit(target=last_of(message), text=SENSITIVE)
    storage.put(message, *(ann.send(edit) for _ in range(4 * MAX_BATCHES_PER_STEP)))

    storage.put(ann.delete(message))
    storage.restart()

    assert_is_erased_from_files(storage)
    assert storage.fetch_value("SELECT count(*) FROM edits") == 0


def test_only_the_author_can_erase_a_message(storage: BlockingStorage) -> None:
    message = Sender().send(SENSITIVE)
    target = last_of(message)
    bob = make_author(BOB)
    guess = derive_deletion_key(bob.deletion_secret(), target.id, target.order_key or 0)
    redaction = make_entry(body=Redaction(target=target), wall_ms=DUE)
    storage.put(message)

    storage.write(replace(redaction, target=target.id, deletes=guess), by=bob)

    assert storage.message(target.id).text == SENSITIVE
    assert stored_batches(storage, message.feed) == [message]


def test_deletion_does_not_erase_a_message_with_the_same_id_in_another_branch(
    storage: BlockingStorage,
) -> None:
    original = Sender()
    twin = Sender(wall_ms=WALL + 7).send("the clone's message")
    message = original.send(SENSITIVE)
    storage.put(twin)

    storage.put(Sender(make_author(epoch=8), wall_ms=DUE).delete(message))

    assert stored_batches(storage, twin.feed) == [twin]


def test_topic_change_in_an_erasable_entry_has_no_effect() -> None:
    """Erasing the entry later would leave old and new nodes with different topics."""
    entry = make_entry(body=Topic(text="topic"))
    erasable = replace(entry, lock=bytes(16), salt=bytes(16))

    (message,) = stored_batch(make_author(ANN).compose([erasable])).messages

    assert message.body == Void()


def test_corrupt_batch_that_awaits_erasure_is_reported_again_after_a_restart(
    storage: BlockingStorage,
) -> None:
    """Nothing else would read the batch, so its deleted message would stay."""
    sender = Sender()
    message = sender.send(SENSITIVE)
    storage.put(message)
    storage.restart("UPDATE batches SET encoded = x'00'")
    storage.put(sender.delete(message))

    storage.restart()
    reports: list[CorruptionFound] = []
    storage.reader.on_corruption = reports.append
    storage.trim()
    wait_until(lambda: reports)
    storage.put(message)

    assert reports[0].segment.tip == message.tip
    assert_is_erased_from_files(storage)


def test_step_of_erasing_ends_when_it_has_read_enough_bytes() -> None:
    ann = Sender()
    messages = [ann.send("x" * (MAX_STEP_BYTES // 2)) for _ in range(6)]
    deletions = ann.send(*(Redaction(target=last_of(each)) for each in messages))
    query = "SELECT count(*) FROM erasure_queue"
    with closing(memory_database()) as database:
        tables = LogTables(database, 1, None)
        write_batches(tables, persist_request(*messages))
        write_batches(tables, persist_request(deletions))
        queued = fetch_value(database, query)

        tables.eraser.step()

        assert fetch_value(database, query) == queued - 2


def test_deletions_of_a_removed_device_are_discarded_only_after_erasing_ends() -> None:
    ann = Sender()
    messages = [ann.send("x" * (MAX_STEP_BYTES // 2)) for _ in range(6)]
    deletions = ann.send(*(Redaction(target=last_of(each)) for each in messages))
    feed = deletions.feed
    valid = {feed.epoch: span(1, messages[-1].last)}
    removal = ApplyRemoval(device=feed.author, valid=valid)
    with closing(memory_database()) as database:
        tables = LogTables(database, 1, None)
        write_batches(tables, persist_request(*messages))
        write_batches(tables, persist_request(deletions))

        for is_erasing in (True, False):
            step = revisions.execute(tables, removal)

            assert isinstance(step, RemovalApplied)
            assert tables.eraser.has_backlog is is_erasing
            assert (step.resume_from is not None) is is_erasing
            assert len(step.discarded) == (0 if is_erasing else len(messages))
