"""
The devices whose private keys this node has: its own, and those that it hosts.

Each of them writes a feed of its own and opens what is sealed for it. They share the
node's log and database, so an entry is stored and decrypted only once.
"""

from collections.abc import Iterator
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.protocol.core.encryption import (
    DIRECT_CONTEXT,
    Envelope,
    NodeCipher,
    RoomKey,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.wire.frames import FINGERPRINT_BYTES


class LocalDevice(NamedTuple):
    """A device for which this node signs and decrypts."""

    person: PersonId
    account: AccountId
    """``OWNER`` for the node's own device."""
    author: Author
    cipher: NodeCipher

    @property
    def key(self) -> AuthorKey:
        """The device's public key."""
        return self.cipher.local_key


class LocalDevices:
    """
    This node's own device, and at most one hosted device for each other person.

    A hosted device is listed from the moment that its keys are created, because an
    entry that is sealed for it can overtake the roster change that links it. The
    methods that only read are thread-safe.

    Attributes:
        own: The node's own device, through which its person and bots write.
    """

    def __init__(self, own: LocalDevice, people: People) -> None:
        self.own = own
        self._people = people
        self._set([own])

    def __iter__(self) -> Iterator[LocalDevice]:
        return iter(self._by_person.values())

    def add(self, device: LocalDevice) -> None:
        """Add a hosted device."""
        self._set([*self, device])

    def remove(self, device: LocalDevice) -> None:
        """Remove a hosted device."""
        self._set([each for each in self if each is not device])

    def get(self, key: AuthorKey) -> LocalDevice | None:
        """Return the local device with a key, if there is one."""
        device = self._by_fingerprint.get(key[:FINGERPRINT_BYTES])
        return device if device is not None and device.key == key else None

    def belonging_to(self, person: PersonId) -> LocalDevice | None:
        """Return a person's local device, even if it is not on the roster."""
        return self._by_person.get(person)

    def writer_for(self, person: PersonId) -> LocalDevice:
        """Return the device that signs a local person's entries."""
        return self._by_person.get(person, self.own)

    def reader_of(self, envelope: Envelope) -> LocalDevice | None:
        """Return a local device that an envelope is sealed for, if there is one."""
        if envelope.is_for(self.own.key):
            return self.own
        devices = self._by_fingerprint
        readers = (name for name, secret in envelope.sealed.items() if secret)
        return next((devices[name] for name in readers if name in devices), None)

    def open_envelope(
        self, context: bytes, by: AuthorKey, envelope: Envelope
    ) -> tuple[bytes, bytes]:
        """Do what ``NodeCipher.open_envelope`` does, with any local device's key."""
        reader = self.reader_of(envelope) or self.own
        return reader.cipher.open_envelope(context, by, envelope)

    def unwrap_room_key(self, by: AuthorKey, room_key: RoomKey) -> bytes:
        """Return a published key, or empty bytes if it is for no local device."""
        key, _ = self.open_envelope(room_key.room, by, room_key.envelope)
        return key

    def decrypt(self, by: AuthorKey, body: bytes) -> bytes:
        """Return a direct message's plaintext, or empty bytes if it is not for us."""
        envelope = try_decode(body, Envelope)
        if envelope is None:
            return b""
        _, plaintext = self.open_envelope(DIRECT_CONTEXT, by, envelope)
        return plaintext

    def _set(self, devices: list[LocalDevice]) -> None:
        # The tables are replaced instead of changed, because storage reads them.
        self._by_person = {device.person: device for device in devices}
        self._by_fingerprint = {each.key[:FINGERPRINT_BYTES]: each for each in devices}
        self._people.devices.set_hosted_keys(
            {each.person: each.key for each in devices if each is not self.own}
        )
