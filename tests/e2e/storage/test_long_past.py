"""A long history: who has it, who lacks it, and who does not want it."""

import pytest

from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.history import write_history

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("lines", [10**5, pytest.param(10**6, marks=pytest.mark.soak)])
def test_who_joins_100000_messages_reads_the_newest_and_chats_at_once(
    lab: Lab, lines: int
) -> None:
    """A node that has them starts at once; who is killed half-way ends whole."""
    patience = 300 if lines == 10**5 else 1800
    write_history(lab.home / "old", lines)
    old = lab.launch("old")
    lab.wait_for(old.is_up, f"a node with {lines} messages is up")
    assert old.entries() >= lines
    new = lab.start("new", seeds=[old])
    lab.wait_for(lambda: new.names("alive") == {"old", "new"}, "new lists all")
    lab.wait_for(lambda: page(new) == page(old), "new has the newest page")
    oldest = page(new)[0]
    lab.wait_for(lambda: page(new, oldest) == page(old, oldest))
    arrived = [row["n"] for row in new.run_json("history", "lobby")]
    assert max(arrived) < lines * 0.9, "the newest came last"
    asked, answered = new.say("I am new here"), old.say("welcome")
    lab.wait_for(lambda: asked in page(old), "new is heard")
    lab.wait_for(lambda: answered in page(new), "new hears")
    lab.wait_for(lambda: new.entries() > lines * 0.4, "new has nearly half", patience)
    new.kill()
    old.freeze()  # so that what new has after its start is what it has kept
    new.restart()
    lab.record_timing("per cent that new has kept", 100 * new.entries() / lines)
    assert new.entries() > lines * 0.3
    old.thaw()
    lab.wait_for(lambda: new.entries() == old.entries(), "new has all", patience)
    assert page(new) == page(old)


def page(node: NodeProcess, before: str | None = None) -> list[str]:
    """The ids of a page of a room, the newest one or that *before* another id."""
    options = [] if before is None else ["--before", before]
    return [row["id"] for row in node.run_json("history", "lobby", *options)]


def test_a_node_that_keeps_seconds_among_nodes_that_keep_all(lab: Lab) -> None:
    """What is too old goes here, is not asked for again, and stays with the others."""
    short = lab.config_option("[store]\nmax_age = 8\ntrim_interval = 0.5\n")
    anna = lab.start("anna")
    ben = lab.start("ben", *short, seeds=[anna])
    shown = ben.follow("tail", "lobby")  # it remembers what ben lets go of
    lab.wait_for(lambda: anna.run_in_process("say", "lobby", "old") and shown.rows)
    old = [shown.rows[0]["id"], ben.say("old, too")]
    lab.wait_for(lambda: ben.ids() == [], "ben has let go of it")
    new = ben.say("new")
    lab.wait_for(lambda: new in anna.ids(), "anna hears ben")
    assert set(old) < set(anna.ids())
    lab.wait_for(lambda: ben.status()["healthy"], "nothing is missing to ben")
    ben.kill()
    ben.restart()
    lab.wait_for_all_alive([anna, ben])
    lab.assert_holds(lambda: not set(old) & set(ben.ids()), "it stays away", 3)
    cleo = lab.start("cleo", seeds=[ben])
    lab.wait_for(lambda: set(cleo.ids()) >= {*old, new}, "cleo gets all from anna")
