"""What the removal of a host does to the endorsements of the devices that it hosted."""

import pytest

from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    endorse_device,
    public_key_of,
    sign_consent,
)
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder


def approve_computer(team: TeamBuilder, *, by: str, view: TeamRoster) -> bytes:
    """Have an admin approve a computer that the hosted device ``phone`` endorsed."""
    key = TeamBuilder(seed=1).identities["anna"]
    person = team.person("phone")
    proof = endorse_device(
        team.team,
        team.hosted["phone"].signing_key,
        team.proofs["phone"],
        public_key_of(key),
        sign_consent(team.team, key, encryption_key_for(key), person),
    )
    editor = RosterEditor(
        roster=view, person=team.person(by), key=team.identities[by], tips={}
    )
    edit = RosterEdit(person=person, link=(proof,), primary=proof.device)
    team.statements += editor.sign(edit, keep=[])
    return proof.device


@pytest.mark.parametrize("remover", ["anna", "adam"])
@pytest.mark.parametrize("approver", ["anna", "ada"])
def test_first_computer_survives_the_concurrent_removal_of_the_server(
    remover: str, approver: str
) -> None:
    team = TeamBuilder.of("anna", "adam", "ada", admins=["adam", "ada"])
    team.add_server("hub")
    team.host("phone", on="hub")
    before = team.roster

    computer = approve_computer(team, by=approver, view=before)
    team.remove("hub", by=remover, view=before)

    assert team.roster.people[team.person("phone")].primary == computer
    assert team.device("phone") not in team.roster.devices


@pytest.mark.promise("admins")
def test_key_from_a_removed_server_cannot_vouch_for_someone_with_a_computer() -> None:
    team = TeamBuilder.of("anna", "adam", "cara", admins=["adam"])
    team.add_server("hub")
    team.host("phone", on="hub", to="cara")
    before = team.roster

    team.remove("hub")
    computer = approve_computer(team, by="adam", view=before)

    assert computer not in team.roster.devices
