"""The replicated log of a member with ``chat=True``. No other member loads this."""

from collections.abc import Callable

from twisted.internet.defer import Deferred

from gossipchat.chat.core.events import Broadcast, BroadcastRequest
from gossipchat.cluster.broadcast_message import BroadcastMessage
from gossipchat.errors import UsageError
from gossipchat.node.config.settings import NodeSettings, is_valid_unicode
from gossipchat.node.runtime.member import RunningMember
from gossipchat.node.storage.chat_storage import ChatStorage
from gossipchat.types import EntryId, SortPosition


class BroadcastLog:
    """
    Sends and receives broadcasts.

    Attributes:
        storage: The storage to create the member with.
    """

    def __init__(
        self, settings: NodeSettings, on_broadcast: Callable[[BroadcastMessage], None]
    ) -> None:
        self.storage = ChatStorage(settings)
        self._on_broadcast = on_broadcast

    def connect(self, member: RunningMember) -> None:
        """Start receiving broadcasts, once the member is open."""
        self._member = member
        self.storage.connect(member)
        self.storage.effects.on_delivered = self._handle_delivered

    def send(self, payload: bytes, topic: str) -> Deferred[EntryId]:
        """Write a broadcast to the log, or raise ``UsageError`` if it is invalid."""
        if not payload and not topic:
            raise UsageError("a broadcast needs a payload or a topic")
        if not is_valid_unicode(topic):
            raise UsageError("the topic must be valid Unicode")
        request = BroadcastRequest(
            request_id=object(), topic=topic, payload=bytes(payload)
        )
        return self._member.driver.request(request)

    def _handle_delivered(self, item: object) -> None:
        if not isinstance(item, Broadcast):
            return
        message = BroadcastMessage(
            id=item.id,
            topic=item.topic,
            payload=item.payload,
            sender=self._member.peer.name_of(item.id.author),
            sent_ms=item.wall_ms,
            sort_key=str(SortPosition(order_key=item.order_key, id=item.id)),
        )
        self._on_broadcast(message)
