"""The signed statements that a roster is computed from, and their validation."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import IntEnum
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, NewType

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Meta, Struct, msgpack

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.person import OWNER, CheckedPersonId, person_id
from gossipchat.cluster.log.batch import SIGNATURE_BYTES, is_valid_signature
from gossipchat.cluster.log.chains import CutoffTip

MAX_STATEMENT_BYTES = 262144
"""Maximum size of an encoded statement. This is also the only limit on its former
devices and their cutoff tips, of which about 5,500 fit."""

MAX_DEVICES = 16

MAX_ENDORSEMENTS = 64
"""Maximum length of a device's chain of endorsements. The chain grows by one each time
that a person's primary device is succeeded by a device that it linked."""

MAX_RATIFIED = 6000
"""Maximum number of statements that one grant ratifies. Ten years of a team of 200 take
about 3,000 grants, and a new owner's grant has to ratify them all."""

MAX_NUMBER = 2**53
MAX_NAME_CHARACTERS = 64
MAX_EXTENSION_BYTES = 1024

StatementId = NewType("StatementId", bytes)
"""The hash of a statement, including its signature."""

_KEY_BYTES = 32

HEADER_BYTES = _KEY_BYTES + SIGNATURE_BYTES
"""The size of the signer's key and the signature, which precede a statement's body."""

_Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
_Id = Annotated[StatementId, Meta(min_length=32, max_length=32)]
_Signature = Annotated[bytes, Meta(min_length=64, max_length=64)]
_Number = Annotated[int, Meta(ge=0, le=MAX_NUMBER)]

_TEAM_DOMAIN = b"gossipchat roster team 1\0"
_ROOM_DOMAIN = b"gossipchat roster room 1\0"
_STATEMENT_DOMAIN = b"gossipchat roster statement 1\0"
_ENDORSEMENT_DOMAIN = b"gossipchat roster endorsement 1\0"
_CONSENT_DOMAIN = b"gossipchat roster consent 1\0"
_SERVER_CONSENT_DOMAIN = b"gossipchat roster server consent 1\0"


class UnreadableStatementError(DecodeError):
    """
    A statement has a valid signature, but a kind or layout that this version lacks.

    Either a later version wrote the statement, or its signer is malicious. The peer
    that forwarded it is not at fault.
    """


class TeamRank(IntEnum):
    """A level of authority. A person's role is any rank below ``ROOT``."""

    MEMBER = 1
    ADMIN = 2
    OWNER = 3
    ROOT = 4
    """The recovery key of a team, or the creator of a room."""


class Team(Struct, frozen=True, kw_only=True):
    """The group that a roster describes: a team, or a private room within one."""

    id: bytes
    root_keys: frozenset[AuthorKey]
    signers: Mapping[PersonId, Collection[AuthorKey]] | None = None
    """For a room, the devices that sign for each person. A team has None here, because
    its own statements name the devices."""

    @classmethod
    def from_recovery_key(cls, public_key: AuthorKey) -> Team:
        """Return the team that a recovery key controls."""
        team_id = sha256(_TEAM_DOMAIN + public_key).digest()
        return cls(id=team_id, root_keys=frozenset([public_key]))

    def room(
        self,
        creator: PersonId,
        nonce: bytes,
        signers: Mapping[PersonId, Collection[AuthorKey]],
    ) -> Team:
        """
        Return a private room of this team, with its creator as the root.

        Args:
            creator: The person who created the room.
            nonce: Distinguishes the rooms of one creator.
            signers: The current and former devices of each person. The caller must
                leave out the statements that a former device made after its last valid
                entry, as it does with messages.
        """
        room_id = sha256(_ROOM_DOMAIN + self.id + creator.encode() + nonce).digest()
        root_keys = frozenset(signers.get(creator, ()))
        return Team(id=room_id, root_keys=root_keys, signers=signers)


class DeviceEndorsement(Struct, frozen=True, array_like=True):
    """One device's signature on the key of another device of the same person."""

    device: _Key
    signature: _Signature


class DeviceProof(Struct, frozen=True, array_like=True):
    """
    Signatures that show that a device and a person have accepted each other.

    They do not by themselves add the device to the roster.

    The endorsements form a chain from the person's first device to this one, so an
    admin cannot pass off a key as someone else's device. The consent is the device's
    own signature. It prevents a member from listing a colleague's device as their own
    and then removing it, and it also covers the device's encryption key.
    """

    first: _Key
    endorsements: Annotated[
        tuple[DeviceEndorsement, ...], Meta(max_length=MAX_ENDORSEMENTS)
    ]
    consent: SignedEncryptionKey
    is_server: bool = False
    """Whether the device is a server, whose ID stands for no person. The consent covers
    this, so an admin cannot turn a person into a server or a server into a person."""
    host: _Key | None = None
    """For a hosted device, the node that holds its keys and acts for it. The consent
    covers this too."""

    @property
    def person(self) -> PersonId:
        """The person whom the device belongs to."""
        return person_id(self.first, OWNER)

    @property
    def device(self) -> AuthorKey:
        """The device's public key."""
        return self.endorsements[-1].device if self.endorsements else self.first

    @property
    def chain(self) -> list[AuthorKey]:
        """The keys from the person's first device to this one."""
        return [self.first, *(each.device for each in self.endorsements)]


class FormerDevice(Struct, frozen=True, array_like=True, kw_only=True):
    """A device that has left the roster, and the part of its log that stays valid."""

    proof: DeviceProof
    is_removed: bool
    """Whether the device is barred from returning. It is False if the device left the
    roster only because the statement that admitted it was invalidated, or because its
    host left."""
    tips: tuple[CutoffTip, ...] = ()
    keeps_sign_ins: bool = False
    """Whether the sign-ins that the device created on a host stay valid."""
    is_host_removed: bool = False
    """Whether this is a hosted device that left because its host was removed."""
    endorsed: tuple[_Key, ...] | None = None
    """The devices whose endorsements by this one stay valid, or None for all."""

    @property
    def is_final(self) -> bool:
        """Whether the log has ended. After an undone invitation, it can continue."""
        return self.is_removed or self.is_host_removed

    @property
    def has_lost_host(self) -> bool:
        """Whether this can be the record of a device that left along with its host."""
        return self.proof.host is not None and not self.is_removed


PersonDevice = tuple[PersonId, AuthorKey]
"""A person and one of their devices. A stolen key can be listed by several people."""


class _Change(Struct, frozen=True, array_like=True, kw_only=True):
    authority: _Id | None
    """The ID of the statement that gave the signer their role, or None if the signer is
    the root (the recovery key, or a room's creator)."""
    person: CheckedPersonId
    number: _Number = 0
    replaces: Annotated[tuple[_Id, ...], Meta(max_length=len(TeamRank))] = ()
    """The statements about the person that were in effect when this one was signed."""
    devices: Annotated[tuple[DeviceProof, ...], Meta(max_length=MAX_DEVICES)] = ()
    """All of the person's devices, starting with the primary device."""
    former: tuple[FormerDevice, ...] = ()
    extension: Annotated[bytes, Meta(max_length=MAX_EXTENSION_BYTES)] = b""
    """Reserved for later versions. This version stores and forwards it, but ignores it,
    so it must never affect who is on the roster or with which role."""


class RosterGrant(_Change, frozen=True, kw_only=True, tag=1):
    """
    A roster statement that admits a person, changes their role or removes them.

    It can also replace the person's devices. The signer must outrank the person.
    """

    rank: TeamRank
    """The signer's rank."""
    role: TeamRank | None
    """The person's role, or None if this statement removes the person."""
    admission: _Number = 0
    """Increases each time that the person is invited back to a room. 0 in a team."""
    ratified: Annotated[tuple[_Id, ...], Meta(max_length=MAX_RATIFIED)] = ()
    """The IDs of grants from lower ranks that this grant ratifies. They stay valid even
    if their own signers lose their roles, as long as this grant is in force and its
    signer has authority."""
    handle: Annotated[str, Meta(max_length=MAX_NAME_CHARACTERS)] = ""
    """The handle that the person was given at admission. It is empty in a room."""
    team_name: Annotated[str, Meta(max_length=MAX_NAME_CHARACTERS)] = ""
    """The team's name. It is ignored unless this statement appoints the team's
    owner."""
    terms: bytes = b""
    """In a private room's roster, the encoded ``RoomTerms``. Evaluation ignores
    them."""
    cutoffs: dict[_Key, tuple[CutoffTip, ...]] = {}
    """In an admin's demotion, the last entries that they wrote as an admin."""
    seen_list: _Number = 0
    """The number of the primary device's latest device list that the signer knew of.
    Later lists still apply, even if they were signed under an earlier grant."""


class DeviceList(_Change, frozen=True, kw_only=True, tag=2):
    """
    A roster statement that updates a person's list of linked devices.

    The person's primary device signs it.
    """

    leaving: Annotated[tuple[CutoffTip, ...], Meta(max_length=MAX_DEVICES)] | None = (
        None
    )
    """If not None, the person asks a higher rank to remove them. The value lists their
    latest log entries. The remover waits to receive those entries, so that the removal
    discards no messages."""


class RosterStatement(Struct, frozen=True, kw_only=True):
    """
    A verified, signed change to a roster. Create one only with the class methods.
    """

    id: StatementId
    team_id: bytes
    signer: AuthorKey
    body: RosterGrant | DeviceList
    encoded: bytes
    """The signer's key, the signature and the body, as stored and sent."""

    @classmethod
    def parse(cls, team: Team, encoded: bytes) -> RosterStatement:
        """
        Decode a statement and verify its signatures, but not its signer's authority.

        Raises:
            DecodeError: The statement is malformed, exceeds a limit, or was not signed
                for this team.
            UnreadableStatementError: The statement may be from a later version.
        """
        if len(encoded) > MAX_STATEMENT_BYTES:
            expected = f"at most {MAX_STATEMENT_BYTES} bytes"
            raise DecodeError("statement", len(encoded), expected)
        signer = statement_signer(encoded)
        signature = encoded[_KEY_BYTES:HEADER_BYTES]
        payload = encoded[HEADER_BYTES:]
        message = _STATEMENT_DOMAIN + team.id + signer + payload
        if not is_valid_signature(signer, signature, message):
            raise DecodeError("statement.signature", signature, "a valid signature")
        statement = cls.load(team, encoded)
        body = statement.body
        if isinstance(body, RosterGrant):
            _check_ranks(body)
            _check_admission(team, body)
        _check_devices(team, body)
        _check_server(body)
        _check_proofs(team, body)
        return statement

    @classmethod
    def load(cls, team: Team, encoded: bytes) -> RosterStatement:
        """
        Decode a statement that this node verified before it saved it.

        Raises:
            DecodeError: The statement is malformed.
        """
        return cls(
            id=statement_id(team, encoded),
            team_id=team.id,
            signer=statement_signer(encoded),
            body=_decode_body(encoded[HEADER_BYTES:]),
            encoded=encoded,
        )

    @classmethod
    def sign(
        cls, team: Team, key: Ed25519PrivateKey, body: RosterGrant | DeviceList
    ) -> RosterStatement:
        """
        Sign a statement body unchanged. Use the ``changes`` module to build the body.

        Raises:
            UsageError: Other nodes would reject the statement.
        """
        signer = public_key_of(key)
        payload = msgpack.encode(body)
        signature = key.sign(_STATEMENT_DOMAIN + team.id + signer + payload)
        try:
            return cls.parse(team, signer + signature + payload)
        except DecodeError as exc:
            raise UsageError(f"cannot sign an invalid statement: {exc}") from None


_DECODER: msgpack.Decoder[RosterGrant | DeviceList] = msgpack.Decoder(
    RosterGrant | DeviceList
)


def statement_signer(encoded: bytes) -> AuthorKey:
    """Return the key that claims to have signed a statement, without verifying it."""
    return AuthorKey(encoded[:_KEY_BYTES])


def statement_id(team: Team, encoded: bytes) -> StatementId:
    """Return the ID of an encoded statement, without verifying it."""
    signed = _STATEMENT_DOMAIN + team.id + encoded[:_KEY_BYTES] + encoded[HEADER_BYTES:]
    # The signature makes the ID unpredictable. Otherwise, a lower rank could name a
    # future removal as replaced, and so undo it in advance.
    return StatementId(sha256(signed + encoded[_KEY_BYTES:HEADER_BYTES]).digest())


def public_key_of(key: Ed25519PrivateKey) -> AuthorKey:
    """Return the public key in the form that statements use."""
    return AuthorKey(key.public_key().public_bytes_raw())


def sign_consent(
    team: Team,
    key: Ed25519PrivateKey,
    encryption_key: X25519PrivateKey,
    person: PersonId,
    *,
    is_server: bool = False,
    host: AuthorKey | None = None,
) -> SignedEncryptionKey:
    """Agree, as a device, to belong to a person in a team, or to be its server."""
    domain = _SERVER_CONSENT_DOMAIN if is_server else _CONSENT_DOMAIN
    claim = _claim(domain, team.id, person, public_key_of(key)) + (host or b"")
    return SignedEncryptionKey.sign(key, encryption_key, context=claim)


def prove_first_device(
    team: Team,
    key: Ed25519PrivateKey,
    encryption_key: X25519PrivateKey,
    *,
    is_server: bool = False,
) -> DeviceProof:
    """Return the proof with which a device joins a team as a new person or a server."""
    device = public_key_of(key)
    person = person_id(device, OWNER)
    consent = sign_consent(team, key, encryption_key, person, is_server=is_server)
    return DeviceProof(
        first=device, endorsements=(), consent=consent, is_server=is_server
    )


def endorse_device(
    team: Team,
    key: Ed25519PrivateKey,
    own_proof: DeviceProof,
    device: AuthorKey,
    consent: SignedEncryptionKey,
    *,
    host: AuthorKey | None = None,
) -> DeviceProof:
    """
    Return a proof that a new device belongs to the same person as the signing device.

    The proof extends ``own_proof``, and includes the new device's ``consent``. If the
    new device is hosted, ``host`` must be the node that its consent names.
    """
    signature = key.sign(_claim(_ENDORSEMENT_DOMAIN, team.id, own_proof.person, device))
    endorsement = DeviceEndorsement(device=device, signature=signature)
    return DeviceProof(
        first=own_proof.first,
        endorsements=(*own_proof.endorsements, endorsement),
        consent=consent,
        host=host,
    )


def _claim(domain: bytes, team_id: bytes, person: PersonId, device: AuthorKey) -> bytes:
    return domain + team_id + person.encode() + device


def _decode_body(payload: bytes) -> RosterGrant | DeviceList:
    try:
        body = _DECODER.decode(payload)
    except (msgspec.DecodeError, ValueError, RecursionError) as exc:
        raise UnreadableStatementError(
            "statement", str(exc), "a roster statement"
        ) from None
    # Reject unknown fields. The decoder skips them, but only to a depth that varies by
    # node. An unknown field could also restrict a grant, which must not be applied
    # without that restriction.
    if msgpack.encode(body) != payload:
        raise UnreadableStatementError("statement", payload, "the canonical encoding")
    return body


def _check_ranks(grant: RosterGrant) -> None:
    is_root = grant.rank is TeamRank.ROOT
    if is_root != (grant.authority is None):
        raise DecodeError(
            "grant.authority", grant.authority, "None if and only if the root signs"
        )
    if is_root and (grant.role is not TeamRank.OWNER or grant.admission):
        raise DecodeError("grant.role", grant.role, "an owner grant from the root")
    if grant.rank <= (grant.role or TeamRank.MEMBER):
        raise DecodeError("grant.rank", grant.rank, "a rank above the person's role")


def _check_admission(team: Team, grant: RosterGrant) -> None:
    # Someone who returns to a team is a new person. If the old ID could return, so
    # could whoever holds one of its removed keys.
    if grant.admission and team.signers is None:
        raise DecodeError("grant.admission", grant.admission, "0 outside a room")
    if grant.terms and team.signers is None:
        raise DecodeError(
            "grant.terms", grant.terms, "an empty value (only private rooms use it)"
        )


def _check_devices(team: Team, body: RosterGrant | DeviceList) -> None:
    is_list = isinstance(body, DeviceList)
    is_removal = isinstance(body, RosterGrant) and body.role is None
    if team.signers is not None:
        if is_list or body.devices or body.former:
            raise DecodeError("statement.devices", body.person, "no devices in a room")
        return
    if is_removal == bool(body.devices):
        expected = "no devices if and only if the statement is a removal"
        raise DecodeError("statement.devices", len(body.devices), expected)
    keys = {proof.device for proof in body.devices}
    if len(keys) != len(body.devices):
        raise DecodeError("statement.devices", body.person, "distinct devices")


def _check_server(body: RosterGrant | DeviceList) -> None:
    # Any key can consent to be a server, but only a grant can make it one.
    has_former_server = any(former.proof.is_server for former in body.former)
    if has_former_server and isinstance(body, DeviceList):
        raise DecodeError("statement.former", body.person, "devices, not a server")
    if not any(proof.is_server for proof in body.devices):
        return
    server, *others = body.devices
    if others or server.endorsements or server.host is not None:
        raise DecodeError("statement.devices", body.person, "a server's one device")
    if isinstance(body, RosterGrant) and body.role is not TeamRank.MEMBER:
        raise DecodeError("grant.role", body.role, "the lowest role for a server")


def _check_proofs(team: Team, body: RosterGrant | DeviceList) -> None:
    proofs = [*body.devices, *(former.proof for former in body.former)]
    # Other people's devices can be listed only as former devices. A device list can
    # name only those that lose their host.
    own_proofs = list(body.devices)
    if isinstance(body, DeviceList):
        own_proofs += [each.proof for each in body.former if not each.has_lost_host]
    if any(proof.person != body.person for proof in own_proofs):
        raise DecodeError("statement.devices", body.person, "the person's own devices")
    for proof in proofs:
        if not is_valid_proof(team.id, proof):
            raise DecodeError("statement.devices", proof.device, "a valid device proof")


# Cached because every statement about a person repeats the proofs of their devices.
@lru_cache(maxsize=256)
def is_valid_proof(team_id: bytes, proof: DeviceProof) -> bool:
    """Return whether a device's endorsements and its consent are genuine."""
    endorser = proof.first
    for endorsement in proof.endorsements:
        claim = _claim(_ENDORSEMENT_DOMAIN, team_id, proof.person, endorsement.device)
        if not is_valid_signature(endorser, endorsement.signature, claim):
            return False
        endorser = endorsement.device
    domain = _SERVER_CONSENT_DOMAIN if proof.is_server else _CONSENT_DOMAIN
    claim = _claim(domain, team_id, proof.person, proof.device) + (proof.host or b"")
    return proof.consent.is_signed_by(proof.device, context=claim)
