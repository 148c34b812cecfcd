"""Build the statements with which a device starts or joins a team."""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import PersonId
from gossipchat.chat.team.joining.join_messages import (
    JoinApplication,
    JoinApproval,
    JoinInquiry,
    JoinOffer,
    application_claim,
    inquiry_claim,
)
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.chat.team.roster.changes import sign_grant
from gossipchat.chat.team.roster.evaluation import evaluate
from gossipchat.chat.team.roster.statements import (
    RosterStatement,
    Team,
    TeamRank,
    prove_first_device,
    public_key_of,
    sign_consent,
)
from gossipchat.chat.team.stored import StoredTeam


def found_team(
    recovery_key: Ed25519PrivateKey,
    key: Ed25519PrivateKey,
    encryption_key: X25519PrivateKey,
    *,
    name: str,
    handle: str,
) -> StoredTeam:
    """Create a team whose owner uses the device with the given keys."""
    recovery_public_key = public_key_of(recovery_key)
    team = Team.from_recovery_key(recovery_public_key)
    proof = prove_first_device(team, key, encryption_key)
    grant = sign_grant(
        evaluate(team, []),
        recovery_key,
        signer=None,
        person=proof.person,
        role=TeamRank.OWNER,
        keep=(),
        devices=[proof],
        handle=handle,
        team_name=name,
    )
    return StoredTeam(
        recovery_public_key=recovery_public_key,
        person=proof.person,
        statements=(grant.encoded,),
    )


def inquire(key: Ed25519PrivateKey, header: bytes) -> JoinInquiry:
    """Build a device's signed question about an invite, for the request ``header``."""
    signature = key.sign(inquiry_claim(header))
    return JoinInquiry(device=public_key_of(key), signature=signature)


def apply_to_join(
    offer: JoinOffer,
    key: Ed25519PrivateKey,
    encryption_key: X25519PrivateKey,
    handle: str,
    header: bytes,
    *,
    is_server: bool = False,
) -> JoinApplication:
    """
    Build a device's signed request to join the team that an inviter has described.

    Its signature covers ``header``, the start of the request that will carry it.
    """
    team = Team.from_recovery_key(offer.recovery_public_key)
    person = _person_for(offer, key)
    return JoinApplication(
        device=public_key_of(key),
        consent=sign_consent(team, key, encryption_key, person, is_server=is_server),
        handle=handle,
        signature=key.sign(application_claim(team, header, handle)),
    )


def verify_approval(
    offer: JoinOffer, approval: JoinApproval, key: Ed25519PrivateKey
) -> StoredTeam:
    """
    Check that the inviter's final response really adds this device to the roster.

    Return the team state for the device to store.

    Raises:
        DecodeError: The statements are invalid, or do not admit the device as offered.
    """
    team = Team.from_recovery_key(offer.recovery_public_key)
    statements = [RosterStatement.parse(team, item) for item in approval.statements]
    person = _person_for(offer, key)
    if evaluate(team, statements).devices.get(public_key_of(key)) != person:
        raise DecodeError(
            "approval", len(statements), "statements that add this device to the team"
        )
    return StoredTeam(
        recovery_public_key=offer.recovery_public_key,
        person=person,
        statements=approval.statements,
    )


def _person_for(offer: JoinOffer, key: Ed25519PrivateKey) -> PersonId:
    return offer.person or person_id(public_key_of(key), OWNER)
