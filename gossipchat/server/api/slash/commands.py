"""
The functions behind the slash commands.

A command calls the handlers of ordinary requests, so it cannot see or do anything that
its user could not request directly.
"""

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.private_room_text import (
    describe_private_room,
    slash_commands_for,
)
from gossipchat.api.schema import InputResult
from gossipchat.base.errors import RefusedError, UsageError, short_repr
from gossipchat.base.types import MESSAGE_LINK_PREFIX, EntryId, PersonId
from gossipchat.chat.model.bodies import WRITTEN_KINDS, Emote, Say, Written
from gossipchat.chat.model.conversation import (
    FOUNDER_WARNING,
    MEMBERSHIP_NOTICE,
    DirectConversation,
    NotifyLevel,
    PrivateRoom,
    PublicRoom,
    is_group,
)
from gossipchat.chat.model.markup.links import MESSAGE_LINK
from gossipchat.chat.node.services.messaging.conversation_names import NAME_PREFIXES
from gossipchat.chat.team.person import PersonKind
from gossipchat.server.api import rendering
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.handlers import conversations, messages, people
from gossipchat.server.api.slash import descriptions

EMPTY_ARGUMENT = '""'
"""What the user types to pass an empty string to a command, as in a shell."""

RECENT_MESSAGE_COUNT = 200
"""Number of messages in which a command looks for someone's last message."""


class CommandCall(Struct, frozen=True, kw_only=True):
    """One use of a slash command."""

    caller: Caller
    room: str
    """The conversation in which the command was typed."""
    arguments: str
    token: str | None
    """The idempotency token for any message that the command sends."""
    reply_to: schema.MessageId | None = None
    """The message that the user was answering when they typed the command."""
    thread: schema.MessageId | None = None
    """The thread in which the command was typed."""

    @property
    def text(self) -> str:
        """The command's arguments, or an empty string if the user typed just ``""``."""
        return "" if self.arguments == EMPTY_ARGUMENT else self.arguments

    def split(self) -> tuple[str, str]:
        """Return the first argument and the remaining text."""
        return _split_first_word(self.arguments)


# --- Switching conversations ----------------------------------------------------------


async def join(call: CommandCall) -> InputResult:
    """Join a room and make it the current conversation."""
    room, rest = call.split()
    call.caller.view.names.refuse_ambiguous(room, counts_invitations=True)
    if rest:
        raise UsageError(
            f"unexpected text after {room}; a room's name cannot contain spaces"
        )
    # A room that continues another is listed under that room's name.
    listed = call.caller.view.names.private_room_listed_as(room)
    request = schema.JoinRequest(room=room if listed is None else listed.id)
    return await _enter(call.caller, request)


async def go(call: CommandCall) -> InputResult:
    """
    Go to a conversation, given its list position, its name or a prefix of its name.
    """
    if not call.arguments:
        return InputResult(action=schema.ClientAction.CHOOSE)
    if " " in call.arguments:
        raise UsageError("usage: /go [NAME|NUMBER]")
    room = await _find_conversation(call.caller, call.arguments)
    return await _switch_to(call.caller, room)


async def part(call: CommandCall) -> InputResult:
    """Remove a conversation from the user's list, and switch away if they are in it."""
    caller = call.caller
    room = await _named_or_current(call, prefers_rooms=False)
    await conversations.part(caller, schema.PartRequest(room=room))
    if caller.view.names.resolve(room) != caller.view.names.resolve(call.room):
        return InputResult()
    listed = await conversations.listed_conversations(caller)
    return InputResult(
        switch_to=next((each for each in listed if each.is_joined), None)
    )


async def private(call: CommandCall) -> InputResult:
    """Create a private room and switch to it."""
    request = schema.CreateRoomRequest(room=call.arguments, private=True)
    created = await conversations.create_room(call.caller, request)
    result = await _switch_to(call.caller, created.room)
    lines = (*result.lines, MEMBERSHIP_NOTICE, "Add people with /invite NICK.")
    return InputResult(switch_to=result.switch_to, lines=lines)


async def continue_room(call: CommandCall) -> InputResult:
    """Continue a private room whose founder has left, and switch to the new room."""
    request = schema.ContinueRoomRequest(room=await _named_or_current(call))
    continued = await conversations.continue_room(call.caller, request)
    return await _switch_to(call.caller, continued.room)


async def leave_private(call: CommandCall) -> InputResult:
    """Give up membership of a private room, or decline an invitation to it."""
    name, confirmation = call.split()
    details = await conversations.room(call.caller, schema.RoomRequest(room=name))
    if details.private and details.private.needs_you and confirmation != "anyway":
        raise RefusedError(f"{FOUNDER_WARNING} To leave: /leave-private {name} anyway")
    request = schema.LeaveRoomRequest(room=name)
    room = await conversations.leave_room(call.caller, request)
    return _show(f"You left {room.room}.")


async def _switch_to(caller: Caller, room: str) -> InputResult:
    return await _enter(caller, schema.JoinRequest(room=room, accept=False))


async def _enter(caller: Caller, request: schema.JoinRequest) -> InputResult:
    joined = await conversations.join(caller, request)
    conversation = caller.view.names.resolve(joined.id)
    lines: list[str] = []
    if isinstance(conversation, PrivateRoom) and not is_group(conversation):
        members = conversations.private_room_info(caller, conversation)
        lines = describe_private_room(members, slash_commands_for(members))
    elif isinstance(conversation, PublicRoom) and not joined.is_open:
        lines = [f"You are not in this room. To join it, type /join {joined.name}"]
    return InputResult(switch_to=joined, lines=tuple(lines))


async def _named_or_current(call: CommandCall, *, prefers_rooms: bool = True) -> str:
    if not call.arguments:
        return call.room
    return await _find_conversation(
        call.caller, call.arguments, prefers_rooms=prefers_rooms
    )


async def _find_conversation(
    caller: Caller, text: str, *, prefers_rooms: bool = True
) -> str:
    """
    Find a conversation by its name, a prefix of its name or its position in the list.

    A webhook's bot is often named after its room. With ``prefers_rooms``, a bot matches
    only if nothing else does. A person's name stays ambiguous, because text that was
    meant for them must not end up in a room.

    Raises:
        RefusedError: The text matches no conversation, or several.
    """
    if text.startswith(NAME_PREFIXES):
        return text
    listed = await conversations.listed_conversations(caller)
    joined = [item.id for item in listed if item.is_in_sidebar]
    positions = {str(number): room for number, room in enumerate(joined, start=1)}
    if text in positions:
        return positions[text]

    names = [item.name for item in listed]
    if person := caller.node.people.table.nicks.find(text):
        names.append(f"@{person.nick}")
    wanted = text.casefold()
    exact = {name for name in names if name[1:].casefold() == wanted}
    matches = exact or {
        name for name in names if name[1:].casefold().startswith(wanted)
    }
    if prefers_rooms:
        matches = {name for name in matches if not _is_bot(caller, name)} or matches
    if len(matches) > 1:
        raise RefusedError(
            f"{text} is ambiguous; it could mean {' or '.join(sorted(matches))}"
        )
    if not matches:
        raise RefusedError(
            f"none of your conversations matches {short_repr(text)}; for another room,"
            " type its name with # or &"
        )
    return matches.pop()


def _is_bot(caller: Caller, name: str) -> bool:
    """Return whether a conversation's name is that of a bot."""
    if not name.startswith("@"):
        return False
    person = caller.node.people.table.nicks.find(name[1:])
    return person is not None and person.kind is PersonKind.BOT


# --- Messages -------------------------------------------------------------------------


async def say(call: CommandCall) -> InputResult:
    """Send the text as a message, even if it looks like a slash command."""
    return await _send_here(call, Say(text=call.arguments), call.reply_to)


async def me(call: CommandCall) -> InputResult:
    """Send an action, which is displayed as ``* anna waves``."""
    return await _send_here(call, Emote(text=call.arguments), call.reply_to)


def is_msg_a_switch(arguments: str) -> bool:
    """
    Return whether the user expects this ``/msg`` to change the current conversation.

    That is the case if the command has no message text, or if it names a room.
    """
    nick, text = _split_first_word(arguments)
    return not text or nick.startswith(("#", "&"))


async def msg(call: CommandCall) -> InputResult:
    """Send a direct message, or without any text, switch to the conversation."""
    if "," in call.split()[0]:
        return await _message_group(call, switches=not call.split()[1])
    recipient, text = _split_recipient(call)
    if not text:
        return await _switch_to(call.caller, recipient.conversation)
    sent = await _send_direct_message(call, recipient, text)
    if absence := recipient.absence:
        line = f"{recipient.nick} is {absence} and will see your message later."
    else:
        line = f"Sent to {recipient.nick}."
    return InputResult(sent=sent, lines=(line,))


async def query(call: CommandCall) -> InputResult:
    """Switch to a direct conversation, and send any text that follows the nick."""
    if "," in call.split()[0]:
        return await _message_group(call, switches=True)
    recipient, text = _split_recipient(call)
    sent = await _send_direct_message(call, recipient, text) if text else None
    result = await _switch_to(call.caller, recipient.conversation)
    return InputResult(sent=sent, switch_to=result.switch_to)


async def _message_group(call: CommandCall, *, switches: bool) -> InputResult:
    nicks, text = call.split()
    group = await call.caller.view.names.resolve_or_start("@" + nicks.removeprefix("@"))
    sent = None
    if text:
        request = schema.SayRequest(room=group.id, text=text, token=call.token)
        sent = await messages.say(call.caller, request)
    if switches:
        result = await _switch_to(call.caller, group.id)
        return InputResult(sent=sent, switch_to=result.switch_to)
    line = f"Sent to {call.caller.view.names.name_of(group)}."
    return InputResult(sent=sent, lines=(line,))


async def reply(call: CommandCall) -> InputResult:
    """Reply to the last message from a given person in this conversation."""
    nick, text = call.split()
    if not text:
        raise UsageError("usage: /reply NICK TEXT")
    sender = call.caller.resolve_person(nick).id
    target = await _last_message(call, sender, verb="reply to")
    return await _send_here(call, Say(text=text), target)


async def thread(call: CommandCall) -> InputResult:
    """Reply in the thread of the last message from a given person."""
    nick, text = call.split()
    if not text:
        raise UsageError("usage: /thread NICK TEXT")
    sender = call.caller.resolve_person(nick).id
    target = await _last_message(call, sender, verb="reply to", with_threads=True)
    return await _send_here(replace(call, thread=target), Say(text=text), target)


async def edit(call: CommandCall) -> InputResult:
    """Replace the text of the user's last message."""
    target = await _last_message(call, call.caller.person.id, verb="edit")
    return await save_edit(call.caller, target, call.arguments, call.token)


async def save_edit(
    caller: Caller, target: schema.MessageId, text: str, token: str | None
) -> InputResult:
    """Edit a message, unless that would only mark it as edited."""
    original = await caller.view.history.message(EntryId.parse(target))
    if original is not None and original.sender == caller.person.id:
        # An input box has neither carriage returns nor spaces at its end.
        as_typed = original.text.replace("\r\n", "\n").rstrip()
        if text == as_typed:
            return InputResult()
    request = schema.EditRequest(target=target, text=text, token=token)
    return InputResult(sent=await messages.edit(caller, request))


async def delete(call: CommandCall) -> InputResult:
    """Delete the user's last message."""
    if call.arguments:
        raise UsageError("/delete takes no arguments; it deletes your last message")
    target = await _last_message(call, call.caller.person.id, verb="delete")
    request = schema.RedactRequest(target=target, token=call.token)
    return InputResult(sent=await messages.redact(call.caller, request))


async def hide(call: CommandCall) -> InputResult:
    """Hide the last message from a given person, as an admin."""
    sender = call.caller.resolve_person(call.arguments).id
    target = await _last_message(call, sender, verb="hide")
    request = schema.HideRequest(target=target, token=call.token)
    return InputResult(sent=await messages.hide(call.caller, request))


async def unhide(call: CommandCall) -> InputResult:
    """Show the last hidden message from a given person again, as an admin."""
    sender = call.caller.resolve_person(call.arguments).id
    target = await _last_message(call, sender, verb="unhide", is_hidden=True)
    request = schema.UnhideRequest(target=target, token=call.token)
    return InputResult(sent=await messages.unhide(call.caller, request))


async def react(call: CommandCall) -> InputResult:
    """React to the last message, or to the last message from a given person."""
    emoji, nick = call.split()
    sender = call.caller.resolve_person(nick).id if nick else None
    target = await _last_message(call, sender, verb="react to")
    request = schema.ReactRequest(target=target, text=emoji, token=call.token)
    return InputResult(sent=await messages.react(call.caller, request))


async def pin(call: CommandCall) -> InputResult:
    """Pin the last message, the last one from a given person, or a linked one."""
    target = await _chosen_message(call, verb="pin")
    entry_id = await call.caller.view.sending.pin(target, call.token)
    return InputResult(sent=rendering.sent(entry_id))


async def unpin(call: CommandCall) -> InputResult:
    """Unpin the last pinned message, the last from a given person, or a linked one."""
    view = call.caller.view
    if call.arguments.startswith(MESSAGE_LINK_PREFIX):
        target = EntryId.parse(call.arguments)
    else:
        sender = call.caller.resolve_person(call.arguments) if call.arguments else None
        pinned = await view.history.pins(call.caller.view.names.resolve(call.room))
        matches = [each for each in pinned if not sender or each.sender == sender.id]
        if not matches:
            raise RefusedError("there is no such pinned message here")
        target = matches[-1].id
    return InputResult(
        sent=rendering.sent(await view.sending.pin(target, call.token, is_pinned=False))
    )


async def link(call: CommandCall) -> InputResult:
    """Show a link to the last message, or to the last one from a given person."""
    return _show((await _chosen_message(call, verb="link to")).link)


async def open_link(call: CommandCall) -> InputResult:
    """Go to the message that a link leads to, by default the last link here."""
    # A link that was copied from a terminal can have been wrapped.
    target = "".join(call.arguments.split()) or await _last_link(call)
    message = await messages.message(call.caller, schema.MessageRequest(target=target))
    result = await _switch_to(call.caller, message.conversation)
    return InputResult(switch_to=result.switch_to, message=message)


async def _chosen_message(call: CommandCall, *, verb: str) -> EntryId:
    if call.arguments.startswith(MESSAGE_LINK_PREFIX):
        return EntryId.parse(call.arguments)
    sender = call.caller.resolve_person(call.arguments).id if call.arguments else None
    return EntryId.parse(await _last_message(call, sender, verb=verb))


async def _last_link(call: CommandCall) -> str:
    conversation = call.caller.view.names.resolve(call.room)
    recent = await call.caller.view.history.span(
        conversation,
        after=None,
        before=None,
        limit=RECENT_MESSAGE_COUNT,
        oldest=False,
        kinds=WRITTEN_KINDS,
        within=await call.caller.timeline_or_thread(conversation, call.thread),
    )
    for message in reversed(recent):
        if found := MESSAGE_LINK.search(message.text):
            return found[0]
    raise RefusedError("no recent message here has a link to a message")


async def _send_here(
    call: CommandCall, body: Written, reply_to: schema.MessageId | None
) -> InputResult:
    sent = await messages.send_typed(
        call.caller,
        body,
        room=call.room,
        token=call.token,
        reply_to=reply_to,
        thread=call.thread,
    )
    return InputResult(sent=sent)


def _split_recipient(call: CommandCall) -> tuple[schema.PersonInfo, str]:
    nick, text = call.split()
    if nick.startswith(("#", "&")):
        raise UsageError(f"{nick} is a room, not a person; use /join {nick}")
    return people.person_info(call.caller, call.caller.resolve_person(nick)), text


async def _send_direct_message(
    call: CommandCall, recipient: schema.PersonInfo, text: str
) -> schema.Sent:
    request = schema.SayRequest(
        room=recipient.conversation, text=text, token=call.token
    )
    return await messages.say(call.caller, request)


async def _last_message(
    call: CommandCall,
    sender: PersonId | None,
    *,
    verb: str,
    is_hidden: bool = False,
    with_threads: bool = False,
) -> schema.MessageId:
    """
    Return the newest message in the timeline or thread, optionally from one sender.

    ``is_hidden`` selects among the hidden messages instead of the visible ones.
    ``with_threads`` includes thread replies if the command was typed outside a thread.
    The caller's own replies always count, so that ``/delete`` means their last message.
    """
    view = call.caller.view
    conversation = call.caller.view.names.resolve(call.room)
    within = None
    if call.thread is not None or not (with_threads or sender == view.id):
        within = await call.caller.timeline_or_thread(conversation, call.thread)
    recent = await view.history.span(
        conversation,
        after=None,
        before=None,
        limit=RECENT_MESSAGE_COUNT,
        oldest=False,
        kinds=WRITTEN_KINDS,
        within=within,
    )
    for message in reversed(recent):
        if sender is None:
            is_wanted = not view.mutes.is_muted(message)
        else:
            is_wanted = message.sender == sender
        has_state = bool(message.hidden_by) if is_hidden else not message.redacted
        if is_wanted and has_state:
            return str(message.id)
    raise RefusedError(f"there is no recent message to {verb}")


# --- Rooms ----------------------------------------------------------------------------


async def topic(call: CommandCall) -> InputResult:
    """Set or clear the room's topic, or show it if there is no argument."""
    if call.arguments:
        request = schema.TopicRequest(room=call.room, text=call.text, token=call.token)
        return InputResult(sent=await messages.topic(call.caller, request))
    room = await conversations.room(call.caller, schema.RoomRequest(room=call.room))
    return _show(f"Topic: {room.topic}" if room.topic else f"{room.room} has no topic.")


async def rooms(call: CommandCall) -> InputResult:
    """List the rooms, with the number of people in each and its topic."""
    if call.arguments not in ("", "archived"):
        raise UsageError("usage: /rooms [archived]")
    wants_archived = bool(call.arguments)
    found = await conversations.list_rooms(call.caller, archived=wants_archived)
    selected = [room for room in found if room.is_archived == wants_archived]
    return _show(*descriptions.describe_rooms(selected))


async def restrict(call: CommandCall) -> InputResult:
    """Let only admins post in a public room."""
    room = call.arguments or call.room
    request = schema.RestrictRequest(room=room, restricted=True, token=call.token)
    return InputResult(sent=await conversations.restrict(call.caller, request))


async def unrestrict(call: CommandCall) -> InputResult:
    """Let everyone post in a public room again."""
    room = call.arguments or call.room
    request = schema.RestrictRequest(room=room, restricted=False, token=call.token)
    return InputResult(sent=await conversations.restrict(call.caller, request))


async def promote(call: CommandCall) -> InputResult:
    """Make a member an admin of the private room."""
    request = schema.SetRoomAdminRequest(
        room=call.room, user=call.arguments, admin=True, token=call.token
    )
    return InputResult(sent=await conversations.set_room_admin(call.caller, request))


async def demote(call: CommandCall) -> InputResult:
    """Dismiss an admin of the private room."""
    request = schema.SetRoomAdminRequest(
        room=call.room, user=call.arguments, admin=False, token=call.token
    )
    return InputResult(sent=await conversations.set_room_admin(call.caller, request))


async def invite(call: CommandCall) -> InputResult:
    """Invite a person to the room, optionally sharing its history."""
    user, option = call.split()
    if option not in ("", "history"):
        raise UsageError("usage: /invite NICK [history]")
    request = schema.InviteToRequest(
        room=call.room, user=user, history=bool(option), token=call.token
    )
    sent = await conversations.invite_to(call.caller, request)
    if not sent.id:
        return InputResult(lines=(f"{user} is already in this room.",))
    return InputResult(sent=sent)


async def kick(call: CommandCall) -> InputResult:
    """Remove a person from the room."""
    user, reason = call.split()
    request = schema.KickRequest(
        room=call.room, user=user, text=reason, token=call.token
    )
    return InputResult(sent=await conversations.kick(call.caller, request))


async def archive(call: CommandCall) -> InputResult:
    """Archive a room."""
    name, confirmation = call.split()
    if confirmation not in ("", "anyway"):
        raise UsageError(f"unexpected text after {name}")
    room = call.caller.view.names.resolve_room(name or call.room)
    details = await conversations.room(call.caller, schema.RoomRequest(room=room.id))
    if details.archive_warning and not confirmation:
        raise RefusedError(
            f"{details.archive_warning} To archive it: /archive {room.name} anyway"
        )
    request = schema.ArchiveRequest(room=room.id, token=call.token)
    sent = await conversations.archive(call.caller, request)
    line = f"Archived {room.name}. To restore it, type /unarchive {room.name}"
    return InputResult(sent=sent, lines=(line,))


async def unarchive(call: CommandCall) -> InputResult:
    """Restore an archived room."""
    room = call.caller.view.names.resolve_room(call.arguments or call.room)
    request = schema.ArchiveRequest(room=room.id, archived=False, token=call.token)
    sent = await conversations.archive(call.caller, request)
    return InputResult(sent=sent, lines=(f"Restored {room.name}.",))


async def mute(call: CommandCall) -> InputResult:
    """Mute a room or a person."""
    room = await _named_or_current(call, prefers_rooms=False)
    request = schema.MuteRequest(room=room)
    return _show_muted(await conversations.mute(call.caller, request))


async def unmute(call: CommandCall) -> InputResult:
    """Unmute a room or a person."""
    room = await _named_or_current(call, prefers_rooms=False)
    request = schema.UnmuteRequest(room=room)
    return _show_muted(await conversations.unmute(call.caller, request))


async def read(call: CommandCall) -> InputResult:
    """Mark the current conversation as read, or with ``all``, every conversation."""
    reading = call.caller.view.reading
    if call.arguments.lower() == "all":
        await reading.mark_all_read()
        return InputResult(lines=("Marked all conversations as read.",))
    conversation = call.caller.view.names.resolve(await _named_or_current(call))
    await call.caller.view.attention.report(conversation, call.caller.client_id)
    if call.thread is not None and not call.arguments:
        found = await call.caller.view.threads.find(
            EntryId.parse(call.thread), conversation
        )
        await reading.mark_thread_read(found)
        return InputResult(lines=("Marked this thread as read.",))
    await reading.mark_read(conversation)
    name = call.caller.view.names.name_of(conversation)
    return InputResult(lines=(f"Marked {name} as read.",))


async def follow(call: CommandCall) -> InputResult:
    """Follow the open thread, or that of the last message from a given person."""
    await _set_following(call, "follow", is_followed=True)
    return InputResult(lines=("You now follow this thread.",))


async def unfollow(call: CommandCall) -> InputResult:
    """Unfollow the open thread, or that of the last message from a given person."""
    await _set_following(call, "unfollow", is_followed=False)
    return InputResult(lines=("You no longer follow this thread.",))


async def _set_following(call: CommandCall, verb: str, *, is_followed: bool) -> None:
    target = call.thread
    if call.arguments:
        sender = call.caller.resolve_person(call.arguments).id
        target = await _last_message(call, sender, verb=verb, with_threads=True)
    if target is None:
        raise UsageError(f"open a thread first, or type /{verb} NICK")
    view = call.caller.view
    conversation = call.caller.view.names.resolve(call.room)
    found = await view.threads.find(EntryId.parse(target), conversation)
    await view.reading.set_following(found, is_followed=is_followed)


async def notify(call: CommandCall) -> InputResult:
    """
    Handle ``/notify``, which shows or sets a conversation's notification level.

    ``/notify on`` and ``/notify off`` instead toggle the client's own notifications.
    """
    choice = call.arguments.lower()
    if choice in ("on", "off"):
        return InputResult(action=schema.ClientAction.NOTIFY, argument=choice)
    caller = call.caller
    conversation = caller.view.names.resolve(call.room)
    if choice in list(NotifyLevel):
        level = NotifyLevel(choice)
        await caller.view.sidebar.set_notifications(conversation, level)
    elif choice:
        raise UsageError("usage: /notify [all|mentions|none|on|off]")
    else:
        listed = await conversations.listed_conversations(caller)
        levels = (each.notify for each in listed if each.id == conversation.id)
        level = next(levels, NotifyLevel.MENTIONS)
    return _show(descriptions.describe_notifications(conversation, level))


async def dnd(call: CommandCall) -> InputResult:
    """Show or set do not disturb and the quiet hours."""
    settings = call.caller.view.do_not_disturb
    return _show(await settings.run_command(call.arguments, call.caller.time_zone))


async def ignore(call: CommandCall) -> InputResult:
    """Handle ``/ignore``: mute the named person, if any, and list everything muted."""
    room = call.arguments or None
    if room is not None and not room.startswith(NAME_PREFIXES):
        room = f"@{room}"
    return _show_muted(
        await conversations.mute(call.caller, schema.MuteRequest(room=room))
    )


def _show_muted(result: schema.MuteList) -> InputResult:
    if not result.muted:
        return _show("No rooms or people are muted.")
    return _show(f"Muted: {', '.join(result.muted)}")


# --- People ---------------------------------------------------------------------------


async def nick(call: CommandCall) -> InputResult:
    """Change the user's handle."""
    person = await people.nick(call.caller, schema.NickRequest(nick=call.arguments))
    return _show(f"You are now known as {person.nick}.")


async def name(call: CommandCall) -> InputResult:
    """Change or clear the user's display name."""
    person = await people.nick(call.caller, schema.NickRequest(name=call.text))
    if not person.name:
        return _show("You no longer have a display name.")
    return _show(f"Your display name is now {person.name}.")


async def away(call: CommandCall) -> InputResult:
    """Mark the user as away, or as back if no reason is given."""
    people.away(call.caller, schema.AwayRequest(text=call.arguments or None))
    return _show("You are now away." if call.arguments else "You are no longer away.")


async def who(call: CommandCall) -> InputResult:
    """Describe a person, or list the people in a room."""
    caller = call.caller
    target = call.arguments or call.room
    if call.arguments and not target.startswith(NAME_PREFIXES):
        target = f"@{target}"
    match caller.view.names.resolve(target):
        case PublicRoom() as room:
            in_room = map(caller.node.people.table.get, caller.view.rooms.members(room))
            infos = (people.person_info(caller, each) for each in in_room)
            return _show(*descriptions.describe_presence(room.name, infos))
        case PrivateRoom() as room:
            members = conversations.private_room_info(caller, room)
            return _show(*describe_private_room(members, slash_commands_for(members)))
        case DirectConversation() as direct:
            person = caller.node.people.table.get(direct.other(caller.person.id))
            info = people.with_rooms(caller, people.person_info(caller, person))
            return _show(*descriptions.describe_person(info))


async def verify(call: CommandCall) -> InputResult:
    """Show the safety numbers to compare, and optionally accept a changed key."""
    user, option = call.split()
    if option not in ("", "accept", "--accept"):
        raise UsageError("usage: /verify NICK [accept]")
    request = schema.VerifyRequest(user=user, accept=bool(option))
    verification = await people.verify(call.caller, request)
    if option:
        return _show(f"You accepted the key of {verification.person.nick}.")
    return _show(*descriptions.describe_verification(verification))


async def irc(call: CommandCall) -> InputResult:
    """Show the settings for an IRC client, optionally with a new password."""
    if call.arguments not in ("", "password"):
        raise UsageError("usage: /irc [password]")
    request = schema.IrcSettingsRequest(new_password=bool(call.arguments))
    settings = await people.irc_settings(call.caller, request)
    lines = settings.text.splitlines()
    if not settings.password:
        lines.append("To create a password for your IRC client, type /irc password")
    return _show(*lines)


async def sessions(call: CommandCall) -> InputResult:
    """List the user's sessions, or sign one of them out."""
    match call.arguments.split():
        case []:
            listed = people.list_sessions(call.caller, schema.SessionsRequest())
            return _show(*descriptions.describe_sessions(listed))
        case ["revoke", session]:
            request = schema.RevokeSessionRequest(session=session)
            await people.revoke_session(call.caller, request)
            return _show(f"Signed out session {session}.")
        case _:
            raise UsageError("usage: /sessions [revoke ID]")


def _show(*lines: str) -> InputResult:
    return InputResult(lines=lines)


def _split_first_word(text: str) -> tuple[str, str]:
    """Split off a word. If the rest starts on a new line, it keeps its indentation."""
    word = "".join(text.split(maxsplit=1)[:1])
    rest = text.lstrip().removeprefix(word)
    return word, rest.lstrip(" \t").lstrip("\r\n")
