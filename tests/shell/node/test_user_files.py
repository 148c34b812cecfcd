"""What a node keeps for its users."""

from pathlib import Path

import pytest
from twisted.internet.task import Clock

from gossipchat.errors import Refused, StoreError, UsageError
from gossipchat.node import user_files
from gossipchat.node.user_files import Accounts, MutedPlaces, ReadMark, ReadMarks
from tests.fakes import FakeNode


def test_marks_are_kept_in_a_moment_and_at_the_end(tmp_path: Path) -> None:
    """Those of a database that is gone count for nothing."""
    marks = ReadMarks(clock := Clock(), tmp_path, newest=0)
    assert [marks.read("anna", "lobby", n) for n in (1, 49, 2)] == [1, 49, 49]
    assert list(tmp_path.iterdir()) == []
    clock.advance(user_files.SAVE_AFTER)
    assert ReadMarks(clock, tmp_path, newest=60).of("anna") == {"#lobby": 49}
    marks.read("anna", "@Bob", 5)
    marks.flush()
    assert ReadMarks(clock, tmp_path, newest=10).of("anna") == {"#lobby": 0, "@bob": 5}
    assert clock.getDelayedCalls() == []


def test_marks_are_bounded_and_watched(tmp_path: Path) -> None:
    marks, seen = ReadMarks(Clock(), tmp_path, 0), list[ReadMark]()
    marks.watch(seen.append)
    rooms = [f"#r{number}" for number in range(user_files.MAX_ROOMS + 1)]
    for room in rooms:
        marks.read("anna", room, 1)
    assert list(marks.of("anna")) == rooms[1:]
    assert seen == [ReadMark("anna", room, 1) for room in rooms]


def test_a_file_that_makes_no_sense_marks_and_mutes_nothing(tmp_path: Path) -> None:
    for text in "", "null", "[1]", '["a,b"]', '{"a":1}', '{"a":{"#b":""}}', "[" * 9999:
        (tmp_path / "read.json").write_text(text)
        (tmp_path / "muted.json").write_text(text)
        assert not ReadMarks(Clock(), tmp_path, 0).of("a")
        assert not MutedPlaces(tmp_path).names


def test_rooms_and_users_are_muted_until_they_are_unmuted(tmp_path: Path) -> None:
    """Over restarts; by the nick that their lines show."""
    muted = MutedPlaces(tmp_path)
    muted.add("Logs")
    muted.add("@Bob")
    again = MutedPlaces(tmp_path)
    assert again.names == {"#logs", "@bob"}
    node = FakeNode()
    log, bob = node.hear("logs", "cron", "x"), node.hear("lobby", "bob", "x")
    assert again.hides(log, "cron") == "#logs"
    assert again.hides(bob, "bob") == "@bob"
    assert again.hides(bob, "bob~b0b0") is None, "another one of that name"
    again.remove("#logs")
    again.remove("@bob")
    assert MutedPlaces(tmp_path).names == set()


def test_what_can_not_be_muted_changes_nothing(tmp_path: Path) -> None:
    """In a sentence."""
    muted = MutedPlaces(tmp_path / "gone")
    with pytest.raises(UsageError, match="mute @NICK"):
        muted.add("@bob@node")
    with pytest.raises(Refused, match="#lobby is not muted"):
        muted.remove("lobby")
    with pytest.raises(StoreError, match="can't write"):
        muted.add("lobby")
    assert muted.names == set()


def test_an_account_opens_to_its_password_alone(tmp_path: Path) -> None:
    accounts = Accounts(tmp_path / "node")
    assert accounts.check("anna", "sesame") is None
    accounts.add("Anna", "sesame")
    found = Accounts(tmp_path / "node").check("anna", "sesame")
    assert found is not None
    assert found.name == "Anna"
    assert accounts.check("anna", "millet") is None
    assert "sesame" not in (tmp_path / "node" / "accounts.json").read_text()


def test_one_name_is_one_account(tmp_path: Path) -> None:
    accounts = Accounts(tmp_path)
    accounts.add("anna", "sesame")
    with pytest.raises(Refused):
        accounts.add("ANNA", "other")
    accounts.remove("anna")
    assert accounts.names == []
    with pytest.raises(Refused):
        accounts.remove("anna")
    for name, password in (("a b", "sesame"), ("anna", "")):
        with pytest.raises(UsageError):
            accounts.add(name, password)


def test_a_damaged_file_is_named_and_kept(tmp_path: Path) -> None:
    path = tmp_path / "accounts.json"
    path.write_text("{")
    with pytest.raises(StoreError, match=r"accounts\.json"):
        Accounts(tmp_path).add("anna", "sesame")
    assert path.read_text() == "{"
