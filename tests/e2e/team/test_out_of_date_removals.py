"""Honest removals from a computer that has been off while others kept chatting."""

import shutil
from collections.abc import Sequence
from contextlib import closing

import pytest

from gossipchat.base.errors import ConfirmationNeededError
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import invite
from testbed.lab.servers import add_server, start_server, wait_for_server
from testbed.lab.terminal import PtyProcess
from testbed.team_builder import TeamBuilder
from tests.e2e.team.phones import open_link

pytestmark = pytest.mark.processes

NOTE = "handover note"

REMOVALS = {
    "person": ("team", "remove", "cara"),
    "device": ("team", "remove", "cara", "--device=laptop"),
    "server": ("server", "remove", "hub"),
}


def start_and_miss_note(
    lab: Lab, remover_name: str, subject: str
) -> tuple[NodeProcess, NodeProcess]:
    """
    Have Cara write a note while the remover's computer is off, and stop every node.

    Returns:
        The remover's node, and the only other one that has the note.
    """
    team = TeamBuilder.of("anna", "adam", "cara", admins=["adam"])
    team.link("laptop", to="cara")
    author_name = "laptop" if subject == "device" else "cara"
    anna, adam, author = lab.start_team(team, "anna", "adam", author_name)
    remover, witness = (anna, adam) if remover_name == "anna" else (adam, anna)
    if subject == "server":
        hub = start_server(lab, "hub", "--no-certificate", "--web=tcp:0")
        add_server(anna, hub)
        for node in (adam, author):
            wait_for_server(node, hub)
        with open_link(author.run_in_process("phone", "--yes").stdout) as phone:
            phone.request("say", room="#lobby", text="hello")
            lab.wait_for(lambda: "hello" in remover.texts())
            remover.kill()
            phone.request("say", room="#lobby", text=NOTE)
    else:
        remover.kill()
        author.say(NOTE)
    lab.wait_for(lambda: NOTE in witness.texts())
    witness.leave()
    for node in lab.nodes:
        if node not in (remover, witness):
            node.kill()
    return remover, witness


def wait_for_same_roster(lab: Lab, nodes: Sequence[NodeProcess]) -> None:
    first, second = nodes
    lab.wait_for(lambda: first.status()["team"] == second.status()["team"])


@pytest.mark.promise("removal")
@pytest.mark.parametrize("subject", REMOVALS)
@pytest.mark.parametrize("remover_name", ["anna", "adam"], ids=["owner", "admin"])
def test_removal_waits_for_messages_that_colleagues_have_read(
    lab: Lab, remover_name: str, subject: str
) -> None:
    """The remover wants to end someone's access, and not to delete what they wrote."""
    remover, witness = start_and_miss_note(lab, remover_name, subject)
    remover.restart()
    roster = remover.status()["team"]

    refusal = remover.run_in_process(*REMOVALS[subject], "--yes")

    assert refusal.returncode == 1
    explanation = " ".join(refusal.stderr.split())
    assert "has reached nobody" in explanation
    assert "--out-of-date" in explanation
    assert f"{witness.name} (last seen" in explanation
    assert remover.status()["team"] == roster

    witness.restart()
    lab.wait_for(lambda: remover.links() > 0)
    removal = remover.run_in_process(*REMOVALS[subject], "--yes")

    assert removal.returncode == 0, removal
    assert remover.status()["team"] != roster
    wait_for_same_roster(lab, [remover, witness])
    remover.say("done")
    lab.wait_for_each([remover, witness], lambda node: "done" in node.texts())
    assert NOTE in remover.texts()
    assert NOTE in witness.texts()


def test_stolen_device_can_be_removed_during_an_outage(lab: Lab) -> None:
    """Anna wants the thief out now, and accepts that the note may be lost."""
    anna, adam = start_and_miss_note(lab, "anna", "device")
    anna.restart()

    command = ("gossipchat", *REMOVALS["device"], f"--data={anna.data_dir}")
    with closing(PtyProcess(lab, *command)) as terminal:
        terminal.wait_for("Go ahead without catching up? [y/N]")
        terminal.type("y")
        terminal.wait_for("device laptop? [y/N]")
        terminal.type("y")
        assert terminal.wait_for_exit() == 0
    anna.run_json(*REMOVALS["person"], "--yes", "--out-of-date")

    adam.restart()
    lab.wait_for(lambda: "cara" not in [row["nick"] for row in adam.stream("people")])


def test_open_link_to_a_silent_neighbor_does_not_count_as_contact(lab: Lab) -> None:
    """A laptop that has just woken is in this state."""
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert", "cara"), "anna", "bert")
    lab.wait_for(lambda: anna.links() == 1)
    assert not anna.request("remove", user="cara", preview=True)["out_of_date"]

    bert.freeze()

    with pytest.raises(ConfirmationNeededError, match="has reached nobody"):
        anna.request("remove", user="cara")


def test_restored_computer_catches_up_before_it_links_a_device(lab: Lab) -> None:
    """Its list of devices would conflict with the one that it has forgotten."""
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert"), "anna", "bert")
    backup = str(lab.home / "backup")
    anna.run_json("backup", backup)
    laptop = invite(anna, "laptop", device=True)
    wait_for_same_roster(lab, [anna, bert])
    for node in (anna, bert, laptop):
        node.stop()
    shutil.rmtree(anna.data_dir)
    anna.run_json("restore", backup)
    anna.restart()

    refusal = anna.run_in_process("invite", "--device", "--yes")
    assert "has reached nobody" in refusal.stderr
    assert not anna.stream("invites")
    assert anna.run_json("invite", "--device", "--out-of-date")

    bert.restart()
    lab.wait_for_all_alive([anna, bert])
    desktop = invite(anna, "desktop", device=True)
    laptop.restart()
    for node in (laptop, desktop):
        node.say(f"from {node.name}")
    lab.wait_for(lambda: {"from laptop", "from desktop"} <= set(bert.texts()))
    assert not anna.stream("team")[0]["void_changes"]
