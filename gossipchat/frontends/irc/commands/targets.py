"""Resolve the channels and nicks in a command to the node's rooms and conversations."""

from collections.abc import Sequence

from gossipchat.chat.model import conversation as conversations
from gossipchat.chat.model.bodies import (
    MessageKind,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import UnknownPersonError, UsageError
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.protocol import is_channel
from gossipchat.identity.person import Person, PersonId, PersonKind

MAX_ECHOED_CHARACTERS = 64
"""Maximum length of an invalid name that is repeated in an error reply."""


def parse_room(channel: str) -> Room | None:
    """Return the room that a channel name stands for, or None if it is invalid."""
    if not is_channel(channel):
        return None
    try:
        return conversations.parse_room(channel)
    except UsageError:
        return None


def room_exists(call: Call, room: Room) -> bool:
    """
    Return whether a room exists from the caller's point of view.

    A public room exists if it has members or has ever had a mode set. A private room
    exists only for its members.
    """
    if isinstance(room, PrivateRoom):
        return call.user.private_room(room) is not None
    has_modes = call.view.rules(room).created_ms is not None
    return has_modes or room in call.directory.members


def is_unlisted(call: Call, room: Room) -> bool:
    """Return whether a room is private or secret, and the caller has not joined it."""
    if room in call.user.rooms:
        return False
    return isinstance(room, PrivateRoom) or call.view.rules(room).has("s")


def warn_not_confidential(call: Call, room: Room, modes: str) -> None:
    """Warn the caller that the given modes do not protect a public room's messages."""
    text = (
        f"Anyone who runs a node can read {room.name}, even with +{modes}."
        " For confidential messages, use a private (&) channel or a direct message."
    )
    if "standard-replies" in call.client.capabilities:
        call.add_from_server(
            "NOTE", call.request.command, "NOT_SECRET", room.name, text
        )
    else:
        call.notice(text)


def require_room(call: Call, channel: str) -> Room | None:
    """Return the room if it exists, or send an error and return None."""
    room = parse_room(channel)
    if room is None or not room_exists(call, room):
        call.reply("403", channel[:MAX_ECHOED_CHARACTERS], "No such channel")
        return None
    return room


def require_joined_room(call: Call, channel: str) -> Room | None:
    """Return the room if the caller is in it, or send an error and return None."""
    room = require_room(call, channel)
    if room is not None and room not in call.user.rooms:
        call.reply("442", room.name, "You're not on that channel")
        return None
    return room


def resolve_person(call: Call, nick: str) -> Person:
    """
    Look up a person by nick, whether or not they are online.

    Raises:
        UnknownPersonError: Nobody has the nick any longer, or nobody ever had it.
        AmbiguousHandleError: Several people claim the nick.
    """
    person = call.people.table.resolve(nick)
    is_guest = person.kind is PersonKind.GUEST
    if person.is_removed or (is_guest and call.people.presence.get(person.id) is None):
        raise UnknownPersonError(f"no user named {nick}")
    return person


def require_person(call: Call, nick: str) -> Person | None:
    """Look up a person by nick, or send an error and return None."""
    try:
        return resolve_person(call, nick)
    except UsageError as exc:
        reject_nick(call, nick, exc)
        return None


def reject_nick(call: Call, nick: str, error: BaseException) -> None:
    """Send an error numeric that explains why a command cannot target ``nick``."""
    if isinstance(error, UnknownPersonError):
        call.reply("401", nick[:MAX_ECHOED_CHARACTERS], "No such nick")
    else:
        # Many clients replace the text of a 401, which would hide the actual reason.
        call.reply("531", nick[:MAX_ECHOED_CHARACTERS], str(error))


def require_member(call: Call, room: Room, nick: str) -> PersonId | None:
    """Look up a room member by nick, or send an error and return None."""
    # A removed account can still be listed in a private room, and can be kicked.
    person = call.people.table.find(nick) if isinstance(room, PrivateRoom) else None
    person = person or require_person(call, nick)
    if person is None:
        return None
    # The members of a private room may be offline, so the node checks those.
    if isinstance(room, PublicRoom) and not call.directory.is_member(room, person.id):
        call.reply("441", nick, room.name, "They aren't on that channel")
        return None
    return person.id


def parse_target(call: Call, target: str) -> Conversation | None:
    """Resolve a channel or nick to a conversation that the caller may read, if any."""
    if is_channel(target):
        room = parse_room(target)
        return room if room is not None and call.view.can_read(room) else None
    try:
        # A person who has been removed still has a history.
        return call.view.direct(call.people.table.resolve(target).id)
    except UsageError:
        return None


def find_conversation(call: Call, target: str) -> Conversation | None:
    """Resolve a target to a direct conversation or to a room that the caller is in."""
    conversation = parse_target(call, target)
    if isinstance(conversation, DirectConversation) or conversation in call.user.rooms:
        return conversation
    return None


async def latest_message(
    call: Call, room: Room, kinds: Sequence[MessageKind]
) -> ChatMessage | None:
    """Return a room's newest message of the given kinds."""
    messages = await call.view.span(
        room, after=None, before=None, limit=1, oldest=False, kinds=kinds
    )
    return messages[0] if messages else None
