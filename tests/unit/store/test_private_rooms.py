"""
Private rooms: chat, replication's intake and the real tables, with no network.

Runs are carried from node to node by hand, so that a test says what comes when.
"""

import os
import sqlite3
import sys
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import closing
from hashlib import sha256
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events, room_members
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.encryption import NodeCipher, RoomKey
from gossipchat.chat.machine import Chat
from gossipchat.chat.messages import AuthorIntroduction, MessageBody
from gossipchat.chat.private_rooms import (
    MAX_RECORD_BYTES,
    PrivateRooms,
    RoomWelcome,
    SeatNote,
)
from gossipchat.chat.room_actions import MAX_RETAINED_CHANGES, Body
from gossipchat.chat.room_members import Act, HeldSpan, RoomChange, encode_change
from gossipchat.effects import RequestRejected
from gossipchat.errors import RefusedError
from gossipchat.log.batch import Batch, sign_batch
from gossipchat.log.entry import MAX_ENTRY_BYTES, MAX_HLC, MAX_SEQ, Entry
from gossipchat.log.feed import Author
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Load, Loaded, Salvaged
from gossipchat.replication.machine import Replication
from gossipchat.store import startup
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import SCHEMA
from gossipchat.store.reader import Reader
from gossipchat.store.repair import move_aside, verify_batches
from gossipchat.store.search import search, update_index
from gossipchat.store.tables import LogTables, write_fact
from gossipchat.types import EntryId, RoomName
from tests.unit.chat.builders import WALL, at, key_of
from tests.unit.store.builders import make_entry

ROOM = RoomName("&family")
CONFIG = ChatConfig(say_rate=0, signing_interval=0, causal_wait=0, speaker_linger=0)
TICKS = count(1)


class Home:
    """The node of one user."""

    def __init__(self, nick: str) -> None:
        self.nick = nick
        self.signing = Ed25519PrivateKey.from_private_bytes(nick.encode().ljust(32))
        self.key = key_of(self.signing)
        self.database = sqlite3.connect(":memory:", isolation_level=None)
        self.database.executescript(SCHEMA)
        self.reader = Reader(self.database, Path())
        self.tables = LogTables(self.database, 1, self.key)
        self.effects: list[Any] = []
        self.is_full = False
        self.start()

    def __del__(self) -> None:
        self.database.close()

    def start(self) -> None:
        """As after kill -9: only the database is left."""
        self.rereads = True
        found = startup.read_state(self.database, WALL, 0, self.key)
        self.author = Author(self.signing, next(TICKS))
        self.log = Replication(
            self.key, ReplicationConfig(), Random(1), found.feeds, self.author
        )
        told = AuthorIntroduction(self.nick, None, "", self.nick)
        self.chat = Chat(self.author, told, CONFIG, found, os.urandom, log=self.log)
        self.feed(effects.Started())

    def feed(self, *first: Any) -> None:
        """Events for chat, and effects, until nothing more follows."""
        waiting = deque(first)
        while waiting:
            self.effects.append(waiting.popleft())
            waiting += self._follow(self.effects[-1])

    def _follow(self, what: Any) -> Iterable[Any]:
        match what:
            case events.Persist(number) if self.is_full:
                return [events.PersistFailed(number, "the disk is full")]
            case events.Persist():
                return [self.tables.put(what)]
            case events.Reread() if self.rereads:
                return [self.tables.reread(what)]
            case events.RememberRoom() | events.RereadsFinished():
                write_fact(self.database, what)
            case effects.Rename():
                self.tables.rename(what)
            case Load(link, feed, first, last, most):
                runs = tuple(self.reader.batches(feed, first, last, most))
                return self.log.handle(Loaded(link, feed, first, last, runs), 0)
            case effects.Publish() | effects.BatchesPersisted() | Salvaged():
                return self.log.handle(what, 0)
            case effects.Notify(effects.HandlingFailed(_, problem)):
                raise problem
        return self.chat.handle(what, at(next(TICKS) / 1000))

    def asked(self, kind: str, text: str = "", room: str = ROOM) -> events.SayRequest:
        return events.SayRequest(object(), kind, room, self.nick, text)

    def do(self, kind: str, text: str = "", room: str = ROOM) -> None:
        asked = self.asked(kind, text, room)
        self.feed(asked)
        _, answer = (
            e for e in self.effects if getattr(e, "request_id", 0) is asked.request_id
        )
        if isinstance(answer, RequestRejected):
            raise RefusedError(answer.reason)

    def forge(self, *bodies: Body) -> Batch:
        """What a changed program signs next, dated before all else."""
        return self.author.compose([Entry(1, WALL, (), *body) for body in bodies])

    def change(self, act: Act, to: bytes, **more: Any) -> Body:
        room, seat = self.chat.room_actions.require_member(ROOM, self.nick)
        rank = min(seat.ranks, default=b"")
        change = RoomChange(room.id, self.key, act, 1, to, seat.id, rank)
        return "room-change", encode_change(self.author, replace(change, **more))

    def sealed(self, text: str, kind: str = "say") -> list[Body]:
        asked = replace(self.asked(kind), account=self.nick)
        id = EntryId(*self.author.feed, self.author.next_seq)
        plain = msgpack.encode(MessageBody(self.nick, text, kind=kind))
        return self.chat.room_actions.encrypt(asked, plain, id)

    @property
    def seat(self) -> bytes:
        return self.chat.room_actions.require_member(ROOM, self.nick)[1].id

    def trim(self) -> None:
        """Retention has had all runs, and the node has started again."""
        self.tables.retention.trim(StoreConfig(max_age=86_400), 2 * WALL)
        assert self.runs() == []
        self.start()

    def runs(self) -> list[Batch]:
        rows = self.database.execute("SELECT encoded FROM runs ORDER BY n")
        return [Batch.parse(encoded) for (encoded,) in rows]

    def get(self, runs: Iterable[Batch]) -> None:
        for run in runs:
            self.feed(Salvaged((run.encoded,)))

    def texts(self, kind: str = "say", room: str = ROOM) -> list[str]:
        lines = self.reader.history(RoomName(room), None, None, 5000, False, None)
        return [line.text for line in lines if line.kind == kind]

    def shown(self) -> list[str]:
        """What screens were told, in that order."""
        told = [one for one in self.effects if isinstance(one, events.Deliver)]
        return [
            line.text for one in told for line in one.messages if line.kind == "say"
        ]

    def view(self) -> events.PrivateRoom:
        view = self.chat.room_actions.view(ROOM, self.nick)
        assert view is not None
        return view

    def members(self) -> str:
        return " ".join(sorted(one.nick for one in self.view().members))


def sync(*homes: Home) -> None:
    for _ in range(2):
        runs = dict.fromkeys(run for home in homes for run in home.runs())
        for home in homes:
            home.get(runs)


def play(story: str, *homes: Home) -> None:
    """Steps such as ``ann kick bob``; at ``sync`` all of *homes* get what all have."""
    for step in filter(None, story.split("; ")):
        nick, *deed = step.split(" ", 2)
        if step == "sync":
            sync(*homes)
        else:
            next(home for home in homes if home.nick == nick).do(*deed)


def family(story: str = "") -> list[Home]:
    """Ann's room with Bob and Cat, after that *story*; Dan and Eve were outside."""
    homes = [Home(nick) for nick in ("ann", "bob", "cat", "dan", "eve")]
    play(f"sync; ann found; ann invite bob; ann invite cat; sync; {story}", *homes)
    return homes


def test_who_is_invited_sees_by_whom_and_joins_or_not() -> None:
    ann, bob, cat, dan, _ = family()
    assert (bob.view().state, bob.view().invited_by.nick) == ("invited", "ann")
    play("bob join; cat leave; sync", ann, bob, cat, dan)
    assert (bob.view().state, cat.view().state) == ("joined", "left")
    assert ann.members() == "ann bob"
    assert not dan.chat.private_rooms.by_name
    for home in (ann, bob, cat, dan):
        assert not any(verify_batches(home.reader, 10**6))


def test_an_invitation_brings_the_rules_and_the_past_only_if_that_is_said() -> None:
    *_, dan, eve = homes = family("ann say before; ann mode +m; sync")
    play("bob invite dan; bob invite eve history; sync; ann say after; sync", *homes)
    assert (dan.texts(), eve.texts()) == (["after"], ["before", "after"])
    dan.start()
    with pytest.raises(RefusedError, match=r"\+m"):
        dan.do("say", "hello")


@pytest.mark.parametrize(
    ("step", "why"),
    [
        *((f"cat {deed}", "not an operator") for deed in ("kick bob", "mode +o cat")),
        *((f"bob {deed}", "only the founder") for deed in ("kick bob", "mode +o cat")),
        *((f"dan {deed}", "not a member") for deed in ("say hello", "invite dan")),
        ("bob kick ann", "cannot be removed"),
        ("ann mode -o ann", "always"),
        ("ann mode -i", "always secret"),
        ("ann invite bob", "already"),
    ],
)
def test_who_may_not_is_told_why(step: str, why: str) -> None:
    homes = family("ann mode +o bob; sync")
    with pytest.raises(RefusedError, match=why):
        play(step, *homes)


def test_a_changed_program_gains_no_right() -> None:
    ann, bob, cat, dan, _ = family("ann mode +o bob; sync")
    room = ann.view().id
    as_ann = RoomChange(room, ann.key, "invite", 1, dan.key, ann.seat)
    as_founder = RoomChange(room, dan.key, "found", 1, dan.key)
    for forged in (as_ann, replace(as_ann, author=dan.key), as_founder):
        ann.get([dan.forge(("room-change", encode_change(dan.author, forged)))])
    ann.get([bob.forge(bob.change("remove", ann.seat), bob.change("op", cat.seat))])
    ann.get([cat.forge(*cat.sealed("+m", "mode"), cat.change("op", cat.seat))])
    ann.get([cat.forge(cat.change("remove", bob.seat))])
    ranks = {one.nick: one.operator for one in ann.view().members}
    assert ranks == {"ann": True, "bob": True, "cat": False}
    assert not ann.chat.moderation.rules(ROOM).has("m")


def test_a_line_is_sealed_for_who_is_a_member_when_it_gets_its_number() -> None:
    ann, bob, cat, *_ = family()
    ann.feed(ann.asked("say", "one"), ann.asked("kick", "bob"), ann.asked("say", "two"))
    sync(ann, bob, cat)
    assert (bob.texts(), cat.texts()) == (["one"], ["one", "two"])


def test_who_came_and_went_with_the_older_keys_reads_nothing_later() -> None:
    *_, dan, _ = homes = family("bob say one; sync; ann invite dan history")
    play("ann kick dan; sync; bob say two; sync", *homes)
    assert dan.texts() == ["one"]


def test_a_key_that_could_not_be_written_is_not_used() -> None:
    ann, bob, *_ = family()
    bob.is_full = True
    with pytest.raises(RefusedError, match="full"):
        bob.do("say", "one")
    bob.is_full = False
    play("bob say two; sync", ann, bob)
    assert ann.texts() == ["two"]


@pytest.mark.parametrize("is_killed", [False, True])
def test_lines_wait_for_their_key_which_is_asked_for_first(is_killed: bool) -> None:
    ann, bob, *_ = family()
    before, texts = len(bob.runs()), [f"line {number}" for number in range(700)]
    bob.do("join")
    bob.feed(*(bob.asked("say", text) for text in texts))
    key, *lines = bob.runs()[before:]
    ann.get(lines)
    assert ann.texts() == []
    hole = effects.Gap(key.feed, key.first, key.first)
    assert ann.effects.count(effects.BackfillRequest((hole,))) == 1
    ann.rereads = not is_killed
    ann.get([key])
    if is_killed:
        ann.start()
    assert ann.texts() == ann.shown() == texts
    assert not startup.read_state(ann.database, WALL, 0, ann.key).needs_reread


def test_a_key_that_is_not_the_one_of_its_hash_opens_nothing() -> None:
    ann, bob, *_ = family()
    (kind, body), line = bob.sealed("for you alone")
    told = msgpack.decode(body, type=RoomKey)
    told = replace(told, envelope=replace(told.envelope, sum=bytes(32)))
    ann.get([bob.forge((kind, msgpack.encode(told)), line)])
    assert ann.texts() == []


def test_entries_that_make_no_sense_do_no_harm() -> None:
    ann, bob, cat, *_ = family()
    chance = Random(1)
    key, line = bob.sealed("hello")
    ann.get(
        [
            bob.author.for_register(bob.author.feed.epoch, MAX_SEQ).compose(
                [make_entry()]
            )
        ]
    )
    ann.get([bob.forge(key, bob.change("invite", bytes(32)))])
    leave = bob.change("leave", bob.seat)
    for kind, body in (key, line, leave, ("room-welcome", key[1])):
        for place in range(0, len(body), 3):
            changed = bytearray(body)
            changed[place] ^= chance.randint(1, 255)
            ann.get([bob.forge((kind, body[:place]), (kind, bytes(changed)))])
    plain = msgpack.encode({"room": ROOM, "nick": "bob", "text": "in the open"})
    ann.get([bob.forge(("say", plain))])
    ann.start()
    play("ann say still here; sync", ann, cat)
    assert cat.texts() == ["still here"]


def betrayed() -> tuple[list[Home], list[Batch]]:
    """Bob, an operator, is removed; and all that his changed node makes up."""
    _, bob, *_ = homes = family("ann mode +o bob; sync; bob say honest one")
    bob.do("say", "honest two")
    second = bob.runs()[-1]
    play("cat say of cat; sync; ann kick bob; ann say without bob", *homes)
    before = len(bob.runs())
    (line,) = bob.sealed("forged under an old number")
    content = Entry(1, WALL, (), *line).encode()
    fork = sign_batch(bob.signing, second.feed, second.first, second.prev, [content])
    play("bob mode +b cat; bob invite eve history; bob kick cat", bob)
    kept_back = bob.runs()[before:]
    old = bob.forge(*bob.sealed("forged in the old epoch"))
    bob.start()
    new = [bob.runs()[-1], bob.forge(*bob.sealed("forged in a new epoch"))]
    return homes, [*kept_back, old, *new, fork]


HONEST = ["honest one", "honest two", "of cat", "without bob"]


@pytest.mark.parametrize("forged_first", [False, True])
def test_nothing_that_a_removed_member_backdates_counts(forged_first: bool) -> None:
    (ann, bob, cat, _, eve), forged = betrayed()
    if forged_first:
        cat.get(forged)
        assert "forged under an old number" in cat.texts()
        update_index(cat.database, 0)
    ann.get(forged)
    eve.get(forged)
    play("eve say forged by his guest; sync; cat say cat knows", ann, cat, eve)
    sync(ann, cat, eve, bob)
    for home in (ann, cat):
        assert home.texts() == [*HONEST, "cat knows"]
        assert home.members() == "ann cat"
        assert search(home.reader, "forged", None, 9) == []
        assert home.shown().count("honest two") == 1
    assert sum(text.startswith("forged") for text in ann.texts("void")) == 4
    assert [one.nick for one in ann.view().not_invited] == ["eve"]
    assert [one.nick for one in ann.view().not_removed] == ["cat"]
    for home in (bob, eve):
        assert not {"without bob", "cat knows"} & {*home.texts(), *home.texts("void")}


@pytest.mark.parametrize("orders", [1000, pytest.param(10_000, marks=pytest.mark.soak)])
def test_any_order_gives_the_same_members_and_lines(orders: int) -> None:
    """Of the pure code alone; a dictionary is its disk."""
    (ann, _, cat, *_), forged = betrayed()
    runs = [(run, run.tip) for run in [*ann.runs(), *forged] if run.last > 1]

    class Remembering(NodeCipher):
        """Most of the time would go into opening the same envelopes."""

        opened: dict[bytes, Any] = {}  # noqa: RUF012

        def open_envelope(self, room: bytes, author: bytes, envelope: Any) -> Any:
            if envelope.pen not in self.opened:
                self.opened[envelope.pen] = super().open_envelope(
                    room, author, envelope
                )
            return self.opened[envelope.pen]

    cipher, chance = Remembering(ann.author, os.urandom), Random(20)
    for _ in range(orders):
        chance.shuffle(runs)
        rooms = PrivateRooms(cipher, events.StoredChat())
        rows: dict[tuple[bytes, int], events.ChatMessage | None] = {}
        for held, (run, tip) in enumerate(runs, 1):
            rooms.add_records(run)
            rooms.apply_changes()
            for seq, entry in enumerate(run.entries(), run.first):
                if entry.kind == "sealed":
                    rows[tip, seq] = rooms.decrypt_message(run, seq)
            rooms.handle_write_done(run)
            while step := rooms.next_reread(WALL):
                its = [one for one in runs[:held] if one[0].signed == step.feed]
                links = sorted(((r.first, r.prev, t) for r, t in its), reverse=True)
                chains = {it: room_members.chain_of(it, links) for it in step.spans}
                for r, t in its:
                    rows |= {(t, row.id.seq): row for row in step.read(r, t, chains)}
                rooms.handle_reread_done(None)
        assert rooms.by_name[ROOM].members.nodes == {ann.key, cat.key}
        assert sorted(r.text for r in rows.values() if r and r.kind == "say") == HONEST


def test_the_founder_confirms_an_invitation_by_making_an_operator() -> None:
    ann, bob, cat, *_ = homes = family("ann mode +o cat; sync; bob invite dan")
    play("bob invite eve; sync; ann mode +o dan", ann, bob)
    play("cat kick bob; sync", *homes)
    assert ann.members() == cat.members() == "ann cat dan"


def test_who_is_operator_no_more_removes_nobody_more() -> None:
    ann, *_ = homes = family("ann mode +o bob; ann invite dan; sync; bob kick cat")
    play("sync; ann mode -o bob; bob kick dan; ann mode +o bob; sync", *homes)
    assert ann.members() == "ann bob dan"


def test_who_has_left_undoes_nothing_and_does_nothing_more() -> None:
    ann, bob, cat, _, eve = family("bob invite dan; bob say goodbye; sync")
    ann.get([bob.forge(bob.change("leave", bob.seat))])
    cat.get([bob.forge(*bob.sealed("and more"), bob.change("invite", eve.key))])
    sync(ann, cat)
    assert (cat.members(), cat.texts()) == ("ann cat dan", ["goodbye"])


def test_who_leaves_can_reserve_nothing_for_later() -> None:
    ann, bob, _, _, eve = family()
    kept_back = bob.change("invite", eve.key)
    kept = (room_members.change_id(kept_back[1]),)
    spans = (HeldSpan(bob.author.feed.epoch, 1, 999, b""),)
    ann.get([bob.forge(bob.change("leave", bob.seat, kept=kept, spans=spans))])
    ann.get([bob.forge(*bob.sealed("and more"), kept_back)])
    assert (ann.members(), ann.texts()) == ("ann cat", [])


def test_leaving_undoes_nothing_though_it_is_heard_of_first() -> None:
    ann, bob, *_ = family("bob invite dan; bob say goodbye; bob leave")
    ann.get(reversed(bob.runs()))
    assert (ann.members(), ann.texts()) == ("ann cat dan", ["goodbye"])


def test_who_is_removed_does_not_stay_as_another_account_of_their_node() -> None:
    ann, bob, *_ = family("bob invite granny@bob")
    sync(ann, bob)
    assert ann.members() == "ann bob cat granny"
    ann.do("kick", "bob")
    assert ann.members() == "ann cat"


def test_nothing_can_be_added_to_an_invitation_later() -> None:
    ann, bob, *_ = family()
    cipher, room = NodeCipher(ann.author, os.urandom), ann.view().id
    _, sealed = cipher.make_envelope(room, [bob.key], msgpack.encode({"rules": "+m"}))
    welcome = msgpack.encode(RoomKey(room, bob.seat, sealed))
    bob.get([ann.forge(("room-welcome", welcome))])
    assert not bob.chat.moderation.rules(ROOM).has("m")


def test_who_comes_back_is_invited_anew_and_lacks_what_was_between() -> None:
    ann, bob, *_ = family("ann kick bob; bob say too late; ann say between")
    play("ann invite bob; sync; bob say back; sync", ann, bob)
    assert (ann.texts(), bob.texts()) == (["between", "back"], ["back"])


def test_a_name_never_goes_to_another_room() -> None:
    _, bob, _, _, eve = family("bob leave; eve found; eve invite bob")
    sync(bob, eve)
    bob.start()
    with pytest.raises(RefusedError, match=r"did you mean &family~[0-9a-f]{4}\?"):
        bob.do("say", "a secret")


def test_members_outlive_retention_and_newcomers_learn_them() -> None:
    ann, bob, cat, *_ = family("ann kick cat; sync")
    for home in (ann, bob):
        home.trim()
    new = Home("new")
    play("sync; bob invite new; sync; new say hello", ann, bob, new)
    sync(ann, new, cat)
    assert new.members() == ann.members() == "ann bob new"
    assert (ann.texts(), cat.texts()) == (["hello"], [])


def test_a_hundred_members_fit() -> None:
    ann, bob, *_ = family()
    guests = [key_of(Ed25519PrivateKey.generate()).hex() for _ in range(98)]
    for guest in guests[1:]:
        ann.do("invite", f"guest={guest}/guest")
    with pytest.raises(RefusedError, match="100 members"):
        ann.do("invite", f"guest={guests[0]}/guest")
    ann.do("say", "all here")
    bob.get(ann.runs())
    assert bob.texts() == ["all here"]


# --- more attacks by changed programs: of strangers, of members, of the removed


def bans(host: Home, guest: Home, hlc: int) -> list[Body]:
    """An invitation with rules and a topic that *host* has made up."""
    room = host.view().id
    cipher = NodeCipher(host.author, os.urandom)
    note, welcome = (
        cipher.make_envelope(room, [guest.key], msgpack.encode(one))[1]
        for one in (SeatNote(guest.nick, "", ROOM), RoomWelcome("lie", "+b:*!*@*"))
    )
    hashes = (sha256(welcome.box).digest(),)
    invite = host.change("invite", guest.key, hlc=hlc, note=note, welcomes=hashes)
    told = RoomKey(room, room_members.change_id(invite[1]), welcome)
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
        assert home.chat.room_actions.welcome_topic(ROOM)[1] == ""


def test_rules_of_an_invitation_that_is_dated_ahead_can_be_changed() -> None:
    ann, bob, _, dan, _ = family()
    dan.get([bob.forge(*bans(bob, dan, MAX_HLC))])
    sync(ann, dan)
    with pytest.raises(RefusedError, match="banned"):
        dan.do("say", "hello")
    play("ann mode -b *!*@*; sync; dan say hello", ann, dan)


def test_a_member_speaks_on_under_the_invitation_that_they_took() -> None:
    ann, bob, _, dan, _ = family("cat invite dan; sync; dan join")
    ann.do("kick", "bob")
    dan.get([bob.forge(bob.change("invite", dan.key))])
    play("dan say hello; sync", ann, dan)
    assert ann.texts() == ["hello"]


def test_who_leaves_cannot_push_their_guests_out_by_older_dates() -> None:
    ann, bob, *_ = family("bob invite dan; sync")
    real = [one[1:] for one in bob.chat.private_rooms.by_name[ROOM].records.values()]
    for _ in range(2):
        junk = [
            bob.change("remove", os.urandom(32))
            for _ in range(MAX_RETAINED_CHANGES // 2)
        ]
        ann.get([bob.forge(*junk, *real)])
    ann.start()
    ann.get([bob.forge(bob.change("leave", bob.seat))])
    assert ann.members() == "ann cat dan"


def test_a_change_that_is_too_long_to_repeat_stops_no_node() -> None:
    ann, bob, _, dan, _ = family()
    long = Entry(1, WALL, (), *bob.change("invite", dan.key, rank=bytes(1000)))
    padding = bytes(1000 + MAX_ENTRY_BYTES - len(long.encode()))
    ann.get([bob.forge(bob.change("invite", dan.key, rank=padding))])
    ann.trim()
    ann.do("say", "still here")


def test_the_removed_cannot_keep_their_removal_from_newcomers() -> None:
    ann, bob, *_ = family("ann kick bob")
    *_, removal = ann.chat.private_rooms.by_name[ROOM].records.values()
    ann.trim()
    for _ in range(MAX_RECORD_BYTES // 240_000 + 1):  # none is taken from him any more
        junk = [bob.change("op", os.urandom(32), rank=bytes(30_000)) for _ in range(8)]
        ann.get([bob.forge(*junk)])
    ann.get([bob.forge((removal.kind, removal.body))])
    play("sync; ann invite new; sync", ann, new := Home("new"))
    assert new.members() == "ann cat new"


def test_a_stranger_cannot_make_a_node_write_changes() -> None:
    """There is a limit to them, and the node needs them for its own rooms."""
    ann, bob, cat, *_ = family("ann mode +o bob; cat leave")
    bob.get([*ann.runs(), *cat.runs()])
    assert not bob.chat.private_rooms.stored_bytes[bob.key, "room-change"]
    bob.do("join")
    assert bob.chat.private_rooms.stored_bytes[bob.key, "room-change"]


def test_a_stranger_who_takes_the_name_first_gets_no_secret() -> None:
    _, bob, _ = homes = [Home(nick) for nick in ("ann", "bob", "eve")]
    for founder in ("eve", "ann"):
        play(f"sync; {founder} found; {founder} invite bob; sync", *homes)
    with pytest.raises(RefusedError, match=r"eve has invited.*&family~[0-9a-f]{4}"):
        bob.do("say", "a secret")
    play("bob join; bob say I mean it", bob)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_members_outlive_a_database_that_is_set_aside(
    tmp_path: Path, is_damaged: bool
) -> None:
    ann, *_ = family("ann kick cat")
    ann.trim()
    if is_damaged:
        ann.database.execute(
            "INSERT INTO room_records SELECT randomblob(9), author, epoch, seq, kind, ?"
            " FROM room_records LIMIT 1",
            (bytes(64) + ann.change("invite", bytes(32))[1][64:],),
        )
    with closing(sqlite3.connect(tmp_path / "db")) as file:
        ann.database.backup(file)
    move_aside(tmp_path / "db", WALL)
    ann.database.close()
    ann.database = sqlite3.connect(tmp_path / "db", isolation_level=None)
    ann.tables = LogTables(ann.database, 1, ann.key)
    ann.start()
    play("sync; ann invite new; sync", ann, new := Home("new"))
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
    id = room_members.change_id(seat[1])
    ann.chat.room_actions.handle_write_failed()
    key = replace(msgpack.decode(ann.sealed("")[0][1], type=RoomKey), by=id)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b"tip"),) * 5
    removal = ann.change("remove", id, hlc=number, spans=spans)
    return [seat, ("room-key", msgpack.encode(key)), removal]


def leavers(ann: Home, bob: Home, number: int) -> list[Body]:
    own, other = (ann.change("invite", one.key, hlc=number) for one in (ann, bob))
    id = room_members.change_id(own[1])
    return [own, other, ann.change("leave", id, by=id)]


@pytest.mark.parametrize("attack", [ranks, keys_and_spans, leavers])
def test_twice_the_changes_are_no_more_than_twice_the_work(
    attack: Callable[[Home, Home, int], list[Body]],
) -> None:
    """Anybody can invite a node to a room, and fill that with thousands of them."""
    ann, bob, *_ = family("bob join")
    work = []
    for half in (range(70), range(70, 140)):
        bob.get([ann.forge(*(one for n in half for one in attack(ann, bob, n)))])
        work.append(steps(bob.start))
    assert work[1] < 2.1 * work[0]


def test_a_long_removal_is_not_gone_through_for_each_key() -> None:
    ann, bob, *_ = family()
    seat, key, _ = keys_and_spans(ann, bob, 1)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b""),) * 2000
    removal = ann.change("remove", room_members.change_id(seat[1]), spans=spans)
    bob.get([ann.forge(seat, removal, *[key] * 100)])
    assert steps(bob.start) < 100 * len(spans)
