"""
Connect each of this node's devices with the other devices of its person.

A node has its own device, and in a team it can host one for each of several other
people. Each has its own ``Handovers``. This module adds and removes hosted devices,
routes events to the right one, and does the work that they have in common.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.model.entries import EntryDraft, EntryKind, try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.decoding import Senders, build_direct_message
from gossipchat.chat.protocol.core.encryption import (
    DIRECT_CONTEXT,
    Envelope,
    NodeCipher,
    open_with_key,
)
from gossipchat.chat.protocol.core.events import Effect, StoredBatch
from gossipchat.chat.protocol.core.local_devices import LocalDevice
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.devices.handovers import RETRY_DELAY, Handovers
from gossipchat.chat.team.identity.hosted import HostedKeys, account_of
from gossipchat.chat.team.person import OWNER, AccountId
from gossipchat.cluster.log.batch import Batch

Append = Callable[[Iterable[EntryDraft], AuthorKey], list[Effect]]
"""Queues entries for signing by a local device, and returns the effects."""


class LinkedDevices:
    """
    The handovers of all local devices.

    Args:
        state: The shared chat state.
        stored: The state that was loaded from disk.
        append: Queues entries for signing.
        has_sent_room_keys: Returns whether no keys of private rooms are left to send.
    """

    def __init__(
        self,
        state: ChatState,
        stored: events.StoredChat,
        append: Append,
        has_sent_room_keys: Callable[[], bool],
    ) -> None:
        self._state = state
        self._devices = state.devices
        self._stored = stored
        self._append = append
        self._has_sent_room_keys = has_sent_room_keys
        self._handovers: dict[AccountId, Handovers] = {}
        self._add_handovers(state.devices.own)
        self._needs_opening = state.people.roster is not None
        self._is_opening = False

    def __iter__(self) -> Iterator[Handovers]:
        return iter(list(self._handovers.values()))

    def of(self, person: PersonId) -> Handovers:
        """Return the handovers of the device that writes for a local person."""
        return self._handovers[self._devices.writer_for(person).account]

    def start(self) -> list[Effect]:
        """Queue everything that another device of a local person lacks."""
        started = [effect for each in self for effect in each.start()]
        return self._open_messages() + started

    # --- Hosted devices ---------------------------------------------------------------

    def add_hosted(self, keys: HostedKeys) -> None:
        """Begin to sign and decrypt for a person who has no local device yet."""
        state = self._state
        own_cipher = self._devices.own.cipher
        author = state.author.add_hosted(keys.signing_key, state.log.feeds_of)
        key = author.feed.author
        device = LocalDevice(
            person=keys.person,
            account=account_of(key),
            author=author,
            cipher=NodeCipher(
                key, keys.encryption_key, own_cipher.random_bytes, own_cipher.seal
            ),
        )
        self._devices.add(device)
        self._add_handovers(device)

    def drop_removed(self) -> list[LocalDevice]:
        """Forget the keys of the hosted devices that were removed, and return those."""
        roster = self._state.people.roster
        removed = [
            device
            for device in self._devices
            if roster is not None
            and device is not self._devices.own
            and roster.is_barred(device.person, device.key)
        ]
        for device in removed:
            del self._handovers[device.account]
            self._devices.remove(device)
            self._state.author.remove_hosted(device.key)
        return removed

    def _add_handovers(self, device: LocalDevice) -> None:
        self._handovers[device.account] = Handovers(
            self._state,
            device,
            self._stored,
            append=lambda drafts: self._append(drafts, device.key),
            has_sent_room_keys=self._has_sent_room_keys,
        )

    # --- The DeletionSecrets protocol -------------------------------------------------

    def current_deletion_secret(self, sender: PersonId) -> bytes:
        """Return the secret behind the deletion keys of a person's new messages."""
        return self.of(sender).current_deletion_secret(sender)

    def deletion_secrets(self, sender: PersonId, device: AuthorKey) -> Iterator[bytes]:
        """Yield the secrets that may erase a person's messages from a given device."""
        return self.of(sender).deletion_secrets(sender, device)

    # --- Events -----------------------------------------------------------------------

    def handle_roster_changed(self) -> list[Effect]:
        """Share keys and preferences again with anyone whose devices have changed."""
        return [effect for each in self for effect in each.handle_roster_changed()]

    def announce_completion(self) -> list[Effect]:
        """Tell newly linked devices if they have been sent all earlier keys."""
        return [effect for each in self for effect in each.announce_completion()]

    def set_preferences(self, changed: events.SharePreferences) -> list[Effect]:
        """Queue changed preferences to be sent to a person's other devices."""
        device = self._devices.belonging_to(changed.person)
        if device is None:
            return []
        return self._handovers[device.account].set_preferences(changed)

    def with_local_items(self, stored: StoredBatch) -> StoredBatch:
        """Add the account of a local batch's device, and the items that it shares."""
        device = self._devices.get(stored.batch.feed.author) or self._devices.own
        shared = self._handovers[device.account].items_in(stored.batch)
        if not shared and device.account == OWNER:
            return stored
        return replace(stored, shared=shared, account=device.account)

    def report_choices(self, batches: Iterable[StoredBatch]) -> list[Effect]:
        """Tell the node about the choices in some batches, if there are any."""
        return [
            effect
            for handovers, own in self._by_device(batches)
            for effect in handovers.report_choices(own)
        ]

    def handle_persisted(
        self, write: events.Persist, done: events.Persisted
    ) -> list[Effect]:
        """Process the keys, preferences and direct messages in a completed write."""
        self._needs_opening |= done.has_new_keys
        result = self._open_messages()
        for handovers, own in self._by_device(write.batches):
            result += handovers.handle_persisted(own, is_local=write.is_local)
        messages = [message for stored in write.batches for message in stored.messages]
        return result + self.handle_messages(messages)

    def handle_write_failed(self) -> list[Effect]:
        """Schedule another attempt for the handovers that a failed write discarded."""
        return [effect for each in self for effect in each.handle_write_failed()]

    def _by_device(
        self, batches: Iterable[StoredBatch]
    ) -> list[tuple[Handovers, list[StoredBatch]]]:
        by_account = defaultdict(list)
        for stored in batches:
            by_account[stored.account].append(stored)
        return [
            (self._handovers[account], own)
            for account, own in by_account.items()
            if account in self._handovers
        ]

    # --- The keys of direct messages --------------------------------------------------

    def handle_messages(self, messages: Sequence[ChatMessage]) -> list[Effect]:
        """Check soon that local people's other devices can decrypt new messages."""
        people = {
            person
            for message in messages
            if isinstance(message.conversation, DirectConversation)
            for person in message.conversation.people
        }
        devices = filter(None, map(self._devices.belonging_to, sorted(people)))
        return [
            effect
            for device in devices
            for effect in self._handovers[device.account].handle_direct_message()
        ]

    def handle_keys_found(self, found: events.UnsharedKeysFound) -> list[Effect]:
        """Pass storage's response to the device that asked for it."""
        handovers = self._handovers.get(found.account)
        return [] if handovers is None else handovers.handle_keys_found(found)

    def handle_messages_opened(self, opened: events.MessagesOpened) -> list[Effect]:
        """
        Handle storage's report that it decrypted direct messages with shared keys.

        If more messages can be decrypted, or the attempt failed, storage is asked
        again.
        """
        self._is_opening = False
        self._needs_opening |= opened.has_more or opened.failed
        if opened.failed:
            return self._state.call_later(RETRY_DELAY, self._open_messages)
        return self.handle_messages(opened.messages) + self._open_messages()

    def _open_messages(self) -> list[Effect]:
        if self._is_opening or not self._needs_opening:
            return []
        self._is_opening = True
        self._needs_opening = False
        state = self._state
        readers = frozenset(device.person for device in self._devices)
        read = partial(_read_message, readers, state.people.devices, state.wall_ms)
        return [events.OpenMessages(read=read, wall_ms=state.wall_ms)]


def _read_message(
    readers: frozenset[PersonId],
    senders: Senders,
    now_ms: int,
    batch: Batch,
    seq: int,
    key: bytes,
) -> ChatMessage | None:
    """Decrypt a direct message with a shared key, in the storage thread."""
    entry = batch.entries()[seq - batch.first]
    envelope = try_decode(entry.body, Envelope)
    if entry.kind != EntryKind.DIRECT_MESSAGE or envelope is None:
        return None
    plaintext = open_with_key(DIRECT_CONTEXT, batch.feed.author, envelope, key)
    message = build_direct_message(batch.feed.entry(seq), entry, plaintext, senders)
    if message is None or not isinstance(message.conversation, DirectConversation):
        return None
    if readers.isdisjoint(message.conversation.people):
        return None
    message = replace(message, fork=batch.feed != batch.signed)
    return message.with_displayed_time(now_ms)
