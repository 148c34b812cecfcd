"""Tests for the devices that a server hosts, with real replication and stores."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from gossipchat.chat.model.bodies import Say
from gossipchat.errors import GossipChatError
from gossipchat.identity.roster.changes import sign_device_list, sign_grant
from gossipchat.identity.roster.evaluation import evaluate
from gossipchat.identity.roster.statements import RosterStatement, TeamRank
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.unit.api.builders import InMemoryClient
from tests.unit.node.builders import outcome


@pytest.fixture
def builder() -> TeamBuilder:
    builder = TeamBuilder.of("anna", "bert", "cleo")
    builder.add_server("hub")
    return builder


def texts(team: InlineTeam, name: str, room: str) -> list[str]:
    """Return a conversation as a person sees it on the server."""
    client = InMemoryClient(team["hub"], person=team.builder.person(name))
    return [message["text"] for message in client.items_of("history", room=room)]


@pytest.mark.promise("admins")
def test_hosted_device_cannot_sign_roster_changes(builder: TeamBuilder) -> None:
    builder.host("phone", on="hub", to="anna")
    roster = builder.roster
    key = builder.hosted["phone"].signing_key
    anna = builder.person("anna")
    attempts: list[Callable[[], RosterStatement]] = [
        lambda: sign_grant(
            roster,
            key,
            signer=anna,
            person=builder.person("bert"),
            role=None,
            keep=(),
            devices=[],
        ),
        lambda: sign_device_list(
            roster, key, person=anna, devices=[builder.proofs["phone"]]
        ),
    ]

    for attempt in attempts:
        try:
            statement = attempt()
        except GossipChatError:
            continue
        result = evaluate(builder.team, [*builder.statements, statement])
        assert result.devices == roster.devices


def test_hosted_device_cannot_be_passed_off_as_a_computer(builder: TeamBuilder) -> None:
    builder.host("wren", on="hub")
    builder.proofs["wren"] = proof = replace(builder.proofs["wren"], host=None)

    with pytest.raises(GossipChatError):
        sign_grant(
            builder.roster,
            builder.identities["anna"],
            signer=builder.person("anna"),
            person=proof.person,
            role=TeamRank.ADMIN,
            keep=(),
            devices=[proof],
        )


@pytest.mark.promise("removal")
def test_removing_a_host_removes_its_devices_and_keeps_their_messages(
    builder: TeamBuilder,
) -> None:
    """Bert, an admin, removes the server on which the owner has a device too."""
    builder.set_role("bert", TeamRank.ADMIN)
    team = InlineTeam(builder)
    for view in (team.host("phone", on="hub", to="anna"), team.host("wren", on="hub")):
        view.send(view.conversation("#lobby"), Say(text="before"))
    team.run()

    team.remove("hub", by="bert")
    team.announce("anna", "bert", "cleo")

    assert set(builder.roster.devices) == set(
        map(builder.device, ("anna", "bert", "cleo"))
    )
    assert team["cleo"].texts() == ["before", "before"]


@pytest.mark.promise("private-rooms")
def test_people_on_one_host_get_nothing_of_each_other(builder: TeamBuilder) -> None:
    """Cleo is invited without history to a room that the server reads for Bert."""
    team = InlineTeam(builder)
    team.host("bert's", on="hub", to="bert")
    cleo = team.host("cleo's", on="hub", to="cleo")
    anna = team["anna"]
    anna.api.call("create_room", room="plans", private=True)
    anna.api.call("invite_to", room="&plans", user="bert")
    anna.say("early", "&plans")
    anna.say("for bert", "@bert")
    team.run()
    anna.api.call("invite_to", room="&plans", user="cleo")
    anna.say("late", "&plans")
    team.run(5)

    assert texts(team, "bert", "&plans") == ["early", "late"]
    assert texts(team, "cleo", "&plans") == team["cleo"].texts("&plans") == ["late"]
    assert texts(team, "cleo", "@anna") == []
    berts = team["bert"].owner.direct(anna.people.owner)
    assert isinstance(outcome(cleo.send(berts, Say(text="x")))[0], GossipChatError)

    builder.unlink("bert's", by="bert", tips=team.tips_on("bert"))
    team.announce(*team.nodes)

    assert texts(team, "cleo", "&plans") == ["late"]
    assert team["hub"].people.local_account(builder.person("bert")) is None


@pytest.mark.promise("restarts")
def test_hosted_device_writes_on_after_its_host_restarts(builder: TeamBuilder) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    for text in ("one", "two"):
        client = InMemoryClient(team["hub"], person=builder.person("bert"))
        client.call("say", room="@anna", text=text)
        team.run()
        team["hub"].restart()
        team.connect(*team.nodes)

    assert texts(team, "bert", "@anna") == ["one", "two"]
    assert team["anna"].texts("@bert") == team["bert"].texts("@anna") == ["one", "two"]
