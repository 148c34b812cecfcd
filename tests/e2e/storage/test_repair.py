"""Tests that a node repairs or replaces a corrupt database and refetches lost data."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from gossipchat.base.errors import GossipChatError
from gossipchat.chat.storage.messages.rows import DAMAGED_TEXT
from testbed.lab import Lab, NodeProcess

pytestmark = pytest.mark.processes


def exchange_messages(*nodes: NodeProcess) -> list[str]:
    """Send three messages from each node, wait for convergence, and return the IDs."""
    for node in nodes:
        for text in "abc":
            node.say(text)
    nodes[0].lab.wait_for_texts(nodes, *"abc" * len(nodes))
    return nodes[0].ids()


def execute_sql(node: NodeProcess, statement: str, *values: object) -> Any:
    """Execute a statement on the node's database and return the first row."""
    with (
        closing(sqlite3.connect(node.data_dir / "gossipchat.db")) as database,
        database,
    ):
        return database.execute(statement, values).fetchone()


def stop_and_corrupt(node: NodeProcess, pages: slice) -> bytes:
    """Stop a node, corrupt some pages of its database, and return the new content."""
    path = node.data_dir / "gossipchat.db"
    node.stop()
    content = bytearray(path.read_bytes())
    for start in range(0, len(content), 4096)[pages]:
        content[start : start + 200] = bytes(200)
    path.write_bytes(content)
    return bytes(content)


def restart_and_recover(
    node: NodeProcess, sent_ids: list[str], last_arrival: int
) -> Path:
    """
    Restart a node whose database is corrupt, and check that it recovers.

    The node must move the corrupt file aside, report its path, and restore every
    message with a new arrival number. Returns the new path of the corrupt file.
    """
    node.restart()
    # While the node salvages the file, SQLite keeps "-wal" and "-shm" files beside it.
    (moved_file,) = node.data_dir.glob("gossipchat.db.damaged-*[0-9]")
    node.lab.wait_for(lambda: node.ids() == sent_ids, "the history is restored")
    assert any(
        str(moved_file) in warning["text"] for warning in node.status()["warnings"]
    )
    assert min(arrivals(node))[0] > last_arrival
    return moved_file


@pytest.mark.promise("disks")
def test_corrupt_database_is_moved_aside_and_history_is_refetched(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    sent_ids = exchange_messages(anna, ben)
    last_arrival, _ = arrivals(ben)[-1]
    content = stop_and_corrupt(ben, slice(2, None, 2))

    moved_file = restart_and_recover(ben, sent_ids, last_arrival)

    assert moved_file.read_bytes() == content
    assert sorted(message_id for _, message_id in arrivals(ben)) == sorted(sent_ids)
    new_id = ben.say("recovered")
    assert new_id not in sent_ids
    lab.wait_for(lambda: new_id in anna.ids(), "anna receives ben's message")


def test_unreplicated_messages_are_salvaged_from_a_corrupt_database(lab: Lab) -> None:
    """
    Only an index is corrupt, so every message can be recovered and replicated. Starting
    does not read that index, so the first query finds the corruption.
    """
    ann = lab.start("ann")
    sent_ids = [ann.say(f"alone {number}") for number in range(5)]
    index_query = "SELECT rootpage FROM sqlite_schema WHERE name = 'entries_by_order'"
    (root_page,) = execute_sql(ann, index_query)
    last_arrival, _ = arrivals(ann)[-1]
    stop_and_corrupt(ann, slice(root_page - 1, root_page))
    ann.restart()
    with pytest.raises(GossipChatError, match="corrupt"):
        ann.ids()
    lab.wait_for(
        lambda: "restart the node" in str(ann.status()["warnings"]),
        "status asks for a restart",
    )
    ann.stop()

    restart_and_recover(ann, sent_ids, last_arrival)

    assert [message_id for _, message_id in arrivals(ann)] == sent_ids
    ben = lab.start("ben", seeds=[ann])
    lab.wait_for(lambda: ben.ids() == sent_ids, "ben receives the salvaged messages")


@pytest.mark.promise("disks")
def test_corrupt_batch_is_repaired_while_the_node_runs(lab: Lab) -> None:
    """
    The SQLite file is structurally valid, but one bit of a signed batch is flipped.
    """
    anna, ben = lab.cluster("anna", "ben")
    sent_ids = exchange_messages(anna, ben)
    original_arrivals = arrivals(ben)

    ben.stop()
    row_number, encoded = execute_sql(
        ben, "SELECT n, encoded FROM batches ORDER BY n DESC LIMIT 1"
    )
    corrupted = encoded[:-1] + bytes([encoded[-1] ^ 4])
    execute_sql(
        ben, "UPDATE batches SET encoded = ? WHERE n = ?", corrupted, row_number
    )
    anna.stop()
    ben.restart()

    # Only ben can supply the newcomer, so he has to read the batch.
    cleo = lab.start("cleo", seeds=[ben])
    lab.wait_for(
        lambda: "are corrupt on disk" in ben.output(), "corruption is detected"
    )
    anna.restart()
    lab.wait_for(
        lambda: execute_sql(ben, "SELECT 1 FROM batches WHERE encoded = ?", encoded),
        "the batch is refetched",
    )
    lab.wait_for(lambda: cleo.ids() == sent_ids, "cleo's history is complete")
    assert arrivals(ben) == original_arrivals, "a message was delivered twice"
    assert ben.texts() == anna.texts() == cleo.texts()


@pytest.mark.promise("disks")
def test_changed_text_is_marked_until_a_member_supplies_the_original(lab: Lab) -> None:
    """The same byte has changed in the message's row and in its batch."""
    anna, ben = lab.cluster("anna", "ben")
    anna.say("pay 1000")
    lab.wait_for_texts([anna, ben], "pay 1000")
    original_arrivals = arrivals(ben)
    anna.stop()
    ben.stop()
    path = ben.data_dir / "gossipchat.db"
    path.write_bytes(path.read_bytes().replace(b"pay 1000", b"pay 9000"))

    ben.restart()
    assert ben.texts() == [DAMAGED_TEXT]

    anna.restart()
    lab.wait_for(lambda: ben.texts() == ["pay 1000"], "the original is shown")
    lab.wait_for(
        lambda: execute_sql(ben, "SELECT text FROM entries") == ("pay 1000",),
        "the row is repaired",
    )
    assert arrivals(ben) == original_arrivals


def arrivals(node: NodeProcess) -> list[tuple[int, str]]:
    """Return the arrival number and ID of each message, in arrival order."""
    return [(row["n"], row["id"]) for row in node.messages_by_arrival()]
