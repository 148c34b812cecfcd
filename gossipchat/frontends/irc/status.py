"""
``*status``: whom a client asks how the node is doing (``/msg *status help``).
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from gossipchat.frontends.irc.client import Call
from gossipchat.frontends.irc.message import Reply
from gossipchat.node.api import ChatNode, Status

STATUS = "*status"

HELP = (
    "status: how this node is doing",
    "members: all members, and whether they live",
    "users: who is logged in where",
)

MAX_ROWS = 200


async def answer(call: Call, text: str) -> None:
    """What *text* asks for, said as a user says it: clients show that in its place."""
    node, nick = call.network.node, call.client.shown_nick
    source = f"{STATUS}!gossipchat@{call.network.server}"
    rows = [row async for row in _rows(node, text.strip().lower().partition(" ")[0])]
    for row in rows[:MAX_ROWS]:
        call.add(Reply(source, "PRIVMSG", [nick, row]))
    if len(rows) > MAX_ROWS:
        more = f"... and {len(rows) - MAX_ROWS} more"
        call.add(Reply(source, "PRIVMSG", [nick, more]))


async def _rows(node: ChatNode, asked: str) -> AsyncIterator[str]:
    if asked == "members":
        for member in node.members():
            rtt = "" if member.rtt is None else f", {member.rtt * 1000:.1f} ms away"
            yield f"{member.name}: {member.status.value}{rtt}"
    elif asked == "users":
        for user in node.users():
            away = "" if user.away is None else f", away: {user.away or 'yes'}"
            yield f"{user.nick} at {user.node}{away if user.reachable else ', cut off'}"
    elif asked == "status":
        status = await node.status()
        alive = status.members.get(Status.ALIVE, 0)
        yield f"{node.name}: {alive} members alive, {status.entries} entries kept"
        if status.unreachable:
            yield f"cut off: {', '.join(status.unreachable)}"
        if status.behind:
            yield f"{sum(status.behind.values())} entries are still to come"
        for trouble in status.warnings:
            yield f"{trouble.member or 'this node'}: {trouble.text}"
        yield "all is whole" if status.healthy else "something is missing"
    else:
        for row in HELP:
            yield row
