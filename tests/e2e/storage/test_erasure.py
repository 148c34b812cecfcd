"""Tests that a deleted message is erased from the files on every real node's disk."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from gossipchat.chat.storage.storage import MAX_IDLE_BACKLOG
from gossipchat.cluster.log.batch import Batch, verify_batch
from testbed.lab import Lab, NodeProcess

pytestmark = pytest.mark.processes

SENT_WORD = "xqzvortexw"
EDITED_WORD = "jjkwyzzard"
"""These words share no prefix with any other, so the search index has them in full."""

ANNAS_CONVERSATIONS = ("#lobby", "&family", "@bert")
BERTS_CONVERSATIONS = ("#lobby", "&family", "@anna")


@pytest.mark.promise("erasure")
def test_deleted_password_is_in_no_file_of_any_node(lab: Lab) -> None:
    """
    Anna sends a password to a public room, to a private room and to Bert, and then
    edits each message. Cleo stores the encrypted ones without being able to read them,
    and is offline when Anna deletes them. Dan joins afterward.
    """
    no_rate_limit = lab.config_option("[chat]\nsay_rate = 0.0")
    anna = lab.start("anna", "--nick", "anna", *no_rate_limit)
    bert = lab.start("bert", "--nick", "bert", seeds=[anna])
    cleo = lab.start("cleo", "--nick", "cleo", seeds=[anna])
    message_ids = send_passwords(lab, anna, bert)
    lab.wait_for(lambda: len(erasable_bodies(cleo)) == 6)
    # The salts and the ciphertexts must go too, not only the readable text.
    traces = [SENT_WORD.encode(), EDITED_WORD.encode(), *erasable_bodies(cleo)]
    # Nodes leave their last few messages out of the search index.
    anna.say_many(["filler"] * MAX_IDLE_BACKLOG, "other")
    lab.wait_for_each([anna, bert, cleo], has_search_index)
    kept_id = anna.say("this stays")
    lab.wait_for_each([bert, cleo], lambda node: kept_id in node.ids())
    assert all(files_with(node, [SENT_WORD.encode()]) for node in (anna, bert, cleo))
    assert cleo.stop() == 0

    for message_id in message_ids:
        anna.request("redact", target=message_id)
    wait_until_erased(lab, [anna, bert], traces)
    for node, rooms in ((anna, ANNAS_CONVERSATIONS), (bert, BERTS_CONVERSATIONS)):
        for room, message_id in zip(rooms, message_ids, strict=True):
            assert is_shown_as_deleted(node, room, message_id)

    # With the author gone, the others depend on Bert's erased copies.
    assert anna.stop() == 0
    dan = lab.start("dan", "--nick", "dan", seeds=[bert])
    lab.wait_for(lambda: is_shown_as_deleted(dan, "#lobby", message_ids[0]))
    assert files_with(cleo, traces)
    cleo.restart()
    wait_until_erased(lab, [cleo, dan], traces)

    running = [bert, cleo, dan]
    lab.wait_for_each(running, lambda node: node.ids() == [message_ids[0], kept_id])
    for node in running:
        assert is_shown_as_deleted(node, "#lobby", message_ids[0])
        assert node.stream("search", words=EDITED_WORD) == []
        assert node.counter("dropped.invalid_batch") == 0
        assert node.stop() == 0
    for node in (anna, bert, cleo, dan):
        assert files_with(node, traces) == []
        assert all(map(verify_batch, stored_batches(node)))


def send_passwords(lab: Lab, anna: NodeProcess, bert: NodeProcess) -> list[str]:
    """Send and edit a message in each conversation, and return the messages' IDs."""
    lab.wait_for(lambda: "bert" in [row["nick"] for row in anna.stream("people")])
    anna.request("create_room", room="family", private=True)
    anna.request("invite_to", room="&family", user="bert")
    lab.wait_for(lambda: bert.stream("private_rooms"))
    bert.request("join", room="&family")

    message_ids = []
    for room in ANNAS_CONVERSATIONS:
        message_id = anna.say(f"the password is `{SENT_WORD}` @bert", room)
        anna.request("edit", target=message_id, text=f"no, it is {EDITED_WORD}")
        message_ids.append(message_id)
    lab.wait_for(lambda: len(bert.stream("search", words=EDITED_WORD)) == 3)
    return message_ids


def wait_until_erased(lab: Lab, nodes: list[NodeProcess], traces: list[bytes]) -> None:
    """
    Wait until the nodes have applied three deletions and erased the texts from disk.
    """

    def is_erased(node: NodeProcess) -> bool:
        entries = [entry for batch in stored_batches(node) for entry in batch.entries()]
        erased_count = sum(entry.is_erased for entry in entries)
        return erased_count == 6 and not files_with(node, traces)

    lab.wait_for_each(nodes, is_erased, "the messages and their edits are erased")


def is_shown_as_deleted(node: NodeProcess, room: str, message_id: str) -> bool:
    return any(
        row["id"] == message_id and row.get("redacted") and row["text"] == ""
        for row in node.history(room)
    )


def files_with(node: NodeProcess, traces: Iterable[bytes]) -> list[Path]:
    """Search a node's log and every file in its data directory."""
    found = []
    for path in (node.log, *node.data_dir.rglob("*")):
        with suppress(FileNotFoundError):
            content = path.read_bytes() if path.is_file() else b""
            if any(trace in content for trace in traces):
                found.append(path)
    return found


def select(node: NodeProcess, query: str) -> list[Any]:
    uri = f"{(node.data_dir / 'gossipchat.db').as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True)) as database:
        return [value for (value,) in database.execute(query)]


def has_search_index(node: NodeProcess) -> bool:
    return bool(select(node, "SELECT id FROM shards"))


def stored_batches(node: NodeProcess) -> list[Batch]:
    return [Batch.parse(each) for each in select(node, "SELECT encoded FROM batches")]


def erasable_bodies(node: NodeProcess) -> list[bytes]:
    """Return the salt and the first bytes of each stored body that can be erased."""
    return [
        entry.salt + entry.body[:32]
        for batch in stored_batches(node)
        for entry in batch.entries()
        if entry.salt
    ]
