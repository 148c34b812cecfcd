"""Tests for backfilling a long history and for retention limits."""

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.history import write_history

pytestmark = pytest.mark.processes


@pytest.mark.promise("durability")
@pytest.mark.parametrize("count", [50_000, pytest.param(10**6, marks=pytest.mark.soak)])
def test_new_node_can_chat_during_backfill_and_resumes_it_after_a_crash(
    lab: Lab, count: int
) -> None:
    """
    Backfill fetches the newest messages first, so the new node is usable long before it
    has the full history. A crash halfway through does not discard its progress.
    """
    timeout = 300 if count < 10**6 else 1800
    write_history(lab.home / "old", count)
    old = lab.launch("old")
    lab.wait_for(old.is_up, f"a node with {count} messages is up")
    assert old.entries() >= count

    new = lab.start("new", seeds=[old])
    lab.wait_for(lambda: new.names("alive") == {"old", "new"}, "the nodes have met")
    lab.wait_for(
        lambda: history_page(new) == history_page(old), "the newest page arrives"
    )
    oldest = history_page(new)[0]
    lab.wait_for(lambda: history_page(new, oldest) == history_page(old, oldest))
    arrival_numbers = [row["n"] for row in new.run_json("history", "lobby")]
    assert max(arrival_numbers) < count * 0.9, "the newest messages should arrive early"

    greeting = new.say("I am new here")
    reply = old.say("welcome")
    lab.wait_for(lambda: greeting in history_page(old), "the greeting arrives")
    lab.wait_for(lambda: reply in history_page(new), "the reply arrives")

    lab.wait_for(lambda: new.entries() > count * 0.5, "backfill reaches 50%", timeout)
    new.kill()
    # Pause the old node, so that only persisted entries are counted after the restart.
    old.freeze()
    new.restart()
    lab.record_timing("percent of history persisted", 100 * new.entries() / count)
    assert new.entries() > count * 0.3

    old.thaw()
    lab.wait_for(lambda: new.entries() == old.entries(), "backfill completes", timeout)
    assert history_page(new) == history_page(old)


def history_page(node: NodeProcess, before: str | None = None) -> list[str]:
    """Return the IDs on the lobby's newest page, or on the page before a given ID."""
    options = [] if before is None else ["--before", before]
    return [row["id"] for row in node.run_json("history", "lobby", *options)]


def test_short_retention_on_one_node_does_not_affect_the_others(lab: Lab) -> None:
    """Ben deletes messages after 8 s and does not fetch them again. Anna keeps them."""
    short_retention = lab.config_option(
        "[retention]\nmax_age = 8\ntrim_interval = 0.5\n"
    )
    anna = lab.start("anna")
    ben = lab.start("ben", *short_retention, seeds=[anna])
    follower = ben.follow("tail", "lobby")  # Its output outlasts retention.
    lab.wait_for(lambda: anna.run_in_process("say", "lobby", "old") and follower.rows)
    old_ids = [follower.rows[0]["id"], ben.say("old, too")]

    lab.wait_for(lambda: ben.ids() == [], "the messages expire on ben")
    new_id = ben.say("new")
    lab.wait_for(lambda: new_id in anna.ids(), "anna receives ben's message")
    assert set(old_ids) < set(anna.ids())
    lab.wait_for(lambda: ben.status()["healthy"], "ben reports no missing entries")

    ben.kill()
    ben.restart()
    lab.wait_for_all_alive([anna, ben])
    lab.assert_holds(
        lambda: not set(old_ids) & set(ben.ids()), "expired messages stay deleted", 3
    )

    cleo = lab.start("cleo", seeds=[ben])
    lab.wait_for(
        lambda: set(cleo.ids()) >= {*old_ids, new_id}, "cleo backfills from anna"
    )
