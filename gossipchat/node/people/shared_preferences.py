"""
Keep the owner's ``Preferences`` the same on all of the owner's devices.

``chat.devices.handovers`` synchronizes encrypted name-value pairs between the devices,
and the latest value of each name wins. This module translates between those shared
values and the local preferences. It works like a three-way merge: comparing both sides
with the last value that they had in common shows which side has changed. A change that
a crash interrupted is therefore picked up at the next start.

Each device publishes its read markers under names of its own. A message counts as read
if any device has read it, so concurrent reading never conflicts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import StrEnum
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.core.events import PreferencesChanged, SharePreferences
from gossipchat.chat.core.shared_items import MAX_NAME_BYTES
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    NotifyLevel,
    PrivateRoom,
    parse_conversation,
)
from gossipchat.chat.model.entries import try_decode
from gossipchat.errors import GossipChatError, RefusedError, UsageError
from gossipchat.identity.handles import ID_PATTERN
from gossipchat.identity.person import PersonId
from gossipchat.node.async_utils import CoalescedCall, deferred
from gossipchat.node.people.preferences import MuteTarget, Preferences
from gossipchat.store.read_positions import MAX_PAGES, ReadPosition, advance_position
from gossipchat.store.reader import Reader
from gossipchat.types import AuthorKey, RoomName

if TYPE_CHECKING:
    from gossipchat.chat.machine import Chat

SHARE_DELAY = 0.3
"""Seconds for which local changes are collected before they are shared."""

SUBJECTS_PER_TURN = 32
"""Number of conversations and people whose preferences are synchronized in one reactor
turn."""

_DEFAULT = b""
_MUTED = b"1"
_DEVICE_PREFIX_BYTES = 8

_INCOMPLETE_WARNING = (
    "this device has not yet received your earlier direct messages; let one of your"
    " other devices come online, and do not remove that device until this warning"
    " is gone"
)


class _Setting(StrEnum):
    """The kinds of preference that are kept identical on all of a person's devices."""

    MUTE = "mute"
    OPEN = "open"
    NOTIFY = "notify"


class _OpenState(Struct, frozen=True, array_like=True):
    """
    A shared preference that says whether a conversation is open, or when it was closed.
    """

    is_open: bool = False
    closed_order_key: Annotated[int, Meta(ge=0)] | None = None


class SharedPreferences:
    """
    Exchange the owner's preferences with the owner's other devices.

    A preference is named after its *subject*: a person's ID, a conversation's ID or,
    because the name of a private room is local to a node, ``&`` and the room's ID.

    Args:
        chat: The chat state machine.
        preferences: The owner's preferences.
        reactor: The reactor that times the exchange.
        feed: Passes an event to the chat state machine.
        read: Runs a query on the store's reader thread.
        on_applied: Called with each subject that another device has changed.
    """

    def __init__(
        self,
        chat: Chat,
        preferences: Preferences,
        reactor: IReactorTime,
        feed: Callable[[SharePreferences], None],
        read: Callable[[Callable[[Reader], Any]], Deferred[Any]],
        on_applied: Callable[[MuteTarget], None],
    ) -> None:
        self._chat = chat
        self._handovers = chat.handovers
        self._preferences = preferences
        self._feed = feed
        self._read = read
        self._on_applied = on_applied
        self._timer = CoalescedCall(reactor, self._compare)
        self._stale: dict[str, None] = {}
        """The conversations and people whose local and shared preferences may
        differ."""
        self._outgoing: dict[bytes, bytes] = {}
        self._is_comparing = False
        self._is_stopped = False
        preferences.watchers.add(self.mark_changed)
        self.handle_changed(PreferencesChanged())

    def warnings(self) -> list[str]:
        """
        Return a warning if this device is still waiting for message keys.

        The keys come from the owner's other devices, so removing those devices now
        would lose messages.
        """
        is_waiting = self._handovers.other_devices and not self._handovers.is_complete
        return [_INCOMPLETE_WARNING] if is_waiting else []

    def mark_changed(self, target: MuteTarget) -> None:
        """
        Schedule sending a changed local preference to the owner's other devices.

        ``target`` is the conversation or person that the preference is about.
        """
        self._schedule([self._subject_of(target)], SHARE_DELAY)

    def handle_changed(self, change: PreferencesChanged) -> None:
        """
        Schedule a merge after another of the owner's devices has changed preferences.

        The merge covers the preferences named in the event. If ``change.names`` is
        None, it covers all preferences.
        """
        names = change.names
        if names is None:
            names = tuple(self._handovers.preference_names())
            if self._handovers.other_devices:
                self._schedule(map(self._subject_of, self._preferences.targets()), 0)
        subjects = (name.decode(errors="replace").partition(" ")[2] for name in names)
        self._schedule(subjects, 0)

    def stop(self) -> None:
        """Stop synchronizing. The next start picks up any remaining changes."""
        self._is_stopped = True
        self._timer.cancel()

    def _schedule(self, subjects: Iterable[str | None], delay: float) -> None:
        self._stale.update(dict.fromkeys(filter(None, subjects)))
        if self._stale and not self._is_comparing and not self._is_stopped:
            self._timer.schedule(delay)

    @deferred
    async def _compare(self) -> None:
        self._is_comparing = True
        try:
            for subject in list(islice(self._stale, SUBJECTS_PER_TURN)):
                del self._stale[subject]
                target = self._target_of(subject)
                if target is not None and not self._is_stopped:
                    await self._compare_subject(subject, target)
        finally:
            self._is_comparing = False
        if self._outgoing and not self._is_stopped:
            changes = SharePreferences(self._outgoing)
            self._outgoing = {}
            self._feed(changes)
        self._schedule((), 0)

    async def _compare_subject(self, subject: str, target: MuteTarget) -> None:
        self._reconcile(_Setting.MUTE, subject, target)
        if isinstance(target, Conversation):
            self._reconcile(_Setting.OPEN, subject, target)
            self._reconcile(_Setting.NOTIFY, subject, target)
            self._apply_read_positions(subject, target)
            # The status reports a failing disk, and the next change tries again.
            with suppress(GossipChatError):
                await self._share_read_position(subject, target)

    # --- Settings ---------------------------------------------------------------------

    def _reconcile(self, setting: _Setting, subject: str, target: MuteTarget) -> None:
        name = f"{setting} {subject}"
        local = self._local_value(setting, target)
        agreed = self._preferences.agreed.get(name, _DEFAULT)
        stored = self._handovers.stored_preference(name.encode())
        unsaved = self._handovers.unsaved_preference(name.encode())
        if unsaved is not None:
            if local != unsaved:
                self._share(name, local)
        elif local == stored:
            self._preferences.set_agreed(name, local)
        elif local != agreed:
            self._share(name, local)
        elif stored is not None:
            self._apply(setting, target, stored)
            # Record the resulting local value, not the received one. An invalid value
            # is not applied, and the difference would otherwise look like a local
            # change.
            self._preferences.set_agreed(name, self._local_value(setting, target))
            self._on_applied(target)

    def _local_value(self, setting: _Setting, target: MuteTarget) -> bytes:
        if setting is _Setting.MUTE or not isinstance(target, Conversation):
            return _MUTED if self._preferences.is_muted(target) else _DEFAULT
        bookmark = self._preferences.bookmark(target)
        if setting is _Setting.NOTIFY:
            return msgpack.encode(bookmark.notify) if bookmark.notify else _DEFAULT
        if not bookmark.is_open and bookmark.closed_order_key is None:
            return _DEFAULT
        return msgpack.encode(_OpenState(bookmark.is_open, bookmark.closed_order_key))

    def _apply(self, setting: _Setting, target: MuteTarget, value: bytes) -> None:
        if setting is _Setting.MUTE or not isinstance(target, Conversation):
            # This fails if the limit on muted conversations and people has been
            # reached.
            with suppress(RefusedError):
                self._preferences.set_muted(
                    target, is_muted=value == _MUTED, must_save=False
                )
            return
        bookmark = self._preferences.bookmark(target)
        if setting is _Setting.NOTIFY:
            bookmark = replace(bookmark, notify=try_decode(value, NotifyLevel))
        else:
            state = try_decode(value, _OpenState) or _OpenState()
            bookmark = replace(
                bookmark,
                is_open=state.is_open,
                closed_at=None,
                closed_order_key=state.closed_order_key,
            )
        self._preferences.set_bookmark(target, bookmark)

    def _share(self, name: str, value: bytes) -> None:
        if self._handovers.other_devices and len(name.encode()) <= MAX_NAME_BYTES:
            self._outgoing[name.encode()] = value

    # --- Read markers -----------------------------------------------------------------

    def _apply_read_positions(self, subject: str, conversation: Conversation) -> None:
        people = self._chat.people
        positions = []
        for device in sorted(self._handovers.other_devices):
            positions.append(self._position_of(device, subject))
        for device in people.former_devices_of(people.owner):
            position = self._position_of(device, subject)
            if position.pages:
                # Someone who stole the device could have marked all future messages as
                # read, so its position ends where this node noticed the removal.
                removed_at = self._preferences.removal_key(
                    device.hex(), self._handovers.order_key
                )
                positions.append(position.capped(removed_at))
        positions = [position for position in positions if position.pages]
        if self._preferences.set_read_elsewhere(conversation, tuple(positions)):
            self._on_applied(conversation)

    async def _share_read_position(
        self, subject: str, conversation: Conversation
    ) -> None:
        if not self._handovers.other_devices:
            return
        device = self._handovers.local_key
        previous = self._position_of(device, subject)
        bookmark = self._preferences.bookmark(conversation)
        marker = bookmark.read_marker
        until_ms = bookmark.read_until_ms
        header = previous.header
        if until_ms is None or (marker, until_ms) == (header.marker, header.until_ms):
            return
        pages = await self._read(
            lambda reader: advance_position(
                reader, conversation, previous, marker, until_ms
            )
        )
        for index, page in pages.items():
            self._share(_read_name(device, index, subject), page)

    def _position_of(self, device: AuthorKey, subject: str) -> ReadPosition:
        pages = []
        for index in range(MAX_PAGES):
            name = _read_name(device, index, subject).encode()
            page = self._handovers.unsaved_preference(name)
            page = page or self._handovers.stored_preference(name)
            if not page:
                break
            pages.append(page)
        return ReadPosition.of(pages)

    # --- Subjects ---------------------------------------------------------------------

    def _subject_of(self, target: MuteTarget) -> str | None:
        if not isinstance(target, Conversation):
            return target
        if not isinstance(target, PrivateRoom):
            return target.id
        room = self._chat.private_rooms.by_name.get(target.name)
        return None if room is None else f"&{room.id.hex()}"

    def _target_of(self, subject: str) -> MuteTarget | None:
        """
        Return the conversation or person that a shared preference is about, or None.

        ``subject`` is the ID in the preference's name.

        The preferences of an unknown private room are synchronized once it is known.
        """
        if subject.startswith("&"):
            rooms = self._chat.private_rooms.by_name
            for name, room in rooms.items():
                if room.id.hex() == subject[1:]:
                    return PrivateRoom(RoomName(name))
            return None
        owner = self._chat.people.owner
        if ID_PATTERN.fullmatch(subject):
            return None if subject == owner else PersonId(subject)
        try:
            conversation = parse_conversation(subject)
        except UsageError:
            return None
        if isinstance(conversation, str) or conversation.id != subject:
            return None
        is_direct = isinstance(conversation, DirectConversation)
        return None if is_direct and owner not in subject else conversation


def _read_name(device: AuthorKey, page: int, subject: str) -> str:
    return f"read:{device[:_DEVICE_PREFIX_BYTES].hex()}:{page} {subject}"
