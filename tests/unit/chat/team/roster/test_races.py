"""
Pairs of changes to Cara's role and devices, made on the two sides of a partition.

Each change says what its author wanted. After the partition, either that holds, or the
team is told that the change was overruled.
"""

from collections.abc import Callable
from itertools import combinations, product
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor, unmet_intent
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import (
    DeviceProof,
    RosterStatement,
    TeamRank,
)
from gossipchat.chat.team.sync.budgets import DEFAULT_LIMITS
from gossipchat.chat.team.sync.snapshot import RosterSnapshot
from gossipchat.cluster.log.chains import CutoffTip
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.roster.builders import FakeTeam


class Change(NamedTuple):
    by: DeviceProof
    edit: RosterEdit
    holds: Callable[[TeamRoster], bool]


class Office(FakeTeam):
    """A team with two admins, in which Cara has a laptop, a desktop and a tablet."""

    def __init__(self, role: TeamRank = TeamRank.MEMBER, seed: int = 0) -> None:
        super().__init__(seed)
        self.admins = [self.invite(self.owner, TeamRank.ADMIN) for _ in range(2)]
        self.laptop = self.invite(self.owner, role)
        self.cara = self.laptop.person
        self.desktop = self.new_device(self.laptop)
        self.tablet = self.new_device(self.laptop)
        self.list_devices([self.laptop, self.desktop, self.tablet])

    def sets_role(self, role: TeamRank) -> Change:
        edit = RosterEdit(person=self.cara, role=role)
        return Change(
            self.owner, edit, lambda after: after.people[self.cara].role is role
        )

    def links(self) -> Change:
        new = self.new_device(self.laptop)
        edit = RosterEdit(person=self.cara, link=(new,))
        return Change(self.laptop, edit, lambda after: new.device in after.devices)

    def unlinks(self, by: DeviceProof, lost: DeviceProof) -> Change:
        def is_out_with_its_history(after: TeamRoster) -> bool:
            former = after.former_devices.get((self.cara, lost.device))
            return former is not None and list(former.tips) == self.tips[lost.device]

        edit = RosterEdit(person=self.cara, unlink=frozenset([lost.device]))
        return Change(by, edit, is_out_with_its_history)

    def moves_primary(self, by: DeviceProof) -> Change:
        key = self.desktop.device
        edit = RosterEdit(person=self.cara, primary=key)
        return Change(by, edit, lambda after: after.people[self.cara].primary == key)

    def removes(self, by: DeviceProof) -> Change:
        edit = RosterEdit(person=self.cara, is_removal=True)
        return Change(by, edit, lambda after: self.cara not in after.people)

    def every_change(self) -> dict[str, Change]:
        changes = {
            "cara links": self.links(),
            "cara unlinks the tablet": self.unlinks(self.laptop, self.tablet),
            "owner promotes": self.sets_role(TeamRank.ADMIN),
            "owner hands over": self.sets_role(TeamRank.OWNER),
        }
        signers = {"owner": self.owner, "adam": self.admins[0], "ada": self.admins[1]}
        for name, by in signers.items():
            changes[f"{name} unlinks the tablet"] = self.unlinks(by, self.tablet)
            changes[f"{name} unlinks the laptop"] = self.unlinks(by, self.laptop)
            changes[f"{name} moves the primary"] = self.moves_primary(by)
            changes[f"{name} removes"] = self.removes(by)
        return changes

    def sign(self, *changes: Change) -> list[RosterStatement]:
        """Make changes one after the other, without telling the rest of the team."""
        signed: list[RosterStatement] = []
        for by, edit, _ in changes:
            editor = RosterEditor(
                roster=evaluate(self.team, self.statements + signed),
                person=by.person,
                key=self.keys[by.device],
                tips=self.tips,
                recovery_key=self.recovery_key if by == self.owner else None,
            )
            signed += editor.sign(edit, {item.id for item in editor.review(edit)})
        return signed


def reported(roster: TeamRoster) -> list[RosterStatement]:
    return [
        each.statement for each in roster.void if unmet_intent(roster, each.statement)
    ]


@pytest.mark.promise("revocation")
@pytest.mark.parametrize(
    ("roles", "actions"),
    list(
        product(
            ["MEMBER ADMIN", "ADMIN MEMBER", "MEMBER ADMIN MEMBER", "ADMIN OWNER"],
            ["link", "unlink", "link unlink", "unlink link"],
        )
    ),
)
def test_changes_of_role_and_of_ones_own_devices_all_hold(
    roles: str, actions: str
) -> None:
    initial, *later = (TeamRank[name] for name in roles.split())
    office = Office(initial)
    by_owner = [office.sets_role(role) for role in later]
    choices = {
        "link": office.links(),
        "unlink": office.unlinks(office.laptop, office.tablet),
    }
    by_cara = [choices[name] for name in actions.split()]

    office.statements += office.sign(*by_owner) + office.sign(*by_cara)

    wishes = [by_owner[-1], *by_cara]
    assert all(wish.holds(office.roster()) for wish in wishes)
    assert not reported(office.roster())

    # Later changes build on the result.
    for change in (office.links(), office.moves_primary(office.owner)):
        office.statements += office.sign(change)
        wishes.append(change)
        assert all(wish.holds(office.roster()) for wish in wishes)
        assert not reported(office.roster())


def test_cara_links_a_device_while_an_admin_removes_another() -> None:
    office = Office()
    link = office.links()
    removal = office.unlinks(office.admins[0], office.tablet)

    office.statements += office.sign(link) + office.sign(removal)
    office.statements += office.sign(office.sets_role(TeamRank.ADMIN))

    assert link.holds(office.roster())
    assert removal.holds(office.roster())


@pytest.mark.parametrize("seed", range(4))
def test_each_of_two_concurrent_changes_holds_or_is_reported(seed: int) -> None:
    """The seed varies the hashes, which decide between two admins."""
    office = Office(seed=seed)
    changes = office.every_change()
    signed = {name: office.sign(change) for name, change in changes.items()}
    lost = []
    for pair in combinations(changes, 2):
        first, second = pair
        if changes[first].by == changes[second].by:
            continue
        after = evaluate(
            office.team, office.statements + signed[first] + signed[second]
        )
        if office.cara not in after.devices.values():
            assert any(changes[name].edit.is_removal for name in pair)
            continue
        held = [name for name in pair if changes[name].holds(after)]
        told = [name for name in pair if signed[name][-1] in reported(after)]
        if {*held, *told} != set(pair):
            lost.append(pair)
    assert lost == []


@pytest.mark.parametrize("keeps_sign_ins", [True, False])
def test_repeating_an_overruled_removal_repeats_the_choice_about_sign_ins(
    keeps_sign_ins: bool,
) -> None:
    office = Office()
    removal = office.unlinks(office.admins[0], office.laptop)
    edit = replace(removal.edit, keeps_sign_ins=keeps_sign_ins)
    (overruled,) = office.sign(removal._replace(edit=edit))

    office.statements += [overruled, *office.sign(office.sets_role(TeamRank.ADMIN))]

    repeated = unmet_intent(office.roster(), overruled)
    assert repeated is not None
    assert repeated.unlink == edit.unlink
    assert repeated.keeps_sign_ins == keeps_sign_ins
    assert repeated.role is None, "the admin did not ask for a demotion"


def test_thief_cannot_link_a_device_while_the_stolen_laptop_is_being_removed() -> None:
    office = Office()
    by_owner = (
        office.sets_role(TeamRank.ADMIN),
        office.unlinks(office.owner, office.laptop),
    )

    office.statements += office.sign(office.links()) + office.sign(*by_owner)

    assert office.roster().people[office.cara].devices == (
        office.desktop,
        office.tablet,
    )


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("is_by_owner", [True, False])
def test_new_laptop_outlasts_an_admins_concurrent_removal_of_the_old_one(
    seed: int, is_by_owner: bool
) -> None:
    """If only another admin has accepted it, the owner is told and can let it in."""
    office = Office(seed=seed)
    link = office.links()
    edit = RosterEdit(person=office.cara, primary=link.edit.link[0].device)
    move = Change(office.owner if is_by_owner else office.admins[1], edit, link.holds)
    removal = office.unlinks(office.admins[0], office.laptop)

    signed = office.sign(link, move)
    office.statements += signed + office.sign(removal)
    if not is_by_owner:
        assert signed[-1] in reported(office.roster())
        repeated = unmet_intent(office.roster(), signed[-1])
        assert repeated is not None
        office.statements += office.sign(Change(office.owner, repeated, link.holds))

    assert link.holds(office.roster())
    assert removal.holds(office.roster())
    assert office.roster().people[office.cara].primary is not None


@pytest.mark.parametrize("is_concurrent", [True, False])
def test_owner_cannot_discard_an_invitation_that_their_own_removal_depends_on(
    is_concurrent: bool,
) -> None:
    team = FakeTeam()
    admin = team.invite(team.owner, TeamRank.ADMIN)
    cara = team.invite(admin, TeamRank.MEMBER)
    invitation = team.statements[-1]
    team.list_devices([cara, team.new_device(cara)])
    removal = team.list_devices([cara])
    view = team.roster(without=[removal] if is_concurrent else [])
    devices = view.people[cara.person].devices
    team.grant(None, cara.person, TeamRank.OWNER, devices, view=view)

    discard = {invitation.id}
    if is_concurrent:
        with pytest.raises(RefusedError, match="your own devices"):
            team.grant(cara, admin.person, None, discard=discard)
        discard.clear()
    team.grant(cara, admin.person, None, discard=discard)

    assert team.roster().people[cara.person].devices == (cara,)


def test_overruled_removal_of_a_host_does_not_cut_off_its_phones_later() -> None:
    team = TeamBuilder.of("anna", "adam", "bert", "cara", admins=["adam"])
    team.host("phone", on="bert", to="cara")
    before = team.roster
    team.remove("bert", by="adam")
    team.set_role("bert", TeamRank.ADMIN, view=before)
    phone = team.device("phone")
    tip = CutoffTip(epoch=1, seq=7, hash=bytes(32))

    team.unlink("phone", by="cara", tips={phone: [tip]})

    assert team.roster.cutoffs[team.person("cara"), phone] == {frozenset([tip])}


def test_device_that_was_linked_during_a_promotion_can_prove_that_it_belongs() -> None:
    office = Office()
    link = office.links()
    office.statements += office.sign(link) + office.sign(
        office.sets_role(TeamRank.ADMIN)
    )

    snapshot = RosterSnapshot(office.roster(), DEFAULT_LIMITS)
    evidence = snapshot.evidence_for(link.edit.link[0].device)

    parsed = [RosterStatement.parse(office.team, encoded) for encoded in evidence]
    assert link.holds(evaluate(office.team, parsed))
