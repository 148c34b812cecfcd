"""
Atomically replace a data directory's files when the node joins or leaves a team.

A running node has its files open, so it replaces them in two phases:

1. The node writes the new files to ``switch.new/``, and renames that directory to
   ``switch/``. The rename is the commit. Until then, nothing has changed.
2. At its next start, before it opens anything, the node moves the old files aside and
   the new ones into place. Each step is a rename, so after a crash the node can simply
   repeat this phase.

Old files are never deleted. They end up in a numbered directory under ``former/``.
Restoring a backup fills an empty directory in the same way.
"""

import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from gossipchat.base.errors import StorageError
from gossipchat.base.system.data_files import (
    SWITCH_DIRECTORY,
    TEAM_DIRECTORY,
    DataFile,
    is_switch_pending,
)
from gossipchat.base.system.files import move_file, path_exists, sync_directory
from gossipchat.chat.data_files import TEAM_STATE_FILE
from gossipchat.cluster.member.state_files import write_file

FORMER_DIRECTORY = "former"

STAGING_DIRECTORY = "switch.new"

_OUTGOING = "outgoing"
"""The subdirectory of ``switch/`` that collects the old files. While it exists, no new
file has been moved into place."""


def commit_switch(
    data_dir: Path, contents: Mapping[DataFile, object], *, replaces_identity: bool
) -> None:
    """Stage the values of some files for the next start. See ``stage_switch``."""
    with stage_switch(data_dir, replaces_identity=replaces_identity) as staging:
        if TEAM_STATE_FILE in contents:
            (staging / TEAM_DIRECTORY).mkdir(mode=0o700)
        for file, value in contents.items():
            write_file(staging, file, value)


@contextmanager
def stage_switch(data_dir: Path, *, replaces_identity: bool) -> Iterator[Path]:
    """
    Yield a staging directory for the files of a node that is changing teams.

    If the ``with`` block succeeds, the node moves the staged files into its data
    directory at the next start. If the block raises, they are discarded.

    Args:
        data_dir: The node's data directory.
        replaces_identity: Whether to move aside each file that ``belongs_to_identity``.

    Raises:
        StorageError: The files cannot be written.
    """
    staging = data_dir / STAGING_DIRECTORY
    try:
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir(mode=0o700)
        if replaces_identity:
            (staging / _OUTGOING).mkdir(mode=0o700)
        yield staging
        sync_directory(staging)
        move_file(staging, data_dir / SWITCH_DIRECTORY)
        sync_directory(data_dir)
    except OSError as exc:
        raise StorageError(f"cannot write to {data_dir}: {exc.strerror}") from None
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def next_former_directory(data_dir: Path) -> Path:
    """Return the directory that will receive the old files at the next team change."""
    candidates = (data_dir / FORMER_DIRECTORY / str(number) for number in count(1))
    return next(path for path in candidates if not path_exists(path))


def finish_switch(data_dir: Path, all_files: Iterable[DataFile]) -> None:
    """
    Complete a team change by moving its staged files into the data directory.

    The caller must hold the directory's lock. If nothing is staged, this does nothing.

    Args:
        data_dir: The node's data directory.
        all_files: The declarations of every layer, including those above the chat.

    Raises:
        StorageError: A file cannot be moved. The next start tries again.
    """
    try:
        for source, destination in pending_moves(data_dir, all_files):
            destination.parent.mkdir(mode=0o700, exist_ok=True)
            move_file(source, destination)
            sync_directory(destination.parent)
            sync_directory(source.parent)
        if is_switch_pending(data_dir):
            (data_dir / SWITCH_DIRECTORY).rmdir()
            sync_directory(data_dir)
    except OSError as exc:
        raise StorageError(
            f"cannot finish joining or leaving a team in {data_dir}: {exc.strerror};"
            " fix that and start the node again"
        ) from None


def pending_moves(
    data_dir: Path, all_files: Iterable[DataFile]
) -> list[tuple[Path, Path]]:
    """
    Return the (source, destination) renames that complete a team change, in order.
    """
    if not is_switch_pending(data_dir):
        return []
    committed = data_dir / SWITCH_DIRECTORY
    outgoing = committed / _OUTGOING
    moves = []
    if path_exists(outgoing):
        replaced = (file for file in all_files if file.belongs_to_identity)
        # A directory such as team/ moves as a whole.
        for pattern in dict.fromkeys(Path(file).parts[0] for file in replaced):
            old_files = sorted(data_dir.glob(pattern))
            moves += [(path, outgoing / path.name) for path in old_files]
        moves.append((outgoing, next_former_directory(data_dir)))
    new_files = sorted(path for path in committed.iterdir() if path != outgoing)
    return moves + [(path, data_dir / path.name) for path in new_files]
