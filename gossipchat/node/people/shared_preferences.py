"""
Keep the owner's ``Preferences`` the same on all of the owner's devices.

``chat.devices.handovers`` carries encrypted name-value pairs between the devices. This
module hands it the owner's ``Choices`` and read positions. A choice is sent until every
device is known to have it, so one that a crash interrupted is sent at the next start.

Each device publishes its read markers under names of its own. A message counts as read
if any device has read it, so concurrent reading never conflicts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.core.events import (
    ChoicesShared,
    PreferencesChanged,
    SharePreferences,
)
from gossipchat.chat.core.shared_items import MAX_NAME_BYTES, HeldItem, SharedItem
from gossipchat.chat.model.conversation import (
    Conversation,
)
from gossipchat.errors import GossipChatError
from gossipchat.log.ranges import Ranges
from gossipchat.node.async_utils import CoalescedCall, deferred
from gossipchat.node.people.preferences import Preferences
from gossipchat.node.people.read_elsewhere import (
    ReadElsewhere,
    page_name,
    position_of,
    subject_of_page,
)
from gossipchat.store.read_positions import advance_position
from gossipchat.store.reader import Reader
from gossipchat.store.rows import Level
from gossipchat.types import BoundedDict

if TYPE_CHECKING:
    from gossipchat.chat.machine import Chat

SHARE_DELAY = 0.3
"""Seconds for which local changes are collected before they are shared."""

SUBJECTS_PER_TURN = 32
"""Number of conversations whose read positions are synchronized in one reactor turn."""

_INCOMPLETE_WARNING = (
    "this device has not yet received your earlier direct messages; let one of your"
    " other devices come online, and do not remove that device until this warning"
    " is gone"
)


class SharedPreferences:
    """
    Exchange the owner's preferences with the owner's other devices.

    Args:
        chat: The chat state machine.
        preferences: The owner's preferences.
        reactor: The reactor that times the exchange.
        feed: Passes an event to the chat state machine.
        read: Runs a query on the store's reader thread.
        on_applied: Called with each conversation that another device has read, or
            with None if the devices have changed.
    """

    def __init__(
        self,
        chat: Chat,
        preferences: Preferences,
        reactor: IReactorTime,
        feed: Callable[[SharePreferences], None],
        read: Callable[[Callable[[Reader], Any]], Deferred[Any]],
        on_applied: Callable[[Conversation | None], None],
    ) -> None:
        self._chat = chat
        self._handovers = chat.handovers
        self._preferences = preferences
        self._subjects = preferences.choices.subjects
        self._feed = feed
        self._read = read
        self._on_applied = on_applied
        self._timer = CoalescedCall(reactor, self._compare)
        self._stale: dict[str, None] = {}
        """The subjects of the conversations whose read positions may have changed."""
        self._outgoing: dict[bytes, bytes] = {}
        self._outgoing_choices: dict[bytes, SharedItem] = {}
        self._covered = BoundedDict[tuple[Conversation, int], dict[Level, Ranges]]()
        """A cache of what had been read at each conversation's published revision."""
        self._is_comparing = False
        self._is_stopped = False
        preferences.choices.on_new_value = self._share_choice
        preferences.watchers.add(self.mark_changed)
        self._follow_devices()

    def warnings(self) -> list[str]:
        """
        Return a warning if this device is still waiting for message keys.

        The keys come from the owner's other devices, so removing those devices now
        would lose messages.
        """
        is_waiting = self._handovers.other_devices and not self._handovers.is_complete
        return [_INCOMPLETE_WARNING] if is_waiting else []

    def mark_changed(self, conversation: Conversation) -> None:
        """Schedule sending a conversation's read position to the other devices."""
        self._schedule([self._subjects.subject_of(conversation)], SHARE_DELAY)

    def handle_event(self, event: PreferencesChanged | ChoicesShared) -> None:
        """Apply what the owner's devices have sent each other."""
        if isinstance(event, ChoicesShared):
            self._preferences.choices.merge(event.items)
        elif event.names is None:
            self._follow_devices()
            self._on_applied(None)
        else:
            for subject in dict.fromkeys(map(subject_of_page, event.names)):
                target = self._subjects.target_of(subject)
                if isinstance(target, Conversation):
                    self._on_applied(target)

    def _follow_devices(self) -> None:
        """Use the owner's current devices, and send them what they lack."""
        people = self._chat.people
        preferences = self._preferences
        preferences.other_devices = ReadElsewhere(
            subject_of=self._subjects.subject_of,
            current=tuple(sorted(self._handovers.other_devices)),
            former={
                device: preferences.removal_key(device.hex(), self._handovers.order_key)
                for device in people.former_devices_of(people.owner)
            },
        )
        if self._handovers.other_devices:
            for held in preferences.choices.items():
                self._share_choice(held)
            self._schedule(map(self._subjects.subject_of, preferences.bookmarks), 0)

    def stop(self) -> None:
        """Stop synchronizing. The next start picks up any remaining changes."""
        self._is_stopped = True
        self._timer.cancel()

    def _schedule(self, subjects: Iterable[str | None], delay: float) -> None:
        self._stale.update(dict.fromkeys(filter(None, subjects)))
        has_work = self._stale or self._outgoing_choices
        if has_work and not self._is_comparing and not self._is_stopped:
            self._timer.schedule(delay)

    @deferred
    async def _compare(self) -> None:
        self._is_comparing = True
        try:
            for subject in list(islice(self._stale, SUBJECTS_PER_TURN)):
                del self._stale[subject]
                target = self._subjects.target_of(subject)
                if isinstance(target, Conversation) and not self._is_stopped:
                    # The status reports a failing disk. The next change tries again.
                    with suppress(GossipChatError):
                        await self._share_read_position(subject, target)
        finally:
            self._is_comparing = False
        if (self._outgoing or self._outgoing_choices) and not self._is_stopped:
            changes = SharePreferences(
                read_positions=self._outgoing,
                choices=tuple(self._outgoing_choices.values()),
            )
            self._outgoing = {}
            self._outgoing_choices = {}
            self._feed(changes)
        self._schedule((), 0)

    def _share_choice(self, held: HeldItem) -> None:
        is_needed = not self._handovers.other_devices <= held.holders
        if is_needed and len(held.item.name) <= MAX_NAME_BYTES:
            self._outgoing_choices[held.item.name] = held.item
            self._schedule((), SHARE_DELAY)

    async def _share_read_position(
        self, subject: str, conversation: Conversation
    ) -> None:
        if not self._handovers.other_devices:
            return
        device = self._handovers.local_key
        previous = position_of(self._handovers.read_position, subject, device)
        bookmark = self._preferences.bookmark(conversation)
        header = previous.header
        if bookmark.revision in (0, header.revision):
            return
        read = {level: bookmark.ranges(level) for level in Level}
        covered = self._covered.pop((conversation, header.revision), {})
        pages = await self._read(
            lambda reader: advance_position(
                reader,
                conversation,
                previous,
                read,
                covered=covered,
                until_ms=bookmark.read_until_ms,
                revision=bookmark.revision,
            )
        )
        self._covered.put((conversation, bookmark.revision), read)
        for index, page in pages.items():
            name = page_name(subject, device, index)
            if len(name) <= MAX_NAME_BYTES:
                self._outgoing[name] = page
