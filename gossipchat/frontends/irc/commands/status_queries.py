"""The ``*status`` commands for features that IRC lacks, such as pins and links."""

from collections.abc import Awaitable, Callable
from functools import partial

from gossipchat.chat.model.bodies import WRITTEN_KINDS
from gossipchat.chat.model.conversation import Conversation, PrivateRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.commands.targets import parse_target
from gossipchat.frontends.irc.commands.writes import retry
from gossipchat.frontends.irc.protocol import split_text
from gossipchat.frontends.irc.rendering import MIN_TEXT_BYTES_PER_LINE, format_time
from gossipchat.types import EntryId

RECENT_MESSAGE_COUNT = 200
"""Number of messages in which ``link`` looks for someone's last message."""


async def run_query(call: Call, name: str, argument: str) -> list[str]:
    """Run one of the ``QUERIES``, and return the lines of its answer or its error."""
    try:
        return await QUERIES[name](call, argument)
    except GossipChatError as exc:
        return [str(exc)]


async def _pins(call: Call, target: str) -> list[str]:
    lines = []
    for message in await call.view.pins(_conversation(call, target)):
        lines += [_summarize(call, message), f"  {message.id.link}"]
    return lines or ["No messages are pinned there"]


async def _pin(call: Call, link: str, *, is_pinned: bool) -> list[str]:
    target = EntryId.parse(link)
    await retry(call, lambda: call.view.pin(target, is_pinned=is_pinned))
    return ["Pinned" if is_pinned else "Unpinned"]


async def _link(call: Call, argument: str) -> list[str]:
    target, _, nick = argument.partition(" ")
    sender = call.people.table.resolve(nick).id if nick else None
    recent = await call.view.span(
        _conversation(call, target),
        after=None,
        before=None,
        limit=RECENT_MESSAGE_COUNT,
        oldest=False,
        kinds=WRITTEN_KINDS,
    )
    for message in reversed(recent):
        if sender in (None, message.sender) and not message.redacted:
            return [_summarize(call, message), f"  {message.id.link}"]
    return ["There is no such recent message"]


async def _show(call: Call, link: str) -> list[str]:
    message = await call.view.require_message(EntryId.parse(link))
    room = call.view.name_of(message.conversation)
    heading = f"{format_time(message.wall_ms)} in {room}: {_summarize(call, message)}"
    text_lines = [_printable(line) for line in message.text.splitlines()]
    # The heading has only an excerpt.
    rest = [] if text_lines and heading.endswith(message.text) else text_lines
    return [
        piece
        for line in filter(None, [heading, *rest])
        for piece in split_text(line, MIN_TEXT_BYTES_PER_LINE)
    ]


async def _group(call: Call, nicks: str) -> list[str]:
    name = "@" + nicks.removeprefix("@")
    group = await retry(call, lambda: call.view.start_conversation(name))
    if not isinstance(group, PrivateRoom):
        raise UsageError("a group needs at least two other people, as in ann,bob")
    return [f"To talk to {call.view.name_of(group)}: /join {group.name}"]


async def _do_not_disturb(call: Call, arguments: str) -> list[str]:
    return [call.view.do_not_disturb.run_command(arguments)]


def _conversation(call: Call, target: str) -> Conversation:
    conversation = parse_target(call, target)
    if conversation is None:
        raise UsageError("no such channel or nick")
    return conversation


def _summarize(call: Call, message: ChatMessage) -> str:
    return _printable(message.as_parent().describe(call.directory.nick_of))


def _printable(text: str) -> str:
    return "".join(filter(str.isprintable, text.expandtabs()))


QUERIES: dict[str, Callable[[Call, str], Awaitable[list[str]]]] = {
    "pins": _pins,
    "pin": partial(_pin, is_pinned=True),
    "unpin": partial(_pin, is_pinned=False),
    "link": _link,
    "show": _show,
    "group": _group,
    "dnd": _do_not_disturb,
}
"""The handler of each command, which takes the text after the command's name."""
