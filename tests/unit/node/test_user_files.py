"""Tests for read marks, muted conversations and accounts."""

from functools import partial
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from gossipchat.errors import RefusedError, StoreError, UsageError
from gossipchat.node.user_files import (
    MAX_ROOMS,
    SAVE_DELAY,
    Accounts,
    MutedConversations,
    ReadMark,
    ReadMarks,
)
from tests.fakes import FakeNode


def test_highest_read_mark_is_saved_after_a_delay_or_on_flush(
    tmp_path: Path,
) -> None:
    """
    A saved mark beyond the newest message belongs to an old database and is reset.
    """
    clock = Clock()
    marks = ReadMarks(clock, tmp_path, newest=0)

    assert [marks.mark_read("anna", "lobby", n) for n in (1, 49, 2)] == [1, 49, 49]
    assert list(tmp_path.iterdir()) == []
    clock.advance(SAVE_DELAY)
    assert ReadMarks(clock, tmp_path, newest=60).of("anna") == {"#lobby": 49}

    marks.mark_read("anna", "@Bob", 5)
    marks.flush()
    assert ReadMarks(clock, tmp_path, newest=10).of("anna") == {"#lobby": 0, "@bob": 5}
    assert clock.getDelayedCalls() == []


def test_oldest_read_mark_is_evicted_when_the_limit_is_exceeded(tmp_path: Path) -> None:
    """Watchers are still notified of every read mark, including the evicted one."""
    marks = ReadMarks(Clock(), tmp_path, newest=0)
    notified: list[ReadMark] = []
    marks.watch(notified.append)
    rooms = [f"#r{number}" for number in range(MAX_ROOMS + 1)]

    for room in rooms:
        marks.mark_read("anna", room, 1)

    assert list(marks.of("anna")) == rooms[1:]
    assert notified == [ReadMark(account="anna", room=room, n=1) for room in rooms]


def test_invalid_read_mark_and_mute_files_are_treated_as_empty(tmp_path: Path) -> None:
    contents = ["", "null", "[1]", '["a,b"]', '{"a":1}', '{"a":{"#b":""}}', "[" * 9999]
    for content in contents:
        (tmp_path / "read.json").write_text(content)
        (tmp_path / "muted.json").write_text(content)

        assert not ReadMarks(Clock(), tmp_path, newest=0).of("a")
        assert not MutedConversations(tmp_path).names


def test_muting_a_user_persists_and_matches_the_displayed_nick(tmp_path: Path) -> None:
    MutedConversations(tmp_path).add("@Bob")
    muted = MutedConversations(tmp_path)
    message = FakeNode().receive_message("lobby", "bob", "hello")

    assert muted.muted_by(message, display_nick="bob") == "@bob"
    assert muted.muted_by(message, display_nick="bob~b0b0") is None

    muted.remove("@bob")
    assert MutedConversations(tmp_path).names == set()


def test_account_verifies_its_password_without_storing_the_plaintext(
    tmp_path: Path,
) -> None:
    data_dir = tmp_path / "node"
    Accounts(data_dir).add("Anna", "sesame")
    accounts = Accounts(data_dir)

    account = accounts.check("anna", "sesame")
    assert account is not None
    assert account.name == "Anna"
    assert accounts.check("anna", "wrong") is None
    assert "sesame" not in (data_dir / "accounts.json").read_text()

    accounts.remove("anna")
    assert accounts.check("anna", "sesame") is None


def test_failed_mute_or_account_operation_changes_nothing(tmp_path: Path) -> None:
    muted = MutedConversations(tmp_path / "missing")
    accounts = Accounts(tmp_path / "node")
    accounts.add("anna", "sesame")
    corrupt_file = tmp_path / "accounts.json"
    corrupt_file.write_text("{")
    failures = [
        (partial(muted.add, "@bob@node"), UsageError, "use @NICK"),
        (partial(muted.remove, "lobby"), RefusedError, "#lobby is not muted"),
        (partial(muted.add, "lobby"), StoreError, "cannot write"),
        (partial(accounts.add, "ANNA", "other"), RefusedError, "already exists"),
        (partial(accounts.add, "a b", "sesame"), UsageError, "space"),
        (partial(accounts.add, "bert", ""), UsageError, "password must be"),
        (partial(accounts.remove, "bert"), RefusedError, "no account"),
        (partial(Accounts(tmp_path).add, "bert", "x"), StoreError, "accounts.json"),
    ]

    for operation, error_type, message in failures:
        with pytest.raises(error_type, match=message):
            operation()

    assert muted.names == set()
    assert accounts.names == ["anna"]
    assert corrupt_file.read_text() == "{"
