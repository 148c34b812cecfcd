"""Tests that an attacker cannot make descriptions of roster changes misleading."""

import pytest

from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.team.roster_text import RosterText
from gossipchat.chat.team.roster.changes import sign_device_list
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.statements import TeamRank
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam


def text_on_owners_node(team: TeamBuilder, **device_names: str) -> RosterText:
    node = InlineTeam(team)["anna"]
    for device, name in device_names.items():
        chat_of(node.peer).people.devices.set_name(team.device(device), name)
    return RosterText(team.roster, node.people)


@pytest.mark.promise("theft")
def test_device_name_cannot_forge_text_in_the_description_of_a_roster_change() -> None:
    team = TeamBuilder.of("anna", "bert", admins=["bert"])
    invitation = team.invite("carl", by="bert")
    text = text_on_owners_node(team, bert="pc (0123), removed dora." + " " * 100)

    details = text.details(invitation)

    assert text.statement(invitation) == "bert invited carl as a member."
    assert details.startswith("Signed on 'pc (0123), removed dora.")
    assert " " * 20 not in details
    assert f"({team.device('bert').hex()[:16]}). Gives access to" in details


@pytest.mark.promise("theft")
def test_leave_request_description_reveals_a_device_planted_in_the_request() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("planted", to="bert")
    request = sign_device_list(
        team.roster,
        team.identities["bert"],
        person=team.person("bert"),
        devices=[team.proofs["bert"], team.proofs["planted"]],
        leaving=[],
    )

    assert "planted" in text_on_owners_node(team).statement(request)


@pytest.mark.promise("removal")
def test_report_warns_that_a_device_may_have_signed_a_change_after_its_removal() -> (
    None
):
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    before = team.roster
    team.remove("bert")
    forged = team.remove("carl", by="bert", view=before)
    unmet = RosterEdit(person=team.person("carl"), is_removal=True)

    report = text_on_owners_node(team).void(forged, unmet)

    assert "may have signed this only afterward" in report


@pytest.mark.parametrize(
    ("handle", "is_shown"), [("dora", True), ("dora, removed anna", False)]
)
def test_handle_of_an_unknown_person_is_shown_only_if_it_is_valid(
    handle: str, is_shown: bool
) -> None:
    stranger = TeamBuilder(seed=1).person("anna")

    nick = text_on_owners_node(TeamBuilder()).nick(stranger, handle)

    assert nick.startswith("dora~") == is_shown
    assert " " not in nick


def test_refusal_that_concerns_a_removed_person_says_who_can_help() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.remove("bert")
    text = RosterText(team.roster, FakeNode("anna", team=team).people)
    removal = RosterEdit(person=team.person("bert"), is_removal=True)

    assert "needs --recovery-key" in text.not_permitted(removal, TeamRank.ROOT)
    assert "ask someone with a higher role" in text.not_primary(removal.person)
