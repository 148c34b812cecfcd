"""
Interpret what a person types: send text as a message, and run slash commands.

Private text must never become public by accident. There are three ways in which it
could, and input is refused in each case:

1. The text is a mistyped or misplaced command, such as ``.msg bert secret``.
2. An attempt to switch conversations has failed, and the user has not noticed.
3. A switch is still in progress, for example because a room is being created.

Code is never taken for a command, because whoever marks text as code means to show it.
"""

import re
from contextlib import suppress

from msgspec.structs import replace

from gossipchat.api import lookalikes, schema
from gossipchat.api.lookalikes import VI_QUIT_COMMANDS
from gossipchat.base.errors import (
    AmbiguousHandleError,
    RefusedError,
    UnknownPersonError,
    UsageError,
    short_repr,
)
from gossipchat.base.invisible import is_blank
from gossipchat.base.types import EntryId, NodeName
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.typed_code import without_code
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers import messages
from gossipchat.server.api.slash.commands import CommandCall, save_edit
from gossipchat.server.api.slash.table import COMMANDS, COMMANDS_BY_NAME, SlashCommand
from gossipchat.server.api.streams import ItemStream, Listing

HANDLERS = Handlers()

MAX_INPUT_CHARACTERS = 32_000
"""Maximum length of the input. It leaves room for a command before the longest text."""

MAX_CHECKED_LINES = 1000
"""Maximum number of lines with a slash that are checked, which takes a few ms."""

VERBATIM_HINT = "to send the text as it is, start it with /say"

_COMMAND = re.compile(r"(/\w\S*)[^\S\n]*\n*(.*)", re.DOTALL)
"""A command and its arguments. Other text that starts with a slash, such as a comment
in pasted code, is a message."""

_LONE_PATH = re.compile(r"\s*/[\w-]+\s*")

_MSG_WITHOUT_SLASH = re.compile(r"\W?msg")
"""The slash is missing, or another key was hit instead."""

_FAMILIAR_COMMANDS = COMMANDS_BY_NAME.keys() | lookalikes.DIRECT_MESSAGE_COMMANDS

_ESCAPED_COMMAND = re.compile(r"/(/\w\S*)")


@HANDLERS.register
def _commands(caller: Caller, request: schema.CommandsRequest) -> ItemStream:
    return Listing(lambda: COMMANDS, SlashCommand.describe)


@HANDLERS.register
async def _input(caller: Caller, request: schema.InputRequest) -> schema.InputResult:
    result = await _interpret(caller, request)
    if result.sent is None or not result.sent.warning:
        return result
    return replace(result, lines=(*result.lines, f"Sent, but {result.sent.warning}."))


@HANDLERS.register
def _caption(caller: Caller, request: schema.CaptionRequest) -> schema.Caption:
    if len(request.text) > MAX_INPUT_CHARACTERS:
        raise UsageError("the text is too long for a caption")
    command = _COMMAND.fullmatch(lookalikes.strip_invisible(request.text))
    if command and command[1].lower() == "/say":
        return schema.Caption(text=command[2])
    lines = without_code(request.text).split("\n")
    _refuse_stray_commands(caller, lines, is_caption=True)
    return schema.Caption(text=request.text)


async def _interpret(
    caller: Caller, request: schema.InputRequest
) -> schema.InputResult:
    if request.doubted:
        _doubt_conversation(caller, request.room)
    if len(request.text) > MAX_INPUT_CHARACTERS:
        raise UsageError("the text is too long for one message; send it as a file")
    text = request.text.rstrip()
    if is_blank(text):
        return schema.InputResult()
    if request.editing is not None:
        return await _save_edit(caller, request.editing, text, request.token)

    visible = lookalikes.strip_invisible(text)
    if visible in VI_QUIT_COMMANDS or visible.lower() == "/quit":
        return schema.InputResult(action=schema.ClientAction.QUIT)
    if caller.pending_switches:
        raise RefusedError("you are still switching conversations; try again")
    command = _COMMAND.fullmatch(visible)
    if command and not lookalikes.starts_with_path(visible, COMMANDS_BY_NAME):
        return await _run_command(
            caller, request, name=command[1], arguments=command[2]
        )
    return await _send_text(caller, request, text)


async def _send_text(
    caller: Caller, request: schema.InputRequest, text: str
) -> schema.InputResult:
    visible = lookalikes.strip_invisible(text)
    prose = without_code(text)
    if _is_stray_command(caller, lookalikes.strip_invisible(prose).partition("\n")[0]):
        # The line may be a mistyped /join, so the user may mean their next message for
        # another room.
        _doubt_conversation(caller, request.room)
    _refuse_stray_commands(caller, prose.split("\n"))
    _confirm_conversation(caller, request.room)
    # Other text that starts with two slashes, such as //host/share, keeps them both.
    escaped = _ESCAPED_COMMAND.match(visible)
    if escaped and escaped[1].lower() in COMMANDS_BY_NAME:
        text = visible.removeprefix("/")
    sent = await messages.send_typed(
        caller,
        Say(text=text),
        room=request.room,
        token=request.token,
        reply_to=request.reply_to,
        thread=request.thread,
    )
    return schema.InputResult(sent=sent)


async def _save_edit(
    caller: Caller, target: schema.MessageId, text: str, token: str | None
) -> schema.InputResult:
    original = await caller.view.history.message(EntryId.parse(target))
    # A message that already looked like a command must remain editable.
    old_lines = set() if original is None else _prose_lines(original.text)
    new_lines = _prose_lines(text)
    added = _find_stray_commands(caller, list(new_lines - old_lines))
    removed = _find_stray_commands(caller, list(old_lines - new_lines))
    if len(added) > len(removed):
        raise RefusedError("this looks like a command, but you are editing a message")
    return await save_edit(caller, target, text, token)


def _prose_lines(text: str) -> set[str]:
    return set(without_code(text).split("\n"))


async def _run_command(
    caller: Caller, request: schema.InputRequest, *, name: str, arguments: str
) -> schema.InputResult:
    command = COMMANDS_BY_NAME.get(name.lower())
    if command is None:
        raise _unknown_command(caller, request.room, name=name, arguments=arguments)
    call = CommandCall(
        caller=caller,
        room=request.room,
        arguments=arguments,
        token=request.token,
        reply_to=request.reply_to,
        thread=request.thread,
    )
    may_switch = bool(arguments) and command.may_switch(arguments)
    if may_switch:
        # Refuse the next message in this conversation, in case the switch fails. This
        # is undone below if the command succeeds.
        _doubt_conversation(caller, request.room)
    _check_arguments(caller, command, arguments)
    if command.publishes and arguments:
        _confirm_conversation(caller, request.room)

    caller.pending_switches += may_switch
    try:
        result = await command.run(call)
    finally:
        caller.pending_switches -= may_switch
    if may_switch:
        caller.doubted_conversation = None
    return result


def _unknown_command(
    caller: Caller, room: str, *, name: str, arguments: str
) -> UsageError:
    if arguments:
        _doubt_conversation(caller, room)  # It may be a mistyped /join.
    return UsageError(
        f"unknown command {short_repr(name)}; type /help for a list, or {VERBATIM_HINT}"
    )


def _check_arguments(caller: Caller, command: SlashCommand, arguments: str) -> None:
    if command.requires_arguments and not arguments:
        raise UsageError(f"usage: {command.name} {command.usage}")
    if command.is_verbatim:
        return
    prose = without_code(f"{command.name} {arguments}")
    first_line, *other_lines = prose.split("\n")
    if other_lines and not command.is_multiline:
        raise UsageError(
            f"{command.name} does not accept several lines; {VERBATIM_HINT}"
        )
    if _has_embedded_direct_message(caller, first_line):
        raise RefusedError(f"the text contains a second command; {VERBATIM_HINT}")
    _refuse_stray_commands(caller, ["", *other_lines])


# --- Text in the wrong conversation ---------------------------------------------------


def _doubt_conversation(caller: Caller, room: str) -> None:
    """
    Make the user confirm their next message in ``room``.

    After a failed command such as ``/join``, they may think that they are elsewhere.
    """
    # Nothing can be sent to an unknown conversation.
    with suppress(RefusedError, UsageError):
        caller.doubted_conversation = caller.view.names.resolve(room)


def _confirm_conversation(caller: Caller, room: str) -> None:
    """
    Refuse a message if the user may have meant it for another conversation.

    This happens after a command such as ``/join`` has failed. Only the first message is
    refused, so the user can confirm by sending it again.
    """
    doubted = caller.doubted_conversation
    caller.doubted_conversation = None
    if doubted is not None and doubted == caller.view.names.resolve(room):
        name = caller.view.names.name_of(doubted)
        raise RefusedError(
            f"you are still in {name} after that command; if this message is meant for"
            f" {name}, send it again"
        )


# --- Text that was meant as a command -------------------------------------------------


def _refuse_stray_commands(
    caller: Caller, lines: list[str], *, is_caption: bool = False
) -> None:
    numbers = _find_stray_commands(caller, lines)
    if is_caption:
        numbers = [n for n in numbers if not _is_about_path(caller, lines[n - 1])]
    if numbers:
        whole = "the caption" if is_caption else "this"
        subject = f"line {numbers[0]}" if len(lines) > 1 else whole
        raise RefusedError(f"{subject} looks like a command; {VERBATIM_HINT}")


def _find_stray_commands(caller: Caller, lines: list[str]) -> list[int]:
    """Return the 1-based numbers of the lines that were probably meant as commands."""
    candidates = [
        (number, line)
        for number, line in enumerate(lines, start=1)
        if lookalikes.COMMAND_HINT.search(line) and not _is_lone_path(line)
    ]
    if len(candidates) > MAX_CHECKED_LINES:
        raise RefusedError(
            f"the text has too many lines to check for commands; {VERBATIM_HINT}"
        )
    return [number for number, line in candidates if _is_stray_command(caller, line)]


def _is_lone_path(line: str) -> bool:
    """Return whether a line is like ``/build``, which has no arguments to disclose."""
    is_path = bool(_LONE_PATH.fullmatch(line))
    return is_path and not lookalikes.starts_with_command(line, _FAMILIAR_COMMANDS)


def _is_about_path(caller: Caller, line: str) -> bool:
    """Return whether a line is like ``/var is full``, and not like ``/tell bert``."""
    first, second, *_ = [*lookalikes.strip_invisible(line).split(maxsplit=2), "", ""]
    return (
        _LONE_PATH.fullmatch(first) is not None
        and not lookalikes.resembles_command(first, _FAMILIAR_COMMANDS)
        and not second.startswith(("@", "#", "&"))
        and not (second and _is_person(caller, second.rstrip(":")))
        and not _has_embedded_direct_message(caller, line)
    )


def _is_stray_command(caller: Caller, line: str) -> bool:
    match lookalikes.strip_invisible(line).casefold().split(maxsplit=2):
        case [word, nick, _] if _MSG_WITHOUT_SLASH.fullmatch(word):
            if _is_person(caller, nick.removeprefix("@")):
                return True
    if lookalikes.looks_like_command(line, COMMANDS_BY_NAME):
        return True
    if lookalikes.starts_with_command(line, lookalikes.DIRECT_MESSAGE_COMMANDS):
        return True
    return _has_embedded_direct_message(caller, line)


def _has_embedded_direct_message(caller: Caller, line: str) -> bool:
    return lookalikes.has_embedded_direct_message(
        line, lambda name: _is_person(caller, name)
    )


def _is_person(caller: Caller, name: str) -> bool:
    """Return whether a name could refer to a person, either by nick or by node name."""
    first, _, others = name.partition(",")
    if others:
        name = first  # The name of a group starts with a person's.
    try:
        caller.node.people.table.nicks.resolve(name)
    except AmbiguousHandleError:
        return True
    except UnknownPersonError:
        return caller.node.member.members.named(NodeName(name)) is not None
    return True
