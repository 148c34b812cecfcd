"""
Bind keys and the results of slash commands to actions, and list both in the help panel.

To add a key, list it in ``Controls._key_bindings``.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from gossipchat.api import schema
from gossipchat.apps.tui.full_screen.choosers import (
    open_link_chooser,
    open_pin_chooser,
    open_reply_chooser,
    open_thread_chooser,
    open_unread_chooser,
)
from gossipchat.apps.tui.full_screen.listings import ListingPanels
from gossipchat.apps.tui.full_screen.navigation import Navigation
from gossipchat.apps.tui.full_screen.panel import Panel, PanelRow
from gossipchat.apps.tui.full_screen.search import SearchPanels
from gossipchat.apps.tui.full_screen.session import FullScreenSession
from gossipchat.apps.tui.message_rows import Row

SHORTCUT_COUNT = 10
"""Number of conversations that have a keyboard shortcut, Alt-1 to Alt-0."""

HELP_LABEL_WIDTH = 24

MIN_HELP_TEXT_WIDTH = 10


class KeyBinding(NamedTuple):
    """
    A keyboard shortcut and its entry in the help panel.

    Attributes:
        label: The names of the keys, separated by commas, as the help panel shows them.
        description: The help text.
        action: The function to call when one of the keys is pressed, or None if they
            are handled elsewhere, such as the scrolling keys in ``display``.
    """

    label: str
    description: str
    action: Callable[[], object] | None = None

    @property
    def keys(self) -> list[str]:
        """The names that urwid has for the keys, such as ``meta u`` for Alt-U."""
        return self.label.lower().replace("alt", "meta").replace("-", " ").split(", ")


class Controls:
    """
    The actions that a user can start in a session.

    Attributes:
        key_actions: The action for each key, by urwid's name for the key.
    """

    def __init__(self, session: FullScreenSession) -> None:
        self._session = session
        self._navigation = Navigation(session)
        self._listings = ListingPanels(session, self._navigation)
        self._search = SearchPanels(session, self._navigation)
        session.on_message = self._search.handle_message
        session.on_result = self._perform
        self.key_actions = {
            key: binding.action
            for binding in self._key_bindings()
            if binding.action is not None
            for key in binding.keys
        }
        for number in range(1, SHORTCUT_COUNT + 1):
            go = partial(self._navigation.go_to_number, number)
            self.key_actions[f"meta {number % 10}"] = go

    def _key_bindings(self) -> tuple[KeyBinding, ...]:
        session = self._session
        navigation = self._navigation
        listings = self._listings
        search = self._search
        return (
            KeyBinding("Tab", "Complete a nick, :emoji:, room or command"),
            KeyBinding("Alt-Enter", "Start a new line"),
            KeyBinding("Up, Down", "Recall earlier input in this conversation"),
            KeyBinding("Page Up, Page Down", "Scroll (or use the mouse wheel)"),
            KeyBinding("End", "Jump to latest"),
            KeyBinding(
                "Alt-U", "Next unread message here", action=navigation.show_first_unread
            ),
            KeyBinding(
                "Alt-N",
                "Mark a message as unread",
                action=partial(open_unread_chooser, session),
            ),
            KeyBinding(
                "Alt-O", "Catch up after a partition", action=listings.open_partition
            ),
            KeyBinding(
                "Alt-A", "Next unread conversation", action=navigation.go_to_next_unread
            ),
            KeyBinding("Alt-1 to Alt-0", "Go to conversation 1-10"),
            KeyBinding(
                "Alt-Left, Ctrl-P",
                "Previous conversation",
                action=partial(navigation.go_to_adjacent, step=-1),
            ),
            KeyBinding(
                "Alt-Right, Ctrl-N",
                "Next conversation",
                action=partial(navigation.go_to_adjacent, step=1),
            ),
            KeyBinding(
                "Alt-G", "Go to a room or person", action=listings.open_switcher
            ),
            KeyBinding(
                "Alt-P", "Show everyone, online or not", action=listings.open_people
            ),
            KeyBinding(
                "Alt-M", "Show mentions and replies", action=search.open_mentions
            ),
            KeyBinding(
                "Alt-R",
                "Reply to a message",
                action=partial(open_reply_chooser, session),
            ),
            KeyBinding(
                "Alt-S",
                "Start or open a thread",
                action=partial(open_thread_chooser, session),
            ),
            KeyBinding("Alt-T", "Show your threads", action=listings.open_threads),
            KeyBinding(
                "Alt-I",
                "Pin or unpin a message",
                action=partial(open_pin_chooser, session),
            ),
            KeyBinding(
                "Alt-K",
                "Copy a link to a message",
                action=partial(open_link_chooser, session),
            ),
            KeyBinding("Ctrl-R", "Search messages", action=search.open_search),
            KeyBinding("Alt-C", "Show cluster members", action=listings.open_cluster),
            KeyBinding("Alt-W", "Read or hide warnings", action=listings.open_warnings),
            KeyBinding(
                "Alt-L", "Show text for copying", action=session.request_bare_view
            ),
            KeyBinding("Alt-H, F1", "Show this help", action=self._open_help),
            KeyBinding("Esc", "Close or cancel"),
            KeyBinding("Ctrl-C twice", "Quit"),
        )

    def _perform(self, result: schema.InputResult) -> None:
        without_argument = {
            schema.ClientAction.HELP: self._open_help,
            schema.ClientAction.CHOOSE: self._listings.open_switcher,
            schema.ClientAction.CLUSTER: self._listings.open_cluster,
            schema.ClientAction.PEOPLE: self._listings.open_people,
            schema.ClientAction.MENTIONS: self._search.open_mentions,
            schema.ClientAction.THREADS: self._listings.open_threads,
            schema.ClientAction.PINS: self._search.open_pins,
            schema.ClientAction.BARE: self._session.request_bare_view,
        }
        if result.action in without_argument:
            without_argument[result.action]()
        elif result.action is schema.ClientAction.SEARCH:
            self._search.open_search(result.argument)
        elif result.action is schema.ClientAction.NOTIFY:
            self._session.notifications_enabled = result.argument != "off"
            state = "on" if self._session.notifications_enabled else "off"
            self._session.show_notice(f"Notifications in this terminal are {state}.")
        elif result.message and result.message.conversation == self._session.current.id:
            self._navigation.jump_to(result.message)
        else:
            for line in result.lines:
                self._session.show_notice(line)

    def _open_help(self) -> None:
        """Open a panel that lists the keys and commands."""
        self._session.panel = Panel(
            title="Help · Page Down for more, Esc to close",
            prompt="Filter help> ",
            get_rows=self._help_rows,
        )

    def _help_rows(self, filter_text: str) -> list[PanelRow]:
        entries: list[tuple[str, str, Callable[[], object] | None]] = [
            (binding.label, binding.description, None)
            for binding in self._key_bindings()
        ]
        for name, command in self._session.commands.items():
            on_select = partial(self._prefill_command, name)
            entries.append((f"{name} {command.usage}", command.description, on_select))
        rows = [
            PanelRow(row, action)
            for label, description, action in entries
            if filter_text.casefold() in f"{label} {description}".casefold()
            for row in _help_entry(label, description, self._session.panel_columns)
        ]

        # People often type a whole command while they are reading its help.
        name, _, arguments = filter_text.partition(" ")
        if not rows and name in self._session.commands and arguments.strip():
            run = partial(self._run_from_help, filter_text)
            entry = _help_entry(
                name, "Press Enter to run this command", self._session.panel_columns
            )
            return [PanelRow(row, run) for row in entry]
        return rows

    def _prefill_command(self, name: str) -> None:
        while self._session.draft.text:
            self._session.set_draft_aside()
        self._session.draft.text = f"{name} "

    def _run_from_help(self, text: str) -> None:
        self._session.draft.remember(text, is_unsent=False)
        self._session.handle_input(text)


def _help_entry(label: str, description: str, columns: int) -> list[Row]:
    """Lay out a label and its description, which is wrapped on a narrow screen."""
    width = max(MIN_HELP_TEXT_WIDTH, columns - HELP_LABEL_WIDTH - 1)
    return [
        [("bold", f" {'' if index else label:<{HELP_LABEL_WIDTH}}"), ("", line)]
        for index, line in enumerate(textwrap.wrap(description, width))
    ]
