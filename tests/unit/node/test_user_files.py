"""What a node keeps for its users."""

from functools import partial
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from gossipchat.errors import RefusedError, StoreError, UsageError
from gossipchat.node import user_files
from gossipchat.node.user_files import Accounts, MutedConversations, ReadMark, ReadMarks
from tests.fakes import FakeNode


def test_marks_are_kept_in_a_moment_and_at_the_end(tmp_path: Path) -> None:
    """Those of a database that is gone count for nothing."""
    marks = ReadMarks(clock := Clock(), tmp_path, newest=0)
    assert [marks.mark_read("anna", "lobby", n) for n in (1, 49, 2)] == [1, 49, 49]
    assert list(tmp_path.iterdir()) == []
    clock.advance(user_files.SAVE_DELAY)
    assert ReadMarks(clock, tmp_path, newest=60).of("anna") == {"#lobby": 49}
    marks.mark_read("anna", "@Bob", 5)
    marks.flush()
    assert ReadMarks(clock, tmp_path, newest=10).of("anna") == {"#lobby": 0, "@bob": 5}
    assert clock.getDelayedCalls() == []


def test_marks_are_bounded_and_watched(tmp_path: Path) -> None:
    marks, seen = ReadMarks(Clock(), tmp_path, 0), list[ReadMark]()
    marks.watch(seen.append)
    rooms = [f"#r{number}" for number in range(user_files.MAX_ROOMS + 1)]
    for room in rooms:
        marks.mark_read("anna", room, 1)
    assert list(marks.of("anna")) == rooms[1:]
    assert seen == [ReadMark("anna", room, 1) for room in rooms]


def test_a_file_that_makes_no_sense_marks_and_mutes_nothing(tmp_path: Path) -> None:
    for text in "", "null", "[1]", '["a,b"]', '{"a":1}', '{"a":{"#b":""}}', "[" * 9999:
        (tmp_path / "read.json").write_text(text)
        (tmp_path / "muted.json").write_text(text)
        assert not ReadMarks(Clock(), tmp_path, 0).of("a")
        assert not MutedConversations(tmp_path).names


def test_users_are_muted_over_restarts_as_their_lines_show_them(tmp_path: Path) -> None:
    MutedConversations(tmp_path).add("@Bob")
    muted, line = (
        MutedConversations(tmp_path),
        FakeNode().receive_message("lobby", "bob", "x"),
    )
    assert [muted.muted_by(line, nick) for nick in ("bob", "bob~b0b0")] == [
        "@bob",
        None,
    ]
    muted.remove("@bob")
    assert MutedConversations(tmp_path).names == set()


def test_an_account_opens_to_its_password_alone(tmp_path: Path) -> None:
    Accounts(tmp_path / "node").add("Anna", "sesame")
    found = (accounts := Accounts(tmp_path / "node")).check("anna", "sesame")
    assert found and found.name == "Anna" and not accounts.check("anna", "millet")
    assert "sesame" not in (tmp_path / "node" / "accounts.json").read_text()
    accounts.remove("anna")
    assert accounts.check("anna", "sesame") is None


def test_what_is_refused_changes_nothing(tmp_path: Path) -> None:
    muted, accounts = MutedConversations(tmp_path / "gone"), Accounts(tmp_path / "node")
    accounts.add("anna", "sesame")
    (damaged := tmp_path / "accounts.json").write_text("{")
    for call, kind, why in (
        (partial(muted.add, "@bob@node"), UsageError, "mute @NICK"),
        (partial(muted.remove, "lobby"), RefusedError, "#lobby is not muted"),
        (partial(muted.add, "lobby"), StoreError, "can't write"),
        (partial(accounts.add, "ANNA", "other"), RefusedError, "already"),
        (partial(accounts.add, "a b", "sesame"), UsageError, "no space"),
        (partial(accounts.add, "bert", ""), UsageError, "a password has"),
        (partial(accounts.remove, "bert"), RefusedError, "no account"),
        (partial(Accounts(tmp_path).add, "bert", "x"), StoreError, "accounts.json"),
    ):
        with pytest.raises(kind, match=why):
            call()
    assert (muted.names, accounts.names, damaged.read_text()) == (set(), ["anna"], "{")
