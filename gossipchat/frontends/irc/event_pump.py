"""
Pass the node's messages and presence updates to the frontend, a few in each turn.

The node can report thousands of events at once, after a partition or during a flood,
and each may go to hundreds of clients. Waiting events take a bounded amount of memory:
messages are read back from the store, and only the latest update of each user is kept.
"""

from collections import OrderedDict, deque
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from gossipchat.api.message_streams import MessageTotals, Tail
from gossipchat.api.pacing import Pacer
from gossipchat.chat.core.events import DeliverNews, MessagesDiscarded
from gossipchat.chat.model.bodies import ModeChanges, Topic
from gossipchat.chat.model.conversation import (
    Conversation,
)
from gossipchat.chat.model.message import ChatMessage, StreamPosition
from gossipchat.chat.model.presence_types import Presence
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.relay import MAX_EXPECTED_MESSAGES, MessageRelay
from gossipchat.frontends.irc.users import User
from gossipchat.identity.person import PersonChanged, PersonId
from gossipchat.node.async_utils import Unsubscribe
from gossipchat.node.chat_node import ChatNode
from gossipchat.types import BoundedDict

log = Logger()

MAX_MESSAGES_AHEAD = 32
"""Number of waiting messages above which the messages of local IRC clients go first.
Their senders cannot run another command until they have been delivered."""

MAX_WAITING_REDACTIONS = 2048
"""Maximum number of discarded messages that are queued to be redacted in IRC clients.
Beyond this, the oldest are skipped."""


class _Arrivals:
    """An adapter that lets a ``Tail`` follow every message that the node receives."""

    def __init__(self, node: ChatNode) -> None:
        self._node = node

    def messages(
        self, conversation: Conversation | None, since: int | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        return self._node.arrivals(since, limit)

    def watch_messages(self, watcher: Callable[[ChatMessage], None]) -> Unsubscribe:
        return self._node.watch(ChatMessage, watcher)

    def news(
        self,
        conversation: Conversation | None,
        after: StreamPosition | None,
        limit: int,
    ) -> Deferred[list[ChatMessage]]:
        return self._node.news(after, limit)

    def watch_news(self, watcher: Callable[[DeliverNews], None]) -> Unsubscribe:
        return self._node.watch(DeliverNews, watcher)


class EventPump:
    """
    Deliver the node's events as fast as the frontend's pacer allows.

    An event is delivered immediately unless the pacer's time for the current reactor
    turn is used up.

    Args:
        directory: The frontend's view of the users.
        relay: Receives each message.
        pacer: The frontend's pacer.
        handle_user: Receives each person whose presence or name has changed.
        clock: The reactor.
    """

    def __init__(
        self,
        directory: UserDirectory,
        relay: MessageRelay,
        pacer: Pacer,
        handle_user: Callable[[User], None],
        clock: IReactorTime,
    ) -> None:
        self._clock = clock
        self._directory = directory
        self._node = directory.node
        self._relay = relay
        self._pacer = pacer
        self._handle_user = handle_user
        self._tail = self._new_tail()
        self._users: OrderedDict[PersonId, Presence | None] = OrderedDict()
        """The waiting updates. None means that only the person's name has changed."""
        self._awaited: dict[int, ChatMessage] = {}
        """Undelivered messages that may overtake the tail, by arrival number."""
        self._delivered_early = BoundedDict[int, None](MAX_EXPECTED_MESSAGES)
        self._discarded: deque[ChatMessage] = deque(maxlen=MAX_WAITING_REDACTIONS)
        """The messages that the removal of a device has discarded."""
        self._subscriptions: list[Unsubscribe] = []
        self._is_running = False
        self._is_pumping = False
        self._has_more = False

    def start(self) -> None:
        """Report the users who are online, and subscribe to the node's events."""
        self._is_running = True
        self._subscriptions = [
            self._node.people.watch(Presence, self._queue_presence),
            self._node.people.watch(PersonChanged, self._queue_rename),
            self._node.watch(ChatMessage, self._check_urgency),
            self._node.watch(MessagesDiscarded, self._queue_discarded),
        ]
        self._tail.start(self._wake)
        for presence in self._node.people.presence.all():
            self._queue_presence(presence)

    def stop(self) -> None:
        """Unsubscribe from the node's events, and drop those that are waiting."""
        self._is_running = False
        self._tail.stop()
        for unsubscribe in self._subscriptions:
            unsubscribe()

    def _new_tail(self) -> Tail:
        # The pump has its own memory limit, so that slow clients cannot hold it up.
        totals = MessageTotals("irc_relay")
        source = _Arrivals(self._node)
        return Tail(
            source, totals, conversation=None, find_start=None, last=0, follow=True
        )

    def _queue_presence(self, presence: Presence) -> None:
        id = presence.person
        if self._is_local(id):
            self._deliver_user(id, presence)
        elif presence.online or id in self._directory.users:
            self._users[id] = presence
            self._wake()
        else:
            # The user came and went before any client was told.
            self._users.pop(id, None)

    def _queue_rename(self, change: PersonChanged) -> None:
        id = change.person.id
        if self._is_local(id):
            self._deliver_user(id, None)
        else:
            self._users.setdefault(id, None)
            self._wake()

    def _queue_discarded(self, discarded: MessagesDiscarded) -> None:
        self._discarded.extend(discarded.messages)
        self._wake()

    def _is_local(self, id: PersonId) -> bool:
        """
        Return whether this node is or hosts one of the person's devices.

        Updates about such a person are never queued, because NICK and JOIN rely on
        their immediate effect.
        """
        return self._node.people.uses_this_node(id)

    def _deliver_user(self, id: PersonId, presence: Presence | None) -> None:
        presence = presence or self._node.people.presence.get(id)
        if presence is None and id in self._directory.users:
            # The person has just gone offline. That update follows, with its reason.
            return
        self._handle_user(self._directory.describe(id, presence))

    def _check_urgency(self, message: ChatMessage) -> None:
        # This runs before the tail's own subscription, which then wakes the pump.
        if self._relay.kicks_local_user(message):
            # Deliver the KICK now. The node is about to remove the user from the room,
            # and that presence update is not queued. A KICK that came after it would be
            # ignored.
            self._delivered_early.put(message.n, None)
            self._relay.handle_message(message)
        elif self._relay.expects(message.id) or self._is_room_state(message):
            self._awaited[message.n] = message
            # The tail wakes nobody for history, or for news that has to wait.
            self._clock.callLater(0, self._wake)

    def _is_room_state(self, message: ChatMessage) -> bool:
        """Return whether clients need a message even if it is history."""
        has_room = len(self._awaited) < MAX_MESSAGES_AHEAD
        is_watched = bool(self._directory.local_users)
        return has_room and is_watched and isinstance(message.body, Topic | ModeChanges)

    def _wake(self) -> None:
        self._has_more = True
        if not self._is_pumping:
            self._is_pumping = True
            Deferred.fromCoroutine(self._pump())

    async def _pump(self) -> None:
        while self._has_more:
            await self._pacer.step()
            self._has_more = False
            if self._is_running:
                # One event that cannot be handled must not stop all later ones.
                with log.failuresHandled("could not relay an event to IRC clients"):
                    self._deliver_next()
        self._is_pumping = False

    def _deliver_next(self) -> None:
        """Deliver one presence update and one message, so that neither kind starves."""
        if self._users:
            self._has_more = True
            id, presence = self._users.popitem(last=False)
            self._deliver_user(id, presence)
        message = self._next_message()
        if message is not None:
            self._has_more = True
            is_awaited = self._awaited.pop(message.n, None) is not None
            if is_awaited or message.n not in self._delivered_early:
                self._relay.handle_message(message)
        elif self._discarded:
            # These come last, so that a redaction never overtakes its message.
            self._has_more = True
            self._relay.handle_discarded(self._discarded.popleft())

    def _next_message(self) -> ChatMessage | None:
        is_backed_up = (
            self._tail.is_behind or self._tail.queued_count > MAX_MESSAGES_AHEAD
        )
        # A reply keeps its turn, because its parent may still be waiting. Its sender
        # has no later messages here, since their command waits for the delivery.
        urgent = next(
            (each for each in self._awaited.values() if each.reply_to is None), None
        )
        if urgent is None or not is_backed_up:
            message = self._take_in_order()
            if message is not None or not self._awaited:
                return message
        if urgent is None and (self._tail.is_behind or self._tail.is_reloading):
            return None  # The reply or its parent is still being read from the store.
        awaited = urgent or next(iter(self._awaited.values()))
        self._delivered_early.put(awaited.n, None)
        return awaited

    def _take_in_order(self) -> ChatMessage | None:
        message = self._tail.take_message()
        if message is not None:
            self._directory.delivery.advance(message.news_number)
        elif self._tail.failure is not None:
            # The store cannot be read, which the node reports itself. Skip ahead.
            self._tail.stop()
            self._tail = self._new_tail()
            self._tail.start(self._wake)
        return message
