"""
The rules of rooms: operators, modes, bans, invitations and archiving.

A rule change is a message, with one of the ``RuleChange`` bodies. Each mode, mask and
rank is a separate last-writer-wins register, decided by the total order of entries. The
two sides of a partition therefore merge rule by rule, regardless of the order of
arrival. Rules refer to people by ID, so they survive a rename.

The sender's node checks permissions before it sends anything (see ``moderation``).
Rules keep order among people who share a cluster key. They do not restrain anyone who
runs a modified node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from gossipchat.chat.bodies import (
    Archive,
    Invitation,
    Kick,
    MessageKind,
    ModeChange,
    ModeChanges,
    RuleChange,
)
from gossipchat.chat.conversation import PrivateRoom, PublicRoom, Room
from gossipchat.chat.masks import matches
from gossipchat.chat.message import ChatMessage
from gossipchat.identity.person import PersonId
from gossipchat.memory import KIB, MIB, MemoryCap, text_size
from gossipchat.types import AuthorKey, EntryId, RoomName

RULE_KINDS = (
    MessageKind.MODE,
    MessageKind.INVITE,
    MessageKind.KICK,
    MessageKind.ARCHIVE,
)
"""The kinds of message that change a room's rules."""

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

MAX_RULE_BYTES = 32 * MIB
"""Memory for the rules of all rooms. It is enough for about 45,000 rules, or a dozen
new ones each day for ten years. Changing a rule takes no further memory."""

RULE_BYTES = 600
"""Approximate memory for one rule, without its text."""

ROOM_BYTES = 400
"""Approximate memory for each room in which an author has rules, without its name."""

SENDING_MARGIN_BYTES = 256 * KIB
"""Room that must be left for a device to add a rule. Other nodes may already have rules
that this node lacks, and would then ignore a rule that only just fits here."""

_INVITED = "invited"
_ARCHIVED = "archived"

_NO_ENTRY = EntryId(author=AuthorKey(b""), epoch=0, seq=0)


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

    @classmethod
    def of(cls, change: ModeChange) -> RuleKey:
        """Return the key of the rule that a mode change sets or unsets."""
        if change.mode in LIST_MODES and change.person is None:
            return cls(name=change.mode, mask=change.value.casefold())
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
        self.created_ms: int | None = None

    @property
    def registers(self) -> Mapping[RuleKey, Register]:
        """The latest write to each rule."""
        return self._registers

    @property
    def is_archived(self) -> bool:
        """Whether the room has been archived, and so refuses new messages."""
        return self.has(_ARCHIVED)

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

    def is_invited(self, person: PersonId) -> bool:
        """Return whether a person has been invited."""
        return self.has(_INVITED, person)

    def is_overruled(self, change: ModeChange, by: EntryId) -> bool:
        """
        Return whether a later message has overridden a mode change.

        ``by`` is the ID of the message that made the change.
        """
        register = self._registers.get(RuleKey.of(change))
        return register is not None and register.position[1] != by

    def matches_list(self, mode: str, subject: RuleSubject) -> bool:
        """Return whether any item in a list applies to a person."""
        return any(item.applies_to(subject) for item in self.masks(mode))

    def is_banned(self, subject: RuleSubject) -> bool:
        """Return whether a ban applies to a person, and no ban exception does."""
        return self.matches_list("b", subject) and not self.matches_list("e", subject)

    def _people_with(self, rank: str) -> list[PersonId]:
        return sorted(
            key.person
            for key, register in self._registers.items()
            if key.name == rank and key.person is not None and register.is_set
        )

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
        if self.is_operator(subject.id) or self.is_invited(subject.id):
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
        hlc: int,
    ) -> RoomRules:
        """
        Return a copy for a private room, where modes do not control who can join.

        Args:
            operators: The room's operators, from its member list.
            snapshot_changes: The rules that were sent with this node's invitation.
            hlc: The order key of that invitation.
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
            rules._registers[RuleKey.of(change)] = _initial_register(change, hlc)
        for change in snapshot_changes:
            if change.mode in PRIVATE_ROOM_MODES and is_well_formed(change):
                rules.write(RuleKey.of(change), _initial_register(change, hlc))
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
        if known is None or known.position <= register.position:
            self._registers[key] = register

    def forget(self, key: RuleKey) -> None:
        """Remove a rule, as if it had never been set."""
        del self._registers[key]


NO_RULES = RoomRules()


class RoomRule(NamedTuple):
    """The current value of one rule of one room."""

    room: RoomName
    key: RuleKey
    register: Register

    @property
    def entry(self) -> EntryId:
        """The ID of the message that set the value."""
        return self.register.position[1]


class Rules:
    """
    The current rules of all rooms, derived from the messages on this node's disk.

    They all stay in memory, because every message and every join is checked against
    them. A rule is never evicted, since that could lift a ban. If an author floods the
    table, that author's new rules are ignored instead.

    Attributes:
        memory: Charges each rule to the author who last wrote it.
    """

    def __init__(self, known: Iterable[ChatMessage] = ()) -> None:
        self._rooms: dict[RoomName, RoomRules] = {}
        self._counts: dict[AuthorKey, Counter[RoomName]] = {}
        """The number of rules that each author has in each room."""
        self.memory = MemoryCap[AuthorKey]("room_rules", MAX_RULE_BYTES)
        for message in known:
            self.add(message)

    def __iter__(self) -> Iterator[RoomRule]:
        """Iterate over the rules of all rooms."""
        for room, rules in self._rooms.items():
            for key, register in rules.registers.items():
                yield RoomRule(room=room, key=key, register=register)

    def for_room(self, room: RoomName) -> RoomRules:
        """Return the current rules of a room."""
        return self._rooms.get(room, NO_RULES)

    def invitations(self, person: PersonId) -> list[PublicRoom]:
        """Return the public rooms that a person is invited to, sorted by name."""
        names = [
            name for name, rules in self._rooms.items() if rules.is_invited(person)
        ]
        return [PublicRoom(name) for name in sorted(names)]

    def has_room_for(self, author: AuthorKey, room: Room, body: RuleChange) -> bool:
        """Return whether other nodes will have room for a local change's new rules."""
        known = self.for_room(room.name).registers
        if all(RuleKey.of(change) in known for change in _writes_of(body, room)):
            return True
        free = self.memory.limit - self.memory.used
        return self.memory.size_of(author) + SENDING_MARGIN_BYTES <= free

    def replace(self, room: RoomName, rules: Iterable[RoomRule]) -> None:
        """Replace all of a room's rules."""
        for key in list(self.for_room(room).registers):
            self._remove(room, key)
        for rule in rules:
            self.put(rule)

    def forget(
        self, author: AuthorKey, is_hidden: Callable[[EntryId], bool]
    ) -> set[RoomName]:
        """
        Remove the room rules that were set by a removed device's invalid entries.

        Returns the names of the affected rooms.
        """
        rooms = set()
        for room in list(self._counts.get(author, ())):
            for key, register in list(self._rooms[room].registers.items()):
                _, entry = register.position
                if entry.author == author and is_hidden(entry):
                    self._remove(room, key)
                    rooms.add(room)
        return rooms

    def add(self, message: ChatMessage) -> None:
        """Apply a persisted message. Messages that are not about rules are ignored."""
        room = message.conversation
        if not isinstance(message.body, RuleChange) or not isinstance(room, Room):
            return
        for change in _writes_of(message.body, room):
            register = Register(
                position=(message.hlc, message.id),
                is_set=change.is_set,
                value=change.value,
                person=change.person,
                sender=message.sender,
                wall_ms=message.wall_ms,
            )
            self.put(
                RoomRule(room=room.name, key=RuleKey.of(change), register=register)
            )

    def put(self, rule: RoomRule) -> None:
        """Set a rule, unless it has a later change or there is no room for it."""
        room, key, register = rule
        rules = self._rooms.get(room) or RoomRules()
        previous = rules.registers.get(key)
        if previous is None or previous.position <= register.position:
            growth = _size_of(key, register)
            if previous is not None:
                growth -= _size_of(key, previous)
            if not self.memory.admits_from(register.author, growth):
                return
            if previous is not None:
                self._charge(room, key, previous, count=-1)
            self._charge(room, key, register, count=1)
        rules.write(key, register)
        self._rooms[room] = rules

    def _remove(self, room: RoomName, key: RuleKey) -> None:
        rules = self._rooms[room]
        self._charge(room, key, rules.registers[key], count=-1)
        rules.forget(key)
        if not rules.registers:
            del self._rooms[room]

    def _charge(
        self, room: RoomName, key: RuleKey, register: Register, *, count: int
    ) -> None:
        """Add a rule to its author's totals, or subtract it if ``count`` is -1."""
        author = register.author
        counts = self._counts.setdefault(author, Counter())
        rooms_before = len(counts)
        counts[room] += count
        if not counts[room]:
            del counts[room]
        if not counts:
            del self._counts[author]
        room_bytes = (len(counts) - rooms_before) * (ROOM_BYTES + text_size(room))
        self.memory.grow(author, count * _size_of(key, register) + room_bytes)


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
    return RULE_BYTES + sum(map(text_size, texts))


def _writes_of(body: RuleChange, room: Room) -> Iterator[ModeChange]:
    """Yield one ``ModeChange`` for each rule that a message sets or unsets."""
    match body:
        case ModeChanges():
            yield from filter(is_well_formed, body.changes)
        case Archive():
            yield ModeChange(mode=_ARCHIVED, is_set=body.is_archived)
        case _ if isinstance(room, PrivateRoom):
            pass  # Access to a private room depends only on its member list.
        case Invitation():
            yield ModeChange(mode=_INVITED, is_set=True, person=body.person)
        case Kick():
            # A kick cancels any earlier invitation.
            yield ModeChange(mode=_INVITED, is_set=False, person=body.person)


def _initial_register(change: ModeChange, hlc: int) -> Register:
    """
    Build the ``Register`` for a rule that came with a private room's invitation.

    ``hlc`` is the invitation's order key, so any later change overrides the rule.
    """
    return Register(
        position=(hlc, _NO_ENTRY),
        is_set=change.is_set,
        value=change.value,
        person=change.person,
        sender=None,
        wall_ms=0,
    )
