"""
Tests of what a member with modified software leaves behind after their removal.
"""

import dataclasses
from collections.abc import Callable, Sequence
from functools import partial
from itertools import zip_longest
from random import Random
from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import Edit, Say, SendableBody, Topic, Unhide
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.rules import change_id
from gossipchat.chat.room_names import room_name
from gossipchat.chat.storage.messages.written_since import PAGE_ENTRIES
from gossipchat.chat.team.roster.statements import (
    FormerDevice,
    RosterStatement,
    TeamRank,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.entry import MAX_ORDER_KEY, Entry
from gossipchat.cluster.log.feed import Author
from testbed.team_builder import TeamBuilder
from tests.fakes import CHAT_CONFIG
from tests.inline_team import InlineTeam, TeamNode, forge
from tests.multinode.vandal import MOVES, PRIVATE_ROOM, ROOMS, WORD, Vandal

View = dict[str, Any]

WITNESSES = ("anna", "bert")
"""The honest nodes that receive the vandal's entries."""

KICKED_ROOM = "&carls"
HONEST_TEXTS = ("from anna", "from bert", "from carl")
TOPIC = "the real topic"

LOCAL_FIELDS = {
    # These depend on when, and in which order, entries reached a node.
    *("n", "arrived", "time", "claimed_time", "late", "is_delayed", "changes"),
    *("as_quote", "updated"),
    *("read", "newest", "last", "revision", "since"),
    # A node that has seen a fork has other IDs for the entries in it.
    *("id", "sort_key", "fork", "reply_to", "target"),
    # These describe a node's own copy of a file.
    *("url", "thumbnail_url", "status"),
}
PERSONAL_FIELDS = {"is_own", "is_mention", "is_self", "conversation", "do_not_disturb"}


def without(value: Any, fields: set[str]) -> Any:
    if isinstance(value, list):
        return [without(item, fields) for item in value]
    if not isinstance(value, dict):
        return value
    return {key: without(value[key], fields) for key in value.keys() - fields}


def in_any_order(items: list[View]) -> list[tuple[str, ...]]:
    return sorted((item["room"], item["nick"], item["text"]) for item in items)


def public_view(node: TeamNode) -> View:
    """Return what everyone should see alike."""
    api = node.api
    listed = api.items_of("rooms") + api.items_of("rooms", archived=True)
    rooms = {room["room"]: room for room in listed if room["kind"] == "public"}
    view: View = {
        "people": api.items_of("people"),
        "online": api.items_of("people", online=True),
    }
    for person in view["people"]:
        if person["handle"] == "erik":
            # Only the nodes that saw Carl use this nick announce that it has moved.
            del person["has_changed_key"]
            del person["is_new_holder"]
    for name, room in rooms.items():
        view[name] = [room]
        view[f"{name} history"] = api.items_of("history", room=name, all=True)
        view[f"{name} files"] = api.items_of("files", room=name)
        view[f"{name} search"] = in_any_order(
            api.items_of("search", words=WORD, room=name, limit=1000)
        )
    result: View = without(view, LOCAL_FIELDS | PERSONAL_FIELDS)
    return result


def start_team(*, is_admin: bool) -> InlineTeam:
    """Return a team with some honest history. Dora has gone offline."""
    admins = ["carl"] if is_admin else []
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora", admins=admins))
    team["bert"].api.call("create_room", room=PRIVATE_ROOM, private=True)
    team["bert"].api.call("invite_to", room=PRIVATE_ROOM, user="carl")
    for name in ("anna", "bert", "carl"):
        for room in ROOMS[:2]:
            team[name].say(f"from {name}", room)
    team.run()
    team.disconnect("dora")
    return team


def misbehave(team: InlineTeam, vandal: Vandal, rng: Random, moves: list[str]) -> None:
    """Make the moves in three rounds, and deliver each round in a random order."""
    rng.shuffle(moves)
    for round in range(3):
        for move in moves[round::3]:
            MOVES[move](vandal)
        vandal.send_junk()
        rng.shuffle(vandal.forged)
        team.inject(rng.choice(WITNESSES), *vandal.forged)
        vandal.forged.clear()


def public_rooms(node: TeamNode) -> list[str]:
    listed = node.api.items_of("rooms", archived=True)
    return [room["room"] for room in listed if room["kind"] == "public"]


def clean_up(team: InlineTeam, since_ms: int) -> None:
    """Have Anna remove Carl, and change back whatever looks wrong on her node."""
    anna = team["anna"]
    api = anna.api
    team.disconnect("carl")
    team.remove("carl")
    team.announce(*WITNESSES)
    for room in public_rooms(anna):
        rules = anna.owner.rooms.rules(PublicRoom(room_name(room)))
        if rules.is_archived:
            api.call("archive", room=room, archived=False)
        if rules.is_restricted:
            api.call("restrict", room=room, restricted=False)
        if api.call("room", room=room)["topic"] != TOPIC:
            api.call("topic", room=room, text=TOPIC)
        for message in api.items_of("history", room=room, limit=1000):
            if message.get("hidden_by") and message["nick"] in WITNESSES:
                api.call("unhide", target=message["id"])
        for message in api.items_of("pins", room=room):
            api.call("unpin", target=message["id"])
    hide_from(anna, team.builder.person("carl"), since_ms)


def assert_clean_everywhere(team: InlineTeam) -> None:
    """Check the witnesses, Dora, who was offline, and Erik, who joins only now."""
    team.builder.invite("erik")
    team.announce(*WITNESSES, "dora")
    team.start("erik")
    team.connect(*WITNESSES, "dora", "erik")
    team.run(20)

    expected = public_view(team["erik"])
    for name in (*WITNESSES, "dora", "erik"):
        node = team[name]
        for room in public_rooms(node):
            history = node.api.items_of("history", room=room, limit=1000)
            # The notices of earlier topics remain.
            texts = {each["text"] for each in history if each["kind"] != "topic"}
            assert texts <= {"", *HONEST_TEXTS}, (name, room)
            assert room not in ROOMS[:2] or texts >= {"from anna", "from bert"}
            assert node.api.call("room", room=room)["topic"] == TOPIC, (name, room)
            assert not node.api.items_of("pins", room=room)
            assert not node.api.items_of("files", room=room)
            assert not any(node.owner.rooms.rules(PublicRoom(room_name(room))))
        view = public_view(node)
        assert view.keys() == expected.keys(), name
        # Comparing item by item keeps the report of a failure short.
        for key, items in view.items():
            for item, expected_item in zip_longest(items, expected[key]):
                assert item == expected_item, (name, key)


@pytest.mark.full
@pytest.mark.promise("team-members")
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.soak) for n in range(2, 200))]
)
def test_admin_cleans_up_after_a_vandal_with_ordinary_requests(seed: int) -> None:
    """Carl forks his feeds, and sends random entries of every kind."""
    rng = Random(seed)
    team = start_team(is_admin=seed % 4 != 0)
    since_ms = team["anna"].wall_ms
    team.run(0.1)
    vandal = Vandal(team, rng)
    misbehave(team, vandal, rng, list(MOVES))
    vandal.fork()
    misbehave(team, vandal, rng, rng.choices(list(MOVES), k=40))
    team.run(20)
    # A new kind of entry needs a move. Presence is not kept in the log.
    batches = stored_batches(team["anna"])
    kinds = {entry.kind for batch in batches for entry in batch.entries()}
    assert kinds >= set(EntryKind) - {EntryKind.PRESENCE}

    clean_up(team, since_ms)

    assert_clean_everywhere(team)


def forge_feed(
    team: InlineTeam, epoch: int, body: SendableBody, order_key: int
) -> Batch:
    """Sign a new feed of Carl's, with one message in #lobby."""
    entry = Entry(
        order_key=order_key,
        wall_ms=team["anna"].wall_ms,
        kind=EntryKind.MESSAGE,
        body=msgpack.encode(MessagePayload(body=body, room="#lobby")),
    )
    return Author(team.builder.identities["carl"], epoch).compose([entry])


def deliver_and_clean_up(team: InlineTeam, batches: Sequence[Batch]) -> None:
    """Deliver batches to the witnesses in opposite orders, and check the cleanup."""
    since_ms = team["anna"].wall_ms
    team.disconnect("anna")
    team.run(0.1)
    team.inject("anna", *batches)
    team.inject("bert", *reversed(batches))
    clean_up(team, since_ms)
    assert_clean_everywhere(team)


def carls_grant(team: InlineTeam) -> bytes:
    return team.builder.roster.people[team.builder.person("carl")].grant


@pytest.mark.full
def test_vandal_cannot_protect_messages_that_differ_only_in_their_feed() -> None:
    team = start_team(is_admin=True)
    key = team["anna"].wall_ms << 16
    batches = []
    for epoch in (100, 200):
        message = forge_feed(team, epoch, Say(text=WORD), key)
        target = Reference(message.feed.entry(1), key)
        unhide = Unhide(target=target, authority=carls_grant(team))
        batches += [message, forge_feed(team, epoch + 1, unhide, MAX_ORDER_KEY)]

    deliver_and_clean_up(team, batches)


@pytest.mark.full
@pytest.mark.parametrize("texts", [(TOPIC, WORD), (WORD, TOPIC)])
def test_vandal_cannot_show_the_admin_another_topic_than_everyone_else(
    texts: Sequence[str],
) -> None:
    team = start_team(is_admin=False)
    topics = [
        forge_feed(team, epoch, Topic(text=text), MAX_ORDER_KEY)
        for epoch, text in enumerate(texts, 100)
    ]

    deliver_and_clean_up(team, topics)


@pytest.mark.full
def test_vandal_cannot_replace_an_admins_hide_in_advance() -> None:
    """A hide sorts directly after a far-future target, so Carl knows its order key."""
    team = start_team(is_admin=True)
    anna = team["anna"]
    key = MAX_ORDER_KEY - 10
    message = forge_feed(team, 100, Say(text=WORD), key)
    batches = [message]
    for seq in range(1, 6):
        unhide = Unhide(
            target=Reference(message.feed.entry(1), key),
            authority=carls_grant(team),
            replaces=change_id(anna.author.feed.entry(seq), key + 1, anna.wall_ms),
        )
        batches.append(forge_feed(team, 100 + seq, unhide, key + 1 + seq))

    deliver_and_clean_up(team, batches)


def stored_batches(node: TeamNode) -> list[Batch]:
    database = node.database.reader.database
    rows = database.execute("SELECT encoded FROM batches")
    return [Batch.parse(encoded) for (encoded,) in rows]


def erase_in_secret(team: InlineTeam, message_id: str) -> Batch:
    """Have Carl erase a message while he is offline, and return the deletion."""
    team.disconnect("carl")
    team["carl"].api.call("redact", target=message_id)
    team.run()
    batches = stored_batches(team["carl"])
    return next(batch for batch in batches if batch.entries()[-1].deletes)


def add_records(builder: TeamBuilder, signer: str, *records: FormerDevice) -> None:
    """Put records of former devices into the latest statement, as a forger could."""
    body = replace(builder.statements.pop().body, former=records)
    key = builder.identities[signer]
    builder.statements.append(RosterStatement.sign(builder.team, key, body))


def test_admin_cannot_deliver_an_erasure_by_an_admin_whom_the_owner_removed() -> None:
    builder = TeamBuilder.of("anna", "carl", "dora", admins=["carl", "dora"])
    team = InlineTeam(builder)
    id = team["carl"].say("kept")
    team.run()
    team.remove("carl")
    team.announce("anna", "dora")

    deletion = erase_in_secret(team, id)
    tip = CutoffTip(epoch=deletion.feed.epoch, seq=deletion.last, hash=deletion.tip)
    builder.invite("erik", by="dora")
    proof = builder.proofs["carl"]
    record = FormerDevice(proof=proof, is_removed=True, tips=(tip,))
    add_records(builder, "dora", record)
    team.announce("anna", "dora")
    team.inject("anna", deletion)

    assert team["anna"].texts() == ["kept"]


def test_host_cannot_extend_the_log_of_a_removed_device() -> None:
    """Carl still has the key of Anna's phone, and claims that it left with its host."""
    builder = TeamBuilder.of("anna", "carl")
    builder.link("laptop", to="carl")
    builder.host("phone", on="laptop", to="anna")
    phone = builder.device("phone")
    builder.unlink("phone", by="anna")

    forged = (CutoffTip(epoch=1, seq=1, hash=bytes(32)),)
    builder.link("tablet", to="carl")
    proofs = builder.proofs
    add_records(
        builder,
        "carl",
        FormerDevice(proof=proofs["laptop"], is_removed=False),
        FormerDevice(
            proof=proofs["phone"], is_removed=False, is_host_removed=True, tips=forged
        ),
    )

    limits = builder.roster.limits_for(builder.device("anna"))
    assert not limits.tips_of(phone)


def admit_erik(team: InlineTeam) -> TeamNode:
    """Admit a newcomer, who gets Anna's entries before anyone else's."""
    team.builder.invite("erik")
    team.announce("anna", "bert")
    team.start("erik")
    anna = team["anna"]
    batches = stored_batches(anna)
    team.inject("erik", *(each for each in batches if each.feed.author == anna.key))
    team.run()
    team.connect("anna", "bert", "erik")
    return team["erik"]


def team_with_laptop(admins: Sequence[str] = ()) -> InlineTeam:
    builder = TeamBuilder.of("anna", "bert", "carl", admins=admins)
    builder.link("laptop", to="carl")
    return InlineTeam(builder)


def write_discarded_entry(team: InlineTeam, write: Callable[[], Any]) -> None:
    """Write on Carl's laptop, and unlink it from a device that lacks the entry."""
    team.run()
    team.disconnect("carl")
    write()
    team.run()
    team.disconnect("laptop")
    team.builder.unlink("laptop", by="carl", tips=team.tips_on("carl"))
    team.announce("anna", "bert")


@pytest.mark.full
def test_newcomer_reads_a_kicked_members_messages_that_a_removal_keeps() -> None:
    team = team_with_laptop()
    bert = team["bert"].api
    bert.call("create_room", room=KICKED_ROOM, private=True)
    bert.call("invite_to", room=KICKED_ROOM, user="carl")
    team.run()
    team["laptop"].say("an early message", KICKED_ROOM)

    write_discarded_entry(team, partial(team["laptop"].say, "discarded"))
    assert "ok" in team.ask("bert", "kick", room=KICKED_ROOM, user="carl")
    team.run()
    erik = admit_erik(team)
    bert.call("invite_to", room=KICKED_ROOM, user="erik", history=True)
    team.run(5)

    assert "an early message" in erik.texts(KICKED_ROOM)
    assert "discarded" not in erik.texts()


@pytest.mark.full
def test_newcomer_applies_a_former_admins_actions_that_a_removal_keeps() -> None:
    team = team_with_laptop(admins=["carl"])
    first, second = map(team["bert"].say, ["first", "second"])
    team.run()
    hide = partial(team["laptop"].api.call, "hide")
    hide(target=first)

    write_discarded_entry(team, partial(hide, target=second))
    team.builder.set_role("carl", TeamRank.MEMBER, tips=team.tips_on("anna"))
    erik = admit_erik(team)
    team.run(5)

    assert erik.texts() == team["anna"].texts() == ["", "second"]


def hide_from(node: TeamNode, user: str, since_ms: int, **fields: Any) -> View:
    result: View = node.api.call(
        "hide_from", user=user, since=iso_time(since_ms), **fields
    )
    return result


@pytest.mark.full
@pytest.mark.promise("theft")
def test_hide_from_selects_by_arrival_whatever_an_entry_claims() -> None:
    team = team_with_laptop()
    anna = team["anna"]
    anna.say("innocent")
    team.run()
    team["carl"].say("early")
    edited = team["carl"].say("to be edited")
    team.run()
    since_ms = anna.wall_ms
    team.run()
    team["carl"].say("from his other device")
    for text in ("spam", "more spam"):
        team["laptop"].api.call("edit", target=edited, text=text)
    team["laptop"].say("direct", "@anna")
    team.run()
    team.disconnect("laptop")
    thief = team.thief("laptop")
    (innocent,) = (each for each in anna.stored_messages if each.text == "innocent")
    framing = Edit(target=Reference(innocent.id, innocent.order_key), text="spam")
    carl = team.builder.person("carl")
    team.inject(
        "anna",
        forge(thief, "backdated", since_ms - 60_000, person=carl),
        forge(thief, framing, anna.wall_ms, person=carl),
    )

    preview = hide_from(anna, "carl", since_ms, preview=True)
    hidden = hide_from(anna, "carl", since_ms)
    team.run()

    assert preview == hidden == {"count": 3, "dated_earlier": 1}
    visible = [text for text in team["bert"].texts() if text]
    assert visible == ["innocent", "early"]
    assert hide_from(anna, "carl", since_ms)["count"] == 0
    refusal = team["bert"].api.request(1, "hide_from", user="carl", since=iso_time(0))
    assert "only a team's admins" in str(refusal)


@pytest.mark.full
def test_hide_from_is_limited_neither_by_a_page_nor_by_the_send_rate() -> None:
    config = dataclasses.replace(CHAT_CONFIG, say_rate=5.0)
    team = InlineTeam(TeamBuilder.of("anna", "carl"), config)
    anna = team["anna"]
    team.disconnect("carl")
    thief = team.thief("carl")
    count = PAGE_ENTRIES + 1
    team.inject("anna", *(forge(thief, WORD, anna.wall_ms) for _ in range(count)))

    assert hide_from(anna, "carl", 0)["count"] == count
    assert not any(anna.texts())
