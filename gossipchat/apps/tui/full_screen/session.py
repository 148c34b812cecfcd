"""The state of the full-screen mode: its timelines, tabs, bars and open panel."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import datetime

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.warnings import UNENCRYPTED
from gossipchat.apps.tui.drafts import ReplyTarget
from gossipchat.apps.tui.full_screen.panel import Panel, PanelRow
from gossipchat.apps.tui.message_rows import Row, pending_rows
from gossipchat.apps.tui.notices import NOTICE_PREFIX, ErrorNotice, notice
from gossipchat.apps.tui.outbox import now_ms
from gossipchat.apps.tui.reading import LastKeyPress, ReadingProgress, Shown
from gossipchat.apps.tui.render import (
    Tab,
    cluster_status,
    count_missing_entries,
    title_bar,
)
from gossipchat.apps.tui.requests import PendingRequest, Send
from gossipchat.apps.tui.session import ChatSession
from gossipchat.apps.tui.timeline import Timeline
from gossipchat.apps.tui.typists import Typists, describe_typists
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.warnings import (
    OFFLINE,
    PARTITION,
    SERVER_UNREACHABLE,
    WENT_OFFLINE,
)
from gossipchat.client.formatting.cluster import NOT_RESPONDING, format_since
from gossipchat.client.formatting.messages import format_partition, format_unread_count
from gossipchat.client.formatting.text import escape_controls
from gossipchat.client.terminal import DEFAULT_COLUMNS

MAX_PENDING_SHOWN = 5
"""Maximum number of messages that are displayed while they wait to be sent."""


class FullScreenSession(ChatSession):
    """
    A chat session with a timeline per conversation and an optional panel.

    The display reads the attributes below after each event.

    Attributes:
        panel: The panel that is open, if any.
        panel_columns: The width that is available to a panel. The display sets this.
        has_focus: Whether the terminal window has focus. This stays true on terminals
            that do not report focus changes.
        last_input: The user's last key press.
        alert: The node's latest notification, if it has yet to be shown.
        clipboard: Text that has yet to be copied to the clipboard.
        bare_view_requested: Whether the user has asked for unformatted text to copy.
        notifications_enabled: Whether to notify the user of alerts.
        typists: The people who are typing.
        commands: The node's slash commands, by name.
        on_message: Called with each new or changed message. ``Controls`` sets this.
        on_result: Called to act on the result of a command. ``Controls`` sets this.
    """

    def __init__(self, send: Send, since: int) -> None:
        super().__init__(send, since)
        self.has_input_history = True
        self.panel: Panel | None = None
        self.panel_columns = DEFAULT_COLUMNS
        self.has_focus = True
        self.last_input = LastKeyPress()
        self._has_unreported_input = False
        self.alert: schema.NotificationInfo | None = None
        self.clipboard = ""
        self.bare_view_requested = False
        self.notifications_enabled = True
        self._ctrl_c_pressed = False
        self.typists = Typists()
        self.dismissed_warnings: set[str] = set()
        self.commands: dict[str, schema.CommandInfo] = {}
        self._timelines: dict[tuple[ConversationId, str | None], Timeline] = {}
        """The timelines of the conversations and threads that the user has visited."""
        self.reading = ReadingProgress(self.requests, self._handle_idle)
        self.on_message: Callable[[schema.Message], None] = lambda message: None
        self.on_result: Callable[[schema.InputResult], None] = lambda result: None

    def start(self) -> None:
        """
        Log in, follow typing indicators and notifications, and load the slash commands.
        """
        # This comes first so that the lobby's read marker is known before it moves.
        self.requests.call(
            schema.ConversationsRequest(),
            "Could not list the conversations",
            self._handle_conversation,
            on_end=super().start,
        )
        self.requests.subscribe(
            schema.WatchTypingRequest(),
            lambda hint: self.typists.handle_hint(hint, time.monotonic()),
        )
        self.requests.subscribe(
            schema.NotificationsRequest(private_text=True), self._handle_notification
        )
        self.requests.call(
            schema.CommandsRequest(),
            "Could not list the commands",
            lambda command: self.commands.setdefault(command.name, command),
        )

    # --- What the display shows -------------------------------------------------------

    @property
    def timeline(self) -> Timeline:
        """The timeline of the current conversation or thread."""
        key = (self.current.id, self.thread)
        if key not in self._timelines:
            self._timelines[key] = Timeline(
                self.current.id, self.requests, self.is_muted, self.thread
            )
        return self._timelines[key]

    @property
    def prompt(self) -> str:
        """The prompt of the open panel, or else of the current conversation."""
        return self.panel.prompt if self.panel is not None else self._format_prompt()

    @property
    def title(self) -> Row:
        """The title bar of the current conversation."""
        if self.thread is not None:
            name = escape_controls(self.current.name)
            return [("bar current", f" Thread in {name} "), ("bar", " Esc to close")]
        room = self._private_rooms.by_name.get(self.current.id)
        person = self.people.by_id.get(self.current.person or PersonId(""))
        note = self.availability(person) if person else ""
        if person is not None and person.host is not None:
            hosting = f"{person.host} can read this"
            note = f"{note}; {hosting}" if note else hosting
        label, *rest = title_bar(self.current, len(room.members) if room else 0, note)
        settings = self.people.me.do_not_disturb if self.people.me else None
        if settings is not None and settings.is_on:
            rest.insert(0, ("bar", " [do not disturb]"))
        return [label, *rest]

    @property
    def tabs(self) -> list[Tab]:
        """The tabs: the joined conversations, plus the current one if not joined."""
        joined = [each for each in self.sorted_conversations() if each.is_in_sidebar]
        tabs = [self._tab(each, number) for number, each in enumerate(joined, start=1)]
        if not any(tab.is_current for tab in tabs):
            tabs.append(self._tab(self.current, number=None))
        return tabs

    @property
    def banners(self) -> list[str]:
        """The warnings to show below the title bar, most important first."""
        if not self.is_current:
            return [NOT_RESPONDING]
        return [
            each.line
            for each in self.warnings
            if not each.is_quiet and each.id not in self.dismissed_warnings
            # The status bar states these, and they are part of an ordinary day.
            if each.code not in (OFFLINE.code, WENT_OFFLINE.code)
            # This lasts as long as the node runs, so it gets one notice instead.
            if each.code != UNENCRYPTED.code
        ]

    @property
    def _outages(self) -> list[schema.StatusWarning]:
        return [
            each
            for each in self.warnings
            if each.is_critical and not (each.is_quiet or each.is_room_only)
        ]

    @property
    def reading_bars(self) -> list[str]:
        """The lines that lead to messages which the user would otherwise miss."""
        bars = [self.reading.bar, self._threads_bar()]
        # The banner of a current outage takes the place of a past one's.
        if self.partitions and not self._outages:
            partition = self.partitions[max(self.partitions)]
            bars.insert(0, f"{format_partition(partition)} Alt-O to catch up")
        return list(filter(None, bars))

    def status(self, columns: int) -> Row:
        """Render the state of the network, for the status bar."""
        if self.is_removed:
            return [("bar error", " Removed from the team ")]
        if self._outages:
            return _outage_status(self._outages[0])
        for each in self.warnings:
            if each.code == WENT_OFFLINE.code and each.is_outage:
                time = format_since(each)
                return [("bar", f"{each.name_count} went offline at {time} ")]
        missing_count = count_missing_entries(self.node_status)
        return cluster_status(self.network, missing_count, columns)

    def typing_hint(self, now: float) -> str:
        """Describe who is typing in the current conversation."""
        people = self.people.by_id
        nicks = [
            escape_invisible(people[person].nick)
            for person in self.typists.typing_in(self.current.id, now)
            if person in people and not people[person].is_muted
        ]
        return describe_typists(nicks)

    def pending_rows(self, columns: int) -> list[Row]:
        """Render this conversation's messages that the node has not accepted yet."""
        nick = self.people.me.nick if self.people.me else ""
        texts = [
            outgoing.text
            for outgoing in self.outbox.queue
            if outgoing.conversation.id == self.current.id
            and outgoing.thread == self.thread
            and not outgoing.may_be_command
        ]
        return [
            row
            for text in texts[-MAX_PENDING_SHOWN:]
            for row in pending_rows(nick, text, columns)
        ]

    def show(self, line: str) -> None:
        """Add a formatted notice to the current conversation."""
        needs_time = line.startswith(NOTICE_PREFIX)
        text = f"{datetime.now():%H:%M} {line}" if needs_time else line
        self.timeline.add_notice(text, is_error=isinstance(line, ErrorNotice))

    def show_notice(self, text: str) -> None:
        """Escape text, and add it to the current conversation as a notice."""
        self.show(notice(text))

    def other_unread_threads(self) -> list[tuple[schema.ConversationInfo, str]]:
        """List the threads with unread replies, except the one that is open."""
        return [
            (conversation, thread)
            for conversation in self.sorted_conversations()
            for thread in conversation.unread_threads
            if thread != self.thread
        ]

    def _threads_bar(self) -> str:
        count = sum(each.unread_in(id) for each, id in self.other_unread_threads())
        if not count:
            return ""
        noun = "reply" if count == 1 else "replies"
        return f"{format_unread_count(count)} new {noun} in threads · Alt-T to show"

    def _timelines_of(self, conversation: ConversationId) -> list[Timeline]:
        return [each for (id, _), each in self._timelines.items() if id == conversation]

    def _is_in_view(self, conversation: ConversationId, thread: str | None) -> bool:
        return self.has_focus and (conversation, thread) == (
            self.current.id,
            self.thread,
        )

    def sorted_conversations(self) -> list[schema.ConversationInfo]:
        """Return the conversations in the order of their tabs."""
        return sorted(self.conversations.values(), key=lambda each: each.sort_key)

    def _tab(self, conversation: schema.ConversationInfo, number: int | None) -> Tab:
        unread = self.unread_count(conversation)
        return Tab(
            conversation=conversation,
            number=number,
            is_current=conversation.id == self.current.id,
            unread=unread,
            has_mention=unread > 0 and conversation.mentions > 0,
        )

    def unread_count(self, conversation: schema.ConversationInfo) -> int:
        """Return the number of unread messages to display for a conversation."""
        # The node takes a moment to count again after it is told what has been seen.
        is_current = self._is_in_view(conversation.id, thread=None)
        reading = self.reading
        has_unread = reading.skipped.count or reading.marked or reading.awaits_input
        if is_current and self.timeline.is_at_end and not has_unread:
            return 0
        return conversation.unread

    # --- Events -----------------------------------------------------------------------

    def handle_input(
        self,
        text: str,
        reply_to: ReplyTarget | None = None,
        written_ms: int | None = None,
    ) -> None:
        """Handle text from the input box."""
        self._ctrl_c_pressed = False
        super().handle_input(text, reply_to, written_ms)

    def report_typing(self, now: float) -> None:
        """Send a typing indicator if the draft is a message and not a command."""
        text = self.draft.text.strip()
        is_message = bool(text) and not text.startswith(("/", ":"))
        if not is_message or self.thread or not self.is_connected or self.is_removed:
            return
        if self.typists.claim_report(self.current.id, now):
            # A hint is not worth an error message.
            hint = schema.TypingRequest(room=self.current.id)
            self.requests.submit(PendingRequest(request=hint))

    def handle_ctrl_c(self) -> None:
        """
        Close the panel or clear the input box.

        If there is nothing to cancel, explain how to quit, and quit on the next Ctrl-C.
        """
        if self.panel is not None:
            self.panel = None
        elif self.draft.text or self.draft.reply_to:
            self._ctrl_c_pressed = False
            self.set_draft_aside()
        else:
            self.quit_requested = self._ctrl_c_pressed
            self._ctrl_c_pressed = True
            self.show_notice("Press Ctrl-C again or type /quit to quit.")

    def set_focus(self, *, has_focus: bool) -> None:
        """Record whether the terminal window has focus."""
        if has_focus and not self.has_focus and self.current.unread_in(self.thread):
            self.timeline.mark_first_unread()
        self.has_focus = has_focus

    def handle_key_press(self) -> None:
        """Record that the user is at the terminal, before their key takes effect."""
        listed = (each.newest for each in self.conversations.values())
        newest = max([self._last_message_number, *listed])
        self.last_input = LastKeyPress(at_ms=now_ms(), newest=newest)
        self._has_unreported_input = self.has_focus and self.is_current
        self.reading.handle_input()

    def _handle_idle(self) -> None:
        # If nothing has ever been read, there is nothing to divide.
        if self.current.read > 0:
            self.timeline.mark_first_unread()

    def handle_shown(self, shown: list[Shown]) -> None:
        """Record which of the timeline's messages have just been drawn."""
        # Only now is it known to which conversation the key has led.
        if self._has_unreported_input:
            self._has_unreported_input = False
            self._input_reporter.report(self.current.id)
        if self.timeline.is_seeking:
            return
        visible = shown if self.has_focus else []
        self.reading.handle_shown(visible, self.last_input, self.current.read)
        self.reading.count_skipped(self.current, self.thread, shown)
        self.timeline.update_outages(self.network.connected_count)

    def handle_panel_shown(self, rows: list[PanelRow]) -> None:
        """Record which of the panel's rows have just been drawn."""
        shown: dict[str, Shown] = {}
        for each in (row.shows for row in rows if row.shows and self.has_focus):
            first = shown.get(each.message.id, each)
            shown[each.message.id] = first._replace(has_last_row=each.has_last_row)
        self.reading.handle_shown(shown.values(), self.last_input)

    def refresh_delivery_status(self) -> None:
        """
        Request a receipt for a message that has not reached all of its recipients.

        The ``receipts`` stream reports on a message for only a limited time, so later
        deliveries have to be polled.
        """
        message_id = self.deliveries.next_to_poll()
        if message_id is None:
            return

        def on_receipt(receipt: schema.ReceiptInfo) -> None:
            self.deliveries.handle_receipt(replace(receipt, id=message_id))

        self.request_receipt(message_id, on_receipt)

    def set_draft_aside(self) -> None:
        """Clear the input box, and say how to get its text back."""
        if self.draft.text.strip():
            self.show_notice("Press Up to get your text back.")
        self.draft.set_aside()

    def request_receipt(
        self, message_id: str, on_receipt: Callable[[schema.ReceiptInfo], None]
    ) -> None:
        """Ask the node which members have a message."""
        request = schema.ReceiptRequest(target=message_id)
        self.requests.call(request, "Could not check the delivery status", on_receipt)

    def _finish_starting(self) -> None:
        # On the very first start, everything is new and there is nothing to divide.
        self.timeline.has_divider = self.current.read > 0
        super()._finish_starting()

    def _load_current(self) -> None:
        if not self.timeline.is_loaded:
            self.timeline.load_latest()
            if self.current.unread_in(self.thread):
                self.timeline.jump_to_first_unread()

    def _display_message(self, message: schema.Message) -> None:
        for timeline in self._timelines_of(message.conversation):
            timeline.handle_message(message)
        self.typists.handle_message(message)
        self.on_message(message)

    def _handle_notification(self, notification: schema.NotificationInfo) -> None:
        self.alert = notification

    def _handle_conversation(self, conversation: schema.ConversationInfo) -> None:
        previous = self.conversations.get(conversation.id)
        super()._handle_conversation(conversation)
        if previous is None or previous.revision == conversation.revision:
            return
        # The revision has changed, so a device's removal has discarded some messages or
        # the whole room. Drop what is cached.
        if timelines := self._timelines_of(conversation.id):
            for timeline in timelines:
                timeline.is_loaded = False
            self._load_current()

    def handle_person(self, person: schema.PersonInfo) -> None:
        """Update the timelines if a person has been muted, unmuted or renamed."""
        previous = self.people.by_id.get(person.id)
        was_muted = previous is not None and previous.is_muted
        if was_muted != person.is_muted:
            self.people.record(person)
            for timeline in self._timelines.values():
                timeline.is_loaded = False
            self._load_current()
        super().handle_person(person)
        # A message can arrive before its sender's name does.
        if previous is None or previous.nick != person.nick:
            for timeline in self._timelines.values():
                timeline.rename(person.id, person.nick)
                if previous is not None:
                    timeline.reload_quotes(previous.nick)

    def _handle_status(self, status: schema.NodeStatus) -> None:
        super()._handle_status(status)
        # A warning that has been cleared is shown again if it returns.
        self.dismissed_warnings.intersection_update(each.id for each in status.warnings)

    def _perform(self, result: schema.InputResult) -> None:
        self.on_result(result)

    def switch_to(
        self, conversation: schema.ConversationInfo, thread: str | None = None
    ) -> None:
        """Close any panel, and show a conversation or one of its threads."""
        self.panel = None
        self.reading = ReadingProgress(self.requests, self._handle_idle)
        self.timeline.first_new = None
        self.timeline.has_divider = True
        if self.thread not in (None, thread):
            # There is no limit to the number of threads, so they do not stay loaded.
            del self._timelines[self.current.id, self.thread]
        super().switch_to(conversation, thread)
        if self.current.unread_in(thread) and not self.timeline.is_seeking:
            self.timeline.jump_to_first_unread()

    def request_bare_view(self) -> None:
        """Show recent messages as unformatted text, which is easier to copy."""
        self.bare_view_requested = True


def _outage_status(outage: schema.StatusWarning) -> Row:
    """Render a critical warning in a few words, for the status bar."""
    if outage.code == OFFLINE.code:
        return [("bar unread", " This computer is offline ")]
    if outage.code not in (PARTITION.code, SERVER_UNREACHABLE.code):
        return [("bar error", " Not delivering ")]
    if not outage.is_separation:
        # The members may be connected at the moment, and may not be at fault.
        return [("bar error", " Connection unstable ")]
    if outage.code == PARTITION.code:
        return [("bar error", f" {outage.name_count} unreachable ")]
    return [("bar error", " Server unreachable ")]
