"""
The rules of rooms: operators, modes, bans, invitations and archiving.

A rule change is a message, with one of the ``RuleChange`` bodies. Each mode, mask and
rank is a separate last-writer-wins register, decided by the total order of entries. The
two sides of a partition therefore merge rule by rule, regardless of the order of
arrival. Rules refer to people by ID, so they survive a rename.

Only the changes that count are applied (see ``authority``). A table is never rolled
back: if a change stops counting, the store derives a new one from those that remain.
Ordinary messages are checked against the rules only by their sender (see
``moderation``), so a ban never hides what was written across a partition.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple, Protocol

from gossipchat.chat.model.bodies import (
    AS_MEMBER,
    Archive,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    RuleChange,
)
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room
from gossipchat.chat.model.masks import matches
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import RefusedError, StoreError
from gossipchat.identity.person import PersonId
from gossipchat.memory import KIB, MIB, LruCache, MemoryCap, MemoryUsage, text_size
from gossipchat.types import AuthorKey, EntryId, RoomName

FLAG_MODES = tuple("imnst")
"""Invite-only, moderated, no external messages, secret, and topic set by operators."""

VALUE_MODES = tuple("kl")
"""The room key (a password for joining) and the user limit."""

LIST_MODES = tuple("beI")
"""Lists of people and masks: bans, ban exceptions and invite exceptions."""

RANKS = {"o": "@", "v": "+"}
"""The prefixes of operators and of voiced people, who can send in a moderated room."""

MODES = (*FLAG_MODES, *VALUE_MODES, *LIST_MODES, *RANKS)

PRIVATE_ROOM_MODES = tuple("mtbev")
"""The modes that the operators of a private room can change."""

MAX_MASKS = 100
"""Maximum number of items in each of a room's lists."""

MAX_VALUE_CHARACTERS = 200
"""Maximum length of a mask or a room key."""

MAX_CACHE_BYTES = 8 * MIB
"""Memory for the rules of the rooms that were used most recently. It is enough for
about 2,000 rooms with five rules each."""

MAX_ROOM_BYTES = 4 * MIB
"""Memory for the rules of one room. It is enough for about 6,000 rules, of which one
device can write half. Changing a rule takes no further memory."""

RULE_BYTES = 600
"""Approximate memory for one rule, without its text."""

ROOM_BYTES = 1000
"""Approximate memory for each cached room, without its name and its rules."""

SENDING_MARGIN_BYTES = 256 * KIB
"""Room that must be left for a device to add a rule. Other nodes may already have rules
that this node lacks, and would then ignore a rule that only just fits here."""

_INVITED = "invited"
_ARCHIVED = "archived"

# What a team's ordinary members do is kept apart, so it cannot override moderators.
_INVITED_BY_MEMBER = "invited by a member"
_ARCHIVED_BY_MEMBER = "archived by a member"

NO_ENTRY = EntryId(author=AuthorKey(b""), epoch=0, seq=0)
"""Takes the place of the entry for a rule that came with an invitation."""


class RuleSubject(NamedTuple):
    """A person's ID and IRC mask, which a room's rules are checked against."""

    id: PersonId
    mask: str
    """The person's ``nick!user@host``."""


class RuleKey(NamedTuple):
    """Identifies one rule of a room, such as a mode, a ban or a person's rank."""

    name: str
    """The letter of a mode, or the name of a rule that IRC has no mode for."""
    person: PersonId | None = None
    mask: str = ""
    """The casefolded mask of a list item that does not name a person."""
    appointment: bytes = b""
    """In a team, the ID of an operator's appointment."""

    @classmethod
    def of(cls, change: ModeChange) -> RuleKey:
        """Return the key of the rule that a mode change sets or unsets."""
        if change.mode in LIST_MODES and change.person is None:
            return cls(name=change.mode, mask=change.value.casefold())
        if change.mode == "o":
            return cls(name="o", person=change.person, appointment=change.appointment)
        return cls(name=change.mode, person=change.person)


class Register(NamedTuple):
    """
    The latest change to one rule of a room, which is the change that is in effect.
    """

    position: tuple[int, EntryId]
    """The position of the change in the message order that all nodes share."""
    is_set: bool
    value: str
    """The key, the limit or the mask, if the rule has one."""
    person: PersonId | None
    """The person that the rule applies to, if it names one."""
    sender: PersonId | None
    """The person who made the change. None if it came with an invitation."""
    wall_ms: int
    """The displayed time of the change, or 0 if it came with an invitation."""

    @property
    def author(self) -> AuthorKey:
        """The node that made the change."""
        return self.position[1].author

    def replaces(self, known: Register, key: RuleKey) -> bool:
        """Return whether this change to a rule wins over another one."""
        if key.appointment and self.is_set != known.is_set:
            # An appointment that has ended stays ended, whatever the timestamps say.
            return not self.is_set
        return known.position <= self.position

    def applies_to(self, subject: RuleSubject) -> bool:
        """Return whether this ban or exception matches a person, by ID or by mask."""
        return self.person == subject.id or matches(self.value, subject.mask)


class RoomRules:
    """
    The current rules of one room. Frontends must treat them as read-only.

    Attributes:
        created_ms: The wall time of the earliest known rule, or None if there is none.
    """

    def __init__(self) -> None:
        self._registers: dict[RuleKey, Register] = {}
        self._appointments: dict[PersonId, set[bytes]] = {}
        self.created_ms: int | None = None

    @property
    def registers(self) -> Mapping[RuleKey, Register]:
        """The latest write to each rule."""
        return self._registers

    @property
    def is_archived(self) -> bool:
        """
        Whether the room has been archived, and so refuses new messages.

        What ordinary members have decided is ignored while the room is restricted. A
        moderator's mode change therefore confirms the current state, so that
        restricting a room does not archive or restore it.
        """
        if self.needs_archive_confirmation and not self.is_restricted:
            return self.has(_ARCHIVED_BY_MEMBER)
        return self.has(_ARCHIVED)

    @property
    def needs_archive_confirmation(self) -> bool:
        """Whether an ordinary member was the last to archive or restore the room."""
        by_member = self._registers.get(RuleKey(name=_ARCHIVED_BY_MEMBER))
        if by_member is None:
            return False
        by_moderator = self._registers.get(RuleKey(name=_ARCHIVED))
        return by_moderator is None or by_moderator.position < by_member.position

    @property
    def is_restricted(self) -> bool:
        """Whether only moderators may archive this room, if it is in a team."""
        return self.has("m") or self.has("t") or any(self._appointments.values())

    @property
    def flags(self) -> str:
        """The letters of the modes that are set, with those that have a value last."""
        return "".join(mode for mode in (*FLAG_MODES, *VALUE_MODES) if self.has(mode))

    @property
    def operators(self) -> list[PersonId]:
        """The room's operators, sorted by ID."""
        return self._people_with("o")

    @property
    def voiced(self) -> list[PersonId]:
        """The people who have been given a voice, sorted by ID."""
        return self._people_with("v")

    def has(self, mode: str, person: PersonId | None = None) -> bool:
        """Return whether a mode is set for the room, or for the given person."""
        if mode == "o" and person is not None and self._appointments.get(person):
            return True
        register = self._registers.get(RuleKey(name=mode, person=person))
        return register is not None and register.is_set

    def value(self, mode: str) -> str | None:
        """Return a mode's value, which is empty for a flag and None if it is unset."""
        return self._registers[RuleKey(name=mode)].value if self.has(mode) else None

    def masks(self, mode: str) -> list[Register]:
        """
        Return the bans or exceptions under one of the ``LIST_MODES``, oldest first.

        Up to twice ``MAX_MASKS`` items are returned, which leaves room for the
        additions from both sides of a partition.
        """
        items = [
            register
            for key, register in self._registers.items()
            if key.name == mode and register.is_set
        ]
        items.sort(key=lambda register: register.position)
        return items[: 2 * MAX_MASKS]

    def ranks(self, person: PersonId) -> str:
        """Return a person's rank prefixes, highest first: ``@``, ``+`` or both."""
        return "".join(sign for mode, sign in RANKS.items() if self.has(mode, person))

    def is_operator(self, person: PersonId) -> bool:
        """Return whether a person is an operator of the room."""
        return self.has("o", person)

    def appointments_of(self, person: PersonId) -> list[bytes]:
        """Return the IDs of a person's current appointments as an operator, sorted."""
        return sorted(self._appointments.get(person, ()))

    def is_invited(self, person: PersonId) -> bool:
        """Return whether a person has been invited."""
        return self.has(_INVITED, person) or self.has(_INVITED_BY_MEMBER, person)

    def is_overruled(self, change: ModeChange, by: EntryId) -> bool:
        """
        Return whether a later message has overridden a mode change.

        ``by`` is the ID of the message that made the change.
        """
        if change.appointment:
            return self.has("o", change.person) != change.is_set
        register = self._registers.get(RuleKey.of(change))
        return register is not None and register.position[1] != by

    def matches_list(self, mode: str, subject: RuleSubject) -> bool:
        """Return whether any item in a list applies to a person."""
        return any(item.applies_to(subject) for item in self.masks(mode))

    def is_banned(self, subject: RuleSubject) -> bool:
        """Return whether a ban applies to a person, and no ban exception does."""
        return self.matches_list("b", subject) and not self.matches_list("e", subject)

    def _people_with(self, rank: str) -> list[PersonId]:
        people = {
            key.person
            for key, register in self._registers.items()
            if key.name == rank and key.person is not None and register.is_set
        }
        return sorted(people)

    # --- Permissions ------------------------------------------------------------------

    def mode_blocking_join(
        self, subject: RuleSubject, key: str | None, users: int
    ) -> str:
        """
        Return the mode that stops a person from joining, or an empty string.

        Args:
            subject: The person who wants to join.
            key: The room key that they gave, if any.
            users: The number of other people in the room.
        """
        if self.is_operator(subject.id) or self.has(_INVITED, subject.id):
            return ""
        if self.is_banned(subject):
            return "b"
        if self.has("i") and not self.matches_list("I", subject):
            return "i"
        if self.has("k") and key != self.value("k"):
            return "k"
        limit = self.value("l")
        return "l" if limit is not None and users >= int(limit) else ""

    def mode_blocking_send(self, subject: RuleSubject, *, is_in_room: bool) -> str:
        """Return the mode that stops a person from sending, or an empty string."""
        if self.has("n") and not is_in_room:
            return "n"
        if self.ranks(subject.id):
            return ""
        if self.has("m"):
            return "m"
        return "b" if self.is_banned(subject) else ""

    # --- Private rooms ----------------------------------------------------------------

    def for_private_room(
        self,
        operators: Iterable[PersonId],
        snapshot_changes: Iterable[ModeChange],
        order_key: int,
    ) -> RoomRules:
        """
        Return a copy for a private room, where modes do not control who can join.

        Args:
            operators: The room's operators, from its member list.
            snapshot_changes: The rules that were sent with this node's invitation.
            order_key: The order key of that invitation.
        """
        rules = RoomRules()
        rules.created_ms = self.created_ms
        rules._registers = {
            key: register
            for key, register in self._registers.items()
            if key.name in (*PRIVATE_ROOM_MODES, _ARCHIVED)
        }
        implied = [ModeChange(mode=mode, is_set=True) for mode in "ins"]
        implied += [ModeChange(mode="o", is_set=True, person=id) for id in operators]
        for change in implied:
            rules._registers[RuleKey.of(change)] = _initial_register(change, order_key)
        for change in snapshot_changes:
            if change.mode in PRIVATE_ROOM_MODES and is_well_formed(change):
                rules.write(RuleKey.of(change), _initial_register(change, order_key))
        return rules

    def as_changes(self) -> list[ModeChange]:
        """Return the rules to send to a new member of a private room, flags first."""
        changes = [
            ModeChange(
                mode=key.name,
                is_set=register.is_set,
                value=register.value,
                person=register.person,
            )
            for key, register in self._registers.items()
            if key.name in PRIVATE_ROOM_MODES
            and (register.is_set or key.name in FLAG_MODES)
        ]
        return sorted(changes, key=lambda change: change.mode not in FLAG_MODES)

    # --- Updates ----------------------------------------------------------------------

    def write(self, key: RuleKey, register: Register) -> None:
        """
        Set a rule, unless it already has a change that is later in the total order.
        """
        if self.created_ms is None or register.wall_ms < self.created_ms:
            self.created_ms = register.wall_ms
        known = self._registers.get(key)
        if known is not None and not register.replaces(known, key):
            return
        self._registers[key] = register
        if key.appointment and key.person is not None:
            appointments = self._appointments.setdefault(key.person, set())
            if register.is_set:
                appointments.add(key.appointment)
            else:
                appointments.discard(key.appointment)


class RuleSource(Protocol):
    """The stored rule changes that count. The methods can raise ``StoreError``."""

    def rule_changes(self, room: RoomName) -> Iterable[ChatMessage]:
        """Return a room's rule changes, in order of arrival."""

    def rooms_with_rules_about(self, person: PersonId) -> Iterable[RoomName]:
        """Return at least the rooms in which a rule change names a person."""


class Rules:
    """
    The current rules of all rooms, derived on demand from the stored changes.

    The methods that return rules raise ``RefusedError`` if the disk cannot be read,
    because guessing could lift a ban.
    """

    def __init__(self, source: RuleSource) -> None:
        self._source = source
        self.clear()

    def clear(self) -> None:
        """Empty the cache, because a change has stopped counting."""
        self._cache = LruCache[RoomName, _LoadedRoom]("rule_cache", MAX_CACHE_BYTES)
        self._last_flooded = _LoadedRoom().memory

    def for_room(self, room: RoomName) -> RoomRules:
        """Return the current rules of a room."""
        return self._load(room).rules

    def invitations(self, person: PersonId) -> list[PublicRoom]:
        """Return the public rooms that a person is invited to, sorted by name."""
        with _refusing_on_disk_error():
            names = sorted(self._source.rooms_with_rules_about(person))
        return [
            PublicRoom(name) for name in names if self.for_room(name).is_invited(person)
        ]

    def has_room_for(self, author: AuthorKey, room: Room, body: RuleChange) -> bool:
        """Return whether other nodes will have room for a local change's new rules."""
        loaded = self._load(room.name)
        known = loaded.rules.registers
        if all(RuleKey.of(change) in known for change in _writes_of(body, room)):
            return True
        free = loaded.memory.limit - loaded.memory.used
        return loaded.memory.size_of(author) + SENDING_MARGIN_BYTES <= free

    def add(self, message: ChatMessage) -> None:
        """Apply a persisted message. Messages that are not about rules are ignored."""
        room = message.conversation
        if not isinstance(message.body, RuleChange) or not isinstance(room, Room):
            return
        # The next load will find the change. Loading now spreads that work out, but
        # with a full cache, a flood could make the node load a room for each message.
        if room.name not in self._cache and self._cache.usage().overflows:
            return
        with suppress(RefusedError):
            loaded = self._load(room.name)
            loaded.add(message)
            self._remember(room.name, loaded)

    def cache_usage(self) -> MemoryUsage:
        """Return the memory that all cached rooms use."""
        return self._cache.usage()

    def flooded_room_usage(self) -> MemoryUsage:
        """Return the memory usage of the last room whose rules exceeded their cap."""
        return self._last_flooded.usage()

    def _load(self, room: RoomName) -> _LoadedRoom:
        loaded = self._cache.get(room)
        if loaded is None:
            loaded = _LoadedRoom()
            with _refusing_on_disk_error():
                for message in self._source.rule_changes(room):
                    loaded.add(message)
            self._remember(room, loaded)
        return loaded

    def _remember(self, room: RoomName, loaded: _LoadedRoom) -> None:
        self._cache.put(room, loaded, ROOM_BYTES + text_size(room) + loaded.memory.used)
        if loaded.memory.largest is not None:
            self._last_flooded = loaded.memory


class _LoadedRoom:
    """
    A room's rules, each of which is charged to the author who last wrote it.

    If an author floods the room, that author's new rules are ignored. Changes are added
    in order of arrival, so a flood cannot take the space of the rules before it.
    """

    def __init__(self) -> None:
        self.rules = RoomRules()
        self.memory = MemoryCap[AuthorKey]("room_rules", MAX_ROOM_BYTES)

    def add(self, message: ChatMessage) -> None:
        room = message.conversation
        if not isinstance(message.body, RuleChange) or not isinstance(room, Room):
            return
        for change in _writes_of(message.body, room):
            register = Register(
                position=(message.order_key, message.id),
                is_set=change.is_set,
                value=change.value,
                person=change.person,
                sender=message.sender,
                wall_ms=message.wall_ms,
            )
            self._put(RuleKey.of(change), register)

    def _put(self, key: RuleKey, register: Register) -> None:
        """Set a rule, unless it has a later change or there is no room for it."""
        previous = self.rules.registers.get(key)
        if previous is None or register.replaces(previous, key):
            size = _size_of(key, register)
            freed = 0 if previous is None else _size_of(key, previous)
            if not self.memory.admits_from(register.author, size - freed):
                return
            if previous is not None:
                self.memory.grow(previous.author, -freed)
            self.memory.grow(register.author, size)
        self.rules.write(key, register)


@contextmanager
def _refusing_on_disk_error() -> Iterator[None]:
    try:
        yield
    except StoreError as exc:
        raise RefusedError(str(exc)) from exc


def is_well_formed(change: ModeChange) -> bool:
    """
    Return whether a change has a known mode, and the argument that the mode needs.

    Other changes are ignored. A value must be a single word, because it is passed to
    IRC clients as a parameter.
    """
    value = change.value
    if len(value) > MAX_VALUE_CHARACTERS or " " in value or not value.isprintable():
        return False
    if change.mode in RANKS:
        return change.person is not None and not value
    if change.mode in LIST_MODES:
        return change.person is not None or bool(value)
    if change.mode not in MODES or change.person is not None:
        return False
    if change.mode in FLAG_MODES or not change.is_set:
        return not value
    if change.mode == "l":
        return value.isascii() and value.isdigit()
    return bool(value)


def _size_of(key: RuleKey, register: Register) -> int:
    texts = (key.mask, register.value, register.person or "")
    size = RULE_BYTES + sum(map(text_size, texts))
    # An appointment is also in a set of its own.
    return 2 * size if key.appointment else size


def _writes_of(body: RuleChange, room: Room) -> Iterator[ModeChange]:
    """Yield one ``ModeChange`` for each rule that a message sets or unsets."""
    is_by_member = body.authority == AS_MEMBER
    match body:
        case ModeChanges():
            yield from filter(is_well_formed, body.changes)
            if body.is_archived is not None:
                yield ModeChange(mode=_ARCHIVED, is_set=body.is_archived)
        case Archive():
            name = _ARCHIVED_BY_MEMBER if is_by_member else _ARCHIVED
            yield ModeChange(mode=name, is_set=body.is_archived)
        case _ if isinstance(room, PrivateRoom):
            pass  # Access to a private room depends only on its member list.
        case Invitation():
            name = _INVITED_BY_MEMBER if is_by_member else _INVITED
            yield ModeChange(mode=name, is_set=True, person=body.person)
        case Kick():
            # A kick cancels any earlier invitation.
            for name in (_INVITED, _INVITED_BY_MEMBER):
                yield ModeChange(mode=name, is_set=False, person=body.person)


def _initial_register(change: ModeChange, order_key: int) -> Register:
    """
    Build the ``Register`` for a rule that came with a private room's invitation.

    ``order_key`` is the invitation's order key, so any later change overrides the rule.
    """
    return Register(
        position=(order_key, NO_ENTRY),
        is_set=change.is_set,
        value=change.value,
        person=change.person,
        sender=None,
        wall_ms=0,
    )
