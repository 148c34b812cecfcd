"""
Rules of rooms: operators, modes, bans, kicks and invitations, alike on all nodes.

Who sets a rule says so in an entry of the log, as everything else is said:

    mode     ``+m -l +b:*!*@laptop.91c0f3aa +o:bert=KEY/ACCOUNT``, one word a change
    invite   ``bert=KEY/ACCOUNT``
    kick     ``bert=KEY/ACCOUNT why``

Each mode, each mask of a list and each operator is a register of its own, and the last
writer in the one order has it. So both sides of a split merge rule by rule, whatever
comes first. Who may change and say what is asked at the node of whoever does it
(``objection_…``), before it is said: rules keep order among people who share a key, and
hold nobody who changes his node's program.

Users are known by the key of their node and their account there, and so keep their
rights when they take another nick.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from heapq import nsmallest
from typing import NamedTuple

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.users import UserId, escape_spaces, unescape_spaces
from gossipchat.errors import UsageError
from gossipchat.log.clock import milliseconds
from gossipchat.types import AuthorKey, BoundedDict, EntryId, NodeName, RoomName

RULE_KINDS = ("mode", "invite", "kick")
"""The kinds of entries that are about rules."""

FLAG_MODES = "imnst"
"""Invited users only; moderated; no messages from outside; secret; operators alone set
the topic."""
VALUE_MODES = "kl"
"""A key (a word to enter with), and how many users fit."""
LIST_MODES = "beI"
"""Masks of who is banned, excepted from that, and as good as invited."""
RANKS = {"o": "@", "v": "+"}
"""Operators, and who may speak in a moderated room."""

MODES = (*FLAG_MODES, *VALUE_MODES, *LIST_MODES, *RANKS)
PRIVATE_ROOM_MODES = "mtbev"
"""The modes that the operators of a private room can change."""

MAX_MASKS = 100
"""In each list of a room."""
MAX_MASK_CHARACTERS = 200
MAX_REGISTERS = 4096
"""Of one room that are remembered."""

_CHANGE = re.compile(r"([+-][imnst]|-[kl])(:.*)?|([+-][beIov]|\+k):.+|\+l:[0-9]+", re.S)
"""A word of a ``mode`` that has the value which it needs."""

_ID_SEPARATOR = re.compile("=(?=[0-9a-f]{64}/)")
"""What stands between a nick, which may hold the same sign, and a ``UserId``."""


class RuleSubject(NamedTuple):
    """A user as rules see them."""

    id: UserId
    mask: str
    """``nick!user@host``."""


def host_of(node: NodeName, author: AuthorKey) -> str:
    """A node as the host in masks: its name and eight hex digits of its key."""
    name = re.sub("[^a-z0-9]", "-", node.lower())
    return f"{name.strip('-')[:40] or 'node'}.{author.hex()[:8]}"


def login_of(account: str) -> str:
    """*account* as the user in masks; those without a login have a ``~`` in front."""
    return re.sub(r"[^\w~.-]", "", account.partition("/")[0])[:20] or "user"


def matches(mask: str, text: str) -> bool:
    """Whether *text* is as *mask* says, where * is anything and ? any character."""
    mask, text = mask.casefold(), text.casefold()
    at, star, mark, i = 0, -1, 0, 0
    while i < len(text):
        if at < len(mask) and mask[at] == "*":
            at, star, mark = at + 1, at, i
        elif at < len(mask) and mask[at] in ("?", text[i]):
            at, i = at + 1, i + 1
        elif star >= 0:  # let the last star take one character more
            at, mark, i = star + 1, mark + 1, mark + 1
        else:
            return False
    return not mask[at:].strip("*")


# --- What an entry says.


class ModeChange(NamedTuple):
    """One change of a mode; *value*: of those that have one."""

    on: bool
    mode: str
    value: str = ""

    def __str__(self) -> str:
        word = f"{'+' if self.on else '-'}{self.mode}"
        return f"{word}:{escape_spaces(self.value)}" if self.value else word

    @property
    def register(self) -> str:
        """What it is written to."""
        if self.mode in RANKS:
            return f"{self.mode} {_nick_and_id(self.value)[1]}"
        is_mask = self.mode in LIST_MODES
        return f"{self.mode} {self.value.casefold()}" if is_mask else self.mode

    @property
    def user(self) -> UserId | None:
        """Whose rank it changes."""
        return parse_target(escape_spaces(self.value))[1]

    @property
    def display_value(self) -> str:
        """The value as people see it."""
        return _nick_and_id(self.value)[0] if self.mode in RANKS else self.value


def parse_mode_entry(text: str) -> list[ModeChange]:
    """What the text of a ``mode`` says; words that make no sense are left out."""
    words = filter(_CHANGE.fullmatch, text.split(" "))
    changes = (
        ModeChange(one[0] == "+", one[1], unescape_spaces(one[3:])) for one in words
    )
    return [one for one in changes if len(one.value) <= 4 * MAX_MASK_CHARACTERS]


def parse_target(text: str) -> tuple[str, UserId | None, str]:
    """Nick, user and the rest of the text of an ``invite`` or a ``kick``."""
    who, _, why = text.partition(" ")
    nick, id = _nick_and_id(who)
    key, _, account = id.partition("/")
    try:
        return (
            nick,
            UserId(AuthorKey(bytes.fromhex(key)), unescape_spaces(account)),
            why,
        )
    except ValueError:
        return nick, None, why


def _nick_and_id(who: str) -> tuple[str, str]:
    """What ``named`` has put together; the id is empty where there is none."""
    nick, *id = _ID_SEPARATOR.split(who, maxsplit=1)
    return nick, id[0] if id else ""


# --- What holds in a room.


class Register(NamedTuple):
    """The last that was written of one rule."""

    position: tuple[int, EntryId]
    """Where that stands in the one order."""
    value: str | None
    """None: it holds no more."""
    nick: str
    """Who wrote it."""
    wall_ms: int


class RoomRules:
    """What holds in one room. Faces read it, ``Rules`` alone writes it."""

    def __init__(self) -> None:
        self._registers: dict[str, Register] = {}
        self.created_ms: int | None = None
        """Wall time of the first rule that is known."""

    def has(self, mode: str) -> bool:
        """Whether *mode*, one without a list, holds."""
        return self.value(mode) is not None

    def value(self, mode: str) -> str | None:
        """The value of ``k`` or ``l``; empty for a flag; None: it does not hold."""
        register = self._registers.get(mode)
        return None if register is None else register.value

    @property
    def flags(self) -> str:
        """The letters that hold, those with a value last."""
        return "".join(mode for mode in (*FLAG_MODES, *VALUE_MODES) if self.has(mode))

    def masks(self, mode: str) -> list[Register]:
        """What the list *mode* holds, oldest first; what two sides of a split have
        added is all there, more is not."""
        its = (one for name, one in self._registers.items() if name[:2] == mode + " ")
        held = (one for one in its if one.value is not None)
        return sorted(held, key=lambda one: one.position)[: 2 * MAX_MASKS]

    def ranks(self, id: UserId) -> str:
        """The signs of what *id* is here, the highest first: ``@``, ``+``, both."""
        return "".join(sign for mode, sign in RANKS.items() if self.has(f"{mode} {id}"))

    def is_overruled(self, change: ModeChange, by: EntryId) -> bool:
        """Whether *change*, of the entry *by*, has lost to a later one in the order."""
        register = self._registers.get(change.register)
        return register is not None and register.position[1] != by

    def is_invited(self, id: UserId) -> bool:
        """Whether somebody has invited *id*."""
        return self.has(f"invite {id}")

    def matches_list(self, mode: str, person: RuleSubject) -> bool:
        """Whether a mask of the list *mode* means *person*."""
        return any(matches(one.value or "", person.mask) for one in self.masks(mode))

    def is_banned(self, person: RuleSubject) -> bool:
        """Whether *person* is banned, and no exception is made."""
        return self.matches_list("b", person) and not self.matches_list("e", person)

    def for_private_room(
        self, operators: Iterable[UserId], told: Iterable[ModeChange], hlc: int
    ) -> RoomRules:
        """
        These as a private room has them, where no entry says who may come in; with
        those that an invitation has *told* of at the hybrid time *hlc*.
        """
        rules = RoomRules()
        rules.created_ms = self.created_ms
        nobody = EntryId(AuthorKey(b""), 0, 0)
        held = Register((hlc, nobody), "", "?", milliseconds(hlc))
        kept = (
            one for one in self._registers.items() if one[0][0] in PRIVATE_ROOM_MODES
        )
        always = [*"ins", *(f"o {id}" for id in operators)]
        rules._registers = dict(kept) | dict.fromkeys(always, held)
        for change in told:
            if change.mode in PRIVATE_ROOM_MODES:
                value = change.value if change.on else None
                rules.write(change.register, held._replace(value=value))
        return rules

    def as_changes(self) -> list[ModeChange]:
        """What somebody needs who comes into a private room; flags first."""
        values = ((name, self.value(name)) for name in sorted(self._registers, key=len))
        return [
            ModeChange(value is not None, name[0], value or "")
            for name, value in values
            if name[0] in PRIVATE_ROOM_MODES and (len(name) == 1 or value)
        ]

    # --- who may do what -------------------------------------------------------

    def mode_blocking_join(
        self, person: RuleSubject, key: str | None, users: int
    ) -> str:
        """The mode that keeps *person* out, where *users* are; empty: none does."""
        if "@" in self.ranks(person.id) or self.is_invited(person.id):
            return ""
        if self.is_banned(person):
            return "b"
        if self.has("i") and not self.matches_list("I", person):
            return "i"
        if self.has("k") and key != self.value("k"):
            return "k"
        limit = self.value("l")
        return "l" if limit is not None and users >= int(limit) else ""

    def mode_blocking_send(self, person: RuleSubject, is_in: bool) -> str:
        """The mode by which *person* may not speak; empty: they may."""
        if self.has("n") and not is_in:
            return "n"
        if self.ranks(person.id):
            return ""
        if self.has("m"):
            return "m"
        return "b" if self.is_banned(person) else ""

    def write(self, name: str, register: Register) -> None:
        """The last one in the order counts."""
        if self.created_ms is None or register.wall_ms < self.created_ms:
            self.created_ms = register.wall_ms
        known = self._registers.get(name)
        if known is None or known.position <= register.position:
            self._registers[name] = register

    def evict_excess(self) -> None:
        """
        Forget what was written longest ago where there is too much, invitations first:
        so all nodes remember the same, whatever came first.
        """

        def worth(name: str) -> tuple[bool, tuple[int, EntryId], str]:
            return not name.startswith("invite "), self._registers[name].position, name

        excess = len(self._registers) - MAX_REGISTERS
        for name in nsmallest(excess, self._registers, key=worth) if excess > 0 else ():
            del self._registers[name]


NO_RULES = RoomRules()


class Rules:
    """The rules of all rooms, made from the entries that are on disk here."""

    def __init__(self, max_rooms: int, known: Iterable[ChatMessage] = ()) -> None:
        self._rooms = BoundedDict[RoomName, RoomRules](max_rooms)
        for entry in known:
            self.add(entry)

    def for_room(self, room: RoomName) -> RoomRules:
        """What holds in *room*."""
        return self._rooms.get(room, NO_RULES)

    def invitations(self, user: UserId) -> list[str]:
        """The open rooms that *user* is invited to."""
        rooms = [room for room, one in self._rooms.items() if one.is_invited(user)]
        return sorted(room for room in rooms if room.startswith("#"))

    def replace(self, room: RoomName, entries: Iterable[ChatMessage]) -> None:
        """*entries* are all that counts in *room*."""
        self._rooms.pop(room, None)
        for entry in entries:
            self.add(entry)

    def add(self, entry: ChatMessage) -> None:
        """*entry* is on disk: if it is about rules, it counts from now on."""
        changes: dict[str, str | None] = {}
        if entry.kind == "mode":
            for change in parse_mode_entry(entry.text):
                changes[change.register] = change.value if change.on else None
        elif entry.kind in RULE_KINDS and (id := parse_target(entry.text)[1]):
            # who was kicked needs another invitation
            changes[f"invite {id}"] = "" if entry.kind == "invite" else None
        if not changes or entry.room is None:
            return
        rules = self._rooms.get(entry.room) or RoomRules()
        self._rooms.put(entry.room, rules)
        place = entry.hlc, entry.id
        for name, value in changes.items():
            rules.write(name, Register(place, value, entry.nick, entry.wall_ms))
        rules.evict_excess()


# --- What a user asks for, as ``MODE`` of IRC has it.


def parse_mode_command(text: str) -> list[ModeChange]:
    """
    ``+mo-b bert *!*@host`` as single changes, values still as they were typed. Raises
    UsageError with what is wrong with it.
    """
    letters, *values = text.split() or [""]
    changes, sign = [], "+"
    for letter in letters:
        if letter in "+-":
            sign = letter
            continue
        if letter not in MODES:
            raise UsageError(f"unknown mode {letter}; the modes are {' '.join(MODES)}")
        needs = letter not in FLAG_MODES and (sign == "+" or letter not in VALUE_MODES)
        if needs and not values:
            raise UsageError(f"mode {sign}{letter} needs an argument")
        value = values.pop(0) if needs or (letter == "k" and values) else ""
        changes.append(ModeChange(sign == "+", letter, value if needs else ""))
    return changes


def full_mask(mask: str) -> str:
    """*mask* as ``nick!user@host``: what is left out matches anything."""
    nick, bang, rest = mask.partition("!")
    if not bang and "@" in nick:
        nick, rest = "*", nick
    user, _, host = rest.partition("@")
    return f"{nick or '*'}!{user or '*'}@{host or '*'}"


def validate_change(change: ModeChange) -> ModeChange:
    """*change* with a whole mask, or a number. Raises UsageError for a bad value."""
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
