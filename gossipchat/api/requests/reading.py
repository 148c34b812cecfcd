"""The requests about unread messages and partitions, and their results."""

from typing import Annotated

from msgspec import Meta

from gossipchat.api.requests.base import (
    Access,
    ConversationRef,
    Done,
    IsoTime,
    MessageId,
    Number,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.api.requests.messages import Message, PageLimit
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import ConversationId

MAX_SEEN = 200
"""Maximum number of messages that one ``read`` request can list."""


class UnreadCount(Result, frozen=True, kw_only=True):
    """The unread messages before some position in a conversation."""

    count: int
    """The number of messages. Counting stops at 100."""
    delayed: int
    """How many of those were delayed."""


class PartitionConversation(Result, frozen=True, kw_only=True):
    """A conversation in which the other side of a partition wrote."""

    id: ConversationId
    name: str
    messages: int
    changes: int = 0


class PartitionInfo(Result, frozen=True, kw_only=True):
    """A notice that some people wrote messages while they were unreachable."""

    id: int
    text: str
    """A sentence such as "cara and dan were unreachable for 12 minutes."."""
    people: tuple[PersonId, ...]
    since: IsoTime
    until: IsoTime
    messages: int
    """The number of messages that they wrote in that time."""
    changes: int = 0
    """The number of their edits, reactions, deletions, pins and topics."""
    conversations: tuple[PartitionConversation, ...]
    first_n: int
    """The arrival number of the first of the messages."""
    has_unread: bool
    is_listed: bool = True
    """False if the notice has been withdrawn, so that clients remove it."""


class OutageMoment(Result, frozen=True, kw_only=True):
    """A moment at which this node lost or regained contact with some devices."""

    time: IsoTime
    """Clients show the moment below every message that had arrived by this time."""
    since: IsoTime
    """The time at which contact was lost."""
    is_restored: bool
    text: str
    """A phrase such as "cara and dan became unreachable"."""


class OutageHistory(Result, frozen=True, kw_only=True):
    """The outages that affected a conversation."""

    moments: tuple[OutageMoment, ...]
    """The moments in order of time."""


class ReadResult(Result, frozen=True, kw_only=True):
    """What has become of the messages that a client reported as ``seen``."""

    awaits_input: bool = False
    """Whether some were not marked as read. The client reports those that are still on
    the screen again at the next input."""
    is_idle: bool = False
    """Whether the last input is so old that nobody may be watching."""


class ReadRequest(SingleRequest[ReadResult], frozen=True, kw_only=True, tag="read"):
    """
    Report the user's input in a conversation and what is on the screen, or dismiss.

    The node decides which of the messages count as read. Without ``idle_ms`` and
    ``newest_at_input``, the user is giving input now, so all of them do. Reading a
    message says nothing about the ones before it.
    """

    access = Access.SIGNED_IN

    room: ConversationRef
    seen: Annotated[tuple[Number, ...], Meta(max_length=MAX_SEEN)] = ()
    """The arrival numbers of messages that are on the screen."""
    idle_ms: Number = 0
    """The time since the user's last input in this client. If there has been none, it
    is the time since the Unix epoch."""
    newest_at_input: Number | None = None
    """The highest arrival number that the client knew of at that input."""
    n: Number | None = None
    """Dismiss all messages in the timeline up to this arrival number."""
    thread: MessageId | None = None
    """Apply ``n`` to the replies in this thread instead."""
    is_hidden: bool = False
    """Report only that the client has been locked or has lost the focus, so that its
    own notifications stop waiting for input."""


class ReadAllRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="read_all"):
    """Dismiss the unread messages in all of your conversations and threads."""

    access = Access.SIGNED_IN


class MarkUnreadRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="mark_unread"
):
    """Count a message as unread on all of your devices, until it is read again."""

    access = Access.SIGNED_IN

    target: MessageId


class UnreadRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="unread"):
    """Stream a conversation's first unread messages, without marking them as read."""

    access = Access.SIGNED_IN

    room: ConversationRef
    thread: MessageId | None = None
    """The thread to look at instead of the timeline."""
    limit: PageLimit = 50


class CountUnreadRequest(
    SingleRequest[UnreadCount], frozen=True, kw_only=True, tag="count_unread"
):
    """Count the unread messages above the screen."""

    access = Access.SIGNED_IN

    room: ConversationRef
    thread: MessageId | None = None
    """The thread to look at instead of the timeline."""
    before: str | None = None
    """The ``sort_key`` of the first message on the screen. The default counts all."""


class OutagesRequest(
    SingleRequest[OutageHistory], frozen=True, kw_only=True, tag="outages"
):
    """List the moments of the outages that affected a conversation in a period."""

    access = Access.SIGNED_IN

    room: ConversationRef
    since: IsoTime
    until: IsoTime | None = None


class PartitionsRequest(
    StreamRequest[PartitionInfo], frozen=True, kw_only=True, tag="partitions"
):
    """List the notices about recent partitions, and optionally follow changes."""

    access = Access.SIGNED_IN

    follow: bool = False


class PartitionMessagesRequest(
    StreamRequest[Message], frozen=True, kw_only=True, tag="partition_messages"
):
    """Stream what the other side of a partition wrote in a conversation, in order."""

    access = Access.SIGNED_IN

    partition: Number
    room: ConversationRef
    after: str | None = None
    """The last ``sort_key`` of the previous page."""
    limit: PageLimit = 50


class DismissPartitionRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="dismiss_partition"
):
    """Withdraw the notice about a partition. Its messages stay unread."""

    access = Access.SIGNED_IN

    partition: Number
