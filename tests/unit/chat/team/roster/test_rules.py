"""Specific attacks and races, and the limits that random histories rarely reach."""

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.roster import statements as limits
from gossipchat.chat.team.roster.changes import CutoffsTooLargeError, sign_grant
from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.chat.team.roster.evaluation import (
    MAX_SMALL_STATEMENTS,
    VoidReason,
    evaluate,
)
from gossipchat.chat.team.roster.statements import (
    DeviceEndorsement,
    DeviceProof,
    FormerDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
)
from gossipchat.cluster.log.chains import MAX_APPOINTMENT_TIPS, CutoffTip
from testbed.simulator.encryption import encryption_key_for
from tests.unit.chat.team.roster.builders import FakeTeam

MEMBER = TeamRank.MEMBER
ADMIN = TeamRank.ADMIN
OWNER = TeamRank.OWNER


@pytest.fixture
def team() -> FakeTeam:
    return FakeTeam()


def void_of(team: FakeTeam) -> dict[StatementId, VoidReason]:
    return {void.statement.id: void.reason for void in team.roster().void}


def test_no_roster_change_is_undone_if_the_changes_are_made_in_sequence(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, ADMIN)
    laptop = team.invite(admin, MEMBER)
    phone = team.new_device(laptop)
    team.list_devices([laptop, phone])
    team.grant(admin, laptop.person, MEMBER, [phone])
    team.grant(team.owner, admin.person, None)
    team.grant(team.owner, team.owner.person, ADMIN, [team.owner])
    team.grant(None, phone.person, OWNER, [phone])

    roster = team.roster()
    roles = {key: person.role for key, person in roster.people.items()}
    assert roles == {phone.person: OWNER, team.owner.person: ADMIN}
    assert roster.former_devices[laptop.person, laptop.device].tips == tuple(
        team.tips[laptop.device]
    )
    assert not roster.void


def test_removal_is_reported_as_undone_if_its_signer_was_removed_meanwhile(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(team.owner, MEMBER)
    before_partition = team.roster()
    removal = team.grant(admin, member.person, None)
    team.grant(team.owner, admin.person, None, view=before_partition)

    assert member.device in team.roster().devices
    assert void_of(team) == {removal.id: VoidReason.NO_AUTHORITY}


def test_concurrent_removals_of_different_devices_by_two_admins_both_apply(
    team: FakeTeam,
) -> None:
    admins = [team.invite(team.owner, ADMIN) for _ in range(2)]
    laptop = team.invite(team.owner, MEMBER)
    phone = team.new_device(laptop)
    tablet = team.new_device(laptop)
    team.list_devices([laptop, phone, tablet])
    view = team.roster()
    team.grant(admins[0], laptop.person, MEMBER, [laptop, phone], view=view)
    team.grant(admins[1], laptop.person, MEMBER, [laptop, tablet], view=view)

    assert team.roster().people[laptop.person].devices == (laptop,)
    assert list(void_of(team).values()) == [VoidReason.OVERRULED]


@pytest.mark.parametrize("issuer_role", [ADMIN, OWNER])
def test_removed_device_cannot_return_by_revealing_a_second_invitation(
    team: FakeTeam, issuer_role: TeamRank
) -> None:
    admin = team.invite(team.owner, ADMIN)
    issuer = team.owner if issuer_role is OWNER else team.invite(team.owner, ADMIN)
    view = team.roster()
    member = team.invite(admin, MEMBER)
    withheld = team.grant(issuer, member.person, MEMBER, [member], view=view)
    team.grant(admin, member.person, None, view=team.roster(without=[withheld]))

    assert member.device not in team.roster().devices


def test_recovery_discards_what_a_thief_did_with_the_owners_laptop(
    team: FakeTeam,
) -> None:
    phone = team.new_device(team.owner)
    team.list_devices([team.owner, phone])
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(admin, MEMBER)
    theft_start = len(team.statements)
    team.list_devices([team.owner])
    team.grant(team.owner, admin.person, None)
    accomplice = team.invite(team.owner, ADMIN)
    team.invite(accomplice, MEMBER)

    discard = {statement.id for statement in team.statements[theft_start:]}
    team.grant(None, phone.person, OWNER, [phone], discard=discard)

    roster = team.roster()
    assert set(roster.devices) == {phone.device, admin.device, member.device}
    assert roster.former_devices[team.owner.person, team.owner.device].is_removed
    assert not roster.former_devices[accomplice.person, accomplice.device].is_removed


def test_forgery_stays_invalid_even_if_an_approved_invitation_vouches_for_it(
    team: FakeTeam,
) -> None:
    """
    The thief signs an innocent-looking invitation that lists a forgery as still valid.
    The new owner approves the invitation without ever seeing the forgery.
    """
    member = team.invite(team.owner, MEMBER)
    invitation = team.statements.pop().body
    intruder = team.new_device()
    forgery = replace(
        invitation, rank=ADMIN, person=intruder.person, devices=(intruder,)
    )
    withheld = team.forge(intruder.device, forgery)
    team.forge(team.owner.device, replace(invitation, ratified=(withheld.id,)))
    successor = team.new_device()
    view = team.roster(without=[withheld])
    team.grant(None, successor.person, OWNER, [successor], view=view)

    assert set(team.roster().devices) == {successor.device, member.device}


def test_admin_cannot_trick_the_owner_into_approving_a_change_by_another_admin(
    team: FakeTeam,
) -> None:
    first, second = (team.invite(team.owner, ADMIN) for _ in range(2))
    intruder = team.invite(second, MEMBER)
    unwanted = team.statements[-1].id
    team.invite(first, MEMBER)
    team.forge(first.device, replace(team.statements.pop().body, ratified=(unwanted,)))
    team.grant(team.owner, first.person, None)
    team.grant(team.owner, second.person, None, discard={unwanted})

    assert intruder.person not in team.roster().people


def test_removing_a_reinvited_device_preserves_the_entries_written_since_its_return(
    team: FakeTeam,
) -> None:
    """The device's first invitation was undone when its inviter was removed."""
    first, second = (team.invite(team.owner, ADMIN) for _ in range(2))
    member = team.invite(first, MEMBER)
    team.grant(team.owner, first.person, None, discard={team.statements[-1].id})
    team.grant(second, member.person, MEMBER, [member])
    team.write_entry(member.device)
    team.grant(second, member.person, None)

    assert [
        tip.seq
        for tip in team.roster().former_devices[member.person, member.device].tips
    ] == [2]


def test_admin_cannot_pass_off_an_arbitrary_key_as_the_device_of_a_member(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(admin, MEMBER)
    impostor = replace(admin, first=member.first)
    key = team.keys[admin.device]
    consent = limits.sign_consent(
        team.team, key, encryption_key_for(key), member.person
    )
    endorsed = limits.endorse_device(
        team.team, team.keys[admin.device], impostor, admin.device, consent
    )
    for proof in (admin, endorsed):
        with pytest.raises(UsageError, match=r"statement\.devices"):
            team.grant(admin, member.person, MEMBER, [proof])


def test_member_cannot_link_a_device_without_that_devices_consent(
    team: FakeTeam,
) -> None:
    member = team.invite(team.owner, MEMBER)
    claimed = replace(
        team.endorse(member, team.owner.device), consent=team.owner.consent
    )
    with pytest.raises(UsageError, match="device proof"):
        team.list_devices([member, claimed])


def test_device_linked_to_two_people_belongs_to_the_one_with_the_higher_role(
    team: FakeTeam,
) -> None:
    member = team.invite(team.owner, MEMBER)
    phone = team.new_device(member)
    team.list_devices([member, phone])
    team.list_devices([team.owner, team.endorse(team.owner, phone.device)])

    assert team.roster().devices[phone.device] == team.owner.person
    assert team.roster().people[member.person].devices == (member,)


def test_roster_statement_is_invalid_if_altered_or_used_in_another_team(
    team: FakeTeam,
) -> None:
    encoded = team.statements[0].encoded
    other = FakeTeam(seed=1)
    with pytest.raises(DecodeError):
        RosterStatement.parse(other.team, encoded)
    for index in range(0, len(encoded), 7):
        flipped = encoded[:index] + bytes([encoded[index] ^ 1]) + encoded[index + 1 :]
        for corrupt in (flipped, encoded[:index]):
            with pytest.raises(DecodeError):
                RosterStatement.parse(team.team, corrupt)
    same_root = replace(team.team, id=other.team.id)
    assert not evaluate(same_root, team.statements).people


@pytest.mark.parametrize(
    "fields",
    [
        {"rank": MEMBER, "role": None, "devices": ()},
        {"rank": ADMIN, "role": ADMIN},
        {"role": OWNER},
        {"authority": None},
        {"authority": None, "rank": TeamRank.ROOT},
        {"devices": ()},
        {"role": None},
        {"number": -1},
        {"terms": b"only for rooms"},
        {"ratified": (bytes(32),) * (limits.MAX_RATIFIED + 1)},
    ],
)
def test_malformed_role_assignment_is_rejected(
    team: FakeTeam, fields: dict[str, object]
) -> None:
    team.invite(team.owner, MEMBER)
    with pytest.raises(UsageError):
        team.forge(team.owner.device, replace(team.statements[-1].body, **fields))


def test_roster_statement_that_lists_a_device_twice_is_rejected(team: FakeTeam) -> None:
    member = team.invite(team.owner, MEMBER)
    body = replace(team.statements[-1].body, devices=(member, member))

    with pytest.raises(UsageError, match="distinct devices"):
        team.forge(team.owner.device, body)


def test_statement_of_a_room_cannot_list_devices(team: FakeTeam) -> None:
    creator = team.owner
    room = team.team.room(creator.person, b"nonce", {creator.person: [creator.device]})

    with pytest.raises(UsageError, match="no devices in a room"):
        RosterStatement.sign(room, team.keys[creator.device], team.statements[0].body)


def test_oversized_statement_is_rejected_before_its_signature_is_checked(
    team: FakeTeam,
) -> None:
    largest = team.statements[0].encoded.ljust(limits.MAX_STATEMENT_BYTES)

    with pytest.raises(DecodeError, match="a valid signature"):
        RosterStatement.parse(team.team, largest)
    with pytest.raises(DecodeError, match=f"at most {limits.MAX_STATEMENT_BYTES}"):
        RosterStatement.parse(team.team, largest + b" ")


def test_removed_person_cannot_sign_a_device_list(team: FakeTeam) -> None:
    member = team.invite(team.owner, MEMBER)
    team.grant(team.owner, member.person, None)

    with pytest.raises(RefusedError, match="not on the roster"):
        team.list_devices([member])


@pytest.mark.full
def test_statement_flood_is_limited_and_cannot_displace_an_approved_invitation(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(admin, MEMBER)
    invitation = team.statements[-1]
    removal = team.grant(team.owner, admin.person, None)
    # Flood until the invitation is no longer among the lowest hashes.
    lower_count = 0
    while lower_count <= MAX_SMALL_STATEMENTS:
        body = replace(invitation.body, number=len(team.statements))
        lower_count += team.forge(admin.device, body).id < invitation.id

    roster = team.roster()
    assert roster.people[member.person].grant == invitation.id
    assert len(roster.retained) == MAX_SMALL_STATEMENTS + 4
    assert team.roster(without=[invitation]).missing == {invitation.id}
    with pytest.raises(RefusedError):
        team.grant(admin, member.person, None, view=team.roster(without=[removal]))


def tips_of_feeds(count: int) -> list[CutoffTip]:
    return [CutoffTip(2**63 + epoch, seq=20, hash=bytes(32)) for epoch in range(count)]


def test_removal_records_a_cutoff_for_each_of_thousands_of_feeds(
    team: FakeTeam,
) -> None:
    laptop = team.invite(team.owner, MEMBER)
    desktop = team.new_device(laptop)
    team.list_devices([laptop, desktop])
    team.tips[laptop.device] = team.tips[desktop.device] = tips_of_feeds(2500)
    team.grant(team.owner, laptop.person, None)

    records = team.roster().former_devices.values()
    assert [list(record.tips) for record in records] == [tips_of_feeds(2500)] * 2


def test_admin_with_too_many_feeds_cannot_be_demoted(team: FakeTeam) -> None:
    admin = team.invite(team.owner, ADMIN)

    team.tips[admin.device] = tips_of_feeds(MAX_APPOINTMENT_TIPS + 1)
    with pytest.raises(RefusedError, match="remove them instead"):
        team.grant(team.owner, admin.person, MEMBER, [admin])

    team.tips[admin.device] = tips_of_feeds(MAX_APPOINTMENT_TIPS)
    team.grant(team.owner, admin.person, MEMBER, [admin])
    assert team.roster().people[admin.person].role is MEMBER


@pytest.mark.full
def test_removal_keeps_the_cutoffs_of_all_earlier_devices(team: FakeTeam) -> None:
    laptop = team.invite(team.owner, MEMBER)
    for _ in range(60):
        team.list_devices([laptop, team.new_device(laptop)])
    team.grant(team.owner, laptop.person, None)

    records = team.roster().former_devices
    assert len(records) == 61
    assert all(list(records[key].tips) == team.tips[key[1]] for key in records)


def test_person_with_too_many_feeds_is_removed_only_if_the_loss_is_accepted(
    team: FakeTeam,
) -> None:
    """The flooding device does not displace the cutoff of the person's other one."""
    flooder = team.invite(team.owner, MEMBER)
    honest = team.new_device(flooder)
    team.list_devices([flooder, honest])
    team.tips[flooder.device] = tips_of_feeds(7000)
    editor = RosterEditor(
        roster=team.roster(),
        person=team.owner.person,
        key=team.keys[team.owner.device],
        tips=team.tips,
    )
    edit = RosterEdit(person=flooder.person, is_removal=True)

    with pytest.raises(CutoffsTooLargeError) as refusal:
        editor.sign(edit, keep=())
    team.statements += replace(editor, may_truncate=True).sign(edit, keep=())

    roster = team.roster()
    assert flooder.person not in roster.people
    kept = len(roster.former_devices[flooder.person, flooder.device].tips)
    assert f"discard up to {20 * (7000 - kept):,} messages" in str(refusal.value)
    assert roster.former_devices[honest.person, honest.device].tips


def test_largest_removal_has_room_for_a_device_with_the_longest_proof() -> None:
    key = AuthorKey(bytes(32))
    statement_id = StatementId(bytes(32))
    endorsement = DeviceEndorsement(device=key, signature=bytes(64))
    proof = DeviceProof(
        first=key,
        endorsements=(endorsement,) * limits.MAX_ENDORSEMENTS,
        consent=SignedEncryptionKey(key=bytes(32), signature=bytes(64)),
    )
    former = FormerDevice(proof=proof, is_removed=True, tips=tuple(tips_of_feeds(500)))
    grant = RosterGrant(
        authority=statement_id,
        person=proof.person,
        rank=OWNER,
        role=None,
        former=(former,),
        ratified=(statement_id,) * limits.MAX_RATIFIED,
        extension=bytes(limits.MAX_EXTENSION_BYTES),
    )
    assert len(msgpack.encode(grant)) + 1024 < limits.MAX_STATEMENT_BYTES


def test_any_of_an_operators_devices_can_kick_and_reinvite_a_room_member(
    team: FakeTeam,
) -> None:
    creator = team.owner
    laptop = team.new_device()
    phone = team.new_device(laptop)
    guest = team.new_device()
    signers = {
        creator.person: [creator.device],
        laptop.person: [laptop.device, phone.device],
        guest.person: [guest.device],
    }
    room = team.team.room(creator.person, b"nonce", signers)
    statements: list[RosterStatement] = []

    def change(
        device: DeviceProof,
        signer: PersonId | None,
        person: PersonId,
        role: TeamRank | None,
    ) -> set[PersonId]:
        key = team.keys[device.device]
        roster = evaluate(room, statements)
        keep = roster.counting.keys()
        statements.append(
            sign_grant(roster, key, signer=signer, person=person, role=role, keep=keep)
        )
        return set(evaluate(room, statements).people)

    change(creator, None, creator.person, OWNER)
    change(creator, creator.person, laptop.person, ADMIN)
    assert guest.person in change(laptop, laptop.person, guest.person, MEMBER)
    assert guest.person not in change(phone, laptop.person, guest.person, None)
    with pytest.raises(RefusedError):
        change(guest, laptop.person, guest.person, MEMBER)
    assert guest.person in change(phone, laptop.person, guest.person, MEMBER)
    remaining = change(creator, creator.person, laptop.person, None)
    assert remaining == {creator.person, guest.person}
    with pytest.raises(DecodeError):
        RosterStatement.parse(team.team, statements[0].encoded)


def test_ratified_grants_are_counted_in_the_same_order_in_every_process(
    team: FakeTeam,
) -> None:
    """Their IDs are kept in a set, whose order depends on the process's hash seed."""
    admin = team.invite(team.owner, ADMIN)
    invited = [team.invite(admin, MEMBER) for _ in range(8)]
    team.grant(team.owner, admin.person, None)

    roster = team.roster()

    ratified = {roster.people[each.person].grant for each in invited}
    assert [id for id in roster.counting if id in ratified] == sorted(ratified)
