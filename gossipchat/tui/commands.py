"""
Interpret what the user types: send ordinary text as a message and run slash commands.

To add a command to both modes, add a method to ``ChatSession`` and list it in
``COMMANDS``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    TAB_WIDTH,
    escape_controls,
    format_message,
    format_room_modes,
)
from gossipchat.client.slash import (
    has_embedded_direct_message,
    looks_like_command,
    strip_invisible,
)
from gossipchat.errors import UsageError
from gossipchat.tui.drafts import Draft, Drafts
from gossipchat.tui.notices import ErrorNotice, notice
from gossipchat.tui.requests import (
    PendingRequest,
    PendingRequests,
    ResponseHandler,
    ignore,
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
from gossipchat.types import any_room_name, is_blank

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

MULTILINE_COMMANDS = ("/say", "/msg", "/query")
"""The commands that accept several lines, and send each of them as a message."""

SWITCHING_COMMANDS = ("/join", "/go", "/query", "/private", "/recreate")
"""The commands that decide which conversation the next message goes to."""

MAX_INPUT_LINES = 1000
"""Maximum number of messages that one press of Enter sends."""

NEWLINE_SYMBOL = "↵"
"""How a pasted line break is displayed in the input box, which has only one row."""

EMPTY_ARGUMENT = '""'
"""What the user types to pass an empty string to a command, as in a shell."""

VERBATIM_HINT = "To send the text as it is, start it with /say."

HELP_LABEL_WIDTH = 24


class ChatSession:
    """
    One user's session with a node, independent of how it is displayed.

    The caller edits ``draft`` and calls ``submit_draft``, or passes complete lines to
    ``handle_input``. It also passes in each response from the node. In every case, the
    session returns the lines to display. Each ``do_*`` method implements a slash
    command: it takes the text after the command's name and returns the lines to
    display.

    Args:
        send: A function that sends a request and returns its ID (``Client.send``).
        greeting: The node's greeting, which identifies the node and its default user.
        since: The position of the node's latest message, in order of arrival. The
            session subscribes to all later messages.

    Attributes:
        has_input_history: Whether the user can press Up to recall a refused message.
        may_be_in_wrong_room: Whether the last input may have been an attempt to switch
            rooms that has not succeeded. The next message is then held back, because
            the user may have written it for the other room.
    """

    def __init__(
        self, send: Callable[..., int], greeting: JsonObject, since: int = 0
    ) -> None:
        self.quit_requested = False
        self.has_input_history = False
        self.may_be_in_wrong_room = False
        self.commands = COMMANDS
        self._drafts = Drafts()
        self._rooms_being_created = 0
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
        return self._format_prompt(self._receipts.last_sent_count)

    @property
    def draft(self) -> Draft:
        """The input box and input history of the current conversation."""
        return self._drafts.of(self._view.current_name)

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

    def wait_for_startup(self) -> None:
        """Keep ``pending_count`` above zero until the private rooms are known."""
        self._requests.call("version", "Could not reach the node")

    def submit_draft(self) -> list[str]:
        """Handle Enter in the input box and return the lines to display."""
        return self.handle_input(self.draft.submit())

    def describe_unsent(self) -> list[str]:
        """List the text that would otherwise be lost when the session ends."""
        labeled = [(f"Unsent in {name}", text) for name, text in self._drafts.unsent]
        labeled += [
            (f"Possibly unsent in {outgoing.conversation}", outgoing.text)
            for outgoing in self._drafts.unconfirmed
        ]
        return [
            notice(f"{label}: {line.expandtabs(TAB_WIDTH)}")
            for label, text in labeled
            for line in split_messages(text)
        ]

    def handle_input(self, text: str) -> list[str]:
        """
        Handle text that the user has entered and return the lines to display.

        The text has several lines if it was pasted. They all go to one recipient, which
        is the current conversation unless the first line names another.

        A command can depend on the result of the previous one. When the input is
        scripted, wait until ``pending_count`` is zero before passing in the next line.
        """
        lines = split_messages(text)
        if not lines:
            return []
        first_line = strip_invisible(lines[0])
        if len(lines) == 1 and first_line in VI_QUIT_COMMANDS:
            return self.do_quit()

        problem = self._find_problem(lines)
        if problem is not None:
            if self._is_stray_command(first_line):
                self.may_be_in_wrong_room = True
            return self._hold_back(text, problem)
        command = _command_name(first_line)
        if self.may_be_in_wrong_room and command in ("", "/me", "/say"):
            self.may_be_in_wrong_room = False
            name = self._view.current_name
            return self._hold_back(
                text, f"a command failed, and you are still in {name}."
            )
        if command:
            return self._run_command(strip_invisible(text).rstrip())
        if first_line.startswith("/") and COMMAND_PATTERN.match(first_line[1:]):
            # The command is escaped: "//me" sends the text "/me".
            lines[0] = first_line[1:]
        return self._send_messages(lines)

    def _hold_back(self, text: str, reason: str) -> list[str]:
        self.draft.remember(text, is_unsent=True)
        hint = self._recall_hint(self._view.current_name)
        return [ErrorNotice(notice(f"Not sent: {reason}")), *hint]

    def _find_problem(self, lines: list[str]) -> str | None:
        """Explain why input might reach the wrong people, or return None."""
        command = _command_name(lines[0])
        if self._rooms_being_created and command != "/quit":
            return "the new room is still being created."
        if len(lines) > MAX_INPUT_LINES:
            return (
                f"you pasted {len(lines)} lines, and the limit is {MAX_INPUT_LINES}. To"
                " send a whole file, run `gossipchat say ROOM - < FILE`."
            )
        if command == "/say":
            return None
        if command and len(lines) > 1 and command not in MULTILINE_COMMANDS:
            return f"{command} does not accept several lines. {VERBATIM_HINT}"
        for number, line in enumerate(lines, start=1):
            if command and number == 1:
                is_stray = has_embedded_direct_message(line, self._is_person)
            else:
                is_stray = self._is_stray_command(line)
            if is_stray:
                subject = f"line {number}" if len(lines) > 1 else "this"
                return f"{subject} looks like a command. {VERBATIM_HINT}"
        return None

    def _is_stray_command(self, line: str) -> bool:
        """Return whether a line that would be sent was probably meant as a command."""
        match line.casefold().split(maxsplit=2):
            case ["msg", nick, _] if self._is_person(nick.removeprefix("@")):
                return True  # The slash is missing.
        names = {*self.commands, *ALIASES, *ALIASES.values()}
        if looks_like_command(line, names):
            return True
        return has_embedded_direct_message(line, self._is_person)

    def _is_person(self, name: str) -> bool:
        """Return whether a name belongs to an online user or to a node."""
        node_names = map(str.casefold, self._members.by_name)
        return self._users.is_online(name) or name.casefold() in node_names

    def _run_command(self, text: str) -> list[str]:
        typed_name, *rest = text.split(maxsplit=1)
        arguments = "".join(rest)
        name = _command_name(text)
        command = self.commands.get(name)
        is_path = "/" in name[1:]
        # A successful switch resets this. An unknown command may be a mistyped /join.
        may_switch = (command is None and not is_path) or name in SWITCHING_COMMANDS
        self.may_be_in_wrong_room = may_switch and bool(arguments)
        if command is None:
            if arguments and self.has_input_history:
                self.draft.remember(text, is_unsent=True)
            hint = VERBATIM_HINT if is_path else "Type /help for a list."
            return [notice(f"Unknown command {typed_name}. {hint}")]
        if command.requires_arguments and not arguments:
            return [notice(f"Usage: {typed_name} {command.usage}")]
        if typed_name.lower() in ("/ignore", "/unignore") and arguments[:1].isalnum():
            # A bare name is a nick to irssi's /ignore, but a room to /mute.
            arguments = f"@{arguments}"
        return command.run(self, arguments)

    def _format_prompt(self, status: str = "") -> str:
        line_count = len(split_messages(self.draft.text))
        if line_count > 1:
            status = f"({line_count} lines)"
        name = escape_controls(self._view.current_name)
        return f"{name} {status}> " if status else f"{name}> "

    # --- Sending ----------------------------------------------------------------------

    def _send_messages(
        self, lines: list[str], conversation: str | None = None
    ) -> list[str]:
        """Send messages to a direct conversation, or by default to the current one."""
        output = []
        for line in lines:
            output += self._send_text("say", line, conversation)
        return output

    def _send_request(
        self,
        request_name: str,
        failure_text: str,
        on_end: ResponseHandler,
        **fields: str,
    ) -> None:
        """Send a request with text in it, and keep the text if the node refuses it."""
        retry_input = self._retry_input(
            request_name, fields["text"], fields.get("room")
        )
        outgoing = self._drafts.start_sending(self._view.current_name, retry_input)

        def finish(response: JsonObject) -> list[str]:
            is_refused = "error" in response
            self._drafts.finish_sending(outgoing, is_refused=is_refused)
            hint = self._recall_hint(outgoing.conversation) if is_refused else []
            return [*on_end(response), *hint]

        self._requests.stream(
            request_name, failure_text, ignore, finish, token=new_token(), **fields
        )

    def _retry_input(self, request_name: str, text: str, room: str | None) -> str:
        """Return the input that repeats a request from the current conversation."""
        if room is not None and room != self._view.current_name:
            return f"/msg {room.removeprefix('@')} {text}"
        if request_name != "say":
            return f"/{request_name} {text or EMPTY_ARGUMENT}"
        is_special = strip_invisible(text).startswith(("/", ":"))
        return f"/say {text}" if is_special or self._is_stray_command(text) else text

    def _recall_hint(self, conversation: str) -> list[str]:
        if not self.has_input_history:
            return []
        is_current = conversation == self._view.current_name
        where = "" if is_current else f" in {conversation}"
        return [notice(f"Press Up{where} to get your text back.")]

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

        def on_end(response: JsonObject) -> list[str]:
            if "error" in response:
                return []
            if conversation is not None:
                return self._handle_direct_message_sent(conversation, response["ok"])
            return self._receipts.handle_sent(response["ok"])

        name = conversation or self._view.current_name
        self._send_request(
            request_name, not_sent_text(name, text), on_end, room=name, text=text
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

    def do_say(self, text: str) -> list[str]:
        """Send text as it is, even if it looks like a command."""
        return self._send_messages(split_messages(text))

    def do_me(self, text: str) -> list[str]:
        """Send an IRC-style action, which is displayed as ``* anna waves``."""
        return self._send_text("me", text)

    def do_msg(self, arguments: str) -> list[str]:
        """Send a direct message without leaving the current conversation."""
        nick, text = self._members.split_recipient(arguments)
        is_room = nick.startswith(("#", "&"))
        # In the web UI, "/msg bob" opens the conversation, so the user may expect their
        # next message to go to Bob.
        self.may_be_in_wrong_room = is_room or not text
        if not text:
            return [notice("Usage: /msg NICK TEXT")]
        if is_room:
            return [notice(f"/msg is for direct messages. Use /join {nick} instead.")]
        conversation = self._users.direct_conversation(nick.removeprefix("@"))
        return self._send_messages(split_messages(text.strip()), conversation)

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
        if message is None:
            return [notice("There is no message to edit.")]
        self._send_request(
            "edit",
            "Could not edit the message",
            lambda response: self._receipts.handle_sent(response.get("ok", {})),
            target=message["id"],
            text=text,
        )
        return []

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
        """Send a deletion or reaction. ``verb`` is used in error messages."""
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
        self.may_be_in_wrong_room = False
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
        self._create_room("Could not create the room", room=name, private=True)
        return []

    def do_recreate(self, nicks: str) -> list[str]:
        """Replace the current private room with a new one for the given users."""
        self._create_room(
            "Could not recreate the room",
            room=self._view.current_name,
            recreate=nicks.split(),
        )
        return []

    def do_leave_private(self, room: str) -> list[str]:
        """Give up membership of a private room, or decline an invite to it."""
        self._requests.call("room", f"Could not leave {room}", room=room, leave=True)
        return []

    def _create_room(self, failure_text: str, **fields: object) -> None:
        """Create a private room. Until it is open, no input is accepted."""
        origin = self.draft

        def on_end(response: JsonObject) -> list[str]:
            self._rooms_being_created -= 1
            if "error" in response:
                return []
            room = response["ok"]
            self._handle_private_room_update(room)
            if self.draft is not origin:
                # Switching now would redirect the rest of what the user is typing.
                return [notice(f"Created {room['room']}.")]
            hint = notice("Add people with /invite NICK.")
            return [*self.do_join(room["room"]), hint]

        self._rooms_being_created += 1
        self._requests.stream("room", failure_text, ignore, on_end, **fields)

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
    "/say": SlashCommand(
        ChatSession.do_say, "TEXT", "Send text that looks like a command"
    ),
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


def split_messages(text: str) -> list[str]:
    """Split input into its non-blank lines, keeping their indentation."""
    return [line.rstrip() for line in text.split("\n") if not is_blank(line)]


def not_sent_text(conversation: str, text: str) -> str:
    """
    Format the error for a message that could not be sent.

    The error includes the message's text so that the user can copy it.
    """
    return f'Not sent to {conversation}: "{text}"'


def ambiguous_room_notice(room: str) -> str:
    """Ask the user to choose between the private and public rooms with this name."""
    name = room.casefold()
    return notice(f"Type &{name} for the private room or #{name} for the public one.")


def _command_name(text: str) -> str:
    """Return the canonical name of the command that starts the text, or ``""``."""
    text = strip_invisible(text)
    if not COMMAND_PATTERN.match(text):
        return ""
    name = text.split(maxsplit=1)[0].lower()
    return ALIASES.get(name, name)
