"""Tests for the order of a node's writes, and its response to failures and damage."""

import os
import re
from functools import partial
from pathlib import Path

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock, deferLater

from gossipchat.base.errors import StorageError
from gossipchat.base.system.data_files import MEMBERS_FILE, DataFile, IfDamaged
from gossipchat.chat.data_files import INVITES_FILE, PUSH_FILE, WEBHOOKS_FILE
from gossipchat.cluster.member.state_files import RETRY_DELAY, StateFiles, read_file
from gossipchat.server.data_files import all_data_files
from tests.unit.chat.node.builders import outcome


class SlowDisk:
    """A node's files on a disk on which each write takes one second."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = Clock()
        self.files = StateFiles(
            directory, self.clock, partial(deferLater, self.clock, 1)
        )
        self.value = 0
        self.mirror = self.files.mirror(MEMBERS_FILE, lambda: self.value)

    def change(self, value: int, delay: float = 0) -> None:
        self.value = value
        self.mirror.changed(delay=delay)

    def saved(self, file: DataFile = MEMBERS_FILE) -> object:
        return read_file(self.directory, file, int)


@pytest.fixture
def disk(tmp_path: Path) -> SlowDisk:
    return SlowDisk(tmp_path)


def test_writes_complete_in_order_even_if_one_is_canceled(disk: SlowDisk) -> None:
    first = disk.files.write(PUSH_FILE, 1)
    second = outcome(disk.files.write(PUSH_FILE, 2))
    first.cancel()
    assert isinstance(outcome(first)[0], CancelledError)

    disk.clock.advance(1)
    assert (disk.saved(PUSH_FILE), second) == (1, [])
    disk.clock.advance(1)
    assert (disk.saved(PUSH_FILE), second) == (2, [None])


def test_changes_during_a_write_share_the_next_write(disk: SlowDisk) -> None:
    for value in range(1, 5000):
        disk.change(value)
    flushed = outcome(disk.mirror.flush())

    disk.clock.advance(1)
    assert (disk.saved(), flushed) == (1, [])
    disk.clock.advance(1)
    assert (disk.saved(), flushed) == (4999, [None])
    assert disk.clock.getDelayedCalls() == []


def test_flush_without_a_new_change_waits_for_the_write_in_progress(
    disk: SlowDisk,
) -> None:
    disk.change(1)

    flushed = outcome(disk.mirror.flush())

    assert flushed == []
    disk.clock.advance(1)
    assert flushed == [None]


def test_failed_write_is_reported_until_a_retry_succeeds(disk: SlowDisk) -> None:
    obstacle = disk.directory / "members.json.new"
    obstacle.mkdir()
    disk.change(1, delay=60)
    flushed = outcome(disk.mirror.flush())
    disk.clock.advance(1)
    assert isinstance(flushed[0], StorageError)
    (warning,) = disk.files.warnings()
    assert "members.json" in warning.detail

    obstacle.rmdir()
    disk.clock.pump([RETRY_DELAY, 1])

    assert (disk.saved(), disk.files.warnings()) == (1, [])


def test_commit_writes_a_file_that_it_depends_on_and_is_not_undone(
    disk: SlowDisk,
) -> None:
    disk.change(1)
    disk.value = 2
    disk.mirror.changed_before_commit()

    disk.files.write_before_commit()

    assert disk.saved() == 2
    disk.clock.advance(1)
    assert disk.saved() == 2


def test_closing_saves_delayed_changes_and_refuses_later_writes(disk: SlowDisk) -> None:
    disk.change(1, delay=60)

    closed = outcome(disk.files.close())
    (refusal,) = outcome(disk.files.write(PUSH_FILE, 1))

    assert closed == []
    disk.clock.advance(1)
    assert (disk.saved(), closed) == (1, [None])
    assert isinstance(refusal, StorageError)
    assert disk.clock.getDelayedCalls() == []


def test_write_never_creates_the_directory_that_puts_a_node_into_a_team(
    disk: SlowDisk,
) -> None:
    written = outcome(disk.files.write(INVITES_FILE, 1))
    disk.clock.advance(1)

    assert isinstance(written[0], StorageError)
    assert list(disk.directory.iterdir()) == []


def test_damaged_file_gets_its_declared_response(disk: SlowDisk) -> None:
    for file in (WEBHOOKS_FILE, PUSH_FILE, MEMBERS_FILE):
        (disk.directory / file).write_text("[" * 9999)

    with pytest.raises(StorageError, match=r"webhooks\.json is corrupt.*stop working"):
        disk.files.read(WEBHOOKS_FILE, list)
    assert disk.files.read(PUSH_FILE, list) is None
    assert disk.files.read(MEMBERS_FILE, list) is None

    (warning,) = disk.files.warnings()
    assert "push.json is corrupt" in warning.detail


@pytest.mark.parametrize("file", [WEBHOOKS_FILE, PUSH_FILE], ids=os.fspath)
def test_file_with_a_higher_version_is_refused_without_advice_that_loses_it(
    disk: SlowDisk, file: DataFile
) -> None:
    (disk.directory / file).write_text('{"version": 2, "items": []}')

    with pytest.raises(StorageError, match="format 2 from a newer") as error:
        disk.files.read(file, dict)

    assert not re.search("corrupt|aside|backup", str(error.value))


def test_valid_json_that_cannot_be_read_is_not_called_corrupt(disk: SlowDisk) -> None:
    (disk.directory / WEBHOOKS_FILE).write_text('{"version": 1, "kind": "new"}')

    with pytest.raises(StorageError, match="run that release again") as error:
        disk.files.read(WEBHOOKS_FILE, dict[str, int])

    assert not re.search("corrupt|aside", str(error.value))


def test_every_file_whose_damage_is_reported_says_what_is_lost() -> None:
    reported = [
        file for file in all_data_files() if file.if_damaged is not IfDamaged.REBUILD
    ]
    assert [file.name for file in reported if not file.loss] == []
