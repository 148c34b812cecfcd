"""Tests for roster edits: who may make each edit, and the roster that results."""

from collections.abc import Collection

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.chat.team.roster.edits import (
    NotPermittedError,
    NotPrimaryDeviceError,
    RosterEdit,
    RosterEditor,
    unmet_intent,
    void_in_fair_order,
)
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    MAX_RATIFIED,
    DeviceProof,
    RosterStatement,
    StatementId,
    TeamRank,
)
from gossipchat.cluster.log.chains import CutoffTip
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.roster.builders import FakeTeam


@pytest.fixture
def team() -> FakeTeam:
    return FakeTeam()


def editor_on(
    team: FakeTeam,
    device: DeviceProof,
    *,
    has_recovery_key: bool = False,
    view: TeamRoster | None = None,
) -> RosterEditor:
    return RosterEditor(
        roster=view or team.roster(),
        person=device.person,
        key=team.keys[device.device],
        tips=team.tips,
        recovery_key=team.recovery_key if has_recovery_key else None,
    )


def apply(
    team: FakeTeam,
    editor: RosterEditor,
    edit: RosterEdit,
    discard: Collection[RosterStatement] = (),
) -> TeamRoster:
    review = editor.review(edit)
    assert all(statement in review for statement in discard)
    keep = {statement.id for statement in review if statement not in discard}
    team.statements += editor.sign(edit, keep)
    return team.roster()


def link(team: FakeTeam, primary: DeviceProof) -> DeviceProof:
    device = team.new_device(primary)
    team.list_devices([*team.roster().people[primary.person].devices, device])
    return device


def removal_of(device: DeviceProof) -> RosterEdit:
    return RosterEdit(person=device.person, is_removal=True)


def unlinking(device: DeviceProof) -> RosterEdit:
    return RosterEdit(person=device.person, unlink=frozenset([device.device]))


def test_removing_a_member_needs_no_confirmation_and_leaves_their_messages_valid(
    team: FakeTeam,
) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)
    desktop = link(team, member)
    editor = editor_on(team, team.owner)

    assert editor.review(removal_of(member)) == []
    roster = apply(team, editor, removal_of(member))

    assert list(roster.people) == [team.owner.person]
    for proof in (member, desktop):
        former = roster.former_devices[member.person, proof.device]
        assert list(former.tips) == team.tips[proof.device]


def test_removing_an_admin_undoes_their_invitations_except_the_approved_ones(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, TeamRank.ADMIN)
    colleague = team.invite(admin, TeamRank.MEMBER)
    team.invite(admin, TeamRank.MEMBER)
    by_thief = team.statements[-1]

    roster = apply(team, editor_on(team, team.owner), removal_of(admin), [by_thief])

    assert set(roster.people) == {team.owner.person, colleague.person}


def test_person_removes_their_own_lost_device_without_an_admin(team: FakeTeam) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)
    lost = link(team, member)

    roster = apply(team, editor_on(team, member), unlinking(lost))

    assert roster.people[member.person].devices == (member,)


def test_removing_a_primary_device_makes_the_persons_next_device_primary(
    team: FakeTeam,
) -> None:
    laptop = team.invite(team.owner, TeamRank.MEMBER)
    desktop = link(team, laptop)
    link(team, laptop)
    by_thief = team.statements[-1]

    roster = apply(team, editor_on(team, team.owner), unlinking(laptop), [by_thief])

    assert roster.people[laptop.person].devices == (desktop,)
    assert roster.people[laptop.person].primary == desktop.device


def test_removing_the_only_device_removes_the_person(team: FakeTeam) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)

    roster = apply(team, editor_on(team, team.owner), unlinking(member))

    assert member.person not in roster.people


def test_role_change_keeps_linked_devices(team: FakeTeam) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)
    desktop = link(team, member)
    promotion = RosterEdit(person=member.person, role=TeamRank.ADMIN)

    roster = apply(team, editor_on(team, team.owner), promotion)

    assert roster.people[member.person].role is TeamRank.ADMIN
    assert roster.people[member.person].devices == (member, desktop)


@pytest.mark.promise("admins")
def test_roster_change_by_too_low_a_rank_raises_an_error_naming_the_required_rank(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, TeamRank.ADMIN)
    other_admin = team.invite(team.owner, TeamRank.ADMIN)
    member = team.invite(admin, TeamRank.MEMBER)
    desktop = link(team, member)
    promotion = RosterEdit(person=member.person, role=TeamRank.ADMIN)
    new_primary = RosterEdit(person=member.person, primary=desktop.device)

    for signer, edit, needed in [
        (member, removal_of(admin), TeamRank.OWNER),
        (member, new_primary, TeamRank.ADMIN),
        (desktop, unlinking(member), TeamRank.ADMIN),
        (admin, removal_of(other_admin), TeamRank.OWNER),
        (admin, promotion, TeamRank.OWNER),
        (admin, removal_of(team.owner), TeamRank.ROOT),
        (team.owner, unlinking(team.owner), TeamRank.ROOT),
    ]:
        with pytest.raises(NotPermittedError) as raised:
            editor_on(team, signer).sign(edit, keep=())
        assert raised.value.needed is needed


def test_linked_device_cannot_change_the_roster(team: FakeTeam) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)
    desktop = link(team, team.owner)
    tablet = link(team, team.owner)

    for edit in (removal_of(member), unlinking(tablet)):
        with pytest.raises(NotPrimaryDeviceError):
            editor_on(team, desktop).sign(edit, keep=())


def test_recovery_key_undoes_what_a_thief_did_with_the_owners_laptop(
    team: FakeTeam,
) -> None:
    """The thief removes a colleague and the owner's desktop, and links a new device."""
    laptop = team.owner
    colleague = team.invite(laptop, TeamRank.ADMIN)
    desktop = link(team, laptop)
    by_thief = [
        team.grant(laptop, colleague.person, None),
        team.list_devices([laptop, team.new_device(laptop)]),
    ]
    editor = editor_on(team, desktop, has_recovery_key=True)
    edit = RosterEdit(
        person=laptop.person, primary=desktop.device, unlink=frozenset([laptop.device])
    )

    with pytest.raises(RefusedError, match="discard that change"):
        apply(team, editor, edit)
    roster = apply(team, editor, edit, discard=by_thief)

    assert set(roster.devices) == {desktop.device, colleague.device}
    assert roster.people[laptop.person].primary == desktop.device


def test_invitation_canceled_by_a_thief_is_restored_if_that_change_is_discarded(
    team: FakeTeam,
) -> None:
    """
    The owner demotes an admin but preserves an invitation that the admin made. A thief
    with the owner's device then removes the admin and cancels that invitation.
    Discarding the thief's change brings back both the admin and the invitee.
    """
    desktop = link(team, team.owner)
    admin = team.invite(team.owner, TeamRank.ADMIN)
    colleague = team.invite(admin, TeamRank.MEMBER)
    invitation = team.statements[-1]
    team.grant(team.owner, admin.person, TeamRank.MEMBER, [admin])
    by_thief = team.grant(team.owner, admin.person, None, discard=[invitation.id])
    editor = editor_on(team, desktop, has_recovery_key=True)

    roster = apply(team, editor, unlinking(team.owner), discard=[by_thief])

    assert {admin.person, colleague.person} <= roster.people.keys()


@pytest.mark.promise("theft")
def test_owner_can_discard_an_invitation_that_a_thief_has_concealed(
    team: FakeTeam,
) -> None:
    """
    A thief with the owner's device signs two changes. The first looks legitimate and
    preserves an accomplice's invitation. The second cancels the invitation and is
    obviously the thief's. Discarding only the second would let the accomplice in, so
    the owner must be offered the invitation to discard as well.
    """
    desktop = link(team, team.owner)
    puppet = team.invite(team.owner, TeamRank.ADMIN)
    accomplice = team.invite(puppet, TeamRank.MEMBER)
    invitation = team.statements[-1]
    team.grant(team.owner, puppet.person, TeamRank.MEMBER, [puppet])
    decoy = team.grant(team.owner, puppet.person, None, discard=[invitation.id])
    editor = editor_on(team, desktop, has_recovery_key=True)
    assert accomplice.person not in team.roster().people

    roster = apply(team, editor, unlinking(team.owner), discard=[decoy, invitation])

    assert accomplice.person not in roster.people


def test_owner_cannot_lose_their_last_device(team: FakeTeam) -> None:
    editor = editor_on(team, team.owner, has_recovery_key=True)

    with pytest.raises(RefusedError, match="hand over"):
        apply(team, editor, unlinking(team.owner))


@pytest.mark.parametrize("is_on_primary", [True, False])
def test_owner_who_transfers_ownership_stays_as_an_admin(
    team: FakeTeam, is_on_primary: bool
) -> None:
    successor = team.invite(team.owner, TeamRank.ADMIN)
    member = team.invite(successor, TeamRank.MEMBER)
    desktop = link(team, team.owner)
    signer = team.owner if is_on_primary else desktop
    editor = editor_on(team, signer, has_recovery_key=True)
    handover = RosterEdit(person=successor.person, role=TeamRank.OWNER)

    assert editor.deposed_owner(handover) is None
    roster = apply(team, editor, handover)

    assert {key: person.role for key, person in roster.people.items()} == {
        successor.person: TeamRank.OWNER,
        team.owner.person: TeamRank.ADMIN,
        member.person: TeamRank.MEMBER,
    }
    assert len(roster.devices) == 4
    assert not any(unmet_intent(roster, void.statement) for void in roster.void)


def test_claiming_ownership_with_the_recovery_key_removes_the_old_owner(
    team: FakeTeam,
) -> None:
    successor = team.invite(team.owner, TeamRank.MEMBER)
    member = team.invite(team.owner, TeamRank.MEMBER)
    editor = editor_on(team, successor, has_recovery_key=True)
    takeover = RosterEdit(person=successor.person, role=TeamRank.OWNER)

    assert editor.deposed_owner(takeover) == team.owner.person
    roster = apply(team, editor, takeover)

    assert set(roster.people) == {successor.person, member.person}
    assert not any(unmet_intent(roster, void.statement) for void in roster.void)


@pytest.mark.promise("theft")
def test_thief_cannot_evade_removal_by_the_recovery_key_by_demoting_themselves(
    team: FakeTeam,
) -> None:
    """
    A thief with the owner's device demotes the owner to admin, hoping to stay in the
    team when a colleague claims ownership with the recovery key. The old owner is
    removed anyway, even if the colleague approves all of their earlier changes.
    """
    successor = team.invite(team.owner, TeamRank.MEMBER)
    team.grant(team.owner, team.owner.person, TeamRank.ADMIN, [team.owner])
    editor = editor_on(team, successor, has_recovery_key=True)
    takeover = RosterEdit(person=successor.person, role=TeamRank.OWNER)

    assert editor.deposed_owner(takeover) == team.owner.person
    roster = apply(team, editor, takeover)

    assert set(roster.devices) == {successor.device}


def test_owner_can_reapply_the_changes_that_an_admin_made_while_being_removed(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, TeamRank.ADMIN)
    leaver = team.invite(admin, TeamRank.MEMBER)
    careless = team.invite(admin, TeamRank.MEMBER)
    lost = link(team, careless)
    owners_side = editor_on(team, team.owner)
    apply(team, editor_on(team, admin), removal_of(leaver))
    apply(team, editor_on(team, admin), unlinking(lost))
    newcomer = team.invite(admin, TeamRank.MEMBER)

    roster = apply(team, owners_side, removal_of(admin))
    assert {leaver.device, lost.device} <= roster.devices.keys()
    edits = [unmet_intent(roster, void.statement) for void in roster.void]
    for edit in filter(None, edits):
        roster = apply(team, editor_on(team, team.owner), edit)

    assert set(roster.devices) == {team.owner.device, careless.device, newcomer.device}
    assert not any(unmet_intent(roster, void.statement) for void in roster.void)


def test_hosted_device_cannot_be_primary_and_is_not_enough_for_a_role() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    team.host("phone", on="hub", to="bert")
    team.host("cleo", on="hub")
    editor = RosterEditor(
        roster=team.roster,
        person=team.person("anna"),
        key=team.identities["anna"],
        tips={},
    )
    new_primary = RosterEdit(person=team.person("bert"), primary=team.device("phone"))
    promotion = RosterEdit(person=team.person("cleo"), role=TeamRank.ADMIN)

    with pytest.raises(RefusedError, match="only a computer can be a primary device"):
        editor.sign(new_primary, keep=editor.roster.counting.keys())
    with pytest.raises(RefusedError, match="a role needs a computer"):
        editor.sign(promotion, keep=())


def test_promotion_that_did_not_take_effect_can_be_retried(team: FakeTeam) -> None:
    member = team.invite(team.owner, TeamRank.MEMBER)
    promotion = team.grant(team.owner, member.person, TeamRank.ADMIN, [member])

    edit = unmet_intent(team.roster(without=[promotion]), promotion)

    assert edit == RosterEdit(person=member.person, role=TeamRank.ADMIN)
    assert unmet_intent(team.roster(), promotion) is None


def test_superseded_appointment_of_an_owner_is_never_retried(team: FakeTeam) -> None:
    appointment = team.grant(None, team.owner.person, TeamRank.OWNER, [team.owner])
    successor = team.invite(team.owner, TeamRank.ADMIN)
    editor = editor_on(team, team.owner, has_recovery_key=True)

    roster = apply(
        team, editor, RosterEdit(person=successor.person, role=TeamRank.OWNER)
    )

    assert unmet_intent(roster, appointment) is None


def test_no_retry_is_needed_when_two_admins_remove_the_same_person(
    team: FakeTeam,
) -> None:
    admins = [team.invite(team.owner, TeamRank.ADMIN) for _ in range(2)]
    member = team.invite(team.owner, TeamRank.MEMBER)

    for editor in [editor_on(team, admin) for admin in admins]:
        roster = apply(team, editor, removal_of(member))

    (void,) = roster.void
    assert unmet_intent(roster, void.statement) is None


@pytest.mark.promise("team-members")
def test_undone_removal_is_reported_before_a_flood_of_other_void_statements(
    team: FakeTeam,
) -> None:
    """
    Two signers flood the list of roster statements that had no effect. An overruled
    removal by a third signer must still be among the first two in that list.
    """
    admin = team.invite(team.owner, TeamRank.ADMIN)
    other_admin = team.invite(team.owner, TeamRank.ADMIN)
    member = team.invite(team.owner, TeamRank.MEMBER)
    owners_side = editor_on(team, team.owner)
    removal = team.grant(admin, member.person, None)
    apply(team, owners_side, removal_of(admin))
    device_list = team.list_devices([member])
    team.invite(other_admin, TeamRank.MEMBER)
    for statement in (device_list, team.statements[-1]):
        for number in range(2, 51):
            team.forge(statement.signer, replace(statement.body, number=number))

    ordered = void_in_fair_order(team.roster())

    assert len(ordered) == 99
    assert removal in ordered[:2]


def tip(seq: int) -> CutoffTip:
    return CutoffTip(epoch=1, seq=seq, hash=bytes(32))


@pytest.mark.parametrize("seq", [3, 9])
def test_admin_cannot_change_the_cutoffs_of_the_owners_removal(
    team: FakeTeam, seq: int
) -> None:
    admin = team.invite(team.owner, TeamRank.ADMIN)
    member = team.invite(team.owner, TeamRank.MEMBER)
    team.tips[member.device] = [tip(5)]
    apply(team, editor_on(team, team.owner), removal_of(member))

    removal = team.statements[-1].body
    forged = replace(
        removal,
        authority=team.roster().people[admin.person].grant,
        rank=TeamRank.ADMIN,
        former=(replace(removal.former[0], tips=(tip(seq),)),),
    )
    team.forge(admin.device, forged)

    assert team.roster().former_devices[member.person, member.device].tips == (tip(5),)


def test_removal_cannot_approve_more_earlier_changes_than_a_statement_may_list(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, TeamRank.ADMIN)
    team.invite(admin, TeamRank.MEMBER)
    invitation = team.statements[-1]
    roster = team.roster()

    def remove_after(invitations: int) -> RosterStatement:
        # Copies stand in for invitations, which would take too long to sign.
        ids = (StatementId(number.to_bytes(32)) for number in range(invitations - 1))
        copies = {id: replace(invitation, id=id) for id in ids}
        view = replace(roster, counting={**roster.counting, **copies})
        return team.grant(team.owner, admin.person, None, view=view)

    remove_after(MAX_RATIFIED)
    with pytest.raises(RefusedError, match="discard at least 1 of them"):
        remove_after(MAX_RATIFIED + 1)
