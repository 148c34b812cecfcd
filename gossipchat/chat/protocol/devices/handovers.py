"""
Share keys and preferences among the devices of one person.

There is one rule. A device sends a key or preference (an *item*, see ``shared_items``)
if one of the person's other current devices is not known to have it.
The item travels in a log entry called a *handover*, which is encrypted for all of the
owner's current devices. Every node stores and forwards that entry, so two devices need
never be online together.

A device is known to have an item, and is one of its *holders*, if an entry that
contains the item was encrypted for that device. Storage records the holders in the
transaction that writes the entry, so nothing is lost or repeated after a restart. Only
one entry is written at a time, which paces a large transfer. The person's *choices*,
such as mutes, only pass through here: the node keeps them and their holders in a file.
So do the pages of their read sets, which storage merges and marks as shared.

The keys of direct messages do not fit in memory. Storage therefore searches for the
keys that such a device lacks (``FindUnsharedKeys``), and decrypts messages with the
keys that those devices have sent (``OpenMessages``). For the keys of private rooms,
see ``room_sharing``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice

from msgspec import msgpack

from gossipchat.base.token_bucket import TokenBucket
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.encryption import (
    DIRECT_CONTEXT,
    Envelope,
    NodeCipher,
)
from gossipchat.chat.protocol.core.events import Effect, StoredBatch
from gossipchat.chat.protocol.core.local_devices import LocalDevice
from gossipchat.chat.protocol.core.shared_items import (
    MAX_ITEMS,
    MAX_ITEMS_PER_ENTRY,
    HeldItem,
    ItemKind,
    SharedItem,
    deletion_secret_item,
    page_in,
    read_handover,
    write_handover,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry

SEND_DELAY = 0.1
"""Seconds for which keys and preferences are collected before they are sent to the
owner's other devices."""

SCAN_DELAY = 1.0
"""Seconds between a direct message and the check that the person's other devices can
decrypt it."""

RETRY_DELAY = 5.0
"""Seconds before a step is repeated after a disk error."""

PREFERENCE_BURST = 10
PREFERENCE_INTERVAL = 15.0
"""Minimum seconds between log entries that share changed preferences, after an initial
burst. The rate is limited because read markers change with every message, and every
node stores every entry."""

MAX_ITEM_BYTES_PER_ENTRY = 32 * 1024

SPARE_GENERATIONS = 16
"""Number of deletion secrets beyond the current one to try when deleting a local
message. A device moves on to its next secret whenever one of the person's devices is
removed, and moves back if that removal is invalidated, so later secrets may have been
used."""

_ItemId = tuple[ItemKind, bytes]


class Handovers:
    """
    Share keys and preferences between a local device and its person's other devices.

    This lets a newly linked device read the person's earlier direct messages and
    private rooms. It applies only in a team.

    Args:
        state: The shared chat state.
        device: The node's own device, or one that it hosts.
        stored: The state that was loaded from disk.
        append: Queues entries for signing by that device.
        has_sent_room_keys: Returns whether no keys of private rooms are left to send.
    """

    def __init__(
        self,
        state: ChatState,
        device: LocalDevice,
        stored: events.StoredChat,
        append: Callable[[Iterable[EntryDraft]], list[Effect]],
        has_sent_room_keys: Callable[[], bool],
    ) -> None:
        self._state = state
        self._people = state.people
        self.device = device
        self.person = device.person
        self._account = device.account
        self._cipher = device.cipher
        self._append = append
        self._has_sent_room_keys = has_sent_room_keys
        self.local_key = device.key
        self._is_first_device = self.person == person_id(self.local_key, OWNER)
        self.other_devices = self._find_other_devices()
        """The person's other devices to share with. A removed device has none."""
        self._held: dict[ItemKind, dict[bytes, HeldItem]] = {
            ItemKind.DELETION_SECRET: {},
            ItemKind.COMPLETION: {},
        }
        """The items on disk, by kind and name, of the kinds that have only a few."""
        self._unsent: dict[_ItemId, SharedItem] = {}
        self._changed_preferences: dict[_ItemId, SharedItem] = {}
        """The preferences that have changed on this device, and that the rate limit has
        not yet allowed to be sent."""
        self._preference_limiter = TokenBucket(PREFERENCE_BURST, PREFERENCE_INTERVAL)
        self._sending: list[SharedItem] = []
        """The items in the entry that is being written."""
        self._sending_to = self.other_devices
        self._shared_generation = 0
        self._scan_position: int | None = None
        """The arrival number of the last direct message checked for unshared keys, or
        None to resume from storage's saved position. Storage saves the position
        once the keys have been sent."""
        self._needs_scan = True
        self._is_scanning = False
        for held in stored.shared.get(device.account, ()):
            self._hold(held)

    # --- Reading ----------------------------------------------------------------------

    @property
    def is_complete(self) -> bool:
        """
        Whether this device has been sent all the keys from before it was linked.

        This is always true of the person's first device.
        """
        completions = self._held[ItemKind.COMPLETION]
        return self._is_first_device or self.local_key in completions

    @property
    def returned_devices(self) -> list[AuthorKey]:
        """The removed devices that are back. While there are any, nothing is shared."""
        team = self._people.devices.team
        return [] if team is None else team.returned_devices_of(self.person)

    @property
    def order_key(self) -> int:
        """The order key that this node has reached."""
        return self._state.clock.value

    def deletion_secrets(self, sender: PersonId, device: AuthorKey) -> Iterator[bytes]:
        """
        Yield the secrets that may be needed to erase messages sent from a device.

        The key that erases a message is derived from a secret of the device that sent
        it. ``sender`` must write through this device. Another device's secrets are
        available only for the person who has both, once that device has shared them.
        """
        if device != self.local_key:
            if sender == self.person:
                for name, held in self._held[ItemKind.DELETION_SECRET].items():
                    if name.startswith(device):
                        yield held.item.value
            return
        yield self.current_deletion_secret(sender)
        if sender == self.person:
            for generation in range(self._generation() + SPARE_GENERATIONS + 1):
                yield self._own_secret(generation).value

    def current_deletion_secret(self, sender: PersonId) -> bytes:
        """
        Return the secret behind the deletion keys of a person's new messages.

        The key that erases each message is derived from this secret.
        """
        account = self._people.devices.account_on(sender, self.local_key) or OWNER
        generation = self._generation() if account == OWNER else 0
        return self.device.author.deletion_secret(account, generation)

    def _generation(self) -> int:
        # A removed device knows the earlier secrets, so each removal starts a new
        # secret.
        former = self._people.devices.former_of(self.person)
        generation = len(former)
        # If an earlier removal was invalidated, the count has decreased, and a removed
        # device may already know this generation's secret.
        while former and not self._holders_of_secret(generation).isdisjoint(former):
            generation += 1
        return generation

    def _holders_of_secret(self, generation: int) -> frozenset[AuthorKey]:
        name = self._own_secret(generation).name
        held = self._held[ItemKind.DELETION_SECRET].get(name)
        return frozenset() if held is None else held.holders - {self.local_key}

    def _own_secret(self, generation: int) -> SharedItem:
        secret = self.device.author.deletion_secret(OWNER, generation)
        return deletion_secret_item(self.local_key, secret)

    def _first_generation(self, current: int) -> int:
        """Return the generation of the oldest secret that this device may have used."""
        if self._is_first_device:
            return 0
        # A linked device shares a secret as soon as it starts. If each one also shared
        # those from before its time, their number would grow quadratically.
        held = self._held[ItemKind.DELETION_SECRET]
        shared = (n for n in range(current) if self._own_secret(n).name in held)
        return next(shared, current)

    # --- Sharing ----------------------------------------------------------------------

    def start(self) -> list[Effect]:
        """
        Queue every key and preference that another of the person's devices lacks.

        Call this again whenever the person's set of devices changes.
        """
        self._share_own_secrets()
        if self.other_devices:
            for table in self._held.values():
                for held in table.values():
                    if not self.other_devices <= held.holders:
                        self._queue(held.item)
        return self.advance()

    def _share_own_secrets(self) -> None:
        current = self._generation()
        self._shared_generation = current
        if self.other_devices:
            for generation in range(self._first_generation(current), current + 1):
                self._queue(self._own_secret(generation))

    def handle_roster_changed(self) -> list[Effect]:
        """
        Restart the sharing of keys and preferences if the person's devices changed.
        """
        other_devices = self._find_other_devices()
        if other_devices != self.other_devices:
            self.other_devices = other_devices
            self._scan_position = None
            self._needs_scan = True
        elif self._generation() == self._shared_generation:
            return []
        return [Notify(events.PreferencesChanged(self.person)), *self.start()]

    def announce_completion(self) -> list[Effect]:
        """Tell the person's other devices if they have been sent all earlier keys."""
        is_scanned = not self._needs_scan and not self._is_scanning
        if not is_scanned or not self.is_complete:
            return self.advance()
        if not self._has_sent_room_keys():
            retry = self._state.call_later(SCAN_DELAY, self.announce_completion)
            return retry + self.advance()
        for device in sorted(self.other_devices):
            self._queue(SharedItem(ItemKind.COMPLETION, device))
        return self.advance()

    def set_preferences(self, changed: events.SharePreferences) -> list[Effect]:
        """
        Queue changed preferences to be sent to the person's other devices.

        A page gets the current order key as its version. A choice already has one.
        """
        items = list(changed.choices)
        for index, page in enumerate(changed.pages):
            item = SharedItem(
                kind=ItemKind.READ_POSITION,
                name=f"{page.person} {index}".encode(),
                value=msgpack.encode(page),
                version=self._state.clock.tick(),
            )
            items.append(item)
        for item in items:
            self._changed_preferences[item.kind, item.name] = item
        if changed.is_backlog:
            return self._queue_preferences()
        return self._release_preferences()

    def advance(self) -> list[Effect]:
        """
        Start any pending work to share keys among the person's devices.

        There are two tasks: sending queued keys and preferences, and scanning direct
        messages for keys that another device lacks. A task that is already running is
        not started again, and a scan starts only when nothing is waiting to be sent.
        """
        if not self.other_devices or self._sending:
            return []
        if self._unsent:
            return self._state.call_later(SEND_DELAY, self._send)
        return self._scan()

    def _find_other_devices(self) -> frozenset[AuthorKey]:
        if self.returned_devices:
            return frozenset()
        devices = frozenset(self._people.devices.of(self.person))
        local_key = self.local_key
        return devices - {local_key} if local_key in devices else frozenset()

    def _release_preferences(self) -> list[Effect]:
        if not self._changed_preferences:
            return []
        now = self._state.now
        wait = self._preference_limiter.time_until_token(now)
        if wait:
            return self._state.call_later(wait, self._release_preferences)
        self._preference_limiter.spend(now)
        return self._queue_preferences()

    def _queue_preferences(self) -> list[Effect]:
        for item in self._changed_preferences.values():
            self._queue(item)
        self._changed_preferences.clear()
        return self.advance()

    def _queue(self, item: SharedItem) -> None:
        queued = self._unsent.get((item.kind, item.name))
        if self._is_needed(item) and (queued is None or item.supersedes(queued)):
            self._unsent[item.kind, item.name] = item

    def _is_needed(self, item: SharedItem) -> bool:
        """
        Return whether a key or preference still has to be sent to another device.

        The result is False if a newer value is on disk, or if all of the person's
        devices already have this one.
        """
        held = self._held.get(item.kind, {}).get(item.name)
        if held is None or item.supersedes(held.item):
            return True
        return item == held.item and not self.other_devices <= held.holders

    def _send(self) -> list[Effect]:
        """
        Write a log entry that sends queued keys and preferences to the other devices.
        """
        if not self.other_devices or self._sending:
            return []
        free_bytes = MAX_ITEM_BYTES_PER_ENTRY
        for item in list(islice(self._unsent.values(), MAX_ITEMS_PER_ENTRY)):
            if not self._is_needed(item):
                del self._unsent[item.kind, item.name]  # Another device sent it.
            elif free_bytes > 0:
                free_bytes -= len(item.name) + len(item.value)
                self._sending.append(item)
        if not self._sending:
            return self.advance()
        self._sending_to = self.other_devices
        entry = write_handover(self._people, self.person, self._cipher, self._sending)
        return self._append([entry])

    # --- Writes -----------------------------------------------------------------------

    def items_in(self, batch: Batch) -> tuple[HeldItem, ...]:
        """
        Return the shared keys and preferences in a local batch, for storage to save.
        """
        if not self._sending:
            return ()
        return tuple(
            chain.from_iterable(
                self.read(batch.feed.author, entry)
                for entry in batch.entries()
                if entry.kind == EntryKind.HANDOVER
            )
        )

    def read(self, author: AuthorKey, entry: Entry) -> list[HeldItem]:
        """Return the items in a handover, or none if it is not for this device."""
        ceiling = self._state.clock.ceiling
        return read_handover(
            self._people, self.person, self._cipher, author, entry, ceiling
        )

    def handle_persisted(
        self, batches: Sequence[StoredBatch], *, is_local: bool
    ) -> list[Effect]:
        """Process the shared keys and preferences in batches that are now on disk."""
        result: list[Effect] = []
        arrived = [held for stored in batches for held in stored.shared]
        pages = tuple(filter(None, (page_in(item) for item, _ in arrived)))
        new = [held.item for held in arrived if self._hold(held)]
        if is_local and _has_handover(batches):
            self._finish_sending()
            result += self.report_choices(batches)
        elif not is_local:
            # The sender may not have known of our newest device.
            for item in new:
                self._queue(item)

        if arrived and self._generation() != self._shared_generation:
            self._share_own_secrets()

        if pages:
            result.append(Notify(events.PreferencesChanged(self.person, pages)))
        if any(item.kind is ItemKind.COMPLETION for item in new):
            self._needs_scan = True
        return result + self.advance()

    def report_choices(self, batches: Iterable[StoredBatch]) -> list[Effect]:
        """Tell the node about the choices in some batches, if there are any."""
        arrived = chain.from_iterable(stored.shared for stored in batches)
        choices = tuple(held for held in arrived if held.item.kind is ItemKind.CHOICE)
        return [Notify(events.ChoicesShared(self.person, choices))] if choices else []

    def handle_write_failed(self) -> list[Effect]:
        """
        Schedule another attempt to send keys and preferences after a failed disk write.

        A failed write discards all queued log entries, which may include the entry that
        carries the keys and preferences.
        """
        if not self._sending:
            return []
        self._sending = []
        return self._state.call_later(RETRY_DELAY, self.advance)

    def _finish_sending(self) -> None:
        # If a device was linked during the write, the items have to be sent again.
        if self.other_devices <= self._sending_to:
            for item in self._sending:
                if self._unsent.get((item.kind, item.name)) == item:
                    del self._unsent[item.kind, item.name]
        self._sending = []

    def _hold(self, arrived: HeldItem) -> bool:
        """Cache a persisted key or preference, and return whether its value is new."""
        item = arrived.item
        table = self._held.get(item.kind)
        if table is None:
            return False
        known = table.get(item.name)
        merged = arrived.merge(known)
        if merged == known:
            return False
        table.pop(item.name, None)
        table[item.name] = merged
        if len(table) > MAX_ITEMS[item.kind]:
            evicted = table.pop(next(iter(table))).item
            self._unsent.pop((evicted.kind, evicted.name), None)
        return known is None or known.item != merged.item

    # --- The keys of direct messages --------------------------------------------------

    def handle_direct_message(self) -> list[Effect]:
        """Schedule a check that the other devices can decrypt a new direct message."""
        if not self.other_devices:
            return []
        return self._state.call_later(SCAN_DELAY, self._request_scan)

    def handle_keys_found(self, found: events.UnsharedKeysFound) -> list[Effect]:
        """
        Queue direct message keys to be sent to the person's devices that lack them.

        ``found`` is the result of one step of storage's search for those keys.
        """
        self._is_scanning = False
        if found.failed:
            return self._state.call_later(RETRY_DELAY, self._request_scan)
        if found.devices != self.other_devices:
            return self.advance()
        self._scan_position = found.resume_after
        for item in found.items:
            self._queue(item)
        # After sending keys, one more step lets storage record the position.
        self._needs_scan |= bool(found.items) or not found.is_finished
        return self.announce_completion()

    def _request_scan(self) -> list[Effect]:
        self._needs_scan = True
        return self.advance()

    def _scan(self) -> list[Effect]:
        if self._is_scanning or not self._needs_scan:
            return []
        self._is_scanning = True
        self._needs_scan = False
        request = events.FindUnsharedKeys(
            person=self.person,
            account=self._account,
            devices=self.other_devices,
            after=self._scan_position,
            key_of=partial(_key_of, self._cipher),
        )
        return [request]


def _has_handover(batches: Iterable[StoredBatch]) -> bool:
    entries = chain.from_iterable(stored.batch.entries() for stored in batches)
    return any(entry.kind == EntryKind.HANDOVER for entry in entries)


def _key_of(cipher: NodeCipher, author: AuthorKey, envelope: Envelope) -> bytes:
    """Return a direct message's key. Storage calls this from its own thread."""
    key, _ = cipher.open_envelope(DIRECT_CONTEXT, author, envelope)
    return key
