"""
Each local person's read markers, and access to their ``Choices``.

Read markers are arrival numbers, so they mean something only on this node. They are in
a JSON file of their own, because they change far more often than choices do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeGuard

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.model.conversation import Conversation
from gossipchat.errors import RefusedError, StoreError
from gossipchat.identity.handles import ID_PATTERN
from gossipchat.identity.person import PersonId
from gossipchat.log.clock import COUNTER_BITS, MAX_TIME_ERROR_MS, clamp_to_plausible
from gossipchat.log.entry import MAX_ORDER_KEY
from gossipchat.log.ranges import Ranges
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import Watchers
from gossipchat.node.datadir.data_dir import DelayedFile, read_json
from gossipchat.node.people.choices import (
    MUTED,
    OPEN,
    SAVE_DELAY,
    UNREAD_FROM,
    Choices,
    ReadableRooms,
    Subjects,
    Target,
)
from gossipchat.node.people.read_elsewhere import ReadElsewhere
from gossipchat.store.read_positions import ReadPosition
from gossipchat.store.rows import Level

MAX_MUTED = 1000

MAX_BOOKMARKS = 10_000
"""Maximum number of conversations for which a person has a bookmark. That is more than
two new conversations a day for ten years."""

MAX_GUEST_BOOKMARKS = 128
"""Maximum number of bookmarks for a guest. It is lower than ``MAX_BOOKMARKS``, because
one person can connect as many different guests."""

NEWCOMER_BACKLOG_MS = 86_400_000
"""How much of a team's history is unread for a newcomer. This is also the error that a
clock can have before a later message could be taken for history."""

MuteTarget = Target
"""Something that can be muted."""


class Bookmark(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A person's place in one conversation, by this node's arrival numbers."""

    closed_at: int | None = None
    """The arrival number of the last message when the person last closed the
    conversation on this device."""
    closed_order_key: int | None = None
    """The ``OpenState.closed_order_key`` that ``closed_at`` belongs to."""
    read: tuple[tuple[int, int], ...] = ()
    """The ranges of arrival numbers that the person has read, on any device."""
    read_replies: tuple[tuple[int, int], ...] = ()
    """The same for the replies in threads, to which ``read`` does not apply."""
    revision: int = 0
    """Increases when the person reads on this device, which then tells the others."""
    read_until_ms: int | None = None
    """The time up to which everything is read, which is what IRC clients use."""

    def ranges(self, level: Level) -> Ranges:
        """Return the arrival numbers of the messages on a level that have been read."""
        return Ranges(self.read if level is Level.TOP else self.read_replies)

    def with_ranges(self, level: Level, ranges: Ranges) -> Bookmark:
        """Return a copy in which other messages on a level have been read."""
        if level is Level.TOP:
            return replace(self, read=tuple(ranges))
        return replace(self, read_replies=tuple(ranges))


def is_usable_time(until_ms: int | None) -> TypeGuard[int]:
    """
    Return whether a read marker's time is set, and is not in the future.

    A time from a clock that was far ahead would make IRC clients treat every new
    message as read.
    """
    return until_ms is not None and until_ms <= wall_ms() + MAX_TIME_ERROR_MS


def latest_time(positions: Iterable[ReadPosition]) -> int | None:
    """Return the latest usable time of some read positions."""
    times = (position.header.until_ms for position in positions)
    return max(filter(is_usable_time, times), default=None)


class _Saved(Struct, frozen=True, kw_only=True):
    """The contents of a person's preferences file."""

    bookmarks: tuple[tuple[Conversation, Bookmark], ...] = ()
    removal_keys: dict[str, int] = {}


class Preferences:
    """
    One person's bookmarks and choices.

    Args:
        reactor: The reactor that times delayed writes.
        path: The person's file, or None for a guest, who leaves nothing on disk.
        last_n: The highest arrival number in the database. A saved number above it
            belongs to a database that has since been replaced, and is reset.
        choices: The person's choices.

    Attributes:
        bookmarks: The bookmarks, starting with the one that changed longest ago.
        other_devices: Looks up what linked devices have read.
        watchers: Notified of each conversation whose bookmark changes.
    """

    def __init__(
        self, reactor: IReactorTime, path: Path | None, last_n: int, choices: Choices
    ) -> None:
        saved: _Saved = read_json(path, _Saved) or _Saved()
        self._file = path and DelayedFile(reactor, path, self._snapshot)
        self._max_bookmarks = MAX_BOOKMARKS if path else MAX_GUEST_BOOKMARKS
        self.choices = choices
        self.other_devices = ReadElsewhere(subject_of=choices.subjects.subject_of)
        self.watchers: Watchers[Conversation] = Watchers()
        self._removal_keys = saved.removal_keys
        self.bookmarks = {
            conversation: _limited_to(bookmark, last_n)
            for conversation, bookmark in saved.bookmarks
        }
        if self._file and self.bookmarks != dict(saved.bookmarks):
            self._file.schedule(0)

    @property
    def read_elsewhere(self) -> ReadElsewhere:
        """What counts as read although it was never shown on this device."""
        order_key = max([0, *self.choices.all(UNREAD_FROM).values()])
        return replace(self.other_devices, unread_from=min(order_key, MAX_ORDER_KEY))

    def bookmark(self, conversation: Conversation) -> Bookmark:
        """Return the bookmark for a conversation, or a blank one if there is none."""
        return self.bookmarks.get(conversation) or Bookmark()

    def set_bookmark(self, conversation: Conversation, bookmark: Bookmark) -> None:
        """
        Set a conversation's bookmark, evicting an old bookmark if there are too many.
        """
        if bookmark == self.bookmark(conversation):
            return
        self.bookmarks.pop(conversation, None)
        if len(self.bookmarks) >= self._max_bookmarks:
            oldest = min(self.bookmarks, key=self._is_open)
            del self.bookmarks[oldest]
        self.bookmarks[conversation] = bookmark
        self._save_later()
        self.watchers.notify(conversation)

    def _is_open(self, conversation: Conversation) -> bool:
        return self.choices.get(OPEN, conversation).is_open

    def read_until_ms(
        self, conversation: Conversation, elsewhere_ms: int | None
    ) -> int | None:
        """
        Return the time up to which any of the person's devices has read a conversation.

        ``elsewhere_ms`` is the ``latest_time`` of the other devices.
        """
        times = (elsewhere_ms, self.bookmark(conversation).read_until_ms)
        return max(filter(is_usable_time, times), default=None)

    def is_muted(self, target: MuteTarget) -> bool:
        """Return whether a conversation or a person is on the mute list."""
        return target in self.choices.all(MUTED)

    @property
    def muted_conversations(self) -> frozenset[Conversation]:
        """The conversations on the mute list."""
        muted = self.choices.all(MUTED)
        return frozenset(each for each in muted if isinstance(each, Conversation))

    @property
    def muted_people(self) -> frozenset[PersonId]:
        """The people on the mute list."""
        muted = self.choices.all(MUTED)
        return frozenset(each for each in muted if not isinstance(each, Conversation))

    def set_muted(self, target: MuteTarget, *, is_muted: bool) -> None:
        """
        Mute or unmute a conversation or a person. If this raises, nothing has changed.

        Raises:
            RefusedError: Too many conversations and people are muted.
            StoreError: The change could not be saved.
        """
        is_added = is_muted and not self.is_muted(target)
        if is_added and len(self.choices.all(MUTED)) >= MAX_MUTED:
            raise RefusedError(
                f"cannot mute more than {MAX_MUTED} rooms and people; unmute some first"
            )
        self.choices.set(MUTED, target, is_muted, must_save=True)

    # --- Linked devices ---------------------------------------------------------------

    def removal_key(self, device: str, order_key: int) -> int:
        """
        Return the order key at which this node noticed that a device had been removed.

        The first call for a device records ``order_key`` as that key.
        """
        if device not in self._removal_keys:
            self._removal_keys[device] = order_key
            self._save_later()
        return self._removal_keys[device]

    # --- Saving -----------------------------------------------------------------------

    def flush(self) -> None:
        """Write any changes that are waiting for ``SAVE_DELAY``."""
        self.choices.file.flush()
        if self._file:
            self._file.flush()

    def cancel_write(self) -> None:
        """Discard any changes that are waiting for ``SAVE_DELAY``."""
        self.choices.file.cancel()
        if self._file:
            self._file.cancel()

    def _save_later(self) -> None:
        if self._file:
            self._file.schedule(SAVE_DELAY)

    def _snapshot(self) -> _Saved:
        return _Saved(
            bookmarks=tuple(self.bookmarks.items()),
            removal_keys=self._removal_keys,
        )


class PreferenceFiles:
    """
    The directory that holds each person's ``Preferences``.

    Raises:
        StoreError: The directory cannot be created.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        data_dir: Path,
        last_n: int,
        *,
        rooms: ReadableRooms,
        order_key: Callable[[], int],
    ) -> None:
        self._rooms = rooms
        self._order_key = order_key
        self._reactor = reactor
        self._directory = data_dir / "conversations"
        self._last_n = last_n
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
        except OSError as exc:
            raise StoreError(
                f"cannot create {self._directory}: {exc.strerror}"
            ) from None
        # Read all files now. A read marker that is beyond the last message is outdated,
        # and that could no longer be detected once new messages have arrived.
        self._loaded: dict[PersonId, Preferences] = {}
        for path in self._directory.glob("*.json"):
            if ID_PATTERN.fullmatch(path.stem):
                self.of(PersonId(path.stem), is_guest=False)

    def of(self, person: PersonId, *, is_guest: bool) -> Preferences:
        """Return a person's preferences."""
        if person not in self._loaded:
            path, choices_path = (None, None) if is_guest else self._paths(person)
            subjects = Subjects(person, self._rooms)
            choices = Choices(self._reactor, choices_path, subjects, self._order_key)
            preferences = Preferences(self._reactor, path, self._last_n, choices)
            self._loaded[person] = preferences
        return self._loaded[person]

    def write_newcomer(self, data_dir: Path, person: PersonId, joined_ms: int) -> None:
        """
        Write the preferences of someone who has joined a team to a new data directory.

        Raises:
            StoreError: They cannot be written.
        """
        files = PreferenceFiles(
            self._reactor, data_dir, 0, rooms=self._rooms, order_key=self._order_key
        )
        order_key = clamp_to_plausible(joined_ms - NEWCOMER_BACKLOG_MS) << COUNTER_BITS
        choices = files.of(person, is_guest=False).choices
        choices.set(UNREAD_FROM, person, order_key, must_save=True)

    def handle_rooms_changed(self) -> None:
        """Take into account that a private room has become readable or unreadable."""
        for preferences in self._loaded.values():
            preferences.choices.handle_rooms_changed()

    def delete(self, person: PersonId) -> None:
        """Delete the preferences of a person who has been removed."""
        preferences = self._loaded.pop(person, None)
        if preferences is not None:
            preferences.cancel_write()
            # IDs are never reused, so a file that stays behind is never read by anyone.
            for path in self._paths(person):
                with suppress(OSError):
                    path.unlink()

    def flush(self) -> None:
        """Write all pending changes."""
        for preferences in self._loaded.values():
            preferences.flush()

    def _paths(self, person: PersonId) -> tuple[Path, Path]:
        """Return the files of a person's bookmarks and of their choices."""
        path = self._directory / f"{person}.json"
        return path, path.with_suffix(".choices.json")


def _limited_to(bookmark: Bookmark, last_n: int) -> Bookmark:
    if any(bookmark.ranges(level).highest > last_n for level in Level):
        bookmark = replace(bookmark, read=(), read_replies=())
    if bookmark.closed_at is not None and bookmark.closed_at > last_n:
        bookmark = replace(bookmark, closed_at=0)
    return bookmark
