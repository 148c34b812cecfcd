"""Tests for storing a team's state on disk, and for loading it at startup."""

from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.chat.node.datadir.team_files import (
    TeamFile,
    read_team,
)
from gossipchat.chat.node.team_device import TeamDevice
from gossipchat.chat.team.stored import StoredTeam, TeamRevision
from gossipchat.cluster.member.config.settings import MemberSettings
from testbed.team_builder import TeamBuilder, write_team


def test_team_state_is_private_and_readable_despite_files_left_by_a_crash(
    tmp_path: Path,
) -> None:
    team = TeamBuilder()
    assert read_team(tmp_path) is None

    write_team(tmp_path, team.stored("anna"))
    (tmp_path / "team" / "state.msgpack.new").write_bytes(b"half")
    assert read_team(tmp_path) == team.stored("anna")

    team.invite("bert")
    write_team(tmp_path, team.stored("anna"))
    assert read_team(tmp_path) == team.stored("anna")
    assert (tmp_path / "team" / "state.msgpack").stat().st_mode & 0o777 == 0o600


def test_saving_team_state_fails_after_the_node_has_left_the_team(
    tmp_path: Path,
) -> None:
    with pytest.raises(StorageError):
        TeamFile(tmp_path).save(
            TeamRevision(number=1, stored=TeamBuilder().stored("anna"))
        )

    assert read_team(tmp_path) is None


@pytest.mark.parametrize(
    ("content", "error"),
    [(b"", "is corrupt"), (msgpack.encode({"version": 9}), "has format 9")],
)
def test_unreadable_team_state_file_is_refused_and_left_unchanged(
    tmp_path: Path, content: bytes, error: str
) -> None:
    path = tmp_path / "team" / "state.msgpack"
    path.parent.mkdir()
    path.write_bytes(content)

    with pytest.raises(StorageError, match=error):
        read_team(tmp_path)
    assert path.read_bytes() == content


def write_later_state(data: Path, stored: StoredTeam, **keys: object) -> None:
    """Write a team's state with other keys, and with the checksum that covers them."""
    write_team(data, stored)
    path = data / "team" / "state.msgpack"
    state = msgpack.decode(path.read_bytes())
    state["team"] |= keys
    state["checksum"] = sha256(msgpack.encode(state["team"])).digest()
    path.write_bytes(msgpack.encode(state))


def test_key_that_a_later_release_added_is_ignored(tmp_path: Path) -> None:
    stored = TeamBuilder().stored("anna")
    write_later_state(tmp_path, stored, time_zone="UTC")

    assert read_team(tmp_path) == stored


@pytest.mark.parametrize(
    "keys", [{"statements": [bytes(96) + msgpack.encode([3])]}, {"keys": "elsewhere"}]
)
def test_intact_state_that_cannot_be_read_is_from_a_newer_release(
    tmp_path: Path, keys: dict[str, object]
) -> None:
    team = TeamBuilder()
    write_later_state(tmp_path, team.stored("anna"), **keys)

    with pytest.raises(StorageError, match="written by a newer"):
        TeamDevice(MemberSettings(data_dir=tmp_path), team.identities["anna"])


def test_altered_statement_on_disk_is_reported_as_corruption(tmp_path: Path) -> None:
    team = TeamBuilder()
    stored = team.stored("anna")
    write_team(tmp_path, stored)
    path = tmp_path / "team" / "state.msgpack"
    path.write_bytes(path.read_bytes().replace(b"anna", b"anne"))

    with pytest.raises(StorageError, match="is corrupt"):
        TeamDevice(MemberSettings(data_dir=tmp_path), team.identities["anna"])


@pytest.mark.parametrize("option", [{"open": True}, {"keyring": Path("/keys.json")}])
def test_options_for_shared_keys_are_refused_in_a_team(
    tmp_path: Path, option: dict[str, Any]
) -> None:
    team = TeamBuilder()
    team.install("anna", tmp_path)
    (name,) = option

    with pytest.raises(RefusedError, match=f"{name} option cannot be used in a team"):
        TeamDevice(MemberSettings(data_dir=tmp_path, **option), team.identities["anna"])


def test_delayed_write_does_not_overwrite_a_later_revision_of_the_team_file(
    tmp_path: Path,
) -> None:
    team = TeamBuilder()
    write_team(tmp_path, team.stored("anna"))
    earlier = TeamRevision(number=1, stored=team.stored("anna"))
    team.invite("bert")
    later = TeamRevision(number=2, stored=team.stored("anna"))
    file = TeamFile(tmp_path)

    file.stage(later)
    file.flush()
    file.save(earlier)

    assert read_team(tmp_path) == later.stored


def test_staged_team_file_revision_is_retried_until_a_write_succeeds(
    tmp_path: Path,
) -> None:
    team = TeamBuilder()
    write_team(tmp_path, team.stored("anna"))
    team.invite("bert")
    file = TeamFile(tmp_path)
    file.stage(TeamRevision(number=1, stored=team.stored("anna")))
    obstacle = tmp_path / "team" / "state.msgpack.new"

    obstacle.mkdir()
    with pytest.raises(StorageError, match="cannot write"):
        file.flush()

    obstacle.rmdir()
    file.flush()
    assert read_team(tmp_path) == team.stored("anna")

    obstacle.mkdir()
    file.flush()
