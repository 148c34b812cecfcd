"""Private rooms against changed programs: of strangers, of members, of the removed."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Callable
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat.encryption import NodeCipher, RoomKey
from gossipchat.chat.private_rooms import MAX_RECORD_BYTES, RoomWelcome, SeatNote
from gossipchat.chat.room_actions import MAX_KEPT, Body
from gossipchat.chat.room_members import HeldSpan, change_id
from gossipchat.errors import Refused
from gossipchat.log.entry import MAX_ENTRY_BYTES, MAX_HLC, Entry
from gossipchat.store.repair import set_aside
from gossipchat.store.tables import LogTables
from tests.pure.chat.builders import WALL
from tests.store.test_private_rooms import ROOM, Home, family, sync


def bans(host: Home, guest: Home, hlc: int) -> list[Body]:
    """An invitation with rules and a topic that *host* has made up."""
    room = host.view().id
    cipher = NodeCipher(host.author, os.urandom)
    note, welcome = (
        cipher.seal(room, [guest.key], msgpack.encode(one))[1]
        for one in (SeatNote(guest.nick, "", ROOM), RoomWelcome("lie", "+b:*!*@*"))
    )
    hashes = (sha256(welcome.box).digest(),)
    invite = host.change("invite", guest.key, hlc=hlc, note=note, welcomes=hashes)
    told = RoomKey(room, change_id(invite[1]), welcome)
    return [invite, ("room-welcome", msgpack.encode(told))]


@pytest.mark.parametrize("is_removed", [False, True])
def test_inviting_a_member_again_sets_no_rules_for_them(is_removed: bool) -> None:
    ann, bob, cat, *_ = family()
    if is_removed:
        ann.do("kick", "bob")
    else:
        cat.do("join")
    cat.get([bob.forge(*bans(bob, cat, 1), *bans(bob, ann, 1))])
    sync(ann, cat)
    for home in (ann, cat):
        assert not home.chat.moderation.rules(ROOM).masks("b")
        assert home.chat.room_actions.told_topic(ROOM)[1] == ""


def test_rules_of_an_invitation_that_is_dated_ahead_can_be_changed() -> None:
    ann, bob, _, dan, _ = family()
    dan.get([bob.forge(*bans(bob, dan, MAX_HLC))])
    sync(ann, dan)
    with pytest.raises(Refused, match="banned"):
        dan.do("say", "hello")
    ann.do("mode", "-b *!*@*")
    sync(ann, dan)
    dan.do("say", "hello")


def test_a_member_speaks_on_under_the_invitation_that_they_took() -> None:
    ann, bob, cat, dan, _ = homes = family()
    cat.do("invite", "dan")
    sync(*homes)
    dan.do("join")
    ann.do("kick", "bob")
    dan.get([bob.forge(bob.change("invite", dan.key))])
    dan.do("say", "hello")
    sync(ann, dan)
    assert ann.texts() == ["hello"]


def test_who_leaves_cannot_push_their_guests_out_by_older_dates() -> None:
    ann, bob, *_ = homes = family()
    bob.do("invite", "dan")
    sync(*homes)
    real = [("room-change", one.body) for one in _room(bob).records.values()]
    for _ in range(2):
        junk = [bob.change("remove", os.urandom(32)) for _ in range(MAX_KEPT // 2)]
        ann.get([bob.forge(*junk, *real)])
    ann.start()
    ann.get([bob.forge(bob.change("leave", bob.seat))])
    assert ann.members() == "ann cat dan"


def _room(home: Home) -> Any:
    return home.chat.private_rooms.named[ROOM]


def test_a_change_that_is_too_long_to_repeat_stops_no_node() -> None:
    ann, bob, _, dan, _ = family()
    long = Entry(1, WALL, (), *bob.change("invite", dan.key, rank=bytes(1000)))
    padding = bytes(1000 + MAX_ENTRY_BYTES - len(long.encode()))
    ann.get([bob.forge(bob.change("invite", dan.key, rank=padding))])
    ann.trim()
    ann.do("say", "still here")


def test_the_removed_cannot_keep_their_removal_from_newcomers() -> None:
    ann, bob, *_ = family()
    ann.do("kick", "bob")
    *_, removal = _room(ann).records.values()
    ann.trim()
    for _ in range(MAX_RECORD_BYTES // 240_000 + 1):  # none is taken from him any more
        junk = [bob.change("op", os.urandom(32), rank=bytes(30_000)) for _ in range(8)]
        ann.get([bob.forge(*junk)])
    ann.get([bob.forge((removal.kind, removal.body))])
    new = Home("new")
    sync(ann, new)
    ann.do("invite", "new")
    sync(ann, new)
    assert new.members() == "ann cat new"


def test_a_stranger_cannot_make_a_node_write_changes() -> None:
    """There is a limit to them, and the node needs them for its own rooms."""
    ann, bob, cat, *_ = family()
    ann.do("mode", "+o bob")
    cat.do("leave")
    bob.get([*ann.runs(), *cat.runs()])
    assert not bob.chat.private_rooms.bytes[bob.key, "room-change"]
    bob.do("join")
    assert bob.chat.private_rooms.bytes[bob.key, "room-change"]


def test_a_stranger_who_takes_the_name_first_gets_no_secret() -> None:
    ann, bob, eve = homes = [Home(nick) for nick in ("ann", "bob", "eve")]
    sync(*homes)
    for founder in (eve, ann):
        founder.do("found")
        founder.do("invite", "bob")
        sync(*homes)
    with pytest.raises(Refused, match=r"eve has invited.*&family~[0-9a-f]{4}"):
        bob.do("say", "a secret")
    bob.do("join")
    bob.do("say", "I mean it")


@pytest.mark.parametrize("is_damaged", [False, True])
def test_members_outlive_a_database_that_is_set_aside(
    tmp_path: Path, is_damaged: bool
) -> None:
    ann, *_ = family()
    ann.do("kick", "cat")
    ann.trim()
    if is_damaged:
        ann.database.execute(
            "INSERT INTO room_records SELECT randomblob(9), author, epoch, seq, kind, ?"
            " FROM room_records LIMIT 1",
            (bytes(64) + ann.change("invite", bytes(32))[1][64:],),
        )
    with closing(sqlite3.connect(tmp_path / "db")) as file:
        ann.database.backup(file)
    set_aside(tmp_path / "db", WALL)
    ann.database.close()
    ann.database = sqlite3.connect(tmp_path / "db", isolation_level=None)
    ann.tables = LogTables(ann.database, 1, ann.key)
    ann.start()
    new = Home("new")
    sync(ann, new)
    ann.do("invite", "new")
    sync(ann, new)
    assert ann.members() == new.members() == "ann bob new"


def steps(work: Callable[[], object]) -> int:
    """Lines of Python that *work* takes: unlike seconds, the same on every machine."""
    count, before = 0, sys.gettrace()

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def ranks(ann: Home, bob: Home, number: int) -> list[Body]:
    return [ann.change(act, ann.seat, hlc=number) for act in ("op", "remove")]


def keys_and_spans(ann: Home, bob: Home, number: int) -> list[Body]:
    seat = ann.change("invite", ann.key)
    id = change_id(seat[1])
    ann.chat.room_actions.not_written()
    key = replace(msgpack.decode(ann.sealed("")[0][1], type=RoomKey), by=id)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b"tip"),) * 5
    removal = ann.change("remove", id, hlc=number, spans=spans)
    return [seat, ("room-key", msgpack.encode(key)), removal]


def leavers(ann: Home, bob: Home, number: int) -> list[Body]:
    own, other = (ann.change("invite", one.key, hlc=number) for one in (ann, bob))
    id = change_id(own[1])
    return [own, other, ann.change("leave", id, by=id)]


@pytest.mark.parametrize("attack", [ranks, keys_and_spans, leavers])
def test_twice_the_changes_are_no_more_than_twice_the_work(
    attack: Callable[[Home, Home, int], list[Body]],
) -> None:
    """Anybody can invite a node to a room, and fill that with thousands of them."""
    ann, bob, *_ = family()
    bob.do("join")
    work = []
    for half in (range(70), range(70, 140)):
        bob.get([ann.forge(*(one for n in half for one in attack(ann, bob, n)))])
        work.append(steps(bob.start))
    assert work[1] < 2.1 * work[0]


def test_a_long_removal_is_not_gone_through_for_each_key() -> None:
    ann, bob, *_ = family()
    seat, key, _ = keys_and_spans(ann, bob, 1)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b""),) * 2000
    removal = ann.change("remove", change_id(seat[1]), spans=spans)
    bob.get([ann.forge(seat, removal, *[key] * 100)])
    assert steps(bob.start) < 100 * len(spans)
