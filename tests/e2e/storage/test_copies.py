"""
Tests for data directories that are moved, copied, restored or deleted.

Every node must end up with every message, and a message ID must not be reused unless a
snapshot has hidden the restore from the node.
"""

import shutil
import sqlite3
import time
from collections import Counter
from contextlib import closing

import pytest

from gossipchat.base.types import EntryId
from gossipchat.chat.storage.log.local_feed import renew_marker
from gossipchat.cluster.log.feed import Author, FeedEnd
from gossipchat.cluster.member.data_dir import read_identity
from testbed.lab import Lab, NodeProcess, loopback_host
from testbed.lab.invites import found_team, invite
from testbed.lab.irc import Irc
from tests.e2e.chat.private_rooms import (
    ROOM,
    create_room,
    member_ranks,
    start_people,
)
from tests.unit.chat.storage.builders import make_entry, open_storage

pytestmark = pytest.mark.processes

REACTIONS = {"original": "👍", "copy": "🎉"}


def copy_data_dir(node: NodeProcess, name: str) -> None:
    """Copy a stopped node's data directory to a sibling directory called `name`."""
    ignore_sockets = shutil.ignore_patterns("*.sock")
    shutil.copytree(node.data_dir, node.lab.home / name, ignore=ignore_sockets)


class SentMessages(dict[str, str]):
    """The text of every message that a test has sent, keyed by message ID."""

    def send(self, node: NodeProcess, text: str) -> None:
        """Send a message from the node and check that its ID is new."""
        message_id = node.say(text)
        assert message_id not in self, "a message ID was reused"
        self[message_id] = text


def assert_same_history(nodes: list[NodeProcess], sent: SentMessages) -> None:
    """Wait for the nodes to converge, and check that each shows every message once."""
    nodes[0].lab.wait_for_texts(nodes, *sent.values())
    for node in nodes:
        assert {row["id"]: row["text"] for row in node.history()} == sent
        shown = node.run_json("tail", "lobby", "--since", "0")
        assert Counter(row["text"] for row in shown) == Counter(sent.values())


def test_node_keeps_one_feed_across_clean_stops_and_crashes(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    sent = SentMessages()
    sent.send(anna, "first")
    for number, stop in enumerate((anna.stop, anna.kill, anna.stop)):
        stop()
        anna.restart()
        sent.send(anna, f"after restart {number}")

    assert_same_history([anna, ben], sent)
    assert len({EntryId.parse(message_id).feed for message_id in sent}) == 1


def test_restored_backup_brings_back_no_invite_or_session(lab: Lab) -> None:
    anna = found_team(lab, "anna", "--irc", "tcp:0")
    bert = invite(anna, "bert")
    revoked = anna.request("invite")
    for label in ("lost", "kept"):
        settings = anna.request("irc_settings", new_password=True, label=label)
    assert anna.stop() == 0
    copy_data_dir(anna, "backup")
    anna.restart()
    anna.request("revoke_invite", invite=revoked["id"])
    anna.request("revoke_session", session=anna.stream("sessions")[0]["id"])
    anna.request("join_cluster", seeds=[bert.address])
    lab.wait_for(lambda: anna.entries() == bert.entries(), "bert has the revocations")
    assert anna.stop() == 0

    shutil.copytree(lab.home / "backup", anna.data_dir, dirs_exist_ok=True)
    anna.restart()

    assert anna.stream("invites") == []
    lab.wait_for(lambda: len(anna.stream("sessions")) == 1, "anna has caught up")
    assert [row["label"] for row in anna.stream("sessions")] == ["kept"]
    with closing(Irc(anna, settings["password"])) as client:
        client.wait_for(" 001 anna ")


def converse(node: NodeProcess, label: str) -> list[str]:
    """
    Send a question and a reply in both rooms, and return the questions' IDs.

    Each question gets an edit and a reaction, and a third message is deleted again.
    """
    questions = []
    for room in ("lobby", ROOM):
        question = node.say(f"{label} draft", room)
        node.request("edit", target=question, text=f"{label} question")
        node.request("react", target=question, text=REACTIONS[label])
        node.request("reply", target=question, text=f"{label} answer")
        node.request("redact", target=node.say(f"{label} mistake", room))
        questions.append(question)
    return questions


def threads(node: NodeProcess, room: str) -> list[tuple[str, str]]:
    """Return the text of each visible message and of its parent, sorted."""
    rows = [row for row in node.history(room) if row["kind"] == "say" and row["text"]]
    texts = {row["id"]: row["text"] for row in rows}
    return sorted((row["text"], texts.get(row.get("reply_to"), "")) for row in rows)


@pytest.mark.promise("restores")
@pytest.mark.parametrize("kind", ["backup", "snapshot", "clone"])
def test_copy_of_a_node_loses_and_duplicates_nothing(lab: Lab, kind: str) -> None:
    """
    Anna writes after her data was copied, and the copy then writes while it is alone.

    Both create a key for the private room, because she had not written there before.
    """
    anna, bert = start_people(lab, 2)
    create_room(bert, anna)
    lab.wait_for(lambda: "anna" in member_ranks(anna), "anna is invited")
    lab.wait_for(lambda: anna.entries() == bert.entries(), "anna has everything")
    assert anna.stop() == 0
    copy_data_dir(anna, "copy")
    anna.restart()
    original_ids = converse(anna, "original")
    lab.wait_for(lambda: anna.entries() == bert.entries(), "bert has everything")
    assert bert.stop() == 0
    anna.kill()

    original_dir = anna.data_dir
    if kind == "clone":
        anna.data_dir = lab.home / "copy"
    else:
        for path in anna.data_dir.glob("gossipchat.db-*"):
            path.unlink()
        shutil.copytree(lab.home / "copy", anna.data_dir, dirs_exist_ok=True)
    if kind == "snapshot":
        # A real snapshot brings back the marker file's inode and change time too.
        path = anna.data_dir / "gossipchat.db"
        with closing(sqlite3.connect(path)) as database, database:
            renew_marker(database, path)
    anna.restart()
    copy_ids = converse(anna, "copy")
    assert (copy_ids[0] == original_ids[0]) == (kind == "snapshot")
    bert.restart()

    expected = [
        ("copy answer", "copy question"),
        ("copy question", ""),
        ("original answer", "original question"),
        ("original question", ""),
    ]
    greetings = [("hello", ""), ("hello", "")]

    def has_everything(node: NodeProcess) -> bool:
        has_lobby = threads(node, "lobby") == sorted(expected + greetings)
        return has_lobby and threads(node, ROOM) == expected

    lab.wait_for_each([anna, bert], has_everything, "both have every message once", 60)
    if kind == "clone":
        anna.kill()
        anna.data_dir = original_dir
        anna.restart()
        lab.wait_for_each([anna], has_everything, "the original has them too", 60)

    last_id = anna.say("afterward", ROOM)
    lab.wait_for(lambda: last_id in bert.ids(ROOM), "bert can read anna's next message")

    # Deletions come last in each branch, so they can arrive after all of the texts.
    def shows_the_same(room: str) -> bool:
        has_deletions = bert.texts(room).count("") == len(REACTIONS)
        return has_deletions and anna.ids(room) == bert.ids(room)

    lab.wait_for_each(("lobby", ROOM), shows_the_same, "both show the same messages")
    for room in ("lobby", ROOM):
        reactions = [
            (row["text"], reaction["emoji"])
            for row in bert.history(room)
            for reaction in row.get("reactions", ())
        ]
        assert reactions == [
            (f"{label} question", REACTIONS[label]) for label in REACTIONS
        ]


def test_no_message_is_lost_when_two_copies_of_a_node_run_at_once(lab: Lab) -> None:
    """The copies share an identity key and a name, but write to separate feeds."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    sent = SentMessages()
    sent.send(anna, "before the copy")
    assert anna.stop() == 0
    copy_data_dir(anna, "twin")
    anna.restart()
    twin = lab.start("twin", "--name", "anna", seeds=[ben])

    for number in range(3):
        sent.send(anna, f"anna {number}")
        sent.send(twin, f"twin {number}")
        sent.send(ben, f"ben {number}")
    # Nodes with the same key displace each other's links, so the twin's messages may
    # have to wait until it gets a link again.
    lab.wait_for(lambda: set(sent) <= set(ben.ids()), "ben has every message", 60)

    twin.kill()
    anna.kill()
    sent.send(cleo, "while both are down")
    anna.restart()
    sent.send(anna, "after the restart")
    assert_same_history([anna, ben, cleo], sent)


@pytest.mark.promise("restores")
def test_node_recovers_its_history_after_losing_local_data(
    lab: Lab,
) -> None:
    """The data is lost by restoring an old backup and by deleting the database."""
    anna, ben = lab.cluster("anna", "ben")
    sent = SentMessages()
    sent.send(anna, "before the copy")
    assert anna.stop() == 0
    copy_data_dir(anna, "backup")
    anna.restart()
    sent.send(anna, "after the copy")
    assert_same_history([anna, ben], sent)

    # Restore the backup while Ben is down, so Anna cannot learn which IDs she has used.
    assert ben.stop() == 0
    anna.kill()
    shutil.rmtree(anna.data_dir)
    (lab.home / "backup").rename(anna.data_dir)
    anna.restart()
    assert anna.texts() == ["before the copy"]
    sent.send(anna, "restored and alone")
    ben.restart()
    assert_same_history([anna, ben], sent)

    # Delete the database but keep the identity key. Anna has left and has no seed, so
    # only her own files can lead her back to Ben.
    last_n = max(row["n"] for row in anna.history())
    assert anna.stop() == 0
    for path in anna.data_dir.glob("gossipchat.db*"):
        path.unlink()
    anna.restart()
    sent.send(anna, "with an empty database")
    sent.send(ben, "welcome back")
    assert_same_history([anna, ben], sent)
    assert min(row["n"] for row in anna.history()) > last_n
    authors = {EntryId.parse(row["id"]).author.hex() for row in ben.history()}
    assert authors == {node.status()["id"] for node in (anna, ben)}


def cloned_author(node: NodeProcess, replica: NodeProcess) -> Author:
    """
    Build the author that a live clone of the node, such as a VM snapshot, would have.

    It signs with the node's key and continues the node's newest feed from where that
    feed ends in the replica's database. Both nodes must be stopped.
    """
    key = read_identity(node.data_dir)
    public_key = key.public_key().public_bytes_raw()
    with open_storage(replica.data_dir / "gossipchat.db") as storage:
        feeds = [feed for feed in storage.state.feeds if feed.author == public_key]
        last_segment = storage.state.feeds[feeds[-1]].segments[-1]
    end = FeedEnd(feed=feeds[-1], last=last_segment.last, tip=last_segment.tip)
    return Author(key, epoch=1, resume=end)


@pytest.mark.promise("restores")
def test_every_node_shows_both_branches_of_a_forked_feed(lab: Lab) -> None:
    """A live clone of Anna's node reuses her sequence numbers for other messages."""
    anna, ben, cleo = nodes = lab.cluster("anna", "ben", "cleo")
    anna.say("shared")
    lab.wait_for_texts(nodes, "shared")
    ben.kill()
    original_ids = [anna.say("anna 0"), anna.say("anna 1")]
    anna.kill()

    clone = cloned_author(anna, replica=ben)
    now_ms = time.time_ns() // 1_000_000
    entries = [make_entry(f"twin {number}", wall_ms=now_ms) for number in range(3)]
    batches = [clone.compose([entry]) for entry in entries]
    with open_storage(ben.data_dir / "gossipchat.db") as storage:
        storage.put(*batches)
    assert EntryId(*batches[0].feed, batches[0].first) == EntryId.parse(original_ids[0])
    ben.restart()
    anna.restart()

    forked_texts = {"anna 0", "anna 1", "twin 0", "twin 1", "twin 2"}
    lab.wait_for_texts(nodes, "shared", *forked_texts)
    rows = cleo.history()
    assert {row["text"] for row in rows if row.get("fork")} == forked_texts
    # Neither branch wins, so Anna's own messages get new IDs too.
    assert not set(original_ids) & {row["id"] for row in rows}
    lab.wait_for(lambda: "with this node's identity" in anna.output(), "anna is warned")

    next_id = anna.say("after the fork")
    lab.wait_for_each(nodes, lambda node: next_id in node.ids(), "anna can still send")


def test_backing_up_a_running_node_does_not_lose_later_messages(lab: Lab) -> None:
    """
    On closing a database that is not locked, SQLite deletes its write-ahead log. The
    node must hold its lock so that the backup connection does not do this.
    """
    anna = lab.start("anna")
    anna.say("before")
    with (
        closing(sqlite3.connect(anna.data_dir / "gossipchat.db")) as database,
        closing(sqlite3.connect(lab.home / "backup.db")) as backup,
    ):
        database.backup(backup)

    anna.say("after")
    anna.kill()
    anna.restart()

    assert anna.texts() == ["before", "after"]


def test_node_moved_to_a_new_address_keeps_its_identity_and_history(lab: Lab) -> None:
    anna, ben, cleo = nodes = lab.cluster("anna", "ben", "cleo")
    sent_ids = {anna.say("before"), ben.say("I am moving")}
    lab.wait_for_texts(nodes, "before", "I am moving")
    identity = ben.status()["id"]
    old_address = ben.address

    ben.leave()
    ben.data_dir = ben.data_dir.rename(lab.home / "another host")
    ben.listen = f"{loopback_host()}:0"
    ben.start()

    assert ben.address != old_address
    lab.wait_for_all_alive(nodes)
    lab.wait_for_member([anna, cleo], "ben", address=ben.address, id=identity)
    assert set(ben.ids()) == sent_ids
    sent_ids |= {ben.say("here I am"), cleo.say("welcome")}
    lab.wait_for_each(
        nodes, lambda node: set(node.ids()) == sent_ids, "every node has every message"
    )
