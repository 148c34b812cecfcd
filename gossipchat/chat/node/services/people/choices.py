"""
The choices that a person has made about conversations and people, such as mutes.

The only copy is a JSON file per person. It is not in the database, because the database
can be rebuilt from other nodes, and the choices of a person with one device cannot.

Each value has a version, and the higher version wins. Merging what linked devices send
(see ``shared_preferences``) therefore gives the same result in any order, even on a
device that was restored from a backup.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Generic, Protocol, TypeVar

from msgspec import Meta, Struct, msgpack

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.memory import MIB
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.chat.data_files import CHOICES_FILE
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    NotifyLevel,
    PrivateRoom,
    parse_conversation,
)
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.protocol.core.shared_items import HeldItem, ItemKind, SharedItem
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.identity.handles import ID_PATTERN
from gossipchat.cluster.log.clock import COUNTER_BITS, OrderClock, clamp_to_plausible
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.state_files import StateFiles

T = TypeVar("T")

MAX_CHOICE_BYTES = 10 * MIB
"""Size of the values that a person's file retains. That is about ten a day for ten
years. The value that changed longest ago is evicted."""

CHOICE_OVERHEAD = 200
"""Bytes that each value counts in addition to its name and contents."""

MAX_MARKED_UNREAD = 16
"""Number of messages in a conversation that can be marked as unread. That many fit into
one value for the person's other devices."""

SAVE_DELAY = 2.0
"""Seconds after which changes are written, if no request is waiting for that."""

NEWCOMER_BACKLOG_MS = 86_400_000
"""How much of a team's history is unread for a newcomer. This is also the error that a
clock can have before a later message could be taken for history."""

Target = Conversation | PersonId
"""What a choice is about."""


@dataclass(frozen=True, eq=False)
class Choice(Generic[T]):
    """One kind of choice. Declaring it is enough for it to be saved and shared."""

    name: str
    type: Any
    """The type of the values, which msgspec must be able to encode."""
    default: T

    @property
    def prefix(self) -> bytes:
        """What precedes the subject in the name of a value."""
        return f"{self.name} ".encode()

    def decode(self, encoded: bytes) -> T:
        """Return a value, or the default if it is empty or malformed."""
        value: T | None = try_decode(encoded, self.type)
        return self.default if value is None else value


class OpenState(Struct, frozen=True, array_like=True):
    """Whether a conversation is open, or else where it was closed, if it ever was."""

    is_open: bool = False
    closed_order_key: Annotated[int, Meta(ge=0)] | None = None
    """The highest order key in the conversation when it was closed."""


MUTED = Choice("mute", bool, default=False)
OPEN = Choice("open", OpenState, default=OpenState())
NOTIFY = Choice("notify", NotifyLevel, default=NotifyLevel.MENTIONS)
MARKED_UNREAD = Choice[tuple[str, ...]](
    "unread", Annotated[tuple[str, ...], Meta(max_length=MAX_MARKED_UNREAD)], default=()
)
"""The sort keys of a conversation's messages that the person has marked as unread."""
UNREAD_FROM = Choice("from", int, default=0)
"""The order key from which messages in public rooms can be unread for a person who has
joined a team. Its target is that person."""


def newcomer_choices(
    person: PersonId, joined_ms: int, inviter_key: int
) -> list[HeldItem]:
    """
    Return the choices that keep a team's earlier history from counting as unread.

    Args:
        person: The newcomer.
        joined_ms: The wall time of the join.
        inviter_key: The order key that the inviter had reached. It is far ahead of the
            wall time if any member's clock ever was.
    """
    joined_key = max(inviter_key, clamp_to_plausible(joined_ms) << COUNTER_BITS)
    unread_from = joined_key - (NEWCOMER_BACKLOG_MS << COUNTER_BITS)
    item = SharedItem(
        kind=ItemKind.CHOICE,
        name=UNREAD_FROM.prefix + person.encode(),
        value=msgpack.encode(unread_from),
        version=1,
    )
    return [HeldItem(item, holders=frozenset())]


class Choices:
    """
    One person's choices.

    Args:
        files: The node's files.
        person: The person.
        saved: The values in the person's file.
        subjects: Names the targets.
        order_key: Returns the order key that this node has reached.

    Attributes:
        file: The person's file. A request that calls ``set`` must await its ``flush``.
        watchers: Notified of the target of each value that changes.
        on_new_value: Called with each value that is new to this device.
    """

    def __init__(
        self,
        files: StateFiles,
        person: PersonId,
        saved: Iterable[HeldItem],
        subjects: Subjects,
        order_key: Callable[[], int],
    ) -> None:
        self.subjects = subjects
        self.watchers: Watchers[Target] = Watchers()
        self.on_new_value: Callable[[HeldItem], None] = lambda held: None
        self._order_key = order_key
        self.file = files.mirror(CHOICES_FILE.named(person), self._snapshot)
        self._items = OrderedDict((held.item.name, held) for held in saved)
        self._size = sum(map(_size_of, self._items.values()))
        self._decoded: dict[Choice[Any], dict[Target, Any]] = {}
        """A cache of the results of ``all``."""

    @property
    def unread_from(self) -> int:
        """The order key before which the messages of public rooms are history."""
        # An inviter that claimed a key from the future must not silence every room.
        keys = self.all(UNREAD_FROM).values()
        return max([0, *(key for key in keys if key <= self._order_key())])

    def get(self, choice: Choice[T], target: Target) -> T:
        """Return what the person has chosen for a target, or else the default."""
        # This avoids ``all``, which decodes every value again after each change.
        subject = self.subjects.subject_of(target) or ""
        held = self._items.get(choice.prefix + subject.encode()) if subject else None
        return choice.default if held is None else choice.decode(held.item.value)

    def all(self, choice: Choice[T]) -> Mapping[Target, T]:
        """
        Return the values that differ from the default.

        The result never changes, so another thread can read it.
        """
        if choice not in self._decoded:
            self._decoded[choice] = self._decode_all(choice)
        return self._decoded[choice]

    def set(self, choice: Choice[T], target: Target, value: T) -> None:
        """
        Change a value. It is durable once ``file.flush`` has succeeded.

        Raises:
            RefusedError: The target is a private room that this node cannot read.
        """
        if value == self.get(choice, target):
            return
        subject = self.subjects.subject_of(target)
        if subject is None:
            raise RefusedError("that private room is no longer available")
        name = choice.prefix + subject.encode()
        encoded = b"" if value == choice.default else msgpack.encode(value)
        version = self._next_version(name)
        item = SharedItem(
            kind=ItemKind.CHOICE, name=name, value=encoded, version=version
        )
        held = HeldItem(item, holders=frozenset())
        self.file.changed(delay=SAVE_DELAY)
        self._replace(held)

    def merge(self, arrivals: Iterable[HeldItem]) -> None:
        """
        Adopt the newer of the values that the person's devices have sent each other.

        A new value is written before the entry that brought it, because nobody will
        send that entry again.
        """
        has_new_values = False
        for arrived in arrivals:
            known = self._items.get(arrived.item.name)
            merged = arrived.merge(known)
            if merged == known:
                continue
            self.file.changed(delay=SAVE_DELAY)
            if known is not None and merged.item == known.item:
                self._items[merged.item.name] = merged  # Only the holders are new.
            else:
                has_new_values = True
                self._replace(merged)
        if has_new_values:
            self.file.changed_before_commit()

    def items(self) -> list[HeldItem]:
        """Return all encoded values, least recently changed first."""
        return list(self._items.values())

    def handle_rooms_changed(self) -> None:
        """Take into account that a private room has become readable or unreadable."""
        self._decoded.clear()

    def delete(self) -> None:
        """Forget all values, and delete the file."""
        self._items.clear()
        self._size = 0
        self._decoded.clear()
        self.file.changed()

    def _snapshot(self) -> list[HeldItem] | None:
        return self.items() or None

    def _next_version(self, name: bytes) -> int:
        """Return a version that is above the current one, even with a wrong clock."""
        known = self._items.get(name)
        clock = OrderClock(self._order_key())
        clock.advance(now=0, wall_ms=wall_ms())
        return clock.tick(above=0 if known is None else known.item.version)

    def _replace(self, held: HeldItem) -> None:
        name = held.item.name
        self._discard(name)
        self._items[name] = held
        self._size += _size_of(held)
        while self._size > MAX_CHOICE_BYTES:
            self._discard(next(iter(self._items)))
        self.on_new_value(held)
        target = self.subjects.target_of(_subject_in(name))
        if target is not None:
            self.watchers.notify(target)

    def _discard(self, name: bytes) -> None:
        """Forget a value, and the result of ``all`` for its kind."""
        if held := self._items.pop(name, None):
            self._size -= _size_of(held)
        for choice in list(self._decoded):
            if name.startswith(choice.prefix):
                del self._decoded[choice]

    def _decode_all(self, choice: Choice[T]) -> dict[Target, T]:
        prefix = choice.prefix
        values = {}
        for name, held in self._items.items():
            if not name.startswith(prefix):
                continue
            target = self.subjects.target_of(_subject_in(name))
            value = choice.decode(held.item.value)
            if target is not None and value != choice.default:
                values[target] = value
        return values


class ReadableRooms(Protocol):
    """The private rooms that this node can read. See ``PrivateRooms``."""

    by_name: dict[RoomName, PrivateRoomSummary]

    def summary_of(self, id: bytes) -> PrivateRoomSummary | None:
        """Return the summary of the room with an ID."""


class Subjects:
    """
    Translates between targets and *subjects*, their names on all of a person's devices.

    A subject is a person's ID or a conversation's ID. The name of a private room is
    local to a node, so its subject is ``&`` and the room's ID.
    """

    def __init__(self, person: PersonId, rooms: ReadableRooms) -> None:
        self._person = person
        self._rooms = rooms

    def subject_of(self, target: Target) -> str | None:
        """Return a target's subject, or None for an unknown private room."""
        if not isinstance(target, Conversation):
            return target
        if not isinstance(target, PrivateRoom):
            return target.id
        room = self._rooms.by_name.get(target.name)
        return None if room is None else f"&{room.id.hex()}"

    def target_of(self, subject: str) -> Target | None:
        """Return a subject's target, or None if it is invalid or not known yet."""
        if ID_PATTERN.fullmatch(subject):
            return PersonId(subject)
        try:
            if subject.startswith("&"):
                room = self._rooms.summary_of(bytes.fromhex(subject[1:]))
                return None if room is None else PrivateRoom(room.name)
            conversation = parse_conversation(subject)
        except (UsageError, ValueError):
            return None
        if isinstance(conversation, str) or conversation.id != subject:
            return None
        is_direct = isinstance(conversation, DirectConversation)
        return None if is_direct and self._person not in subject else conversation


def _size_of(held: HeldItem) -> int:
    return CHOICE_OVERHEAD + len(held.item.name) + len(held.item.value)


def _subject_in(name: bytes) -> str:
    """Return the subject in the name of a value."""
    return name.decode(errors="replace").partition(" ")[2]
