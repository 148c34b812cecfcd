"""
Send and read messages for the node as a whole: retries, receipts and backfill.

Nothing here checks who may read a conversation. Frontends use ``PersonView``, which
does.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from gossipchat.base.containers import BoundedDict
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey, EntryId, FeedId, PageBound, PersonId
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.core.events import (
    LocalInput,
    LocalTyping,
    Receipt,
    ReceiptRequest,
    SendRequest,
)
from gossipchat.chat.storage.messages.pages import gaps_in, read_history
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import ConversationScope, Thread
from gossipchat.cluster.effects import BackfillRequest, Gap
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.running import RunningMember

BACKFILL_TIMEOUT = 2.0
"""Maximum seconds that ``history`` waits for messages that are missing from a page."""

BACKFILL_STALL_TIMEOUT = 0.7
"""Seconds without progress after which ``history`` returns an incomplete page."""

POLL_INTERVAL = 0.05
"""Seconds between progress checks while waiting for missing entries."""

MAX_REVISIONS = 4096
"""Maximum number of conversations whose revision number is remembered (see
``revision_of``). Forgetting a revision only makes clients reload that conversation."""


class MessageService:
    """
    The parts of sending and reading messages that are the same for every person.

    Args:
        member: The running node.
        reactor: The reactor that times the waits for backfill.
        read: Runs a query on the database's reader thread.
        write: Runs a change on the database's writer thread.
    """

    def __init__(
        self,
        member: RunningMember,
        reactor: IReactorTime,
        read: Callable[[Callable[[Reader], Any]], Deferred[Any]],
        write: Callable[[Callable[[sqlite3.Connection], Any]], Deferred[Any]],
    ) -> None:
        self._member = member
        self._reactor = reactor
        self.read = read
        self.write = write
        # Tokens are chosen by clients, so they are unique only for one sender.
        self._sends_in_progress: dict[tuple[PersonId, str], Signal[EntryId]] = {}
        self._reads_in_progress: dict[Hashable, Signal[Any]] = {}
        self._revisions = BoundedDict[Conversation, int](MAX_REVISIONS)

    @property
    def order_key(self) -> int:
        """The order key that this node has reached."""
        return chat_of(self._member.peer).handovers.order_key

    @property
    def last_backfill_at(self) -> float:
        """A time that increases whenever another node delivers missing history."""
        return self._member.peer.replication.log.last_backfill_at

    def revision_of(self, conversation: Conversation) -> int:
        """
        Return a number that tells clients when to reload a conversation.

        The number changes when messages are discarded from the conversation because the
        device that sent them was removed from the team.
        """
        return self._revisions.get(conversation, 0)

    def revise(self, conversation: Conversation) -> None:
        """
        Change a conversation's revision number, so that clients reload its messages.

        Call this when removing a device from the team has discarded some of those
        messages.
        """
        # A time, unlike a counter, is not repeated after a restart.
        revision = max(wall_ms(), self.revision_of(conversation) + 1)
        self._revisions.put(conversation, revision)

    def report_typing(self, person: PersonId, conversation: Conversation) -> None:
        """Tell the others in a conversation that a local person is typing."""
        self._member.driver.feed(LocalTyping(person, conversation))

    def report_input(self, person: PersonId, conversation: Conversation) -> None:
        """Tell a local person's other devices where the person is active."""
        self._member.driver.feed(LocalInput(person, conversation))

    def read_once(self, key: Hashable, query: Callable[[Reader], Any]) -> Deferred[Any]:
        """
        Run a query, or wait for the one with the same key that is already running.

        That one may have started earlier, so the key must identify the stored entry
        that the result has to reflect. All clients that are sent the entry then share
        one trip to the reader thread.
        """
        result = self._reads_in_progress.get(key)
        if result is None:
            result = Signal()
            self._reads_in_progress[key] = result
            read = self.read(query)
            read.addBoth(lambda outcome: self._reads_in_progress.pop(key).fire(outcome))
        return result.wait()

    def send_once(self, request: SendRequest) -> Deferred[EntryId]:
        """
        Send a message, unless one with the same idempotency token is stored or pending.
        """
        driver = self._member.driver
        if request.token is None:
            return driver.request(request)
        key = (request.sender, request.token)
        result = self._sends_in_progress.get(key)
        if result is None:
            result = Signal()
            self._sends_in_progress[key] = result
            sent = self.find_by_token(request.sender, request.token).addCallback(
                lambda earlier_id: earlier_id or driver.request(request)
            )
            sent.addBoth(lambda outcome: self._sends_in_progress.pop(key).fire(outcome))
        return result.wait()

    def find_by_token(
        self, sender: PersonId, token: str | None
    ) -> Deferred[EntryId | None]:
        """Find the message that a local person sent with an idempotency token."""
        if not token:
            return succeed(None)
        return self.read(lambda reader: reader.find_by_token(sender, token))

    def receipt(self, message: ChatMessage) -> Deferred[Receipt]:
        """Find out which members have stored a message. This takes up to 2 seconds."""
        conversation = message.conversation
        room = conversation if isinstance(conversation, PrivateRoom) else None
        devices = chat_of(self._member.peer).people.devices
        request = ReceiptRequest(
            request_id=object(),
            id=message.id,
            room=room,
            recipients=frozenset(map(devices.node_of, self.recipients(message))),
        )
        return self._member.driver.request(request)

    def recipients(self, message: ChatMessage) -> frozenset[AuthorKey]:
        """
        Return the devices of a direct message's recipient, or else none.

        These are their current devices, or the former ones if they have been removed.
        """
        conversation = message.conversation
        if not isinstance(conversation, DirectConversation):
            return frozenset()
        devices = chat_of(self._member.peer).people.devices
        recipient = conversation.other(message.sender)
        return frozenset(devices.of(recipient) or devices.former_of(recipient))

    @deferred
    async def history(
        self,
        conversation: ConversationScope,
        after: PageBound | None,
        before: PageBound | None,
        limit: int,
        kinds: Sequence[MessageKind] | None,
        within: Level | Thread | None = None,
    ) -> list[ChatMessage]:
        """
        Return a page of history, waiting briefly for missing messages to be fetched.
        """

        def read_page(
            known_gaps: Sequence[Gap], reader: Reader
        ) -> tuple[list[ChatMessage], list[Gap]]:
            page = read_history(
                reader,
                conversation,
                after,
                before,
                limit,
                from_oldest=bool(after),
                kinds=kinds,
                within=within,
            )
            return page, gaps_in(reader, page, before, limit, known_gaps, after)

        started_at = self._reactor.seconds()
        progress_at = started_at
        previous_gaps: list[Gap] = []
        initial_ends: dict[FeedId, int] = {}
        page: list[ChatMessage]
        while True:
            known_gaps = self._member.peer.replication.log.gaps()
            page, gaps = await self.read(partial(read_page, known_gaps))
            now = self._reactor.seconds()
            # In a busy cluster some newer entry is always in transit, so only the gaps
            # that existed at the start are waited for.
            initial_ends = initial_ends or {gap.feed: gap.last for gap in gaps}
            gaps = [gap for gap in gaps if gap.first <= initial_ends.get(gap.feed, 0)]
            if gaps != previous_gaps:
                progress_at = now
                previous_gaps = gaps
            is_stalled = now - progress_at >= BACKFILL_STALL_TIMEOUT
            if not gaps or is_stalled or now - started_at >= BACKFILL_TIMEOUT:
                return page
            self._member.driver.feed(BackfillRequest(tuple(gaps)))
            await deferLater(self._reactor, POLL_INTERVAL)
