"""Opening the store: what it remembers, and what is refused."""

import sqlite3
from contextlib import closing
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.errors import StoreError
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.feed import Feed, Segment
from gossipchat.membership.events import ForgetMember, PersistCounter, PersistMember
from gossipchat.store.database import SCHEMA_VERSION, check_sqlite_version
from gossipchat.store.reader import MAX_ROOMS
from gossipchat.store.startup import ARRIVAL_NUMBER_JUMP
from gossipchat.store.tables import MAX_MEMBERS, MEMBER_RETENTION_MS
from gossipchat.types import Address, NodeName
from tests.unit.store.builders import (
    ANN,
    BOB,
    LOBBY,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    open_store,
    persist_request_with,
)

DAY = 24 * 3600 * 1000


def test_a_new_store_is_empty_and_ours_alone(kept: BlockingStore) -> None:
    assert not (kept.state.feeds or kept.state.members or kept.state.last_n)
    modes = [file.stat().st_mode & 0o777 for file in kept.path.parent.iterdir()]
    assert modes == [0o600] * 3


@pytest.mark.parametrize("seed", range(5))
def test_reopening_derives_the_feeds_as_they_were(
    kept: BlockingStore, seed: int
) -> None:
    """Whole ones and ones with gaps, in the order of their first arrival."""
    chance, feeds = Random(seed), []
    for by, held in (
        (make_author(ANN, 2**64 - 1), 9),
        (make_author(BOB, 0), 12),
        (make_author(ANN, 5), 5),
    ):
        runs = [by.compose([make_entry()] * chance.randint(1, 3)) for _ in range(12)]
        feed = Feed(by.feed)
        for run in chance.sample(runs, held):
            feed.add(Segment.of(run))
            kept.put(run)
        feeds.append((by.feed, [*feed.segments]))
    assert [(f.id, [*f.segments]) for f in kept.restart().feeds.values()] == feeds


def test_reopening_finds_the_newest_of_each_room(kept: BlockingStore) -> None:
    """In the one order, as unsigned numbers; the room spoken in last comes last."""
    ann, bob = make_author(ANN, 2**64 - 1), make_author(BOB)
    kept.write(
        make_entry(hlc=9),
        make_entry(hlc=2**63),
        make_entry(room="#new", hlc=2**64 - 1),
        by=ann,
    )
    kept.write(make_entry(hlc=2**63), make_entry(room="#old", hlc=0), by=bob)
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
    kept: BlockingStore, ahead_ms: int, wall_ms: int, counts: bool
) -> None:
    """
    That is what others dated just below a day ahead. What was shown though it is dated
    further ahead was not so by the clocks of all. Of our own, the clock decides.
    """
    kept.write(make_entry(hlc=7), make_entry(wall_ms=WALL + ahead_ms))
    found = kept.restart(wall_ms=wall_ms, own=kept.ann.feed.author)
    assert max(found.highest_hlc, found.highest_local_hlc) == WALL + ahead_ms << 16
    found = kept.restart(wall_ms=wall_ms, own=make_author(BOB).feed.author)
    assert found.highest_hlc == (WALL + ahead_ms << 16 if counts else 7)


@pytest.mark.parametrize(
    ("boot", "jump"),
    [
        ("value", 0),
        ("'other'", ARRIVAL_NUMBER_JUMP),
        ("'unknown'", ARRIVAL_NUMBER_JUMP),
    ],
)
def test_numbers_jump_after_a_power_cut_only(
    kept: BlockingStore, boot: str, jump: int
) -> None:
    """A backup of a live store is whole, and as if its process had ended there."""
    kept.persist(
        persist_request_with(
            kept.ann.compose([make_entry("1"), make_entry()]), due_ms=WALL
        )
    )
    with closing(sqlite3.connect(copied := kept.path.with_name("copy"))) as copy, copy:
        kept.reader.database.backup(copy)
        copy.execute(f"UPDATE marks SET value = {boot} WHERE what = 'boot'")
    with open_store(copied) as again:
        assert (again.texts(), again.state.last_n) == (["1"], 2 + jump)


def test_numbers_go_on_after_a_run_with_the_last_seq_there_is(
    kept: BlockingStore,
) -> None:
    """SQLite makes a float of a sum that is too large."""
    kept.restart("UPDATE marks SET value = 1500 WHERE what = 'n'")
    kept.write("last", by=kept.ann.for_register(7, MAX_SEQ))
    assert kept.restart().last_n == 1501


def test_of_very_many_rooms_a_part_is_looked_at(kept: BlockingStore) -> None:
    """At the start those that were spoken in last, in the list the first ones."""
    many = [f"#{number:05}" for number in range(MAX_ROOMS + 256)]
    for start in range(0, len(many), 256):
        kept.write(*(make_entry(room=room) for room in many[start : start + 256]))
    assert [name for name, _, _ in kept.reader.rooms()] == many[:MAX_ROOMS]
    assert list(kept.restart().rooms) == many[256:]


def test_who_has_spoken_and_who_was_written_to_is_remembered(
    kept: BlockingStore,
) -> None:
    ann, bob = kept.ann.feed.author, make_author(BOB).feed.author
    kept.persist(persist_request_with(kept.ann.compose([make_entry()]), peer=bob))
    found = kept.restart(own=ann)
    assert (found.users, found.direct_message_peers) == ([(ann, "ann")], [bob])
    assert not kept.restart(own=bob).direct_message_peers


def member(name: str, wall_ms: int = WALL) -> PersistMember:
    return PersistMember(
        NodeName(name), Address("::1", 1), make_author().feed.author, wall_ms
    )


def test_members_and_counters_are_remembered_as_they_were_last(
    kept: BlockingStore,
) -> None:
    """The last alive first, and 30 days back from it; a name may hold any bytes."""
    gone = replace(member("päule 🦆", WALL - MEMBER_RETENTION_MS), key=None, left=True)
    told = member("bob"), member("\udcff\udc80", WALL - 1), gone
    kept.remember(member("bob", 1), member("eve"), member("old", gone.wall_ms - 1))
    kept.remember(*told[::-1], ForgetMember(NodeName("eve")))
    kept.remember(PersistCounter("clock", 5), PersistCounter("clock", 2**64 - 1))
    found = kept.restart(wall_ms=2 * WALL)
    assert (found.members, found.counters) == (told, {"clock": 2**64 - 1})


def test_of_too_many_members_those_longest_dead_go(kept: BlockingStore) -> None:
    kept.remember(*(member(f"m{n}", WALL + n) for n in range(MAX_MEMBERS + 1500)))
    assert kept.value("SELECT count(*) FROM facts") == MAX_MEMBERS
    assert kept.restart().members[-1].name == "m1500"


REFUSED = [
    (60, (SCHEMA_VERSION + 1).to_bytes(4), "newer gossipchat"),  # PRAGMA user_version
    (68, bytes(4), "not a gossipchat database"),  # PRAGMA application_id
    (0, b"no database" * 99, "move it elsewhere"),
    (0, b"SQLite format 3\0" * 99, "move it elsewhere"),
]


@pytest.mark.parametrize(("at", "put", "why"), REFUSED, ids=range(4))
def test_what_is_not_ours_is_refused_untouched(
    kept: BlockingStore, at: int, put: bytes, why: str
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
    check_sqlite_version((3, 37, 0))
    with pytest.raises(StoreError, match=r"SQLite 3\.34\.1, but 3\.37 or newer"):
        check_sqlite_version((3, 34, 1))
