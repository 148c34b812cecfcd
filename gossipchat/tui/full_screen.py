"""
The commands, key bindings and panels of the full-screen mode.

To add a command, list it in ``FULL_SCREEN_COMMANDS``. To add a key, list it in
``KEY_BINDINGS``. This module does not depend on urwid; ``display`` connects it to the
screen.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import escape_controls, format_message
from gossipchat.client.terminal import DEFAULT_COLUMNS
from gossipchat.errors import UsageError
from gossipchat.tui.commands import (
    COMMANDS,
    HELP_LABEL_WIDTH,
    LOBBY,
    ChatSession,
    SlashCommand,
    ambiguous_room_notice,
    not_sent_text,
    split_messages,
)
from gossipchat.tui.conversations import SHORTCUT_COUNT, ConversationList, Row
from gossipchat.tui.notices import NOTICE_PREFIX, ErrorNotice, notice
from gossipchat.tui.render import (
    MAX_ROW_CHARACTERS,
    ClusterSummary,
    clock_time,
    count_missing_entries,
    member_table,
    member_table_title,
)
from gossipchat.tui.requests import ResponseHandler, ignore
from gossipchat.tui.views import ConversationView, conversation_of
from gossipchat.types import conversation_name, escape_invisible

MAX_SEARCH_RESULTS = 100

MIN_HELP_TEXT_WIDTH = 10

CONVERSATION_COMMAND_PATTERN = re.compile("/(j|join|go|win|w|part|mute|unmute) ")
"""The commands whose argument is completed as a conversation name instead of a nick."""

PLACEHOLDER_KINDS = {"say": "say", "me": "emote"}
"""The requests whose message is displayed before the node responds, with its kind."""


class PanelRow(NamedTuple):
    """A row in a panel, with the action to run when the user presses Enter on it."""

    row: Row
    on_select: Callable[[], object] | None = None


class Panel(Struct, eq=False, kw_only=True):
    """A list that temporarily replaces the timeline. Typing filters the list."""

    title: str
    prompt: str
    get_rows: Callable[[str], list[PanelRow]]
    """Returns the rows that match the filter text."""
    on_filter_changed: Callable[[str], None] = lambda text: None
    filter_text: str = ""
    selected_index: int = 0


class FullScreenSession(ChatSession):
    """
    A chat session with several open conversations and an optional panel.

    Unlike the base class, it adds its output to the current conversation's timeline, so
    ``handle_input`` and ``handle_response`` return no lines. The display reads the
    attributes below after each event.

    Attributes:
        conversations: The open conversations.
        panel: The panel that is open, if any.
        panel_columns: The width that is available to a panel. The display sets this.
        bare_view_requested: Whether the user has asked for unformatted text to copy.
        notifications_enabled: Whether to notify the user of mentions and direct
            messages.
    """

    conversations: ConversationList

    def __init__(
        self, send: Callable[..., int], greeting: JsonObject, since: int = 0
    ) -> None:
        self.panel: Panel | None = None
        self.panel_columns = DEFAULT_COLUMNS
        self.bare_view_requested = False
        self.notifications_enabled = True
        self._ctrl_c_pressed = False
        self._joined = [LOBBY]
        self._node_status: JsonObject = {}
        self._known_rooms: dict[str, JsonObject] = {}
        """Every room that the node has listed, whether or not it is open."""

        # This logs in, which uses the attributes above.
        super().__init__(send, greeting, since)
        self.has_input_history = True
        self.commands = {**COMMANDS, **FULL_SCREEN_COMMANDS}
        self._load_rooms()
        self._load_unread_counts(greeting["nick"])
        self._requests.subscribe("status", self._handle_status, follow=True)

    @property
    def prompt(self) -> str:
        """The prompt of the open panel, or else of the current conversation."""
        return self.panel.prompt if self.panel is not None else self._format_prompt()

    @property
    def cluster_summary(self) -> ClusterSummary:
        """The state of the cluster, for the status bar."""
        return ClusterSummary(
            member_count=len(self._members.names),
            offline_names=self._members.dead_names,
            suspect_names=self._members.suspect_names,
            missing_count=count_missing_entries(self._node_status),
        )

    @property
    def unsent_count(self) -> int:
        """The number of messages that the node has not yet acknowledged."""
        return self._requests.unsent_count

    def handle_response(self, response: JsonObject) -> list[str]:
        """Handle a response from the node, adding any output to the timeline."""
        self._add_to_timeline(super().handle_response(response))
        return []

    def handle_input(self, text: str) -> list[str]:
        """Handle text from the input box, adding any output to the timeline."""
        self._ctrl_c_pressed = False
        self._add_to_timeline(super().handle_input(text))
        return []

    def handle_ctrl_c(self) -> None:
        """
        Close the panel or clear the input box.

        If there is nothing to cancel, explain how to quit, and quit on the next Ctrl-C.
        """
        if self.panel is not None:
            self.panel = None
        elif self.draft.text:
            self._ctrl_c_pressed = False
            self._set_draft_aside()
        else:
            self.quit_requested = self._ctrl_c_pressed
            self._ctrl_c_pressed = True
            self.show_notice("Press Ctrl-C again or type /quit to quit.")

    def _set_draft_aside(self) -> None:
        if self.draft.text.strip():
            self._add_to_timeline(self._recall_hint(self.conversations.current_name))
        self.draft.set_aside()

    def show_notice(self, text: str) -> None:
        """Add a notice to the current conversation."""
        self._add_to_timeline([notice(text)])

    def refresh_delivery_status(self) -> None:
        """
        Request a receipt for the latest message that has not reached every member.

        The ``receipts`` stream reports on a message for only a limited time, so later
        deliveries have to be polled.
        """
        message_id = self.conversations.last_undelivered_id
        if message_id is None:
            return

        def on_receipt(receipt: JsonObject) -> list[str]:
            return self.conversations.handle_receipt({**receipt, "id": message_id})

        self._request_receipt(message_id, on_receipt)

    def _add_to_timeline(self, lines: Iterable[str]) -> None:
        for line in lines:
            needs_time = line.startswith(NOTICE_PREFIX)
            text = f"{datetime.now():%H:%M} {line}" if needs_time else line
            is_error = isinstance(line, ErrorNotice)
            self.conversations.current.add_notice(text, is_error=is_error)

    # --- Overridden hooks -------------------------------------------------------------

    def _create_view(self) -> ConversationView:
        self.conversations = ConversationList(self._requests, self._users, self._drafts)
        return self.conversations

    def _joined_rooms(self) -> list[str]:
        return self._joined

    def _handle_user_update(self, user: JsonObject) -> list[str]:
        self.conversations.handle_user_update(self._users.previous_state(user), user)
        return super()._handle_user_update(user)

    def _handle_private_room_update(self, room: JsonObject) -> list[str]:
        self._known_rooms.setdefault(room["room"], {"topic": ""})
        self.conversations.handle_private_room_update(room)
        return super()._handle_private_room_update(room)

    def _handle_receipt(self, receipt: JsonObject) -> list[str]:
        return self.conversations.handle_receipt(receipt)

    def _handle_mute_list(self, result: JsonObject) -> list[str]:
        self.conversations.reload()
        return super()._handle_mute_list(result)

    def _send_text(
        self, request_name: str, text: str, conversation: str | None = None
    ) -> list[str]:
        """Send text, and display it immediately as a placeholder."""
        name = conversation or self.conversations.resolve_send_target()
        if request_name not in PLACEHOLDER_KINDS:
            return super()._send_text(request_name, text, conversation)
        placeholder = self.conversations.add_placeholder(
            name,
            kind=PLACEHOLDER_KINDS[request_name],
            text=text,
            time=datetime.now(UTC).isoformat(),
        )

        def on_end(response: JsonObject) -> list[str]:
            if "error" in response:
                self.conversations.remove_item(placeholder)
                return []
            self.conversations.confirm_placeholder(placeholder, response["ok"])
            if name.startswith("@"):
                return self._handle_direct_message_sent(name, response["ok"])
            return []

        self._send_request(
            request_name, not_sent_text(name, text), on_end, room=name, text=text
        )
        return []

    # --- Loading state from the node --------------------------------------------------

    def _load_rooms(self) -> None:
        self._requests.stream(
            "rooms", "Could not list the rooms", on_item=self._handle_room
        )

    def _handle_room(self, room: JsonObject) -> list[str]:
        self._known_rooms[room["room"]] = room
        conversation = self.conversations.by_name.get(room["room"])
        if conversation is not None:
            conversation.topic = room["topic"]
        return []

    def _load_unread_counts(self, nick: str) -> None:
        """
        Load the unread counts and subscribe to changes in the read marks.

        The node does not count mentions, so they are first found by searching for the
        user's nick.
        """

        def follow_read_marks(response: JsonObject) -> list[str]:
            on_mark = self.conversations.handle_read_mark
            self._requests.subscribe("marks", on_mark, follow=True)
            return []

        self._search(
            nick,
            "Could not load your mentions",
            on_item=self.conversations.record_earlier_mention,
            on_end=follow_read_marks,
        )

    def _search(
        self,
        words: str,
        failure_text: str,
        on_item: ResponseHandler,
        on_end: ResponseHandler = ignore,
    ) -> None:
        self._requests.stream(
            "search",
            failure_text,
            on_item,
            on_end,
            words=words,
            limit=MAX_SEARCH_RESULTS,
            display=True,
        )

    def _request_receipt(self, message_id: str, on_receipt: ResponseHandler) -> None:
        self._requests.call(
            "receipt",
            "Could not check the delivery status",
            on_receipt,
            target=message_id,
        )

    def _handle_status(self, status: JsonObject) -> list[str]:
        """Store the node's status and report any warnings that are new."""
        previous_warnings = self._node_status.get("warnings", ())
        self._node_status = status
        lines: list[str] = []
        for warning in status["warnings"]:
            if warning not in previous_warnings:
                member = warning["member"]
                label = f"Warning ({escape_invisible(member)})" if member else "Warning"
                text = f"{label}: {warning['text']}"
                lines.append(ErrorNotice(notice(text)))
        return lines

    # --- Switching conversations ------------------------------------------------------

    def do_join(self, room: str) -> list[str]:
        """Switch to a room. For a private room, this also accepts a pending invite."""
        if self._is_ambiguous_room(room):
            return [ambiguous_room_notice(room)]
        # Add the prefix so that a numeric name is not mistaken for a tab number.
        errors = self.do_go(room if room.startswith(("#", "&", "@")) else f"#{room}")
        if errors or not room.startswith("&"):
            return errors
        return self._enter_private_room(self.conversations.current_name)

    def do_go(self, target: str = "") -> list[str]:
        """Switch to a conversation by name or number, or open a list to choose from."""
        if not target:
            self._load_rooms()
            self.panel = Panel(
                title="Go to a room or person",
                prompt="Go to> ",
                get_rows=self._switcher_rows,
            )
            return []

        self.panel = None
        if self._is_ambiguous_room(target):
            return [ambiguous_room_notice(target)]
        if target in ("c", "close") and f"#{target}" not in self._known_rooms:
            return self.do_part("")  # This is irssi's "/window close".
        try:
            name = self._resolve_conversation(target)
        except UsageError as exc:
            return [notice(str(exc))]
        self._switch_to(name)
        return []

    def do_query(self, arguments: str) -> list[str]:
        """Open a direct conversation, and send any text that follows the nick."""
        nick, text = self._members.split_recipient(f"{arguments} ")
        errors = self.do_go("@" + nick.removeprefix("@"))
        if errors or not text.strip():
            return errors
        return self._send_messages(split_messages(text.strip()))

    def do_part(self, room: str) -> list[str]:
        """Close a conversation. If it is a public room, also leave it."""
        name = room.casefold() or self.conversations.current_name
        if name[0].isalnum():
            name = f"#{name}"
        if name not in self.conversations.by_name:
            return [notice(f"You are not in {name}.")]
        if len(self.conversations.by_name) == 1:
            return [
                notice("You can't close your last conversation. Use /quit to quit.")
            ]
        self.conversations.close(name)
        self.may_be_in_wrong_room = False
        if name in self._joined:
            self._joined.remove(name)
            self._requests.call("part", f"Could not leave {name}", room=name)
        return []

    def go_to_next_unread(self) -> None:
        """Switch to the most important conversation that has unread messages."""
        name = self.conversations.next_unread()
        if name is not None:
            self.do_go(name)

    def go_to_adjacent(self, step: int) -> None:
        """
        Switch to the next conversation if ``step`` is 1, or the previous if it is -1.
        """
        self.do_go(self.conversations.adjacent(step))

    def _resolve_conversation(self, target: str) -> str:
        """
        Convert a conversation's number or typed name to its canonical name.

        Raises:
            UsageError: The name is invalid, or no conversation has the number.
        """
        if target.isdecimal():
            conversation = self.conversations.find_by_number(int(target))
            if conversation is None:
                raise UsageError(f"There is no conversation number {target}.")
            return conversation.name
        name = conversation_name(target)
        is_unprefixed = not target.startswith(("#", "&", "@"))
        if is_unprefixed and name not in self.conversations.by_name:
            # "/go bob" must not open a public room that passes for the conversation
            # with Bob, even if somebody has created such a room.
            direct_name = f"@{target.casefold()}"
            if direct_name in self.conversations.by_name or self._is_person(target):
                name = conversation_name(direct_name)
        if name.startswith("@") and name not in self.conversations.by_name:
            return self._users.direct_conversation(name.removeprefix("@"))
        return name

    def _switch_to(self, name: str) -> None:
        self.conversations.open(name)
        self.may_be_in_wrong_room = False
        if name.startswith("#") and name not in self._joined:
            self._joined.append(name)
            self._join_room(name)
        conversation = self.conversations.current
        if name in self._known_rooms and not conversation.topic:
            conversation.topic = self._known_rooms[name]["topic"]

    def _switcher_rows(self, filter_text: str) -> list[PanelRow]:
        return [
            PanelRow([("", f" {escape_controls(name)}")], partial(self.do_go, name))
            for name in self._all_conversation_names()
            if filter_text.casefold() in name.casefold()
        ]

    # --- Tab completion ---------------------------------------------------------------

    def completions(self, text: str, cursor: int) -> list[tuple[str, int]]:
        """
        Complete the word before the cursor.

        Returns:
            The new input text and cursor position for each candidate.
        """
        start = text.rfind(" ", 0, cursor) + 1
        word = text[start:cursor].casefold()
        if not word:
            return []
        candidates, suffix = self._completion_candidates(
            text, word, is_first=start == 0
        )
        prefixes = (word, f"#{word}", f"&{word}", f"@{word}")
        results = []
        for candidate in candidates:
            if candidate.casefold().startswith(prefixes):
                before_cursor = text[:start] + candidate + suffix
                results.append((before_cursor + text[cursor:], len(before_cursor)))
        return results

    def _completion_candidates(
        self, text: str, word: str, *, is_first: bool
    ) -> tuple[list[str], str]:
        """Return the names that a word could complete to, and the text to append."""
        if is_first and word.startswith("/"):
            return list(self.commands), " "
        if word.startswith(("#", "&")):
            return self._listed_conversation_names(), " "
        if word.startswith("@"):
            return [f"@{nick}" for nick in self._other_nicks()], " "
        if CONVERSATION_COMMAND_PATTERN.match(text):
            return self._all_conversation_names(), " "
        return self._other_nicks(), ": " if is_first else " "

    def _listed_conversation_names(self) -> list[str]:
        return _unique([*self.conversations.by_name, *self._known_rooms])

    def _all_conversation_names(self) -> list[str]:
        direct_names = [f"@{nick}" for nick in self._other_nicks()]
        return _unique([*self._listed_conversation_names(), *direct_names])

    def _other_nicks(self) -> list[str]:
        """List other users and members, starting with the most recent senders."""
        messages = self.conversations.current.messages_newest_first()
        recent_senders = [message["nick"] for message in messages]
        nicks = _unique([*recent_senders, *self._users.nicks, *self._members.names])
        return [nick for nick in nicks if nick != self._users.local_user.nick]

    # --- Panels -----------------------------------------------------------------------

    def do_search(self, words: str = "") -> list[str]:
        """Open a panel that searches all messages as the user types."""
        results: list[JsonObject] = []
        current_query = ""

        def add_result(query: str, message: JsonObject) -> list[str]:
            # Results for an earlier query can still be arriving.
            if query == current_query:
                results.append(message)
            return []

        def start_search(query: str) -> None:
            nonlocal current_query
            current_query = query
            results.clear()
            if query.strip():
                self._search(query, "Search failed", partial(add_result, query))

        def get_rows(query: str) -> list[PanelRow]:
            return [
                PanelRow(_search_result_row(message), partial(self._jump_to, message))
                for message in reversed(results)
            ]

        self.panel = Panel(
            title="Search messages · Enter to open, Esc to close",
            prompt="Search> ",
            get_rows=get_rows,
            on_filter_changed=start_search,
            filter_text=words,
        )
        start_search(words)
        return []

    def _jump_to(self, message: JsonObject) -> None:
        self.do_go(conversation_of(message))
        self.conversations.jump_to_message(message)

    def do_cluster(self, arguments: str = "") -> list[str]:
        """Open a panel of members, showing which ones have the user's last message."""
        last_sent = self.conversations.last_sent
        sent_at = clock_time(last_sent.message["time"]) if last_sent else ""
        delivered_to: list[str] | None = None

        def on_receipt(receipt: JsonObject) -> list[str]:
            nonlocal delivered_to
            delivered_to = receipt["have"]
            return []

        def get_rows(filter_text: str) -> list[PanelRow]:
            members = [
                member
                for name, member in self._members.by_name.items()
                if filter_text.casefold() in name.casefold()
            ]
            header, rows = member_table(
                members, self._node_status, sent_at, delivered_to, self.panel_columns
            )
            member_rows = [
                PanelRow(row, partial(self.do_go, f"@{name}"))
                for name, row in rows.items()
            ]
            return [PanelRow(header), *member_rows]

        # List the members again to get their current round-trip times.
        self._requests.stream(
            "members", "Could not list the members", on_item=self._members.handle_update
        )
        if last_sent is not None:
            self._request_receipt(last_sent.message["id"], on_receipt)
        self.panel = Panel(
            title=member_table_title(self._members.by_name.values(), self._node_status),
            prompt="Filter members> ",
            get_rows=get_rows,
            selected_index=1,  # Skip the header.
        )
        return []

    def do_help(self, arguments: str = "") -> list[str]:
        """Open a panel that lists the keys and commands."""
        self.panel = Panel(
            title="Help · Page Down for more, Esc to close",
            prompt="Filter help> ",
            get_rows=self._help_rows,
        )
        return []

    def _help_rows(self, filter_text: str) -> list[PanelRow]:
        entries: list[tuple[str, str, Callable[[], object] | None]] = [
            (binding.label, binding.description, None) for binding in KEY_BINDINGS
        ]
        for name, command in self.commands.items():
            on_select = partial(self._prefill_command, name)
            entries.append((f"{name} {command.usage}", command.description, on_select))
        rows = [
            PanelRow(row, action)
            for label, description, action in entries
            if filter_text.casefold() in f"{label} {description}".casefold()
            for row in _help_entry(label, description, self.panel_columns)
        ]

        # People often type a whole command while they are reading its help.
        name, _, arguments = filter_text.partition(" ")
        if not rows and name in self.commands and arguments.strip():
            run = partial(self._run_from_help, filter_text)
            entry = _help_entry(
                name, "Press Enter to run this command", self.panel_columns
            )
            return [PanelRow(row, run) for row in entry]
        return rows

    def _prefill_command(self, name: str) -> None:
        while self.draft.text:
            self._set_draft_aside()
        self.draft.text = f"{name} "

    def _run_from_help(self, text: str) -> None:
        self.draft.remember(text, is_unsent=False)
        self.handle_input(text)

    # --- Other commands ---------------------------------------------------------------

    def do_bare(self, arguments: str = "") -> list[str]:
        """Show recent messages as unformatted text, which is easier to copy."""
        self.bare_view_requested = True
        return []

    def do_notify(self, setting: str) -> list[str]:
        """Turn notifications off if the argument is ``off``, and on otherwise."""
        self.notifications_enabled = setting != "off"
        state = "on" if self.notifications_enabled else "off"
        return [notice(f"Notifications are {state}.")]


class KeyBinding(NamedTuple):
    """
    A keyboard shortcut and its entry in the help panel.

    Attributes:
        label: The name of the key, as the help panel shows it.
        description: The help text.
        keys: urwid's names for the keys. This is empty if the entry only documents a
            key that is handled elsewhere, such as the scrolling keys in ``display``.
        action: The function to call with the session when one of the keys is pressed.
    """

    label: str
    description: str
    keys: tuple[str, ...] = ()
    action: Callable[[FullScreenSession], object] = lambda session: None


KEY_BINDINGS = (
    KeyBinding("Tab", "Complete a nick, room or command"),
    KeyBinding("Up, Down", "Recall earlier input in this conversation"),
    KeyBinding("Page Up, Page Down", "Scroll (or use the mouse wheel)"),
    KeyBinding("End", "Jump to latest"),
    KeyBinding("Alt-U", "Jump to first unread"),
    KeyBinding(
        "Alt-A",
        "Next unread conversation",
        keys=("meta a",),
        action=FullScreenSession.go_to_next_unread,
    ),
    KeyBinding("Alt-1 to Alt-0", "Go to conversation 1-10"),
    KeyBinding(
        "Alt-Left, Ctrl-P",
        "Previous conversation",
        keys=("meta left", "ctrl p"),
        action=partial(FullScreenSession.go_to_adjacent, step=-1),
    ),
    KeyBinding(
        "Alt-Right, Ctrl-N",
        "Next conversation",
        keys=("meta right", "ctrl n"),
        action=partial(FullScreenSession.go_to_adjacent, step=1),
    ),
    KeyBinding(
        "Alt-G",
        "Go to a room or person",
        keys=("meta g",),
        action=FullScreenSession.do_go,
    ),
    KeyBinding(
        "Ctrl-R",
        "Search messages",
        keys=("ctrl r",),
        action=FullScreenSession.do_search,
    ),
    KeyBinding(
        "Alt-C",
        "Show cluster members",
        keys=("meta c",),
        action=FullScreenSession.do_cluster,
    ),
    KeyBinding(
        "Alt-L",
        "Show text for copying",
        keys=("meta l",),
        action=FullScreenSession.do_bare,
    ),
    KeyBinding(
        "Alt-H, F1",
        "Show this help",
        keys=("meta h", "f1"),
        action=FullScreenSession.do_help,
    ),
    KeyBinding("Esc", "Close or cancel"),
    KeyBinding("Ctrl-C twice", "Quit"),
)

KEY_ACTIONS: dict[str, Callable[[FullScreenSession], object]] = {
    **{key: binding.action for binding in KEY_BINDINGS for key in binding.keys},
    **{
        f"meta {number % 10}": partial(FullScreenSession.do_go, target=str(number))
        for number in range(1, SHORTCUT_COUNT + 1)
    },
}
"""The action for each key, by urwid's name for the key."""

FULL_SCREEN_COMMANDS = {
    "/join": SlashCommand(FullScreenSession.do_join, "ROOM", "Join a room"),
    "/go": SlashCommand(
        FullScreenSession.do_go, "[NAME|NUMBER]", "Go to a room or person"
    ),
    "/query": SlashCommand(
        FullScreenSession.do_query, "NICK [TEXT]", "Open a direct message"
    ),
    "/part": SlashCommand(
        FullScreenSession.do_part, "[ROOM]", "Leave a room or close a conversation"
    ),
    "/search": SlashCommand(FullScreenSession.do_search, "[WORDS]", "Search messages"),
    "/cluster": SlashCommand(
        FullScreenSession.do_cluster, "", "Show cluster members and delivery status"
    ),
    "/bare": SlashCommand(FullScreenSession.do_bare, "", "Show text for copying"),
    "/notify": SlashCommand(
        FullScreenSession.do_notify, "[on|off]", "Turn notifications on or off"
    ),
    "/help": SlashCommand(FullScreenSession.do_help, "", "Show this help"),
}
"""The commands that the full-screen mode adds to ``COMMANDS`` or overrides."""


def _search_result_row(message: JsonObject) -> Row:
    # Only the start is visible, and the rows are rebuilt on every redraw.
    start = (message.get("edited") or message["text"])[:MAX_ROW_CHARACTERS]
    shortened = {**message, "text": start, "edited": message.get("edited") and start}
    text = format_message(shortened, show_room=True) or ""
    first_line = text.partition("\n")[0]
    return [("", f" {first_line}")]


def _help_entry(label: str, description: str, columns: int) -> list[Row]:
    """Lay out a label and its description, which is wrapped on a narrow screen."""
    width = max(MIN_HELP_TEXT_WIDTH, columns - HELP_LABEL_WIDTH - 1)
    return [
        [("bold", f" {'' if index else label:<{HELP_LABEL_WIDTH}}"), ("", line)]
        for index, line in enumerate(textwrap.wrap(description, width))
    ]


def _unique(names: Iterable[str]) -> list[str]:
    """Remove duplicates, keeping the first occurrence of each name."""
    return list(dict.fromkeys(names))
