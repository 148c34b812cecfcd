"""Resolve the channels and nicks in a command to the node's rooms and conversations."""

from collections.abc import Sequence

from gossipchat.errors import UsageError
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.protocol import is_channel
from gossipchat.node.api import (
    ChatMessage,
    DirectConversation,
    any_room_name,
    casefold_name,
    user_id,
)

MAX_ECHOED_CHARACTERS = 64
"""Maximum length of an invalid name that is repeated in an error reply."""


def parse_room(channel: str) -> str | None:
    """Return the canonical name of a room, or None if the channel name is invalid."""
    if not is_channel(channel):
        return None
    try:
        return any_room_name(channel)
    except UsageError:
        return None


def room_exists(call: Call, room: str) -> bool:
    """
    Return whether a room exists from the caller's point of view.

    A public room exists if it has members or has ever had a mode set. A private room
    exists only for its members.
    """
    if room.startswith("&"):
        if room in call.user.rooms:
            return True
        return call.directory.private_view(call.user, room) is not None
    has_modes = call.node.rules(room).created_ms is not None
    return has_modes or room in call.directory.members


def is_hidden(call: Call, room: str) -> bool:
    """Return whether a room is secret (``+s``) and the caller has not joined it."""
    return call.node.rules(room).has("s") and room not in call.user.rooms


def require_room(call: Call, channel: str) -> str | None:
    """Return the room if it exists, or send an error and return None."""
    room = parse_room(channel)
    if room is None or not room_exists(call, room):
        call.reply("403", channel[:MAX_ECHOED_CHARACTERS], "No such channel")
        return None
    return room


def require_joined_room(call: Call, channel: str) -> str | None:
    """Return the room if the caller is in it, or send an error and return None."""
    room = require_room(call, channel)
    if room is not None and room not in call.user.rooms:
        call.reply("442", room, "You're not on that channel")
        return None
    return room


def require_member(call: Call, room: str, nick: str) -> bool:
    """Return whether a user is in a room. If not, reply with an error."""
    if room.startswith("&"):
        # The members of a private room may be offline, so leave the check to the node.
        return True
    user = call.directory.find_user(nick)
    if user is None:
        call.reply("401", nick, "No such nick")
        return False
    if not call.directory.is_member(room, user_id(user)):
        call.reply("441", nick, room, "They aren't on that channel")
        return False
    return True


async def find_conversation(call: Call, target: str) -> str | DirectConversation | None:
    """
    Resolve a target to a conversation whose history the caller may read.

    Returns:
        A room that the caller has joined, the caller's direct conversation with another
        user, or None if the target is neither.
    """
    if is_channel(target):
        room = parse_room(target)
        return room if room in call.user.rooms else None

    own_nick = call.user.session.nick
    other = call.directory.find_user(target)
    if other is not None:
        other_nick = other.nick.partition("~")[0]
        return DirectConversation(
            peer=other.author, nick=own_nick, other_nick=other_nick
        )
    # The other user is offline, so look for an earlier conversation with that nick.
    for conversation, _ in await call.node.direct_conversations(own_nick):
        if casefold_name(conversation.other_nick) == casefold_name(target):
            return conversation
    return None


async def latest_message(
    call: Call, room: str, kinds: Sequence[str], before_ms: int | None = None
) -> ChatMessage | None:
    """Return a room's newest message of the given kinds, optionally before a time."""
    messages = await call.node.span(
        room, after=None, before=before_ms, limit=1, oldest=False, kinds=kinds
    )
    return messages[0] if messages else None
