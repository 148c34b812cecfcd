"""Tests for invite codes, the encryption of join messages and the inviter's rules."""

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.base.types import Address
from gossipchat.chat.node.datadir.recovery_key import (
    format_recovery_key,
    parse_recovery_key,
)
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.joining.inviter import Inviter, IssuedInvite
from gossipchat.chat.team.joining.join_code import (
    CODE_PREFIX,
    CODE_VERSION,
    MAX_CODE_ADDRESSES,
    JoinCode,
    fingerprint_of,
)
from gossipchat.chat.team.joining.join_messages import (
    INVITE_ID_BYTES,
    KEY_BYTES,
    DenialReason,
    EncryptedJoinRequest,
    JoinApproval,
    JoinDenial,
    JoinExchange,
    JoinOffer,
    derive_device_key,
)
from gossipchat.chat.team.joining.joiner import apply_to_join, inquire, verify_approval
from gossipchat.chat.team.joining.typed_text import encode_typed
from gossipchat.chat.team.roster.statements import (
    MAX_DEVICES,
    MAX_ENDORSEMENTS,
    DeviceProof,
    RosterStatement,
    TeamRank,
    public_key_of,
)
from testbed.team_builder import TeamBuilder

random_bytes = Random("join").randbytes


def new_key() -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(random_bytes(32))


INVITER_KEY = new_key()
ENCRYPTION_KEY = X25519PrivateKey.from_private_bytes(random_bytes(32))
CODE = JoinCode(
    inviter=fingerprint_of(public_key_of(INVITER_KEY)),
    secret=random_bytes(16),
    addresses=(Address("203.0.113.1", 7946),),
)
INQUIRY = inquire(new_key(), b"header")
DENIAL = JoinDenial(reason=DenialReason.USED)
INVITE = IssuedInvite(
    secret=CODE.secret, is_for_device=False, created_ms=0, expires_ms=1000
)


def flipped(data: bytes, index: int) -> bytes:
    return data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :]


# --- Codes ----------------------------------------------------------------------------


def test_invite_code_is_parsed_despite_line_wraps_quotes_capitals_and_look_alikes() -> (
    None
):
    code = replace(CODE, addresses=(Address("2001:db8::1", 443), *CODE.addresses))
    retyped = code.format().replace("0", "O").replace("1", "l").upper()

    assert JoinCode.parse(f' "{retyped[:40]}\n> {retyped[40:]}".\r\n') == code
    assert len(CODE.format()) == 82


def test_typo_omission_or_truncation_anywhere_in_an_invite_code_is_detected() -> None:
    text = CODE.format()
    for index in range(len(CODE_PREFIX), len(text)):
        start = text[:index]
        end = text[index + 1 :]
        other = "a" if text[index] != "a" else "b"
        for mistyped in (start + other + end, start + end, start):
            with pytest.raises(RefusedError, match="mistyped or incomplete"):
                JoinCode.parse(mistyped)


def test_text_that_is_not_an_invite_code_is_refused() -> None:
    for text in ("", "hello", "gossipchat:ü", "gossipchat:" + "a" * 9999):
        with pytest.raises(RefusedError, match="invite code"):
            JoinCode.parse(text)


def test_invite_code_and_server_code_cannot_be_used_for_each_other() -> None:
    server_code = replace(CODE, is_for_server=True)

    assert JoinCode.parse_server_code(server_code.format()) == server_code
    with pytest.raises(RefusedError, match="a server's code, not an invite"):
        JoinCode.parse(server_code.format())
    with pytest.raises(RefusedError, match="an invite code, not a server's"):
        JoinCode.parse_server_code(CODE.format())


PACKED_ADDRESS = bytes([4, 203, 0, 113, 1, 31, 10])


@pytest.mark.parametrize(
    ("version", "addresses", "reason"),
    [
        pytest.param(CODE_VERSION + 1, PACKED_ADDRESS, "newer release", id="newer"),
        pytest.param(CODE_VERSION | 0x20, PACKED_ADDRESS, "newer release", id="flag"),
        pytest.param(CODE_VERSION, b"\x03hub\x1f\x0a", "newer release", id="host-name"),
        pytest.param(CODE_VERSION, PACKED_ADDRESS[:-1], "newer release", id="short"),
        pytest.param(CODE_VERSION, b"", "newer release", id="no-address"),
        pytest.param(
            CODE_VERSION,
            PACKED_ADDRESS * (MAX_CODE_ADDRESSES + 1),
            "newer release",
            id="too-many-addresses",
        ),
    ],
)
def test_unreadable_invite_code_with_a_correct_checksum_is_from_another_release(
    version: int, addresses: bytes, reason: str
) -> None:
    content = bytes([version]) + CODE.inviter + CODE.secret + addresses

    with pytest.raises(RefusedError, match=reason):
        JoinCode.parse(encode_typed(CODE_PREFIX, content))


def test_secrets_do_not_appear_in_the_repr_of_the_records_that_hold_them() -> None:
    secret = b"s" * 32
    records = [
        replace(CODE, secret=secret),
        replace(INVITE, secret=secret),
        HostedKeys.create(None, lambda size: secret),
        replace(TeamBuilder().cluster_key(), secret=secret, encoded=secret),
    ]

    assert secret.decode() not in repr(records)
    assert secret.hex() not in repr(records)


def test_recovery_key_is_read_with_or_without_comments_and_has_a_checksum() -> None:
    text = format_recovery_key(INVITER_KEY)
    last_line = text.splitlines()[-1]

    for variant in (text, last_line):
        assert public_key_of(parse_recovery_key(variant)) == public_key_of(INVITER_KEY)
    without_prefix = last_line.removeprefix("gossipchat-recovery-")
    for incomplete in (last_line[:-1], without_prefix):
        with pytest.raises(UsageError, match="invalid recovery key"):
            parse_recovery_key(incomplete)


def test_derived_device_key_is_deterministic_but_differs_by_invite_and_by_node() -> (
    None
):
    identity = new_key()
    other_code = replace(CODE, secret=random_bytes(16))
    key = public_key_of(derive_device_key(identity, CODE))

    assert key == public_key_of(derive_device_key(identity, CODE))
    assert key != public_key_of(derive_device_key(identity, other_code))
    assert key != public_key_of(derive_device_key(new_key(), CODE))


@pytest.mark.promise("admins")
def test_inviter_cannot_trick_a_new_person_into_joining_as_its_linked_device() -> None:
    """
    An inviter who could register the newcomer's device as one of their own could later
    remove that device, whatever the newcomer's role.
    """
    team = TeamBuilder()
    as_device = JoinOffer(
        recovery_public_key=public_key_of(team.recovery_key),
        team_name="Lab",
        person=team.person("anna"),
        inviter_handle="anna",
    )
    exchange = JoinExchange(CODE, random_bytes)
    request = EncryptedJoinRequest.parse(exchange.encrypt(INQUIRY))
    device_code = JoinCode.parse(replace(CODE, is_for_device=True).format())
    identity = new_key()

    with pytest.raises(DecodeError, match="the kind of invite"):
        exchange.decrypt(request.respond(as_device, INVITER_KEY))
    keys = [derive_device_key(identity, code) for code in (CODE, device_code)]
    assert public_key_of(keys[0]) != public_key_of(keys[1])


# --- What a forwarding member can do --------------------------------------------------


@pytest.mark.promise("invites")
def test_member_that_forwards_a_join_can_neither_read_nor_alter_it() -> None:
    exchange = JoinExchange(CODE, random_bytes)
    encoded = exchange.encrypt(INQUIRY)
    request = EncryptedJoinRequest.parse(encoded)
    response = request.respond(DENIAL, INVITER_KEY)
    inviter = public_key_of(INVITER_KEY)

    assert request.decrypt(CODE.secret, inviter) == INQUIRY
    assert exchange.decrypt(response) == DENIAL
    for hidden in (CODE.secret, INQUIRY.device, b"used"):
        assert hidden not in encoded + response
    for index in range(len(encoded)):
        with pytest.raises(DecodeError):
            EncryptedJoinRequest(flipped(encoded, index)).decrypt(CODE.secret, inviter)
    for index in range(len(response)):
        with pytest.raises(DecodeError):
            exchange.decrypt(flipped(response, index))


@pytest.mark.promise("invites")
def test_someone_who_has_seen_an_invite_code_cannot_pose_as_the_inviter() -> None:
    exchange = JoinExchange(CODE, random_bytes)
    request = EncryptedJoinRequest.parse(exchange.encrypt(INQUIRY))

    with pytest.raises(DecodeError, match="inviter's signature"):
        exchange.decrypt(request.respond(DENIAL, new_key()))


def test_denial_of_a_corrupted_join_request_does_not_abort_the_real_one() -> None:
    """
    A member who forwards a join request could corrupt it to provoke a denial from the
    inviter. The joiner must reject that denial instead of giving up.
    """
    exchange = JoinExchange(CODE, random_bytes)
    encoded = exchange.encrypt(INQUIRY)
    corrupted = EncryptedJoinRequest(flipped(encoded, len(encoded) - 1))

    with pytest.raises(DecodeError):
        exchange.decrypt(corrupted.respond(DENIAL, INVITER_KEY))


def test_join_exchange_refuses_to_reuse_its_nonce_for_a_second_message() -> None:
    exchange = JoinExchange(CODE, random_bytes)
    exchange.encrypt(INQUIRY)

    with pytest.raises(RuntimeError, match="only one message"):
        exchange.encrypt(INQUIRY)


def test_join_request_with_an_unusable_reply_key_gets_no_response() -> None:
    encoded = JoinExchange(CODE, random_bytes).encrypt(INQUIRY)
    ciphertext = encoded[INVITE_ID_BYTES + KEY_BYTES :]
    request = EncryptedJoinRequest(
        encoded[:INVITE_ID_BYTES] + bytes(KEY_BYTES) + ciphertext
    )

    with pytest.raises(DecodeError, match="X25519"):
        request.respond(DENIAL, INVITER_KEY)


def test_correctly_encrypted_join_request_with_invalid_fields_is_rejected() -> None:
    malformed = replace(INQUIRY, device=b"short")
    encoded = JoinExchange(CODE, random_bytes).encrypt(malformed)

    with pytest.raises(DecodeError, match="valid fields"):
        EncryptedJoinRequest.parse(encoded).decrypt(
            CODE.secret, public_key_of(INVITER_KEY)
        )


# --- The inviter's rules --------------------------------------------------------------


def inviter_in(team: TeamBuilder, name: str) -> Inviter:
    return Inviter(
        roster=team.roster, key=team.identities[name], person=team.person(name)
    )


def offer_of(team: TeamBuilder) -> JoinOffer:
    key = public_key_of(team.recovery_key)
    return JoinOffer(
        recovery_public_key=key, team_name="Lab", person=None, inviter_handle="anna"
    )


def admit(
    team: TeamBuilder, handle: str, key: Ed25519PrivateKey | None = None
) -> RosterStatement | DenialReason:
    application = apply_to_join(
        offer_of(team), key or new_key(), ENCRYPTION_KEY, handle, b"header"
    )
    return inviter_in(team, "anna").admit(INVITE, application, handles_in_use=["bot"])


def test_expired_invite_works_only_for_the_device_that_already_used_it() -> None:
    inviter = inviter_in(TeamBuilder(), "anna")
    device = INQUIRY.device
    used = replace(INVITE, used_by=device)

    assert inviter.check(INVITE, device, 999) is None
    assert inviter.check(INVITE, device, 1000) is DenialReason.EXPIRED
    assert inviter.check(used, device, 5000) is None
    assert inviter.check(used, public_key_of(new_key()), 0) is DenialReason.USED


def test_invite_from_a_clock_that_was_far_ahead_expires_with_the_correction() -> None:
    inviter = inviter_in(TeamBuilder.of("anna"), "anna")
    device = public_key_of(new_key())
    invite = replace(INVITE, created_ms=50_000, expires_ms=51_000)

    assert inviter.check(invite, device, 0) is DenialReason.EXPIRED
    assert not invite.is_open(0)
    assert inviter.check(invite, device, 49_500) is None


@pytest.mark.promise("invites")
def test_removed_device_cannot_reuse_its_invite() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.remove("bert")
    used = replace(INVITE, used_by=team.device("bert"))

    reason = inviter_in(team, "anna").check(used, team.device("bert"), 0)

    assert reason is DenialReason.USED


@pytest.mark.promise("invites")
def test_only_primary_devices_can_invite_and_only_admins_can_invite_new_people() -> (
    None
):
    team = TeamBuilder.of("anna", "bert", "cleo", "dan", admins=["bert", "dan"])
    team.link("tablet", to="anna")
    team.remove("dan")

    def inviters(*, is_for_device: bool) -> list[str]:
        invite = replace(INVITE, is_for_device=is_for_device)
        return [
            name
            for name in team.identities
            if inviter_in(team, name).check(invite, INQUIRY.device, 0) is None
        ]

    assert inviters(is_for_device=False) == ["anna", "bert"]
    assert inviters(is_for_device=True) == ["anna", "bert", "cleo"]


def hosted_inviter(team: TeamBuilder, name: str) -> Inviter:
    key = team.hosted[name].signing_key
    return Inviter(roster=team.roster, key=key, person=team.person(name))


def test_person_at_the_device_limit_can_invite_people_but_not_link_devices() -> None:
    team = TeamBuilder()
    for number in range(MAX_DEVICES - 2):
        team.link(f"phone{number}", to="anna")
    inviter_in(team, "anna").require_authority(is_for_device=True)

    team.link("last", to="anna")

    inviter_in(team, "anna").require_authority(is_for_device=False)
    with pytest.raises(RefusedError, match=f"already have {MAX_DEVICES} devices"):
        inviter_in(team, "anna").require_authority(is_for_device=True)


def test_primary_device_with_the_longest_allowed_proof_cannot_link_devices() -> None:
    team = TeamBuilder()
    team.link("phone", to="anna")
    inviter = inviter_in(team, "anna")
    anna = inviter.roster.people[inviter.person]

    def after_replacements(count: int) -> Inviter:
        endorsements = team.proofs["phone"].endorsements * count
        proof = replace(team.proofs["phone"], endorsements=endorsements)
        people = {inviter.person: replace(anna, primary=proof.device, devices=(proof,))}
        roster = replace(inviter.roster, people=people)
        return replace(inviter, roster=roster, key=team.identities["phone"])

    after_replacements(MAX_ENDORSEMENTS - 1).require_authority(is_for_device=True)
    with pytest.raises(RefusedError, match=f"replaced {MAX_ENDORSEMENTS} times"):
        after_replacements(MAX_ENDORSEMENTS).require_authority(is_for_device=True)


def test_hosted_device_can_link_a_computer_only_if_its_person_has_none() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    team.host("berts-phone", on="hub", to="bert")
    team.host("cleo", on="hub")

    hosted_inviter(team, "cleo").require_authority(is_for_device=True)
    with pytest.raises(RefusedError, match="already have a computer"):
        hosted_inviter(team, "berts-phone").require_authority(is_for_device=True)


def test_hosted_device_endorses_only_a_new_computer_that_consents_to_its_person() -> (
    None
):
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    team.host("cleo", on="hub")

    def propose(key: Ed25519PrivateKey, person: str) -> DeviceProof | DenialReason:
        offer = replace(offer_of(team), person=team.person(person))
        application = apply_to_join(offer, key, ENCRYPTION_KEY, "", b"header")
        return hosted_inviter(team, "cleo").propose(application)

    assert isinstance(propose(new_key(), "cleo"), DeviceProof)
    assert propose(new_key(), "bert") is DenialReason.INVALID
    assert propose(team.identities["bert"], "cleo") is DenialReason.INVALID


def test_invite_that_awaits_approval_is_reserved_for_its_applicant() -> None:
    """Once the applicant is approved, it can finish joining even after the expiry."""
    team = TeamBuilder()
    before_approval = inviter_in(team, "anna")
    team.link("laptop", to="anna")
    invite = replace(INVITE, is_for_device=True, applicant=team.proofs["laptop"])
    laptop = team.device("laptop")

    assert before_approval.check(invite, INQUIRY.device, 0) is DenialReason.USED
    assert before_approval.check(invite, laptop, 0) is None
    assert before_approval.check(invite, laptop, 5000) is DenialReason.EXPIRED
    assert inviter_in(team, "anna").check(invite, laptop, 5000) is None


def test_server_cannot_be_added_again_with_the_same_key() -> None:
    team = TeamBuilder()
    application = apply_to_join(
        offer_of(team), new_key(), ENCRYPTION_KEY, "hub", b"header", is_server=True
    )
    team.statements.append(inviter_in(team, "anna").admit_server(application))
    assert application.device in team.roster.servers

    with pytest.raises(RefusedError, match="is or was on the team's roster"):
        inviter_in(team, "anna").admit_server(application)


def test_handle_is_refused_while_it_or_a_look_alike_is_in_use() -> None:
    team = TeamBuilder.of("anna", "bill")
    for handle in ("bill", "BILL", "bi11", "bot"):
        assert admit(team, handle) is DenialReason.HANDLE_TAKEN
    assert admit(team, "#bill") is DenialReason.INVALID

    team.remove("bill")

    assert isinstance(admit(team, "bill"), RosterStatement)


@pytest.mark.promise("invites")
def test_invite_cannot_readmit_or_replace_a_device_key_that_the_roster_knows() -> None:
    team = TeamBuilder.of("anna", "bert", "cleo")
    team.link("stolen", to="bert")
    team.unlink("stolen", by="bert")
    team.remove("cleo")

    for name in ("bert", "cleo", "stolen"):
        assert admit(team, "thief", team.identities[name]) is DenialReason.INVALID


def test_join_application_cannot_be_altered_or_reused_in_another_request() -> None:
    team = TeamBuilder()
    inviter = inviter_in(team, "anna")
    application = apply_to_join(
        offer_of(team), new_key(), ENCRYPTION_KEY, "bert", b"header"
    )

    assert inviter.is_authentic(application, b"header")
    assert not inviter.is_authentic(application, b"other")
    assert not inviter.is_authentic(replace(application, handle="eve"), b"header")


@pytest.mark.promise("invites")
def test_inviter_cannot_substitute_the_joiners_encryption_key() -> None:
    team = TeamBuilder()
    application = apply_to_join(offer_of(team), new_key(), ENCRYPTION_KEY, "bert", b"")
    consent = replace(application.consent, key=team.proofs["anna"].consent.key)

    result = inviter_in(team, "anna").admit(
        INVITE, replace(application, consent=consent), []
    )

    assert result is DenialReason.INVALID


def test_joiner_accepts_only_statements_that_admit_its_device() -> None:
    team = TeamBuilder()
    key = new_key()
    grant = admit(team, "bert", key)
    assert isinstance(grant, RosterStatement)
    root = team.statements[0].encoded
    approval = JoinApproval(statements=(root, grant.encoded), handle="", addresses=())

    stored = verify_approval(offer_of(team), approval, key)

    team.statements.append(grant)
    admitted = team.roster.people[stored.person]
    assert (admitted.handle, admitted.role) == ("bert", TeamRank.MEMBER)
    for incomplete in ((root,), (grant.encoded,)):
        with pytest.raises(DecodeError):
            verify_approval(
                offer_of(team), replace(approval, statements=incomplete), key
            )
