"""Test the checkpoints that keep the write-ahead log short."""

from contextlib import closing
from pathlib import Path

from gossipchat.storage.engine import database
from gossipchat.storage.writing.wal import MAX_WAL_BYTES, WriteAheadLog

INSERT = "INSERT INTO rows VALUES (zeroblob(10000))"


def test_wal_is_reused_although_a_commit_overlapped_the_background_checkpoint(
    tmp_path: Path,
) -> None:
    path = tmp_path / "chat.db"
    database.create(path)
    with (
        closing(database.connect(path)) as writer,
        closing(WriteAheadLog(writer, path)) as wal,
    ):
        writer.execute("PRAGMA journal_mode = WAL")
        writer.execute("CREATE TABLE rows (data)")
        writer.execute(INSERT)
        wal.record_growth(MAX_WAL_BYTES)
        wal.checkpoint_if_due()
        wal.stop_checkpointer()
        # A reader's snapshot hides the next commit from the checkpoint, as if that
        # commit had come while the checkpoint was running.
        with closing(database.connect(path)) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM rows").fetchall()
            writer.execute(INSERT)
            wal.run_checkpointer()
        size = database.stat_file(path, "-wal").st_size

        wal.checkpoint_if_due()
        writer.execute(INSERT)

        assert database.stat_file(path, "-wal").st_size == size
