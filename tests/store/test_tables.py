"""
The small facts: members with their pins, counters.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from gossipchat.chat.events import Revealed
from gossipchat.membership.events import ForgetMember, RememberCounter, RememberMember
from gossipchat.store import tables
from gossipchat.store.opening import StoredState
from gossipchat.store.store import Store
from gossipchat.store.tables import MAX_MEMBERS, REMEMBERED_MS
from gossipchat.types import Address, AuthorKey, EntryId, NodeName
from tests.store.builders import (
    DUE,
    LOBBY,
    WALL,
    batch,
    dated_ahead,
    opened,
    pen,
    reveal,
    said,
)

KEY = AuthorKey(b"k" * 32)


def member(name: str, wall_ms: int = WALL, port: int = 1) -> RememberMember:
    return RememberMember(NodeName(name), Address("127.0.0.1", port), KEY, wall_ms)


def reopened(path: Path) -> StoredState:
    store = Store(path)
    try:
        return store.open()
    finally:
        store.close()


@pytest.mark.parametrize(
    "fact",
    [
        member("bob"),
        RememberMember(NodeName("v6"), Address("fe80::1", 65535), None, 0),
        RememberMember(NodeName("gone"), Address("10.0.0.1", 7), KEY, WALL, left=True),
        member("\udcff\udc80 any bytes"),
        member("päule 🦆"),
    ],
    ids=["bob", "v6", "gone", "bytes", "päule"],
)
def test_a_member_is_remembered_as_it_was(tmp_path: Path, fact: RememberMember) -> None:
    """Its name may hold any bytes; untagged ones have no key."""
    with opened(tmp_path / "chat.db") as kept:
        kept.remember(fact)
    assert reopened(tmp_path / "chat.db").members == (fact,)


def test_the_last_word_on_a_member_counts(tmp_path: Path) -> None:
    with opened(tmp_path / "chat.db") as kept:
        kept.remember(member("bob"), member("eve"), member("bob", WALL + 1, port=2))
        kept.remember(ForgetMember(NodeName("eve")), ForgetMember(NodeName("nobody")))
    assert reopened(tmp_path / "chat.db").members == (member("bob", WALL + 1, port=2),)


def test_members_are_told_by_how_lately_they_lived(tmp_path: Path) -> None:
    with opened(tmp_path / "chat.db") as kept:
        kept.remember(member("a", WALL), member("b", WALL + 2), member("c", WALL + 1))
    found = reopened(tmp_path / "chat.db").members
    assert [each.name for each in found] == ["b", "c", "a"]


def test_30_days_count_from_the_member_last_seen(tmp_path: Path) -> None:
    """However long this node itself was off, it knows whom to look for."""
    old, older = WALL - REMEMBERED_MS, WALL - REMEMBERED_MS - 1
    with opened(tmp_path / "chat.db") as kept:
        kept.remember(member("now"), member("old", old), member("older", older))
    found = reopened(tmp_path / "chat.db").members
    assert [each.name for each in found] == ["now", "old"]


def test_members_are_bounded(tmp_path: Path) -> None:
    """10,000; those longest dead go first."""
    path = tmp_path / "chat.db"
    crowd = [member(f"m{each}", WALL + each) for each in range(MAX_MEMBERS + 1500)]
    with opened(path) as kept:
        kept.remember(*crowd)
        held = kept.ask(lambda reader: len([*tables.members(reader.database)]))
        assert held <= MAX_MEMBERS + 1000
    found = reopened(path).members
    assert len(found) == MAX_MEMBERS
    assert found[-1].name == "m1500"


def test_counters_are_remembered(tmp_path: Path) -> None:
    """Lamport clocks have 64 bits, and peers drive them anywhere."""
    with opened(tmp_path / "chat.db") as kept:
        kept.remember(RememberCounter("incarnation", 1), RememberCounter("clock", 5))
        kept.remember(RememberCounter("clock", 2**64 - 1))
    counters = reopened(tmp_path / "chat.db").counters
    assert counters == {"clock": 2**64 - 1, "incarnation": 1}


# --- What is dated too far ahead is kept aside, across a restart, and shown in time.


def test_it_is_shown_once_after_a_restart_under_a_new_number(tmp_path: Path) -> None:
    """Nothing shows it before; then everything does, and `before` finds it."""
    path = tmp_path / "chat.db"
    run = pen().compose([said("now"), said("later"), said("now too")])
    later = EntryId(*run.feed, 2)
    with opened(path) as kept:
        kept.persist(dated_ahead(batch(run), [2]))
        assert kept.texts() == ["now", "now too"]
        assert kept.line(later) is None
        assert kept.ask(lambda r: r.runs(run.feed, 1, 3, 10**6)) == [run]
    with opened(path) as kept:
        assert reveal(kept, DUE - 1) == Revealed((), DUE)
        came = reveal(kept, DUE)
        assert [line.text for line in came.lines] == ["later"]
        assert came.next_due_ms is None
        assert kept.texts() == ["now", "now too", "later"]
        assert reveal(kept, DUE) == Revealed((), None)
        found = kept.line(later)
        assert found is not None
        assert found.n > 3
        page = kept.ask(lambda r: r.history(LOBBY, later, 10, False))
        assert [line.text for line in page] == ["now"]


def test_the_opening_says_when_the_first_is_due(tmp_path: Path) -> None:
    """And counts it neither for rooms nor for the clock."""
    path = tmp_path / "chat.db"
    run = pen().compose([said("later", room="#far")])
    with opened(path) as kept:
        kept.persist(dated_ahead(batch(run), [1]))
        assert kept.ask(lambda reader: reader.rooms()) == []
    with opened(path) as kept:
        assert kept.opening.next_due_ms == DUE
        assert kept.opening.rooms == {}
        assert kept.opening.highest_hlc == 0


def test_no_number_is_given_twice_when_a_run_ends_with_one(tmp_path: Path) -> None:
    """Its number is its run's, shown or not."""
    path = tmp_path / "chat.db"
    with opened(path) as kept:
        first = kept.persist(dated_ahead(batch(pen().compose([said("later")])), [1]))
    with opened(path) as kept:
        assert kept.put(pen(epoch=8).compose([said("now")])) > first
