"""Encrypt and decrypt as a test's device would, without running a node."""

import os

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.chat.protocol.core.encryption import NodeCipher
from gossipchat.chat.team.encryption_keys import Readers, SignedEncryptionKey, seal
from gossipchat.chat.team.roster.statements import public_key_of
from testbed.simulator.encryption import encryption_key_for


def cipher_of(identity: Ed25519PrivateKey) -> NodeCipher:
    """Return the cipher of the device that has an identity key."""
    encryption_key = encryption_key_for(identity)
    return NodeCipher(public_key_of(identity), encryption_key, os.urandom, seal)


def published_key_of(identity: Ed25519PrivateKey) -> SignedEncryptionKey:
    """Return the encryption key that a device publishes outside a team."""
    return SignedEncryptionKey.sign(identity, encryption_key_for(identity))


def readers(*identities: Ed25519PrivateKey) -> Readers:
    """Return the public encryption keys of devices, to address an envelope to them."""
    return {public_key_of(key): published_key_of(key).key for key in identities}
