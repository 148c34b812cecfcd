"""A damaged database: moved aside or mended, and fetched again from the others."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes


def talk(*nodes: NodeProcess) -> list[str]:
    """Some lines by each; the ids, once all have all."""
    for node in nodes:
        for text in "abc":
            node.say(text)
    nodes[0].lab.wait_for_texts(nodes, *"abc" * len(nodes))
    return nodes[0].ids()


def sql(node: NodeProcess, statement: str, *values: object) -> Any:
    """The first row of *statement*, done to the database of *node*."""
    with (
        closing(sqlite3.connect(node.data_dir / "gossipchat.db")) as database,
        database,
    ):
        return database.execute(statement, values).fetchone()


def damage(node: NodeProcess, pages: slice, said: list[str]) -> list[str]:
    """
    Spoil these *pages* of its database. It moves that aside, tells where, and has all
    that was *said* again, under new numbers; the ids, in the order of these.
    """
    last, path = arrived(node)[-1][0], node.data_dir / "gossipchat.db"
    node.stop()
    content = bytearray(path.read_bytes())
    for start in range(0, len(content), 4096)[pages]:
        content[start : start + 200] = bytes(200)
    path.write_bytes(content)
    node.restart()
    (aside,) = node.data_dir.glob("gossipchat.db.damaged-*")
    assert aside.read_bytes() == content
    node.lab.wait_for(lambda: node.ids() == said, "all is there again")
    assert any(str(aside) in one["text"] for one in node.status()["warnings"])
    assert min(arrived(node))[0] > last
    return [id for _, id in arrived(node)]


def test_a_damaged_database_is_moved_aside_and_fetched_anew(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    said = talk(anna, ben)
    assert sorted(damage(ben, slice(2, None, 2), said)) == sorted(said)
    again = ben.say("well again")
    assert again not in said
    lab.wait_for(lambda: again in anna.ids(), "anna hears ben")


def test_what_nobody_else_holds_is_read_from_the_damaged_database(lab: Lab) -> None:
    """An index has rotted: all that was said is there, and goes to whoever comes."""
    ann = lab.start("ann")
    said = [ann.say(f"alone {number}") for number in range(5)]
    index = "SELECT rootpage FROM sqlite_schema WHERE name = 'entries_by_order'"
    (root,) = sql(ann, index)
    assert damage(ann, slice(root - 1, root), said) == said
    ben = lab.start("ben", seeds=[ann])
    lab.wait_for(lambda: ben.ids() == said, "and comes to ben")


def test_a_run_that_has_rotted_is_mended_while_the_node_runs(lab: Lab) -> None:
    """The file's pages fit together, but a bit of what was sealed has changed."""
    anna, ben = lab.cluster("anna", "ben")
    said = talk(anna, ben)
    before = arrived(ben)
    ben.stop()
    n, encoded = sql(ben, "SELECT n, encoded FROM runs ORDER BY n DESC LIMIT 1")
    rotten = encoded[:-1] + bytes([encoded[-1] ^ 4])
    sql(ben, "UPDATE runs SET encoded = ? WHERE n = ?", rotten, n)
    ben.restart()
    lab.wait_for(lambda: "are corrupt on disk" in ben.output(), "it is found")
    lab.wait_for(lambda: ben.entries() == anna.entries(), "ben has it all again")
    lab.wait_for(lambda: ben.ids() == said, "and tells it")
    assert arrived(ben) == before, "nothing was shown twice"
    lab.wait_for(lambda: ben.texts() == anna.texts(), "both show the same")


def arrived(node: NodeProcess) -> list[tuple[int, str]]:
    """What was shown here, in order of arrival."""
    return [(row["n"], row["id"]) for row in node.messages_by_arrival()]
