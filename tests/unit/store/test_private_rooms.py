"""
Tests for private rooms that use chat, replication and real tables, but no network.

Tests pass batches between nodes explicitly, which gives them control over the order.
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
    MAX_KEY_BYTES,
    MAX_MEMBER_BYTES,
    MAX_ROOM_BYTES,
    PrivateRooms,
    RoomWelcome,
    SeatNote,
    records_in,
    room_of,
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
from gossipchat.store.room_records import load_keys, load_room
from gossipchat.store.search import search, update_index
from gossipchat.store.tables import LogTables, read_rule_changes, write_fact
from gossipchat.types import EntryId, RoomName
from tests.unit.chat.builders import WALL, at, key_of
from tests.unit.store.builders import make_entry

ROOM = RoomName("&family")
CONFIG = ChatConfig(say_rate=0, signing_interval=0, causal_wait=0, speaker_linger=0)
TICKS = count(1)


class Node:
    """One user's node: the chat and replication state machines with a real database."""

    def __init__(self, nick: str) -> None:
        self.nick = nick
        self.signing_key = Ed25519PrivateKey.from_private_bytes(nick.encode().ljust(32))
        self.key = key_of(self.signing_key)
        self.database = sqlite3.connect(":memory:", isolation_level=None)
        self.database.executescript(SCHEMA)
        self.reader = Reader(self.database, Path())
        self.tables = LogTables(self.database, 1, self.key)
        self.effects: list[Any] = []
        self.is_disk_full = False
        self.start()

    def __del__(self) -> None:
        self.database.close()

    def start(self) -> None:
        """Restart as if after a crash, keeping nothing but the database."""
        self.runs_rereads = True
        state = startup.read_state(self.database, WALL, 0, self.key)
        self.author = Author(self.signing_key, next(TICKS))
        self.log = Replication(
            self.key, ReplicationConfig(), Random(1), state.feeds, self.author
        )
        payload = AuthorIntroduction(self.nick, None, "", self.nick)
        self.chat = Chat(self.author, payload, CONFIG, state, os.urandom, log=self.log)
        self.feed(effects.Started())

    def feed(self, *first: Any) -> None:
        """
        Handle events, and then all of the effects and events that follow from them.
        """
        waiting = deque(first)
        while waiting:
            self.effects.append(waiting.popleft())
            waiting += self._carry_out(self.effects[-1])

    def _carry_out(self, item: Any) -> Iterable[Any]:
        match item:
            case events.Persist(number) if self.is_disk_full:
                return [events.PersistFailed(number, "the disk is full")]
            case events.Persist():
                return [self.tables.put(item)]
            case events.Reread() if self.runs_rereads:
                return [self.tables.reread(item)]
            case events.LoadRoom() | events.LoadKeys():
                return [self._load(item)]
            case events.RememberRoom() | events.RereadsFinished():
                write_fact(self.database, item)
            case effects.Rename():
                self.tables.rename(item)
            case Load(link, feed, first, last, max_bytes):
                batches = tuple(self.reader.batches(feed, first, last, max_bytes))
                return self.log.handle(Loaded(link, feed, first, last, batches), 0)
            case effects.Publish() | effects.BatchesPersisted() | Salvaged():
                return self.log.handle(item, 0)
            case effects.Notify(effects.HandlingFailed(_, exc)):
                raise exc
        return self.chat.handle(item, at(next(TICKS) / 1000))

    def _load(self, request: events.LoadRoom | events.LoadKeys) -> events.Event:
        if isinstance(request, events.LoadRoom):
            return load_room(self.database, request)
        return load_keys(self.database, request)

    def request(self, kind: str, text: str = "", room: str = ROOM) -> events.SayRequest:
        return events.SayRequest(object(), kind, room, self.nick, text)

    def perform(self, kind: str, text: str = "", room: str = ROOM) -> None:
        request = self.request(kind, text, room)
        self.feed(request)
        _, response = (
            effect
            for effect in self.effects
            if getattr(effect, "request_id", 0) is request.request_id
        )
        if isinstance(response, RequestRejected):
            raise RefusedError(response.reason)

    def forge(self, *bodies: Body) -> Batch:
        """Sign a batch as a modified client would, dated before all other entries."""
        return self.author.compose([Entry(1, WALL, (), *body) for body in bodies])

    def change(self, act: Act, to: bytes, **overrides: Any) -> Body:
        room, seat = self.chat.room_actions.require_member(ROOM, self.nick)
        rank = min(seat.ranks, default=b"")
        change = RoomChange(room.id, self.key, act, 1, to, seat.id, rank)
        return "room-change", encode_change(self.author, replace(change, **overrides))

    def encrypted(self, text: str, kind: str = "say") -> list[Body]:
        request = replace(self.request(kind), account=self.nick)
        id = EntryId(*self.author.feed, self.author.next_seq)
        plain = msgpack.encode(MessageBody(self.nick, text, kind=kind))
        return self.chat.room_actions.encrypt(request, plain, id)

    @property
    def seat(self) -> bytes:
        return self.chat.room_actions.require_member(ROOM, self.nick)[1].id

    def trim(self) -> None:
        """Let retention delete every batch, then restart the node."""
        self.tables.retention.expire(StoreConfig(max_age=86_400), 2 * WALL)
        assert self.batches() == []
        self.start()

    def batches(self) -> list[Batch]:
        rows = self.database.execute("SELECT encoded FROM runs ORDER BY n")
        return [Batch.parse(encoded) for (encoded,) in rows]

    def receive(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            self.feed(Salvaged((batch.encoded,)))

    def texts(self, kind: str = "say", room: str = ROOM) -> list[str]:
        messages = self.reader.history(RoomName(room), None, None, 5000, False, None)
        return [message.text for message in messages if message.kind == kind]

    def delivered_texts(self) -> list[str]:
        """Return the texts that were delivered to clients, in order."""
        payload = [item for item in self.effects if isinstance(item, events.Deliver)]
        return [
            message.text
            for item in payload
            for message in item.messages
            if message.kind == "say"
        ]

    def view(self) -> events.PrivateRoom:
        view = self.chat.room_actions.view(ROOM, self.nick)
        assert view is not None
        return view

    def members(self) -> str:
        return " ".join(sorted(item.nick for item in self.view().members))


def sync(*nodes: Node) -> None:
    for _ in range(2):
        batches = dict.fromkeys(batch for node in nodes for batch in node.batches())
        for node in nodes:
            node.receive(batches)


def play(script: str, *nodes: Node) -> None:
    """Run steps such as ``ann kick bob``. The step ``sync`` exchanges all batches."""
    for step in filter(None, script.split("; ")):
        nick, *action = step.split(" ", 2)
        if step == "sync":
            sync(*nodes)
        else:
            next(node for node in nodes if node.nick == nick).perform(*action)


def family(script: str = "") -> list[Node]:
    """
    Create five nodes and Ann's private room, then run the given ``play`` steps.

    Bob and Cat are invited to the room. Dan and Eve are not.
    """
    nodes = [Node(nick) for nick in ("ann", "bob", "cat", "dan", "eve")]
    play(f"sync; ann found; ann invite bob; ann invite cat; sync; {script}", *nodes)
    return nodes


def test_invited_user_sees_the_inviter_and_can_join_or_decline() -> None:
    ann, bob, cat, dan, _ = family()
    assert (bob.view().state, bob.view().invited_by.nick) == ("invited", "ann")
    play("bob join; cat leave; sync", ann, bob, cat, dan)
    assert (bob.view().state, cat.view().state) == ("joined", "left")
    assert ann.members() == "ann bob"
    assert not dan.chat.private_rooms.by_name
    for node in (ann, bob, cat, dan):
        assert not any(verify_batches(node.reader, 10**6))


def test_invitation_shares_history_only_on_request() -> None:
    """The room's rules are shared with every invited user, with or without history."""
    *_, dan, eve = nodes = family("ann say before; ann mode +m; sync")
    play("bob invite dan; bob invite eve history; sync; ann say after; sync", *nodes)
    assert (dan.texts(), eve.texts()) == (["after"], ["before", "after"])
    dan.start()
    with pytest.raises(RefusedError, match=r"\+m"):
        dan.perform("say", "hello")


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        *(
            (f"cat {action}", "not an operator")
            for action in ("kick bob", "mode +o cat")
        ),
        *(
            (f"bob {action}", "only the founder")
            for action in ("kick bob", "mode +o cat")
        ),
        *((f"dan {action}", "not a member") for action in ("say hello", "invite dan")),
        ("bob kick ann", "cannot be removed"),
        ("ann mode -o ann", "always"),
        ("ann mode -i", "always secret"),
        ("ann invite bob", "already"),
    ],
)
def test_unauthorized_action_is_rejected_with_a_reason(step: str, reason: str) -> None:
    nodes = family("ann mode +o bob; sync")
    with pytest.raises(RefusedError, match=reason):
        play(step, *nodes)


def test_modified_client_cannot_gain_privileges() -> None:
    ann, bob, cat, dan, _ = family("ann mode +o bob; sync")
    room = ann.view().id
    as_ann = RoomChange(room, ann.key, "invite", 1, dan.key, ann.seat)
    as_founder = RoomChange(room, dan.key, "found", 1, dan.key)
    for forged in (as_ann, replace(as_ann, author=dan.key), as_founder):
        ann.receive([dan.forge(("room-change", encode_change(dan.author, forged)))])
    ann.receive([bob.forge(bob.change("remove", ann.seat), bob.change("op", cat.seat))])
    ann.receive([cat.forge(*cat.encrypted("+m", "mode"), cat.change("op", cat.seat))])
    ann.receive([cat.forge(cat.change("remove", bob.seat))])
    ranks = {item.nick: item.operator for item in ann.view().members}
    assert ranks == {"ann": True, "bob": True, "cat": False}
    assert not ann.chat.moderation.rules(ROOM).has("m")


def test_message_is_encrypted_for_the_members_at_the_time_of_sending() -> None:
    ann, bob, cat, *_ = family()
    ann.feed(
        ann.request("say", "one"), ann.request("kick", "bob"), ann.request("say", "two")
    )
    sync(ann, bob, cat)
    assert (bob.texts(), cat.texts()) == (["one"], ["one", "two"])


def test_removed_member_with_history_keys_cannot_read_later_messages() -> None:
    *_, dan, _ = nodes = family("bob say one; sync; ann invite dan history")
    play("ann kick dan; sync; bob say two; sync", *nodes)
    assert dan.texts() == ["one"]


def test_room_key_that_was_not_persisted_is_not_used() -> None:
    ann, bob, *_ = family()
    bob.is_disk_full = True
    with pytest.raises(RefusedError, match="full"):
        bob.perform("say", "one")
    bob.is_disk_full = False
    play("bob say two; sync", ann, bob)
    assert ann.texts() == ["two"]


@pytest.mark.parametrize("is_killed", [False, True])
def test_messages_are_held_until_their_missing_key_arrives(
    is_killed: bool,
) -> None:
    """The key is requested only once, however many messages are waiting for it."""
    ann, bob, *_ = family()
    before, texts = len(bob.batches()), [f"line {number}" for number in range(700)]
    bob.perform("join")
    bob.feed(*(bob.request("say", text) for text in texts))
    key, *messages = bob.batches()[before:]
    ann.receive(messages)
    assert ann.texts() == []
    gap = effects.Gap(key.feed, key.first, key.first)
    assert ann.effects.count(effects.BackfillRequest((gap,))) == 1
    ann.runs_rereads = not is_killed
    ann.receive([key])
    if is_killed:
        ann.start()
    assert ann.texts() == ann.delivered_texts() == texts
    assert not startup.read_state(ann.database, WALL, 0, ann.key).needs_reread


def test_key_that_does_not_match_its_checksum_decrypts_nothing() -> None:
    ann, bob, *_ = family()
    (kind, body), message = bob.encrypted("for you alone")
    payload = msgpack.decode(body, type=RoomKey)
    payload = replace(payload, envelope=replace(payload.envelope, sum=bytes(32)))
    ann.receive([bob.forge((kind, msgpack.encode(payload)), message)])
    assert ann.texts() == []


def test_malformed_entries_do_not_break_the_room() -> None:
    ann, bob, cat, *_ = family()
    rng = Random(1)
    key, message = bob.encrypted("hello")
    ann.receive(
        [
            bob.author.for_register(bob.author.feed.epoch, MAX_SEQ).compose(
                [make_entry()]
            )
        ]
    )
    ann.receive([bob.forge(key, bob.change("invite", bytes(32)))])
    leave = bob.change("leave", bob.seat)
    for kind, body in (key, message, leave, ("room-welcome", key[1])):
        for position in range(0, len(body), 3):
            changed = bytearray(body)
            changed[position] ^= rng.randint(1, 255)
            ann.receive([bob.forge((kind, body[:position]), (kind, bytes(changed)))])
    plain = msgpack.encode({"room": ROOM, "nick": "bob", "text": "in the open"})
    ann.receive([bob.forge(("say", plain))])
    ann.start()
    play("ann say still here; sync", ann, cat)
    assert cat.texts() == ["still here"]


def removed_operator_attack() -> tuple[list[Node], list[Batch]]:
    """Remove Bob, an operator, and return the nodes and the batches that he forges."""
    _, bob, *_ = nodes = family("ann mode +o bob; sync; bob say honest one")
    bob.perform("say", "honest two")
    second = bob.batches()[-1]
    play("cat say of cat; sync; ann kick bob; ann say without bob", *nodes)
    before = len(bob.batches())
    (message,) = bob.encrypted("forged under an old number")
    content = Entry(1, WALL, (), *message).encode()
    fork = sign_batch(
        bob.signing_key, second.feed, second.first, second.prev, [content]
    )
    play("bob mode +b cat; bob invite eve history; bob kick cat", bob)
    withheld = bob.batches()[before:]
    old = bob.forge(*bob.encrypted("forged in the old epoch"))
    bob.start()
    new = [bob.batches()[-1], bob.forge(*bob.encrypted("forged in a new epoch"))]
    return nodes, [*withheld, old, *new, fork]


HONEST = ["honest one", "honest two", "of cat", "without bob"]


@pytest.mark.parametrize("forged_first", [False, True])
def test_backdated_entries_from_a_removed_member_are_rejected(
    forged_first: bool,
) -> None:
    (ann, bob, cat, _, eve), forged = removed_operator_attack()
    if forged_first:
        cat.receive(forged)
        assert "forged under an old number" in cat.texts()
        update_index(cat.database)
    ann.receive(forged)
    eve.receive(forged)
    play("eve say forged by his guest; sync; cat say cat knows", ann, cat, eve)
    sync(ann, cat, eve, bob)
    for node in (ann, cat):
        assert node.texts() == [*HONEST, "cat knows"]
        assert node.members() == "ann cat"
        assert search(node.reader, "forged", None, 9) == []
        assert node.delivered_texts().count("honest two") == 1
    assert sum(text.startswith("forged") for text in ann.texts("void")) == 4
    assert [item.nick for item in ann.view().not_invited] == ["eve"]
    assert [item.nick for item in ann.view().not_removed] == ["cat"]
    for node in (bob, eve):
        assert not {"without bob", "cat knows"} & {*node.texts(), *node.texts("void")}


@pytest.mark.parametrize("orders", [1000, pytest.param(10_000, marks=pytest.mark.soak)])
def test_members_and_messages_are_independent_of_arrival_order(orders: int) -> None:
    """This runs ``PrivateRooms`` alone, with a dictionary in place of the database."""
    (ann, _, cat, *_), forged = removed_operator_attack()
    batches = [
        (batch, batch.tip) for batch in [*ann.batches(), *forged] if batch.last > 1
    ]

    class CachingCipher(NodeCipher):
        """A cipher that caches decrypted key envelopes to keep the test fast."""

        opened: dict[bytes, Any] = {}  # noqa: RUF012

        def open_envelope(self, room: bytes, author: bytes, envelope: Any) -> Any:
            if envelope.pen not in self.opened:
                self.opened[envelope.pen] = super().open_envelope(
                    room, author, envelope
                )
            return self.opened[envelope.pen]

    cipher, rng = CachingCipher(ann.author, os.urandom), Random(20)
    for _ in range(orders):
        rng.shuffle(batches)
        rooms = PrivateRooms(cipher, events.StoredChat())
        rows: dict[tuple[bytes, int], events.ChatMessage | None] = {}
        on_disk: list[events.RoomRecord] = []
        for held_count, (batch, tip) in enumerate(batches, 1):
            on_disk += rooms.add_records(records_in(batch))
            while load := rooms.next_load():
                page = [record for record in on_disk if room_of(record) == load.room]
                rooms.handle_room_loaded(events.RoomLoaded(tuple(page)))
            rooms.apply_changes()
            for seq, entry in enumerate(batch.entries(), batch.first):
                if entry.kind == "sealed":
                    rows[tip, seq] = rooms.decrypt_message(batch, seq)
            rooms.handle_write_done(batch)
            while step := rooms.next_reread(WALL):
                feed_batches = [
                    item for item in batches[:held_count] if item[0].signed == step.feed
                ]
                links = sorted(
                    (
                        (candidate.first, candidate.prev, candidate_tip)
                        for candidate, candidate_tip in feed_batches
                    ),
                    reverse=True,
                )
                chains = {
                    held_span: room_members.chain_of(held_span, links)
                    for held_span in step.spans
                }
                for candidate, candidate_tip in feed_batches:
                    rows |= {
                        (candidate_tip, row.id.seq): row
                        for row in step.read(candidate, candidate_tip, chains)
                    }
                rooms.handle_reread_done(None)
        assert rooms.by_name[ROOM].members.nodes == {ann.key, cat.key}
        assert (
            sorted(
                candidate.text
                for candidate in rows.values()
                if candidate and candidate.kind == "say"
            )
            == HONEST
        )


def test_removal_keeps_the_same_messages_however_they_were_batched() -> None:
    """Ann removes Bob after his first message. Cat has both in one batch."""
    ann, bob, cat, *_ = family("bob say hello; sync")
    kept = bob.forge(*bob.encrypted("kept"))
    late = bob.forge(*bob.encrypted("late"))
    contents = kept.contents + late.contents
    both = sign_batch(bob.signing_key, kept.feed, kept.first, kept.prev, contents)
    ann.receive([kept])
    cat.receive([both])

    ann.perform("kick", "bob")
    sync(ann, cat)

    assert ann.texts() == cat.texts() == ["kept", "hello"]


def test_guest_promoted_by_the_founder_survives_removal_of_the_inviter() -> None:
    ann, bob, cat, *_ = nodes = family("ann mode +o cat; sync; bob invite dan")
    play("bob invite eve; sync; ann mode +o dan", ann, bob)
    play("cat kick bob; sync", *nodes)
    assert ann.members() == cat.members() == "ann cat dan"


def test_demoted_operator_cannot_remove_more_members() -> None:
    ann, *_ = nodes = family("ann mode +o bob; ann invite dan; sync; bob kick cat")
    play("sync; ann mode -o bob; bob kick dan; ann mode +o bob; sync", *nodes)
    assert ann.members() == "ann bob dan"


def test_leaving_keeps_earlier_actions_and_invalidates_later_ones() -> None:
    ann, bob, cat, _, eve = family("bob invite dan; bob say goodbye; sync")
    ann.receive([bob.forge(bob.change("leave", bob.seat))])
    cat.receive([bob.forge(*bob.encrypted("and more"), bob.change("invite", eve.key))])
    sync(ann, cat)
    assert (cat.members(), cat.texts()) == ("ann cat dan", ["goodbye"])


def test_member_cannot_use_withheld_entries_after_leaving() -> None:
    ann, bob, _, _, eve = family()
    withheld = bob.change("invite", eve.key)
    kept = (room_members.change_id(withheld[1]),)
    spans = (HeldSpan(bob.author.feed.epoch, 1, 999, b""),)
    ann.receive([bob.forge(bob.change("leave", bob.seat, kept=kept, spans=spans))])
    ann.receive([bob.forge(*bob.encrypted("and more"), withheld)])
    assert (ann.members(), ann.texts()) == ("ann cat", [])


def test_leave_received_out_of_order_does_not_invalidate_earlier_actions() -> None:
    ann, bob, *_ = family("bob invite dan; bob say goodbye; bob leave")
    ann.receive(reversed(bob.batches()))
    assert (ann.members(), ann.texts()) == ("ann cat dan", ["goodbye"])


def test_removing_a_member_also_removes_other_accounts_on_their_node() -> None:
    ann, bob, *_ = family("bob invite granny@bob")
    sync(ann, bob)
    assert ann.members() == "ann bob cat granny"
    ann.perform("kick", "bob")
    assert ann.members() == "ann cat"


def test_welcome_cannot_be_added_to_an_existing_invitation() -> None:
    ann, bob, *_ = family()
    cipher, room = NodeCipher(ann.author, os.urandom), ann.view().id
    _, encrypted = cipher.make_envelope(
        room, [bob.key], msgpack.encode({"rules": "+m"})
    )
    welcome = msgpack.encode(RoomKey(room, bob.seat, encrypted))
    bob.receive([ann.forge(("room-welcome", welcome))])
    assert not bob.chat.moderation.rules(ROOM).has("m")


def test_reinvited_member_cannot_read_messages_sent_while_removed() -> None:
    ann, bob, *_ = family("ann kick bob; bob say too late; ann say between")
    play("ann invite bob; sync; bob say back; sync", ann, bob)
    assert (ann.texts(), bob.texts()) == (["between", "back"], ["back"])


def test_room_name_is_never_reassigned_to_another_room() -> None:
    _, bob, _, _, eve = family("bob leave; eve found; eve invite bob")
    sync(bob, eve)
    bob.start()
    with pytest.raises(RefusedError, match=r"did you mean &family~[0-9a-f]{4}\?"):
        bob.perform("say", "a secret")


def test_member_list_survives_retention_and_reaches_new_members() -> None:
    ann, bob, cat, *_ = family("ann kick cat; sync")
    for node in (ann, bob):
        node.trim()
    new = Node("new")
    play("sync; bob invite new; sync; new say hello", ann, bob, new)
    sync(ann, new, cat)
    assert new.members() == ann.members() == "ann bob new"
    assert (ann.texts(), cat.texts()) == (["hello"], [])


def test_room_accepts_at_most_100_members() -> None:
    ann, bob, *_ = family()
    guests = [key_of(Ed25519PrivateKey.generate()).hex() for _ in range(98)]
    for guest in guests[1:]:
        ann.perform("invite", f"guest={guest}/guest")
    with pytest.raises(RefusedError, match="100 members"):
        ann.perform("invite", f"guest={guests[0]}/guest")
    ann.perform("say", "all here")
    bob.receive(ann.batches())
    assert bob.texts() == ["all here"]


# --- Attacks by strangers, members and removed members with modified clients


def invitation_with_ban(host: Node, guest: Node, hlc: int) -> list[Body]:
    """Build an invitation that carries a made-up topic and bans everyone."""
    room = host.view().id
    cipher = NodeCipher(host.author, os.urandom)
    note, welcome = (
        cipher.make_envelope(room, [guest.key], msgpack.encode(item))[1]
        for item in (SeatNote(guest.nick, "", ROOM), RoomWelcome("lie", "+b:*!*@*"))
    )
    hashes = (sha256(welcome.box).digest(),)
    invite = host.change("invite", guest.key, hlc=hlc, note=note, welcomes=hashes)
    payload = RoomKey(room, room_members.change_id(invite[1]), welcome)
    return [invite, ("room-welcome", msgpack.encode(payload))]


@pytest.mark.parametrize("is_removed", [False, True])
def test_second_invitation_cannot_impose_rules_on_a_member(is_removed: bool) -> None:
    ann, bob, cat, *_ = family()
    if is_removed:
        ann.perform("kick", "bob")
    else:
        cat.perform("join")
    cat.receive(
        [
            bob.forge(
                *invitation_with_ban(bob, cat, 1), *invitation_with_ban(bob, ann, 1)
            )
        ]
    )
    sync(ann, cat)
    for node in (ann, cat):
        assert not node.chat.moderation.rules(ROOM).masks("b")
        assert node.chat.room_actions.welcome_topic(ROOM)[1] == ""


def test_rules_from_a_future_dated_invitation_can_be_changed() -> None:
    ann, bob, _, dan, _ = family()
    dan.receive([bob.forge(*invitation_with_ban(bob, dan, MAX_HLC))])
    sync(ann, dan)
    with pytest.raises(RefusedError, match="banned"):
        dan.perform("say", "hello")
    play("ann mode -b *!*@*; sync; dan say hello", ann, dan)


def test_invalid_second_invitation_does_not_silence_a_member() -> None:
    ann, bob, _, dan, _ = family("cat invite dan; sync; dan join")
    ann.perform("kick", "bob")
    dan.receive([bob.forge(bob.change("invite", dan.key))])
    play("dan say hello; sync", ann, dan)
    assert ann.texts() == ["hello"]


def test_leaving_member_cannot_evict_their_guests_with_backdated_changes() -> None:
    ann, bob, *_ = family("bob invite dan; sync")
    real = [item[1:] for item in bob.chat.private_rooms.by_name[ROOM].records.values()]
    for _ in range(2):
        junk = [
            bob.change("remove", os.urandom(32))
            for _ in range(MAX_RETAINED_CHANGES // 2)
        ]
        ann.receive([bob.forge(*junk, *real)])
    ann.start()
    ann.receive([bob.forge(bob.change("leave", bob.seat))])
    assert ann.members() == "ann cat dan"


def test_change_too_large_to_republish_does_not_crash_the_node() -> None:
    ann, bob, _, dan, _ = family()
    long = Entry(1, WALL, (), *bob.change("invite", dan.key, rank=bytes(1000)))
    padding = bytes(1000 + MAX_ENTRY_BYTES - len(long.encode()))
    ann.receive([bob.forge(bob.change("invite", dan.key, rank=padding))])
    ann.trim()
    ann.perform("say", "still here")


def test_removed_member_cannot_hide_the_removal_from_new_members() -> None:
    ann, bob, *_ = family("ann kick bob")
    *_, removal = ann.chat.private_rooms.by_name[ROOM].records.values()
    ann.trim()
    # Bob uses up his quota, so that no more of his changes are accepted.
    for _ in range(MAX_MEMBER_BYTES // 240_000 + 1):
        junk = [bob.change("op", os.urandom(32), rank=bytes(30_000)) for _ in range(8)]
        ann.receive([bob.forge(*junk)])
    ann.receive([bob.forge((removal.kind, removal.body))])
    play("sync; ann invite new; sync", ann, new := Node("new"))
    assert new.members() == "ann cat new"


def test_node_republishes_changes_only_for_rooms_that_it_has_joined() -> None:
    """Strangers must not be able to use up a node's quota of membership changes."""
    ann, bob, cat, *_ = family("ann mode +o bob; cat leave")
    bob.receive([*ann.batches(), *cat.batches()])
    assert not bob.chat.private_rooms.local_change_bytes
    bob.perform("join")
    assert bob.chat.private_rooms.local_change_bytes


def test_messages_are_not_sent_to_a_strangers_room_with_the_same_name() -> None:
    _, bob, _ = nodes = [Node(nick) for nick in ("ann", "bob", "eve")]
    for founder in ("eve", "ann"):
        play(f"sync; {founder} found; {founder} invite bob; sync", *nodes)
    with pytest.raises(RefusedError, match=r"eve has invited.*&family~[0-9a-f]{4}"):
        bob.perform("say", "a secret")
    play("bob join; bob say I mean it", bob)


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_member_list_survives_a_database_rebuild(
    tmp_path: Path, is_corrupt: bool
) -> None:
    ann, *_ = family("ann kick cat")
    ann.trim()
    if is_corrupt:
        ann.database.execute(
            "INSERT INTO room_records SELECT randomblob(9), author, epoch, seq, kind,"
            " room, payer, 0, ? FROM room_records LIMIT 1",
            (bytes(64) + ann.change("invite", bytes(32))[1][64:],),
        )
    with closing(sqlite3.connect(tmp_path / "db")) as file:
        ann.database.backup(file)
    move_aside(tmp_path / "db", WALL)
    ann.database.close()
    ann.database = sqlite3.connect(tmp_path / "db", isolation_level=None)
    ann.tables = LogTables(ann.database, 1, ann.key)
    ann.start()
    play("sync; ann invite new; sync", ann, new := Node("new"))
    assert ann.members() == new.members() == "ann bob new"


def count_executed_lines(work: Callable[[], object]) -> int:
    """
    Count the Python lines that a function executes, as a portable measure of work.
    """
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


def ranks(ann: Node, bob: Node, number: int) -> list[Body]:
    return [ann.change(act, ann.seat, hlc=number) for act in ("op", "remove")]


def keys_and_spans(ann: Node, bob: Node, number: int) -> list[Body]:
    seat = ann.change("invite", ann.key)
    id = room_members.change_id(seat[1])
    ann.chat.room_actions.handle_write_failed()
    key = replace(msgpack.decode(ann.encrypted("")[0][1], type=RoomKey), by=id)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b"tip"),) * 5
    removal = ann.change("remove", id, hlc=number, spans=spans)
    return [seat, ("room-key", msgpack.encode(key)), removal]


def invite_and_leave(ann: Node, bob: Node, number: int) -> list[Body]:
    own_invite, other = (
        ann.change("invite", item.key, hlc=number) for item in (ann, bob)
    )
    id = room_members.change_id(own_invite[1])
    return [own_invite, other, ann.change("leave", id, by=id)]


@pytest.mark.parametrize("attack", [ranks, keys_and_spans, invite_and_leave])
def test_startup_work_grows_linearly_with_the_number_of_changes(
    attack: Callable[[Node, Node, int], list[Body]],
) -> None:
    """Anyone can invite a node to a room and then fill it with thousands of changes."""
    ann, bob, *_ = family("bob join")
    work = []
    for half in (range(70), range(70, 140)):
        bob.receive([ann.forge(*(item for n in half for item in attack(ann, bob, n)))])
        work.append(count_executed_lines(bob.start))
    assert work[1] < 2.1 * work[0]


def test_large_removal_is_not_scanned_once_per_key() -> None:
    ann, bob, *_ = family()
    seat, key, _ = keys_and_spans(ann, bob, 1)
    spans = (HeldSpan(ann.author.feed.epoch, 1, 1, b""),) * 2000
    removal = ann.change("remove", room_members.change_id(seat[1]), spans=spans)
    bob.receive([ann.forge(seat, removal, *[key] * 100)])
    assert count_executed_lines(bob.start) < 100 * len(spans)


# --- Memory ---------------------------------------------------------------------------


def bytes_in_memory(node: Node) -> int:
    return sum(usage.used for usage in node.chat.private_rooms.memory_usage())


def bulky_change(signer: Node, room: bytes, act: Act, to: bytes) -> Body:
    """Sign a change that takes about a megabyte once it is decoded."""
    spans = (HeldSpan(1, 1, 1, b""),) * 5000
    hlc = next(TICKS)
    change = RoomChange(room, signer.key, act, hlc, to, spans=spans)
    return "room-change", encode_change(signer.author, change)


def test_records_of_strangers_rooms_stay_on_disk_even_after_a_restart() -> None:
    ann, *_, eve = family()
    before = bytes_in_memory(ann)
    room = eve.key + bytes(16)

    ann.receive([eve.forge(bulky_change(eve, room, "remove", bytes(32)))])
    assert bytes_in_memory(ann) == before

    ann.start()
    assert bytes_in_memory(ann) == before


def test_invitation_loads_removals_that_were_left_on_disk() -> None:
    ann, *_, dan, _ = nodes = family("ann kick bob; sync")
    assert bytes_in_memory(dan) == 0

    play("ann invite dan; sync", *nodes)

    assert dan.members() == ann.members() == "ann cat dan"


@pytest.mark.parametrize("attacker", ["bob", "eve"])
def test_flood_in_a_room_does_not_stop_the_founder_from_removing_members(
    attacker: str,
) -> None:
    """Bob is a member of the room, and Eve is not. Both flood it with changes."""
    ann, bob, cat, _, eve = family("cat join; sync")
    flooder = bob if attacker == "bob" else eve
    room = ann.view().id
    for _ in range(12):
        flood = flooder.forge(bulky_change(flooder, room, "remove", bytes(32)))
        ann.receive([flood])
        cat.receive([flood])

    play("ann kick bob; ann say hello; sync", ann, cat)
    cat.start()

    assert cat.members() == "ann cat"
    assert cat.texts() == ["hello"]
    assert bytes_in_memory(cat) < MAX_MEMBER_BYTES


def test_flood_of_invitations_displaces_only_the_flooders_rooms() -> None:
    ann, bob, *_, eve = family()
    for number in range(12):
        room = eve.key + number.to_bytes(16)
        bob.receive([eve.forge(bulky_change(eve, room, "invite", bob.key))])

    for _ in range(2):
        _, invitations, *_ = bob.chat.private_rooms.memory_usage()
        assert invitations.is_exhausted
        assert invitations.largest == eve.key
        assert bob.members() == ann.members()
        bob.start()


def test_room_that_its_founder_makes_too_large_is_unloaded_but_keeps_its_name() -> None:
    """A partly loaded room could lack a removal, so nothing may be sent to it."""
    ann, bob, *_, eve = family("bob join; sync")
    room = ann.view().id
    for _ in range(9):
        bob.receive([ann.forge(bulky_change(ann, room, "remove", bytes(32)))])

    play("eve found; eve invite bob; sync", bob, eve)

    with pytest.raises(RefusedError, match="not a member of &family; did you mean"):
        bob.perform("say", "a secret")


def test_joined_rooms_together_can_be_larger_than_the_limit_for_one_room() -> None:
    ann, bob, *_ = family("bob join; sync")
    ann.perform("found", room="&work")
    ann.perform("invite", "bob", room="&work")
    sync(ann, bob)
    bob.perform("join", room="&work")

    for room in ann.chat.private_rooms.by_name.values():
        for _ in range(5):
            bob.receive([ann.forge(bulky_change(ann, room.id, "remove", bytes(32)))])

    assert bytes_in_memory(bob) > MAX_ROOM_BYTES
    assert len(bob.chat.private_rooms.by_name) == 2


def test_outsiders_copy_does_not_replace_a_change_that_was_left_on_disk() -> None:
    ann, *_, dan, eve = nodes = family("ann kick bob; sync")
    *_, removal = ann.chat.private_rooms.by_name[ROOM].records.values()
    dan.receive([eve.forge((removal.kind, removal.body))])

    play("ann invite dan; sync", *nodes[:-1])

    assert removal in dan.chat.private_rooms.by_name[ROOM].records.values()


# --- More keys than fit in memory -----------------------------------------------------


def publish_keys_of_many_restarts(author: Node, *readers: Node) -> None:
    """Fill the memory for keys with the author's keys for another room."""
    author.perform("found", room="&work")
    for reader in readers:
        author.perform("invite", reader.nick, room="&work")
    sync(author, *readers)
    room, seat = author.chat.room_actions.require_member("&work", author.nick)
    cipher = author.chat.private_rooms.cipher
    key_bytes = 30_000
    nodes = [reader.key for reader in readers]
    _, envelope = cipher.make_envelope(room.id, nodes, b"", pad=key_bytes)
    body = msgpack.encode(RoomKey(room.id, seat.id, envelope))
    for _ in range(MAX_KEY_BYTES // key_bytes // 2 + 1):
        restarted = Author(author.signing_key, next(TICKS))
        batch = restarted.compose([Entry(1, WALL, (), "room-key", body)])
        for reader in readers:
            reader.receive([batch])


@pytest.mark.parametrize("restarts", [False, True])
def test_key_that_is_in_use_is_read_again_after_it_was_evicted(restarts: bool) -> None:
    ann, bob, *_ = family("bob say first; sync")
    publish_keys_of_many_restarts(bob, ann)
    if restarts:
        ann.start()

    play("bob say second; sync; bob say third; sync", ann, bob)

    assert ann.texts() == ann.delivered_texts() == ["first", "second", "third"]
    assert not any(usage.is_exhausted for usage in ann.chat.memory_usage())


def test_member_whose_keys_were_evicted_has_still_joined() -> None:
    ann, bob, *_ = family("bob join; sync")

    publish_keys_of_many_restarts(bob, ann)

    joined = [member.nick for member in ann.view().members if member.joined]
    assert sorted(joined) == ["ann", "bob"]


def test_removal_retains_messages_whose_keys_were_evicted() -> None:
    ann, bob, cat, *_ = family("bob say first; sync")
    publish_keys_of_many_restarts(bob, ann)

    ann.perform("kick", "bob")
    cat.receive(ann.batches()[-1:])

    assert cat.members() == "ann cat"
    assert cat.texts() == ["first"]


def test_rules_in_a_welcome_survive_a_restart_with_many_keys_of_the_inviter() -> None:
    ann, _, _, dan, _ = family("ann mode +m; ann invite dan; sync")
    publish_keys_of_many_restarts(ann, dan)

    dan.start()

    with pytest.raises(RefusedError, match=r"\+m"):
        dan.perform("say", "hello")


def test_invitations_and_kicks_take_no_space_from_the_rules_of_rooms() -> None:
    """They only announce changes. Years of them would displace bans and modes."""
    ann, *_ = family("ann kick bob")

    assert not ann.chat.rules.for_room(ROOM).registers
    assert not list(read_rule_changes(ann.database))
