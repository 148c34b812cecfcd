"""A server is on the roster, but every node refuses to treat it as a person."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, UnknownPersonError, UsageError
from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.files.members import rank_members
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.identity.statements import NameStatement, ServerProfile
from gossipchat.chat.team.joining.inviter import Inviter
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind
from gossipchat.chat.team.roster.changes import sign_grant
from gossipchat.chat.team.roster.statements import (
    FormerDevice,
    RosterStatement,
    TeamRank,
    prove_first_device,
)
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder

PROFILE = ServerProfile(address="chat.example.com:7946", warnings=("disk on fire",))


@pytest.fixture
def team() -> TeamBuilder:
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    return team


def people_on(team: TeamBuilder, name: str) -> People:
    return People(team.device(name), roster=team.roster, person=team.person(name))


def publish(team: TeamBuilder, people: People, author: str, **fields: Any) -> None:
    statement = NameStatement.decode(NameStatement(number=5, **fields).encode())
    assert statement is not None
    people.apply(statement, EntryId(team.device(author), 0, 1))


def test_server_cannot_get_a_role_or_a_second_device(team: TeamBuilder) -> None:
    with pytest.raises(UsageError, match="lowest role"):
        team.set_role("hub", TeamRank.ADMIN)
    with pytest.raises(UsageError, match="one device"):
        team.link("spare", to="hub")
    inviter = Inviter(
        roster=team.roster, key=team.identities["hub"], person=team.person("hub")
    )
    with pytest.raises(RefusedError, match="a server cannot invite"):
        inviter.require_authority(is_for_device=True)


@pytest.mark.parametrize("name", ["bert", "hub"])
def test_owner_cannot_turn_a_person_into_a_server_or_back(
    team: TeamBuilder, name: str
) -> None:
    proof = team.proofs[name]
    with pytest.raises(UsageError, match="valid device proof"):
        sign_grant(
            team.roster,
            team.identities["anna"],
            signer=team.person("anna"),
            person=proof.person,
            role=TeamRank.MEMBER,
            keep=(),
            devices=[replace(proof, is_server=not proof.is_server)],
        )


def test_member_cannot_list_a_server_among_their_former_devices(
    team: TeamBuilder,
) -> None:
    """After their removal, every node would take them for a former server."""
    key = team.identities["bert"]
    as_server = prove_first_device(
        team.team, key, encryption_key_for(key), is_server=True
    )
    spare = team.link("spare", to="bert").body
    forged = replace(spare, former=(FormerDevice(proof=as_server, is_removed=False),))

    with pytest.raises(UsageError, match="not a server"):
        RosterStatement.sign(team.team, key, forged)


def test_server_cannot_be_addressed_and_leaves_its_name_free(team: TeamBuilder) -> None:
    people = people_on(team, "anna")
    hub = team.person("hub")

    assert [person.nick for person in people.all()] == ["anna", "bert"]
    assert people.devices.encryption_keys_of(hub) == {}
    for reference in ("hub", hub):
        with pytest.raises(UnknownPersonError):
            people.nicks.resolve(reference)
    assert people.local.rename(people.owner, "hub").nick == "hub"


def test_receivers_ignore_a_server_that_poses_as_a_person(team: TeamBuilder) -> None:
    people = people_on(team, "anna")
    device = team.device("hub")

    publish(team, people, "hub", handle="boss")

    assert people.nicks.find("boss") is None
    assert people.devices.sender_of(device, OWNER, None) is None
    assert people.devices.sender_of(device, OWNER, team.person("hub")) is None
    assert people.devices.sender_of(device, AccountId("b07"), None) is not None


def test_servers_are_asked_first_to_keep_every_file(team: TeamBuilder) -> None:
    hub = team.device("hub")
    laptops = [AuthorKey(bytes([number]) * 32) for number in range(20)]
    members: Any = SimpleNamespace(
        storing_members=lambda: iter([*laptops, hub]),
        is_server=team.roster.servers.__contains__,
        node_of=lambda device: device,
    )
    for number in range(20):
        file: Any = SimpleNamespace(id=bytes([number]), uploader=team.device("anna"))
        assert rank_members(members, file, 2)[0] == hub


def test_only_a_server_has_a_profile_and_it_outlives_the_removal(
    team: TeamBuilder,
) -> None:
    people = people_on(team, "anna")
    for author in ("hub", "bert"):
        publish(
            team, people, author, handle="other", kind=PersonKind.SERVER, server=PROFILE
        )
    team.remove("hub")
    people.follow(team.roster)
    write = people.records.take_write()
    assert write is not None
    restarted = People(team.device("anna"), write.records, roster=team.roster)

    for each in (people, restarted):
        assert each.server_profiles() == {team.person("hub"): PROFILE}
        assert each.get(team.person("hub")).handle == "hub"
        assert [person.nick for person in each.all()] == ["anna", "bert"]
        assert each.devices.former_of(team.person("hub")) == ()
