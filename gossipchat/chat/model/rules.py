"""
The rules of rooms: flags, topics, pins, hidden messages and public rooms' members.

Each rule is a separate last-writer-wins value, so the two sides of a partition merge
rule by rule, in any order of arrival. Only the changes that count take part (see
``authority``).

Modified software can give a change an order key that no honest key exceeds. Each change
therefore names the one that it replaces, and wins over that one whatever their keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from hashlib import sha256
from typing import NamedTuple, Protocol, TypeVar

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import EntryId, PersonId
from gossipchat.chat.model.bodies import (
    CHANGE_ID_BYTES,
    Addition,
    Archive,
    Body,
    Hide,
    Join,
    Pin,
    Restrict,
    Topic,
    Unhide,
)
from gossipchat.chat.model.conversation import LOBBY, Conversation, PublicRoom, Room
from gossipchat.chat.room_names import RoomName

Row = TypeVar("Row")

MAX_CACHED_RULES = 8192
"""Number of rules that are kept in memory. Reading another takes one indexed query."""


class Rule(StrEnum):
    """A property of a room that people can change. The values are stored."""

    ARCHIVED = "archived"
    RESTRICTED = "restricted"
    TOPIC = "topic"
    MEMBER = "member"
    PINNED = "pinned"
    HIDDEN = "hidden"


class RuleKey(NamedTuple):
    """Identifies one rule of one room."""

    room: Room
    rule: Rule
    subject: str = ""
    """The person or the message that the rule is about, if any."""


class RuleValue(NamedTuple):
    """What one change has made of a rule."""

    change: bytes
    """See ``change_id``."""
    is_set: bool


class RoomRules(NamedTuple):
    """The flags that limit who can write in a room."""

    is_archived: bool
    is_restricted: bool
    """Whether only the team's admins may post."""


class RuleSource(Protocol):
    """The stored rules. The methods can raise ``StorageError``."""

    def rule_value(self, key: RuleKey) -> RuleValue | None:
        """Return a rule's current value, or None if it has never been changed."""

    def rooms_joined_by(self, person: PersonId) -> Iterable[RoomName]:
        """Return the public rooms whose ``MEMBER`` rule is set for a person."""


class Rules:
    """
    The current rules of all rooms, read from the database on demand.

    The methods raise ``RefusedError`` if the disk cannot be read.
    """

    def __init__(self, source: RuleSource) -> None:
        self._source = source
        self._cache = BoundedDict[RuleKey, bool](MAX_CACHED_RULES)

    def for_room(self, room: Room) -> RoomRules:
        """Return a room's flags."""
        return RoomRules(
            is_archived=self._is_set(RuleKey(room, Rule.ARCHIVED)),
            is_restricted=self._is_set(RuleKey(room, Rule.RESTRICTED)),
        )

    def is_member(self, room: PublicRoom, person: PersonId) -> bool:
        """Return whether a person is in a public room."""
        return self._is_set(RuleKey(room, Rule.MEMBER, person), default=room == LOBBY)

    def rooms_of(self, person: PersonId) -> list[PublicRoom]:
        """Return the public rooms that a person is in, sorted by name."""
        with _refusing_on_disk_error():
            names = set(self._source.rooms_joined_by(person))
        if self.is_member(LOBBY, person):
            names.add(LOBBY.name)
        return [PublicRoom(name) for name in sorted(names)]

    def value(self, key: RuleKey) -> RuleValue | None:
        """Return a rule's current value, or None if it has never been changed."""
        with _refusing_on_disk_error():
            return self._source.rule_value(key)

    def clear(self) -> None:
        """Empty the cache, because a stored rule may have changed."""
        self._cache.clear()

    def _is_set(self, key: RuleKey, *, default: bool = False) -> bool:
        if key not in self._cache:
            value = self.value(key)
            self._cache.put(key, default if value is None else value.is_set)
        return self._cache[key]


def rule_changed_by(body: Body, room: Conversation, sender: PersonId) -> RuleKey | None:
    """Return the rule that a message changes, or None if it changes none there."""
    if not isinstance(room, Room):
        return None
    is_public = isinstance(room, PublicRoom)
    match body:
        case Archive():
            key = RuleKey(room, Rule.ARCHIVED)
        case Topic():
            key = RuleKey(room, Rule.TOPIC)
        case Restrict() if is_public:
            key = RuleKey(room, Rule.RESTRICTED)
        case Join() if is_public:
            key = RuleKey(room, Rule.MEMBER, sender)
        case Addition() if is_public:
            key = RuleKey(room, Rule.MEMBER, body.person)
        case Pin() | Hide() | Unhide() if body.target.order_key is not None:
            rule = Rule.PINNED if isinstance(body, Pin) else Rule.HIDDEN
            key = RuleKey(room, rule, subject_of(body.target.id, body.target.order_key))
        case _:
            return None
    return key


def subject_of(message: EntryId, order_key: int) -> str:
    """Return the ``RuleKey.subject`` of the rules that pin or hide a message."""
    return _hash_of(message, order_key).hex()


def sets_rule(body: Body) -> bool:
    """Return whether a change sets its rule, rather than clearing it."""
    match body:
        case Archive():
            return body.is_archived
        case Restrict():
            return body.is_restricted
        case Join():
            return body.is_member
        case Pin():
            return body.is_pinned
        case _:
            return not isinstance(body, Unhide)


def change_id(id: EntryId, order_key: int, wall_ms: int) -> bytes:
    """
    Return the ID by which a change names an earlier one.

    It covers the entry's own wall time, because a vandal can predict the other values,
    and could otherwise replace an admin's change before it is made.
    """
    return _hash_of(id, order_key, wall_ms)


def winning_change(
    last: tuple[Row, bytes],
    replacements: Callable[[bytes], Iterable[tuple[Row, bytes]]],
) -> Row:
    """
    Return the change that decides a rule.

    Nothing replaces the result yet, so the next change that names it always wins.

    Args:
        last: The rule's change with the highest order key, and its ``change_id``.
        replacements: Returns the changes that name an ID, highest key first.
    """
    winner, id = last
    seen = {id}  # Forged changes can name each other in a cycle.
    while True:
        unseen = (each for each in replacements(id) if each[1] not in seen)
        replacement = next(unseen, None)
        if replacement is None:
            return winner
        winner, id = replacement
        seen.add(id)


def _hash_of(id: EntryId, *numbers: int) -> bytes:
    """Hash an entry's ID without its epoch, which changes if the feed forks."""
    text = " ".join(map(str, (id.seq, *numbers)))
    return sha256(id.author + text.encode()).digest()[:CHANGE_ID_BYTES]


@contextmanager
def _refusing_on_disk_error() -> Iterator[None]:
    try:
        yield
    except StorageError as exc:
        raise RefusedError(str(exc)) from exc
