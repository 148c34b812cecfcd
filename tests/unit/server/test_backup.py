"""Tests for the failures of backups. tests/e2e/team restores a real server."""

import errno
import io
import json
import os
from contextlib import closing
from pathlib import Path
from zipfile import ZipFile

import pytest

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.schema import SCHEMA_VERSION
from gossipchat.cluster.kv.events import Marks, SaveRows
from gossipchat.cluster.member import kv_file
from gossipchat.cluster.member.data_dir import read_identity
from gossipchat.cluster.wire.frames import FOREVER, Row
from gossipchat.server.backup import (
    MANIFEST,
    restore_backup,
    stream_backup,
    write_backup,
)
from tests.unit.chat.storage.builders import WALL, open_storage

ATTACHMENT = "files/ab/cd-4-ef.persistent"

USER_VERSION_BYTES = slice(60, 64)
"""Where the header of an SQLite file has ``PRAGMA user_version``."""


def ignore_progress(stage: str, done: int, total: int) -> None:
    pass


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    """Back up an open database that is written to, and whose attachment is renamed."""
    data = tmp_path / "data"
    attachment = data / ATTACHMENT
    attachment.parent.mkdir(parents=True)
    attachment.write_bytes(b"ciphertext")
    read_identity(data)
    (data / "webhooks.json").write_text('{"version": 1, "webhooks": []}')
    with open_storage(data / "gossipchat.db") as storage:
        storage.write("before")

        def interfere(stage: str, done: int, total: int) -> None:
            storage.write("during")
            if stage == "Writing" and attachment.exists():
                attachment.rename(attachment.with_suffix(".cached"))

        write_backup(data, tmp_path / "backup", interfere)
    return tmp_path / "backup"


def damage_entry(archive: Path, name: str) -> None:
    with ZipFile(archive) as opened:
        entries = opened.infolist()
        following = entries[opened.namelist().index(name) + 1]
    with archive.open("r+b") as file:
        file.seek(following.header_offset - 8)
        file.write(b"damaged!")


def test_restore_brings_back_one_moment_and_overwrites_nothing(archive: Path) -> None:
    data = archive.with_name("restored")

    restore_backup(archive, data, ignore_progress)

    assert (data / ATTACHMENT).read_bytes() == b"ciphertext"
    if os.name == "posix":
        assert not any(
            each.stat().st_mode & 0o77 for each in (archive, *data.rglob("*"))
        )
    with open_storage(data / "gossipchat.db") as storage:
        assert storage.texts() == ["before"]
        assert storage.state.last_n >= WALL
    with pytest.raises(RefusedError, match="never overwrites"):
        restore_backup(archive, data, ignore_progress)
    with pytest.raises(RefusedError, match="already exists"):
        write_backup(data, archive, ignore_progress)


@pytest.mark.parametrize(
    "damage", ["truncated", "identity.json", "gossipchat.db", "escaping"]
)
def test_damaged_archive_restores_nothing(archive: Path, damage: str) -> None:
    if damage == "truncated":
        os.truncate(archive, archive.stat().st_size - 100)
    elif damage != "escaping":
        damage_entry(archive, damage)
    else:
        with ZipFile(archive, "w") as forged:
            forged.writestr("../../x", "")
            forged.writestr(MANIFEST, '{"version":1,"created":"","files":["../../x"]}')

    with pytest.raises(StorageError, match="is damaged"):
        restore_backup(archive, archive.with_name("restored"), ignore_progress)

    assert sorted(os.listdir(archive.parent)) == ["backup", "data"]


@pytest.mark.parametrize("name", [ATTACHMENT, "webhooks.json"])
def test_damaged_file_that_is_not_essential_is_named_and_skipped(
    archive: Path, name: str
) -> None:
    damage_entry(archive, name)
    data = archive.with_name("restored")

    (skipped,) = restore_backup(archive, data, ignore_progress).skipped

    assert skipped.name == name
    assert skipped.loss
    assert not (data / name).exists()
    with open_storage(data / "gossipchat.db") as storage:
        assert storage.texts() == ["before"]


@pytest.mark.parametrize(
    "files",
    [
        {MANIFEST: '{"version": 2, "parts": {}}'},
        {
            MANIFEST: '{"version": 1, "created": "", "files": ["hosted.json"]}',
            "hosted.json": '{"version": 2}',
        },
    ],
    ids=["archive", "file"],
)
def test_backup_from_a_newer_release_is_not_called_damaged(
    tmp_path: Path, files: dict[str, str]
) -> None:
    with ZipFile(tmp_path / "backup", "w") as later:
        for name, content in files.items():
            later.writestr(name, content)

    with pytest.raises(StorageError, match=r"backup has format 2 from a newer"):
        restore_backup(tmp_path / "backup", tmp_path / "restored", ignore_progress)

    assert os.listdir(tmp_path) == ["backup"]


def test_backup_with_a_newer_database_is_refused_by_its_own_name(archive: Path) -> None:
    with ZipFile(archive) as original:
        files = {name: original.read(name) for name in original.namelist()}
    database = bytearray(files["gossipchat.db"])
    database[USER_VERSION_BYTES] = (SCHEMA_VERSION + 1).to_bytes(4)
    with ZipFile(archive, "w") as later:
        for name, content in (files | {"gossipchat.db": bytes(database)}).items():
            later.writestr(name, content)

    with pytest.raises(
        StorageError, match=r"backup: gossipchat\.db has .* from a newer"
    ):
        restore_backup(archive, archive.with_name("restored"), ignore_progress)


def test_newer_release_is_left_to_back_up_its_own_directory(archive: Path) -> None:
    """This release would leave out the files that it does not know."""
    data = archive.with_name("data")
    with closing(connect(data / "gossipchat.db")) as database:
        database.execute(f"PRAGMA user_version = {SCHEMA_VERSION + 1}")

    with pytest.raises(StorageError, match="from a newer"):
        write_backup(data, archive.with_name("second"), ignore_progress)


def save_key(file: kv_file.KeyValueFile) -> Row:
    row = Row("k", b"v", order_key=1, run=2, expires_ms=FOREVER, horizon_ms=FOREVER)
    file.save(SaveRows(purged_until_ms=0, rows=(row,), marks=Marks()))
    return row


def test_backup_has_the_keys_that_are_only_in_the_write_ahead_log(
    archive: Path,
) -> None:
    data = archive.with_name("data")
    second = archive.with_name("second")
    restored = archive.with_name("restored")
    with closing(kv_file.KeyValueFile(data / "kv.db")) as file:
        row = save_key(file)
        write_backup(data, second, ignore_progress)

    restore_backup(second, restored, ignore_progress)

    assert [path.name for path in restored.glob("kv.db*")] == ["kv.db"]
    with closing(kv_file.KeyValueFile(restored / "kv.db")) as file:
        assert file.load().rows == (row,)


def test_newer_key_value_store_is_neither_backed_up_nor_restored(archive: Path) -> None:
    data = archive.with_name("data")
    with closing(kv_file.KeyValueFile(data / "kv.db")) as file:
        save_key(file)
    with closing(connect(data / "kv.db")) as database:
        database.execute(f"PRAGMA user_version = {kv_file.SCHEMA_VERSION + 1}")
    with ZipFile(archive, "w") as later:
        names = ["identity.json", "kv.db"]
        manifest = {"version": 1, "created": "2027-01-01T00:00:00Z", "files": names}
        later.writestr(MANIFEST, json.dumps(manifest))
        for name in names:
            later.write(data / name, name)

    with pytest.raises(StorageError, match=r"kv\.db has format 2 from a newer"):
        write_backup(data, archive.with_name("second"), ignore_progress)
    with pytest.raises(StorageError, match=r"backup: kv\.db has format 2 from a newer"):
        restore_backup(archive, archive.with_name("restored"), ignore_progress)

    assert sorted(os.listdir(archive.parent)) == ["backup", "data"]


@pytest.mark.parametrize("offset", [0, 4096], ids=["header", "table"])
def test_damaged_key_value_store_is_named_and_skipped(
    archive: Path, offset: int
) -> None:
    data = archive.with_name("data")
    with closing(kv_file.KeyValueFile(data / "kv.db")) as file:
        save_key(file)
    with (data / "kv.db").open("r+b") as damaged:
        damaged.seek(offset)
        damaged.write(b"damaged!")

    written = write_backup(data, archive.with_name("second"), ignore_progress)

    assert [file.name for file in written.skipped] == ["kv.db"]
    with ZipFile(written.path) as opened:
        assert "kv.db" not in opened.namelist()


def test_files_that_were_damaged_before_the_backup_are_skipped(archive: Path) -> None:
    """A loop of symbolic links stands in for a disk that reports an I/O error."""
    data = archive.with_name("data")
    (data / "webhooks.json").write_text("{")
    (data / ATTACHMENT).symlink_to(data / ATTACHMENT)
    second = archive.with_name("second")

    written = write_backup(data, second, ignore_progress)
    restored = restore_backup(second, archive.with_name("restored"), ignore_progress)

    assert [file.name for file in written.skipped] == [ATTACHMENT]
    assert [file.name for file in restored.skipped] == ["webhooks.json"]


def test_backup_takes_the_declared_files_and_the_owners_own(archive: Path) -> None:
    data = archive.with_name("data")
    kept = {"conversations/a.choices.json", "acme/a/account.pem", "mine.toml"}
    left_out = {"api.json", "node.log", "push.json.new", "former/1/identity.json"}
    for name in kept | left_out:
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).touch()
    output = io.BytesIO()

    stream_backup(data, output, ignore_progress)

    assert set(ZipFile(output).namelist()) & (kept | left_out) == kept


def test_full_disk_leaves_nothing_behind(archive: Path) -> None:
    def fill_disk(stage: str, done: int, total: int) -> None:
        if stage != "Copying":
            raise OSError(errno.ENOSPC, "No space left")

    with pytest.raises(StorageError, match="No space left"):
        write_backup(archive.with_name("data"), archive.with_name("new"), fill_disk)
    with pytest.raises(StorageError, match="No space left"):
        restore_backup(archive, archive.with_name("new"), fill_disk)

    assert sorted(os.listdir(archive.parent)) == ["backup", "data"]


@pytest.mark.parametrize(
    ("changes", "identity"),
    [
        pytest.param({"files": []}, None, id="no files"),
        pytest.param({"files": ["webhooks.json"]}, None, id="no identity"),
        pytest.param({"files": ["identity.json", "a\0.txt"]}, None, id="NUL in a file"),
        pytest.param({"files": ["identity.json", "\0/a"]}, None, id="NUL in a folder"),
        pytest.param({"created": "never"}, None, id="no date"),
        pytest.param({}, b"{}", id="no keys"),
    ],
)
def test_archive_that_does_not_describe_a_node_restores_nothing(
    tmp_path: Path, changes: dict[str, object], identity: bytes | None
) -> None:
    read_identity(tmp_path)
    manifest = {
        "version": 1,
        "created": "2026-01-01T00:00:00.000Z",
        "files": ["identity.json"],
    }
    with ZipFile(tmp_path / "backup", "w") as forged:
        keys = identity or (tmp_path / "identity.json").read_bytes()
        forged.writestr("identity.json", keys)
        forged.writestr("webhooks.json", '{"version": 1, "webhooks": []}')
        forged.writestr(MANIFEST, json.dumps(manifest | changes))

    with pytest.raises(StorageError):
        restore_backup(tmp_path / "backup", tmp_path / "restored", ignore_progress)

    assert not (tmp_path / "restored").exists()
