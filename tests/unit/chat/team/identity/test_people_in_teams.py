"""Tests for how a node's table of people reflects its team's roster."""

from itertools import count

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import ChangedKeyError, RefusedError
from gossipchat.base.types import EntryId, PersonId
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.identity.statements import NameStatement, PersonRecord
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind, Role, person_id
from gossipchat.chat.team.roster.changes import sign_grant
from gossipchat.chat.team.roster.statements import TeamRank
from testbed.team_builder import TeamBuilder

ACCOUNT_ID = AccountId("1a")


class Device:
    """The table of people on one device of a team, with a fake disk."""

    def __init__(self, team: TeamBuilder, name: str, nick: str | None = None) -> None:
        self._team = team
        self._name = name
        self._disk: dict[PersonId, PersonRecord] = {}
        self._seqs = count(1)
        self._start(nick)

    @property
    def nicks(self) -> list[str]:
        return [person.nick for person in self.people.all()]

    def restart(self, nick: str | None = None) -> None:
        write = self.people.take_changes().write
        for record in write.records if write else ():
            self._disk[record.id] = record
        self._start(nick)

    def follow(self) -> None:
        self.people.follow(self._team.roster)

    def hear(self, device: str, statement: NameStatement) -> None:
        entry = EntryId(self._team.device(device), 1, next(self._seqs))
        self.people.apply(statement, entry)

    def _start(self, nick: str | None) -> None:
        team = self._team
        self.people = People(
            team.device(self._name),
            self._disk.values(),
            roster=team.roster,
            person=team.person(self._name),
        )
        self.people.local.name_owner(nick or "default", is_default=nick is None)


@pytest.fixture
def team() -> TeamBuilder:
    """Anna is the owner, Carl is an admin, and Bert has linked a phone."""
    team = TeamBuilder.of("anna", "bert", "carl", admins=["carl"])
    team.link("phone", to="bert")
    return team


def invite_as(team: TeamBuilder, device: str, handle: str) -> PersonId:
    """Admit a person under a handle that differs from their device's name."""
    before = team.roster
    team.invite(device)
    team.statements[-1] = sign_grant(
        before,
        team.identities["anna"],
        signer=team.person("anna"),
        person=team.person(device),
        role=TeamRank.MEMBER,
        keep=(),
        devices=[team.proofs[device]],
        handle=handle,
    )
    return team.person(device)


def test_people_on_the_roster_are_listed_before_any_entry_arrives(
    team: TeamBuilder,
) -> None:
    anna, bert, carl = Device(team, "anna").people.all()

    assert [(each.nick, each.role) for each in (anna, bert, carl)] == [
        ("anna", Role.OWNER),
        ("bert", Role.MEMBER),
        ("carl", Role.ADMIN),
    ]
    assert bert.devices == (team.device("bert"), team.device("phone"))
    assert bert.primary_device == team.device("bert")


def test_changes_of_role_and_devices_are_reported(team: TeamBuilder) -> None:
    anna = Device(team, "anna")
    anna.people.take_changes()

    team.unlink("phone", by="bert")
    team.set_role("bert", TeamRank.ADMIN)
    anna.follow()

    (bert,) = anna.people.take_changes().people
    assert (bert.role, bert.devices) == (Role.ADMIN, (team.device("bert"),))
    assert anna.people.devices.former_of(bert.id) == (team.device("phone"),)


def test_highest_numbered_rename_wins_across_a_persons_devices(
    team: TeamBuilder,
) -> None:
    anna = Device(team, "anna")
    bert = team.person("bert")

    anna.hear("phone", NameStatement(person=bert, number=2, handle="robert"))
    anna.hear("bert", NameStatement(number=1, handle="bertie"))
    assert anna.nicks == ["anna", "carl", "robert"]

    anna.hear("bert", NameStatement(number=3, handle="bert"))
    assert anna.nicks == ["anna", "bert", "carl"]
    assert not anna.people.get(bert).has_changed_key


@pytest.mark.parametrize("nick", [None, "myphone"])
def test_freshly_linked_device_does_not_rename_its_person(
    team: TeamBuilder, nick: str | None
) -> None:
    phone = Device(team, "phone", nick)
    assert phone.people.take_changes().statements == []

    phone.hear("bert", NameStatement(number=1, handle="robert"))
    phone.restart(nick)

    assert phone.people.get(phone.people.owner).nick == "robert"
    assert phone.people.take_changes().statements == []


def test_linked_device_renames_its_person_when_its_nick_option_changes(
    team: TeamBuilder,
) -> None:
    phone = Device(team, "phone")
    phone.hear("bert", NameStatement(number=4, handle="robert"))

    phone.restart("bob")

    (statement,) = phone.people.take_changes().statements
    assert (statement.handle, statement.number) == ("bob", 5)
    assert statement.person == team.person("bert")


def test_rename_on_another_device_is_not_undone(team: TeamBuilder) -> None:
    laptop = Device(team, "bert")
    laptop.people.local.rename(laptop.people.owner, "robert")
    laptop.people.take_changes()

    person = team.person("bert")
    laptop.hear("phone", NameStatement(person=person, number=2, handle="bob"))

    assert laptop.people.get(person).nick == "bob"
    assert laptop.people.take_changes().statements == []


@pytest.mark.promise("team-members")
def test_entry_is_attributed_only_to_a_person_who_owns_its_device(
    team: TeamBuilder,
) -> None:
    anna = Device(team, "anna")
    sender_of = anna.people.devices.sender_of
    bert = team.person("bert")
    phone = team.device("phone")

    assert sender_of(phone, OWNER, bert) == bert
    assert sender_of(phone, ACCOUNT_ID, bert) == person_id(phone, ACCOUNT_ID)
    assert sender_of(phone, OWNER, None) is None
    assert sender_of(team.device("carl"), OWNER, bert) is None

    anna.hear("carl", NameStatement(person=bert, number=9, handle="fool"))
    assert anna.nicks == ["anna", "bert", "carl"]

    team.unlink("phone", by="bert")
    anna.follow()
    assert sender_of(phone, OWNER, bert) == bert


def test_person_field_of_an_entry_cannot_be_used_for_impersonation_outside_a_team(
    team: TeamBuilder,
) -> None:
    people = People(team.device("anna"))
    bert = team.person("bert")
    carl = team.device("carl")

    people.apply(NameStatement(person=bert, number=9, handle="x"), EntryId(carl, 1, 1))

    assert bert not in people
    assert people.devices.sender_of(carl, OWNER, bert) == team.person("carl")


@pytest.mark.promise("team-members")
def test_handle_assigned_by_the_roster_wins_over_an_earlier_self_chosen_one(
    team: TeamBuilder,
) -> None:
    """
    Carl falsely announces that he joined under the handle "dora". When the real Dora is
    invited later, she gets the handle, the move is announced, and Carl's nick gets a
    suffix.
    """
    anna = Device(team, "anna")
    anna.hear("carl", NameStatement(number=1, handle="dora", is_renamed=False))

    team.invite("dora")
    anna.follow()

    dora = anna.people.get(team.person("dora"))
    assert (dora.nick, dora.has_changed_key) == ("dora", True)
    assert anna.people.get(team.person("carl")).nick.startswith("dora~")


def test_person_cannot_mark_themselves_as_removed(team: TeamBuilder) -> None:
    anna = Device(team, "anna")

    anna.hear("carl", NameStatement(number=1, handle="carl", is_removed=True))

    assert "carl" in anna.nicks


@pytest.mark.parametrize(
    ("handle", "nick"), [("bert~1a2b", "bert1a2b"), ("\x1b[2J a", "[2Ja"), ("", "user")]
)
def test_invalid_handle_in_the_roster_is_converted_to_a_valid_one(
    team: TeamBuilder, handle: str, nick: str
) -> None:
    person = invite_as(team, "dora", handle)

    assert Device(team, "anna").people.get(person).nick == nick


@pytest.mark.parametrize("is_newcomer", [False, True])
def test_handle_of_a_removed_person_goes_to_the_next_one_who_is_invited_with_it(
    team: TeamBuilder, is_newcomer: bool
) -> None:
    anna = Device(team, "anna")
    team.remove("bert")
    anna.follow()
    assert anna.nicks == ["anna", "carl"]
    assert anna.people.get(team.person("bert")).nick == "bert"

    successor = invite_as(team, "laptop", "bert")
    anna.follow()
    people = Device(team, "carl").people if is_newcomer else anna.people

    assert people.nicks.resolve("bert").id == successor
    assert people.get(successor).is_new_holder_for(people.owner) is not is_newcomer
    removed = people.get(team.person("bert"))
    assert (removed.is_removed, removed.devices, removed.role) == (True, (), None)
    assert removed.nick.startswith("bert~")


def test_member_who_takes_a_removed_persons_handle_gets_a_changed_key_warning(
    team: TeamBuilder,
) -> None:
    team.remove("bert")
    anna = Device(team, "anna")

    anna.hear("carl", NameStatement(number=1, handle="bert"))

    with pytest.raises(ChangedKeyError):
        anna.people.trust.require(team.person("carl"), anna.people.owner)


def test_bot_is_removed_with_its_device_and_restored_if_the_removal_is_undone(
    team: TeamBuilder,
) -> None:
    anna = Device(team, "anna")
    statement = NameStatement(
        account=ACCOUNT_ID, number=1, handle="cron", kind=PersonKind.BOT
    )
    anna.hear("phone", replace(statement, person=team.person("bert")))
    bot = anna.people.nicks.resolve("cron")

    team.unlink("phone", by="bert")
    anna.follow()
    assert anna.people.get(bot.id) == replace(bot, is_removed=True, devices=())
    assert "cron" not in anna.nicks

    team.statements.pop()
    anna.follow()
    assert anna.people.get(bot.id) == bot


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_discarded_rename_does_not_change_whether_a_moved_nick_is_confirmed(
    team: TeamBuilder, is_confirmed: bool
) -> None:
    anna = Device(team, "anna")
    team.remove("bert")
    new = invite_as(team, "laptop", "bert")
    anna.follow()
    if is_confirmed:
        anna.people.trust.accept_key(new, anna.people.owner)

    anna.hear("laptop", NameStatement(number=1, handle="other"))
    anna.people.retract(new)

    assert anna.people.get(new).nick == "bert"
    assert anna.people.get(new).has_changed_key != is_confirmed


def test_server_has_no_account_to_chat_with(team: TeamBuilder) -> None:
    team.add_server("hub")
    people = Device(team, "hub").people

    with pytest.raises(RefusedError, match="this node is a server"):
        people.local.require_account(people.owner)


def test_republished_name_from_another_device_gets_a_higher_number(
    team: TeamBuilder,
) -> None:
    phone = Device(team, "phone")
    phone.hear("bert", NameStatement(number=4, handle="robert"))

    phone.people.local.republish(team.person("bert"))

    (statement,) = phone.people.take_changes().statements
    assert (statement.handle, statement.number) == ("robert", 5)


def test_warning_about_a_changed_key_ends_when_the_person_is_removed(
    team: TeamBuilder,
) -> None:
    anna = Device(team, "anna")
    team.remove("bert")
    invite_as(team, "laptop", "bert")
    anna.follow()
    assert anna.people.trust.warnings()

    team.remove("laptop")
    anna.follow()

    assert not anna.people.trust.warnings()
