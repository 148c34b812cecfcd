"""
Agree on a team's cluster key without a leader.

Each key is signed by the device that made it, and carries the roster's *label*, a value
that changes with every removal. A node *chooses* the lowest-hashed key that has the
current label and a maker on the roster, and creates one if there is none. It tells its
peers about its choice, so connected nodes with the same roster end up with the same
key, whatever they were given.

A node decrypts with a key as soon as it knows it, but encrypts with it only after it
has been the chosen key for ``SETTLE_DELAY``. By then the other nodes have it as well,
so no packet is lost to a change of key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import Team, public_key_of
from gossipchat.cluster.log.batch import is_valid_signature
from gossipchat.cluster.wire.frames import SIGNED_KEY_BYTES

SETTLE_DELAY = 0.3
"""Seconds between choosing a cluster key and encrypting with it, so that peers can
receive the key first."""

OLD_KEY_LIFETIME = 10.0
"""Seconds for which a replaced or unchosen cluster key is still accepted for
decryption."""

MAX_OLD_KEYS = 8
"""Maximum number of old keys accepted for decryption. The limit applies separately to
keys that this node has encrypted with and to keys that it has only received, so a flood
of received keys cannot evict the former."""

SECRET_BYTES = 32

_KEY_DOMAIN = b"gossipchat cluster key 1\0"
_FINGERPRINT_DOMAIN = b"gossipchat cluster key fingerprint 1\0"


class ClusterKey(Struct, frozen=True, kw_only=True):
    """A verified cluster key. Create instances with ``parse`` or ``sign`` only."""

    id: bytes
    maker: AuthorKey
    label: bytes
    secret: bytes
    encoded: bytes
    """The creator's key, roster label, secret and signature, as stored and sent."""

    @classmethod
    def parse(cls, team: Team, encoded: bytes) -> ClusterKey:
        """
        Decode a key and verify its signature, but not its maker's membership.

        Raises:
            DecodeError: The key is malformed, or was not signed for this team.
        """
        if len(encoded) != SIGNED_KEY_BYTES:
            raise DecodeError("cluster key", len(encoded), f"{SIGNED_KEY_BYTES} bytes")
        maker = AuthorKey(encoded[:32])
        message = _KEY_DOMAIN + team.id + encoded[:96]
        signature = encoded[96:]
        if not is_valid_signature(maker, signature, message):
            raise DecodeError("cluster key", signature, "a valid signature")
        return cls(
            id=sha256(message + signature).digest(),
            maker=maker,
            label=encoded[32:64],
            secret=encoded[64:96],
            encoded=encoded,
        )

    @classmethod
    def sign(
        cls, roster: TeamRoster, identity: Ed25519PrivateKey, secret: bytes
    ) -> ClusterKey:
        """
        Create and sign a cluster key for a roster from ``SECRET_BYTES`` random bytes.
        """
        body = public_key_of(identity) + roster.label + secret
        signature = identity.sign(_KEY_DOMAIN + roster.team.id + body)
        return cls.parse(roster.team, body + signature)

    def is_valid_for(self, roster: TeamRoster) -> bool:
        """
        Return whether a current device made the key after the roster's latest removal.
        """
        return self.label == roster.label and self.maker in roster.devices

    def __repr__(self) -> str:
        return f"ClusterKey({fingerprint_of(self.secret)})"


def fingerprint_of(secret: bytes) -> str:
    """Return a short name for a key that is safe to show and to log."""
    return sha256(_FINGERPRINT_DOMAIN + secret).hexdigest()[:16]


class TeamKeys:
    """
    Chooses a node's cluster key in a team, and tracks the old keys that still decrypt.

    Attributes:
        chosen: The key that the node tells its peers about. It is None if the node is
            not on the roster.
        in_use: The secret that the node encrypts with.
    """

    def __init__(
        self,
        identity: Ed25519PrivateKey,
        roster: TeamRoster,
        stored: Iterable[ClusterKey],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        """Choose the initial cluster key from ``stored``, or generate one if needed."""
        self._identity = identity
        self._device = public_key_of(identity)
        self._random_bytes = random_bytes
        self.chosen = self._best(roster, stored)
        self.in_use = self.chosen.secret if self.chosen else random_bytes(SECRET_BYTES)
        self._settles_at = 0.0
        self._label = roster.label
        self._outdated: frozenset[bytes] = frozenset()
        # Both tables map a secret to the time at which it expires.
        self._retired = BoundedDict[bytes, float](MAX_OLD_KEYS)
        self._unused = BoundedDict[bytes, float](MAX_OLD_KEYS)

    @property
    def ring(self) -> tuple[bytes, ...]:
        """
        All cluster keys accepted for decryption, starting with the one that encrypts.
        """
        chosen = [self.chosen.secret] if self.chosen else []
        secrets = [self.in_use, *chosen, *self._retired, *self._unused]
        return tuple(dict.fromkeys(secrets))

    @property
    def outdated(self) -> frozenset[bytes]:
        """
        The old cluster keys that a removed device may know.

        The node still decrypts with these keys, but no longer encrypts with them.
        """
        return self._outdated.intersection(self.ring[1:])

    @property
    def next_deadline(self) -> float | None:
        """
        The next time at which to start using a new cluster key or drop an old one.

        The value is None if neither is scheduled.
        """
        deadlines = [*self._retired.values(), *self._unused.values()]
        if self.chosen and self.chosen.secret != self.in_use:
            deadlines.append(self._settles_at)
        return min(deadlines, default=None)

    def choose(
        self, roster: TeamRoster, offered: Iterable[ClusterKey], now: float
    ) -> None:
        """
        Choose the cluster key again, after a roster change or new keys from peers.
        """
        valid = [key for key in offered if key.is_valid_for(roster)]
        if roster.label != self._label:
            self._label = roster.label
            self._outdated = frozenset(self.ring) - {key.secret for key in valid}
        previous = self.chosen
        self.chosen = self._best(roster, [*valid, previous] if previous else valid)
        if self.chosen is None:
            if previous is not None:
                # This node is no longer on the roster. Switch to a key that nobody else
                # has, so that it can exchange no more packets.
                self.in_use = self._random_bytes(SECRET_BYTES)
                self._retired.clear()
                self._unused.clear()
            return
        if self.chosen != previous:
            self._settles_at = now + SETTLE_DELAY
            if previous is not None:
                valid.append(previous)
        # A peer that has just started encrypts with its own key until it learns ours.
        for key in valid:
            if key.secret not in self.ring:
                self._unused.put(key.secret, now + OLD_KEY_LIFETIME)

    def advance(self, now: float) -> None:
        """Switch to the chosen key after ``SETTLE_DELAY``, and drop expired keys."""
        chosen = self.chosen
        if chosen and chosen.secret != self.in_use and now >= self._settles_at:
            self._retired.put(self.in_use, now + OLD_KEY_LIFETIME)
            self.in_use = chosen.secret
        for table in (self._retired, self._unused):
            for secret, expires_at in list(table.items()):
                if now >= expires_at:
                    del table[secret]

    def _best(
        self, roster: TeamRoster, keys: Iterable[ClusterKey]
    ) -> ClusterKey | None:
        if self._device not in roster.devices:
            return None
        valid = [key for key in keys if key.is_valid_for(roster)]
        if valid:
            return min(valid, key=lambda key: key.id)
        return ClusterKey.sign(roster, self._identity, self._random_bytes(SECRET_BYTES))
