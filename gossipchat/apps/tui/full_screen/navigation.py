"""Move between conversations, threads and messages."""

from __future__ import annotations

from gossipchat.api import schema
from gossipchat.apps.tui.full_screen.session import FullScreenSession
from gossipchat.apps.tui.render import Tab
from gossipchat.chat.model.conversation import ConversationId


class Navigation:
    """Choose the conversation or thread that a session switches to."""

    def __init__(self, session: FullScreenSession) -> None:
        self._session = session
        self._return_to: ConversationId | None = None
        """The conversation to return to after the user has visited the unread ones."""

    def go_to(self, conversation: schema.ConversationInfo) -> None:
        """
        Switch to a conversation immediately, and send the node a request to open it.
        """
        self._session.switch_to(conversation)
        request = schema.JoinRequest(room=conversation.id, accept=False)
        self._session.requests.call(request, f"Could not open {conversation.name}")

    def go_to_number(self, number: int) -> None:
        """Switch to the conversation that has the given number in the status bar."""
        self._session.panel = None
        for tab in self._session.tabs:
            if tab.number == number:
                self.go_to(tab.conversation)
                return
        self._session.show_notice(f"There is no conversation number {number}.")

    def go_to_adjacent(self, step: int) -> None:
        """Switch to the next tab if ``step`` is 1, or the previous one if it is -1."""
        tabs = self._session.tabs
        index = [tab.is_current for tab in tabs].index(True)
        self.go_to(tabs[(index + step) % len(tabs)].conversation)

    def go_to_next_unread(self) -> None:
        """
        Switch to the most important conversation that has unread messages.

        Direct conversations come first, followed by rooms that mention the user, and
        threads come last. Once everything has been read, this returns to where the user
        started.
        """
        unread = [
            tab
            for tab in self._session.tabs
            if tab.unread and (self._session.thread or not tab.is_current)
        ]
        if unread:
            self._return_to = self._return_to or self._session.current.id
            self.go_to(max(unread, key=_unread_priority).conversation)
            return
        if (
            self._session.unread_count(self._session.current)
            or self._session.thread in self._session.current.unread_threads
        ):
            self.show_first_unread()
            return
        if threads := self._session.other_unread_threads():
            self._return_to = self._return_to or self._session.current.id
            self._session.switch_to(*threads[0])
            return
        origin = self._return_to
        self._return_to = None
        if origin is not None and origin in self._session.conversations:
            self.go_to(self._session.conversations[origin])

    def go_to_person(self, person: schema.PersonInfo) -> None:
        """Switch to the direct conversation with a person."""
        conversation = schema.ConversationInfo(
            id=person.conversation,
            name=f"@{person.nick}",
            kind=schema.ConversationKind.DIRECT,
            person=person.id,
        )
        self.go_to(conversation)

    def jump_to(self, message: schema.Message) -> None:
        """Show a message in its conversation or thread, or the one that it changes."""
        if message.target is not None:
            request = schema.MessageRequest(target=message.target)
            self._session.requests.call(request, "Could not open it", self.jump_to)
            return
        conversation = self._session.conversations.get(message.conversation)
        if conversation is None:
            self._session.show_notice(
                f"Type /go {message.room} to open that conversation."
            )
            return
        if message.thread is None:
            self.go_to(conversation)
        else:
            self._session.switch_to(conversation, message.thread)
        self._session.timeline.jump_to_message(message)

    def show_first_unread(self) -> None:
        """Go to the first unread message in this conversation."""
        self._session.panel = None
        self._session.reading.begin_step()
        self._session.timeline.jump_to_first_unread()


def _unread_priority(tab: Tab) -> tuple[bool, bool]:
    return tab.conversation.kind is schema.ConversationKind.DIRECT, tab.has_mention
