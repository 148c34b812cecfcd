"""Opening the store: what it remembers, and what is refused."""

import sqlite3
from contextlib import closing
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.errors import StoreError
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.feed import Feed, Segment
from gossipchat.membership.events import ForgetMember, RememberCounter, RememberMember
from gossipchat.store.database import FORMAT, check_version
from gossipchat.store.opening import JUMP
from gossipchat.store.reader import MAX_ROOMS
from gossipchat.store.tables import MAX_MEMBERS, REMEMBERED_MS
from gossipchat.types import Address, NodeName
from tests.store.builders import ANN, BOB, LOBBY, WALL, Kept, altered, opened, pen, said

DAY = 24 * 3600 * 1000


def test_a_new_store_is_empty_and_ours_alone(kept: Kept) -> None:
    assert not (kept.opening.feeds or kept.opening.members or kept.opening.last_n)
    modes = [file.stat().st_mode & 0o777 for file in kept.path.parent.iterdir()]
    assert modes == [0o600] * 3


@pytest.mark.parametrize("seed", range(5))
def test_reopening_derives_the_feeds_as_they_were(kept: Kept, seed: int) -> None:
    """Whole ones and ones with gaps, in the order of their first arrival."""
    chance, feeds = Random(seed), []
    for by, held in ((pen(ANN, 2**64 - 1), 9), (pen(BOB, 0), 12), (pen(ANN, 5), 5)):
        runs = [by.compose([said()] * chance.randint(1, 3)) for _ in range(12)]
        feed = Feed(by.feed)
        for run in chance.sample(runs, held):
            feed.add(Segment.of(run))
            kept.put(run)
        feeds.append((by.feed, [*feed.segments]))
    assert [(f.id, [*f.segments]) for f in kept.restart().feeds.values()] == feeds


def test_reopening_finds_the_newest_of_each_room(kept: Kept) -> None:
    """In the one order, as unsigned numbers; the room spoken in last comes last."""
    ann, bob = pen(ANN, 2**64 - 1), pen(BOB)
    kept.say(said(hlc=9), said(hlc=2**63), said(room="#new", hlc=2**64 - 1), by=ann)
    kept.say(said(hlc=2**63), said(room="#old", hlc=0), by=bob)
    rooms = kept.restart().rooms
    assert list(rooms) == ["#old", LOBBY, "#new"]
    assert rooms[LOBBY][0] == (2**63, *max((*ann.feed, 2), (*bob.feed, 1)))
    assert rooms[LOBBY][2:] == [(9, *ann.feed, 1)]


@pytest.mark.parametrize(
    ("ahead_ms", "wall_ms", "counts"),
    [
        (0, WALL, True),
        (DAY - 3_600_000, WALL, True),
        (DAY, WALL, False),
        (DAY, WALL + 3_600_000, True),
        (DAY + 10, WALL, True),
        (DAY, 0, True),
    ],
    ids=["now", "hours", "a day", "a day, but later", "more", "who forgot the time"],
)
def test_what_moved_no_clock_moves_none_after_a_restart(
    kept: Kept, ahead_ms: int, wall_ms: int, counts: bool
) -> None:
    """
    That is what others dated just below a day ahead. What was shown though it is dated
    further ahead was not so by the clocks of all. Of our own, the clock decides.
    """
    kept.say(said(hlc=7), said(wall_ms=WALL + ahead_ms))
    found = kept.restart(wall_ms=wall_ms, own=kept.ann.feed.author)
    assert max(found.highest_hlc, found.highest_own) == WALL + ahead_ms << 16
    found = kept.restart(wall_ms=wall_ms, own=pen(BOB).feed.author)
    assert found.highest_hlc == (WALL + ahead_ms << 16 if counts else 7)


@pytest.mark.parametrize(
    ("boot", "jump"), [("value", 0), ("'other'", JUMP), ("'unknown'", JUMP)]
)
def test_numbers_jump_after_a_power_cut_only(kept: Kept, boot: str, jump: int) -> None:
    """A backup of a live store is whole, and as if its process had ended there."""
    kept.persist(altered(kept.ann.compose([said("1"), said()]), due_ms=WALL))
    with closing(sqlite3.connect(copied := kept.path.with_name("copy"))) as copy, copy:
        kept.reader.database.backup(copy)
        copy.execute(f"UPDATE marks SET value = {boot} WHERE what = 'boot'")
    with opened(copied) as again:
        assert (again.texts(), again.opening.last_n) == (["1"], 2 + jump)


def test_numbers_go_on_after_a_run_with_the_last_seq_there_is(kept: Kept) -> None:
    """SQLite makes a float of a sum that is too large."""
    kept.restart("UPDATE marks SET value = 1500 WHERE what = 'n'")
    kept.say("last", by=kept.ann.of_register(7, MAX_SEQ))
    assert kept.restart().last_n == 1501


def test_of_very_many_rooms_a_part_is_looked_at(kept: Kept) -> None:
    """At the start those that were spoken in last, in the list the first ones."""
    many = [f"#{number:05}" for number in range(MAX_ROOMS + 256)]
    for start in range(0, len(many), 256):
        kept.say(*(said(room=room) for room in many[start : start + 256]))
    assert [name for name, _, _ in kept.reader.rooms()] == many[:MAX_ROOMS]
    assert list(kept.restart().rooms) == many[256:]


def test_who_has_spoken_and_who_was_written_to_is_remembered(kept: Kept) -> None:
    ann, bob = kept.ann.feed.author, pen(BOB).feed.author
    kept.persist(altered(kept.ann.compose([said()]), peer=bob))
    found = kept.restart(own=ann)
    assert (found.users, found.written) == ([(ann, "ann")], [bob])
    assert not kept.restart(own=bob).written


def member(name: str, wall_ms: int = WALL) -> RememberMember:
    return RememberMember(NodeName(name), Address("::1", 1), pen().feed.author, wall_ms)


def test_members_and_counters_are_remembered_as_they_were_last(kept: Kept) -> None:
    """The last alive first, and 30 days back from it; a name may hold any bytes."""
    gone = replace(member("päule 🦆", WALL - REMEMBERED_MS), key=None, left=True)
    told = member("bob"), member("\udcff\udc80", WALL - 1), gone
    kept.remember(member("bob", 1), member("eve"), member("old", gone.wall_ms - 1))
    kept.remember(*told[::-1], ForgetMember(NodeName("eve")))
    kept.remember(RememberCounter("clock", 5), RememberCounter("clock", 2**64 - 1))
    found = kept.restart(wall_ms=2 * WALL)
    assert (found.members, found.counters) == (told, {"clock": 2**64 - 1})


def test_of_too_many_members_those_longest_dead_go(kept: Kept) -> None:
    kept.remember(*(member(f"m{n}", WALL + n) for n in range(MAX_MEMBERS + 1500)))
    assert kept.value("SELECT count(*) FROM facts") == MAX_MEMBERS
    assert kept.restart().members[-1].name == "m1500"


REFUSED = [
    (60, (FORMAT + 1).to_bytes(4), "newer gossipchat"),  # PRAGMA user_version
    (68, bytes(4), "no store of gossipchat"),  # PRAGMA application_id
    (0, b"no database" * 99, "move it away"),
    (0, b"SQLite format 3\0" * 99, "move it away"),
]


@pytest.mark.parametrize(("at", "put", "why"), REFUSED, ids=range(4))
def test_what_is_not_ours_is_refused_untouched(
    kept: Kept, at: int, put: bytes, why: str
) -> None:
    kept.store.close()
    content = bytearray(kept.path.read_bytes())
    content[at : at + len(put)] = put
    kept.path.write_bytes(content)
    with pytest.raises(StoreError, match=f"^{kept.path} .*{why}.*$"):
        kept.restart()
    assert not kept.store.ok and kept.path.read_bytes() == content


def test_an_sqlite_that_is_too_old_is_named() -> None:
    """Where it comes from, and what would do."""
    check_version((3, 37, 0))
    with pytest.raises(StoreError, match=r"SQLite 3\.34\.1, and 3\.37 or newer"):
        check_version((3, 34, 1))
