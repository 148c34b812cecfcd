"""
The part of the terminal UI that both modes share: the node's streams and typed input.

The node interprets all input, and refuses text that looks like a mistyped command. The
terminal only has to make sure that text is sent to the conversation that it was written
for. A command such as ``/query bob`` takes effect only when the node responds, so:

- Keys that follow a command wait in ``typeahead`` until its result has been applied.
- If the result takes too long, the keys are released. The command then no longer
  switches conversations, because that would redirect half of what the user is typing.
  The text that followed it is held back instead.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.lookalikes import VI_QUIT_COMMANDS, strip_invisible
from gossipchat.apps.tui.delivery import Deliveries
from gossipchat.apps.tui.drafts import Draft, ReplyTarget
from gossipchat.apps.tui.network import NetworkSummary
from gossipchat.apps.tui.notices import RECONNECTED, RECONNECTING, ErrorNotice, notice
from gossipchat.apps.tui.outbox import InputQueue, Outgoing, now_ms
from gossipchat.apps.tui.reading import InputReporter
from gossipchat.apps.tui.requests import PendingRequest, PendingRequests, Send
from gossipchat.apps.tui.transfers import BackgroundTransfers
from gossipchat.apps.tui.views import PeopleView, PrivateRoomsView
from gossipchat.base.errors import GossipChatError, NodeStoppedError
from gossipchat.base.invisible import escape_invisible, is_blank
from gossipchat.base.system.local_time import local_zone_name
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.client.connection import ApiResponse
from gossipchat.client.formatting.directory import format_availability
from gossipchat.client.formatting.messages import TAB_WIDTH, files_table
from gossipchat.client.formatting.text import escape_controls

LOBBY = schema.ConversationInfo(
    id=ConversationId("#lobby"), name="#lobby", kind=schema.ConversationKind.PUBLIC
)
"""The conversation in which every session starts."""

QUIT_COMMANDS = (*VI_QUIT_COMMANDS, "/quit")
"""The only commands that the terminal runs itself. They must work without a node."""

COMMAND_TIMEOUT = 5.0
"""Maximum seconds for which keystrokes are held back while a command is running."""

NEWLINE_SYMBOL = "↵"
"""How a pasted line break is displayed in the input box, which has only one row."""

MAX_LISTED_FILES = 20

_FILE_ACTIONS = (
    schema.ClientAction.UPLOAD,
    schema.ClientAction.DOWNLOAD,
    schema.ClientAction.FILES,
    schema.ClientAction.CANCEL,
)

_TEXT_OF_KEY = {"enter": "\n", "\r": "\n", "tab": "\t"}


class ChatSession(ABC):
    """
    One person's session with a node, independent of how it is displayed.

    The caller calls ``start`` once. It then edits ``draft`` and calls ``submit_draft``,
    or passes complete lines to ``handle_input``. It also passes in each response.

    Args:
        send: Sends a request to the node.
        since: The arrival number of the node's latest message. The session subscribes
            to all later messages.

    Attributes:
        current: The conversation that the user is viewing and sending to.
        thread: The thread in it that the user is viewing and sending to, if any.
        conversations: The node's list of conversations, by ID.
        has_input_history: Whether the user can press Up to recall refused text.
        awaited: The command that must finish before further keystrokes are applied.
        typeahead: The buffered keystrokes. The caller adds and removes them.
        refusal_count: The number of inputs that were refused since a message was last
            sent or the conversation was switched.
        transfers: The uploads and downloads. The caller gives it a way to connect, and
            calls ``poll_transfers`` regularly while it is active.
    """

    sorts_messages = True
    """Whether the display can insert a message above those that it already shows."""

    def __init__(self, send: Send, since: int) -> None:
        self.current = LOBBY
        self.thread: str | None = None
        self.conversations: dict[ConversationId, schema.ConversationInfo] = {}
        self.quit_requested = False
        self.has_input_history = False
        self.awaited: Outgoing | None = None
        self.typeahead: deque[str] = deque()
        self.refusal_count = 0
        self.people = PeopleView()
        self.deliveries = Deliveries()
        self.transfers = BackgroundTransfers()
        self._send = send
        self.requests = PendingRequests(self._send_if_connected, self.show)
        self._input_reporter = InputReporter(self.requests)
        self.outbox = InputQueue(
            self.requests, self._handle_result, self._handle_refusal
        )
        self.members: dict[str, schema.MemberInfo] = {}
        self._absent: set[str] = set()
        """The members whose return the node has yet to announce."""
        self.node_status: schema.NodeStatus | None = None
        self._team: schema.TeamInfo | None = None
        self._network: NetworkSummary | None = None
        """The cached value of ``network``."""
        self._private_rooms = PrivateRoomsView()
        self.partitions: dict[int, schema.PartitionInfo] = {}
        self._drafts: dict[tuple[ConversationId, str | None], Draft] = {}
        self._has_command_failed = False
        self.is_connected = True
        self.is_responding = True
        self._last_message_number = since
        self._message_subscription: PendingRequest | None = None

    # --- What each mode provides ------------------------------------------------------

    @abstractmethod
    def show(self, line: str) -> None:
        """Display a notice whose control characters have been escaped."""

    @abstractmethod
    def _load_current(self) -> None:
        """Display the messages of the conversation that has become the current one."""

    @abstractmethod
    def _display_message(self, message: schema.Message) -> None:
        """Display a new message, which can be in any conversation."""

    @abstractmethod
    def _perform(self, result: schema.InputResult) -> None:
        """
        Display a command's output, and carry out any client action other than quit.
        """

    # --- The connection ---------------------------------------------------------------

    def start(self) -> None:
        """
        Log in and subscribe to the node's streams.

        Messages are loaded later, once the session knows who is muted.
        """
        requests = self.requests
        self._log_in()
        requests.subscribe(schema.MembersRequest(follow=True), self.handle_member)
        requests.subscribe(schema.WatchStatusRequest(), self._handle_status)
        requests.subscribe(schema.WatchNoticesRequest(), self.handle_notice)
        requests.subscribe(schema.TeamRequest(follow=True), self._handle_team)
        requests.subscribe(schema.ReceiptsRequest(), self.deliveries.handle_receipt)
        requests.subscribe(
            schema.ConversationsRequest(follow=True), self._handle_conversation
        )
        requests.subscribe(
            schema.PrivateRoomsRequest(follow=True), self._handle_private_room
        )
        requests.subscribe(
            schema.PartitionsRequest(follow=True), self._handle_partition
        )
        # A separate listing tells the people who were already here from newcomers.
        requests.call(
            schema.PeopleRequest(),
            "Could not list the people",
            self.people.record,
            on_end=self._finish_starting,
        )

    @property
    def pending_count(self) -> int:
        """The number of incomplete requests and inputs, excluding subscriptions."""
        return self.requests.pending_count + len(self.outbox.queue)

    def handle_response(self, response: ApiResponse) -> None:
        """Handle a response from the node."""
        self.requests.handle_response(response)

    def handle_disconnect(self) -> None:
        """Tell the user that the node has stopped, and let them keep typing."""
        self.is_connected = False
        self.stop_waiting()
        if self._has_command_failed:
            # The node would have refused the next message because a command failed, but
            # it forgets that when the connection ends.
            self.outbox.doubt_on_next_connection(self.current.id)
        self.show(notice(RECONNECTING))

    def resume(self, greeting: schema.Greeting) -> None:
        """Restore the session after a reconnect, without missing any messages."""
        self.is_connected = True
        self.is_responding = True
        self.node_status = None
        self.show(notice(RECONNECTED))
        warning = greeting.resume_warning(self._last_message_number)
        if warning and not self.sorts_messages:
            self.show(notice(warning))
        self.members.clear()
        self._absent.clear()
        self.people.handle_reconnect()
        self._network = None
        self.requests.discard(self._message_subscription)
        self.requests.resume(self._log_in)
        if self._message_subscription is not None:
            self._subscribe_to_messages()

    def _send_if_connected(
        self, request: schema.Request, written_ms: int | None
    ) -> int:
        if not self.is_connected:
            raise NodeStoppedError("the node has stopped")
        return self._send(request, written_ms)

    def _log_in(self) -> None:
        login = schema.LoginRequest(time_zone=local_zone_name())
        self.requests.call(login, "Could not sign in")
        if self.people.own_away_message is not None:
            away = schema.AwayRequest(text=self.people.own_away_message)
            self.requests.call(away, "Could not restore your away message")

    def _finish_starting(self) -> None:
        self._network = None
        self._load_current()
        self._subscribe_to_messages()
        self.requests.subscribe(schema.PeopleRequest(follow=True), self.handle_person)

    def _subscribe_to_messages(self) -> None:
        request = schema.TailRequest(
            follow=True, since=self._last_message_number, unordered=self.sorts_messages
        )
        self._message_subscription = self.requests.subscribe(
            request, self._handle_message
        )

    # --- The network and the team -----------------------------------------------------

    @property
    def network(self) -> NetworkSummary:
        """The devices of the team or cluster, and their state."""
        if self._network is None:
            self._network = NetworkSummary(
                self.members.values(),
                self.people.by_id.values(),
                self._team.servers if self._team else (),
                is_team=self._is_team,
                partitioned={
                    name
                    for warning in self.warnings
                    if warning.is_separation
                    for name in warning.members
                },
            )
        return self._network

    @property
    def _is_team(self) -> bool:
        return bool(self._team and self._team.id)

    @property
    def is_current(self) -> bool:
        """Whether the node is answering. If not, what it last said may be outdated."""
        return self.is_connected and self.is_responding

    @property
    def is_removed(self) -> bool:
        """Whether this device has been removed from its team."""
        return self._team is not None and self._team.is_removed

    @property
    def warnings(self) -> list[schema.StatusWarning]:
        """The node's warnings that apply to this conversation."""
        listed = self.node_status.warnings if self.node_status else ()
        return [each for each in listed if each.is_shown_in(self.current.name)]

    def list_people(self) -> list[schema.PersonInfo]:
        """List everyone for display: online first, then offline, then the user."""
        me = [self.people.me] if self.people.me else []
        return [*sorted(self.people.others, key=lambda each: not each.reachable), *me]

    def availability(self, person: schema.PersonInfo) -> str:
        """Explain why a person may not respond, if that is known."""
        if not self.is_current:
            return ""
        return format_availability(self.network.with_current_devices(person))

    # --- The node's streams -----------------------------------------------------------

    def is_muted(self, message: schema.Message) -> bool:
        """Return whether a message is from a muted person, and was sent to a room."""
        return message.is_sender_muted and not message.conversation.startswith("@")

    def _handle_message(self, message: schema.Message) -> None:
        self._last_message_number = message.n
        if message.is_own:
            self.deliveries.track(message)
        self._display_message(message)

    def _handle_conversation(self, conversation: schema.ConversationInfo) -> None:
        # The current conversation stays on the screen even if it has left the list.
        # Switching now would redirect the rest of what the user is typing.
        if conversation.merged_into is not None:
            self._merge(conversation, conversation.merged_into)
        elif conversation.is_listed:
            self.conversations[conversation.id] = conversation
            if conversation.id == self.current.id:
                self.current = conversation
        else:
            self.conversations.pop(conversation.id, None)

    def _merge(self, duplicate: schema.ConversationInfo, group: ConversationId) -> None:
        """Replace a group's duplicate with the group, which has the same people."""
        self.conversations.pop(duplicate.id, None)
        if self.current.id != duplicate.id:
            return
        if (group, self.thread) not in self._drafts:
            self._drafts[group, self.thread] = self.draft
            del self._drafts[duplicate.id, self.thread]
        self.switch_to(replace(duplicate, id=group, merged_into=None), self.thread)

    def handle_person(self, person: schema.PersonInfo) -> None:
        """Record a person's details, and show a notice about what has changed."""
        self._network = None
        previous = self.people.by_id.get(person.id)
        lines = self.people.handle_update(person, self.current)
        # People come and go with their node, whose own notice says so.
        has_come_or_gone = previous is not None and previous.online != person.online
        is_repeat = has_come_or_gone and any(
            device.name in self._absent for device in person.devices
        )
        if self._is_team or not is_repeat:
            self._show_all(lines)

    def handle_member(self, member: schema.MemberInfo) -> None:
        """Record a member's current state."""
        self.members[member.name] = member
        self._network = None

    def handle_notice(self, item: schema.WarningNotice) -> None:
        """Show a line from the node."""
        self._absent.difference_update(item.warning.members)
        self._absent.update(item.missing)
        if text := self._text_of(item):
            self.show(notice(text))

    def _text_of(self, item: schema.WarningNotice) -> str:
        """Say only who has gone or is back, because the screen has the warnings."""
        return item.brief

    def refresh_members(self) -> None:
        """Reload the members. The stream omits new latencies and forgotten members."""
        known = set(self.members)
        listed: set[str] = set()

        def record(member: schema.MemberInfo) -> None:
            listed.add(member.name)
            self.handle_member(member)

        def drop_forgotten() -> None:
            if not listed:
                return  # The request has failed, because a node always lists itself.
            for name in known - listed:
                self.members.pop(name, None)
            self._network = None

        self.requests.call(
            schema.MembersRequest(),
            "Could not list the members",
            record,
            on_end=drop_forgotten,
        )

    def _handle_status(self, status: schema.NodeStatus) -> None:
        self.node_status = status
        self._network = None

    def _handle_team(self, team: schema.TeamInfo) -> None:
        self._team = team
        self._network = None

    def _handle_partition(self, partition: schema.PartitionInfo) -> None:
        if partition.is_listed:
            self.partitions[partition.id] = partition
        else:
            self.partitions.pop(partition.id, None)

    def _handle_private_room(self, room: schema.PrivateRoomInfo) -> None:
        self._show_all(self._private_rooms.handle_update(room))

    def _show_all(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.show(line)

    # --- Input ------------------------------------------------------------------------

    @property
    def draft(self) -> Draft:
        """The input box and input history of the current conversation or thread."""
        return self._draft_of(self.current, self.thread)

    def submit_draft(self) -> None:
        """Handle Enter in the input box."""
        reply_to = self.draft.reply_to
        self.handle_input(self.draft.submit(), reply_to)

    def handle_input(
        self,
        text: str,
        reply_to: ReplyTarget | None = None,
        written_ms: int | None = None,
    ) -> None:
        """
        Pass text to the node. It is one input, even if it has several lines.

        ``written_ms`` is when the user entered it, if that was not just now.
        """
        if is_blank(text):
            return
        if strip_invisible(text).rstrip().lower() in QUIT_COMMANDS:
            self.quit_requested = True
            return
        outgoing = Outgoing(
            conversation=self.current,
            thread=self.thread,
            text=text,
            reply_to=reply_to,
            written_ms=written_ms or now_ms(),
        )
        if outgoing.may_be_command and self.is_connected:
            self.awaited = outgoing
        self.outbox.add(outgoing)

    def stop_waiting(self) -> None:
        """
        Stop waiting for a command's result, so that buffered keystrokes can be applied.
        """
        self.awaited = None

    def switch_to(
        self, conversation: schema.ConversationInfo, thread: str | None = None
    ) -> None:
        """Make a conversation, or one of its threads, the current one."""
        self.thread = thread
        self.current = self.conversations.get(conversation.id, conversation)
        self.outbox.doubted = None
        self._has_command_failed = False
        self.refusal_count = 0
        self._load_current()

    def describe_unsent(self) -> list[str]:
        """List the text that would otherwise be lost when the session ends."""
        labeled = [
            (f"Unsent in {self._name_of(conversation_id, draft)}", text)
            for (conversation_id, _), draft in self._drafts.items()
            for text in draft.unsent
        ]
        labeled += [
            (f"Possibly unsent in {outgoing.conversation.name}", outgoing.text)
            for outgoing in self.outbox.queue
        ]
        keys = [_TEXT_OF_KEY.get(key, key) for key in self.typeahead]
        labeled.append(("Unsent", "".join(key for key in keys if len(key) == 1)))
        return [
            notice(f"{label}: {line.rstrip().expandtabs(TAB_WIDTH)}")
            for label, text in labeled
            for line in text.split("\n")
            if not is_blank(line)
        ]

    def _handle_result(self, outgoing: Outgoing, result: schema.InputResult) -> None:
        is_awaited = outgoing is self.awaited
        if is_awaited:
            self.awaited = None
        if result.sent is not None:
            self.refusal_count = 0
            self._has_command_failed = False
        if result.switch_to is not None:
            if is_awaited:
                self.switch_to(result.switch_to)
            else:
                self._skip_late_switch(outgoing, result.switch_to)
        if result.action is schema.ClientAction.QUIT:
            self.quit_requested = True
        elif result.action in _FILE_ACTIONS:
            self._run_file_command(outgoing)
        elif result.action not in (None, *schema.ClientAction):
            self.show(notice("That command needs a newer release of this client."))
        elif result.action is None or is_awaited or not self.draft.text:
            self._perform(result)

    def poll_transfers(self) -> None:
        """
        Show a notice for each upload or download that has ended since the last call.
        """
        self._show_all(self.transfers.take_notices())

    def _run_file_command(self, outgoing: Outgoing) -> None:
        # The command is taken from what the user typed, not from the response. The node
        # may run as another user, and must not choose which files we read or write.
        name, *rest = strip_invisible(outgoing.text).split(maxsplit=1)
        arguments = "".join(rest).strip()
        try:
            match name.lower():
                case "/upload":
                    self.transfers.upload(
                        outgoing.conversation, arguments, outgoing.thread
                    )
                case "/download":
                    self.transfers.download(outgoing.conversation, arguments)
                case "/files":
                    self._list_files(outgoing.conversation)
                case "/cancel":
                    canceled = self.transfers.cancel_all()
                    self._show_all(canceled or [notice("Nothing was canceled.")])
        except GossipChatError as exc:
            self.show(ErrorNotice(notice(f"{name}: {exc}")))

    def _list_files(self, conversation: schema.ConversationInfo) -> None:
        messages: list[schema.Message] = []
        self.requests.call(
            schema.FilesRequest(room=conversation.id, limit=MAX_LISTED_FILES),
            "Could not list the files",
            messages.append,
            on_end=lambda: self._show_all(map(notice, files_table(messages))),
        )

    def _skip_late_switch(
        self, outgoing: Outgoing, target: schema.ConversationInfo
    ) -> None:
        self.outbox.doubted = outgoing.conversation.id
        text = (
            f"The node was slow to open {target.name}, so you are still in"
            f" {self.current.name}."
        )
        self.show(ErrorNotice(notice(text)))
        self._withdraw(outgoing.conversation)

    def _handle_refusal(self, outgoing: Outgoing, reason: str) -> None:
        self._has_command_failed = outgoing.may_be_command
        self._hold_back(outgoing, reason)
        self._withdraw(outgoing.conversation)

    def _withdraw(self, conversation: schema.ConversationInfo) -> None:
        """Stop the inputs that were queued behind a failed one from being sent."""
        for outgoing in self.outbox.withdraw(conversation):
            if outgoing.may_be_command:
                self.outbox.doubted = conversation.id
            self._hold_back(outgoing, "the input before it failed")

    def _hold_back(self, outgoing: Outgoing, reason: str) -> None:
        if outgoing is self.awaited:
            self.awaited = None
        self.refusal_count += 1
        is_bare_command = outgoing.may_be_command and len(outgoing.text.split()) == 1
        draft = self._draft_of(outgoing.conversation, outgoing.thread)
        draft.remember(
            outgoing.text, is_unsent=not is_bare_command, reply_to=outgoing.reply_to
        )

        is_current = outgoing.conversation.id == self.current.id
        where = "" if is_current else f" in {outgoing.conversation.name}"
        if outgoing.thread not in (None, self.thread):
            where = f" in a thread{where}"
        self.show(ErrorNotice(notice(f"Not sent{where}: {reason}")))
        if self.has_input_history and not is_bare_command:
            self.show(notice(f"Press Up{where} to get your text back."))

    def _draft_of(
        self, conversation: schema.ConversationInfo, thread: str | None
    ) -> Draft:
        # A draft outlives its conversation's tab, so closing a tab loses nothing.
        key = (conversation.id, thread)
        if key not in self._drafts:
            self._drafts[key] = Draft(conversation.name)
        return self._drafts[key]

    def _name_of(self, conversation_id: ConversationId, draft: Draft) -> str:
        conversation = self.conversations.get(conversation_id)
        return draft.conversation_name if conversation is None else conversation.name

    def _format_prompt(self, status: str = "") -> str:
        status = self.transfers.progress or status
        line_count = count_lines(self.draft.text)
        if line_count > 1:
            status = f"({line_count} lines)"
        name = escape_controls(self.current.name)
        if self.thread is not None:
            name += " (thread)"
        if self.draft.reply_to is not None:
            sender = self.people.by_id.get(self.draft.reply_to.sender)
            name += (
                f" (reply to {escape_invisible(sender.nick)})" if sender else " (reply)"
            )
        return f"{name} {status}> " if status else f"{name}> "


def count_lines(text: str) -> int:
    """Count the lines of an input, without any blank ones at its start and end."""
    return text.strip().count("\n") + 1
