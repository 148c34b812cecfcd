"""
Interpret what the user types: send ordinary text as a message and run slash commands.

To add a command to both modes, add a method to ``ChatSession`` and list it in
``COMMANDS``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_message,
    format_room_modes,
)
from gossipchat.errors import UsageError
from gossipchat.tui.notices import notice
from gossipchat.tui.requests import (
    PendingRequest,
    PendingRequests,
    ResponseHandler,
    new_token,
)
from gossipchat.tui.views import (
    ConversationView,
    MembersView,
    PlainRoomView,
    PrivateRoomsView,
    ReceiptsView,
    Sender,
    UsersView,
)
from gossipchat.types import any_room_name

LOBBY = "#lobby"

MAX_SEARCH_RESULTS = 20
"""Maximum number of messages that ``/search`` prints in the plain mode."""

ALIASES = {
    "/action": "/me",
    "/back": "/away",
    "/buffer": "/go",
    "/bye": "/quit",
    "/channel": "/join",
    "/close": "/part",
    "/exit": "/quit",
    "/ignore": "/mute",
    "/j": "/join",
    "/lastlog": "/search",
    "/leave": "/part",
    "/list": "/rooms",
    "/m": "/msg",
    "/n": "/who",
    "/names": "/who",
    "/q": "/query",
    "/receipt": "/cluster",
    "/redact": "/delete",
    "/signoff": "/quit",
    "/t": "/topic",
    "/unignore": "/unmute",
    "/w": "/go",
    "/wc": "/part",
    "/whois": "/who",
    "/wi": "/who",
    "/win": "/go",
    "/window": "/go",
}
"""Alternative command names, most of them familiar from irssi and WeeChat."""

VI_QUIT_COMMANDS = (":q", ":quit")

COMMAND_PATTERN = re.compile(r"/\w")
"""The start of a command. Other text that starts with a slash, such as a comment in
pasted code, is sent as a message."""

EMPTY_ARGUMENT = '""'
"""What the user types to pass an empty string to a command, as in a shell."""

HELP_LABEL_WIDTH = 24


class ChatSession:
    """
    One user's session with a node, independent of how it is displayed.

    The caller passes in each line that the user enters and each response from the node.
    In both cases, the session returns the lines to display. Each ``do_*`` method
    implements a slash command: it takes the text after the command's name and returns
    the lines to display.

    Args:
        send: A function that sends a request and returns its ID (``Client.send``).
        greeting: The node's greeting, which identifies the node and its default user.
        since: The position of the node's latest message, in order of arrival. The
            session subscribes to all later messages.
    """

    def __init__(
        self, send: Callable[..., int], greeting: JsonObject, since: int = 0
    ) -> None:
        self.quit_requested = False
        self.commands = COMMANDS
        self._requests = PendingRequests(send)
        self._receipts = ReceiptsView()
        self._members = MembersView(greeting["name"])
        self._private_rooms = PrivateRoomsView()
        self._users = UsersView(Sender(author=greeting["id"], nick=greeting["nick"]))
        self._view = self._create_view()
        self._away_message = ""
        self._last_message_number = since

        self._message_subscription = self._subscribe_to_messages()
        self._requests.subscribe("members", self._members.handle_update, follow=True)
        self._view.open(LOBBY)
        self._log_in()
        self._requests.subscribe("users", self._handle_user_update, follow=True)
        self._requests.subscribe("receipts", self._handle_receipt)
        self._requests.subscribe(
            "private_rooms", self._handle_private_room_update, follow=True
        )

    @property
    def prompt(self) -> str:
        """
        The input prompt, which shows the room and the last message's delivery count.

        For example, ``#lobby 7/9> `` means that 7 of 9 members have the message.
        """
        room = escape_controls(self._view.current_name)
        count = self._receipts.last_sent_count
        return f"{room} {count}> " if count else f"{room}> "

    @property
    def pending_count(self) -> int:
        """The number of incomplete requests, excluding subscriptions."""
        return self._requests.pending_count

    @property
    def retry_after(self) -> float | None:
        """Seconds to wait before calling ``retry``, or None if no retry is needed."""
        return self._requests.retry_after

    def retry(self) -> None:
        """Resend the request that was rate limited."""
        self._requests.retry()

    def resume(self) -> None:
        """Restore the session after a reconnect, without missing any messages."""
        self._requests.discard(self._message_subscription)
        self._users.clear()
        self._requests.resume(self._log_in)
        self._message_subscription = self._subscribe_to_messages()

    def handle_response(self, response: JsonObject) -> list[str]:
        """Handle a response from the node and return the lines to display."""
        return self._requests.handle_response(response)

    def handle_input(self, line: str) -> list[str]:
        """
        Handle a line that the user has entered and return the lines to display.

        A command can depend on the result of the previous one. When the input is
        scripted, wait until ``pending_count`` is zero before passing in the next line.
        """
        text = line.strip()
        if not text:
            return []
        if text in VI_QUIT_COMMANDS:
            return self.do_quit()
        if COMMAND_PATTERN.match(text):
            return self._run_command(text)
        if COMMAND_PATTERN.match(text[1:]):
            # The command is escaped: "//me" sends the text "/me".
            return self._send_text("say", text[1:])
        return self._send_text("say", line.rstrip())

    def _run_command(self, text: str) -> list[str]:
        typed_name, _, arguments = text.partition(" ")
        arguments = arguments.strip()
        name = typed_name.lower()
        command = self.commands.get(ALIASES.get(name, name))
        if command is None:
            return [notice(f"Unknown command {typed_name}. Type /help for a list.")]
        if command.requires_arguments and not arguments:
            return [notice(f"Usage: {typed_name} {command.usage}")]
        if name in ("/ignore", "/unignore") and arguments[:1].isalnum():
            # A bare name is a nick to irssi's /ignore, but a room to /mute.
            arguments = f"@{arguments}"
        return command.run(self, arguments)

    # --- Hooks that the full-screen mode overrides ------------------------------------

    def _create_view(self) -> ConversationView:
        return PlainRoomView(self._requests)

    def _joined_rooms(self) -> list[str]:
        """Return the rooms to join when logging in."""
        return [self._view.current_name]

    def _handle_user_update(self, user: JsonObject) -> list[str]:
        return self._users.handle_update(user, self._view.current_name)

    def _handle_private_room_update(self, room: JsonObject) -> list[str]:
        return self._private_rooms.handle_update(room)

    def _handle_receipt(self, receipt: JsonObject) -> list[str]:
        return self._receipts.handle_receipt(receipt)

    def _handle_mute_list(self, result: JsonObject) -> list[str]:
        if not result["muted"]:
            return [notice("No rooms or users are muted.")]
        return [notice(f"Muted: {', '.join(result['muted'])}")]

    def _send_text(
        self, request_name: str, text: str, conversation: str | None = None
    ) -> list[str]:
        """Send text to a direct conversation, or by default to the current room."""
        on_result: ResponseHandler = self._receipts.handle_sent
        if conversation is not None:
            on_result = partial(self._handle_direct_message_sent, conversation)
        self._requests.call(
            request_name,
            not_sent_text(text),
            on_result,
            room=conversation or self._view.current_name,
            text=text,
            token=new_token(),
        )
        return []

    # --- The connection ---------------------------------------------------------------

    def _log_in(self) -> None:
        self._requests.call("login", "Could not sign in")
        for room in self._joined_rooms():
            self._join_room(room)
        if self._away_message:
            self.do_away(self._away_message)

    def _join_room(self, room: str) -> None:
        self._requests.call("join", f"Could not join {room}", room=room)

    def _subscribe_to_messages(self) -> PendingRequest:
        return self._requests.subscribe(
            "tail", self._handle_message, follow=True, since=self._last_message_number
        )

    def _handle_message(self, message: JsonObject) -> list[str]:
        self._last_message_number = message["n"]
        return self._view.handle_message(message)

    # --- Messages ---------------------------------------------------------------------

    def do_me(self, text: str) -> list[str]:
        """Send an IRC-style action, which is displayed as ``* anna waves``."""
        return self._send_text("me", text)

    def do_msg(self, arguments: str) -> list[str]:
        """Send a direct message without leaving the current conversation."""
        nick, text = self._members.split_recipient(arguments)
        if not text:
            return [notice("Usage: /msg NICK TEXT")]
        if nick.startswith("&"):
            # If the node refused the message, the full-screen mode would put it back in
            # the input box, and the user might then send it to the current room.
            return [notice(f"/msg is for direct messages. Use /join {nick} instead.")]
        conversation = self._users.direct_conversation(nick.removeprefix("@"))
        return self._send_text("say", text.strip(), conversation)

    def _handle_direct_message_sent(
        self, conversation: str, result: JsonObject
    ) -> list[str]:
        self._receipts.handle_sent(result)
        nick = conversation.removeprefix("@")
        if self._members.is_reachable(nick) or self._users.is_reachable(nick):
            return []
        return [notice(f"{nick} is offline and will get your message later.")]

    def do_edit(self, text: str) -> list[str]:
        """Replace the text of the user's last message."""
        message = self._view.last_editable_message(self._users.local_user)
        return self._amend("edit", message, verb="edit", text=text)

    def do_delete(self, arguments: str) -> list[str]:
        """Delete the user's last message."""
        message = self._view.last_editable_message(self._users.local_user)
        return self._amend("redact", message, verb="delete")

    def do_react(self, arguments: str) -> list[str]:
        """React to the last message, or to the last message from a given nick."""
        emoji, _, nick = arguments.partition(" ")
        message = self._view.last_message_from(nick.strip())
        return self._amend("react", message, verb="react to", text=emoji)

    def _amend(
        self, request_name: str, target: JsonObject | None, verb: str, **fields: str
    ) -> list[str]:
        """Send an edit, deletion or reaction. ``verb`` is used in error messages."""
        if target is None:
            return [notice(f"There is no message to {verb}.")]
        self._requests.call(
            request_name,
            f"Could not {verb} the message",
            self._receipts.handle_sent,
            target=target["id"],
            token=new_token(),
            **fields,
        )
        return []

    def do_search(self, words: str) -> list[str]:
        """List the most recent messages that contain all of the given words."""

        def format_result(message: JsonObject) -> list[str]:
            text = format_message(message, show_room=True)
            return [text] if text else []

        self._requests.stream(
            "search",
            "Search failed",
            on_item=format_result,
            words=words,
            limit=MAX_SEARCH_RESULTS,
            display=True,
        )
        return []

    # --- Rooms ------------------------------------------------------------------------

    def do_join(self, room: str) -> list[str]:
        """Switch to a room. For a private room, this also accepts a pending invite."""
        if self._is_ambiguous_room(room):
            return [ambiguous_room_notice(room)]
        try:
            name = any_room_name(room)
        except UsageError as exc:
            return [notice(str(exc))]
        if name.startswith("#"):
            self._join_room(name)
        self._view.open(name)
        lines = [notice(f"You are now in {name}.")]
        if name.startswith("&"):
            lines += self._enter_private_room(name)
        return lines

    def _is_ambiguous_room(self, room: str) -> bool:
        """
        Return whether a room name typed without ``#`` or ``&`` matches a private room.
        """
        name = room.casefold()
        return f"&{name}" in self._private_rooms.by_name and not name.isdecimal()

    def do_rooms(self, arguments: str) -> list[str]:
        """List the rooms, with their user counts and topics."""

        def format_room(room: JsonObject) -> list[str]:
            topic = f": {room['topic']}" if room["topic"] else ""
            return [notice(f"{room['room']} ({room.get('users', 0)} online){topic}")]

        self._requests.stream("rooms", "Could not list the rooms", on_item=format_room)
        return []

    def do_topic(self, text: str) -> list[str]:
        """Set or clear the current room's topic, or show it if there is no argument."""
        if text:
            return self._send_text("topic", "" if text == EMPTY_ARGUMENT else text)
        reply = f"{self._view.current_name} has no topic."

        def check_room(room: JsonObject) -> list[str]:
            nonlocal reply
            if room["room"] == self._view.current_name and room["topic"]:
                reply = f"Topic: {room['topic']}"
            return []

        self._requests.stream(
            "rooms",
            "Could not load the topic",
            on_item=check_room,
            on_end=lambda _: [notice(reply)],
        )
        return []

    def do_mode(self, modes: str) -> list[str]:
        """Change the current room's modes, or show them if there is no argument."""
        self._requests.call(
            "mode",
            "Could not change the modes" if modes else "Could not load the modes",
            lambda result: [notice(line) for line in format_room_modes(result)],
            room=self._view.current_name,
            text=modes or None,
        )
        return []

    def do_kick(self, arguments: str) -> list[str]:
        """Remove a user from the current room."""
        nick, _, reason = arguments.partition(" ")
        self._requests.call(
            "kick",
            f"Could not remove {nick}",
            room=self._view.current_name,
            user=nick,
            text=reason,
        )
        return []

    def do_invite(self, arguments: str) -> list[str]:
        """Invite a user to the current room, optionally sharing its history."""
        nick, *options = arguments.split()
        if options not in ([], ["history"]):
            return [notice("Usage: /invite NICK [history]")]
        fields: JsonObject = {"room": self._view.current_name, "user": nick}
        if options:
            fields["history"] = True
        self._requests.call("invite_to", f"Could not invite {nick}", **fields)
        return []

    # --- Private rooms ----------------------------------------------------------------

    def do_private(self, name: str) -> list[str]:
        """Create a private room and switch to it."""
        self._requests.call(
            "room",
            "Could not create the room",
            self._handle_room_created,
            room=name,
            private=True,
        )
        return []

    def do_recreate(self, nicks: str) -> list[str]:
        """Replace the current private room with a new one for the given users."""
        self._requests.call(
            "room",
            "Could not recreate the room",
            self._handle_room_created,
            room=self._view.current_name,
            recreate=nicks.split(),
        )
        return []

    def do_leave_private(self, room: str) -> list[str]:
        """Give up membership of a private room, or decline an invite to it."""
        self._requests.call("room", f"Could not leave {room}", room=room, leave=True)
        return []

    def _handle_room_created(self, room: JsonObject) -> list[str]:
        self._handle_private_room_update(room)
        return [*self.do_join(room["room"]), notice("Add people with /invite NICK.")]

    def _enter_private_room(self, name: str) -> list[str]:
        """Accept the invite to a private room, if any, and list the room's members."""
        if self._private_rooms.by_name.get(name, {}).get("state") != "invited":
            return self._private_rooms.describe(name)

        def on_joined(room: JsonObject) -> list[str]:
            changes = self._handle_private_room_update(room)
            return changes + self._private_rooms.describe(name)

        self._requests.call(
            "room", f"Could not join {name}", on_joined, room=name, join=True
        )
        return []

    # --- Users ------------------------------------------------------------------------

    def do_who(self, argument: str) -> list[str]:
        """Describe a user, or list the users in a room and the cluster's members."""
        name = argument.casefold() or self._view.current_name
        if name.startswith("&"):
            return self._private_rooms.describe(name)
        if not name.startswith("#"):
            nick = name.removeprefix("@")
            return self._users.whois(nick) or [notice(f"{nick} is not online.")]

        lines = []
        nicks = self._users.names_in(name)
        if nicks:
            lines.append(notice(f"Users in {name}: {', '.join(nicks)}"))
        return lines + self._members.list_by_status()

    def do_mute(self, name: str) -> list[str]:
        """Mute a room or user, and list everything that is muted."""
        self._requests.call(
            "mute",
            f"Could not mute {name}" if name else "Could not load the mute list",
            self._handle_mute_list,
            room=name or None,
        )
        return []

    def do_unmute(self, name: str) -> list[str]:
        """Unmute a room or user, and list everything that is still muted."""
        self._requests.call(
            "unmute", f"Could not unmute {name}", self._handle_mute_list, room=name
        )
        return []

    def do_nick(self, nick: str) -> list[str]:
        """Change the user's nick. The node remembers it across restarts."""
        self._requests.call(
            "nick",
            "Could not change your nick",
            lambda result: [notice(f"You are now known as {result['nick']}.")],
            nick=nick,
        )
        return []

    def do_away(self, reason: str) -> list[str]:
        """Mark the user as away, or clear the away status if no reason is given."""
        self._away_message = reason
        self._requests.call("away", "Could not set your status", text=reason or None)
        return [notice("You are now away." if reason else "You are no longer away.")]

    # --- Other commands ---------------------------------------------------------------

    def do_help(self, arguments: str = "") -> list[str]:
        """List the commands."""
        lines = [notice("Commands (any other text is sent as a message):")]
        for name, command in self.commands.items():
            label = f"{name} {command.usage}"
            lines.append(f"   {label:<{HELP_LABEL_WIDTH}}{command.description}")
        return lines

    def do_quit(self, arguments: str = "") -> list[str]:
        """End the session."""
        self.quit_requested = True
        return []


class SlashCommand(Struct, frozen=True):
    """
    An entry in the table of commands.

    Attributes:
        run: The session method that implements the command.
        usage: The command's arguments, with the optional ones in brackets.
        description: The help text, which should fit on an 80-column screen.
    """

    run: Callable[[Any, str], list[str]]
    usage: str
    description: str

    @property
    def requires_arguments(self) -> bool:
        """Whether the command's first argument is mandatory."""
        return bool(self.usage) and not self.usage.startswith("[")


COMMANDS = {
    "/join": SlashCommand(ChatSession.do_join, "ROOM", "Join a room"),
    "/msg": SlashCommand(ChatSession.do_msg, "NICK TEXT", "Send a direct message"),
    "/me": SlashCommand(ChatSession.do_me, "TEXT", "Send an action, as in /me waves"),
    "/topic": SlashCommand(
        ChatSession.do_topic, "[TEXT]", 'Show or set the topic ("" clears it)'
    ),
    "/edit": SlashCommand(ChatSession.do_edit, "TEXT", "Edit your last message"),
    "/delete": SlashCommand(ChatSession.do_delete, "", "Delete your last message"),
    "/react": SlashCommand(
        ChatSession.do_react, "EMOJI [NICK]", "React to the last message (from NICK)"
    ),
    "/nick": SlashCommand(ChatSession.do_nick, "NICK", "Change your nick"),
    "/away": SlashCommand(
        ChatSession.do_away, "[REASON]", "Set your away message, or clear it"
    ),
    "/mode": SlashCommand(
        ChatSession.do_mode, "[MODES]", "Show or set the room's modes (+m, +o NICK)"
    ),
    "/kick": SlashCommand(
        ChatSession.do_kick, "NICK [REASON]", "Remove a user from the room"
    ),
    "/invite": SlashCommand(
        ChatSession.do_invite,
        "NICK [history]",
        "Invite a user (and share the room's history)",
    ),
    "/private": SlashCommand(ChatSession.do_private, "NAME", "Create a private room"),
    "/leave-private": SlashCommand(
        ChatSession.do_leave_private,
        "&ROOM",
        "Leave a private room or decline an invite",
    ),
    "/recreate": SlashCommand(
        ChatSession.do_recreate,
        "NICK...",
        "Move to a new private room with these users",
    ),
    "/mute": SlashCommand(
        ChatSession.do_mute, "[ROOM|@NICK]", "Mute a room or user, or list muted ones"
    ),
    "/unmute": SlashCommand(
        ChatSession.do_unmute, "ROOM|@NICK", "Unmute a room or user"
    ),
    "/who": SlashCommand(
        ChatSession.do_who, "[NICK]", "Show who is online, or look up a user"
    ),
    "/rooms": SlashCommand(ChatSession.do_rooms, "", "List all rooms"),
    "/search": SlashCommand(ChatSession.do_search, "WORDS", "Search messages"),
    "/help": SlashCommand(ChatSession.do_help, "", "Show this help"),
    "/quit": SlashCommand(ChatSession.do_quit, "", "Quit (also :q or :quit)"),
}
"""The commands that are available in both modes, in the order that /help lists them."""


def not_sent_text(text: str) -> str:
    """
    Format the error for a message that could not be sent.

    The error includes the message's text so that the user can copy it.
    """
    return f'Not sent: "{text}"'


def ambiguous_room_notice(room: str) -> str:
    """Ask the user to choose between the private and public rooms with this name."""
    name = room.casefold()
    return notice(f"Type &{name} for the private room or #{name} for the public one.")
