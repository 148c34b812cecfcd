"""
The choices that each local person has made: open conversations, read markers and mutes.

They are stored in one small JSON file per person. They are not in the database because
it can be rebuilt from other nodes, and these choices cannot. Only the owner's linked
devices get a copy (see ``shared_preferences``).
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TypeGuard

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.model.conversation import Conversation, NotifyLevel
from gossipchat.errors import RefusedError, StoreError
from gossipchat.identity.person import PersonId
from gossipchat.log.clock import MAX_TIME_ERROR_MS
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import Watchers
from gossipchat.node.datadir.data_dir import DelayedFile, read_json, write_json
from gossipchat.store.read_positions import ReadPosition

MAX_MUTED = 1000

MAX_BOOKMARKS = 10_000
"""Maximum number of conversations for which a person has a bookmark. That is more than
two new conversations a day for ten years."""

MAX_GUEST_BOOKMARKS = 128
"""Maximum number of bookmarks for a guest. It is lower than ``MAX_BOOKMARKS``, because
one person can connect as many different guests."""

MAX_AGREED = 3 * MAX_BOOKMARKS
"""Maximum number of entries in each of ``Preferences.agreed`` and
``Preferences.read_elsewhere``, which track the state of linked devices."""

SAVE_DELAY = 2.0
"""Seconds for which changes to bookmarks are collected before being written. Markers
move with every message read, and a lost update only makes messages unread again."""

MuteTarget = Conversation | PersonId
"""Something that can be muted."""


class Bookmark(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    A person's state in one conversation: whether it is open, and how far it is read.
    """

    is_open: bool = False
    closed_at: int | None = None
    """The arrival number of the last message when the conversation was closed."""
    closed_order_key: int | None = None
    """The order key of the last message when the conversation was closed. If it was
    closed on another device, this is set and ``closed_at`` is not."""
    read_marker: int = 0
    """The arrival number of the last message that the person has read on this node."""
    skipped_to: int = 0
    """The arrival number up to which the person has read on their other devices."""
    read_until_ms: int | None = None
    """The read marker as a time, which is the form that IRC clients use."""
    notify: NotifyLevel | None = None
    """The notification level that the person has chosen, or None for the default."""

    @property
    def last_read(self) -> int:
        """
        The arrival number of the last message read on any of the person's devices.
        """
        return max(self.read_marker, self.skipped_to)


def is_usable_time(until_ms: int | None) -> TypeGuard[int]:
    """
    Return whether a read marker's time is set, and is not in the future.

    A time from a clock that was far ahead would make IRC clients treat every new
    message as read.
    """
    return until_ms is not None and until_ms <= wall_ms() + MAX_TIME_ERROR_MS


class _Saved(Struct, frozen=True, kw_only=True):
    """The contents of a person's preferences file."""

    bookmarks: tuple[tuple[Conversation, Bookmark], ...] = ()
    muted_conversations: tuple[Conversation, ...] = ()
    muted_people: tuple[PersonId, ...] = ()
    agreed: dict[str, bytes] = {}
    removal_keys: dict[str, int] = {}


class Preferences:
    """
    One person's bookmarks and mutes.

    Args:
        reactor: The reactor that times delayed writes.
        path: The person's file, or None for a guest, who leaves nothing on disk.
        last_n: The highest arrival number in the database. A saved number above it
            belongs to a database that has since been replaced, and is reset.

    Attributes:
        bookmarks: The bookmarks, starting with the one that changed longest ago.
        agreed: The values that this device last had in common with linked devices.
        read_elsewhere: What linked devices have read in each conversation.
        watchers: Notified of each conversation or person whose preferences change.
        mute_watchers: Notified of each person who is muted or unmuted.
    """

    def __init__(self, reactor: IReactorTime, path: Path | None, last_n: int) -> None:
        saved: _Saved = read_json(path, _Saved) or _Saved()
        self._path = path
        self._file = path and DelayedFile(reactor, path, self._snapshot)
        self._max_bookmarks = MAX_BOOKMARKS if path else MAX_GUEST_BOOKMARKS
        self.muted_conversations = frozenset(saved.muted_conversations)
        self.muted_people = frozenset(saved.muted_people)
        self.agreed = saved.agreed
        self.read_elsewhere: dict[Conversation, tuple[ReadPosition, ...]] = {}
        self.watchers: Watchers[MuteTarget] = Watchers()
        self.mute_watchers: Watchers[PersonId] = Watchers()
        self._removal_keys = saved.removal_keys
        self.bookmarks = {
            conversation: _limited_to(bookmark, last_n)
            for conversation, bookmark in saved.bookmarks
        }
        if self._file and self.bookmarks != dict(saved.bookmarks):
            self._file.schedule(0)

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
            oldest = min(self.bookmarks, key=lambda each: self.bookmarks[each].is_open)
            del self.bookmarks[oldest]
        self.bookmarks[conversation] = bookmark
        self._save_later()
        self.watchers.notify(conversation)

    def read_until_ms(self, conversation: Conversation) -> int | None:
        """
        Return the time up to which any of the person's devices has read a conversation.
        """
        positions = self.read_elsewhere.get(conversation, ())
        times = [position.header.until_ms for position in positions]
        times.append(self.bookmark(conversation).read_until_ms)
        return max(filter(is_usable_time, times), default=None)

    def is_muted(self, target: MuteTarget) -> bool:
        """Return whether a conversation or a person is on the mute list."""
        return target in self.muted_conversations or target in self.muted_people

    def set_muted(
        self, target: MuteTarget, *, is_muted: bool, must_save: bool = True
    ) -> None:
        """
        Mute or unmute a conversation or a person. If this raises, nothing has changed.

        Without ``must_save``, the change is written after ``SAVE_DELAY``.

        Raises:
            RefusedError: Too many conversations and people are muted.
            StoreError: The change could not be saved.
        """
        conversations = self.muted_conversations
        people = self.muted_people
        if isinstance(target, Conversation):
            conversations = (
                conversations | {target} if is_muted else conversations - {target}
            )
        else:
            people = people | {target} if is_muted else people - {target}
        if is_muted and len(conversations) + len(people) > MAX_MUTED:
            raise RefusedError(
                f"cannot mute more than {MAX_MUTED} rooms and people; unmute some first"
            )
        if self._path and must_save:
            saved = replace(
                self._snapshot(),
                muted_conversations=tuple(conversations),
                muted_people=tuple(people),
            )
            write_json(self._path, saved)
        self.muted_conversations = conversations
        self.muted_people = people
        if not must_save:
            self._save_later()
        self.watchers.notify(target)
        if not isinstance(target, Conversation):
            self.mute_watchers.notify(target)

    # --- Linked devices ---------------------------------------------------------------

    def targets(self) -> list[MuteTarget]:
        """Return every conversation and person that has a preference."""
        return [*self.bookmarks, *self.muted_conversations, *self.muted_people]

    def set_agreed(self, name: str, value: bytes) -> None:
        """
        Record the last value of a preference that all linked devices had in common.

        An empty value stands for the default, and is not stored.
        """
        if value != self.agreed.get(name, b""):
            self.agreed.pop(name, None)
            if value:
                self.agreed[name] = value
            if len(self.agreed) > MAX_AGREED:
                del self.agreed[next(iter(self.agreed))]
            self._save_later()

    def set_read_elsewhere(
        self, conversation: Conversation, positions: tuple[ReadPosition, ...]
    ) -> bool:
        """
        Record how far the person's other devices have read in a conversation.

        Returns whether the positions differ from those recorded before.
        """
        previous = self.read_elsewhere.pop(conversation, ())
        if positions:
            self.read_elsewhere[conversation] = positions
        if len(self.read_elsewhere) > MAX_AGREED:
            del self.read_elsewhere[next(iter(self.read_elsewhere))]
        return positions != previous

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
        if self._file:
            self._file.flush()

    def cancel_write(self) -> None:
        """Discard any changes that are waiting for ``SAVE_DELAY``."""
        if self._file:
            self._file.cancel()

    def _save_later(self) -> None:
        if self._file:
            self._file.schedule(SAVE_DELAY)

    def _snapshot(self) -> _Saved:
        return _Saved(
            bookmarks=tuple(self.bookmarks.items()),
            muted_conversations=tuple(self.muted_conversations),
            muted_people=tuple(self.muted_people),
            agreed=self.agreed,
            removal_keys=self._removal_keys,
        )


class PreferenceFiles:
    """
    The directory that holds each person's ``Preferences``.

    Raises:
        StoreError: The directory cannot be created.
    """

    def __init__(self, reactor: IReactorTime, data_dir: Path, last_n: int) -> None:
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
        self._loaded = {
            PersonId(path.stem): Preferences(reactor, path, last_n)
            for path in self._directory.glob("*.json")
        }

    def of(self, person: PersonId, *, is_guest: bool) -> Preferences:
        """Return a person's preferences."""
        if person not in self._loaded:
            path = None if is_guest else self._path(person)
            self._loaded[person] = Preferences(self._reactor, path, self._last_n)
        return self._loaded[person]

    def delete(self, person: PersonId) -> None:
        """Delete the preferences of a person who has been removed."""
        preferences = self._loaded.pop(person, None)
        if preferences is not None:
            preferences.cancel_write()
            # IDs are never reused, so a file that stays behind is never read by anyone.
            with suppress(OSError):
                self._path(person).unlink()

    def flush(self) -> None:
        """Write all pending changes."""
        for preferences in self._loaded.values():
            preferences.flush()

    def _path(self, person: PersonId) -> Path:
        return self._directory / f"{person}.json"


def _limited_to(bookmark: Bookmark, last_n: int) -> Bookmark:
    if bookmark.read_marker > last_n:
        bookmark = replace(bookmark, read_marker=0)
    if bookmark.skipped_to > last_n:
        bookmark = replace(bookmark, skipped_to=0)
    if bookmark.closed_at is not None and bookmark.closed_at > last_n:
        bookmark = replace(bookmark, closed_at=0)
    return bookmark
