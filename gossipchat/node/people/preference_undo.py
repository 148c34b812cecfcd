"""
Undo the choices and the reading in the discarded entries of a person's own device.

A thief can mute rooms and mark everything as read. The node keeps only the merged
result, so it recovers the earlier state from the handovers in the log.

Devices pass on each other's choices, and a copy looks like an original. Each device
therefore answers for its own copies. If it has sent a choice since the thief changed
it, it sets the earlier value again, which overrides the copy everywhere. Otherwise it
takes the latest valid value, because the thief's device may only have passed that on.

Adjacent read ranges are joined, so later reading cannot be told from the thief's. The
read set of each conversation that the thief touched therefore returns to what it was
before. That errs on the side of showing a message as unread.
"""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, DeferredLock

from gossipchat.chat.core.events import EntriesDiscarded, SharePreferences
from gossipchat.chat.core.shared_items import ItemKind, ReadPage, SharedItem, page_in
from gossipchat.errors import GossipChatError
from gossipchat.identity.person import PersonId
from gossipchat.log.chains import is_still_valid
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import deferred
from gossipchat.node.people.choices import Choices
from gossipchat.store.handovers import (
    DiscardedSpan,
    handovers_after,
    record_undone,
    spans_to_undo,
)
from gossipchat.store.read_sets import forget_reading, merge_page
from gossipchat.store.reader import Reader
from gossipchat.types import AuthorKey, EntryId

if TYPE_CHECKING:
    from gossipchat.chat.machine import Chat

MAX_SUBJECTS = 10_000
"""Number of damaged read sets above which all of the person's are rebuilt, so that a
flood cannot exhaust the memory."""


class _Sighting(NamedTuple):
    """A preference in the log, with the arrival number of its batch."""

    n: int
    entry: EntryId
    item: SharedItem


class _Damage:
    """
    What a device's discarded entries have changed.

    Attributes:
        choices: The arrival number of the first discarded change to each choice.
        in_effect: The discarded values that choices still have, by name.
        first_page: The arrival number of the first discarded page, or 0.
        subjects: The conversations of those pages, or None if there are too many.
    """

    def __init__(self) -> None:
        self.choices: dict[bytes, int] = {}
        self.in_effect: dict[bytes, bytes] = {}
        self.first_page = 0
        self.subjects: set[str] | None = set()

    def add_page(self, n: int, page: ReadPage) -> None:
        self.first_page = self.first_page or n
        if self.subjects is not None and len(self.subjects) < MAX_SUBJECTS:
            self.subjects.add(page.subject)
        else:
            self.subjects = None

    def affects(self, page: ReadPage) -> bool:
        return self.subjects is None or page.subject in self.subjects


class _ValidValues:
    """
    What the valid handovers say about one choice.

    Attributes:
        earlier: The latest value from before the first discarded change.
        latest: The latest of all the values.
        is_passed_on: Whether this device has sent a value since that change.
    """

    def __init__(self) -> None:
        self.earlier = _UNSET
        self.latest = _UNSET
        self.is_passed_on = False

    def add(self, item: SharedItem, *, is_earlier: bool, is_own: bool) -> None:
        if item.supersedes(self.latest):
            self.latest = item
        if is_earlier and item.supersedes(self.earlier):
            self.earlier = item
        self.is_passed_on |= is_own and not is_earlier


class PreferenceUndo:
    """
    Undo what a local person's removed devices did to their preferences.

    Args:
        chat: The chat state machine.
        person: The node's owner, or someone for whom it hosts a device.
        choices: Their choices.
        feed: Passes an event to the chat state machine.
        read: Runs a query on the store's reader thread.
        write: Runs a change on the store's writer thread.
        on_undone: Called after read sets have changed.
    """

    def __init__(
        self,
        chat: Chat,
        person: PersonId,
        choices: Choices,
        feed: Callable[[SharePreferences], None],
        read: Callable[[Callable[[Reader], Any]], Deferred[Any]],
        write: Callable[[Callable[[sqlite3.Connection], Any]], Deferred[Any]],
        on_undone: Callable[[], None],
    ) -> None:
        self._chat = chat
        self._handovers = chat.linked.of(person)
        self._person = person
        self._choices = choices
        self._feed = feed
        self._read = read
        self._write = write
        self._on_undone = on_undone
        self._lock = DeferredLock()
        self._running: set[Deferred[None]] = set()

    def handle_event(self, event: EntriesDiscarded) -> None:
        """Begin to undo a device's changes, if it was one of the person's."""
        if event.device in self._chat.people.former_devices_of(self._person):
            work = self._undo_in_turn(event)
            self._running.add(work)
            work.addCallback(lambda _: self._running.discard(work))

    def stop(self) -> None:
        """Abandon any work in progress. The next start repeats it."""
        for work in list(self._running):
            work.cancel()

    @deferred
    async def _undo_in_turn(self, event: EntriesDiscarded) -> None:
        # The status reports a failing disk, and every start repeats the event.
        with suppress(GossipChatError, CancelledError):
            async with self._lock:
                await self._undo(event)

    async def _undo(self, event: EntriesDiscarded) -> None:
        spans: list[DiscardedSpan] = await self._read(
            lambda reader: spans_to_undo(reader.database, event.device, event.valid)
        )
        if not spans:
            return
        damage = await self._find_damage(event, first=min(each.n for each in spans))
        if damage.first_page:
            # The pages that wait to be sent may include the thief's ranges.
            self._feed(SharePreferences(self._person, drops_queued_pages=True))
            await self._write(
                partial(forget_reading, person=self._person, subjects=damage.subjects)
            )
        if damage.first_page or damage.in_effect:
            await self._replay(event.device, damage)
            self._on_undone()
        await self._write(partial(record_undone, device=event.device, spans=spans))

    async def _find_damage(self, event: EntriesDiscarded, first: int) -> _Damage:
        damage = _Damage()
        async for sightings in self._sightings([event.device], after=first - 1):
            for n, entry, item in sightings:
                if is_still_valid(event.valid, entry):
                    continue
                if page := self._page_in(item):
                    damage.add_page(n, page)
                # Ignoring unknown names keeps a flood from using memory.
                current = self._choices.encoded(item.name)
                if item.kind is ItemKind.CHOICE and current is not None:
                    damage.choices.setdefault(item.name, n)
                    if current == item.value:
                        damage.in_effect[item.name] = current
        return damage

    async def _replay(self, removed: AuthorKey, damage: _Damage) -> None:
        """Restore what is damaged from the valid handovers."""

        def is_before(start: int, sighting: _Sighting) -> bool:
            # Later on, another device may have passed on the thief's values. The
            # removed device's valid entries are older, even if they arrived later.
            return sighting.n < start or sighting.entry.author == removed

        people = self._chat.people
        devices = people.devices_of(self._person)
        devices += people.former_devices_of(self._person)
        values = {name: _ValidValues() for name in damage.in_effect}
        async for sightings in self._sightings(devices, after=0):
            pages = []
            for sighting in sightings:
                if self._chat.is_discarded(sighting.entry):
                    continue
                item = sighting.item
                page = self._page_in(item)
                if page and damage.affects(page):
                    pages += [page] if is_before(damage.first_page, sighting) else []
                elif item.kind is ItemKind.CHOICE and item.name in values:
                    values[item.name].add(
                        item,
                        is_earlier=is_before(damage.choices[item.name], sighting),
                        is_own=sighting.entry.author == self._handovers.local_key,
                    )
            if pages:
                await self._write(partial(_merge_pages, pages=pages, now_ms=wall_ms()))
        self._restore_choices(damage, values)

    def _restore_choices(
        self, damage: _Damage, values: dict[bytes, _ValidValues]
    ) -> None:
        for name, valid in values.items():
            # The person may have changed the choice in the meantime.
            if self._choices.encoded(name) == damage.in_effect[name]:
                item = valid.earlier if valid.is_passed_on else valid.latest
                self._choices.restore(
                    name, item.value, is_overriding=valid.is_passed_on
                )
        self._choices.file.flush()

    def _page_in(self, item: SharedItem) -> ReadPage | None:
        page = page_in(item)
        return page if page and page.person == self._person else None

    async def _sightings(
        self, devices: Collection[AuthorKey], after: int
    ) -> AsyncIterator[list[_Sighting]]:
        """Yield the preferences that some devices have shared, a few at a time."""
        position: int | None = after
        while position is not None:
            found, position = await self._read(
                partial(self._read_some, devices, position)
            )
            yield found

    def _read_some(
        self, devices: Collection[AuthorKey], after: int, reader: Reader
    ) -> tuple[list[_Sighting], int | None]:
        """Decrypt a few batches on the reader's thread, and say where to resume."""
        batches = handovers_after(reader.database, devices, after)
        found = [
            _Sighting(n=n, entry=entry, item=item)
            for n, batch in batches.items()
            if batch is not None
            for entry, item in self._handovers.preferences_in(batch)
        ]
        return found, max(batches, default=None)


_UNSET = SharedItem(ItemKind.CHOICE, name=b"")
"""A choice that has its default, and that every other value supersedes."""


def _merge_pages(
    database: sqlite3.Connection, pages: list[ReadPage], now_ms: int
) -> None:
    for page in pages:
        merge_page(database, page, holders=frozenset(), now_ms=now_ms)
