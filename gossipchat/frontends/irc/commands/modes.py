"""Show and change the modes of rooms and of the caller."""

from collections.abc import Iterator
from typing import NamedTuple

from gossipchat.chat.model.conversation import (
    Room,
)
from gossipchat.chat.model.modes import mode_argument
from gossipchat.errors import UsageError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.targets import (
    require_member,
    require_room,
    warn_not_confidential,
)
from gossipchat.frontends.irc.commands.writes import change_room
from gossipchat.frontends.irc.protocol import Reply, is_channel, is_number
from gossipchat.identity.handles import casefold_handle

USER_MODES = "BiowT"
CHANNEL_MODES = "beIklimnstov"
FLAG_MODES = "imnst"
"""The channel modes that never take a value."""

MAX_VALUE_CHARACTERS = 100

LIST_MODE_REPLIES = {
    "b": ("367", "368", "End of channel ban list"),
    "e": ("348", "349", "End of channel exception list"),
    "I": ("346", "347", "End of channel invite exception list"),
}
"""For each list mode, the numeric reply for one item, followed by the numeric and the
text of the reply that ends the list."""

ACCESS_MODES = "kis"
"""The modes that suggest that a room is confidential, although every node stores it."""


class _ModeChange(NamedTuple):
    """One change in a MODE command. ``value`` is empty if it has no argument."""

    sign: str
    letter: str
    value: str = ""

    @property
    def needs_value(self) -> bool:
        return self.letter in "ovbeI" or (self.letter in "kl" and self.sign == "+")


async def mode(call: Call) -> None:
    """Handle ``MODE <channel or nick> [<changes> [<values> ...]]``."""
    target = call.params[0]
    if not is_channel(target):
        _handle_user_mode(call, target)
        return
    room = require_room(call, target)
    if room is None:
        return
    if len(call.params) == 1:
        _send_channel_modes(call, room)
    else:
        await _change_channel_modes(call, room)


# --- Channel modes --------------------------------------------------------------------


def _send_channel_modes(call: Call, room: Room) -> None:
    rules = call.view.rules(room)
    values = []
    if rules.has("k"):
        values.append(str(rules.value("k")) if room in call.user.rooms else "*")
    if rules.has("l"):
        values.append(str(rules.value("l")))
    call.reply("324", room.name, f"+{rules.flags}", *values)  # RPL_CHANNELMODEIS
    if rules.created_ms:
        call.reply("329", room.name, str(rules.created_ms // 1000))  # RPL_CREATIONTIME


def _send_mode_list(call: Call, room: Room, letter: str) -> None:
    item_number, end_number, end_text = LIST_MODE_REPLIES[letter]
    for mask in call.view.rules(room).masks(letter):
        set_at = str(mask.wall_ms // 1000)
        setter = call.network.server_name
        if mask.sender is not None:
            setter = call.directory.nick_of(mask.sender)
        argument = mode_argument(mask, call.people.table)
        call.reply(item_number, room.name, argument, setter, set_at)
    call.reply(end_number, room.name, end_text)


async def _change_channel_modes(call: Call, room: Room) -> None:
    """Write the valid mode changes as one log entry, and report the invalid ones."""
    changes = [
        change
        for change in _parse_changes(call.params[1], call.params[2:])
        if _check_change(call, room, change)
    ]
    if not changes:
        return
    letters = "".join(change.sign + change.letter for change in changes)
    values = [change.value for change in changes if change.value]
    try:
        body = call.view.parse_modes(room, " ".join([letters, *values]))
    except UsageError as exc:
        call.reply("696", room.name, changes[0].letter, "*", str(exc))
        return
    if not await change_room(call, room, body):
        return

    access_modes = "".join(letter for letter in ACCESS_MODES if f"+{letter}" in letters)
    # Clients without standard replies are warned about +i when they invite someone.
    has_notes = "standard-replies" in call.client.capabilities
    if access_modes and (has_notes or access_modes != "i"):
        warn_not_confidential(call, room, access_modes)


def _parse_changes(letters: str, values: tuple[str, ...]) -> Iterator[_ModeChange]:
    remaining_values = iter(values)
    for change in _signed_letters(letters):
        if change.needs_value:
            yield change._replace(value=next(remaining_values, ""))
            continue
        if change.letter == "k":
            # Clients usually send the key with -k, but it is not needed.
            next(remaining_values, None)
        yield change


def _check_change(call: Call, room: Room, change: _ModeChange) -> bool:
    """
    Return whether a mode change should be applied.

    An invalid change gets an error reply. A list query, such as ``+b`` without a mask,
    gets the list.
    """
    letter = change.letter
    if letter not in CHANNEL_MODES:
        call.reply("472", letter, "is unknown mode char to me")
    elif letter in LIST_MODE_REPLIES and not change.value:
        _send_mode_list(call, room, letter)
    elif change.needs_value and not change.value:
        call.reply("696", room.name, letter, "*", "You must specify a value")
    elif not _has_valid_value(change):
        call.reply("696", room.name, letter, "*", "Invalid value for this mode")
    elif letter in "ov":
        return require_member(call, room, change.value) is not None
    elif letter in FLAG_MODES:
        return call.view.rules(room).has(letter) != (change.sign == "+")
    else:
        return True
    return False


def _has_valid_value(change: _ModeChange) -> bool:
    value = change.value
    if change.letter == "l" and value:
        return is_number(value) and int(value[:9]) > 0
    return not any(map(str.isspace, value)) and len(value) <= MAX_VALUE_CHARACTERS


# --- User modes -----------------------------------------------------------------------


def _handle_user_mode(call: Call, nick: str) -> None:
    if casefold_handle(nick) != casefold_handle(call.client.nick):
        if call.directory.find_user(nick) is None:
            call.reply("401", nick, "No such nick")
        else:
            call.reply("502", "Can't change mode for other users")
    elif len(call.params) == 1:
        call.reply("221", "+" + "".join(sorted(call.user.modes)))  # RPL_UMODEIS
    else:
        _change_user_modes(call)


def _change_user_modes(call: Call) -> None:
    user = call.user
    applied = ""
    previous_sign = ""
    for sign, letter, _ in _signed_letters(call.params[1]):
        enabled = sign == "+"
        if letter not in USER_MODES:
            call.reply("501", "Unknown MODE flag")
            continue
        # Only OPER can grant +o.
        if enabled == (letter in user.modes) or (enabled and letter == "o"):
            continue
        user.set_mode(letter, enabled=enabled)
        applied += letter if sign == previous_sign else sign + letter
        previous_sign = sign
    if applied:
        user.send(Reply(call.source, "MODE", [call.client.nick, applied]))


def _signed_letters(letters: str) -> Iterator[_ModeChange]:
    """Split a mode string such as ``+im-t`` into changes, without their values."""
    sign = "+"
    for letter in letters:
        if letter in "+-":
            sign = letter
        else:
            yield _ModeChange(sign=sign, letter=letter)


COMMANDS = {"MODE": Command(mode, min_params=1)}
