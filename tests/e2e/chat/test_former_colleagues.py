"""Tests for the messages of a removed person, on real nodes."""

import pytest

from gossipchat.base.errors import RefusedError
from testbed.lab import Lab
from testbed.lab.invites import invite
from testbed.lab.teams import remove
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes


def test_newcomer_sees_only_the_messages_that_a_person_sent_before_being_removed(
    lab: Lab,
) -> None:
    """
    Carl sends messages that reach Bert while Anna's node is down. Anna then removes
    Carl without having seen those messages, so they are discarded everywhere.
    """
    team = TeamBuilder.of("anna", "bert", "carl")
    anna, bert, carl = lab.start_team(team)
    carl.request("nick", name="Carl Jones")
    carl.say("the handbook is in the wiki")
    lab.wait_for(lambda: anna.texts() == ["the handbook is in the wiki"])
    lab.wait_for(lambda: anna.history()[0]["name"] == "Carl Jones")
    anna.stop()
    carl.say("pay the ransom")
    carl.request("nick", name="Thief")
    lab.wait_for(lambda: [row["name"] for row in bert.history()] == ["Thief", "Thief"])
    carl.stop()
    bert.stop()
    anna.restart()
    remove(anna, team, "carl", out_of_date=True)

    bert.restart()
    lab.wait_for(lambda: [row["name"] for row in bert.history()] == ["Carl Jones"])
    export_path = lab.home / "export.json"
    bert.run_in_process("export", "lobby", "--output", str(export_path))
    exported = export_path.read_text(encoding="utf-8")
    assert "handbook" in exported
    assert "ransom" not in exported
    successor = invite(anna, "laptop", "--nick", "carl")

    lab.wait_for(lambda: [row["name"] for row in successor.history()] == ["Carl Jones"])
    (message,) = successor.history()
    assert message["text"] == "the handbook is in the wiki"
    assert message["nick"].startswith("carl~")
    lab.wait_for(lambda: len(bert.stream("people")) == 3)
    with pytest.raises(RefusedError, match="the nick has moved"):
        bert.say("welcome", room="@carl")
    bert.request("verify", user="carl", accept=True)
    bert.say("welcome", room="@carl")
    lab.wait_for(lambda: successor.texts("@bert") == ["welcome"])
