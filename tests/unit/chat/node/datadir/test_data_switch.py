"""Tests that joining or leaving a team changes the data directory atomically."""

from pathlib import Path

import pytest

from gossipchat.base.errors import StorageError
from gossipchat.base.system.data_files import is_switch_pending
from gossipchat.chat.node.datadir.data_switch import (
    finish_switch,
    pending_moves,
    stage_switch,
)
from gossipchat.server.data_files import all_data_files

OLD = {
    "files/uploader/photo.persistent": "last copy",
    "identity.json": "old key",
    "gossipchat.db": "old messages",
    "gossipchat.db-wal": "newest old messages",
    "team/state.msgpack": "old team",
}
UNAFFECTED = {"web.pem": "certificate", "former/1/identity.json": "oldest key"}
NEW = {"identity.json": "new key", "team/state.msgpack": "new team"}
MOVE_COUNT = len(OLD) + 1 + len(NEW)


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def contents(directory: Path) -> dict[str, str]:
    files = [path for path in directory.rglob("*") if path.is_file()]
    return {str(path.relative_to(directory)): path.read_text() for path in files}


@pytest.mark.promise("team-recovery")
@pytest.mark.parametrize("moves_before_crash", range(MOVE_COUNT + 1))
def test_committed_team_join_or_leave_is_completed_after_a_crash_at_any_step(
    tmp_path: Path, moves_before_crash: int
) -> None:
    write(tmp_path, OLD | UNAFFECTED)
    with stage_switch(tmp_path, replaces_identity=True) as staging:
        write(staging, NEW)
    moves = pending_moves(tmp_path, all_data_files())
    assert len(moves) == MOVE_COUNT
    for source, destination in moves[:moves_before_crash]:
        source.replace(destination)

    finish_switch(tmp_path, all_data_files())

    moved_aside = {f"former/2/{name}": text for name, text in OLD.items()}
    assert contents(tmp_path) == NEW | UNAFFECTED | moved_aside
    assert not is_switch_pending(tmp_path)


def test_team_switch_that_fails_before_the_commit_leaves_the_files_unchanged(
    tmp_path: Path,
) -> None:
    write(tmp_path, OLD)

    with (
        pytest.raises(StorageError, match="No space"),
        stage_switch(tmp_path, replaces_identity=True) as staging,
    ):
        write(staging, NEW)
        raise OSError(28, "No space left on device")
    finish_switch(tmp_path, all_data_files())

    assert contents(tmp_path) == OLD


def test_files_left_by_a_crash_while_staging_a_team_switch_are_never_used(
    tmp_path: Path,
) -> None:
    write(tmp_path, {"identity.json": "old key", "switch.new/identity.json": "partial"})

    finish_switch(tmp_path, all_data_files())
    with stage_switch(tmp_path, replaces_identity=False) as staging:
        write(staging, {"team/state.msgpack": "new team"})
    finish_switch(tmp_path, all_data_files())

    assert contents(tmp_path) == {
        "identity.json": "old key",
        "team/state.msgpack": "new team",
    }
