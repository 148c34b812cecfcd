"""
Decide whether a person has read what is on one of their screens.

A window that has the focus may have nobody in front of it, so only input proves that
someone is there. Clients report what they show and when they last had input, and the
rules for all of them are here:

- A message that would notify the person is read once they give input while it is on
  the screen, or once their input brings it there.
- Any other message is read if it is on the screen within a minute of their last input.
- For that minute, the conversation's notifications wait for further input.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from math import inf
from typing import NamedTuple

from msgspec import Struct
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.containers import BoundedDict
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.notifier import deserves_notification
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.reading import Reading
from gossipchat.cluster.member.async_utils import deferred

ATTENTION_SPAN = 60.0
"""Seconds after their last input for which a person is assumed to be at the screen."""

MAX_RESPONSE_TIME = 5.0
"""Seconds that a client may take to show what an input has asked for, such as a room
that it has to load."""

MAX_ATTENDED = 64
"""Number of conversations whose last input is remembered. The notifications of any
others are sent without waiting."""


class LastInput(Struct, frozen=True, kw_only=True):
    """A client's last input. The default is input that the person is giving now."""

    age: float = 0.0
    """Seconds since the input."""
    newest: float = inf
    """The highest arrival number that the client knew of at that time."""

    @property
    def is_recent(self) -> bool:
        """Whether the person is assumed to be at the screen still."""
        return self.age < ATTENTION_SPAN

    def has_revealed(self, n: int) -> bool:
        """Return whether the input led to a message that is on the screen now."""
        return self.age <= MAX_RESPONSE_TIME and n <= self.newest


class _Input(NamedTuple):
    at: float
    client: Hashable
    is_on_screen: bool
    """Whether the client has since shown a message that awaits further input."""
    is_hidden: bool = False
    """Whether the client has since been locked, or has lost the focus."""


class Attention:
    """
    Where one person has recently given input. See ``PersonView.attention``.

    A ``client`` is any value that tells one client from the others.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        *,
        access: Access,
        messages: MessageService,
        conversations: ConversationList,
        reading: Reading,
    ) -> None:
        self._reactor = reactor
        self._access = access
        self._messages = messages
        self._conversations = conversations
        self._reading = reading
        self._inputs = BoundedDict[Conversation, _Input](MAX_ATTENDED)

    @deferred
    async def report(
        self,
        conversation: Conversation,
        client: Hashable,
        seen: Collection[int] = (),
        last_input: LastInput = LastInput(),  # noqa: B008
    ) -> bool:
        """
        Record a client's input, and mark what counts as read among what it shows.

        Args:
            conversation: The conversation on the screen.
            client: The client that shows it.
            seen: The arrival numbers of messages on the screen.
            last_input: The person's last input in that client.

        Returns:
            A Deferred that fires with whether any message has to await further input.
        """
        self._access.require(conversation)
        if not last_input.is_recent:
            return bool(seen)
        input_at = self._reactor.seconds() - last_input.age
        if last_input.age <= MAX_RESPONSE_TIME:
            # The server that notifies the person's phone has to know too.
            self._messages.report_input(self._access.person, conversation)
        unconfirmed = [n for n in seen if not last_input.has_revealed(n)]
        awaiting = await self._notifying_among(conversation, unconfirmed)
        self._record(conversation, _Input(input_at, client, bool(awaiting)))
        if read := set(seen) - awaiting:
            await self._reading.mark_seen(conversation, read)
        return bool(awaiting)

    def handle_hidden(self, client: Hashable) -> None:
        """Record that a client no longer shows anything, as when a phone is locked."""
        for conversation, last in list(self._inputs.items()):
            if last.client == client:
                hidden = last._replace(is_on_screen=False, is_hidden=True)
                self._inputs.put(conversation, hidden)

    def handle_remote_input(self, conversation: Conversation) -> None:
        """Record that the person has just given input on another of their devices."""
        now = self._reactor.seconds()
        self._record(conversation, _Input(now, client=object(), is_on_screen=False))

    def attended(self, client: Hashable = None) -> frozenset[Conversation]:
        """
        Return the conversations whose notifications must wait for further input.

        Args:
            client: The client to be notified, also through Web Push. The client
                that had the input waits only while it shows the message, so that a
                window which the person has just left alerts them at once.
        """
        now = self._reactor.seconds()
        return frozenset(
            room
            for conversation, last in self._inputs.items()
            if now - last.at < ATTENTION_SPAN
            if last.client != client or last.is_on_screen
            for room in self._access.groups.same_group(conversation)
        )

    def hidden_by(self, client: Hashable) -> frozenset[Conversation]:
        """Return the conversations that a client has hidden since their last input."""
        return frozenset(
            room
            for conversation, last in self._inputs.items()
            if last.client == client and last.is_hidden
            for room in self._access.groups.same_group(conversation)
        )

    def _record(self, conversation: Conversation, new: _Input) -> None:
        known = self._inputs.get(conversation)
        if known is None or known.at <= new.at or known.client == new.client:
            self._inputs.put(conversation, new)

    async def _notifying_among(
        self, conversation: Conversation, numbers: Collection[int]
    ) -> set[int]:
        """
        Return the arrival numbers of the unread messages that would notify the person.

        Do not disturb is ignored, because it makes no message less important.
        """
        unread = await self._reading.unread_with_numbers(conversation, numbers)
        if not unread:
            return set()
        shown = self._access.groups.shown_as(conversation)
        return {
            message.n
            for info in await self._conversations.refresh([shown])
            if info.conversation == shown
            for message in unread
            if deserves_notification(
                info, is_for_person=is_for_person(self._access, message)
            )
        }


def is_for_person(access: Access, unread: ChatMessage) -> bool:
    """Return whether an unread message is a mention, a direct message or a reply."""
    # A reply in a thread counts as unread only if the person follows the thread.
    return unread.thread is not None or access.is_mention(unread)
