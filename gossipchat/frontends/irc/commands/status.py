"""The ``*status`` pseudo-user, which reports on the node (``/msg *status help``)."""

from collections.abc import Callable, Collection
from itertools import islice
from typing import TypeVar

from gossipchat.errors import UsageError
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.commands.status_queries import QUERIES, run_query
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.users import User
from gossipchat.membership.events import Member, Status
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.people import do_not_disturb

T = TypeVar("T")

STATUS_NICK = "*status"

MAX_RESPONSE_LINES = 200

HELP_LINES = (
    "status: show the health of this node",
    "members: list the cluster's members and their status",
    "users: list the users and their nodes",
    "mute NICK: ignore a person's messages, here and in your other clients",
    "unmute NICK: show a person's messages again",
    "pins CHANNEL|NICK: list the pinned messages, with their links",
    "pin LINK, unpin LINK: pin or unpin a message, given its link or its msgid",
    "link CHANNEL|NICK [NICK]: get a link to the last message (from NICK)",
    "show LINK: show the message that a link leads to",
    "group NICK,NICK: start a group direct message, or find its channel",
    f"dnd {do_not_disturb.USAGE}: pause notifications in your other clients",
    "verify NICK [accept]: compare safety numbers, or confirm who now has a nick",
)


async def handle_status_query(call: Call, text: str) -> None:
    """
    Answer a message sent to the ``*status`` pseudo-user.

    The answer is sent as PRIVMSG, so that clients show it in the same query window.
    """
    command, _, argument = text.strip().partition(" ")
    match command.lower():
        case "status":
            is_owner = call.view.id == call.people.owner
            lines = await _describe_node(call.node, is_owner=is_owner)
        case "members":
            local = call.node.member
            lines = _describe_some(
                local.members(),
                lambda each: _describe_member(each, is_server=local.is_server(each)),
            )
        case "users":
            lines = _describe_some(call.directory.users.values(), _describe_user)
        case "mute" if argument:
            lines = [await _set_muted(call, argument.strip(), is_muted=True)]
        case "unmute" if argument:
            lines = [await _set_muted(call, argument.strip(), is_muted=False)]
        case "verify" if argument:
            lines = _verify(call, argument)
        case name if name in QUERIES:
            lines = await run_query(call, name, argument.strip())
        case _:
            lines = list(HELP_LINES)

    source = f"{STATUS_NICK}!gossipchat@{call.network.server_name}"
    async for line in call.paced(lines):
        call.add(Reply(source, "PRIVMSG", [call.client.nick, line]))


async def _set_muted(call: Call, nick: str, *, is_muted: bool) -> str:
    try:
        person = call.people.table.resolve(nick)
        await (call.view.mute if is_muted else call.view.unmute)(person.id)
    except UsageError as exc:
        return str(exc)
    return f"{'Muted' if is_muted else 'Unmuted'} {person.nick}"


def _verify(call: Call, argument: str) -> list[str]:
    nick, _, option = argument.strip().partition(" ")
    people = call.people
    try:
        person = people.table.resolve_for_verification(nick)
    except UsageError as exc:
        return [str(exc)]
    if option.strip() == "accept":
        accepted = people.accept_key(person.id, by=call.view.id)
        return [f"You accepted the key of {accepted.nick}."]
    return [
        f"Safety number of {person.nick}: {people.table.safety_number(person.id)}",
        f"Your safety number: {people.table.safety_number(call.view.id)}",
    ]


def _describe_some(items: Collection[T], describe: Callable[[T], str]) -> list[str]:
    """Describe up to ``MAX_RESPONSE_LINES`` items, and say how many were omitted."""
    lines = sorted(map(describe, islice(items, MAX_RESPONSE_LINES)), key=str.casefold)
    if len(items) > len(lines):
        lines.append(f"... and {len(items) - len(lines)} more")
    return lines


async def _describe_node(node: ChatNode, *, is_owner: bool) -> list[str]:
    status = await node.member.status()
    alive = status.members["alive"]
    name = node.member.name
    lines = [f"{name}: {alive} members alive, {status.entries} log entries stored"]
    if status.unreachable:
        lines.append(f"Unreachable: {', '.join(status.unreachable)}")
    if status.behind:
        lines.append(f"Syncing: {sum(status.behind.values())} log entries to go")
    for warning in status.as_seen_by(is_owner=is_owner).warnings:
        lines.append(f"{warning.member or 'This node'}: {warning.text}")
    lines.append("Status: healthy" if status.healthy else "Status: degraded")
    return lines


def _describe_member(member: Member, *, is_server: bool) -> str:
    is_suspect = member.status is Status.SUSPECT
    status = "not responding" if is_suspect else member.status.value
    name = f"{member.name} (server)" if is_server else member.name
    description = f"{name}: {status}"
    if member.rtt is not None:
        description += f", RTT {member.rtt * 1000:.1f} ms"
    return description


def _describe_user(user: User) -> str:
    description = f"{user.nick} on {user.node}"
    if not user.is_reachable:
        return f"{description}, unreachable"
    if user.away is None:
        return description
    return f"{description}, away: {user.away}" if user.away else f"{description}, away"
