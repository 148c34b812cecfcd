"""
Decrypt the messages of private rooms, and decide whether each of them is valid.

These functions change nothing, so the store can call them from its own thread.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from gossipchat.chat.bodies import Archive, Hide, Kick, ModeChanges
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.decoding import build_message, decode_payload, postponed
from gossipchat.chat.encryption import MessageCipher, key_seq
from gossipchat.chat.entries import EntryKind, MessagePayload
from gossipchat.chat.message import ChatMessage
from gossipchat.identity.person import AccountId, PersonId
from gossipchat.log.batch import Batch
from gossipchat.log.chains import Anchor, ChainTrace, HashLookup, trace_chains
from gossipchat.log.clock import MAX_FUTURE_MS, milliseconds
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Feed
from gossipchat.types import AuthorKey, EntryId

OperatorBody = ModeChanges | Kick | Hide | Archive
"""The messages that are void unless their author is, or was, an operator."""

SenderOf = Callable[[AuthorKey, AccountId, PersonId | None], PersonId | None]
"""Returns the person on whose behalf a device wrote. It must be thread-safe."""


class ReadableKey(NamedTuple):
    """A key that this node can decrypt with, and the member it belongs to."""

    room: PrivateRoom
    cipher: MessageCipher
    person: PersonId
    was_admin: bool
    cutoff: tuple[Anchor, ...] | None
    """The cutoff tips of the key's feed if the membership has ended, or else None."""


class CutoffCheck:
    """
    Decides which entries of a feed stay valid after their author left a private room.

    Args:
        feeds: The feed and its branches, which must not change afterward. Without
            them, only the entries after the last cutoff tip can be decided.
        hash_of: Looks up a hash in the middle of a segment.
    """

    def __init__(
        self, feeds: Sequence[Feed] = (), hash_of: HashLookup = lambda feed, seq: None
    ) -> None:
        self._feeds = feeds
        self._hash_of = hash_of
        self._traces: dict[tuple[Anchor, ...], ChainTrace] = {}

    def is_valid(self, entry: EntryId, cutoff: tuple[Anchor, ...]) -> bool | None:
        """Return whether an entry is valid, or None until more of its feed arrives."""
        if not cutoff or entry.seq > cutoff[0].seq:
            return False
        # A fork may have moved the entry to a branch that the store has yet to hear of.
        if not any(
            feed.id == entry.feed and feed.holds(entry.seq) for feed in self._feeds
        ):
            return None
        if cutoff not in self._traces:
            self._traces[cutoff] = trace_chains(cutoff, self._feeds, self._hash_of)
        return self._traces[cutoff].verdict(entry)


def key_seq_of(entry: Entry) -> int | None:
    """
    Return the sequence number of the entry that published a room message's key.

    The result is None if ``entry`` is erased or is not an encrypted room message.
    """
    is_encrypted = entry.kind == EntryKind.ROOM_MESSAGE and not entry.is_erased
    return key_seq(entry.body) if is_encrypted else None


def decrypt_batch(
    keys: Mapping[int, Sequence[ReadableKey]],
    sender_of: SenderOf,
    reference_ms: int,
    batch: Batch,
    cutoffs: CutoffCheck,
) -> Iterator[ChatMessage]:
    """
    Yield the messages in a batch that the given keys can decrypt.

    Args:
        keys: The candidate keys for each sequence number in the batch's feed.
        sender_of: Identifies the senders.
        reference_ms: The time against which future-dated messages are judged.
        batch: The batch.
        cutoffs: Decides which entries of a former member are valid.
    """
    for seq, entry in enumerate(batch.entries(), batch.first):
        needed = key_seq_of(entry)
        if needed is None or needed not in keys:
            continue
        message = decrypt_entry(keys[needed], sender_of, batch, cutoffs, seq)
        if message is not None:
            is_too_early = milliseconds(message.hlc) - reference_ms > MAX_FUTURE_MS
            yield postponed(message) if is_too_early else message


def decrypt_entry(
    keys: Iterable[ReadableKey],
    sender_of: SenderOf,
    batch: Batch,
    cutoffs: CutoffCheck,
    seq: int,
) -> ChatMessage | None:
    """
    Decrypt a room message, or return None if none of the keys can decrypt it.

    The result is also None if the sender is invalid, or if it is not yet known whether
    the message survives its sender's removal from the room.
    """
    entry = batch.entries()[seq - batch.first]
    for key in keys:
        if key.cipher.id.seq >= seq:
            continue  # A key must be published before it is used.
        payload = decode_payload(key.cipher.decrypt(entry.body))
        if payload is None:
            continue
        sender = sender_of(batch.feed.author, payload.account, payload.person)
        if sender is None:
            return None
        entry_id = batch.feed.entry(seq)
        is_valid = key.cutoff is None or cutoffs.is_valid(entry_id, key.cutoff)
        is_void = is_valid is False or not _may_send(key, sender, payload)
        if not is_void and is_valid is None:
            continue
        message = build_message(
            entry_id,
            entry,
            payload,
            conversation=key.room,
            sender=sender,
            sender_of=sender_of,
        )
        return message.as_void() if is_void else message
    return None


def _may_send(key: ReadableKey, sender: PersonId, payload: MessagePayload) -> bool:
    needs_admin = isinstance(payload.body, OperatorBody)
    return sender == key.person and (key.was_admin or not needs_admin)
