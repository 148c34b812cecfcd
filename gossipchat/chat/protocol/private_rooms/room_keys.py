"""
Decrypt the messages of private rooms, with keys from memory or from disk.

Room keys are stored in the database, and the recently used ones are cached here. A
message whose key is not in the cache is stored undecrypted. Storage then looks up the
key and *rereads* the message (see ``storage.private_rooms.room_keys``). It does the
same if the key arrives after the message, or if the sender's standing in the room
changes.
"""

from collections.abc import Callable

from msgspec.structs import replace

from gossipchat.base.containers import BoundedDict
from gossipchat.base.memory import MIB, LruCache
from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.decoding import key_id_of
from gossipchat.chat.protocol.core.encryption import KeyId, MessageCipher, RoomKey
from gossipchat.chat.protocol.core.events import KeyOwner, RoomSender
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.room_decryption import decrypt_entry
from gossipchat.cluster.effects import BackfillRequest, Gap
from gossipchat.cluster.log.batch import Batch

MAX_CACHE_BYTES = 6 * MIB
"""Memory for the cached keys of all rooms."""

CACHED_KEY_BYTES = 1500
"""Approximate memory for a cached key."""

MAX_BACKFILLED_KEYS = 16
"""Maximum number of keys per feed that are being fetched ahead of the surrounding
entries at one time. Any others are requested when more of their messages arrive."""


class RoomKeys:
    """
    The cache of room keys, and the requests for keys that have not arrived.

    Args:
        state: The shared chat state.
        owner_of: Returns whose keys a sender publishes, or None if that is unknown.
    """

    def __init__(
        self,
        state: ChatState,
        owner_of: Callable[[RoomSender], KeyOwner | None],
    ) -> None:
        self._state = state
        self._devices = state.devices
        self._owner_of = owner_of
        self.cache = LruCache[KeyId, MessageCipher | RoomKey](
            "room_keys", MAX_CACHE_BYTES
        )
        """The recent keys. Each is unwrapped when the first message needs it."""
        self._requested = BoundedDict[FeedId, list[int]]()

    def add(self, id: EntryId, room_key: RoomKey) -> None:
        """Cache a published key, if it is addressed to this node."""
        key_id = KeyId(entry=id, tag=room_key.tag)
        if self._devices.reader_of(room_key.envelope) and key_id not in self.cache:
            # Decryption does not need ``seen``, which would double the key's size.
            self.cache.put(key_id, replace(room_key, seen=b""), CACHED_KEY_BYTES)

    def decrypt(self, batch: Batch, seq: int) -> ChatMessage | None:
        """Decrypt entry ``seq`` of a batch, or return None to leave it to storage."""
        key_id = key_id_of(batch, batch.entries()[seq - batch.first])
        cipher = None if key_id is None else self._cached_cipher(key_id)
        if cipher is None:
            return None
        owner = self._owner_of(
            RoomSender(room=cipher.room, grant=cipher.grant, author=batch.feed.author)
        )
        if owner is None:
            return None
        # Only storage can check a message against a removal's or demotion's cutoff.
        if owner.standing.cutoffs is not None or owner.standing.demotion is not None:
            return None
        senders = self._state.people.devices
        return decrypt_entry(senders, owner, cipher, batch, seq, is_valid=True)

    def _cached_cipher(self, key_id: KeyId) -> MessageCipher | None:
        cached = self.cache.get(key_id)
        if not isinstance(cached, RoomKey):
            return cached
        secret = self._devices.unwrap_room_key(key_id.entry.author, cached)
        if not secret:
            self.cache.pop(key_id)
            return None
        cipher = MessageCipher(secret, key_id.entry, cached)
        self.add_cipher(cipher)
        return cipher

    def add_cipher(self, cipher: MessageCipher) -> None:
        """Cache a key that has been unwrapped."""
        self.cache.put(cipher.id, cipher, CACHED_KEY_BYTES)

    def clear(self) -> None:
        """Empty the cache."""
        for key_id, _ in self.cache.items():
            self.cache.pop(key_id)

    def request_missing(self, batch: Batch) -> list[BackfillRequest]:
        """
        Request the keys that a batch needs, ahead of the rest of its feed's history.
        """
        log = self._state.log
        contiguous_end = log.contiguous_end(batch.feed)
        if contiguous_end >= batch.first:
            return []  # The common case.
        requested = self._requested.get(batch.feed, ())
        pending = [seq for seq in requested if not log.holds(batch.feed.entry(seq))]
        requests = []
        for entry in reversed(batch.entries()):
            key_id = key_id_of(batch, entry)
            seq = 0 if key_id is None else key_id.entry.seq
            if not 0 < seq < batch.first or log.holds(batch.feed.entry(seq)):
                continue
            if seq not in pending and len(pending) < MAX_BACKFILLED_KEYS:
                pending.append(seq)
                self._requested.put(batch.feed, pending)
                gap = Gap(feed=batch.feed, first=seq, last=seq)
                requests.append(BackfillRequest((gap,)))
        return requests
