"""
The keys of a *hosted device*: a person's device that another node runs for them.

See docs/explanation/people.md for the design.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Meta, Struct

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.person import OWNER, AccountId, CheckedPersonId, person_id
from gossipchat.chat.team.roster.statements import Team, public_key_of, sign_consent

_KEY_BYTES = 32
_ACCOUNT_BYTES = 16

_Secret = Annotated[bytes, Meta(min_length=_KEY_BYTES, max_length=_KEY_BYTES)]


class HostedKeys(Struct, frozen=True, kw_only=True):
    """The private keys of a hosted device, which only its host has."""

    person: CheckedPersonId
    identity: _Secret
    encryption: _Secret

    def __repr__(self) -> str:
        # The keys must not reach a log.
        return f"HostedKeys({self.person})"

    @classmethod
    def create(
        cls, person: PersonId | None, random_bytes: Callable[[int], bytes]
    ) -> HostedKeys:
        """Create the keys for a person's device, or for a new person's first one."""
        identity = random_bytes(_KEY_BYTES)
        device = public_key_of(Ed25519PrivateKey.from_private_bytes(identity))
        return cls(
            person=person or person_id(device, OWNER),
            identity=identity,
            encryption=random_bytes(_KEY_BYTES),
        )

    @property
    def signing_key(self) -> Ed25519PrivateKey:
        """The key that signs the device's feed."""
        return Ed25519PrivateKey.from_private_bytes(self.identity)

    @property
    def encryption_key(self) -> X25519PrivateKey:
        """The key that opens what is sealed for the device."""
        return X25519PrivateKey.from_private_bytes(self.encryption)

    @property
    def device(self) -> AuthorKey:
        """The device's public key."""
        return public_key_of(self.signing_key)

    def consent(self, team: Team, host: AuthorKey) -> SignedEncryptionKey:
        """Agree, as the device, to belong to its person and to run on a host."""
        return sign_consent(
            team, self.signing_key, self.encryption_key, self.person, host=host
        )


def account_of(device: AuthorKey) -> AccountId:
    """Return the account under which a host knows one of its hosted devices."""
    return AccountId(device[:_ACCOUNT_BYTES].hex())
