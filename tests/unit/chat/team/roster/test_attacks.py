"""
Attacks on the roster that the randomized tests do not cover.

Tests named ``test_known_weakness_*`` document attacks that still succeed. The expected
results come from what each user intended, not from the oracle.
"""

from collections.abc import Callable
from hashlib import sha256, sha512

import pytest
from msgspec import msgpack
from msgspec.structs import replace
from nacl import bindings

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.roster.changes import sign_grant, statements_to_review
from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.chat.team.roster.evaluation import MAX_LARGE_STATEMENTS, evaluate
from gossipchat.chat.team.roster.statements import (
    MAX_NUMBER,
    DeviceList,
    DeviceProof,
    FormerDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
    endorse_device,
    public_key_of,
    sign_consent,
)
from gossipchat.cluster.log.chains import CutoffTip
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.roster.builders import FakeTeam
from tests.unit.chat.team.roster.histories import PADDING

MEMBER = TeamRank.MEMBER
ADMIN = TeamRank.ADMIN
OWNER = TeamRank.OWNER

DOMAIN = b"gossipchat roster statement 1\0"
FORGED_TIP = CutoffTip(epoch=1, seq=999, hash=bytes(32))


@pytest.fixture
def team() -> FakeTeam:
    return FakeTeam()


def cutoff_tips(team: FakeTeam, proof: DeviceProof) -> list[CutoffTip]:
    """Return the last entry of each feed that stays valid for a removed device."""
    return [
        tip
        for former in team.roster().former_devices.values()
        if (former.proof.person, former.proof.device) == (proof.person, proof.device)
        for tip in former.tips
    ]


def forged_record(proof: DeviceProof) -> FormerDevice:
    return FormerDevice(proof=proof, is_removed=True, tips=(FORGED_TIP,))


def smuggle_record(
    team: FakeTeam, signer: DeviceProof, proof: DeviceProof
) -> RosterStatement:
    """Publish a normal-looking invitation with a device removal hidden in it."""
    team.invite(signer, MEMBER)
    body = replace(team.statements.pop().body, former=(forged_record(proof),))
    return team.forge(signer.device, body)


def unlink_owners_phone(team: FakeTeam) -> DeviceProof:
    phone = team.new_device(team.owner)
    team.list_devices([team.owner, phone])
    team.list_devices([team.owner])
    return phone


def sign_with_nonce(seed: bytes, signer: bytes, message: bytes, nonce: bytes) -> bytes:
    """Make a valid Ed25519 signature other than the deterministic one."""
    reduce = bindings.crypto_core_ed25519_scalar_reduce
    clamped = int.from_bytes(sha512(seed).digest()[:32], "little")
    clamped = clamped & (2**254 - 8) | 2**254
    secret = reduce(clamped.to_bytes(64, "little"))
    scalar = reduce(sha512(nonce).digest())
    commitment = bindings.crypto_scalarmult_ed25519_base_noclamp(scalar)
    challenge = reduce(sha512(commitment + signer + message).digest())
    product = bindings.crypto_core_ed25519_scalar_mul(challenge, secret)
    return commitment + bindings.crypto_core_ed25519_scalar_add(scalar, product)


def test_member_cannot_change_the_cutoff_of_a_phone_that_the_owner_has_removed(
    team: FakeTeam,
) -> None:
    member = team.invite(team.owner, MEMBER)
    phone = unlink_owners_phone(team)
    body = DeviceList(
        authority=team.roster().people[member.person].grant,
        person=member.person,
        devices=(member,),
        former=(forged_record(team.endorse(member, phone.device)),),
    )
    team.forge(member.device, body)

    assert cutoff_tips(team, phone) == team.tips[phone.device]


@pytest.mark.promise("team-members")
@pytest.mark.parametrize(
    ("attacker", "remover", "host"),
    [
        ("bert", "anna", "hub"),
        ("bert", "adam", "hub"),
        ("adam", "anna", "hub"),
        ("bert", "adam", "berts-desktop"),
        ("bert", "cara", "caras-desktop"),
    ],
)
def test_holder_of_a_removed_hosts_files_cannot_extend_the_log_of_the_owners_phone(
    attacker: str, remover: str, host: str
) -> None:
    """The attacker claims that the host was Bert's device, and removes it again."""
    team = TeamBuilder.of("anna", "adam", "bert", "cara", admins=["adam"])
    team.add_server("hub")
    team.link("berts-desktop", to="bert")
    team.link("caras-desktop", to="cara")
    team.host("phone", on=host, to="anna")
    if host == "hub":
        team.remove(host, by=remover)
    elif remover == "cara":
        team.unlink(host, by=remover)
    else:
        team.remove_device(host, by=remover)
    key = team.identities[host]
    consent = sign_consent(team.team, key, encryption_key_for(key), team.person("bert"))
    claim = endorse_device(
        team.team,
        team.identities["bert"],
        team.proofs["bert"],
        team.device(host),
        consent,
    )
    widened = replace(
        forged_record(team.proofs["phone"]), is_removed=False, is_host_removed=True
    )
    if attacker == "bert":
        team.link("pretext", to="bert")
    else:
        team.invite("pretext", by=attacker)
    body = replace(team.statements.pop().body, former=(forged_record(claim), widened))

    team.statements.append(
        RosterStatement.sign(team.team, team.identities[attacker], body)
    )

    records = team.roster.former_devices.values()
    assert not any(each.tips for each in records if each.proof == widened.proof)


@pytest.mark.promise("team-members")
@pytest.mark.parametrize("attacker", ["bert", "adam"])
@pytest.mark.parametrize("is_new_key", [True, False])
def test_old_key_of_the_owner_cannot_make_up_a_device_that_has_lost_its_host(
    attacker: str, is_new_key: bool
) -> None:
    """The made-up device names a host that the attacker is entitled to remove."""
    team = TeamBuilder.of("anna", "adam", "bert", "cara", admins=["adam"])
    team.link("desktop", to="cara")
    team.host("phone", on="desktop", to="anna")
    team.unlink("desktop", by="cara")
    team.link("pretext", to=attacker)
    anna = team.person("anna")
    host = team.device("pretext")
    stolen = team.hosted["phone"]
    keys = HostedKeys.create(anna, team.rng.randbytes) if is_new_key else stolen
    made_up = endorse_device(
        team.team,
        stolen.signing_key,
        team.proofs["phone"],
        keys.device,
        keys.consent(team.team, host),
        host=host,
    )
    team.unlink("pretext", by=attacker)
    removal = team.statements.pop().body
    record = replace(forged_record(made_up), is_removed=False, is_host_removed=True)
    bodies = [replace(removal, former=(*removal.former, record))]
    if attacker == "adam":
        # A grant for the owner has no effect, and must not vouch for the device either.
        team.invite("nobody", by=attacker)
        grant = team.statements.pop().body
        bodies.append(replace(grant, person=anna, devices=(made_up,)))

    key = team.identities[attacker]
    team.statements += [RosterStatement.sign(team.team, key, body) for body in bodies]

    assert not team.roster.limits_for(team.device("anna")).tips_of(keys.device)


@pytest.mark.parametrize("person", ["anna", "ada", "cara"])
def test_history_of_a_phone_that_lost_its_host_survives_later_changes(
    person: str,
) -> None:
    team = TeamBuilder.of("anna", "adam", "ada", "cara", admins=["adam", "ada"])
    team.add_server("hub")
    team.host("phone", on="hub", to=person)
    phone = team.device("phone")
    tip = CutoffTip(epoch=1, seq=7, hash=bytes(32))

    changes: tuple[Callable[[], RosterStatement], ...] = (
        lambda: team.remove("hub", by="adam", tips={phone: [tip]}),
        lambda: team.link("tablet", to=person),
        lambda: team.set_role("cara", ADMIN),
        lambda: team.remove("ada"),
        lambda: team.remove("adam"),
    )
    for change in changes:
        change()
        assert team.roster.limits_for(team.device("anna")).tips_of(phone) == {tip}


def test_undone_invitation_of_a_server_does_not_limit_its_later_removal() -> None:
    team = TeamBuilder.of("anna", "adam", admins=["adam"])
    invitation = team.add_server("hub", by="adam")
    team.host("phone", on="hub", to="anna")
    phone = team.device("phone")
    tip = CutoffTip(epoch=1, seq=7, hash=bytes(32))
    for edit in (
        RosterEdit(person=team.person("adam"), is_removal=True),
        RosterEdit(person=team.person("hub"), link=invitation.body.devices),
    ):
        editor = RosterEditor(
            roster=team.roster,
            person=team.person("anna"),
            key=team.identities["anna"],
            tips={},
        )
        team.statements += editor.sign(edit, keep=())

    team.remove("hub", tips={phone: [tip]})

    assert team.roster.cutoffs[team.person("anna"), phone] == {frozenset([tip])}


def test_grant_that_repeats_two_cutoffs_keeps_them_apart(team: FakeTeam) -> None:
    """The admins' records lose their authority when the member is promoted."""
    honest, attacker = (team.invite(team.owner, ADMIN) for _ in range(2))
    laptop = team.invite(team.owner, MEMBER)
    phone = team.new_device(laptop)
    team.list_devices([laptop, phone])
    team.grant(honest, laptop.person, MEMBER, [laptop])
    smuggle_record(team, attacker, phone)

    team.grant(team.owner, laptop.person, ADMIN, [laptop])

    expected = {frozenset(team.tips[phone.device]), frozenset([FORGED_TIP])}
    assert team.roster().cutoffs[phone.person, phone.device] == expected


@pytest.mark.promise("team-members")
def test_admin_cannot_keep_the_owner_from_unlinking_devices() -> None:
    """The admin's grant claims to have seen the owner's last possible device list."""
    team = TeamBuilder.of("anna", "adam", admins=["adam"])
    team.invite("nobody", by="adam")
    anna = team.proofs["anna"]
    grant = team.statements.pop().body
    body = replace(grant, person=anna.person, devices=(anna,), seen_list=MAX_NUMBER)
    key = team.identities["adam"]
    team.statements.append(RosterStatement.sign(team.team, key, body))

    for _ in range(5):
        team.link("tablet", to="anna")
        team.unlink("tablet", by="anna")

    assert team.roster.people[anna.person].devices == (anna,)


def test_member_cannot_take_over_the_history_of_a_removed_phone(team: FakeTeam) -> None:
    member = team.invite(team.owner, MEMBER)
    phone = unlink_owners_phone(team)
    team.list_devices([member, team.endorse(member, phone.device)])

    assert cutoff_tips(team, phone) == team.tips[phone.device]


@pytest.mark.promise("admins")
@pytest.mark.parametrize("role", [ADMIN, OWNER])
def test_admin_cannot_bring_back_someone_whom_a_higher_rank_removed(
    team: FakeTeam, role: TeamRank
) -> None:
    """
    The admin tries to readmit the person with a new device key, which the removed
    device has endorsed and which is not listed in any removal.
    """
    admin = team.invite(team.owner, ADMIN)
    if role is OWNER:
        victim = team.owner
        successor = team.new_device()
        removal = team.grant(None, successor.person, OWNER, [successor])
    else:
        victim = team.invite(team.owner, role)
        removal = team.grant(team.owner, victim.person, None)
    invented = team.new_device(victim)
    body = RosterGrant(
        authority=team.roster().people[admin.person].grant,
        rank=ADMIN,
        person=victim.person,
        role=MEMBER,
        replaces=(removal.id, team.statements[0].id),
        devices=(team.new_device(victim),),
        former=(forged_record(invented),),
    )
    team.forge(admin.device, body)

    assert victim.person not in team.roster().people
    assert not cutoff_tips(team, invented)


def test_admin_cannot_bring_back_a_removed_member_with_a_new_device(
    team: FakeTeam,
) -> None:
    first, second = (team.invite(team.owner, ADMIN) for _ in range(2))
    member = team.invite(first, MEMBER)
    invitation = team.statements[-1].body
    team.grant(second, member.person, None)
    body = replace(invitation, devices=(team.new_device(member),))
    team.forge(first.device, replace(body, number=MAX_NUMBER))

    assert member.person not in team.roster().people
    with pytest.raises(UsageError, match="admission"):
        team.forge(first.device, replace(body, admission=1))


def test_operator_cannot_preemptively_cancel_the_removal_of_a_room_member(
    team: FakeTeam,
) -> None:
    """
    The operator predicts the ID of a member's removal, and signs a grant that
    replaces it. The grant stays valid after the operator's kick, but must not cancel
    the member's removal.
    """
    owner = team.owner
    admin = team.new_device()
    member = team.new_device()
    signers = {proof.person: [proof.device] for proof in (owner, admin, member)}
    team.team = team.team.room(owner.person, b"nonce", signers)
    team.statements.clear()
    team.recovery_key = team.keys[owner.device]
    team.grant(None, owner.person, OWNER)
    admin_grant = team.grant(owner, admin.person, ADMIN)
    invitation = team.grant(owner, member.person, MEMBER)

    predicted = replace(invitation.body, role=None, number=1, replaces=(invitation.id,))
    message = DOMAIN + team.team.id + owner.device + msgpack.encode(predicted)
    body = RosterGrant(
        authority=admin_grant.id,
        rank=ADMIN,
        person=member.person,
        role=MEMBER,
        replaces=(StatementId(sha256(message).digest()),),
    )
    team.forge(admin.device, body)
    team.grant(owner, admin.person, None)
    removal = team.grant(owner, member.person, None)

    assert removal.body == predicted
    assert member.person not in team.roster().people


def test_recovery_key_restores_changes_made_by_an_admin_and_undone_by_a_thief(
    team: FakeTeam,
) -> None:
    admin = team.invite(team.owner, ADMIN)
    colleague = team.invite(admin, MEMBER)
    thief = team.invite(team.owner, MEMBER)
    team.grant(admin, thief.person, None)
    removal = team.grant(team.owner, admin.person, None)
    forgery = team.forge(
        team.owner.device, replace(removal.body, number=9, ratified=())
    )
    successor = team.new_device()
    team.grant(None, successor.person, OWNER, [successor], discard={forgery.id})

    assert set(team.roster().people) == {successor.person, colleague.person}


def test_recovery_discards_a_forged_device_removal_instead_of_reapplying_it(
    team: FakeTeam,
) -> None:
    member = team.invite(team.owner, MEMBER)
    team.grant(team.owner, member.person, None)
    forgery = smuggle_record(team, team.owner, member)
    successor = team.new_device()
    team.grant(None, successor.person, OWNER, [successor], discard={forgery.id})

    assert cutoff_tips(team, member) == team.tips[member.device]


@pytest.mark.promise("admins")
def test_removing_an_admin_undoes_an_invitation_that_the_owner_had_not_yet_seen(
    team: FakeTeam,
) -> None:
    """
    The owner reviews an admin's changes, and then removes the admin. Only the changes
    that the owner has reviewed stay valid.
    """
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(admin, MEMBER)
    reviewed = statements_to_review(team.roster(), admin.person, OWNER)
    team.invite(admin, MEMBER)
    removal = sign_grant(
        team.roster(),
        team.keys[team.owner.device],
        signer=team.owner.person,
        person=admin.person,
        role=None,
        keep={statement.id for statement in reviewed},
    )
    team.statements.append(removal)

    assert set(team.roster().people) == {team.owner.person, member.person}


def test_statement_signed_twice_gives_the_same_roster_whichever_copy_comes_first(
    team: FakeTeam,
) -> None:
    team.invite(team.owner, MEMBER)
    original = team.statements[-1]
    payload = msgpack.encode(original.body)
    message = DOMAIN + team.team.id + original.signer + payload
    seed = team.keys[original.signer].private_bytes_raw()
    signature = sign_with_nonce(seed, original.signer, message, b"nonce")
    twin = RosterStatement.parse(team.team, original.signer + signature + payload)

    twin_first = evaluate(team.team, [twin, *team.statements])
    assert twin_first == evaluate(team.team, [*team.statements, twin])


@pytest.mark.parametrize("depth", [1, 500, 100_000])
def test_roster_statement_with_an_unknown_field_at_any_depth_is_rejected(
    team: FakeTeam, depth: int
) -> None:
    """Otherwise, a node's recursion limit would decide whether a statement is valid."""
    team.invite(team.owner, MEMBER)
    signer = team.owner.device
    payload = msgpack.encode(team.statements[-1].body)
    # The first byte holds the number of fields, and 0x91 opens an array of one item.
    payload = bytes([payload[0] + 1]) + payload[1:] + b"\x91" * depth + b"\x00"
    signature = team.keys[signer].sign(DOMAIN + team.team.id + signer + payload)

    with pytest.raises(DecodeError):
        RosterStatement.parse(team.team, signer + signature + payload)


def forge_grant(
    team: TeamBuilder,
    devices: list[DeviceProof],
    *former: FormerDevice,
    seen_list: int = MAX_NUMBER,
) -> None:
    """Publish a grant by Adam that supersedes all earlier ones for Cara."""
    roster = team.roster
    body = RosterGrant(
        authority=roster.people[team.person("adam")].grant,
        rank=ADMIN,
        person=team.person("cara"),
        role=MEMBER,
        number=len(team.statements),
        seen_list=seen_list,
        replaces=tuple(item.id for item in roster.in_force[team.person("cara")]),
        devices=tuple(devices),
        former=former,
    )
    key = team.identities["adam"]
    team.statements.append(RosterStatement.sign(team.team, key, body))


@pytest.mark.promise("admins")
@pytest.mark.parametrize("loss", ["unlinked", "replaced", "stolen", "server"])
def test_admin_cannot_pose_as_a_member_with_a_removed_key(loss: str) -> None:
    team = TeamBuilder.of("anna", "adam", "dora", "cara", admins=["adam", "dora"])
    team.add_server("hub")
    team.link("desktop", to="cara")
    team.host("phone", on="hub", to="cara")
    cara = team.person("cara")
    lost = {"unlinked": "desktop", "server": "phone"}.get(loss, "cara")
    if loss == "unlinked":
        team.unlink(lost, by="cara")
    elif loss == "replaced":
        forge_grant(team, [team.proofs[name] for name in ("desktop", "cara", "phone")])
        team.unlink(lost, by="desktop")
    elif loss == "stolen":
        team.remove_device(lost, by="dora")
    else:
        team.remove("hub")
    real = team.roster.people[cara].devices
    assert len(real) == 2
    old = team.proofs[lost]
    key = {**team.identities, "phone": team.hosted["phone"].signing_key}[lost]
    new_key = HostedKeys.create(cara, team.rng.randbytes).signing_key
    old_consent, new_consent = (
        sign_consent(team.team, each, encryption_key_for(each), cara)
        for each in (key, new_key)
    )
    revived = replace(old, host=None, consent=old_consent)
    new = endorse_device(team.team, key, old, public_key_of(new_key), new_consent)

    forge_grant(team, [*real, revived, new])
    assert team.roster.people[cara].devices == real

    forge_grant(team, [*real], forged_record(old), forged_record(new))
    assert frozenset() in team.roster.cutoffs[cara, old.device]
    assert (cara, new.device) not in team.roster.cutoffs

    # The new device poses as the one that linked Cara's primary device.
    detour = endorse_device(team.team, new_key, new, real[0].device, real[0].consent)
    forge_grant(team, [detour, new])
    assert new.device not in team.roster.devices

    if loss in ("stolen", "server"):
        for primary in (revived, new):
            forge_grant(team, [primary, *real])
            assert team.roster.people[cara].devices == real
            assert team.roster.people[cara].primary is None


def test_admin_cannot_replace_a_cutoff_by_rerouting_the_endorsements() -> None:
    """Adam has two of Cara's old laptops, and disowns the one that came in between."""
    team = TeamBuilder.of("anna", "adam", "cara", admins=["adam"])
    laptops = ["cara"]
    for name in ("second", "third", "current"):
        team.link(name, to=laptops[0])
        laptops.insert(0, name)
        forge_grant(team, [team.proofs[each] for each in laptops], seen_list=0)
    for name in laptops[1:]:
        team.unlink(name, by="current")
    current, third, second, first = (team.proofs[name] for name in laptops)
    keys = team.identities
    third = endorse_device(team.team, keys["cara"], first, third.device, third.consent)
    current = endorse_device(
        team.team, keys["third"], third, current.device, current.consent
    )

    disowned = replace(forged_record(second), endorsed=())
    forge_grant(team, [current], disowned, forged_record(third))

    assert (third.person, third.device) not in team.roster.cutoffs


def test_known_weakness_admin_who_removes_a_primary_device_can_undo_its_removals(
    team: FakeTeam,
) -> None:
    """
    No rule can refuse this, because an honest recovery looks the same: a thief with the
    laptop unlinks the phone, and the admin gives the identity back to the phone's user.
    """
    admin = team.invite(team.owner, ADMIN)
    laptop = team.invite(team.owner, MEMBER)
    phone = team.new_device(laptop)
    team.list_devices([laptop, phone])
    removal = team.list_devices([laptop])
    team.grant(admin, laptop.person, MEMBER, [phone], discard={removal.id})

    assert team.roster().people[laptop.person].primary == phone.device


def test_known_weakness_admin_can_block_a_demotion_but_not_a_removal(
    team: FakeTeam,
) -> None:
    attacker, victim = (team.invite(team.owner, ADMIN) for _ in range(2))
    smuggle_record(team, attacker, victim)

    assert victim.device in team.roster().devices
    with pytest.raises(RefusedError, match="was removed"):
        team.grant(team.owner, victim.person, MEMBER, [victim])
    team.grant(team.owner, victim.person, None)
    assert victim.person not in team.roster().people


def test_known_weakness_owner_can_approve_a_role_change_with_a_forged_signer(
    team: FakeTeam,
) -> None:
    """
    An intruder signs a grant that cites an admin's authority. The grant takes effect if
    a statement from the owner's device lists it as still valid.
    """
    admin = team.invite(team.owner, ADMIN)
    admin_grant = team.statements[-1]
    intruder = team.invite(admin, MEMBER)
    forgery = team.forge(intruder.device, team.statements.pop().body)
    team.forge(
        team.owner.device, replace(admin_grant.body, number=1, ratified=(forgery.id,))
    )

    assert team.roster().people[intruder.person].grant == forgery.id


@pytest.mark.full
def test_known_weakness_admin_can_undo_their_removal_of_a_member_by_flooding(
    team: FakeTeam,
) -> None:
    """The member returns even if the owner discards the flood of statements."""
    admin = team.invite(team.owner, ADMIN)
    member = team.invite(team.owner, MEMBER)
    # Many feeds make the removal large, and fewer large statements fit.
    team.tips[member.device] = [replace(FORGED_TIP, epoch=n) for n in range(2000)]
    removal = team.grant(admin, member.person, None)
    filler = replace(removal.body, person=admin.person, former=(), ratified=PADDING)
    flood: set[StatementId] = set()
    while sum(key < removal.id for key in flood) < MAX_LARGE_STATEMENTS:
        flood.add(team.forge(admin.device, replace(filler, number=len(flood))).id)
    team.grant(team.owner, admin.person, None, discard=flood)

    assert member.device in team.roster().devices


@pytest.mark.parametrize("role", [MEMBER, ADMIN])
def test_claiming_a_removed_device_to_hide_its_messages_works_only_for_an_admin(
    role: TeamRank,
) -> None:
    """
    After Bert's removal, Mallory claims his device as her own to hide his messages.

    The claim fails if she is a member. It succeeds if she is an admin, because an
    admin's claim on a device is never overruled.
    """
    team = TeamBuilder.of("anna", "bert")
    team.invite("mallory", role)
    device = team.device("bert")
    tips = frozenset([CutoffTip(epoch=1, seq=5, hash=bytes(32))])
    team.remove("bert", tips={device: list(tips)})
    proof = endorse_device(
        team.team,
        team.identities["mallory"],
        team.proofs["mallory"],
        device,
        sign_consent(
            team.team,
            team.identities["bert"],
            encryption_key_for(team.identities["bert"]),
            team.person("mallory"),
        ),
    )
    listed = team.roster.people[team.person("mallory")]
    body = DeviceList(
        authority=listed.grant,
        person=team.person("mallory"),
        devices=listed.devices,
        former=(forged_record(proof),),
    )
    team.statements.append(
        RosterStatement.sign(team.team, team.identities["mallory"], body)
    )

    expected = tips if role is MEMBER else frozenset()
    assert team.roster.limits_for(team.device("anna")).tips_of(device) == expected
    team.remove("mallory")
    assert team.roster.limits_for(team.device("anna")).tips_of(device) == expected


def test_messages_of_a_stolen_device_become_valid_again_when_the_thief_is_removed() -> (
    None
):
    team = TeamBuilder.of("anna", "bert", "mallory")
    team.link("phone", to="bert")
    phone = team.device("phone")
    tips = frozenset([CutoffTip(epoch=1, seq=5, hash=bytes(32))])
    team.unlink("phone", by="bert", tips={phone: list(tips)})
    team.link("stolen", to="mallory", key=team.identities["phone"])
    team.unlink("stolen", by="mallory")
    assert not team.roster.limits_for(team.device("anna")).tips_of(phone)

    removal = sign_grant(
        team.roster,
        team.identities["anna"],
        signer=team.person("anna"),
        person=team.person("mallory"),
        role=None,
        keep=(),
    )
    team.statements.append(removal)

    assert team.roster.limits_for(team.device("anna")).tips_of(phone) == tips


@pytest.mark.parametrize("stolen", ["phone", "hub"])
def test_remover_can_discard_a_thiefs_claim_to_someone_elses_device(
    stolen: str,
) -> None:
    """A removal that kept the claim would hide the phone's messages for good."""
    team = TeamBuilder.of("anna", "adam", "bert", admins=["adam"])
    team.add_server("hub")
    team.host("phone", on="hub", to="anna")
    phone = team.device("phone")
    tip = CutoffTip(epoch=1, seq=5, hash=bytes(32))
    team.remove("hub", by="adam", tips={phone: [tip]})
    team.link("tablet", to="bert")
    team.unlink("tablet", by="bert")
    key = {**team.identities, "phone": team.hosted["phone"].signing_key}[stolen]
    bert = team.identities["bert"]
    consent = sign_consent(team.team, key, encryption_key_for(key), team.person("bert"))
    proof = endorse_device(
        team.team, bert, team.proofs["bert"], team.device(stolen), consent
    )
    body = replace(team.statements[-1].body, former=(forged_record(proof),))
    claim = RosterStatement.sign(team.team, bert, body)
    team.statements.append(claim)
    editor = RosterEditor(
        roster=team.roster,
        person=team.person("anna"),
        key=team.identities["anna"],
        tips={},
    )
    removal = RosterEdit(person=team.person("bert"), is_removal=True)

    team.statements += editor.sign(removal, keep=())

    assert team.roster.limits_for(team.device("anna")).tips_of(phone) == {tip}
    assert editor.review(removal) == [claim]
