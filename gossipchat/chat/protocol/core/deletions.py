"""
Make messages erasable, and publish the keys that authorize erasing them.

Publishing a message's *deletion key* lets every node erase the message's content. The
hash of that key is called the message's *lock*. ``gossipchat.cluster.log.entry``
describes both, and ``gossipchat.chat.storage.messages.erasure`` does the erasing. This
module decides what goes into an entry's header, which is never encrypted:

- A message that can be deleted gets a lock of its own.
- An edit gets the lock of its message, and so does the record of an attached file.
- A redaction gets the key to that lock.
- Everything else is permanent.

A key is derived from a *deletion secret*, which belongs to one person on one device.
The person's devices hand their secrets to each other (see ``handovers``), so any of
them can erase a message that was sent from another. The caller must have checked that
the person who edits or deletes a message is also the one who sent it.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Protocol, get_args

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import (
    WITHDRAWAL,
    Body,
    Edit,
    Notice,
    Reaction,
    Redaction,
    Say,
    Trait,
    Written,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import SendRequest, StoredBatch
from gossipchat.chat.protocol.core.state import LogView
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import SALT_BYTES, Entry, lock_of
from gossipchat.cluster.log.feed import derive_deletion_key

_PLACEHOLDERS: dict[str, Written] = {
    body.kind: body for body in (written(text="") for written in get_args(Written))
}


class DeletionSecrets(Protocol):
    """
    A source of the per-device secrets that are needed to erase messages.

    Each message is erased by publishing its *deletion key*, which is derived from a
    secret of the device that sent the message.
    """

    def current_deletion_secret(self, sender: PersonId) -> bytes:
        """
        Return the secret behind the deletion keys of a person's new messages.

        The key that erases each message is derived from this secret.
        """

    def deletion_secrets(self, sender: PersonId, device: AuthorKey) -> Iterator[bytes]:
        """
        Yield the secrets that may erase a person's messages from a given device.

        The secret that the device most likely used comes first.
        """


class DeletionHeaders:
    """
    Add the header fields that allow a local message to be erased later.

    A message's header gets a *lock*, which is the hash of a secret *deletion key*. The
    entry that deletes the message publishes that key.

    Args:
        secrets: The deletion secrets of this device and of the owner's other devices.
        log: The view of the replicated log.
        random_bytes: Returns the given number of cryptographically random bytes.
    """

    def __init__(
        self,
        secrets: DeletionSecrets,
        log: LogView,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._secrets = secrets
        self._log = log
        self._random_bytes = random_bytes

    def check(self, request: SendRequest) -> None:
        """
        Raise ``RefusedError`` for a deletion if this device lacks the deletion key.

        Without the key, the deletion would hide the message but leave its text in every
        node's log. Requests other than deletions always pass.
        """
        body = request.body
        if not isinstance(body, Redaction) or request.target_lock is None:
            return
        if self._key_for(request, body.target) is None:
            raise RefusedError(
                f"cannot erase message {body.target.id} from this device yet, because"
                " the key from the device that sent it has not arrived; try again"
                " later, or delete the message on that device"
            )

    def complete(self, entry: Entry, entry_id: EntryId, request: SendRequest) -> Entry:
        """
        Return the entry with the header fields that deleting a message relies on.

        A deletable message or an edit gets the hash of the message's deletion key, and
        a redaction gets the key itself. Other entries are returned unchanged, as is an
        edit or redaction for which this device lacks the key.
        """
        body = request.body
        if body.kind.has(Trait.DELETABLE):
            secret = self._secrets.current_deletion_secret(request.sender)
            key = derive_deletion_key(secret, entry_id, entry.order_key)
            return self._lock(entry, lock_of(key))
        if not isinstance(body, Edit | Redaction):
            return entry
        target = self._signed_id(body.target)
        if isinstance(body, Edit) and request.target_lock is not None:
            return self._lock(replace(entry, target=target), request.target_lock)
        target_key = self._key_for(request, body.target)
        if target_key is None:
            return entry
        if isinstance(body, Edit):
            return self._lock(replace(entry, target=target), lock_of(target_key))
        return replace(entry, target=target, deletes=target_key)

    def attach(self, entry: Entry, message: Entry, message_id: EntryId) -> Entry:
        """
        Return a copy of ``entry`` that will be erased when ``message`` is deleted.
        """
        if message.lock is None:
            raise TypeError("an entry that cannot be erased cannot have an attachment")
        return self._lock(replace(entry, target=message_id), message.lock)

    def _key_for(self, request: SendRequest, reference: Reference) -> bytes | None:
        """
        Return the key that erases the referenced message, or None if we lack it.

        The key is checked against the message's *lock*, which is the hash of the right
        key. If the request does not include the lock, the most likely key is returned.
        """
        target = self._signed_id(reference)
        for secret in self._secrets.deletion_secrets(request.sender, target.author):
            key = derive_deletion_key(secret, target, reference.order_key or 0)
            if request.target_lock in (None, lock_of(key)):
                return key
        return None

    def _signed_id(self, reference: Reference) -> EntryId:
        # A fork can change a message's ID, but not the ID that it was signed with.
        return self._log.signed_feed(reference.id.feed).entry(reference.id.seq)

    def _lock(self, entry: Entry, lock: bytes) -> Entry:
        return replace(entry, lock=lock, salt=self._random_bytes(SALT_BYTES))


def erasable_devices(people: People, batch: Batch) -> frozenset[AuthorKey] | None:
    """
    Return the devices whose messages a batch is allowed to erase, in a team.

    A message is erased by publishing its *deletion key*. A removed device can still
    derive some of its person's deletion keys, and could pass them to a member. A key is
    therefore honored only if one of that person's devices published it. That member
    could also list the removed device as one of their own, so a device that several
    people list is excluded.

    Returns None in the usual case that the batch erases only its author's messages.
    """
    author = batch.feed.author
    targets = {
        entry.target.author
        for entry in batch.entries()
        if entry.target is not None and entry.published_key is not None
    }
    if targets <= {author}:
        return None
    person = people.devices.person_on(author)
    other_devices = (
        device
        for device in targets
        if people.devices.sender_of(device, OWNER, person)
        and not people.devices.is_disputed(device)
    )
    return frozenset([author, *other_devices])


def deletions_in(stored: StoredBatch) -> Iterator[tuple[EntryId, bytes]]:
    """
    Yield the ID of each message that a batch may erase, with the key that erases it.

    An entry of the batch that is already erased also yields its key, because the entry
    that deleted it may have expired.
    """
    batch = stored.batch
    devices = (batch.signed.author,) if stored.may_erase is None else stored.may_erase
    for seq, entry in enumerate(batch.entries(), start=batch.first):
        key = entry.published_key
        if key is None:
            continue
        target = entry.target or EntryId(*batch.signed, seq)
        if target.author in devices:
            yield target, key


def lock_owner(entry: Entry, author: AuthorKey) -> AuthorKey:
    """
    Return the device that can derive the key to delete an entry.

    This is normally the entry's author. For an edit or a file record, it is the author
    of the message that the entry belongs to, because they are erased together.
    """
    return author if entry.target is None else entry.target.author


def check_target(body: Body) -> None:
    """
    Raise ``UsageError`` if an edit or deletion lacks the timestamp of its target.

    The key that erases a message cannot be derived without that timestamp.
    """
    if isinstance(body, Edit | Redaction) and body.target.order_key is None:
        raise UsageError(
            f"cannot {body.kind} message {body.target.id}: the reference to it"
            " lacks the message's timestamp"
        )


def is_allowed_in(entry: Entry, body: Body) -> bool:
    """
    Return False if an entry is erasable but its kind of body must be permanent.

    If an author could erase a pin or a topic, the nodes that had already applied it
    would disagree with the nodes that arrive later.
    """
    if not entry.is_erasable:
        return True
    return body.kind.has(Trait.DELETABLE) or isinstance(body, Edit)


def without_content(message: ChatMessage) -> ChatMessage:
    """Return a message as it is shown once it has been deleted."""
    body = empty_body(message.body)
    return replace(message, body=body, formatting=None, redacted=True)


def erase_batch(stored: StoredBatch, keys: Mapping[bytes, bytes]) -> StoredBatch:
    """
    Erase the entries of a batch that have been deleted.

    Args:
        stored: The batch and its messages.
        keys: The known deletion keys, indexed by their hashes.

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


def blank_erased(
    messages: Iterable[ChatMessage], erased: Container[int]
) -> list[ChatMessage]:
    """Remove the content of the messages that have the given arrival numbers."""
    return [
        without_content(message) if message.n in erased else message
        for message in messages
    ]


def empty_body(body: Body) -> Body:
    """Return a message body with its text and other erasable content removed."""
    if isinstance(body, Say):
        return Say(text="", thread=body.thread)
    if isinstance(body, Notice):
        return Notice(text="", thread=body.thread)
    if isinstance(body, Written):
        return replace(body, text="", mentions={}, reply_to=None)
    if isinstance(body, Edit):
        return replace(body, text="", mentions={})
    if isinstance(body, Reaction):
        return replace(body, emoji="")
    return body


def placeholder_for(redaction: Redaction) -> Written | None:
    """Return the body to show for a deleted message, or None if it leaves no trace."""
    if redaction.target_kind == WITHDRAWAL:
        return None
    # A later release's kind would have been shown as a ``Say``.
    body = _PLACEHOLDERS.get(redaction.target_kind, Say(text=""))
    return replace(body, thread=redaction.thread)
