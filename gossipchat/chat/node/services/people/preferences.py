"""
Each local person's ``Choices``, and the names under which their reading is stored.

What a person has read grows with the history, so it is in the database. See
``storage.reading.read_sets``.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.chat.data_files import CHOICES_FILE
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.node.services.people.choices import (
    MUTED,
    Choices,
    ReadableRooms,
    Subjects,
    Target,
)
from gossipchat.chat.protocol.core.shared_items import HeldItem
from gossipchat.chat.storage.reading.read_sets import BookmarkKey
from gossipchat.cluster.member.state_files import StateFiles

MAX_MUTED = 1000

MuteTarget = Target
"""Something that can be muted."""


class Preferences:
    """
    One person's choices.

    Attributes:
        on_read: Called after the person has read or followed something on this device.
    """

    def __init__(self, person: PersonId, choices: Choices) -> None:
        self.choices = choices
        self.on_read: Callable[[], None] = lambda: None
        self._person = person

    @property
    def unread_from(self) -> int:
        """The order key before which the messages of public rooms are history."""
        return self.choices.unread_from

    def bookmark_key(self, conversation: Conversation) -> BookmarkKey:
        """Return the key of a conversation's bookmark. Any thread can call this."""
        subject = self.choices.subjects.subject_of(conversation) or conversation.id
        return BookmarkKey(self._person, subject)

    def is_muted(self, target: MuteTarget) -> bool:
        """Return whether a conversation or a person is on the mute list."""
        return self.choices.get(MUTED, target)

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
        Mute or unmute a conversation or a person. See ``Choices.set``.

        Raises:
            RefusedError: Too many conversations and people are muted.
        """
        is_added = is_muted and not self.is_muted(target)
        if is_added and len(self.choices.all(MUTED)) >= MAX_MUTED:
            raise RefusedError(
                f"cannot mute more than {MAX_MUTED} rooms and people; unmute some first"
            )
        self.choices.set(MUTED, target, is_muted)


class PreferenceFiles:
    """Each local person's ``Preferences``. All files are read at once, at startup."""

    def __init__(
        self,
        files: StateFiles,
        data_dir: Path,
        *,
        rooms: ReadableRooms,
        order_key: Callable[[], int],
    ) -> None:
        self._files = files
        self._rooms = rooms
        self._order_key = order_key
        self._loaded: dict[PersonId, Preferences] = {}
        for path in CHOICES_FILE.find(data_dir):
            person = PersonId(path.name.partition(".")[0])
            saved = files.read(CHOICES_FILE.named(person), list[HeldItem])
            self._load(person, saved or [])

    def of(self, person: PersonId) -> Preferences:
        """Return a person's preferences."""
        if person not in self._loaded:
            self._load(person, saved=[])
        return self._loaded[person]

    def handle_rooms_changed(self) -> None:
        """Take into account that a private room has become readable or unreadable."""
        for preferences in self._loaded.values():
            preferences.choices.handle_rooms_changed()

    def delete(self, person: PersonId) -> bool:
        """Delete a removed person's preferences, and return whether there were any."""
        preferences = self._loaded.pop(person, None)
        if preferences is not None:
            preferences.choices.delete()
        return preferences is not None

    def _load(self, person: PersonId, saved: list[HeldItem]) -> None:
        subjects = Subjects(person, self._rooms)
        choices = Choices(self._files, person, saved, subjects, self._order_key)
        self._loaded[person] = Preferences(person, choices)
