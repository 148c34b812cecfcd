"""
Read and write the team's state, in the ``team`` subdirectory of a data directory.

A node belongs to a team exactly if that subdirectory exists.

The roster and the cluster key share one file, which is replaced atomically. A crash
therefore leaves either the old state or the new one.
"""

from hashlib import sha256
from pathlib import Path
from threading import Lock

import msgspec
from msgspec import Struct, msgpack

from gossipchat.base.errors import StorageError, check_data_format
from gossipchat.base.system.files import path_exists
from gossipchat.chat.data_files import TEAM_STATE_FILE
from gossipchat.chat.team.stored import StoredTeam, TeamRevision
from gossipchat.cluster.member.config.settings import is_in_team
from gossipchat.cluster.member.state_files import (
    lost_team_advice,
    read_file,
    write_file,
)

FORMAT_VERSION = 3


class _Header(Struct):
    version: int


class _State(_Header):
    team: msgspec.Raw
    """A ``StoredTeam``. The checksum also covers any keys that this release lacks."""
    checksum: bytes
    """Detects corruption, because the statements are not verified again at startup."""


class TeamFile:
    """
    The state file of a running node's team, which several threads can write safely.

    Args:
        data: The node's data directory, which must already belong to a team.
    """

    def __init__(self, data: Path) -> None:
        self._data = data
        self._lock = Lock()
        self._saved_number = 0
        self._staged: TeamRevision | None = None

    def save(self, revision: TeamRevision) -> None:
        """
        Durably write a revision, unless it or a later one is on disk. This blocks.

        Raises:
            StorageError: The state cannot be written.
        """
        with self._lock:
            if revision.number > self._saved_number:
                write_file(self._data, TEAM_STATE_FILE, encode_team(revision.stored))
                self._saved_number = revision.number

    def stage(self, revision: TeamRevision) -> None:
        """Set the revision that ``flush`` writes. This does not block."""
        self._staged = revision

    def flush(self) -> None:
        """
        Block until the staged revision, or a later one, is on disk.

        Raises:
            StorageError: The state cannot be written.
        """
        staged = self._staged
        # Checking without the lock avoids waiting for an unrelated write.
        if staged is not None and staged.number > self._saved_number:
            self.save(staged)


def read_team(data: Path) -> StoredTeam | None:
    """
    Return the stored state of the node's team, or None if it is not in a team.

    Raises:
        StorageError: The state cannot be read.
    """
    if not is_in_team(data):
        return None
    path = data / TEAM_STATE_FILE
    content = read_file(data, TEAM_STATE_FILE, bytes) or b""
    try:
        version = msgpack.decode(content, type=_Header).version
        check_data_format(str(path), version, supported=FORMAT_VERSION)
        state = msgpack.decode(content, type=_State)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise corrupt_team_error(data) from None
    if state.checksum != sha256(state.team).digest():
        raise corrupt_team_error(data)
    try:
        return msgpack.decode(state.team, type=StoredTeam)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise newer_team_error(data) from None


def encode_team(stored: StoredTeam) -> bytes:
    """Return the contents of the state file."""
    team = msgspec.Raw(msgpack.encode(stored))
    state = _State(version=FORMAT_VERSION, team=team, checksum=sha256(team).digest())
    return msgpack.encode(state)


def corrupt_team_error(data: Path) -> StorageError:
    """Return the error for a state file that is missing or invalid."""
    path = data / TEAM_STATE_FILE
    problem = "is corrupt" if path_exists(path) else "is missing"
    return StorageError(f"{path} {problem}; {lost_team_advice(data)}")


def newer_team_error(data: Path) -> StorageError:
    """Return the error for a state file that is intact, but cannot be read."""
    return StorageError(
        f"{data / TEAM_STATE_FILE} was written by a newer gossipchat release, and this"
        " release cannot read it. It has been left unchanged: run the release that"
        " wrote it, or a later one"
    )
