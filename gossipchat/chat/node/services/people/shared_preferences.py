"""
Keep a person's ``Preferences`` the same on all of their devices.

``protocol.devices.handovers`` carries encrypted name-value pairs between the devices.
This module hands it the person's ``Choices`` and the unshared part of their read sets.
Both are sent until every device is known to have them, so what a crash interrupted is
sent at the next start.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.errors import GossipChatError, short_repr
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.protocol.core.events import (
    ChoicesShared,
    PreferencesChanged,
    SharePreferences,
)
from gossipchat.chat.protocol.core.shared_items import (
    MAX_NAME_BYTES,
    HeldItem,
    ReadPage,
    SharedItem,
)
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.reading.read_sets import set_devices, unshared_pages
from gossipchat.chat.warnings import KEYS_AWAITED, REMOVAL_UNDONE
from gossipchat.cluster.member.async_utils import CoalescedCall, deferred

SHARE_DELAY = 0.3
"""Seconds for which local changes are collected before they are shared."""

RECORDS_PER_STEP = 512
"""Number of read ranges that are sent at a time, which about fill a log entry."""

_INCOMPLETE_WARNING = "this device has not yet received your earlier direct messages"

_RETURNED_WARNING = (
    "a change of your primary device has undone a removal, so the device {device} can"
    " read and write as you. Your devices share no earlier messages or settings until"
    " it or your former primary device is removed"
)


class SharedPreferences:
    """
    Exchange a local person's preferences with their other devices.

    Args:
        chat: The chat state machine.
        person: The node's owner, or someone for whom it hosts a device.
        preferences: Their preferences.
        reactor: The reactor that times the exchange.
        feed: Passes an event to the chat state machine.
        read: Runs a query on the database's reader thread.
        write: Runs a change on the database's writer thread.
        on_applied: Called with each conversation that another device has read, or
            with None if the devices have changed.
    """

    def __init__(
        self,
        chat: Chat,
        person: PersonId,
        preferences: Preferences,
        reactor: IReactorTime,
        feed: Callable[[SharePreferences], None],
        read: Callable[[Callable[[Reader], Any]], Deferred[Any]],
        write: Callable[[Callable[[sqlite3.Connection], Any]], Deferred[Any]],
        on_applied: Callable[[Conversation | None], None],
    ) -> None:
        self._person = person
        self._node_name = chat.presence.node_name
        self._handovers = chat.linked.of(person)
        self._preferences = preferences
        self._subjects = preferences.choices.subjects
        self._feed = feed
        self._read = read
        self._write = write
        self._on_applied = on_applied
        self._timer = CoalescedCall(reactor, self._share)
        self._outgoing_choices: dict[bytes, SharedItem] = {}
        self._recorded_devices: frozenset[AuthorKey] | None = None
        """The other devices, as far as storage knows."""
        self._is_stopped = False
        preferences.choices.on_new_value = self._share_choice
        preferences.on_read = self._schedule
        self._follow_devices()

    def warnings(self) -> list[Problem]:
        """
        Return a warning if this device withholds or still waits for message keys.

        The keys come from the person's other devices, so removing those devices now
        would lose messages.
        """
        if returned := self._handovers.returned_devices:
            name = short_repr(self._node_name(returned[0]))
            return [REMOVAL_UNDONE.problem(_RETURNED_WARNING.format(device=name))]
        is_waiting = self._handovers.other_devices and not self._handovers.is_complete
        return [KEYS_AWAITED.problem(_INCOMPLETE_WARNING)] if is_waiting else []

    def handle_event(self, event: PreferencesChanged | ChoicesShared) -> None:
        """Apply what the person's devices have sent each other."""
        if isinstance(event, ChoicesShared):
            self._preferences.choices.merge(event.items)
        elif event.pages is None:
            self._follow_devices()
            self._on_applied(None)
        else:
            for subject in dict.fromkeys(page.subject for page in event.pages):
                target = self._subjects.target_of(subject)
                if isinstance(target, Conversation):
                    self._on_applied(target)
            # There may be more to send, or a device that the sender did not know of.
            self._schedule()

    def stop(self) -> None:
        """Stop synchronizing. The next start picks up any remaining changes."""
        self._is_stopped = True
        self._timer.cancel()

    def _follow_devices(self) -> None:
        """Use the person's current devices, and send them what they lack."""
        self._record_devices()
        for held in self._preferences.choices.items():
            self._share_choice(held)
        self._schedule()

    @deferred
    async def _record_devices(self) -> None:
        devices = self._handovers.other_devices
        if devices == self._recorded_devices:
            return
        # The status reports a failing disk. The next change tries again.
        with suppress(GossipChatError):
            await self._write(
                partial(set_devices, person=self._person, devices=devices)
            )
            self._recorded_devices = devices

    def _schedule(self) -> None:
        if self._handovers.other_devices and not self._is_stopped:
            self._timer.schedule(SHARE_DELAY)

    def _share_choice(self, held: HeldItem) -> None:
        is_needed = not self._handovers.other_devices <= held.holders
        if is_needed and len(held.item.name) <= MAX_NAME_BYTES:
            self._outgoing_choices[held.item.name] = held.item
            self._schedule()

    @deferred
    async def _share(self) -> None:
        await self._record_devices()
        pages: list[ReadPage] = []
        with suppress(GossipChatError):
            pages = await self._read(
                lambda reader: unshared_pages(
                    reader.database, self._person, RECORDS_PER_STEP
                )
            )
        if self._is_stopped or not (pages or self._outgoing_choices):
            return
        records = sum(len(page.ranges) + len(page.follows) for page in pages)
        changes = SharePreferences(
            person=self._person,
            pages=pages,
            choices=tuple(self._outgoing_choices.values()),
            is_backlog=records >= RECORDS_PER_STEP,
        )
        self._outgoing_choices = {}
        self._feed(changes)
