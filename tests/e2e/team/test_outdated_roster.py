"""Tests of a node that restarts without the latest changes to its team's roster."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes


@contextmanager
def unwritable_roster(node: NodeProcess) -> Iterator[None]:
    """
    Make a node's attempts to save its roster fail, while its database stays writable.

    This happens on a full disk if the write-ahead log still has unused space.
    """
    obstacle = node.data_dir / "team/state.msgpack.new"
    obstacle.mkdir()
    yield
    obstacle.rmdir()


def arrival_numbers(node: NodeProcess, text: str) -> set[int]:
    return {row["n"] for row in node.messages_by_arrival() if row["text"] == text}


def is_storage_failing(node: NodeProcess) -> bool:
    return not node.status()["storage"]["ok"]


def start_new_member(lab: Lab, team: TeamBuilder, seed: NodeProcess) -> NodeProcess:
    """
    Invite and start Bert. The seed learns of the invitation only when he connects.
    """
    team.invite("bert")
    team.install("bert", lab.home / "bert")
    return lab.start("bert", seeds=[seed])


@pytest.mark.promise("team-recovery")
def test_message_is_not_delivered_twice_if_the_admission_of_its_sender_was_not_saved(
    lab: Lab,
) -> None:
    """
    If Anna's node stored Bert's message, it would discard the message after the
    restart, and then restore it with a new arrival number. The soak test found this
    with seed 5.
    """
    team = TeamBuilder.of("anna")
    (anna,) = lab.start_team(team)
    with unwritable_roster(anna):
        bert = start_new_member(lab, team, seed=anna)
        bert.say("hello")
        lab.wait_for(lambda: is_storage_failing(anna) or anna.texts())
        numbers = arrival_numbers(anna, "hello")
        anna.kill()

    anna.restart()
    bert.say("after the restart")
    lab.wait_for_texts([anna], "hello", "after the restart")

    assert len(numbers | arrival_numbers(anna, "hello")) == 1


@pytest.mark.promise("team-recovery")
def test_message_is_not_delivered_twice_if_the_removal_of_its_sender_was_not_saved(
    lab: Lab,
) -> None:
    """
    Anna removes Cara without having received her message. If Bert's node hid the
    message, it would restore it with a new arrival number after the restart.
    """
    team = TeamBuilder.of("anna", "bert", "cara")
    bert, cara = lab.start_team(team, "bert", "cara")
    cara.say("too late")
    numbers = lab.wait_for(lambda: arrival_numbers(bert, "too late"))
    team.remove("cara")
    team.install("anna", lab.home / "anna")
    with unwritable_roster(bert):
        anna = lab.start("anna", seeds=[bert])
        lab.wait_for(lambda: is_storage_failing(bert) or not bert.texts())
        lab.wait_for(lambda: "cara" not in bert.members())
        for node in (anna, bert, cara):
            node.kill()

    bert.restart()
    assert lab.wait_for(lambda: arrival_numbers(bert, "too late")) == numbers

    anna.restart()
    lab.wait_for(lambda: not bert.texts())


def test_node_catches_up_without_a_restart_once_it_can_save_its_roster(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna")
    (anna,) = lab.start_team(team)
    with unwritable_roster(anna):
        bert = start_new_member(lab, team, seed=anna)
        bert.say("hello")
        lab.wait_for(lambda: is_storage_failing(anna))
        assert "state.msgpack" in anna.run_cli("say", "lobby", "refused").stderr

    lab.wait_for_texts([anna], "hello")
    anna.say("welcome")

    lab.wait_for_texts([anna, bert], "hello", "welcome")
    assert not is_storage_failing(anna)
