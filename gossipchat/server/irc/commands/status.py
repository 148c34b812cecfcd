"""The ``*status`` user, which reports on the node and runs slash commands."""

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.status import NodeStatus
from gossipchat.base.wording import pluralize
from gossipchat.chat.warnings import offline_members
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.output import STATUS_NICK, STATUS_SOURCE
from gossipchat.server.irc.protocol import Capability, Reply, is_channel
from gossipchat.server.irc.rendering import wrap

SLASH_COMMANDS = frozenset(
    {
        *("who", "verify", "name", "mute", "unmute", "dnd", "read", "msg"),
        *("edit", "delete", "react", "thread", "pin", "unpin", "link", "open"),
        *("hide", "unhide", "archive", "unarchive", "restrict", "unrestrict"),
        *("promote", "demote", "continue", "leave-private"),
    }
)
"""The commands that are offered. None of them manages credentials, because clients keep
their passwords in plain configuration files."""


async def answer_status_query(client: IrcClient, text: str) -> None:
    """Answer ``[channel] <command> [arguments]`` in the same query window."""
    output = client.output
    if Capability.ECHO_MESSAGE in output.capabilities:
        output.send(Reply("PRIVMSG", [STATUS_NICK, text], client.people.own_source))
    try:
        lines = await _run(client, text.strip())
    except (RefusedError, UsageError) as exc:
        lines = [str(exc)]
    answer = Reply("PRIVMSG", [output.nick], source=STATUS_SOURCE)
    for line in filter(None, lines):
        await output.pace()
        output.send(*wrap(answer, line))


async def _run(client: IrcClient, text: str) -> list[str]:
    # Unless a channel is named, nothing that is typed here can reach other people.
    room = f"@{client.people.own_id}"
    if is_channel(text):
        room, _, text = text.partition(" ")
    text = text.strip().removeprefix("/")
    name = text.partition(" ")[0].lower()
    if name == "status":
        return _describe_status(await client.api.request(schema.StatusRequest()))
    if name not in SLASH_COMMANDS:
        return await _help(client)
    result = await client.api.request(schema.InputRequest(room=room, text=f"/{text}"))
    if result.message is not None:
        return [f"{result.message.room} <{result.message.nick}> {result.message.text}"]
    return list(result.lines) or ["Done."]


async def _help(client: IrcClient) -> list[str]:
    lines = [
        "To apply a command to a room, put the room first, as in: #lobby pin",
        "status: Show the health of this node",
    ]
    for command in await client.api.fetch(schema.CommandsRequest()):
        name = command.name.removeprefix("/")
        if name in SLASH_COMMANDS:
            usage = f"{name} {command.usage}".strip()
            lines.append(f"{usage}: {command.description}")
    return lines


def _describe_status(status: NodeStatus) -> list[str]:
    alive = status.members["alive"]
    lines = [f"{status.name}: {pluralize(alive, 'member')} alive"]
    if offline := offline_members(status):
        lines.append(f"Offline: {', '.join(offline)}")
    if status.behind:
        lines.append(f"Syncing: {sum(status.behind.values())} log entries to go")
    for warning in status.warnings:
        lines += [warning.line, f"[{warning.code}] {warning.advice}"]
    lines.append("Status: healthy" if status.healthy else "Status: degraded")
    return lines
