"""
The rules of rooms: operators, modes, bans, kicks and invitations.

A rule change is a log entry, like any other message. Its text has one of these forms:

    mode     ``+m -l +b:*!*@laptop.91c0f3aa +o:bert=KEY/ACCOUNT``, one word per change
    invite   ``bert=KEY/ACCOUNT``
    kick     ``bert=KEY/ACCOUNT reason``

Each mode, mask and rank is a separate last-writer-wins register, decided by the total
order of entries. The two sides of a partition therefore merge rule by rule, regardless
of the order of arrival. Rules refer to users by ``UserId``, so they survive a nick
change.

The sender's node checks permissions before it sends anything (see ``moderation``).
Rules keep order among people who share a cluster key. They do not restrain anyone who
runs a modified node.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.users import UserId, escape_spaces, unescape_spaces
from gossipchat.errors import UsageError
from gossipchat.log.clock import milliseconds
from gossipchat.memory import MIB, Budget, text_size
from gossipchat.types import AuthorKey, EntryId, NodeName, RoomName

RULE_KINDS = ("mode", "invite", "kick")
"""The kinds of entry that change a room's rules."""

FLAG_MODES = "imnst"
"""Invite-only, moderated, no external messages, secret, and topic set by operators."""
VALUE_MODES = "kl"
"""The room key (a password for joining) and the user limit."""
LIST_MODES = "beI"
"""Lists of masks: bans, ban exceptions and invite exceptions."""
RANKS = {"o": "@", "v": "+"}
"""The prefixes of operators and of voiced users, who can send in a moderated room."""

MODES = (*FLAG_MODES, *VALUE_MODES, *LIST_MODES, *RANKS)
PRIVATE_ROOM_MODES = "mtbev"
"""The modes that the operators of a private room can change."""

MAX_MASKS = 100
"""Maximum number of masks in each of a room's lists."""
MAX_MASK_CHARACTERS = 200
MAX_CHANGES_PER_ENTRY = 32
"""Number of words of a ``mode`` entry that count. A batch could otherwise contain
50,000 changes, which would all be applied in one reactor turn."""

MAX_RULE_BYTES = 8 * MIB
"""Memory for the rules of all rooms, which is enough for about 9,000 rules."""

REGISTER_BYTES = 800
"""Approximate memory for one rule and its share of the room, without its text."""

_CHANGE = re.compile(r"([+-][imnst]|-[kl])(:.*)?|([+-][beIov]|\+k):.+|\+l:[0-9]+", re.S)
"""Matches one word of a ``mode`` entry, including the value if the mode needs one."""

_STARS = re.compile(r"\*{2,}")

_ID_SEPARATOR = re.compile("=(?=[0-9a-f]{64}/)")
"""Matches the ``=`` between a nick and a ``UserId``. The nick can contain ``=`` too."""


class RuleSubject(NamedTuple):
    """A user, in the form that rules are checked against."""

    id: UserId
    mask: str
    """The user's ``nick!user@host``."""


def host_of(node: NodeName, author: AuthorKey) -> str:
    """Return a node's host for masks: its name and eight hex digits of its key."""
    name = re.sub("[^a-z0-9]", "-", node.lower())
    return f"{name.strip('-')[:40] or 'node'}.{author.hex()[:8]}"


def login_of(account: str) -> str:
    """
    Return the user part of a mask. It keeps the ``~`` of an unauthenticated account.
    """
    return re.sub(r"[^\w~.-]", "", account.partition("/")[0])[:20] or "user"


def matches(mask: str, text: str) -> bool:
    """Match text against a mask with ``*`` and ``?`` wildcards, ignoring case."""
    text = text.casefold()
    positions = _positions_by_character(text)
    all_lengths = (2 << len(text)) - 1
    # Bit n is set if the mask so far matches the first n characters (Baeza-Yates and
    # Gonnet's shift-and). Backtracking would let a crafted mask take quadratic time.
    lengths = 1
    for character in _STARS.sub("*", mask.casefold()):
        if character == "*":
            shortest = lengths & -lengths
            lengths = all_lengths & -shortest
        elif character == "?":
            lengths = (lengths << 1) & all_lengths
        else:
            lengths = (lengths & positions.get(character, 0)) << 1
        if not lengths:
            return False
    return bool(lengths >> len(text))


@lru_cache(maxsize=4)
def _positions_by_character(text: str) -> dict[str, int]:
    """Map each character to a number with one bit for each of its positions."""
    positions: dict[str, int] = {}
    for index, character in enumerate(text):
        positions[character] = positions.get(character, 0) | 1 << index
    return positions


# --- The text of rule entries ---------------------------------------------------------


class ModeChange(NamedTuple):
    """A change to one mode. ``value`` is empty if the mode has none."""

    on: bool
    mode: str
    value: str = ""

    def __str__(self) -> str:
        word = f"{'+' if self.on else '-'}{self.mode}"
        return f"{word}:{escape_spaces(self.value)}" if self.value else word

    @property
    def register(self) -> str:
        """The name of the register that this change writes to."""
        if self.mode in RANKS:
            return f"{self.mode} {_nick_and_id(self.value)[1]}"
        is_mask = self.mode in LIST_MODES
        return f"{self.mode} {self.value.casefold()}" if is_mask else self.mode

    @property
    def user(self) -> UserId | None:
        """The user whose rank is changed, if any."""
        return parse_target(escape_spaces(self.value))[1]

    @property
    def display_value(self) -> str:
        """The value as it is shown to users."""
        return _nick_and_id(self.value)[0] if self.mode in RANKS else self.value


def parse_mode_entry(text: str) -> list[ModeChange]:
    """Parse the text of a ``mode`` entry, skipping malformed words."""
    words = filter(_CHANGE.fullmatch, text.split(" ")[:MAX_CHANGES_PER_ENTRY])
    changes = (
        ModeChange(word[0] == "+", word[1], unescape_spaces(word[3:])) for word in words
    )
    return [
        change for change in changes if len(change.value) <= 4 * MAX_MASK_CHARACTERS
    ]


def parse_target(text: str) -> tuple[str, UserId | None, str]:
    """Split the text of an ``invite`` or ``kick`` into nick, user ID and reason."""
    target, _, reason = text.partition(" ")
    nick, id = _nick_and_id(target)
    key, _, account = id.partition("/")
    try:
        return (
            nick,
            UserId(AuthorKey(bytes.fromhex(key)), unescape_spaces(account)),
            reason,
        )
    except ValueError:
        return nick, None, reason


def _nick_and_id(target: str) -> tuple[str, str]:
    """Split the output of ``format_user``. The ID is empty if there is none."""
    nick, *id = _ID_SEPARATOR.split(target, maxsplit=1)
    return nick, id[0] if id else ""


# --- The current rules of a room ------------------------------------------------------


class Register(NamedTuple):
    """The latest write to one rule."""

    position: tuple[int, EntryId]
    """The position of the write in the total order."""
    value: str | None
    """None if the rule has been unset."""
    nick: str
    """The nick of the user who made the change."""
    wall_ms: int

    @property
    def author(self) -> AuthorKey:
        """The node that made the change."""
        return self.position[1].author


class RoomRules:
    """The current rules of one room. Frontends must treat them as read-only."""

    def __init__(self) -> None:
        self._registers: dict[str, Register] = {}
        self.created_ms: int | None = None
        """The wall time of the earliest known rule."""

    def has(self, mode: str) -> bool:
        """Return whether a mode is set. This does not apply to list modes."""
        return self.value(mode) is not None

    def value(self, mode: str) -> str | None:
        """
        Return a mode's value, which is empty for a flag and None if it is not set.
        """
        register = self._registers.get(mode)
        return None if register is None else register.value

    @property
    def flags(self) -> str:
        """
        The letters of the modes that are set, ending with those that have a value.
        """
        return "".join(mode for mode in (*FLAG_MODES, *VALUE_MODES) if self.has(mode))

    def masks(self, mode: str) -> list[Register]:
        """
        Return the masks in a list, oldest first.

        The limit is twice ``MAX_MASKS``, which leaves room for the additions from both
        sides of a partition.
        """
        in_list = (
            register
            for name, register in self._registers.items()
            if name[:2] == mode + " "
        )
        active = (register for register in in_list if register.value is not None)
        return sorted(active, key=lambda register: register.position)[: 2 * MAX_MASKS]

    def ranks(self, id: UserId) -> str:
        """
        Return a user's rank prefixes, highest first: ``@``, ``+``, both or neither.
        """
        return "".join(sign for mode, sign in RANKS.items() if self.has(f"{mode} {id}"))

    def is_overruled(self, change: ModeChange, by: EntryId) -> bool:
        """
        Return whether a later entry has overridden a change made by the entry ``by``.
        """
        register = self._registers.get(change.register)
        return register is not None and register.position[1] != by

    def is_invited(self, id: UserId) -> bool:
        """Return whether a user has been invited."""
        return self.has(f"invite {id}")

    def matches_list(self, mode: str, subject: RuleSubject) -> bool:
        """Return whether any mask in a list matches a user."""
        return any(matches(mask.value or "", subject.mask) for mask in self.masks(mode))

    def is_banned(self, subject: RuleSubject) -> bool:
        """Return whether a user matches a ban and no ban exception."""
        return self.matches_list("b", subject) and not self.matches_list("e", subject)

    def for_private_room(
        self,
        operators: Iterable[UserId],
        welcome_changes: Iterable[ModeChange],
        hlc: int,
    ) -> RoomRules:
        """
        Return a copy for a private room, where modes do not control who can join.

        Args:
            operators: The room's operators, from its member list.
            welcome_changes: The rules that were sent with this node's invitation.
            hlc: The hybrid timestamp of that invitation.
        """
        rules = RoomRules()
        rules.created_ms = self.created_ms
        nobody = EntryId(AuthorKey(b""), 0, 0)
        initial = Register((hlc, nobody), "", "?", milliseconds(hlc))
        retained = (
            item for item in self._registers.items() if item[0][0] in PRIVATE_ROOM_MODES
        )
        implied = [*"ins", *(f"o {id}" for id in operators)]
        rules._registers = dict(retained) | dict.fromkeys(implied, initial)
        for change in welcome_changes:
            if change.mode in PRIVATE_ROOM_MODES:
                value = change.value if change.on else None
                rules.write(change.register, initial._replace(value=value))
        return rules

    def as_changes(self) -> list[ModeChange]:
        """Return the rules to send to a new member of a private room, flags first."""
        values = ((name, self.value(name)) for name in sorted(self._registers, key=len))
        return [
            ModeChange(value is not None, name[0], value or "")
            for name, value in values
            if name[0] in PRIVATE_ROOM_MODES and (len(name) == 1 or value)
        ]

    # --- Permissions ------------------------------------------------------------------

    def mode_blocking_join(
        self, subject: RuleSubject, key: str | None, users: int
    ) -> str:
        """Return the mode that stops a user from joining, or an empty string."""
        if "@" in self.ranks(subject.id) or self.is_invited(subject.id):
            return ""
        if self.is_banned(subject):
            return "b"
        if self.has("i") and not self.matches_list("I", subject):
            return "i"
        if self.has("k") and key != self.value("k"):
            return "k"
        limit = self.value("l")
        return "l" if limit is not None and users >= int(limit) else ""

    def mode_blocking_send(self, subject: RuleSubject, is_in_room: bool) -> str:
        """Return the mode that stops a user from sending, or an empty string."""
        if self.has("n") and not is_in_room:
            return "n"
        if self.ranks(subject.id):
            return ""
        if self.has("m"):
            return "m"
        return "b" if self.is_banned(subject) else ""

    def write(self, name: str, register: Register) -> None:
        """
        Write to a register, unless it already has a write that is later in the order.
        """
        if self.created_ms is None or register.wall_ms < self.created_ms:
            self.created_ms = register.wall_ms
        known = self._registers.get(name)
        if known is None or known.position <= register.position:
            self._registers[name] = register

    def forget(self, name: str) -> None:
        """Remove a register, as if it had never been written."""
        del self._registers[name]

    @property
    def registers(self) -> Mapping[str, Register]:
        """The latest write to each rule, by name."""
        return self._registers


NO_RULES = RoomRules()


class Rules:
    """
    The rules of all rooms, derived from the entries on this node's disk.

    Attributes:
        budget: Charges each rule to the author who last wrote it.
    """

    def __init__(self, known: Iterable[ChatMessage] = ()) -> None:
        self._rooms: dict[RoomName, RoomRules] = {}
        self.budget = Budget[AuthorKey, tuple[RoomName, str]](
            "room_rules", MAX_RULE_BYTES
        )
        for entry in known:
            self.add(entry)

    def for_room(self, room: RoomName) -> RoomRules:
        """Return the current rules of a room."""
        return self._rooms.get(room, NO_RULES)

    def invitations(self, user: UserId) -> list[str]:
        """Return the public rooms that a user is invited to."""
        rooms = [room for room, rules in self._rooms.items() if rules.is_invited(user)]
        return sorted(room for room in rooms if room.startswith("#"))

    def replace(self, room: RoomName, entries: Iterable[ChatMessage]) -> None:
        """Rebuild a room's rules from the given entries alone."""
        for name, register in self._rooms.pop(room, NO_RULES).registers.items():
            self.budget.release(register.author, (room, name))
        for entry in entries:
            self.add(entry)

    def add(self, entry: ChatMessage) -> None:
        """Apply a persisted entry. Entries that are not about rules are ignored."""
        changes: dict[str, str | None] = {}
        if entry.kind == "mode":
            for change in parse_mode_entry(entry.text):
                changes[change.register] = change.value if change.on else None
        elif (entry.room or "").startswith("&"):
            return  # Access to a private room depends only on its member list.
        elif entry.kind in RULE_KINDS and (id := parse_target(entry.text)[1]):
            # A kick cancels any earlier invitation.
            changes[f"invite {id}"] = "" if entry.kind == "invite" else None
        if not changes or entry.room is None:
            return
        position = entry.hlc, entry.id
        for name, value in changes.items():
            register = Register(position, value, entry.nick, entry.wall_ms)
            self._write(entry.room, name, register)
        for _, (room, name) in self.budget.evict():
            self._rooms[room].forget(name)
            if not self._rooms[room].registers:
                del self._rooms[room]

    def _write(self, room: RoomName, name: str, register: Register) -> None:
        if room not in self._rooms:
            self._rooms[room] = RoomRules()
        rules = self._rooms[room]
        previous = rules.registers.get(name)
        rules.write(name, register)
        if rules.registers[name] is not register:
            return
        if previous is not None:
            self.budget.release(previous.author, (room, name))
        texts = (room, name, register.value or "", register.nick)
        size = REGISTER_BYTES + sum(map(text_size, texts))
        self.budget.charge(register.author, (room, name), size)


# --- Mode commands, in the syntax of IRC's MODE ---------------------------------------


def parse_mode_command(text: str) -> list[ModeChange]:
    """
    Split a command such as ``+mo-b bert *!*@host`` into changes, with values as typed.

    Raises:
        UsageError: A mode is unknown or lacks its argument, or there are too many.
    """
    letters, *values = text.split() or [""]
    changes, sign = [], "+"
    for letter in letters:
        if letter in "+-":
            sign = letter
            continue
        if letter not in MODES:
            raise UsageError(f"unknown mode {letter}; the modes are {' '.join(MODES)}")
        needs_value = letter not in FLAG_MODES and (
            sign == "+" or letter not in VALUE_MODES
        )
        if needs_value and not values:
            raise UsageError(f"mode {sign}{letter} needs an argument")
        value = values.pop(0) if needs_value or (letter == "k" and values) else ""
        changes.append(ModeChange(sign == "+", letter, value if needs_value else ""))
    if len(changes) > MAX_CHANGES_PER_ENTRY:
        raise UsageError(
            f"too many mode changes: {len(changes)} (at most {MAX_CHANGES_PER_ENTRY} at"
            " a time)"
        )
    return changes


def full_mask(mask: str) -> str:
    """Expand a mask to ``nick!user@host``, using ``*`` for the missing parts."""
    nick, bang, rest = mask.partition("!")
    if not bang and "@" in nick:
        nick, rest = "*", nick
    user, _, host = rest.partition("@")
    return f"{nick or '*'}!{user or '*'}@{host or '*'}"


def validate_change(change: ModeChange) -> ModeChange:
    """Normalize a change's mask or user limit, or raise UsageError if it is invalid."""
    on, mode, value = change
    if mode == "l" and on:
        if not (value.isascii() and value.isdigit()):
            raise UsageError(f"invalid user limit {value!r}: +l needs a number")
        return change._replace(value=str(min(int(value[:9]), 10**6)))
    if len(value) > MAX_MASK_CHARACTERS:
        what = "key" if mode == "k" else "mask"
        raise UsageError(
            f"the {what} is too long (at most {MAX_MASK_CHARACTERS} characters)"
        )
    return change._replace(value=full_mask(value)) if mode in LIST_MODES else change
