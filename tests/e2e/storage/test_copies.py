"""A folder is moved, copied, restored or deleted: no id is used twice, all read all."""

import shutil
import sqlite3
import time
from collections import Counter
from contextlib import closing

import pytest

from gossipchat.log.feed import Author
from gossipchat.node.data_dir import read_identity
from gossipchat.types import EntryId
from tests.e2e.harness import Lab, NodeProcess, loopback_host
from tests.unit.store.builders import make_entry, open_store

pytestmark = pytest.mark.processes


def copied(node: NodeProcess, name: str) -> None:
    """The folder of *node*, which has ended, once more under *name*."""
    leave_out = shutil.ignore_patterns("*.sock")
    shutil.copytree(node.data_dir, node.lab.home / name, ignore=leave_out)


class Texts(dict[str, str]):
    """What was said, by its id."""

    def say(self, node: NodeProcess, text: str) -> None:
        """Let *node* say *text*, under an id that nothing else has."""
        identity = node.say(text)
        assert identity not in self, "an id was used twice"
        self[identity] = text


def assert_all_tell(nodes: list[NodeProcess], texts: dict[str, str]) -> None:
    """The same history everywhere: each of *texts* (by id), once."""
    nodes[0].lab.wait_for_texts(nodes, *texts.values())
    for node in nodes:
        assert {row["id"]: row["text"] for row in node.history()} == texts
        shown = node.run_json("tail", "lobby", "--since", "0")
        assert Counter(row["text"] for row in shown) == Counter(texts.values())


def test_a_folder_that_runs_twice_keeps_what_both_say(lab: Lab) -> None:
    """Each copy writes under an epoch of its own; the copy even has the same name."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    texts = Texts()
    texts.say(anna, "one and only")
    assert anna.stop() == 0
    copied(anna, "twin")
    anna.restart()
    twin = lab.start("twin", "--name", "anna", seeds=[ben])
    for number in range(3):
        texts.say(anna, f"anna {number}")
        texts.say(twin, f"twin {number}")
        texts.say(ben, f"ben {number}")
    # Two of one key take each other's links: what the twin said may wait for one.
    lab.wait_for(lambda: set(texts) <= set(ben.ids()), "ben has heard both", 60)
    twin.kill()
    anna.kill()
    texts.say(cleo, "which one was it?")
    anna.restart()
    texts.say(anna, "both of me")
    assert_all_tell([anna, ben, cleo], texts)


def test_an_old_copy_and_an_empty_folder_lose_nothing_and_repeat_nothing(
    lab: Lab,
) -> None:
    """Put back and spoken from, alone and among others; then all of it is deleted."""
    anna, ben = lab.cluster("anna", "ben")
    texts = Texts()
    texts.say(anna, "before the copy")
    assert anna.stop() == 0
    copied(anna, "backup")
    anna.restart()
    texts.say(anna, "after the copy")
    assert_all_tell([anna, ben], texts)
    assert ben.stop() == 0
    anna.kill()
    shutil.rmtree(anna.data_dir)
    (lab.home / "backup").rename(anna.data_dir)
    anna.restart()
    assert anna.texts() == ["before the copy"]
    texts.say(anna, "restored and alone")
    ben.restart()
    assert_all_tell([anna, ben], texts)
    anna.kill()
    for path in anna.data_dir.glob("gossipchat.db*"):
        path.unlink()
    anna.restart()
    texts.say(anna, "with an empty database")
    texts.say(ben, "welcome back")
    assert_all_tell([anna, ben], texts)
    assert {row["author"] for row in ben.history()} == {
        node.status()["id"] for node in (anna, ben)
    }


def twin_of(node: NodeProcess, tip_of: NodeProcess) -> Author:
    """
    The pen of a machine that was cloned while it ran: the key of *node*, and the
    place where its newest feed ends in the database of *tip_of*. Neither runs.
    """
    key = read_identity(node.data_dir)
    author = key.public_key().public_bytes_raw()
    with open_store(tip_of.data_dir / "gossipchat.db") as kept:
        own = [feed for feed in kept.state.feeds if feed.author == author]
        end = kept.state.feeds[own[-1]].segments[-1]
    pen = Author(key, own[-1].epoch)
    pen.next_seq, pen.tip = end.last + 1, end.tip
    return pen


def test_both_branches_of_a_fork_are_read_by_all_alike(lab: Lab) -> None:
    """One machine, cloned in memory, used the same numbers twice; nobody picks one."""
    anna, ben, cleo = nodes = lab.cluster("anna", "ben", "cleo")
    anna.say("both")
    lab.wait_for_each(nodes, lambda node: node.texts() == ["both"], "all have it")
    ben.kill()
    first = anna.say("anna 0")
    said_by_anna = [first, anna.say("anna 1")]
    anna.kill()
    pen, now_ms = twin_of(anna, ben), time.time_ns() // 1_000_000
    runs = [pen.compose([make_entry(f"twin {n}", wall_ms=now_ms)]) for n in range(3)]
    with open_store(ben.data_dir / "gossipchat.db") as kept:
        kept.put(*runs)
    assert EntryId(*runs[0].feed, runs[0].first) == EntryId.parse(first)
    ben.restart()
    anna.restart()
    texts = {"both", "anna 0", "anna 1", "twin 0", "twin 1", "twin 2"}
    lab.wait_for_texts(nodes, *texts)
    rows = cleo.history()
    assert {row["text"] for row in rows if row.get("fork")} == texts - {"both"}
    assert not set(said_by_anna) & {row["id"] for row in rows}  # she is renamed, too
    lab.wait_for(lambda: "with this node's identity" in anna.output(), "anna is warned")
    again = anna.say("alone again")
    lab.wait_for_each(nodes, lambda node: again in node.ids(), "and goes on")


def test_a_backup_of_a_running_node_costs_it_nothing(lab: Lab) -> None:
    """SQLite deletes the write-ahead log of a file on which it finds no lock."""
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


def test_a_node_that_moves_is_taken_at_its_new_address(lab: Lab) -> None:
    """Leave, copy the folder, start it there: the same member to all."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    said = {anna.say("before"), ben.say("I am moving")}
    lab.wait_for_texts([anna, ben, cleo], "before", "I am moving")
    identity = ben.status()["id"]
    assert ben.run_cli("leave").returncode == 0
    assert ben.wait_for_exit() == 0
    ben.data_dir = ben.data_dir.rename(lab.home / "another machine")
    before, ben.listen = ben.address, f"{loopback_host()}:0"
    ben.launch()
    ben.wait_until_up()
    assert ben.address != before
    lab.wait_for_all_alive([anna, ben, cleo])
    lab.wait_for_member([anna, cleo], "ben", address=ben.address, id=identity)
    assert set(ben.ids()) == said
    said |= {ben.say("here I am"), cleo.say("welcome")}
    lab.wait_for_each(
        [anna, ben, cleo], lambda node: set(node.ids()) == said, "all hear all"
    )
