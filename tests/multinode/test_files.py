"""
Tests that attachments are stored, protected and deleted along with their messages.

The chat, storage and file service are real. The tests stand in for the transfer state
machine by passing its effects to the file service.
"""

import dataclasses
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.containers import batched
from gossipchat.base.errors import (
    RateLimitError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.types import EntryId
from gossipchat.chat.files.events import (
    CloseDownload,
    DownloadFailed,
    DownloadProgress,
    DownloadStage,
    FileDamaged,
    FileUnwanted,
    FinishDownload,
    OpenDownload,
    ReplicasChanged,
    WriteBlocks,
)
from gossipchat.chat.files.reference import MAX_FILE_BYTES, FileRef
from gossipchat.chat.model.attachments import FileRecord
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import DirectConversation, PublicRoom
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.file_status import Availability
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import Text
from gossipchat.chat.node.services.attachments.file_service import (
    MAX_UPLOADS_PER_PERSON,
    MAX_WANTED_FILES,
    ORPHAN_GRACE,
    RECHECK_INTERVAL,
    UNAVAILABLE,
    FileService,
)
from gossipchat.chat.node.services.attachments.uploads import IDLE_TIMEOUT, Upload
from gossipchat.chat.node.services.messaging.person_files import FileReader
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.messages.amendments import read_message
from gossipchat.cluster.effects import ValidEntriesChanged
from gossipchat.cluster.log.entry import SALT_BYTES, Entry
from testbed.attachments import photo, read_file, send_file, stored_files
from testbed.deferreds import result_of
from testbed.inline import InlineExecutor
from tests.multinode.devices import Device, Devices
from tests.unit.chat.node.builders import logging_failures, outcome

LOBBY = PublicRoom(RoomName("#lobby"))
CONTENT = Random(1).randbytes(200_000)


@pytest.fixture
def devices() -> Iterator[Devices]:
    devices = Devices()
    yield devices
    for device in devices.all:
        device.stop()


def message_on(device: Device, message_id: EntryId) -> ChatMessage:
    message = read_message(device.database.reader, message_id)
    assert message is not None
    return message


def file_of(device: Device, message_id: EntryId) -> FileRef:
    attachment = message_on(device, message_id).attachment
    assert attachment is not None
    return attachment.ref(message_id.author)


def copy_file(
    source: Device, replica: Device, file: FileRef, *, is_complete: bool = True
) -> None:
    """Copy a file to a device as a replica, or only its first block if incomplete."""
    (path,) = (
        path
        for path in stored_files(source.member.settings.data)
        if file.digest.hex() in path.name
    )
    stored = path.read_bytes()
    places = map(file.locate, range(file.block_count if is_complete else 1))
    blocks = tuple(enumerate(stored[at : at + length] for at, length in places))
    replica.file_service.perform(OpenDownload(file, is_replica=True))
    replica.file_service.perform(WriteBlocks(file, blocks))
    if is_complete:
        replica.file_service.perform(FinishDownload(file, is_replica=True))


def share(devices: Devices, *, is_complete: bool = True) -> EntryId:
    """Send a file from Anna's laptop, and store a copy on Bert's device."""
    sent = result_of(send_file(devices.laptop.owner, LOBBY, CONTENT))
    devices.bert.pull(devices.laptop)
    file = file_of(devices.laptop, sent)
    copy_file(devices.laptop, devices.bert, file, is_complete=is_complete)
    assert count_files(devices.bert) == 1
    return sent


def count_files(device: Device) -> int:
    return len(stored_files(device.member.settings.data))


def written_upload(device: Device) -> Upload:
    upload = result_of(device.owner.files.start_upload(LOBBY, "a.txt", 2))
    result_of(upload.write(b"hi"))
    return upload


def test_file_message_supports_replies_and_caption_edits_and_survives_a_crash(
    devices: Devices,
) -> None:
    anna = devices.laptop
    question = anna.say(LOBBY, "Where are the notes?")
    sent = result_of(
        send_file(anna.owner, LOBBY, CONTENT, caption="*hre*", reply_to=question)
    )
    empty = result_of(send_file(anna.owner, LOBBY, b"", "/tmp/empty.txt"))
    answer = result_of(anna.owner.sending.reply(empty, Say(text="Thanks")))
    result_of(anna.owner.sending.edit(sent, "here"))

    anna.restart()

    first, second = result_of(anna.owner.files.recent(None, limit=10))
    assert (first.id, first.text, second.id, second.text) == (sent, "here", empty, "")
    assert first.reply_to is not None
    assert first.reply_to.id == question
    assert first.attachment is not None
    assert first.attachment.media_type == "text/plain"
    assert result_of(anna.owner.files.recent(LOBBY, 1)) == [second]
    assert result_of(anna.owner.files.recent(LOBBY, 9, before=second.n)) == [first]
    assert result_of(read_file(anna.owner, sent)) == CONTENT
    assert result_of(read_file(anna.owner, empty)) == b""
    parent = message_on(anna, answer).parent
    assert parent is not None
    assert parent.excerpt == (Text("empty.txt"),)


@pytest.mark.promise("files")
def test_other_people_on_the_node_cannot_reach_a_file_that_they_may_not_read(
    devices: Devices,
) -> None:
    node = devices.laptop
    cara = node.view(node.people.create_bot("cara").id)
    room = result_of(cara.rooms.create_private("plans"))
    seen: list[object] = []
    own_updates: list[object] = []
    node.owner.files.watch(seen.append)
    cara.files.watch(own_updates.append)

    for conversation in (room, cara.names.direct(devices.bert.people.owner)):
        sent = result_of(send_file(cara, conversation, CONTENT))
        upload = result_of(cara.files.start_upload(conversation, "a", 0))
        files = node.owner.files
        attempts: list[Deferred[Any]] = [
            files.open(sent),
            files.fetch(sent),
            files.cancel(sent),
            files.recent(conversation, 10),
            files.start_upload(conversation, "a", 1),
            files.send(upload),
        ]
        assert [type(outcome(each)[0]) for each in attempts] == [RefusedError] * 6
        assert result_of(read_file(cara, sent)) == CONTENT
        (error,) = outcome(cara.sending.send(LOBBY, message_on(node, sent).body))  # type: ignore[arg-type]
        assert isinstance(error, UsageError)

    assert result_of(node.owner.files.recent(None, 10)) == []
    assert own_updates
    assert not seen


@pytest.mark.promise("files")
@pytest.mark.parametrize("is_complete", [True, False])
def test_deletion_from_a_linked_device_removes_complete_and_partial_copies(
    devices: Devices, is_complete: bool
) -> None:
    anna, bert = devices.laptop, devices.bert
    phone = devices.link("phone")
    sent = share(devices, is_complete=is_complete)
    file = file_of(anna, sent)
    phone.pull(anna)

    result_of(phone.owner.sending.delete(sent))

    for device in (anna, bert):
        device.pull(phone)
        assert count_files(device) == 0
        assert device.file_service.usage().used_bytes == 0
        assert message_on(device, sent).attachment is None
        assert "deleted" in str(outcome(device.owner.files.open(sent))[0])
        assert not any(file.digest in batch.encoded for batch in device.batches())
    bert.file_service.perform(OpenDownload(file, is_replica=True))
    assert count_files(bert) == 0


@pytest.mark.full
def test_deletion_removes_the_thumbnail_too(devices: Devices) -> None:
    anna, bert = devices.laptop, devices.bert
    sent = result_of(send_file(anna.owner, LOBBY, photo()))
    bert.pull(anna)
    attachment = message_on(bert, sent).attachment
    assert attachment is not None
    assert attachment.thumbnail is not None
    for part in (attachment, attachment.thumbnail):
        copy_file(anna, bert, part.ref(anna.key))
    assert [count_files(anna), count_files(bert)] == [2, 2]
    reader = result_of(bert.owner.files.open(sent, thumbnail=True))

    result_of(anna.owner.sending.delete(sent))
    anna.settle()
    bert.pull(anna)

    assert [count_files(anna), count_files(bert)] == [0, 0]
    assert "deleted" in str(outcome(reader.read(0, 1))[0])


def test_deletion_is_completed_after_a_crash(devices: Devices) -> None:
    sent = share(devices)
    result_of(devices.laptop.owner.sending.delete(sent))
    devices.laptop.settle()
    devices.bert.receive(devices.laptop.batches())
    assert count_files(devices.bert) == 1

    devices.bert.restart()

    assert count_files(devices.bert) == 0


@pytest.mark.promise("files")
def test_deleting_a_forged_copy_of_an_attachment_keeps_the_original_file(
    devices: Devices,
) -> None:
    anna, bert = devices.laptop, devices.bert
    sent = share(devices)
    stolen = message_on(bert, sent).attachment
    assert stolen is not None
    # Modified software would not be stopped by the checks in ``Sending.send``.
    body = Say(text="", attachment=stolen)
    forged = result_of(bert.owner.sending._send(LOBBY, body, None))
    anna.pull(bert)

    result_of(bert.owner.sending.delete(forged))
    anna.pull(bert)

    for device in (anna, bert):
        assert result_of(read_file(device.owner, sent)) == CONTENT


@pytest.mark.promise("files")
def test_file_without_a_log_entry_is_refused(devices: Devices) -> None:
    sent = result_of(send_file(devices.laptop.owner, LOBBY, CONTENT))

    copy_file(devices.laptop, devices.bert, file_of(devices.laptop, sent))

    assert count_files(devices.bert) == 0


def test_file_invalidated_by_a_device_removal_is_not_served_and_is_later_deleted(
    devices: Devices,
) -> None:
    """
    A device's removal invalidates a message with an attachment. The file becomes
    unavailable immediately, and is deleted from disk after a grace period.
    """
    bert = devices.bert
    phone = devices.link("phone")
    sent = result_of(send_file(phone.owner, LOBBY, CONTENT))
    bert.pull(phone)
    message = message_on(bert, sent)
    file = file_of(bert, sent)
    copy_file(phone, bert, file)
    assert bert.file_service.status(message, file).state is Availability.STORED

    devices.unlink(phone)
    bert.driver.feed(ValidEntriesChanged(phone.key, valid={}))
    bert.settle()

    assert bert.file_service.status(message, file).state is Availability.REMOTE
    assert count_files(bert) == 1
    bert.clock.advance(ORPHAN_GRACE)
    assert count_files(bert) == 0
    copy_file(phone, bert, file)
    assert count_files(bert) == 0


def test_retention_removes_a_file_together_with_its_message(devices: Devices) -> None:
    bert = devices.bert
    share(devices)
    bert.database.trimmer.enforce(
        RetentionConfig(max_age=1), on_floor=bert.storage._floor_raised
    )

    bert.database.trimmer.trim(2 * bert.wall_ms, lambda _: None)
    bert.settle()

    assert not bert.texts(LOBBY)
    assert count_files(bert) == 0


def test_files_survive_database_loss_and_are_served_once_messages_are_backfilled(
    devices: Devices,
) -> None:
    bert = devices.bert
    sent = share(devices)
    message = message_on(bert, sent)
    file = file_of(bert, sent)
    bert.stop()
    for path in bert.member.settings.data.glob("messages.db*"):
        path.unlink()

    bert.restart()
    bert.clock.advance(2 * ORPHAN_GRACE)
    assert bert.file_service.status(message, file).state is Availability.REMOTE
    for batch in devices.laptop.batches():
        bert.receive_batch(batch)
    bert.settle(31)

    assert bert.file_service.status(message, file).state is Availability.STORED
    assert result_of(read_file(bert.owner, sent)) == CONTENT


@pytest.mark.promise("files")
def test_full_node_names_the_largest_readable_files_and_deleting_one_makes_room(
    devices: Devices,
) -> None:
    anna = devices.laptop
    overrides = {"files": {"max_bytes": 1_000_000, "min_free_bytes": 0}}
    anna.member.settings = dataclasses.replace(
        anna.member.settings, overrides=overrides
    )
    anna.restart()
    bot = anna.view(anna.people.create_bot("bot").id)
    notes = DirectConversation.between(bot.id, bot.id)
    result_of(send_file(bot, notes, bytes(300_000), "secret.bin"))
    result_of(send_file(bot, LOBBY, bytes(200_000), "theirs.bin"))
    result_of(send_file(anna.owner, LOBBY, bytes(100_000), "small.bin"))
    large = result_of(send_file(anna.owner, LOBBY, bytes(250_000), "large.bin"))

    files = anna.owner.files
    (error,) = outcome(files.start_upload(LOBBY, "a", len(CONTENT), has_shell=True))

    assert isinstance(error, RefusedError)
    assert str(error).split(". ")[1:] == [
        "Largest files from others: theirs.bin (200.0 kB, in #lobby)",
        "Your largest files: large.bin (250.0 kB, in #lobby),"
        " small.bin (100.0 kB, in #lobby)",
        f"To delete the first for everyone, run `gossipchat redact {large}`",
    ]
    result_of(anna.owner.sending.delete(large))
    result_of(send_file(anna.owner, LOBBY, CONTENT))
    assert count_files(anna) == 4


def test_refused_message_can_be_sent_again_without_repeating_the_upload(
    devices: Devices,
) -> None:
    anna = devices.laptop
    upload = written_upload(anna)
    anna.next_error = RateLimitError("too fast", retry_after=1)

    assert isinstance(outcome(anna.owner.files.send(upload))[0], RateLimitError)
    assert "too long" in str(outcome(anna.owner.files.send(upload, "a" * 40_000))[0])
    sent = result_of(anna.owner.files.send(upload, token="t"))
    repeated = result_of(anna.owner.files.send(written_upload(anna), token="t"))

    assert repeated == sent
    assert result_of(read_file(anna.owner, sent)) == b"hi"
    assert count_files(anna) == 1
    assert anna.entry(sent._replace(seq=sent.seq + 1)).kind == EntryKind.FILE


def test_file_is_stored_before_its_message_and_deleted_if_the_message_is_lost(
    devices: Devices,
) -> None:
    anna = devices.laptop
    upload = written_upload(anna)
    anna.driver.stalled = []

    sending = anna.owner.files.send(upload)
    outcome(sending)
    sending.cancel()
    upload.abort()
    anna.file_service.records_changed()
    anna.settle()

    assert len(anna.driver.stalled) == 1
    assert [path.suffix for path in stored_files(anna.member.settings.data)] == [
        ".persistent"
    ]
    anna.restart()
    assert count_files(anna) == 0


def test_uploads_are_limited_in_size_number_and_time(devices: Devices) -> None:
    anna = devices.laptop
    files = anna.owner.files
    too_large = files.start_upload(LOBBY, "a", MAX_FILE_BYTES + 1)
    assert "the limit is 4 GiB" in str(outcome(too_large)[0])
    assert "max_bytes" in str(outcome(files.start_upload(LOBBY, "a", 3 << 30))[0])

    uploads = [
        result_of(files.start_upload(LOBBY, "a", 2))
        for _ in range(MAX_UPLOADS_PER_PERSON)
    ]

    assert "too many" in str(outcome(files.start_upload(LOBBY, "a", 2))[0])
    assert "longer than" in str(outcome(uploads[0].write(b"abc"))[0])
    assert "only 0 of the 2 bytes" in str(outcome(files.send(uploads[0]))[0])
    anna.clock.advance(IDLE_TIMEOUT)
    assert count_files(anna) == 0
    assert anna.file_service.usage().used_bytes == 0
    assert "has ended" in str(outcome(uploads[0].write(b"a"))[0])


# --- Downloads that do not succeed ----------------------------------------------------


class RemoteFile:
    """
    A file of Anna's, of which Bert's device has only the message.

    Attributes:
        events: What Bert's node has told its transfer state machine since.
    """

    def __init__(self, devices: Devices) -> None:
        self.id = result_of(send_file(devices.laptop.owner, LOBBY, CONTENT))
        devices.bert.pull(devices.laptop)
        self.ref = file_of(devices.bert, self.id)
        self.events: list[object] = []
        devices.bert.driver.recorded = self.events


@pytest.fixture
def remote(devices: Devices) -> RemoteFile:
    return RemoteFile(devices)


@pytest.mark.parametrize(
    ("stage", "state", "reason"),
    [
        (DownloadStage.UNAVAILABLE, Availability.UNAVAILABLE, UNAVAILABLE),
        (DownloadStage.FAILED, Availability.FAILED, "the disk is full"),
        (DownloadStage.CANCELED, Availability.REMOTE, ""),
    ],
    ids=["unavailable", "failed", "canceled"],
)
def test_reader_stops_waiting_and_learns_why_when_a_download_cannot_finish(
    devices: Devices,
    remote: RemoteFile,
    stage: DownloadStage,
    state: Availability,
    reason: str,
) -> None:
    bert = devices.bert
    opened = outcome(bert.owner.files.open(remote.id))
    bert.file_service.handle_event(
        DownloadProgress(remote.ref, DownloadStage.RECEIVING)
    )
    assert opened == []

    given = reason if stage is DownloadStage.FAILED else ""
    bert.file_service.handle_event(DownloadProgress(remote.ref, stage, reason=given))

    assert list(map(str, opened)) == [reason or "the download has been canceled"]
    status = bert.owner.files.status(message_on(bert, remote.id))
    assert (status.state, status.reason) == (state, reason)


@pytest.mark.parametrize("other_request", [None, "earlier fetch", "later reader"])
def test_reader_that_gives_up_stops_the_download_unless_someone_else_wants_it(
    devices: Devices, remote: RemoteFile, other_request: str | None
) -> None:
    files = devices.bert.owner.files
    if other_request == "earlier fetch":
        result_of(files.fetch(remote.id))
    opening = files.open(remote.id)
    outcome(opening)
    if other_request == "later reader":
        outcome(files.open(remote.id))

    opening.cancel()

    assert (FileUnwanted(remote.ref) in remote.events) == (other_request is None)


def announce_files(receiver: Device, uploader: Device, count: int) -> list[FileRef]:
    """Deliver only the records of some files, which is faster than sending them."""
    files = [FileRef(uploader.key, size, bytes(32)) for size in range(1, count + 1)]
    author = uploader.author
    entries = [
        Entry(
            order_key=uploader.wall_ms << 16,
            wall_ms=uploader.wall_ms,
            kind=EntryKind.FILE,
            body=msgpack.encode(FileRecord(files=((file.size, file.digest),))),
            target=author.feed.entry(1),
            lock=bytes(16),
            salt=bytes(SALT_BYTES),
        )
        for file in files
    ]
    for group in batched(entries, 64):
        receiver.receive_batch(author.compose(group))
    receiver.settle()
    return files


def test_download_beyond_the_limit_cancels_the_oldest_one(
    devices: Devices, remote: RemoteFile
) -> None:
    bert = devices.bert
    last, *others = announce_files(bert, devices.laptop, MAX_WANTED_FILES)
    oldest = outcome(bert.owner.files.open(remote.id))
    for file in [*others, others[0]]:
        result_of(Deferred.fromCoroutine(bert.file_service.fetch(file)))
    assert oldest == []

    result_of(Deferred.fromCoroutine(bert.file_service.fetch(last)))

    assert list(map(str, oldest)) == ["the download has been canceled"]
    assert FileUnwanted(remote.ref) in remote.events


def test_closing_ends_downloads_and_uploads_and_refuses_new_ones(
    devices: Devices, remote: RemoteFile
) -> None:
    bert = devices.bert
    opened = outcome(bert.owner.files.open(remote.id))
    upload = written_upload(bert)

    result_of(bert.file_service.close())

    assert list(map(str, opened)) == ["the node is shutting down"]
    assert "has ended" in str(outcome(bert.owner.files.send(upload))[0])
    with pytest.raises(RefusedError, match="shutting down"):
        written_upload(bert)
    remote.events.clear()
    bert.file_service.perform(OpenDownload(remote.ref, is_replica=True))
    assert remote.events == []
    assert count_files(bert) == 0


def test_download_that_is_closed_while_the_service_starts_is_never_opened(
    devices: Devices, remote: RemoteFile
) -> None:
    bert = devices.bert
    service = FileService(
        bert.member, bert.member.reactor, bert.storage, InlineExecutor
    )
    service.perform(OpenDownload(remote.ref, is_replica=True))
    service.perform(CloseDownload(remote.ref))

    service.start()

    assert remote.events == []
    assert count_files(bert) == 0


def test_bug_in_storing_a_file_is_logged_and_fails_only_its_download(
    devices: Devices, remote: RemoteFile
) -> None:
    service = devices.bert.file_service
    service.perform(OpenDownload(remote.ref, is_replica=True))
    not_bytes: Any = None

    with logging_failures(TypeError):
        service.perform(WriteBlocks(remote.ref, ((0, not_bytes),)))

    failed = DownloadFailed(remote.ref, "internal error; see the node's log")
    assert remote.events[-1] == failed


def test_report_of_replicas_does_not_make_a_missing_file_count_as_stored(
    devices: Devices, remote: RemoteFile
) -> None:
    bert = devices.bert

    bert.file_service.handle_event(ReplicasChanged(remote.ref, (devices.laptop.key,)))

    status = bert.owner.files.status(message_on(bert, remote.id))
    assert status.state is Availability.REMOTE


def test_read_fails_if_the_file_is_still_corrupt_after_its_repair(
    devices: Devices, remote: RemoteFile
) -> None:
    bert = devices.bert
    copy_file(devices.laptop, bert, remote.ref)
    reader = result_of(bert.owner.files.open(remote.id))
    (path,) = stored_files(bert.member.settings.data)
    path.write_bytes(bytes(path.stat().st_size))

    read = outcome(reader.read(0, 1))
    assert remote.events[-1] == FileDamaged(remote.ref)
    bert.file_service.handle_event(DownloadProgress(remote.ref, DownloadStage.COMPLETE))

    (error,) = read
    assert isinstance(error, StorageError) and "corrupt" in str(error)


def test_missing_thumbnail_and_wrong_key_are_refused(devices: Devices) -> None:
    anna = devices.laptop
    sent = result_of(send_file(anna.owner, LOBBY, CONTENT))
    message = message_on(anna, sent)
    assert message.attachment is not None
    forged = replace(message.attachment, key=message.attachment.key[::-1])
    reader = FileReader(anna.file_service, anna.owner.access, message, forged, forged)

    with pytest.raises(RefusedError, match="has no thumbnail"):
        result_of(anna.owner.files.open(sent, thumbnail=True))
    with pytest.raises(RefusedError, match="has the wrong key"):
        result_of(reader.read(0, 1))


def test_deletion_of_a_file_is_retried_after_a_disk_error(devices: Devices) -> None:
    anna = devices.laptop
    sent = result_of(send_file(anna.owner, LOBBY, CONTENT))
    (path,) = stored_files(anna.member.settings.data)
    # A directory cannot be unlinked.
    path.unlink()
    path.mkdir()
    result_of(anna.owner.sending.delete(sent))
    anna.settle()
    assert anna.file_service.usage().used_bytes > 0

    path.rmdir()
    anna.clock.advance(RECHECK_INTERVAL)

    assert anna.file_service.usage().used_bytes == 0


def test_canceled_download_ends_for_its_readers(
    devices: Devices, remote: RemoteFile
) -> None:
    files = devices.bert.owner.files
    opened = outcome(files.open(remote.id))

    assert result_of(files.cancel(remote.id)).state is Availability.REMOTE

    assert list(map(str, opened)) == ["the download has been canceled"]
    assert remote.events[-1] == FileUnwanted(remote.ref)


def test_check_for_deleted_files_is_repeated_if_the_database_cannot_be_read(
    devices: Devices,
) -> None:
    anna = devices.laptop
    sent = result_of(send_file(anna.owner, LOBBY, CONTENT))
    result_of(anna.owner.sending.delete(sent))
    database: Any = anna.database
    working_read = database.read
    database.read = lambda query, done: done(StorageError("the disk is failing"))
    anna.settle()
    assert count_files(anna) == 1

    database.read = working_read
    anna.clock.advance(RECHECK_INTERVAL)

    assert count_files(anna) == 0
