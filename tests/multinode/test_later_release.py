"""
Tests of what a node shows of a later release's messages, statements and stored rows.

``tests/compat/test_later_release.py`` does the same with real nodes and clients.
"""

import os
from contextlib import closing
from typing import Any

import pytest
from msgspec import msgpack

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import WITHDRAWAL
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core.room_roster import RoomChange
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.messages.rows import try_decode_message
from gossipchat.chat.team.roster.statements import HEADER_BYTES
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import SALT_BYTES, Entry, lock_of
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.multinode.room_nodes import ROOM, Node, play

DELETION_KEY = bytes(range(16))
POLL = {"kind": "poll", "text": "lunch at noon?", "options": ["yes", "no"]}


class LaterSender:
    """Signs messages in #lobby with Bert's key, as a later release could."""

    def __init__(self, team: InlineTeam) -> None:
        self._author = team.thief("bert")
        self._wall_ms = team["bert"].wall_ms
        self.last: Reference

    def send(self, body: dict[str, Any]) -> Batch:
        salt = os.urandom(SALT_BYTES)
        return self._sign(body, lock=lock_of(DELETION_KEY), salt=salt)

    def delete_last(self, target_kind: str) -> Batch:
        body = {"kind": "redact", "target": self.last, "target_kind": target_kind}
        return self._sign(body, target=self.last.id, deletes=DELETION_KEY)

    def _sign(self, body: dict[str, Any], **header: Any) -> Batch:
        self._wall_ms += 1
        entry = Entry(
            order_key=self._wall_ms << 16,
            wall_ms=self._wall_ms,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode({"room": "#lobby", "body": body}),
            **header,
        )
        batch = self._author.compose([entry])
        self.last = Reference(batch.feed.entry(batch.first), entry.order_key)
        return batch


@pytest.fixture
def team() -> InlineTeam:
    team = InlineTeam(TeamBuilder.of("anna", "bert"))
    team.disconnect("bert")
    return team


def history(team: InlineTeam) -> list[tuple[str, bool]]:
    """Return the text of each message that Anna sees, and whether it is deleted."""
    messages = team["anna"].api.items_of("history", room="#lobby")
    return [(each["text"], each.get("redacted", False)) for each in messages]


def unread_count(team: InlineTeam) -> int:
    (lobby,) = team["anna"].api.items_of("conversations")
    return int(lobby.get("unread", 0))


def test_unknown_kind_with_a_text_is_an_ordinary_message(team: InlineTeam) -> None:
    bert = LaterSender(team)
    mentions = {"anna": team.builder.person("anna")}
    team.inject(
        "anna", bert.send(POLL | {"text": "@anna lunch?", "mentions": mentions})
    )
    anna = team["anna"].api

    (found,) = anna.items_of("search", words="lunch")
    assert (found["kind"], found["is_mention"]) == ("say", True)
    assert unread_count(team) == 1
    anna.call("react", target=found["id"], text="👍")
    anna.call("reply", target=found["id"], text="yes")
    poll, reply = anna.items_of("history", room="#lobby")
    assert poll["reactions"][0]["emoji"] == "👍"
    assert "lunch?" in reply["quote"]["text"]


@pytest.mark.parametrize(
    "body",
    [
        {"kind": "vote", "option": 1},
        {"kind": "vote", "text": " "},
        {"kind": "poll", "text": "x" * 30_001},
        {"kind": "edit", "text": "it has no target"},
        {"kind": "void", "text": "nobody may send this"},
    ],
    ids=["no-text", "blank", "oversized", "malformed", "void"],
)
def test_body_without_a_usable_text_stays_invisible(
    team: InlineTeam, body: dict[str, Any]
) -> None:
    team.inject("anna", LaterSender(team).send(body))

    assert team["anna"].api.items_of("history", room="#lobby", all=True) == []


@pytest.mark.parametrize("has_seen_it", [True, False])
@pytest.mark.parametrize(
    ("body", "target_kind", "expected"),
    [(POLL, "poll", [("", True)]), ({"kind": "vote"}, WITHDRAWAL, [])],
    ids=["poll", "vote"],
)
def test_deletion_leaves_a_placeholder_only_for_a_kind_with_a_text(
    team: InlineTeam,
    body: dict[str, Any],
    target_kind: str,
    expected: list[tuple[str, bool]],
    has_seen_it: bool,
) -> None:
    bert = LaterSender(team)
    sent = bert.send(body)
    erased = sent.erase({lock_of(DELETION_KEY): DELETION_KEY})

    team.inject("anna", sent if has_seen_it else erased)
    team.inject("anna", bert.delete_last(target_kind))

    assert history(team) == expected
    assert unread_count(team) == 0


def test_rows_of_a_later_release_are_shown_after_a_rollback(team: InlineTeam) -> None:
    bert = LaterSender(team)
    team.inject("anna", bert.send({"kind": "say", "text": "to become a vote"}))
    team.inject("anna", bert.send({"kind": "say", "text": "**lunch**?"}))
    anna = team["anna"]
    later_spans = msgpack.encode([{"type": "spoiler", "children": []}])
    with closing(connect(anna.database.path)) as database:
        database.execute(
            "UPDATE entries SET kind = 'poll', body = ?, spans = ?"
            " WHERE spans NOT NULL",
            (msgpack.encode(POLL | {"text": ""}), later_spans),
        )
        database.execute(
            "UPDATE entries SET kind = 'vote', body = ?, text = '' WHERE spans IS NULL",
            (msgpack.encode({"kind": "vote"}),),
        )
    anna.restart()

    assert history(team) == [("**lunch**?", False)]
    assert unread_count(team) == 1
    (found,) = anna.api.items_of("search", words="lunch")
    assert found["kind"] == "say"
    everything = anna.api.items_of("history", room="#lobby", all=True)
    assert [each["kind"] for each in everything] == ["void", "say"]
    assert everything[1]["spans"][0]["type"] == "bold"

    team.inject("anna", bert.delete_last("poll"))
    assert history(team) == [("", True)]


def test_withheld_message_of_a_later_release_is_not_taken_for_corruption() -> None:
    ann = Node("ann")
    play("ann found; ann say **lunch**?", ann)
    message = ann.delivered[-1]
    fields = msgpack.decode(msgpack.encode(message))
    fields["body"]["kind"] = "poll"
    fields["formatting"][0]["type"] = "spoiler"

    assert try_decode_message(msgpack.encode(fields)) == message
    assert try_decode_message(msgpack.encode(fields)[:-1]) is None


# --- Statements of private rooms ------------------------------------------------------


def unreadable_statement(signer: Node, about: Node) -> EntryDraft:
    """Sign a removal that has a further field, which no 1.x release may do."""
    signed = signer.statement(about, None).signed
    payload = msgpack.encode([*msgpack.decode(signed.encoded[HEADER_BYTES:]), "later"])
    claim = b"gossipchat roster statement 1\0" + signed.team_id + signer.key + payload
    encoded = signer.key + signer.signing_key.sign(claim) + payload
    change = RoomChange(room=signed.team_id, statement=encoded)
    return EntryDraft(EntryKind.ROOM_CHANGE, msgpack.encode(change))


@pytest.fixture
def members() -> tuple[Node, Node, Node]:
    """Return the founder of a private room, an admin and a member."""
    nodes = (Node("ann"), Node("bob"), Node("cat"))
    play(
        "sync; ann found; ann invite bob; ann invite cat; ann promote bob; sync;"
        " bob join; cat join; sync",
        *nodes,
    )
    return nodes


def test_node_warns_and_stops_encrypting_while_an_admins_statement_is_unreadable(
    members: tuple[Node, Node, Node],
) -> None:
    ann, bob, cat = members
    ann.receive([bob.forge(unreadable_statement(bob, about=cat))])

    for _ in range(2):
        assert list(ann.chat.private_rooms.warnings())
        with pytest.raises(RefusedError, match="upgrade gossipchat"):
            ann.perform("say", "cat may have been removed")
        ann.start()

    # The founder can still end a nuisance.
    play("ann demote bob; ann say hello", *members)
    assert not list(ann.chat.private_rooms.warnings())
    assert ann.texts(ROOM) == ["hello"]


def test_statement_takes_effect_once_an_upgrade_makes_it_readable(
    members: tuple[Node, Node, Node],
) -> None:
    ann, bob, cat = members
    unreadable = unreadable_statement(bob, about=cat)
    ann.receive([bob.forge(unreadable)])

    ann.database.execute(
        "UPDATE room_records SET body = ? WHERE body = ?",
        (bob.change(cat, None).body, unreadable.body),
    )
    ann.start()

    assert not list(ann.chat.private_rooms.warnings())
    assert ann.members() == "ann bob"


def test_unreadable_statement_of_an_ordinary_member_stops_nothing(
    members: tuple[Node, Node, Node],
) -> None:
    ann, bob, cat = members
    ann.receive([cat.forge(unreadable_statement(cat, about=bob))])

    ann.perform("say", "hello")

    assert not list(ann.chat.private_rooms.warnings())
