"""
Make messages erasable, and publish the keys that delete them.

``gossipchat.log.entry`` describes locks and deletion keys, and
``gossipchat.store.erasure`` applies them. This module decides what goes into an entry's
header, which is never encrypted:

- A message that can be deleted gets a lock of its own.
- An edit gets the lock of its message.
- A redaction gets the key to that lock.
- Everything else is permanent.

A key is derived from the device's identity, so the caller must have checked that the
person who edits or deletes a message is also the one who sent it.
"""

from collections.abc import Callable, Container, Iterable, Mapping

from msgspec.structs import replace

from gossipchat.chat.bodies import (
    Body,
    Deletable,
    Edit,
    Emote,
    MessageKind,
    Notice,
    Reaction,
    Redaction,
    Say,
    Written,
)
from gossipchat.chat.events import StoredBatch
from gossipchat.chat.message import ChatMessage
from gossipchat.chat.state import LogView
from gossipchat.errors import UsageError
from gossipchat.log.entry import SALT_BYTES, Entry, lock_of
from gossipchat.log.feed import Author
from gossipchat.types import EntryId

_PLACEHOLDERS: dict[MessageKind, Written] = {
    MessageKind.SAY: Say(text=""),
    MessageKind.EMOTE: Emote(text=""),
    MessageKind.NOTICE: Notice(text=""),
}


class Locksmith:
    """
    Add locks and deletion keys to the headers of local entries.

    Args:
        author: The writer of the local feed.
        log: The view of the replicated log.
        random_bytes: Returns the given number of cryptographically random bytes.
    """

    def __init__(
        self,
        author: Author,
        log: LogView,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._author = author
        self._log = log
        self._random_bytes = random_bytes

    def complete(self, entry: Entry, entry_id: EntryId, body: Body) -> Entry:
        """Return the entry with the lock or deletion key that its ``body`` needs."""
        if isinstance(body, Deletable):
            return self._lock(entry, self._author.deletion_key(entry_id, entry.hlc))
        if not isinstance(body, Edit | Redaction):
            return entry
        reference = body.target
        # A fork can change a message's ID, but not the ID that it was signed with.
        target = self._log.signed_feed(reference.id.feed).entry(reference.id.seq)
        key = self._author.deletion_key(target, reference.hlc or 0)
        if isinstance(body, Edit):
            return self._lock(replace(entry, target=target), key)
        if target.author != entry_id.author:
            return entry
        return replace(entry, target=target, deletes=key)

    def _lock(self, entry: Entry, key: bytes) -> Entry:
        return replace(entry, lock=lock_of(key), salt=self._random_bytes(SALT_BYTES))


def check_target(body: Body) -> None:
    """Raise ``UsageError`` if the key for a body's target cannot be derived."""
    if isinstance(body, Edit | Redaction) and body.target.hlc is None:
        raise UsageError(
            f"cannot {body.kind} message {body.target.id} without its timestamp"
        )


def is_allowed_in(entry: Entry, body: Body) -> bool:
    """
    Return whether a body is valid in an entry, given whether that entry is erasable.

    If an author could erase a ban or a topic, the nodes that had already applied it
    would disagree with the nodes that arrive later.
    """
    return not entry.is_erasable or isinstance(body, Deletable | Edit)


def without_content(message: ChatMessage) -> ChatMessage:
    """Return a message as it is shown once it has been deleted."""
    body = empty_body(message.body)
    return replace(message, body=body, formatting=None, tags="", redacted=True)


def erase_batch(stored: StoredBatch, keys: Mapping[bytes, bytes]) -> StoredBatch:
    """
    Erase the entries of a batch that have been deleted.

    Args:
        stored: The batch and its messages.
        keys: The known deletion keys, by lock.

    Returns:
        The erased copy, or ``stored`` itself if none of the keys applies.
    """
    batch = stored.batch.erase(keys)
    if batch is stored.batch:
        return stored
    entries = batch.entries()
    messages = tuple(
        without_content(message)
        if entries[message.id.seq - batch.first].is_erased
        else message
        for message in stored.messages
    )
    return replace(stored, batch=batch, messages=messages)


def erased_arrivals(batches: Iterable[StoredBatch], first_n: int) -> frozenset[int]:
    """Return the arrival numbers of the messages that ``erase_batch`` has emptied."""
    numbers: set[int] = set()
    for stored in batches:
        offset = first_n - stored.batch.first
        for message in stored.messages:
            if message.redacted:
                numbers.add(offset + message.id.seq)
        first_n += stored.batch.count
    return frozenset(numbers)


def hide_erased(
    messages: Iterable[ChatMessage], erased: Container[int]
) -> list[ChatMessage]:
    """Remove the content of the messages that have the given arrival numbers."""
    return [
        without_content(message) if message.n in erased else message
        for message in messages
    ]


def empty_body(body: Body) -> Body:
    """Return an erasable body without anything that its sender wrote."""
    if isinstance(body, Written):
        return replace(body, text="", mentions={}, reply_to=None)
    if isinstance(body, Edit):
        return replace(body, text="", mentions={})
    if isinstance(body, Reaction):
        return replace(body, emoji="")
    return body


def placeholder_for(redaction: Redaction) -> Written | None:
    """Return the body to show for a deleted message, or None if it leaves no trace."""
    return _PLACEHOLDERS.get(redaction.target_kind)
