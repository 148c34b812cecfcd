"""
Convert between rule changes and their text, in the syntax of IRC's MODE command.

Nicks are looked up when a command is parsed. The result refers to people by ID, and is
formatted with whatever nicks they have by then.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import NamedTuple, Protocol

from gossipchat.chat.model.bodies import (
    MAX_MODE_CHANGES,
    Archive,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    RuleChange,
)
from gossipchat.chat.model.masks import full_mask
from gossipchat.chat.model.rules import (
    FLAG_MODES,
    LIST_MODES,
    MAX_VALUE_CHARACTERS,
    MODES,
    RANKS,
    VALUE_MODES,
    Register,
    RoomRules,
    is_well_formed,
)
from gossipchat.errors import UsageError
from gossipchat.identity.person import Person, PersonId, PersonKind

MAX_USER_LIMIT = 1_000_000

_ANY_USER_AND_HOST = "!*@*"

_DESCRIPTIONS = {
    "o": ("made {} an operator", "removed {} as an operator"),
    "v": ("gave {} a voice", "removed the voice of {}"),
    "b": ("banned {}", "unbanned {}"),
    "e": ("exempted {} from bans", "removed the ban exemption of {}"),
    "I": ("let {} join without an invite", "removed the invite exemption of {}"),
    "i": ("made the room invite-only", "let people join without an invite"),
    "m": ("made the room moderated", "turned off moderation"),
    "n": ("blocked messages from outside the room", "allowed messages from outside"),
    "s": ("made the room secret", "made the room visible"),
    "t": ("restricted the topic to operators", "let anyone set the topic"),
    "k": ("set a room key", "removed the room key"),
    "l": ("limited the room to {} people", "removed the user limit"),
}
"""The sentences that describe setting and unsetting each mode."""


class PeopleLookup(Protocol):
    """The part of ``People`` that is needed to parse and format rule changes."""

    def get(self, id: PersonId, /) -> Person:
        """Return the person with this ID."""

    def find(self, nick: str, /) -> Person | None:
        """Return the person who has this nick, if anyone does."""

    def resolve(self, nick: str, /) -> Person:
        """Return the person who has this nick, or raise RefusedError."""


class ModeWord(NamedTuple):
    """One change in a mode command, with its argument as it was typed."""

    mode: str
    is_set: bool
    argument: str = ""


def parse_mode_changes(
    text: str, people: PeopleLookup, rules: RoomRules
) -> ModeChanges:
    """
    Parse a command such as ``+mo-b bert *!*@host``.

    Args:
        text: The mode letters, followed by their arguments.
        people: Resolves the nicks among the arguments.
        rules: The room's current rules, in which list items to remove are looked up.

    Raises:
        UsageError: The command is invalid.
        RefusedError: A rank is given to an unknown or ambiguous nick.
    """
    changes: list[ModeChange] = []
    for word in split_mode_command(text):
        changes += _changes_for(word, people, rules)
    body = ModeChanges(changes=tuple(changes))
    validate_mode_changes(body)
    return body


def split_mode_command(text: str) -> list[ModeWord]:
    """
    Pair each mode letter in a command with its argument.

    Raises:
        UsageError: A mode is unknown or lacks its argument.
    """
    letters, *arguments = text.split() or [""]
    words = []
    sign = "+"
    for letter in letters:
        if letter in "+-":
            sign = letter
            continue
        if letter not in MODES:
            raise UsageError(f"unknown mode {letter}; the modes are {' '.join(MODES)}")
        is_set = sign == "+"
        argument = ""
        if _needs_argument(letter, is_set=is_set):
            if not arguments:
                raise UsageError(f"mode {sign}{letter} needs an argument")
            argument = arguments.pop(0)
        elif letter == "k" and arguments:
            del arguments[0]  # IRC clients repeat the key when they remove it.
        words.append(ModeWord(mode=letter, is_set=is_set, argument=argument))
    return words


def validate_mode_changes(body: ModeChanges) -> None:
    """Raise UsageError if other nodes would ignore any of the changes."""
    if not body.changes:
        raise UsageError("no mode changes were given; try something like +m")
    if len(body.changes) > MAX_MODE_CHANGES:
        raise UsageError(
            f"too many mode changes: {len(body.changes)} (at most {MAX_MODE_CHANGES} at"
            " a time)"
        )
    for change in body.changes:
        if len(change.value) > MAX_VALUE_CHARACTERS:
            what = "key" if change.mode == "k" else "mask"
            raise UsageError(
                f"the {what} is too long (at most {MAX_VALUE_CHARACTERS} characters)"
            )
        if not is_well_formed(change):
            raise UsageError(f"invalid argument for mode {change.mode!r}")


def mode_argument(item: ModeChange | Register, people: PeopleLookup) -> str:
    """Return the argument that IRC shows for a mode change, ban or exception."""
    if item.value or item.person is None:
        return item.value
    nick = people.get(item.person).nick
    is_rank = isinstance(item, ModeChange) and item.mode in RANKS
    return nick if is_rank else nick + _ANY_USER_AND_HOST


def format_mode_changes(changes: Iterable[ModeChange], people: PeopleLookup) -> str:
    """Format changes as a command, such as ``+mo-l bert``, omitting malformed ones."""
    valid = list(filter(is_well_formed, changes))
    letters = ""
    for is_set, group in groupby(valid, key=lambda change: change.is_set):
        letters += "+" if is_set else "-"
        letters += "".join(change.mode for change in group)
    arguments = [mode_argument(change, people) for change in valid]
    return " ".join([letters, *filter(None, arguments)])


def describe_rule_change(body: RuleChange, people: PeopleLookup) -> str:
    """Describe what the sender did, as in "made bert an operator". Keys are omitted."""
    match body:
        case ModeChanges():
            valid = filter(is_well_formed, body.changes)
            phrases = [_describe_change(change, people) for change in valid]
            return ", ".join(phrases) or "changed the room's modes"
        case Invitation():
            return f"invited {people.get(body.person).nick}"
        case Kick():
            reason = f" ({body.reason})" if body.reason else ""
            return f"removed {people.get(body.person).nick}{reason}"
        case Archive():
            return "archived the room" if body.is_archived else "restored the room"


def _needs_argument(mode: str, *, is_set: bool) -> bool:
    if mode in VALUE_MODES:
        return is_set
    return mode not in FLAG_MODES


def _describe_change(change: ModeChange, people: PeopleLookup) -> str:
    when_set, when_unset = _DESCRIPTIONS[change.mode]
    template = when_set if change.is_set else when_unset
    subject = people.get(change.person).nick if change.person else change.value
    return template.format(subject)


def _changes_for(
    word: ModeWord, people: PeopleLookup, rules: RoomRules
) -> list[ModeChange]:
    if word.mode in RANKS:
        person = people.resolve(word.argument)
        return [ModeChange(mode=word.mode, is_set=word.is_set, person=person.id)]
    if word.mode in LIST_MODES:
        change = _list_change(word, people)
        if word.is_set:
            return [change]
        mask = full_mask(word.argument)
        return list(_removals_of_listed(change, mask, people, rules)) or [change]
    value = word.argument
    if word.mode == "l" and word.is_set:
        value = _parse_user_limit(value)
    return [ModeChange(mode=word.mode, is_set=word.is_set, value=value)]


def _list_change(word: ModeWord, people: PeopleLookup) -> ModeChange:
    """
    Build a change to a ban or exception list from a word in a mode command.

    If the mask is just a known nick, the change refers to that person by ID.
    """
    mask = full_mask(word.argument)
    person = None
    if mask.endswith(_ANY_USER_AND_HOST):
        person = people.find(mask.removesuffix(_ANY_USER_AND_HOST))
    if person is None:
        return ModeChange(mode=word.mode, is_set=word.is_set, value=mask)
    # A guest gets a new ID with every connection, so the nick is listed as well.
    value = mask if person.kind is PersonKind.GUEST else ""
    return ModeChange(mode=word.mode, is_set=word.is_set, value=value, person=person.id)


def _removals_of_listed(
    change: ModeChange, mask: str, people: PeopleLookup, rules: RoomRules
) -> Iterator[ModeChange]:
    """
    Yield changes that remove the bans or exceptions that a typed mask refers to.

    An item is removed if it is displayed as ``mask``, or if it is for the same person
    as ``change``.

    The nick in a mask may have belonged to someone else, or to nobody, when the item
    was added, so parsing the mask again does not always give the same item.
    """
    for item in rules.masks(change.mode):
        is_same_person = item.person is not None and item.person == change.person
        if is_same_person or mode_argument(item, people).casefold() == mask.casefold():
            yield ModeChange(
                mode=change.mode, is_set=False, value=item.value, person=item.person
            )


def _parse_user_limit(text: str) -> str:
    if not (text.isascii() and text.isdigit()):
        raise UsageError(f"invalid user limit {text!r}: +l needs a number")
    return str(min(int(text[:9]), MAX_USER_LIMIT))
