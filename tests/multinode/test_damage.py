"""Tests that chat text which is damaged on disk is repaired or marked."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from gossipchat.base.types import Reference
from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.bodies import MessageKind, Notice, Say
from gossipchat.chat.model.conversation import LOBBY, PrivateRoom
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.rows import DAMAGED_TEXT
from gossipchat.chat.storage.messages.search import update_index
from testbed.attachments import send_file
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam, TeamNode
from tests.multinode.devices import Devices
from tests.multinode.room_nodes import CONFIG, Node, sync

ROOMS = ("#lobby", "@anna", "&plans")

FORGET_CHECKSUMS = "DELETE FROM checksums"
"""Leaves the rows as an earlier release has written them."""


def change(table: str, column: str, to: str = "'9000'") -> str:
    """Build the statement that replaces 1000 in a column, and keeps its type."""
    kind = "TEXT" if column == "text" else "BLOB"
    changed = f"CAST(replace({column}, ' 1000', ' ' || {to}) AS {kind})"
    return f"UPDATE {table} SET {column} = {changed}"


ROW_DAMAGE = {
    "text": change("entries", "text"),
    "body": change("entries", "body"),
    "spans": change("entries", "spans"),
    "text is not UTF-8": change("entries", "text", "x'ff303030'"),
    "body is not UTF-8": change("entries", "body", "x'ff303030'"),
    "sender": "UPDATE entries SET sender = (SELECT max(sender) FROM entries)",
    "time": "UPDATE entries SET wall = wall + 3600000 WHERE thread IS NULL",
}


def execute(node: FakeNode, *statements: str) -> list[Any]:
    """Run statements behind a running node's back, and return the last one's rows."""
    with closing(sqlite3.connect(node.database.path, isolation_level=None)) as database:
        database.text_factory = bytes
        return [database.execute(each).fetchall() for each in statements][-1]


def rows(node: FakeNode) -> list[Any]:
    return execute(node, "SELECT * FROM entries LEFT JOIN checksums ON entry = n")


def everything_shown(node: TeamNode) -> list[Any]:
    """Return the results of every request that shows what people have written."""
    items_of = node.api.items_of
    shown = [items_of("search", words="pay"), items_of("tail", since=0)]
    shown += map(items_of, ("mentions", "threads", "files", "conversations", "rooms"))
    for room in ROOMS:
        shown += [items_of(do, room=room) for do in ("history", "pins", "unread")]
    pieces = items_of("export", rooms=ROOMS, format="markdown")
    has_current_time = ("- **Period:", "- **Exported:")
    return shown + [
        each for each in pieces if not each["text"].startswith(has_current_time)
    ]


@pytest.fixture
def team() -> Iterator[InlineTeam]:
    team = InlineTeam(TeamBuilder.of("anna", "bert"))
    for node in team.nodes.values():
        node.database.reader.on_corruption = node.driver.feed
    yield team
    for node in team.nodes.values():
        node.stop()


@pytest.fixture
def bert(team: InlineTeam) -> TeamNode:
    """Return a node that has every kind of text, and no link to repair it through."""
    anna, bert = team["anna"], team["bert"]
    result_of(anna.owner.rooms.create_private("plans"))
    team.ask("anna", "invite_to", room="&plans", user="bert")
    team.run()
    bert.api.call("join", room="&plans")
    for room in ("#lobby", "@bert", "&plans"):
        first = anna.say("@bert pay **now** 1000", room)
        anna.api.call("reply", target=first, text="pay 1000 in reply")
        anna.api.call("reply", target=first, text="pay 1000 aside", thread=True)
        anna.api.call("pin", target=first)
        anna.api.call("edit", target=anna.say("draft", room), text="pay 1000 instead")
        if room != "@bert":
            anna.api.call("topic", room=room, text="topic 1000")
    result_of(send_file(anna.owner, LOBBY, b"x", "bill 1000.txt", caption="pay 1000"))
    result_of(anna.owner.sending.send(LOBBY, Notice(text="pay 1000", alert=Alert())))
    bert.say("I pay 1000")
    team.run()
    team.disconnect("bert")
    return bert


@pytest.mark.full
@pytest.mark.promise("disks")
@pytest.mark.parametrize("has_checksums", [True, False])
def test_damaged_rows_are_shown_as_signed_and_repaired_without_a_peer(
    bert: TeamNode, *, has_checksums: bool
) -> None:
    shown = everything_shown(bert)
    intact = rows(bert)

    for name, damage in ROW_DAMAGE.items():
        execute(bert, damage, "SELECT 1" if has_checksums else FORGET_CHECKSUMS)
        assert rows(bert) != intact, name

        assert everything_shown(bert) == shown, name
        assert rows(bert) == intact, name

    _, writer = bert.database.connections
    changes = writer.total_changes
    everything_shown(bert)
    assert writer.total_changes == changes, "the repair repeats itself"


@pytest.mark.full
def test_no_request_depends_on_an_earlier_one_having_repaired_the_rows(
    bert: TeamNode,
) -> None:
    shown = everything_shown(bert)
    bert.database.transactions.failure = "the disk is full"

    execute(bert, *(change("entries", column) for column in ("text", "body", "spans")))

    assert everything_shown(bert) == shown
    assert b"pay 9000" in execute(bert, "SELECT group_concat(text) FROM entries")[0][0]


@pytest.mark.full
@pytest.mark.promise("disks")
@pytest.mark.parametrize("has_checksums", [True, False])
def test_message_with_a_damaged_batch_is_marked_until_a_peer_supplies_it(
    team: InlineTeam, bert: TeamNode, *, has_checksums: bool
) -> None:
    """The row and the batch agree with each other, but not with the signature."""
    shown = everything_shown(bert)
    execute(
        bert,
        change("batches", "encoded"),
        *(change("entries", column) for column in ("text", "body", "spans")),
        "SELECT 1" if has_checksums else FORGET_CHECKSUMS,
    )

    assert " 9000" not in str(everything_shown(bert))
    *_, own = bert.api.items_of("history", room="#lobby")
    assert (own["text"], own["is_damaged"]) == (DAMAGED_TEXT, True)

    team.connect("anna", "bert")
    team.run(30)
    assert bert.texts() == team["anna"].texts()
    assert everything_shown(bert)[:2] == shown[:2]


def test_intact_row_is_shown_although_its_batch_is_damaged(team: InlineTeam) -> None:
    team.disconnect("anna")
    team["anna"].say("pay 1000")

    execute(team["anna"], change("batches", "encoded"))

    assert team["anna"].texts() == ["pay 1000"]


def test_repair_replaces_the_damaged_words_in_the_search_index(
    team: InlineTeam,
) -> None:
    anna = team["anna"]
    anna.say("pay 1000")
    execute(anna, change("entries", "text"))
    _, writer = anna.database.connections
    update_index(writer)

    assert anna.texts() == ["pay 1000"]

    assert anna.database.scrubber.is_scheduled
    assert execute(anna, "SELECT count(*) FROM shards WHERE stale_bytes") == [(1,)]


@pytest.mark.parametrize(
    "damage",
    [
        "INSERT INTO conversations VALUES (99, '#lobby', 'public', NULL, NULL);"
        "UPDATE entries SET conversation = 99",
        "UPDATE conversations SET name = '#lobby'",
    ],
    ids=["row", "name"],
)
def test_direct_message_in_the_wrong_room_is_marked_and_causes_a_rebuild(
    team: InlineTeam, damage: str
) -> None:
    anna = team["anna"]
    anna.say("a secret", "@bert")

    execute(anna, *damage.split(";"))

    assert anna.texts() == [DAMAGED_TEXT]
    assert "restart the node" in anna.database.transactions.corruption


def test_row_that_points_to_another_entry_is_not_shown_as_that_entry(
    team: InlineTeam,
) -> None:
    anna = team["anna"]
    anna.say("first")
    anna.say("second")

    execute(anna, "UPDATE entries SET seq = seq - 1 WHERE text = 'second'")

    assert anna.texts() == ["first", DAMAGED_TEXT]


def test_deletion_also_erases_the_checksum(team: InlineTeam) -> None:
    anna = team["anna"]
    anna.api.call("redact", target=anna.say("1234"))

    assert anna.texts() == [""]
    query = "SELECT checksum FROM entries LEFT JOIN checksums ON entry = n WHERE erased"
    assert execute(anna, query) == [(None,)]


@pytest.mark.full
def test_messages_whose_keys_came_from_a_linked_device_are_repaired() -> None:
    devices = Devices()
    laptop = devices.laptop
    direct = laptop.direct(devices.bert)
    room = result_of(laptop.owner.rooms.create_private("plans"))
    for conversation in (direct, room):
        laptop.say(conversation, "pay 1000")
    phone = devices.link("phone")
    phone.pull(laptop)

    execute(phone, change("entries", "text"), FORGET_CHECKSUMS)

    assert phone.texts(direct) == phone.texts(room) == ["pay 1000"]


def test_reply_that_was_damaged_while_it_waited_is_delivered_as_signed() -> None:
    patient = replace(CONFIG, reply_wait=3600)
    ann, bob, cat = Node("ann"), Node("bob"), Node("cat", config=patient)
    sync(ann, bob, cat)
    ann.perform("say", "question", LOBBY)
    sync(ann, bob)
    (question,) = bob.messages(MessageKind.SAY, LOBBY)
    answer = Say(text="answer", reply_to=Reference(question.id, question.order_key))
    bob.feed(SendRequest(object(), bob.owner, LOBBY, answer))
    cat.receive(each for each in bob.batches() if each.feed.author == bob.key)
    damage = "CAST(replace(message, 'answer', 'answex') AS BLOB)"
    assert cat.database.execute(f"UPDATE withheld SET message = {damage}").rowcount

    sync(ann, cat)

    assert cat.delivered_texts() == ["question", "answer"]


@pytest.mark.full
def test_damaged_topic_of_an_invitation_is_decrypted_again(team: InlineTeam) -> None:
    anna, bert = team["anna"], team["bert"]
    result_of(anna.owner.rooms.create_private("plans"))
    anna.api.call("topic", room="&plans", text="topic 1000")
    team.ask("anna", "invite_to", room="&plans", user="bert")
    team.run()
    assert execute(bert, "SELECT 1 FROM private_rooms WHERE instr(summary, ' 1000')")

    execute(bert, change("private_rooms", "summary"))
    bert.restart()
    team.run()

    room = PrivateRoom(RoomName("&plans"))
    assert result_of(bert.owner.rooms.topic(room)) == "topic 1000"


@pytest.mark.full
def test_invitation_does_not_pass_on_a_damaged_topic(team: InlineTeam) -> None:
    anna = team["anna"]
    result_of(anna.owner.rooms.create_private("plans"))
    anna.api.call("topic", room="&plans", text="topic 1000")
    team.run()
    execute(
        anna,
        change("entries", "text"),
        "UPDATE batches SET encoded = x'00' WHERE n = (SELECT max(n) FROM batches"
        " WHERE n <= (SELECT n FROM entries WHERE kind = 'topic'))",
    )
    anna.database.reader.on_corruption = lambda _: None

    team.ask("anna", "invite_to", room="&plans", user="bert")
    team.run()

    (summary,) = execute(team["bert"], "SELECT summary FROM private_rooms")
    assert b"damaged" not in summary[0]
    assert b"9000" not in summary[0]
